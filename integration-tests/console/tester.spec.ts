// The policy tester. Each verdict is compared with the result of the real S3 request.

import { checkPage, expect, test, type Cluster, type User } from "./harness";
import { callApi } from "./harness/api";

// These tests open buckets to everybody, which other specs would see.
test.use({ clusterOptions: { datanodes: 3 } });

interface Verdict {
  allowed: boolean;
  rule: string;
  detail?: string | null;
  statements: { policy: string | null; index: number; decides: boolean; groups: string[] }[];
}

const ANONYMOUS: User = { name: "", accessKey: "", secretKey: "" };
const TAGS = "<Tagging><TagSet><Tag><Key>level</Key><Value>secret</Value></Tag></TagSet></Tagging>";
const VERSIONING = "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>";
const BLOCK = (value: boolean) =>
  `<PublicAccessBlockConfiguration><IgnorePublicAcls>${value}</IgnorePublicAcls><RestrictPublicBuckets>${value}</RestrictPublicBuckets></PublicAccessBlockConfiguration>`;

/** The real request of each action: its method, key, subresource and body. None changes a later verdict. */
const REQUESTS: [action: string, method: string, key: string, subresource?: string, body?: string][] = [
  ["GetObject", "GET", "open/a"],
  ["GetObject", "GET", "secret/a"],
  ["GetObject", "GET", "open/missing"],
  ["GetObjectAcl", "GET", "open/a", "acl"],
  ["GetObjectTagging", "GET", "open/a", "tagging"],
  ["PutObjectTagging", "PUT", "secret/a", "tagging", TAGS],
  ["DeleteObjectTagging", "DELETE", "open/a", "tagging"],
  ["PutObject", "PUT", "open/new"],
  ["DeleteObject", "DELETE", "open/new"],
  ["ListBucket", "GET", ""],
  ["ListBucketVersions", "GET", "", "versions"],
  ["ListBucketMultipartUploads", "GET", "", "uploads"],
  ["GetBucketAcl", "GET", "", "acl"],
  ["GetBucketPolicy", "GET", "", "policy"],
  ["GetLifecycleConfiguration", "GET", "", "lifecycle"],
  ["PutLifecycleConfiguration", "DELETE", "", "lifecycle"],
  ["PutBucketVersioning", "PUT", "", "versioning", VERSIONING],
  // The bucket is not empty.
  ["DeleteBucket", "DELETE", ""],
];

const statement = (Effect: string, action: string, resource: string, rest: object = {}) => {
  return { Effect, Action: `s3:${action}`, Resource: `arn:aws:s3:::${resource}`, ...rest };
};
const policy = (...Statement: object[]) => JSON.stringify({ Version: "2012-10-17", Statement });

const users: Record<string, User> = { anonymous: ANONYMOUS };
const who = (name: string) => users[name] ?? ANONYMOUS;
const BUCKETS = ["private", "shared", "public", "blocked", "acl", "native", "modes"];

async function setUp(cluster: Cluster) {
  const admin = (request: `${string} /${string}`, body?: object) => callApi(cluster, cluster.admin, request, body);
  users.admin = cluster.admin;
  for (const name of ["owner", "guest", "reader", "stranger"]) users[name] = await cluster.createUser(`t-${name}`);
  const user = who("owner");
  const put = (path: string, subresource: string, body: string, headers = {}) =>
    cluster.s3("PUT", `t-${path}`, { user, query: { [subresource]: "" }, body, headers });
  await cluster.s3("PUT", "t-private", { user });
  await cluster.ozone("sh", "bucket", "create", "/s3v/t-modes", "--layout=FILE_SYSTEM_OPTIMIZED", "--user=t-owner");
  for (const bucket of BUCKETS) {
    const headers: Record<string, string> = bucket === "acl" ? { "x-amz-object-ownership": "ObjectWriter" } : {};
    if (bucket !== "modes" && bucket !== "private") await cluster.s3("PUT", `t-${bucket}`, { user, headers });
    for (const key of ["open/a", "secret/a"]) await cluster.s3("PUT", `t-${bucket}/${key}`, { user, body: "x" });
  }
  const [guest, everybody] = [{ Principal: { AWS: "t-guest" } }, { Principal: "*" }];
  const elsewhere = { Condition: { IpAddress: { "aws:SourceIp": "192.0.2.0/24" } } };
  const plain = { Condition: { Bool: { "aws:SecureTransport": "false" } } };
  const tagged = { Condition: { StringEquals: { "s3:ExistingObjectTag/level": "secret" } } };
  await put("shared/secret/a", "tagging", TAGS);
  const shared = policy(
    statement("Allow", "Get*", "t-shared/*", guest),
    statement("Deny", "GetObject", "t-shared/*", { ...everybody, ...tagged }),
    statement("Allow", "ListBucket", "t-shared", { ...guest, ...elsewhere }),
    statement("Deny", "PutObject", "t-shared/*", { ...everybody, ...plain }),
  );
  await put("shared", "policy", shared);
  for (const bucket of ["public", "blocked"]) {
    await put(bucket, "publicAccessBlock", BLOCK(false));
    await put(bucket, "policy", policy(statement("Allow", "GetObject", `t-${bucket}/open/*`, everybody)));
  }
  await put("blocked", "publicAccessBlock", BLOCK(true));
  await put("acl", "acl", "", { "x-amz-grant-read": 'id="t-guest"' });
  await put("acl/open/a", "acl", "", { "x-amz-grant-read": 'id="t-guest"' });
  await cluster.ozone("sh", "bucket", "addacl", "/s3v/t-native", "-a", "user:t-guest:rl");
  await cluster.ozone("sh", "key", "addacl", "/s3v/t-native/open/a", "-a", "user:t-guest:r");
  await cluster.ozone("fs", "-chmod", "755", "/s3v/t-modes");
  await cluster.ozone("fs", "-chmod", "700", "/s3v/t-modes/secret");
  const document = policy(statement("Allow", "Get*", "t-*"), statement("Deny", "*", "t-private/secret/*"));
  await admin("POST /policies", { name: "t-read", document });
  await admin("PUT /policy/attachments?policy=t-read&kind=group&name=t-readers");
  await admin("PUT /group/members?group=t-readers&user=t-reader");

  await cluster.ozone("tenant", "create", "t-acme");
  for (const name of ["boss", "worker"]) {
    const keys = await cluster.json<User>("tenant", "user", "assign", name, "--tenant=t-acme");
    users[name] = { ...keys, name: keys.accessKey };
  }
  await cluster.ozone("tenant", "user", "assignadmin", "t-acme$boss");
  await cluster.s3("PUT", "t-private", { user: who("worker") });
  await cluster.s3("PUT", "t-private/open/a", { user: who("worker") });
  await cluster.ozone("sh", "volume", "create", "/t-closed");
  await cluster.ozone("sh", "bucket", "create", "/t-closed/source", "--user=t-owner");
  await cluster.ozone("sh", "bucket", "link", "/t-closed/source", "/s3v/t-link");
}

function ask(cluster: Cluster, caller: User, user: User, action: string, path: string, rest: object = {}) {
  const [bucket, ...key] = path.split("/");
  const body = { user: user.name, action, bucket: `t-${bucket}`, key: key.join("/"), tls: false, ...rest };
  return callApi<Verdict>(cluster, caller, "POST /access-tests", body);
}

async function realStatus(cluster: Cluster, user: User, method: string, path: string, subresource = "", body?: string) {
  const query = subresource ? { [subresource]: "" } : {};
  const response = await (user === ANONYMOUS
    ? fetch(`${cluster.variable("OZONE_S3_ENDPOINT")}/${path}?${subresource}`, { method, body })
    : cluster.s3Response(method, path, { user, query, body }));
  await response.arrayBuffer();
  return response.status;
}

test.describe.configure({ mode: "serial" });
test.beforeAll(({ cluster }) => setUp(cluster));

test("every verdict equals the result of the real request", async ({ cluster }) => {
  const outsiders = ["admin", "owner", "guest", "reader", "stranger", "anonymous"];
  const cases = BUCKETS.map((bucket) => outsiders.map((name) => [bucket, name] as const));
  cases.push(
    [
      ["private", "boss"],
      ["private", "worker"],
    ],
    [["link", "owner"]],
  );
  const differences: string[] = [];
  const compare = async (name: string, action: string, path: string, send: () => Promise<number>) => {
    const { status, json } = await ask(cluster, cluster.admin, who(name), action, path);
    const real = await send();
    // A denied action on a missing key gets 404 instead, if the decision needs the object and the user may list it.
    // The real listings have no delimiter.
    const allowed = json.allowed && !json.detail?.includes("without the delimiter");
    const agrees = allowed ? real !== 403 : real === 403 || (real === 404 && path.endsWith("missing"));
    if (status !== 200 || real === 500 || real === 503 || !agrees)
      differences.push(`${name} ${action} ${path}: ${real} ${json.rule}`);
  };
  await Promise.all(
    cases.map(async (ofOneBucket) => {
      for (const [bucket, name] of ofOneBucket) {
        for (const [action, method, key, subresource, body] of REQUESTS) {
          const path = key ? `${bucket}/${key}` : bucket;
          await compare(name, action, path, () =>
            realStatus(cluster, who(name), method, `t-${path}`, subresource, body),
          );
        }
      }
    }),
  );
  for (const name of [...outsiders, "worker"]) {
    const send = (method: string, path: string) => () => realStatus(cluster, who(name), method, path);
    await compare(name, "ListAllMyBuckets", "", send("GET", ""));
    await compare(name, "CreateBucket", `of-${name}`, send("PUT", `t-of-${name}`));
    const replace = () => realStatus(cluster, who(name), "PUT", "t-private", "policy", "not a policy");
    await compare(name, "PutBucketPolicy", "private", replace);
    await compare(name, "DeleteBucketPolicy", "private", () =>
      realStatus(cluster, who(name), "DELETE", "t-private", "policy"),
    );
  }
  expect(differences).toEqual([]);
});

test("the verdict names the deciding rule and statement", async ({ cluster }) => {
  for (const [name, action, path, expected, rest] of [
    ["admin", "GetObject", "private/open/a", "allow ADMIN"],
    ["owner", "GetObject", "private/open/a", "allow OWNER"],
    ["boss", "GetObject", "private/open/a", "allow TENANT_ADMIN"],
    ["guest", "CreateBucket", "new", "allow ACCOUNT"],
    ["reader", "GetObject", "private/open/a", "allow IDENTITY_POLICY t-read#0 t-readers"],
    ["reader", "GetObject", "private/secret/a", "deny IDENTITY_POLICY t-read#1 t-readers"],
    ["reader", "GetObject", "private/open/missing", "deny MISSING_KEY"],
    ["reader", "PutObject", "private/open/a", "deny NO_ALLOW"],
    ["guest", "GetObject", "shared/open/a", "allow BUCKET_POLICY bucket#0"],
    ["admin", "GetObject", "shared/secret/a", "deny BUCKET_POLICY bucket#1"],
    ["guest", "ListBucket", "shared", "allow BUCKET_POLICY bucket#2", { address: "192.0.2.9" }],
    ["owner", "PutObject", "shared/b", "deny BUCKET_POLICY bucket#3"],
    ["owner", "PutObject", "shared/b", "allow OWNER", { tls: true }],
    ["anonymous", "GetObject", "public/open/a", "allow BUCKET_POLICY bucket#0"],
    ["anonymous", "GetObject", "blocked/open/a", "deny PUBLIC_BLOCK"],
    ["anonymous", "GetObject", "private/open/a", "deny DEFAULT_DENY"],
    ["guest", "GetObject", "acl/open/a", "allow S3_ACL"],
    ["guest", "GetObject", "native/open/a", "allow NATIVE_ACL"],
    ["guest", "GetObject", "native/secret/a", "deny NATIVE_ACL"],
    ["guest", "GetObject", "modes/open/a", "allow MODE"],
    ["reader", "GetObject", "modes/secret/a", "deny MODE"],
    ["owner", "PutObject", "link/a", "deny VOLUME_ACL"],
    ["stranger", "GetObject", "private/open/a", "allow IDENTITY_POLICY t-read#0 t-readers", { groups: ["t-readers"] }],
  ] as const) {
    const { allowed, rule, statements } = (await ask(cluster, cluster.admin, who(name), action, path, rest)).json;
    const deciding = statements.filter(({ decides }) => decides);
    const causes = deciding.flatMap(({ policy, index, groups }) => [`${policy ?? "bucket"}#${index}`, ...groups]);
    expect.soft([allowed ? "allow" : "deny", rule, ...causes].join(" "), `${name} ${action} ${path}`).toBe(expected);
  }
});

test("a user tests only herself, and learns nothing that she may not read", async ({ cluster }) => {
  const [guest, owner] = [who("guest"), who("owner")];
  const own = await ask(cluster, guest, guest, "GetObject", "shared/open/a");
  expect(own.json).toMatchObject({ allowed: true, rule: "BUCKET_POLICY", statements: [], hidesBucketPolicy: true });
  expect((await ask(cluster, owner, owner, "PutObject", "shared/a")).json.statements).toMatchObject([{ index: 3 }]);
  const [existing, missing] = await Promise.all(
    ["secret/a", "secret/b"].map((key) => ask(cluster, guest, guest, "GetObject", `shared/${key}`)),
  );
  expect(existing?.json.rule).toBe("UNDISCLOSED");
  expect(existing?.text).toBe(missing?.text);
  for (const [user, rest] of [
    [owner],
    [ANONYMOUS],
    [guest, { address: "192.0.2.9" }],
    [guest, { groups: ["t-readers"] }],
  ] as const) {
    expect((await ask(cluster, guest, user, "ListBucket", "shared", rest)).status).toBe(403);
  }
});

test("the page explains a verdict", async ({ page, logIn }) => {
  await logIn("/policy-tester?user=t-reader");
  await page.getByLabel("Bucket").fill("t-private");
  await page.getByLabel("Key", { exact: true }).fill("secret/a");
  await page.getByRole("button", { name: "Test request" }).click();
  await expect(page.getByRole("region", { name: "Verdict" })).toContainText("DeniedAn identity policy denies");
  await expect(page.locator(".statement")).toContainText([
    "DenyStatement 2 of t-read, attached to group t-readersDecides",
    "AllowStatement 1 of t-read",
  ]);
  await checkPage(page, "tester");
  await page.getByLabel("Key", { exact: true }).fill("open/a");
  await expect(page.getByRole("region", { name: "Verdict" })).toHaveCount(0);

  await logIn("/policy-tester", who("guest"));
  await expect(page.getByLabel("Anonymous request")).toHaveCount(0);
  await page.getByLabel("Bucket").fill("t-shared");
  await page.getByLabel("Key", { exact: true }).fill("open/a");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("region", { name: "Verdict" })).toContainText("AllowedThe bucket policy allows");
  await expect(page.getByText("its statements are left out")).toBeVisible();
});
