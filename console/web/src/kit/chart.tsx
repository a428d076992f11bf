import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { formatTime } from "./format";
import { useStore } from "./store";
import { cssVariable, theme } from "./theme";

export interface Line {
  label: string;
  /** One value for each time. Null leaves a gap. */
  values: (number | null)[];
  /** A colour variable of styles/theme.css. The default is `--chart-N` for the Nth line. */
  color?: string;
  dashed?: boolean;
}

interface ChartProps {
  label: string;
  /** Unix seconds, in ascending order. */
  time: number[];
  lines: Line[];
  format: (value: number | null | undefined) => string;
  /** Puts the ticks at powers of two, for bytes. */
  binary?: boolean;
  /** The least value at the top of the axis, which keeps the labels of an idle chart distinct. */
  leastMax?: number;
  height?: number;
}

const POWERS_OF_TWO = Array.from({ length: 62 }, (_, power) => 2 ** power);
/** The steps of the time axis in seconds. They are close enough to give a narrow chart at least two labels. */
const TIME_STEPS = [
  [10, 15, 20, 30],
  [1, 2, 3, 5, 10, 15, 20, 30].map((minutes) => minutes * 60),
  [1, 2, 3, 4, 6, 8, 12].map((hours) => hours * 3600),
  [1, 2, 3, 5, 7, 10, 15, 28].map((days) => days * 86400),
].flat();
const colorOf = (line: Line, index: number) => line.color ?? `--chart-${index + 1}`;

function formatTick(seconds: number, step: number): string {
  const date = new Date(seconds * 1000);
  const isMidnight = step >= 3600 && date.getHours() === 0;
  if (step >= 86400 || isMidnight) return date.toLocaleDateString("en-US", { month: "short", day: "numeric" });
  return date.toTimeString().slice(0, step < 60 ? 8 : 5);
}

function plotOptions(props: ChartProps, width: number, onCursor: (index: number | undefined) => void): uPlot.Options {
  const axis = { stroke: cssVariable("--muted"), font: `11px ${cssVariable("--font")}`, ticks: { show: false } };
  return {
    width,
    height: props.height ?? 160,
    padding: [8, 24, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx ?? undefined)] },
    scales: {
      x: { range: (_, first, last) => [Math.min(first, last - 60), last] },
      y: { range: (_, __, max) => [0, Math.max(max * 1.1, props.leastMax ?? 1)] },
    },
    axes: [
      {
        ...axis,
        size: 24,
        space: 56,
        incrs: TIME_STEPS,
        grid: { show: false },
        values: (_, ticks, __, ___, step) => ticks.map((tick) => formatTick(tick, step)),
      },
      {
        ...axis,
        size: 64,
        space: 32,
        grid: { stroke: cssVariable("--border"), width: 1 },
        values: (_, ticks) => ticks.map((tick) => (tick === 0 ? "0" : props.format(tick))),
        ...(props.binary && { incrs: POWERS_OF_TWO }),
      },
    ],
    series: [
      {},
      ...props.lines.map((line, index) => {
        const stroke = cssVariable(colorOf(line, index));
        const style = line.dashed ? { dash: [4, 4] } : { fill: `${stroke}14` };
        return { stroke, width: 1.5, points: { show: props.time.length === 1, fill: stroke }, ...style };
      }),
    ],
  };
}

/** Lines over time. The legend shows the latest values, or those under the pointer. */
export function TimeChart(props: ChartProps) {
  const { label, time, lines, format } = props;
  const host = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const [cursor, setCursor] = useState<number>();
  const shape = [useStore(theme).applied, time.length === 1, ...lines.map((line) => line.label)].join();

  useLayoutEffect(() => {
    const element = host.current;
    if (!element) return;
    const created = new uPlot(plotOptions(props, element.clientWidth, setCursor), undefined, element);
    const observer = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: created.height }));
    observer.observe(element);
    plot.current = created;
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [shape]);
  useLayoutEffect(() => plot.current?.setData([time, ...lines.map((line) => line.values)]), [shape, time, lines]);

  const pointed = cursor === undefined ? undefined : time[cursor];
  return (
    <figure class="chart" aria-label={label}>
      <figcaption>
        {lines.map((line, index) => (
          <span class="legend">
            <i style={{ background: `var(${colorOf(line, index)})` }} />
            {line.label} <b>{format(line.values.at(cursor ?? -1))}</b>
          </span>
        ))}
      </figcaption>
      <div ref={host} class="plot" aria-hidden="true" />
      {pointed !== undefined && <span class="chart-time">{formatTime(new Date(pointed * 1000).toISOString())}</span>}
    </figure>
  );
}
