//! An HTTP connection to an S3 endpoint.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use ozone_common::env::{Clock, SystemClock};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::sign::{Signed, Signer, UNSIGNED, escape, sha256_hex};
use crate::ockg::TIMEOUT;

/// LIMIT: Maximum size in bytes of a response body that is buffered in memory. A list page of 1,000 keys is about 400
/// KiB.
const ANSWER_MAX: usize = 8 << 20;
/// Slowest expected upload rate in bytes per second, used to extend the timeout of large requests.
const SLOWEST: u64 = 1 << 20;
/// Maximum number of bytes of an error response to include in the error message.
const ERROR_MAX: usize = 1000;

/// The address of an S3 gateway.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The address as `host:port`.
    authority: Arc<str>,
}

impl Endpoint {
    /// Parses `http://host:port`. The port defaults to 80.
    ///
    /// # Errors
    /// Fails if the URL has a different scheme, has a path, or has no host.
    pub fn parse(text: &str) -> Result<Self> {
        let Some(rest) = text.strip_prefix("http://") else {
            bail!("invalid endpoint `{text}`: expected a URL such as http://127.0.0.1:9878 (TLS is not supported)");
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.is_empty() || authority.contains(['/', '?', '#', '@']) {
            bail!("invalid endpoint `{text}`: expected only a host and port, such as http://127.0.0.1:9878");
        }
        let port = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let authority = if port { authority.into() } else { format!("{authority}:80").into() };
        Ok(Self { authority })
    }
}

/// The credentials and options used to sign requests.
#[derive(Clone, Debug)]
pub struct Account {
    /// Access key ID.
    pub access_key: String,
    /// Secret access key.
    pub secret_key: String,
    /// Region that requests are signed for.
    pub region: String,
    /// Whether the signature includes the hash of the request body.
    pub sign_payload: bool,
}

/// An S3 request, before it is signed.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    /// HTTP method.
    pub method: Method,
    /// Bucket name.
    pub bucket: &'a str,
    /// Object key, or empty for a request on the bucket itself.
    pub key: &'a [u8],
    /// Query parameters as name-value pairs, sorted by name.
    pub query: &'a [(&'a str, &'a str)],
    /// Additional headers, with lowercase names.
    pub headers: &'a [(&'a str, &'a str)],
    /// Request body.
    pub body: Pieces,
}

/// A request body of known length that consists of several buffers.
#[derive(Clone, Debug, Default)]
pub struct Pieces {
    pieces: VecDeque<Bytes>,
    left: u64,
}

impl Pieces {
    fn sha256(&self) -> String {
        sha256_hex(self.pieces.iter().map(|piece| &piece[..]))
    }
}

impl FromIterator<Bytes> for Pieces {
    fn from_iter<I: IntoIterator<Item = Bytes>>(pieces: I) -> Self {
        let pieces: VecDeque<Bytes> = pieces.into_iter().filter(|piece| !piece.is_empty()).collect();
        let left = pieces.iter().map(|piece| piece.len() as u64).sum();
        Self { pieces, left }
    }
}

impl Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let piece = self.pieces.pop_front();
        self.left -= piece.as_ref().map_or(0, |piece| piece.len() as u64);
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.pieces.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

/// A response with one of the expected statuses. The caller must read the entire body before sending the next request
/// on the connection.
#[derive(Debug)]
pub struct Answer {
    /// HTTP status code.
    pub status: StatusCode,
    /// Value of the `content-length` header, if present.
    pub length: Option<u64>,
    body: Incoming,
}

impl Answer {
    /// Returns the next bytes of the body, or `None` at its end.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        while let Some(frame) = in_time(0, self.body.frame()).await? {
            if let Ok(data) = frame?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Reads the entire body into memory.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out, or if the body is too large to buffer.
    pub async fn text(mut self) -> Result<Bytes> {
        let mut whole = BytesMut::new();
        while let Some(bytes) = self.next().await? {
            if whole.len() + bytes.len() > ANSWER_MAX {
                bail!("the response body exceeds the maximum of {ANSWER_MAX} bytes");
            }
            whole.extend_from_slice(&bytes);
        }
        Ok(whole.freeze())
    }

    /// Reads and discards the rest of the body.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out.
    pub async fn drain(mut self) -> Result<()> {
        while self.next().await?.is_some() {}
        Ok(())
    }
}

/// Awaits `future` with a timeout that includes the time to upload `upload_bytes`. Every wait for the gateway has a
/// timeout, so that a run always terminates.
async fn in_time<T>(sent: u64, wait: impl Future<Output = T>) -> Result<T> {
    let limit = TIMEOUT + Duration::from_secs(sent / SLOWEST);
    timeout(limit, wait)
        .await
        .with_context(|| format!("timeout: no response from the gateway within {} s", limit.as_secs()))
}

/// A connection to the gateway. It connects on first use and reconnects after a failure.
pub struct Connection {
    endpoint: Endpoint,
    signer: Signer,
    sign_payload: bool,
    sender: Option<SendRequest<Pieces>>,
}

impl Connection {
    /// Creates the connection without connecting yet.
    pub fn new(endpoint: &Endpoint, account: &Account) -> Self {
        let signer = Signer::new(&account.access_key, &account.secret_key, &account.region);
        Self { endpoint: endpoint.clone(), signer, sign_payload: account.sign_payload, sender: None }
    }

    /// Sends a request and waits for the response headers.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out, or if the status is not one of `expected_statuses`. In the latter
    /// case, the error includes the start of the response body.
    pub async fn send(&mut self, request: Request<'_>, wanted: &[StatusCode]) -> Result<Answer> {
        let request = self.build(request)?;
        let mut sender = match self.sender.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => self.connect().await?,
        };
        let length = request.body().size_hint().lower();
        sender.ready().await.context("the gateway closed the connection")?;
        let response = in_time(length, sender.send_request(request)).await??;
        // Keep the connection only after a successful exchange, because a failed request may leave a partial response
        // on it.
        self.sender = Some(sender);
        let (status, headers) = (response.status(), response.headers());
        let length = headers.get("content-length").and_then(|length| length.to_str().ok()?.parse().ok());
        let answer = Answer { status, length, body: response.into_body() };
        if wanted.contains(&status) {
            return Ok(answer);
        }
        let body = answer.text().await?;
        let beginning = String::from_utf8_lossy(&body[..body.len().min(ERROR_MAX)]).into_owned();
        bail!("unexpected HTTP status {}: {beginning}", status.as_u16());
    }

    async fn connect(&self) -> Result<SendRequest<Pieces>> {
        let authority = &*self.endpoint.authority;
        let stream = in_time(0, TcpStream::connect(authority))
            .await?
            .with_context(|| format!("failed to connect to {authority}"))?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        // This task ends when the connection closes. Connection errors are reported through `sender`.
        tokio::spawn(connection);
        Ok(sender)
    }

    fn build(&mut self, request: Request<'_>) -> Result<hyper::Request<Pieces>> {
        let mut path = format!("/{}", request.bucket);
        if !request.key.is_empty() {
            path.push('/');
            path.push_str(&escape(request.key, true));
        }
        let query: Vec<String> = request
            .query
            .iter()
            .map(|(name, value)| format!("{}={}", escape(name.as_bytes(), false), escape(value.as_bytes(), false)))
            .collect();
        let query = query.join("&");
        let payload = if self.sign_payload { request.body.sha256() } else { UNSIGNED.to_owned() };
        let host = &*self.endpoint.authority;
        let signed = Signed {
            method: &request.method,
            host,
            path: &path,
            query: &query,
            payload: &payload,
            headers: request.headers,
        };
        let headers = self.signer.sign(&signed, SystemClock.now_ms());
        if !query.is_empty() {
            path.push('?');
            path.push_str(&query);
        }
        let mut builder = hyper::Request::builder()
            .method(request.method)
            .uri(path)
            .header("host", host)
            .header("x-amz-content-sha256", payload)
            .header("x-amz-date", headers.date)
            .header("authorization", headers.authorization);
        for (name, value) in request.headers {
            builder = builder.header(*name, *value);
        }
        Ok(builder.body(request.body)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints() {
        assert_eq!(&*Endpoint::parse("http://127.0.0.1:9878/").unwrap().authority, "127.0.0.1:9878");
        assert_eq!(&*Endpoint::parse("http://localhost").unwrap().authority, "localhost:80");
        for wrong in ["https://x", "127.0.0.1:9878", "http://", "http://a/b", "http://u@a:1"] {
            assert!(Endpoint::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn requests_carry_their_length_and_escape_names() {
        let account =
            Account { access_key: "a".into(), secret_key: "s".into(), region: "r".into(), sign_payload: true };
        let mut connection = Connection::new(&Endpoint::parse("http://h:1").unwrap(), &account);
        let body: Pieces = [Bytes::from_static(b"ab"), Bytes::new(), Bytes::from_static(b"c")].into_iter().collect();
        let request = Request {
            method: Method::PUT,
            bucket: "buck",
            key: b"a b/\xff",
            query: &[("partNumber", "1"), ("uploadId", "x/y")],
            headers: &[("x-test", "1")],
            body,
        };
        let built = connection.build(request).unwrap();
        assert_eq!(built.uri(), "/buck/a%20b/%FF?partNumber=1&uploadId=x%2Fy");
        assert_eq!(built.body().size_hint().exact(), Some(3));
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(built.headers()["x-amz-content-sha256"], sha256);
        assert_eq!(built.headers()["x-test"], "1");
    }
}
