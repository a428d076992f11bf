//! Writes a large erasure-coded block. Cells go to the data shards in turn, and parity follows each full stripe.
//!
//! ```text
//!   open on all ── cell ─▶ its shard ── … ── stripe full: parity ─▶ parity shards ── … ── trailer, finish ──▶ Block
//!                    │ a shard fails or is slow: stop accepting data
//!                    ▼
//!   finish on the survivors ── read the block back from them ──▶ rewrite it in another container
//! ```
//!
//! A block is committed with all its shards or not at all, so every new block has the full redundancy of its code.
//!
//! While too few datanodes are up for all shards, the block is written as `p + 1` full replicas under the same rule
//! (docs/internals/decisions/0011-degraded-writes.md). Each `Shard` is then a replica.
//!
//! Memory: the parity of one stripe, plus at most one window of data in flight per datanode.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use ozone_common::checksum::{combine_windows, crc32c_combine, windows, windows_of_fragments};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::replication::Replication;
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode};
use ozone_ec::{Layout, Scheme, Stripe, Trailer};
use ozone_proto::common::v1::{Block, Durability};
use ozone_proto::datanode::v1::{FinishBlock, Request, WriteChunk, request};
use ozone_proto::om::v1::ReportFailedWrite;
use ozone_rpc::data::{Connection, Payload};
use tokio::time::Instant;

use super::block_writer::{ChunkOutcome, OpenedBlock, abandon_request, new_request, open};
use super::gather::gather;
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::{BlockLease, GrantHold};
use crate::placement::is_outage;
use crate::read::{BlockSource, copy, stripe};

/// Maximum number of times that a block is rewritten in another container before the write fails.
const REWRITES_MAX: usize = 4;

/// The write state of one shard.
struct Shard {
    /// The connection to the shard's datanode, or `None` once the shard has failed.
    connection: Option<Arc<Connection>>,
    /// The number of bytes sent, and their checksum.
    sent: u64,
    crc32c: u32,
    /// The shard's last bytes, if they do not fill a checksum window. They are sent with the trailer.
    remainder: Payload,
    in_flight: usize,
}

struct ChunkAck {
    shard: usize,
    length: usize,
    outcome: Result<(), Error>,
}

/// Writes one erasure-coded block.
pub(crate) struct ShardWriter {
    client: Client,
    ctx: CallContext,
    replication: Replication,
    /// The erasure coding scheme of `replication`.
    scheme: Scheme,
    /// Whether every datanode gets the whole block instead of a shard.
    is_replicated: bool,
    durability: Durability,
    lease: BlockLease,
    window: usize,
    shards: Vec<Shard>,
    failed: Vec<(usize, Error)>,
    stripe: Stripe,
    length: u64,
    crc32c: u32,
    in_flight: FuturesUnordered<BoxFuture<'static, ChunkAck>>,
    ended: bool,
}

impl ShardWriter {
    /// Opens a new block on all its datanodes, trying other containers until the context's deadline. `scheme` must be
    /// the scheme of `replication`.
    pub(crate) async fn open(
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        scheme: Scheme,
        durability: Durability,
    ) -> Result<Self, Error> {
        let (OpenedBlock { lease, connections, window }, is_replicated) =
            match open(client, ctx, replication, durability).await {
                Err(error) if is_outage(&error) => {
                    let opened = open(client, ctx, replication.small(), durability).await?;
                    static WARNINGS: RateLimit = RateLimit::every_ms(60_000);
                    if let Some(suppressed) = WARNINGS.pass() {
                        tracing::warn!(
                            %error, suppressed,
                            "too few datanodes for erasure coding; writing replicated blocks instead"
                        );
                    }
                    metrics::counter!("ozone_client_ec_fallback_blocks_total").increment(1);
                    (opened, true)
                }
                opened => (opened?, false),
            };
        let shard = |connection| Shard {
            connection: Some(connection),
            sent: 0,
            crc32c: 0,
            remainder: Payload::default(),
            in_flight: 0,
        };
        Ok(Self {
            client: client.clone(),
            ctx: ctx.clone(),
            replication,
            scheme,
            is_replicated,
            durability,
            lease,
            window,
            shards: connections.into_iter().map(shard).collect(),
            failed: Vec::new(),
            stripe: Stripe::new(scheme),
            length: 0,
            crc32c: 0,
            in_flight: FuturesUnordered::new(),
            ended: false,
        })
    }

    /// Returns the number of bytes that still fit in the block. The block ends at a stripe boundary, so that no parity
    /// is spent on a partial stripe.
    pub(crate) fn remaining_capacity(&self) -> u64 {
        let length_max = self.lease.max_length.min(self.client.inner.tuning.block_size.get());
        let stripe = self.scheme.stripe_size() as u64;
        (length_max / stripe * stripe).max(stripe.min(length_max)).saturating_sub(self.length)
    }

    /// Sends a chunk to its shards, once it fits in their windows. A chunk that ends in a partial checksum window must
    /// be the last one.
    pub(crate) async fn write_chunk(&mut self, payload: &Payload, crcs: &[u32]) -> Result<ChunkOutcome, Error> {
        self.process_ready_acks().await;
        if !self.failed.is_empty() {
            return Ok(ChunkOutcome::Rejected);
        }
        let length = payload.len() as u64;
        if self.is_replicated {
            for shard in 0..self.shards.len() {
                self.send_windows(shard, payload.clone(), crcs).await;
            }
            self.length += length;
        } else {
            self.send_cells(payload, crcs).await?;
        }
        self.crc32c = crc32c_combine(self.crc32c, combine_windows(crcs, length), length);
        Ok(ChunkOutcome::Accepted)
    }

    async fn send_cells(&mut self, payload: &Payload, crcs: &[u32]) -> Result<(), Error> {
        let mut fragments = payload.clone().into_buffers().into_iter();
        let (mut fragment, mut next_crcs) = (Bytes::new(), crcs);
        let mut remaining = payload.len();
        while remaining > 0 {
            let cell = Layout::new(self.scheme, u64::MAX).cell(self.length);
            let mut part = Payload::default();
            let count = remaining.min(cell.length as usize);
            while part.len() < count {
                if fragment.is_empty() {
                    fragment = fragments.next().unwrap_or_default();
                }
                let bytes = fragment.split_to(fragment.len().min(count - part.len()));
                self.stripe.write(&bytes)?;
                part.push(bytes);
            }
            let (cell_crcs, rest) = next_crcs.split_at(count.div_ceil(BYTES_PER_CHECKSUM));
            self.send(cell.shard, part, cell_crcs).await;
            (next_crcs, remaining) = (rest, remaining - count);
            self.length += count as u64;
            if self.length.is_multiple_of(self.scheme.stripe_size() as u64) {
                self.send_parity().await;
            }
        }
        Ok(())
    }

    async fn send_parity(&mut self) {
        let full = std::mem::replace(&mut self.stripe, Stripe::new(self.scheme));
        for (cell, shard) in full.finish().into_iter().zip(self.scheme.code().data()..) {
            let crcs = windows(&cell);
            self.send(shard, cell.freeze().into(), &crcs).await;
        }
    }

    /// Sends bytes to a shard, and holds back any partial checksum window at their end.
    async fn send(&mut self, shard: usize, payload: Payload, crcs: &[u32]) {
        let aligned = payload.len() / BYTES_PER_CHECKSUM * BYTES_PER_CHECKSUM;
        if aligned == payload.len() {
            return self.send_windows(shard, payload, crcs).await;
        }
        let mut bytes = payload.into_bytes();
        let rest = bytes.split_off(aligned);
        if !bytes.is_empty() {
            self.send_windows(shard, bytes.into(), &crcs[..crcs.len() - 1]).await;
        }
        self.shards[shard].remainder = rest.into();
    }

    /// Sends a payload that consists of whole checksum windows or ends the shard.
    async fn send_windows(&mut self, shard: usize, payload: Payload, crcs: &[u32]) {
        let length = payload.len();
        while self.shards[shard].in_flight > 0 && self.shards[shard].in_flight + length > self.window {
            self.await_next_ack().await;
        }
        let tuning = &self.client.inner.tuning;
        let state = &mut self.shards[shard];
        let chunk = WriteChunk { block: self.lease.block.get(), offset: state.sent, crcs: crcs.to_vec() };
        state.crc32c = crc32c_combine(state.crc32c, combine_windows(crcs, length as u64), length as u64);
        state.sent += length as u64;
        let Some(connection) = &state.connection else { return };
        let request = new_request(&self.ctx, request::Op::WriteChunk(chunk));
        let deadline = Instant::now() + tuning.late_finish.duration();
        match connection.send(&request, payload, deadline).await {
            Ok(mut response) => {
                state.in_flight += length;
                self.in_flight.push(Box::pin(async move {
                    let outcome = response.wait(deadline).await.map(drop);
                    ChunkAck { shard, length, outcome }
                }));
            }
            Err(error) => self.drop_shard(shard, error),
        }
    }

    async fn await_next_ack(&mut self) {
        if let Some(ack) = self.in_flight.next().await {
            self.process_ack(ack);
        }
    }

    /// Processes the acknowledgments that have already arrived, without waiting.
    async fn process_ready_acks(&mut self) {
        while let Some(Some(ack)) = futures::FutureExt::now_or_never(self.in_flight.next()) {
            self.process_ack(ack);
        }
    }

    fn process_ack(&mut self, ChunkAck { shard, length, outcome }: ChunkAck) {
        self.shards[shard].in_flight -= length;
        if let Err(error) = outcome {
            self.drop_shard(shard, error);
        }
    }

    fn drop_shard(&mut self, shard: usize, error: Error) {
        if let Some(connection) = self.shards[shard].connection.take() {
            connection.notify(&abandon_request(&self.ctx, &self.lease));
            self.failed.push((shard, error));
        }
    }

    /// Finishes the block on all its shards. If a shard has failed, rewrites the block in another container. Returns
    /// `None` if the block is empty.
    pub(crate) async fn finish(mut self) -> Result<Option<(Block, GrantHold)>, Error> {
        self.finish_shards().await?;
        if self.length == 0 {
            return Ok(None);
        }
        let complete = if self.failed.is_empty() { self } else { self.rewrite_elsewhere().await? };
        let block = Block {
            id: complete.lease.block.get(),
            epoch: complete.lease.epoch,
            length: complete.length,
            crc32c: complete.crc32c,
        };
        Ok(Some((block, complete.lease.hold.share())))
    }

    /// Finishes all surviving shards, which makes them readable.
    async fn finish_shards(&mut self) -> Result<(), Error> {
        if self.length == 0 {
            return self.client.handle_failures(&self.lease, &self.failed);
        }
        if !self.is_replicated {
            self.send_trailers().await;
        }
        while !self.in_flight.is_empty() {
            self.await_next_ack().await;
        }
        let tuning = &self.client.inner.tuning;
        let lag_max = tuning.late_finish.duration();
        let deadline = Instant::now() + tuning.step_timeout.duration() + lag_max;
        let calls = self.shards.iter().enumerate().filter_map(|(index, shard)| {
            let connection = shard.connection.clone()?;
            let finish = FinishBlock { block: self.lease.block.get(), length: shard.sent };
            let request = new_request(&self.ctx, request::Op::FinishBlock(finish));
            Some((index, async move { connection.call(&request, Bytes::new(), deadline).await.map(drop) }))
        });
        let gathered = gather(calls.collect(), self.needed(), lag_max, deadline).await;
        for (shard, error) in gathered.failed {
            self.drop_shard(shard, error);
        }
        self.ended = true;
        Ok(())
    }

    /// Sends the last stripe's parity, and the trailer that ends each shard.
    async fn send_trailers(&mut self) {
        if !self.length.is_multiple_of(self.scheme.stripe_size() as u64) {
            self.send_parity().await;
        }
        let crcs = self.shards.iter().map(|shard| {
            let length = shard.remainder.len() as u64;
            crc32c_combine(
                shard.crc32c,
                combine_windows(&windows_of_fragments(shard.remainder.slices()), length),
                length,
            )
        });
        let trailer = Trailer { layout: Layout::new(self.scheme, self.length), crcs: crcs.collect() };
        let trailer = Bytes::from(trailer.encode());
        for shard in 0..self.shards.len() {
            let mut last = std::mem::take(&mut self.shards[shard].remainder);
            last.push(trailer.clone());
            let crcs = windows_of_fragments(last.slices());
            self.send_windows(shard, last, &crcs).await;
        }
    }

    /// Returns the number of shards or replicas that are needed to read the whole block.
    fn needed(&self) -> usize {
        if self.is_replicated { 1 } else { self.scheme.code().data() }
    }

    /// Stops using the container, excludes the failed datanodes and reports the failure to the OM. The OM's response
    /// has a new token, which allows more time to read the block back.
    async fn abandon_container(&mut self) -> Result<(), Error> {
        self.client.handle_failures(&self.lease, &self.failed)?;
        let container = self.lease.block.container();
        self.client.inner.leases.discard_container(container);
        let report = ReportFailedWrite {
            grant: self.lease.hold.id(),
            container: container.get(),
            epoch: self.lease.epoch,
            failed: self.failed.iter().filter_map(|(shard, _)| self.lease.members.get(*shard).cloned()).collect(),
            reason: self.failed.last().map(|(_, error)| error.to_string()).unwrap_or_default(),
        };
        let ctx = self.step_context();
        match self.client.report_failed_write(&ctx, report).await {
            Ok(reply) => self.lease.token = reply.seal_token.unwrap_or_else(|| self.lease.token.clone()),
            // The SCM closes the container anyway once the datanode misses its heartbeats.
            Err(error) => tracing::debug!(%container, %error, "failed to report a lost shard to the OM"),
        }
        Ok(())
    }

    fn step_context(&self) -> CallContext {
        self.ctx.renewed(self.client.inner.tuning.step_timeout.duration())
    }

    /// Rewrites the block in another container from its surviving shards, and returns the new block's writer.
    async fn rewrite_elsewhere(&mut self) -> Result<Self, Error> {
        let survivors = self.shards.iter().filter(|shard| shard.connection.is_some()).count();
        let last_error = self.failed.last().map(|(_, error)| error.to_string()).unwrap_or_default();
        let block = self.lease.block;
        let write_error = |reason: String| {
            let text = format!("failed to write block {block}: {reason}; last error: {last_error}");
            Error::new(ErrorCode::Unavailable, text)
        };
        let needed = self.needed();
        if survivors < needed {
            return Err(write_error(format!("{survivors} shards are left, but {needed} are required to rewrite it")));
        }
        tracing::warn!(%block, survivors, error = %last_error, "shards failed during a write; rewriting the block elsewhere");
        metrics::counter!("ozone_client_blocks_moved_total").increment(1);
        self.abandon_container().await?;
        let source = Arc::new(self.source());
        for _ in 0..REWRITES_MAX {
            let mut copy = self.copy_to_new_block(&source).await?;
            if copy.failed.is_empty() {
                return Ok(copy);
            }
            copy.abandon_container().await?;
        }
        Err(write_error(format!("a shard failed in each of {REWRITES_MAX} rewrites")))
    }

    /// Copies all of `source` to a new block. Returns early if a shard of the new block fails.
    async fn copy_to_new_block(&mut self, source: &Arc<BlockSource>) -> Result<Self, Error> {
        let mut copy =
            Self::open(&self.client, &self.step_context(), self.replication, self.scheme, self.durability).await?;
        let mut offset = 0;
        while offset < self.length {
            let end = (offset + self.scheme.stripe_size() as u64).min(self.length);
            let chunks = match self.is_replicated {
                true => copy::read(&self.client, &self.ctx.request_id, source, offset..end).await?,
                false => stripe::read(&self.client, &self.ctx.request_id, source, offset..end).await?,
            };
            for chunk in chunks {
                let payload = Payload::from(chunk.bytes);
                let crcs = windows_of_fragments(payload.slices());
                if let ChunkOutcome::Rejected = copy.write_chunk(&payload, &crcs).await? {
                    return Ok(copy);
                }
            }
            offset = end;
        }
        copy.finish_shards().await?;
        Ok(copy)
    }

    /// Returns a source from which the written block can be read back.
    fn source(&self) -> BlockSource {
        let block =
            Block { id: self.lease.block.get(), epoch: self.lease.epoch, length: self.length, crc32c: self.crc32c };
        let lost = |shard: usize| self.shards[shard].connection.is_none();
        // Shards keep their positions, but failed replicas are omitted.
        let replicas = self.lease.replicas.iter().enumerate().filter(|(shard, _)| !self.is_replicated || !lost(*shard));
        BlockSource {
            block,
            offset: 0,
            replicas: replicas.map(|(_, target)| target.clone()).collect(),
            token: self.lease.token.clone(),
            scheme: (!self.is_replicated).then_some(self.scheme),
            decoders: 0,
            missing_shards: (0..self.shards.len()).filter(|shard| !self.is_replicated && lost(*shard)).collect(),
        }
    }
}

/// Abandons an unfinished block, which the datanodes would otherwise keep open.
impl Drop for ShardWriter {
    fn drop(&mut self) {
        if !self.ended {
            let request: Request = abandon_request(&self.ctx, &self.lease);
            for connection in self.shards.iter().filter_map(|shard| shard.connection.as_ref()) {
                connection.notify(&request);
            }
        }
    }
}
