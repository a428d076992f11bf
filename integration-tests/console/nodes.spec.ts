// Datanodes, containers, managers and the balancer, compared with `ozone admin`.

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkPage, expect, HOSTILE_NAMES, test as base, type Cluster, type Page } from "./harness";
import { callApi } from "./harness/api";

interface Datanode {
  id: string;
  hostName: string;
  port: number;
  opState: string;
  version: string;
  volumes: { path: string }[];
}

interface Container {
  containerID: number;
  members: string[];
  numberOfBlocks: number;
}

const test = base.extend<object, { topology: string }>({
  topology: [
    // eslint-disable-next-line no-empty-pattern
    async ({}, use) => {
      const directory = mkdtempSync(join(tmpdir(), "ozone-topology-"));
      writeFileSync(join(directory, "table"), "");
      await use(join(directory, "table"));
      rmSync(directory, { recursive: true });
    },
    { scope: "worker" },
  ],
  clusterOptions: [
    ({ topology }, use) => use({ datanodes: 4, set: ["scm.balancer=false", `scm.topology_table=${topology}`] }),
    { scope: "worker" },
  ],
});
test.describe.configure({ mode: "serial" });

async function datanodes(cluster: Cluster) {
  const nodes = await cluster.json<Datanode[]>("admin", "datanode", "list");
  return nodes.map((node) => ({ ...node, address: `${node.hostName}:${node.port}` }));
}

/** The container with the most blocks, and its datanodes. */
async function busiest(cluster: Cluster) {
  const containers = await cluster.json<Container[]>("admin", "container", "list", "--all");
  const [container] = containers.sort((a, b) => b.numberOfBlocks - a.numberOfBlocks);
  const members = (await datanodes(cluster)).filter(({ id }) => container?.members.includes(id));
  const [first, second] = members;
  if (!container || !first || !second) throw new Error("no container has two members");
  return { id: container.containerID, members, first, second };
}

const stateOf = async (cluster: Cluster, id: string) => (await datanodes(cluster)).find((it) => it.id === id)?.opState;
const click = (page: Page, name: string) => page.getByRole("button", { name, exact: true }).last().click();
const rows = (page: Page, name: string) => page.getByRole("table", { name }).locator("tbody tr");

test.beforeAll(async ({ cluster, topology }) => {
  const nodes = await datanodes(cluster);
  writeFileSync(topology, nodes.map(({ id }, index) => `${id} /rack-${index % 2}\n`).join(""));
  await cluster.s3("PUT", "stored");
  for (const name of HOSTILE_NAMES) await cluster.s3("PUT", `stored/${name}`, { body: "x".repeat(100_000) });
});

test("the balancer is planned, started and stopped", async ({ page, cluster, logIn }) => {
  const status = () => cluster.json<{ running: boolean; threshold: number }>("admin", "containerbalancer", "status");
  await logIn("/balancer");
  await page.getByLabel("Threshold").fill("25");
  await click(page, "Show plan");
  await expect(page.getByRole("region", { name: "Planned moves" })).toContainText("Nothing to move");
  await click(page, "Start balancer");
  await expect(page.getByRole("dialog")).toContainText("25 percentage points");
  expect((await status()).running).toBe(false);
  await click(page, "Start balancer");
  await expect(page.getByText("Running", { exact: true })).toBeVisible();
  expect(await status()).toMatchObject({ running: true, threshold: 0.25 });
  await checkPage(page, "balancer");
  await click(page, "Stop balancer");
  await click(page, "Stop balancer");
  await expect(page.getByText("Stopped", { exact: true })).toBeVisible();
  expect((await status()).running).toBe(false);
});

test("maintenance shows the safety check, and ends with a return to service", async ({ page, cluster, logIn }) => {
  const { first: node } = await busiest(cluster);
  await logIn(`/nodes/${node.id}`);
  await expect(rows(page, "Disks")).toContainText(node.volumes.map(({ path }) => `${path}Healthy`));
  await click(page, "Start maintenance");
  await expect(cluster.ozone("admin", "datanode", "ok-to-stop", node.hostName)).rejects.toThrow("not safe");
  await expect(page.getByRole("dialog")).toContainText(/not safe to stop the whole host.*OM voters/);
  await checkPage(page, "maintenance");
  await click(page, "Start maintenance");
  await expect(page.getByText("You can stop this datanode now")).toBeVisible();
  expect(await stateOf(cluster, node.id)).toBe("IN_MAINTENANCE");
  const end = Date.parse(
    (await page.getByRole("region", { name: "Details" }).locator("time").getAttribute("datetime")) ?? "",
  );
  expect(Math.round((end - Date.now()) / 3600_000)).toBe(4);
  await click(page, "Return to service");
  await click(page, "Return to service");
  await expect.poll(() => stateOf(cluster, node.id)).toBe("IN_SERVICE");
});

test("bad requests change nothing", async ({ cluster }) => {
  const { first: node } = await busiest(cluster);
  const maintenance = (maintenanceSeconds: number) => ({ state: "ENTERING_MAINTENANCE", maintenanceSeconds });
  for (const [request, body, status] of [
    [`PUT /nodes/${node.id}/state`, maintenance(0), 400],
    [`PUT /nodes/${node.id}/state`, maintenance(365 * 86400 + 1), 400],
    [`PUT /nodes/${node.id}/state`, { ...maintenance(60), state: "DECOMMISSIONING" }, 400],
    [`PUT /nodes/${node.address}/state`, maintenance(60), 400],
    [`PUT /nodes/${crypto.randomUUID()}/state`, maintenance(60), 404],
    ["PUT /balancer", { running: true, threshold: 10 }, 400],
    ["GET /containers/0", undefined, 400],
    ["GET /containers/999999/keys", undefined, 404],
  ] as const) {
    expect((await callApi(cluster, cluster.admin, request, body)).status, request).toBe(status);
  }
  expect(await stateOf(cluster, node.id)).toBe("IN_SERVICE");
});

test("datanodes are grouped by rack, and managers are listed", async ({ page, cluster, logIn }) => {
  const nodes = await datanodes(cluster);
  await logIn("/nodes");
  for (const [index, node] of nodes.entries()) {
    const row = rows(page, `Datanodes in /rack-${index % 2}`).filter({ hasText: node.address });
    await expect(row.getByRole("cell")).toContainText(["Healthy", node.version]);
  }
  await expect(page.getByRole("group", { name: "In service" })).toContainText("4of 4 datanodes");
  await checkPage(page, "nodes");
  await page.getByLabel("Filter datanodes").fill("rack-1");
  await expect(rows(page, "Datanodes in")).toHaveCount(2);

  await page.getByRole("link", { name: "Managers" }).click();
  for (const [role, title] of Object.entries({ om: "Ozone Manager", scm: "Storage Container Manager" })) {
    await expect(rows(page, title)).toContainText([`${cluster.role(role).address}LeaderHealthy`]);
  }
  await checkPage(page, "managers");
});

test("a blocked decommission says why, and damage leads to the keys", async ({ page, cluster, logIn }) => {
  const { id, members, first: leaving, second: victim } = await busiest(cluster);
  await cluster.ozone("admin", "replicationmanager", "stop");
  await logIn(`/nodes/${leaving.id}`);
  await click(page, "Decommission");
  await expect(page.getByRole("dialog")).toContainText("This leaves 3 datanodes in service");
  await checkPage(page, "decommission");
  expect(await stateOf(cluster, leaving.id)).toBe("IN_SERVICE");
  await click(page, "Decommission");
  await expect(page.getByRole("region", { name: "Decommission in progress" })).toContainText("without your action");
  await checkPage(page, "node");
  await cluster.ozone("admin", "replicationmanager", "start");
  await expect(page.getByText(`ozone admin datanode remove ${leaving.id}`)).toBeVisible();
  expect(await stateOf(cluster, leaving.id)).toBe("DECOMMISSIONED");
  await page.goto(`/nodes/${victim.id}`);
  await click(page, "Decommission");
  await expect(page.getByRole("dialog")).toContainText("The other datanodes cannot replace this one");
  await expect(page.getByRole("dialog").getByRole("button", { name: "Decommission" })).toBeDisabled();
  const change = (body: object) => callApi(cluster, cluster.admin, `PUT /nodes/${victim.id}/state`, body);
  expect((await change({ state: "DECOMMISSIONING" })).status).toBe(409);
  expect(await stateOf(cluster, victim.id)).toBe("IN_SERVICE");
  await page.getByLabel("Decommission it anyway").check();
  await click(page, "Decommission");
  await expect.poll(() => stateOf(cluster, victim.id)).toBe("DECOMMISSIONING");
  expect((await change({ state: "IN_SERVICE" })).status).toBe(200);

  await cluster.kill(cluster.roles.find(({ address }) => address === victim.address)?.role ?? victim.address);
  await page.goto(`/nodes/${victim.id}`);
  await expect(page.getByText("These figures are from its last heartbeat")).toBeVisible();
  await page.getByRole("link", { name: "Containers" }).click();
  const problem = rows(page, "Least healthy").filter({ has: page.getByRole("link", { name: `#${id}`, exact: true }) });
  await expect(problem).toContainText("Under replicated");
  await expect(async () => {
    const { stats } = await cluster.json<{ stats: Record<string, number> }>("admin", "container", "report");
    const figure = page.getByRole("group", { name: "Under-replicated" }).locator(".stat-value");
    expect(await figure.textContent()).toBe(String(stats.UNDER_REPLICATED));
  }).toPass({ timeout: 20_000 });
  await checkPage(page, "containers");

  let searches = 0;
  page.on("request", (request) => (searches += Number(request.url().includes("/keys"))));
  await problem.getByRole("link").click();
  for (const { address } of members.slice(1))
    await expect(page.getByRole("table", { name: "Replicas" })).toContainText(address);
  expect(searches).toBe(0);
  await click(page, "Find keys");
  const keys = await cluster.json<{ key: string }[]>("admin", "container", "keys", String(id));
  expect(keys.length).toBeGreaterThan(0);
  await expect(page.getByRole("region", { name: "Keys in" })).toContainText(`Search complete: ${keys.length} key`);
  const shown = keys.map(({ key }) => `/s3v/stored/${key.replace("\n", "\\n").replace("\u202E", "\\u202E")}`);
  await expect(rows(page, "Keys in").locator("td.title")).toHaveText(shown);
  await checkPage(page, "container");
});
