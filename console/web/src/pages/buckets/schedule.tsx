// The snapshot schedule of a bucket, and the default of a volume.

import { Ban, Pencil, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, ApiError, Badge, Button, Card, confirm, Facts, Form, formatCount, formatDuration } from "../../kit";
import { formatZonedTime, Loaded, Message, Modal, Notice, openDialog, useGet, useSession } from "../../kit";
import type { Schema } from "../../kit";
import type { Address } from "./common";
import { CountField } from "./fields";

const OF_BUCKET = "/volumes/{volume}/buckets/{bucket}/snapshot-schedule";
const EXEMPTION = "/volumes/{volume}/buckets/{bucket}/snapshot-schedule/exemption";
const OF_VOLUME = "/volumes/{volume}/snapshot-schedule";
const KEEP_MAX = 1000;
const NAMED_INTERVALS = new Map([
  [3600, "Hourly"],
  [86_400, "Daily"],
  [604_800, "Weekly"],
]);
const SUGGESTED = [
  { intervalSeconds: 3600, keep: 24 },
  { intervalSeconds: 86_400, keep: 7 },
  { intervalSeconds: 604_800, keep: 4 },
];

type Schedules = Schema["Schedules"];
type Tier = Schema["ScheduleTier"];

const intervalName = (seconds: number) => NAMED_INTERVALS.get(seconds) ?? `Every ${formatDuration(seconds)}`;

/** "24 hourly, 7 daily" */
const formatTiers = (tiers: Tier[]) =>
  tiers.map((tier) => `${formatCount(tier.keep)} ${intervalName(tier.intervalSeconds).toLowerCase()}`).join(", ");

interface FormProps {
  /** The tiers that the form starts with. Undefined if there is no schedule. */
  current: Tier[] | undefined;
  save: (tiers: Tier[], force: boolean) => Promise<unknown>;
  onClose: () => void;
}

function ScheduleForm({ current, save, onClose }: FormProps) {
  const { isAdmin } = useSession();
  // An interval that was set with a command gets a field too, so that saving does not drop it.
  const [keeps, setKeeps] = useState(() => {
    const empty = [...NAMED_INTERVALS.keys()].map((seconds) => [seconds, undefined] as const);
    const set = (current ?? SUGGESTED).map(({ intervalSeconds, keep }) => [intervalSeconds, keep] as const);
    return new Map<number, number | undefined>([...empty, ...set].sort(([a], [b]) => a - b));
  });
  const tiers = [...keeps].flatMap(([intervalSeconds, keep]) => (keep ? [{ intervalSeconds, keep }] : []));
  const submit = async () => {
    try {
      await save(tiers, false);
      onClose();
    } catch (error) {
      if (!(error instanceof ApiError && error.code === "SCHEDULE_SHORTENED")) throw error;
      confirm({
        title: "Shorten the schedule?",
        body:
          `The new schedule keeps ${formatTiers(tiers)}. Older scheduled snapshots are deleted when the next one is ` +
          "due, and the data that only they hold is lost for good.",
        submit: "Shorten schedule",
        onSubmit: () => save(tiers, true).then(onClose),
      });
    }
  };
  return (
    <Form submit="Save" disabled={tiers.length === 0} onSubmit={submit} onCancel={onClose}>
      <p>Enter how many snapshots to keep of each interval, or leave its field empty. Days and weeks begin in UTC.</p>
      <div class="fields">
        {[...keeps].map(([seconds, keep]) => (
          <CountField
            key={seconds}
            label={intervalName(seconds)}
            max={KEEP_MAX}
            value={keep}
            onChange={(value) => setKeeps(new Map(keeps).set(seconds, value))}
          />
        ))}
      </div>
      {isAdmin && <Notice>Only admins can change a schedule that you save, or delete its snapshots.</Notice>}
    </Form>
  );
}

interface ButtonsProps {
  schedules: Schedules;
  /** What the buttons call the schedule. */
  noun: "schedule" | "default";
  /** What happens if it is removed. */
  removal: string;
  save: FormProps["save"];
  remove: () => Promise<unknown>;
}

function ScheduleButtons({ schedules, noun, removal, save, remove }: ButtonsProps) {
  const { isAdmin } = useSession();
  const { own, effective, isExempt } = schedules;
  if ((own?.isProtected === true || isExempt) && !isAdmin) return null;
  const title = `${own ? "Change" : "Set"} ${noun}`;
  const edit = () =>
    openDialog((close) => (
      <Modal title={title} onClose={close}>
        <ScheduleForm current={(own ?? effective)?.tiers} save={save} onClose={close} />
      </Modal>
    ));
  const confirmRemoval = () =>
    confirm({ title: `Remove the ${noun}?`, body: removal, submit: `Remove ${noun}`, onSubmit: remove });
  return (
    <>
      <Button icon={Pencil} onClick={edit}>
        {title}
      </Button>
      {own && <Button variant="ghost" icon={Trash2} label={`Remove ${noun}`} onClick={confirmRemoval} />}
    </>
  );
}

function ExemptionButton({ schedules, path }: { schedules: Schedules; path: Address }) {
  const { isAdmin } = useSession();
  const { isExempt, volumeDefault } = schedules;
  if (!isAdmin || !(isExempt || volumeDefault)) return null;
  const end = () =>
    confirm({
      title: "End the exemption?",
      body: volumeDefault
        ? `The volume's default then applies. It keeps ${formatTiers(volumeDefault.tiers)}.`
        : "If the volume gets a default, that then applies.",
      submit: "End exemption",
      onSubmit: () => api.delete(OF_BUCKET, { path, query: { force: true } }),
    });
  const begin = () =>
    confirm({
      title: "Exempt the bucket?",
      body:
        "The bucket gets no more scheduled snapshots. The existing ones are deleted, and the data that only they " +
        "hold is lost for good.",
      submit: "Exempt bucket",
      onSubmit: () => api.put(EXEMPTION, { path, query: { force: true } }),
    });
  if (isExempt) return <Button onClick={end}>End exemption</Button>;
  return (
    <Button icon={Ban} onClick={begin}>
      Exempt bucket
    </Button>
  );
}

function Protection({ isProtected }: { isProtected: boolean }) {
  if (!isProtected) return <>None: the owner can delete the snapshots</>;
  return (
    <>
      <Badge tone="good">Protected</Badge> Only admins can shorten it or delete its snapshots
    </>
  );
}

function originOf({ own, volumeDefault }: Schedules, volume: string): string {
  if (!own) return `Inherited from the volume ${volume}`;
  if (!volumeDefault?.isProtected || own.isProtected) return "This bucket";
  return `This bucket (${formatTiers(own.tiers)}), added to the default of the volume ${volume}`;
}

function BucketSchedule({ schedules, volume }: { schedules: Schedules; volume: string }) {
  const { effective, isExempt, nextDue, missed } = schedules;
  if (isExempt) return <p class="muted">No schedule. An admin has exempted this bucket from its volume's default.</p>;
  if (!effective) return <p class="muted">No schedule. Set one, so that you can undo a mistake later.</p>;
  return (
    <>
      {missed && (
        <Notice tone="warning">
          A scheduled snapshot is missing: <Message text={missed} />
        </Notice>
      )}
      <Facts
        items={[
          ["Keeps", formatTiers(effective.tiers)],
          ["Set for", originOf(schedules, volume)],
          ["Protection", <Protection isProtected={effective.isProtected} />],
          ["Next snapshot", formatZonedTime(nextDue)],
        ]}
      />
    </>
  );
}

export function ScheduleCard({ path }: { path: Address }) {
  const schedules = useGet(OF_BUCKET, { path });
  const fallback = schedules.data?.volumeDefault;
  const buttons = schedules.data && (
    <>
      <ExemptionButton schedules={schedules.data} path={path} />
      <ScheduleButtons
        schedules={schedules.data}
        noun="schedule"
        removal={
          fallback
            ? `The volume's default then applies. It keeps ${formatTiers(fallback.tiers)}, and deletes older snapshots.`
            : "No more snapshots are taken. The existing ones stay until you delete them or set another schedule."
        }
        save={(tiers, force) => api.put(OF_BUCKET, { path, query: { force }, body: { tiers } })}
        remove={() => api.delete(OF_BUCKET, { path, query: { force: true } })}
      />
    </>
  );
  return (
    <Card title="Schedule" description="A bucket gets a new snapshot only if it has changed." actions={buttons}>
      <Loaded resource={schedules}>{(data) => <BucketSchedule schedules={data} volume={path.volume} />}</Loaded>
    </Card>
  );
}

const DEFAULT_REMOVAL =
  "Buckets without a schedule of their own get no more snapshots, and keep the existing ones. The others keep only " +
  "the snapshots that their own schedule does.";

export function VolumeSchedule({ volume, onClose }: { volume: string; onClose: () => void }) {
  const path = { volume };
  const schedules = useGet(OF_VOLUME, { path });
  return (
    <Modal title={`Snapshot schedule of ${volume}`} onClose={onClose}>
      <p>The default applies to each bucket that has no schedule. An owner can only add to an admin's default.</p>
      <Loaded resource={schedules}>
        {(data) => (
          <>
            <Facts
              items={[
                ["Keeps", data.own ? formatTiers(data.own.tiers) : "No default"],
                data.own ? ["Protection", <Protection isProtected={data.own.isProtected} />] : false,
              ]}
            />
            <div class="row">
              <ScheduleButtons
                schedules={data}
                noun="default"
                removal={DEFAULT_REMOVAL}
                save={(tiers, force) => api.put(OF_VOLUME, { path, query: { force }, body: { tiers } })}
                remove={() => api.delete(OF_VOLUME, { path, query: { force: true } })}
              />
            </div>
          </>
        )}
      </Loaded>
    </Modal>
  );
}
