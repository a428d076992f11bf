//! A client for many or large transfers, which reuses its connections and streams bodies.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::{Builder, Client};
use hyper_util::rt::TokioExecutor;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::{Error, TlsConfig};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Servers close idle connections after 20 s or more, and a request that races with that fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The chunks of a body.
pub type Chunks = BoxStream<'static, Result<Bytes, Error>>;

/// The body of a request.
pub enum Body {
    /// A body in memory.
    Whole(Bytes),
    /// A body that is read while it is sent.
    Stream(Chunks),
}

/// An HTTP proxy that opens tunnels with CONNECT.
#[derive(Clone, Debug)]
pub struct Proxy {
    /// `http://HOST:PORT`.
    pub address: Uri,
    /// The value of `Proxy-Authorization`.
    pub authorization: Option<HeaderValue>,
}

#[derive(Clone, Debug)]
enum Route {
    Direct(Client<HttpsConnector<HttpConnector>, UnsyncBoxBody<Bytes, Error>>),
    Tunnel(Client<HttpsConnector<Tunnel<HttpConnector>>, UnsyncBoxBody<Bytes, Error>>),
}

/// Sends requests over a pool of connections. Like [`Client`](crate::Client), it follows no redirect and takes no proxy
/// from the environment.
#[derive(Clone, Debug)]
pub struct Pool {
    route: Route,
    stall_timeout: Duration,
}

impl Pool {
    /// Creates a pool whose transfers may take any time, but fail after `stall_timeout` without progress. With a
    /// `proxy`, an `http` URL must have a port.
    pub fn new(tls: &TlsConfig, proxy: Option<Proxy>, stall_timeout: Duration) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let secure = HttpsConnectorBuilder::new().with_tls_config(tls.rustls().as_ref().clone());
        let secure = secure.https_or_http().enable_http1();
        let mut builder = Builder::new(TokioExecutor::new());
        builder.pool_idle_timeout(IDLE_TIMEOUT);
        let route = match proxy {
            None => Route::Direct(builder.build(secure.wrap_connector(tcp))),
            Some(Proxy { address, authorization }) => {
                let tunnel = authorization.into_iter().fold(Tunnel::new(address, tcp), Tunnel::with_auth);
                Route::Tunnel(builder.build(secure.wrap_connector(tunnel)))
            }
        };
        Self { route, stall_timeout }
    }

    /// Sends `request`, and returns as soon as the response's headers have arrived, whatever its status code.
    ///
    /// # Errors
    /// Fails if the server is unreachable, untrusted or stalled, or if the request's body fails.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Chunks>, Error> {
        let progress = Arc::new(Notify::new());
        let limit = self.stall_timeout;
        let sent = progress.clone();
        let request = request.map(|body| match body {
            Body::Whole(bytes) => Full::new(bytes).map_err(|never| match never {}).boxed_unsync(),
            Body::Stream(chunks) => {
                StreamBody::new(chunks.inspect(move |_| sent.notify_one()).map_ok(Frame::data)).boxed_unsync()
            }
        });
        let mut pending = pin!(match &self.route {
            Route::Direct(client) => client.request(request),
            Route::Tunnel(client) => client.request(request),
        });
        let response = loop {
            tokio::select! {
                biased;
                response = &mut pending => break response.map_err(Error::from_request)?,
                moved = timeout(limit, progress.notified()) => moved.map_err(|_| Error::Timeout(limit))?,
            }
        };
        Ok(response.map(|body| {
            let chunks = stream::try_unfold(body.into_data_stream(), move |mut body| async move {
                let next = timeout(limit, body.try_next()).await.map_err(|_| Error::Timeout(limit))?;
                Ok(next.map_err(|error| Error::Transport(error.into()))?.map(|chunk| (chunk, body)))
            });
            chunks.boxed()
        }))
    }
}
