// The pages for hosts and backups, compared with `ozone admin`.

import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkPage, expect, test as base, type Page } from "./harness";
import { callApi } from "./harness/api";

const test = base.extend<object, { directory: string }>({
  directory: [
    // eslint-disable-next-line no-empty-pattern
    async ({}, use) => {
      const directory = mkdtempSync(join(tmpdir(), "ozone-backups-"));
      await use(directory);
      rmSync(directory, { recursive: true });
    },
    { scope: "worker" },
  ],
  clusterOptions: [
    ({ directory }, use) =>
      use({ datanodes: 3, set: [`backup.target=${directory}/target`, `backup.key_file=${directory}/key`] }),
    { scope: "worker" },
  ],
});

const rows = (page: Page, name: string) => page.getByRole("table", { name, exact: true }).locator("tbody tr");
const click = (page: Page, name: string) => page.getByRole("button", { name, exact: true }).last().click();

test("the backups page shows the error, and then the backup and its pin", async ({
  page,
  cluster,
  logIn,
  directory,
}) => {
  await logIn("/backups");
  const failure = page.getByText("The last attempt failed, and will be repeated");
  await expect(failure).toBeVisible();
  await expect(page.getByRole("region", { name: "Schedule" })).toContainText("None yet");

  mkdirSync(join(directory, "target"));
  await cluster.ozone("admin", "backup", "keygen", join(directory, "key"));
  await expect(rows(page, "Backups")).toContainText(["Complete"]);
  const [{ id }] = await cluster.json<[{ id: string }]>("admin", "backup", "list", join(directory, "target"));
  for (const table of ["Backups", "Pins"]) await expect(rows(page, table)).toContainText([id]);
  await expect(failure).toBeHidden();
  await checkPage(page, "backups");
});

test("a host is drained only with consent, and shows its dead gateway", async ({ page, cluster, logIn }) => {
  await cluster.ozone("freon", "ockg", "--inline=never", "--size=64KiB", "-n", "2");
  const operations = async () =>
    (await cluster.json<{ opState: string }[]>("admin", "datanode", "list")).map(({ opState }) => opState);
  await logIn("/hosts");
  await expect(rows(page, "Hosts")).toContainText([/Up.*Datanode × 3.*S3 gateway/]);
  await checkPage(page, "hosts");
  const name = await rows(page, "Hosts").getByRole("link").innerText();
  await rows(page, "Hosts").getByRole("link").click();
  await expect(rows(page, "Disks")).toHaveCount(3);
  await expect(page.getByRole("region", { name: "Certificates" })).toContainText("s3g");

  for (const [request, status] of [
    [`PUT /hosts/${name}/drain`, 409],
    ["PUT /hosts/unknown/drain", 404],
  ] as const) {
    expect((await callApi(cluster, cluster.admin, request, { draining: true })).status, request).toBe(status);
  }
  await click(page, "Drain");
  await expect(page.getByRole("dialog").getByRole("button", { name: "Drain" })).toBeDisabled();
  await page.getByLabel("Drain it anyway").check();
  await checkPage(page, "host-drain");
  expect(await operations()).toEqual(Array(3).fill("IN_SERVICE"));
  await click(page, "Drain");
  await expect.poll(operations).toEqual(Array(3).fill("DECOMMISSIONING"));
  await click(page, "Return to service");
  await click(page, "Return to service");
  await expect.poll(operations).toEqual(Array(3).fill("IN_SERVICE"));
  await click(page, "Remove");
  await expect(page.getByRole("dialog")).toContainText(`ozone admin host remove ${name}`);
  await click(page, "Close");

  await cluster.kill("s3g");
  await expect(rows(page, "Roles").filter({ hasText: "S3 gateway" })).toContainText("Down");
  await checkPage(page, "host");
  await page.getByRole("link", { name: "Overview" }).click();
  await expect(page.getByRole("list", { name: "Problems" })).toContainText(`the S3 gateway on ${name}`);
});
