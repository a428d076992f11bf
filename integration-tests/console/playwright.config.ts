import { defineConfig } from "@playwright/test";
import { execFileSync } from "node:child_process";
import { tmpdir } from "node:os";
import { join } from "node:path";

const chromium = process.env.OZONE_CHROMIUM ?? "chromium";
// Workers load this file again, and must use the directory of the main process.
process.env.OZONE_CONSOLE_RESULTS ??= join(tmpdir(), `ozone-console-results-${process.pid}`);

export default defineConfig({
  testMatch: process.env.OZONE_CONSOLE_SPECS ?? "*.spec.ts",
  outputDir: process.env.OZONE_CONSOLE_RESULTS,
  preserveOutput: "failures-only",
  workers: 1,
  forbidOnly: true,
  reporter: "list",
  // Other end-to-end tests share the machine.
  timeout: 300_000,
  expect: { timeout: 60_000 },
  use: {
    actionTimeout: 60_000,
    viewport: { width: 1360, height: 860 },
    locale: "en-US",
    timezoneId: "UTC",
    contextOptions: { reducedMotion: "reduce" },
    screenshot: "only-on-failure",
    launchOptions: {
      executablePath: execFileSync("sh", ["-c", 'command -v "$0"', chromium], { encoding: "utf8" }).trim(),
      // Playwright already turns off background networking, updates and sync.
      args: [
        "--disable-gpu",
        "--disable-quic",
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
      ],
    },
  },
});
