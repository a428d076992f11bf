//! Simulates days of random writes and compares the remaining versions with a simple model. The first days may
//! pass in a layout without the expiry index.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::env::Rng;
use ozone_proto::om::v1::lifecycle::{Rule, Tag};
use ozone_proto::om::v1::{self as om};

use super::DAY_MS;
use super::test_support::{Worker, put_rules};
use crate::core::command::*;
use crate::core::invariants;
use crate::core::test_support::{CoreFixture, address, bucket, name, put, seeds};
use crate::core::versions::version;
use crate::tables::key::{EncryptionRow, MetaRow, Pair};

const KEYS: [&[u8]; 5] = [b"a/b", b"a/c", b"b", b"c/d/e", b"d"];

#[derive(Clone, PartialEq, Debug)]
struct Version {
    modified_ms: u64,
    is_marker: bool,
    is_null: bool,
    length: u64,
    tag: bool,
}

/// Each key's versions, newest first.
type Model = BTreeMap<Vec<u8>, Vec<Version>>;

fn rules() -> Vec<Rule> {
    let tag = Tag { name: "t".into(), value: "1".into() };
    vec![
        Rule { prefix: "a/".into(), expire_days: 3, ..Rule::default() },
        Rule { tags: vec![tag], expire_days: 1, noncurrent_days: 1, ..Rule::default() },
        Rule { larger_than: Some(2), expire_days: 2, ..Rule::default() },
        Rule { prefix: "c/".into(), noncurrent_days: 2, noncurrent_keep: 2, ..Rule::default() },
        Rule { prefix: "b".into(), expire_ms: Some(12 * DAY_MS), ..Rule::default() },
        Rule { expire_marker: true, ..Rule::default() },
        Rule { noncurrent_days: 4, noncurrent_keep: 1, ..Rule::default() },
    ]
}

/// Returns the first midnight that is at least `days` days after `time_ms`.
fn midnight(time_ms: u64, days: u32) -> u64 {
    let mut midnight = 0;
    while midnight < time_ms + u64::from(days) * DAY_MS {
        midnight += DAY_MS;
    }
    midnight
}

fn covers(rule: &Rule, key: &[u8], version: &Version) -> bool {
    key.starts_with(rule.prefix.as_bytes())
        && rule.larger_than.is_none_or(|than| version.length > than)
        && (rule.tags.is_empty() || version.tag)
}

struct Test {
    fixture: CoreFixture,
    bucket: Address,
    versioning: Versioning,
    rules: Vec<Rule>,
    model: Model,
    expired_count: usize,
}

impl Test {
    /// Creates a bucket in the layout version of release 0.1.0.
    fn new(seed: u64) -> Self {
        let mut fixture = CoreFixture::new(seed);
        fixture.layout = crate::migrate::test_support::WITHOUT_INDEXES;
        let bucket_address = address(&("s3v".into(), "bucket".into()));
        let layout = if fixture.one_in(4) { Layout::FileSystemOptimized } else { Layout::ObjectStore };
        fixture.run(Command::CreateBucket(bucket(bucket_address.clone(), "alice", layout))).unwrap();
        let mut test = Self {
            fixture,
            bucket: bucket_address,
            versioning: Versioning::Off,
            rules: Vec::new(),
            model: Model::new(),
            expired_count: 0,
        };
        if layout == Layout::ObjectStore && !test.fixture.one_in(3) {
            test.set_versioning(Versioning::Enabled);
        }
        test
    }

    fn alice() -> Caller {
        Caller { user: "alice".into(), ..Caller::default() }
    }

    fn set_versioning(&mut self, versioning: Versioning) {
        let change = BucketChange { versioning: Some(versioning), ..BucketChange::default() };
        self.fixture
            .run(Command::UpdateBucket { address: self.bucket.clone(), caller: Self::alice(), change })
            .unwrap();
        self.versioning = versioning;
    }

    fn set_rules(&mut self) {
        self.rules = rules().into_iter().filter(|_| self.fixture.one_in(3)).collect();
        self.fixture.run(put_rules(&self.bucket, self.rules.clone())).unwrap();
    }

    /// Adds a new latest version to the model.
    fn push_version(&mut self, key: &[u8], version: Version) {
        let versions = self.model.entry(key.to_vec()).or_default();
        match self.versioning {
            Versioning::Off => versions.clear(),
            Versioning::Enabled => {}
            Versioning::Suspended => versions.retain(|old| !old.is_null),
        }
        if !(self.versioning == Versioning::Off && version.is_marker) {
            versions.insert(0, version);
        }
    }

    fn version(&self, is_marker: bool, length: u64, tag: bool) -> Version {
        let is_null = self.versioning != Versioning::Enabled;
        Version { modified_ms: self.fixture.now_ms, is_marker, is_null, length, tag }
    }

    fn write(&mut self) {
        let key = KEYS[self.fixture.random_below(KEYS.len())];
        let (length, tag) = (self.fixture.random_below(5), self.fixture.one_in(3));
        // Rules apply to the object's length without the encryption overhead.
        let overhead = if self.fixture.one_in(3) { 10 } else { 0 };
        let mut commit = put(self.bucket.clone(), key, "alice", vec![7; length + overhead]);
        let tags = if tag { vec![Pair { name: "t".into(), value: "1".into() }] } else { Vec::new() };
        let encryption = EncryptionRow { overhead: overhead as u64, ..EncryptionRow::default() };
        let encryption = (overhead != 0).then_some(encryption);
        commit.object().metadata.meta = Some(MetaRow { tags, encryption, ..MetaRow::default() });
        self.fixture.run(Command::CommitKey(commit)).unwrap();
        self.push_version(key, self.version(false, length as u64, tag));
    }

    fn delete(&mut self) {
        let key = KEYS[self.fixture.random_below(KEYS.len())];
        let versions = self.model.get(key).cloned().unwrap_or_default();
        let (address, conditions) = (self.bucket.clone(), Conditions::default());
        if versions.is_empty() || self.fixture.one_in(2) {
            let delete =
                DeleteKey { address, key: name(key), version: None, conditions, must_exist: false, bypass: false };
            self.fixture.run(Command::DeleteKey(delete)).unwrap();
            return self.push_version(key, self.version(true, 0, false));
        }
        if self.versioning == Versioning::Off {
            return;
        }
        // Delete a random version by the id that the listing returns.
        let picked = self.fixture.random_below(versions.len());
        let id = self.list().into_iter().filter(|(found, ..)| found == key).nth(picked).unwrap().2;
        let delete = DeleteKey {
            address,
            key: name(key),
            version: VersionId::parse(&id),
            conditions,
            must_exist: false,
            bypass: false,
        };
        self.fixture.run(Command::DeleteKey(delete)).unwrap();
        self.model.get_mut(key).unwrap().remove(picked);
    }

    fn list(&mut self) -> Vec<(Vec<u8>, Version, String)> {
        self.fixture.apply(0);
        let page = version::list(&self.fixture.view(), &self.bucket, &om::ListVersions::default(), false).unwrap();
        let to_version = |found: om::VersionInfo| {
            let info = found.info.unwrap();
            let version = Version {
                modified_ms: info.modified_ms,
                is_marker: info.delete_marker,
                is_null: matches!(&*info.version, "" | "null"),
                length: info.length,
                // Listings do not include tags.
                tag: false,
            };
            (info.key.to_vec(), version, info.version)
        };
        page.versions.into_iter().map(to_version).collect()
    }

    /// Returns the key and the modification time of each version of the model that the rules allow to remove now.
    fn due_in_model(&self) -> BTreeSet<(Vec<u8>, u64)> {
        let now_ms = self.fixture.now_ms;
        let has_passed = |since_ms, days| days != 0 && midnight(since_ms, days) <= now_ms;
        let mut due = BTreeSet::new();
        for (key, versions) in &self.model {
            for (position, version) in versions.iter().enumerate() {
                let expires = |rule: &Rule| {
                    let is_old = rule.expire_ms.is_some_and(|ms| ms <= now_ms)
                        || has_passed(version.modified_ms, rule.expire_days);
                    match position.checked_sub(1) {
                        None if version.is_marker => versions.len() == 1 && (is_old || rule.expire_marker),
                        None => is_old,
                        Some(newer) => {
                            newer >= rule.noncurrent_keep as usize
                                && has_passed(versions[newer].modified_ms, rule.noncurrent_days)
                        }
                    }
                };
                let is_due = self.rules.iter().any(|rule| covers(rule, key, version) && expires(rule));
                due.extend(is_due.then(|| (key.clone(), version.modified_ms)));
            }
        }
        due
    }

    /// Executes a command of the expiry index, and removes from the model the due versions that the command expired.
    /// Any other difference fails the comparison.
    fn run_and_follow(&mut self, command: Command) {
        // Versions are identified by their times.
        self.fixture.now_ms += 1;
        let due = self.due_in_model();
        self.fixture.run(command).unwrap();
        let listed = self.list();
        for key in KEYS {
            let found: Vec<u64> =
                listed.iter().filter(|(name, ..)| name == key).map(|(_, version, _)| version.modified_ms).collect();
            let is_due = |version: &Version| due.contains(&(key.to_vec(), version.modified_ms));
            let versions = self.model.entry(key.to_vec()).or_default();
            let is_replaced = |latest: &Version| found.first() != Some(&latest.modified_ms);
            if versions.first().is_some_and(|latest| !latest.is_marker && is_due(latest) && is_replaced(latest)) {
                self.push_version(key, self.version(true, 0, false));
                self.expired_count += 1;
            } else {
                let count = versions.len();
                versions.retain(|version| !is_due(version) || found.contains(&version.modified_ms));
                self.expired_count += count - versions.len();
            }
        }
        self.compare("after a command");
    }

    fn tag_random_version(&mut self) {
        let listed = self.list();
        let Some((key, version, id)) = listed.get(self.fixture.random_below(listed.len() + 1)) else { return };
        if version.is_marker {
            return;
        }
        let modeled = self.model.get_mut(key).unwrap().iter_mut().find(|old| old.modified_ms == version.modified_ms);
        let modeled = modeled.unwrap();
        modeled.tag = !modeled.tag;
        let change =
            MetaChange::Tags(modeled.tag.then(|| Pair { name: "t".into(), value: "1".into() }).into_iter().collect());
        let (address, version) = (self.bucket.clone(), VersionId::parse(id));
        self.fixture
            .run(Command::SetMeta(SetMeta { address, key: name(key), version, if_generation: 0, change }))
            .unwrap();
    }

    fn compare(&mut self, when: &str) {
        let found: Vec<_> = self.list().into_iter().map(|(key, version, _)| (key, version)).collect();
        let versions = |(key, versions): (&Vec<u8>, &Vec<Version>)| {
            versions.iter().map(|version| (key.clone(), Version { tag: false, ..version.clone() })).collect::<Vec<_>>()
        };
        assert_eq!(found, self.model.iter().flat_map(versions).collect::<Vec<_>>(), "{when}: {:?}", self.rules);
    }

    fn check(&mut self, when: &str) {
        self.compare(when);
        assert_eq!(invariants::check(&self.fixture.store).unwrap(), Vec::<String>::new());
    }
}

/// The order in which the index expires versions is not modeled. Instead, each command may remove only versions that
/// are due, and no version may stay due from midnight until the work is finished.
#[test]
fn indexed_expiry_matches_the_model() {
    let mut expired_count = 0;
    for seed in seeds(60) {
        let (mut test, mut worker, mut in_flight) = (Test::new(seed), Worker::default(), Vec::new());
        let upgrade_day = test.fixture.random_below(6);
        for day in 0..16 {
            for _ in 0..test.fixture.random_below(16) {
                test.fixture.now_ms += 1 + test.fixture.rng.below(DAY_MS / 20);
                match test.fixture.random_below(32) {
                    0 => test.set_rules(),
                    1 if test.versioning == Versioning::Enabled => test.set_versioning(Versioning::Suspended),
                    1..4 if test.versioning == Versioning::Suspended => test.set_versioning(Versioning::Enabled),
                    4..8 => test.tag_random_version(),
                    8..14 => test.delete(),
                    // Clients change the bucket between the planning of a step and its commands.
                    14..18 if day > upgrade_day => {
                        std::mem::take(&mut in_flight).into_iter().for_each(|command| test.run_and_follow(command));
                        in_flight = worker.plan(&mut test.fixture).unwrap_or_default();
                    }
                    _ => test.write(),
                }
            }
            test.fixture.now_ms = midnight(test.fixture.now_ms + 1, 0) + test.fixture.rng.below(1000);
            if day < upgrade_day {
                test.check(&format!("seed {seed} day {day}, before the upgrade"));
                continue;
            }
            test.fixture.upgrade();
            let mut overdue = test.due_in_model();
            while let Some(commands) = worker.plan(&mut test.fixture) {
                for command in commands {
                    test.run_and_follow(command);
                    overdue = &overdue & &test.due_in_model();
                }
            }
            assert_eq!(overdue, BTreeSet::new(), "seed {seed} day {day}: {:?} {:?}", test.rules, test.model);
            test.check(&format!("seed {seed} day {day}"));
        }
        expired_count += test.expired_count;
    }
    assert!(expired_count > 400, "only {expired_count} versions expired");
}
