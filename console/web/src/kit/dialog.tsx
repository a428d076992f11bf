// Modal dialogs. A dialog is open for as long as it is rendered.

import { X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Button } from "./button";
import { Form, TextField, type FormProps } from "./form";
import { visible } from "./format";
import { Store, useStore } from "./store";

interface ModalProps {
  title: string;
  onClose: () => void;
  wide?: boolean;
  children?: ComponentChildren;
}

export function Modal({ title, onClose, wide, children }: ModalProps) {
  const id = useId();
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const opener = document.activeElement;
    const element = dialog.current;
    element?.showModal();
    return () => {
      // The element leaves the document before the browser can give the focus back.
      queueMicrotask(() => opener instanceof HTMLElement && opener.focus());
    };
  }, []);
  // The close button comes last, so that the first field gets the focus.
  return (
    <dialog ref={dialog} class={wide ? "modal wide" : "modal"} aria-labelledby={id} onClose={onClose}>
      <h2 id={id}>{visible(title)}</h2>
      <div class="stack">{children}</div>
      <span class="modal-close">
        <Button small variant="ghost" icon={X} label="Close" onClick={onClose} />
      </span>
    </dialog>
  );
}

/** A form in a dialog, which closes when `onSubmit` succeeds. */
export function FormDialog({ title, onClose, wide, onSubmit, ...form }: ModalProps & Omit<FormProps, "onCancel">) {
  const submitAndClose = async () => {
    await onSubmit();
    onClose();
  };
  return (
    <Modal title={title} onClose={onClose} wide={wide}>
      <Form {...form} onSubmit={submitAndClose} onCancel={onClose} />
    </Modal>
  );
}

type Render = (close: () => void) => ComponentChildren;
const dialogs = new Store<{ render: Render }[]>([]);

/** Opens a dialog from an event handler: `openDialog((close) => <CreateUser onClose={close} />)`. */
export function openDialog(render: Render) {
  dialogs.set([...dialogs.value, { render }]);
}

export function closeDialogs() {
  dialogs.set([]);
}

export function Dialogs() {
  const close = (closed: object) => dialogs.set(dialogs.value.filter((dialog) => dialog !== closed));
  return (
    <>
      {useStore(dialogs).map((dialog) => (
        <div key={dialog}>{dialog.render(() => close(dialog))}</div>
      ))}
    </>
  );
}

interface Confirmation {
  title: string;
  /** What will happen, and whether it can be undone. */
  body: ComponentChildren;
  /** The text of the button, for example "Delete bucket". */
  submit: string;
  onSubmit: () => unknown;
  /** A name that the user must type first. */
  typeName?: string;
  /** False for an action that destroys nothing. */
  danger?: boolean;
}

function Confirm({ body, typeName, danger = true, ...dialog }: Confirmation & { onClose: () => void }) {
  const [typed, setTyped] = useState("");
  const expected = typeName === undefined ? undefined : visible(typeName);
  return (
    <FormDialog {...dialog} danger={danger} disabled={expected !== undefined && typed !== expected}>
      <div class="stack">{typeof body === "string" ? <p>{body}</p> : body}</div>
      {expected !== undefined && <TextField label={`Type ${expected} to confirm`} value={typed} onChange={setTyped} />}
    </FormDialog>
  );
}

/** Asks before it runs `onSubmit`. */
export function confirm(confirmation: Confirmation) {
  openDialog((close) => <Confirm {...confirmation} onClose={close} />);
}
