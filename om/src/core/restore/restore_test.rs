//! Tests single properties of restores: their refusals, their cost and their records.

use ozone_common::ErrorCode;
use ozone_common::id::BucketId;
use ozone_common::time::Utc;
use ozone_proto::om::v1::{self as om, RestoreState};

use super::test_support::{Bucket, admin, at, from, path};
use crate::core::command::*;
use crate::core::test_support::name;
use crate::tables::version;

fn files(steps: &str) -> Bucket {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    bucket.steps(steps);
    bucket
}

fn versioned() -> Bucket {
    let mut bucket = Bucket::new(1, Layout::ObjectStore);
    bucket.update(BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() });
    bucket
}

fn as_of(as_of_ms: u64) -> om::StartRestore {
    om::StartRestore { as_of_ms, ..Default::default() }
}

fn to(from: &str, to: &str) -> om::RestorePath {
    om::RestorePath { to: to.to_owned().into(), ..path(from) }
}

fn skipped(status: &om::RestoreStatus) -> Vec<String> {
    status.skipped_changes.iter().map(|it| format!("{}: {}", it.path.escape_ascii(), it.cause)).collect()
}

#[test]
fn a_renamed_directory_is_moved_back_in_one_change() {
    let mut bucket = files("write d/e/f 2, put d/g 1, snap s, mv d/e x, mv d x/d");
    let inode = bucket.find("x/f").unwrap().inode();
    let status = bucket.restore(&from("s", []));
    assert_eq!(status.done, Some(om::RestoreCounts { renamed: 2, ..Default::default() }));
    assert_eq!((bucket.listing(), bucket.find("d/e/f").unwrap().inode()), ("d/ d/e/ d/e/f d/g=1".into(), inode));
}

#[test]
fn nothing_outside_the_restored_path_changes() {
    let mut bucket = files("mkdir a/b, chmod a 700, put a/b/f 1, put g 1, snap s, mv a/b out, rm a, put g 2");
    bucket.restore(&from("s", [path("a/b/f")]));
    assert_eq!(bucket.listing(), "a/ a/b/ a/b/f=1 g=2 out/ out/f=1");
    assert_eq!(bucket.find("a/").unwrap().attributes(false).unwrap().mode, Some(0o700), "it protected the file");
}

#[test]
fn new_keys_can_be_kept() {
    let mut bucket = files("put d/f 1, put d/g 1, snap s, put d/f 2, mv d/g d/h, put d/g/new 3");
    let status = bucket.restore(&from("s", [om::RestorePath { keep_new: true, ..path("d") }]));
    assert_eq!(bucket.listing(), "d/ d/f=1 d/g/ d/g/new=3 d/h=1");
    assert_eq!(skipped(&status), ["d/g: a newer entry of another type has its name, and new entries are kept"]);
}

#[test]
fn a_directory_snapshot_follows_its_directory() {
    let mut bucket = files("put d/e/f 1, put other 1, allow d 0, snap d/s, mv d moved, rm moved/e, put other 2");
    assert_eq!(bucket.start(&from("moved/s", [path("other")])), Err(ErrorCode::InvalidArgument));
    assert_eq!(bucket.restore(&from("s", [path("moved/e")])).source.unwrap().snapshot, "moved/s");
    assert_eq!(bucket.listing(), "moved/ moved/e/ moved/e/f=1 other=2");
}

#[test]
fn changes_after_the_start_stay_and_are_reported() {
    let mut bucket = files("put d/f 1, put g 1, put h 1, put i 1, snap s, rm d/f, put g 2, put h 2, open i, put n/a 2");
    let id = bucket.start(&from("s", [])).unwrap();
    bucket.steps("mkdir mine, chmod mine 777, mv d old, mv mine d, tag g x, del h, put n/b 3");
    let status = bucket.finish(id);
    assert_eq!((status.state(), bucket.listing()), (RestoreState::Incomplete, "d/ g=2 i n/ n/b=3 old/".into()));
    assert_eq!(
        skipped(&status),
        [
            "d/f: its directory was not restored, or was changed after the restore began",
            "d/: it was changed after the restore began",
            "g: it was changed after the restore began",
            "h: it was changed after the restore began",
            "i: the file is open for writing",
            "n/: it has entries that were added or skipped during the restore",
        ]
    );
}

#[test]
fn a_quota_refuses_the_restore_before_it_changes_anything() {
    let mut bucket = files("put d/a 1, put d/b 1, put z 1, snap s, rm d/a, rm d/b, put d/c 2, put z 2, allow d 2");
    let cause = "directory `d/` would use 4 names, which exceeds its quota of 2";
    let request = from("s", ["d/a", "d/b", "z"].map(path));
    assert_eq!(bucket.plan(&request).unwrap().refusal, cause);
    let status = bucket.restore(&request);
    assert_eq!((status.state(), status.error), (RestoreState::Failed, format!("nothing was restored: {cause}")));
    assert_eq!((bucket.listing().as_str(), status.undo_snapshot.as_str()), ("d/ d/c=2 z=2", ""));

    // Only the result counts, although `d/a` and `d/b` are created before `d/c` is deleted.
    bucket.update(BucketChange { quota_names: Some(4), ..BucketChange::default() });
    assert_eq!(bucket.restore(&from("s", [])).state(), RestoreState::Done);
    assert!(bucket.plan(&from("s", [to("z", "y")])).unwrap().refusal.contains("5 keys and directories"));
}

#[test]
fn a_quota_that_the_restore_replaces_does_not_refuse_it() {
    for quota in [0, 3, 9] {
        let mut bucket = files(&format!("put d/a 1, put d/b 1, allow d {quota}, snap s, rm d/a, rm d/b, allow d 1"));
        assert_eq!(bucket.plan(&from("s", [])).unwrap().refusal, "");
        assert_eq!(bucket.restore(&from("s", [])).state(), RestoreState::Done);
        assert_eq!(bucket.details()["d/"].metadata.metadata.properties.as_ref().unwrap().quota_names, quota);
    }
}

#[test]
fn an_entry_that_leaves_a_moved_directory_does_not_count_toward_its_new_parent() {
    let before = "mkdir full/d, allow full 2, put other/e/f 1, put other/g 1";
    let mut bucket = files(before);
    let listing = bucket.listing();
    bucket.steps("snap s, mkdir x, mv full/d x/d, mkdir x/d/new, mv other/e x/d/new/e, mv other/g x/d/g");
    assert_eq!(bucket.plan(&from("s", [])).unwrap().refusal, "");
    assert_eq!((bucket.restore(&from("s", [])).state(), bucket.listing()), (RestoreState::Done, listing));
}

#[test]
fn shared_blocks_need_no_space() {
    let mut bucket = files("write f 2, snap s, write f 1");
    let full = 3 * 3 * super::test_support::BLOCK_LENGTH;
    bucket.update(BucketChange { quota_bytes: Some(full), ..BucketChange::default() });
    assert_eq!(bucket.restore(&from("s", [path("f"), to("f", "copy")])).state(), RestoreState::Done);
    assert_eq!(bucket.step("put g 1").map(drop), Err(ErrorCode::QuotaExceeded));
    let contents = bucket.contents();
    assert_eq!(contents["f"], contents["copy"]);
}

#[test]
fn bad_requests_are_refused_with_their_cause() {
    let mut bucket = files("put d/f 1, put g 1");
    let early = bucket.fixture.now_ms;
    assert!(bucket.plan(&as_of(early)).unwrap_err().message.ends_with("it has neither snapshots nor versions"));
    bucket.steps("snap first, snap second, put new 1");
    for (request, cause) in [
        (as_of(early), "its oldest snapshot is `first`, from 1970-01-01T00:16:40.004Z"),
        (as_of(early + 100_000), "is in the future"),
        (as_of(0), "needs either a snapshot or a time"),
        (from("third", []), "has no snapshot `third`"),
        (from("first", [path("new")]), "snapshot `first` has no `new`"),
        (from("first", [path("d"), path("d/f")]), "the paths `d/` and `d/f` overlap"),
        (from("first", [to("d", "g")]), "`g/` already exists"),
        (from("first", [to("d", "g/d")]), "`g` is a file, not a directory"),
        (from("first", [to("d", ".snapshot/d")]), "`.snapshot` is reserved"),
        (from("first", [path("d/../g")]), "are not allowed as path components"),
        (from("first", [om::RestorePath { is_prefix: true, ..path("d") }]), "name a directory instead of a prefix"),
    ] {
        let error = bucket.plan(&request).unwrap_err();
        assert!(error.message.contains(cause), "{error}");
        assert_eq!(bucket.start(&request), Err(error.code));
    }
}

#[test]
fn a_versioned_restore_erases_nothing_and_keeps_locks() {
    let mut bucket = versioned();
    bucket.update(BucketChange { lock: Some(BucketLockRow::default()), ..BucketChange::default() });
    let then = bucket.steps("put a 1, put b 1").fixture.now_ms;
    bucket.steps("put a 2, del b, put c 2");
    let change = MetaChange::Lock(LockChange { retention: None, legal_hold: Some(true), bypass: false });
    let hold = SetMeta { address: at(), key: name(b"a"), version: None, if_generation: 0, change };
    bucket.run(Command::SetMeta(hold)).unwrap();
    let held = bucket.find("a").unwrap();
    assert_eq!(bucket.restore(&as_of(then)).state(), RestoreState::Done);
    assert_eq!((bucket.listing().as_str(), bucket.count(version::TABLE)), ("a=1 b=1", 6));
    let kept = version::get(&bucket.fixture.store, BucketId(bucket.row().id), b"a", held.identity.generation).unwrap();
    assert_eq!(kept.unwrap().into_row().metadata.meta, held.metadata.meta);
}

#[test]
fn suspended_versioning_erases_no_version_either() {
    let mut bucket = versioned();
    let then = bucket.steps("put a 1, snap s").fixture.now_ms;
    bucket.update(BucketChange { versioning: Some(Versioning::Suspended), ..BucketChange::default() });
    bucket.steps("put a 2").restore(&as_of(then));
    assert_eq!((bucket.listing().as_str(), bucket.count(version::TABLE)), ("a=1", 2));
    assert_eq!(bucket.row().versioning(), Versioning::Suspended);
}

#[test]
fn only_versions_that_were_erased_after_the_time_come_back() {
    let mut bucket = versioned();
    bucket.steps("put k good, put k wrong, put secret 1, put kept 1, snap s, erase k, erase secret");
    let then = bucket.fixture.now_ms;
    bucket.steps("erase kept").restore(&as_of(then));
    assert_eq!(bucket.listing(), "k=good kept=1");
}

#[test]
fn a_conversion_neither_erases_a_version_nor_hides_its_erasure() {
    let mut bucket = versioned();
    bucket.steps("write kept 1, write secret 1, snap s, convert kept, convert secret, erase secret");
    let (then, contents) = (bucket.fixture.now_ms, bucket.contents());
    bucket.steps("erase kept").restore(&as_of(then));
    assert_eq!(bucket.contents(), contents);
}

#[test]
fn a_later_snapshot_has_the_versions_that_were_erased() {
    for earlier in ["", "snap earlier"] {
        let mut bucket = versioned();
        let then = bucket.steps(earlier).steps("write k 1, put j older, put j good").fixture.now_ms;
        let contents = bucket.contents();
        bucket.steps("snap later, erase k, erase j, put j bad").restore(&as_of(then));
        bucket.steps("drop later").settle();
        assert_eq!(bucket.contents(), contents);
    }
}

#[test]
fn a_key_stays_deleted_at_a_time_although_its_marker_was_erased() {
    for (earlier, later) in [("", ""), ("snap s", ""), ("snap s", "put k 2"), ("", "snap t, erase k, put k 2")] {
        let mut bucket = versioned();
        let present = bucket.steps("put k 1").steps(earlier).fixture.now_ms;
        let Ok(om::om_response::Op::KeyDeleted(marker)) = bucket.step("del k") else { panic!("no marker") };
        let deleted = bucket.fixture.now_ms;
        let (version, conditions) = (VersionId::parse(&marker.version), Conditions::default());
        let erase = DeleteKey { address: at(), key: name(b"k"), version, conditions, must_exist: false, bypass: false };
        bucket.run(Command::DeleteKey(erase)).unwrap();
        let now = bucket.steps(later).fixture.now_ms;
        let changes = |time| bucket.plan(&as_of(time)).unwrap().counts.unwrap().deleted;
        assert_eq!([present, deleted, now].map(changes), [0, 1, 0], "{earlier}; {later}");
    }
}

#[test]
fn a_time_that_the_versions_do_not_cover_is_refused() {
    let refusal = |bucket: &Bucket, time| bucket.plan(&as_of(time)).unwrap_err().message;
    let mut bucket = Bucket::new(1, Layout::ObjectStore);
    let unversioned = bucket.steps("put k 1").fixture.now_ms;
    bucket.steps("put k 2").update(BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() });
    let enabled = bucket.fixture.now_ms;
    let expected = format!("it has no snapshots, and its history of versions begins at {}", Utc::from_ms(enabled));
    assert!(refusal(&bucket, unversioned).ends_with(&expected));

    // An overwrite under suspended versioning erases a version.
    bucket.update(BucketChange { versioning: Some(Versioning::Suspended), ..BucketChange::default() });
    let status = bucket.steps("put k 3").restore(&as_of(enabled));
    assert_eq!(skipped(&status), ["k: its version of that time was erased, and no snapshot has it"]);
    assert_eq!((status.state(), bucket.listing().as_str()), (RestoreState::Incomplete, "k=3"));
}

#[test]
fn a_restore_waits_only_for_one_of_other_paths() {
    let mut bucket = files("put d/f 1, put g 1, snap s, put d/f 2, put g 2");
    let first = bucket.start(&from("s", [path("d")])).unwrap();
    for busy in ["", "d/f"] {
        assert_eq!(bucket.start(&from("s", [path(busy)])), Err(ErrorCode::InvalidBucketState));
    }
    let second = bucket.start(&from("s", [path("g")])).unwrap();
    assert_eq!([first, second].map(|id| bucket.finish(id).state()), [RestoreState::Done; 2]);
    assert_eq!(bucket.listing(), "d/ d/f=1 g=1");
}

#[test]
fn a_restore_holds_its_snapshots_until_it_ends() {
    let mut bucket = files("put f 1, put g 1, snap s, put f 2, put g 2");
    let id = bucket.start(&from("s", [])).unwrap();
    let undo = bucket.status(id).undo_snapshot;
    for name in ["s", &undo] {
        assert_eq!(bucket.step(&format!("drop {name}")).map(drop), Err(ErrorCode::InvalidBucketState));
    }
    while bucket.listing() == "f=2 g=2" {
        let step = bucket.next_steps(id).remove(0);
        bucket.run(Command::Restore(step)).unwrap();
    }
    let planned = bucket.next_steps(id);
    let cancel = Command::Restore(RestoreCommand::Cancel(at(), id));
    let by_owner = CommandRequest { caller: Caller { admin: false, ..admin() }, ..cancel.clone().into() };
    assert_eq!(bucket.fixture.run(by_owner).map(drop), Err(ErrorCode::PermissionDenied));
    bucket.run(cancel).unwrap();
    planned.into_iter().for_each(|step| drop(bucket.run(Command::Restore(step)).unwrap()));
    assert_eq!((bucket.status(id).state(), bucket.listing().as_str()), (RestoreState::Cancelled, "f=1 g=2"));

    // A clock that has jumped does not end the time in which the restore can be undone.
    let expire = Command::Restore(RestoreCommand::Expire(BucketId(bucket.row().id), id));
    let expires_ms = bucket.status(id).expires_ms;
    (bucket.fixture.now_ms, bucket.fixture.expiry_ms) = (2 * expires_ms, expires_ms - 1);
    bucket.run(expire.clone()).unwrap();
    assert_eq!(bucket.status(id).undo_snapshot, undo);
    bucket.fixture.expiry_ms = expires_ms;
    bucket.run(expire).unwrap();
    assert_eq!(bucket.step(&format!("drop {undo}")).map(drop), Err(ErrorCode::SnapshotNotFound));
    bucket.steps("drop s").settle();
}

#[test]
fn the_number_of_records_is_limited_for_each_user() {
    let mut bucket = files("put f 1, snap s");
    let ids = Vec::from_iter((0..40).map(|_| bucket.steps("put f 2").restore(&from("s", [])).id));
    assert_eq!(bucket.start(&from("s", [])), Err(ErrorCode::TooManySnapshots));
    let request = Box::new(super::request::Request::new(at(), None, from("s", [])).unwrap());
    let caller = Caller { user: "bob".into(), ..admin() };
    bucket.fixture.run(CommandRequest { caller, ..Command::Restore(RestoreCommand::Start(request)).into() }).unwrap();
    bucket.fixture.apply(0);
    assert_eq!(bucket.finish(bucket.fixture.sequence).user, "bob");
    let undo = bucket.status(ids[7]).undo_snapshot;
    assert_eq!(bucket.steps(&format!("drop {undo}")).restore(&from("s", [])).state(), RestoreState::Done);
}

#[test]
fn too_many_skipped_changes_end_the_restore() {
    let each = |step: &str| String::from_iter((0..201).map(|number| step.replace('N', &number.to_string())));
    let mut bucket = files(&(each("put fN 1,") + "snap s," + &each("del fN,")));
    let id = bucket.start(&from("s", [])).unwrap();
    let status = bucket.steps(&each("put fN 2,")).finish(id);
    assert_eq!((status.state(), status.skipped), (RestoreState::Failed, 200));
    assert!(status.error.starts_with("more than 200 changes were skipped"), "{}", status.error);
}

#[test]
fn the_cost_follows_the_difference() {
    for layout in [Layout::FileSystemOptimized, Layout::ObjectStore] {
        let [small, large] = [30, 600].map(|keys| {
            let mut bucket = Bucket::new(1, layout);
            (0..keys).for_each(|number| _ = bucket.steps(&format!("put d{}/f{number} 1", number % 3)));
            bucket.steps("snap s, put d0/f0 2, del d1/f1, put d2/new 2, mv d0/f3 d1/f3");
            let id = bucket.start(&from("s", [])).unwrap();
            let first = bucket.fixture.sequence;
            assert_eq!(bucket.finish(id).done.unwrap().total(), 4);
            // A page has a fixed number of stages, and ends with a command.
            bucket.fixture.sequence - first
        });
        assert_eq!(small, large);
    }
}

#[test]
fn a_step_that_ends_the_last_conversion_leaves_no_stale_directory() {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    bucket.steps("put other 1, snap s, write d/a 1, storage d/a 1, put d/b 1");
    assert!(bucket.row().has_work);
    let before = bucket.details();
    let id = bucket.restore(&from("s", [])).id;
    assert!(!bucket.row().has_work);
    bucket.restore(&om::StartRestore { undo: id, ..Default::default() });
    assert_eq!(bucket.details(), before);
}
