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

use super::handshake::Handshake;
use super::packet::{self, CHECKSUM};
use super::{Connection, STAND_BY, SUCCESS, VERSION, WRITER_IDLE_TIMEOUT};
use crate::hadoop::{BaseHeader, PacketHeader, PipelineAck};
use crate::protection::Protection;
use crate::state::standby_buffers::{BlockBuffer, Chunk};

/// LIMIT: maximum number of bytes that a standby buffers for one file. At this size the writing gateway syncs the file.
pub(super) const STANDBY_BYTES_MAX: u64 = 32 << 20;
/// Timeout of each exchange with the standby, after which the write continues without it. This is far below the
/// client's timeout.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which the standby keeps its data after the writing gateway fails. A client takes up to 70 s to notice the
/// failure.
pub(super) const RETENTION: Duration = Duration::from_secs(120);

/// The writing gateway's handle to the standby of a block.
pub(super) struct Standby {
    address: String,
    block: BaseHeader,
    protection: Option<(Handshake, Protection)>,
    unsent: Vec<Chunk>,
    /// The connection, which is open only while the standby has buffered data.
    connection: Option<Connection>,
}

impl Standby {
    pub fn new(address: String, block: BaseHeader) -> Self {
        Self { address, block, protection: None, unsent: Vec::new(), connection: None }
    }

    /// Protects the copies of the data at `level`, which is that of the client's own connection.
    pub fn protect(&mut self, handshake: Handshake, level: Protection) {
        self.protection = Some((handshake, level));
    }

    /// Queues received data for the next [`Self::replicate`].
    pub fn add(&mut self, offset: u64, bytes: Bytes) {
        self.unsent.push((offset, bytes));
    }

    /// Sends all queued data and waits until the standby confirms that it has buffered the data.
    pub async fn replicate(&mut self) -> io::Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        for (offset, bytes) in self.unsent.drain(..) {
            let header = PacketHeader { offset_in_block: offset as i64, ..PacketHeader::default() };
            connection.send(packet::encode(header, bytes)).await?;
        }
        connection
            .send(packet::encode(PacketHeader { sync_block: Some(true), ..PacketHeader::default() }, Bytes::new()))
            .await?;
        connection.receive::<PipelineAck>().await?;
        self.connection = Some(connection);
        Ok(())
    }

    async fn connect(&self) -> io::Result<Connection> {
        let mut connection =
            Connection::new(timeout(STANDBY_TIMEOUT, TcpStream::connect(&self.address)).await??, STANDBY_TIMEOUT)?;
        if let (Some((handshake, level)), Some(token)) = (&self.protection, &self.block.token) {
            handshake.initiate(&mut connection, token, *level).await.map_err(io::Error::other)?;
        }
        let [high, low] = VERSION.to_be_bytes();
        connection.send(&[high, low, STAND_BY][..]).await?;
        connection.send_message(&self.block).await?;
        Ok(connection)
    }

    /// Tells the standby to drop its data. Call once all received data is durable.
    pub async fn release(&mut self) {
        self.unsent.clear();
        if let Some(mut connection) = self.connection.take() {
            let end = PacketHeader { last_packet_in_block: true, ..PacketHeader::default() };
            // If this packet is lost, the standby drops the data after its retention time.
            connection.send(packet::encode(end, Bytes::new())).await.ok();
        }
    }
}

/// Receives data into `buffer` until the writing gateway releases it or the standby's memory is exhausted.
///
/// # Errors
/// Fails if the connection to the writing gateway is lost. Its client may then need the data for pipeline recovery.
pub(super) async fn receive_into(buffer: &BlockBuffer<'_>, connection: &mut Connection) -> io::Result<()> {
    loop {
        let packet =
            timeout(WRITER_IDLE_TIMEOUT, packet::read(&mut connection.read, buffer.memory(), connection.stall_timeout))
                .await??;
        packet.verify(&CHECKSUM)?;
        if packet.header.last_packet_in_block {
            return Ok(());
        }
        if packet.header.sync_block() {
            connection.send_message(&PipelineAck { seqno: 0, reply: vec![SUCCESS] }).await?;
            continue;
        }
        let Ok(reservation) = buffer.memory().reserve(packet.data.len() as u64).await else { return Ok(()) };
        buffer.push((packet.offset(), packet.data), reservation);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_client::memory::Memory;
    use ozone_common::config::ByteSize;
    use ozone_common::env::SystemRng;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::block_token::BlockClaims;
    use crate::hadoop::Token;
    use crate::state::standby_buffers::StandbyBuffers;

    /// Runs `writer` against a standby. Returns whether the standby finished without an error, and its buffered data.
    async fn run_with_standby(
        memory_max: ByteSize,
        protection: Option<Protection>,
        writer: impl AsyncFnOnce(Standby),
    ) -> (bool, Vec<Chunk>) {
        let memory = Memory::new(memory_max, STANDBY_TIMEOUT, metrics::Counter::noop());
        let handshake = Handshake { rng: Arc::new(SystemRng), memory };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (buffers, claims) = (StandbyBuffers::new(memory_max), BlockClaims::default());
        let earlier = buffers.begin(&claims);
        let buffer = buffers.begin(&claims);
        drop(earlier);
        let serving = async {
            let mut connection = Connection::new(listener.accept().await.unwrap().0, STANDBY_TIMEOUT).unwrap();
            if let Some(level) = protection {
                connection.read.read_exact(&mut [0; 4]).await.unwrap();
                handshake.accept(&mut connection, &[level], |_| Ok("password".into())).await.unwrap();
            }
            connection.read.read_exact(&mut [0; 3]).await.unwrap();
            connection.receive::<BaseHeader>().await.unwrap();
            receive_into(&buffer, &mut connection).await.is_ok()
        };
        let token = Some(Token { password: "password".into(), ..Token::default() });
        let block = BaseHeader { token, ..BaseHeader::default() };
        let mut standby = Standby::new(listener.local_addr().unwrap().to_string(), block);
        if let Some(level) = protection {
            standby.protect(handshake.clone(), level);
        }
        let (is_released, ()) = tokio::join!(serving, writer(standby));
        assert!(buffers.take(&BlockClaims { user: "another".into(), ..BlockClaims::default() }).is_empty());
        (is_released, buffers.take(&claims).into_iter().map(|(chunk, _)| chunk).collect())
    }

    #[tokio::test]
    async fn confirmed_data_survives_writing_gateway() {
        let dies = async |mut standby: Standby| {
            standby.add(0, "durable".into());
            standby.release().await;
            for (offset, bytes) in [(7, "one"), (10, "two")] {
                standby.add(offset, bytes.into());
                standby.replicate().await.unwrap();
            }
        };
        for protection in Protection::ALL.map(Some).into_iter().chain([None]) {
            assert_eq!(
                run_with_standby(ByteSize::mib(1), protection, dies).await,
                (false, vec![(7, "one".into()), (10, "two".into())])
            );
        }
    }

    #[tokio::test]
    async fn standby_without_memory_does_not_confirm() {
        let overflows = async |mut standby: Standby| {
            (0..3).for_each(|n| standby.add(n << 12, vec![0; 1 << 12].into()));
            standby.replicate().await.unwrap_err();
        };
        assert!(run_with_standby(ByteSize(8 << 10), None, overflows).await.0);
    }
}
