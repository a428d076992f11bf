//! The handler of the block transport. It passes requests to the store and sends the store's results back.
//!
//! Nothing here blocks. Writes are queued in the store, whose writer threads send the responses. Reads are served
//! immediately if the bytes are in the page cache. A payload is never copied: the store gets a slice of the receive
//! buffer.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use metrics::Gauge;
use ozone_common::buffers::PayloadLocation;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::{FRAME_HEADER_MAX, SMALL_BLOCK_MAX};
use ozone_common::telemetry::{Outcome, Protocol, Record, Source, Span, audit_from, traffic};
use ozone_common::token::Operations;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::common::v1 as common;
use ozone_proto::convert::{block_id, container_id};
use ozone_proto::datanode::v1::{
    AbandonBlock, BlockList, BlockOpened, BlockSealed, DeletedBlocks, Done, FinishBlock, ListBlocks, OpenBlock,
    PutSmall, ReportCorrupt, Request, Response, SealBlock, StoredBlock, WriteChunk, request, response,
};
use ozone_rpc::data::{DataHandler, PeerInfo, Responder};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::access::Authorizer;
use super::window::{InFlight, Window, Windows};
use super::write_session::WriteSession;
use crate::config::Config;
use crate::metrics::{Op, ServiceMetrics};
use crate::replication::DegradedReader;
use crate::store::{self, Durability, NewReplica, Seal, Store, Writer};
use crate::throttle::{BandwidthLimiter, ClientLoad, Direction, WaitKind};

/// LIMIT: maximum number of blocks, and of deleted ranges, in one page of a listing.
const LIST_MAX: usize = 1024;
/// Maximum encoded size of one listed block plus one deleted range.
const LISTED_BYTES_MAX: usize = 25 + 14;

const _: () = assert!(LIST_MAX * LISTED_BYTES_MAX + 1024 <= FRAME_HEADER_MAX);

/// LIMIT: returns the maximum number of reads per connection that hold a chunk in memory at a time. One gateway must be
/// able to keep all `disks` busy.
pub(super) fn reads_per_connection(disks: usize) -> usize {
    (2 * disks).clamp(8, 64)
}

/// The state shared by all requests.
pub(crate) struct DataService {
    pub(super) store: Arc<Store>,
    pub(super) authorizer: Authorizer,
    pub(super) degraded_reader: Arc<DegradedReader>,
    pub(super) metrics: Arc<ServiceMetrics>,
    /// Limits the bandwidth of replication reads by other datanodes.
    pub(super) limiter: Arc<BandwidthLimiter>,
    /// Reads that run outside their connection's task. They keep the store open.
    pub(super) tasks: TaskTracker,
    windows: Arc<Windows>,
    reads_max: usize,
    open_blocks_max: usize,
}

/// The state of one client connection.
pub(crate) struct Connection {
    peer: PeerInfo,
    session: WriteSession<OpenBlockWriter>,
    pub(super) reads: Arc<Semaphore>,
}

/// The writer of an open block, with its flow control window.
struct OpenBlockWriter {
    writer: Writer,
    window: Arc<Window>,
    _gauge_guard: GaugeGuard,
}

/// Decrements the gauge of open blocks when it is dropped.
struct GaugeGuard(Gauge);

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

impl DataService {
    /// Creates the service, which spawns its tasks on `tasks`. `limiter` throttles replication reads by other
    /// datanodes, and adapts to the load that the service records in `client_load`.
    pub fn new(
        store: Arc<Store>,
        authorizer: Authorizer,
        degraded_reader: DegradedReader,
        (limiter, client_load): (BandwidthLimiter, Arc<ClientLoad>),
        config: &Config,
        tasks: TaskTracker,
    ) -> Self {
        Self {
            tasks,
            store,
            authorizer,
            degraded_reader: Arc::new(degraded_reader),
            metrics: Arc::new(ServiceMetrics::new(client_load)),
            limiter: Arc::new(limiter),
            windows: Windows::new(config.open_blocks_memory.as_usize()),
            reads_max: reads_per_connection(config.volumes.len()),
            open_blocks_max: config.open_blocks_per_connection,
        }
    }
}

impl DataHandler for DataService {
    type Connection = Connection;

    fn open(&self, peer: PeerInfo) -> Connection {
        let reads = Arc::new(Semaphore::new(self.reads_max));
        Connection { peer, session: WriteSession::new(self.open_blocks_max), reads }
    }

    fn poll_ready(&self, connection: &Connection, cx: &mut Context<'_>) -> Poll<()> {
        match connection.session.is_empty() {
            true => Poll::Ready(()),
            false => self.windows.poll_free(connection.peer.connection, cx),
        }
    }

    fn handle(&self, connection: &mut Connection, request: Request, payload: Bytes, reply: Responder) {
        let (op, block) = describe(request.op.as_ref());
        let mut span = Span::child("datanode", &request.request_id);
        span.set_operation(op.name());
        span.set("ozone.block", RawBlockId(block));
        let call = PendingCall {
            span,
            reply,
            op,
            block,
            started: Instant::now(),
            peer: connection.peer.clone(),
            request_id: request.request_id,
            metrics: self.metrics.clone(),
        };
        if matches!(op, Op::PutSmall | Op::WriteChunk) {
            self.metrics.received_bytes.increment(payload.len() as u64);
            self.metrics.client_load.record_bytes(Direction::Inbound, payload.len());
            traffic::DATANODE.received(payload.len());
        } else if !payload.is_empty() {
            return call.fail(Error::invalid("this operation does not accept a payload"));
        }
        match request.op {
            Some(request::Op::PutSmall(put)) => self.put_small(put, payload, call),
            Some(request::Op::OpenBlock(open)) => {
                let opened = self.open_block(connection, &open);
                call.complete(
                    opened.map(|window_bytes| respond(response::Op::BlockOpened(BlockOpened { window_bytes }))),
                );
            }
            Some(request::Op::WriteChunk(chunk)) => write_chunk(connection, chunk, payload, call),
            Some(request::Op::FinishBlock(finish)) => finish_block(connection, &finish, call),
            Some(request::Op::SealBlock(seal)) => self.seal_block(&seal, call),
            Some(request::Op::ReadBlock(read)) => self.read_block(connection, &read, call),
            Some(request::Op::ReportCorrupt(report)) => {
                let result = self.report_corrupt(&report, &call.request_id);
                call.complete(result.map(|()| done()));
            }
            Some(request::Op::AbandonBlock(abandon)) => {
                let result = abandon_block(connection, &abandon);
                call.complete(result.map(|()| done()));
            }
            Some(request::Op::ListBlocks(list)) => {
                let service = (self.store.clone(), self.check_list(&list));
                // Listing reads the index, which may block on the disk.
                self.tasks.spawn_blocking(move || {
                    let (store, checked) = service;
                    call.complete(checked.and_then(|container| list_blocks(&store, container, &list)));
                });
            }
            None => call.fail(Error::new(ErrorCode::NotSupported, "unknown operation")),
        }
    }

    fn close(&self, connection: Connection) {
        // The store keeps the appended data, because the writer may reconnect and seal the block.
        drop(connection.session.into_open());
    }
}

impl DataService {
    fn put_small(&self, put: PutSmall, payload: Bytes, call: PendingCall) {
        let (block, durability) = match self.check_put(&put, payload.len()) {
            Ok(checked) => checked,
            Err(error) => return call.fail(error),
        };
        let new_replica = NewReplica { members: &put.members, media: put.media().into() };
        let put = store::PutSmall { block, epoch: put.epoch, new_replica, durability, crcs: put.crcs };
        self.store.put_small(put, payload, move |outcome| call.complete(outcome.map(|()| done())));
    }

    fn check_put(&self, put: &PutSmall, length: usize) -> Result<(BlockId, Durability)> {
        let block = block_id(put.block)?;
        let claims = self.authorizer.check(put.token.as_ref(), Operations::WRITE, block, put.epoch)?;
        self.authorizer.check_members(&put.members)?;
        let length_max = claims.max_length.min(SMALL_BLOCK_MAX as u64);
        if length == 0 || length as u64 > length_max {
            let text = format!("block {block} has {length} bytes; the length must be between 1 and {length_max}");
            return Err(Error::new(ErrorCode::TooLarge, text));
        }
        Ok((block, durability(put.durability)?))
    }

    /// Opens a block and returns the size of the writer's flow control window.
    fn open_block(&self, connection: &mut Connection, open: &OpenBlock) -> Result<u32> {
        let block = block_id(open.block)?;
        let claims = self.authorizer.check(open.token.as_ref(), Operations::WRITE, block, open.epoch)?;
        self.authorizer.check_members(&open.members)?;
        connection.session.check_open(block)?;
        let durability = durability(open.durability)?;
        let mut window = self.windows.open()?;
        let new_replica = NewReplica { members: &open.members, media: open.media().into() };
        if let Some(shard) = open.new_shard {
            // Only datanodes issue tokens for a whole container.
            if claims.count != u32::MAX {
                let text = format!("invalid token for block {block}: it does not allow packing");
                return Err(Error::new(ErrorCode::InvalidToken, text));
            }
            let source = ContainerId::new(shard.source);
            self.store.create_shard(block.container(), open.epoch, new_replica, shard.bytes, source)?;
        }
        let open = store::OpenBlock { block, epoch: open.epoch, new_replica, durability };
        let writer = self.store.open_block(open)?;
        self.metrics.open_blocks.increment(1.0);
        if writer.is_on_rotational_disk() {
            window.widen();
        }
        let window_bytes = window.bytes();
        let window = Arc::new(window);
        let writer = OpenBlockWriter { writer, window, _gauge_guard: GaugeGuard(self.metrics.open_blocks.clone()) };
        connection.session.insert(block, claims.max_length, writer);
        Ok(window_bytes)
    }

    fn seal_block(&self, seal: &SealBlock, call: PendingCall) {
        let check = || {
            let block = block_id(seal.block)?;
            self.authorizer.check(seal.token.as_ref(), Operations::SEAL, block, seal.epoch)?;
            Ok(Seal { block, epoch: seal.epoch, length: seal.length })
        };
        match check() {
            Ok(seal) => self.store.seal(seal, move |outcome| {
                call.complete(outcome.map(|length| respond(response::Op::BlockSealed(BlockSealed { length }))));
            }),
            Err(error) => call.fail(error),
        }
    }

    fn check_list(&self, list: &ListBlocks) -> Result<ContainerId> {
        let container = container_id(list.container)?;
        let first = container.block(1).ok_or_else(|| Error::invalid("the container has no valid block IDs"))?;
        self.authorizer.check(list.token.as_ref(), Operations::READ, first, u32::MAX)?;
        Ok(container)
    }

    fn report_corrupt(&self, report: &ReportCorrupt, request_id: &str) -> Result<()> {
        let block = block_id(report.block)?;
        // A read token for any epoch is enough to report the block as corrupt.
        self.authorizer.check(report.token.as_ref(), Operations::READ, block, u32::MAX)?;
        tracing::warn!(%block, offset = report.offset, request_id, "a reader reported a corrupt block; verifying it");
        self.store.report_corrupt(block, report.offset);
        Ok(())
    }
}

fn list_blocks(store: &Store, container: ContainerId, list: &ListBlocks) -> Result<Response> {
    let limit = (list.limit as usize).clamp(1, LIST_MAX);
    let page = store.list_final_blocks(container, list.first, limit, list.allow_open)?;
    let block = |stored: store::StoredBlock| StoredBlock {
        local: stored.block.local(),
        epoch: stored.epoch,
        length: stored.length,
        crc32c: stored.crc32c,
    };
    let deleted = page.deleted.iter().map(|range| DeletedBlocks { first: range.first, count: range.count });
    Ok(respond(response::Op::BlockList(BlockList {
        blocks: page.blocks.into_iter().map(block).collect(),
        deleted: deleted.collect(),
        next: page.next.unwrap_or(0),
        damaged: page.may_have_lost_blocks,
    })))
}

fn write_chunk(connection: &mut Connection, chunk: WriteChunk, payload: Bytes, call: PendingCall) {
    let length = payload.len();
    let (open, mut in_flight) = match accept_chunk(connection, &chunk, length) {
        Ok(accepted) => accepted,
        Err(error) => return call.fail(error),
    };
    if open.writer.should_hold(chunk.offset, length) && in_flight.try_leave_window() {
        let held = open.writer.append_held(chunk.offset, chunk.crcs, payload, in_flight);
        return call.complete(held.map(|()| done()));
    }
    open.writer.append(chunk.offset, chunk.crcs, payload, move |outcome| {
        // ORDER: release the window first, because the writer may send its next chunk as soon as it has the
        // acknowledgment.
        drop(in_flight);
        call.complete(outcome.map(|()| done()));
    });
}

fn accept_chunk<'a>(
    connection: &'a mut Connection,
    chunk: &WriteChunk,
    length: usize,
) -> Result<(&'a mut OpenBlockWriter, InFlight)> {
    let open = connection.session.accept_chunk(block_id(chunk.block)?, chunk.offset, length)?;
    let in_flight = open.window.accept_chunk(length)?;
    Ok((open, in_flight))
}

fn finish_block(connection: &mut Connection, finish: &FinishBlock, call: PendingCall) {
    match block_id(finish.block).and_then(|block| connection.session.finish(block, finish.length)) {
        Ok(open) => open.writer.finish(finish.length, move |outcome| call.complete(outcome.map(|()| done()))),
        Err(error) => call.fail(error),
    }
}

/// Abandons a block. Does nothing if the block is not open on this connection, because it was then already finished or
/// abandoned.
fn abandon_block(connection: &mut Connection, abandon: &AbandonBlock) -> Result<()> {
    if let Some(open) = connection.session.abandon(block_id(abandon.block)?) {
        open.writer.abandon();
    }
    Ok(())
}

fn durability(number: i32) -> Result<Durability> {
    match common::Durability::try_from(number) {
        // Default to the stronger guarantee.
        Ok(common::Durability::Disk | common::Durability::Unspecified) => Ok(Durability::Disk),
        Ok(common::Durability::Memory) => Ok(Durability::Memory),
        Err(_) => Err(Error::invalid(format!("unknown durability {number}"))),
    }
}

fn describe(op: Option<&request::Op>) -> (Op, u64) {
    match op {
        Some(request::Op::PutSmall(put)) => (Op::PutSmall, put.block),
        Some(request::Op::OpenBlock(open)) => (Op::OpenBlock, open.block),
        Some(request::Op::WriteChunk(chunk)) => (Op::WriteChunk, chunk.block),
        Some(request::Op::FinishBlock(finish)) => (Op::FinishBlock, finish.block),
        Some(request::Op::SealBlock(seal)) => (Op::SealBlock, seal.block),
        Some(request::Op::ReadBlock(read)) => (Op::ReadBlock, read.block),
        Some(request::Op::ReportCorrupt(report)) => (Op::ReportCorrupt, report.block),
        Some(request::Op::AbandonBlock(abandon)) => (Op::AbandonBlock, abandon.block),
        Some(request::Op::ListBlocks(list)) => (Op::ListBlocks, list.container << ozone_common::id::LOCAL_BITS),
        None => (Op::Unknown, 0),
    }
}

pub(super) fn respond(op: response::Op) -> Response {
    Response { error: None, op: Some(op) }
}

fn done() -> Response {
    respond(response::Op::Done(Done {}))
}

/// A request that is waiting for its response. Any thread can complete it, which also updates the metrics and logs the
/// request.
pub(super) struct PendingCall {
    pub reply: Responder,
    op: Op,
    block: u64,
    started: Instant,
    peer: PeerInfo,
    request_id: String,
    span: Span,
    metrics: Arc<ServiceMetrics>,
}

impl PendingCall {
    /// Completes the request with a response without payload, or with an error.
    pub fn complete(self, outcome: Result<Response>) {
        match outcome {
            Ok(response) => self.finish(&response, Bytes::new()),
            Err(error) => self.fail(error),
        }
    }

    /// Completes the request successfully, with a payload.
    pub fn finish(mut self, response: &Response, payload: impl Into<PayloadLocation>) {
        self.record(None);
        self.reply.finish(response, payload);
    }

    /// Completes the request with an error. Authorization failures, and writes that no correct client would send, are
    /// recorded in the audit log.
    pub fn fail(mut self, error: Error) {
        self.record(Some(&error));
        if error.code == ErrorCode::InvalidToken {
            self.metrics.rejected_tokens.increment(1);
        }
        let is_write = matches!(self.op, Op::PutSmall | Op::OpenBlock | Op::WriteChunk | Op::FinishBlock);
        let is_invalid = matches!(
            error.code,
            ErrorCode::Corrupt
                | ErrorCode::TooLarge
                | ErrorCode::OutOfOrder
                | ErrorCode::InvalidBlock
                | ErrorCode::BlockNotFound
        );
        if error.code == ErrorCode::InvalidToken || is_write && is_invalid {
            let client = match self.peer.origin {
                ozone_rpc::data::Origin::Network(address) => Some(address.ip()),
                ozone_rpc::data::Origin::Local { .. } => None,
            };
            audit_from(
                &Record {
                    role: "datanode",
                    who: &self.peer.client.to_string(),
                    op: self.op.name(),
                    resource: &format_args!("block {} from {}", RawBlockId(self.block), self.peer.origin),
                    outcome: Outcome::Failure(&error),
                    request_id: &self.request_id,
                },
                Source { client, protocol: Protocol::Block, ..Source::default() },
            );
        }
        self.reply.fail(error);
    }

    fn record(&mut self, error: Option<&Error>) {
        self.span.finish(error.map(|error| error.code.name()));
        let op = self.metrics.op(self.op);
        let elapsed = self.started.elapsed();
        op.seconds.record(elapsed.as_secs_f64());
        traffic::DATANODE.request(elapsed.as_secs_f64(), error.is_some_and(|error| error.code.is_server_fault()));
        let record_wait =
            |kind| self.metrics.client_load.latency.record_wait(kind, self.started, self.started + elapsed);
        match self.op {
            Op::PutSmall => record_wait(WaitKind::Put),
            Op::WriteChunk => record_wait(WaitKind::Chunk),
            _ => {}
        }
        match error {
            None => op.succeeded.increment(1),
            Some(_) => op.failed.increment(1),
        }
        if error.is_some_and(|e| e.code == ErrorCode::Corrupt) && matches!(self.op, Op::PutSmall | Op::WriteChunk) {
            self.metrics.corrupt_payloads.increment(1);
        }
        tracing::debug!(
            op = self.op.name(), block = %RawBlockId(self.block), request_id = self.request_id,
            elapsed_us = elapsed.as_micros() as u64, error = error.map(tracing::field::display), "request completed"
        );
    }
}

/// Displays a raw block ID, in hexadecimal if it is invalid.
struct RawBlockId(u64);

impl std::fmt::Display for RawBlockId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match BlockId::new(self.0) {
            Some(block) => block.fmt(f),
            None => write!(f, "{:#x}", self.0),
        }
    }
}
