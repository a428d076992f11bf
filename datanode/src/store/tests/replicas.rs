//! Tests of listing, importing, merging into and removing whole replicas, including crashes in between.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::checksum::windows;

use super::fixture::{World, answer, block, code, container, content, outcome};
use crate::format::manifest::Damage;
use crate::store::{BlockPage, Durability, NewReplica, OpenBlock, PutSmall, Read, ReplicaState, Standing, StoredBlock};

/// Returns a fixture with a closed replica of container 1 that has blocks of all kinds.
fn filled(seed: u64) -> World {
    let mut world = World::new(seed);
    for local in 1..=30 {
        world.put(block(1, local), &content(block(1, local), 1 + 997 * local as usize)).unwrap();
    }
    let large = content(block(1, 40), 3 << 20);
    let mut writer = world.open_block(block(1, 40), 1).unwrap();
    world.append(&mut writer, 0, large.clone()).unwrap();
    world.finish(writer, large.len()).unwrap();
    let mut writer = world.open_block(block(1, 41), 1).unwrap();
    world.append(&mut writer, 0, large.slice(..1 << 20)).unwrap();
    drop(writer);
    world.seal(block(1, 41), 2, Some(100_000)).unwrap();
    world.delete(1, 5, 3, 1).unwrap();
    world.delete(1, 100, 50, 2).unwrap();
    world.close(1, 2).unwrap();
    world.settle();
    world
}

fn pages(world: &World, limit: usize) -> Vec<BlockPage> {
    let (mut all, mut next) = (Vec::new(), Some(0));
    while let Some(first) = next {
        let page = world.store().list_blocks(container(1), first, limit).unwrap();
        next = page.next;
        all.push(page);
    }
    all
}

#[test]
fn a_copy_block_by_block_has_the_digest_of_its_source() {
    let source = filled(1);
    for limit in [1, 7, 1000] {
        let mut copy = World::new(2);
        copy.store()
            .begin_import(container(1), 0, NewReplica { members: &[Bytes::from_static(&[2; 16])], media: None })
            .unwrap();
        assert_eq!(code(copy.store().begin_import(container(1), 0, Default::default())), ErrorCode::InvalidArgument);
        let mut deletes = Vec::new();
        for page in pages(&source, limit) {
            assert!(page.blocks.len() <= limit);
            for stored in page.blocks {
                let data = Bytes::from(source.read(stored.block, stored.epoch, stored.length as usize).unwrap());
                let (told, done) = answer();
                let (block, epoch, crcs) = (stored.block, stored.epoch, windows(&data));
                let put = PutSmall { block, epoch, new: Default::default(), durability: Durability::Memory, crcs };
                copy.store().put_small(put, data, done);
                copy.settle();
                outcome(&told).unwrap();
            }
            deletes.extend(page.deleted);
            assert!(copy.report(1).is_none(), "an incomplete import must not be reported");
        }
        for range in deletes {
            copy.delete(1, range.first, range.count, 0).unwrap();
        }
        copy.store().end_import(container(1), 2, None).unwrap();
        copy.settle();
        let (was, is) = (source.report(1).unwrap(), copy.report(1).unwrap());
        assert_eq!((is.state, is.digest, is.block_count), (ReplicaState::Closed, was.digest, was.block_count));
        assert_eq!(pages(&copy, limit), pages(&source, limit));
        assert_eq!((is.deleted_count, is.block_ids), (53, was.block_ids));
        copy.crash();
        assert_eq!(copy.report(1).unwrap().digest, was.digest);
        copy.check_totals();
    }
}

#[test]
fn a_page_is_bounded_whatever_was_deleted() {
    let mut world = World::new(1);
    let live = [3, 50, 90];
    for local in live {
        world.put(block(1, local), &content(block(1, local), 10)).unwrap();
    }
    let deleted: Vec<u32> = (4..100).step_by(2).filter(|local| !live.contains(local)).collect();
    for local in &deleted {
        world.delete(1, *local, 1, 1).unwrap();
    }
    world.close(1, 1).unwrap();
    for limit in [1, 7, 1000] {
        let (mut blocks, mut gone) = (Vec::new(), Vec::new());
        for page in pages(&world, limit) {
            assert!(page.blocks.len() <= limit && page.deleted.len() <= limit);
            blocks.extend(page.blocks.iter().map(|stored| stored.block.local()));
            gone.extend(page.deleted.iter().map(|range| (range.first, range.count)));
        }
        assert_eq!(blocks, live, "{limit}");
        assert_eq!(gone, deleted.iter().map(|local| (*local, 1)).collect::<Vec<_>>(), "{limit}");
    }
}

#[test]
fn only_what_cannot_change_is_listed() {
    let mut world = World::new(1);
    assert_eq!(code(world.store().list_blocks(container(1), 0, 10)), ErrorCode::ContainerNotFound);
    world.put(block(1, 1), &content(block(1, 1), 10)).unwrap();
    assert_eq!(code(world.store().list_blocks(container(1), 0, 10)), ErrorCode::ContainerNotOpen);
}

#[test]
fn a_removed_replica_is_whole_or_gone_after_any_crash() {
    for steps in 0..12 {
        for power in [false, true] {
            let mut world = filled(steps);
            let digest = world.report(1).unwrap().digest;
            let (told, done) = answer();
            world.store().remove(container(1), done);
            assert_eq!(code(world.put_refused()), ErrorCode::ContainerNotOpen);
            for _ in 0..steps {
                world.lanes.iter_mut().for_each(|lane| {
                    lane.turn();
                });
                world.background();
            }
            let done = told.lock().is_some();
            if power {
                world.crash()
            } else {
                world.kill()
            }
            match world.report(1) {
                Some(report) => assert!(!done && report.digest == digest, "{steps}"),
                None => assert!(world.segments().is_empty(), "{steps}"),
            }
            let (told, done) = answer();
            world.store().remove(container(1), done);
            world.settle();
            outcome(&told).unwrap();
            assert!(world.report(1).is_none() && world.segments().is_empty());
            world.restart();
            assert!(world.report(1).is_none() && world.rows().is_empty(), "{:?}", world.rows());
            // Only an import may recreate the replica. A client that still writes to it has an outdated token.
            let put = |world: &mut World| world.put(block(1, 1), &content(block(1, 1), 10));
            assert_eq!(code(put(&mut world)), ErrorCode::ContainerNotOpen);
            assert_eq!(code(world.seal(block(1, 2), 2, None)), ErrorCode::ContainerNotOpen);
            world.delete(1, 1, 5, 9).unwrap();
            assert!(world.report(1).is_none());
            world.store().begin_import(container(1), 0, Default::default()).unwrap();
            assert_eq!(code(put(&mut world)), ErrorCode::ContainerNotOpen);
            world.store().end_import(container(1), 3, None).unwrap();
            world.settle();
            assert_eq!(world.report(1).unwrap().state, ReplicaState::Closed);
        }
    }
}

#[test]
fn a_replica_that_is_written_to_goes_once_nothing_is_in_flight() {
    let mut world = World::new(1);
    let data = content(block(1, 2), 2 << 20);
    let mut writer = world.open_block(block(1, 2), 1).unwrap();
    world.append(&mut writer, 0, data.slice(..1 << 20)).unwrap();
    let late = World::append_later(&mut writer, 1 << 20, data.slice(1 << 20..));
    let (told, done) = answer();
    world.store().remove(container(1), done);
    let deleted = world.delete_later(1, 9, 1, 7);
    world.settle();
    outcome(&told).unwrap();
    assert_eq!(code(outcome(&deleted)), ErrorCode::Overloaded, "the removal is not complete and may still fail");
    world.delete(1, 9, 1, 7).unwrap();
    let _ = outcome(&late);
    assert!(world.segments().is_empty() && world.report(1).is_none());
    let (told, done) = answer();
    writer.finish(2 << 20, done);
    world.settle();
    assert!(outcome(&told).is_err());
    let gone = world.store().take_changes().replicas;
    assert!(gone.iter().any(|report| report.state == ReplicaState::Deleted), "{gone:?}");
}

impl World {
    fn put_refused(&self) -> Result<(), ozone_common::Error> {
        outcome(&self.put_later(block(1, 77), 9, &content(block(1, 77), 10), Durability::Disk))
    }
}

/// A delete can arrive before the first block, and it names no members. The replica then learns its position among the
/// members, which is its shard number, from the first writer.
#[test]
fn a_replica_that_a_delete_made_learns_its_place_from_writers() {
    let mut world = World::new(1);
    world.delete(1, 5, 3, 1).unwrap();
    assert_eq!(world.report(1).unwrap().place, 0);
    let members = [1, 2, 3].map(|n| Bytes::from(vec![n; 16]));
    let data = content(block(1, 1), 5000);
    let open = OpenBlock {
        block: block(1, 1),
        epoch: 1,
        new: NewReplica { members: &members, media: None },
        durability: Durability::Disk,
    };
    let mut writer = world.store().open_block(open).unwrap();
    world.append(&mut writer, 0, data.clone()).unwrap();
    world.finish(writer, data.len()).unwrap();
    assert_eq!(world.report(1).unwrap().place, 2);
    assert_eq!(world.store().shard(container(1)), 2, "the position is the shard number");
    let read = |shard| Read { block: block(1, 1), epoch: 1, block_length: 5000, offset: 0, length: 5000, shard };
    assert!([0, 2].iter().all(|shard| world.store().read(read(*shard)).is_ok()));
    assert_eq!(code(world.store().read(read(3)).map(drop)), ErrorCode::BlockNotFound, "another shard");
    world.close(1, 1).unwrap();
    world.settle();
    world.crash();
    assert_eq!(world.report(1).unwrap().place, 2, "closing must persist the position");
}

/// A delete creates a replica if none exists, for example after a disk was lost. That empty replica must not suggest
/// that the container had no blocks.
#[test]
fn a_replica_that_a_delete_made_does_not_tell_what_there_was() {
    let mut world = World::new(1);
    world.delete(2, 5, 3, 1).unwrap();
    world.close(2, 1).unwrap();
    world.settle();
    assert!(world.store().list_blocks(container(2), 0, 10).unwrap().is_damaged);
}

/// The replicas of a failed disk are unavailable to both writers and readers.
#[test]
fn a_container_of_a_failed_disk_is_not_begun_anew_by_late_writers() {
    let mut world = World::new(1);
    let data = content(block(1, 1), 5000);
    world.put(block(1, 1), &data).unwrap();
    world.put(block(2, 1), &data).unwrap();
    world.disk.faults.fail_syncs_after(0);
    assert_eq!(code(world.put(block(1, 2), &data)), ErrorCode::VolumeFailed);
    world.disk.faults.clear();
    let lost = |id| {
        code(
            world
                .store()
                .read(Read { block: block(id, 1), epoch: 1, block_length: 5000, offset: 0, length: 1, shard: 0 })
                .map(drop),
        )
    };
    assert_eq!(lost(1), ErrorCode::VolumeFailed);
    assert_eq!(code(world.delete(1, 1, 1, 7)), ErrorCode::VolumeFailed, "the disk may come back");
    assert_eq!(code(world.put(block(1, 3), &data)), ErrorCode::VolumeFailed, "a writer must not recreate the replica");
}

/// Writes the first block of container 1 as an import does.
fn copy_block(world: &mut World) {
    let data = content(block(1, 1), 5000);
    let (told, done) = answer();
    let crcs = windows(&data);
    let put = PutSmall { block: block(1, 1), epoch: 1, new: Default::default(), durability: Durability::Memory, crcs };
    world.store().put_small(put, data, done);
    world.settle();
    outcome(&told).unwrap();
}

/// The SCM must learn that the old replica was removed, even if its replacement is being imported by the time of the
/// report.
#[test]
fn what_a_copy_replaces_is_told_to_be_gone() {
    let mut world = filled(1);
    world.store().take_changes();
    let (told, done) = answer();
    world.store().remove(container(1), done);
    world.settle();
    outcome(&told).unwrap();
    world.store().begin_import(container(1), 0, Default::default()).unwrap();
    let changes = world.store().take_changes().replicas;
    assert!(changes.iter().any(|report| report.state == ReplicaState::Deleted), "{changes:?}");
}

#[test]
fn a_copy_that_a_crash_interrupts_is_gone() {
    let mut world = World::new(1);
    world
        .store()
        .begin_import(container(1), 0, NewReplica { members: &[Bytes::from_static(&[2; 16])], media: None })
        .unwrap();
    copy_block(&mut world);
    assert!(world.report(1).is_none(), "an incomplete import must not be reported");
    world.crash();
    world.settle();
    assert!(world.report(1).is_none());
    assert_eq!(world.store().standing(container(1)), Standing::Absent);
    world.store().begin_import(container(1), 0, Default::default()).unwrap();
}

#[test]
fn a_copy_that_lacks_blocks_is_never_taken_for_a_sound_one() {
    // Test both with one recovered block and with none.
    for has_block in [true, false] {
        for settles in [false, true] {
            let mut world = World::new(1);
            world.store().begin_import(container(1), 0, Default::default()).unwrap();
            if has_block {
                copy_block(&mut world);
            }
            world.store().end_import(container(1), 1, Some("block 2 is lost".into())).unwrap();
            let is_sound = |world: &World| world.report(1).is_some_and(|found| found.state != ReplicaState::Unhealthy);
            assert!(!is_sound(&world));
            if settles {
                world.settle();
                assert!(
                    !is_sound(&world) && world.report(1).unwrap().digest.is_some(),
                    "it must be closed and unhealthy"
                );
            }
            world.crash();
            world.settle();
            assert!(!is_sound(&world));
            assert_eq!(world.report(1).is_some(), settles, "only a closed import survives");
        }
    }
}

#[test]
fn a_damaged_replica_is_closed_once_it_is_empty_unless_it_may_have_lost_blocks() {
    for (lists_all, emptied) in [(true, ReplicaState::Closed), (false, ReplicaState::Unhealthy)] {
        let mut world = filled(1);
        {
            let shared = world.store().shared();
            let replica = shared.get(container(1)).unwrap();
            shared.quarantine(shared.volume_of(&replica).unwrap(), &replica, Damage { why: "rot".into(), lists_all });
        }
        world.delete(1, 2, 40, 3).unwrap();
        let report = world.report(1).unwrap();
        assert_eq!((report.state, report.block_count), (ReplicaState::Unhealthy, 1));
        world.delete(1, 1, 1, 4).unwrap();
        assert_eq!(world.report(1).unwrap().state, emptied);
        world.crash();
        world.settle();
        assert_eq!(world.report(1).unwrap().state, emptied, "after a restart");
    }
}

#[test]
fn another_replica_may_begin_the_moment_one_is_removed() {
    let mut world = World::new(1);
    world.put(block(1, 1), &content(block(1, 1), 5000)).unwrap();
    let shared = world.store().shared().clone();
    let (places, at_the_end) = answer();
    world.store().remove(container(1), move |removed| at_the_end(removed.map(|()| shared.places(container(1)).len())));
    world.settle();
    assert_eq!(outcome(&places).unwrap(), 1);
}

/// Adds a block to the closed replica in chunks of 1 MiB. Without `finish` the attempt is interrupted.
fn restore(world: &mut World, local: u32, epoch: u32, data: &Bytes, finish: bool) {
    let (told, done) = answer();
    world.store().discard_attempt(block(1, local), done);
    world.settle();
    outcome(&told).unwrap();
    if data.len() <= 1 << 20 && finish {
        let stored = StoredBlock { block: block(1, local), epoch, length: data.len() as u32, crc32c: 0 };
        let (told, done) = answer();
        world.store().restore_whole(&stored, windows(data), data.clone(), done);
        world.settle();
        return outcome(&told).unwrap();
    }
    let mut writer = world.store().restore_block(block(1, local), epoch).unwrap();
    for at in (0..data.len()).step_by(1 << 20) {
        world.append(&mut writer, at, data.slice(at..data.len().min(at + (1 << 20)))).unwrap();
    }
    if finish {
        world.finish(writer, data.len()).unwrap();
    }
}

#[test]
fn restored_blocks_supersede_discarded_attempts_and_older_epochs_also_after_recovery() {
    // Each entry has a local block ID, an epoch and a length.
    let wanted = [(1, 1, 3 << 20), (2, 2, 2 << 20), (3, 2, 900), (4, 1, 300_000), (5, 1, 3 << 20), (6, 2, 3 << 20)];
    let data = |local, length| content(block(1, local), length);
    let mut reference = World::new(1);
    reference.delete(1, 9, 1, 1).unwrap();
    reference.close(1, 2).unwrap();
    wanted.iter().for_each(|&(local, epoch, length)| restore(&mut reference, local, epoch, &data(local, length), true));
    let reference = reference.report(1).unwrap();

    for (seed, recover) in (2..).zip([World::settle, World::kill, World::crash, World::lose_index]) {
        let mut world = World::new(seed);
        for local in [1, 2, 4] {
            let mut writer = world.open_block(block(1, local), 1).unwrap();
            world.append(&mut writer, 0, data(local, 2 << 20)).unwrap();
            if local == 2 { world.finish(writer, 2 << 20).unwrap() } else { writer.abandon() }
        }
        world.put(block(1, 3), &data(3, 1000)).unwrap();
        world.put(block(1, 6), &data(6, 1000)).unwrap();
        world.delete(1, 9, 1, 1).unwrap();
        world.close(1, 2).unwrap();
        world.settle();
        restore(&mut world, 5, 1, &data(5, 2 << 20), false);
        recover(&mut world);
        wanted.iter().for_each(|&(local, epoch, length)| restore(&mut world, local, epoch, &data(local, length), true));
        for _ in 0..2 {
            let report = world.report(1).unwrap();
            assert_eq!((report.state, report.block_count, report.deleted_count), (ReplicaState::Closed, 6, 1));
            assert_eq!((report.digest, report.block_ids), (reference.digest, reference.block_ids), "seed {seed}");
            for (local, epoch, length) in wanted {
                assert!(world.read(block(1, local), epoch, length).unwrap() == data(local, length), "block {local}");
            }
            world.check_totals();
            recover(&mut world);
        }
    }
}

#[test]
fn a_deleted_block_is_not_restored_and_an_open_replica_is_not_merged_into() {
    let mut world = filled(1);
    let (data, before) = (content(block(1, 5), 100), world.report(1));
    let stored = StoredBlock { block: block(1, 5), epoch: 1, length: 100, crc32c: 0 };
    let (told, done) = answer();
    world.store().restore_whole(&stored, windows(&data), data.clone(), done);
    world.settle();
    assert_eq!((code(outcome(&told)), world.report(1)), (ErrorCode::BlockDeleted, before));
    world.put(block(2, 1), &data).unwrap();
    assert_eq!(code(world.store().restore_block(block(2, 2), 1).map(drop)), ErrorCode::ContainerNotOpen);
}

#[test]
fn a_dropped_member_closes_without_waiting_for_its_open_blocks() {
    let mut world = World::new(1);
    let mut writer = world.open_block(block(1, 1), 1).unwrap();
    world.append(&mut writer, 0, content(block(1, 1), 1 << 20)).unwrap();
    let (told, done) = answer();
    world.store().close_container(container(1), 2, (&[Bytes::from_static(&[77; 16])], 0), done);
    world.settle();
    outcome(&told).unwrap();
    assert_eq!(world.report(1).unwrap().state, ReplicaState::Closed);
}
