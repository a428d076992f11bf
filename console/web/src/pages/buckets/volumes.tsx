import { CalendarClock, Layers, Pencil, Plus, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Badge, Button, Card, confirm, Empty, formatCount, FormDialog, href, Menu, Name } from "../../kit";
import { openDialog, Page, PagedTable, SearchBox, TextField, Time, usePaged, useQuery, type Schema } from "../../kit";
import { Space } from "./common";
import { changesOf, CountField, NameField, SizeField } from "./fields";
import { VolumeSchedule } from "./schedule";

type Details = Schema["VolumeDetails"];

/** Creates a volume, or changes the one that `existing` names. */
function VolumeDialog({ existing, onClose }: { existing?: [string, Details]; onClose: () => void }) {
  const { owner = "", quotaBytes = 0, quotaBuckets = 0 } = existing?.[1] ?? {};
  const [name, setName] = useState("");
  const [form, setForm] = useState({ owner, quotaBytes, quotaBuckets });
  const body = changesOf({ owner, quotaBytes, quotaBuckets }, form);
  const submit = () =>
    existing
      ? api.patch("/volumes/{volume}", { path: { volume: existing[0] }, body })
      : api.post("/volumes", { body: { name, ...body } });
  const title = existing ? `Edit ${existing[0]}` : "Create volume";
  return (
    <FormDialog title={title} submit={existing ? "Save" : "Create"} onSubmit={submit} onClose={onClose}>
      {!existing && <NameField value={name} onChange={setName} />}
      <TextField
        label="Owner"
        required={existing !== undefined}
        placeholder="You"
        value={form.owner}
        onChange={(value) => setForm({ ...form, owner: value })}
      />
      <SizeField
        label="Space quota"
        hint="Counts all replicas. Leave it empty for no quota."
        value={form.quotaBytes || undefined}
        onChange={(value) => setForm({ ...form, quotaBytes: value ?? 0 })}
      />
      <CountField
        label="Maximum buckets"
        value={form.quotaBuckets || undefined}
        onChange={(value) => setForm({ ...form, quotaBuckets: value ?? 0 })}
      />
    </FormDialog>
  );
}

function VolumeMenu({ volume, details }: { volume: string; details: Details }) {
  const edit = () => openDialog((close) => <VolumeDialog existing={[volume, details]} onClose={close} />);
  const schedule = () => openDialog((close) => <VolumeSchedule volume={volume} onClose={close} />);
  const remove = () =>
    confirm({
      title: `Delete ${volume}?`,
      body: "Only a volume without buckets can be deleted.",
      submit: "Delete volume",
      onSubmit: () => api.delete("/volumes/{volume}", { path: { volume } }),
    });
  const items = [
    { label: "Edit", icon: Pencil, onSelect: edit },
    { label: "Snapshot schedule", icon: CalendarClock, onSelect: schedule },
    { label: "Delete", icon: Trash2, danger: true, onSelect: remove },
  ];
  return <Menu label={`Actions for ${volume}`} items={items} />;
}

export function VolumesPage() {
  const [search, setSearch] = useQuery("search");
  const volumes = usePaged("/volumes", { query: { prefix: search } });
  const create = (
    <Button variant="primary" icon={Plus} onClick={() => openDialog((close) => <VolumeDialog onClose={close} />)}>
      Create volume
    </Button>
  );
  return (
    <Page title="Volumes" description="A volume groups buckets under one owner and one quota." actions={create}>
      <Card flush>
        <div class="list-toolbar">
          <SearchBox label="Search by prefix" value={search} onChange={setSearch} />
        </div>
        <PagedTable
          label="Volumes"
          list={volumes}
          rowKey={(volume) => volume.name}
          empty={
            <Empty icon={Layers} title={search ? "No volume starts with this text" : "No volumes yet"}>
              {!search && "Create one, or start with a bucket: the volume for S3 is created with its first bucket."}
            </Empty>
          }
          columns={[
            {
              header: "Name",
              cell: ({ name, isTenant }) => (
                <div class="row">
                  <a class="link entry" href={href(["buckets"], { volume: name })}>
                    <Layers />
                    {name}
                  </a>
                  {isTenant && <Badge>Tenant</Badge>}
                </div>
              ),
            },
            { header: "Owner", cell: ({ details }) => details && <Name value={details.owner} /> },
            {
              header: "Buckets",
              kind: "number",
              cell: ({ details }) =>
                details &&
                formatCount(details.bucketCount) +
                  (details.quotaBuckets ? ` of ${formatCount(details.quotaBuckets)}` : ""),
            },
            {
              header: "With replicas",
              kind: "number",
              cell: ({ details }) => details && <Space used={details.replicatedBytes} quota={details.quotaBytes} />,
            },
            {
              header: "Created",
              hideOnPhone: true,
              cell: ({ details }) => details && <Time value={details.created} />,
            },
            {
              header: "Actions",
              kind: "actions",
              cell: ({ name, details }) => details && <VolumeMenu volume={name} details={details} />,
            },
          ]}
        />
      </Card>
    </Page>
  );
}
