// The pages of the console, in the order of the sidebar.

import * as icons from "lucide-preact";
import type { ComponentType } from "preact";
import type { Schema } from "./api/client";

// Overview
import { OverviewPage } from "./pages/overview/overview";

// Buckets
import { BrowserPage } from "./pages/buckets/browser";
import { BucketsPage } from "./pages/buckets/buckets";
import { BucketSettingsPage } from "./pages/buckets/settings";
import { SnapshotsPage } from "./pages/buckets/snapshots";
import { TablesPage } from "./pages/buckets/tables";
import { VolumesPage } from "./pages/buckets/volumes";

// Usage
import { UsagePage } from "./pages/usage/usage";

// Cluster
import { BackupsPage } from "./pages/cluster/backups";
import { BalancerPage } from "./pages/cluster/balancer";
import { ContainerPage } from "./pages/cluster/container";
import { ContainersPage } from "./pages/cluster/containers";
import { HostPage, HostsPage } from "./pages/cluster/hosts";
import { ManagersPage } from "./pages/cluster/managers";
import { NodePage } from "./pages/cluster/node";
import { NodesPage } from "./pages/cluster/nodes";
import { TasksPage } from "./pages/cluster/tasks";

// Access
import { GroupPage, GroupsPage } from "./pages/access/groups";
import { OwnKeysPage } from "./pages/access/keys";
import { PoliciesPage, PolicyPage } from "./pages/access/policies";
import { TenantPage, TenantsPage } from "./pages/access/tenants";
import { TesterPage } from "./pages/access/tester";
import { UserPage, UsersPage } from "./pages/access/users";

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
const tenantAdmins = (session: Schema["Session"]) => session.isAdmin || session.isTenantAdmin;

export const ROUTES: Route[] = [
  // Overview
  { path: "/", page: OverviewPage, allow: admins, nav: { label: "Overview", icon: icons.Gauge } },

  // Buckets
  { path: "/buckets", page: BucketsPage, nav: { label: "Buckets", icon: icons.Archive, group: "Storage" } },
  { path: "/buckets/:volume/:bucket", page: BrowserPage },
  { path: "/buckets/:volume/:bucket/settings", page: BucketSettingsPage },
  { path: "/buckets/:volume/:bucket/snapshots", page: SnapshotsPage },
  { path: "/buckets/:volume/:bucket/tables", page: TablesPage },
  { path: "/volumes", page: VolumesPage, nav: { label: "Volumes", icon: icons.Layers, group: "Storage" } },

  // Usage
  { path: "/usage", page: UsagePage, nav: { label: "Usage", icon: icons.ChartPie, group: "Storage" } },

  // Cluster
  { path: "/hosts", page: HostsPage, allow: admins, nav: { label: "Hosts", icon: icons.Server, group: "Cluster" } },
  { path: "/hosts/:name", page: HostPage, allow: admins },
  {
    path: "/nodes",
    page: NodesPage,
    allow: admins,
    nav: { label: "Datanodes", icon: icons.HardDrive, group: "Cluster" },
  },
  { path: "/nodes/:id", page: NodePage, allow: admins },
  {
    path: "/containers",
    page: ContainersPage,
    allow: admins,
    nav: { label: "Containers", icon: icons.Package, group: "Cluster" },
  },
  { path: "/containers/:id", page: ContainerPage, allow: admins },
  {
    path: "/balancer",
    page: BalancerPage,
    allow: admins,
    nav: { label: "Balancer", icon: icons.Scale, group: "Cluster" },
  },
  {
    path: "/managers",
    page: ManagersPage,
    allow: admins,
    nav: { label: "Managers", icon: icons.Network, group: "Cluster" },
  },
  {
    path: "/backups",
    page: BackupsPage,
    allow: admins,
    nav: { label: "Backups", icon: icons.DatabaseBackup, group: "Cluster" },
  },
  { path: "/tasks", page: TasksPage, allow: admins, nav: { label: "Tasks", icon: icons.ListChecks, group: "Cluster" } },

  // Access
  { path: "/users", page: UsersPage, allow: admins, nav: { label: "Users", icon: icons.User, group: "Access" } },
  { path: "/users/user", page: UserPage, allow: admins },
  {
    path: "/groups",
    page: GroupsPage,
    allow: admins,
    nav: { label: "Groups", icon: icons.UsersRound, group: "Access" },
  },
  { path: "/groups/group", page: GroupPage, allow: admins },
  {
    path: "/policies",
    page: PoliciesPage,
    allow: admins,
    nav: { label: "Policies", icon: icons.ScrollText, group: "Access" },
  },
  { path: "/policies/policy", page: PolicyPage, allow: admins },
  {
    path: "/tenants",
    page: TenantsPage,
    allow: tenantAdmins,
    nav: { label: "Tenants", icon: icons.Building2, group: "Access" },
  },
  { path: "/tenants/:tenant", page: TenantPage },
  {
    path: "/policy-tester",
    page: TesterPage,
    nav: { label: "Policy tester", icon: icons.FlaskConical, group: "Access" },
  },
  { path: "/access-keys", page: OwnKeysPage, nav: { label: "My access keys", icon: icons.KeyRound, group: "Access" } },
];
