//! Tests which buckets a user sees, and which blocks she is granted.

use ozone_common::ErrorCode;
use ozone_common::limits::BLOCK_LENGTH_MAX;
use ozone_common::name::POSIX_ACL;
use ozone_common::replication::Replication;
use ozone_proto::common::v1::BlockRange;
use ozone_proto::om::v1::{self as om, om_request::Op, om_response::Op as Reply};
use ozone_rpc::session::Peer;
use serde_json::json;

use super::policy_test::{Lake, at, document, is_allowed, lake, statement};
use super::service_test::gateway;

const GIB: u64 = 1 << 30;

impl Lake {
    /// Returns the names that a user lists through a gateway, with a session policy unless that is empty.
    pub async fn listed(&self, user: &str, protocol: &str, session_policy: &str) -> Result<String, ErrorCode> {
        let (protocol, session_policy) = (protocol.to_owned(), session_policy.to_owned());
        let owner = if protocol == "s3" { user.to_owned() } else { String::new() };
        let origin = Some(om::CallOrigin { protocol, session_policy, ..Default::default() });
        let list = Op::ListBuckets(om::ListBuckets { volume: "s3v".into(), owner, ..Default::default() });
        let reply = self.send(gateway(), user, origin, list).await.map_err(|error| error.code)?;
        let Reply::Buckets(page) = reply else { panic!("{reply:?}") };
        Ok(Vec::from_iter(page.buckets.into_iter().map(|info| info.address.unwrap().bucket)).join(" "))
    }

    async fn assert_lists(&self, user: &str, session_policy: &str, expected: &str) {
        for protocol in ["s3", "console"] {
            let listed = self.listed(user, protocol, session_policy).await;
            assert_eq!(listed.as_deref(), Ok(expected), "{user} over {protocol}");
        }
    }

    /// Returns whether a user who connects directly is granted a block, once earlier answers have expired.
    pub async fn gets_blocks(&self, user: &str) -> bool {
        self.0.clock.advance(60_000);
        let acquire = om::AcquireGrant { blocks: 1, max_block_length: 1, ..Default::default() };
        is_allowed(self.send(self.0.direct_peer(2, user).await, user, None, Op::AcquireGrant(acquire)).await)
    }

    async fn share_root(&self, entries: &str) {
        let extended = [(POSIX_ACL.to_owned(), entries.to_owned().into())].into();
        let set = om::SetAttributes { bucket: lake(), mode: Some(0o710), extended, ..Default::default() };
        self.enforce_modes(None).await;
        self.run("alice", Op::SetAttributes(set)).await.unwrap();
    }
}

#[tokio::test]
async fn a_user_lists_the_buckets_that_she_may_use() {
    for acl_enabled in [true, false] {
        let lake = Lake::new(acl_enabled).await;
        lake.create(at("s3v", "other"), None).await;
        for (user, expected) in [("alice", "lake other"), ("root", "lake other"), ("bob", "")] {
            let listed = lake.listed(user, "console", "").await;
            assert_eq!(listed.as_deref(), Ok(expected));
        }
        lake.assert_lists("bob", "", "").await;
        lake.bucket_policy(vec![statement("Allow", "GetObject", "lake/data/*")]).await;
        lake.assert_lists("bob", "", "lake").await;
        lake.share_root("user:carol:--x,group::---").await;
        lake.assert_lists("carol", "", "lake").await;
        lake.assert_lists("dave", "", "").await;

        lake.attach("app", false, &[statement("Allow", "*", "other/*")]).await;
        lake.assert_lists("app", "", "other").await;
        lake.attach("monitor", false, &[statement("Allow", "ListAllMyBuckets", "*")]).await;
        lake.assert_lists("monitor", "", "").await;

        // An owner finds a bucket that refuses her, but her restricted session does not.
        let mut deny = statement("Deny", "*", "lake/*");
        deny["Principal"] = json!("*");
        let deny = document(&[deny]).into_bytes();
        lake.run("alice", super::policy_test::setting(om::SettingKind::Policy, deny)).await.unwrap();
        lake.assert_lists("alice", "", "lake other").await;
        for user in ["alice", "root"] {
            lake.assert_lists(user, &document(&[statement("Allow", "GetObject", "other/*")]), "other").await;
        }
        let denied = document(&[statement("Allow", "*", "*"), statement("Deny", "ListAllMyBuckets", "*")]);
        assert_eq!(lake.listed("alice", "console", &denied).await, Err(ErrorCode::PermissionDenied));
    }
}

#[tokio::test]
async fn only_a_user_who_may_write_somewhere_gets_blocks() {
    let lake = Lake::new(true).await;
    assert!(lake.gets_blocks("alice").await && lake.gets_blocks("root").await);
    lake.grant("user:bob:rl", &[""]).await;
    assert!(!lake.gets_blocks("bob").await);
    let mut conditional = statement("Allow", "PutObject", "lake/inbox/*");
    conditional["Condition"] = json!({"StringEquals": {"s3:x-amz-storage-class": "STANDARD_IA"}});
    lake.bucket_policy(vec![conditional]).await;
    assert!(lake.gets_blocks("bob").await);
    lake.bucket_policy(vec![statement("Allow", "GetObject", "lake/*"), statement("Deny", "PutObject", "lake/a/*")])
        .await;
    assert!(!lake.gets_blocks("bob").await);
    lake.grant("group:configured:w", &[""]).await;
    assert!(lake.gets_blocks("bob").await);
    lake.bucket_policy(vec![statement("Deny", "PutObject", "lake/*")]).await;
    assert!(!lake.gets_blocks("bob").await);

    lake.share_root("user:carol:--x,user:reader:--x,group::---").await;
    lake.attach("reader", false, &[statement("Allow", "Get*", "*")]).await;
    lake.attach("app", false, &[statement("Allow", "*", "lake/*")]).await;
    for (user, expected) in [("carol", true), ("dave", false), ("reader", false), ("app", true)] {
        assert_eq!(lake.gets_blocks(user).await, expected, "{user}");
    }

    // A grant ends with the permission.
    let carol = lake.0.direct_peer(3, "carol").await;
    let acquire = om::AcquireGrant { blocks: 1, max_block_length: 1, ..Default::default() };
    let Ok(Reply::Grant(grant)) = lake.0.call_from(&carol, Op::AcquireGrant(acquire)).await else { panic!() };
    lake.share_root("group::---").await;
    lake.0.clock.advance(60_000);
    let renewal = lake.0.call_from(&carol, Op::RenewGrant(om::RenewGrant { grant: grant.id })).await;
    assert_eq!(renewal.err(), Some(ErrorCode::PermissionDenied));
}

/// Acquires large blocks until the OM refuses. Returns the grants, and the bytes that their tokens admit.
async fn exhaust(lake: &Lake, peer: &Peer, replication: &str) -> (Vec<om::Grant>, u64) {
    let replicas = replication.parse::<Replication>().unwrap().replicas() as u64;
    let (replication, max_block_length) = (replication.to_owned(), BLOCK_LENGTH_MAX);
    let acquire =
        Op::AcquireGrant(om::AcquireGrant { replication, blocks: 64, max_block_length, ..Default::default() });
    let (mut grants, mut bytes) = (Vec::new(), 0);
    loop {
        match lake.0.call_from(peer, acquire.clone()).await {
            Ok(Reply::Grant(grant)) => {
                let admitted = |it: &BlockRange| u64::from(it.count) * it.token.as_ref().unwrap().max_length;
                bytes += replicas * grant.ranges.iter().map(admitted).sum::<u64>();
                grants.push(grant);
            }
            refused => break assert_eq!(refused.err(), Some(ErrorCode::Overloaded)),
        }
    }
    (grants, bytes)
}

#[tokio::test]
async fn the_tokens_of_a_user_admit_three_quarters_of_the_free_space() {
    for replication in ["THREE", "EC/rs-6-3-1024k"] {
        let lake = Lake::new(true).await;
        let alice = lake.0.direct_peer(2, "alice").await;
        for (free, allowance, writers_min) in
            [(40 * GIB, 30 * GIB, 100), (4000 * GIB, 3000 * GIB, 200), (0, 4 * GIB, 50)]
        {
            *lake.0.scm.available.lock() = free;
            lake.0.clock.advance(10_000);
            let (grants, bytes) = exhaust(&lake, &alice, replication).await;
            assert!(allowance - GIB / 16 < bytes && bytes <= allowance, "{replication}: {bytes} of {free}");
            assert!(grants.len() >= writers_min, "{replication}: {} writers in {free}", grants.len());
            assert_eq!(grants[0].max_block_length == BLOCK_LENGTH_MAX, free != 0);
            assert_eq!(grants.last().unwrap().max_block_length, 16 << 20);
            for grant in grants {
                lake.0.call_from(&alice, Op::ReleaseGrant(om::ReleaseGrant { grant: grant.id })).await.unwrap();
            }
        }
        lake.0.check_invariants();
    }
}
