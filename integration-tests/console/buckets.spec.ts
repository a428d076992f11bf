import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { checkPage, expect, test, type Page, type User } from "./harness";
import { callApi as callAdminApi } from "./harness/api";
import { button, callApi, chooseAction, elements, putSetting, submit } from "./harness/storage";

async function save(page: Page, name = "Save") {
  await submit(page, name);
  await expect(page.getByRole("dialog")).toHaveCount(0);
}

test("volumes and buckets are created, changed and deleted", async ({ page, cluster, logIn }) => {
  await logIn("/volumes");
  await button(page, "Create volume").click();
  await page.getByLabel("Name").fill("Not Valid");
  await page.getByLabel("Space quota", { exact: true }).fill("1.5");
  await submit(page, "Create");
  await expect(page.getByRole("alert")).toContainText("Not Valid");
  await checkPage(page, "volume-create");
  await page.getByLabel("Name").fill("research");
  await save(page, "Create");
  await chooseAction(page, "research", "Edit");
  await page.getByLabel("Maximum buckets").fill("7");
  await save(page);
  const volume = await cluster.json("sh", "volume", "info", "/research");
  expect(volume).toMatchObject({ quotaInBytes: 1536 << 20, quotaInNamespace: 7 });
  await checkPage(page, "volumes");

  await page.getByRole("link", { name: "research" }).click();
  await button(page, "Create bucket").click();
  await page.getByLabel("Name").fill("genomes");
  await page.getByLabel("Owner").fill("carol");
  await page.getByLabel("Replication").selectOption("EC/rs-3-2-1024k");
  await checkPage(page, "bucket-create");
  await save(page, "Create");
  await expect(page.getByText("This folder is empty")).toBeVisible();
  const bucket = await cluster.ozone("sh", "bucket", "info", "/research/genomes", "--json");
  expect(JSON.parse(bucket)).toMatchObject({ owner: "carol", bucketLayout: "FILE_SYSTEM_OPTIMIZED" });
  expect(JSON.parse(bucket)).toMatchObject({ replicationConfig: { data: 3, parity: 2 } });

  await cluster.ozone("sh", "bucket", "link", "/research/genomes", "/research/latest");
  await callApi(cluster, "POST", "research/buckets/genomes/uploads", { json: { key: "abandoned" } });
  await page.goto("/buckets?volume=research");
  await expect(page.getByRole("row", { name: /^latest/ })).toContainText("Link to /research/genomes");
  await checkPage(page, "buckets");
  await chooseAction(page, "latest", "Delete");
  await save(page, "Delete link");
  await chooseAction(page, "genomes", "Delete");
  await save(page, "Delete bucket");
  await expect(page.getByText("No buckets yet")).toBeVisible();
  await page.getByRole("link", { name: "Volumes" }).click();
  await chooseAction(page, "research", "Delete");
  await save(page, "Delete volume");
  await expect(cluster.ozone("sh", "volume", "info", "/research")).rejects.toThrow("VOLUME_NOT_FOUND");
});

test("a user sees and reaches only her own buckets, also in a tenant", async ({ page, cluster, logIn }) => {
  await cluster.ozone("tenant", "create", "acme");
  const assign = async (name: string): Promise<User> => {
    const exports = await cluster.ozone("tenant", "user", "assign", name, "--tenant=acme");
    const value = (variable: string) => new RegExp(`${variable}='?([^'\n]+)`).exec(exports)?.[1] ?? "";
    return { name, accessKey: value("AWS_ACCESS_KEY_ID"), secretKey: value("AWS_SECRET_ACCESS_KEY") };
  };
  for (const [volume, create] of [
    ["s3v", (name: string) => cluster.createUser(name)],
    ["acme", assign],
  ] as const) {
    const [dora, erin] = await Promise.all([create(`dora-${volume}`), create(`erin-${volume}`)]);
    await cluster.s3("PUT", "of-erin", { user: erin });
    await cluster.s3("PUT", "of-erin/secret", { user: erin, body: "secret" });
    await logIn("/buckets", dora);
    await button(page, "Create bucket").click();
    await page.getByLabel("Name").fill("of-dora");
    await save(page, "Create");
    expect(elements(await cluster.s3("GET", "", { user: dora }), "Name")).toEqual(["of-dora"]);
    await page.goto("/buckets");
    await expect(page.getByRole("table").getByRole("link", { name: /^of-/ })).toHaveText(["of-dora"]);
    await expect(page.getByLabel("Volume").getByRole("option")).toHaveText(["All volumes", volume, "Another volume…"]);

    const [query, key] = [{ key: "secret" }, "secret"];
    for (const [method, path, json] of [
      ...["", "/objects", "/object", "/object/download", "/object/preview"].map((path) => ["GET", path] as const),
      ...["/policy", "/encryption", "/lifecycle-rules", "/snapshots"].map((path) => ["GET", path] as const),
      ["PATCH", "", { quotaNames: 5 }],
      ["PUT", "/object/upload"],
      ["POST", "/object/share", { key, expiresInSeconds: 60 }],
      ["POST", "/objects/find", { keys: [key] }],
      ["POST", "/snapshots", { name: "s" }],
      ["DELETE", ""],
    ] as const) {
      const response = await callApi(cluster, method, `${volume}/buckets/of-erin${path}`, { user: dora, query, json });
      expect(response.status, `${method} ${path} in ${volume}`).toBe(403);
    }
    await page.goto(`/buckets/${volume}/of-erin`);
    await expect(page.getByText("You do not have access")).toBeVisible();
  }
});

test("a user's first page shows the buckets that are shared with her", async ({ page, cluster, logIn }) => {
  const user = await cluster.createUser("gwen");
  await cluster.s3("PUT", "first-own", { user });
  for (const bucket of ["first-private", "first-shared"]) await cluster.s3("PUT", bucket);
  const Resource = "arn:aws:s3:::first-shared";
  const Statement = { Effect: "Allow", Principal: { AWS: "gwen" }, Action: "s3:ListBucket", Resource };
  await cluster.s3("PUT", "first-shared", { query: { policy: "" }, body: JSON.stringify({ Statement }) });
  await cluster.ozone("sh", "volume", "create", "/team");
  for (const bucket of ["first-closed", "first-open"]) await cluster.ozone("sh", "bucket", "create", `/team/${bucket}`);
  await cluster.ozone("sh", "volume", "addacl", "/team", "-a", "user:gwen:rl");
  await cluster.ozone("sh", "bucket", "addacl", "/team/first-open", "-a", "user:gwen:rl");
  await logIn("/", user);
  const links = page.getByRole("table").getByRole("link", { name: /first-/ });
  await expect(links).toHaveText(["first-own", "first-shared", "team/first-open"]);

  for (const limit of [1, 2, 3]) {
    const found = [];
    for (let after: string | null = ""; after !== null;) {
      type Buckets = { items: { name: string }[]; next: string | null };
      const request = `GET /buckets?prefix=first-&limit=${limit}&after=${after}` as const;
      const list: Buckets = (await callAdminApi<Buckets>(cluster, user, request)).json;
      found.push(...list.items.map(({ name }) => name));
      after = list.next;
    }
    expect(found).toEqual(["first-own", "first-shared", "first-open"]);
  }
});

test("a user with only a policy finds its bucket, and sees a trailing space", async ({ page, cluster, logIn }) => {
  const user = await cluster.createUser("hanna");
  for (const bucket of ["policy-closed", "policy-open"]) await cluster.s3("PUT", bucket);
  await cluster.s3("PUT", "policy-open/a b ", { body: "x" });
  const [file, Resource] = [join(cluster.scratch, "reader.json"), "arn:aws:s3:::policy-open"];
  writeFileSync(file, JSON.stringify({ Statement: { Effect: "Allow", Action: "s3:ListBucket", Resource } }));
  await cluster.ozone("s3", "policy", "create", "reader", file);
  await cluster.ozone("s3", "policy", "attach", "reader", "--user", "hanna");
  await logIn("/", user);
  const links = page.getByRole("table").getByRole("link", { name: /policy-/ });
  await expect(links).toHaveText(["policy-open"]);
  await expect(page.getByRole("alert")).toHaveCount(0);
  await links.click();
  await expect(page.getByRole("table")).toContainText("a b\\u0020");
});

test("settings are stored as S3 stores them", async ({ page, cluster, logIn }) => {
  const get = (name: string) => cluster.s3("GET", "tuned", { query: { [name]: "" } });
  await cluster.s3("PUT", "tuned");
  const oldStyle = "<ID>old</ID><Prefix>a/</Prefix><Status>Enabled</Status><Expiration><Days>9</Days></Expiration>";
  const unusual =
    "<ID>&lt;b&gt;odd</ID><Filter><And><Prefix></Prefix><ObjectSizeLessThan>9223372036854775807</ObjectSizeLessThan>" +
    "</And></Filter><Status>Disabled</Status><Expiration><ExpiredObjectDeleteMarker>false" +
    "</ExpiredObjectDeleteMarker></Expiration>";
  const rules = `<LifecycleConfiguration><Rule>${oldStyle}</Rule><Rule>${unusual}</Rule></LifecycleConfiguration>`;
  await putSetting(cluster, "tuned", "lifecycle", rules);
  const [, storedUnusual] = elements(await get("lifecycle"), "Rule");
  const blocked = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>";
  const root = "ServerSideEncryptionConfiguration";
  await putSetting(cluster, "tuned", "encryption", `<${root}><Rule>${blocked}</Rule></${root}>`);
  await logIn("/buckets/s3v/tuned/settings");

  await button(page, "Change quotas").click();
  await page.getByLabel("Space quota", { exact: true }).fill("2");
  await page.getByLabel("Unit of space quota").selectOption("TiB");
  await save(page);
  await button(page, "Change replication").click();
  await page.getByRole("combobox").selectOption("RATIS/ONE");
  await save(page);
  const info = await cluster.ozone("sh", "bucket", "info", "/s3v/tuned", "--json");
  expect(JSON.parse(info)).toMatchObject({ quotaInBytes: 2 ** 41 });
  expect(info).toContain("ONE");
  await button(page, "Change versioning").click();
  await save(page, "Enable versioning");
  expect(elements(await get("versioning"), "Status")).toEqual(["Enabled"]);
  await button(page, "Change default encryption").click();
  await page.getByLabel("Encrypt with").selectOption("sse-s3");
  await save(page);
  expect(await get("encryption")).toMatch(new RegExp(`<SSEAlgorithm>AES256<.*${blocked}`));

  await chooseAction(page, "old", "Edit");
  await page.getByLabel("Days after creation").fill("10");
  await save(page);
  await button(page, "Add rule").click();
  await page.getByLabel("Rule name").fill("temporary");
  await page.getByLabel("Prefix").fill("tmp/");
  await button(page, "Add tag").click();
  await page.getByLabel("Tag key").fill("keep");
  await page.getByLabel("Tag value").fill("no");
  await page.getByLabel("Current objects").selectOption("date");
  await page.getByLabel("Date (UTC)").fill("2099-01-02");
  await page.getByLabel("Abort uploads after days").fill("3");
  await submit(page, "Save");
  await expect(page.getByRole("alert")).toContainText("cannot be specified with tags");
  await checkPage(page, "lifecycle-rule");
  await page.getByLabel("Abort uploads after days").fill("");
  await save(page);
  expect(elements(await get("lifecycle"), "Rule")).toEqual([
    oldStyle.replace("9", "10"),
    storedUnusual,
    "<ID>temporary</ID><Filter><And><Prefix>tmp/</Prefix><Tag><Key>keep</Key><Value>no</Value></Tag></And></Filter>" +
      "<Status>Enabled</Status><Expiration><Date>2099-01-02T00:00:00.000Z</Date></Expiration>",
  ]);

  const frank = await cluster.createUser("frank");
  await cluster.s3("PUT", "tuned/doc", { body: "text" });
  await button(page, "Add policy").click();
  await page.getByLabel("Grant").selectOption("public");
  await button(page, "Add statement").click();
  await submit(page, "Save");
  await expect(page.getByRole("alert")).toContainText("blocks public access");
  await page.getByLabel("Policy document").fill("");
  await page.getByLabel("Grant").selectOption("read");
  await page.getByLabel("User", { exact: true }).fill("frank");
  await button(page, "Add statement").click();
  const document = await page.getByLabel("Policy document").inputValue();
  await checkPage(page, "bucket-policy");
  await save(page);
  expect(await get("policy")).toBe(document);
  await expect.poll(async () => (await cluster.s3Response("GET", "tuned/doc", { user: frank })).status).toBe(200);
  await button(page, "Change public access").click();
  await page.getByLabel("Reject a new public policy").uncheck();
  await save(page);
  expect(await get("publicAccessBlock")).toMatch(/<BlockPublicAcls>true<.*<BlockPublicPolicy>false</);
  await checkPage(page, "bucket-settings");

  await chooseAction(page, "temporary", "Delete");
  await save(page, "Delete rule");
  expect(elements(await get("lifecycle"), "ID")).toHaveLength(2);
  await button(page, "Delete bucket").click();
  await submit(page, "Delete bucket");
  await expect(page.getByRole("alert")).toContainText("tuned");
  expect(await cluster.s3("GET", "tuned/doc")).toBe("text");
});

test("snapshots are created, compared, browsed and deleted", async ({ page, cluster, logIn }) => {
  await cluster.s3("PUT", "frozen");
  await Promise.all(["kept", "edited", "removed"].map((key) => cluster.s3("PUT", `frozen/${key}`, { body: "old" })));
  const name = '<i>"100%" #1';
  await logIn("/buckets/s3v/frozen/snapshots");
  await button(page, "Create snapshot").click();
  await page.getByLabel("Name").fill(name);
  await save(page, "Create");
  await checkPage(page, "snapshots");
  await cluster.s3("DELETE", "frozen/removed");
  const written = ["edited", ...Array.from({ length: 50 }, (_, index) => `new-${index + 10}`)];
  await Promise.all(written.map((key) => cluster.s3("PUT", `frozen/${key}`, { body: "new" })));

  await button(page, `Changes since ${name}`).click();
  const changes = page.getByRole("table", { name: "Changes" }).locator("tbody tr");
  await expect(changes).toHaveCount(50);
  await expect(changes.first()).toHaveText("removedDeleted");
  await button(page, "Next page").click();
  await expect(changes).toHaveText(["new-59Created", "editedModified"]);
  await checkPage(page, "snapshot-changes");
  await submit(page, "Close");

  await page.getByRole("link", { name }).click();
  await expect(page.locator("tbody .entry")).toHaveText(["edited", "kept", "removed"]);
  await expect(button(page, "Upload files")).toHaveCount(0);
  const url = await page.getByRole("link", { name: /^Download .*edited$/ }).getAttribute("href");
  expect(await (await page.request.get(url ?? "")).text()).toBe("old");

  await page.getByRole("link", { name: "Snapshots" }).click();
  await button(page, `Delete ${name}`).click();
  await save(page, "Delete snapshot");
  expect(await cluster.json("sh", "snapshot", "list", "/s3v/frozen")).toEqual([]);
});
