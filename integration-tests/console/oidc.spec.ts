// Login with OpenID Connect, against oidc-provider on loopback.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir, userInfo } from "node:os";
import { join } from "node:path";
import Provider from "oidc-provider";
import { test as base, expect, type Page } from "./harness";

const CLIENT_SECRET = "a secret: with + and %";
const GROUPS: Record<string, string[]> = { ann: ["analysts"], bob: [], ops: ["analysts"] };

const issuerOf = (server: Server) => `http://127.0.0.1:${(server.address() as AddressInfo).port}`;

/** Shows a link for each account, and logs in with the one that is chosen. */
async function interact(provider: Provider, request: IncomingMessage, response: ServerResponse) {
  const accountId = new URL(request.url ?? "", provider.issuer).searchParams.get("account");
  if (accountId === null) {
    const links = Object.keys(GROUPS).map((name) => `<p><a href="?account=${name}">${name}</a>`);
    response.setHeader("Content-Type", "text/html").end(links.join(""));
    return;
  }
  const grant = new provider.Grant({ accountId, clientId: "o3" });
  grant.addOIDCScope("openid profile email");
  await provider.interactionFinished(request, response, {
    login: { accountId },
    consent: { grantId: await grant.save() },
  });
}

const test = base.extend<object, { server: Server }>({
  server: [
    // eslint-disable-next-line no-empty-pattern -- Playwright reads the fixture's dependencies from this pattern.
    async ({}, use) => {
      const server = createServer().listen(0, "127.0.0.1");
      await once(server, "listening");
      await use(server);
      server.close().closeAllConnections();
    },
    { scope: "worker" },
  ],
  clusterOptions: [
    async ({ server }, use) => {
      const directory = mkdtempSync(join(tmpdir(), "ozone-oidc-"));
      writeFileSync(join(directory, "secret"), `${CLIENT_SECRET}\n`);
      const client = [`oidc.issuer=${issuerOf(server)}`, "oidc.client_id=o3"];
      const set = [
        ...client.flatMap((setting) => [`s3.${setting}`, `console.${setting}`]),
        `console.oidc.client_secret_file=${join(directory, "secret")}`,
        ...["om", "scm"].map((role) => `${role}.admins=${userInfo().username},oidc:ops`),
      ];
      await use({ datanodes: 3, set });
      rmSync(directory, { recursive: true });
    },
    { scope: "worker" },
  ],
  allowedOrigins: ({ cluster, server }, use) => use([cluster.console, issuerOf(server)]),
});

test.beforeAll(async ({ cluster, server }) => {
  const provider = new Provider(issuerOf(server), {
    clients: [{ client_id: "o3", client_secret: CLIENT_SECRET, redirect_uris: [`${cluster.console}/login/callback`] }],
    jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
    cookies: { keys: ["only for this test"] },
    pkce: { required: () => true },
    claims: { openid: ["sub"], profile: ["groups"], email: ["email"] },
    conformIdTokenClaims: false,
    features: { devInteractions: { enabled: false } },
    ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: GROUPS[sub] }) }),
  });
  const serve = provider.callback();
  server.on("request", (request, response) => {
    void (request.url?.startsWith("/interaction/") ? interact(provider, request, response) : serve(request, response));
  });

  for (const bucket of ["reports", "payroll"]) {
    await cluster.s3("PUT", bucket);
    await cluster.s3("PUT", `${bucket}/q1.csv`, { body: bucket });
  }
  const Resource = ["arn:aws:s3:::reports", "arn:aws:s3:::reports/*"];
  const policy = join(cluster.scratch, "policy.json");
  writeFileSync(policy, JSON.stringify({ Statement: { Effect: "Allow", Action: ["s3:Get*", "s3:List*"], Resource } }));
  await cluster.ozone("s3", "policy", "create", "reports-read", policy);
  await cluster.ozone("s3", "policy", "attach", "reports-read", "--group=oidc:analysts");
});

async function logInAs(page: Page, account: string, path = "/") {
  await page.goto(path);
  await page.getByRole("button", { name: "Log in with single sign-on" }).click();
  await page.getByRole("link", { name: account }).click();
}

test("a user has the permissions of her groups, and returns to the page that she asked for", async ({ page }) => {
  await logInAs(page, "ann", "/usage");
  await expect(page.getByRole("button", { name: "Account of oidc:ann" })).toBeVisible();
  await expect(page).toHaveURL("/usage");

  const download = (bucket: string) =>
    page.request.get(`/api/v1/volumes/s3v/buckets/${bucket}/object/download?key=q1.csv`);
  expect(await (await download("reports")).text()).toBe("reports");
  expect((await download("payroll")).status()).toBe(403);
  expect((await page.request.get("/api/v1/nodes")).status()).toBe(403);
});

test("a user in the lists of admins can operate the cluster", async ({ page }) => {
  await logInAs(page, "ops");
  await expect(page.getByRole("heading", { name: "Overview" })).toBeVisible();
  await expect(await page.request.get("/api/v1/balancer/plan")).toBeOK();
});

test("a user without a policy is told why she cannot log in", async ({ page }) => {
  await logInAs(page, "bob");
  await expect(page.getByRole("alert")).toContainText(/policy/);
});

test("a code works once, and only for the login that asked for it", async ({ page }) => {
  const api = page.request;
  const start = async () => {
    const started = (await (await api.post("/api/v1/session/oidc/start")).json()) as { url: string; flow: string };
    const url = new URL(started.url);
    return { url, flow: started.flow, state: url.searchParams.get("state") };
  };
  const authorize = async (url: URL) => {
    let response = await api.get(url.href);
    if (response.url().includes("/interaction/")) response = await api.get(`${response.url()}?account=ann`);
    return new URL(response.url()).searchParams.get("code");
  };
  const finish = async (flow: string, state: string | null, code: string | null) => {
    const response = await api.post("/api/v1/session/oidc/finish", { data: { flow, state, code } });
    return response.ok() ? "logged in" : ((await response.json()) as { message: string }).message;
  };
  const [own, other] = [await start(), await start()];

  expect(await finish(own.flow, other.state, await authorize(other.url))).toContain("did not start the login");
  expect(await finish(own.flow, own.state, await authorize(other.url))).toContain("invalid_grant");
  const otherNonce = new URL(own.url);
  otherNonce.searchParams.set("nonce", "another");
  expect(await finish(own.flow, own.state, await authorize(otherNonce))).toContain("belongs to another login");
  const code = await authorize(own.url);
  expect(await finish(own.flow, own.state, code)).toBe("logged in");
  expect(await finish(own.flow, own.state, code)).toContain("invalid_grant");
});
