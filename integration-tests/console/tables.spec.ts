import { createHash } from "node:crypto";
import { checkPage, expect, test } from "./harness";

test("a table shows its schema and the exact IDs of its snapshots", async ({ page, cluster, logIn }) => {
  await cluster.ozone("iceberg", "create", "lake");
  const post = (path: string, body: string) => {
    const headers = { "x-amz-content-sha256": createHash("sha256").update(body).digest("hex") };
    return cluster.s3("POST", `_iceberg/v1/lake/namespaces${path}`, { body, headers });
  };
  const type = { type: "list", "element-id": 2, element: "long", "element-required": true };
  const schema = { type: "struct", fields: [{ id: 1, name: '<b>"1"</b>', required: false, type }] };
  await post("", '{"namespace": ["sales"]}');
  for (const name of ["orders", "<i>ü/&"]) await post("/sales/tables", JSON.stringify({ name, schema }));
  const id = "9223372036854775001";
  const snapshot = `{"snapshot-id": ${id}, "sequence-number": 1, "timestamp-ms": ${Date.now()}, "manifest-list": "m",
    "summary": {"operation": "append", "total-records": "12", "total-data-files": "1"}}`;
  const main = `{"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": ${id}}`;
  await post("/sales/tables/orders", `{"updates": [{"action": "add-snapshot", "snapshot": ${snapshot}}, ${main}]}`);

  await logIn("/buckets/s3v/lake");
  for (const name of ["Tables", "sales"]) await page.getByRole("link", { name, exact: true }).click();
  await expect(page.getByRole("table", { name: "Tables" }).getByRole("link")).toHaveText(["orders", "<i>ü/&"]);
  await page.getByRole("link", { name: "orders" }).click();
  const cells = (name: string) => page.getByRole("table", { name }).locator("tbody tr > *");
  await expect(cells("Schema")).toHaveText(['<b>"1"</b>', "list<long>", "No"]);
  await expect(cells("Snapshots")).toHaveText([`${id} Current`, /./, "append", "12", "1"]);
  await checkPage(page, "table");
});
