//! Tests that the trash, snapshots, links and `/tmp` give no access that a file's own name does not.

use std::sync::atomic::Ordering;

use ozone_common::ErrorCode;
use ozone_proto::om::v1::{self as om, om_request::Op};
use serde_json::json;

use super::policy_test::{Lake, acl_object, at, bytes, get, lake, put, put_with, rename, statement};
use crate::tables::{LAYOUT, LAYOUT_FLOOR};

fn mkdir(path: &str, mode: u32) -> Op {
    let attributes = Some(om::Attributes { mode: Some(mode), ..Default::default() });
    Op::CreateDirectory(om::CreateDirectory { bucket: lake(), path: bytes(path), attributes, ..Default::default() })
}

fn rename_in(bucket: &str, from: &str, to: &str) -> Op {
    Op::RenameKey(om::RenameKey { bucket: at("s3v", bucket), from: bytes(from), to: bytes(to), ..Default::default() })
}

fn snapshot(name: &str) -> Op {
    Op::CreateSnapshot(om::CreateSnapshot { bucket: lake(), name: name.into() })
}

#[tokio::test]
async fn a_file_in_any_trash_is_as_readable_as_before() {
    let allow = |resource| statement("Allow", "GetObject*", resource);
    let policies = [
        vec![allow("lake/*"), statement("Deny", "GetObject", "lake/data/secret/*")],
        vec![json!({"Effect": "Allow", "Action": "s3:GetObject*", "NotResource": "arn:aws:s3:::lake/data/secret/*"})],
        vec![allow("lake/data/b"), allow("lake/.Trash/*"), allow("lake/user/*")],
    ];
    let trashes = [".Trash/alice/Current/", "user/alice/.Trash/Current/"];
    for (trash, layout) in trashes.into_iter().flat_map(|trash| [(trash, LAYOUT_FLOOR), (trash, LAYOUT)]) {
        for name in ["", "s3v/lake/", "team/link/", "tmp/", ".reserved/volumes/s3v/lake/", ".reserved/raw/"] {
            let lake = Lake::new(true).await;
            lake.0.om.shared.log.layout.store(layout, Ordering::SeqCst);
            let data = format!("{trash}{name}data");
            lake.expect("alice", [(put(&format!("{trash}{name}")), true), (rename("data", &data), true)]).await;
            for (index, policy) in policies.iter().enumerate() {
                // Without a record, another name may be a directory's, so the `Allow` for one file grants nothing below it.
                let is_readable = layout == LAYOUT || index != 2 || !["team/link/", "tmp/"].contains(&name);
                lake.bucket_policy(policy.clone()).await;
                lake.expect(
                    "bob",
                    [(get(&format!("{data}/b")), is_readable), (get(&format!("{data}/secret/pay")), false)],
                )
                .await;
            }
        }
    }
}

#[tokio::test]
async fn a_move_to_the_trash_keeps_files_protected() {
    let lake = Lake::new(true).await;
    lake.enforce_modes(Some(0o777)).await;
    let directories = ["shared", ".Trash", ".Trash/carol", ".Trash/carol/Current", "user/bob/.Trash"];
    lake.expect("bob", directories.map(|path| (mkdir(path, 0o777), true))).await;
    lake.expect("carol", [(mkdir("shared/own", 0o700), true), (put("shared/own/file"), true)]).await;
    lake.expect("carol", [(rename("shared/own/file", ".Trash/carol/Current/file"), false)]).await;
    // Bob may move the tree, but not have it deleted.
    lake.expect("bob", [(rename("shared", "user/bob/.Trash/old"), false), (rename("shared", "moved"), true)]).await;

    lake.run("root", put(".Trash/root/Current/.reserved/.inodes/")).await.unwrap();
    let by_inode = lake.run("root", rename("data", ".Trash/root/Current/.reserved/.inodes/7")).await;
    assert_eq!(by_inode.unwrap_err().code, ErrorCode::InvalidPath);
}

#[tokio::test]
async fn a_diff_is_a_listing_of_its_directory() {
    let lake = Lake::new(true).await;
    lake.run("alice", snapshot("s")).await.unwrap();
    let diff = |from: &str| {
        Op::DiffSnapshots(om::DiffSnapshots { bucket: self::lake(), from: from.into(), ..Default::default() })
    };
    lake.grant("user:bob:r", &[""]).await;
    lake.expect("bob", [(diff("s"), false)]).await;
    lake.grant("user:bob:l", &[""]).await;
    let mut deny = statement("Deny", "ListBucket", "lake");
    deny["Condition"] = json!({"StringLike": {"s3:prefix": "data/*"}});
    lake.bucket_policy(vec![deny]).await;
    lake.expect("bob", [(diff(".snapshot/s/open"), true), (diff(".snapshot/s/data"), false)]).await;
}

#[tokio::test]
async fn a_marker_replaces_a_directorys_metadata_only_with_permission_on_it() {
    let lake = Lake::new(true).await;
    lake.run("alice", put("inbox/")).await.unwrap();
    lake.grant("user:bob:rw", &[""]).await;
    let marker = |key, name: &str| {
        put_with(key, om::ObjectMeta { user: [(name.to_owned(), String::new())].into(), ..Default::default() })
    };
    let allowed = [put("inbox/"), mkdir("inbox", 0o755), marker("data/", "bobs")];
    lake.expect("bob", allowed.map(|op| (op, true)).into_iter().chain([(marker("inbox/", "bobs"), false)])).await;

    // A marker without metadata needs only the way to its directory, and changes nothing.
    lake.enforce_modes(Some(0o755)).await;
    lake.expect("alice", [marker("inbox/", "hers"), mkdir("closed", 0o700), put("closed/d/")].map(|op| (op, true)))
        .await;
    let before = lake.run("alice", get("inbox/")).await.unwrap();
    let cases = [("inbox/", true), ("open/", true), ("closed/", true), ("closed/d/", false), ("inbox/new/", false)];
    lake.expect("carol", cases.map(|(key, is_allowed)| (put(key), is_allowed))).await;
    lake.expect("carol", [(marker("inbox/", "carols"), false)]).await;
    lake.expect("alice", [(put("inbox/"), true), (get("open/"), true)]).await;
    assert_eq!(lake.run("alice", get("inbox/")).await.unwrap(), before);
    lake.0.check_invariants();
}

#[tokio::test]
async fn a_removal_from_a_links_acl_does_not_pretend_to_revoke() {
    let lake = Lake::new(true).await;
    lake.create(at("s3v", "link"), self::lake()).await;
    lake.grant("user:bob:r", &[""]).await;
    let object = Some(om::AclObject { bucket: "link".into(), ..acl_object("") });
    let removal = om::ChangeAcl { object, mode: om::AclMode::Remove as i32, entries: vec!["user:bob:r".into()] };
    let error = lake.run("alice", Op::ChangeAcl(removal)).await.unwrap_err();
    assert!(error.message.contains("its source `/s3v/lake`"), "{error}");
}

#[tokio::test]
async fn a_user_creates_only_her_own_tmp() {
    let lake = Lake::new(true).await;
    lake.create(at("tmp", "first"), None).await;
    lake.world_acl("tmp", "", "world::rwl").await;
    let create = |name| Op::CreateBucket(om::CreateBucket { address: at("tmp", name), ..Default::default() });
    let md5_of_alice = "6384e2b2184bcbf58eccf10ca7a6563c";
    lake.expect("bob", [(create(md5_of_alice), false), (create("tmp"), false), (create("hive"), true)]).await;
    lake.expect("alice", [(create(md5_of_alice), true)]).await;
    lake.expect("root", [(create("tmp"), true)]).await;
}

#[tokio::test]
async fn only_its_owner_chooses_the_storage_of_a_sticky_directory() {
    let lake = Lake::new(true).await;
    lake.enforce_modes(Some(0o755)).await;
    lake.expect("alice", [(mkdir("tmp", 0o1777), true), (mkdir("shared", 0o777), true)]).await;
    let encode = |path| {
        let change = Some(om::set_storage::Change::ErasureCoding("rs-10-4-1024k".into()));
        Op::SetStorage(om::SetStorage { bucket: self::lake(), path: bytes(path), change })
    };
    lake.expect("bob", [(encode("tmp"), false), (encode("shared"), true)]).await;
    lake.expect("alice", [(encode("tmp"), true)]).await;
}

#[tokio::test]
async fn a_user_restores_what_she_has_deleted_until_a_policy_denies_it() {
    let lake = Lake::new(true).await;
    let mut policy = vec![statement("Deny", "*", "lake/hr/*")];
    policy.extend(["lake/a/b/hr/notes", "lake/.Trash/*"].map(|resource| statement("Allow", "*", resource)));
    lake.create(at("s3v", "link"), self::lake()).await;
    for (name, bucket) in [("", "lake"), ("s3v/lake/", "lake"), ("s3v/link/", "link")] {
        lake.bucket_policy(policy.clone()).await;
        let directory = format!(".Trash/bob/Current/{name}a/b/hr/");
        let trashed = format!("{directory}notes17");
        let delete = [put("a/b/hr/notes"), put(&directory), rename_in(bucket, "a/b/hr/notes", &trashed), get(&trashed)];
        lake.expect("bob", delete.map(|op| (op, true))).await;
        lake.bucket_policy([&policy[..], &[statement("Deny", "*", "lake/a/b/hr/notes")]].concat()).await;
        lake.expect("bob", [(get(&trashed), false)]).await;
        lake.bucket_policy(policy.clone()).await;
        lake.expect("bob", [(rename(&trashed, "a/b/hr/notes"), true)]).await;
    }
}

#[tokio::test]
async fn a_prefix_acl_follows_a_file_that_was_deleted_through_a_link() {
    let lake = Lake::new(true).await;
    lake.create(at("s3v", "link"), self::lake()).await;
    lake.grant("user:bob:a", &[""]).await;
    lake.grant("user:bob:a[DEFAULT]", &[""]).await;
    let trashed = ".Trash/bob/Current/s3v/link/hr/x";
    let delete =
        [put("hr/x"), put(".Trash/bob/Current/s3v/link/hr/"), rename_in("link", "hr/x", trashed), get(trashed)];
    lake.expect("bob", delete.map(|op| (op, true))).await;
    lake.run("root", Op::DeleteBucket(om::DeleteBucket { address: at("s3v", "link") })).await.unwrap();
    lake.grant("user:carol:a", &["hr/"]).await;
    lake.expect("bob", [(get(trashed), false)]).await;
    lake.0.check_invariants();
}

#[tokio::test]
async fn a_policy_tests_the_present_tags_of_an_object_in_a_snapshot() {
    let set_tags = |key, value: &str| {
        let tags = [("class".to_owned(), value.to_owned())].into();
        Op::SetTags(om::SetTags { bucket: lake(), key: bytes(key), tags, ..Default::default() })
    };
    let mut deny = statement("Deny", "GetObject", "lake/*");
    deny["Condition"] = json!({"StringEquals": {"s3:ExistingObjectTag/class": "secret"}});
    let lake = Lake::new(true).await;
    lake.bucket_policy(vec![statement("Allow", "*", "lake/*"), deny.clone()]).await;
    lake.expect("alice", [snapshot("s"), set_tags("data/b", "secret")].map(|op| (op, true))).await;
    lake.expect("bob", [(get(".snapshot/s/open/a"), true), (get(".snapshot/s/data/b"), false)]).await;
    lake.expect("bob", [(put("data/b"), true), (get(".snapshot/s/data/b"), false)]).await;
    lake.attach("alice", false, &[statement("Allow", "*", "*"), deny.clone()]).await;
    lake.expect("alice", [(get(".snapshot/s/data/b"), true)]).await;
}

#[tokio::test]
async fn the_tags_of_new_content_do_not_decide_about_the_old() {
    let set_tags = |tags| Op::SetTags(om::SetTags { bucket: lake(), key: bytes("data/b"), tags, ..Default::default() });
    let mut deny = statement("Deny", "GetObject", "lake/*");
    deny["Condition"] = json!({"StringEquals": {"s3:ExistingObjectTag/class": "secret"}});
    let lake = Lake::new(true).await;
    lake.bucket_policy(vec![statement("Allow", "*", "lake/*"), deny.clone()]).await;
    let secret = [("class".to_owned(), "secret".to_owned())].into();
    lake.expect("alice", [set_tags(secret), snapshot("s"), set_tags([].into())].map(|op| (op, true))).await;
    let (bucket, mode) = (self::lake(), om::OpenMode::Append.into());
    let open = om::OpenFile { bucket, path: bytes("data/b"), holder: "h".into(), mode, ..Default::default() };
    let Ok(om::om_response::Op::FileOpened(opened)) = lake.run("alice", Op::OpenFile(open)).await else { panic!() };
    let (bucket, lease) = (self::lake(), opened.info.unwrap().lease);
    let truncate = om::SyncFile { bucket, lease, anew: true, close: true, ..Default::default() };
    lake.run("alice", Op::SyncFile(truncate)).await.unwrap();
    lake.expect("bob", [(get("data/b"), true), (get(".snapshot/s/data/b"), false)]).await;
}

#[tokio::test]
async fn a_snapshot_needs_the_permissions_for_versions() {
    let allow = |action: &str| statement("Allow", action, if action.starts_with("List") { "lake" } else { "lake/*" });
    let list = Op::ListKeys(om::ListKeys { bucket: lake(), prefix: bytes(".snapshot/s/"), ..Default::default() });
    let diff = Op::DiffSnapshots(om::DiffSnapshots { bucket: lake(), from: "s".into(), ..Default::default() });
    let read = get(".snapshot/s/pay");
    for (policy, op, expected) in [
        (vec![allow("GetObject")], &read, false),
        (vec![allow("GetObject"), allow("GetObjectVersion")], &read, true),
        (vec![allow("Get*"), statement("Deny", "GetObjectVersion", "lake/pay")], &read, false),
        (vec![allow("ListBucket")], &list, false),
        (vec![allow("ListBucket"), allow("ListBucketVersions")], &list, true),
        (vec![allow("ListBucket")], &diff, false),
        (vec![allow("ListBucket"), allow("ListBucketVersions")], &diff, true),
    ] {
        for lake in [Lake::of_objects(Some(om::BucketLock::default())).await, Lake::new(true).await] {
            lake.expect("alice", [put("pay"), snapshot("s"), put("pay")].map(|op| (op, true))).await;
            lake.bucket_policy(policy.clone()).await;
            lake.expect("bob", [(op.clone(), expected)]).await;
            lake.expect("alice", [(op.clone(), true)]).await;
        }
    }
    let mut deny_one = statement("Deny", "GetObjectVersion", "lake/pay");
    deny_one["Condition"] = json!({"StringEquals": {"s3:VersionId": "7"}});
    let lake = Lake::of_objects(Some(om::BucketLock::default())).await;
    lake.expect("alice", [put("pay"), snapshot("s"), put("pay")].map(|op| (op, true))).await;
    lake.bucket_policy(vec![allow("Get*"), deny_one]).await;
    lake.expect("bob", [(read, false)]).await;
}
