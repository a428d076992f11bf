//! Compares versioning with a simple model in which each key is a list of versions.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op as Reply};

use super::{assigned_id, version};
use crate::core::command::Intent;
use crate::core::command::*;
use crate::core::invariants;
use crate::core::queries::{list, read};
use crate::core::test_support::{CoreFixture, ModelHistory, address, bucket, delete, name, put, seeds};
use crate::tables::version::AssignedId;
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
    fixture: CoreFixture,
    path: (String, String),
    model: Model,
    operation_counts: BTreeMap<&'static str, u32>,
}

impl Test {
    fn new(seed: u64) -> Self {
        let mut fixture = CoreFixture::new(seed);
        let path = ("vol".to_owned(), "bucket".to_owned());
        fixture.run(Command::CreateBucket(bucket(address(&path), "o", Layout::ObjectStore))).unwrap();
        Self { fixture, path, model: Model::default(), operation_counts: BTreeMap::new() }
    }

    fn count(&mut self, operation: &'static str) {
        *self.operation_counts.entry(operation).or_default() += 1;
    }

    /// Adds a version to the model according to the bucket's versioning state, and returns the expected version id.
    fn push_version(&mut self, key: &[u8], bytes: Option<Vec<u8>>) -> String {
        let generation = self.fixture.sequence;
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

    fn key_exists(&self, key: &[u8]) -> bool {
        self.latest(key).is_some_and(|version| version.bytes.is_some())
    }

    fn put(&mut self, key: &[u8]) {
        let bytes = vec![self.fixture.random_below(250) as u8; 1 + self.fixture.random_below(20)];
        let replaced = self.key_exists(key);
        let commit = put(address(&self.path), key, "o", bytes.clone());
        let Ok(Reply::KeyCommitted(committed)) = self.fixture.run(Command::CommitKey(commit)) else { panic!() };
        let id = self.push_version(key, Some(bytes));
        assert_eq!((committed.version, committed.replaced), (id, replaced));
        self.count("put");
    }

    /// Commits a version with an ID that was assigned a random number of commands ago.
    fn put_with_assigned_id(&mut self, key: &[u8]) {
        let after = self.fixture.sequence.saturating_sub(self.fixture.random_below(40) as u64);
        let id = AssignedId { after, random: self.fixture.random_below(2) as u64 };
        let text = VersionId::Assigned(id).to_string();
        let is_in_use = self.model.keys.get(key).into_iter().flatten().any(|version| version.id == text);
        let outcome = self.try_put_as(key, id);
        if self.model.versioning != Versioning::Enabled || is_in_use {
            assert_eq!(outcome, Err(ErrorCode::BucketChanged));
        } else {
            assert_eq!(outcome, Ok(text));
            self.count("put with assigned id");
        }
    }

    /// Commits a version with an assigned ID, and adds it to the model if the commit succeeds.
    fn try_put_as(&mut self, key: &[u8], id: AssignedId) -> Result<String, ErrorCode> {
        let bytes = self.fixture.sequence.to_be_bytes().to_vec();
        let mut commit = put(address(&self.path), key, "o", bytes.clone());
        commit.intent = Intent::Put(commit.object().clone(), Some(id));
        let Reply::KeyCommitted(committed) = self.fixture.run(Command::CommitKey(commit))? else { panic!() };
        let version = Version { id: committed.version.clone(), generation: committed.generation, bytes: Some(bytes) };
        self.model.keys.entry(key.to_vec()).or_default().push(version);
        Ok(committed.version)
    }

    fn delete(&mut self, key: &[u8]) {
        let outcome = self.fixture.run(delete(address(&self.path), key));
        if !self.key_exists(key) {
            assert_eq!(outcome.err(), Some(ErrorCode::KeyNotFound));
            return;
        }
        let version = self.push_version(key, None);
        let delete_marker = self.model.versioning != Versioning::Off;
        assert_eq!(outcome, Ok(Reply::KeyDeleted(om::KeyDeleted { version, delete_marker })));
        self.count("delete");
    }

    /// Deletes several versions in one command. Some of them may not exist.
    fn delete_versions(&mut self) {
        let mut named = Vec::new();
        let mut expected = Vec::new();
        for key in KEYS {
            let ids: Vec<String> =
                self.model.keys.get(key).into_iter().flatten().map(|version| version.id.clone()).collect();
            for id in ids.into_iter().chain(["null".to_owned(), format!("{:016x}", self.fixture.sequence + 1)]) {
                if self.fixture.one_in(3) {
                    named.push(Ok((name(key), VersionId::parse(&id))));
                    expected.push((key, id));
                }
            }
        }
        let command = Command::DeleteKeys { address: address(&self.path), keys: named, bypass: false };
        let Ok(Reply::Deleted(reply)) = self.fixture.run(command) else { panic!() };
        assert!(reply.errors.iter().all(|error| error.code == 0));
        for ((key, id), deleted) in expected.into_iter().zip(reply.deleted) {
            let versions = self.model.keys.entry(key.to_vec()).or_default();
            let index = versions.iter().position(|version| version.id == id);
            let removed = index.map(|index| versions.remove(index));
            let delete_marker = removed.is_some_and(|version| version.bytes.is_none());
            let version = if self.model.versioning == Versioning::Off && id == "null" { String::new() } else { id };
            assert_eq!(deleted, om::KeyDeleted { version, delete_marker });
            self.count("delete version");
        }
    }

    fn snapshot(&mut self) {
        let by = Caller { user: "o".into(), ..Caller::default() };
        let name = format!("snap-{}", self.fixture.random_below(3));
        if self.model.snapshots.remove(name.as_str()).is_some() {
            let delete = Command::DeleteSnapshot { address: address(&self.path), caller: by, name: name.clone() };
            self.fixture.run(delete).unwrap();
            self.count("delete snapshot");
            return;
        }
        self.fixture
            .run(Command::CreateSnapshot { address: address(&self.path), caller: by, name: name.clone() })
            .unwrap();
        let current_keys = KEYS.iter().filter_map(|key| Some((key.to_vec(), self.latest(key)?.bytes.clone()?)));
        self.model.snapshots.insert(name, current_keys.collect());
        self.count("snapshot");
    }

    fn step(&mut self) {
        let key = KEYS[self.fixture.random_below(KEYS.len())];
        match self.fixture.random_below(20) {
            0..6 => self.put(key),
            6..9 => self.put_with_assigned_id(key),
            9..12 => self.delete(key),
            12..15 => self.delete_versions(),
            15 => self.snapshot(),
            16 => {
                let to = [Versioning::Enabled, Versioning::Suspended][self.fixture.random_below(2)];
                let change = BucketChange { versioning: Some(to), ..BucketChange::default() };
                let by = Caller { user: "o".into(), ..Caller::default() };
                self.fixture.run(Command::UpdateBucket { address: address(&self.path), caller: by, change }).unwrap();
                self.model.versioning = to;
            }
            _ => {
                self.fixture.run(Command::ReclaimSnapshot { limit: 3 }).unwrap();
            }
        }
    }

    fn read(&self, path: &[u8], version: Option<VersionId>) -> Result<Vec<u8>, ErrorCode> {
        let selector = read::KeySelector { version, ..Default::default() };
        let store = &self.fixture.view();
        let found = read::find_key(store, &address(&self.path), &name(path), selector);
        match found.and_then(|found_key| read::describe_key(store, &name(path), &found_key, true)) {
            Ok(found) => {
                // A long read looks the key up again with the version and content generation of the first response.
                let (version, content) = (VersionId::parse(&found.info.version), found.info.content);
                let again = read::KeySelector { version, content, ..Default::default() };
                assert!(read::find_key(store, &address(&self.path), &name(path), again).is_ok(), "{found:?}");
                Ok(found.inline.unwrap().to_vec())
            }
            Err(crate::core::CoreError::Rejected(error)) => Err(error.code),
            Err(crate::core::CoreError::Store(error)) => panic!("{error}"),
        }
    }

    fn check(&mut self) {
        self.fixture.apply(0);
        assert_eq!(invariants::check(&self.fixture.store).unwrap(), Vec::<String>::new());
        for (key, versions) in &self.model.keys {
            let expected = self.latest(key).and_then(|version| version.bytes.clone()).ok_or(ErrorCode::KeyNotFound);
            assert_eq!(self.read(key, None), expected, "{key:?}");
            for version in versions {
                let expected = version.bytes.clone().ok_or(ErrorCode::KeyNotFound);
                assert_eq!(self.read(key, VersionId::parse(&version.id)), expected, "{version:?}");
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
        let bucket_address = address(&self.path);
        let listed = list::keys(&self.fixture.view(), &bucket_address, &om::ListKeys::default()).unwrap();
        let expected: Vec<&[u8]> = KEYS.into_iter().filter(|key| self.key_exists(key)).collect();
        assert_eq!(listed.keys.iter().map(|info| &info.key[..]).collect::<Vec<_>>(), expected);
        for (prefix, delimiter) in [("", ""), ("a", ""), ("a/", "/"), ("", "/"), ("b", "/"), ("c", "")] {
            self.check_list(prefix.as_bytes(), delimiter.as_bytes());
        }
    }

    /// Checks that the concatenated pages of a version listing match the model.
    fn check_list(&self, prefix: &[u8], delimiter: &[u8]) {
        let mut expected: Vec<(Vec<u8>, String, bool, bool)> = Vec::new();
        for (key, versions) in self.model.keys.iter().filter(|(key, _)| key.starts_with(prefix)) {
            let slash = key[prefix.len()..].iter().position(|byte| delimiter == [*byte]);
            if let Some(slash) = slash {
                let common = (key[..=prefix.len() + slash].to_vec(), String::new(), false, false);
                if !versions.is_empty() && !expected.contains(&common) {
                    expected.push(common);
                }
                continue;
            }
            for (age, version) in versions.iter().rev().enumerate() {
                expected.push((key.clone(), version.id.clone(), age == 0, version.bytes.is_none()));
            }
        }
        let mut request = om::ListVersions {
            prefix: Bytes::copy_from_slice(prefix),
            delimiter: Bytes::copy_from_slice(delimiter),
            limit: 1 + self.fixture.random_below(4) as u32,
            ..Default::default()
        };
        let mut actual = Vec::new();
        loop {
            let page = version::list(&self.fixture.view(), &address(&self.path), &request, false).unwrap();
            assert!(page.versions.len() + page.common_prefixes.len() <= request.limit as usize);
            let mut entries: Vec<_> = page
                .common_prefixes
                .iter()
                .map(|common_prefix| (common_prefix.to_vec(), String::new(), false, false))
                .collect();
            entries.extend(page.versions.into_iter().map(|version| {
                let info = version.info.unwrap();
                let id = if info.version.is_empty() { "null".to_owned() } else { info.version };
                (info.key.to_vec(), id, version.latest, info.delete_marker)
            }));
            entries.sort_by(|a, b| a.0.cmp(&b.0));
            actual.extend(entries);
            (request.key_marker, request.version_marker) = (page.last_key, page.last_version);
            if !page.truncated {
                break;
            }
        }
        assert_eq!(actual, expected, "{prefix:?} {delimiter:?}");
    }

    /// Deletes everything, and checks that no rows are left behind.
    fn drain(&mut self) {
        let bucket_address = address(&self.path);
        let by = Caller { user: "o".into(), ..Caller::default() };
        for name in std::mem::take(&mut self.model.snapshots).into_keys() {
            self.fixture
                .run(Command::DeleteSnapshot { address: bucket_address.clone(), caller: by.clone(), name })
                .unwrap();
        }
        let version_count: usize = self.model.keys.values().map(Vec::len).sum();
        let outcome = self.fixture.run(Command::DeleteBucket { address: bucket_address.clone() });
        assert_eq!(outcome.is_ok(), version_count == 0);
        for (key, versions) in std::mem::take(&mut self.model.keys) {
            for version in versions {
                let delete = DeleteKey {
                    address: bucket_address.clone(),
                    key: name(&key),
                    version: VersionId::parse(&version.id),
                    conditions: Conditions::default(),
                    must_exist: false,
                    bypass: false,
                };
                self.fixture.run(Command::DeleteKey(delete)).unwrap();
            }
        }
        if version_count != 0 {
            self.fixture.run(Command::DeleteBucket { address: bucket_address }).unwrap();
        }
        for _ in 0..300 {
            self.fixture.run(Command::ReclaimSnapshot { limit: 3 }).unwrap();
        }
        self.fixture.apply(0);
        assert_eq!(invariants::check(&self.fixture.store).unwrap(), Vec::<String>::new());
        for table in [key::TABLE, rows::TABLE, past::TABLE, value::TABLE, usage::TABLE, snapshot::CHANGES] {
            let remaining = self.fixture.store.scan_prefix(table, &[], std::ops::Bound::Unbounded).unwrap().count();
            assert_eq!(remaining, 0, "{table:?}");
        }
    }
}

#[test]
fn random_histories_match_the_model() {
    let mut totals = BTreeMap::new();
    for seed in seeds(200) {
        let mut test = Test::new(seed);
        let mut failovers = ModelHistory::new();
        for step in 0..150 {
            test.step();
            if let Some(model) = failovers.record_and_maybe_fail_over(&mut test.fixture, &test.model) {
                test.model = model;
            }
            if step % 5 == 4 {
                test.check();
            }
        }
        test.drain();
        for (operation, count) in test.operation_counts {
            *totals.entry(operation).or_insert(0) += count;
        }
    }
    for operation in ["put", "put with assigned id", "delete", "delete version", "snapshot", "delete snapshot"] {
        assert!(totals[operation] > 100, "{totals:?}");
    }
}

#[test]
fn assigned_ids_allow_a_limited_number_of_concurrent_versions() {
    let mut test = Test::new(1);
    let change = BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() };
    let caller = Caller { user: "o".into(), ..Caller::default() };
    test.fixture.run(Command::UpdateBucket { address: address(&test.path), caller, change }).unwrap();
    test.model.versioning = Versioning::Enabled;
    test.put(b"a");
    let after = test.fixture.sequence;
    for _ in 1..assigned_id::SCAN_MAX {
        test.put(b"a");
    }
    test.try_put_as(b"a", AssignedId { after, random: 1 }).unwrap();
    assert_eq!(test.try_put_as(b"a", AssignedId { after, random: 2 }), Err(ErrorCode::BucketChanged));
    assert_eq!(test.try_put_as(b"a", AssignedId { after: u64::MAX, random: 3 }), Err(ErrorCode::BucketChanged));
    test.put(b"a");
    test.check();
}

#[test]
fn rejects_operations_that_conflict_with_versioning() {
    let mut test = Test::new(1);
    let by = Caller { user: "o".into(), ..Caller::default() };
    let set_versioning = |test: &mut Test, versioning| {
        let change = BucketChange { versioning: Some(versioning), ..BucketChange::default() };
        test.fixture.run(Command::UpdateBucket { address: address(&test.path), caller: by.clone(), change }).err()
    };
    assert_eq!(set_versioning(&mut test, Versioning::Off), None);
    assert_eq!(set_versioning(&mut test, Versioning::Enabled), None);
    assert_eq!(set_versioning(&mut test, Versioning::Off), Some(ErrorCode::InvalidArgument));
    test.model.versioning = Versioning::Enabled;
    test.put(b"a");
    let bucket_address = address(&test.path);
    let rename = Rename::unconditional(bucket_address.clone(), name(b"a"), name(b"b"), false);
    assert_eq!(test.fixture.run(Command::Rename(rename)).err(), Some(ErrorCode::NotSupported));
    let keys = vec![Ok((name(b"a"), None)), Ok((name(b"a"), Some(VersionId::Null)))];
    let both = test.fixture.run(Command::DeleteKeys { address: bucket_address, keys, bypass: false });
    assert_eq!(both.err(), Some(ErrorCode::InvalidArgument));
    test.check();
}
