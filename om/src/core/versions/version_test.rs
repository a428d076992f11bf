//! Compares versioning with a simple model in which each key is a list of versions.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op as Reply};

use super::version;
use crate::core::command::*;
use crate::core::invariants;
use crate::core::queries::{list, read};
use crate::core::test_support::{Lives, World, address, bucket, delete, name, put, seeds};
use crate::tables::{key, past, snapshot, usage, value, version as rows};

const KEYS: [&[u8]; 4] = [b"a", b"a/b", b"a/c", b"b\0"];

/// A version in the model. A delete marker has no bytes.
#[derive(Clone, PartialEq, Debug)]
struct Version {
    id: String,
    generation: u64,
    bytes: Option<Vec<u8>>,
}

/// The expected contents of the bucket.
#[derive(Clone, Default)]
struct Model {
    versioning: Versioning,
    /// Each key's versions, oldest first.
    keys: BTreeMap<Vec<u8>, Vec<Version>>,
    snapshots: BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>,
}

struct Test {
    world: World,
    at: (String, String),
    model: Model,
    seen: BTreeMap<&'static str, u32>,
}

impl Test {
    fn new(seed: u64) -> Self {
        let mut world = World::new(seed);
        let at = ("vol".to_owned(), "bucket".to_owned());
        world.run(Command::CreateBucket(bucket(address(&at), "o", Layout::ObjectStore))).unwrap();
        Self { world, at, model: Model::default(), seen: BTreeMap::new() }
    }

    fn count(&mut self, what: &'static str) {
        *self.seen.entry(what).or_default() += 1;
    }

    /// Adds a version to the model according to the bucket's versioning state, and returns the expected version id.
    fn succeed(&mut self, key: &[u8], bytes: Option<Vec<u8>>) -> String {
        let generation = self.world.sequence;
        let versions = self.model.keys.entry(key.to_vec()).or_default();
        let id = match self.model.versioning {
            Versioning::Enabled => format!("{generation:016x}"),
            Versioning::Off | Versioning::Suspended => {
                versions.retain(|version| version.id != "null");
                "null".to_owned()
            }
        };
        if bytes.is_some() || self.model.versioning != Versioning::Off {
            versions.push(Version { id: id.clone(), generation, bytes });
        }
        if self.model.versioning == Versioning::Off { String::new() } else { id }
    }

    fn latest(&self, key: &[u8]) -> Option<&Version> {
        self.model.keys.get(key).and_then(|versions| versions.last())
    }

    fn has(&self, key: &[u8]) -> bool {
        self.latest(key).is_some_and(|version| version.bytes.is_some())
    }

    fn put(&mut self, key: &[u8]) {
        let bytes = vec![self.world.pick(250) as u8; 1 + self.world.pick(20)];
        let replaced = self.has(key);
        let commit = put(address(&self.at), key, "o", bytes.clone());
        let Ok(Reply::KeyCommitted(committed)) = self.world.run(Command::CommitKey(commit)) else { panic!() };
        let id = self.succeed(key, Some(bytes));
        assert_eq!((committed.version, committed.replaced), (id, replaced));
        self.count("put");
    }

    fn delete(&mut self, key: &[u8]) {
        let outcome = self.world.run(delete(address(&self.at), key));
        if !self.has(key) {
            assert_eq!(outcome.err(), Some(ErrorCode::KeyNotFound));
            return;
        }
        let version = self.succeed(key, None);
        let delete_marker = self.model.versioning != Versioning::Off;
        assert_eq!(outcome, Ok(Reply::KeyDeleted(om::KeyDeleted { version, delete_marker })));
        self.count("delete");
    }

    /// Deletes several versions in one command. Some of them may not exist.
    fn delete_versions(&mut self) {
        let mut named = Vec::new();
        let mut want = Vec::new();
        for key in KEYS {
            let ids: Vec<String> =
                self.model.keys.get(key).into_iter().flatten().map(|version| version.id.clone()).collect();
            for id in ids.into_iter().chain(["null".to_owned(), format!("{:016x}", self.world.sequence + 1)]) {
                if self.world.chance(3) {
                    named.push(Ok((name(key), VersionId::parse(&id))));
                    want.push((key, id));
                }
            }
        }
        let command = Command::DeleteKeys { address: address(&self.at), keys: named, bypass: false };
        let Ok(Reply::Deleted(reply)) = self.world.run(command) else { panic!() };
        assert!(reply.errors.iter().all(|error| error.code == 0));
        for ((key, id), deleted) in want.into_iter().zip(reply.deleted) {
            let versions = self.model.keys.entry(key.to_vec()).or_default();
            let at = versions.iter().position(|version| version.id == id);
            let gone = at.map(|at| versions.remove(at));
            let delete_marker = gone.is_some_and(|version| version.bytes.is_none());
            let version = if self.model.versioning == Versioning::Off && id == "null" { String::new() } else { id };
            assert_eq!(deleted, om::KeyDeleted { version, delete_marker });
            self.count("delete version");
        }
    }

    fn snapshot(&mut self) {
        let by = Caller { user: "o".into(), ..Caller::default() };
        let name = format!("snap-{}", self.world.pick(3));
        if self.model.snapshots.remove(name.as_str()).is_some() {
            let delete = Command::DeleteSnapshot { address: address(&self.at), by, name: name.clone() };
            self.world.run(delete).unwrap();
            self.count("delete snapshot");
            return;
        }
        self.world.run(Command::CreateSnapshot { address: address(&self.at), by, name: name.clone() }).unwrap();
        let now = KEYS.iter().filter_map(|key| Some((key.to_vec(), self.latest(key)?.bytes.clone()?)));
        self.model.snapshots.insert(name, now.collect());
        self.count("snapshot");
    }

    fn step(&mut self) {
        let key = KEYS[self.world.pick(KEYS.len())];
        match self.world.pick(20) {
            0..8 => self.put(key),
            8..12 => self.delete(key),
            12..15 => self.delete_versions(),
            15 => self.snapshot(),
            16 => {
                let to = [Versioning::Enabled, Versioning::Suspended][self.world.pick(2)];
                let change = BucketChange { versioning: Some(to), ..BucketChange::default() };
                let by = Caller { user: "o".into(), ..Caller::default() };
                self.world.run(Command::UpdateBucket { address: address(&self.at), by, change }).unwrap();
                self.model.versioning = to;
            }
            _ => {
                self.world.run(Command::ReclaimSnapshot { limit: 3 }).unwrap();
            }
        }
    }

    fn read(&self, path: &[u8], version: Option<VersionId>) -> Result<Vec<u8>, ErrorCode> {
        let wanted = read::Wanted { version, ..Default::default() };
        let store = &self.world.view();
        let found = read::find_key(store, &address(&self.at), &name(path), wanted);
        match found.and_then(|at| read::describe_key(store, &name(path), &at, true)) {
            Ok(found) => {
                // A long read looks the key up again with the version and content generation of the first response.
                let (version, content) = (VersionId::parse(&found.info.version), found.info.content);
                let again = read::Wanted { version, content, ..Default::default() };
                assert!(read::find_key(store, &address(&self.at), &name(path), again).is_ok(), "{found:?}");
                Ok(found.inline.unwrap().to_vec())
            }
            Err(crate::core::Stop::Refused(error)) => Err(error.code),
            Err(crate::core::Stop::Store(error)) => panic!("{error}"),
        }
    }

    fn check(&mut self) {
        self.world.apply(0);
        assert_eq!(invariants::check(&self.world.store).unwrap(), Vec::<String>::new());
        for (key, versions) in &self.model.keys {
            let want = self.latest(key).and_then(|version| version.bytes.clone()).ok_or(ErrorCode::KeyNotFound);
            assert_eq!(self.read(key, None), want, "{key:?}");
            for version in versions {
                let want = version.bytes.clone().ok_or(ErrorCode::KeyNotFound);
                assert_eq!(self.read(key, VersionId::parse(&version.id)), want, "{version:?}");
            }
            if !versions.iter().any(|version| version.id == "null") {
                assert_eq!(self.read(key, Some(VersionId::Null)), Err(ErrorCode::VersionNotFound));
            }
        }
        for (snapshot, keys) in &self.model.snapshots {
            for key in KEYS {
                let path = [b".snapshot/", snapshot.as_bytes(), b"/", key].concat();
                assert_eq!(self.read(&path, None), keys.get(key).cloned().ok_or(ErrorCode::KeyNotFound), "{snapshot}");
            }
        }
        let at = address(&self.at);
        let listed = list::keys(&self.world.view(), &at, &om::ListKeys::default()).unwrap();
        let want: Vec<&[u8]> = KEYS.into_iter().filter(|key| self.has(key)).collect();
        assert_eq!(listed.keys.iter().map(|info| &info.key[..]).collect::<Vec<_>>(), want);
        for (prefix, delimiter) in [("", ""), ("a", ""), ("a/", "/"), ("", "/"), ("b", "/"), ("c", "")] {
            self.check_list(prefix.as_bytes(), delimiter.as_bytes());
        }
    }

    /// Checks that the concatenated pages of a version listing match the model.
    fn check_list(&self, prefix: &[u8], delimiter: &[u8]) {
        let mut want: Vec<(Vec<u8>, String, bool, bool)> = Vec::new();
        for (key, versions) in self.model.keys.iter().filter(|(key, _)| key.starts_with(prefix)) {
            let slash = key[prefix.len()..].iter().position(|byte| delimiter == [*byte]);
            if let Some(slash) = slash {
                let common = (key[..=prefix.len() + slash].to_vec(), String::new(), false, false);
                if !versions.is_empty() && !want.contains(&common) {
                    want.push(common);
                }
                continue;
            }
            for (age, version) in versions.iter().rev().enumerate() {
                want.push((key.clone(), version.id.clone(), age == 0, version.bytes.is_none()));
            }
        }
        let mut request = om::ListVersions {
            prefix: Bytes::copy_from_slice(prefix),
            delimiter: Bytes::copy_from_slice(delimiter),
            limit: 1 + self.world.pick(4) as u32,
            ..Default::default()
        };
        let mut got = Vec::new();
        loop {
            let page = version::list(&self.world.view(), &address(&self.at), &request).unwrap();
            assert!(page.versions.len() + page.common_prefixes.len() <= request.limit as usize);
            let mut entries: Vec<_> =
                page.common_prefixes.iter().map(|at| (at.to_vec(), String::new(), false, false)).collect();
            entries.extend(page.versions.into_iter().map(|version| {
                let info = version.info.unwrap();
                let id = if info.version.is_empty() { "null".to_owned() } else { info.version };
                (info.key.to_vec(), id, version.latest, info.delete_marker)
            }));
            entries.sort_by(|a, b| a.0.cmp(&b.0));
            got.extend(entries);
            (request.key_marker, request.version_marker) = (page.last_key, page.last_version);
            if !page.truncated {
                break;
            }
        }
        assert_eq!(got, want, "{prefix:?} {delimiter:?}");
    }

    /// Deletes everything, and checks that no rows are left behind.
    fn drain(&mut self) {
        let at = address(&self.at);
        let by = Caller { user: "o".into(), ..Caller::default() };
        for name in std::mem::take(&mut self.model.snapshots).into_keys() {
            self.world.run(Command::DeleteSnapshot { address: at.clone(), by: by.clone(), name }).unwrap();
        }
        let left: usize = self.model.keys.values().map(Vec::len).sum();
        let outcome = self.world.run(Command::DeleteBucket { address: at.clone() });
        assert_eq!(outcome.is_ok(), left == 0);
        for (key, versions) in std::mem::take(&mut self.model.keys) {
            for version in versions {
                let delete = DeleteKey {
                    address: at.clone(),
                    key: name(&key),
                    version: VersionId::parse(&version.id),
                    conditions: Conditions::default(),
                    must_exist: false,
                    bypass: false,
                };
                self.world.run(Command::DeleteKey(delete)).unwrap();
            }
        }
        if left != 0 {
            self.world.run(Command::DeleteBucket { address: at }).unwrap();
        }
        for _ in 0..300 {
            self.world.run(Command::ReclaimSnapshot { limit: 3 }).unwrap();
        }
        self.world.apply(0);
        assert_eq!(invariants::check(&self.world.store).unwrap(), Vec::<String>::new());
        for table in [key::TABLE, rows::TABLE, past::TABLE, value::TABLE, usage::TABLE, snapshot::CHANGES] {
            let left = self.world.store.scan_prefix(table, &[], std::ops::Bound::Unbounded).unwrap().count();
            assert_eq!(left, 0, "{table:?}");
        }
    }
}

#[test]
fn random_histories_equal_the_model() {
    let mut seen = BTreeMap::new();
    for seed in seeds(200) {
        let mut test = Test::new(seed);
        let mut lives = Lives::new();
        for step in 0..150 {
            test.step();
            if let Some(model) = lives.go_on(&mut test.world, &test.model) {
                test.model = model;
            }
            if step % 5 == 4 {
                test.check();
            }
        }
        test.drain();
        for (what, count) in test.seen {
            *seen.entry(what).or_insert(0) += count;
        }
    }
    for what in ["put", "delete", "delete version", "snapshot", "delete snapshot"] {
        assert!(seen[what] > 100, "{seen:?}");
    }
}

#[test]
fn what_cannot_be_with_versions_is_refused() {
    let mut test = Test::new(1);
    let by = Caller { user: "o".into(), ..Caller::default() };
    let to = |test: &mut Test, versioning| {
        let change = BucketChange { versioning: Some(versioning), ..BucketChange::default() };
        test.world.run(Command::UpdateBucket { address: address(&test.at), by: by.clone(), change }).err()
    };
    assert_eq!(to(&mut test, Versioning::Off), None);
    assert_eq!(to(&mut test, Versioning::Enabled), None);
    assert_eq!(to(&mut test, Versioning::Off), Some(ErrorCode::InvalidArgument));
    test.model.versioning = Versioning::Enabled;
    test.put(b"a");
    let at = address(&test.at);
    let rename = Rename::plain(at.clone(), name(b"a"), name(b"b"), false);
    assert_eq!(test.world.run(Command::Rename(rename)).err(), Some(ErrorCode::NotSupported));
    let keys = vec![Ok((name(b"a"), None)), Ok((name(b"a"), Some(VersionId::Null)))];
    let both = test.world.run(Command::DeleteKeys { address: at, keys, bypass: false });
    assert_eq!(both.err(), Some(ErrorCode::InvalidArgument));
    test.check();
}
