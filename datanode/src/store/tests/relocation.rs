//! Tests of moving replicas between disk volumes, and of disks that go offline and return. Wherever a move is
//! interrupted, exactly one replica remains.

use std::path::PathBuf;

use ozone_common::ErrorCode;
use ozone_common::buffers::Placed;
use ozone_common::checksum::windows;
use ozone_common::env::Disk;

use super::fixture::{Answer, World, answer, block, code, container, content, outcome};
use crate::background::balancer::Balancer;
use crate::replica::relocate;
use crate::store::{Durability, PutSmall, Read, ReplicaState};

const SMALL: usize = 12;
const LARGE: usize = 256 << 10;

/// Returns a fixture with two disk volumes. The first has a closed replica of container 1 with small and large blocks,
/// some of them deleted.
fn filled(seed: u64) -> World {
    let mut world = World::new(seed);
    for local in 1..=SMALL as u32 {
        world.put(block(1, local), &content(block(1, local), 1 + 997 * local as usize)).unwrap();
    }
    for local in 40..42 {
        let large = content(block(1, local), LARGE);
        let mut writer = world.open_block(block(1, local), 1).unwrap();
        world.append(&mut writer, 0, large.slice(..LARGE / 2)).unwrap();
        world.append(&mut writer, LARGE / 2, large.slice(LARGE / 2..)).unwrap();
        world.finish(writer, LARGE).unwrap();
    }
    world.delete(1, 5, 3, 1).unwrap();
    world.close(1, 1).unwrap();
    world.add_volume();
    world.restart();
    world.settle();
    world
}

/// Copies the replica of container 1 to volume `target`, calling `on_chunk` for each chunk. Background work then
/// completes the move.
fn begin(world: &World, target: usize, mut meanwhile: impl FnMut()) -> bool {
    let shared = world.store().shared();
    let Some(replica) = shared.get(container(1)) else { return false };
    let Some(target) = shared.volumes().find(|volume| volume.number == target) else { return false };
    relocate::begin(shared, &replica, target, &mut |_| {
        meanwhile();
        false
    })
}

fn place(world: &World) -> usize {
    world.store().shared().get(container(1)).expect("the replica should exist").volume
}

/// Returns the directories on all disk volumes that contain segments.
fn folders(world: &World) -> Vec<PathBuf> {
    let folder = |path: PathBuf| path.parent().map(PathBuf::from);
    let mut folders: Vec<PathBuf> = world.segments().into_iter().filter_map(folder).collect();
    folders.dedup();
    folders
}

/// Advances the clock until the old files of a moved replica are deleted.
fn linger(world: &mut World) {
    world.clock.advance(60_001);
    world.settle();
}

/// Asserts that exactly the blocks that were not deleted are readable.
fn check(world: &World, deleted: &[u32]) {
    for local in (1..=SMALL as u32).chain(40..42) {
        let length = if local < 40 { 1 + 997 * local as usize } else { LARGE };
        let read = world.read(block(1, local), 1, length);
        match (5..8).contains(&local) || deleted.contains(&local) {
            true => assert_eq!(code(read), ErrorCode::BlockNotFound, "{local}"),
            false => assert_eq!(read.unwrap(), content(block(1, local), length), "{local}"),
        }
    }
}

#[test]
fn a_replica_moves_while_it_is_read_and_deleted_from() {
    let mut world = filled(1);
    let (rows, before) = (world.rows(), world.report(1).unwrap());
    let read =
        Read { block: block(1, 40), epoch: 1, block_length: LARGE as u64, offset: 0, length: LARGE as u64, shard: 0 };
    let mut planned = world.store().read(read).unwrap();
    let mut deletes: Vec<Answer> = Vec::new();
    assert!(begin(&world, 1, || {
        if deletes.is_empty() {
            deletes.push(world.delete_later(1, 41, 1, 2));
        }
    }));
    world.settle();
    assert_eq!(place(&world), 1);
    outcome(&deletes[0]).unwrap();
    check(&world, &[41]);
    let after = world.report(1).unwrap();
    assert_eq!((after.state, after.block_count), (ReplicaState::Closed, before.block_count - 1));
    let mut data = Vec::new();
    while data.len() < LARGE {
        let Placed::Own(bytes) = planned.next_piece(None).unwrap().data else { panic!("no buffer was passed") };
        data.extend_from_slice(&bytes);
    }
    assert_eq!(data, content(block(1, 40), LARGE), "a read planned before the move must complete");
    linger(&mut world);
    assert_eq!(folders(&world), [World::volume_path(1).join("containers/0000000001")]);
    check(&world, &[41]);
    world.check_totals();

    // Move the replica back. It must match a replica that never moved.
    assert!(begin(&world, 0, || ()));
    world.settle();
    linger(&mut world);
    let mut other = filled(1);
    other.delete(1, 41, 1, 2).unwrap();
    other.settle();
    assert_eq!(world.report(1), other.report(1));
    assert_ne!(world.rows(), rows);
    world.lose_index();
    check(&world, &[41]);
    assert_eq!(world.report(1).unwrap().digest, other.report(1).unwrap().digest);
    assert_eq!(world.store().usage().iter().filter(|volume| volume.failed.is_some()).count(), 0);
}

#[test]
fn there_is_one_replica_after_a_crash_at_any_effect() {
    for power in [false, true] {
        let mut moved = 0;
        for effects in 0.. {
            let mut world = filled(effects);
            world.disk.faults.stop_after(effects);
            begin(&world, 1, || ());
            // A delete counts as done only if no disk failed. A replica on a failed disk is replaced from other
            // datanodes.
            let is_done = |world: &World, answer: Answer| {
                let is_sound = world.store().usage().iter().all(|volume| volume.failed.is_none());
                is_sound && answer.lock().take().is_some_and(|outcome| outcome.is_ok())
            };
            let delete = world.delete_later(1, 9, 1, 2);
            world.settle();
            let early = is_done(&world, delete);
            let delete = world.delete_later(1, 10, 1, 3);
            world.settle();
            let deleted = [early, is_done(&world, delete)];
            linger(&mut world);
            let is_whole = !world.disk.faults.has_stopped();
            if power {
                world.crash()
            } else {
                world.kill()
            }
            let found = world.report(1).expect("a replica should exist");
            assert_eq!(found.state, ReplicaState::Closed, "{effects}");
            // An unacknowledged delete may have taken effect.
            let is_gone = |local| world.read(block(1, local), 1, 1 + 997 * local as usize).is_err();
            let gone: Vec<u32> = [9, 10].into_iter().filter(|local| is_gone(*local)).collect();
            assert!(!deleted[0] || gone.contains(&9), "{effects}: a deleted block came back");
            assert!(!deleted[1] || gone.contains(&10), "{effects}: a deleted block came back");
            check(&world, &gone);
            world.settle();
            world.check_totals();
            assert_eq!(folders(&world).len(), 1, "{effects}: {:?}", folders(&world));
            moved += place(&world);
            // The interrupted move must not block the next one.
            let target = 1 - place(&world);
            assert!(begin(&world, target, || ()), "{effects}");
            world.settle();
            assert_eq!(place(&world), target);
            linger(&mut world);
            check(&world, &gone);
            world.rows();
            if is_whole {
                assert!(moved > 1, "some crashes must come after the move completed");
                break;
            }
        }
    }
}

#[test]
fn a_full_disk_keeps_its_replica_and_fails_nobody() {
    for available in (0..8).map(|mib| mib << 20) {
        let mut world = filled(1);
        world.disk.faults.set_available(available);
        begin(&world, 1, || ());
        world.settle();
        world.disk.faults.clear();
        world.clock.advance(1000);
        world.settle();
        check(&world, &[]);
        linger(&mut world);
        assert_eq!(folders(&world).len(), 1, "{available}");
        assert!(world.store().usage().iter().all(|volume| volume.failed.is_none()), "{available}");
        world.delete(1, 9, 1, 2).unwrap();
        check(&world, &[9]);
    }
}

#[test]
fn one_that_is_told_to_go_goes_from_everywhere() {
    for late in [false, true] {
        let mut world = filled(1);
        let (removed, done) = answer();
        let mut done = Some(done);
        begin(&world, 1, || {
            if let Some(done) = done.take_if(|_| !late) {
                world.store().remove(container(1), done);
            }
        });
        if let Some(done) = done {
            world.store().remove(container(1), done);
        }
        world.settle();
        outcome(&removed).unwrap();
        linger(&mut world);
        assert!(world.report(1).is_none() && world.segments().is_empty() && world.rows().is_empty());
    }
}

#[test]
fn a_damaged_replica_stays_and_is_told() {
    let mut world = filled(1);
    let path = world.segments().into_iter().find(|path| path.extension().unwrap() == "bulk").unwrap();
    world.disk.corrupt(&path, 100_000, 1);
    assert!(!begin(&world, 1, || ()));
    world.settle();
    assert_eq!((place(&world), world.report(1).unwrap().state), (0, ReplicaState::Unhealthy));
    assert_eq!(folders(&world).len(), 1);
}

#[test]
fn a_disk_that_is_added_gets_its_share() {
    let mut world = World::new(1);
    for id in 1..=20 {
        for local in 1..=3 {
            world.put(block(id, local), &content(block(id, local), 100_000)).unwrap();
        }
        world.close(id, 1).unwrap();
    }
    for volume in 0..2 {
        world.add_volume();
        world.disk.mount(&World::volume_path(volume), 16 << 20);
    }
    world.disk.mount(&World::volume_path(2), 16 << 20);
    world.restart();
    let mut balancer = Balancer::new(world.store().shared().clone());
    // Make the first move fail: its directory already exists on both target volumes.
    for volume in 1..3 {
        world.disk.create_dir_all(&World::volume_path(volume).join("containers/0000000014")).unwrap();
    }
    assert!(!balancer.step());
    let mut moves = 0;
    while balancer.step() {
        world.settle();
        linger(&mut world);
        moves += 1;
    }
    assert!((4..14).contains(&moves), "{moves}");
    let usage = world.store().usage();
    let fullness = usage.iter().map(|volume| 1.0 - volume.available_bytes as f64 / volume.capacity_bytes as f64);
    let (low, high) = fullness.fold((1.0_f64, 0.0_f64), |(low, high), of| (low.min(of), high.max(of)));
    assert!(high - low < 0.2, "{low} to {high}");
    for id in 1..=20 {
        for local in 1..=3 {
            assert_eq!(world.read(block(id, local), 1, 100_000).unwrap(), content(block(id, local), 100_000));
        }
    }
    world.check_totals();
    drop(balancer);
    world.restart();
    assert_eq!(world.store().report().len(), 20);
}

#[test]
fn a_copy_made_elsewhere_has_a_place_of_its_own() {
    let mut world = filled(1);
    // Simulate a disk that came back with an old directory for this container.
    world.disk.create_dir_all(&World::volume_path(1).join("containers/0000000002")).unwrap();
    let put = world.put_later(block(2, 1), 1, &content(block(2, 1), 10), Durability::Disk);
    world.settle();
    outcome(&put).unwrap();
    assert_eq!(world.store().shared().get(container(2)).map(|replica| replica.volume), Some(0));
}

#[test]
fn a_move_from_a_disk_that_hangs_is_given_up() {
    let mut world = filled(1);
    assert!(begin(&world, 1, || ()));
    let shared = world.store().shared().clone();
    relocate::go_on(&shared);
    // The writer threads are asked to end their segments, but never respond.
    let hanging = shared.volume_of(&shared.get(container(1)).unwrap()).unwrap().clone();
    let jobs: Vec<_> = [&hanging.small, &hanging.bulk].into_iter().filter_map(|queue| queue.take_back()).collect();
    assert!(!jobs.is_empty() && relocate::go_on(&shared));
    shared.fail(&hanging, &hanging.error("simulated hang"));
    relocate::go_on(&shared);
    assert!(!relocate::go_on(&shared));
    world.background();
    assert_eq!(folders(&world).len(), 1, "the partial copy must be removed");
    jobs.into_iter().for_each(|job| job.refuse(hanging.error("simulated hang")));
    assert!(!relocate::go_on(&shared));
    world.put(block(2, 1), &content(block(2, 1), 5000)).unwrap();
}

/// Returns a fixture with containers 1 and 2 on separate disk volumes, each with blocks 1 and 2. The volume of
/// container 1 is out of use.
fn without_a_disk() -> World {
    let mut world = World::new(1);
    world.add_volume();
    world.restart();
    for id in [1, 2] {
        for local in [1, 2] {
            world.put(block(id, local), &content(block(id, local), 5000)).unwrap();
        }
    }
    for id in [1, 2] {
        world.close(id, 1).unwrap();
    }
    let shared = world.store().shared().clone();
    let away = shared.volume_of(&shared.get(container(1)).unwrap()).unwrap().clone();
    assert_ne!(away.number, shared.get(container(2)).unwrap().volume);
    shared.fail(&away, &away.error("simulated hang"));
    world.settle();
    world
}

#[test]
fn deletes_wait_for_a_disk_that_is_out_of_use() {
    for power in [false, true] {
        let mut world = without_a_disk();
        world.delete(1, 2, 1, 7).unwrap();
        let late = world.put_later(block(1, 3), 1, &content(block(1, 3), 10), Durability::Disk);
        assert_eq!(code(outcome(&late)), ErrorCode::ContainerNotOpen, "a writer must not recreate the replica");
        if power {
            world.crash()
        } else {
            world.restart()
        }
        world.settle();
        assert_eq!(code(world.read(block(1, 2), 1, 5000)), ErrorCode::BlockNotFound);
        assert_eq!(world.read(block(1, 1), 1, 5000).unwrap(), content(block(1, 1), 5000));
        assert_eq!((world.report(1).unwrap().block_count, folders(&world).len()), (1, 2));
        world.check_totals();
    }
}

/// The contents of the missing disk are unknown. A write to one of its containers would create a replica that lacks all
/// earlier blocks.
#[test]
fn a_start_without_a_disk_begins_no_replica_that_may_be_there() {
    let mut world = without_a_disk();
    let away = world.store().usage().iter().position(|volume| volume.failed.is_some());
    world.broken = away;
    world.restart();
    let data = content(block(1, 3), 10);
    assert_eq!(code(world.put(block(1, 3), &data)), ErrorCode::ContainerNotOpen);
    assert_eq!(world.read(block(2, 1), 1, 5000).unwrap(), content(block(2, 1), 5000));
    world.delete(1, 2, 1, 7).unwrap();
    world.clock.advance(30_000);
    assert_eq!(
        code(world.put(block(1, 3), &data)),
        ErrorCode::ContainerNotOpen,
        "a placeholder for deletes must not accept blocks"
    );
    world.put(block(3, 1), &data).unwrap();
    world.broken = None;
    world.restart();
    world.settle();
    assert_eq!(code(world.read(block(1, 2), 1, 5000)), ErrorCode::BlockNotFound);
    assert_eq!(world.read(block(1, 1), 1, 5000).unwrap(), content(block(1, 1), 5000));
}

#[test]
fn deletes_are_not_done_where_no_disk_is_left_to_write_them_down() {
    let mut world = without_a_disk();
    let shared = world.store().shared().clone();
    let last = shared.volume_of(&shared.get(container(2)).unwrap()).unwrap().clone();
    shared.fail(&last, &last.error("simulated hang"));
    assert_eq!(code(world.delete(1, 2, 1, 7)), ErrorCode::VolumeFailed);
}

/// The replica is imported again onto another disk, and then the first disk comes back.
#[test]
fn of_an_old_replica_and_a_new_one_the_deletes_of_both_count() {
    for deleted in [false, true] {
        let mut world = without_a_disk();
        if deleted {
            world.delete(1, 2, 1, 7).unwrap();
            let (removed, done) = answer();
            world.store().remove(container(1), done);
            world.settle();
            outcome(&removed).unwrap();
        }
        world.store().begin_import(container(1), 0, Default::default()).unwrap();
        for local in [1, 2] {
            let data = content(block(1, local), 5000);
            let (told, done) = answer();
            let put = PutSmall {
                block: block(1, local),
                epoch: 1,
                new: Default::default(),
                durability: Durability::Disk,
                crcs: windows(&data),
            };
            world.store().put_small(put, data, done);
            world.settle();
            outcome(&told).unwrap();
        }
        world.store().end_import(container(1), 1, None).unwrap();
        world.settle();
        world.delete(1, 2, 1, 7).unwrap();
        world.restart();
        world.settle();
        linger(&mut world);
        assert_eq!(code(world.read(block(1, 2), 1, 5000)), ErrorCode::BlockNotFound);
        assert_eq!(world.read(block(1, 1), 1, 5000).unwrap(), content(block(1, 1), 5000));
        assert_eq!((world.report(1).unwrap().block_count, folders(&world).len()), (1, 2), "{:?}", folders(&world));
        world.check_totals();
    }
}

#[test]
fn a_disk_that_comes_back_counts_more_than_what_was_made_without_it() {
    for is_closed in [false, true] {
        let mut world = World::new(1);
        let data = content(block(1, 1), 5000);
        for local in [1, 2] {
            world.put(block(1, local), &data).unwrap();
        }
        if is_closed {
            world.close(1, 1).unwrap();
        }
        world.add_volume();
        world.restart();
        let shared = world.store().shared().clone();
        let away = shared.volume_of(&shared.get(container(1)).unwrap()).unwrap().clone();
        shared.fail(&away, &away.error("simulated hang"));
        world.close(1, 3).unwrap();
        world.delete(1, 2, 1, 7).unwrap();
        assert_eq!(world.report(1).unwrap().block_count, 0);
        world.restart();
        assert_eq!(world.read(block(1, 1), 1, 5000).unwrap(), data);
        world.settle();
        assert_eq!(world.report(1).unwrap().block_count, 1, "deletes missed while offline must be applied");
        assert_eq!(folders(&world).len(), 1);
    }
}
