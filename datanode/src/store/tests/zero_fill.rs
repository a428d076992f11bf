//! Tests of the zeros that are written ahead of small synced batches.

use ozone_common::ErrorCode;

use super::fixture::{Fixture, block, content};
use crate::store::ReplicaState;

const LENGTH: usize = 4 << 10;

/// Writes each block in a batch of its own.
fn put(fixture: &mut Fixture, locals: std::ops::Range<u32>) {
    locals.for_each(|local| fixture.put(block(1, local), &content(block(1, local), LENGTH)).unwrap());
}

fn check_blocks(fixture: &Fixture, count: u32) {
    for local in 0..count {
        assert_eq!(fixture.read(block(1, local), 1, LENGTH).unwrap(), content(block(1, local), LENGTH));
    }
    fixture.check_totals();
}

/// Returns the number of zeros at the end of the only segment.
fn zeros(fixture: &Fixture) -> usize {
    let [segment] = &fixture.segments()[..] else { panic!("there should be one segment") };
    fixture.file(segment).iter().rev().take_while(|byte| **byte == 0).count()
}

#[test]
fn only_a_busy_segment_is_filled_and_the_zeros_are_bounded() {
    let mut fixture = Fixture::new(1);
    put(&mut fixture, 0..7);
    assert!(zeros(&fixture) < 64);
    let mut zeros_max = 0;
    for local in 7..300 {
        put(&mut fixture, local..local + 1);
        zeros_max = zeros_max.max(zeros(&fixture));
    }
    assert!((512 << 10..(512 << 10) + 64).contains(&zeros_max), "{zeros_max}");
    check_blocks(&fixture, 300);
}

#[test]
fn an_ended_segment_has_no_zeros() {
    let ends: [fn(&mut Fixture); 2] = [Fixture::restart, |fixture| fixture.close(1, 1).unwrap()];
    for end in ends {
        let mut fixture = Fixture::new(1);
        put(&mut fixture, 0..20);
        assert!(zeros(&fixture) > LENGTH);
        end(&mut fixture);
        assert!(zeros(&fixture) < 64);
        fixture.lose_index();
        check_blocks(&fixture, 20);
    }
}

#[test]
fn recovery_does_not_take_the_zeros_for_corruption() {
    let faults: [fn(&mut Fixture); 2] = [Fixture::crash, Fixture::kill];
    for (seed, fault) in (0..12).zip(faults.into_iter().cycle()) {
        let mut fixture = Fixture::new(seed);
        put(&mut fixture, 0..20);
        fault(&mut fixture);
        assert!(zeros(&fixture) < 64, "seed {seed}");
        assert_eq!(fixture.report(1).unwrap().state, ReplicaState::Closing, "seed {seed}");
        check_blocks(&fixture, 20);
    }
}

#[test]
fn a_stop_at_any_step_of_a_fill_or_its_removal_keeps_the_acknowledged_blocks() {
    for steps in 0.. {
        let mut fixture = Fixture::new(steps);
        put(&mut fixture, 0..7);
        fixture.disk.faults.stop_after(steps);
        let written = |local: &u32| fixture.put(block(1, *local), &content(block(1, *local), LENGTH)).is_ok();
        let count = (7..10).take_while(written).count() as u32 + 7;
        fixture.writers.iter_mut().for_each(|writer| writer.end_all());
        let has_stopped = fixture.disk.faults.has_stopped();
        fixture.crash();
        assert_ne!(fixture.report(1).unwrap().state, ReplicaState::Unhealthy, "after {steps} steps");
        check_blocks(&fixture, count);
        if !has_stopped {
            break;
        }
    }
}

#[test]
fn a_disk_that_fills_during_a_fill_keeps_the_acknowledged_blocks() {
    let mut skipped_fills = 0;
    for writes in 0..4 {
        let mut fixture = Fixture::new(writes);
        put(&mut fixture, 0..7);
        fixture.disk.faults.fill_after(writes);
        let count = match fixture.put(block(1, 7), &content(block(1, 7), LENGTH)) {
            Ok(_) => 8,
            Err(error) => {
                assert_eq!(error.code, ErrorCode::DiskFull, "after {writes} writes");
                7
            }
        };
        skipped_fills += u32::from(count == 8 && zeros(&fixture) < 64);
        fixture.disk.faults.clear();
        fixture.run_background();
        put(&mut fixture, count..20);
        fixture.crash();
        check_blocks(&fixture, 20);
    }
    assert!(skipped_fills > 0, "a write should succeed although its zeros did not fit");
}
