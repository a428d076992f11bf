import { CircleAlert, CircleCheck, X } from "lucide-preact";
import { asError } from "../api/hooks";
import { Store, useStore } from "./store";
import { Message } from "./text";

interface Toast {
  text: string;
  failed: boolean;
}

const TOASTS_MAX = 3;
const toasts = new Store<Toast[]>([]);

function dismiss(shown: Toast) {
  toasts.set(toasts.value.filter((other) => other !== shown));
}

function show(shown: Toast, milliseconds: number) {
  toasts.set([...toasts.value, shown].slice(-TOASTS_MAX));
  setTimeout(() => dismiss(shown), milliseconds);
}

/** Says that an action succeeded. */
export function toast(text: string) {
  show({ text, failed: false }, 4000);
}

export function toastError(error: unknown) {
  show({ text: asError(error).message, failed: true }, 15000);
}

export function Toasts() {
  return (
    <div class="toasts" role="status">
      {useStore(toasts).map((shown) => (
        <div key={shown} class={`toast tone-${shown.failed ? "danger" : "good"}`}>
          {shown.failed ? <CircleAlert /> : <CircleCheck />}
          <Message text={shown.text} />
          <button
            type="button"
            class="button ghost small icon-only"
            aria-label="Dismiss"
            onClick={() => dismiss(shown)}
          >
            <X />
          </button>
        </div>
      ))}
    </div>
  );
}
