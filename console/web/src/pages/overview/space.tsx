import { Card, formatBytes } from "../../kit";
import type { Status } from "./health";

const KINDS = [
  { key: "live", label: "Live data", colour: "var(--chart-1)" },
  { key: "versions", label: "Old versions", colour: "var(--chart-2)" },
  { key: "snapshots", label: "Snapshots", colour: "var(--chart-4)" },
  { key: "pins", label: "Backup pins", colour: "var(--chart-3)" },
  { key: "uploads", label: "Unfinished uploads", colour: "var(--chart-5)" },
  { key: "reclaimable", label: "Awaiting compaction", colour: "var(--chart-6)" },
  { key: "other", label: "Other", colour: "var(--border-strong)" },
] as const;

/** What the used space is used for. The list repeats the bar's figures as text. */
export function UsedSpace({ status: { space } }: { status: Status }) {
  if (!space) return null;
  const shown = KINDS.filter(({ key }) => space[key] > 0);
  const total = shown.reduce((sum, { key }) => sum + space[key], 0);
  return (
    <Card title="Used space" description="Sizes include replicas and parity.">
      <div class="space-bar" aria-hidden="true">
        {shown.map(({ key, colour }) => (
          <span key={key} style={{ flexGrow: (100 * space[key]) / total, background: colour }} />
        ))}
      </div>
      <dl class="facts space-kinds">
        {KINDS.map(({ key, label, colour }) => (
          <div key={key}>
            <dt>
              <span style={{ background: colour }} />
              {label}
            </dt>
            <dd>{formatBytes(space[key])}</dd>
          </div>
        ))}
      </dl>
      {space.saved > 0 && <p class="muted">Copies and restores save {formatBytes(space.saved)} by sharing blocks.</p>}
    </Card>
  );
}
