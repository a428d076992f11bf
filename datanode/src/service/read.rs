//! Serves reads: immediately if the index rows and the bytes are cached, and otherwise on a blocking thread.
//!
//! ```text
//!  handle ── first chunk cached? ──▶ sent immediately, without a thread switch
//!    └── more chunks, not cached, or the send queue is full ──▶ a task: wait for queue space ─▶ read ─▶ send ─▶ …
//! ```
//!
//! If the client has provided shared memory, chunks are read into it and only their locations are sent.
//!
//! LIMIT: besides its send queue, a connection holds at most
//! [`reads_per_connection`](super::data::reads_per_connection) chunks of 1 MiB.

use std::sync::Arc;

use ozone_common::Result;
use ozone_common::checksum::windows;
use ozone_common::telemetry::traffic;
use ozone_common::token::Operations;
use ozone_proto::convert::block_id;
use ozone_proto::datanode::v1::{ReadBlock, ReadData, response};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::data::{Connection, DataService, PendingCall, respond};
use crate::metrics::ServiceMetrics;
use crate::store::{Read, ReadChunk, ReadPlan};
use crate::throttle::{BandwidthLimiter, Direction, WaitKind};

/// LIMIT: maximum number of chunks that a client's read gets per disk permit. Reading several at once saves thread
/// switches, each of which costs as much as reading a chunk.
const CHUNKS_PER_PERMIT: u32 = 4;

/// A read that continues in its own task.
struct ReadTask {
    plan: ReadPlan,
    call: PendingCall,
    /// The connection's permits for reads that hold a chunk in memory.
    reads: Arc<Semaphore>,
    metrics: Arc<ServiceMetrics>,
    /// The bandwidth limit of a replication read. Client reads have none.
    limiter: Option<Arc<BandwidthLimiter>>,
}

impl DataService {
    /// Serves a read, or starts a task that does.
    pub(super) fn read_block(&self, connection: &Connection, read: &ReadBlock, mut call: PendingCall) {
        if read.decode {
            return self.read_degraded(read.clone(), call);
        }
        let check = || {
            let block = block_id(read.block)?;
            self.authorizer.check(read.token.as_ref(), Operations::READ, block, read.epoch)?;
            let ReadBlock { epoch, block_length, offset, length, shard, .. } = *read;
            let range = Read { block, epoch, block_length, offset, length, shard };
            Ok((range, self.store.read_cached(range)?))
        };
        let cache_choice = if read.background { Some(false) } else { read.keeps_cached.then_some(true) };
        let prepare = move |mut plan: ReadPlan| {
            cache_choice.into_iter().for_each(|is_cached| plan.set_cached(is_cached));
            plan
        };
        let new_task = || {
            let reads = connection.reads.clone();
            let metrics = self.metrics.clone();
            let limiter = read.background.then(|| self.limiter.clone());
            move |plan: ReadPlan, call: PendingCall| ReadTask { plan, call, reads, metrics, limiter }
        };
        let mut plan = match check() {
            Ok((_, Some(plan))) => prepare(plan),
            Ok((range, None)) => {
                let lookup = self.store.clone().read_uncached(range);
                let task = new_task();
                self.tasks.spawn(async move {
                    match lookup.await {
                        Ok(plan) => task(prepare(plan), call).run().await,
                        Err(error) => call.fail(error),
                    }
                });
                return;
            }
            Err(error) => return call.fail(error),
        };
        if !read.background && call.reply.has_capacity() {
            let cached = plan.next_cached(call.reply.shared_buffer());
            if let Ok(Some(chunk)) = &cached {
                self.metrics.client_load.record_bytes(Direction::Outbound, chunk.data.len());
            }
            match cached {
                Ok(Some(chunk)) if chunk.last => return finish(chunk, call, &self.metrics),
                Ok(Some(chunk)) => send(chunk, &mut call, &self.metrics),
                Ok(None) => {}
                Err(error) => return call.fail(error),
            }
        }
        // The task ends after the last chunk, or when the connection closes, which also ends its wait for queue space.
        self.tasks.spawn(new_task()(plan, call).run());
    }

    /// Serves a degraded read: reconstructs a packed block that is stored on another datanode.
    fn read_degraded(&self, read: ReadBlock, call: PendingCall) {
        let check = || {
            let block = block_id(read.block)?;
            self.authorizer.check(read.token.as_ref(), Operations::READ, block, read.epoch)?;
            Ok(block)
        };
        let block = match check() {
            Ok(block) => block,
            Err(error) => return call.fail(error),
        };
        let degraded_reader = self.degraded_reader.clone();
        let metrics = self.metrics.clone();
        self.tasks.spawn(async move {
            match degraded_reader.read(block, &read).await {
                Ok((offset, data)) => {
                    finish(ReadChunk { offset, crcs: windows(&data), data: data.into(), last: true }, call, &metrics)
                }
                Err(error) => call.fail(error),
            }
        });
    }
}

impl ReadTask {
    async fn run(mut self) {
        loop {
            let client_is_ready = async {
                let permit = self.reads.clone().acquire_owned().await.expect("the semaphore is never closed");
                self.call.reply.wait_for_capacity().await;
                permit
            };
            // A client that has stopped reading must not keep a failed volume from closing and returning.
            let ready = tokio::select! {
                biased;
                permit = client_is_ready => Ok(permit),
                error = self.plan.wait_for_failure() => Err(error),
            };
            let permit = match ready {
                Ok(permit) => permit,
                Err(error) => return self.call.fail(error),
            };
            if self.call.reply.is_closed() {
                return;
            }
            let chunk = match self.plan.next_cached(self.call.reply.shared_buffer()) {
                Ok(Some(chunk)) => Ok(chunk),
                Ok(None) => match self.read_from_disk().await {
                    Ok((task, chunk)) => {
                        self = task;
                        chunk
                    }
                    // The blocking task failed and dropped the responder, which sends an error to the client by itself.
                    Err(_) => return,
                },
                Err(error) => Err(error),
            };
            let length = chunk.as_ref().map_or(0, |chunk| chunk.data.len());
            match &self.limiter {
                Some(limiter) => {
                    limiter.acquire(length).await;
                    limiter.record_transferred(length);
                }
                None => self.metrics.client_load.record_bytes(Direction::Outbound, length),
            }
            match chunk {
                Ok(chunk) if chunk.last => return finish(chunk, self.call, &self.metrics),
                Ok(chunk) => send(chunk, &mut self.call, &self.metrics),
                Err(error) => return self.call.fail(error),
            }
            drop(permit);
        }
    }

    /// Reads chunks on a blocking thread. Sends all but the last one from that thread, and returns the last one.
    async fn read_from_disk(mut self) -> Result<(Self, Result<ReadChunk>), tokio::task::JoinError> {
        self.metrics.uncached_reads.increment(1);
        let mut started = Instant::now();
        let _permit = match self.plan.acquire_disk_permit().await {
            Ok(permit) => permit,
            Err(error) => return Ok((self, Err(error))),
        };
        tokio::task::spawn_blocking(move || {
            let mut remaining = CHUNKS_PER_PERMIT;
            loop {
                let chunk = self.plan.next_blocking(self.call.reply.shared_buffer());
                if self.limiter.is_some() {
                    return (self, chunk);
                }
                let now = Instant::now();
                self.metrics.client_load.latency.record_wait(WaitKind::Read, std::mem::replace(&mut started, now), now);
                remaining -= 1;
                let can_continue = remaining > 0 && self.call.reply.has_capacity() && !self.call.reply.is_closed();
                match chunk {
                    Ok(chunk) if can_continue && !chunk.last => {
                        self.metrics.client_load.record_bytes(Direction::Outbound, chunk.data.len());
                        send(chunk, &mut self.call, &self.metrics);
                    }
                    chunk => return (self, chunk),
                }
            }
        })
        .await
    }
}

fn send(chunk: ReadChunk, call: &mut PendingCall, metrics: &ServiceMetrics) {
    metrics.sent_bytes.increment(chunk.data.len() as u64);
    traffic::DATANODE.sent(chunk.data.len());
    let data = ReadData { offset: chunk.offset, crcs: chunk.crcs, last: false };
    call.reply.send(&respond(response::Op::ReadData(data)), chunk.data);
}

fn finish(chunk: ReadChunk, call: PendingCall, metrics: &ServiceMetrics) {
    metrics.sent_bytes.increment(chunk.data.len() as u64);
    traffic::DATANODE.sent(chunk.data.len());
    let data = ReadData { offset: chunk.offset, crcs: chunk.crcs, last: true };
    call.finish(&respond(response::Op::ReadData(data)), chunk.data);
}
