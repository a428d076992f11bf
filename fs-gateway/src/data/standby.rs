//! A second gateway holds what the first answered before it was durable, so that a write outlives either.
//!
//! ```text
//!   client ──packets──▶ gateway ──▶ datanodes, OM
//!     ┆                    │ Standby: what is answered early; "let go" once it is durable
//!     ┆ pipeline recovery  ▼
//!     └╌╌╌╌╌╌╌╌╌╌╌╌╌╌▶ standby: Holdings, in memory
//! ```
//! A client forgets what was answered and sends the rest again to what is left of its pipeline. Invariant, while the standby is reached: every byte that was answered is in
//! the file or in its holdings. Small files and logs that are flushed are answered only once durable, so they cost the standby nothing.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::packet::{self, CHECKSUM};
use super::{SILENCE, STAND_BY, SUCCESS, VERSION, Wire};
use crate::hadoop::{BaseHeader, PacketHeader, PipelineAck};
use crate::state::standby_buffers::{Holding, Piece};

/// LIMIT: bytes of a file that a standby holds; then they are made durable.
pub(super) const HELD_MAX: u64 = 32 << 20;
/// How long a standby may take for a step before the block goes on without it; far less than a client waits.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long bytes are kept for a client whose gateway is gone: longer than it takes to notice (70 s).
pub(super) const KEPT_FOR: Duration = Duration::from_secs(120);

/// The standby of a block, as the gateway that writes it sees it.
pub(super) struct Standby {
    address: String,
    block: BaseHeader,
    unsent: Vec<Piece>,
    /// While it holds something.
    wire: Option<Wire>,
}

impl Standby {
    pub fn new(address: String, block: BaseHeader) -> Self {
        Self { address, block, unsent: Vec::new(), wire: None }
    }

    /// More bytes came.
    pub fn add(&mut self, offset: u64, bytes: Bytes) {
        self.unsent.push((offset, bytes));
    }

    /// Returns once it holds all that came.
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

    /// All that came is durable.
    pub async fn release(&mut self) {
        self.unsent.clear();
        if let Some(mut wire) = self.wire.take() {
            let end = PacketHeader { last_packet_in_block: true, ..PacketHeader::default() };
            // Where it does not hear that, it lets go later by itself.
            wire.send(packet::of(end, Bytes::new())).await.ok();
        }
    }
}

/// Takes bytes until they are not needed any more, or there is no room for them.
///
/// # Errors
/// The other gateway is gone: its client may come for them.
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

    /// Runs both ends; gives whether the standby was let go, and what it holds then.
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
