//! Compares modification times, inode IDs, inherited attributes and paged listings with a model of HDFS.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};
use proptest::prelude::*;

use super::{inodes, stat};
use crate::core::command::*;
use crate::core::test_support::{CoreFixture, address, bucket, client, delete, directory, name, put, seeds};
use crate::core::{find_bucket, invariants};
use crate::tables::key::AttributesRow;
use crate::tables::past;

fn test_address() -> Address {
    address(&("vol".into(), "buc".into()))
}

fn new_fixture(seed: u64) -> CoreFixture {
    let mut fixture = CoreFixture::new(seed);
    fixture.run(Command::CreateBucket(bucket(test_address(), "o", Layout::FileSystemOptimized))).unwrap();
    fixture.apply(0);
    fixture
}

/// Runs a command and applies its effects.
fn run(fixture: &mut CoreFixture, command: Command) -> Result<Op, ErrorCode> {
    let outcome = fixture.run(command);
    fixture.apply(0);
    outcome
}

fn key(path: &str) -> Option<ozone_common::name::KeyName> {
    (!path.is_empty()).then(|| name(path.as_bytes()))
}

fn write(path: &str) -> Command {
    Command::CommitKey(put(test_address(), path.as_bytes(), "o", "data"))
}

fn remove(path: &str) -> Command {
    let path = name(path.as_bytes());
    Command::DeletePath { address: test_address(), path, recursive: true, to_trash: false, condition: None }
}

fn rename(from: &str, to: &str) -> Command {
    Command::Rename(Rename::unconditional(test_address(), name(from.as_bytes()), name(to.as_bytes()), true))
}

fn no_change(path: &str) -> SetAttributes {
    SetAttributes {
        address: test_address(),
        path: key(path),
        mode: None,
        owner: None,
        group: None,
        modified_ms: None,
        accessed_ms: None,
        extended: Vec::new(),
        removed: Vec::new(),
        expected_mode: None,
        expected_extended: Vec::new(),
        requires_enforcement: false,
    }
}

fn owner() -> Caller {
    Caller { user: "o".into(), ..Caller::default() }
}

fn create_snapshot(name: &str) -> Command {
    Command::CreateSnapshot { address: test_address(), caller: owner(), name: name.into() }
}

fn status(fixture: &CoreFixture, path: &str) -> om::KeyInfo {
    stat::status(&fixture.view(), &test_address(), key(path).as_ref()).unwrap()
}

fn list(fixture: &CoreFixture, path: &str, after: &[u8], limit: u32) -> om::KeyList {
    stat::list(&fixture.view(), &test_address(), key(path).as_ref(), after, limit).unwrap()
}

#[test]
fn a_delete_by_revision_notices_each_change_of_an_entry() {
    let changes: [fn(&str) -> Command; 4] = [
        |path| Command::SetAttributes(SetAttributes { mode: Some(0o600), ..no_change(path) }),
        |path| Command::SetAttributes(SetAttributes { group: Some("staff".into()), ..no_change(path) }),
        |path| Command::SetAttributes(SetAttributes { modified_ms: Some(5), ..no_change(path) }),
        |path| Command::ChangeAcl {
            object: AclTarget::Key(test_address(), name(path.as_bytes()), None),
            change: crate::prepare::access::acl_change(om::AclMode::Add.into(), &["user:bob:r".into()]).unwrap(),
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let fixture = &mut new_fixture(1);
        run(fixture, write("d/f")).unwrap();
        for path in ["d/f", "d"] {
            let delete = |revision| Command::DeletePath {
                address: test_address(),
                path: name(path.as_bytes()),
                recursive: false,
                to_trash: false,
                condition: Some(DeleteCondition::Revision(revision)),
            };
            let before = status(fixture, path).revision;
            run(fixture, change(path)).unwrap();
            assert_eq!(run(fixture, delete(before)), Err(ErrorCode::KeyChanged), "change {index} of `{path}`");
            let after = status(fixture, path).revision;
            run(fixture, delete(after)).unwrap();
        }
    }
}

fn bare_name(info: &om::KeyInfo) -> String {
    String::from_utf8_lossy(&info.key).trim_end_matches('/').to_owned()
}

fn path_of(fixture: &CoreFixture, inode: u64) -> Result<String, ErrorCode> {
    let found = inodes::lookup(&fixture.store, inode).map_err(|error| Error::from(error).code)?;
    assert_eq!(found.bucket.unwrap().bucket, "buc");
    Ok(String::from_utf8(found.path.to_vec()).unwrap())
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn join(directory: &str, name: &str) -> String {
    format!("{directory}/{name}").trim_matches('/').to_owned()
}

/// Returns the part of `path` that follows `top`, if `path` is `top` or is below it.
fn below<'a>(path: &'a str, top: &str) -> Option<&'a str> {
    path.strip_prefix(top).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Node {
    is_directory: bool,
    /// The inode ID, or 0 until the test has read it from the OM.
    inode: u64,
    modified_ms: u64,
    mode: u32,
    /// Whether this is a file whose mode was chosen.
    has_file_mode: bool,
    group: String,
}

impl From<om::KeyInfo> for Node {
    fn from(info: om::KeyInfo) -> Self {
        let om::KeyInfo { key, is_directory, inode, modified_ms, attributes, .. } = info;
        let om::Attributes { mode, group, .. } = attributes.unwrap_or_default();
        let has_file_mode = !is_directory && mode.is_some();
        // No step chooses 700, which a private root reports. Its new children still start from the default.
        let mode =
            mode.filter(|mode| !key.is_empty() || *mode != 0o700).unwrap_or(if is_directory { 0o755 } else { 0o644 });
        Self { is_directory, inode, modified_ms, mode, has_file_mode, group }
    }
}

/// The entries by path. The root's path is empty.
type Tree = BTreeMap<String, Node>;

struct Test {
    fixture: CoreFixture,
    tree: Tree,
    snapshots: Vec<(String, Tree)>,
    /// All inode IDs that the OM has assigned.
    inodes: BTreeSet<u64>,
}

impl Test {
    fn touch(&mut self, directory: &str, at_ms: u64) {
        let node = self.tree.get_mut(directory).unwrap();
        node.modified_ms = node.modified_ms.max(at_ms);
    }

    fn add(&mut self, path: &str, is_directory: bool, mode: u32) {
        let (group, modified_ms) = (self.tree[parent(path)].group.clone(), self.fixture.now_ms);
        self.tree.insert(
            path.to_owned(),
            Node { is_directory, inode: 0, modified_ms, mode, has_file_mode: !is_directory, group },
        );
        self.touch(parent(path), modified_ms);
    }

    /// Adds the missing parents of `path`, with `mode` or else with the mode of the last existing one.
    fn add_parents(&mut self, path: &str, mut mode: Option<u32>) {
        for (end, _) in path.match_indices('/') {
            if !self.tree.contains_key(&path[..end]) {
                let mode = *mode.get_or_insert(self.tree[parent(&path[..end])].mode);
                self.add(&path[..end], true, mode & 0o777 | 0o300);
            }
        }
    }

    fn remove(&mut self, path: &str) {
        self.tree.retain(|other, _| below(other, path).is_none());
        self.touch(parent(path), self.fixture.now_ms);
    }

    fn random_path(&self) -> String {
        let parts = (0..=self.fixture.random_below(3)).map(|_| ["a", "b", "a.b"][self.fixture.random_below(3)]);
        parts.collect::<Vec<_>>().join("/")
    }

    /// Opens a file and replaces its data, as the first write and a truncate do.
    fn rewrite(&mut self, path: &str, mode: OpenMode, attributes: Option<NewAttributes>) -> bool {
        let open = OpenFile {
            address: test_address(),
            path: name(path.as_bytes()),
            holder: "writer".into(),
            mode,
            metadata: ObjectMetadata { attributes, ..ObjectMetadata::default() },
            require_parent: false,
            call_id: 0,
        };
        let Ok(Op::FileOpened(opened)) = run(&mut self.fixture, Command::OpenFile(open)) else { return false };
        let info = opened.info.unwrap();
        let sync = SyncFile {
            segments: Vec::new(),
            holder: client(0),
            address: test_address(),
            lease: info.lease,
            offset: 0,
            length: 1,
            data: Data::Inline("x".into()),
            close: true,
            replace_content: true,
            replaced_blocks: 0,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        };
        run(&mut self.fixture, Command::SyncFile(sync)).unwrap();
        assert_eq!(status(&self.fixture, path).inode, info.inode);
        true
    }

    /// Runs a random command, and updates the model if it succeeds. Other tests check when commands fail.
    fn step(&mut self) {
        self.fixture.now_ms += 10;
        let (path, now_ms) = (self.random_path(), self.fixture.now_ms);
        let mode = [0o755, 0o644, 0o500, 0o1777][self.fixture.random_below(4)];
        let requested = AttributesRow { mode: mode + 1, ..AttributesRow::default() };
        let attributes = Some(NewAttributes { requested, unmasked_mode: Some(0o777) });
        let (choice, other_path) = (self.fixture.random_below(15), self.random_path());
        let fixture = &mut self.fixture;
        match choice {
            0 | 1 if run(fixture, write(&path)).is_ok() => {
                // A request without a mode acts like a process with the umask 022, but keeps a chosen mode.
                let replaced = self.tree.get(&path).filter(|node| node.has_file_mode).cloned();
                self.add_parents(&path, Some(0o755));
                self.add(&path, false, 0o644);
                let node = self.tree.get_mut(&path).unwrap();
                match replaced {
                    Some(old) => (node.mode, node.group) = (old.mode, old.group),
                    None => node.has_file_mode = false,
                }
            }
            2 => {
                let is_written = self.rewrite(&path, OpenMode::Overwrite, attributes);
                if is_written {
                    self.add_parents(&path, None);
                    self.add(&path, false, mode);
                }
            }
            3 => {
                let is_written = self.rewrite(&path, OpenMode::Append, None);
                if is_written {
                    self.tree.get_mut(&path).unwrap().modified_ms = now_ms;
                }
            }
            4 => {
                let (address, key) = (test_address(), name(path.as_bytes()));
                let mkdir = Command::CreateDirectory { address, path: key, attributes, require_parent: false };
                if run(fixture, mkdir).is_ok() && !self.tree.contains_key(&path) {
                    self.add_parents(&path, Some(mode));
                    self.add(&path, true, mode);
                }
            }
            5 if run(fixture, remove(&path)).is_ok() => self.remove(&path),
            6 if run(fixture, delete(test_address(), path.as_bytes())).is_ok() => {
                // S3 also removes the implicit directories that it empties.
                let is_removed =
                    |path: &str| stat::status(&fixture.view(), &test_address(), key(path).as_ref()).is_err();
                let top =
                    std::iter::successors(Some(&*path), |path| Some(parent(path)).filter(|path| is_removed(path)));
                let top = top.last().unwrap();
                self.remove(top);
            }
            7 | 8 if path != other_path && run(fixture, rename(&path, &other_path)).is_ok() => {
                let moved = self.tree.iter().filter_map(|(old, node)| Some((below(old, &path)?, node.clone())));
                let moved: Tree = moved.map(|(rest, node)| (format!("{other_path}{rest}"), node)).collect();
                self.remove(&path);
                self.touch(parent(&other_path), now_ms.max(moved[&other_path].modified_ms));
                self.tree.extend(moved);
            }
            9 | 10 => {
                let path = parent(&path);
                let modified_ms = [None, Some(0), Some(now_ms - 500), Some(now_ms + 50)][fixture.random_below(4)];
                let group = format!("g{now_ms}");
                let set =
                    SetAttributes { mode: Some(mode), group: Some(group.clone()), modified_ms, ..no_change(path) };
                if run(fixture, Command::SetAttributes(set)).is_ok() {
                    let node = self.tree.get_mut(path).unwrap();
                    (node.mode, node.has_file_mode, node.group) = (mode, !node.is_directory, group);
                    node.modified_ms = modified_ms.unwrap_or(node.modified_ms);
                }
            }
            11 if self.snapshots.len() < 3 => {
                let name = format!("s{now_ms}");
                run(fixture, create_snapshot(&name)).unwrap();
                self.touch("", now_ms);
                let mut tree = self.tree.clone();
                tree.get_mut("").unwrap().modified_ms = now_ms;
                self.snapshots.push((name, tree));
            }
            12 if !self.snapshots.is_empty() => {
                let (name, _) = self.snapshots.remove(fixture.random_below(self.snapshots.len()));
                run(fixture, Command::DeleteSnapshot { address: test_address(), caller: owner(), name }).unwrap();
                self.touch("", now_ms);
            }
            13 => drop(run(fixture, Command::ReclaimSnapshot { limit: 5 }).unwrap()),
            14 => drop(run(fixture, Command::ReclaimDirectory { limit: 2 }).unwrap()),
            _ => {}
        }
        for (path, node) in self.tree.iter_mut().filter(|(_, node)| node.inode == 0) {
            node.inode = status(&self.fixture, path).inode;
            assert!(self.inodes.insert(node.inode), "inode {} of `{path}` was used before", node.inode);
        }
    }

    /// Reads the tree at `top` through listings, and checks that each entry has the same status.
    fn read_tree(&self, top: &str) -> Tree {
        let mut tree = Tree::from([(String::new(), status(&self.fixture, top).into())]);
        let mut unlisted = vec![String::new()];
        while let Some(directory) = unlisted.pop() {
            for info in list(&self.fixture, &join(top, &directory), b"", 0).keys {
                let (path, node) = (join(&directory, &bare_name(&info)), Node::from(info));
                assert_eq!(node, status(&self.fixture, &join(top, &path)).into(), "{top}: {path}");
                unlisted.extend(node.is_directory.then(|| path.clone()));
                tree.insert(path, node);
            }
        }
        tree
    }

    fn check(&self, context: &str) {
        assert_eq!(invariants::check(&self.fixture.store).unwrap(), Vec::<String>::new(), "{context}");
        assert_eq!(self.read_tree(""), self.tree, "{context}");
        let listed = list(&self.fixture, ".snapshot", b"", 0).keys;
        assert_eq!(listed.len(), self.snapshots.len());
        for ((name, tree), info) in self.snapshots.iter().zip(listed) {
            assert_eq!(self.read_tree(&format!(".snapshot/{name}")), *tree, "{context}, snapshot {name}");
            assert_eq!(Node::from(info), tree[""], "{context}, snapshot {name}");
        }
        let paths: BTreeMap<u64, &String> = self.tree.iter().map(|(path, node)| (node.inode, path)).collect();
        for inode in &self.inodes {
            let expected = paths.get(inode).map(|path| path.to_string()).ok_or(ErrorCode::KeyNotFound);
            assert_eq!(path_of(&self.fixture, *inode), expected, "{context}, inode {inode}");
        }
    }
}

#[test]
fn times_inodes_and_attributes_match_model() {
    for seed in seeds(20) {
        let fixture = new_fixture(seed);
        let root = Node::from(status(&fixture, ""));
        let reported = status(&fixture, "").attributes.unwrap().mode;
        assert_eq!((root.modified_ms, reported), (fixture.now_ms, Some(0o700)));
        let (inodes, tree) = (BTreeSet::from([root.inode]), Tree::from([(String::new(), root)]));
        let mut test = Test { fixture, tree, snapshots: Vec::new(), inodes };
        for step in 0..200 {
            test.step();
            if step % 5 == 4 {
                test.check(&format!("seed {seed}, step {step}"));
            }
        }
    }
}

#[test]
fn directory_time_adds_one_past_row_per_snapshot_and_nothing_to_diffs() {
    let fixture = &mut new_fixture(1);
    run(fixture, write("d/e/old")).unwrap();
    let allow = UpdateDirectory {
        address: test_address(),
        path: name(b"d"),
        quota_bytes: None,
        quota_names: None,
        snapshottable: Some(true),
    };
    run(fixture, Command::UpdateDirectory(allow)).unwrap();
    let written_ms = fixture.now_ms;
    fixture.now_ms += 1;
    run(fixture, create_snapshot("d/s")).unwrap();
    for path in ["d/e/1", "d/e/2", "d/e/3"] {
        fixture.now_ms += 1;
        run(fixture, write(path)).unwrap();
    }
    let times = ["d/.snapshot/s/e", "d/.snapshot/s", "d", "d/e"].map(|path| status(fixture, path).modified_ms);
    assert_eq!(times, [0, 1, 1, 4].map(|offset| written_ms + offset));
    assert_eq!(fixture.store.scan_prefix(past::TABLE, &[], Bound::Unbounded).unwrap().count(), 1);
    let request = om::DiffSnapshots { from: "d/s".into(), ..Default::default() };
    let diff = crate::core::diff_snapshots(&fixture.view(), &test_address(), &request).unwrap();
    assert_eq!(diff.entries.iter().map(|entry| &entry.path[..]).collect::<Vec<_>>(), [b"e/1", b"e/2", b"e/3"]);
}

#[test]
fn indexes_old_bucket_while_it_changes() {
    let fixture = &mut CoreFixture::new(1);
    fixture.layout = crate::migrate::test_support::WITHOUT_INDEXES;
    run(fixture, Command::CreateBucket(bucket(test_address(), "o", Layout::FileSystemOptimized))).unwrap();
    let id = BucketId(find_bucket(&fixture.store, &test_address()).unwrap().id);
    let writes = ["b", "b", "x", "d/e/f", "d/g", "y", "z", "t/u"].map(write);
    // The scan takes several commands to pass these.
    (0..16).for_each(|number| drop(run(fixture, write(&format!("m{number}"))).unwrap()));
    let changes = [rename("x", "c"), remove("t"), Command::ReclaimDirectory { limit: 100 }];
    for command in writes.into_iter().chain(changes) {
        fixture.run_unapplied(command).unwrap();
    }

    fixture.layout = crate::tables::LAYOUT;
    fixture.apply(0);
    let step = crate::migrate::Step::IndexInodes(id);
    let inodes_before = ["b", "c", "d", "d/e", "d/e/f", "y", "z"].map(|path| status(fixture, path).inode);
    assert_eq!(path_of(fixture, inodes_before[0]), Err(ErrorCode::KeyNotFound));

    for change in [rename("z", "a"), remove("y"), rename("c", "d/c"), rename("d", "a0"), write("new")] {
        assert!(step.is_pending(&fixture.store).unwrap());
        run(fixture, Command::Migrate(step)).unwrap();
        run(fixture, change).unwrap();
        assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
    }
    fixture.upgrade();
    assert!(!step.is_pending(&fixture.store).unwrap());
    assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
    let paths = inodes_before.map(|inode| path_of(fixture, inode).unwrap_or_else(|_| "deleted".into()));
    assert_eq!(paths, ["b", "a0/c", "a0", "a0/e", "a0/e/f", "deleted", "a"]);
}

/// Replaces the entry `name` of the root with a file, with a directory, or with nothing if `is_directory` is `None`.
fn replace(fixture: &mut CoreFixture, names: &mut BTreeSet<String>, name: &str, is_directory: Option<bool>) {
    if names.remove(name) {
        run(fixture, remove(name)).unwrap();
    }
    if let Some(is_directory) = is_directory {
        run(fixture, if is_directory { directory(test_address(), name.as_bytes()) } else { write(name) }).unwrap();
        names.insert(name.to_owned());
    }
}

/// Generates names that are often prefixes of each other, with bytes on both sides of `/`.
const NAMES: &str = "[ab][-.0a]{0,3}";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]
    #[test]
    fn each_page_continues_in_name_order_whatever_changes_between_pages(
        initial in proptest::collection::vec((NAMES, any::<bool>()), 0..30),
        changes in proptest::collection::vec((proptest::option::of(NAMES), any::<Option<bool>>(), 1..5usize), 40),
    ) {
        let (fixture, names) = (&mut new_fixture(1), &mut BTreeSet::new());
        for (name, is_directory) in initial {
            replace(fixture, names, &name, Some(is_directory));
        }
        run(fixture, create_snapshot("s")).unwrap();
        let names_in_snapshot = names.clone();
        for path in ["", ".snapshot/s"] {
            let mut after = String::new();
            for (changed, is_directory, limit) in &changes {
                let page = list(fixture, path, after.as_bytes(), *limit as u32);
                let all = if path.is_empty() { &*names } else { &names_in_snapshot };
                let remaining: Vec<String> = all.iter().filter(|name| **name > after).cloned().collect();
                let listed: Vec<String> = page.keys.iter().map(bare_name).collect();
                prop_assert_eq!(&listed[..], &remaining[..remaining.len().min(*limit)]);
                prop_assert_eq!(page.truncated, remaining.len() > *limit);
                let Some(last) = listed.last() else { break };
                after.clone_from(last);
                // Half of the changes affect the entry from which the listing resumes.
                replace(fixture, names, changed.as_ref().unwrap_or(last), *is_directory);
            }
        }
    }
}
