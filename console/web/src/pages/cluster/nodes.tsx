// All datanodes, grouped by rack.

import { Server } from "lucide-preact";
import { Card, Empty, formatBytes, formatCount, Loaded, Page, Pager, plural, SearchBox } from "../../kit";
import { Stat, Table, useGet, usePaged, useQuery, visible, type Schema } from "../../kit";
import { FailedDisks } from "./disks";
import { Fill, isUsable, NodeLink, NodeState, sum } from "./parts";

type Datanode = Schema["Datanode"];

export function NodesPage() {
  const list = usePaged("/nodes", { query: { limit: 1000 } }, { every: 2000 });
  const [search, setSearch] = useQuery("search");
  return (
    <Page
      title="Datanodes"
      description="The processes that store the data, grouped by rack."
      actions={<SearchBox label="Filter datanodes" value={search} onChange={setSearch} />}
    >
      <Loaded resource={list}>{({ items }) => <Racks nodes={items} search={search.toLowerCase()} />}</Loaded>
      <Pager list={list} />
    </Page>
  );
}

function Racks({ nodes, search }: { nodes: Datanode[]; search: string }) {
  const matches = (node: Datanode) =>
    [node.address, node.id, node.rack, node.health, node.state, node.version].join(" ").toLowerCase().includes(search);
  const shown = nodes.filter(matches);
  const racks = [...new Set(shown.map((node) => node.rack))];
  if (nodes.length === 0) {
    return (
      <Card>
        <Empty icon={Server} title="No datanodes yet">
          A datanode appears here once it has started and registered with the SCM.
        </Empty>
      </Card>
    );
  }
  return (
    <>
      <Totals nodes={nodes} />
      <FailedDisks />
      <div class="stack racks">
        {racks.map((rack) => (
          <Rack key={rack} name={rack} nodes={shown.filter((node) => node.rack === rack)} />
        ))}
      </div>
      {shown.length === 0 && (
        <Card>
          <Empty title="No datanode matches">Filter by address, ID, rack, state or version.</Empty>
        </Card>
      )}
    </>
  );
}

function Totals({ nodes }: { nodes: Datanode[] }) {
  // The figures are those of the status, which leaves out the datanodes that are out of service.
  const { capacity, datanodes } = useGet("/status", {}, { every: 2000 }).data ?? {};
  const usable = nodes.filter(isUsable);
  const silent = datanodes ? datanodes.stale + datanodes.dead : 0;
  const versions = [...new Set(nodes.filter((node) => node.health !== "DEAD").map((node) => node.version))];
  return (
    <div class="stats">
      <Stat label="In service" value={formatCount(usable.length)}>
        of {plural(nodes.length, "datanode")}
        {versions.length > 1 && `, with ${versions.length} versions`}
      </Stat>
      <Stat
        label="Not responding"
        value={datanodes ? formatCount(silent) : "Unknown"}
        tone={silent > 0 ? "danger" : undefined}
      >
        Stale or dead
      </Stat>
      <Stat
        label="Failed or missing disks"
        value={datanodes ? formatCount(datanodes.failedDisks) : "Unknown"}
        tone={datanodes?.failedDisks ? "danger" : undefined}
      >
        {datanodes && `of ${plural(datanodes.disks, "disk")}`}
      </Stat>
      <Stat label="Free space" value={capacity ? formatBytes(capacity.available) : "Unknown"}>
        {capacity && `of ${formatBytes(capacity.total)} in service`}
      </Stat>
    </div>
  );
}

function Rack({ name, nodes }: { name: string; nodes: Datanode[] }) {
  const stored = formatBytes(sum(nodes, (node) => node.used));
  return (
    <Card flush title={`Rack ${visible(name)}`} description={`${plural(nodes.length, "datanode")}, ${stored} stored`}>
      <Table
        label={`Datanodes in ${visible(name)}`}
        rows={nodes}
        rowKey={(node) => node.id}
        empty={null}
        columns={[
          { header: "Address", cell: (node) => <NodeLink node={node} /> },
          { header: "State", cell: (node) => <NodeState node={node} /> },
          { header: "Disk usage", cell: (node) => <Fill label={node.address} {...node} /> },
          { header: "Stored", kind: "number", cell: (node) => formatBytes(node.used) },
          { header: "Containers", kind: "number", cell: (node) => formatCount(node.containers) },
          { header: "Version", kind: "number", cell: (node) => node.version },
        ]}
      />
    </Card>
  );
}
