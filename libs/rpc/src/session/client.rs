//! The client of a session: one stream to a member, which carries the calls of all tasks in the process. It stays on a
//! follower until a call fails with `NotLeader`.
//!
//! Callers queue their calls under a briefly held lock. When the connection polls the request stream, the stream sends
//! the queued calls as one batch, and a driver task delivers the replies. Only the driver connects, follows leader
//! hints, backs off and resends outstanding calls with their original sequence numbers.
//!
//! If the service has several members, the client gives up on an unresponsive one sooner than on a single server. It
//! also ignores a hint to a member that has just failed, because followers still name the dead leader during an
//! election.
//!
//! The configured addresses are seeds. Each member reports the group's current members, which the client tries first.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use ozone_common::env::Env;
use ozone_common::id::ClientId;
use ozone_common::limits::{RPC_MESSAGE_MAX, SESSION_CALLS_MAX, SESSION_SPAN_MAX};
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_pki::CertificateRole;
use ozone_proto::rpc::v1::sessions_client::SessionsClient;
use ozone_proto::rpc::v1::{CallBatch, Hello, MemberAddresses, ReplyBatch, reply};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Streaming;
use tonic::transport::Channel;

use super::CALL_BYTES_MAX;
use super::client_state::{PendingCall, State};
use super::hello::{Identity, client_hello, verify_server_hello};
use crate::batching::SendTurn;
use crate::membership::MemberList;
use crate::tls::ChannelBinding;
use crate::{channel, status};

/// The maximum number of consecutive leader hints that are followed without a backoff.
const REDIRECTS_MAX: usize = 3;
/// How long the calls of an expired session may wait for their replies before they fail.
const EXPIRY_GRACE: Duration = Duration::from_secs(1);

/// Options of a session's client. The defaults suit most uses.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// The timeout for establishing the connection and completing the handshake. With several members, each gets a
    /// quarter of it in the first round, half in the second, and all of it afterwards.
    pub connect_timeout: Duration,
    /// The minimum backoff after all addresses have failed. The backoff is about a quarter of the outage's duration so
    /// far.
    pub backoff_min: Duration,
    /// The maximum backoff after all addresses have failed.
    pub backoff_max: Duration,
    /// The maximum number of calls in flight. Further calls wait.
    pub calls_max: usize,
    /// Whether the session also uses the members that the service reports. If false, it tries only its configured
    /// addresses and the leader to which they redirect it.
    pub follow_members: bool,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            calls_max: SESSION_CALLS_MAX,
            follow_members: true,
        }
    }
}

/// The options of one call.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// The time after which the call fails if it has no reply.
    pub deadline: Instant,
    /// The ID that identifies the request in the logs of all roles.
    pub request_id: Arc<str>,
    /// The user on whose behalf the call is made, or `None` for the session's own user.
    pub user: Option<Arc<str>>,
}

/// A session with a service that may have several members. Clones share the session, which ends when the last one is
/// dropped.
#[derive(Clone)]
pub struct SessionClient {
    shared: Arc<Shared>,
    _driver: Arc<DropGuard>,
}

struct Shared {
    service: &'static str,
    /// The role that the certificate of every member must have.
    server_role: CertificateRole,
    /// The configured addresses. There is at least one.
    seeds: Vec<String>,
    /// The members that the service has reported. All sessions of a role share this list.
    members: MemberList,
    identity: Identity,
    env: Env,
    options: SessionOptions,
    state: Mutex<State>,
    permits: Semaphore,
    /// Notified when a call is queued while no stream is open.
    call_queued: Notify,
    /// Notified when the span of outstanding sequence numbers shrinks below its limit.
    span_available: Notify,
}

/// The reason why a stream ended. `progress` is set if the server replied to any call before that.
enum StreamEnd {
    /// The member is not the leader. `leader` is the leader's address if the member knows it.
    Redirect { leader: Option<String>, progress: bool },
    /// The stream could not be opened, or failed later.
    Failed { error: Error, progress: bool },
    /// The leader refused the user's credential. The other members would only redirect to the leader.
    Refused(Error),
    /// The server closed the stream cleanly or is shutting down.
    Closed { progress: bool },
    /// The server has evicted this client ID's session.
    Expired,
}

impl StreamEnd {
    const fn made_progress(&self) -> bool {
        matches!(
            self,
            Self::Redirect { progress: true, .. }
                | Self::Failed { progress: true, .. }
                | Self::Closed { progress: true }
        )
    }
}

impl SessionClient {
    /// Creates a session with `service`, such as `om.Sessions`, whose members are at `addresses` (`host:port`). The
    /// connection is opened on the first call. Requires a tokio runtime.
    ///
    /// # Errors
    /// `InvalidArgument` if `addresses` is empty or contains a malformed address.
    pub fn connect(
        service: &'static str,
        addresses: Vec<String>,
        identity: Identity,
        env: Env,
        options: SessionOptions,
    ) -> Result<Self, Error> {
        if addresses.is_empty() {
            return Err(Error::invalid(format!("{service}: no address is configured")));
        }
        for address in &addresses {
            channel::endpoint(address, options.connect_timeout)?;
        }
        let client = ClientId::fresh(env.clock.now_ms(), &*env.rng);
        let is_scm = service.starts_with("scm.");
        let members = match &identity {
            Identity::Role(_, credentials) if options.follow_members => {
                let membership = credentials.membership();
                if is_scm { membership.scm.clone() } else { membership.om.clone() }
            }
            _ => MemberList::default(),
        };
        let shared = Arc::new(Shared {
            service,
            server_role: if is_scm { CertificateRole::Scm } else { CertificateRole::Om },
            seeds: addresses,
            members,
            identity,
            env,
            state: Mutex::new(State::new(client)),
            permits: Semaphore::new(options.calls_max),
            call_queued: Notify::new(),
            span_available: Notify::new(),
            options,
        });
        let token = CancellationToken::new();
        let driver = shared.clone();
        tokio::spawn(token.clone().run_until_cancelled_owned(async move { driver.drive().await }));
        Ok(Self { shared, _driver: Arc::new(token.drop_guard()) })
    }

    /// Returns a new session with the same identity that connects only to `address`, unless a call is redirected.
    ///
    /// # Errors
    /// `InvalidArgument` if the address is malformed.
    pub fn with_member(&self, address: &str) -> Result<Self, Error> {
        let Shared { service, identity, env, options, .. } = &*self.shared;
        let options = SessionOptions { follow_members: false, ..options.clone() };
        Self::connect(service, vec![address.to_owned()], identity.clone(), env.clone(), options)
    }

    /// Returns the members that the service has reported, followed by the other configured addresses.
    pub fn addresses(&self) -> Vec<String> {
        self.shared.members.with_seeds(&self.shared.seeds)
    }

    /// Returns the current client ID. It changes only if the server expires the session.
    pub fn client_id(&self) -> ClientId {
        self.shared.state.lock().client
    }

    /// Returns a number that identifies the open stream, or `None` if no stream is open. While the number stays the
    /// same, one server process handles all calls.
    pub fn stream_id(&self) -> Option<u64> {
        let state = self.shared.state.lock();
        state.open.then_some(state.stream)
    }

    /// Makes one call, which takes effect at most once. The call is retried with the same sequence number across
    /// connection failures and leader changes until its deadline.
    ///
    /// cancel-safe: dropping the future abandons the call, which may or may not take effect.
    ///
    /// # Errors
    /// - The service's error.
    /// - `DeadlineExceeded` if the call was sent but got no reply in time. It may have taken effect.
    /// - `Unavailable` if the call could not be sent in time.
    ///
    /// Both timeout errors name the addresses and the last failure.
    pub async fn call(&self, request: Bytes, options: &CallOptions) -> Result<Bytes, Error> {
        if request.len() > CALL_BYTES_MAX {
            return Err(Error::new(
                ErrorCode::TooLarge,
                format!(
                    "{}: the request of {} bytes exceeds the maximum of {CALL_BYTES_MAX} bytes",
                    self.shared.service,
                    request.len()
                ),
            ));
        }
        let started = Instant::now();
        loop {
            let outcome = self.shared.call_once(request.clone(), options, started).await;
            match outcome {
                // The session expired and this was the call's only attempt, so it had no effect and can be retried in
                // the new session.
                Err(error)
                    if error.code == ErrorCode::SessionExpired
                        && error.retry == RetryClass::Same
                        && Instant::now() < options.deadline => {}
                outcome => return outcome,
            }
        }
    }
}

/// Removes a call from the state when its caller stops waiting.
struct CallGuard<'a> {
    shared: &'a Shared,
    sequence: u64,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.shared.remove(self.sequence);
    }
}

impl Shared {
    async fn call_once(&self, request: Bytes, options: &CallOptions, started: Instant) -> Result<Bytes, Error> {
        let _permit = match self.permits.try_acquire() {
            Ok(permit) => permit,
            Err(_) => match timeout_at(options.deadline, self.permits.acquire()).await {
                Ok(Ok(permit)) => permit,
                Ok(Err(_)) => return Err(Error::new(ErrorCode::ShuttingDown, "the session was closed")),
                Err(_) => {
                    return Err(Error::new(
                        ErrorCode::Overloaded,
                        format!(
                            "{}: too many calls are in flight; the maximum is {}",
                            self.service, self.options.calls_max
                        ),
                    ));
                }
            },
        };
        let (sender, mut receiver) = oneshot::channel();
        let mut pending = PendingCall {
            request,
            request_id: options.request_id.clone(),
            user: options.user.clone(),
            deadline: options.deadline,
            reply_tx: sender,
            send_count: 0,
        };
        let guard = loop {
            let span_available = self.span_available.notified();
            match self.enqueue(pending) {
                Ok(sequence) => break CallGuard { shared: self, sequence },
                Err(returned) => pending = returned,
            }
            if timeout_at(options.deadline, span_available).await.is_err() {
                return Err(Error::new(
                    ErrorCode::Overloaded,
                    format!("{}: too many calls were started since the oldest outstanding call", self.service),
                ));
            }
        };
        match timeout_at(options.deadline, &mut receiver).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(Error::new(ErrorCode::ShuttingDown, format!("{}: the session was closed", self.service))),
            Err(_) => Err(self.on_timeout(guard.sequence, started)),
        }
    }

    /// Queues a call, or returns it if the span of outstanding sequence numbers is at its limit.
    fn enqueue(&self, pending: PendingCall) -> Result<u64, PendingCall> {
        let (sequence, stream_waker) = {
            let mut state = self.state.lock();
            if state.span() >= self.span_max() {
                return Err(pending);
            }
            let sequence = state.push(pending);
            (sequence, if state.open { Some(state.stream_waker.take()) } else { None })
        };
        match stream_waker {
            Some(stream_waker) => stream_waker.into_iter().for_each(|waker| waker.wake()),
            None => self.call_queued.notify_one(),
        }
        Ok(sequence)
    }

    /// LIMIT: the maximum span of outstanding calls, because the server stores a reply for every sequence number from
    /// the lowest outstanding one on.
    fn span_max(&self) -> usize {
        (self.options.calls_max * 4).min(SESSION_SPAN_MAX)
    }

    fn remove(&self, sequence: u64) -> Option<PendingCall> {
        let mut state = self.state.lock();
        let span_before = state.span();
        let pending = state.remove(sequence);
        let freed = span_before >= self.span_max() && state.span() < span_before;
        drop(state);
        if freed {
            self.span_available.notify_waiters();
        }
        pending
    }

    fn on_timeout(&self, sequence: u64, started: Instant) -> Error {
        let sent = self.remove(sequence).is_none_or(|pending| pending.send_count > 0);
        let last_failure =
            self.state.lock().last_error.as_ref().map(|error| format!("; last failure: {error}")).unwrap_or_default();
        let message = format!(
            "{} at {}: timeout after {:.1} s{last_failure}",
            self.service,
            self.members.with_seeds(&self.seeds).join(", "),
            started.elapsed().as_secs_f64(),
        );
        if sent {
            Error::new(ErrorCode::DeadlineExceeded, message)
        } else {
            Error::new(ErrorCode::Unavailable, message).with_retry(RetryClass::Same)
        }
    }

    /// Keeps a stream open while calls are outstanding. Runs until its task is cancelled.
    async fn drive(self: Arc<Self>) {
        // The index of the address to try if there is no leader hint. Hints do not advance it, so every member is tried
        // eventually even if the hints are wrong.
        let mut next_index = 0;
        let mut hint: Option<String> = None;
        let mut redirects = 0;
        let mut failures = 0_usize;
        let mut rejections = 0_usize;
        // The members that were unreachable in the current round.
        let mut unreachable: Vec<String> = Vec::new();
        // When the current outage began.
        let mut outage_start: Option<Instant> = None;
        loop {
            self.wait_for_work().await;
            let addresses = self.members.with_seeds(&self.seeds);
            let address = hint.take().unwrap_or_else(|| addresses[next_index % addresses.len()].clone());
            let stream_end = self.run_stream(&address, failures / addresses.len()).await;
            self.end_stream();
            let addresses = self.members.with_seeds(&self.seeds);
            if stream_end.made_progress() {
                redirects = 0;
                failures = 0;
                outage_start = None;
                unreachable.clear();
                next_index = addresses.iter().position(|listed| *listed == address).unwrap_or(next_index);
            }
            match stream_end {
                StreamEnd::Redirect { leader: Some(leader), .. }
                    if leader != address && redirects < REDIRECTS_MAX && !unreachable.contains(&leader) =>
                {
                    tracing::debug!(service = self.service, from = address, leader, "following the leader");
                    hint = Some(leader);
                    redirects += 1;
                    continue;
                }
                StreamEnd::Redirect { .. } => {
                    let error = Error::new(ErrorCode::NotLeader, format!("{address} is not the leader"));
                    self.state.lock().last_error = Some(error);
                    rejections = 0;
                }
                StreamEnd::Failed { error, progress } => {
                    tracing::debug!(service = self.service, address, error = %error, "session stream failed");
                    rejections = if error.retry == RetryClass::Never { rejections + 1 } else { 0 };
                    if rejections >= addresses.len() {
                        // Every member has rejected this client permanently, so fail the calls without waiting for
                        // their deadlines.
                        rejections = 0;
                        self.fail_all(&error);
                    }
                    self.state.lock().last_error = Some(error);
                    if progress && addresses.len() == 1 {
                        continue;
                    }
                    // Try the other members first, because a stream to the leader usually fails because the leader has
                    // died.
                    unreachable.push(address);
                }
                StreamEnd::Refused(error) => {
                    self.fail_all(&error);
                    // The next call tries the same member, after a pause that keeps a busy client from flooding it.
                    hint = Some(address);
                    tokio::time::sleep(self.backoff(Duration::ZERO)).await;
                    continue;
                }
                StreamEnd::Closed { .. } => {
                    let error = Error::new(ErrorCode::Unavailable, format!("{address} closed the session"));
                    self.state.lock().last_error = Some(error);
                    rejections = 0;
                    unreachable.push(address);
                }
                StreamEnd::Expired => {
                    redirects = 0;
                    failures = 0;
                    rejections = 0;
                    self.renew();
                    // Back off, to avoid a tight loop with a server that rejects new sessions too.
                    tokio::time::sleep(self.backoff(Duration::ZERO)).await;
                    continue;
                }
            }
            redirects = 0;
            next_index += 1;
            failures += 1;
            let outage_start = *outage_start.get_or_insert_with(Instant::now);
            if failures.is_multiple_of(addresses.len()) {
                unreachable.clear();
                tokio::time::sleep(self.backoff(outage_start.elapsed())).await;
            }
        }
    }

    async fn wait_for_work(&self) {
        loop {
            let work = self.call_queued.notified();
            if !self.state.lock().is_idle() {
                return;
            }
            work.await;
        }
    }

    /// Returns the backoff after all members have been failing for `outage`. It is proportional to the outage, so that
    /// a recovery is noticed quickly relative to the downtime without many clients overloading the service. Half of the
    /// backoff is random jitter.
    fn backoff(&self, outage: Duration) -> Duration {
        let backoff = (outage / 3).min(self.options.backoff_max).max(self.options.backoff_min);
        let half = backoff / 2;
        half + Duration::from_micros(self.env.rng.below(half.as_micros() as u64 + 1))
    }

    /// Returns the connect timeout after `rounds` rounds in which all members failed.
    fn connect_timeout(&self, rounds: usize) -> Duration {
        match self.has_several_members() {
            false => self.options.connect_timeout,
            true => self.options.connect_timeout / (4 >> rounds.min(2)),
        }
    }

    /// Returns whether another member can take over. A seed may be just another name of the only member.
    fn has_several_members(&self) -> bool {
        self.seeds.len() > 1 || self.members.get().len() > 1
    }

    fn learn(&self, members: Option<MemberAddresses>) {
        if let Some(members) = members.filter(|_| self.options.follow_members) {
            self.members.set(members.addresses);
        }
    }

    async fn run_stream(self: &Arc<Self>, address: &str, rounds: usize) -> StreamEnd {
        let failed = |error: Error| StreamEnd::Failed { error, progress: false };
        let timeout = self.connect_timeout(rounds);
        let with_server = |error: Error| error.context(format_args!("{} at {address}", self.service));
        let mut is_server_trusted = false;
        let opening = async {
            // Errors of the connection attempt already name the address.
            let endpoint = match self.has_several_members() {
                false => channel::endpoint(address, timeout)?,
                true => channel::member_endpoint(address, timeout)?,
            };
            let (channel, binding) = channel::open(address, endpoint, self.identity.tls(), self.server_role).await?;
            is_server_trusted = true;
            self.open(channel, binding).await.map_err(with_server)
        };
        let connected = match tokio::time::timeout(timeout, opening).await {
            Ok(connected) => connected,
            Err(_) => Err(with_server(Error::new(ErrorCode::Unavailable, "connection or handshake timeout"))),
        };
        let is_user = matches!(self.identity, Identity::Credential(..));
        let mut inbound = match connected {
            Ok(inbound) => inbound,
            Err(error) if error.code == ErrorCode::NotLeader => {
                return StreamEnd::Redirect { leader: error.leader, progress: false };
            }
            Err(error) if error.code == ErrorCode::Unauthenticated && is_server_trusted && is_user => {
                return StreamEnd::Refused(error);
            }
            Err(error) => return failed(error),
        };
        let stream_waker = {
            let mut state = self.state.lock();
            state.requeue_all();
            state.open = true;
            state.stream_waker.take()
        };
        stream_waker.into_iter().for_each(|waker| waker.wake());
        self.read_replies(&mut inbound, address).await
    }

    async fn open(
        self: &Arc<Self>,
        channel: Channel,
        binding: Option<ChannelBinding>,
    ) -> Result<Streaming<ReplyBatch>, Error> {
        let (client, number) = {
            let mut state = self.state.lock();
            state.stream += 1;
            (state.client, state.stream)
        };
        let mut hello = client_hello(&self.identity, client, self.service, &self.env);
        if let Identity::Credential(_, credential) = &self.identity {
            hello.proof = binding.map(|binding| credential.prove(&binding));
        }
        let calls = CallStream { shared: self.clone(), number, hello: Some(hello.clone()), turn: SendTurn::default() };
        let mut inbound = SessionsClient::new(channel)
            .max_decoding_message_size(RPC_MESSAGE_MAX)
            .max_encoding_message_size(RPC_MESSAGE_MAX)
            .open(calls)
            .await
            .map_err(|status| status::from_status(&status))?
            .into_inner();
        let first = inbound.message().await.map_err(|status| status::from_status(&status))?;
        match first {
            Some(ReplyBatch { hello: Some(server_hello), members, .. }) => {
                verify_server_hello(&hello, &server_hello, &self.identity, client, self.service, &self.env)?;
                self.check_server_role(PeerRole::from_number(server_hello.role)?)?;
                self.learn(members);
                Ok(inbound)
            }
            _ => Err(Error::new(ErrorCode::Unavailable, "the server sent no handshake response")),
        }
    }

    /// The OM and the SCM share a gRPC service, and each would decode the other's calls as operations of its own.
    fn check_server_role(&self, role: PeerRole) -> Result<(), Error> {
        match (self.server_role, role) {
            (CertificateRole::Om, PeerRole::Scm) => Err(Error::invalid("this is the address of an SCM, not of an OM")),
            (CertificateRole::Scm, PeerRole::Om) => Err(Error::invalid("this is the address of an OM, not of an SCM")),
            _ => Ok(()),
        }
    }

    async fn read_replies(self: &Arc<Self>, inbound: &mut Streaming<ReplyBatch>, address: &str) -> StreamEnd {
        let mut progress = false;
        let mut expired_until: Option<Instant> = None;
        loop {
            let message = match expired_until {
                None => inbound.message().await,
                Some(until) => match timeout_at(until, inbound.message()).await {
                    Ok(message) => message,
                    Err(_) => return StreamEnd::Expired,
                },
            };
            let mut batch = match message {
                Ok(Some(batch)) => batch,
                Ok(None) => return StreamEnd::Closed { progress },
                Err(status) => {
                    let error = status::from_status(&status).context(format_args!("{} at {address}", self.service));
                    return StreamEnd::Failed { error, progress };
                }
            };
            self.learn(batch.members.take());
            match self.dispatch(batch, &mut progress) {
                DispatchOutcome::Continue => {}
                DispatchOutcome::Redirect(leader) => return StreamEnd::Redirect { leader, progress },
                DispatchOutcome::Stopping => return StreamEnd::Closed { progress },
                DispatchOutcome::Expired => {
                    self.state.lock().open = false;
                    expired_until = expired_until.or_else(|| Some(Instant::now() + EXPIRY_GRACE));
                }
            }
            if expired_until.is_some() && !self.state.lock().any_sent() {
                return StreamEnd::Expired;
            }
        }
    }

    /// Delivers replies to their callers. A call stays outstanding if it must be sent to another member or retried.
    fn dispatch(self: &Arc<Self>, batch: ReplyBatch, progress: &mut bool) -> DispatchOutcome {
        let mut completed = Vec::with_capacity(batch.replies.len());
        let mut retries = Vec::new();
        let mut result = DispatchOutcome::Continue;
        let freed = {
            let mut state = self.state.lock();
            let span_before = state.span();
            for reply in batch.replies {
                let outcome = match reply.outcome {
                    Some(reply::Outcome::Response(response)) => Ok(response),
                    Some(reply::Outcome::Error(error)) => Err(Error::from(error)),
                    None => Err(Error::internal(format!("{}: received a reply without an outcome", self.service))),
                };
                match outcome {
                    Err(error) if error.code == ErrorCode::NotLeader => {
                        result = DispatchOutcome::Redirect(error.leader)
                    }
                    Err(error) if error.code == ErrorCode::ShuttingDown => {
                        if matches!(result, DispatchOutcome::Continue) {
                            result = DispatchOutcome::Stopping;
                        }
                    }
                    Err(error) if error.code == ErrorCode::SessionExpired || self.is_misdated(state.client, &error) => {
                        if let Some(pending) = state.remove(reply.sequence) {
                            completed.push((Err(expiry_error(error, &pending)), pending));
                        }
                        result = DispatchOutcome::Expired;
                    }
                    // This attempt had no effect, but an earlier one whose reply was lost may have. Only a retry with
                    // the same sequence number can find out.
                    Err(error) if error.retry == RetryClass::Same && state.send_count(reply.sequence) > 1 => {
                        *progress = true;
                        retries.push((reply.sequence, state.send_count(reply.sequence)));
                    }
                    outcome => {
                        *progress = true;
                        if let Some(pending) = state.remove(reply.sequence) {
                            completed.push((outcome, pending));
                        }
                    }
                }
            }
            if *progress {
                state.last_error = None;
            }
            span_before >= self.span_max() && state.span() < span_before
        };
        for (outcome, pending) in completed {
            // A send fails only if the caller has stopped waiting.
            let _ignored = pending.reply_tx.send(outcome);
        }
        for (sequence, send_count) in retries {
            let shared = self.clone();
            let backoff = self.backoff(self.options.backoff_min * 3 * send_count);
            tokio::spawn(async move {
                tokio::time::sleep(backoff).await;
                let stream_waker = shared.state.lock().requeue(sequence);
                stream_waker.into_iter().for_each(|waker| waker.wake());
            });
        }
        if freed {
            self.span_available.notify_waiters();
        }
        result
    }

    /// Returns whether a rejection may be due to a client ID that was created while this machine's clock was ahead.
    fn is_misdated(&self, client: ClientId, error: &Error) -> bool {
        let latest_ms = self.env.clock.now_ms() + ozone_common::peer::PROOF_SKEW_MAX_MS;
        error.code == ErrorCode::InvalidArgument && client.created_ms().is_some_and(|created_ms| created_ms > latest_ms)
    }

    /// Ends the current stream. Calls queued from now on wait for the next stream.
    fn end_stream(&self) {
        let stream_waker = {
            let mut state = self.state.lock();
            state.open = false;
            state.stream += 1;
            state.stream_waker.take()
        };
        stream_waker.into_iter().for_each(|waker| waker.wake());
    }

    fn renew(&self) {
        let client = ClientId::fresh(self.env.clock.now_ms(), &*self.env.rng);
        let abandoned = self.state.lock().renew(client);
        tracing::info!(service = self.service, %client, "the RPC session expired; starting a new one");
        for pending in abandoned {
            let error = expiry_error(Error::new(ErrorCode::SessionExpired, "the session expired"), &pending);
            let error = if pending.send_count > 0 { error.with_retry(RetryClass::Unknown) } else { error };
            let _ignored = pending.reply_tx.send(Err(error));
        }
        self.span_available.notify_waiters();
    }

    fn fail_all(&self, error: &Error) {
        let abandoned = self.state.lock().drain();
        for pending in abandoned {
            let _ignored = pending.reply_tx.send(Err(error.clone()));
        }
        self.span_available.notify_waiters();
    }
}

/// Sets the retry class of a session expiry error. The rejected attempt had no effect, but an earlier one may have.
fn expiry_error(error: Error, pending: &PendingCall) -> Error {
    error.with_retry(if pending.send_count <= 1 { RetryClass::Same } else { RetryClass::Unknown })
}

enum DispatchOutcome {
    Continue,
    Redirect(Option<String>),
    Stopping,
    Expired,
}

/// The request stream of one connection. It yields the handshake, then a batch of the queued calls whenever it is
/// polled.
struct CallStream {
    shared: Arc<Shared>,
    number: u64,
    hello: Option<Hello>,
    turn: SendTurn,
}

impl Stream for CallStream {
    type Item = CallBatch;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<CallBatch>> {
        let this = self.get_mut();
        if let Some(hello) = this.hello.take() {
            return Poll::Ready(Some(CallBatch { hello: Some(hello), lowest_unanswered: 0, calls: Vec::new() }));
        }
        let mut state = this.shared.state.lock();
        if state.stream != this.number {
            return Poll::Ready(None);
        }
        if state.open && state.has_unsent() {
            ready!(this.turn.poll(cx));
            if let Some(batch) = state.next_batch(Instant::now()) {
                return Poll::Ready(Some(batch));
            }
        }
        state.stream_waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
