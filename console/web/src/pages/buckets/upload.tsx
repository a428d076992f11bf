// Choosing files to upload, and the progress of the uploads.

import { CircleAlert, CircleCheck, CircleSlash, Clock, RotateCw, Upload as UploadIcon, X } from "lucide-preact";
import { api, ApiError, Button, Card, confirm, formatBytes, Message, Modal, Name, openDialog } from "../../kit";
import { plural, Progress, useStore, visible } from "../../kit";
import type { Address } from "./common";
import { NameList } from "./delete";
import { clearUploads, enqueue, Upload, uploads } from "./upload-queue";

/** Keys in one request, which keeps the longest ones within the size limit of a body. */
const KEYS_PER_REQUEST = 150;
const SHOWN_MAX = 6;

/** A file, and its path below the folder into which it is uploaded. */
export type Chosen = [path: string, file: File];

export const filesOfInput = (input: HTMLInputElement): Chosen[] =>
  [...(input.files ?? [])].map((file) => [file.webkitRelativePath || file.name, file]);

async function filesOfEntry(entry: FileSystemEntry): Promise<Chosen[]> {
  if (entry.isFile) {
    const file = await new Promise<File>((resolve, reject) => (entry as FileSystemFileEntry).file(resolve, reject));
    return [[entry.fullPath.slice(1), file]];
  }
  const reader = (entry as FileSystemDirectoryEntry).createReader();
  const found: Chosen[][] = [];
  for (;;) {
    const batch = await new Promise<FileSystemEntry[]>((resolve, reject) => reader.readEntries(resolve, reject));
    if (batch.length === 0) return found.flat();
    for (const child of batch) found.push(await filesOfEntry(child));
  }
}

/** The files that were dropped, and those in dropped folders. Call it before the event's handler returns. */
export async function filesOfDrop(data: DataTransfer): Promise<Chosen[]> {
  const read = (item: DataTransferItem): Promise<Chosen[]> => {
    const [entry, file] = [item.webkitGetAsEntry(), item.getAsFile()];
    return entry ? filesOfEntry(entry) : Promise.resolve(file ? [[file.name, file]] : []);
  };
  return (await Promise.all([...data.items].map(read))).flat();
}

async function findExisting(path: Address, keys: string[]): Promise<Set<string>> {
  const existing = new Set<string>();
  try {
    for (let start = 0; start < keys.length; start += KEYS_PER_REQUEST) {
      const body = { keys: keys.slice(start, start + KEYS_PER_REQUEST) };
      const found = await api.post("/volumes/{volume}/buckets/{bucket}/objects/find", { path, body });
      for (const key of found.keys) existing.add(key);
    }
  } catch (error) {
    // The user may write without being allowed to list, or one name may be invalid. Each upload then reports itself.
    if (!(error instanceof ApiError && [400, 403].includes(error.status))) throw error;
  }
  return existing;
}

/** Uploads files into a folder. It asks first if that would overwrite objects. */
export async function startUploads(path: Address, prefix: string, chosen: Chosen[], isVersioned: boolean) {
  const files = chosen.map(([name, file]) => ({ key: prefix + name, file }));
  const existing = await findExisting(
    path,
    files.map(({ key }) => key),
  );
  const start = (overwrite: boolean) => {
    const wanted = files.filter(({ key }) => overwrite || !existing.has(key));
    enqueue(wanted.map(({ key, file }) => new Upload(path, key, file, existing.has(key))));
  };
  if (existing.size === 0) return start(false);
  openDialog((close) => {
    const choose = (overwrite: boolean) => {
      start(overwrite);
      close();
    };
    return (
      <Modal title={`Overwrite ${plural(existing.size, "object")}?`} onClose={close}>
        <p>
          {isVersioned ? "The current contents are kept as earlier versions." : "The current contents will be lost."}
        </p>
        <NameList names={[...existing]} />
        <div class="form-actions">
          <Button onClick={close}>Cancel</Button>
          {existing.size < files.length && <Button onClick={() => choose(false)}>Skip these</Button>}
          <Button variant="danger" onClick={() => choose(true)}>
            Overwrite
          </Button>
        </div>
      </Modal>
    );
  });
}

const STATES = {
  failed: [CircleAlert, "danger", "Failed"],
  sending: [UploadIcon, "info", "Uploading"],
  waiting: [Clock, "neutral", "Waiting"],
  cancelled: [CircleSlash, "neutral", "Cancelled"],
  done: [CircleCheck, "good", "Uploaded"],
} as const;

function UploadRow({ upload }: { upload: Upload }) {
  const { state, key, file, error } = upload;
  const [Icon, tone, label] = STATES[state];
  const overwrite = () =>
    confirm({
      title: "Overwrite the object?",
      body: <NameList names={[key]} />,
      submit: "Overwrite",
      onSubmit: () => upload.retry({ overwrite: true }),
    });
  const canRetry = (state === "failed" || state === "cancelled") && !upload.isConflict;
  return (
    <li>
      <Icon class={`toned tone-${tone}`} />
      <div>
        <div class="row spread">
          <Name value={`${upload.path.bucket}/${key}`} />
          <small class="muted">
            {state === "sending" ? `${formatBytes(upload.sentBytes)} of` : `${label} ·`} {formatBytes(file.size)}
          </small>
        </div>
        {state === "sending" && (
          <Progress label={`Upload of ${visible(key)}`} value={upload.sentBytes} max={file.size} />
        )}
        {error && (
          <small class="toned tone-danger" role="alert">
            <Message text={error.message} />
          </small>
        )}
      </div>
      {upload.isConflict && (
        <Button small onClick={overwrite}>
          Overwrite
        </Button>
      )}
      {canRetry && <Button small icon={RotateCw} label={`Retry ${visible(key)}`} onClick={() => upload.retry()} />}
      {upload.isCancellable && (
        <Button small icon={X} label={`Cancel ${visible(key)}`} onClick={() => upload.cancel()} />
      )}
    </li>
  );
}

export function UploadsCard() {
  const all = useStore(uploads);
  if (all.length === 0) return null;
  const inState = (state: string) => all.filter((upload) => upload.state === state);
  const failed = inState("failed");
  const retryable = failed.filter((upload) => !upload.isConflict);
  const summary = `${inState("done").length} of ${plural(all.length, "file")} uploaded`;
  const shown = Object.keys(STATES).flatMap(inState).slice(0, SHOWN_MAX);
  const cancelAll = () => all.filter((upload) => upload.isCancellable).forEach((upload) => upload.cancel());
  const actions = (
    <>
      {retryable.length > 1 && (
        <Button small onClick={() => retryable.forEach((upload) => upload.retry())}>
          Retry all
        </Button>
      )}
      {all.some((upload) => upload.isActive) ? (
        <Button small onClick={cancelAll}>
          Cancel all
        </Button>
      ) : (
        <Button small onClick={clearUploads}>
          Dismiss
        </Button>
      )}
    </>
  );
  const status = <span role="status">{failed.length > 0 ? `${summary}, ${failed.length} failed` : summary}</span>;
  return (
    <Card title="Uploads" description={status} actions={actions}>
      <ul class="uploads">
        {shown.map((upload) => (
          <UploadRow key={upload} upload={upload} />
        ))}
        {all.length > shown.length && <li class="muted">and {all.length - shown.length} more</li>}
      </ul>
    </Card>
  );
}
