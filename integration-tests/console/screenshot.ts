// Takes the README's picture: the overview of the cluster that screenshot.py runs.

import { expect, test } from "@playwright/test";
import { join } from "node:path";

test.use({ viewport: { width: 1360, height: 1200 }, deviceScaleFactor: 1.5 });

test("the overview under load", async ({ page }) => {
  await page.goto("http://127.0.0.1:9888/");
  await page.getByLabel("Access key").fill(process.env.AWS_ACCESS_KEY_ID ?? "");
  await page.getByLabel("Secret key").fill(process.env.AWS_SECRET_ACCESS_KEY ?? "");
  await page.getByRole("button", { name: "Log in" }).click();
  await expect(page.getByRole("heading", { name: "Tolerates the loss of 1 host" })).toBeVisible();
  await expect(page.getByRole("figure")).toHaveCount(4);
  await page.screenshot({ path: join(process.env.OZONE_SCREENSHOTS ?? ".", "console.png") });
});
