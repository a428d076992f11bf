// Calls the admin API. Paths, parameters and bodies are checked against the OpenAPI document.

import { Store } from "../kit/store";
import type { components, paths } from "./schema";

/** The API's named types, for example `Schema["Status"]`. */
export type Schema = components["schemas"];

type Method = "get" | "put" | "post" | "patch" | "delete";
export type PathOf<M extends Method> = { [P in keyof paths]: M extends keyof paths[P] ? P : never }[keyof paths];
type Operation<P extends keyof paths, M extends Method> = paths[P][M & keyof paths[P]];
type JsonOf<T> = T extends { content: { "application/json": infer Body } } ? Body : undefined;
type BodyOf<O> = O extends { requestBody: infer Body }
  ? { body: JsonOf<Body> }
  : { body?: JsonOf<O["requestBody" & keyof O]> };

/** `path` fills the placeholders of the path, `query` is the query string and `body` is sent as JSON. */
export type Input<P extends keyof paths, M extends Method> =
  Operation<P, M> extends { parameters: infer Parameters }
    ? Parameters & BodyOf<Operation<P, M>> & { signal?: AbortSignal }
    : never;
export type Output<P extends keyof paths, M extends Method> =
  Operation<P, M> extends { responses: infer Responses } ? JsonOf<Responses[keyof Responses]> : never;
/** The input can be left out if nothing in it is required. */
type Arguments<I> = object extends I ? [input?: I] : [input: I];

export type Query = Record<string, string | number | boolean | null | undefined>;
interface AnyInput {
  path?: Record<string, string | number>;
  query?: Query;
  body?: unknown;
  signal?: AbortSignal;
}

/** A failed request. `status` is 0 if the console did not answer. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    readonly code: string,
    message: string,
    readonly requestId?: string,
  ) {
    super(message);
  }
}

export const CSRF_TOKEN_KEY = "csrfToken";

/** The token that proves that a request comes from these pages. It is null while nobody is logged in. */
export const csrfToken = new Store(localStorage.getItem(CSRF_TOKEN_KEY));

export function queryString(query: Query = {}): string {
  const pairs = Object.entries(query).flatMap(([name, value]) =>
    value === undefined || value === null ? [] : [`${name}=${encodeURIComponent(value)}`],
  );
  return pairs.length > 0 ? `?${pairs.join("&")}` : "";
}

/** The URL of an API call, for links, images and uploads. */
export function apiUrl(path: keyof paths, input: Pick<AnyInput, "path" | "query"> = {}): string {
  const filled = path.replace(/\{(\w+)\}/g, (_, name: string) => encodeURIComponent(input.path?.[name] ?? ""));
  return `/api/v1${filled}${queryString(input.query)}`;
}

/** The headers that prove that a request comes from these pages. */
export function csrfHeaders(): Record<string, string> {
  return csrfToken.value === null ? {} : { "X-CSRF-Token": csrfToken.value };
}

/** Makes the error for a response that is not a success. A 401 also returns to the login page. */
export function responseError(status: number, text: string): ApiError {
  if (status === 401) csrfToken.set(null);
  try {
    const body = JSON.parse(text) as { code?: string; message?: string; requestId?: string };
    if (body.code !== undefined && body.message !== undefined) {
      return new ApiError(status, body.code, body.message, body.requestId);
    }
  } catch {
    // The text is a proxy's error page, which the message below covers.
  }
  return new ApiError(status, "HTTP_ERROR", `The server answered with HTTP status ${status}.`);
}

/** `fetch` with the CSRF header. It throws an `ApiError` unless the response is a success. */
export async function send(url: string, init: RequestInit & { headers?: Record<string, string> } = {}) {
  let response: Response;
  try {
    response = await fetch(url, { ...init, headers: { ...csrfHeaders(), ...init.headers } });
  } catch (error) {
    if (init.signal?.aborted) throw error;
    throw new ApiError(0, "CONSOLE_UNREACHABLE", "The console does not answer. Check your connection.");
  }
  if (!response.ok) throw responseError(response.status, await response.text());
  return response;
}

/** Sends `body` as JSON and returns the JSON of the response, if it has any. */
export async function sendJson(method: Method, url: string, { body, signal }: AnyInput = {}): Promise<unknown> {
  const json =
    body === undefined ? {} : { body: JSON.stringify(body), headers: { "Content-Type": "application/json" } };
  const response = await send(url, { method: method.toUpperCase(), signal, ...json });
  const text = await response.text();
  return text === "" ? undefined : JSON.parse(text);
}

function caller<M extends Method>(method: M) {
  return <P extends PathOf<M>>(path: P, ...[input]: Arguments<Input<P, M>>) =>
    sendJson(method, apiUrl(path, input as AnyInput), input) as Promise<Output<P, M>>;
}

export const api = {
  get: caller("get"),
  put: caller("put"),
  post: caller("post"),
  patch: caller("patch"),
  delete: caller("delete"),
};
