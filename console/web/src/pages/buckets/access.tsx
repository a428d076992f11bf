// A bucket's policy and public access block.

import { Pencil, Plus, ShieldCheck, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Badge, Button, Card, Checkbox, confirm, Empty, FormDialog, Loaded, openDialog } from "../../kit";
import { Select, TextArea, TextField, useGet, Warnings, type Schema } from "../../kit";
import { addressOf, type Address, type Bucket } from "./common";

const POLICY = "/volumes/{volume}/buckets/{bucket}/policy";
const BLOCK = "/volumes/{volume}/buckets/{bucket}/public-access-block";

const READ = ["s3:ListBucket", "s3:GetObject"];
const WRITE = [...READ, "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"];
const GRANTS = [
  ["read", "A user may read"],
  ["write", "A user may read and write"],
  ["public", "Anyone may download"],
] as const;
type Grant = (typeof GRANTS)[number][0];

/** Returns the policy with one more statement. It throws if `document` is not a JSON object. */
function withGrant(document: string, bucket: string, grant: Grant, user: string): string {
  const policy = (document.trim() === "" ? { Version: "2012-10-17" } : JSON.parse(document)) as { Statement?: unknown };
  const arn = `arn:aws:s3:::${bucket}`;
  const statement =
    grant === "public"
      ? { Principal: "*", Action: "s3:GetObject", Resource: `${arn}/*` }
      : { Principal: { AWS: user }, Action: grant === "read" ? READ : WRITE, Resource: [arn, `${arn}/*`] };
  policy.Statement = [policy.Statement ?? [], { Effect: "Allow", ...statement }].flat();
  return JSON.stringify(policy, null, 2);
}

function PolicyDialog({ path, current, onClose }: { path: Address; current: string; onClose: () => void }) {
  const [document, setDocument] = useState(current);
  const [grant, setGrant] = useState<Grant>("read");
  const [user, setUser] = useState("");
  const [problem, setProblem] = useState<string>();
  const add = () => {
    try {
      setDocument(withGrant(document, path.bucket, grant, user));
      setProblem(undefined);
    } catch {
      setProblem("No statement was added, because the policy is not a JSON object.");
    }
  };
  const submit = () => api.put(POLICY, { path, body: { document } });
  return (
    <FormDialog wide title="Edit bucket policy" submit="Save" onSubmit={submit} onClose={onClose}>
      <div class="field-row">
        <Select label="Grant" value={grant} onChange={setGrant} options={GRANTS} />
        <TextField label="User" disabled={grant === "public"} value={user} onChange={setUser} />
        <Button icon={Plus} disabled={grant !== "public" && user === ""} onClick={add}>
          Add statement
        </Button>
      </div>
      <TextArea
        label="Policy document"
        required
        rows={14}
        hint={problem ?? "Add statements above, or write S3's policy language here."}
        value={document}
        onChange={setDocument}
      />
    </FormDialog>
  );
}

type Block = Schema["PublicAccessBlock"];
const BLOCKS: [keyof Block, string][] = [
  ["blockPublicPolicy", "Reject a new public policy"],
  ["restrictPublicBuckets", "Ignore an existing public policy"],
  ["blockPublicAcls", "Reject new public ACLs"],
  ["ignorePublicAcls", "Ignore existing public ACLs"],
];

function BlockDialog({ path, current, onClose }: { path: Address; current: Block; onClose: () => void }) {
  const [body, setBody] = useState(current);
  return (
    <FormDialog
      title="Block public access"
      submit="Save"
      onSubmit={() => api.put(BLOCK, { path, body })}
      onClose={onClose}
    >
      <p>To let anyone download objects without a credential, clear the first two and add a public policy.</p>
      {BLOCKS.map(([name, label]) => (
        <Checkbox label={label} value={body[name]} onChange={(value) => setBody({ ...body, [name]: value })} />
      ))}
    </FormDialog>
  );
}

function PublicAccess({ path }: { path: Address }) {
  const block = useGet(BLOCK, { path });
  return (
    <Loaded resource={block}>
      {(current) => (
        <div class="row">
          <span class="muted">Public access</span>
          {Object.values(current).every(Boolean) ? (
            <Badge tone="good">Blocked</Badge>
          ) : (
            <Badge tone="warning">Not fully blocked</Badge>
          )}
          <Button
            small
            variant="ghost"
            icon={Pencil}
            label="Change public access"
            onClick={() => openDialog((close) => <BlockDialog path={path} current={current} onClose={close} />)}
          />
        </div>
      )}
    </Loaded>
  );
}

export function AccessCard({ bucket }: { bucket: Bucket }) {
  const path = addressOf(bucket);
  const policy = useGet(POLICY, { path });
  const current = policy.data?.document;
  const edit = () => openDialog((close) => <PolicyDialog path={path} current={current ?? ""} onClose={close} />);
  const remove = () =>
    confirm({
      title: "Remove the bucket policy?",
      body: "The access that it allows ends, and the access that it denies may become possible.",
      submit: "Remove policy",
      onSubmit: () => api.delete(POLICY, { path }),
    });
  const actions = current !== undefined && (
    <>
      {current !== "" && <Button small icon={Trash2} label="Remove policy" onClick={remove} />}
      <Button small icon={current ? Pencil : Plus} onClick={edit}>
        {current ? "Edit policy" : "Add policy"}
      </Button>
    </>
  );
  return (
    <Card title="Bucket policy" description="Allows or denies access for other users." actions={actions}>
      <div class="stack">
        <PublicAccess path={path} />
        <Warnings texts={policy.data?.warnings} />
        <Loaded resource={policy}>
          {({ document }) =>
            document ? (
              <pre>{document}</pre>
            ) : (
              <Empty icon={ShieldCheck} title="No policy">
                Add one to share this bucket with other users.
              </Empty>
            )
          }
        </Loaded>
      </div>
    </Card>
  );
}
