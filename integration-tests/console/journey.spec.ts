// What an admin does on her first day, and on the day that a datanode dies.

import { randomBytes } from "node:crypto";
import { checkPage, expect, expectNoRedundancy, test } from "./harness";

interface Datanode {
  id: string;
  hostName: string;
  port: number;
  opState: string;
}

test.use({ clusterOptions: { set: ["scm.dead_after=6s"] } });

test("log in, create, upload, share, lose a datanode and drain another", async ({ page, cluster }) => {
  const content = randomBytes(3 << 20);
  const dialog = page.getByRole("dialog").last();
  const click = (name: string) => page.getByRole("button", { name, exact: true }).last().click();
  const open = (name: string) => page.getByRole("navigation", { name: "Main" }).getByRole("link", { name }).click();
  const verdict = page.getByRole("region", { name: "Health" });
  const datanodes = () => cluster.json<Datanode[]>("admin", "datanode", "list");
  /** The datanodes of the container with the uploaded file. */
  const holders = async () => {
    const containers = await cluster.json<{ members: string[]; numberOfBlocks: number }[]>(
      "admin",
      "container",
      "list",
      "-a",
    );
    const members = containers.find((container) => container.numberOfBlocks > 0)?.members ?? [];
    const all = await datanodes();
    return all
      .filter(({ id }) => members.includes(id))
      .map((node) => ({ ...node, address: `${node.hostName}:${node.port}` }));
  };
  let shareLink = "";
  const expectLinkToWork = async () => {
    const response = await fetch(shareLink);
    expect(response.status).toBe(200);
    expect(Buffer.from(await response.arrayBuffer()).equals(content)).toBe(true);
  };

  await test.step("log in", async () => {
    await page.goto("/");
    await page.getByLabel("Access key").fill(cluster.admin.accessKey);
    await page.getByLabel("Secret key").fill(cluster.admin.secretKey);
    await click("Log in");
    await expectNoRedundancy(page);
  });

  await test.step("create a user", async () => {
    await open("Users");
    await click("Create user");
    await dialog.getByLabel("User name").fill("alice");
    await click("Create user");
    const accessKey = await dialog.getByRole("textbox", { name: "Access key" }).inputValue();
    const secretKey = await dialog.getByRole("textbox", { name: "Secret key" }).inputValue();
    await click("Done");
    expect(await cluster.s3("GET", "", { user: { name: "alice", accessKey, secretKey } })).toContain(">alice<");
  });

  await test.step("create a bucket, upload a file and share it", async () => {
    await open("Buckets");
    await click("Create bucket");
    await dialog.getByLabel("Name").fill("reports");
    await click("Create");
    await page
      .getByLabel("Files to upload")
      .setInputFiles({ name: "q3.bin", mimeType: "application/octet-stream", buffer: content });
    await click("q3.bin");
    await click("Share");
    await click("Create link");
    shareLink = await dialog.getByRole("textbox", { name: "Share link" }).inputValue();
    await expectLinkToWork();
    await page.goto("/");
  });

  await test.step("kill a datanode, and watch the warning and the repair", async () => {
    await expect.poll(holders).toHaveLength(3);
    const [victim] = await holders();
    // So small a repair would be over before the page could show it.
    await cluster.ozone("admin", "replicationmanager", "stop");
    await cluster.kill(cluster.roles.find((role) => role.address === victim?.address)?.role ?? "");
    await expect(page.getByRole("group", { name: "Datanodes" })).toContainText("1 dead");
    await expect(verdict).toContainText("should have more replicas");
    await expect(page.getByRole("list", { name: "Problems" })).toContainText("ozone admin datanode");
    const repair = page.getByRole("progressbar", { name: "Repair" });
    await expect(repair).toHaveAttribute("aria-valuenow", "0");
    await checkPage(page, "overview-repair");

    await cluster.ozone("admin", "replicationmanager", "start");
    await expect(repair).toBeHidden();
    await expect(verdict).toContainText("Every container has all its replicas");
    await expect(page.getByRole("region", { name: "Recent events" })).toContainText("fully replicated again");
    const repaired = (await holders()).map(({ id }) => id);
    expect(repaired).toHaveLength(3);
    expect(repaired).not.toContain(victim?.id);
  });

  await test.step("drain a datanode", async () => {
    const [drained] = await holders();
    await open("Datanodes");
    await page.getByRole("link", { name: drained?.address }).first().click();
    await click("Decommission");
    await dialog.getByRole("button", { name: "Decommission" }).click();
    await expect(page.getByText("Decommissioned", { exact: true })).toBeVisible();
    expect((await datanodes()).find(({ id }) => id === drained?.id)?.opState).toBe("DECOMMISSIONED");
    await cluster.kill(cluster.roles.find((role) => role.address === drained?.address)?.role ?? "");
    await expectLinkToWork();
  });
});
