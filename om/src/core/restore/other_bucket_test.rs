//! Tests the refusals, quotas and storage of restores from another bucket. `service` tests their permissions.

use ozone_common::ErrorCode;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_proto::om::v1::{self as om, RestoreState};

use super::test_support::{BLOCK_LENGTH, Bucket, at, decode, from, path, second};
use crate::core::buckets::quota::bucket_used_bytes;
use crate::core::command::{BucketChange, Command, CreateBucket, Layout, Versioning};
use crate::core::test_support::{address, bucket};
use crate::tables::{copied, usage};

const TREE: Layout = Layout::FileSystemOptimized;
/// The space that one block takes.
const BLOCK_BYTES: u64 = 3 * BLOCK_LENGTH;

/// Returns two buckets. The first has the snapshot `s` of what `steps` has written, and the second is empty.
fn two_buckets(layout: Layout, steps: &str) -> Bucket {
    let mut bucket = Bucket::new(1, layout);
    bucket.steps(steps).steps("snap s").add_second(layout);
    bucket
}

fn across(paths: impl Into<Vec<om::RestorePath>>) -> om::StartRestore {
    from("s", paths).with_other_bucket(at().to_wire())
}

/// Starts a restore of the whole bucket, and runs it up to its first change.
fn start_and_check(test: &mut Bucket) -> u64 {
    let id = test.start(&across([])).unwrap();
    while test.status(id).state() == RestoreState::Checking {
        test.next_steps(id).into_iter().for_each(|step| drop(test.run(Command::Restore(step)).unwrap()));
    }
    id
}

fn skipped(status: &om::RestoreStatus) -> String {
    Vec::from_iter(status.skipped_changes.iter().map(|it| decode(&it.path))).join(" ")
}

#[test]
fn an_unsuitable_target_is_refused() {
    let mut test = two_buckets(TREE, "put a 1");
    let named = |name: &str| address(&("vol".into(), name.into()));
    for (create, code) in [
        (bucket(named("flat"), "alice", Layout::ObjectStore), ErrorCode::NotSupported),
        (
            CreateBucket { source: Some(at()), ..bucket(named("link"), "alice", Layout::ObjectStore) },
            ErrorCode::InvalidArgument,
        ),
    ] {
        test.switch(create.address.clone()).run(Command::CreateBucket(create)).unwrap();
        assert_eq!(test.plan(&across([])).unwrap_err().code, code);
        assert_eq!(test.start(&across([])), Err(code));
    }
    test.switch(second()).steps("put a 2");
    for paths in [vec![], vec![path("a")]] {
        assert_eq!(test.start(&across(paths)), Err(ErrorCode::KeyAlreadyExists));
    }
    assert_eq!(test.start(&om::StartRestore { snapshot: "s".into(), ..across([]) }), Err(ErrorCode::InvalidArgument));
    assert_eq!(test.listing(), "a=2");
}

#[test]
fn data_that_may_be_only_in_memory_enters_no_durable_bucket() {
    let mut test = Bucket::new(1, TREE);
    let cache = address(&("vol".into(), "cache".into()));
    let create = CreateBucket { memory_durability: true, ..bucket(cache.clone(), "alice", TREE) };
    test.run(Command::CreateBucket(create)).unwrap();
    test.steps("write a 1, snap s").switch(cache.clone());
    assert_eq!(test.restore(&across([])).state(), RestoreState::Done);
    test.steps("snap s").add_second(TREE);
    assert_eq!(test.start(&from("s", []).with_other_bucket(cache.to_wire())), Err(ErrorCode::NotSupported));
}

#[test]
fn a_deleted_snapshot_is_no_source_although_its_rows_remain() {
    let mut test = two_buckets(Layout::ObjectStore, "write a 1, write b 1");
    test.switch(at()).steps("del a, del b").switch(second());
    let id = start_and_check(&mut test);
    let mut steps = test.next_steps(id).into_iter().map(Command::Restore);
    while test.find("a").is_none() {
        test.run(steps.next().unwrap()).unwrap();
    }
    test.switch(at()).steps("drop s, snap s").switch(second());
    steps.for_each(|step| drop(test.run(step).unwrap()));
    assert_eq!(test.try_next_steps(id).unwrap_err().code, ErrorCode::SnapshotNotFound);
    test.settle();
    assert_eq!(test.listing(), "a");
}

#[test]
fn a_new_bucket_of_the_same_name_is_no_source() {
    let mut test = Bucket::new(1, Layout::ObjectStore);
    let enable = || BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() };
    test.update(enable());
    test.steps("put a 1");
    let request = om::StartRestore { as_of_ms: test.fixture.now_ms, ..Default::default() };
    let id = test.add_second(Layout::ObjectStore).start(&request.with_other_bucket(at().to_wire())).unwrap();
    test.switch(at()).steps("erase a").run(Command::DeleteBucket { address: at() }).unwrap();
    assert_eq!(test.switch(second()).try_next_steps(id).unwrap_err().code, ErrorCode::BucketNotFound);
    test.run(Command::CreateBucket(bucket(at(), "bob", Layout::ObjectStore))).unwrap();
    test.switch(at()).update(enable());
    assert_eq!(test.switch(second()).try_next_steps(id).unwrap_err().code, ErrorCode::BucketNotFound);
}

#[test]
fn copies_are_charged_in_full_also_if_the_bucket_fills_meanwhile() {
    let mut test = two_buckets(TREE, "write a 1, upload b");
    let limit = |blocks: u64| BucketChange { quota_bytes: Some(blocks * BLOCK_BYTES), ..BucketChange::default() };
    test.update(limit(2));
    assert!(test.plan(&across([])).unwrap().refusal.contains("quota"));
    assert_eq!((test.restore(&across([])).state(), test.listing()), (RestoreState::Failed, String::new()));

    test.update(limit(3));
    let id = start_and_check(&mut test);
    test.steps("write c 1");
    let status = test.finish(id);
    assert_eq!((status.state(), skipped(&status)), (RestoreState::Incomplete, "b".to_owned()));
    let used = usage::get(&test.fixture.store, BucketId(test.row().id), DirectoryId::ROOT).unwrap();
    assert_eq!((bucket_used_bytes(&test.row(), &used), test.count(copied::TABLE)), (2 * BLOCK_BYTES, 1));
}

#[test]
fn a_copy_is_converted_to_the_replication_of_its_new_place() {
    let mut test = two_buckets(TREE, "write one 1, convert one, write coded/three 1, write three 1, storage three 1");
    test.steps("mkdir coded, storage coded coded");
    test.restore(&across([om::RestorePath { overwrite: true, ..path("") }]));
    let found = ["one", "coded/three", "three"].map(|key| test.find(key).map(|row| (row.replication(), row.target())));
    let (three, coded) = (Replication::THREE, "EC/rs-3-2-1024k".parse().ok());
    assert_eq!(found, [(Replication::ONE, Some(three)), (three, coded), (three, None)].map(Some));
}

#[test]
fn changes_after_the_dry_run_stay_in_a_target_without_snapshots() {
    for layout in [TREE, Layout::ObjectStore] {
        let mut test = two_buckets(layout, "put d/a 1, put d/b 1, put d/c 1");
        test.steps("put d/a 2, put d/b 2, put d/old 2, put elsewhere 3");
        let request = across([om::RestorePath { overwrite: true, ..path("d") }]);
        let confirmation = test.plan(&request).unwrap().confirmation;
        test.steps("put d/a 3, mv elsewhere d/moved, put d/new 3");
        let status = test.restore(&om::StartRestore { confirmation, ..request });
        assert_eq!(skipped(&status), "d/a d/moved d/new");
        assert_eq!(test.listing().trim_start_matches("d/ "), "d/a=3 d/b=1 d/c=1 d/moved=3 d/new=3");
    }
}

#[test]
fn no_file_enters_a_directory_that_a_client_has_created_meanwhile() {
    let mut test = two_buckets(TREE, "put d/a 1, put e/a 1");
    let id = test.start(&across([])).unwrap();
    test.steps("mkdir d");
    assert_eq!((skipped(&test.finish(id)), test.listing()), ("d/ d/a".to_owned(), "d/ e/ e/a=1".to_owned()));
}

/// Returns each path of a bucket, with its mode if it has one.
fn modes(test: &Bucket) -> String {
    let shown = test.contents().into_iter().skip(1).map(|(path, seen)| {
        let mode = seen.metadata.metadata.attributes.and_then(|it| it.mode.checked_sub(1));
        mode.map_or_else(|| path.clone(), |mode| format!("{path}={mode:o}"))
    });
    Vec::from_iter(shown).join(" ")
}

#[test]
fn what_was_closed_anywhere_on_its_path_is_private() {
    let all = || om::RestorePath { to: "all".into(), ..path("") };
    for (steps, restored, expected) in [
        ("chmod / 755", all(), "all/ all/d/ all/d/f"),
        ("chmod / 755, chmod d 700", path("d/f"), "d/=700 d/f=600"),
        ("chmod / 755, chmod d 744", path(""), "d/=700 d/f=600"),
        ("chmod / 755, chmod d/f 604", path("d/f"), "d/ d/f=600"),
        ("chmod / 750", all(), "all/=700 all/d/=700 all/d/f=600"),
        ("chmod / 700", path(""), "d/=700 d/f=600"),
        ("chmod d/f 644", path(""), "d/=700 d/f=600"),
    ] {
        let mut test = two_buckets(TREE, &format!("put d/f 1, {steps}"));
        let status = test.steps("chmod / 755").restore(&across([restored]));
        assert_eq!((status.state(), modes(&test)), (RestoreState::Done, expected.to_owned()), "{steps}");
    }
    // Between buckets that are not shared, the grants of the target apply.
    let mut test = two_buckets(TREE, "put d/f 1");
    test.restore(&across([]));
    assert_eq!(modes(&test), "d/ d/f");
}

#[test]
fn a_second_restore_closes_what_was_closed_since() {
    let mut test = two_buckets(TREE, "chmod / 755, write d/f 1, put f 1, put open 1");
    test.steps("chmod / 755").restore(&across([]));
    test.switch(at()).steps("chmod d 700, chmod f 600, drop s, snap s").switch(second());
    let request = across([om::RestorePath { overwrite: true, ..path("") }]);
    assert_eq!(test.restore(&request).done.unwrap().replaced, 2);
    assert_eq!(modes(&test), "d/ d/f=600 f=600 open");
    assert_eq!(test.plan(&request).unwrap().changes, []);
}

#[test]
fn nothing_private_enters_a_bucket_that_does_not_enforce_modes() {
    let mut test = two_buckets(TREE, "put d/f 1, put f 1, put open 1, chmod d 700, chmod f 600");
    test.update(BucketChange { posix_permissions: Some(false), ..BucketChange::default() });
    let status = test.restore(&across([]));
    assert_eq!((status.state(), skipped(&status)), (RestoreState::Incomplete, "d/ f".to_owned()));
    assert_eq!(test.listing(), "open=1");
}
