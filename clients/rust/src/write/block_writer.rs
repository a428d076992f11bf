//! Writes a large replicated block, by sending its chunks to all replicas in parallel under a credit window.
//!
//! ```text
//!   open on all ── chunk* ── finish on all ──▶ Block { epoch, length }
//!                    │ a replica fails or is slow: stop sending chunks
//!                    ▼
//!   report to the OM (the SCM logs the smaller membership) ── seal the survivors under the new epoch ──▶ Block
//! ```
//!
//! Memory: the chunks in flight, which are limited to the datanodes' window (0.5 to 4 MiB) or to one chunk.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use ozone_common::checksum::{combine_windows, crc32c_combine};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Block, Durability, Media};
use ozone_proto::datanode::v1::{
    AbandonBlock, FinishBlock, OpenBlock, Request, SealBlock, WriteChunk, request, response,
};
use ozone_proto::om::v1::ReportFailedWrite;
use ozone_rpc::data::{Connection, ConnectionClass, Payload};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::attempts::Attempts;
use super::gather::{Gathered, gather, gather_all};
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::{BlockLease, GrantHold, SizeClass};

struct Replica {
    index: usize,
    connection: Arc<Connection>,
}

struct ChunkResult {
    length: usize,
    failed: Vec<(usize, Error)>,
}

/// A new block that is open on all member datanodes of a container.
pub(super) struct OpenedBlock {
    pub lease: BlockLease,
    /// A connection to each member datanode, in the container's order.
    pub connections: Vec<Arc<Connection>>,
    /// Maximum number of unacknowledged bytes per datanode.
    pub window: usize,
}

/// Opens a new block, trying other containers until the context's deadline.
pub(super) async fn open(
    client: &Client,
    ctx: &CallContext,
    replication: Replication,
    durability: Durability,
) -> Result<OpenedBlock, Error> {
    let inner = &client.inner;
    let mut attempts = Attempts::default();
    loop {
        let lease = inner.leases.take(client, ctx, replication, SizeClass::Large).await?;
        let open = OpenBlock {
            block: lease.block.get(),
            epoch: lease.epoch,
            token: Some(lease.token.clone()),
            durability: durability as i32,
            members: lease.members.to_vec(),
            media: Media::from(replication.media) as i32,
        };
        let request = new_request(ctx, request::Op::OpenBlock(open));
        let guard = AbandonGuard { request: abandon_request(ctx, &lease), connections: Mutex::default() };
        let opening = lease.replicas.iter().map(async |target| {
            let connection = inner.data.connection(target, ConnectionClass::Bulk, ctx.deadline).await?;
            guard.connections.lock().push(connection.clone());
            let call = connection.call(&request, Bytes::new(), ctx.deadline);
            let (response, _) = inner.data.unless_down(&connection, call).await?;
            match response.op {
                Some(response::Op::BlockOpened(opened)) => Ok((connection, opened.window_bytes as usize)),
                _ => Err(unexpected_response(&connection, "OpenBlock")),
            }
        });
        let lag_max = inner.tuning.late_replica.duration();
        let mut gathered = gather_all(opening.enumerate().collect(), lag_max, ctx.deadline).await;
        if gathered.failed.is_empty() {
            guard.connections.lock().clear();
            gathered.succeeded.sort_by_key(|(index, _)| *index);
            let window = gathered.succeeded.iter().map(|(_, (_, window))| *window).min().unwrap_or(0);
            let connections = gathered.succeeded.into_iter().map(|(_, (connection, _))| connection).collect();
            return Ok(OpenedBlock { lease, connections, window });
        }
        drop(guard);
        attempts.wait_to_retry(client, ctx, &lease, gathered.failed).await?;
    }
}

/// Abandons a block on drop, on every datanode that was sent its open request.
///
/// This includes datanodes that have not responded yet, because an open block delays the close of its container. The
/// guard is cleared once all datanodes have opened the block.
struct AbandonGuard {
    request: Request,
    connections: Mutex<Vec<Arc<Connection>>>,
}

impl Drop for AbandonGuard {
    fn drop(&mut self) {
        self.connections.get_mut().iter().for_each(|connection| connection.notify(&self.request));
    }
}

/// Builds the request that makes a datanode discard an open block.
pub(super) fn abandon_request(ctx: &CallContext, lease: &BlockLease) -> Request {
    new_request(ctx, request::Op::AbandonBlock(AbandonBlock { block: lease.block.get() }))
}

/// Whether a block accepted a chunk.
pub(crate) enum ChunkOutcome {
    /// The chunk is in flight to all replicas.
    Accepted,
    /// A replica failed earlier. The caller must finish this block and write the chunk to a new one.
    Rejected,
}

/// Writes one replicated block.
pub(crate) struct BlockWriter {
    client: Client,
    ctx: CallContext,
    lease: BlockLease,
    /// The replicas that have not failed.
    replicas: Vec<Replica>,
    failed: Vec<(usize, Error)>,
    window: usize,
    sent: u64,
    crc32c: u32,
    in_flight: FuturesUnordered<BoxFuture<'static, ChunkResult>>,
    in_flight_bytes: usize,
    /// See [`BlockWriter::set_long_lag_timeout`].
    has_long_lag_timeout: bool,
    ended: bool,
}

impl BlockWriter {
    /// Opens a new block on all its replicas, trying other containers until the context's deadline.
    pub(crate) async fn open(
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        durability: Durability,
    ) -> Result<Self, Error> {
        let OpenedBlock { lease, connections, window } = open(client, ctx, replication, durability).await?;
        let replicas = connections.into_iter().enumerate().map(|(index, connection)| Replica { index, connection });
        Ok(Self {
            client: client.clone(),
            ctx: ctx.clone(),
            replicas: replicas.collect(),
            failed: Vec::new(),
            window,
            sent: 0,
            crc32c: 0,
            in_flight: FuturesUnordered::new(),
            in_flight_bytes: 0,
            has_long_lag_timeout: false,
            ended: false,
            lease,
        })
    }

    /// Returns the number of bytes that still fit in the block.
    pub(crate) fn remaining_capacity(&self) -> u64 {
        self.lease.max_length.min(self.client.inner.tuning.block_size.get()).saturating_sub(self.sent)
    }

    /// Sets whether the following chunks use `slow_finish_timeout` instead of the shorter `slow_replica_timeout`.
    ///
    /// A slow upload loses little by waiting, but all open blocks of a container fail if their writers drop different
    /// replicas of it.
    pub(crate) fn set_long_lag_timeout(&mut self, enabled: bool) {
        self.has_long_lag_timeout = enabled;
    }

    fn step_deadline(&self) -> Instant {
        Instant::now() + self.client.inner.tuning.step_timeout.duration()
    }

    /// Sends a chunk to all replicas, once it fits in the credit window.
    ///
    /// Not cancel-safe, because the chunk may have reached only some replicas. After a cancellation, drop the writer,
    /// which abandons the block.
    pub(crate) async fn write_chunk(&mut self, payload: &Payload, crcs: &[u32]) -> Result<ChunkOutcome, Error> {
        while self.in_flight_bytes > 0 && self.in_flight_bytes + payload.len() > self.window {
            self.await_next_ack().await;
        }
        if !self.failed.is_empty() {
            return Ok(ChunkOutcome::Rejected);
        }
        let chunk = WriteChunk { block: self.lease.block.get(), offset: self.sent, crcs: crcs.to_vec() };
        let request = new_request(&self.ctx, request::Op::WriteChunk(chunk));
        let deadline = self.step_deadline();
        let tuning = &self.client.inner.tuning;
        let lag_max = if self.has_long_lag_timeout { tuning.late_finish } else { tuning.late_replica }.duration();
        let mut responses = Vec::with_capacity(self.replicas.len());
        let mut failed = Vec::new();
        for replica in &self.replicas {
            // Send sequentially, so that each replica receives the block's chunks in order. Sending waits only for
            // credit, which runs out if a datanode stalls. Such a datanode must not delay the others for long, unless
            // the block needs it to reach `min_replicas`.
            let is_needed = self.replicas.len() - failed.len() <= self.lease.min_replicas;
            let send_deadline = if is_needed { deadline } else { deadline.min(Instant::now() + lag_max) };
            match replica.connection.send(&request, payload.clone(), send_deadline).await {
                Ok(mut response) => responses.push((replica.index, async move { response.wait(deadline).await })),
                Err(error) => failed.push((replica.index, error)),
            }
        }
        let (length, needed) = (payload.len(), self.lease.min_replicas);
        self.in_flight_bytes += length;
        self.in_flight.push(Box::pin(async move {
            let Gathered { failed: unacknowledged, .. } = gather(responses, needed, lag_max, deadline).await;
            failed.extend(unacknowledged);
            ChunkResult { length, failed }
        }));
        self.crc32c = crc32c_combine(self.crc32c, combine_windows(crcs, length as u64), length as u64);
        self.sent += length as u64;
        Ok(ChunkOutcome::Accepted)
    }

    /// Waits until all chunks are acknowledged, or their replicas have failed.
    pub(crate) async fn drain(&mut self) {
        while !self.in_flight.is_empty() {
            self.await_next_ack().await;
        }
    }

    async fn await_next_ack(&mut self) {
        if let Some(done) = self.in_flight.next().await {
            self.in_flight_bytes -= done.length;
            self.drop_replicas(done.failed);
        }
    }

    /// Removes failed replicas from the write, and abandons the block on them.
    fn drop_replicas(&mut self, failed: Vec<(usize, Error)>) {
        for (index, error) in failed {
            if let Some(position) = self.replicas.iter().position(|replica| replica.index == index) {
                let lost = self.replicas.remove(position);
                lost.connection.notify(&self.abandon_request());
                self.failed.push((index, error));
            }
        }
    }

    /// Finishes the block on all replicas, or seals it on the survivors. Returns `None` if the block is empty.
    pub(crate) async fn finish(mut self) -> Result<Option<(Block, GrantHold)>, Error> {
        self.drain().await;
        if self.sent == 0 {
            self.client.handle_failures(&self.lease, &self.failed)?;
            return Ok(None);
        }
        let is_finished = self.failed.is_empty();
        if is_finished {
            let finish = FinishBlock { block: self.lease.block.get(), length: self.sent };
            let request = new_request(&self.ctx, request::Op::FinishBlock(finish));
            let lag_max = self.client.inner.tuning.late_finish.duration();
            let deadline = self.step_deadline() + lag_max;
            let calls = self
                .replicas
                .iter()
                .map(async |replica| replica.connection.call(&request, Bytes::new(), deadline).await.map(|_| ()));
            let calls = calls.zip(&self.replicas).map(|(call, replica)| (replica.index, call)).collect();
            let gathered = gather(calls, self.lease.min_replicas, lag_max, deadline).await;
            self.drop_replicas(gathered.failed);
        }
        let epoch = if self.failed.is_empty() { self.lease.epoch } else { self.seal_survivors(is_finished).await? };
        self.ended = true;
        let block = Block { id: self.lease.block.get(), epoch, length: self.sent, crc32c: self.crc32c };
        // The lease is dropped with `self`, so give the caller its own hold for the commit.
        let hold = self.lease.hold.share();
        Ok(Some((block, hold)))
    }

    /// Makes the block committable after a replica has failed, and returns the block's epoch.
    ///
    /// The SCM first logs the smaller membership. The survivors are then sealed, after which they reject writes under
    /// an older epoch. Only then may the block be committed.
    ///
    /// If the survivors have already finished the block (`is_finished`), it is immutable and may have been replicated
    /// since, so it keeps its epoch.
    async fn seal_survivors(&mut self, is_finished: bool) -> Result<u32, Error> {
        let client = self.client.clone();
        let mut epoch = self.lease.epoch;
        let mut reported = 0;
        client.handle_failures(&self.lease, &self.failed)?;
        client.inner.leases.discard_container(self.lease.block.container());
        loop {
            self.check_min_replicas()?;
            let unreported = self.failed.iter().skip(reported);
            let failed = unreported.filter_map(|(index, _)| self.lease.members.get(*index).cloned()).collect();
            let reason = self.failed.last().map(|(_, error)| error.to_string()).unwrap_or_default();
            reported = self.failed.len();
            let report = ReportFailedWrite {
                grant: self.lease.hold.id(),
                container: self.lease.block.container().get(),
                epoch,
                failed,
                reason,
            };
            let ctx = self.ctx.renewed(client.inner.tuning.step_timeout.duration());
            let reply = client.report_failed_write(&ctx, report).await?;
            epoch = reply.epoch;
            // Other writers may have reported further replicas.
            let is_member = |replica: &mut Replica| {
                reply.members.iter().any(|m| m.datanode == replica.connection.target().datanode.as_bytes()[..])
            };
            let abandon = self.abandon_request();
            for dropped in self.replicas.extract_if(.., |replica| !is_member(replica)) {
                dropped.connection.notify(&abandon);
            }
            self.check_min_replicas()?;
            if is_finished {
                return Ok(self.lease.epoch);
            }
            let seal =
                SealBlock { block: self.lease.block.get(), epoch, length: Some(self.sent), token: reply.seal_token };
            let gathered = self.seal(&ctx, seal).await;
            if gathered.failed.is_empty() {
                return Ok(epoch);
            }
            client.handle_failures(&self.lease, &gathered.failed)?;
            self.drop_replicas(gathered.failed);
        }
    }

    async fn seal(&mut self, ctx: &CallContext, seal: SealBlock) -> Gathered<()> {
        let inner = &self.client.inner;
        let (length, request) = (self.sent, new_request(ctx, request::Op::SealBlock(seal)));
        let calls = self.replicas.iter().map(async |replica| {
            let target = replica.connection.target();
            let (response, _) =
                inner.data.call(target, ConnectionClass::Bulk, &request, Bytes::new(), ctx.deadline).await?;
            match response.op {
                Some(response::Op::BlockSealed(sealed)) if sealed.length == length => Ok(()),
                Some(response::Op::BlockSealed(sealed)) => Err(Error::new(
                    ErrorCode::BlockNotFound,
                    format!("{target}: sealed the block at {} bytes instead of {length}", sealed.length),
                )),
                _ => Err(unexpected_response(&replica.connection, "SealBlock")),
            }
        });
        let calls = calls.zip(&self.replicas).map(|(call, replica)| (replica.index, call)).collect();
        gather(calls, self.lease.min_replicas, inner.tuning.late_finish.duration(), ctx.deadline).await
    }

    fn check_min_replicas(&self) -> Result<(), Error> {
        if self.replicas.len() >= self.lease.min_replicas {
            return Ok(());
        }
        let last_error = self.failed.last().map(|(_, error)| error.to_string()).unwrap_or_default();
        Err(Error::new(
            ErrorCode::Unavailable,
            format!(
                "failed to write block {}: {} of {} replicas are left, but {} are required; last error: {last_error}",
                self.lease.block,
                self.replicas.len(),
                self.lease.replicas.len(),
                self.lease.min_replicas
            ),
        ))
    }

    fn abandon_request(&self) -> Request {
        abandon_request(&self.ctx, &self.lease)
    }
}

/// Abandons an unfinished block, which the datanodes would otherwise keep open.
impl Drop for BlockWriter {
    fn drop(&mut self) {
        if !self.ended && !self.replicas.is_empty() {
            let abandon = self.abandon_request();
            for replica in &self.replicas {
                replica.connection.notify(&abandon);
            }
        }
    }
}

pub(super) fn new_request(ctx: &CallContext, op: request::Op) -> Request {
    Request { request_id: ctx.id().to_owned(), op: Some(op) }
}

fn unexpected_response(connection: &Connection, op: &str) -> Error {
    Error::internal(format!("{}: the response to {op} has an unexpected type", connection.target()))
}
