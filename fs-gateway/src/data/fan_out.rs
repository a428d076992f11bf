//! The standby's part in a fan-out write, in which the client sends each packet to every gateway of the pipeline
//! itself. HBase's `asyncfs` log writes in this way.
//!
//! ```text
//!   client ─┬─packets──▶ first gateway ──▶ datanodes, OM     acknowledges only durable data
//!           └─packets──▶ standby                             verifies and acknowledges, but stores nothing
//! ```
//! The client counts a packet as written once all gateways have acknowledged it, so the first gateway's acknowledgement
//! carries the promise. A client that writes only to the standby must not get that promise. The standby therefore
//! delays its first acknowledgement until the file contains the packet.

use std::io;
use std::time::Duration;

use ozone_client::fs::path::ResolvedPath;
use ozone_common::{Error, ErrorCode};
use tokio::time::{Instant, sleep, timeout};

use super::packet::{self, HEARTBEAT_SEQNO};
use super::{Connection, ERROR, ERROR_CHECKSUM, SUCCESS, WRITER_IDLE_TIMEOUT};
use crate::block_token::BlockClaims;
use crate::hadoop::OpWriteBlock;
use crate::state::Gateway;

/// First and longest pause between two checks of the file's length.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Acknowledges the packets of a block that the client also sends to the first gateway.
pub(super) async fn acknowledge_copies(
    connection: &mut Connection,
    gateway: &Gateway,
    request: &OpWriteBlock,
    claims: &BlockClaims,
) -> io::Result<()> {
    let mut is_stored_elsewhere = false;
    loop {
        let next = packet::read(&mut connection.read, &gateway.memory, connection.stall_timeout);
        let packet = timeout(WRITER_IDLE_TIMEOUT.max(connection.stall_timeout), next).await??;
        let header = packet.header;
        let length = packet.data.len() as u64;
        if let Err(error) = packet.verify(&request.requested_checksum) {
            connection.acknowledge([header.seqno], ERROR_CHECKSUM).await?;
            return Err(error);
        }
        let end = claims.start.saturating_add(packet.offset()).saturating_add(length);
        drop(packet);
        if !is_stored_elsewhere && length != 0 {
            if let Err(error) = await_length(gateway, claims, &request.header.client_name, end).await {
                tracing::warn!(%error, "rejected a block write that reached the standby gateway");
                return connection.acknowledge([header.seqno], ERROR).await;
            }
            is_stored_elsewhere = true;
        }
        connection.acknowledge([header.seqno], SUCCESS).await?;
        if header.last_packet_in_block && header.seqno != HEARTBEAT_SEQNO {
            return Ok(());
        }
    }
}

/// Waits until the file that `client` is writing has at least `length` bytes.
async fn await_length(gateway: &Gateway, claims: &BlockClaims, client: &str, length: u64) -> Result<(), Error> {
    let deadline = Instant::now() + gateway.config.request_timeout.duration();
    let mut pause = POLL_INTERVAL_MIN;
    while Instant::now() < deadline {
        match gateway.resume(claims, client, 0).await {
            Ok(file) if file.length >= length => return Ok(()),
            Ok(_) => sleep(pause).await,
            // The first gateway may already have received the whole block and closed the file.
            Err(error) if error.code == ErrorCode::LeaseEnded => {
                let location = ResolvedPath::In(claims.address(), claims.path.clone());
                let status = gateway.fs.status(&gateway.block_context(claims), &location).await?;
                return if status.last_lease == claims.lease && status.length >= length { Ok(()) } else { Err(error) };
            }
            Err(error) => return Err(error),
        }
        pause = POLL_INTERVAL_MAX.min(2 * pause);
    }
    Err(Error::new(ErrorCode::DeadlineExceeded, "the first gateway of the pipeline has not stored the data"))
}
