//! The settings of all gRPC channels and servers.
//!
//! A receive frame size of 1 MiB and large flow-control windows bring gRPC's cost per byte close to that of plain TCP
//! (see docs/internals/decisions/0003-block-transport.md). Keep-alive pings detect within 10 seconds a peer that has
//! stopped without closing its sockets.

use std::future::{Ready, ready};
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use ozone_common::limits::SESSION_CALLS_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_pki::CertificateRole;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Server};

use crate::tls::{ChannelBinding, Stream, Tls};

/// The maximum HTTP/2 frame size that both ends accept, in bytes.
const FRAME_SIZE: u32 = 1 << 20;
/// The flow-control window of a stream, in bytes.
const STREAM_WINDOW: u32 = 8 << 20;
/// The flow-control window of a connection, in bytes.
const CONNECTION_WINDOW: u32 = 16 << 20;
/// The smaller windows and frame size of a [`high_fan_in_server`], in bytes.
const FAN_IN_STREAM_WINDOW: u32 = 128 << 10;
const FAN_IN_CONNECTION_WINDOW: u32 = 1 << 20;
const FAN_IN_FRAME_SIZE: u32 = 16 << 10;
/// How long a server that has accepted a connection may take for the handshake. A busy one is much slower than its
/// kernel, which accepts the connection.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an idle connection is pinged.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a ping may go unacknowledged before the connection is closed.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The keep-alive settings for a member of a Raft group. By the time they expire, the other members have elected a new
/// leader.
const MEMBER_KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
const MEMBER_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the configured endpoint for `address` (`host:port`), without connecting.
///
/// # Errors
/// `InvalidArgument` if `address` is malformed.
pub fn endpoint(address: &str, connect_timeout: Duration) -> Result<Endpoint, Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Error::invalid(format!("invalid address `{address}` (expected host:port): {error}")))?;
    Ok(endpoint
        .connect_timeout(connect_timeout)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_SIZE)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT))
}

/// Connects to the server at `address` (`host:port`). With `tls`, the server's certificate must have `role`.
/// `connect_timeout` limits only the TCP connection, after which the TLS handshake has [`HANDSHAKE_TIMEOUT`].
///
/// # Errors
/// `InvalidArgument` if `address` is malformed, `Unauthenticated` if either end refuses the other's certificate, or
/// `Unavailable` if the connection fails.
pub async fn connect(
    address: &str,
    connect_timeout: Duration,
    tls: Option<&Tls>,
    role: CertificateRole,
) -> Result<Channel, Error> {
    Ok(open(address, endpoint(address, connect_timeout)?, tls, role).await?.0)
}

/// Returns the endpoint for one member of a group in which another member can take over. While a stream is open, a
/// member that stops responding without closing its sockets is detected within 1.5 seconds.
pub(crate) fn member_endpoint(address: &str, connect_timeout: Duration) -> Result<Endpoint, Error> {
    let endpoint = endpoint(address, connect_timeout)?;
    Ok(endpoint.http2_keep_alive_interval(MEMBER_KEEP_ALIVE_INTERVAL).keep_alive_timeout(MEMBER_KEEP_ALIVE_TIMEOUT))
}

/// Connects to `endpoint` as [`connect`] does, and also returns the channel binding if the connection has TLS.
///
/// The future is boxed, because every crate that awaits an `async fn` compiles it again, here with all of HTTP/2.
pub(crate) fn open<'a>(
    address: &'a str,
    endpoint: Endpoint,
    tls: Option<&'a Tls>,
    role: CertificateRole,
) -> BoxFuture<'a, Result<(Channel, Option<ChannelBinding>), Error>> {
    Box::pin(connect_endpoint(address, endpoint, tls, role))
}

async fn connect_endpoint(
    address: &str,
    endpoint: Endpoint,
    tls: Option<&Tls>,
    role: CertificateRole,
) -> Result<(Channel, Option<ChannelBinding>), Error> {
    let context = |error: Error| error.context(format_args!("failed to connect to {address}"));
    let unavailable = |error: &(dyn std::error::Error + 'static)| Error::new(ErrorCode::Unavailable, root_cause(error));
    let Some(tls) = tls else {
        return Ok((endpoint.connect().await.map_err(|error| context(unavailable(&error)))?, None));
    };
    let timed_out = |step: &str| context(Error::new(ErrorCode::Unavailable, format!("{step} timeout")));
    let socket = timeout(endpoint.get_connect_timeout().unwrap_or(KEEP_ALIVE_TIMEOUT), TcpStream::connect(address));
    let socket = socket.await.map_err(|_| timed_out("connection"))?.map_err(|error| context(unavailable(&error)))?;
    let handshake = async {
        socket.set_nodelay(true).map_err(|error| unavailable(&error))?;
        let mut stream = tls.connect(socket, role).await?;
        // An HTTP/2 server sends its settings without waiting for the client.
        stream.wait_for_server().await?;
        Ok::<_, Error>(stream)
    };
    let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| timed_out("TLS handshake"))?;
    let stream = stream.map_err(context)?;
    let binding = stream.binding();
    let connected = endpoint.connect_with_connector(OneConnection(Some(stream))).await;
    Ok((connected.map_err(|error| context(unavailable(&error)))?, binding))
}

/// Gives a channel its only connection. A channel must not reconnect by itself, because proofs are bound to the
/// connection.
struct OneConnection(Option<Stream>);

impl Service<http::Uri> for OneConnection {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        ready(self.0.take().map(TokioIo::new).ok_or_else(|| io::Error::other("the connection was closed")))
    }
}

/// Returns a gRPC server builder with the standard settings. Run it with [`crate::grpc::serve`].
pub fn server() -> Server {
    Server::builder()
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_SIZE)
        .max_concurrent_streams(SESSION_CALLS_MAX as u32)
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
}

/// Returns a gRPC server builder for thousands of long-lived streams that usually carry small messages.
///
/// Its small windows leave unread data with the senders. Otherwise, a thousand peers that each send megabytes would
/// fill the server's memory and keep its threads too busy reading to serve other requests.
pub fn high_fan_in_server() -> Server {
    server()
        .initial_stream_window_size(FAN_IN_STREAM_WINDOW)
        .initial_connection_window_size(FAN_IN_CONNECTION_WINDOW)
        .max_frame_size(FAN_IN_FRAME_SIZE)
}

/// Returns the message of an error's root cause, because tonic's own errors say only "transport error".
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
