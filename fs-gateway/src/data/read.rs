//! The `READ_BLOCK` and `BLOCK_CHECKSUM` operations.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::ready;
use std::time::Duration;

use bytes::{Buf, Bytes};
use ozone_client::flow::Flow;
use ozone_client::fs::checksum::BlockChecksum;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::proto::om::v1::{KeyFound, LookupKey};
use ozone_client::read::{covers, is_fresh};
use ozone_client::{CallContext, KeyReader};
use ozone_common::name::split_snapshot;
use ozone_common::telemetry::{Span, traffic};
use ozone_common::{Error, ErrorCode};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::packet::{self, CHECKSUM, CRC32, CRC32C};
use super::{Connection, ConnectionAction, SUCCESS, read_message};
use crate::block_token::BlockClaims;
use crate::hadoop::{
    BlockChecksumOptions, BlockOpResponse, ClientReadStatus, OpBlockChecksum, OpBlockChecksumResponse, OpReadBlock,
    PacketHeader, ReadOpChecksumInfo,
};
use crate::state::{Download, FileKey, Gateway, STREAM_MEMORY};

/// Maximum number of data bytes in an outgoing packet. Clients buffer one packet at a time.
const PACKET_DATA_MAX: usize = 256 << 10;
/// The `block_checksum_type` that requests a single CRC over all bytes.
const COMPOSITE_CRC: u32 = 2;
/// LIMIT: bytes ahead of a sequential reader that stay readable if the file is overwritten or deleted.
const LEASED_MAX: u64 = 32 << 30;
/// A read counts as sequential if it is longer than this many bytes and extends to the end of its block.
const SEQUENTIAL_MIN: u64 = 256 << 10;
/// How long the rest of a file stays leased after a client has read a block to its end.
const NEXT_BLOCK_TIMEOUT: Duration = Duration::from_secs(10);

fn file_key(claims: &BlockClaims) -> FileKey {
    (claims.user.clone(), claims.volume.clone(), claims.bucket.clone(), claims.path.clone(), claims.content)
}

/// Opens a reader for a range of a block. Also returns the download that the caller must keep alive for the following
/// blocks.
async fn open(
    gateway: &Gateway,
    claims: &BlockClaims,
    range: Option<Range<u64>>,
    span: &Span,
) -> Result<(KeyReader, Option<Arc<Download>>), Error> {
    gateway.require_delegation_token(claims).await?;
    let range = range.unwrap_or(0..claims.length);
    if claims.lease != 0 || range.start > range.end || range.end > claims.length {
        return Err(Error::invalid(format!("cannot read range {range:?} of a block of {} bytes", claims.length)));
    }
    let is_sequential = range.end == claims.length && range.end - range.start > SEQUENTIAL_MIN;
    let range = claims.start + range.start..claims.start + range.end;
    let client = gateway.fs.client();
    let ctx = gateway.block_context(claims).with_span(span);
    let address = claims.address();
    let cache_key = file_key(claims);
    let running = gateway.downloads.get(&cache_key).and_then(|download| download.upgrade());
    let download = match running.filter(|running| running.range.start <= range.start && range.end <= running.range.end)
    {
        Some(download) => download,
        None => {
            // The client is expected to request the rest of the block, or of the file, next.
            let prefetch_end = if is_sequential { range.end + LEASED_MAX } else { range.end };
            let found = locate(gateway, &ctx, claims, &cache_key, range.start..prefetch_end).await?;
            let leased = range.start..prefetch_end.min(file_length(&found));
            if leased.end <= range.end {
                return Ok((client.reader(&ctx, &address, &found, range)?, None));
            }
            let download = Arc::new(Download { lease: client.lease(&found, leased.clone()), found, range: leased });
            gateway.downloads.put(cache_key.clone(), Arc::downgrade(&download));
            download
        }
    };
    let continues = is_sequential && range.end < download.range.end;
    let found = match is_fresh(&download.found, gateway.env.clock.now_ms()) {
        true => download.found.clone(),
        // If the file was deleted, the reader finds its blocks through the read lease.
        false => locate(gateway, &ctx, claims, &cache_key, range.clone()).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to refresh block locations; continuing under the read lease");
            download.found.clone()
        }),
    };
    let reader = client.leased_reader(&ctx, &address, &found, range, download.lease.clone())?;
    Ok((reader, continues.then_some(download)))
}

/// Looks up the stored blocks of `range`, which may extend beyond the file, and of the rest of the token's HDFS block.
async fn locate(
    gateway: &Gateway,
    ctx: &CallContext,
    claims: &BlockClaims,
    cache_key: &FileKey,
    range: Range<u64>,
) -> Result<Arc<KeyFound>, Error> {
    let block_end = claims.start + claims.length;
    if let Some(found) = gateway.cached_locations(cache_key)
        && covers(&found, &(range.start..range.end.min(file_length(&found).max(block_end))))
        && is_fresh(&found, gateway.env.clock.now_ms())
    {
        return Ok(found);
    }
    let request = LookupKey {
        bucket: Some(claims.address()),
        key: claims.path.clone(),
        want_data: true,
        content: claims.content,
        data_offset: range.start,
        data_length: range.end.max(block_end) - range.start,
        only_range: true,
        ..LookupKey::default()
    };
    let found = Arc::new(match gateway.fs.client().lookup_key(ctx, request.clone()).await {
        Err(error) if error.code == ErrorCode::KeyChanged => {
            let key = match gateway.fs.find_inode(ctx, claims.inode).await? {
                Some(ResolvedPath::In(_, path)) if split_snapshot(&claims.path).is_none() => path,
                _ => gateway.renames.follow(&claims.address(), claims.path.clone(), claims.issued_ms()),
            };
            gateway.fs.client().lookup_key(ctx, LookupKey { key, ..request }).await?
        }
        found => found?,
    });
    gateway.cache_locations(cache_key.clone(), found.clone());
    Ok(found)
}

fn file_length(found: &KeyFound) -> u64 {
    found.info.as_ref().map_or(0, |info| info.length)
}

/// Waits until the client has received the last packet sent, and keeps the reader within the flow's window meanwhile.
async fn wait_for_client(connection: &mut Connection, flow: &mut Flow, reader: &mut KeyReader) -> io::Result<()> {
    std::future::poll_fn(|cx| {
        let flushed = Pin::new(&mut connection.write).poll_flush(cx)?;
        let writable = flow.poll_send(cx);
        reader.set_window(flow.window());
        ready!(flushed);
        writable.map(Ok)
    })
    .await
}

/// Handles `READ_BLOCK`: sends a range of a block to the client.
pub(super) async fn read_block(
    connection: &mut Connection,
    gateway: &Gateway,
    request: OpReadBlock,
) -> io::Result<ConnectionAction> {
    let OpReadBlock { header, offset, len, .. } = request;
    let block = header.base_header;
    let mut span = Span::root("httpfs", || None);
    span.set_operation("readBlock");
    let opening = async {
        let mut flow = gateway.memory.flow(STREAM_MEMORY.min(len)).await?;
        let claims = gateway.verify_block_token(&block, &connection.handle)?;
        if gateway.limiter.is_enabled() {
            flow.set_throttle(gateway.limiter.throttle(&claims.user, &claims.volume, &claims.bucket));
        }
        let range = offset..offset.saturating_add(len);
        // A scan starts each block at its beginning, and a positioned read requests only what it needs.
        if range.start != 0 && range.end == claims.length {
            flow.expect_early_end();
        }
        Ok::<_, Error>((flow, open(gateway, &claims, Some(range), &span).await?))
    };
    let (mut flow, (mut reader, mut download)) = match opening.await {
        Ok(opened) => opened,
        Err(error) => {
            span.finish(Some(error.code.name()));
            connection.send_error(&error).await?;
            return Ok(ConnectionAction::Close);
        }
    };
    let info = ReadOpChecksumInfo { checksum: CHECKSUM, chunk_offset: offset };
    let response = BlockOpResponse { status: SUCCESS, read_op_checksum_info: Some(info), ..BlockOpResponse::default() };
    let mut position = offset;
    let mut seqno = 0;
    let header = |position: u64, seqno, last_packet_in_block| PacketHeader {
        offset_in_block: position as i64,
        seqno,
        last_packet_in_block,
        ..PacketHeader::default()
    };
    let last_packet = |position, seqno| packet::encode(header(position, seqno, true), Bytes::new());
    // Send the response with the first data packet and the end marker with the last, so that a small read wakes the
    // client only once.
    let mut unsent_response = Bytes::from(prost::Message::encode_length_delimited_to_vec(&response));
    let mut reopened_at = None;
    loop {
        wait_for_client(connection, &mut flow, &mut reader).await?;
        let (mut chunk, crcs) = match reader.next_summed().await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => break,
            // The reader's locations are outdated, and the file may have been renamed or encrypted since their lookup.
            Err(error) if error.code == ErrorCode::KeyChanged && reopened_at != Some(position) => {
                let claims = gateway.verify_block_token(&block, &connection.handle).map_err(io::Error::other)?;
                gateway.forget_locations(&file_key(&claims));
                let reopened = open(gateway, &claims, Some(position..offset + len), &span).await;
                (reader, download) = reopened.map_err(io::Error::other)?;
                reopened_at = Some(position);
                continue;
            }
            Err(error) => {
                // The client sees the stream end, and requests the rest again from this or another gateway.
                tracing::warn!(%error, "failed to read a block for an HDFS client; closing the connection");
                return Ok(ConnectionAction::Close);
            }
        };
        flow.sent(chunk.len());
        traffic::FS.sent(chunk.len());
        for crcs in crcs.chunks(PACKET_DATA_MAX / CHECKSUM.bytes_per_checksum as usize) {
            let data = chunk.split_to(chunk.len().min(PACKET_DATA_MAX));
            let packet = packet::encode_with_checksums(header(position, seqno, false), data.clone(), crcs);
            position += data.len() as u64;
            seqno += 1;
            let mut unsent = std::mem::take(&mut unsent_response).chain(packet);
            match position == offset + len {
                true => connection.write.write_all_buf(&mut unsent.chain(last_packet(position, seqno))).await?,
                false => connection.write.write_all_buf(&mut unsent).await?,
            }
        }
    }
    // Release the buffers first, because the client may be slow to send its read status.
    drop((reader, flow));
    span.finish(None);
    if len == 0 {
        connection.send(unsent_response.chain(last_packet(position, seqno))).await?;
    }
    // A client that needs no more data closes the connection instead of sending a status.
    let status = timeout(connection.stall_timeout, read_message::<ClientReadStatus>(&mut connection.read)).await;
    if let Some(download) = download {
        tokio::spawn(async move {
            tokio::time::sleep(NEXT_BLOCK_TIMEOUT).await;
            drop(download);
        });
    }
    Ok(if matches!(status, Ok(Ok(_))) { ConnectionAction::KeepAlive } else { ConnectionAction::Close })
}

/// Handles `BLOCK_CHECKSUM`: reads a block and sends its checksum to the client.
pub(super) async fn checksum(
    connection: &mut Connection,
    gateway: &Gateway,
    request: OpBlockChecksum,
) -> io::Result<ConnectionAction> {
    let OpBlockChecksum { header, block_checksum_options } = request;
    let compute = async {
        // For the checksum of a file's prefix, the client requests only a part of the last block.
        let length = header.block.num_bytes();
        let _memory =
            gateway.memory.reserve(if length > 0 { STREAM_MEMORY.min(length) } else { STREAM_MEMORY }).await?;
        let claims = gateway.verify_block_token(&header, &connection.handle)?;
        let (mut reader, _) = open(gateway, &claims, (length > 0).then_some(0..length), &Span::default()).await?;
        let mut sum = BlockChecksum::for_reader(&reader);
        while let Some(bytes) = reader.next().await? {
            sum.update(&bytes);
        }
        Ok::<_, Error>((sum.format(), sum.finish()))
    };
    let (format, sum) = match compute.await {
        Ok(sum) => sum,
        Err(error) => {
            connection.send_error(&error).await?;
            return Ok(ConnectionAction::Close);
        }
    };
    let is_composite =
        block_checksum_options.as_ref().is_some_and(|options| options.block_checksum_type() == COMPOSITE_CRC);
    let block_checksum = match is_composite {
        true => Bytes::copy_from_slice(&sum.crc32c.to_be_bytes()),
        false => Bytes::copy_from_slice(&sum.md5),
    };
    let options = BlockChecksumOptions { stripe_length: None, ..block_checksum_options.unwrap_or_default() };
    let checksum_response = OpBlockChecksumResponse {
        bytes_per_crc: format.chunk_size,
        crc_per_block: sum.count,
        block_checksum,
        crc_type: Some(if format.is_crc32 { CRC32 } else { CRC32C }),
        block_checksum_options: Some(options),
    };
    let checksum_response = Some(checksum_response);
    connection
        .send_message(&BlockOpResponse { status: SUCCESS, checksum_response, ..BlockOpResponse::default() })
        .await?;
    Ok(ConnectionAction::KeepAlive)
}
