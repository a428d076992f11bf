//! Hadoop's RPC, version 9: who calls, and call after call on one connection, answered as they are ready.
//!
//! ```text
//!   hrpc 9 CLASS AUTH ──▶ [SASL: sasl.rs] ──▶ connection context (user, protocol) ──▶ calls ──▶ namenode::METHODS
//! ```

mod digest;
mod frame;
mod sasl;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::Root;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::frame::Broken;
use self::sasl::Login;
use crate::auth::Proof;
use crate::error::Fault;
use crate::hadoop::rpc_response_header::Status;
use crate::hadoop::{IpcConnectionContext, RequestHeader, RpcRequestHeader, RpcResponseHeader};
use crate::message::{TRUSTED, counted};
use crate::namenode::{self, Call};
use crate::state::topology::Ends;
use crate::state::{CallName, Gateway};

/// The version of Hadoop's RPC that is spoken.
const VERSION: u8 = 9;
/// How a connection says that it wants SASL.
const SASL: u8 = 0xdf;
/// Numbers of calls that are none.
const CONTEXT_CALL: i32 = -3;
const PING_CALL: i32 = -4;
const SASL_CALL: i32 = -33;
const NO_CALL: i32 = -1;
/// `rpc_kind` of protocol buffers.
const PROTOCOL_BUFFERS: u32 = 2;
/// Details of errors.
const NO_SUCH_METHOD: u32 = 2;
const NO_SUCH_PROTOCOL: u32 = 3;
const INVALID_HEADER: u32 = 12;
const BAD_REQUEST: u32 = 13;
const VERSION_MISMATCH: u32 = 14;
const UNAUTHORIZED: u32 = 15;

const CLIENT_PROTOCOL: &str = "org.apache.hadoop.hdfs.protocol.ClientProtocol";
/// LIMIT: calls of one connection that are worked on at once; more are read later.
const CALLS_MAX: usize = 256;
/// A UUID.
const CLIENT_ID_BYTES: usize = 16;
/// How long a connection may idle: longer than clients keep one that they do not use.
const IDLE: Duration = Duration::from_secs(600);

/// Where answers wait for their turn on the wire.
type Answers = mpsc::Sender<Bytes>;

/// A connection whose client has said who it is.
struct Session {
    user: Arc<str>,
    proof: Proof,
    protocol: String,
    ends: Ends,
    fs: FileSystem,
}

/// Serves one connection of `hdfs://`, where `/` is what the settings say, until the client or the gateway ends it.
pub(crate) async fn serve(stream: TcpStream, gateway: Arc<Gateway>, shutdown: CancellationToken) -> io::Result<()> {
    let fs = gateway.fs.clone();
    converse(stream, gateway, fs, shutdown).await
}

/// Serves one of `ofs://`, where `/` has all volumes.
pub(crate) async fn serve_volumes(
    stream: TcpStream,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let fs = gateway.fs.with_root(Root::Volumes);
    converse(stream, gateway, fs, shutdown).await
}

async fn converse(
    stream: TcpStream,
    gateway: Arc<Gateway>,
    fs: FileSystem,
    shutdown: CancellationToken,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let ends = Ends::of(&stream)?;
    let (read, write) = stream.into_split();
    let (answers, waiting) = mpsc::channel(CALLS_MAX);
    let stall = gateway.config.message_timeout();
    let writing = send(write, waiting, stall);
    let reading = async {
        let calls = receive(BufReader::new(read), ends, gateway, fs, answers);
        shutdown.run_until_cancelled(calls).await;
        Ok(())
    };
    // Calls that are worked on hold the channel: their answers still go out. Nothing more is read for one who takes no answers.
    tokio::try_join!(writing, reading).map(drop)
}

async fn send(stream: OwnedWriteHalf, mut answers: mpsc::Receiver<Bytes>, stall: Duration) -> io::Result<()> {
    // Those that are ready together, as the answers of one commit are, go out together.
    let mut stream = BufWriter::new(stream);
    while let Some(answer) = answers.recv().await {
        let writing = async {
            stream.write_all(&answer).await?;
            if answers.is_empty() { stream.flush().await } else { Ok(()) }
        };
        match timeout(stall, writing).await {
            Ok(written) => written?,
            Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "the client takes no answers")),
        }
    }
    Ok(())
}

async fn receive(
    mut stream: BufReader<OwnedReadHalf>,
    ends: Ends,
    gateway: Arc<Gateway>,
    fs: FileSystem,
    answers: Answers,
) {
    let fatal = async |call: i32, detail: u32, class: &str, message: String| {
        tracing::debug!(message, "a connection of Hadoop's RPC is refused");
        let header = RpcResponseHeader {
            call_id: call as u32,
            status: Status::Fatal.into(),
            server_ipc_version_num: Some(VERSION.into()),
            exception_class_name: Some(class.to_owned()),
            error_msg: Some(message),
            error_detail: Some(detail),
            ..Default::default()
        };
        // One who is gone needs no answer.
        answers.send(frame::write(&header, &[])).await.ok();
    };
    let stall = gateway.config.message_timeout();
    let mut head = [0; 7];
    match timeout(stall, stream.read_exact(&mut head)).await {
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => return,
    }
    match &head {
        [b'G', b'E', b'T', b' ', ..] => {
            let text = "HTTP/1.1 404 Not Found\r\nContent-type: text/plain\r\n\r\n\
                        This is Hadoop's RPC and no web page: WebHDFS has a port of its own.\r\n";
            answers.send(Bytes::from_static(text.as_bytes())).await.ok();
            return;
        }
        [b'h', b'r', b'p', b'c', VERSION, _, 0 | SASL] => {}
        [b'h', b'r', b'p', b'c', VERSION, _, auth] => {
            let text = format!("authentication {auth:#x} is not known: 0 (simple) is");
            return fatal(NO_CALL, UNAUTHORIZED, "java.io.IOException", text).await;
        }
        [b'h', b'r', b'p', b'c', version, ..] => {
            let text = format!("Server IPC version {VERSION} cannot communicate with client version {version}");
            return fatal(NO_CALL, VERSION_MISMATCH, "org.apache.hadoop.ipc.RPC$VersionMismatch", text).await;
        }
        _ => {
            let text = "this is Hadoop's RPC, whose connections begin with `hrpc`".to_owned();
            return fatal(NO_CALL, VERSION_MISMATCH, "org.apache.hadoop.ipc.RPC$VersionMismatch", text).await;
        }
    }
    let places = Arc::new(Semaphore::new(CALLS_MAX));
    let mut session: Option<Arc<Session>> = None;
    let mut login = Login::new(gateway.clone(), ends.client);
    loop {
        // LIMIT: a client that is not known yet may neither idle nor take any of the gateway's memory.
        let patience = if session.is_some() { IDLE } else { stall };
        let Ok(Ok(length)) = timeout(patience, stream.read_u32()).await else { return };
        if session.is_none() && length as usize > TRUSTED {
            let text = format!("a message of {length} bytes before the connection's context");
            return fatal(NO_CALL, BAD_REQUEST, "java.io.IOException", text).await;
        }
        let (mut frame, memory) = match frame::read(&mut stream, length, &gateway.messages, stall).await {
            Ok(read) => read,
            Err(Broken::Ended) => return,
            Err(Broken::Malformed(text)) => return fatal(NO_CALL, BAD_REQUEST, "java.io.IOException", text).await,
        };
        let header: RpcRequestHeader = match frame::part(&mut frame) {
            Ok(header) => header,
            Err(error) => return fatal(NO_CALL, INVALID_HEADER, "java.io.IOException", error.to_string()).await,
        };
        if header.client_id.len() > CLIENT_ID_BYTES {
            let text = format!("a client id of {} bytes; it has {CLIENT_ID_BYTES}", header.client_id.len());
            return fatal(header.call_id, INVALID_HEADER, "java.io.IOException", text).await;
        }
        match header.call_id {
            PING_CALL if session.is_some() => {}
            SASL_CALL => match login.step(frame).await {
                Ok(Some(sasl)) => {
                    let answer = frame::write(&success(&header), &sasl.encode_length_delimited_to_vec());
                    if answers.send(answer).await.is_err() {
                        return;
                    }
                }
                Ok(None) => {}
                Err(fault) => return fatal(SASL_CALL, UNAUTHORIZED, fault.exception.class(), fault.message).await,
            },
            CONTEXT_CALL if session.is_some() => {
                let text = "the connection has its context already".to_owned();
                return fatal(NO_CALL, INVALID_HEADER, "java.io.IOException", text).await;
            }
            CONTEXT_CALL => match frame::part::<IpcConnectionContext>(&mut frame) {
                Ok(IpcConnectionContext { user_info, protocol }) => {
                    let user = user_info.and_then(|info| info.effective_user).unwrap_or_default();
                    let (user, proof) = match login.user(&user) {
                        Ok(known) => known,
                        Err(fault) => {
                            return fatal(NO_CALL, UNAUTHORIZED, fault.exception.class(), fault.message).await;
                        }
                    };
                    let (protocol, fs) = (protocol.unwrap_or_default(), fs.clone());
                    session = Some(Arc::new(Session { user, proof, protocol, ends, fs }));
                }
                Err(error) => return fatal(NO_CALL, INVALID_HEADER, "java.io.IOException", error.to_string()).await,
            },
            call => {
                let Some(session) = session.clone().filter(|_| call >= 0) else {
                    let text = "a call before the connection's context".to_owned();
                    return fatal(call, INVALID_HEADER, "java.io.IOException", text).await;
                };
                if header.rpc_kind != Some(PROTOCOL_BUFFERS) {
                    let text = format!("calls of kind {:?}; only protocol buffers (2) are known", header.rpc_kind);
                    return fatal(call, INVALID_HEADER, "java.io.IOException", text).await;
                }
                if let Err(fault) = login.recheck().await {
                    return fatal(call, UNAUTHORIZED, fault.exception.class(), fault.message).await;
                }
                let Ok(place) = places.clone().acquire_owned().await else { return };
                let (gateway, answers) = (gateway.clone(), answers.clone());
                // It goes on where the connection breaks: the client repeats it on another one.
                tokio::spawn(async move {
                    let answer = answer(&gateway, session, &header, frame).await;
                    // No change that was made is refused here: its answer is small.
                    let answer = counted(answer, &gateway.messages)
                        .unwrap_or_else(|fault| refusal(&header, Some(1), fault.exception.class(), fault.message));
                    answers.send(answer).await.ok();
                    drop((place, memory));
                });
            }
        }
    }
}

fn success(header: &RpcRequestHeader) -> RpcResponseHeader {
    RpcResponseHeader {
        call_id: header.call_id as u32,
        status: Status::Success.into(),
        server_ipc_version_num: Some(VERSION.into()),
        client_id: Some(header.client_id.clone()),
        retry_count: header.retry_count,
        ..Default::default()
    }
}

/// The answer to a call that failed.
fn refusal(header: &RpcRequestHeader, detail: Option<u32>, class: &str, message: String) -> Bytes {
    let header = RpcResponseHeader {
        status: Status::Error.into(),
        exception_class_name: Some(class.to_owned()),
        error_msg: Some(message),
        error_detail: detail,
        ..success(header)
    };
    frame::write(&header, &[])
}

/// User, client and number of a call in 64 bits; 0 where the client has no id.
fn call_id(user: &str, header: &RpcRequestHeader) -> u64 {
    let name = [&header.client_id[..], &header.call_id.to_be_bytes(), user.as_bytes()].concat();
    let digest = ring::digest::digest(&ring::digest::SHA256, &name);
    digest.as_ref().first_chunk().filter(|_| !header.client_id.is_empty()).map_or(0, |first| u64::from_be_bytes(*first))
}

/// What a call's answer is kept under; nothing where the client has no id. Clients choose their ids, so only the user keeps one from another's answers.
fn call_name(user: &Arc<str>, header: &RpcRequestHeader) -> Option<CallName> {
    // Not a part of the request, which would be kept with it.
    (!header.client_id.is_empty()).then(|| (user.clone(), Bytes::copy_from_slice(&header.client_id), header.call_id))
}

/// Makes a call, and its answer as it goes over the wire.
async fn answer(gateway: &Arc<Gateway>, session: Arc<Session>, header: &RpcRequestHeader, mut frame: Bytes) -> Bytes {
    let failed = |detail: Option<u32>, class: &str, message: String| refusal(header, detail, class, message);
    let request: RequestHeader = match frame::part(&mut frame) {
        Ok(request) => request,
        Err(error) => return failed(Some(BAD_REQUEST), "java.io.IOException", error.to_string()),
    };
    if session.protocol != CLIENT_PROTOCOL || request.declaring_class_protocol_name != CLIENT_PROTOCOL {
        let text = format!("Unknown protocol: {}", request.declaring_class_protocol_name);
        return failed(Some(NO_SUCH_PROTOCOL), "org.apache.hadoop.ipc.RpcNoSuchProtocolException", text);
    }
    let Some(method) = namenode::method(&request.method_name) else {
        let text = format!("Unknown method {} called on {CLIENT_PROTOCOL} protocol.", request.method_name);
        return failed(Some(NO_SUCH_METHOD), "org.apache.hadoop.ipc.RpcNoSuchMethodException", text);
    };
    let run = async {
        let Session { user, ends, fs, .. } = &*session;
        let (ctx, user, fs) = (gateway.context(user), user.clone(), fs.clone());
        let id = if method.changes { call_id(&user, header) } else { 0 };
        let call = Call { ctx, user, proof: session.proof, ends: *ends, id, fs, gateway: gateway.clone() };
        let started = Instant::now();
        let outcome = async {
            gateway.make_root(&call.ctx).await?;
            (method.run)(call, frame).await
        }
        .await;
        metrics::histogram!("ozone_fs_rpc_seconds", "method" => method.name).record(started.elapsed().as_secs_f64());
        match outcome {
            Ok(reply) => Ok(frame::write(&success(header), &reply)),
            Err(Fault { exception, message }) => Err(failed(Some(1), exception.class(), message)),
        }
    };
    let Some(name) = method.changes.then(|| call_name(&session.user, header)).flatten() else {
        return run.await.unwrap_or_else(|failure| failure);
    };
    let cell = gateway.answers.get_or_put(&name, Arc::default);
    // A failure is none to keep: what is repeated then may succeed.
    match cell.get_or_try_init(|| run).await {
        Ok(reply) => reply.clone(),
        Err(failure) => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_shared_neither_by_users_nor_by_clients_without_an_id() {
        let name = |user: &str, id: &'static str| {
            call_name(&Arc::from(user), &RpcRequestHeader { client_id: id.into(), ..Default::default() })
        };
        assert_ne!(name("alice", "id"), name("bob", "id"));
        assert_eq!(name("alice", ""), None);
    }
}
