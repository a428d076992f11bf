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
use crate::core::test_support::{Lives, World, seeds};

const BLOCK_MAX: u64 = 8 << 20;
const LIFE_MS: u64 = 600_000;
const KEYS: [&[u8]; 7] = [b"a", b"a/", b"a//b", b"a/../b", b"\xff", b"\0", b"a\0\xff"];

struct Test {
    world: World,
    next_container: u64,
    model: Model,
    /// Number of commands by kind and by whether they succeeded.
    seen: RefCell<BTreeMap<(String, bool), u32>>,
}

impl Deref for Test {
    type Target = World;
    fn deref(&self) -> &World {
        &self.world
    }
}
impl DerefMut for Test {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}

fn block_id(container: u64, local: u32) -> u64 {
    ContainerId::new(container).unwrap().block(local).unwrap().get()
}

impl Test {
    fn new(seed: u64) -> Self {
        Self { world: World::new(seed), next_container: 1, model: Model::default(), seen: RefCell::default() }
    }
}

#[test]
fn random_histories_equal_the_model() {
    let mut seen: BTreeMap<(String, bool), u32> = BTreeMap::new();
    for seed in seeds(100) {
        let mut world = Test::new(seed);
        let mut lives = Lives::new();
        for step in 0..250 {
            world.step();
            let now = world.model.clone();
            if let Some(model) = lives.go_on(&mut world, &now) {
                world.model = model;
            }
            if step % 50 == 49 {
                world.check();
            }
        }
        world.check();
        // Delete everything, and check that every block that was ever granted has been passed to the SCM.
        world.drain();
        for (kind, count) in world.seen.take() {
            *seen.entry(kind).or_default() += count;
        }
    }
    for what in [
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
        for done in [true, false] {
            let count = seen.get(&(what.to_owned(), done)).copied().unwrap_or(0);
            assert!(count >= 20, "`{what}` with success = {done} ran only {count} times");
        }
    }
    for shard in 0..2 {
        let keys = seen.get(&(format!("keys in shard {shard}"), true)).copied().unwrap_or(0);
        assert!(keys >= 20, "only {keys} keys in shard {shard}");
    }
}
