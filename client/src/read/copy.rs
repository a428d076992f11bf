//! Reads a range of a replicated block that belongs to no key yet, for a writer that moves the block.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;

use ozone_common::Error;

use super::fetch::{Fetch, Piece, Source};
use crate::client::Client;

/// Returns the verified bytes of `range`, in order.
pub(crate) async fn read(
    client: &Client,
    request_id: &Arc<str>,
    source: &Arc<Source>,
    range: Range<u64>,
) -> Result<Vec<Piece>, Error> {
    let mut fetch = Fetch::new(client, request_id, source, range.start, range.end);
    let mut pieces = Vec::new();
    while let Some(piece) = poll_fn(|cx| fetch.poll_next(cx)).await? {
        pieces.push(piece);
    }
    Ok(pieces)
}
