import { ShieldAlert, ShieldCheck, ShieldQuestionMark, ShieldX } from "lucide-preact";
import type { ComponentChildren } from "preact";
import {
  Badge,
  Card,
  Copyable,
  formatBytes,
  formatCount,
  formatDuration,
  formatEnum,
  href,
  Message,
  plural,
  Progress,
  Time,
  type Output,
  type Tone,
} from "../../kit";

export type Status = Output<"/status", "get">;

export const SEVERITY_TONES = { CRITICAL: "danger", UNKNOWN: "warning", WARNING: "warning", INFO: "info" } as const;
const DATA_STATES = {
  SAFE: { title: "Your data is safe", tone: "good", icon: ShieldCheck },
  DEGRADED: { title: "Some data has less redundancy than it should", tone: "warning", icon: ShieldAlert },
  UNAVAILABLE: { title: "Some data is unavailable", tone: "danger", icon: ShieldX },
  UNKNOWN: { title: "The state of your data is unknown", tone: "neutral", icon: ShieldQuestionMark },
} as const;
const REPAIR_TONES = { RUNNING: "info", WAITING: "neutral", BLOCKED: "danger", STOPPED: "warning" } as const;

/** A summary has the form "Verdict: reason.", and the heading already gives the verdict. */
function reason(summary: string): string {
  return summary.replace(/^[^:]*: (.)/, (_, first: string) => first.toUpperCase());
}

/** An old verdict must not pass for a current one, so `isStale` withdraws it. */
export function Health({ status, isStale }: { status: Status; isStale: boolean }) {
  const state = DATA_STATES[isStale ? "UNKNOWN" : status.data.state];
  const actions = status.problems.filter((problem) => problem.needsAction).length;
  return (
    <section class="card" aria-label="Health">
      <div class={`verdict tone-${state.tone}`}>
        <span class="verdict-icon">
          <state.icon />
        </span>
        <div>
          <h2 aria-live="polite">{state.title}</h2>
          <p class="muted">
            {isStale ? (
              <>
                The last report was received <Time value={status.time} />.
              </>
            ) : (
              <Message text={reason(status.data.summary)} />
            )}
          </p>
        </div>
        {actions > 0 && (
          <Badge tone={status.level === "CRITICAL" ? "danger" : "warning"}>
            {plural(actions, "problem needs", "problems need")} action
          </Badge>
        )}
      </div>
      {status.problems.length > 0 && (
        <ul class="problems" aria-label="Problems">
          {status.problems.map((problem) => (
            <li>
              <span>
                <Badge tone={SEVERITY_TONES[problem.severity]}>{formatEnum(problem.severity)}</Badge>
              </span>
              <Message text={problem.message} />
              <Copyable text={problem.command} label="Copy the command" />
            </li>
          ))}
        </ul>
      )}
    </section>
  );
}

interface TaskProps {
  label: string;
  href: string;
  badge?: { tone: Tone; text: string };
  backlog: { containersLeft: number; containersAtPeak: number; bytesLeft: number; bytesAtPeak: number };
  secondsLeft?: number | null;
  children?: ComponentChildren;
}

function Task({ label, href, badge, backlog, secondsLeft, children }: TaskProps) {
  const [left, peak] =
    backlog.bytesAtPeak > 0
      ? [backlog.bytesLeft, backlog.bytesAtPeak]
      : [backlog.containersLeft, backlog.containersAtPeak];
  return (
    <div class="task">
      <div class="row spread">
        <span class="row">
          <a class="link" href={href}>
            {label}
          </a>
          {badge && <Badge tone={badge.tone}>{badge.text}</Badge>}
        </span>
        <span class="muted">
          {formatCount(backlog.containersLeft)} of {plural(backlog.containersAtPeak, "container")} left ·{" "}
          {formatBytes(backlog.bytesLeft)}
          {typeof secondsLeft === "number" && ` · about ${formatDuration(Math.max(secondsLeft, 1))}`}
        </span>
      </div>
      <Progress label={label} value={peak - left} max={peak} />
      {children && <small>{children}</small>}
    </div>
  );
}

/** The repair and the drains that are running, if any. */
export function Work({ status: { repair, drains } }: { status: Status }) {
  if (!repair && drains.length === 0) return null;
  return (
    <Card title="In progress">
      {repair && (
        <Task
          label="Repair"
          href="/containers"
          badge={{ tone: REPAIR_TONES[repair.state], text: formatEnum(repair.state) }}
          backlog={repair}
          secondsLeft={repair.secondsLeft}
        >
          Started <Time value={repair.since} />. <Message text={repair.summary} />
        </Task>
      )}
      {drains.map((drain) => (
        <Task
          key={drain.id}
          label={`Drain of ${drain.address}`}
          href={href(["nodes", drain.id])}
          badge={{ tone: "info", text: formatEnum(drain.operation) }}
          backlog={drain}
        />
      ))}
    </Card>
  );
}
