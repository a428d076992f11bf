//! Tests of the store on a full disk. No data is lost, reads and deletes keep working, and writes resume once space is
//! free.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::env::Disk;
use ozone_common::id::BlockId;
use ozone_common::reserve::SLICES;

use super::fixture::{Fixture, PendingResult, block, container, content, error_code, pending_result, take_result};
use crate::background::watchdog;
use crate::replica::segment_writer::SegmentWriter;
use crate::store::{Durability, NewReplica, Options, ReplicaState};

const WINDOW: usize = 16 << 10;

#[test]
fn full_disk_rejects_writes_without_side_effects() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    fixture.put(block(1, 1), &data).unwrap();
    // A write that would use the reserved space is refused before anything is written.
    fixture.disk.faults.set_available((1 << 20) + 4000);
    fixture.run_background();
    assert_eq!(error_code(fixture.put(block(1, 2), &data)), ErrorCode::DiskFull);
    fixture.disk.faults.set_available(1 << 30);
    fixture.run_background();
    // Another process takes the space before the store notices.
    fixture.disk.faults.set_available(6000);
    let results: Vec<_> = (2..5).map(|local| fixture.submit_put(block(1, local), 1, &data, Durability::Disk)).collect();
    while fixture.writers.iter_mut().any(|writer| writer.run_once()) {}
    results.iter().for_each(|pending| assert_eq!(error_code(take_result(pending)), ErrorCode::DiskFull));
    fixture.disk.faults.clear();
    fixture.run_background();
    let rows = fixture.rows();
    fixture.put(block(1, 2), &data).unwrap();
    assert_eq!(fixture.read(block(1, 2), 1, 5000).unwrap(), data, "a refused write must not use up the block ID");
    assert_eq!(fixture.rows().len(), rows.len() + 1);
    fixture.crash();
    for local in [1, 2] {
        assert_eq!(fixture.read(block(1, local), 1, 5000).unwrap(), data);
    }
    assert_eq!(error_code(fixture.read(block(1, 3), 1, 5000)), ErrorCode::BlockNotFound);
}

#[test]
fn reads_and_deletes_work_when_others_fill_the_disk() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    fixture.put(block(1, 1), &data).unwrap();
    fixture.put(block(1, 2), &data).unwrap();
    fixture.disk.faults.set_available(0);
    assert_eq!(error_code(fixture.delete(1, 1, 1, 1)), ErrorCode::DiskFull);
    fixture.clock.advance(1000);
    fixture.run_background();
    assert_eq!(
        error_code(fixture.put(block(1, 3), &data)),
        ErrorCode::DiskFull,
        "new blocks must not use the reserved space"
    );
    fixture.delete(1, 1, 1, 1).unwrap();
    assert_eq!(error_code(fixture.read(block(1, 1), 1, 5000)), ErrorCode::BlockNotFound);
    assert_eq!(fixture.read(block(1, 2), 1, 5000).unwrap(), data);
    let (removed, done) = pending_result();
    fixture.store().remove(container(1), done);
    fixture.run_until_idle();
    take_result(&removed).unwrap();
    assert_eq!(fixture.store().usage()[0].failed, None);
}

/// Returns a killed store with three replicas, each with an active small and an active bulk segment. Also returns the
/// blocks that were written.
fn killed_store() -> (Fixture, Vec<(BlockId, Bytes)>) {
    let mut fixture = Fixture::new(1);
    let lengths = (1..=3).flat_map(|id| [(block(id, 1), 5000), (block(id, 2), 200_000)]);
    let blocks: Vec<_> = lengths.map(|(block, length)| (block, content(block, length))).collect();
    blocks.iter().for_each(|(block, data)| fixture.put(*block, data).unwrap());
    fixture.drop_store();
    fixture.crash_indexes();
    (fixture, blocks)
}

fn assert_readable(fixture: &Fixture, blocks: &[(BlockId, Bytes)]) {
    for (block, data) in blocks {
        assert_eq!(fixture.read(*block, 1, data.len()).unwrap(), *data);
    }
    fixture.check_totals();
}

#[test]
fn startup_survives_disk_filling_at_any_point() {
    for writes in 0.. {
        let (mut fixture, blocks) = killed_store();
        fixture.disk.faults.fill_after(writes);
        fixture.open();
        assert_readable(&fixture, &blocks);
        if fixture.store().usage()[0].available_bytes > 0 {
            assert!(writes >= 6, "recovery must end all six segments");
            break;
        }
    }
}

#[test]
fn retried_startup_still_reports_corruption() {
    for (is_missing, writes) in
        [false, true].into_iter().flat_map(|is_missing| (0..4).map(move |writes| (is_missing, writes)))
    {
        let mut fixture = Fixture::new(1);
        fixture.put(block(1, 1), &content(block(1, 1), 5000)).unwrap();
        fixture.restart();
        fixture.drop_store();
        let segment = &fixture.segments()[0];
        match is_missing {
            true => fixture.disk.remove_file(segment).unwrap(),
            false => fixture.disk.open(segment, false).unwrap().set_len(1000).unwrap(),
        }
        fixture.disk.faults.fill_after(writes);
        fixture.open();
        fixture.disk.faults.clear();
        fixture.run_until_idle();
        assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Unhealthy, "{is_missing} {writes}");
    }
}

#[test]
fn startup_releases_reserve_when_index_has_no_space() {
    for full_opens in 1..=SLICES + 1 {
        let (mut fixture, blocks) = killed_store();
        *fixture.full_index_opens.lock() = full_opens;
        if full_opens > SLICES {
            assert_eq!(error_code(fixture.try_open()), ErrorCode::VolumeFailed);
        }
        fixture.open();
        assert_readable(&fixture, &blocks);
    }
}

#[test]
fn full_disk_accepts_deletes_of_unknown_blocks() {
    let mut fixture = Fixture::new(1);
    fixture.disk.faults.set_available(0);
    fixture.clock.advance(1000);
    fixture.run_background();
    fixture.delete(9, 1, 1, 1).unwrap();
    assert_eq!(error_code(fixture.put(block(9, 2), &content(block(9, 2), 100))), ErrorCode::DiskFull);
}

#[test]
fn full_disk_reclaims_space_of_deleted_blocks() {
    let mut fixture = Fixture::new(1);
    for local in 1..=50 {
        fixture.put(block(1, local), &content(block(1, local), 100_000)).unwrap();
    }
    fixture.close(1, 1).unwrap();
    let sparse = fixture.segments();
    fixture.disk.faults.set_available(0);
    fixture.clock.advance(1000);
    fixture.run_background();
    // Compaction must copy the remaining blocks into the reserved space.
    fixture.delete(1, 1, 44, 1).unwrap();
    for _ in 0..3 {
        fixture.clock.advance(61_000);
        fixture.run_until_idle();
    }
    assert!(fixture.segments().iter().all(|segment| !sparse.contains(segment)), "{:?}", fixture.segments());
    assert_eq!(fixture.read(block(1, 50), 1, 100_000).unwrap(), content(block(1, 50), 100_000));
}

#[test]
fn retries_segment_removal_once_space_is_free() {
    let mut fixture = Fixture::new(1);
    fixture.put(block(1, 1), &content(block(1, 1), 5000)).unwrap();
    fixture.close(1, 1).unwrap();
    // Another process also takes the reserved space, as each slice is released.
    for _ in 0..5 {
        fixture.disk.faults.set_available(0);
        fixture.clock.advance(1000);
        fixture.run_background();
    }
    // Enough space for a tombstone, but not for an index flush.
    fixture.disk.faults.set_available(5000);
    fixture.delete(1, 1, 1, 1).unwrap();
    let segments_before = fixture.segments().len();
    fixture.disk.faults.clear();
    for _ in 0..3 {
        fixture.clock.advance(61_000);
        fixture.run_until_idle();
    }
    assert!(
        fixture.segments().len() < segments_before,
        "the removal must be retried without another delete: {:?}",
        fixture.segments()
    );
    assert_eq!(fixture.store().usage()[0].failed, None);
}

#[test]
fn retries_segment_removal_after_failed_manifest_write() {
    let mut fixture = Fixture::new(1);
    // Use so many members that the manifest is larger than the remaining free space.
    let members: Vec<Bytes> = (0..70_000_u128).map(|n| Bytes::from(n.to_be_bytes().to_vec())).collect();
    let (data, new_replica) = (content(block(1, 1), 5000), NewReplica { members: &members, media: None });
    let (pending, done) = pending_result();
    let (durability, crcs) = (Durability::Disk, ozone_common::checksum::windows(&data));
    let put = crate::store::PutSmall { block: block(1, 1), epoch: 1, new_replica, durability, crcs };
    fixture.store().put_small(put, data, done);
    fixture.run_until_idle();
    take_result(&pending).unwrap();
    fixture.close(1, 1).unwrap();
    fixture.disk.faults.set_available(1 << 20);
    for _ in 0..3 {
        fixture.delete(1, 1, 1, 1).unwrap();
        fixture.clock.advance(61_000);
        fixture.run_until_idle();
    }
    assert_eq!(fixture.segments().len(), 2, "the segment must stay while the manifest cannot be written");
    fixture.disk.faults.clear();
    fixture.clock.advance(61_000);
    fixture.run_until_idle();
    assert_eq!(fixture.segments().len(), 1, "{:?}", fixture.segments());
    fixture.restart();
    assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed);
}

#[test]
fn removes_replica_while_index_is_out_of_space() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    for id in [1, 2] {
        fixture.put(block(id, 1), &data).unwrap();
    }
    fixture.close(1, 1).unwrap();
    let (removed, done) = pending_result();
    fixture.store().remove(container(1), done);
    fixture.run_background();
    while fixture.writers.iter_mut().any(SegmentWriter::run_once) {}
    fixture.indexes[0].set_full(true);
    for _ in 0..100 {
        fixture.clock.advance(1000);
        fixture.run_background();
    }
    take_result(&removed).unwrap();
    assert_eq!(fixture.report(1), None);
    assert_eq!(fixture.store().usage()[0].failed, None);
    assert!(
        fixture.store().shared().candidate_volumes(container(1)).is_empty(),
        "a new replica must not mix with the leftover files"
    );
    assert_eq!(fixture.read(block(2, 1), 1, 5000).unwrap(), data);
    fixture.indexes[0].set_full(false);
    fixture.run_until_idle();
    assert_eq!(fixture.segments().len(), 1, "{:?}", fixture.segments());
    assert_eq!(fixture.store().shared().candidate_volumes(container(1)).len(), 1);
    // The removed replica must not come back after a power failure.
    fixture.crash();
    assert_eq!(fixture.report(1), None);
    fixture.check_totals();
}

#[test]
fn writes_wait_for_a_full_index_while_reads_continue() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    fixture.put(block(1, 1), &data).unwrap();
    let put = fixture.submit_put(block(1, 2), 1, &data, Durability::Disk);
    let shared = fixture.store().shared().clone();
    let volume = shared.volumes().next().unwrap().clone();
    fixture.indexes[0].set_full(true);
    let mut writers = std::mem::take(&mut fixture.writers);
    let writer_thread = std::thread::spawn(move || {
        while writers.iter_mut().any(SegmentWriter::run_once) {}
        writers
    });
    while !volume.index.is_waiting_for_space() {
        std::thread::yield_now();
    }
    for _ in 0..100 {
        fixture.clock.advance(1000);
        watchdog::check_volumes(&shared, shared.clock.boot());
    }
    assert_eq!(volume.failure(), None, "a full disk must not count as hung");
    assert!(put.lock().is_none());
    assert_eq!(fixture.read(block(1, 1), 1, 5000).unwrap(), data);
    fixture.indexes[0].set_full(false);
    fixture.writers = writer_thread.join().unwrap();
    take_result(&put).unwrap();
    assert_eq!(fixture.read(block(1, 2), 1, 5000).unwrap(), data);
}

#[test]
fn retries_hole_punching_after_disk_was_full() {
    let mut fixture = Fixture::new(1);
    let large = content(block(1, 1), 1 << 20);
    for local in [1, 2] {
        let mut writer = fixture.open_block(block(1, local), 1).unwrap();
        fixture.append(&mut writer, 0, large.clone()).unwrap();
        fixture.finish(writer, large.len()).unwrap();
    }
    let delete = fixture.submit_delete(1, 1, 1, 1);
    while fixture.writers.iter_mut().any(SegmentWriter::run_once) {}
    take_result(&delete).unwrap();
    let path = fixture.segments().into_iter().find(|path| path.extension().unwrap() == "bulk").unwrap();
    let is_punched = |fixture: &Fixture| fixture.file(&path)[8192..1 << 20].iter().all(|byte| *byte == 0);
    fixture.disk.faults.set_available(0);
    fixture.run_background();
    // The second tick sees that the disk is full, and retries immediately.
    fixture.run_background();
    fixture.disk.faults.clear();
    fixture.run_background();
    assert!(!is_punched(&fixture), "punching must have failed on the full disk");
    assert_eq!(fixture.failing_tasks(), ["maintenance and compaction"]);
    fixture.clock.advance(10_000);
    fixture.run_background();
    assert!(is_punched(&fixture), "punching must be retried without another delete");
    assert_eq!(fixture.store().usage()[0].failed, None);
}

#[test]
fn removes_replica_while_a_segment_awaits_removal() {
    let mut fixture = Fixture::new(1);
    let small = content(block(1, 1), 100 << 10);
    for local in 0..100 {
        fixture.put(block(1, local), &small).unwrap();
    }
    fixture.close(1, 1).unwrap();
    fixture.delete(1, 10, 90, 1).unwrap();
    fixture.run_until_idle();
    let (removed, done) = pending_result();
    fixture.store().remove(container(1), done);
    fixture.run_until_idle();
    take_result(&removed).unwrap();
    fixture.clock.advance(60_001);
    fixture.run_until_idle();
    assert_eq!(fixture.store().usage()[0].failed, None, "the volume must stay in use");
}

/// Runs out of space at each point of a put, finish, delete and close in turn, and then frees the space again.
#[test]
fn full_disk_is_not_treated_as_failed() {
    let succeeded = |pending: &PendingResult| {
        take_result(pending).map_err(|error| assert_eq!(error.code, ErrorCode::DiskFull, "{error}")).is_ok()
    };
    for available in (0..).step_by(61) {
        let mut fixture = Fixture::new(1);
        let data = content(block(1, 1), 700);
        let mut writer = fixture.open_block(block(1, 4), 1).unwrap();
        fixture.append(&mut writer, 0, content(block(1, 4), WINDOW)).unwrap();
        for local in [1, 2] {
            fixture.put(block(1, local), &data).unwrap();
        }
        fixture.disk.faults.set_available(available);
        let put = fixture.submit_put(block(1, 3), 1, &data, Durability::Disk);
        let (finish, done) = pending_result();
        writer.finish(WINDOW as u64, done);
        let delete = fixture.submit_delete(1, 1, 1, 1);
        while fixture.writers.iter_mut().any(SegmentWriter::run_once) {}
        let (close, done) = pending_result();
        fixture.store().close_container(container(1), 1, (&[], 0), done);
        fixture.run_until_idle();
        let successes = [&put, &finish, &delete].map(succeeded);
        assert_eq!(fixture.store().usage()[0].failed, None, "{available} bytes");
        let is_closed = fixture.report(1).unwrap().state == ReplicaState::Closed;

        fixture.disk.faults.clear();
        fixture.clock.advance(Options::default().seal_grace_ms);
        fixture.run_until_idle();
        assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closed, "{available} bytes");
        take_result(&close).unwrap();
        for restarted in [false, true] {
            assert_eq!(fixture.read(block(1, 2), 1, 700).unwrap(), data);
            assert_eq!(fixture.read(block(1, 1), 1, 700).is_err(), successes[2], "{available} bytes");
            assert_eq!(fixture.read(block(1, 3), 1, 700).is_ok(), successes[0], "{available} bytes");
            assert_eq!(fixture.read(block(1, 4), 1, WINDOW).is_ok(), successes[1], "{available} bytes");
            if !restarted {
                fixture.restart();
            }
        }
        if is_closed {
            assert!(available > 61 && successes == [true; 3]);
            return;
        }
    }
}

/// Advances the clock by a minute, running compaction along the way.
fn wait_a_minute(fixture: &mut Fixture) {
    for _ in 0..12 {
        fixture.clock.advance(5_001);
        fixture.run_until_idle();
    }
}

fn segment_bytes(fixture: &Fixture) -> u64 {
    fixture.segments().iter().map(|path| fixture.disk.open(path, false).unwrap().len().unwrap()).sum()
}

#[test]
fn deleting_part_of_a_full_disk_frees_its_space_and_writes_resume() {
    // Each case has the block size, the interval between deleted blocks, and whether the container is closed first.
    for (size, every, closed) in [(64 << 10, 3, false), (64 << 10, 7, true), (4000, 3, false), (120 << 10, 2, true)] {
        let mut fixture = Fixture::new(1);
        fixture.disk.mount(&Fixture::volume_path(0), 12 << 20);
        fixture.restart();
        let data = content(block(1, 0), size);
        let count = (0..).find(|local| fixture.put(block(1, *local), &data).is_err()).unwrap();
        if closed {
            fixture.close(1, 1).unwrap();
        }
        wait_a_minute(&mut fixture);
        assert_eq!(error_code(fixture.put(block(2, 0), &data)), ErrorCode::DiskFull);
        // The reserve takes no space on this simulated mount, so releasing it frees nothing for a large flush.
        ozone_kvstore::Store::flush(&fixture.indexes[0]).unwrap();
        let full = segment_bytes(&fixture);
        let deletes: Vec<_> = (0..count).step_by(every).map(|local| fixture.submit_delete(1, local, 1, 1)).collect();
        wait_a_minute(&mut fixture);
        deletes.iter().for_each(|delete| take_result(delete).unwrap());
        let (freed, deleted) = (full.saturating_sub(segment_bytes(&fixture)), (deletes.len() * size) as u64);
        assert!(freed >= deleted * 9 / 10, "{size} {every}: {freed} of {deleted} bytes were freed");
        fixture.put(block(2, 0), &data).unwrap();

        fixture.crash();
        for local in 0..count {
            let expected = (!(local as usize).is_multiple_of(every)).then(|| data.to_vec());
            assert!(fixture.read(block(1, local), 1, size).ok() == expected, "{size} {every}: block {local}");
        }
        fixture.check_totals();
    }
}

#[test]
fn deleting_everything_frees_the_active_segments_of_an_open_container() {
    for size in [100 << 10, 500 << 10] {
        let mut fixture = Fixture::new(1);
        let data = content(block(1, 0), size);
        (0..50).for_each(|local| fixture.put(block(1, local), &data).unwrap());
        fixture.delete(1, 0, 50, 1).unwrap();
        wait_a_minute(&mut fixture);
        wait_a_minute(&mut fixture);
        assert!(segment_bytes(&fixture) < 1000, "{size}: {:?}", fixture.segments());
        fixture.put(block(1, 50), &data).unwrap();
        fixture.crash();
        assert_eq!(fixture.read(block(1, 50), 1, size).unwrap(), data);
        assert!(fixture.read(block(1, 49), 1, size).is_err());
    }
}

#[test]
fn space_deleted_earlier_is_freed_when_the_disk_fills_up() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 0), 100 << 10);
    (0..20).for_each(|local| fixture.put(block(1, local), &data).unwrap());
    fixture.delete(1, 0, 5, 1).unwrap();
    wait_a_minute(&mut fixture);
    let before = segment_bytes(&fixture);
    assert!(before > 20 * (100 << 10), "not worth a rewrite while there is space");
    fixture.disk.faults.set_available(20 << 20);
    wait_a_minute(&mut fixture);
    assert!(segment_bytes(&fixture) < before - 4 * (100 << 10));
}

#[test]
fn segment_of_tombstones_is_not_rewritten_repeatedly() {
    let mut fixture = Fixture::new(1);
    fixture.disk.faults.set_available(20 << 20);
    let deletes: Vec<_> = (0..4000).map(|n| fixture.submit_delete(1, 2 * n, 1, 1)).collect();
    wait_a_minute(&mut fixture);
    deletes.iter().for_each(|delete| take_result(delete).unwrap());
    let before = fixture.segments();
    fixture.delete(1, 10_000, 1, 2).unwrap();
    wait_a_minute(&mut fixture);
    assert!(before.iter().all(|segment| fixture.segments().contains(segment)), "{before:?} {:?}", fixture.segments());
}
