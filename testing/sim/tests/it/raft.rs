//! Runs groups of Raft cores under faults.

use ozone_sim::raft::{Report, check};

use crate::smoke;

/// Number of seeds in the smoke test. They take about 15 seconds of CPU time in the debug profile.
const SEEDS: u64 = 200;

#[test]
fn groups_keep_their_promises_under_faults_and_recover() {
    let total = smoke(SEEDS, check, Report::add);
    // Check that the runs actually exercised each kind of event.
    let happened = [
        ("terms with a leader", total.leaders, 2 * SEEDS),
        ("writes", total.writes, 50 * SEEDS),
        ("reads", total.reads, 50 * SEEDS),
        ("crashes", total.crashes, 2 * SEEDS),
        ("snapshots installed", total.installs, SEEDS / 8),
        ("changes of membership", total.changes, SEEDS / 4),
        ("transfers", total.transfers, SEEDS / 4),
    ];
    for (what, count, least) in happened {
        assert!(count >= least, "only {count} {what} in {SEEDS} seeds; expected at least {least}: {total:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 1_000..1_010 {
        let (one, two) = (check(seed, false).unwrap(), check(seed, false).unwrap());
        assert_eq!(one, two, "seed {seed}");
        assert_ne!(one.trace, check(seed + 1, false).unwrap().trace, "the trace should depend on the seed");
    }
}
