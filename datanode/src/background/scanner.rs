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

use crate::disk_error::is_transient;
use crate::format::manifest::Corruption;
use crate::replica::registry::Shared;
use crate::replica_state::{Phase, Removal, Replica};
use crate::segment::read::RecordReader;
use crate::segment::verify::{Verifier, VerifyDepth};
use crate::throttle::BandwidthLimiter;
use crate::volume::DiskVolume;

/// Interval between checks for work while the scanner is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between saves of a scan's progress. A restart repeats the work done since the last save.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of the current pass over the volume.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Progress {
    started_ms: u64,
    /// ID of the last container that was scanned.
    last_scanned: u64,
}

impl Progress {
    /// Loads the saved progress. Starts from the beginning if the file is missing or invalid.
    fn load(volume: &DiskVolume, file: &str) -> Self {
        let bytes = volume.disk.read(&volume.path.join(file)).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let mut numbers = text.split_whitespace().map_while(|number| number.parse().ok());
        match (numbers.next(), numbers.next()) {
            (Some(started_ms), Some(last_scanned)) => Self { started_ms, last_scanned },
            _ => Self::default(),
        }
    }

    fn save(self, volume: &DiskVolume, file: &str) {
        let text = format!("{} {}\n", self.started_ms, self.last_scanned);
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
struct Scan {
    depth: VerifyDepth,
    file: &'static str,
    interval_ms: u64,
    checker: Verifier,
    progress: Progress,
    saved_at: Duration,
    /// The highest container ID when this pass started or resumed. Later containers are scanned as they close, but do
    /// not delay the next pass once it is due.
    pass_end: u64,
    /// Bytes read while the other scan also had work. If the disk was slower than the bandwidth limit, the bytes that
    /// the limit allowed in that time.
    cost_bytes: u64,
}

/// Runs the metadata scan and the data scan of one disk volume.
pub(crate) struct Scanner {
    shared: Arc<Shared>,
    volume: Arc<DiskVolume>,
    scans: [Scan; 2],
    limiter: BandwidthLimiter,
}

impl Scanner {
    pub(crate) fn new(shared: Arc<Shared>, volume: Arc<DiskVolume>) -> Self {
        let options = &shared.options;
        let new_scan = |depth, file, interval_ms| Scan {
            depth,
            file,
            interval_ms,
            checker: Verifier::new(depth),
            progress: Progress::load(&volume, file),
            saved_at: Duration::ZERO,
            pass_end: highest_container_id(&shared),
            cost_bytes: 0,
        };
        let metadata = new_scan(VerifyDepth::Header, "scanned-metadata", options.metadata_scan_interval_ms);
        let scans = [metadata, new_scan(VerifyDepth::All, "scanned", options.scan_interval_ms)];
        let limiter = BandwidthLimiter::new(options.scan_bandwidth);
        Self { shared, volume, scans, limiter }
    }

    /// Runs until the store stops or the volume fails.
    pub(crate) fn run(mut self) {
        loop {
            let pause = match self.step() {
                Ok(true) => Duration::ZERO,
                Ok(false) => IDLE_INTERVAL,
                Err(error) => {
                    self.shared.handle_disk_error(&self.volume, &error);
                    IDLE_INTERVAL
                }
            };
            if self.shared.sleep_or_stop(pause) || self.volume.is_out_of_use() {
                return;
            }
        }
    }

    /// Scans the next replica. Returns `false` if there is nothing to do for now.
    pub(crate) fn step(&mut self) -> Result<bool, Error> {
        let Self { shared, volume, scans, limiter } = self;
        scans.sort_by_key(|scan| scan.cost_bytes);
        for index in 0..scans.len() {
            if scans[index].step(shared, volume, limiter)? {
                return Ok(true);
            }
            // An idle scan earns no credit for later.
            scans.iter_mut().for_each(|scan| scan.cost_bytes = 0);
        }
        Ok(false)
    }
}

/// Returns the highest container ID on this datanode.
fn highest_container_id(shared: &Shared) -> u64 {
    shared.all_replicas().iter().map(|replica| replica.id.get()).max().unwrap_or(0)
}

impl Scan {
    fn step(&mut self, shared: &Shared, volume: &DiskVolume, limiter: &mut BandwidthLimiter) -> Result<bool, Error> {
        let is_next = |replica: &Arc<Replica>| {
            let state = replica.state.lock();
            let closed =
                state.phase == Phase::Closed && state.removal == Removal::NotRequested && state.corruption.is_none();
            closed && replica.volume == volume.number && replica.id.get() > self.progress.last_scanned
        };
        let now_ms = shared.clock.now_ms();
        // A pass that a wrong clock dated in the future must not postpone the next one.
        let is_due = now_ms.abs_diff(self.progress.started_ms) >= self.interval_ms;
        let next = match shared
            .all_replicas()
            .into_iter()
            .find(is_next)
            .filter(|next| !is_due || next.id.get() <= self.pass_end)
        {
            Some(replica) => {
                let (started, before) = (shared.clock.boot(), self.cost_bytes);
                let is_complete = self.scan_replica(shared, volume, limiter, &replica)?;
                // Headers are few bytes but many seeks. Counting only bytes would give the metadata scan all the time.
                let seconds = shared.clock.boot().saturating_sub(started).as_secs_f64();
                self.cost_bytes =
                    self.cost_bytes.max(before.saturating_add((seconds * shared.options.scan_bandwidth as f64) as u64));
                is_complete.then_some(replica.id.get())
            }
            None if is_due => {
                (self.progress.started_ms, self.pass_end) = (now_ms, highest_container_id(shared));
                Some(0)
            }
            None => None,
        };
        if let Some(last_scanned) = next {
            self.progress.last_scanned = last_scanned;
            let now = shared.clock.boot();
            if last_scanned == 0 || now.saturating_sub(self.saved_at) >= SAVE_INTERVAL {
                self.progress.save(volume, self.file);
                self.saved_at = now;
            }
        }
        Ok(next.is_some())
    }

    /// Scans one replica. Returns `false` if the store or the volume stopped before the end.
    fn scan_replica(
        &mut self,
        shared: &Shared,
        volume: &DiskVolume,
        limiter: &mut BandwidthLimiter,
        replica: &Replica,
    ) -> Result<bool, Error> {
        let counts = volume.index.try_read_consistent(|| replica.totals.lock().counts);
        let source = RecordReader { volume, replica };
        let cost_bytes = &mut self.cost_bytes;
        let mut throttle = |bytes| {
            *cost_bytes = cost_bytes.saturating_add(bytes);
            metrics::counter!("ozone_datanode_scanned_bytes_total").increment(bytes);
            volume.is_out_of_use() || limiter.pause_after(bytes).is_some_and(|pause| shared.sleep_or_stop(pause))
        };
        let mut is_intact = true;
        let is_complete = self.checker.verify_replica(&source, &source, &mut throttle, |block, offset| {
            is_intact = false;
            // A read error is expected if the replica was removed during the scan.
            if shared.is_current(replica) {
                shared.schedule_verification(block, offset);
            }
        })?;
        if is_complete && self.depth == VerifyDepth::Header {
            match shared.check_manifest(volume, replica) {
                // The next pass retries.
                Err(error) if is_transient(&error) => {}
                checked => checked?,
            }
            // If the replica did not change during the scan and no update is in progress, the scan must have seen every
            // block.
            let current = replica.totals.lock().counts;
            let is_unchanged = is_intact && counts == Some(current) && shared.is_current(replica);
            if is_unchanged && self.checker.verified != (current.blocks, current.used) {
                let (blocks, bytes) = self.checker.verified;
                let reason = format!(
                    "the index lists {blocks} blocks of {bytes} bytes; expected {} of {}",
                    current.blocks, current.used
                );
                shared.quarantine(volume, replica, Corruption::in_index(reason));
            }
        }
        Ok(is_complete)
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{Disk, Rng, SeededRng};
    use ozone_kvstore::{Batch, Store as _};

    use super::*;
    use crate::format::row::{BLOCKS, BlockLayout, BlockRow, CHUNKS, RecordLocation, block_key, chunk_key};
    use crate::store::ReplicaState;
    use crate::store::tests::fixture::{Fixture, block, content};

    const LENGTHS: [usize; 5] = [1, 300, 5_000, 20_000, 40_000];

    /// Returns a fixture with a closed replica that has blocks of all sizes, some of them deleted.
    fn populated_fixture(seed: u64) -> Fixture {
        let mut fixture = Fixture::new(seed);
        for local in 1..=24 {
            let block = block(1, local);
            fixture.put(block, &content(block, LENGTHS[local as usize % LENGTHS.len()])).unwrap();
        }
        let mut writer = fixture.open_block(block(1, 25), 1).unwrap();
        for part in 0..2 {
            fixture.append(&mut writer, part << 16, content(block(1, 25), 1 << 16)).unwrap();
        }
        fixture.finish(writer, 2 << 16).unwrap();
        fixture.delete(1, 3, 8, 1).unwrap();
        fixture.close(1, 1).unwrap();
        fixture.run_until_idle();
        fixture
    }

    /// Runs a full pass of both scans and verifies the suspect blocks. Returns the replica's state.
    fn scan_all(fixture: &mut Fixture) -> ReplicaState {
        let shared = fixture.store().shared().clone();
        let volume = shared.volumes().next().unwrap().clone();
        fixture.clock.advance(shared.options.scan_interval_ms);
        let mut scanner = Scanner::new(shared, volume);
        while scanner.step().unwrap() {}
        drop(scanner);
        fixture.run_until_idle();
        fixture.report(1).unwrap().state
    }

    fn is_readable(fixture: &Fixture) -> bool {
        let is_readable = |local: u32| {
            let length = LENGTHS[local as usize % LENGTHS.len()];
            fixture.read(block(1, local), 1, length).is_ok()
        };
        (1..=24).filter(|local| !(3..11).contains(local)).all(is_readable)
            && fixture.read(block(1, 25), 1, 2 << 16).is_ok()
    }

    #[test]
    fn rescans_old_replicas_while_new_ones_keep_closing() {
        let mut fixture = populated_fixture(1);
        let shared = fixture.store().shared().clone();
        let mut scanner = Scanner::new(shared.clone(), shared.volumes().next().unwrap().clone());
        while scanner.step().unwrap() {}
        fixture.clock.advance(shared.options.scan_interval_ms);
        let due_ms = shared.clock.now_ms();
        for container in 2..30 {
            fixture.put(block(container, 1), &content(block(container, 1), 100)).unwrap();
            fixture.close(container, 1).unwrap();
            fixture.run_until_idle();
            scanner.step().unwrap();
        }
        assert!(scanner.scans.iter().all(|scan| scan.progress.started_ms >= due_ms && scan.progress.last_scanned >= 1));
    }

    #[test]
    fn detects_any_corrupt_byte_or_lost_sector_that_affects_reads() {
        let (mut found, mut harmless) = (0, 0);
        for seed in 0..40 {
            let rng = SeededRng::new(seed);
            let mut fixture = populated_fixture(seed);
            assert_eq!(scan_all(&mut fixture), ReplicaState::Closed, "nothing is corrupt yet");
            let files = fixture.segments();
            let file = &files[rng.below(files.len() as u64) as usize];
            let length = fixture.disk.open(file, false).unwrap().len().unwrap();
            match rng.below(2) {
                0 => fixture.disk.corrupt(file, rng.below(length), 1 << rng.below(8)),
                _ => fixture.disk.lose_sector(file, rng.below(length)),
            }
            match scan_all(&mut fixture) {
                ReplicaState::Unhealthy => found += 1,
                state => {
                    assert_eq!(state, ReplicaState::Closed);
                    assert!(is_readable(&fixture), "seed {seed}");
                    harmless += 1;
                }
            }
            assert_eq!(fixture.store().usage()[0].failed, None, "the volume must stay in use");
        }
        assert!(found > 10 && harmless > 2, "{found} {harmless}");
    }

    #[test]
    fn resumes_scan_after_restart() {
        let mut fixture = populated_fixture(1);
        fixture.put(block(2, 1), &content(block(2, 1), 100)).unwrap();
        fixture.close(2, 1).unwrap();
        let scanner = |fixture: &Fixture| {
            let shared = fixture.store().shared().clone();
            let volume = shared.volumes().next().unwrap().clone();
            Scanner::new(shared, volume)
        };
        fixture.clock.advance(SAVE_INTERVAL.as_millis() as u64);
        let are_at =
            |scanner: &Scanner, container| scanner.scans.iter().all(|scan| scan.progress.last_scanned == container);
        let mut first = scanner(&fixture);
        assert!(first.step().unwrap() && first.step().unwrap());
        assert!(are_at(&first, 1), "the two scans take turns");
        drop(first);
        fixture.restart();
        let mut second = scanner(&fixture);
        assert!(are_at(&second, 1));
        assert!(second.step().unwrap() && second.step().unwrap());
        assert!(are_at(&second, 2));
    }

    /// Runs a full pass of the metadata scan only. Returns the replica's state.
    fn scan_metadata(fixture: &mut Fixture) -> ReplicaState {
        let shared = fixture.store().shared().clone();
        let volume = shared.volumes().next().unwrap().clone();
        fixture.clock.advance(shared.options.metadata_scan_interval_ms);
        let mut scanner = Scanner::new(shared.clone(), volume.clone());
        let scan = scanner.scans.iter_mut().find(|scan| scan.depth == VerifyDepth::Header).unwrap();
        while scan.step(&shared, &volume, &mut scanner.limiter).unwrap() {}
        fixture.run_until_idle();
        fixture.report(1).unwrap().state
    }

    #[test]
    fn rebuilds_corrupt_index_rows_from_records() {
        let whole = |change: fn(&mut BlockRow)| (12, change);
        let corruptions: [(u32, fn(&mut BlockRow)); 6] = [
            whole(|row| row.length -= 1),
            whole(|row| row.crc ^= 1),
            whole(|row| row.layout = BlockLayout::Whole(RecordLocation { segment: 1, position: 32 })),
            whole(|row| row.layout = BlockLayout::Whole(RecordLocation { segment: 77, position: 32 })),
            (25, |row| row.length += 1),
            (25, |row| row.crc ^= 1),
        ];
        for (local, change) in corruptions {
            let mut fixture = populated_fixture(1);
            let before = fixture.rows();
            let key = block_key(block(1, local)).to_vec();
            let mut row = BlockRow::decode(&before[&(BLOCKS.0, key.clone())]).unwrap();
            change(&mut row);
            let mut batch = Batch::new();
            batch.put(BLOCKS, key, row.encode());
            fixture.indexes[0].write(&batch).unwrap();
            assert_eq!(scan_metadata(&mut fixture), ReplicaState::Closed, "{local}: {row:?}");
            assert_eq!(fixture.rows(), before, "{local}: {row:?}");
        }
        // Delete the index row for the second of two chunks.
        let mut fixture = populated_fixture(1);
        let before = fixture.rows();
        let mut batch = Batch::new();
        batch.delete(CHUNKS, chunk_key(block(1, 25), 1 << 16).to_vec());
        fixture.indexes[0].write(&batch).unwrap();
        assert_eq!(scan_metadata(&mut fixture), ReplicaState::Closed);
        assert_eq!(fixture.rows(), before);
    }

    #[test]
    fn quarantines_replica_whose_index_lost_a_block() {
        let mut fixture = populated_fixture(1);
        assert_eq!(scan_metadata(&mut fixture), ReplicaState::Closed);
        let mut batch = Batch::new();
        batch.delete(BLOCKS, block_key(block(1, 12)).to_vec());
        fixture.indexes[0].write(&batch).unwrap();
        assert_eq!(scan_metadata(&mut fixture), ReplicaState::Unhealthy);
    }

    #[test]
    fn rewrites_corrupt_or_missing_manifest() {
        for is_missing in [false, true] {
            let mut fixture = populated_fixture(1);
            let path = Fixture::volume_path(0).join("containers/0000000001/replica");
            match is_missing {
                false => fixture.disk.corrupt(&path, 20, 1),
                true => fixture.disk.remove_file(&path).unwrap(),
            }
            assert_eq!(scan_metadata(&mut fixture), ReplicaState::Closed);
            fixture.restart();
            assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed);
            assert!(is_readable(&fixture));
        }
    }
}
