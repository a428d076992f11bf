//! The `WRITE_BLOCK` operation, which appends packets to a file. `pending_acks.rs` decides when to acknowledge them. If
//! the gateway dies, the client continues at the standby gateway (`standby.rs`).

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use ozone_client::FileWriter;
use ozone_client::flow::Flow;
use ozone_client::memory::Memory;
use ozone_client::write::kept_as;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use prost::Message;
use tokio::io::AsyncBufReadExt;
use tokio::time::timeout;

use super::due::Due;
use super::standby::{HELD_MAX, Standby};
use super::{ERROR, ERROR_CHECKSUM, Next, SILENCE, SUCCESS, Wire, packet};
use crate::hadoop::{BlockOpResponse, OpWriteBlock, PipelineAck};
use crate::state::{Gateway, OpenFile, STREAM};
use crate::ticket::Ticket;

/// Values of `stage`: a new block, recovery of a pipeline that failed mid-block, and recovery of one that lost only the
/// last acknowledgement.
const NEW_BLOCK: u32 = 6;
const STREAMING_RECOVERY: u32 = 3;
const CLOSE_RECOVERY: u32 = 5;
/// Sequence number of heartbeat packets.
const HEARTBEAT: i64 = -1;
/// Sequence number in the acknowledgement of a packet whose own number could not be decoded.
const UNKNOWN: i64 = -2;
/// Maximum number of unsynced bytes that a block may buffer without a memory reservation.
const LITTLE: u64 = 256 << 10;
/// Time that a write waits to be admitted as a transfer. If it is not admitted, it continues with small buffers.
const PATIENCE: Duration = Duration::from_secs(2);

/// An HDFS block that is being written.
struct Block {
    writer: FileWriter,
    /// Size in bytes at which the block is full.
    size: u64,
    /// Number of bytes received.
    received: u64,
    /// Number of bytes received since the last sync.
    unsynced: u64,
    /// The transfer memory. It is reserved once the client streams data, and released when the client flushes, because
    /// a log that is synced after each record needs little memory.
    flow: Option<Flow>,
    standby: Option<Standby>,
}

/// Admits a write as a transfer. Returns `None` if too many transfers are open.
async fn open_flow(memory: &Memory) -> Option<Flow> {
    timeout(PATIENCE, memory.flow(STREAM)).await.ok()?.ok()
}

/// Opens or recovers the block of a request. Returns `None` if the client will send no packets.
async fn open(gateway: &Gateway, request: &OpWriteBlock) -> Result<Option<Block>, Error> {
    let header = &request.header.base_header;
    let ticket = gateway.ticket_to_write(header)?;
    match request.stage {
        NEW_BLOCK if !ticket.is_recovery() => {
            let kept = Replication::from_number(ticket.kept).ok().filter(|_| ticket.kept != 0);
            let file = OpenFile { length: ticket.start, block_size: ticket.block_size, kept };
            let block = Block::at_end_of(file, gateway, &ticket).await?;
            let standby = (!ticket.standby.is_empty()).then(|| Standby::new(ticket.standby, header.clone()));
            Ok(Some(Block { standby, ..block }))
        }
        NEW_BLOCK | STREAMING_RECOVERY => recover(gateway, &ticket, request).await.map(Some),
        CLOSE_RECOVERY => match recover(gateway, &ticket, request).await {
            // The block's last packet already closed the file. `complete` verifies that the file has all the data.
            Err(error) if error.code == ErrorCode::LeaseEnded => Ok(None),
            recovered => recovered.map(|_| None),
        },
        stage => {
            let text =
                format!("unsupported block construction stage {stage}; expected 6 (create), or 3 or 5 (recovery)");
            Err(Error::new(ErrorCode::NotSupported, text))
        }
    }
}

/// Performs pipeline recovery: resumes a block that another gateway started to write.
async fn recover(gateway: &Gateway, ticket: &Ticket, request: &OpWriteBlock) -> Result<Block, Error> {
    // ORDER: fence the other gateway first, in case it is still alive. Any data that it released from the standby
    // before the fence is then in the file.
    let file = gateway.resume(ticket, &request.header.client_name, ticket.epoch()).await?;
    let mut block = Block::at_end_of(file, gateway, ticket).await?;
    for ((offset, bytes), _room) in gateway.holdings.take(ticket) {
        block.take(gateway, offset, bytes).await?;
    }
    block.sync().await?;
    let answered = request.min_bytes_rcvd;
    if block.received < answered {
        let text = format!(
            "pipeline recovery failed: {answered} bytes were acknowledged, but only {} survived",
            block.received
        );
        return Err(Error::new(ErrorCode::OutOfOrder, text));
    }
    metrics::counter!("ozone_fs_pipeline_recoveries_total").increment(1);
    Ok(block)
}

/// Handles `WRITE_BLOCK`: receives a block from the client.
pub(super) async fn write_block(wire: &mut Wire, gateway: &Gateway, request: OpWriteBlock) -> io::Result<Next> {
    let block = match open(gateway, &request).await {
        Ok(block) => block,
        Err(error) => {
            wire.refuse(&error).await?;
            return Ok(Next::Ends);
        }
    };
    let answer = BlockOpResponse { status: SUCCESS, first_bad_link: Some(String::new()), ..BlockOpResponse::default() };
    wire.respond(&answer).await?;
    let Some(mut block) = block else { return Ok(Next::Ends) };
    let lease = block.writer.lease();
    let mut due = Due::of(&request.header.client_name);
    let outcome = match take_packets(wire, gateway, &request, &mut block, &mut due).await {
        Ok(goes_on) => block.end(gateway, goes_on).await.map_err(io::Error::other),
        Err(error) => {
            // Some of the received data may be acknowledged, and lease or pipeline recovery relies on that data.
            // ORDER: sync before the client learns of the failure and continues at another gateway.
            if let Err(error) = block.sync().await {
                tracing::warn!(%error, "failed to sync the data of an interrupted block write");
            }
            Err(error)
        }
    };
    if let Err(error) = &outcome {
        tracing::warn!(%error, "failed to write a block for an HDFS client");
        // ORDER: record the lost lease before the client learns of the failure. An acknowledgement cannot carry a
        // reason, so the client gets the reason from its next NameNode call.
        if code_of(error) == Some(ErrorCode::LeaseEnded) {
            gateway.lost.put(lease, ());
        }
    }
    let (seqnos, status) = last_answers(due.take(), &outcome);
    wire.acknowledge(seqnos, status).await?;
    Ok(Next::Ends)
}

/// Returns the sequence numbers and the status to acknowledge when a block write ends with `outcome`.
fn last_answers(due: Vec<i64>, outcome: &io::Result<()>) -> (Vec<i64>, u32) {
    match outcome {
        Ok(()) => (due, SUCCESS),
        Err(error) if code_of(error) == Some(ErrorCode::ChecksumMismatch) => (due, ERROR_CHECKSUM),
        Err(error) if error.kind() == io::ErrorKind::InvalidData && due.is_empty() => (vec![UNKNOWN], ERROR),
        Err(_) => (due, ERROR),
    }
}

/// Returns the code of the O3 error that `error` wraps, or `None` for a connection error.
fn code_of(error: &io::Error) -> Option<ErrorCode> {
    error.get_ref()?.downcast_ref::<Error>().map(|error| error.code)
}

/// Receives packets up to the last one of the block, whose acknowledgement is left pending. Returns whether the client
/// will continue the file in another block.
async fn take_packets(
    wire: &mut Wire,
    gateway: &Gateway,
    request: &OpWriteBlock,
    block: &mut Block,
    due: &mut Due,
) -> io::Result<bool> {
    loop {
        let next = timeout(SILENCE.max(wire.stall), packet::read(&mut wire.read, &gateway.memory, wire.stall));
        let packet = block.wait(next).await???;
        let header = packet.header;
        if header.seqno == HEARTBEAT {
            wire.acknowledge([HEARTBEAT], SUCCESS).await?;
        } else {
            let settled = due.settled();
            if !settled.is_empty() {
                block.hand_to_standby().await;
                wire.acknowledge(settled, SUCCESS).await?;
            }
            due.add(header.seqno, packet.data.len(), request.requested_checksum.bytes_per_checksum as usize);
            packet.verify(&request.requested_checksum)?;
            block.take(gateway, packet.offset(), packet.data).await.map_err(io::Error::other)?;
            if header.last_packet_in_block {
                return Ok(header.sync_block());
            }
        }
        let Some(patience) = due.patience() else { continue };
        let is_full = block.received >= block.size;
        if header.sync_block() || is_full || due.are_many() || block.wait(wire.is_silent_for(patience)).await? {
            block.sync().await.map_err(io::Error::other)?;
            // A slow transfer keeps its flow, because the flow records that the transfer is slow.
            block.flow.take_if(|flow| !flow.is_narrow());
            wire.acknowledge(due.take(), SUCCESS).await?;
        }
    }
}

impl Block {
    /// Opens the block that `claims` identifies for appending. The file may already contain a part of the block.
    async fn at_end_of(file: OpenFile, gateway: &Gateway, ticket: &Ticket) -> Result<Self, Error> {
        let received = file.length.checked_sub(ticket.start).ok_or_else(|| {
            Error::invalid(format!("block offset {} is beyond the file's length of {}", ticket.start, file.length))
        })?;
        let ctx = gateway.context(&ticket.user);
        let bucket = kept_as(gateway.fs.bucket(&ctx, &ticket.address()).await?, file.kept);
        let mut writer = gateway.fs.client().leased_writer(&ctx, bucket, ticket.lease, file.length);
        writer.set_epoch(ticket.epoch());
        Ok(Self { writer, size: file.block_size, received, unsynced: 0, flow: None, standby: None })
    }

    /// Appends the data at `offset`, skipping bytes that the block already has. After a flush, a client resends its
    /// last partial checksum chunk. After pipeline recovery, it resends all unacknowledged packets.
    async fn take(&mut self, gateway: &Gateway, offset: u64, bytes: Bytes) -> Result<(), Error> {
        let known = self.received.checked_sub(offset).ok_or_else(|| {
            Error::new(
                ErrorCode::OutOfOrder,
                format!("packet offset {offset} is beyond block length {}", self.received),
            )
        })?;
        let new = bytes.slice(bytes.len().min(usize::try_from(known).unwrap_or(usize::MAX))..);
        if new.is_empty() {
            return Ok(());
        }
        // Copy the payload, so that a few new bytes do not keep a large packet in memory without a reservation.
        let new = if 2 * new.len() < bytes.len() { Bytes::copy_from_slice(&new) } else { new };
        if let Some(standby) = &mut self.standby {
            standby.add(self.received, new.clone());
        }
        self.received += new.len() as u64;
        self.unsynced += new.len() as u64;
        if let Some(flow) = &mut self.flow {
            flow.received(new.len());
        }
        self.writer.write(new).await?;
        if self.flow.is_none() && self.unsynced > LITTLE {
            // ORDER: wait for datanodes before reserving memory, so that a waiting write holds none.
            self.writer.await_placement().await?;
            self.flow = open_flow(&gateway.memory).await;
        }
        let most = match (&self.flow, &self.standby) {
            (None, _) => LITTLE,
            // Slow streams must not fill the standby's memory. Each sync adds a block, so long files sync less often.
            (Some(flow), Some(_)) if flow.is_narrow() => (self.writer.length() >> 10).clamp(LITTLE, HELD_MAX),
            (Some(_), Some(_)) => HELD_MAX,
            (Some(_), None) => u64::MAX,
        };
        if self.unsynced > most { self.sync().await } else { Ok(()) }
    }

    /// Waits for the client, and keeps the writer within the flow's window meanwhile.
    async fn wait<T>(&mut self, next: impl Future<Output = T>) -> io::Result<T> {
        match &mut self.flow {
            Some(flow) => flow.receive_for(&mut self.writer, next).await.map_err(io::Error::other),
            None => Ok(next.await),
        }
    }

    /// Replicates unsynced data to the standby before the data is acknowledged. If the standby fails, the write
    /// continues without it, as an HDFS pipeline does.
    async fn hand_to_standby(&mut self) {
        if let Some(standby) = &mut self.standby
            && let Err(error) = standby.hold().await
        {
            tracing::warn!(%error, "standby gateway failed; continuing the block write without it");
            metrics::counter!("ozone_fs_standbys_lost_total").increment(1);
            self.standby = None;
        }
    }

    async fn sync(&mut self) -> Result<(), Error> {
        self.writer.sync().await?;
        self.unsynced = 0;
        if let Some(standby) = &mut self.standby {
            standby.release().await;
        }
        Ok(())
    }

    /// Makes the block durable after its last packet. A partial block is the file's last unless `file_continues` is
    /// set, so the same commit also closes the file.
    async fn end(mut self, gateway: &Gateway, goes_on: bool) -> Result<(), Error> {
        let lease = self.writer.lease();
        // Only the gateway that opened the file closes it here. That gateway receives `complete`, and would not know
        // that another gateway had closed the file.
        if goes_on || self.received >= self.size || gateway.open.get(&lease).is_none() {
            return self.sync().await;
        }
        self.writer.close().await?;
        gateway.closed.put(lease, ());
        if let Some(standby) = &mut self.standby {
            standby.release().await;
        }
        Ok(())
    }
}

impl Wire {
    /// Acknowledges packets, all with the same status.
    async fn acknowledge(&mut self, seqnos: impl IntoIterator<Item = i64>, status: u32) -> io::Result<()> {
        let answer = |seqno| PipelineAck { seqno, reply: vec![status] }.encode_length_delimited_to_vec();
        let answers: Vec<u8> = seqnos.into_iter().flat_map(answer).collect();
        self.send(answers.as_slice()).await
    }

    /// Returns whether no data arrives within `duration`. A zero duration is handled without a timer, because a timer
    /// would wait until the next millisecond.
    async fn is_silent_for(&mut self, time: Duration) -> bool {
        match time {
            Duration::ZERO => self.read.fill_buf().now_or_never().is_none(),
            _ => timeout(time, self.read.fill_buf()).await.is_err(),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf;
    use ozone_common::config::ByteSize;

    use super::*;
    use crate::hadoop::PacketHeader;

    #[tokio::test]
    async fn a_block_goes_on_without_room_for_a_stream() {
        for wait in [Duration::from_millis(1), 2 * PATIENCE] {
            let memory = Memory::new(ByteSize::kib(64), wait, metrics::Counter::noop());
            let only = open_flow(&memory).await.unwrap();
            assert!(only.is_narrow() && open_flow(&memory).await.is_none());
            drop(only);
            assert!(open_flow(&memory).await.is_some());
        }
    }

    #[tokio::test]
    async fn a_bad_packet_is_answered_with_what_is_wrong() {
        let memory = Memory::new(ByteSize::mib(1), PATIENCE, metrics::Counter::noop());
        let mut garbled = packet::of_summed(PacketHeader::default(), Bytes::from_static(b"data"), &[0]);
        let garbled = garbled.copy_to_bytes(garbled.remaining());
        let junk = Bytes::from_static(&[0, 0, 0, 4, 0, 2, 0xff, 0xff]);
        for (bytes, due, seqno, status) in [(garbled, vec![0], 0, ERROR_CHECKSUM), (junk, vec![], UNKNOWN, ERROR)] {
            let read = packet::read(&mut &bytes[..], &memory, PATIENCE).await;
            let outcome = read.and_then(|read| read.verify(&packet::CHECKSUM));
            assert_eq!(last_answers(due, &outcome), (vec![seqno], status));
        }
    }
}
