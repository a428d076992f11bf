//! Tests of each store operation, on an in-memory disk.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::env::Disk;
use ozone_kvstore::Store as _;

use super::fixture::{Fixture, block, container, content, error_code, pending_result, take_result};
use crate::background::watchdog;
use crate::replica::close::{CloseAttempt, try_close};
use crate::replica_state::{Phase, Removal};
use crate::store::{Durability, NewReplica, ReplicaState, Seal};
use crate::volume::write_queue::Rejected;

const WINDOW: usize = 16 << 10;

#[test]
fn reads_any_range_of_a_small_block() {
    let mut fixture = Fixture::new(1);
    for (local, length) in
        [0usize, 1, 4096, WINDOW - 1, WINDOW, WINDOW + 1, 5 * WINDOW + 7, 300 << 10].into_iter().enumerate()
    {
        let block = block(1, local as u32);
        let data = content(block, length);
        fixture.put(block, &data).unwrap();
        for (offset, count) in [(0, length), (0, 1), (length / 2, 1), (length / 2, length - length / 2), (WINDOW, 1)] {
            if count > 0 && offset + count <= length {
                let read = fixture.read_range(block, 1, length as u64, offset as u64, count as u64).unwrap();
                assert_eq!(read, data[offset..offset + count], "{length}: {offset}+{count}");
            }
        }
        // Read the block as if it had been committed with a shorter length.
        if length > 2 {
            assert_eq!(fixture.read(block, 1, length - 2).unwrap(), data[..length - 2], "{length}");
        }
        assert_eq!(
            error_code(fixture.read_range(block, 1, length as u64, 0, length as u64 + 1)),
            ErrorCode::InvalidArgument
        );
        assert_eq!(error_code(fixture.read_range(block, 1, length as u64, 0, 0)), ErrorCode::InvalidArgument);
        assert_eq!(error_code(fixture.read(block, 1, length + 1)), ErrorCode::BlockNotFound);
        if length > 0 {
            assert_eq!(error_code(fixture.read(block, 2, length)), ErrorCode::BlockNotFound);
        }
    }
    fixture.check_totals();
}

/// The bulk writer writes its batches in whole pages.
#[test]
fn payload_may_end_at_any_offset_in_a_page() {
    let mut fixture = Fixture::new(1);
    let lengths = || (0..20).chain(4090..4100).map(|short| (300 << 10) - short).enumerate();
    for (local, length) in lengths() {
        let block = block(1, local as u32);
        fixture.put(block, &content(block, length)).unwrap();
    }
    for _ in 0..2 {
        for (local, length) in lengths() {
            let block = block(1, local as u32);
            assert_eq!(fixture.read(block, 1, length).unwrap(), content(block, length), "{length}");
        }
        fixture.restart();
    }
    fixture.check_totals();
}

#[test]
fn rejects_invalid_puts_without_side_effects() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 100);
    let (pending, done) = pending_result();
    let put = crate::store::PutSmall {
        block: block(1, 1),
        epoch: 3,
        new_replica: Default::default(),
        durability: Durability::Disk,
        crcs: vec![7],
    };
    fixture.store().put_small(put.clone(), data.clone(), done);
    assert_eq!(error_code(take_result(&pending)), ErrorCode::Corrupt, "corrupted in transit");
    let (pending, done) = pending_result();
    let members = [Bytes::from_static(b"short")];
    let crcs = ozone_common::checksum::windows(&data);
    fixture.store().put_small(
        crate::store::PutSmall { new_replica: NewReplica { members: &members, media: None }, crcs, ..put },
        data.clone(),
        done,
    );
    assert_eq!(error_code(take_result(&pending)), ErrorCode::InvalidArgument, "invalid member IDs");
    fixture.run_until_idle();
    assert!(fixture.report(1).is_none() && fixture.segments().is_empty());

    let first = fixture.submit_put(block(1, 1), 3, &data, Durability::Disk);
    let twice = fixture.submit_put(block(1, 1), 3, &data, Durability::Disk);
    fixture.run_until_idle();
    take_result(&first).unwrap();
    assert_eq!(error_code(take_result(&twice)), ErrorCode::InvalidBlock);
    let stale = fixture.submit_put(block(1, 2), 2, &data, Durability::Disk);
    assert_eq!(error_code(take_result(&stale)), ErrorCode::StaleEpoch, "the replica was created under epoch 3");
    fixture.close(1, 3).unwrap();
    let late = fixture.submit_put(block(1, 3), 3, &data, Durability::Disk);
    assert_eq!(error_code(take_result(&late)), ErrorCode::ContainerNotOpen);
    assert_eq!(fixture.report(1).unwrap().block_count, 1);
}

#[test]
fn chunked_block_is_readable_once_finished() {
    let mut fixture = Fixture::new(1);
    let block = block(1, 1);
    let data = content(block, (5 << 20) + 100);
    let mut writer = fixture.open_block(block, 1).unwrap();
    assert_eq!(error_code(fixture.open_block(block, 1).map(|_| ())), ErrorCode::InvalidBlock);
    let sizes = [1 << 20, 4 << 20, 100];
    let mut end = 0;
    let mut results = Vec::new();
    for size in sizes {
        results.push(Fixture::submit_append(&mut writer, end, data.slice(end..end + size)));
        end += size;
    }
    fixture.run_until_idle();
    results.iter().for_each(|pending| take_result(pending).unwrap());
    assert_eq!(error_code(fixture.read(block, 1, 100)), ErrorCode::BlockNotFound, "the block is not final yet");
    fixture.finish(writer, end).unwrap();
    assert_eq!(fixture.read(block, 1, end).unwrap(), data);
    for (offset, length) in [(0, 1), ((1 << 20) - 1, 2), (3 << 20, 2 << 20), (end - 1, 1), (5 << 20, 100)] {
        let part = fixture.read_range(block, 1, end as u64, offset as u64, length as u64).unwrap();
        assert_eq!(part, data[offset..offset + length], "{offset}+{length}");
    }
    fixture.check_totals();
    for restart in 0..2 {
        fixture.restart();
        assert_eq!(fixture.read(block, 1, end).unwrap(), data, "restart {restart}");
    }
}

#[test]
fn out_of_order_chunk_fails_the_block() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 3 * WINDOW);
    let cases: [(&str, &[(usize, usize)]); 3] = [
        ("a gap", &[(0, WINDOW), (2 * WINDOW, WINDOW)]),
        ("a repeat", &[(0, WINDOW), (0, WINDOW)]),
        ("after a partial window", &[(0, 100), (100, WINDOW)]),
    ];
    for (local, (case, chunks)) in cases.into_iter().enumerate() {
        let mut writer = fixture.open_block(block(1, local as u32), 1).unwrap();
        let (first, second) = (chunks[0], chunks[1]);
        fixture.append(&mut writer, first.0, data.slice(..first.1)).unwrap();
        assert_eq!(
            error_code(fixture.append(&mut writer, second.0, data.slice(..second.1))),
            ErrorCode::OutOfOrder,
            "{case}"
        );
        assert_eq!(error_code(fixture.append(&mut writer, first.1, data.slice(..16))), ErrorCode::OutOfOrder, "{case}");
        assert_eq!(error_code(fixture.finish(writer, first.1)), ErrorCode::OutOfOrder, "{case}");
    }
    let mut writer = fixture.open_block(block(1, 9), 1).unwrap();
    fixture.append(&mut writer, 0, data.slice(..10)).unwrap();
    assert_eq!(error_code(fixture.finish(writer, 11)), ErrorCode::OutOfOrder, "wrong length");
}

#[test]
fn seals_a_block_at_any_length() {
    let mut fixture = Fixture::new(1);
    let total = (2 << 20) + 5;
    // Seal at a chunk boundary, at a window boundary, within windows, at the full length and at zero.
    for (local, length) in [1 << 20, (1 << 20) + WINDOW, (1 << 20) + 17, 5, total, 0, total - 1].into_iter().enumerate()
    {
        let block = block(1, local as u32);
        let data = content(block, total);
        let mut writer = fixture.open_block(block, 1).unwrap();
        fixture.append(&mut writer, 0, data.slice(..1 << 20)).unwrap();
        fixture.append(&mut writer, 1 << 20, data.slice(1 << 20..)).unwrap();
        assert_eq!(error_code(fixture.seal(block, 2, Some(total as u64 + 1))), ErrorCode::BlockNotFound);
        assert_eq!(fixture.seal(block, 2, Some(length as u64)).unwrap(), length as u64);
        assert_eq!(fixture.seal(block, 2, Some(length as u64)).unwrap(), length as u64, "a repeated seal");
        assert_eq!(fixture.seal(block, 2, None).unwrap(), length as u64);
        let late = Fixture::submit_append(&mut writer, total, data.slice(..1));
        assert_eq!(error_code(take_result(&late)), ErrorCode::StaleEpoch);
        assert_eq!(error_code(fixture.seal(block, 1, Some(length as u64))), ErrorCode::StaleEpoch);
        assert_eq!(error_code(fixture.seal(block, 2, Some(length as u64 + 1))), ErrorCode::StaleEpoch);
        if length > 0 {
            assert_eq!(fixture.read(block, 2, length).unwrap(), data[..length]);
            assert_eq!(fixture.read(block, 1, length).unwrap(), data[..length], "a reader with an older epoch");
        }
        // Seal again under a higher epoch, at a shorter length.
        let shorter = length / 2;
        assert_eq!(fixture.seal(block, 3, Some(shorter as u64)).unwrap(), shorter as u64);
        if shorter > 0 {
            assert_eq!(fixture.read(block, 3, shorter).unwrap(), data[..shorter]);
        }
        fixture.check_totals();
    }
    let before = fixture.rows();
    fixture.lose_index();
    assert_eq!(fixture.rows(), before, "the rebuilt index must be identical");
    fixture.crash();
    assert_eq!(fixture.rows(), before);
}

#[test]
fn epoch_promise_rejects_stale_writes() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 100);
    assert_eq!(fixture.seal(block(1, 1), 5, None).unwrap(), 0, "the block does not exist yet");
    let late = fixture.submit_put(block(1, 1), 4, &data, Durability::Disk);
    fixture.run_until_idle();
    assert_eq!(error_code(take_result(&late)), ErrorCode::StaleEpoch);
    let current = fixture.submit_put(block(1, 1), 5, &data, Durability::Disk);
    fixture.run_until_idle();
    take_result(&current).unwrap();
    assert_eq!(fixture.read(block(1, 1), 5, 100).unwrap(), data);
    // A promise also stops a writer that has already opened its block under a lower epoch.
    let mut stale_writer = fixture.open_block(block(1, 2), 5).unwrap();
    fixture.append(&mut stale_writer, 0, content(block(1, 2), WINDOW)).unwrap();
    assert_eq!(fixture.seal(block(1, 2), 6, None).unwrap(), WINDOW as u64);
    assert_eq!(error_code(fixture.append(&mut stale_writer, WINDOW, data.clone())), ErrorCode::StaleEpoch);
    assert_eq!(fixture.seal(block(1, 2), 6, Some(WINDOW as u64)).unwrap(), WINDOW as u64);
    assert_eq!(error_code(fixture.seal(block(9, 1), 1, Some(1))), ErrorCode::BlockNotFound, "no replica");
    fixture.check_totals();
    let before = fixture.rows();
    fixture.lose_index();
    assert_eq!(fixture.rows(), before);
}

#[test]
fn deleted_blocks_cannot_be_read_or_rewritten() {
    let mut fixture = Fixture::new(1);
    for local in 0..20 {
        fixture.put(block(1, local), &content(block(1, local), 5000)).unwrap();
    }
    let mut writer = fixture.open_block(block(1, 50), 1).unwrap();
    fixture.append(&mut writer, 0, content(block(1, 50), WINDOW)).unwrap();
    fixture.delete(1, 5, 10, 7).unwrap();
    fixture.delete(1, 40, 20, 8).unwrap();
    fixture.delete(1, 5, 10, 7).unwrap();
    assert_eq!(error_code(fixture.append(&mut writer, WINDOW, content(block(1, 50), 10))), ErrorCode::BlockDeleted);
    for local in 0..20 {
        let read = fixture.read(block(1, local), 1, 5000);
        match local {
            5..15 => assert_eq!(error_code(read), ErrorCode::BlockNotFound),
            _ => assert_eq!(read.unwrap(), content(block(1, local), 5000)),
        }
    }
    for local in [5, 14, 40, 59] {
        assert_eq!(
            error_code(fixture.put(block(1, local), &content(block(1, local), 10))),
            ErrorCode::BlockDeleted,
            "{local}"
        );
        assert_eq!(error_code(fixture.seal(block(1, local), 9, None)), ErrorCode::BlockDeleted, "{local}");
    }
    fixture.put(block(1, 39), &content(block(1, 39), 10)).unwrap();
    let report = fixture.report(1).unwrap();
    assert_eq!((report.block_count, report.delete_sequence), (11, 8));
    fixture.check_totals();
    assert_eq!(error_code(fixture.delete(1, 1, 0, 9)), ErrorCode::InvalidArgument);
    assert_eq!(error_code(fixture.delete(1, 1 << 23, 1 << 24, 9)), ErrorCode::InvalidArgument);
    // A delete also rejects late writes to a container that this store never had.
    fixture.delete(2, 3, 1, 9).unwrap();
    assert_eq!(error_code(fixture.put(block(2, 3), &content(block(2, 3), 10))), ErrorCode::BlockDeleted);
    let before = fixture.rows();
    fixture.lose_index();
    assert_eq!(fixture.rows(), before);
}

#[test]
fn digest_does_not_depend_on_write_order() {
    let digest = |order: &[u32], seed: u64| {
        let mut fixture = Fixture::new(seed);
        for local in order {
            fixture.put(block(1, *local), &content(block(1, *local), 1000 + *local as usize)).unwrap();
        }
        fixture.delete(1, 2, 1, 1).unwrap();
        fixture.close(1, 1).unwrap();
        let report = fixture.report(1).unwrap();
        assert_eq!(report.state, ReplicaState::Closed);
        fixture.delete(1, 3, 4, 2).unwrap();
        let after = fixture.report(1).unwrap().digest;
        assert_ne!(after, report.digest);
        fixture.restart();
        assert_eq!(fixture.report(1).unwrap().digest, after);
        fixture.lose_index();
        assert_eq!(fixture.report(1).unwrap().digest, after, "after an index rebuild");
        (report.digest.unwrap(), after.unwrap())
    };
    assert_eq!(digest(&[1, 2, 3, 4], 1), digest(&[4, 2, 1, 3], 2));
    assert_ne!(digest(&[1, 2, 3, 4], 1).0, digest(&[1, 2, 3, 5], 1).0);
}

#[test]
fn close_waits_for_open_blocks() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), WINDOW);
    let mut finished = fixture.open_block(block(1, 1), 1).unwrap();
    let mut sealed = fixture.open_block(block(1, 2), 1).unwrap();
    let mut disconnected = fixture.open_block(block(1, 3), 1).unwrap();
    let mut abandoned = fixture.open_block(block(1, 4), 1).unwrap();
    for writer in [&mut finished, &mut sealed, &mut disconnected, &mut abandoned] {
        fixture.append(writer, 0, data.clone()).unwrap();
    }
    fixture.close(1, 2).unwrap();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closing);
    assert_eq!(error_code(fixture.put(block(1, 5), &data)), ErrorCode::ContainerNotOpen);
    fixture.append(&mut finished, WINDOW, data.clone()).unwrap();
    fixture.finish(finished, 2 * WINDOW).unwrap();
    drop(sealed);
    assert_eq!(fixture.seal(block(1, 2), 2, Some(WINDOW as u64)).unwrap(), WINDOW as u64);
    abandoned.abandon();
    drop(disconnected);
    fixture.run_until_idle();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closing, "block 3 may still be sealed");
    fixture.clock.advance(30_001);
    fixture.run_until_idle();
    let report = fixture.report(1).unwrap();
    assert_eq!((report.state, report.block_count, report.epoch), (ReplicaState::Closed, 2, 2));
    assert_eq!(error_code(fixture.seal(block(1, 3), 2, Some(WINDOW as u64))), ErrorCode::BlockNotFound);
    // A final block's epoch can still increase, because its writer may have lost another member datanode.
    assert_eq!(fixture.seal(block(1, 1), 3, Some(2 * WINDOW as u64)).unwrap(), 2 * WINDOW as u64);
    assert_eq!(fixture.read(block(1, 1), 3, WINDOW).unwrap(), data);
    assert_ne!(fixture.report(1).unwrap().digest, report.digest);
    let before = fixture.rows();
    fixture.lose_index();
    assert_eq!(fixture.rows(), before);
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed);
}

#[test]
fn closing_a_missing_container_creates_an_empty_replica() {
    let mut fixture = Fixture::new(1);
    fixture.close(4, 2).unwrap();
    let report = fixture.report(4).unwrap();
    assert_eq!((report.state, report.epoch, report.block_count), (ReplicaState::Closed, 2, 0));
    assert_eq!(error_code(fixture.put(block(4, 1), &content(block(4, 1), 10))), ErrorCode::ContainerNotOpen);
    fixture.crash();
    assert_eq!(fixture.report(4).unwrap().state, ReplicaState::Closed);
}

#[test]
fn restart_stops_writes_but_keeps_open_blocks_sealable() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 2 * WINDOW);
    let mut writer = fixture.open_block(block(1, 1), 1).unwrap();
    fixture.append(&mut writer, 0, data.slice(..WINDOW)).unwrap();
    fixture.append(&mut writer, WINDOW, data.slice(WINDOW..)).unwrap();
    fixture.kill();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closing);
    assert_eq!(error_code(fixture.put(block(1, 2), &data)), ErrorCode::ContainerNotOpen);
    assert_eq!(fixture.seal(block(1, 1), 2, None).unwrap(), 2 * WINDOW as u64);
    assert_eq!(fixture.seal(block(1, 1), 2, Some(WINDOW as u64)).unwrap(), WINDOW as u64);
    assert_eq!(fixture.read(block(1, 1), 2, WINDOW).unwrap(), data[..WINDOW]);
    fixture.run_until_idle();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closing, "no close was requested yet");
    fixture.close(1, 2).unwrap();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed);
}

#[test]
fn lost_sector_at_startup_affects_only_its_replica() {
    for offset in [0, 100, 5_000, 9_000] {
        for closed in [true, false] {
            let mut fixture = Fixture::new(1);
            for id in [1, 2] {
                for local in [1, 2] {
                    fixture.put(block(id, local), &content(block(id, local), 5_000)).unwrap();
                }
            }
            if closed {
                fixture.close(1, 1).unwrap();
            }
            let segment =
                fixture.segments().into_iter().find(|path| path.starts_with("/v1/containers/0000000001")).unwrap();
            fixture.disk.lose_sector(&segment, offset);
            for _ in 0..2 {
                fixture.restart();
                assert_eq!(fixture.store().usage()[0].failed, None, "sector at {offset}");
                assert_eq!(fixture.read(block(2, 1), 1, 5_000).unwrap(), content(block(2, 1), 5_000));
                assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Unhealthy, "sector at {offset}");
            }
        }
    }
}

#[test]
fn failed_sync_takes_the_volume_out_of_use() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    fixture.put(block(1, 1), &data).unwrap();
    fixture.store().take_changes();
    fixture.disk.faults.fail_syncs_after(0);
    assert_eq!(error_code(fixture.put(block(1, 2), &data)), ErrorCode::VolumeFailed);
    fixture.disk.faults.clear();
    assert_eq!(error_code(fixture.put(block(1, 3), &data)), ErrorCode::VolumeFailed, "the volume must stay failed");
    assert_eq!(error_code(fixture.read(block(1, 1), 1, 5000)), ErrorCode::VolumeFailed);
    assert_eq!(error_code(fixture.seal(block(1, 1), 2, None)), ErrorCode::VolumeFailed);
    let changes = fixture.store().take_changes();
    assert!(changes.volumes_changed);
    assert_eq!(changes.replicas.iter().map(|r| r.state).collect::<Vec<_>>(), [ReplicaState::Deleted]);
    assert!(fixture.store().report().is_empty());
    assert!(fixture.store().usage()[0].failed.as_ref().unwrap().contains("sync a segment"));
    fixture.crash();
    assert_eq!(fixture.read(block(1, 1), 1, 5000).unwrap(), data);
}

#[test]
fn corrupt_byte_is_reported_and_quarantines_the_replica() {
    for in_header in [false, true] {
        let mut fixture = Fixture::new(1);
        let data = content(block(1, 1), 5000);
        fixture.put(block(1, 1), &data).unwrap();
        fixture.put(block(1, 2), &data).unwrap();
        let path = fixture.segments().remove(0);
        let at = fixture.file(&path).windows(64).position(|bytes| bytes == &data[..64]).unwrap();
        fixture.disk.corrupt(&path, if in_header { at as u64 - 12 } else { at as u64 + 70 }, 8);
        assert_eq!(error_code(fixture.read(block(1, 1), 1, 5000)), ErrorCode::Corrupt);
        fixture.run_until_idle();
        let changes = fixture.store().take_changes();
        assert_eq!(changes.corrupt.iter().map(|corrupt| corrupt.block).collect::<Vec<_>>(), [block(1, 1)]);
        assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Unhealthy);
        assert_eq!(fixture.read(block(1, 2), 1, 5000).unwrap(), data, "intact blocks must stay readable");
        assert_eq!(error_code(fixture.put(block(1, 3), &data)), ErrorCode::ContainerNotOpen);
        fixture.restart();
        assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Unhealthy, "the quarantine must be durable");
        // Reporting an intact block as corrupt changes nothing.
        fixture.store().report_corrupt(block(1, 2), 0);
        fixture.run_until_idle();
        assert!(fixture.store().take_changes().corrupt.is_empty());
    }
}

#[test]
fn recovery_distinguishes_corruption_from_a_torn_tail() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    for local in 1..5 {
        fixture.put(block(1, local), &data).unwrap();
    }
    let path = fixture.segments().remove(0);
    let second = 32 + (5000u64 + 52).next_multiple_of(8);
    fixture.disk.corrupt(&path, second + 20, 1);
    fixture.lose_index();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Unhealthy);
    for local in [1, 3, 4] {
        assert_eq!(fixture.read(block(1, local), 1, 5000).unwrap(), data, "{local}");
    }
    assert_eq!(error_code(fixture.read(block(1, 2), 1, 5000)), ErrorCode::BlockNotFound);
    // A missing segment also makes a closed replica unhealthy.
    fixture.put(block(2, 1), &data).unwrap();
    fixture.close(2, 1).unwrap();
    let path = fixture.segments().into_iter().find(|path| path.to_string_lossy().contains("0000000002/")).unwrap();
    fixture.disk.remove_file(&path).unwrap();
    fixture.restart();
    assert_eq!(fixture.report(2).unwrap().state, ReplicaState::Unhealthy);
}

#[test]
fn recovers_with_an_empty_segment_and_an_index_ahead_of_the_data() {
    let mut lost = 0;
    for seed in 0..20 {
        let mut fixture = Fixture::new(seed);
        let data = content(block(1, 1), 300 << 10);
        let pending = fixture.submit_put(block(1, 1), 1, &data, Durability::Memory);
        fixture.run_until_idle();
        take_result(&pending).unwrap();
        fixture.indexes[0].flush().unwrap();
        let path = fixture.segments().remove(0).with_file_name("00000002.small");
        fixture.disk.open(&path, true).unwrap();
        fixture.disk.sync_dir(path.parent().unwrap()).unwrap();
        fixture.crash();
        assert!(fixture.store().usage()[0].failed.is_none());
        lost += u32::from(fixture.read(block(1, 1), 1, data.len()).is_err());
        assert!(!fixture.segments().contains(&path));
    }
    assert!(lost > 0, "some seed must lose the unsynced block");
}

#[test]
fn reclaims_space_of_deleted_blocks() {
    let mut fixture = Fixture::new(1);
    // Small blocks are reclaimed by rewriting the sparse segment.
    let small = content(block(1, 1), 100 << 10);
    for local in 0..100 {
        fixture.put(block(1, local), &small).unwrap();
    }
    // Large blocks are reclaimed by punching holes.
    let large = content(block(1, 200), 1 << 20);
    for local in 200..204 {
        let mut writer = fixture.open_block(block(1, local), 1).unwrap();
        fixture.append(&mut writer, 0, large.clone()).unwrap();
        fixture.finish(writer, large.len()).unwrap();
    }
    fixture.seal(block(1, 3), 2, Some(70_000)).unwrap();
    fixture.close(1, 1).unwrap();
    fixture.delete(1, 10, 90, 1).unwrap();
    fixture.delete(1, 201, 2, 2).unwrap();
    fixture.run_until_idle();
    let zeros = |fixture: &Fixture| {
        let bulk = fixture.segments().into_iter().find(|path| path.extension().unwrap() == "bulk").unwrap();
        fixture.file(&bulk).iter().filter(|byte| **byte == 0).count()
    };
    assert!(zeros(&fixture) > 2 << 20, "holes must be punched");
    let check = |fixture: &Fixture| {
        for local in (0..10).filter(|local| *local != 3) {
            assert_eq!(fixture.read(block(1, local), 1, small.len()).unwrap(), small, "{local}");
        }
        assert_eq!(fixture.read(block(1, 3), 2, 70_000).unwrap(), small[..70_000]);
        for local in [200, 203] {
            assert_eq!(fixture.read(block(1, local), 1, large.len()).unwrap(), large);
        }
        assert_eq!(error_code(fixture.read(block(1, 10), 1, small.len())), ErrorCode::BlockNotFound);
        fixture.check_totals();
    };
    check(&fixture);
    let sizes = |fixture: &Fixture| fixture.segments().iter().map(|path| fixture.file(path).len()).sum::<usize>();
    let before = sizes(&fixture);
    fixture.clock.advance(60_001);
    fixture.run_until_idle();
    assert!(sizes(&fixture) < before - (9 << 20), "{} of {before}", sizes(&fixture));
    check(&fixture);
    let (rows, digest) = (fixture.rows(), fixture.report(1).unwrap().digest);
    fixture.lose_index();
    check(&fixture);
    assert_eq!(fixture.rows(), rows);
    assert_eq!(fixture.report(1).unwrap().digest, digest);
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed, "no segment may be reported missing");
    fixture.delete(1, 0, 300, 3).unwrap();
    fixture.run_until_idle();
    assert!(
        !fixture.segments().iter().any(|path| path.extension().unwrap() == "bulk"),
        "dead segments must be removed"
    );
    fixture.restart();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed);
}

#[test]
fn reports_usage_and_defers_seal_of_an_in_flight_block() {
    let fixture = Fixture::new(1);
    let usage = fixture.store().usage();
    assert_eq!(usage.len(), 1);
    assert!(usage[0].failed.is_none() && usage[0].capacity_bytes > usage[0].available_bytes);
    // A seal must be retried if the block's record is still in flight.
    let data = content(block(1, 1), 10);
    let put = fixture.submit_put(block(1, 1), 1, &data, Durability::Disk);
    let (pending, done) = pending_result();
    fixture.store().seal(Seal { block: block(1, 1), epoch: 2, length: None }, done);
    assert_eq!(error_code(take_result(&pending)), ErrorCode::Overloaded);
    assert!(put.lock().is_none());
    assert_eq!(fixture.store().shared().get(container(1)).map(|replica| replica.volume), Some(0));
}

#[test]
fn startup_skips_a_hung_disk() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    fixture.put(block(1, 1), &data).unwrap();
    fixture.add_volume();
    let gate = std::sync::Arc::new(parking_lot::Mutex::new(()));
    fixture.hanging_volume = Some((1, gate.clone()));
    fixture.restart();
    assert_eq!(fixture.store().usage()[1].failed, None, "a suspended process must not count as a hung disk");
    let _blocked = gate.lock();
    fixture.restart();
    assert!(fixture.store().usage()[1].failed.as_ref().unwrap().contains("opening the volume made no progress"));
    assert_eq!(fixture.read(block(1, 1), 1, 5000).unwrap(), data);
}

#[test]
fn hung_disk_is_taken_out_of_use_while_others_continue() {
    let mut fixture = Fixture::new(1);
    fixture.add_volume();
    fixture.restart();
    let data = content(block(1, 1), 5000);
    for id in [1, 2] {
        fixture.put(block(id, 1), &data).unwrap();
    }
    let shared = fixture.store().shared().clone();
    let hanging = shared.volume_of(&shared.get(container(1)).unwrap()).unwrap().clone();
    assert_ne!(hanging.number, shared.get(container(2)).unwrap().volume);
    // A writer thread is stuck in a disk access, and a put is queued behind it.
    let access = hanging.io_tracker.begin();
    let queued = fixture.submit_put(block(1, 2), 1, &data, Durability::Disk);
    let late = fixture.submit_put(block(1, 3), 1, &data, Durability::Disk);
    let job = hanging.small_queue.pop_last().unwrap();
    let wait = |ms: u64, last_check| {
        let step = 1000;
        (0..ms / step).fold(last_check, |last_check, _| {
            fixture.clock.advance(step);
            watchdog::check_volumes(&shared, last_check)
        })
    };
    let last_check = wait(50_000, shared.clock.boot());
    // The whole process is suspended, including the access.
    fixture.clock.advance(3_600_000);
    let last_check = watchdog::check_volumes(&shared, last_check);
    let last_check = wait(59_000, last_check);
    assert!(queued.lock().is_none() && hanging.failure().is_none(), "the timeout has not expired yet");
    wait(1000, last_check);
    assert_eq!(error_code(take_result(&queued)), ErrorCode::VolumeFailed);
    let Err(Rejected(job, error)) = hanging.small_queue.push(job) else { panic!("a hung volume accepted a job") };
    job.reject(error);
    assert_eq!(error_code(take_result(&late)), ErrorCode::VolumeFailed);
    assert_eq!(error_code(fixture.read(block(1, 1), 1, 5000)), ErrorCode::VolumeFailed);
    assert_eq!(fixture.report(1), None);
    drop(access);
    fixture.put(block(2, 2), &data).unwrap();
    assert_eq!(fixture.read(block(2, 2), 1, 5000).unwrap(), data);
}

#[test]
fn probe_detects_a_failed_disk_without_client_writes() {
    let mut fixture = Fixture::new(1);
    fixture.disk.faults.fail_syncs_after(0);
    fixture.run_until_idle();
    assert_eq!(fixture.store().usage()[0].failed, None, "the probe has not run yet");
    fixture.clock.advance(60_000);
    fixture.run_background();
    let failed = fixture.store().usage()[0].failed.clone().unwrap();
    assert!(failed.contains("write a small file"), "{failed}");
}

#[test]
fn does_not_create_replica_on_a_disk_that_just_failed() {
    let mut fixture = Fixture::new(1);
    fixture.add_volume();
    fixture.restart();
    let shared = fixture.store().shared().clone();
    for remaining in [1, 0] {
        let candidates = shared.candidate_volumes(container(1));
        assert_eq!(candidates.len(), remaining + 1);
        shared.handle_disk_error(&candidates[0], &candidates[0].error("simulated failure"));
        let created = shared.create_replica(container(1), 1, NewReplica::default(), candidates);
        if remaining == 0 {
            assert_eq!(error_code(created), ErrorCode::VolumeFailed);
        } else {
            assert!(shared.volume_of(&created.unwrap()).is_ok());
        }
    }
}

#[test]
fn empty_replica_records_members_only_if_no_disk_was_lost() {
    let mut fixture = Fixture::new(1);
    let close = |fixture: &mut Fixture| {
        let (pending, done) = pending_result();
        fixture.store().close_container(container(1), 1, (&[Bytes::from_static(&[2; 16])], 900_000), done);
        fixture.run_until_idle();
        take_result(&pending).unwrap();
        let report = fixture.report(1).unwrap();
        assert_eq!(report.state, ReplicaState::Closed);
        report.member_position
    };
    fixture.store().set_complete_since(None);
    assert_eq!(close(&mut fixture), 0, "the replica may be on an offline disk");
    fixture.store().set_complete_since(Some(900_000));
    assert_eq!(close(&mut fixture), 0, "the SCM's clock may be ahead");
    fixture.store().set_complete_since(Some(800_000));
    fixture.clock.jump_to(850_000);
    assert_eq!(close(&mut fixture), 0, "the SCM's clock was far ahead");
    fixture.clock.jump_to(1_000_000);
    assert_eq!(close(&mut fixture), 1);
}

#[test]
fn too_many_open_files_does_not_fail_the_disk() {
    let fixture = Fixture::new(1);
    let shared = fixture.store().shared().clone();
    let volume = shared.volumes().next().unwrap().clone();
    for (errno, code) in
        [(rustix::io::Errno::MFILE, ErrorCode::Overloaded), (rustix::io::Errno::IO, ErrorCode::VolumeFailed)]
    {
        let error = volume.write_error("open a segment", &std::io::Error::from_raw_os_error(errno.raw_os_error()));
        assert_eq!(error.code, code);
        shared.handle_disk_error(&volume, &error);
        assert_eq!(volume.failure().is_some(), code == ErrorCode::VolumeFailed);
    }
}

#[test]
fn does_not_close_a_replica_that_is_being_removed() {
    let mut fixture = Fixture::new(1);
    fixture.put(block(1, 1), &content(block(1, 1), 5000)).unwrap();
    let shared = fixture.store().shared().clone();
    let replica = shared.get(container(1)).unwrap();
    let closing = Phase::Closing { requested: true };
    {
        let mut state = replica.state.lock();
        (state.phase, state.removal) = (closing, Removal::EndingSegments);
    }
    assert!(matches!(try_close(&shared, &replica), CloseAttempt::Done));
    assert_eq!(replica.state.lock().phase, closing, "the removal may already have deleted the directory");
}
