//! Verifies every replica or shard of a block, where a normal read uses only as many as it needs.

use std::future::poll_fn;
use std::sync::Arc;

use futures::future::join_all;
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_common::{Error, ErrorCode};
use ozone_ec::{Layout, Trailer};
use ozone_proto::common::v1::LocatedBlock;

use super::fetch::{BlockSource, Fetch};
use crate::client::Client;
use crate::context::CallContext;

impl Client {
    /// Reads a block in full from each of its datanodes, and returns one result for each entry of `located.replicas`.
    ///
    /// A replica must match the checksum that the OM recorded, and a shard the checksum in its trailer. A datanode
    /// with the parity of a packed block must be able to decode the block. Corrupt replicas are reported to their
    /// datanodes, as in any read.
    ///
    /// # Errors
    /// `InvalidArgument` if `located` is malformed.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # async fn example(client: &Client, ctx: &CallContext, found: om::KeyFound) -> Result<(), ozone_common::Error> {
    /// for block in &found.blocks {
    ///     for (node, result) in block.replicas.iter().zip(client.verify_replicas(ctx, block).await?) {
    ///         println!("{}: {result:?}", node.host);
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn verify_replicas(
        &self,
        ctx: &CallContext,
        located: &LocatedBlock,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let source = BlockSource::new(located)?;
        let mut checks = Vec::with_capacity(source.replicas.len());
        for index in 0..source.replicas.len() {
            checks.push(self.verify_replica(ctx, &source, index));
        }
        Ok(join_all(checks).await)
    }

    async fn verify_replica(&self, ctx: &CallContext, all: &BlockSource, index: usize) -> Result<(), Error> {
        let layout = all.scheme.map(|scheme| Layout::new(scheme, all.block.length));
        let length = layout.map_or(all.block.length, |layout| layout.stored_length(index));
        let source = Arc::new(BlockSource {
            decoders: usize::from(index + all.decoders >= all.replicas.len()),
            has_checksum: layout.is_none(),
            ..all.member(index, length)
        });
        let shard = layout.map_or(0, |_| index as u32 + 1);
        let fetch = |start, end| Fetch::for_shard(self, &ctx.request_id, &source, shard, start, end);
        let data_length = layout.map_or(length, |layout| layout.shard_length(index));

        let mut data = fetch(0, data_length);
        let mut actual = 0;
        while let Some(chunk) = poll_fn(|cx| data.poll_next(cx)).await? {
            let crc = chunk.crc32c.unwrap_or_else(|| crc32c(&chunk.bytes));
            actual = crc32c_combine(actual, crc, chunk.bytes.len() as u64);
        }
        let mut rest = fetch(data_length, length);
        let mut trailer = Vec::new();
        while let Some(chunk) = poll_fn(|cx| rest.poll_next(cx)).await? {
            trailer.extend_from_slice(&chunk.bytes);
        }
        let expected = match layout {
            None => Some(all.block.crc32c),
            Some(layout) => Trailer::decode(&trailer)
                .filter(|trailer| trailer.layout == layout)
                .and_then(|trailer| trailer.crcs.get(index).copied()),
        };
        match expected {
            Some(expected) if expected == actual => Ok(()),
            Some(_) => Err(Error::new(ErrorCode::Corrupt, "the data does not match the checksum of its writer")),
            None => Err(Error::new(ErrorCode::Corrupt, "the shard's trailer is invalid")),
        }
    }
}
