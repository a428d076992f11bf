// Form fields. Each takes `value` and `onChange`, and leaves validation to the browser and the server.

import { Search } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useId } from "preact/hooks";
import { useAction } from "../api/hooks";
import { Button } from "./button";
import { ErrorNotice } from "./states";

interface FieldProps<T> {
  label: string;
  value: T;
  onChange: (value: T) => void;
  hint?: ComponentChildren;
  disabled?: boolean;
}

interface Labelled {
  id: string;
  "aria-describedby": string | undefined;
}

/** A label and a hint around a control, which must take the attributes that `children` is given. */
export function Field(props: {
  label: string;
  hint?: ComponentChildren;
  children: (attributes: Labelled) => ComponentChildren;
}) {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{props.label}</label>
      {props.children({ id, "aria-describedby": props.hint ? `${id}-hint` : undefined })}
      {props.hint && <small id={`${id}-hint`}>{props.hint}</small>}
    </div>
  );
}

interface TextProps extends FieldProps<string> {
  type?: "text" | "password" | "number" | "date" | "datetime-local" | "url";
  placeholder?: string;
  required?: boolean;
  pattern?: string;
  min?: number;
  max?: number;
  step?: number | "any";
  autocomplete?: string;
  autofocus?: boolean;
}

export function TextField({ label, hint, onChange, type = "text", ...input }: TextProps) {
  return (
    <Field label={label} hint={hint}>
      {(attributes) => (
        <input
          // Preact's types accept only one kind of input at a time.
          {...({ type } as { type: "text" })}
          autocomplete="off"
          autocapitalize="off"
          spellcheck={false}
          {...attributes}
          {...input}
          onInput={(event) => onChange(event.currentTarget.value)}
        />
      )}
    </Field>
  );
}

/** Several lines in a fixed-width font. */
export function TextArea(props: FieldProps<string> & { rows?: number; placeholder?: string; required?: boolean }) {
  const { label, hint, onChange, rows = 8, ...area } = props;
  return (
    <Field label={label} hint={hint}>
      {(attributes) => (
        <textarea
          rows={rows}
          spellcheck={false}
          {...attributes}
          {...area}
          onInput={(event) => onChange(event.currentTarget.value)}
        />
      )}
    </Field>
  );
}

/** Pairs of a value and its label. */
type Options<T> = readonly (readonly [T, string])[];

export function Select<T extends string>(props: FieldProps<T> & { options: Options<NoInfer<T>> }) {
  const { label, hint, onChange, options, ...select } = props;
  return (
    <Field label={label} hint={hint}>
      {(attributes) => (
        <select {...attributes} {...select} onChange={(event) => onChange(event.currentTarget.value as T)}>
          {options.map(([value, text]) => (
            <option value={value}>{text}</option>
          ))}
        </select>
      )}
    </Field>
  );
}

export function Checkbox({ label, hint, value, onChange, disabled }: FieldProps<boolean>) {
  const id = useId();
  return (
    <div class="checkbox">
      <input
        id={id}
        type="checkbox"
        checked={value}
        disabled={disabled}
        aria-describedby={hint ? `${id}-hint` : undefined}
        onChange={(event) => onChange(event.currentTarget.checked)}
      />
      <label for={id}>{label}</label>
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

/** A choice between a few short options, as radio buttons in one bar. */
export function Segmented<T extends string>(props: Omit<FieldProps<T>, "hint"> & { options: Options<NoInfer<T>> }) {
  const name = useId();
  return (
    <div class="segmented" role="radiogroup" aria-label={props.label}>
      {props.options.map(([value, text]) => (
        <label>
          <input type="radio" name={name} checked={value === props.value} onChange={() => props.onChange(value)} />
          {text}
        </label>
      ))}
    </div>
  );
}

export function SearchBox({ label, value, onChange }: Omit<FieldProps<string>, "hint">) {
  return (
    <div class="search">
      <Search />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        autocapitalize="off"
        spellcheck={false}
        value={value}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
    </div>
  );
}

export interface FormProps {
  /** The text of the submit button. */
  submit: string;
  /** If it throws, the form shows the error. Otherwise the page's data is reloaded. */
  onSubmit: () => unknown;
  onCancel?: () => void;
  danger?: boolean;
  disabled?: boolean;
  children?: ComponentChildren;
}

export function Form({ submit, onSubmit, onCancel, danger, disabled, children }: FormProps) {
  const action = useAction();
  const handleSubmit = (event: Event) => {
    event.preventDefault();
    if (!action.busy && !disabled) void action.run(onSubmit);
  };
  return (
    <form class="stack" onSubmit={handleSubmit}>
      {children}
      <ErrorNotice error={action.error} />
      <div class="form-actions">
        {onCancel && <Button onClick={onCancel}>Cancel</Button>}
        <Button type="submit" variant={danger ? "danger" : "primary"} busy={action.busy} disabled={disabled}>
          {submit}
        </Button>
      </div>
    </form>
  );
}
