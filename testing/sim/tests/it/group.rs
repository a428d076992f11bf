//! Runs complete members under faults, and checks the clients' responses.

use ozone_sim::group::{Report, check};

use crate::smoke;

/// Number of seeds in the smoke test.
const SEEDS: u64 = 800;

#[test]
fn clients_see_one_register_each_whatever_happens() {
    let total = smoke(SEEDS, check, Report::add);
    // Check that the runs actually exercised each kind of event.
    let happened = [
        ("operations", total.operations, 100 * SEEDS),
        ("crashes", total.crashes, 4 * SEEDS),
        ("snapshots fetched", total.fetches, SEEDS / 4),
        ("clock jumps", total.clock_jumps, SEEDS / 4),
        ("members", total.members, 2 * SEEDS),
    ];
    for (what, count, least) in happened {
        assert!(count >= least, "only {count} {what} in {SEEDS} seeds; expected at least {least}: {total:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 1_000..1_005 {
        let (one, two) = (check(seed, false).unwrap(), check(seed, false).unwrap());
        assert_eq!(one, two, "seed {seed}");
    }
}
