//! The serving end of the block transport: accepts connections, hands requests to the datanode, sends its answers.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use metrics::{Counter, Gauge};
use ozone_common::buffers::Placed;
use ozone_common::id::{ClientId, ClusterId, DatanodeId};
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode};
use ozone_proto::datanode::v1::{Hello, LocalSocket, Request, Response};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::io::{Io, IoError, Outbox, decode_hello};
use super::local;
use super::memory::{Memory, Slot, encode_place};
use crate::VERSION;
use crate::frame::{Frame, Kind, encode_head, encode_shared_head};

/// How long a connection may take to greet.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// How long requests being handled may go on after shutdown was asked for.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// What a request counts for besides its payload, bytes.
const REQUEST_COST: usize = 1024;
/// Requests taken before answers get their turn.
const FRAMES_IN_A_ROW: usize = 64;

/// How the block transport is served.
#[derive(Clone, Debug)]
pub struct DataServerConfig {
    /// Clients that name another cluster are refused.
    pub cluster: ClusterId,
    /// Clients that mean another datanode are refused.
    pub datanode: DatanodeId,
    /// Connections; more are closed at once.
    pub connections_max: usize,
    /// Bytes of requests of one connection being handled; beyond, it is not read (back pressure).
    pub handling_bytes_max: usize,
    /// Bytes of answers queued on one connection from which on [`Responder::room`] waits.
    pub queued_bytes_max: usize,
    /// A connection that carries no request for one to two times this long is closed.
    pub idle_timeout: Duration,
    /// Whether clients on this host are shown the way past the network.
    pub local: bool,
}

impl DataServerConfig {
    /// The defaults: 16,384 connections, 32 MiB handled and 8 MiB queued per connection, one idle hour.
    pub fn new(cluster: ClusterId, datanode: DatanodeId) -> Self {
        Self {
            cluster,
            datanode,
            connections_max: 16_384,
            handling_bytes_max: 32 << 20,
            queued_bytes_max: 8 << 20,
            idle_timeout: Duration::from_secs(3600),
            local: true,
        }
    }
}

/// Who is at the other end of a connection.
#[derive(Clone, Debug)]
pub struct PeerInfo {
    /// Number of the connection, never used twice by a server.
    pub connection: u64,
    /// One incarnation of the client.
    pub client: ClientId,
    /// Where it comes from.
    pub origin: Origin,
}

/// Where a connection comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// Over TCP.
    Network(SocketAddr),
    /// A process on this host.
    Local {
        /// The user that it runs as.
        uid: u32,
    },
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Network(address) => address.fmt(f),
            Self::Local { uid } => write!(f, "user {uid} of this host"),
        }
    }
}

/// What a datanode does with requests.
pub trait DataHandler: Send + Sync + 'static {
    /// State of one connection (its open blocks); dropped after [`DataHandler::close`].
    type Connection: Send + 'static;

    /// A client that greeted sends its first request.
    fn open(&self, peer: PeerInfo) -> Self::Connection;

    /// Returns `Pending` while the connection must not be read (back pressure), and wakes the task afterwards.
    fn poll_ready(&self, _connection: &Self::Connection, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Takes one request; requests of a connection come in order, one at a time. Must not block: work that may is handed
    /// to other threads together with `reply`.
    fn handle(&self, connection: &mut Self::Connection, request: Request, payload: Bytes, reply: Responder);

    /// The connection is gone. Responders of it may still be around; what they send is discarded.
    fn close(&self, connection: Self::Connection);
}

/// Answers one request, from any thread. Dropped without [`Responder::finish`], it answers `Internal`.
pub struct Responder {
    outbox: Arc<Outbox>,
    call: u64,
    cost: usize,
    finished: bool,
    /// Memory that the client lent, last one first.
    lent: Vec<Slot>,
}

impl Responder {
    /// Memory of the client's for the payload of the next answer, which then needs not be sent: 1 MiB that begins at a page. `None` where it
    /// lent none, or no more. Whatever is written there the client can see.
    pub fn lent(&mut self) -> Option<&mut [u8]> {
        self.lent.last_mut().map(Slot::as_mut)
    }

    /// Sends an answer after which more follow. Its payload may lie in what [`Responder::lent`] gave.
    pub fn send(&mut self, response: &Response, payload: impl Into<Placed>) {
        self.push(response, payload.into(), false);
    }

    /// Sends the last answer, else as [`Responder::send`].
    pub fn finish(mut self, response: &Response, payload: impl Into<Placed>) {
        self.push(response, payload.into(), true);
    }

    /// Sends an error as the last answer.
    pub fn fail(self, error: Error) {
        self.finish(&Response { error: Some(error.into()), op: None }, Bytes::new());
    }

    /// Ends with success or an error, without payload.
    pub fn answer(self, outcome: Result<Response, Error>) {
        match outcome {
            Ok(response) => self.finish(&response, Bytes::new()),
            Err(error) => self.fail(error),
        }
    }

    fn push(&mut self, response: &Response, payload: Placed, last: bool) {
        let (payload, shared) = match payload {
            Placed::Own(bytes) => (bytes, false),
            Placed::Given(length) => {
                let slot = self.lent.pop().expect("only what was lent can have been filled");
                (encode_place(slot.number(), length), true)
            }
        };
        if last {
            // ORDER: the client may lend them again as soon as it has this answer.
            self.lent.clear();
        }
        let encode = if shared { encode_shared_head } else { encode_head };
        let (head, payload, last) = match encode(Kind::Response, last, self.call, response, payload.len()) {
            Ok(head) => (head, payload, last),
            Err(error) => {
                let refusal = Response { error: Some(Error::internal(error.to_string()).into()), op: None };
                let head = encode_head(Kind::Response, true, self.call, &refusal, 0)
                    .expect("an error of one line is within the limits");
                (head, Bytes::new(), true)
            }
        };
        if self.finished {
            return;
        }
        self.finished = last;
        let cost = if last { self.cost } else { 0 };
        // A connection that is gone has nobody who waits for this.
        let _sent = self.outbox.push(head, payload, |state| {
            if last {
                state.outstanding -= 1;
                state.handling -= cost;
            }
        });
    }

    /// Whether an answer may be queued without going over the connection's bound.
    pub fn has_room(&self) -> bool {
        self.outbox.has_room()
    }

    /// Waits for [`Responder::has_room`], or until the connection is gone. To be called between pieces of a long answer.
    pub async fn room(&self) {
        self.outbox.wait_for_room().await;
    }

    /// Whether the connection is gone, so that work on the answer can stop.
    pub fn is_closed(&self) -> bool {
        self.outbox.is_closed()
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.finished {
            let error = Error::internal("the datanode dropped the request");
            self.push(&Response { error: Some(error.into()), op: None }, Bytes::new().into(), true);
        }
    }
}

/// A connection on which greetings were exchanged.
struct Session<C> {
    peer: PeerInfo,
    /// Shared with a client on this host.
    memory: Option<Arc<Memory>>,
    /// The handler's, since the first request. Many a client on this host greets over TCP only to be told of the other way.
    state: Option<C>,
}

struct Server<H> {
    config: DataServerConfig,
    handler: Arc<H>,
    /// What clients on this host are told, where there is such a way.
    local: Option<LocalSocket>,
    shutdown: CancellationToken,
    next: AtomicU64,
    open: Gauge,
    requests: Counter,
    refused: Counter,
    refusal_lines: RateLimit,
}

/// Serves connections until `shutdown`, then lets requests in progress end, and returns when all connections are closed. Clients on this host
/// find the way past the network by themselves.
pub async fn serve<H: DataHandler>(
    listener: TcpListener,
    config: DataServerConfig,
    handler: Arc<H>,
    shutdown: CancellationToken,
) {
    let (doorstep, local) = match config.local.then(local::listen).transpose() {
        Ok(listening) => listening.unzip(),
        Err(error) => {
            tracing::warn!(%error, "no Unix socket: clients on this host use TCP");
            (None, None)
        }
    };
    let server = Arc::new(Server {
        config,
        handler,
        local,
        shutdown: shutdown.clone(),
        next: AtomicU64::new(1),
        open: metrics::gauge!("ozone_rpc_data_connections_open"),
        requests: metrics::counter!("ozone_rpc_data_requests_total"),
        refused: metrics::counter!("ozone_rpc_data_connections_refused_total"),
        refusal_lines: RateLimit::every_ms(10_000),
    });
    let connections = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, doorstep.as_ref()) => accepted,
            () = shutdown.cancelled() => break,
        };
        match accepted {
            Ok(socket) if connections.len() < server.config.connections_max => {
                let server = server.clone();
                match socket {
                    Accepted::Network(socket, address) => connections.spawn(server.from_network(socket, address)),
                    Accepted::Local(socket) => connections.spawn(server.from_host(socket)),
                };
            }
            Ok(_) => {
                server.refused.increment(1);
                if let Some(held_back) = server.refusal_lines.pass() {
                    let limit = server.config.connections_max;
                    tracing::warn!(limit, held_back, "too many connections: one more is closed");
                }
            }
            Err(error) => {
                // Out of file descriptors, mostly: accepting again at once would spin.
                tracing::warn!(error = %error, "accept failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    drop((listener, doorstep));
    connections.close();
    connections.wait().await;
}

enum Accepted {
    Network(TcpStream, SocketAddr),
    Local(UnixStream),
}

/// The next connection of either kind. cancel-safe.
async fn accept(network: &TcpListener, local: Option<&UnixListener>) -> std::io::Result<Accepted> {
    let from_host = async {
        match local {
            Some(listener) => listener.accept().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        accepted = network.accept() => accepted.map(|(socket, address)| Accepted::Network(socket, address)),
        accepted = from_host => accepted.map(|(socket, _)| Accepted::Local(socket)),
    }
}

impl<H: DataHandler> Server<H> {
    async fn from_network(self: Arc<Self>, socket: TcpStream, address: SocketAddr) {
        if let Err(error) = crate::socket::tune(&socket) {
            tracing::debug!(peer = %address, error = %error, "a connection cannot be tuned");
        }
        self.connection(socket, Origin::Network(address), None).await;
    }

    async fn from_host(self: Arc<Self>, socket: UnixStream) {
        // One that is not told is nobody's.
        let origin = Origin::Local { uid: socket.peer_cred().map_or(u32::MAX, |peer| peer.uid()) };
        let handed_over = async { local::accept(&socket).await.map_err(IoError::from) };
        if let Some(memory) = self.first(origin, handed_over).await {
            self.connection(socket, origin, memory).await;
        }
    }

    /// Waits for what a new connection has to begin with; `None` where it does not, and the connection is to be closed.
    async fn first<T>(&self, origin: Origin, begin: impl Future<Output = Result<T, IoError>>) -> Option<T> {
        let error = tokio::select! {
            begun = tokio::time::timeout(HELLO_TIMEOUT, begin) => match begun {
                Ok(Ok(begun)) => return Some(begun),
                Ok(Err(error)) => error,
                Err(_) => IoError::Protocol("no greeting came".to_owned()),
            },
            () = self.shutdown.cancelled() => return None,
        };
        self.refused.increment(1);
        if let Some(held_back) = self.refusal_lines.pass() {
            tracing::warn!(peer = %origin, %error, held_back, "connection refused");
        }
        None
    }

    async fn connection<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        socket: S,
        origin: Origin,
        memory: Option<Arc<Memory>>,
    ) {
        let mut io = Io::new(socket);
        let outbox = Arc::new(Outbox::new(self.config.queued_bytes_max));
        let Some(client) = self.first(origin, self.greet(&mut io, &outbox)).await else { return };
        let peer = PeerInfo { connection: self.next.fetch_add(1, Ordering::Relaxed), client, origin };
        self.open.increment(1.0);
        let mut session = Session { peer, memory, state: None };
        let ended = self.run(&mut io, &outbox, &mut session).await;
        outbox.close();
        if let Some(state) = session.state {
            self.handler.close(state);
        }
        self.open.decrement(1.0);
        if let Err(error) = ended {
            tracing::debug!(peer = %origin, client = %client, error = %error, "connection ended");
        }
    }

    /// Checks the client's greeting and answers it; a refusal is answered with an error first.
    async fn greet<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: &mut Io<S>,
        outbox: &Outbox,
    ) -> Result<ClientId, IoError> {
        let hello = decode_hello(&io.read_frame().await?)?;
        let checked = self.check(&hello);
        let head = match &checked {
            Ok(_) => {
                let answer = Hello {
                    cluster: Bytes::copy_from_slice(self.config.cluster.as_bytes()),
                    client: hello.client.clone(),
                    datanode: Bytes::copy_from_slice(self.config.datanode.as_bytes()),
                    version: VERSION.to_owned(),
                    host: Bytes::new(),
                    local: self.local.clone().filter(|_| !hello.host.is_empty() && hello.host == local::host()),
                };
                encode_head(Kind::Hello, true, 0, &answer, 0)?
            }
            Err(error) => {
                let refusal = Response { error: Some(error.clone().into()), op: None };
                encode_head(Kind::Response, true, 0, &refusal, 0)?
            }
        };
        outbox.push(head, Bytes::new(), |_| {});
        io.flush(outbox).await?;
        checked.map_err(|error| IoError::Protocol(error.to_string()))
    }

    fn check(&self, hello: &Hello) -> Result<ClientId, Error> {
        let cluster = ozone_proto::convert::cluster_id(&hello.cluster)?;
        if let Some(theirs) = cluster
            && theirs != self.config.cluster
        {
            return Err(Error::new(
                ErrorCode::Unauthenticated,
                format!("this datanode belongs to cluster {}, the client to {theirs}", self.config.cluster),
            ));
        }
        let meant = DatanodeId::from_slice(&hello.datanode)?;
        if meant != self.config.datanode {
            return Err(Error::new(
                ErrorCode::Unavailable,
                format!("this is datanode {}, not {meant}", self.config.datanode),
            ));
        }
        ClientId::from_slice(&hello.client)
    }

    async fn run<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: &mut Io<S>,
        outbox: &Arc<Outbox>,
        session: &mut Session<H::Connection>,
    ) -> Result<(), IoError> {
        let mut stopping = std::pin::pin!(self.shutdown.cancelled());
        let mut drain = None;
        let mut idle_check = std::pin::pin!(tokio::time::sleep(self.config.idle_timeout));
        let mut was_used = false;
        std::future::poll_fn(|cx| {
            if drain.is_none() && stopping.as_mut().poll(cx).is_ready() {
                drain = Some(Box::pin(tokio::time::sleep(DRAIN_TIMEOUT)));
            }
            let mut reads = if drain.is_some() { Reads::Stopped } else { Reads::Go };
            let mut taken = 0;
            while reads == Reads::Go {
                if taken == FRAMES_IN_A_ROW {
                    cx.waker().wake_by_ref();
                    break;
                }
                taken += 1;
                if outbox.change(|state| state.handling) >= self.config.handling_bytes_max {
                    // Answers wake this task, which then looks again.
                    reads = Reads::Full;
                    break;
                }
                if session.state.as_ref().is_some_and(|state| self.handler.poll_ready(state, cx).is_pending()) {
                    was_used = true;
                    break;
                }
                match io.poll_frame(cx) {
                    Poll::Ready(Ok(frame)) => {
                        was_used = true;
                        self.take(frame, outbox, session)?;
                    }
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Pending => break,
                }
            }
            let flushed = match io.poll_flush(cx, outbox) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => false,
            };
            if reads == Reads::Full && outbox.change(|state| state.handling) < self.config.handling_bytes_max {
                // Answered between the two looks, before the waker was in place.
                cx.waker().wake_by_ref();
            }
            while idle_check.as_mut().poll(cx).is_ready() {
                if !std::mem::take(&mut was_used) {
                    let text = format!("no request came for {:?}", self.config.idle_timeout);
                    return Poll::Ready(Err(IoError::Protocol(text)));
                }
                idle_check.as_mut().reset(tokio::time::Instant::now() + self.config.idle_timeout);
            }
            if let Some(drain) = &mut drain {
                let idle = flushed && outbox.change(|state| state.outstanding) == 0;
                if idle || drain.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(Ok(()));
                }
            }
            Poll::Pending
        })
        .await
    }

    fn take(
        &self,
        mut frame: Frame,
        outbox: &Arc<Outbox>,
        session: &mut Session<H::Connection>,
    ) -> Result<(), IoError> {
        if frame.kind != Kind::Request {
            return Err(IoError::Protocol(format!("a client sent a frame of kind {:?}", frame.kind)));
        }
        self.requests.increment(1);
        let request = Request::decode(frame.header)
            .map_err(|error| IoError::Protocol(format!("a request that does not decode: {error}")))?;
        let lent = if frame.shared {
            borrow(session.memory.as_ref(), &std::mem::take(&mut frame.payload))?
        } else {
            Vec::new()
        };
        let cost = frame.payload.len() + REQUEST_COST;
        outbox.change(|state| {
            state.outstanding += 1;
            state.handling += cost;
        });
        let reply = Responder { outbox: outbox.clone(), call: frame.call, cost, finished: false, lent };
        let state = session.state.get_or_insert_with(|| self.handler.open(session.peer.clone()));
        self.handler.handle(state, request, frame.payload, reply);
        Ok(())
    }
}

/// The slots that a request lends, last one first.
fn borrow(memory: Option<&Arc<Memory>>, numbers: &[u8]) -> Result<Vec<Slot>, IoError> {
    let slots = memory.and_then(|memory| numbers.iter().rev().map(|number| memory.take(*number)).collect());
    slots.ok_or_else(|| IoError::Protocol(format!("no such memory can be lent now: {numbers:?}")))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reads {
    Go,
    /// Too many bytes are being handled.
    Full,
    /// Shutting down.
    Stopped,
}
