//! Deletes blocks: validates the ranges and queues their tombstones for the segment writer.

use std::sync::Arc;

use ozone_common::id::{ContainerId, LOCAL_BITS};
use ozone_common::{Error, ErrorCode};

use super::registry::Shared;
use crate::replica_state::Removal;
use crate::types::{LocalRange, NewReplica};
use crate::volume::write_queue::{Callback, Job, Rejected};

/// Queues the deletion of block ranges. [`crate::store::Store::delete`] documents the guarantees and errors.
pub(crate) fn delete(
    shared: &Arc<Shared>,
    container: ContainerId,
    ranges: &[LocalRange],
    transaction: u64,
    done: impl FnOnce(Result<(), Error>) + Send + 'static,
) {
    // A removal or a move may fail, and the replica would then still have these blocks. The caller must therefore
    // retry.
    let busy = |activity: &str| {
        let text = format!("cannot delete blocks of container {container}: the replica is {activity}; retry later");
        Err(Error::new(ErrorCode::Overloaded, text))
    };
    if shared.get(container).is_none() && shared.removals.lock().contains_key(&container) {
        return done(busy("being removed"));
    }
    if shared.is_fully_removed(container) {
        return done(Ok(()));
    }
    let validate = || {
        let ranges = merge_ranges(container, ranges)?;
        let replica = shared.get_or_create_empty(container, 0, NewReplica::default())?;
        let volume = shared.volume_of(&replica)?;
        Ok((replica, volume, ranges))
    };
    let (replica, volume, ranges) = match validate() {
        Ok(validated) => validated,
        Err(error) => return done(Err(error)),
    };
    let shared = shared.clone();
    let on_deleted: Callback = Box::new(move |outcome| {
        if outcome.is_ok() {
            shared.schedule_reclaim(container);
            shared.changes.record_replica(container);
        }
        done(outcome);
    });
    let mut state = replica.state.lock();
    if state.removal != Removal::NotRequested || state.moving {
        let activity = if state.moving { "moving to another disk volume" } else { "being removed" };
        drop(state);
        return on_deleted(busy(activity));
    }
    for range in &ranges {
        state.delete_ids(range.first, range.count);
    }
    // ORDER: queue the job under the same lock that marked the ids as deleted. A put of one of these blocks is then
    // either ahead in the queue or rejected.
    let queued =
        volume.small_queue.push(Job::Delete { replica: replica.clone(), ranges, transaction, done: on_deleted });
    drop(state);
    if let Err(Rejected(job, error)) = queued {
        job.reject(error);
    }
}

/// Validates and sorts the ranges, and merges overlapping and adjacent ones.
fn merge_ranges(container: ContainerId, ranges: &[LocalRange]) -> Result<Vec<LocalRange>, Error> {
    let mut sorted: Vec<LocalRange> = ranges.to_vec();
    sorted.sort_unstable_by_key(|range| range.first);
    let mut merged: Vec<LocalRange> = Vec::with_capacity(sorted.len());
    for range in sorted {
        let end = u64::from(range.first) + u64::from(range.count);
        if range.count == 0 || end > 1 << LOCAL_BITS {
            return Err(Error::invalid(format!(
                "invalid block range in container {container}: first local number {}, count {}",
                range.first, range.count
            )));
        }
        match merged.last_mut() {
            Some(last) if last.first + last.count >= range.first => {
                last.count = last.count.max(end as u32 - last.first);
            }
            _ => merged.push(range),
        }
    }
    Ok(merged)
}
