// The dialogs that take a datanode out of service and back into it.

import { useState } from "preact/hooks";
import { api, Checkbox, confirm, ErrorNotice, formatBytes, FormDialog, Loading, Notice, openDialog } from "../../kit";
import { plural, Select, useGet, type Schema } from "../../kit";
import { isUsable, Reasons } from "./parts";

type Datanode = Schema["Datanode"];

const DURATIONS = [
  ["1", "After 1 hour"],
  ["4", "After 4 hours"],
  ["24", "After 1 day"],
  ["168", "After 1 week"],
  ["", "When I return it to service"],
] as const;

function setState({ id }: Datanode, body: Schema["NodeStateChange"]) {
  return api.put("/nodes/{id}/state", { path: { id }, body });
}

/** The verdict of `ozone admin datanode ok-to-stop`, for the datanode or for its whole host. */
function StopCheck({ node, host }: { node: Datanode; host: boolean }) {
  const input = { path: { id: node.id }, query: { host } };
  const { data, error } = useGet("/nodes/{id}/stop-check", input, { every: 0 });
  const subject = host ? `the whole host ${node.host}` : "this datanode";
  if (data === undefined) return error ? <ErrorNotice error={error} /> : <Loading />;
  if (data.okToStop) return <Notice tone="good">The cluster can do without {subject} at present.</Notice>;
  return (
    <Notice tone="warning">
      <b>It is not safe to stop {subject} at present.</b>
      <Reasons reasons={data.reasons} />
    </Notice>
  );
}

function Destination({ node }: { node: Datanode }) {
  const { data } = useGet("/nodes", { query: { limit: 1000 } }, { every: 0 });
  if (data?.next !== null) return null;
  const others = data.items.filter((other) => other.id !== node.id && isUsable(other));
  return <Notice tone="info">This leaves {plural(others.length, "datanode")} in service.</Notice>;
}

function Decommission({ node, onClose }: { node: Datanode; onClose: () => void }) {
  const { data, error } = useGet("/nodes/{id}/drain-check", { path: { id: node.id } }, { every: 0 });
  const [force, setForce] = useState(false);
  const reasons = data?.reasons ?? [];
  return (
    <FormDialog
      title={`Decommission ${node.address}?`}
      submit="Decommission"
      danger
      disabled={data === undefined || (reasons.length > 0 && !force)}
      onSubmit={() => setState(node, { state: "DECOMMISSIONING", force })}
      onClose={onClose}
    >
      <p>
        The datanode gets no new data. The SCM copies its {plural(node.containers, "container")} (
        {formatBytes(node.used)}) to other datanodes, and then reports it as decommissioned. Keep it running until then.
        You can return it to service at any time.
      </p>
      <Destination node={node} />
      <StopCheck node={node} host={false} />
      {data === undefined && (error ? <ErrorNotice error={error} /> : <Loading />)}
      {reasons.length > 0 && (
        <>
          <Notice tone="warning">
            <b>The other datanodes cannot replace this one.</b>
            <Reasons reasons={reasons} />
          </Notice>
          <Checkbox label="Decommission it anyway" value={force} onChange={setForce} />
        </>
      )}
    </FormDialog>
  );
}

export function decommission(node: Datanode) {
  openDialog((close) => <Decommission node={node} onClose={close} />);
}

function Maintenance({ node, onClose }: { node: Datanode; onClose: () => void }) {
  const [hours, setHours] = useState<(typeof DURATIONS)[number][0]>("4");
  const maintenanceSeconds = hours === "" ? undefined : Number(hours) * 3600;
  return (
    <FormDialog
      title={`Maintenance of ${node.address}`}
      submit={node.state === "IN_SERVICE" ? "Start maintenance" : "Change maintenance"}
      onSubmit={() => setState(node, { state: "ENTERING_MAINTENANCE", maintenanceSeconds })}
      onClose={onClose}
    >
      <p>
        The datanode gets no new data. The SCM copies only the containers that would have too few replicas without it.
        Stop the datanode once its state is “In maintenance”.
      </p>
      <Select
        label="End the maintenance"
        value={hours}
        onChange={setHours}
        options={DURATIONS}
        hint="If the datanode is still down then, its replicas count as lost."
      />
      <StopCheck node={node} host={false} />
      <StopCheck node={node} host />
    </FormDialog>
  );
}

export function startMaintenance(node: Datanode) {
  openDialog((close) => <Maintenance node={node} onClose={close} />);
}

export function returnToService(node: Datanode) {
  confirm({
    title: `Return ${node.address} to service?`,
    body: (
      <>
        <p>The datanode gets new data again, and the SCM removes any surplus replicas.</p>
        {node.health !== "HEALTHY" && (
          <Notice tone="warning">
            The datanode is not responding. Start it first; otherwise its replicas count as lost and are copied.
          </Notice>
        )}
      </>
    ),
    submit: "Return to service",
    danger: false,
    onSubmit: () => setState(node, { state: "IN_SERVICE" }),
  });
}
