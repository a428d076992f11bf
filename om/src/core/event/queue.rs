//! Commands on the delivery queues. A bucket has one queue for each target that has undelivered events of the bucket.
//!
//! A queue's rows contain everything that delivery needs, so the queue outlives its rule and its bucket. New rows
//! always sort after the queue's existing rows.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{SettingKind, om_response::Op};

use super::{DropReason, rules};
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, Hint};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::event::{self, DeliveryRow, EventRow, QueueRow};
use crate::tables::{self, decode, encode, setting};

/// Moves a bucket's oldest events to the queue of each target whose rule selects them. Events that no rule selects are
/// discarded.
pub(crate) fn dispatch(tx: &mut Tx<'_>, id: BucketId) -> Result<Op, CoreError> {
    // Deleting a bucket also deletes its undispatched events.
    let Some(name) = tx.view.get(bucket::NAMES, &bucket::name_key(id))? else { return Ok(empty_response()) };
    let owner = tables::get::<BucketRow>(tx.view, bucket::TABLE, &name)?.unwrap_or_default().owner;
    let (volume, bucket) = bucket::split(&name)?;
    let bucket_rules = rules::parse(setting::get(tx.view, id, SettingKind::Notification)?.as_ref())?;
    let mut queues: BTreeMap<Vec<u8>, QueueRow> = BTreeMap::new();
    let mut dispatched = 0;
    let mut dropped = 0;
    for entry in tx
        .view
        .scan_prefix(event::TABLE, &id.get().to_be_bytes(), Bound::Unbounded)?
        .take(tx.view.limits.dispatched_events)
    {
        if tx.is_full() {
            break;
        }
        let (event_key, value) = entry?;
        let event: EventRow = decode(event::TABLE, value)?;
        let numbered = (0..rules::RULES_MAX as u8).zip(&bucket_rules);
        for (rule_index, rule) in numbered.filter(|(_, rule)| rules::matches(rule, &event)) {
            let queue_key = event::queue_key(rules::target_name(rule), id);
            let delivery_key = event::delivery_key(&queue_key, &event_key, rule_index);
            let queue = match queues.entry(queue_key) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let stored = tables::get(tx.view, event::QUEUES, entry.key())?;
                    let empty = || QueueRow { length: 0, volume: volume.to_owned(), bucket: bucket.to_owned() };
                    entry.insert(stored.unwrap_or_else(empty))
                }
            };
            if queue.length >= tx.view.limits.queued_events {
                dropped += 1;
                continue;
            }
            queue.length += 1;
            let rule_id = rule.id.clone();
            let region = rules::region(rule).to_owned();
            let row = DeliveryRow { event: event.clone(), rule_id, region, bucket_owner: owner.clone() };
            tx.batch.put(event::DELIVERIES, delivery_key, encode(&row));
        }
        tx.batch.delete(event::TABLE, event_key);
        dispatched += 1;
    }
    for (queue_key, queue) in queues {
        tx.batch.put(event::QUEUES, queue_key, encode(&queue));
    }
    if dispatched != 0 {
        let usage = tx.usage(id, DirectoryId::ROOT)?;
        usage.events = usage.events.saturating_sub(dispatched);
        tx.hints.push(Hint::Events);
    }
    if dropped != 0 {
        tx.hints.push(Hint::EventsDropped { bucket: id, count: dropped, reason: DropReason::QueueFull });
    }
    Ok(empty_response())
}

/// Dispatches the events of a bucket that is about to be deleted, and reports any that do not fit in this command.
pub(crate) fn dispatch_last(tx: &mut Tx<'_>, id: BucketId) -> Result<(), CoreError> {
    dispatch(tx, id)?;
    let count = tx.usage(id, DirectoryId::ROOT)?.events;
    if count != 0 {
        tx.hints.push(Hint::EventsDropped { bucket: id, count, reason: DropReason::BucketDeleted });
    }
    Ok(())
}

/// Removes delivered or dropped events from their queues, and removes the queues that become empty. Ignores rows that
/// no longer exist.
pub(crate) fn remove(tx: &mut Tx<'_>, rows: Vec<Bytes>) -> Result<Op, CoreError> {
    let mut removed: BTreeMap<Bytes, u64> = BTreeMap::new();
    for row_key in BTreeSet::from_iter(rows) {
        if tx.view.get(event::DELIVERIES, &row_key)?.is_some() {
            *removed.entry(row_key.slice_ref(event::split_delivery(&row_key)?.0)).or_default() += 1;
            tx.batch.delete(event::DELIVERIES, row_key);
        }
    }
    for (queue_key, count) in removed {
        let queue: QueueRow = tables::get(tx.view, event::QUEUES, &queue_key)?.unwrap_or_default();
        match queue.length.saturating_sub(count) {
            0 => tx.batch.delete(event::QUEUES, queue_key),
            length => tx.batch.put(event::QUEUES, queue_key, encode(&QueueRow { length, ..queue })),
        }
    }
    Ok(empty_response())
}
