//! Tests that an upload or a restore gives an object only the ACLs and tags that its user may set.

use ozone_proto::om::v1::{self as om, SettingKind, om_request::Op, om_response::Op as Reply};
use prost::Message;
use serde_json::{Value, json};

use super::policy_test::{Lake, acl_object, bytes, get, lake, put, put_with, remove, setting, statement};
use super::restore_test::{chmod, plan, snapshot, start};

/// Returns metadata whose ACL lets `user` read, or everybody if that is empty.
fn readable_by(user: &str) -> om::ObjectMeta {
    let grantee = if user.is_empty() { om::S3Grantee::AllUsers } else { om::S3Grantee::User };
    let grant = om::S3Grant { grantee: grantee.into(), user: user.into(), permission: om::S3Permission::Read.into() };
    om::ObjectMeta { acl: Some(om::S3Acl { grants: vec![grant] }), ..Default::default() }
}

fn tagged() -> om::ObjectMeta {
    om::ObjectMeta { tags: [("class".to_owned(), "x".to_owned())].into(), ..Default::default() }
}

/// Returns the statements that allow a restore, and the `further` actions on objects.
fn writer(further: &[&str]) -> Vec<Value> {
    let actions = ["GetObject*", "PutObject", "DeleteObject"].iter().chain(further);
    actions.map(|action| statement("Allow", action, "lake/*")).chain([statement("Allow", "List*", "lake")]).collect()
}

fn if_tagged(effect: &str) -> Value {
    let mut statement = statement(effect, "GetObject", "lake/k");
    statement["Condition"] = json!({"StringEquals": {"s3:ExistingObjectTag/class": "x"}});
    statement
}

impl Lake {
    async fn with_s3_acls(is_enabled: bool) -> Self {
        let lake = Self::new(true).await;
        let block = setting(SettingKind::PublicAccessBlock, om::PublicAccessBlock::default().encode_to_vec());
        let controls = om::OwnershipControls { ownership: om::ObjectOwnership::ObjectWriter.into() };
        let ownership = is_enabled.then(|| setting(SettingKind::OwnershipControls, controls.encode_to_vec()));
        lake.expect("alice", ownership.into_iter().chain([block]).map(|op| (op, true))).await;
        lake
    }

    async fn meta_of(&self, key: &str) -> om::ObjectMeta {
        let Ok(Reply::KeyFound(found)) = self.run("root", get(key)).await else { panic!("no key `{key}`") };
        found.info.unwrap().meta.unwrap_or_default()
    }

    async fn has_entry_of_carol(&self, path: &str) -> bool {
        let get = Op::GetAcl(om::GetAcl { object: Some(acl_object(path)) });
        let Ok(Reply::Acl(acl)) = self.run("root", get).await else { panic!("no ACL of `{path}`") };
        acl.entries.iter().any(|entry| entry.contains("carol"))
    }
}

#[tokio::test]
async fn an_upload_shares_its_object_only_with_the_permission() {
    for has_acls in [false, true] {
        let lake = Lake::with_s3_acls(has_acls).await;
        for (further, is_allowed) in [(&[][..], false), (&["PutObjectAcl", "PutObjectTagging"][..], true)] {
            lake.bucket_policy(writer(further)).await;
            for (meta, expected) in [
                (readable_by("bob"), true),
                (readable_by("alice"), true),
                (readable_by("carol"), is_allowed),
                (readable_by(""), is_allowed),
                (tagged(), is_allowed || has_acls),
            ] {
                let (bucket, key) = (self::lake(), bytes("k"));
                let upload = om::InitiateUpload { bucket, key, meta: Some(meta.clone()) };
                lake.expect("bob", [put_with("k", meta), Op::InitiateUpload(upload)].map(|op| (op, expected))).await;
            }
        }
        // With ACLs enabled, a writer owns her objects.
        lake.grant("user:dave:rw", &[""]).await;
        lake.expect("dave", [(put_with("a", readable_by("")), has_acls), (put_with("b", tagged()), true)]).await;
    }
}

#[tokio::test]
async fn an_s3_acl_returns_only_for_a_user_who_may_set_it() {
    for is_native in [false, true] {
        let lake = Lake::with_s3_acls(true).await;
        lake.grant("user:bob:rw[DEFAULT]", &[""]).await;
        let puts = [put_with("k", readable_by("")), put_with("private", readable_by("alice")), snapshot()];
        let deletes = [remove("k", false), remove("private", false)];
        lake.expect("alice", puts.into_iter().chain(deletes).map(|op| (op, true))).await;
        match is_native {
            true => lake.grant("user:bob:rwl", &[""]).await,
            false => lake.bucket_policy(writer(&[])).await,
        }
        let causes = lake.restore_as_planned("bob", "").await;
        assert!(matches!(&causes[..], [only] if only.starts_with("k: its S3 ACL was not restored")), "{causes:?}");
        assert_eq!((lake.meta_of("k").await.acl, lake.meta_of("private").await.acl), (None, readable_by("alice").acl));

        lake.bucket_policy(writer(&["PutObjectAcl"])).await;
        lake.expect("alice", [(remove("k", false), true)]).await;
        assert_eq!(lake.restore_as_planned("bob", "").await, [""; 0]);
        assert_eq!(lake.meta_of("k").await.acl, readable_by("").acl);
    }
}

#[tokio::test]
async fn a_revoked_native_entry_returns_only_for_a_user_who_may_change_the_acl() {
    for (rights, user, returns) in [("rwld", "bob", false), ("a", "bob", true), ("rwld", "alice", true)] {
        for (removed, path, refused) in [("", "d/f", 1), ("d/f", "d/f", 1), ("d", "d", 2), ("d", "d/f", 1)] {
            let lake = Lake::new(true).await;
            lake.grant(&format!("user:bob:{rights}"), &[""]).await;
            lake.grant(&format!("user:bob:{rights}[DEFAULT]"), &[""]).await;
            lake.expect("alice", [(put("d/f"), true)]).await;
            lake.grant("user:carol:r", &["d", "d/f"]).await;
            let change = if removed.is_empty() { put("d/f") } else { remove(removed, false) };
            lake.expect("alice", [(snapshot(), true), (change, true)]).await;

            let causes = lake.restore_as_planned(user, path).await;
            assert_eq!(causes.len(), if returns { 0 } else { refused }, "{rights} {removed} {path}: {causes:?}");
            assert!(causes.iter().all(|cause| cause.contains("its native ACL was not restored")), "{causes:?}");
            assert_eq!(lake.has_entry_of_carol("d/f").await, returns);
            assert_eq!(lake.has_entry_of_carol("d").await, returns || removed != "d");
            lake.expect("bob", [(get("d/f"), true)]).await;
        }
    }
}

#[tokio::test]
async fn an_object_returns_without_tags_that_are_refused_unless_they_protect_it() {
    for (policy_of_carol, returns) in [(None, true), (Some("Allow"), true), (Some("Deny"), false)] {
        let lake = Lake::new(true).await;
        let steps = [put_with("k", tagged()), snapshot(), remove("k", false), remove("open/a", false)];
        lake.expect("alice", steps.map(|op| (op, true))).await;
        lake.attach("bob", false, &writer(&[])).await;
        if let Some(effect) = policy_of_carol {
            lake.attach("carol", false, &[if_tagged(effect)]).await;
        }
        let causes = lake.restore_as_planned("bob", "").await;
        let cause = if returns { "k: its tags were not restored" } else { "k: the user may not set its tags" };
        assert!(matches!(&causes[..], [only] if only.starts_with(cause)), "{causes:?}");
        assert_eq!(lake.has_key("k").await, returns);
        assert!(!returns || lake.meta_of("k").await.tags.is_empty());

        lake.attach("bob", false, &writer(&["PutObjectTagging"])).await;
        assert_eq!(lake.restore_as_planned("bob", "").await, [""; 0]);
        assert_eq!(lake.meta_of("k").await.tags, tagged().tags);
    }
}

#[tokio::test]
async fn the_buckets_owner_and_an_objects_owner_get_all_of_it_back() {
    for (user, removed) in [("alice", "d/k"), ("bob", "d/k"), ("bob", "d")] {
        let lake = Lake::with_s3_acls(true).await;
        lake.bucket_policy(writer(&[])).await;
        let meta = om::ObjectMeta { acl: readable_by("carol").acl, ..tagged() };
        let share =
            om::SetS3Acl { bucket: self::lake(), key: bytes("d/k"), acl: meta.acl.clone(), ..Default::default() };
        lake.expect("bob", [put_with("d/k", tagged()), Op::SetS3Acl(share)].map(|op| (op, true))).await;
        lake.expect("alice", [snapshot(), remove(removed, false)].map(|op| (op, true))).await;
        assert_eq!(lake.restore_as_planned(user, "d").await, [""; 0]);
        let restored = lake.meta_of("d/k").await;
        assert_eq!((restored.acl, restored.tags), (meta.acl, meta.tags));
    }
}

#[tokio::test]
async fn a_revoked_mode_or_posix_entry_returns_only_for_the_owner() {
    let set_acl = |path: &str, acl: &str| {
        let extended = [(ozone_common::name::POSIX_ACL.to_owned(), bytes(acl))].into();
        Op::SetAttributes(om::SetAttributes { bucket: lake(), path: bytes(path), extended, ..Default::default() })
    };
    let (with_carol, without_carol) = ("user:bob:rwx,user:carol:r-x,group::---", "user:bob:rwx,group::---");
    for (user, returns) in [("bob", false), ("alice", true)] {
        for (mode, acl, changes) in [
            (0o670, with_carol, vec![set_acl("d/f", without_carol), remove("d/f", false)]),
            (0o670, with_carol, vec![remove("d", false)]),
            (0o674, without_carol, vec![put("d/f"), chmod("d/f", 0o670)]),
        ] {
            let lake = Lake::new(false).await;
            lake.enforce_modes(Some(0o777)).await;
            let directory = [put("d/f"), chmod("d", 0o771), set_acl("d", with_carol)];
            let file = [chmod("d/f", mode), set_acl("d/f", acl), snapshot()];
            lake.expect("alice", directory.into_iter().chain(file).chain(changes).map(|op| (op, true))).await;

            let causes = lake.restore_as_planned(user, "d").await;
            assert_eq!(causes.is_empty(), returns);
            assert!(causes.iter().all(|it| it.contains("its mode or POSIX ACL was not restored")), "{causes:?}");
            lake.expect("carol", [(get("d/f"), returns)]).await;
            lake.expect("bob", [(get("d/f"), true)]).await;
        }
    }
}

#[tokio::test]
async fn a_dry_run_names_what_is_refused_below_a_deleted_directory() {
    let lake = Lake::new(true).await;
    lake.enforce_modes(Some(0o755)).await;
    lake.expect("alice", [put_with("d/k", tagged()), snapshot(), remove("d", false)].map(|op| (op, true))).await;
    lake.bucket_policy(writer(&[])).await;
    let Ok(Reply::RestorePlan(mut planned)) = lake.run("bob", plan("d")).await else { panic!("no plan") };
    planned.changes.retain(|change| !change.cause.is_empty());
    // Each cause goes on to name the innermost directory that exists.
    for skipped in [planned.changes, lake.restore("bob", start("d", "")).await.skipped_changes] {
        let is_right = |it: &om::RestoreChange| it.path == "d/k" && it.cause.starts_with("its tags were not restored");
        assert!(matches!(&skipped[..], [only] if is_right(only)), "{skipped:?}");
    }
}
