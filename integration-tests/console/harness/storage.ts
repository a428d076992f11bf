// What the specs for buckets and objects share.

import { createHash } from "node:crypto";
import type { Cluster, Page, User } from "./index";

export const md5 = (data: string | Uint8Array) => createHash("md5").update(data).digest();

export const basic = ({ accessKey, secretKey }: User) => `Basic ${btoa(`${accessKey}:${secretKey}`)}`;

/** The texts of all elements `name` in an S3 document. */
export const elements = (xml: string, name: string) =>
  [...xml.matchAll(new RegExp(`<${name}>(.*?)</${name}>`, "gs"))].map((match) => match[1]);

interface Request {
  query?: Record<string, string>;
  headers?: Record<string, string>;
  json?: object;
  body?: string | Uint8Array<ArrayBuffer>;
  user?: User;
}

/** Calls the admin API as a script does. `path` starts with `VOLUME/buckets`. */
export function callApi(cluster: Cluster, method: string, path: string, request: Request = {}) {
  const { query, json, user = cluster.admin } = request;
  const headers = {
    Authorization: basic(user),
    ...(json && { "Content-Type": "application/json" }),
    ...request.headers,
  };
  const url = `${cluster.console}/api/v1/volumes/${path}?${new URLSearchParams(query)}`;
  return fetch(url, { method, headers, body: json ? JSON.stringify(json) : request.body });
}

/** Stores a bucket's subresource, such as `versioning`, through S3. */
export const putSetting = (cluster: Cluster, bucket: string, name: string, body: string) =>
  cluster.s3("PUT", bucket, { query: { [name]: "" }, body, headers: { "Content-MD5": md5(body).toString("base64") } });

export const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });

/** Clicks a button of the topmost dialog. */
export const submit = (page: Page, name: string) =>
  page.getByRole("dialog").last().getByRole("button", { name, exact: true }).click();

export async function chooseAction(page: Page, subject: string, action: string, index = 0) {
  await button(page, `Actions for ${subject}`).nth(index).click();
  await page.getByRole("menuitem", { name: action }).click();
}
