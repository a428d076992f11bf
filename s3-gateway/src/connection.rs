//! Connections: taken up to a bound, each served request by request until client or gateway ends it.
//!
//! ```text
//!   plain ──▶ its first bytes ──┬─▶ HTTP/1.1 ──┐
//!   TLS ────▶ handshake, ALPN ──┴─▶ HTTP/2 ────┴─▶ exchange
//! ```
//! What a connection can hold up is bounded: a handshake, a head, a silence in a body, bytes that nobody takes, the gateway's end each have a time.

use std::convert::Infallible;
use std::io::{self, Cursor};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use ozone_common::telemetry::RateLimit;
use ozone_rpc::listener;
use ozone_rpc::pacing::{Paced, Pacing};
use ozone_rpc::stall::StallLimit;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, join};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::exchange;
use crate::gateway::Gateway;
use crate::http2::{self, Streams, Watched};
use crate::op::Backend;
use crate::tls::{Certificate, HTTP_2};

/// Most bytes of a request's head, and of one read of a body.
const BUFFER_MAX: usize = 256 << 10;

/// Takes connections until `shutdown`, then waits for those that are there. They are plain where there is no certificate.
pub(crate) async fn accept<B: Backend>(
    listener: TcpListener,
    certificate: Option<Arc<Certificate>>,
    gateway: Arc<Gateway<B>>,
    shutdown: CancellationToken,
) {
    // LIMIT: further connections wait in the listener's backlog.
    let most = gateway.config.connections_max;
    let until = shutdown.clone();
    let serve_one = move |stream| {
        let (certificate, gateway, shutdown) = (certificate.clone(), gateway.clone(), shutdown.clone());
        async move {
            gateway.metrics.connections.increment(1);
            if let Err(error) = serve(stream, certificate, gateway.clone(), shutdown).await {
                tracing::debug!(error, "a connection ended");
            }
            gateway.metrics.connections.decrement(1);
        }
    };
    listener::accept(listener, most, "S3", until, serve_one).await;
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Who is at the other end of a connection, and whether others can read along.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    /// Its address.
    pub client: IpAddr,
    /// Whether the connection is one of TLS.
    pub secure: bool,
}

impl Peer {
    /// Of URLs that lead it back here.
    pub const fn scheme(self) -> &'static str {
        if self.secure { "https" } else { "http" }
    }
}

/// What requests come over and answers go.
struct Link {
    stream: TokioIo<Box<dyn Stream>>,
    peer: Peer,
    http_2: bool,
    pacing: Arc<Pacing>,
}

/// Bytes in both directions, however they come.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Serves one connection until the client or the gateway ends it.
async fn serve<B: Backend>(
    stream: TcpStream,
    certificate: Option<Arc<Certificate>>,
    gateway: Arc<Gateway<B>>,
    shutdown: CancellationToken,
) -> Result<(), Failure> {
    ozone_rpc::socket::tune(&stream)?;
    // Boxed, here and below: a connection that idles does not keep the room of what came before, nor that of what may come.
    let begun = Box::pin(begin(stream, certificate, &gateway));
    let begun = timeout(gateway.config.head_timeout.duration(), begun);
    let Some(begun) = shutdown.run_until_cancelled(begun).await else { return Ok(()) };
    let link = begun??;
    match link.http_2 {
        true => serve_http2(link, gateway, shutdown).await,
        false => link.pacing.clone().scope(Box::pin(serve_http1(link, gateway, shutdown))).await,
    }
}

/// Finds out what a client speaks. Until it has said something, a connection costs little more than its socket.
async fn begin<B: Backend>(
    stream: TcpStream,
    certificate: Option<Arc<Certificate>>,
    gateway: &Gateway<B>,
) -> io::Result<Link> {
    let peer = Peer { client: stream.peer_addr()?.ip(), secure: certificate.is_some() };
    let (mut read, write) = stream.into_split();
    let pacing = Pacing::new();
    let write = StallLimit::of_socket(write, gateway.config.body_timeout.duration(), pacing.clone());
    let (stream, http_2): (Box<dyn Stream>, _) = match certificate {
        Some(certificate) => {
            let stream = certificate.acceptor().accept(join(read, write)).await?;
            let http_2 = stream.get_ref().1.alpn_protocol() == Some(HTTP_2);
            (Box::new(Paced::new(stream, pacing.clone())), http_2)
        }
        None => {
            let first = first_bytes(&mut read).await?;
            let http_2 = first.starts_with(http2::PREFACE);
            (Box::new(Paced::new(join(Cursor::new(first).chain(read), write), pacing.clone())), http_2)
        }
    };
    Ok(Link { stream: TokioIo::new(stream), peer, http_2, pacing })
}

/// As many bytes as tell whether the client speaks HTTP/2 without having been asked.
async fn first_bytes(read: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
    // Mostly a look tells. A head that reaches hyper in two parts doubles its buffer for good: 8 KiB a connection.
    let mut seen = [0; 4];
    let count = read.peek(&mut seen).await?;
    if !http2::PREFACE.starts_with(&seen[..count]) {
        return Ok(Vec::new());
    }
    let mut first = Vec::with_capacity(http2::PREFACE.len());
    while first.len() < http2::PREFACE.len() && http2::PREFACE.starts_with(&first) {
        if read.read_buf(&mut first).await? == 0 {
            break;
        }
    }
    Ok(first)
}

async fn serve_http1<B: Backend>(
    link: Link,
    gateway: Arc<Gateway<B>>,
    shutdown: CancellationToken,
) -> Result<(), Failure> {
    let (head_timeout, drain_timeout) =
        (gateway.config.head_timeout.duration(), gateway.config.drain_timeout.duration());
    let peer = link.peer;
    let service = service_fn(move |request| {
        let answer = Box::pin(exchange::answer(gateway.clone(), request, peer));
        async move { Ok::<_, Infallible>(answer.await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(head_timeout)
        .max_buf_size(BUFFER_MAX)
        .serve_connection(link.stream, service);
    run(Box::pin(connection), shutdown.cancelled(), http1::Connection::graceful_shutdown, drain_timeout).await
}

async fn serve_http2<B: Backend>(
    link: Link,
    gateway: Arc<Gateway<B>>,
    shutdown: CancellationToken,
) -> Result<(), Failure> {
    let (idle_timeout, body_timeout, drain_timeout) = (
        gateway.config.head_timeout.duration(),
        gateway.config.body_timeout.duration(),
        gateway.config.drain_timeout.duration(),
    );
    let (peer, streams) = (link.peer, Streams::new());
    let builder = http2::builder(gateway.http2_requests.clone());
    let of_requests = streams.clone();
    let service = service_fn(move |request| {
        let (gateway, stream) = (gateway.clone(), of_requests.open());
        async move {
            let answer = exchange::answer(gateway, request, peer).await;
            Ok::<_, Infallible>(answer.map(|payload| Watched::new(payload, stream)))
        }
    });
    let connection = Box::pin(builder.serve_connection(link.stream, service));
    let stop = async {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = streams.idle(idle_timeout) => {}
        }
    };
    tokio::select! {
        ended = run(connection, stop, hyper::server::conn::http2::Connection::graceful_shutdown, drain_timeout) => ended,
        never = streams.shrink_stalled() => match never {},
        () = streams.stalled(body_timeout) => Err("the client leaves an answer alone".into()),
    }
}

/// Runs a connection to its end. From `stop` on it takes no further requests, and those under way have `drain_timeout` to end.
async fn run<C: Future<Output = hyper::Result<()>>>(
    mut connection: Pin<Box<C>>,
    stop: impl Future<Output = ()>,
    begin_end: impl FnOnce(Pin<&mut C>),
    drain_timeout: Duration,
) -> Result<(), Failure> {
    tokio::select! {
        ended = connection.as_mut() => return Ok(ended?),
        () = stop => {}
    }
    begin_end(connection.as_mut());
    match timeout(drain_timeout, connection).await {
        Ok(ended) => Ok(ended?),
        Err(_) => {
            static WARNINGS: RateLimit = RateLimit::every_ms(10_000);
            if let Some(held_back) = WARNINGS.pass() {
                tracing::warn!(held_back, "what is under way on a connection does not end in time and is cut off");
            }
            Ok(())
        }
    }
}
