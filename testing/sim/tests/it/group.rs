//! Runs complete members under faults, and checks the clients' responses.

use ozone_sim::group::{Report, check};

use crate::run_seeds;

#[test]
fn registers_stay_linearizable_under_faults() {
    let seeds = if std::env::var_os("OZONE_TEST_LONG").is_some() { 800 } else { 200 };
    let total = run_seeds(seeds, check, Report::add);
    // Check that the runs actually exercised each kind of event.
    let coverage = [
        ("operations", total.operations, 100 * seeds),
        ("crashes", total.crashes, 4 * seeds),
        ("snapshots fetched", total.fetches, seeds / 4),
        ("clock jumps", total.clock_jumps, seeds / 4),
        ("members", total.members, 2 * seeds),
    ];
    for (event, count, minimum) in coverage {
        assert!(count >= minimum, "only {count} {event} in {seeds} seeds; expected at least {minimum}: {total:?}");
    }
}

#[test]
fn removals_in_quick_succession_are_all_replaced() {
    // This seed has a removal to replace when it reaches the limit of 8 members, and so passes that limit.
    assert_eq!(check(737, false).unwrap().members, 9);
}

#[test]
fn same_seed_produces_the_same_run() {
    for seed in 1_000..1_005 {
        let (first, second) = (check(seed, false).unwrap(), check(seed, false).unwrap());
        assert_eq!(first, second, "seed {seed}");
    }
}
