//! The server of a session: decodes batches, runs their calls concurrently in the stream's own task and batches the
//! replies.
//!
//! Calls are not spawned as tasks. The response stream polls all calls of its session, so a call costs two allocations
//! and no thread switch. A handler must therefore not block, and must move long work to a blocking thread.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, Stream, StreamExt};
use metrics::{Counter, Gauge};
use ozone_common::env::Env;
use ozone_common::id::ClientId;
use ozone_common::limits::{RPC_MESSAGE_MAX, SESSION_CALLS_MAX};
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::rpc::v1::sessions_server::{Sessions, SessionsServer};
use ozone_proto::rpc::v1::{Call, CallBatch, Hello, MemberAddresses, Reply, ReplyBatch, reply};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, Streaming};

use super::hello::{ConnectionInfo, Peer, PeerAuthenticator, PeerCredential, report_refusal, server_hello};
use super::user::{ReceivedProof, UserVerifier, VerifiedUser};
use super::user_sessions::UserSessions;
use super::{BATCH_BYTES, CALL_BYTES_MAX};
use crate::Credentials;
use crate::batching::{DeferringWaker, defer_wakeups};
use crate::grpc::count_rejection;
use crate::local_trust::LocalTrust;
use crate::login_throttle::{Client, LoginThrottle};
use crate::status::to_status;

/// LIMIT: the maximum number of request bytes being handled per session. At this limit, the server stops reading the
/// stream (back pressure).
const SESSION_BYTES_MAX: usize = 64 << 20;
/// How long a new stream may take to send its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long calls in progress may continue after a shutdown was requested.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum length of a request ID in bytes. A longer ID is truncated.
const REQUEST_ID_MAX: usize = 128;

/// A call as it is passed to the handler.
#[derive(Clone, Debug)]
pub struct IncomingCall {
    /// The client that made the call.
    pub peer: Arc<Peer>,
    /// The call's sequence number in its session. Together with `peer.client`, it identifies the call uniquely.
    pub sequence: u64,
    /// The client's lowest outstanding sequence number. The service may discard the replies to earlier calls, and must
    /// not execute those calls again.
    pub lowest_unanswered: u64,
    /// The time at which the client stops waiting. The call's future is dropped at that time.
    pub deadline: Instant,
    /// The ID that identifies the request in the logs of all roles.
    pub request_id: String,
    /// The user on whose behalf the call is made: the user that an authenticated role names, or else the session's own
    /// user. May be empty.
    pub user: String,
    /// The service's encoded request message.
    pub request: Bytes,
}

/// A service's handler for calls.
pub trait CallHandler: Send + Sync + 'static {
    /// Executes a call and returns the encoded response message. The future must not block.
    ///
    /// cancel-safe: the future is dropped at the call's deadline and when the connection fails. Any work that it
    /// started must be safe to abandon or must continue without it.
    fn call(&self, call: IncomingCall) -> BoxFuture<'_, Result<Bytes, Error>>;
}

/// The configuration of a session server.
#[derive(Clone)]
pub struct SessionConfig {
    /// The service name that handshake MACs cover, such as `om.Sessions` or `scm.Sessions`.
    pub service: &'static str,
    /// This server's role.
    pub role: PeerRole,
    /// This server's credentials.
    pub credentials: Credentials,
    /// The Unix users who may claim a name in insecure mode.
    pub local_trust: LocalTrust,
    /// Verifies the proofs of users. Without it, the service accepts no user's credential.
    pub users: Option<Arc<dyn UserVerifier>>,
    /// Limits the failed logins of users, in sessions and typed calls together.
    pub throttle: Arc<LoginThrottle>,
    /// The clock and the random number generator.
    pub env: Env,
    /// The maximum number of calls in flight per session. Further calls fail with `Overloaded`.
    pub calls_max: usize,
    /// Ends the sessions when it is cancelled. New calls are rejected, and calls in progress get a few seconds to
    /// finish.
    pub shutdown: CancellationToken,
}

impl SessionConfig {
    /// Returns the default configuration, which allows [`SESSION_CALLS_MAX`] calls in flight.
    pub fn new(
        service: &'static str,
        role: PeerRole,
        credentials: Credentials,
        env: Env,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            service,
            role,
            credentials,
            local_trust: LocalTrust::default(),
            users: None,
            throttle: Arc::new(LoginThrottle::new("gRPC", env.clock.clone())),
            env,
            calls_max: SESSION_CALLS_MAX,
            shutdown,
        }
    }

    /// Returns the user who made `proof`, within the limits on failed logins.
    pub(crate) async fn log_in(&self, users: &dyn UserVerifier, proof: &ReceivedProof) -> Result<VerifiedUser, Error> {
        let client = Client { address: proof.connection.address, connection: proof.connection.handle.as_ref() };
        let verify = async { users.verify(proof.clone()).await };
        let attempt =
            self.throttle.attempt(client, &proof.id, verify, |error| error.code == ErrorCode::Unauthenticated);
        let user = attempt.await.inspect_err(|_| count_rejection("failed_logins"))??;
        if let Some(connection) = client.connection {
            connection.set_authenticated();
        }
        Ok(user)
    }
}

/// Creates the gRPC service, for use as `channel::server().add_service(service(config, handler))`.
pub fn service(config: SessionConfig, handler: Arc<dyn CallHandler>) -> SessionsServer<SessionService> {
    let service = SessionService(Arc::new(Shared {
        authenticator: PeerAuthenticator::new(
            config.service,
            config.credentials.clone(),
            Some(config.local_trust.clone()),
        ),
        sessions: metrics::gauge!("ozone_rpc_sessions_open", "service" => config.service),
        calls: metrics::counter!("ozone_rpc_session_calls_total", "service" => config.service),
        batches: metrics::counter!("ozone_rpc_session_call_batches_total", "service" => config.service),
        refused: metrics::counter!("ozone_rpc_session_calls_refused_total", "service" => config.service),
        timed_out: metrics::counter!("ozone_rpc_session_calls_late_total", "service" => config.service),
        user_sessions: UserSessions::default(),
        config,
        handler,
    }));
    SessionsServer::new(service).max_decoding_message_size(RPC_MESSAGE_MAX).max_encoding_message_size(RPC_MESSAGE_MAX)
}

/// A task that ends when the credential of a user's session stops being valid.
type Watch = AbortOnDropHandle<()>;

struct Shared {
    config: SessionConfig,
    handler: Arc<dyn CallHandler>,
    authenticator: PeerAuthenticator,
    user_sessions: UserSessions,
    sessions: Gauge,
    calls: Counter,
    batches: Counter,
    refused: Counter,
    timed_out: Counter,
}

impl Shared {
    /// Returns the peer and, for a user, the task that runs for as long as the credential is valid.
    async fn authenticate(&self, hello: &Hello, connection: &ConnectionInfo) -> Result<(Peer, Option<Watch>), Error> {
        let mut watch = None;
        let peer = match (&hello.proof, &self.config.users) {
            (Some(proof), Some(users)) => {
                let client = ClientId::from_slice(&hello.client)?;
                let proof = ReceivedProof::new(proof, connection)?;
                let verifying = self.config.log_in(&**users, &proof);
                let user = tokio::time::timeout(HANDSHAKE_TIMEOUT, verifying).await.map_err(|_| {
                    Error::new(ErrorCode::Unavailable, "timeout while verifying the user's credential")
                })??;
                let slot = self.user_sessions.admit(&user.name, Instant::now())?;
                watch = Some(slot.watch(users.clone(), proof, user.expires_ms));
                Peer {
                    role: PeerRole::Client,
                    client,
                    authenticated: false,
                    user: user.name.clone(),
                    address: connection.address,
                    credential: PeerCredential::User(Arc::new(user)),
                }
            }
            _ => self.authenticator.verify(hello, connection, self.config.env.clock.now_ms())?,
        };
        let client = match (&peer.credential, &hello.proof) {
            (PeerCredential::User(_), Some(proof)) => {
                bind_client_id(peer.client, &[b"user", peer.user.as_bytes(), &proof.id])
            }
            (PeerCredential::Certificate(subject), _) => {
                bind_client_id(peer.client, &[b"certificate", subject.id.as_bytes()])
            }
            _ => peer.client,
        };
        Ok((Peer { client, ..peer }, watch))
    }
}

/// Returns the ID by which the service knows the client that calls itself `claimed`. It depends on the principal, so
/// nobody can reach the cached replies, grants or leases of another by claiming the same ID.
pub(crate) fn bind_client_id(claimed: ClientId, principal: &[&[u8]]) -> ClientId {
    // The first 7 bytes hold the ID's creation time and version, which the service needs.
    const KEPT: usize = 7;
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    hash.update(claimed.as_bytes());
    for part in principal {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    let mut bytes = *claimed.as_bytes();
    bytes[KEPT..].copy_from_slice(&hash.finish().as_ref()[KEPT..16]);
    ClientId::from_bytes(bytes)
}

/// The gRPC service that [`service`] creates.
pub struct SessionService(Arc<Shared>);

#[tonic::async_trait]
impl Sessions for SessionService {
    type OpenStream = SessionStream;

    async fn open(&self, request: Request<Streaming<CallBatch>>) -> Result<Response<SessionStream>, Status> {
        let connection = ConnectionInfo::of(&request);
        let mut inbound = request.into_inner();
        let first = tokio::select! {
            first = tokio::time::timeout(HANDSHAKE_TIMEOUT, inbound.message()) => first,
            () = self.0.config.shutdown.cancelled() => {
                return Err(to_status(Error::new(ErrorCode::ShuttingDown, "the server is shutting down")));
            }
        };
        let hello = match first {
            Ok(Ok(Some(CallBatch { hello: Some(hello), .. }))) => hello,
            Ok(Ok(_)) => return Err(to_status(Error::invalid("a session must start with a handshake"))),
            Ok(Err(status)) => return Err(status),
            Err(_) => return Err(to_status(Error::new(ErrorCode::DeadlineExceeded, "handshake timeout"))),
        };
        let config = &self.0.config;
        let (peer, watch) = self.0.authenticate(&hello, &connection).await.map_err(|error| {
            report_refusal(config.service, &connection, &error);
            to_status(error)
        })?;
        tracing::debug!(
            service = config.service, peer = ?peer.address, role = ?peer.role, client = %peer.client,
            version = hello.version, "session opened"
        );
        let response = server_hello(&hello, peer.client, config.role, &config.credentials, config.service, &config.env);
        Ok(Response::new(SessionStream::new(self.0.clone(), inbound, Arc::new(peer), watch, response)))
    }
}

struct FinishedCall {
    sequence: u64,
    request_bytes: usize,
    outcome: Result<Bytes, Error>,
    timed_out: bool,
}

/// The reply stream of one session. Polling it runs the session's calls.
pub struct SessionStream {
    shared: Arc<Shared>,
    inbound: Streaming<CallBatch>,
    inbound_ended: bool,
    peer: Arc<Peer>,
    watch: Option<Watch>,
    hello: Option<Hello>,
    members: BoxStream<'static, MemberAddresses>,
    lowest_unanswered: u64,
    running: FuturesUnordered<BoxFuture<'static, FinishedCall>>,
    running_bytes: usize,
    ready: VecDeque<Reply>,
    ready_bytes: usize,
    waker: DeferringWaker,
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
    drain: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl SessionStream {
    fn new(
        shared: Arc<Shared>,
        inbound: Streaming<CallBatch>,
        peer: Arc<Peer>,
        watch: Option<Watch>,
        hello: Hello,
    ) -> Self {
        shared.sessions.increment(1.0);
        let stopping = Box::pin(shared.config.shutdown.clone().cancelled_owned());
        let members = shared.config.credentials.membership().published.updates_for(peer.address);
        Self {
            members,
            shared,
            inbound,
            inbound_ended: false,
            peer,
            watch,
            hello: Some(hello),
            lowest_unanswered: 0,
            running: FuturesUnordered::new(),
            running_bytes: 0,
            ready: VecDeque::new(),
            ready_bytes: 0,
            waker: DeferringWaker::default(),
            stopping,
            drain: None,
        }
    }

    /// Reads the batches that have arrived, as far as the limits allow.
    fn poll_inbound(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        while !self.inbound_ended && self.running_bytes < SESSION_BYTES_MAX && self.ready_bytes < BATCH_BYTES {
            match self.inbound.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(batch))) => self.start_batch(batch),
                Poll::Ready(Some(Err(status))) => {
                    self.inbound_ended = true;
                    return Err(status);
                }
                Poll::Ready(None) => self.inbound_ended = true,
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    fn start_batch(&mut self, batch: CallBatch) {
        self.lowest_unanswered = self.lowest_unanswered.max(batch.lowest_unanswered);
        self.shared.batches.increment(1);
        self.shared.calls.increment(batch.calls.len() as u64);
        let now = Instant::now();
        for call in batch.calls {
            let sequence = call.sequence;
            if let Err(error) = self.start_call(call, now) {
                self.shared.refused.increment(1);
                self.push_reply(sequence, Err(error));
            }
        }
    }

    fn start_call(&mut self, call: Call, now: Instant) -> Result<(), Error> {
        if self.drain.is_some() {
            return Err(Error::new(
                ErrorCode::ShuttingDown,
                format!("{} is shutting down", self.shared.config.service),
            )
            .with_retry(RetryClass::Same));
        }
        if self.running.len() >= self.shared.config.calls_max {
            return Err(Error::new(
                ErrorCode::Overloaded,
                format!("too many calls in flight: this session already has {}", self.running.len()),
            ));
        }
        let user = self.peer.effective_user(call.user)?;
        let mut request_id = call.request_id;
        if request_id.len() > REQUEST_ID_MAX {
            request_id = request_id.chars().take(REQUEST_ID_MAX / 4).collect();
        }
        let deadline = now + Duration::from_millis(u64::from(call.deadline_ms));
        let request_bytes = call.request.len();
        let incoming = IncomingCall {
            peer: self.peer.clone(),
            sequence: call.sequence,
            lowest_unanswered: self.lowest_unanswered,
            deadline,
            request_id,
            user,
            request: call.request,
        };
        let handler = self.shared.handler.clone();
        let sequence = incoming.sequence;
        self.running_bytes += request_bytes;
        self.running.push(Box::pin(async move {
            let (outcome, timed_out) = match tokio::time::timeout_at(deadline, handler.call(incoming)).await {
                Ok(outcome) => (outcome, false),
                Err(_) => {
                    (Err(Error::new(ErrorCode::DeadlineExceeded, "the call's deadline expired on the server")), true)
                }
            };
            FinishedCall { sequence, request_bytes, outcome, timed_out }
        }));
        Ok(())
    }

    fn push_reply(&mut self, sequence: u64, outcome: Result<Bytes, Error>) {
        let outcome = match outcome {
            Ok(response) if response.len() > CALL_BYTES_MAX => Err(Error::new(
                ErrorCode::TooLarge,
                format!("the response of {} bytes exceeds the maximum of {CALL_BYTES_MAX} bytes", response.len()),
            )),
            outcome => outcome,
        };
        let outcome = match outcome {
            Ok(response) => {
                self.ready_bytes += response.len() + 16;
                reply::Outcome::Response(response)
            }
            Err(error) => {
                self.ready_bytes += error.message.len() + 32;
                reply::Outcome::Error(error.into())
            }
        };
        self.ready.push_back(Reply { sequence, outcome: Some(outcome) });
    }

    fn poll_running(&mut self, cx: &Context<'_>) {
        while self.ready_bytes < BATCH_BYTES {
            // A group commit completes many calls at once, and wakes this task only after the last one.
            match self.running.poll_next_unpin(&mut Context::from_waker(self.waker.wrap(cx.waker()))) {
                Poll::Ready(Some(finished)) => {
                    self.running_bytes -= finished.request_bytes;
                    if finished.timed_out {
                        self.shared.timed_out.increment(1);
                    }
                    self.push_reply(finished.sequence, finished.outcome);
                }
                Poll::Ready(None) | Poll::Pending => return,
            }
        }
    }

    /// Returns whether a shutdown ends the session now, because its calls have finished or the drain timeout has
    /// expired.
    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> bool {
        if self.drain.is_none() {
            if self.stopping.poll_unpin(cx).is_pending() {
                return false;
            }
            self.drain = Some(Box::pin(tokio::time::sleep(DRAIN_TIMEOUT)));
        }
        let timed_out = self.drain.as_mut().is_some_and(|drain| drain.poll_unpin(cx).is_ready());
        timed_out || self.running.is_empty()
    }

    fn take_ready(&mut self) -> ReplyBatch {
        self.ready_bytes = 0;
        ReplyBatch { hello: None, replies: std::mem::take(&mut self.ready).into(), members: None }
    }
}

impl Stream for SessionStream {
    type Item = Result<ReplyBatch, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let members = match this.members.poll_next_unpin(cx) {
            Poll::Ready(members) => members,
            Poll::Pending => None,
        };
        if this.hello.is_some() || members.is_some() {
            return Poll::Ready(Some(Ok(ReplyBatch { hello: this.hello.take(), replies: Vec::new(), members })));
        }
        if this.watch.as_mut().is_some_and(|watch| watch.is_finished() || watch.poll_unpin(cx).is_ready()) {
            return Poll::Ready(None);
        }
        let is_drained = this.poll_shutdown(cx);
        loop {
            if let Err(status) = this.poll_inbound(cx) {
                // The connection has failed, so no reply can be delivered. Dropping the stream drops its calls.
                tracing::debug!(
                    service = this.shared.config.service, client = %this.peer.client, error = %status,
                    "session stream failed"
                );
                return Poll::Ready(None);
            }
            let bytes_before = this.running_bytes;
            // The Raft thread gets the commands that arrived together as one batch.
            defer_wakeups(|| this.poll_running(cx));
            // If finished calls brought the session below its limit, poll the inbound stream again, because only
            // polling registers its waker.
            if bytes_before < SESSION_BYTES_MAX || this.running_bytes >= SESSION_BYTES_MAX {
                break;
            }
        }
        if !this.ready.is_empty() {
            return Poll::Ready(Some(Ok(this.take_ready())));
        }
        if is_drained || (this.inbound_ended && this.running.is_empty()) {
            return Poll::Ready(None);
        }
        Poll::Pending
    }
}

impl Drop for SessionStream {
    fn drop(&mut self) {
        self.shared.sessions.decrement(1.0);
    }
}
