//! Tests the attributes and the paths that the restore model does not reach.

use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Batch, Store};
use ozone_proto::om::v1::{self as om, RestoreState};

use super::change::lock_of;
use super::test_support::{Bucket, at, decode, from, path};
use crate::core::command::*;
use crate::core::directories::path::child_row_name;
use crate::core::test_support::name;
use crate::tables::key::{self, Content, KeyRow, LockRow, MetaRow, Metadata, Pair};
use crate::tables::{encode, inode};

fn files(steps: &str) -> Bucket {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    bucket.steps(steps);
    bucket
}

fn skipped(status: &om::RestoreStatus) -> Vec<String> {
    status.skipped_changes.iter().map(|it| format!("{}: {}", decode(&it.path), it.cause)).collect()
}

/// Checks that a restore brings back every detail of what `before` has made, after the steps `after`.
fn check(before: &str, after: &str) -> om::RestoreCounts {
    let mut bucket = files(before);
    let details = bucket.details();
    let status = bucket.steps("snap s").steps(after).restore(&from("s", []));
    assert_eq!((status.state(), skipped(&status)), (RestoreState::Done, Vec::new()));
    assert!(bucket.details() == details, "{before}; {after}");
    status.done.unwrap()
}

/// Changes a file in the bucket's root as no request can.
fn edit(bucket: &Bucket, part: &str, change: impl FnOnce(KeyRow) -> KeyRow) {
    let name = child_row_name(DirectoryId::ROOT, part.as_bytes(), false);
    let mut batch = Batch::new();
    batch.put(key::TABLE, key::key(BucketId(bucket.row().id), &name), encode(&change(bucket.find(part).unwrap())));
    bucket.fixture.store.write(&batch).unwrap();
}

#[test]
fn the_properties_of_a_directory_return_with_its_other_changes() {
    let before = "put d/e/f 1, quota d 1000, allow d/e 7";
    let updated = |updated| om::RestoreCounts { updated, ..Default::default() };
    assert_eq!(check(before, "quota d 0, quota d/e 5000, chmod d 700"), updated(2));
    assert_eq!(check(before, "rm d").total(), 3);
    assert_eq!(check(before, "rm d, mkdir d/e").updated, 2);
    assert_eq!(check(before, "mv d x, quota x 0").updated, 1);
    assert_eq!(check(before, "put d/g 1, rm d/g, touch d/e 5"), updated(1), "`touch` also sets the access time");
}

#[test]
fn a_directory_with_snapshots_keeps_them_and_is_reported() {
    let mut bucket = files("put d/f 1, snap s, allow d 7, snap d/later");
    let status = bucket.restore(&from("s", []));
    let cause = "its permission to have snapshots was not restored: directory `d/` has snapshots; delete them first";
    assert_eq!((status.state(), skipped(&status)), (RestoreState::Incomplete, vec![format!("d/: {cause}")]));
    let properties = bucket.details()["d/"].metadata.metadata.properties.clone().unwrap();
    assert_eq!((properties.quota_names, properties.is_snapshottable), (0, true));
}

#[test]
fn a_quota_that_is_set_during_the_restore_stays() {
    let mut bucket = files("mkdir d, quota d 1000, snap s, quota d 2000");
    let id = bucket.start(&from("s", [])).unwrap();
    assert_eq!(skipped(&bucket.steps("quota d 3000").finish(id)), ["d/: it was changed after the restore began"]);
    assert_eq!(bucket.details()["d/"].metadata.metadata.properties.as_ref().unwrap().quota_bytes, 3000);
}

#[test]
fn properties_that_were_not_recorded_stay_as_they_are() {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    bucket.fixture.layout = 4;
    bucket.steps("put d/f 1, quota d 1000, snap s, quota d 2000, rm d/f").fixture.layout = 5;
    assert_eq!(bucket.restore(&from("s", [])).state(), RestoreState::Done);
    assert_eq!(bucket.details()["d/"].metadata.metadata.properties.as_ref().unwrap().quota_bytes, 2000);
}

#[test]
fn a_restore_says_if_its_snapshot_may_lack_quotas() {
    let (tree, flat) = (Layout::FileSystemOptimized, Layout::ObjectStore);
    for (layout, is_finalized) in [(tree, false), (tree, true), (flat, true)] {
        let mut bucket = Bucket::new(1, layout);
        bucket.fixture.layout = 4;
        bucket.steps("put d/f 1, snap old").fixture.layout = if is_finalized { 5 } else { 4 };
        bucket.steps("snap new");
        let copy = om::RestorePath { to: "copy/".into(), ..path("d/") };
        let cases = [
            (from("old", []), true),
            (from("old", [path("d/")]), true),
            (from("old", [path("d/f")]), false),
            (from("old", [copy]), false),
            (from("new", []), !is_finalized),
        ];
        for (request, lacks) in cases {
            let sources = [bucket.plan(&request).unwrap().source, bucket.restore(&request).source];
            let lacks = lacks && layout == tree;
            assert_eq!(sources.map(|it| it.unwrap().may_lack_quotas), [lacks; 2], "{request:?}");
        }
    }
}

#[test]
fn a_directory_that_keeps_new_entries_keeps_its_time() {
    let mut bucket = files("put d/f 1, mkdir e, put e/f 1");
    let then = bucket.details();
    bucket.steps("snap s, put d/new 1, rm e/f").restore(&from("s", [om::RestorePath { keep_new: true, ..path("") }]));
    let now = bucket.details();
    assert!(now["d/"].metadata.metadata.entries_changed_ms > then["d/"].metadata.metadata.entries_changed_ms);
    assert_eq!(now["e/"], then["e/"]);
}

#[test]
fn a_replication_returns_unless_the_bucket_has_changed_it() {
    let mut bucket = files("write asked 1, write converted 1, write aged 1, snap s");
    bucket.steps("storage asked 1, touch converted 5, touch aged 5");
    let class = vec![Pair { name: ozone_proto::lifecycle::STORAGE_CLASS_HEADER.into(), value: "GLACIER".into() }];
    let aged = MetaRow { headers: class, replication_chosen: 9, ..MetaRow::default() };
    edit(&bucket, "asked", |row| KeyRow {
        content: Content { replication: row.content.target_replication, target_replication: 0, ..row.content },
        ..row
    });
    let replication = bucket.find("asked").unwrap().content.replication;
    edit(&bucket, "converted", |row| KeyRow { content: Content { replication, ..row.content }, ..row });
    edit(&bucket, "aged", |row| KeyRow {
        content: Content { replication, ..row.content },
        metadata: Metadata { meta: Some(aged.clone()), ..row.metadata },
        ..row
    });
    let id = bucket.start(&from("s", [])).unwrap();
    assert_eq!(bucket.finish(id).done.unwrap().updated, 3);
    let targets = ["asked", "converted", "aged"].map(|path| bucket.find(path).unwrap().target());
    assert_eq!(targets, [Some(ozone_common::replication::Replication::THREE), None, None]);
    assert_eq!(bucket.find("aged").unwrap().metadata.meta, Some(aged));
}

#[test]
fn a_checksum_that_only_one_side_stores_is_neither_a_difference_nor_lost() {
    let store = |checksum| |row: KeyRow| KeyRow { content: Content { checksum, ..row.content }, ..row };
    let stored = || Some(crate::core::keys::checksum::row_of(0));
    let mut bucket = files("write changed 1, write same 1, chmod same 640, snap s");
    bucket.steps("chmod changed 600, chmod same 600, chmod same 640");
    // Encryption in the background does this.
    edit(&bucket, "changed", store(stored()));
    edit(&bucket, "same", store(stored()));
    assert_eq!(bucket.restore(&from("s", [])).done, Some(om::RestoreCounts { updated: 1, ..Default::default() }));
    assert_eq!(["changed", "same"].map(|path| bucket.find(path).unwrap().content.checksum), [stored(), stored()]);

    bucket.steps("snap t, chmod same 600, chmod same 640");
    edit(&bucket, "same", store(None));
    assert_eq!(bucket.plan(&from("t", [])).unwrap().changes, []);
}

#[test]
fn a_lock_returns_but_is_never_weakened_or_copied() {
    let mut bucket = Bucket::new(1, Layout::ObjectStore);
    bucket.update(BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() });
    bucket.update(BucketChange { lock: Some(BucketLockRow::default()), ..BucketChange::default() });
    let until_ms = bucket.steps("put deleted 1, put released 1, put later 1").fixture.now_ms + 1_000_000_000;
    let lock = |bucket: &mut Bucket, key: &str, retention, held| {
        let change = MetaChange::Lock(LockChange { retention, legal_hold: Some(held), bypass: false });
        let set = SetMeta { address: at(), key: name(key.as_bytes()), version: None, if_generation: 0, change };
        bucket.run(Command::SetMeta(set)).unwrap();
    };
    lock(&mut bucket, "deleted", Some((1, until_ms)), true);
    lock(&mut bucket, "released", None, true);
    bucket.steps("snap s, del deleted");
    lock(&mut bucket, "released", None, false);
    lock(&mut bucket, "later", None, true);

    assert_eq!(bucket.restore(&from("s", [])).done.unwrap().total(), 2);
    let held = LockRow { legal_hold: Some(true), ..LockRow::default() };
    let locks = ["deleted", "released", "later"].map(|key| lock_of(&bucket.find(key).unwrap()));
    assert_eq!(locks, [LockRow { mode: 1, until_ms, ..held }, held, held].map(Some));
    assert_eq!(bucket.plan(&from("s", [])).unwrap().changes, []);
    bucket.restore(&from("s", [om::RestorePath { to: "copy".into(), ..path("deleted") }]));
    assert_eq!(lock_of(&bucket.find("copy").unwrap()), None);
}

/// Returns steps that put the directory `top` below `count` times `parents`, which ends in a slash.
fn bury(top: &str, parents: &str, count: usize) -> String {
    format!("mkdir next/{parents}, mv {top} next/{parents}{top}, mv next {top},").repeat(count)
}

#[test]
fn paths_that_renames_have_lengthened_return() {
    let before = format!("mkdir d/e, put d/e/f 1, write d/~ 1, mkdir d/empty, {}", bury("d", "*/*/*/", 10));
    let inner = format!("{}d", "d/*/*/*/".repeat(10));
    assert_eq!(check(&before, "rm d").created, 45);
    assert_eq!(check(&before, &format!("mv {inner}/e e, mv {inner}/~ ~")).renamed, 2);
    assert_eq!(check(&before, &format!("rm {inner}/e/f, chmod {inner} 700")).total(), 2);
}

#[test]
fn a_path_that_no_request_can_name_is_reported() {
    let before = format!("mkdir d, {} snap s, rm d", bury("d", "*/*/*/", 11));
    let mut bucket = files(&before);
    let id = bucket.start(&from("s", [])).unwrap();
    let status = bucket.finish(id);
    assert_eq!(skipped(&status), [format!("{}d/*/*/: its path exceeds 8000 bytes", "d/*/*/*/".repeat(10))]);
}

#[test]
fn a_deep_tree_returns() {
    let parents = "a/".repeat(300);
    let mut bucket = files(&format!("put d/f 1, {} snap s", bury("d", &parents, 2)));
    let inner = format!("d/{parents}d/{parents}d");
    assert_eq!(bucket.steps(&format!("rm {inner}")).restore(&from("s", [])).done.unwrap().created, 2);
    assert!(bucket.find(&format!("{inner}/f")).is_some());
}

#[test]
fn an_entry_from_before_the_reservation_of_its_name_returns() {
    let mut bucket = files("put d/old 1");
    let (id, row) = (BucketId(bucket.row().id), bucket.find("d/old").unwrap());
    let directory = DirectoryId(bucket.find("d/").unwrap().identity.directory);
    let [old, new] = [&b"old"[..], b".snapshot"].map(|part| key::key(id, &child_row_name(directory, part, false)));
    let mut batch = Batch::new();
    batch.delete(key::TABLE, old);
    batch.put(key::TABLE, new.clone(), encode(&row));
    batch.put(inode::TABLE, row.inode().to_be_bytes().to_vec(), new);
    bucket.fixture.store.write(&batch).unwrap();
    assert_eq!(bucket.steps("snap s, rm d").restore(&from("s", [])).state(), RestoreState::Done);
    assert_eq!(bucket.listing(), "d/ d/.snapshot=1");
}
