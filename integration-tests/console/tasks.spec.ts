import { rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkPage, expect, test } from "./harness";

const racks = join(tmpdir(), `ozone-console-racks-${process.pid}`);
const writeRacks = () => writeFileSync(racks, "127.0.0.1 /one\n");

test.use({ clusterOptions: { datanodes: 3, set: [`scm.topology_table=${racks}`] } });
test.beforeAll(writeRacks);
test.afterAll(() => rmSync(racks, { force: true }));

test("a failing task comes first with its error, until it works again", async ({ page, cluster, logIn }) => {
  const listed = async () => (await cluster.json<{ tasks: { host: string }[] }>("admin", "task", "list")).tasks;
  await logIn("/");
  await page.getByRole("navigation", { name: "Main" }).getByRole("link", { name: "Tasks" }).click();
  const rows = page.getByRole("table", { name: "Background tasks" }).locator("tbody tr");
  const topology = rows.filter({ hasText: "topology refresh" });
  await expect(topology).toContainText("Idle");
  await expect(async () => expect(await rows.count()).toBe((await listed()).length)).toPass({ timeout: 60_000 });

  rmSync(racks);
  await expect(rows.first()).toContainText(/topology refresh\s*Failing/);
  await expect(topology).toContainText(racks);
  await checkPage(page, "tasks");

  const search = page.getByRole("searchbox", { name: "Host name" });
  await search.fill("nowhere");
  await expect(page.getByText("No tasks")).toBeVisible();
  await search.fill((await listed())[0]?.host ?? "");
  writeRacks();
  await expect(topology).toContainText("Idle");
  await expect(topology).toContainText(racks);
});
