// The parts that all pages share: keyboard use, phones and themes.

import { checkPage, expect, PHONE, test, type Page } from "./harness";

/** Presses Tab until the control of that name has the focus, and then Enter. */
async function activate(page: Page, role: "link" | "button", name: string) {
  const control = page.getByRole(role, { name }).first();
  await expect(control).toBeVisible();
  for (let tabs = 0; !(await control.evaluate((element) => element === document.activeElement)); tabs++) {
    expect(tabs, `Tab reaches ${name}`).toBeLessThan(60);
    await page.keyboard.press("Tab");
  }
  await page.keyboard.press("Enter");
  return control;
}

test("a keyboard is enough to log in, create a bucket and log out", async ({ page, cluster }) => {
  const user = await cluster.createUser("shell-keyboard");
  await page.goto("/buckets");
  await expect(page.getByLabel("Access key")).toBeVisible();
  for (const text of [user.accessKey, user.secretKey]) {
    await page.keyboard.press("Tab");
    await page.keyboard.insertText(text);
  }
  await page.keyboard.press("Enter");
  await activate(page, "button", "Skip to content");
  await expect(page.getByRole("main")).toBeFocused();

  const opener = await activate(page, "button", "Create bucket");
  const name = page.getByRole("dialog").getByLabel("Name");
  await expect(name).toBeFocused();
  await page.keyboard.press("Escape");
  await expect(opener).toBeFocused();
  await page.keyboard.press("Enter");
  await expect(name).toBeFocused();
  await page.keyboard.insertText("shell-keyboard");
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL(/\/shell-keyboard$/);
  expect(await cluster.s3("GET", "", { user })).toContain("<Name>shell-keyboard</Name>");

  await activate(page, "button", "Account of");
  await expect(page.getByRole("menuitem").first()).toBeFocused();
  await page.keyboard.press("ArrowUp");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("heading", { name: "Log in to O3" })).toBeVisible();
});

test("on a phone the navigation is a drawer", async ({ page, logIn }) => {
  await page.setViewportSize(PHONE);
  await logIn("/");
  const navigation = page.getByRole("navigation", { name: "Main" });
  await expect(page.getByRole("heading", { name: "Overview" })).toBeVisible();
  await expect(navigation).toBeHidden();
  await page.getByRole("button", { name: "Open navigation" }).click();
  await checkPage(page, "drawer");
  await navigation.getByRole("link", { name: "Usage" }).click();
  await expect(navigation).toBeHidden();
  await expect(page).toHaveURL("/usage");
  await page.goBack();
  await expect(page).toHaveTitle("Overview · O3");
});

test("the theme follows the system until one is chosen", async ({ page, logIn }) => {
  await page.emulateMedia({ colorScheme: "dark" });
  await logIn("/");
  const root = page.locator("html");
  await expect(root).toHaveCSS("color-scheme", "dark");
  await page.getByRole("button", { name: "Light theme" }).click();
  await page.reload();
  await expect(page.getByRole("button", { name: "Light theme" })).toHaveAttribute("aria-pressed", "true");
  await expect(root).toHaveCSS("color-scheme", "light");
  await page.getByRole("button", { name: "System theme" }).click();
  await expect(root).toHaveCSS("color-scheme", "dark");
});
