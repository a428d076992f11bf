// What a page shows while it has no data, and notices.

import { CircleAlert, CircleCheck, CloudOff, Inbox, Info, Lock, SearchX, TriangleAlert } from "lucide-preact";
import type { LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { ApiError } from "../api/client";
import type { Resource } from "../api/hooks";
import { Button } from "./button";
import { Message, type Tone } from "./text";

export const TONE_ICONS: Record<Tone, LucideIcon> = {
  neutral: Info,
  info: Info,
  good: CircleCheck,
  warning: TriangleAlert,
  danger: CircleAlert,
};

export function Notice({ tone = "info", children }: { tone?: Tone; children: ComponentChildren }) {
  const Icon = TONE_ICONS[tone];
  return (
    <div class={`notice tone-${tone}`} role={tone === "danger" ? "alert" : undefined}>
      <Icon />
      <div>{children}</div>
    </div>
  );
}

/** Shows the server's warnings about a document, if there are any. */
export function Warnings({ texts = [] }: { texts: string[] | undefined }) {
  return (
    <>
      {texts.map((text) => (
        <Notice key={text} tone="warning">
          <Message text={text} />
        </Notice>
      ))}
    </>
  );
}

/** Shows the error of a form or an action, if there is one. */
export function ErrorNotice({ error }: { error: Error | undefined }) {
  return error ? (
    <Notice tone="danger">
      <Message text={error.message} />
    </Notice>
  ) : null;
}

interface EmptyProps {
  icon?: LucideIcon;
  title: string;
  /** What the user can do about it. */
  children?: ComponentChildren;
  action?: ComponentChildren;
}

export function Empty({ icon: Icon = Inbox, title, children, action }: EmptyProps) {
  return (
    <div class="empty">
      <span class="empty-icon">
        <Icon />
      </span>
      <p class="empty-title">{title}</p>
      {children && <p class="muted">{children}</p>}
      {action}
    </div>
  );
}

const FAILURES: Record<number, [LucideIcon, string]> = {
  0: [CloudOff, "The console is unreachable"],
  403: [Lock, "You do not have access"],
  404: [SearchX, "Not found"],
  503: [CloudOff, "The cluster is unavailable"],
};

export function ErrorState({ error, retry }: { error: Error; retry?: () => void }) {
  const failure = error instanceof ApiError ? error : undefined;
  const [icon, title] = (failure && FAILURES[failure.status]) ?? [CircleAlert, "This could not be loaded"];
  return (
    <div role="alert">
      <Empty icon={icon} title={title} action={retry && <Button onClick={retry}>Try again</Button>}>
        <Message text={error.message} />
        {failure?.requestId && <small class="request-id">Request ID {failure.requestId}</small>}
      </Empty>
    </div>
  );
}

export function Loading() {
  return (
    <div class="loading" role="progressbar" aria-label="Loading">
      <div />
      <div />
      <div />
    </div>
  );
}

/** Shows `children` once the resource has data, and until then its loading or error state. */
export function Loaded<T>({ resource, children }: { resource: Resource<T>; children: (data: T) => ComponentChildren }) {
  if (resource.data !== undefined) return <>{children(resource.data)}</>;
  return resource.error ? <ErrorState error={resource.error} retry={resource.reload} /> : <Loading />;
}
