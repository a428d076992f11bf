//! Tests that reads and writes of erasure-coded keys tolerate as many lost shards as the code allows.

use ozone_client::Tuning;
use ozone_common::ErrorCode;
use ozone_common::config::{ByteSize, TimeSpan};
use proptest::prelude::*;

use crate::clock::{promptly, with_frozen_clock};
use crate::cluster::{Cluster, NEVER, ctx, lag_tuning, pattern, tuning};
use crate::fake_datanode::{Fault, On};

const CELL: usize = 512 << 10;

async fn start(nodes: u8, replication: &'static str) -> Cluster {
    start_with(nodes, replication, tuning()).await
}

async fn start_with(nodes: u8, replication: &'static str, tuning: Tuning) -> Cluster {
    let tuning = Tuning { hedge_max: TimeSpan::millis(100), ..tuning };
    let mut cluster = Cluster::start(nodes, tuning).await;
    cluster.replication = replication;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tolerates_loss_of_any_three_of_nine_shards() {
    let cluster = start(9, "EC/rs-6-3-512k").await;
    // One full stripe, and a second that ends in its third cell.
    let data = pattern(8 * CELL + 12_345);
    cluster.write(&data, 300_000).await.unwrap();
    let length = data.len() as u64;
    let mut patterns = 0;
    for lost in (0..1_u32 << 9).filter(|lost| lost.count_ones() <= 3) {
        let is_lost = |index: usize| lost >> index & 1 == 1;
        for (index, node) in cluster.nodes.iter().enumerate() {
            node.clear_faults();
            if is_lost(index) {
                node.inject_fault(On::Read, 0, Fault::Reject(ErrorCode::BlockNotFound));
            }
        }
        patterns += 1;
        assert!(cluster.read(0..length).await.unwrap() == data, "lost shards: {lost:09b}");
    }
    assert_eq!(patterns, 1 + 9 + 36 + 84);
    cluster.nodes[..4].iter().for_each(|node| node.inject_fault(On::Read, 0, Fault::Reject(ErrorCode::BlockNotFound)));
    assert!(cluster.read(0..length).await.is_err(), "five shards are too few to decode");
}

/// Reads random ranges of keys whose lengths are near window, cell and stripe boundaries, while up to two shards fail
/// in various ways.
#[test]
fn random_ranges_match_written_data_with_lost_shards() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let cluster = runtime.block_on(start(5, "EC/rs-3-2-512k"));
    let fault = prop_oneof![
        Just(Fault::Reject(ErrorCode::BlockNotFound)),
        Just(Fault::FlipBit),
        Just(Fault::Truncate),
        Just(Fault::Hang),
    ];
    let near = (3..9_usize, prop_oneof![Just(0), -3..4_isize, Just(16 << 10), -20_000..20_000_isize]);
    let lost = (0..5_usize, 0..5_usize, fault);
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig::with_cases(40));
    let case = (near, 0.0..=1.0_f64, 0.0..=1.0_f64, lost);
    runner
        .run(&case, |((cells, off), a, b, (one, other, fault))| {
            let data = pattern((cells * CELL).saturating_add_signed(off).max(3 * CELL));
            cluster.nodes.iter().for_each(|node| node.clear_faults());
            runtime.block_on(cluster.write(&data, 100_000)).unwrap();
            cluster.nodes[one].inject_fault(On::Read, 0, fault);
            cluster.nodes[other].inject_fault(On::Read, 0, fault);
            let offset_at = |fraction: f64| (fraction * data.len() as f64) as u64;
            let range = offset_at(a.min(b))..offset_at(a.max(b));
            let read = runtime.block_on(cluster.read(range.clone())).unwrap();
            prop_assert!(read == data[range.start as usize..range.end as usize]);
            Ok(())
        })
        .unwrap();
    std::thread::spawn(move || drop(cluster)).join().unwrap();
}

/// A writer dies after each shard has received some of its chunks. Another client must get back every stripe that is on
/// all shards, and no byte that was not written, such as the zeros with which a short stripe is padded.
#[test]
fn whole_stripes_of_a_dead_writer_are_read_back() {
    const STRIPE: usize = 3 * CELL;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let tuning = Tuning { block_size: ByteSize::mib(8), ..tuning() };
    let cluster = runtime.block_on(start_with(5, "EC/rs-3-2-512k", tuning));
    let near = (4..7_usize, prop_oneof![Just(0), -40..4_isize, -20_000..20_000_isize]);
    let unsent = prop::array::uniform5(prop_oneof![2 => Just(0_usize), 2 => Just(1), 1 => 2..6_usize]);
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig::with_cases(60));
    runner
        .run(&(near, unsent, 0..7_usize, 0..7_usize), |((cells, off), unsent, one, other)| {
            let data = pattern((cells * CELL).saturating_add_signed(off));
            cluster.nodes.iter().for_each(|node| node.clear_faults());
            let block = runtime.block_on(cluster.write(&data, 100_000)).unwrap().blocks[0].id;
            let mut stripes = data.len() / STRIPE;
            for (index, node) in cluster.nodes.iter().enumerate() {
                if [one, other].contains(&index) {
                    node.inject_fault(On::Seal, 0, Fault::Reject(ErrorCode::VolumeFailed));
                }
                let mut state = node.state.lock();
                let shard = state.blocks.get_mut(&block).unwrap();
                if let Some(&end) = shard.chunks.get(shard.chunks.len().saturating_sub(unsent[index])) {
                    shard.bytes.truncate(end);
                }
                shard.sealed = false;
                stripes = stripes.min(shard.bytes.len() / CELL);
            }
            let read = runtime.block_on(async {
                let located = cluster.om.lookup().blocks.remove(0);
                let mut reader = match cluster.client.read_unsynced(&ctx(NEVER.as_millis()), &located).await {
                    // The shards that respond have no whole stripe, but the others may.
                    Err(error) if stripes == 0 && error.code == ErrorCode::VolumeFailed => return Vec::new(),
                    reader => reader.unwrap(),
                };
                let mut read = Vec::new();
                while reader.remaining() > 0 {
                    read.extend(reader.next().await.unwrap().concat());
                }
                read
            });
            prop_assert!(read.len() >= stripes * STRIPE, "{} bytes", read.len());
            prop_assert!(data.starts_with(&read), "{} bytes", read.len());
            Ok(())
        })
        .unwrap();
    std::thread::spawn(move || drop(cluster)).join().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_shard_costs_one_hedge() {
    let cluster = start(5, "EC/rs-3-2-512k").await;
    let data = pattern(6 * CELL);
    cluster.write(&data, 300_000).await.unwrap();
    cluster.nodes[1].inject_fault(On::Read, 0, Fault::Hang);
    assert!(promptly(3, cluster.read(0..data.len() as u64)).await.unwrap() == data);
}

/// Early hedges are rationed so that they do not overload a slow cluster. Fast reads must not use up that credit.
#[tokio::test]
async fn fast_reads_spend_no_hedge_credit() {
    let long_timeouts = Tuning { hedge_max: NEVER, ..tuning() };
    let mut cluster = Cluster::start(5, long_timeouts).await;
    cluster.replication = "EC/rs-3-2-512k";
    let data = pattern(6 * CELL);
    cluster.write(&data, 300_000).await.unwrap();
    with_frozen_clock(async {
        for _ in 0..95 {
            cluster.read(0..1000).await.unwrap();
        }
    })
    .await;
    // Without credit for an early hedge, this read would hang.
    cluster.nodes[0].inject_fault(On::Read, 0, Fault::Hang);
    assert!(promptly(4, cluster.read(0..1000)).await.unwrap() == data[..1000]);
}

/// However two of seven datanodes fail, a key is committed with all its shards or not at all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewrites_block_that_loses_shards() {
    let data = pattern(9 * CELL + 77);
    let full = Fault::Reject(ErrorCode::DiskFull);
    for (on, after, fault) in [
        (On::Open, 0, full),
        (On::Open, 0, Fault::Hang),
        (On::Chunk, 0, full),
        (On::Chunk, 3, full),
        (On::Chunk, 3, Fault::Hang),
        (On::Finish, 0, full),
        (On::Finish, 0, Fault::Hang),
    ] {
        let tuning = if fault == Fault::Hang { lag_tuning() } else { tuning() };
        let cluster = start_with(7, "EC/rs-3-2-512k", tuning).await;
        cluster.nodes[0].inject_fault(on, after, fault);
        cluster.nodes[3].inject_fault(on, after + 1, fault);
        let written = cluster.write(&data, 100_000).await;
        written.unwrap_or_else(|error| panic!("{on:?} {after} {fault:?}: {error}"));
        cluster.nodes[1].inject_fault(On::Read, 0, full);
        cluster.nodes[2].inject_fault(On::Read, 0, full);
        assert!(cluster.read(0..data.len() as u64).await.unwrap() == data, "{on:?} {after} {fault:?}");
        cluster.assert_no_open_blocks().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_fails_if_too_few_shards_survive() {
    let cluster = start(5, "EC/rs-3-2-512k").await;
    cluster.nodes[2..].iter().for_each(|node| node.inject_fault(On::Finish, 0, Fault::Reject(ErrorCode::VolumeFailed)));
    let error = cluster.write(&pattern(4 * CELL), 100_000).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Unavailable, "{error}");
    // Small keys are replicated, and enough datanodes are left for that.
    let written = cluster.write(&pattern(CELL), 100_000).await.unwrap();
    assert_eq!(cluster.om.members(written.blocks[0].id).len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_writer_leaves_no_shard_open() {
    let cluster = start(5, "EC/rs-3-2-512k").await;
    let bucket =
        ozone_proto::om::v1::BucketInfo { replication: cluster.replication.into(), ..crate::cluster::bucket(0) };
    let mut writer = cluster.client.writer(&crate::cluster::ctx(60_000), &bucket, None).unwrap();
    writer.write(pattern(4 * CELL).into()).await.unwrap();
    drop(writer);
    cluster.assert_no_open_blocks().await;
}
