// Containers by health, and the list of all containers.

import { Package } from "lucide-preact";
import { Card, Empty, formatBytes, formatCount, formatEnum, Loaded, Message, Notice, Page } from "../../kit";
import { PagedTable, plural, Segmented, Stat, Table, Time, useGet, usePaged, useQuery } from "../../kit";
import type { Schema, Tone } from "../../kit";
import { ContainerLink, State } from "./parts";

const STATES = [
  ["", "All"],
  ["OPEN", "Open"],
  ["CLOSING", "Closing"],
  ["CLOSED", "Closed"],
  ["DELETING", "Deleting"],
] as const;

export function ContainersPage() {
  const report = useGet("/container-report", {}, { every: 2000 });
  return (
    <Page
      title="Containers"
      description="A container holds many blocks. It is the unit that is replicated and repaired."
    >
      <Loaded resource={report}>{(data) => <Health report={data} />}</Loaded>
      <AllContainers />
    </Page>
  );
}

export function RepairStopped() {
  return (
    <Notice tone="warning">
      <Message text="Repair is stopped, so no replica is copied or moved. Run `ozone admin replicationmanager start`." />
    </Notice>
  );
}

function Health({ report }: { report: Schema["ContainerReport"] }) {
  const count = (label: string, value: number, tone: Tone, detail: string) => (
    <Stat label={label} value={formatCount(value)} tone={value > 0 ? tone : undefined}>
      {detail}
    </Stat>
  );
  const notes = [
    report.copying > 0 && `Copying ${plural(report.copying, "replica")}.`,
    report.overReplicated > 0 && `${plural(report.overReplicated, "container")} with surplus replicas.`,
    report.rolledBack > 0 && `${plural(report.rolledBack, "container")} on datanodes that started on older state.`,
    report.unchecked > 0 && `${plural(report.unchecked, "container")} not checked yet.`,
  ].filter(Boolean);
  return (
    <>
      {report.isRepairStopped && <RepairStopped />}
      <div class="stats">
        <Stat label="Healthy" value={formatCount(report.healthy)}>
          Closed; {formatCount(report.open + report.closing)} more open
        </Stat>
        {count("Under-replicated", report.underReplicated, "warning", "Too few replicas")}
        {count("Misplaced", report.misplaced, "warning", "Not spread over racks")}
        {count("Unhealthy", report.unhealthy, "danger", "No intact replica")}
        {count("Missing", report.missing, "danger", "Cannot be read")}
      </div>
      {notes.length > 0 && <p class="muted">{notes.join(" ")}</p>}
      {report.worst.length > 0 && (
        <Card
          flush
          title="Least healthy"
          description="Up to 100 containers. Open one to find the keys that it affects."
        >
          <Table
            label="Least healthy containers"
            rows={report.worst}
            rowKey={({ id }) => id}
            empty={null}
            columns={[
              { header: "Container", cell: ({ id }) => <ContainerLink id={id} /> },
              { header: "Health", cell: ({ health }) => <State value={health} /> },
              { header: "Cause", cell: ({ cause }) => (cause ? formatEnum(cause) : "–") },
              { header: "Readable replicas", kind: "number", cell: (row) => formatCount(row.readableReplicas) },
            ]}
          />
        </Card>
      )}
    </>
  );
}

function AllContainers() {
  const [state, setState] = useQuery("state");
  const list = usePaged("/containers", { query: { state: state || undefined } });
  return (
    <Card
      flush
      title="All containers"
      actions={<Segmented label="State" value={state} onChange={setState} options={STATES} />}
    >
      <PagedTable
        label="All containers"
        list={list}
        rowKey={({ id }) => id}
        empty={
          <Empty icon={Package} title={list.next ? "No match on this page" : "No containers"}>
            {state ? "No container here has this state." : "The SCM creates containers when data is written."}
          </Empty>
        }
        columns={[
          { header: "Container", cell: ({ id }) => <ContainerLink id={id} /> },
          { header: "State", cell: (row) => <State value={row.state} /> },
          { header: "Replication", cell: (row) => row.replication },
          { header: "Blocks", kind: "number", cell: (row) => formatCount(row.blocks) },
          { header: "Size", kind: "number", cell: (row) => formatBytes(row.used) },
          { header: "Opened", kind: "number", hideOnPhone: true, cell: (row) => <Time value={row.opened} /> },
        ]}
      />
    </Card>
  );
}
