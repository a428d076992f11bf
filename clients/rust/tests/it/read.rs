//! Tests reads from replicas that return wrong data, hang or crash.

use ozone_common::ErrorCode;
use ozone_common::RetryClass;
use ozone_common::config::ByteSize;
use ozone_proto::om::v1::{BucketAddress, LookupKey};
use proptest::prelude::*;

use crate::clock::{promptly, with_frozen_clock};
use crate::cluster::{Cluster, ctx, pattern, tuning, tuning_without_timeouts, wait_until};
use crate::fake_datanode::{Fault, On};

const MIB: usize = 1 << 20;

/// Calls keep working after the shard map changes, because the client fetches the new map and retries.
#[tokio::test]
async fn refetches_stale_shard_map() {
    let cluster = Cluster::start(3, tuning()).await;
    for shards in [1, 2, 2, 3] {
        cluster.om.state.lock().shards = shards;
        cluster.client.lookup_key(&ctx(60_000), LookupKey::default()).await.unwrap();
    }
    assert_eq!(cluster.om.state.lock().lookups, 4);
}

/// Compares random ranges of keys of various sizes with the data that was written.
#[test]
fn random_ranges_match_written_data() {
    // With this many threads, the blocks spread over several connections to each datanode.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(16).enable_all().build().unwrap();
    let cluster = runtime.block_on(Cluster::start(3, tuning()));
    let bytes: Vec<Vec<u8>> = [1, 16_384, 16_385, 700_000, 3 * MIB + 4321].map(pattern).into();
    for data in bytes {
        runtime.block_on(cluster.write(&data, 77_777)).unwrap();
        let length = data.len() as u64;
        let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig::with_cases(24));
        let range = (0..=length, 0..=length).prop_map(|(a, b)| a.min(b)..a.max(b));
        runner
            .run(&range, |range| {
                let read = runtime.block_on(cluster.read(range.clone())).unwrap();
                prop_assert!(read == data[range.start as usize..range.end as usize]);
                Ok(())
            })
            .unwrap();
    }
    assert!(runtime.block_on(cluster.read(0..u64::MAX)).is_err());
    std::thread::spawn(move || drop(cluster)).join().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_good_replica_is_enough() {
    let data = pattern(2 * MIB + 999);
    for fault in [
        Fault::Reject(ErrorCode::BlockNotFound),
        Fault::Reject(ErrorCode::VolumeFailed),
        Fault::Reject(ErrorCode::Overloaded),
        Fault::Hang,
        Fault::Truncate,
        Fault::FlipBit,
        Fault::WrongData,
        Fault::CrashDuringRead,
    ] {
        let cluster = Cluster::start(3, tuning()).await;
        cluster.write(&data, MIB).await.unwrap();
        cluster.nodes[0].inject_fault(On::Read, 0, fault);
        cluster.nodes[1].inject_fault(On::Read, 0, fault);
        for range in [0..data.len() as u64, 100_000..1_500_001, 2_000_000..2_097_153] {
            let outcome = promptly(8, cluster.read(range.clone())).await;
            if fault == Fault::WrongData && range.end - range.start > 65_536 {
                // Wrong data with matching checksums is detected only if the whole block is read, before its last bytes
                // are returned.
                if let Ok(read) = &outcome {
                    let is_whole = range.start == 0;
                    assert!(!is_whole || *read == data, "a read of a whole block returned wrong data");
                }
                continue;
            }
            let read = outcome.unwrap_or_else(|error| panic!("{fault:?} {range:?}: {error}"));
            assert!(read == data[range.start as usize..range.end as usize], "{fault:?} {range:?}");
        }
        if fault == Fault::FlipBit {
            let is_reported = || cluster.nodes[..2].iter().any(|node| !node.state.lock().corrupt_reports.is_empty());
            wait_until("the corruption is reported to the datanode", is_reported).await;
            assert!(cluster.nodes[2].state.lock().corrupt_reports.is_empty());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verifies_small_keys_against_committed_checksum() {
    let cluster = Cluster::start(3, tuning()).await;
    let data = pattern(5000);
    cluster.write(&data, 5000).await.unwrap();
    for node in &cluster.nodes[..2] {
        node.inject_fault(On::Read, 0, Fault::WrongData);
    }
    for _ in 0..6 {
        assert!(cluster.read(0..5000).await.unwrap() == data, "the good replica is found");
    }
    cluster.nodes[2].inject_fault(On::Read, 0, Fault::WrongData);
    assert_eq!(cluster.read(0..5000).await.unwrap_err().code, ErrorCode::Corrupt, "wrong data is never returned");
}

#[tokio::test]
async fn slow_replica_is_hedged_once_and_then_avoided() {
    let cluster = Cluster::start(3, tuning()).await;
    let data = pattern(50_000);
    cluster.write(&data, 50_000).await.unwrap();
    let read = async || assert!(cluster.read(0..50_000).await.unwrap() == data);
    with_frozen_clock(async {
        for _ in 0..20 {
            read().await;
        }
        let preferred = cluster.nodes.iter().max_by_key(|node| node.state.lock().requests).unwrap();
        let requests = || preferred.state.lock().requests;
        let before = requests();
        preferred.inject_fault(On::Read, 0, Fault::Hang);
        let trigger_hedge = async {
            wait_until("the slow replica receives the read", || requests() > before).await;
            tokio::time::advance(tuning().hedge_max.duration()).await;
        };
        tokio::join!(read(), trigger_hedge);
        for _ in 0..30 {
            read().await;
        }
        assert_eq!(requests(), before + 1, "later reads avoid the slow replica");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refreshes_locations_for_the_same_generation() {
    let cluster = Cluster::start(3, tuning()).await;
    let data = pattern(3 * MIB);
    cluster.write(&data, MIB).await.unwrap();
    let found = cluster.om.lookup();
    // Make the datanodes reject the tokens issued so far, and give new tokens a longer TTL.
    let expiry_min_ms = cluster.om.env.clock.now_ms() + 90_000;
    for node in &cluster.nodes {
        node.state.lock().token_expiry_min_ms = expiry_min_ms;
    }
    cluster.om.state.lock().read_token_ttl_ms = 300_000;
    let mut reader = cluster.client.reader(&ctx(60_000), &BucketAddress::default(), &found, 0..3 << 20).unwrap();
    let mut read = Vec::new();
    while let Some(chunk) = reader.next().await.unwrap() {
        read.extend_from_slice(&chunk);
    }
    assert!(read == data);
    assert!(cluster.om.state.lock().lookups >= 1);

    // An overwrite is retryable before the first byte. After that, it permanently fails a reader whose lease has
    // expired.
    cluster.om.state.lock().rejects_read_leases = true;
    let mut unstarted = cluster.client.reader(&ctx(60_000), &BucketAddress::default(), &found, 0..3 << 20).unwrap();
    let fresh = cluster.om.lookup();
    let mut started = cluster.client.reader(&ctx(60_000), &BucketAddress::default(), &fresh, 0..3 << 20).unwrap();
    started.next().await.unwrap().unwrap();
    cluster.om.state.lock().generation = 2;
    for node in &cluster.nodes {
        node.state.lock().token_expiry_min_ms = u64::MAX;
    }
    let error = unstarted.next().await.unwrap_err();
    assert_eq!((error.code, error.retry), (ErrorCode::KeyChanged, RetryClass::AfterRefresh));
    let error = loop {
        match started.next().await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the read must not complete"),
            Err(error) => break error,
        }
    };
    assert_eq!((error.code, error.retry), (ErrorCode::KeyChanged, RetryClass::Never));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fails_promptly_if_all_replicas_are_down() {
    let cluster = Cluster::start(3, tuning()).await;
    cluster.write(&pattern(50_000), 50_000).await.unwrap();
    for node in &cluster.nodes {
        node.kill();
    }
    let error = promptly(5, cluster.read(0..50_000)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Unavailable, "{error}");
    assert!(error.message.contains("datanode "), "{error}");
    for node in &cluster.nodes {
        let node = node.clone();
        std::thread::spawn(move || node.restart()).join().unwrap();
    }
    assert_eq!(cluster.read(0..50_000).await.unwrap().len(), 50_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inline_bytes_need_no_datanode() {
    let cluster = Cluster::start(3, tuning()).await;
    cluster.om.state.lock().inline = Some(pattern(1000).into());
    assert!(cluster.read(10..900).await.unwrap() == pattern(1000)[10..900]);
    assert!(cluster.read(5..5).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_repeated_reads_from_cache_until_key_is_overwritten() {
    for (nodes, replication) in [(3, "RATIS/THREE"), (5, "EC/rs-3-2-512k")] {
        let mut cluster = Cluster::with_cache(nodes, tuning_without_timeouts(), ByteSize::mib(16)).await;
        cluster.replication = replication;
        let bytes = pattern(3 * MIB + 1);
        for data in [&bytes[..3 * MIB], &bytes[1..]] {
            let check = async |from: usize, to: usize| {
                assert!(cluster.read(from as u64..to as u64).await.unwrap() == data[from..to], "{replication}");
            };
            cluster.write(data, MIB).await.unwrap();
            check(777, 2_500_001).await;
            check(777, 2_500_001).await;
            cluster.nodes.iter().for_each(|node| node.inject_fault(On::Read, 0, Fault::Reject(ErrorCode::Overloaded)));
            check(777, 2_500_001).await;
            check(100_003, 1_800_000).await;
            cluster.nodes.iter().for_each(|node| node.clear_faults());
            check(2_000_000, data.len()).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_drops_data_that_fails_committed_checksum() {
    let cluster = Cluster::with_cache(3, tuning(), ByteSize::mib(16)).await;
    let data = pattern(2 * MIB);
    cluster.write(&data, MIB).await.unwrap();
    cluster.nodes.iter().for_each(|node| node.inject_fault(On::Read, 0, Fault::WrongData));
    for _ in 0..3 {
        assert_eq!(cluster.read(0..data.len() as u64).await.unwrap_err().code, ErrorCode::Corrupt);
    }
    cluster.nodes.iter().for_each(|node| node.clear_faults());
    assert!(cluster.read(0..data.len() as u64).await.unwrap() == data);
}
