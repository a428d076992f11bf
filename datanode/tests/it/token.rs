//! Tests that requests without a valid token neither change nor reveal anything.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::{ClusterId, DatanodeId};
use ozone_common::peer::ClusterSecret;
use ozone_common::token::{Claims, Operations};
use ozone_proto::common::v1::Token;
use ozone_proto::datanode::v1::{NewShard, OpenBlock, PutSmall, ReadBlock, ReportCorrupt, SealBlock, request};
use ozone_rpc::Credentials;
use ozone_rpc::data::{ConnectionClass, DataClient, DataOptions};
use tokio::time::Instant;

use crate::node::{DEADLINE, Node, assert_error, block, bytes, claims, secret, sign, token};

/// Returns tokens that each have one defect, for an operation on block 5 of container 1 under epoch 1.
fn invalid_tokens(operations: Operations) -> Vec<(&'static str, Option<Token>)> {
    let good = claims(operations, block(1, 5));
    let other = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([7; 16]), [2; 32])).token_key().sign(&good);
    let of_other_cluster =
        Credentials::from(ClusterSecret::new(ClusterId::from_bytes([8; 16]), [1; 32])).token_key().sign(&good);
    let others = Operations(7 & !operations.0);
    vec![
        ("no token", None),
        ("another secret", Some(Token::from_claims(&good, &other))),
        ("another cluster", Some(Token::from_claims(&good, &of_other_cluster))),
        ("no MAC", Some(Token { mac: Bytes::new(), ..sign(&good).unwrap() })),
        ("changed after it was signed", Some(Token { expires_ms: u64::MAX, ..sign(&good).unwrap() })),
        ("other operations", sign(&Claims { operations: others, ..good })),
        ("another container", sign(&Claims { container: block(2, 5).container(), ..good })),
        ("blocks before", sign(&Claims { first_local: 4, count: 1, ..good })),
        ("blocks after", sign(&Claims { first_local: 6, ..good })),
        ("no blocks", sign(&Claims { first_local: 5, count: 0, ..good })),
        ("expired", sign(&Claims { expires_ms: good.expires_ms - 120_000, ..good })),
    ]
}

#[tokio::test]
async fn each_operation_refuses_each_wrong_token() {
    let node = Node::start_new().await;
    let client = &node.client;
    let id = block(1, 5);
    let payload = bytes(100, 1);
    let later = |operations| sign(&Claims { epoch: 2, ..claims(operations, id) });
    for (case, token) in
        invalid_tokens(Operations::WRITE).into_iter().chain([("a later epoch", later(Operations::WRITE))])
    {
        let put = PutSmall { token: token.clone(), ..client.put_request(id, &payload) };
        let error = client.call(request::Op::PutSmall(put), payload.clone()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidToken, "{case}: {error}");
        let open = OpenBlock { token, ..client.open_request(id) };
        assert_error(client.call(request::Op::OpenBlock(open), Bytes::new()).await, ErrorCode::InvalidToken);
    }
    client.put(id, &payload).await.unwrap();
    for (case, token) in
        invalid_tokens(Operations::READ).into_iter().chain([("a later epoch", later(Operations::READ))])
    {
        let read = ReadBlock {
            block: id.get(),
            epoch: 1,
            block_length: 100,
            offset: 0,
            length: 100,
            token: token.clone(),
            ..ReadBlock::default()
        };
        let error = client.call(request::Op::ReadBlock(read), Bytes::new()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidToken, "{case}: {error}");
        if case != "a later epoch" {
            let report = ReportCorrupt { block: id.get(), offset: 0, token };
            assert_error(client.call(request::Op::ReportCorrupt(report), Bytes::new()).await, ErrorCode::InvalidToken);
        }
    }
    for (case, token) in invalid_tokens(Operations::SEAL) {
        let seal = SealBlock { block: id.get(), epoch: 2, length: Some(1), token };
        let error = client.call(request::Op::SealBlock(seal), Bytes::new()).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidToken, "{case}: {error}");
    }
    client.assert_block(id, &payload).await;
    node.stop().await;
}

#[tokio::test]
async fn only_a_token_for_the_whole_container_creates_a_packed_shard() {
    let node = Node::start_new().await;
    let id = block(1, 1);
    let open = |token| {
        let open = OpenBlock { token, new_shard: Some(NewShard::default()), ..node.client.open_request(id) };
        node.client.call(request::Op::OpenBlock(open), Bytes::new())
    };
    assert_error(open(sign(&claims(Operations::WRITE, id))).await, ErrorCode::InvalidToken);
    open(sign(&Claims { count: u32::MAX, ..claims(Operations::WRITE, id) })).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn token_limits_the_block_length() {
    let node = Node::start_new().await;
    let id = block(1, 1);
    let short = sign(&Claims { max_length: 99, ..claims(Operations::WRITE, id) });
    let payload = bytes(100, 1);
    let put = PutSmall { token: short.clone(), ..node.client.put_request(id, &payload) };
    assert_error(node.client.call(request::Op::PutSmall(put), payload.clone()).await, ErrorCode::TooLarge);
    let open = OpenBlock { token: short, ..node.client.open_request(id) };
    node.client.call(request::Op::OpenBlock(open), Bytes::new()).await.unwrap();
    assert_error(node.client.chunk(id, 0, &payload).await, ErrorCode::TooLarge);
    node.client.chunk(id, 0, &payload.slice(..99)).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn read_token_cannot_write_on_a_connection_with_an_open_block() {
    let node = Node::start_new().await;
    let id = block(1, 1);
    node.client.open(id).await.unwrap();
    let payload = bytes(10, 1);
    let read = token(Operations::READ, id);
    let put = PutSmall { token: read, ..node.client.put_request(block(1, 2), &payload) };
    assert_error(node.client.call(request::Op::PutSmall(put), payload).await, ErrorCode::InvalidToken);
    node.stop().await;
}

#[tokio::test]
async fn handshake_rejects_wrong_cluster_or_datanode() {
    let node = Node::start_new().await;
    let client_id = ozone_common::id::ClientId::from_bytes([1; 16]);
    let foreign_client = DataClient::new(Some(ClusterId::from_bytes([8; 16])), client_id, DataOptions::default());
    let target = node.client.target.clone();
    let refused = foreign_client.connection(&target, ConnectionClass::Small, Instant::now() + DEADLINE).await;
    assert!(refused.err().unwrap().message.contains("belongs to cluster"));
    let misdirected = DataClient::new(Some(secret().cluster), client_id, DataOptions::default());
    let wrong_target = ozone_rpc::data::Target { datanode: DatanodeId::from_bytes([9; 16]), ..target };
    let refused = misdirected.connection(&wrong_target, ConnectionClass::Small, Instant::now() + DEADLINE).await;
    assert!(refused.err().unwrap().message.contains("expects datanode 09090909-"));
    node.stop().await;
}
