//! The standby protocol. A second gateway buffers the data that the first gateway acknowledges before it is durable, so
//! that a write survives the failure of either gateway. It is needed only for data that the datanodes cannot return:
//! that of encrypted files, and the start of a stripe that is larger than the client's window (`block_write.rs`).
//!
//! ```text
//!   client ──packets──▶ gateway ──▶ datanodes, OM
//!     ┆                    │ Standby: data that is acknowledged early; released once durable
//!     ┆ pipeline recovery  ▼
//!     └╌╌╌╌╌╌╌╌╌╌╌╌╌╌▶ standby: StandbyBuffers, in memory
//! ```
//! In pipeline recovery, a client resends only its unacknowledged packets to the remaining gateway. The invariant is
//! that, while the standby is reachable, every acknowledged byte is on datanodes or in the standby's buffers. Small
//! files and flushed logs are acknowledged only once they are durable, so they put no load on the standby.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::time::timeout;

use super::packet::{self, CHECKSUM};
use super::peer::{self, EXCHANGE_TIMEOUT, Link};
use super::{Connection, STAND_BY, SUCCESS, WRITER_IDLE_TIMEOUT};
use crate::hadoop::{BaseHeader, PacketHeader, PipelineAck};
use crate::state::standby_buffers::{BlockBuffer, Chunk};

/// Time for which the standby keeps its data after the writing gateway fails. A client takes up to 70 s to notice the
/// failure.
pub(super) const RETENTION: Duration = Duration::from_secs(120);

/// The writing gateway's handle to the standby of a block.
pub(super) struct Standby {
    address: String,
    block: BaseHeader,
    link: Link,
    unsent: Vec<Chunk>,
    /// The connection, which is open only while the standby has buffered data.
    connection: Option<Connection>,
}

impl Standby {
    pub fn new(address: String, block: BaseHeader, link: Link) -> Self {
        Self { address, block, link, unsent: Vec::new(), connection: None }
    }

    /// Queues received data for the next [`Self::replicate`].
    pub fn add(&mut self, offset: u64, bytes: Bytes) {
        self.unsent.push((offset, bytes));
    }

    /// Sends all queued data and waits until the standby confirms that it has buffered the data.
    pub async fn replicate(&mut self) -> io::Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Box::pin(peer::connect(&self.address, &self.link, STAND_BY, &self.block)).await?,
        };
        for (offset, bytes) in self.unsent.drain(..) {
            let header = PacketHeader { offset_in_block: offset as i64, ..PacketHeader::default() };
            send(&mut connection, packet::encode(header, bytes)).await?;
        }
        let sync = PacketHeader { sync_block: Some(true), ..PacketHeader::default() };
        send(&mut connection, packet::encode(sync, Bytes::new())).await?;
        connection.receive::<PipelineAck>().await?;
        self.connection = Some(connection);
        Ok(())
    }

    /// Tells the standby to drop its data. Call once it is no longer needed.
    pub async fn release(&mut self) {
        self.unsent.clear();
        if let Some(mut connection) = self.connection.take() {
            let end = PacketHeader { last_packet_in_block: true, ..PacketHeader::default() };
            // If this packet is lost, the standby drops the data after its retention time.
            send(&mut connection, packet::encode(end, Bytes::new())).await.ok();
        }
    }
}

async fn send(connection: &mut Connection, bytes: impl Buf) -> io::Result<()> {
    timeout(EXCHANGE_TIMEOUT, connection.send(bytes)).await?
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
    use ozone_common::env::{Clock, SystemClock, SystemRng};
    use ozone_common::id::ClusterId;
    use ozone_rpc::pki::{Authority, CertificateRole, Subject};
    use ozone_rpc::tls::Tls;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::block_token::BlockClaims;
    use crate::data::ConnectionHandle;
    use crate::data::handshake::Handshake;
    use crate::data::peer::accept_tls;
    use crate::hadoop::Token;
    use crate::protection::Protection;
    use crate::state::standby_buffers::StandbyBuffers;

    const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);
    const DAY_MS: u64 = 24 * 3_600_000;

    fn authority() -> Authority {
        Authority::generate(CLUSTER, SystemClock.now_ms() - DAY_MS, 10 * DAY_MS).unwrap()
    }

    fn node(authority: &Authority, role: CertificateRole) -> Tls {
        let subject = Subject::new(CLUSTER, role, "node").unwrap();
        let (certificate, key) = authority.issue_with_key(&subject, SystemClock.now_ms(), DAY_MS).unwrap();
        Tls::new(vec![authority.certificate.clone()], vec![certificate], &key).unwrap()
    }

    /// Runs `writer` against a standby. Returns whether the standby finished without an error, and its buffered data.
    async fn run_with_standby(
        memory_max: ByteSize,
        link: Link,
        writer: impl AsyncFnOnce(Standby),
    ) -> (bool, Vec<Chunk>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (buffers, claims) = (StandbyBuffers::new(memory_max), BlockClaims::default());
        let earlier = buffers.begin(&claims);
        let buffer = buffers.begin(&claims);
        drop(earlier);
        let serving = async {
            let socket = listener.accept().await.unwrap().0;
            let mut connection = if let Link::Tls(tls) = &link {
                accept_tls(socket, ConnectionHandle::default(), tls, EXCHANGE_TIMEOUT).await.unwrap().0
            } else {
                let mut connection = Connection::new(socket, ConnectionHandle::default(), EXCHANGE_TIMEOUT).unwrap();
                if let Link::Sasl(handshake, level) = &link {
                    connection.read.read_exact(&mut [0; 4]).await.unwrap();
                    handshake.accept(&mut connection, &[*level], |_| Ok("password".into())).await.unwrap();
                }
                connection.read.read_exact(&mut [0; 3]).await.unwrap();
                connection
            };
            connection.receive::<BaseHeader>().await.unwrap();
            receive_into(&buffer, &mut connection).await.is_ok()
        };
        let token = Some(Token { password: "password".into(), ..Token::default() });
        let block = BaseHeader { token, ..BaseHeader::default() };
        let standby = Standby::new(listener.local_addr().unwrap().to_string(), block, link.clone());
        let (is_released, ()) = tokio::join!(serving, writer(standby));
        assert!(buffers.get(&BlockClaims { user: "another".into(), ..BlockClaims::default() }).is_empty());
        (is_released, buffers.get(&claims))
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
        let memory = Memory::new(ByteSize::mib(1), EXCHANGE_TIMEOUT, metrics::Counter::noop());
        let handshake = Handshake { rng: Arc::new(SystemRng), memory };
        let sasl = Protection::ALL.map(|level| Link::Sasl(handshake.clone(), level));
        for link in sasl.into_iter().chain([Link::Plain, Link::Tls(node(&authority(), CertificateRole::FsGateway))]) {
            assert_eq!(
                run_with_standby(ByteSize::mib(1), link, dies).await,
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
        assert!(run_with_standby(ByteSize(8 << 10), Link::Plain, overflows).await.0);
    }

    #[tokio::test]
    async fn tls_link_requires_a_filesystem_gateway_at_both_ends() {
        let authority = authority();
        let [gateway, datanode] =
            [CertificateRole::FsGateway, CertificateRole::Datanode].map(|role| node(&authority, role));
        let user = Tls::client(vec![authority.certificate.clone()]).unwrap();
        for (client, server, cause) in [
            (&user, &gateway, "requires the certificate of a filesystem gateway"),
            (&datanode, &gateway, "requires the certificate of a filesystem gateway"),
            (&gateway, &datanode, "is required"),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let mut standby = Standby::new(address, BaseHeader::default(), Link::Tls(client.clone()));
            standby.add(0, "secret".into());
            let serving = async {
                let (socket, mut first) = (listener.accept().await.unwrap().0, [0]);
                socket.peek(&mut first).await.unwrap();
                assert_eq!(first, [crate::data::TLS_HANDSHAKE]);
                accept_tls(socket, ConnectionHandle::default(), server, EXCHANGE_TIMEOUT).await.map(drop)
            };
            let (served, sent) = tokio::join!(serving, standby.replicate());
            let errors = format!("{}; {}", served.unwrap_err(), sent.unwrap_err());
            assert!(errors.contains(cause), "{errors}");
        }
    }
}
