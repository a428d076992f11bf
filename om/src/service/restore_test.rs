//! Tests that a restore has its user's permissions, and runs the background loops of restores and schedules.

use std::ops::Bound;

use ozone_common::ErrorCode;
use ozone_common::limits::SNAPSHOT_COUNT_MAX;
use ozone_kvstore::{Batch, Read};
use ozone_proto::om::v1::snapshot_schedule::Tier;
use ozone_proto::om::v1::{self as om, RestoreState, om_request::Op, om_response::Op as Reply};
use ozone_proto::schedule::HOUR_MS;
use prost::Message;

use super::job_test::DAY_MS;
use super::policy_test::{Lake, at, bytes, get, lake, put, put_with, remove, rename, statement};
use crate::background::{Step, restore, schedule};
use crate::core::find_bucket;
use crate::log::Log;
use crate::prepare::convert;
use crate::tables::key::{self, KeyRow};
use crate::tables::meta;

pub(super) fn snapshot() -> Op {
    Op::CreateSnapshot(om::CreateSnapshot { bucket: lake(), name: "s".into() })
}

fn request(path: &str, to: &str) -> om::StartRestore {
    let paths = vec![om::RestorePath { path: bytes(path), to: bytes(to), ..Default::default() }];
    om::StartRestore { bucket: lake(), snapshot: "s".into(), paths, ..Default::default() }
}

pub(super) fn start(path: &str, to: &str) -> Op {
    Op::StartRestore(request(path, to))
}

pub(super) fn plan(path: &str) -> Op {
    Op::PlanRestore(om::PlanRestore { restore: Some(request(path, "")), ..Default::default() })
}

pub(super) fn chmod(path: &str, mode: u32) -> Op {
    Op::SetAttributes(om::SetAttributes { bucket: lake(), path: bytes(path), mode: Some(mode), ..Default::default() })
}

fn paths(changes: &[om::RestoreChange]) -> String {
    Vec::from_iter(changes.iter().map(|change| change.path.escape_ascii().to_string())).join(" ")
}

impl Lake {
    async fn start_restore(&self, user: &str, start: Op) -> u64 {
        let Reply::Restore(status) = self.run(user, start).await.unwrap() else { panic!("no status") };
        status.id
    }

    /// Runs the loop as a new leader does, and returns the status of a restore.
    async fn finish_restore(&self, user: &str, id: u64) -> Result<om::RestoreStatus, ErrorCode> {
        let mut progress = restore::Progress::default();
        while restore::step(&self.0.om.access, &mut progress).await.unwrap() == Step::Again {}
        self.0.check_invariants();
        let get = om::GetRestore { bucket: lake(), id, skipped_start: 0, skipped_limit: 100 };
        let Reply::Restore(status) = self.run(user, Op::GetRestore(get)).await.map_err(|error| error.code)? else {
            panic!("no status")
        };
        Ok(status)
    }

    pub(super) async fn restore(&self, user: &str, start: Op) -> om::RestoreStatus {
        self.finish_restore(user, self.start_restore(user, start).await).await.unwrap()
    }

    /// Restores `path`, checks that the dry run has named what is skipped, and returns the causes.
    pub(super) async fn restore_as_planned(&self, user: &str, path: &str) -> Vec<String> {
        let Ok(Reply::RestorePlan(mut planned)) = self.run(user, plan(path)).await else { panic!("no plan") };
        planned.changes.retain(|change| !change.cause.is_empty());
        let status = self.restore(user, start(path, "")).await;
        let state = if planned.changes.is_empty() { RestoreState::Done } else { RestoreState::Incomplete };
        assert_eq!((&status.skipped_changes, status.state()), (&planned.changes, state));
        assert_eq!(status.done, planned.counts);
        causes(&status)
    }

    pub(super) async fn has_key(&self, key: &str) -> bool {
        self.run("root", get(key)).await.is_ok()
    }
}

#[tokio::test]
async fn a_deny_holds_for_each_key_of_a_restore() {
    for acl_enabled in [false, true] {
        let lake = Lake::new(acl_enabled).await;
        let allow = [statement("Allow", "*", "lake"), statement("Allow", "*", "lake/*")];
        let deny = [statement("Deny", "GetObject", "lake/data/secret/*"), statement("Deny", "DeleteObject", "lake/k")];
        lake.bucket_policy([allow, deny].concat()).await;
        lake.expect("alice", [snapshot(), remove("data", false), put("k")].map(|op| (op, true))).await;

        let copy = lake.restore("bob", start("data", "open/copy")).await;
        assert_eq!(
            (copy.state(), paths(&copy.skipped_changes)),
            (RestoreState::Incomplete, "open/copy/secret/pay".into())
        );
        assert!(lake.has_key("open/copy/b").await && !lake.has_key("open/copy/secret/pay").await);
        let Ok(Reply::RestorePlan(mut planned)) = lake.run("bob", plan("")).await else { panic!("no plan") };
        planned.changes.retain(|change| !change.cause.is_empty());
        assert_eq!(paths(&planned.changes), "data/secret/pay k");
        assert_eq!(paths(&lake.restore("bob", start("", "")).await.skipped_changes), "data/secret/pay k");

        // A move back needs what a rename does.
        assert_eq!(lake.restore("alice", start("", "")).await.state(), RestoreState::Done);
        lake.bucket_policy(vec![
            statement("Allow", "*", "lake"),
            statement("Allow", "*", "lake/*"),
            statement("Deny", "GetObject", "lake/hidden/*"),
        ])
        .await;
        lake.expect("alice", [rename("open", "hidden"), put("new")].map(|op| (op, true))).await;
        assert_eq!(paths(&lake.restore("bob", start("", "")).await.skipped_changes), "open/");
        assert!(lake.has_key("hidden/a").await && !lake.has_key("open/a").await);
    }
}

#[tokio::test]
async fn a_user_restores_only_her_own_prefix_and_only_while_she_may() {
    let lake = Lake::new(true).await;
    let mut listing = statement("Allow", "ListBucket*", "lake");
    listing["Condition"] = serde_json::json!({"StringLike": {"s3:prefix": "open/*"}});
    let source = statement("Allow", "GetObject", "lake/.snapshot/*/open/*");
    let versions = statement("Allow", "GetObjectVersion", "lake/open/*");
    let allowed = [listing.clone(), source, versions, statement("Allow", "*Object", "lake/open/*")];
    lake.attach("bob", false, &allowed).await;
    lake.expect("alice", [snapshot(), remove("open/a", false), remove("data", false)].map(|op| (op, true))).await;
    let refused = [plan(""), plan("data/"), start("", ""), start("data/", "open/data/"), start("open/", "data/")];
    lake.expect("bob", refused.map(|op| (op, false))).await;
    lake.expect("carol", [(plan("open/"), false), (start("open/", ""), false)]).await;

    let id = lake.start_restore("bob", start("open/", "")).await;
    lake.attach("bob", false, &[listing]).await;
    let status = lake.finish_restore("bob", id).await.unwrap();
    assert_eq!((status.state(), status.done.unwrap().total()), (RestoreState::Incomplete, 0));
    lake.expect("bob", [(start("open/", ""), false)]).await;
    let Ok(Reply::RestorePlan(planned)) = lake.run("bob", plan("open/")).await else { panic!("no plan") };
    assert!(planned.refusal.contains("may not perform"), "{planned:?}");
    assert!(!lake.has_key("open/a").await);

    lake.attach("bob", false, &allowed).await;
    let status = lake.restore("bob", start("open/", "")).await;
    assert!(status.state() == RestoreState::Done && lake.has_key("open/a").await, "{status:?}");
    assert!(lake.finish_restore("alice", status.id).await.is_ok());
    assert_eq!(lake.finish_restore("carol", status.id).await, Err(ErrorCode::KeyNotFound));

    // An undo names no path, and needs the permissions on those of its restore.
    let undo = om::StartRestore { bucket: super::policy_test::lake(), undo: status.id, ..Default::default() };
    let dry_run = Op::PlanRestore(om::PlanRestore { restore: Some(undo.clone()), ..Default::default() });
    assert!(lake.run("carol", dry_run.clone()).await.is_err());
    lake.attach("bob", false, &allowed[1..]).await;
    lake.expect("bob", [(dry_run.clone(), false), (Op::StartRestore(undo.clone()), false)]).await;
    lake.attach("bob", false, &allowed).await;
    lake.expect("bob", [(dry_run, true)]).await;
    assert_eq!(lake.restore("bob", Op::StartRestore(undo)).await.state(), RestoreState::Done);
    assert!(!lake.has_key("open/a").await);
    lake.0.clock.advance(7 * DAY_MS);
    assert_eq!(lake.finish_restore("alice", status.id).await, Err(ErrorCode::KeyNotFound));
}

#[tokio::test]
async fn a_restore_ends_with_its_key_and_with_a_suspension_also_of_an_admin() {
    for (user, is_revoked) in [("alice", true), ("alice", false), ("admin", true), ("admin", false)] {
        let lake = Lake(super::service_test::setup(1000, |config| config.admins = vec!["root".into(), "admin".into()]));
        lake.create(self::lake(), None).await;
        lake.expect("alice", [put("a"), snapshot(), remove("a", false)].map(|op| (op, true))).await;
        let peer = lake.0.connect(&lake.0.new_key(user, "first-secret").await).await.unwrap();
        let Ok(Reply::Restore(started)) = lake.0.call_from(&peer, start("", "")).await else { panic!("no status") };
        if is_revoked {
            let revoke = om::RevokeSecret { user: user.into(), ..Default::default() };
            lake.run("root", Op::RevokeSecret(revoke)).await.unwrap();
        } else {
            lake.change_user(user, om::UserChange::SuspendUser).await;
        }
        assert_eq!(lake.finish_restore("root", started.id).await.unwrap().state(), RestoreState::Failed);
        assert!(!lake.has_key("a").await);
    }
}

#[tokio::test]
async fn a_restore_ends_with_its_token_and_a_past_suspension_but_not_with_the_expiry_of_its_token() {
    for event in ["cancel", "suspend", "delete", "expire"] {
        let expected = if event == "expire" { RestoreState::Done } else { RestoreState::Failed };
        let lake = Lake::new(true).await;
        lake.expect("alice", [snapshot(), remove("open/a", false)].map(|op| (op, true))).await;
        let token = lake.0.token_from(&super::service_test::client(1, "alice")).await.unwrap();
        let peer = lake.0.connect(&token).await.unwrap();
        let Ok(Reply::Restore(started)) = lake.0.call_from(&peer, start("", "")).await else { panic!("no status") };
        match event {
            "cancel" => {
                let cancel = om::CancelToken { identifier: token.id, password: token.secret };
                lake.run("alice", Op::CancelToken(cancel)).await.unwrap();
            }
            "suspend" | "delete" => {
                let change = if event == "delete" { om::UserChange::DeleteUser } else { om::UserChange::SuspendUser };
                lake.change_user("alice", change).await;
                lake.change_user("alice", om::UserChange::ResumeUser).await;
            }
            _ => lake.0.clock.advance(DAY_MS),
        }
        assert_eq!(lake.finish_restore("root", started.id).await.unwrap().state(), expected, "{event}");
    }
}

#[tokio::test]
async fn no_restore_starts_with_a_key_that_was_revoked_after_the_console_verified_it() {
    let lake = Lake::new(true).await;
    lake.expect("alice", [snapshot(), remove("open/a", false)].map(|op| (op, true))).await;
    lake.0.new_key("alice", "first-secret").await;
    let ms = crate::tables::secret::get(&lake.0.om.shared.log.view(), "alice").unwrap().unwrap().origin_ms();
    let keys = [("revoked", ms, false), ("alice", ms - 1, false), ("alice", ms, true)];
    for (access_key, created_ms, is_started) in keys {
        let (protocol, origin_key) = ("console".into(), access_key.into());
        let row = crate::tables::secret::OriginRow { created_ms, ..Default::default() };
        let credential_origin = hex::encode(crate::tables::encode(&row));
        let origin = om::CallOrigin { protocol, origin_key, credential_origin, ..Default::default() };
        let started = lake.send(super::service_test::gateway(), "alice", Some(origin), start("", "")).await;
        assert_eq!(super::policy_test::is_allowed(started), is_started, "{access_key}");
    }
}

#[tokio::test]
async fn modes_hide_and_protect_files_from_a_restore() {
    let lake = Lake::new(false).await;
    lake.enforce_modes(Some(0o777)).await;
    let modes = [chmod("data", 0o777), chmod("data/secret", 0o700), chmod("data/b", 0o600), chmod("open", 0o777)];
    let changes = [snapshot(), remove("data", false), chmod("open", 0o755), put("open/new")];
    lake.expect("alice", modes.into_iter().chain(changes).map(|op| (op, true))).await;

    let Ok(Reply::RestorePlan(planned)) = lake.run("bob", plan("data")).await else { panic!("no plan") };
    assert_eq!(paths(&planned.changes), "data/ data/b data/secret/");
    lake.expect("bob", [plan("data/secret/pay"), start("data/secret/pay", "mine")].map(|op| (op, false))).await;
    let status = lake.restore("bob", start("", "")).await;
    assert_eq!(paths(&status.skipped_changes), "data/b data/secret/ open/ open/new");

    // A copy belongs to its user.
    assert_eq!(lake.restore("bob", start("open/a", "mine")).await.state(), RestoreState::Done);
    let Ok(Reply::KeyFound(found)) = lake.run("bob", get("mine")).await else { panic!("no copy") };
    assert_eq!(found.info.unwrap().owner, "bob");
    assert_eq!(lake.restore("alice", start("", "")).await.state(), RestoreState::Done);
    assert!(lake.has_key("data/secret/pay").await && !lake.has_key("mine").await);
}

#[tokio::test]
async fn conditions_are_evaluated_with_each_restored_object() {
    let lake = Lake::new(true).await;
    let tagged = om::ObjectMeta { tags: [("team".to_owned(), "x".to_owned())].into(), ..Default::default() };
    lake.expect("alice", [(put_with("d/k", tagged), true)]).await;
    let view = lake.0.om.shared.log.view();
    let bucket = find_bucket(&view, &convert::address(self::lake()).unwrap()).unwrap();
    let (name, mut row) = view
        .scan_prefix(key::TABLE, &bucket.id.to_be_bytes(), Bound::Unbounded)
        .unwrap()
        .map(|entry| entry.map(|(name, row)| (name, KeyRow::decode(row).unwrap())).unwrap())
        .find(|(_, row)| row.metadata.meta.is_some())
        .unwrap();
    row.metadata.meta.as_mut().unwrap().encryption = Some(om::Encryption { kind: 1, ..Default::default() }.into());
    let mut batch = Batch::new();
    batch.put(key::TABLE, name, row.encode_to_vec());
    lake.0.om.shared.log.store().write(&batch).unwrap();
    lake.expect("alice", [snapshot(), remove("d", false), remove("open/a", false)].map(|op| (op, true))).await;

    let unless = |key: &str, value: &str| {
        let mut deny = statement("Deny", "PutObject", "lake/*");
        deny["Condition"] = serde_json::json!({"StringNotEquals": {key: value}});
        deny
    };
    let allow = [statement("Allow", "*", "lake"), statement("Allow", "*", "lake/*")];
    let deny = [unless("s3:RequestObjectTag/team", "x"), unless("s3:x-amz-server-side-encryption", "AES256")];
    lake.bucket_policy([allow, deny].concat()).await;
    assert_eq!(paths(&lake.restore("bob", start("", "")).await.skipped_changes), "open/a");
    assert!(lake.has_key("d/k").await);
}

#[tokio::test]
async fn a_user_restores_her_own_read_only_directory() {
    let lake = Lake::new(false).await;
    lake.enforce_modes(Some(0o777)).await;
    lake.expect("bob", [put("home/ro/f"), chmod("home/ro", 0o555)].map(|op| (op, true))).await;
    lake.expect("alice", [(snapshot(), true)]).await;
    lake.expect("bob", [chmod("home/ro", 0o755), remove("home/ro", false), chmod("home", 0)].map(|op| (op, true)))
        .await;
    assert_eq!(lake.restore("bob", start("home", "")).await.state(), RestoreState::Done);
    lake.expect("bob", [(get("home/ro/f"), true), (put("home/ro/g"), false)]).await;
}

fn set_quota(path: &str, names: u64, snapshottable: bool) -> Op {
    let (quota_names, snapshottable) = (Some(names), Some(snapshottable));
    Op::UpdateDirectory(om::UpdateDirectory {
        bucket: lake(),
        path: bytes(path),
        quota_bytes: None,
        quota_names,
        snapshottable,
    })
}

impl Lake {
    async fn name_quota(&self, path: &str) -> u64 {
        let summary = Op::GetContentSummary(om::GetContentSummary { bucket: lake(), path: bytes(path) });
        let Ok(Reply::ContentSummary(summary)) = self.run("root", summary).await else { panic!("no summary") };
        summary.quota_names
    }
}

fn causes(status: &om::RestoreStatus) -> Vec<String> {
    status.skipped_changes.iter().map(|it| format!("{}: {}", it.path.escape_ascii(), it.cause)).collect()
}

#[tokio::test]
async fn only_an_admin_restores_an_admins_quota() {
    let lake = Lake::new(false).await;
    lake.enforce_modes(Some(0o777)).await;
    lake.expect("root", [(set_quota("data", 100, false), true)]).await;
    lake.expect("alice", [set_quota("open", 100, true), snapshot(), set_quota("open", 0, false)].map(|op| (op, true)))
        .await;
    lake.expect("root", [set_quota("data", 50, false), remove("data/b", false)].map(|op| (op, true))).await;

    let causes = lake.restore_as_planned("alice", "").await;
    assert_eq!(causes, ["data/: its quota was not restored: only an admin may change an admin's quota"]);
    assert_eq!([lake.name_quota("data").await, lake.name_quota("open").await], [50, 100]);
    assert!(lake.has_key("data/b").await);
    assert_eq!(lake.restore("root", start("", "")).await.state(), RestoreState::Done);
    assert_eq!(lake.name_quota("data").await, 100);
}

#[tokio::test]
async fn a_users_directory_returns_with_its_quota_but_gains_her_nothing() {
    let lake = Lake::new(false).await;
    lake.enforce_modes(Some(0o777)).await;
    lake.expect("bob", [(put("home/f"), true)]).await;
    lake.expect("alice", [set_quota("home", 100, true), snapshot(), set_quota("home", 50, false)].map(|op| (op, true)))
        .await;

    let causes_of = async |lake: &Lake| lake.restore_as_planned("bob", "home").await.concat();
    let refused = causes_of(&lake).await;
    assert!(refused.starts_with("home/: its quota was not restored: user `bob` may not"), "{refused}");
    assert_eq!(lake.name_quota("home").await, 50);

    lake.expect("bob", [(remove("home", false), true)]).await;
    let refused = causes_of(&lake).await;
    assert!(refused.starts_with("home/: its permission to have snapshots was not restored"), "{refused}");
    assert_eq!((lake.has_key("home/f").await, lake.name_quota("home").await), (true, 100));
}

#[tokio::test]
async fn a_storage_policy_returns_only_for_a_user_who_may_set_it() {
    let lake = Lake::new(false).await;
    lake.enforce_modes(Some(0o777)).await;
    let cold = |path: &str| {
        let change = Some(om::set_storage::Change::Policy(om::StoragePolicy::Cold.into()));
        Op::SetStorage(om::SetStorage { bucket: self::lake(), path: bytes(path), change })
    };
    lake.expect("bob", [(put("mine"), true)]).await;
    lake.expect(
        "alice",
        [chmod("", 0o755), chmod("open", 0o755), snapshot(), cold("open"), cold("")].map(|op| (op, true)),
    )
    .await;
    lake.expect("bob", [(cold("mine"), true), (cold("open"), false), (cold(""), false)]).await;
    let status = lake.restore("bob", start("", "")).await;
    assert_eq!((paths(&status.skipped_changes).as_str(), status.done.unwrap().updated), (" open/", 1));
    assert_eq!(lake.restore("alice", start("", "")).await.done.unwrap().updated, 2);
}

#[tokio::test]
async fn a_legal_hold_returns_only_for_a_user_who_may_set_it() {
    let lake = Lake::without_bucket(true);
    let (address, owner) = (self::lake(), "alice".to_owned());
    let layout = "OBJECT_STORE".to_owned();
    let create = om::CreateBucket {
        address,
        owner,
        layout,
        create_volume: true,
        lock: Some(om::BucketLock::default()),
        ..Default::default()
    };
    lake.run("root", Op::CreateBucket(create)).await.unwrap();
    let held = om::ObjectMeta { lock: Some(om::Lock { held: Some(true), ..Default::default() }), ..Default::default() };
    lake.expect("alice", [put_with("k", held), snapshot(), put("k")].map(|op| (op, true))).await;
    let allow = [statement("Allow", "*", "lake"), statement("Allow", "*", "lake/*")];
    lake.bucket_policy([&allow[..], &[statement("Deny", "PutObjectLegalHold", "lake/*")]].concat()).await;

    for (user, counts) in [("bob", (1, 1)), ("bob", (0, 1)), ("alice", (1, 0)), ("bob", (0, 0))] {
        let Ok(Reply::RestorePlan(mut planned)) = lake.run(user, plan("")).await else { panic!("no plan") };
        planned.changes.retain(|change| !change.cause.is_empty());
        let status = lake.restore(user, start("", "")).await;
        assert_eq!((&planned.changes, planned.counts), (&status.skipped_changes, status.done));
        assert_eq!((status.done.unwrap().total(), status.skipped), counts, "{status:?}");
        assert!(causes(&status).iter().all(|cause| cause.starts_with("k: its lock was not restored")), "{status:?}");
    }
}

#[tokio::test]
async fn an_object_that_was_public_returns_without_its_acl_once_that_is_blocked() {
    let lake = Lake::new(true).await;
    let (grantee, permission) = (om::S3Grantee::AllUsers as i32, om::S3Permission::Read as i32);
    let acl = Some(om::S3Acl { grants: vec![om::S3Grant { grantee, permission, ..Default::default() }] });
    let block = |block_public_acls| {
        let block = om::PublicAccessBlock { block_public_acls, ..Default::default() };
        super::policy_test::setting(om::SettingKind::PublicAccessBlock, block.encode_to_vec())
    };
    let public = put_with("k", om::ObjectMeta { acl, ..Default::default() });
    lake.expect("alice", [block(false), public, snapshot(), remove("k", false), block(true)].map(|op| (op, true)))
        .await;
    let status = lake.restore("alice", start("k", "")).await;
    assert!(matches!(&causes(&status)[..], [only] if only.starts_with("k: its S3 ACL was not restored")), "{status:?}");
    let Ok(Reply::KeyFound(found)) = lake.run("alice", get("k")).await else { panic!("no key") };
    assert_eq!(found.info.unwrap().meta.unwrap().acl, None);
}

#[tokio::test]
async fn a_tenants_user_schedules_her_own_bucket() {
    let lake = Lake::without_bucket(true);
    let tenant = om::CreateVolume { volume: "beta".into(), tenant: true, ..Default::default() };
    let assign = om::TenantUserChange::AssignUser as i32;
    let user =
        om::ChangeTenantUser { tenant: "beta".into(), user: "carol".into(), change: assign, ..Default::default() };
    let bucket = om::CreateBucket { address: at("beta", "data"), owner: "carol".into(), ..Default::default() };
    let steps = [Op::CreateVolume(tenant), Op::ChangeTenantUser(user), Op::CreateBucket(bucket)];
    lake.expect("root", steps.map(|op| (op, true))).await;
    let schedule = Some(om::SnapshotSchedule::new(vec![Tier { interval_ms: HOUR_MS, keep: 2 }]).unwrap());
    let set = |bucket| om::SetSnapshotSchedule { bucket: at("beta", bucket), schedule: schedule.clone() };
    let cases = [("data", true), ("", false)];
    lake.expect("beta$carol", cases.map(|(bucket, expected)| (Op::SetSnapshotSchedule(set(bucket)), expected))).await;
}

#[tokio::test]
async fn a_missed_snapshot_is_reported_until_it_is_taken() {
    let lake = Lake::new(false).await;
    let (shared, mut progress) = (&lake.0.om.shared, schedule::Progress::default());
    let schedule = Some(om::SnapshotSchedule::new(vec![Tier { interval_ms: HOUR_MS, keep: 2 }]).unwrap());
    let set = Op::SetSnapshotSchedule(om::SetSnapshotSchedule { bucket: self::lake(), schedule });
    lake.expect("bob", [(set.clone(), false)]).await;
    lake.expect("alice", [(set, true)]).await;
    for (count, is_missed) in [(SNAPSHOT_COUNT_MAX, true), (0, false)] {
        let mut batch = Batch::new();
        meta::put(&mut batch, meta::GlobalCounter::Snapshots, count);
        shared.log.store().write(&batch).unwrap();
        lake.0.clock.advance(1000);
        while schedule::step(shared, &mut progress).await.unwrap() == Step::Again {}
        let missed = lake.0.om.work.work_summary().await.unwrap().missed_snapshots;
        let cause = "bucket `/s3v/lake` lacks a scheduled snapshot: cannot create a snapshot";
        assert_eq!(missed.iter().any(|message| message.starts_with(cause)), is_missed, "{missed:?}");
    }

    // Between two ticks, the loop proposes nothing.
    let applied = shared.log.state().applied;
    lake.0.clock.advance(1000);
    assert!(matches!(schedule::step(shared, &mut progress).await.unwrap(), Step::After(_)));
    assert_eq!(shared.log.state().applied, applied);
}
