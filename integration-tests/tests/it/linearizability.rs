//! Tests that client histories are linearizable while managers are killed and paused, using a checker that is
//! independent of the store.

use std::time::Duration;

use ozone_integration_tests::{LinearizabilityTest, go, run};

#[test]
fn checker_passes_its_own_tests() {
    run(go().args(["vet", "."]));
    run(go().args(["test", "."]));
}

#[test]
fn contended_writes_are_linearizable_during_manager_faults() {
    LinearizabilityTest { duration: Duration::from_secs(10), interval: Duration::from_secs(2), seed: 50 }.run();
}
