// The options of a restore, with the dry run that they lead to.

import { useState } from "preact/hooks";
import { api, Checkbox, ErrorNotice, Facts, Form, formatBytes, formatZonedTime, Loading } from "../../kit";
import { Message, Notice, plural, Table, TextField, TIME_ZONE, useLoad, type Schema } from "../../kit";
import type { Address } from "./common";
import { CAUSE_COLUMN, CHANGE_COLUMNS, changeKey, formatCounts, SourceWarning, Paths, RESTORES } from "./restore-parts";
import { Source, type Change, type Restore } from "./restore-parts";

const CHANGES_SHOWN = 100;
/** After counting this many changes, the user need not wait for the rest. The OM checks the quotas itself. */
const CHANGES_AWAITED = 10_000;
const TYPING_PAUSE_MS = 300;

type Request = Schema["RestoreRequest"];
/** `items` has the first changes that would be made, and `skipped` the first of those that would be skipped. */
type Plan = Schema["RestorePlan"] & { skipped: Change[]; skippedCount: number };

/** What a Restore button stands for. Without `snapshot` and `undo`, the user enters a time. */
export interface Subject {
  path?: string;
  isPrefix?: boolean;
  snapshot?: string;
  undo?: Restore;
}

/** Reads all pages of a dry run. `plan` has the first changes, and the counts so far until its `next` is null. */
function useDryRun(path: Address, body: Request | undefined) {
  const key = JSON.stringify([path, body]);
  const [partial, setPartial] = useState<{ key: string; plan: Plan }>();
  const load = async (signal: AbortSignal) => {
    await new Promise((resolve) => setTimeout(resolve, TYPING_PAUSE_MS));
    let plan: Plan | undefined;
    for (let after: string | undefined; ;) {
      const query = { limit: 1000, after };
      const page = await api.post(`${RESTORES}/dry-run`, { path, query, body: body ?? {}, signal });
      const [made, skipped] = [page.items.filter(({ cause }) => !cause), page.items.filter(({ cause }) => cause)];
      plan = {
        ...page,
        items: [...(plan?.items ?? []), ...made].slice(0, CHANGES_SHOWN),
        skipped: [...(plan?.skipped ?? []), ...skipped].slice(0, CHANGES_SHOWN),
        skippedCount: (plan?.skippedCount ?? 0) + skipped.length,
      };
      if (page.next === null) return plan;
      setPartial({ key, plan });
      after = page.next;
    }
  };
  const { data, error } = useLoad(key, load, { every: 0, enabled: body !== undefined });
  return { plan: error ? undefined : (data ?? (partial?.key === key ? partial.plan : undefined)), error };
}

function DryRun({ plan: { source, items, next, counts, refusal, skipped, skippedCount } }: { plan: Plan }) {
  const isCounting = next !== null;
  return (
    <>
      <Facts
        items={[
          ["From", <Source source={source} />],
          [isCounting ? "Changes counted so far" : "Changes", formatCounts(counts)],
          counts.bytes > 0 && ["Data", `${formatBytes(counts.bytes)}, which is not copied`],
        ]}
      />
      <SourceWarning source={source} />
      {refusal && (
        <Notice tone="danger">
          The restore is not possible: <Message text={refusal} />
        </Notice>
      )}
      {skippedCount > 0 && (
        <>
          <Notice tone="warning">
            The restore will be incomplete, because it skips {plural(skippedCount, "change")}.
          </Notice>
          <div class="card planned-changes" role="group" aria-label="First skipped changes" tabIndex={0}>
            <Table
              label="Changes to skip"
              rows={skipped}
              rowKey={changeKey}
              empty={null}
              columns={[...CHANGE_COLUMNS, CAUSE_COLUMN]}
            />
          </div>
        </>
      )}
      {!isCounting && counts.total + skippedCount === 0 && (
        <Notice tone="good">There is nothing to restore, because nothing differs.</Notice>
      )}
      {items.length > 0 && (
        <div class="card planned-changes" role="group" aria-label="First changes" tabIndex={0}>
          <Table label="Planned changes" rows={items} rowKey={changeKey} empty={null} columns={CHANGE_COLUMNS} />
        </div>
      )}
      {counts.total > items.length && <p class="muted">And {plural(counts.total - items.length, "more change")}.</p>}
    </>
  );
}

/**
 * Converts the value of a `datetime-local` field, which is in the browser's time zone. Returns the end of that second,
 * so that a time that is copied from a list includes its entry.
 */
function parseLocalTime(text: string): string | undefined {
  const time = new Date(text);
  time.setUTCMilliseconds(999);
  return Number.isNaN(time.getTime()) ? undefined : time.toISOString();
}

/** Parses `/VOLUME/BUCKET`. The empty text stands for `own`. */
function parseBucket(text: string, own: Address): Address | undefined {
  if (text === "") return own;
  const [, volume, bucket] = /^\/?([^/]+)\/([^/]+)\/?$/.exec(text) ?? [];
  return volume && bucket ? { volume, bucket } : undefined;
}

interface Props {
  path: Address;
  subject: Subject;
  /** Receives the restore, and the bucket that it changes. */
  onStart: (restore: Restore, bucket: Address) => void;
  onClose: () => void;
}

export function RestoreForm({ path, subject, onStart, onClose }: Props) {
  const { snapshot, undo, isPrefix } = subject;
  const [form, setForm] = useState({
    time: "",
    path: subject.path ?? "",
    bucket: "",
    to: "",
    keepNew: false,
    overwrite: false,
  });
  const field = <K extends keyof typeof form>(name: K) => ({
    value: form[name],
    onChange: (value: (typeof form)[K]) => setForm({ ...form, [name]: value }),
  });
  const isByTime = snapshot === undefined && undo === undefined;
  const asOf = parseLocalTime(form.time);
  const { keepNew, to } = form;
  const typedBucket = parseBucket(form.bucket, path);
  const target = typedBucket ?? path;
  const sourceBucket = target.volume === path.volume && target.bucket === path.bucket ? undefined : path;
  const isElsewhere = to !== "" || sourceBucket !== undefined;
  const paths = [{ path: form.path, isPrefix, keepNew, to, overwrite: isElsewhere && form.overwrite }];
  // Without a slash, a directory's snapshot of the same name would take precedence over the bucket's.
  const fullName = snapshot?.includes("/") === false ? `/${snapshot}` : snapshot;
  const body: Request = undo ? { undo: undo.id } : { snapshot: fullName, asOf, sourceBucket, paths };
  const needsTime = isByTime && asOf === undefined;
  const isComplete = !needsTime && typedBucket !== undefined;

  const { plan, error } = useDryRun(target, isComplete ? body : undefined);
  const changesNeeded = plan?.next === null ? 1 : CHANGES_AWAITED;
  const isReady = isComplete && plan !== undefined && !plan.refusal && plan.counts.total >= changesNeeded;
  const start = async () =>
    onStart(await api.post(RESTORES, { path: target, body: { ...body, confirmation: plan?.confirmation } }), target);
  const targets = undo?.paths.map(({ path, to, isPrefix }) => ({ path: to ?? path, isPrefix }));

  return (
    <Form submit={undo ? "Undo restore" : "Restore"} disabled={!isReady} onSubmit={start} onCancel={onClose}>
      {isByTime ? (
        <div class="fields">
          <TextField
            label="Time"
            type="datetime-local"
            step={1}
            required
            hint={asOf ? `${formatZonedTime(asOf)} (${TIME_ZONE})` : `In your time zone, ${TIME_ZONE}.`}
            {...field("time")}
          />
          <TextField label="Key or folder" placeholder="The whole bucket" {...field("path")} />
        </div>
      ) : (
        <Facts items={[["Restore", <Paths paths={targets ?? [{ path: form.path, isPrefix }]} />]]} />
      )}
      {undo ? (
        <Notice tone="warning">This also reverts what clients have changed in these paths since the restore.</Notice>
      ) : (
        <>
          <div class="fields">
            <TextField label="Restore to another bucket" placeholder="/VOLUME/BUCKET" {...field("bucket")} />
            <TextField label="Restore to another path" placeholder="The same path" {...field("to")} />
          </div>
          {isElsewhere && <Checkbox label="Replace what that path contains" {...field("overwrite")} />}
          <Checkbox
            label="Keep new objects"
            hint="Otherwise, objects created since are deleted."
            {...field("keepNew")}
          />
        </>
      )}
      <section class="stack dry-run" aria-label="Dry run">
        {needsTime && <p class="muted">Enter a time to see what would change.</p>}
        {!typedBucket && <p class="muted">Enter the bucket as /VOLUME/BUCKET.</p>}
        {isComplete && !plan && !error && <Loading />}
        <ErrorNotice error={error} />
        {plan && <DryRun plan={plan} />}
      </section>
      <small class="muted">
        A path that changes after this dry run is skipped. You can undo the restore for 7 days.
      </small>
    </Form>
  );
}
