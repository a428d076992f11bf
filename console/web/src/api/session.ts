// Who is logged in.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { CSRF_TOKEN_KEY, csrfToken, type Schema } from "./client";

export const CurrentSession = createContext<Schema["Session"] | null>(null);

/** The logged-in user. Pages are shown only while there is one. */
export function useSession(): Schema["Session"] {
  const session = useContext(CurrentSession);
  if (session === null) throw new Error("nobody is logged in");
  return session;
}

/** Stores the CSRF token, which the server gives out only at login, and makes all tabs follow a login or logout. */
export function shareLoginBetweenTabs() {
  csrfToken.subscribe(() => {
    if (csrfToken.value === null) localStorage.removeItem(CSRF_TOKEN_KEY);
    else localStorage.setItem(CSRF_TOKEN_KEY, csrfToken.value);
  });
  addEventListener("storage", () => csrfToken.set(localStorage.getItem(CSRF_TOKEN_KEY)));
}
