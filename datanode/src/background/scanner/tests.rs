//! Tests the scanner on an in-memory disk.

use ozone_common::env::{Disk, Rng, SeededRng};
use ozone_kvstore::{Batch, Store as _};

use super::pass::SAVE_INTERVAL;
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
    (1..=24).filter(|local| !(3..11).contains(local)).all(is_readable) && fixture.read(block(1, 25), 1, 2 << 16).is_ok()
}

#[test]
fn an_hdd_is_scanned_slowly_after_its_start_and_after_each_transfer() {
    let mut fixture = populated_fixture(1);
    fixture.media = Some(ozone_common::media::Media::Hdd);
    fixture.restart();
    let shared = fixture.store().shared().clone();
    let volume = shared.volumes().next().unwrap();
    let mut throttle = Scanner::new(shared.clone(), volume.clone()).throttle;
    throttle.bandwidth.store(1000, Ordering::Relaxed);
    throttle.busy_slowdown.store(2, Ordering::Relaxed);
    let mut pause_ms = |elapsed: Duration| {
        fixture.clock.advance(elapsed.as_millis() as u64);
        throttle.pause(&shared, &volume, 12);
        std::mem::take(&mut throttle.paused).as_millis()
    };
    assert_eq!([Duration::ZERO, BUSY_TTL / 2, BUSY_TTL / 2].map(&mut pause_ms), [24, 24, 12]);
    assert!(is_readable(&fixture));
    assert_eq!([Duration::ZERO, BUSY_TTL].map(&mut pause_ms), [24, 12]);
}

#[test]
fn blocks_that_are_deleted_or_moved_during_a_scan_are_not_suspected() {
    let mut fixture = populated_fixture(1);
    let shared = fixture.store().shared().clone();
    let volume = shared.volumes().next().unwrap().clone();
    let replica = shared.get(block(1, 1).container()).unwrap();
    let source = RecordReader { volume: &volume, replica: &replica };
    let segments = fixture.segments();
    let mut has_deleted = false;
    let mut delete_most = |_| {
        if !std::mem::replace(&mut has_deleted, true) {
            fixture.delete(1, 13, 13, 2).unwrap();
            fixture.clock.advance(shared.options.scan_interval_ms);
            fixture.run_until_idle();
        }
        false
    };
    let mut suspects = Vec::new();
    let mut verifier = Verifier::new(VerifyDepth::Header);
    assert!(verifier.verify_replica(&source, &source, &mut delete_most, |block, _| suspects.push(block)).unwrap());
    assert_ne!(fixture.segments(), segments, "a compaction has moved the remaining blocks");
    assert_eq!(suspects, []);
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
    assert!(
        [&scanner.metadata, &scanner.data]
            .iter()
            .all(|scan| scan.pass.progress.started_ms >= due_ms && scan.pass.progress.last_scanned >= 1)
    );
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
    let are_at = |scanner: &Scanner, container| {
        [&scanner.metadata, &scanner.data].iter().all(|scan| scan.pass.progress.last_scanned == container)
    };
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
    let mut scanner = Scanner::new(shared, volume);
    while scanner.step_metadata().unwrap() {}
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

fn new_scanner(fixture: &Fixture) -> Scanner {
    let shared = fixture.store().shared().clone();
    let volume = shared.volumes().next().unwrap();
    Scanner::new(shared, volume)
}

/// Flips a bit in the payload of the first block of a container that has one segment.
fn corrupt_first_block(fixture: &Fixture, container: u64) {
    fixture.disk.corrupt(&Fixture::volume_path(0).join(format!("containers/{container:010x}/00000001.small")), 200, 1);
}

#[test]
fn finds_corruption_in_an_open_replica() {
    let mut fixture = Fixture::new(1);
    fixture.put(block(1, 1), &content(block(1, 1), 1000)).unwrap();
    let mut unfinished = fixture.open_block(block(1, 2), 1).unwrap();
    fixture.append(&mut unfinished, 0, content(block(1, 2), 1 << 16)).unwrap();
    assert_eq!(scan_all(&mut fixture), ReplicaState::Open);
    corrupt_first_block(&fixture, 1);
    assert_eq!(scan_all(&mut fixture), ReplicaState::Unhealthy);
}

#[test]
fn scans_a_replica_that_closes_between_two_passes() {
    let mut fixture = populated_fixture(1);
    let mut scanner = new_scanner(&fixture);
    while scanner.step().unwrap() {}
    fixture.put(block(2, 1), &content(block(2, 1), 1000)).unwrap();
    corrupt_first_block(&fixture, 2);
    fixture.close(2, 1).unwrap();
    while scanner.step().unwrap() {}
    fixture.run_until_idle();
    assert_eq!(fixture.report(2).unwrap().state, ReplicaState::Unhealthy);
}

#[test]
fn reports_a_late_pass_until_a_pass_is_on_time() {
    let mut fixture = populated_fixture(1);
    fixture.put(block(2, 1), &content(block(2, 1), 100)).unwrap();
    let mut scanner = new_scanner(&fixture);
    let is_behind = || fixture.store().usage()[0].scan.is_behind;
    assert!(scanner.step_data().unwrap() && !is_behind());
    fixture.clock.advance(2 * scanner.shared.options.scan_interval_ms);
    assert!(scanner.step_data().unwrap() && is_behind());
    while scanner.step().unwrap() {}
    assert!(!is_behind());
}

/// Returns a fixture with three closed replicas, and a scanner whose metadata scan has completed a pass.
fn fixture_with_three_replicas() -> (Fixture, Scanner) {
    let mut fixture = Fixture::new(1);
    for container in 1..=3 {
        fixture.put(block(container, 1), &content(block(container, 1), 1000)).unwrap();
        fixture.close(container, 1).unwrap();
    }
    let mut scanner = new_scanner(&fixture);
    while scanner.step_metadata().unwrap() {}
    (fixture, scanner)
}

/// Runs a pass of the metadata scan that may read `header_bytes`. Returns which containers are quarantined.
fn run_metadata_pass(fixture: &mut Fixture, scanner: &mut Scanner, header_bytes: u64) -> [bool; 3] {
    fixture.clock.advance(scanner.shared.options.metadata_scan_interval_ms);
    assert!(scanner.step_metadata().unwrap(), "the pass begins");
    scanner.header_bytes_left = header_bytes;
    while scanner.step_metadata().unwrap() {}
    fixture.run_until_idle();
    [1, 2, 3].map(|container| fixture.report(container).unwrap().state == ReplicaState::Unhealthy)
}

#[test]
fn metadata_passes_take_turns_with_the_headers_of_a_large_volume() {
    let (mut fixture, mut scanner) = fixture_with_three_replicas();
    fixture.segments().iter().for_each(|segment| fixture.disk.corrupt(segment, 40, 1));
    for expected in [[true, false, false], [true, true, false], [true; 3]] {
        assert_eq!(run_metadata_pass(&mut fixture, &mut scanner, 1), expected);
    }
}

#[test]
fn every_metadata_pass_finds_a_missing_segment() {
    let (mut fixture, _) = fixture_with_three_replicas();
    fixture.restart();
    let mut scanner = new_scanner(&fixture);
    fixture.disk.remove_file(&fixture.segments()[2]).unwrap();
    assert_eq!(run_metadata_pass(&mut fixture, &mut scanner, 0), [false, false, true]);
}

#[test]
fn a_metadata_pass_seeks_about_once_per_second_of_its_interval_on_an_hdd() {
    let reads = |media, interval_ms| header_budget(media, interval_ms) / HEADER_READ_BYTES as u64;
    assert_eq!([reads(Media::Hdd, 10_800_000), reads(Media::Ssd, 10_800_000)], [10_800, 216_000]);
    assert_eq!(reads(Media::Hdd, 1000), HEADER_READS_MIN);
}
