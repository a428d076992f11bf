//! The scanner: slowly and repeatedly reads all closed replicas of a disk volume. Without it, corruption in data that
//! is never read would go unnoticed until no healthy replica is left to repair from.
//!
//! Two scans run concurrently. While both have work, each gets half of the time:
//! - The **metadata** scan runs every few hours. It checks the manifest, and that each block's record has the location
//!   and header that the index lists.
//! - The **data** scan runs every few days. It verifies every byte.
//!
//! A suspect block is handed to the maintenance thread as if a reader had reported it. That thread verifies the block
//! again while no segments move, and rebuilds its index rows from the records. If that does not help, it quarantines
//! the replica, and the SCM replaces it. A corrupt manifest is rewritten from the state in memory.
//!
//! Each scan saves its progress in a file on the volume, and resumes from there after a restart.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::Error;

use crate::disk_error::will_pass;
use crate::format::manifest::Damage;
use crate::replica::registry::Shared;
use crate::replica_state::{Leaving, Phase, Replica};
use crate::segment::read::Source;
use crate::segment::verify::{Checker, Depth};
use crate::throttle::BandwidthLimiter;
use crate::volume::DiskVolume;

/// Interval between checks for work while the scanner is idle.
const TICK: Duration = Duration::from_secs(1);

/// Interval between saves of a scan's progress. A restart repeats the work done since the last save.
const SAVE_EVERY: Duration = Duration::from_secs(10);

/// The progress of the current pass over the volume.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Turn {
    begun_ms: u64,
    /// ID of the last container that was scanned.
    done: u64,
}

impl Turn {
    /// Loads the saved progress. Starts from the beginning if the file is missing or invalid.
    fn load(volume: &DiskVolume, file: &str) -> Self {
        let bytes = volume.disk.read(&volume.path.join(file)).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let mut numbers = text.split_whitespace().map_while(|number| number.parse().ok());
        match (numbers.next(), numbers.next()) {
            (Some(begun_ms), Some(done)) => Self { begun_ms, done },
            _ => Self::default(),
        }
    }

    fn save(self, volume: &DiskVolume, file: &str) {
        let text = format!("{} {}\n", self.begun_ms, self.done);
        if let Err(error) = volume.disk.write_atomic(&volume.path.join(file), text.as_bytes()) {
            tracing::debug!(
                volume = %volume.path.display(),
                %error,
                "failed to save scan progress; a restart will repeat part of the scan"
            );
        }
    }
}

/// The state of the metadata scan or the data scan.
struct Round {
    depth: Depth,
    file: &'static str,
    interval_ms: u64,
    checker: Checker,
    turn: Turn,
    saved: Duration,
    /// The highest container ID when this pass started or resumed. Later containers are scanned as they close, but do
    /// not delay the next pass once it is due.
    last: u64,
    /// Bytes read while the other scan also had work. If the disk was slower than the bandwidth limit, the bytes that
    /// the limit allowed in that time.
    read: u64,
}

/// Runs the metadata scan and the data scan of one disk volume.
pub(crate) struct Scanner {
    shared: Arc<Shared>,
    pub(crate) volume: Arc<DiskVolume>,
    rounds: [Round; 2],
    pace: BandwidthLimiter,
}

impl Scanner {
    pub(crate) fn new(shared: Arc<Shared>, volume: Arc<DiskVolume>) -> Self {
        let options = &shared.options;
        let round = |depth, file, interval_ms| Round {
            depth,
            file,
            interval_ms,
            checker: Checker::new(depth),
            turn: Turn::load(&volume, file),
            saved: Duration::ZERO,
            last: newest(&shared),
            read: 0,
        };
        let metadata = round(Depth::Header, "scanned-metadata", options.metadata_scan_interval_ms);
        let rounds = [metadata, round(Depth::All, "scanned", options.scan_interval_ms)];
        let pace = BandwidthLimiter::new(options.scan_bandwidth);
        Self { shared, volume, rounds, pace }
    }

    /// Runs until the store stops or the volume fails.
    pub(crate) fn run(mut self) {
        loop {
            let pause = match self.step() {
                Ok(true) => Duration::ZERO,
                Ok(false) => TICK,
                Err(error) => {
                    self.shared.fail(&self.volume, &error);
                    TICK
                }
            };
            if self.shared.pause(pause) || self.volume.failure().is_some() {
                return;
            }
        }
    }

    /// Scans the next replica. Returns `false` if there is nothing to do for now.
    pub(crate) fn step(&mut self) -> Result<bool, Error> {
        let Self { shared, volume, rounds, pace } = self;
        rounds.sort_by_key(|round| round.read);
        for at in 0..rounds.len() {
            if rounds[at].step(shared, volume, pace)? {
                return Ok(true);
            }
            // An idle scan earns no credit for later.
            rounds.iter_mut().for_each(|round| round.read = 0);
        }
        Ok(false)
    }
}

/// Returns the highest container ID on this datanode.
fn newest(shared: &Shared) -> u64 {
    shared.all().iter().map(|replica| replica.id.get()).max().unwrap_or(0)
}

impl Round {
    fn step(&mut self, shared: &Shared, volume: &DiskVolume, pace: &mut BandwidthLimiter) -> Result<bool, Error> {
        let is_next = |replica: &Arc<Replica>| {
            let state = replica.state.lock();
            let closed = state.phase == Phase::Closed && state.leaving == Leaving::No && state.unhealthy.is_none();
            closed && replica.volume == volume.number && replica.id.get() > self.turn.done
        };
        let now_ms = shared.clock.now_ms();
        // A pass that a wrong clock dated in the future must not postpone the next one.
        let is_due = now_ms.abs_diff(self.turn.begun_ms) >= self.interval_ms;
        let next = match shared.all().into_iter().find(is_next).filter(|next| !is_due || next.id.get() <= self.last) {
            Some(replica) => {
                let (began, before) = (shared.clock.boot(), self.read);
                let is_whole = self.read(shared, volume, pace, &replica)?;
                // Headers are few bytes but many seeks. Counting only bytes would give the metadata scan all the time.
                let seconds = shared.clock.boot().saturating_sub(began).as_secs_f64();
                self.read =
                    self.read.max(before.saturating_add((seconds * shared.options.scan_bandwidth as f64) as u64));
                is_whole.then_some(replica.id.get())
            }
            None if is_due => {
                (self.turn.begun_ms, self.last) = (now_ms, newest(shared));
                Some(0)
            }
            None => None,
        };
        if let Some(done) = next {
            self.turn.done = done;
            let now = shared.clock.boot();
            if done == 0 || now.saturating_sub(self.saved) >= SAVE_EVERY {
                self.turn.save(volume, self.file);
                self.saved = now;
            }
        }
        Ok(next.is_some())
    }

    /// Scans one replica. Returns `false` if the store stopped before the end.
    fn read(
        &mut self,
        shared: &Shared,
        volume: &DiskVolume,
        pace: &mut BandwidthLimiter,
        replica: &Replica,
    ) -> Result<bool, Error> {
        let counts = volume.index.settled(|| replica.totals.lock().counts);
        let source = Source { volume, replica };
        let read = &mut self.read;
        let mut pace = |bytes| {
            *read = read.saturating_add(bytes);
            metrics::counter!("ozone_datanode_scanned_bytes_total").increment(bytes);
            pace.pause_after(bytes).is_some_and(|pause| shared.pause(pause))
        };
        let mut is_right = true;
        let is_whole = self.checker.replica(&source, &source, &mut pace, |block, offset| {
            is_right = false;
            // A read error is expected if the replica was removed during the scan.
            if shared.is_current(replica) {
                shared.suspect(block, offset);
            }
        })?;
        if is_whole && self.depth == Depth::Header {
            match shared.check_manifest(volume, replica) {
                // The next pass retries.
                Err(error) if will_pass(&error) => {}
                checked => checked?,
            }
            // If the replica did not change during the scan and no update is in progress, the scan must have seen every
            // block.
            let now = replica.totals.lock().counts;
            let is_same = is_right && counts == Some(now) && shared.is_current(replica);
            if is_same && self.checker.seen != (now.blocks, now.used) {
                let (blocks, bytes) = self.checker.seen;
                let why = format!(
                    "the index lists {blocks} blocks of {bytes} bytes; expected {} of {}",
                    now.blocks, now.used
                );
                shared.quarantine(volume, replica, Damage::of_index(why));
            }
        }
        Ok(is_whole)
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{Disk, Rng, SeededRng};
    use ozone_kvstore::{Batch, Store as _};

    use super::*;
    use crate::format::row::{BLOCKS, BlockRow, Body, PIECES, Place, block_key, piece_key};
    use crate::store::ReplicaState;
    use crate::store::tests::fixture::{World, block, content};

    const LENGTHS: [usize; 5] = [1, 300, 5_000, 20_000, 40_000];

    /// Returns a fixture with a closed replica that has blocks of all sizes, some of them deleted.
    fn filled(seed: u64) -> World {
        let mut world = World::new(seed);
        for local in 1..=24 {
            let block = block(1, local);
            world.put(block, &content(block, LENGTHS[local as usize % LENGTHS.len()])).unwrap();
        }
        let mut writer = world.open_block(block(1, 25), 1).unwrap();
        for part in 0..2 {
            world.append(&mut writer, part << 16, content(block(1, 25), 1 << 16)).unwrap();
        }
        world.finish(writer, 2 << 16).unwrap();
        world.delete(1, 3, 8, 1).unwrap();
        world.close(1, 1).unwrap();
        world.settle();
        world
    }

    /// Runs a full pass of both scans and verifies the suspect blocks. Returns the replica's state.
    fn scan(world: &mut World) -> ReplicaState {
        let shared = world.store().shared().clone();
        let volume = shared.volumes().next().unwrap().clone();
        world.clock.advance(shared.options.scan_interval_ms);
        let mut scanner = Scanner::new(shared, volume);
        while scanner.step().unwrap() {}
        drop(scanner);
        world.settle();
        world.report(1).unwrap().state
    }

    fn is_readable(world: &World) -> bool {
        let is_readable = |local: u32| {
            let length = LENGTHS[local as usize % LENGTHS.len()];
            world.read(block(1, local), 1, length).is_ok()
        };
        (1..=24).filter(|local| !(3..11).contains(local)).all(is_readable)
            && world.read(block(1, 25), 1, 2 << 16).is_ok()
    }

    #[test]
    fn old_replicas_are_read_again_however_fast_new_ones_close() {
        let mut world = filled(1);
        let shared = world.store().shared().clone();
        let mut scanner = Scanner::new(shared.clone(), shared.volumes().next().unwrap().clone());
        while scanner.step().unwrap() {}
        world.clock.advance(shared.options.scan_interval_ms);
        let due_ms = shared.clock.now_ms();
        for container in 2..30 {
            world.put(block(container, 1), &content(block(container, 1), 100)).unwrap();
            world.close(container, 1).unwrap();
            world.settle();
            scanner.step().unwrap();
        }
        assert!(scanner.rounds.iter().all(|round| round.turn.begun_ms >= due_ms && round.turn.done >= 1));
    }

    #[test]
    fn whatever_byte_rots_or_sector_is_lost_is_found_before_a_reader_meets_it() {
        let (mut found, mut harmless) = (0, 0);
        for seed in 0..40 {
            let rng = SeededRng::new(seed);
            let mut world = filled(seed);
            assert_eq!(scan(&mut world), ReplicaState::Closed, "nothing is corrupt yet");
            let files = world.segments();
            let file = &files[rng.below(files.len() as u64) as usize];
            let length = world.disk.open(file, false).unwrap().len().unwrap();
            match rng.below(2) {
                0 => world.disk.corrupt(file, rng.below(length), 1 << rng.below(8)),
                _ => world.disk.lose_sector(file, rng.below(length)),
            }
            match scan(&mut world) {
                ReplicaState::Unhealthy => found += 1,
                state => {
                    assert_eq!(state, ReplicaState::Closed);
                    assert!(is_readable(&world), "seed {seed}");
                    harmless += 1;
                }
            }
            assert_eq!(world.store().usage()[0].failed, None, "the volume must stay in use");
        }
        assert!(found > 10 && harmless > 2, "{found} {harmless}");
    }

    #[test]
    fn a_restart_goes_on_where_the_scan_was() {
        let mut world = filled(1);
        world.put(block(2, 1), &content(block(2, 1), 100)).unwrap();
        world.close(2, 1).unwrap();
        let scanner = |world: &World| {
            let shared = world.store().shared().clone();
            let volume = shared.volumes().next().unwrap().clone();
            Scanner::new(shared, volume)
        };
        world.clock.advance(SAVE_EVERY.as_millis() as u64);
        let are_at = |scanner: &Scanner, done| scanner.rounds.iter().all(|round| round.turn.done == done);
        let mut first = scanner(&world);
        assert!(first.step().unwrap() && first.step().unwrap());
        assert!(are_at(&first, 1), "the two scans take turns");
        drop(first);
        world.restart();
        let mut second = scanner(&world);
        assert!(are_at(&second, 1));
        assert!(second.step().unwrap() && second.step().unwrap());
        assert!(are_at(&second, 2));
    }

    /// Runs a full pass of the metadata scan only. Returns the replica's state.
    fn scan_metadata(world: &mut World) -> ReplicaState {
        let shared = world.store().shared().clone();
        let volume = shared.volumes().next().unwrap().clone();
        world.clock.advance(shared.options.metadata_scan_interval_ms);
        let mut scanner = Scanner::new(shared.clone(), volume.clone());
        let round = scanner.rounds.iter_mut().find(|round| round.depth == Depth::Header).unwrap();
        while round.step(&shared, &volume, &mut scanner.pace).unwrap() {}
        world.settle();
        world.report(1).unwrap().state
    }

    #[test]
    fn what_the_index_says_wrongly_of_a_block_is_made_anew_from_its_records() {
        let whole = |change: fn(&mut BlockRow)| (12, change);
        let wrong: [(u32, fn(&mut BlockRow)); 6] = [
            whole(|row| row.length -= 1),
            whole(|row| row.crc ^= 1),
            whole(|row| row.body = Body::Whole(Place { segment: 1, position: 32 })),
            whole(|row| row.body = Body::Whole(Place { segment: 77, position: 32 })),
            (25, |row| row.length += 1),
            (25, |row| row.crc ^= 1),
        ];
        for (local, change) in wrong {
            let mut world = filled(1);
            let before = world.rows();
            let key = block_key(block(1, local)).to_vec();
            let mut row = BlockRow::decode(&before[&(BLOCKS.0, key.clone())]).unwrap();
            change(&mut row);
            let mut batch = Batch::new();
            batch.put(BLOCKS, key, row.encode());
            world.indexes[0].write(&batch).unwrap();
            assert_eq!(scan_metadata(&mut world), ReplicaState::Closed, "{local}: {row:?}");
            assert_eq!(world.rows(), before, "{local}: {row:?}");
        }
        // Delete the index row for the second of two chunks.
        let mut world = filled(1);
        let before = world.rows();
        let mut batch = Batch::new();
        batch.delete(PIECES, piece_key(block(1, 25), 1 << 16).to_vec());
        world.indexes[0].write(&batch).unwrap();
        assert_eq!(scan_metadata(&mut world), ReplicaState::Closed);
        assert_eq!(world.rows(), before);
    }

    #[test]
    fn a_replica_of_which_the_index_forgot_a_block_is_replaced() {
        let mut world = filled(1);
        assert_eq!(scan_metadata(&mut world), ReplicaState::Closed);
        let mut batch = Batch::new();
        batch.delete(BLOCKS, block_key(block(1, 12)).to_vec());
        world.indexes[0].write(&batch).unwrap();
        assert_eq!(scan_metadata(&mut world), ReplicaState::Unhealthy);
    }

    #[test]
    fn a_manifest_that_rots_is_written_again() {
        for is_gone in [false, true] {
            let mut world = filled(1);
            let path = World::volume_path(0).join("containers/0000000001/replica");
            match is_gone {
                false => world.disk.corrupt(&path, 20, 1),
                true => world.disk.remove_file(&path).unwrap(),
            }
            assert_eq!(scan_metadata(&mut world), ReplicaState::Closed);
            world.restart();
            assert_eq!(world.report(1).unwrap().state, ReplicaState::Closed);
            assert!(is_readable(&world));
        }
    }
}
