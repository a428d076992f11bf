// The queue of uploads. It outlives the object browser, so uploads continue while the user visits other pages.

import { api, ApiError, apiUrl, asError, csrfHeaders, csrfToken, reloadAll, responseError } from "../../kit";
import { Store, type Schema } from "../../kit";
import type { Address } from "./common";

const UPLOADS = "/volumes/{volume}/buckets/{bucket}/uploads";

/** A larger file is sent in parts of this size, or of the size that keeps them within `PARTS_MAX`. */
const PART_BYTES = 16 << 20;
const PARTS_MAX = 10_000;
/** Browsers open six connections to a host, and the pages need some of them. */
const REQUESTS_MAX = 4;
const ATTEMPTS_MAX = 3;
const REDRAW_MS = 100;

type State = "waiting" | "sending" | "done" | "failed" | "cancelled";

/** All uploads, in order. The store changes whenever one of them does. */
export const uploads = new Store<Upload[]>([]);

let redrawTimer: number | undefined;
function redraw() {
  redrawTimer ??= setTimeout(() => {
    redrawTimer = undefined;
    uploads.set([...uploads.value]);
  }, REDRAW_MS);
}

let freeConnections = REQUESTS_MAX;
const connectionWaiters: (() => void)[] = [];

async function withConnection<T>(request: () => Promise<T>): Promise<T> {
  if (freeConnections > 0) freeConnections -= 1;
  else await new Promise<void>((resolve) => connectionWaiters.push(resolve));
  try {
    return await request();
  } finally {
    const waiter = connectionWaiters.shift();
    if (waiter) waiter();
    else freeConnections += 1;
  }
}

/** Sends `data` and returns the JSON of the response. Unlike `fetch`, this reports progress. */
function put(url: string, data: Blob, signal: AbortSignal, onProgress: (bytes: number) => void): Promise<unknown> {
  signal.throwIfAborted();
  const request = new XMLHttpRequest();
  const abort = () => request.abort();
  signal.addEventListener("abort", abort);
  return new Promise((resolve, reject) => {
    request.open("PUT", url);
    const headers = { ...csrfHeaders(), "Content-Type": "application/octet-stream" };
    for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
    request.upload.onprogress = (event) => onProgress(event.loaded);
    request.onloadend = () => {
      signal.removeEventListener("abort", abort);
      if (request.status === 200) resolve(request.responseText);
      else if (request.status !== 0) reject(responseError(request.status, request.responseText));
      else reject(new ApiError(0, "CONSOLE_UNREACHABLE", "The connection broke, or the file could not be read."));
    };
    request.send(data);
  }).then((text) => JSON.parse(text as string) as unknown);
}

const isTransient = (error: unknown) => error instanceof ApiError && [0, 408, 429, 503].includes(error.status);

export class Upload {
  state: State = "waiting";
  error: Error | undefined;
  /** The bytes that were sent of each part. */
  readonly #sent = new Map<number, number>();
  /** A failed multipart upload keeps its ID and its parts, so that a retry sends only the rest. */
  #uploadId: string | undefined;
  readonly #parts = new Map<number, Schema["UploadedPart"]>();
  #abort = new AbortController();

  constructor(
    readonly path: Address,
    readonly key: string,
    readonly file: File,
    private overwrite: boolean,
  ) {}

  get sentBytes(): number {
    return this.state === "done" ? this.file.size : [...this.#sent.values()].reduce((sum, bytes) => sum + bytes, 0);
  }

  get isActive(): boolean {
    return this.state === "waiting" || this.state === "sending";
  }

  /** Whether the upload failed only because an object has its key. */
  get isConflict(): boolean {
    return this.error instanceof ApiError && this.error.code === "KEY_ALREADY_EXISTS";
  }

  /** Once the last byte has been sent, the server may commit the object at any moment. */
  get isCancellable(): boolean {
    return this.state === "waiting" || (this.state === "sending" && this.sentBytes < this.file.size);
  }

  retry({ overwrite = false } = {}) {
    this.overwrite ||= overwrite;
    this.#setState("waiting");
    startNext();
  }

  /** Stops the upload and deletes its parts. */
  cancel() {
    if (this.state === "sending") this.#abort.abort();
    else if (this.state !== "done") {
      this.#setState("cancelled");
      this.discardParts();
    }
  }

  /** Aborts the multipart upload, if there is one. The request survives the closing of the page. */
  discardParts() {
    const uploadId = this.#uploadId;
    this.#forgetParts();
    if (uploadId === undefined) return;
    const url = apiUrl(UPLOADS, { path: { ...this.path }, query: { key: this.key, uploadId } });
    const report = (isDeleted: boolean) => {
      if (isDeleted || this.state !== "cancelled") return;
      this.error = new Error("Its parts could not be deleted, and use space until the upload is aborted through S3.");
      redraw();
    };
    fetch(url, { method: "DELETE", headers: csrfHeaders(), keepalive: true }).then(
      (response) => report(response.ok || response.status === 404),
      () => report(false),
    );
  }

  async run() {
    this.#abort = new AbortController();
    this.#setState("sending");
    try {
      await (this.file.size > PART_BYTES ? this.#sendParts() : this.#sendWhole());
      this.#setState("done");
    } catch (thrown) {
      if (this.#abort.signal.aborted) {
        this.#setState("cancelled");
        this.discardParts();
        return;
      }
      if (thrown instanceof ApiError && thrown.status === 404) this.#forgetParts();
      this.#setState("failed", asError(thrown));
    }
  }

  #setState(state: State, error?: Error) {
    this.state = state;
    this.error = error;
    redraw();
  }

  #forgetParts() {
    this.#uploadId = undefined;
    this.#parts.clear();
    this.#sent.clear();
  }

  async #send(url: string, number: number, data: Blob): Promise<unknown> {
    const onProgress = (bytes: number) => {
      this.#sent.set(number, bytes);
      redraw();
    };
    const { signal } = this.#abort;
    for (let attempt = 1; ; attempt += 1) {
      try {
        return await withConnection(() => put(url, data, signal, onProgress));
      } catch (error) {
        onProgress(0);
        if (signal.aborted || attempt === ATTEMPTS_MAX || !isTransient(error)) throw error;
        await new Promise((resolve) => setTimeout(resolve, 500 * attempt));
      }
    }
  }

  async #sendWhole() {
    const query = { key: this.key, contentType: this.file.type, overwrite: this.overwrite };
    const url = apiUrl("/volumes/{volume}/buckets/{bucket}/object/upload", { path: { ...this.path }, query });
    await this.#send(url, 1, this.file);
  }

  async #sendParts() {
    const { path, key, file } = this;
    this.#uploadId ??= (await api.post(UPLOADS, { path, body: { key, contentType: file.type } })).uploadId;
    const query = { key, uploadId: this.#uploadId };
    const size = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX));
    const numbers = Array.from({ length: Math.ceil(file.size / size) }, (_, index) => index + 1);
    const missing = numbers.filter((number) => !this.#parts.has(number));
    const errors: unknown[] = [];
    const sendMissing = async () => {
      for (let number; errors.length === 0 && (number = missing.shift()) !== undefined;) {
        const url = apiUrl(`${UPLOADS}/part`, { path: { ...path }, query: { ...query, number } });
        const part = await this.#send(url, number, file.slice((number - 1) * size, number * size));
        this.#parts.set(number, part as Schema["UploadedPart"]);
      }
    };
    await Promise.all(Array.from({ length: REQUESTS_MAX }, () => sendMissing().catch((error) => errors.push(error))));
    if (errors.length > 0) throw errors[0];
    this.#abort.signal.throwIfAborted();
    const parts = [...this.#parts.values()].sort((one, other) => one.number - other.number);
    await api.post(`${UPLOADS}/complete`, { path, query, body: { parts, overwrite: this.overwrite } });
  }
}

let running = 0;

function startNext() {
  while (running < REQUESTS_MAX) {
    const next = uploads.value.find((upload) => upload.state === "waiting");
    if (!next) return;
    running += 1;
    void next.run().finally(() => {
      running -= 1;
      startNext();
      if (running === 0) reloadAll();
    });
  }
}

export function enqueue(added: Upload[]) {
  uploads.set([...uploads.value, ...added]);
  startNext();
}

/** Cancels all uploads and empties the list. */
export function clearUploads() {
  for (const upload of uploads.value) upload.cancel();
  uploads.set([]);
}

addEventListener("beforeunload", (event) => {
  if (uploads.value.some((upload) => upload.isActive)) event.preventDefault();
});
addEventListener("pagehide", () => {
  for (const upload of uploads.value) if (upload.state !== "done") upload.discardParts();
});
// The next user of this browser must neither see nor continue these uploads.
csrfToken.subscribe(clearUploads);
