//! Tests writes with replica failures at every step.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ozone_client::Tuning;
use ozone_client::proto::om::v1::CommitKey;
use ozone_common::config::TimeSpan;
use ozone_common::env::step_clock_when_idle;
use ozone_common::{ErrorCode, RetryClass};

use crate::clock::{HANG_TIMEOUT, promptly, with_frozen_clock};
use crate::cluster::{Cluster, LAG_MAX, bucket, ctx, lag_tuning, pattern, tuning, wait_until};
use crate::fake_datanode::{Fault, On};

const MIB: usize = 1 << 20;

/// Returns settings under which replicas time out only if the writer cannot notice `fault` otherwise.
fn tuning_for(fault: Fault) -> Tuning {
    if fault == Fault::Hang { lag_tuning() } else { tuning() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn round_trips_sizes_near_every_boundary() {
    let cluster = Cluster::start(3, tuning()).await;
    let cases = [
        (1, 1, 1),
        (4096, 4096, 1),
        (100_000, 999, 1),
        (MIB, 65_536, 1),
        (MIB + 1, 65_536, 1),
        (2 * MIB, MIB, 1),
        (2 * MIB + 1, 300_000, 2),
        (5 * MIB + 12_345, 40_001, 3),
        (4 * MIB + 5, 4 * MIB + 5, 3),
    ];
    for (length, write_size, blocks) in cases {
        let data = pattern(length);
        let written = cluster.write(&data, write_size).await.unwrap();
        assert_eq!(written.blocks.len(), blocks, "{length}");
        assert_eq!(cluster.read(0..length as u64).await.unwrap(), data);
    }
    let written = cluster.write(&[], 1).await.unwrap();
    assert!(written.blocks.is_empty() && written.inline.is_none() && written.grants.is_empty());
    assert!(cluster.om.state.lock().reports.is_empty());
}

#[tokio::test]
async fn stores_small_values_inline_if_bucket_allows() {
    let cluster = Cluster::start(3, tuning()).await;
    for (length, inline) in [(1, true), (4096, true), (4097, false)] {
        let data = pattern(length);
        for hint in [None, Some(length as u64), Some(100 << 20)] {
            let mut writer = cluster.client.writer(&ctx(60_000), &bucket(4096), hint).unwrap();
            writer.write(Bytes::from(data.clone())).await.unwrap();
            let written = writer.finish().await.unwrap();
            cluster.check(&data, &written);
            assert_eq!(written.inline.is_some(), inline, "{length} {hint:?}");
        }
    }
}

#[tokio::test]
async fn acquires_ids_in_bulk_and_releases_them_on_shutdown() {
    let cluster = Cluster::start(3, tuning()).await;
    for i in 0..200 {
        cluster.write(&pattern(100 + i), 1000).await.unwrap();
    }
    let acquired = cluster.om.state.lock().acquired;
    assert!(acquired <= 6, "{acquired} grants for 200 keys");
    cluster.client.shutdown().await;
    let state = cluster.om.state.lock();
    assert_eq!(state.released.iter().collect::<std::collections::BTreeSet<_>>().len(), acquired);
}

#[tokio::test]
async fn grants_in_use_are_renewed() {
    let cluster = Cluster::start(3, tuning()).await;
    cluster.om.state.lock().grant_ttl_ms = 8_000;
    let mut writer = cluster.client.writer(&ctx(60_000), &bucket(0), Some(10 << 20)).unwrap();
    writer.write(Bytes::from(pattern(MIB))).await.unwrap();
    with_frozen_clock(async {
        tokio::time::advance(Duration::from_millis(4_500)).await;
        wait_until("the grant is renewed before it expires", || cluster.om.state.lock().renewed > 0).await;
    })
    .await;
    drop(writer);
}

/// Otherwise the OM would free blocks that are about to be committed.
#[tokio::test]
async fn hold_keeps_grant_alive_until_commit_returns() {
    let cluster = Cluster::start(3, tuning()).await;
    cluster.om.state.lock().grant_ttl_ms = 6_000;
    let written = cluster.write(&pattern(100), 100).await.unwrap();
    let (_, _hold) = written.into_commit(CommitKey::default());
    // The first renewal is because an id was taken recently. The second is only because of the hold.
    wait_until("the grant is renewed twice", || cluster.om.state.lock().renewed >= 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_that_the_om_has_lost_fails_only_one_commit() {
    let cluster = Cluster::start(3, tuning()).await;
    let write = async || cluster.write(&pattern(100), 100).await.unwrap().into_commit(CommitKey::default());
    for (code, is_reused) in [(ErrorCode::PreconditionFailed, true), (ErrorCode::GrantExpired, false)] {
        let (commit, _hold) = write().await;
        cluster.om.state.lock().scripted_errors.push(code);
        assert_eq!(cluster.client.commit_key(&ctx(60_000), commit.clone()).await.unwrap_err().code, code);
        assert_eq!(write().await.0.grants == commit.grants, is_reused, "{code:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grants_are_verified_once_after_the_om_has_restarted() {
    for is_lost in [false, true] {
        let cluster = Cluster::start(3, tuning()).await;
        let write = async || cluster.write(&pattern(100), 100).await.unwrap().grants;
        let before = write().await;
        if is_lost {
            cluster.om.state.lock().lost.clone_from(&before);
        }
        // This reply ends the stream, and the client repeats the call on a new one.
        cluster.om.state.lock().scripted_errors = vec![ErrorCode::ShuttingDown, ErrorCode::PreconditionFailed];
        let error = cluster.client.commit_key(&ctx(60_000), CommitKey::default()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::PreconditionFailed);
        for _ in 0..3 {
            assert_eq!(write().await != before, is_lost);
        }
        assert_eq!(cluster.om.state.lock().renewed, 1);
    }
}

/// Makes one of four datanodes fail, and asserts that writes succeed without it.
async fn assert_write_survives(data: &[u8], tuning: Tuning, inject_failure: impl Fn(&Cluster)) {
    let cluster = Cluster::start(4, tuning).await;
    inject_failure(&cluster);
    let written = promptly(4, cluster.write(data, 100_000)).await.unwrap();
    assert!(cluster.om.state.lock().reports.is_empty(), "no container has lost a member");
    assert!(!written.blocks.is_empty() && written.blocks.iter().all(|block| cluster.om.members(block.id).len() == 3));
    let next = cluster.write(data, 100_000).await.unwrap();
    let first = &cluster.nodes[0].address.datanode;
    for block in next.blocks {
        assert!(!cluster.om.members(block.id).contains(first), "the failed datanode is excluded");
    }
    cluster.assert_no_open_blocks().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_small_block_in_another_container() {
    let data = pattern(5000);
    for fault in [Fault::Reject(ErrorCode::DiskFull), Fault::Reject(ErrorCode::VolumeFailed), Fault::Hang] {
        assert_write_survives(&data, tuning_for(fault), |cluster| {
            cluster.nodes[0].inject_fault(On::PutSmall, 0, fault)
        })
        .await;
    }
    assert_write_survives(&data, tuning(), |cluster| cluster.nodes[0].kill()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_block_moves_instead_of_losing_a_replica() {
    let data = pattern(3 * MIB + 77);
    let full = Fault::Reject(ErrorCode::DiskFull);
    for (on, after, fault) in [
        (On::Open, 0, full),
        (On::Open, 0, Fault::Hang),
        (On::Chunk, 0, full),
        (On::Chunk, 3, full),
        (On::Chunk, 3, Fault::Reject(ErrorCode::Overloaded)),
        (On::Chunk, 3, Fault::Hang),
        (On::Finish, 0, full),
        (On::Finish, 0, Fault::Hang),
    ] {
        assert_write_survives(&data, tuning_for(fault), |cluster| cluster.nodes[0].inject_fault(on, after, fault))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_block_is_sealed_on_the_survivors_if_it_cannot_move() {
    let data = pattern(3 * MIB + 77);
    let full = Fault::Reject(ErrorCode::DiskFull);
    for (on, after, fault) in [(On::Chunk, 0, full), (On::Chunk, 3, Fault::Hang), (On::Finish, 0, full)] {
        let cluster = Cluster::start(3, tuning_for(fault)).await;
        cluster.nodes[0].inject_fault(on, after, fault);
        let written = promptly(4, cluster.write(&data, 100_000)).await.unwrap();
        assert!(!cluster.om.state.lock().reports.is_empty(), "{on:?} {fault:?}");
        assert_eq!(cluster.om.members(written.blocks[0].id).len(), 2);
        cluster.assert_no_open_blocks().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_block_stays_on_the_survivors_if_its_move_fails() {
    let cluster = Cluster::start(4, tuning()).await;
    cluster.nodes[0].inject_fault(On::Finish, 0, Fault::Reject(ErrorCode::DiskFull));
    cluster.nodes[3].inject_fault(On::Open, 0, Fault::Reject(ErrorCode::InvalidArgument));
    let written = cluster.write(&pattern(2 * MIB), 100_000).await.unwrap();
    assert_eq!(cluster.om.members(written.blocks[0].id).len(), 2);
}

/// Another writer reads the first block if this one dies before its commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_block_is_kept_until_its_copy_is_committed() {
    let cluster = Cluster::start(4, tuning()).await;
    cluster.om.state.lock().grant_ttl_ms = 8_000;
    cluster.nodes[0].inject_fault(On::Chunk, 3, Fault::Reject(ErrorCode::DiskFull));
    let (_, hold) = cluster.write(&pattern(2 * MIB), 100_000).await.unwrap().into_commit(CommitKey::default());
    wait_until("the grants are renewed", || cluster.om.state.lock().renewed >= 2).await;
    let first = |state: &crate::fake_om::OmState| state.released.contains(&1);
    assert!(!first(&cluster.om.state.lock()));
    drop(hold);
    wait_until("the first grant is released", || first(&cluster.om.state.lock())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fails_promptly_if_all_datanodes_are_full() {
    for data in [pattern(5000), pattern(2 * MIB)] {
        let cluster = Cluster::start(4, tuning()).await;
        for (node, on) in cluster.nodes.iter().flat_map(|node| [(node, On::PutSmall), (node, On::Open)]) {
            node.inject_fault(on, 0, Fault::Reject(ErrorCode::DiskFull));
        }
        for _ in 0..2 {
            let error = promptly(4, cluster.write(&data, 100_000)).await.unwrap_err();
            assert_eq!((error.code, error.retry), (ErrorCode::DiskFull, RetryClass::Never), "{error}");
        }
        cluster.nodes.iter().for_each(|node| node.clear_faults());
        let written = cluster.write(&data, 100_000).await.unwrap();
        cluster.check(&data, &written);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_block_waits_for_slow_required_replicas() {
    let data = pattern(2 * MIB + 77);
    for on in [On::Chunk, On::Finish] {
        let cluster = Cluster::start(3, lag_tuning()).await;
        // The delay exceeds both timeouts for slow replicas.
        cluster.nodes[1..].iter().for_each(|node| node.inject_fault(on, 0, Fault::Slow(LAG_MAX.as_millis() + 500)));
        let written = cluster.write(&data, 100_000).await.unwrap();
        cluster.check(&data, &written);
        assert_eq!(cluster.om.members(written.blocks[0].id).len(), 3, "no replica was dropped");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_survives_datanode_crash() {
    let cluster = Cluster::start(4, tuning()).await;
    let data = pattern(6 * MIB);
    let mut writer = cluster.client.writer(&ctx(60_000), &bucket(0), None).unwrap();
    for (i, chunk) in data.chunks(200_000).enumerate() {
        if i == 8 {
            cluster.nodes[1].kill();
        }
        writer.write(Bytes::copy_from_slice(chunk)).await.unwrap();
    }
    let written = writer.finish().await.unwrap();
    cluster.check(&data, &written);
    assert!(written.blocks.iter().all(|block| cluster.om.members(block.id).len() == 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn block_is_moved_if_too_few_replicas_survive() {
    // The first three datanodes store the block. One fails a chunk, and another fails too, which leaves too few.
    for on in [On::Chunk, On::Finish] {
        let cluster = Cluster::start(5, tuning()).await;
        cluster.nodes[0].inject_fault(On::Chunk, 2, Fault::Reject(ErrorCode::DiskFull));
        cluster.nodes[1].inject_fault(on, if on == On::Chunk { 2 } else { 0 }, Fault::Reject(ErrorCode::VolumeFailed));
        let written = cluster.write(&pattern(2 * MIB), 100_000).await.unwrap();
        assert!(written.blocks.iter().all(|block| cluster.om.members(block.id).len() == 3), "{on:?}");
        cluster.assert_no_open_blocks().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn block_is_not_committed_if_its_seal_leaves_too_few_replicas() {
    let cluster = Cluster::start(3, tuning()).await;
    cluster.nodes[0].inject_fault(On::Chunk, 2, Fault::Reject(ErrorCode::DiskFull));
    cluster.nodes[1].inject_fault(On::Seal, 0, Fault::Reject(ErrorCode::VolumeFailed));
    let written = cluster.write(&pattern(MIB + 1), 100_000).await;
    let blocks = written.map(|written| written.blocks).unwrap_or_default();
    assert!(blocks.iter().all(|block| block.epoch == 1 && cluster.om.members(block.id).len() >= 2), "{blocks:?}");
    assert!(!cluster.om.state.lock().reports.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_fails_if_no_replica_survives() {
    let cluster = Cluster::start(5, tuning()).await;
    cluster.nodes[..3].iter().for_each(|node| node.inject_fault(On::Chunk, 2, Fault::Reject(ErrorCode::VolumeFailed)));
    let error = cluster.write(&pattern(2 * MIB), 100_000).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Unavailable, "{error}");
    assert!(error.message.contains("0 of 3 replicas are left, but 2 are required"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn never_writes_to_fewer_than_min_replicas() {
    let cluster = Cluster::start(3, tuning()).await;
    cluster.nodes[0].kill();
    let written = cluster.write(&pattern(5000), 5000).await.unwrap();
    assert_eq!(cluster.om.members(written.blocks[0].id).len(), 2, "two of three is enough");
    cluster.write(&pattern(3 * MIB), MIB).await.unwrap();
    cluster.nodes[1].kill();
    let mut writer = cluster.client.writer(&ctx(60_000), &bucket(0), None).unwrap();
    writer.write(Bytes::from(pattern(5000))).await.unwrap();
    let error = writer.finish().await.unwrap_err();
    assert!(matches!(error.code, ErrorCode::Unavailable | ErrorCode::InsufficientDatanodes), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_datanode_is_used_again() {
    let cluster = Cluster::start(3, Tuning { exclude_for: TimeSpan::millis(400), ..tuning() }).await;
    cluster.nodes[2].kill();
    cluster.write(&pattern(5000), 5000).await.unwrap();
    let node = cluster.nodes[2].clone();
    std::thread::spawn(move || node.restart()).join().unwrap();
    let before = cluster.nodes[2].state.lock().blocks.len();
    let deadline = Instant::now() + HANG_TIMEOUT;
    while cluster.nodes[2].state.lock().blocks.len() == before {
        assert!(Instant::now() < deadline, "the restarted datanode received no block");
        cluster.write(&pattern(5000), 5000).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn closed_container_does_not_exclude_its_datanodes() {
    let cluster = Cluster::start(3, tuning()).await;
    for on in [On::PutSmall, On::Open] {
        let length = if on == On::Open { 2 * MIB } else { 5000 };
        for code in [ErrorCode::ContainerNotOpen, ErrorCode::StaleEpoch, ErrorCode::InvalidToken] {
            cluster.nodes[0].inject_fault(on, 0, Fault::Reject(code));
            let nodes = cluster.nodes.clone();
            let before = nodes[0].state.lock().requests;
            let recovery = tokio::spawn(async move {
                wait_until("the write reaches the datanode", || nodes[0].state.lock().requests > before).await;
                tokio::time::sleep(Duration::from_millis(30)).await;
                nodes[0].clear_faults();
            });
            cluster.write(&pattern(length), length).await.unwrap();
            recovery.await.unwrap();
        }
    }
    assert!(cluster.om.state.lock().excluded.iter().all(Vec::is_empty));
}

#[tokio::test]
async fn datanode_that_keeps_refusing_valid_tokens_is_avoided() {
    for (on, length) in [(On::PutSmall, 5000), (On::Open, 2 * MIB)] {
        let cluster = Cluster::start(3, lag_tuning()).await;
        cluster.nodes[0].inject_fault(on, 0, Fault::Reject(ErrorCode::InvalidToken));
        let written = cluster.write(&pattern(length), length).await.unwrap();
        assert_eq!(cluster.om.members(written.blocks[0].id).len(), 2, "{on:?}");
    }
}

#[tokio::test]
async fn dropped_writer_leaves_no_block_open() {
    let cluster = Cluster::start(3, tuning()).await;
    let mut writer = cluster.client.writer(&ctx(60_000), &bucket(0), None).unwrap();
    writer.write(Bytes::from(pattern(3 * MIB / 2))).await.unwrap();
    drop(writer);
    cluster.assert_no_open_blocks().await;

    // The same holds if the writer is dropped while it is still opening a block.
    cluster.nodes[0].inject_fault(On::Open, 0, Fault::Hang);
    let mut writer = cluster.client.writer(&ctx(60_000), &bucket(0), None).unwrap();
    let write = tokio::time::timeout(Duration::from_millis(100), writer.write(Bytes::from(pattern(3 * MIB / 2))));
    assert!(write.await.is_err(), "the write waits for the hung datanode");
    drop(writer);
    cluster.assert_no_open_blocks().await;
}

#[tokio::test]
async fn retries_safe_mode_until_deadline() {
    let cluster = Cluster::start(3, tuning()).await;
    cluster.om.state.lock().scripted_errors = vec![ErrorCode::SafeMode; 3];
    cluster.write(&pattern(5000), 5000).await.unwrap();
    cluster.om.state.lock().scripted_errors = vec![ErrorCode::SafeMode; 1000];
    let fresh = Cluster::start(3, Tuning { step_timeout: TimeSpan::millis(300), ..tuning() }).await;
    tokio::time::pause();
    step_clock_when_idle();
    fresh.om.state.lock().scripted_errors = vec![ErrorCode::SafeMode; 1000];
    let mut writer = fresh.client.writer(&ctx(300), &bucket(0), None).unwrap();
    writer.write(Bytes::from(pattern(5000))).await.unwrap();
    assert_eq!(writer.finish().await.unwrap_err().code, ErrorCode::SafeMode);
}
