//! The calling end of the block transport: a pool of connections, each made over TCP or, where the datanode is on this host, without the network.
//!
//! Every error of the pool, a connection or a response stream names its [`Target`], so callers need not add it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use ozone_common::id::{ClientId, ClusterId, DatanodeId};
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::datanode::v1::{Hello, LocalSocket, Request, Response};
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::connection::Connection;
use super::io::{Io, IoError, Outbox, decode_hello};
use super::local;
use super::payload::Payload;
use crate::VERSION;
use crate::frame::{Frame, Kind, encode_head};

/// A datanode and where it listens.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Target {
    /// Who must answer there.
    pub datanode: DatanodeId,
    /// Host name or address.
    pub host: Arc<str>,
    /// Port of the block transport.
    pub port: u16,
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "datanode {} at {}:{}", self.datanode, self.host, self.port)
    }
}

/// Which of a datanode's connections a call takes: small calls do not wait behind megabytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Lane {
    /// Frames of up to some tens of KiB.
    Small,
    /// Chunks of large blocks.
    Bulk,
}

/// Tuning of the block transport's client; the defaults serve.
#[derive(Clone, Debug)]
pub struct DataOptions {
    /// For TCP to be up and the greeting to be answered.
    pub connect_timeout: Duration,
    /// Bytes of requests and of answers asked for that may be in flight on one connection; calls beyond wait.
    pub credit_bytes: usize,
    /// Whether datanodes on this host are reached without the network.
    pub local: bool,
}

impl Default for DataOptions {
    fn default() -> Self {
        Self { connect_timeout: Duration::from_secs(2), credit_bytes: 64 << 20, local: true }
    }
}

type Connecting = Shared<BoxFuture<'static, Result<Arc<Connection>, Error>>>;

enum Slot {
    Connecting(Connecting),
    Connected(Arc<Connection>),
}

/// The pool. Clones share it.
#[derive(Clone)]
pub struct DataClient {
    inner: Arc<Pool>,
}

struct Pool {
    cluster: Option<ClusterId>,
    client: ClientId,
    options: DataOptions,
    slots: Mutex<HashMap<(Target, Lane), Slot>>,
}

impl DataClient {
    /// Makes an empty pool. `cluster` is `None` where the caller does not know it; datanodes then do not compare it.
    pub fn new(cluster: Option<ClusterId>, client: ClientId, options: DataOptions) -> Self {
        Self { inner: Arc::new(Pool { cluster, client, options, slots: Mutex::default() }) }
    }

    /// The connection to `target`, made now where there is none; callers that ask at the same time share the attempt.
    ///
    /// # Errors
    /// `Unavailable` where it cannot be had by `deadline` or the options' timeout; nothing was sent then.
    pub async fn connection(&self, target: &Target, lane: Lane, deadline: Instant) -> Result<Arc<Connection>, Error> {
        let connecting = {
            let mut slots = self.inner.slots.lock();
            let key = (target.clone(), lane);
            match slots.get(&key) {
                Some(Slot::Connected(connection)) if !connection.is_closed() => return Ok(connection.clone()),
                Some(Slot::Connecting(connecting)) => connecting.clone(),
                _ => {
                    // A task of its own: it goes on although the caller that began it gives up.
                    let target = target.clone();
                    let connecting = tokio::spawn(connect(self.inner.clone(), target.clone(), lane))
                        .map(move |joined| {
                            joined
                                .unwrap_or_else(|error| Err(Error::internal(format!("{target}: connecting: {error}"))))
                        })
                        .boxed()
                        .shared();
                    slots.insert(key, Slot::Connecting(connecting.clone()));
                    connecting
                }
            }
        };
        match timeout_at(deadline, connecting).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Error::new(ErrorCode::Unavailable, format!("{target}: no connection by the deadline"))
                .with_retry(RetryClass::OtherReplica)),
        }
    }

    /// One request, one answer, on the pooled connection. See [`Connection::call`].
    ///
    /// # Errors
    /// Those of [`DataClient::connection`] and [`Connection::call`].
    pub async fn call(
        &self,
        target: &Target,
        lane: Lane,
        request: &Request,
        payload: impl Into<Payload>,
        deadline: Instant,
    ) -> Result<(Response, Bytes), Error> {
        let connection = self.connection(target, lane, deadline).await?;
        connection.call(request, payload, deadline).await
    }

    /// Closes every connection; their calls fail.
    pub fn close(&self) {
        let slots = std::mem::take(&mut *self.inner.slots.lock());
        for slot in slots.into_values() {
            if let Slot::Connected(connection) = slot {
                connection.close();
            }
        }
    }
}

/// The last handle closes the connections, whose tasks would keep them open otherwise.
impl Drop for Pool {
    fn drop(&mut self) {
        for slot in std::mem::take(self.slots.get_mut()).into_values() {
            if let Slot::Connected(connection) = slot {
                connection.close();
            }
        }
    }
}

/// Connects and enters the outcome into the pool.
async fn connect(pool: Arc<Pool>, target: Target, lane: Lane) -> Result<Arc<Connection>, Error> {
    let unreachable = |why: String| {
        Error::new(ErrorCode::Unavailable, format!("{target}: {why}")).with_retry(RetryClass::OtherReplica)
    };
    let outcome = match tokio::time::timeout(pool.options.connect_timeout, open(&pool, &target, lane)).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(error)) => Err(unreachable(error.to_string())),
        Err(_) => Err(unreachable("no answer to the connection attempt".to_owned())),
    };
    let mut slots = pool.slots.lock();
    if let Entry::Occupied(mut slot) = slots.entry((target, lane)) {
        match &outcome {
            Ok(connection) => {
                slot.insert(Slot::Connected(connection.clone()));
            }
            Err(_) => {
                slot.remove();
            }
        }
    }
    outcome
}

async fn open(pool: &Pool, target: &Target, lane: Lane) -> Result<Arc<Connection>, IoError> {
    let socket = TcpStream::connect((&*target.host, target.port)).await?;
    crate::socket::tune(&socket)?;
    crate::socket::keep_alive(&socket)?;
    let mut io = Io::new(socket);
    let local = greet(pool, target, &mut io).await?.local.filter(|_| pool.options.local);
    if let Some(local) = local {
        let patience = pool.options.connect_timeout / 4;
        let opened = tokio::time::timeout(patience, open_local(pool, target, &local, lane)).await;
        match opened.unwrap_or_else(|_| Err(IoError::Protocol("no answer to the greeting".to_owned()))) {
            Ok(connection) => return Ok(connection),
            // As where the client is in a container that shares the host but not its network.
            Err(error) => tracing::debug!(%target, %error, "the datanode is on this host, but is reached over TCP"),
        }
    }
    Ok(Connection::start(io, target, pool.options.credit_bytes, None))
}

async fn open_local(pool: &Pool, target: &Target, local: &LocalSocket, lane: Lane) -> Result<Arc<Connection>, IoError> {
    let (socket, memory) = local::connect(local, lane == Lane::Bulk).await?;
    let mut io = Io::new(socket);
    greet(pool, target, &mut io).await?;
    metrics::counter!("ozone_rpc_data_local_connections_total").increment(1);
    Ok(Connection::start(io, target, pool.options.credit_bytes, memory))
}

/// Exchanges greetings; gives the datanode's.
async fn greet<S: AsyncRead + AsyncWrite + Unpin>(
    pool: &Pool,
    target: &Target,
    io: &mut Io<S>,
) -> Result<Hello, IoError> {
    let outbox = Outbox::new(usize::MAX);
    let hello = Hello {
        cluster: pool.cluster.map(|cluster| Bytes::copy_from_slice(cluster.as_bytes())).unwrap_or_default(),
        client: Bytes::copy_from_slice(pool.client.as_bytes()),
        datanode: Bytes::copy_from_slice(target.datanode.as_bytes()),
        version: VERSION.to_owned(),
        host: if pool.options.local { local::host() } else { Bytes::new() },
        local: None,
    };
    outbox.push(encode_head(Kind::Hello, true, 0, &hello, 0)?, Bytes::new(), |_| {});
    io.flush(&outbox).await?;
    check_answer(pool, target, &io.read_frame().await?)
}

fn check_answer(pool: &Pool, target: &Target, frame: &Frame) -> Result<Hello, IoError> {
    if frame.kind == Kind::Response
        && let Ok(Response { error: Some(error), .. }) = Response::decode(frame.header.clone())
    {
        return Err(IoError::Protocol(format!("it refused the connection: {}", Error::from(error))));
    }
    let answer = decode_hello(frame)?;
    if answer.datanode != target.datanode.as_bytes()[..] {
        return Err(IoError::Protocol("another datanode listens there".to_owned()));
    }
    match pool.cluster {
        Some(cluster) if answer.cluster != cluster.as_bytes()[..] => {
            Err(IoError::Protocol("a datanode of another cluster listens there".to_owned()))
        }
        _ => Ok(answer),
    }
}
