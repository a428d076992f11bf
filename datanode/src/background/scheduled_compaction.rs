//! Compacts each replica once per `datanode.compact_after`, so that deleted bytes leave the disk within that time even
//! if they free little space.
//!
//! The period is divided into slots, and a hash of the container ID selects a replica's slot. This spreads the work
//! evenly, and needs no state per replica. The volume stores only the time up to which all slots are done, so a
//! datanode that was down catches up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::Error;
use ozone_common::id::ContainerId;

use super::compaction::{self, ObsoleteSegment, RewriteCandidate};
use crate::format::record::{HEADER_BYTES, SEGMENT_HEADER_BYTES};
use crate::format::row::id_hash;
use crate::replica::registry::Shared;
use crate::replica::relocate::Relocation;
use crate::replica_state::{Removal, Replica, Segment};
use crate::volume::DiskVolume;

/// The file with the time up to which all slots are done, in UTC milliseconds.
const FILE: &str = "compacted";
/// A period has at most this many slots, which last at least [`SLOT_MS_MIN`].
const SLOTS_MAX: u64 = 1024;
const SLOT_MS_MIN: u64 = 10_000;
/// LIMIT: after each segment, compaction pauses as long as the segment takes at this rate, in bytes per second.
const BANDWIDTH: f64 = (64 << 20) as f64;
/// Delay after an error, such as a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The division of time into slots, which are numbered from the Unix epoch on.
#[derive(Clone, Copy, Debug)]
struct Slots {
    per_period: u64,
    length_ms: u64,
}

impl Slots {
    fn new(period_ms: u64) -> Self {
        let per_period = (period_ms / SLOT_MS_MIN).clamp(1, SLOTS_MAX);
        Self { per_period, length_ms: (period_ms / per_period).max(1) }
    }

    /// Returns whether one of the container's slots is in `after + 1..=through`.
    fn is_due(self, id: ContainerId, after: u64, through: u64) -> bool {
        let own = u64::from(id_hash(id.first_block())) % self.per_period;
        let wait = (own + self.per_period - (after + 1) % self.per_period) % self.per_period;
        after + wait < through
    }
}

/// The scheduled compaction of one disk volume.
pub(super) struct ScheduledCompaction {
    slots: Slots,
    /// The last slot whose replicas have been queued.
    queued_slot: u64,
    /// The slot that [`FILE`] records as done, or 0 if the file is missing.
    saved_slot: u64,
    /// The segments that may contain deleted data, by the slot since which they are due and by container. A segment
    /// stays here until it is found clean or its file is gone.
    queue: BTreeMap<(u64, ContainerId), BTreeSet<u32>>,
    /// The boot time before which no further segment is read.
    paused_until: Duration,
}

impl ScheduledCompaction {
    pub(super) fn load(shared: &Shared, volume: &DiskVolume) -> Self {
        let slots = Slots::new(shared.options.compact_after_ms);
        let text = volume.disk.read(&volume.path.join(FILE)).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let saved_slot = text.and_then(|text| text.trim().parse::<u64>().ok()).map(|ms| ms / slots.length_ms);
        let queued_slot = saved_slot.unwrap_or(shared.clock.now_ms() / slots.length_ms);
        let (queue, paused_until) = Default::default();
        Self { slots, queued_slot, saved_slot: saved_slot.unwrap_or(0), queue, paused_until }
    }

    /// Queues a replica that moved to this volume while it was due.
    pub(super) fn add_overdue(&mut self, replica: &Replica) {
        self.add(replica, self.queued_slot);
    }

    /// Queues the segments of a replica that may contain deleted data.
    fn add(&mut self, replica: &Replica, slot: u64) {
        let totals = replica.totals.lock();
        let has_dead_space = |(number, segment): &(&u32, &Segment)| {
            let framing = SEGMENT_HEADER_BYTES + if segment.active { 0 } else { HEADER_BYTES as u64 };
            let overhead = totals.overhead.get(*number).copied().unwrap_or(framing);
            // Hole punching removes the deleted data of bulk segments.
            !segment.paged && segment.row.applied > segment.row.live + overhead
        };
        let numbers: BTreeSet<u32> = totals.segments.iter().filter(has_dead_space).map(|(number, _)| *number).collect();
        if totals.counts.deleted > 0 && !numbers.is_empty() {
            self.queue.insert((slot, replica.id), numbers);
        }
    }

    /// Queues the replicas that are due, and compacts at most one segment, which it adds to `obsolete`.
    ///
    /// # Errors
    /// `VolumeFailed` or `DiskFull`. A later call retries.
    pub(super) fn tick(
        &mut self,
        shared: &Arc<Shared>,
        volume: &DiskVolume,
        obsolete: &mut Vec<ObsoleteSegment>,
    ) -> Result<(), Error> {
        let now = shared.clock.boot();
        let now_ms = shared.clock.now_ms();
        self.queue_due_replicas(shared, volume, now_ms / self.slots.length_ms);
        let mut outcome = Ok(());
        if now >= self.paused_until {
            outcome = self.compact_next(shared, volume, obsolete).and_then(|()| self.save(volume));
            if outcome.is_err() {
                self.paused_until = now + RETRY_DELAY;
            }
        }
        let lag_ms = self.oldest_slot().map_or(0, |slot| now_ms.saturating_sub(slot * self.slots.length_ms));
        *volume.compaction_lag.lock() = Duration::from_millis(lag_ms);
        outcome
    }

    fn queue_due_replicas(&mut self, shared: &Shared, volume: &DiskVolume, slot: u64) {
        // If the clock went back, the slots in between are repeated.
        let after = std::mem::replace(&mut self.queued_slot, slot);
        if slot <= after {
            return;
        }
        for replica in shared.replicas_on(volume) {
            if self.slots.is_due(replica.id, after, slot) {
                self.add(&replica, after + 1);
            }
        }
    }

    /// Returns the first slot that is queued but not done.
    fn oldest_slot(&self) -> Option<u64> {
        self.queue.keys().next().map(|(slot, _)| *slot)
    }

    fn save(&mut self, volume: &DiskVolume) -> Result<(), Error> {
        let done = self.oldest_slot().map_or(self.queued_slot, |slot| slot.saturating_sub(1));
        if self.saved_slot != done {
            let text = format!("{}\n", done * self.slots.length_ms);
            let written = volume.disk.write_atomic(&volume.path.join(FILE), text.as_bytes());
            written.map_err(|error| volume.write_error("save the progress of compaction", &error))?;
            self.saved_slot = done;
        }
        Ok(())
    }

    /// Drops the queued segments that need no more work, and reads or rewrites the first one that is ready for it.
    fn compact_next(
        &mut self,
        shared: &Arc<Shared>,
        volume: &DiskVolume,
        obsolete: &mut Vec<ObsoleteSegment>,
    ) -> Result<(), Error> {
        if self.queue.is_empty() {
            return Ok(());
        }
        let _compacting = volume.compacting.lock();
        let moving = shared.relocation.lock().as_ref().map(Relocation::container);
        let mut next = None;
        self.queue.retain(|key @ (_, id), numbers| {
            let Some(replica) = shared.get(*id).filter(|replica| is_kept(replica)) else { return false };
            if replica.volume != volume.number {
                shared.update_tasks(&replica, |tasks| tasks.overdue.insert(*id));
                return false;
            }
            if next.is_some() || moving == Some(*id) {
                return true;
            }
            let segments = replica.totals.lock().segments.clone();
            numbers.retain(|number| segments.contains_key(number));
            let is_obsolete =
                |number: u32| obsolete.iter().any(|old| old.segment == number && Arc::ptr_eq(&old.replica, &replica));
            for (number, segment) in segments.into_iter().filter(|(it, _)| numbers.contains(it) && !is_obsolete(*it)) {
                if segment.active {
                    compaction::end_active(shared, volume, &replica, false);
                } else if next.is_none() {
                    next = Some((*key, RewriteCandidate { replica: replica.clone(), number, segment }));
                }
            }
            !numbers.is_empty()
        });
        let Some((key, candidate)) = next else { return Ok(()) };
        if compaction::may_hold_deleted_data(volume, &candidate.replica, candidate.number)? {
            compaction::rewrite(shared, volume, &candidate, obsolete)?;
        } else if let Some(numbers) = self.queue.get_mut(&key) {
            numbers.remove(&candidate.number);
        }
        let pause = Duration::from_secs_f64(candidate.segment.row.applied as f64 / BANDWIDTH);
        self.paused_until = shared.clock.boot() + pause;
        Ok(())
    }
}

/// Returns whether a replica stays on this datanode. The SCM replaces a corrupt one.
fn is_kept(replica: &Replica) -> bool {
    let state = replica.state.lock();
    state.corruption.is_none() && state.removal == Removal::NotRequested
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::tests::fixture::{Fixture, block, container, content};

    const PERIOD_MS: u64 = 600_000;
    /// The time for ending, rewriting and removing a segment, which includes its linger.
    const WORK_MS: u64 = 90_000;
    /// The lengths of the blocks 1 to 4. The last two are stored in a bulk segment.
    const LENGTHS: [usize; 4] = [700, 50_000, 200_001, 300_000];

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn each_container_is_due_once_per_period(
            period_ms in 60_000..1u64 << 32, id in 1..1u64 << 30, start in 0..1u64 << 30,
        ) {
            let (slots, id) = (Slots::new(period_ms), container(id));
            let due = (start..start + slots.per_period).filter(|after| slots.is_due(id, *after, after + 1));
            prop_assert_eq!(due.count(), 1);
            prop_assert!(slots.is_due(id, start, start + slots.per_period) && !slots.is_due(id, start, start));
            prop_assert!(slots.per_period * slots.length_ms <= period_ms);
        }
    }

    fn data(local: u32) -> bytes::Bytes {
        content(block(1, local), LENGTHS[local as usize - 1])
    }

    /// Returns a fixture in which the blocks 1 and 3 were just deleted.
    fn fixture_with_deletes(is_closed: bool) -> Fixture {
        let mut fixture = Fixture::new(1);
        fixture.compact_after_ms = PERIOD_MS;
        fixture.restart();
        (1..=4).for_each(|local| fixture.put(block(1, local), &data(local)).unwrap());
        if is_closed {
            fixture.close(1, 1).unwrap();
        }
        [1, 3].into_iter().for_each(|local| fixture.delete(1, local, 1, local.into()).unwrap());
        fixture
    }

    fn run_for(fixture: &mut Fixture, ms: u64) {
        for _ in 0..ms / 5000 {
            fixture.clock.advance(5000);
            fixture.run_until_idle();
        }
    }

    /// Returns the blocks whose last bytes are in a segment file.
    fn stored(fixture: &Fixture) -> Vec<u32> {
        let files: Vec<Vec<u8>> = fixture.segments().iter().map(|path| fixture.file(path)).collect();
        let is_stored = |local: &u32| {
            let data = data(*local);
            files.iter().any(|file| file.windows(64).any(|window| window == &data[data.len() - 64..]))
        };
        (1..=4).filter(is_stored).collect()
    }

    fn assert_only_live_blocks_remain(fixture: &mut Fixture) {
        assert_eq!(stored(fixture), [2, 4]);
        assert_eq!(fixture.store().usage()[0].compaction_lag, Duration::ZERO);
        fixture.lose_index();
        for local in [2, 4] {
            assert_eq!(fixture.read(block(1, local), 1, data(local).len()).unwrap(), data(local));
        }
        assert_eq!(fixture.report(1).unwrap().block_count, 2);
    }

    #[test]
    fn deleted_bytes_leave_open_and_closed_replicas_within_the_period() {
        for is_closed in [false, true] {
            let mut fixture = fixture_with_deletes(is_closed);
            assert_eq!(stored(&fixture), [1, 2, 4], "a large block is zeroed at once, to its last byte");
            run_for(&mut fixture, PERIOD_MS + WORK_MS);
            assert_only_live_blocks_remain(&mut fixture);
        }
    }

    #[test]
    fn a_segment_without_deleted_data_is_not_rewritten_again() {
        let mut fixture = fixture_with_deletes(false);
        run_for(&mut fixture, PERIOD_MS + WORK_MS);
        fixture.restart();
        let before = fixture.segments();
        run_for(&mut fixture, 2 * PERIOD_MS);
        assert_eq!(fixture.segments(), before);
    }

    #[test]
    fn a_datanode_that_was_down_catches_up() {
        let mut fixture = fixture_with_deletes(true);
        fixture.clock.advance(PERIOD_MS);
        fixture.crash();
        run_for(&mut fixture, 10_000);
        // The crash comes while the rewritten segment still lingers.
        fixture.crash();
        run_for(&mut fixture, WORK_MS);
        assert_only_live_blocks_remain(&mut fixture);
    }

    #[test]
    fn a_compaction_that_is_held_up_is_reported_until_it_is_done() {
        let mut fixture = fixture_with_deletes(false);
        // Without the writer threads, the active segment cannot end.
        for _ in 0..2 * PERIOD_MS / SLOT_MS_MIN {
            fixture.clock.advance(SLOT_MS_MIN);
            fixture.run_background();
        }
        assert!(fixture.store().usage()[0].compaction_lag >= Duration::from_millis(PERIOD_MS));
        run_for(&mut fixture, 2 * WORK_MS);
        assert_only_live_blocks_remain(&mut fixture);
    }
}
