//! HDFS's data transfer protocol, version 28. In this protocol the gateway acts as a DataNode.
//!
//! A connection carries one operation at a time. A block read ends with the client's read status, and a block write
//! ends with the acknowledgement of the last packet. A SASL handshake (`handshake.rs`) may precede the first operation.
//! In a cluster with certificates, other gateways connect to the same port with mutual TLS (`peer.rs`).

mod block_write;
pub(crate) mod due_streams;
mod fan_out;
mod handshake;
mod open_block;
mod packet;
mod peer;
mod pending_acks;
mod read;
mod receive;
mod settlement;
#[cfg(test)]
mod simulation;
mod standby;
pub(crate) mod unsynced;
mod write;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::connections::ConnectionHandle;
use ozone_rpc::pacing::{Paced, Pacing};
use ozone_rpc::socket_owner::SocketOwner;
use ozone_rpc::stall::StallLimit;
use ozone_rpc::tls;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::handshake::{Handshake, MAGIC};
pub(crate) use self::pending_acks::may_be_hidden_flush;
use crate::auth::{self, Origin, Protocol};
use crate::block_token::BlockClaims;
use crate::config::MESSAGE_TIMEOUT_MAX;
use crate::hadoop::{BaseHeader, BlockOpResponse, PipelineAck};
use crate::protection::Protection;
use crate::sasl::level_names;
use crate::sasl::stream::{ProtectedReader, ProtectedWriter};
use crate::state::Gateway;

const VERSION: u16 = 28;
/// Opcodes of the operations.
const WRITE_BLOCK: u8 = 80;
const READ_BLOCK: u8 = 81;
const BLOCK_CHECKSUM: u8 = 85;
/// Extensions that only gateways use with each other. HDFS has no such opcodes.
const STAND_BY: u8 = 120;
const SYNC_STREAM: u8 = 121;
const APPEND_STANDBY: u8 = 122;
/// The first byte of a TLS connection. No request of a client starts with it.
const TLS_HANDSHAKE: u8 = 22;
/// Status codes of responses.
const SUCCESS: u32 = 0;
const ERROR: u32 = 1;
const ERROR_CHECKSUM: u32 = 2;
const ERROR_INVALID: u32 = 3;
const ERROR_ACCESS_TOKEN: u32 = 5;
const ERROR_UNSUPPORTED: u32 = 7;
const OOB_RESTART: u32 = 8;
/// LIMIT: maximum size of a request in bytes. A request contains only a path and some names.
const REQUEST_MAX: usize = 64 << 10;
/// Time for which a connection may wait for its next operation. Clients cache idle connections for less than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the writer of a block may send nothing. Clients send a heartbeat every 30 s.
const WRITER_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// The halves of a socket, with or without TLS.
type ReadHalf = Box<dyn AsyncRead + Send + Sync + Unpin>;
type WriteHalf = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// A data transfer connection to a client or to another gateway.
struct Connection {
    read: BufReader<ProtectedReader<ReadHalf>>,
    write: ProtectedWriter<WriteHalf>,
    local: IpAddr,
    peer: IpAddr,
    /// The level that a handshake negotiated, if there was one.
    protection: Option<Protection>,
    pacing: Arc<Pacing>,
    /// Counts as authenticated from the first valid block token.
    handle: ConnectionHandle,
    /// Time within which the peer must finish sending or receiving a message.
    stall_timeout: Duration,
}

/// The action to take on a connection after an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionAction {
    /// Keep the connection open for another operation.
    KeepAlive,
    /// Close the connection. The client expects no more data.
    Close,
}

/// Waits for a connection's first byte, and leaves it unread. Returns `None` if none comes.
pub(crate) async fn peek(stream: &TcpStream, shutdown: &CancellationToken) -> Option<u8> {
    let mut first = [0];
    let waiting = shutdown.run_until_cancelled(timeout(IDLE_TIMEOUT, stream.peek(&mut first)));
    matches!(waiting.await, Some(Ok(Ok(1)))).then_some(first[0])
}

/// Serves one connection, which begins with the byte `first`, until the client closes it or the gateway shuts down.
pub(crate) async fn serve(
    (stream, first): (TcpStream, u8),
    handle: ConnectionHandle,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let stall_timeout = gateway.config.stall_timeout.duration();
    if let Some(tls) = gateway.tls.as_ref().filter(|_| first == TLS_HANDSHAKE) {
        let serving = async {
            let (connection, operation) = peer::accept_tls(stream, handle, tls, stall_timeout).await?;
            serve_peer(connection, &gateway, operation).await
        };
        // The future is boxed, so that the connections of clients do not pay for its state.
        return shutdown.run_until_cancelled(Box::pin(serving)).await.unwrap_or(Ok(()));
    }
    let connection = Connection::new(stream, handle, stall_timeout)?;
    connection.pacing.clone().scope(Box::pin(serve_operations(connection, &gateway, &shutdown))).await
}

async fn serve_operations(
    mut connection: Connection,
    gateway: &Gateway,
    shutdown: &CancellationToken,
) -> io::Result<()> {
    loop {
        // Shutdown closes idle connections, but does not interrupt a block transfer.
        let mut header = [0; 3];
        let waiting = shutdown.run_until_cancelled(timeout(IDLE_TIMEOUT, connection.read.read_exact(&mut header)));
        let Some(Ok(Ok(_))) = waiting.await else { return Ok(()) };
        if header == MAGIC[..3] && connection.protection.is_none() {
            accept_handshake(&mut connection, gateway).await?;
            continue;
        }
        let required = &gateway.config.data_transfer_protection;
        if connection.protection.is_none() && !required.is_empty() {
            let text = format!("the gateway requires dfs.data.transfer.protection={}", level_names(required));
            return connection.send_error(&Error::new(ErrorCode::Unauthenticated, text)).await;
        }
        let [high, low, operation] = header;
        let version = u16::from_be_bytes([high, low]);
        if version != VERSION {
            let text = format!("unsupported data transfer protocol version {version}; expected {VERSION}");
            return connection.send_error(&Error::new(ErrorCode::NotSupported, text)).await;
        }
        let _transfer = (!matches!(operation, STAND_BY..=APPEND_STANDBY)).then(|| gateway.transfers.begin());
        let action = match operation {
            READ_BLOCK => {
                let request = connection.read_request().await?;
                read::read_block(&mut connection, gateway, request).await?
            }
            WRITE_BLOCK => {
                let request = connection.read_request().await?;
                write::write_block(&mut connection, gateway, request).await?
            }
            BLOCK_CHECKSUM => {
                let request = connection.read_request().await?;
                read::checksum(&mut connection, gateway, request).await?
            }
            STAND_BY..=APPEND_STANDBY if gateway.tls.is_some() => {
                let error = Error::new(ErrorCode::Unauthenticated, "a request between gateways requires mutual TLS");
                // The peer would take any response for a confirmation.
                connection.audit_refusal(&error);
                return Err(io::Error::other(error));
            }
            STAND_BY..=APPEND_STANDBY => {
                return shutdown
                    .run_until_cancelled(serve_peer(connection, gateway, operation))
                    .await
                    .unwrap_or(Ok(()));
            }
            other => {
                let text = format!("unsupported data transfer operation {other}");
                connection.send_error(&Error::new(ErrorCode::NotSupported, text)).await?;
                ConnectionAction::Close
            }
        };
        if action == ConnectionAction::Close {
            return Ok(());
        }
    }
}

/// Performs the SASL handshake, of whose [`MAGIC`] all bytes but the last were read.
async fn accept_handshake(connection: &mut Connection, gateway: &Gateway) -> io::Result<()> {
    if timeout(IDLE_TIMEOUT, connection.read.read_u8()).await?? != MAGIC[3] {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the SASL handshake has an invalid magic number"));
    }
    let required = gateway.config.data_transfer_protection.as_slice();
    let levels = if required.is_empty() { &Protection::ALL[..] } else { required };
    let password_of = |identifier: &[u8]| BlockClaims::password(identifier, &gateway.keys);
    let Err(error) = gateway.handshake().accept(connection, levels, password_of).await else { return Ok(()) };
    connection.audit_refusal(&error);
    handshake::send_refusal(connection, &error).await?;
    Err(io::Error::other(error))
}

/// Serves the request of another gateway.
async fn serve_peer(connection: Connection, gateway: &Gateway, operation: u8) -> io::Result<()> {
    match operation {
        STAND_BY => serve_standby(connection, gateway).await,
        SYNC_STREAM => unsynced::serve(connection, gateway).await,
        _ => Box::pin(unsynced::serve_append(connection, gateway)).await,
    }
}

/// Buffers write data as the standby of another gateway. If that gateway dies, keeps the data for the client's pipeline
/// recovery.
async fn serve_standby(mut connection: Connection, gateway: &Gateway) -> io::Result<()> {
    let claims = connection.receive_peer_claims(gateway).await?;
    if claims.standby.is_empty() {
        return Err(io::Error::other("standby request rejected: the block token names no standby"));
    }
    let buffer = gateway.standby_buffers.begin(&claims);
    let outcome = standby::receive_into(&buffer, &mut connection).await;
    drop(connection);
    if outcome.is_err() && !buffer.is_empty() {
        tokio::time::sleep(standby::RETENTION).await;
    }
    outcome
}

impl Gateway {
    fn handshake(&self) -> Handshake {
        Handshake { rng: self.env.rng.clone(), memory: self.message_memory.clone() }
    }

    /// Verifies the block token in a request header and returns its claims.
    fn verify_block_token(&self, header: &BaseHeader, client: &ConnectionHandle) -> Result<BlockClaims, Error> {
        BlockClaims::verify(header.token.as_ref(), &self.keys, self.env.clock.now_ms())
            .inspect(|_| client.set_authenticated())
    }

    fn verify_write_token(&self, header: &BaseHeader, client: &ConnectionHandle) -> Result<BlockClaims, Error> {
        match self.verify_block_token(header, client)? {
            BlockClaims { lease: 0, .. } => Err(Error::new(ErrorCode::InvalidToken, "the block token is read-only")),
            claims => Ok(claims),
        }
    }
}

impl Connection {
    fn new(stream: TcpStream, handle: ConnectionHandle, stall_timeout: Duration) -> io::Result<Self> {
        ozone_rpc::socket::tune(&stream)?;
        let local = stream.local_addr()?.ip();
        let peer = stream.peer_addr()?.ip();
        let (read, write) = stream.into_split();
        let pacing = Pacing::new();
        let write = Paced::new(StallLimit::for_socket(write, stall_timeout, pacing.clone()), pacing.clone());
        let (read, write): (ReadHalf, WriteHalf) = (Box::new(read), Box::new(write));
        let (read, write) = (ProtectedReader::buffered(read), ProtectedWriter::new(write));
        Ok(Self { read, write, local, peer, protection: None, pacing, handle, stall_timeout })
    }

    /// Creates a connection between two gateways. Its writes have no timeout of their own.
    fn encrypted(
        stream: tls::Stream,
        handle: ConnectionHandle,
        local: IpAddr,
        peer: IpAddr,
        stall_timeout: Duration,
    ) -> Self {
        let (read, write) = tokio::io::split(stream);
        let (read, write): (ReadHalf, WriteHalf) = (Box::new(read), Box::new(write));
        let (read, write) = (ProtectedReader::buffered(read), ProtectedWriter::new(write));
        Self {
            read,
            write,
            local,
            peer,
            protection: Some(Protection::Privacy),
            pacing: Pacing::new(),
            handle,
            stall_timeout,
        }
    }

    /// Audits that the peer failed to authenticate.
    fn audit_refusal(&self, error: &Error) {
        let is_encrypted = self.protection == Some(Protection::Privacy);
        let origin = Origin::new(self.peer, SocketOwner::Unknown, Protocol::Hdfs, is_encrypted);
        auth::audit_refusal(origin, "", &error.clone().into());
    }

    /// Reads a message that the peer must send without delay.
    async fn receive<M: Message + Default>(&mut self) -> io::Result<M> {
        self.receive_at_most(REQUEST_MAX).await
    }

    async fn receive_at_most<M: Message + Default>(&mut self, size_max: usize) -> io::Result<M> {
        match timeout(self.stall_timeout.min(MESSAGE_TIMEOUT_MAX), read_at_most(&mut self.read, size_max)).await {
            Ok(read) => read,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a complete message")),
        }
    }

    /// Reads the request of an operation. If the request is malformed, also sends an error response to the client.
    async fn read_request<M: Message + Default>(&mut self) -> io::Result<M> {
        let error = match self.receive().await {
            Ok(request) => return Ok(request),
            Err(error) => error,
        };
        if error.kind() == io::ErrorKind::InvalidData {
            let rejection = Error::invalid(format!("the request is malformed: {error}"));
            self.send_error(&rejection).await?;
        }
        Err(error)
    }

    async fn send_message(&mut self, message: &impl Message) -> io::Result<()> {
        self.send(message.encode_length_delimited_to_vec().as_slice()).await
    }

    async fn send(&mut self, mut bytes: impl Buf) -> io::Result<()> {
        self.write.write_all_buf(&mut bytes).await?;
        self.write.flush().await
    }

    /// Acknowledges packets, all with the same status.
    async fn acknowledge(&mut self, seqnos: impl IntoIterator<Item = i64>, status: u32) -> io::Result<()> {
        let encode_ack = |seqno| PipelineAck { seqno, reply: vec![status] }.encode_length_delimited_to_vec();
        let acks: Vec<u8> = seqnos.into_iter().flat_map(encode_ack).collect();
        self.send(acks.as_slice()).await
    }

    /// Sends the error response of a failed operation.
    async fn send_error(&mut self, error: &Error) -> io::Result<()> {
        tracing::debug!(%error, "data transfer operation failed");
        if matches!(error.code, ErrorCode::InvalidToken | ErrorCode::Unauthenticated) {
            self.audit_refusal(error);
        }
        let status = match error.code {
            ErrorCode::InvalidToken => ERROR_ACCESS_TOKEN,
            ErrorCode::InvalidArgument => ERROR_INVALID,
            ErrorCode::NotSupported => ERROR_UNSUPPORTED,
            _ => ERROR,
        };
        self.send_message(&BlockOpResponse { status, message: Some(error.to_string()), ..BlockOpResponse::default() })
            .await
    }
}

/// Reads a protobuf message that is prefixed with its length as a varint.
async fn read_message<M: Message + Default>(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    read_at_most(reader, REQUEST_MAX).await
}

async fn read_at_most<M: Message + Default>(reader: &mut (impl AsyncRead + Unpin), size_max: usize) -> io::Result<M> {
    let malformed = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    let mut length = 0;
    for shift in (0..35).step_by(7) {
        let byte = reader.read_u8().await?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    if length > size_max {
        return Err(malformed(format!("a request of {length} bytes exceeds the maximum of {size_max}")));
    }
    let mut bytes = vec![0; length];
    reader.read_exact(&mut bytes).await?;
    M::decode(Bytes::from(bytes)).map_err(|error| malformed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpListener;

    use super::*;
    use crate::hadoop::OpReadBlock;

    #[tokio::test]
    async fn incomplete_request_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut connection =
            Connection::new(listener.accept().await.unwrap().0, ConnectionHandle::default(), Duration::from_millis(50))
                .unwrap();
        client.write_all(&[100, 1, 2, 3]).await.unwrap();
        let error = connection.receive::<OpReadBlock>().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn malformed_request_gets_error_response() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Bytes that are not valid protobuf, and a declared length of 2 MiB.
        for junk in [[2_u8, 0xff, 0xff], [0xff, 0xff, 0x7f]] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let mut connection =
                Connection::new(listener.accept().await.unwrap().0, ConnectionHandle::default(), IDLE_TIMEOUT).unwrap();
            client.write_all(&junk).await.unwrap();
            connection.read_request::<OpReadBlock>().await.unwrap_err();
            drop(connection);
            let response: BlockOpResponse = read_message(&mut client).await.unwrap();
            assert_eq!(response.status, ERROR_INVALID);
        }
    }
}
