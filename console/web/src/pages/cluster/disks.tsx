// The cells that describe a disk, and the list of the disks that are out of use.

import { Badge, Card, href, Message, Name, Table, useGet, type Schema } from "../../kit";
import { Fill, State } from "./parts";

type Disk = Schema["DatanodeDisk"];

/** The state `FAILED` includes a disk that is only unmounted. */
export function DiskState({ state }: Disk) {
  return state === "FAILED" ? <Badge tone="danger">Failed or missing</Badge> : <State value={state} />;
}

/** A disk that takes no data reports no free space, although it is not full. */
export function DiskFill(disk: Disk) {
  return disk.state === "HEALTHY" ? <Fill label={disk.path} {...disk} /> : <span class="muted">–</span>;
}

export function Devices({ devices }: Disk) {
  if (devices.length === 0) return <span class="muted">Unknown</span>;
  return (
    <>
      {devices.map(({ name, serial }) => (
        <div key={name}>
          <Name value={serial === null ? name : `${name}, serial number ${serial}`} />
        </div>
      ))}
    </>
  );
}

/** The disks of all hosts that have failed or are missing. Shows nothing if there are none. */
export function FailedDisks() {
  const hosts = useGet("/hosts", { query: { limit: 1000 } }).data?.items ?? [];
  const rows = hosts
    .flatMap(({ name, disks }) => disks.filter(({ state }) => state === "FAILED").map((disk) => ({ name, disk })))
    .map((row, index) => ({ ...row, index }));
  if (rows.length === 0) return null;
  return (
    <Card
      flush
      title="Failed or missing disks"
      description="Identify a disk by its serial number, because another one may have its device name by now."
    >
      <Table
        label="Failed or missing disks"
        rows={rows}
        rowKey={({ index }) => index}
        empty={null}
        columns={[
          {
            header: "Host",
            cell: ({ name }) => (
              <a class="link" href={href(["hosts", name])}>
                <Name value={name} />
              </a>
            ),
          },
          { header: "Path", cell: ({ disk }) => <Name value={disk.path} /> },
          { header: "Last seen as", cell: ({ disk }) => <Devices {...disk} /> },
          { header: "Reason", cell: ({ disk }) => disk.detail && <Message text={disk.detail} /> },
        ]}
      />
    </Card>
  );
}
