import { checkPage, expect, expectNoRedundancy, test } from "./harness";

test.use({ clusterOptions: { datanodes: 3, set: ["console.request_timeout=2s"] } });

test("the console says when the cluster or the console itself is down, and recovers", async ({
  page,
  cluster,
  logIn,
}) => {
  await cluster.s3("PUT", "outage");
  await logIn("/");
  const verdict = page.getByRole("region", { name: "Health" }).getByRole("heading");
  const banner = page.getByRole("alert").filter({ hasText: "may be out of date" });
  await expectNoRedundancy(page);

  await test.step("the managers are down", async () => {
    await cluster.kill("om");
    await cluster.kill("scm");
    await expect(page.getByRole("group", { name: "Managers" })).toContainText("No OM or SCM quorum");
    await expect(verdict).toHaveText("The cluster has a critical problem");
    await expect(banner).toContainText("The cluster is unavailable");
    await checkPage(page, "outage");

    await page.goto("/buckets");
    await expect(page.getByRole("button", { name: "Try again" }).first()).toBeVisible();
    await expect(banner).toBeVisible();
  });

  await test.step("the managers are back", async () => {
    await cluster.restart("scm");
    await cluster.restart("om");
    await expect(page.getByRole("link", { name: "outage", exact: true })).toBeVisible();
    await expect(banner).toBeHidden();
    await page.getByRole("link", { name: "Overview" }).click();
    await expectNoRedundancy(page);
  });

  await test.step("the console is down", async () => {
    await cluster.kill("console");
    await expect(banner).toContainText("The console does not answer");
    await expect(verdict).toHaveText("The state of your data is unknown");
  });
});
