// Calls the admin API as a script does, with an access key and without a browser.

import type { Cluster, User } from "./cluster";

export async function callApi<T = { code: string }>(
  cluster: Cluster,
  { accessKey, secretKey }: User,
  request: `${string} /${string}`,
  body?: object,
) {
  const [method, path = ""] = request.split(" ");
  const response = await fetch(`${cluster.console}/api/v1${path}`, {
    method,
    headers: { Authorization: `Basic ${btoa(`${accessKey}:${secretKey}`)}`, "Content-Type": "application/json" },
    body: body && JSON.stringify(body),
  });
  const text = await response.text();
  return { status: response.status, text, json: JSON.parse(text || "null") as T };
}
