//! Copies objects within and between buckets, beside all else that adds or removes an owner of a block.
//!
//! The promise: each object keeps its data until it is deleted, and so does a pinned backup; a copy is charged in full;
//! and once everything is deleted, all space is free. The model records the blocks that each command gave an object. It
//! counts no owners, and knows nothing of births.

mod background;
mod checks;
mod model;
mod namespace;
mod restores;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::replication::Replication;
use ozone_proto::om::v1::om_response::Op;

use self::model::{Bucket, Kind, Pin, Source};
use crate::core::command::Command;
use crate::core::test_support::{CoreFixture, Outcome, seeds};
use crate::tables::{LAYOUT, LAYOUT_FLOOR};

const BUCKETS: usize = 3;
const STEPS: usize = 120;
/// The number of names that are passed to [`Test::cover`].
const CASES: usize = 40;
/// The directory that can have snapshots, and so is never moved or deleted.
const SNAPSHOTTABLE: &str = "s/";
/// The directories that are.
const MOVABLE: [&str; 3] = ["d/", "e/", "s/x/"];
const KEYS: [&str; 10] = ["a", "b", "d/a", "d/b", "e/a", "e/b", "s/a", "s/b", "s/x/a", "s/x/b"];

struct Test {
    fixture: CoreFixture,
    buckets: Vec<Bucket>,
    pins: Vec<Pin>,
    /// Earlier lookups, from which a copy may still be committed.
    stale: Vec<Source>,
    /// The replication of each container, which has the blocks of one grant.
    containers: Vec<Replication>,
    granted: BTreeSet<u64>,
    freed: BTreeSet<u64>,
    last_number: u64,
    coverage: BTreeMap<&'static str, u32>,
}

impl Test {
    fn new(seed: u64, layout: u32) -> Self {
        let mut fixture = CoreFixture::new(seed);
        fixture.layout = layout;
        let (buckets, pins, stale, containers, granted, freed, coverage) = Default::default();
        let mut test = Self { fixture, buckets, pins, stale, containers, granted, freed, last_number: 0, coverage };
        for index in 0..BUCKETS {
            let kind = if index == 0 { Kind::Directories } else { test.any_kind() };
            let bucket = test.create_bucket(index, kind);
            test.buckets.push(bucket);
        }
        test.check();
        test
    }

    fn below(&self, bound: usize) -> usize {
        self.fixture.random_below(bound)
    }

    fn one_in(&self, count: u64) -> bool {
        self.fixture.one_in(count)
    }

    fn pick<T>(&self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items = Vec::from_iter(items);
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len())))
    }

    fn any_key(&self) -> &'static str {
        KEYS[self.below(KEYS.len())]
    }

    fn any_kind(&self) -> Kind {
        [Kind::Directories, Kind::Flat, Kind::Versioned, Kind::Versioned][self.below(4)]
    }

    fn any_replication(&self) -> Replication {
        ["THREE", "THREE", "THREE", "ONE", "rs-3-2-1024k"][self.below(5)].parse().unwrap()
    }

    /// Returns a number that no earlier call has returned.
    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn cover(&mut self, case: &'static str, has_occurred: bool) {
        *self.coverage.entry(case).or_default() += u32::from(has_occurred);
    }

    /// Executes a command, sometimes after a leader has executed it and crashed. Its effects may stay in the overlay.
    fn try_run(&mut self, command: Command) -> Outcome {
        self.fixture.now_ms += 1;
        if self.one_in(10) {
            let last = self.fixture.sequence;
            self.fixture.run_unapplied(command.clone()).ok();
            self.fixture.fail_over(last, false);
        }
        self.fixture.run(command)
    }

    #[track_caller]
    fn run(&mut self, command: Command) -> Op {
        self.try_run(command).unwrap()
    }

    fn step(&mut self) {
        let bucket = self.below(BUCKETS);
        // A step returns `None` if it finds nothing to act on.
        let _ = match self.below(64) {
            0..4 => self.put(bucket),
            4 | 54 => self.convert(bucket),
            5..15 => self.copy(bucket),
            15 => self.copy_over_quota(bucket),
            16..19 => self.append(bucket),
            19..25 => self.upload(bucket),
            25..30 => self.write_file(bucket),
            30..33 => self.concat(bucket),
            33..39 => self.delete(bucket),
            39 => self.delete_directory(bucket),
            40..42 => self.rename(bucket),
            42..45 => self.snapshot(bucket),
            45..48 => self.delete_any_snapshot(bucket),
            48..53 => self.restore(bucket),
            53 => self.rewrite(bucket),
            55..58 => self.change_pins(),
            58 => self.replace_bucket(bucket),
            59..61 => self.settle(),
            _ => self.reclaim_some(),
        };
    }
}

#[test]
fn no_block_is_freed_while_owned_and_none_remains() {
    let mut totals = BTreeMap::<&str, u32>::new();
    for seed in seeds(20) {
        println!("seed {seed}");
        // Some clusters begin before the upgrade that allows copies to share blocks.
        let mut test = Test::new(seed, if seed % 5 == 4 { LAYOUT_FLOOR } else { LAYOUT });
        for step in 0..STEPS {
            if step == STEPS / 4 {
                test.fixture.upgrade();
            }
            test.step();
            test.check();
        }
        test.delete_everything();
        test.coverage.into_iter().for_each(|(case, count)| *totals.entry(case).or_default() += count);
    }
    println!("{totals:#?}");
    assert_eq!(totals.len(), CASES, "some cases were never reached");
    totals.retain(|_, count| *count == 0);
    assert_eq!(totals, BTreeMap::new(), "these cases never occurred");
}
