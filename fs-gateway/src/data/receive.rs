//! Receives the packets of a block, and acknowledges them when `pending_acks.rs` allows it.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use ozone_common::Error;
use ozone_common::telemetry::traffic;
use tokio::io::AsyncBufReadExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::open_block::OpenBlock;
use super::packet::{self, HEARTBEAT_SEQNO, Packet};
use super::pending_acks::{ClientKind, PendingAcks};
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
    pub pending: &'a mut PendingAcks,
    pub requests: &'a mut mpsc::Receiver<SyncRequest>,
    pub kept_alive_at: Instant,
}

/// Runs `work`, and keeps the client from timing out meanwhile.
pub(super) async fn keep_alive<T>(
    connection: &mut Connection,
    client: ClientKind,
    work: impl Future<Output = Result<T, Error>>,
) -> io::Result<T> {
    let mut work = pin!(work);
    loop {
        match timeout(KEEP_ALIVE_INTERVAL, &mut work).await {
            Ok(outcome) => return outcome.map_err(io::Error::other),
            // If the connection has failed, the work must still finish, because the client relies on its data.
            Err(_) if client == ClientKind::Hadoop => drop(connection.acknowledge([HEARTBEAT_SEQNO], SUCCESS).await),
            Err(_) => {}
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
async fn serve(request: SyncRequest, block: &mut OpenBlock<'_>, pending: &mut PendingAcks) -> io::Result<()> {
    if request.is_flush {
        pending.record_flush();
    }
    if pending.acknowledged() > block.synced() {
        Box::pin(block.sync()).await.map_err(io::Error::other)?;
    }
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
        keep_alive(self.connection, self.pending.client(), self.block.append_inherited()).await?;
        loop {
            match self.wait().await? {
                Event::Packet => {
                    if let Some(file_continues) = self.receive().await? {
                        return Ok(file_continues);
                    }
                }
                Event::Request(request) => serve(request, self.block, self.pending).await?,
                Event::Timeout if self.pending.sync_delay().is_some() => self.sync().await?,
                Event::Timeout => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "the client has stopped sending"));
                }
            }
        }
    }

    /// Waits for the next packet, and acknowledges earlier ones meanwhile. A timeout means that a sync is due, or that
    /// the client is gone if no acknowledgement is pending.
    async fn wait(&mut self) -> io::Result<Event> {
        loop {
            let stored = match self.pending.allows_early_acks() {
                true => keep_alive(self.connection, self.pending.client(), self.block.recoverable()).await?,
                false => None,
            };
            if let Some((length, is_growing)) = stored {
                let seqnos = self.pending.take_acks_up_to(length);
                self.acknowledge_early(seqnos).await?;
                if is_growing {
                    // The client may be waiting for its window, so its silence means nothing yet.
                    match next_event(self.connection, self.requests, self.block.writer.await_replicas()).await {
                        Event::Timeout => self.keep_client_waiting().await?,
                        event => return Ok(event),
                    }
                    continue;
                }
            }
            let stall_delay = if stored.is_some() { self.pending.push_delay() } else { self.pending.stall_delay() };
            let idle_timeout = WRITER_IDLE_TIMEOUT.max(self.connection.stall_timeout);
            let delay = stall_delay.or(self.pending.sync_delay()).unwrap_or(idle_timeout);
            match self.block.wait(next_event(self.connection, self.requests, pause(delay))).await? {
                Event::Timeout if stall_delay.is_some() && stored.is_some() => {
                    self.pending.record_push();
                    keep_alive(self.connection, self.pending.client(), self.block.push()).await?;
                }
                Event::Timeout if stall_delay.is_some() => {
                    let seqnos = self.pending.take_stalled_acks();
                    self.acknowledge_early(seqnos).await?;
                }
                event => return Ok(event),
            }
        }
    }

    /// Sends a sign of life if one is due.
    async fn keep_client_waiting(&mut self) -> io::Result<()> {
        if self.pending.client() == ClientKind::Hadoop && self.kept_alive_at.elapsed() >= KEEP_ALIVE_INTERVAL {
            self.kept_alive_at = Instant::now();
            self.connection.acknowledge([HEARTBEAT_SEQNO], SUCCESS).await?;
        }
        Ok(())
    }

    /// Reads a packet. Requests are served meanwhile, because the client may pause in the middle of it.
    async fn read_packet(&mut self) -> io::Result<Packet> {
        let Self { connection, gateway, block, pending, requests, .. } = self;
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
                Err(request) => serve(request, block, pending).await?,
            }
        }
    }

    /// Receives one packet. After the block's last one, returns whether the file continues.
    async fn receive(&mut self) -> io::Result<Option<bool>> {
        let packet = self.read_packet().await?;
        let (header, checksum) = (packet.header, &self.request.requested_checksum);
        if header.seqno == HEARTBEAT_SEQNO {
            return self.connection.acknowledge([HEARTBEAT_SEQNO], SUCCESS).await.map(|()| None);
        }
        self.pending.record_arrival();
        if !self.block.is_backed_by_datanodes() {
            let seqnos = self.pending.take_early_acks();
            self.acknowledge_early(seqnos).await?;
        }
        let range = packet.offset()..packet.offset().saturating_add(packet.data.len() as u64);
        self.pending.add(header.seqno, range, checksum.bytes_per_checksum as usize, Instant::now());
        packet.verify(checksum)?;
        if self.pending.has_waited_for_sync() {
            // The client's window may be smaller than a stripe.
            self.block.stop_waiting_for_stripes().await.map_err(io::Error::other)?;
        }
        traffic::FS.received(packet.data.len());
        if let Some(pause) = self.block.throttle.charge(packet.data.len()) {
            self.block.wait(sleep(pause)).await?;
        }
        keep_alive(self.connection, self.pending.client(), self.block.append(packet.offset(), packet.data)).await?;
        if header.last_packet_in_block {
            return Ok(Some(header.sync_block()));
        }
        if header.sync_block() || self.block.received >= self.block.size || self.pending.is_sync_due(Instant::now()) {
            self.sync().await?;
        }
        Ok(None)
    }

    /// Acknowledges packets that are not durable yet.
    async fn acknowledge_early(&mut self, seqnos: Vec<i64>) -> io::Result<()> {
        if seqnos.is_empty() {
            return Ok(());
        }
        if self.pending.client().recovers_pipeline() {
            self.block.record_gateway().await.map_err(io::Error::other)?;
        }
        self.block.copy_to_standby().await;
        self.connection.acknowledge(seqnos, SUCCESS).await
    }

    /// Makes all received data durable, and acknowledges it.
    async fn sync(&mut self) -> io::Result<()> {
        keep_alive(self.connection, self.pending.client(), self.block.flush()).await?;
        if self.pending.may_hide_flush() {
            // ORDER: the client reports its flush after the acknowledgement, and that report must find this gateway.
            self.block.record_gateway().await.map_err(io::Error::other)?;
        }
        // A slow transfer keeps its flow, because the flow records that the transfer is slow.
        self.block.flow.take_if(|flow| !flow.is_narrow());
        let silent_until = self.connection.read.fill_buf().now_or_never().is_none().then(Instant::now);
        self.connection.acknowledge(self.pending.take(silent_until), SUCCESS).await
    }
}
