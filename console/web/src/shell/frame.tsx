// What surrounds every page: the sidebar, which is a drawer on a phone, and the outage banner.

import { ChevronsUpDown, FileJson, LogOut, Menu as MenuIcon, Monitor, Moon, Sun, X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { api, Button, csrfToken, Menu, Name, navigate, Notice, outages, useSession, useStore } from "../kit";
import { chooseTheme, theme } from "../kit/theme";
import { ROUTES } from "../routes";

const GROUPS = [undefined, "Storage", "Cluster", "Access"] as const;
const THEMES = [
  ["system", "System theme", Monitor],
  ["light", "Light theme", Sun],
  ["dark", "Dark theme", Moon],
] as const;

export function Frame({ path, children }: { path: string; children: ComponentChildren }) {
  const main = useRef<HTMLElement>(null);
  const drawer = useRef<HTMLDialogElement>(null);
  const shownPath = useRef(path);
  const closeDrawer = () => drawer.current?.close();

  // A new page starts at its top, for the eye and for the keyboard.
  useLayoutEffect(() => {
    if (shownPath.current === path) return;
    shownPath.current = path;
    scrollTo(0, 0);
    main.current?.focus({ preventScroll: true });
  }, [path]);

  const onDrawerClick = ({ target }: Event) => {
    if (target === drawer.current || (target instanceof Element && target.closest("a"))) closeDrawer();
  };
  return (
    <div class="frame">
      <button type="button" class="button primary skip" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <header class="topbar">
        <Button variant="ghost" icon={MenuIcon} label="Open navigation" onClick={() => drawer.current?.showModal()} />
        <Brand />
      </header>
      <aside class="sidebar">
        <Sidebar path={path} />
      </aside>
      <dialog ref={drawer} class="drawer" aria-label="Navigation" onClick={onDrawerClick}>
        <Sidebar path={path}>
          <Button variant="ghost" icon={X} label="Close navigation" onClick={closeDrawer} />
        </Sidebar>
      </dialog>
      <main ref={main} tabIndex={-1}>
        <OutageBanner />
        {children}
      </main>
    </div>
  );
}

function OutageBanner() {
  const errors = useStore(outages);
  if (errors.length === 0) return null;
  const isConsoleDown = errors.some((error) => error.status === 0);
  return (
    <div class="outage">
      <Notice tone="danger">
        <b>{isConsoleDown ? "The console does not answer." : "The cluster is unavailable."}</b> This page may be out of
        date, and will recover by itself.
      </Notice>
    </div>
  );
}

function Brand() {
  return (
    <a class="brand" href="/">
      <img src="/icon.svg" alt="" width={24} height={24} />
      O3 <span class="muted">Console</span>
    </a>
  );
}

async function logOut() {
  await api.delete("/session");
  csrfToken.set(null);
  navigate("/");
}

function Sidebar({ path, children }: { path: string; children?: ComponentChildren }) {
  const session = useSession();
  const { choice } = useStore(theme);
  const entries = ROUTES.flatMap(({ nav, allow, path }) => (nav && allow?.(session) !== false ? { ...nav, path } : []));
  const isCurrent = (entry: string) => path === entry || path.startsWith(`${entry}/`);
  const role = session.isAdmin ? "Administrator" : "User";
  const account = [
    { label: "API description", icon: FileJson, onSelect: () => open("/api/v1/openapi.json") },
    { label: "Log out", icon: LogOut, onSelect: logOut },
  ];
  return (
    <div class="sidebar-content">
      <div class="row spread">
        <Brand />
        {children}
      </div>
      <nav aria-label="Main">
        {GROUPS.map((group) => {
          const links = entries.filter((entry) => entry.group === group);
          return [
            group && links.length > 0 && <p class="nav-group">{group}</p>,
            links.map((link) => (
              <a href={link.path} aria-current={isCurrent(link.path) ? "page" : undefined}>
                <link.icon />
                {link.label}
              </a>
            )),
          ];
        })}
      </nav>
      <div class="row spread">
        <small title={`Version ${session.version}`}>Version {session.version.split("+")[0]}</small>
        <div class="themes" role="group" aria-label="Theme">
          {THEMES.map(([value, label, Icon]) => (
            <button aria-label={label} title={label} aria-pressed={value === choice} onClick={() => chooseTheme(value)}>
              <Icon />
            </button>
          ))}
        </div>
      </div>
      <div class="account">
        <Menu label={`Account of ${session.user}, ${role}`} items={account}>
          <span class="avatar" data-initial={Array.from(session.user)[0]?.toUpperCase()} />
          <span class="account-name">
            <Name value={session.user} /> <small>{role}</small>
          </span>
          <ChevronsUpDown />
        </Menu>
      </div>
    </div>
  );
}
