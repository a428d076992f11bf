//! Runs random sequences of all commands against a simple model of the namespace.
//!
//! The model uses maps and sets, not rows. The test compares the outcome of each command, and periodically checks the
//! whole contents and all invariants. Some effects stay in the overlay for a while, as in a real group.

mod checks;
mod generators;
mod model;
mod steps;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use ozone_common::id::ContainerId;

use self::model::Model;
use crate::core::test_support::{CoreFixture, ModelHistory, seeds};

const BLOCK_MAX: u64 = 8 << 20;
const GRANT_TTL_MS: u64 = 600_000;
const KEYS: [&[u8]; 7] = [b"a", b"a/", b"a//b", b"a/../b", b"\xff", b"\0", b"a\0\xff"];

struct Test {
    fixture: CoreFixture,
    next_container: u64,
    model: Model,
    /// Number of commands by kind and by whether they succeeded.
    outcome_counts: RefCell<BTreeMap<(String, bool), u32>>,
}

impl Deref for Test {
    type Target = CoreFixture;
    fn deref(&self) -> &CoreFixture {
        &self.fixture
    }
}
impl DerefMut for Test {
    fn deref_mut(&mut self) -> &mut CoreFixture {
        &mut self.fixture
    }
}

fn block_id(container: u64, local: u32) -> u64 {
    ContainerId::new(container).unwrap().block(local).unwrap().get()
}

impl Test {
    fn new(seed: u64) -> Self {
        Self {
            fixture: CoreFixture::new(seed),
            next_container: 1,
            model: Model::default(),
            outcome_counts: RefCell::default(),
        }
    }
}

#[test]
fn random_histories_match_the_model() {
    let mut totals: BTreeMap<(String, bool), u32> = BTreeMap::new();
    for seed in seeds(100) {
        let mut test = Test::new(seed);
        let mut failovers = ModelHistory::new();
        for step in 0..250 {
            test.step();
            let current_model = test.model.clone();
            if let Some(model) = failovers.record_and_maybe_fail_over(&mut test, &current_model) {
                test.model = model;
            }
            if step % 50 == 49 {
                test.check();
            }
        }
        test.check();
        // Delete everything, and check that every block that was ever granted has been passed to the SCM.
        test.drain();
        for (kind, count) in test.outcome_counts.take() {
            *totals.entry(kind).or_default() += count;
        }
    }
    for command in [
        "commit",
        "commit inline",
        "commit part",
        "complete",
        "abort",
        "delete",
        "renew",
        "record epoch",
        "revoke",
        "snapshot",
        "delete snapshot",
    ] {
        for succeeded in [true, false] {
            let count = totals.get(&(command.to_owned(), succeeded)).copied().unwrap_or(0);
            assert!(count >= 20, "`{command}` with success = {succeeded} ran only {count} times");
        }
    }
    for shard in 0..2 {
        let keys = totals.get(&(format!("keys in shard {shard}"), true)).copied().unwrap_or(0);
        assert!(keys >= 20, "only {keys} keys in shard {shard}");
    }
}
