// All hosts, and one host with its roles, disks and certificates.

import { LogOut, Play, Server, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Badge, Button, Card, Checkbox, confirm, Copyable, Empty, ErrorNotice, formatBytes } from "../../kit";
import {
  FormDialog,
  href,
  Loaded,
  Loading,
  Message,
  Modal,
  Name,
  Notice,
  openDialog,
  Page,
  PagedTable,
} from "../../kit";
import { plural, Table, Time, useGet, usePaged, useParams, type Schema } from "../../kit";
import { Devices, DiskFill, DiskState, FailedDisks } from "./disks";
import { Fill, Reasons, State } from "./parts";

type Host = Schema["Host"];

const SERVICES: Record<string, string> = {
  om: "OM",
  scm: "SCM",
  datanode: "Datanode",
  s3: "S3 gateway",
  fs: "Filesystem gateway",
  console: "Console",
};

/** Quotes an argument for a POSIX shell, if it needs that. */
function quoted(word: string): string {
  return /^[\w./:-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/** One badge for each kind of role, which says how many are down. */
function Roles({ roles }: Host) {
  return (
    <span class="node-state">
      {[...new Set(roles.map(({ service }) => service))].map((service) => {
        const all = roles.filter((role) => role.service === service);
        const down = all.filter(({ isUp }) => !isUp).length;
        return (
          <Badge key={service} tone={down > 0 ? "danger" : "neutral"}>
            {SERVICES[service] ?? service}
            {all.length > 1 && ` × ${all.length}`}
            {down > 0 && (all.length > 1 ? `, ${down} down` : " down")}
          </Badge>
        );
      })}
    </span>
  );
}

function diskCount({ disks }: Host): string {
  const failed = disks.filter(({ state }) => state === "FAILED").length;
  return failed > 0 ? `${disks.length}, ${failed} failed or missing` : String(disks.length);
}

export function HostsPage() {
  const list = usePaged("/hosts", {}, { every: 2000 });
  return (
    <Page title="Hosts" description="The machines of the cluster, and the roles that each should run.">
      <FailedDisks />
      <Card flush>
        <PagedTable
          label="Hosts"
          list={list}
          rowKey={(host) => host.name}
          empty={
            <Empty icon={Server} title="No hosts yet">
              A host appears here once one of its roles has reported to the SCM.
            </Empty>
          }
          columns={[
            {
              header: "Name",
              cell: ({ name }) => (
                <a class="link" href={href(["hosts", name])}>
                  <Name value={name} />
                </a>
              ),
            },
            { header: "State", cell: ({ state }) => <State value={state} /> },
            { header: "Roles", cell: (host) => <Roles {...host} /> },
            { header: "Disk usage", cell: (host) => host.disks.length > 0 && <Fill label={host.name} {...host} /> },
            { header: "Disks", kind: "number", cell: diskCount },
          ]}
        />
      </Card>
    </Page>
  );
}

export function HostPage() {
  const { name } = useParams<"name">();
  const resource = useGet("/hosts/{name}", { path: { name } }, { every: 2000 });
  const host = resource.data;
  return (
    <Page
      title={name}
      description={host?.rack && <Name value={`Rack ${host.rack}`} />}
      crumbs={[{ label: "Hosts", href: "/hosts" }]}
      badges={host && <State value={host.state} />}
      actions={host && <Actions host={host} />}
    >
      <Loaded resource={resource}>
        {(host) => (
          <>
            <Advice host={host} />
            <Warnings {...host} />
            <Disks {...host} />
            <RoleTable {...host} />
            <Certificates {...host} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Command({ verb, host }: { verb: string; host: Host }) {
  return <Copyable text={`ozone admin host ${verb} ${quoted(host.name)}`} />;
}

function Advice({ host }: { host: Host }) {
  if (host.state === "DRAINING") return <Notice>The SCM is moving the data away. Keep the host running.</Notice>;
  if (host.state === "DRAINED")
    return <Notice tone="good">No data needs this host any more. You can remove it.</Notice>;
  if (host.state !== "DOWN") return null;
  return (
    <Notice tone="danger">
      <div class="stack">
        <p>No role of this host responds. Start it, or if it is lost, prepare a new host of the same name:</p>
        <Command verb="replace" host={host} />
      </div>
    </Notice>
  );
}

function Warnings({ restarting, unusedDisks }: Host) {
  const texts = [
    ...restarting.map((name) => `The role \`${name}\` keeps crashing. Its log names the cause.`),
    ...unusedDisks.map((reason) => `A disk of \`cluster.disks\` is not in use: ${reason}`),
  ];
  return (
    <>
      {texts.map((text) => (
        <Notice key={text} tone="warning">
          <Message text={text} />
        </Notice>
      ))}
    </>
  );
}

function Actions({ host }: { host: Host }) {
  const leaving = host.roles.flatMap(({ operation }) => operation?.startsWith("DECOMMISSION") ?? []);
  const cancel = () =>
    confirm({
      title: `Return ${host.name} to service?`,
      body: "Its datanodes get new data again, and the SCM removes any surplus replicas.",
      submit: "Return to service",
      danger: false,
      onSubmit: () => api.put("/hosts/{name}/drain", { path: { name: host.name }, body: { draining: false } }),
    });
  return (
    <>
      {leaving.includes(false) && (
        <Button icon={LogOut} onClick={() => openDialog((close) => <Drain host={host} onClose={close} />)}>
          Drain
        </Button>
      )}
      {leaving.includes(true) && (
        <Button icon={Play} onClick={cancel}>
          Return to service
        </Button>
      )}
      <Button icon={Trash2} onClick={() => openDialog((close) => <Remove host={host} onClose={close} />)}>
        Remove
      </Button>
    </>
  );
}

function Drain({ host, onClose }: { host: Host; onClose: () => void }) {
  const path = { name: host.name };
  const { data, error } = useGet("/hosts/{name}/drain", { path }, { every: 0 });
  const [force, setForce] = useState(false);
  const reasons = data?.reasons ?? [];
  return (
    <FormDialog
      title={`Drain ${host.name}?`}
      submit="Drain"
      danger
      disabled={data === undefined || (reasons.length > 0 && !force)}
      onSubmit={() => api.put("/hosts/{name}/drain", { path, body: { draining: true, force } })}
      onClose={onClose}
    >
      <p>
        The host gets no new data, and the SCM moves the data of its {plural(host.disks.length, "disk")} to other hosts.
        Keep it running until then. You can return it to service at any time.
      </p>
      {data === undefined && (error ? <ErrorNotice error={error} /> : <Loading />)}
      {reasons.length > 0 && (
        <>
          <Notice tone="warning">
            <Reasons reasons={reasons} />
          </Notice>
          <Checkbox label="Drain it anyway" value={force} onChange={setForce} />
        </>
      )}
    </FormDialog>
  );
}

function Remove({ host, onClose }: { host: Host; onClose: () => void }) {
  return (
    <Modal title={`Remove ${host.name}`} onClose={onClose}>
      <p>
        Removing a host revokes its certificates and takes its managers out of their groups. That needs an admin's
        certificate, which the console does not have, so run this on a manager:
      </p>
      <Command verb="remove" host={host} />
      {host.disks.length > 0 && !["DRAINED", "DOWN"].includes(host.state) && (
        <Notice tone="warning">Drain the host first.</Notice>
      )}
    </Modal>
  );
}

function RoleTable({ roles }: Host) {
  return (
    <Card flush title="Roles">
      <Table
        label="Roles"
        rows={roles.map((role, index) => ({ ...role, index }))}
        rowKey={({ index }) => index}
        empty={<Empty title="No roles">No role of this host has reported yet.</Empty>}
        columns={[
          { header: "Role", cell: ({ service }) => SERVICES[service] ?? service },
          {
            header: "Address",
            cell: ({ address, datanode }) => (
              <a
                class={datanode === null ? "" : "link"}
                href={datanode === null ? undefined : href(["nodes", datanode])}
              >
                <Name value={address} />
              </a>
            ),
          },
          {
            header: "State",
            cell: ({ isUp, isOutsideGroup, operation }) => (
              <span class="node-state">
                <State value={isUp ? "UP" : "DOWN"} />
                {isOutsideGroup && <State value="NOT_IN_GROUP" />}
                {operation !== null && operation !== "IN_SERVICE" && <State value={operation} />}
              </span>
            ),
          },
          { header: "Stopped", cell: ({ downSince }) => (downSince === null ? "–" : <Time value={downSince} />) },
        ]}
      />
    </Card>
  );
}

function Disks({ disks }: Host) {
  if (disks.length === 0) return null;
  return (
    <Card flush title="Disks">
      <Table
        label="Disks"
        rows={disks.map((disk, index) => ({ ...disk, index }))}
        rowKey={({ index }) => index}
        empty={null}
        columns={[
          { header: "Path", cell: ({ path }) => <Name value={path} /> },
          {
            header: "State",
            cell: (disk) => (
              <div>
                <DiskState {...disk} /> {disk.detail && <Message text={disk.detail} />}
              </div>
            ),
          },
          { header: "Device", cell: (disk) => <Devices {...disk} /> },
          { header: "Disk usage", cell: (disk) => <DiskFill {...disk} /> },
          { header: "Stored", kind: "number", cell: ({ used }) => formatBytes(used) },
        ]}
      />
    </Card>
  );
}

function Certificates({ certificates }: Host) {
  if (certificates.length === 0) return null;
  return (
    <Card title="Certificates" description="The roles renew them by themselves. The overview warns if that fails.">
      <span class="node-state">
        {certificates.map((id) => (
          <Badge key={id}>{id}</Badge>
        ))}
      </span>
    </Card>
  );
}
