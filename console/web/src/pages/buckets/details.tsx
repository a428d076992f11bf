// The details of an object, with its preview and share links.

import { Download, History, Share2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, apiUrl, Button, CopyButton, Facts, Field, Form, formatBytes, formatCount, formatEnum } from "../../kit";
import { formatTime, Loaded, Modal, Name, Notice, openDialog, Select, Time, useGet, type Schema } from "../../kit";
import { addressOf, type Bucket } from "./common";
import { formatReplication } from "./fields";

const OBJECT = "/volumes/{volume}/buckets/{bucket}/object";

/** An object, or one of its versions. */
export interface Version {
  key: string;
  versionId?: string | undefined;
}

export const contentUrl = (bucket: Bucket, form: "download" | "preview", { key, versionId }: Version) =>
  apiUrl(`${OBJECT}/${form}`, { path: { ...addressOf(bucket) }, query: { key, versionId } });

const VALIDITIES = [
  ["900", "15 minutes"],
  ["3600", "1 hour"],
  ["43200", "12 hours"],
  ["86400", "1 day"],
  ["604800", "7 days"],
] as const;

function ShareDialog({ bucket, version, onClose }: { bucket: Bucket; version: Version; onClose: () => void }) {
  const [seconds, setSeconds] = useState<string>("3600");
  const [link, setLink] = useState<Schema["ShareLink"]>();
  const create = async () => {
    const body = { ...version, expiresInSeconds: Number(seconds) };
    setLink(await api.post(`${OBJECT}/share`, { path: addressOf(bucket), body }));
  };
  return (
    <Modal title={`Share ${version.key}`} onClose={onClose}>
      {!bucket.isReachableOverS3 && (
        <Notice tone="warning">
          Share links use S3, and this bucket is not reachable over S3 because it is not in your S3 volume. Link it into
          that volume with <code>ozone sh bucket link</code>, and share the object from there.
        </Notice>
      )}
      {bucket.isReachableOverS3 && !link && (
        <Form submit="Create link" onSubmit={create} onCancel={onClose}>
          <p>Anyone with the link can download the object until the link expires or your access key is revoked.</p>
          <Select label="Valid for" value={seconds} onChange={setSeconds} options={VALIDITIES} />
        </Form>
      )}
      {link && (
        <>
          <Field label="Share link" hint={`Valid until ${formatTime(link.expires)}.`}>
            {(attributes) => (
              <div class="row nowrap">
                <input
                  {...attributes}
                  ref={(input) => input?.focus()}
                  readOnly
                  value={link.url}
                  onFocus={(event) => event.currentTarget.select()}
                />
                <CopyButton text={link.url} label="Copy link" />
              </div>
            )}
          </Field>
          {link.isLocal && (
            <Notice tone="warning">
              This link works only on the S3 gateway's own host. To share with others, set{" "}
              <code>console.s3_endpoint</code> to an address at which they reach a gateway.
            </Notice>
          )}
          {link.isShortened && <Notice>The link expires earlier than you chose, because your login does.</Notice>}
        </>
      )}
    </Modal>
  );
}

export function openShare(bucket: Bucket, version: Version) {
  openDialog((close) => <ShareDialog bucket={bucket} version={version} onClose={close} />);
}

function Pairs({ pairs }: { pairs: [string, string][] }) {
  return (
    <ul class="pairs">
      {pairs.map(([name, value]) => (
        <li>
          <Name value={name} />: <Name value={value} />
        </li>
      ))}
    </ul>
  );
}

function ObjectFacts({ object }: { object: Schema["ObjectDetails"] }) {
  const { "content-type": contentType, ...headers } = object.headers;
  const { retention, encryption, kmsKey } = object;
  const pairs = (label: string, values: Record<string, string>) =>
    Object.keys(values).length > 0 && ([label, <Pairs pairs={Object.entries(values)} />] satisfies [string, unknown]);
  return (
    <Facts
      items={[
        ["Key", <Name value={object.key} />],
        ["Size", formatBytes(object.size) + (object.size >= 1024 ? ` (${formatCount(object.size)} bytes)` : "")],
        ["Type", contentType ? <Name value={contentType} /> : "Not set"],
        ["Modified", <Time value={object.modified} exact />],
        ["ETag", <code>{object.etag}</code>],
        Boolean(object.checksum) && ["Checksum", <code>{object.checksum}</code>],
        Boolean(object.versionId) && ["Version", <code>{object.versionId}</code>],
        ["Owner", <Name value={object.owner} />],
        ["Replication", formatReplication(object.replication)],
        ["Encryption", <Name value={`${encryption?.toUpperCase() ?? "None"}${kmsKey ? ` with key ${kmsKey}` : ""}`} />],
        retention ? ["Retention", `${formatEnum(retention.mode)} until ${formatTime(retention.until)}`] : false,
        object.hasLegalHold && ["Legal hold", "On"],
        pairs("Headers", headers),
        pairs("Metadata", object.metadata),
        pairs("Tags", object.tags),
        object.withheld.length > 0 && ["Withheld by policies", object.withheld.join(", ")],
      ]}
    />
  );
}

interface DetailsProps {
  bucket: Bucket;
  version: Version;
  /** Shows the object's versions. Undefined if it has none. */
  onVersions: (() => void) | undefined;
  /** Restores the object. Undefined unless it is in a snapshot. */
  onRestore: (() => void) | undefined;
  onClose: () => void;
}

export function ObjectDetails({ bucket, version, onVersions, onRestore, onClose }: DetailsProps) {
  const details = useGet(OBJECT, { path: addressOf(bucket), query: version });
  return (
    <Modal wide title={version.key.split("/").at(-1) || version.key} onClose={onClose}>
      <Loaded resource={details}>
        {(object) => (
          <>
            {object.encryption === "sse-c" && (
              <Notice tone="warning">
                This object is encrypted with a customer key (SSE-C). Only an S3 client that has the key can read it.
              </Notice>
            )}
            <div class="row">
              {object.encryption !== "sse-c" && (
                <>
                  <Button variant="primary" icon={Download} download href={contentUrl(bucket, "download", version)}>
                    Download
                  </Button>
                  <Button icon={Share2} onClick={() => openShare(bucket, version)}>
                    Share
                  </Button>
                </>
              )}
              {onRestore && (
                <Button icon={History} onClick={onRestore}>
                  Restore
                </Button>
              )}
              {onVersions && (
                <Button icon={History} onClick={onVersions}>
                  Versions
                </Button>
              )}
            </div>
            {object.preview && object.size > 0 && (
              // An empty sandbox gives the content an origin of its own, and no scripts.
              <iframe
                key={object.etag}
                class={`preview ${object.preview}`}
                title="Preview"
                sandbox=""
                src={contentUrl(bucket, "preview", version)}
              />
            )}
            {object.preview === "partialText" && <small class="muted">The preview shows the first 256 KiB.</small>}
            <ObjectFacts object={object} />
          </>
        )}
      </Loaded>
    </Modal>
  );
}
