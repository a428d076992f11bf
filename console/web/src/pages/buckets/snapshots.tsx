import { Camera, Equal, GitCompareArrows, History, Plus, Trash2 } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { api, Badge, Button, Card, confirm, Empty, formatEnum, FormDialog, Modal, Name, openDialog } from "../../kit";
import { formatBytes, PagedTable, Select, TextField, Time, useGet, usePaged, useSession, visible } from "../../kit";
import type { Paged, Schema } from "../../kit";
import { addressOf, browserHref, BucketPage, type Address } from "./common";
import { openRestore, RestoresCard } from "./restore";
import { ScheduleCard } from "./schedule";

const SNAPSHOTS = "/volumes/{volume}/buckets/{bucket}/snapshots";
const TONES = { created: "good", deleted: "danger", modified: "warning", renamed: "info" } as const;
const ORIGINS = { manual: "Manual", schedule: "Schedule", restore: "Before a restore" };
const PAGE = { order: "newest", limit: 20 } as const;
const FREED_REFRESH_MS = 60_000;

type Snapshot = Schema["Snapshot"];

function CreateSnapshot({ path, onClose }: { path: Address; onClose: () => void }) {
  const [name, setName] = useState(() => new Date().toISOString().slice(0, 19).replace("T", "-").replaceAll(":", ""));
  const submit = () => api.post(SNAPSHOTS, { path, body: { name } });
  const hint = "The snapshot keeps the bucket's current objects until you delete it.";
  return (
    <FormDialog title="Create snapshot" submit="Create" onSubmit={submit} onClose={onClose}>
      <TextField label="Name" required hint={hint} value={name} onChange={setName} />
    </FormDialog>
  );
}

function Changes({ path, from, onClose }: { path: Address; from: Snapshot; onClose: () => void }) {
  const [to, setTo] = useState("");
  const all = useGet(SNAPSHOTS, { path, query: { order: "newest", limit: 1000 } }, { every: 0 }).data?.items ?? [];
  const later = all.filter(
    ({ name, created, origin }) => name !== from.name && created >= from.created && origin !== "restore",
  );
  const options = later.map(({ name }) => [name, visible(name)] as const);
  // A diff costs the OM as much work as there are changes, so it is not refreshed.
  const changes = usePaged(`${SNAPSHOTS}/diff`, { path, query: { from: from.name, to } }, { every: 0 });
  return (
    <Modal wide title={`Changes since ${from.name}`} onClose={onClose}>
      <Select
        label="Compare with"
        value={to}
        onChange={setTo}
        options={[["", "The bucket as it is now"], ...options]}
      />
      <Card flush>
        <PagedTable
          label="Changes"
          list={changes}
          rowKey={(change) => `${change.kind} ${change.path}`}
          empty={<Empty icon={Equal} title="Nothing has changed" />}
          columns={[
            {
              header: "Path",
              cell: ({ path, newPath }) => (
                <>
                  <Name value={path || "/"} />
                  {newPath && (
                    <>
                      {" → "}
                      <Name value={newPath} />
                    </>
                  )}
                </>
              ),
            },
            { header: "Change", cell: ({ kind }) => <Badge tone={TONES[kind]}>{formatEnum(kind)}</Badge> },
          ]}
        />
      </Card>
    </Modal>
  );
}

function SnapshotActions({ path, snapshot }: { path: Address; snapshot: Snapshot }) {
  const { name, isProtected } = snapshot;
  // An undo snapshot shows only the paths of its restore.
  const isForUndo = snapshot.origin === "restore";
  const { isAdmin } = useSession();
  const compare = () => openDialog((close) => <Changes path={path} from={snapshot} onClose={close} />);
  const remove = () =>
    confirm({
      title: `Delete snapshot ${name}?`,
      body:
        (isForUndo ? "The restore that took this snapshot can then no longer be undone. " : "") +
        "Objects that were deleted or overwritten since, and that no other snapshot holds, are lost for good.",
      submit: "Delete snapshot",
      onSubmit: () => api.delete(SNAPSHOTS, { path, query: { name } }),
    });
  return (
    <div class="row snapshot-actions">
      {!isForUndo && (
        <>
          <Button
            small
            icon={History}
            label={`Restore ${visible(name)}`}
            onClick={() => openRestore(path, { snapshot: name })}
          >
            Restore
          </Button>
          <Button small icon={GitCompareArrows} label={`Changes since ${visible(name)}`} onClick={compare}>
            Changes
          </Button>
        </>
      )}
      <Button
        small
        variant="ghost"
        icon={Trash2}
        label={`Delete ${visible(name)}`}
        disabled={isProtected && !isAdmin}
        onClick={remove}
      />
    </div>
  );
}

/** Returns a function that shows the space that deleting a snapshot of `list` frees. */
function useFreedSpace(path: Address, list: Paged<{ items: Snapshot[] }>) {
  // The OM must scan for these figures, so they are loaded after the list, and less often.
  const query = { ...PAGE, after: list.after, withFreedBytes: true };
  const names = list.data?.items.map(({ name }) => name).join("/") ?? "";
  const { data, error, reload } = useGet(
    SNAPSHOTS,
    { path, query },
    { every: FREED_REFRESH_MS, enabled: names !== "" },
  );
  useEffect(reload, [names]);
  return ({ name }: Snapshot) => {
    const found = data?.items.find((snapshot) => snapshot.name === name);
    if (!found && error) return <span title={error.message}>Unknown</span>;
    return `${found?.freesMore ? "At least " : ""}${formatBytes(found?.freedBytes)}`;
  };
}

function Snapshots({ path }: { path: Address }) {
  const snapshots = usePaged(SNAPSHOTS, { path, query: PAGE });
  const freedSpace = useFreedSpace(path, snapshots);
  const create = (
    <Button
      variant="primary"
      icon={Plus}
      onClick={() => openDialog((close) => <CreateSnapshot path={path} onClose={close} />)}
    >
      Create snapshot
    </Button>
  );
  return (
    <Card
      flush
      title="Snapshots"
      description="Read-only images of the whole bucket. Open one to browse it."
      actions={create}
    >
      <PagedTable
        label="Snapshots"
        list={snapshots}
        rowKey={(snapshot) => snapshot.name}
        empty={
          <Empty icon={Camera} title="No snapshots yet">
            A snapshot is instant, and uses space only as the bucket changes.
          </Empty>
        }
        columns={[
          {
            header: "Name",
            cell: ({ name }) => (
              <a class="link entry" href={browserHref(path, `.snapshot/${name}/`)}>
                <Camera />
                <Name value={name} />
              </a>
            ),
          },
          { header: "Created", cell: ({ created }) => <Time value={created} exact /> },
          {
            header: "Origin",
            cell: ({ origin, isProtected }) => (
              <div class="row">
                {ORIGINS[origin]}
                {isProtected && <Badge tone="good">Protected</Badge>}
              </div>
            ),
          },
          { header: "Deleting frees", kind: "number", cell: freedSpace },
          {
            header: "Actions",
            kind: "actions",
            cell: (snapshot) => <SnapshotActions path={path} snapshot={snapshot} />,
          },
        ]}
      />
    </Card>
  );
}

export function SnapshotsPage() {
  return (
    <BucketPage tab="Snapshots">
      {(bucket) => (
        <>
          <ScheduleCard path={addressOf(bucket)} />
          <Snapshots path={addressOf(bucket)} />
          <RestoresCard path={addressOf(bucket)} />
        </>
      )}
    </BucketPage>
  );
}
