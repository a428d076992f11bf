//! Tests that bad input of every kind is rejected, leaves one line in the audit log or the log, and writes nothing to
//! disk.

use std::path::PathBuf;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::token::{Claims, Operations};
use ozone_proto::common::v1::Token;
use ozone_proto::datanode::v1::{FinishBlock, OpenBlock, PutSmall, Request, request};
use ozone_rpc::data::{ConnectionClass, DataClient, DataOptions};
use tokio::time::Instant;

use crate::log_capture;
use crate::node::{DEADLINE, Node, WINDOW, block, bytes, chunk, claims, files, sign, size, token};

async fn assert_audited_once(request_id: &str) {
    log_capture::assert_logged_once(&["target=audit", &format!("request_id={request_id:?}")]).await;
}

#[tokio::test]
async fn bad_input_is_rejected_audited_once_and_not_written() {
    log_capture::start();
    let node = Node::start_new().await;
    let client = &node.client;
    let (id, payload) = (block(1, 1), bytes(40_000, 1));
    let put = |token: Option<Token>| request::Op::PutSmall(PutSmall { token, ..client.put_request(id, &payload) });
    let good = claims(Operations::WRITE, id);
    let wrong_crcs =
        PutSmall { crcs: client.put_request(id, &bytes(90_000, 1)).crcs, ..client.put_request(id, &payload) };
    let with_read_token = OpenBlock { token: token(Operations::READ, id), ..client.open_request(id) };
    let bad = [
        ("no token", put(None), ErrorCode::InvalidToken),
        ("an expired token", put(sign(&Claims { expires_ms: 1, ..good })), ErrorCode::InvalidToken),
        ("a block of another container", put(token(Operations::WRITE, block(2, 1))), ErrorCode::InvalidToken),
        ("a read token", request::Op::OpenBlock(with_read_token), ErrorCode::InvalidToken),
        ("checksums of the wrong length", request::Op::PutSmall(wrong_crcs), ErrorCode::Corrupt),
        ("more than was granted", put(sign(&Claims { max_length: 39_999, ..good })), ErrorCode::TooLarge),
        ("a chunk of a block that is not open", chunk(id, 0, &payload), ErrorCode::BlockNotFound),
        (
            "finishing a block that is not open",
            request::Op::FinishBlock(FinishBlock { block: id.get(), length: 1 }),
            ErrorCode::BlockNotFound,
        ),
    ];
    let connection = client.connection().await;
    let containers = node.dir.path().join("disk1/containers");
    for (case, op, expected) in bad {
        let has_payload = matches!(op, request::Op::PutSmall(_) | request::Op::WriteChunk(_));
        let payload = if has_payload { payload.clone() } else { Bytes::new() };
        let request = Request { request_id: case.into(), op: Some(op) };
        let refused = connection.call(&request, payload, Instant::now() + DEADLINE).await.map(drop).unwrap_err();
        assert_eq!(refused.code, expected, "{case}: {refused}");
        assert_audited_once(case).await;
        assert_eq!(files(&containers), Vec::<PathBuf>::new(), "{case}");
    }
    // Replaying a valid request fails and does not change the data that it wrote the first time.
    let replayed = Request { request_id: "again".into(), op: Some(put(sign(&good))) };
    let call = |payload: &Bytes| connection.call(&replayed, payload.clone(), Instant::now() + DEADLINE);
    call(&payload).await.unwrap();
    let written = size(&containers);
    assert_eq!(call(&payload).await.map(drop).unwrap_err().code, ErrorCode::InvalidBlock);
    assert_eq!(size(&containers), written);
    assert_audited_once("again").await;
    client.assert_block(id, &payload).await;
    node.stop().await;
}

#[tokio::test]
async fn out_of_order_chunk_is_audited_once_and_not_written() {
    log_capture::start();
    let node = Node::start_new().await;
    let (id, payload) = (block(1, 1), bytes(WINDOW as usize, 1));
    node.client.open(id).await.unwrap();
    let request = Request { request_id: "out of order".into(), op: Some(chunk(id, WINDOW, &payload)) };
    let connection = node.client.connection().await;
    let refused = connection.call(&request, payload.clone(), Instant::now() + DEADLINE).await.map(drop).unwrap_err();
    assert_eq!(refused.code, ErrorCode::OutOfOrder);
    node.client.abandon(id).await.unwrap();
    let dir = node.stop().await;
    assert_audited_once("out of order").await;
    for path in files(&dir.path().join("disk1/containers")) {
        assert!(!std::fs::read(path).unwrap().windows(64).any(|found| found == &payload[..64]));
    }
}

#[tokio::test]
async fn repeated_connections_from_another_cluster_are_logged_once() {
    log_capture::start();
    let node = Node::start_new().await;
    let cluster = ClusterId::from_bytes([0x5a; 16]);
    for _ in 0..3 {
        let foreign_client = DataClient::new(Some(cluster), ClientId::from_bytes([1; 16]), DataOptions::default());
        assert!(
            foreign_client
                .connection(&node.client.target, ConnectionClass::Small, Instant::now() + DEADLINE)
                .await
                .is_err()
        );
    }
    log_capture::assert_logged_once(&["connection refused", &cluster.to_string()]).await;
    assert_eq!(files(&node.dir.path().join("disk1/containers")), Vec::<PathBuf>::new());
    node.stop().await;
}
