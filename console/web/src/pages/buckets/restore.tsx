// The dialog that starts a restore and follows it, and the list of a bucket's restores.

import { History, Undo2 } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { api, Button, Card, Empty, ErrorNotice, Facts, formatCount, formatZonedTime, Loaded, Message } from "../../kit";
import { Modal, Name, Notice, openDialog, PagedTable, plural, Progress, reloadAll, Time, useAction } from "../../kit";
import { useGet, usePaged, type Tone } from "../../kit";
import type { Address } from "./common";
import { RestoreForm, type Subject } from "./restore-form";
import { CAUSE_COLUMN, CHANGE_COLUMNS, changeKey, formatCounts, isActive, Paths, RESTORES } from "./restore-parts";
import { SourceWarning, Source, StateBadge, type Restore } from "./restore-parts";

const PROGRESS_REFRESH_MS = 1000;

function summary({ state, planned, done, skipped, error }: Restore): [Tone, string] {
  const made = `It has made ${formatCount(done.total)} of ${plural(planned.total, "change")}.`;
  const summaries: Record<Restore["state"], [Tone, string]> = {
    checking: ["info", "The restore counts its changes, or waits for an earlier one. It has changed nothing yet."],
    running: ["info", `The restore is running, and continues if you close this dialog. ${made}`],
    done: ["good", "The restore is done."],
    incomplete: ["warning", `The restore has ended, but has skipped ${plural(skipped, "change")}.`],
    failed: ["danger", `The restore has failed: ${error ?? ""}. ${made}`],
    cancelled: ["warning", `The restore was cancelled. ${made}`],
  };
  return summaries[state];
}

function Skipped({ path }: { path: Address & { restore: string } }) {
  const list = usePaged(`${RESTORES}/{restore}/skipped`, { path });
  const columns = [...CHANGE_COLUMNS, CAUSE_COLUMN];
  return (
    <Card flush>
      <PagedTable label="Skipped changes" list={list} rowKey={changeKey} empty={null} columns={columns} />
    </Card>
  );
}

interface ProgressProps {
  bucket: Address;
  id: string;
  onUndo: (restore: Restore) => void;
  onClose: () => void;
}

function RestoreProgress({ bucket, id, onUndo, onClose }: ProgressProps) {
  const path = { ...bucket, restore: id };
  const [hasEnded, setEnded] = useState(false);
  const progress = useGet(`${RESTORES}/{restore}`, { path }, { every: hasEnded ? 0 : PROGRESS_REFRESH_MS });
  const cancellation = useAction();
  const cancel = () => cancellation.run(() => api.post(`${RESTORES}/{restore}/cancel`, { path }));
  const isOver = progress.data !== undefined && !isActive(progress.data);
  useEffect(() => {
    if (!isOver) return;
    setEnded(true);
    reloadAll();
  }, [isOver]);
  // The button that led here is no longer in the dialog.
  const container = useRef<HTMLDivElement>(null);
  useEffect(() => container.current?.focus(), []);

  const show = (restore: Restore) => {
    const { planned, done, skipped, undoSnapshot, expires } = restore;
    const [tone, text] = summary(restore);
    return (
      <>
        <div role="status">
          <Notice tone={tone}>
            <Message text={text} />
          </Notice>
        </div>
        {!isOver && <Progress label="Progress of the restore" value={done.total + skipped} max={planned.total} />}
        <Facts
          items={[
            ["Restore", <Paths paths={restore.paths} />],
            ["From", <Source source={restore.source} />],
            ["Changes made", formatCounts(done)],
            ["Started", formatZonedTime(restore.started)],
            ["User", <Name value={restore.user} />],
            isOver && Boolean(undoSnapshot) && ["Can be undone until", formatZonedTime(expires)],
          ]}
        />
        <SourceWarning source={restore.source} />
        {skipped > 0 && <Skipped path={path} />}
        <ErrorNotice error={cancellation.error} />
        <div class="form-actions">
          {!isOver && (
            <Button busy={cancellation.busy} onClick={cancel}>
              Cancel restore
            </Button>
          )}
          {isOver && undoSnapshot && (
            <Button icon={Undo2} onClick={() => onUndo(restore)}>
              Undo
            </Button>
          )}
          <Button variant="primary" onClick={onClose}>
            {isOver ? "Done" : "Hide"}
          </Button>
        </div>
      </>
    );
  };
  return (
    <div class="stack restore-progress" ref={container} tabIndex={-1}>
      <Loaded resource={progress}>{show}</Loaded>
    </div>
  );
}

/** The dialog shows either the form for a subject, or the restore with an ID. */
type Step = Subject | { id: string };

function titleOf(step: Step): string {
  if ("id" in step) return `Restore ${step.id}`;
  if (step.undo) return `Undo restore ${step.undo.id}`;
  return step.snapshot === undefined ? "Restore as of a time" : `Restore from ${step.snapshot}`;
}

function RestoreDialog({ path: own, first, onClose }: { path: Address; first: Step; onClose: () => void }) {
  // A restore belongs to the bucket that it changes.
  const [[path, step], setStep] = useState<[Address, Step]>([own, first]);
  return (
    <Modal wide title={titleOf(step)} onClose={onClose}>
      {"id" in step ? (
        <RestoreProgress bucket={path} id={step.id} onUndo={(undo) => setStep([path, { undo }])} onClose={onClose} />
      ) : (
        <RestoreForm
          path={path}
          subject={step}
          onStart={({ id }, bucket) => setStep([bucket, { id }])}
          onClose={onClose}
        />
      )}
    </Modal>
  );
}

export function openRestore(path: Address, first: Step) {
  openDialog((close) => <RestoreDialog path={path} first={first} onClose={close} />);
}

export function RestoresCard({ path }: { path: Address }) {
  const restores = usePaged(RESTORES, { path, query: { limit: 10 } });
  const asOf = (
    <Button icon={History} onClick={() => openRestore(path, {})}>
      Restore as of a time
    </Button>
  );
  return (
    <Card flush title="Restores" description="A restore can be undone for 7 days." actions={asOf}>
      <PagedTable
        label="Restores"
        list={restores}
        rowKey={(restore) => restore.id}
        empty={
          <Empty icon={History} title="No recent restores">
            Open a snapshot to restore a folder or an object from it.
          </Empty>
        }
        columns={[
          { header: "Restore", cell: ({ paths }) => <Paths paths={paths} /> },
          { header: "From", hideOnPhone: true, cell: ({ source }) => <Source source={source} /> },
          { header: "State", cell: (restore) => <StateBadge restore={restore} /> },
          { header: "Changes", kind: "number", cell: ({ done }) => formatCount(done.total) },
          { header: "User", cell: ({ user }) => <Name value={user} /> },
          { header: "Started", kind: "number", cell: ({ started }) => <Time value={started} /> },
          {
            header: "Actions",
            kind: "actions",
            cell: ({ id }) => (
              <Button small label={`Details of restore ${id}`} onClick={() => openRestore(path, { id })}>
                Details
              </Button>
            ),
          },
        ]}
      />
    </Card>
  );
}
