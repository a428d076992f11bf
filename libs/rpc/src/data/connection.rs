//! A connection to a datanode, which multiplexes many calls and matches responses to them by call ID.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use ozone_common::limits::FRAME_PAYLOAD_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_proto::datanode::v1::{Request, Response};
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::client::Target;
use super::io::{FramedSocket, IoError, Outbox};
use super::liveness::LastProbe;
use super::memory::{SLOT_BYTES, SharedMemory, Slot, decode_slot_ref};
use super::meter::Meter;
use super::payload::Payload;
use super::send_queue::{SendQueue, Unacknowledged};
use crate::batching::SendTurn;
use crate::frame::{Frame, Kind, encode_head, encode_shared_head};

/// The credit that each call uses in addition to its payloads, in bytes.
const CALL_COST: usize = 512;
/// The number of response bytes for which no shared memory slot is lent. This covers a small read, and the one or two
/// extra checksum windows that a read of whole slots requests.
const SOCKET_BYTES_MAX: usize = 128 << 10;
/// The maximum number of responses that are read before queued requests are written.
const FRAMES_PER_POLL_MAX: usize = 64;

/// One response of a stream with its payload, and whether it is the last.
type StreamItem = Result<(Response, Bytes, bool), Error>;

enum Waiter {
    Single(oneshot::Sender<Result<(Response, Bytes), Error>>),
    /// The channel is unbounded, but its contents are limited by the requested bytes, for which the call holds credit.
    Stream {
        responses: mpsc::UnboundedSender<StreamItem>,
        bytes_left: usize,
    },
}

/// The minimum time without any progress before a timeout closes the connection. A shorter time proves nothing,
/// because a call may start just before its deadline.
const UNRESPONSIVE_MIN: Duration = Duration::from_millis(500);

/// The times that show whether a connection's calls are getting anywhere.
#[derive(Clone, Copy)]
struct Progress {
    /// When bytes last arrived, or the datanode last accepted a part of a backlog.
    bytes_at: Instant,
    /// The latest start of a completed call that has transferred data.
    newest_completed: Instant,
}

/// A call that has not received its last response.
struct OpenCall {
    waiter: Waiter,
    /// The credit that the call holds. It is released when the last response arrives, not when the caller reads it.
    cost: usize,
    started_at: Instant,
}

struct Calls {
    next_id: u64,
    open: HashMap<u64, OpenCall>,
    /// The shared memory slots of each call. The datanode may write to them until the call's last response, even if the
    /// caller has stopped waiting.
    lent: HashMap<u64, Vec<Slot>>,
    failure: Option<Error>,
}

/// A connection to a datanode.
pub struct Connection {
    target: Target,
    outbox: Arc<Outbox>,
    calls: Mutex<Calls>,
    credit: Semaphore,
    credit_total: usize,
    progress: Mutex<Progress>,
    /// Updated under the lock of `calls`, so that no call ends before it has started.
    meter: Arc<Meter>,
    pub(super) last_probe: LastProbe,
    /// The memory shared with the datanode, if it is on this host.
    memory: Option<Arc<SharedMemory>>,
}

/// Removes a call from the table and releases its credit if the caller is dropped before the last response.
struct CallGuard {
    connection: Arc<Connection>,
    call: u64,
    started_at: Instant,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        let mut calls = self.connection.calls.lock();
        let Some(open) = calls.open.remove(&self.call) else { return };
        self.connection.meter.end(1, 0);
        drop(calls);
        self.connection.credit.add_permits(open.cost);
    }
}

impl Connection {
    /// Starts the connection's task on a socket that has completed the handshake.
    pub(super) fn start<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
        io: FramedSocket<S>,
        unacknowledged: Unacknowledged<S>,
        target: &Target,
        credit_bytes: usize,
        meter: Arc<Meter>,
        memory: Option<Arc<SharedMemory>>,
    ) -> Arc<Self> {
        let outbox = Arc::new(Outbox::new(usize::MAX));
        let now = Instant::now();
        let connection = Arc::new(Self {
            target: target.clone(),
            outbox: outbox.clone(),
            calls: Mutex::new(Calls { next_id: 1, open: HashMap::new(), lent: HashMap::new(), failure: None }),
            credit: Semaphore::new(credit_bytes),
            credit_total: credit_bytes,
            progress: Mutex::new(Progress { bytes_at: now, newest_completed: now }),
            meter,
            last_probe: LastProbe::default(),
            memory,
        });
        tokio::spawn(run(io, SendQueue::new(unacknowledged), outbox, connection.clone()));
        connection
    }

    /// Returns the datanode to which this connection leads.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Returns when bytes last arrived from the datanode, or when it last accepted a part of a backlog of requests. This
    /// tells a full link from a datanode that has stopped.
    pub fn last_progress(&self) -> Instant {
        self.progress.lock().bytes_at
    }

    /// Returns how long a call that has waited `since` then has made no progress. The connection's progress counts for
    /// it, unless much later calls have overtaken it: it then waits for its disk, and not for the link.
    pub fn idle_time(&self, since: Instant) -> Duration {
        let Progress { bytes_at, newest_completed } = *self.progress.lock();
        let waited = since.elapsed();
        if newest_completed > since + waited / 2 { waited } else { waited.min(bytes_at.elapsed()) }
    }

    /// Closes the connection if it has made no progress since `start`, because the datanode's host may have lost it.
    pub fn close_if_idle_since(&self, start: Instant) {
        if self.last_progress() <= start && start.elapsed() >= UNRESPONSIVE_MIN {
            self.fail("closed the connection: the datanode sent nothing before a call's timeout".to_owned());
        }
    }

    /// Returns whether the connection is closed. The pool replaces a closed connection.
    pub fn is_closed(&self) -> bool {
        self.outbox.is_closed()
    }

    /// Closes the connection. Calls in flight fail with `Unavailable`.
    pub fn close(&self) {
        self.fail("the client closed the connection".to_owned());
    }

    /// Sends one request and waits for its single response. An error response is returned as `Err`.
    ///
    /// cancel-safe: if the future is dropped, the request may or may not take effect, and its response is discarded.
    ///
    /// # Errors
    /// - The datanode's error.
    /// - `Unavailable` if the connection fails, or `DeadlineExceeded`. In both cases, the request may have taken
    ///   effect.
    /// - `Overloaded` if no credit became available by the deadline. The request was not sent.
    pub async fn call(
        self: &Arc<Self>,
        request: &Request,
        payload: impl Into<Payload>,
        deadline: Instant,
    ) -> Result<(Response, Bytes), Error> {
        self.send(request, payload, deadline).await?.wait(deadline).await
    }

    /// Sends one request without waiting for its response. Requests arrive in the order in which they are sent.
    ///
    /// cancel-safe: if the future is dropped while it waits for credit, nothing was sent.
    ///
    /// # Errors
    /// The errors of [`Connection::call`] that can occur before the response.
    pub async fn send(
        self: &Arc<Self>,
        request: &Request,
        payload: impl Into<Payload>,
        deadline: Instant,
    ) -> Result<PendingResponse, Error> {
        let (sender, receiver) = oneshot::channel();
        let guard = self.start_call(request, payload.into(), 0, Waiter::Single(sender), deadline).await?;
        Ok(PendingResponse { guard, receiver })
    }

    /// Sends a request that has a stream of responses, with at most `response_bytes` of payload in total.
    ///
    /// cancel-safe: dropping the stream discards the remaining responses.
    ///
    /// # Errors
    /// See [`Connection::call`]. The stream's items can fail in the same ways.
    pub async fn stream(
        self: &Arc<Self>,
        request: &Request,
        payload: impl Into<Payload>,
        response_bytes: usize,
        deadline: Instant,
    ) -> Result<ResponseStream, Error> {
        let (sender, responses) = mpsc::unbounded_channel();
        let waiter = Waiter::Stream { responses: sender, bytes_left: response_bytes };
        let guard = self.start_call(request, payload.into(), response_bytes, waiter, deadline).await?;
        Ok(ResponseStream { guard, responses, deadline, ended: false })
    }

    /// Sends a request without using credit or waiting for a response. This is meant for small cleanup requests. Does
    /// nothing if the connection is closed.
    pub fn notify(&self, request: &Request) {
        let call = {
            let mut calls = self.calls.lock();
            let call = calls.next_id;
            calls.next_id += 1;
            call
        };
        match encode_head(Kind::Request, true, call, request, 0) {
            // If the connection is closed, the datanode has already cleaned up.
            Ok(head) => drop(self.outbox.push(head, Bytes::new(), |_| {})),
            Err(error) => tracing::debug!(target = %self.target, error = %error, "failed to encode a notification"),
        }
    }

    async fn start_call(
        self: &Arc<Self>,
        request: &Request,
        payload: Payload,
        response_bytes: usize,
        waiter: Waiter,
        deadline: Instant,
    ) -> Result<CallGuard, Error> {
        let cost = (payload.len() + response_bytes + CALL_COST).min(self.credit_total);
        let permits = u32::try_from(cost).unwrap_or(u32::MAX);
        let started_at = Instant::now();
        let permit = match self.credit.try_acquire_many(permits) {
            Ok(permit) => permit,
            Err(_) => match timeout_at(deadline, self.credit.acquire_many(permits)).await {
                Ok(Ok(permit)) => permit,
                Ok(Err(_)) => return Err(self.failure()),
                Err(_) => {
                    let message =
                        format!("{}: timeout while waiting to send: too many bytes are in flight", self.target);
                    return Err(Error::new(ErrorCode::Overloaded, message));
                }
            },
        };
        permit.forget();
        let sent_at = Instant::now();
        let call = {
            let mut calls = self.calls.lock();
            if let Some(failure) = &calls.failure {
                // The connection has failed, so no response would ever arrive.
                return Err(failure.clone());
            }
            let call = calls.next_id;
            calls.next_id += 1;
            calls.open.insert(call, OpenCall { waiter, cost: permits as usize, started_at });
            self.meter.start();
            call
        };
        let guard = CallGuard { connection: self.clone(), call, started_at: sent_at };
        let slots = if payload.is_empty() { self.take_slots(response_bytes) } else { Vec::new() };
        let uses_shared_memory = !slots.is_empty();
        let payload =
            if uses_shared_memory { slots.iter().map(Slot::number).collect::<Bytes>().into() } else { payload };
        let encode = if uses_shared_memory { encode_shared_head } else { encode_head };
        let head = encode(Kind::Request, true, call, request, payload.len())
            .map_err(|error| Error::new(ErrorCode::TooLarge, error.to_string()).context(&self.target))?;
        if uses_shared_memory {
            self.calls.lock().lent.insert(call, slots);
        }
        if self.outbox.push(head, payload, |_| {}) { Ok(guard) } else { Err(self.failure()) }
    }

    /// Takes as many shared memory slots as a large response needs, if they are available. Data that does not fit
    /// arrives over the socket.
    fn take_slots(&self, response_bytes: usize) -> Vec<Slot> {
        let Some(memory) = &self.memory else { return Vec::new() };
        let count = response_bytes.saturating_sub(SOCKET_BYTES_MAX).div_ceil(SLOT_BYTES);
        std::iter::from_fn(|| memory.take_any()).take(count).collect()
    }

    /// Replaces a response's slot reference with the data in that slot. On the last response, releases the call's
    /// remaining slots.
    fn resolve_shared_payload(&self, frame: &mut Frame) -> Result<(), IoError> {
        let mut calls = self.calls.lock();
        let mut lent = match calls.lent.entry(frame.call) {
            Entry::Occupied(lent) => lent,
            Entry::Vacant(_) if frame.shared => {
                return Err(IoError::Protocol("the response refers to shared memory that was not lent".to_owned()));
            }
            Entry::Vacant(_) => return Ok(()),
        };
        if frame.shared {
            let payload = decode_slot_ref(&frame.payload).and_then(|(number, length)| {
                let index = lent.get().iter().position(|slot| slot.number() == number)?;
                lent.get_mut().swap_remove(index).freeze(length)
            });
            frame.payload = payload.ok_or_else(|| {
                IoError::Protocol("the response refers to a slot that was not lent to its call".to_owned())
            })?;
        }
        if frame.last {
            lent.remove();
        }
        Ok(())
    }

    fn failure(&self) -> Error {
        self.calls.lock().failure.clone().unwrap_or_else(|| self.unavailable("the connection was lost"))
    }

    fn unavailable(&self, reason: &str) -> Error {
        Error::new(ErrorCode::Unavailable, format!("{}: {reason}", self.target))
    }

    /// Closes the connection and fails all its calls.
    fn fail(&self, reason: String) {
        let error = self.unavailable(&reason);
        let open = {
            let mut calls = self.calls.lock();
            calls.failure.get_or_insert_with(|| error.clone());
            let open = std::mem::take(&mut calls.open);
            self.meter.end(open.len(), 0);
            open
        };
        self.outbox.close();
        self.credit.close();
        for open in open.into_values() {
            // A send fails only if the caller has stopped waiting.
            match open.waiter {
                Waiter::Single(sender) => drop(sender.send(Err(error.clone()))),
                Waiter::Stream { responses, .. } => drop(responses.send(Err(error.clone()))),
            }
        }
    }

    /// Delivers a response to its caller.
    fn dispatch(&self, mut frame: Frame) -> Result<(), IoError> {
        self.resolve_shared_payload(&mut frame)?;
        if frame.kind != Kind::Response {
            return Err(IoError::Protocol(format!("expected a response, but got a frame of kind {:?}", frame.kind)));
        }
        let waiter = {
            let mut calls = self.calls.lock();
            if frame.call == 0 || frame.call >= calls.next_id {
                return Err(IoError::Protocol(format!("received a response to unknown call {}", frame.call)));
            }
            match calls.open.entry(frame.call) {
                // The caller has cancelled the call.
                Entry::Vacant(_) => return Ok(()),
                // On a protocol violation, the call stays in the table, so that its caller gets the connection's error.
                Entry::Occupied(mut open) => match &mut open.get_mut().waiter {
                    Waiter::Single(_) if !frame.last => {
                        return Err(IoError::Protocol(
                            "received several responses to a single-response call".to_owned(),
                        ));
                    }
                    Waiter::Stream { bytes_left, .. } if *bytes_left < frame.payload.len() => {
                        return Err(IoError::Protocol("received more bytes than were requested".to_owned()));
                    }
                    Waiter::Stream { responses, bytes_left } if !frame.last => {
                        *bytes_left -= frame.payload.len();
                        Waiter::Stream { responses: responses.clone(), bytes_left: *bytes_left }
                    }
                    _ => {
                        let OpenCall { waiter, cost, started_at } = open.remove();
                        self.meter.end(1, cost.saturating_sub(CALL_COST));
                        if cost > CALL_COST {
                            let mut progress = self.progress.lock();
                            progress.newest_completed = progress.newest_completed.max(started_at);
                        }
                        self.credit.add_permits(cost);
                        waiter
                    }
                },
            }
        };
        let response = Response::decode(frame.header)
            .map_err(|error| IoError::Protocol(format!("failed to decode a response: {error}")))?;
        let outcome = match response.error {
            Some(error) => Err(Error::from(error).context(&self.target)),
            None => Ok((response, frame.payload)),
        };
        match waiter {
            // A send fails only if the caller has stopped waiting.
            Waiter::Single(sender) => drop(sender.send(outcome)),
            Waiter::Stream { responses, .. } => {
                drop(responses.send(outcome.map(|(response, payload)| (response, payload, frame.last))));
            }
        }
        Ok(())
    }
}

impl CallGuard {
    /// Returns the timeout error for this call. Also closes the connection if the datanode has sent nothing at all.
    fn on_timeout(&self) -> Error {
        let connection = &self.connection;
        connection.close_if_idle_since(self.started_at);
        Error::new(ErrorCode::DeadlineExceeded, format!("{}: request timeout", connection.target))
    }
}

/// A request in flight. Dropping it discards the response.
pub struct PendingResponse {
    guard: CallGuard,
    receiver: oneshot::Receiver<Result<(Response, Bytes), Error>>,
}

impl PendingResponse {
    /// Waits for the response. cancel-safe.
    ///
    /// # Errors
    /// See [`Connection::call`].
    pub async fn wait(&mut self, deadline: Instant) -> Result<(Response, Bytes), Error> {
        match timeout_at(deadline, std::future::poll_fn(|cx| self.poll(cx))).await {
            Ok(outcome) => outcome,
            Err(_) => Err(self.guard.on_timeout()),
        }
    }

    /// Polls for the response, for callers that have their own timer. It must not be polled again once it is ready.
    ///
    /// # Errors
    /// See [`Connection::call`].
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Response, Bytes), Error>> {
        self.receiver.poll_unpin(cx).map(|outcome| outcome.unwrap_or_else(|_| Err(self.guard.connection.failure())))
    }
}

/// The stream of responses to one call.
pub struct ResponseStream {
    guard: CallGuard,
    responses: mpsc::UnboundedReceiver<StreamItem>,
    deadline: Instant,
    ended: bool,
}

impl ResponseStream {
    /// Returns the next response, or `None` after the last one. cancel-safe.
    ///
    /// # Errors
    /// See [`Connection::call`]. The stream ends after an error.
    pub async fn next(&mut self) -> Result<Option<(Response, Bytes)>, Error> {
        let deadline = self.deadline;
        match timeout_at(deadline, std::future::poll_fn(|cx| self.poll_next(cx))).await {
            Ok(outcome) => outcome,
            Err(_) => Err(self.time_out()),
        }
    }

    /// Polls for the next response without applying the deadline, for callers that have their own timer.
    ///
    /// # Errors
    /// See [`ResponseStream::next`].
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<(Response, Bytes)>, Error>> {
        if self.ended {
            return Poll::Ready(Ok(None));
        }
        let outcome = match self.responses.poll_recv(cx) {
            Poll::Ready(Some(outcome)) => outcome,
            // A stream ends successfully only with a response that is marked as the last.
            Poll::Ready(None) => Err(self.guard.connection.failure()),
            Poll::Pending => return Poll::Pending,
        };
        self.ended = outcome.as_ref().map_or(true, |(_, _, last)| *last);
        Poll::Ready(outcome.map(|(response, payload, _)| Some((response, payload))))
    }

    /// Ends the stream because its deadline has passed, and returns the timeout error.
    pub fn time_out(&mut self) -> Error {
        self.ended = true;
        self.guard.on_timeout()
    }
}

/// Reads responses and writes requests until the connection fails or is closed.
async fn run<S: AsyncRead + AsyncWrite + Unpin>(
    mut io: FramedSocket<S>,
    mut send_queue: SendQueue<S>,
    outbox: Arc<Outbox>,
    connection: Arc<Connection>,
) {
    let mut turn = SendTurn::default();
    let close_reason = std::future::poll_fn(|cx| -> Poll<IoError> {
        let read_before = io.read_bytes;
        for frames_read in 0.. {
            if frames_read == FRAMES_PER_POLL_MAX {
                cx.waker().wake_by_ref();
                break;
            }
            match io.poll_frame(cx) {
                Poll::Ready(Ok(frame)) => {
                    if let Err(error) = connection.dispatch(frame) {
                        return Poll::Ready(error);
                    }
                }
                Poll::Ready(Err(error)) => return Poll::Ready(error),
                Poll::Pending => break,
            }
        }
        if io.read_bytes != read_before {
            connection.progress.lock().bytes_at = Instant::now();
        }
        if outbox.has_partial_batch() && turn.poll(cx).is_pending() {
            return Poll::Pending;
        }
        if let Poll::Ready(Err(error)) = io.poll_flush(cx, &outbox) {
            return Poll::Ready(error);
        }
        match send_queue.poll_progress(cx, &io.socket, io.written_bytes) {
            Ok(true) => connection.progress.lock().bytes_at = Instant::now(),
            Ok(false) => {}
            Err(error) => return Poll::Ready(error.into()),
        }
        Poll::Pending
    })
    .await;
    tracing::debug!(target = %connection.target, error = %close_reason, "connection ended");
    connection.fail(close_reason.to_string());
}

const _: () = assert!(FRAME_PAYLOAD_MAX + CALL_COST < u32::MAX as usize);
