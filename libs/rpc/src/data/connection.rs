//! A connection to a datanode: many calls in flight, answers by the number of their call.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::limits::FRAME_PAYLOAD_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_proto::datanode::v1::{Request, Response};
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::client::Target;
use super::io::{Io, IoError, Outbox};
use super::memory::{Memory, SLOT_BYTES, Slot, decode_place};
use super::payload::Payload;
use crate::frame::{Frame, Kind, encode_head, encode_shared_head};

/// What a call counts for besides its payloads, bytes.
const CALL_COST: usize = 512;
/// Bytes of an answer that get no slot: a small read, or the window or two more with which one of whole slots is asked for.
const UNLENT_MAX: usize = 128 << 10;
/// Answers taken before requests get their turn.
const FRAMES_IN_A_ROW: usize = 64;

/// An answer of several, and whether it is the last.
type Piece = Result<(Response, Bytes, bool), Error>;

enum Waiter {
    One(oneshot::Sender<Result<(Response, Bytes), Error>>),
    /// Bounded by the bytes that the caller asked for, which hold credit.
    Many {
        answers: mpsc::UnboundedSender<Piece>,
        bytes_left: usize,
    },
}

/// How long nothing has to come before a connection counts as dead: a call may begin just before its deadline.
const SILENCE_MIN: Duration = Duration::from_millis(500);

/// A call that is not answered yet.
struct Open {
    waiter: Waiter,
    /// Its share of the credit: that is for bytes on their way, not for answers that nobody has looked at.
    cost: usize,
}

struct Calls {
    next: u64,
    open: HashMap<u64, Open>,
    /// Memory that the datanode may write to until a call's last answer, whether or not somebody still waits for it.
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
    /// Frames received: a call that times out while nothing came at all takes the connection for dead.
    received: AtomicU64,
    /// Shared with a datanode on this host.
    memory: Option<Arc<Memory>>,
}

/// A call's entry in the table: it goes with the last answer, or when the caller does.
struct Held {
    connection: Arc<Connection>,
    call: u64,
    since: Instant,
    received_before: u64,
}

impl Drop for Held {
    fn drop(&mut self) {
        let open = self.connection.calls.lock().open.remove(&self.call);
        self.connection.credit.add_permits(open.map_or(0, |open| open.cost));
    }
}

impl Connection {
    /// Serves calls over a socket on which greetings were exchanged.
    pub(super) fn start<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
        io: Io<S>,
        target: &Target,
        credit_bytes: usize,
        memory: Option<Arc<Memory>>,
    ) -> Arc<Self> {
        let outbox = Arc::new(Outbox::new(usize::MAX));
        let connection = Arc::new(Self {
            target: target.clone(),
            outbox: outbox.clone(),
            calls: Mutex::new(Calls { next: 1, open: HashMap::new(), lent: HashMap::new(), failure: None }),
            credit: Semaphore::new(credit_bytes),
            credit_total: credit_bytes,
            received: AtomicU64::new(0),
            memory,
        });
        tokio::spawn(run(io, outbox, connection.clone()));
        connection
    }

    /// Whom it reaches.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Whether it is gone; the pool then makes another.
    pub fn is_closed(&self) -> bool {
        self.outbox.is_closed()
    }

    /// Closes it; calls in flight fail with `Unavailable`.
    pub fn close(&self) {
        self.fail("closed by this side".to_owned());
    }

    /// Sends one request and waits for its one answer. An error answer is an `Err`.
    ///
    /// cancel-safe: dropped, the request may or may not have its effect, and its answer is discarded.
    ///
    /// # Errors
    /// What the datanode answers; `Unavailable` where the connection breaks, `DeadlineExceeded` at the deadline (both: it
    /// may have had its effect); `Overloaded` where no credit could be had by then (nothing was sent).
    pub async fn call(
        self: &Arc<Self>,
        request: &Request,
        payload: impl Into<Payload>,
        deadline: Instant,
    ) -> Result<(Response, Bytes), Error> {
        self.send(request, payload, deadline).await?.wait(deadline).await
    }

    /// Sends one request without waiting for its answer: requests sent one after the other arrive in that order.
    ///
    /// cancel-safe: dropped while it waits for credit, nothing was sent.
    ///
    /// # Errors
    /// Those of [`Connection::call`] that come before the answer.
    pub async fn send(
        self: &Arc<Self>,
        request: &Request,
        payload: impl Into<Payload>,
        deadline: Instant,
    ) -> Result<PendingAnswer, Error> {
        let (sender, answer) = oneshot::channel();
        let held = self.begin(request, payload.into(), 0, Waiter::One(sender), deadline).await?;
        Ok(PendingAnswer { held, answer })
    }

    /// Sends one request that is answered by several frames, with `answer_bytes` of payload at most.
    ///
    /// cancel-safe: dropping the stream gives the rest up.
    ///
    /// # Errors
    /// As [`Connection::call`]; the stream's items fail likewise.
    pub async fn stream(
        self: &Arc<Self>,
        request: &Request,
        payload: impl Into<Payload>,
        answer_bytes: usize,
        deadline: Instant,
    ) -> Result<ResponseStream, Error> {
        let (sender, answers) = mpsc::unbounded_channel();
        let waiter = Waiter::Many { answers: sender, bytes_left: answer_bytes };
        let held = self.begin(request, payload.into(), answer_bytes, waiter, deadline).await?;
        Ok(ResponseStream { held, answers, deadline, ended: false })
    }

    /// Sends a request whose answer nobody waits for, without credit: for small farewells. Nothing is sent where the
    /// connection is gone.
    pub fn notify(&self, request: &Request) {
        let call = {
            let mut calls = self.calls.lock();
            let call = calls.next;
            calls.next += 1;
            call
        };
        match encode_head(Kind::Request, true, call, request, 0) {
            // A connection that is gone has told the datanode already.
            Ok(head) => drop(self.outbox.push(head, Bytes::new(), |_| {})),
            Err(error) => tracing::debug!(target = %self.target, error = %error, "notice not sent"),
        }
    }

    async fn begin(
        self: &Arc<Self>,
        request: &Request,
        payload: Payload,
        answer_bytes: usize,
        waiter: Waiter,
        deadline: Instant,
    ) -> Result<Held, Error> {
        let cost = (payload.len() + answer_bytes + CALL_COST).min(self.credit_total);
        let permits = u32::try_from(cost).unwrap_or(u32::MAX);
        let permit = match self.credit.try_acquire_many(permits) {
            Ok(permit) => permit,
            Err(_) => match timeout_at(deadline, self.credit.acquire_many(permits)).await {
                Ok(Ok(permit)) => permit,
                Ok(Err(_)) => return Err(self.failure()),
                Err(_) => {
                    let message = format!("{}: too many bytes are in flight", self.target);
                    return Err(Error::new(ErrorCode::Overloaded, message));
                }
            },
        };
        permit.forget();
        let received_before = self.received.load(Ordering::Relaxed);
        let call = {
            let mut calls = self.calls.lock();
            if let Some(failure) = &calls.failure {
                // Nobody would answer.
                return Err(failure.clone());
            }
            let call = calls.next;
            calls.next += 1;
            calls.open.insert(call, Open { waiter, cost: permits as usize });
            call
        };
        let held = Held { connection: self.clone(), call, since: Instant::now(), received_before };
        let slots = if payload.is_empty() { self.slots(answer_bytes) } else { Vec::new() };
        let lends = !slots.is_empty();
        let payload = if lends { slots.iter().map(Slot::number).collect::<Bytes>().into() } else { payload };
        let encode = if lends { encode_shared_head } else { encode_head };
        let head = encode(Kind::Request, true, call, request, payload.len())
            .map_err(|error| Error::new(ErrorCode::TooLarge, error.to_string()).context(&self.target))?;
        if lends {
            self.calls.lock().lent.insert(call, slots);
        }
        if self.outbox.push(head, payload, |_| {}) { Ok(held) } else { Err(self.failure()) }
    }

    /// Memory for a large answer, as far as there is some; what finds no room in it comes over the socket.
    fn slots(&self, answer_bytes: usize) -> Vec<Slot> {
        let Some(memory) = &self.memory else { return Vec::new() };
        let count = answer_bytes.saturating_sub(UNLENT_MAX).div_ceil(SLOT_BYTES);
        std::iter::from_fn(|| memory.take_any()).take(count).collect()
    }

    /// Finds the payload of an answer in the memory that was lent for it. The last answer gives the rest of that back.
    fn claim(&self, frame: &mut Frame) -> Result<(), IoError> {
        let mut calls = self.calls.lock();
        let mut lent = match calls.lent.entry(frame.call) {
            Entry::Occupied(lent) => lent,
            Entry::Vacant(_) if frame.shared => {
                return Err(IoError::Protocol("an answer in memory that was not lent".to_owned()));
            }
            Entry::Vacant(_) => return Ok(()),
        };
        if frame.shared {
            let payload = decode_place(&frame.payload).and_then(|(number, length)| {
                let at = lent.get().iter().position(|slot| slot.number() == number)?;
                lent.get_mut().swap_remove(at).freeze(length)
            });
            frame.payload =
                payload.ok_or_else(|| IoError::Protocol("an answer in memory that was not lent for it".to_owned()))?;
        }
        if frame.last {
            lent.remove();
        }
        Ok(())
    }

    fn failure(&self) -> Error {
        self.calls.lock().failure.clone().unwrap_or_else(|| self.broken("the connection broke"))
    }

    fn broken(&self, why: &str) -> Error {
        Error::new(ErrorCode::Unavailable, format!("{}: {why}", self.target))
    }

    /// Ends the connection and every call on it.
    fn fail(&self, why: String) {
        let error = self.broken(&why);
        let open = {
            let mut calls = self.calls.lock();
            calls.failure.get_or_insert_with(|| error.clone());
            std::mem::take(&mut calls.open)
        };
        self.outbox.close();
        self.credit.close();
        for open in open.into_values() {
            // A caller that went away no longer wants to know.
            match open.waiter {
                Waiter::One(sender) => drop(sender.send(Err(error.clone()))),
                Waiter::Many { answers, .. } => drop(answers.send(Err(error.clone()))),
            }
        }
    }

    /// Hands an answer to its caller.
    fn dispatch(&self, mut frame: Frame) -> Result<(), IoError> {
        self.claim(&mut frame)?;
        self.received.fetch_add(1, Ordering::Relaxed);
        if frame.kind != Kind::Response {
            return Err(IoError::Protocol(format!("the datanode sent a frame of kind {:?}", frame.kind)));
        }
        let waiter = {
            let mut calls = self.calls.lock();
            if frame.call == 0 || frame.call >= calls.next {
                return Err(IoError::Protocol(format!("an answer to call {}, which was never made", frame.call)));
            }
            match calls.open.entry(frame.call) {
                // Given up by its caller.
                Entry::Vacant(_) => return Ok(()),
                // Whoever waits for an answer that breaks the protocol stays in the table, and learns of it when the connection fails.
                Entry::Occupied(mut open) => match &mut open.get_mut().waiter {
                    Waiter::One(_) if !frame.last => {
                        return Err(IoError::Protocol("several answers came to a call that has one".to_owned()));
                    }
                    Waiter::Many { bytes_left, .. } if *bytes_left < frame.payload.len() => {
                        return Err(IoError::Protocol("more bytes came than were asked for".to_owned()));
                    }
                    Waiter::Many { answers, bytes_left } if !frame.last => {
                        *bytes_left -= frame.payload.len();
                        Waiter::Many { answers: answers.clone(), bytes_left: *bytes_left }
                    }
                    _ => {
                        let Open { waiter, cost } = open.remove();
                        self.credit.add_permits(cost);
                        waiter
                    }
                },
            }
        };
        let response = Response::decode(frame.header)
            .map_err(|error| IoError::Protocol(format!("an answer that does not decode: {error}")))?;
        let outcome = match response.error {
            Some(error) => Err(Error::from(error).context(&self.target)),
            None => Ok((response, frame.payload)),
        };
        match waiter {
            // A caller that went away no longer wants its answer.
            Waiter::One(sender) => drop(sender.send(outcome)),
            Waiter::Many { answers, .. } => {
                drop(answers.send(outcome.map(|(response, payload)| (response, payload, frame.last))));
            }
        }
        Ok(())
    }
}

impl Held {
    fn late(&self) -> Error {
        let connection = &self.connection;
        let is_silent = connection.received.load(Ordering::Relaxed) == self.received_before;
        if is_silent && self.since.elapsed() >= SILENCE_MIN {
            connection.fail("nothing came from it within a call's time".to_owned());
        }
        Error::new(ErrorCode::DeadlineExceeded, format!("{}: no answer in time", connection.target))
    }
}

/// A request on its way; dropped, its answer is discarded.
pub struct PendingAnswer {
    held: Held,
    answer: oneshot::Receiver<Result<(Response, Bytes), Error>>,
}

impl PendingAnswer {
    /// Waits for the answer. cancel-safe.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn wait(&mut self, deadline: Instant) -> Result<(Response, Bytes), Error> {
        match timeout_at(deadline, &mut self.answer).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(self.held.connection.failure()),
            Err(_) => Err(self.held.late()),
        }
    }
}

/// The answers of one call.
pub struct ResponseStream {
    held: Held,
    answers: mpsc::UnboundedReceiver<Piece>,
    deadline: Instant,
    ended: bool,
}

impl ResponseStream {
    /// The next answer; `None` after the last. cancel-safe.
    ///
    /// # Errors
    /// As [`Connection::call`]; after an error there is nothing more.
    pub async fn next(&mut self) -> Result<Option<(Response, Bytes)>, Error> {
        let deadline = self.deadline;
        match timeout_at(deadline, std::future::poll_fn(|cx| self.poll_next(cx))).await {
            Ok(outcome) => outcome,
            Err(_) => Err(self.give_up()),
        }
    }

    /// [`ResponseStream::next`] without its deadline, for callers that watch the time themselves.
    ///
    /// # Errors
    /// As [`ResponseStream::next`].
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<(Response, Bytes)>, Error>> {
        if self.ended {
            return Poll::Ready(Ok(None));
        }
        let outcome = match self.answers.poll_recv(cx) {
            Poll::Ready(Some(outcome)) => outcome,
            // Only an answer marked as the last ends a stream in order.
            Poll::Ready(None) => Err(self.held.connection.failure()),
            Poll::Pending => return Poll::Pending,
        };
        self.ended = outcome.as_ref().map_or(true, |(_, _, last)| *last);
        Poll::Ready(outcome.map(|(response, payload, _)| Some((response, payload))))
    }

    /// Ends the stream as of a deadline that passed; gives the error.
    pub fn give_up(&mut self) -> Error {
        self.ended = true;
        self.held.late()
    }
}

/// The connection's task.
async fn run<S: AsyncRead + AsyncWrite + Unpin>(mut io: Io<S>, outbox: Arc<Outbox>, connection: Arc<Connection>) {
    let ended = std::future::poll_fn(|cx| -> Poll<IoError> {
        for taken in 0.. {
            if taken == FRAMES_IN_A_ROW {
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
        match io.poll_flush(cx, &outbox) {
            Poll::Ready(Err(error)) => Poll::Ready(error),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
        }
    })
    .await;
    tracing::debug!(target = %connection.target, error = %ended, "connection ended");
    connection.fail(ended.to_string());
}

const _: () = assert!(FRAME_PAYLOAD_MAX + CALL_COST < u32::MAX as usize);
