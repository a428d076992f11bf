//! Tests conversions through the service: who may start them, and how the workers share their leases.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ozone_common::env::mem_disk::MemDisk;
use ozone_common::id::ClientId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Batch;
use ozone_proto::om::v1::lifecycle::{Rule, Transition};
use ozone_proto::om::v1::{self as om, ConversionState, OmRequest, om_request::Op, om_response::Op as Reply};
use ozone_rpc::session::Peer;
use prost::Message;

use super::service_test::{ServiceFixture, address, block, client, gateway, setup};
use crate::background::Step;
use crate::background::work::{Progress, step};
use crate::log::Log;
use crate::tables::hold::{self, HoldRow};
use crate::tables::restore;

async fn call(fixture: &ServiceFixture, peer: Peer, op: Op) -> Result<Reply, Error> {
    let user = peer.user.clone();
    fixture.call_as(peer, fixture.sequence(), &user, OmRequest { op: Some(op), ..Default::default() }).await
}

fn worker(number: u8) -> Peer {
    Peer { client: ClientId::from_bytes([number; 16]), ..gateway() }
}

fn start(replication: &str) -> Op {
    Op::StartConversion(om::StartConversion {
        bucket: address(),
        replication: replication.into(),
        ..Default::default()
    })
}

/// Returns a bucket of three keys whose conversion to `replication` is queued.
async fn converting(replication: &str) -> ServiceFixture {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(3).await;
    for (index, key) in (0..).zip(["a", "b", "c"]) {
        fixture.put(key, &grant, index).await.unwrap();
    }
    fixture.call(start(replication)).await.unwrap();
    let mut progress = Progress::default();
    while !matches!(step(&fixture.om.work, &mut progress).await.unwrap(), Step::After(1000..)) {}
    fixture
}

async fn lease(fixture: &ServiceFixture, number: u8, limit: u32) -> Vec<om::WorkItem> {
    match call(fixture, worker(number), Op::LeaseWork(om::LeaseWork { limit, ..Default::default() })).await {
        Ok(Reply::WorkLeased(leased)) => leased.items,
        other => panic!("{other:?}"),
    }
}

fn keys(items: &[om::WorkItem]) -> String {
    items.iter().map(|item| String::from_utf8_lossy(&item.key)).collect()
}

/// Renews the lease of an item, and returns whether it is still valid.
async fn renew(fixture: &ServiceFixture, number: u8, item: &om::WorkItem) -> bool {
    let report = om::ReportWork { running: Vec::from_iter(item.id.clone()), results: Vec::new() };
    match call(fixture, worker(number), Op::ReportWork(report)).await {
        Ok(Reply::WorkReported(reported)) => reported.obsolete.is_empty(),
        other => panic!("{other:?}"),
    }
}

async fn fail(fixture: &ServiceFixture, number: u8, item: &om::WorkItem, error: Error) {
    let results = vec![om::WorkResult { id: item.id.clone(), error: Some(error.into()) }];
    call(fixture, worker(number), Op::ReportWork(om::ReportWork { running: Vec::new(), results })).await.unwrap();
}

async fn work_as(fixture: &ServiceFixture, user: &str) -> om::BucketWork {
    match call(fixture, client(2, user), Op::GetBucketWork(om::GetBucketWork { bucket: address() })).await {
        Ok(Reply::BucketWork(work)) => work,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_follower_redirects_the_calls_that_use_the_leaders_memory() {
    let fixture = converting("ONE").await;
    fixture.om.shared.log.is_leader.store(false, Ordering::SeqCst);
    for (peer, op) in [
        (worker(1), Op::LeaseWork(om::LeaseWork { limit: 1, ..Default::default() })),
        (worker(1), Op::ReportWork(om::ReportWork::default())),
        (client(2, "root"), Op::GetBucketWork(om::GetBucketWork { bucket: address() })),
        (client(2, "root"), Op::GetWorkSummary(om::GetWorkSummary {})),
        (client(2, "root"), Op::GetRangerStatus(om::GetRangerStatus::default())),
        (client(2, "root"), Op::RenewRead(om::RenewRead::default())),
        (client(2, "root"), Op::RecoverLease(om::RecoverLease { bucket: address(), path: "log".into() })),
        (client(2, "root"), Op::ListUsers(om::ListUsers::default())),
        (client(2, "root"), Op::GetUser(om::GetUser { user: "root".into() })),
    ] {
        let error = call(&fixture, peer, op).await.unwrap_err();
        assert_eq!((error.code, error.leader.as_deref()), (ErrorCode::NotLeader, Some("leader:9862")));
    }
}

#[tokio::test]
async fn workers_convert_a_bucket() {
    let fixture = converting("ONE").await;
    // The background loop has just read a summary, which is reused for a millisecond.
    fixture.clock.advance(1);
    let summary = fixture.om.work.work_summary().await.unwrap();
    assert_eq!(summary.total.unwrap().left, Some(om::WorkAmount { keys: 3, bytes: 3 * 4096 }));
    assert_eq!(summary.buckets[0].conversion(), ConversionState::Running);
    for item in lease(&fixture, 1, 8).await {
        let lookup = Op::LookupWork(om::LookupWork { id: item.id.clone() });
        let Ok(Reply::KeyFound(found)) = call(&fixture, worker(1), lookup).await else { panic!() };
        assert!(found.blocks[0].token.is_some());
        let replication = item.replication.clone();
        let acquire = om::AcquireGrant { blocks: 1, max_block_length: 1 << 20, replication, ..Default::default() };
        let Ok(Reply::Grant(grant)) = call(&fixture, worker(1), Op::AcquireGrant(acquire)).await else { panic!() };
        let rewrite = om::RewriteKey {
            generation: found.info.unwrap().generation,
            replication: item.replication.clone(),
            blocks: vec![block(&grant.ranges[0], 0, 4096)],
            grants: vec![grant.id],
            work: item.id.clone(),
            ..Default::default()
        };
        call(&fixture, worker(1), Op::RewriteKey(rewrite)).await.unwrap();
        assert!(!renew(&fixture, 1, &item).await);
    }
    assert_eq!(work_as(&fixture, "alice").await.conversion(), ConversionState::Done);
    assert_eq!(fixture.get("b", false).await.unwrap().info.unwrap().replication, "RATIS/ONE");
    fixture.check_invariants();
}

#[tokio::test]
async fn a_lease_is_exclusive_until_it_expires_and_survives_a_new_leader() {
    let fixture = converting("ONE").await;
    let (first, second) = (lease(&fixture, 1, 2).await, lease(&fixture, 2, 2).await);
    assert_eq!([keys(&first), keys(&second)], ["ab", "c"]);
    fixture.clock.advance(20_000);
    assert!(renew(&fixture, 1, &first[0]).await && !renew(&fixture, 1, &second[0]).await);
    fixture.clock.advance(20_000);
    assert_eq!(keys(&lease(&fixture, 3, 8).await), "bc");

    let fixture = fixture.restart();
    assert!(renew(&fixture, 1, &first[0]).await);
    assert_eq!(keys(&lease(&fixture, 2, 8).await), "bc");
    assert!(work_as(&fixture, "alice").await.has_workers);
    fixture.clock.advance(60_000);
    assert!(!work_as(&fixture, "alice").await.has_workers);
}

#[tokio::test]
async fn an_outage_pauses_its_replication_and_only_the_owner_sees_the_keys() {
    let fixture = converting("rs-3-2-1024k").await;
    let items = lease(&fixture, 1, 1).await;
    fail(&fixture, 1, &items[0], Error::new(ErrorCode::InsufficientDatanodes, "`a` needs 5 datanodes")).await;
    assert_eq!(lease(&fixture, 2, 8).await, []);
    for (user, key, message) in [("alice", "a", "`a` needs 5 datanodes"), ("bob", "", "")] {
        let om::WorkProblem { key: found, cause, .. } = work_as(&fixture, user).await.problems.remove(0);
        assert_eq!((&found[..], &*cause.unwrap().message), (key.as_bytes(), message));
    }
    fixture.clock.advance(10_000);
    assert_eq!(keys(&lease(&fixture, 2, 8).await), "abc");
}

#[tokio::test]
async fn a_copy_that_exceeds_the_quota_is_refused_before_it_starts() {
    let fixture = setup(1000, |_| {});
    let create = om::CreateBucket { address: address(), create_volume: true, quota_bytes: 4096, ..Default::default() };
    fixture.call(Op::CreateBucket(om::CreateBucket { replication: "ONE".into(), ..create })).await.unwrap();
    let acquire =
        om::AcquireGrant { blocks: 1, max_block_length: 1 << 20, replication: "ONE".into(), ..Default::default() };
    let Ok(Reply::Grant(grant)) = fixture.call(Op::AcquireGrant(acquire)).await else { panic!() };
    fixture.put("a", &grant, 0).await.unwrap();
    fixture.call(start("THREE")).await.unwrap();
    step(&fixture.om.work, &mut Progress::default()).await.unwrap();
    let item = lease(&fixture, 1, 1).await.remove(0);
    let lookup = Op::LookupWork(om::LookupWork { id: item.id });
    assert_eq!(call(&fixture, worker(1), lookup).await.unwrap_err().code, ErrorCode::QuotaExceeded);
}

#[tokio::test]
async fn only_a_copy_that_frees_space_uses_the_last_of_it() {
    for (replication, reserve) in [("THREE@SSD", 5_000_000), ("ONE@SSD", 5_000_000), ("ONE", 0)] {
        let fixture = converting(replication).await;
        *fixture.scm.usable_free.lock() = reserve + 2 * 4096;
        assert_eq!(keys(&lease(&fixture, 1, 8).await), "ab");
        let om::WorkProblem { key, cause, .. } = work_as(&fixture, "alice").await.problems.remove(0);
        assert_eq!((&key[..], cause.unwrap().code), (&b"c"[..], ErrorCode::DiskFull as u32));
        *fixture.scm.usable_free.lock() += 4096;
        fixture.clock.advance(5_000);
        assert_eq!(keys(&lease(&fixture, 2, 8).await), "c");
    }
}

#[tokio::test]
async fn a_smaller_copy_leaves_the_last_space_while_something_holds_the_old_blocks() {
    for holder in ["backup", "restore", "snapshot"] {
        let fixture = converting("ONE").await;
        let mut rows = Batch::new();
        match holder {
            "backup" => {
                let pin = Op::PinBlocks(om::PinBlocks { backup: "b".into(), ttl_ms: 3_600_000 });
                call(&fixture, client(2, "root"), pin).await.unwrap();
            }
            "restore" => hold::put(&mut rows, restore::HOLD, &HoldRow::default()),
            _ => {
                let snapshot = om::CreateSnapshot { bucket: address(), name: "s".into() };
                let start = om::StartConversion { bucket: address(), copy_retained: true, replication: "ONE".into() };
                fixture.call(Op::CreateSnapshot(snapshot)).await.unwrap();
                fixture.call(Op::StartConversion(start)).await.unwrap();
            }
        }
        fixture.om.shared.log.store().write(&rows).unwrap();
        *fixture.scm.usable_free.lock() = 5_000_000 + 2 * 4096;
        assert_eq!(keys(&lease(&fixture, 1, 8).await), "ab", "{holder}");
        let work = work_as(&fixture, "alice").await;
        assert_eq!(work.is_pinned, holder != "snapshot");
        assert!(work.problems[0].cause.as_ref().unwrap().message.contains("keeps the old data"), "{work:?}");
    }
}

#[tokio::test]
async fn a_smaller_copy_waits_for_deleted_blocks_before_it_takes_the_last_space() {
    let fixture = converting("ONE").await;
    let delete = om::DeleteKey { bucket: address(), key: "c".into(), ..Default::default() };
    fixture.call(Op::DeleteKey(delete)).await.unwrap();
    *fixture.scm.usable_free.lock() = 4 * 4096;
    assert_eq!(keys(&lease(&fixture, 1, 8).await), "a", "the three replicas of `c` still take their space");
}

#[tokio::test]
async fn work_pauses_before_it_would_use_the_reserve_of_the_om() {
    let disk = MemDisk::new();
    let fixture = converting("ONE").await.rebuild(|shared| shared.env.disk = Arc::new(disk.clone()));
    for (available, expected) in [(31 << 20, ""), (32 << 20, "abc")] {
        disk.faults.set_available(available);
        assert_eq!(keys(&lease(&fixture, 1, 8).await), expected);
    }
}

#[tokio::test]
async fn workers_share_the_free_space() {
    let fixture = converting("THREE@SSD").await;
    *fixture.scm.usable_free.lock() = 5_000_000 + 2 * 4096;
    let check = Op::CheckReplication(om::CheckReplication { replication: "THREE@SSD".into() });
    let Ok(Reply::ReplicationWarnings(checked)) = fixture.call(check).await else { panic!() };
    assert_eq!(checked.available_bytes, 2 * 4096);
    for (number, expected) in [(1, "a"), (2, "b"), (3, "")] {
        assert_eq!(keys(&lease(&fixture, number, 1).await), expected);
    }
}

#[tokio::test]
async fn invalid_requests_are_refused() {
    let fixture = converting("ONE").await;
    let cancel = Op::CancelConversion(om::CancelConversion { bucket: address() });
    let lease = |limit| Op::LeaseWork(om::LeaseWork { limit, ..Default::default() });
    let report = Op::ReportWork(om::ReportWork { running: vec![Default::default(); 257], results: Vec::new() });
    let lookup = Op::LookupWork(om::LookupWork { id: Some(om::WorkId { row: "junk".into(), sequence: 1 }) });
    let rules = |transitions: &[(&str, &str)]| {
        let transition = |(class, replication): &(&str, &str)| Transition {
            storage_class: (*class).into(),
            replication: (*replication).into(),
            ..Default::default()
        };
        let rules = vec![Rule { transitions: transitions.iter().map(transition).collect(), ..Rule::default() }];
        let (kind, document) =
            (om::SettingKind::Lifecycle as i32, Some(om::Lifecycle { rules }.encode_to_vec().into()));
        Op::PutSetting(om::PutSetting { address: address(), kind, document })
    };
    let (alice, bob) = (|| client(1, "alice"), || client(2, "bob"));
    for (peer, op, expected) in [
        (bob(), start(""), ErrorCode::PermissionDenied),
        (bob(), cancel, ErrorCode::PermissionDenied),
        (alice(), start("EC-SMALL/rs-3-2-1024k"), ErrorCode::InvalidArgument),
        (worker(1), lease(0), ErrorCode::InvalidArgument),
        (worker(1), lease(65), ErrorCode::InvalidArgument),
        (worker(1), report, ErrorCode::InvalidArgument),
        (worker(1), lookup, ErrorCode::KeyChanged),
        (alice(), rules(&[("STANDARD", "THREE")]), ErrorCode::InvalidArgument),
        (alice(), rules(&[("GLACIER", "")]), ErrorCode::InvalidArgument),
        (alice(), rules(&[("GLACIER", "TAPE")]), ErrorCode::InvalidArgument),
        (alice(), rules(&[("GLACIER", "THREE"), ("GLACIER", "ONE")]), ErrorCode::InvalidArgument),
    ] {
        assert_eq!(call(&fixture, peer, op.clone()).await.unwrap_err().code, expected, "{op:?}");
    }
    fixture.call(rules(&[("GLACIER", "THREE@HDD")])).await.unwrap();
}
