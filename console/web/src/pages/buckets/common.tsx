// What the pages of a bucket share.

import type { ComponentChildren } from "preact";
import { Badge, Card, fillTone, formatBytes, href, Loaded, Page, Progress, Tabs, useGet, useParams } from "../../kit";
import type { Schema } from "../../kit";
import "./buckets.css";

export type Bucket = Schema["Bucket"];

/** The path parameters of a bucket's API calls. */
export interface Address {
  volume: string;
  bucket: string;
}

export const addressOf = (bucket: Bucket): Address => ({ volume: bucket.volume, bucket: bucket.name });
export const browserHref = ({ volume, bucket }: Address, prefix = "") =>
  href(["buckets", volume, bucket], { prefix: prefix || undefined });

export const LAYOUTS = { OBJECT_STORE: "Object store", FILE_SYSTEM_OPTIMIZED: "Filesystem" } as const;

export function BucketBadges({ bucket }: { bucket: Bucket }) {
  return (
    <>
      {bucket.link && (
        <Badge tone="info">
          Link to /{bucket.link.volume}/{bucket.link.bucket}
        </Badge>
      )}
      {bucket.layout === "FILE_SYSTEM_OPTIMIZED" && <Badge>Filesystem</Badge>}
      {bucket.versioning === "enabled" && <Badge tone="good">Versioned</Badge>}
      {bucket.versioning === "suspended" && <Badge tone="warning">Versioning suspended</Badge>}
      {bucket.hasObjectLock && <Badge>Object lock</Badge>}
    </>
  );
}

/** The space that counts toward a quota, and how full the quota is. */
export function Space({ used, quota }: { used: number; quota: number }) {
  if (quota === 0) return <>{formatBytes(used)}</>;
  return (
    <div class="quota">
      {formatBytes(used)} of {formatBytes(quota)}
      <Progress label="Space quota" value={used} max={quota} tone={fillTone(used / quota)} />
    </div>
  );
}

interface BucketPageProps {
  tab: "Objects" | "Tables" | "Snapshots" | "Settings";
  children: (bucket: Bucket) => ComponentChildren;
}

/** The title and the tabs of the bucket that the address names. */
export function BucketPage({ tab, children }: BucketPageProps) {
  const { volume, bucket } = useParams<"volume" | "bucket">();
  const info = useGet("/volumes/{volume}/buckets/{bucket}", { path: { volume, bucket } });
  const tabs = Object.entries({
    Objects: href(["buckets", volume, bucket]),
    Snapshots: href(["buckets", volume, bucket, "snapshots"]),
    Settings: href(["buckets", volume, bucket, "settings"]),
    ...(info.data?.layout === "FILE_SYSTEM_OPTIMIZED" && { Tables: href(["buckets", volume, bucket, "tables"]) }),
  }).map(([label, target]) => ({ label, href: target, current: label === tab }));
  const crumbs = [
    { label: "Buckets", href: "/buckets" },
    { label: volume, href: href(["buckets"], { volume }) },
  ];
  return (
    <Page title={bucket} crumbs={crumbs} badges={info.data && <BucketBadges bucket={info.data} />}>
      <Tabs label="Bucket" tabs={tabs} />
      {info.data ? (
        children(info.data)
      ) : (
        <Card>
          <Loaded resource={info}>{() => null}</Loaded>
        </Card>
      )}
    </Page>
  );
}
