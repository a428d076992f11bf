import { randomUUID } from "node:crypto";
import { chownSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkPage, expect, HOSTILE_NAMES, test, type Cluster, type Page } from "./harness";

const TOKEN_FILE = join(tmpdir(), `ozone-metrics-${randomUUID()}.token`);
test.use({ clusterOptions: { datanodes: 3, set: [`om.metrics_token_file=${TOKEN_FILE}`] } });
test.afterAll(() => {
  rmSync(TOKEN_FILE, { force: true });
});

const KIB = 1024;
const MIB = 1024 * KIB;
const FILES: Record<string, number> = {
  "video/raw/a": 3 * MIB,
  "video/b": MIB,
  "models/m": 2 * MIB,
  "logs/2026/1": 0,
  "logs/2026/2": KIB,
  "logs/2026/3": KIB,
  "logs/2026/4": 510 * KIB,
  "logs/index": 512 * KIB,
  readme: MIB,
};

async function fill(cluster: Cluster, bucket: string, files: Record<string, number>) {
  const put = ([key, size]: [string, number]) => cluster.s3("PUT", `${bucket}/${key}`, { body: new Uint8Array(size) });
  await Promise.all(Object.entries(files).map(put));
}

async function expectRows(page: Page, table: string, expected: string[]) {
  const rows = page.getByRole("table", { name: table, exact: true }).locator("tbody tr");
  const texts = () => rows.evaluateAll((all) => all.map((row) => [...row.children].map((cell) => cell.textContent)));
  await expect.poll(async () => (await texts()).map((cells) => cells.join(" | "))).toEqual(expected);
}

const tile = (page: Page, name: string) => page.getByRole("group", { name: "Treemap", exact: true }).getByLabel(name);

for (const [bucket, layout] of Object.entries({ "usage-obs": "OBJECT_STORE", "usage-fso": "FILE_SYSTEM_OPTIMIZED" })) {
  test(`the figures of a bucket with layout ${layout} follow its keys`, async ({ page, cluster, logIn }) => {
    await cluster.ozone("sh", "bucket", "create", `/s3v/${bucket}`, `--layout=${layout}`);
    await fill(cluster, bucket, FILES);
    await logIn("/usage");
    await page.getByRole("table", { name: "Contents" }).getByRole("link", { name: "s3v", exact: true }).click();
    await page.getByRole("table", { name: "Contents" }).getByRole("link", { name: bucket }).click();
    await expectRows(page, "Contents", [
      "video/ | 4 MiB | 2 | 50%",
      "models/ | 2 MiB | 1 | 25%",
      "logs/ | 1 MiB | 5 | 13%",
      "Files in this folder | 1 MiB | 1 | 13%",
    ]);
    await expectRows(page, "Small files", [`${bucket}/logs/2026/ | 4`, `${bucket}/logs/ | 1`]);
    await expect(page.getByRole("group", { name: "After replication" })).toContainText("24 MiB");
    const sizes = page.getByRole("table", { name: "Files by size" }).locator("td");
    await expect(sizes).toHaveText("1 0 2 0 0 0 2 4 0 0 0 0 0 0".split(" "));
    const area = (name: string) => tile(page, name).evaluate((box) => box.clientWidth * box.clientHeight);
    expect((await area("video/")) / (await area("models/"))).toBeCloseTo(2, 1);
    if (layout === "OBJECT_STORE") await checkPage(page, "usage");

    await page.getByRole("radio", { name: "By file count" }).check();
    await expect(page.getByRole("heading", { name: "Folders by file count" })).toBeVisible();
    await tile(page, "logs/").click();
    await expectRows(page, "Contents", ["2026/ | 512 KiB | 4 | 80%", "Files in this folder | 512 KiB | 1 | 20%"]);
    await tile(page, "2026/").press("Backspace");
    await expect(tile(page, "logs/")).toBeFocused();
    await page.keyboard.press("ArrowRight");
    await expect(tile(page, "video/")).toBeFocused();
    await page.keyboard.press("Enter");
    await expect(tile(page, "raw/")).toBeFocused();

    await cluster.s3("DELETE", `${bucket}/video/raw/a`);
    await fill(cluster, bucket, { "video/b": 2 * KIB, "video/new/c": 6 * KIB });
    await page.getByRole("link", { name: "Up one level" }).click();
    await expect(tile(page, "video/")).toHaveAccessibleName("video/: 8 KiB, 2 files");
  });
}

test("names stay text, and each opens its own folder", async ({ page, cluster, logIn }) => {
  const names = [...HOSTILE_NAMES, "..", ""];
  await cluster.s3("PUT", "usage-names");
  await fill(cluster, "usage-names", Object.fromEntries(names.map((name, n) => [`x/${name}/f`, (20 - n) * KIB])));
  await logIn("/usage?volume=s3v&bucket=usage-names&prefix=x/");
  const links = page.getByRole("table", { name: "Contents" }).getByRole("link");
  const shown = names.map((name) => `${name.replace("\n", "\\n").replace("\u202E", "\\u202E")}/`);
  await expect(links).toHaveText(shown);
  await checkPage(page, "usage-names");
  for (const index of names.keys()) {
    await links.nth(index).click();
    await expectRows(page, "Contents", [`Files in this folder | ${20 - index} KiB | 1 | 100%`]);
    await page.goBack();
  }
});

test("a user sees only what she may list", async ({ page, cluster, logIn }) => {
  const user = await cluster.createUser("usage-alice");
  await cluster.s3("PUT", "usage-admins");
  await fill(cluster, "usage-admins", { "secret/f": KIB });
  await logIn("/usage", user);
  await expect(page.getByText("No files here yet")).toBeVisible();

  await cluster.s3("PUT", "usage-alices", { user });
  await cluster.s3("PUT", "usage-alices/mine/f", { user, body: "12345" });
  await page.goto("/usage?volume=s3v");
  await expectRows(page, "Contents", ["usage-alices | 5 B | 1 | 100%"]);
  await expectRows(page, "Small files", ["usage-alices/mine/ | 1"]);
  await page.goto("/usage?volume=s3v&bucket=usage-admins");
  await expect(page.getByRole("alert")).toContainText("You do not have access");
});

test("the metrics of a bucket come and go with it", async ({ cluster }) => {
  const bucket = "/s3v/usage-metrics";
  const token = randomUUID();
  writeFileSync(TOKEN_FILE, token, { mode: 0o600 });
  // The cluster does not run as root.
  const { uid, gid } = statSync(cluster.variable("OZONE_DATA"));
  chownSync(TOKEN_FILE, uid, gid);
  const series = async (headers: Record<string, string> = { authorization: `Bearer ${token}` }) => {
    const text = await (await fetch(`http://${cluster.role("om").http_address}/metrics`, { headers })).text();
    const lines = text.split("\n").filter((line) => line.includes('bucket="usage-metrics"'));
    return lines.map((line) => line.replace(/\{.*\}/, "")).sort();
  };
  await cluster.ozone("sh", "bucket", "create", bucket, "--space-quota=1GiB");
  writeFileSync(join(cluster.scratch, "usage-file"), new Uint8Array(100 * KIB));
  await cluster.ozone("sh", "key", "put", `${bucket}/f`, "usage-file");
  expect(await series()).toEqual([
    "ozone_om_bucket_keys 1",
    `ozone_om_bucket_quota_bytes ${1024 * MIB}`,
    `ozone_om_bucket_used_bytes ${300 * KIB}`,
  ]);
  expect(await series({})).toEqual([]);
  await cluster.s3("DELETE", "usage-metrics/f");
  await cluster.s3("DELETE", "usage-metrics");
  expect(await series()).toEqual([]);
});
