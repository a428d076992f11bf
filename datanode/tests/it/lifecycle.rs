//! Tests of startup, shutdown and kills, of directories with another owner, and of the HTTP endpoints.

use std::sync::Arc;

use ozone_common::ErrorCode;
use ozone_proto::common::v1::Media;
use ozone_proto::datanode::v1::{PutSmall, request};
use ozone_rpc::Credentials;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fake_scm::FakeScm;
use crate::node::{Node, WINDOW, assert_error, block, bytes, config, secret, size, start};

#[tokio::test]
async fn restart_keeps_blocks_and_stops_writes_to_old_containers() {
    let node = Node::start_new().await;
    let id = node.handle.id();
    let (small, large) = (bytes(5_000, 1), bytes((2 << 20) + 5, 2));
    node.client.put(block(1, 1), &small).await.unwrap();
    node.client.open(block(1, 2)).await.unwrap();
    node.client.chunk(block(1, 2), 0, &large).await.unwrap();
    node.client.finish(block(1, 2), large.len() as u64).await.unwrap();
    let node = node.restart(None).await;
    assert_eq!(node.handle.id(), id);
    node.client.assert_block(block(1, 1), &small).await;
    node.client.assert_block(block(1, 2), &large).await;
    assert_error(node.client.put(block(1, 3), &small).await, ErrorCode::ContainerNotOpen);
    assert_error(node.client.open(block(1, 4)).await, ErrorCode::ContainerNotOpen);
    node.client.put(block(2, 1), &small).await.unwrap();
    let node = node.restart(None).await;
    node.client.assert_block(block(1, 1), &small).await;
    node.client.assert_block(block(2, 1), &small).await;
    node.stop().await;
}

#[tokio::test]
async fn keeps_its_id_and_blocks_after_losing_the_data_directory() {
    let node = Node::start_new().await;
    let (id, payload) = (node.handle.id(), bytes(5_000, 1));
    node.client.put(block(1, 1), &payload).await.unwrap();
    let dir = node.stop().await;
    let mut settings = config(dir.path(), None);
    #[expect(clippy::disallowed_methods, reason = "the test destroys the directory on purpose")]
    std::fs::remove_dir_all(&settings.data).unwrap();
    let unmounted = dir.path().join("unmounted");
    settings.volumes.push(unmounted.clone().into());
    let node = Node::start_with_config(settings.clone(), dir).await;
    assert_eq!(node.handle.id(), id);
    let second = ozone_datanode::Config { data: node.dir.path().join("second"), ..settings };
    let error = start(second).await.err().expect("two datanodes must not share a volume");
    assert!(error.message.contains("no usable disk volume"), "{error}");
    node.client.assert_block(block(1, 1), &payload).await;
    assert!(!unmounted.exists());
    node.stop().await;
}

#[tokio::test]
async fn kill_keeps_acknowledged_blocks_and_open_blocks_stay_sealable() {
    let node = Node::start_new().await;
    let small = |n: u32| bytes(1000 + n as usize, n as u8);
    for n in 1..=50 {
        node.client.put(block(1, n), &small(n)).await.unwrap();
    }
    let part = bytes(4 * WINDOW as usize, 7);
    node.client.open(block(1, 100)).await.unwrap();
    node.client.chunk(block(1, 100), 0, &part).await.unwrap();
    let image = node.crash_image();
    node.stop().await;
    let node = Node::start_in(image, None).await;
    for n in 1..=50 {
        node.client.assert_block(block(1, n), &small(n)).await;
    }
    node.client.assert_not_found(block(1, 100), 1).await;
    assert_error(node.client.put(block(1, 51), &small(51)).await, ErrorCode::ContainerNotOpen);
    assert_eq!(node.client.seal(block(1, 100), 2, Some(4 * WINDOW)).await.unwrap(), 4 * WINDOW);
    let found = node.client.read_with_epoch(2, block(1, 100), 4 * WINDOW, 0, 4 * WINDOW).await.unwrap();
    assert_eq!(found, part);
    let image = node.crash_image();
    node.stop().await;
    let node = Node::start_in(image, None).await;
    let found = node.client.read_with_epoch(2, block(1, 100), 4 * WINDOW, 0, 4 * WINDOW).await.unwrap();
    assert_eq!(found, part, "the seal must survive another kill");
    node.stop().await;
}

#[tokio::test]
async fn blocks_are_spread_over_disk_volumes_and_found_again() {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let mut settings = config(dir.path(), None);
    settings.volumes = (1..=3).map(|n| dir.path().join(format!("disk{n}")).into()).collect();
    let payload = bytes(3_000, 1);
    for round in 0..2 {
        let (handle, shutdown) = start(settings.clone()).await.unwrap();
        let client = crate::node::Client::new(&handle);
        for container in 1..=6 {
            if round == 0 {
                client.put(block(container, 1), &payload).await.unwrap();
            }
            client.assert_block(block(container, 1), &payload).await;
        }
        client.pool.close();
        shutdown.cancel();
        handle.join().await.unwrap();
    }
    let used = settings.volumes.iter().filter(|volume| size(&volume.path) > 3_000).count();
    assert_eq!(used, 3, "every volume must hold data");
}

#[tokio::test]
async fn places_replicas_on_the_requested_media() {
    let dir = tempfile::tempdir().unwrap();
    let disk = |name: &str| dir.path().join(name);
    let mut settings = config(dir.path(), None);
    let volumes = [format!("[SSD]{}", disk("flash").display()), format!("[HDD]{}", disk("disk").display())];
    settings.volumes = volumes.map(|volume| volume.try_into().unwrap()).to_vec();
    let (handle, shutdown) = start(settings).await.unwrap();
    let client = crate::node::Client::new(&handle);
    let payload = bytes(100_000, 1);
    let sizes = || (size(&disk("flash")), size(&disk("disk")));
    for (first, media) in [(1, Media::Ssd), (6, Media::Hdd)] {
        let before = sizes();
        for container in first..first + 4 {
            let put = PutSmall { media: media as i32, ..client.put_request(block(container, 1), &payload) };
            client.call(request::Op::PutSmall(put), payload.clone()).await.unwrap();
        }
        let after = sizes();
        // The earlier size may include a temporary file.
        let grown = (after.0.saturating_sub(before.0), after.1.saturating_sub(before.1));
        let (requested, other) = if media == Media::Ssd { grown } else { (grown.1, grown.0) };
        assert!(requested >= 400_000 && other < 100_000, "{media:?}: {grown:?}");
    }
    client.pool.close();
    shutdown.cancel();
    handle.join().await.unwrap();
}

#[tokio::test]
async fn failed_startup_gives_a_one_line_error_and_creates_nothing() {
    let node = Node::start_new().await;
    let other = tempfile::tempdir().unwrap();
    let good = config(other.path(), None);
    let assert_fails = async |config: ozone_datanode::Config, expected: &str| {
        let error = start(config).await.err().unwrap_or_else(|| panic!("{expected}: the datanode started"));
        assert!(error.message.contains(expected) && !error.message.contains('\n'), "{expected}: {error}");
    };
    let in_use = node.handle.data_address().to_string();
    assert_fails(ozone_datanode::Config { data_bind: in_use, ..good.clone() }, "the port is in use").await;
    assert_fails(ozone_datanode::Config { data_bind: "0.0.0.0:0".into(), ..good.clone() }, "only loopback").await;
    assert_fails(ozone_datanode::Config { scm_addresses: vec![], ..good.clone() }, "scm_addresses").await;
    assert_eq!(std::fs::read_dir(other.path()).unwrap().count(), 0, "no files may be created");
    let dir = node.stop().await;
    let existing = config(dir.path(), None);
    let second = Node::start_new().await.stop().await;
    let volumes = [config(second.path(), None).volumes, existing.volumes.clone()].concat();
    for data in [good.data.clone(), config(second.path(), None).data] {
        let mixed = ozone_datanode::Config { data, volumes: volumes.clone(), ..good.clone() };
        assert_fails(mixed, "belongs to datanode").await;
    }
    let cluster = Credentials::from(ozone_common::peer::ClusterSecret::new(
        ozone_common::id::ClusterId::from_bytes([8; 16]),
        [1; 32],
    ));
    let shutdown = tokio_util::sync::CancellationToken::new();
    let env = ozone_common::env::Env::system();
    let error = ozone_datanode::start(existing, cluster, env, shutdown).await.err().unwrap();
    assert!(error.message.contains("belongs to cluster 07070707-"), "{error}");
}

async fn get(node: &Node, path: &str) -> String {
    let mut socket = tokio::net::TcpStream::connect(node.handle.http_address()).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    socket.read_to_string(&mut text).await.unwrap();
    text
}

#[tokio::test]
async fn serves_health_and_metrics() {
    let node = Node::start_new().await;
    let unready = get(&node, "/health/ready").await;
    assert!(unready.starts_with("HTTP/1.1 503") && unready.contains("not registered with an SCM"), "{unready}");
    let dir = node.stop().await;
    let scm = FakeScm::start(secret()).await;
    let node = Node::start_in(dir, Some(&scm.address.to_string())).await;
    scm.registration(1).await;
    let deadline = tokio::time::Instant::now() + crate::node::DEADLINE;
    while !get(&node, "/health/ready").await.starts_with("HTTP/1.1 200") {
        assert!(tokio::time::Instant::now() < deadline, "timeout waiting for readiness");
    }
    node.client.put(block(1, 1), &bytes(100, 1)).await.unwrap();
    let metrics = get(&node, "/metrics").await;
    for line in [
        "ozone_datanode_requests_total{op=\"PUT_SMALL\",result=\"success\"}",
        "ozone_datanode_request_seconds",
        "ozone_datanode_received_bytes_total",
        "ozone_datanode_scm_registered",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
    node.stop().await;
}
