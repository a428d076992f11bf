//! The server for Hadoop RPC, version 9. It authenticates a connection, runs the connection's calls concurrently, and
//! sends each response when it is ready.
//!
//! ```text
//!   hrpc 9 CLASS AUTH ──▶ [SASL: login.rs] ──▶ connection context (user, protocol) ──▶ calls ──▶ namenode::METHODS
//! ```
//! If SASL negotiates `integrity` or `privacy`, all later frames are wrapped (`wrapped.rs`).
//!
//! One task reads a connection's calls, runs them and sends their responses. Calls that arrive together therefore reach
//! the OM in one message, and their responses leave in one write.

mod call;
pub(crate) mod datanode;
mod frame;
mod header;
mod login;
mod receive;
mod send;
mod wrapped;

use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::Root;
use ozone_rpc::connections::ConnectionHandle;
use ozone_rpc::socket_owner::SocketOwner;
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use self::receive::{Closing, Receiver};
use self::send::Sender;
use crate::auth::{Caller, Origin, Protocol};
use crate::state::Gateway;
use crate::state::topology::ConnectionAddresses;

/// LIMIT: maximum number of a connection's calls that are running or whose responses are unsent. At the limit, the
/// gateway stops reading further calls.
const CALLS_MAX: usize = 256;

/// The state of an authenticated connection.
struct Session {
    caller: Caller,
    protocol: String,
    addresses: ConnectionAddresses,
    fs: FileSystem,
}

/// Serves one `hdfs://` connection, on which `/` is `fs.root`, until the client closes it or the gateway shuts down.
pub(crate) async fn serve(
    stream: TcpStream,
    handle: ConnectionHandle,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let fs = gateway.fs.clone();
    serve_connection(stream, handle, gateway, fs, shutdown).await
}

/// Serves one `ofs://` connection, on which `/` contains all volumes.
pub(crate) async fn serve_volumes(
    stream: TcpStream,
    handle: ConnectionHandle,
    gateway: Arc<Gateway>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let fs = gateway.fs.with_root(Root::Volumes);
    serve_connection(stream, handle, gateway, fs, shutdown).await
}

async fn serve_connection(
    stream: TcpStream,
    handle: ConnectionHandle,
    gateway: Arc<Gateway>,
    fs: FileSystem,
    shutdown: CancellationToken,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let addresses = ConnectionAddresses::from_stream(&stream)?;
    let owner = SocketOwner::of_peer(&stream);
    let origin = Origin::new(addresses.client, owner, Protocol::Hdfs, false);
    let (read, write) = stream.into_split();
    let mut receiver = Receiver::new(read, &gateway, origin);
    let mut sender = Sender::new(write, gateway.config.message_timeout());
    let (caller, protocol) = match shutdown.run_until_cancelled(receiver.accept(&mut sender)).await {
        Some(Ok(accepted)) => accepted,
        Some(Err(Closing::With(response))) => return sender.send(response).await,
        Some(Err(Closing::Silently)) | None => return Ok(()),
    };
    handle.set_authenticated();
    let _open = handle.open_request();
    let session = Session { caller, protocol, addresses, fs };
    let requests = futures::stream::unfold(receiver, async |mut receiver| Some((receiver.next_call().await, receiver)));
    let calls = requests.map(|request| request.map(|request| call::respond(&gateway, &session, request)));
    run_calls(calls.take_until(shutdown.cancelled()), sender).await
}

/// Runs the calls that arrive on a connection and sends their responses. Once no more calls can arrive, returns after
/// the running ones have finished.
async fn run_calls(
    calls: impl Stream<Item = Result<impl Future<Output = Bytes>, Closing>>,
    mut sender: Sender<impl AsyncWrite + Unpin>,
) -> io::Result<()> {
    let mut running = FuturesUnordered::new();
    let outcome = async {
        let mut calls = pin!(calls);
        let mut is_open = true;
        loop {
            // The order lets each step take all that is ready before the next one begins.
            tokio::select! {
                biased;
                call = calls.next(), if is_open && running.len() + sender.len() < CALLS_MAX => match call {
                    Some(Ok(call)) => running.push(call),
                    Some(Err(Closing::With(response))) => {
                        sender.push(response);
                        is_open = false;
                    }
                    Some(Err(Closing::Silently)) | None => is_open = false,
                },
                Some(response) = running.next() => sender.push(response),
                sent = sender.send_batch(), if !sender.is_empty() => sent?,
                else => return Ok(()),
            }
        }
    }
    .await;
    drop(sender);
    // Calls run to completion even if the connection breaks, because the client retries them on a new one.
    while running.next().await.is_some() {}
    outcome
}

#[cfg(test)]
#[path = "run_calls_test.rs"]
mod tests;
