//! Snapshots of a bucket: moments that can be looked at, compared and given up.
//!
//! `.snapshot/NAME/…` before a key names it as it was. What only a deleted snapshot showed is freed in the background: that is what left between it and the
//! next one, which the journal lists; so the work follows the changes, not the bucket.
//!
//! A snapshot of a directory is such a moment too, of which only that directory is shown. It is called `DIR/NAME`, and seen at `DIR/.snapshot/NAME/…`.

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

use super::history::{Moment, directory_path, is_shown, row_at};
use super::snapshottable::Snapshottable;
use crate::core::command::{Address, Caller};
use crate::core::directories::trash;
use crate::core::transaction::{Tx, empty, find_bucket};
use crate::core::{Hint, NamespaceView, Stop};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::meta::{self, Fact};
use crate::tables::past::{self, PastRow};
use crate::tables::snapshot::{self, ChangeRow, DeletedSnapshotRow, Scope, SnapshotRow};
use crate::tables::{decode, deleted, encode};

/// What paths into snapshots begin with.
pub(crate) const FOLDER: &[u8] = b".snapshot/";

fn no_snapshot(address: &Address, name: &str) -> Stop {
    Error::new(ErrorCode::SnapshotNotFound, format!("bucket `{address}` has no snapshot `{}`", name.escape_debug()))
        .into()
}

/// Where a path leads that may be one into a snapshot.
pub(crate) struct Resolved<'a> {
    pub moment: Moment,
    /// What it was called in the bucket at that moment.
    pub path: Cow<'a, [u8]>,
    /// Bytes at the end that both paths have in common: all that is behind the snapshot's name.
    pub rest_length: usize,
}

/// Takes a path apart that may lead into a snapshot.
pub(crate) fn resolve<'a>(view: &NamespaceView<'_>, bucket: &BucketRow, path: &'a [u8]) -> Result<Resolved<'a>, Stop> {
    if bucket.last_snapshot != 0
        && let Some((directory, name, rest)) = split_snapshot(path)
        && !name.is_empty()
        && let Some(Snapshottable { scope, .. }) = Snapshottable::find(view, bucket, directory)?
    {
        let missing =
            || Error::new(ErrorCode::KeyNotFound, format!("`{}` is in no snapshot", String::from_utf8_lossy(path)));
        let name = std::str::from_utf8(name).map_err(|_| missing())?;
        let moment = scope.get(view, name)?.ok_or_else(missing)?.moment;
        let mut then = root_at(view, scope, moment)?;
        then.extend_from_slice(rest);
        // The directory itself ends in a slash only where it was asked for with one.
        if rest.is_empty() && !path.ends_with(b"/") {
            then.pop();
        }
        return Ok(Resolved { moment: Some(moment), path: Cow::Owned(then), rest_length: rest.len() });
    }
    Ok(Resolved { moment: None, path: Cow::Borrowed(path), rest_length: path.len() })
}

/// The path that a snapshot's directory had at a moment, with the slash at its end.
fn root_at(view: &dyn Read, scope: Scope, moment: u64) -> Result<Vec<u8>, Stop> {
    let path = directory_path(view, scope.bucket, scope.directory, moment)?;
    // A read that does not hold the store still may meet the deletion of the snapshot.
    path.ok_or_else(|| Error::new(ErrorCode::KeyNotFound, "the snapshot's directory is not there").into())
}

/// Refuses a new key that is too long, or that a snapshot's path would hide.
pub(crate) fn check_name(bucket: &BucketRow, key: &[u8]) -> Result<(), Error> {
    if key.len() > KEY_LENGTH_MAX {
        let text = format!("a new key of {} bytes; {KEY_LENGTH_MAX} are the most", key.len());
        return Err(Error::new(ErrorCode::InvalidKeyName, text));
    }
    check_changeable(bucket, key)
}

/// Refuses a path into a snapshot.
pub(crate) fn check_changeable(bucket: &BucketRow, key: &[u8]) -> Result<(), Error> {
    let is_reserved = match bucket.layout() {
        Layout::FileSystemOptimized => split_snapshot(key).is_some(),
        Layout::ObjectStore => bucket.last_snapshot != 0 && matches!(split_snapshot(key), Some(([], ..))),
    };
    if is_reserved {
        return Err(Error::new(ErrorCode::InvalidPath, "`.snapshot` is where snapshots are seen, which never change"));
    }
    Ok(())
}

fn describe(address: &Address, name: &str, row: &SnapshotRow) -> om::SnapshotInfo {
    om::SnapshotInfo {
        bucket: Some(om::BucketAddress { volume: address.volume.to_string(), bucket: address.bucket.to_string() }),
        name: name.to_owned(),
        moment: row.moment,
        created_ms: row.created_ms,
    }
}

/// Makes a snapshot: the bucket or directory as it is now.
pub(crate) fn create(tx: &mut Tx<'_>, address: &Address, by: &Caller, whole: &str) -> Result<Op, Stop> {
    let mut row = tx.bucket(address)?;
    let (of, name) = Snapshottable::of_name(tx.view, &row, whole)?;
    of.require_owner(by, &row, address)?;
    let (id, scope) = (BucketId(row.id), of.scope);
    if scope.get(tx.view, name)?.is_some() {
        let text = format!("bucket `{address}` has a snapshot `{whole}` already");
        return Err(Error::new(ErrorCode::SnapshotAlreadyExists, text).into());
    }
    let count = meta::get(tx.view, Fact::Snapshots)?;
    if count >= SNAPSHOT_COUNT_MAX {
        let text = format!("there are {count} snapshots; {SNAPSHOT_COUNT_MAX} are the most");
        return Err(Error::new(ErrorCode::TooManySnapshots, text).into());
    }
    if row.last_snapshot == 0
        && tx.view.scan_prefix(key::TABLE, &key::key(id, FOLDER), Bound::Unbounded)?.next().is_some()
    {
        let text =
            format!("bucket `{address}` has keys below `.snapshot/`, where snapshots are seen: rename them first");
        return Err(Error::new(ErrorCode::InvalidPath, text).into());
    }
    if scope.directory != DirectoryId::ROOT && trash::has(whole.as_bytes()) {
        let text = "a snapshot in the trash would keep it from being emptied";
        return Err(Error::new(ErrorCode::NotSnapshottable, text).into());
    }
    of.count(tx, 1)?;
    let new = SnapshotRow { moment: tx.stamp.sequence, created_ms: tx.stamp.now_ms };
    tx.batch.put(scope.table(), scope.key(name), encode(&new));
    tx.batch.put(snapshot::NAMES, snapshot::name_key(id, new.moment), Bytes::copy_from_slice(name.as_bytes()));
    meta::put(&mut tx.batch, Fact::Snapshots, count + 1);
    row.last_snapshot = new.moment;
    tx.put_bucket(&row)?;
    Ok(Op::Snapshot(describe(address, whole, &new)))
}

/// Gives a snapshot up. Its name is free at once.
pub(crate) fn delete(tx: &mut Tx<'_>, address: &Address, by: &Caller, whole: &str) -> Result<Op, Stop> {
    let mut row = tx.bucket(address)?;
    let (of, name) = Snapshottable::of_name(tx.view, &row, whole)?;
    of.require_owner(by, &row, address)?;
    let (id, scope) = (BucketId(row.id), of.scope);
    let SnapshotRow { moment, .. } = scope.get(tx.view, name)?.ok_or_else(|| no_snapshot(address, whole))?;
    tx.batch.delete(scope.table(), scope.key(name));
    tx.batch.delete(snapshot::NAMES, snapshot::name_key(id, moment));
    let count = meta::get(tx.view, Fact::Snapshots)?;
    meta::put(&mut tx.batch, Fact::Snapshots, count.saturating_sub(1));
    of.count(tx, -1)?;
    let queued = DeletedSnapshotRow { bucket: row.id, moment, done: Bytes::new() };
    tx.batch.put(snapshot::DELETED, deleted::key(tx.stamp.sequence).to_vec(), encode(&queued));
    tx.hints.push(Hint::DeletedSnapshots);
    if row.last_snapshot == moment {
        row.last_snapshot = snapshot::latest_before(tx.view, id, moment)?;
        tx.put_bucket(&row)?;
    }
    Ok(empty())
}

/// Gives a snapshot another name.
pub(crate) fn rename(tx: &mut Tx<'_>, address: &Address, by: &Caller, whole: &str, to: &str) -> Result<Op, Stop> {
    let row = tx.bucket(address)?;
    let (of, name) = Snapshottable::of_name(tx.view, &row, whole)?;
    of.require_owner(by, &row, address)?;
    let (id, scope) = (BucketId(row.id), of.scope);
    let found = scope.get(tx.view, name)?.ok_or_else(|| no_snapshot(address, whole))?;
    if name == to {
        return Ok(Op::Snapshot(describe(address, whole, &found)));
    }
    if scope.get(tx.view, to)?.is_some() {
        let text = format!("bucket `{address}` has a snapshot `{to}` already");
        return Err(Error::new(ErrorCode::SnapshotAlreadyExists, text).into());
    }
    tx.batch.delete(scope.table(), scope.key(name));
    tx.batch.put(scope.table(), scope.key(to), encode(&found));
    tx.batch.put(snapshot::NAMES, snapshot::name_key(id, found.moment), Bytes::copy_from_slice(to.as_bytes()));
    let directory = whole.strip_suffix(name).unwrap_or_default();
    Ok(Op::Snapshot(describe(address, &format!("{directory}{to}"), &found)))
}

/// Frees what only the first snapshot in the queue showed: looks at no more than `limit` entries of the journal.
pub(crate) fn reclaim(tx: &mut Tx<'_>, limit: usize) -> Result<Op, Stop> {
    let first = tx.view.scan(snapshot::DELETED, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?.next();
    let Some(first) = first else { return Ok(empty()) };
    let (queue_key, value) = first?;
    let mut queued: DeletedSnapshotRow = decode(snapshot::DELETED, value)?;
    let (id, moment) = (BucketId(queued.bucket), queued.moment);
    let (earlier, later) = (snapshot::latest_before(tx.view, id, moment)?, snapshot::first_after(tx.view, id, moment)?);
    let last = if later == 0 { u64::MAX } else { later };
    let begin = snapshot::change_key(id, if earlier == 0 { 0 } else { moment + 1 }, 0, 0);
    let from = if queued.done.is_empty() { Bound::Included(&begin[..]) } else { Bound::Excluded(&queued.done[..]) };
    let end = snapshot::change_key(id, last, u64::MAX, u32::MAX);
    let mut looked = Vec::new();
    for entry in tx.view.scan(snapshot::CHANGES, from, Bound::Included(&end), Direction::Forward)?.take(limit.max(1)) {
        looked.push(entry?);
    }
    let mut more = looked.len() == limit.max(1);
    let (mut forgotten, mut done) = (BTreeSet::new(), 0);
    for (change_key, value) in &looked {
        if tx.is_full() {
            more = true;
            break;
        }
        done += 1;
        let change: ChangeRow = decode(snapshot::CHANGES, value.clone())?;
        let mut is_kept = false;
        if change.past != 0 {
            let past_key = past::key(id, &change.name, change.past);
            // The journal may name a row twice: as the key it was, and as the version that it became. The view shows none of this command's own deletes.
            if !forgotten.contains(&past_key)
                && let Some(value) = tx.view.get(past::TABLE, &past_key)?
            {
                let past: PastRow = decode(past::TABLE, value)?;
                is_kept = is_shown(tx.view, id, past.needed_from(), past.removed)?;
                if !is_kept {
                    tx.forget_past(id, past_key.clone(), &past)?;
                    forgotten.insert(past_key);
                }
            }
        }
        // Only what a snapshot before it may be compared with is of use.
        if !is_kept && earlier == 0 {
            tx.batch.delete(snapshot::CHANGES, change_key.clone());
        }
    }
    looked.truncate(done);
    if let Some((last, _)) = looked.pop().filter(|_| more) {
        queued.done = last;
        tx.batch.put(snapshot::DELETED, queue_key, encode(&queued));
        tx.hints.push(Hint::DeletedSnapshots);
    } else {
        tx.batch.delete(snapshot::DELETED, queue_key);
    }
    Ok(empty())
}

/// A snapshot.
pub(crate) fn info(view: &NamespaceView<'_>, address: &Address, whole: &str) -> Result<om::SnapshotInfo, Stop> {
    let (of, name) = Snapshottable::of_name(view, &find_bucket(view, address)?, whole)?;
    let row = of.scope.get(view, name)?.ok_or_else(|| no_snapshot(address, whole))?;
    Ok(describe(address, whole, &row))
}

/// A page of the snapshots of a bucket, or of the directory that the prefix names, by name.
pub(crate) fn list(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::ListSnapshots,
) -> Result<om::SnapshotList, Stop> {
    let (of, prefix) = Snapshottable::of_name(view, &find_bucket(view, address)?, &request.prefix)?;
    let directory = request.prefix.strip_suffix(prefix).unwrap_or_default();
    let after = request.start_after.strip_prefix(directory).unwrap_or(&request.start_after);
    let (rows, truncated) = page(view, of.scope, prefix, after, request.limit)?;
    let snapshots = rows.iter().map(|(name, row)| describe(address, &format!("{directory}{name}"), row)).collect();
    Ok(om::SnapshotList { snapshots, truncated })
}

/// Snapshots whose names begin with `prefix` and come behind `after`, and whether there are more.
pub(crate) fn page(
    view: &dyn Read,
    scope: Scope,
    prefix: &str,
    after: &str,
    limit: u32,
) -> Result<(Vec<(String, SnapshotRow)>, bool), Stop> {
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

/// What was under a name at one of two moments.
struct End {
    path: Bytes,
    /// The directory that it was in.
    above: DirectoryId,
    /// Of a directory its id, of a key the command that made its bytes.
    identity: (u8, u64),
}

/// LIMIT: names that two snapshots are compared by, some 300 bytes each in memory.
const DIFF_NAMES_MAX: usize = if cfg!(test) { 2_000 } else { 1_000_000 };

/// A page of what changed from one snapshot to a later one, or from it until now where `to` is empty: what was deleted, renamed, created, modified, each by path. The
/// work follows the changes between the two.
///
/// A key is renamed where the same bytes are under another name, and modified where other bytes came under its name. What is in a directory that was renamed or deleted
/// is not told beside it. Paths are relative to the snapshots' directory: what was moved out of it is deleted, and what was moved in is created.
pub(crate) fn diff(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::DiffSnapshots,
) -> Result<om::SnapshotDiff, Stop> {
    let bucket = find_bucket(view, address)?;
    let id = BucketId(bucket.id);
    let (Snapshottable { scope, .. }, from) = Snapshottable::of_name(view, &bucket, &request.from)?;
    let find = |name: &str| -> Result<u64, Stop> {
        let row = scope.get(view, name)?.ok_or_else(|| no_snapshot(address, name))?;
        Ok(row.moment)
    };
    let from = find(from)?;
    let to_moment = if request.to.is_empty() { u64::MAX - 1 } else { find(&request.to)? };
    if to_moment < from {
        return Err(Error::invalid(format!("snapshot `{}` is later than `{}`", request.from, request.to)).into());
    }
    let (begin, end) =
        (snapshot::change_key(id, from + 1, 0, 0), snapshot::change_key(id, to_moment, u64::MAX, u32::MAX));
    let mut names = BTreeSet::new();
    for entry in view.scan(snapshot::CHANGES, Bound::Included(&begin), Bound::Included(&end), Direction::Forward)? {
        let change: ChangeRow = decode(snapshot::CHANGES, entry?.1)?;
        if !change.with_directory {
            names.insert(change.name);
        }
        if names.len() > DIFF_NAMES_MAX {
            let text = format!("more than {DIFF_NAMES_MAX} names changed: compare snapshots that lie closer together");
            return Err(Error::new(ErrorCode::TooLarge, text).into());
        }
    }
    let place = |name: &[u8]| match bucket.layout() {
        Layout::ObjectStore => (DirectoryId::ROOT, name.to_vec()),
        Layout::FileSystemOptimized => {
            let (above, part) =
                name.split_first_chunk::<8>().map_or((0, &[][..]), |(id, part)| (u64::from_be_bytes(*id), part));
            (DirectoryId(above), part.strip_suffix(b"/").unwrap_or(part).to_vec())
        }
    };
    let identity = |row: &KeyRow| if row.directory == 0 { (0, row.generation) } else { (1, row.directory) };
    let (root_before, root_after) = (root_at(view, scope, from)?, root_at(view, scope, to_moment)?);
    let path_within = |directory: DirectoryId, moment: u64| -> Result<Option<Vec<u8>>, Stop> {
        let root = if moment == from { &root_before[..] } else { &root_after[..] };
        Ok(directory_path(view, id, directory, moment)?.and_then(|path| path.strip_prefix(root).map(<[u8]>::to_vec)))
    };
    let ends = |name: &[u8], moment: u64| -> Result<Option<(End, KeyRow)>, Stop> {
        let Some(row) = row_at(view, id, name, Some(moment))? else { return Ok(None) };
        let (above, part) = place(name);
        let path = path_within(above, moment)?;
        Ok(path.map(|path| (End { path: [path, part].concat().into(), above, identity: identity(&row) }, row)))
    };
    let plain = |row: &KeyRow| KeyRow {
        since: 0,
        implicit: false,
        lease: 0,
        last_lease: 0,
        last_concat: 0,
        shown: 0,
        renamed_by: 0,
        skip_to: None,
        ..row.clone()
    };
    // Before, after, and whether a row that is the same says something else.
    let mut changed: Vec<(Option<End>, Option<End>, bool)> = Vec::with_capacity(names.len());
    for name in &names {
        let (before, after) = (ends(name, from)?, ends(name, to_moment)?);
        let is_modified = matches!((&before, &after), (Some((_, old)), Some((_, new))) if plain(old) != plain(new));
        changed.push((before.map(|(end, _)| end), after.map(|(end, _)| end), is_modified));
    }
    let befores: BTreeSet<_> = changed.iter().filter_map(|(from, ..)| from.as_ref()).map(|end| end.identity).collect();
    let afters: BTreeMap<_, _> =
        changed.iter().filter_map(|(_, to, _)| to.as_ref()).map(|end| (end.identity, &end.path)).collect();
    let mut entries = Vec::new();
    let mut tell = |kind: om::DiffKind, path: &Bytes, target: Option<&Bytes>| {
        let target = target.cloned().unwrap_or_default();
        entries.push(om::DiffEntry { kind: kind as i32, path: path.clone(), target });
    };
    for (from, to, is_modified) in &changed {
        let arrived = to.as_ref().filter(|to| !befores.contains(&to.identity));
        match from {
            None => {}
            Some(from) if to.as_ref().is_some_and(|to| to.identity == from.identity) => {
                if *is_modified {
                    tell(om::DiffKind::Modified, &from.path, None);
                }
                continue;
            }
            Some(from) => match afters.get(&from.identity) {
                Some(target) => tell(om::DiffKind::Renamed, &from.path, Some(target)),
                None if arrived.is_some() => {
                    tell(om::DiffKind::Modified, &from.path, None);
                    continue;
                }
                // What went with its directory is told by that.
                None if path_within(from.above, to_moment)?.is_none() => {}
                None => tell(om::DiffKind::Deleted, &from.path, None),
            },
        }
        if let Some(to) = arrived {
            tell(om::DiffKind::Created, &to.path, None);
        }
    }
    entries.sort_by(|a, b| (a.kind, &a.path).cmp(&(b.kind, &b.path)));
    let skip = usize::try_from(request.skip).unwrap_or(usize::MAX);
    let limit = if request.limit == 0 { LIST_LIMIT_MAX } else { request.limit.min(LIST_LIMIT_MAX) } as usize;
    let truncated = entries.len() > skip.saturating_add(limit);
    Ok(om::SnapshotDiff { entries: entries.into_iter().skip(skip).take(limit).collect(), truncated })
}
