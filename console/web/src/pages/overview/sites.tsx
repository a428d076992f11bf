// The buckets that are replicated to or from another site.

import type { components } from "../../api/schema";
import { Badge, Card, formatCount, formatDuration, formatEnum, Message, Name, Table, type Tone } from "../../kit";

type Site = components["schemas"]["SiteStatus"];

const TONES: Record<string, Tone> = { failing: "warning", fenced: "danger", current: "good" };

function State({ name }: { name: string }) {
  return <Badge tone={TONES[name] ?? "neutral"}>{formatEnum(name.toUpperCase())}</Badge>;
}

export function Sites({ sites }: { sites: Site[] }) {
  if (sites.length === 0) return null;
  return (
    <Card title="Site replication" flush>
      <Table
        label="Replicated buckets"
        rows={sites}
        rowKey={(site) => site.bucket}
        empty={null}
        columns={[
          { header: "Bucket", cell: (site) => <Name value={site.bucket} /> },
          { header: "Role", cell: (site) => <State name={site.role} /> },
          { header: "Destination", cell: (site) => site.destination !== null && <Name value={site.destination} /> },
          { header: "State", cell: (site) => <State name={site.state} /> },
          { header: "Lag", kind: "number", cell: (site) => formatDuration(site.lagSeconds) },
          { header: "Pending", kind: "number", cell: (site) => formatCount(site.pendingKeys) },
          { header: "Failed", kind: "number", cell: (site) => formatCount(site.failedKeys) },
          { header: "Complete up to", cell: (site) => site.completeAt ?? "Unknown" },
          sites.some((site) => site.differingSettings.length > 0) && {
            header: "Differing settings",
            cell: (site) => <Message text={site.differingSettings.join(", ")} />,
          },
          sites.some((site) => site.error !== null) && {
            header: "Error",
            cell: (site) => <Message text={site.error ?? ""} />,
          },
        ]}
      />
    </Card>
  );
}
