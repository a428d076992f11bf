//! Tests that a restore from another bucket gives nobody more than copies by its user would.

use std::sync::atomic::Ordering;

use ozone_common::ErrorCode;
use ozone_encryption::{SSE_C, SSE_KMS};
use ozone_proto::om::v1::{self as om, RestoreState, SettingKind, om_request::Op, om_response::Op as Reply};
use prost::Message;
use serde_json::json;

use super::policy_test::{Lake, at, bytes, is_allowed, lake, put, put_with, statement};
use super::restore_test::{chmod, snapshot};
use super::service_test::gateway;
use crate::background::{Step, restore};
use crate::tables::LAYOUT;

fn pond() -> Option<om::BucketAddress> {
    at("s3v", "pond")
}

/// Returns the restore of a path in the lake's snapshot to the pond.
fn request(path: &str, to: &str) -> om::StartRestore {
    let paths = vec![om::RestorePath { path: bytes(path), to: bytes(to), ..Default::default() }];
    let request = om::StartRestore { bucket: pond(), snapshot: "s".into(), paths, ..Default::default() };
    request.with_other_bucket(lake().unwrap())
}

fn plan(request: om::StartRestore) -> Op {
    Op::PlanRestore(om::PlanRestore { restore: Some(request), ..Default::default() })
}

fn get(key: &str) -> Op {
    Op::LookupKey(om::LookupKey { bucket: pond(), key: bytes(key), ..Default::default() })
}

fn skipped(changes: &[om::RestoreChange]) -> String {
    let skipped = changes.iter().filter(|change| !change.cause.is_empty());
    Vec::from_iter(skipped.map(|change| change.path.escape_ascii().to_string())).join(" ")
}

impl Lake {
    /// Returns the lake, and an empty filesystem bucket of `owner`.
    async fn with_pond(acl_enabled: bool, owner: &str) -> Self {
        let this = Self::new(acl_enabled).await;
        let (owner, layout) = (owner.to_owned(), "FILE_SYSTEM_OPTIMIZED".to_owned());
        let create = om::CreateBucket { address: pond(), owner, layout, ..Default::default() };
        this.run("root", Op::CreateBucket(create)).await.unwrap();
        this
    }

    async fn share_pond(&self) {
        let chmod = om::SetAttributes { bucket: pond(), mode: Some(0o777), ..Default::default() };
        self.run("root", Op::SetAttributes(chmod)).await.unwrap();
    }

    async fn start_in_pond(&self, user: &str, request: om::StartRestore) -> u64 {
        let Reply::Restore(status) = self.run(user, Op::StartRestore(request)).await.unwrap() else { panic!() };
        status.id
    }

    async fn finish_in_pond(&self, user: &str, id: u64) -> om::RestoreStatus {
        let mut progress = restore::Progress::default();
        while restore::step(&self.0.om.access, &mut progress).await.unwrap() == Step::Again {}
        self.0.check_invariants();
        let get = om::GetRestore { bucket: pond(), id, skipped_start: 0, skipped_limit: 100 };
        let Reply::Restore(status) = self.run(user, Op::GetRestore(get)).await.unwrap() else { panic!() };
        status
    }

    /// Restores to the pond, checks that the dry run has named what is skipped, and returns those paths.
    async fn restore_to_pond(&self, user: &str, path: &str, to: &str) -> String {
        let Reply::RestorePlan(planned) = self.run(user, plan(request(path, to))).await.unwrap() else { panic!() };
        let status = self.finish_in_pond(user, self.start_in_pond(user, request(path, to)).await).await;
        assert_eq!((skipped(&status.skipped_changes), status.done), (skipped(&planned.changes), planned.counts));
        let state = if status.skipped == 0 { RestoreState::Done } else { RestoreState::Incomplete };
        assert_eq!(status.state(), state, "{status:?}");
        skipped(&status.skipped_changes)
    }

    async fn in_pond(&self, key: &str) -> Option<om::KeyInfo> {
        let Ok(Reply::KeyFound(found)) = self.run("root", get(key)).await else { return None };
        found.info
    }
}

#[tokio::test]
async fn the_owner_of_the_target_gets_only_what_the_source_lets_her_read() {
    for acl_enabled in [false, true] {
        let lake = Lake::with_pond(acl_enabled, "bob").await;
        let tags = [("class".to_owned(), "secret".to_owned())].into();
        let tagged = put_with("open/tagged", om::ObjectMeta { tags, ..Default::default() });
        lake.expect("alice", [(tagged, true), (snapshot(), true)]).await;
        let allow = [statement("Allow", "*", "lake"), statement("Allow", "*", "lake/*")];
        let deny =
            [statement("Deny", "GetObject", "lake/data/secret/*"), statement("Deny", "GetObject*Tagging", "lake/*")];
        lake.bucket_policy([allow, deny].concat()).await;
        assert_eq!(lake.restore_to_pond("bob", "", "").await, "data/secret/pay open/tagged");
        assert!(lake.in_pond("data/b").await.is_some() && lake.in_pond("data/secret/pay").await.is_none());
        assert!(lake.in_pond("open/tagged").await.unwrap().meta.unwrap_or_default().tags.is_empty());
        lake.bucket_policy(vec![statement("Allow", "*", "lake"), statement("Allow", "*", "lake/*")]).await;
        assert_eq!(lake.restore_to_pond("bob", "open/tagged", "tagged").await, "");
        assert_eq!(lake.in_pond("tagged").await.unwrap().meta.unwrap().tags["class"], "secret");

        // Her permission ends during a restore. A refusal then does not tell which snapshots exist.
        let id = lake.start_in_pond("bob", request("", "late")).await;
        lake.bucket_policy(vec![statement("Deny", "*", "lake")]).await;
        let status = lake.finish_in_pond("bob", id).await;
        assert_eq!((status.state(), status.done.unwrap().total()), (RestoreState::Failed, 0));
        let by_time = om::StartRestore { bucket: pond(), as_of_ms: 1, ..Default::default() };
        let by_time = by_time.with_other_bucket(self::lake().unwrap());
        let refused = [plan(request("", "late")), Op::StartRestore(request("open/a", "a")), plan(by_time)];
        lake.expect("bob", refused.map(|op| (op, false))).await;
    }
}

#[tokio::test]
async fn a_restore_needs_the_native_acls_of_both_buckets() {
    let lake = Lake::with_pond(true, "bob").await;
    lake.grant("user:bob:r", &["open/a"]).await;
    lake.run("alice", snapshot()).await.unwrap();
    for user in ["alice", "bob"] {
        lake.expect(user, [(plan(request("", "")), false), (Op::StartRestore(request("", "")), false)]).await;
    }
    lake.grant("user:bob:rl", &[""]).await;
    assert_eq!(lake.restore_to_pond("bob", "", "").await, "data/b data/secret/pay");
}

#[tokio::test]
async fn the_modes_of_the_source_bind_everybody_and_private_entries_stay_private() {
    let lake = Lake::with_pond(false, "carol").await;
    lake.share_pond().await;
    lake.enforce_modes(Some(0o777)).await;
    let modes = [chmod("data/secret", 0o750), chmod("data/b", 0o640), chmod("open/a", 0o666), chmod("open", 0o777)];
    lake.expect("alice", modes.map(|op| (op, true))).await;
    lake.expect("bob", [put("open/bobs"), chmod("open/bobs", 0o600)].map(|op| (op, true))).await;
    lake.run("alice", snapshot()).await.unwrap();

    assert_eq!(lake.restore_to_pond("bob", "", "bob").await, "bob/data/b bob/data/secret/");
    lake.expect("bob", [(Op::StartRestore(request("data/secret/pay", "pay")), false)]).await;
    assert_eq!(lake.restore_to_pond("alice", "", "alice").await, "alice/open/bobs");
    assert_eq!(lake.restore_to_pond("root", "", "root").await, "");
    for user in ["alice", "root"] {
        let reads = [("open/a", true), ("data/b", false), ("data/secret/pay", false)];
        lake.expect("dave", reads.map(|(key, is_open)| (get(&format!("{user}/{key}")), is_open))).await;
        lake.expect(user, reads.map(|(key, _)| (get(&format!("{user}/{key}")), true))).await;
    }
    // The copy is its writer's, and has lost the permissions that let others change its source.
    assert_eq!(lake.in_pond("bob/open/a").await.unwrap().owner, "bob");
    for key in ["bob/open/a", "bob/open/new"] {
        let put = om::CommitKey { bucket: pond(), key: bytes(key), ..Default::default() };
        assert!(!is_allowed(lake.run("alice", Op::CommitKey(put)).await), "{key}");
    }

    // The target's owner sees that a restore is incomplete, but no name that only the source has.
    let id = lake.start_in_pond("bob", request("data", "again")).await;
    let status = lake.finish_in_pond("carol", id).await;
    assert_eq!((status.skipped, status.skipped_changes), (2, Vec::new()));
}

#[tokio::test]
async fn encrypted_objects_need_their_kms_key_and_a_target_that_takes_them() {
    let lake = Lake::with_pond(false, "bob").await;
    for (key, kind, name) in [("keys/customer", SSE_C, ""), ("keys/kms", SSE_KMS, "payroll")] {
        let encryption =
            Some(om::Encryption { kind, key: name.into(), salt: vec![1; 16].into(), ..Default::default() });
        let commit = put_with(key, om::ObjectMeta { encryption, ..Default::default() });
        lake.send(gateway(), "alice", None, commit).await.unwrap();
    }
    lake.run("alice", snapshot()).await.unwrap();
    assert_eq!(lake.restore_to_pond("bob", "keys", "first").await, "");
    assert_eq!(lake.in_pond("first/kms").await.unwrap().meta.unwrap().encryption.unwrap().key, "payroll");

    lake.bucket_policy(vec![json!({"Effect": "Deny", "Action": "kms:Decrypt", "Resource": "arn:aws:s3:::lake/*"})])
        .await;
    let default = om::DefaultEncryption { blocked_types: vec!["SSE-C".into()], ..Default::default() };
    let (kind, document) = (SettingKind::Encryption.into(), Some(default.encode_to_vec().into()));
    lake.run("bob", Op::PutSetting(om::PutSetting { address: pond(), kind, document })).await.unwrap();
    assert_eq!(lake.restore_to_pond("bob", "keys", "second").await, "second/customer second/kms");
}

#[tokio::test]
async fn a_restore_from_another_bucket_waits_for_the_end_of_the_upgrade() {
    let lake = Lake::with_pond(false, "alice").await;
    lake.run("alice", snapshot()).await.unwrap();
    lake.0.om.shared.log.layout.store(LAYOUT - 1, Ordering::SeqCst);
    for op in [plan(request("", "")), Op::StartRestore(request("", ""))] {
        assert_eq!(lake.run("alice", op).await.unwrap_err().code, ErrorCode::NotSupported);
    }
}
