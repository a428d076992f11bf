//! Closing a replica.
//!
//! ```text
//!  Closing, nothing in flight, no block that a writer may come back for
//!    ─▶ Finishing: no writer gets through any more
//!    ─▶ small lane: discards what is unfinished ─▶ bulk lane: ends its segment ─▶ small lane: ends its segment
//!    ─▶ digest from a snapshot of the index ─▶ manifest ─▶ Closed
//! ```
//! A step that fails for want of space sends it back to Closing, and it is tried again. After a crash in between it is Closing again.

use std::sync::Arc;

use ozone_common::id::BlockId;
use ozone_common::{Error, ErrorCode};

use super::registry::Shared;
use crate::index::digest::make_digest;
use crate::replica_state::{Leaving, Phase, Replica, WriterState};
use crate::volume::DiskVolume;
use crate::volume::write_queue::{Done, Job, Refused};

/// A writer that is there is given so many times as long: it may wait for its own client, which over S3 may pause for a minute.
const PATIENCE: u64 = 3;

/// What a look at a closing replica found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Look {
    /// It is under way, or there is nothing to do.
    Done,
    /// Someone may still finish or seal a block.
    Later,
}

/// Begins to close a replica, where nothing stands against it.
pub(crate) fn try_close(shared: &Arc<Shared>, replica: &Arc<Replica>) -> Look {
    let volume = match shared.volume_of(replica) {
        Ok(volume) => volume.clone(),
        Err(_) => return Look::Done,
    };
    if let Err(error) = shared.make(&volume, replica) {
        tracing::warn!(container = %replica.id, %error, "a replica cannot be made to be closed; it is tried again");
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
        // One that leaves has its segments ended already, and no folder soon.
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
        let closed = || Error::new(ErrorCode::ContainerNotOpen, format!("container {} closed", replica.id));
        for open in std::mem::take(&mut state.writing).into_values() {
            open.state.lock().failed.get_or_insert_with(closed);
        }
    }
    discard(shared, &volume, replica, unfinished);
    Look::Done
}

fn discard(shared: &Arc<Shared>, volume: &Arc<DiskVolume>, replica: &Arc<Replica>, blocks: Vec<BlockId>) {
    if !blocks.is_empty() {
        tracing::info!(container = %replica.id, count = blocks.len(), "blocks that were neither finished nor sealed are dropped at the close");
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

/// Has both lanes end their segments of a replica, one after the other: what was in their queues before is done then.
pub(crate) fn end_segments(volume: &Arc<DiskVolume>, replica: &Arc<Replica>, done: Done) {
    let (small, next) = (volume.clone(), replica.clone());
    let end_small: Done = Box::new(move |ended| match ended {
        Ok(()) => push(&small.small, Job::End { replica: next, done }),
        Err(error) => done(Err(error)),
    });
    push(&volume.bulk, Job::End { replica: replica.clone(), done: end_small });
}

/// Goes on with `next`, or back to Closing.
fn step(shared: &Arc<Shared>, replica: &Arc<Replica>, next: impl FnOnce() + Send + 'static) -> Done {
    let (shared, replica) = (shared.clone(), replica.clone());
    Box::new(move |outcome| match outcome {
        Ok(()) => next(),
        Err(error) => back(&shared, &replica, &error),
    })
}

fn back(shared: &Shared, replica: &Replica, error: &Error) {
    tracing::warn!(container = %replica.id, %error, "a replica did not close; it is tried again");
    replica.state.lock().phase = Phase::Closing { told: true };
    shared.with_todo(replica, |todo| todo.closing.insert(replica.id));
}

fn push(queue: &crate::volume::write_queue::Queue, job: Job) {
    if let Err(Refused(job, error)) = queue.push(job) {
        job.refuse(error);
    }
}

/// All segments are ended: digest, manifest, CLOSED.
pub(crate) fn finish(shared: &Arc<Shared>, replica: &Arc<Replica>) {
    let Ok(volume) = shared.volume_of(replica) else { return };
    let outcome = make_digest(&volume.index, replica).inspect_err(|error| shared.fail(volume, error));
    let outcome = outcome.and_then(|()| shared.save_closed(volume, replica));
    if let Err(error) = outcome {
        return back(shared, replica, &error);
    }
    replica.state.lock().close();
    tracing::info!(container = %replica.id, "a replica is closed");
    shared.changes.replica(replica.id);
}
