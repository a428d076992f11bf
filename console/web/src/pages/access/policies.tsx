// The list of identity policies, and one policy's document and attachments.

import { Pencil, Plus, ScrollText, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Button, Card, confirm, Empty, formatCount, formatEnum, FormDialog, Loaded, navigate } from "../../kit";
import { Notice, openDialog, Page, PagedTable, plural, SearchBox, Segmented, TextArea, TextField } from "../../kit";
import { Time, useGet, usePaged, useQuery, Warnings, type Schema } from "../../kit";
import { detach, FirstPolicyNote, NameField, NameLink, pageOf, RemoveButton, UNKNOWN_USER } from "./parts";
import { bucketPolicy, type Template } from "./templates";

type Policy = Schema["IdentityPolicy"];

const FORMS = [
  ["read", "Read-only"],
  ["write", "Read and write"],
  ["custom", "Custom"],
] as const;
const KINDS = [
  ["user", "User"],
  ["group", "Group"],
] as const;
const DOCUMENT_HINT = "An IAM policy without Principal, of at most 6,144 bytes.";

function CreatePolicy({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState("");
  const [form, setForm] = useState<Template | "custom">("read");
  const [bucket, setBucket] = useState("");
  const [prefix, setPrefix] = useState("");
  const [edited, setEdited] = useState<string>();
  const [template, setTemplate] = useState<Template>("read");
  const generated = bucketPolicy(template, bucket || "BUCKET", prefix);
  const document = form === "custom" ? (edited ?? generated) : generated;
  const choose = (chosen: Template | "custom") => {
    setForm(chosen);
    if (chosen !== "custom") setTemplate(chosen);
  };
  const create = async () => {
    await api.post("/policies", { body: { name, document } });
    navigate(pageOf("policy", name));
  };
  return (
    <FormDialog wide title="Create a policy" submit="Create policy" onSubmit={create} onClose={onClose}>
      <TextField label="Policy name" required value={name} onChange={setName} />
      <div>
        <Segmented label="Access" value={form} onChange={choose} options={FORMS} />
      </div>
      {form === "custom" ? (
        <TextArea label="Document" required rows={16} value={document} onChange={setEdited} hint={DOCUMENT_HINT} />
      ) : (
        <>
          <div class="fields">
            <TextField label="Bucket" required value={bucket} onChange={setBucket} hint="The bucket's name in S3." />
            <TextField label="Key prefix" value={prefix} onChange={setPrefix} hint="Optional, such as reports/" />
          </div>
          <details>
            <summary>Show the document</summary>
            <pre>{document}</pre>
          </details>
        </>
      )}
    </FormDialog>
  );
}

export function PoliciesPage() {
  const [prefix, setPrefix] = useQuery("prefix");
  const list = usePaged("/policies", { query: { prefix } });
  return (
    <Page
      title="Policies"
      description="An identity policy defines what the users and groups that have it may do."
      actions={
        <>
          <SearchBox label="Find by prefix" value={prefix} onChange={setPrefix} />
          <Button variant="primary" icon={Plus} onClick={() => openDialog((close) => <CreatePolicy onClose={close} />)}>
            Create policy
          </Button>
        </>
      }
    >
      <Card flush>
        <PagedTable
          label="Policies"
          list={list}
          rowKey={(policy) => policy.name}
          empty={
            <Empty icon={ScrollText} title={prefix ? "No name starts with this" : "No policies yet"}>
              Create one from a template to give access to a bucket.
            </Empty>
          }
          columns={[
            { header: "Name", cell: (policy) => <NameLink kind="policy" name={policy.name} /> },
            { header: "Attachments", kind: "number", cell: (policy) => formatCount(policy.attachments) },
            { header: "Changed", kind: "number", cell: (policy) => <Time value={policy.modified} /> },
          ]}
        />
      </Card>
    </Page>
  );
}

function EditPolicy({ policy: { name, attachments, ...policy }, onClose }: { policy: Policy; onClose: () => void }) {
  const [document, setDocument] = useState(policy.document);
  const save = () => api.put("/policy", { query: { name }, body: { document } });
  return (
    <FormDialog wide title={`Edit ${name}`} submit="Save policy" onSubmit={save} onClose={onClose}>
      <TextArea label="Document" required rows={18} value={document} onChange={setDocument} hint={DOCUMENT_HINT} />
      {attachments > 0 && (
        <Notice>The change applies at once to {plural(attachments, "user or group", "users and groups")}.</Notice>
      )}
    </FormDialog>
  );
}

function remove({ name, attachments }: Policy) {
  confirm({
    title: `Delete policy ${name}?`,
    body: attachments > 0 ? "The policy is still attached. Detach it first." : "This cannot be undone.",
    submit: "Delete policy",
    onSubmit: async () => {
      await api.delete("/policy", { query: { name } });
      navigate("/policies");
    },
  });
}

export function PolicyPage() {
  const [name] = useQuery("name");
  const resource = useGet("/policy", { query: { name } });
  const policy = resource.data;
  return (
    <Page
      title={name || "Policy"}
      crumbs={[{ label: "Policies", href: "/policies" }]}
      actions={
        policy && (
          <>
            <Button icon={Pencil} onClick={() => openDialog((close) => <EditPolicy policy={policy} onClose={close} />)}>
              Edit
            </Button>
            <Button icon={Trash2} onClick={() => remove(policy)}>
              Delete policy
            </Button>
          </>
        )
      }
    >
      <Loaded resource={resource}>
        {({ document, modified, warnings }) => (
          <div class="columns">
            <div>
              <Attachments policy={name} />
            </div>
            <Card title="Document" description={["Changed ", <Time value={modified} />]}>
              <div class="stack">
                <Warnings texts={warnings} />
                <pre>{document}</pre>
              </div>
            </Card>
          </div>
        )}
      </Loaded>
    </Page>
  );
}

function Attach({ policy, onClose }: { policy: string; onClose: () => void }) {
  const [kind, setKind] = useState<Schema["IdentityKind"]>("user");
  const [name, setName] = useState("");
  const attach = () => api.put("/policy/attachments", { query: { policy, kind, name } });
  const unknown = kind === "user" ? UNKNOWN_USER : "No group has this name yet. That is fine for an external group.";
  return (
    <FormDialog title={`Attach ${policy}`} submit="Attach policy" onSubmit={attach} onClose={onClose}>
      <div>
        <Segmented label="Attach to" value={kind} onChange={setKind} options={KINDS} />
      </div>
      <NameField kind={kind} label="Name" value={name} onChange={setName} unknown={unknown} />
      <FirstPolicyNote />
    </FormDialog>
  );
}

function Attachments({ policy }: { policy: string }) {
  const list = usePaged("/policy/attachments", { query: { name: policy } });
  return (
    <Card
      flush
      title="Attached to"
      actions={
        <Button icon={Plus} onClick={() => openDialog((close) => <Attach policy={policy} onClose={close} />)}>
          Attach
        </Button>
      }
    >
      <PagedTable
        label="Attachments"
        list={list}
        rowKey={({ kind, name }) => `${kind}:${name}`}
        empty={
          <Empty title={list.next ? "None on this page" : "Not attached"}>
            A policy has no effect until you attach it to a user or a group.
          </Empty>
        }
        columns={[
          { header: "Name", cell: ({ kind, name }) => <NameLink kind={kind} name={name} /> },
          { header: "Kind", cell: ({ kind }) => formatEnum(kind) },
          {
            header: "Actions",
            kind: "actions",
            cell: ({ kind, name }) => (
              <RemoveButton label={`Detach from ${name}`} onClick={() => detach(policy, kind, name)} />
            ),
          },
        ]}
      />
    </Card>
  );
}
