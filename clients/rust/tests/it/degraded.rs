//! Tests writes while datanodes are down or restarting, and the release of exhausted grants.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ozone_client::proto::om::v1::BucketInfo;
use ozone_client::{Tuning, Written};
use ozone_common::ErrorCode;
use ozone_common::config::TimeSpan;

use crate::clock::with_frozen_clock;
use crate::cluster::{Cluster, bucket, ctx, pattern, tuning};
use crate::fake_datanode::{FakeDatanode, Fault, On};

const MIB: usize = 1 << 20;
const ERASURE_CODED: &str = "EC/rs-3-2-512k";

/// Starts a cluster in which exclusions never expire and no datanode counts as slow on a busy machine.
async fn start(nodes: u8, replication: &'static str) -> Cluster {
    let tuning = Tuning { exclude_for: TimeSpan::secs(600), ..tuning() };
    let mut cluster = Cluster::start(nodes, tuning).await;
    cluster.replication = replication;
    cluster
}

/// Kills a datanode and waits until its port is closed.
fn kill(node: &FakeDatanode) {
    node.kill();
    while std::net::TcpStream::connect((&*node.address.host, node.address.data_port as u16)).is_ok() {
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn restart(node: &Arc<FakeDatanode>) {
    let node = node.clone();
    std::thread::spawn(move || node.restart()).join().unwrap();
}

/// Returns the number of datanodes that store each block: 5 if it is erasure-coded, 3 if it is replicated.
fn member_counts(cluster: &Cluster, written: &Written) -> Vec<usize> {
    written.blocks.iter().map(|block| cluster.om.members(block.id).len()).collect()
}

async fn eventually(description: &str, condition: impl AsyncFn() -> bool) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < Duration::from_secs(60), "{description}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releases_exhausted_grants_once_no_writer_holds_them() {
    let cluster = Cluster::start(3, Tuning { lease_blocks_max: 1, ..tuning() }).await;
    let held = cluster.write(&pattern(100), 100).await.unwrap();
    let mut exhausted = Vec::new();
    for _ in 0..20 {
        exhausted.extend(cluster.write(&pattern(100), 100).await.unwrap().grants);
    }
    let is_released = |grant: &u64| cluster.om.state.lock().released.contains(grant);
    eventually("exhausted grants are released", async || exhausted.iter().all(is_released)).await;
    let grant = held.grants[0];
    assert!(!is_released(&grant), "the grant was released before its block was committed");
    drop(held);
    eventually("the last grant is released", async || is_released(&grant)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_succeed_during_rolling_restart() {
    for length in [5000, 3 * MIB] {
        let cluster = start(3, "RATIS/THREE").await;
        for node in cluster.nodes.iter().cycle().take(6) {
            kill(node);
            cluster.write(&pattern(length), MIB).await.unwrap();
            restart(node);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_get_all_replicas_again_after_a_restart() {
    let cluster = start(3, "RATIS/THREE").await;
    let replicas = async || member_counts(&cluster, &cluster.write(&pattern(2 * MIB), MIB).await.unwrap());
    kill(&cluster.nodes[0]);
    assert_eq!(replicas().await, [2]);
    restart(&cluster.nodes[0]);
    eventually("the restarted datanode is used", async || replicas().await == [3]).await;
}

#[tokio::test]
async fn outage_reports_datanode_counts_and_ends_after_restart() {
    let cluster = start(3, "RATIS/THREE").await;
    cluster.nodes[..2].iter().for_each(|node| kill(node));
    let assert_write_fails = async || {
        let error = cluster.write(&pattern(5000), 5000).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InsufficientDatanodes);
        assert!(error.message.contains("needs 2 datanodes; 1 are usable"), "{error}");
    };
    // Only the first write waits, and not until its deadline.
    assert_write_fails().await;
    with_frozen_clock(async {
        for _ in 0..9 {
            assert_write_fails().await;
        }
    })
    .await;
    let (ctx, bucket) = (ctx(60_000), bucket(100));
    let admit = |length| cluster.client.await_placement(&ctx, &bucket, Some(length));
    assert_eq!(admit(5000).await.unwrap_err().code, ErrorCode::InsufficientDatanodes);
    admit(100).await.expect("an inline value needs no datanode");
    cluster.client.await_placement(&ctx, &bucket, None).await.expect("a value of unknown length may be inline");
    restart(&cluster.nodes[0]);
    eventually("writes are admitted", async || admit(5000).await.is_ok()).await;
    cluster.write(&pattern(5000), 5000).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_coding_falls_back_to_replication_while_datanode_is_down() {
    let cluster = start(5, ERASURE_CODED).await;
    let data = pattern(3 * MIB + 77);
    kill(&cluster.nodes[1]);
    assert_eq!(member_counts(&cluster, &cluster.write(&data, 100_000).await.unwrap()), [3, 3, 3]);
    for lost in [0, 2] {
        cluster.nodes[lost].inject_fault(On::Read, 0, Fault::Reject(ErrorCode::BlockNotFound));
    }
    assert!(cluster.read(0..data.len() as u64).await.unwrap() == data, "the key survives two more failures");
    restart(&cluster.nodes[1]);
    let has_shards = async || member_counts(&cluster, &cluster.write(&data, 100_000).await.unwrap())[0] == 5;
    eventually("shards are written again", has_shards).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_shard_without_spare_datanode_falls_back_to_replication() {
    let data = pattern(MIB + 300_077);
    for (on, after) in [(On::Open, 0), (On::Chunk, 0), (On::Chunk, 1), (On::Finish, 0)] {
        let cluster = start(5, ERASURE_CODED).await;
        cluster.nodes[0].inject_fault(on, after, Fault::Reject(ErrorCode::VolumeFailed));
        let written = cluster.write(&data, 100_000).await.unwrap_or_else(|error| panic!("{on:?} {after}: {error}"));
        assert!(member_counts(&cluster, &written).iter().all(|count| *count == 3), "{on:?} {after}");
        assert!(cluster.read(0..data.len() as u64).await.unwrap() == data, "{on:?} {after}");
        cluster.assert_no_open_blocks().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fallback_block_is_never_committed_with_missing_replica() {
    let cluster = start(5, ERASURE_CODED).await;
    kill(&cluster.nodes[0]);
    let data = pattern(MIB + 400_000);
    let bucket = BucketInfo { replication: ERASURE_CODED.into(), ..bucket(0) };
    let mut writer = cluster.client.writer(&ctx(60_000), &bucket, None).unwrap();
    writer.write(Bytes::from(data.clone())).await.unwrap();
    kill(&cluster.nodes[1]);
    let written = writer.finish().await.unwrap();
    cluster.check(&data, &written);
    for block in &written.blocks {
        let survivors: Vec<_> = cluster.nodes[2..].iter().map(|node| node.address.datanode.clone()).collect();
        assert_eq!(cluster.om.members(block.id), survivors);
    }
    kill(&cluster.nodes[2]);
    let error = cluster.write(&data, 100_000).await.unwrap_err();
    assert!(error.message.contains("needs 3 datanodes; 2 are usable"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_fallback_if_cluster_is_too_small_for_erasure_coding() {
    let cluster = start(4, ERASURE_CODED).await;
    let error = cluster.write(&pattern(3 * MIB), MIB).await.unwrap_err();
    assert!(error.message.contains("needs 5 datanodes; 4 are usable"), "{error}");
}
