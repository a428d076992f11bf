// The object browser. The folder, the search and the open object are in the address, so they can be bookmarked.

import { Download, File, FileX, Folder, FolderOpen, FolderPlus, FolderUp, History, Share2 } from "lucide-preact";
import { Trash2, Upload } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useRef, useState } from "preact/hooks";
import { api, apiUrl, Badge, Breadcrumbs, Button, Card, Checkbox, confirm, Empty, formatBytes } from "../../kit";
import { FormDialog, Menu, Name, navigate, Notice, openDialog, PagedTable, SearchBox, send } from "../../kit";
import { TextField, Time, toastError, usePaged, useQuery, visible, withQuery, type Schema } from "../../kit";
import { addressOf, browserHref, BucketPage, type Address, type Bucket } from "./common";
import { confirmDelete } from "./delete";
import { contentUrl, ObjectDetails, openShare } from "./details";
import { openRestore } from "./restore";
import { filesOfDrop, filesOfInput, startUploads, UploadsCard, type Chosen } from "./upload";

type Entry = Schema["ObjectEntry"];

/** A key or prefix in a snapshot: the snapshot's directory, its name, and the rest. */
const SNAPSHOT = /^(.*?\/)??\.snapshot\/([^/]+)\/(.*)/s;

/** If a key or prefix leads into a snapshot, returns the snapshot's full name, and the path that it shows. */
function inSnapshot(key: string) {
  const [, directory = "", name, rest = ""] = SNAPSHOT.exec(key) ?? [];
  return name === undefined ? undefined : { snapshot: directory + name, path: directory + rest };
}

const idOf = ({ kind, key, versionId }: Entry) => JSON.stringify([kind, key, versionId]);
const versionOf = ({ key, versionId }: Entry) => ({ key, versionId: versionId ?? undefined });

function NewFolder({ path, prefix, onClose }: { path: Address; prefix: string; onClose: () => void }) {
  const [name, setName] = useState("");
  const submit = async () => {
    const key = `${prefix}${name}/`;
    const url = apiUrl("/volumes/{volume}/buckets/{bucket}/object/upload", { path: { ...path }, query: { key } });
    await send(url, { method: "PUT", body: "", headers: { "Content-Type": "application/octet-stream" } });
  };
  return (
    <FormDialog title="New folder" submit="Create" onSubmit={submit} onClose={onClose}>
      <TextField
        label="Name"
        required
        pattern="[^\/]+"
        hint="It cannot contain a slash."
        value={name}
        onChange={setName}
      />
    </FormDialog>
  );
}

function FolderPath({ path, prefix }: { path: Address; prefix: string }) {
  const names = prefix.split("/").slice(0, -1);
  const crumbs = names.flatMap((name, index) => {
    const href = browserHref(path, `${names.slice(0, index + 1).join("/")}/`);
    if (name === ".snapshot") return [];
    return [{ label: names[index - 1] === ".snapshot" ? `Snapshot ${name}` : name || "(no name)", href }];
  });
  return <Breadcrumbs label="Folder" crumbs={[{ label: path.bucket, href: browserHref(path) }, ...crumbs]} />;
}

function UploadButtons({ onFiles }: { onFiles: (files: Chosen[]) => void }) {
  const files = useRef<HTMLInputElement>(null);
  const folder = useRef<HTMLInputElement>(null);
  const onChange = ({ currentTarget: input }: { currentTarget: HTMLInputElement }) => {
    onFiles(filesOfInput(input));
    input.value = "";
  };
  return (
    <>
      <input ref={files} type="file" multiple hidden aria-label="Files to upload" onChange={onChange} />
      <input
        ref={folder}
        type="file"
        hidden
        aria-label="Folder to upload"
        onChange={onChange}
        {...{ webkitdirectory: true }}
      />
      <Button icon={FolderUp} onClick={() => folder.current?.click()}>
        Upload folder
      </Button>
      <Button variant="primary" icon={Upload} onClick={() => files.current?.click()}>
        Upload files
      </Button>
    </>
  );
}

/** Accepts files and folders that are dropped on its children, unless `onFiles` is undefined. */
function DropZone({ onFiles, children }: { onFiles?: (files: Chosen[]) => void; children: ComponentChildren }) {
  const [isOver, setOver] = useState(false);
  const onDragOver = (event: DragEvent) => {
    if (!onFiles || !event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    setOver(true);
  };
  const onDrop = (event: DragEvent) => {
    event.preventDefault();
    setOver(false);
    if (onFiles && event.dataTransfer) filesOfDrop(event.dataTransfer).then(onFiles, toastError);
  };
  return (
    <div class="drop-zone" onDragOver={onDragOver} onDragLeave={() => setOver(false)} onDrop={onDrop}>
      {children}
      {isOver && <div class="drop-hint">Drop to upload into this folder</div>}
    </div>
  );
}

function EntryName({ entry, prefix }: { entry: Entry; prefix: string }) {
  const { kind, key, versionId } = entry;
  const Icon = { folder: Folder, object: File, deleteMarker: FileX }[kind];
  const label = (
    <>
      <Icon class={kind} />
      <Name value={key.slice(prefix.length) || "(this folder)"} />
    </>
  );
  const showDetails = () => navigate(withQuery({ key, version: versionId }));
  const isPlain = !entry.isAddressable || kind === "deleteMarker";
  return (
    <div class="row">
      {isPlain && <span class="entry">{label}</span>}
      {!isPlain && kind === "folder" && (
        <a class="link entry" href={withQuery({ prefix: key, search: "" })}>
          {label}
        </a>
      )}
      {!isPlain && kind === "object" && (
        <button type="button" class="link entry" onClick={showDetails}>
          {label}
        </button>
      )}
      {kind === "deleteMarker" && <Badge tone="danger">Delete marker</Badge>}
      {versionId && entry.isLatest && <Badge tone="info">Latest</Badge>}
      {!entry.isAddressable && <Badge tone="warning">Name is not UTF-8</Badge>}
    </div>
  );
}

function confirmRestore(bucket: Bucket, key: string, versionId: string) {
  const isKept = bucket.versioning === "enabled";
  confirm({
    title: `Restore this version of ${key}?`,
    body: isKept
      ? "A copy of it becomes the latest version. All other versions are kept."
      : "A copy of it becomes the latest version. Versioning is suspended, so the copy replaces the version null.",
    submit: "Restore",
    danger: !isKept,
    onSubmit: () =>
      api.post("/volumes/{volume}/buckets/{bucket}/object/restore", {
        path: addressOf(bucket),
        body: { key, versionId },
      }),
  });
}

function EntryActions(props: { bucket: Bucket; entry: Entry; versions: boolean; readOnly: boolean }) {
  const { bucket, entry, versions, readOnly } = props;
  const { key, versionId, isLatest } = entry;
  const isObject = entry.kind === "object";
  if (!entry.isAddressable) return null;
  const source = inSnapshot(key);
  const items = [
    source !== undefined && { label: "Restore", icon: History, onSelect: () => openRestore(addressOf(bucket), source) },
    isObject && { label: "Share", icon: Share2, onSelect: () => openShare(bucket, versionOf(entry)) },
    isObject &&
      !isLatest &&
      typeof versionId === "string" && {
        label: "Restore",
        icon: History,
        onSelect: () => confirmRestore(bucket, key, versionId),
      },
    !readOnly && {
      label: "Delete",
      icon: Trash2,
      danger: true,
      onSelect: () => confirmDelete(bucket, [entry], versions),
    },
  ];
  const url = contentUrl(bucket, "download", versionOf(entry));
  return (
    <div class="row">
      {isObject && (
        <Button small variant="ghost" icon={Download} label={`Download ${visible(key)}`} download href={url} />
      )}
      <Menu label={`Actions for ${visible(key)}`} items={items} />
    </div>
  );
}

/** Restores what the browser lists: the bucket, a folder, or in a flat bucket the names that match the search. */
function RestoreButton({ bucket, prefix, search }: { bucket: Bucket; prefix: string; search: string }) {
  const isPrefix = search !== "" && bucket.layout === "OBJECT_STORE";
  const source = inSnapshot(isPrefix ? prefix + search : prefix);
  const restore = () => openRestore(addressOf(bucket), source ? { ...source, isPrefix } : { path: prefix });
  const folder = source?.path === "" ? "bucket" : "folder";
  return (
    <Button variant={source ? "primary" : "default"} icon={History} onClick={restore}>
      {source ? `Restore this ${isPrefix ? "prefix" : folder}` : "Restore as of a time"}
    </Button>
  );
}

function Browser({ bucket, prefix }: { bucket: Bucket; prefix: string }) {
  const path = addressOf(bucket);
  const [search, setSearch] = useQuery("search");
  const [wantsVersions, setVersions] = useQuery("versions");
  const [key] = useQuery("key");
  const [versionId] = useQuery("version");
  const snapshot = inSnapshot(prefix)?.snapshot;
  const readOnly = snapshot !== undefined;
  const hasVersions = bucket.versioning !== "off" && !readOnly;
  const versions = hasVersions && wantsVersions === "true";

  const query = { prefix: prefix + search, versions };
  const list = usePaged("/volumes/{volume}/buckets/{bucket}/objects", { path, query });
  // The empty object that marks this folder is of interest only for its versions.
  const entries = list.data?.items.filter((entry) => versions || entry.key !== prefix || entry.size !== 0);
  const [ticked, setTicked] = useState<string[]>([]);
  const selectable = entries?.filter((entry) => entry.isAddressable) ?? [];
  const selected = selectable.filter((entry) => ticked.includes(idOf(entry)));
  const tick = (label: string, group: Entry[]) => {
    const ids = group.map(idOf);
    const isOn = ids.length > 0 && ids.every((id) => ticked.includes(id));
    const toggle = () => setTicked([...selected.map(idOf).filter((id) => !ids.includes(id)), ...(isOn ? [] : ids)]);
    return <input type="checkbox" aria-label={label} checked={isOn} onChange={toggle} />;
  };
  const remove = () => {
    confirmDelete(bucket, selected, versions);
    setTicked([]);
  };

  const upload = (files: Chosen[]) => {
    startUploads(path, prefix, files, bucket.versioning === "enabled").catch(toastError);
  };
  const newFolder = () => openDialog((close) => <NewFolder path={path} prefix={prefix} onClose={close} />);
  const closeDetails = (changes = {}) => navigate(withQuery({ key: "", version: "", ...changes }), { replace: true });
  const keySource = inSnapshot(key);
  const showVersions = () => {
    const folder = key.slice(0, key.lastIndexOf("/") + 1);
    closeDetails({ prefix: folder, search: key.slice(folder.length), versions: true });
  };

  return (
    <>
      {readOnly && !list.error && (
        <Notice>
          You are browsing the snapshot <Name value={snapshot} />, which is read-only.
        </Notice>
      )}
      <UploadsCard />
      <DropZone onFiles={readOnly ? undefined : upload}>
        <Card flush>
          <div class="list-toolbar folder-bar">
            <FolderPath path={path} prefix={prefix} />
            {readOnly && !list.error && <RestoreButton bucket={bucket} prefix={prefix} search={search} />}
            {!readOnly && (
              <div class="row">
                <Button icon={FolderPlus} onClick={newFolder}>
                  New folder
                </Button>
                <UploadButtons onFiles={upload} />
              </div>
            )}
          </div>
          <div class="list-toolbar">
            <SearchBox label="Search by prefix" value={search} onChange={setSearch} />
            <div class="row">
              {selected.length > 0 && (
                <Button icon={Trash2} onClick={remove}>
                  Delete {selected.length} selected
                </Button>
              )}
              {!readOnly && <RestoreButton bucket={bucket} prefix={prefix} search={search} />}
              {hasVersions && (
                <Checkbox label="Show versions" value={versions} onChange={(on) => setVersions(on ? "true" : "")} />
              )}
            </div>
          </div>
          <PagedTable
            label="Objects"
            list={{ ...list, data: entries && { items: entries } }}
            rowKey={idOf}
            empty={
              <Empty icon={FolderOpen} title={search ? "No name starts with this text" : "This folder is empty"}>
                {search ? "The search is case-sensitive." : !readOnly && "Drop files or folders here to upload them."}
              </Empty>
            }
            columns={[
              !readOnly && {
                header: "Select",
                kind: "select",
                headerCell: tick("Select all", selectable),
                cell: (entry) => entry.isAddressable && tick(`Select ${visible(entry.key)}`, [entry]),
              },
              { header: "Name", cell: (entry) => <EntryName entry={entry} prefix={prefix} /> },
              versions && { header: "Version", cell: ({ versionId }) => versionId && <code>{versionId}</code> },
              { header: "Size", kind: "number", cell: ({ size }) => typeof size === "number" && formatBytes(size) },
              {
                header: "Modified",
                kind: "number",
                cell: ({ modified }) => modified && <Time value={modified} exact />,
              },
              {
                header: "Actions",
                kind: "actions",
                cell: (entry) => <EntryActions bucket={bucket} entry={entry} versions={versions} readOnly={readOnly} />,
              },
            ]}
          />
        </Card>
      </DropZone>
      {key && (
        <ObjectDetails
          bucket={bucket}
          version={{ key, versionId: versionId || undefined }}
          onVersions={hasVersions ? showVersions : undefined}
          onRestore={keySource && (() => openRestore(path, keySource))}
          onClose={() => closeDetails()}
        />
      )}
    </>
  );
}

export function BrowserPage() {
  const [asked] = useQuery("prefix");
  const prefix = asked === "" || asked.endsWith("/") ? asked : `${asked}/`;
  return <BucketPage tab="Objects">{(bucket) => <Browser bucket={bucket} prefix={prefix} />}</BucketPage>;
}
