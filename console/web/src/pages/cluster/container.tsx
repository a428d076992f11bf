// One container: its replicas, and the search for the keys that have blocks in it.

import { Search, Square } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { api, asError, Button, Card, Empty, ErrorNotice, Facts, formatBytes, formatCount, formatEnum } from "../../kit";
import { Loaded, Message, Name, Page, plural, Table, Time, useGet, useParams, type Schema } from "../../kit";
import { ContainerLink, NodeLink, State } from "./parts";

/** The search pauses when it has found this many keys, so that the page stays small. */
const KEYS_SHOWN_MAX = 1000;

export function ContainerPage() {
  const { id } = useParams<"id">();
  const container = useGet("/containers/{id}", { path: { id } });
  const problem = useGet("/container-report").data?.worst.find((other) => other.id === id);
  return (
    <Page
      title={`Container #${id}`}
      crumbs={[{ label: "Containers", href: "/containers" }]}
      badges={[container.data && <State value={container.data.state} />, problem && <State value={problem.health} />]}
    >
      <Loaded resource={container}>
        {(data) => (
          <>
            <Card title="Details">
              <Facts
                items={[
                  ["Replication", data.replication],
                  ["Blocks", formatCount(data.blocks)],
                  ["Size", formatBytes(data.used)],
                  ["Opened", <Time value={data.opened} exact />],
                  typeof problem?.cause === "string" && ["Problem", formatEnum(problem.cause)],
                  typeof data.packedInto === "string" && ["Packed into", <ContainerLink id={data.packedInto} />],
                ]}
              />
            </Card>
            <Replicas replicas={data.replicas} />
            <Keys key={id} id={id} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Replicas({ replicas }: { replicas: Schema["ContainerReplica"][] }) {
  return (
    <Card flush title="Replicas" description="As their datanodes last reported them. Clients read only from members.">
      <Table
        label="Replicas"
        rows={replicas}
        rowKey={(replica) => replica.datanode.id}
        empty={<Empty title="No replicas">No datanode reports a replica of this container.</Empty>}
        columns={[
          { header: "Datanode", cell: (replica) => <NodeLink node={replica.datanode} /> },
          { header: "State", cell: (replica) => <State value={replica.state} /> },
          { header: "Member", cell: (replica) => (replica.isMember ? "Yes" : "No") },
          replicas.some(({ shard }) => shard) && { header: "Shard", cell: (replica) => formatCount(replica.shard) },
          { header: "Blocks", kind: "number", cell: (replica) => formatCount(replica.blocks) },
          { header: "Size", kind: "number", cell: (replica) => formatBytes(replica.used) },
          {
            header: "Digest",
            kind: "number",
            cell: (replica) => <span class="mono">{replica.digest?.slice(0, 16) ?? "–"}</span>,
          },
        ]}
      />
    </Card>
  );
}

interface KeySearch {
  keys: Schema["ContainerKey"][];
  /** The number of keys found, including those that are no longer shown. */
  found: number;
  searched: number;
  /** Undefined before the first step, and null after the last. */
  next?: string | null;
  running: boolean;
  error?: Error;
}

const NOT_STARTED: KeySearch = { keys: [], found: 0, searched: 0, running: false };

/** Requests one step after another while the search is running. */
function useKeySearch(id: string) {
  const [search, setSearch] = useState(NOT_STARTED);
  useEffect(() => {
    if (!search.running) return;
    const abort = new AbortController();
    const input = { path: { id }, query: { after: search.next ?? undefined }, signal: abort.signal };
    api.get("/containers/{id}/keys", input).then(
      ({ items, next, searched }) => {
        if (abort.signal.aborted) return;
        const keys = [...search.keys, ...items];
        const running = next !== null && keys.length < KEYS_SHOWN_MAX;
        setSearch({ keys, found: search.found + items.length, searched: search.searched + searched, next, running });
      },
      (thrown: unknown) => {
        if (!abort.signal.aborted) setSearch({ ...search, running: false, error: asError(thrown) });
      },
    );
    return () => abort.abort();
  }, [id, search]);
  const start = () => {
    const keys = search.keys.length < KEYS_SHOWN_MAX ? search.keys : [];
    setSearch({ ...(search.next === null ? NOT_STARTED : { ...search, keys }), running: true, error: undefined });
  };
  return { ...search, start, stop: () => setSearch({ ...search, running: false }) };
}

function describeKey(key: Schema["ContainerKey"]): string {
  const kind = key.uploadId ? "Incomplete upload" : key.isCurrent ? "Current" : "No longer current";
  return [kind, key.versionId && `version ${key.versionId}`, ...key.snapshots.map((path) => `in ${path}`)]
    .filter(Boolean)
    .join(", ");
}

function Keys({ id }: { id: string }) {
  const search = useKeySearch(id);
  const hasStarted = search.running || search.next !== undefined;
  const phase = search.running ? "Searching" : search.next === null ? "Search complete" : "Paused";
  const progress = `${phase}: ${plural(search.found, "key")} in ${plural(search.searched, "entry", "entries")}.`;
  const action = search.next === undefined ? "Find keys" : search.next === null ? "Search again" : "Continue";
  return (
    <Card
      flush
      title="Keys in this container"
      description={<span role="status">{hasStarted && progress}</span>}
      actions={
        <Button icon={search.running ? Square : Search} onClick={search.running ? search.stop : search.start}>
          {search.running ? "Pause" : action}
        </Button>
      }
    >
      <ErrorNotice error={search.error} />
      <Table
        label="Keys in this container"
        rows={search.keys.map((key, index) => ({ ...key, index }))}
        rowKey={({ index }) => index}
        empty={
          <Empty icon={Search} title={hasStarted ? "No keys found" : "Not searched yet"}>
            <Message
              text={`The search reads the whole namespace, which takes a while in a large cluster. To save the full list, run \`ozone admin container keys ${id}\`.`}
            />
          </Empty>
        }
        columns={[
          { header: "Key", cell: (key) => <Name value={`/${key.volume}/${key.bucket}/${key.key}`} /> },
          { header: "Version", cell: (key) => <Name value={describeKey(key)} /> },
          { header: "Size", kind: "number", cell: (key) => formatBytes(key.size) },
        ]}
      />
    </Card>
  );
}
