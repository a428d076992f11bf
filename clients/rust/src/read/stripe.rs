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

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_common::checksum::crc32c;
use ozone_common::{Error, ErrorCode};
use ozone_ec::{Cell, Code, Codec, Layout};
use ozone_proto::common::v1::Block;

use tokio::time::Instant;

use super::fetch::{Fetch, Piece, Source};
use crate::client::Client;

/// Reads the bytes `range` of a block. The range must lie within one stripe.
///
/// # Errors
/// The last shard's error, once too few shards are left to decode the stripe.
pub(crate) async fn read(
    client: &Client,
    request_id: &Arc<str>,
    source: &Arc<Source>,
    range: Range<u64>,
) -> Result<Vec<Piece>, Error> {
    let scheme =
        source.scheme.ok_or_else(|| Error::internal("cannot read a stripe of a block that is not erasure-coded"))?;
    let layout = Layout::new(scheme, source.block.length);
    let (mut cells, mut at) = (Vec::with_capacity(scheme.code().data()), range.start);
    while at < range.end {
        let cell = layout.cell(at);
        let length = cell.length.min(range.end - at);
        cells.push(Cell { length, ..cell });
        at += length;
    }
    let shards = Shards {
        client,
        request_id,
        source,
        code: scheme.code(),
        layout,
        failed: source.without.iter().copied().collect(),
        got: BTreeMap::new(),
        asked: BTreeMap::new(),
        reading: FuturesUnordered::new(),
    };
    shards.read(&cells).await
}

/// A contiguous range of a shard that was read or reconstructed.
struct Got {
    at: u64,
    pieces: Vec<Piece>,
}

impl Got {
    fn range(&self) -> Range<u64> {
        let length: usize = self.pieces.iter().map(|piece| piece.bytes.len()).sum();
        self.at..self.at + length as u64
    }

    fn covers(&self, from: u64, to: u64) -> bool {
        let range = self.range();
        range.start <= from && range.end >= to
    }

    /// Returns `count` bytes from offset `from`, padded with zeros past the end of the data.
    fn rows(&self, from: u64, count: usize) -> Bytes {
        let skip = (from - self.at) as usize;
        if let [piece] = &self.pieces[..]
            && piece.bytes.len() >= skip + count
        {
            return piece.bytes.slice(skip..skip + count);
        }
        let (mut rows, mut skip) = (BytesMut::with_capacity(count), skip);
        for piece in &self.pieces {
            let rest = piece.bytes.get(skip..).unwrap_or_default();
            rows.extend_from_slice(&rest[..rest.len().min(count - rows.len())]);
            skip = skip.saturating_sub(piece.bytes.len());
        }
        rows.resize(count, 0);
        rows.freeze()
    }
}

/// The result of one shard read: the shard's index, the requested range and the outcome.
type Answer = (usize, Range<u64>, Result<Vec<Piece>, Error>);

struct Shards<'a> {
    client: &'a Client,
    request_id: &'a Arc<str>,
    source: &'a Arc<Source>,
    code: Code,
    layout: Layout,
    /// Shards that have failed or are known to be missing, and must not be requested.
    failed: BTreeSet<usize>,
    got: BTreeMap<usize, Got>,
    asked: BTreeMap<usize, Range<u64>>,
    reading: FuturesUnordered<BoxFuture<'static, Answer>>,
}

impl Shards<'_> {
    async fn read(mut self, cells: &[Cell]) -> Result<Vec<Piece>, Error> {
        let mut last_error = None;
        for cell in cells.iter().filter(|cell| !self.source.without.contains(&cell.shard)) {
            self.ask(cell.shard, cell.offset..cell.offset + cell.length);
        }
        let latencies = &self.client.inner.latencies;
        let nodes = cells.iter().filter_map(|cell| self.source.replicas.get(cell.shard));
        let mut patience = nodes.map(|target| latencies.hedge_after(target.datanode)).max().unwrap_or_default();
        let mut late = Box::pin(tokio::time::sleep(patience));
        // Number of times that the hedge delay has elapsed.
        let mut waits = 0_usize;
        loop {
            let mut missing = self.missing(cells);
            if missing.is_empty() {
                return Ok(cells.iter().flat_map(|cell| self.take(cell)).collect());
            }
            missing.retain(|cell| waits > 0 || self.failed.contains(&cell.shard));
            if !missing.is_empty() {
                // Cover the offsets of all cells that have failed or are slow.
                let from = missing.iter().map(|cell| cell.offset).min().unwrap_or_default();
                let to = missing.iter().map(|cell| cell.offset + cell.length).max().unwrap_or_default();
                if self.compute(&missing, from, to)? {
                    continue;
                }
                // The substitute shards may be slow too, so request one more for each further hedge.
                self.ask_others(&missing, from, to, waits.saturating_sub(1));
                if self.reading.is_empty() {
                    let none =
                        || Error::new(ErrorCode::Unavailable, "cannot read the block: too few shards are reachable");
                    return Err(last_error.unwrap_or_else(none));
                }
            }
            tokio::select! {
                Some((shard, range, outcome)) = self.reading.next() => {
                    if self.asked.get(&shard) == Some(&range) {
                        self.asked.remove(&shard);
                    }
                    match outcome {
                        Ok(pieces) if !self.has(shard, range.start, range.end) => {
                            self.got.insert(shard, Got { at: range.start, pieces });
                        }
                        Ok(_) => {}
                        Err(error) => {
                            self.failed.insert(shard);
                            last_error = Some(error);
                        }
                    }
                }
                () = &mut late => {
                    if patience < latencies.hedge_max() && !latencies.take_hedge() {
                        // The hedge credit is used up, so the whole cluster seems slow. Hedge only after `hedge_max`,
                        // which needs no credit.
                        patience = latencies.hedge_max();
                    } else {
                        waits += 1;
                        metrics::counter!("ozone_client_hedged_reads_total").increment(1);
                    }
                    late.as_mut().reset(Instant::now() + patience);
                }
            }
        }
    }

    fn missing(&self, cells: &[Cell]) -> Vec<Cell> {
        let is_there = |cell: &&Cell| self.has(cell.shard, cell.offset, cell.offset + cell.length);
        cells.iter().filter(|cell| !is_there(cell)).copied().collect()
    }

    fn ask(&mut self, shard: usize, range: Range<u64>) {
        let Some(target) = self.source.replicas.get(shard) else {
            self.failed.insert(shard);
            return;
        };
        let source = Arc::new(Source {
            block: Block { length: self.layout.stored_length(shard), crc32c: 0, ..self.source.block },
            offset: 0,
            replicas: vec![target.clone()],
            token: self.source.token.clone(),
            scheme: None,
            decoders: 0,
            without: Vec::new(),
        });
        let number = shard as u32 + 1;
        let mut fetch = Fetch::of_shard(self.client, self.request_id, &source, number, range.start, range.end);
        self.asked.insert(shard, range.clone());
        self.reading.push(Box::pin(async move {
            let mut pieces = Vec::new();
            loop {
                match std::future::poll_fn(|cx| fetch.poll_next(cx)).await {
                    Ok(Some(piece)) => pieces.push(piece),
                    Ok(None) => return (shard, range, Ok(pieces)),
                    Err(error) => return (shard, range, Err(error)),
                }
            }
        }));
    }

    /// Returns whether the offsets `from..to` of a shard are available. Offsets past the shard's end always are,
    /// because they count as zeros.
    fn has(&self, shard: usize, from: u64, to: u64) -> bool {
        let end = self.layout.shard_length(shard).min(to);
        end <= from || self.got.get(&shard).is_some_and(|got| got.covers(from, end))
    }

    /// Requests the offsets `from..to` of enough shards to reconstruct the `missing` cells, and of `extra` more shards.
    fn ask_others(&mut self, missing: &[Cell], from: u64, to: u64, more: usize) {
        let end = |shard: usize| self.layout.shard_length(shard).min(to);
        let is_coming = |shard: usize| {
            let asked = self.asked.get(&shard);
            asked.is_some_and(|asked| asked.start <= from && asked.end >= end(shard))
        };
        let usable = |shard: &usize| !self.failed.contains(shard) && missing.iter().all(|cell| cell.shard != *shard);
        let (there, rest): (Vec<usize>, Vec<usize>) =
            (0..self.code.shards()).filter(usable).partition(|shard| self.has(*shard, from, to) || is_coming(*shard));
        let others = rest.into_iter().take((self.code.data() + more).saturating_sub(there.len()));
        let others: Vec<(usize, u64)> = others.map(|shard| (shard, end(shard))).collect();
        for (shard, end) in others {
            // Include the shard's range that is already received or in flight, because the response replaces it.
            let known = self.got.get(&shard).map(Got::range).into_iter().chain(self.asked.get(&shard).cloned());
            let range = known.fold(from..end, |all, known| all.start.min(known.start)..all.end.max(known.end));
            self.ask(shard, range);
        }
    }

    /// Reconstructs the offsets `from..to` of the `missing` cells' shards. Returns `false` if too few other shards are
    /// available.
    fn compute(&mut self, missing: &[Cell], from: u64, to: u64) -> Result<bool, Error> {
        let count = (to - from) as usize;
        let rows = |shard: usize| match self.got.get(&shard) {
            Some(got) if got.at <= from => (shard, got.rows(from, count)),
            _ => (shard, Bytes::from(vec![0; count])),
        };
        let is_missing = |shard: &usize| missing.iter().any(|cell| cell.shard == *shard);
        let there = (0..self.code.shards()).filter(|shard| !is_missing(shard) && self.has(*shard, from, to));
        let present: Vec<(usize, Bytes)> = there.take(self.code.data()).map(rows).collect();
        if present.len() < self.code.data() {
            return Ok(false);
        }
        let mut made: Vec<(usize, Buffer)> = missing.iter().map(|cell| (cell.shard, PAYLOADS.take(count))).collect();
        Codec::new(self.code).reconstruct(&present, &mut made)?;
        for (shard, bytes) in made {
            let pieces = vec![Piece { bytes: bytes.freeze(), crc32c: None, windows: Vec::new() }];
            self.got.insert(shard, Got { at: from, pieces });
        }
        Ok(true)
    }

    /// Returns the bytes of an available cell, with their checksums.
    fn take(&self, cell: &Cell) -> Vec<Piece> {
        let Some(got) = self.got.get(&cell.shard) else { return Vec::new() };
        let summed = |bytes: Bytes| Piece { crc32c: Some(crc32c(&bytes)), bytes, windows: Vec::new() };
        if got.range() != (cell.offset..cell.offset + cell.length) {
            return vec![summed(got.rows(cell.offset, cell.length as usize))];
        }
        let piece = |piece: &Piece| match piece.crc32c {
            Some(_) => piece.clone(),
            None => summed(piece.bytes.clone()),
        };
        got.pieces.iter().map(piece).collect()
    }
}

/// A read of a range within one stripe. It fetches the whole range and then returns it chunk by chunk.
pub(super) struct StripeFetch {
    source: Arc<Source>,
    reading: Option<BoxFuture<'static, Result<Vec<Piece>, Error>>>,
    read: Result<VecDeque<Piece>, Error>,
}

impl StripeFetch {
    /// Creates a fetch for the bytes `start..end` of a block, which must lie within one stripe.
    pub(super) fn new(client: &Client, request_id: &Arc<str>, source: &Arc<Source>, at: u64, end: u64) -> Self {
        let (client, request_id, block) = (client.clone(), request_id.clone(), source.clone());
        let reading = async move { read(&client, &request_id, &block, at..end).await };
        Self { source: source.clone(), reading: Some(reading.boxed()), read: Ok(VecDeque::new()) }
    }

    pub(super) fn source(&self) -> &Arc<Source> {
        &self.source
    }

    /// Starts the read, like [`Fetch::poll_start`].
    pub(super) fn poll_start(&mut self, cx: &mut Context<'_>) {
        if let Some(reading) = &mut self.reading
            && let Poll::Ready(outcome) = reading.poll_unpin(cx)
        {
            self.reading = None;
            self.read = outcome.map(VecDeque::from);
        }
    }

    /// Returns the next chunk, like [`Fetch::poll_next`].
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Piece>, Error>> {
        self.poll_start(cx);
        match &mut self.read {
            _ if self.reading.is_some() => Poll::Pending,
            Ok(pieces) => Poll::Ready(Ok(pieces.pop_front())),
            Err(error) => Poll::Ready(Err(error.clone())),
        }
    }
}
