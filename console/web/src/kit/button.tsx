import { Check, Copy, Ellipsis, LoaderCircle, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useId, useRef, useState } from "preact/hooks";
import { toastError } from "./toast";

interface ButtonProps {
  variant?: "default" | "primary" | "danger" | "ghost";
  small?: boolean;
  icon?: LucideIcon;
  /** The accessible name and tooltip. A button without text needs one. */
  label?: string;
  /** Makes the button a link. */
  href?: string;
  download?: boolean;
  type?: "button" | "submit";
  busy?: boolean;
  disabled?: boolean;
  /** If it throws or rejects, the error is shown in a toast. */
  onClick?: () => unknown;
  children?: ComponentChildren;
}

async function reportFailure(action: (() => unknown) | undefined) {
  try {
    await action?.();
  } catch (error) {
    toastError(error);
  }
}

export function Button({ variant = "default", type = "button", label, busy, children, ...props }: ButtonProps) {
  const Icon = busy ? LoaderCircle : props.icon;
  const shared = {
    class: `button ${variant}${props.small ? " small" : ""}${children ? "" : " icon-only"}`,
    "aria-label": label,
    title: label,
    children: [Icon && <Icon class={busy ? "spin" : undefined} />, children],
  };
  if (props.href !== undefined) return <a {...shared} href={props.href} download={props.download ? "" : undefined} />;
  // A busy button stays enabled, because disabling it would take the keyboard focus away.
  const onClick = (event: Event) => (busy ? event.preventDefault() : void reportFailure(props.onClick));
  return <button {...shared} type={type} disabled={props.disabled} aria-disabled={busy} onClick={onClick} />;
}

async function copy(text: string) {
  if (isSecureContext) return navigator.clipboard.writeText(text);
  // Pages served over plain HTTP have no clipboard API.
  const onCopy = (event: ClipboardEvent) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", onCopy);
  const copied = document.execCommand("copy");
  document.removeEventListener("copy", onCopy);
  if (!copied) throw new Error("The browser did not allow copying. Select the text and copy it.");
}

export function CopyButton({ text, label = "Copy" }: { text: string; label?: string }) {
  const [copied, setCopied] = useState(false);
  useEffect(() => {
    const timer = copied ? setTimeout(() => setCopied(false), 1500) : undefined;
    return () => clearTimeout(timer);
  }, [copied]);
  const onClick = () => copy(text).then(() => setCopied(true));
  return (
    <Button small variant="ghost" icon={copied ? Check : Copy} label={copied ? "Copied" : label} onClick={onClick} />
  );
}

/** A command, secret or link in a box, with a button that copies it. */
export function Copyable({ text, label }: { text: string; label?: string }) {
  return (
    <div class="copyable">
      <code>{text}</code>
      <CopyButton text={text} label={label} />
    </div>
  );
}

export interface MenuItem {
  label: string;
  icon?: LucideIcon;
  danger?: boolean;
  onSelect: () => unknown;
}

/** A button that opens a list of actions. It shows `children`, or three dots. Items that are `false` are left out. */
export function Menu(props: { label: string; items: (MenuItem | false)[]; children?: ComponentChildren }) {
  const id = useId();
  const button = useRef<HTMLButtonElement>(null);
  const list = useRef<HTMLDivElement>(null);
  const [open, setOpen] = useState(false);

  const onToggle = () => {
    if (!button.current || !list.current) return;
    const isOpen = list.current.matches(":popover-open");
    setOpen(isOpen);
    if (!isOpen) return;
    const anchor = button.current.getBoundingClientRect();
    const { offsetWidth: width, offsetHeight: height, style } = list.current;
    const fitsBelow = anchor.bottom + height + 12 < innerHeight;
    style.top = `${scrollY + (fitsBelow ? anchor.bottom + 4 : anchor.top - height - 4)}px`;
    style.left = `${Math.max(anchor.right - width, 8)}px`;
    list.current.querySelector("button")?.focus({ preventScroll: true });
  };
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === "Tab") list.current?.hidePopover();
    const buttons = [...(list.current?.querySelectorAll("button") ?? [])];
    const at = buttons.findIndex((item) => item === document.activeElement);
    const target = { ArrowDown: (at + 1) % buttons.length, ArrowUp: at - 1, Home: 0, End: -1 }[event.key];
    if (target === undefined) return;
    event.preventDefault();
    buttons.at(target)?.focus();
  };
  const select = (item: MenuItem) => {
    list.current?.hidePopover();
    button.current?.focus();
    void reportFailure(item.onSelect);
  };

  return (
    <>
      <button
        ref={button}
        type="button"
        class={props.children ? "button ghost" : "button ghost small icon-only"}
        aria-label={props.label}
        aria-haspopup="menu"
        popovertarget={id}
      >
        {props.children ?? <Ellipsis />}
      </button>
      <div
        ref={list}
        id={id}
        popover="auto"
        class={open ? "menu placed" : "menu"}
        role="menu"
        aria-label={props.label}
        onToggle={onToggle}
        onKeyDown={onKeyDown}
      >
        {props.items.map(
          (item) =>
            item && (
              <button type="button" role="menuitem" class={item.danger ? "danger" : ""} onClick={() => select(item)}>
                {item.icon && <item.icon />}
                {item.label}
              </button>
            ),
        )}
      </div>
    </>
  );
}
