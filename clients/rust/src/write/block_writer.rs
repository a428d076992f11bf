//! Writes a large replicated block, by sending its chunks to all replicas in parallel under a credit window.
//!
//! ```text
//!   open on all ── chunk* ── finish on all ──▶ Block { epoch, length }
//!                    │ a replica fails or is left behind: stop sending chunks
//!                    ▼
//!   finish on the survivors ──▶ the caller moves the block to another container
//!                    │ no other container would have all its replicas, or the move fails
//!                    ▼
//!   report to the OM (the SCM logs the smaller membership) ── seal the survivors under the new epoch ──▶ Block
//! ```

use ozone_common::checksum::{combine_windows, crc32c_combine};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Block, Durability};
use ozone_proto::datanode::v1::{SealBlock, request};
use ozone_proto::om::v1::ReportFailedWrite;
use ozone_rpc::data::Payload;

use super::large_block::{ChunkOutcome, Ended};
use super::pace::Limits;
use super::pipeline::Pipeline;
use crate::client::Client;
use crate::context::CallContext;
use crate::read::BlockSource;

/// Writes one replicated block.
pub(super) struct BlockWriter {
    pub pipeline: Pipeline,
    length: u64,
    crc32c: u32,
}

impl BlockWriter {
    /// Opens a new block on all its replicas, trying other containers until the context's deadline.
    pub async fn open(
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        durability: Durability,
    ) -> Result<Self, Error> {
        let mut pipeline = Pipeline::open(client, ctx, replication, durability).await?;
        pipeline.pace.limits.stall = Limits::stall_of_large_block(&client.inner.tuning);
        Ok(Self { pipeline, length: 0, crc32c: 0 })
    }

    /// Returns the number of bytes that still fit in the block.
    pub fn remaining_capacity(&self) -> u64 {
        let Pipeline { lease, client, .. } = &self.pipeline;
        lease.max_length.min(client.inner.tuning.block_size.get()).saturating_sub(self.length)
    }

    /// Sends a chunk to all replicas, once it fits in the credit window.
    ///
    /// Not cancel-safe, because the chunk may have reached only some replicas. After a cancellation, drop the writer,
    /// which abandons the block.
    pub async fn write_chunk(&mut self, payload: &Payload, crcs: &[u32]) -> ChunkOutcome {
        if self.pipeline.should_end() {
            return ChunkOutcome::Rejected;
        }
        for replica in 0..self.pipeline.lease.replicas.len() {
            self.pipeline.send_chunk(replica, payload.clone(), crcs).await;
        }
        let length = payload.len() as u64;
        self.crc32c = crc32c_combine(self.crc32c, combine_windows(crcs, length), length);
        self.length += length;
        ChunkOutcome::Accepted
    }

    /// Finishes the block on all replicas. After a failure, prepares its move, or seals it on the survivors.
    pub async fn finish(&mut self) -> Result<Ended, Error> {
        self.pipeline.drain_briefly().await;
        match self.pipeline.failed.is_empty() {
            true => self.pipeline.finish().await,
            false => self.pipeline.drain().await,
        }
        let Pipeline { lease, client, failed, .. } = &self.pipeline;
        let block = self.block(lease.epoch);
        // The lease is dropped with `self`, so give the caller its own hold for the commit.
        let hold = lease.hold.share();
        if failed.is_empty() {
            return Ok(Ended::Stored(block, hold));
        }
        client.handle_failures(lease, failed)?;
        client.inner.leases.discard_container(lease.block.container());
        let cause = match self.pipeline.has_only_slow_failures() || self.pipeline.has_alternative(None).await {
            true => {
                let text =
                    format!("block {} has lost a replica: {}", lease.block, self.pipeline.describe_failures(0).1);
                check_min_replicas(&self.pipeline, self.pipeline.survivors().len())
                    .err()
                    .unwrap_or_else(|| Error::new(ErrorCode::Unavailable, text))
            }
            false => match self.seal_survivors().await {
                Ok(sealed) => return Ok(Ended::Stored(sealed, hold)),
                Err(cause) => cause,
            },
        };
        if !self.pipeline.is_final {
            self.pipeline.finish().await;
        }
        let Pipeline { lease, .. } = &self.pipeline;
        let replicas: Vec<_> = self.pipeline.survivors().into_iter().map(|at| lease.replicas[at].clone()).collect();
        if replicas.is_empty() {
            return Err(cause);
        }
        let source = BlockSource::replicated(block, replicas, lease.token.clone());
        Ok(Ended::Readable { source, hold, cause })
    }

    fn block(&self, epoch: u32) -> Block {
        Block { id: self.pipeline.lease.block.get(), epoch, length: self.length, crc32c: self.crc32c }
    }

    /// Makes the block committable after a replica has failed, and returns it.
    ///
    /// The SCM first logs the smaller membership. The survivors are then sealed, after which they reject writes under
    /// an older epoch. Only then may the block be committed.
    ///
    /// If the survivors have already finished the block, it is immutable and may have been replicated since, so it
    /// keeps its epoch.
    pub async fn seal_survivors(&mut self) -> Result<Block, Error> {
        self.shrink_and_seal().await.map(|epoch| self.block(epoch))
    }

    async fn shrink_and_seal(&mut self) -> Result<u32, Error> {
        let pipeline = &mut self.pipeline;
        let block = pipeline.lease.block;
        let is_finished = pipeline.is_final;
        let mut epoch = pipeline.lease.epoch;
        let mut reported = 0;
        loop {
            check_min_replicas(pipeline, pipeline.survivors().len())?;
            let (failed, reason) = pipeline.describe_failures(reported);
            reported = pipeline.failed.len();
            let grant = pipeline.lease.hold.id();
            let container = block.container().get();
            let report = ReportFailedWrite { grant, container, epoch, failed, reason };
            let reply = pipeline.client.report_failed_write(&pipeline.step_context(), report).await?;
            epoch = reply.epoch;
            // Other writers may have reported further replicas.
            let is_member = |at: &usize| reply.members.iter().any(|node| node.datanode == pipeline.lease.members[*at]);
            let (members, others): (Vec<usize>, Vec<usize>) = pipeline.survivors().into_iter().partition(is_member);
            check_min_replicas(pipeline, members.len())?;
            if is_finished {
                return Ok(pipeline.lease.epoch);
            }
            others.into_iter().for_each(|member| pipeline.abandon(member));
            let seal =
                |length| SealBlock { block: block.get(), epoch, length: Some(length), token: reply.seal_token.clone() };
            pipeline.end(|length| request::Op::SealBlock(seal(length))).await;
            if pipeline.failed.len() == reported {
                return Ok(epoch);
            }
            pipeline.client.handle_failures(&pipeline.lease, &pipeline.failed[reported..])?;
        }
    }
}

fn check_min_replicas(pipeline: &Pipeline, left: usize) -> Result<(), Error> {
    let Pipeline { lease, .. } = pipeline;
    if left >= lease.min_replicas {
        return Ok(());
    }
    let text = format!(
        "failed to write block {}: {left} of {} replicas are left, but {} are required; last error: {}",
        lease.block,
        lease.replicas.len(),
        lease.min_replicas,
        pipeline.describe_failures(0).1
    );
    Err(Error::new(ErrorCode::Unavailable, text))
}
