//! Moves a closed replica to another disk volume of this datanode.
//!
//! ```text
//!  copy the segments and verify the copy                         (reads, deletes and seals continue)
//!    ─▶ reject deletes and seals, and wait for jobs in flight ─▶ both writer threads end their segments
//!    ─▶ copy the segments written in the meantime, and the index rows
//!    ─▶ mark the copy as complete ─▶ mark the original as superseded ─▶ register the copy as the replica
//!    ─▶ wait for reads that started earlier ─▶ remove the original
//! ```
//! ORDER: the two manifests determine which replica survives a crash. Until the copy is complete, its manifest tells
//! recovery to discard it. Afterwards, the original's manifest does. Between these two manifest writes, both replicas
//! are complete and identical, because neither accepts changes; the next startup keeps one and removes the other.
//!
//! No segment is removed, rewritten or hole-punched during the copy, because compaction holds
//! [`DiskVolume::compacting`] and skips the replica that is being moved.
//!
//! LIMIT: only one replica moves at a time.

use std::sync::Arc;

use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode};

use super::close::end_segments;
use super::delete::delete;
use super::registry::Shared;
use super::remove::set_aside;
use crate::disk_error::will_pass;
use crate::index::edit::item;
use crate::replica_state::{Leaving, Phase, Replica};
use crate::segment::copy::{Failed, copy_rows, copy_segments, read_back};
use crate::segment::read::Source;
use crate::volume::DiskVolume;
use crate::volume::pressure::LINGER_MS;

/// The next step of a relocation.
#[derive(Debug)]
enum Next {
    /// Wait for another thread, which is copying or ending the segments.
    Wait,
    /// The initial copy is complete. Reject deletes and seals on the original, and end its segments once no job is in
    /// flight.
    End,
    /// The segments have ended. Make the copy the replica.
    Switch,
    /// Keep the original and discard the copy.
    GiveUp(Failed),
}

/// A move in progress.
pub(crate) struct Relocation {
    original: Arc<Replica>,
    copy: Arc<Replica>,
    next: Next,
}

impl Relocation {
    pub(crate) fn container(&self) -> ContainerId {
        self.original.id
    }
}

/// Returns whether a replica can be moved: it is closed and healthy, and is not being removed or imported.
pub(crate) fn is_movable(replica: &Replica) -> bool {
    let state = replica.state.lock();
    state.phase == Phase::Closed && state.leaving == Leaving::No && state.unhealthy.is_none() && !state.importing
}

/// Copies a closed replica to `target`; [`advance`] performs the remaining steps. `pace` receives the number of bytes
/// processed and returns true to stop. Returns false if the move did not start or the copy failed.
pub(crate) fn begin(
    shared: &Arc<Shared>,
    original: &Arc<Replica>,
    target: &Arc<DiskVolume>,
    pace: &mut dyn FnMut(u64) -> bool,
) -> bool {
    let Ok(volume) = shared.volume_of(original) else { return false };
    let copy = Arc::new(original.copy_on(target.number, target.container_dir(original.id)));
    {
        let _idle = volume.compacting.lock();
        let mut relocation = shared.relocation.lock();
        if relocation.is_some() {
            return false;
        }
        *relocation = Some(Relocation { original: original.clone(), copy: copy.clone(), next: Next::Wait });
    }
    // Access the target without holding a lock, so that a hung disk blocks no other thread.
    if !shared.take_place(target, original, &copy) {
        let_go(shared, original);
        return false;
    }
    let mut pace = |bytes| pace(bytes) || !is_movable(original);
    let (from, to) = (Source { volume, replica: original }, Source { volume: target, replica: &copy });
    let made = shared.make(target, &copy).map_err(Failed::Copy);
    let copied =
        made.and_then(|()| copy_segments(&from, &to, &mut pace)).and_then(|()| read_back(&from, &to, &mut pace));
    let is_copied = copied.is_ok();
    set_next(shared, original, copied.map_or_else(Next::GiveUp, |()| Next::End));
    is_copied
}

/// Sets the next step. Ignores a late callback of an earlier relocation.
fn set_next(shared: &Shared, original: &Arc<Replica>, next: Next) {
    if let Some(relocation) = &mut *shared.relocation.lock()
        && Arc::ptr_eq(&relocation.original, original)
    {
        relocation.next = next;
    }
}

/// Performs the next step of the relocation, if one is due. Returns false if no relocation is in progress.
pub(crate) fn go_on(shared: &Arc<Shared>) -> bool {
    let (original, copy, next) = match &mut *shared.relocation.lock() {
        Some(Relocation { original, copy, next }) => {
            (original.clone(), copy.clone(), std::mem::replace(next, Next::Wait))
        }
        None => return false,
    };
    let failed = match next {
        Next::Wait => match shared.volume_of(&original) {
            Ok(_) => return true,
            // The volume failed. If its disk is hung, the other thread may never complete its step.
            Err(error) => Failed::Original(error),
        },
        Next::End => {
            end(shared, &original);
            return true;
        }
        Next::Switch => match switch(shared, &original, &copy) {
            Ok(()) => {
                *shared.relocation.lock() = None;
                shared.may_close(&copy);
                // The removal of the original may have been requested during the move.
                if shared.removals.lock().contains_key(&copy.id) {
                    shared.with_todo(&copy, |todo| todo.leaving.insert(copy.id));
                }
                shared.note_sparse(copy.id);
                // Keep the original for a while, because reads that started earlier still use it.
                shared.discard(&original, shared.clock.now_ms() + LINGER_MS);
                return true;
            }
            Err(failed) => failed,
        },
        Next::GiveUp(failed) => failed,
    };
    // ORDER: rename the copy's directory before the original accepts changes again. The copy may be complete, and the
    // next startup must not find it once it is stale.
    match shared.volume_of(&copy).map(|target| set_aside(target, &copy).inspect_err(|error| shared.fail(target, error)))
    {
        Ok(Err(error)) if will_pass(&error) => set_next(shared, &original, Next::GiveUp(failed)),
        _ => give_up(shared, &original, &copy, &failed),
    }
    true
}

fn end(shared: &Arc<Shared>, original: &Arc<Replica>) {
    let is_idle = {
        let mut state = original.state.lock();
        state.moving = true;
        state.in_flight == 0
    };
    let volume = match shared.volume_of(original) {
        Ok(volume) if is_idle => volume,
        Ok(_) => return set_next(shared, original, Next::End),
        Err(error) => return set_next(shared, original, Next::GiveUp(Failed::Original(error))),
    };
    let (next, of) = (shared.clone(), original.clone());
    let ended = move |ended: Result<(), Error>| {
        set_next(&next, &of, ended.map_or_else(|error| Next::GiveUp(Failed::Original(error)), |()| Next::Switch));
    };
    end_segments(volume, original, Box::new(ended));
}

/// Completes the copy and registers it as the replica.
fn switch(shared: &Shared, original: &Arc<Replica>, copy: &Arc<Replica>) -> Result<(), Failed> {
    let volume = shared.volume_of(original).map_err(Failed::Original)?;
    let target = shared.volume_of(copy).map_err(Failed::Copy)?;
    if !is_movable(original) {
        return Err(Failed::Stopped);
    }
    let (from, to) = (Source { volume, replica: original }, Source { volume: target, replica: copy });
    copy_segments(&from, &to, &mut |_| false)?;
    copy_rows(&from, &to)?;
    // ORDER: make the rows durable before marking the copy as complete. If a crash lost some rows, replaying the
    // segments would count the remaining rows twice.
    target.flush_index(shared.clock.boot()).map_err(Failed::Copy)?;
    {
        let epoch = original.state.lock().epoch;
        let mut state = copy.state.lock();
        (state.epoch, state.importing) = (epoch, false);
    }
    shared.save_closed(target, copy).map_err(Failed::Copy)?;
    match shared.save_worthless(volume, original) {
        // Both replicas are complete, so the copy must be discarded before the original accepts changes again.
        Err(error) if will_pass(&error) => return Err(Failed::Original(error)),
        // Either the manifest was written, or the original's disk has just failed and only the copy remains.
        _ => shared.put(copy),
    }
    tracing::info!(
        container = %copy.id,
        from = %volume.path.display(),
        to = %target.path.display(),
        "moved a replica to another disk volume"
    );
    metrics::counter!("ozone_datanode_replicas_moved_total").increment(1);
    metrics::counter!("ozone_datanode_moved_bytes_total").increment(copy.totals.lock().counts.used);
    Ok(())
}

fn give_up(shared: &Shared, original: &Arc<Replica>, copy: &Arc<Replica>, failed: &Failed) {
    tracing::warn!(container = %original.id, error = ?failed, "failed to move a replica; it stays on its disk volume");
    let fail = |volume: &DiskVolume, error: &Error| {
        if error.code == ErrorCode::VolumeFailed {
            shared.fail(volume, error);
        }
    };
    match failed {
        Failed::Stopped => {}
        // Verify the original block to find out which side is corrupt.
        Failed::Damaged(block) => shared.suspect(*block, 0),
        Failed::Original(error) => drop(shared.volume_of(original).map(|volume| fail(volume, error))),
        Failed::Copy(error) => drop(shared.volume_of(copy).map(|volume| fail(volume, error))),
    }
    shared.discard(copy, 0);
    let_go(shared, original);
}

/// Ends the relocation and lets the original accept changes again.
fn let_go(shared: &Shared, original: &Arc<Replica>) {
    *shared.relocation.lock() = None;
    original.state.lock().moving = false;
    // A pending removal may have been waiting for the relocation.
    shared.may_close(original);
    shared.note_sparse(original.id);
}

/// Resolves a duplicate: `duplicate` is the lower-ranked of two replicas of a container that startup found.
///
/// One replica may have been created while the other's disk was offline. This function applies the duplicate's deletes
/// to the registered replica. It then discards the duplicate, unless the duplicate has blocks that the registered
/// replica lacks.
pub(crate) fn settle_second(shared: &Arc<Shared>, second: &Arc<Replica>) {
    let Ok(volume) = shared.volume_of(second) else { return };
    let is_needless = shared.get(second.id).map_or(Ok(false), |first| is_contained(shared, &first, volume, second));
    let found = is_needless.and_then(|is_needless| Ok((is_needless, volume.index.deleted(second.id)?)));
    let (is_needless, deleted) = match found {
        Ok(found) => found,
        Err(error) => {
            return tracing::error!(
                container = %second.id,
                %error,
                "failed to compare a duplicate replica; leaving it in place"
            );
        }
    };
    let (to, second, id) = (shared.clone(), second.clone(), second.id);
    let done = move |outcome: Result<(), Error>| match outcome {
        Ok(()) if is_needless => to.discard(&second, 0),
        Ok(()) => {
            tracing::error!(
                container = %second.id,
                path = %second.dir.display(),
                "found a duplicate replica with different blocks; leaving it in place"
            );
        }
        Err(error) => {
            tracing::warn!(
                container = %second.id,
                %error,
                "failed to apply deletes missed while the disk was offline; retrying at next startup"
            );
        }
    };
    if deleted.is_empty() { done(Ok(())) } else { delete(shared, id, &deleted, 0, done) }
}

/// Returns whether `primary` has, or has deleted, every final block of `duplicate`.
fn is_contained(shared: &Shared, first: &Replica, volume: &DiskVolume, second: &Replica) -> Result<bool, Error> {
    if second.is_hollow() {
        return Ok(true);
    }
    let index = &shared.volume_of(first)?.index;
    let mut is_contained = is_movable(first);
    volume.index.visit_blocks(volume.index.store(), second.id, |block, row| {
        if is_contained && row.is_final {
            let same = index.block(block)?.is_some_and(|other| item(block, &other) == item(block, &row));
            is_contained = same || index.is_deleted(block)?;
        }
        Ok(())
    })?;
    Ok(is_contained)
}
