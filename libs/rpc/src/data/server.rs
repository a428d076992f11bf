//! The server of the block transport: accepts connections, passes requests to the datanode and sends its responses.

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use metrics::{Counter, Gauge};
use ozone_common::buffers::PayloadLocation;
use ozone_common::id::{ClientId, ClusterId, DatanodeId};
use ozone_common::telemetry::{Protocol, RateLimit};
use ozone_common::{Error, ErrorCode};
use ozone_proto::datanode::v1::{Hello, LocalSocket, Request, Response};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::io::{FULL_WRITE_BYTES, FramedSocket, IoError, Outbox, decode_hello};
use super::local;
use super::local_stream::LocalStream;
use super::memory::{SharedMemory, Slot, encode_slot_ref};
use crate::batching::{defer_wakeups, deliver_wakeups};
use crate::connections::{Admission, Connections};
use crate::frame::{Frame, Kind, encode_head, encode_shared_head};
use crate::tls::{Stream, Tls};

/// How long a new connection may take to complete its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long requests in progress may continue after a shutdown was requested.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The cost of each request in addition to its payload, in bytes.
const REQUEST_COST: usize = 1024;
/// The maximum number of requests that are read before queued responses are written.
const FRAMES_PER_POLL_MAX: usize = 64;

/// The configuration of the block transport's server.
#[derive(Clone, Debug)]
pub struct DataServerConfig {
    /// The cluster's ID. Clients that name another cluster are rejected.
    pub cluster: ClusterId,
    /// This datanode's ID. Clients that expect another datanode are rejected.
    pub datanode: DatanodeId,
    /// The maximum number of connections. Further connections replace those that have not made a successful request, or
    /// else are closed.
    pub connections_max: usize,
    /// The maximum number of request bytes being handled per connection. At this limit, the server stops reading the
    /// connection (back pressure).
    pub handling_bytes_max: usize,
    /// The number of queued response bytes per connection above which [`Responder::wait_for_capacity`] waits.
    pub queued_bytes_max: usize,
    /// A connection that carries no request for one to two times this long is closed.
    pub idle_timeout: Duration,
    /// Whether to offer the Unix socket and shared memory to clients on this host.
    pub local: bool,
    /// The TLS configuration, if the cluster uses certificates. TCP connections then require TLS.
    pub tls: Option<Tls>,
}

impl DataServerConfig {
    /// Returns the default configuration: 16,384 connections, 32 MiB being handled and 8 MiB queued per connection, and
    /// an idle timeout of one hour.
    pub fn new(cluster: ClusterId, datanode: DatanodeId) -> Self {
        Self {
            cluster,
            datanode,
            connections_max: 16_384,
            handling_bytes_max: 32 << 20,
            queued_bytes_max: 8 << 20,
            idle_timeout: Duration::from_secs(3600),
            local: true,
            tls: None,
        }
    }
}

/// Describes the client of a connection.
#[derive(Clone, Debug)]
pub struct PeerInfo {
    /// The connection's ID, which a server never reuses.
    pub connection: u64,
    /// The ID of the client process, which changes at every restart.
    pub client: ClientId,
    /// Where the connection comes from.
    pub origin: Origin,
}

/// Where a connection comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// A TCP connection from this address.
    Network(SocketAddr),
    /// A Unix socket connection from a process on this host.
    Local {
        /// The user ID of that process.
        uid: u32,
    },
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Network(address) => address.fmt(f),
            Self::Local { uid } => write!(f, "local user {uid}"),
        }
    }
}

/// The datanode's handler for block transport requests.
pub trait DataHandler: Send + Sync + 'static {
    /// The state of one connection, such as its open blocks. It is passed to [`DataHandler::close`] at the end.
    type Connection: Send + 'static;

    /// Creates the connection's state. Called when a client sends its first request after the handshake.
    fn open(&self, peer: PeerInfo) -> Self::Connection;

    /// Returns `Pending` while the connection must not be read (back pressure), and wakes the task afterwards.
    fn poll_ready(&self, _connection: &Self::Connection, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Handles one request. The requests of a connection are passed in order, one at a time. This method must not
    /// block, so it must hand blocking work to another thread together with `reply`.
    fn handle(&self, connection: &mut Self::Connection, request: Request, payload: Bytes, reply: Responder);

    /// Called when the connection has closed. Its responders may still exist, but their responses are discarded.
    fn close(&self, connection: Self::Connection);
}

/// Sends the responses to one request, from any thread. If it is dropped without [`Responder::finish`], it responds
/// with an `Internal` error.
pub struct Responder {
    outbox: Arc<Outbox>,
    call: u64,
    cost: usize,
    finished: bool,
    /// The shared memory slots that the client lent, in reverse order.
    lent_slots: Vec<Slot>,
}

impl Responder {
    /// Returns a page-aligned 1 MiB buffer of the client's shared memory for the next response's payload, which then
    /// need not be sent over the socket. Returns `None` if no lent slot remains. The client can see everything that is
    /// written to the buffer.
    pub fn shared_buffer(&mut self) -> Option<&mut [u8]> {
        self.lent_slots.last_mut().map(Slot::as_mut)
    }

    /// Sends a response that is not the last. Its payload may be in the buffer from [`Responder::shared_buffer`].
    pub fn send(&mut self, response: &Response, payload: impl Into<PayloadLocation>) {
        self.push(response, payload.into(), false);
    }

    /// Sends the last response. See [`Responder::send`].
    pub fn finish(mut self, response: &Response, payload: impl Into<PayloadLocation>) {
        self.push(response, payload.into(), true);
    }

    /// Sends an error as the last response.
    pub fn fail(self, error: Error) {
        self.finish(&Response { error: Some(error.into()), op: None }, Bytes::new());
    }

    /// Sends a result as the last response, without a payload.
    pub fn finish_with(self, outcome: Result<Response, Error>) {
        match outcome {
            Ok(response) => self.finish(&response, Bytes::new()),
            Err(error) => self.fail(error),
        }
    }

    fn push(&mut self, response: &Response, payload: PayloadLocation, last: bool) {
        let (payload, shared) = match payload {
            PayloadLocation::Own(bytes) => (bytes, false),
            PayloadLocation::Given(length) => {
                let slot = self.lent_slots.pop().expect("a payload in shared memory requires a lent slot");
                (encode_slot_ref(slot.number(), length), true)
            }
        };
        if last {
            // ORDER: release the slots first, because the client may lend them again as soon as it has this response.
            self.lent_slots.clear();
        }
        let encode = if shared { encode_shared_head } else { encode_head };
        let (head, payload, last) = match encode(Kind::Response, last, self.call, response, payload.len()) {
            Ok(head) => (head, payload, last),
            Err(error) => {
                let error_response = Response { error: Some(Error::internal(error.to_string()).into()), op: None };
                let head = encode_head(Kind::Response, true, self.call, &error_response, 0)
                    .expect("a one-line error fits in a frame");
                (head, Bytes::new(), true)
            }
        };
        if self.finished {
            return;
        }
        self.finished = last;
        let cost = if last { self.cost } else { 0 };
        // If the connection is closed, no client is waiting for this response.
        let _sent = self.outbox.push(head, payload, |state| {
            if let Some(connection) = state.unauthenticated.take_if(|_| response.error.is_none()) {
                connection.set_authenticated();
            }
            if last {
                state.outstanding -= 1;
                state.handling_bytes -= cost;
            }
        });
    }

    /// Returns whether the connection's write queue is within its limit.
    pub fn has_capacity(&self) -> bool {
        self.outbox.has_capacity()
    }

    /// Waits until [`Responder::has_capacity`] is true or the connection is closed. Call this between the chunks of a
    /// long response.
    pub async fn wait_for_capacity(&self) {
        self.outbox.wait_for_capacity().await;
    }

    /// Returns whether the connection is closed, in which case work on the response can stop.
    pub fn is_closed(&self) -> bool {
        self.outbox.is_closed()
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.finished {
            let error = Error::internal("the datanode dropped the request without responding");
            self.push(&Response { error: Some(error.into()), op: None }, Bytes::new().into(), true);
        }
    }
}

/// A connection that has completed its handshake.
struct Session<C> {
    peer: PeerInfo,
    /// The memory shared with the client, if it is on this host.
    memory: Option<Arc<SharedMemory>>,
    /// The handler's state, which is created on the first request. Many local clients connect over TCP only to learn
    /// the Unix socket's name, and never send a request.
    state: Option<C>,
}

struct Server<H> {
    config: DataServerConfig,
    handler: Arc<H>,
    /// The Unix socket that is advertised to clients on this host, if there is one.
    local: Option<LocalSocket>,
    shutdown: CancellationToken,
    next_connection_id: AtomicU64,
    open_connections: Gauge,
    requests: Counter,
    refused: Counter,
    rejection_warnings: RateLimit,
}

/// Serves connections until `shutdown` is cancelled, then lets the requests in progress finish and returns when all
/// connections are closed. Clients on this host switch to the local transport automatically.
pub async fn serve<H: DataHandler>(
    listener: TcpListener,
    config: DataServerConfig,
    handler: Arc<H>,
    shutdown: CancellationToken,
) {
    let (unix_listener, local) = match config.local.then(local::listen).transpose() {
        Ok(listening) => listening.unzip(),
        Err(error) => {
            tracing::warn!(%error, "failed to listen on a Unix socket; clients on this host will use TCP");
            (None, None)
        }
    };
    let server = Arc::new(Server {
        config,
        handler,
        local,
        shutdown: shutdown.clone(),
        next_connection_id: AtomicU64::new(1),
        open_connections: metrics::gauge!("ozone_rpc_data_connections_open"),
        requests: metrics::counter!("ozone_rpc_data_requests_total"),
        refused: metrics::counter!("ozone_rpc_data_connections_refused_total"),
        rejection_warnings: RateLimit::every_ms(10_000),
    });
    let connections = TaskTracker::new();
    let port = Connections::new("datanode", server.config.connections_max);
    let accept_warnings = RateLimit::every_ms(10_000);
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, unix_listener.as_ref()) => accepted,
            () = shutdown.cancelled() => break,
        };
        match accepted {
            Ok(Accepted::Network(socket, _)) if !port.has_descriptor_for(&socket) => {}
            Ok(Accepted::Local(socket)) if !port.has_descriptor_for(&socket) => {}
            Ok(socket) => {
                let address = match &socket {
                    Accepted::Network(_, address) => address.ip(),
                    Accepted::Local(_) => Ipv4Addr::LOCALHOST.into(),
                };
                let Some(admission) = port.try_admit(address).await else {
                    server.refused.increment(1);
                    if let Some(suppressed) = server.rejection_warnings.pass() {
                        let limit = server.config.connections_max;
                        tracing::warn!(limit, suppressed, "closed a new data connection: too many are open");
                    }
                    continue;
                };
                let server = server.clone();
                match socket {
                    Accepted::Network(socket, address) => {
                        connections.spawn(server.serve_tcp(socket, address, admission))
                    }
                    Accepted::Local(socket) => connections.spawn(server.serve_local(socket, admission)),
                };
            }
            Err(error) => {
                if let Some(suppressed) = accept_warnings.pass() {
                    tracing::warn!(%error, suppressed, "failed to accept a data connection");
                }
                // The process is probably out of file descriptors, so an immediate retry would spin.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    drop((listener, unix_listener));
    connections.close();
    connections.wait().await;
}

enum Accepted {
    Network(TcpStream, SocketAddr),
    Local(UnixStream),
}

/// Accepts the next TCP or Unix socket connection. cancel-safe.
async fn accept(network: &TcpListener, local: Option<&UnixListener>) -> std::io::Result<Accepted> {
    let accept_local = async {
        match local {
            Some(listener) => listener.accept().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        accepted = network.accept() => accepted.map(|(socket, address)| Accepted::Network(socket, address)),
        accepted = accept_local => accepted.map(|(socket, _)| Accepted::Local(socket)),
    }
}

impl<H: DataHandler> Server<H> {
    async fn serve_tcp(self: Arc<Self>, socket: TcpStream, address: SocketAddr, admission: Admission) {
        if let Err(error) = crate::socket::tune(&socket) {
            tracing::debug!(peer = %address, error = %error, "failed to set the socket options");
        }
        let origin = Origin::Network(address);
        let handshake = async {
            match &self.config.tls {
                Some(tls) => {
                    tls.accept(socket, Protocol::Block).await.map_err(|error| IoError::Protocol(error.message))
                }
                None => Ok(Stream::from(socket)),
            }
        };
        if let Some(stream) = admission.run(self.handshake_step(origin, handshake)).await.flatten() {
            self.serve_connection(stream, origin, None, admission).await;
        }
    }

    async fn serve_local(self: Arc<Self>, socket: UnixStream, admission: Admission) {
        // If the peer's user is unknown, use an ID that belongs to no user.
        let origin = Origin::Local { uid: socket.peer_cred().map_or(u32::MAX, |peer| peer.uid()) };
        let preamble = async {
            let memory = local::accept(&socket).await?;
            Ok((LocalStream::new(socket)?, memory))
        };
        if let Some((stream, memory)) = admission.run(self.handshake_step(origin, preamble)).await.flatten() {
            self.serve_connection(stream, origin, memory, admission).await;
        }
    }

    /// Runs one step of the handshake with a timeout. Returns `None` if the step fails or the server shuts down, in
    /// which case the connection must be closed.
    async fn handshake_step<T>(&self, origin: Origin, step: impl Future<Output = Result<T, IoError>>) -> Option<T> {
        let error = tokio::select! {
            result = tokio::time::timeout(HANDSHAKE_TIMEOUT, step) => match result {
                Ok(Ok(value)) => return Some(value),
                Ok(Err(error)) => error,
                Err(_) => IoError::Protocol("handshake timeout".to_owned()),
            },
            () = self.shutdown.cancelled() => return None,
        };
        self.refused.increment(1);
        if let Some(suppressed) = self.rejection_warnings.pass() {
            tracing::warn!(peer = %origin, %error, suppressed, "connection refused: the handshake failed");
        }
        None
    }

    async fn serve_connection<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        socket: S,
        origin: Origin,
        memory: Option<Arc<SharedMemory>>,
        admission: Admission,
    ) {
        let mut io = FramedSocket::new(socket);
        let outbox = Arc::new(Outbox::new(self.config.queued_bytes_max));
        let handshake = admission.run(self.handshake_step(origin, self.handshake(&mut io, &outbox)));
        let Some(client) = handshake.await.flatten() else { return };
        // Blocks stay open between requests, so the whole connection counts as one request.
        let _open = admission.handle.open_request();
        outbox.update(|state| state.unauthenticated = Some(admission.handle.clone()));
        let peer = PeerInfo { connection: self.next_connection_id.fetch_add(1, Ordering::Relaxed), client, origin };
        self.open_connections.increment(1.0);
        let mut session = Session { peer, memory, state: None };
        let result = admission.run(self.run(&mut io, &outbox, &mut session)).await;
        outbox.close();
        if let Some(state) = session.state {
            self.handler.close(state);
        }
        self.open_connections.decrement(1.0);
        if let Some(Err(error)) = result {
            tracing::debug!(peer = %origin, client = %client, error = %error, "connection ended");
        }
    }

    /// Verifies the client's `Hello` and responds to it. A rejected client is sent the error before this returns it.
    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: &mut FramedSocket<S>,
        outbox: &Outbox,
    ) -> Result<ClientId, IoError> {
        let hello = decode_hello(&io.read_frame().await?)?;
        let checked = self.verify_client_hello(&hello);
        let head = match &checked {
            Ok(_) => {
                let server_hello = Hello {
                    cluster: Bytes::copy_from_slice(self.config.cluster.as_bytes()),
                    client: hello.client.clone(),
                    datanode: Bytes::copy_from_slice(self.config.datanode.as_bytes()),
                    version: crate::version().to_owned(),
                    host: Bytes::new(),
                    local: self.local.clone().filter(|_| !hello.host.is_empty() && hello.host == local::host_id()),
                };
                encode_head(Kind::Hello, true, 0, &server_hello, 0)?
            }
            Err(error) => {
                let error_response = Response { error: Some(error.clone().into()), op: None };
                encode_head(Kind::Response, true, 0, &error_response, 0)?
            }
        };
        outbox.push(head, Bytes::new(), |_| {});
        io.flush(outbox).await?;
        checked.map_err(|error| IoError::Protocol(error.to_string()))
    }

    fn verify_client_hello(&self, hello: &Hello) -> Result<ClientId, Error> {
        let cluster = ozone_proto::convert::cluster_id(&hello.cluster)?;
        if let Some(theirs) = cluster
            && theirs != self.config.cluster
        {
            return Err(Error::new(
                ErrorCode::Unauthenticated,
                format!(
                    "this datanode belongs to cluster {}, but the client expects cluster {theirs}",
                    self.config.cluster
                ),
            ));
        }
        let expected = DatanodeId::from_slice(&hello.datanode)?;
        if expected != self.config.datanode {
            return Err(Error::new(
                ErrorCode::Unavailable,
                format!("this is datanode {}, but the client expects datanode {expected}", self.config.datanode),
            ));
        }
        ClientId::from_slice(&hello.client)
    }

    async fn run<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: &mut FramedSocket<S>,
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
            let read_state = match drain {
                Some(_) => ReadState::Stopped,
                // The writer threads get the requests that arrived together as one batch.
                None => defer_wakeups(|| self.read_requests(cx, io, outbox, session, &mut was_used))?,
            };
            let flushed = match io.poll_flush(cx, outbox) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => false,
            };
            if read_state == ReadState::Paused
                && outbox.update(|state| state.handling_bytes) < self.config.handling_bytes_max
            {
                // A response was sent between the two checks, before the waker was registered.
                cx.waker().wake_by_ref();
            }
            while idle_check.as_mut().poll(cx).is_ready() {
                if !std::mem::take(&mut was_used) {
                    let text = format!("idle timeout: no request for {:?}", self.config.idle_timeout);
                    return Poll::Ready(Err(IoError::Protocol(text)));
                }
                idle_check.as_mut().reset(tokio::time::Instant::now() + self.config.idle_timeout);
            }
            if let Some(drain) = &mut drain {
                let idle = flushed && outbox.update(|state| state.outstanding) == 0;
                if idle || drain.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(Ok(()));
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Passes the requests that have arrived to the handler, as far as the limits allow.
    fn read_requests<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        cx: &mut Context<'_>,
        io: &mut FramedSocket<S>,
        outbox: &Arc<Outbox>,
        session: &mut Session<H::Connection>,
        was_used: &mut bool,
    ) -> Result<ReadState, IoError> {
        for _ in 0..FRAMES_PER_POLL_MAX {
            if outbox.update(|state| state.handling_bytes) >= self.config.handling_bytes_max {
                // A response wakes this task, which then checks the limit again.
                return Ok(ReadState::Paused);
            }
            if session.state.as_ref().is_some_and(|state| self.handler.poll_ready(state, cx).is_pending()) {
                *was_used = true;
                return Ok(ReadState::Active);
            }
            let Poll::Ready(frame) = io.poll_frame(cx)? else { return Ok(ReadState::Active) };
            *was_used = true;
            let is_large = frame.payload.len() >= FULL_WRITE_BYTES;
            self.dispatch(frame, outbox, session)?;
            if is_large {
                // The disk can write this payload while the next one is read.
                deliver_wakeups();
            }
        }
        cx.waker().wake_by_ref();
        Ok(ReadState::Active)
    }

    fn dispatch(
        &self,
        mut frame: Frame,
        outbox: &Arc<Outbox>,
        session: &mut Session<H::Connection>,
    ) -> Result<(), IoError> {
        if frame.kind != Kind::Request {
            return Err(IoError::Protocol(format!("expected a request, but got a frame of kind {:?}", frame.kind)));
        }
        self.requests.increment(1);
        let request = Request::decode(frame.header)
            .map_err(|error| IoError::Protocol(format!("failed to decode a request: {error}")))?;
        let lent_slots = if frame.shared {
            take_lent_slots(session.memory.as_ref(), &std::mem::take(&mut frame.payload))?
        } else {
            Vec::new()
        };
        let cost = frame.payload.len() + REQUEST_COST;
        outbox.update(|state| {
            state.outstanding += 1;
            state.handling_bytes += cost;
        });
        let reply = Responder { outbox: outbox.clone(), call: frame.call, cost, finished: false, lent_slots };
        let state = session.state.get_or_insert_with(|| self.handler.open(session.peer.clone()));
        self.handler.handle(state, request, frame.payload, reply);
        Ok(())
    }
}

/// Takes the slots that a request lends, in reverse order.
fn take_lent_slots(memory: Option<&Arc<SharedMemory>>, numbers: &[u8]) -> Result<Vec<Slot>, IoError> {
    let slots = memory.and_then(|memory| numbers.iter().rev().map(|number| memory.take(*number)).collect());
    slots.ok_or_else(|| IoError::Protocol(format!("the shared memory slots {numbers:?} are invalid or in use")))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadState {
    Active,
    /// Reading is paused because too many bytes are being handled.
    Paused,
    /// Reading has stopped because the server is shutting down.
    Stopped,
}
