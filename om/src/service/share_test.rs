//! Tests of shares: who may make them, and that they give nothing beyond their path.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use ozone_common::ErrorCode;
use ozone_iam::{Share, with_shares};
use ozone_proto::om::v1::{self as om, SettingKind, om_request::Op, om_response::Op as Reply};

use super::fuzz_test::samples;
use super::policy_test::{Lake, at, bytes, get, lake, list, put, remove, rename, setting, statement};
use super::service_test::address;
use crate::prepare::operations::classify;
use crate::tables::LAYOUT_FLOOR;

fn change(bucket: Option<om::BucketAddress>, name: &str, path: &str, permissions: &str, revoke: bool) -> Op {
    let (read, write) = (permissions.contains('r'), permissions.contains('w'));
    let share = Some(om::Share { name: name.into(), group: false, path: path.into(), read, write });
    Op::ChangeShare(om::ChangeShare { bucket, share, revoke })
}

fn grant(name: &str, path: &str, permissions: &str) -> Op {
    change(lake(), name, path, permissions, false)
}

fn chmod(path: &str, mode: u32) -> Op {
    Op::SetAttributes(om::SetAttributes { bucket: lake(), path: bytes(path), mode: Some(mode), ..Default::default() })
}

async fn lake_with_modes(root: Option<u32>, modes: &[(&str, u32)]) -> Lake {
    let lake = Lake::new(true).await;
    lake.enforce_modes(root).await;
    lake.expect("alice", modes.iter().map(|(path, mode)| (chmod(path, *mode), true))).await;
    lake
}

#[tokio::test]
async fn a_share_changes_no_operation_on_another_path() {
    let lake = Lake::without_bucket(true);
    lake.create(address(), None).await;
    let commit = om::CommitKey { bucket: address(), key: "cat.jpg".into(), ..Default::default() };
    lake.expect("alice", [Op::CommitKey(commit), change(address(), "bob", "his/", "rw", false)].map(|op| (op, true)))
        .await;
    let mut changed = BTreeSet::new();
    for op in samples().into_iter().filter(|op| format!("{op:?}").contains("\"photos\"")) {
        let is_refused =
            async |user| lake.run(user, op.clone()).await.is_err_and(|error| error.code == ErrorCode::PermissionDenied);
        if is_refused("eve").await && !is_refused("bob").await {
            assert!(!format!("{:?}", lake.run("bob", op.clone()).await).contains("cat.jpg"), "{op:?}");
            changed.insert(classify(&op).0.name());
        }
    }
    // These concern the bucket as a whole, the way to the share, or a lease that does not exist.
    let expected = [
        "GET_BUCKET_WORK",
        "INFO_BUCKET",
        "ISSUE_SEGMENT_KEYS",
        "LIST_KEYS",
        "LIST_STATUS",
        "RESUME_FILE",
        "SYNC_FILE",
    ];
    assert_eq!(Vec::from_iter(changed), expected);
}

#[tokio::test]
async fn a_share_overrides_modes_only_at_its_path_and_for_its_permissions() {
    let modes = [("data", 0o700), ("data/secret", 0o700), ("data/secret/pay", 0o600), ("data/b", 0o600)];
    let lake = lake_with_modes(None, &modes).await;
    lake.attach("bob", false, &[statement("Allow", "*", "*")]).await;
    let snapshot = Op::CreateSnapshot(om::CreateSnapshot { bucket: self::lake(), name: "s".into() });
    lake.expect("alice", [(snapshot, true), (grant("bob", "data/secret", "r"), true)]).await;
    let refused = [
        get("data/b"),
        get(".snapshot/s/data/secret/pay"),
        put("data/secret/new"),
        remove("data/secret/pay", false),
        chmod("data/secret/pay", 0o644),
    ];
    lake.expect("bob", refused.map(|op| (op, false)).into_iter().chain([(get("data/secret/pay"), true)])).await;
    lake.expect("alice", [(grant("bob", "data/secret", "w"), true)]).await;
    let steps = [
        (get("data/secret/pay"), false),
        (chmod("data/secret/pay", 0o644), false),
        (put("data/secret/new"), true),
        (put("data/new"), false),
        // The folder would come back without its mode.
        (remove("data/secret", false), false),
        (remove("data/secret/pay", true), false),
        (remove("data/secret/pay", false), true),
    ];
    lake.expect("bob", steps).await;
    lake.expect("alice", [(grant("bob", "data/new/", "w"), true)]).await;
    let steps = [
        (put("data/new/file"), true),
        (remove("data/new", false), true),
        // A file with the folder's name is not shared.
        (put("data/new"), false),
    ];
    lake.expect("bob", steps).await;
}

#[tokio::test]
async fn the_holder_of_a_share_owns_nothing_above_it() {
    let mkdir = om::CreateDirectory { bucket: lake(), path: bytes("a/b/c"), ..Default::default() };
    for (root, creation) in [None, Some(0o755)].into_iter().flat_map(|root| {
        [put("a/b/c/file"), put("a/b/c/"), Op::CreateDirectory(mkdir.clone())].map(|creation| (root, creation))
    }) {
        let lake = lake_with_modes(root, &[]).await;
        lake.expect("alice", [(grant("bob", "a/b/c/", "rw"), true)]).await;
        lake.expect("bob", [(creation, true)]).await;
        lake.expect("alice", [(put("a/hers"), true), (change(self::lake(), "bob", "", "rw", true), true)]).await;
        let refused = [put("a/his"), put("a/b/his"), put("a/b/c/his"), remove("a/hers", false)];
        lake.expect("bob", refused.map(|op| (op, false))).await;
    }
}

#[tokio::test]
async fn a_share_of_a_whole_bucket_spares_the_trash() {
    let lake = lake_with_modes(None, &[]).await;
    lake.expect("alice", [(remove("data/b", true), true), (grant("bob", "", "rw"), true)]).await;
    let refused = [remove(".Trash", false), remove(".Trash/alice", false), rename(".Trash", "mine")];
    lake.expect("bob", refused.map(|op| (op, false)).into_iter().chain([(remove("open", false), true)])).await;
}

#[tokio::test]
async fn no_move_gives_the_holder_of_a_share_its_folder() {
    for (root, name) in [(None, "data/new"), (None, "data/new/"), (Some(0o755), "data/new/")] {
        let lake = lake_with_modes(root, &[]).await;
        lake.expect("alice", [grant("bob", "open/", "rw"), grant("bob", "data/new/", "rw")].map(|op| (op, true))).await;
        lake.expect("bob", [(put("open/his/file"), true), (rename("open/his", name), false)]).await;
        lake.expect("bob", [(put("data/new/file"), true), (rename("open/his", "data/new/his"), true)]).await;
    }
}

#[tokio::test]
async fn a_move_needs_a_share_at_one_path_and_modes_at_the_other() {
    let modes = [("data", 0o700), ("data/secret", 0o700), ("data/secret/pay", 0o600), ("open", 0o777)];
    let lake = lake_with_modes(Some(0o755), &modes).await;
    let allow = om::UpdateDirectory {
        bucket: self::lake(),
        path: bytes("data/secret/past"),
        snapshottable: Some(true),
        ..Default::default()
    };
    let snapshot = om::CreateSnapshot { bucket: self::lake(), name: "data/secret/past/s".into() };
    let setup = [put("data/secret/past/old"), Op::UpdateDirectory(allow), Op::CreateSnapshot(snapshot)];
    lake.expect("alice", setup.into_iter().chain([grant("bob", "data/secret/", "rw")]).map(|op| (op, true))).await;
    let steps = [
        (put("open/his"), true),
        (rename("open/his", "data/his"), false),
        (rename("open/his", "data/secret/his"), true),
        (rename("data/b", "data/secret/b"), false),
        (rename("data/secret/pay", "pay"), false),
        (rename("data/secret/past", "open/past"), false),
        (rename("data/secret", "open/secret"), false),
        (rename("data/secret/pay", "open/pay"), true),
        // The file keeps its mode, so it cannot come back.
        (get("open/pay"), false),
        (rename("open/pay", "data/secret/pay"), false),
    ];
    lake.expect("bob", steps).await;
    lake.expect("alice", [(grant("bob", "data/secret/", "w"), true)]).await;
    lake.expect("bob", [(rename("data/secret/his", "open/his"), false)]).await;
}

#[tokio::test]
async fn the_holder_of_a_share_takes_back_only_what_she_has_deleted_from_it() {
    for root in [None, Some(0o700)] {
        let lake = lake_with_modes(root, &[("data", 0o700), ("data/secret", 0o700), ("data/secret/pay", 0o600)]).await;
        let setup =
            [put("data/hers"), remove("data/hers", true), grant("bob", "data/", "rw"), grant("bob", "open/", "rw")];
        lake.expect("alice", setup.map(|op| (op, true))).await;
        let his = |path: &str| format!(".Trash/bob/Current/{path}");
        let steps = [
            (remove("data/secret", true), true),
            (remove("data/b", true), true),
            (list(".Trash/bob"), true),
            (list(&his("data")), true),
            (get(&his("data/secret/pay")), true),
            (put(&his("data/new")), false),
            (get(".Trash/alice/Current/data/hers"), false),
            (rename(&his("data/secret"), "data/secret"), true),
            (get("data/secret/pay"), true),
        ];
        lake.expect("bob", steps).await;
        lake.expect("alice", [(change(self::lake(), "bob", "data", "rw", true), true)]).await;
        let refused = [get(&his("data/b")), list(&his("data")), rename(&his("data/b"), "open/b")];
        lake.expect("bob", refused.map(|op| (op, false))).await;
    }
}

/// Hadoop's clients move an entry to the trash with a rename, and empty it with a recursive delete.
#[tokio::test]
async fn the_holder_of_a_share_adds_to_and_erases_the_directories_that_she_has_deleted() {
    let lake = lake_with_modes(Some(0o777), &[("data", 0o755), ("data/secret", 0o755)]).await;
    let setup = [put("other/d/f"), chmod("other/d", 0o700), grant("bob", "data/", "rw")];
    lake.expect("alice", setup.map(|op| (op, true))).await;
    let his = |path: &str| format!(".Trash/bob/Current/{path}");
    lake.expect("bob", [(remove("data/secret", true), true)]).await;
    lake.expect("alice", [(put("data/secret/e/f"), true)]).await;
    let mkdir = om::CreateDirectory { bucket: self::lake(), path: bytes(&his("data/secret/e")), ..Default::default() };
    let steps = [
        (Op::CreateDirectory(mkdir), true),
        (rename("data/secret/e/f", &his("data/secret/e/f")), true),
        (rename("data/b", &his("data/secret/b")), true),
    ];
    lake.expect("bob", steps).await;
    for (from, to, may_erase) in [("other/d", &his("d")[..], false), (&his("d"), "other/d", true)] {
        lake.expect("root", [(rename(from, to), true)]).await;
        lake.expect("bob", [(remove(".Trash/bob/Current", false), may_erase)]).await;
    }
}

#[tokio::test]
async fn a_deny_of_writes_follows_a_file_into_the_trash() {
    for is_shared in [true, false] {
        let lake = lake_with_modes(Some(0o777), &[]).await;
        let allow = statement("Allow", "*", if is_shared { "lake/.Trash/*" } else { "*" });
        lake.attach("bob", false, &[allow, statement("Deny", "PutObject", "lake/data/secret/*")]).await;
        if is_shared {
            lake.expect("alice", [(grant("bob", "data/", "rw"), true)]).await;
        }
        let his = |path: &str| format!(".Trash/bob/Current/data/{path}");
        let Op::RenameKey(onto) = rename(&his("b"), &his("secret/pay")) else { panic!() };
        let steps = [
            (remove("data/secret", true), true),
            (remove("data/b", true), true),
            (put(&his("b")), true),
            (put(&his("secret/pay")), false),
            (put(&his("secret/new")), false),
            (rename(&his("b"), &his("secret/new")), false),
            (put("data/secret2/new"), true),
            (rename("data/secret2/new", &his("secret/new")), false),
            (put("data/planted/new"), true),
            (rename("data/planted", &his("secret/planted")), false),
            (Op::RenameKey(om::RenameKey { replace: true, ..onto }), false),
        ];
        lake.expect("bob", steps).await;
        // Hadoop's clients delete with a rename, which needs no permission to write the original path.
        lake.expect("alice", [(put("data/secret/pay"), true), (put("data/secret/d/f"), true)]).await;
        let mkdir = om::CreateDirectory { bucket: self::lake(), path: bytes(&his("secret/d")), ..Default::default() };
        let steps = [
            (rename("data/secret/pay", &his("secret/pay1799400000000")), true),
            (Op::CreateDirectory(mkdir), true),
            (rename("data/secret/d/f", &his("secret/d/f")), true),
        ];
        lake.expect("bob", steps).await;
    }
}

#[tokio::test]
async fn a_share_for_writing_finishes_an_upload_but_makes_nothing_readable() {
    let lake = lake_with_modes(None, &[("data", 0o700), ("data/b", 0o600)]).await;
    lake.expect("alice", [(grant("bob", "data/", "w"), true), (grant("bob", "data/b", "r"), true)]).await;
    let status = |path| Op::GetStatus(om::GetStatus { bucket: self::lake(), path: bytes(path) });
    let Op::CommitKey(commit) = put("data/f._COPYING_") else { panic!() };
    let attributes = Some(om::Attributes { mode: Some(0o644), ..Default::default() });
    let steps = [
        (Op::CommitKey(om::CommitKey { attributes, ..commit }), true),
        (status("data/f._COPYING_"), true),
        (rename("data/f._COPYING_", "data/f"), true),
        (get("data/f"), false),
        (status("data/secret/pay"), false),
        (rename("data/secret/pay", "data/secret/paid"), false),
        (rename("data/f", "data/secret/f"), false),
        (remove("data/b", false), true),
        (rename("data/f", "data/b"), false),
    ];
    lake.expect("bob", steps).await;
}

#[tokio::test]
async fn a_listing_has_a_trash_only_for_those_who_can_walk_it() {
    let lake = lake_with_modes(None, &[]).await;
    lake.expect("alice", [(remove("data/b", true), true), (grant("bob", "", "rw"), true)]).await;
    let sees_trash = async |user| {
        let keys = om::ListKeys { bucket: self::lake(), delimiter: bytes("/"), limit: 1, ..Default::default() };
        let status = om::ListStatus { bucket: self::lake(), limit: 1, ..Default::default() };
        let Ok(Reply::Keys(keys)) = lake.run(user, Op::ListKeys(keys)).await else { panic!() };
        let Ok(Reply::Keys(status)) = lake.run(user, Op::ListStatus(status)).await else { panic!() };
        assert!(keys.last == status.last && !keys.last.is_empty() && keys.truncated && status.truncated);
        keys.last == ".Trash/"
    };
    assert_eq!([sees_trash("root").await, sees_trash("alice").await, sees_trash("bob").await], [true, true, false]);
    lake.expect("bob", [(remove("data/secret", true), true)]).await;
    lake.expect("alice", [(grant("alice", "", "rw"), true)]).await;
    assert_eq!([sees_trash("root").await, sees_trash("alice").await], [true, false]);
}

#[tokio::test]
async fn a_list_of_holders_includes_owners_below_the_folder_and_each_kind_of_policy() {
    let lake = lake_with_modes(Some(0o755), &[("data", 0o755)]).await;
    lake.expect("alice", [(grant("bob", "data/", "w"), true)]).await;
    lake.expect("bob", [(put("data/his/file"), true)]).await;
    lake.expect("alice", [(change(self::lake(), "bob", "", "w", true), true)]).await;
    let holders = async |path: &str, name: &str| {
        let list = om::ListHolders { bucket: self::lake(), path: path.into(), name: name.into(), group: false };
        let Ok(Reply::AccessList(found)) = lake.run("alice", Op::ListHolders(list)).await else { panic!() };
        found
    };
    let writes = |list: om::AccessList| list.holders.iter().find(|it| it.allowed && it.write).map(|it| it.in_part);
    assert_eq!(writes(holders("data/", "bob").await), Some(true));
    assert_eq!(writes(holders("open/", "bob").await), None);
    for (user, action, keys) in [("eve", "PutObject", "lake/*.csv"), ("dan", "DeleteObject", "lake/*")] {
        lake.attach(user, false, &[statement("Allow", action, keys)]).await;
        assert_eq!(writes(holders("open/", user).await), Some(true), "{user}");
    }
    for count in 1..=21 {
        assert_eq!(holders("open/", "bob").await.is_sampled, count == 21);
        lake.expect("alice", [(put(&format!("open/{count}")), true)]).await;
    }
}

#[tokio::test]
async fn no_move_brings_an_unreadable_file_into_a_share() {
    let modes = [("data", 0o777), ("open", 0o777), ("data/secret", 0o777), ("data/secret/pay", 0o600)];
    let lake = lake_with_modes(Some(0o777), &modes).await;
    lake.expect("alice", [(grant("eve", "open/", "r"), true), (grant("eve", "new/secret/", "r"), true)]).await;
    let moves = [
        ("data/secret/pay", "open/pay", false),
        ("data/secret", "open/secret", false),
        ("data", "new", false),
        ("data/b", "open/b", true),
        ("data/secret", "data/other", true),
    ];
    lake.expect("bob", moves.map(|(from, to, is_allowed)| (rename(from, to), is_allowed))).await;
}

#[tokio::test]
async fn a_permission_to_change_the_policy_adds_no_share() {
    let lake = lake_with_modes(None, &[]).await;
    lake.attach("bob", false, &[statement("Allow", "*", "*")]).await;
    lake.expect("alice", [(grant("eve", "data/", "rw"), true)]).await;
    let policy = |name: &str, path: &str| {
        let share = Share { name: name.into(), path: path.into(), read: true, ..Share::default() };
        setting(SettingKind::Policy, with_shares(None, "lake", &[share]).unwrap().unwrap().into_bytes())
    };
    let steps = [
        (grant("bob", "data/", "r"), false),
        (policy("bob", "data/"), false),
        (policy("eve", ""), false),
        (policy("eve", "data/"), true),
        (change(self::lake(), "eve", "", "rw", true), true),
    ];
    lake.expect("bob", steps).await;
    lake.expect("eve", [(get("data/b"), false), (grant("eve", "", "r"), false)]).await;
}

#[tokio::test]
async fn only_who_controls_a_volume_shares_past_its_acl_and_that_opens_no_other_bucket() {
    let lake = Lake::without_bucket(true);
    let volume = om::CreateVolume { volume: "team".into(), ..Default::default() };
    let object = Some(om::AclObject { volume: "team".into(), ..Default::default() });
    let acl = om::ChangeAcl { object, mode: om::AclMode::Add as i32, entries: vec!["user:alice:r".into()] };
    lake.expect("root", [(Op::CreateVolume(volume), true), (Op::ChangeAcl(acl), true)]).await;
    let status = |name| Op::GetStatus(om::GetStatus { bucket: at("team", name), ..Default::default() });
    for name in ["files", "open"] {
        lake.create(at("team", name), None).await;
    }
    let open = om::SetAttributes { bucket: at("team", "open"), mode: Some(0o755), ..Default::default() };
    let share = || change(at("team", "files"), "bob", "a/", "r", false);
    lake.expect("alice", [(Op::SetAttributes(open), true), (share(), false)]).await;
    lake.expect("root", [(share(), true)]).await;
    lake.expect("bob", [(status("files"), true), (status("open"), false)]).await;
    lake.expect("alice", [(change(at("team", "files"), "bob", "a", "r", true), true)]).await;
    lake.expect("bob", [(status("files"), false)]).await;
}

#[tokio::test]
async fn limits_and_the_past_are_refused() {
    let lake = Lake::new(true).await;
    let code = async |op| lake.run("alice", op).await.err().map(|error| error.code);
    for path in [".snapshot", "a/.snapshot/s", ".Trash/bob"] {
        assert_eq!(code(grant("bob", path, "r")).await, Some(ErrorCode::InvalidArgument), "{path}");
    }
    let mut count = 0;
    while code(grant(&format!("user-{count}"), "projects/shared/", "rw")).await.is_none() {
        count += 1;
    }
    assert!((130..200).contains(&count), "{count}");
    assert_eq!(code(grant("one-more", "projects/shared/", "rw")).await, Some(ErrorCode::TooLarge));
    lake.0.om.shared.log.layout.store(LAYOUT_FLOOR, Ordering::SeqCst);
    assert_eq!(code(grant("bob", "", "r")).await, Some(ErrorCode::NotSupported));
}

#[tokio::test]
async fn a_list_of_holders_says_when_it_is_incomplete() {
    let lake = Lake::new(true).await;
    let list = || Op::ListHolders(om::ListHolders { bucket: self::lake(), ..Default::default() });
    for count in 0..=21 {
        let Ok(Reply::AccessList(found)) = lake.run("alice", list()).await else { panic!() };
        assert_eq!(found.truncated, count == 21);
        lake.change_identity(&format!("group-{count}"), true, om::IdentityChange::AttachPolicy, "readonly").await;
    }
    lake.expect("bob", [(list(), false)]).await;
}
