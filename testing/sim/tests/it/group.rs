//! Runs complete members under faults, and checks the clients' responses.

use ozone_sim::group::{Report, check};

use crate::run_seeds;

/// Number of seeds in the smoke test.
const SEEDS: u64 = 800;

#[test]
fn registers_stay_linearizable_under_faults() {
    let total = run_seeds(SEEDS, check, Report::add);
    // Check that the runs actually exercised each kind of event.
    let coverage = [
        ("operations", total.operations, 100 * SEEDS),
        ("crashes", total.crashes, 4 * SEEDS),
        ("snapshots fetched", total.fetches, SEEDS / 4),
        ("clock jumps", total.clock_jumps, SEEDS / 4),
        ("members", total.members, 2 * SEEDS),
    ];
    for (event, count, minimum) in coverage {
        assert!(count >= minimum, "only {count} {event} in {SEEDS} seeds; expected at least {minimum}: {total:?}");
    }
}

#[test]
fn same_seed_produces_the_same_run() {
    for seed in 1_000..1_005 {
        let (first, second) = (check(seed, false).unwrap(), check(seed, false).unwrap());
        assert_eq!(first, second, "seed {seed}");
    }
}
