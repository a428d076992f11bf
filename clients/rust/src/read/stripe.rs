//! Reads a range of an erasure-coded block that lies within one stripe.
//!
//! ```text
//!   read each requested cell from its shard ──▶ all arrive: return them unchanged
//!      │ a shard fails or is slow
//!      ▼
//!   read the same offsets of other shards, until there are enough to decode ──▶ reconstruct the missing cells
//! ```
//!
//! No data is read twice, so a full stripe with one lost cell costs only one additional parity cell.
//!
//! Memory: the requested range, plus one parity cell for each missing cell.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_common::checksum::crc32c;
use ozone_common::{Error, ErrorCode};
use ozone_ec::{Cell, Code, Codec, Layout};
use ozone_rpc::data::Target;

use tokio::time::Instant;

use super::fetch::{BlockSource, Fetch, VerifiedChunk, is_bulk};
use super::latency::EARLY_HEDGE_BYTES_MAX;
use crate::client::Client;

/// Reads the bytes `range` of a block. The range must lie within one stripe.
///
/// # Errors
/// The last shard's error, once too few shards are left to decode the stripe.
pub(crate) async fn read(
    client: &Client,
    request_id: &Arc<str>,
    source: &Arc<BlockSource>,
    range: Range<u64>,
) -> Result<Vec<VerifiedChunk>, Error> {
    let scheme =
        source.scheme.ok_or_else(|| Error::internal("cannot read a stripe of a block that is not erasure-coded"))?;
    debug_assert!(
        range.end <= (range.start + 1).next_multiple_of(scheme.stripe_size() as u64),
        "{range:?} must lie within one stripe"
    );
    let layout = Layout::new(scheme, source.block.length);
    let mut cells = Vec::with_capacity(scheme.code().data());
    let mut offset = range.start;
    while offset < range.end {
        let cell = layout.cell(offset);
        let length = cell.length.min(range.end - offset);
        cells.push(Cell { length, ..cell });
        offset += length;
    }
    let reader = StripeReader {
        client,
        request_id,
        source,
        code: scheme.code(),
        layout,
        failed: source.missing_shards.iter().copied().collect(),
        received: BTreeMap::new(),
        requested: BTreeMap::new(),
        in_flight: FuturesUnordered::new(),
    };
    reader.read(&cells).await
}

/// A contiguous range of a shard that was read or reconstructed.
struct ShardData {
    offset: u64,
    chunks: Vec<VerifiedChunk>,
}

impl ShardData {
    fn range(&self) -> Range<u64> {
        let length: usize = self.chunks.iter().map(|chunk| chunk.bytes.len()).sum();
        self.offset..self.offset + length as u64
    }

    fn covers(&self, from: u64, to: u64) -> bool {
        let range = self.range();
        range.start <= from && range.end >= to
    }

    /// Returns `count` bytes from offset `from`, padded with zeros past the end of the data.
    fn padded_slice(&self, from: u64, count: usize) -> Bytes {
        let skip = (from - self.offset) as usize;
        if let [chunk] = &self.chunks[..]
            && chunk.bytes.len() >= skip + count
        {
            return chunk.bytes.slice(skip..skip + count);
        }
        let mut padded = BytesMut::with_capacity(count);
        let mut skip = skip;
        for chunk in &self.chunks {
            let rest = chunk.bytes.get(skip..).unwrap_or_default();
            padded.extend_from_slice(&rest[..rest.len().min(count - padded.len())]);
            skip = skip.saturating_sub(chunk.bytes.len());
        }
        padded.resize(count, 0);
        padded.freeze()
    }
}

/// The result of one shard read: the shard's index, the requested range and the outcome.
type ShardResponse = (usize, Range<u64>, Result<Vec<VerifiedChunk>, Error>);

struct StripeReader<'a> {
    client: &'a Client,
    request_id: &'a Arc<str>,
    source: &'a Arc<BlockSource>,
    code: Code,
    layout: Layout,
    /// Shards that have failed or are known to be missing, and must not be requested.
    failed: BTreeSet<usize>,
    received: BTreeMap<usize, ShardData>,
    requested: BTreeMap<usize, Range<u64>>,
    in_flight: FuturesUnordered<BoxFuture<'static, ShardResponse>>,
}

impl StripeReader<'_> {
    async fn read(mut self, cells: &[Cell]) -> Result<Vec<VerifiedChunk>, Error> {
        let mut last_error = None;
        for cell in cells.iter().filter(|cell| !self.source.missing_shards.contains(&cell.shard)) {
            self.request(cell.shard, cell.offset..cell.offset + cell.length);
        }
        let latencies = &self.client.inner.latencies;
        let nodes = cells.iter().filter_map(|cell| self.source.replicas.get(cell.shard));
        let mut hedge_delay = nodes.map(|target| latencies.hedge_after(target.datanode)).max().unwrap_or_default();
        if cells.iter().map(|cell| cell.length).sum::<u64>() > EARLY_HEDGE_BYTES_MAX {
            hedge_delay = latencies.hedge_max();
        }
        let started = Instant::now();
        let mut hedge_timer = Box::pin(tokio::time::sleep(hedge_delay));
        // Number of times that the hedge delay has elapsed.
        let mut hedges = 0_usize;
        loop {
            let mut missing = self.missing_cells(cells);
            if missing.is_empty() {
                return Ok(cells.iter().flat_map(|cell| self.cell_chunks(cell)).collect());
            }
            missing.retain(|cell| hedges > 0 || self.failed.contains(&cell.shard));
            if !missing.is_empty() {
                // Cover the offsets of all cells that have failed or are slow.
                let from = missing.iter().map(|cell| cell.offset).min().unwrap_or_default();
                let to = missing.iter().map(|cell| cell.offset + cell.length).max().unwrap_or_default();
                if self.reconstruct(&missing, from, to)? {
                    continue;
                }
                // The substitute shards may be slow too, so request one more for each further hedge.
                self.request_others(&missing, from, to, hedges.saturating_sub(1));
                if self.in_flight.is_empty() {
                    let too_few_shards =
                        || Error::new(ErrorCode::Unavailable, "cannot read the block: too few shards are reachable");
                    return Err(last_error.unwrap_or_else(too_few_shards));
                }
            }
            tokio::select! {
                Some((shard, range, outcome)) = self.in_flight.next() => {
                    if self.requested.get(&shard) == Some(&range) {
                        self.requested.remove(&shard);
                    }
                    match outcome {
                        Ok(pieces) if !self.has_range(shard, range.start, range.end) => {
                            self.received.insert(shard, ShardData { offset: range.start, chunks: pieces });
                        }
                        Ok(_) => {}
                        Err(error) => {
                            self.failed.insert(shard);
                            last_error = Some(error);
                        }
                    }
                }
                () = &mut hedge_timer => {
                    if !self.allows_hedge(hedge_delay, started) {
                        hedge_delay = latencies.hedge_max();
                    } else {
                        hedges += 1;
                        metrics::counter!("ozone_client_hedged_reads_total").increment(1);
                    }
                    hedge_timer.as_mut().reset(Instant::now() + hedge_delay);
                }
            }
        }
    }

    /// Returns whether to request further shards, after `delay` has passed once more since the read `started`.
    fn allows_hedge(&self, delay: Duration, started: Instant) -> bool {
        let targets = &self.source.replicas;
        let latencies = &self.client.inner.latencies;
        let length = self.requested.values().map(|range| range.end - range.start).max().unwrap_or(0);
        let is_transferring =
            |shard: &usize| self.client.is_transferring(&targets[*shard], &self.source.block, started, delay);
        let is_moving = is_bulk(length) && self.requested.keys().all(is_transferring);
        if delay < latencies.hedge_max() {
            // Without credit, the whole cluster seems slow.
            return !is_moving && latencies.try_take_hedge_credit();
        }
        // A shard on this host is always fast.
        let is_remote = |target: &Target| self.client.inner.host.get().is_none_or(|host| **host != *target.host);
        let others = targets
            .iter()
            .enumerate()
            .filter(|(shard, target)| !self.requested.contains_key(shard) && is_remote(target));
        !is_bulk(length)
            || latencies.allows_late_hedge(started.elapsed(), length, is_moving, others.map(|(_, target)| target))
    }

    fn missing_cells(&self, cells: &[Cell]) -> Vec<Cell> {
        let is_received = |cell: &&Cell| self.has_range(cell.shard, cell.offset, cell.offset + cell.length);
        cells.iter().filter(|cell| !is_received(cell)).copied().collect()
    }

    fn request(&mut self, shard: usize, range: Range<u64>) {
        if shard >= self.source.replicas.len() {
            self.failed.insert(shard);
            return;
        }
        let length = if self.source.has_checksum { Layout::stored_length } else { Layout::shard_length };
        let source = Arc::new(self.source.member(shard, length(self.layout, shard)));
        let number = shard as u32 + 1;
        let mut fetch = Fetch::for_shard(self.client, self.request_id, &source, number, range.start, range.end);
        self.requested.insert(shard, range.clone());
        self.in_flight.push(Box::pin(async move {
            let mut chunks = Vec::new();
            loop {
                match std::future::poll_fn(|cx| fetch.poll_next(cx)).await {
                    Ok(Some(chunk)) => chunks.push(chunk),
                    Ok(None) => return (shard, range, Ok(chunks)),
                    Err(error) => return (shard, range, Err(error)),
                }
            }
        }));
    }

    /// Returns whether the offsets `from..to` of a shard are available. Offsets past the shard's end always are,
    /// because they count as zeros.
    fn has_range(&self, shard: usize, from: u64, to: u64) -> bool {
        let end = self.layout.shard_length(shard).min(to);
        end <= from || self.received.get(&shard).is_some_and(|data| data.covers(from, end))
    }

    /// Requests the offsets `from..to` of enough shards to reconstruct the `missing` cells, and of `extra` more shards.
    fn request_others(&mut self, missing: &[Cell], from: u64, to: u64, extra: usize) {
        let end = |shard: usize| self.layout.shard_length(shard).min(to);
        let is_in_flight = |shard: usize| {
            let requested = self.requested.get(&shard);
            requested.is_some_and(|requested| requested.start <= from && requested.end >= end(shard))
        };
        let usable = |shard: &usize| !self.failed.contains(shard) && missing.iter().all(|cell| cell.shard != *shard);
        let (available, rest): (Vec<usize>, Vec<usize>) = (0..self.code.shards())
            .filter(usable)
            .partition(|shard| self.has_range(*shard, from, to) || is_in_flight(*shard));
        let others = rest.into_iter().take((self.code.data() + extra).saturating_sub(available.len()));
        let others: Vec<(usize, u64)> = others.map(|shard| (shard, end(shard))).collect();
        for (shard, end) in others {
            // Include the shard's range that is already received or in flight, because the response replaces it.
            let existing =
                self.received.get(&shard).map(ShardData::range).into_iter().chain(self.requested.get(&shard).cloned());
            let range =
                existing.fold(from..end, |merged, other| merged.start.min(other.start)..merged.end.max(other.end));
            self.request(shard, range);
        }
    }

    /// Reconstructs the offsets `from..to` of the `missing` cells' shards. Returns `false` if too few other shards are
    /// available.
    fn reconstruct(&mut self, missing: &[Cell], from: u64, to: u64) -> Result<bool, Error> {
        let count = (to - from) as usize;
        let shard_bytes = |shard: usize| match self.received.get(&shard) {
            Some(data) if data.offset <= from => (shard, data.padded_slice(from, count)),
            _ => (shard, Bytes::from(vec![0; count])),
        };
        let is_missing = |shard: &usize| missing.iter().any(|cell| cell.shard == *shard);
        let available = (0..self.code.shards()).filter(|shard| !is_missing(shard) && self.has_range(*shard, from, to));
        let present: Vec<(usize, Bytes)> = available.take(self.code.data()).map(shard_bytes).collect();
        if present.len() < self.code.data() {
            return Ok(false);
        }
        let mut reconstructed: Vec<(usize, Buffer)> =
            missing.iter().map(|cell| (cell.shard, PAYLOADS.take(count))).collect();
        Codec::new(self.code).reconstruct(&present, &mut reconstructed)?;
        for (shard, bytes) in reconstructed {
            let chunks = vec![VerifiedChunk { bytes: bytes.freeze(), crc32c: None, windows: Vec::new() }];
            self.received.insert(shard, ShardData { offset: from, chunks });
        }
        Ok(true)
    }

    /// Returns the bytes of an available cell, with their checksums.
    fn cell_chunks(&self, cell: &Cell) -> Vec<VerifiedChunk> {
        let Some(data) = self.received.get(&cell.shard) else { return Vec::new() };
        let with_checksum = |bytes: Bytes| VerifiedChunk { crc32c: Some(crc32c(&bytes)), bytes, windows: Vec::new() };
        if data.range() != (cell.offset..cell.offset + cell.length) {
            return vec![with_checksum(data.padded_slice(cell.offset, cell.length as usize))];
        }
        let chunk = |chunk: &VerifiedChunk| match chunk.crc32c {
            Some(_) => chunk.clone(),
            None => with_checksum(chunk.bytes.clone()),
        };
        data.chunks.iter().map(chunk).collect()
    }
}

/// A read of a range within one stripe. It fetches the whole range and then returns it chunk by chunk.
pub(super) struct StripeFetch {
    source: Arc<BlockSource>,
    reading: Option<BoxFuture<'static, Result<Vec<VerifiedChunk>, Error>>>,
    result: Result<VecDeque<VerifiedChunk>, Error>,
}

impl StripeFetch {
    /// Creates a fetch for the bytes `start..end` of a block, which must lie within one stripe.
    pub(super) fn new(client: &Client, request_id: &Arc<str>, source: &Arc<BlockSource>, start: u64, end: u64) -> Self {
        let client = client.clone();
        let request_id = request_id.clone();
        let block = source.clone();
        let reading = async move { read(&client, &request_id, &block, start..end).await };
        Self { source: source.clone(), reading: Some(reading.boxed()), result: Ok(VecDeque::new()) }
    }

    pub(super) fn source(&self) -> &Arc<BlockSource> {
        &self.source
    }

    /// Starts the read, like [`Fetch::poll_start`].
    pub(super) fn poll_start(&mut self, cx: &mut Context<'_>) {
        if let Some(reading) = &mut self.reading
            && let Poll::Ready(outcome) = reading.poll_unpin(cx)
        {
            self.reading = None;
            self.result = outcome.map(VecDeque::from);
        }
    }

    /// Returns the next chunk, like [`Fetch::poll_next`].
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<VerifiedChunk>, Error>> {
        self.poll_start(cx);
        match &mut self.result {
            _ if self.reading.is_some() => Poll::Pending,
            Ok(chunks) => Poll::Ready(Ok(chunks.pop_front())),
            Err(error) => Poll::Ready(Err(error.clone())),
        }
    }
}
