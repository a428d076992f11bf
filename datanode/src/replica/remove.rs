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
use crate::recovery::forget_rows;
use crate::replica_state::{Leaving, Replica};
use crate::volume::DiskVolume;
use crate::volume::write_queue::Done;

/// Starts removing a replica. Calls `done` when the removal has completed or failed.
pub(crate) fn ask(shared: &Arc<Shared>, replica: &Arc<Replica>, done: Done) {
    shared.removals.lock().entry(replica.id).or_default().push(done);
    {
        let mut state = replica.state.lock();
        if state.leaving == Leaving::No {
            state.leaving = Leaving::Asked;
        }
        let gone = || {
            Error::new(ErrorCode::ContainerNotOpen, format!("the replica of container {} is being removed", replica.id))
        };
        for open in std::mem::take(&mut state.writing).into_values() {
            open.state.lock().failed.get_or_insert_with(gone);
        }
    }
    shared.changes.replica(replica.id);
    shared.may_close(replica);
    // If the volume has just failed, no maintenance thread will continue the removal.
    if let Err(error) = shared.volume_of(replica) {
        told(shared, replica.id, &Err(error));
    }
}

/// Performs the next step of a removal. The maintenance thread calls this whenever the removal may be able to proceed.
pub(crate) fn go_on(shared: &Arc<Shared>, replica: &Arc<Replica>) {
    let volume = match shared.volume_of(replica) {
        Ok(volume) => volume.clone(),
        Err(error) => return told(shared, replica.id, &Err(error)),
    };
    if shared.relocation.lock().as_ref().is_some_and(|relocation| relocation.container() == replica.id) {
        return; // The replica is being moved. The end of the move schedules this function again.
    }
    let leaving = {
        let mut state = replica.state.lock();
        // The removal was requested on the original, before the replica moved to this disk volume.
        if state.leaving == Leaving::No && shared.removals.lock().contains_key(&replica.id) {
            state.leaving = Leaving::Asked;
        }
        match state.leaving {
            Leaving::Asked if state.in_flight == 0 => std::mem::replace(&mut state.leaving, Leaving::Ending),
            Leaving::Asked => return, // The last job in flight schedules this function again.
            other => other,
        }
    };
    match leaving {
        Leaving::No => {}
        Leaving::Asked => {
            let (shared, of) = (shared.clone(), replica.clone());
            let ended = move |ended| match ended {
                Ok(()) => shared.with_todo(&of, |todo| todo.leaving.insert(of.id)),
                Err(error) => later(&shared, &of, error),
            };
            end_segments(&volume, replica, Box::new(ended));
        }
        Leaving::Ending => {
            // ORDER: record the removal before unregistering the replica. Otherwise a late write could create a new
            // replica.
            let remember = || volume.removed.add(replica.id, shared.clock.now_ms());
            let remembered = volume
                .check_room_to_flush(shared.clock.boot())
                .and_then(|()| remember().map_err(|error| volume.write_error("remove a replica", &error)));
            if let Err(error) = remembered {
                shared.fail(&volume, &error);
                return later(shared, replica, error);
            }
            shared.forget(replica.id);
            let outcome = if replica.state.lock().made { remove(shared, &volume, replica) } else { Ok(()) };
            if outcome.is_ok() {
                tracing::info!(container = %replica.id, "removed a replica");
                metrics::counter!("ozone_datanode_replicas_removed_total").increment(1);
            }
            shared.changes.replica(replica.id);
            told(shared, replica.id, &outcome);
        }
    }
}

/// Passes `outcome` to all callbacks that wait for the removal of a container's replica.
pub(crate) fn told(shared: &Shared, container: ContainerId, outcome: &Result<(), Error>) {
    let waiting = shared.removals.lock().remove(&container).unwrap_or_default();
    waiting.into_iter().for_each(|done| done(outcome.clone()));
}

/// Cancels a failed removal and reports the replica to the SCM again. A new request retries the removal.
fn later(shared: &Shared, replica: &Replica, error: Error) {
    replica.state.lock().leaving = Leaving::No;
    shared.changes.replica(replica.id);
    told(shared, replica.id, &Err(error));
}

/// Commits the removal, and deletes the files immediately if space allows, so that a new replica can be created on this
/// volume right away.
fn remove(shared: &Shared, volume: &DiskVolume, replica: &Arc<Replica>) -> Result<(), Error> {
    let is_removed = set_aside(volume, replica);
    let is_gone = is_removed.clone().and_then(|()| take_away(shared, volume, replica));
    if let Err(error) = is_gone {
        shared.fail(volume, &error);
        shared.discard(replica, 0);
    }
    is_removed
}

/// Durably renames the directory of an unregistered replica, so that the next startup does not load it.
///
/// # Errors
/// `DiskFull` or `VolumeFailed`.
pub(super) fn set_aside(volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
    // Hold the manifest lock, so that no thread writes a manifest into the directory during the rename.
    let _one = replica.manifest.lock();
    let rename = || {
        if volume.disk.exists(&replica.dir) {
            volume.disk.rename(&replica.dir, &volume.removed_dir(replica.id))?;
        }
        volume.disk.sync_dir(&volume.containers())
    };
    rename().map_err(|error| volume.write_error("remove a replica", &error))
}

/// Deletes the index rows and files of an unregistered replica. Safe to retry after any error. Until it succeeds, no
/// new replica of the container can be created on the disk volume.
///
/// # Errors
/// `DiskFull` or `VolumeFailed`.
pub(crate) fn take_away(shared: &Shared, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
    volume.check_room_to_flush(shared.clock.boot())?;
    set_aside(volume, replica)?;
    forget_rows(volume, replica.id)?;
    // ORDER: make the deletion of the rows durable before deleting the directory. Otherwise the next startup would
    // report the replica as lost.
    volume.flush_index(shared.clock.boot())?;
    for (number, segment) in std::mem::take(&mut replica.totals.lock().segments) {
        volume.files.forget(replica.id, number);
        volume.gave_back(segment.row.applied);
    }
    let removed = volume.disk.remove_dir_all(&volume.removed_dir(replica.id));
    removed.map_err(|error| volume.error(format_args!("failed to remove a replica: {error}")))
}
