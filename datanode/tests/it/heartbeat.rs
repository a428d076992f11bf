//! Tests of the reports that the datanode sends to the SCM, and of the commands that it executes.

use ozone_common::ErrorCode;
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_proto::scm::v1::{
    CloseContainer, ContainerBlocks, DeleteBlocks, LocalRange, ReplicaState, SendFullReport, node_command::Command,
};

use crate::fake_scm::FakeScm;
use crate::node::{DEADLINE, Node, WINDOW, assert_error, block, bytes, corrupt_on_disk, member, secret};

async fn node(scm: &FakeScm) -> Node {
    Node::start_with_scm(&scm.address.to_string()).await
}

fn close(container: u64, epoch: u32) -> Command {
    Command::Close(CloseContainer { container, epoch, ..Default::default() })
}

fn delete(transaction: u64, container: u64, first: u32, count: u32) -> Command {
    let containers = vec![ContainerBlocks { container, ranges: vec![LocalRange { first, count }] }];
    Command::DeleteBlocks(DeleteBlocks { transaction, containers })
}

#[tokio::test]
async fn sends_a_full_report_and_then_only_changes() {
    let scm = FakeScm::start(secret()).await;
    let node = node(&scm).await;
    let register = scm.registration(1).await;
    let address = register.address.unwrap();
    assert_eq!(address.datanode[..], node.handle.id().as_bytes()[..]);
    assert_eq!((&address.host[..], address.data_port), ("127.0.0.1", u32::from(node.handle.data_address().port())));
    assert_eq!(register.http_port, u32::from(node.handle.http_address().port()));
    let (_, first) = scm.wait_for_report("the first report", |_| true).await;
    assert!(first.full && first.containers.is_empty());
    let volume = &first.volumes[0];
    assert!(volume.capacity > volume.available && volume.available > 0 && !volume.failed && volume.volume.len() == 16);

    node.client.put(block(1, 1), &bytes(100, 1)).await.unwrap();
    let open = scm.wait_for_replica(1, "a new replica", |replica| replica.state == ReplicaState::Open as i32).await;
    assert_eq!(open.epoch, 1);
    scm.send(1, Command::FullReport(SendFullReport {})).await;
    let (_, full) = scm.wait_for_report("a full report", |report| report.full && report.sequence > 1).await;
    assert_eq!((full.containers.len(), full.containers[0].blocks, full.containers[0].used), (1, 1, 100));
    let reports = scm.reports();
    assert!(reports.windows(2).all(|pair| pair[0].1.sequence + 1 == pair[1].1.sequence));
    assert!(reports.iter().filter(|(_, report)| report.full).count() == 2, "the other reports are incremental");
    node.stop().await;
}

#[tokio::test]
async fn closed_container_rejects_writes_and_is_reported() {
    let scm = FakeScm::start(secret()).await;
    let node = node(&scm).await;
    scm.registration(1).await;
    let payload = bytes(100, 1);
    node.client.put(block(1, 1), &payload).await.unwrap();
    scm.send(1, close(1, 1)).await;
    let closed = scm.wait_for_replica(1, "CLOSED", |replica| replica.state == ReplicaState::Closed as i32).await;
    assert_eq!((closed.blocks, closed.used, closed.digest.len()), (1, 100, 32));
    assert_error(node.client.put(block(1, 2), &payload).await, ErrorCode::ContainerNotOpen);
    node.client.assert_block(block(1, 1), &payload).await;
    // A missing replica is created empty and closed, so that it rejects late writers.
    scm.send(1, close(77, 3)).await;
    let closed = scm.wait_for_replica(77, "CLOSED", |replica| replica.state == ReplicaState::Closed as i32).await;
    assert_eq!((closed.blocks, closed.used, closed.place), (0, 0, 0));
    assert!(node.client.put(block(77, 1), &payload).await.is_err());
    // The datanode is certain that it never had a block only if it has lost no disk since the container was opened.
    let members = vec![member(node.handle.id())];
    let opened_ms = Env::system().clock.now_ms() + 60_000;
    scm.send(1, Command::Close(CloseContainer { container: 78, epoch: 1, members, opened_ms })).await;
    let closed = scm.wait_for_replica(78, "CLOSED", |replica| replica.state == ReplicaState::Closed as i32).await;
    assert_eq!((closed.blocks, closed.place), (0, 1));
    node.stop().await;
}

#[tokio::test]
async fn an_open_block_delays_the_close_until_it_is_finished() {
    let scm = FakeScm::start(secret()).await;
    let node = node(&scm).await;
    scm.registration(1).await;
    let part = bytes(WINDOW as usize, 1);
    node.client.open(block(1, 1)).await.unwrap();
    node.client.chunk(block(1, 1), 0, &part).await.unwrap();
    scm.send(1, close(1, 1)).await;
    scm.wait_for_replica(1, "CLOSING", |replica| replica.state == ReplicaState::Closing as i32).await;
    assert_error(node.client.open(block(1, 2)).await, ErrorCode::ContainerNotOpen);
    node.client.chunk(block(1, 1), WINDOW, &part).await.unwrap();
    node.client.finish(block(1, 1), 2 * WINDOW).await.unwrap();
    scm.wait_for_replica(1, "CLOSED", |replica| replica.state == ReplicaState::Closed as i32).await;
    assert_eq!(node.client.read(block(1, 1), 2 * WINDOW, WINDOW, WINDOW).await.unwrap(), part);
    node.stop().await;
}

#[tokio::test]
async fn acknowledges_durable_deletes_and_rejects_late_writes() {
    let scm = FakeScm::start(secret()).await;
    let node = node(&scm).await;
    scm.registration(1).await;
    let payload = bytes(100, 1);
    for local in 1..=4 {
        node.client.put(block(1, local), &payload).await.unwrap();
    }
    scm.send(1, delete(10, 1, 2, 2)).await;
    scm.wait_for_delete(10).await;
    let image = node.crash_image();
    for local in [2, 3] {
        assert!(node.client.read(block(1, local), 100, 0, 1).await.is_err());
    }
    node.client.assert_block(block(1, 1), &payload).await;
    node.client.assert_block(block(1, 4), &payload).await;
    // Deletes of unknown blocks and repeated deletes are acknowledged too.
    scm.send(1, delete(11, 55, 1, 9)).await;
    scm.wait_for_delete(11).await;
    assert_error(node.client.put(block(55, 3), &payload).await, ErrorCode::BlockDeleted);
    scm.send(1, delete(12, 1, 2, 2)).await;
    scm.wait_for_delete(12).await;
    scm.send(1, delete(13, 0, 1, 1)).await;
    scm.send(1, delete(14, 1, 1, 1)).await;
    scm.wait_for_delete(14).await;
    assert!(
        scm.reports().iter().all(|(_, report)| !report.delete_transactions_done.contains(&13)),
        "container 0 is invalid"
    );
    node.stop().await;

    let scm = FakeScm::start(secret()).await;
    let node = Node::start_in(image, Some(&scm.address.to_string())).await;
    for local in [2, 3] {
        assert!(node.client.read(block(1, local), 100, 0, 1).await.is_err(), "deleted before the kill");
    }
    node.client.assert_block(block(1, 1), &payload).await;
    let reported = scm.wait_for_replica(1, "after the kill", |_| true).await;
    assert_eq!((reported.blocks, reported.used, reported.delete_sequence), (2, 200, 10));
    node.stop().await;
}

#[tokio::test]
async fn commands_of_a_deposed_scm_are_refused_also_after_a_restart() {
    let scm = FakeScm::start(secret()).await;
    let node = node(&scm).await;
    scm.registration(1).await;
    let payload = bytes(100, 1);
    for local in 1..=3 {
        node.client.put(block(1, local), &payload).await.unwrap();
    }
    scm.send(5, delete(1, 1, 1, 1)).await;
    scm.wait_for_delete(1).await;
    scm.send(4, delete(2, 1, 2, 1)).await;
    scm.send(4, close(1, 1)).await;
    scm.send(5, delete(3, 1, 3, 1)).await;
    scm.wait_for_delete(3).await;
    node.client.assert_block(block(1, 2), &payload).await;
    let node = node.restart(Some(&scm.address.to_string())).await;
    scm.registration(2).await;
    scm.send(4, delete(4, 1, 2, 1)).await;
    scm.send(6, delete(5, 9, 1, 1)).await;
    scm.wait_for_delete(5).await;
    node.client.assert_block(block(1, 2), &payload).await;
    let acknowledged: Vec<u64> = scm.reports().iter().flat_map(|(_, r)| r.delete_transactions_done.clone()).collect();
    assert_eq!(acknowledged, [1, 3, 5]);
    let reports = scm.reports();
    let states = reports.iter().flat_map(|(_, r)| &r.containers).filter(|c| c.container == 1).map(|c| c.state);
    assert!(states.into_iter().all(|state| state != ReplicaState::Closed as i32));
    node.stop().await;
}

#[tokio::test]
async fn reconnects_to_an_scm_that_starts_late_restarts_or_refuses() {
    // Use a separate loopback address, so that no other test takes the port while no SCM listens on it.
    let scm = FakeScm::start_at("127.0.0.3:0", secret()).await;
    let address = scm.address.to_string();
    scm.stop().await;
    let node = Node::start_with_scm(&address).await;
    node.client.put(block(1, 1), &bytes(100, 1)).await.unwrap();
    // Let several attempts fail. The test in `heartbeat/backoff.rs` checks that the pauses between them are short.
    let unready = tokio::net::TcpListener::bind(&address).await.unwrap();
    for _ in 0..3 {
        drop(tokio::time::timeout(DEADLINE, unready.accept()).await.expect("the datanode retries").unwrap());
    }
    drop(unready);
    let scm = FakeScm::start_at(&address, secret()).await;
    let started = std::time::Instant::now();
    let first = scm.registration(1).await;
    // Only a soak run checks latency, because it needs an idle machine.
    if std::env::var_os("OZONE_TEST_LONG").is_some() {
        assert!(started.elapsed().as_millis() < 500, "the datanode registered after {:?}", started.elapsed());
    }
    let (_, report) = scm.wait_for_report("a full report", |report| report.full).await;
    assert_eq!(report.containers.len(), 1);
    scm.stop().await;

    let scm = FakeScm::start_at(&address, secret()).await;
    let second = scm.registration(1).await;
    assert_eq!(first.incarnation, second.incarnation, "the same run of the process");
    assert_ne!(first.nonce, second.nonce, "each registration needs a new nonce");
    scm.refuse(Some("another live process has this id"));
    scm.disconnect();
    scm.registration(3).await;
    scm.refuse(None);
    let attempts = scm.registrations();
    scm.registration(attempts + 1).await;
    node.client.put(block(2, 1), &bytes(100, 1)).await.unwrap();
    scm.wait_for_replica(2, "a report after reconnecting", |_| true).await;

    let attempts = scm.registrations();
    let node = node.restart(Some(&address)).await;
    let third = scm.registration(attempts + 1).await;
    assert_ne!(first.incarnation, third.incarnation);
    node.stop().await;
}

#[tokio::test]
async fn rejects_an_scm_of_another_cluster() {
    let scm = FakeScm::start(secret()).await;
    scm.set_cluster(ClusterId::from_bytes([9; 16]));
    let node = node(&scm).await;
    node.client.put(block(1, 1), &bytes(100, 1)).await.unwrap();
    scm.registration(3).await;
    assert!(scm.reports().iter().all(|(_, report)| report.sequence == 1), "it must disconnect after the handshake");
    node.client.assert_block(block(1, 1), &bytes(100, 1)).await;
    node.stop().await;
}

#[tokio::test]
async fn reports_and_acknowledges_to_both_scms() {
    let (one, two) = (FakeScm::start(secret()).await, FakeScm::start(secret()).await);
    let dir = tempfile::tempdir().unwrap();
    let mut config = crate::node::config(dir.path(), None);
    config.scm_addresses = vec![one.address.to_string(), two.address.to_string()];
    let (handle, shutdown) = crate::node::start(config).await.unwrap();
    let client = crate::node::Client::new(&handle);
    one.registration(1).await;
    two.registration(1).await;
    client.put(block(1, 1), &bytes(100, 1)).await.unwrap();
    one.send(1, close(1, 1)).await;
    for scm in [&one, &two] {
        scm.wait_for_replica(1, "CLOSED", |replica| replica.state == ReplicaState::Closed as i32).await;
    }
    // A new leader resends deletes that are still running for the old leader.
    for transaction in 1..=20 {
        one.send(1, delete(transaction, 1, 1, 1)).await;
        two.send(1, delete(transaction, 1, 1, 1)).await;
    }
    for transaction in 1..=20 {
        one.wait_for_delete(transaction).await;
        two.wait_for_delete(transaction).await;
    }
    client.pool.close();
    shutdown.cancel();
    handle.join().await.unwrap();
}

#[tokio::test]
async fn verifies_reported_corruption_and_notifies_the_scm() {
    let scm = FakeScm::start(secret()).await;
    let node = node(&scm).await;
    scm.registration(1).await;
    let payload = bytes(50_000, 1);
    node.client.put(block(1, 1), &payload).await.unwrap();
    let other = bytes(50_000, 2);
    node.client.put(block(2, 1), &other).await.unwrap();
    scm.wait_for_replica(2, "the second replica", |_| true).await;
    // A false report does no harm.
    node.client.report_corrupt(block(2, 1), 0).await.unwrap();
    corrupt_on_disk(node.dir.path(), &payload, 30_000);
    assert_error(node.client.read(block(1, 1), 50_000, 0, 50_000).await, ErrorCode::Corrupt);
    node.client.report_corrupt(block(1, 1), 30_000).await.unwrap();
    let (_, report) = scm.wait_for_report("the corrupt block", |report| !report.corrupt.is_empty()).await;
    assert_eq!(report.corrupt[0].block, block(1, 1).get());
    scm.wait_for_replica(1, "UNHEALTHY", |replica| replica.state == ReplicaState::Unhealthy as i32).await;
    node.client.assert_block(block(2, 1), &other).await;
    // The intact part of the block is still readable.
    assert_eq!(node.client.read(block(1, 1), 50_000, 0, 100).await.unwrap(), payload.slice(..100));
    let scm2 = FakeScm::start(secret()).await;
    let node = node.restart(Some(&scm2.address.to_string())).await;
    scm2.wait_for_replica(1, "UNHEALTHY after a restart", |replica| replica.state == ReplicaState::Unhealthy as i32)
        .await;
    node.stop().await;
}
