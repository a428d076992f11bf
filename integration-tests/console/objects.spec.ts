import { randomBytes } from "node:crypto";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { checkPage, expect, HOSTILE_NAMES, test, type Cluster, type Page } from "./harness";
import { button, callApi, chooseAction, elements, md5, putSetting, submit } from "./harness/storage";

const MIB = 1 << 20;
const VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const ENCRYPTION =
  "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>" +
  "</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";

const names = (page: Page) => page.locator("tbody .entry");
const keys = async (cluster: Cluster, bucket: string) => elements(await cluster.s3("GET", bucket), "Key");
const pick = (page: Page, name: string, data: string | Buffer, mimeType = "text/plain") =>
  page.getByLabel("Files to upload").setInputFiles({ name, mimeType, buffer: Buffer.from(data) });

async function download(page: Page, label: string) {
  const started = page.waitForEvent("download");
  await page.getByRole("link", { name: label, exact: true }).click();
  const file = await started;
  return { name: file.suggestedFilename(), text: readFileSync(await file.path(), "utf8") };
}

test("folders, search, paging and deletion work in both layouts and through a link", async ({
  page,
  cluster,
  logIn,
}) => {
  await cluster.s3("PUT", "flat");
  await cluster.ozone("sh", "volume", "create", "/files");
  await cluster.ozone("sh", "bucket", "create", "/files/tree", "--layout=FILE_SYSTEM_OPTIMIZED");
  await cluster.ozone("sh", "bucket", "link", "/files/tree", "/s3v/linked");
  const local = join(cluster.scratch, "report");
  mkdirSync(join(local, "figures"), { recursive: true });
  writeFileSync(join(local, "figures", "one.csv"), "1,2");
  await logIn("/buckets");

  for (const bucket of ["flat", "linked"]) {
    const logs = Array.from({ length: 52 }, (_, index) => `logs/day-${index + 10}`);
    await Promise.all(
      [...logs, "logs/old/x", "logs.txt"].map((key) => cluster.s3("PUT", `${bucket}/${key}`, { body: "x" })),
    );
    await page.goto(`/buckets/s3v/${bucket}`);
    await button(page, "New folder").click();
    await page.getByLabel("Name", { exact: true }).fill("empty & new");
    await submit(page, "Create");
    await page.getByLabel("Folder to upload").setInputFiles(local);
    await expect(names(page)).toHaveText(["empty & new/", "logs/", "report/", "logs.txt"]);
    expect(await cluster.s3("GET", `${bucket}/report/figures/one.csv`)).toBe("1,2");

    await page.getByRole("link", { name: "logs/" }).click();
    await expect(names(page)).toHaveCount(50);
    await button(page, "Next page").click();
    await expect(names(page)).toHaveText(["old/", "day-60", "day-61"]);
    await page.getByLabel("Search by prefix").fill("day-2");
    await expect(names(page)).toHaveCount(10);
    await page.getByRole("navigation", { name: "Folder" }).getByRole("link", { name: bucket }).click();

    for (const key of ["empty & new/", "logs/"]) await page.getByLabel(`Select ${key}`, { exact: true }).check();
    await button(page, "Delete 2 selected").click();
    await expect(button(page, "Delete")).toBeDisabled();
    await page.getByLabel("Type delete to confirm").fill("delete");
    if (bucket === "flat") await checkPage(page, "objects-delete");
    await submit(page, "Delete");
    await expect(names(page)).toHaveText(["report/", "logs.txt"]);
    expect(await keys(cluster, bucket)).toEqual(["logs.txt", "report/figures/one.csv"]);
  }

  await page.goto("/buckets/files/tree?key=logs.txt");
  await button(page, "Share").click();
  await expect(page.getByText("not reachable over S3")).toBeVisible();
  const json = { key: "logs.txt", expiresInSeconds: 60 };
  const refusal = await callApi(cluster, "POST", "files/buckets/tree/object/share", { json });
  expect(await refusal.json()).toMatchObject({ code: "NOT_REACHABLE_OVER_S3" });
});

test("uploads look like S3's, ask before overwriting, and can be cancelled and retried", async ({
  page,
  cluster,
  logIn,
}) => {
  await cluster.s3("PUT", "inbox");
  await putSetting(cluster, "inbox", "encryption", ENCRYPTION);
  await cluster.s3("PUT", "inbox/by-s3.txt", { body: "first", headers: { "Content-Type": "text/plain" } });
  const describe = async (key: string) => {
    const { headers } = await cluster.s3Response("HEAD", `inbox/${key}`, {
      headers: { "x-amz-checksum-mode": "ENABLED" },
    });
    return Object.fromEntries([...headers].filter(([name]) => !/date|modified|request-id|id-2/.test(name)));
  };
  await logIn("/buckets/s3v/inbox");
  const dataTransfer = await page.evaluateHandle(() => {
    const data = new DataTransfer();
    data.items.add(new File(["first"], "notes.txt", { type: "text/plain" }));
    return data;
  });
  await page.getByRole("table").dispatchEvent("drop", { dataTransfer });
  await expect(names(page)).toHaveText(["by-s3.txt", "notes.txt"]);
  expect(await describe("notes.txt")).toEqual(await describe("by-s3.txt"));

  await pick(page, "notes.txt", "second");
  await expect(page.getByRole("dialog", { name: "Overwrite 1 object?" })).toBeVisible();
  await checkPage(page, "objects-overwrite");
  expect(await cluster.s3("GET", "inbox/notes.txt")).toBe("first");
  await submit(page, "Overwrite");
  await expect(page.getByText("2 of 2 files uploaded")).toBeVisible();
  expect(await cluster.s3("GET", "inbox/notes.txt")).toBe("second");

  const film = randomBytes(17 * MIB);
  const file = join(cluster.scratch, "film.mp4");
  writeFileSync(file, film);
  const openUploads = async () => elements(await cluster.s3("GET", "inbox", { query: { uploads: "" } }), "Key");
  const secondPart = /uploads\/part.*number=2/;
  await page.route(secondPart, () => undefined);
  await page.getByLabel("Files to upload").setInputFiles(file);
  await expect(page.getByText("16 MiB of 17 MiB")).toBeVisible();
  await checkPage(page, "objects-uploading");
  expect(await openUploads()).toEqual(["film.mp4"]);
  await button(page, "Cancel film.mp4").click();
  await expect.poll(openUploads).toEqual([]);

  await page.route(secondPart, (route) => route.fulfill({ status: 502, body: "a proxy failed" }));
  await button(page, "Retry film.mp4").click();
  await expect(page.getByRole("alert")).toContainText("502");
  expect(await keys(cluster, "inbox")).not.toContain("film.mp4");
  await page.unroute(secondPart);
  await button(page, "Retry film.mp4").click();
  await expect(page.getByText("3 of 3 files uploaded")).toBeVisible();
  const etag = md5(Buffer.concat([md5(film.subarray(0, 16 * MIB)), md5(film.subarray(16 * MIB))])).toString("hex");
  expect(await describe("film.mp4")).toMatchObject({
    etag: `"${etag}-2"`,
    "content-type": "video/mp4",
    "x-amz-server-side-encryption": "AES256",
    "x-amz-checksum-type": "FULL_OBJECT",
  });
  expect(md5(await (await cluster.s3Response("GET", "inbox/film.mp4")).bytes())).toEqual(md5(film));

  const get = (headers: Record<string, string>) =>
    callApi(cluster, "GET", "s3v/buckets/inbox/object/download", { query: { key: "film.mp4" }, headers });
  const range = await get({ Range: `bytes=${16 * MIB - 3}-${16 * MIB + 2}`, "If-Range": `"${etag}-2"` });
  expect([range.status, Buffer.from(await range.bytes())]).toEqual([206, film.subarray(16 * MIB - 3, 16 * MIB + 3)]);
  expect((await get({ Range: `bytes=${17 * MIB}-` })).status).toBe(416);
  const changed = await get({ Range: "bytes=5-", "If-Range": '"another"' });
  expect([changed.status, md5(await changed.bytes())]).toEqual([200, md5(film)]);
});

test("names stay text, and content runs neither in a preview nor in a download", async ({ page, cluster, logIn }) => {
  await cluster.s3("PUT", "hostile");
  const script = "<script>alert(document.domain); localStorage.setItem('ran', 'yes')</script>";
  const documents = {
    "page.html": ["text/html", `<h1>page</h1>${script}`],
    "drawing.svg": ["image/svg+xml", `<svg xmlns="http://www.w3.org/2000/svg">${script}</svg>`],
  } as const;
  for (const [key, [type, body]] of Object.entries(documents)) {
    const headers = { "Content-Type": type, "x-amz-meta-note": script, "x-amz-tagging": "team=a%20b" };
    await cluster.s3("PUT", `hostile/${key}`, { body, headers });
  }
  const image = await page.screenshot({ clip: { x: 0, y: 0, width: 40, height: 30 } });
  await cluster.s3("PUT", "hostile/image.png", {
    body: new Uint8Array(image),
    headers: { "Content-Type": "image/png" },
  });
  const odd = [...HOSTILE_NAMES, "../up"];
  await Promise.all(odd.map((name) => cluster.s3("PUT", `hostile/odd/${name}`, { body: name })));
  await logIn("/buckets/s3v/hostile?prefix=odd/");
  await expect(names(page)).toHaveCount(odd.length);
  await expect(names(page).filter({ hasText: HOSTILE_NAMES[0] })).toHaveCount(1);
  await checkPage(page, "objects");
  const saved = await download(page, "Download odd/invoice\\u202Efdp.exe");
  expect(saved).toEqual({ name: "invoice_fdp.exe", text: "invoice\u202Efdp.exe" });
  await page.getByRole("link", { name: "../" }).click();
  expect(await download(page, "Download odd/../up")).toEqual({ name: "up", text: "../up" });
  for (const name of odd) {
    const json = { key: `odd/${name}`, expiresInSeconds: 60 };
    const link = await callApi(cluster, "POST", "s3v/buckets/hostile/object/share", { json });
    expect(await (await fetch(((await link.json()) as { url: string }).url)).text()).toBe(name);
  }

  const preview = page.getByTitle("Preview");
  for (const [key, [, body]] of Object.entries(documents)) {
    await page.goto(`/buckets/s3v/hostile?key=${key}`);
    await expect(preview).toHaveAttribute("sandbox", "");
    await expect(preview.contentFrame().locator("pre")).toHaveText(body);
    await expect(page.getByRole("dialog")).toContainText(`note: ${script}`);
    await expect(page.getByRole("dialog")).toContainText("team: a b");
    await expect(page.getByRole("dialog")).toContainText(md5(body).toString("hex"));
    if (key === "page.html") await checkPage(page, "object-details");
    for (const [form, type] of [
      ["download", "application/octet-stream"],
      ["preview", "text/plain; charset=utf-8"],
    ]) {
      const { headers } = await callApi(cluster, "GET", `s3v/buckets/hostile/object/${form}`, { query: { key } });
      expect(headers.get("content-security-policy")).toMatch(/^sandbox; default-src 'none';/);
      expect([headers.get("content-type"), headers.get("x-content-type-options")]).toEqual([type, "nosniff"]);
    }
    await page.goto((await preview.getAttribute("src")) ?? "");
    await expect(page.locator("pre")).toHaveText(body);
  }
  await page.goto("/buckets/s3v/hostile?key=image.png");
  await expect(preview.contentFrame().locator("img")).toHaveJSProperty("naturalWidth", 40);
  expect(await page.evaluate(() => localStorage.getItem("ran"))).toBeNull();

  await button(page, "Share").click();
  await page.getByLabel("Valid for").selectOption("15 minutes");
  await submit(page, "Create link");
  const url = await page.getByRole("textbox", { name: "Share link" }).inputValue();
  await expect(page.getByText("works only on the S3 gateway's own host")).toBeVisible();
  await checkPage(page, "object-share");
  expect(new URL(url).searchParams.get("X-Amz-Expires")).toBe("900");
  expect((await fetch(url)).headers.get("content-disposition")).toMatch(/^attachment; filename="image.png"/);
});

test("versions are downloaded, restored and deleted, unless they are locked", async ({ page, cluster, logIn }) => {
  await cluster.s3("PUT", "ledger", { headers: { "x-amz-bucket-object-lock-enabled": "true" } });
  await putSetting(cluster, "ledger", "versioning", VERSIONING);
  const headers = {
    "Content-Type": "text/csv",
    "Content-MD5": md5("one").toString("base64"),
    "x-amz-meta-author": "grace",
    "x-amz-object-lock-legal-hold": "ON",
    "x-amz-server-side-encryption": "AES256",
  };
  const first = (await cluster.s3Response("PUT", "ledger/q1/sales", { body: "one", headers })).headers;
  await cluster.s3("PUT", "ledger/q1/sales", { body: "two" });
  await logIn("/buckets/s3v/ledger?prefix=q1/");
  await chooseAction(page, "q1/sales", "Delete");
  await submit(page, "Delete");
  await expect(page.getByText("This folder is empty")).toBeVisible();
  await page.getByLabel("Show versions").check();
  const rows = page.locator("tbody tr");
  await expect(rows).toContainText(["Delete marker", "3 B", first.get("x-amz-version-id") ?? "?"]);
  await checkPage(page, "object-versions");
  const url = await rows.nth(1).getByRole("link").getAttribute("href");
  expect(await (await page.request.get(url ?? "")).text()).toBe("two");

  await chooseAction(page, "q1/sales", "Restore", 2);
  await submit(page, "Restore");
  await expect(rows).toHaveCount(4);
  const restored = await cluster.s3Response("GET", "ledger/q1/sales");
  expect(await restored.text()).toBe("one");
  expect(Object.fromEntries(restored.headers)).toMatchObject({
    etag: first.get("etag"),
    "content-type": "text/csv",
    "x-amz-meta-author": "grace",
    "x-amz-server-side-encryption": "AES256",
  });

  await page.getByRole("navigation", { name: "Folder" }).getByRole("link", { name: "ledger" }).click();
  await page.getByLabel("Show versions").check();
  await chooseAction(page, "q1/", "Delete");
  await page.getByLabel("Type delete to confirm").fill("delete");
  await submit(page, "Delete");
  const report = page.getByRole("dialog", { name: "1 version could not be deleted" });
  await expect(report).toContainText(/Deleted: 3 versions.*q1\/sales.*legal hold/);
  const left = elements(await cluster.s3("GET", "ledger", { query: { versions: "" } }), "VersionId");
  expect(left).toEqual([first.get("x-amz-version-id")]);
});
