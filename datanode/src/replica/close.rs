//! Closes a replica.
//!
//! ```text
//!  Closing, with no job in flight and no open block that a client may still finish or seal
//!    ─▶ Finishing: all writes are rejected
//!    ─▶ the small-record writer thread discards unfinished blocks
//!    ─▶ the bulk writer thread ends its segment ─▶ the small-record writer thread ends its segment
//!    ─▶ compute the digest from a snapshot of the index ─▶ write the manifest ─▶ Closed
//! ```
//! If a step fails because the disk is full, the replica returns to Closing and the close is retried. After a crash
//! during these steps, the replica is also Closing again.

use std::sync::Arc;

use ozone_common::id::BlockId;
use ozone_common::{Error, ErrorCode};

use super::registry::Shared;
use crate::index::digest::compute_digest;
use crate::replica_state::{Phase, Removal, Replica, WriterState};
use crate::volume::DiskVolume;
use crate::volume::write_queue::{Callback, Job, Rejected};

/// Multiplier of the grace period for a client that is still connected. The client may be a gateway that waits for an
/// S3 client, which can pause for a minute.
const CONNECTED_GRACE_FACTOR: u64 = 3;

/// The result of an attempt to close a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CloseAttempt {
    /// The close has started, or there is nothing to do.
    Done,
    /// The close must be retried, for example because a client may still finish or seal a block.
    RetryLater,
}

/// Starts closing a replica, unless jobs are in flight or an open block is within its grace period.
pub(crate) fn try_close(shared: &Arc<Shared>, replica: &Arc<Replica>) -> CloseAttempt {
    let volume = match shared.volume_of(replica) {
        Ok(volume) => volume,
        Err(_) => return CloseAttempt::Done,
    };
    if let Err(error) = shared.ensure_on_disk(&volume, replica) {
        tracing::warn!(
            container = %replica.id,
            %error,
            "failed to create a replica on disk in order to close it; will retry"
        );
        return CloseAttempt::RetryLater;
    }
    let unfinished = match volume.index.unfinished(replica.id) {
        Ok(unfinished) => unfinished,
        Err(error) => {
            shared.handle_disk_error(&volume, &error);
            return CloseAttempt::Done;
        }
    };
    let now = shared.clock.now_ms();
    let grace = shared.options.seal_grace_ms;
    {
        let mut state = replica.state.lock();
        // A replica that is being removed has its segments ended by the removal, and is about to lose its directory.
        if state.phase != (Phase::Closing { requested: true }) || state.removal != Removal::NotRequested {
            return CloseAttempt::Done;
        }
        let idle_ms = |last_write_ms: u64| now.abs_diff(last_write_ms);
        let has_active_writer = state.writing.values().any(|open| {
            let open = open.state.lock();
            match open.writer {
                WriterState::Connected => idle_ms(open.last_write_ms) < grace * CONNECTED_GRACE_FACTOR,
                WriterState::Disconnected => idle_ms(open.last_write_ms) < grace,
                WriterState::Abandoned => false,
            }
        });
        let is_open_block = |block: &BlockId| state.writing.contains_key(&block.local());
        let awaits_seal = idle_ms(state.recovered_ms) < grace && unfinished.iter().any(|block| !is_open_block(block));
        if state.in_flight > 0 || !state.is_dropped && (has_active_writer || awaits_seal) {
            return CloseAttempt::RetryLater;
        }
        state.phase = Phase::Finishing;
        let closed = || Error::new(ErrorCode::ContainerNotOpen, format!("container {} is closed", replica.id));
        for open in std::mem::take(&mut state.writing).into_values() {
            open.state.lock().failed.get_or_insert_with(closed);
        }
    }
    discard(shared, &volume, replica, unfinished);
    CloseAttempt::Done
}

fn discard(shared: &Arc<Shared>, volume: &Arc<DiskVolume>, replica: &Arc<Replica>, blocks: Vec<BlockId>) {
    if !blocks.is_empty() {
        tracing::info!(
            container = %replica.id,
            count = blocks.len(),
            "closing a replica; discarding blocks that were neither finished nor sealed"
        );
    }
    let done = on_success(shared, replica, {
        let shared = shared.clone();
        let volume = volume.clone();
        let replica = replica.clone();
        move || {
            let scheduler = shared.clone();
            let ended_replica = replica.clone();
            let ended = on_success(&shared, &replica, move || {
                scheduler.update_tasks(&ended_replica, |tasks| tasks.ended.insert(ended_replica.id));
            });
            end_segments(&volume, &replica, ended);
        }
    });
    push_or_reject(&volume.small_queue, Job::Discard { replica: replica.clone(), blocks, done });
}

/// Ends the replica's segments on both writer threads, one after the other. When `done` is called, all jobs queued
/// earlier have completed.
pub(crate) fn end_segments(volume: &Arc<DiskVolume>, replica: &Arc<Replica>, done: Callback) {
    let same_volume = volume.clone();
    let same_replica = replica.clone();
    let end_small: Callback = Box::new(move |ended| match ended {
        Ok(()) => push_or_reject(&same_volume.small_queue, Job::End { replica: same_replica, done }),
        Err(error) => done(Err(error)),
    });
    push_or_reject(&volume.bulk_queue, Job::End { replica: replica.clone(), done: end_small });
}

/// Returns a callback that runs `next` on success, and returns the replica to Closing on failure.
fn on_success(shared: &Arc<Shared>, replica: &Arc<Replica>, next: impl FnOnce() + Send + 'static) -> Callback {
    let shared = shared.clone();
    let replica = replica.clone();
    Box::new(move |outcome| match outcome {
        Ok(()) => next(),
        Err(error) => retry_close(&shared, &replica, &error),
    })
}

fn retry_close(shared: &Shared, replica: &Replica, error: &Error) {
    tracing::warn!(container = %replica.id, %error, "failed to close a replica; will retry");
    replica.state.lock().phase = Phase::Closing { requested: true };
    shared.update_tasks(replica, |tasks| tasks.closing.insert(replica.id));
}

fn push_or_reject(queue: &crate::volume::write_queue::WriteQueue, job: Job) {
    if let Err(Rejected(job, error)) = queue.push(job) {
        job.reject(error);
    }
}

/// Completes the close after all segments have ended: computes the digest, writes the manifest and marks the replica
/// CLOSED.
pub(crate) fn finish(shared: &Arc<Shared>, replica: &Arc<Replica>) {
    let Ok(volume) = shared.volume_of(replica) else { return };
    let outcome = compute_digest(&volume.index, replica).inspect_err(|error| shared.handle_disk_error(&volume, error));
    let outcome = outcome.and_then(|()| shared.save_closed(&volume, replica));
    if let Err(error) = outcome {
        return retry_close(shared, replica, &error);
    }
    replica.state.lock().close();
    if shared.options.scan_bandwidth != Some(0) {
        volume.newly_closed.lock().insert(replica.id);
    }
    tracing::info!(container = %replica.id, "closed a replica");
    shared.changes.record_replica(replica.id);
}
