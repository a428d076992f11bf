// Identity policies for access to one bucket.

export type Template = "read" | "write";

/** Returns a policy that allows reading, or also writing, the keys of `bucket` that start with `prefix`. */
export function bucketPolicy(template: Template, bucket: string, prefix: string): string {
  // These characters would otherwise be wildcards or start a variable.
  const literal = (text: string) => text.replace(/[*?$]/g, (character) => `\${${character}}`);
  const [arn, keys] = [`arn:aws:s3:::${literal(bucket)}`, `${literal(prefix)}*`];
  const writes = template === "write";
  const allow = (Sid: string, actions: string[], Resource: string) => {
    return { Sid, Effect: "Allow", Action: actions.map((action) => `s3:${action}`), Resource };
  };
  const listing = ["ListBucket", "ListBucketVersions", ...(writes ? ["ListBucketMultipartUploads"] : [])];
  const changes = ["PutObject", "PutObjectTagging", "DeleteObject", "AbortMultipartUpload", "ListMultipartUploadParts"];
  const Statement = [
    allow("Locate", ["GetBucketLocation"], arn),
    { ...allow("List", listing, arn), Condition: prefix ? { StringLike: { "s3:prefix": keys } } : undefined },
    allow("Read", ["GetObject", "GetObjectVersion", "GetObjectTagging"], `${arn}/${keys}`),
    ...(writes ? [allow("Write", changes, `${arn}/${keys}`)] : []),
  ];
  return JSON.stringify({ Version: "2012-10-17", Statement }, null, 2);
}
