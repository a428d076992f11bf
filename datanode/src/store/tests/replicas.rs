//! Tests of listing, importing, merging into and removing whole replicas, including crashes in between.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::checksum::windows;

use super::fixture::{Fixture, block, container, content, error_code, pending_result, take_result};
use crate::format::manifest::Corruption;
use crate::store::{
    BlockPage, Durability, NewReplica, OpenBlock, PutSmall, Read, ReplicaCondition, ReplicaState, StoredBlock,
};

/// Returns a fixture with a closed replica of container 1 that has blocks of all kinds.
fn populated_fixture(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed);
    for local in 1..=30 {
        fixture.put(block(1, local), &content(block(1, local), 1 + 997 * local as usize)).unwrap();
    }
    let large = content(block(1, 40), 3 << 20);
    let mut writer = fixture.open_block(block(1, 40), 1).unwrap();
    fixture.append(&mut writer, 0, large.clone()).unwrap();
    fixture.finish(writer, large.len()).unwrap();
    let mut writer = fixture.open_block(block(1, 41), 1).unwrap();
    fixture.append(&mut writer, 0, large.slice(..1 << 20)).unwrap();
    drop(writer);
    fixture.seal(block(1, 41), 2, Some(100_000)).unwrap();
    fixture.delete(1, 5, 3, 1).unwrap();
    fixture.delete(1, 100, 50, 2).unwrap();
    fixture.close(1, 2).unwrap();
    fixture.run_until_idle();
    fixture
}

fn pages(fixture: &Fixture, limit: usize) -> Vec<BlockPage> {
    let (mut all, mut next) = (Vec::new(), Some(0));
    while let Some(first) = next {
        let page = fixture.store().list_blocks(container(1), first, limit).unwrap();
        next = page.next;
        all.push(page);
    }
    all
}

#[test]
fn imported_replica_has_the_digest_of_its_source() {
    let source = populated_fixture(1);
    for limit in [1, 7, 1000] {
        let mut target = Fixture::new(2);
        target
            .store()
            .begin_import(container(1), 0, NewReplica { members: &[Bytes::from_static(&[2; 16])], media: None })
            .unwrap();
        assert_eq!(
            error_code(target.store().begin_import(container(1), 0, Default::default())),
            ErrorCode::InvalidArgument
        );
        let mut deletes = Vec::new();
        for page in pages(&source, limit) {
            assert!(page.blocks.len() <= limit);
            for stored in page.blocks {
                let data = Bytes::from(source.read(stored.block, stored.epoch, stored.length as usize).unwrap());
                let (pending, done) = pending_result();
                let (block, epoch, crcs) = (stored.block, stored.epoch, windows(&data));
                let put =
                    PutSmall { block, epoch, new_replica: Default::default(), durability: Durability::Memory, crcs };
                target.store().put_small(put, data, done);
                target.run_until_idle();
                take_result(&pending).unwrap();
            }
            deletes.extend(page.deleted);
            assert!(target.report(1).is_none(), "an incomplete import must not be reported");
        }
        for range in deletes {
            target.delete(1, range.first, range.count, 0).unwrap();
        }
        target.store().end_import(container(1), 2, None).unwrap();
        target.run_until_idle();
        let (original, imported) = (source.report(1).unwrap(), target.report(1).unwrap());
        assert_eq!(
            (imported.state, imported.digest, imported.block_count),
            (ReplicaState::Closed, original.digest, original.block_count)
        );
        assert_eq!(pages(&target, limit), pages(&source, limit));
        assert_eq!((imported.deleted_count, imported.block_ids), (53, original.block_ids));
        target.crash();
        assert_eq!(target.report(1).unwrap().digest, original.digest);
        target.check_totals();
    }
}

#[test]
fn page_limit_also_applies_to_deleted_ranges() {
    let mut fixture = Fixture::new(1);
    let live = [3, 50, 90];
    for local in live {
        fixture.put(block(1, local), &content(block(1, local), 10)).unwrap();
    }
    let deleted: Vec<u32> = (4..100).step_by(2).filter(|local| !live.contains(local)).collect();
    for local in &deleted {
        fixture.delete(1, *local, 1, 1).unwrap();
    }
    fixture.close(1, 1).unwrap();
    for limit in [1, 7, 1000] {
        let (mut blocks, mut deleted_ranges) = (Vec::new(), Vec::new());
        for page in pages(&fixture, limit) {
            assert!(page.blocks.len() <= limit && page.deleted.len() <= limit);
            blocks.extend(page.blocks.iter().map(|stored| stored.block.local()));
            deleted_ranges.extend(page.deleted.iter().map(|range| (range.first, range.count)));
        }
        assert_eq!(blocks, live, "{limit}");
        assert_eq!(deleted_ranges, deleted.iter().map(|local| (*local, 1)).collect::<Vec<_>>(), "{limit}");
    }
}

#[test]
fn lists_only_closed_replicas() {
    let mut fixture = Fixture::new(1);
    assert_eq!(error_code(fixture.store().list_blocks(container(1), 0, 10)), ErrorCode::ContainerNotFound);
    fixture.put(block(1, 1), &content(block(1, 1), 10)).unwrap();
    assert_eq!(error_code(fixture.store().list_blocks(container(1), 0, 10)), ErrorCode::ContainerNotOpen);
}

#[test]
fn removal_is_atomic_across_crashes() {
    for steps in 0..12 {
        for power_failure in [false, true] {
            let mut fixture = populated_fixture(steps);
            let digest = fixture.report(1).unwrap().digest;
            let (pending, done) = pending_result();
            fixture.store().remove(container(1), done);
            assert_eq!(error_code(fixture.put_refused()), ErrorCode::ContainerNotOpen);
            for _ in 0..steps {
                fixture.writers.iter_mut().for_each(|writer| {
                    writer.run_once();
                });
                fixture.run_background();
            }
            let was_acknowledged = pending.lock().is_some();
            if power_failure {
                fixture.crash()
            } else {
                fixture.kill()
            }
            match fixture.report(1) {
                Some(report) => assert!(!was_acknowledged && report.digest == digest, "{steps}"),
                None => assert!(fixture.segments().is_empty(), "{steps}"),
            }
            let (pending, done) = pending_result();
            fixture.store().remove(container(1), done);
            fixture.run_until_idle();
            take_result(&pending).unwrap();
            assert!(fixture.report(1).is_none() && fixture.segments().is_empty());
            fixture.restart();
            assert!(fixture.report(1).is_none() && fixture.rows().is_empty(), "{:?}", fixture.rows());
            // Only an import may recreate the replica. A client that still writes to it has an outdated token.
            let put = |fixture: &mut Fixture| fixture.put(block(1, 1), &content(block(1, 1), 10));
            assert_eq!(error_code(put(&mut fixture)), ErrorCode::ContainerNotOpen);
            assert_eq!(error_code(fixture.seal(block(1, 2), 2, None)), ErrorCode::ContainerNotOpen);
            fixture.delete(1, 1, 5, 9).unwrap();
            assert!(fixture.report(1).is_none());
            fixture.store().begin_import(container(1), 0, Default::default()).unwrap();
            assert_eq!(error_code(put(&mut fixture)), ErrorCode::ContainerNotOpen);
            fixture.store().end_import(container(1), 3, None).unwrap();
            fixture.run_until_idle();
            assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed);
        }
    }
}

#[test]
fn removal_waits_for_in_flight_writes() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 2), 2 << 20);
    let mut writer = fixture.open_block(block(1, 2), 1).unwrap();
    fixture.append(&mut writer, 0, data.slice(..1 << 20)).unwrap();
    let late = Fixture::submit_append(&mut writer, 1 << 20, data.slice(1 << 20..));
    let (pending, done) = pending_result();
    fixture.store().remove(container(1), done);
    let deleted = fixture.submit_delete(1, 9, 1, 7);
    fixture.run_until_idle();
    take_result(&pending).unwrap();
    assert_eq!(
        error_code(take_result(&deleted)),
        ErrorCode::Overloaded,
        "the removal is not complete and may still fail"
    );
    fixture.delete(1, 9, 1, 7).unwrap();
    let _ = take_result(&late);
    assert!(fixture.segments().is_empty() && fixture.report(1).is_none());
    let (pending, done) = pending_result();
    writer.finish(2 << 20, done);
    fixture.run_until_idle();
    assert!(take_result(&pending).is_err());
    let changes = fixture.store().take_changes().replicas;
    assert!(changes.iter().any(|report| report.state == ReplicaState::Deleted), "{changes:?}");
}

impl Fixture {
    fn put_refused(&self) -> Result<(), ozone_common::Error> {
        take_result(&self.submit_put(block(1, 77), 9, &content(block(1, 77), 10), Durability::Disk))
    }
}

/// A delete can arrive before the first block, and it names no members. The replica then learns its position among the
/// members, which is its shard number, from the first writer.
#[test]
fn replica_created_by_a_delete_learns_its_shard_from_writers() {
    let mut fixture = Fixture::new(1);
    fixture.delete(1, 5, 3, 1).unwrap();
    assert_eq!(fixture.report(1).unwrap().member_position, 0);
    let members = [1, 2, 3].map(|n| Bytes::from(vec![n; 16]));
    let data = content(block(1, 1), 5000);
    let open = OpenBlock {
        block: block(1, 1),
        epoch: 1,
        new_replica: NewReplica { members: &members, media: None },
        durability: Durability::Disk,
    };
    let mut writer = fixture.store().open_block(open).unwrap();
    fixture.append(&mut writer, 0, data.clone()).unwrap();
    fixture.finish(writer, data.len()).unwrap();
    assert_eq!(fixture.report(1).unwrap().member_position, 2);
    assert_eq!(fixture.store().shard(container(1)), 2, "the position is the shard number");
    let read = |shard| Read { block: block(1, 1), epoch: 1, block_length: 5000, offset: 0, length: 5000, shard };
    assert!([0, 2].iter().all(|shard| fixture.store().read(read(*shard)).is_ok()));
    assert_eq!(error_code(fixture.store().read(read(3)).map(drop)), ErrorCode::BlockNotFound, "another shard");
    fixture.close(1, 1).unwrap();
    fixture.run_until_idle();
    fixture.crash();
    assert_eq!(fixture.report(1).unwrap().member_position, 2, "closing must persist the position");
}

/// A delete creates a replica if none exists, for example after a disk was lost. That empty replica must not suggest
/// that the container had no blocks.
#[test]
fn replica_created_by_a_delete_is_listed_as_incomplete() {
    let mut fixture = Fixture::new(1);
    fixture.delete(2, 5, 3, 1).unwrap();
    fixture.close(2, 1).unwrap();
    fixture.run_until_idle();
    assert!(fixture.store().list_blocks(container(2), 0, 10).unwrap().may_have_lost_blocks);
}

/// The replicas of a failed disk are unavailable to both writers and readers.
#[test]
fn late_writers_do_not_recreate_a_replica_of_a_failed_disk() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    fixture.put(block(1, 1), &data).unwrap();
    fixture.put(block(2, 1), &data).unwrap();
    fixture.disk.faults.fail_syncs_after(0);
    assert_eq!(error_code(fixture.put(block(1, 2), &data)), ErrorCode::VolumeFailed);
    fixture.disk.faults.clear();
    let read_error = |id| {
        error_code(
            fixture
                .store()
                .read(Read { block: block(id, 1), epoch: 1, block_length: 5000, offset: 0, length: 1, shard: 0 })
                .map(drop),
        )
    };
    assert_eq!(read_error(1), ErrorCode::VolumeFailed);
    assert_eq!(error_code(fixture.delete(1, 1, 1, 7)), ErrorCode::VolumeFailed, "the disk may come back");
    assert_eq!(
        error_code(fixture.put(block(1, 3), &data)),
        ErrorCode::VolumeFailed,
        "a writer must not recreate the replica"
    );
}

/// Writes the first block of container 1 as an import does.
fn import_block(fixture: &mut Fixture) {
    let data = content(block(1, 1), 5000);
    let (pending, done) = pending_result();
    let crcs = windows(&data);
    let put = PutSmall {
        block: block(1, 1),
        epoch: 1,
        new_replica: Default::default(),
        durability: Durability::Memory,
        crcs,
    };
    fixture.store().put_small(put, data, done);
    fixture.run_until_idle();
    take_result(&pending).unwrap();
}

/// The SCM must learn that the old replica was removed, even if its replacement is being imported by the time of the
/// report.
#[test]
fn replica_replaced_by_an_import_is_reported_deleted() {
    let mut fixture = populated_fixture(1);
    fixture.store().take_changes();
    let (pending, done) = pending_result();
    fixture.store().remove(container(1), done);
    fixture.run_until_idle();
    take_result(&pending).unwrap();
    fixture.store().begin_import(container(1), 0, Default::default()).unwrap();
    let changes = fixture.store().take_changes().replicas;
    assert!(changes.iter().any(|report| report.state == ReplicaState::Deleted), "{changes:?}");
}

#[test]
fn crash_discards_an_incomplete_import() {
    let mut fixture = Fixture::new(1);
    fixture
        .store()
        .begin_import(container(1), 0, NewReplica { members: &[Bytes::from_static(&[2; 16])], media: None })
        .unwrap();
    import_block(&mut fixture);
    assert!(fixture.report(1).is_none(), "an incomplete import must not be reported");
    fixture.crash();
    fixture.run_until_idle();
    assert!(fixture.report(1).is_none());
    assert_eq!(fixture.store().replica_condition(container(1)), ReplicaCondition::Absent);
    fixture.store().begin_import(container(1), 0, Default::default()).unwrap();
}

#[test]
fn first_report_of_an_import_has_the_containers_epoch() {
    let fixture = Fixture::new(1);
    let store = fixture.store();
    for number in 1..=300 {
        store.begin_import(container(number), 0, Default::default()).unwrap();
        let replica = store.shared.get(container(number)).unwrap();
        replica.state.lock().on_disk = true;
        let started = std::sync::Barrier::new(2);
        let first = std::thread::scope(|scope| {
            let reporter = scope.spawn(|| {
                started.wait();
                std::iter::repeat_with(|| replica.report(store.shared.datanode)).flatten().next()
            });
            started.wait();
            store.end_import(container(number), 7, None).unwrap();
            reporter.join().unwrap()
        });
        assert_eq!(first.unwrap().epoch, 7);
    }
}

#[test]
fn import_with_lost_blocks_is_never_reported_healthy() {
    // Test both with one recovered block and with none.
    for has_block in [true, false] {
        for closes_before_crash in [false, true] {
            let mut fixture = Fixture::new(1);
            fixture.store().begin_import(container(1), 0, Default::default()).unwrap();
            if has_block {
                import_block(&mut fixture);
            }
            fixture.store().end_import(container(1), 1, Some("block 2 is lost".into())).unwrap();
            let is_healthy =
                |fixture: &Fixture| fixture.report(1).is_some_and(|found| found.state != ReplicaState::Unhealthy);
            assert!(!is_healthy(&fixture));
            if closes_before_crash {
                fixture.run_until_idle();
                assert!(
                    !is_healthy(&fixture) && fixture.report(1).unwrap().digest.is_some(),
                    "it must be closed and unhealthy"
                );
            }
            fixture.crash();
            fixture.run_until_idle();
            assert!(!is_healthy(&fixture));
            assert_eq!(fixture.report(1).is_some(), closes_before_crash, "only a closed import survives");
        }
    }
}

#[test]
fn emptied_corrupt_replica_becomes_healthy_unless_blocks_were_lost() {
    for (lists_all, emptied) in [(true, ReplicaState::Closed), (false, ReplicaState::Unhealthy)] {
        let mut fixture = populated_fixture(1);
        {
            let shared = fixture.store().shared();
            let replica = shared.get(container(1)).unwrap();
            shared.quarantine(
                &shared.volume_of(&replica).unwrap(),
                &replica,
                Corruption { reason: "rot".into(), index_complete: lists_all },
            );
        }
        fixture.delete(1, 2, 40, 3).unwrap();
        let report = fixture.report(1).unwrap();
        assert_eq!((report.state, report.block_count), (ReplicaState::Unhealthy, 1));
        fixture.delete(1, 1, 1, 4).unwrap();
        assert_eq!(fixture.report(1).unwrap().state, emptied);
        fixture.crash();
        fixture.run_until_idle();
        assert_eq!(fixture.report(1).unwrap().state, emptied, "after a restart");
    }
}

#[test]
fn replica_can_be_recreated_as_soon_as_removal_completes() {
    let mut fixture = Fixture::new(1);
    fixture.put(block(1, 1), &content(block(1, 1), 5000)).unwrap();
    let shared = fixture.store().shared().clone();
    let (candidates, done) = pending_result();
    fixture
        .store()
        .remove(container(1), move |removed| done(removed.map(|()| shared.candidate_volumes(container(1)).len())));
    fixture.run_until_idle();
    assert_eq!(take_result(&candidates).unwrap(), 1);
}

/// Adds a block to the closed replica in chunks of 1 MiB. Without `finish` the attempt is interrupted.
fn restore(fixture: &mut Fixture, local: u32, epoch: u32, data: &Bytes, finish: bool) {
    let (pending, done) = pending_result();
    fixture.store().discard_attempt(block(1, local), done);
    fixture.run_until_idle();
    take_result(&pending).unwrap();
    if data.len() <= 1 << 20 && finish {
        let stored = StoredBlock { block: block(1, local), epoch, length: data.len() as u32, crc32c: 0 };
        let (pending, done) = pending_result();
        fixture.store().restore_whole(&stored, windows(data), data.clone(), done);
        fixture.run_until_idle();
        return take_result(&pending).unwrap();
    }
    let mut writer = fixture.store().restore_block(block(1, local), epoch).unwrap();
    for at in (0..data.len()).step_by(1 << 20) {
        fixture.append(&mut writer, at, data.slice(at..data.len().min(at + (1 << 20)))).unwrap();
    }
    if finish {
        fixture.finish(writer, data.len()).unwrap();
    }
}

#[test]
fn restored_blocks_supersede_attempts_and_older_epochs() {
    // Each entry has a local block ID, an epoch and a length.
    let expected = [(1, 1, 3 << 20), (2, 2, 2 << 20), (3, 2, 900), (4, 1, 300_000), (5, 1, 3 << 20), (6, 2, 3 << 20)];
    let data = |local, length| content(block(1, local), length);
    let mut reference = Fixture::new(1);
    reference.delete(1, 9, 1, 1).unwrap();
    reference.close(1, 2).unwrap();
    expected
        .iter()
        .for_each(|&(local, epoch, length)| restore(&mut reference, local, epoch, &data(local, length), true));
    let reference = reference.report(1).unwrap();

    for (seed, recover) in (2..).zip([Fixture::run_until_idle, Fixture::kill, Fixture::crash, Fixture::lose_index]) {
        let mut fixture = Fixture::new(seed);
        for local in [1, 2, 4] {
            let mut writer = fixture.open_block(block(1, local), 1).unwrap();
            fixture.append(&mut writer, 0, data(local, 2 << 20)).unwrap();
            if local == 2 { fixture.finish(writer, 2 << 20).unwrap() } else { writer.abandon() }
        }
        fixture.put(block(1, 3), &data(3, 1000)).unwrap();
        fixture.put(block(1, 6), &data(6, 1000)).unwrap();
        fixture.delete(1, 9, 1, 1).unwrap();
        fixture.close(1, 2).unwrap();
        fixture.run_until_idle();
        restore(&mut fixture, 5, 1, &data(5, 2 << 20), false);
        recover(&mut fixture);
        expected
            .iter()
            .for_each(|&(local, epoch, length)| restore(&mut fixture, local, epoch, &data(local, length), true));
        for _ in 0..2 {
            let report = fixture.report(1).unwrap();
            assert_eq!((report.state, report.block_count, report.deleted_count), (ReplicaState::Closed, 6, 1));
            assert_eq!((report.digest, report.block_ids), (reference.digest, reference.block_ids), "seed {seed}");
            for (local, epoch, length) in expected {
                assert!(fixture.read(block(1, local), epoch, length).unwrap() == data(local, length), "block {local}");
            }
            fixture.check_totals();
            recover(&mut fixture);
        }
    }
}

#[test]
fn rejects_restore_of_deleted_block_or_into_open_replica() {
    let mut fixture = populated_fixture(1);
    let (data, before) = (content(block(1, 5), 100), fixture.report(1));
    let stored = StoredBlock { block: block(1, 5), epoch: 1, length: 100, crc32c: 0 };
    let (pending, done) = pending_result();
    fixture.store().restore_whole(&stored, windows(&data), data.clone(), done);
    fixture.run_until_idle();
    assert_eq!((error_code(take_result(&pending)), fixture.report(1)), (ErrorCode::BlockDeleted, before));
    fixture.put(block(2, 1), &data).unwrap();
    assert_eq!(error_code(fixture.store().restore_block(block(2, 2), 1).map(drop)), ErrorCode::ContainerNotOpen);
}

#[test]
fn a_dropped_member_closes_without_waiting_for_its_open_blocks() {
    let mut fixture = Fixture::new(1);
    let mut writer = fixture.open_block(block(1, 1), 1).unwrap();
    fixture.append(&mut writer, 0, content(block(1, 1), 1 << 20)).unwrap();
    let (pending, done) = pending_result();
    fixture.store().close_container(container(1), 2, (&[Bytes::from_static(&[77; 16])], 0), done);
    fixture.run_until_idle();
    take_result(&pending).unwrap();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed);
}
