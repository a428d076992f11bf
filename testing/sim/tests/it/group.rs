//! Whole members under faults, with clients that check what they were told.

use ozone_sim::group::{Report, check};

use crate::smoke;

/// Seeds of the smoke.
const SEEDS: u64 = 800;

#[test]
fn clients_see_one_register_each_whatever_happens() {
    let total = smoke(SEEDS, check, Report::add);
    // A smoke in which nothing happens proves nothing.
    let happened = [
        ("operations", total.operations, 100 * SEEDS),
        ("crashes", total.crashes, 4 * SEEDS),
        ("snapshots fetched", total.fetches, SEEDS / 4),
        ("clock jumps", total.clock_jumps, SEEDS / 4),
        ("members", total.members, 2 * SEEDS),
    ];
    for (what, count, least) in happened {
        assert!(count >= least, "only {count} {what} in {SEEDS} seeds; at least {least} were meant to be: {total:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 1_000..1_005 {
        let (one, two) = (check(seed, false).unwrap(), check(seed, false).unwrap());
        assert_eq!(one, two, "seed {seed}");
    }
}
