//! The WebHDFS REST API, served at `/webhdfs/v1/PATH?op=OPERATION`.
//!
//! One server acts as NameNode, DataNode and HttpFS. As in HttpFS, writes are first redirected to a URL with
//! `data=true`, because a client may withhold the body until it is redirected. That URL, and a redirect of a large read,
//! may lead to another gateway (`redirect.rs`).
//! The operations call the `ClientProtocol` handlers in `namenode/`.

mod body;
mod browser;
mod delegation;
mod json;
mod login;
mod operation;
mod parameters;
mod redirect;
mod signed;
mod trash;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use axum::{Extension, Router};
use bytes::Bytes;
use futures::TryFutureExt;
use http::{Method, StatusCode, Uri, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use ozone_common::telemetry::{Span, traffic};
use ozone_rpc::connections::ConnectionHandle;
use ozone_rpc::http_server::{self, drive};
use ozone_rpc::https::Certificate;
use ozone_rpc::keep_alive::announce_close;
use ozone_rpc::pacing::{Paced, Pacing};
use ozone_rpc::socket_owner::SocketOwner;
use ozone_rpc::stall::StallLimit;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use self::body::FileBody;
use self::login::{Login, LoginResponse};
#[cfg(test)]
pub(crate) use self::operation::OPERATIONS;
use self::parameters::Parameters;
use self::signed::Target;
use crate::auth::{Origin, Protocol};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::Src;
use crate::message::charge_response;
use crate::namenode::{Call, query};
use crate::state::Gateway;
use crate::state::topology::ConnectionAddresses;

/// The prefix of all WebHDFS URL paths.
const PREFIX: &str = "/webhdfs/v1";
/// Content types of responses.
const JSON: &str = "application/json";
const OCTET_STREAM: &str = "application/octet-stream";
/// Time for which a connection may be idle, or may take to send a request's headers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size in bytes of a request's headers, of one read of a body, and of the response data that hyper queues.
const BUFFER_MAX: usize = 256 << 10;

/// An authenticated WebHDFS request.
pub(crate) struct WebRequest {
    pub call: Call,
    /// The name of the operation, in uppercase.
    pub operation: String,
    pub path: String,
    pub parameters: Parameters,
    /// The request's full URL, from which redirects are built.
    pub url: String,
    /// Whether the client used this gateway's advertised address, without a proxy.
    pub is_direct: bool,
    /// The mutex only makes this type `Sync`, which `Body` is not. Operations borrow the request across awaits.
    pub body: Mutex<Body>,
}

/// The connection on which a request arrived.
#[derive(Clone)]
struct Connection {
    handle: ConnectionHandle,
    addresses: ConnectionAddresses,
    owner: SocketOwner,
    is_encrypted: bool,
}

/// The result of a successful operation.
pub(crate) enum Reply {
    Json(Value),
    /// Serialized JSON that already holds its memory reservation.
    SerializedJson(Bytes),
    Empty,
    /// A new file with the given URL.
    Created(String),
    /// A redirect to the given URL.
    Redirect(String),
    FileData(FileBody),
}

/// Builds the router that all WebHDFS connections share.
pub(crate) fn router(gateway: Arc<Gateway>) -> Router {
    let keep_alive = axum::middleware::from_fn_with_state(gateway.drain.requested.clone(), announce_close);
    // The `op` parameter selects the operation, and a wrong method gets a `RemoteException` instead of status 405.
    routes(any(handle_operation)).with_state(gateway).layer(keep_alive)
}

/// Routes [`PREFIX`] and every path below it to `operations`.
fn routes<S: Clone + Send + Sync + 'static>(operations: MethodRouter<S>) -> Router<S> {
    Router::new()
        .route(PREFIX, operations.clone())
        // A wildcard does not match an empty string.
        .route(&format!("{PREFIX}/"), operations.clone())
        .route(&format!("{PREFIX}/{{*path}}"), operations)
        .fallback(handle_unknown_path)
}

/// Serves one connection, with TLS if there is a `certificate`, until the client closes it or the gateway shuts down.
pub(crate) async fn serve(
    stream: TcpStream,
    handle: ConnectionHandle,
    certificate: Option<Arc<Certificate>>,
    router: Router,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    ozone_rpc::socket::tune(&stream)?;
    let connection = Connection {
        handle,
        addresses: ConnectionAddresses::from_stream(&stream)?,
        owner: SocketOwner::of_peer(&stream),
        is_encrypted: certificate.is_some(),
    };
    let (read, write) = stream.into_split();
    let pacing = Pacing::new();
    let write = StallLimit::for_socket(write, gateway.config.stall_timeout.duration(), pacing.clone());
    let stream = tokio::io::join(read, write);
    let Some(certificate) = certificate else { return serve_http(stream, connection, router, pacing, shutdown).await };
    // The futures are boxed, so that connections without TLS do not pay for its state.
    let handshake =
        tokio::time::timeout(gateway.config.message_timeout(), Box::pin(certificate.acceptor().accept(stream)));
    let Some(accepted) = shutdown.run_until_cancelled(handshake).await else { return Ok(()) };
    let stream = Box::new(accepted??);
    Box::pin(serve_http(stream, connection, router, pacing, shutdown)).await
}

/// Serves the requests of a connection.
async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
    connection: Connection,
    router: Router,
    pacing: Arc<Pacing>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let stream = Paced::new(stream, pacing.clone());
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(connection.clone());
        let open = connection.handle.open_request();
        router.call(request).map_ok(|response| response.map(|body| open.until_sent(body)))
    });
    let connection = http_server::http1(IDLE_TIMEOUT, BUFFER_MAX).serve_connection(TokioIo::new(stream), service);
    let served = drive(Box::pin(connection), shutdown.cancelled(), http1::Connection::graceful_shutdown, None);
    pacing.scope(served).await.map(drop).map_err(io::Error::other)
}

async fn handle_operation(
    State(gateway): State<Arc<Gateway>>,
    Extension(connection): Extension<Connection>,
    request: Request,
) -> Response {
    let method = request.method().clone();
    let mut login = LoginResponse::default();
    let started = gateway.env.clock.boot();
    let mut span = Span::root("httpfs", || request.headers().get("traceparent").map(|value| value.as_bytes()));
    let result = dispatch(gateway.clone(), connection, request, &mut login, &mut span).await.and_then(|reply| {
        Ok(match reply {
            Reply::Json(value) => response(
                StatusCode::OK,
                JSON,
                None,
                charge_response(value.to_string().into(), &gateway.message_memory)?.into(),
            ),
            Reply::SerializedJson(text) => response(StatusCode::OK, JSON, None, text.into()),
            Reply::Empty => response(StatusCode::OK, OCTET_STREAM, None, Body::empty()),
            Reply::Created(url) => {
                let body = json!({ "Location": url }).to_string();
                response(StatusCode::CREATED, JSON, Some(url), body.into())
            }
            Reply::Redirect(url) => response(StatusCode::TEMPORARY_REDIRECT, OCTET_STREAM, Some(url), Body::empty()),
            Reply::FileData(body) => response(StatusCode::OK, OCTET_STREAM, None, Body::new(body)),
        })
    });
    span.finish(result.as_ref().err().map(|error| error.exception.class()));
    gateway.web_requests.record(&result);
    let seconds = gateway.env.clock.boot().saturating_sub(started).as_secs_f64();
    traffic::FS.request(seconds, result.as_ref().is_err_and(HdfsError::is_server_fault));
    let mut response = result.unwrap_or_else(|error| error_response(&method, &error));
    if login.is_challenge {
        *response.status_mut() = StatusCode::UNAUTHORIZED;
    }
    response.headers_mut().extend(login.headers);
    response
}

async fn handle_unknown_path(method: Method, uri: Uri) -> Response {
    error_response(&method, &unknown_path(&uri))
}

fn unknown_path(uri: &Uri) -> HdfsError {
    HdfsError::new(Exception::FileNotFound, format!("{} not found: WebHDFS paths begin with {PREFIX}/", uri.path()))
}

fn error_response(method: &Method, error: &HdfsError) -> Response {
    tracing::debug!(%method, message = error.message, "WebHDFS request failed");
    response(http_status(error.exception), JSON, None, remote_exception_json(error).to_string().into())
}

fn response(status: StatusCode, content_type: &'static str, location: Option<String>, body: Body) -> Response {
    let mut response = Response::builder().status(status).header(header::CONTENT_TYPE, content_type);
    if let Some(location) = location {
        response = response.header(header::LOCATION, location.into_bytes());
    }
    response.body(body).unwrap_or_else(|_| {
        // The redirect URL is not a valid header value, so the client cannot be redirected.
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::BAD_REQUEST;
        response
    })
}

const fn http_status(exception: Exception) -> StatusCode {
    match exception {
        Exception::FileNotFound => StatusCode::NOT_FOUND,
        Exception::IllegalArgument | Exception::HadoopIllegalArgument | Exception::Unsupported => {
            StatusCode::BAD_REQUEST
        }
        _ => StatusCode::FORBIDDEN,
    }
}

fn remote_exception_json(error: &HdfsError) -> Value {
    let class = error.exception.class();
    let name = class.rsplit(['.', '$']).next().unwrap_or(class);
    json!({ "RemoteException": { "exception": name, "javaClassName": class, "message": error.message } })
}

async fn dispatch(
    gateway: Arc<Gateway>,
    connection: Connection,
    request: Request,
    login_response: &mut LoginResponse,
    span: &mut Span,
) -> HdfsResult<Reply> {
    let (head, body) = request.into_parts();
    let path = head.uri.path().strip_prefix(PREFIX).ok_or_else(|| unknown_path(&head.uri))?;
    let path = parameters::path(path)?;
    let parameters = Parameters::parse(head.uri.query().unwrap_or_default())?;
    let name = parameters.text("op").unwrap_or_default().to_ascii_uppercase();
    let Connection { handle, addresses, owner, is_encrypted } = connection;
    let is_trusted_proxy = gateway.config.trusted_proxies.iter().any(|range| range.contains(addresses.client));
    let is_encrypted = is_encrypted || is_trusted_proxy && is_forwarded_https(&head.headers);
    let origin = Origin::new(addresses.client, owner, Protocol::WebHdfs, is_encrypted);
    let target = Target { operation: &name, path: &path, doas: parameters.text("doas").unwrap_or_default() };
    let login = Login {
        gateway: &gateway,
        origin,
        connection: &handle,
        headers: &head.headers,
        parameters: &parameters,
        target,
    };
    if head.method == Method::OPTIONS && gateway.kerberos.is_some() {
        // Hadoop's `KerberosAuthenticator` obtains its cookie with this method.
        return login.authenticate(login_response).await.map(|_| Reply::Empty);
    }
    let handler = operation::find(&head.method, &name).ok_or_else(|| operation::lookup_error(&head.method, &name))?;
    span.set_operation(&name);
    let caller = login.act_as(login.authenticate(login_response).await?).await?;
    let call = Call::new(gateway.clone(), gateway.fs.clone(), caller, addresses, 0).with_span(span);
    call.admit(&name).await?;
    call.gateway.ensure_root(&call.ctx).await?;
    if head.method == Method::GET {
        call.gateway.pending_creates.wait(&(call.user.clone(), path.clone()), || inode_id(&call, &path)).await;
    }
    let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let scheme = if is_encrypted { "https" } else { "http" };
    let url = parameters::ascii_url(&format!("{scheme}://{host}{}", head.uri));
    let is_proxied =
        ["forwarded", "via", "x-forwarded-for", "x-forwarded-host"].iter().any(|name| head.headers.contains_key(*name));
    let is_direct = !is_proxied && gateway.topology.own_web_address(is_encrypted).is_some_and(|own| own == host);
    // The name is one of `OPERATIONS`, so the label is bounded.
    let seconds = metrics::histogram!("ozone_fs_webhdfs_seconds", "op" => name.clone());
    let started = Instant::now();
    let request = WebRequest { call, operation: name, path, parameters, url, is_direct, body: Mutex::new(body) };
    request.check_root()?;
    let reply = handler(request).await;
    seconds.record(started.elapsed().as_secs_f64());
    reply
}

/// Returns whether the nearest proxy has received the request over HTTPS. Earlier values may come from the client.
fn is_forwarded_https(headers: &http::HeaderMap) -> bool {
    let line = headers.get_all("x-forwarded-proto").into_iter().next_back();
    let scheme = line.and_then(|line| line.as_bytes().rsplit(|byte| *byte == b',').next());
    scheme.is_some_and(|scheme| scheme.trim_ascii().eq_ignore_ascii_case(b"https"))
}

/// Returns the inode ID of a path, or 0 if it has none or cannot be looked up. The operation itself reports the error.
async fn inode_id(call: &Call, path: &str) -> u64 {
    let found = query::file_info(call, Src { src: path.to_owned() }).await;
    found.ok().and_then(|found| found.fs?.file_id).unwrap_or(0)
}

/// Returns whether `method` is the HTTP method that [`operation::OPERATIONS`] calls `name`.
fn is_method(method: &Method, name: &str) -> bool {
    method.as_str() == name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_paths_under_the_prefix_reach_the_operations() {
        let router = TowerToHyperService::new(routes::<()>(any(async || StatusCode::OK)));
        let send = async |method: &str, target: &str| {
            router.call(Request::builder().method(method).uri(target).body(Body::empty()).unwrap()).await.unwrap()
        };
        for method in ["GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS"] {
            for rest in ["", "?op=OPEN", "/", "//", "/a", "//a/", "/a/../b?op=OPEN", "/%ff", "/%7Ba%7D"] {
                assert_eq!(send(method, &format!("{PREFIX}{rest}")).await.status(), StatusCode::OK, "{method} {rest}");
            }
            for target in ["/", "*", "/webhdfs", "/webhdfs/v10", "/webhdfs/v2/a", "//webhdfs/v1/a"] {
                let response = send(method, target).await;
                assert_eq!(response.status(), StatusCode::NOT_FOUND, "{method} {target}");
                assert_eq!(response.headers()[header::CONTENT_TYPE], JSON);
                assert!(!response.headers().contains_key(header::ALLOW));
            }
        }
    }
}
