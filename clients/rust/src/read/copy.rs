//! Reads a block that is not committed yet, for a writer that rewrites the block elsewhere.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;

use ozone_common::Error;
use ozone_proto::common::v1::LocatedBlock;

use super::fetch::{BlockSource, Fetch, VerifiedChunk};
use super::stripe;
use crate::client::Client;

/// Returns the number of bytes to [`read`] at a time.
pub(crate) fn step(client: &Client, source: &BlockSource) -> u64 {
    source.scheme.map_or(client.inner.tuning.read_size.get(), |scheme| scheme.stripe_size() as u64)
}

/// Returns the verified bytes of `range`, in order. In an erasure-coded block, the range must lie within one stripe.
pub(crate) async fn read(
    client: &Client,
    request_id: &Arc<str>,
    source: &Arc<BlockSource>,
    range: Range<u64>,
) -> Result<Vec<VerifiedChunk>, Error> {
    match source.scheme {
        Some(_) => stripe::read(client, request_id, source, range).await,
        None => collect(Fetch::new(client, request_id, source, range.start, range.end)).await,
    }
}

/// Returns the last `count` bytes of the shard at `index`, which has `length` bytes.
pub(crate) async fn read_shard_end(
    client: &Client,
    request_id: &Arc<str>,
    source: &BlockSource,
    (index, length): (usize, u64),
    count: u64,
) -> Result<Vec<u8>, Error> {
    let shard = Arc::new(source.member(index, length));
    let start = length.saturating_sub(count);
    let chunks = collect(Fetch::for_shard(client, request_id, &shard, index as u32 + 1, start, length)).await?;
    Ok(chunks.iter().flat_map(|chunk| &chunk.bytes).copied().collect())
}

async fn collect(mut fetch: Fetch) -> Result<Vec<VerifiedChunk>, Error> {
    let mut chunks = Vec::new();
    while let Some(chunk) = poll_fn(|cx| fetch.poll_next(cx)).await? {
        chunks.push(chunk);
    }
    Ok(chunks)
}

/// Returns all verified bytes of a replicated block, in order.
pub(crate) async fn read_whole(
    client: &Client,
    request_id: &Arc<str>,
    located: &LocatedBlock,
) -> Result<Vec<VerifiedChunk>, Error> {
    let source = Arc::new(BlockSource::new(located)?);
    read(client, request_id, &source, 0..source.block.length).await
}
