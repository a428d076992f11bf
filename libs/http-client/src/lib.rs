//! An HTTP/1.1 client for small requests to servers that an admin configured, such as webhooks, the KMS, the OIDC
//! provider and health endpoints.
//!
//! Every request has a timeout and a limit on the size of the response body. The client does not follow redirects, use
//! proxies or retry, so it contacts only the server in the URL. Each request opens its own connection, which closes
//! when the request completes, times out or is dropped. A [`Pool`] serves bulk transfers instead.

mod error;
mod pool;
#[cfg(test)]
mod tests;
mod tls;
mod verifier;

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::header::{CONNECTION, HeaderValue};
use http::uri::Scheme;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Builder;
use tokio_util::sync::CancellationToken;

pub use error::Error;
pub use pool::{Body, Chunks, Pool, Proxy};
pub use tls::{ClientIdentity, TlsConfig};

/// The maximum size of a response body in bytes, and how the client handles a longer body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BodyLimit {
    /// A longer body fails the request with [`Error::BodyTooLarge`].
    Reject(usize),
    /// The client stops reading at the limit. With a limit of 0, it returns as soon as it has the response headers.
    Truncate(usize),
}

/// Sends requests to `http://` and `https://` URLs. A client holds only settings and is cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    timeout: Duration,
    body_limit: BodyLimit,
    /// `None` trusts only the system's root certificates.
    tls: Option<TlsConfig>,
}

impl Client {
    /// Creates a client that trusts the system's root certificates.
    ///
    /// `timeout` covers the whole request, from name resolution to the last byte of the response.
    pub fn new(timeout: Duration, body_limit: BodyLimit) -> Self {
        Self { timeout, body_limit, tls: None }
    }

    /// Uses `tls` for `https://` URLs.
    #[must_use]
    pub fn with_tls(self, tls: TlsConfig) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Trusts the CA certificates in `pem` in addition to the system's root certificates. Replaces any earlier TLS
    /// configuration.
    ///
    /// # Errors
    /// Returns [`Error::InvalidCa`] if `pem` contains no certificate or a malformed one.
    pub fn with_extra_ca(self, pem: &[u8]) -> Result<Self, Error> {
        Ok(self.with_tls(TlsConfig::new(Some(pem), None)?))
    }

    /// Sends `request`, whose URI must be absolute, and returns the response, whatever its status code.
    ///
    /// # Errors
    /// Fails if the server is unreachable, untrusted or too slow, or if its response is malformed or too large.
    pub fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Bytes>, Error>> {
        // Without the box, each calling crate would compile the whole HTTP client again.
        Box::pin(async move {
            let exchange = tokio::time::timeout(self.timeout, self.exchange(request));
            exchange.await.map_err(|_| Error::Timeout(self.timeout))?
        })
    }

    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let finished = CancellationToken::new();
        let _close_connection = finished.clone().drop_guard();
        let mut builder = Builder::new(RequestExecutor(finished));
        builder.pool_max_idle_per_host(0);
        let mut request = request.map(Full::new);
        // A client that does not reuse connections must announce that (RFC 9112, section 9.6).
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        let response = if request.uri().scheme() == Some(&Scheme::HTTPS) {
            let tls = self.tls.clone().map_or_else(|| TlsConfig::new(None, None), Ok)?;
            let config = tls.rustls().as_ref().clone();
            let connector = HttpsConnectorBuilder::new().with_tls_config(config).https_only().enable_http1().build();
            builder.build::<_, Full<Bytes>>(connector).request(request)
        } else {
            // This connector rejects every scheme except `http`.
            builder.build_http::<Full<Bytes>>().request(request)
        };
        let (parts, body) = response.await.map_err(Error::from_request)?.into_parts();
        Ok(Response::from_parts(parts, read_body(body, self.body_limit).await?))
    }
}

async fn read_body(mut body: Incoming, limit: BodyLimit) -> Result<Bytes, Error> {
    // One byte more than the limit shows that a body is too large.
    let read_max = match limit {
        BodyLimit::Reject(max) => max.saturating_add(1),
        BodyLimit::Truncate(max) => max,
    };
    let mut bytes = BytesMut::new();
    while bytes.len() < read_max {
        let Some(frame) = body.frame().await else { break };
        let frame = frame.map_err(|error| Error::Transport(error.into()))?;
        if let Some(data) = frame.data_ref() {
            bytes.extend_from_slice(&data[..data.len().min(read_max - bytes.len())]);
        }
    }
    match limit {
        BodyLimit::Reject(max) if bytes.len() > max => Err(Error::BodyTooLarge(max)),
        _ => Ok(bytes.freeze()),
    }
}

/// Runs hyper's connection task until the request ends, so that a stalled server cannot keep the socket open.
#[derive(Clone)]
struct RequestExecutor(CancellationToken);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for RequestExecutor {
    fn execute(&self, task: F) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}
