// Takes the README's picture: the overview of a cluster under load. `scripts/console.sh screenshot` runs it.

import { join } from "node:path";
import { expect, test } from "./harness";

/** The load has this many phases of 10 s, which together fill the time axis of the charts. */
const PHASES = 7;

test.use({
  clusterOptions: { set: ["scm.stale_after=30s", "scm.dead_after=60s"] },
  viewport: { width: 1360, height: 1310 },
  deviceScaleFactor: 1.5,
});

test("the overview under load", async ({ page, cluster, logIn }) => {
  test.setTimeout(400_000);
  await cluster.ozone("freon", "ockg", "--bucket=archive", "--replication=rs-3-2-1024k", "--size=12MiB", "-n", "20");
  const load = ["freon", "s3kg", "--bucket=photos", "--size=64KiB"];
  await cluster.ozone(...load, "-n", "500");
  for (let phase = 0; phase < PHASES; phase++) {
    const threads = [4, 6, 8, 5][phase % 4];
    const mix = ["--mix=get=70,head=20,put=8,list=2", "--keys=500", `--threads=${threads}`];
    const running = cluster.ozone(...load, ...mix, "--duration=10s");
    if (phase === PHASES - 1) {
      await logIn("/");
      await expect(page.getByRole("region", { name: "Health" })).toContainText("has all its replicas");
      await expect(page.getByRole("figure")).toHaveCount(4);
      await page.screenshot({ path: join(process.env.OZONE_SCREENSHOTS ?? ".", "console.png") });
    }
    await running;
  }
});
