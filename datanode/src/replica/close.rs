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
use crate::index::digest::make_digest;
use crate::replica_state::{Leaving, Phase, Replica, WriterState};
use crate::volume::DiskVolume;
use crate::volume::write_queue::{Done, Job, Refused};

/// Multiplier of the grace period for a client that is still connected. The client may be a gateway that waits for an
/// S3 client, which can pause for a minute.
const PATIENCE: u64 = 3;

/// The result of an attempt to close a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Look {
    /// The close has started, or there is nothing to do.
    Done,
    /// The close must be retried, for example because a client may still finish or seal a block.
    Later,
}

/// Starts closing a replica, unless jobs are in flight or an open block is within its grace period.
pub(crate) fn try_close(shared: &Arc<Shared>, replica: &Arc<Replica>) -> Look {
    let volume = match shared.volume_of(replica) {
        Ok(volume) => volume.clone(),
        Err(_) => return Look::Done,
    };
    if let Err(error) = shared.make(&volume, replica) {
        tracing::warn!(
            container = %replica.id,
            %error,
            "failed to create a replica on disk in order to close it; will retry"
        );
        return Look::Later;
    }
    let unfinished = match volume.index.unfinished(replica.id) {
        Ok(unfinished) => unfinished,
        Err(error) => {
            shared.fail(&volume, &error);
            return Look::Done;
        }
    };
    let now = shared.clock.now_ms();
    let grace = shared.options.seal_grace_ms;
    {
        let mut state = replica.state.lock();
        // A replica that is being removed has its segments ended by the removal, and is about to lose its directory.
        if state.phase != (Phase::Closing { told: true }) || state.leaving != Leaving::No {
            return Look::Done;
        }
        let silent = |grown_ms: u64| now.abs_diff(grown_ms);
        let written = state.writing.values().any(|open| {
            let open = open.state.lock();
            match open.writer {
                WriterState::Present => silent(open.grown_ms) < grace * PATIENCE,
                WriterState::Gone => silent(open.grown_ms) < grace,
                WriterState::Abandoned => false,
            }
        });
        let ours = |block: &BlockId| state.writing.contains_key(&block.local());
        let recovered = silent(state.since_ms) < grace && unfinished.iter().any(|block| !ours(block));
        if state.in_flight > 0 || !state.is_dropped && (written || recovered) {
            return Look::Later;
        }
        state.phase = Phase::Finishing;
        let closed = || Error::new(ErrorCode::ContainerNotOpen, format!("container {} is closed", replica.id));
        for open in std::mem::take(&mut state.writing).into_values() {
            open.state.lock().failed.get_or_insert_with(closed);
        }
    }
    discard(shared, &volume, replica, unfinished);
    Look::Done
}

fn discard(shared: &Arc<Shared>, volume: &Arc<DiskVolume>, replica: &Arc<Replica>, blocks: Vec<BlockId>) {
    if !blocks.is_empty() {
        tracing::info!(
            container = %replica.id,
            count = blocks.len(),
            "closing a replica; discarding blocks that were neither finished nor sealed"
        );
    }
    let done = step(shared, replica, {
        let (shared, volume, replica) = (shared.clone(), volume.clone(), replica.clone());
        move || {
            let (todo, of) = (shared.clone(), replica.clone());
            let ended = step(&shared, &replica, move || {
                todo.with_todo(&of, |todo| todo.ended.insert(of.id));
            });
            end_segments(&volume, &replica, ended);
        }
    });
    push(&volume.small, Job::Discard { replica: replica.clone(), blocks, done });
}

/// Ends the replica's segments on both writer threads, one after the other. When `done` is called, all jobs queued
/// earlier have completed.
pub(crate) fn end_segments(volume: &Arc<DiskVolume>, replica: &Arc<Replica>, done: Done) {
    let (small, next) = (volume.clone(), replica.clone());
    let end_small: Done = Box::new(move |ended| match ended {
        Ok(()) => push(&small.small, Job::End { replica: next, done }),
        Err(error) => done(Err(error)),
    });
    push(&volume.bulk, Job::End { replica: replica.clone(), done: end_small });
}

/// Returns a callback that runs `next` on success, and returns the replica to Closing on failure.
fn step(shared: &Arc<Shared>, replica: &Arc<Replica>, next: impl FnOnce() + Send + 'static) -> Done {
    let (shared, replica) = (shared.clone(), replica.clone());
    Box::new(move |outcome| match outcome {
        Ok(()) => next(),
        Err(error) => back(&shared, &replica, &error),
    })
}

fn back(shared: &Shared, replica: &Replica, error: &Error) {
    tracing::warn!(container = %replica.id, %error, "failed to close a replica; will retry");
    replica.state.lock().phase = Phase::Closing { told: true };
    shared.with_todo(replica, |todo| todo.closing.insert(replica.id));
}

fn push(queue: &crate::volume::write_queue::Queue, job: Job) {
    if let Err(Refused(job, error)) = queue.push(job) {
        job.refuse(error);
    }
}

/// Completes the close after all segments have ended: computes the digest, writes the manifest and marks the replica
/// CLOSED.
pub(crate) fn finish(shared: &Arc<Shared>, replica: &Arc<Replica>) {
    let Ok(volume) = shared.volume_of(replica) else { return };
    let outcome = make_digest(&volume.index, replica).inspect_err(|error| shared.fail(volume, error));
    let outcome = outcome.and_then(|()| shared.save_closed(volume, replica));
    if let Err(error) = outcome {
        return back(shared, replica, &error);
    }
    replica.state.lock().close();
    tracing::info!(container = %replica.id, "closed a replica");
    shared.changes.replica(replica.id);
}
