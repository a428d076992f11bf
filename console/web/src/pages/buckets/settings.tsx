// A bucket's settings. Each has its own dialog, which makes one request, so a failure changes nothing.

import { Pencil, Trash2 } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { api, Button, Card, confirm, Facts, formatBytes, formatCount, FormDialog, href, Message } from "../../kit";
import { Name, Notice, openDialog, plural, Select, TextField, Time, useGet, type Schema } from "../../kit";
import { AccessCard } from "./access";
import { confirmDeleteBucket } from "./buckets";
import { addressOf, BucketPage, LAYOUTS, type Bucket } from "./common";
import { changesOf, CountField, formatReplication, ReplicationField, showWarnings, SizeField } from "./fields";
import { LifecycleCard } from "./lifecycle";

const BUCKET = "/volumes/{volume}/buckets/{bucket}";

interface DialogProps {
  bucket: Bucket;
  onClose: () => void;
}

function OwnerDialog({ bucket, onClose }: DialogProps) {
  const [owner, setOwner] = useState(bucket.owner);
  const submit = () => api.patch(BUCKET, { path: addressOf(bucket), body: { owner } });
  const hint = "The new owner gets full control, and the old owner may lose all access.";
  return (
    <FormDialog title="Change owner" submit="Save" onSubmit={submit} onClose={onClose}>
      <TextField label="Owner" required hint={hint} value={owner} onChange={setOwner} />
    </FormDialog>
  );
}

function QuotaDialog({ bucket, onClose }: DialogProps) {
  const original = { quotaBytes: bucket.quotaBytes, quotaNames: bucket.quotaNames };
  const [form, setForm] = useState(original);
  const submit = () => api.patch(BUCKET, { path: addressOf(bucket), body: changesOf(original, form) });
  return (
    <FormDialog title="Change quotas" submit="Save" onSubmit={submit} onClose={onClose}>
      <SizeField
        label="Space quota"
        hint={`Counts all replicas, versions and snapshots, which use ${formatBytes(bucket.replicatedBytes)} now.`}
        value={form.quotaBytes || undefined}
        onChange={(value) => setForm({ ...form, quotaBytes: value ?? 0 })}
      />
      <CountField
        label="Maximum objects and directories"
        hint="Leave a field empty for no quota."
        value={form.quotaNames || undefined}
        onChange={(value) => setForm({ ...form, quotaNames: value ?? 0 })}
      />
    </FormDialog>
  );
}

function ReplicationDialog({ bucket, onClose }: DialogProps) {
  const [replication, setReplication] = useState(bucket.replication);
  const submit = () =>
    api.put(`${BUCKET}/replication`, { path: addressOf(bucket), body: { replication } }).then(showWarnings);
  return (
    <FormDialog title="Change replication" submit="Save" onSubmit={submit} onClose={onClose}>
      <p>This applies to new objects. Existing objects keep their replication.</p>
      <ReplicationField value={replication} onChange={setReplication} />
    </FormDialog>
  );
}

function confirmVersioning(bucket: Bucket) {
  const suspends = bucket.versioning === "enabled";
  const versioning = suspends ? "suspended" : "enabled";
  confirm({
    title: suspends ? "Suspend versioning?" : "Enable versioning?",
    body: suspends
      ? "Existing versions are kept, but objects that are written from now on can be overwritten and deleted for good."
      : "Overwritten and deleted objects are kept as versions, which use space. Versioning can be suspended later, " +
        "but not turned off.",
    submit: suspends ? "Suspend versioning" : "Enable versioning",
    danger: suspends,
    onSubmit: () => api.patch(BUCKET, { path: addressOf(bucket), body: { versioning } }),
  });
}

const ENCRYPTIONS = { none: "None", "sse-s3": "The cluster's key (SSE-S3)", "sse-kms": "A key in the KMS (SSE-KMS)" };

function EncryptionDialog({ bucket, current, onClose }: DialogProps & { current: Schema["BucketEncryption"] }) {
  const [mode, setMode] = useState(current.mode);
  const [kmsKey, setKmsKey] = useState(current.kmsKey ?? "");
  const body = { mode, kmsKey: mode === "sse-kms" ? kmsKey : undefined };
  const submit = () => api.put(`${BUCKET}/encryption`, { path: addressOf(bucket), body });
  const options = (["none", "sse-s3", "sse-kms"] as const).map((value) => [value, ENCRYPTIONS[value]] as const);
  const hint = "This applies to new objects. Existing objects do not change.";
  return (
    <FormDialog title="Change default encryption" submit="Save" onSubmit={submit} onClose={onClose}>
      <Select label="Encrypt with" hint={hint} value={mode} onChange={setMode} options={options} />
      {mode === "sse-kms" && (
        <TextField
          label="KMS key"
          placeholder="The default key"
          hint="Uploads fail unless the cluster has a KMS with this key."
          value={kmsKey}
          onChange={setKmsKey}
        />
      )}
    </FormDialog>
  );
}

/** A value, and the button that changes it. */
function Editable({ what, onEdit, children }: { what: string; onEdit?: () => void; children: ComponentChildren }) {
  return (
    <span class="editable">
      <span>{children}</span>
      {onEdit && <Button small variant="ghost" icon={Pencil} label={`Change ${what}`} onClick={onEdit} />}
    </span>
  );
}

function EncryptionValue({ bucket }: { bucket: Bucket }) {
  const { data: current, error } = useGet(`${BUCKET}/encryption`, { path: addressOf(bucket) });
  if (!current) return <span class="muted">{error ? <Message text={error.message} /> : "Loading…"}</span>;
  const edit = () => openDialog((close) => <EncryptionDialog bucket={bucket} current={current} onClose={close} />);
  return (
    <Editable what="default encryption" onEdit={edit}>
      {ENCRYPTIONS[current.mode]} {current.kmsKey && <Name value={current.kmsKey} />}
    </Editable>
  );
}

const editor = (bucket: Bucket, Dialog: typeof OwnerDialog) => () =>
  openDialog((close) => <Dialog bucket={bucket} onClose={close} />);

function GeneralCard({ bucket }: { bucket: Bucket }) {
  const owner = (
    <Editable what="owner" onEdit={editor(bucket, OwnerDialog)}>
      <Name value={bucket.owner} />
    </Editable>
  );
  const contents = (
    <a class="link" href={href(["usage"], { volume: bucket.volume, bucket: bucket.name })}>
      {plural(bucket.keyCount, "object")}, {formatBytes(bucket.usedBytes)}
    </a>
  );
  return (
    <Card title="General">
      <Facts
        items={[
          ["Owner", owner],
          ["Layout", LAYOUTS[bucket.layout]],
          ["Contents", contents],
          ["Created", <Time value={bucket.created} exact />],
          [
            "S3 address",
            bucket.isReachableOverS3 ? `s3://${bucket.name}` : "None, because it is not in your S3 volume",
          ],
        ]}
      />
    </Card>
  );
}

function StorageCard({ bucket }: { bucket: Bucket }) {
  const quotas = [
    bucket.quotaBytes > 0 && `${formatBytes(bucket.quotaBytes)} with replicas`,
    bucket.quotaNames > 0 && `${formatCount(bucket.quotaNames)} objects and directories`,
  ];
  const quota = (
    <Editable what="quotas" onEdit={editor(bucket, QuotaDialog)}>
      {quotas.filter(Boolean).join(", ") || "None"}
    </Editable>
  );
  const replication = (
    <Editable what="replication" onEdit={editor(bucket, ReplicationDialog)}>
      {formatReplication(bucket.replication)}
    </Editable>
  );
  const isFlat = bucket.layout === "OBJECT_STORE";
  const versioning = (
    <Editable what="versioning" onEdit={isFlat && !bucket.hasObjectLock ? () => confirmVersioning(bucket) : undefined}>
      {isFlat ? { off: "Off", enabled: "Enabled", suspended: "Suspended" }[bucket.versioning] : "Not in this layout"}
    </Editable>
  );
  return (
    <Card title="Storage">
      <Facts
        items={[
          ["Quotas", quota],
          ["Replication", replication],
          ["Versioning", versioning],
          ["Object lock", bucket.hasObjectLock ? "Enabled" : "Off"],
          ["Default encryption", <EncryptionValue bucket={bucket} />],
        ]}
      />
    </Card>
  );
}

function Settings({ bucket }: { bucket: Bucket }) {
  const { link } = bucket;
  return (
    <>
      {link && (
        <Notice>
          This is a link, so the settings of{" "}
          <a href={href(["buckets", link.volume, link.bucket, "settings"])}>
            /{link.volume}/{link.bucket}
          </a>{" "}
          apply.
        </Notice>
      )}
      <div class="columns">
        <GeneralCard bucket={bucket} />
        {!link && <StorageCard bucket={bucket} />}
      </div>
      {!link && <LifecycleCard bucket={bucket} />}
      {!link && <AccessCard bucket={bucket} />}
      <div class="row">
        <Button icon={Trash2} onClick={() => confirmDeleteBucket(bucket)}>
          {link ? "Delete link" : "Delete bucket"}
        </Button>
      </div>
    </>
  );
}

export function BucketSettingsPage() {
  return <BucketPage tab="Settings">{(bucket) => <Settings bucket={bucket} />}</BucketPage>;
}
