// The members of the OM group and of the SCM group.

import { CloudOff } from "lucide-preact";
import { Badge, Card, Empty, formatCount, formatDuration, Loaded, Message, Notice, Page, Table } from "../../kit";
import { useGet, type Schema } from "../../kit";
import { State } from "./parts";

export function ManagersPage() {
  const managers = useGet("/managers", {}, { every: 2000 });
  return (
    <Page title="Managers" description="Each group works while a majority of its voters is healthy.">
      <Loaded resource={managers}>
        {({ om, scm }) => (
          <>
            <Group title="Ozone Manager (OM)" description="Stores volumes, buckets and keys." group={om} />
            <Group title="Storage Container Manager (SCM)" description="Places and repairs containers." group={scm} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Quorum({ members }: Schema["ManagerGroup"]) {
  const voters = members.filter(({ role }) => role !== "LEARNER");
  const healthy = voters.filter(({ health }) => health === "HEALTHY").length;
  if (!members.some(({ role }) => role === "LEADER")) return <Badge tone="danger">No leader</Badge>;
  return (
    <Badge tone={healthy === voters.length ? "good" : "warning"}>
      {healthy} of {voters.length} healthy
    </Badge>
  );
}

function formatOffset(aheadMs: number | null | undefined): string {
  if (aheadMs === null || aheadMs === undefined) return "–";
  if (Math.abs(aheadMs) < 1000) return "In sync";
  return `${formatDuration(Math.abs(aheadMs) / 1000)} ${aheadMs > 0 ? "ahead" : "behind"}`;
}

function Group({ title, description, group }: { title: string; description: string; group: Schema["ManagerGroup"] }) {
  return (
    <>
      {group.problems.map((problem) => (
        <Notice key={problem} tone="warning">
          <b>{title}:</b> <Message text={problem} />
        </Notice>
      ))}
      <Card flush title={title} description={description} actions={!group.error && <Quorum {...group} />}>
        <Table
          label={`Members of the ${title}`}
          rows={group.members}
          rowKey={(member) => member.id}
          empty={
            <Empty icon={CloudOff} title="No member responds">
              <Message text={group.error ?? "The group has not been founded yet."} />
            </Empty>
          }
          columns={[
            { header: "Address", cell: (member) => member.address ?? "Unknown" },
            { header: "Role", cell: (member) => <State value={member.role} /> },
            { header: "Health", cell: (member) => <State value={member.health} /> },
            { header: "ID", hideOnPhone: true, cell: (member) => <span class="mono">{member.id}</span> },
            { header: "Entries behind", kind: "number", cell: (member) => formatCount(member.entriesBehind) },
            { header: "Clock", kind: "number", cell: (member) => formatOffset(member.clockAheadMs) },
            { header: "Version", kind: "number", cell: (member) => member.version ?? "–" },
          ]}
        />
      </Card>
    </>
  );
}
