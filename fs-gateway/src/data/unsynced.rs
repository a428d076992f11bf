//! Makes the data of an open file visible and durable that a gateway has acknowledged before it synced the file.
//!
//! Before a gateway acknowledges such data, it records a *write stream* at the OM: its own address, and the block in
//! which datanodes hold the data. A reader, a flush, a lease recovery or the OM (`due_streams.rs`) then has any gateway
//! call [`settle`]:
//!
//! ```text
//!   get the write stream ──▶ ask its gateway to sync ──▶ done
//!                               │ that gateway has lost the stream
//!                               ▼
//!                            read the block back from the datanodes, and append it to the file
//!                               │ the writer may never return
//!                               ▼
//!                            ask the standby to append what it holds
//! ```
//! The append uses the epoch of the lost stream, so the OM rejects it once the client has resumed the file elsewhere.
//! The gateway that resumes the file records its own stream at once, and is then asked instead.

use std::io;
use std::time::Duration;

use ozone_client::CallContext;
use ozone_client::proto::om::v1::{BucketAddress, GetWriteStream, SetWriteStream, WriteStream, WriteStreamFound};
use ozone_common::{Error, ErrorCode};
use prost::Message;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::open_block::OpenBlock;
use super::peer::{self, Link};
use super::{APPEND_STANDBY, Connection, ERROR, SUCCESS, SYNC_STREAM};
use crate::block_token::{BlockClaims, TOKEN_TTL_MS};
use crate::hadoop::{BaseHeader, PipelineAck};
use crate::state::{Gateway, OpenFile};

/// The pause before the next attempt to reach the gateway that writes a file.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The time for which a write waits for the OM to record its stream. A sync waits as long.
const RECORD_TIMEOUT: Duration = Duration::from_secs(60);
/// LIMIT: the time for which a reader or a lease recovery waits for the writing gateway.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// LIMIT: the time for which they wait until a gateway that has resumed the file records its own stream.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Why the data of an open file is needed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Read,
    /// The writer loses its lease, so its gateway must acknowledge nothing early from now on.
    LeaseRecovery,
    /// The OM has not heard from the writer's gateway.
    DeadGateway,
    /// The client has flushed this many bytes of its current block.
    Flush(u64),
}

impl Need {
    /// Returns whether nobody else may ever ask for the data. It is then taken even if its gateway may be alive.
    const fn is_last_chance(self) -> bool {
        matches!(self, Self::LeaseRecovery | Self::DeadGateway)
    }
}

/// Follows the block's header in a `SYNC_STREAM` request.
#[derive(Message)]
struct SyncOptions {
    #[prost(bool, tag = "1")]
    is_flush: bool,
}

/// Records that this gateway writes the HDFS block of `claims`. `block` holds the file's data from `offset` on, or is
/// 0.
///
/// # Errors
/// The OM's error, which is `NotSupported` until an upgrade is finalized.
pub(super) async fn record(
    gateway: &Gateway,
    claims: &BlockClaims,
    address: &str,
    (block, grant): (Option<u64>, Option<u64>),
    offset: u64,
) -> Result<(), Error> {
    let (block, grant) = (block.unwrap_or_default(), grant.unwrap_or_default());
    let writer = claims.encode_to_vec().into();
    let stream = Some(WriteStream { gateway: address.to_owned(), writer, block, offset });
    let bucket = Some(claims.address());
    let request = SetWriteStream { bucket, lease: claims.lease, epoch: claims.epoch(), stream, grant };
    gateway
        .fs
        .client()
        .set_write_stream(&gateway.block_context(claims).renewed(RECORD_TIMEOUT), request)
        .await
        .map(drop)
}

/// Returns the write stream of the file of `lease`. An OM of an earlier release has none.
pub(super) async fn find(
    gateway: &Gateway,
    ctx: &CallContext,
    bucket: &BucketAddress,
    lease: u64,
) -> Result<WriteStreamFound, Error> {
    match gateway.fs.client().get_write_stream(ctx, GetWriteStream { bucket: Some(bucket.clone()), lease }).await {
        Err(error) if error.code == ErrorCode::NotSupported => Ok(WriteStreamFound::default()),
        found => found,
    }
}

/// Adds the acknowledged data of the file of `lease` to the file. Returns whether the file may have grown.
///
/// # Errors
/// The OM's error. A flush also fails if its data is not durable by the context's deadline, and the last chance if the
/// data may still exist but cannot be copied. A reader gets the file as of its last sync instead.
pub(crate) async fn settle(
    gateway: &Gateway,
    ctx: &CallContext,
    bucket: &BucketAddress,
    lease: u64,
    need: Need,
) -> Result<bool, Error> {
    let current = async || find(gateway, &ctx.renewed(gateway.config.request_timeout.duration()), bucket, lease).await;
    let Some(mut stream) = find(gateway, ctx, bucket, lease).await?.stream else { return Ok(false) };
    let (is_flush, mut takeover_deadline) = (matches!(need, Need::Flush(_)), None::<Instant>);
    let ends_early_acks = is_flush || need == Need::LeaseRecovery;
    loop {
        let writer = writer_of(&stream)?;
        if is_flush && ctx.user.as_deref() != Some(&writer.user) {
            return Ok(false);
        }
        let deadline = if is_flush { ctx.deadline } else { Instant::now() + SYNC_TIMEOUT };
        let asked = timeout_at(deadline, ask_to_sync(gateway, &stream.gateway, &writer, ends_early_acks)).await;
        let is_lost = match asked.map_err(io::Error::from).and_then(|outcome| outcome) {
            Ok(true) => return Ok(true),
            Ok(false) => true,
            Err(error) => {
                tracing::debug!(%error, gateway = stream.gateway, "failed to reach the gateway that writes a file");
                error.kind() == io::ErrorKind::ConnectionRefused
            }
        };
        // A stream that has ended in the meantime has synced its data.
        let mut found = current().await?;
        // A gateway that has resumed the file may have died before it recorded its own stream.
        let is_late = takeover_deadline.is_some_and(|deadline| Instant::now() >= deadline);
        let may_copy = !stream.gateway.is_empty() || is_late && need.is_last_chance();
        let is_same_writer = |found: &WriteStreamFound| {
            may_copy && found.stream.as_ref().is_some_and(|now| now.gateway == stream.gateway)
        };
        if is_same_writer(&found) && found.block.is_some() && (is_lost || need.is_last_chance()) {
            let copied = append_lost_data(gateway, &found).await;
            // The copy also fails if another one, or the client's pipeline recovery, has come first.
            found = current().await?;
            if let (Err(error), true) = (copied, is_same_writer(&found) && found.block.is_some()) {
                let is_gone =
                    matches!(error.code, ErrorCode::BlockNotFound | ErrorCode::BlockDeleted | ErrorCode::Corrupt);
                if need.is_last_chance() && !is_gone {
                    return Err(error.context("failed to recover the data that the file's gateway has acknowledged"));
                }
                tracing::warn!(%error, lease, "failed to recover the unsynced data of another gateway");
            }
        }
        if is_same_writer(&found) && need.is_last_chance() && !ask_standby_to_append(gateway, &writer).await {
            found = current().await?;
            if is_same_writer(&found) {
                let text = format!("the standby gateway {} failed to append the data that it holds", writer.standby);
                return Err(Error::new(ErrorCode::Unavailable, text));
            }
        }
        let is_same_writer = is_same_writer(&found);
        let Some(latest) = found.stream else { return Ok(true) };
        let now = Instant::now();
        match need {
            Need::Flush(flushed) if is_same_writer && found.length >= writer.start.saturating_add(flushed) => {
                return Ok(true);
            }
            Need::Flush(_) if now + RETRY_INTERVAL >= ctx.deadline => {
                let text =
                    format!("cannot flush: the gateway {} that writes the file does not respond", stream.gateway);
                return Err(Error::new(ErrorCode::Unavailable, text));
            }
            Need::Flush(_) => {}
            _ if is_same_writer || is_late => return Ok(true),
            _ => takeover_deadline = takeover_deadline.or(Some(now + TAKEOVER_TIMEOUT)),
        }
        sleep(RETRY_INTERVAL).await;
        stream = latest;
    }
}

fn writer_of(stream: &WriteStream) -> Result<BlockClaims, Error> {
    let claims = BlockClaims::decode(stream.writer.clone());
    claims.map_err(|error| Error::internal(format!("the write stream of an open file is malformed: {error}")))
}

/// Starts `operation` at another gateway, on the block of a stream's writer.
async fn connect_for(gateway: &Gateway, address: &str, operation: u8, writer: &BlockClaims) -> io::Result<Connection> {
    let claims = BlockClaims { expires_ms: gateway.env.clock.now_ms() + TOKEN_TTL_MS, ..writer.clone() };
    let header = BaseHeader { token: Some(gateway.sign_block_token(claims)), ..BaseHeader::default() };
    let link = Link::new(gateway, gateway.config.data_transfer_protection.first().copied());
    peer::connect(address, &link, operation, &header).await
}

/// Asks the standby of a lost stream to append the data that it holds. Returns `false` if it may still have some.
async fn ask_standby_to_append(gateway: &Gateway, writer: &BlockClaims) -> bool {
    if writer.standby.is_empty() {
        return true;
    }
    let ask = async {
        let mut connection = connect_for(gateway, &writer.standby, APPEND_STANDBY, writer).await?;
        let response = timeout(SYNC_TIMEOUT, super::read_message::<PipelineAck>(&mut connection.read)).await;
        // A standby that has not responded yet may still be appending.
        response.map_or(Ok(false), |response| response.map(|response| response.reply != [ERROR]))
    };
    ask.await.unwrap_or_else(|error| {
        // A standby that is down has lost its memory, and one of release 0.2 does not know the request.
        tracing::warn!(%error, standby = writer.standby, "failed to reach the standby of a lost write stream");
        true
    })
}

/// Handles `APPEND_STANDBY`, with which any gateway asks for the data that this one holds for a lost stream.
pub(super) async fn serve_append(mut connection: Connection, gateway: &Gateway) -> io::Result<()> {
    let claims = connection.receive_peer_claims(gateway).await?;
    let append = async {
        if gateway.standby_buffers.get(&claims).is_empty() {
            return Ok(());
        }
        let found = find(gateway, &gateway.block_context(&claims), &claims.address(), claims.lease).await?;
        // The client may have resumed the block meanwhile. Only the lost stream's own epoch is fenced by that.
        let Some(stream) = found.stream.as_ref().filter(|stream| !stream.gateway.is_empty()) else { return Ok(()) };
        let writer = writer_of(stream)?;
        if (&writer.standby, writer.start) != (&claims.standby, claims.start) {
            return Ok(());
        }
        let mut block = open_lost_block(gateway, &found, &writer).await?;
        block.inherit_buffered();
        block.append_inherited().await
    };
    let outcome = append.await.inspect_err(|error| tracing::warn!(%error, "failed to append the data of a standby"));
    connection.acknowledge([0], if outcome.is_ok() { SUCCESS } else { ERROR }).await
}

/// Asks the gateway at `address` to sync. Returns `false` if it does not have the write.
async fn ask_to_sync(gateway: &Gateway, address: &str, writer: &BlockClaims, is_flush: bool) -> io::Result<bool> {
    if address.is_empty() {
        return Ok(false);
    }
    if gateway.topology.detected_address == address {
        return Ok(gateway.streams.sync(writer, is_flush).await);
    }
    let mut connection = connect_for(gateway, address, SYNC_STREAM, writer).await?;
    connection.send_message(&SyncOptions { is_flush }).await?;
    let response: PipelineAck = super::read_message(&mut connection.read).await?;
    Ok(response.reply == [SUCCESS])
}

/// Handles `SYNC_STREAM`, with which another gateway asks for a sync.
pub(super) async fn serve(mut connection: Connection, gateway: &Gateway) -> io::Result<()> {
    let claims = connection.receive_peer_claims(gateway).await?;
    let SyncOptions { is_flush } = connection.receive().await?;
    let status = if gateway.streams.sync(&claims, is_flush).await { SUCCESS } else { ERROR };
    connection.acknowledge([0], status).await
}

/// Opens the block of a lost stream as its `writer`.
async fn open_lost_block<'a>(
    gateway: &'a Gateway,
    found: &WriteStreamFound,
    writer: &'a BlockClaims,
) -> Result<OpenBlock<'a>, Error> {
    let file = OpenFile { length: found.length, ..OpenFile::from(writer) };
    OpenBlock::for_append(file, gateway, writer, None, &Default::default()).await
}

/// Appends the stored block of a lost stream to its file.
async fn append_lost_data(gateway: &Gateway, found: &WriteStreamFound) -> Result<(), Error> {
    let Some(claims) = found.stream.as_ref().map(writer_of).transpose()? else { return Ok(()) };
    let mut block = open_lost_block(gateway, found, &claims).await?;
    if found.stream.as_ref().is_some_and(|stream| stream.gateway.is_empty()) {
        // The stream's epoch is stale, and no writer is left to fence.
        block.writer.set_epoch(0);
    }
    block.inherit_stored(found).await?;
    block.append_inherited().await
}
