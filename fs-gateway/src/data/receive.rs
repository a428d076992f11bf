//! Feeds the packets of a block to its state machine (`block_write.rs`), and performs the machine's steps for the client.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use ozone_common::Error;
use ozone_common::telemetry::traffic;
use tokio::io::AsyncBufReadExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::block_write::{Arrival, Step, Timer};
use super::open_block::OpenBlock;
use super::packet::{self, HEARTBEAT_SEQNO, Packet};
use super::pending_acks::ClientKind;
use super::{Connection, SUCCESS, WRITER_IDLE_TIMEOUT};
use crate::hadoop::OpWriteBlock;
use crate::state::Gateway;
use crate::state::streams::SyncRequest;

/// How often Hadoop's client gets a sign of life while the datanodes keep it waiting. It gives up after 65 s.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// What ends the wait for a packet.
enum Event {
    Packet,
    Request(SyncRequest),
    Timeout,
}

/// The state of a block write between its packets.
pub(super) struct Receiver<'a, 'b> {
    pub connection: &'a mut Connection,
    pub gateway: &'a Gateway,
    pub request: &'a OpWriteBlock,
    pub block: &'a mut OpenBlock<'b>,
    pub requests: &'a mut mpsc::Receiver<SyncRequest>,
    /// The time of the last acknowledgement.
    pub kept_alive_at: Instant,
}

/// Runs `work`, and keeps the client from timing out meanwhile. `kept_alive_at` is the time of the last acknowledgement.
pub(super) async fn keep_alive<T>(
    connection: &mut Connection,
    client: ClientKind,
    kept_alive_at: &mut Instant,
    work: impl Future<Output = Result<T, Error>>,
) -> io::Result<T> {
    let mut work = pin!(work);
    loop {
        if let Ok(outcome) = timeout_at(*kept_alive_at + KEEP_ALIVE_INTERVAL, &mut work).await {
            return outcome.map_err(io::Error::other);
        }
        *kept_alive_at = Instant::now();
        if client == ClientKind::Hadoop {
            // If the connection has failed, the work must still finish, because the client relies on its data.
            drop(connection.acknowledge([HEARTBEAT_SEQNO], SUCCESS).await);
        }
    }
}

/// Waits until `timer` ends, unless a packet or a request comes first. cancel-safe.
async fn next_event(
    connection: &mut Connection,
    requests: &mut mpsc::Receiver<SyncRequest>,
    timer: impl Future,
) -> Event {
    tokio::select! {
        biased;
        Some(request) = requests.recv() => Event::Request(request),
        // Reading the packet reports an error or the end of the stream.
        _ = connection.read.fill_buf() => Event::Packet,
        _ = timer => Event::Timeout,
    }
}

/// Makes the acknowledged data durable for a reader or a flush.
async fn serve(request: SyncRequest, block: &mut OpenBlock<'_>) -> Result<(), Error> {
    block.machine.request_sync(request.is_flush);
    block.perform_queued().await?;
    // The requester may have stopped waiting.
    request.done.send(()).ok();
    Ok(())
}

/// Like `sleep`, but a zero duration needs no timer, which would wait until the next millisecond.
async fn pause(duration: Duration) {
    if !duration.is_zero() {
        sleep(duration).await;
    }
}

impl Receiver<'_, '_> {
    /// Receives packets up to the last one of the block, whose acknowledgement is left pending. Returns whether the
    /// client will continue the file in another block.
    pub async fn run(&mut self) -> io::Result<bool> {
        let client = self.block.machine.client();
        keep_alive(self.connection, client, &mut self.kept_alive_at, self.block.append_inherited()).await?;
        let mut file_continues = false;
        loop {
            let buffers = self.block.buffers();
            match self.block.machine.next(buffers, Instant::now()) {
                Step::Store(step) => {
                    keep_alive(self.connection, client, &mut self.kept_alive_at, self.block.perform(step)).await?
                }
                Step::Acknowledge(seqnos) => self.acknowledge(seqnos).await?,
                Step::Flush => {
                    keep_alive(self.connection, client, &mut self.kept_alive_at, self.block.flush()).await?;
                    let silent_until = self.connection.read.fill_buf().now_or_never().is_none().then(Instant::now);
                    let seqnos = self.block.machine.take_pending(silent_until);
                    self.acknowledge(seqnos).await?;
                }
                Step::Wait(timer) => match self.wait(timer).await? {
                    Event::Packet => file_continues = self.receive().await?,
                    Event::Request(request) => {
                        keep_alive(self.connection, client, &mut self.kept_alive_at, serve(request, self.block)).await?
                    }
                    Event::Timeout => self.block.machine.time_out(timer),
                },
                Step::Finish => return Ok(file_continues),
            }
        }
    }

    async fn acknowledge(&mut self, seqnos: Vec<i64>) -> io::Result<()> {
        self.kept_alive_at = Instant::now();
        self.connection.acknowledge(seqnos, SUCCESS).await
    }

    /// Performs [`Step::Wait`]. Fails if the client is gone.
    async fn wait(&mut self, timer: Timer) -> io::Result<Event> {
        let delay = match timer {
            Timer::Push(delay) | Timer::Stall(delay) | Timer::Flush(delay) => delay,
            Timer::None => WRITER_IDLE_TIMEOUT.max(self.connection.stall_timeout),
            Timer::Replicas => {
                let event = next_event(self.connection, self.requests, self.block.writer.await_replicas()).await;
                if matches!(event, Event::Timeout) {
                    self.keep_client_waiting().await?;
                }
                return Ok(event);
            }
        };
        match self.block.wait(next_event(self.connection, self.requests, pause(delay))).await? {
            Event::Timeout if timer == Timer::None => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the client has stopped sending"))
            }
            event => {
                if timer == Timer::None {
                    // The client has not been waiting.
                    self.kept_alive_at = Instant::now();
                }
                Ok(event)
            }
        }
    }

    /// Sends a sign of life if one is due.
    async fn keep_client_waiting(&mut self) -> io::Result<()> {
        if self.block.machine.client() == ClientKind::Hadoop && self.kept_alive_at.elapsed() >= KEEP_ALIVE_INTERVAL {
            self.acknowledge(vec![HEARTBEAT_SEQNO]).await?;
        }
        Ok(())
    }

    /// Reads a packet. Requests are served meanwhile, because the client may pause in the middle of it.
    async fn read_packet(&mut self) -> io::Result<Packet> {
        let Self { connection, gateway, block, requests, .. } = self;
        let idle_timeout = WRITER_IDLE_TIMEOUT.max(connection.stall_timeout);
        let read = packet::read(&mut connection.read, &gateway.memory, connection.stall_timeout);
        let mut read = pin!(timeout(idle_timeout, read));
        loop {
            let next = async {
                tokio::select! {
                    biased;
                    packet = &mut read => Ok(packet),
                    Some(request) = requests.recv() => Err(request),
                }
            };
            match block.wait(next).await? {
                Ok(packet) => return packet?,
                Err(request) => serve(request, block).await.map_err(io::Error::other)?,
            }
        }
    }

    /// Gives the next packet to the machine. Returns the packet's sync flag, which in a block's last packet means that
    /// the file continues.
    async fn receive(&mut self) -> io::Result<bool> {
        let packet = self.read_packet().await?;
        let header = packet.header;
        let checksum = &self.request.requested_checksum;
        if header.seqno == HEARTBEAT_SEQNO {
            return self.acknowledge(vec![HEARTBEAT_SEQNO]).await.map(|()| false);
        }
        packet.verify(checksum).inspect_err(|_| self.block.machine.reject(header.seqno))?;
        let arrival = Arrival {
            seqno: header.seqno,
            range: packet.offset()..packet.offset().saturating_add(packet.data.len() as u64),
            bytes_per_checksum: checksum.bytes_per_checksum as usize,
            wants_sync: header.sync_block(),
            is_last: header.last_packet_in_block,
        };
        self.block.machine.receive(arrival, Instant::now()).map_err(io::Error::other)?;
        traffic::FS.received(packet.data.len());
        if let Some(pause) = self.block.throttle.charge(packet.data.len()) {
            self.block.wait(sleep(pause)).await?;
        }
        self.block.set_latest(packet.offset(), packet.data);
        Ok(header.sync_block())
    }
}
