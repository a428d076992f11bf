// Deleting objects, versions and folders.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { api, Button, Form, Message, Modal, Name, Notice, openDialog, plural, reloadAll, TextField } from "../../kit";
import { toast, type Schema } from "../../kit";
import { addressOf, type Address, type Bucket } from "./common";

const OBJECTS = "/volumes/{volume}/buckets/{bucket}/objects";
const NAMES_MAX = 5;
const FAILURES_MAX = 100;

/** An object, a version, or a folder. */
export type Target = Pick<Schema["ObjectEntry"], "kind" | "key" | "versionId">;

export function NameList({ names }: { names: string[] }) {
  return (
    <ul class="name-list">
      {names.slice(0, NAMES_MAX).map((name) => (
        <li>
          <Name value={name} />
        </li>
      ))}
      {names.length > NAMES_MAX && <li class="muted">and {names.length - NAMES_MAX} more</li>}
    </ul>
  );
}

/** Deletes the targets, and yields the result of each request. */
async function* deleteAll(path: Address, targets: Target[], allVersions: boolean) {
  const objects = targets.filter(({ kind }) => kind !== "folder").map(({ key, versionId }) => ({ key, versionId }));
  if (objects.length > 0) yield api.post(`${OBJECTS}/delete`, { path, body: { objects } });
  for (const { key: prefix } of targets.filter(({ kind }) => kind === "folder")) {
    let after: string | null | undefined;
    do {
      const result = await api.post(`${OBJECTS}/delete-folder`, { path, body: { prefix, allVersions, after } });
      yield result;
      after = result.next;
    } while (after);
  }
}

interface Props {
  bucket: Bucket;
  targets: Target[];
  /** Whether the targets are versions, and the folders are deleted with all of their versions. */
  versions: boolean;
  onClose: () => void;
}

function consequence({ bucket, targets, versions }: Props): string {
  const folders = targets.some(({ kind }) => kind === "folder");
  const contents = folders ? `Everything in the folders is deleted too${versions ? ", with all versions" : ""}. ` : "";
  if (versions && targets.every(({ kind }) => kind === "deleteMarker")) {
    return "Removing the latest delete marker of an object makes its previous version current again.";
  }
  if (versions || bucket.versioning === "off") return `${contents}This cannot be undone.`;
  if (bucket.versioning === "enabled") return `${contents}The contents are kept as versions, which you can restore.`;
  return `${contents}Versioning is suspended, so contents that were written without it are lost.`;
}

function DeleteDialog(props: Props) {
  const { bucket, targets, versions, onClose } = props;
  const [typed, setTyped] = useState("");
  const [outcome, setOutcome] = useState({ deleted: 0, failed: 0, failures: [] as Schema["DeleteFailure"][] });
  const [isFinished, setFinished] = useState(false);
  const isOpen = useRef(true);
  useLayoutEffect(() => () => void (isOpen.current = false), []);
  const mustType = targets.some(({ kind }) => kind === "folder") && (versions || bucket.versioning !== "enabled");
  const noun = versions ? "version" : "object";

  const submit = async () => {
    let total = { ...outcome, failed: 0, failures: [] as Schema["DeleteFailure"][] };
    try {
      for await (const result of deleteAll(addressOf(bucket), targets, versions)) {
        const failures = [...total.failures, ...result.failures].slice(0, FAILURES_MAX);
        total = { deleted: total.deleted + result.deleted, failed: total.failed + result.failures.length, failures };
        setOutcome(total);
        // Closing the dialog stops the deletion after the current request.
        if (!isOpen.current) break;
      }
    } finally {
      reloadAll();
    }
    if (total.failed > 0 && isOpen.current) return setFinished(true);
    toast(`Deleted ${plural(total.deleted, noun)}`);
    onClose();
  };

  if (isFinished) {
    return (
      <Modal wide title={`${plural(outcome.failed, noun)} could not be deleted`} onClose={onClose}>
        <p>Deleted: {plural(outcome.deleted, noun)}.</p>
        <ul class="name-list failures">
          {outcome.failures.map(({ key, message }) => (
            <li>
              <Name value={key} />
              <small class="muted">
                <Message text={message} />
              </small>
            </li>
          ))}
          {outcome.failed > FAILURES_MAX && <li class="muted">and {outcome.failed - FAILURES_MAX} more</li>}
        </ul>
        <div class="form-actions">
          <Button onClick={onClose}>Done</Button>
        </div>
      </Modal>
    );
  }
  return (
    <Modal title={`Delete ${plural(targets.length, "item")}?`} onClose={onClose}>
      <Form submit="Delete" danger disabled={mustType && typed !== "delete"} onSubmit={submit} onCancel={onClose}>
        <NameList names={targets.map(({ key, versionId }) => (versionId ? `${key} (version ${versionId})` : key))} />
        <p>{consequence(props)}</p>
        {mustType && <TextField label="Type delete to confirm" value={typed} onChange={setTyped} />}
        {outcome.deleted > 0 && <Notice>Deleted so far: {plural(outcome.deleted, noun)}. Cancel to stop.</Notice>}
      </Form>
    </Modal>
  );
}

export function confirmDelete(bucket: Bucket, targets: Target[], versions: boolean) {
  openDialog((close) => <DeleteDialog bucket={bucket} targets={targets} versions={versions} onClose={close} />);
}
