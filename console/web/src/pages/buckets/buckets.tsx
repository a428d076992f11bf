import { Archive, Link, Plus, Settings, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Button, Card, Checkbox, confirm, Empty, formatBytes, formatCount, FormDialog, href } from "../../kit";
import { Menu, Name, navigate, openDialog, Page, PagedTable, SearchBox, Select, TextField, Time } from "../../kit";
import { useGet, usePaged, useQuery, useSession } from "../../kit";
import { addressOf, browserHref, BucketBadges, LAYOUTS, Space, type Bucket } from "./common";
import { formatReplication, NameField, ReplicationField, showWarnings } from "./fields";

/** The choice of volume that lists the buckets of all volumes. */
const ALL = "*";

const LAYOUT_HINTS = {
  OBJECT_STORE: "A flat list of keys, with versioning and object lock. Best for S3.",
  FILE_SYSTEM_OPTIMIZED: "Real directories with atomic renames, but no versioning. Best for Hadoop and Spark.",
};

function CreateBucket({ volume, onClose }: { volume: string; onClose: () => void }) {
  const { isAdmin, s3Volume } = useSession();
  const [name, setName] = useState("");
  const [owner, setOwner] = useState("");
  const [layout, setLayout] = useState<Bucket["layout"]>(
    volume === s3Volume ? "OBJECT_STORE" : "FILE_SYSTEM_OPTIMIZED",
  );
  const [replication, setReplication] = useState("");
  const [objectLock, setObjectLock] = useState(false);
  const isFlat = layout === "OBJECT_STORE";
  const submit = async () => {
    const body = { name, owner, layout, replication, objectLock: isFlat && objectLock };
    const bucket = await api.post("/volumes/{volume}/buckets", { path: { volume }, body });
    navigate(browserHref(addressOf(bucket)));
    showWarnings(bucket);
  };
  return (
    <FormDialog title={`Create bucket in ${volume}`} submit="Create" onSubmit={submit} onClose={onClose}>
      <NameField value={name} onChange={setName} />
      {isAdmin && <TextField label="Owner" placeholder="You" value={owner} onChange={setOwner} />}
      <Select
        label="Layout"
        hint={`${LAYOUT_HINTS[layout]} The layout cannot be changed later.`}
        value={layout}
        onChange={setLayout}
        options={[
          ["OBJECT_STORE", LAYOUTS.OBJECT_STORE],
          ["FILE_SYSTEM_OPTIMIZED", LAYOUTS.FILE_SYSTEM_OPTIMIZED],
        ]}
      />
      <ReplicationField value={replication} onChange={setReplication} />
      {isFlat && (
        <Checkbox
          label="Enable object lock"
          hint="Lets S3 clients protect versions from deletion. It turns versioning on for good."
          value={objectLock}
          onChange={setObjectLock}
        />
      )}
    </FormDialog>
  );
}

export function confirmDeleteBucket(bucket: Bucket) {
  confirm({
    title: `Delete ${bucket.name}?`,
    body: bucket.link
      ? "This removes the link. The bucket that it points to keeps its objects."
      : "The bucket must have no objects, no versions and no snapshots that somebody has created or renamed. " +
        "Its settings, its incomplete uploads and the snapshots of its schedule and its restores are lost.",
    submit: bucket.link ? "Delete link" : "Delete bucket",
    onSubmit: async () => {
      const query = { withAutomaticSnapshots: true };
      await api.delete("/volumes/{volume}/buckets/{bucket}", { path: addressOf(bucket), query });
      navigate(href(["buckets"], { volume: bucket.volume }));
    },
  });
}

/** Opens a volume that is not in the user's list, because somebody else owns it. */
function OpenVolume({ onOpen, onClose }: { onOpen: (volume: string) => void; onClose: () => void }) {
  const [name, setName] = useState("");
  return (
    <FormDialog title="Open another volume" submit="Open" onSubmit={() => onOpen(name)} onClose={onClose}>
      <TextField
        label="Volume name"
        required
        hint="You will see the buckets in it that you may use."
        value={name}
        onChange={setName}
      />
    </FormDialog>
  );
}

function VolumeChoice({ volume, onChange }: { volume: string; onChange: (volume: string) => void }) {
  const { s3Volume } = useSession();
  const listed = useGet("/volumes", { query: { limit: 1000 } }, { every: 0 }).data?.items ?? [];
  const names = [...new Set([s3Volume, volume, ...listed.map(({ name }) => name)])]
    .filter((name) => name !== ALL)
    .sort();
  const choose = (select: HTMLSelectElement) => {
    if (select.value !== "") return onChange(select.value);
    select.value = volume;
    openDialog((close) => <OpenVolume onOpen={onChange} onClose={close} />);
  };
  return (
    <label class="inline-field">
      Volume
      <select value={volume} onChange={(event) => choose(event.currentTarget)}>
        <option value={ALL}>All volumes</option>
        {names.map((name) => (
          <option key={name}>{name}</option>
        ))}
        <option value="">Another volume…</option>
      </select>
    </label>
  );
}

function BucketMenu({ bucket }: { bucket: Bucket }) {
  const settings = href(["buckets", bucket.volume, bucket.name, "settings"]);
  const items = [
    { label: "Settings", icon: Settings, onSelect: () => navigate(settings) },
    { label: "Delete", icon: Trash2, danger: true, onSelect: () => confirmDeleteBucket(bucket) },
  ];
  return <Menu label={`Actions for ${bucket.name}`} items={items} />;
}

export function BucketsPage() {
  const { isAdmin, s3Volume } = useSession();
  const [chosen, setVolume] = useQuery("volume");
  const [search, setSearch] = useQuery("search");
  const volume = chosen || (isAdmin ? s3Volume : ALL);
  const [isAll, query] = [volume === ALL, { prefix: search }];
  const ofAll = usePaged("/buckets", { query }, { enabled: isAll });
  const ofOne = usePaged("/volumes/{volume}/buckets", { path: { volume }, query }, { enabled: !isAll });
  const create = () => openDialog((close) => <CreateBucket volume={isAll ? s3Volume : volume} onClose={close} />);
  return (
    <Page
      title="Buckets"
      description="Browse objects, and manage the settings and snapshots of buckets."
      actions={
        <Button variant="primary" icon={Plus} onClick={create}>
          Create bucket
        </Button>
      }
    >
      <Card flush>
        <div class="list-toolbar">
          <SearchBox label="Search by prefix" value={search} onChange={setSearch} />
          <VolumeChoice volume={volume} onChange={setVolume} />
        </div>
        <PagedTable
          label="Buckets"
          list={isAll ? ofAll : ofOne}
          rowKey={(bucket) => `${bucket.volume}/${bucket.name}`}
          empty={
            <Empty icon={Archive} title={search ? "No bucket starts with this text" : "No buckets yet"}>
              {!search && "A bucket holds objects. Create one to upload your first files."}
            </Empty>
          }
          columns={[
            {
              header: "Name",
              cell: (bucket) => (
                <div class="row">
                  <a class="link entry" href={browserHref(addressOf(bucket))}>
                    {bucket.link ? <Link /> : <Archive />}
                    {isAll && bucket.volume !== s3Volume ? `${bucket.volume}/${bucket.name}` : bucket.name}
                  </a>
                  <BucketBadges bucket={bucket} />
                </div>
              ),
            },
            { header: "Owner", cell: ({ owner }) => <Name value={owner} /> },
            {
              header: "Replication",
              hideOnPhone: true,
              cell: ({ link, replication }) => !link && formatReplication(replication),
            },
            { header: "Objects", kind: "number", cell: ({ link, keyCount }) => !link && formatCount(keyCount) },
            { header: "Size", kind: "number", cell: ({ link, usedBytes }) => !link && formatBytes(usedBytes) },
            {
              header: "With replicas",
              kind: "number",
              cell: (bucket) => !bucket.link && <Space used={bucket.replicatedBytes} quota={bucket.quotaBytes} />,
            },
            { header: "Created", hideOnPhone: true, cell: ({ created }) => <Time value={created} /> },
            { header: "Actions", kind: "actions", cell: (bucket) => <BucketMenu bucket={bucket} /> },
          ]}
        />
      </Card>
    </Page>
  );
}
