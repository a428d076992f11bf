//! Compares the answers of queries with a listing, during random changes, failovers and the backfill.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::LazyLock;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::name::VolumeName;
use ozone_proto::om::v1 as om;

use super::query::{Authorizer, Budget, Query, Scope, WithPermissions, usage};
use crate::core::command::{Address, Command, Layout, Rename};
use crate::core::queries::walk::Walk;
use crate::core::test_support::{CoreFixture, ModelHistory, address, bucket, delete, name, put, seeds};
use crate::core::{CoreError, NamespaceView, find_bucket, invariants};
use crate::migrate::test_support::WITHOUT_INDEXES;
use crate::migrate::{self, Step};
use crate::tables::LAYOUT;
use crate::tables::statistics::{PREFIX_DEPTH_MAX, Ranking, directory_length};
use crate::tables::usage::{SMALL_FILE_LIMIT, TABLE};

/// A budget that allows no scan, so that only the counters answer.
const COUNTERS: Budget = Budget { keys: 0, ..Budget::DEFAULT };
const BUCKETS: [(&str, Layout); 2] = [("flat", Layout::ObjectStore), ("tree", Layout::FileSystemOptimized)];
static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; 2 << 20].into());

struct Everything;

impl Authorizer for Everything {
    fn list(&self, _: &NamespaceView<'_>, _: &Address, _: &[u8], read: WithPermissions<'_>) -> Result<(), CoreError> {
        read(None)
    }

    fn read_volume(&self, _: &NamespaceView<'_>, _: &VolumeName) -> Result<(), CoreError> {
        Ok(())
    }
}

fn pending_steps(fixture: &CoreFixture) -> Vec<Step> {
    let steps = migrate::pending(&fixture.store, false).unwrap();
    steps.into_iter().filter(|step| matches!(step, Step::CountKeys(_))).collect()
}

fn at(bucket: &str) -> Address {
    address(&("vol".to_owned(), bucket.to_owned()))
}

fn new_fixture(seed: u64, layout: u32) -> CoreFixture {
    let mut fixture = CoreFixture::new(seed);
    (fixture.layout, fixture.settings.inline_max) = (layout, u32::MAX);
    for (name, layout) in BUCKETS {
        fixture.run(Command::CreateBucket(bucket(at(name), "o", layout))).unwrap();
    }
    fixture.apply(0);
    fixture
}

fn write(bucket: &str, key: &str, size: usize) -> Command {
    Command::CommitKey(put(at(bucket), key.as_bytes(), "o", ZEROS.slice(..size)))
}

fn directory(bucket: &str, prefix: &str) -> Scope {
    Scope::Directory(at(bucket), prefix.to_owned().into())
}

fn ask(fixture: &mut CoreFixture, scope: Scope, order: Ranking, limit: usize, budget: Budget) -> om::Usage {
    fixture.apply(0);
    let has_prefix = matches!(&scope, Scope::Directory(_, prefix) if !prefix.is_empty());
    let query = Query { scope, order, children: limit, small_file_directories: if has_prefix { 0 } else { limit } };
    usage(&fixture.view(), &query, &Everything, budget).unwrap()
}

/// Returns the path and the size of each key.
fn listing(fixture: &CoreFixture, bucket: &str) -> Vec<(String, u64)> {
    let view = fixture.view();
    let mut walk = Walk::from(&view, &find_bucket(&view, &at(bucket)).unwrap(), Bound::Unbounded, None).unwrap();
    let keys = std::iter::from_fn(|| walk.next().unwrap()).filter(|(_, row)| !row.is_subdirectory());
    keys.map(|(path, row)| (text(&path), row.content.length)).collect()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn descending(values: impl Iterator<Item = u64>, limit: usize) -> Vec<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.truncate(limit);
    values
}

/// Asserts that `reply` describes the `keys` below `prefix`.
fn assert_describes(reply: &om::Usage, keys: &[(String, u64)], prefix: &str, order: Ranking, limit: usize) {
    let keys: Vec<_> = keys.iter().filter_map(|(path, size)| Some((path.strip_prefix(prefix)?, *size))).collect();
    let totals = reply.totals.unwrap();
    assert_eq!((totals.keys, totals.bytes), (keys.len() as u64, keys.iter().map(|(_, size)| size).sum::<u64>()));
    for (index, class) in reply.sizes.iter().enumerate() {
        let range = class.min_bytes..reply.sizes.get(index + 1).map_or(u64::MAX, |next| next.min_bytes);
        assert_eq!(class.keys, keys.iter().filter(|(_, size)| range.contains(size)).count() as u64, "{range:?}");
    }
    let mut children: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (path, size) in &keys {
        if let Some(slash) = path.find('/') {
            let child = children.entry(&path[..=slash]).or_default();
            *child = (child.0 + 1, child.1 + size);
        }
    }
    let value = |(keys, bytes): (u64, u64)| if order == Ranking::Keys { keys } else { bytes };
    let values = reply.children.iter().map(|child| {
        let totals = child.totals.unwrap();
        assert_eq!(children[text(&child.name).as_str()], (totals.keys, totals.bytes));
        value((totals.keys, totals.bytes))
    });
    assert_eq!(values.collect::<Vec<_>>(), descending(children.values().copied().map(value), limit));
    assert_eq!(reply.has_more_children, children.len() > limit);
    assert!(!reply.is_partial && !reply.is_ranking_approximate && !reply.is_too_deep && reply.pending_keys == 0);
}

/// Asserts that `reply` names the directories of `buckets` that have the most small files.
fn assert_small_files(reply: &om::Usage, fixture: &CoreFixture, buckets: &[&str], limit: usize) {
    let mut counts: BTreeMap<(String, String), u64> = BTreeMap::new();
    for bucket in buckets {
        for (path, _) in listing(fixture, bucket).into_iter().filter(|(_, size)| *size < SMALL_FILE_LIMIT) {
            let parent = path[..directory_length(path.as_bytes())].to_owned();
            *counts.entry((bucket.to_string(), parent)).or_default() += 1;
        }
    }
    let found = reply.small_file_directories.iter().map(|found| {
        assert_eq!(counts[&(found.bucket.clone(), text(&found.path))], found.small_files);
        found.small_files
    });
    assert_eq!(found.collect::<Vec<_>>(), descending(counts.values().copied(), limit));
}

fn random_directory(fixture: &CoreFixture) -> String {
    (0..fixture.random_below(4)).map(|_| ["a/", "a/", "b/", "c/"][fixture.random_below(4)]).collect()
}

fn random_change(fixture: &CoreFixture) -> Command {
    let bucket = BUCKETS[fixture.random_below(2)].0;
    let file = || format!("{}f{}", random_directory(fixture), fixture.random_below(24));
    let folder = || format!("{}{}", random_directory(fixture), ["a", "b", "c"][fixture.random_below(3)]);
    let rename = |from: String, to: String| {
        Command::Rename(Rename::unconditional(at(bucket), name(from.as_bytes()), name(to.as_bytes()), true))
    };
    match fixture.random_below(40) {
        0..24 => {
            let sizes = [0, 1, 1023, 1024, 5000, 70_000, (1 << 20) - 1, 1 << 20, 2 << 20];
            let choices = if fixture.one_in(4) { sizes.len() } else { 5 };
            write(bucket, &file(), sizes[fixture.random_below(choices)])
        }
        24..29 => delete(at(bucket), file().as_bytes()),
        29..34 => rename(file(), file()),
        34..38 => rename(folder(), folder()),
        38 => {
            let (path, to_trash) = (name(folder().as_bytes()), fixture.one_in(3));
            Command::DeletePath { address: at("tree"), path, recursive: true, to_trash, condition: None }
        }
        _ => Command::ReclaimDirectory { limit: 3 },
    }
}

fn check_answers(fixture: &mut CoreFixture, budget: Budget) {
    fixture.apply(0);
    assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
    let (order, limit) = ([Ranking::Keys, Ranking::Bytes][fixture.random_below(2)], 1 + fixture.random_below(4));
    let mut all = Vec::new();
    for (bucket, _) in BUCKETS {
        let keys = listing(fixture, bucket);
        let inner = keys.get(fixture.random_below(keys.len().max(1))).map_or("", |(path, _)| path.as_str());
        for prefix in ["", &inner[..directory_length(inner.as_bytes())]] {
            let reply = ask(fixture, directory(bucket, prefix), order, limit, budget);
            assert_describes(&reply, &keys, prefix, order, limit);
            if prefix.is_empty() {
                assert_small_files(&reply, fixture, &[bucket], limit);
            }
        }
        all.extend(keys.into_iter().map(|(_, size)| (format!("{bucket}/"), size)));
    }
    let mut reply = ask(fixture, Scope::Volume(at("flat").volume), order, 5, budget);
    reply.children.retain(|child| child.totals.unwrap().keys != 0);
    reply.children.iter_mut().for_each(|child| child.name = format!("{}/", text(&child.name)).into());
    assert_describes(&reply, &all, "", order, 5);
    let cluster = ask(fixture, Scope::Cluster, order, limit, budget);
    assert_eq!((cluster.totals, &cluster.sizes), (reply.totals, &reply.sizes));
    assert_small_files(&cluster, fixture, &["flat", "tree"], limit);
}

#[test]
fn answers_match_a_listing_before_during_and_after_the_backfill() {
    let mut changes_during_backfill = 0;
    for seed in seeds(8) {
        let mut fixture = new_fixture(seed, WITHOUT_INDEXES);
        let mut failovers = ModelHistory::new();
        for step in 0..500 {
            if step == 200 {
                fixture.layout = LAYOUT;
            }
            let pending = pending_steps(&fixture);
            let command = match pending.get(fixture.random_below(4)).filter(|_| step >= 200) {
                Some(step) => Command::Migrate(*step),
                None => {
                    changes_during_backfill += u64::from(step >= 200 && !pending.is_empty());
                    random_change(&fixture)
                }
            };
            // Many random changes name a path that does not exist.
            assert_ne!(fixture.run(command).err(), Some(ErrorCode::Internal));
            failovers.record_and_maybe_fail_over(&mut fixture, &());
            if step % 25 == 24 {
                check_answers(&mut fixture, if pending.is_empty() { COUNTERS } else { Budget::DEFAULT });
            }
        }
        assert_eq!(pending_steps(&fixture), [], "seed {seed}");
    }
    assert!(changes_during_backfill > 300, "{changes_during_backfill}");
}

#[test]
fn answers_say_what_the_backfill_has_not_counted() {
    let mut fixture = new_fixture(1, WITHOUT_INDEXES);
    for (bucket, _) in BUCKETS {
        for key in ["a/b/1", "a/b/2", "c"] {
            fixture.run_unapplied(write(bucket, key, 5)).unwrap();
        }
        fixture.apply(0);
        let reply = ask(&mut fixture, directory(bucket, ""), Ranking::Keys, 9, COUNTERS);
        assert_eq!((reply.totals.unwrap().keys, reply.pending_keys, reply.has_more_children), (3, 3, true));
    }
    assert_eq!(ask(&mut fixture, Scope::Cluster, Ranking::Keys, 9, COUNTERS).pending_keys, 6);
    // The budget is enough to count the first bucket only.
    assert_eq!(ask(&mut fixture, Scope::Cluster, Ranking::Keys, 9, Budget { keys: 6, ..COUNTERS }).pending_keys, 3);
}

#[test]
fn prefixes_below_the_maximum_depth_are_scanned_or_flagged() {
    let mut fixture = new_fixture(1, LAYOUT);
    let deepest = "d/".repeat(PREFIX_DEPTH_MAX);
    for key in ["1", "x/1", "x/2", "x/y/1", "z/1"] {
        fixture.run(write("flat", &format!("{deepest}{key}"), 7)).unwrap();
    }
    let tight = Budget { keys: 2, ..Budget::DEFAULT };
    for (prefix, keys, is_partial) in [(deepest.clone(), 5, false), (format!("{deepest}x/"), 2, true)] {
        let reply = ask(&mut fixture, directory("flat", &prefix), Ranking::Keys, 9, Budget::DEFAULT);
        assert_describes(&reply, &listing(&fixture, "flat"), &prefix, Ranking::Keys, 9);
        let reply = ask(&mut fixture, directory("flat", &prefix), Ranking::Keys, 9, tight);
        assert_eq!((reply.totals.unwrap().keys, reply.is_partial), (keys, is_partial));
        assert!(reply.is_too_deep && reply.has_more_children);
    }
    let found = ask(&mut fixture, Scope::Cluster, Ranking::Keys, 9, COUNTERS).small_file_directories;
    let found: Vec<_> = found.iter().map(|it| (text(&it.path), it.small_files, it.includes_subdirectories)).collect();
    assert_eq!(found, [(deepest, 5, true)]);
}

#[test]
fn large_directories_are_found_among_more_children_than_the_budget() {
    let mut fixture = new_fixture(1, LAYOUT);
    let budget = Budget { candidates: 10, ..COUNTERS };
    for (bucket, _) in BUCKETS {
        for n in 0..40 {
            fixture.run(write(bucket, &format!("{n}/f"), 1)).unwrap();
            fixture.run(write(bucket, &format!("many/{n}"), 1)).unwrap();
        }
        fixture.run(write(bucket, "zlarge/f", 1 << 20)).unwrap();
        for (order, largest) in [(Ranking::Keys, "many/"), (Ranking::Bytes, "zlarge/")] {
            let reply = ask(&mut fixture, directory(bucket, ""), order, 1, budget);
            assert_describes(&reply, &listing(&fixture, bucket), "", order, 1);
            assert_small_files(&reply, &fixture, &[bucket], 1);
            let reply = ask(&mut fixture, directory(bucket, ""), order, 3, budget);
            assert!(reply.is_ranking_approximate && reply.has_more_children);
            assert_eq!((text(&reply.children[0].name).as_str(), reply.children.len()), (largest, 3));
        }
    }
}

#[test]
fn a_write_adds_one_row_per_prefix_and_none_in_a_directory_tree() {
    // Every write changes the bucket's row, and in a tree those of its directories.
    for (bucket, key, expected) in [("flat", "", 1), ("flat", "a/b/", 3), ("tree", "a/b/", 3)] {
        let mut fixture = new_fixture(1, LAYOUT);
        for n in 0..2 {
            fixture.run_unapplied(write(bucket, &format!("{key}{n}"), 100)).unwrap();
        }
        let rows = fixture.last_effects().ops.iter().filter(|op| op.table() == TABLE).count();
        assert_eq!(rows, expected, "{bucket} {key}");
    }
}
