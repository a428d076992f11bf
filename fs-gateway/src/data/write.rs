//! The `WRITE_BLOCK` operation, which appends packets to a file (`receive.rs`). If the gateway dies, the client continues
//! at the pipeline's second gateway, which gets the acknowledged data from the datanodes (`unsynced.rs`) or has it as the
//! standby (`standby.rs`). `fan_out.rs` serves clients that send their packets to the standby themselves.

use std::io;

use ozone_client::fs::checksum::BYTES_PER_CRC;
use ozone_client::proto::om::v1::CrcFormat;
use ozone_common::telemetry::Span;
use ozone_common::{Error, ErrorCode};
use tokio::time::{Instant, timeout};

use super::open_block::OpenBlock;
use super::peer::Link;
use super::pending_acks::ClientKind;
use super::receive::{Receiver, keep_alive};
use super::standby::Standby;
use super::{Connection, ConnectionAction, ERROR, ERROR_CHECKSUM, OOB_RESTART, SUCCESS, fan_out, packet, unsynced};
use crate::block_token::BlockClaims;
use crate::hadoop::{BlockOpResponse, OpWriteBlock};
use crate::state::Gateway;
use crate::state::stopped_writer::StoppedWriter;

/// Values of `stage`: a new block, recovery of a pipeline that failed mid-block, and recovery of one that lost only the
/// last acknowledgement.
const NEW_BLOCK: u32 = 6;
const STREAMING_RECOVERY: u32 = 3;
const CLOSE_RECOVERY: u32 = 5;
/// Sequence number in the acknowledgement of a packet whose own number could not be decoded.
const UNKNOWN_SEQNO: i64 = -2;

/// Opens or recovers the block of a request. Returns `None` if the client will send no packets.
async fn open<'a>(
    gateway: &'a Gateway,
    claims: &'a BlockClaims,
    request: &OpWriteBlock,
    address: String,
    span: &Span,
) -> Result<Option<OpenBlock<'a>>, Error> {
    match request.stage {
        _ if gateway.stopped_writers.get(&claims.lease).is_some_and(|writer| writer.expects_restart) => Ok(None),
        NEW_BLOCK if !claims.is_recovery() => {
            let holder = Some(&*request.header.client_name);
            let mut block = OpenBlock::for_append(claims.into(), gateway, claims, holder, span).await?;
            block.address = address;
            Ok(Some(block))
        }
        NEW_BLOCK | STREAMING_RECOVERY => Box::pin(recover(gateway, claims, request, address, span)).await.map(Some),
        CLOSE_RECOVERY => match Box::pin(recover(gateway, claims, request, address, span)).await {
            // The block's last packet already closed the file. `complete` verifies that the file has all the data.
            Err(error) if error.code == ErrorCode::LeaseEnded => Ok(None),
            recovered => recovered?.append_inherited().await.map(|()| None),
        },
        stage => {
            let text =
                format!("unsupported block construction stage {stage}; expected 6 (create), or 3 or 5 (recovery)");
            Err(Error::new(ErrorCode::NotSupported, text))
        }
    }
}

/// Performs pipeline recovery: resumes a block that another gateway started to write.
async fn recover<'a>(
    gateway: &'a Gateway,
    claims: &'a BlockClaims,
    request: &OpWriteBlock,
    address: String,
    span: &Span,
) -> Result<OpenBlock<'a>, Error> {
    // ORDER: fence the other gateway first, in case it is still alive. Any data that it released from the standby
    // before the fence is then in the file.
    let file = gateway.resume(claims, &request.header.client_name, claims.epoch()).await?;
    let mut block = OpenBlock::for_append(file, gateway, claims, Some(&request.header.client_name), span).await?;
    block.address = address;
    let found = unsynced::find(gateway, &gateway.block_context(claims), &claims.address(), claims.lease).await?;
    if found.stream.is_some() {
        // ORDER: take over the stream before the copy, so that readers and lease recoveries wait for this gateway.
        let stored = found.block.as_ref().and_then(|located| located.block);
        block.record_block(stored.map(|stored| stored.id), None).await?;
    }
    // The data is copied after the response, because that may take longer than the client waits for it.
    let acked = request.min_bytes_rcvd;
    let mut survived = block.inherit_buffered();
    if survived < acked {
        survived = block.inherit_stored(&found).await.map_err(|error| error.context("pipeline recovery failed"))?;
    }
    if survived < acked {
        let text = format!("pipeline recovery failed: {acked} bytes were acknowledged, but only {survived} survived");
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
    let verify = async {
        let claims = gateway.verify_write_token(&request.header.base_header, &connection.handle)?;
        gateway.require_delegation_token(&claims).await.map(|()| claims)
    };
    let claims = match verify.await {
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
    // ORDER: the stream is registered from before the OM names this gateway until its last sync, because a reader
    // otherwise takes it for lost.
    let mut stream = gateway.streams.register(&claims);
    let opened = open(gateway, &claims, &request, gateway.topology.address(connection.local), &span).await;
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
    let checksum = request.requested_checksum;
    let chunk_size =
        if checksum.bytes_per_checksum as usize == BYTES_PER_CRC { 0 } else { checksum.bytes_per_checksum };
    block.writer.set_crc_format(CrcFormat { is_crc32: checksum.r#type == packet::CRC32, chunk_size });
    if client.recovers_pipeline() && request.stage == NEW_BLOCK && !claims.standby.is_empty() {
        let link = Link::new(gateway, connection.protection);
        block.standby = Some(Standby::new(claims.standby.clone(), request.header.base_header.clone(), link));
    }
    block.machine.connect(client, block.standby.is_some());
    let requests = &mut stream.receiver;
    let kept_alive_at = Instant::now();
    let mut receiver = Receiver { connection, gateway, request: &request, block: &mut block, requests, kept_alive_at };
    let received = receiver.run().await;
    let mut kept_alive_at = receiver.kept_alive_at;
    let pending = block.machine.take_pending(None);
    let outcome = match received {
        Ok(file_continues) => keep_alive(connection, client, &mut kept_alive_at, block.finish(file_continues)).await,
        Err(error) => {
            // Some of the received data may be acknowledged, and lease or pipeline recovery relies on that data.
            // ORDER: sync before the client learns of the failure and continues at another gateway.
            if let Err(error) = block.sync_after_failure().await {
                tracing::warn!(%error, "failed to sync the data of an interrupted block write");
            }
            Err(error)
        }
    };
    drop(stream);
    let mut acks = final_acks(pending, &outcome);
    if let Err(error) = &outcome {
        tracing::warn!(%error, "failed to write a block for an HDFS client");
        // ORDER: record the reason before the client learns of the failure.
        let ctx = gateway.block_context(&claims);
        let bucket = claims.address();
        if let Some(cause) = cause(error)
            && let Some(error) = Box::pin(gateway.reason_to_stop(&ctx, &bucket, (lease, claims.inode), cause)).await
        {
            let expects_restart = client == ClientKind::Hadoop && !gateway.topology.has_others();
            gateway.stopped_writers.put(lease, StoppedWriter { error, expects_restart });
            if expects_restart {
                acks = (vec![UNKNOWN_SEQNO], OOB_RESTART);
            }
        }
    }
    span.finish(outcome.as_ref().err().map(|error| error_code(error).map_or("Interrupted", ErrorCode::name)));
    let (seqnos, status) = acks;
    connection.acknowledge(seqnos, status).await?;
    if status == OOB_RESTART {
        // Closing a connection with unread packets resets it, and the client could miss the announcement.
        timeout(connection.stall_timeout, tokio::io::copy_buf(&mut connection.read, &mut tokio::io::sink())).await??;
    }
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

/// Returns the O3 error that `error` wraps, or `None` for a connection error.
fn cause(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

fn error_code(error: &io::Error) -> Option<ErrorCode> {
    cause(error).map(|error| error.code)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::{Buf, Bytes};
    use ozone_client::memory::Memory;
    use ozone_common::config::ByteSize;

    use super::*;
    use crate::data::packet;
    use crate::hadoop::PacketHeader;

    const TIMEOUT: Duration = Duration::from_secs(2);

    #[tokio::test]
    async fn bad_packet_is_acked_with_matching_error_status() {
        let memory = Memory::new(ByteSize::mib(1), TIMEOUT, metrics::Counter::noop());
        let mut corrupt = packet::encode_with_checksums(PacketHeader::default(), Bytes::from_static(b"data"), &[0]);
        let corrupt = corrupt.copy_to_bytes(corrupt.remaining());
        let junk = Bytes::from_static(&[0, 0, 0, 4, 0, 2, 0xff, 0xff]);
        for (bytes, pending, seqno, status) in
            [(corrupt, vec![0], 0, ERROR_CHECKSUM), (junk, vec![], UNKNOWN_SEQNO, ERROR)]
        {
            let read = packet::read(&mut &bytes[..], &memory, TIMEOUT).await;
            let outcome = read.and_then(|read| read.verify(&packet::CHECKSUM));
            assert_eq!(final_acks(pending, &outcome), (vec![seqno], status));
        }
    }
}
