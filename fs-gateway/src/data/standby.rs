//! The standby protocol. A second gateway buffers the data that the first gateway acknowledges before it is durable, so
//! that a write survives the failure of either gateway.
//!
//! ```text
//!   client ──packets──▶ gateway ──▶ datanodes, OM
//!     ┆                    │ Standby: data that is acknowledged early; released once durable
//!     ┆ pipeline recovery  ▼
//!     └╌╌╌╌╌╌╌╌╌╌╌╌╌╌▶ standby: StandbyBuffers, in memory
//! ```
//! In pipeline recovery, a client resends only its unacknowledged packets to the remaining gateway. The invariant is
//! that, while the standby is reachable, every acknowledged byte is in the file or in the standby's buffers. Small
//! files and flushed logs are acknowledged only once they are durable, so they put no load on the standby.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::packet::{self, CHECKSUM};
use super::{SILENCE, STAND_BY, SUCCESS, VERSION, Wire};
use crate::hadoop::{BaseHeader, PacketHeader, PipelineAck};
use crate::state::standby_buffers::{Holding, Piece};

/// LIMIT: maximum number of bytes that a standby buffers for one file. At this size the writing gateway syncs the file.
pub(super) const HELD_MAX: u64 = 32 << 20;
/// Timeout of each exchange with the standby, after which the write continues without it. This is far below the
/// client's timeout.
const PATIENCE: Duration = Duration::from_secs(5);
/// Time for which the standby keeps its data after the writing gateway fails. A client takes up to 70 s to notice the
/// failure.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(120);

/// The writing gateway's handle to the standby of a block.
pub(super) struct Standby {
    address: String,
    block: BaseHeader,
    unsent: Vec<Piece>,
    /// The connection, which is open only while the standby has buffered data.
    wire: Option<Wire>,
}

impl Standby {
    pub fn new(address: String, block: BaseHeader) -> Self {
        Self { address, block, unsent: Vec::new(), wire: None }
    }

    /// Queues received data for the next [`Self::replicate`].
    pub fn add(&mut self, offset: u64, bytes: Bytes) {
        self.unsent.push((offset, bytes));
    }

    /// Sends all queued data and waits until the standby confirms that it has buffered the data.
    pub async fn hold(&mut self) -> io::Result<()> {
        let mut wire = match self.wire.take() {
            Some(wire) => wire,
            None => self.connect().await?,
        };
        for (offset, bytes) in self.unsent.drain(..) {
            let header = PacketHeader { offset_in_block: offset as i64, ..PacketHeader::default() };
            wire.send(packet::of(header, bytes)).await?;
        }
        wire.send(packet::of(PacketHeader { sync_block: Some(true), ..PacketHeader::default() }, Bytes::new())).await?;
        wire.request::<PipelineAck>().await?;
        self.wire = Some(wire);
        Ok(())
    }

    async fn connect(&self) -> io::Result<Wire> {
        let mut wire = Wire::new(timeout(PATIENCE, TcpStream::connect(&self.address)).await??, PATIENCE)?;
        let [high, low] = VERSION.to_be_bytes();
        wire.send(&[high, low, STAND_BY][..]).await?;
        wire.respond(&self.block).await?;
        Ok(wire)
    }

    /// Tells the standby to drop its data. Call once all received data is durable.
    pub async fn release(&mut self) {
        self.unsent.clear();
        if let Some(mut wire) = self.wire.take() {
            let end = PacketHeader { last_packet_in_block: true, ..PacketHeader::default() };
            // If this packet is lost, the standby drops the data after its retention time.
            wire.send(packet::of(end, Bytes::new())).await.ok();
        }
    }
}

/// Receives data into `buffer` until the writing gateway releases it or the standby's memory is exhausted.
///
/// # Errors
/// Fails if the connection to the writing gateway is lost. Its client may then need the data for pipeline recovery.
pub(super) async fn fill(holding: &Holding<'_>, wire: &mut Wire) -> io::Result<()> {
    loop {
        let packet = timeout(SILENCE, packet::read(&mut wire.read, holding.memory(), wire.stall)).await??;
        packet.verify(&CHECKSUM)?;
        if packet.header.last_packet_in_block {
            return Ok(());
        }
        if packet.header.sync_block() {
            wire.respond(&PipelineAck { seqno: 0, reply: vec![SUCCESS] }).await?;
            continue;
        }
        let Ok(room) = holding.memory().reserve(packet.data.len() as u64).await else { return Ok(()) };
        holding.push((packet.offset(), packet.data), room);
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::config::ByteSize;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::state::standby_buffers::Holdings;
    use crate::ticket::Ticket;

    /// Runs `writer` against a standby. Returns whether the standby finished without an error, and its buffered data.
    async fn check(room: ByteSize, writer: impl AsyncFnOnce(Standby)) -> (bool, Vec<Piece>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (holdings, ticket) = (Holdings::new(room), Ticket::default());
        let earlier = holdings.begin(&ticket);
        let holding = holdings.begin(&ticket);
        drop(earlier);
        let serving = async {
            let mut wire = Wire::new(listener.accept().await.unwrap().0, PATIENCE).unwrap();
            wire.read.read_exact(&mut [0; 3]).await.unwrap();
            wire.request::<BaseHeader>().await.unwrap();
            fill(&holding, &mut wire).await.is_ok()
        };
        let standby = Standby::new(listener.local_addr().unwrap().to_string(), BaseHeader::default());
        let (is_let_go, ()) = tokio::join!(serving, writer(standby));
        assert!(holdings.take(&Ticket { user: "another".into(), ..Ticket::default() }).is_empty());
        (is_let_go, holdings.take(&ticket).into_iter().map(|(piece, _)| piece).collect())
    }

    #[tokio::test]
    async fn what_a_standby_confirmed_outlives_the_gateway_that_sent_it() {
        let dies = async |mut standby: Standby| {
            standby.add(0, "durable".into());
            standby.release().await;
            for (offset, bytes) in [(7, "one"), (10, "two")] {
                standby.add(offset, bytes.into());
                standby.hold().await.unwrap();
            }
        };
        assert_eq!(check(ByteSize::mib(1), dies).await, (false, vec![(7, "one".into()), (10, "two".into())]));
    }

    #[tokio::test]
    async fn a_standby_without_room_confirms_nothing() {
        let overflows = async |mut standby: Standby| {
            (0..3).for_each(|n| standby.add(n << 12, vec![0; 1 << 12].into()));
            standby.hold().await.unwrap_err();
        };
        assert!(check(ByteSize(8 << 10), overflows).await.0);
    }
}
