//! Checks the expiry index of FSO buckets during renames, open files, snapshots and uploads. The reference evaluates
//! the rules for a full listing.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::env::Rng;
use ozone_common::id::BucketId;
use ozone_kvstore::Read;
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{self as om};

use super::DAY_MS;
use super::test_support::{Worker, put_rules, run_due_work};
use crate::core::command::*;
use crate::core::queries::walk::Walk;
use crate::core::test_support::{CoreFixture, address, bucket, directory, name, put, seeds};
use crate::core::{find_bucket, invariants};
use crate::tables::upload::{self, UploadRow};
use crate::tables::{LAYOUT, decode};

/// A file or an upload: its path, and its inode ID or upload ID.
type Object = (Bytes, String);

struct Test {
    fixture: CoreFixture,
    bucket: Address,
    rules: Vec<Rule>,
    worker: Worker,
    /// Commands that were planned, but have not been executed yet.
    in_flight: Vec<Command>,
    expired_count: usize,
}

impl Test {
    fn new(seed: u64, layout: u32) -> Self {
        let (mut fixture, address) = (CoreFixture::new(seed), address(&("vol".into(), "bucket".into())));
        fixture.layout = layout;
        fixture.run(Command::CreateBucket(bucket(address.clone(), "o", Layout::FileSystemOptimized))).unwrap();
        let worker = Worker::default();
        Self { fixture, bucket: address, rules: Vec::new(), worker, in_flight: Vec::new(), expired_count: 0 }
    }

    fn set_rules(&mut self, rules: Vec<Rule>) {
        self.fixture.run(put_rules(&self.bucket, rules.clone())).unwrap();
        self.rules = rules;
    }

    fn put(&mut self, path: &str) {
        self.fixture.run(Command::CommitKey(put(self.bucket.clone(), path.as_bytes(), "o", "x"))).unwrap();
    }

    fn rename(&self, from: &str, to: &str) -> Command {
        Command::Rename(Rename::unconditional(self.bucket.clone(), name(from.as_bytes()), name(to.as_bytes()), true))
    }

    fn random_directory(&self) -> String {
        let parts = (0..=self.fixture.random_below(2)).map(|_| ["a", "ab", "b"][self.fixture.random_below(3)]);
        parts.collect::<Vec<_>>().join("/")
    }

    fn random_file(&self) -> String {
        format!("{}/f{}", self.random_directory(), self.fixture.random_below(3))
    }

    fn random_rules(&self) -> Vec<Rule> {
        let expire = |prefix: &str, expire_days| Rule { prefix: prefix.into(), expire_days, ..Rule::default() };
        let rules = [
            expire("a/", 1),
            expire("a", 3),
            expire("b/a", 2),
            expire("ab/b/f1", 1),
            Rule { larger_than: Some(1), ..expire("", 4) },
            Rule { prefix: "a/".into(), abort_days: 1, ..Rule::default() },
            Rule { abort_days: 3, ..Rule::default() },
        ];
        rules.into_iter().filter(|_| self.fixture.one_in(3)).collect()
    }

    /// Returns a client's command, which may be rejected.
    fn random_change(&self) -> Command {
        let (address, file) = (self.bucket.clone(), self.random_file());
        let (path, metadata) = (name(file.as_bytes()), ObjectMetadata::default());
        match self.fixture.random_below(20) {
            0..5 => self.rename(&self.random_directory(), &self.random_directory()),
            5 => self.rename(&file, &self.random_file()),
            6 => {
                let path = name(self.random_directory().as_bytes());
                let to_trash = self.fixture.one_in(2);
                Command::DeletePath { address, path, recursive: true, to_trash, condition: None }
            }
            7 => Command::ReclaimDirectory { limit: 2 },
            8 => directory(address, self.random_directory().as_bytes()),
            9 => {
                let (holder, mode) = ("writer".into(), OpenMode::Append);
                Command::OpenFile(OpenFile { address, path, holder, mode, metadata, require_parent: false, call_id: 0 })
            }
            10 => Command::RecoverLease { address, path },
            11 => {
                Command::InitiateUpload(InitiateUpload { address, key: path, owner: "o".into(), metadata, random: 1 })
            }
            12 => self.snapshot(&format!("snapshot-{}", self.fixture.sequence)),
            _ => Command::CommitKey(put(address, file.as_bytes(), "o", vec![7; self.fixture.random_below(3)])),
        }
    }

    fn snapshot(&self, name: &str) -> Command {
        let caller = Caller { admin: true, ..Caller::default() };
        Command::CreateSnapshot { address: self.bucket.clone(), caller, name: name.into() }
    }

    /// Returns all files and uploads, and those of them that the rules allow to remove now.
    fn list(&mut self) -> (BTreeSet<Object>, BTreeSet<Object>) {
        self.fixture.apply(0);
        let (view, now_ms) = (self.fixture.view(), self.fixture.now_ms);
        let bucket = find_bucket(&view, &self.bucket).unwrap();
        let has_passed =
            |since_ms: u64, days: u32| days != 0 && since_ms.div_ceil(DAY_MS) + u64::from(days) <= now_ms / DAY_MS;
        let matching = |path: Bytes| self.rules.iter().filter(move |rule| path.starts_with(rule.prefix.as_bytes()));
        let mut objects = Vec::new();
        let mut walk = Walk::from(&view, &bucket, Bound::Unbounded, None).unwrap();
        while let Some((path, row)) = walk.next().unwrap() {
            let expires = |rule: &Rule| {
                rule.larger_than.is_none_or(|than| row.content.length > than)
                    && has_passed(row.metadata.modified_ms, rule.expire_days)
            };
            let is_due = !row.is_open() && matching(path.clone()).any(expires);
            objects.extend((!row.is_directory()).then(|| ((path, row.inode().to_string()), is_due)));
        }
        for row in view.scan_prefix(upload::TABLE, &upload::prefix(BucketId(bucket.id), b""), Bound::Unbounded).unwrap()
        {
            let (row_key, value) = row.unwrap();
            let (_, path, id) = upload::split(&row_key).unwrap();
            let row: UploadRow = decode(upload::TABLE, value).unwrap();
            let is_due = matching(path.clone()).any(|rule| has_passed(row.initiated_ms, rule.abort_days));
            objects.push(((path, id.to_string()), is_due));
        }
        let due = objects.iter().filter(|(_, is_due)| *is_due).map(|(object, _)| object.clone()).collect();
        (objects.into_iter().map(|(object, _)| object).collect(), due)
    }

    /// Executes the commands in flight and plans the next ones. Returns whether there is more work.
    fn step(&mut self) -> bool {
        for command in std::mem::take(&mut self.in_flight) {
            let (before, due) = self.list();
            self.fixture.run(command).unwrap();
            let removed: BTreeSet<_> = before.difference(&self.list().0).cloned().collect();
            assert!(removed.is_subset(&due), "removed {removed:?}, but only {due:?} is due under {:?}", self.rules);
            self.expired_count += removed.len();
        }
        self.worker.plan(&mut self.fixture).map(|commands| self.in_flight = commands).is_some()
    }

    fn paths(&mut self) -> Vec<Bytes> {
        self.list().0.into_iter().map(|(path, _)| path).collect()
    }
}

#[test]
fn expires_exactly_the_due_files_and_uploads() {
    let mut expired_count = 0;
    for seed in seeds(40) {
        let mut test = Test::new(seed, LAYOUT);
        for day in 1..12 {
            for _ in 0..test.fixture.random_below(30) {
                test.fixture.now_ms += test.fixture.rng.below(DAY_MS / 40);
                if test.fixture.one_in(25) {
                    test.set_rules(test.random_rules());
                } else if test.fixture.one_in(4) {
                    test.step();
                } else {
                    // Many random paths do not exist, so rejections are expected.
                    drop(test.fixture.run(test.random_change()));
                }
            }
            test.fixture.now_ms = day * DAY_MS + 1;
            assert!((0..1000).any(|_| !test.step()), "seed {seed}: the work of day {day} did not finish");
            assert_eq!(test.list().1, BTreeSet::new(), "seed {seed}, day {day}: {:?}", test.rules);
            assert_eq!(invariants::check(&test.fixture.store).unwrap(), Vec::<String>::new(), "seed {seed}");
        }
        expired_count += test.expired_count;
    }
    assert!(expired_count > 300, "only {expired_count} files and uploads expired");
}

#[test]
fn directory_that_moves_below_a_prefix_expires_at_the_next_midnight() {
    let mut test = Test::new(1, LAYOUT);
    test.set_rules(vec![Rule { prefix: "tmp/".into(), expire_days: 1, ..Rule::default() }]);
    ["kept/f", "work/deep/f", "work/f"].into_iter().for_each(|path| test.put(path));
    test.fixture.now_ms += 10 * DAY_MS;
    run_due_work(&mut test.fixture);
    test.fixture.run(test.rename("work", "tmp")).unwrap();
    run_due_work(&mut test.fixture);
    assert_eq!(test.paths(), ["kept/f", "tmp/deep/f", "tmp/f"]);
    test.fixture.now_ms += DAY_MS;
    run_due_work(&mut test.fixture);
    assert_eq!(test.paths(), ["kept/f"]);
}

#[test]
fn tables_that_arrive_after_a_rule_do_not_expire() {
    let mut test = Test::new(1, LAYOUT);
    test.set_rules(vec![Rule { expire_days: 1, ..Rule::default() }]);
    [".ozone-catalog/n/t.json", "other"].into_iter().for_each(|path| test.put(path));
    test.fixture.now_ms += 3 * DAY_MS;
    run_due_work(&mut test.fixture);
    assert_eq!(test.paths(), [".ozone-catalog/n/t.json"]);
}

#[test]
fn directory_that_moves_behind_a_scan_is_not_missed() {
    let mut test = Test::new(1, LAYOUT);
    ["b", "c", "d", "e", "z/f"].into_iter().for_each(|path| test.put(path));
    test.set_rules(vec![Rule { expire_days: 1, ..Rule::default() }]);
    assert!(test.step() && test.step());
    test.fixture.run(test.rename("z", "a")).unwrap();
    test.fixture.now_ms += 3 * DAY_MS;
    run_due_work(&mut test.fixture);
    assert_eq!(test.paths(), Vec::<Bytes>::new());
}

#[test]
fn path_that_is_too_long_to_delete_does_not_stop_expiry() {
    for layout in [crate::migrate::test_support::WITHOUT_INDEXES, LAYOUT] {
        let (mut test, part) = (Test::new(1, layout), "p".repeat(250));
        test.put("deep/f");
        for _ in 0..33 {
            test.fixture.run(directory(test.bucket.clone(), b"outer")).unwrap();
            test.fixture.run(test.rename("deep", &format!("outer/{part}"))).unwrap();
            test.fixture.run(test.rename("outer", "deep")).unwrap();
        }
        test.put("later");
        test.set_rules(vec![Rule { expire_days: 1, larger_than: Some(0), ..Rule::default() }]);
        test.fixture.now_ms += 3 * DAY_MS;
        test.fixture.upgrade();
        run_due_work(&mut test.fixture);
        assert_eq!(test.paths().iter().map(Bytes::len).collect::<Vec<_>>(), [6 + 33 * 251], "layout {layout}");
    }
}

#[test]
fn snapshot_diff_ignores_a_new_expiry_day() {
    let mut test = Test::new(1, LAYOUT);
    test.put("f");
    test.fixture.run(test.snapshot("first")).unwrap();
    test.fixture.run(test.rename("f", "g")).unwrap();
    test.set_rules(vec![Rule { expire_days: 30, ..Rule::default() }]);
    test.fixture.run(test.rename("g", "f")).unwrap();
    test.fixture.run(test.snapshot("second")).unwrap();
    test.fixture.apply(0);
    let request = om::DiffSnapshots { from: "first".into(), to: "second".into(), ..Default::default() };
    assert_eq!(crate::core::diff_snapshots(&test.fixture.view(), &test.bucket, &request).unwrap().entries, []);
}
