//! Tests of valid and invalid writes, of small blocks and of blocks in chunks.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::checksum::windows;
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_proto::common::v1::Durability;
use ozone_proto::datanode::v1::{PutSmall, Request, request};
use tokio::time::Instant;

use crate::node::{Client, DEADLINE, LENGTH_MAX, Node, WINDOW, assert_error, block, bytes, chunk, member};

#[tokio::test]
async fn blocks_of_every_size_read_back_as_written() {
    let node = Node::start_new().await;
    let window = WINDOW as usize;
    let sizes = [1, 100, window - 1, window, window + 1, 3 * window + 7, SMALL_BLOCK_MAX];
    for (local, size) in sizes.into_iter().enumerate() {
        let payload = bytes(size, local as u8);
        for (container, durability) in [(1, Durability::Disk), (2, Durability::Memory), (3, Durability::Unspecified)] {
            let block = block(container, local as u32 + 1);
            let put = PutSmall { durability: durability as i32, ..node.client.put_request(block, &payload) };
            node.client.call(request::Op::PutSmall(put), payload.clone()).await.unwrap();
            node.client.assert_block(block, &payload).await;
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn concurrent_writes_all_succeed() {
    let node = Node::start_new().await;
    let client = &node.client;
    let payload = |n: u32| bytes(500 + n as usize * 7, n as u8);
    let puts = (1..=300_u32).map(|n| async move { client.put(block(1 + u64::from(n % 4), n), &payload(n)).await });
    futures::future::try_join_all(puts).await.unwrap();
    for n in 1..=300 {
        client.assert_block(block(1 + u64::from(n % 4), n), &payload(n)).await;
    }
    node.stop().await;
}

#[tokio::test]
async fn invalid_small_put_has_no_side_effects() {
    let node = Node::start_new().await;
    let client = &node.client;
    let payload = bytes(40_000, 1);
    let good = client.put_request(block(1, 1), &payload);
    let mut crcs = good.crcs.clone();
    crcs[1] ^= 1;
    for (put, payload, expected) in [
        (PutSmall { crcs, ..good.clone() }, &payload, ErrorCode::Corrupt),
        (PutSmall { crcs: good.crcs[..2].to_vec(), ..good.clone() }, &payload, ErrorCode::Corrupt),
        (PutSmall { crcs: vec![], ..good.clone() }, &Bytes::new(), ErrorCode::TooLarge),
        (good.clone(), &bytes(SMALL_BLOCK_MAX + 1, 1), ErrorCode::TooLarge),
        (PutSmall { durability: 9, ..good.clone() }, &payload, ErrorCode::InvalidArgument),
        (PutSmall { members: vec![], ..good.clone() }, &payload, ErrorCode::InvalidArgument),
        (PutSmall { block: 5, ..good.clone() }, &payload, ErrorCode::InvalidArgument),
    ] {
        assert_error(client.call(request::Op::PutSmall(put), payload.clone()).await, expected);
    }
    client.assert_not_found(block(1, 1), 1).await;
    client.put(block(1, 1), &payload).await.unwrap();
    assert_error(client.put(block(1, 1), &bytes(10, 2)).await, ErrorCode::InvalidBlock);
    client.assert_block(block(1, 1), &payload).await;
    node.stop().await;
}

#[tokio::test]
async fn pipelined_chunks_form_one_block() {
    let node = Node::start_new().await;
    let (id, payload) = (block(1, 1), bytes(5 * (1 << 20) + 12_345, 3));
    let window = node.client.open(id).await.unwrap() as usize;
    assert!(window >= 1 << 20, "the window must fit at least one chunk: {window}");
    let connection = node.client.connection().await;
    let mut pending = std::collections::VecDeque::new();
    for at in (0..payload.len()).step_by(256 << 10) {
        let part = payload.slice(at..payload.len().min(at + (256 << 10)));
        let request = Request { request_id: "t".into(), op: Some(chunk(id, at as u64, &part)) };
        if pending.len() == window >> 18 {
            let mut oldest: ozone_rpc::data::PendingResponse = pending.pop_front().unwrap();
            oldest.wait(Instant::now() + DEADLINE).await.unwrap();
        }
        pending.push_back(connection.send(&request, part, Instant::now() + DEADLINE).await.unwrap());
    }
    for mut response in pending {
        response.wait(Instant::now() + DEADLINE).await.unwrap();
    }
    node.client.assert_not_found(id, payload.len() as u64).await;
    assert_error(node.client.finish(id, payload.len() as u64 - 1).await, ErrorCode::OutOfOrder);
    node.client.finish(id, payload.len() as u64).await.unwrap();
    node.client.assert_block(id, &payload).await;
    assert_error(node.client.finish(id, payload.len() as u64).await, ErrorCode::BlockNotFound);
    node.stop().await;
}

#[tokio::test]
async fn rejects_out_of_order_corrupt_and_excess_chunks() {
    let node = Node::start_new().await;
    let client = &node.client;
    let id = block(1, 1);
    let part = bytes(2 * WINDOW as usize, 1);
    assert_error(client.chunk(id, 0, &part).await, ErrorCode::BlockNotFound);
    let window = client.open(id).await.unwrap();
    assert_error(client.open(id).await, ErrorCode::InvalidBlock);
    assert_error(client.chunk(id, WINDOW, &part).await, ErrorCode::OutOfOrder);
    assert_error(client.chunk(id, 0, &Bytes::new()).await, ErrorCode::InvalidArgument);
    client.chunk(id, 0, &part).await.unwrap();
    assert_error(client.chunk(id, 0, &part).await, ErrorCode::OutOfOrder);
    let other = Client::new(&node.handle);
    assert_error(other.chunk(id, 2 * WINDOW, &part).await, ErrorCode::BlockNotFound);
    assert_error(other.finish(id, 2 * WINDOW).await, ErrorCode::BlockNotFound);
    client.finish(id, 2 * WINDOW).await.unwrap();
    client.assert_block(id, &part).await;

    let corrupt = block(1, 2);
    client.open(corrupt).await.unwrap();
    let request::Op::WriteChunk(mut wrong) = chunk(corrupt, 0, &part) else { unreachable!() };
    wrong.crcs[1] ^= 1;
    assert_error(client.call(request::Op::WriteChunk(wrong), part.clone()).await, ErrorCode::Corrupt);
    assert!(client.finish(corrupt, 2 * WINDOW).await.is_err(), "a block with a rejected chunk must not finish");
    client.assert_not_found(corrupt, 1).await;

    // A writer that does not wait for acknowledgments. Chunks beyond its window are refused, unless earlier ones were
    // stored in time.
    let greedy = block(1, 3);
    client.open(greedy).await.unwrap();
    let part = bytes(2 << 20, 1);
    let connection = client.connection().await;
    let mut pending = Vec::new();
    for n in 0..u64::from(3 * (window >> 21) + 3) {
        let request = Request { request_id: "t".into(), op: Some(chunk(greedy, n << 21, &part)) };
        pending.push(connection.send(&request, part.clone(), Instant::now() + DEADLINE).await.unwrap());
    }
    let mut accepted = 0;
    for mut response in pending {
        match response.wait(Instant::now() + DEADLINE).await {
            Ok(_) => accepted += 1,
            Err(error) => assert!(
                matches!(error.code, ErrorCode::Overloaded | ErrorCode::OutOfOrder | ErrorCode::TooLarge),
                "{error}"
            ),
        }
    }
    assert!(accepted >= 1);

    let long = block(1, 4);
    client.open(long).await.unwrap();
    let part = bytes(4 << 20, 1);
    for n in 0..LENGTH_MAX >> 22 {
        client.chunk(long, n << 22, &part).await.unwrap();
    }
    assert_error(client.chunk(long, LENGTH_MAX, &bytes(1, 1)).await, ErrorCode::TooLarge);
    node.stop().await;
}

#[tokio::test]
async fn abandoned_block_cannot_be_written_or_read() {
    let node = Node::start_new().await;
    let id = block(1, 1);
    node.client.open(id).await.unwrap();
    node.client.chunk(id, 0, &bytes(WINDOW as usize, 1)).await.unwrap();
    node.client.abandon(id).await.unwrap();
    node.client.abandon(id).await.unwrap();
    assert_error(node.client.chunk(id, WINDOW, &bytes(10, 1)).await, ErrorCode::BlockNotFound);
    node.client.assert_not_found(id, WINDOW).await;
    node.stop().await;
}

#[tokio::test]
async fn seal_fences_the_writer_and_fixes_the_length() {
    let node = Node::start_new().await;
    let client = &node.client;
    let (id, part) = (block(1, 1), bytes(4 * WINDOW as usize, 1));
    client.open(id).await.unwrap();
    client.chunk(id, 0, &part).await.unwrap();
    // The seal comes from another connection: the writer's own, or that of a client that recovers its lease.
    let other = Client::new(&node.handle);
    assert_eq!(other.seal(id, 2, None).await.unwrap(), 4 * WINDOW, "a promise returns the current length");
    assert_error(client.chunk(id, 4 * WINDOW, &part).await, ErrorCode::StaleEpoch);
    assert_error(other.seal(id, 2, Some(5 * WINDOW)).await, ErrorCode::BlockNotFound);
    assert_eq!(other.seal(id, 2, Some(3 * WINDOW)).await.unwrap(), 3 * WINDOW);
    assert_eq!(other.seal(id, 2, Some(3 * WINDOW)).await.unwrap(), 3 * WINDOW, "a seal is idempotent");
    assert!(other.seal(id, 2, Some(2 * WINDOW)).await.is_err(), "the sealed length cannot change");
    assert_error(other.seal(id, 1, Some(3 * WINDOW)).await, ErrorCode::StaleEpoch);
    assert!(client.finish(id, 4 * WINDOW).await.is_err());
    let sealed = part.slice(..3 * WINDOW as usize);
    assert_eq!(other.read_with_epoch(2, id, 3 * WINDOW, 0, 3 * WINDOW).await.unwrap(), sealed);
    assert_eq!(other.read_with_epoch(1, id, 3 * WINDOW, 5, 9).await.unwrap(), sealed.slice(5..14));
    assert_error(other.read_with_epoch(3, id, 3 * WINDOW, 0, 1).await, ErrorCode::BlockNotFound);
    assert_error(other.read_with_epoch(2, id, 4 * WINDOW, 0, 1).await, ErrorCode::BlockNotFound);
    assert!(client.put(id, &bytes(10, 1)).await.is_err(), "the block ID cannot be reused");
    // A promise also applies to a block that was never written. Other blocks of the container are not affected.
    assert_error(other.seal(block(1, 2), 2, Some(1)).await, ErrorCode::BlockNotFound);
    assert!(client.put(block(1, 2), &bytes(10, 1)).await.is_err());
    client.put(block(1, 3), &bytes(10, 1)).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn a_connection_that_breaks_leaves_a_block_that_can_be_sealed() {
    let node = Node::start_new().await;
    let (id, part) = (block(1, 1), bytes(3 * WINDOW as usize, 1));
    node.client.open(id).await.unwrap();
    node.client.chunk(id, 0, &part).await.unwrap();
    node.client.pool.close();
    let other = Client::new(&node.handle);
    other.assert_not_found(id, 1).await;
    assert_eq!(other.seal(id, 2, Some(3 * WINDOW)).await.unwrap(), 3 * WINDOW);
    assert_eq!(other.read_with_epoch(2, id, 3 * WINDOW, 0, 3 * WINDOW).await.unwrap(), part);
    node.stop().await;
}

#[tokio::test]
async fn open_blocks_of_a_connection_are_bounded() {
    let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let config = ozone_datanode::Config { open_blocks_per_connection: 64, ..crate::node::config(dir.path(), None) };
    let node = Node::start_with_config(config, dir).await;
    let mut opened = Vec::new();
    let error = loop {
        let id = block(1, opened.len() as u32 + 1);
        match node.client.open(id).await {
            Ok(_) => opened.push(id),
            Err(error) => break error,
        }
        assert!(opened.len() < 1000);
    };
    assert_eq!((error.code, opened.len()), (ErrorCode::Overloaded, 64));
    for id in &opened {
        node.client.abandon(*id).await.unwrap();
    }
    node.client.open(block(1, 2000)).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn members_are_checked_against_this_datanode() {
    let node = Node::start_new().await;
    let payload = bytes(10, 1);
    let other_datanode = ozone_common::id::DatanodeId::from_bytes([9; 16]);
    let put = PutSmall { members: vec![member(other_datanode)], ..node.client.put_request(block(1, 1), &payload) };
    let error = node.client.call(request::Op::PutSmall(put), payload.clone()).await.unwrap_err();
    assert!(error.message.contains("does not include datanode"), "{error}");
    let crcs = windows(&payload);
    let put = PutSmall {
        crcs,
        members: vec![member(other_datanode), member(node.handle.id())],
        ..node.client.put_request(block(1, 1), &payload)
    };
    node.client.call(request::Op::PutSmall(put), payload).await.unwrap();
    node.stop().await;
}
