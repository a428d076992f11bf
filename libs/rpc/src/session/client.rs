//! The calling end: one stream to the leader, which carries the calls of every task of the process.
//!
//! Callers enter calls under a short lock; the request stream takes everything that waits into one batch when the
//! connection polls it, and a driver task hands replies to their callers. The driver alone connects, follows leaders,
//! backs off, and sends unanswered calls again under their old numbers.
//!
//! Where there are several members, one is given up sooner than where there is nobody else to ask, and a hint to one that just failed is not followed: during an
//! election followers still name the leader that died.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use ozone_common::env::Env;
use ozone_common::id::ClientId;
use ozone_common::limits::{RPC_MESSAGE_MAX, SESSION_CALLS_MAX, SESSION_SPAN_MAX};
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::rpc::v1::sessions_client::SessionsClient;
use ozone_proto::rpc::v1::{CallBatch, Hello, ReplyBatch, reply};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Streaming;
use tonic::transport::Channel;

use super::CALL_BYTES_MAX;
use super::client_state::{Pending, State};
use super::hello::{Identity, check_answer, greet};
use crate::{channel, status};

/// Most leader hints followed in a row without a pause.
const HOPS_MAX: usize = 3;
/// How long calls of an expired session may still get their answers before they are given up.
const EXPIRY_GRACE: Duration = Duration::from_secs(1);

/// Tuning of a session's client; the defaults serve.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// For TCP and HTTP/2 to be up, and for the greeting to be answered. Of several members each is given a quarter of it first, then half, then all.
    pub connect_timeout: Duration,
    /// Shortest pause after every address failed. Pauses are about a quarter of the time that it lasts so far,
    pub backoff_min: Duration,
    /// up to this.
    pub backoff_max: Duration,
    /// Calls in flight; more wait.
    pub calls_max: usize,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            calls_max: SESSION_CALLS_MAX,
        }
    }
}

/// What belongs to a call besides its request.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// Until when an answer is of use.
    pub deadline: Instant,
    /// For logs, from the gateway to the disk.
    pub request_id: Arc<str>,
    /// On whose behalf; `None` = the session's own user.
    pub user: Option<Arc<str>>,
}

/// A session with a service that may have several members. Clones share it; the last one to go ends it.
#[derive(Clone)]
pub struct SessionClient {
    shared: Arc<Shared>,
    _driver: Arc<DropGuard>,
}

struct Shared {
    service: &'static str,
    addresses: Vec<String>,
    identity: Identity,
    env: Env,
    options: SessionOptions,
    state: Mutex<State>,
    permits: Semaphore,
    /// Calls wait and no stream carries them.
    work: Notify,
    /// The span of unanswered sequences shrank.
    room: Notify,
}

/// Why a stream ended.
enum Ended {
    /// The member does not lead; perhaps it knows who does. `progress`: it answered something first.
    Redirect { leader: Option<String>, progress: bool },
    /// It could not be opened, or broke.
    Failed { error: Error, progress: bool },
    /// The server ended it or refused to go on, in order.
    Closed { progress: bool },
    /// The server has forgotten this client id.
    Expired,
}

impl Ended {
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
    /// Makes a session with `service` (`om.Sessions`) whose members are at `addresses` (`host:port`). Connects on the
    /// first call. Needs a tokio runtime.
    ///
    /// # Errors
    /// `InvalidArgument` where there is no address or one is malformed.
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
        let shared = Arc::new(Shared {
            service,
            addresses,
            identity,
            env,
            state: Mutex::new(State::new(client)),
            permits: Semaphore::new(options.calls_max),
            work: Notify::new(),
            room: Notify::new(),
            options,
        });
        let token = CancellationToken::new();
        let driver = shared.clone();
        tokio::spawn(token.clone().run_until_cancelled_owned(async move { driver.drive().await }));
        Ok(Self { shared, _driver: Arc::new(token.drop_guard()) })
    }

    /// The client id calls go out under now; it changes only where the server let the session expire.
    pub fn client_id(&self) -> ClientId {
        self.shared.state.lock().client
    }

    /// Carries out one call: retried under the same number over broken connections and changes of leader until the
    /// deadline, with effect at most once.
    ///
    /// cancel-safe: dropping it gives the call up; it may or may not have its effect.
    ///
    /// # Errors
    /// What the service answers. `DeadlineExceeded` where a sent call was not answered in time (it may have had its
    /// effect), `Unavailable` where it could not even be sent; both name the addresses and the last failure.
    pub async fn call(&self, request: Bytes, options: &CallOptions) -> Result<Bytes, Error> {
        if request.len() > CALL_BYTES_MAX {
            return Err(Error::new(
                ErrorCode::TooLarge,
                format!(
                    "{}: the request has {} bytes, the limit is {CALL_BYTES_MAX}",
                    self.shared.service,
                    request.len()
                ),
            ));
        }
        let started = Instant::now();
        loop {
            let outcome = self.shared.call_once(request.clone(), options, started).await;
            match outcome {
                // Refused as of an expired session and never carried before: without effect, so it may go out anew.
                Err(error)
                    if error.code == ErrorCode::SessionExpired
                        && error.retry == RetryClass::Same
                        && Instant::now() < options.deadline => {}
                outcome => return outcome,
            }
        }
    }
}

/// Takes a call out of the state when its caller goes away.
struct Waiting<'a> {
    shared: &'a Shared,
    sequence: u64,
}

impl Drop for Waiting<'_> {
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
                Ok(Err(_)) => return Err(Error::new(ErrorCode::ShuttingDown, "the session was ended")),
                Err(_) => {
                    return Err(Error::new(
                        ErrorCode::Overloaded,
                        format!("{}: {} calls are in flight already", self.service, self.options.calls_max),
                    ));
                }
            },
        };
        let (sender, mut answer) = oneshot::channel();
        let mut pending = Pending {
            request,
            request_id: options.request_id.clone(),
            user: options.user.clone(),
            deadline: options.deadline,
            answer: sender,
            sends: 0,
        };
        let waiting = loop {
            let room = self.room.notified();
            match self.enter(pending) {
                Ok(sequence) => break Waiting { shared: self, sequence },
                Err(back) => pending = back,
            }
            if timeout_at(options.deadline, room).await.is_err() {
                return Err(Error::new(
                    ErrorCode::Overloaded,
                    format!("{}: too many calls were begun since the oldest unanswered one", self.service),
                ));
            }
        };
        match timeout_at(options.deadline, &mut answer).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(Error::new(ErrorCode::ShuttingDown, format!("{}: the session was ended", self.service))),
            Err(_) => Err(self.late(waiting.sequence, started)),
        }
    }

    /// Enters a call, or gives it back where the span of unanswered sequences is at its limit.
    fn enter(&self, pending: Pending) -> Result<u64, Pending> {
        let (sequence, writer) = {
            let mut state = self.state.lock();
            if state.span() >= self.span_max() {
                return Err(pending);
            }
            let sequence = state.push(pending);
            (sequence, if state.open { Some(state.writer.take()) } else { None })
        };
        match writer {
            Some(writer) => writer.into_iter().for_each(|waker| waker.wake()),
            None => self.work.notify_one(),
        }
        Ok(sequence)
    }

    /// LIMIT: the server keeps an answer for each sequence from the lowest unanswered one on.
    fn span_max(&self) -> usize {
        (self.options.calls_max * 4).min(SESSION_SPAN_MAX)
    }

    fn remove(&self, sequence: u64) -> Option<Pending> {
        let mut state = self.state.lock();
        let before = state.span();
        let pending = state.remove(sequence);
        let freed = before >= self.span_max() && state.span() < before;
        drop(state);
        if freed {
            self.room.notify_waiters();
        }
        pending
    }

    fn late(&self, sequence: u64, started: Instant) -> Error {
        let sent = self.remove(sequence).is_none_or(|pending| pending.sends > 0);
        let last =
            self.state.lock().last_error.as_ref().map(|error| format!("; last failure: {error}")).unwrap_or_default();
        let message = format!(
            "{} at {}: no answer within {:.1} s{last}",
            self.service,
            self.addresses.join(", "),
            started.elapsed().as_secs_f64(),
        );
        if sent {
            Error::new(ErrorCode::DeadlineExceeded, message)
        } else {
            Error::new(ErrorCode::Unavailable, message).with_retry(RetryClass::Same)
        }
    }

    /// Keeps a stream open while there is work; ends with the task.
    async fn drive(self: Arc<Self>) {
        // Whom to ask without a hint. A hint does not move it, so that everybody has a turn however wrong hints are.
        let mut next = 0;
        let mut hint: Option<String> = None;
        let (mut hops, mut failures, mut refusals) = (0, 0_usize, 0_usize);
        // Who could not be reached since everybody was asked last.
        let mut gone: Vec<String> = Vec::new();
        // Since when nobody answers.
        let mut outage: Option<Instant> = None;
        loop {
            self.wait_for_work().await;
            let address = hint.take().unwrap_or_else(|| self.addresses[next % self.addresses.len()].clone());
            let ended = self.run_stream(&address, failures / self.addresses.len()).await;
            self.end_stream();
            if ended.made_progress() {
                (hops, failures, outage) = (0, 0, None);
                gone.clear();
                next = self.addresses.iter().position(|known| *known == address).unwrap_or(next);
            }
            match ended {
                Ended::Redirect { leader: Some(leader), .. }
                    if leader != address && hops < HOPS_MAX && !gone.contains(&leader) =>
                {
                    tracing::debug!(service = self.service, from = address, leader, "following the leader");
                    hint = Some(leader);
                    hops += 1;
                    continue;
                }
                Ended::Redirect { .. } => {
                    let error = Error::new(ErrorCode::NotLeader, format!("{address} does not lead"));
                    self.state.lock().last_error = Some(error);
                    refusals = 0;
                }
                Ended::Failed { error, progress } => {
                    tracing::debug!(service = self.service, address, error = %error, "session stream failed");
                    refusals = if error.retry == RetryClass::Never { refusals + 1 } else { 0 };
                    if refusals >= self.addresses.len() {
                        // Every member refuses us for good: waiting for the deadlines would help nobody.
                        refusals = 0;
                        self.fail_all(&error);
                    }
                    self.state.lock().last_error = Some(error);
                    if progress && self.addresses.len() == 1 {
                        continue;
                    }
                    // Of several members the others are asked first: most often a stream of a leader breaks because it died.
                    gone.push(address);
                }
                Ended::Closed { .. } => {
                    let error = Error::new(ErrorCode::Unavailable, format!("{address} ended the session"));
                    self.state.lock().last_error = Some(error);
                    refusals = 0;
                    gone.push(address);
                }
                Ended::Expired => {
                    (hops, failures, refusals) = (0, 0, 0);
                    self.renew();
                    // A server that refuses new sessions too must not be asked in a tight loop.
                    tokio::time::sleep(self.pause(Duration::ZERO)).await;
                    continue;
                }
            }
            hops = 0;
            next += 1;
            failures += 1;
            let outage = *outage.get_or_insert_with(Instant::now);
            if failures % self.addresses.len() == 0 {
                gone.clear();
                tokio::time::sleep(self.pause(outage.elapsed())).await;
            }
        }
    }

    async fn wait_for_work(&self) {
        loop {
            let work = self.work.notified();
            if !self.state.lock().is_idle() {
                return;
            }
            work.await;
        }
    }

    /// A pause after everybody was asked in vain for `outage`. In proportion to it: whoever comes back is found soon, as measured by how long it was away, and many
    /// clients ask no more often than they must. Half of it is random.
    fn pause(&self, outage: Duration) -> Duration {
        let pause = (outage / 3).min(self.options.backoff_max).max(self.options.backoff_min);
        let half = pause / 2;
        half + Duration::from_micros(self.env.rng.below(half.as_micros() as u64 + 1))
    }

    /// How long to wait for a member after `rounds` in which everybody was asked in vain.
    fn patience(&self, rounds: usize) -> Duration {
        match self.addresses.len() {
            1 => self.options.connect_timeout,
            _ => self.options.connect_timeout / (4 >> rounds.min(2)),
        }
    }

    async fn run_stream(self: &Arc<Self>, address: &str, rounds: usize) -> Ended {
        let failed = |error: Error| Ended::Failed { error, progress: false };
        let patience = self.patience(rounds);
        let with_server = |error: Error| error.context(format_args!("{} at {address}", self.service));
        let opening = async {
            // Errors of the connection attempt already name the address.
            let channel = match self.addresses.len() {
                1 => channel::connect(address, patience).await?,
                _ => channel::connect_member(address, patience).await?,
            };
            self.open(channel).await.map_err(with_server)
        };
        let connected = match tokio::time::timeout(patience, opening).await {
            Ok(connected) => connected,
            Err(_) => Err(with_server(Error::new(ErrorCode::Unavailable, "no answer to the greeting"))),
        };
        let mut inbound = match connected {
            Ok(inbound) => inbound,
            Err(error) if error.code == ErrorCode::NotLeader => {
                return Ended::Redirect { leader: error.leader, progress: false };
            }
            Err(error) => return failed(error),
        };
        let writer = {
            let mut state = self.state.lock();
            state.requeue_all();
            state.open = true;
            state.writer.take()
        };
        writer.into_iter().for_each(|waker| waker.wake());
        self.read_replies(&mut inbound, address).await
    }

    async fn open(self: &Arc<Self>, channel: Channel) -> Result<Streaming<ReplyBatch>, Error> {
        let (client, number) = {
            let mut state = self.state.lock();
            state.stream += 1;
            (state.client, state.stream)
        };
        let hello = greet(&self.identity, client, self.service, &self.env);
        let calls = CallStream { shared: self.clone(), number, hello: Some(hello.clone()) };
        let mut inbound = SessionsClient::new(channel)
            .max_decoding_message_size(RPC_MESSAGE_MAX)
            .max_encoding_message_size(RPC_MESSAGE_MAX)
            .open(calls)
            .await
            .map_err(|status| status::from_status(&status))?
            .into_inner();
        let first = inbound.message().await.map_err(|status| status::from_status(&status))?;
        match first {
            Some(ReplyBatch { hello: Some(answer), .. }) => {
                check_answer(&hello, &answer, &self.identity, client, self.service, &self.env)?;
                Ok(inbound)
            }
            _ => Err(Error::new(ErrorCode::Unavailable, "the server did not greet")),
        }
    }

    async fn read_replies(self: &Arc<Self>, inbound: &mut Streaming<ReplyBatch>, address: &str) -> Ended {
        let mut progress = false;
        let mut expired_until: Option<Instant> = None;
        loop {
            let message = match expired_until {
                None => inbound.message().await,
                Some(until) => match timeout_at(until, inbound.message()).await {
                    Ok(message) => message,
                    Err(_) => return Ended::Expired,
                },
            };
            let batch = match message {
                Ok(Some(batch)) => batch,
                Ok(None) => return Ended::Closed { progress },
                Err(status) => {
                    let error = status::from_status(&status).context(format_args!("{} at {address}", self.service));
                    return Ended::Failed { error, progress };
                }
            };
            match self.dispatch(batch, &mut progress) {
                Dispatched::All => {}
                Dispatched::Redirect(leader) => return Ended::Redirect { leader, progress },
                Dispatched::Stopping => return Ended::Closed { progress },
                Dispatched::Expired => {
                    self.state.lock().open = false;
                    expired_until = expired_until.or_else(|| Some(Instant::now() + EXPIRY_GRACE));
                }
            }
            if expired_until.is_some() && !self.state.lock().any_sent() {
                return Ended::Expired;
            }
        }
    }

    /// Hands answers to their callers. Calls that another member must answer stay, and those that go out again.
    fn dispatch(self: &Arc<Self>, batch: ReplyBatch, progress: &mut bool) -> Dispatched {
        let mut answered = Vec::with_capacity(batch.replies.len());
        let mut again = Vec::new();
        let mut result = Dispatched::All;
        let freed = {
            let mut state = self.state.lock();
            let before = state.span();
            for reply in batch.replies {
                let outcome = match reply.outcome {
                    Some(reply::Outcome::Response(response)) => Ok(response),
                    Some(reply::Outcome::Error(error)) => Err(Error::from(error)),
                    None => Err(Error::internal(format!("{}: a reply without an outcome", self.service))),
                };
                match outcome {
                    Err(error) if error.code == ErrorCode::NotLeader => result = Dispatched::Redirect(error.leader),
                    Err(error) if error.code == ErrorCode::ShuttingDown => {
                        if matches!(result, Dispatched::All) {
                            result = Dispatched::Stopping;
                        }
                    }
                    Err(error) if error.code == ErrorCode::SessionExpired || self.is_misdated(state.client, &error) => {
                        if let Some(pending) = state.remove(reply.sequence) {
                            answered.push((Err(expired(error, &pending)), pending));
                        }
                        result = Dispatched::Expired;
                    }
                    // Without effect this time, but perhaps not the time before, when the answer was lost: only the old number finds that out.
                    Err(error) if error.retry == RetryClass::Same && state.sends(reply.sequence) > 1 => {
                        *progress = true;
                        again.push((reply.sequence, state.sends(reply.sequence)));
                    }
                    outcome => {
                        *progress = true;
                        if let Some(pending) = state.remove(reply.sequence) {
                            answered.push((outcome, pending));
                        }
                    }
                }
            }
            if *progress {
                state.last_error = None;
            }
            before >= self.span_max() && state.span() < before
        };
        for (outcome, pending) in answered {
            // A caller that went away no longer wants its answer.
            let _gone = pending.answer.send(outcome);
        }
        for (sequence, sends) in again {
            let (shared, pause) = (self.clone(), self.pause(self.options.backoff_min * 3 * sends));
            tokio::spawn(async move {
                tokio::time::sleep(pause).await;
                let writer = shared.state.lock().send_again(sequence);
                writer.into_iter().for_each(|waker| waker.wake());
            });
        }
        if freed {
            self.room.notify_waiters();
        }
        result
    }

    /// Returns whether a refusal may be due to a client id that was made while this machine's clock was ahead.
    fn is_misdated(&self, client: ClientId, error: &Error) -> bool {
        let latest_ms = self.env.clock.now_ms() + ozone_common::peer::PROOF_SKEW_MAX_MS;
        error.code == ErrorCode::InvalidArgument && client.born_ms().is_some_and(|born_ms| born_ms > latest_ms)
    }

    /// Lets the current stream end; calls entered from now on wait for the next.
    fn end_stream(&self) {
        let writer = {
            let mut state = self.state.lock();
            state.open = false;
            state.stream += 1;
            state.writer.take()
        };
        writer.into_iter().for_each(|waker| waker.wake());
    }

    fn renew(&self) {
        let client = ClientId::fresh(self.env.clock.now_ms(), &*self.env.rng);
        let given_up = self.state.lock().renew(client);
        tracing::info!(service = self.service, %client, "the session had expired; a new one begins");
        for pending in given_up {
            let error = expired(Error::new(ErrorCode::SessionExpired, "the session expired"), &pending);
            let error = if pending.sends > 0 { error.with_retry(RetryClass::Unknown) } else { error };
            let _gone = pending.answer.send(Err(error));
        }
        self.room.notify_waiters();
    }

    fn fail_all(&self, error: &Error) {
        let given_up = self.state.lock().drain();
        for pending in given_up {
            let _gone = pending.answer.send(Err(error.clone()));
        }
        self.room.notify_waiters();
    }
}

/// An expired session's refusal says that this sending had no effect; earlier ones may have had.
fn expired(error: Error, pending: &Pending) -> Error {
    error.with_retry(if pending.sends <= 1 { RetryClass::Same } else { RetryClass::Unknown })
}

enum Dispatched {
    All,
    Redirect(Option<String>),
    Stopping,
    Expired,
}

/// The requests of one stream: the greeting, then whatever waits whenever the connection takes more.
struct CallStream {
    shared: Arc<Shared>,
    number: u64,
    hello: Option<Hello>,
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
        if state.open
            && let Some(batch) = state.next_batch(Instant::now())
        {
            return Poll::Ready(Some(batch));
        }
        state.writer = Some(cx.waker().clone());
        Poll::Pending
    }
}
