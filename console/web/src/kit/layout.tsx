// The structure of a page.

import type { ComponentChildren } from "preact";
import { useEffect, useId } from "preact/hooks";
import { visible } from "./format";
import { Name, type Tone } from "./text";

export interface Crumb {
  label: string;
  href?: string;
}

export function Breadcrumbs({ crumbs, label = "Breadcrumbs" }: { crumbs: Crumb[]; label?: string }) {
  return (
    <nav class="breadcrumbs" aria-label={label}>
      <ol>
        {crumbs.map((crumb) => (
          <li>
            <a href={crumb.href}>
              <Name value={crumb.label} />
            </a>
          </li>
        ))}
      </ol>
    </nav>
  );
}

interface PageProps {
  title: string;
  description?: ComponentChildren;
  /** The pages above this one. */
  crumbs?: Crumb[];
  /** Shown beside the title. */
  badges?: ComponentChildren;
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

/** The root of every page. It sets the tab's title and stacks its children. */
export function Page({ title, description, crumbs, badges, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${visible(title)} · O3`;
  }, [title]);
  return (
    <div class="page">
      <header class="page-header">
        <div>
          {crumbs && <Breadcrumbs crumbs={crumbs} />}
          <div class="row">
            <h1>
              <Name value={title} />
            </h1>
            {badges}
          </div>
          {description && <p class="muted">{description}</p>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </header>
      {children}
    </div>
  );
}

interface CardProps {
  title?: string;
  description?: ComponentChildren;
  actions?: ComponentChildren;
  /** No padding, for a table or a list. */
  flush?: boolean;
  children?: ComponentChildren;
}

/** A card with a title is a region of that name. */
export function Card({ title, description, actions, flush, children }: CardProps) {
  const id = useId();
  return (
    <section class="card" aria-labelledby={title && id}>
      {(title || actions) && (
        <header class="card-header">
          {title && (
            <div>
              <h2 id={id}>{title}</h2>
              {description && <p class="muted">{description}</p>}
            </div>
          )}
          {actions && <div class="row">{actions}</div>}
        </header>
      )}
      <div class={flush ? "card-body flush" : "card-body"}>{children}</div>
    </section>
  );
}

interface StatProps {
  label: string;
  value: ComponentChildren;
  tone?: Tone;
  href?: string;
  /** Details below the value. */
  children?: ComponentChildren;
}

/** One figure, as a group named `label`. Put several in `<div class="stats">`. */
export function Stat({ label, value, tone, href, children }: StatProps) {
  return (
    <div class="stat" role="group" aria-label={label}>
      <a class="stat-label" href={href}>
        {label}
      </a>
      <div class={tone ? `stat-value toned tone-${tone}` : "stat-value"}>{value}</div>
      {children && <div class="stat-detail">{children}</div>}
    </div>
  );
}

/** Pairs of a label and a value. Pairs that are `false` are left out. */
export function Facts({ items }: { items: ([string, ComponentChildren] | false)[] }) {
  return (
    <dl class="facts">
      {items.map(
        (item) =>
          item && (
            <div>
              <dt>{item[0]}</dt>
              <dd>{item[1]}</dd>
            </div>
          ),
      )}
    </dl>
  );
}

/** Links to the views of a page. Each view has an address, so it can be bookmarked. */
export function Tabs({ label, tabs }: { label: string; tabs: { label: string; href: string; current: boolean }[] }) {
  return (
    <nav class="tabs" aria-label={label}>
      {tabs.map((tab) => (
        <a key={tab.label} href={tab.href} aria-current={tab.current ? "page" : undefined}>
          {tab.label}
        </a>
      ))}
    </nav>
  );
}
