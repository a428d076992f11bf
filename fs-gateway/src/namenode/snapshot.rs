//! Handlers for directory snapshots. A snapshot of a bucket's root directory is a bucket snapshot, and is always
//! allowed.

use bytes::Bytes;
use futures::TryStreamExt;
use ozone_client::fs::Inode;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::proto::om::v1::{
    BucketAddress, CreateSnapshot, DeleteSnapshot, ListSnapshottable, RenameSnapshot, Snapshottable, UpdateDirectory,
};

use super::{Call, READ, to_hdfs_status};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::{
    CreateSnapshotRequest, CreateSnapshotResponse, RenameSnapshotRequest, SnapshotListing, SnapshotListingResponse,
    SnapshotStatus, SnapshottableDirectories, SnapshottableDirectoriesResponse, SnapshottableDirectory, Src, Void,
};

/// LIMIT: maximum number of entries in a listing.
const ENTRIES_MAX: usize = 100_000;
/// The snapshot quota that is reported for a directory, which is HDFS's default.
const SNAPSHOT_QUOTA: u32 = 65_536;

/// Returns a directory's bucket and its path within the bucket.
fn bucket_and_path(location: ResolvedPath) -> HdfsResult<(BucketAddress, Bytes)> {
    match location {
        ResolvedPath::In(bucket, path) => Ok((bucket, path)),
        _ => Err(HdfsError::new(Exception::Snapshot, "only buckets and their directories can have snapshots")),
    }
}

/// Returns the bucket of a directory's snapshot and the snapshot's name in the OM, which is `DIR/NAME`.
pub(super) fn om_snapshot_name(location: ResolvedPath, name: &str) -> HdfsResult<(Option<BucketAddress>, String)> {
    // A name with a slash would refer to a snapshot of another directory.
    if name.contains('/') {
        let text = format!("Snapshot name cannot contain \"/\": {name}");
        return Err(HdfsError::new(Exception::HadoopIllegalArgument, text));
    }
    let (bucket, path) = bucket_and_path(location)?;
    let slash = if path.is_empty() { "" } else { "/" };
    Ok((Some(bucket), format!("{}{slash}{name}", String::from_utf8_lossy(&path))))
}

/// Fails unless `location` is a snapshottable directory.
pub(super) async fn require_snapshottable(call: &Call, location: &ResolvedPath, src: &str) -> HdfsResult<()> {
    match call.status(location, src).await? {
        status if !status.is_directory => Err(HdfsError::not_a_directory(src)),
        status if status.is_snapshottable() || matches!(location, ResolvedPath::In(_, path) if path.is_empty()) => {
            Ok(())
        }
        _ => Err(HdfsError::new(Exception::Snapshot, format!("Directory is not a snapshottable directory: {src}"))),
    }
}

async fn set_allowed(call: &Call, src: &str, is_allowed: bool) -> HdfsResult<Void> {
    let location = call.resolve_for_write("allow or disallow snapshots of", src).await?;
    let (bucket, path) = bucket_and_path(location.clone())?;
    if !path.is_empty() {
        let update =
            UpdateDirectory { bucket: Some(bucket), path, snapshottable: Some(is_allowed), ..Default::default() };
        let updated = call.fs.client().update_directory(&call.ctx, update).await;
        call.explain_directory_error(updated, &location, src).await?;
    } else if is_allowed {
        require_snapshottable(call, &location, src).await?;
    } else {
        let text = format!("{src}: snapshots cannot be disallowed on the root of a bucket");
        return Err(HdfsError::new(Exception::Unsupported, text));
    }
    Ok(Void {})
}

pub async fn allow(call: &Call, request: Src) -> HdfsResult<Void> {
    set_allowed(call, &request.src, true).await
}

pub async fn disallow(call: &Call, request: Src) -> HdfsResult<Void> {
    set_allowed(call, &request.src, false).await
}

pub async fn create(call: &Call, request: CreateSnapshotRequest) -> HdfsResult<CreateSnapshotResponse> {
    let CreateSnapshotRequest { snapshot_root, snapshot_name } = request;
    let now_ms = call.gateway.env.clock.now_ms();
    let name = snapshot_name.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("s{now_ms}"));
    let snapshot_path = format!("{}/.snapshot/{name}", snapshot_root.trim_end_matches('/'));
    let location = call.resolve_for_write("create snapshot for", &snapshot_root).await?;
    let (bucket, name) = om_snapshot_name(location.clone(), &name)?;
    let created = call.fs.client().create_snapshot(&call.ctx, CreateSnapshot { bucket, name }).await;
    call.explain_directory_error(created, &location, &snapshot_root).await?;
    Ok(CreateSnapshotResponse { snapshot_path })
}

pub async fn delete(call: &Call, request: CreateSnapshotRequest) -> HdfsResult<Void> {
    let location = call.resolve_for_write("delete snapshot for", &request.snapshot_root).await?;
    let (bucket, name) = om_snapshot_name(location.clone(), request.snapshot_name())?;
    let deleted = call.fs.client().delete_snapshot(&call.ctx, DeleteSnapshot { bucket, name }).await;
    call.explain_directory_error(deleted, &location, &request.snapshot_root).await?;
    Ok(Void {})
}

pub async fn rename(call: &Call, request: RenameSnapshotRequest) -> HdfsResult<Void> {
    let RenameSnapshotRequest { snapshot_root, snapshot_old_name: name, snapshot_new_name: to } = request;
    let location = call.resolve_for_write("rename snapshot for", &snapshot_root).await?;
    let (bucket, name) = om_snapshot_name(location.clone(), &name)?;
    let renamed = call.fs.client().rename_snapshot(&call.ctx, RenameSnapshot { bucket, name, to }).await;
    call.explain_directory_error(renamed, &location, &snapshot_root).await?;
    Ok(Void {})
}

/// Lists a directory's snapshots, numbered from the oldest to the newest.
pub async fn list(call: &Call, request: Src) -> HdfsResult<SnapshotListingResponse> {
    let src = request.src;
    let location = call.resolve(&src).await?;
    call.require(&location, &src, READ).await?;
    require_snapshottable(call, &location, &src).await?;
    let snapshot_dir = location.join(b".snapshot")?;
    // LIMIT: the OM bounds the number of snapshots.
    let mut found: Vec<Inode> = call.fs.inodes(|| call.ctx.clone(), &snapshot_dir).try_collect().await?;
    found.sort_by_key(|status| status.modified_ms);
    let parent = Bytes::from(src);
    let snapshots = found.iter().zip(0..).map(|(status, snapshot_id)| SnapshotStatus {
        dir_status: to_hdfs_status(status.clone()),
        snapshot_id,
        parent_fullpath: parent.clone(),
        is_deleted: false,
    });
    Ok(SnapshotListingResponse { list: Some(SnapshotListing { snapshots: snapshots.collect() }) })
}

/// Lists the snapshottable directories of the bucket at `/`. Returns no list if `/` is not a bucket.
pub async fn list_snapshottable(call: &Call, _: Void) -> HdfsResult<SnapshottableDirectoriesResponse> {
    let ResolvedPath::In(bucket, _) = call.resolve("/").await? else {
        return Ok(SnapshottableDirectoriesResponse { list: None });
    };
    let mut directories = Vec::new();
    let mut start = 0;
    while directories.len() < ENTRIES_MAX {
        let page_request = ListSnapshottable { bucket: Some(bucket.clone()), start };
        let page = call.fs.client().list_snapshottable(&call.ctx, page_request).await?;
        directories.extend(page.directories.into_iter().map(to_hdfs_snapshottable));
        if page.next == 0 {
            return Ok(SnapshottableDirectoriesResponse { list: Some(SnapshottableDirectories { directories }) });
        }
        start = page.next;
    }
    Err(HdfsError::new(Exception::Io, format!("cannot list more than {ENTRIES_MAX} snapshottable directories")))
}

fn to_hdfs_snapshottable(found: Snapshottable) -> SnapshottableDirectory {
    let status = Inode::from(found.info.unwrap_or_default());
    let path = String::from_utf8_lossy(&status.name).into_owned();
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path.as_str()));
    SnapshottableDirectory {
        dir_status: to_hdfs_status(status.with_name(name.to_owned().into())),
        snapshot_quota: SNAPSHOT_QUOTA,
        snapshot_number: found.snapshots,
        parent_fullpath: if path.is_empty() { Bytes::new() } else { format!("/{parent}").into() },
    }
}
