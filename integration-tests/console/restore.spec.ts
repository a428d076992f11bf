import { checkPage, expect, HOSTILE_NAMES, test, type Cluster, type Page } from "./harness";
import { button, callApi, chooseAction, elements, putSetting, submit } from "./harness/storage";

type Contents = Record<string, string>;

const dialog = (page: Page) => page.getByRole("dialog");
const dryRun = (page: Page) => page.getByRole("region", { name: "Dry run" });
const rows = (page: Page, table: string) => page.getByRole("table", { name: table }).locator("tbody tr");

async function write(cluster: Cluster, bucket: string, objects: Contents, user = cluster.admin) {
  for (const [key, body] of Object.entries(objects)) await cluster.s3("PUT", `${bucket}/${key}`, { body, user });
}

/** Reads all objects of a bucket over S3. */
async function contents(cluster: Cluster, bucket: string): Promise<Contents> {
  const listing = await cluster.s3("GET", bucket, { query: { "list-type": "2", "encoding-type": "url" } });
  const keys = elements(listing, "Key").map((key = "") => decodeURIComponent(key.replaceAll("+", " ")));
  const read = async (key: string) => [key, await cluster.s3("GET", `${bucket}/${key}`)] as const;
  return Object.fromEntries(await Promise.all(keys.map(read)));
}

/** Starts the restore of the open dialog once its dry run counts `changes`, and waits until it is done. */
async function restore(page: Page, changes: string, action = "Restore") {
  await expect(dryRun(page).getByText(changes, { exact: true })).toBeVisible();
  await submit(page, action);
  await expect(dialog(page).getByRole("status")).toHaveText("The restore is done.");
  await expect(dialog(page).getByText(changes, { exact: true })).toBeVisible();
}

test("everything was overwritten with the owner's key, and is restored", async ({ page, cluster, logIn }) => {
  const user = await cluster.createUser("archivist");
  const original: Contents = { "2026/report": "figures", "2026/q1/large": "0123456789".repeat(30_000) };
  for (const name of HOSTILE_NAMES) original[name] = `the text of ${name}`;
  await cluster.s3("PUT", "vault", { user });
  await write(cluster, "vault", original, user);
  const headers = { "Content-Type": "text/csv", "x-amz-meta-author": "ada", "x-amz-tagging": "class=secret" };
  await cluster.s3("PUT", "vault/2026/report", { body: "figures", headers, user });
  const describe = async () => {
    const { headers } = await cluster.s3Response("HEAD", "vault/2026/report", { user });
    const tags = await cluster.s3("GET", "vault/2026/report", { query: { tagging: "" }, user });
    return [...["ETag", "Content-Type", "x-amz-meta-author"].map((name) => headers.get(name)), elements(tags, "Value")];
  };
  const description = await describe();
  expect(description.slice(1)).toEqual(["text/csv", "ada", ["secret"]]);

  await logIn("/buckets/s3v/vault/snapshots");
  await button(page, "Set schedule").click();
  await page.getByLabel("Hourly").fill("48");
  await checkPage(page, "schedule-set");
  await submit(page, "Save");
  await expect(page.getByRole("region", { name: "Schedule" })).toContainText(/48 hourly, 7 daily, 4 weekly.*Protected/);
  // Further snapshots appear above this one if the test runs across a full hour.
  const oldest = rows(page, "Snapshots").last();
  await expect(oldest).toContainText(/^auto-.*ScheduleProtected/);
  const name = await oldest.getByRole("link").innerText();

  const keys = Object.keys(original);
  await write(cluster, "vault", Object.fromEntries(keys.map((key) => [key, "encrypted"])), user);
  for (const key of keys) await cluster.s3("DELETE", `vault/${key}`, { user });
  await cluster.s3("POST", "vault/unfinished", { query: { uploads: "" }, user });
  const [query, json] = [{ force: "true" }, { tiers: [{ intervalSeconds: 3600, keep: 1 }] }];
  const attempts = [
    await callApi(cluster, "DELETE", "s3v/buckets/vault/snapshots", { query: { name }, user }),
    await callApi(cluster, "PUT", "s3v/buckets/vault/snapshot-schedule", { query, json, user }),
    await callApi(cluster, "DELETE", "s3v/buckets/vault/snapshot-schedule", { query, user }),
    await cluster.s3Response("PUT", `vault/.snapshot/${name}/2026/report`, { body: "encrypted", user }),
    await callApi(cluster, "DELETE", "s3v/buckets/vault", { user }),
    await cluster.s3Response("DELETE", "vault", { user }),
  ];
  expect(attempts.map(({ status }) => status)).toEqual([403, 403, 403, 400, 403, 403]);
  // The console aborts a bucket's uploads only if that lets it delete the bucket.
  expect(elements(await cluster.s3("GET", "vault", { query: { uploads: "" } }), "Key")).toEqual(["unfinished"]);
  const damaged = { "2026/report": "encrypted", "pay-me": "or else" };
  await write(cluster, "vault", damaged, user);

  await logIn("/buckets/s3v/vault/snapshots", user);
  await expect(button(page, `Delete ${name}`)).toBeDisabled();
  await expect(page.getByRole("region", { name: "Schedule" })).toContainText("Protected");
  await expect(button(page, "Change schedule")).toHaveCount(0);
  await expect(oldest.locator("[data-label='Deleting frees']")).toHaveText("879 KiB");

  await logIn("/buckets/s3v/vault/snapshots");
  await page.getByRole("link", { name }).click();
  await expect(rows(page, "Objects")).toHaveCount(HOSTILE_NAMES.length + 1);
  await checkPage(page, "snapshot-browser");
  await button(page, "Restore this bucket").click();
  await expect(rows(page, "Planned changes")).toHaveCount(keys.length + 1);
  await expect(rows(page, "Planned changes").filter({ hasText: "pay-me" })).toHaveText("pay-meDelete");
  await expect(dryRun(page)).toContainText(HOSTILE_NAMES[0] ?? "");
  await checkPage(page, "restore-dry-run");
  expect(await contents(cluster, "vault")).toEqual(damaged);
  await restore(page, "7 created, 1 replaced, 1 deleted");
  await checkPage(page, "restore-done");
  expect(await contents(cluster, "vault")).toEqual(original);
  expect(await describe()).toEqual(description);

  await submit(page, "Done");
  await page.getByRole("link", { name: "Snapshots" }).click();
  await expect(rows(page, "Restores")).toHaveText([/^The whole bucketauto-.*Done9/]);
  const undoSnapshot = rows(page, "Snapshots").filter({ hasText: "Before a restore" });
  await expect(undoSnapshot).toHaveCount(1);
  await undoSnapshot.getByRole("button", { name: /^Delete/ }).click();
  await expect(dialog(page)).toContainText("can then no longer be undone");
  await submit(page, "Cancel");
  await checkPage(page, "snapshots-scheduled");
  await page.getByRole("button", { name: /^Details of restore/ }).click();
  await submit(page, "Undo");
  await expect(dryRun(page)).toContainText(/The state before restore \d+/);
  await checkPage(page, "restore-undo");
  await restore(page, "1 created, 1 replaced, 7 deleted", "Undo restore");
  expect(await contents(cluster, "vault")).toEqual(damaged);
});

test("a key, a prefix and a folder are restored, in place or to another path", async ({ page, cluster, logIn }) => {
  await cluster.s3("PUT", "parts");
  await write(cluster, "parts", { one: "old", other: "old", "logs/a1": "old", "logs/b1": "old" });
  await cluster.ozone("sh", "snapshot", "create", "/s3v/parts", "monday");
  const expected: Contents = { one: "new", other: "new", "logs/a1": "new", "logs/a2": "new", "logs/b1": "new" };
  await write(cluster, "parts", expected);
  const check = async (changes: Contents) => {
    expect(await contents(cluster, "parts")).toEqual(Object.assign(expected, changes));
    await submit(page, "Done");
  };

  await logIn("/buckets/s3v/parts?prefix=.snapshot/monday/");
  await chooseAction(page, ".snapshot/monday/one", "Restore");
  await restore(page, "1 replaced");
  await check({ one: "old" });
  await button(page, "one").click();
  await submit(page, "Restore");
  await expect(dryRun(page)).toContainText("There is nothing to restore");
  await expect(dialog(page).last().getByRole("button", { name: "Restore" })).toBeDisabled();

  await page.goto("/buckets/s3v/parts?prefix=.snapshot/monday/logs/&search=a");
  await button(page, "Restore this prefix").click();
  await expect(dryRun(page)).toContainText("1 replaced, 1 deleted");
  await page.getByLabel("Keep new objects").check();
  await restore(page, "1 replaced");
  await check({ "logs/a1": "old" });

  await page.getByRole("searchbox").clear();
  await button(page, "Restore this folder").click();
  await page.getByLabel("Restore to another path").fill("/copy");
  await expect(dryRun(page).getByRole("alert")).toContainText("leading slash");
  await expect(dialog(page).getByRole("button", { name: "Restore" })).toBeDisabled();
  await page.getByLabel("Restore to another path").fill("copy/");
  await restore(page, "2 created");
  await check({ "copy/a1": "old", "copy/b1": "old" });

  await write(cluster, "parts", { "copy/a1": "edited" });
  await button(page, "Restore this folder").click();
  await page.getByLabel("Restore to another path").fill("copy/");
  await expect(dryRun(page).getByRole("alert")).toContainText("copy/");
  await page.getByLabel("Replace what that path contains").check();
  await restore(page, "1 replaced");
  await submit(page, "Undo");
  await restore(page, "1 replaced", "Undo restore");
  await check({ "copy/a1": "edited" });

  await cluster.s3("PUT", "parts-elsewhere");
  await button(page, "Restore this folder").click();
  await page.getByLabel("Restore to another bucket").fill("/s3v/parts-elsewhere");
  await restore(page, "2 created");
  await expect(dialog(page)).toContainText("monday in /s3v/parts");
  expect(await contents(cluster, "parts-elsewhere")).toEqual({ "logs/a1": "old", "logs/b1": "old" });
  await submit(page, "Undo");
  await restore(page, "2 deleted", "Undo restore");
  expect(await contents(cluster, "parts-elsewhere")).toEqual({});
});

test.describe("in another time zone", () => {
  test.use({ timezoneId: "Asia/Tokyo" });

  test("a versioned bucket is restored as of a time, without a snapshot", async ({ page, cluster, logIn }) => {
    await cluster.s3("PUT", "rewound");
    const versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    await putSetting(cluster, "rewound", "versioning", versioning);
    const original = { edited: "old", removed: "old" };
    await write(cluster, "rewound", original);
    // The time that the browser displays for the last object must include it, although it lacks the milliseconds.
    const modified = elements(await cluster.s3("GET", "rewound"), "LastModified").map((it = "") => Date.parse(it));
    const time = Math.floor(Math.max(...modified) / 1000) * 1000;
    await expect.poll(() => Date.now()).toBeGreaterThan(time + 1000);
    await write(cluster, "rewound", { edited: "new", added: "new" });
    await cluster.s3("DELETE", "rewound/removed");
    const versions = async () => elements(await cluster.s3("GET", "rewound", { query: { versions: "" } }), "VersionId");
    const before = await versions();

    await logIn("/buckets/s3v/rewound");
    await button(page, "Restore as of a time").click();
    const inTokyo = new Date(time + 9 * 3_600_000).toISOString().slice(0, 19);
    // The browser's form of a time omits zero seconds.
    await dialog(page).getByLabel("Time").fill(inTokyo.replace(/:00$/, ""));
    await expect(dryRun(page)).toContainText(new RegExp(`Versions as of .*, ${inTokyo.slice(11)} GMT\\+9`));
    await checkPage(page, "restore-as-of");
    await restore(page, "1 created, 1 replaced, 1 deleted");
    expect(await contents(cluster, "rewound")).toEqual(original);
    const after = await versions();
    expect(after).toEqual(expect.arrayContaining(before));
    expect(after).toHaveLength(before.length + 3);
  });
});

test("a listed time selects its snapshot, and only confirmed changes are made", async ({ page, cluster, logIn }) => {
  await cluster.s3("PUT", "confirmed");
  await write(cluster, "confirmed", { edited: "old", listed: "old" });
  await cluster.ozone("sh", "snapshot", "create", "/s3v/confirmed", "noon");
  await write(cluster, "confirmed", { edited: "new", listed: "new" });
  await logIn("/buckets/s3v/confirmed/snapshots");
  const created = (await rows(page, "Snapshots").locator("time").getAttribute("datetime")) ?? "";
  await button(page, "Restore as of a time").click();
  await dialog(page).getByLabel("Time").fill(created.slice(0, 19).replace(/:00$/, ""));
  await expect(dryRun(page)).toContainText(/Fromnoon .*2 replaced/);

  await write(cluster, "confirmed", { edited: "newer", unlisted: "newer" });
  await submit(page, "Restore");
  await expect(dialog(page).getByRole("status")).toContainText("has ended, but has skipped 2 changes");
  await expect(rows(page, "Skipped changes")).toHaveText([/^editedReplace/, /^unlistedDelete/]);
  expect(await contents(cluster, "confirmed")).toEqual({ edited: "newer", listed: "old", unlisted: "newer" });

  await cluster.ozone("sh", "snapshot", "delete", "/s3v/confirmed", "noon");
  await page.goto("/buckets/s3v/confirmed?prefix=.snapshot/noon/");
  await expect(page.getByRole("alert")).toContainText("has no snapshot");
  await expect(button(page, "Restore this bucket")).toHaveCount(0);
});

test("a dry run names the erased versions and the end of the history", async ({ page, cluster, logIn }) => {
  const nextSecond = async () => {
    const now = new Date();
    await expect.poll(() => Date.now()).toBeGreaterThan(now.getTime() + 1000);
    return now.toISOString().slice(0, 19).replace(/:00$/, "");
  };
  await cluster.s3("PUT", "erased");
  await cluster.ozone("sh", "snapshot", "create", "/s3v/erased", "empty");
  const early = await nextSecond();
  await cluster.ozone("sh", "bucket", "update", "/s3v/erased", "--versioning", "enabled");
  const { headers } = await cluster.s3Response("PUT", "erased/contract", { body: "signed" });
  const signed = await nextSecond();
  await write(cluster, "erased", { contract: "amended" });
  await cluster.s3("DELETE", "erased/contract", { query: { versionId: headers.get("x-amz-version-id") ?? "" } });

  await logIn("/buckets/s3v/erased");
  await button(page, "Restore as of a time").click();
  await dialog(page).getByLabel("Time").fill(signed);
  await expect(rows(page, "Changes to skip")).toHaveText([/^contract.*erased/]);
  await expect(dryRun(page)).not.toContainText("nothing differs");
  await checkPage(page, "restore-erased");
  await dialog(page).getByLabel("Time").fill(early);
  await expect(dryRun(page)).toContainText(/Fromempty .*The versions do not reach the requested time/);
});

test("a restore names what it refuses and what it skips", async ({ page, cluster, logIn }) => {
  const user = await cluster.createUser("clerk");
  await cluster.s3("PUT", "guarded", { user });
  await write(cluster, "guarded", { free: "old", "sealed/a": "old", "sealed/b": "old" }, user);
  await cluster.ozone("sh", "snapshot", "create", "/s3v/guarded", "first");
  await cluster.s3("DELETE", "guarded/free");
  await write(cluster, "guarded", { "sealed/a": "new", "sealed/b": "new" }, user);
  await cluster.ozone("sh", "bucket", "setquota", "/s3v/guarded", "--namespace-quota", "2");

  await logIn("/buckets/s3v/guarded/snapshots", user);
  await button(page, "Restore as of a time").click();
  await dialog(page).getByLabel("Time").fill("2020-01-01T00:00");
  await expect(dryRun(page).getByRole("alert")).toContainText("first");
  await submit(page, "Cancel");
  await button(page, "Restore first").click();
  await expect(dryRun(page).getByRole("alert")).toContainText(/The restore is not possible.*quota/);
  await expect(dialog(page).getByRole("button", { name: "Restore" })).toBeDisabled();
  await checkPage(page, "restore-refused");
  await submit(page, "Cancel");

  await cluster.ozone("sh", "bucket", "clrquota", "/s3v/guarded", "--namespace-quota");
  const deny = { Effect: "Deny", Principal: "*", Action: "s3:PutObject", Resource: "arn:aws:s3:::guarded/sealed/*" };
  await putSetting(cluster, "guarded", "policy", JSON.stringify({ Statement: [deny] }));
  await button(page, "Restore first").click();
  await submit(page, "Restore");
  await expect(dialog(page).getByRole("status")).toContainText("has ended, but has skipped 2 changes");
  await expect(rows(page, "Skipped changes")).toHaveText([/^sealed\/aReplace.*clerk/, /^sealed\/bReplace.*clerk/]);
  await checkPage(page, "restore-incomplete");
  expect(await contents(cluster, "guarded")).toEqual({ free: "old", "sealed/a": "new", "sealed/b": "new" });
});

test("a renamed directory is moved back", async ({ page, cluster, logIn }) => {
  await cluster.ozone("sh", "bucket", "create", "/s3v/tree", "--layout", "FILE_SYSTEM_OPTIMIZED");
  await write(cluster, "tree", { "home/docs/a": "text" });
  await cluster.ozone("sh", "snapshot", "create", "/s3v/tree", "tidy");
  await cluster.ozone("sh", "key", "rename", "/s3v/tree", "home/docs", "home/moved");

  await logIn("/buckets/s3v/tree?prefix=.snapshot/tidy/");
  await chooseAction(page, ".snapshot/tidy/home/", "Restore");
  await expect(rows(page, "Planned changes")).toHaveText(["home/moved/ → home/docs/Rename"]);
  await restore(page, "1 renamed");
  expect(await cluster.s3("GET", "tree/home/docs/a")).toBe("text");
});

test("a restore that has not ended is cancelled", async ({ page, cluster, logIn }) => {
  await cluster.s3("PUT", "queued");
  await cluster.ozone("freon", "ommg", "-v", "s3v", "-b", "queued", "-n", "1500", "-t", "64");
  await cluster.ozone("sh", "snapshot", "create", "/s3v/queued", "full");
  await logIn("/buckets/s3v/queued/snapshots");
  await button(page, "Restore full").click();
  await page.getByLabel("Restore to another path").fill("wanted/");
  await expect(dryRun(page)).toContainText(/Changes1,500 created.*And 1,400 more changes/s);

  // A bucket runs one restore at a time, so these 1.5 million changes come first.
  const earlier = [];
  for (let round = 0; round < 10; round++) {
    const paths = Array.from({ length: 100 }, (_, index) => ({ path: "", to: `copy/${round}/${index}/` }));
    const response = await callApi(cluster, "POST", "s3v/buckets/queued/restores", {
      json: { snapshot: "full", paths },
    });
    expect(response.status).toBe(202);
    earlier.push(((await response.json()) as { id: string }).id);
  }
  await submit(page, "Restore");
  await expect(dialog(page).getByRole("status")).toContainText("It has changed nothing yet.");
  await checkPage(page, "restore-progress");
  await submit(page, "Cancel restore");
  await expect(dialog(page).getByRole("status")).toContainText("The restore was cancelled.");
  await expect(button(page, "Undo")).toHaveCount(0);
  for (const id of earlier.reverse()) await cluster.ozone("sh", "snapshot", "restores", "cancel", "/s3v/queued", id);
  expect(elements(await cluster.s3("GET", "queued", { query: { prefix: "wanted/" } }), "Key")).toEqual([]);
});

test("a bucket inherits its volume's schedule, and shortening needs consent", async ({ page, cluster, logIn }) => {
  await cluster.ozone("sh", "volume", "create", "/timed");
  await cluster.ozone("sh", "bucket", "create", "/timed/data");
  const stored = (path: string) => cluster.ozone("sh", "snapshot", "schedule", "show", path);
  await logIn("/volumes");
  await chooseAction(page, "timed", "Snapshot schedule");
  await submit(page, "Set default");
  await page.getByLabel("Weekly").clear();
  await submit(page, "Save");
  await expect(dialog(page)).toHaveText([/24 hourly, 7 dailyProtectionProtected/]);
  await checkPage(page, "volume-schedule");

  await page.goto("/buckets/timed/data/snapshots");
  const card = page.getByRole("region", { name: "Schedule" });
  await expect(card).toContainText(/24 hourly, 7 daily.*Inherited from the volume timed.*:00:00 UTC/);
  const tiers = ["--daily", "30", "--every", "15m", "--keep", "8"];
  await cluster.ozone("sh", "snapshot", "schedule", "set", "/timed/data", ...tiers, "--yes");
  const long = await stored("/timed/data");
  await button(page, "Change schedule").click();
  await expect(page.getByLabel("Every 15 min")).toHaveValue("8");
  await page.getByLabel("Daily").fill("1000");
  await submit(page, "Save");
  await expect(page.getByRole("alert")).toContainText("the maximum is 1000");
  await page.getByLabel("Daily").fill("29");
  await submit(page, "Save");
  await expect(page.getByRole("dialog", { name: "Shorten the schedule?" })).toBeVisible();
  await checkPage(page, "schedule-shorten");
  expect(await stored("/timed/data")).toBe(long);
  await submit(page, "Shorten schedule");
  await expect(dialog(page)).toHaveCount(0);
  await expect(card).toContainText("8 every 15 min, 29 daily");
  expect(await stored("/timed/data")).toContain("29");

  await button(page, "Remove schedule").click();
  await expect(dialog(page)).toContainText("It keeps 24 hourly, 7 daily");
  await submit(page, "Remove schedule");
  await expect(card).toContainText("Inherited from the volume timed");

  await button(page, "Exempt bucket").click();
  await expect(dialog(page)).toContainText("The existing ones are deleted");
  await dialog(page).getByRole("button", { name: "Exempt bucket" }).click();
  await expect(card).toContainText("An admin has exempted this bucket");
  expect(await stored("/timed/data")).toContain("exempt");
  await button(page, "End exemption").click();
  await dialog(page).getByRole("button", { name: "End exemption" }).click();
  await expect(card).toContainText("Inherited from the volume timed");
  await page.goto("/volumes");
  await chooseAction(page, "timed", "Snapshot schedule");
  await submit(page, "Remove default");
  await submit(page, "Remove default");
  await expect(dialog(page)).toHaveText([/No default/]);
});
