//! Removes a replica.
//!
//! ```text
//!  reject new jobs ─▶ wait for jobs in flight ─▶ both writer threads end their segments ─▶ unregister the replica
//!    ─▶ rename its directory, which commits the removal
//!    ─▶ durably delete its index rows ─▶ delete its files      (as soon as the disk has space to flush the index)
//! ```
//! After a crash before the rename, the replica is unchanged. After a crash that follows the rename, the next startup
//! finds the renamed directory and completes the removal.

use std::sync::Arc;

use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode};

use super::close::end_segments;
use super::registry::Shared;
use crate::recovery::delete_rows;
use crate::replica_state::{Removal, Replica};
use crate::volume::DiskVolume;
use crate::volume::write_queue::Callback;

/// Starts removing a replica. Calls `done` when the removal has completed or failed.
pub(crate) fn request(shared: &Arc<Shared>, replica: &Arc<Replica>, done: Callback) {
    shared.removals.lock().entry(replica.id).or_default().push(done);
    {
        let mut state = replica.state.lock();
        if state.removal == Removal::NotRequested {
            state.removal = Removal::Requested;
        }
        let removed = || {
            Error::new(ErrorCode::ContainerNotOpen, format!("the replica of container {} is being removed", replica.id))
        };
        for open in std::mem::take(&mut state.writing).into_values() {
            open.state.lock().failed.get_or_insert_with(removed);
        }
    }
    shared.changes.record_replica(replica.id);
    shared.schedule_close_or_removal(replica);
    // If the volume has just failed, no maintenance thread will continue the removal.
    if let Err(error) = shared.volume_of(replica) {
        notify_waiters(shared, replica.id, &Err(error));
    }
}

/// Performs the next step of a removal. The maintenance thread calls this whenever the removal may be able to proceed.
pub(crate) fn advance(shared: &Arc<Shared>, replica: &Arc<Replica>) {
    let volume = match shared.volume_of(replica) {
        Ok(volume) => volume,
        Err(error) => return notify_waiters(shared, replica.id, &Err(error)),
    };
    if shared.relocation.lock().as_ref().is_some_and(|relocation| relocation.container() == replica.id) {
        return; // The replica is being moved. The end of the move schedules this function again.
    }
    let removal = {
        let mut state = replica.state.lock();
        // The removal was requested on the original, before the replica moved to this disk volume.
        if state.removal == Removal::NotRequested && shared.removals.lock().contains_key(&replica.id) {
            state.removal = Removal::Requested;
        }
        match state.removal {
            Removal::Requested if state.in_flight == 0 => {
                std::mem::replace(&mut state.removal, Removal::EndingSegments)
            }
            Removal::Requested => return, // The last job in flight schedules this function again.
            other => other,
        }
    };
    match removal {
        Removal::NotRequested => {}
        Removal::Requested => {
            let shared = shared.clone();
            let ended_replica = replica.clone();
            let ended = move |ended| match ended {
                Ok(()) => shared.update_tasks(&ended_replica, |tasks| tasks.removing.insert(ended_replica.id)),
                Err(error) => cancel(&shared, &ended_replica, error),
            };
            end_segments(&volume, replica, Box::new(ended));
        }
        Removal::EndingSegments => {
            // ORDER: record the removal before unregistering the replica. Otherwise a late write could create a new
            // replica.
            let record_removal = || volume.removed.add(replica.id, shared.clock.now_ms());
            let recorded = volume
                .ensure_space_to_flush(shared.clock.boot())
                .and_then(|()| record_removal().map_err(|error| volume.write_error("remove a replica", &error)));
            if let Err(error) = recorded {
                shared.handle_disk_error(&volume, &error);
                return cancel(shared, replica, error);
            }
            shared.unregister(replica);
            let outcome = if replica.state.lock().on_disk { remove(shared, &volume, replica) } else { Ok(()) };
            if outcome.is_ok() {
                tracing::info!(container = %replica.id, "removed a replica");
                metrics::counter!("ozone_datanode_replicas_removed_total").increment(1);
            }
            shared.changes.record_replica(replica.id);
            notify_waiters(shared, replica.id, &outcome);
        }
    }
}

/// Passes `outcome` to all callbacks that wait for the removal of a container's replica.
pub(crate) fn notify_waiters(shared: &Shared, container: ContainerId, outcome: &Result<(), Error>) {
    let waiting = shared.removals.lock().remove(&container).unwrap_or_default();
    waiting.into_iter().for_each(|done| done(outcome.clone()));
}

/// Cancels a failed removal and reports the replica to the SCM again. A new request retries the removal.
fn cancel(shared: &Shared, replica: &Replica, error: Error) {
    replica.state.lock().removal = Removal::NotRequested;
    shared.changes.record_replica(replica.id);
    notify_waiters(shared, replica.id, &Err(error));
}

/// Commits the removal, and deletes the files immediately if space allows, so that a new replica can be created on this
/// volume right away.
fn remove(shared: &Shared, volume: &DiskVolume, replica: &Arc<Replica>) -> Result<(), Error> {
    let renamed = rename_for_removal(volume, replica);
    let purged = renamed.clone().and_then(|()| purge(shared, volume, replica));
    if let Err(error) = purged {
        shared.handle_disk_error(volume, &error);
        shared.discard(replica, 0);
    }
    renamed
}

/// Durably renames the directory of an unregistered replica, so that the next startup does not load it.
///
/// # Errors
/// `DiskFull` or `VolumeFailed`.
pub(super) fn rename_for_removal(volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
    // Hold the manifest lock, so that no thread writes a manifest into the directory during the rename.
    let _guard = replica.manifest_lock.lock();
    let rename = || {
        if volume.disk.exists(&replica.dir) {
            volume.disk.rename(&replica.dir, &volume.removed_dir(replica.id))?;
        }
        volume.disk.sync_dir(&volume.containers_dir())
    };
    rename().map_err(|error| volume.write_error("remove a replica", &error))
}

/// Deletes the index rows and files of an unregistered replica. Safe to retry after any error. Until it succeeds, no
/// new replica of the container can be created on the disk volume.
///
/// # Errors
/// `DiskFull` or `VolumeFailed`.
pub(crate) fn purge(shared: &Shared, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
    volume.ensure_space_to_flush(shared.clock.boot())?;
    rename_for_removal(volume, replica)?;
    delete_rows(volume, replica.id)?;
    // ORDER: make the deletion of the rows durable before deleting the directory. Otherwise the next startup would
    // report the replica as lost.
    volume.flush_index(shared.clock.boot())?;
    let segments = std::mem::take(&mut replica.totals.lock().segments);
    segments.into_keys().for_each(|number| volume.files.evict(replica.id, number));
    volume.account(replica);
    let removed = volume.disk.remove_dir_all(&volume.removed_dir(replica.id));
    removed.map_err(|error| volume.error(format_args!("failed to remove a replica: {error}")))
}
