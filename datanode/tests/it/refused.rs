//! Tests that bad input of every kind is rejected, leaves one line in the audit log or the log, and writes nothing to
//! disk.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::token::{Claims, Operations};
use ozone_proto::common::v1::Token;
use ozone_proto::datanode::v1::{FinishBlock, OpenBlock, PutSmall, Request, request};
use ozone_rpc::data::{DataClient, DataOptions, Lane};
use tokio::time::Instant;

use crate::logged;
use crate::node::{DEADLINE, Node, WINDOW, block, bytes, chunk, claims, sign, token};

async fn audited_once(request_id: &str) {
    logged::once(&["target=audit", &format!("request_id={request_id:?}")]).await;
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[tokio::test]
async fn bad_input_is_refused_with_one_line_and_writes_nothing() {
    logged::listen();
    let node = Node::fresh().await;
    let client = &node.client;
    let (id, payload) = (block(1, 1), bytes(40_000, 1));
    let put = |token: Option<Token>| request::Op::PutSmall(PutSmall { token, ..client.put_request(id, &payload) });
    let good = claims(Operations::WRITE, id);
    let lie = PutSmall { crcs: client.put_request(id, &bytes(90_000, 1)).crcs, ..client.put_request(id, &payload) };
    let long = OpenBlock { token: token(Operations::READ, id), ..client.open_request(id) };
    let bad = [
        ("no token", put(None), ErrorCode::InvalidToken),
        ("an expired token", put(sign(&Claims { expires_ms: 1, ..good })), ErrorCode::InvalidToken),
        ("a block of another container", put(token(Operations::WRITE, block(2, 1))), ErrorCode::InvalidToken),
        ("a read token", request::Op::OpenBlock(long), ErrorCode::InvalidToken),
        ("checksums of the wrong length", request::Op::PutSmall(lie), ErrorCode::Corrupt),
        ("more than was granted", put(sign(&Claims { max_length: 39_999, ..good })), ErrorCode::TooLarge),
        ("a chunk of a block that is not open", chunk(id, 0, &payload), ErrorCode::BlockNotFound),
        (
            "finishing a block that is not open",
            request::Op::FinishBlock(FinishBlock { block: id.get(), length: 1 }),
            ErrorCode::BlockNotFound,
        ),
    ];
    let connection = client.connection().await;
    let containers = node.folder.path().join("disk1/containers");
    for (what, op, expected) in bad {
        let carries = matches!(op, request::Op::PutSmall(_) | request::Op::WriteChunk(_));
        let payload = if carries { payload.clone() } else { Bytes::new() };
        let request = Request { request_id: what.into(), op: Some(op) };
        let refused = connection.call(&request, payload, Instant::now() + DEADLINE).await.map(drop).unwrap_err();
        assert_eq!(refused.code, expected, "{what}: {refused}");
        audited_once(what).await;
        assert_eq!(files(&containers), Vec::<PathBuf>::new(), "{what}");
    }
    // Replaying a valid request fails and does not change the data that it wrote the first time.
    let replayed = Request { request_id: "again".into(), op: Some(put(sign(&good))) };
    let call = |payload: &Bytes| connection.call(&replayed, payload.clone(), Instant::now() + DEADLINE);
    call(&payload).await.unwrap();
    let size = || files(&containers).iter().map(|path| path.metadata().unwrap().len()).sum::<u64>();
    let written = size();
    assert_eq!(call(&payload).await.map(drop).unwrap_err().code, ErrorCode::InvalidBlock);
    assert_eq!(size(), written);
    audited_once("again").await;
    client.holds(id, &payload).await;
    node.stop().await;
}

#[tokio::test]
async fn a_chunk_out_of_order_leaves_one_line_and_none_of_its_bytes() {
    logged::listen();
    let node = Node::fresh().await;
    let (id, payload) = (block(1, 1), bytes(WINDOW as usize, 1));
    node.client.open(id).await.unwrap();
    let request = Request { request_id: "out of order".into(), op: Some(chunk(id, WINDOW, &payload)) };
    let connection = node.client.connection().await;
    let refused = connection.call(&request, payload.clone(), Instant::now() + DEADLINE).await.map(drop).unwrap_err();
    assert_eq!(refused.code, ErrorCode::OutOfOrder);
    node.client.abandon(id).await.unwrap();
    let folder = node.stop().await;
    audited_once("out of order").await;
    for path in files(&folder.path().join("disk1/containers")) {
        assert!(!std::fs::read(path).unwrap().windows(64).any(|found| found == &payload[..64]));
    }
}

#[tokio::test]
async fn a_peer_of_another_cluster_leaves_one_line_however_often_it_comes() {
    logged::listen();
    let node = Node::fresh().await;
    let cluster = ClusterId::from_bytes([0x5a; 16]);
    for _ in 0..3 {
        let stranger = DataClient::new(Some(cluster), ClientId::from_bytes([1; 16]), DataOptions::default());
        assert!(stranger.connection(&node.client.target, Lane::Small, Instant::now() + DEADLINE).await.is_err());
    }
    logged::once(&["connection refused", &cluster.to_string()]).await;
    assert_eq!(files(&node.folder.path().join("disk1/containers")), Vec::<PathBuf>::new());
    node.stop().await;
}
