import { checkPage, expect, test, type Page, type User } from "./harness";

async function submitLogin(page: Page, user: User) {
  await page.getByLabel("Access key").fill(user.accessKey);
  await page.getByLabel("Secret key").fill(user.secretKey);
  await page.getByRole("button", { name: "Log in", exact: true }).click();
}

test("a wrong key is refused, and the right one opens the requested page", async ({ page, cluster }) => {
  await page.goto("/usage");
  await submitLogin(page, { ...cluster.admin, secretKey: "wrong-secret" });
  await expect(page.getByRole("alert")).toContainText(/key/i);
  await expect(page.getByRole("button", { name: "single sign-on" })).toHaveCount(0);
  await checkPage(page, "login");

  await submitLogin(page, cluster.admin);
  await expect(page.getByRole("link", { name: "Usage" })).toHaveAttribute("aria-current", "page");
  await page.reload();
  await expect(page.getByRole("button", { name: `Account of ${cluster.admin.name}` })).toBeVisible();
  const readable = await page.evaluate(() => JSON.stringify([localStorage, sessionStorage, document.cookie]));
  expect(readable).not.toContain(cluster.admin.secretKey);
});

test("logging out ends the session in every tab and on the server", async ({ page, context, logIn }) => {
  await logIn("/");
  const cookies = await context.cookies();
  const token = await page.evaluate(() => localStorage.getItem("csrfToken") ?? "");
  const status = async () =>
    (await page.request.get("/api/v1/session", { headers: { "X-CSRF-Token": token } })).status();
  expect(await status()).toBe(200);
  const other = await context.newPage();
  await other.goto("/");
  await other.getByRole("button", { name: "Account of" }).click();
  await other.getByRole("menuitem", { name: "Log out" }).click();

  for (const tab of [other, page]) await expect(tab.getByRole("heading", { name: "Log in to O3" })).toBeVisible();
  await context.addCookies(cookies);
  expect(await status()).toBe(401);
});

test("an ordinary user lands on her buckets and is not shown the cluster", async ({ page, cluster }) => {
  await page.goto("/");
  await submitLogin(page, await cluster.createUser("login-alice"));
  await expect(page).toHaveURL("/buckets");
  const navigation = page.getByRole("navigation", { name: "Main" });
  await expect(navigation.getByRole("link", { name: "Buckets" })).toBeVisible();
  await expect(navigation.getByRole("link", { name: /Overview|nodes|Containers/i })).toHaveCount(0);

  await page.goto("/containers");
  await expect(page.getByText("This page is for administrators")).toBeVisible();
  await page.goto("/no/such/page");
  await expect(page.getByRole("heading", { name: "Page not found" })).toBeVisible();
  await checkPage(page, "not-found");
});

test("a session that has ended returns to the login page", async ({ page, context, logIn }) => {
  await logIn("/");
  await expect(page.getByRole("heading", { name: "Overview" })).toBeVisible();
  await context.clearCookies();
  await expect(page.getByRole("heading", { name: "Log in to O3" })).toBeVisible();
});
