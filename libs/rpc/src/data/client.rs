//! The client of the block transport: a pool of connections over TCP, or over a Unix socket if the datanode is on this
//! host.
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
use ozone_pki::CertificateRole;
use ozone_proto::datanode::v1::{Hello, LocalSocket, Request, Response};
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::connection::Connection;
use super::io::{FramedSocket, IoError, Outbox, decode_hello};
use super::local_stream::LocalStream;
use super::meter::{Meter, Usage};
use super::payload::Payload;
use super::{liveness, local};
use crate::frame::{Frame, Kind, encode_head};
use crate::tls::{Stream, Tls};

/// Once its host has accepted the connection, a datanode has this many connect timeouts for the handshakes. They take
/// several round trips, which a full link makes long.
const HANDSHAKE_TIMEOUTS: u32 = 5;
/// LIMIT: maximum number of connections of one class to a datanode.
const LANES_MAX: usize = 4;
/// A pool has one connection of each large class to a datanode for this many of the runtime's threads.
const THREADS_PER_LANE: usize = 4;

/// A datanode's ID and address.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Target {
    /// The ID of the datanode that is expected at this address.
    pub datanode: DatanodeId,
    /// The host name or IP address.
    pub host: Arc<str>,
    /// The port of the block transport.
    pub port: u16,
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "datanode {} at {}:{}", self.datanode, self.host, self.port)
    }
}

/// Selects one of the connections to a datanode, so that small calls do not wait behind large transfers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ConnectionClass {
    /// For frames of up to a few tens of KiB.
    Small,
    /// For large reads, and for blocks of up to 1 MiB.
    Bulk,
    /// For blocks that are written in chunks, whose queue can be many seconds long.
    Streaming,
}

/// One connection of a class. One task serves a connection, so a single one cannot carry more than a core can encrypt
/// and copy. A class converts to its first lane; see [`DataClient::lane`] for the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lane {
    class: ConnectionClass,
    index: usize,
}

impl Lane {
    /// Returns the class to which this lane belongs.
    pub fn class(self) -> ConnectionClass {
        self.class
    }
}

impl From<ConnectionClass> for Lane {
    fn from(class: ConnectionClass) -> Self {
        Self { class, index: 0 }
    }
}

/// Options of the block transport's client. The defaults suit most uses.
#[derive(Clone, Debug)]
pub struct DataOptions {
    /// The timeout for establishing the TCP connection. The handshakes may take five times as long.
    pub connect_timeout: Duration,
    /// The maximum number of request bytes and expected response bytes in flight on one connection. Further calls wait.
    pub credit_bytes: usize,
    /// Whether to use a Unix socket and shared memory for datanodes on this host.
    pub local: bool,
    /// The TLS configuration, if the cluster uses certificates. The Unix socket does not use it.
    pub tls: Option<Tls>,
}

impl Default for DataOptions {
    fn default() -> Self {
        Self { connect_timeout: Duration::from_secs(2), credit_bytes: 64 << 20, local: true, tls: None }
    }
}

type Connecting = Shared<BoxFuture<'static, Result<Arc<Connection>, Error>>>;

enum Slot {
    Connecting(Connecting),
    Connected(Arc<Connection>),
}

/// The connections of one class to one datanode.
#[derive(Default)]
struct Lanes {
    slots: [Option<Slot>; LANES_MAX],
    meter: Arc<Meter>,
}

impl Lanes {
    fn is_open(&self) -> bool {
        self.slots.iter().flatten().any(|slot| !matches!(slot, Slot::Connected(connection) if connection.is_closed()))
    }

    fn close(self) {
        for slot in self.slots {
            if let Some(Slot::Connected(connection)) = slot {
                connection.close();
            }
        }
    }
}

/// A pool of connections to datanodes. Clones share the pool.
#[derive(Clone)]
pub struct DataClient {
    inner: Arc<Pool>,
}

struct Pool {
    cluster: Option<ClusterId>,
    client: ClientId,
    options: DataOptions,
    lane_count: usize,
    lanes: Mutex<HashMap<(Target, ConnectionClass), Lanes>>,
}

impl DataClient {
    /// Creates an empty pool. Pass `None` for `cluster` if the cluster ID is unknown, in which case it is not verified.
    pub fn new(cluster: Option<ClusterId>, client: ClientId, options: DataOptions) -> Self {
        let threads = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let lane_count = (threads / THREADS_PER_LANE).clamp(1, LANES_MAX);
        Self { inner: Arc::new(Pool { cluster, client, options, lane_count, lanes: Mutex::default() }) }
    }

    /// Returns all lanes of `class`.
    pub fn lanes(&self, class: ConnectionClass) -> impl ExactSizeIterator<Item = Lane> + use<> {
        let count = if class == ConnectionClass::Small { 1 } else { self.inner.lane_count };
        (0..count).map(move |index| Lane { class, index })
    }

    /// Returns the lane for all requests of `class` that concern `block`, which therefore arrive in order.
    pub fn lane(&self, class: ConnectionClass, block: u64) -> Lane {
        Lane { class, index: (block % self.lanes(class).len() as u64) as usize }
    }

    /// Returns the connection to `target`, connecting if necessary. Concurrent callers share one connection attempt.
    ///
    /// # Errors
    /// `Unavailable` if the connection fails or is not established by `deadline` or within the connect timeout. No
    /// request was sent in that case.
    pub async fn connection(
        &self,
        target: &Target,
        lane: impl Into<Lane>,
        deadline: Instant,
    ) -> Result<Arc<Connection>, Error> {
        let connecting = {
            let lane = lane.into();
            let mut pool = self.inner.lanes.lock();
            let lanes = pool.entry((target.clone(), lane.class)).or_default();
            match &lanes.slots[lane.index] {
                Some(Slot::Connected(connection)) if !connection.is_closed() => return Ok(connection.clone()),
                Some(Slot::Connecting(connecting)) => connecting.clone(),
                _ => {
                    if !lanes.is_open() {
                        *lanes = Lanes::default();
                    }
                    let connecting = spawn_connect(self.inner.clone(), target.clone(), lane, lanes.meter.clone());
                    lanes.slots[lane.index] = Some(Slot::Connecting(connecting.clone()));
                    connecting
                }
            }
        };
        match timeout_at(deadline, connecting).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Error::new(ErrorCode::Unavailable, format!("{target}: deadline exceeded while connecting"))
                .with_retry(RetryClass::OtherReplica)),
        }
    }

    /// Returns the connection to `target` if it is established.
    pub fn connected(&self, target: &Target, lane: Lane) -> Option<Arc<Connection>> {
        match &self.inner.lanes.lock().get(&(target.clone(), lane.class))?.slots[lane.index] {
            Some(Slot::Connected(connection)) => Some(connection.clone()),
            _ => None,
        }
    }

    /// Returns the usage of each datanode that has open connections of `class`.
    pub fn usages(&self, class: ConnectionClass) -> Vec<(DatanodeId, Usage)> {
        let pool = self.inner.lanes.lock();
        let open = pool.iter().filter(|((_, its_class), lanes)| *its_class == class && lanes.is_open());
        open.map(|((target, _), lanes)| (target.datanode, lanes.meter.usage())).collect()
    }

    /// Sends one request on the pooled connection and waits for its response. See [`Connection::call`].
    ///
    /// # Errors
    /// See [`DataClient::connection`] and [`Connection::call`].
    pub async fn call(
        &self,
        target: &Target,
        class: ConnectionClass,
        request: &Request,
        payload: impl Into<Payload>,
        deadline: Instant,
    ) -> Result<(Response, Bytes), Error> {
        let connection = self.connection(target, class, deadline).await?;
        connection.call(request, payload, deadline).await
    }

    /// Waits for `call`, which uses `connection`, but gives up within about 5 seconds if the datanode's host is down.
    /// This is for a caller that can use another datanode. A datanode that is merely slow gets the call's full time.
    ///
    /// cancel-safe: if `call` is.
    ///
    /// # Errors
    /// The error of `call`, or `Unavailable` if the connection is silent and the datanode accepts no new one. The
    /// request may have taken effect in that case.
    pub async fn unless_down<T>(
        &self,
        connection: &Connection,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        liveness::watch(call, || connection.last_progress(), &connection.last_probe, || self.reconnect(connection))
            .await
    }

    /// Checks that the datanode of `connection` accepts a new connection. The result may be a few seconds old.
    ///
    /// # Errors
    /// `Unavailable` if it does not.
    pub async fn probe(&self, connection: &Connection) -> Result<(), Error> {
        connection.last_probe.refresh(self.reconnect(connection)).await
    }

    async fn reconnect(&self, connection: &Connection) -> Result<(), Error> {
        let timeout = self.inner.options.connect_timeout;
        let probe = open_in_time(&self.inner, connection.target(), ConnectionClass::Small, Arc::default(), timeout);
        probe.await.map(|probe| probe.close())
    }

    /// Closes all connections and fails their calls.
    pub fn close(&self) {
        let pool = std::mem::take(&mut *self.inner.lanes.lock());
        pool.into_values().for_each(Lanes::close);
    }
}

/// Closes the connections when the last handle is dropped, because their tasks would otherwise keep them open.
impl Drop for Pool {
    fn drop(&mut self) {
        std::mem::take(self.lanes.get_mut()).into_values().for_each(Lanes::close);
    }
}

/// Connects in a separate task, so that the attempt continues if the caller that started it is cancelled.
fn spawn_connect(pool: Arc<Pool>, target: Target, lane: Lane, meter: Arc<Meter>) -> Connecting {
    let task = tokio::spawn(connect(pool, target.clone(), lane, meter));
    let failed = move |error| Err(Error::internal(format!("{target}: the connect task failed: {error}")));
    task.map(move |joined| joined.unwrap_or_else(failed)).boxed().shared()
}

/// Connects to `target` and records the outcome in the pool.
async fn connect(pool: Arc<Pool>, target: Target, lane: Lane, meter: Arc<Meter>) -> Result<Arc<Connection>, Error> {
    let timeout = pool.options.connect_timeout.saturating_mul(1 + HANDSHAKE_TIMEOUTS);
    let outcome = open_in_time(&pool, &target, lane.class, meter, timeout).await;
    if let Entry::Occupied(mut lanes) = pool.lanes.lock().entry((target, lane.class)) {
        lanes.get_mut().slots[lane.index] = outcome.clone().ok().map(Slot::Connected);
        if lanes.get().slots.iter().all(Option::is_none) {
            lanes.remove();
        }
    }
    outcome
}

async fn open_in_time(
    pool: &Pool,
    target: &Target,
    class: ConnectionClass,
    meter: Arc<Meter>,
    timeout: Duration,
) -> Result<Arc<Connection>, Error> {
    let unreachable = |reason: String| {
        Error::new(ErrorCode::Unavailable, format!("{target}: {reason}")).with_retry(RetryClass::OtherReplica)
    };
    match tokio::time::timeout(timeout, open(pool, target, class, meter)).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(error)) => Err(unreachable(error.to_string())),
        Err(_) => Err(unreachable("connection timeout".to_owned())),
    }
}

async fn open(
    pool: &Pool,
    target: &Target,
    class: ConnectionClass,
    meter: Arc<Meter>,
) -> Result<Arc<Connection>, IoError> {
    let connected =
        tokio::time::timeout(pool.options.connect_timeout, TcpStream::connect((&*target.host, target.port)));
    let timed_out = |_| std::io::Error::new(std::io::ErrorKind::TimedOut, "connection timeout");
    let socket = connected.await.map_err(timed_out)??;
    crate::socket::tune(&socket)?;
    crate::socket::keep_alive(&socket)?;
    let stream = match &pool.options.tls {
        Some(tls) => {
            tls.connect(socket, CertificateRole::Datanode).await.map_err(|error| IoError::Protocol(error.message))?
        }
        None => Stream::from(socket),
    };
    let mut io = FramedSocket::new(stream);
    let local = handshake(pool, target, &mut io).await?.local.filter(|_| pool.options.local);
    if let Some(local) = local {
        let timeout = pool.options.connect_timeout / 4;
        let opened = tokio::time::timeout(timeout, open_local(pool, target, &local, class, meter.clone())).await;
        match opened.unwrap_or_else(|_| Err(IoError::Protocol("handshake timeout".to_owned()))) {
            Ok(connection) => return Ok(connection),
            // This happens, for example, if the client runs in a container with its own network namespace.
            Err(error) => tracing::debug!(%target, %error, "failed to connect to the Unix socket; using TCP"),
        }
    }
    Ok(Connection::start(io, Stream::unacknowledged_bytes, target, pool.options.credit_bytes, meter, None))
}

async fn open_local(
    pool: &Pool,
    target: &Target,
    local: &LocalSocket,
    class: ConnectionClass,
    meter: Arc<Meter>,
) -> Result<Arc<Connection>, IoError> {
    let (socket, memory) = local::connect(local, class == ConnectionClass::Bulk).await?;
    let mut io = FramedSocket::new(LocalStream::new(socket)?);
    handshake(pool, target, &mut io).await?;
    metrics::counter!("ozone_rpc_data_local_connections_total").increment(1);
    Ok(Connection::start(io, |_| Ok(0), target, pool.options.credit_bytes, meter, memory))
}

/// Performs the handshake and returns the datanode's `Hello`.
async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    pool: &Pool,
    target: &Target,
    io: &mut FramedSocket<S>,
) -> Result<Hello, IoError> {
    let outbox = Outbox::new(usize::MAX);
    let hello = Hello {
        cluster: pool.cluster.map(|cluster| Bytes::copy_from_slice(cluster.as_bytes())).unwrap_or_default(),
        client: Bytes::copy_from_slice(pool.client.as_bytes()),
        datanode: Bytes::copy_from_slice(target.datanode.as_bytes()),
        version: crate::version().to_owned(),
        host: if pool.options.local { local::host_id() } else { Bytes::new() },
        local: None,
    };
    outbox.push(encode_head(Kind::Hello, true, 0, &hello, 0)?, Bytes::new(), |_| {});
    io.flush(&outbox).await?;
    verify_server_hello(pool, target, &io.read_frame().await?)
}

fn verify_server_hello(pool: &Pool, target: &Target, frame: &Frame) -> Result<Hello, IoError> {
    if frame.kind == Kind::Response
        && let Ok(Response { error: Some(error), .. }) = Response::decode(frame.header.clone())
    {
        return Err(IoError::Protocol(format!("the datanode rejected the handshake: {}", Error::from(error))));
    }
    let server_hello = decode_hello(frame)?;
    if server_hello.datanode != target.datanode.as_bytes()[..] {
        return Err(IoError::Protocol("a different datanode is listening at this address".to_owned()));
    }
    match pool.cluster {
        Some(cluster) if server_hello.cluster != cluster.as_bytes()[..] => {
            Err(IoError::Protocol("the datanode at this address belongs to a different cluster".to_owned()))
        }
        _ => Ok(server_hello),
    }
}
