import { checkPage, expect, expectNoRedundancy, test, type Page } from "./harness";

const figure = (page: Page, name: string) => page.getByRole("group", { name, exact: true });

test("the figures are those of the admin commands", async ({ page, cluster, logIn }) => {
  await cluster.ozone("freon", "ockg", "--volume=overview", "--inline=never", "--size=1MiB", "-n", "4");
  await logIn("/");
  await expectNoRedundancy(page);
  await expect(figure(page, "Hosts")).toContainText("1 of 1 up");
  await expect(figure(page, "Capacity")).toContainText(/usable.*With 3 replicas/);
  await expect(figure(page, "Datanodes")).toContainText("5 of 5 healthy");
  await expect(figure(page, "Managers")).toContainText("1 of 1 healthy");
  await expect(async () => {
    const containers = await cluster.json<unknown[]>("admin", "container", "list", "-a");
    expect(containers.length).toBeGreaterThan(0);
    expect(await figure(page, "Containers").innerText()).toContain(`\n${containers.length}\n`);

    const datanodes = await cluster.json<{ volumes: { used: number }[] }[]>("admin", "datanode", "list");
    const used = datanodes.flatMap(({ volumes }) => volumes).reduce((sum, disk) => sum + disk.used, 0) / 2 ** 20;
    const shown = /([\d.]+) MiB stored/.exec(await figure(page, "Capacity").innerText())?.[1];
    expect(used).toBeGreaterThanOrEqual(12);
    expect(Number(shown) / used).toBeCloseTo(1, 1);
  }).toPass({ timeout: 20_000 });
  await expect(page.getByRole("figure", { name: "Capacity trend" })).toContainText(/Stored [\d.]+ MiB/);
});

test("the used space is split by what it is used for", async ({ page, cluster, logIn }) => {
  const body = "x".repeat(1 << 20);
  await cluster.s3("PUT", "overview-space");
  await cluster.s3("PUT", "overview-space/key", { body });
  await cluster.ozone("sh", "snapshot", "create", "/s3v/overview-space", "before");
  await cluster.s3("DELETE", "overview-space/key");
  await logIn("/");
  const space = page.getByRole("region", { name: "Used space" });
  await expect(space).toContainText(/Snapshots\s*3(\.0+)? MiB/);
  await expect(space).toContainText(/Backup pins\s*0 B/);
});

test("the charts follow the load on the chosen service", async ({ page, cluster, logIn }) => {
  await cluster.s3("PUT", "overview-load");
  await logIn("/");
  const rate = page.getByRole("figure", { name: "Request rate" });
  await expect(async () => {
    await cluster.s3("PUT", "overview-load/key", { body: "x".repeat(64 << 10) });
    expect(await rate.innerText()).toMatch(/Requests\s+(?!0\/s)[\d.]+\/s/);
    expect(await page.getByRole("figure", { name: "Latency" }).innerText()).toMatch(/Median\s+[\d.]+ [µm]?s/);
    expect(await page.getByRole("figure", { name: "Throughput" }).innerText()).toMatch(/In\s+[\d.]+ [KM]iB\/s/);
  }).toPass({ intervals: [200], timeout: 30_000 });
  await checkPage(page, "overview");

  await page.getByRole("radio", { name: "HDFS" }).check();
  await expect(rate).toContainText("Requests 0/s");
  await page.reload();
  await expect(page.getByRole("radio", { name: "HDFS" })).toBeChecked();
});
