//! Writes a large erasure-coded block. Cells go to the data shards in turn, and parity follows each full stripe.
//!
//! ```text
//!   open on all ── cell ─▶ its shard ── … ── stripe full: parity ─▶ parity shards ── … ── trailer, finish ──▶ Block
//!                    │ a shard fails: stop accepting data
//!                    ▼
//!   finish on the survivors ── read the block back from them ──▶ move it to another container
//! ```
//!
//! A block is committed with all its shards or not at all, so every new block has the full redundancy of its code.
//!
//! While too few datanodes are up for all shards, the block is written as `p + 1` full replicas under the same rule
//! (docs/internals/decisions/0011-degraded-writes.md). Each `Shard` is then a replica.
//!
//! Memory: the parity of one stripe, plus at most one window of data in flight per datanode.

use bytes::Bytes;
use ozone_common::checksum::{combine_windows, crc32c_combine, windows, windows_of_fragments};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::replication::Replication;
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode};
use ozone_ec::{Layout, Scheme, Stripe, Trailer};
use ozone_proto::common::v1::{Block, Durability};
use ozone_proto::om::v1::ReportFailedWrite;
use ozone_rpc::data::Payload;

use super::large_block::{ChunkOutcome, Ended};
use super::pipeline::Pipeline;
use crate::client::Client;
use crate::context::CallContext;
use crate::placement::is_outage;
use crate::read::BlockSource;

/// The write state of one shard.
#[derive(Clone, Default)]
struct Shard {
    /// The checksum of the bytes sent.
    crc32c: u32,
    /// The shard's last bytes, at most one checksum window, which are sent with the trailer.
    remainder: Payload,
}

/// Writes one erasure-coded block.
pub(super) struct ShardWriter {
    pub pipeline: Pipeline,
    scheme: Scheme,
    /// Whether every datanode gets the whole block instead of a shard.
    is_replicated: bool,
    shards: Vec<Shard>,
    stripe: Stripe,
    length: u64,
    crc32c: u32,
}

impl ShardWriter {
    /// Opens a new block on all its datanodes, trying other containers until the context's deadline. `scheme` must be
    /// the scheme of `replication`.
    pub async fn open(
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        scheme: Scheme,
        durability: Durability,
        allows_fallback: bool,
    ) -> Result<Self, Error> {
        debug_assert_eq!(replication.scheme(), Some(scheme));
        let (mut pipeline, is_replicated) = match Pipeline::open(client, ctx, replication, durability).await {
            Err(error) if allows_fallback && is_outage(&error) => {
                let opened = Pipeline::open(client, ctx, replication.small(), durability).await?;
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
        pipeline.pace.limits.needed = if is_replicated { 1 } else { scheme.code().data() };
        let shards = vec![Shard::default(); pipeline.lease.replicas.len()];
        Ok(Self { pipeline, scheme, is_replicated, shards, stripe: Stripe::new(scheme), length: 0, crc32c: 0 })
    }

    /// Returns the number of bytes that still fit in the block. The block ends at a stripe boundary, so that no parity
    /// is spent on a partial stripe.
    pub fn remaining_capacity(&self) -> u64 {
        let length_max = self.pipeline.lease.max_length.min(self.pipeline.client.inner.tuning.block_size.get());
        let stripe = self.scheme.stripe_size() as u64;
        (length_max / stripe * stripe).max(stripe.min(length_max)).saturating_sub(self.length)
    }

    /// Returns the length of the whole stripes that all members have acknowledged.
    pub fn acknowledged(&self) -> u64 {
        match self.pipeline.acknowledged() {
            length if self.is_replicated => length,
            length => length / self.scheme.cell_size() as u64 * self.scheme.stripe_size() as u64,
        }
    }

    /// Sends a chunk to its shards, once it fits in their windows. A chunk that ends in a partial checksum window must
    /// be the last one.
    pub async fn write_chunk(&mut self, payload: &Payload, crcs: &[u32]) -> Result<ChunkOutcome, Error> {
        if self.pipeline.should_end() {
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
        let mut fragment = Bytes::new();
        let mut next_crcs = crcs;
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
            self.send(cell.shard, part, cell_crcs, count / BYTES_PER_CHECKSUM).await;
            next_crcs = rest;
            remaining -= count;
            self.length += count as u64;
            if self.length.is_multiple_of(self.scheme.stripe_size() as u64) {
                self.send_parity().await;
            }
        }
        Ok(())
    }

    async fn send_parity(&mut self) {
        let full = std::mem::replace(&mut self.stripe, Stripe::new(self.scheme));
        let is_whole = self.length.is_multiple_of(self.scheme.stripe_size() as u64);
        for (cell, shard) in full.finish().into_iter().zip(self.scheme.code().data()..) {
            let crcs = windows(&cell);
            // ORDER: the parity of a short stripe ends together with the trailer. `unsynced.rs` would otherwise take
            // the stripe for a whole one, if the writer died between the two.
            self.send(shard, cell.freeze().into(), &crcs, crcs.len() - usize::from(!is_whole)).await;
        }
    }

    /// Sends the first `count` checksum windows of `payload` to a shard, and holds back the rest for the trailer.
    async fn send(&mut self, shard: usize, payload: Payload, crcs: &[u32], count: usize) {
        let aligned = count * BYTES_PER_CHECKSUM;
        if aligned == payload.len() {
            return self.send_windows(shard, payload, crcs).await;
        }
        let mut bytes = payload.into_bytes();
        let rest = bytes.split_off(aligned);
        if !bytes.is_empty() {
            self.send_windows(shard, bytes.into(), &crcs[..count]).await;
        }
        self.shards[shard].remainder = rest.into();
    }

    /// Sends a payload that consists of whole checksum windows or ends the shard.
    async fn send_windows(&mut self, shard: usize, payload: Payload, crcs: &[u32]) {
        let state = &mut self.shards[shard];
        let length = payload.len() as u64;
        state.crc32c = crc32c_combine(state.crc32c, combine_windows(crcs, length), length);
        self.pipeline.send_chunk(shard, payload, crcs).await;
    }

    /// Finishes all surviving shards, which makes them readable.
    pub async fn finish(&mut self) -> Result<Ended, Error> {
        if !self.is_replicated {
            self.send_trailers().await;
        }
        self.pipeline.drain_briefly().await;
        self.pipeline.finish().await;
        let Pipeline { client, lease, failed, pace, .. } = &self.pipeline;
        let block = Block { id: lease.block.get(), epoch: lease.epoch, length: self.length, crc32c: self.crc32c };
        if failed.is_empty() {
            return Ok(Ended::Stored(block, lease.hold.share()));
        }
        let (mut failed_ids, reason) = self.pipeline.describe_failures(0);
        let survivors = self.pipeline.survivors();
        let text = format!(
            "failed to write block {}: {} of {} shards are left, and {} are required to move it; last error: {reason}",
            lease.block,
            survivors.len(),
            self.shards.len(),
            pace.limits.needed
        );
        let cause = Error::new(ErrorCode::Unavailable, text);
        if survivors.len() < pace.limits.needed {
            return Err(cause);
        }
        client.handle_failures(lease, failed)?;
        let container = lease.block.container();
        client.inner.leases.discard_container(container);
        failed_ids.retain(|id| self.pipeline.left_behind.iter().all(|member| lease.members[*member] != *id));
        let grant = lease.hold.id();
        let epoch = lease.epoch;
        let report = ReportFailedWrite { grant, container: container.get(), epoch, failed: failed_ids, reason };
        if !self.pipeline.has_only_slow_failures()
            && let Err(error) = client.report_failed_write(&self.pipeline.step_context(), report).await
        {
            // The SCM closes the container anyway once the datanode misses its heartbeats.
            tracing::debug!(%container, %error, "failed to report a lost shard to the OM");
        }
        Ok(Ended::Readable { source: self.source(block, &survivors), hold: lease.hold.share(), cause })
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

    /// Returns a source from which the written block can be read back.
    fn source(&self, block: Block, survivors: &[usize]) -> BlockSource {
        let lease = &self.pipeline.lease;
        let shards = 0..self.shards.len();
        // Shards keep their positions, but failed replicas are omitted.
        let listed = shards.clone().filter(|shard| !self.is_replicated || survivors.contains(shard));
        let replicas = listed.map(|shard| lease.replicas[shard].clone()).collect();
        BlockSource {
            scheme: (!self.is_replicated).then_some(self.scheme),
            missing_shards: shards.filter(|shard| !self.is_replicated && !survivors.contains(shard)).collect(),
            ..BlockSource::replicated(block, replicas, lease.token.clone())
        }
    }
}
