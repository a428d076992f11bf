//! The server for Hadoop RPC, version 9. It authenticates a connection, runs the connection's calls concurrently, and
//! sends each response when it is ready.
//!
//! ```text
//!   hrpc 9 CLASS AUTH ──▶ [SASL: login.rs] ──▶ connection context (user, protocol) ──▶ calls ──▶ namenode::METHODS
//! ```
//! If SASL negotiates `integrity` or `privacy`, all later frames are wrapped (`wrapped.rs`).

mod frame;
mod login;
mod wrapped;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::Root;
use ozone_common::telemetry::{Span, traffic};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::frame::FrameError;
use self::login::{Login, Reaction};
use self::wrapped::{WrappedRequests, wrap_response};
use crate::auth::Caller;
use crate::error::HdfsError;
use crate::hadoop::rpc_response_header::Status;
use crate::hadoop::{IpcConnectionContext, RequestHeader, RpcRequestHeader, RpcResponseHeader};
use crate::message::{UNRESERVED_MAX, charge_response};
use crate::namenode::{self, Call};
use crate::sasl::stream::{Incoming, ProtectedReader, TokenReader};
use crate::sasl::{SecurityLayer, Wrap};
use crate::state::topology::ConnectionAddresses;
use crate::state::{Gateway, RetryCacheKey};

/// The supported version of Hadoop RPC.
const VERSION: u8 = 9;
/// The authentication protocol in the connection header that selects SASL.
const SASL: u8 = 0xdf;
/// Reserved call IDs, which mark messages that are not calls.
const CONTEXT_CALL: i32 = -3;
const PING_CALL: i32 = -4;
const SASL_CALL: i32 = -33;
const NO_CALL: i32 = -1;
/// The `rpc_kind` value for protocol buffers.
const PROTOCOL_BUFFERS: u32 = 2;
/// Values of `error_detail` in a response header.
const NO_SUCH_METHOD: u32 = 2;
const NO_SUCH_PROTOCOL: u32 = 3;
const INVALID_HEADER: u32 = 12;
const BAD_REQUEST: u32 = 13;
const VERSION_MISMATCH: u32 = 14;
const UNAUTHORIZED: u32 = 15;

const CLIENT_PROTOCOL: &str = "org.apache.hadoop.hdfs.protocol.ClientProtocol";
/// LIMIT: maximum number of concurrent calls per connection. At the limit, the gateway stops reading further calls.
const CALLS_MAX: usize = 256;
/// Length of a client ID, which is a UUID.
const CLIENT_ID_BYTES: usize = 16;
/// Time for which a connection may be idle. Clients close unused connections sooner than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// An entry in the queue of a connection's writer.
enum Queued {
    /// An encoded response.
    Response(Bytes),
    /// The layer that wraps all later responses.
    Protect(Box<dyn Wrap>),
}

/// The state of an authenticated connection.
struct Session {
    caller: Caller,
    protocol: String,
    addresses: ConnectionAddresses,
    fs: FileSystem,
}

/// Serves one `hdfs://` connection, on which `/` is `fs.root`, until the client closes it or the gateway shuts down.
pub(crate) async fn serve(stream: TcpStream, gateway: Arc<Gateway>, shutdown: CancellationToken) -> io::Result<()> {
    let fs = gateway.fs.clone();
    serve_connection(stream, gateway, fs, shutdown).await
}

/// Serves one `ofs://` connection, on which `/` contains all volumes.
pub(crate) async fn serve_volumes(
    stream: TcpStream,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let fs = gateway.fs.with_root(Root::Volumes);
    serve_connection(stream, gateway, fs, shutdown).await
}

async fn serve_connection(
    stream: TcpStream,
    gateway: Arc<Gateway>,
    fs: FileSystem,
    shutdown: CancellationToken,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let addresses = ConnectionAddresses::from_stream(&stream)?;
    let (read, write) = stream.into_split();
    let (responses, queued) = mpsc::channel(CALLS_MAX);
    let stall_timeout = gateway.config.message_timeout();
    let writing = send_responses(write, queued, stall_timeout);
    let reading = async {
        let calls = receive_calls(ProtectedReader::buffered(read), addresses, gateway, fs, responses);
        shutdown.run_until_cancelled(calls).await;
        Ok(())
    };
    // Running calls keep the channel open, so their responses are still sent after reading stops. If the client stops
    // reading responses, the gateway stops reading calls.
    tokio::try_join!(writing, reading).map(drop)
}

async fn send_responses(
    stream: OwnedWriteHalf,
    mut responses: mpsc::Receiver<Queued>,
    stall_timeout: Duration,
) -> io::Result<()> {
    // Buffer the writes, so that responses that are ready together, such as those of one commit, are sent together.
    let mut stream = BufWriter::new(stream);
    let mut layer: Option<Box<dyn Wrap>> = None;
    while let Some(queued) = responses.recv().await {
        let writing = async {
            match queued {
                Queued::Protect(negotiated) => layer = Some(negotiated),
                Queued::Response(response) => match &mut layer {
                    Some(layer) => {
                        let wrapped = wrap_response(layer.as_mut(), &response)?;
                        stream.write_all(&wrapped).await?;
                    }
                    None => stream.write_all(&response).await?,
                },
            }
            if responses.is_empty() { stream.flush().await } else { Ok(()) }
        };
        match timeout(stall_timeout, writing).await {
            Ok(written) => written?,
            Err(_) => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out sending a response to the client"));
            }
        }
    }
    Ok(())
}

async fn receive_calls(
    mut stream: BufReader<ProtectedReader<OwnedReadHalf>>,
    addresses: ConnectionAddresses,
    gateway: Arc<Gateway>,
    fs: FileSystem,
    responses: mpsc::Sender<Queued>,
) {
    let fatal = async |call: i32, detail: u32, class: &str, message: String| {
        tracing::debug!(message, "closing a Hadoop RPC connection after a fatal error");
        let header = RpcResponseHeader {
            call_id: call as u32,
            status: Status::Fatal.into(),
            server_ipc_version_num: Some(VERSION.into()),
            exception_class_name: Some(class.to_owned()),
            error_msg: Some(message),
            error_detail: Some(detail),
            ..Default::default()
        };
        // The send fails only if the client has disconnected.
        responses.send(Queued::Response(frame::encode(&header, &[]))).await.ok();
    };
    let stall_timeout = gateway.config.message_timeout();
    let mut connection_header = [0; 7];
    match timeout(stall_timeout, stream.read_exact(&mut connection_header)).await {
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => return,
    }
    match &connection_header {
        [b'G', b'E', b'T', b' ', ..] => {
            let text = "HTTP/1.1 404 Not Found\r\nContent-type: text/plain\r\n\r\n\
                        This is the Hadoop RPC port, not an HTTP port. WebHDFS uses a separate port.\r\n";
            responses.send(Queued::Response(Bytes::from_static(text.as_bytes()))).await.ok();
            return;
        }
        [b'h', b'r', b'p', b'c', VERSION, _, 0 | SASL] => {}
        [b'h', b'r', b'p', b'c', VERSION, _, auth] => {
            let text = format!("unsupported authentication protocol {auth:#x}; expected 0 (none) or 0xdf (SASL)");
            return fatal(NO_CALL, UNAUTHORIZED, "java.io.IOException", text).await;
        }
        [b'h', b'r', b'p', b'c', version, ..] => {
            let text = format!("Server IPC version {VERSION} cannot communicate with client version {version}");
            return fatal(NO_CALL, VERSION_MISMATCH, "org.apache.hadoop.ipc.RPC$VersionMismatch", text).await;
        }
        _ => {
            let text = "invalid connection header: a Hadoop RPC connection must begin with `hrpc`".to_owned();
            return fatal(NO_CALL, VERSION_MISMATCH, "org.apache.hadoop.ipc.RPC$VersionMismatch", text).await;
        }
    }
    let call_permits = Arc::new(Semaphore::new(CALLS_MAX));
    let mut session: Option<Arc<Session>> = None;
    let mut login = Login::new(gateway.clone(), addresses.client);
    loop {
        // LIMIT: an unauthenticated client may neither stay idle nor reserve any of the gateway's memory.
        let read_timeout = if session.is_some() { IDLE_TIMEOUT } else { stall_timeout };
        let Ok(Ok(length)) = timeout(read_timeout, stream.read_u32()).await else { return };
        if session.is_none() && length as usize > UNRESERVED_MAX {
            let text = format!("a message of {length} bytes is too large before the connection context");
            return fatal(NO_CALL, BAD_REQUEST, "java.io.IOException", text).await;
        }
        let (mut frame, memory) = match frame::read(&mut stream, length, &gateway.message_memory, stall_timeout).await {
            Ok(read) => read,
            Err(FrameError::Incomplete) => return,
            Err(FrameError::Malformed(text)) => return fatal(NO_CALL, BAD_REQUEST, "java.io.IOException", text).await,
        };
        let header: RpcRequestHeader = match frame::decode_next(&mut frame) {
            Ok(header) => header,
            Err(error) => return fatal(NO_CALL, INVALID_HEADER, "java.io.IOException", error.to_string()).await,
        };
        if header.client_id.len() > CLIENT_ID_BYTES {
            let text =
                format!("a client ID of {} bytes exceeds the maximum of {CLIENT_ID_BYTES}", header.client_id.len());
            return fatal(header.call_id, INVALID_HEADER, "java.io.IOException", text).await;
        }
        match header.call_id {
            PING_CALL if session.is_some() => {}
            SASL_CALL if session.is_none() => match login.step(frame).await {
                Ok(reaction) => {
                    if let Err(error) = react(reaction, &header, &mut stream, &responses, &gateway).await {
                        return fatal(SASL_CALL, UNAUTHORIZED, "java.io.IOException", error.to_string()).await;
                    }
                }
                Err(error) => return fatal(SASL_CALL, UNAUTHORIZED, error.exception.class(), error.message).await,
            },
            SASL_CALL | CONTEXT_CALL if session.is_some() => {
                let text = "the connection context was already received".to_owned();
                return fatal(NO_CALL, INVALID_HEADER, "java.io.IOException", text).await;
            }
            CONTEXT_CALL => match frame::decode_next::<IpcConnectionContext>(&mut frame) {
                Ok(IpcConnectionContext { user_info, protocol }) => {
                    let users = user_info.unwrap_or_default();
                    let caller = match login.caller(users.effective_user(), users.real_user()).await {
                        Ok(identity) => identity,
                        Err(error) => {
                            return fatal(NO_CALL, UNAUTHORIZED, error.exception.class(), error.message).await;
                        }
                    };
                    let (protocol, fs) = (protocol.unwrap_or_default(), fs.clone());
                    session = Some(Arc::new(Session { caller, protocol, addresses, fs }));
                }
                Err(error) => return fatal(NO_CALL, INVALID_HEADER, "java.io.IOException", error.to_string()).await,
            },
            call => {
                let Some(session) = session.clone().filter(|_| call >= 0) else {
                    let text = "received a call before the connection context".to_owned();
                    return fatal(call, INVALID_HEADER, "java.io.IOException", text).await;
                };
                if header.rpc_kind != Some(PROTOCOL_BUFFERS) {
                    let text = format!("unsupported RPC kind {:?}; expected 2 (protocol buffers)", header.rpc_kind);
                    return fatal(call, INVALID_HEADER, "java.io.IOException", text).await;
                }
                if let Err(error) = login.recheck().await {
                    return fatal(call, UNAUTHORIZED, error.exception.class(), error.message).await;
                }
                let Ok(permit) = call_permits.clone().acquire_owned().await else { return };
                let (gateway, responses) = (gateway.clone(), responses.clone());
                // The call runs to completion even if the connection breaks, because the client retries it on a new
                // one.
                tokio::spawn(async move {
                    let response = handle_call(&gateway, session, &header, frame).await;
                    // This never rejects the response of a completed modification, because such responses are small.
                    let response = charge_response(response, &gateway.message_memory).unwrap_or_else(|error| {
                        error_response(&header, Some(1), error.exception.class(), error.message)
                    });
                    responses.send(Queued::Response(response)).await.ok();
                    drop((permit, memory));
                });
            }
        }
    }
}

/// Sends the response to a SASL message, and then protects the connection if the handshake negotiated that.
async fn react(
    reaction: Reaction,
    request: &RpcRequestHeader,
    stream: &mut BufReader<ProtectedReader<OwnedReadHalf>>,
    responses: &mpsc::Sender<Queued>,
    gateway: &Gateway,
) -> io::Result<()> {
    let mut queued = Vec::new();
    if let Some(response) = reaction.response {
        let body = response.encode_length_delimited_to_vec();
        queued.push(Queued::Response(frame::encode(&success_header(request), &body)));
    }
    if let Some(SecurityLayer { sender, receiver }) = reaction.layer {
        let requests = TokenReader::new(Box::new(WrappedRequests(receiver)), gateway.message_memory.clone());
        ProtectedReader::protect(stream, Incoming::Wrapped(requests))?;
        queued.push(Queued::Protect(sender));
    }
    for entry in queued {
        responses.send(entry).await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
    }
    Ok(())
}

fn success_header(header: &RpcRequestHeader) -> RpcResponseHeader {
    RpcResponseHeader {
        call_id: header.call_id as u32,
        status: Status::Success.into(),
        server_ipc_version_num: Some(VERSION.into()),
        client_id: Some(header.client_id.clone()),
        retry_count: header.retry_count,
        ..Default::default()
    }
}

/// Encodes the response to a failed call.
fn error_response(header: &RpcRequestHeader, detail: Option<u32>, class: &str, message: String) -> Bytes {
    let header = RpcResponseHeader {
        status: Status::Error.into(),
        exception_class_name: Some(class.to_owned()),
        error_msg: Some(message),
        error_detail: detail,
        ..success_header(header)
    };
    frame::encode(&header, &[])
}

/// Hashes the user, client ID and call ID into 64 bits. Returns 0 if the client sent no client ID.
fn hash_call_id(user: &str, header: &RpcRequestHeader) -> u64 {
    let input = [&header.client_id[..], &header.call_id.to_be_bytes(), user.as_bytes()].concat();
    let digest = ring::digest::digest(&ring::digest::SHA256, &input);
    digest.as_ref().first_chunk().filter(|_| !header.client_id.is_empty()).map_or(0, |first| u64::from_be_bytes(*first))
}

/// Returns the call's key in the retry cache, or `None` if the client sent no client ID. Clients choose their own IDs,
/// so the key includes the user to keep one user from reading another's responses.
fn retry_cache_key(user: &Arc<str>, header: &RpcRequestHeader) -> Option<RetryCacheKey> {
    // Copy the client ID, because a slice would keep the whole request in memory.
    (!header.client_id.is_empty()).then(|| (user.clone(), Bytes::copy_from_slice(&header.client_id), header.call_id))
}

/// Executes a call and returns its encoded response.
async fn handle_call(
    gateway: &Arc<Gateway>,
    session: Arc<Session>,
    header: &RpcRequestHeader,
    mut frame: Bytes,
) -> Bytes {
    let failed = |detail: Option<u32>, class: &str, message: String| error_response(header, detail, class, message);
    let request: RequestHeader = match frame::decode_next(&mut frame) {
        Ok(request) => request,
        Err(error) => return failed(Some(BAD_REQUEST), "java.io.IOException", error.to_string()),
    };
    if session.protocol != CLIENT_PROTOCOL || request.declaring_class_protocol_name != CLIENT_PROTOCOL {
        let text = format!("Unknown protocol: {}", request.declaring_class_protocol_name);
        return failed(Some(NO_SUCH_PROTOCOL), "org.apache.hadoop.ipc.RpcNoSuchProtocolException", text);
    }
    let Some(method) = namenode::find_method(&request.method_name) else {
        let text = format!("Unknown method {} called on {CLIENT_PROTOCOL} protocol.", request.method_name);
        return failed(Some(NO_SUCH_METHOD), "org.apache.hadoop.ipc.RpcNoSuchMethodException", text);
    };
    let run = async {
        let Session { caller, addresses, fs, .. } = &*session;
        let id = if method.at_most_once { hash_call_id(&caller.user, header) } else { 0 };
        let mut span = Span::root("httpfs", || None);
        span.set_operation(method.name);
        let call = Call::new(gateway.clone(), fs.clone(), caller.clone(), *addresses, id).with_span(&span);
        let started = Instant::now();
        let outcome = async {
            call.admit(method.name).await?;
            gateway.ensure_root(&call.ctx).await?;
            (method.run)(call, frame).await
        }
        .await;
        gateway.rpc_requests.record(&outcome);
        let seconds = started.elapsed().as_secs_f64();
        metrics::histogram!("ozone_fs_rpc_seconds", "method" => method.name).record(seconds);
        traffic::FS.request(seconds, outcome.as_ref().is_err_and(HdfsError::is_server_fault));
        span.finish(outcome.as_ref().err().map(|error| error.exception.class()));
        match outcome {
            Ok(reply) => Ok(frame::encode(&success_header(header), &reply)),
            Err(HdfsError { exception, message }) => Err(failed(Some(1), exception.class(), message)),
        }
    };
    let Some(cache_key) = method.at_most_once.then(|| retry_cache_key(&session.caller.user, header)).flatten() else {
        return run.await.unwrap_or_else(|failure| failure);
    };
    let cell = gateway.retry_cache.get_or_put(&cache_key, Arc::default);
    // Failures are not cached, because a retry may succeed.
    match cell.get_or_try_init(|| run).await {
        Ok(reply) => reply.clone(),
        Err(failure) => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_cache_key_needs_client_id_and_differs_by_user() {
        let key = |user: &str, id: &'static str| {
            retry_cache_key(&Arc::from(user), &RpcRequestHeader { client_id: id.into(), ..Default::default() })
        };
        assert_ne!(key("alice", "id"), key("bob", "id"));
        assert_eq!(key("alice", ""), None);
    }
}
