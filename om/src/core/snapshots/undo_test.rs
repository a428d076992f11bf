//! Compares what undo snapshots show and retain, and what directories are charged after restores, with a model.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::ErrorCode;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, RestoreState};

use super::snapshot::info;
use crate::core::buckets::quota::bucket_used_bytes;
use crate::core::command::*;
use crate::core::directories::stat;
use crate::core::queries::contents::all_blocks;
use crate::core::queries::{list, read};
use crate::core::restore::test_support::{BLOCK_LENGTH, Bucket, Contents, admin, at, from, path};
use crate::core::test_support::{diff_by_cursor, name, seeds};
use crate::core::{diff_snapshots, invariants};
use crate::tables::snapshot::{self, Scope};
use crate::tables::version::{self, VersionRow};
use crate::tables::{LAYOUT_FLOOR, decode, past, shared, usage};

/// The bytes of one block after replication.
const BLOCK: u64 = 3 * BLOCK_LENGTH;

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn to(source: &str, target: &str) -> om::RestorePath {
    om::RestorePath { to: target.to_owned().into(), overwrite: true, ..path(source) }
}

/// Makes a directory snapshottable, and sets its space quota.
fn limit(bucket: &mut Bucket, directory: &str, bytes: u64) {
    let (path, quota_bytes) = (name(directory.as_bytes()), Some(bytes));
    let update = UpdateDirectory { address: at(), path, quota_bytes, quota_names: None, snapshottable: Some(true) };
    bucket.run(Command::UpdateDirectory(update)).unwrap();
}

fn rename(bucket: &mut Bucket, name: &str, to: &str) {
    bucket.run(Command::RenameSnapshot { address: at(), caller: admin(), name: name.into(), to: to.into() }).unwrap();
}

fn charged(bucket: &Bucket, directory: &str) -> u64 {
    stat::summary(&bucket.fixture.view(), &at(), Some(&name(directory.as_bytes()))).unwrap().space_consumed
}

fn used(bucket: &Bucket) -> u64 {
    let row = bucket.row();
    bucket_used_bytes(&row, &usage::get(&bucket.fixture.store, BucketId(row.id), DirectoryId::ROOT).unwrap())
}

/// Lists the files below `top` as S3 does, in small pages.
fn listed(bucket: &Bucket, top: &str, prefix: &str) -> Vec<String> {
    let mut request = om::ListKeys { prefix: format!("{top}{prefix}").into(), limit: 2, ..Default::default() };
    let mut keys = Vec::new();
    loop {
        let page = list::keys(&bucket.fixture.view(), &at(), &request).unwrap();
        keys.extend(page.keys.iter().map(|info| text(&info.key[top.len()..])).filter(|key| !key.ends_with('/')));
        if !page.truncated {
            return keys;
        }
        request.start_after = page.last;
    }
}

/// Lists all entries below `top` as a filesystem does, in small pages.
fn walked(bucket: &Bucket, top: &str, directory: &str, found: &mut BTreeSet<String>) {
    let (path, mut after) = (name(format!("{top}{directory}").as_bytes()), bytes::Bytes::new());
    loop {
        let page = stat::list(&bucket.fixture.view(), &at(), Some(&path), &after, 2).unwrap();
        for child in page.keys.iter().map(|info| format!("{directory}{}", text(&info.key))) {
            if child.ends_with('/') {
                walked(bucket, top, &child, found);
            }
            found.insert(child);
        }
        if !page.truncated {
            return;
        }
        after = page.last;
    }
}

fn blocks<'a>(contents: impl IntoIterator<Item = &'a Contents>) -> BTreeSet<u64> {
    contents.into_iter().flat_map(BTreeMap::values).flat_map(|seen| seen.blocks.iter().copied()).collect()
}

/// Only the directory `a` has snapshots of its own.
struct Model {
    bucket: Bucket,
    is_tree: bool,
    /// Whether each file's blocks stay as they were written, so that the model knows the exact usage.
    is_exact: bool,
    /// What each snapshot shows, by the paths in the bucket.
    snapshots: BTreeMap<String, Contents>,
    /// The restored paths of the undo snapshots.
    restored: BTreeMap<String, Vec<om::RestorePath>>,
}

impl Model {
    fn pick<T: Clone>(&self, items: &[T]) -> Option<T> {
        items.get(self.bucket.fixture.random_below(items.len().max(1))).cloned()
    }

    /// Returns a path of `depth` components below `a` or `b`.
    fn new_path(&self, depth: usize) -> String {
        // `x.` sorts between `x` and `x/`.
        let parts = (0..depth).filter_map(|_| self.pick(&["x", "x.", "y"]));
        Vec::from_iter(self.pick(&["a", "a", "b"]).into_iter().chain(parts)).join("/")
    }

    fn shows(&self, restored: &[om::RestorePath], path: &str) -> bool {
        restored.iter().any(|it| match text(it.target()) {
            top if top.is_empty() || path.is_empty() => true,
            top if self.is_tree => {
                format!("{path}/").starts_with(&format!("{}/", top.trim_end_matches('/')))
                    || path.ends_with('/') && top.starts_with(path)
            }
            top => top == path || (it.is_prefix || top.ends_with('/')) && path.starts_with(&top),
        })
    }

    fn versions(&self) -> Vec<(bytes::Bytes, VersionRow)> {
        let rows = self.bucket.fixture.store.scan_prefix(version::TABLE, b"", Bound::Unbounded).unwrap();
        let rows = rows.map(Result::unwrap).map(|(key, value)| (past::split(&key).unwrap().0, value));
        let versions = rows.map(|(key, value)| (key, decode::<VersionRow>(version::TABLE, value).unwrap()));
        versions.filter(|(_, version)| !version.is_marker()).collect()
    }

    fn step(&mut self) {
        let (number, contents) = (self.bucket.fixture.sequence, self.bucket.contents());
        let new = self.new_path(1 + self.bucket.fixture.random_below(3));
        let known = Vec::from_iter(contents.keys().map(|path| path.trim_end_matches('/')).filter(|it| it.len() > 1));
        let [old, other] = [(); 2].map(|()| self.pick(&known).unwrap_or("a/x"));
        let snapshot = self.pick(&Vec::from_iter(self.snapshots.keys().cloned()));
        let step = match (self.bucket.fixture.random_below(if self.is_exact { 20 } else { 25 }), snapshot) {
            (0..=3, _) => format!("write {new} {}", 1 + number % 2),
            (4, _) => format!("upload {new}"),
            (5, _) => format!("write {old} 1"),
            (6..=8, _) => format!("mv {old} {new}"),
            (9 | 10, _) => format!("{} {old}", if self.is_tree { "rm" } else { "del" }),
            (11..=14, Some(source)) => return self.restore(&source, &contents),
            (15..=17, Some(old)) if self.snapshots.len() > 2 => {
                self.snapshots.remove(&old);
                self.restored.remove(&old);
                self.bucket.steps(&format!("drop {old}"));
                return;
            }
            (11..=18, _) => {
                let top = if self.is_tree && !self.bucket.fixture.one_in(4) { "a/" } else { "" };
                let shown = contents.iter().filter(|(path, _)| path.starts_with(top));
                self.snapshots.insert(format!("{top}s{number}"), shown.map(|(a, b)| (a.clone(), b.clone())).collect());
                self.bucket.steps(&format!("snap {top}s{number}"));
                return;
            }
            (19, _) => format!("tag {old} {number}"),
            (20, _) => format!("put {new} {number}"),
            (21, _) => format!("append {old} {}", if number.is_multiple_of(4) { 40 } else { 1 }),
            (22, _) => format!("merge {old}"),
            (23, _) => format!("convert {old}"),
            _ => format!("concat {old} {other}"),
        };
        // Many random steps are refused, and change nothing.
        self.bucket.step(&step).ok();
        if let Some((key, version)) = self.pick(&self.versions()) {
            let (key, version) = (name(&key), Some(VersionId::of(&version.into_row())));
            let conditions = Conditions::default();
            let erase = DeleteKey { address: at(), key, version, conditions, must_exist: true, bypass: false };
            self.bucket.run(Command::DeleteKey(erase)).unwrap();
        }
    }

    fn restore(&mut self, source: &str, before: &Contents) {
        let known = Vec::from_iter(self.snapshots[source].keys().filter(|path| !path.is_empty()).cloned());
        let mut paths = Vec::new();
        for _ in 0..=self.bucket.fixture.random_below(2) {
            let Some(mut top) = self.pick(&known) else { return };
            let is_prefix = !self.is_tree && self.bucket.fixture.one_in(2);
            top.truncate(if is_prefix { 1 + self.bucket.fixture.random_below(top.len()) } else { top.len() });
            // A copy stays in its top directory.
            let is_copy = !is_prefix && top.len() > 2 && self.bucket.fixture.one_in(3);
            let target = if is_copy { format!("{}{}", &top[..1], &self.new_path(2)[1..]) } else { String::new() };
            paths.push(om::RestorePath { is_prefix, ..to(&top, &target) });
        }
        let is_limited = self.is_tree && self.is_exact;
        if is_limited {
            limit(&mut self.bucket, "a", 1);
        }
        if let Ok(id) = self.bucket.start(&from(source, paths)) {
            let status = self.bucket.finish(id);
            assert_ne!(status.state(), RestoreState::Failed, "{status:?}");
            if !status.undo_snapshot.is_empty() {
                let name = if self.bucket.fixture.one_in(2) { format!("u{id}") } else { status.undo_snapshot.clone() };
                rename(&mut self.bucket, &status.undo_snapshot, &name);
                let mut shown = before.clone();
                shown.retain(|path, _| self.shows(&status.paths, path));
                self.snapshots.insert(name.clone(), shown);
                self.restored.insert(name, status.paths);
            }
        }
        if is_limited {
            limit(&mut self.bucket, "a", 0);
        }
    }

    /// Checks that each way to read an undo snapshot gives what it should show, and that its data is not freed.
    fn check_undo(&self, undo: &str, restored: &[om::RestorePath]) {
        let (bucket, shown, top) = (&self.bucket, &self.snapshots[undo], format!(".snapshot/{undo}/"));
        let (view, id) = (bucket.fixture.view(), BucketId(bucket.row().id));
        let context = format!("{undo} of {restored:?}");
        assert!(Scope::root(id).get(&view, undo).unwrap().unwrap().is_undo());
        let files = Vec::from_iter(shown.keys().filter(|path| !path.is_empty() && !path.ends_with('/')).cloned());
        for prefix in ["", "a/", "a/x", "a/x/", "a/x/y/", "b/y"] {
            let expected = Vec::from_iter(files.iter().filter(|path| path.starts_with(prefix)).cloned());
            assert_eq!(listed(bucket, &top, prefix), expected, "`{prefix}` in {context}");
        }
        if self.is_tree {
            let mut found = BTreeSet::from([String::new()]);
            walked(bucket, &top, "", &mut found);
            assert_eq!(found, shown.keys().cloned().collect(), "{context}");
        }
        let needed = invariants::needed_blocks(&view).unwrap();
        let others = (0..30).map(|index| self.new_path(1 + index % 3));
        for path in files.iter().cloned().chain(others) {
            let key = name(format!("{top}{path}").as_bytes());
            let found = read::find_key(&view, &at(), &key, read::KeySelector::default()).ok();
            assert_eq!(found.is_some(), files.contains(&path), "`{path}` in {context}");
            let blocks = found.map(|found| all_blocks(&view, id, &found.row).unwrap()).unwrap_or_default();
            assert!(blocks.iter().all(|(block, _)| needed.contains(&block.get())), "`{path}` in {context}");
        }
        let request = om::DiffSnapshots { from: undo.into(), limit: 3, ..Default::default() };
        let changes = diff_by_cursor(&view, &at(), request);
        for path in changes.iter().flat_map(|change| [text(&change.path), text(&change.target)]) {
            let is_shown = self.shows(restored, &path) || self.is_tree && self.shows(restored, &format!("{path}/"));
            assert!(is_shown, "the diff has `{path}` in {context}");
        }
    }

    fn check(&mut self) {
        self.bucket.settle();
        self.restored.iter().for_each(|(undo, restored)| self.check_undo(undo, restored));
        if !self.is_exact {
            return;
        }
        let (current, id) = (self.bucket.contents(), BucketId(self.bucket.row().id));
        let mut needed = blocks(self.snapshots.values().chain([&current]));
        for (_, version) in self.versions() {
            let blocks = all_blocks(&self.bucket.fixture.store, id, &version.into_row()).unwrap();
            needed.extend(blocks.iter().map(|(block, _)| block.get()));
        }
        assert_eq!(used(&self.bucket), needed.len() as u64 * BLOCK, "the bucket's usage");
        if self.is_tree {
            let files = current.iter().filter(|(path, _)| path.starts_with("a/")).map(|(_, seen)| seen.blocks.len());
            let shown = blocks(self.snapshots.iter().filter(|(name, _)| name.starts_with("a/")).map(|(_, it)| it));
            let count = files.sum::<usize>() + shown.difference(&blocks([&current])).count();
            assert_eq!(charged(&self.bucket, "a"), count as u64 * BLOCK, "the directory's usage");
        }
    }
}

#[test]
fn restores_retain_show_and_charge_only_what_they_must() {
    let mut checked_undos = 0;
    for seed in seeds(24) {
        println!("seed {seed}");
        let is_tree = seed % 4 < 2;
        let mut bucket = Bucket::new(seed, if is_tree { Layout::FileSystemOptimized } else { Layout::ObjectStore });
        if is_tree {
            limit(bucket.steps("mkdir a, mkdir b"), "a", 0);
        } else if seed % 4 == 3 {
            bucket.update(BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() });
        }
        let (snapshots, restored) = Default::default();
        let mut model = Model { bucket, is_tree, is_exact: seed % 3 != 0, snapshots, restored };
        for step in 1..=150 {
            model.step();
            if step % 10 == 0 {
                model.check();
                checked_undos += model.restored.len();
            }
        }
        model.restored.clear();
        while let Some((name, _)) = model.snapshots.pop_first() {
            model.bucket.steps(&format!("drop {name}"));
            model.check();
        }
        for table in [snapshot::SCOPES, snapshot::RESTORED, snapshot::HELD, past::TABLE] {
            assert_eq!(model.bucket.count(table), 0, "{table:?}");
        }
    }
    assert!(checked_undos > 100, "{checked_undos}");
}

fn files(steps: &str) -> Bucket {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    bucket.steps(steps).settle();
    bucket
}

fn restore(bucket: &mut Bucket, request: &om::StartRestore) -> om::RestoreStatus {
    assert_eq!(bucket.plan(request).unwrap().refusal, "");
    let status = bucket.restore(request);
    assert_eq!(status.state(), RestoreState::Done, "{status:?}");
    status
}

#[test]
fn an_undo_snapshot_describes_only_its_paths() {
    let mut bucket = files("write d/t/f 1, write d/u/g 2, write e/g 2, snap s, write d/t/f 1");
    let undo = restore(&mut bucket, &from("s", [path("d/t")])).undo_snapshot;
    bucket.steps("drop s, snap later, rm d/u/g, mv d/t d/table, write d/table/new 1").settle();
    let view = bucket.fixture.view();
    assert_eq!(info(&view, &at(), &undo).unwrap().referenced_replicated_bytes, Some(BLOCK));
    let count = |path: &str| {
        let status = stat::status(&view, &at(), Some(&name(format!(".snapshot/{undo}/{path}").as_bytes())));
        status.ok().map(|status| status.child_count)
    };
    assert_eq!(["", "d", "d/t", "d/u", "e"].map(count), [Some(None), Some(None), Some(Some(1)), None, None]);
    let diff = |from: String, to: &str| {
        let request = om::DiffSnapshots { from, to: to.into(), ..Default::default() };
        let entries = diff_snapshots(&view, &at(), &request).ok()?.entries;
        Some(Vec::from_iter(entries.iter().map(|it| format!("{:?} {}", it.kind(), text(&it.path)))).join(", "))
    };
    assert_eq!(diff(undo.clone(), "later").unwrap(), "Modified d/t/f");
    assert_eq!(diff(format!(".snapshot/{undo}/d/table/"), "").unwrap(), "Created new, Modified f");
    assert_eq!(diff(format!(".snapshot/{undo}/d/u/"), ""), None);
}

#[test]
fn an_undo_snapshot_is_whole_for_the_whole_bucket_and_before_the_upgrade_is_finalized() {
    for is_finalized in [true, false] {
        let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
        if !is_finalized {
            bucket.fixture.layout = LAYOUT_FLOOR;
        }
        bucket.steps("write d/f 1, write g 1, allow d 0, snap s, snap d/s, write d/f 1");
        let undo = restore(&mut bucket, &from("/s", [path(if is_finalized { "" } else { "d" })])).undo_snapshot;
        bucket.steps("drop s, rm g").settle();
        assert_eq!(listed(&bucket, &format!(".snapshot/{undo}/"), ""), ["d/f", "g"]);
        assert_eq!((used(&bucket), bucket.count(snapshot::RESTORED)), (3 * BLOCK, 0));
        assert_eq!(charged(&bucket, "d"), if is_finalized { BLOCK } else { 2 * BLOCK });
    }
}

#[test]
fn a_directory_is_charged_once_for_a_restored_file() {
    // The file is larger than the margin for inline values.
    let mut bucket = files("write d/w/f 30, allow d 0");
    limit(&mut bucket, "d", 50 * BLOCK);
    bucket.steps("snap d/one, mv d/w/f d/w/g, append d/w/g 2, rm d/w").settle();
    restore(&mut bucket, &from("one", [path("d")]));
    assert_eq!(charged(&bucket, "d"), 32 * BLOCK);
    // The held blocks count again once the file no longer has them.
    assert_eq!(bucket.step("write d/w/f 19").err(), Some(ErrorCode::QuotaExceeded));
    bucket.steps("write d/other 18, snap d/two, rm d/w/f").settle();
    assert_eq!(charged(&bucket, "d"), 50 * BLOCK);
    restore(&mut bucket, &from("two", [path("d/w/f")]));
    bucket.steps("drop d/one").settle();
    assert_eq!(charged(&bucket, "d"), 48 * BLOCK);
    bucket.steps("rm d/w/f, rm d/other, drop d/two").settle();
    assert_eq!((charged(&bucket, "d"), bucket.count(shared::TABLE)), (0, 0));
}

#[test]
fn a_restore_shares_the_charge_that_a_deleted_snapshot_has_yet_to_pass_on() {
    let mut bucket = files("write d/f 1, allow d 0, snap d/one, snap d/two, rm d/f");
    restore(bucket.steps("drop d/two"), &from("one", [path("d/f")]));
    assert_eq!(charged(&bucket, "d"), BLOCK);
}

#[test]
fn an_exceeded_quota_refuses_neither_a_restore_nor_its_undo() {
    let mut bucket = files("write d/f 30, mkdir d/q, write d/q/g 30, snap s, write d/f 60, mv d/q/g d/g");
    limit(&mut bucket, "d", 1);
    limit(&mut bucket, "d/q", 1);
    let before = bucket.contents();
    let quota_bytes = Some(used(&bucket));
    bucket.update(BucketChange { quota_bytes, ..BucketChange::default() });
    let undo = restore(&mut bucket, &from("s", [path("d/f"), path("d/q/g")])).undo_snapshot;
    restore(&mut bucket, &from(&undo, [path("d/f")]));
    assert_eq!(bucket.contents()["d/f"], before["d/f"]);
    restore(&mut bucket, &from("s", [to("d/f", "d/copy")]));
    // To the directory `q`, the data is as new as in a move.
    assert!(bucket.plan(&from("s", [to("d/f", "d/q/copy")])).unwrap().refusal.contains("`d/q/` would use"));
}

#[test]
fn inline_values_return_to_a_full_directory_but_are_not_multiplied() {
    let mut bucket = files("put d/f 123456, allow d 0, snap d/s, rm d/f");
    let full = charged(&bucket, "d");
    limit(&mut bucket, "d", full);
    bucket.update(BucketChange { quota_bytes: Some(full), ..BucketChange::default() });
    assert!(bucket.plan(&from("s", [to("d/f", "d/copy")])).unwrap().refusal.contains("exceeds its quota"));
    restore(&mut bucket, &from("s", [path("d/f")]));
    bucket.steps("drop d/s").settle();
    assert_eq!((charged(&bucket, "d"), used(&bucket)), (full, full));
}

#[test]
fn a_missing_directory_counts_once_toward_a_name_quota() {
    let mut bucket = files("mkdir d, put d/x/y/f 1, put d/x/y/g 1, put d/x/h 1, snap s, rm d/x, allow d 5");
    let request = from("s", ["d/x/y/f", "d/x/y/g", "d/x/h"].map(path));
    assert!(bucket.plan(&request).unwrap().refusal.contains("would use 6 names"));
    restore(bucket.steps("allow d 6"), &request);
}
