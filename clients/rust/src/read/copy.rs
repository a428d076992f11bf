//! Reads a replicated block that is not committed yet, for a writer that rewrites the block elsewhere.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;

use ozone_common::Error;
use ozone_proto::common::v1::LocatedBlock;

use super::fetch::{BlockSource, Fetch, VerifiedChunk};
use crate::client::Client;

/// Returns the verified bytes of `range`, in order.
pub(crate) async fn read(
    client: &Client,
    request_id: &Arc<str>,
    source: &Arc<BlockSource>,
    range: Range<u64>,
) -> Result<Vec<VerifiedChunk>, Error> {
    let mut fetch = Fetch::new(client, request_id, source, range.start, range.end);
    let mut chunks = Vec::new();
    while let Some(chunk) = poll_fn(|cx| fetch.poll_next(cx)).await? {
        chunks.push(chunk);
    }
    Ok(chunks)
}

/// Returns all verified bytes of a block, in order.
pub(crate) async fn read_whole(
    client: &Client,
    request_id: &Arc<str>,
    located: &LocatedBlock,
) -> Result<Vec<VerifiedChunk>, Error> {
    let source = Arc::new(BlockSource::new(located)?);
    read(client, request_id, &source, 0..source.block.length).await
}
