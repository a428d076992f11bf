import {
  Card,
  formatBytes,
  formatCompact,
  formatDuration,
  Loaded,
  plural,
  Segmented,
  TimeChart,
  useGet,
  useQuery,
} from "../../kit";

const SERVICES = [
  ["s3", "S3"],
  ["fs", "HDFS"],
  ["om", "OM"],
  ["datanode", "Datanodes"],
] as const;
const RANGES = [
  ["300", "5 min"],
  ["900", "15 min"],
  ["3600", "1 h"],
] as const;

/** A choice that is kept in the address. The first option is the default. */
function useChoice<T extends string>(
  name: string,
  options: readonly [readonly [T, string], ...(readonly [T, string])[]],
) {
  const [chosen, onChange] = useQuery(name);
  const [value] = options.find(([option]) => option === chosen) ?? options[0];
  return { value, options, onChange };
}

function perSecond(format: typeof formatBytes): typeof formatBytes {
  return (value) => (typeof value === "number" ? `${format(value)}/s` : format(value));
}

export function Traffic() {
  const service = useChoice("service", SERVICES);
  const range = useChoice("seconds", RANGES);
  const series = useGet("/series", { query: { seconds: Number(range.value) } }, { every: 2000 });
  return (
    <Card
      title="Traffic"
      actions={
        <>
          <Segmented label="Service" {...service} />
          <Segmented label="Time range" {...range} />
        </>
      }
    >
      <Loaded resource={series}>
        {({ time, [service.value]: data }) => (
          <div class="traffic">
            <div>
              <h3>Request rate</h3>
              <TimeChart
                label="Request rate"
                time={time}
                format={perSecond(formatCompact)}
                lines={[
                  { label: "Requests", values: data.requestsPerSecond },
                  { label: "Errors", values: data.errorsPerSecond, color: "--danger" },
                ]}
              />
            </div>
            <div>
              <h3>Latency</h3>
              <TimeChart
                label="Latency"
                time={time}
                format={formatDuration}
                leastMax={0.001}
                lines={[
                  { label: "Median", values: data.p50Seconds },
                  { label: "99th percentile", values: data.p99Seconds, color: "--chart-4" },
                ]}
              />
            </div>
            {service.value !== "om" && (
              <div>
                <h3>Throughput</h3>
                <TimeChart
                  label="Throughput"
                  time={time}
                  format={perSecond(formatBytes)}
                  binary
                  leastMax={1024}
                  lines={[
                    { label: "In", values: data.bytesInPerSecond },
                    { label: "Out", values: data.bytesOutPerSecond },
                  ]}
                />
              </div>
            )}
          </div>
        )}
      </Loaded>
    </Card>
  );
}

export function CapacityTrend({ fullInDays }: { fullInDays: number | null | undefined }) {
  const series = useGet("/series/capacity", {}, { every: 8000 });
  const forecast =
    typeof fullInDays === "number" &&
    ` Full in about ${plural(Math.max(Math.round(fullInDays), 1), "day")} at this rate.`;
  return (
    <Card title="Capacity trend" description={<>Disk space, including replicas and parity.{forecast}</>}>
      <Loaded resource={series}>
        {({ time, used, available }) => (
          <TimeChart
            label="Capacity trend"
            time={time}
            format={formatBytes}
            binary
            leastMax={1024}
            height={200}
            lines={[
              { label: "Stored", values: used },
              { label: "Free", values: available, color: "--chart-6", dashed: true },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
