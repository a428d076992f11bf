// The pages of the console, in the order of the sidebar.

import * as icons from "lucide-preact";
import type { ComponentType } from "preact";
import type { Schema } from "./api/client";

// Overview
import { OverviewPage } from "./pages/overview/overview";

// Buckets

// Usage
import { UsagePage } from "./pages/usage/usage";

// Cluster

// Access

export interface Route {
  /** Segments that start with a colon are parameters. The first route that fits is shown. */
  path: string;
  page: ComponentType;
  /** Who sees the page; by default everybody. The server checks each request itself. */
  allow?: (session: Schema["Session"]) => boolean;
  /** The sidebar entry, which is also marked as current on the pages below `path`. */
  nav?: { label: string; icon: icons.LucideIcon; group?: "Storage" | "Cluster" | "Access" };
}

const admins = (session: Schema["Session"]) => session.isAdmin;

export const ROUTES: Route[] = [
  // Overview
  { path: "/", page: OverviewPage, allow: admins, nav: { label: "Overview", icon: icons.Gauge } },

  // Buckets

  // Usage
  { path: "/usage", page: UsagePage, nav: { label: "Usage", icon: icons.ChartPie, group: "Storage" } },

  // Cluster

  // Access
];
