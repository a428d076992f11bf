//! The responses that operations return, and their bodies.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http_body::{Frame, SizeHint};
use ozone_client::flow::Flow;
use ozone_common::Error;
use ozone_common::telemetry::traffic;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::error::{S3Error, S3Result};

const XML: HeaderValue = HeaderValue::from_static("application/xml");
/// Number of seconds that a client should wait before it retries after a 503 response.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("1");
/// How long to wait for a slow operation before the response status is sent.
pub(crate) const KEEP_ALIVE_DELAY: Duration = Duration::from_secs(2);
/// How often whitespace is sent after that, so that the client does not time out. The AWS SDK for C++, which pyarrow
/// uses, times out after 3 seconds.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// An operation's response. The server adds the request ID, date and length headers.
pub(crate) struct Response {
    /// The HTTP status.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: Payload,
}

impl Response {
    /// Creates a response without a body.
    pub fn new(status: StatusCode) -> Self {
        Self { status, headers: HeaderMap::with_capacity(16), body: Payload::Empty }
    }

    /// Creates a `200 OK` response without a body.
    pub fn ok() -> Self {
        Self::new(StatusCode::OK)
    }

    /// Creates a `204 No Content` response.
    pub fn no_content() -> Self {
        Self::new(StatusCode::NO_CONTENT)
    }

    /// Creates a `200 OK` response with an XML document.
    pub fn xml(document: Bytes) -> Self {
        let mut response = Self::ok();
        response.headers.insert(header::CONTENT_TYPE, XML);
        response.body = Payload::Full(document);
        response
    }

    /// Creates a response with the status and headers of an error, but without a body.
    pub fn for_error(error: &S3Error) -> Self {
        let mut response = Self::new(error.code.status());
        if response.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers.insert(header::RETRY_AFTER, RETRY_AFTER);
        }
        response.headers.extend(error.headers.iter().cloned());
        response
    }

    /// Sets all of `headers`.
    pub fn with_headers(mut self, headers: HeaderMap) -> Self {
        self.headers.extend(headers);
        self
    }

    /// Sets a header.
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    /// Sets a header to a text value.
    ///
    /// # Errors
    /// `InternalError` if `text` contains control characters, which cannot have come from a request header.
    pub fn text(self, name: HeaderName, text: &str) -> S3Result<Self> {
        let value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| {
            S3Error::from(Error::internal(format!("the value of header {name} contains control characters")))
        })?;
        Ok(self.header(name, value))
    }

    /// Sets a header to a numeric value.
    pub fn number(self, name: HeaderName, number: u64) -> Self {
        self.header(name, HeaderValue::from(number))
    }

    /// Sets an in-memory body.
    pub fn bytes(mut self, bytes: Bytes) -> Self {
        self.body = Payload::Full(bytes);
        self
    }

    /// Sets a streaming body that consists of `first` followed by `rest`. `flow` limits the read-ahead of `rest`.
    pub fn stream(mut self, first: Bytes, rest: Box<dyn ByteStream>, flow: Flow) -> Self {
        self.body = Payload::Streaming { first, rest, flow: Box::new(flow) };
        self
    }

    /// Creates a `200 OK` response for `work`, a slow operation of the request `id` that is still running.
    ///
    /// The body is periodic whitespace, which keeps the connection alive, followed by the result or error document (S3
    /// API Reference, "CopyObject"). The XML declaration is sent first, so documents must start with the declaration
    /// that [`crate::xml::document`] writes. The headers that `work` returns come too late, so the caller must set them
    /// on this response.
    pub fn deferred(id: Arc<str>, work: BoxFuture<'static, S3Result<Self>>) -> Self {
        let mut ticks = interval(KEEP_ALIVE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let body = Payload::Deferred { id, work, ticks: Box::new(ticks), is_declaration_sent: false };
        Self { body, ..Self::ok().header(header::CONTENT_TYPE, XML) }
    }

    /// Runs `work`, and returns a [deferred](Self::deferred) response if it does not finish within
    /// [`KEEP_ALIVE_DELAY`].
    ///
    /// # Errors
    /// The error of `work`, if it fails before the status is sent.
    pub async fn with_keep_alive(id: Arc<str>, mut work: BoxFuture<'static, S3Result<Self>>) -> S3Result<Self> {
        match tokio::time::timeout(KEEP_ALIVE_DELAY, &mut work).await {
            Ok(outcome) => outcome,
            Err(_) => Ok(Self::deferred(id, work)),
        }
    }
}

/// A stream of bytes of known length, such as the data of an object.
pub(crate) trait ByteStream: Send {
    /// Polls for the next fragment, which is never empty. Returns `None` at the end of the stream.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>>;
    /// Returns the number of bytes that remain.
    fn remaining(&self) -> u64;
    /// Limits the read-ahead; see `KeyReader::set_window`.
    fn set_window(&mut self, _bytes: u64) {}
}

/// A response body.
pub(crate) enum Payload {
    /// No body.
    Empty,
    /// A body that is completely in memory.
    Full(Bytes),
    /// A body that is sent while it is being read.
    Streaming { first: Bytes, rest: Box<dyn ByteStream>, flow: Box<Flow> },
    /// The result of an operation that is still running. See [`Response::deferred`].
    Deferred {
        id: Arc<str>,
        work: BoxFuture<'static, S3Result<Response>>,
        ticks: Box<Interval>,
        is_declaration_sent: bool,
    },
}

impl Payload {
    /// Records that the client has not read the previous bytes yet. Used by connections that do not poll a stalled
    /// body.
    pub fn still_sending(&mut self) {
        if let Self::Streaming { rest, flow, .. } = self {
            flow.still_sending();
            rest.set_window(flow.window());
        }
    }

    /// Returns the body's length in bytes, or `None` if it is not known in advance.
    pub fn length(&self) -> Option<u64> {
        http_body::Body::size_hint(self).exact()
    }
}

impl http_body::Body for Payload {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        let frame = |bytes: Bytes| {
            traffic::S3.sent(bytes.len());
            Poll::Ready(Some(Ok(Frame::data(bytes))))
        };
        match this {
            Self::Empty => Poll::Ready(None),
            Self::Full(bytes) => {
                let bytes = std::mem::take(bytes);
                *this = Self::Empty;
                if bytes.is_empty() { Poll::Ready(None) } else { frame(bytes) }
            }
            Self::Streaming { first, rest, flow } => {
                let writable = flow.poll_send(cx);
                rest.set_window(flow.window());
                ready!(writable);
                // An error aborts the response, so that the client cannot mistake a partial body for a complete one.
                let next = if first.is_empty() { ready!(rest.poll_next(cx))? } else { Some(std::mem::take(first)) };
                let Some(bytes) = next else {
                    *this = Self::Empty;
                    return Poll::Ready(None);
                };
                flow.sent(bytes.len());
                frame(bytes)
            }
            Self::Deferred { id, work, ticks, is_declaration_sent } => {
                if !*is_declaration_sent {
                    *is_declaration_sent = true;
                    return frame(Bytes::from_static(crate::xml::DECLARATION.as_bytes()));
                }
                if let Poll::Ready(outcome) = work.poll_unpin(cx) {
                    let document = final_document(outcome, id);
                    *this = Self::Empty;
                    return frame(document);
                }
                match ticks.poll_tick(cx) {
                    Poll::Ready(_) => frame(Bytes::from_static(b" ")),
                    Poll::Pending => Poll::Pending,
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Empty)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streaming { first, rest, .. } => SizeHint::with_exact(first.len() as u64 + rest.remaining()),
            Self::Deferred { .. } => SizeHint::default(),
        }
    }
}

/// Returns the result or error document of a deferred response, without the XML declaration that was already sent.
fn final_document(outcome: S3Result<Response>, id: &str) -> Bytes {
    let document = match outcome {
        Ok(Response { body: Payload::Full(document), .. }) => document,
        Ok(_) => Bytes::new(),
        Err(error) => {
            error.log(id);
            error.document("", id)
        }
    };
    match document.strip_prefix(crate::xml::DECLARATION.as_bytes()) {
        Some(rest) => document.slice_ref(rest),
        None => document,
    }
}
