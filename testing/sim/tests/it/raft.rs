//! Groups of the Raft core under faults.

use ozone_sim::raft::{Report, check};

use crate::smoke;

/// Seeds of the smoke; in the debug profile they take about 15 seconds of CPU.
const SEEDS: u64 = 200;

#[test]
fn groups_keep_their_promises_under_faults_and_recover() {
    let total = smoke(SEEDS, check, Report::add);
    // A smoke in which nothing happens proves nothing.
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
        assert!(count >= least, "only {count} {what} in {SEEDS} seeds; at least {least} were meant to be: {total:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 1_000..1_010 {
        let (one, two) = (check(seed, false).unwrap(), check(seed, false).unwrap());
        assert_eq!(one, two, "seed {seed}");
        assert_ne!(one.trace, check(seed + 1, false).unwrap().trace, "the trace does not depend on the seed");
    }
}
