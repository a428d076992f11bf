// Bundles the console into the directory that the first argument names. The same sources give the same bytes.

import { build, type BuildOptions } from "esbuild";
import { cpSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

const [outdir] = process.argv.slice(2);
if (outdir === undefined) throw new Error("usage: build DIRECTORY");

const options: BuildOptions = {
  outdir,
  bundle: true,
  minify: true,
  format: "esm",
  target: ["es2022", "chrome114", "firefox125", "safari17"],
  // Without this, the location of the package cache would affect the order of names.
  preserveSymlinks: true,
  lineLimit: 500,
  legalComments: "none",
  banner: { js: "/*! Licences: /licenses.txt */", css: "/*! Licences: /licenses.txt */" },
  logLevel: "warning",
};

await build({ ...options, entryPoints: { vendor: "src/vendor.ts" } });
await build({
  ...options,
  entryPoints: { app: "src/main.tsx" },
  plugins: [
    {
      name: "vendor",
      setup(bundler) {
        const filter = /^(preact|preact\/hooks|preact\/jsx-runtime|uplot)$/;
        bundler.onResolve({ filter }, () => ({ path: "/vendor.js", external: true }));
      },
    },
  ],
});
cpSync("static", outdir, { recursive: true });

const { dependencies } = JSON.parse(readFileSync("package.json", "utf8")) as { dependencies: Record<string, string> };
const notices = Object.entries(dependencies).map(([name, version]) => {
  const directory = join("node_modules", name);
  const file = readdirSync(directory).find((entry) => /^licen[cs]e/i.test(entry));
  if (file === undefined) throw new Error(`${name} has no licence file`);
  return `${name} ${version}\n\n${readFileSync(join(directory, file), "utf8").trim()}\n`;
});
writeFileSync(join(outdir, "licenses.txt"), notices.join(`\n${"-".repeat(80)}\n\n`));
