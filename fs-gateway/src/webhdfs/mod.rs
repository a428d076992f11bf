//! WebHDFS: the operations of a filesystem as HTTP requests, at `/webhdfs/v1/PATH?op=OPERATION`.
//!
//! One server is name node, datanode and HttpFS in one. It gives bytes at once where they are asked for; where a client brings some it is sent to the same address with
//! `data=true` first, as HttpFS has it, since it may keep them back until it knows where they go. What an operation does is what ClientProtocol's does (`namenode/`).

mod body;
mod browser;
mod delegation;
mod json;
mod operation;
mod parameters;
mod trash;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use ozone_common::Error;
use ozone_rpc::pacing::{Paced, Pacing};
use ozone_rpc::stall::StallLimit;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use self::body::FileBody;
#[cfg(test)]
pub(crate) use self::operation::OPERATIONS;
use self::parameters::Parameters;
use crate::auth::Proof;
use crate::error::{Answer, Exception, Fault};
use crate::message::counted;
use crate::namenode::Call;
use crate::state::Gateway;
use crate::state::topology::Ends;

/// Where paths begin.
const PREFIX: &str = "/webhdfs/v1";
/// Types of content.
const JSON: &str = "application/json";
const OCTETS: &str = "application/octet-stream";
/// How long a connection may idle, or take to send a request's head.
const IDLE: Duration = Duration::from_secs(60);
/// How long what is under way may take to end when the gateway stops.
const DRAIN: Duration = Duration::from_secs(10);
/// Most bytes of a request's head, of one read of a body, and of the response bytes that hyper queues.
const BUFFER_MAX: usize = 256 << 10;

type Body = UnsyncBoxBody<Bytes, Error>;

/// One operation that is asked for.
pub(crate) struct Asked {
    pub call: Call,
    pub path: String,
    pub parameters: Parameters,
    /// What was asked, for an answer that names it.
    pub url: String,
    pub body: Incoming,
}

/// What an operation answers.
pub(crate) enum Reply {
    Json(Value),
    /// JSON that is written already, and counts for the memory.
    Text(Bytes),
    Empty,
    Created,
    /// Ask there.
    Redirect(String),
    Bytes(FileBody),
}

/// Serves one connection until the client or the gateway ends it.
pub(crate) async fn serve(stream: TcpStream, gateway: Arc<Gateway>, shutdown: CancellationToken) -> io::Result<()> {
    ozone_rpc::socket::tune(&stream)?;
    let ends = Ends::of(&stream)?;
    let (read, write) = stream.into_split();
    let pacing = Pacing::new();
    let write = StallLimit::of_socket(write, gateway.config.stall_timeout.duration(), pacing.clone());
    let stream = Paced::new(tokio::io::join(read, write), pacing.clone());
    let service = service_fn(move |request| {
        let gateway = gateway.clone();
        async move { Ok::<_, Infallible>(answer(gateway, ends, request).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE)
        .max_buf_size(BUFFER_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        ended = pacing.clone().scope(connection.as_mut()) => return ended.map_err(io::Error::other),
        () = shutdown.cancelled() => {}
    }
    connection.as_mut().graceful_shutdown();
    match tokio::time::timeout(DRAIN, pacing.scope(connection)).await {
        Ok(ended) => ended.map_err(io::Error::other),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "a request does not end in time")),
    }
}

async fn answer(gateway: Arc<Gateway>, ends: Ends, request: Request<Incoming>) -> Response<Body> {
    let method = request.method().clone();
    let answered = perform(gateway.clone(), ends, request).await.and_then(|reply| {
        Ok(match reply {
            Reply::Json(value) => {
                (StatusCode::OK, JSON, None, whole(counted(value.to_string().into(), &gateway.messages)?))
            }
            Reply::Text(text) => (StatusCode::OK, JSON, None, whole(text)),
            Reply::Empty => (StatusCode::OK, OCTETS, None, whole(Bytes::new())),
            Reply::Created => (StatusCode::CREATED, OCTETS, None, whole(Bytes::new())),
            Reply::Redirect(to) => (StatusCode::TEMPORARY_REDIRECT, OCTETS, Some(to), whole(Bytes::new())),
            Reply::Bytes(body) => (StatusCode::OK, OCTETS, None, body.boxed_unsync()),
        })
    });
    let (status, content_type, location, body) = answered.unwrap_or_else(|fault| {
        tracing::debug!(%method, message = fault.message, "a request of WebHDFS is refused");
        (status(fault.exception), JSON, None, whole(describe(&fault).to_string()))
    });
    let mut response = Response::builder().status(status).header(header::CONTENT_TYPE, content_type);
    if let Some(location) = location {
        response = response.header(header::LOCATION, location);
    }
    response.body(body).unwrap_or_else(|_| {
        // A path whose name is no header: there is no way to send the client on.
        let mut response = Response::new(whole(Bytes::new()));
        *response.status_mut() = StatusCode::BAD_REQUEST;
        response
    })
}

fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

const fn status(exception: Exception) -> StatusCode {
    match exception {
        Exception::FileNotFound => StatusCode::NOT_FOUND,
        Exception::IllegalArgument | Exception::Unsupported => StatusCode::BAD_REQUEST,
        _ => StatusCode::FORBIDDEN,
    }
}

fn describe(fault: &Fault) -> Value {
    let class = fault.exception.class();
    let name = class.rsplit(['.', '$']).next().unwrap_or(class);
    json!({ "RemoteException": { "exception": name, "javaClassName": class, "message": fault.message } })
}

async fn perform(gateway: Arc<Gateway>, ends: Ends, request: Request<Incoming>) -> Answer<Reply> {
    let (head, body) = request.into_parts();
    let path = head.uri.path().strip_prefix(PREFIX).filter(|path| path.is_empty() || path.starts_with('/'));
    let path = path
        .ok_or_else(|| Fault::new(Exception::FileNotFound, format!("{}: WebHDFS is at {PREFIX}/", head.uri.path())))?;
    let path = parameters::path(path)?;
    let parameters = Parameters::parse(head.uri.query().unwrap_or_default())?;
    let name = parameters.text("op").unwrap_or_default().to_ascii_uppercase();
    let known = operation::find(&head.method, &name).ok_or_else(|| operation::refusal(&head.method, &name))?;
    let (user, proof) = delegation::authenticate(&gateway, ends.client, &parameters).await?;
    if proof == Proof::Claim {
        browser::refuse_pages(&head.headers)?;
    }
    let (ctx, fs) = (gateway.context(&user), gateway.fs.clone());
    let call = Call { ctx, user, proof, ends, id: 0, fs, gateway };
    call.gateway.make_root(&call.ctx).await?;
    if head.method == Method::GET {
        call.gateway.announced.wait(&(call.user.clone(), path.clone())).await;
    }
    let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let url = format!("http://{host}{}", head.uri);
    known(Asked { call, path, parameters, url, body }).await
}

/// A method's name in [`operation::OPERATIONS`].
fn is(method: &Method, name: &str) -> bool {
    method.as_str() == name
}
