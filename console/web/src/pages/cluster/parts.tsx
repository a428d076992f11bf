// Pieces that the cluster's pages share.

import { Badge, fillTone, formatBytes, formatEnum, formatPercent, href, Message, Progress } from "../../kit";
import type { Schema, Tone } from "../../kit";
import "./cluster.css";

const TONES: Record<string, Tone> = {
  HEALTHY: "good",
  UP: "good",
  COMPLETE: "good",
  OPEN: "info",
  LEADER: "info",
  STALE: "warning",
  DEGRADED: "warning",
  NOT_IN_GROUP: "warning",
  REPLACING: "warning",
  LAGGING: "warning",
  DRAINING: "warning",
  NOT_REPORTED: "warning",
  UNDER_REPLICATED: "warning",
  DECOMMISSIONING: "info",
  ENTERING_MAINTENANCE: "info",
  DOWN: "danger",
  UNREADABLE: "danger",
  DEAD: "danger",
  FAILED: "danger",
  UNREACHABLE: "danger",
  UNHEALTHY: "danger",
  MISSING: "danger",
};

/** The health or state of a datanode, disk, manager, container or replica. */
export function State({ value }: { value: string }) {
  return <Badge tone={TONES[value]}>{formatEnum(value)}</Badge>;
}

export function NodeState({ node }: { node: Schema["Datanode"] }) {
  return (
    <span class="node-state">
      <State value={node.health} />
      {node.state !== "IN_SERVICE" && <State value={node.state} />}
      {node.failedDisks > 0 && <Badge tone="danger">Failed or missing disk</Badge>}
    </span>
  );
}

/** How full disks are, with any files that do not belong to containers. */
export function Fill({ label, capacity, available }: { label: string; capacity: number; available: number }) {
  if (capacity === 0) return <span class="muted">Not reported</span>;
  const full = capacity - available;
  return (
    <div class="fill">
      <small class="muted">
        <span>
          {formatBytes(full)} of {formatBytes(capacity)}
        </span>
        <span>{formatPercent(full / capacity)}</span>
      </small>
      <Progress label={`Disk usage of ${label}`} value={full} max={capacity} tone={fillTone(full / capacity)} />
    </div>
  );
}

export function NodeLink({ node }: { node: Schema["DatanodeRef"] }) {
  return (
    <a class="link" href={href(["nodes", node.id])}>
      {node.address}
    </a>
  );
}

export function ContainerLink({ id }: { id: string }) {
  return (
    <a class="link" href={href(["containers", id])}>
      #{id}
    </a>
  );
}

export function isUsable(node: Schema["Datanode"]): boolean {
  return node.health === "HEALTHY" && node.state === "IN_SERVICE" && node.failedDisks < Math.max(node.disks, 1);
}

export function sum<T>(items: T[], value: (item: T) => number): number {
  return items.reduce((total, item) => total + value(item), 0);
}

/** The SCM's reasons against a stop or a drain. */
export function Reasons({ reasons }: { reasons: Schema["StopReason"][] }) {
  return (
    <ul class="plain-list">
      {reasons.map(({ text }) => (
        <li key={text}>
          <Message text={text} />
        </li>
      ))}
    </ul>
  );
}
