//! Creates, deletes and lists snapshots, and resolves paths into them.
//!
//! A snapshot is identified by the sequence number of the command that created it. The path `.snapshot/NAME/KEY` refers
//! to a key as of that snapshot. When a snapshot is deleted, a background task frees the rows that were visible only in
//! that snapshot ([`super::reclaim`]).
//!
//! A directory's snapshot is also a sequence number, but exposes only that directory. It is named `DIR/NAME` and is
//! read at `DIR/.snapshot/NAME/…`.

use std::borrow::Cow;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::{KEY_LENGTH_MAX, SNAPSHOT_COUNT_MAX};
use ozone_common::name::split_snapshot;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, SnapshotOrigin, om_response::Op};

use super::exclusive::Exclusive;
use super::history::{AsOf, directory_path};
use super::snapshottable::Snapshottable;
use super::{schedule, undo};
use crate::core::command::{Address, Caller};
use crate::core::site::{roles::Writer, rounds};
use crate::core::transaction::{Tx, empty_response, find_bucket};
use crate::core::versions::version;
use crate::core::{CoreError, Hint, NamespaceView, restore};
use crate::migrate;
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::snapshot::{self, DeletedSnapshotRow, Scope, SnapshotRow};
use crate::tables::usage::{self, UsageRow};
use crate::tables::version::VersionId;
use crate::tables::{decode, deleted, encode, site};

/// The path component under which snapshots are read.
pub(crate) const SNAPSHOT_DIRECTORY: &[u8] = b".snapshot/";

pub(crate) fn snapshot_not_found(address: &Address, name: &str) -> CoreError {
    Error::new(ErrorCode::SnapshotNotFound, format!("bucket `{address}` has no snapshot `{}`", name.escape_debug()))
        .into()
}

/// The result of resolving a path that may point into a snapshot.
pub(crate) struct ResolvedPath<'a> {
    /// The snapshot that the path points into, or `None` for an ordinary path.
    pub as_of: AsOf,
    /// The entry's path in the bucket at that time.
    pub path: Cow<'a, [u8]>,
    /// Length in bytes of the suffix that both paths share, which is everything after the snapshot's name.
    pub rest_length: usize,
}

/// Resolves a path into a snapshot to its sequence number and original path. Any other path is returned unchanged.
pub(crate) fn resolve<'a>(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    path: &'a [u8],
) -> Result<ResolvedPath<'a>, CoreError> {
    if bucket.last_snapshot != 0
        && let Some((directory, name, rest)) = split_snapshot(path)
        && !name.is_empty()
        && let Some(Snapshottable { scope, .. }) = Snapshottable::find(view, bucket, directory)?
    {
        let missing =
            || Error::new(ErrorCode::KeyNotFound, format!("no snapshot found for `{}`", String::from_utf8_lossy(path)));
        let name = std::str::from_utf8(name).map_err(|_| missing())?;
        let sequence = scope.get(view, name)?.ok_or_else(missing)?.sequence;
        let mut original_path = root_at(view, scope, sequence)?;
        original_path.extend_from_slice(rest);
        // The snapshot's directory keeps its trailing slash only if the requested path had one.
        if rest.is_empty() && !path.ends_with(b"/") {
            original_path.pop();
        }
        return Ok(ResolvedPath { as_of: Some(sequence), path: Cow::Owned(original_path), rest_length: rest.len() });
    }
    Ok(ResolvedPath { as_of: None, path: Cow::Borrowed(path), rest_length: path.len() })
}

/// Returns the row that an object has now, if a snapshot shows it as `row` at `path` and it still has that name and
/// content.
pub(crate) fn present_row(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    path: &[u8],
    row: &KeyRow,
) -> Result<Option<KeyRow>, CoreError> {
    let is_snapshot =
        |(_, name, rest): &(_, &[u8], &[u8])| bucket.last_snapshot != 0 && !name.is_empty() && !rest.is_empty();
    let Some((directory, _, rest)) = split_snapshot(path).filter(is_snapshot) else { return Ok(None) };
    let found = version::find(view, bucket, &[directory, rest].concat(), &VersionId::of(row))?;
    let content = |row: &KeyRow| (row.inode(), row.client_generation());
    Ok(found.and_then(|version| version.row).filter(|present| content(present) == content(row)))
}

/// Returns the path, with a trailing slash, that the directory of `scope` had at `sequence`.
pub(crate) fn root_at(view: &dyn Read, scope: Scope, sequence: u64) -> Result<Vec<u8>, CoreError> {
    let path = directory_path(view, scope.bucket, scope.directory, sequence)?;
    // A read without a consistent view of the store can race with the snapshot's deletion.
    path.ok_or_else(|| Error::new(ErrorCode::KeyNotFound, "the snapshot's directory no longer exists").into())
}

/// Rejects the name of a new key if it is too long or would be hidden by a snapshot path.
pub(crate) fn check_name(bucket: &BucketRow, key: &[u8]) -> Result<(), Error> {
    if key.len() > KEY_LENGTH_MAX {
        let text = format!("key name of {} bytes exceeds the maximum of {KEY_LENGTH_MAX} bytes", key.len());
        return Err(Error::new(ErrorCode::InvalidKeyName, text));
    }
    check_writable(bucket, key)
}

/// Rejects a path into a snapshot, because snapshots are read-only.
pub(crate) fn check_writable(bucket: &BucketRow, key: &[u8]) -> Result<(), Error> {
    let is_reserved = match bucket.layout() {
        Layout::FileSystemOptimized => split_snapshot(key).is_some(),
        Layout::ObjectStore => bucket.last_snapshot != 0 && matches!(split_snapshot(key), Some(([], ..))),
    };
    if is_reserved {
        return Err(Error::new(ErrorCode::InvalidPath, "`.snapshot` is reserved for snapshots, which are read-only"));
    }
    Ok(())
}

/// Keeps clients from creating, renaming or deleting the snapshots on which a mirror depends.
fn check_not_mirrored(tx: &Tx<'_>, bucket: &BucketRow, name: &str) -> Result<(), CoreError> {
    if bucket.site.is_some()
        && bucket.layout() == Layout::FileSystemOptimized
        && tx.writer != Writer::Mirror
        && (name.starts_with(rounds::PREFIX) || site::get(tx.view, BucketId(bucket.id))?.mirror.needs(name))
    {
        let text = format!("snapshot `{name}` belongs to the bucket's mirror; `ozone site stop` ends that");
        return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
    }
    Ok(())
}

/// Keeps all but admins from renaming or deleting the snapshots of an admin's schedule.
fn check_not_protected(
    tx: &Tx<'_>,
    caller: &Caller,
    bucket: &BucketRow,
    (name, row): (&str, &SnapshotRow),
) -> Result<(), CoreError> {
    if !caller.admin && is_protected(tx.view, bucket, row)? {
        let text = format!("snapshot `{name}` belongs to an admin's schedule; only an admin may delete or rename it");
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    Ok(())
}

fn is_protected(view: &dyn Read, bucket: &BucketRow, row: &SnapshotRow) -> Result<bool, CoreError> {
    Ok(row.is_protected || row.origin() == SnapshotOrigin::Schedule && schedule::is_protected(view, bucket)?)
}

fn snapshot_info(
    view: &dyn Read,
    (address, bucket, scope): (&Address, &BucketRow, Scope),
    name: &str,
    row: &SnapshotRow,
) -> Result<om::SnapshotInfo, CoreError> {
    let is_charged = row.is_indexed && scope.directory != DirectoryId::ROOT;
    Ok(om::SnapshotInfo {
        bucket: Some(address.to_wire()),
        name: name.to_owned(),
        moment: row.sequence,
        created_ms: row.created_ms,
        referenced_bytes: row.bytes,
        referenced_replicated_bytes: row.replicated_bytes,
        held_bytes: is_charged.then(|| scope.held_bytes(view, row.sequence)).transpose()?,
        origin: row.origin,
        is_protected: is_protected(view, bucket, row)?,
        freed_bytes: None,
        frees_more: false,
    })
}

/// Creates a snapshot of the current state of a bucket or directory.
pub(crate) fn create(tx: &mut Tx<'_>, address: &Address, caller: &Caller, full_name: &str) -> Result<Op, CoreError> {
    let mut row = tx.bucket(address)?;
    let (root, name) = Snapshottable::for_change(tx, caller, (address, &row), full_name)?;
    let scope = root.scope;
    check_not_mirrored(tx, &row, full_name)?;
    if scope.get(tx.view, name)?.is_some() {
        let text = format!("bucket `{address}` already has a snapshot `{full_name}`");
        return Err(Error::new(ErrorCode::SnapshotAlreadyExists, text).into());
    }
    if scope.directory != DirectoryId::ROOT && ozone_iam::TrashPath::inside(full_name.as_bytes()).is_some() {
        let text = "cannot create a snapshot in the trash, because it would prevent emptying the trash";
        return Err(Error::new(ErrorCode::NotSnapshottable, text).into());
    }
    if scope.directory != DirectoryId::ROOT && row.is_read_only() {
        let text = "a mirror takes snapshots only of the whole bucket, because its source may delete any directory";
        return Err(Error::new(ErrorCode::NotSnapshottable, text).into());
    }
    let new = insert(tx, &mut row, &root, name, (SnapshotOrigin::Manual, &[]))?;
    Ok(Op::Snapshot(snapshot_info(tx.view, (address, &row, scope), full_name, &new)?))
}

/// Creates a snapshot of a bucket for a schedule or a restore, and returns its name, which has the time. If there are
/// `restored` paths, it shows only their targets.
pub(crate) fn create_automatic(
    tx: &mut Tx<'_>,
    mut bucket: BucketRow,
    prefix: &str,
    origin: SnapshotOrigin,
    restored: &[om::RestorePath],
) -> Result<String, CoreError> {
    let root = Snapshottable::root(&bucket);
    let timed = format!("{prefix}{}", Utc::from_ms(tx.stamp.now_ms).format("%Y%m%dT%H%M%SZ"));
    let mut name = timed.clone();
    // The owner may have taken any name in advance.
    let mut suffix = tx.stamp.sequence;
    while root.scope.get(tx.view, &name)?.is_some() {
        name = format!("{timed}-{suffix}");
        suffix += 1;
    }
    insert(tx, &mut bucket, &root, &name, (origin, restored))?;
    Ok(name)
}

/// Stores a new snapshot under a free name, and writes the bucket's row.
fn insert(
    tx: &mut Tx<'_>,
    bucket: &mut BucketRow,
    root: &Snapshottable,
    name: &str,
    (origin, restored): (SnapshotOrigin, &[om::RestorePath]),
) -> Result<SnapshotRow, CoreError> {
    let scope = root.scope;
    let id = scope.bucket;
    let count = meta::get(tx.view, GlobalCounter::Snapshots)?;
    if count >= SNAPSHOT_COUNT_MAX {
        let text = format!("cannot create a snapshot: {count} exist, and the maximum is {SNAPSHOT_COUNT_MAX}");
        return Err(Error::new(ErrorCode::TooManySnapshots, text).into());
    }
    if bucket.last_snapshot == 0
        && tx.view.scan_prefix(key::TABLE, &key::key(id, SNAPSHOT_DIRECTORY), Bound::Unbounded)?.next().is_some()
    {
        let text =
            "cannot create a snapshot: the bucket has keys under the reserved prefix `.snapshot/`; rename them first";
        return Err(Error::new(ErrorCode::InvalidPath, text).into());
    }
    root.count_snapshot(tx, |usage| usage.snapshots += 1)?;
    let root_attributes = bucket.root_attributes.clone().filter(|_| scope.directory == DirectoryId::ROOT);
    let mut new = SnapshotRow {
        sequence: tx.stamp.sequence,
        created_ms: tx.stamp.now_ms,
        root_attributes,
        is_indexed: true,
        has_properties: migrate::records_properties(tx.stamp.layout),
        origin: origin.into(),
        is_protected: origin == SnapshotOrigin::Restore && tx.caller.admin && schedule::is_protected(tx.view, bucket)?,
        ..SnapshotRow::default()
    };
    let shown = usage::get(tx.view, id, scope.directory)?;
    new.bytes = Some(shown.bytes);
    new.replicated_bytes = Some(shown.replicated_bytes);
    undo::restrict(tx, bucket, &mut new, restored)?;
    for key in scope.index_keys(&new) {
        tx.batch.put(snapshot::SCOPES, key, Bytes::new());
    }
    tx.batch.put(scope.table(), scope.key(name), encode(&new));
    tx.batch.put(snapshot::NAMES, snapshot::name_key(id, new.sequence), Bytes::copy_from_slice(name.as_bytes()));
    meta::put(&mut tx.batch, GlobalCounter::Snapshots, count + 1);
    let manual = if origin == SnapshotOrigin::Manual { new.sequence } else { bucket.last_manual() };
    bucket.set_last_snapshots(new.sequence, manual);
    tx.put_bucket(bucket)?;
    Ok(new)
}

/// Deletes a snapshot and queues its rows to be reclaimed. The name can be reused immediately.
pub(crate) fn delete(tx: &mut Tx<'_>, address: &Address, caller: &Caller, full_name: &str) -> Result<Op, CoreError> {
    let row = tx.bucket(address)?;
    let (root, name) = Snapshottable::for_change(tx, caller, (address, &row), full_name)?;
    check_not_mirrored(tx, &row, full_name)?;
    let found = root.scope.get(tx.view, name)?.ok_or_else(|| snapshot_not_found(address, full_name))?;
    check_not_protected(tx, caller, &row, (full_name, &found))?;
    if let Some(id) = restore::reader_of(tx.view, &row, found.sequence)? {
        let text = format!("restore {id} is using snapshot `{full_name}`; wait for its end, or cancel it");
        return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
    }
    remove(tx, row, &root, (name, &found))?;
    Ok(empty_response())
}

/// Returns the name and the row of a snapshot that has this origin, unless it was deleted or renamed.
pub(crate) fn automatic(
    view: &dyn Read,
    bucket: BucketId,
    sequence: u64,
    origin: SnapshotOrigin,
) -> Result<Option<(String, SnapshotRow)>, CoreError> {
    Ok(Scope::root(bucket).at(view, sequence)?.filter(|(_, row)| row.origin() == origin))
}

/// Deletes the snapshot that [`automatic`] finds, if any. No restore may be using it.
pub(crate) fn delete_automatic(
    tx: &mut Tx<'_>,
    bucket: BucketRow,
    sequence: u64,
    origin: SnapshotOrigin,
) -> Result<(), CoreError> {
    let Some((name, row)) = automatic(tx.view, BucketId(bucket.id), sequence, origin)? else { return Ok(()) };
    let root = Snapshottable::root(&bucket);
    remove(tx, bucket, &root, (&name, &row))
}

fn remove(
    tx: &mut Tx<'_>,
    mut bucket: BucketRow,
    root: &Snapshottable,
    (name, row): (&str, &SnapshotRow),
) -> Result<(), CoreError> {
    let SnapshotRow { sequence, is_indexed, .. } = *row;
    let scope = root.scope;
    let id = scope.bucket;
    tx.batch.delete(scope.table(), scope.key(name));
    tx.batch.delete(snapshot::NAMES, snapshot::name_key(id, sequence));
    let count = meta::get(tx.view, GlobalCounter::Snapshots)?;
    meta::put(&mut tx.batch, GlobalCounter::Snapshots, count.saturating_sub(1));
    let counted =
        UsageRow { snapshots: 1, snapshot_bytes: scope.held_bytes(tx.view, sequence)?, ..UsageRow::default() };
    root.count_snapshot(tx, |usage| usage.subtract(&counted))?;
    if is_indexed {
        for key in scope.index_keys(row) {
            tx.batch.delete(snapshot::SCOPES, key);
        }
    }
    undo::unindex(tx, id, row);
    let queued = DeletedSnapshotRow { bucket: bucket.id, sequence, is_indexed, ..Default::default() };
    tx.batch.put(snapshot::DELETED, deleted::key(tx.stamp.sequence).to_vec(), encode(&queued));
    tx.hints.push(Hint::DeletedSnapshots);
    tx.snapshot_deleted(&bucket, sequence)?;
    let (mut last, mut manual) = (bucket.last_snapshot, bucket.last_manual());
    if last != sequence && manual != sequence {
        return Ok(());
    }
    if last == sequence {
        last = snapshot::latest_before(tx.view, id, sequence)?;
    }
    if manual == sequence {
        manual = manual_before(tx.view, id, sequence)?;
    }
    bucket.set_last_snapshots(last, manual);
    tx.put_bucket(&bucket)
}

/// Returns the latest manual snapshot before `sequence`, or 0. The limits of schedules and restores bound the search.
fn manual_before(view: &dyn Read, bucket: BucketId, mut sequence: u64) -> Result<u64, CoreError> {
    loop {
        sequence = snapshot::latest_before(view, bucket, sequence)?;
        if Scope::root(bucket).at(view, sequence)?.is_none_or(|(_, row)| row.origin() == SnapshotOrigin::Manual) {
            return Ok(sequence);
        }
    }
}

/// Renames a snapshot, which the OM then no longer deletes by itself. It stays protected if it was.
pub(crate) fn rename(
    tx: &mut Tx<'_>,
    address: &Address,
    caller: &Caller,
    full_name: &str,
    to: &str,
) -> Result<Op, CoreError> {
    let mut row = tx.bucket(address)?;
    let (root, name) = Snapshottable::for_change(tx, caller, (address, &row), full_name)?;
    let id = BucketId(row.id);
    let scope = root.scope;
    check_not_mirrored(tx, &row, full_name)?;
    let found = scope.get(tx.view, name)?.ok_or_else(|| snapshot_not_found(address, full_name))?;
    check_not_mirrored(tx, &row, to)?;
    check_not_protected(tx, caller, &row, (full_name, &found))?;
    if name == to {
        return Ok(Op::Snapshot(snapshot_info(tx.view, (address, &row, scope), full_name, &found)?));
    }
    if scope.get(tx.view, to)?.is_some() {
        let text = format!("bucket `{address}` already has a snapshot `{to}`");
        return Err(Error::new(ErrorCode::SnapshotAlreadyExists, text).into());
    }
    let is_protected = is_protected(tx.view, &row, &found)?;
    let is_renamed_undo = found.is_undo() && migrate::limits_undo(tx.stamp.layout);
    let found = SnapshotRow { origin: SnapshotOrigin::Manual.into(), is_protected, is_renamed_undo, ..found };
    if found.sequence > row.last_manual() {
        row.set_last_snapshots(row.last_snapshot, found.sequence);
        tx.put_bucket(&row)?;
    }
    tx.batch.delete(scope.table(), scope.key(name));
    tx.batch.put(scope.table(), scope.key(to), encode(&found));
    tx.batch.put(snapshot::NAMES, snapshot::name_key(id, found.sequence), Bytes::copy_from_slice(to.as_bytes()));
    let directory = full_name.strip_suffix(name).unwrap_or_default();
    Ok(Op::Snapshot(snapshot_info(tx.view, (address, &row, scope), &format!("{directory}{to}"), &found)?))
}

/// Looks up a snapshot by name.
pub(crate) fn info(
    view: &NamespaceView<'_>,
    address: &Address,
    full_name: &str,
) -> Result<om::SnapshotInfo, CoreError> {
    let bucket = find_bucket(view, address)?;
    let (root, name) = Snapshottable::from_snapshot_name(view, &bucket, full_name)?;
    let row = root.scope.get(view, name)?.ok_or_else(|| snapshot_not_found(address, full_name))?;
    snapshot_info(view, (address, &bucket, root.scope), full_name, &row)
}

/// Returns one page of snapshots in name order. They belong to the bucket, or to the directory in the request's prefix.
pub(crate) fn list(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::ListSnapshots,
) -> Result<om::SnapshotList, CoreError> {
    let bucket = find_bucket(view, address)?;
    let (root, prefix) = Snapshottable::from_snapshot_name(view, &bucket, &request.prefix)?;
    let directory = request.prefix.strip_suffix(prefix).unwrap_or_default();
    let after = request.start_after.strip_prefix(directory).unwrap_or(&request.start_after);
    let (rows, truncated) = page(view, root.scope, prefix, after, request.limit)?;
    let mut snapshots = Vec::new();
    let mut examined = 0;
    for (name, row) in rows {
        if examined >= view.limits.exclusive_rows {
            return Ok(om::SnapshotList { snapshots, truncated: true });
        }
        let mut info = snapshot_info(view, (address, &bucket, root.scope), &format!("{directory}{name}"), &row)?;
        if request.with_freed_bytes {
            let exclusive = Exclusive::of(view, &bucket, &row)?;
            info.freed_bytes = Some(exclusive.bytes);
            info.frees_more = exclusive.examined >= view.limits.exclusive_rows;
            examined += exclusive.examined;
        }
        snapshots.push(info);
    }
    Ok(om::SnapshotList { snapshots, truncated })
}

/// Returns the snapshots whose names start with `prefix` and sort after `after`, and whether more follow.
pub(crate) fn page(
    view: &dyn Read,
    scope: Scope,
    prefix: &str,
    after: &str,
    limit: u32,
) -> Result<(Vec<(String, SnapshotRow)>, bool), CoreError> {
    let after = scope.key(after);
    let begin = scope.prefix().len();
    let mut rows = Vec::new();
    for entry in view.scan_prefix(scope.table(), &scope.key(prefix), Bound::Excluded(&after))? {
        if rows.len() == crate::core::queries::list::page_limit(limit) {
            return Ok((rows, true));
        }
        let (key, value) = entry?;
        let name = String::from_utf8_lossy(key.get(begin..).unwrap_or_default()).into_owned();
        rows.push((name, decode::<SnapshotRow>(scope.table(), value)?));
    }
    Ok((rows, false))
}
