//! Compares the data that directory snapshots retain with a model, and checks how quotas count it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::ErrorCode;
use ozone_kvstore::{Read, Table};
use ozone_proto::om::v1 as om;

use super::holder::PLACES_MAX;
use super::snapshot::info;
use crate::core::command::{Address, Caller, Command, Layout, Rename, UpdateDirectory};
use crate::core::directories::stat;
use crate::core::test_support::{CoreFixture, address, bucket, directory, name, put, seeds};
use crate::core::{diff_snapshots, invariants};
use crate::tables::{LAYOUT, deleted, snapshot, value};

fn files() -> Address {
    address(&("vol".into(), "files".into()))
}

fn update(path: &str, quota_bytes: Option<u64>) -> Command {
    let path = name(path.as_bytes());
    let update = UpdateDirectory { address: files(), path, quota_bytes, quota_names: None, snapshottable: Some(true) };
    Command::UpdateDirectory(update)
}

/// Parses a step such as `put PATH TEXT` or `snap DIR/NAME`.
fn command(step: &str) -> Command {
    let (address, caller) = (files(), Caller { user: "alice".into(), ..Caller::default() });
    let key = |path: &str| name(path.as_bytes());
    match step.split_whitespace().collect::<Vec<_>>()[..] {
        ["mkdir", path] => directory(address, path.as_bytes()),
        ["allow", path] => update(path, None),
        ["quota", path, bytes] => update(path, bytes.parse().ok()),
        ["put", path, text] => Command::CommitKey(put(address, path.as_bytes(), "alice", text.to_owned())),
        ["mv", from, to] => Command::Rename(Rename::unconditional(address, key(from), key(to), true)),
        ["rm", path] => {
            Command::DeletePath { address, path: key(path), recursive: true, to_trash: false, condition: None }
        }
        ["snap", name] => Command::CreateSnapshot { address, caller, name: name.into() },
        ["drop", name] => Command::DeleteSnapshot { address, caller, name: name.into() },
        _ => panic!("invalid step `{step}`"),
    }
}

struct Test(CoreFixture);

impl Test {
    fn new(seed: u64, layout: u32) -> Self {
        let mut fixture = CoreFixture::new(seed);
        fixture.layout = layout;
        fixture.run(Command::CreateBucket(bucket(files(), "alice", Layout::FileSystemOptimized))).unwrap();
        Self(fixture)
    }

    /// Runs comma-separated steps, and then all background work.
    fn run(&mut self, steps: &str) -> &mut Self {
        for step in steps.split_terminator(',') {
            self.0.run(command(step)).unwrap_or_else(|code| panic!("{step}: {code:?}"));
        }
        while !self.keys(snapshot::DELETED).is_empty() || !self.keys(deleted::DIRECTORIES).is_empty() {
            self.reclaim();
        }
        assert_eq!(invariants::check(&self.0.store).unwrap(), Vec::<String>::new());
        self
    }

    fn reclaim(&mut self) {
        let limit = 1 + self.0.random_below(6);
        let work =
            if self.0.one_in(2) { Command::ReclaimSnapshot { limit } } else { Command::ReclaimDirectory { limit } };
        self.0.run(work).unwrap();
    }

    fn keys(&mut self, table: Table) -> Vec<bytes::Bytes> {
        self.0.apply(0);
        self.0.store.scan_prefix(table, b"", Bound::Unbounded).unwrap().map(|row| row.unwrap().0).collect()
    }

    /// Returns the generations whose data is stored.
    fn stored(&mut self) -> BTreeSet<u64> {
        self.keys(value::TABLE).iter().map(|key| u64::from_be_bytes(*key.last_chunk().unwrap())).collect()
    }

    fn used(&self, path: &str) -> u64 {
        stat::summary(&self.0.view(), &files(), Some(&name(path.as_bytes()))).unwrap().space_consumed
    }
}

/// Directories are paths with a trailing slash, or empty for the root.
#[derive(Default)]
struct Model {
    /// The generation of each file.
    files: BTreeMap<String, u64>,
    /// The generations that each snapshot `DIR/NAME` shows.
    snapshots: BTreeMap<String, Vec<u64>>,
}

fn rename<T>(entries: &mut BTreeMap<String, T>, from: &str, to: &str) {
    let moved: Vec<_> = entries.extract_if(.., |path, _| path.starts_with(from)).collect();
    entries.extend(moved.into_iter().map(|(path, value)| (path.replacen(from, to, 1), value)));
}

impl Model {
    fn step(&mut self, fixture: &mut CoreFixture) {
        let pick = |names: [&'static str; 2]| names[fixture.random_below(2)];
        let directory = || (0..=fixture.random_below(2)).map(|_| pick(["a/", "b/"])).collect::<String>();
        let (leaf, other_leaf) = if fixture.one_in(2) { (pick(["f", "g"]), pick(["f", "g"])) } else { ("", "") };
        let (path, other, file) = (directory() + leaf, directory() + other_leaf, directory() + pick(["f", "g"]));
        let root = if fixture.one_in(10) { String::new() } else { directory() };
        let old = self.snapshots.keys().nth(fixture.random_below(5)).cloned();
        let (choice, next) = (fixture.random_below(12), fixture.sequence + 1);
        let mut succeeds = |step: String| fixture.run(command(&step)).is_ok();
        match (choice, old) {
            (0..=2, _) if succeeds(format!("put {file} x")) => drop(self.files.insert(file, next)),
            (3..=7, _) if succeeds(format!("mv {path} {other}")) => {
                rename(&mut self.files, &path, &other);
                rename(&mut self.snapshots, &path, &other);
            }
            (8, _) if succeeds(format!("rm {path}")) => self.files.retain(|file, _| !file.starts_with(&path)),
            (9.., Some(old)) => assert!(succeeds(format!("drop {old}")) && self.snapshots.remove(&old).is_some()),
            (9.., None) if root.is_empty() || succeeds(format!("allow {root}")) => {
                assert!(succeeds(format!("snap {root}s{next}")));
                let shown = self.files.iter().filter(|(file, _)| file.starts_with(&root));
                self.snapshots.insert(format!("{root}s{next}"), shown.map(|(_, generation)| *generation).collect());
            }
            _ => {}
        }
    }

    fn needed(&self) -> BTreeSet<u64> {
        self.files.values().chain(self.snapshots.values().flatten()).copied().collect()
    }
}

#[test]
fn exactly_the_data_that_a_snapshot_shows_is_retained() {
    for seed in seeds(30) {
        // Snapshots from before the upgrade may retain more.
        let is_upgraded = seed % 5 == 0;
        let (mut test, mut model) = (Test::new(seed, if is_upgraded { 2 } else { LAYOUT }), Model::default());
        for step in 1..=300 {
            model.step(&mut test.0);
            if test.0.one_in(3) {
                test.reclaim();
                assert!(test.stored().is_superset(&model.needed()), "seed {seed}, step {step}: data was lost");
            }
            if step % 50 == 0 {
                test.0.layout = LAYOUT;
                assert!(test.run("").stored() == model.needed() || is_upgraded, "seed {seed}, step {step}");
            }
        }
        for name in std::mem::take(&mut model.snapshots).keys() {
            test.run(&format!("drop {name}"));
        }
        assert_eq!(test.run("").stored(), model.needed(), "seed {seed}");
        for table in [snapshot::SCOPES, snapshot::HELD, snapshot::MOVES] {
            assert!(test.keys(table).is_empty(), "seed {seed}: {table:?}");
        }
    }
}

#[test]
fn retained_data_counts_toward_the_quota_but_never_prevents_a_delete() {
    let mut test = Test::new(1, LAYOUT);
    test.run("put up/d/f 1234, put up/d/g 12, put up/d/e/h 1, quota up/d 9, snap up/d/one, snap up/d/two");
    assert_eq!(test.0.run(command("put up/d/f 123")).err(), Some(ErrorCode::QuotaExceeded));
    test.run("mv up/d/g out, quota up/d 1, rm out, rm up/d/f, rm up/d/e");
    assert_eq!((test.used("up/d"), test.used("up")), (7, 7));
    assert_eq!(stat::summary(&test.0.view(), &files(), Some(&name(b"up"))).unwrap().snapshot_space, 7);
    test.run("drop up/d/two, mv up/d d");
    assert_eq!((test.used("d"), test.used("up")), (7, 0));
    let found = info(&test.0.view(), &files(), "d/one").unwrap();
    assert_eq!((found.referenced_bytes, found.held_bytes), (Some(7), Some(7)));
    assert!(test.run("drop d/one, rm d").stored().is_empty());
}

#[test]
fn another_directorys_snapshot_retains_no_file_whose_blocks_were_merged() {
    let mut bucket = crate::core::restore::test_support::Bucket::new(1, Layout::FileSystemOptimized);
    bucket.steps("mkdir empty, allow empty 0, write logs/log 2, allow logs 0");
    bucket.steps("snap empty/one, snap logs/one, merge logs/log, snap empty/two, snap logs/two, merge logs/log");
    bucket.steps("drop logs/one, drop logs/two").settle();
    bucket.steps("rm logs/log").settle();
    assert_eq!(invariants::needed_blocks(&bucket.fixture.store).unwrap(), BTreeSet::new());
}

#[test]
fn a_file_with_too_many_places_is_retained() {
    for (places, retained) in [(PLACES_MAX, 0), (PLACES_MAX + 1, 1)] {
        let mut test = Test::new(1, LAYOUT);
        let moves: String = (0..places).map(|place| format!("snap d/s{place}, mv f{place} f{},", place + 1)).collect();
        assert_eq!(test.run(&format!("mkdir d, allow d, put f0 x, {moves} rm f{places}")).stored().len(), retained);
    }
}

#[test]
fn diff_of_a_subdirectory_covers_only_what_both_snapshots_show() {
    let mut test = Test::new(1, LAYOUT);
    test.run("put w/t/old x, put w/u/moved x, put out/f x, allow w, snap w/one");
    test.run("rm w/t/old, mv w/u/moved w/t/in, put w/u/other x, put w/new/f x, mv out w/out, mv w/t w/table");
    let diff = |directory: &str| {
        let request = om::DiffSnapshots { from: format!("w/.snapshot/one/{directory}/"), ..Default::default() };
        let entries = diff_snapshots(&test.0.view(), &files(), &request).ok()?.entries;
        Some(
            entries
                .iter()
                .map(|entry| format!("{:?} {};", entry.kind(), entry.path.escape_ascii()))
                .collect::<String>(),
        )
    };
    assert_eq!(diff("table").unwrap(), "Deleted old;Created in;");
    assert_eq!(diff("new").unwrap(), "Created f;");
    assert_eq!(["out", "table/in", "absent"].map(diff), [None, None, None]);
}
