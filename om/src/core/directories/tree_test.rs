//! Compares FSO buckets under random S3 and filesystem operations with a simple model that stores full paths.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::env::{Rng, SeededRng};
use ozone_common::id::{BucketId, DirectoryId};
use ozone_consensus::overlay::View;
use ozone_proto::om::v1 as om;

use super::stat;
use crate::core::command::*;
use crate::core::queries::list;
use crate::core::queries::list_test::model_page;
use crate::core::test_support::{
    CoreFixture, ModelHistory, address, bucket, diff_by_cursor, directory, name, put, seeds,
};
use crate::core::{DirectoryCache, NamespaceView, find_bucket, invariants};
use crate::tables::{LAYOUT, deleted, past, snapshot, usage};

type Path = Vec<u8>;

/// Returns the ancestors of a path, innermost first.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).rev().filter(|index| path[*index] == b'/').map(|index| &path[..index])
}

fn relative_to<'a>(path: &'a [u8], directory: &[u8]) -> Option<&'a [u8]> {
    if directory.is_empty() { Some(path) } else { path.strip_prefix(directory)?.strip_prefix(b"/") }
}

#[derive(Clone, Default)]
struct Model {
    files: BTreeMap<Path, u64>,
    /// Each directory, and whether it is implicit.
    directories: BTreeMap<Path, bool>,
    /// The identity of the file or directory at each path. An entry keeps its ID when it is renamed.
    ids: BTreeMap<Path, u64>,
    /// For each directory ID, the ID of the last directory marker that was written.
    markers: BTreeMap<u64, u64>,
    /// The ACL of each entry ID as text, excluding the owner's entry. ID 0 is the bucket.
    acls: BTreeMap<u64, Vec<String>>,
    next_id: u64,
}

impl Model {
    fn is_empty(&self, directory: &[u8]) -> bool {
        let is_descendant = |path: &Path| relative_to(path, directory).is_some_and(|rest| !rest.is_empty());
        !self.files.keys().chain(self.directories.keys()).any(is_descendant)
    }

    /// Returns the error that creating a file or directory at `path` must fail with, if any.
    fn conflict(&self, path: &[u8], directory: bool) -> Option<ErrorCode> {
        if ancestors(path).any(|path| self.files.contains_key(path)) || directory && self.files.contains_key(path) {
            return Some(ErrorCode::NotADirectory);
        }
        (!directory && self.directories.contains_key(path)).then_some(ErrorCode::NotAFile)
    }

    /// Assigns a new ID to `path`.
    fn new_id(&mut self, path: &[u8]) {
        self.next_id += 1;
        self.ids.insert(path.to_vec(), self.next_id);
    }

    /// Returns the ACL that the entry at `path` would get from the default entries of its parent.
    fn inherited_acl(&self, path: &[u8]) -> Vec<String> {
        let parent = ancestors(path).next().map_or(0, |parent| self.ids[parent]);
        let parent_acl = self.acls.get(&parent).into_iter().flatten();
        let defaults: Vec<String> = parent_acl.filter(|entry| entry.ends_with("[DEFAULT]")).cloned().collect();
        let mut acl: Vec<String> = defaults.iter().map(|entry| entry.replace("DEFAULT", "ACCESS")).collect();
        if self.directories.contains_key(path) {
            acl.extend(defaults);
        }
        acl
    }

    /// Gives each new entry its inherited ACL.
    fn inherit_acls(&mut self) {
        for (path, id) in &self.ids {
            if !self.acls.contains_key(id) {
                self.acls.insert(*id, self.inherited_acl(path));
            }
        }
    }

    fn create_ancestors(&mut self, path: &[u8], implicit: bool) {
        for directory in ancestors(path) {
            if !self.directories.contains_key(directory) {
                self.new_id(directory);
            }
            let is_implicit = self.directories.entry(directory.to_vec()).or_insert(implicit);
            *is_implicit &= implicit;
        }
    }

    fn create_directory(&mut self, path: &[u8], marker: bool) {
        if !self.directories.contains_key(path) {
            self.new_id(path);
        }
        self.directories.insert(path.to_vec(), false);
        if marker {
            self.next_id += 1;
            self.markers.insert(self.ids[path], self.next_id);
        }
    }

    fn handle_empty_ancestors(&mut self, path: &[u8], remove: bool) {
        for directory in ancestors(path).map(<[u8]>::to_vec).collect::<Vec<_>>() {
            if self.directories.get(&directory) != Some(&true) || !self.is_empty(&directory) {
                return;
            }
            if !remove {
                self.directories.insert(directory, false);
                return;
            }
            self.directories.remove(&directory);
        }
    }

    fn delete_as_s3(&mut self, key: &[u8]) {
        match key.strip_suffix(b"/") {
            Some(path) if self.directories.get(path) == Some(&false) => {
                if self.is_empty(path) {
                    self.directories.remove(path);
                    self.handle_empty_ancestors(path, true);
                } else if self.acls[&self.ids[path]] == self.inherited_acl(path) {
                    self.directories.insert(path.to_vec(), true);
                }
            }
            None if self.files.remove(key).is_some() => self.handle_empty_ancestors(key, true),
            _ => {}
        }
    }

    fn prune_ids(&mut self) {
        let (files, directories) = (&self.files, &self.directories);
        self.ids.retain(|path, _| files.contains_key(path) || directories.contains_key(path));
    }

    fn remove_all(&mut self, path: &[u8]) {
        self.files.retain(|file, _| file != path && relative_to(file, path).is_none());
        self.directories.retain(|directory, _| directory != path && relative_to(directory, path).is_none());
        self.prune_ids();
    }

    fn rename(&mut self, from: &[u8], to: &[u8], replace: bool) -> Option<ErrorCode> {
        let is_directory = self.directories.contains_key(from);
        if !is_directory && !self.files.contains_key(from) {
            return Some(ErrorCode::KeyNotFound);
        }
        if ancestors(to).any(|path| self.files.contains_key(path)) {
            return Some(ErrorCode::NotADirectory);
        }
        if ancestors(to).any(|path| !self.directories.contains_key(path)) {
            return Some(ErrorCode::DirectoryNotFound);
        }
        if is_directory && relative_to(to, from).is_some_and(|rest| !rest.is_empty()) {
            return Some(ErrorCode::InvalidArgument);
        }
        if from == to {
            return None;
        }
        let (file, directory) = (self.files.contains_key(to), self.directories.contains_key(to));
        if (file || directory) && !replace {
            return Some(ErrorCode::KeyAlreadyExists);
        }
        match (file, directory, is_directory) {
            (true, _, true) => return Some(ErrorCode::NotADirectory),
            (_, true, false) => return Some(ErrorCode::NotAFile),
            (_, true, true) if !self.is_empty(to) => return Some(ErrorCode::DirectoryNotEmpty),
            _ => {}
        }
        self.remove_all(to);
        let moved = |path: &Path| match path.strip_prefix(from) {
            Some(rest) if rest.is_empty() || rest[0] == b'/' => [to, rest].concat(),
            _ => path.clone(),
        };
        self.files = std::mem::take(&mut self.files).into_iter().map(|(path, length)| (moved(&path), length)).collect();
        let directories = std::mem::take(&mut self.directories).into_iter();
        self.directories = directories.map(|(path, implicit)| (moved(&path), implicit)).collect();
        self.ids = std::mem::take(&mut self.ids).into_iter().map(|(path, id)| (moved(&path), id)).collect();
        self.handle_empty_ancestors(from, false);
        None
    }

    /// Returns the bytes before replication and the number of names.
    fn used(&self) -> (u64, u64) {
        (self.files.values().sum(), (self.files.len() + self.directories.len()) as u64)
    }

    /// Maps each entry's location (parent ID, name, whether it is a directory) to its ID, path and mutable metadata.
    fn entries(&self) -> BTreeMap<(u64, Path, bool), (u64, Path, (u64, &[String]))> {
        let entry = |path: &Path, is_directory: bool| {
            let (directory, part) = match path.iter().rposition(|byte| *byte == b'/') {
                Some(slash) => (self.ids[&path[..slash]], &path[slash + 1..]),
                None => (0, &path[..]),
            };
            let id = self.ids[path];
            let metadata = (self.markers.get(&id).copied().unwrap_or(0), &self.acls[&id][..]);
            ((directory, part.to_vec(), is_directory), (id, path.clone(), metadata))
        };
        let files = self.files.keys().map(|path| entry(path, false));
        files.chain(self.directories.keys().map(|path| entry(path, true))).collect()
    }

    /// Computes the snapshot diff from `self` to `later` by comparing all entries.
    fn diff(&self, later: &Self) -> BTreeSet<(i32, Path, Path)> {
        let (before, after) = (self.entries(), later.entries());
        let (old_ids, new_entries): (BTreeSet<u64>, BTreeMap<u64, _>) =
            (before.values().map(|entry| entry.0).collect(), after.values().map(|entry| (entry.0, entry)).collect());
        let later_directories: BTreeSet<u64> =
            later.directories.keys().map(|path| later.ids[path]).chain([0]).collect();
        let mut found = BTreeSet::new();
        let none = Path::new();
        for location in before.keys().chain(after.keys()) {
            let (from, to) = (before.get(location), after.get(location));
            let created = to.filter(|to| !old_ids.contains(&to.0));
            let mut record = |kind: om::DiffKind, path: &Path, target: &Path| {
                found.insert((kind as i32, path.clone(), target.clone()));
            };
            match (from, to) {
                (Some(from), Some(to)) if from.0 == to.0 => {
                    if from.2 != to.2 {
                        record(om::DiffKind::Modified, &from.1, &none);
                    }
                    continue;
                }
                (Some(from), _) => match new_entries.get(&from.0) {
                    Some(renamed) => {
                        record(om::DiffKind::Renamed, &from.1, &renamed.1);
                        if from.2 != renamed.2 {
                            record(om::DiffKind::Modified, &from.1, &none);
                        }
                    }
                    None if created.is_some() => {
                        record(om::DiffKind::Modified, &from.1, &created.unwrap().1);
                        continue;
                    }
                    None if !later_directories.contains(&location.0) => {}
                    None => record(om::DiffKind::Deleted, &from.1, &none),
                },
                _ => {}
            }
            if let Some(to) = created {
                record(om::DiffKind::Created, &to.1, &none);
            }
        }
        found
    }

    /// Returns the keys that are visible to S3.
    fn objects(&self) -> BTreeSet<Path> {
        let markers = self.directories.iter().filter(|(_, implicit)| !**implicit);
        self.files.keys().cloned().chain(markers.map(|(path, _)| [path, &b"/"[..]].concat())).collect()
    }
}

struct Test {
    fixture: CoreFixture,
    model: Model,
    rng: SeededRng,
    bucket_names: (String, String),
    /// A link to the bucket.
    link: Address,
    /// The bucket's byte quota and name quota. 0 means unlimited.
    quota: (u64, u64),
    /// The name and model of each snapshot, in order of creation.
    snapshots: Vec<(String, Model)>,
    operation_counts: BTreeMap<&'static str, u32>,
    /// The directory cache that reads use.
    read_cache: DirectoryCache,
}

impl Test {
    fn new(seed: u64) -> Self {
        let mut fixture = CoreFixture::new(seed);
        let bucket_names = ("vol".to_owned(), "buc".to_owned());
        let create = bucket(address(&bucket_names), "o", Layout::FileSystemOptimized);
        fixture.run(Command::CreateBucket(create)).unwrap();
        let link = address(&("other".to_owned(), "link".to_owned()));
        let create =
            CreateBucket { source: Some(address(&bucket_names)), ..bucket(link.clone(), "l", Layout::ObjectStore) };
        fixture.run(Command::CreateBucket(create)).unwrap();
        // Set a volume quota so that the volume's usage is tracked.
        let change = VolumeChange { quota_bytes: Some(1 << 40), ..VolumeChange::default() };
        let (volume, caller) = (address(&bucket_names).volume, Caller { admin: true, ..Caller::default() });
        fixture.run(Command::UpdateVolume { volume, caller, change }).unwrap();
        Self {
            fixture,
            model: Model::default(),
            rng: SeededRng::new(seed),
            bucket_names,
            link,
            quota: (0, 0),
            snapshots: Vec::new(),
            operation_counts: BTreeMap::new(),
            read_cache: DirectoryCache::default(),
        }
    }

    fn random_below(&self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    /// Returns the address of either the bucket or its link, at random.
    fn random_address(&self) -> Address {
        if self.random_below(3) == 0 { self.link.clone() } else { address(&self.bucket_names) }
    }

    fn random_path(&self) -> Path {
        const NAMES: [&[u8]; 4] = [b"a", b"b", b"a.b", b"a0"];
        let parts: Vec<&[u8]> = (0..1 + self.random_below(4)).map(|_| NAMES[self.random_below(NAMES.len())]).collect();
        parts.join(&b'/')
    }

    fn expect(&mut self, label: &'static str, command: Command, expected: Option<ErrorCode>) -> bool {
        let described = format!("{command:?}");
        let outcome = self.fixture.run(command);
        assert_eq!(outcome.as_ref().err(), expected.as_ref(), "{described}");
        *self.operation_counts.entry(if expected.is_none() { label } else { "rejected" }).or_default() += 1;
        expected.is_none()
    }

    /// Runs a command that grows the tree. The command must fail with `expected` if that is set, and otherwise if it
    /// exceeds a quota.
    fn grow(
        &mut self,
        label: &'static str,
        command: Command,
        expected: Option<ErrorCode>,
        change: impl FnOnce(&mut Model),
    ) {
        let mut after = self.model.clone();
        if expected.is_none() {
            change(&mut after);
        }
        let ((old_bytes, old_names), (bytes, names)) = (self.model.used(), after.used());
        // An overwritten file that is visible in a snapshot still counts toward the quota.
        let in_snapshot = |id: &u64| {
            self.snapshots.last().is_some_and(|(_, snapshot)| snapshot.ids.values().any(|other| other == id))
        };
        let replaced = self.model.files.iter().filter(|(path, _)| after.ids.get(*path) != self.model.ids.get(*path));
        let replaced: u64 =
            replaced.filter(|(path, _)| in_snapshot(&self.model.ids[*path])).map(|(_, length)| length).sum();
        let retained = self.retained_bytes();
        let (old_bytes, bytes) = (old_bytes + retained, bytes + retained + replaced);
        let exceeds_quota = |quota, old, new| quota != 0 && new > old && new > quota;
        let exceeds = exceeds_quota(self.quota.0, old_bytes, bytes) || exceeds_quota(self.quota.1, old_names, names);
        if self.expect(label, command, expected.or(exceeds.then_some(ErrorCode::QuotaExceeded))) {
            self.model = after;
        }
    }

    /// Returns the bytes that are retained only for snapshots.
    fn retained_bytes(&self) -> u64 {
        let view = View::new(&self.fixture.store, &self.fixture.overlay);
        let bucket = BucketId(find_bucket(&view, &address(&self.bucket_names)).unwrap().id);
        usage::get(&view, bucket, DirectoryId::ROOT).unwrap().retained_bytes
    }

    fn set_quota(&mut self, address: Address) {
        let (bytes, names) = (self.random_below(3) as u64 * 150, self.random_below(3) as u64 * 12);
        let (used_bytes, used_names) = self.model.used();
        let used = (used_bytes + self.retained_bytes(), used_names);
        let expected =
            (bytes != 0 && used.0 > bytes || names != 0 && used.1 > names).then_some(ErrorCode::QuotaExceeded);
        let change = BucketChange { quota_bytes: Some(bytes), quota_names: Some(names), ..Default::default() };
        let caller = Caller { user: "o".into(), ..Caller::default() };
        if self.expect("quota", Command::UpdateBucket { address, caller, change }, expected) {
            self.quota = (bytes, names);
        }
    }

    fn snapshot(&mut self, address: Address) {
        let caller = Caller { user: "o".into(), ..Caller::default() };
        if self.snapshots.len() < 4 && self.random_below(3) != 0 {
            self.model.next_id += 1;
            let name = format!("snap{}", self.model.next_id);
            let command = Command::CreateSnapshot { address, caller, name: name.clone() };
            self.expect("snapshot", command, None);
            self.snapshots.push((name, self.model.clone()));
        } else if !self.snapshots.is_empty() {
            let (name, _) = self.snapshots.remove(self.random_below(self.snapshots.len()));
            self.expect("delete snapshot", Command::DeleteSnapshot { address, caller, name }, None);
        }
    }

    /// Sets a random ACL on a file, a directory or the bucket.
    fn set_acl(&mut self, key_address: Address) {
        let path = if self.random_below(4) == 0 { Path::new() } else { self.random_path() };
        let entries =
            [format!("user:u{}:r[ACCESS]", self.random_below(3)), format!("user:d{}:w[DEFAULT]", self.random_below(3))];
        let acl = entries[..self.random_below(3)].to_vec();
        let change = AclChange::Set(acl.iter().map(|entry| entry.parse().unwrap()).collect());
        let (object, id) = match &path[..] {
            b"" => (AclTarget::Bucket(address(&self.bucket_names)), Some(0)),
            path => (AclTarget::Key(key_address, name(path), None), self.model.ids.get(path).copied()),
        };
        let expected = id.is_none().then_some(ErrorCode::KeyNotFound);
        if self.expect("acl", Command::ChangeAcl { object, change }, expected)
            && self.model.acls.insert(id.unwrap(), acl.clone()) != Some(acl)
        {
            self.model.directories.entry(path).and_modify(|is_implicit| *is_implicit = false);
        }
    }

    fn step(&mut self) {
        let (address, path) = (self.random_address(), self.random_path());
        match self.random_below(16) {
            0..=3 => {
                let expected = self.model.conflict(&path, false);
                let bytes = Bytes::from(vec![7; self.random_below(50)]);
                let length = bytes.len() as u64;
                self.grow("put", Command::CommitKey(put(address, &path, "o", bytes)), expected, |model| {
                    model.create_ancestors(&path, true);
                    model.new_id(&path);
                    model.files.insert(path, length);
                });
            }
            4 => {
                let (key, expected) = ([&path[..], b"/"].concat(), self.model.conflict(&path, true));
                self.grow("marker", Command::CommitKey(put(address, &key, "o", "")), expected, |model| {
                    model.create_ancestors(&path, true);
                    model.create_directory(&path, true);
                });
            }
            5 => {
                let expected = self.model.conflict(&path, true);
                self.grow("mkdir", directory(address, &path), expected, |model| {
                    model.create_ancestors(&path, false);
                    model.create_directory(&path, false);
                });
            }
            6 | 7 => {
                let keys: Vec<Path> = (0..1 + self.random_below(6))
                    .map(|_| {
                        if self.random_below(3) == 0 {
                            [&self.random_path()[..], b"/"].concat()
                        } else {
                            self.random_path()
                        }
                    })
                    .collect();
                let names = keys.iter().map(|key| Ok((name(key), None))).collect();
                self.expect("delete", Command::DeleteKeys { address, keys: names, bypass: false }, None);
                // The command looks up each key in the state from before the command.
                let before = self.model.objects();
                let mut deleted = BTreeSet::new();
                let mut keys = keys;
                keys.sort_by_key(|key| (key.ends_with(b"/"), std::cmp::Reverse(key.len())));
                for key in keys.iter().filter(|key| before.contains(*key)) {
                    if deleted.insert(key) {
                        self.model.delete_as_s3(key);
                        self.model.prune_ids();
                    }
                }
            }
            8 | 9 => {
                let (to, replace) = (self.random_path(), self.random_below(2) == 0);
                let rename = Rename::unconditional(address, name(&path), name(&to), replace);
                let expected = self.model.rename(&path, &to, replace);
                self.expect("rename", Command::Rename(rename), expected);
            }
            10 => {
                let recursive = self.random_below(2) == 0;
                let exists = self.model.files.contains_key(&path) || self.model.directories.contains_key(&path);
                let expected = match (exists, recursive || self.model.is_empty(&path)) {
                    (false, _) => Some(ErrorCode::KeyNotFound),
                    (true, false) => Some(ErrorCode::DirectoryNotEmpty),
                    _ => None,
                };
                if self.expect(
                    "delete path",
                    Command::DeletePath { address, path: name(&path), recursive, to_trash: false, condition: None },
                    expected,
                ) {
                    self.model.remove_all(&path);
                    self.model.handle_empty_ancestors(&path, false);
                }
            }
            11 => self.set_quota(crate::core::test_support::address(&self.bucket_names)),
            14 => self.set_acl(address),
            12 => self.snapshot(address),
            13 => {
                self.expect("reclaim snapshot", Command::ReclaimSnapshot { limit: 1 + self.random_below(5) }, None);
            }
            _ => {
                self.expect("reclaim", Command::ReclaimDirectory { limit: 1 + self.random_below(3) }, None);
            }
        }
        self.model.inherit_acls();
    }

    /// Checks the ACL of every entry, in the current state or in the snapshot at `prefix`.
    fn check_acls(&self, store: &NamespaceView<'_>, address: &Address, prefix: &[u8], model: &Model) {
        for (path, id) in &model.ids {
            let object = AclTarget::Key(address.clone(), name(&[prefix, path].concat()), None);
            let actual = crate::core::identity::acl::get(store, &object).unwrap().entries;
            assert_eq!((&*actual[0], &actual[1..]), ("user:o:a[ACCESS]", &model.acls[id][..]), "{object}");
        }
    }

    fn check(&mut self) {
        self.fixture.apply(0);
        let store = &NamespaceView::cached(&self.fixture.store, &self.read_cache);
        assert_eq!(invariants::check(store).unwrap(), Vec::<String>::new());
        let address = self.random_address();
        self.check_acls(store, &address, b"", &self.model);
        // Check S3 listings, in small pages from random start keys.
        let objects = self.model.objects();
        for _ in 0..6 {
            let random_prefix = |path: Path| {
                if self.random_below(2) == 0 { Path::new() } else { path[..self.random_below(path.len() + 1)].to_vec() }
            };
            let (prefix, mut after) = (random_prefix(self.random_path()), random_prefix(self.random_path()));
            let delimiter = [&b""[..], b"/", b"a", b"b/"][self.random_below(4)].to_vec();
            let limit = 1 + self.random_below(4);
            for _ in 0..60 {
                let (expected, truncated) = model_page(&objects, &prefix, &delimiter, &after, limit);
                let request = om::ListKeys {
                    prefix: prefix.clone().into(),
                    delimiter: delimiter.clone().into(),
                    start_after: after.clone().into(),
                    limit: limit as u32,
                    bucket: None,
                    brief: false,
                    only_way: false,
                };
                let page = list::keys(store, &address, &request).unwrap();
                let keys = page.keys.iter().map(|info| (false, info.key.to_vec()));
                let mut actual: Vec<_> =
                    keys.chain(page.common_prefixes.iter().map(|key| (true, key.to_vec()))).collect();
                actual.sort_by(|a, b| a.1.cmp(&b.1));
                assert_eq!((actual, page.truncated), (expected, truncated), "{request:?}");
                after = page.last.to_vec();
                if !truncated {
                    break;
                }
            }
        }
        // Check each snapshot's contents, and its diffs to later snapshots and to the current state.
        for (index, (snapshot, snapshot_model)) in self.snapshots.iter().enumerate() {
            let snapshot_root = format!(".snapshot/{snapshot}/").into_bytes();
            self.check_acls(store, &address, &snapshot_root, snapshot_model);
            let prefix = [&snapshot_root[..], &self.random_path()[..self.random_below(2)]].concat();
            let request = om::ListKeys { prefix: prefix.clone().into(), ..Default::default() };
            let listed = list::keys(store, &address, &request).unwrap().keys;
            let objects = snapshot_model.objects().into_iter().map(|key| [&snapshot_root[..], &key].concat());
            assert_eq!(
                listed.iter().map(|info| info.key.to_vec()).collect::<Vec<_>>(),
                objects.filter(|key| key.starts_with(&prefix)).collect::<Vec<_>>()
            );
            for info in listed.iter().filter(|info| !info.is_directory) {
                let found = crate::core::queries::read::find_key(store, &address, &name(&info.key), Default::default())
                    .unwrap();
                let found = crate::core::queries::read::describe_key(store, &name(&info.key), &found, true).unwrap();
                assert_eq!(found.info.length, snapshot_model.files[&info.key[snapshot_root.len()..]]);
            }
            for (later, later_model) in
                self.snapshots[index + 1..].iter().map(|(name, model)| (&**name, model)).chain([("", &self.model)])
            {
                let request = om::DiffSnapshots { from: snapshot.clone(), to: later.to_owned(), ..Default::default() };
                let diff = crate::core::diff_snapshots(store, &address, &request).unwrap();
                let limit = 1 + self.random_below(8) as u32;
                let paged = diff_by_cursor(store, &address, om::DiffSnapshots { limit, ..request });
                assert_eq!(paged, diff.entries, "{snapshot} to {later} in pages of {limit}");
                let actual = diff.entries.iter().map(|entry| (entry.kind, entry.path.to_vec(), entry.target.to_vec()));
                let expected = Vec::from_iter(snapshot_model.diff(later_model));
                assert_eq!(actual.collect::<Vec<_>>(), expected, "{snapshot} to {later}");
            }
        }
        // Check the filesystem view: content summaries and directory listings.
        for (path, length) in &self.model.files {
            assert_eq!(stat::summary(store, &address, Some(&name(path))).unwrap().length, *length);
        }
        for directory in self.model.directories.keys().map(|path| &path[..]).chain([&b""[..]]) {
            let path = (!directory.is_empty()).then(|| name(directory));
            let summary = stat::summary(store, &address, path.as_ref()).unwrap();
            let is_descendant = |path: &Path| relative_to(path, directory).is_some();
            let files: Vec<u64> =
                self.model.files.iter().filter(|(path, _)| is_descendant(path)).map(|(_, n)| *n).collect();
            let directories = self.model.directories.keys().filter(|path| is_descendant(path)).count() as u64;
            assert_eq!((summary.files, summary.length), (files.len() as u64, files.iter().sum()));
            assert_eq!(summary.directories, 1 + directories);
            let child =
                |path: &Path| relative_to(path, directory).filter(|rest| !rest.contains(&b'/')).map(<[u8]>::to_vec);
            let mut expected: Vec<Path> = self.model.files.keys().filter_map(child).collect();
            expected.extend(self.model.directories.keys().filter_map(child).map(|path| [&path[..], b"/"].concat()));
            expected.sort_by_key(|name| name.strip_suffix(b"/").unwrap_or(name).to_vec());
            let (mut actual, mut after) = (Vec::new(), Bytes::new());
            loop {
                let page = stat::list(store, &address, path.as_ref(), &after, 2).unwrap();
                actual.extend(page.keys.iter().map(|info| info.key.to_vec()));
                after = page.last;
                if !page.truncated {
                    break;
                }
            }
            assert_eq!(actual, expected);
        }
    }
}

/// A rename can make a path longer than the limit for new keys. The entry must remain readable and movable.
#[test]
fn rename_can_exceed_maximum_key_length() {
    let mut test = Test::new(1);
    let address = address(&test.bucket_names);
    let file = [&vec![b'f'; 200][..], b"/", &[b'g'; 200]].concat();
    test.fixture.run(Command::CommitKey(put(address.clone(), &file, "o", "bytes"))).unwrap();
    let deep = [[b'd'; 250]; 4].join(&b'/');
    let mkdir = |path: &[u8]| directory(address.clone(), path);
    test.fixture.run(mkdir(&deep)).unwrap();
    let (from, to) = (&file[..200], [&deep[..], b"/x"].concat());
    let rename =
        |from: &[u8], to: &[u8]| Command::Rename(Rename::unconditional(address.clone(), name(from), name(to), false));
    test.fixture.run(rename(from, &to)).unwrap();
    test.fixture.apply(0);
    let listed = list::keys(&test.fixture.view(), &address, &om::ListKeys::default()).unwrap().keys;
    let path = listed.into_iter().find(|info| info.length == 5).unwrap().key;
    assert!(path.len() > ozone_common::limits::KEY_LENGTH_MAX);
    assert_eq!(stat::summary(&test.fixture.view(), &address, Some(&name(&path))).unwrap().length, 5);
    let commit = Command::CommitKey(put(address.clone(), &path, "o", "bytes"));
    assert_eq!(test.fixture.run(commit).err(), Some(ErrorCode::InvalidKeyName), "new keys must obey the limit");
    test.fixture.run(rename(&path, b"short")).unwrap();
    test.fixture.run(rename(b"short", &to[..4])).unwrap();
}

/// A leader that starts a leadership transfer discards its most recent commands. If no other member takes over, the
/// leader continues in the same term.
#[test]
fn cache_drops_directories_of_discarded_commands() {
    for same_term in [false, true] {
        let mut test = Test::new(1);
        let address = address(&test.bucket_names);
        test.fixture.apply(0);
        let before = test.fixture.sequence;
        for key in [&b"d/x"[..], b"d/y"] {
            test.fixture.run_unapplied(Command::CommitKey(put(address.clone(), key, "o", "bytes"))).unwrap();
        }
        test.fixture.fail_over(before, same_term);
        test.fixture.run(Command::CommitKey(put(address.clone(), b"d/z", "o", "bytes"))).unwrap();
        test.fixture.apply(0);
        assert_eq!(invariants::check(&test.fixture.store).unwrap(), Vec::<String>::new());
        let listed = list::keys(&test.fixture.view(), &address, &om::ListKeys::default()).unwrap().keys;
        assert_eq!(listed.iter().map(|info| &info.key[..]).collect::<Vec<_>>(), [b"d/z"]);
    }
}

#[test]
fn random_tree_operations_match_model() {
    let mut total_counts = BTreeMap::new();
    for seed in seeds(60) {
        let mut test = Test::new(seed);
        let mut history = ModelHistory::new();
        for step in 0..200 {
            // In every third run, the upgrade that adds the indexes of snapshots is finalized halfway.
            test.fixture.layout =
                if seed % 3 == 0 && step < 100 { crate::migrate::test_support::WITHOUT_WORK } else { LAYOUT };
            test.step();
            let state = (test.model.clone(), test.quota, test.snapshots.clone());
            if let Some(state) = history.record_and_maybe_fail_over(&mut test.fixture, &state) {
                (test.model, test.quota, test.snapshots) = state;
            }
            if step % 10 == 9 {
                test.check();
            }
        }
        while !test.snapshots.is_empty() {
            test.snapshot(address(&test.bucket_names));
        }
        // Finally, delete all entries and the bucket. Reclaiming must still empty every table afterwards.
        let address = address(&test.bucket_names);
        for path in stat::list(&test.fixture.view(), &address, None, b"", 0).unwrap().keys {
            let path = name(path.key.strip_suffix(b"/").unwrap_or(&path.key));
            test.expect(
                "delete path",
                Command::DeletePath {
                    address: address.clone(),
                    path,
                    recursive: true,
                    to_trash: false,
                    condition: None,
                },
                None,
            );
        }
        test.expect("delete bucket", Command::DeleteBucket { address }, None);
        for _ in 0..400 {
            test.expect("reclaim", Command::ReclaimDirectory { limit: 2 }, None);
            test.expect("reclaim", Command::ReclaimSnapshot { limit: 20 }, None);
        }
        test.fixture.apply(0);
        assert_eq!(invariants::check(&test.fixture.store).unwrap(), Vec::<String>::new());
        let tables = [
            crate::tables::key::TABLE,
            crate::tables::inode::TABLE,
            crate::tables::usage::TABLE,
            crate::tables::value::TABLE,
            deleted::DIRECTORIES,
            past::TABLE,
            past::DIRECTORIES,
            snapshot::CHANGES,
            snapshot::MOVES,
            snapshot::RETAINED,
            snapshot::DELETED,
        ];
        for table in tables {
            let remaining =
                ozone_kvstore::Read::scan_prefix(&test.fixture.store, table, &[], std::ops::Bound::Unbounded);
            assert_eq!(remaining.unwrap().count(), 0, "{table:?}");
        }
        for (label, count) in test.operation_counts {
            *total_counts.entry(label).or_insert(0) += count;
        }
    }
    for label in ["put", "marker", "mkdir", "delete", "rename", "delete path", "quota", "acl", "reclaim", "rejected"] {
        assert!(total_counts[label] > 100, "{total_counts:?}");
    }
}
