//! Records a bucket after each step, and requires that a restore to a time equals the record of the moment that it
//! reports, or names what it has left out.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::ErrorCode;
use ozone_common::id::BucketId;
use ozone_consensus::timeline::Mark;
use ozone_kvstore::{Batch, Store};
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{self as om, RestoreState};
use ozone_proto::schedule::DAY_MS;

use super::test_support::{Bucket, Contents, at, from, path};
use crate::core::Limits;
use crate::core::command::*;
use crate::core::lifecycle::test_support::{put_rules, run_due_work};
use crate::core::test_support::{name, put, seeds};
use crate::core::versions::version;
use crate::tables::key::{self, Content, EncryptionRow, KeyRow, MetaRow, Metadata, Pair};
use crate::tables::{LAYOUT_FLOOR, encode, period};

const KEYS: [&str; 5] = ["a", "b", "d/a", "d/b", "e/a"];

fn as_of(as_of_ms: u64) -> om::StartRestore {
    om::StartRestore { as_of_ms, ..Default::default() }
}

fn undo(undo: u64) -> om::StartRestore {
    om::StartRestore { undo, ..Default::default() }
}

fn set_versioning(bucket: &mut Bucket, versioning: Versioning) {
    bucket.update(BucketChange { versioning: Some(versioning), ..BucketChange::default() });
}

fn versioned() -> Bucket {
    let mut bucket = Bucket::new(1, Layout::ObjectStore);
    set_versioning(&mut bucket, Versioning::Enabled);
    bucket
}

/// Lists the versions and markers of all keys, each key's newest first.
fn versions(bucket: &Bucket) -> Vec<om::KeyInfo> {
    let page = version::list(&bucket.fixture.view(), &at(), &om::ListVersions::default(), false).unwrap();
    assert!(!page.truncated);
    page.versions.into_iter().filter_map(|version| version.info).collect()
}

fn erase(key: &[u8], version: &str) -> Command {
    let (address, version, conditions) = (at(), VersionId::parse(version), Conditions::default());
    Command::DeleteKey(DeleteKey { address, key: name(key), version, conditions, must_exist: false, bypass: false })
}

fn skipped(status: &om::RestoreStatus) -> BTreeSet<String> {
    status.skipped_changes.iter().map(|it| String::from_utf8(it.path.to_vec()).unwrap()).collect()
}

/// The keys, without their times: a new version has the time of its restore.
fn keys(bucket: &Bucket) -> Contents {
    let mut contents = bucket.contents();
    contents.remove("");
    contents.values_mut().for_each(|seen| seen.metadata.metadata.modified_ms = 0);
    contents
}

struct Model {
    bucket: Bucket,
    /// The keys and their generations at the end of each step, by its time.
    records: BTreeMap<u64, (Contents, BTreeMap<String, u64>)>,
    /// The snapshots that a user has taken and not deleted, by their time.
    snapshots: BTreeMap<u64, String>,
    versioned_ms: Option<u64>,
    restores: Vec<(u64, Contents)>,
}

#[derive(Debug, Default)]
struct Outcomes {
    from_versions: u64,
    from_snapshots: u64,
    incomplete: u64,
    refused: u64,
    undone: u64,
    unconfirmed: u64,
}

impl Model {
    fn record(&mut self) {
        let keys = keys(&self.bucket);
        let generations =
            keys.keys().map(|key| (key.clone(), self.bucket.find(key).unwrap().client_generation())).collect();
        self.records.insert(self.bucket.fixture.now_ms, (keys, generations));
    }

    fn import(&mut self, key: &str) {
        let latest = versions(&self.bucket).into_iter().find(|it| it.key == key);
        let write = om::ReplicaWrite {
            version: format!("imported-{}", self.bucket.fixture.sequence),
            after_version: latest.map(|it| it.version).unwrap_or_default(),
            modified_ms: 5,
            ..Default::default()
        };
        let mut commit = put(at(), key.as_bytes(), "alice", write.version.clone());
        commit.intent = Intent::Replica(commit.object().clone(), Box::new(write));
        let caller = Caller { user: "alice".into(), gateway_authorized: true, ..Caller::default() };
        self.bucket.fixture.now_ms += 1;
        self.bucket.fixture.run(CommandRequest { caller, ..Command::CommitKey(commit).into() }).ok();
        self.bucket.fixture.apply(0);
    }

    /// Runs a random step. Many are refused, and change nothing.
    fn change(&mut self) {
        let bucket = &mut self.bucket;
        let (key, number) = (KEYS[bucket.fixture.random_below(KEYS.len())], bucket.fixture.sequence);
        let all = versions(bucket);
        let any = all.get(bucket.fixture.random_below(all.len().max(1)));
        let choice = bucket.fixture.random_below(31);
        let mut step = |step: String| drop(bucket.step(&step));
        match choice {
            0..=3 => step(format!("put {key} {number}")),
            4 | 5 => step(format!("write {key} 1")),
            6 => step(format!("upload {key}")),
            7 => step(format!("object {key} {number}")),
            8..=10 => step(format!("del {key}")),
            11 => step(format!("erase {key}")),
            12 => step(format!("tag {key} {number}")),
            13 => step(format!("acl {key} user{number}")),
            14 => step(format!("chown {key} user{}", number % 3)),
            15 => step(format!("touch {key} {}", number % 2 * 4_000_000_000_000 + 7)),
            16 => step(format!("convert {key}")),
            17 => step(format!("mv {key} {}", KEYS[number as usize % KEYS.len()])),
            18 | 19 => drop(any.map(|it| bucket.run(erase(&it.key, &it.version)))),
            20 => drop(any.map(|it| {
                let change = MetaChange::Tags(vec![Pair { name: "old".into(), value: number.to_string() }]);
                let (key, version) = (name(&it.key), VersionId::parse(&it.version));
                bucket.run(Command::SetMeta(SetMeta { address: at(), key, version, if_generation: 0, change }))
            })),
            28 | 29 => step(format!("append {key} 1")),
            21 => self.import(key),
            22 | 23 => {
                let is_enabled = self.versioned_ms.is_none() || !bucket.fixture.one_in(3);
                set_versioning(bucket, if is_enabled { Versioning::Enabled } else { Versioning::Suspended });
                self.versioned_ms.get_or_insert(bucket.fixture.now_ms);
            }
            24 | 25 => {
                step(format!("snap s{number}"));
                self.snapshots.insert(bucket.fixture.now_ms, format!("s{number}"));
            }
            26 => drop(self.snapshots.pop_first().map(|(_, name)| bucket.steps(&format!("drop {name}")).settle())),
            27 => {
                let rule =
                    Rule { noncurrent_days: [1, 90][number as usize % 2], prefix: "d/".into(), ..Rule::default() };
                bucket.run(put_rules(&at(), vec![rule])).unwrap();
            }
            _ => {
                bucket.fixture.now_ms += 2 * DAY_MS;
                run_due_work(&mut bucket.fixture);
                bucket.fixture.apply(0);
            }
        }
        self.record();
    }

    /// Returns the snapshot that a time selects: the one that displays it, or else the preceding one.
    fn snapshot_for(&self, time_ms: u64) -> Option<u64> {
        let preceding = self.snapshots.range(..=time_ms).next_back().map(|(ms, _)| *ms);
        let displayed = self.snapshots.range(time_ms..time_ms + 1000).next().map(|(ms, _)| *ms);
        displayed.filter(|_| time_ms.is_multiple_of(1000)).or(preceding)
    }

    fn restore(&mut self, outcomes: &mut Outcomes) {
        let times = Vec::from_iter(self.records.keys().rev().take(60).copied());
        let time_ms = times[self.bucket.fixture.random_below(times.len())];
        let top = ["", "", "d/", "a"][self.bucket.fixture.random_below(4)];
        let is_in = |key: &str| if top == "a" { key == top } else { key.starts_with(top) };
        let request = om::StartRestore { paths: vec![path(top)], ..as_of(time_ms) };

        // Only dropped records can end the history of a time at which the bucket had versions.
        let history = period::history(&self.bucket.fixture.store, BucketId(self.bucket.row().id)).unwrap();
        let is_trimmed = history.is_some_and(|it| it.is_trimmed && it.complete_from_ms > time_ms);
        let has_history = self.versioned_ms.is_some_and(|ms| ms <= time_ms) && !is_trimmed;
        let preceding = self.snapshot_for(time_ms).filter(|_| !is_trimmed);
        let moment = if has_history { Some(time_ms) } else { preceding };
        let record = moment.map(|ms| self.records[&ms].clone());
        let plan = self.bucket.plan(&request);
        let Some((wanted, generations)) = record.filter(|it| top.is_empty() || it.0.keys().any(|key| is_in(key)))
        else {
            let code = if moment.is_some() { ErrorCode::KeyNotFound } else { ErrorCode::SnapshotNotFound };
            assert_eq!(plan.map_err(|error| error.code), Err(code), "`{top}` at {time_ms}");
            outcomes.refused += 1;
            return;
        };
        let plan = plan.unwrap();
        assert_eq!(plan.source.as_ref().map(om::RestoreSource::moment_ms), moment);

        let at_dry_run = keys(&self.bucket);
        let key = KEYS[self.bucket.fixture.random_below(KEYS.len())];
        if !is_trimmed && history.is_none_or(|it| it.records < 20) && self.bucket.fixture.one_in(3) {
            let verb = ["put", "tag", "del"][self.bucket.fixture.random_below(3)];
            self.bucket.step(&format!("{verb} {key} {}", if verb == "del" { "" } else { "late" })).ok();
            self.record();
        }
        let (before, stored) = (keys(&self.bucket), versions(&self.bucket));
        let Ok(id) = self.bucket.start(&om::StartRestore { confirmation: plan.confirmation, ..request }) else {
            panic!("the dry run and the start disagree")
        };
        let status = self.finish(id);
        let (actual, skipped) = (keys(&self.bucket), skipped(&status));
        let context = format!("{status:?} after {:?}", plan.changes);
        if status.state() == RestoreState::Failed {
            assert!(status.error.contains("no longer reaches back"), "{context}");
            return;
        }
        assert_eq!(status.state() == RestoreState::Done, skipped.is_empty(), "{context}");
        for key in KEYS {
            let is_late = at_dry_run.get(key) != before.get(key);
            let is_left = !is_in(key) || skipped.contains(key);
            assert_eq!(actual.get(key), if is_left { before.get(key) } else { wanted.get(key) }, "`{key}`: {context}");
            assert!(!is_late || actual.get(key) == before.get(key), "`{key}` was not confirmed: {context}");
            let cause = status.skipped_changes.iter().find(|it| it.path == key).map(|it| it.cause.as_str());
            if cause == Some(super::versions::ERASED) {
                let generation = generations[key];
                let is_shown = self.snapshots.keys().any(|ms| self.records[ms].1.get(key) == Some(&generation));
                let is_stored = stored.iter().any(|it| it.key == key && it.generation == generation);
                assert!(has_history && !is_shown && !is_stored, "`{key}` could be restored: {context}");
                assert!(plan.changes.iter().any(|it| it.path == key && !it.cause.is_empty()) || is_late, "{context}");
                outcomes.incomplete += 1;
            } else if cause.is_some() {
                assert_eq!(cause, Some(super::confirmed::CHANGED), "{context}");
                outcomes.unconfirmed += 1;
            }
        }
        *if has_history { &mut outcomes.from_versions } else { &mut outcomes.from_snapshots } += 1;
        if !status.undo_snapshot.is_empty() {
            self.restores.push((id, before.into_iter().filter(|(key, _)| is_in(key)).collect()));
        }
    }

    /// Runs a restore to its end, and records the bucket after each of its commands.
    fn finish(&mut self, id: u64) -> om::RestoreStatus {
        while self.bucket.status(id).is_active() {
            let bucket = BucketId(self.bucket.row().id);
            let (view, settings) = (self.bucket.fixture.view(), self.bucket.fixture.settings);
            let steps = super::plan::next_steps(&view, &settings, (bucket, id), None).unwrap_or_else(|error| {
                vec![RestoreCommand::Fail(bucket, id, ozone_common::Error::from(error).message)]
            });
            for step in steps {
                self.bucket.run(Command::Restore(step)).unwrap();
                self.record();
            }
        }
        self.bucket.status(id)
    }

    fn undo(&mut self, outcomes: &mut Outcomes) {
        let Some((id, wanted)) = self.restores.pop() else { return };
        let (before, top) = (keys(&self.bucket), self.bucket.status(id).paths[0].path.clone());
        let id = self.bucket.start(&undo(id)).unwrap();
        assert_eq!(self.finish(id).state(), RestoreState::Done);
        let is_in = |key: &String| if top == "a" { *key == top } else { key.as_bytes().starts_with(&top) };
        let expected = Contents::from_iter(before.into_iter().filter(|(key, _)| !is_in(key)).chain(wanted));
        assert_eq!(keys(&self.bucket), expected);
        outcomes.undone += 1;
    }
}

#[test]
fn a_restore_to_a_time_equals_the_record_of_its_moment() {
    let mut outcomes = Outcomes::default();
    for seed in seeds(40) {
        let mut model = Model {
            bucket: Bucket::new(seed, Layout::ObjectStore),
            records: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            versioned_ms: None,
            restores: Vec::new(),
        };
        for _ in 0..12 {
            (0..=model.bucket.fixture.random_below(20)).for_each(|_| model.change());
            match model.bucket.fixture.one_in(6) {
                true => model.undo(&mut outcomes),
                false => model.restore(&mut outcomes),
            }
        }
        model.bucket.settle();
    }
    let Outcomes { from_versions, from_snapshots, incomplete, refused, undone, unconfirmed } = outcomes;
    let counts = [from_versions, from_snapshots, incomplete, refused, undone, unconfirmed];
    assert!(counts.iter().all(|count| *count > 3), "{outcomes:?}");
}

#[test]
fn the_records_are_bounded_and_the_history_begins_after_the_dropped_ones() {
    let mut bucket = versioned();
    let limit = Limits::SMALL.history_records;
    let times = Vec::from_iter((0..2 * limit).map(|_| {
        let time = bucket.steps("put k 1").fixture.now_ms;
        bucket.steps("erase k");
        time
    }));
    assert_eq!(bucket.count(period::TABLE), limit);
    let refusal = bucket.plan(&as_of(times[limit - 1])).unwrap_err().message;
    assert!(refusal.contains("too many versions were erased since, so its history begins at"), "{refusal}");
    assert_eq!(skipped(&bucket.restore(&as_of(times[limit]))), ["k".to_owned()].into());
    bucket.run(Command::DeleteBucket { address: at() }).unwrap();
    assert_eq!((bucket.count(period::TABLE), bucket.count(period::ENDS)), (0, 0));
}

#[test]
fn the_history_of_an_upgraded_bucket_begins_when_the_upgrade_is_finalized() {
    let mut bucket = Bucket::new(1, Layout::ObjectStore);
    bucket.fixture.layout = LAYOUT_FLOOR;
    set_versioning(&mut bucket, Versioning::Enabled);
    let early = bucket.steps("put a 1, put a 2, put b 1, del b, put c 1, snap s").fixture.now_ms;
    assert_eq!((bucket.find("a").unwrap().identity.current_from_ms, bucket.count(period::ENDS)), (0, 0));
    assert!(bucket.plan(&as_of(early)).unwrap_err().message.contains("begins when the upgrade is finalized"));
    bucket.fixture.now_ms += 1;
    bucket.fixture.upgrade();
    let then = bucket.fixture.now_ms;
    assert!(bucket.plan(&as_of(early)).unwrap_err().message.ends_with("restore from snapshot `s` instead"));
    bucket.steps("put a 3, put b 3, tag c new").restore(&as_of(then));
    assert_eq!((bucket.listing().as_str(), bucket.find("c").unwrap().object_meta(true).tags.len()), ("a=2 c=1", 0));
}

#[test]
fn a_snapshot_from_before_an_append_does_not_replace_the_erased_version() {
    let mut bucket = Bucket::new(1, Layout::ObjectStore);
    set_versioning(bucket.steps("write k 1, snap s, append k 1"), Versioning::Enabled);
    let then = bucket.fixture.now_ms;
    assert_eq!(skipped(&bucket.steps("erase k").restore(&as_of(then))), ["k".to_owned()].into());
}

#[test]
fn a_lock_that_was_removed_after_the_time_returns() {
    let mut bucket = versioned();
    bucket.update(BucketChange { lock: Some(BucketLockRow::default()), ..BucketChange::default() });
    bucket.steps("put k 1");
    let [held_ms, _] = [true, false].map(|held| {
        let change = MetaChange::Lock(LockChange { retention: None, legal_hold: Some(held), bypass: false });
        let hold = SetMeta { address: at(), key: name(b"k"), version: None, if_generation: 0, change };
        bucket.run(Command::SetMeta(hold)).unwrap();
        bucket.fixture.now_ms
    });
    bucket.restore(&as_of(held_ms));
    assert_eq!(bucket.find("k").unwrap().object_meta(true).lock.unwrap().held, Some(true));
}

/// Changes the stored row of a key, as a command that the fixture lacks would.
fn edit(bucket: &Bucket, key: &str, change: impl FnOnce(KeyRow) -> KeyRow) {
    let mut rows = Batch::new();
    let row_key = key::key(BucketId(bucket.row().id), key.as_bytes());
    rows.put(key::TABLE, row_key, encode(&change(bucket.find(key).unwrap())));
    bucket.fixture.store.write(&rows).unwrap();
}

#[test]
fn data_that_a_user_or_a_former_key_has_replaced_comes_from_a_snapshot() {
    let encryption = Some(EncryptionRow { kind: 2, key: "wrong".into(), is_added: true, ..EncryptionRow::default() });
    for (snapshot, is_encrypted, replaced, left) in [("snap s", false, 1, 0), ("", false, 0, 1), ("snap s", true, 1, 0)]
    {
        let mut bucket = versioned();
        let then = bucket.steps("write k 1").steps(snapshot).fixture.now_ms;
        edit(bucket.steps("convert k"), "k", |row| match is_encrypted {
            true => {
                let meta = Some(MetaRow { encryption: encryption.clone(), ..MetaRow::default() });
                KeyRow {
                    content: Content { replaced_by_user: 0, ..row.content },
                    metadata: Metadata { meta, ..row.metadata },
                    ..row
                }
            }
            false => KeyRow { content: Content { has_unverified_data: true, ..row.content }, ..row },
        });
        for request in [as_of(then)].into_iter().chain((replaced == 1).then(|| from("s", []))) {
            let plan = bucket.plan(&request).unwrap();
            assert_eq!((plan.counts.unwrap().replaced, plan.changes.len() as u64), (replaced, replaced + left));
        }
    }
}

#[test]
fn a_clock_that_was_ahead_leaves_no_change_in_the_future() {
    let mut bucket = versioned();
    let early = bucket.steps("put a 1, put b 1").fixture.now_ms;
    bucket.fixture.now_ms += DAY_MS;
    bucket.steps("put a 2, del b");
    bucket.fixture.now_ms -= DAY_MS - 100;
    let corrected = bucket.steps("put c 2").fixture.now_ms;
    bucket.steps("put a 3, put b 3").restore(&as_of(corrected));
    assert_eq!(bucket.listing(), "a=2 c=2");
    bucket.restore(&as_of(early));
    assert_eq!(bucket.listing(), "a=1 b=1");
}

#[test]
fn a_confirmation_holds_only_for_its_own_time() {
    let mut bucket = versioned();
    let early = bucket.steps("put a 1").fixture.now_ms;
    let late = bucket.steps("put a 2").fixture.now_ms;
    let confirmed = |bucket: &Bucket, time, asked| om::StartRestore {
        confirmation: bucket.plan(&as_of(asked)).unwrap().confirmation,
        ..as_of(time)
    };
    let mixed = confirmed(bucket.steps("put a 3"), late, early);
    assert_eq!(bucket.start(&mixed), Err(ErrorCode::PreconditionFailed));

    let now = bucket.fixture.now_ms;
    let future = confirmed(&bucket, now + 5000, now + 5000);
    bucket.fixture.now_ms += 10_000;
    assert_eq!(bucket.restore(&future).source.unwrap().versions_as_of_ms, now);
}

#[test]
fn a_time_whose_changes_were_lost_is_refused() {
    let mut bucket = versioned();
    let last = bucket.steps("put a 1").fixture.now_ms;
    bucket.fixture.now_ms += 500;
    bucket.run(Command::AcceptRollback { lost: Mark::default(), next_sequence: 0 }).unwrap();
    let refusal = bucket.plan(&as_of(last + 1)).unwrap_err().message;
    assert!(refusal.ends_with("were lost when the OM went back to an older state"), "{refusal}");
    for time in [last, bucket.fixture.now_ms] {
        assert_eq!(bucket.plan(&as_of(time)).unwrap().changes, []);
    }
}

#[test]
fn a_displayed_second_selects_its_snapshot_and_no_time_selects_an_undo_snapshot() {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    bucket.steps("put f 1, snap first, put f 2").fixture.now_ms = 2_000_010;
    bucket.steps("snap second, snap third, put f garbage");
    let chosen = |bucket: &Bucket, time| bucket.plan(&as_of(time)).unwrap().source.unwrap().snapshot;
    assert_eq!([1_999_999, 2_000_000, 2_000_001].map(|time| chosen(&bucket, time)), ["first", "second", "first"]);
    let name = bucket.restore(&from("third", [])).undo_snapshot;
    assert_eq!(chosen(&bucket, bucket.fixture.now_ms), "third");
    let caller = super::test_support::admin();
    bucket.run(Command::RenameSnapshot { address: at(), caller, name, to: "kept".into() }).unwrap();
    assert_eq!(chosen(&bucket, bucket.fixture.now_ms), "third");
}

#[test]
fn an_undo_has_exactly_the_paths_of_its_restore() {
    let mut bucket = Bucket::new(1, Layout::ObjectStore);
    let status = bucket.steps("put out 1, put other 1, snap s, del out").restore(&from("s", [path("out")]));
    bucket.steps("del out, put out/new 2, put other 2");
    for request in [undo(status.id), from(&status.undo_snapshot, [path("out")]), from(&status.undo_snapshot, [])] {
        assert_eq!(bucket.plan(&request).unwrap().changes, []);
    }
    let prefix = om::RestorePath { is_prefix: true, ..path("out") };
    for other in [path("other"), path("out/"), prefix] {
        assert_eq!(bucket.start(&from(&status.undo_snapshot, [other])), Err(ErrorCode::KeyNotFound));
    }
    assert_eq!(
        bucket.start(&om::StartRestore { paths: vec![path("out")], ..undo(1) }),
        Err(ErrorCode::InvalidArgument)
    );
    assert_eq!(bucket.start(&undo(status.id + 1)), Err(ErrorCode::KeyNotFound));
    bucket.steps(&format!("drop {}", status.undo_snapshot));
    assert_eq!(bucket.start(&undo(status.id)), Err(ErrorCode::SnapshotNotFound));
}

#[test]
fn what_changes_in_a_tree_after_the_dry_run_is_skipped() {
    for (top, late, listing, paths) in [
        ("", "put d/new 3", "d/ d/f=1 d/g=1 d/new=3 e/ e/f=1", "d/new"),
        ("", "put d/f 3", "d/ d/f=3 d/g=1 e/ e/f=1", "d/f"),
        ("", "del d/f", "d/ d/g=1 e/ e/f=1", "d/f"),
        ("", "del e/f", "d/ d/f=1 d/g=1 e/", "e/f"),
        ("", "put d/g 3", "d/ d/f=1 d/g=3 d/h=1 e/ e/f=1", "d/g d/h"),
        ("", "mv d/h d/i", "d/ d/f=1 d/i=1 e/ e/f=1", "d/g"),
        ("", "mv e x", "d/ d/f=1 d/g=1 x/ x/f=1", "e/"),
        ("", "chmod d 700, chmod / 700", "d/ d/f=2 d/h=1 e/ e/f=1", " d/"),
        ("", "mv d x, mv x d", "d/ d/f=2 d/h=1 e/ e/f=1", "d/"),
        ("d/f", "mv d x, mv x d", "d/ d/f=2 d/h=1 e/ e/f=1", "d/f"),
        ("d/f", "mv d y, mv e d", "d/ d/f=1 y/ y/f=2 y/h=1", "d/f"),
        ("d/f", "rm d", "e/ e/f=1", "d/f"),
        ("d/f", "put e/f 3, put d/h 1", "d/ d/f=1 d/h=1 e/ e/f=3", ""),
    ] {
        let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
        bucket.steps("mkdir d, mkdir e, put d/f 1, put d/g 1, put e/f 1, snap s, put d/f 2, mv d/g d/h");
        let request = from("s", [path(top)]);
        let confirmation = bucket.plan(&request).unwrap().confirmation;
        let status = bucket.steps(late).restore(&om::StartRestore { confirmation, ..request });
        assert_eq!(
            (bucket.listing(), Vec::from_iter(skipped(&status)).join(" ")),
            (listing.into(), paths.into()),
            "{late}"
        );
    }
}

#[test]
fn a_confirmation_holds_only_for_the_source_of_its_dry_run() {
    for (layout, late) in [(crate::tables::LAYOUT, "drop s, snap s"), (LAYOUT_FLOOR, "put g 1")] {
        let mut bucket = Bucket::new(1, Layout::ObjectStore);
        bucket.fixture.layout = layout;
        let confirmation = bucket.steps("put f 1, snap s, put f 2").plan(&from("s", [])).unwrap().confirmation;
        let started = bucket.steps(late).start(&om::StartRestore { confirmation, ..from("s", []) });
        assert_eq!(started, Err(ErrorCode::PreconditionFailed));
    }
}
