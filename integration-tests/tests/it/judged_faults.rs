//! Tests that client histories are linearizable while managers are killed and paused, using a checker that is
//! independent of the store.

use std::time::Duration;

use ozone_integration_tests::{JudgedFaults, go, run};

#[test]
fn the_judge_knows_right_from_wrong() {
    run(go().args(["vet", "."]));
    run(go().args(["test", "."]));
}

#[test]
fn colliding_writes_are_linearizable_while_members_die_and_stop() {
    JudgedFaults { time: Duration::from_secs(10), every: Duration::from_secs(2), seed: 50 }.run();
}
