//! HDFS's data transfer protocol, version 28. In this protocol the gateway acts as a DataNode.
//!
//! A connection carries one operation at a time. A block read ends with the client's read status, and a block write
//! ends with the acknowledgement of the last packet.

mod due;
mod packet;
mod read;
mod standby;
mod write;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::pacing::{Paced, Pacing};
use ozone_rpc::stall::StallLimit;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::config::MESSAGE_TIMEOUT_MAX;
use crate::hadoop::{BaseHeader, BlockOpResponse};
use crate::state::Gateway;
use crate::ticket::Ticket;

const VERSION: u16 = 28;
/// Opcodes of the operations.
const WRITE_BLOCK: u8 = 80;
const READ_BLOCK: u8 = 81;
const BLOCK_CHECKSUM: u8 = 85;
/// An extension that only gateways use with each other. HDFS has no such opcode.
const STAND_BY: u8 = 120;
/// Status codes of responses.
const SUCCESS: u32 = 0;
const ERROR: u32 = 1;
const ERROR_CHECKSUM: u32 = 2;
const ERROR_INVALID: u32 = 3;
const ERROR_ACCESS_TOKEN: u32 = 5;
const ERROR_UNSUPPORTED: u32 = 7;
/// LIMIT: maximum size of a request in bytes. A request contains only a path and some names.
const REQUEST_MAX: usize = 64 << 10;
/// Time for which a connection may wait for its next operation. Clients cache idle connections for less than this.
const IDLE: Duration = Duration::from_secs(30);
/// Time for which the writer of a block may send nothing. Clients send a heartbeat every 30 s.
const SILENCE: Duration = Duration::from_secs(300);
/// Time that a block transfer in progress gets to finish when the gateway shuts down.
const DRAIN: Duration = Duration::from_secs(60);

/// A data transfer connection to a client or to another gateway.
struct Wire {
    read: BufReader<OwnedReadHalf>,
    write: Paced<StallLimit<OwnedWriteHalf>>,
    pacing: Arc<Pacing>,
    /// Time within which the peer must finish sending or receiving a message.
    stall: Duration,
}

/// The action to take on a connection after an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Keep the connection open for another operation.
    Goes,
    /// Close the connection. The client expects no more data.
    Ends,
}

/// Serves one connection until the client closes it or the gateway shuts down.
pub(crate) async fn serve(stream: TcpStream, gateway: Arc<Gateway>, shutdown: CancellationToken) -> io::Result<()> {
    let wire = Wire::new(stream, gateway.config.stall_timeout.duration())?;
    let drained = async {
        shutdown.cancelled().await;
        tokio::time::sleep(DRAIN).await;
    };
    tokio::select! {
        ended = wire.pacing.clone().scope(Box::pin(serve_operations(wire, &gateway, &shutdown))) => ended,
        () = drained => Err(io::Error::new(io::ErrorKind::TimedOut, "block transfer timed out during shutdown")),
    }
}

async fn serve_operations(mut wire: Wire, gateway: &Gateway, shutdown: &CancellationToken) -> io::Result<()> {
    loop {
        // Shutdown closes idle connections, but does not interrupt a block transfer.
        let mut head = [0; 3];
        let waiting = shutdown.run_until_cancelled(timeout(IDLE, wire.read.read_exact(&mut head)));
        let Some(Ok(Ok(_))) = waiting.await else { return Ok(()) };
        let [high, low, operation] = head;
        let version = u16::from_be_bytes([high, low]);
        if version != VERSION {
            let text = format!("unsupported data transfer protocol version {version}; expected {VERSION}");
            return wire.refuse(&Error::new(ErrorCode::NotSupported, text)).await;
        }
        let next = match operation {
            READ_BLOCK => {
                let request = wire.operation().await?;
                read::read_block(&mut wire, gateway, request).await?
            }
            WRITE_BLOCK => {
                let request = wire.operation().await?;
                write::write_block(&mut wire, gateway, request).await?
            }
            BLOCK_CHECKSUM => {
                let request = wire.operation().await?;
                read::checksum(&mut wire, gateway, request).await?
            }
            STAND_BY => return shutdown.run_until_cancelled(stand_by(wire, gateway)).await.unwrap_or(Ok(())),
            other => {
                let text = format!("unsupported data transfer operation {other}");
                wire.refuse(&Error::new(ErrorCode::NotSupported, text)).await?;
                Next::Ends
            }
        };
        if next == Next::Ends {
            return Ok(());
        }
    }
}

/// Buffers write data as the standby of another gateway. If that gateway dies, keeps the data for the client's pipeline
/// recovery.
async fn stand_by(mut wire: Wire, gateway: &Gateway) -> io::Result<()> {
    let ticket = gateway.ticket_to_write(&wire.request().await?).map_err(io::Error::other)?;
    if ticket.standby.is_empty() {
        return Err(io::Error::other("standby request rejected: the block token names no standby"));
    }
    let holding = gateway.holdings.begin(&ticket);
    let outcome = standby::fill(&holding, &mut wire).await;
    drop(wire);
    if outcome.is_err() && !holding.is_empty() {
        tokio::time::sleep(standby::KEPT_FOR).await;
    }
    outcome
}

impl Gateway {
    /// Verifies the block token in a request header and returns its claims.
    fn ticket(&self, header: &BaseHeader) -> Result<Ticket, Error> {
        Ticket::open(header.token.as_ref(), &self.key, self.env.clock.now_ms())
    }

    fn ticket_to_write(&self, header: &BaseHeader) -> Result<Ticket, Error> {
        match self.ticket(header)? {
            Ticket { lease: 0, .. } => Err(Error::new(ErrorCode::InvalidToken, "the block token is read-only")),
            ticket => Ok(ticket),
        }
    }
}

impl Wire {
    fn new(stream: TcpStream, stall: Duration) -> io::Result<Self> {
        ozone_rpc::socket::tune(&stream)?;
        let (read, write) = stream.into_split();
        let pacing = Pacing::new();
        let write = Paced::new(StallLimit::of_socket(write, stall, pacing.clone()), pacing.clone());
        Ok(Self { read: BufReader::new(read), write, pacing, stall })
    }

    /// Reads a message that the peer must send without delay.
    async fn request<M: Message + Default>(&mut self) -> io::Result<M> {
        match timeout(self.stall.min(MESSAGE_TIMEOUT_MAX), read_message(&mut self.read)).await {
            Ok(read) => read,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a complete message")),
        }
    }

    /// Reads the request of an operation. If the request is malformed, also sends an error response to the client.
    async fn operation<M: Message + Default>(&mut self) -> io::Result<M> {
        let error = match self.request().await {
            Ok(request) => return Ok(request),
            Err(error) => error,
        };
        if error.kind() == io::ErrorKind::InvalidData {
            let refusal = Error::invalid(format!("the request is malformed: {error}"));
            self.refuse(&refusal).await?;
        }
        Err(error)
    }

    async fn respond(&mut self, message: &impl Message) -> io::Result<()> {
        self.send(message.encode_length_delimited_to_vec().as_slice()).await
    }

    async fn send(&mut self, mut bytes: impl Buf) -> io::Result<()> {
        self.write.write_all_buf(&mut bytes).await?;
        self.write.flush().await
    }

    /// Sends the error response of a failed operation.
    async fn refuse(&mut self, error: &Error) -> io::Result<()> {
        tracing::debug!(%error, "data transfer operation failed");
        let status = match error.code {
            ErrorCode::InvalidToken => ERROR_ACCESS_TOKEN,
            ErrorCode::InvalidArgument => ERROR_INVALID,
            ErrorCode::NotSupported => ERROR_UNSUPPORTED,
            _ => ERROR,
        };
        self.respond(&BlockOpResponse { status, message: Some(error.to_string()), ..BlockOpResponse::default() }).await
    }
}

/// Reads a protobuf message that is prefixed with its length as a varint.
async fn read_message<M: Message + Default>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    let malformed = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    let mut length = 0;
    for shift in (0..35).step_by(7) {
        let byte = from.read_u8().await?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    if length > REQUEST_MAX {
        return Err(malformed(format!("a request of {length} bytes exceeds the maximum of {REQUEST_MAX}")));
    }
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes).await?;
    M::decode(Bytes::from(bytes)).map_err(|error| malformed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpListener;

    use super::*;
    use crate::hadoop::OpReadBlock;

    #[tokio::test]
    async fn who_stops_in_the_middle_of_a_request_is_let_go() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut wire = Wire::new(listener.accept().await.unwrap().0, Duration::from_millis(50)).unwrap();
        client.write_all(&[100, 1, 2, 3]).await.unwrap();
        let error = wire.request::<OpReadBlock>().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_malformed_request_is_answered() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Bytes that are not valid protobuf, and a declared length of 2 MiB.
        for junk in [[2_u8, 0xff, 0xff], [0xff, 0xff, 0x7f]] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let mut wire = Wire::new(listener.accept().await.unwrap().0, IDLE).unwrap();
            client.write_all(&junk).await.unwrap();
            wire.operation::<OpReadBlock>().await.unwrap_err();
            drop(wire);
            let answer: BlockOpResponse = read_message(&mut client).await.unwrap();
            assert_eq!(answer.status, ERROR_INVALID);
        }
    }
}
