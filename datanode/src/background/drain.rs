//! Empties the disk volumes that an admin is removing, by moving their replicas to the datanode's other volumes. In the
//! same way, it relieves a volume whose managers [lack space](crate::volume::manager_space).
//!
//! Only closed replicas can move, so the drain closes the others. The SCM then closes their containers. A corrupt
//! replica stays until the SCM has replaced it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::ContainerId;

use crate::replica::registry::Shared;
use crate::replica::relocate;
use crate::replica_state::{Phase, Replica};
use crate::throttle::BandwidthLimiter;
use crate::volume::DiskVolume;

/// Delay before a replica that could not move is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Starts the moves of a drain. It runs on the disk balancer's thread, which completes them.
pub(super) struct Drain {
    pub limiter: BandwidthLimiter,
    /// Replicas that could not move, each with the time of its next attempt.
    deferred: BTreeMap<ContainerId, Duration>,
}

/// Returns whether a working volume is being drained.
pub(super) fn is_active(shared: &Shared) -> bool {
    shared.volumes().any(|volume| is_source(shared, &volume) && volume.failure().is_none())
}

/// Returns whether replicas must leave a volume. If no other volume has space, the SCM relieves an overfilled one.
fn is_source(shared: &Shared, volume: &DiskVolume) -> bool {
    let has_space = |other: Arc<DiskVolume>| other.available() > 0 && other.failure().is_none() && !other.is_draining();
    volume.is_draining() || volume.manager_space().overfill > 0 && shared.volumes().any(has_space)
}

/// Returns whether a draining volume has no replicas, and can get none.
pub(crate) fn is_complete(shared: &Shared, volume: &DiskVolume) -> bool {
    // ORDER: a move that began before the drain may still register its copy, so check for moves first.
    let is_moving = shared.relocation.lock().is_some();
    let is_empty = || shared.all_replicas().iter().all(|replica| replica.volume != volume.number);
    let has_duplicates = !volume.duplicates.lock().is_empty();
    // ORDER: check for a failure last, because it also unregisters the replicas.
    volume.is_draining() && !is_moving && !has_duplicates && is_empty() && volume.failure().is_none()
}

impl Drain {
    pub(super) fn new(shared: &Shared) -> Self {
        let limiter = BandwidthLimiter::following(shared.copy_bandwidth.clone());
        Self { limiter: limiter.yielding_disks_to(shared.client_load.clone()), deferred: BTreeMap::new() }
    }

    /// Copies the next replica. Returns `false` if there is nothing to do for now.
    pub(super) fn step(&mut self, shared: &Arc<Shared>) -> bool {
        let now = shared.clock.boot();
        self.deferred.retain(|_, retry_at| *retry_at > now);
        let mut replicas = shared.all_replicas();
        replicas.retain(|replica| shared.volume_of(replica).is_ok_and(|volume| is_source(shared, &volume)));
        replicas.iter().for_each(|replica| request_close(shared, replica));
        let next =
            replicas.iter().find(|replica| relocate::is_movable(replica) && !self.deferred.contains_key(&replica.id));
        let Some(replica) = next else { return false };
        let limiter = &mut self.limiter;
        let mut throttle =
            |bytes| !is_active(shared) || limiter.pause_after(bytes).is_some_and(|pause| shared.sleep_or_stop(pause));
        if let Some(target) = choose_target(shared, replica) {
            relocate::start(shared, replica, &target, &mut throttle);
        } else {
            relocate::list_failure(shared, replica, "no other disk can take it");
        }
        // The move can still fail in a later step. If it succeeds, the replica is no longer a candidate.
        self.deferred.insert(replica.id, shared.clock.boot() + RETRY_DELAY);
        true
    }
}

fn request_close(shared: &Shared, replica: &Replica) {
    {
        let mut state = replica.state.lock();
        if state.importing || !matches!(state.phase, Phase::Open | Phase::Closing { requested: false }) {
            return;
        }
        state.phase = Phase::Closing { requested: true };
    }
    shared.changes.record_replica(replica.id);
    shared.schedule_close_or_removal(replica);
}

/// Returns the volume with the most free space, preferably of the replica's media type.
fn choose_target(shared: &Shared, replica: &Replica) -> Option<Arc<DiskVolume>> {
    let media = shared.volume_of(replica).ok()?.media;
    let bytes = replica.totals.lock().counts.used;
    let fitting = shared.healthy_volumes_for(replica.id).into_iter().filter(|volume| volume.available() >= bytes);
    fitting.max_by_key(|volume| (volume.media == media, volume.available()))
}
