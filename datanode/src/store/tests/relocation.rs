//! Tests of moving replicas between disk volumes, and of disks that go offline and return. Wherever a move is
//! interrupted, exactly one replica remains.

use std::path::PathBuf;

use ozone_common::ErrorCode;
use ozone_common::buffers::PayloadLocation;
use ozone_common::checksum::windows;
use ozone_common::env::Disk;

use super::fixture::{Fixture, PendingResult, block, container, content, error_code, pending_result, take_result};
use crate::background::balancer::Balancer;
use crate::background::drain;
use crate::replica::relocate;
use crate::store::{Durability, PutSmall, Read, ReplicaState};

const SMALL: usize = 12;
const LARGE: usize = 256 << 10;

/// Returns a fixture with two disk volumes. The first has a closed replica of container 1 with small and large blocks,
/// some of them deleted.
fn populated_fixture(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed);
    for local in 1..=SMALL as u32 {
        fixture.put(block(1, local), &content(block(1, local), 1 + 997 * local as usize)).unwrap();
    }
    for local in 40..42 {
        let large = content(block(1, local), LARGE);
        let mut writer = fixture.open_block(block(1, local), 1).unwrap();
        fixture.append(&mut writer, 0, large.slice(..LARGE / 2)).unwrap();
        fixture.append(&mut writer, LARGE / 2, large.slice(LARGE / 2..)).unwrap();
        fixture.finish(writer, LARGE).unwrap();
    }
    fixture.delete(1, 5, 3, 1).unwrap();
    fixture.close(1, 1).unwrap();
    fixture.add_volume();
    fixture.restart();
    fixture.run_until_idle();
    fixture
}

/// Copies the replica of container 1 to volume `target`, calling `on_chunk` for each chunk. Background work then
/// completes the move.
fn start_move(fixture: &Fixture, target: usize, mut on_chunk: impl FnMut()) -> bool {
    let shared = fixture.store().shared();
    let Some(replica) = shared.get(container(1)) else { return false };
    let Some(target) = shared.volumes().find(|volume| volume.number == target) else { return false };
    relocate::start(shared, &replica, &target, &mut |_| {
        on_chunk();
        false
    })
}

fn current_volume(fixture: &Fixture) -> usize {
    fixture.store().shared().get(container(1)).expect("the replica should exist").volume
}

/// Returns the directories on all disk volumes that contain segments.
fn replica_dirs(fixture: &Fixture) -> Vec<PathBuf> {
    let parent = |path: PathBuf| path.parent().map(PathBuf::from);
    let mut dirs: Vec<PathBuf> = fixture.segments().into_iter().filter_map(parent).collect();
    dirs.dedup();
    dirs
}

/// Advances the clock until the old files of a moved replica are deleted.
fn wait_for_cleanup(fixture: &mut Fixture) {
    fixture.clock.advance(60_001);
    fixture.run_until_idle();
}

/// Asserts that exactly the blocks that were not deleted are readable.
fn assert_blocks(fixture: &Fixture, deleted: &[u32]) {
    for local in (1..=SMALL as u32).chain(40..42) {
        let length = if local < 40 { 1 + 997 * local as usize } else { LARGE };
        let read = fixture.read(block(1, local), 1, length);
        match (5..8).contains(&local) || deleted.contains(&local) {
            true => assert_eq!(error_code(read), ErrorCode::BlockNotFound, "{local}"),
            false => assert_eq!(read.unwrap(), content(block(1, local), length), "{local}"),
        }
    }
}

#[test]
fn moves_replica_during_reads_and_deletes() {
    let mut fixture = populated_fixture(1);
    let (rows, before) = (fixture.rows(), fixture.report(1).unwrap());
    let read =
        Read { block: block(1, 40), epoch: 1, block_length: LARGE as u64, offset: 0, length: LARGE as u64, shard: 0 };
    let mut planned = fixture.store().read(read).unwrap();
    let mut deletes: Vec<PendingResult> = Vec::new();
    assert!(start_move(&fixture, 1, || {
        if deletes.is_empty() {
            deletes.push(fixture.submit_delete(1, 41, 1, 2));
        }
    }));
    fixture.run_until_idle();
    assert_eq!(current_volume(&fixture), 1);
    take_result(&deletes[0]).unwrap();
    assert_blocks(&fixture, &[41]);
    let after = fixture.report(1).unwrap();
    assert_eq!((after.state, after.block_count), (ReplicaState::Closed, before.block_count - 1));
    let mut data = Vec::new();
    while data.len() < LARGE {
        let PayloadLocation::Own(bytes) = planned.next_blocking(None).unwrap().data else {
            panic!("no buffer was passed")
        };
        data.extend_from_slice(&bytes);
    }
    assert_eq!(data, content(block(1, 40), LARGE), "a read planned before the move must complete");
    wait_for_cleanup(&mut fixture);
    assert_eq!(replica_dirs(&fixture), [Fixture::volume_path(1).join("containers/0000000001")]);
    assert_blocks(&fixture, &[41]);
    fixture.check_totals();

    // Move the replica back. It must match a replica that never moved.
    assert!(start_move(&fixture, 0, || ()));
    fixture.run_until_idle();
    wait_for_cleanup(&mut fixture);
    let mut reference = populated_fixture(1);
    reference.delete(1, 41, 1, 2).unwrap();
    reference.run_until_idle();
    assert_eq!(fixture.report(1), reference.report(1));
    assert_ne!(fixture.rows(), rows);
    fixture.lose_index();
    assert_blocks(&fixture, &[41]);
    assert_eq!(fixture.report(1).unwrap().digest, reference.report(1).unwrap().digest);
    assert_eq!(fixture.store().usage().iter().filter(|volume| volume.failed.is_some()).count(), 0);
}

#[test]
fn crash_at_any_point_of_a_move_leaves_one_replica() {
    for power_failure in [false, true] {
        let mut moved = 0;
        for crash_after in 0.. {
            let mut fixture = populated_fixture(crash_after);
            fixture.disk.faults.stop_after(crash_after);
            start_move(&fixture, 1, || ());
            // A delete counts as done only if no disk failed. A replica on a failed disk is replaced from other
            // datanodes.
            let is_done = |fixture: &Fixture, pending: PendingResult| {
                let is_healthy = fixture.store().usage().iter().all(|volume| volume.failed.is_none());
                is_healthy && pending.lock().take().is_some_and(|outcome| outcome.is_ok())
            };
            let delete = fixture.submit_delete(1, 9, 1, 2);
            fixture.run_until_idle();
            let early = is_done(&fixture, delete);
            let delete = fixture.submit_delete(1, 10, 1, 3);
            fixture.run_until_idle();
            let deleted = [early, is_done(&fixture, delete)];
            wait_for_cleanup(&mut fixture);
            let ran_to_end = !fixture.disk.faults.has_stopped();
            if power_failure {
                fixture.crash()
            } else {
                fixture.kill()
            }
            let found = fixture.report(1).expect("a replica should exist");
            assert_eq!(found.state, ReplicaState::Closed, "{crash_after}");
            // An unacknowledged delete may have taken effect.
            let is_missing = |local| fixture.read(block(1, local), 1, 1 + 997 * local as usize).is_err();
            let missing: Vec<u32> = [9, 10].into_iter().filter(|local| is_missing(*local)).collect();
            assert!(!deleted[0] || missing.contains(&9), "{crash_after}: a deleted block came back");
            assert!(!deleted[1] || missing.contains(&10), "{crash_after}: a deleted block came back");
            assert_blocks(&fixture, &missing);
            fixture.run_until_idle();
            fixture.check_totals();
            assert_eq!(replica_dirs(&fixture).len(), 1, "{crash_after}: {:?}", replica_dirs(&fixture));
            moved += current_volume(&fixture);
            // The interrupted move must not block the next one.
            let target = 1 - current_volume(&fixture);
            assert!(start_move(&fixture, target, || ()), "{crash_after}");
            fixture.run_until_idle();
            assert_eq!(current_volume(&fixture), target);
            wait_for_cleanup(&mut fixture);
            assert_blocks(&fixture, &missing);
            fixture.rows();
            if ran_to_end {
                assert!(moved > 1, "some crashes must come after the move completed");
                break;
            }
        }
    }
}

#[test]
fn move_on_a_full_disk_keeps_the_replica_and_fails_no_volume() {
    for available in (0..8).map(|mib| mib << 20) {
        let mut fixture = populated_fixture(1);
        fixture.disk.faults.set_available(available);
        start_move(&fixture, 1, || ());
        fixture.run_until_idle();
        fixture.disk.faults.clear();
        fixture.clock.advance(1000);
        fixture.run_until_idle();
        assert_blocks(&fixture, &[]);
        wait_for_cleanup(&mut fixture);
        assert_eq!(replica_dirs(&fixture).len(), 1, "{available}");
        assert!(fixture.store().usage().iter().all(|volume| volume.failed.is_none()), "{available}");
        fixture.delete(1, 9, 1, 2).unwrap();
        assert_blocks(&fixture, &[9]);
    }
}

#[test]
fn removal_during_a_move_clears_both_volumes() {
    for late in [false, true] {
        let mut fixture = populated_fixture(1);
        let (removed, done) = pending_result();
        let mut done = Some(done);
        start_move(&fixture, 1, || {
            if let Some(done) = done.take_if(|_| !late) {
                fixture.store().remove(container(1), done);
            }
        });
        if let Some(done) = done {
            fixture.store().remove(container(1), done);
        }
        fixture.run_until_idle();
        take_result(&removed).unwrap();
        wait_for_cleanup(&mut fixture);
        assert!(fixture.report(1).is_none() && fixture.segments().is_empty() && fixture.rows().is_empty());
    }
}

#[test]
fn corrupt_replica_is_reported_instead_of_moved() {
    let mut fixture = populated_fixture(1);
    let path = fixture.segments().into_iter().find(|path| path.extension().unwrap() == "bulk").unwrap();
    fixture.disk.corrupt(&path, 100_000, 1);
    assert!(!start_move(&fixture, 1, || ()));
    fixture.run_until_idle();
    assert_eq!((current_volume(&fixture), fixture.report(1).unwrap().state), (0, ReplicaState::Unhealthy));
    assert_eq!(fixture.failing_tasks(), ["disk balancing and drains"]);
    assert_eq!(replica_dirs(&fixture).len(), 1);
}

#[test]
fn balancer_fills_added_disks() {
    let mut fixture = Fixture::new(1);
    for id in 1..=20 {
        for local in 1..=3 {
            fixture.put(block(id, local), &content(block(id, local), 100_000)).unwrap();
        }
        fixture.close(id, 1).unwrap();
    }
    for volume in 0..2 {
        fixture.add_volume();
        fixture.disk.mount(&Fixture::volume_path(volume), 16 << 20);
    }
    fixture.disk.mount(&Fixture::volume_path(2), 16 << 20);
    fixture.restart();
    let mut balancer = Balancer::new(fixture.store().shared().clone());
    // Make the first move fail: its directory already exists on both target volumes.
    for volume in 1..3 {
        fixture.disk.create_dir_all(&Fixture::volume_path(volume).join("containers/0000000014")).unwrap();
    }
    assert!(!balancer.step());
    assert_eq!(fixture.failing_tasks(), ["disk balancing and drains"]);
    let mut moves = 0;
    while balancer.step() {
        fixture.run_until_idle();
        wait_for_cleanup(&mut fixture);
        moves += 1;
    }
    assert!((4..14).contains(&moves), "{moves}");
    let usage = fixture.store().usage();
    let utilization = usage.iter().map(|volume| 1.0 - volume.available_bytes as f64 / volume.capacity_bytes as f64);
    let (low, high) = utilization.fold((1.0_f64, 0.0_f64), |(low, high), used| (low.min(used), high.max(used)));
    assert!(high - low < 0.2, "{low} to {high}");
    for id in 1..=20 {
        for local in 1..=3 {
            assert_eq!(fixture.read(block(id, local), 1, 100_000).unwrap(), content(block(id, local), 100_000));
        }
    }
    fixture.check_totals();
    drop(balancer);
    fixture.restart();
    assert_eq!(fixture.store().report().len(), 20);
}

#[test]
fn new_replica_avoids_a_volume_with_a_leftover_directory() {
    let mut fixture = populated_fixture(1);
    // Simulate a disk that came back with an old directory for this container.
    fixture.disk.create_dir_all(&Fixture::volume_path(1).join("containers/0000000002")).unwrap();
    let put = fixture.submit_put(block(2, 1), 1, &content(block(2, 1), 10), Durability::Disk);
    fixture.run_until_idle();
    take_result(&put).unwrap();
    assert_eq!(fixture.store().shared().get(container(2)).map(|replica| replica.volume), Some(0));
}

#[test]
fn aborts_a_move_from_a_hung_disk() {
    let mut fixture = populated_fixture(1);
    assert!(start_move(&fixture, 1, || ()));
    let shared = fixture.store().shared().clone();
    relocate::advance(&shared);
    // The writer threads are asked to end their segments, but never respond.
    let hanging = shared.volume_of(&shared.get(container(1)).unwrap()).unwrap().clone();
    let jobs: Vec<_> =
        [&hanging.small_queue, &hanging.bulk_queue].into_iter().filter_map(|queue| queue.pop_last()).collect();
    assert!(!jobs.is_empty() && relocate::advance(&shared));
    shared.handle_disk_error(&hanging, &hanging.error("simulated hang"));
    relocate::advance(&shared);
    assert!(!relocate::advance(&shared));
    fixture.run_background();
    assert_eq!(replica_dirs(&fixture).len(), 1, "the partial copy must be removed");
    jobs.into_iter().for_each(|job| job.reject(hanging.error("simulated hang")));
    assert!(!relocate::advance(&shared));
    fixture.put(block(2, 1), &content(block(2, 1), 5000)).unwrap();
}

/// Returns a fixture with containers 1 and 2 on separate disk volumes, each with blocks 1 and 2. The volume of
/// container 1 is out of use.
fn fixture_with_failed_disk() -> Fixture {
    let mut fixture = Fixture::new(1);
    fixture.add_volume();
    fixture.restart();
    for id in [1, 2] {
        for local in [1, 2] {
            fixture.put(block(id, local), &content(block(id, local), 5000)).unwrap();
        }
    }
    for id in [1, 2] {
        fixture.close(id, 1).unwrap();
    }
    let shared = fixture.store().shared().clone();
    let offline = shared.volume_of(&shared.get(container(1)).unwrap()).unwrap().clone();
    assert_ne!(offline.number, shared.get(container(2)).unwrap().volume);
    shared.handle_disk_error(&offline, &offline.error("simulated hang"));
    fixture.run_until_idle();
    fixture
}

#[test]
fn applies_deletes_when_a_failed_disk_returns() {
    for power_failure in [false, true] {
        let mut fixture = fixture_with_failed_disk();
        fixture.delete(1, 2, 1, 7).unwrap();
        let late = fixture.submit_put(block(1, 3), 1, &content(block(1, 3), 10), Durability::Disk);
        assert_eq!(
            error_code(take_result(&late)),
            ErrorCode::ContainerNotOpen,
            "a writer must not recreate the replica"
        );
        if power_failure {
            fixture.crash()
        } else {
            fixture.restart()
        }
        fixture.run_until_idle();
        assert_eq!(error_code(fixture.read(block(1, 2), 1, 5000)), ErrorCode::BlockNotFound);
        assert_eq!(fixture.read(block(1, 1), 1, 5000).unwrap(), content(block(1, 1), 5000));
        assert_eq!((fixture.report(1).unwrap().block_count, replica_dirs(&fixture).len()), (1, 2));
        fixture.check_totals();
    }
}

/// The contents of the missing disk are unknown. A write to one of its containers would create a replica that lacks all
/// earlier blocks.
#[test]
fn startup_without_a_disk_delays_new_replicas() {
    let mut fixture = fixture_with_failed_disk();
    let offline = fixture.store().usage().iter().position(|volume| volume.failed.is_some());
    fixture.broken_volume = offline;
    fixture.restart();
    let data = content(block(1, 3), 10);
    assert_eq!(error_code(fixture.put(block(1, 3), &data)), ErrorCode::ContainerNotOpen);
    assert_eq!(fixture.read(block(2, 1), 1, 5000).unwrap(), content(block(2, 1), 5000));
    fixture.delete(1, 2, 1, 7).unwrap();
    fixture.clock.advance(30_000);
    assert_eq!(
        error_code(fixture.put(block(1, 3), &data)),
        ErrorCode::ContainerNotOpen,
        "a placeholder for deletes must not accept blocks"
    );
    fixture.put(block(3, 1), &data).unwrap();
    fixture.broken_volume = None;
    fixture.restart();
    fixture.run_until_idle();
    assert_eq!(error_code(fixture.read(block(1, 2), 1, 5000)), ErrorCode::BlockNotFound);
    assert_eq!(fixture.read(block(1, 1), 1, 5000).unwrap(), content(block(1, 1), 5000));
}

#[test]
fn delete_fails_if_no_disk_can_store_it() {
    let mut fixture = fixture_with_failed_disk();
    let shared = fixture.store().shared().clone();
    let last = shared.volume_of(&shared.get(container(2)).unwrap()).unwrap().clone();
    shared.handle_disk_error(&last, &last.error("simulated hang"));
    assert_eq!(error_code(fixture.delete(1, 2, 1, 7)), ErrorCode::VolumeFailed);
}

/// The replica is imported again onto another disk, and then the first disk comes back.
#[test]
fn duplicate_replicas_combine_their_deletes() {
    for deleted in [false, true] {
        let mut fixture = fixture_with_failed_disk();
        if deleted {
            fixture.delete(1, 2, 1, 7).unwrap();
            let (removed, done) = pending_result();
            fixture.store().remove(container(1), done);
            fixture.run_until_idle();
            take_result(&removed).unwrap();
        }
        fixture.store().begin_import(container(1), 0, Default::default()).unwrap();
        for local in [1, 2] {
            let data = content(block(1, local), 5000);
            let (pending, done) = pending_result();
            let put = PutSmall {
                block: block(1, local),
                epoch: 1,
                new_replica: Default::default(),
                durability: Durability::Disk,
                crcs: windows(&data),
            };
            fixture.store().put_small(put, data, done);
            fixture.run_until_idle();
            take_result(&pending).unwrap();
        }
        fixture.store().end_import(container(1), 1, None).unwrap();
        fixture.run_until_idle();
        fixture.delete(1, 2, 1, 7).unwrap();
        fixture.restart();
        fixture.run_until_idle();
        wait_for_cleanup(&mut fixture);
        assert_eq!(error_code(fixture.read(block(1, 2), 1, 5000)), ErrorCode::BlockNotFound);
        assert_eq!(fixture.read(block(1, 1), 1, 5000).unwrap(), content(block(1, 1), 5000));
        assert_eq!(
            (fixture.report(1).unwrap().block_count, replica_dirs(&fixture).len()),
            (1, 2),
            "{:?}",
            replica_dirs(&fixture)
        );
        fixture.check_totals();
    }
}

/// Returns a fixture in which each of two disk volumes has a replica of container 1, with different blocks.
fn fixture_with_different_duplicates() -> Fixture {
    let mut fixture = fixture_with_failed_disk();
    fixture.store().begin_import(container(1), 0, Default::default()).unwrap();
    let data = content(block(1, 3), 5000);
    let (pending, done) = pending_result();
    let (new_replica, crcs) = (Default::default(), windows(&data));
    let put = PutSmall { block: block(1, 3), epoch: 1, new_replica, durability: Durability::Disk, crcs };
    fixture.store().put_small(put, data, done);
    fixture.run_until_idle();
    take_result(&pending).unwrap();
    fixture.store().end_import(container(1), 1, None).unwrap();
    fixture.run_until_idle();
    fixture.restart();
    fixture.run_until_idle();
    fixture
}

#[test]
fn a_duplicate_is_reported_and_removable_after_the_first_replica_is_removed() {
    let mut fixture = fixture_with_different_duplicates();
    for has_duplicate in [true, false] {
        assert_eq!(fixture.store().has_duplicate(container(1)), has_duplicate);
        assert!(fixture.report(1).unwrap().block_count > 0);
        let (removed, done) = pending_result();
        fixture.store().remove(container(1), done);
        fixture.run_until_idle();
        take_result(&removed).unwrap();
        fixture.store().adopt_duplicate(container(1)).unwrap();
    }
    assert!(fixture.report(1).is_none());
    assert!(replica_dirs(&fixture).iter().all(|dir| !dir.ends_with("0000000001")), "{:?}", replica_dirs(&fixture));
}

#[test]
fn drain_waits_for_a_duplicate_with_other_blocks() {
    let fixture = fixture_with_different_duplicates();
    let shared = fixture.store().shared().clone();
    let registered = shared.get(container(1)).unwrap().volume;
    for volume in shared.volumes() {
        // Unregisters the volume's replicas, as their moves would.
        shared.handle_volume_failure(volume.number);
        volume.set_draining(true);
        assert_eq!(drain::is_complete(&shared, &volume), volume.number == registered);
    }
}

#[test]
fn returning_replica_replaces_its_placeholder() {
    for is_closed in [false, true] {
        let mut fixture = Fixture::new(1);
        let data = content(block(1, 1), 5000);
        for local in [1, 2] {
            fixture.put(block(1, local), &data).unwrap();
        }
        if is_closed {
            fixture.close(1, 1).unwrap();
        }
        fixture.add_volume();
        fixture.restart();
        let shared = fixture.store().shared().clone();
        let offline = shared.volume_of(&shared.get(container(1)).unwrap()).unwrap().clone();
        shared.handle_disk_error(&offline, &offline.error("simulated hang"));
        fixture.close(1, 3).unwrap();
        fixture.delete(1, 2, 1, 7).unwrap();
        assert_eq!(fixture.report(1).unwrap().block_count, 0);
        fixture.restart();
        assert_eq!(fixture.read(block(1, 1), 1, 5000).unwrap(), data);
        fixture.run_until_idle();
        assert_eq!(fixture.report(1).unwrap().block_count, 1, "deletes missed while offline must be applied");
        assert_eq!(replica_dirs(&fixture).len(), 1);
    }
}
