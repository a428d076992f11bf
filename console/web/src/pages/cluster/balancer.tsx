// The container balancer: the spread of disk usage, a plan, and the moves in flight.

import { Play, Scale, Square } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { api, Badge, Button, Card, confirm, Empty, Form, formatBytes, formatCount, Loaded, Page } from "../../kit";
import { plural, Stat, Table, TextField, useGet, type Schema } from "../../kit";
import { RepairStopped } from "./containers";
import { ContainerLink, NodeLink } from "./parts";

type Balancer = Schema["Balancer"];

const toPoints = (fraction: number) => Number((fraction * 100).toFixed(1));

function stop() {
  confirm({
    title: "Stop the balancer?",
    body: "No new moves start. Moves in flight finish.",
    submit: "Stop balancer",
    danger: false,
    onSubmit: () => api.put("/balancer", { body: { running: false } }),
  });
}

function start(threshold: number) {
  confirm({
    title: "Start the balancer?",
    body: `It moves replicas off every datanode whose disk usage is more than ${toPoints(threshold)} percentage points above the mean. This loads the disks and the network. It keeps running until you stop it, also after a restart.`,
    submit: "Start balancer",
    danger: false,
    onSubmit: () => api.put("/balancer", { body: { running: true, threshold } }),
  });
}

export function BalancerPage() {
  const resource = useGet("/balancer", {}, { every: 2000 });
  const running = resource.data?.running;
  return (
    <Page
      title="Balancer"
      description="Moves replicas from fuller to emptier datanodes."
      badges={resource.data && <Badge tone={running ? "good" : "neutral"}>{running ? "Running" : "Stopped"}</Badge>}
      actions={
        running && (
          <Button icon={Square} onClick={stop}>
            Stop balancer
          </Button>
        )
      }
    >
      <Loaded resource={resource}>
        {(balancer) => (
          <>
            {balancer.isRepairStopped && <RepairStopped />}
            <Spread {...balancer} />
            {(running || balancer.moving.length > 0) && (
              <Card flush title="Moves in flight">
                <Moves label="Moves in flight" moves={balancer.moving}>
                  The balancer starts moves when a datanode exceeds the threshold.
                </Moves>
              </Card>
            )}
            <Plan balancer={balancer} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Spread({ fullest, mean, emptiest, threshold, datanodes, moved, movedBytes }: Balancer) {
  const isUneven = fullest > mean + threshold;
  return (
    <div class="stats">
      <Stat label="Fullest datanode" value={`${toPoints(fullest)}%`} tone={isUneven ? "warning" : undefined}>
        {isUneven ? "Over" : "Within"} the threshold of {toPoints(threshold)} points
      </Stat>
      <Stat label="Mean" value={`${toPoints(mean)}%`}>
        of {plural(datanodes, "datanode")} in service
      </Stat>
      <Stat label="Emptiest datanode" value={`${toPoints(emptiest)}%`} />
      <Stat label="Replicas moved" value={formatCount(moved)}>
        {formatBytes(movedBytes)} under this SCM leader
      </Stat>
    </div>
  );
}

function Plan({ balancer }: { balancer: Balancer }) {
  const [points, setPoints] = useState(String(toPoints(balancer.threshold)));
  const [plan, setPlan] = useState<Balancer>();
  const change = (value: string) => {
    setPoints(value);
    setPlan(undefined);
  };
  const load = async () => setPlan(await api.get("/balancer/plan", { query: { threshold: Number(points) / 100 } }));
  const canStart = plan && (!balancer.running || plan.threshold !== balancer.threshold);
  return (
    <>
      <Card
        title="Plan"
        description="See which moves would start, before you start the balancer. This changes nothing."
      >
        <Form submit="Show plan" onSubmit={load}>
          <div class="threshold">
            <TextField
              label="Threshold"
              type="number"
              min={1}
              max={100}
              step="any"
              required
              value={points}
              onChange={change}
              hint="Percentage points above the mean disk usage."
            />
          </div>
        </Form>
      </Card>
      {plan && (
        <Card
          flush
          title="Planned moves"
          description="The first moves. More follow as these finish."
          actions={
            canStart && (
              <Button icon={Play} onClick={() => start(plan.threshold)}>
                Start balancer
              </Button>
            )
          }
        >
          <Moves label="Planned moves" moves={plan.planned}>
            No datanode exceeds this threshold, or none of its closed containers fits elsewhere.
          </Moves>
        </Card>
      )}
    </>
  );
}

function Moves(props: { label: string; moves: Schema["BalancerMove"][]; children: ComponentChildren }) {
  return (
    <Table
      label={props.label}
      rows={props.moves}
      rowKey={(move) => move.container}
      empty={
        <Empty icon={Scale} title="Nothing to move">
          {props.children}
        </Empty>
      }
      columns={[
        { header: "Container", cell: (move) => <ContainerLink id={move.container} /> },
        { header: "From", cell: (move) => <NodeLink node={move.from} /> },
        { header: "To", cell: (move) => <NodeLink node={move.to} /> },
        { header: "Size", kind: "number", cell: (move) => formatBytes(move.size) },
      ]}
    />
  );
}
