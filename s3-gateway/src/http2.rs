//! HTTP/2 limits, and detection of clients that leave a response unread or keep an idle connection open.
//!
//! `StallLimit` detects neither case, because the client may keep reading other bytes from the socket. Each connection
//! therefore has a [`StreamTracker`], which records how long each request has been waiting for the client.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper_util::rt::TokioTimer;
use ozone_common::Error;
use ozone_rpc::pacing::STALL;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::TaskTracker;

use crate::exchange::HEADERS_MAX;
use crate::response::Payload;

/// The first bytes from a client that uses HTTP/2 with prior knowledge (RFC 9113 §3.4).
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

// LIMIT: the number of concurrent requests per connection, and for each request, the unread bytes of its body and the
// unsent bytes of its response.
const STREAMS_MAX: u32 = 100;
const UNREAD_MAX: u32 = 256 << 10;
const UNSENT_MAX: usize = 64 << 10;

/// Returns the builder for HTTP/2 connections. The library's default limits close connections that rapidly reset
/// streams (CVE-2023-44487) or send endless headers (CVE-2024-27316).
pub(crate) fn builder(executor: RequestExecutor) -> http2::Builder<RequestExecutor> {
    let mut builder = http2::Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(UNREAD_MAX)
        // Bodies that wait for memory must not use up the connection's window and block the bodies that have memory.
        .initial_connection_window_size(UNREAD_MAX * STREAMS_MAX)
        .max_send_buf_size(UNSENT_MAX)
        // HTTP/2 counts 32 extra bytes per header. The margin also lets slightly oversized headers get an S3 error
        // response.
        .max_header_list_size(2 * HEADERS_MAX as u32);
    builder
}

/// Runs each HTTP/2 request as a task. A task can briefly outlive its connection, until it notices that the connection
/// has closed.
#[derive(Clone, Default)]
pub(crate) struct RequestExecutor(TaskTracker);

impl RequestExecutor {
    /// Waits for all request tasks to finish. Call this after all connections have closed.
    pub async fn join(&self) {
        self.0.close();
        self.0.wait().await;
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for RequestExecutor {
    fn execute(&self, request: F) {
        self.0.spawn(request);
    }
}

/// Tracks the open requests of one connection.
pub(crate) struct StreamTracker {
    state: Mutex<State>,
    /// Notified when a download begins.
    download_started: Notify,
}

struct State {
    next_number: u64,
    /// For each open request, the time since which it has been waiting for the client to read, or `None` if the gateway
    /// is still producing data.
    open: BTreeMap<u64, Option<Instant>>,
    /// The bodies of downloads, which hyper does not poll while their client stalls.
    downloads: BTreeMap<u64, Weak<Mutex<UnsentBody>>>,
    /// The time at which the last request finished.
    last_finished: Instant,
}

impl State {
    /// Returns the time since which no request has been open, or `None` if one is open.
    fn idle_since(&self) -> Option<Instant> {
        self.open.is_empty().then_some(self.last_finished)
    }

    /// Returns the earliest time since which a response has been waiting for the client to read it.
    fn waiting_since(&self) -> Option<Instant> {
        self.open.values().flatten().min().copied()
    }
}

impl StreamTracker {
    /// Creates the tracker for a new connection.
    pub fn new() -> Arc<Self> {
        let state =
            State { next_number: 0, open: BTreeMap::new(), downloads: BTreeMap::new(), last_finished: Instant::now() };
        Arc::new(Self { state: Mutex::new(state), download_started: Notify::new() })
    }

    /// Registers a new request.
    pub fn open(self: &Arc<Self>) -> StreamGuard {
        let mut state = self.state.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.open.insert(number, None);
        StreamGuard { streams: self.clone(), number }
    }

    /// Waits until no request has been open for `timeout`.
    pub async fn wait_until_idle(&self, timeout: Duration) {
        self.wait_for_timeout(timeout, State::idle_since).await;
    }

    /// Waits until the client has left a response unread for `timeout`.
    pub async fn wait_until_stalled(&self, timeout: Duration) {
        self.wait_for_timeout(timeout, State::waiting_since).await;
    }

    /// Lets downloads whose client has stalled free their buffers. Never returns.
    pub async fn shrink_stalled(&self) -> Infallible {
        loop {
            if self.state.lock().downloads.is_empty() {
                self.download_started.notified().await;
            }
            sleep(2 * STALL).await;
            let stalled: Vec<_> = {
                let state = self.state.lock();
                let is_stalled =
                    |number| state.open.get(number).copied().flatten().is_some_and(|since| since.elapsed() >= STALL);
                state
                    .downloads
                    .iter()
                    .filter(|(number, _)| is_stalled(*number))
                    .filter_map(|(_, unsent)| unsent.upgrade())
                    .collect()
            };
            stalled.iter().for_each(|unsent| unsent.lock().shrink());
        }
    }

    async fn wait_for_timeout(&self, timeout: Duration, since: impl Fn(&State) -> Option<Instant>) {
        loop {
            let now = Instant::now();
            // If the condition does not hold now, it cannot time out before `now + timeout`.
            let deadline = since(&self.state.lock()).unwrap_or(now) + timeout;
            if deadline <= now {
                return;
            }
            sleep_until(deadline).await;
        }
    }
}

/// A request's entry in its [`StreamTracker`]. It is dropped when the response has been sent or the request is
/// cancelled.
pub(crate) struct StreamGuard {
    streams: Arc<StreamTracker>,
    number: u64,
}

impl StreamGuard {
    fn set_waiting_since(&self, since: Option<Instant>) {
        self.streams.state.lock().open.insert(self.number, since);
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut state = self.streams.state.lock();
        state.open.remove(&self.number);
        state.downloads.remove(&self.number);
        state.last_finished = Instant::now();
    }
}

/// A response body that reports the client's progress to the [`StreamTracker`]. It yields fragments that are no larger
/// than a stream's send buffer.
pub(crate) struct TrackedBody {
    unsent: Arc<Mutex<UnsentBody>>,
    is_download: bool,
    stream: StreamGuard,
}

struct UnsentBody {
    payload: Payload,
    /// The remainder of the payload's latest fragment.
    rest: Bytes,
    is_rest_copied: bool,
}

impl UnsentBody {
    fn shrink(&mut self) {
        self.payload.still_sending();
        if !std::mem::replace(&mut self.is_rest_copied, true) {
            // Copying the payload here frees the much larger buffer that the fragment is a slice of.
            self.rest = Bytes::copy_from_slice(&self.rest);
        }
    }
}

impl TrackedBody {
    /// Wraps the response body of the request that `stream` belongs to.
    pub fn new(payload: Payload, stream: StreamGuard) -> Self {
        let is_download = matches!(payload, Payload::Streaming { .. });
        let unsent = Arc::new(Mutex::new(UnsentBody { payload, rest: Bytes::new(), is_rest_copied: false }));
        if is_download {
            stream.streams.state.lock().downloads.insert(stream.number, Arc::downgrade(&unsent));
            stream.streams.download_started.notify_one();
        }
        Self { unsent, is_download, stream }
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let UnsentBody { payload, rest, is_rest_copied } = &mut *self.unsent.lock();
        if rest.is_empty() {
            // Being polled for more means that the client has read the previous data.
            self.stream.set_waiting_since(None);
            match ready!(Pin::new(payload).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(bytes) => (*rest, *is_rest_copied) = (bytes, false),
                    Err(other) => return Poll::Ready(Some(Ok(other))),
                },
                end => return Poll::Ready(end),
            }
        }
        let fragment = rest.split_to(rest.len().min(UNSENT_MAX));
        // Copy the payload, because the library keeps the fragment until the client reads it, which would keep the
        // whole underlying buffer alive.
        let fragment = if self.is_download { Bytes::copy_from_slice(&fragment) } else { fragment };
        self.stream.set_waiting_since(Some(Instant::now()));
        Poll::Ready(Some(Ok(Frame::data(fragment))))
    }

    fn is_end_stream(&self) -> bool {
        let unsent = self.unsent.lock();
        unsent.rest.is_empty() && unsent.payload.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let unsent = self.unsent.lock();
        let payload = unsent.payload.size_hint();
        payload.exact().map_or(payload, |length| SizeHint::with_exact(length + unsent.rest.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_idle_after_its_last_request_ends() {
        let streams = StreamTracker::new();
        let idle_since = || streams.state.lock().idle_since();
        let created = idle_since().unwrap();
        let (first, second) = (streams.open(), streams.open());
        drop(first);
        assert_eq!(idle_since(), None);
        drop(second);
        assert!(idle_since().unwrap() > created);
    }

    #[tokio::test]
    async fn tracks_since_when_a_response_waits_for_the_client() {
        let streams = StreamTracker::new();
        let waiting_since = || streams.state.lock().waiting_since();
        // Neither a running request nor a body that has not been polled yet is waiting for the client.
        let running = streams.open();
        let mut body = TrackedBody::new(Payload::Full(vec![7; 3 * UNSENT_MAX + 1].into()), streams.open());
        assert_eq!((waiting_since(), body.size_hint().exact()), (None, Some(3 * UNSENT_MAX as u64 + 1)));
        let mut previous = Instant::now();
        for length in [UNSENT_MAX, UNSENT_MAX, UNSENT_MAX, 1] {
            assert!(!body.is_end_stream());
            let frame = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.unwrap().unwrap();
            assert_eq!(frame.into_data().unwrap().len(), length);
            let since = waiting_since().unwrap();
            assert!(since > previous);
            previous = since;
        }
        assert!(body.is_end_stream());
        drop(body);
        assert_eq!(waiting_since(), None);
        drop(running);
    }
}
