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
use super::remove::rename_for_removal;
use crate::disk_error::is_transient;
use crate::index::edit::digest_item;
use crate::replica_state::{Phase, Removal, Replica};
use crate::segment::copy::{CopyError, copy_rows, copy_segments, verify_copy};
use crate::segment::read::RecordReader;
use crate::volume::DiskVolume;
use crate::volume::pressure::LINGER_MS;

/// The next step of a relocation.
#[derive(Debug)]
enum NextStep {
    /// Wait for another thread, which is copying or ending the segments.
    Wait,
    /// The initial copy is complete. Reject deletes and seals on the original, and end its segments once no job is in
    /// flight.
    EndSegments,
    /// The segments have ended. Make the copy the replica.
    Switch,
    /// Keep the original and discard the copy.
    Abort(CopyError),
}

/// A move in progress.
pub(crate) struct Relocation {
    original: Arc<Replica>,
    copy: Arc<Replica>,
    next: NextStep,
}

impl Relocation {
    pub(crate) fn container(&self) -> ContainerId {
        self.original.id
    }
}

/// Returns whether a replica can be moved: it is closed and healthy, and is not being removed or imported.
pub(crate) fn is_movable(replica: &Replica) -> bool {
    let state = replica.state.lock();
    state.phase == Phase::Closed
        && state.removal == Removal::NotRequested
        && state.corruption.is_none()
        && !state.importing
}

/// Copies a closed replica to `target`; [`advance`] performs the remaining steps. `pace` receives the number of bytes
/// processed and returns true to stop. Returns false if the move did not start or the copy failed.
pub(crate) fn start(
    shared: &Arc<Shared>,
    original: &Arc<Replica>,
    target: &Arc<DiskVolume>,
    pace: &mut dyn FnMut(u64) -> bool,
) -> bool {
    let Ok(volume) = shared.volume_of(original) else { return false };
    let copy = Arc::new(original.new_copy_target(target.number, target.container_dir(original.id)));
    {
        let _compaction_guard = volume.compacting.lock();
        let mut relocation = shared.relocation.lock();
        if relocation.is_some() {
            return false;
        }
        *relocation = Some(Relocation { original: original.clone(), copy: copy.clone(), next: NextStep::Wait });
    }
    // Access the target without holding a lock, so that a hung disk blocks no other thread.
    if !shared.create_copy_dir(target, original, &copy) {
        if shared.is_current(original) {
            list_failure(shared, original, &format!("`{}` exists or cannot be created", copy.dir.display()));
        }
        release(shared, original);
        return false;
    }
    let is_obsolete = || !is_movable(original) || volume.is_out_of_use() || target.is_out_of_use();
    let mut pace = |bytes| pace(bytes) || is_obsolete();
    let (from, to) =
        (RecordReader { volume: &volume, replica: original }, RecordReader { volume: target, replica: &copy });
    let created = shared.ensure_on_disk(target, &copy).map_err(CopyError::Copy);
    let copied =
        created.and_then(|()| copy_segments(&from, &to, &mut pace)).and_then(|()| verify_copy(&from, &to, &mut pace));
    let is_copied = copied.is_ok();
    set_next(shared, original, copied.map_or_else(NextStep::Abort, |()| NextStep::EndSegments));
    is_copied
}

/// Sets the next step. Ignores a late callback of an earlier relocation.
fn set_next(shared: &Shared, original: &Arc<Replica>, next: NextStep) {
    if let Some(relocation) = &mut *shared.relocation.lock()
        && Arc::ptr_eq(&relocation.original, original)
    {
        relocation.next = next;
    }
}

/// Performs the next step of the relocation, if one is due. Returns false if no relocation is in progress.
pub(crate) fn advance(shared: &Arc<Shared>) -> bool {
    let (original, copy, next) = match &mut *shared.relocation.lock() {
        Some(Relocation { original, copy, next }) => {
            (original.clone(), copy.clone(), std::mem::replace(next, NextStep::Wait))
        }
        None => return false,
    };
    let failure = match next {
        NextStep::Wait => match shared.volume_of(&original) {
            Ok(_) => return true,
            // The volume failed. If its disk is hung, the other thread may never complete its step.
            Err(error) => CopyError::Original(error),
        },
        NextStep::EndSegments => {
            end_original_segments(shared, &original);
            return true;
        }
        NextStep::Switch => match switch(shared, &original, &copy) {
            Ok(()) => {
                *shared.relocation.lock() = None;
                shared.schedule_close_or_removal(&copy);
                // The removal of the original may have been requested during the move.
                if shared.removals.lock().contains_key(&copy.id) {
                    shared.update_tasks(&copy, |tasks| tasks.removing.insert(copy.id));
                }
                shared.schedule_reclaim(copy.id);
                // Keep the original for a while, because reads that started earlier still use it.
                shared.discard(&original, shared.clock.now_ms() + LINGER_MS);
                return true;
            }
            Err(failure) => failure,
        },
        NextStep::Abort(failure) => failure,
    };
    // ORDER: rename the copy's directory before the original accepts changes again. The copy may be complete, and the
    // next startup must not find it once it is stale.
    match shared
        .volume_of(&copy)
        .map(|target| rename_for_removal(&target, &copy).inspect_err(|error| shared.handle_disk_error(&target, error)))
    {
        Ok(Err(error)) if is_transient(&error) => set_next(shared, &original, NextStep::Abort(failure)),
        _ => abort(shared, &original, &copy, &failure),
    }
    true
}

fn end_original_segments(shared: &Arc<Shared>, original: &Arc<Replica>) {
    let is_idle = {
        let mut state = original.state.lock();
        state.moving = true;
        state.in_flight == 0
    };
    let volume = match shared.volume_of(original) {
        Ok(volume) if is_idle => volume,
        Ok(_) => return set_next(shared, original, NextStep::EndSegments),
        Err(error) => return set_next(shared, original, NextStep::Abort(CopyError::Original(error))),
    };
    let callback_shared = shared.clone();
    let callback_replica = original.clone();
    let ended = move |ended: Result<(), Error>| {
        set_next(
            &callback_shared,
            &callback_replica,
            ended.map_or_else(|error| NextStep::Abort(CopyError::Original(error)), |()| NextStep::Switch),
        );
    };
    end_segments(&volume, original, Box::new(ended));
}

/// Completes the copy and registers it as the replica.
fn switch(shared: &Shared, original: &Arc<Replica>, copy: &Arc<Replica>) -> Result<(), CopyError> {
    let volume = &shared.volume_of(original).map_err(CopyError::Original)?;
    let target = &shared.volume_of(copy).map_err(CopyError::Copy)?;
    if !is_movable(original) || target.is_draining() {
        return Err(CopyError::Stopped);
    }
    let (from, to) = (RecordReader { volume, replica: original }, RecordReader { volume: target, replica: copy });
    copy_segments(&from, &to, &mut |_| false)?;
    copy_rows(&from, &to)?;
    // ORDER: make the rows durable before marking the copy as complete. If a crash lost some rows, replaying the
    // segments would count the remaining rows twice.
    target.flush_index(shared.clock.boot()).map_err(CopyError::Copy)?;
    {
        let epoch = original.state.lock().epoch;
        let mut state = copy.state.lock();
        state.epoch = epoch;
        state.importing = false;
    }
    shared.save_closed(target, copy).map_err(CopyError::Copy)?;
    // The target may have hung for so long that it was taken out of use.
    target.check().map_err(CopyError::Copy)?;
    match shared.save_superseded(volume, original) {
        // Both replicas are complete, so the copy must be discarded before the original accepts changes again.
        Err(error) if is_transient(&error) => return Err(CopyError::Original(error)),
        // Either the manifest was written, or the original's disk has just failed and only the copy remains.
        _ => shared.register(copy),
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

fn abort(shared: &Shared, original: &Arc<Replica>, copy: &Arc<Replica>, failure: &CopyError) {
    tracing::warn!(container = %original.id, error = ?failure, "failed to move a replica; it stays on its disk volume");
    let handle_error = |replica: &Replica, error: &Error| {
        list_failure(shared, original, &error.message);
        if error.code == ErrorCode::VolumeFailed
            && let Ok(volume) = shared.volume_of(replica)
        {
            shared.handle_disk_error(&volume, error);
        }
    };
    match failure {
        CopyError::Stopped => {}
        CopyError::Corrupt(block) => {
            list_failure(shared, original, &format!("the copy of block {block} is corrupt"));
            // Verify the original block to find out which side is corrupt.
            shared.schedule_verification(*block, 0);
        }
        CopyError::Original(error) => handle_error(original, error),
        CopyError::Copy(error) => handle_error(copy, error),
    }
    shared.discard(copy, 0);
    release(shared, original);
}

/// Shows in the task list why a replica stays on its disk volume.
pub(crate) fn list_failure(shared: &Shared, replica: &Replica, cause: &str) {
    shared.relocation_task.fail_item(format_args!("failed to move the replica of container {}: {cause}", replica.id));
}

/// Ends the relocation and lets the original accept changes again.
fn release(shared: &Shared, original: &Arc<Replica>) {
    *shared.relocation.lock() = None;
    original.state.lock().moving = false;
    // A pending removal may have been waiting for the relocation.
    shared.schedule_close_or_removal(original);
    shared.schedule_reclaim(original.id);
}

/// Resolves a duplicate: `duplicate` is the lower-ranked of two replicas of a container.
///
/// One replica may have been created while the other's disk was offline. This function applies the duplicate's deletes
/// to the registered replica. It then discards the duplicate, unless the duplicate has blocks that the registered
/// replica lacks.
pub(crate) fn resolve_duplicate(shared: &Arc<Shared>, duplicate: &Arc<Replica>) {
    let Ok(volume) = shared.volume_of(duplicate) else { return };
    volume.duplicates.lock().insert(duplicate.id, duplicate.clone());
    let is_redundant =
        shared.get(duplicate.id).map_or(Ok(false), |primary| contains_all_blocks(shared, &primary, &volume, duplicate));
    let found = is_redundant.and_then(|is_redundant| Ok((is_redundant, volume.index.deleted_ranges(duplicate.id)?)));
    let (is_redundant, deleted) = match found {
        Ok(found) => found,
        Err(error) => {
            return tracing::error!(
                container = %duplicate.id,
                %error,
                "failed to compare a duplicate replica; leaving it in place"
            );
        }
    };
    let callback_shared = shared.clone();
    let id = duplicate.id;
    let duplicate = duplicate.clone();
    let done = move |outcome: Result<(), Error>| match outcome {
        Ok(()) if is_redundant => {
            // The duplicate may have been registered in the meantime.
            let volume = callback_shared.volume_of(&duplicate);
            if volume.is_ok_and(|volume| volume.duplicates.lock().remove(&duplicate.id).is_some()) {
                callback_shared.discard(&duplicate, 0);
            }
        }
        Ok(()) => {
            tracing::error!(
                container = %duplicate.id,
                path = %duplicate.dir.display(),
                "found a duplicate replica with different blocks; leaving it in place"
            );
        }
        Err(error) => {
            tracing::warn!(
                container = %duplicate.id,
                %error,
                "failed to apply deletes missed while the disk was offline; retrying at next startup"
            );
        }
    };
    if deleted.is_empty() { done(Ok(())) } else { delete(shared, id, &deleted, 0, done) }
}

/// Returns whether `primary` has, or has deleted, every final block of `duplicate`.
fn contains_all_blocks(
    shared: &Shared,
    primary: &Replica,
    volume: &DiskVolume,
    duplicate: &Replica,
) -> Result<bool, Error> {
    if duplicate.is_placeholder() {
        return Ok(true);
    }
    let index = &shared.volume_of(primary)?.index;
    let mut is_contained = is_movable(primary);
    volume.index.visit_blocks(volume.index.store(), duplicate.id, |block, row| {
        if is_contained && row.is_final {
            let same = index.block(block)?.is_some_and(|other| digest_item(block, &other) == digest_item(block, &row));
            is_contained = same || index.is_deleted(block)?;
        }
        Ok(())
    })?;
    Ok(is_contained)
}
