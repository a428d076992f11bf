// A user's access keys, and the page on which users manage their own.

import { CalendarClock, KeyRound, Plus, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Badge, Button, Card, confirm, CopyButton, Empty, Facts, Loaded, Name, Notice, Page } from "../../kit";
import { FormDialog, openDialog, Table, TextField, Time, useGet, useSession, visible, type Schema } from "../../kit";
import { showSecret } from "./parts";

type User = Schema["User"];
type Key = Schema["UserAccessKey"];

const DAY_MS = 86_400_000;

/** Creates a key for `user`, or changes the expiry of `existing`. */
function KeyDialog({ user, existing, onClose }: { user: string; existing?: Key; onClose: () => void }) {
  const [days, setDays] = useState("");
  const submit = async () => {
    const expires = days === "" ? null : new Date(Date.now() + Number(days) * DAY_MS).toISOString();
    if (existing)
      await api.patch("/access-keys", { query: { user, accessKey: existing.accessKey }, body: { expires } });
    else showSecret(await api.post("/access-keys", { body: { user, expires } }));
  };
  return (
    <FormDialog
      title={existing ? `Change the expiry of ${existing.accessKey}` : `Create an access key for ${user}`}
      submit={existing ? "Save expiry" : "Create access key"}
      onSubmit={submit}
      onClose={onClose}
    >
      {!existing && <p>The key has all of the user's permissions, and can be deleted separately.</p>}
      <TextField
        label="Expires in days"
        type="number"
        min={1}
        max={36500}
        placeholder="Never"
        value={days}
        onChange={setDays}
        hint="The key's logins and share links end with it. A key that expires cannot create or change keys."
      />
    </FormDialog>
  );
}

function edit({ name }: User, existing?: Key) {
  openDialog((close) => <KeyDialog user={name} existing={existing} onClose={close} />);
}

/** The latest use of any of the keys. */
export function LastUse({ keys }: { keys: Key[] }) {
  const latest = keys
    .flatMap((key) => key.lastUsed ?? [])
    .sort()
    .at(-1);
  return latest ? <Time value={latest} /> : <span class="muted">Not recorded</span>;
}

function remove(user: User, key: Key) {
  confirm({
    title: `Delete access key ${key.accessKey}?`,
    body: (
      <>
        <p>Programs, sessions and share links that use this key stop working. This cannot be undone.</p>
        {key.isInUse && (
          <Notice tone="warning">
            You logged in with this key, so you will be logged out. Make sure that you have the secret of another key.
          </Notice>
        )}
        {key.isRoot && <Notice>This is the root credential. A host that has it in its settings restores it.</Notice>}
      </>
    ),
    submit: "Delete access key",
    typeName: key.isInUse ? key.accessKey : undefined,
    onSubmit: () => api.delete("/access-keys", { query: { user: user.name, accessKey: key.accessKey } }),
  });
}

export function AccessKeys({ user }: { user: User }) {
  const permanent = user.accessKeys.filter((key) => key.expires === null);
  const ownLast = useSession().user === user.name && permanent.length === 1 ? permanent[0] : undefined;
  const whyNone = user.isFederated
    ? "A single sign-on user gets temporary credentials with ozone login."
    : "Create one to use S3 clients and the console.";
  return (
    <Card
      flush
      title="Access keys"
      description={ownLast && "You must keep a key that does not expire. To replace it, create another one first."}
      actions={
        !user.isFederated && (
          <Button icon={Plus} onClick={() => edit(user)}>
            Create access key
          </Button>
        )
      }
    >
      <Table
        label="Access keys"
        rows={user.accessKeys}
        rowKey={(key) => key.accessKey}
        empty={
          <Empty icon={KeyRound} title="No access keys">
            {whyNone}
          </Empty>
        }
        columns={[
          {
            header: "Access key",
            cell: (key) => (
              <span class="row">
                <span class="mono">
                  <Name value={key.accessKey} />
                </span>
                <CopyButton text={key.accessKey} label={`Copy ${visible(key.accessKey)}`} />
                {key.isInUse && <Badge tone="info">This login</Badge>}
                {key.isRoot && <Badge>Root</Badge>}
                {key.isExpired && <Badge tone="danger">Expired</Badge>}
              </span>
            ),
          },
          { header: "Created", hideOnPhone: true, cell: (key) => <Time value={key.created} /> },
          { header: "Last used", cell: (key) => <LastUse keys={[key]} /> },
          { header: "Expires", cell: ({ expires }) => (expires ? <Time exact value={expires} /> : "Never") },
          {
            header: "Actions",
            kind: "actions",
            cell: (key) => (
              <>
                <Button
                  small
                  variant="ghost"
                  icon={CalendarClock}
                  label={`Change the expiry of ${visible(key.accessKey)}`}
                  disabled={key === ownLast || key.isRoot}
                  onClick={() => edit(user, key)}
                />
                <Button
                  small
                  variant="ghost"
                  icon={Trash2}
                  label={`Delete ${visible(key.accessKey)}`}
                  disabled={key === ownLast}
                  onClick={() => remove(user, key)}
                />
              </>
            ),
          },
        ]}
      />
    </Card>
  );
}

export function OwnKeysPage() {
  const { user: name, s3Volume } = useSession();
  const resource = useGet("/user", { query: { name } });
  const list = (names: string[]) => <Name value={names.join(", ") || "None"} />;
  return (
    <Page title="My access keys" description="Programs use an access key and its secret to sign S3 requests as you.">
      <Loaded resource={resource}>
        {(user) => (
          <>
            <AccessKeys user={user} />
            <Card title="My account">
              <Facts
                items={[
                  ["User", <Name value={user.name} />],
                  ["S3 volume", s3Volume],
                  typeof user.tenant === "string" && ["Tenant", user.tenant],
                  ["Groups", list([...new Set([...user.groups, ...user.externalGroups])])],
                  ["Policies attached to me", list(user.policies)],
                ]}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}
