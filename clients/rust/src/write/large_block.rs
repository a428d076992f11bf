//! An open block that is written in chunks, and its move to another container if it cannot be committed where it is.

use std::sync::Arc;

use ozone_common::Error;
use ozone_common::replication::Replication;
use ozone_proto::common::v1::{Block, Durability, LocatedBlock};
use ozone_rpc::data::Payload;
use tokio_util::task::AbortOnDropHandle;

use super::block_writer::BlockWriter;
use super::pipeline::Pipeline;
use super::shard_writer::ShardWriter;
use super::{KeyWriter, Written};
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::GrantHold;
use crate::read::{BlockSource, copy};

/// Whether a block accepted a chunk.
pub(super) enum ChunkOutcome {
    /// The chunk is in flight to all members.
    Accepted,
    /// A member has failed or is far too slow. The caller must finish this block and write the chunk to a new one.
    Rejected,
}

/// The state of a block after its last chunk.
pub(super) enum Ended {
    /// The block can be committed.
    Stored(Block, GrantHold),
    /// The block cannot be committed because of `cause`, but its data can be read for as long as `hold` exists.
    Readable { source: BlockSource, hold: GrantHold, cause: Error },
}

/// The blocks that store the data of one [`LargeBlock`].
pub(super) struct Finished {
    pub blocks: Vec<Block>,
    /// The holds on their grants.
    pub holds: Vec<GrantHold>,
    /// The holds on the blocks from which the data was moved. Another writer needs those if this one dies before its
    /// commit (`unsynced.rs`).
    pub sources: Vec<GrantHold>,
}

impl Finished {
    fn in_place(block: Block, hold: GrantHold) -> Self {
        Self { blocks: vec![block], holds: vec![hold], sources: Vec::new() }
    }

    fn moved(Written { blocks, grants, hold, .. }: Written, source: GrantHold) -> Self {
        let (holds, mut sources): (Vec<_>, Vec<_>) = hold.grants.into_iter().partition(|it| grants.contains(&it.id()));
        sources.push(source);
        Self { blocks, holds, sources }
    }
}

pub(super) type FinishTask = AbortOnDropHandle<Result<Finished, Error>>;

pub(super) enum LargeBlock {
    Replicated(BlockWriter),
    ErasureCoded(ShardWriter),
}

impl LargeBlock {
    pub async fn open(
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        durability: Durability,
        allows_fallback: bool,
    ) -> Result<Self, Error> {
        Ok(match replication.scheme() {
            Some(scheme) => Self::ErasureCoded(
                ShardWriter::open(client, ctx, replication, scheme, durability, allows_fallback).await?,
            ),
            None => Self::Replicated(BlockWriter::open(client, ctx, replication, durability).await?),
        })
    }

    pub fn pipeline(&mut self) -> &mut Pipeline {
        match self {
            Self::Replicated(block) => &mut block.pipeline,
            Self::ErasureCoded(block) => &mut block.pipeline,
        }
    }

    pub fn remaining_capacity(&self) -> u64 {
        match self {
            Self::Replicated(block) => block.remaining_capacity(),
            Self::ErasureCoded(block) => block.remaining_capacity(),
        }
    }

    /// Returns the number of bytes that could be read back after the loss of as many members as the block tolerates.
    pub fn acknowledged(&self) -> u64 {
        match self {
            Self::Replicated(block) => block.pipeline.acknowledged(),
            Self::ErasureCoded(block) => block.acknowledged(),
        }
    }

    pub async fn write_chunk(&mut self, payload: &Payload, crcs: &[u32]) -> Result<ChunkOutcome, Error> {
        self.pipeline().process_responses();
        match self {
            Self::Replicated(block) => Ok(block.write_chunk(payload, crcs).await),
            Self::ErasureCoded(block) => block.write_chunk(payload, crcs).await,
        }
    }

    /// Finishes the block in a separate task, which makes progress while the writer waits for more data. If the block
    /// cannot be committed, its data is written again with `mover`. Without one, the task fails. The moves of narrow
    /// writers take turns, because they need far more memory than those writers have.
    pub fn finish(mut self, mover: Option<Box<KeyWriter>>, is_narrow: bool) -> FinishTask {
        let client = self.pipeline().client.clone();
        let ctx = self.pipeline().ctx.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let ended = match &mut self {
                Self::Replicated(block) => block.finish().await?,
                Self::ErasureCoded(block) => block.finish().await?,
            };
            let (source, hold, cause) = match ended {
                Ended::Stored(block, hold) => return Ok(Finished::in_place(block, hold)),
                Ended::Readable { source, hold, cause } => (source, hold, cause),
            };
            let Some(mover) = mover else { return Err(cause.context("the block was moved too often")) };
            tracing::warn!(error = %cause, "a block cannot be completed; moving it to another container");
            metrics::counter!("ozone_client_blocks_moved_total").increment(1);
            let _permit = if is_narrow { client.inner.write_budgets.narrow_moves.acquire().await.ok() } else { None };
            match Box::pin(move_block(&client, &ctx, source, *mover)).await {
                Ok(written) => Ok(Finished::moved(written, hold)),
                Err(error) => {
                    let error = error.context(format_args!("{cause}; failed to move it"));
                    let Self::Replicated(block) = &mut self else { return Err(error) };
                    tracing::warn!(%error, "keeping the block on its surviving replicas, if they suffice");
                    block.seal_survivors().await.map(|block| Finished::in_place(block, hold)).or(Err(error))
                }
            }
        }))
    }
}

/// Reads a block back and writes its data with `mover`.
async fn move_block(
    client: &Client,
    ctx: &CallContext,
    mut source: BlockSource,
    mut mover: KeyWriter,
) -> Result<Written, Error> {
    let tuning = &client.inner.tuning;
    let step_context = || ctx.renewed(tuning.step_timeout.duration());
    // The write token may have expired during a slow write.
    let leased =
        LocatedBlock { block: Some(source.block), token: Some(source.token.clone()), ..LocatedBlock::default() };
    match client.locate_blocks(&step_context(), &[leased]).await {
        Ok(mut located) => source.token = located.pop().and_then(|located| located.token).unwrap_or(source.token),
        Err(error) => tracing::debug!(%error, "failed to renew the token of a block that is moved; using the old one"),
    }
    let step = copy::step(client, &source);
    let length = source.block.length;
    let source = Arc::new(source);
    for start in (0..length).step_by(step as usize) {
        for chunk in copy::read(client, &ctx.request_id, &source, start..length.min(start + step)).await? {
            mover.write(chunk.bytes).await?;
        }
    }
    mover.renew(&step_context());
    let written = mover.finish().await?;
    match written.crc32c == source.block.crc32c {
        true => Ok(written),
        false => Err(Error::new(ozone_common::ErrorCode::Corrupt, "the copy does not have the block's checksum")),
    }
}
