// A bucket's lifecycle rules. The form saves only one rule, and has a field for every part of it except transitions.

import { CalendarClock, Pencil, Plus, Trash2, X } from "lucide-preact";
import { useState } from "preact/hooks";
import { api, Badge, Button, Card, Checkbox, confirm, Empty, formatBytes, FormDialog, Loaded, Menu } from "../../kit";
import { Name, Notice, openDialog, plural, Select, Table, TextField, useGet, visible, type Schema } from "../../kit";
import { addressOf, type Address, type Bucket } from "./common";
import { CountField, SizeField } from "./fields";

const RULES = "/volumes/{volume}/buckets/{bucket}/lifecycle-rules";

type Rule = Schema["LifecycleRule"];
type Expiry = "never" | "days" | "date" | "markers";

const EXPIRIES = [
  ["never", "Do not expire"],
  ["days", "Expire after a number of days"],
  ["date", "Expire on a date"],
  ["markers", "Only remove leftover delete markers"],
] as const;

function expiryOf(rule: Rule): Expiry {
  if (rule.expireAfterDays) return "days";
  if (rule.expireOn) return "date";
  return rule.removeDeleteMarkers ? "markers" : "never";
}

function describeFilter({ prefix, tags, largerThan, smallerThan }: Rule): string {
  const conditions = [
    prefix && `Prefix ${prefix}`,
    ...tags.map(({ key, value }) => `Tag ${key}=${value}`),
    typeof largerThan === "number" && `Over ${formatBytes(largerThan)}`,
    typeof smallerThan === "number" && `Under ${formatBytes(smallerThan)}`,
  ];
  return conditions.filter(Boolean).join(", ") || "All objects";
}

function describeTransition(transition: Schema["LifecycleTransition"]): string {
  const { noncurrent, storageClass, on, afterDays, versionsKept } = transition;
  const when = on ? `on ${on.slice(0, 10)}` : `after ${plural(afterDays, "day")}`;
  const kept = versionsKept ? `, except the newest ${versionsKept}` : "";
  return `Move ${noncurrent ? "old versions " : ""}to ${storageClass} ${when}${kept}`;
}

function describeActions(rule: Rule): string {
  const kept = rule.noncurrentVersionsKept ? `, except the newest ${rule.noncurrentVersionsKept}` : "";
  const actions = [
    ...(rule.transitions ?? []).map(describeTransition),
    rule.expireAfterDays && `Expire after ${plural(rule.expireAfterDays, "day")}`,
    rule.expireOn && `Expire on ${rule.expireOn.slice(0, 10)}`,
    rule.removeDeleteMarkers && "Remove leftover delete markers",
    rule.noncurrentDays && `Delete old versions after ${plural(rule.noncurrentDays, "day")}${kept}`,
    rule.abortUploadsAfterDays && `Abort uploads after ${plural(rule.abortUploadsAfterDays, "day")}`,
  ];
  return actions.filter(Boolean).join("; ") || "None";
}

interface PartProps {
  rule: Rule;
  change: (changes: Partial<Rule>) => void;
}

function FilterFields({ rule, change }: PartProps) {
  const setTag = (index: number, tag: Rule["tags"][number]) => change({ tags: rule.tags.with(index, tag) });
  return (
    <fieldset class="stack field-group">
      <legend>Objects that it applies to</legend>
      <div class="fields">
        <TextField label="Prefix" placeholder="Any" value={rule.prefix} onChange={(prefix) => change({ prefix })} />
        <SizeField label="Larger than" value={rule.largerThan} onChange={(largerThan) => change({ largerThan })} />
        <SizeField label="Smaller than" value={rule.smallerThan} onChange={(smallerThan) => change({ smallerThan })} />
      </div>
      {rule.tags.map((tag, index) => (
        <div class="field-row">
          <TextField label="Tag key" required value={tag.key} onChange={(key) => setTag(index, { ...tag, key })} />
          <TextField label="Tag value" value={tag.value} onChange={(value) => setTag(index, { ...tag, value })} />
          <Button icon={X} label="Remove tag" onClick={() => change({ tags: rule.tags.toSpliced(index, 1) })} />
        </div>
      ))}
      <div class="row">
        <Button small icon={Plus} onClick={() => change({ tags: [...rule.tags, { key: "", value: "" }] })}>
          Add tag
        </Button>
      </div>
    </fieldset>
  );
}

function ActionFields({ rule, change }: PartProps) {
  const [expiry, setExpiry] = useState(expiryOf(rule));
  const choose = (chosen: Expiry) => {
    setExpiry(chosen);
    change({ expireAfterDays: null, expireOn: null, removeDeleteMarkers: chosen === "markers" || null });
  };
  return (
    <fieldset class="stack field-group">
      <legend>Actions</legend>
      <div class="fields">
        <Select label="Current objects" value={expiry} onChange={choose} options={EXPIRIES} />
        {expiry === "days" && (
          <CountField
            label="Days after creation"
            required
            value={rule.expireAfterDays}
            onChange={(expireAfterDays) => change({ expireAfterDays })}
          />
        )}
        {expiry === "date" && (
          <TextField
            label="Date (UTC)"
            type="date"
            required
            value={rule.expireOn?.slice(0, 10) ?? ""}
            onChange={(date) => change({ expireOn: date ? `${date}T00:00:00Z` : null })}
          />
        )}
      </div>
      <div class="fields">
        <CountField
          label="Delete old versions after days"
          value={rule.noncurrentDays}
          onChange={(noncurrentDays) => change({ noncurrentDays })}
        />
        <CountField
          label="Old versions to keep anyway"
          max={100}
          value={rule.noncurrentVersionsKept}
          onChange={(noncurrentVersionsKept) => change({ noncurrentVersionsKept })}
        />
        <CountField
          label="Abort uploads after days"
          value={rule.abortUploadsAfterDays}
          onChange={(abortUploadsAfterDays) => change({ abortUploadsAfterDays })}
        />
      </div>
    </fieldset>
  );
}

function RuleDialog({ bucket, existing, onClose }: { bucket: Bucket; existing?: Rule; onClose: () => void }) {
  const [rule, setRule] = useState<Rule>(existing ?? { id: "", enabled: true, prefix: "", tags: [] });
  const change = (changes: Partial<Rule>) => setRule({ ...rule, ...changes });
  const input = { path: addressOf(bucket), body: rule };
  const submit = () => (existing ? api.put(RULES, { ...input, query: { id: existing.id } }) : api.post(RULES, input));
  const expires = rule.enabled && Boolean(rule.expireAfterDays ?? rule.expireOn);
  return (
    <FormDialog wide title={existing ? "Edit rule" : "Add rule"} submit="Save" onSubmit={submit} onClose={onClose}>
      <TextField label="Rule name" required value={rule.id} onChange={(id) => change({ id })} />
      <FilterFields rule={rule} change={change} />
      <ActionFields rule={rule} change={change} />
      {rule.transitions && (
        <Notice tone="info">
          {rule.transitions.map(describeTransition).join("; ")}. Saving keeps these transitions; change them through S3.
        </Notice>
      )}
      <Checkbox label="Enabled" value={rule.enabled} onChange={(enabled) => change({ enabled })} />
      {expires && (
        <Notice tone="warning">
          {bucket.versioning === "enabled" ? "This rule deletes" : "This rule permanently deletes"} objects, including
          those that exist now: <Name value={describeFilter(rule)} />.
        </Notice>
      )}
    </FormDialog>
  );
}

function confirmDeleteRule(path: Address, id: string) {
  confirm({
    title: `Delete rule ${id}?`,
    body: "The rule stops deleting and moving objects. The other rules do not change.",
    submit: "Delete rule",
    onSubmit: () => api.delete(RULES, { path, query: { id } }),
  });
}

export function LifecycleCard({ bucket }: { bucket: Bucket }) {
  const path = addressOf(bucket);
  const rules = useGet(RULES, { path });
  const edit = (rule?: Rule) => openDialog((close) => <RuleDialog bucket={bucket} existing={rule} onClose={close} />);
  const menu = (rule: Rule) => (
    <Menu
      label={`Actions for ${visible(rule.id)}`}
      items={[
        { label: "Edit", icon: Pencil, onSelect: () => edit(rule) },
        { label: "Delete", icon: Trash2, danger: true, onSelect: () => confirmDeleteRule(path, rule.id) },
      ]}
    />
  );
  const add = (
    <Button small icon={Plus} onClick={() => edit()}>
      Add rule
    </Button>
  );
  return (
    <Card
      flush
      title="Lifecycle rules"
      description="Delete old objects, versions and uploads automatically."
      actions={add}
    >
      <Loaded resource={rules}>
        {({ items }) => (
          <Table
            label="Lifecycle rules"
            rows={items}
            rowKey={(rule) => rule.id}
            empty={
              <Empty icon={CalendarClock} title="No rules">
                Objects stay until somebody deletes them.
              </Empty>
            }
            columns={[
              { header: "Name", cell: ({ id }) => <Name value={id} /> },
              { header: "Applies to", cell: (rule) => <Name value={describeFilter(rule)} /> },
              { header: "Effect", cell: describeActions },
              {
                header: "Status",
                cell: ({ enabled }) => (enabled ? <Badge tone="good">Enabled</Badge> : <Badge>Disabled</Badge>),
              },
              { header: "Actions", kind: "actions", cell: menu },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
