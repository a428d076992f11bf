//! Handlers for directory snapshots. A snapshot of a bucket's root directory is a bucket snapshot, and is always
//! allowed.

use bytes::Bytes;
use futures::TryStreamExt;
use ozone_client::fs::path::Place;
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::om::v1::{
    BucketAddress, CreateSnapshot, DeleteSnapshot, DiffEntry, DiffKind, DiffSnapshots, ListSnapshottable,
    RenameSnapshot, Snapshottable, UpdateDirectory,
};

use super::{Call, describe};
use crate::error::{Answer, Exception, Fault};
use crate::hadoop::{
    CreateSnapshotRequest, CreateSnapshotResponse, RenameSnapshotRequest, SnapshotDiffEntry, SnapshotDiffReport,
    SnapshotDiffRequest, SnapshotDiffResponse, SnapshotListing, SnapshotListingResponse, SnapshotStatus,
    SnapshottableDirectories, SnapshottableDirectoriesResponse, SnapshottableDirectory, Src, Void,
};

/// LIMIT: maximum number of entries in a listing or diff report. `ozone sh snapshot diff` can list longer reports.
const ENTRIES_MAX: usize = 100_000;
const PAGE: u32 = 1000;
/// The snapshot quota that is reported for a directory, which is HDFS's default.
const QUOTA: u32 = 65_536;

/// Returns a directory's bucket and its path within the bucket.
fn directory(place: Place) -> Answer<(BucketAddress, Bytes)> {
    match place {
        Place::In(bucket, path) => Ok((bucket, path)),
        _ => Err(Fault::new(Exception::Snapshot, "only buckets and their directories can have snapshots")),
    }
}

/// Returns the bucket of a directory's snapshot and the snapshot's name in the OM, which is `DIR/NAME`.
fn named(place: Place, name: &str) -> Answer<(Option<BucketAddress>, String)> {
    // A name with a slash would refer to a snapshot of another directory.
    if name.contains('/') {
        return Err(Fault::new(Exception::IllegalArgument, format!("Snapshot name cannot contain \"/\": {name}")));
    }
    let (bucket, path) = directory(place)?;
    let slash = if path.is_empty() { "" } else { "/" };
    Ok((Some(bucket), format!("{}{slash}{name}", String::from_utf8_lossy(&path))))
}

async fn set_allowed(call: &Call, src: &str, is_allowed: bool) -> Answer<Void> {
    let (bucket, path) = directory(call.place_to("allow or disallow snapshots of", src).await?)?;
    if !path.is_empty() {
        let update =
            UpdateDirectory { bucket: Some(bucket), path, snapshottable: Some(is_allowed), ..Default::default() };
        call.fs.client().update_directory(&call.ctx, update).await.map_err(|error| Fault::at(error, src))?;
    } else if !is_allowed {
        let text = format!("{src}: snapshots cannot be disallowed on the root of a bucket");
        return Err(Fault::new(Exception::Unsupported, text));
    }
    Ok(Void {})
}

pub async fn allow(call: &Call, request: Src) -> Answer<Void> {
    set_allowed(call, &request.src, true).await
}

pub async fn disallow(call: &Call, request: Src) -> Answer<Void> {
    set_allowed(call, &request.src, false).await
}

pub async fn create(call: &Call, request: CreateSnapshotRequest) -> Answer<CreateSnapshotResponse> {
    let CreateSnapshotRequest { snapshot_root, snapshot_name } = request;
    let now_ms = call.gateway.env.clock.now_ms();
    let name = snapshot_name.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("s{now_ms}"));
    let snapshot_path = format!("{}/.snapshot/{name}", snapshot_root.trim_end_matches('/'));
    let (bucket, name) = named(call.place_to("create snapshot for", &snapshot_root).await?, &name)?;
    call.fs.client().create_snapshot(&call.ctx, CreateSnapshot { bucket, name }).await?;
    Ok(CreateSnapshotResponse { snapshot_path })
}

pub async fn delete(call: &Call, request: CreateSnapshotRequest) -> Answer<Void> {
    let place = call.place_to("delete snapshot for", &request.snapshot_root).await?;
    let (bucket, name) = named(place, request.snapshot_name())?;
    call.fs.client().delete_snapshot(&call.ctx, DeleteSnapshot { bucket, name }).await?;
    Ok(Void {})
}

pub async fn rename(call: &Call, request: RenameSnapshotRequest) -> Answer<Void> {
    let RenameSnapshotRequest { snapshot_root, snapshot_old_name: name, snapshot_new_name: to } = request;
    let (bucket, name) = named(call.place_to("rename snapshot for", &snapshot_root).await?, &name)?;
    call.fs.client().rename_snapshot(&call.ctx, RenameSnapshot { bucket, name, to }).await?;
    Ok(Void {})
}

/// Lists a directory's snapshots, numbered from the oldest to the newest.
pub async fn list(call: &Call, request: Src) -> Answer<SnapshotListingResponse> {
    let src = request.src;
    let place = call.place(&src)?;
    let is_directory = call.status(&place, &src).await?.is_directory;
    let folder = place.join(b".snapshot")?;
    if !is_directory || !matches!(place, Place::In(..)) || call.fs.look(&call.ctx, &folder).await?.is_none() {
        return Err(Fault::new(Exception::Snapshot, format!("Directory is not a snapshottable directory: {src}")));
    }
    // LIMIT: the OM bounds the number of snapshots.
    let mut found: Vec<FileStatus> = call.fs.entries(|| call.ctx.clone(), &folder).try_collect().await?;
    found.sort_by_key(|status| status.modified_ms);
    let parent = Bytes::from(src);
    let snapshots = found.iter().zip(0..).map(|(status, snapshot_id)| SnapshotStatus {
        dir_status: describe(status),
        snapshot_id,
        parent_fullpath: parent.clone(),
        is_deleted: false,
    });
    Ok(SnapshotListingResponse { list: Some(SnapshotListing { snapshots: snapshots.collect() }) })
}

pub async fn difference(call: &Call, request: SnapshotDiffRequest) -> Answer<SnapshotDiffResponse> {
    let SnapshotDiffRequest { snapshot_root, from_snapshot, to_snapshot } = request;
    let (bucket, from) = named(call.checked_place(&snapshot_root).await?, &from_snapshot)?;
    let mut entries = Vec::new();
    loop {
        let wanted = DiffSnapshots {
            bucket: bucket.clone(),
            from: from.clone(),
            to: to_snapshot.clone(),
            skip: entries.len() as u64,
            limit: PAGE,
        };
        let page = call.fs.client().diff_snapshots(&call.ctx, wanted).await?;
        entries.extend(page.entries.into_iter().map(entry));
        if !page.truncated {
            break;
        }
        if entries.len() >= ENTRIES_MAX {
            let text = format!("the diff exceeds the maximum of {ENTRIES_MAX} entries; use `ozone sh snapshot diff`");
            return Err(Fault::new(Exception::Io, text));
        }
    }
    let diff_report = SnapshotDiffReport { snapshot_root, from_snapshot, to_snapshot, entries };
    Ok(SnapshotDiffResponse { diff_report })
}

fn entry(entry: DiffEntry) -> SnapshotDiffEntry {
    let label = match entry.kind() {
        DiffKind::Created => "+",
        DiffKind::Deleted => "-",
        DiffKind::Renamed => "R",
        DiffKind::Modified | DiffKind::Unspecified => "M",
    };
    let target_path = Some(entry.target).filter(|target| !target.is_empty());
    SnapshotDiffEntry { fullpath: entry.path, modification_label: label.into(), target_path }
}

/// Lists the snapshottable directories of the bucket at `/`. Returns no list if `/` is not a bucket.
pub async fn directories(call: &Call, _: Void) -> Answer<SnapshottableDirectoriesResponse> {
    let Place::In(bucket, _) = call.place("/")? else { return Ok(SnapshottableDirectoriesResponse { list: None }) };
    let (mut directories, mut start) = (Vec::new(), 0);
    while directories.len() < ENTRIES_MAX {
        let wanted = ListSnapshottable { bucket: Some(bucket.clone()), start };
        let page = call.fs.client().list_snapshottable(&call.ctx, wanted).await?;
        directories.extend(page.directories.into_iter().map(snapshottable));
        if page.next == 0 {
            return Ok(SnapshottableDirectoriesResponse { list: Some(SnapshottableDirectories { directories }) });
        }
        start = page.next;
    }
    Err(Fault::new(Exception::Io, format!("cannot list more than {ENTRIES_MAX} snapshottable directories")))
}

fn snapshottable(found: Snapshottable) -> SnapshottableDirectory {
    let status = FileStatus::from(found.info.unwrap_or_default());
    let path = String::from_utf8_lossy(&status.name).into_owned();
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path.as_str()));
    SnapshottableDirectory {
        dir_status: describe(&FileStatus { name: name.to_owned().into(), ..status }),
        snapshot_quota: QUOTA,
        snapshot_number: found.snapshots,
        parent_fullpath: if path.is_empty() { Bytes::new() } else { format!("/{parent}").into() },
    }
}
