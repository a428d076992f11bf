//! Tests of ordering: a crash, a refused job or a concurrent call between two steps must not change the outcome.

use ozone_common::ErrorCode;

use super::fixture::{Fixture, block, container, content, error_code, take_result};
use crate::store::{Durability, ReplicaState};

#[test]
fn crash_after_compaction_reports_no_missing_segment() {
    let small = content(block(1, 1), 100 << 10);
    // The seed decides how much of the index survives the kill.
    for seed in 0..12 {
        let mut fixture = Fixture::new(seed);
        let puts = (0..100).map(|local| fixture.submit_put(block(1, local), 1, &small, Durability::Disk));
        let puts: Vec<_> = puts.collect();
        fixture.run_until_idle();
        puts.iter().for_each(|put| take_result(put).unwrap());
        fixture.delete(1, 10, 90, 1).unwrap();
        fixture.restart();
        fixture.run_until_idle();
        let before = fixture.segments();
        for _ in 0..2 {
            fixture.clock.advance(60_001);
            fixture.run_until_idle();
        }
        assert!(!fixture.segments().contains(&before[0]), "the sparse segment must be removed");
        fixture.kill();
        assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closing, "seed {seed}");
        for local in 0..10 {
            assert_eq!(fixture.read(block(1, local), 1, small.len()).unwrap(), small, "seed {seed}, block {local}");
        }
        fixture.check_totals();
        let rows = fixture.rows();
        fixture.lose_index();
        assert_eq!(fixture.rows(), rows, "seed {seed}");
    }
}

#[test]
fn put_is_validated_and_queued_under_one_lock() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 100);
    fixture.put(block(1, 1), &data).unwrap();
    let shared = fixture.store().shared().clone();
    let replica = shared.get(container(1)).unwrap();
    let queue = &shared.volume_of(&replica).unwrap().small_queue;
    // Block the queue. If the put released the replica's lock while it waits, a delete or a close could overtake it.
    let queue_lock = queue.hold();
    let late = std::thread::scope(|scope| {
        let put = scope.spawn(|| fixture.submit_put(block(1, 2), 1, &data, Durability::Disk));
        let mut times_locked = 0;
        while times_locked < 1000 {
            match replica.state.try_lock() {
                Some(state) => {
                    assert_eq!(state.in_flight, 0, "the put released the lock before it was queued");
                    times_locked = 0;
                }
                None => times_locked += 1,
            }
            std::thread::yield_now();
        }
        drop(queue_lock);
        put.join().unwrap()
    });
    fixture.run_until_idle();
    take_result(&late).unwrap();
}

#[test]
fn in_flight_delete_rejects_a_later_put() {
    for length in [100, 200 << 10] {
        let mut fixture = Fixture::new(1);
        let data = content(block(1, 1), length);
        // A promise allows a put of the block although its ID is already known.
        assert_eq!(fixture.seal(block(1, 1), 2, None).unwrap(), 0);
        let delete = fixture.submit_delete(1, 1, 1, 1);
        let put = fixture.submit_put(block(1, 1), 2, &data, Durability::Disk);
        fixture.run_until_idle();
        take_result(&delete).unwrap();
        assert_eq!(error_code(take_result(&put)), ErrorCode::BlockDeleted, "{length}");
        assert_eq!(error_code(fixture.read(block(1, 1), 2, length)), ErrorCode::BlockNotFound, "{length}");
        fixture.check_totals();
        let rows = fixture.rows();
        fixture.lose_index();
        assert_eq!(fixture.rows(), rows, "{length}");
    }
}

#[test]
fn failed_put_does_not_free_a_deleted_id() {
    let mut fixture = Fixture::new(1);
    let data = content(block(1, 1), 5000);
    fixture.put(block(1, 1), &data).unwrap();
    let put = fixture.submit_put(block(1, 2), 1, &data, Durability::Disk);
    fixture.disk.faults.set_available(0);
    let shared = fixture.store().shared().clone();
    let delete = fixture.submit_delete(1, 2, 1, 1);
    // Hold the delete back, so that only the put finds the disk full.
    let queue = &shared.volumes().next().unwrap().small_queue;
    let delete_job = queue.pop_last().unwrap();
    while fixture.writers.iter_mut().any(|writer| writer.run_once()) {}
    assert_eq!(error_code(take_result(&put)), ErrorCode::DiskFull);
    fixture.disk.faults.clear();
    queue.push(delete_job).map_err(|_| ()).unwrap();
    fixture.run_until_idle();
    take_result(&delete).unwrap();
    assert_eq!(error_code(fixture.put(block(1, 2), &data)), ErrorCode::BlockDeleted);
    assert_eq!(error_code(fixture.read(block(1, 2), 1, 5000)), ErrorCode::BlockNotFound);
}
