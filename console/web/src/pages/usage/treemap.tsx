// Rectangles whose areas are proportional to the sizes of the entries. The arrow keys move between them.

import { hierarchy, treemap, treemapSquarify } from "d3-hierarchy";
import type { RefObject } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { formatBytes, Name, navigate, plural, visible } from "../../kit";
import type { Entry, Measure } from "./place";

const GAP = 3;
/** The width and height, in pixels, that a rectangle needs for its name and for its figure. */
const LABEL = { width: 48, name: 30, figure: 50 };

interface Tile {
  entry: Entry;
  left: number;
  top: number;
  width: number;
  height: number;
}

function layOut(entries: Entry[], measure: Measure, width: number, height: number): Tile[] {
  const children = entries.filter((entry) => entry.totals[measure] > 0).map((entry) => ({ entry }));
  const root = hierarchy<{ entry?: Entry; children?: { entry: Entry }[] }>({ children })
    .sum(({ entry }) => entry?.totals[measure] ?? 0)
    .sort((a, b) => (b.value ?? 0) - (a.value ?? 0));
  const layout = treemap<typeof root.data>().tile(treemapSquarify.ratio(1.3)).size([width, height]);
  const nodes = layout.paddingInner(GAP).round(true)(root).leaves();
  return nodes.flatMap(({ data: { entry }, x0, x1, y0, y1 }) =>
    entry && x1 > x0 && y1 > y0 ? [{ entry, left: x0, top: y0, width: x1 - x0, height: y1 - y0 }] : [],
  );
}

/** Returns the nearest rectangle in the direction of an arrow key. */
function neighbour(tiles: Tile[], from: Tile, key: string): Tile | undefined {
  const span = (tile: Tile, isHorizontal: boolean) =>
    isHorizontal ? ([tile.left, tile.left + tile.width] as const) : ([tile.top, tile.top + tile.height] as const);
  const isHorizontal = key === "ArrowLeft" || key === "ArrowRight";
  const isForward = key === "ArrowRight" || key === "ArrowDown";
  const [start, end] = span(from, isHorizontal);
  const [sideStart, sideEnd] = span(from, !isHorizontal);
  const candidates = tiles.map((tile) => {
    const [along, across] = [span(tile, isHorizontal), span(tile, !isHorizontal)];
    const distance = isForward ? along[0] - end : start - along[1];
    return { tile, distance, isBeside: across[0] < sideEnd && across[1] > sideStart };
  });
  const ahead = candidates.filter(({ distance, isBeside }) => distance >= 0 && isBeside);
  return ahead.sort((a, b) => a.distance - b.distance)[0]?.tile;
}

function useSize(box: RefObject<HTMLElement | null>) {
  const [size, setSize] = useState({ width: 0, height: 0 });
  useLayoutEffect(() => {
    const element = box.current;
    if (!element) return;
    const measure = () => setSize({ width: element.clientWidth, height: element.clientHeight });
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    measure();
    return () => observer.disconnect();
  }, [box]);
  return size;
}

/** Whether the keyboard has left the last treemap for another level, whose treemap then takes the focus. */
let isFocusInTransit = false;

interface TreemapProps {
  entries: Entry[];
  measure: Measure;
  /** The page one level up. */
  up: string | undefined;
}

export function Treemap({ entries, measure, up }: TreemapProps) {
  const box = useRef<HTMLDivElement>(null);
  const { width, height } = useSize(box);
  const tiles = layOut(entries, measure, width, height);
  const [focusedId, setFocusedId] = useState<string>();
  const current = tiles.find((tile) => tile.entry.id === focusedId) ?? tiles[0];
  const focus = (tile: Tile | undefined) => {
    const element = tile && box.current?.children[tiles.indexOf(tile)];
    if (element instanceof HTMLElement) element.focus();
  };
  useLayoutEffect(() => {
    if (!isFocusInTransit || !current) return;
    isFocusInTransit = false;
    focus(current);
  });

  const onKeyDown = (event: KeyboardEvent) => {
    if (!current || event.altKey || event.ctrlKey || event.metaKey || event.shiftKey) return;
    const target = { Enter: current.entry.href, Backspace: up }[event.key];
    if (target !== undefined) {
      isFocusInTransit = true;
      navigate(target);
    } else if (event.key.startsWith("Arrow")) focus(neighbour(tiles, current, event.key));
    else return;
    event.preventDefault();
  };

  return (
    <div ref={box} class="treemap" role="group" aria-label="Treemap" onKeyDown={onKeyDown}>
      {tiles.map(({ entry, ...bounds }) => {
        const figures = { bytes: formatBytes(entry.totals.bytes), keys: plural(entry.totals.keys, "file") };
        const label = `${visible(entry.name)}: ${figures.bytes}, ${figures.keys}`;
        const hasName = bounds.width >= LABEL.width && bounds.height >= LABEL.name;
        return (
          <a
            key={entry.id}
            class="tile"
            {...(entry.href ? { href: entry.href } : { role: "img" })}
            tabIndex={entry === current?.entry ? 0 : -1}
            aria-label={label}
            title={label}
            style={{
              left: `${bounds.left}px`,
              top: `${bounds.top}px`,
              width: `${bounds.width}px`,
              height: `${bounds.height}px`,
              "--tile": `var(--chart-${entry.colour})`,
            }}
            onFocus={() => setFocusedId(entry.id)}
          >
            {hasName && <Name value={entry.name} />}
            {hasName && bounds.height >= LABEL.figure && <span>{figures[measure]}</span>}
          </a>
        );
      })}
    </div>
  );
}
