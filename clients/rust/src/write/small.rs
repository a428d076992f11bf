//! Writes a block that fits in one frame, by sending it to all replicas in parallel.

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::checksum::{combine_windows, windows};
use ozone_common::replication::Replication;
use ozone_proto::common::v1::{Block, Durability, Media, Token};
use ozone_proto::datanode::v1::{PutSmall, request};
use ozone_rpc::data::ConnectionClass;

use super::attempts::Attempts;
use super::pace::Pace;
use super::pipeline::new_request;
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::{GrantHold, SizeClass};

/// Blocks of up to this many bytes use the connection for small requests.
const SMALL_WRITE_MAX: usize = 64 << 10;

/// Writes `payload` as one block.
///
/// If a replica fails or is slow, this rewrites the whole block in another container, which is cheaper than changing
/// the first container's membership. The abandoned id is freed with its grant.
///
/// cancel-safe: if the future is dropped, its ids are never committed.
///
/// # Errors
/// The last failure at the context's deadline, or immediately if a retry cannot succeed. A write that makes progress may
/// outlast the deadline.
pub(crate) async fn put(
    client: &Client,
    ctx: &CallContext,
    replication: Replication,
    durability: Durability,
    payload: Bytes,
) -> Result<(Block, GrantHold), Error> {
    put_with_token(client, ctx, replication, durability, payload).await.map(|(block, hold, _)| (block, hold))
}

/// Like [`put`], and also returns the token with which the block can be read back.
pub(super) async fn put_with_token(
    client: &Client,
    ctx: &CallContext,
    replication: Replication,
    durability: Durability,
    payload: Bytes,
) -> Result<(Block, GrantHold, Token), Error> {
    let crcs = windows(&payload);
    let crc32c = combine_windows(&crcs, payload.len() as u64);
    let class = if payload.len() <= SMALL_WRITE_MAX { ConnectionClass::Small } else { ConnectionClass::Bulk };
    let inner = &client.inner;
    let mut attempts = Attempts::new(client, ctx, (replication, SizeClass::Small), class);
    loop {
        let lease = attempts.lease().await?;
        let deadline = Pace::transport_deadline(client);
        let put = PutSmall {
            block: lease.block.get(),
            epoch: lease.epoch,
            token: Some(lease.token.clone()),
            durability: durability as i32,
            crcs: crcs.clone(),
            members: lease.members.to_vec(),
            media: Media::from(replication.media) as i32,
        };
        let request = new_request(ctx, request::Op::PutSmall(put));
        let lane = attempts.lane(&lease);
        let calls = lease.replicas.iter().map(async |target| {
            let connection = inner.data.connection(target, lane, deadline).await?;
            inner.data.unless_down(&connection, connection.call(&request, payload.clone(), deadline)).await
        });
        if let Err(failed) = attempts.gather(&lease, payload.len(), calls.collect()).await {
            attempts.wait_to_retry(&lease, failed).await?;
            continue;
        }
        let block = Block { id: lease.block.get(), epoch: lease.epoch, length: payload.len() as u64, crc32c };
        return Ok((block, lease.hold, lease.token));
    }
}
