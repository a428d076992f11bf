//! Checks that the cost per key does not grow with the number of keys. These tests are small versions of the benchmark
//! with 100 million keys (docs/benchmarks.md).

use std::ops::Bound;
use std::path::Path;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, checksum};
use ozone_common::Error;
use ozone_common::config::ByteSize;
use ozone_common::env::Env;
use ozone_common::id::{BucketId, ClientId, ClusterId, ContainerId, DirectoryId, GrantId};
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_common::peer::ClusterSecret;
use ozone_common::replication::Replication;
use ozone_consensus::Call;
use ozone_consensus::group::GROUP_TABLES;
use ozone_consensus::network::Member;
use ozone_kvstore::rocks::{MemoryBudget, RocksOptions, RocksStore, count_blocks_read};
use ozone_kvstore::{Direction, Read};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{OmResponse, om_response::Op};
use ozone_rpc::Credentials;
use prost::Message;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::bulk::{FillOptions, fill};
use crate::core::command::{AcquireGrant, Address, Command, CommitKey, Conditions, Data, Intent, ObjectMetadata};
use crate::core::lifecycle::plan::{self, Cursor, Limits};
use crate::core::lifecycle::test_support::put_rules;
use crate::core::{Core, NamespaceView, find_bucket, invariants};
use crate::server::open_member;
use crate::tables::grant::GrantRange;
use crate::tables::{TABLES, expiry, key, usage};

/// Maximum bytes on disk per small file, including all overhead.
const KEY_BYTES_MAX: f64 = 130.0;
/// Maximum bytes on disk per key in the expiry index.
const EXPIRY_ENTRY_BYTES_MAX: f64 = 30.0;
/// The store's memory limit, which is a fraction of the size of the larger test's rows.
const STORE_MEMORY: usize = 16 << 20;

/// Returns a pseudorandom hash of `n`.
fn hash(n: u64) -> u64 {
    checksum(CrcAlgorithm::Crc64Nvme, &n.to_be_bytes())
}

/// Returns the 40-character name of key `n`.
fn name(n: u64) -> Bytes {
    format!("freon/{n:010}-{:016x}{:07x}", hash(n), hash(!n) >> 36).into()
}

fn address() -> Address {
    Address { volume: VolumeName::new("vol1").unwrap(), bucket: BucketName::new("bucket1").unwrap() }
}

fn config(dir: &Path) -> Config {
    Config { data: dir.into(), store_memory: ByteSize(STORE_MEMORY as u64), ..Config::default() }
}

fn secret() -> Credentials {
    Credentials::from(ClusterSecret::new(ClusterId::from_bytes([1; 16]), [2; 32]))
}

async fn fill_keys(dir: &Path, first: u64, keys: u64) -> Result<(), Error> {
    let Address { volume, bucket } = address();
    let name = |n| name(first + n);
    let options = FillOptions { volume, bucket, keys, name: &name, threads: 2, progress: &|_| {} };
    fill(&config(dir), &secret(), &Env::system(), options).await
}

async fn open(dir: &Path) -> Member<Core> {
    let (stopped, config) = (CancellationToken::new(), config(dir));
    let member = open_member(&config, String::new(), &secret(), &Env::system(), Default::default(), stopped.clone())
        .await
        .unwrap();
    stopped.cancel();
    member
}

/// Opens the store of a stopped OM, and returns the store and its memory budget.
fn open_store(dir: &Path) -> (RocksStore, MemoryBudget) {
    let stores = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let store = stores.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("store")).max().unwrap();
    let memory = MemoryBudget::with_total(STORE_MEMORY);
    let tables: Vec<_> = TABLES.iter().copied().chain(GROUP_TABLES).collect();
    let options = RocksOptions { memory: memory.clone(), ..RocksOptions::default() };
    (RocksStore::open(&store, &tables, &options).unwrap(), memory)
}

/// Returns the mean number of data blocks read for a page of 1,000 keys, over pages that start at random keys.
fn mean_blocks_per_page(store: &RocksStore, bucket: BucketId, keys: u64) -> f64 {
    let page = |n| {
        let from = key::key(bucket, &name(hash(n) % (keys - 1000)));
        let read = || {
            let rows = store.scan(key::TABLE, Bound::Included(&from), Bound::Unbounded, Direction::Forward).unwrap();
            assert_eq!(rows.take(1000).filter(Result::is_ok).count(), 1000);
        };
        count_blocks_read(read).1.data as f64
    };
    (0..30).map(page).sum::<f64>() / 30.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cost_per_key_is_independent_of_key_count() {
    for keys in [50_000, 300_000] {
        let dir = tempfile::tempdir().unwrap();
        fill_keys(dir.path(), 0, keys).await.unwrap();
        let (store, memory) = open_store(dir.path());
        let bucket = BucketId(find_bucket(&store, &address()).unwrap().id);
        assert_eq!(usage::get(&store, bucket, DirectoryId::ROOT).unwrap().keys, keys);
        let on_disk = store.table_bytes(key::TABLE).unwrap() as f64 / keys as f64;
        assert!(on_disk <= KEY_BYTES_MAX, "{on_disk} bytes per key with {keys} keys");

        let get = |n| store.get(key::TABLE, &key::key(bucket, &name(hash(n) % keys))).unwrap().unwrap();
        let mut blocks: Vec<u64> = (0..6000).map(|n| count_blocks_read(|| get(n)).1.data).collect();
        blocks.sort_unstable();
        let p99 = blocks[blocks.len() * 99 / 100];
        assert!(p99 <= 1, "{p99} data blocks per lookup with {keys} keys");
        let page = mean_blocks_per_page(&store, bucket, keys);
        assert!(page <= 1.0 + 1000.0 * on_disk.max(100.0) / 4096.0, "{page} blocks per page with {keys} keys");
        let used = memory.usage().0;
        assert!(used <= STORE_MEMORY + (1 << 20), "{used} bytes of memory for {keys} keys");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_loaded_om_is_consistent_and_accepts_writes() {
    let dir = tempfile::tempdir().unwrap();
    fill_keys(dir.path(), 0, 2000).await.unwrap();
    let error = fill_keys(dir.path(), 1999, 10).await.unwrap_err();
    assert!(error.message.contains("has key `freon/0000001999-"), "{error}");
    let mut previous_digest = 0;
    for round in 1..4 {
        let member = open(dir.path()).await;
        let group = &member.group;
        let state = group.members().await.unwrap();
        assert!(state.is_leader && state.digest != previous_digest);
        previous_digest = state.digest;
        let volume = VolumeName::new(format!("vol-{round}")).unwrap();
        group
            .propose_internal(
                Command::CreateVolume {
                    volume,
                    owner: "root".into(),
                    quota: crate::core::command::Quota::default(),
                    tenant: false,
                }
                .into(),
            )
            .await
            .unwrap();
        let in_use_error = fill_keys(dir.path(), 0, 1).await.unwrap_err();
        assert!(in_use_error.message.contains("in use"), "{in_use_error}");
        let store = group.store();
        let bucket = find_bucket(&*store, &address()).unwrap();
        assert_eq!(usage::get(&*store, BucketId(bucket.id), DirectoryId::ROOT).unwrap().keys, round * 2000);
        assert_eq!(invariants::check(&*store).unwrap(), Vec::<String>::new());
        drop(store);
        member.close().await.unwrap();
        drop(member);
        fill_keys(dir.path(), round * 2000, 2000).await.unwrap();
    }
}

/// Commits small files as a gateway does: the blocks come from grants, and the replies are stored for retries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_file_key_stays_within_disk_budget() {
    const KEYS: u64 = 20 * 1024;
    let dir = tempfile::tempdir().unwrap();
    fill_keys(dir.path(), 0, 0).await.unwrap();
    let member = open(dir.path()).await;
    let holder = ClientId::fresh(Env::system().clock.now_ms(), &*Env::system().rng);
    let mut sequence = 0_u64;
    let mut propose = |command| {
        sequence += 1;
        let call = Call { client: holder, sequence, lowest_unanswered: sequence.saturating_sub(1024) };
        let group = member.group.clone();
        async move { group.propose(Some(call), Command::into(command)).await.unwrap() }
    };
    for container in 1..=KEYS / 1024 {
        let range = GrantRange { container, first_local: 1, count: 1024, epoch: 1, epoch_increase: 0 };
        let acquire = AcquireGrant {
            holder,
            replication: Replication::THREE,
            max_block_length: 1 << 20,
            ranges: vec![range],
            ttl_ms: 600_000,
            min_replicas: 2,
            allowance: u64::MAX,
        };
        let granted = OmResponse::decode(propose(Command::AcquireGrant(acquire)).await).unwrap().op;
        let Some(Op::Grant(grant)) = granted else { panic!("{granted:?}") };
        let commits = (0..1024).map(|index| {
            let n = container * 1024 + index;
            let id = ContainerId::new(container).and_then(|id| id.block(1 + index as u32)).unwrap().get();
            let etag = [hash(n), hash(!n)].map(u64::to_be_bytes).concat();
            propose(Command::CommitKey(CommitKey {
                holder,
                address: address(),
                bucket: None,
                key: KeyName::new(name(n)).unwrap(),
                length: 4096,
                data: Data::Blocks {
                    blocks: vec![Block { id, epoch: 1, length: 4096, crc32c: hash(n) as u32 }],
                    grants: vec![GrantId(grant.id)],
                    shared: None,
                },
                intent: Intent::put(
                    "root",
                    ObjectMetadata { etag_md5: etag.into(), content_type: 2, ..ObjectMetadata::default() },
                ),
                conditions: Conditions::default(),
                members: 1,
            }))
        });
        futures::future::join_all(commits).await;
    }
    member.close().await.unwrap();
    drop(member);
    let (store, _) = open_store(dir.path());
    let tables = TABLES.iter().copied().chain(GROUP_TABLES).map(|(table, _)| table);
    let total_bytes: u64 = tables
        .map(|table| {
            store.compact(table, None, None).unwrap();
            store.table_bytes(table).unwrap()
        })
        .sum();
    let bytes_per_key = total_bytes as f64 / KEYS as f64;
    assert!((50.0..KEY_BYTES_MAX).contains(&bytes_per_key), "{bytes_per_key} bytes per key");
}

/// Does the lifecycle work that is due, as the background loop does.
async fn run_lifecycle(member: &Member<Core>) {
    let (store, now_ms) = (member.group.store(), member.group.time().expiry_ms);
    for bucket in plan::buckets_with_work(&*store, now_ms).unwrap() {
        let mut cursor = Cursor::default();
        let mut next = || plan::next_step(&NamespaceView::uncached(&*store), bucket, &mut cursor, now_ms, Limits::STEP);
        while let Some(commands) = next().unwrap() {
            let proposals = commands.into_iter().map(|command| member.group.propose_internal(command.into()));
            futures::future::try_join_all(proposals).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_loaded_keys_expire_and_their_index_stays_within_disk_budget() {
    const KEYS: u64 = 20_000;
    const EXPIRED: u64 = 10_000;
    let dir = tempfile::tempdir().unwrap();
    fill_keys(dir.path(), 0, 0).await.unwrap();
    let member = open(dir.path()).await;
    let rules = vec![
        Rule { expire_days: 30, ..Rule::default() },
        Rule { prefix: "freon/000000".into(), expire_ms: Some(0), ..Rule::default() },
    ];
    member.group.propose_internal(put_rules(&address(), rules).into()).await.unwrap();
    run_lifecycle(&member).await;
    member.close().await.unwrap();
    drop(member);

    fill_keys(dir.path(), 0, KEYS).await.unwrap();
    let member = open(dir.path()).await;
    member.group.read_barrier().await.unwrap();
    run_lifecycle(&member).await;
    member.close().await.unwrap();
    drop(member);

    let (store, _) = open_store(dir.path());
    assert_eq!(invariants::check(&store).unwrap(), Vec::<String>::new());
    let bucket = BucketId(find_bucket(&store, &address()).unwrap().id);
    assert_eq!(usage::get(&store, bucket, DirectoryId::ROOT).unwrap().keys, KEYS - EXPIRED);
    store.compact(expiry::TABLE, None, None).unwrap();
    let bytes_per_entry = store.table_bytes(expiry::TABLE).unwrap() as f64 / (KEYS - EXPIRED) as f64;
    assert!((10.0..EXPIRY_ENTRY_BYTES_MAX).contains(&bytes_per_entry), "{bytes_per_entry} bytes per entry");
}
