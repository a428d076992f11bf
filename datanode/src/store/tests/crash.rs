//! Tests that crashes and index corruption lose neither acknowledged seals nor the disk volume.

use ozone_common::ErrorCode;
use ozone_kvstore::{Batch, Store as _, Table};

use super::fixture::{World, block, code, container, content};
use crate::format::row::{BLOCKS, COUNTS, PIECES, SEGMENTS, TOMBSTONES, block_key, container_key};
use crate::store::ReplicaState;

const CHUNK: usize = 1 << 20;

/// The pages beyond the sealed length are freed before the index row with that length is durable.
#[test]
fn a_seal_that_cut_a_block_survives_the_loss_of_the_index_that_knew_it() {
    for seed in 0..40 {
        let mut world = World::new(seed);
        let data = content(block(1, 1), 3 * CHUNK);
        let mut writer = world.open_block(block(1, 1), 1).unwrap();
        for at in (0..data.len()).step_by(CHUNK) {
            world.append(&mut writer, at, data.slice(at..at + CHUNK)).unwrap();
        }
        drop(writer);
        let length = CHUNK - (seed as usize % 3) * 5000;
        assert_eq!(world.seal(block(1, 1), 2, Some(length as u64)).unwrap(), length as u64);
        world.settle();
        let bulk = world.segments().into_iter().find(|path| path.extension().unwrap() == "bulk").unwrap();
        let zeros = world.file(&bulk).iter().filter(|byte| **byte == 0).count();
        assert!(zeros > CHUNK, "the truncated pages must be freed");
        match seed % 3 {
            0 => world.lose_index(),
            1 => world.kill(),
            _ => world.crash(),
        }
        assert_eq!(world.read(block(1, 1), 2, length).unwrap(), data[..length], "{seed}");
        assert_eq!(code(world.read(block(1, 1), 2, length + 1)), ErrorCode::BlockNotFound);
        world.check_totals();
    }
}

/// Returns a fixture with a closed and an unclosed replica, whose blocks fill every index table.
fn filled() -> World {
    let mut world = World::new(1);
    for local in 1..=9 {
        world.put(block(1, local), &content(block(1, local), 1 + 997 * local as usize)).unwrap();
    }
    let mut writer = world.open_block(block(1, 10), 1).unwrap();
    world.append(&mut writer, 0, content(block(1, 10), CHUNK)).unwrap();
    world.finish(writer, CHUNK).unwrap();
    world.delete(1, 3, 2, 1).unwrap();
    world.close(1, 1).unwrap();
    world.put(block(2, 1), &content(block(2, 1), 5000)).unwrap();
    again(&mut world);
    world
}

/// Restarts the store and runs all pending background work.
fn again(world: &mut World) {
    world.restart();
    world.settle();
}

/// Reads every block that was not deleted. Returns whether all reads succeeded.
fn read_all(world: &World) -> bool {
    let mut reads = (1..=10).filter(|local| ![3, 4].contains(local)).map(|local| {
        let length = if local == 10 { CHUNK } else { 1 + 997 * local as usize };
        world.read(block(1, local), 1, length)
    });
    // Run all reads, even after one has failed.
    reads.by_ref().filter(Result::is_err).count() == 0
}

/// Returns the key of one row to corrupt in each table that is read while a disk volume is opened or used.
fn rotten_rows() -> [(Table, Vec<u8>); 5] {
    let of_segment = [&container_key(container(1))[..], &1_u32.to_be_bytes()].concat();
    let of_piece = [&block_key(block(1, 10))[..], &0_u32.to_be_bytes()].concat();
    [
        (BLOCKS, block_key(block(1, 2)).to_vec()),
        (PIECES, of_piece),
        (TOMBSTONES, block_key(block(1, 3)).to_vec()),
        (SEGMENTS, of_segment),
        (COUNTS, container_key(container(1)).to_vec()),
    ]
}

/// Runs the reads and deletes that access the index of a volume in use. Returns whether all succeeded.
fn use_all(world: &mut World) -> bool {
    read_all(world) & world.delete(1, 3, 1, 1).is_ok()
}

fn rot(world: &World, (table, key): &(Table, Vec<u8>)) {
    let mut batch = Batch::new();
    batch.put(*table, key.clone(), &b"?"[..]);
    world.indexes[0].write(&batch).unwrap();
    world.indexes[0].flush().unwrap();
}

#[test]
fn an_index_that_rots_costs_no_more_than_a_restart() {
    for row in rotten_rows() {
        let mut world = filled();
        let before = world.rows();
        rot(&world, &row);
        let is_met = !use_all(&mut world);
        world.settle();
        assert_eq!(world.store().usage()[0].failed.is_some(), is_met, "{}", row.0.0);
        for start in 0..2 {
            again(&mut world);
            assert_eq!(world.store().usage()[0].failed, None, "{}", row.0.0);
            assert_eq!(world.rows(), before, "{}, start {start}", row.0.0);
        }
        assert_eq!(world.report(1).unwrap().state, ReplicaState::Closed);
    }
}

#[test]
fn a_disk_whose_rotten_index_is_made_anew_comes_back_whatever_a_crash_interrupts() {
    // One row that is read while the disk volume is in use, and one that only startup reads.
    for row in rotten_rows().into_iter().step_by(3) {
        for effects in 0.. {
            let mut world = filled();
            let before = world.rows();
            rot(&world, &row);
            // Alternate between finding the corruption during use and at startup.
            if effects % 2 == 0 {
                use_all(&mut world);
            }
            world.disk.faults.stop_after(effects);
            world.settle();
            world.drop_store();
            let outcome = world.try_open();
            let is_whole = !world.disk.faults.has_stopped();
            assert!(outcome.is_ok() || !is_whole, "{}: {outcome:?}", row.0.0);
            if effects % 3 == 0 {
                world.crash()
            } else {
                world.kill()
            }
            assert_eq!(world.store().usage()[0].failed, None, "{}, {effects}", row.0.0);
            use_all(&mut world);
            world.settle();
            again(&mut world);
            assert!(read_all(&world), "{}, {effects}", row.0.0);
            assert_eq!(world.rows(), before, "{}, {effects}", row.0.0);
            if is_whole {
                break;
            }
        }
    }
}
