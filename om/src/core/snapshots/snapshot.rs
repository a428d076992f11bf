//! Creates, deletes, lists and compares snapshots, and resolves paths into them.
//!
//! A snapshot is identified by the sequence number of the command that created it. The path `.snapshot/NAME/KEY` refers
//! to a key as of that snapshot. When a snapshot is deleted, a background task frees the rows that were visible only in
//! that snapshot. These rows were removed between it and the next snapshot, and the change journal lists them, so the
//! work is proportional to the number of changes and not to the bucket's size.
//!
//! A directory's snapshot is also a sequence number, but exposes only that directory. It is named `DIR/NAME` and is
//! read at `DIR/.snapshot/NAME/…`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::{KEY_LENGTH_MAX, LIST_LIMIT_MAX, SNAPSHOT_COUNT_MAX};
use ozone_common::name::split_snapshot;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::history::{AsOf, directory_path, has_snapshot_between, row_at};
use super::snapshottable::Snapshottable;
use crate::core::command::{Address, Caller};
use crate::core::directories::trash;
use crate::core::transaction::{Tx, empty_response, find_bucket};
use crate::core::{CoreError, Hint, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::past::{self, PastRow};
use crate::tables::snapshot::{self, ChangeRow, DeletedSnapshotRow, Scope, SnapshotRow};
use crate::tables::{decode, deleted, encode};

/// The path component under which snapshots are read.
pub(crate) const SNAPSHOT_DIRECTORY: &[u8] = b".snapshot/";

fn snapshot_not_found(address: &Address, name: &str) -> CoreError {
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

/// Returns the path, with a trailing slash, that the directory of `scope` had at `sequence`.
fn root_at(view: &dyn Read, scope: Scope, sequence: u64) -> Result<Vec<u8>, CoreError> {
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

fn snapshot_info(address: &Address, name: &str, row: &SnapshotRow) -> om::SnapshotInfo {
    om::SnapshotInfo {
        bucket: Some(om::BucketAddress { volume: address.volume.to_string(), bucket: address.bucket.to_string() }),
        name: name.to_owned(),
        moment: row.sequence,
        created_ms: row.created_ms,
    }
}

/// Creates a snapshot of the current state of a bucket or directory.
pub(crate) fn create(tx: &mut Tx<'_>, address: &Address, caller: &Caller, full_name: &str) -> Result<Op, CoreError> {
    let mut row = tx.bucket(address)?;
    let (root, name) = Snapshottable::for_change(tx, caller, (address, &row), full_name)?;
    let (id, scope) = (BucketId(row.id), root.scope);
    if scope.get(tx.view, name)?.is_some() {
        let text = format!("bucket `{address}` already has a snapshot `{full_name}`");
        return Err(Error::new(ErrorCode::SnapshotAlreadyExists, text).into());
    }
    let count = meta::get(tx.view, GlobalCounter::Snapshots)?;
    if count >= SNAPSHOT_COUNT_MAX {
        let text = format!("cannot create a snapshot: {count} exist, and the maximum is {SNAPSHOT_COUNT_MAX}");
        return Err(Error::new(ErrorCode::TooManySnapshots, text).into());
    }
    if row.last_snapshot == 0
        && tx.view.scan_prefix(key::TABLE, &key::key(id, SNAPSHOT_DIRECTORY), Bound::Unbounded)?.next().is_some()
    {
        let text = format!("bucket `{address}` has keys under the reserved prefix `.snapshot/`; rename them first");
        return Err(Error::new(ErrorCode::InvalidPath, text).into());
    }
    if scope.directory != DirectoryId::ROOT && trash::contains(full_name.as_bytes()) {
        let text = "cannot create a snapshot in the trash, because it would prevent emptying the trash";
        return Err(Error::new(ErrorCode::NotSnapshottable, text).into());
    }
    root.adjust_snapshot_count(tx, 1)?;
    let root_attributes = row.root_attributes.clone().filter(|_| scope.directory == DirectoryId::ROOT);
    let new = SnapshotRow { sequence: tx.stamp.sequence, created_ms: tx.stamp.now_ms, root_attributes };
    tx.batch.put(scope.table(), scope.key(name), encode(&new));
    tx.batch.put(snapshot::NAMES, snapshot::name_key(id, new.sequence), Bytes::copy_from_slice(name.as_bytes()));
    meta::put(&mut tx.batch, GlobalCounter::Snapshots, count + 1);
    row.last_snapshot = new.sequence;
    tx.put_bucket(&row)?;
    Ok(Op::Snapshot(snapshot_info(address, full_name, &new)))
}

/// Deletes a snapshot and queues its rows to be reclaimed. The name can be reused immediately.
pub(crate) fn delete(tx: &mut Tx<'_>, address: &Address, caller: &Caller, full_name: &str) -> Result<Op, CoreError> {
    let mut row = tx.bucket(address)?;
    let (root, name) = Snapshottable::for_change(tx, caller, (address, &row), full_name)?;
    let (id, scope) = (BucketId(row.id), root.scope);
    let SnapshotRow { sequence, .. } =
        scope.get(tx.view, name)?.ok_or_else(|| snapshot_not_found(address, full_name))?;
    tx.batch.delete(scope.table(), scope.key(name));
    tx.batch.delete(snapshot::NAMES, snapshot::name_key(id, sequence));
    let count = meta::get(tx.view, GlobalCounter::Snapshots)?;
    meta::put(&mut tx.batch, GlobalCounter::Snapshots, count.saturating_sub(1));
    root.adjust_snapshot_count(tx, -1)?;
    let queued = DeletedSnapshotRow { bucket: row.id, sequence, cursor: Bytes::new() };
    tx.batch.put(snapshot::DELETED, deleted::key(tx.stamp.sequence).to_vec(), encode(&queued));
    tx.hints.push(Hint::DeletedSnapshots);
    if row.last_snapshot == sequence {
        row.last_snapshot = snapshot::latest_before(tx.view, id, sequence)?;
        tx.put_bucket(&row)?;
    }
    Ok(empty_response())
}

/// Renames a snapshot.
pub(crate) fn rename(
    tx: &mut Tx<'_>,
    address: &Address,
    caller: &Caller,
    full_name: &str,
    to: &str,
) -> Result<Op, CoreError> {
    let row = tx.bucket(address)?;
    let (root, name) = Snapshottable::for_change(tx, caller, (address, &row), full_name)?;
    let (id, scope) = (BucketId(row.id), root.scope);
    let found = scope.get(tx.view, name)?.ok_or_else(|| snapshot_not_found(address, full_name))?;
    if name == to {
        return Ok(Op::Snapshot(snapshot_info(address, full_name, &found)));
    }
    if scope.get(tx.view, to)?.is_some() {
        let text = format!("bucket `{address}` already has a snapshot `{to}`");
        return Err(Error::new(ErrorCode::SnapshotAlreadyExists, text).into());
    }
    tx.batch.delete(scope.table(), scope.key(name));
    tx.batch.put(scope.table(), scope.key(to), encode(&found));
    tx.batch.put(snapshot::NAMES, snapshot::name_key(id, found.sequence), Bytes::copy_from_slice(to.as_bytes()));
    let directory = full_name.strip_suffix(name).unwrap_or_default();
    Ok(Op::Snapshot(snapshot_info(address, &format!("{directory}{to}"), &found)))
}

/// Frees the rows that were visible only in the first queued deleted snapshot. Processes at most `limit` journal
/// entries.
pub(crate) fn reclaim(tx: &mut Tx<'_>, limit: usize) -> Result<Op, CoreError> {
    let first = tx.view.scan(snapshot::DELETED, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?.next();
    let Some(first) = first else { return Ok(empty_response()) };
    let (queue_key, value) = first?;
    let mut queued: DeletedSnapshotRow = decode(snapshot::DELETED, value)?;
    let (id, sequence) = (BucketId(queued.bucket), queued.sequence);
    let (earlier, later) =
        (snapshot::latest_before(tx.view, id, sequence)?, snapshot::first_after(tx.view, id, sequence)?);
    let last = if later == 0 { u64::MAX } else { later };
    let begin = snapshot::change_key(id, if earlier == 0 { 0 } else { sequence + 1 }, 0, 0);
    let from = if queued.cursor.is_empty() { Bound::Included(&begin[..]) } else { Bound::Excluded(&queued.cursor[..]) };
    let end = snapshot::change_key(id, last, u64::MAX, u32::MAX);
    let mut entries = Vec::new();
    for entry in tx.view.scan(snapshot::CHANGES, from, Bound::Included(&end), Direction::Forward)?.take(limit.max(1)) {
        entries.push(entry?);
    }
    let mut more = entries.len() == limit.max(1);
    let (mut deleted_keys, mut processed) = (BTreeSet::new(), 0);
    for (change_key, value) in &entries {
        if tx.is_full() {
            more = true;
            break;
        }
        processed += 1;
        let change: ChangeRow = decode(snapshot::CHANGES, value.clone())?;
        let mut is_kept = false;
        if change.past_since != 0 {
            let past_key = past::key(id, &change.name, change.past_since);
            // The journal can list a row twice: once as the current key and once as a noncurrent version. The view does
            // not include this command's own deletes, so they are tracked here.
            if !deleted_keys.contains(&past_key)
                && let Some(value) = tx.view.get(past::TABLE, &past_key)?
            {
                let past: PastRow = decode(past::TABLE, value)?;
                is_kept = has_snapshot_between(tx.view, id, past.needed_from(), past.removed)?;
                if !is_kept {
                    tx.delete_past_row(id, past_key.clone(), &past)?;
                    deleted_keys.insert(past_key);
                }
            }
        }
        // A journal entry is needed only while its row is retained, or while an earlier snapshot can be diffed.
        if !is_kept && earlier == 0 {
            tx.batch.delete(snapshot::CHANGES, change_key.clone());
        }
    }
    entries.truncate(processed);
    if let Some((last, _)) = entries.pop().filter(|_| more) {
        queued.cursor = last;
        tx.batch.put(snapshot::DELETED, queue_key, encode(&queued));
        tx.hints.push(Hint::DeletedSnapshots);
    } else {
        tx.batch.delete(snapshot::DELETED, queue_key);
    }
    Ok(empty_response())
}

/// Looks up a snapshot by name.
pub(crate) fn info(
    view: &NamespaceView<'_>,
    address: &Address,
    full_name: &str,
) -> Result<om::SnapshotInfo, CoreError> {
    let (root, name) = Snapshottable::from_snapshot_name(view, &find_bucket(view, address)?, full_name)?;
    let row = root.scope.get(view, name)?.ok_or_else(|| snapshot_not_found(address, full_name))?;
    Ok(snapshot_info(address, full_name, &row))
}

/// Returns one page of snapshots in name order. They belong to the bucket, or to the directory in the request's prefix.
pub(crate) fn list(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::ListSnapshots,
) -> Result<om::SnapshotList, CoreError> {
    let (root, prefix) = Snapshottable::from_snapshot_name(view, &find_bucket(view, address)?, &request.prefix)?;
    let directory = request.prefix.strip_suffix(prefix).unwrap_or_default();
    let after = request.start_after.strip_prefix(directory).unwrap_or(&request.start_after);
    let (rows, truncated) = page(view, root.scope, prefix, after, request.limit)?;
    let snapshots = rows.iter().map(|(name, row)| snapshot_info(address, &format!("{directory}{name}"), row)).collect();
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
    let (after, begin) = (scope.key(after), scope.prefix().len());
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

/// An entry on one side of a snapshot diff.
struct DiffSide {
    path: Bytes,
    /// The entry's parent directory.
    parent: DirectoryId,
    /// Identifies the entry across renames: its inode ID.
    identity: u64,
}

/// LIMIT: changed names in one diff. Each takes about 300 bytes of memory.
const DIFF_NAMES_MAX: usize = if cfg!(test) { 2_000 } else { 1_000_000 };

/// Returns one page of the differences between two snapshots, or between a snapshot and the current state if `to` is
/// empty. Entries are ordered by kind (deleted, renamed, created, modified) and then by path. The work is proportional
/// to the number of changes between the two.
///
/// An entry is renamed if it has a different name, and modified if it has different data or metadata or was replaced.
/// It can be both. The contents of a renamed or deleted directory are not reported separately. Paths are relative to
/// the snapshots' directory, so an entry that was moved out is reported as deleted, and one moved in as created.
pub(crate) fn diff(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::DiffSnapshots,
) -> Result<om::SnapshotDiff, CoreError> {
    let bucket = find_bucket(view, address)?;
    let id = BucketId(bucket.id);
    let (Snapshottable { scope, .. }, from) = Snapshottable::from_snapshot_name(view, &bucket, &request.from)?;
    let find = |name: &str| -> Result<u64, CoreError> {
        let row = scope.get(view, name)?.ok_or_else(|| snapshot_not_found(address, name))?;
        Ok(row.sequence)
    };
    let from = find(from)?;
    let to_sequence = if request.to.is_empty() { u64::MAX - 1 } else { find(&request.to)? };
    if to_sequence < from {
        return Err(Error::invalid(format!("snapshot `{}` is newer than `{}`", request.from, request.to)).into());
    }
    let (begin, end) =
        (snapshot::change_key(id, from + 1, 0, 0), snapshot::change_key(id, to_sequence, u64::MAX, u32::MAX));
    let mut names = BTreeSet::new();
    for entry in view.scan(snapshot::CHANGES, Bound::Included(&begin), Bound::Included(&end), Direction::Forward)? {
        let change: ChangeRow = decode(snapshot::CHANGES, entry?.1)?;
        if !change.is_hidden {
            names.insert(change.name);
        }
        if names.len() > DIFF_NAMES_MAX {
            let text = format!("more than {DIFF_NAMES_MAX} names changed; compare snapshots that are closer in time");
            return Err(Error::new(ErrorCode::TooLarge, text).into());
        }
    }
    let split_name = |name: &[u8]| match bucket.layout() {
        Layout::ObjectStore => (DirectoryId::ROOT, name.to_vec()),
        Layout::FileSystemOptimized => {
            let (parent, part) =
                name.split_first_chunk::<8>().map_or((0, &[][..]), |(id, part)| (u64::from_be_bytes(*id), part));
            (DirectoryId(parent), part.strip_suffix(b"/").unwrap_or(part).to_vec())
        }
    };
    let (root_before, root_after) = (root_at(view, scope, from)?, root_at(view, scope, to_sequence)?);
    let path_within = |directory: DirectoryId, sequence: u64| -> Result<Option<Vec<u8>>, CoreError> {
        let root = if sequence == from { &root_before[..] } else { &root_after[..] };
        Ok(directory_path(view, id, directory, sequence)?.and_then(|path| path.strip_prefix(root).map(<[u8]>::to_vec)))
    };
    let side_at = |name: &[u8], sequence: u64| -> Result<Option<(DiffSide, KeyRow)>, CoreError> {
        let Some(row) = row_at(view, id, name, Some(sequence))? else { return Ok(None) };
        let (parent, part) = split_name(name);
        let path = path_within(parent, sequence)?;
        Ok(path.map(|path| (DiffSide { path: [path, part].concat().into(), parent, identity: row.inode() }, row)))
    };
    let normalized = |row: &KeyRow| KeyRow {
        since: 0,
        implicit: false,
        lease: 0,
        last_lease: 0,
        last_concat: 0,
        snapshot_slice_bound: 0,
        renamed_by: 0,
        skip_to: None,
        expiry_day: 0,
        entries_changed_ms: 0,
        ..row.clone()
    };
    // For each name: the entry before, the entry after, and whether the row's contents differ.
    let mut changed: Vec<(Option<DiffSide>, Option<DiffSide>, bool)> = Vec::with_capacity(names.len());
    for name in &names {
        let (before, after) = (side_at(name, from)?, side_at(name, to_sequence)?);
        let is_modified =
            matches!((&before, &after), (Some((_, old)), Some((_, new))) if normalized(old) != normalized(new));
        changed.push((before.map(|(side, _)| side), after.map(|(side, _)| side), is_modified));
    }
    let identities_before: BTreeSet<_> =
        changed.iter().filter_map(|(from, ..)| from.as_ref()).map(|side| side.identity).collect();
    let entries_after: BTreeMap<_, _> = (changed.iter().zip(&names))
        .filter_map(|((_, to, _), name)| to.as_ref().map(|side| (side.identity, (&side.path, name))))
        .collect();
    // Reads the rows again, because keeping all of them would multiply the memory of a diff.
    let is_changed = |old_name: &[u8], new_name: &[u8]| -> Result<bool, CoreError> {
        let (old, new) = (row_at(view, id, old_name, Some(from))?, row_at(view, id, new_name, Some(to_sequence))?);
        Ok(old.as_ref().map(normalized) != new.as_ref().map(normalized))
    };
    let mut entries = Vec::new();
    let mut report = |kind: om::DiffKind, path: &Bytes, target: Option<&Bytes>| {
        let target = target.cloned().unwrap_or_default();
        entries.push(om::DiffEntry { kind: kind as i32, path: path.clone(), target });
    };
    for ((from, to, is_modified), name) in changed.iter().zip(&names) {
        let created = to.as_ref().filter(|to| !identities_before.contains(&to.identity));
        match from {
            None => {}
            Some(from) if to.as_ref().is_some_and(|to| to.identity == from.identity) => {
                if *is_modified {
                    report(om::DiffKind::Modified, &from.path, None);
                }
                continue;
            }
            Some(from) => match entries_after.get(&from.identity) {
                Some((target, new_name)) => {
                    report(om::DiffKind::Renamed, &from.path, Some(target));
                    if is_changed(name, new_name)? {
                        report(om::DiffKind::Modified, &from.path, None);
                    }
                }
                None if created.is_some() => {
                    report(om::DiffKind::Modified, &from.path, created.map(|to| &to.path));
                    continue;
                }
                // An entry that was removed with its directory is covered by the directory's own entry.
                None if path_within(from.parent, to_sequence)?.is_none() => {}
                None => report(om::DiffKind::Deleted, &from.path, None),
            },
        }
        if let Some(to) = created {
            report(om::DiffKind::Created, &to.path, None);
        }
    }
    entries.sort_by(|a, b| (a.kind, &a.path).cmp(&(b.kind, &b.path)));
    let skip = usize::try_from(request.skip).unwrap_or(usize::MAX);
    let limit = if request.limit == 0 { LIST_LIMIT_MAX } else { request.limit.min(LIST_LIMIT_MAX) } as usize;
    let truncated = entries.len() > skip.saturating_add(limit);
    Ok(om::SnapshotDiff { entries: entries.into_iter().skip(skip).take(limit).collect(), truncated })
}
