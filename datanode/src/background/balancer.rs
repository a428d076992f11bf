//! The disk balancer: slowly moves closed replicas from fuller to emptier disk volumes of this datanode. It resembles
//! the HDFS disk balancer, but runs automatically.
//!
//! A replica stays on its media class, because its writer may have requested that class.
//!
//! New replicas go to the volume with the most free space, so disks normally fill evenly. Moves are needed to fill a
//! disk that was added or replaced.
//!
//! While a volume is being [drained](super::drain), the balancer's thread does that instead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::ContainerId;
use ozone_common::media::Media;

use super::drain::{self, Drain};
use crate::replica::registry::Shared;
use crate::replica::relocate;
use crate::throttle::BandwidthLimiter;
use crate::volume::DiskVolume;

/// Interval between checks for work while the balancer is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks for a volume to drain.
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);
/// Pause between the steps of a move, in which the segment writers do their part. It is short because deletes wait
/// during a move.
const MOVE_STEP_INTERVAL: Duration = Duration::from_millis(10);

/// Capacity and free space of a healthy disk volume, in bytes.
#[derive(Clone, Copy, Debug)]
struct VolumeSpace {
    volume: usize,
    capacity: u64,
    available: u64,
}

impl VolumeSpace {
    /// Returns the used fraction of the file system, including other users' files, after adding `bytes`.
    fn utilization(&self, bytes: i64) -> f64 {
        1.0 - (self.available as f64 - bytes as f64) / self.capacity as f64
    }
}

/// A replica that may be moved.
#[derive(Clone, Copy, Debug)]
struct MovableReplica {
    container: ContainerId,
    volume: usize,
    bytes: u64,
}

/// Returns the emptiest and the fullest volume, if the utilization of either differs from the overall utilization by
/// more than `threshold`.
fn find_imbalance(volumes: &[VolumeSpace], threshold: f64) -> Option<(&VolumeSpace, &VolumeSpace)> {
    let by_utilization = |a: &&VolumeSpace, b: &&VolumeSpace| a.utilization(0).total_cmp(&b.utilization(0));
    let emptiest = volumes.iter().min_by(by_utilization)?;
    let fullest = volumes.iter().max_by(by_utilization)?;
    let sum = |field: fn(&VolumeSpace) -> u64| volumes.iter().map(field).sum();
    let total =
        VolumeSpace { volume: 0, capacity: sum(|space| space.capacity), available: sum(|space| space.available) };
    let deviation = (fullest.utilization(0) - total.utilization(0)).max(total.utilization(0) - emptiest.utilization(0));
    (deviation > threshold).then_some((emptiest, fullest))
}

/// Chooses the next replica to move and its target volume, if the volumes are unbalanced. Has no side effects.
///
/// The move takes the largest replica from the fullest volume that does not make the emptiest volume the fuller of the
/// two.
fn plan_move(volumes: &[VolumeSpace], replicas: &[MovableReplica], threshold: f64) -> Option<(ContainerId, usize)> {
    let (emptiest, fullest) = find_imbalance(volumes, threshold)?;
    let improves_balance = |replica: &&MovableReplica| {
        let bytes = replica.bytes as i64;
        replica.volume == fullest.volume && bytes > 0 && fullest.utilization(-bytes) >= emptiest.utilization(bytes)
    };
    let largest = replicas.iter().filter(improves_balance).max_by_key(|replica| (replica.bytes, replica.container))?;
    Some((largest.container, emptiest.volume))
}

/// Moves replicas between the disk volumes of this datanode, one at a time.
pub(crate) struct Balancer {
    shared: Arc<Shared>,
    limiter: BandwidthLimiter,
    /// Replicas that failed to move. They are retried only after all other candidates.
    skipped: BTreeSet<ContainerId>,
}

impl Balancer {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let limiter = BandwidthLimiter::following(shared.options.balancer_bandwidth.clone());
        Self { limiter: limiter.yielding_disks_to(shared.client_load.clone()), shared, skipped: BTreeSet::new() }
    }

    /// Runs until the store stops.
    pub(crate) fn run(mut self) {
        let mut drain = Drain::new(&self.shared);
        let mut idle_until = Duration::ZERO;
        let shared = self.shared.clone();
        loop {
            let step = || {
                Ok(if relocate::advance(&self.shared) {
                    MOVE_STEP_INTERVAL
                } else if drain::is_active(&self.shared) {
                    if drain.step(&self.shared) { Duration::ZERO } else { DRAIN_INTERVAL }
                } else if self.shared.clock.boot() < idle_until {
                    DRAIN_INTERVAL
                } else {
                    if !self.step() {
                        idle_until = self.shared.clock.boot() + IDLE_INTERVAL;
                    }
                    Duration::ZERO
                })
            };
            let pause = shared.relocation_task.step_blocking(step).unwrap_or(DRAIN_INTERVAL);
            if self.shared.sleep_or_stop(pause) {
                return;
            }
        }
    }

    /// Copies the next replica that should move. Returns `false` if there is nothing to do for now.
    pub(crate) fn step(&mut self) -> bool {
        let Self { shared, limiter, skipped } = self;
        if limiter.is_disabled() || shared.volumes().count() < 2 || shared.relocation.lock().is_some() {
            return false;
        }
        let spaces = |media| -> Vec<VolumeSpace> {
            let same_media = shared.volumes().filter(|volume| volume.media == media);
            let space = |volume: Arc<DiskVolume>| {
                let report = volume.report();
                let is_healthy = report.failed.is_none() && report.capacity_bytes > 0;
                is_healthy.then_some(VolumeSpace {
                    volume: volume.number,
                    capacity: (report.capacity_bytes - report.manager_bytes).max(1),
                    available: report.available_bytes,
                })
            };
            same_media.filter_map(space).collect()
        };
        let threshold = shared.options.balancer_threshold;
        if Media::ALL.into_iter().all(|media| find_imbalance(&spaces(media), threshold).is_none()) {
            skipped.clear();
            return false;
        }
        let replicas: Vec<MovableReplica> = shared
            .all_replicas()
            .iter()
            .filter(|replica| relocate::is_movable(replica) && !skipped.contains(&replica.id))
            .map(|replica| MovableReplica {
                container: replica.id,
                volume: replica.volume,
                bytes: replica.totals.lock().counts.used,
            })
            .collect();
        let planned = Media::ALL.into_iter().find_map(|media| plan_move(&spaces(media), &replicas, threshold));
        let Some((container, target)) = planned else {
            skipped.clear();
            return false;
        };
        let target = shared.volumes().find(|volume| volume.number == target);
        let mut throttle = |bytes| {
            limiter.is_disabled()
                || drain::is_active(shared)
                || limiter.pause_after(bytes).is_some_and(|pause| shared.sleep_or_stop(pause))
        };
        let found = shared.get(container).zip(target);
        let is_copied =
            found.is_some_and(|(replica, target)| relocate::start(shared, &replica, &target, &mut throttle));
        if !is_copied {
            skipped.insert(container);
        }
        is_copied
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use proptest::prelude::*;
    use tokio::time::Instant;

    use super::*;
    use crate::store::tests::fixture::Fixture;
    use crate::throttle::WaitKind;

    #[test]
    fn moves_yield_to_slowed_clients_but_keep_half_their_rate() {
        // Columns: the clients' waits before the move and during it, in milliseconds, and the pause for 1,000 bytes.
        for (before, during, seconds) in
            [(None, None, 1), (Some(5), Some(5), 1), (Some(5), Some(9000), 2), (None, Some(5), 2)]
        {
            for is_drain in [false, true] {
                let fixture = Fixture::new(1);
                let shared = fixture.store().shared();
                shared.copy_bandwidth.store(1000, Ordering::Relaxed);
                shared.options.balancer_bandwidth.store(1000, Ordering::Relaxed);
                let mut limiter =
                    if is_drain { Drain::new(shared).limiter } else { Balancer::new(shared.clone()).limiter };
                // The samples lie in the future, so that they cannot expire during the test.
                let (latency, hour) = (&shared.client_load.latency, Duration::from_secs(3600));
                let sample = |at: Instant, wait_ms: Option<u64>| {
                    for wait in wait_ms.into_iter().flat_map(|wait| [Duration::from_millis(wait); 100]) {
                        latency.record_wait(WaitKind::Put, at - wait, at);
                    }
                };
                let start = Instant::now() + hour;
                sample(start, before);
                assert_eq!(limiter.pause_after(1000), Some(Duration::from_secs(1)));
                if before.is_some() {
                    latency.record_replication(start);
                }
                sample(start + hour, during);
                assert_eq!(
                    limiter.pause_after(1000),
                    Some(Duration::from_secs(seconds)),
                    "{before:?} {during:?} {is_drain}"
                );
            }
        }
    }

    fn movable(container: u64, volume: usize, bytes: u64) -> MovableReplica {
        MovableReplica { container: ContainerId::new(container).unwrap(), volume, bytes }
    }

    #[test]
    fn moves_largest_fitting_replica_to_emptiest_volume() {
        let space = |volume, available| VolumeSpace { volume, capacity: 1000, available };
        let volumes = [space(0, 100), space(1, 900), space(3, 800)];
        let replicas = [movable(1, 0, 50), movable(2, 0, 400), movable(3, 0, 500), movable(4, 1, 90), movable(5, 0, 0)];
        let check = |volumes: &[VolumeSpace], replicas: &[MovableReplica], expected: Option<(u64, usize)>| {
            let planned = plan_move(volumes, replicas, 0.1).map(|(container, target)| (container.get(), target));
            assert_eq!(planned, expected, "{volumes:?} {replicas:?}");
        };
        check(&volumes, &replicas, Some((2, 1)));
        check(&volumes, &replicas[..1], Some((1, 1)));
        check(&volumes, &replicas[2..], None);
        check(&[space(0, 500), space(1, 690)], &replicas, None);
        check(&[space(0, 500), space(1, 710)], &replicas, Some((1, 1)));
        check(&volumes[..1], &replicas, None);
        check(&[], &replicas, None);
    }

    proptest! {
        /// Balancing terminates, and leaves no disk further from the average than the threshold plus one replica.
        #[test]
        fn balancing_converges(sizes in proptest::collection::vec((0..4_usize, 1..50_u64), 1..60), capacities in proptest::collection::vec(1..4_u64, 4)) {
            let mut replicas: Vec<MovableReplica> =
                sizes.iter().zip(1..).map(|((volume, bytes), id)| movable(id, *volume, *bytes)).collect();
            let spaces = |replicas: &[MovableReplica]| {
                let used = |volume| replicas.iter().filter(|replica| replica.volume == volume).map(|replica| replica.bytes).sum::<u64>();
                let space = |(volume, size): (usize, &u64)| VolumeSpace { volume, capacity: size * 3000, available: size * 3000 - used(volume) };
                capacities.iter().enumerate().map(space).collect::<Vec<_>>()
            };
            for _ in 0..10 * sizes.len() {
                let Some((container, target)) = plan_move(&spaces(&replicas), &replicas, 0.01) else { break };
                replicas.iter_mut().find(|replica| replica.container == container).unwrap().volume = target;
            }
            let spaces = spaces(&replicas);
            prop_assert_eq!(plan_move(&spaces, &replicas, 0.01), None, "balancing must terminate");
            let utilization: Vec<f64> = spaces.iter().map(|space| space.utilization(0)).collect();
            let spread = utilization.iter().copied().fold(0.0, f64::max) - utilization.iter().copied().fold(1.0, f64::min);
            prop_assert!(spread <= 0.02 + 2.0 * 50.0 / 3000.0, "{utilization:?}");
        }
    }
}
