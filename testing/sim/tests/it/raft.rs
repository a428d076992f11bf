//! Runs groups of Raft cores under faults.

use ozone_sim::raft::{Report, check};

use crate::run_seeds;

/// Number of seeds in the smoke test. They take about 15 seconds of CPU time in the debug profile.
const SEEDS: u64 = 200;

#[test]
fn groups_stay_safe_under_faults_and_recover() {
    let total = run_seeds(SEEDS, check, Report::add);
    // Check that the runs actually exercised each kind of event.
    let coverage = [
        ("terms with a leader", total.leaders, 2 * SEEDS),
        ("writes", total.writes, 50 * SEEDS),
        ("reads", total.reads, 50 * SEEDS),
        ("crashes", total.crashes, 2 * SEEDS),
        ("snapshots installed", total.installs, SEEDS / 8),
        ("changes of membership", total.changes, SEEDS / 4),
        ("transfers", total.transfers, SEEDS / 4),
    ];
    for (event, count, minimum) in coverage {
        assert!(count >= minimum, "only {count} {event} in {SEEDS} seeds; expected at least {minimum}: {total:?}");
    }
}

#[test]
fn same_seed_produces_the_same_run() {
    for seed in 1_000..1_010 {
        let (first, second) = (check(seed, false).unwrap(), check(seed, false).unwrap());
        assert_eq!(first, second, "seed {seed}");
        assert_ne!(first.trace, check(seed + 1, false).unwrap().trace, "the trace should depend on the seed");
    }
}
