//! Serves reads: immediately if the bytes are in the page cache, and otherwise on a blocking thread.
//!
//! ```text
//!  handle ── first chunk cached? ──▶ sent immediately, without a thread switch
//!    └── more chunks, not cached, or the send queue is full ──▶ a task: wait for queue space ─▶ read ─▶ send ─▶ …
//! ```
//!
//! If the client has provided shared memory, chunks are read into it and only their locations are sent.
//!
//! LIMIT: besides its send queue, a connection holds at most
//! [`READS_PER_CONNECTION`](super::data::READS_PER_CONNECTION) chunks of 1 MiB.

use std::sync::Arc;

use ozone_common::Result;
use ozone_common::checksum::windows;
use ozone_common::token::Operations;
use ozone_proto::convert::block_id;
use ozone_proto::datanode::v1::{ReadBlock, ReadData, response};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::data::{Answer, Connection, DataService, respond};
use crate::metrics::ServiceMetrics;
use crate::store::{Piece, Read, ReadPlan};
use crate::throttle::{BandwidthLimiter, Kind};

/// LIMIT: maximum number of chunks that a client's read gets per disk permit. Reading several at once saves thread
/// switches, each of which costs as much as reading a chunk.
const PIECES_PER_TURN: u32 = 4;

/// A read that continues in its own task.
struct Rest {
    plan: ReadPlan,
    answer: Answer,
    /// The connection's permits for reads that hold a chunk in memory.
    reads: Arc<Semaphore>,
    metrics: Arc<ServiceMetrics>,
    /// The bandwidth limit of a replication read. Client reads have none.
    pace: Option<Arc<BandwidthLimiter>>,
}

impl DataService {
    /// Serves a read, or starts a task that does.
    pub(super) fn read_block(&self, connection: &Connection, read: &ReadBlock, mut answer: Answer) {
        if read.decode {
            return self.decode_block(read.clone(), answer);
        }
        let check = || {
            let block = block_id(read.block)?;
            self.access.check(read.token.as_ref(), Operations::READ, block, read.epoch)?;
            let ReadBlock { epoch, block_length, offset, length, shard, .. } = *read;
            self.store.read(Read { block, epoch, block_length, offset, length, shard })
        };
        let mut plan = match check() {
            Ok(plan) => plan,
            Err(error) => return answer.refuse(error),
        };
        if !read.background && answer.reply.has_room() {
            match plan.next_cached(answer.reply.lent()) {
                Ok(Some(piece)) if piece.last => return finish(piece, answer, &self.metrics),
                Ok(Some(piece)) => send(piece, &mut answer, &self.metrics),
                Ok(None) => {}
                Err(error) => return answer.refuse(error),
            }
        }
        let rest = Rest {
            plan,
            answer,
            reads: connection.reads.clone(),
            metrics: self.metrics.clone(),
            pace: read.background.then(|| self.pace.clone()),
        };
        // The task ends after the last chunk, or when the connection closes, which also ends its wait for queue space.
        self.tasks.spawn(rest.run());
    }

    /// Serves a degraded read: reconstructs a packed block that is stored on another datanode.
    fn decode_block(&self, read: ReadBlock, answer: Answer) {
        let check = || {
            let block = block_id(read.block)?;
            self.access.check(read.token.as_ref(), Operations::READ, block, read.epoch)?;
            Ok(block)
        };
        let block = match check() {
            Ok(block) => block,
            Err(error) => return answer.refuse(error),
        };
        let (decoder, metrics) = (self.decoder.clone(), self.metrics.clone());
        self.tasks.spawn(async move {
            match decoder.read(block, &read).await {
                Ok((offset, data)) => {
                    finish(Piece { offset, crcs: windows(&data), data: data.into(), last: true }, answer, &metrics)
                }
                Err(error) => answer.refuse(error),
            }
        });
    }
}

impl Rest {
    async fn run(mut self) {
        loop {
            let turn = self.reads.clone().acquire_owned().await.expect("the semaphore is never closed");
            self.answer.reply.room().await;
            if self.answer.reply.is_closed() {
                return;
            }
            let piece = match self.plan.next_cached(self.answer.reply.lent()) {
                Ok(Some(piece)) => Ok(piece),
                Ok(None) => match self.wait_for_disk().await {
                    Ok((rest, piece)) => {
                        self = rest;
                        piece
                    }
                    // The blocking task failed and dropped the responder, which sends an error to the client by itself.
                    Err(_) => return,
                },
                Err(error) => Err(error),
            };
            if let (Some(pace), Ok(piece)) = (&self.pace, &piece) {
                pace.acquire(piece.data.len()).await;
            }
            match piece {
                Ok(piece) if piece.last => return finish(piece, self.answer, &self.metrics),
                Ok(piece) => send(piece, &mut self.answer, &self.metrics),
                Err(error) => return self.answer.refuse(error),
            }
            drop(turn);
        }
    }

    /// Reads chunks on a blocking thread. Sends all but the last one from that thread, and returns the last one.
    async fn wait_for_disk(mut self) -> Result<(Self, Result<Piece>), tokio::task::JoinError> {
        self.metrics.uncached_reads.increment(1);
        let mut began = Instant::now();
        let _turn = match self.plan.turn().await {
            Ok(turn) => turn,
            Err(error) => return Ok((self, Err(error))),
        };
        tokio::task::spawn_blocking(move || {
            let mut left = PIECES_PER_TURN;
            loop {
                let piece = self.plan.next_piece(self.answer.reply.lent());
                if self.pace.is_some() {
                    return (self, piece);
                }
                let now = Instant::now();
                self.metrics.foreground.waited(Kind::Read, std::mem::replace(&mut began, now), now);
                left -= 1;
                let goes_on = left > 0 && self.answer.reply.has_room() && !self.answer.reply.is_closed();
                match piece {
                    Ok(piece) if goes_on && !piece.last => send(piece, &mut self.answer, &self.metrics),
                    piece => return (self, piece),
                }
            }
        })
        .await
    }
}

fn send(piece: Piece, answer: &mut Answer, metrics: &ServiceMetrics) {
    metrics.sent_bytes.increment(piece.data.len() as u64);
    let data = ReadData { offset: piece.offset, crcs: piece.crcs, last: false };
    answer.reply.send(&respond(response::Op::ReadData(data)), piece.data);
}

fn finish(piece: Piece, answer: Answer, metrics: &ServiceMetrics) {
    metrics.sent_bytes.increment(piece.data.len() as u64);
    let data = ReadData { offset: piece.offset, crcs: piece.crcs, last: true };
    answer.finish(&respond(response::Op::ReadData(data)), piece.data);
}
