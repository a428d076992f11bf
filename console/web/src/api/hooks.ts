// Hooks that load data and keep it current.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Store, useStore } from "../kit/store";
import { ApiError, apiUrl, sendJson, type Input, type Output, type PathOf, type Query } from "./client";

const REFRESH_MS = 5000;
const PAGE_SIZE = 50;

/** `data` and `error` are both undefined while loading. After a failed refresh, `data` is the last known value. */
export interface Resource<T> {
  data: T | undefined;
  error: Error | undefined;
  reload: () => void;
}

export interface LoadOptions {
  /** Milliseconds between refreshes; 0 loads once, but retries during an outage. The default is 5 s. */
  every?: number;
  /** While this is false, nothing is loaded. */
  enabled?: boolean;
}

/** The errors of the page's resources that mean that the console (status 0) or the cluster (503) is down. */
export const outages = new Store<ApiError[]>([]);

function meansDown(error: unknown): error is ApiError {
  return error instanceof ApiError && (error.status === 0 || error.status === 503);
}

const generation = new Store(0);

/** Reloads everything on the page. Dialogs and `useAction` call it after each change. */
export function reloadAll() {
  generation.set(generation.value + 1);
}

export function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

/** Calls `load` when `key` changes, and then periodically while the tab is visible. */
export function useLoad<T>(key: string, load: (signal: AbortSignal) => Promise<T>, options: LoadOptions = {}) {
  const { every = REFRESH_MS, enabled = true } = options;
  const [result, setResult] = useState<{ key: string; data?: T; error?: Error }>({ key });
  const [reloads, setReloads] = useState(0);
  const globalReloads = useStore(generation);
  const latestLoad = useRef(load);
  latestLoad.current = load;

  useEffect(() => {
    if (!enabled) return;
    const abort = new AbortController();
    let timer: number | undefined;
    const run = async () => {
      let delay = every;
      try {
        const data = await latestLoad.current(abort.signal);
        if (!abort.signal.aborted) setResult({ key, data });
      } catch (thrown) {
        if (abort.signal.aborted) return;
        // An outage leaves the old data on the page. A refusal or a deletion must not.
        const isOutage = thrown instanceof ApiError && (thrown.status === 0 || thrown.status >= 500);
        setResult((old) => ({ key, data: isOutage && old.key === key ? old.data : undefined, error: asError(thrown) }));
        // The outage banner stays until every resource has loaded again, even one that is never refreshed.
        if (meansDown(thrown)) delay = Math.min(every || REFRESH_MS, REFRESH_MS);
      }
      if (delay > 0 && !abort.signal.aborted) timer = setTimeout(runWhenVisible, delay);
    };
    const runWhenVisible = () => {
      if (!document.hidden) void run();
      else document.addEventListener("visibilitychange", runWhenVisible, { once: true, signal: abort.signal });
    };
    void run();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [key, every, enabled, reloads, globalReloads]);

  const current = enabled && result.key === key ? result : undefined;
  const error = current?.error;
  useLayoutEffect(() => {
    if (!meansDown(error)) return;
    outages.set([...outages.value, error]);
    return () => outages.set(outages.value.filter((other) => other !== error));
  }, [error]);

  const resource: Resource<T> = { data: current?.data, error, reload: () => setReloads((n) => n + 1) };
  return resource;
}

type Arguments<I> = object extends I ? [input?: I, options?: LoadOptions] : [input: I, options?: LoadOptions];

/** The current result of a GET request. */
export function useGet<P extends PathOf<"get">>(path: P, ...[input, options]: Arguments<Input<P, "get">>) {
  const url = apiUrl(path, input as object);
  return useLoad(url, (signal) => sendJson("get", url, { signal }) as Promise<Output<P, "get">>, options);
}

/** One page of a list. `previous` and `next` are undefined at the ends. */
export interface Paged<T> extends Resource<T> {
  page: number;
  /** The `after` of this page. */
  after: string | undefined;
  previous: (() => void) | undefined;
  next: (() => void) | undefined;
}

/** Like `useGet`, for a list that takes `limit` and `after` and returns `next`. A new input returns to page 1. */
export function usePaged<P extends PathOf<"get">>(path: P, ...[input, options]: Arguments<Input<P, "get">>) {
  const { query, ...rest } = (input ?? {}) as { query?: Query };
  const list = apiUrl(path, { ...rest, query });
  const [position, setPosition] = useState({ list, cursors: [] as string[] });
  const cursors = position.list === list ? position.cursors : [];
  const url = apiUrl(path, { ...rest, query: { limit: PAGE_SIZE, ...query, after: cursors.at(-1) } });
  const resource = useLoad(url, (signal) => sendJson("get", url, { signal }) as Promise<Output<P, "get">>, options);
  const next = (resource.data as { next?: string | null } | undefined)?.next;
  const paged: Paged<Output<P, "get">> = {
    ...resource,
    page: cursors.length + 1,
    after: cursors.at(-1),
    previous: cursors.length > 0 ? () => setPosition({ list, cursors: cursors.slice(0, -1) }) : undefined,
    next: typeof next === "string" ? () => setPosition({ list, cursors: [...cursors, next] }) : undefined,
  };
  return paged;
}

/** Runs a change and tracks its state. `run` returns whether it succeeded. */
export function useAction() {
  const [state, setState] = useState<{ busy: boolean; error?: Error }>({ busy: false });
  const run = async (action: () => unknown) => {
    setState({ busy: true });
    try {
      await action();
      setState({ busy: false });
      reloadAll();
      return true;
    } catch (thrown) {
      setState({ busy: false, error: asError(thrown) });
      return false;
    }
  };
  return { busy: state.busy, error: state.error, run };
}
