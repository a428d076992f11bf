//! Tests the service from request to response, with an in-memory log and a fake SCM.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::config::TimeSpan;
use ozone_common::env::ManualClock;
use ozone_common::id::{BlockId, ClientId, ClusterId};
use ozone_common::peer::{ClusterSecret, PeerRole};
use ozone_common::token::Operations;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::common::v1::{Block, BlockRange};
use ozone_proto::om::v1::{self as om, OmRequest, OmResponse, om_request::Op, om_response::Op as Reply};
use ozone_proto::scm::v1::scm_request;
use ozone_rpc::Credentials;
use ozone_rpc::session::{IncomingCall, Peer};
use ozone_rpc::startup::Listeners;
use prost::Message;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Om;
use super::Shared;
use super::test_support::{FakeScm, LocalLog, env, node};
use crate::background::{Step, Wakers, grant_expiry, key_purge, reclaim};
use crate::config::Config;
use crate::core::{Hint, Settings, invariants};
use crate::log::Log;

pub(super) struct ServiceFixture {
    pub(super) om: Om<LocalLog>,
    pub(super) scm: Arc<FakeScm>,
    pub(super) clock: Arc<ManualClock>,
    secret: Credentials,
    next_sequence: AtomicU64,
}

pub(super) fn setup(blocks_per_container: u32, configure: impl FnOnce(&mut Config)) -> ServiceFixture {
    let mut config = Config { pool_small_blocks: 100, ..Config::default() };
    configure(&mut config);
    let clock = Arc::new(ManualClock::at(1_000_000));
    let secret = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([5; 16]), [7; 32]));
    let scm = Arc::new(FakeScm::new(blocks_per_container));
    let log = LocalLog::new(clock.clone(), config.settings(), Arc::new(Wakers::default()));
    let om = Om::new(Shared::new(log, config, secret.cluster, env(&clock), scm.clone()), secret.keys().clone(), None);
    ServiceFixture { om, scm, clock, secret, next_sequence: AtomicU64::new(1) }
}

fn into_shared(om: Om<LocalLog>) -> Shared<LocalLog> {
    let shared = om.shared.clone();
    drop(om);
    Arc::into_inner(shared).unwrap()
}

impl ServiceFixture {
    /// Simulates a restart: creates a new service on the same rows, in the next term.
    pub(super) fn restart(self) -> Self {
        let Shared { log, config, cluster, env, .. } = into_shared(self.om);
        log.term.fetch_add(1, Ordering::SeqCst);
        let shared = Shared::new(log, config, cluster, env, self.scm.clone());
        Self { om: Om::new(shared, self.secret.keys().clone(), None), ..self }
    }

    /// Changes the state that the parts share, and creates them again.
    pub(super) fn rebuild(self, change: impl FnOnce(&mut Shared<LocalLog>)) -> Self {
        let mut shared = into_shared(self.om);
        change(&mut shared);
        Self { om: Om::new(shared, self.secret.keys().clone(), None), ..self }
    }

    pub(super) async fn call_as(
        &self,
        peer: Peer,
        sequence: u64,
        user: &str,
        request: OmRequest,
    ) -> Result<Reply, Error> {
        let call = IncomingCall {
            peer: Arc::new(peer),
            sequence,
            lowest_unanswered: 0,
            deadline: Instant::now() + Duration::from_secs(60),
            request_id: "r".into(),
            user: user.into(),
            request: request.encode_to_vec().into(),
        };
        let reply = self.om.serve(call).await?;
        Ok(OmResponse::decode(reply).unwrap().op.unwrap())
    }

    pub(super) fn sequence(&self) -> u64 {
        self.next_sequence.fetch_add(1, Ordering::SeqCst)
    }

    /// Sends a request as a client of the user `alice`.
    pub(super) async fn call(&self, op: Op) -> Result<Reply, Error> {
        self.call_as(
            client(1, "alice"),
            self.sequence(),
            "alice",
            OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) },
        )
        .await
    }

    pub(super) async fn create_bucket(&self) -> om::BucketInfo {
        let create = om::CreateBucket { address: address(), create_volume: true, ..Default::default() };
        let Reply::Bucket(info) = self.call(Op::CreateBucket(create)).await.unwrap() else { panic!() };
        info
    }

    pub(super) async fn acquire_grant(&self, blocks: u32) -> om::Grant {
        let acquire = om::AcquireGrant { blocks, max_block_length: 1 << 20, ..Default::default() };
        let Reply::Grant(grant) = self.call(Op::AcquireGrant(acquire)).await.unwrap() else { panic!() };
        grant
    }

    pub(super) async fn put(&self, key: &'static str, grant: &om::Grant, block_index: u32) -> Result<Reply, Error> {
        let range = &grant.ranges[0];
        self.call(Op::CommitKey(om::CommitKey {
            bucket: address(),
            key: Bytes::from_static(key.as_bytes()),
            length: 4096,
            blocks: vec![block(range, block_index, 4096)],
            grants: vec![grant.id],
            ..Default::default()
        }))
        .await
    }

    pub(super) async fn get(&self, key: &'static str, refresh: bool) -> Result<om::KeyFound, Error> {
        let key = Bytes::from_static(key.as_bytes());
        let lookup = om::LookupKey { bucket: address(), key, want_data: true, refresh, ..Default::default() };
        match self.call(Op::LookupKey(lookup)).await? {
            Reply::KeyFound(found) => Ok(found),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(invariants::check(&*self.om.shared.log.store()).unwrap(), Vec::<String>::new());
    }
}

pub(super) fn client(id: u8, user: &str) -> Peer {
    Peer {
        credential: ozone_rpc::session::PeerCredential::None,
        role: PeerRole::Client,
        client: ClientId::from_bytes([id; 16]),
        authenticated: false,
        user: user.into(),
        address: None,
    }
}

pub(super) fn gateway() -> Peer {
    Peer {
        credential: ozone_rpc::session::PeerCredential::None,
        role: PeerRole::Gateway,
        client: ClientId::from_bytes([9; 16]),
        authenticated: true,
        user: String::new(),
        address: None,
    }
}

pub(super) fn address() -> Option<om::BucketAddress> {
    Some(om::BucketAddress { volume: "s3v".into(), bucket: "photos".into() })
}

pub(super) fn block(range: &BlockRange, index: u32, length: u64) -> Block {
    Block { id: range.container << 24 | u64::from(range.first_local + index), epoch: range.epoch, length, crc32c: 1 }
}

fn error_code<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorCode {
    result.unwrap_err().code
}

#[tokio::test]
async fn rejects_commit_to_recreated_bucket() {
    let fixture = setup(1000, |_| {});
    let old = fixture.create_bucket().await;
    fixture.call(Op::DeleteBucket(om::DeleteBucket { address: address() })).await.unwrap();
    let new = fixture.create_bucket().await;
    assert_ne!(old.id, new.id);
    let commit = |bucket_id| {
        fixture.call(Op::CommitKey(om::CommitKey {
            bucket: address(),
            key: "k".into(),
            bucket_id,
            ..Default::default()
        }))
    };
    assert_eq!(error_code(commit(old.id).await), ErrorCode::BucketChanged);
    assert_eq!(error_code(fixture.get("k", false).await.map(|_| Reply::Empty(om::Empty {}))), ErrorCode::KeyNotFound);
    commit(new.id).await.unwrap();
    commit(0).await.unwrap();
    fixture.check_invariants();
}

#[tokio::test]
async fn puts_gets_and_deletes_key_with_valid_tokens() {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(10).await;
    assert_eq!((grant.ranges.len(), grant.ranges[0].count, grant.min_replicas), (1, 10, 2));
    let range = &grant.ranges[0];
    assert_eq!(range.replicas, [1, 2, 3].map(node));
    let token = range.token.as_ref().unwrap();
    let first = BlockId::new(block(range, 0, 1).id).unwrap();
    let key = fixture.secret.token_key();
    let claims = token.claims().unwrap();
    assert_eq!(claims.expires_ms, grant.expires_ms - 30_000, "tokens expire early by the maximum clock skew");
    key.check(&claims, &token.mac, Operations::WRITE, first, range.epoch, 1_000_000).unwrap();
    assert_eq!(claims.max_length, 1 << 20);

    fixture.put("cat.jpg", &grant, 0).await.unwrap();
    assert_eq!(
        error_code(fixture.put("dog.jpg", &grant, 0).await),
        ErrorCode::InvalidBlock,
        "a block can be committed only once"
    );
    let found = fixture.get("cat.jpg", false).await.unwrap();
    let located = &found.blocks[0];
    assert_eq!(located.replicas, [1, 2, 3].map(node));
    let token = located.token.as_ref().unwrap();
    key.check(&token.claims().unwrap(), &token.mac, Operations::READ, first, range.epoch, 1_059_999).unwrap();
    assert!(key.check(&token.claims().unwrap(), &token.mac, Operations::READ, first, 1, 1_060_000).is_err());
    assert_eq!(found.info.unwrap().owner, "alice");

    let delete = om::DeleteKey { bucket: address(), key: "cat.jpg".into(), must_exist: true, ..Default::default() };
    fixture.call(Op::DeleteKey(delete.clone())).await.unwrap();
    assert_eq!(error_code(fixture.call(Op::DeleteKey(delete)).await), ErrorCode::KeyNotFound);
    assert_eq!(error_code(fixture.get("cat.jpg", false).await), ErrorCode::KeyNotFound);
    fixture.check_invariants();

    // No blocks go to the SCM while a reader may hold a token. Afterwards, they are sent once, in one batch.
    let Step::After(ms) = key_purge::step(&fixture.om.blocks).await.unwrap() else { panic!() };
    assert_eq!(ms, 60_000);
    fixture.clock.advance(ms);
    assert_eq!(key_purge::step(&fixture.om.blocks).await.unwrap(), Step::Again);
    assert_eq!(key_purge::step(&fixture.om.blocks).await.unwrap(), Step::Idle);
    let deletes = fixture.scm.deletes.lock().clone();
    assert_eq!(deletes.len(), 1);
    assert_eq!(deletes[0].containers[0].ranges[0].first, range.first_local);
}

#[tokio::test]
async fn read_lease_keeps_only_its_blocks_until_its_limit() {
    let fixture = setup(1000, |config| config.read_lease_max = TimeSpan::mins(5));
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(10).await;
    fixture.put("key", &grant, 0).await.unwrap();
    let read = fixture.get("key", false).await.unwrap().blocks;
    fixture.put("key", &grant, 1).await.unwrap();
    fixture.put("key", &grant, 2).await.unwrap();
    let renew = async |blocks: &[_], locate| match fixture
        .call(Op::RenewRead(om::RenewRead { blocks: blocks.to_vec(), locate }))
        .await?
    {
        Reply::ReadRenewed(renewed) => Ok::<_, Error>(renewed.blocks),
        other => panic!("{other:?}"),
    };
    let freed = async || {
        while key_purge::step(&fixture.om.blocks).await.unwrap() == Step::Again {}
        fixture.check_invariants();
        let deletes = fixture.scm.deletes.lock();
        let ranges = deletes.iter().flat_map(|batch| &batch.containers).flat_map(|container| &container.ranges);
        let locals = ranges.flat_map(|range| range.first..range.first + range.count);
        locals.map(|local| local - grant.ranges[0].first_local).collect::<Vec<_>>()
    };
    for _ in 0..5 {
        fixture.clock.advance(30_000);
        renew(&read, false).await.unwrap();
        fixture.clock.advance(30_000);
        assert_eq!(freed().await, [1], "the block without a lease is freed on time");
    }
    let fresh = renew(&read, true).await.unwrap();
    let (token, id) = (fresh[0].token.as_ref().unwrap(), BlockId::new(read[0].block.unwrap().id).unwrap());
    fixture.secret.token_key().check(&token.claims().unwrap(), &token.mac, Operations::READ, id, 1, 1_359_999).unwrap();
    assert_eq!((&fresh[0].replicas, fresh[0].block), (&read[0].replicas, read[0].block));
    assert_eq!(renew(&fresh, true).await.unwrap_err().code, ErrorCode::InvalidToken, "a lease cannot extend itself");
    let mut other = read.clone();
    other[0].block.as_mut().unwrap().id += 2;
    assert_eq!(renew(&other, true).await.unwrap_err().code, ErrorCode::InvalidToken, "the token is for another block");

    fixture.clock.advance(60_000);
    assert_eq!(renew(&read, true).await.unwrap_err().code, ErrorCode::InvalidToken, "the limit is reached");
    renew(&read, false).await.unwrap();
    assert_eq!(freed().await, [1, 0]);
}

#[tokio::test]
async fn purge_waits_when_next_delete_is_not_yet_due() {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(10).await;
    // Each put after the first overwrites the key, which deletes a block.
    for block in 0..3 {
        fixture.clock.advance(1);
        fixture.put("key", &grant, block).await.unwrap();
    }
    fixture.clock.advance(59_999);
    assert_eq!(key_purge::step(&fixture.om.blocks).await.unwrap(), Step::After(1));
    assert_eq!(fixture.scm.deletes.lock().len(), 1);
}

#[tokio::test]
async fn purge_batches_slow_stream_of_deletes() {
    const GAP_MS: u64 = 50;
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(20).await;
    // Overwrite the key for one second. Each put after the first deletes a block, which is due a minute later.
    for block in 0..20 {
        fixture.put("key", &grant, block).await.unwrap();
        fixture.clock.advance(GAP_MS);
    }
    fixture.clock.advance(59_000);
    let (wakers, shutdown) = (Arc::new(Wakers::default()), CancellationToken::new());
    let started = std::time::Instant::now();
    let purge = tokio::spawn(key_purge::run_loop(fixture.om.blocks.clone(), wakers.clone(), shutdown.clone()));
    let freed = || -> u32 {
        fixture.scm.deletes.lock().iter().flat_map(|d| &d.containers).flat_map(|c| &c.ranges).map(|r| r.count).sum()
    };
    while freed() < 19 {
        assert!(started.elapsed() < Duration::from_secs(60), "{} blocks were freed", freed());
        tokio::time::sleep(Duration::from_millis(GAP_MS)).await;
        fixture.clock.advance(GAP_MS);
        wakers.wake(Hint::DeletedBlocks);
    }
    shutdown.cancel();
    purge.await.unwrap();
    let (batches, time) = (fixture.scm.deletes.lock().len(), started.elapsed());
    assert!(batches as u128 <= 1 + time.as_millis() / 500, "{batches} batches in {time:?}");
}

#[tokio::test]
async fn retried_acquire_returns_same_grant_and_wastes_no_blocks() {
    let fixture = setup(1000, |_| {});
    let acquire = || OmRequest {
        judged: false,
        origin: None,
        shard_map_version: 1,
        op: Some(Op::AcquireGrant(om::AcquireGrant { blocks: 10, max_block_length: 1 << 20, ..Default::default() })),
    };
    let first = fixture.call_as(client(1, "alice"), 7, "alice", acquire()).await.unwrap();
    let again = fixture.call_as(client(1, "alice"), 7, "alice", acquire()).await.unwrap();
    assert_eq!(first, again);
    let Reply::Grant(first) = first else { panic!() };
    let next = fixture.acquire_grant(10).await;
    assert_eq!(
        next.ranges[0].first_local,
        first.ranges[0].first_local + 10,
        "the blocks of the retry return to the pool"
    );
    assert_eq!(next.ranges[0].container, first.ranges[0].container, "small writers share a container");
}

#[tokio::test]
async fn failed_write_raises_epoch_before_commit() {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(10).await;
    let range = grant.ranges[0].clone();
    let report = |grant: u64, peer| {
        let op = Op::ReportFailedWrite(om::ReportFailedWrite {
            grant,
            container: range.container,
            epoch: range.epoch,
            failed: vec![node(2).datanode],
            reason: "timed out".into(),
        });
        fixture.call_as(
            peer,
            fixture.sequence(),
            "alice",
            OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) },
        )
    };
    let higher = Block { epoch: range.epoch + 1, ..block(&range, 0, 4096) };
    let commit = |block: Block| {
        fixture.call(Op::CommitKey(om::CommitKey {
            bucket: address(),
            key: "k".into(),
            length: 4096,
            blocks: vec![block],
            grants: vec![grant.id],
            ..Default::default()
        }))
    };
    assert_eq!(error_code(commit(higher).await), ErrorCode::InvalidBlock, "the higher epoch is not recorded yet");
    assert_eq!(error_code(report(grant.id, client(2, "bob")).await), ErrorCode::GrantExpired, "another writer's grant");
    assert_eq!(fixture.scm.count(|op| matches!(op, scm_request::Op::ReportFailedReplicas(_))), 0);
    let Reply::FailedWrite(reply) = report(grant.id, client(1, "alice")).await.unwrap() else { panic!() };
    assert_eq!((reply.epoch, reply.members), (range.epoch + 1, vec![node(1), node(3)]));
    let token = reply.seal_token.unwrap();
    let sealed = BlockId::new(higher.id).unwrap();
    let key = fixture.secret.token_key();
    key.check(&token.claims().unwrap(), &token.mac, Operations::SEAL, sealed, reply.epoch, 1_000_000).unwrap();
    assert!(key.check(&token.claims().unwrap(), &token.mac, Operations::SEAL, sealed, range.epoch, 1_000_000).is_err());
    commit(higher).await.unwrap();
    assert_eq!(fixture.get("k", false).await.unwrap().blocks[0].replicas, [node(1), node(3)]);
    let next = fixture.acquire_grant(5).await;
    assert_ne!(next.ranges[0].epoch, range.epoch, "new grants must not use the old epoch");
    fixture.check_invariants();
}

#[tokio::test]
async fn unrenewed_grant_expires_and_frees_its_ids() {
    let fixture = setup(1000, |config| config.grant_ttl = TimeSpan::mins(10));
    fixture.create_bucket().await;
    let (kept, abandoned) = (fixture.acquire_grant(10).await, fixture.acquire_grant(10).await);
    fixture.put("a", &abandoned, 3).await.unwrap();
    fixture.clock.advance(300_000);
    let Reply::Grant(renewed) = fixture.call(Op::RenewGrant(om::RenewGrant { grant: kept.id })).await.unwrap() else {
        panic!()
    };
    assert_eq!(renewed.expires_ms, kept.expires_ms + 300_000);
    assert!(renewed.ranges[0].token.as_ref().unwrap().expires_ms > kept.ranges[0].token.as_ref().unwrap().expires_ms);
    assert!(matches!(grant_expiry::step(&fixture.om.shared).await.unwrap(), Step::After(_)));
    fixture.clock.advance(300_000);
    assert_eq!(grant_expiry::step(&fixture.om.shared).await.unwrap(), Step::Again);
    assert!(matches!(grant_expiry::step(&fixture.om.shared).await.unwrap(), Step::After(_)));
    assert_eq!(error_code(fixture.put("b", &abandoned, 4).await), ErrorCode::GrantExpired);
    fixture.put("b", &kept, 4).await.unwrap();
    fixture.check_invariants();
    fixture.clock.advance(60_000);
    while key_purge::step(&fixture.om.blocks).await.unwrap() == Step::Again {}
    let freed: u32 =
        fixture.scm.deletes.lock().iter().flat_map(|d| &d.containers).flat_map(|c| &c.ranges).map(|r| r.count).sum();
    assert_eq!(freed, 9, "all ten IDs are freed except the committed one");
}

#[tokio::test]
async fn pool_batches_allocations_and_avoids_excluded_datanodes() {
    let fixture = setup(60, |_| {});
    for _ in 0..4 {
        fixture.acquire_grant(20).await;
    }
    fixture.om.shared.tasks.close();
    fixture.om.shared.tasks.wait().await;
    fixture.om.shared.tasks.reopen();
    assert!(fixture.scm.count(|op| matches!(op, scm_request::Op::AllocateBlocks(_))) <= 2);
    let acquire = om::AcquireGrant {
        blocks: 5,
        max_block_length: 1 << 20,
        exclude: vec![node(3).datanode],
        ..Default::default()
    };
    fixture.scm.containers.lock().clear();
    fixture.scm.containers.lock().insert(50, (60, 1, Vec::new()));
    let Reply::Grant(grant) = fixture.call(Op::AcquireGrant(acquire)).await.unwrap() else { panic!() };
    assert!(grant.ranges.iter().all(|range| !range.replicas.contains(&node(3))), "{grant:?}");
    fixture.scm.down.store(true, Ordering::SeqCst);
    fixture.clock.advance(Config::default().pool_ttl.as_millis());
    let acquire = om::AcquireGrant { blocks: 5, max_block_length: 1 << 20, ..Default::default() };
    assert_eq!(
        error_code(fixture.call(Op::AcquireGrant(acquire)).await),
        ErrorCode::SafeMode,
        "expired IDs are not granted"
    );
}

#[tokio::test]
async fn pool_prefers_fast_and_local_datanodes_but_does_not_require_them() {
    let fixture = setup(8, |_| {});
    // All later containers are on the datanodes 1, 2 and 3.
    fixture.scm.containers.lock().insert(1, (0, 1, [4, 5, 6].map(node).into()));
    let container = async |host: &str, avoid: &[u8]| {
        let acquire = om::AcquireGrant {
            blocks: 4,
            max_block_length: 256 << 20,
            host: host.into(),
            avoid: avoid.iter().map(|number| node(*number).datanode).collect(),
            ..Default::default()
        };
        let Reply::Grant(grant) = fixture.call(Op::AcquireGrant(acquire)).await.unwrap() else { panic!() };
        grant.ranges.iter().map(|range| range.container).min().unwrap()
    };
    assert_ne!(container("dn1", &[]).await, 1);
    assert_ne!(container("", &[5]).await, 1);
    assert_eq!(container("dn4", &[]).await, 1);
    assert_eq!(container("dn1", &[1]).await, 1, "a slow datanode is avoided even on the writer's host");
    // No container avoids both datanodes, so any is accepted.
    assert!(container("dn4", &[1, 4]).await > 0);
}

#[tokio::test]
async fn location_cache_refreshes_on_demand_and_survives_scm_outage() {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(10).await;
    fixture.put("a", &grant, 0).await.unwrap();
    let scm_requests = || fixture.scm.count(|op| matches!(op, scm_request::Op::GetContainers(_)));
    for _ in 0..5 {
        fixture.get("a", false).await.unwrap();
    }
    assert_eq!(scm_requests(), 0, "the allocation cached the location");
    fixture.clock.advance(1000);
    fixture.get("a", true).await.unwrap();
    fixture.get("a", true).await.unwrap();
    assert_eq!(scm_requests(), 1, "simultaneous refreshes share one request");
    fixture.clock.advance(61_000);
    fixture.get("a", false).await.unwrap();
    fixture.get("a", false).await.unwrap();
    assert_eq!(scm_requests(), 2, "an expired entry is fetched once");
    fixture.scm.down.store(true, Ordering::SeqCst);
    fixture.get("a", false).await.unwrap();
    fixture.clock.advance(1000);
    assert_eq!(
        fixture.get("a", true).await.unwrap().blocks[0].replicas,
        [1, 2, 3].map(node),
        "the cached location is used"
    );
}

#[tokio::test]
async fn pool_drops_all_ids_of_closed_containers() {
    let fixture = setup(25, |_| {});
    fixture.acquire_grant(1).await;
    *fixture.scm.closed.lock() = vec![1, 2, 3];
    fixture.clock.advance(100);
    assert_eq!(fixture.acquire_grant(1).await.ranges[0].container, 4, "only container 4 is still open");
    fixture.scm.closed.lock().push(4);
    fixture.clock.advance(100);
    assert!(fixture.acquire_grant(1).await.ranges[0].container > 4);
    fixture.scm.down.store(true, Ordering::SeqCst);
    fixture.clock.advance(100);
    assert!(fixture.acquire_grant(1).await.ranges[0].container > 4, "the pool grants blocks while the SCM is down");
}

#[tokio::test]
async fn grants_are_striped_and_rotate_over_containers() {
    let fixture = setup(10, |_| {});
    let mut used = std::collections::BTreeSet::new();
    for _ in 0..2 {
        let grant = fixture.acquire_grant(20).await;
        assert_eq!(grant.ranges.iter().map(|range| range.count).collect::<Vec<_>>(), [4; 5]);
        used.extend(grant.ranges.iter().map(|range| range.container));
    }
    assert_eq!(used.len(), 10);
    fixture.check_invariants();
}

#[tokio::test]
async fn reservations_track_committed_block_lengths() {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    fixture.put("a", &fixture.acquire_grant(10).await, 0).await.unwrap();
    fixture.clock.advance(Config::default().pool_ttl.as_millis());
    fixture.acquire_grant(10).await;
    let last = fixture.scm.calls.lock().pop();
    let Some(scm_request::Op::AllocateBlocks(request)) = last else { panic!("{last:?}") };
    assert_eq!(request.reserve_bytes, u64::from(request.count) * 4096);
}

#[tokio::test]
async fn one_scan_expires_all_overdue_grants() {
    let fixture = setup(1000, |_| {});
    for _ in 0..200 {
        fixture.acquire_grant(1).await;
    }
    fixture.clock.advance(Config::default().grant_ttl.as_millis());
    assert_eq!(grant_expiry::step(&fixture.om.shared).await.unwrap(), Step::Again);
    assert_eq!(grant_expiry::step(&fixture.om.shared).await.unwrap(), Step::Idle);
    fixture.check_invariants();
}

#[tokio::test]
async fn inline_values_are_verified_on_commit_and_returned_with_their_checksum() {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    fixture.om.shared.log.members.store(3, Ordering::SeqCst);
    let crc = ozone_common::checksum::crc32c(b"hello");
    let commit = |inline: &'static str| {
        let (bucket, inline, inline_crc32c) = (address(), inline.into(), Some(crc));
        let commit = om::CommitKey { bucket, key: "k".into(), length: 5, is_inline: true, ..Default::default() };
        fixture.call(Op::CommitKey(om::CommitKey { inline, inline_crc32c, ..commit }))
    };
    assert_eq!(error_code(commit("hellO").await), ErrorCode::ChecksumMismatch);
    assert_eq!(error_code(fixture.get("k", false).await), ErrorCode::KeyNotFound);
    commit("hello").await.unwrap();
    assert_eq!(fixture.get("k", false).await.unwrap().inline_crc32c, Some(crc));
    let sync = om::SyncFile { bucket: address(), length: 5, is_inline: true, close: true, ..Default::default() };
    let sync = om::SyncFile { inline: "hellO".into(), inline_crc32c: Some(crc), ..sync };
    assert_eq!(error_code(fixture.call(Op::SyncFile(sync)).await), ErrorCode::ChecksumMismatch);
}

#[tokio::test]
async fn inline_values_require_enough_group_members() {
    let fixture = setup(1000, |_| {});
    assert_eq!(fixture.create_bucket().await.inline_max, 0, "a single OM cannot provide two replicas");
    let commit = || {
        fixture.call(Op::CommitKey(om::CommitKey {
            bucket: address(),
            key: "k".into(),
            length: 5,
            inline: "hello".into(),
            is_inline: true,
            ..Default::default()
        }))
    };
    assert_eq!(error_code(commit().await), ErrorCode::TooLarge);
    fixture.om.shared.log.members.store(3, Ordering::SeqCst);
    commit().await.unwrap();
    let found = fixture.get("k", false).await.unwrap();
    assert!(found.is_inline && found.inline == "hello" && found.blocks.is_empty());
    let Reply::Bucket(info) = fixture.call(Op::InfoBucket(om::InfoBucket { address: address() })).await.unwrap() else {
        panic!()
    };
    assert_eq!((info.used_bytes, info.used_replicated_bytes, info.key_count, info.inline_max), (5, 15, 1, 4096));
    fixture.check_invariants();
}

#[tokio::test]
async fn completes_upload_and_frees_parts_on_delete() {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    let initiate = om::InitiateUpload { bucket: address(), key: "big".into(), ..Default::default() };
    let Reply::UploadInitiated(initiated) = fixture.call(Op::InitiateUpload(initiate)).await.unwrap() else { panic!() };
    let acquire = om::AcquireGrant { blocks: 8, max_block_length: 8 << 20, ..Default::default() };
    let Reply::Grant(grant) = fixture.call(Op::AcquireGrant(acquire)).await.unwrap() else { panic!() };
    let part = |number: u32, block_index: u32| {
        let length = 5 << 20;
        fixture.call(Op::CommitPart(om::CommitPart {
            bucket: address(),
            key: "big".into(),
            upload: initiated.upload.clone(),
            part: number,
            length,
            md5: vec![number as u8; 16].into(),
            blocks: vec![block(&grant.ranges[0], block_index, length)],
            grants: vec![grant.id],
            ..Default::default()
        }))
    };
    for (number, block_index) in [(1, 0), (2, 1), (5, 2), (2, 3)] {
        part(number, block_index).await.unwrap();
    }
    assert_eq!(error_code(part(10_001, 4).await), ErrorCode::InvalidArgument);
    let list = om::ListParts {
        bucket: address(),
        key: "big".into(),
        upload: initiated.upload.clone(),
        after_part: 1,
        limit: 1,
    };
    let Reply::Parts(page) = fixture.call(Op::ListParts(list)).await.unwrap() else { panic!() };
    assert_eq!((page.parts.len(), page.parts[0].part, page.truncated), (1, 2, true));
    let complete = || {
        let completed_part = |part: u32| om::CompletedPart { part, md5: vec![part as u8; 16].into(), checksum: None };
        fixture.call(Op::CompleteUpload(om::CompleteUpload {
            bucket: address(),
            key: "big".into(),
            upload: initiated.upload.clone(),
            parts: vec![completed_part(1), completed_part(2)],
            expected_length: 10 << 20,
            ..Default::default()
        }))
    };
    let Reply::KeyCommitted(first) = complete().await.unwrap() else { panic!() };
    let Reply::KeyCommitted(again) = complete().await.unwrap() else { panic!() };
    assert_eq!(first.generation, again.generation);
    let found = fixture.get("big", false).await.unwrap();
    assert_eq!(found.blocks.iter().map(|b| b.offset).collect::<Vec<_>>(), [0, 5 << 20]);
    for (data_offset, data_length, expected) in
        [(0, 1, 1), ((5 << 20) - 1, 1, 1), ((5 << 20) - 1, 2, 2), (5 << 20, 0, 1), (10 << 20, 0, 0), (0, 0, 2)]
    {
        let lookup = om::LookupKey {
            bucket: address(),
            key: "big".into(),
            want_data: true,
            data_offset,
            data_length,
            ..Default::default()
        };
        let Reply::KeyFound(found) = fixture.call(Op::LookupKey(lookup)).await.unwrap() else { panic!() };
        assert_eq!(found.blocks.len(), expected, "{data_length} bytes from {data_offset}");
    }
    let info = found.info.unwrap();
    assert_eq!((info.length, info.parts.len(), info.meta.unwrap().etag_parts), (10 << 20, 2, 2));
    fixture.check_invariants();
    let delete = om::DeleteKeys { bucket: address(), keys: vec!["big".into(), "absent".into()], ..Default::default() };
    fixture.call(Op::DeleteKeys(delete)).await.unwrap();
    fixture.check_invariants();
    assert_eq!(reclaim::step(&fixture.om.shared, 1).await.unwrap(), Step::Again);
    assert_eq!(reclaim::step(&fixture.om.shared, 1).await.unwrap(), Step::Idle);
    fixture.check_invariants();
    fixture.call(Op::DeleteBucket(om::DeleteBucket { address: address() })).await.unwrap();
    fixture.check_invariants();
}

#[tokio::test]
async fn secrets_are_limited_to_owners_admins_and_authenticated_gateways() {
    let fixture = setup(10, |_| {});
    let call_as = |peer: Peer, user: &str, op: Op| {
        let user = user.to_owned();
        let fixture = &fixture;
        async move {
            fixture
                .call_as(
                    peer,
                    fixture.sequence(),
                    &user,
                    OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) },
                )
                .await
        }
    };
    let get = |user: &str| Op::GetSecret(om::GetSecret { user: user.into(), create: true, another: false });
    let Reply::Secret(created) = call_as(client(1, "alice"), "alice", get("alice")).await.unwrap() else { panic!() };
    assert!(created.created && created.access_key == "alice" && created.secret_key.len() == 64);
    let Reply::Secret(same) = call_as(client(2, "root"), "root", get("alice")).await.unwrap() else { panic!() };
    assert_eq!((same.secret_key.as_str(), same.created), (created.secret_key.as_str(), false));
    assert_eq!(error_code(call_as(client(3, "bob"), "bob", get("alice")).await), ErrorCode::PermissionDenied);
    assert_eq!(
        error_code(call_as(client(3, "bob"), "alice", get("alice")).await),
        ErrorCode::PermissionDenied,
        "a client cannot act as another user"
    );
    assert_eq!(error_code(call_as(client(2, "root"), "root", get("a/b")).await), ErrorCode::InvalidArgument);
    let lookup = |key: &str| Op::LookupSecret(om::LookupSecret { access_key: key.into(), ..Default::default() });
    let Reply::Secret(found) = call_as(gateway(), "", lookup("alice")).await.unwrap() else { panic!() };
    assert_eq!((found.user.as_str(), found.secret_key), ("alice", created.secret_key));
    assert_eq!(error_code(call_as(gateway(), "", lookup("nobody")).await), ErrorCode::SecretNotFound);
    assert_eq!(error_code(call_as(client(2, "root"), "root", lookup("alice")).await), ErrorCode::PermissionDenied);
    let revoke = Op::RevokeSecret(om::RevokeSecret { user: "alice".into(), ..Default::default() });
    call_as(client(1, "alice"), "alice", revoke).await.unwrap();
    assert_eq!(error_code(call_as(gateway(), "", lookup("alice")).await), ErrorCode::SecretNotFound);
}

/// After a second shard is added, a request with the old shard map is rejected before it is executed.
#[tokio::test]
async fn rejects_stale_shard_map_version() {
    let fixture = setup(10, |_| {});
    fixture.create_bucket().await;
    let info = async |version| {
        let op = Some(Op::InfoBucket(om::InfoBucket { address: address() }));
        fixture
            .call_as(
                client(1, "alice"),
                fixture.sequence(),
                "alice",
                OmRequest { shard_map_version: version, judged: false, origin: None, op },
            )
            .await
    };
    let call_as = async |user: &str, op| {
        let request = OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) };
        fixture.call_as(client(2, user), fixture.sequence(), user, request).await
    };
    let get = || Op::GetShardMap(om::GetShardMap {});
    let Reply::ShardMap(map) = call_as("alice", get()).await.unwrap() else { panic!() };
    assert_eq!(map.shards, 1);
    assert!(info(map.version).await.is_ok());
    assert_eq!(error_code(call_as("alice", Op::AddShard(om::AddShard {})).await), ErrorCode::PermissionDenied);
    let Reply::ShardMap(added) = call_as("root", Op::AddShard(om::AddShard {})).await.unwrap() else { panic!() };
    assert_eq!((added.shards, call_as("alice", get()).await.unwrap()), (2, Reply::ShardMap(added)));
    let stale = info(map.version).await.unwrap_err();
    assert_eq!((stale.code, stale.retry), (ErrorCode::ShardMoved, RetryClass::AfterRefresh), "{stale}");
    assert!(info(added.version).await.is_ok());
}

#[tokio::test]
async fn rejects_invalid_requests_with_specific_error_codes() {
    let fixture = setup(10, |_| {});
    let raw = |request: OmRequest| fixture.call_as(client(1, "alice"), fixture.sequence(), "alice", request);
    assert_eq!(
        error_code(raw(OmRequest { shard_map_version: 1, judged: false, origin: None, op: None }).await),
        ErrorCode::NotSupported
    );
    assert_eq!(
        error_code(fixture.call(Op::InfoBucket(om::InfoBucket { address: None })).await),
        ErrorCode::InvalidArgument
    );
    let bad = Some(om::BucketAddress { volume: "s3v".into(), bucket: "../x".into() });
    assert_eq!(
        error_code(fixture.call(Op::DeleteBucket(om::DeleteBucket { address: bad })).await),
        ErrorCode::InvalidBucketName
    );
    fixture.create_bucket().await;
    for (blocks, max_block_length) in [(0, 1), (1025, 1), (1, 0), (1, (256 << 20) + 1)] {
        let acquire = om::AcquireGrant { blocks, max_block_length, ..Default::default() };
        assert_eq!(
            error_code(fixture.call(Op::AcquireGrant(acquire)).await),
            ErrorCode::InvalidArgument,
            "{blocks} {max_block_length}"
        );
    }
    let acquire = om::AcquireGrant { blocks: 1, max_block_length: 1, exclude: vec!["x".into()], ..Default::default() };
    assert_eq!(error_code(fixture.call(Op::AcquireGrant(acquire)).await), ErrorCode::InvalidArgument);
    let too_many = om::DeleteKeys { bucket: address(), keys: vec!["k".into(); 1001], ..Default::default() };
    assert_eq!(error_code(fixture.call(Op::DeleteKeys(too_many)).await), ErrorCode::InvalidArgument);
    let both = om::CommitKey { bucket: address(), key: "k".into(), inline: "x".into(), ..Default::default() };
    assert_eq!(error_code(fixture.call(Op::CommitKey(both)).await), ErrorCode::InvalidArgument);
    let Reply::Status(status) = fixture.call(Op::Status(om::Status {})).await.unwrap() else { panic!() };
    assert!(status.leader && status.writable && status.shard_map_version == 1);
    fixture.check_invariants();
}

#[tokio::test]
async fn serves_over_tcp_and_stops_on_shutdown() {
    use ozone_rpc::session::{CallOptions, Identity, SessionClient, SessionOptions};
    use tokio_util::sync::CancellationToken;

    let env = ozone_common::env::Env::system();
    let secret = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([5; 16]), [7; 32]));
    let config = Config { rpc_bind: "127.0.0.1:0".into(), http_bind: "127.0.0.1:0".into(), ..Config::default() };
    let wakers = Arc::new(Wakers::default());
    let settings = Settings {
        read_token_ttl_ms: 60_000,
        inline_max: 4096,
        acl_enabled: false,
        public_without_acl: false,
        lease_soft_limit_ms: 60_000,
        limits: &crate::core::Limits::SMALL,
    };
    let log = LocalLog::new(env.clock.clone(), settings, wakers.clone());
    let shutdown = CancellationToken::new();
    let scm = Arc::new(FakeScm::new(100));
    let listeners = Listeners::bind(&config.rpc_bind, &config.http_bind, config.security_enabled).await.unwrap();
    let (secret2, env2) = (secret.clone(), env.clone());
    let handle = crate::server::serve(config, secret2, env2, listeners, None, log, scm, wakers, None, shutdown.clone());
    let handle = handle.await.unwrap();
    let address = handle.rpc_address().to_string();
    let call = async |identity, user: Option<&str>, op| {
        let session = SessionClient::connect(
            "om.Sessions",
            vec![address.clone()],
            identity,
            env.clone(),
            SessionOptions::default(),
        );
        let options = CallOptions {
            deadline: Instant::now() + Duration::from_secs(60),
            request_id: "r".into(),
            user: user.map(Arc::from),
        };
        let request = OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) }.encode_to_vec();
        let reply = session.unwrap().call(request.into(), &options).await?;
        Ok::<_, Error>(OmResponse::decode(reply).unwrap().op.unwrap())
    };
    let create = || Op::CreateVolume(om::CreateVolume { volume: "vol".into(), ..Default::default() });
    let user = || Identity::User("alice".into());
    let Reply::Volume(volume) = call(user(), None, create()).await.unwrap() else { panic!() };
    assert_eq!(volume.owner, "alice");
    assert_eq!(error_code(call(user(), None, create()).await), ErrorCode::VolumeAlreadyExists);
    let lookup = || Op::LookupSecret(om::LookupSecret { access_key: "x".into(), ..Default::default() });
    let gateway = Identity::Role(PeerRole::Gateway, secret.clone());
    assert_eq!(error_code(call(gateway, None, lookup()).await), ErrorCode::SecretNotFound);
    assert_eq!(error_code(call(user(), None, lookup()).await), ErrorCode::PermissionDenied);
    let info = || Op::InfoVolume(om::InfoVolume { volume: "vol".into() });
    let gateway = Identity::Role(PeerRole::Gateway, secret);
    assert!(call(gateway, Some("bob"), info()).await.is_ok());
    shutdown.cancel();
    tokio::time::timeout(Duration::from_secs(60), handle.join()).await.unwrap().unwrap();
}
