// A page that the S3 gateway serves shares the console's host, and with it the console's cookies.

import { AwsClient } from "aws4fetch";
import { expect, test } from "./harness";

test("a page of the S3 gateway can neither use nor replace the session", async ({
  page,
  context,
  request,
  cluster,
  logIn,
  allowedOrigins,
}) => {
  const bucket = "cross-origin";
  await cluster.s3("PUT", bucket);
  await cluster.s3("PUT", `${bucket}/page.html`, { body: "<h1>Hello</h1>", headers: { "Content-Type": "text/html" } });
  const { accessKey, secretKey } = await cluster.createUser("cross-origin-eve");
  const planted = (await request.post("/api/v1/session", { data: { accessKey, secretKey } })).headers()["set-cookie"];

  await logIn("/");
  const objects = `${cluster.console}/api/v1/volumes/s3v/buckets/${bucket}`;
  const s3 = cluster.variable("OZONE_S3_ENDPOINT");
  const keys = { accessKeyId: cluster.admin.accessKey, secretAccessKey: cluster.admin.secretKey };
  const signer = new AwsClient({ ...keys, service: "s3", region: cluster.variable("AWS_REGION") });
  const link = await signer.sign(`${s3}/${bucket}/page.html`, { aws: { signQuery: true } });
  allowedOrigins.push(s3);
  const hostile = await context.newPage();
  await hostile.goto(link.url);
  await expect(hostile.getByRole("heading")).toHaveText("Hello");

  const outcomes = await hostile.evaluate(async (objects) => {
    const attempt = (path: string, init: RequestInit) =>
      fetch(`${objects}/${path}`, { credentials: "include", ...init }).then(
        (response) => response.type,
        () => "blocked",
      );
    const body = JSON.stringify({ objects: [{ key: "page.html" }] });
    return [
      await attempt("objects", {}),
      await attempt("objects/delete", { method: "POST", mode: "no-cors", body }),
      await attempt("objects/delete", { method: "POST", body, headers: { "Content-Type": "application/json" } }),
      localStorage.getItem("csrfToken"),
    ];
  }, objects);
  expect(outcomes).toEqual(["blocked", "blocked", "blocked", null]);
  expect(await cluster.s3("GET", `${bucket}/page.html`)).toBe("<h1>Hello</h1>");

  // The longer path makes the browser send the planted cookie first.
  await hostile.evaluate((cookie) => (document.cookie = `${cookie}; Path=/api/v1/session`), planted?.split(";")[0]);
  expect(await context.cookies()).toHaveLength(2);
  await page.reload();
  await expect(page.getByRole("button", { name: `Account of ${cluster.admin.name}` })).toBeVisible();
});
