// The backups of the metadata: the schedule, the backups in its target, and their pins.

import { DatabaseBackup } from "lucide-preact";
import { Card, Empty, Facts, formatBytes, formatDuration, Loaded, Message, Name, Notice, Page } from "../../kit";
import { Table, Time, useGet, type Schema } from "../../kit";
import { State } from "./parts";

export function BackupsPage() {
  const resource = useGet("/backups", {});
  return (
    <Page title="Backups" description="A backup has the namespace and the cluster's keys, but not the objects' data.">
      <Loaded resource={resource}>
        {({ schedule, warning, backups, pins }) => (
          <>
            {warning !== null && (
              <Notice tone="warning">
                <Message text={`Metadata ${warning}.`} />
              </Notice>
            )}
            {schedule ? <Schedule {...schedule} /> : warning === null && <NoSchedule />}
            {schedule && <List backups={backups} />}
            <Pins pins={pins} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function NoSchedule() {
  return (
    <Card>
      <Empty icon={DatabaseBackup} title="No backups are scheduled">
        Create a key with <code>ozone admin backup keygen</code>, and set <code>backup.target</code> to a directory or
        an S3 bucket outside this cluster.
      </Empty>
    </Card>
  );
}

function Schedule({ target, intervalSeconds, retentionSeconds, lastSuccess, lastError }: Schema["BackupSchedule"]) {
  return (
    <>
      {lastError !== null && (
        <Notice tone="danger">
          <b>The last attempt failed, and will be repeated:</b> <Message text={lastError} />
        </Notice>
      )}
      <Card title="Schedule">
        <Facts
          items={[
            ["Last success", lastSuccess === null ? "None yet" : <Time value={lastSuccess} />],
            ["Target", <Name value={target} />],
            ["Interval", formatDuration(intervalSeconds)],
            ["Retention", formatDuration(retentionSeconds)],
          ]}
        />
      </Card>
    </>
  );
}

function List({ backups }: { backups: Schema["StoredBackup"][] }) {
  return (
    <Card flush title="Backups in the target">
      <Table
        label="Backups"
        rows={backups}
        rowKey={(backup) => backup.id}
        empty={<Empty title="No backups yet">The first backup starts as soon as the target can be used.</Empty>}
        columns={[
          { header: "ID", cell: ({ id }) => <span class="mono">{id}</span> },
          {
            header: "State",
            cell: ({ state, warnings }) => (
              <div>
                <State value={state} />
                {warnings.map((warning) => (
                  <p key={warning} class="muted">
                    <Message text={warning} />
                  </p>
                ))}
              </div>
            ),
          },
          { header: "Created", cell: ({ created }) => <Time value={created} /> },
          { header: "Expires", cell: ({ expires }) => (expires === null ? "–" : <Time value={expires} />) },
          { header: "Size", kind: "number", cell: ({ bytes }) => formatBytes(bytes) },
        ]}
      />
    </Card>
  );
}

function Pins({ pins }: { pins: Schema["BackupPin"][] }) {
  const description = (
    <>
      A pin keeps the data of a backup's keys after they are deleted. To free it, remove the oldest pins with{" "}
      <code>ozone admin backup unpin</code>.
    </>
  );
  return (
    <Card flush title="Pins" description={description}>
      <Table
        label="Pins"
        rows={pins}
        rowKey={(pin) => pin.backup}
        empty={<Empty title="No pins">No backup keeps deleted data.</Empty>}
        columns={[
          { header: "Backup", cell: ({ backup }) => <span class="mono">{backup}</span> },
          { header: "Deleted data held", kind: "number", cell: ({ bytes }) => formatBytes(bytes) },
        ]}
      />
    </Card>
  );
}
