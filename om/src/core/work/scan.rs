//! The three passes over a bucket. Each stores its cursor, so a new leader resumes it.
//!
//! - The *count* finds the objects that differ from the bucket's replication or lack its encryption. The first count of
//!   a bucket that predates the work table is its *survey*, which also marks the objects that have fallback blocks.
//!   Each count queues the fragmented files, and one runs for those that predate layout version 4.
//! - The *queue* pass gives the objects to convert or encrypt their rows, a bounded distance ahead of the workers.
//! - The *review* evaluates the existing rows again.
//!
//! A pass reads the rows in their stored order, whatever the directories are. An object that moves behind a cursor is
//! not missed, because the [ledger](super::ledger) sees the move.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, ContainerId};
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_kvstore::Read;

use super::queue;
use super::task::Object;
use crate::core::CoreError;
use crate::core::blocks::purge::next_rows;
use crate::core::queries::contents::all_blocks;
use crate::core::transaction::Tx;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::decode;
use crate::tables::expiry::{Item, Kind};
use crate::tables::work::{self, Amount, StateRow};

/// LIMIT: the number of blocks after which a step of a survey ends.
const SURVEYED_BLOCKS_MAX: usize = 10_000;

/// The size of a step, and of the work table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Maximum number of rows that each pass reads in one command.
    pub rows: usize,
    /// The queue pass pauses while a bucket has this many rows that are ready.
    pub ready: u64,
    /// The queue pass also pauses while this many rows have failed, because further ones would probably fail too.
    pub failed: u64,
}

impl Limits {
    /// LIMIT: the limits of the background loop.
    pub const STEP: Self = Self { rows: 256, ready: 4096, failed: 100_000 };

    const fn allow_more(self, state: &StateRow) -> bool {
        state.ready.keys < self.ready && state.failed.keys < self.failed
    }
}

/// The arguments of one step of a bucket's passes.
#[derive(Clone, Debug)]
pub struct ScanStep {
    limits: Limits,
    /// The cursor from which the leader has read the rows to count.
    count_from: Option<Bytes>,
    /// The last row that it has read, or `None` if it has reached the end.
    count_through: Option<Bytes>,
    /// In a survey, the generations of the erasure-coded objects among them, by their large blocks' containers.
    /// The leader must remove the containers that store shards.
    pub(crate) suspects: BTreeMap<ContainerId, BTreeSet<u64>>,
}

/// What the passes over a bucket do next.
pub(crate) enum Plan {
    Step(ScanStep),
    /// The queue pass waits for the workers.
    Paused,
    Finished,
}

fn needs_fragment_search(bucket: &BucketRow) -> bool {
    bucket.link.is_none() && !bucket.is_searched_for_fragments
}

/// Returns whether the counters include objects for the queue pass.
const fn has_objects_to_queue(bucket: &BucketRow, state: &StateRow) -> bool {
    state.is_converting && state.unconverted.keys != 0 || bucket.encrypts_objects() && state.unencrypted.is_some()
}

/// Returns the buckets that have an unfinished pass.
pub(crate) fn pending_buckets(view: &dyn Read) -> Result<Vec<BucketId>, CoreError> {
    let mut found = Vec::new();
    for entry in view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)? {
        let row: BucketRow = decode(bucket::TABLE, entry?.1)?;
        if row.needs_survey() || needs_fragment_search(&row) || row.has_work && work::state(view, &row)?.has_passes() {
            found.push(BucketId(row.id));
        }
    }
    Ok(found)
}

/// Plans a bucket's next step. This also brings the rows to count into the store's cache.
pub(crate) fn plan(view: &dyn Read, id: BucketId, limits: Limits) -> Result<Plan, CoreError> {
    let Some(bucket) = bucket::by_id(view, id)? else { return Ok(Plan::Finished) };
    let state = work::state(view, &bucket)?;
    if !state.has_passes() && !needs_fragment_search(&bucket) {
        return Ok(Plan::Finished);
    }
    let only_queues = state.count_cursor.is_none() && state.review_cursor.is_none() && state.queue_cursor.is_some();
    if only_queues && has_objects_to_queue(&bucket, &state) && !limits.allow_more(&state) {
        return Ok(Plan::Paused);
    }
    let mut step = ScanStep { limits, count_from: state.count_cursor, count_through: None, suspects: BTreeMap::new() };
    let Some(cursor) = &step.count_from else { return Ok(Plan::Step(step)) };
    let (rows, has_more) = rows_after(view, id, cursor, limits.rows)?;
    step.count_through = rows.last().filter(|_| has_more).map(|(item, _)| work::subject(item));
    let mut blocks = 0;
    for (item, value) in rows.into_iter().filter(|_| bucket.needs_survey()) {
        let Some(Object { item, row, .. }) = Object::decode(item, value)? else { continue };
        if row.replication().scheme().is_none() || row.content.length <= SMALL_BLOCK_MAX as u64 {
            continue;
        }
        for (block_id, block) in all_blocks(view, id, &row)? {
            blocks += 1;
            if block.length > SMALL_BLOCK_MAX as u64 {
                step.suspects.entry(block_id.container()).or_default().insert(row.identity.generation);
            }
        }
        if blocks >= SURVEYED_BLOCKS_MAX {
            step.count_through = Some(work::subject(&item));
            break;
        }
    }
    Ok(Plan::Step(step))
}

/// Returns up to `limit` rows of keys and versions that follow `cursor`, and whether there may be more.
fn rows_after(
    view: &dyn Read,
    bucket: BucketId,
    cursor: &[u8],
    limit: usize,
) -> Result<(Vec<(Item, Bytes)>, bool), CoreError> {
    let last = work::item_of(bucket, cursor);
    let mut found = Vec::new();
    for kind in [Kind::Key, Kind::Version] {
        let after = match &last {
            Some(last) if last.kind > kind => continue,
            Some(last) if last.kind == kind => &last.row_key[..],
            _ => &[],
        };
        if found.len() >= limit {
            return Ok((found, true));
        }
        let (rows, has_more) = next_rows(view, kind.table(), &bucket.get().to_be_bytes(), after, limit - found.len())?;
        found.extend(rows.into_iter().map(|(row_key, value)| (Item { kind, row_key }, value)));
        if has_more {
            return Ok((found, true));
        }
    }
    Ok((found, false))
}

/// Advances each unfinished pass over a bucket.
pub(super) fn advance(tx: &mut Tx<'_>, id: BucketId, step: &ScanStep) -> Result<(), CoreError> {
    let Some(bucket) = bucket::by_id(tx.view, id)? else { return Ok(()) };
    if needs_fragment_search(&bucket) {
        tx.ledger(&bucket)?.recount();
        return tx.put_bucket(&BucketRow { is_searched_for_fragments: true, ..bucket });
    }
    let ledger = tx.ledger(&bucket)?;
    let state = &mut ledger.state;
    if state.is_rescan_due && state.queue_cursor.is_none() && state.review_cursor.is_none() {
        state.is_rescan_due = false;
        state.queue_cursor = state.is_converting.then(Bytes::new);
        ledger.review();
    }
    // The review and the survey can both write the row of an object, so they never share a command.
    if !review(tx, &bucket, step.limits)? {
        count(tx, &bucket, step)?;
        enqueue(tx, &bucket, step.limits)?;
    }
    Ok(())
}

/// Returns whether the bucket had a review to continue.
fn review(tx: &mut Tx<'_>, bucket: &BucketRow, limits: Limits) -> Result<bool, CoreError> {
    let Some(cursor) = tx.ledger(bucket)?.state.review_cursor.take() else { return Ok(false) };
    let prefix = work::prefix(BucketId(bucket.id));
    let (rows, has_more) = next_rows(tx.view, work::TABLE, &prefix, &[&prefix[..], &cursor].concat(), limits.rows)?;
    let mut rows = rows.into_iter().peekable();
    while let Some((row_key, value)) = rows.next() {
        let (_, item) = work::split(&row_key)?;
        queue::evaluate(tx, bucket, &item, &decode(work::TABLE, value)?, queue::Attempt::Reset)?;
        let must_continue_later = if rows.peek().is_some() { tx.is_full() } else { has_more };
        if must_continue_later {
            tx.ledger(bucket)?.state.review_cursor = Some(work::subject(&item));
            break;
        }
    }
    Ok(true)
}

fn count(tx: &mut Tx<'_>, bucket: &BucketRow, step: &ScanStep) -> Result<(), CoreError> {
    let cursor = tx.ledger(bucket)?.state.count_cursor.clone();
    // Another cursor means that the count was restarted or has advanced since the step was planned.
    let Some(cursor) = cursor.filter(|cursor| step.count_from.as_ref() == Some(cursor)) else { return Ok(()) };
    let (rows, has_more) = rows_after(tx.view, BucketId(bucket.id), &cursor, step.limits.rows)?;
    let mut end = rows.last().filter(|_| has_more).map(|(item, _)| work::subject(item));
    let fallback: BTreeSet<u64> = step.suspects.values().flatten().copied().collect();
    for (item, value) in rows {
        let subject = work::subject(&item);
        if step.count_through.as_ref().is_some_and(|through| subject > through) {
            end.clone_from(&step.count_through);
            break;
        }
        let Some(object) = Object::decode(item, value)? else { continue };
        object.count(bucket, &mut tx.ledger(bucket)?.state, Amount::plus);
        if object.is_fragmented() {
            let view = tx.view;
            tx.ledger(bucket)?.enqueue(view, bucket, &object)?;
        }
        if fallback.contains(&object.row.identity.generation) && !object.row.content.has_fallback {
            // Snapshots need not preserve the old row. The ledger counts and queues the new one.
            let mut row = object.row.clone();
            row.content.has_fallback = true;
            let marked = object.stored(row);
            tx.batch.put(object.item.kind.table(), object.item.row_key.clone(), marked.encode());
            if tx.is_full() {
                end = Some(subject);
                break;
            }
        }
    }
    if end.is_none() && bucket.needs_survey() {
        tx.put_bucket(&BucketRow { is_surveyed: true, ..bucket.clone() })?;
    }
    tx.ledger(bucket)?.state.count_cursor = end;
    Ok(())
}

fn enqueue(tx: &mut Tx<'_>, bucket: &BucketRow, limits: Limits) -> Result<(), CoreError> {
    let view = tx.view;
    let ledger = tx.ledger(bucket)?;
    let Some(cursor) = ledger.state.queue_cursor.clone() else { return Ok(()) };
    if ledger.state.count_cursor.is_none() && !has_objects_to_queue(bucket, &ledger.state) {
        ledger.state.queue_cursor = None;
        return Ok(());
    }
    if !limits.allow_more(&ledger.state) {
        return Ok(());
    }
    let (rows, has_more) = rows_after(view, BucketId(bucket.id), &cursor, limits.rows)?;
    for (item, value) in rows {
        if !limits.allow_more(&ledger.state) {
            return Ok(());
        }
        ledger.state.queue_cursor = Some(work::subject(&item));
        if let Some(object) = Object::decode(item, value)?
            && (object.is_encrypting(bucket)
                || object.is_converting(bucket, &ledger.state) && !object.is_retained(view, bucket, &ledger.state)?)
        {
            ledger.enqueue(view, bucket, &object)?;
        }
    }
    if !has_more {
        ledger.state.queue_cursor = None;
    }
    Ok(())
}
