//! Tests that no value in a request gives its caller more than her permissions (docs/internals/asserted-values.md).

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op, om_response::Op as Reply};
use ozone_rpc::pki::CertificateRole;
use ozone_rpc::session::UserMethod;

use super::authorization_test::{certified, verified};
use super::job_test::{DAY_MS, expire_after, keep_versions, lifecycle};
use super::policy_test::{Lake, bytes, get, is_allowed, lake, put, put_with, statement};

impl Lake {
    /// Returns an OM in which alice's bucket is empty, has no directories, and stores inline values.
    pub(super) async fn of_objects(lock: Option<om::BucketLock>) -> Self {
        let this = Self::without_bucket(true);
        let create = om::CreateBucket { address: lake(), inline: 1, lock, create_volume: true, ..Default::default() };
        this.run("alice", Op::CreateBucket(create)).await.unwrap();
        this
    }

    /// Sends a request from the user's own client.
    pub(super) async fn run_directly(&self, user: &str, op: Op) -> Result<Reply, Error> {
        self.send(verified(user, UserMethod::AccessKey, &[], ""), user, None, op).await
    }

    async fn find(&self, key: &str) -> om::KeyFound {
        let Reply::KeyFound(found) = self.run("root", get(key)).await.unwrap() else { panic!("not a key") };
        found
    }

    pub(super) async fn version_of(&self, user: &str, write: Op) -> String {
        let Reply::KeyCommitted(committed) = self.run(user, write).await.unwrap() else { panic!("not a commit") };
        committed.version
    }

    pub(super) async fn has(&self, key: &str, version: &str) -> bool {
        let lookup = om::LookupKey { bucket: lake(), key: bytes(key), version: version.into(), ..Default::default() };
        match self.run("root", Op::LookupKey(lookup)).await {
            Err(error) if matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::VersionNotFound) => false,
            found => found.map(|_| true).unwrap(),
        }
    }

    /// Returns a commit of `key` with one new block of `user`.
    pub(super) async fn in_block(&self, user: &str, key: &str, length: u64) -> om::CommitKey {
        let acquire = om::AcquireGrant { blocks: 1, max_block_length: 1 << 20, ..Default::default() };
        let Reply::Grant(grant) = self.run_directly(user, Op::AcquireGrant(acquire)).await.unwrap() else { panic!() };
        let blocks = vec![super::service_test::block(&grant.ranges[0], 0, length)];
        om::CommitKey { bucket: lake(), key: bytes(key), length, blocks, grants: vec![grant.id], ..Default::default() }
    }
}

fn inline(key: &str, data: &str) -> om::CommitKey {
    let length = data.len() as u64;
    om::CommitKey {
        bucket: lake(),
        key: bytes(key),
        length,
        inline: bytes(data),
        is_inline: true,
        ..Default::default()
    }
}

fn approved() -> Option<om::ObjectMeta> {
    Some(om::ObjectMeta { tags: [("approved".into(), "yes".into())].into(), ..Default::default() })
}

fn backdate(key: &str) -> Op {
    Op::SetAttributes(om::SetAttributes {
        bucket: lake(),
        path: bytes(key),
        modified_ms: Some(1),
        ..Default::default()
    })
}

#[tokio::test]
async fn an_extension_must_continue_an_inline_value() {
    let lake = Lake::of_objects(None).await;
    lake.bucket_policy(vec![statement("Allow", "PutObject", "lake/*")]).await;
    for commit in [inline("small", "abc"), lake.in_block("alice", "large", 3).await] {
        lake.run_directly("alice", Op::CommitKey(om::CommitKey { meta: approved(), ..commit })).await.unwrap();
    }
    let refused = [
        inline("small", "xbcd"),
        inline("small", "ab"),
        inline("small", ""),
        inline("large", "abcd"),
        lake.in_block("bob", "small", 4).await,
        lake.in_block("bob", "large", 4).await,
        om::CommitKey { append: true, ..inline("small", "abcd") },
        om::CommitKey { version: "0".repeat(32), ..inline("small", "abcd") },
    ];
    for commit in refused {
        let op = Op::CommitKey(om::CommitKey { extends_inline: true, ..commit });
        assert_eq!(lake.run_directly("bob", op.clone()).await.unwrap_err().code, ErrorCode::InvalidArgument, "{op:?}");
    }
    let before = lake.find("small").await.info.unwrap();
    let meta = Some(om::ObjectMeta { user: [("by".into(), "bob".into())].into(), ..Default::default() });
    let extend = om::CommitKey { extends_inline: true, meta, ..inline("small", "abcd") };
    lake.run_directly("bob", Op::CommitKey(extend)).await.unwrap();
    let after = lake.find("small").await;
    let checksum = Some(om::Checksum::from_crc32c(ozone_common::checksum::crc32c(b"abcd")));
    let expected = before.meta.map(|meta| om::ObjectMeta { checksum, ..meta });
    assert_eq!((after.inline, after.info.unwrap().meta), (bytes("abcd"), expected));
    lake.0.check_invariants();
}

#[tokio::test]
async fn only_an_owner_replaces_the_bytes_of_a_key_with_tags() {
    for (user, meta, may_replace) in [("bob", approved(), false), ("bob", None, true), ("alice", approved(), true)] {
        for way in ["append", "false append", "truncate", "merge", "rewrite"] {
            let lake = Lake::of_objects(None).await;
            let old = if way == "merge" { lake.in_block("alice", "k", 3).await } else { inline("k", "abc") };
            lake.run_directly("alice", Op::CommitKey(om::CommitKey { meta: meta.clone(), ..old })).await.unwrap();
            lake.grant("user:bob:rwd", &["", "k"]).await;
            let om::CommitKey { bucket, key, blocks, grants, .. } = lake.in_block(user, "k", 3).await;
            let op = if way == "rewrite" {
                let om::KeyInfo { generation, replication, .. } = lake.find("k").await.info.unwrap();
                let rest = om::RewriteKey::default();
                Op::RewriteKey(om::RewriteKey { bucket, key, generation, replication, blocks, grants, ..rest })
            } else {
                let mode = om::OpenMode::Append as i32;
                let open =
                    om::OpenFile { bucket: bucket.clone(), path: key, mode, holder: "h".into(), ..Default::default() };
                let Reply::FileOpened(opened) = lake.run_directly(user, Op::OpenFile(open)).await.unwrap() else {
                    panic!()
                };
                let sync =
                    om::SyncFile { bucket, lease: opened.info.unwrap().lease, close: true, ..Default::default() };
                Op::SyncFile(match way {
                    "append" => om::SyncFile { inline: bytes("abcd"), is_inline: true, length: 4, ..sync },
                    "false append" => om::SyncFile { inline: bytes("xxxx"), is_inline: true, length: 4, ..sync },
                    "truncate" => om::SyncFile { anew: true, ..sync },
                    _ => om::SyncFile { replaces: 1, length: 3, blocks, grants, ..sync },
                })
            };
            assert_eq!(is_allowed(lake.run_directly(user, op).await), may_replace || way == "append", "{user} {way}");
        }
    }
}

#[tokio::test]
async fn an_asserted_time_shortens_the_life_of_no_version() {
    for way in ["set time", "copy", "copied marker"] {
        let lake = Lake::of_objects(Some(om::BucketLock::default())).await;
        lake.0.clock.advance(100 * DAY_MS);
        lake.run("alice", lifecycle(keep_versions(30))).await.unwrap();
        let old = lake.version_of("alice", put("k")).await;
        let write =
            om::ReplicaWrite { version: "x".into(), after_version: old.clone(), modified_ms: 1, ..Default::default() };
        let conditions = Some(om::Conditions { replica: Some(write), ..Default::default() });
        let ops = match way {
            "set time" => vec![put("k"), backdate("k"), backdate("k")],
            "copy" => vec![Op::CommitKey(om::CommitKey { conditions, ..inline("k", "new") })],
            _ => vec![Op::DeleteKey(om::DeleteKey {
                bucket: self::lake(),
                key: bytes("k"),
                conditions,
                ..Default::default()
            })],
        };
        for op in ops {
            let role = if way == "set time" { CertificateRole::FsGateway } else { CertificateRole::S3Gateway };
            let request = OmRequest { judged: true, op: Some(op), ..Default::default() };
            lake.0.call_as(certified(role, "gateway"), lake.0.sequence(), "alice", request).await.unwrap();
        }
        lake.pass_days(29).await;
        assert!(lake.has("k", &old).await, "{way}");
        lake.pass_days(2).await;
        assert!(!lake.has("k", &old).await, "{way}");
    }
}

#[tokio::test]
async fn a_backdated_file_keeps_its_age() {
    let lake = Lake::new(true).await;
    lake.0.clock.advance(100 * DAY_MS);
    lake.expect("alice", [put("k"), backdate("k"), lifecycle(expire_after("k", 30))].map(|op| (op, true))).await;
    lake.pass_days(29).await;
    assert_eq!(lake.find("k").await.info.unwrap().modified_ms, 1);
    lake.pass_days(2).await;
    assert!(!lake.has("k", "").await);
}

#[tokio::test]
async fn a_native_acl_weakens_no_lock() {
    let lake = Lake::of_objects(Some(om::BucketLock { mode: 2, days: 10, years: 0 })).await;
    lake.grant("user:bob:rw", &[""]).await;
    lake.grant("user:bob:rw[DEFAULT]", &[""]).await;
    let retain = |mode, days| {
        let lock = Some(om::Lock { mode, until_ms: days * DAY_MS, held: None });
        put_with("k", om::ObjectMeta { lock, ..Default::default() })
    };
    let hold = |held| {
        let lock = Some(om::Lock { held: Some(held), ..Default::default() });
        Op::SetLock(om::SetLock { bucket: self::lake(), key: bytes("k"), lock, ..Default::default() })
    };
    let weaker = [hold(false), retain(2, 9), retain(1, 11)];
    lake.expect("bob", [(retain(2, 11), true), (hold(true), true)]).await;
    lake.expect("bob", weaker.clone().map(|op| (op, false))).await;
    lake.bucket_policy(vec![statement("Allow", "PutObject*", "lake/*")]).await;
    lake.expect("bob", weaker.map(|op| (op, true))).await;
}

#[tokio::test]
async fn a_batch_bypasses_governance_only_for_the_keys_that_allow_it() {
    for (own, other) in [("own", "of another"), ("own and long", "other")] {
        let lake = Lake::of_objects(Some(om::BucketLock { mode: 1, days: 10, years: 0 })).await;
        let versions = vec![lake.version_of("alice", put(own)).await, lake.version_of("alice", put(other)).await];
        lake.bucket_policy(vec![statement("Allow", "*", "lake/own*")]).await;
        lake.grant("user:bob:rd", &["", other]).await;
        let keys = vec![bytes(own), bytes(other)];
        let delete = om::DeleteKeys { bucket: self::lake(), keys, versions, bypass_governance: true };
        lake.run("bob", Op::DeleteKeys(delete)).await.unwrap();
        assert_eq!([lake.has(own, "").await, lake.has(other, "").await], [false, true]);
    }
}
