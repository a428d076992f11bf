//! Tests readers and writers whose buffers shrink and grow during a transfer, and readers that outlive their key.

use bytes::Bytes;
use ozone_client::flow::NARROW;
use ozone_client::{KeyReader, Tuning};
use ozone_common::ErrorCode;
use ozone_common::checksum::windows;
use ozone_common::config::ByteSize;
use ozone_proto::om::v1::{BucketAddress, BucketInfo};

use crate::cluster::{Cluster, LAG_MAX, bucket, ctx, pattern, tuning_without_timeouts, wait_until};
use crate::fake_datanode::{Fault, On};

const MIB: usize = 1 << 20;
const ERASURE_CODED: &str = "EC/rs-3-2-1024k";

async fn start(replication: &'static str) -> Cluster {
    let mut cluster = Cluster::start(5, Tuning { block_size: ByteSize::mib(9), ..tuning_without_timeouts() }).await;
    cluster.replication = replication;
    cluster
}

fn reader(cluster: &Cluster, range: std::ops::Range<usize>) -> KeyReader {
    let range = range.start as u64..range.end as u64;
    cluster.client.reader(&ctx(60_000), &BucketAddress::default(), &cluster.om.lookup(), range).unwrap()
}

/// Reads to the end, and makes the reader narrow for two of every five slices.
async fn read_changing_window(mut reader: KeyReader) -> Result<Vec<u8>, ErrorCode> {
    let (mut read, length) = (Vec::new(), reader.remaining());
    for window in [8 << 20, 8 << 20, 1 << 20, NARROW, NARROW].into_iter().cycle() {
        reader.set_window(window);
        assert_eq!(reader.remaining(), length - read.len() as u64);
        let Some((bytes, crcs)) = reader.next_summed().await.map_err(|error| error.code)? else { break };
        assert!(bytes.len() as u64 <= window.min(256 << 10));
        assert_eq!(crcs, windows(&bytes));
        read.extend_from_slice(&bytes);
    }
    Ok(read)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_read_window_returns_same_verified_data() {
    let data = pattern(4 * MIB + 5);
    for replication in ["RATIS/THREE", ERASURE_CODED] {
        let cluster = start(replication).await;
        cluster.write(&data, MIB).await.unwrap();
        for range in [0..data.len(), 1001..3 * MIB + 7] {
            assert!(read_changing_window(reader(&cluster, range.clone())).await.unwrap() == data[range]);
        }
        cluster.om.state.lock().blocks[0].crc32c ^= 1;
        let outcome = read_changing_window(reader(&cluster, 0..data.len())).await;
        assert_eq!(outcome.err(), Some(ErrorCode::Corrupt), "{replication}: the block's checksum is still verified");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switching_to_narrow_and_back_writes_same_data_in_few_blocks() {
    const WRITE_SIZE: usize = 100_000;
    for replication in ["RATIS/THREE", ERASURE_CODED] {
        let cluster = start(replication).await;
        let bucket = BucketInfo { replication: replication.to_owned(), ..bucket(0) };
        // Each case has the key's length, the writes during which the writer is narrow, and the maximum number of
        // blocks.
        for (length, narrow, blocks_max) in
            [(1000, 0..99, 1), (500_000, 0..99, 1), (500_000, 3..4, 1), (7 * MIB, 0..99, 1), (8 * MIB, 15..60, 2)]
        {
            let data = pattern(length);
            let mut writer = cluster.client.writer(&ctx(60_000), &bucket, None).unwrap();
            for (number, chunk) in data.chunks(WRITE_SIZE).enumerate() {
                writer.set_narrow(narrow.contains(&number)).await.unwrap();
                writer.write(Bytes::copy_from_slice(chunk)).await.unwrap();
            }
            let written = writer.finish().await.unwrap();
            cluster.check(&data, &written);
            assert!(written.blocks.len() <= blocks_max, "{replication} {length} {narrow:?}: {:?}", written.blocks);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_reader_renews_lease_and_outlives_key() {
    let (cluster, data) = (start("RATIS/THREE").await, pattern(2 * MIB));
    cluster.write(&data, MIB).await.unwrap();
    let renewals = || cluster.om.state.lock().read_renewals;
    drop(reader(&cluster, 0..data.len()));
    assert_eq!(renewals(), 0);

    cluster.om.state.lock().read_token_ttl_ms = 600;
    let mut paused = reader(&cluster, 0..data.len());
    paused.set_window(NARROW);
    let first = paused.next().await.unwrap().unwrap();
    cluster.om.state.lock().generation += 1;
    wait_until("the lease is renewed although the reader is not polled", || renewals() >= 4).await;
    assert!([first.to_vec(), read_changing_window(paused).await.unwrap()].concat() == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_reader_of_short_file_with_many_blocks_outlives_it() {
    let (cluster, data) = (start("RATIS/THREE").await, pattern(8_000));
    let mut blocks = Vec::new();
    for synced in data.chunks(1_000) {
        blocks.extend(cluster.write(synced, MIB).await.unwrap().blocks);
    }
    cluster.om.state.lock().blocks = blocks;
    cluster.om.state.lock().read_token_ttl_ms = 600;
    let mut paused = reader(&cluster, 0..data.len());
    let first = paused.next().await.unwrap().unwrap();
    cluster.om.state.lock().generation += 1;
    wait_until("the lease is renewed", || cluster.om.state.lock().read_renewals >= 4).await;
    assert!([first.to_vec(), read_changing_window(paused).await.unwrap()].concat() == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn narrow_writer_waits_for_slow_replica() {
    let tuning = Tuning { late_replica: LAG_MAX, ..tuning_without_timeouts() };
    let (cluster, data) = (Cluster::start(3, tuning).await, pattern(300_000));
    cluster.nodes[0].inject_fault(On::Chunk, 0, Fault::Slow(LAG_MAX.as_millis() + 500));
    let mut writer = cluster.client.writer(&ctx(60_000), &bucket(0), None).unwrap();
    writer.set_narrow(true).await.unwrap();
    writer.write(Bytes::copy_from_slice(&data)).await.unwrap();
    let written = writer.finish().await.unwrap();
    cluster.check(&data, &written);
    assert_eq!((written.blocks.len(), cluster.om.members(written.blocks[0].id).len()), (1, 3));
}
