//! Tests of the store on a full disk. No data is lost, reads and deletes keep working, and writes resume once space is
//! free.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::env::Disk;
use ozone_common::id::BlockId;
use ozone_common::reserve::SLICES;

use super::fixture::{Answer, World, answer, block, code, container, content, outcome};
use crate::background::watchdog;
use crate::replica::segment_writer::Lane;
use crate::store::{Durability, NewReplica, Options, ReplicaState};

const WINDOW: usize = 16 << 10;

#[test]
fn a_full_disk_refuses_and_leaves_no_trace() {
    let mut world = World::new(1);
    let data = content(block(1, 1), 5000);
    world.put(block(1, 1), &data).unwrap();
    // A write that would use the reserved space is refused before anything is written.
    world.disk.faults.set_available((1 << 20) + 4000);
    world.background();
    assert_eq!(code(world.put(block(1, 2), &data)), ErrorCode::DiskFull);
    world.disk.faults.set_available(1 << 30);
    world.background();
    // Another process takes the space before the store notices.
    world.disk.faults.set_available(6000);
    let answers: Vec<_> = (2..5).map(|local| world.put_later(block(1, local), 1, &data, Durability::Disk)).collect();
    while world.lanes.iter_mut().any(|lane| lane.turn()) {}
    answers.iter().for_each(|answer| assert_eq!(code(outcome(answer)), ErrorCode::DiskFull));
    world.disk.faults.clear();
    world.background();
    let rows = world.rows();
    world.put(block(1, 2), &data).unwrap();
    assert_eq!(world.read(block(1, 2), 1, 5000).unwrap(), data, "a refused write must not use up the block ID");
    assert_eq!(world.rows().len(), rows.len() + 1);
    world.crash();
    for local in [1, 2] {
        assert_eq!(world.read(block(1, local), 1, 5000).unwrap(), data);
    }
    assert_eq!(code(world.read(block(1, 3), 1, 5000)), ErrorCode::BlockNotFound);
}

#[test]
fn where_others_fill_the_disk_blocks_are_read_and_deleted() {
    let mut world = World::new(1);
    let data = content(block(1, 1), 5000);
    world.put(block(1, 1), &data).unwrap();
    world.put(block(1, 2), &data).unwrap();
    world.disk.faults.set_available(0);
    assert_eq!(code(world.delete(1, 1, 1, 1)), ErrorCode::DiskFull);
    world.clock.advance(1000);
    world.background();
    assert_eq!(code(world.put(block(1, 3), &data)), ErrorCode::DiskFull, "new blocks must not use the reserved space");
    world.delete(1, 1, 1, 1).unwrap();
    assert_eq!(code(world.read(block(1, 1), 1, 5000)), ErrorCode::BlockNotFound);
    assert_eq!(world.read(block(1, 2), 1, 5000).unwrap(), data);
    let (removed, done) = answer();
    world.store().remove(container(1), done);
    world.settle();
    outcome(&removed).unwrap();
    assert_eq!(world.store().usage()[0].failed, None);
}

/// Returns a killed store with three replicas, each with an active small and an active bulk segment. Also returns the
/// blocks that were written.
fn killed() -> (World, Vec<(BlockId, Bytes)>) {
    let mut world = World::new(1);
    let lengths = (1..=3).flat_map(|id| [(block(id, 1), 5000), (block(id, 2), 200_000)]);
    let blocks: Vec<_> = lengths.map(|(block, length)| (block, content(block, length))).collect();
    blocks.iter().for_each(|(block, data)| world.put(*block, data).unwrap());
    world.drop_store();
    world.crash_indexes();
    (world, blocks)
}

fn are_served(world: &World, blocks: &[(BlockId, Bytes)]) {
    for (block, data) in blocks {
        assert_eq!(world.read(*block, 1, data.len()).unwrap(), *data);
    }
    world.check_totals();
}

#[test]
fn a_disk_that_fills_up_at_any_moment_of_a_start_is_served() {
    for writes in 0.. {
        let (mut world, blocks) = killed();
        world.disk.faults.fill_after(writes);
        world.open();
        are_served(&world, &blocks);
        if world.store().usage()[0].available_bytes > 0 {
            assert!(writes >= 6, "recovery must end all six segments");
            break;
        }
    }
}

#[test]
fn a_start_that_is_begun_anew_forgets_no_damage() {
    for (is_gone, writes) in [false, true].into_iter().flat_map(|is_gone| (0..4).map(move |writes| (is_gone, writes))) {
        let mut world = World::new(1);
        world.put(block(1, 1), &content(block(1, 1), 5000)).unwrap();
        world.restart();
        world.drop_store();
        let segment = &world.segments()[0];
        match is_gone {
            true => world.disk.remove_file(segment).unwrap(),
            false => world.disk.open(segment, false).unwrap().set_len(1000).unwrap(),
        }
        world.disk.faults.fill_after(writes);
        world.open();
        world.disk.faults.clear();
        world.settle();
        assert_eq!(world.report(1).unwrap().state, ReplicaState::Unhealthy, "{is_gone} {writes}");
    }
}

#[test]
fn a_start_whose_index_has_no_room_spends_the_reserve_and_does_not_wait() {
    for full in 1..=SLICES + 1 {
        let (mut world, blocks) = killed();
        *world.full_openings.lock() = full;
        if full > SLICES {
            assert_eq!(code(world.try_open()), ErrorCode::VolumeFailed);
        }
        world.open();
        are_served(&world, &blocks);
    }
}

#[test]
fn a_full_disk_takes_deletes_of_blocks_that_it_never_had() {
    let mut world = World::new(1);
    world.disk.faults.set_available(0);
    world.clock.advance(1000);
    world.background();
    world.delete(9, 1, 1, 1).unwrap();
    assert_eq!(code(world.put(block(9, 2), &content(block(9, 2), 100))), ErrorCode::DiskFull);
}

#[test]
fn a_full_disk_gets_the_space_of_deleted_blocks_back() {
    let mut world = World::new(1);
    for local in 1..=50 {
        world.put(block(1, local), &content(block(1, local), 100_000)).unwrap();
    }
    world.close(1, 1).unwrap();
    let sparse = world.segments();
    world.disk.faults.set_available(0);
    world.clock.advance(1000);
    world.background();
    // Compaction must copy the remaining blocks into the reserved space.
    world.delete(1, 1, 44, 1).unwrap();
    for _ in 0..3 {
        world.clock.advance(61_000);
        world.settle();
    }
    assert!(world.segments().iter().all(|segment| !sparse.contains(segment)), "{:?}", world.segments());
    assert_eq!(world.read(block(1, 50), 1, 100_000).unwrap(), content(block(1, 50), 100_000));
}

#[test]
fn what_a_full_disk_had_no_room_to_remove_goes_once_it_has() {
    let mut world = World::new(1);
    world.put(block(1, 1), &content(block(1, 1), 5000)).unwrap();
    world.close(1, 1).unwrap();
    // Another process also takes the reserved space, as each slice is released.
    for _ in 0..5 {
        world.disk.faults.set_available(0);
        world.clock.advance(1000);
        world.background();
    }
    // Enough space for a tombstone, but not for an index flush.
    world.disk.faults.set_available(5000);
    world.delete(1, 1, 1, 1).unwrap();
    let full = world.segments().len();
    world.disk.faults.clear();
    for _ in 0..3 {
        world.clock.advance(61_000);
        world.settle();
    }
    assert!(
        world.segments().len() < full,
        "the removal must be retried without another delete: {:?}",
        world.segments()
    );
    assert_eq!(world.store().usage()[0].failed, None);
}

#[test]
fn a_segment_for_whose_manifest_a_full_disk_had_no_room_goes_later() {
    let mut world = World::new(1);
    // Use so many members that the manifest is larger than the remaining free space.
    let members: Vec<Bytes> = (0..70_000_u128).map(|n| Bytes::from(n.to_be_bytes().to_vec())).collect();
    let (data, new) = (content(block(1, 1), 5000), NewReplica { members: &members, media: None });
    let (told, done) = answer();
    let (durability, crcs) = (Durability::Disk, ozone_common::checksum::windows(&data));
    let put = crate::store::PutSmall { block: block(1, 1), epoch: 1, new, durability, crcs };
    world.store().put_small(put, data, done);
    world.settle();
    outcome(&told).unwrap();
    world.close(1, 1).unwrap();
    world.disk.faults.set_available(1 << 20);
    for _ in 0..3 {
        world.delete(1, 1, 1, 1).unwrap();
        world.clock.advance(61_000);
        world.settle();
    }
    assert_eq!(world.segments().len(), 2, "the segment must stay while the manifest cannot be written");
    world.disk.faults.clear();
    world.clock.advance(61_000);
    world.settle();
    assert_eq!(world.segments().len(), 1, "{:?}", world.segments());
    world.restart();
    assert_eq!(world.report(1).unwrap().state, ReplicaState::Closed);
}

#[test]
fn a_replica_may_be_removed_while_the_index_of_a_full_disk_takes_nothing() {
    let mut world = World::new(1);
    let data = content(block(1, 1), 5000);
    for id in [1, 2] {
        world.put(block(id, 1), &data).unwrap();
    }
    world.close(1, 1).unwrap();
    let (removed, done) = answer();
    world.store().remove(container(1), done);
    world.background();
    while world.lanes.iter_mut().any(Lane::turn) {}
    world.indexes[0].set_full(true);
    for _ in 0..100 {
        world.clock.advance(1000);
        world.background();
    }
    outcome(&removed).unwrap();
    assert_eq!(world.report(1), None);
    assert_eq!(world.store().usage()[0].failed, None);
    assert!(
        world.store().shared().places(container(1)).is_empty(),
        "a new replica must not mix with the leftover files"
    );
    assert_eq!(world.read(block(2, 1), 1, 5000).unwrap(), data);
    world.indexes[0].set_full(false);
    world.settle();
    assert_eq!(world.segments().len(), 1, "{:?}", world.segments());
    assert_eq!(world.store().shared().places(container(1)).len(), 1);
    // The removed replica must not come back after a power failure.
    world.crash();
    assert_eq!(world.report(1), None);
    world.check_totals();
}

#[test]
fn changes_wait_for_a_full_disk_however_long_and_blocks_are_read() {
    let mut world = World::new(1);
    let data = content(block(1, 1), 5000);
    world.put(block(1, 1), &data).unwrap();
    let put = world.put_later(block(1, 2), 1, &data, Durability::Disk);
    let shared = world.store().shared().clone();
    let volume = shared.volumes().next().unwrap().clone();
    world.indexes[0].set_full(true);
    let mut lanes = std::mem::take(&mut world.lanes);
    let turns = std::thread::spawn(move || {
        while lanes.iter_mut().any(Lane::turn) {}
        lanes
    });
    while !volume.index.waits_for_space() {
        std::thread::yield_now();
    }
    for _ in 0..100 {
        world.clock.advance(1000);
        watchdog::look(&shared, shared.clock.boot());
    }
    assert_eq!(volume.failure(), None, "a full disk must not count as hung");
    assert!(put.lock().is_none());
    assert_eq!(world.read(block(1, 1), 1, 5000).unwrap(), data);
    world.indexes[0].set_full(false);
    world.lanes = turns.join().unwrap();
    outcome(&put).unwrap();
    assert_eq!(world.read(block(1, 2), 1, 5000).unwrap(), data);
}

#[test]
fn pages_that_a_full_disk_did_not_take_back_are_given_back_later() {
    let mut world = World::new(1);
    let large = content(block(1, 1), 1 << 20);
    for local in [1, 2] {
        let mut writer = world.open_block(block(1, local), 1).unwrap();
        world.append(&mut writer, 0, large.clone()).unwrap();
        world.finish(writer, large.len()).unwrap();
    }
    let delete = world.delete_later(1, 1, 1, 1);
    while world.lanes.iter_mut().any(Lane::turn) {}
    outcome(&delete).unwrap();
    let path = world.segments().into_iter().find(|path| path.extension().unwrap() == "bulk").unwrap();
    let is_punched = |world: &World| world.file(&path)[8192..1 << 20].iter().all(|byte| *byte == 0);
    world.disk.faults.set_available(0);
    world.background();
    // The second tick sees that the disk is full, and retries immediately.
    world.background();
    world.disk.faults.clear();
    world.background();
    assert!(!is_punched(&world), "punching must have failed on the full disk");
    world.clock.advance(10_000);
    world.background();
    assert!(is_punched(&world), "punching must be retried without another delete");
    assert_eq!(world.store().usage()[0].failed, None);
}

#[test]
fn a_replica_may_go_while_a_segment_of_it_waits_to() {
    let mut world = World::new(1);
    let small = content(block(1, 1), 100 << 10);
    for local in 0..100 {
        world.put(block(1, local), &small).unwrap();
    }
    world.close(1, 1).unwrap();
    world.delete(1, 10, 90, 1).unwrap();
    world.settle();
    let (removed, done) = answer();
    world.store().remove(container(1), done);
    world.settle();
    outcome(&removed).unwrap();
    world.clock.advance(60_001);
    world.settle();
    assert_eq!(world.store().usage()[0].failed, None, "the volume must stay in use");
}

/// Runs out of space at each point of a put, finish, delete and close in turn, and then frees the space again.
#[test]
fn a_disk_that_fills_up_is_no_failed_one() {
    let whole = |answer: &Answer| {
        outcome(answer).map_err(|error| assert_eq!(error.code, ErrorCode::DiskFull, "{error}")).is_ok()
    };
    for available in (0..).step_by(61) {
        let mut world = World::new(1);
        let data = content(block(1, 1), 700);
        let mut writer = world.open_block(block(1, 4), 1).unwrap();
        world.append(&mut writer, 0, content(block(1, 4), WINDOW)).unwrap();
        for local in [1, 2] {
            world.put(block(1, local), &data).unwrap();
        }
        world.disk.faults.set_available(available);
        let put = world.put_later(block(1, 3), 1, &data, Durability::Disk);
        let (finish, done) = answer();
        writer.finish(WINDOW as u64, done);
        let delete = world.delete_later(1, 1, 1, 1);
        while world.lanes.iter_mut().any(Lane::turn) {}
        let (close, done) = answer();
        world.store().close_container(container(1), 1, (&[], 0), done);
        world.settle();
        let all = [&put, &finish, &delete].map(whole);
        assert_eq!(world.store().usage()[0].failed, None, "{available} bytes");
        let is_closed = world.report(1).unwrap().state == ReplicaState::Closed;

        world.disk.faults.clear();
        world.clock.advance(Options::default().seal_grace_ms);
        world.settle();
        assert_eq!(world.report(1).unwrap().state, ReplicaState::Closed, "{available} bytes");
        outcome(&close).unwrap();
        for restarted in [false, true] {
            assert_eq!(world.read(block(1, 2), 1, 700).unwrap(), data);
            assert_eq!(world.read(block(1, 1), 1, 700).is_err(), all[2], "{available} bytes");
            assert_eq!(world.read(block(1, 3), 1, 700).is_ok(), all[0], "{available} bytes");
            assert_eq!(world.read(block(1, 4), 1, WINDOW).is_ok(), all[1], "{available} bytes");
            if !restarted {
                world.restart();
            }
        }
        if is_closed {
            assert!(available > 61 && all == [true; 3]);
            return;
        }
    }
}

/// Advances the clock by a minute, running compaction along the way.
fn wait_a_minute(world: &mut World) {
    for _ in 0..12 {
        world.clock.advance(5_001);
        world.settle();
    }
}

fn segment_bytes(world: &World) -> u64 {
    world.segments().iter().map(|path| world.disk.open(path, false).unwrap().len().unwrap()).sum()
}

#[test]
fn deleting_part_of_a_full_disk_frees_its_space_and_writes_resume() {
    // Each case has the block size, the interval between deleted blocks, and whether the container is closed first.
    for (size, every, closed) in [(64 << 10, 3, false), (64 << 10, 7, true), (4000, 3, false), (120 << 10, 2, true)] {
        let mut world = World::new(1);
        world.disk.mount(&World::volume_path(0), 12 << 20);
        world.restart();
        let data = content(block(1, 0), size);
        let count = (0..).find(|local| world.put(block(1, *local), &data).is_err()).unwrap();
        if closed {
            world.close(1, 1).unwrap();
        }
        wait_a_minute(&mut world);
        assert_eq!(code(world.put(block(2, 0), &data)), ErrorCode::DiskFull);
        // The reserve takes no space on this simulated mount, so releasing it frees nothing for a large flush.
        ozone_kvstore::Store::flush(&world.indexes[0]).unwrap();
        let full = segment_bytes(&world);
        let deletes: Vec<_> = (0..count).step_by(every).map(|local| world.delete_later(1, local, 1, 1)).collect();
        wait_a_minute(&mut world);
        deletes.iter().for_each(|delete| outcome(delete).unwrap());
        let (freed, deleted) = (full.saturating_sub(segment_bytes(&world)), (deletes.len() * size) as u64);
        assert!(freed >= deleted * 9 / 10, "{size} {every}: {freed} of {deleted} bytes were freed");
        world.put(block(2, 0), &data).unwrap();

        world.crash();
        for local in 0..count {
            let expected = (!(local as usize).is_multiple_of(every)).then(|| data.to_vec());
            assert!(world.read(block(1, local), 1, size).ok() == expected, "{size} {every}: block {local}");
        }
        world.check_totals();
    }
}

#[test]
fn deleting_everything_frees_the_active_segments_of_an_open_container() {
    for size in [100 << 10, 500 << 10] {
        let mut world = World::new(1);
        let data = content(block(1, 0), size);
        (0..50).for_each(|local| world.put(block(1, local), &data).unwrap());
        world.delete(1, 0, 50, 1).unwrap();
        wait_a_minute(&mut world);
        wait_a_minute(&mut world);
        assert!(segment_bytes(&world) < 1000, "{size}: {:?}", world.segments());
        world.put(block(1, 50), &data).unwrap();
        world.crash();
        assert_eq!(world.read(block(1, 50), 1, size).unwrap(), data);
        assert!(world.read(block(1, 49), 1, size).is_err());
    }
}

#[test]
fn space_deleted_earlier_is_freed_when_the_disk_fills_up() {
    let mut world = World::new(1);
    let data = content(block(1, 0), 100 << 10);
    (0..20).for_each(|local| world.put(block(1, local), &data).unwrap());
    world.delete(1, 0, 5, 1).unwrap();
    wait_a_minute(&mut world);
    let before = segment_bytes(&world);
    assert!(before > 20 * (100 << 10), "not worth a rewrite while there is space");
    world.disk.faults.set_available(20 << 20);
    wait_a_minute(&mut world);
    assert!(segment_bytes(&world) < before - 4 * (100 << 10));
}

#[test]
fn a_segment_of_tombstones_is_not_rewritten_for_ever() {
    let mut world = World::new(1);
    world.disk.faults.set_available(20 << 20);
    let deletes: Vec<_> = (0..4000).map(|n| world.delete_later(1, 2 * n, 1, 1)).collect();
    wait_a_minute(&mut world);
    deletes.iter().for_each(|delete| outcome(delete).unwrap());
    let settled = world.segments();
    world.delete(1, 10_000, 1, 2).unwrap();
    wait_a_minute(&mut world);
    assert!(settled.iter().all(|segment| world.segments().contains(segment)), "{settled:?} {:?}", world.segments());
}
