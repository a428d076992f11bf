// The address bar. Pages link to each other with plain `<a href>`; `followLinks` keeps that from reloading the page.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { queryString, type Query } from "../api/client";
import { Store, useStore } from "./store";

const currentUrl = () => location.pathname + location.search;

export const address = new Store(currentUrl());
export const RouteParams = createContext<Record<string, string>>({});

/** A link to a page: `href(["buckets", volume, bucket], { prefix })`. Segments and values are escaped. */
export function href(segments: (string | number)[], query?: Query): string {
  return `/${segments.map(encodeURIComponent).join("/")}${queryString(query)}`;
}

export function navigate(url: string, { replace = false } = {}) {
  if (replace || url === currentUrl()) history.replaceState(null, "", url);
  else history.pushState(null, "", url);
  address.set(currentUrl());
}

/** The current address with some query parameters changed. Undefined, null and "" remove a parameter. */
export function withQuery(changes: Query): string {
  const query = { ...Object.fromEntries(new URLSearchParams(location.search)), ...changes };
  return location.pathname + queryString(Object.fromEntries(Object.entries(query).filter(([, value]) => value !== "")));
}

/** The `:name` segments of the page's path: `useParams<"volume" | "bucket">()`. */
export function useParams<Names extends string>(): Record<Names, string> {
  return useContext(RouteParams);
}

/** A query parameter, "" if it is absent, and a function that changes it without adding to the history. */
export function useQuery(name: string): [string, (value: string) => void] {
  useStore(address);
  const value = new URLSearchParams(location.search).get(name) ?? "";
  return [value, (changed) => navigate(withQuery({ [name]: changed }), { replace: true })];
}

/** Returns the parameters if `path` fits `pattern`. */
export function match(pattern: string, path: string): Record<string, string> | undefined {
  const expected = pattern.split("/").filter(Boolean);
  const actual = path.split("/").filter(Boolean);
  if (expected.length !== actual.length) return undefined;
  const params: Record<string, string> = {};
  for (const [index, segment] of actual.entries()) {
    const part = expected[index] ?? "";
    if (part.startsWith(":")) {
      try {
        params[part.slice(1)] = decodeURIComponent(segment);
      } catch {
        return undefined;
      }
    } else if (part !== segment) return undefined;
  }
  return params;
}

export function followLinks() {
  addEventListener("popstate", () => address.set(currentUrl()));
  addEventListener("click", (event) => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    const url = link?.getAttribute("href");
    if (!link || !url || event.defaultPrevented || event.button !== 0) return;
    if (event.metaKey || event.ctrlKey || event.shiftKey || event.altKey) return;
    if (link.hasAttribute("target") || link.hasAttribute("download") || !/^\/(?!\/|api\/)/.test(url)) return;
    event.preventDefault();
    navigate(url);
  });
}
