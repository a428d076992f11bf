// A user's access keys, and the page on which users manage their own.

import { KeyRound, Plus, Trash2 } from "lucide-preact";
import { api, Badge, Button, Card, confirm, CopyButton, Empty, Facts, Loaded, Name, Notice, Page } from "../../kit";
import { Table, Time, useGet, useSession, visible, type Schema } from "../../kit";
import { showSecret } from "./parts";

type User = Schema["User"];

function create({ name }: User) {
  confirm({
    title: `Create an access key for ${name}?`,
    body: "The key has all of the user's permissions, and can be deleted separately.",
    submit: "Create access key",
    danger: false,
    onSubmit: async () => showSecret(await api.post("/access-keys", { body: { user: name } })),
  });
}

function remove(user: User, key: Schema["UserAccessKey"]) {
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
  const isOwnLast = useSession().user === user.name && user.accessKeys.length === 1;
  const whyNone = user.isFederated
    ? "A single sign-on user gets temporary credentials with ozone login."
    : "Create one to use S3 clients and the console.";
  return (
    <Card
      flush
      title="Access keys"
      description={isOwnLast && "You cannot delete your last key. To replace it, create another one first."}
      actions={
        !user.isFederated && (
          <Button icon={Plus} onClick={() => create(user)}>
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
              </span>
            ),
          },
          { header: "Created", cell: (key) => <Time value={key.created} /> },
          {
            header: "Actions",
            kind: "actions",
            cell: (key) => (
              <Button
                small
                variant="ghost"
                icon={Trash2}
                label={`Delete ${visible(key.accessKey)}`}
                disabled={isOwnLast}
                onClick={() => remove(user, key)}
              />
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
