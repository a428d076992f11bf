//! Tests that crashes and index corruption lose neither acknowledged seals nor the disk volume.

use ozone_common::ErrorCode;
use ozone_kvstore::{Batch, Store as _, Table};

use super::fixture::{Fixture, block, container, content, error_code};
use crate::format::row::{BLOCKS, CHUNKS, COUNTS, SEGMENTS, TOMBSTONES, block_key, container_key};
use crate::store::ReplicaState;

const CHUNK: usize = 1 << 20;

/// The pages beyond the sealed length are freed before the index row with that length is durable.
#[test]
fn truncating_seal_survives_loss_of_index() {
    for seed in 0..40 {
        let mut fixture = Fixture::new(seed);
        let data = content(block(1, 1), 3 * CHUNK);
        let mut writer = fixture.open_block(block(1, 1), 1).unwrap();
        for at in (0..data.len()).step_by(CHUNK) {
            fixture.append(&mut writer, at, data.slice(at..at + CHUNK)).unwrap();
        }
        drop(writer);
        let length = CHUNK - (seed as usize % 3) * 5000;
        assert_eq!(fixture.seal(block(1, 1), 2, Some(length as u64)).unwrap(), length as u64);
        fixture.run_until_idle();
        let bulk = fixture.segments().into_iter().find(|path| path.extension().unwrap() == "bulk").unwrap();
        let zeros = fixture.file(&bulk).iter().filter(|byte| **byte == 0).count();
        assert!(zeros > CHUNK, "the truncated pages must be freed");
        match seed % 3 {
            0 => fixture.lose_index(),
            1 => fixture.kill(),
            _ => fixture.crash(),
        }
        assert_eq!(fixture.read(block(1, 1), 2, length).unwrap(), data[..length], "{seed}");
        assert_eq!(error_code(fixture.read(block(1, 1), 2, length + 1)), ErrorCode::BlockNotFound);
        fixture.check_totals();
    }
}

/// Returns a fixture with a closed and an unclosed replica, whose blocks fill every index table.
fn populated_fixture() -> Fixture {
    let mut fixture = Fixture::new(1);
    for local in 1..=9 {
        fixture.put(block(1, local), &content(block(1, local), 1 + 997 * local as usize)).unwrap();
    }
    let mut writer = fixture.open_block(block(1, 10), 1).unwrap();
    fixture.append(&mut writer, 0, content(block(1, 10), CHUNK)).unwrap();
    fixture.finish(writer, CHUNK).unwrap();
    fixture.delete(1, 3, 2, 1).unwrap();
    fixture.close(1, 1).unwrap();
    fixture.put(block(2, 1), &content(block(2, 1), 5000)).unwrap();
    restart_and_drain(&mut fixture);
    fixture
}

/// Restarts the store and runs all pending background work.
fn restart_and_drain(fixture: &mut Fixture) {
    fixture.restart();
    fixture.run_until_idle();
}

/// Reads every block that was not deleted. Returns whether all reads succeeded.
fn read_all(fixture: &Fixture) -> bool {
    let mut reads = (1..=10).filter(|local| ![3, 4].contains(local)).map(|local| {
        let length = if local == 10 { CHUNK } else { 1 + 997 * local as usize };
        fixture.read(block(1, local), 1, length)
    });
    // Run all reads, even after one has failed.
    reads.by_ref().filter(Result::is_err).count() == 0
}

/// Returns the key of one row to corrupt in each table that is read while a disk volume is opened or used.
fn rows_to_corrupt() -> [(Table, Vec<u8>); 5] {
    let segment_key = [&container_key(container(1))[..], &1_u32.to_be_bytes()].concat();
    let chunk_key = [&block_key(block(1, 10))[..], &0_u32.to_be_bytes()].concat();
    [
        (BLOCKS, block_key(block(1, 2)).to_vec()),
        (CHUNKS, chunk_key),
        (TOMBSTONES, block_key(block(1, 3)).to_vec()),
        (SEGMENTS, segment_key),
        (COUNTS, container_key(container(1)).to_vec()),
    ]
}

/// Runs the reads and deletes that access the index of a volume in use. Returns whether all succeeded.
fn exercise_index(fixture: &mut Fixture) -> bool {
    read_all(fixture) & fixture.delete(1, 3, 1, 1).is_ok()
}

fn corrupt_row(fixture: &Fixture, (table, key): &(Table, Vec<u8>)) {
    let mut batch = Batch::new();
    batch.put(*table, key.clone(), &b"?"[..]);
    fixture.indexes[0].write(&batch).unwrap();
    fixture.indexes[0].flush().unwrap();
}

#[test]
fn restart_rebuilds_corrupt_index() {
    for row in rows_to_corrupt() {
        let mut fixture = populated_fixture();
        let before = fixture.rows();
        corrupt_row(&fixture, &row);
        let is_detected = !exercise_index(&mut fixture);
        fixture.run_until_idle();
        assert_eq!(fixture.store().usage()[0].failed.is_some(), is_detected, "{}", row.0.0);
        for start in 0..2 {
            restart_and_drain(&mut fixture);
            assert_eq!(fixture.store().usage()[0].failed, None, "{}", row.0.0);
            assert_eq!(fixture.rows(), before, "{}, start {start}", row.0.0);
        }
        assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed);
    }
}

#[test]
fn index_rebuild_survives_crash_at_any_point() {
    // One row that is read while the disk volume is in use, and one that only startup reads.
    for row in rows_to_corrupt().into_iter().step_by(3) {
        for crash_after in 0.. {
            let mut fixture = populated_fixture();
            let before = fixture.rows();
            corrupt_row(&fixture, &row);
            // Alternate between finding the corruption during use and at startup.
            if crash_after % 2 == 0 {
                exercise_index(&mut fixture);
            }
            fixture.disk.faults.stop_after(crash_after);
            fixture.run_until_idle();
            fixture.drop_store();
            let outcome = fixture.try_open();
            let ran_to_end = !fixture.disk.faults.has_stopped();
            assert!(outcome.is_ok() || !ran_to_end, "{}: {outcome:?}", row.0.0);
            if crash_after % 3 == 0 {
                fixture.crash()
            } else {
                fixture.kill()
            }
            assert_eq!(fixture.store().usage()[0].failed, None, "{}, {crash_after}", row.0.0);
            exercise_index(&mut fixture);
            fixture.run_until_idle();
            restart_and_drain(&mut fixture);
            assert!(read_all(&fixture), "{}, {crash_after}", row.0.0);
            assert_eq!(fixture.rows(), before, "{}, {crash_after}", row.0.0);
            if ran_to_end {
                break;
            }
        }
    }
}
