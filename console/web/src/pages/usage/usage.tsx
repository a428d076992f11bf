// Where the space and the files are: a treemap with its table, the sizes of files, and the folders with small files.

import { ChartPie, CornerLeftUp, Files, FolderOpen } from "lucide-preact";
import { Button, Card, Empty, Loaded, Name, Notice, Page, Segmented, Stat, Table, type Schema } from "../../kit";
import { formatBytes, formatCount, formatPercent, href, plural, useGet, useQuery } from "../../kit";
import { Histogram } from "./histogram";
import { childKind, entries, placeHref, placeQuery, trail, type Entry, type Measure, type Place } from "./place";
import { Treemap } from "./treemap";
import "./usage.css";

const CHILDREN = 100;
const SMALL_FILE_FOLDERS = 20;

export function UsagePage() {
  const [[volume], [bucket], [prefix]] = [useQuery("volume"), useQuery("bucket"), useQuery("prefix")];
  const [by, setBy] = useQuery("by");
  const place = { volume, bucket, prefix };
  const measure: Measure = by === "keys" ? "keys" : "bytes";
  const usage = useGet("/usage", { query: { ...placeQuery(place), by: measure, limit: CHILDREN } });
  const smallFiles = useGet("/usage/small-files", {
    query: { volume: volume || undefined, bucket: bucket || undefined, limit: SMALL_FILE_FOLDERS },
  });
  const crumbs = trail(place, measure);
  const title = crumbs.pop()?.label ?? "";
  const up = crumbs.at(-1)?.href;
  const browse = href(["buckets", volume, bucket], { prefix: prefix || undefined });

  return (
    <Page
      title={title}
      crumbs={up ? crumbs : undefined}
      description={!up && "Where the space and the files are, in all buckets that you may list."}
      actions={
        <>
          {up && <Button icon={CornerLeftUp} label="Up one level" href={up} />}
          {bucket && (
            <Button icon={FolderOpen} href={browse}>
              Browse
            </Button>
          )}
          <Segmented
            label="Measure"
            value={measure}
            onChange={(value) => setBy(value === "keys" ? value : "")}
            options={[
              ["bytes", "By size"],
              ["keys", "By file count"],
            ]}
          />
        </>
      }
    >
      <Loaded resource={usage}>
        {(data) => (
          <>
            <Gaps gaps={data.gaps} />
            <Figures usage={data} hasPrefix={prefix !== ""} />
            <Breakdown place={place} usage={data} measure={measure} up={up} />
            {data.totals.keys > 0 && (
              <div class="columns">
                <Card title="File sizes" description="The number of files of each size. Small files are amber.">
                  <Histogram usage={data} />
                </Card>
                {/* A user may be allowed to list a folder but not its bucket. */}
                {!(prefix && smallFiles.error) && (
                  <Card
                    flush
                    title="Folders with the most small files"
                    description={`Files under ${formatBytes(data.smallFileLimit)} directly in a folder${
                      prefix ? ", in the whole bucket" : ""
                    }.`}
                  >
                    <Loaded resource={smallFiles}>{(list) => <SmallFiles list={list} place={place} />}</Loaded>
                  </Card>
                )}
              </div>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}

/** Says which figures are incomplete. */
function Gaps({ gaps }: { gaps: Schema["UsageGaps"] }) {
  return (
    <>
      {gaps.pendingKeys > 0 && (
        <Notice tone="warning">
          <b>The figures of folders and file sizes are incomplete.</b> They still lack{" "}
          {plural(gaps.pendingKeys, "file")} from before the upgrade. The OM is counting these.
        </Notice>
      )}
      {gaps.isPartial && (
        <Notice tone="warning">
          <b>These figures are lower bounds.</b> Some folders are closed to you, or there is too much to count at once.
        </Notice>
      )}
      {gaps.isTooDeep && (
        <Notice>The folders at this depth have no counters, and too many files to count. Some are not shown.</Notice>
      )}
    </>
  );
}

function Figures({ usage, hasPrefix }: { usage: Schema["Usage"]; hasPrefix: boolean }) {
  const { totals, histogram, smallFileLimit, retainedBytes, gaps } = usage;
  const small = histogram.reduce((sum, { minBytes, keys }) => sum + (minBytes < smallFileLimit ? keys : 0), 0);
  const bound = (isLower: boolean) => (isLower ? "≥ " : "");
  const atLeast = bound(gaps.isPartial || (hasPrefix && gaps.pendingKeys > 0));
  const isHistogramPartial = gaps.isPartial || gaps.pendingKeys > 0;
  return (
    <div class="stats">
      <Stat label="Size" value={atLeast + formatBytes(totals.bytes)}>
        {totals.keys > 0 && `${formatBytes(totals.bytes / totals.keys)} per file on average`}
      </Stat>
      <Stat label="Files" value={atLeast + formatCount(totals.keys)}>
        Current versions only
      </Stat>
      <Stat label="After replication" value={atLeast + formatBytes(totals.replicatedBytes)}>
        {retainedBytes > 0 && `and ${formatBytes(retainedBytes)} in old versions, snapshots and uploads`}
      </Stat>
      <Stat label="Small files" value={bound(isHistogramPartial) + formatCount(small)}>
        {totals.keys > 0 && !isHistogramPartial && `${formatPercent(small / totals.keys)} are under `}
        {totals.keys > 0 && !isHistogramPartial && formatBytes(smallFileLimit)}
      </Stat>
    </div>
  );
}

function Breakdown(props: { place: Place; usage: Schema["Usage"]; measure: Measure; up: string | undefined }) {
  const { place, usage } = props;
  const kind = childKind(place);
  if (usage.totals.keys === 0) {
    return (
      <Card>
        <Empty icon={ChartPie} title="No files here yet" action={<Button href="/buckets">Go to buckets</Button>}>
          Files appear on this page as soon as they are written.
        </Empty>
      </Card>
    );
  }
  // Empty files have no area.
  const measure = usage.totals.bytes === 0 ? "keys" : props.measure;
  const rows = entries(place, usage, props.measure);
  const name = (entry: Entry) => (
    <a class={entry.href ? "link entry" : "muted entry"} href={entry.href}>
      <i style={{ background: `var(--chart-${entry.colour})` }} />
      <Name value={entry.name} />
    </a>
  );
  return (
    <Card
      flush
      title={`${kind.charAt(0).toUpperCase()}${kind.slice(1)}s by ${measure === "keys" ? "file count" : "size"}`}
      description={
        <>
          {usage.gaps.isRankingApproximate
            ? "There are too many folders of similar size to compare them all, so a larger one may be missing. "
            : usage.children.length === CHILDREN && usage.hasMoreChildren && `The largest ${CHILDREN} are shown. `}
          <span class="hide-on-phone">Click to open, or use the arrow keys, Enter and Backspace.</span>
        </>
      }
    >
      <div class="breakdown">
        <Treemap key={placeHref(place, measure)} entries={rows} measure={measure} up={props.up} />
        <div class="scrolled" tabIndex={0} role="group" aria-label="Table of the treemap">
          <Table
            label="Contents"
            rows={rows}
            rowKey={(entry) => entry.id}
            empty={null}
            columns={[
              { header: "Name", cell: name },
              { header: "Size", kind: "number", cell: ({ totals }) => formatBytes(totals.bytes) },
              { header: "Files", kind: "number", cell: ({ totals }) => formatCount(totals.keys) },
              {
                header: "Share",
                kind: "number",
                hideOnPhone: true,
                cell: ({ totals }) => formatPercent(totals[measure] / usage.totals[measure]),
              },
            ]}
          />
        </div>
      </div>
    </Card>
  );
}

function SmallFiles({ list, place }: { list: Schema["SmallFiles"]; place: Place }) {
  const folder = (item: Schema["SmallFileDirectory"]) => (
    <>
      <a class="link" href={item.isExactName ? placeHref(item, "keys") : undefined}>
        <Name value={`${place.volume ? "" : `${item.volume}/`}${item.bucket}/${item.prefix}`} />
      </a>
      {item.includesSubdirectories && <small> with its subfolders</small>}
    </>
  );
  return (
    <div class="scrolled" tabIndex={0} role="group" aria-label="Table of small files">
      <Table
        label="Small files"
        rows={list.items}
        rowKey={(item) => `${item.volume}/${item.bucket}/${item.prefix}`}
        empty={<Empty icon={Files} title={list.gaps.pendingKeys > 0 ? "Not counted yet" : "No small files"} />}
        columns={[
          { header: "Folder", cell: folder },
          { header: "Small files", kind: "number", cell: (item) => formatCount(item.smallFiles) },
        ]}
      />
      {list.gaps.isRankingApproximate && (
        <p class="muted footnote">There are too many similar folders to compare them all, so some may be missing.</p>
      )}
    </div>
  );
}
