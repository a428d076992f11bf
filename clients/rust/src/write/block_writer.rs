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
use ozone_rpc::data::{Connection, Lane, Payload};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::attempts::Attempts;
use super::gather::{Gathered, gather};
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::{BlockLease, GrantHold, Size};

struct Replica {
    index: usize,
    connection: Arc<Connection>,
}

struct ChunkDone {
    length: usize,
    failed: Vec<(usize, Error)>,
}

/// A new block that is open on all member datanodes of a container.
pub(super) struct Opened {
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
) -> Result<Opened, Error> {
    let inner = &client.inner;
    let mut attempts = Attempts::default();
    loop {
        let lease = inner.leases.take(client, ctx, replication, Size::Large).await?;
        let open = OpenBlock {
            block: lease.block.get(),
            epoch: lease.epoch,
            token: Some(lease.token.clone()),
            durability: durability as i32,
            members: lease.members.to_vec(),
            media: Media::from(replication.media) as i32,
        };
        let request = request_of(ctx, request::Op::OpenBlock(open));
        let asked = Asked { farewell: abandon(ctx, &lease), connections: Mutex::default() };
        let opening = lease.replicas.iter().map(async |target| {
            let connection = inner.data.connection(target, Lane::Bulk, ctx.deadline).await?;
            asked.connections.lock().push(connection.clone());
            let (response, _) = connection.call(&request, Bytes::new(), ctx.deadline).await?;
            match response.op {
                Some(response::Op::BlockOpened(opened)) => Ok((connection, opened.window_bytes as usize)),
                _ => Err(unexpected(&connection, "OpenBlock")),
            }
        });
        let late = inner.tuning.late_replica.duration();
        let mut gathered = gather(opening.enumerate().collect(), 1, late, ctx.deadline).await;
        if gathered.failed.is_empty() {
            asked.connections.lock().clear();
            gathered.done.sort_by_key(|(index, _)| *index);
            let window = gathered.done.iter().map(|(_, (_, window))| *window).min().unwrap_or(0);
            let connections = gathered.done.into_iter().map(|(_, (connection, _))| connection).collect();
            return Ok(Opened { lease, connections, window });
        }
        drop(asked);
        attempts.failed(client, ctx, &lease, gathered.failed).await?;
    }
}

/// Abandons a block on drop, on every datanode that was sent its open request.
///
/// This includes datanodes that have not responded yet, because an open block delays the close of its container. The
/// guard is cleared once all datanodes have opened the block.
struct Asked {
    farewell: Request,
    connections: Mutex<Vec<Arc<Connection>>>,
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.connections.get_mut().iter().for_each(|connection| connection.notify(&self.farewell));
    }
}

/// Builds the request that makes a datanode discard an open block.
pub(super) fn abandon(ctx: &CallContext, lease: &BlockLease) -> Request {
    request_of(ctx, request::Op::AbandonBlock(AbandonBlock { block: lease.block.get() }))
}

/// Whether a block accepted a chunk.
pub(crate) enum Pushed {
    /// The chunk is in flight to all replicas.
    Taken,
    /// A replica failed earlier. The caller must finish this block and write the chunk to a new one.
    Broken,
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
    in_flight: FuturesUnordered<BoxFuture<'static, ChunkDone>>,
    in_flight_bytes: usize,
    /// See [`BlockWriter::set_long_lag_timeout`].
    is_patient: bool,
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
        let Opened { lease, connections, window } = open(client, ctx, replication, durability).await?;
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
            is_patient: false,
            ended: false,
            lease,
        })
    }

    /// Returns the number of bytes that still fit in the block.
    pub(crate) fn room(&self) -> u64 {
        self.lease.max_length.min(self.client.inner.tuning.block_size.get()).saturating_sub(self.sent)
    }

    /// Sets whether the following chunks use `slow_finish_timeout` instead of the shorter `slow_replica_timeout`.
    ///
    /// A slow upload loses little by waiting, but all open blocks of a container fail if their writers drop different
    /// replicas of it.
    pub(crate) fn set_patient(&mut self, is_patient: bool) {
        self.is_patient = is_patient;
    }

    fn step_deadline(&self) -> Instant {
        Instant::now() + self.client.inner.tuning.step_timeout.duration()
    }

    /// Sends a chunk to all replicas, once it fits in the credit window.
    ///
    /// Not cancel-safe, because the chunk may have reached only some replicas. After a cancellation, drop the writer,
    /// which abandons the block.
    pub(crate) async fn chunk(&mut self, payload: &Payload, crcs: &[u32]) -> Result<Pushed, Error> {
        while self.in_flight_bytes > 0 && self.in_flight_bytes + payload.len() > self.window {
            self.settle_one().await;
        }
        if !self.failed.is_empty() {
            return Ok(Pushed::Broken);
        }
        let chunk = WriteChunk { block: self.lease.block.get(), offset: self.sent, crcs: crcs.to_vec() };
        let request = request_of(&self.ctx, request::Op::WriteChunk(chunk));
        let deadline = self.step_deadline();
        let tuning = &self.client.inner.tuning;
        let late = if self.is_patient { tuning.late_finish } else { tuning.late_replica }.duration();
        let mut answers = Vec::with_capacity(self.replicas.len());
        let mut failed = Vec::new();
        for replica in &self.replicas {
            // Send sequentially, so that each replica receives the block's chunks in order. Sending waits only for
            // credit, which runs out if a datanode stalls. Such a datanode must not delay the others for long, unless
            // the block needs it to reach `min_replicas`.
            let is_needed = self.replicas.len() - failed.len() <= self.lease.min_replicas;
            let until = if is_needed { deadline } else { deadline.min(Instant::now() + late) };
            match replica.connection.send(&request, payload.clone(), until).await {
                Ok(mut answer) => answers.push((replica.index, async move { answer.wait(deadline).await })),
                Err(error) => failed.push((replica.index, error)),
            }
        }
        let (length, needed) = (payload.len(), self.lease.min_replicas);
        self.in_flight_bytes += length;
        self.in_flight.push(Box::pin(async move {
            let Gathered { failed: late_ones, .. } = gather(answers, needed, late, deadline).await;
            failed.extend(late_ones);
            ChunkDone { length, failed }
        }));
        self.crc32c = crc32c_combine(self.crc32c, combine_windows(crcs, length as u64), length as u64);
        self.sent += length as u64;
        Ok(Pushed::Taken)
    }

    /// Waits until all chunks are acknowledged, or their replicas have failed.
    pub(crate) async fn drain(&mut self) {
        while !self.in_flight.is_empty() {
            self.settle_one().await;
        }
    }

    async fn settle_one(&mut self) {
        if let Some(done) = self.in_flight.next().await {
            self.in_flight_bytes -= done.length;
            self.lose(done.failed);
        }
    }

    /// Removes failed replicas from the write, and abandons the block on them.
    fn lose(&mut self, failed: Vec<(usize, Error)>) {
        for (index, error) in failed {
            if let Some(at) = self.replicas.iter().position(|replica| replica.index == index) {
                let lost = self.replicas.remove(at);
                lost.connection.notify(&self.farewell());
                self.failed.push((index, error));
            }
        }
    }

    /// Finishes the block on all replicas, or seals it on the survivors. Returns `None` if the block is empty.
    pub(crate) async fn finish(mut self) -> Result<Option<(Block, GrantHold)>, Error> {
        self.drain().await;
        if self.sent == 0 {
            self.client.note_failures(&self.lease, &self.failed)?;
            return Ok(None);
        }
        let is_finished = self.failed.is_empty();
        if is_finished {
            let finish = FinishBlock { block: self.lease.block.get(), length: self.sent };
            let request = request_of(&self.ctx, request::Op::FinishBlock(finish));
            let late = self.client.inner.tuning.late_finish.duration();
            let deadline = self.step_deadline() + late;
            let calls = self
                .replicas
                .iter()
                .map(async |replica| replica.connection.call(&request, Bytes::new(), deadline).await.map(|_| ()));
            let calls = calls.zip(&self.replicas).map(|(call, replica)| (replica.index, call)).collect();
            let gathered = gather(calls, self.lease.min_replicas, late, deadline).await;
            self.lose(gathered.failed);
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
        client.note_failures(&self.lease, &self.failed)?;
        client.inner.leases.forget(self.lease.block.container());
        loop {
            self.check_enough()?;
            let newly = self.failed.iter().skip(reported);
            let failed = newly.filter_map(|(index, _)| self.lease.members.get(*index).cloned()).collect();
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
            let farewell = self.farewell();
            for dropped in self.replicas.extract_if(.., |replica| !is_member(replica)) {
                dropped.connection.notify(&farewell);
            }
            self.check_enough()?;
            if is_finished {
                return Ok(self.lease.epoch);
            }
            let seal =
                SealBlock { block: self.lease.block.get(), epoch, length: Some(self.sent), token: reply.seal_token };
            let gathered = self.seal(&ctx, seal).await;
            if gathered.failed.is_empty() {
                return Ok(epoch);
            }
            client.note_failures(&self.lease, &gathered.failed)?;
            self.lose(gathered.failed);
        }
    }

    async fn seal(&mut self, ctx: &CallContext, seal: SealBlock) -> Gathered<()> {
        let inner = &self.client.inner;
        let (length, request) = (self.sent, request_of(ctx, request::Op::SealBlock(seal)));
        let calls = self.replicas.iter().map(async |replica| {
            let target = replica.connection.target();
            let (response, _) = inner.data.call(target, Lane::Bulk, &request, Bytes::new(), ctx.deadline).await?;
            match response.op {
                Some(response::Op::BlockSealed(sealed)) if sealed.length == length => Ok(()),
                Some(response::Op::BlockSealed(sealed)) => Err(Error::new(
                    ErrorCode::BlockNotFound,
                    format!("{target}: sealed the block at {} bytes instead of {length}", sealed.length),
                )),
                _ => Err(unexpected(&replica.connection, "SealBlock")),
            }
        });
        let calls = calls.zip(&self.replicas).map(|(call, replica)| (replica.index, call)).collect();
        gather(calls, self.lease.min_replicas, inner.tuning.late_finish.duration(), ctx.deadline).await
    }

    fn check_enough(&self) -> Result<(), Error> {
        if self.replicas.len() >= self.lease.min_replicas {
            return Ok(());
        }
        let why = self.failed.last().map(|(_, error)| error.to_string()).unwrap_or_default();
        Err(Error::new(
            ErrorCode::Unavailable,
            format!(
                "failed to write block {}: {} of {} replicas are left, but {} are required; last error: {why}",
                self.lease.block,
                self.replicas.len(),
                self.lease.replicas.len(),
                self.lease.min_replicas
            ),
        ))
    }

    fn farewell(&self) -> Request {
        abandon(&self.ctx, &self.lease)
    }
}

/// Abandons an unfinished block, which the datanodes would otherwise keep open.
impl Drop for BlockWriter {
    fn drop(&mut self) {
        if !self.ended && !self.replicas.is_empty() {
            let farewell = self.farewell();
            for replica in &self.replicas {
                replica.connection.notify(&farewell);
            }
        }
    }
}

pub(super) fn request_of(ctx: &CallContext, op: request::Op) -> Request {
    Request { request_id: ctx.request_id.as_ref().to_owned(), op: Some(op) }
}

fn unexpected(connection: &Connection, op: &str) -> Error {
    Error::internal(format!("{}: the response to {op} has an unexpected type", connection.target()))
}
