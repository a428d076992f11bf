//! Simulates days of random writes and compares the remaining versions with a simple model, for the daily pass, for the
//! expiry index, and across the upgrade from one to the other.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::env::Rng;
use ozone_common::id::BucketId;
use ozone_consensus::group::FIRST_LAYOUT;
use ozone_proto::om::v1::lifecycle::{Rule, Tag};
use ozone_proto::om::v1::{self as om};

use super::test_support::{Worker, put_rules, run_due_work};
use super::{DAY_MS, daily_pass};
use crate::core::command::*;
use crate::core::test_support::{CoreFixture, address, bucket, name, put, seeds};
use crate::core::versions::version;
use crate::core::{find_bucket, invariants};
use crate::tables::LAYOUT;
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
        fixture.layout = FIRST_LAYOUT;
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
        let encryption = Some(encryption).filter(|_| overhead != 0);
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

    /// Applies the rules to the model, key by key.
    fn expire_in_model(&mut self) {
        let now_ms = self.fixture.now_ms;
        for key in KEYS {
            let versions = self.model.remove(key).unwrap_or_default();
            let covers = |rule: &Rule, version: &Version| covers(rule, key, version);
            let after_days = |rule: &Rule, ms| rule.expire_days != 0 && midnight(ms, rule.expire_days) <= now_ms;
            let expires = |rule: &&Rule, version: &Version| {
                let by_date = rule.expire_ms.is_some_and(|ms| ms <= now_ms);
                covers(rule, version) && (by_date || after_days(rule, version.modified_ms))
            };
            let Some(latest) = versions.first().cloned() else { continue };
            let expired = self.rules.iter().any(|rule| expires(&rule, &latest));
            let lone_marker_expires = self.rules.iter().any(|rule| rule.expire_marker || expires(&rule, &latest));
            if latest.is_marker && versions.len() == 1 && lone_marker_expires {
                self.expired_count += 1;
                continue;
            }
            let current_expires = expired && !latest.is_marker;
            let mut kept = vec![latest.clone()];
            let is_retained = self.versioning == Versioning::Enabled || !latest.is_null;
            let (mut newer, mut successor_ms) = (u32::from(current_expires && is_retained), latest.modified_ms);
            for version in &versions[1..] {
                let is_expired = self.rules.iter().any(|rule| {
                    let old = rule.noncurrent_days != 0 && midnight(successor_ms, rule.noncurrent_days) <= now_ms;
                    covers(rule, version) && old && newer >= rule.noncurrent_keep
                });
                successor_ms = version.modified_ms;
                if is_expired {
                    self.expired_count += 1;
                } else {
                    newer += 1;
                    kept.push(version.clone());
                }
            }
            self.model.insert(key.to_vec(), kept);
            if current_expires {
                self.expired_count += 1;
                self.push_version(key, self.version(true, 0, false));
            }
        }
    }

    /// Executes one command of the daily pass from its stored position, as after a leader change. Returns `false` if no
    /// pass is pending.
    fn continue_pass(&mut self) -> bool {
        self.fixture.apply(0);
        let row = find_bucket(&self.fixture.store, &self.bucket).unwrap();
        let pass = daily_pass::pending(&self.fixture.store, &row, self.fixture.now_ms).unwrap();
        pass.map(|pass| self.fixture.run(Command::Expire { bucket: BucketId(row.id), pass }).unwrap()).is_some()
    }

    fn expire(&mut self) {
        assert!((0..1000).any(|_| !self.continue_pass()), "the lifecycle pass did not finish");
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

#[test]
fn recounts_newer_versions_after_a_delete_during_a_pass() {
    let mut test = Test::new(1);
    while test.versioning != Versioning::Enabled {
        test = Test::new(test.fixture.rng.next_u64());
    }
    test.rules = vec![Rule { noncurrent_days: 1, noncurrent_keep: 2, ..Rule::default() }];
    test.fixture.run(put_rules(&test.bucket, test.rules.clone())).unwrap();
    for _ in 0..8 {
        test.fixture.now_ms += 1;
        test.fixture.run(Command::CommitKey(put(test.bucket.clone(), b"b", "alice", vec![7]))).unwrap();
    }
    test.fixture.now_ms += 3 * DAY_MS;
    assert!(test.continue_pass());
    let remaining = test.list();
    assert!(remaining.len() > 4, "the pass must still be in progress: {remaining:?}");
    let latest = DeleteKey {
        address: test.bucket.clone(),
        key: name(b"b"),
        version: VersionId::parse(&remaining[0].2),
        conditions: Conditions::default(),
        must_exist: false,
        bypass: false,
    };
    test.fixture.run(Command::DeleteKey(latest)).unwrap();
    test.expire();
    assert_eq!(test.list().len(), 3, "the current version and two noncurrent versions remain");
}

#[test]
fn daily_expiry_matches_the_model() {
    let mut expired_count = 0;
    for seed in seeds(60) {
        let mut test = Test::new(seed);
        for day in 0..12 {
            if test.fixture.one_in(4) {
                test.set_rules();
            }
            if test.versioning != Versioning::Off && test.fixture.one_in(6) {
                let other = [Versioning::Enabled, Versioning::Suspended][test.fixture.random_below(2)];
                test.set_versioning(other);
            }
            for _ in 0..test.fixture.random_below(8) {
                test.fixture.now_ms += 1 + test.fixture.rng.below(DAY_MS / 10);
                if test.fixture.one_in(3) { test.delete() } else { test.write() }
            }
            test.check(&format!("seed {seed} day {day}, before"));
            test.fixture.now_ms = midnight(test.fixture.now_ms + 1, 0) + test.fixture.rng.below(1000);
            test.expire_in_model();
            test.expire();
            test.check(&format!("seed {seed} day {day}, after"));
        }
        expired_count += test.expired_count;
    }
    assert!(expired_count > 200, "only {expired_count} versions expired");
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
                test.expire_in_model();
                run_due_work(&mut test.fixture);
                test.check(&format!("seed {seed} day {day}, before the upgrade"));
                continue;
            }
            test.fixture.layout = LAYOUT;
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

#[test]
fn upgrade_during_a_daily_pass_expires_the_rest_of_the_bucket() {
    let mut test = Test::new(1);
    for key in KEYS {
        test.fixture.run(Command::CommitKey(put(test.bucket.clone(), key, "alice", vec![7]))).unwrap();
    }
    test.fixture.run(put_rules(&test.bucket, vec![Rule { expire_days: 1, ..Rule::default() }])).unwrap();
    test.fixture.now_ms += 3 * DAY_MS;
    let current_keys = |test: &mut Test| {
        test.fixture.apply(0);
        KEYS.into_iter()
            .filter(|key| crate::core::lookup(&test.fixture.view(), &test.bucket, &name(key)).is_ok())
            .count()
    };
    assert!(test.continue_pass());
    assert_eq!(current_keys(&mut test), 3);
    test.fixture.layout = LAYOUT;
    run_due_work(&mut test.fixture);
    assert_eq!(current_keys(&mut test), 0);
    assert_ne!(find_bucket(&test.fixture.store, &test.bucket).unwrap().lifecycle_revision, 0);
    assert_eq!(invariants::check(&test.fixture.store).unwrap(), Vec::<String>::new());
}
