// Chooses between the login page and the page that the address names.

import { Compass, Lock } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useLayoutEffect } from "preact/hooks";
import { CurrentSession, useSession } from "../api/session";
import { api, Button, Card, csrfToken, Empty, ErrorState, Loaded, navigate, Page, useLoad, useStore } from "../kit";
import { closeDialogs, Dialogs } from "../kit/dialog";
import { address, match, RouteParams } from "../kit/router";
import { Toasts } from "../kit/toast";
import { LoginPage, OIDC_CALLBACK_PATH, OidcCallbackPage } from "../pages/login/login";
import { ROUTES } from "../routes";
import { Frame } from "./frame";

const SESSION_REFRESH_MS = 60_000;

export function App() {
  const token = useStore(csrfToken);
  const path = useStore(address).split("?")[0] ?? "/";
  useLayoutEffect(closeDialogs, [token, path]);
  if (path === OIDC_CALLBACK_PATH) return <OidcCallbackPage />;
  return token === null ? <LoginPage /> : <Console key={token} path={path} />;
}

function Console({ path }: { path: string }) {
  const load = (signal: AbortSignal) => api.get("/session", { signal });
  const session = useLoad("session", load, { every: SESSION_REFRESH_MS });
  if (session.data === undefined) {
    return (
      <main class="centered">
        <Loaded resource={session}>{() => null}</Loaded>
      </main>
    );
  }
  return (
    <CurrentSession.Provider value={session.data}>
      <Frame path={path}>
        <Boundary key={path}>
          <CurrentPage path={path} />
        </Boundary>
      </Frame>
      <Dialogs />
      <Toasts />
    </CurrentSession.Provider>
  );
}

/** Keeps the navigation usable if a page has a bug. */
function Boundary({ children }: { children: ComponentChildren }) {
  const [error, retry] = useErrorBoundary(reportError) as [Error | undefined, () => void];
  return error ? <ErrorState error={error} retry={retry} /> : <>{children}</>;
}

function CurrentPage({ path }: { path: string }) {
  const session = useSession();
  const sendToBuckets = path === "/" && !session.isAdmin;
  useEffect(() => {
    if (sendToBuckets) navigate("/buckets", { replace: true });
  }, [sendToBuckets]);
  if (sendToBuckets) return null;

  const home = <Button href="/">Go to the start page</Button>;
  for (const route of ROUTES) {
    const params = match(route.path, path);
    if (params === undefined) continue;
    if (route.allow?.(session) === false) {
      return (
        <Page title="No access">
          <Card>
            <Empty icon={Lock} title="This page is for administrators" action={home} />
          </Card>
        </Page>
      );
    }
    return (
      <RouteParams.Provider value={params}>
        <route.page />
      </RouteParams.Provider>
    );
  }
  return (
    <Page title="Page not found">
      <Card>
        <Empty icon={Compass} title="There is no page at this address" action={home} />
      </Card>
    </Page>
  );
}
