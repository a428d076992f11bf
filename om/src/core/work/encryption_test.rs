//! Tests the encryption of the objects that predate their bucket's default encryption.

use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{SSE_KMS, SSE_S3, stored_length};
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{self as om, SettingKind, WorkReason};
use prost::Message;

use super::encryption::key_request;
use super::test_support::{LARGE, Test, ec, transition};
use crate::core::cluster_pair::definition::{self, Kind};
use crate::core::command::*;
use crate::core::metered_bucket::admin;
use crate::core::queries::read;
use crate::core::test_support::{name, put};
use crate::migrate::admit_definition;
use crate::tables::bucket::BucketLockRow;
use crate::tables::key::{EncryptionRow, LockRow, MetaRow};
use crate::tables::{LAYOUT, LAYOUT_FLOOR, work};

/// The key of a default that uses SSE-S3.
const CLUSTER: &str = "";

pub(super) fn set_default_as(test: &mut Test, caller: Caller, key: Option<&str>) {
    let default = |key: &str| {
        let algorithm = if key == CLUSTER { "AES256" } else { "aws:kms" }.into();
        om::DefaultEncryption { algorithm, key: key.into(), ..Default::default() }.encode_to_vec().into()
    };
    let (address, kind) = (test.address(), SettingKind::Encryption);
    test.bucket.run(Command::PutSetting { address, caller, kind, document: key.map(default) });
    test.bucket.check_invariants();
}

fn set_default(test: &mut Test, key: &str) {
    set_default_as(test, admin(), Some(key));
}

fn put_inline(test: &mut Test, key: &str) {
    test.bucket.run(Command::CommitKey(put(test.address(), key.as_bytes(), "o", "text")));
}

/// Returns the key of each object: the current keys, and then the newest versions. `None` stands for plaintext.
fn keys(test: &Test) -> Vec<Option<String>> {
    let key = |encryption: &EncryptionRow| {
        assert_eq!(encryption.kind, if encryption.key == CLUSTER { SSE_S3 } else { SSE_KMS });
        encryption.key.clone()
    };
    test.objects().iter().map(|object| object.row.encryption().map(key)).collect()
}

fn some(key: &str) -> Option<String> {
    Some(key.to_owned())
}

/// Returns what clients see of each object, apart from its encryption.
pub(super) fn visible(test: &Test) -> Vec<om::KeyInfo> {
    let without_encryption = |(_, mut info, _): (_, om::KeyInfo, _)| {
        info.meta.iter_mut().for_each(|meta| meta.encryption = None);
        info.parts.iter_mut().for_each(|part| (part.salt, part.overhead) = Default::default());
        info
    };
    test.contents().into_iter().map(without_encryption).collect()
}

fn leased(test: &mut Test) -> om::WorkItem {
    test.scan();
    test.lease(1).0.remove(0)
}

#[test]
fn every_kind_of_object_is_encrypted_and_otherwise_stays_the_same() {
    for layout in [Layout::ObjectStore, Layout::FileSystemOptimized] {
        let mut test = Test::new(layout);
        let is_versioned = layout == Layout::ObjectStore;
        if is_versioned {
            test.bucket.set_versioning(Versioning::Enabled);
        }
        for _ in 0..2 {
            test.put("d/blocks", Replication::THREE);
            test.bucket.put("empty");
            put_inline(&mut test, "inline");
            let upload = test.bucket.initiate("parts", false);
            for (part, length) in [(1, 5 << 20), (3, 6 << 20), (4, 0)] {
                test.bucket.upload_part(&upload, part, length);
            }
            test.bucket.complete(&upload, [1, 3, 4]).unwrap();
        }
        test.bucket.snapshot("before");
        let (before, count) = (visible(&test), if is_versioned { 8 } else { 4 });

        set_default(&mut test, "payroll");
        test.scan();
        assert_eq!([test.keys(|all| all.unencrypted), test.keys(|all| all.left)], [count as u64; 2]);
        assert_eq!(test.drain(), count);
        assert_eq!((keys(&test), visible(&test)), (vec![some("payroll"); count], before));
        assert_eq!([test.keys(|all| all.unencrypted), test.keys(|all| all.left)], [0; 2]);
        assert_eq!(test.bucket.count(work::TABLE), 0);

        let whole = om::LookupKey { want_data: true, ..Default::default() };
        let segments = test.bucket.lookup("parts", &whole).segments;
        let lengths: Vec<_> = segments.iter().map(|segment| (segment.length, segment.salt.is_empty())).collect();
        assert_eq!(lengths, [(5 << 20, false), (6 << 20, false), (0, true)]);
        assert_eq!(test.bucket.lookup(".snapshot/before/inline", &whole).inline.unwrap(), "text");
        let diff = om::DiffSnapshots { from: "before".into(), ..Default::default() };
        assert_eq!(test.bucket.diff(&admin(), &diff).unwrap().entries, []);
        test.bucket.delete_snapshot("before");
        test.bucket.reclaim();
        test.bucket.check_invariants();
    }
}

#[test]
fn an_open_file_and_a_noncurrent_version_in_a_snapshot_wait() {
    let mut test = Test::new(Layout::ObjectStore);
    test.bucket.set_versioning(Versioning::Enabled);
    put_inline(&mut test, "k");
    test.bucket.snapshot("s");
    put_inline(&mut test, "k");
    set_default(&mut test, CLUSTER);
    test.drain();
    assert_eq!((keys(&test), test.keys(|all| all.skipped)), (vec![some(CLUSTER), None], 1));
    test.bucket.delete_snapshot("s");
    test.bucket.reclaim();
    test.drain();
    assert_eq!(keys(&test), [some(CLUSTER), some(CLUSTER)]);

    let mut test = Test::new(Layout::FileSystemOptimized);
    let lease = test.bucket.open("log", OpenMode::Overwrite);
    test.bucket.sync(lease, 0, 100, 0);
    set_default(&mut test, CLUSTER);
    assert_eq!(test.drain(), 0);
    assert_eq!(test.work().problems[0].cause.as_ref().unwrap().code, ErrorCode::LeaseHeld as u32);
}

#[test]
fn a_worker_of_the_last_release_neither_gets_nor_commits_an_encryption() {
    let mut test = Test::new(Layout::ObjectStore);
    test.put("k", Replication::THREE);
    test.convert(Some(ec()), false);
    set_default(&mut test, CLUSTER);
    test.can_encrypt = false;
    assert_eq!((test.drain(), keys(&test), test.keys(|all| all.left)), (1, vec![None], 1));

    test.can_encrypt = true;
    let item = leased(&mut test);
    let plain = test.copy(&om::WorkItem { reason: WorkReason::Fallback as i32, ..item }).unwrap();
    assert_eq!(test.commit(plain), Err(ErrorCode::KeyChanged));
    assert_eq!((test.drain(), keys(&test), test.storage()[0].1), (1, vec![some(CLUSTER)], ec()));
}

#[test]
fn a_copy_is_refused_if_the_default_has_changed_or_its_segments_are_wrong() {
    let mut test = Test::new(Layout::ObjectStore);
    test.put("k", Replication::THREE);
    set_default(&mut test, "first");
    let item = leased(&mut test);
    let copy = test.copy(&item).unwrap();

    let mut shorter = copy.clone();
    shorter.encryption.as_mut().unwrap().segments[0].length -= 1;
    (shorter.blocks, shorter.grants) = test.data(Replication::THREE, stored_length(LARGE - 1));
    assert_eq!(test.commit(shorter), Err(ErrorCode::InvalidArgument));
    for key in [Some("second"), Some(CLUSTER), None] {
        set_default_as(&mut test, admin(), key);
        assert_eq!(test.commit(copy.clone()), Err(ErrorCode::KeyChanged), "{key:?}");
    }
    assert_eq!((test.drain(), keys(&test), test.keys(|all| all.left)), (0, vec![None], 0));
}

#[test]
fn a_locked_version_gets_the_clusters_key() {
    let mut test = Test::new(Layout::ObjectStore);
    let (versioning, lock) = (Some(Versioning::Enabled), Some(BucketLockRow::default()));
    let change = BucketChange { versioning, lock, ..BucketChange::default() };
    test.bucket.run(Command::UpdateBucket { address: test.address(), caller: admin(), change });
    let meta =
        Some(MetaRow { lock: Some(LockRow { legal_hold: Some(true), ..LockRow::default() }), ..MetaRow::default() });
    test.try_put("held", Replication::THREE, LARGE, ObjectMetadata { meta, ..ObjectMetadata::default() }).unwrap();
    test.put("other", Replication::THREE);
    let before = visible(&test);
    set_default(&mut test, "payroll");
    test.drain();
    assert_eq!((keys(&test), visible(&test)), (vec![some(CLUSTER), some("payroll")], before));
}

#[test]
fn a_task_that_waits_neither_delays_the_encryption_nor_is_lost() {
    let mut test = Test::new(Layout::ObjectStore);
    test.set_rules(vec![Rule { transitions: vec![transition(1, "GLACIER")], ..Rule::default() }]);
    test.put("k", Replication::THREE);
    test.bucket.snapshot("s");
    test.pass_days(3);
    assert_eq!((test.drain(), test.keys(|all| all.skipped)), (0, 1));
    set_default(&mut test, CLUSTER);
    assert_eq!((test.drain(), keys(&test)), (2, vec![some(CLUSTER)]));
    assert_eq!(test.storage()[0].0, "GLACIER");
}

#[test]
fn a_reader_of_the_plaintext_is_not_given_the_ciphertext() {
    let mut test = Test::new(Layout::ObjectStore);
    test.put("k", Replication::THREE);
    set_default(&mut test, CLUSTER);
    test.drain();
    for (reads_ciphertext, expected) in [(false, Err(ErrorCode::KeyChanged)), (true, Ok(()))] {
        let request = om::LookupKey { want_data: true, only_range: true, is_stored_range: true, ..Default::default() };
        let found = test.bucket.read(|view, address| {
            let found = read::find_key(view, address, &name(b"k"), read::KeySelector::default())?;
            read::describe_range(view, &name(b"k"), &found, &om::LookupKey { reads_ciphertext, ..request }, 9)
        });
        assert_eq!(found.map(drop).map_err(|error| Error::from(error).code), expected);
    }
}

#[test]
fn a_full_quota_does_not_stop_the_encryption() {
    const HUGE: u64 = 200 << 20;
    for has_snapshot in [false, true] {
        let mut test = Test::new(Layout::FileSystemOptimized);
        for key in ["d/a", "d/b"] {
            test.try_put(key, Replication::THREE, HUGE, ObjectMetadata::default()).unwrap();
        }
        let (address, quota_bytes) = (test.address(), Some(6 * HUGE));
        let change = BucketChange { quota_bytes, ..BucketChange::default() };
        test.bucket.run(Command::UpdateBucket { address: address.clone(), caller: admin(), change });
        let path = name(b"d");
        let update = UpdateDirectory { address, path, quota_bytes, quota_names: None, snapshottable: None };
        test.bucket.run(Command::UpdateDirectory(update));
        if has_snapshot {
            test.bucket.snapshot("s");
        }
        let is_full = |test: &mut Test| {
            test.try_put("more", Replication::THREE, LARGE, ObjectMetadata::default()) == Err(ErrorCode::QuotaExceeded)
        };
        assert!(is_full(&mut test));
        set_default(&mut test, CLUSTER);
        assert_eq!((test.drain(), keys(&test)), (2, vec![some(CLUSTER); 2]));
        set_default_as(&mut test, admin(), None);
        assert!(is_full(&mut test));
    }
}

#[test]
fn a_paired_cluster_gets_no_author_that_it_would_drop() {
    for (key, is_for_last_release) in [(CLUSTER, true), ("payroll", false)] {
        let mut test = Test::new(Layout::ObjectStore);
        set_default(&mut test, key);
        let name = Kind::Bucket.name(&test.address().to_wire().path());
        let definition = test.bucket.read(|view, _| definition::with_needs(view, name)).unwrap();
        let admitted = [LAYOUT_FLOOR, LAYOUT].map(|layout| admit_definition(layout, &definition).is_ok());
        assert_eq!(admitted, [is_for_last_release, true]);
    }
}

#[test]
fn after_an_upgrade_a_kms_key_waits_for_an_author() {
    for key in [CLUSTER, "payroll"] {
        let mut test = Test::new(Layout::ObjectStore);
        test.bucket.fixture.layout = LAYOUT_FLOOR;
        test.put("k", Replication::THREE);
        set_default(&mut test, key);
        assert_eq!((test.drain(), test.bucket.count(work::STATES)), (0, 0));

        test.bucket.fixture.upgrade();
        if key != CLUSTER {
            assert_eq!([test.drain() as u64, test.keys(|all| all.left), test.keys(|all| all.skipped)], [0, 1, 1]);
            assert!(test.work().problems[0].cause.as_ref().unwrap().message.contains("set it again"));
            set_default_as(&mut test, Caller { user: "o".into(), ..Caller::default() }, Some(key));
            let id = leased(&mut test).id.unwrap();
            let request = test.bucket.read(|view, _| key_request(view, &id, 0)).unwrap();
            assert_eq!(request.author.map(|author| (author.user, author.is_admin)), Some(("o".into(), false)));
        }
        assert_eq!((test.drain(), keys(&test)), (1, vec![some(key)]));
    }
}
