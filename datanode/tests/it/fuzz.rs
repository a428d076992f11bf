//! Sends arbitrary frames and headers. Each gets a response or closes its connection, nothing panics, and the datanode
//! keeps serving.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::token::Operations;
use ozone_proto::datanode::v1::{
    AbandonBlock, FinishBlock, Hello, OpenBlock, PutSmall, ReadBlock, ReportCorrupt, Request, SealBlock, WriteChunk,
    request,
};
use ozone_rpc::frame::{Kind, encode_head};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::node::{Node, block, bytes, call, member, secret, token};

/// Counts panics in the datanode's own code, on any thread. A connection that dies of a panic would otherwise look like
/// one that was closed.
static PANICS: AtomicUsize = AtomicUsize::new(0);

fn count_panics() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if info.location().is_some_and(|at| at.file().contains("datanode/src/") || at.file().contains("libs/rpc/src/"))
        {
            PANICS.fetch_add(1, Ordering::SeqCst);
        }
        before(info);
    }));
}

fn block_ids() -> impl Strategy<Value = u64> {
    prop_oneof![6 => (1..4_u64, 0..6_u32).prop_map(|(c, l)| block(c, l).get()), 1 => any::<u64>()]
}

fn numbers() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 0..70_000_u64, 1 => (0..5_u64).prop_map(|n| n << 14), 1 => any::<u64>()]
}

/// Generates requests that mostly have valid tokens, so that they reach the code behind the authorization.
fn requests(node: ozone_common::id::DatanodeId) -> impl Strategy<Value = (Request, usize)> {
    let token = move |id: u64, operations: u32| {
        let id = ozone_common::id::BlockId::new(id).unwrap_or(block(1, 1));
        token(Operations(operations), id)
    };
    let parts = (block_ids(), 0..4_u32, numbers(), numbers(), prop::option::of(numbers()), 0..9_u8, any::<bool>());
    (parts, prop::collection::vec(any::<u32>(), 0..5), 0..50_000_usize, 0..5_i32).prop_map(
        move |((block, epoch, offset, length, optional_length, kind, is_well_formed), crcs, payload, durability)| {
            let members = vec![member(node)];
            let crcs = if is_well_formed { ozone_common::checksum::windows(&bytes(payload, 1)) } else { crcs };
            let op = match kind {
                0 => Some(request::Op::PutSmall(PutSmall {
                    block,
                    epoch,
                    token: token(block, 2),
                    durability,
                    crcs,
                    members,
                    media: durability,
                })),
                1 => Some(request::Op::OpenBlock(OpenBlock {
                    block,
                    epoch,
                    token: token(block, 2),
                    durability,
                    members,
                    media: durability,
                    new_shard: None,
                })),
                2 => Some(request::Op::WriteChunk(WriteChunk {
                    block,
                    offset: if is_well_formed { 0 } else { offset },
                    crcs,
                })),
                3 => Some(request::Op::FinishBlock(FinishBlock { block, length })),
                4 => Some(request::Op::SealBlock(SealBlock {
                    block,
                    epoch,
                    length: optional_length,
                    token: token(block, 4),
                })),
                5 => Some(request::Op::ReadBlock(ReadBlock {
                    block,
                    epoch,
                    block_length: optional_length.unwrap_or(1),
                    offset,
                    length,
                    token: token(block, 1),
                    shard: 0,
                    background: false,
                    keeps_cached: offset % 2 == 0,
                    decode: !is_well_formed,
                })),
                6 => Some(request::Op::ReportCorrupt(ReportCorrupt { block, offset, token: token(block, 1) })),
                7 => Some(request::Op::AbandonBlock(AbandonBlock { block })),
                _ => None,
            };
            let has_payload = kind == 0 || kind == 2 || !is_well_formed;
            (Request { request_id: "junk".into(), op }, if has_payload { payload } else { 0 })
        },
    )
}

#[tokio::test]
async fn arbitrary_requests_get_responses_and_harm_no_blocks() {
    count_panics();
    let node = Node::start_new().await;
    let (intact, payload) = (block(9, 1), bytes(20_000, 9));
    node.client.put(intact, &payload).await.unwrap();
    let mut runner = TestRunner::deterministic();
    let strategy = requests(node.handle.id());
    let mut outcomes = std::collections::BTreeSet::new();
    for _ in 0..2_000 {
        let (request, length) = strategy.new_tree(&mut runner).unwrap().current();
        let Some(op) = request.op else { continue };
        let connection = node.client.connection().await;
        // Every request must get a response.
        match call(&connection, op, bytes(length, 1)).await {
            Ok(_) => outcomes.insert("OK"),
            Err(error) => outcomes.insert(error.code.name()),
        };
        assert!(!connection.is_closed(), "no such request may close the connection");
    }
    assert!(outcomes.len() > 6 && !outcomes.contains("INTERNAL_ERROR"), "{outcomes:?}");
    node.client.assert_block(intact, &payload).await;
    assert_eq!(PANICS.load(Ordering::SeqCst), 0);
    node.stop().await;
}

async fn connect_with_handshake(node: &Node) -> TcpStream {
    let mut socket = TcpStream::connect(node.handle.data_address()).await.unwrap();
    let hello = Hello {
        cluster: Bytes::copy_from_slice(secret().cluster.as_bytes()),
        client: vec![3; 16].into(),
        datanode: Bytes::copy_from_slice(node.handle.id().as_bytes()),
        version: String::new(),
        ..Hello::default()
    };
    socket.write_all(&encode_head(Kind::Hello, true, 0, &hello, 0).unwrap()).await.unwrap();
    socket
}

#[tokio::test]
async fn invalid_frames_close_only_their_connection() {
    let node = Node::start_new().await;
    let mut runner = TestRunner::deterministic();
    let junk = prop::collection::vec(any::<u8>(), 28..400);
    for n in 0..200 {
        let mut junk = junk.new_tree(&mut runner).unwrap().current();
        let mut socket = if n % 2 == 0 {
            // Send the start of a valid frame header, followed by random bytes.
            let mut socket = connect_with_handshake(&node).await;
            let request =
                Request { request_id: "x".into(), op: Some(request::Op::AbandonBlock(AbandonBlock { block: 1 })) };
            let head = encode_head(Kind::Request, true, 1, &request, 0).unwrap();
            let keep = n % 28;
            let length = junk.len().min(head.len());
            junk[..keep.min(length)].copy_from_slice(&head[..keep.min(length)]);
            socket.write_all(&junk).await.unwrap();
            socket
        } else {
            let mut socket = TcpStream::connect(node.handle.data_address()).await.unwrap();
            socket.write_all(&junk).await.unwrap();
            socket
        };
        socket.shutdown().await.unwrap();
        let mut response = Vec::new();
        // A connection reset also counts as closed.
        let ended = tokio::time::timeout(Duration::from_secs(10), socket.read_to_end(&mut response)).await;
        drop(ended.expect("the connection should be closed"));
    }
    let payload = bytes(100, 1);
    node.client.put(block(1, 1), &payload).await.unwrap();
    node.client.assert_block(block(1, 1), &payload).await;
    assert_eq!(PANICS.load(Ordering::SeqCst), 0);
    node.stop().await;
}
