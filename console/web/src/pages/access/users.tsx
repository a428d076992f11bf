// The list of users, and one user's keys, groups and policies.

import { FlaskConical, Pause, Play, Plus, Trash2, Users } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Badge, Button, Card, confirm, Empty, formatCount, FormDialog, href, Loaded, navigate } from "../../kit";
import { Notice, openDialog, Page, PagedTable, plural, SearchBox, Table, TextField, useGet, usePaged } from "../../kit";
import { useQuery, useSession, visible, type Schema } from "../../kit";
import { AccessKeys, LastUse } from "./keys";
import { addMember, askForName, AttachedPolicies, createOrConfirm, NameLink, NameLinks, RemoveButton } from "./parts";
import { removeMember, resumeName, showSecret } from "./parts";

type User = Schema["User"];

function Roles({ user }: { user: User }) {
  return (
    <>
      {user.isSuspended && <Badge tone="danger">Suspended</Badge>}
      {user.isAdmin && <Badge tone="info">Admin</Badge>}
      {user.isFederated && <Badge>Single sign-on</Badge>}
      {user.tenantRole && <Badge>{user.tenantRole === "USER" ? "Tenant user" : "Tenant admin"}</Badge>}
    </>
  );
}

function CreateUser({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState("");
  const create = () => createOrConfirm("user", name, () => api.post("/users", { body: { name } }).then(showSecret));
  return (
    <FormDialog title="Create a user" submit="Create user" onSubmit={create} onClose={onClose}>
      <TextField
        label="User name"
        required
        value={name}
        onChange={setName}
        hint="The name is also the first access key. It cannot contain spaces or any of / , = $"
      />
      <p class="muted">Until you attach a policy, the user can create buckets and use her own.</p>
    </FormDialog>
  );
}

export function UsersPage() {
  const [prefix, setPrefix] = useQuery("prefix");
  const list = usePaged("/users", { query: { prefix } });
  return (
    <Page
      title="Users"
      description="The admins, and everybody who has an access key, a policy, a group, a tenant or a suspension."
      actions={
        <>
          <SearchBox label="Find by prefix" value={prefix} onChange={setPrefix} />
          <Button variant="primary" icon={Plus} onClick={() => openDialog((close) => <CreateUser onClose={close} />)}>
            Create user
          </Button>
        </>
      }
    >
      <Card flush>
        <PagedTable
          label="Users"
          list={list}
          rowKey={(user) => user.name}
          empty={
            <Empty icon={Users} title={prefix ? "No name starts with this" : "No users yet"}>
              Create a user to give a person or a program access.
            </Empty>
          }
          columns={[
            {
              header: "Name",
              cell: (user) => (
                <span class="row">
                  <NameLink kind="user" name={user.name} />
                  <Roles user={user} />
                </span>
              ),
            },
            { header: "Groups", cell: (user) => <NameLinks kind="group" names={user.groups} /> },
            { header: "Policies", cell: (user) => <NameLinks kind="policy" names={user.policies} /> },
            { header: "Access keys", kind: "number", cell: (user) => formatCount(user.accessKeys.length) },
            { header: "Last used", hideOnPhone: true, cell: (user) => <LastUse keys={user.accessKeys} /> },
          ]}
        />
      </Card>
    </Page>
  );
}

function toggleSuspension({ name, isSuspended }: User) {
  confirm({
    title: `${isSuspended ? "Resume" : "Suspend"} ${name}?`,
    body: isSuspended
      ? "The user's keys and new logins work again. Earlier sessions, tokens and share links stay ended."
      : "The user's keys and logins stop working, also in tenants. Sessions, tokens and share links end for good.",
    submit: isSuspended ? "Resume user" : "Suspend user",
    danger: !isSuspended,
    onSubmit: () => api.patch("/user", { query: { name }, body: { isSuspended: !isSuspended } }),
  });
}

function remove({ name, accessKeys, isAdmin }: User) {
  confirm({
    title: `Delete user ${name}?`,
    body: (
      <>
        <p>
          This revokes {plural(accessKeys.length, "access key")} and all of the user's sessions and tokens, and removes
          the user's groups and policies, also in tenants. It cannot be undone. The user's buckets remain, so the name
          is refused until an admin resumes it.
        </p>
        {isAdmin && <Notice tone="warning">Also remove the name from om.admins and scm.admins.</Notice>}
      </>
    ),
    submit: "Delete user",
    typeName: name,
    onSubmit: async () => {
      await api.delete("/user", { query: { name } });
      navigate("/users");
    },
  });
}

function NewEntry({ user: { name, inheritance, isSuspended, tenant } }: { user: User }) {
  const ask = () =>
    confirm({
      title: `Is ${name} the same person?`,
      body: visible(`The new entry gets the user's access keys, ${inheritance.join(", ")}.`),
      submit: "It is the same person",
      onSubmit: () => resumeName("user", name),
    });
  return (
    <Notice tone="warning">
      <p>This name now belongs to another entry of the LDAP directory, so O3 refuses it.</p>
      {!isSuspended && !tenant && <Button onClick={ask}>Confirm the new entry</Button>}
    </Notice>
  );
}

export function UserPage() {
  const [name] = useQuery("name");
  const resource = useGet("/user", { query: { name } });
  const [user, isSelf] = [resource.data, useSession().user === name];
  return (
    <Page
      title={name || "User"}
      crumbs={[{ label: "Users", href: "/users" }]}
      badges={user && <Roles user={user} />}
      actions={
        user && (
          <>
            <Button icon={FlaskConical} href={href(["policy-tester"], { user: name })}>
              Test access
            </Button>
            {!isSelf && (
              <>
                <Button icon={user.isSuspended ? Play : Pause} onClick={() => toggleSuspension(user)}>
                  {user.isSuspended ? "Resume user" : "Suspend user"}
                </Button>
                <Button icon={Trash2} onClick={() => remove(user)}>
                  Delete user
                </Button>
              </>
            )}
          </>
        )
      }
    >
      <Loaded resource={resource}>
        {(user) => (
          <>
            {user.inheritance.length > 0 && <NewEntry user={user} />}
            <AccessKeys user={user} />
            <div class="columns">
              <AttachedPolicies kind="user" name={name} policies={user.policies} />
              <Groups user={user} />
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Groups({ user: { name: user, groups, externalGroups } }: { user: User }) {
  const add = () =>
    askForName({
      title: `Add ${user} to a group`,
      kind: "group",
      label: "Group",
      unknown: "This creates a new group.",
      submit: "Add to group",
      onSubmit: (group) => addMember(group, user),
    });
  return (
    <Card
      flush
      title="Groups"
      actions={
        <Button icon={Plus} onClick={add}>
          Add to group
        </Button>
      }
    >
      <Table
        label="Groups"
        rows={[...new Set([...groups, ...externalGroups])]}
        rowKey={(group) => group}
        empty={<Empty title="No groups">The policies of a group apply to all its members.</Empty>}
        columns={[
          { header: "Group", cell: (group) => <NameLink kind="group" name={group} /> },
          {
            header: "Actions",
            kind: "actions",
            cell: (group) =>
              groups.includes(group) ? (
                <RemoveButton label={`Remove from ${group}`} onClick={() => removeMember(group, user)} />
              ) : (
                <Badge>External</Badge>
              ),
          },
        ]}
      />
    </Card>
  );
}
