//! The gRPC server of the OM and the SCM, and the limits that apply before a peer has authenticated.
//!
//! Every service authenticates its peer with the first message of a request and ends the request if that fails. So the
//! first message is limited in size and time, and a connection without a request is closed after a while. With
//! TLS, a peer without a certificate can send only that message until the service responds or has
//! authenticated it by its metadata.

use std::convert::Infallible;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use http_body::Frame;
use http_body_util::BodyExt;
use ozone_common::telemetry::{Protocol, RateLimit};
use ozone_common::{Error, ErrorCode};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
pub use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::{Connected, TcpConnectInfo};

use crate::connections::{Admission, ConnectionHandle, Connections};
use crate::session::hello::ConnectionInfo;
use crate::socket_owner::SocketOwner;
use crate::status::to_status;
use crate::tls::{Stream, Tls};
use crate::typed;

/// The first byte of every TLS connection: the type of a handshake record.
const TLS_HANDSHAKE: u8 = 22;
/// The length of the prefix of each gRPC message, which consists of a flag and the big-endian length.
const PREFIX_LENGTH: usize = 5;
/// LIMIT: concurrent reflection streams. They need no credentials, and each buffers the responses that are not read.
const REFLECTION_STREAMS_MAX: usize = 128;
/// LIMIT: how long a shutdown waits for open requests. A client can otherwise hold one open for ever.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const EVICTED: &str = "the idle connection was evicted to make room for another";

/// The limits of a server.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of open connections. Further connections replace idle ones, or else are closed.
    pub connections_max: usize,
    /// The maximum number of concurrent requests on one connection. A session, a heartbeat stream and a Raft stream are
    /// one request each.
    pub streams_max: u32,
    /// The maximum size of a request's first message, in bytes.
    pub first_message_max: usize,
    /// The maximum total size of all partially received first messages, in bytes.
    pub first_messages_memory: usize,
    /// The time within which a request's first message must arrive.
    pub first_message_timeout: Duration,
    /// With TLS, the maximum size of the first message of a peer without a certificate, in bytes.
    pub anonymous_message_max: usize,
    /// With TLS, the time within which a service must start its response to a peer without a certificate. A unary
    /// method would otherwise wait for the end of the request for ever, before it authenticates the peer.
    pub anonymous_timeout: Duration,
    /// The interval at which connections without a request are closed.
    pub idle_timeout: Duration,
}

impl Default for Limits {
    // LIMIT: the largest first messages are a datanode's first report and a member's list of snapshot files.
    fn default() -> Self {
        Self {
            connections_max: 16_384,
            streams_max: 32,
            first_message_max: 2 << 20,
            first_messages_memory: 256 << 20,
            first_message_timeout: Duration::from_secs(10),
            anonymous_message_max: 64 << 10,
            anonymous_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(30),
        }
    }
}

/// Serves `routes` on `listener` until `shutdown`, then until the requests in progress have ended or a timeout has
/// passed. Streaming services must watch `shutdown` too. With `tls`, every request on a connection without TLS is
/// refused.
///
/// # Errors
/// `Internal` if the server fails as a whole.
pub fn serve(
    listener: TcpListener,
    server: Server,
    routes: Routes,
    limits: Limits,
    tls: Option<Tls>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    // Without the box, each role would compile the whole server again.
    Box::pin(run_server(listener, server, routes, limits, tls, shutdown))
}

async fn run_server(
    listener: TcpListener,
    server: Server,
    routes: Routes,
    limits: Limits,
    tls: Option<Tls>,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let slots = Connections::new("gRPC", limits.connections_max);
    let requires_tls = tls.is_some();
    let accepted = futures::stream::unfold((listener, slots), move |(listener, slots)| async move {
        Some((accept(&listener, &slots, limits).await, (listener, slots)))
    });
    // Each handshake holds a slot, so their number is within the limit on connections.
    let incoming = accepted
        .map(move |(socket, slot)| AbortOnDropHandle::new(tokio::spawn(open(socket, slot, tls.clone(), limits))))
        .buffer_unordered(usize::MAX)
        .filter_map(|joined| {
            let opened = joined.unwrap_or_else(|error| Err(Error::internal(error.to_string())));
            let opened = opened.inspect_err(|error| tracing::debug!(%error, "failed to open a gRPC connection"));
            std::future::ready(opened.ok().map(Ok::<_, Infallible>))
        });
    let memory = Arc::new(Semaphore::new(limits.first_messages_memory));
    let reflections = Arc::new(Semaphore::new(REFLECTION_STREAMS_MAX));
    let service = LimitedService { routes: routes.prepare(), limits, memory, reflections, requires_tls };
    let overdue = shutdown.clone().cancelled_owned().then(|()| sleep(SHUTDOWN_TIMEOUT));
    let server = server.max_concurrent_streams(limits.streams_max);
    let served = tokio::select! {
        served = server.serve_with_incoming_shutdown(service, Box::pin(incoming), shutdown.cancelled_owned()) => served,
        () = overdue => {
            tracing::warn!("stopping the gRPC server although clients have not ended their requests");
            Ok(())
        }
    };
    served.map_err(|error| Error::internal(format!("the gRPC server failed: {}", crate::channel::root_cause(&error))))
}

/// Returns the next connection that is within the limit.
async fn accept(listener: &TcpListener, slots: &Connections, limits: Limits) -> (TcpStream, Admission) {
    static WARNINGS: RateLimit = RateLimit::every_ms(10_000);
    loop {
        let accepted = listener.accept().await.and_then(|accepted| accepted.0.set_nodelay(true).map(|()| accepted));
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(suppressed) = WARNINGS.pass() {
                    tracing::warn!(%error, suppressed, "failed to accept a gRPC connection");
                }
                // The process is probably out of file descriptors, so the next attempt would fail at once too.
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if !slots.has_descriptor_for(&stream) {
            continue;
        }
        if let Some(slot) = slots.try_admit(peer.ip()).await {
            return (stream, slot);
        }
        count_rejection("connections");
        if let Some(suppressed) = WARNINGS.pass() {
            tracing::warn!(
                limit = limits.connections_max,
                suppressed,
                "closed a new gRPC connection: too many are open"
            );
        }
    }
}

/// Performs the TLS handshake, if the server has TLS and the client starts one. A client that does not is kept, so that
/// it can be told why its requests are refused.
async fn open(socket: TcpStream, slot: Admission, tls: Option<Tls>, limits: Limits) -> Result<Connection, Error> {
    let tcp = socket.connect_info();
    let owner = if tls.is_none() { SocketOwner::of_peer(&socket) } else { SocketOwner::Unknown };
    let handshake = async {
        let Some(tls) = tls else { return Ok(Stream::from(socket)) };
        let mut first = [0];
        socket.peek(&mut first).await.map_err(|error| Error::new(ErrorCode::Unavailable, error.to_string()))?;
        match first {
            [TLS_HANDSHAKE] => tls.accept(socket, Protocol::Native).await,
            _ => Ok(Stream::from(socket)),
        }
    };
    let handshake = tokio::time::timeout(limits.first_message_timeout, slot.run(handshake)).await.map_err(|_| {
        count_rejection("first_message_timeout");
        Error::new(ErrorCode::DeadlineExceeded, "TLS handshake timeout")
    })?;
    let stream = handshake.ok_or_else(|| Error::new(ErrorCode::Overloaded, EVICTED))??;
    if stream.peer().is_some() {
        slot.handle.set_authenticated();
    }
    let idle_timeout = limits.idle_timeout;
    let timer = Box::pin(sleep(limits.idle_timeout));
    Ok(Connection { stream, tcp, owner, requests: Arc::default(), idle_timeout, timer, slot })
}

pub(crate) fn count_rejection(limit: &'static str) {
    metrics::counter!("ozone_rpc_grpc_refused_total", "limit" => limit).increment(1);
}

/// The activity of a connection.
#[derive(Default)]
struct Requests(parking_lot::Mutex<RequestCounts>);

#[derive(Default)]
struct RequestCounts {
    open: usize,
    /// Whether a request ended since the connection was last checked.
    has_ended: bool,
}

/// Counts a request as open until it is dropped.
struct OpenRequest(Arc<Requests>);

impl Requests {
    fn open(self: Arc<Self>) -> OpenRequest {
        self.0.lock().open += 1;
        OpenRequest(self)
    }

    fn was_idle_since_last_check(&self) -> bool {
        let mut counts = self.0.lock();
        !std::mem::take(&mut counts.has_ended) && counts.open == 0
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock();
        counts.open -= 1;
        counts.has_ended = true;
    }
}

struct Connection {
    stream: Stream,
    tcp: TcpConnectInfo,
    owner: SocketOwner,
    requests: Arc<Requests>,
    idle_timeout: Duration,
    timer: Pin<Box<Sleep>>,
    slot: Admission,
}

impl Connection {
    fn check_evicted(&self, cx: &Context<'_>) -> io::Result<()> {
        if self.slot.poll_evicted(cx) { Err(io::Error::new(io::ErrorKind::ConnectionAborted, EVICTED)) } else { Ok(()) }
    }
}

#[derive(Clone)]
struct ConnectionState(TcpConnectInfo, ConnectionInfo, Arc<Requests>);

impl Connected for Connection {
    type ConnectInfo = ConnectionState;

    fn connect_info(&self) -> ConnectionState {
        let info = ConnectionInfo {
            address: self.tcp.remote_addr().map(|address| address.ip()),
            owner: self.owner,
            certificate: self.stream.peer().cloned(),
            binding: self.stream.binding(),
            handle: Some(self.slot.handle.clone()),
        };
        ConnectionState(self.tcp.clone(), info, self.requests.clone())
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.check_evicted(cx)?;
        if let Poll::Ready(read) = Pin::new(&mut this.stream).poll_read(cx, buffer) {
            return Poll::Ready(read);
        }
        loop {
            ready!(this.timer.as_mut().poll(cx));
            if this.requests.was_idle_since_last_check() {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "idle timeout: no open request")));
            }
            this.timer.as_mut().reset(Instant::now() + this.idle_timeout);
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_evicted(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_evicted(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_evicted(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_evicted(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// An extension of the request of a peer without a certificate. With it, a service lifts the limits on such peers.
#[derive(Clone, Default)]
pub(crate) struct Authentication(Arc<AtomicBool>);

impl Authentication {
    /// Records that the request's metadata has authenticated the peer.
    pub fn succeed(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn has_succeeded(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A service that applies the limits before it passes requests to the routes.
#[derive(Clone)]
struct LimitedService {
    routes: Routes,
    limits: Limits,
    memory: Arc<Semaphore>,
    reflections: Arc<Semaphore>,
    requires_tls: bool,
}

impl Service<http::Request<Body>> for LimitedService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.routes, cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let open = request.extensions_mut().remove().map(|ConnectionState(tcp, info, requests)| {
            request.extensions_mut().insert(tcp);
            request.extensions_mut().insert(info);
            requests.open()
        });
        let handle = request.extensions().get::<ConnectionInfo>().and_then(|info| info.handle.clone());
        let open = (open, handle.as_ref().map(ConnectionHandle::open_request));
        // Health checks and reflection need no credentials.
        let handle = handle.filter(|_| !request.uri().path().starts_with("/grpc."));
        if self.requires_tls && request.extensions().get::<ConnectionInfo>().is_none_or(|info| info.binding.is_none()) {
            let text = "this cluster uses certificates and requires TLS: connect with its CA file (--ca-file or \
                        OZONE_CA_FILE) and an access key, or with a certificate (--certificates or OZONE_CERTIFICATES)";
            let error = Error::new(ErrorCode::Unauthenticated, text);
            let is_standard = typed::is_standard_path(request.uri().path());
            let status = if is_standard { typed::to_status(error) } else { to_status(error) };
            return std::future::ready(Ok(status.into_http())).boxed();
        }
        let is_reflection = request.uri().path().starts_with("/grpc.reflection.");
        let Ok(reflection) = is_reflection.then(|| self.reflections.clone().try_acquire_owned()).transpose() else {
            count_rejection("reflection_streams");
            let status = Status::resource_exhausted("too many reflection streams are open; try again later");
            return std::future::ready(Ok(status.into_http())).boxed();
        };
        let has_certificate =
            request.extensions().get::<ConnectionInfo>().is_some_and(|info| info.certificate.is_some());
        let limits = self.limits;
        let is_anonymous = self.requires_tls && !has_certificate;
        let first = FirstMessage {
            prefix: Vec::with_capacity(PREFIX_LENGTH),
            received: 0,
            length_max: if is_anonymous { limits.anonymous_message_max } else { limits.first_message_max },
            memory: self.memory.clone(),
            reserved: None,
            deadline: Box::pin(sleep(self.limits.first_message_timeout)),
        };
        let waiting = is_anonymous.then(|| Arc::new(()));
        let unanswered = waiting.as_ref().map(Arc::downgrade).unwrap_or_default();
        let authentication = Authentication::default();
        request.extensions_mut().insert(authentication.clone());
        let raised_limit = (authentication.clone(), limits.first_message_max);
        let request = request.map(|body| RequestBody { body, first: Some(first), unanswered, raised_limit });
        let mut response = self.routes.call(request).boxed();
        // The request is open until its response body, which owns this closure, is dropped.
        let keep_open = move |status| {
            let _open = (&open, &reflection);
            status
        };
        async move {
            let response = match waiting {
                None => response.await?,
                Some(_waiting) => match tokio::time::timeout(limits.anonymous_timeout, &mut response).await {
                    Ok(response) => response?,
                    Err(_) if authentication.has_succeeded() => response.await?,
                    Err(_) => {
                        count_rejection("first_message_timeout");
                        Status::deadline_exceeded("timeout before the peer has authenticated").into_http()
                    }
                },
            };
            // A service refuses a peer with a status in the response's headers.
            let is_accepted = response.status().is_success() && !response.headers().contains_key(Status::GRPC_STATUS);
            if let Some(handle) = handle.filter(|_| is_accepted) {
                handle.set_authenticated();
            }
            Ok(response.map(|body| Body::new(body.map_err(keep_open))))
        }
        .boxed()
    }
}

/// A first message that has not arrived completely.
struct FirstMessage {
    prefix: Vec<u8>,
    received: usize,
    length_max: usize,
    memory: Arc<Semaphore>,
    reserved: Option<OwnedSemaphorePermit>,
    deadline: Pin<Box<Sleep>>,
}

impl FirstMessage {
    /// Accounts for received bytes and returns whether the message is complete.
    fn receive(&mut self, bytes: &[u8]) -> Result<bool, Status> {
        self.received += bytes.len();
        self.prefix.extend(bytes.iter().take(PREFIX_LENGTH - self.prefix.len()));
        let [_, a, b, c, d] = self.prefix[..] else { return Ok(false) };
        let length = u32::from_be_bytes([a, b, c, d]);
        if length as usize > self.length_max {
            count_rejection("first_message_size");
            let text = format!("the first message of {length} bytes exceeds the maximum of {} bytes", self.length_max);
            return Err(Status::out_of_range(text));
        }
        let is_complete = self.received >= PREFIX_LENGTH + length as usize;
        if !is_complete && self.reserved.is_none() {
            self.reserved = Some(self.memory.clone().try_acquire_many_owned(length).map_err(|_| {
                count_rejection("first_message_memory");
                Status::unavailable("too many requests are being opened; try again later")
            })?);
        }
        Ok(is_complete)
    }
}

struct RequestBody {
    body: Body,
    first: Option<FirstMessage>,
    /// Alive while a peer without a certificate waits for the start of the response.
    unanswered: Weak<()>,
    /// The maximum size of the first message once the peer has authenticated.
    raised_limit: (Authentication, usize),
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        let Some(first) = &mut this.first else {
            if this.unanswered.strong_count() > 0
                && let Poll::Ready(Some(Ok(frame))) = &polled
                && frame.data_ref().is_some_and(|bytes| !bytes.is_empty())
            {
                count_rejection("first_message_size");
                let text = "a peer without a certificate must wait for the response to its first message";
                return Poll::Ready(Some(Err(Status::invalid_argument(text))));
            }
            return polled;
        };
        if this.raised_limit.0.has_succeeded() {
            first.length_max = this.raised_limit.1;
        }
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if first.receive(frame.data_ref().map_or(&[], |bytes| bytes))? {
                    this.first = None;
                }
            }
            Poll::Ready(_) => {}
            Poll::Pending => {
                ready!(first.deadline.as_mut().poll(cx));
                count_rejection("first_message_timeout");
                let status = Status::deadline_exceeded("timeout while waiting for the request's first message");
                return Poll::Ready(Some(Err(status)));
            }
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{Clock, SystemClock};
    use ozone_common::id::ClusterId;
    use ozone_pki::{Authority, CertificateRole, Subject};
    use ozone_proto::rpc::v1::sessions_client::SessionsClient;
    use ozone_proto::rpc::v1::sessions_server::{Sessions, SessionsServer};
    use ozone_proto::rpc::v1::{Call, CallBatch, ReplyBatch};
    use tokio::io::AsyncReadExt;
    use tonic::{Code, Request, Response, Streaming};

    use super::*;
    use crate::channel;

    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    /// Acknowledges every message.
    struct Echo;

    #[tonic::async_trait]
    impl Sessions for Echo {
        type OpenStream = futures::stream::BoxStream<'static, Result<ReplyBatch, Status>>;

        async fn open(&self, request: Request<Streaming<CallBatch>>) -> Result<Response<Self::OpenStream>, Status> {
            assert!(request.remote_addr().is_some());
            Ok(Response::new(request.into_inner().map(|batch| batch.map(|_| ReplyBatch::default())).boxed()))
        }
    }

    /// Responds only at the end of the request, as a unary method does.
    struct Unary;

    #[tonic::async_trait]
    impl Sessions for Unary {
        type OpenStream = futures::stream::Empty<Result<ReplyBatch, Status>>;

        async fn open(&self, request: Request<Streaming<CallBatch>>) -> Result<Response<Self::OpenStream>, Status> {
            request.into_inner().trailers().await?;
            Ok(Response::new(futures::stream::empty()))
        }
    }

    async fn start(limits: Limits) -> String {
        start_with(Routes::new(SessionsServer::new(Echo)), limits, None).await
    }

    async fn start_with(routes: Routes, limits: Limits, tls: Option<Tls>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(serve(listener, channel::server(), routes, limits, tls, CancellationToken::new()));
        address
    }

    /// Sends messages of these sizes, each after `pause`, keeps the request open, and waits for `replies` replies.
    async fn exchange(address: &str, sizes: &[usize], pause: Duration, replies: usize) -> Result<(), Code> {
        exchange_with(None, address, sizes, pause, replies).await
    }

    async fn exchange_with(
        tls: Option<&Tls>,
        address: &str,
        sizes: &[usize],
        pause: Duration,
        replies: usize,
    ) -> Result<(), Code> {
        let batches = futures::stream::iter(sizes.to_vec()).then(move |size| async move {
            sleep(pause).await;
            CallBatch { calls: vec![Call { request: vec![0; size].into(), ..Call::default() }], ..CallBatch::default() }
        });
        let mut client =
            SessionsClient::new(channel::connect(address, TEST_TIMEOUT, tls, CertificateRole::Om).await.unwrap());
        let opened = client.open(batches.chain(futures::stream::pending())).await;
        let mut inbound = opened.map_err(|status| status.code())?.into_inner();
        for _ in 0..replies {
            inbound.message().await.map_err(|status| status.code())?.unwrap();
        }
        Ok(())
    }

    #[tokio::test]
    async fn limits_size_of_first_message_only() {
        let address = start(Limits { first_message_max: 1000, ..Limits::default() }).await;
        assert_eq!(exchange(&address, &[900, 100_000], Duration::ZERO, 2).await, Ok(()));
        assert_eq!(exchange(&address, &[1001], Duration::ZERO, 1).await, Err(Code::OutOfRange));
    }

    /// Returns the TLS configurations of an OM, and of a user without a certificate.
    fn om_and_user() -> (Tls, Tls) {
        let (cluster, now_ms) = (ClusterId::from_bytes([1; 16]), SystemClock.now_ms());
        let authority = Authority::generate(cluster, now_ms, 3_600_000).unwrap();
        let subject = Subject::new(cluster, CertificateRole::Om, "om1").unwrap();
        let (certificate, key) = authority.issue_with_key(&subject, now_ms, 3_600_000).unwrap();
        let om = Tls::new(vec![authority.certificate.clone()], vec![certificate], &key).unwrap();
        (om, Tls::client(vec![authority.certificate]).unwrap())
    }

    #[tokio::test]
    async fn handshake_with_a_busy_server_may_outlast_the_connect_timeout() {
        const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
        let (listener, (om, _)) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), om_and_user());
        let (address, tls) = (listener.local_addr().unwrap().to_string(), Some(om.clone()));
        tokio::spawn(async move {
            sleep(2 * CONNECT_TIMEOUT).await;
            serve(listener, channel::server(), Routes::default(), Limits::default(), tls, CancellationToken::new())
                .await
        });
        channel::connect(&address, CONNECT_TIMEOUT, Some(&om), CertificateRole::Om).await.unwrap();
    }

    #[tokio::test]
    async fn peer_without_a_certificate_sends_one_small_message_before_the_response() {
        let (om, user) = om_and_user();
        let unary = || Routes::new(SessionsServer::new(Unary));
        let impatient = Limits { anonymous_timeout: Duration::from_millis(50), ..Limits::default() };
        let streaming = start_with(Routes::new(SessionsServer::new(Echo)), Limits::default(), Some(om.clone())).await;
        let impatient = start_with(unary(), impatient, Some(om.clone())).await;
        let patient = start_with(unary(), Limits::default(), Some(om.clone())).await;
        let large = Limits::default().anonymous_message_max;
        for (tls, address, sizes, expected) in [
            (&om, &streaming, vec![large], Ok(())),
            (&user, &streaming, vec![large], Err(Code::OutOfRange)),
            (&user, &streaming, vec![large - 100, 2 << 20], Ok(())),
            (&user, &patient, vec![1, 2 << 20], Err(Code::InvalidArgument)),
            (&user, &impatient, vec![1], Err(Code::DeadlineExceeded)),
        ] {
            let outcome = exchange_with(Some(tls), address, &sizes, Duration::ZERO, sizes.len()).await;
            assert_eq!(outcome, expected, "{tls:?} {sizes:?}");
        }
    }

    #[tokio::test]
    async fn times_out_request_without_first_message() {
        let address = start(Limits { first_message_timeout: Duration::from_millis(50), ..Limits::default() }).await;
        assert_eq!(exchange(&address, &[], Duration::ZERO, 1).await, Err(Code::DeadlineExceeded));
    }

    #[tokio::test(start_paused = true)]
    async fn closes_only_connections_without_requests() {
        ozone_common::env::step_clock_when_idle();
        let idle_timeout = Duration::from_secs(1);
        let address = start(Limits { idle_timeout, ..Limits::default() }).await;
        let mut idle = TcpStream::connect(&address).await.unwrap();
        assert_eq!(exchange(&address, &[1], 3 * idle_timeout, 1).await, Ok(()));
        tokio::time::timeout(TEST_TIMEOUT, idle.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn replaces_an_idle_connection_but_not_one_in_use() {
        let address = start(Limits { connections_max: 1, idle_timeout: 2 * TEST_TIMEOUT, ..Limits::default() }).await;
        let mut idle = TcpStream::connect(&address).await.unwrap();
        let channel = channel::connect(&address, TEST_TIMEOUT, None, CertificateRole::Om).await.unwrap();
        let (mut client, first) = (SessionsClient::new(channel), futures::stream::iter([CallBatch::default()]));
        let _in_use = client.open(first.chain(futures::stream::pending())).await.unwrap();
        tokio::time::timeout(TEST_TIMEOUT, idle.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
        let mut second = TcpStream::connect(&address).await.unwrap();
        assert_eq!(tokio::time::timeout(TEST_TIMEOUT, second.read(&mut [0])).await.unwrap().unwrap(), 0);
    }

    #[tokio::test]
    async fn incomplete_first_messages_share_one_budget() {
        let memory = Arc::new(Semaphore::new(150));
        let first = || FirstMessage {
            prefix: Vec::new(),
            received: 0,
            length_max: 100,
            memory: memory.clone(),
            reserved: None,
            deadline: Box::pin(sleep(TEST_TIMEOUT)),
        };
        let mut split = first();
        assert!(!split.receive(&[0, 0, 0]).unwrap());
        assert!(!split.receive(&[0, 100, 7]).unwrap());
        assert_eq!(first().receive(&[0, 0, 0, 0, 100]).unwrap_err().code(), Code::Unavailable);
        assert!(first().receive(&[0, 0, 0, 0, 1, 7]).unwrap(), "a complete message needs no budget");
        assert!(split.receive(&[7; 99]).unwrap());
    }
}
