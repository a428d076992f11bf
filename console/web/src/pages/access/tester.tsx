// The policy tester. The OM decides; this page only words its verdict.

import { FlaskConical } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Badge, Card, Checkbox, Empty, Facts, Form, Message, Name, Notice, Page, Select } from "../../kit";
import { TextField, useQuery, useSession, type Schema } from "../../kit";
import { NameField, NameLink } from "./parts";

type Action = Schema["TestedAction"];
type Verdict = Schema["AccessVerdict"];

/** What each action applies to. */
const TARGETS: Record<Action, "key" | "prefix" | "bucket" | "none"> = {
  GetObject: "key",
  PutObject: "key",
  DeleteObject: "key",
  GetObjectAcl: "key",
  GetObjectTagging: "key",
  PutObjectTagging: "key",
  DeleteObjectTagging: "key",
  ListBucket: "prefix",
  ListBucketVersions: "prefix",
  ListBucketMultipartUploads: "prefix",
  ListAllMyBuckets: "none",
  CreateBucket: "bucket",
  DeleteBucket: "bucket",
  GetBucketAcl: "bucket",
  GetBucketPolicy: "bucket",
  PutBucketPolicy: "bucket",
  DeleteBucketPolicy: "bucket",
  GetLifecycleConfiguration: "bucket",
  PutLifecycleConfiguration: "bucket",
  PutBucketVersioning: "bucket",
};
const ACTIONS = (Object.keys(TARGETS) as Action[]).map((action) => [action, `s3:${action}`] as const);
const CONNECTIONS = [
  ["", "Like mine"],
  ["true", "With TLS"],
  ["false", "Without TLS"],
] as const;

function explain({ rule, allowed }: Verdict): string {
  const verb = allowed ? "allows" : "denies";
  const override = allowed ? "" : " A Deny overrides every Allow.";
  const texts: Record<string, string> = {
    ADMIN: "The user is an admin, and no policy denies the request.",
    TENANT_ADMIN: "The user is an admin of the tenant, and no policy denies the request.",
    OWNER: "The user is the owner, and has no identity policy that would restrict her.",
    ACCOUNT: "A user without identity policies can list and create buckets.",
    IDENTITY_POLICY: `An identity policy ${verb} the request.${override}`,
    BUCKET_POLICY: `The bucket policy ${verb} the request.${override}`,
    S3_ACL: "The S3 ACL of the bucket or the object allows the request.",
    PUBLIC_BLOCK: "A public policy or ACL would allow the request, but the bucket blocks public access.",
    VOLUME_ACL: "The native ACL of the volume, or of a bucket link, does not admit the user.",
    NATIVE_ACL: `No policy decides the request, so native ACLs do. They ${allowed ? "allow" : "do not allow"} it.`,
    MODE: `The mode of a file or directory ${verb} the request.`,
    RANGER: `The bucket is bound to Apache Ranger, whose policies ${allowed ? "allow" : "do not allow"} the request.`,
    SUPERUSER: "The user is in the superuser group, to which modes do not apply.",
    NO_ALLOW:
      "The user has identity policies, and no statement allows the request. Owning the bucket is not enough then.",
    DEFAULT_DENY: "No policy, ACL or ownership allows the request, so it is denied by default.",
    MISSING_KEY:
      "The request would be allowed if the key existed. It does not, and a user who cannot list the bucket gets 403 instead of 404.",
    USER_REFUSED: "Every request of this user is refused.",
    NOT_PUBLIC: "Snapshots and the trash are never public.",
    UNDISCLOSED: "The cause depends on the object, which you may not see. An admin can test this request for you.",
  };
  return texts[rule] ?? rule;
}

export function TesterPage() {
  const session = useSession();
  const [linkedUser] = useQuery("user");
  const [form, setForm] = useState({
    user: (session.isAdmin && linkedUser) || session.user,
    isAnonymous: false,
    action: "GetObject" as Action,
    bucket: "",
    key: "",
    address: "",
    tls: "" as (typeof CONNECTIONS)[number][0],
    groups: "",
  });
  // A verdict is shown only beside the request that it belongs to.
  const [result, setResult] = useState<{ form: typeof form; verdict: Verdict }>();
  const field = <Name extends keyof typeof form>(name: Name) => ({
    value: form[name],
    onChange: (value: (typeof form)[Name]) => setForm({ ...form, [name]: value }),
  });
  const target = TARGETS[form.action];
  const isFederated = session.isAdmin && !form.isAnonymous && /^oidc[.:]/.test(form.user);
  const test = async () => {
    setResult(undefined);
    const body = {
      user: form.isAnonymous ? "" : form.user,
      action: form.action,
      bucket: form.bucket,
      key: target === "key" || target === "prefix" ? form.key : undefined,
      address: form.address.trim(),
      tls: form.tls === "" ? undefined : form.tls === "true",
      groups: isFederated ? form.groups.split(",").flatMap((group) => group.trim() || []) : undefined,
    };
    setResult({ form, verdict: await api.post("/access-tests", { body }) });
  };
  return (
    <Page title="Policy tester" description="Find out whether an S3 request would be allowed, and which rule decides.">
      <div class="tester">
        <Card title="Request">
          <Form submit="Test request" onSubmit={test}>
            {session.isAdmin && !form.isAnonymous && (
              <NameField kind="user" label="User" unknown="The OM has no record of this user." {...field("user")} />
            )}
            {session.isAdmin && <Checkbox label="Anonymous request" {...field("isAnonymous")} />}
            {isFederated && (
              <TextField label="Groups from the provider" hint="Such as oidc:dev, oidc:ops" {...field("groups")} />
            )}
            <Select label="Action" options={ACTIONS} {...field("action")} />
            {target !== "none" && <TextField label="Bucket" required {...field("bucket")} />}
            {target === "key" && <TextField label="Key" required {...field("key")} />}
            {target === "prefix" && <TextField label="Prefix" {...field("key")} />}
            <div class="fields">
              <TextField label="Client address" placeholder="Mine" {...field("address")} />
              <Select label="Connection" options={CONNECTIONS} {...field("tls")} />
            </div>
          </Form>
        </Card>
        <div class="stack" aria-live="polite">
          {result?.form === form ? (
            <Result verdict={result.verdict} />
          ) : (
            <Card>
              <Empty icon={FlaskConical} title="Describe a request, and test it">
                The OM evaluates it with the code that authorizes real requests. Nothing is read or changed.
              </Empty>
            </Card>
          )}
        </div>
      </div>
    </Page>
  );
}

function Result({ verdict }: { verdict: Verdict }) {
  const statements = [...verdict.statements].sort((a, b) => Number(b.decides) - Number(a.decides));
  return (
    <>
      <Card title="Verdict">
        <Notice tone={verdict.allowed ? "good" : "danger"}>
          <p class="access-verdict">{verdict.allowed ? "Allowed" : "Denied"}</p>
          <p>{explain(verdict)}</p>
          {verdict.detail && <Message text={verdict.detail} />}
          {verdict.allowed && verdict.isKeyMissing && <p>The key does not exist, so the request would get 404.</p>}
        </Notice>
        <Facts
          items={[
            ["Volume", verdict.volume],
            ["Client", `${verdict.address || "Unknown address"}, ${verdict.tls ? "with" : "without"} TLS`],
            ["Groups", <Name value={verdict.groups.join(", ") || "None"} />],
          ]}
        />
      </Card>
      <Card
        title="Matching statements"
        description={
          verdict.hidesBucketPolicy && "You may not read the bucket's policy, so its statements are left out."
        }
      >
        {statements.map((statement) => (
          <Statement key={`${statement.policy}/${statement.index}`} {...statement} />
        ))}
        {statements.length === 0 && (
          <p class="muted">None. A statement matches if its principal, action, resource and conditions all do.</p>
        )}
      </Card>
    </>
  );
}

function Statement({ policy, isDirect, groups, index, isDeny, decides, text }: Schema["AccessStatement"]) {
  const { isAdmin } = useSession();
  const sources = [...(isDirect ? ["the user"] : []), ...groups.map((group) => `group ${group}`)];
  return (
    <div class="statement">
      <div class="row">
        <Badge tone={isDeny ? "danger" : "good"}>{isDeny ? "Deny" : "Allow"}</Badge>
        <span>
          Statement {index + 1} of{" "}
          {policy ? isAdmin ? <NameLink kind="policy" name={policy} /> : <Name value={policy} /> : "the bucket policy"}
          {sources.length > 0 && <Name value={`, attached to ${sources.join(" and ")}`} />}
        </span>
        {decides && <Badge tone="info">Decides</Badge>}
      </div>
      <pre>
        {text ? JSON.stringify(JSON.parse(text), null, 2) : "The stored policy is invalid, so it denies everything."}
      </pre>
    </div>
  );
}
