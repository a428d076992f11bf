// What the dry run, the progress and the list of restores share.

import { Badge, formatCount, formatEnum, formatZonedTime, Message, Name, Notice } from "../../kit";
import type { Column, Schema } from "../../kit";

export const RESTORES = "/volumes/{volume}/buckets/{bucket}/restores";

export type Restore = Schema["Restore"];
export type Change = Schema["RestoreChange"];

const ACTION_TONES = { create: "good", replace: "warning", update: "info", rename: "info", delete: "danger" } as const;
const STATE_TONES = {
  checking: "info",
  running: "info",
  done: "good",
  incomplete: "warning",
  failed: "danger",
  cancelled: "neutral",
} as const;

export const isActive = ({ state }: Restore) => state === "checking" || state === "running";

export function StateBadge({ restore: { state } }: { restore: Restore }) {
  return <Badge tone={STATE_TONES[state]}>{formatEnum(state)}</Badge>;
}

/** "2 created, 1 deleted" */
export function formatCounts(counts: Schema["RestoreCounts"]): string {
  const kinds = (["created", "replaced", "updated", "renamed", "deleted"] as const).filter((kind) => counts[kind] > 0);
  return kinds.map((kind) => `${formatCount(counts[kind])} ${kind}`).join(", ") || "None";
}

/** The moment that a restore brings back, and where that state comes from. */
export function Source({ source: { bucket, moment, snapshot, undone } }: { source: Schema["RestoreSource"] }) {
  const time = formatZonedTime(moment);
  const place = bucket ? ` in /${bucket.volume}/${bucket.bucket}` : "";
  if (!snapshot) return <span>{`Versions${place} as of ${time}`}</span>;
  return (
    <span>
      {undone ? `The state before restore ${undone}` : <Name value={snapshot} />}
      {place} ({time})
    </span>
  );
}

/** Warns if a snapshot lacks the quotas of directories, or stands in for the versions of the requested time. */
export function SourceWarning({ source: { moment, historyGap, mayLackQuotas } }: { source: Schema["RestoreSource"] }) {
  if (mayLackQuotas) {
    return (
      <Notice tone="warning">
        This snapshot predates the upgrade. It may lack the quotas of folders and their permission to have snapshots,
        which then stay as they are.
      </Notice>
    );
  }
  if (!historyGap) return null;
  const text = `This is the state of ${formatZonedTime(moment)}. The versions do not reach the requested time`;
  return (
    <Notice tone="warning">
      {text}: <Message text={historyGap} />
    </Notice>
  );
}

/** The paths of a restore, and where it puts them. */
export function Paths({ paths }: { paths: Schema["RestorePath"][] }) {
  return (
    <ul class="pairs">
      {(paths.length > 0 ? paths : [{ path: "" }]).map(({ path, to, isPrefix }) => (
        <li>
          {isPrefix && "Names that start with "}
          {path ? <Name value={path} /> : "The whole bucket"}
          {to && " → "}
          {to && <Name value={to} />}
        </li>
      ))}
    </ul>
  );
}

export const changeKey = ({ action, path }: Change) => `${action} ${path}`;

export const CHANGE_COLUMNS: Column<Change>[] = [
  {
    header: "Path",
    cell: ({ from, path }) => (
      <>
        {from && <Name value={from} />}
        {from && " → "}
        <Name value={path || "/"} />
      </>
    ),
  },
  { header: "Change", cell: ({ action }) => <Badge tone={ACTION_TONES[action]}>{formatEnum(action)}</Badge> },
];

export const CAUSE_COLUMN: Column<Change> = { header: "Cause", cell: ({ cause }) => cause && <Message text={cause} /> };
