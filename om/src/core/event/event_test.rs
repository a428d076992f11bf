//! Tests of the events that commands record, and of the delivery queues.

use std::collections::{BTreeMap, BTreeSet};

use ozone_kvstore::{Batch, Read, Store, Table};
use ozone_proto::om::v1::notification::Rule;
use ozone_proto::om::v1::om_response::Op;
use prost::Message;

use super::*;
use crate::core::command::*;
use crate::core::queries::list;
use crate::core::test_support::{CoreFixture, address, bucket, client, delete, directory, name, put, seeds};
use crate::core::{Limits, find_bucket, invariants};
use crate::tables::decode;
use crate::tables::event::DeliveryRow;

struct Test {
    fixture: CoreFixture,
    address: Address,
    id: BucketId,
}

/// Returns a configuration with one rule for all creations and removals per pair of target and prefix.
fn configuration(targets: &[(&str, &str)]) -> Bytes {
    let rules = targets.iter().map(|(target, prefix)| Rule {
        target: format!("arn:aws:sqs:region:1:{target}"),
        events: vec!["s3:ObjectCreated:*".into(), "s3:ObjectRemoved:*".into()],
        prefix: (*prefix).into(),
        ..Rule::default()
    });
    om::Notification { rules: rules.collect() }.encode_to_vec().into()
}

impl Test {
    fn new(seed: u64, layout: Layout, targets: &[(&str, &str)]) -> Self {
        let (mut fixture, address) = (CoreFixture::new(seed), address(&("s3v".into(), "bucket".into())));
        let settings = vec![(SettingKind::Notification, configuration(targets))];
        let create = CreateBucket { settings, ..bucket(address.clone(), "alice", layout) };
        fixture.run(Command::CreateBucket(create)).unwrap();
        fixture.apply(0);
        let id = BucketId(find_bucket(&fixture.store, &address).unwrap().id);
        Self { fixture, address, id }
    }

    fn tree() -> Self {
        Self::new(1, Layout::FileSystemOptimized, &[("hook", "")])
    }

    /// Checks the invariants and returns the rows with a prefix.
    fn rows(&mut self, table: Table, prefix: &[u8]) -> Vec<(Bytes, Bytes)> {
        self.fixture.apply(0);
        assert_eq!(invariants::check(&self.fixture.store).unwrap(), Vec::<String>::new());
        self.fixture.store.scan_prefix(table, prefix, Bound::Unbounded).unwrap().map(Result::unwrap).collect()
    }

    fn dispatch(&mut self) {
        while !self.rows(event::TABLE, b"").is_empty() {
            self.fixture.run(Command::DispatchEvents { bucket: self.id }).unwrap();
        }
    }

    /// Dispatches all events, and then removes and returns the events of one target.
    fn take(&mut self, target: &str) -> Vec<EventRow> {
        self.dispatch();
        let (rows, values): (Vec<_>, Vec<_>) =
            self.rows(event::DELIVERIES, &event::target_prefix(target)).into_iter().unzip();
        self.fixture.run(Command::RemoveEvents { rows }).unwrap();
        values.into_iter().map(|value| decode::<DeliveryRow>(event::DELIVERIES, value).unwrap().event).collect()
    }

    /// Runs a command and checks its events. Each is written as its type and key, and the size of a created object.
    #[track_caller]
    fn check(&mut self, command: Command, expected: &[&str]) -> Op {
        let reply = self.fixture.run(command).unwrap();
        let describe = |event: EventRow| {
            let kind = EventType::from_number(event.event_type).unwrap();
            let size = if kind.is_creation() { format!(" {}", event.length) } else { String::new() };
            let omitted = if event.contents_omitted { " omitted" } else { "" };
            format!("{kind:?} {}{size}{omitted}", String::from_utf8_lossy(&event.key))
        };
        assert_eq!(self.take("hook").into_iter().map(describe).collect::<Vec<_>>(), expected);
        reply
    }

    fn put(&self, key: &str, data: &'static str) -> Command {
        Command::CommitKey(put(self.address.clone(), key.as_bytes(), "alice", data))
    }

    fn fill(&mut self, keys: &[&str]) {
        for key in keys {
            self.check(self.put(key, "x"), &[&format!("Put {key} 1")]);
        }
    }

    fn rename(&self, from: &str, to: &str) -> Command {
        Command::Rename(Rename::unconditional(self.address.clone(), name(from.as_bytes()), name(to.as_bytes()), true))
    }

    fn delete_path(&self, path: &str, to_trash: bool) -> Command {
        let (address, path) = (self.address.clone(), name(path.as_bytes()));
        Command::DeletePath { address, path, recursive: true, to_trash, condition: None }
    }

    /// Opens a file, checks the events and returns the lease.
    #[track_caller]
    fn open(&mut self, path: &str, mode: OpenMode, expected: &[&str]) -> u64 {
        let lease = self.fixture.sequence + 1;
        let open = OpenFile {
            address: self.address.clone(),
            path: name(path.as_bytes()),
            holder: format!("writer-{lease}"),
            mode,
            metadata: ObjectMetadata::default(),
            require_parent: false,
            call_id: 0,
        };
        self.check(Command::OpenFile(open), expected);
        lease
    }

    /// Returns a command that closes a file, after it replaces the content with `data` if that is given.
    fn close(&self, lease: u64, data: Option<&'static str>) -> Command {
        Command::SyncFile(SyncFile {
            segments: Vec::new(),
            holder: client(0),
            address: self.address.clone(),
            lease,
            offset: 0,
            length: data.unwrap_or_default().len() as u64,
            data: Data::Inline(data.unwrap_or_default().into()),
            close: true,
            replace_content: data.is_some(),
            replaced_blocks: 0,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        })
    }
}

#[test]
fn a_file_is_reported_when_its_lease_ends_if_it_changed() {
    let mut test = Test::tree();
    let lease = test.open("d/f", OpenMode::Create, &[]);
    test.check(test.close(lease, Some("abc")), &["Put d/f 3"]);
    let lease = test.open("d/f", OpenMode::Append, &[]);
    test.check(test.close(lease, None), &[]);
    let lease = test.open("d/f", OpenMode::Append, &[]);
    test.check(test.close(lease, Some("")), &["Put d/f 0"]);

    test.open("d/f", OpenMode::Overwrite, &[]);
    let recover = Command::RecoverLease { address: test.address.clone(), path: name(b"d/f") };
    test.check(recover.clone(), &["Put d/f 0"]);
    test.check(recover, &[]);

    test.open("preempted", OpenMode::Create, &[]);
    test.fixture.now_ms += 3_600_000;
    test.open("preempted", OpenMode::Append, &["Put preempted 0"]);

    let lease = test.open("d/expired", OpenMode::Create, &[]);
    test.check(test.rename("d/expired", "moved"), &["Delete d/expired"]);
    let orphan = test.open("gone/f", OpenMode::Create, &[]);
    test.check(test.delete_path("gone", false), &["Delete gone/f", "Delete gone/"]);
    test.check(
        Command::ExpireLeases { files: vec![(test.id, lease), (test.id, orphan)], idle_ms: 0 },
        &["Put moved 0"],
    );
}

#[test]
fn directory_operations_report_each_entry_up_to_the_limits() {
    let mut test = Test::tree();
    test.check(directory(test.address.clone(), b"a/empty"), &["Put a/empty/ 0"]);
    test.check(directory(test.address.clone(), b"a/empty"), &[]);
    test.fill(&["a/f", "a/implicit/g", "a0"]);
    let moved = [
        "Copy b/empty/ 0",
        "Delete a/empty/",
        "Copy b/f 1",
        "Delete a/f",
        "Copy b/implicit/g 1",
        "Delete a/implicit/g",
        "Copy b/ 0",
        "Delete a/",
    ];
    test.check(test.rename("a/", "b"), &moved);
    test.fill(&["b/one-too-many"]);
    test.check(test.rename("b", "c/"), &["Copy c/ 0 omitted", "Delete b/ omitted"]);
    test.check(test.delete_path("c/implicit", false), &["Delete c/implicit/g", "Delete c/implicit/"]);
    let long = "x".repeat(250);
    test.fill(&[&format!("d/{long}/{long}/{long}")]);
    test.check(test.delete_path("d", false), &["Delete d/ omitted"]);

    test.check(test.put("marker/", ""), &["Put marker/ 0"]);
    test.check(delete(test.address.clone(), b"marker/"), &["Delete marker/"]);
}

#[test]
fn a_move_to_the_trash_is_a_delete_and_a_restore_is_a_copy() {
    let mut test = Test::tree();
    test.fill(&["d/f", "g"]);
    test.check(test.delete_path("d", true), &["Delete d/f", "Delete d/"]);
    test.check(test.rename(".Trash/anonymous/Current", ".Trash/anonymous/261217123045"), &[]);
    test.check(test.rename(".Trash/anonymous/261217123045/d/f", "f"), &["Copy f 1"]);
    test.check(test.delete_path(".Trash/anonymous", false), &[]);
    // Hadoop's own client moves the file itself.
    test.check(directory(test.address.clone(), b"user/al/.Trash/Current"), &[]);
    test.check(test.rename("g", "user/al/.Trash/Current/g"), &["Delete g"]);
}

#[test]
fn an_open_file_that_moved_to_the_trash_is_not_reported_when_its_lease_ends() {
    let mut test = Test::tree();
    let closed = test.open("closed", OpenMode::Create, &[]);
    let expired = test.open("expired", OpenMode::Create, &[]);
    test.check(test.delete_path("closed", true), &["Delete closed"]);
    test.check(test.delete_path("expired", true), &["Delete expired"]);
    test.check(test.close(closed, Some("abc")), &[]);
    test.check(Command::ExpireLeases { files: vec![(test.id, expired)], idle_ms: 0 }, &[]);
    test.check(test.rename(".Trash/anonymous/Current/closed", "restored"), &["Copy restored 3"]);
}

#[test]
fn path_operations_in_an_object_store_bucket_are_reported() {
    let mut test = Test::new(1, Layout::ObjectStore, &[("hook", "")]);
    test.fill(&["a/", "k"]);
    test.check(test.rename("a/", ".Trash/a/"), &["Copy .Trash/a/ 1", "Delete a/"]);
    let change = BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() };
    let caller = Caller { admin: true, ..Caller::default() };
    test.check(Command::UpdateBucket { address: test.address.clone(), caller, change }, &[]);
    let (address, path) = (test.address.clone(), name(b"k"));
    let delete = Command::DeletePath { address, path, recursive: false, to_trash: false, condition: None };
    test.check(delete, &["DeleteMarker k"]);
}

/// A consumer applies each event to its copy of the listing, and lists a directory whose contents were omitted.
#[test]
fn replaying_the_events_reproduces_the_listing() {
    const PATHS: [&str; 9] = ["a", "b", "a/a", "a/b", "a/c", "b/a", "a/a/a", "a/a/b", "b/a/a"];
    for seed in seeds(10) {
        let mut test = Test::new(seed, Layout::FileSystemOptimized, &[("hook", "")]);
        let (mut copy, mut succeeded) = (BTreeMap::new(), 0);
        for step in 0..1000 {
            // Files at `a` and `b` make most commands fail, so some seeds need more steps.
            if step >= 100 && succeeded > 20 {
                break;
            }
            let [path, other] = [(); 2].map(|()| PATHS[test.fixture.random_below(PATHS.len())]);
            let command = match test.fixture.random_below(9) {
                0..4 => test.put(path, &"data"[test.fixture.random_below(4)..]),
                4 | 5 => test.rename(path, other),
                6 => test.delete_path(path, test.fixture.one_in(2)),
                7 => delete(test.address.clone(), path.as_bytes()),
                _ => directory(test.address.clone(), path.as_bytes()),
            };
            succeeded += u32::from(test.fixture.run(command).is_ok());
            let events = test.take("hook");
            let keys = list::keys(&test.fixture.view(), &test.address, &om::ListKeys::default()).unwrap().keys;
            let files = keys
                .into_iter()
                .filter(|info| !info.key.ends_with(b"/") && !crate::core::directories::trash::is_shared(&info.key));
            let listing: BTreeMap<Bytes, _> = files.map(|info| (info.key, (info.length, info.generation))).collect();
            for event in events {
                if event.contents_omitted {
                    copy.retain(|key: &Bytes, _| !key.starts_with(&event.key));
                    copy.extend(listing.clone().into_iter().filter(|(key, _)| key.starts_with(&event.key)));
                } else if event.event_type == EventType::Delete as u32 {
                    assert!(copy.remove(&event.key).is_some() || event.key.ends_with(b"/"), "seed {seed}: {event:?}");
                } else if !event.key.ends_with(b"/") {
                    copy.insert(event.key, (event.length, event.generation));
                }
            }
            assert_eq!(copy, listing, "seed {seed}");
        }
        assert!(succeeded > 20, "seed {seed}");
    }
}

#[test]
fn a_full_queue_drops_new_events_only_for_its_own_target() {
    let mut test = Test::new(1, Layout::ObjectStore, &[("hook", ""), ("down", "")]);
    let keys: Vec<String> = (0..Limits::SMALL.queued_events + 2).map(|number| format!("k{number}")).collect();
    test.fill(&keys.iter().map(String::as_str).collect::<Vec<_>>());
    let first = test.rows(event::DELIVERIES, b"")[0].0.clone();
    for _ in 0..2 {
        test.fixture.run(Command::RemoveEvents { rows: vec![first.clone(), first.clone()] }).unwrap();
    }
    test.fill(&["last"]);
    let queued: Vec<_> = test.take("down").into_iter().map(|event| event.key).collect();
    assert_eq!(queued, [&keys[1..Limits::SMALL.queued_events as usize], &["last".to_owned()]].concat());
    assert_eq!(test.rows(event::QUEUES, b""), []);

    for key in &keys {
        test.fixture.run(test.put(key, "x")).unwrap();
    }
    assert_eq!(
        test.rows(event::TABLE, b"").len() as u64,
        Limits::SMALL.queued_events,
        "undispatched events are bounded too"
    );
}

#[test]
fn events_keep_the_rules_of_their_time_and_outlive_the_bucket() {
    let mut test = Test::new(1, Layout::ObjectStore, &[("old", ""), ("old", "k"), ("other", "x")]);
    test.fixture.run(test.put("k", "x")).unwrap();
    let (caller, document) = (Caller { admin: true, ..Caller::default() }, Some(configuration(&[("new", "")])));
    let kind = SettingKind::Notification;
    test.fixture.run(Command::PutSetting { address: test.address.clone(), caller, kind, document }).unwrap();
    test.fixture.run(delete(test.address.clone(), b"k")).unwrap();
    test.fixture.run(Command::DeleteBucket { address: test.address.clone() }).unwrap();
    test.fixture.run(Command::DispatchEvents { bucket: test.id }).unwrap();
    let (put, delete) = (EventType::Put as u32, EventType::Delete as u32);
    for (target, expected) in [("old", vec![put, put]), ("other", vec![]), ("new", vec![delete])] {
        assert_eq!(test.take(target).iter().map(|event| event.event_type).collect::<Vec<_>>(), expected, "{target}");
    }
}

#[test]
fn dispatches_events_that_release_0_1_0_stored() {
    let mut test = Test::new(1, Layout::ObjectStore, &[("a", ""), ("b", "")]);
    let mut stored = Batch::new();
    stored.put(event::TABLE, event::key(test.id, 1, 0), &b"\x08\x01\x12\x01k\x20\xe8\x07\x28\x05"[..]);
    stored.put(usage::TABLE, usage::key(test.id, DirectoryId::ROOT), &b"\x58\x01"[..]);
    test.fixture.store.write(&stored).unwrap();
    let events = ["a", "b"].map(|target| test.take(target)).concat();
    assert_eq!(events.len(), 2);
    let distinct: BTreeSet<_> = events.into_iter().map(|event| (event.key, event.length, event.time_ms)).collect();
    assert_eq!(distinct, [("k".into(), 5, 1000)].into());
}
