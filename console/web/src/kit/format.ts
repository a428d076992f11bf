// Numbers, times and names as text. A value that is not known is shown as a dash.

type Maybe<T> = T | null | undefined;

const UNKNOWN = "–";
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const compact = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const dateTime = new Intl.DateTimeFormat("en-US", { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });
const zone = new Intl.DateTimeFormat("en-US", { timeZoneName: "short" });

/** The browser's time zone, such as "Europe/Berlin". */
export const TIME_ZONE = dateTime.resolvedOptions().timeZone;

function orDash<T>(format: (value: T) => string) {
  return (value: Maybe<T>) => (value === null || value === undefined ? UNKNOWN : format(value));
}

function threeDigits(value: number): string {
  return String(Math.abs(value) >= 100 ? Math.round(value) : Number(value.toPrecision(3)));
}

/** "1.5 GiB" */
export const formatBytes = orDash((bytes: number) => {
  const power = Math.min(Math.floor(Math.log2(Math.max(Math.abs(bytes), 1)) / 10), BYTE_UNITS.length - 1);
  return `${power === 0 ? Math.round(bytes) : threeDigits(bytes / 1024 ** power)} ${BYTE_UNITS[power] ?? ""}`;
});

/** "1,234,567" */
export const formatCount = orDash((count: number) => whole.format(count));

/** "1.23M" */
export const formatCompact = orDash((count: number) => compact.format(count));

/** "42%" for 0.42. Only 0 and 1 are shown as 0% and 100%. */
export const formatPercent = orDash((fraction: number) => {
  if (fraction > 0 && fraction < 0.01) return "<1%";
  return `${fraction < 1 ? Math.min(Math.round(fraction * 100), 99) : Math.round(fraction * 100)}%`;
});

/** "850 µs", "12 ms", "3 min 20 s", "2 d 4 h" */
export const formatDuration = orDash((seconds: number) => {
  if (seconds <= 0) return "0 s";
  if (seconds < 0.001) return `${threeDigits(seconds * 1e6)} µs`;
  if (seconds < 1) return `${threeDigits(seconds * 1e3)} ms`;
  if (seconds < 10) return `${Number(seconds.toFixed(1))} s`;
  const total = Math.round(seconds);
  const pair = (large: number, largeUnit: string, small: number, smallUnit: string) => {
    const rest = Math.floor((total % large) / small);
    return `${Math.floor(total / large)} ${largeUnit}${rest > 0 ? ` ${rest} ${smallUnit}` : ""}`;
  };
  if (total < 60) return `${total} s`;
  if (total < 3600) return pair(60, "min", 1, "s");
  return total < 86400 ? pair(3600, "h", 60, "min") : pair(86400, "d", 3600, "h");
});

/** An RFC 3339 time in the browser's time zone: "Mar 5, 2026, 14:03:09" */
export const formatTime = orDash((time: string) => dateTime.format(new Date(time)));

/** Like `formatTime`, with the zone: "Mar 5, 2026, 14:03:09 GMT+1" */
export const formatZonedTime = orDash((time: string) => {
  const name = zone.formatToParts(new Date(time)).find(({ type }) => type === "timeZoneName")?.value;
  return `${formatTime(time)} ${name ?? TIME_ZONE}`;
});

/** "5 min ago", "in 3 d" */
export const formatAgo = orDash((time: string) => {
  const seconds = (Date.now() - Date.parse(time)) / 1000;
  if (Math.abs(seconds) < 10) return "just now";
  const span = formatDuration(Math.abs(seconds)).split(" ", 2).join(" ");
  return seconds > 0 ? `${span} ago` : `in ${span}`;
});

/** "1 key", "2,000 keys" */
export function plural(count: number, one: string, many = `${one}s`): string {
  return `${formatCount(count)} ${count === 1 ? one : many}`;
}

/** "In service" for IN_SERVICE */
export function formatEnum(value: string): string {
  return value.charAt(0).toUpperCase() + value.slice(1).toLowerCase().replace(/[_-]/g, " ");
}

/** Characters that are invisible or reorder their neighbours. Joiners are kept, since scripts and emoji need them. */
export const HIDDEN_CHARACTERS = /(?![\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
/** In a name, spaces at the start and at the end are invisible too. A folder's name ends before its slash. */
export const HIDDEN_IN_NAMES = new RegExp(
  `(${HIDDEN_CHARACTERS.source}|\\p{Zs}(?:(?=\\p{Zs}*/?$)|(?<=^\\p{Zs}*)))`,
  "gu",
);

/** A name with its hidden characters spelled out, for places that take only a string. Elsewhere use `Name`. */
export function visible(name: string, characters = HIDDEN_IN_NAMES): string {
  const short: Record<string, string> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
  return name.replace(characters, (hidden) => {
    return short[hidden] ?? `\\u${(hidden.codePointAt(0) ?? 0).toString(16).toUpperCase().padStart(4, "0")}`;
  });
}
