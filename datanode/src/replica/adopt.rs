//! Registers the replicas of a disk volume that returns while the datanode runs.
//!
//! The datanode may have another replica of the container by then: a placeholder that stores deletes, or a new copy. As
//! at startup, the replica with the higher rank is used and receives the deletes of the other. Both stay on disk until
//! that is done, so the next startup completes the step after a crash.
//!
//! No replication task may run meanwhile, because a task assumes that its container's replica is not exchanged.

use std::collections::btree_map::Entry;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode};

use super::close::end_segments;
use super::registry::Shared;
use super::relocate::resolve_duplicate;
use super::remove::notify_waiters;
use crate::replica_state::{Phase, Removal, Replica};

/// Delay before checking again whether the registered replica is idle.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Registers `returned`, unless the container has a better replica. Blocks until that other replica is idle.
///
/// # Errors
/// `VolumeFailed` if the returned replica's volume fails. `DiskFull` or `Overloaded` if the other replica cannot be
/// replaced.
pub(crate) fn adopt(shared: &Arc<Shared>, returned: &Arc<Replica>) -> Result<(), Error> {
    let deadline = shared.clock.boot() + shared.options.disk_timeout;
    while !try_adopt(shared, returned)? {
        if shared.sleep_or_stop(RETRY_DELAY) || shared.clock.boot() >= deadline {
            let text = format!("the other replica of container {} on this datanode stays busy", returned.id);
            return Err(Error::new(ErrorCode::Overloaded, text));
        }
    }
    shared.clear_lost(returned.id);
    shared.changes.record_replica(returned.id);
    shared.schedule_close_or_removal(returned);
    shared.schedule_reclaim(returned.id);
    Ok(())
}

/// Registers a duplicate of a container whose replica was removed, as the next startup would. The SCM then decides
/// whether its blocks are needed. Does nothing if there is no duplicate.
///
/// # Errors
/// The same as [`adopt`].
pub(crate) fn adopt_duplicate(shared: &Arc<Shared>, container: ContainerId) -> Result<(), Error> {
    let Some(duplicate) = shared.volumes().find_map(|volume| volume.duplicates.lock().remove(&container)) else {
        return Ok(());
    };
    {
        let mut state = duplicate.state.lock();
        state.removal = Removal::NotRequested;
        if state.phase == Phase::Open {
            state.phase = Phase::Closing { requested: false };
        }
    }
    adopt(shared, &duplicate).inspect_err(|_| resolve_duplicate(shared, &duplicate))
}

/// Returns false if the registered replica is busy or has just changed.
fn try_adopt(shared: &Arc<Shared>, returned: &Arc<Replica>) -> Result<bool, Error> {
    let Some(current) = shared.get(returned.id) else { return exchange(shared, None, returned) };
    if current.rank() >= returned.rank() {
        resolve_duplicate(shared, returned);
        return Ok(true);
    }
    let Ok(volume) = shared.volume_of(&current) else { return Ok(false) };
    {
        // A close may be creating the replica's directory, which nothing would remove after the exchange.
        let Some(_manifest) = current.manifest_lock.try_lock() else { return Ok(false) };
        let mut state = current.state.lock();
        let is_changing = state.moving || state.phase == Phase::Finishing || state.removal != Removal::NotRequested;
        if is_changing || state.in_flight > 0 {
            return Ok(false);
        }
        // The replica now rejects all jobs, and the SCM retries its deletes.
        state.removal = Removal::EndingSegments;
    }
    // Once its segments have ended, the replica's index has every delete that it acknowledged.
    let (sender, ended) = mpsc::sync_channel(1);
    end_segments(&volume, &current, Box::new(move |outcome| drop(sender.send(outcome))));
    let ended = ended.recv_timeout(shared.options.disk_timeout).unwrap_or_else(|_| Err(volume.error("timeout")));
    let exchanged = ended.and_then(|()| exchange(shared, Some(&current), returned));
    // A removal that was requested meanwhile was meant for the old replica.
    let text = format!("the replica of container {} was exchanged during its removal", returned.id);
    notify_waiters(shared, returned.id, &Err(Error::new(ErrorCode::Overloaded, text)));
    match exchanged {
        Ok(true) => {
            let is_on_disk = current.state.lock().on_disk;
            if is_on_disk {
                resolve_duplicate(shared, &current);
            }
        }
        _ => {
            current.state.lock().removal = Removal::NotRequested;
            shared.changes.record_replica(current.id);
            shared.schedule_close_or_removal(&current);
        }
    }
    match exchanged {
        // The old replica was lost with its volume, so the next attempt finds none.
        Err(_) if volume.failure().is_some() => Ok(false),
        exchanged => exchanged,
    }
}

/// Registers `returned` if the container's registered replica is `expected`, and returns whether it was.
fn exchange(shared: &Shared, expected: Option<&Arc<Replica>>, returned: &Arc<Replica>) -> Result<bool, Error> {
    let mut replicas = shared.replicas.write();
    // ORDER: check for a failure under the registry's lock, so that a later failure unregisters this replica.
    shared.volume_of(returned)?;
    match (replicas.entry(returned.id), expected) {
        (Entry::Vacant(entry), None) => {
            entry.insert(returned.clone());
        }
        (Entry::Occupied(mut entry), Some(expected)) if Arc::ptr_eq(entry.get(), expected) => {
            entry.insert(returned.clone());
        }
        _ => return Ok(false),
    }
    Ok(true)
}
