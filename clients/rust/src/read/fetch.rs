//! Fetches one range of one block, with hedged requests and failover between replicas.
//!
//! The fetch starts with one replica. If that replica takes longer than usual to respond, the fetch also requests the
//! range from a second one, and from a third if both stay silent for `hedge_max`. The first replica to deliver a
//! verified chunk continues, and the other requests are cancelled.
//!
//! A large read whose connection keeps receiving bytes is behind a full link, so it does not time out. It is hedged
//! only if the other replicas are far faster.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::checksum::{combine_windows, first_mismatch};
use ozone_common::id::DatanodeId;
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::scheme::Scheme;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Block, LocatedBlock, Token};
use ozone_proto::convert::{block_id, required};
use ozone_proto::datanode::v1::{ReadBlock, ReportCorrupt, Request, Response, request, response};
use ozone_rpc::data::{Connection, ConnectionClass, ResponseStream, Target};
use tokio::time::{Instant, Sleep, sleep_until};

use super::latency::EARLY_HEDGE_BYTES_MAX;
use crate::address::targets;
use crate::client::Client;
use crate::config::REQUEST_STEPS_MAX;

/// Reads of up to this many bytes use the connection for small requests.
const SMALL_READ_MAX: u64 = 64 << 10;
/// LIMIT: maximum number of replicas that one fetch reads from concurrently.
const CONCURRENT_REPLICAS_MAX: usize = 3;
const WINDOW: u64 = BYTES_PER_CHECKSUM as u64;

/// Formats a block's id for errors and logs.
pub(super) fn block_name(block: &Block) -> String {
    block_id(block.id).map_or_else(|_| format!("{:#x}", block.id), |id| id.to_string())
}

impl Client {
    /// Returns whether a large read of `block` that has waited for `target` `since` then has made progress within the
    /// last `time`.
    pub(super) fn is_transferring(&self, target: &Target, block: &Block, since: Instant, time: Duration) -> bool {
        let data = &self.inner.data;
        let connection = data.connected(target, data.lane(ConnectionClass::Bulk, block.id));
        connection.is_some_and(|connection| connection.idle_time(since) < time)
    }
}

/// Returns whether a read of `length` bytes uses the connection for large requests.
pub(super) const fn is_bulk(length: u64) -> bool {
    length > SMALL_READ_MAX
}

/// A block and the datanodes from which it can be read.
pub(crate) struct BlockSource {
    pub block: Block,
    /// Offset of the block within its key.
    pub offset: u64,
    /// The datanodes that store the block's replicas, or its shards in shard order.
    pub replicas: Vec<Target>,
    /// Number of entries at the end of `replicas` that store only parity and reconstruct the block on request.
    pub decoders: usize,
    pub token: Token,
    /// The erasure coding scheme, or `None` if the block is replicated.
    pub scheme: Option<Scheme>,
    /// Indexes of the shards that are known to be missing.
    pub missing_shards: Vec<usize>,
    /// Whether `block.crc32c` is known. If not, the block's writer may have died before it wrote the shards' trailers.
    pub has_checksum: bool,
    /// Whether the datanodes should keep the data in their page cache.
    pub keeps_cached: bool,
}

impl BlockSource {
    pub(crate) fn new(located: &LocatedBlock) -> Result<Self, Error> {
        let block = required(located.block, "block")?;
        block_id(block.id)?;
        let replicas = targets(&located.replicas)?;
        let token = required(located.token.clone(), "token")?;
        Ok(Self {
            offset: located.offset,
            decoders: located.decoders as usize,
            scheme: (!located.scheme.is_empty()).then(|| located.scheme.parse()).transpose()?,
            ..Self::replicated(block, replicas, token)
        })
    }

    /// Returns the source of a finished, replicated block at the start of its key.
    pub(crate) const fn replicated(block: Block, replicas: Vec<Target>, token: Token) -> Self {
        Self {
            block,
            offset: 0,
            replicas,
            decoders: 0,
            token,
            scheme: None,
            missing_shards: Vec::new(),
            has_checksum: true,
            keeps_cached: false,
        }
    }

    /// Returns a source for the first `length` bytes that the datanode at `index` stores of this block.
    pub(super) fn member(&self, index: usize, length: u64) -> Self {
        let member =
            Self::replicated(Block { length, ..self.block }, vec![self.replicas[index].clone()], self.token.clone());
        Self { has_checksum: false, keeps_cached: self.keeps_cached, ..member }
    }

    /// Returns the number of datanodes that store the block itself, rather than parity.
    fn holder_count(&self) -> usize {
        self.replicas.len().saturating_sub(self.decoders)
    }

    /// Returns the datanode for which to record the latency of a read from `replica`. Returns `None` for a decoder,
    /// because reconstructing a block takes longer than reading it.
    fn latency_node(&self, replica: usize) -> Option<DatanodeId> {
        self.replicas.get(replica).filter(|_| replica < self.holder_count()).map(|target| target.datanode)
    }

    /// Returns the offset within the key at which the block ends.
    pub(super) fn end(&self) -> u64 {
        self.offset.saturating_add(self.block.length)
    }
}

/// Verified bytes of a block, with their checksums if available.
#[derive(Clone)]
pub(crate) struct VerifiedChunk {
    pub bytes: Bytes,
    /// CRC32C of `bytes`, or `None` if the chunk contains a partial checksum window.
    pub crc32c: Option<u32>,
    /// CRC32C of each checksum window of `bytes`, or empty if they are not available.
    pub windows: Vec<u32>,
}

enum ReadState {
    Opening(BoxFuture<'static, Result<(Arc<Connection>, ResponseStream), Error>>),
    Streaming(Arc<Connection>, ResponseStream),
    Failed(Error),
    Done,
}

/// Why a read from one replica failed.
enum Failure {
    /// An error of the block transport or the datanode. Its message already names the datanode.
    Transport(Error),
    /// An error that this module detected. Its message does not name the datanode yet.
    Local(Error),
}

/// A read request in flight to one replica.
struct ReplicaRead {
    replica: usize,
    is_bulk: bool,
    since: Instant,
    /// The offset at which the replica's next chunk must start, or `None` before its first chunk.
    next_offset: Option<u64>,
    state: ReadState,
}

/// A read of one range of one block or shard, from whichever replica delivers it first.
pub(super) struct Fetch {
    client: Client,
    request_id: Arc<str>,
    source: Arc<BlockSource>,
    /// The 1-based number of the shard that `source` describes, or 0 for a whole block.
    shard: u32,
    /// Offset in the block of the next byte to return.
    position: u64,
    /// Offset in the block at which the range ends.
    end: u64,
    untried: VecDeque<usize>,
    reads: Vec<ReplicaRead>,
    /// The timer of the next hedge, and its duration.
    hedge_timer: Option<(Pin<Box<Sleep>>, Duration)>,
    /// The pending hedge waits for `hedge_max`, so it needs no hedge credit.
    is_hedge_free: bool,
    step_timer: Pin<Box<Sleep>>,
    last_error: Option<Error>,
}

impl Fetch {
    /// Creates a fetch for the bytes `start..end` of a block.
    pub(super) fn new(client: &Client, request_id: &Arc<str>, source: &Arc<BlockSource>, start: u64, end: u64) -> Self {
        let (holders, decoders) = source.replicas.split_at(source.holder_count());
        let latencies = &client.inner.latencies;
        let mut untried = latencies.order(holders, source.block.id, is_bulk(end - start));
        if let Some(host) = client.inner.host.get() {
            latencies.prefer_host(holders, host, &mut untried);
        }
        untried
            .extend(latencies.order(decoders, source.block.id, false).into_iter().map(|index| index + holders.len()));
        Self {
            client: client.clone(),
            request_id: crate::context::shared_plain_id(request_id),
            source: source.clone(),
            shard: 0,
            position: start,
            end,
            untried: untried.into(),
            reads: Vec::with_capacity(2),
            hedge_timer: None,
            is_hedge_free: false,
            step_timer: Box::pin(sleep_until(Instant::now() + client.inner.tuning.step_timeout.duration())),
            last_error: None,
        }
    }

    /// Creates a fetch for the bytes `start..end` of a shard, numbered from 1. `source` describes the shard as if it
    /// were a block, but without a checksum.
    pub(super) fn for_shard(
        client: &Client,
        request_id: &Arc<str>,
        source: &Arc<BlockSource>,
        shard: u32,
        start: u64,
        end: u64,
    ) -> Self {
        Self { shard, ..Self::new(client, request_id, source, start, end) }
    }

    pub(super) fn source(&self) -> &Arc<BlockSource> {
        &self.source
    }

    /// Sends the first request, so that this fetch makes progress while an earlier one is being consumed.
    pub(super) fn poll_start(&mut self, cx: &mut Context<'_>) {
        if self.reads.is_empty() {
            self.request_next_replica();
        }
        for reader in &mut self.reads {
            reader.poll_open(cx);
        }
    }

    /// Returns the next verified chunk, or `None` at the end of the range.
    ///
    /// # Errors
    /// The last replica's error, once all replicas have failed. The fetch must not be polled again after that.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<VerifiedChunk>, Error>> {
        if self.position >= self.end {
            return Poll::Ready(Ok(None));
        }
        loop {
            if self.reads.is_empty() && !self.request_next_replica() {
                let no_replicas =
                    || Error::new(ErrorCode::ReplicasUnknown, "cannot read the block: no replica location is known");
                return Poll::Ready(Err(self.last_error.take().unwrap_or_else(no_replicas)));
            }
            if let Some(chunk) = self.poll_reads(cx) {
                return Poll::Ready(Ok(Some(chunk)));
            }
            if self.reads.is_empty() {
                continue;
            }
            if self.step_timer.poll_unpin(cx).is_ready() {
                self.time_out();
                continue;
            }
            match self.poll_hedge(cx) {
                Poll::Ready(()) => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn poll_reads(&mut self, cx: &mut Context<'_>) -> Option<VerifiedChunk> {
        let mut index = 0;
        while let Some(reader) = self.reads.get_mut(index) {
            let Poll::Ready(frame) = reader.poll_response(cx) else {
                index += 1;
                continue;
            };
            let outcome =
                frame.and_then(|(response, payload)| self.accept(index, response, payload).map_err(Failure::Local));
            match outcome {
                Ok(chunk) => return Some(chunk),
                Err(failure) => self.fail_read(index, failure),
            }
        }
        None
    }

    /// Verifies a replica's response. If it is valid, cancels the reads from other replicas and returns the chunk.
    fn accept(&mut self, index: usize, response: Response, payload: Bytes) -> Result<VerifiedChunk, Error> {
        let Some(response::Op::ReadData(data)) = response.op else {
            return Err(Error::internal("the response to ReadBlock has an unexpected type"));
        };
        let reader = &mut self.reads[index];
        let expected = reader.next_offset.unwrap_or(self.position / WINDOW * WINDOW);
        let length = payload.len() as u64;
        let end = data.offset.saturating_add(length);
        if data.offset != expected || end <= self.position || end > self.source.block.length {
            return Err(Error::internal(format!(
                "the read returned bytes {}..{end}, but offset {expected} was expected",
                data.offset
            )));
        }
        let corrupt = |offset: u64, checksum: &str| {
            Error::new(
                ErrorCode::Corrupt,
                format!("corrupt data at block offset {offset}: it does not match {checksum}"),
            )
        };
        if let Some(window) = first_mismatch(&payload, &data.crcs) {
            let offset = data.offset + window as u64 * WINDOW;
            self.report_corrupt(index, offset);
            return Err(corrupt(offset, "its checksum"));
        }
        let crc32c = combine_windows(&data.crcs, length);
        if self.source.has_checksum && length == self.source.block.length && crc32c != self.source.block.crc32c {
            // The data matches its window checksums, but is not the block that was committed.
            self.report_corrupt(index, 0);
            return Err(corrupt(0, "the block's committed checksum"));
        }
        let reader = &mut self.reads[index];
        reader.next_offset = Some(end);
        let now = Instant::now();
        let node = self.source.latency_node(reader.replica);
        match node {
            Some(node) if reader.is_bulk => self.client.inner.latencies.record_bulk(node, length, now - reader.since),
            Some(node) => self.client.inner.latencies.record(node, now - reader.since),
            None => {}
        }
        reader.since = now;
        if self.reads.len() > 1 {
            self.keep_only(index, now);
        }
        let from = self.position - data.offset;
        let to = length.min(self.end - data.offset);
        let is_whole = from == 0 && to == length;
        self.position = data.offset + to;
        self.step_timer.as_mut().reset(now + self.client.inner.tuning.step_timeout.duration());
        self.hedge_timer = None;
        let windows = if is_whole { data.crcs } else { Vec::new() };
        Ok(VerifiedChunk {
            windows,
            bytes: payload.slice(from as usize..to as usize),
            crc32c: is_whole.then_some(crc32c),
        })
    }

    /// Keeps only the read at `index`. Records the latency of the slower replicas, which can be tried again later.
    fn keep_only(&mut self, index: usize, now: Instant) {
        let winner = self.reads.swap_remove(index);
        for loser in std::mem::replace(&mut self.reads, vec![winner]) {
            if let Some(node) = self.source.latency_node(loser.replica) {
                self.client.inner.latencies.record(node, now - loser.since);
            }
            self.untried.push_back(loser.replica);
        }
    }

    fn fail_read(&mut self, index: usize, failure: Failure) {
        let reader = self.reads.swap_remove(index);
        let block = &self.source.block;
        let Some(target) = self.source.replicas.get(reader.replica) else { return };
        self.client.inner.latencies.record_failure(target.datanode);
        let (Failure::Transport(error) | Failure::Local(error)) = &failure;
        tracing::debug!(
            datanode = %target.datanode, address = %format_args!("{}:{}", target.host, target.port),
            block = %block_name(block), request_id = &*self.request_id, error = %error,
            "failed to read from a replica"
        );
        self.last_error = Some(match failure {
            Failure::Transport(error) => error,
            Failure::Local(error) => error.context(target),
        });
    }

    /// Returns whether the connection of `read` has made progress within the last `time`.
    fn is_moving(&self, read: &ReplicaRead, time: Duration) -> bool {
        let target = &self.source.replicas[read.replica];
        read.is_bulk && self.client.is_transferring(target, &self.source.block, read.since, time)
    }

    fn time_out(&mut self) {
        let step = self.client.inner.tuning.step_timeout.duration();
        let has_time =
            self.reads.iter().any(|read| self.is_moving(read, step) && read.since.elapsed() < step * REQUEST_STEPS_MAX);
        while !has_time && let Some(reader) = self.reads.last_mut() {
            let failure = match &mut reader.state {
                ReadState::Streaming(_, stream) => Failure::Transport(stream.time_out()),
                _ => Failure::Local(Error::new(
                    ErrorCode::DeadlineExceeded,
                    "timed out before the read request was sent",
                )),
            };
            self.fail_read(self.reads.len() - 1, failure);
        }
        self.step_timer.as_mut().reset(Instant::now() + step);
    }

    /// Waits for the hedge timer. Returns `Ready` after it has sent a hedged request or has started the timer again.
    fn poll_hedge(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.reads.len() >= CONCURRENT_REPLICAS_MAX || self.untried.is_empty() {
            return Poll::Pending;
        }
        let latencies = &self.client.inner.latencies;
        let length = self.end - self.position;
        if self.hedge_timer.is_none() {
            let wait = match &self.reads[..] {
                [only] if length <= EARLY_HEDGE_BYTES_MAX => {
                    latencies.hedge_after(self.source.replicas[only.replica].datanode)
                }
                _ => latencies.hedge_max(),
            };
            self.is_hedge_free = wait >= latencies.hedge_max();
            self.hedge_timer = Some((Box::pin(sleep_until(Instant::now() + wait)), wait));
        }
        let Some((hedge, wait)) = &mut self.hedge_timer else { return Poll::Pending };
        ready!(hedge.poll_unpin(cx));
        let wait = *wait;
        let is_moving = self.reads.iter().any(|read| self.is_moving(read, wait));
        let waited = self.reads.iter().map(|read| read.since.elapsed()).min().unwrap_or_default();
        let untried = self.untried.iter().map(|replica| &self.source.replicas[*replica]);
        let is_allowed = match self.is_hedge_free {
            // Without credit, the whole cluster seems slow.
            false => !is_moving && latencies.try_take_hedge_credit(),
            true => !is_bulk(length) || latencies.allows_late_hedge(waited, length, is_moving, untried),
        };
        if !is_allowed {
            let wait = latencies.hedge_max();
            self.is_hedge_free = true;
            self.hedge_timer = Some((Box::pin(sleep_until(Instant::now() + wait)), wait));
            return Poll::Ready(());
        }
        metrics::counter!("ozone_client_hedged_reads_total").increment(1);
        self.hedge_timer = None;
        self.request_next_replica();
        Poll::Ready(())
    }

    /// Sends the request to the best untried replica. Returns `false` if there is none.
    fn request_next_replica(&mut self) -> bool {
        let Some(replica) = self.untried.pop_front() else { return false };
        let Some(target) = self.source.replicas.get(replica).cloned() else { return false };
        let length = self.end - self.position;
        let class = if is_bulk(length) { ConnectionClass::Bulk } else { ConnectionClass::Small };
        let read = ReadBlock {
            block: self.source.block.id,
            epoch: self.source.block.epoch,
            block_length: self.source.block.length,
            offset: self.position,
            length,
            token: Some(self.source.token.clone()),
            shard: self.shard,
            decode: replica >= self.source.holder_count(),
            background: false,
            keeps_cached: self.source.keeps_cached,
        };
        let request =
            Request { request_id: self.request_id.as_ref().to_owned(), op: Some(request::Op::ReadBlock(read)) };
        // The response is aligned to checksum windows, so it can exceed the range at both ends.
        let response_bytes = (length + 2 * WINDOW) as usize;
        let now = Instant::now();
        let step = self.client.inner.tuning.step_timeout.duration();
        // The step timer ends the wait for the connection's credit.
        let deadline = now + step * REQUEST_STEPS_MAX;
        if self.reads.is_empty() {
            // Restart the timer, because a slow caller may have created this fetch long ago.
            self.step_timer.as_mut().reset(now + step);
        }
        let data = self.client.inner.data.clone();
        let lane = data.lane(class, self.source.block.id);
        let opening = async move {
            let connection = data.connection(&target, lane, deadline).await?;
            let stream = connection.stream(&request, Bytes::new(), response_bytes, deadline).await?;
            Ok((connection, stream))
        };
        self.reads.push(ReplicaRead {
            replica,
            is_bulk: is_bulk(length),
            since: now,
            next_offset: None,
            state: ReadState::Opening(opening.boxed()),
        });
        true
    }

    /// Reports a checksum mismatch to the datanode, which then verifies the replica itself.
    fn report_corrupt(&self, index: usize, at: u64) {
        if let Some(ReplicaRead { state: ReadState::Streaming(connection, _), .. }) = self.reads.get(index) {
            let report =
                ReportCorrupt { block: self.source.block.id, offset: at, token: Some(self.source.token.clone()) };
            let target = connection.target();
            tracing::warn!(
                datanode = %target.datanode, address = %format_args!("{}:{}", target.host, target.port),
                block = %block_name(&self.source.block), offset = at,
                "read corrupt data from a replica; reporting it to the datanode"
            );
            metrics::counter!("ozone_client_corrupt_replicas_total").increment(1);
            connection.notify(&Request {
                request_id: self.request_id.as_ref().to_owned(),
                op: Some(request::Op::ReportCorrupt(report)),
            });
        }
    }
}

impl ReplicaRead {
    fn poll_open(&mut self, cx: &mut Context<'_>) {
        if let ReadState::Opening(opening) = &mut self.state
            && let Poll::Ready(outcome) = opening.poll_unpin(cx)
        {
            self.state = match outcome {
                Ok((connection, stream)) => ReadState::Streaming(connection, stream),
                Err(error) => ReadState::Failed(error),
            };
        }
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Response, Bytes), Failure>> {
        self.poll_open(cx);
        match &mut self.state {
            ReadState::Opening(_) => Poll::Pending,
            ReadState::Streaming(_, stream) => match stream.poll_next(cx) {
                Poll::Ready(Ok(Some(frame))) => Poll::Ready(Ok(frame)),
                Poll::Ready(Ok(None)) => {
                    Poll::Ready(Err(Failure::Local(Error::internal("the response ended before the end of the range"))))
                }
                Poll::Ready(Err(error)) => Poll::Ready(Err(Failure::Transport(error))),
                Poll::Pending => Poll::Pending,
            },
            ReadState::Failed(_) => match std::mem::replace(&mut self.state, ReadState::Done) {
                ReadState::Failed(error) => Poll::Ready(Err(Failure::Transport(error))),
                _ => Poll::Pending,
            },
            ReadState::Done => {
                Poll::Ready(Err(Failure::Local(Error::internal("the read was polled after it had failed"))))
            }
        }
    }
}
