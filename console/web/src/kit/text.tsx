// Small pieces of content.

import type { ComponentChildren } from "preact";
import { formatAgo, formatPercent, formatTime, HIDDEN_CHARACTERS, HIDDEN_IN_NAMES, visible } from "./format";

export type Tone = "neutral" | "info" | "good" | "warning" | "danger";

/** A name that a user chose. It cannot reorder the text around it, and its hidden characters are shown. */
export function Name({ value }: { value: string }) {
  const parts = value.split(HIDDEN_IN_NAMES);
  return (
    <bdi class="name">
      {parts.map((part, index) => (index % 2 === 1 ? <span class="escape">{visible(part)}</span> : part))}
    </bdi>
  );
}

/** A message from the server, in which backticks mark code. */
export function Message({ text }: { text: string }) {
  const parts = text
    .split("\n")
    .map((line) => visible(line, HIDDEN_CHARACTERS))
    .join("\n")
    .split(/`([^`]+)`/);
  return <span class="message">{parts.map((part, index) => (index % 2 === 1 ? <code>{part}</code> : part))}</span>;
}

/** How long ago an RFC 3339 time was, or with `exact` the time itself. The other form is the tooltip. */
export function Time({ value, exact = false }: { value: string | null | undefined; exact?: boolean }) {
  const [text, title] = exact ? [formatTime(value), formatAgo(value)] : [formatAgo(value), formatTime(value)];
  return (
    <time dateTime={value ?? undefined} title={title}>
      {text}
    </time>
  );
}

export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ComponentChildren }) {
  return <span class={`badge tone-${tone}`}>{children}</span>;
}

/** A bar that is filled to `value / max`. `label` names it for screen readers. */
export function Progress(props: { label: string; value: number; max: number; tone?: Tone }) {
  const fraction = props.max > 0 ? Math.min(Math.max(props.value / props.max, 0), 1) : 0;
  return (
    <div
      class={`progress tone-${props.tone ?? "info"}`}
      role="progressbar"
      aria-label={props.label}
      aria-valuenow={Math.round(fraction * 100)}
      aria-valuetext={formatPercent(fraction)}
    >
      <div style={{ width: fraction > 0 ? `max(${fraction * 100}%, 3px)` : 0 }} />
    </div>
  );
}

/** The colour of a disk or quota that is filled to `fraction`. */
export function fillTone(fraction: number): Tone {
  if (fraction >= 0.95) return "danger";
  return fraction >= 0.85 ? "warning" : "info";
}
