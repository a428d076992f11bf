//! Removing a replica.
//!
//! ```text
//!  removing: nothing new is taken ─▶ nothing in flight ─▶ both lanes end their segments ─▶ out of the map
//!    ─▶ its folder renamed: it is removed
//!    ─▶ its rows gone from the index, durably ─▶ its files removed: as soon as the disk has room for that
//! ```
//! After a crash before the rename it is there as it was; after it, the next start goes on from the renamed folder.

use std::sync::Arc;

use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode};

use super::close::end_segments;
use super::registry::Shared;
use crate::recovery::forget_rows;
use crate::replica_state::{Leaving, Replica};
use crate::volume::DiskVolume;
use crate::volume::write_queue::Done;

/// Begins to remove a replica; `done` is told once it is gone.
pub(crate) fn ask(shared: &Arc<Shared>, replica: &Arc<Replica>, done: Done) {
    shared.removals.lock().entry(replica.id).or_default().push(done);
    {
        let mut state = replica.state.lock();
        if state.leaving == Leaving::No {
            state.leaving = Leaving::Asked;
        }
        let gone = || Error::new(ErrorCode::ContainerNotOpen, format!("the replica of {} is removed", replica.id));
        for open in std::mem::take(&mut state.writing).into_values() {
            open.state.lock().failed.get_or_insert_with(gone);
        }
    }
    shared.changes.replica(replica.id);
    shared.may_close(replica);
    // Whose disk volume failed just now has nobody to go on with it.
    if let Err(error) = shared.volume_of(replica) {
        told(shared, replica.id, &Err(error));
    }
}

/// The next step; called by the background once something was settled.
pub(crate) fn go_on(shared: &Arc<Shared>, replica: &Arc<Replica>) {
    let volume = match shared.volume_of(replica) {
        Ok(volume) => volume.clone(),
        Err(error) => return told(shared, replica.id, &Err(error)),
    };
    if shared.relocation.lock().as_ref().is_some_and(|relocation| relocation.container() == replica.id) {
        return; // it is on its way to another disk volume; the end of that has us called again
    }
    let leaving = {
        let mut state = replica.state.lock();
        // Asked of the one on the disk volume that it was on before.
        if state.leaving == Leaving::No && shared.removals.lock().contains_key(&replica.id) {
            state.leaving = Leaving::Asked;
        }
        match state.leaving {
            Leaving::Asked if state.in_flight == 0 => std::mem::replace(&mut state.leaving, Leaving::Ending),
            Leaving::Asked => return, // the last of what is in flight has us called again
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
            // ORDER: remembered before it is no longer found, or a late writer would begin another.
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
                tracing::info!(container = %replica.id, "a replica is removed");
                metrics::counter!("ozone_datanode_replicas_removed_total").increment(1);
            }
            shared.changes.replica(replica.id);
            told(shared, replica.id, &outcome);
        }
    }
}

/// Tells whoever waits for the removal of a container's replica.
pub(crate) fn told(shared: &Shared, container: ContainerId, outcome: &Result<(), Error>) {
    let waiting = shared.removals.lock().remove(&container).unwrap_or_default();
    waiting.into_iter().for_each(|done| done(outcome.clone()));
}

/// It stays for now, and is told to be there: who asks again has it tried again.
fn later(shared: &Shared, replica: &Replica, error: Error) {
    replica.state.lock().leaving = Leaving::No;
    shared.changes.replica(replica.id);
    told(shared, replica.id, &Err(error));
}

/// All of it goes now where there is room for that, so that another may begin here at once.
fn remove(shared: &Shared, volume: &DiskVolume, replica: &Arc<Replica>) -> Result<(), Error> {
    let is_removed = set_aside(volume, replica);
    let is_gone = is_removed.clone().and_then(|()| take_away(shared, volume, replica));
    if let Err(error) = is_gone {
        shared.fail(volume, &error);
        shared.discard(replica, 0);
    }
    is_removed
}

/// Renames the folder of a replica that nobody finds any more, durably: the next start will not find it either.
///
/// # Errors
/// `DiskFull`, `VolumeFailed`.
pub(super) fn set_aside(volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
    // Nobody writes a manifest into a folder that is gone.
    let _one = replica.manifest.lock();
    let rename = || {
        if volume.disk.exists(&replica.dir) {
            volume.disk.rename(&replica.dir, &volume.removed_dir(replica.id))?;
        }
        volume.disk.sync_dir(&volume.containers())
    };
    rename().map_err(|error| volume.write_error("remove a replica", &error))
}

/// Removes what is left of a replica that nobody finds any more. It can be tried again after any error, and no other may begin on the disk volume until it is done.
///
/// # Errors
/// `DiskFull`, `VolumeFailed`.
pub(crate) fn take_away(shared: &Shared, volume: &DiskVolume, replica: &Replica) -> Result<(), Error> {
    volume.check_room_to_flush(shared.clock.boot())?;
    set_aside(volume, replica)?;
    forget_rows(volume, replica.id)?;
    // ORDER: the index is durable without it before its folder goes, or the next start would miss the folder.
    volume.flush_index(shared.clock.boot())?;
    for (number, segment) in std::mem::take(&mut replica.totals.lock().segments) {
        volume.files.forget(replica.id, number);
        volume.gave_back(segment.row.applied);
    }
    let removed = volume.disk.remove_dir_all(&volume.removed_dir(replica.id));
    removed.map_err(|error| volume.error(format_args!("remove a replica: {error}")))
}
