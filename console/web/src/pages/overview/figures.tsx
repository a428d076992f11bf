import { fillTone, formatBytes, formatCount, formatPercent, plural, Progress, Stat } from "../../kit";
import { formatReplication } from "../buckets/fields";
import type { Status } from "./health";

/** "2 stale, 1 dead" for the counts that are not zero, or else `otherwise`. */
function exceptions(counts: Record<string, number>, otherwise: string): string {
  const parts = Object.entries(counts).flatMap(([name, count]) => (count > 0 ? `${formatCount(count)} ${name}` : []));
  return parts.join(", ") || otherwise;
}

function OutOf({ part, whole }: { part: string; whole: string }) {
  return (
    <>
      {part} <small>of {whole}</small>
    </>
  );
}

function Unknown({ label }: { label: string }) {
  return (
    <Stat label={label} value="–">
      The SCM does not answer
    </Stat>
  );
}

function Capacity({ capacity }: Pick<Status, "capacity">) {
  if (!capacity) return <Unknown label="Capacity" />;
  const { total, used, available, usable } = capacity;
  const fill = total > 0 ? 1 - available / total : 0;
  return (
    <Stat
      label="Capacity"
      href="/usage"
      value={
        <>
          {formatBytes(usable?.available ?? available)} <small>{usable ? "usable" : "raw space free"}</small>
        </>
      }
    >
      {usable && (
        <div>
          With {formatReplication(usable.replication)} · {formatBytes(available)} raw
        </div>
      )}
      {formatBytes(used)} stored · {formatPercent(fill)} full
      <Progress label="Disk space in use" value={total - available} max={total} tone={fillTone(fill)} />
    </Stat>
  );
}

function Hosts({ hosts }: Pick<Status, "hosts">) {
  if (!hosts) return <Unknown label="Hosts" />;
  const { total, up, down } = hosts;
  return (
    <Stat
      label="Hosts"
      href="/hosts"
      value={<OutOf part={formatCount(up)} whole={`${formatCount(total)} up`} />}
      tone={down > 0 ? "warning" : undefined}
    >
      {exceptions({ down, "out of service": total - up - down }, "None down")}
    </Stat>
  );
}

function Datanodes({ datanodes }: Pick<Status, "datanodes">) {
  if (!datanodes) return <Unknown label="Datanodes" />;
  const { total, healthy, withoutDisk, stale, dead, outOfService, disks, failedDisks } = datanodes;
  return (
    <Stat
      label="Datanodes"
      href="/nodes"
      value={<OutOf part={formatCount(healthy - withoutDisk)} whole={`${formatCount(total)} healthy`} />}
      tone={stale + dead + failedDisks > 0 ? "warning" : undefined}
    >
      {exceptions(
        {
          stale,
          dead,
          "out of service": outOfService,
          [failedDisks === 1 ? "failed or missing disk" : "failed or missing disks"]: failedDisks,
        },
        `${plural(disks, "disk")}, none failed`,
      )}
    </Stat>
  );
}

function Containers({ containers }: Pick<Status, "containers">) {
  if (!containers) return <Unknown label="Containers" />;
  const { missing, unhealthy, underReplicated, misReplicated, overReplicated } = containers;
  const atRisk = underReplicated + unhealthy > 0 ? "warning" : undefined;
  return (
    <Stat
      label="Containers"
      href="/containers"
      value={formatCount(containers.total)}
      tone={missing > 0 ? "danger" : atRisk}
    >
      {exceptions(
        {
          missing,
          unhealthy,
          "under-replicated": underReplicated,
          "mis-replicated": misReplicated,
          "over-replicated": overReplicated,
        },
        containers.total > 0 ? "All fully replicated" : "None yet",
      )}
    </Stat>
  );
}

/** A manager has an OM and an SCM, so the figure is that of the group with more members missing. */
function Managers({ om, scm }: Pick<Status, "om" | "scm">) {
  const tally = ({ members }: Status["om"]) => {
    const healthy = members.filter((member) => member.health === "HEALTHY").length;
    return { healthy, total: members.length, missing: members.length - healthy };
  };
  const [oms, scms] = [tally(om), tally(scm)];
  const worse = scms.missing > oms.missing ? scms : oms;
  const lost = Object.entries({ OM: om, SCM: scm }).flatMap(([name, group]) => (group.hasQuorum ? [] : name));
  const degraded = worse.missing > 0 ? "warning" : undefined;
  return (
    <Stat
      label="Managers"
      href="/managers"
      value={<OutOf part={formatCount(worse.healthy)} whole={`${worse.total} healthy`} />}
      tone={lost.length > 0 ? "danger" : degraded}
    >
      {lost.length > 0
        ? `No ${lost.join(" or ")} quorum`
        : `OM ${oms.healthy} of ${oms.total}, SCM ${scms.healthy} of ${scms.total}`}
    </Stat>
  );
}

export function Figures({ status }: { status: Status }) {
  return (
    <div class="stats">
      <Capacity {...status} />
      <Hosts {...status} />
      <Datanodes {...status} />
      <Containers {...status} />
      <Managers {...status} />
    </div>
  );
}
