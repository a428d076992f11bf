//! The `WRITE_BLOCK` operation, which appends packets to a file. `pending_acks.rs` decides when to acknowledge them. If
//! the gateway dies, the client continues at the standby gateway (`standby.rs`). `fan_out.rs` serves clients that send
//! their packets to the standby themselves.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use ozone_client::FileWriter;
use ozone_client::flow::Flow;
use ozone_client::memory::Memory;
use ozone_client::write::with_replication;
use ozone_common::replication::Replication;
use ozone_common::telemetry::{Span, traffic};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::rate_limit::Throttle;
use tokio::io::AsyncBufReadExt;
use tokio::time::{Instant, timeout};

use super::packet::{self, HEARTBEAT_SEQNO};
use super::pending_acks::{ClientKind, PendingAcks};
use super::standby::{Link, STANDBY_BYTES_MAX, Standby};
use super::{Connection, ConnectionAction, ERROR, ERROR_CHECKSUM, SUCCESS, WRITER_IDLE_TIMEOUT, fan_out};
use crate::block_token::BlockClaims;
use crate::hadoop::{BlockOpResponse, OpWriteBlock};
use crate::protection::Protection;
use crate::state::group_commit::{ActiveStep, ClientGroups, SMALL_FILE_MAX, Step};
use crate::state::{Gateway, OpenFile, STREAM_MEMORY};

/// Values of `stage`: a new block, recovery of a pipeline that failed mid-block, and recovery of one that lost only the
/// last acknowledgement.
const NEW_BLOCK: u32 = 6;
const STREAMING_RECOVERY: u32 = 3;
const CLOSE_RECOVERY: u32 = 5;
/// Sequence number in the acknowledgement of a packet whose own number could not be decoded.
const UNKNOWN_SEQNO: i64 = -2;
/// Maximum number of unsynced bytes that a block may buffer without a memory reservation.
const UNRESERVED_BYTES_MAX: u64 = 256 << 10;
/// Time that a write waits to be admitted as a transfer. If it is not admitted, it continues with small buffers.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);

/// An HDFS block that is being written.
struct OpenBlock {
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
    /// The bandwidth limits. They are not part of `flow`, because a client that flushes often has no flow.
    throttle: Throttle,
    groups: ClientGroups,
}

/// Admits a write as a transfer. Returns `None` if too many transfers are open.
async fn open_flow(memory: &Memory) -> Option<Flow> {
    timeout(ADMISSION_TIMEOUT, memory.flow(STREAM_MEMORY)).await.ok()?.ok()
}

/// Opens or recovers the block of a request. Returns `None` if the client will send no packets.
async fn open(
    gateway: &Gateway,
    claims: &BlockClaims,
    request: &OpWriteBlock,
    client: ClientKind,
    protection: Option<Protection>,
    span: &Span,
) -> Result<Option<OpenBlock>, Error> {
    let header = &request.header;
    match request.stage {
        NEW_BLOCK if !claims.is_recovery() => {
            let replication = Replication::from_number(claims.replication).ok().filter(|_| claims.replication != 0);
            let file = OpenFile {
                length: claims.start,
                block_size: claims.block_size,
                replication,
                is_encrypted: claims.is_encrypted,
            };
            let block = OpenBlock::for_append(file, gateway, claims, &header.client_name, span).await?;
            let standby = (!claims.standby.is_empty() && client.recovers_pipeline()).then(|| {
                Standby::new(claims.standby.clone(), header.base_header.clone(), Link::new(gateway, protection))
            });
            Ok(Some(OpenBlock { standby, ..block }))
        }
        NEW_BLOCK | STREAMING_RECOVERY => recover(gateway, claims, request, span).await.map(Some),
        CLOSE_RECOVERY => match recover(gateway, claims, request, span).await {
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
async fn recover(
    gateway: &Gateway,
    claims: &BlockClaims,
    request: &OpWriteBlock,
    span: &Span,
) -> Result<OpenBlock, Error> {
    // ORDER: fence the other gateway first, in case it is still alive. Any data that it released from the standby
    // before the fence is then in the file.
    let file = gateway.resume(claims, &request.header.client_name, claims.epoch()).await?;
    let mut block = OpenBlock::for_append(file, gateway, claims, &request.header.client_name, span).await?;
    for ((offset, bytes), _reservation) in gateway.standby_buffers.take(claims) {
        block.append(gateway, offset, bytes).await?;
    }
    block.sync().await?;
    let acked = request.min_bytes_rcvd;
    if block.received < acked {
        let text =
            format!("pipeline recovery failed: {acked} bytes were acknowledged, but only {} survived", block.received);
        return Err(Error::new(ErrorCode::OutOfOrder, text));
    }
    metrics::counter!("ozone_fs_pipeline_recoveries_total").increment(1);
    Ok(block)
}

/// Handles `WRITE_BLOCK`: receives a block from the client.
pub(super) async fn write_block(
    connection: &mut Connection,
    gateway: &Gateway,
    request: OpWriteBlock,
) -> io::Result<ConnectionAction> {
    let claims = match gateway.verify_write_token(&request.header.base_header) {
        Ok(claims) => claims,
        Err(error) => return connection.send_error(&error).await.map(|()| ConnectionAction::Close),
    };
    let client = ClientKind::of(&request, !claims.standby.is_empty());
    let response =
        BlockOpResponse { status: SUCCESS, first_bad_link: Some(String::new()), ..BlockOpResponse::default() };
    if client == ClientKind::FanOut
        && request.stage == NEW_BLOCK
        && gateway.topology.is_this_gateway(&claims.standby, connection.local)
    {
        connection.send_message(&response).await?;
        fan_out::acknowledge_copies(connection, gateway, &request, &claims).await?;
        return Ok(ConnectionAction::Close);
    }
    let mut span = Span::root("httpfs", || None);
    span.set_operation("writeBlock");
    let opened = open(gateway, &claims, &request, client, connection.protection, &span).await;
    if !matches!(opened, Ok(Some(_))) {
        span.finish(opened.as_ref().err().map(|error| error.code.name()));
    }
    let block = match opened {
        Ok(block) => block,
        Err(error) => return connection.send_error(&error).await.map(|()| ConnectionAction::Close),
    };
    connection.send_message(&response).await?;
    let Some(mut block) = block else { return Ok(ConnectionAction::Close) };
    let lease = block.writer.lease();
    let mut pending = PendingAcks::new(client);
    let outcome = match receive_packets(connection, gateway, &request, &mut block, &mut pending).await {
        Ok(file_continues) => block.finish(gateway, file_continues).await.map_err(io::Error::other),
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
        if error_code(error) == Some(ErrorCode::LeaseEnded) {
            gateway.lost_leases.put(lease, ());
        }
    }
    span.finish(outcome.as_ref().err().map(|error| error_code(error).map_or("Interrupted", ErrorCode::name)));
    let (seqnos, status) = final_acks(pending.take(None), &outcome);
    connection.acknowledge(seqnos, status).await?;
    Ok(ConnectionAction::Close)
}

/// Returns the sequence numbers and the status to acknowledge when a block write ends with `outcome`.
fn final_acks(pending: Vec<i64>, outcome: &io::Result<()>) -> (Vec<i64>, u32) {
    match outcome {
        Ok(()) => (pending, SUCCESS),
        Err(error) if error_code(error) == Some(ErrorCode::ChecksumMismatch) => (pending, ERROR_CHECKSUM),
        Err(error) if error.kind() == io::ErrorKind::InvalidData && pending.is_empty() => (vec![UNKNOWN_SEQNO], ERROR),
        Err(_) => (pending, ERROR),
    }
}

/// Returns the code of the O3 error that `error` wraps, or `None` for a connection error.
fn error_code(error: &io::Error) -> Option<ErrorCode> {
    error.get_ref()?.downcast_ref::<Error>().map(|error| error.code)
}

/// Receives packets up to the last one of the block, whose acknowledgement is left pending. Returns whether the client
/// will continue the file in another block.
async fn receive_packets(
    connection: &mut Connection,
    gateway: &Gateway,
    request: &OpWriteBlock,
    block: &mut OpenBlock,
    pending: &mut PendingAcks,
) -> io::Result<bool> {
    loop {
        let next = timeout(
            WRITER_IDLE_TIMEOUT.max(connection.stall_timeout),
            packet::read(&mut connection.read, &gateway.memory, connection.stall_timeout),
        );
        let packet = block.wait(next).await???;
        let header = packet.header;
        if header.seqno == HEARTBEAT_SEQNO {
            connection.acknowledge([HEARTBEAT_SEQNO], SUCCESS).await?;
        } else {
            block.acknowledge_early(connection, pending.take_early_acks()).await?;
            let bytes_per_checksum = request.requested_checksum.bytes_per_checksum as usize;
            pending.add(header.seqno, packet.data.len(), bytes_per_checksum, Instant::now());
            packet.verify(&request.requested_checksum)?;
            traffic::FS.received(packet.data.len());
            if let Some(pause) = block.throttle.charge(packet.data.len()) {
                block.wait(tokio::time::sleep(pause)).await?;
            }
            block.append(gateway, packet.offset(), packet.data).await.map_err(io::Error::other)?;
            if header.last_packet_in_block {
                return Ok(header.sync_block());
            }
        }
        let Some(sync_delay) = pending.sync_delay() else { continue };
        let is_due = header.sync_block() || block.received >= block.size || pending.is_sync_due(Instant::now());
        if let Some(stall_delay) = pending.stall_delay().filter(|_| !is_due) {
            if !block.wait(connection.is_idle_for(stall_delay)).await? {
                continue;
            }
            block.acknowledge_early(connection, pending.take_stalled_acks()).await?;
        }
        if is_due || block.wait(connection.is_idle_for(sync_delay)).await? {
            block.flush().await.map_err(io::Error::other)?;
            // A slow transfer keeps its flow, because the flow records that the transfer is slow.
            block.flow.take_if(|flow| !flow.is_narrow());
            let silent_until = connection.is_idle_for(Duration::ZERO).await.then(Instant::now);
            connection.acknowledge(pending.take(silent_until), SUCCESS).await?;
        }
    }
}

impl OpenBlock {
    /// Opens the block that `claims` identifies for appending. The file may already contain a part of the block.
    async fn for_append(
        file: OpenFile,
        gateway: &Gateway,
        claims: &BlockClaims,
        holder: &str,
        span: &Span,
    ) -> Result<Self, Error> {
        let received = file.length.checked_sub(claims.start).ok_or_else(|| {
            Error::invalid(format!("block offset {} is beyond the file's length of {}", claims.start, file.length))
        })?;
        let ctx = gateway.block_context(claims).with_span(span);
        let bucket = with_replication(gateway.fs.bucket(&ctx, &claims.address()).await?, file.replication);
        let mut writer = gateway.fs.client().leased_writer(&ctx, bucket, claims.lease, file.length);
        writer.set_encrypted(file.is_encrypted);
        writer.set_epoch(claims.epoch());
        writer.set_holder(holder.to_owned());
        let throttle = gateway.limiter.throttle(&claims.user, &claims.volume, &claims.bucket);
        let groups = gateway.group_commit.client(&claims.user, holder);
        Ok(Self { throttle, groups, writer, size: file.block_size, received, unsynced: 0, flow: None, standby: None })
    }

    /// Appends the data at `offset`, skipping bytes that the block already has. After a flush, a client resends its
    /// last partial checksum chunk. After pipeline recovery, it resends all unacknowledged packets.
    async fn append(&mut self, gateway: &Gateway, offset: u64, bytes: Bytes) -> Result<(), Error> {
        let overlap = self.received.checked_sub(offset).ok_or_else(|| {
            Error::new(
                ErrorCode::OutOfOrder,
                format!("packet offset {offset} is beyond block length {}", self.received),
            )
        })?;
        let new = bytes.slice(bytes.len().min(usize::try_from(overlap).unwrap_or(usize::MAX))..);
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
        if self.flow.is_none() && self.unsynced > UNRESERVED_BYTES_MAX {
            // ORDER: wait for datanodes before reserving memory, so that a waiting write holds none.
            self.writer.await_placement().await?;
            self.flow = open_flow(&gateway.memory).await;
        }
        let unsynced_max = match (&self.flow, &self.standby) {
            (None, _) => UNRESERVED_BYTES_MAX,
            // Slow streams must not fill the standby's memory. Each sync adds a block, so long files sync less often.
            (Some(flow), Some(_)) if flow.is_narrow() => {
                (self.writer.length() >> 10).clamp(UNRESERVED_BYTES_MAX, STANDBY_BYTES_MAX)
            }
            (Some(_), Some(_)) => STANDBY_BYTES_MAX,
            (Some(_), None) => u64::MAX,
        };
        if self.unsynced > unsynced_max { self.sync().await } else { Ok(()) }
    }

    /// Waits for the client, and keeps the writer within the flow's window meanwhile.
    async fn wait<T>(&mut self, next: impl Future<Output = T>) -> io::Result<T> {
        match &mut self.flow {
            Some(flow) => flow.receive_for(&mut self.writer, next).await.map_err(io::Error::other),
            None => Ok(next.await),
        }
    }

    /// Acknowledges packets that are not durable yet, after replicating their data to the standby. If the standby
    /// fails, the write continues without it, as an HDFS pipeline does.
    async fn acknowledge_early(&mut self, connection: &mut Connection, seqnos: Vec<i64>) -> io::Result<()> {
        if seqnos.is_empty() {
            return Ok(());
        }
        if let Some(standby) = &mut self.standby
            && let Err(error) = standby.replicate().await
        {
            tracing::warn!(%error, "standby gateway failed; continuing the block write without it");
            metrics::counter!("ozone_fs_standbys_lost_total").increment(1);
            self.standby = None;
        }
        connection.acknowledge(seqnos, SUCCESS).await
    }

    /// Waits for the client's other threads to reach `step`, if the file is small.
    async fn join_group(&mut self, step: Step) -> Option<ActiveStep> {
        if self.writer.length() + self.unsynced > SMALL_FILE_MAX {
            return None;
        }
        Some(self.groups.join(step).await)
    }

    /// Syncs because the client waits for an acknowledgement. Only a file's first flush joins a group: a later one
    /// belongs to a log, whose writer needs low latency.
    async fn flush(&mut self) -> Result<(), Error> {
        let _active = if self.writer.length() == 0 { self.join_group(Step::Flush).await } else { None };
        self.sync().await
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
    async fn finish(mut self, gateway: &Gateway, file_continues: bool) -> Result<(), Error> {
        let lease = self.writer.lease();
        // Only the gateway that opened the file closes it here. That gateway receives `complete`, and would not know
        // that another gateway had closed the file.
        if file_continues || self.received >= self.size || gateway.open_files.get(&lease).is_none() {
            return self.sync().await;
        }
        let _active = self.join_group(Step::Close).await;
        self.writer.close().await?;
        gateway.closed_leases.put(lease, ());
        if let Some(standby) = &mut self.standby {
            standby.release().await;
        }
        Ok(())
    }
}

impl Connection {
    /// Returns whether no data arrives within `duration`. A zero duration is handled without a timer, because a timer
    /// would wait until the next millisecond.
    async fn is_idle_for(&mut self, duration: Duration) -> bool {
        match duration {
            Duration::ZERO => self.read.fill_buf().now_or_never().is_none(),
            _ => timeout(duration, self.read.fill_buf()).await.is_err(),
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
    async fn open_flow_returns_none_while_memory_is_exhausted() {
        for wait in [Duration::from_millis(1), 2 * ADMISSION_TIMEOUT] {
            let memory = Memory::new(ByteSize::kib(64), wait, metrics::Counter::noop());
            let only = open_flow(&memory).await.unwrap();
            assert!(only.is_narrow() && open_flow(&memory).await.is_none());
            drop(only);
            assert!(open_flow(&memory).await.is_some());
        }
    }

    #[tokio::test]
    async fn bad_packet_is_acked_with_matching_error_status() {
        let memory = Memory::new(ByteSize::mib(1), ADMISSION_TIMEOUT, metrics::Counter::noop());
        let mut corrupt = packet::encode_with_checksums(PacketHeader::default(), Bytes::from_static(b"data"), &[0]);
        let corrupt = corrupt.copy_to_bytes(corrupt.remaining());
        let junk = Bytes::from_static(&[0, 0, 0, 4, 0, 2, 0xff, 0xff]);
        for (bytes, pending, seqno, status) in
            [(corrupt, vec![0], 0, ERROR_CHECKSUM), (junk, vec![], UNKNOWN_SEQNO, ERROR)]
        {
            let read = packet::read(&mut &bytes[..], &memory, ADMISSION_TIMEOUT).await;
            let outcome = read.and_then(|read| read.verify(&packet::CHECKSUM));
            assert_eq!(final_acks(pending, &outcome), (vec![seqno], status));
        }
    }
}
