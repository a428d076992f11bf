// Times how long pages take to show their data. `scripts/benchmark.sh --only console` runs it.

import { expect, test } from "@playwright/test";
import { writeFileSync } from "node:fs";

interface Job {
  endpoint: string;
  accessKey: string;
  secretKey: string;
  /** Pages to open besides those in the sidebar. */
  pages: string[];
  repeats: number;
  /** The file for the results. */
  output: string;
}

const job = JSON.parse(process.env.OZONE_BENCH_JOB ?? "") as Job;
test.use({ baseURL: job.endpoint });

/** Runs in the page. Sets `shownAt` at the first frame in which the page has a heading and nothing is loading. */
function watchPage() {
  const look = () => {
    const isLoading = document.querySelector('[role="progressbar"][aria-label="Loading"]') !== null;
    if (isLoading || !document.querySelector("main h1")) requestAnimationFrame(look);
    else document.documentElement.dataset.shownAt = String(performance.now());
  };
  requestAnimationFrame(look);
}

test("the time until each page shows its data", async ({ page }) => {
  test.setTimeout(0);
  await page.goto("/licenses.txt");
  const { accessKey, secretKey, endpoint } = job;
  const data = { accessKey, secretKey };
  const login = await page.request.post("/api/v1/session", { data, headers: { Origin: endpoint } });
  await expect(login).toBeOK();
  const { csrfToken } = (await login.json()) as { csrfToken: string };
  await page.evaluate((token) => localStorage.setItem("csrfToken", token), csrfToken);
  await page.addInitScript(watchPage);

  await page.goto("/");
  const links = page.getByRole("navigation", { name: "Main" }).getByRole("link");
  await expect(links.first()).toBeVisible();
  const sidebar = await links.evaluateAll((all) => all.map((link) => link.getAttribute("href") ?? ""));
  const results: Record<string, number[]> = {};
  for (const path of new Set([...sidebar, ...job.pages])) {
    const milliseconds = [];
    for (let run = 0; run < job.repeats; run++) {
      await page.goto(path);
      milliseconds.push(Number(await page.locator("html[data-shown-at]").getAttribute("data-shown-at")));
      await expect(page.getByRole("alert"), path).toHaveCount(0);
      await expect(page.getByRole("heading", { name: "Page not found" }), path).toHaveCount(0);
    }
    results[path] = milliseconds;
  }
  writeFileSync(job.output, JSON.stringify(results));
});
