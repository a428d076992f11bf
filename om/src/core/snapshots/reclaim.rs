//! Frees the rows that were visible only in a deleted snapshot.
//!
//! Such a row was written after the previous snapshot and removed before the next one. If there is no previous
//! snapshot, the journal up to the next one lists exactly these rows, and is deleted with them. Otherwise the journal
//! stays for diffs, and each further deletion would read it again. The index `retained` then finds the rows by the
//! first snapshot that showed them.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::om_response::Op;

use super::history::has_snapshot_between;
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, Hint};
use crate::tables::past::{self, PastRow};
use crate::tables::snapshot::{self, ChangeRow, DeletedSnapshotRow, SnapshotRow};
use crate::tables::{self, corrupt, decode, encode};

/// One step of a search for rows.
struct Step {
    /// The key after which the search continues.
    cursor: Bytes,
    /// The key and the row of the journal entry that was found, if any.
    change: Option<(Bytes, ChangeRow)>,
}

/// The snapshots around a deleted one.
#[derive(Clone, Copy)]
struct Neighbours {
    /// The previous snapshot, or 0 if there is none.
    earlier: u64,
    /// The next snapshot, or `u64::MAX` if there is none.
    later: u64,
}

impl Neighbours {
    fn of(view: &dyn Read, bucket: BucketId, sequence: u64) -> Result<Self, CoreError> {
        let later = Some(snapshot::first_after(view, bucket, sequence)?).filter(|later| *later != 0);
        Ok(Self { earlier: snapshot::latest_before(view, bucket, sequence)?, later: later.unwrap_or(u64::MAX) })
    }
}

/// Returns the keys of the rows of `past` that the deletion of a snapshot would examine in its first `limit` steps, and
/// the number of steps.
pub(super) fn candidates(
    view: &dyn Read,
    bucket: BucketId,
    &SnapshotRow { sequence, is_indexed, .. }: &SnapshotRow,
    limit: usize,
) -> Result<(BTreeSet<Vec<u8>>, usize), CoreError> {
    let queued = DeletedSnapshotRow { bucket: bucket.get(), sequence, is_indexed, ..Default::default() };
    let search = if is_indexed { search_index } else { search_journal };
    let steps = search(view, &queued, Neighbours::of(view, bucket, sequence)?, limit)?;
    let changes = steps.iter().filter_map(|step| step.change.as_ref()).filter(|(_, change)| change.past_since != 0);
    Ok((changes.map(|(_, change)| past::key(bucket, &change.name, change.past_since)).collect(), steps.len()))
}

/// Does at most `limit` steps of the work for the first queued deleted snapshot.
pub(crate) fn reclaim(tx: &mut Tx<'_>, limit: usize) -> Result<Op, CoreError> {
    let first = tx.view.scan(snapshot::DELETED, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?.next();
    let Some(first) = first else { return Ok(empty_response()) };
    let (queue_key, value) = first?;
    let mut queued: DeletedSnapshotRow = decode(snapshot::DELETED, value)?;
    let id = BucketId(queued.bucket);
    let limit = limit.max(1);
    if queued.cursor.is_empty() && tx.release(&mut queued, limit)? {
        tx.batch.put(snapshot::DELETED, queue_key, encode(&queued));
        tx.hints.push(Hint::DeletedSnapshots);
        return Ok(empty_response());
    }
    let neighbours = Neighbours::of(tx.view, id, queued.sequence)?;
    let earlier = neighbours.earlier;
    let steps = match earlier != 0 && queued.is_indexed {
        true => search_index(tx.view, &queued, neighbours, limit)?,
        false => search_journal(tx.view, &queued, neighbours, limit)?,
    };
    let mut more = steps.len() == limit;
    let mut deleted_keys = BTreeSet::new();
    for Step { cursor, change } in steps {
        if tx.is_full() {
            more = true;
            break;
        }
        queued.cursor = cursor;
        let Some((change_key, change)) = change else { continue };
        if !free_unless_visible(tx, id, &change, &mut deleted_keys)? {
            continue;
        }
        if change.first_snapshot != 0 {
            tx.batch.delete(snapshot::RETAINED, snapshot::retained_key(id, change.first_snapshot, &change_key));
        }
        // A journal entry is needed only while its row is retained, or while an earlier snapshot can be diffed.
        if earlier == 0 {
            if change.moved_inode != 0 {
                let sequence = snapshot::change_sequence(&change_key)?;
                tx.batch.delete(snapshot::MOVES, snapshot::move_key(id, change.moved_inode, sequence));
            }
            tx.batch.delete(snapshot::CHANGES, change_key);
        }
    }
    if more {
        tx.batch.put(snapshot::DELETED, queue_key, encode(&queued));
        tx.hints.push(Hint::DeletedSnapshots);
    } else {
        tx.batch.delete(snapshot::DELETED, queue_key);
    }
    Ok(empty_response())
}

/// Deletes the row that a change moved to `past`, unless a snapshot needs it. Returns whether no such row remains.
///
/// The journal can list a row twice: once as the current key and once as a noncurrent version. The view does not
/// include this command's own deletes, so `deleted_keys` tracks them.
fn free_unless_visible(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    change: &ChangeRow,
    deleted_keys: &mut BTreeSet<Vec<u8>>,
) -> Result<bool, CoreError> {
    let past_key = past::key(bucket, &change.name, change.past_since);
    if change.past_since == 0 || deleted_keys.contains(&past_key) {
        return Ok(true);
    }
    let Some(past) = tables::get::<PastRow>(tx.view, past::TABLE, &past_key)? else { return Ok(true) };
    if has_snapshot_between(tx.view, bucket, past.needed_from(), past.removed)? {
        return Ok(false);
    }
    tx.delete_past_row(bucket, past_key.clone(), &past)?;
    deleted_keys.insert(past_key);
    Ok(true)
}

/// Finds the journal entries between the deleted snapshot and the next one, or all before the next one if no earlier
/// snapshot remains.
fn search_journal(
    view: &dyn Read,
    queued: &DeletedSnapshotRow,
    Neighbours { earlier, later }: Neighbours,
    limit: usize,
) -> Result<Vec<Step>, CoreError> {
    let id = BucketId(queued.bucket);
    let begin = snapshot::change_key(id, if earlier == 0 { 0 } else { queued.sequence + 1 }, 0, 0);
    let end = snapshot::change_key(id, later, u64::MAX, u32::MAX);
    // The cursor is a key of the index if the previous snapshot was deleted during the search.
    let is_resumed = queued.cursor.len() == begin.len();
    let from = if is_resumed { Bound::Excluded(&queued.cursor[..]) } else { Bound::Included(&begin[..]) };
    let mut steps = Vec::new();
    for entry in view.scan(snapshot::CHANGES, from, Bound::Included(&end), Direction::Forward)?.take(limit) {
        let (change_key, value) = entry?;
        steps.push(Step { cursor: change_key.clone(), change: Some((change_key, decode(snapshot::CHANGES, value)?)) });
    }
    Ok(steps)
}

/// Finds the journal entries of the rows that were first shown after the previous snapshot, up to the deleted one, and
/// that were removed before the next.
fn search_index(
    view: &dyn Read,
    queued: &DeletedSnapshotRow,
    Neighbours { earlier, later }: Neighbours,
    limit: usize,
) -> Result<Vec<Step>, CoreError> {
    let id = BucketId(queued.bucket);
    let after_snapshot = |sequence: u64| Bytes::from(snapshot::retained_key(id, sequence + 1, &[]));
    let mut from = queued.cursor.clone().max(after_snapshot(earlier));
    let end = after_snapshot(queued.sequence);
    let mut steps = Vec::new();
    'seek: while steps.len() < limit && from < end {
        let rows = view.scan(snapshot::RETAINED, Bound::Excluded(&from), Bound::Excluded(&end), Direction::Forward)?;
        for entry in rows.take(limit - steps.len()) {
            let (cursor, _) = entry?;
            let (first_snapshot, change_key) = snapshot::split_retained_key(&cursor)?;
            if snapshot::change_sequence(&change_key)? > later {
                from = after_snapshot(first_snapshot);
                steps.push(Step { cursor: from.clone(), change: None });
                continue 'seek;
            }
            let change = tables::get(view, snapshot::CHANGES, &change_key)?;
            let change = change.ok_or_else(|| corrupt(snapshot::RETAINED, "the row has no journal entry"))?;
            steps.push(Step { cursor, change: Some((change_key, change)) });
        }
        break;
    }
    Ok(steps)
}

/// Returns a description of each row of the two indexes that would never be deleted, and of each row of `past` that
/// the deletion of its last snapshot would not find.
#[cfg(any(test, feature = "test-util"))]
pub(in crate::core) fn check_indexes(view: &dyn Read) -> ozone_kvstore::Result<Vec<String>> {
    let keys = |table| -> ozone_kvstore::Result<BTreeSet<Bytes>> {
        view.scan_prefix(table, b"", Bound::Unbounded)?.map(|row| row.map(|(key, _)| key)).collect()
    };
    let mut retained = keys(snapshot::RETAINED)?;
    let mut moves = keys(snapshot::MOVES)?;
    let mut is_indexed = std::collections::BTreeMap::<Vec<u8>, bool>::new();
    for entry in view.scan_prefix(snapshot::CHANGES, b"", Bound::Unbounded)? {
        let (change_key, value) = entry?;
        let change: ChangeRow = decode(snapshot::CHANGES, value)?;
        let id = BucketId(tables::split_u64(snapshot::CHANGES, &change_key)?.0);
        moves.remove(&snapshot::move_key(id, change.moved_inode, snapshot::change_sequence(&change_key)?)[..]);
        if change.first_snapshot != 0 {
            *is_indexed.entry(past::key(id, &change.name, change.past_since)).or_default() |=
                retained.remove(&snapshot::retained_key(id, change.first_snapshot, &change_key)[..]);
        }
    }
    let mut violations = Vec::new();
    for (past_key, is_indexed) in is_indexed {
        if !is_indexed && view.get(past::TABLE, &past_key)?.is_some() {
            violations.push(format!("the row {past_key:?} of `past` is not in the index"));
        }
    }
    violations.extend(retained.iter().chain(&moves).map(|key| format!("the index row {key:?} has no journal entry")));
    Ok(violations)
}
