// The fixtures and checks that all specs use. See "The console" in docs/development/testing.md.

import AxeBuilder from "@axe-core/playwright";
import { test as base, expect, type Page } from "@playwright/test";
import { join } from "node:path";
import { Cluster, type ClusterOptions, type User } from "./cluster";

export { expect };
export type { Cluster, ClusterOptions, Page, User };

export const PHONE = { width: 390, height: 844 };

/** Names that break pages which treat them as markup, as a URL or as one line of left-to-right text. */
export const HOSTILE_NAMES = [
  '<img src=x onerror="alert(1)">',
  `"quoted" 'and' \\ &amp;`,
  "100% a+b %2F ?x=1#y",
  "invoice\u202Efdp.exe",
  "two\nlines",
  "مرحبا 日本語 🙂",
];

interface TestFixtures {
  /** Logs the page's browser in without the form, as the admin by default, and opens `path`. */
  logIn: (path: string, user?: User) => Promise<void>;
  /** Other origins that the browser may contact in this test. A test adds to the list. */
  allowedOrigins: string[];
  /** Fails the test on a script error, an alert, a violation of the content security policy or a foreign request. */
  guard: undefined;
}

interface WorkerFixtures {
  /** Specs share one cluster. A spec that damages it gets its own with `test.use({ clusterOptions: {} })`. */
  clusterOptions: ClusterOptions;
  cluster: Cluster;
}

export const test = base.extend<TestFixtures, WorkerFixtures>({
  clusterOptions: [{}, { scope: "worker", option: true }],
  cluster: [
    async ({ clusterOptions }, use) => {
      const cluster = new Cluster(clusterOptions);
      try {
        await cluster.ready();
        await use(cluster);
      } finally {
        await cluster.stop();
      }
    },
    { scope: "worker", timeout: 120_000 },
  ],
  baseURL: ({ cluster }, use) => use(cluster.console),
  allowedOrigins: ({ cluster }, use) => use([cluster.console]),

  guard: [
    async ({ context, cluster, allowedOrigins }, use) => {
      const problems: string[] = [];
      context.on("weberror", (error) => problems.push(`script error: ${error.error().stack}`));
      context.on("console", (message) => {
        if (/Content.Security.Policy/i.test(message.text())) problems.push(message.text());
      });
      context.on("dialog", (dialog) => {
        if (dialog.type() !== "beforeunload") problems.push(`${dialog.type()}: ${dialog.message()}`);
        void dialog.accept();
      });
      context.on("request", (request) => {
        const url = new URL(request.url());
        if (url.protocol.startsWith("http") && !allowedOrigins.includes(url.origin)) problems.push(`request to ${url}`);
      });
      // The page itself still comes from the server, and with it the content security policy.
      const assets = process.env.OZONE_CONSOLE_ASSETS;
      for (const name of assets === undefined ? [] : ["app.js", "vendor.js", "app.css"]) {
        await context.route(`${cluster.console}/${name}`, (route) => route.fulfill({ path: `${assets}/${name}` }));
      }
      await use(undefined);
      expect(problems).toEqual([]);
    },
    { auto: true },
  ],

  logIn: ({ page, cluster }, use) =>
    use(async (path, { accessKey, secretKey } = cluster.admin) => {
      await page.goto("/licenses.txt");
      const response = await page.request.post("/api/v1/session", {
        data: { accessKey, secretKey },
        headers: { Origin: cluster.console },
      });
      await expect(response).toBeOK();
      const { csrfToken } = (await response.json()) as { csrfToken: string };
      await page.evaluate((token) => localStorage.setItem("csrfToken", token), csrfToken);
      await page.goto(path);
    }),
});

/** Waits for the verdict on an intact development cluster. If the machine's disk is full, that is the heading. */
export async function expectNoRedundancy(page: Page) {
  const health = page.getByRole("region", { name: "Health" });
  await expect(health).toContainText("No redundancy: everything is on one disk.");
  await expect(health).toHaveText(/^(No redundancy|The cluster has a critical problem.*The cluster is \d+ % full)/);
}

async function expectNoSeriousViolation(axe: AxeBuilder, what: string) {
  const { violations } = await axe.setLegacyMode().analyze();
  const serious = violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`));
  expect(serious, `accessibility of ${what}`).toEqual([]);
}

/**
 * Checks what the page shows now, including an open dialog: axe finds no serious violation in either theme, and nothing
 * is too wide for a phone. With OZONE_SCREENSHOTS=DIR, it also saves `DIR/NAME-{light,dark,phone}.png`.
 */
export async function checkPage(page: Page, name: string) {
  const directory = process.env.OZONE_SCREENSHOTS;
  const save = async (form: string) => {
    if (directory === undefined) return;
    const fullPage = (await page.getByRole("dialog").count()) === 0;
    await page.screenshot({ path: join(directory, `${name}-${form}.png`), fullPage });
  };
  const setTheme = async (colorScheme: "light" | "dark") => {
    await page.emulateMedia({ colorScheme });
    await expect(page.locator("html")).toHaveAttribute("data-theme", colorScheme);
  };
  const axe = () => new AxeBuilder({ page }).options({ resultTypes: ["violations"], iframes: false });

  await expect(page.getByRole("progressbar", { name: "Loading", exact: true })).toHaveCount(0);
  await save("light");
  await expectNoSeriousViolation(axe(), name);
  await setTheme("dark");
  await save("dark");
  await expectNoSeriousViolation(axe().withRules("color-contrast"), `${name} in the dark theme`);
  await setTheme("light");

  const viewport = page.viewportSize() ?? PHONE;
  await page.setViewportSize(PHONE);
  await save("phone");
  const tooWide = () =>
    [...document.querySelectorAll("html, dialog[open]")].filter((box) => box.scrollWidth > box.clientWidth).length;
  await expect.poll(() => page.evaluate(tooWide), `${name} is too wide for a phone`).toBe(0);
  await page.setViewportSize(viewport);
}
