import { ShieldAlert, ShieldCheck, ShieldOff, ShieldQuestionMark, ShieldX } from "lucide-preact";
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
const ICONS = {
  good: ShieldCheck,
  warning: ShieldAlert,
  danger: ShieldX,
  info: ShieldOff,
  neutral: ShieldQuestionMark,
};
const UNKNOWN = "The state of your data is unknown";
const REPAIR_TONES = { RUNNING: "info", WAITING: "neutral", BLOCKED: "danger", STOPPED: "warning" } as const;

/** The heading and its colour. Only a cluster that has redundancy and no warning is green. */
function verdict({ level, survives, data }: Status): { title: string; detail: string; tone: Tone } {
  const tone = ({ CRITICAL: "danger", WARNING: "warning", UNKNOWN: "neutral", OK: "good" } as const)[level];
  if (data.state === "UNAVAILABLE") return { title: "Some data is unavailable", detail: data.summary, tone };
  const detail = `${data.summary} ${survives.summary}`;
  if (level === "CRITICAL") return { title: "The cluster has a critical problem", detail, tone };
  if (survives.overall === null)
    return { title: UNKNOWN, detail: data.summary, tone: tone === "good" ? "neutral" : tone };
  if (survives.overall === "NOTHING") return { title: "No redundancy", detail, tone: tone === "good" ? "info" : tone };
  if (level === "WARNING") return { title: "The cluster needs attention", detail, tone };
  return {
    title: `Tolerates the loss of ${plural(survives.count ?? 1, survives.overall.toLowerCase())}`,
    detail,
    tone,
  };
}

/** An old verdict must not pass for a current one, so `isStale` withdraws it. */
export function Health({ status, isStale }: { status: Status; isStale: boolean }) {
  const { title, detail, tone } = isStale ? { title: UNKNOWN, detail: "", tone: "neutral" as const } : verdict(status);
  const Icon = ICONS[tone];
  const problems = status.problems.filter((problem) => problem.causedBy === null);
  const actions = status.problems.filter((problem) => problem.needsAction).length;
  return (
    <section class="card" aria-label="Health">
      <div class={`verdict tone-${tone}`}>
        <span class="verdict-icon">
          <Icon />
        </span>
        <div>
          <h2 aria-live="polite">{title}</h2>
          <p class="muted">
            {isStale ? (
              <>
                The last report was received <Time value={status.time} />.
              </>
            ) : (
              <Message text={detail} />
            )}
          </p>
        </div>
        {actions > 0 && (
          <Badge tone={status.level === "CRITICAL" ? "danger" : "warning"}>
            {plural(actions, "problem needs", "problems need")} action
          </Badge>
        )}
      </div>
      {problems.length > 0 && (
        <ul class="problems" aria-label="Problems">
          {problems.map((problem) => (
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
  /** The units of work, such as containers, that are left and that there were at most. */
  units: { noun: string; left: number; peak?: number };
  bytes: { bytesLeft: number; bytesAtPeak: number };
  secondsLeft?: number | null;
  children?: ComponentChildren;
}

function Task({ label, href, badge, units, bytes, secondsLeft, children }: TaskProps) {
  const [left, peak] = bytes.bytesAtPeak > 0 ? [bytes.bytesLeft, bytes.bytesAtPeak] : [units.left, units.peak ?? 0];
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
          {units.peak !== undefined && `${formatCount(units.left)} of `}
          {plural(units.peak ?? units.left, units.noun)} left · {formatBytes(bytes.bytesLeft)}
          {typeof secondsLeft === "number" && ` · about ${formatDuration(Math.max(secondsLeft, 1))}`}
        </span>
      </div>
      <Progress label={label} value={peak - left} max={peak} />
      {children && <small>{children}</small>}
    </div>
  );
}

function containers({ containersLeft, containersAtPeak }: { containersLeft: number; containersAtPeak?: number }) {
  return { noun: "container", left: containersLeft, peak: containersAtPeak };
}

/** The repair, the drains, the spreading and the conversions that are running, if any. */
export function Work({ status: { repair, drains, spreading, conversions } }: { status: Status }) {
  if (!repair && !spreading && drains.length + conversions.length === 0) return null;
  return (
    <Card title="In progress">
      {repair && (
        <Task
          label="Repair"
          href="/containers"
          badge={{ tone: REPAIR_TONES[repair.state], text: formatEnum(repair.state) }}
          units={containers(repair)}
          bytes={repair}
          secondsLeft={repair.secondsLeft}
        >
          Replicas went missing <Time value={repair.since} />. <Message text={repair.summary} />
        </Task>
      )}
      {drains.map((drain) => (
        <Task
          key={drain.id}
          label={`Drain of ${drain.address}`}
          href={href(["nodes", drain.id])}
          badge={{ tone: "info", text: formatEnum(drain.operation) }}
          units={containers(drain)}
          bytes={drain}
        />
      ))}
      {spreading && <Task label="Spreading" href="/containers" units={containers(spreading)} bytes={spreading} />}
      {conversions.map(({ bucket, replication, objectsDone, objectsLeft, bytesDone, bytesLeft }) => (
        <Task
          key={bucket}
          label={`Conversion of ${bucket} to ${replication}`}
          href={href(["buckets", ...bucket.split("/").slice(1), "settings"])}
          units={{ noun: "object", left: objectsLeft, peak: objectsDone + objectsLeft }}
          bytes={{ bytesLeft, bytesAtPeak: bytesDone + bytesLeft }}
        />
      ))}
    </Card>
  );
}
