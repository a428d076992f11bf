// Form fields for sizes, counts, names and replication.

import { useState } from "preact/hooks";
import { Field, Notice, Select, TextField, toastError } from "../../kit";

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

interface NumberProps {
  label: string;
  hint?: string;
  /** Undefined while the field is empty. */
  value: number | null | undefined;
  onChange: (value: number | undefined) => void;
}

/** A number of bytes. It starts in the largest unit that shows the value exactly. */
export function SizeField({ label, hint, value, onChange }: NumberProps) {
  const [input, setInput] = useState(() => {
    const power = value ? UNITS.findLastIndex((_, index) => value % 1024 ** index === 0) : 3;
    return { text: typeof value === "number" ? String(value / 1024 ** power) : "", power };
  });
  const change = (text: string, power: number) => {
    setInput({ text, power });
    onChange(text === "" ? undefined : Math.ceil(Number(text) * 1024 ** power));
  };
  return (
    <Field label={label} hint={hint}>
      {(attributes) => (
        <div class="size-field">
          <input
            {...attributes}
            type="number"
            min={0}
            step="any"
            value={input.text}
            onInput={(event) => change(event.currentTarget.value, input.power)}
          />
          <select
            aria-label={`Unit of ${label.toLowerCase()}`}
            value={input.power}
            onChange={(event) => change(input.text, Number(event.currentTarget.value))}
          >
            {UNITS.map((unit, power) => (
              <option value={power}>{unit}</option>
            ))}
          </select>
        </div>
      )}
    </Field>
  );
}

/** A positive whole number. */
export function CountField({ value, onChange, ...field }: NumberProps & { required?: boolean; max?: number }) {
  const change = (text: string) => onChange(text === "" ? undefined : Number(text));
  return <TextField {...field} type="number" min={1} step={1} value={String(value ?? "")} onChange={change} />;
}

/** The name of a new volume or bucket. */
export function NameField(props: { value: string; onChange: (value: string) => void }) {
  const hint = "3 to 63 lowercase letters, digits, dots and hyphens.";
  return <TextField label="Name" required hint={hint} {...props} />;
}

const OTHER = "other";
const REPLICATIONS = [
  ["", "The cluster's default"],
  ["RATIS/THREE", "3 replicas"],
  ["RATIS/TWO", "2 replicas"],
  ["RATIS/ONE", "1 replica"],
  ["EC/rs-3-2-1024k", "Erasure coding 3+2 (5 datanodes)"],
  ["EC/rs-6-3-1024k", "Erasure coding 6+3 (9 datanodes)"],
  ["EC/rs-10-4-1024k", "Erasure coding 10+4 (14 datanodes)"],
  [OTHER, "Other"],
] as const;

/** "3 replicas" for RATIS/THREE, "EC 6+3" for EC/rs-6-3-1024k. Other replications are shown as they are. */
export function formatReplication(replication: string): string {
  const names: Record<string, string> = {
    "RATIS/THREE": "3 replicas",
    "RATIS/TWO": "2 replicas",
    "RATIS/ONE": "1 replica",
  };
  return names[replication] ?? replication.replace(/^EC\/rs-(\d+)-(\d+)-1024k$/, "EC $1+$2");
}

/** Shows what the cluster lacks for the replication that a bucket has just been given. */
export function showWarnings({ warnings }: { warnings?: string[] | null }) {
  for (const warning of warnings ?? []) toastError(new Error(warning));
}

export function ReplicationField({ value, onChange }: { value: string; onChange: (value: string) => void }) {
  const [isOther, setOther] = useState(!REPLICATIONS.some(([known]) => known === value));
  const choose = (choice: string) => {
    setOther(choice === OTHER);
    if (choice !== OTHER) onChange(choice);
  };
  return (
    <>
      <Select<string> label="Replication" value={isOther ? OTHER : value} onChange={choose} options={REPLICATIONS} />
      {isOther && (
        <TextField
          label="Replication config"
          required
          placeholder="EC/rs-6-3-1024k"
          value={value}
          onChange={onChange}
        />
      )}
      {value.startsWith("RATIS/ONE") && <Notice tone="warning">With one replica, a failed disk loses data.</Notice>}
    </>
  );
}

/** The fields of `edited` that differ from `original`, so that saving does not undo a change by somebody else. */
export function changesOf<T extends object>(original: T, edited: T): Partial<T> {
  const entries = Object.entries(edited).filter(([name, value]) => value !== original[name as keyof T]);
  return Object.fromEntries(entries) as Partial<T>;
}
