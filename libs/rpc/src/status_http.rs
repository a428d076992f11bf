//! A role's HTTP status endpoints: `/metrics`, `/health/live` and `/health/ready`.
//!
//! A process is live if it responds at all, and ready if it can serve requests. The readiness endpoint returns 200 with
//! `ready`, or 503 with one reason per line. Lines that begin with `warning:` may follow and do not affect the status.
//!
//! The server accepts few connections, reads no request bodies and has short timeouts, so that its clients cannot harm
//! the role.
//!
//! An axum router handles the requests. Connections are served with hyper directly, because `axum::serve` has no
//! settings for the connection limit, the timeouts or the buffer size.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use http::{HeaderMap, Method, StatusCode, header};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use ozone_common::telemetry::{Scraper, render_metrics_for};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::connections::ConnectionHandle;
use crate::http_server::{self, drive};
use crate::keep_alive::announce_close;
use crate::listener;
use crate::local_trust::LocalTrust;
use crate::login_throttle::{Client, LoginThrottle};
use crate::socket_owner::SocketOwner;

// LIMIT: the maximum number of concurrent connections, and the timeouts for a request's headers and a whole connection.
const CONNECTIONS_MAX: usize = 16;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the reasons why a role cannot serve, or an empty list if it is ready. It is called once per request and must
/// not block.
pub type ReadinessCheck = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

/// Returns whether a bearer token belongs to an admin's monitoring. It may block.
pub type TokenCheck = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Serves the status endpoints on `listener` until `shutdown` is cancelled. The returned task ends when all connections
/// have closed.
///
/// Create the listener with [`crate::listener::bind`], which allows only loopback addresses while security is disabled.
pub fn serve(listener: TcpListener, ready: ReadinessCheck, shutdown: CancellationToken) -> JoinHandle<()> {
    serve_with_warnings(listener, ready, Arc::new(Vec::new), shutdown)
}

/// Like [`serve`], and appends `warnings` to the readiness response: problems that do not stop the role from serving.
pub fn serve_with_warnings(
    listener: TcpListener,
    ready: ReadinessCheck,
    warnings: ReadinessCheck,
    shutdown: CancellationToken,
) -> JoinHandle<()> {
    serve_checks(listener, Checks { ready, warnings, token: None, local_trust: None }, shutdown)
}

/// Like [`serve`], with all callbacks.
pub fn serve_checks(listener: TcpListener, checks: Checks, shutdown: CancellationToken) -> JoinHandle<()> {
    ozone_common::telemetry::install_metrics();
    let router = router(checks).layer(from_fn_with_state(shutdown.clone(), announce_close));
    tokio::spawn(listener::accept(listener, CONNECTIONS_MAX, "status", shutdown.clone(), move |stream, handle| {
        serve_connection(stream, handle, router.clone(), shutdown.clone())
    }))
}

async fn serve_connection(stream: TcpStream, handle: ConnectionHandle, router: Router, shutdown: CancellationToken) {
    // The endpoints need no credential, so a full port spares every connection whose request is being handled.
    handle.set_authenticated();
    let router = TowerToHyperService::new(router);
    let address = stream.peer_addr().ok().map(|peer| peer.ip());
    let owner = SocketOwner::of_peer(&stream);
    let service = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(address);
        request.extensions_mut().insert(owner);
        let open = handle.open_request();
        let response = router.call(request);
        async move {
            let _open = open;
            response.await
        }
    });
    let connection = http_server::http1(HEADER_TIMEOUT, 16 << 10).serve_connection(TokioIo::new(stream), service);
    let served = drive(Box::pin(connection), shutdown.cancelled(), http1::Connection::graceful_shutdown, None);
    if let Ok(Err(error)) = tokio::time::timeout(CONNECTION_TIMEOUT, served).await {
        tracing::debug!(%error, "a connection to the status server failed");
    }
}

/// The callbacks behind the endpoints.
#[derive(Clone)]
pub struct Checks {
    /// Returns the reasons why the role is not ready.
    pub ready: ReadinessCheck,
    /// Returns the problems that do not stop the role from serving.
    pub warnings: ReadinessCheck,
    /// Verifies the bearer token of a scrape that has one, and limits wrong tokens. If `None`, tokens are ignored.
    pub token: Option<(TokenCheck, Arc<LoginThrottle>)>,
    /// The local clients whose scrapes count as authenticated without a token.
    pub local_trust: Option<LocalTrust>,
}

impl std::fmt::Debug for Checks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checks").finish_non_exhaustive()
    }
}

fn router(checks: Checks) -> Router {
    Router::new()
        .route("/metrics", get(scrape))
        .route("/health/live", get(|| async { text_response(StatusCode::OK, "live\n") }))
        .route("/health/ready", get(readiness))
        .method_not_allowed_fallback(unmatched)
        .fallback(unmatched)
        .with_state(checks)
}

/// Renders the metrics on the blocking pool, because thousands of series take milliseconds.
async fn scrape(
    State(checks): State<Checks>,
    Extension(address): Extension<Option<IpAddr>>,
    Extension(owner): Extension<SocketOwner>,
    headers: HeaderMap,
) -> Response {
    let is_trusted = |trust: &LocalTrust| trust.check_user(owner).is_ok() && trust.check_host(&headers).is_ok();
    let mut scraper =
        if checks.local_trust.as_ref().is_some_and(is_trusted) { Scraper::Authenticated } else { Scraper::Anonymous };
    if let Some(((is_valid, throttle), token)) = checks.token.zip(bearer_token(&headers).map(<[u8]>::to_vec)) {
        let verify = async move {
            match tokio::task::spawn_blocking(move || is_valid(&token)).await {
                Ok(true) => Ok(()),
                Ok(false) => Err((StatusCode::UNAUTHORIZED, "the bearer token is wrong\n".to_owned())),
                Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, format!("failed to check the token: {error}\n"))),
            }
        };
        let is_wrong = |(status, _): &(StatusCode, String)| *status == StatusCode::UNAUTHORIZED;
        match throttle.attempt(Client { address, connection: None }, b"metrics", verify, is_wrong).await {
            Ok(Ok(())) => scraper = Scraper::Authenticated,
            Ok(Err((status, text))) => {
                return ([(header::WWW_AUTHENTICATE, "Bearer")], text_response(status, text)).into_response();
            }
            Err(throttled) => return text_response(StatusCode::TOO_MANY_REQUESTS, format!("{throttled}\n")),
        }
    }
    match tokio::task::spawn_blocking(move || render_metrics_for(scraper)).await {
        Ok(text) => text_response(StatusCode::OK, text),
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to render metrics: {error}\n")),
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then_some(token.trim_ascii())
}

async fn readiness(State(Checks { ready, warnings, .. }): State<Checks>) -> Response {
    let (status, mut lines) = match ready() {
        reasons if reasons.is_empty() => (StatusCode::OK, vec!["ready".to_owned()]),
        reasons => (StatusCode::SERVICE_UNAVAILABLE, reasons),
    };
    lines.extend(warnings().iter().map(|warning| format!("warning: {warning}")));
    text_response(status, lines.join("\n") + "\n")
}

/// Responds to a request that matches no route. An unsupported method gets 405 even if the path is unknown.
async fn unmatched(method: Method) -> Response {
    if matches!(method, Method::GET | Method::HEAD) {
        text_response(StatusCode::NOT_FOUND, "not found; try /metrics, /health/live or /health/ready\n")
    } else {
        text_response(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n")
    }
}

fn text_response(status: StatusCode, text: impl Into<String>) -> Response {
    (status, [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text.into()).into_response()
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn throttled(check: TokenCheck) -> (TokenCheck, Arc<LoginThrottle>) {
        (check, Arc::new(LoginThrottle::new("test", Arc::new(ozone_common::env::ManualClock::at(0)))))
    }

    async fn send_request(address: std::net::SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn only_the_right_token_authenticates_a_scrape() {
        let _collector = ozone_common::telemetry::Collector::register_by_scraper(|scraper| {
            if scraper == Scraper::Authenticated {
                metrics::gauge!("ozone_test_private").set(1);
            }
        });
        let is_right = throttled(Arc::new(|token: &[u8]| token == b"right"));
        let guesses = std::iter::repeat_n((Some(&is_right), 1, "Bearer wrong", (401, false)), 20);
        for (token, host, authorization, expected) in guesses.chain([
            (Some(&is_right), 1, "Bearer right", (429, false)),
            (Some(&is_right), 2, "bearer right", (200, true)),
            (Some(&is_right), 1, "Basic right", (200, false)),
            (None, 1, "Bearer right", (200, false)),
        ]) {
            let checks = Checks {
                ready: Arc::new(Vec::new),
                warnings: Arc::new(Vec::new),
                token: token.cloned(),
                local_trust: None,
            };
            let headers =
                HeaderMap::from_iter([(header::AUTHORIZATION, http::HeaderValue::from_static(authorization))]);
            let address = Extension(Some(IpAddr::from([127, 0, 0, host])));
            let response = scrape(State(checks), address, Extension(SocketOwner::User(0)), headers).await;
            let status = response.status().as_u16();
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
            assert_eq!((status, String::from_utf8_lossy(&body).contains("ozone_test_private")), expected);
        }
    }

    #[tokio::test]
    async fn a_full_port_spares_a_running_scrape() {
        let (started_sender, mut started) = tokio::sync::mpsc::unbounded_channel();
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let finished = Mutex::new(finished);
        let token: TokenCheck =
            Arc::new(move |_: &[u8]| started_sender.send(()).is_ok() && finished.lock().recv().is_ok());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, shutdown) = (listener.local_addr().unwrap(), CancellationToken::new());
        let checks = Checks {
            ready: Arc::new(Vec::new),
            warnings: Arc::new(Vec::new),
            token: Some(throttled(token)),
            local_trust: None,
        };
        let server = serve_checks(listener, checks, shutdown.clone());
        let request = "GET /metrics HTTP/1.1\r\nhost: x\r\nauthorization: Bearer x\r\nconnection: close\r\n\r\n";
        let scrape = tokio::spawn(send_request(address, request));
        started.recv().await.unwrap();
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let live = send_request(address, "GET /health/live HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
        assert!(live.starts_with("HTTP/1.1 200"), "{live}");
        finish.send(()).unwrap();
        assert!(scrape.await.unwrap().starts_with("HTTP/1.1 200"));
        drop(idle);
        shutdown.cancel();
        server.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn serves_only_metrics_and_health() {
        // A blocking task keeps the paused clock from advancing, so no timeout fires unless the test hangs for 60 s.
        let (_running, finished) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || finished.recv_timeout(Duration::from_secs(60)));
        let reasons = Arc::new(Mutex::new(vec!["safe mode: 1 of 3 datanodes".to_owned(), "no leader".to_owned()]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let shared_reasons = reasons.clone();
        let server = serve(listener, Arc::new(move || shared_reasons.lock().clone()), shutdown.clone());
        metrics::counter!("ozone_test_status_total").increment(1);

        let get = async |path: &str| {
            send_request(address, &format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")).await
        };
        let metrics = get("/metrics").await;
        assert!(metrics.starts_with("HTTP/1.1 200") && metrics.contains("ozone_test_status_total 1\n"), "{metrics}");
        assert!(metrics.contains("process_resident_memory_bytes "));
        assert!(get("/health/live").await.starts_with("HTTP/1.1 200"));
        let unready = get("/health/ready").await;
        assert!(unready.starts_with("HTTP/1.1 503"), "{unready}");
        assert!(unready.ends_with("safe mode: 1 of 3 datanodes\nno leader\n"), "{unready}");
        reasons.lock().clear();
        assert!(get("/health/ready").await.ends_with("ready\n"));
        for path in ["/health", "/conf", "/jmx", "/logs", "/debug/vars"] {
            assert!(get(path).await.starts_with("HTTP/1.1 404"), "{path}");
        }
        assert!(
            send_request(address, "POST /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
                .await
                .starts_with("HTTP/1.1 405")
        );
        let unknown = send_request(address, "POST /conf HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
        assert!(
            unknown.starts_with("HTTP/1.1 405") && unknown.ends_with("only GET and HEAD are allowed\n"),
            "{unknown}"
        );
        let unread = send_request(address, "POST /metrics HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\n\r\nx").await;
        assert!(unread.contains("connection: close\r\n"), "{unread}");
        let head = send_request(address, "HEAD /health/live HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 200") && head.ends_with("\r\n\r\n"), "{head}");
        assert!(head.contains("content-type: text/plain; version=0.0.4; charset=utf-8\r\n"), "{head}");
        assert!(send_request(address, "nonsense\r\n\r\n").await.starts_with("HTTP/1.1 400"));

        // An idle connection must not prevent the shutdown.
        let mut idle = TcpStream::connect(address).await.unwrap();
        idle.write_all(b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        idle.read_u8().await.unwrap();
        shutdown.cancel();
        tokio::time::timeout(HEADER_TIMEOUT / 2, server).await.expect("the server stops").unwrap();
    }
}
