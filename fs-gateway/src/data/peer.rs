//! Connections between gateways, on the data transfer port.
//!
//! In a cluster with certificates, they use mutual TLS, and both ends must be filesystem gateways.

use std::io;
use std::time::Duration;

use ozone_common::{Error, ErrorCode};
use ozone_rpc::connections::ConnectionHandle;
use ozone_rpc::pki::CertificateRole;
use ozone_rpc::tls::Tls;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::handshake::Handshake;
use super::{APPEND_STANDBY, Connection, STAND_BY, VERSION};
use crate::auth::Protocol;
use crate::block_token::BlockClaims;
use crate::hadoop::BaseHeader;
use crate::protection::Protection;
use crate::state::Gateway;
use crate::state::topology::split_address;

/// Timeout of each step of connecting to another gateway.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of each exchange with another gateway. It allows for a full link, and is still below a client's timeout.
pub(super) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The protection of a connection to another gateway.
#[derive(Clone)]
pub(super) enum Link {
    Plain,
    Sasl(Handshake, Protection),
    Tls(Tls),
}

impl Link {
    /// Chooses TLS if the cluster uses certificates, and otherwise SASL at `level`, if there is one.
    pub fn new(gateway: &Gateway, level: Option<Protection>) -> Self {
        match (&gateway.tls, level) {
            (Some(tls), _) => Self::Tls(tls.clone()),
            (None, Some(level)) => Self::Sasl(gateway.handshake(), level),
            (None, None) => Self::Plain,
        }
    }
}

/// Connects to the gateway at `address`, and starts `operation` on the block of a write token.
pub(super) async fn connect(address: &str, link: &Link, operation: u8, block: &BaseHeader) -> io::Result<Connection> {
    let address = split_address(address).ok_or_else(|| io::Error::other(format!("`{address}` is not `host:port`")))?;
    let unreachable = |_| io::Error::new(io::ErrorKind::HostUnreachable, "connection timeout");
    let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.map_err(unreachable)??;
    let mut connection = match link {
        Link::Tls(tls) => {
            ozone_rpc::socket::tune(&socket)?;
            let local = socket.local_addr()?.ip();
            let peer = socket.peer_addr()?.ip();
            let connected = timeout(CONNECT_TIMEOUT, tls.connect(socket, CertificateRole::FsGateway)).await?;
            Connection::encrypted(
                connected.map_err(io::Error::other)?,
                ConnectionHandle::default(),
                local,
                peer,
                EXCHANGE_TIMEOUT,
            )
        }
        Link::Plain | Link::Sasl(..) => Connection::new(socket, ConnectionHandle::default(), EXCHANGE_TIMEOUT)?,
    };
    if let (Link::Sasl(handshake, level), Some(token)) = (link, &block.token) {
        handshake.initiate(&mut connection, token, *level).await.map_err(io::Error::other)?;
    }
    let [high, low] = VERSION.to_be_bytes();
    timeout(CONNECT_TIMEOUT, connection.send(&[high, low, operation][..])).await??;
    timeout(CONNECT_TIMEOUT, connection.send_message(block)).await??;
    Ok(connection)
}

/// Accepts a TLS connection from another filesystem gateway. Returns it with the opcode of its request.
pub(super) async fn accept_tls(
    socket: TcpStream,
    handle: ConnectionHandle,
    tls: &Tls,
    stall_timeout: Duration,
) -> io::Result<(Connection, u8)> {
    ozone_rpc::socket::tune(&socket)?;
    let local = socket.local_addr()?.ip();
    let peer = socket.peer_addr()?.ip();
    let stream = timeout(CONNECT_TIMEOUT, tls.accept(socket, Protocol::Hdfs)).await?.map_err(io::Error::other)?;
    let is_gateway = stream.peer().is_some_and(|subject| subject.role == CertificateRole::FsGateway);
    let mut connection = Connection::encrypted(stream, handle, local, peer, stall_timeout);
    if !is_gateway {
        let text = "TLS on the data port requires the certificate of a filesystem gateway";
        let error = Error::new(ErrorCode::Unauthenticated, text);
        connection.audit_refusal(&error);
        return Err(io::Error::other(error));
    }
    let mut request = [0; 3];
    timeout(CONNECT_TIMEOUT, connection.read.read_exact(&mut request)).await??;
    match request {
        [high, low, operation @ STAND_BY..=APPEND_STANDBY] if [high, low] == VERSION.to_be_bytes() => {
            Ok((connection, operation))
        }
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "TLS on the data port carries only requests between gateways",
        )),
    }
}

impl Connection {
    /// Reads the block of another gateway's request, and returns the claims of its write token.
    pub(super) async fn receive_peer_claims(&mut self, gateway: &Gateway) -> io::Result<BlockClaims> {
        let header = self.receive().await?;
        let claims = gateway.verify_write_token(&header, &self.handle);
        claims.inspect_err(|error| self.audit_refusal(error)).map_err(io::Error::other)
    }
}
