// One datanode: its state, its disks, and the progress of taking it out of service.

import { LogOut, Play, Wrench } from "lucide-preact";
import { Button, Card, Copyable, Empty, Facts, formatBytes, formatCount, formatDuration, Loaded } from "../../kit";
import { Message, Name, Notice, Page, plural, Progress, Table, Time, useGet, useParams } from "../../kit";
import type { Schema } from "../../kit";
import { Devices, DiskFill, DiskState } from "./disks";
import { decommission, returnToService, startMaintenance } from "./node-actions";
import { ContainerLink, Fill, NodeState } from "./parts";

type Datanode = Schema["Datanode"];

export function NodePage() {
  const { id } = useParams<"id">();
  const resource = useGet("/nodes/{id}", { path: { id } }, { every: 2000 });
  const node = resource.data;
  return (
    <Page
      title={node?.address ?? "Datanode"}
      crumbs={[{ label: "Datanodes", href: "/nodes" }]}
      badges={node && <NodeState node={node} />}
      actions={node && <Actions node={node} />}
    >
      <Loaded resource={resource}>
        {(node) => (
          <>
            <Advice node={node} />
            {node.progress && <Drain node={node} progress={node.progress} />}
            <Details node={node} />
            <Disks id={id} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Actions({ node }: { node: Datanode }) {
  const isDecommission = node.state.startsWith("DECOMMISSION");
  return (
    <>
      {!isDecommission && (
        <Button icon={Wrench} onClick={() => startMaintenance(node)}>
          {node.state === "IN_SERVICE" ? "Start maintenance" : "Change maintenance"}
        </Button>
      )}
      {!isDecommission && (
        <Button icon={LogOut} onClick={() => decommission(node)}>
          Decommission
        </Button>
      )}
      {node.state !== "IN_SERVICE" && (
        <Button variant="primary" icon={Play} onClick={() => returnToService(node)}>
          Return to service
        </Button>
      )}
    </>
  );
}

function Advice({ node }: { node: Datanode }) {
  if (node.state === "DECOMMISSIONED") {
    return (
      <Notice tone="good">
        <div class="stack">
          <p>No container needs this datanode any more. Stop it, and then remove it from the list:</p>
          <Copyable text={`ozone admin datanode remove ${node.id}`} />
        </div>
      </Notice>
    );
  }
  if (node.state === "IN_MAINTENANCE") {
    return <Notice tone="good">You can stop this datanode now. Start it again before you return it to service.</Notice>;
  }
  if (node.health === "HEALTHY") return null;
  return (
    <Notice tone="warning">
      The SCM has had no heartbeat for {formatDuration(node.lastHeartbeatAgeMs / 1000)}.{" "}
      {node.health === "DEAD" ? "Its replicas count as lost, and are copied from others." : "It gets no new replicas."}{" "}
      Check the host and the datanode's log.
    </Notice>
  );
}

function Drain({ node, progress }: { node: Datanode; progress: Schema["DrainProgress"] }) {
  const { containersLeft, containersTotal, bytesLeft, percentDone, waits } = progress;
  const title = node.state === "DECOMMISSIONING" ? "Decommission in progress" : "Preparing for maintenance";
  return (
    <Card title={title} description="Do not stop the datanode yet.">
      <Progress label={title} value={percentDone ?? 0} max={100} />
      <p>
        {containersTotal === 0
          ? "Checking the containers."
          : `Left: ${formatCount(containersLeft)} of ${plural(containersTotal, "container")}, ${formatBytes(bytesLeft)}.`}
      </p>
      {waits.map((wait) => (
        <Notice key={wait.reason} tone={wait.needsAdmin ? "warning" : "info"}>
          <b>{wait.needsAdmin ? "Cannot finish without your action: " : "Waiting: "}</b>
          <Message text={wait.text} />
          {wait.datanodes.length > 0 && ` (${wait.datanodes.map(({ address }) => address).join(", ")})`}
          {wait.containers > 0 && (
            <div class="row">
              {plural(wait.containers, "container")}, such as
              {wait.examples.map((id) => (
                <ContainerLink key={id} id={id} />
              ))}
            </div>
          )}
        </Notice>
      ))}
    </Card>
  );
}

function Details({ node }: { node: Datanode }) {
  const hasMaintenance = node.state.endsWith("MAINTENANCE");
  const end = node.maintenanceEnd ? <Time value={node.maintenanceEnd} exact /> : "When it returns to service";
  return (
    <Card title="Details">
      <Facts
        items={[
          ["Disk usage", <Fill label={node.address} {...node} />],
          ["Stored", `${formatBytes(node.used)} in ${plural(node.containers, "container")}`],
          ["Rack", <Name value={node.rack} />],
          typeof node.machine === "string" && ["Machine", <Name value={node.machine} />],
          ["Version", node.version],
          ["Last heartbeat", `${formatDuration(node.lastHeartbeatAgeMs / 1000)} ago`],
          ["Corrupt blocks reported", formatCount(node.corruptBlocks)],
          hasMaintenance && ["Maintenance ends", end],
          ["ID", <span class="mono">{node.id}</span>],
        ]}
      />
    </Card>
  );
}

function Disks({ id }: { id: string }) {
  const resource = useGet("/nodes/{id}/disks", { path: { id } });
  const description =
    resource.data?.isLive === false ? (
      "The datanode does not respond. These figures are from its last heartbeat."
    ) : (
      <Message text="To add, replace or remove a disk, use `ozone admin datanode disk`." />
    );
  return (
    <Card flush title="Disks" description={description}>
      <Loaded resource={resource}>
        {({ disks }) => (
          <Table
            label="Disks"
            rows={disks}
            rowKey={(disk) => disk.path}
            empty={<Empty title="No disks reported">The datanode has not connected since the SCM started.</Empty>}
            columns={[
              {
                header: "Path",
                cell: (disk) => (
                  <>
                    <Name value={disk.path} />
                    {disk.detail && (
                      <div>
                        <small class="muted">
                          <Message text={disk.detail} />
                        </small>
                      </div>
                    )}
                  </>
                ),
              },
              { header: "State", cell: (disk) => <DiskState {...disk} /> },
              { header: "Device", cell: (disk) => <Devices {...disk} /> },
              { header: "Media", cell: (disk) => disk.media ?? "–" },
              { header: "Disk usage", cell: (disk) => <DiskFill {...disk} /> },
              { header: "Stored", kind: "number", cell: (disk) => formatBytes(disk.used) },
              { header: "Replicas", kind: "number", cell: (disk) => formatCount(disk.replicas) },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
