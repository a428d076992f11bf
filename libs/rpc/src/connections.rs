//! Limits the connections of a port, so that idle and unauthenticated ones cannot shut out other clients.
//!
//! A connection is *in use* while it has authenticated and has a request open. Every other connection is *idle*. A full
//! port makes room by evicting the oldest idle connections of the address that has the most of them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use http_body::Body;
use http_body_util::BodyExt;
use metrics::Gauge;
use ozone_common::telemetry::RateLimit;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::login_throttle::Pair;

/// LIMIT: the time for which an idle connection is safe, so that a new one can authenticate. A port with fewer than
/// 1,000 connections allows 1 ms for each, so that it can still clear a full backlog within seconds.
const GRACE_MAX: Duration = Duration::from_secs(1);
/// One search evicts up to this fraction of the limit, because it visits all connections.
const BATCH_DIVISOR: usize = 256;
/// The interval between two searches while a client waits.
const SEARCH_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the address under which a client is counted. One IPv6 host usually has a whole /64 network.
pub(crate) fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// The open connections by ID, with their networks.
type Table = Arc<Mutex<BTreeMap<u64, (IpAddr, ConnectionHandle)>>>;

/// The connections of one port.
pub(crate) struct Connections {
    server: &'static str,
    max: usize,
    permits: Arc<Semaphore>,
    table: Table,
}

impl Connections {
    /// Creates the table for at most `max` connections. `server` identifies the port in logs and metrics.
    pub fn new(server: &'static str, max: usize) -> Self {
        Self { server, max, permits: Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS))), table: Arc::default() }
    }

    /// Waits for room for a connection from `address`. Returns `None` if all connections are in use. cancel-safe.
    pub async fn try_admit(&self, address: IpAddr) -> Option<Admission> {
        let mut permit = self.permits.clone().try_acquire_owned().ok();
        while permit.is_none() {
            if !self.evict() {
                return None;
            }
            permit = self.wait_for_permit().await;
        }
        permit.map(|permit| self.insert(address, permit))
    }

    /// Like [`Self::try_admit`], but also waits while all connections are in use. cancel-safe.
    pub async fn admit(&self, address: IpAddr) -> Admission {
        loop {
            if let Some(admission) = self.try_admit(address).await {
                return admission;
            }
            if let Some(permit) = self.wait_for_permit().await {
                return self.insert(address, permit);
            }
        }
    }

    /// Returns whether the process has enough file descriptors to keep `socket`. If not, frees some for later clients.
    pub fn has_descriptor_for(&self, socket: &impl std::os::fd::AsFd) -> bool {
        let is_admitted = crate::descriptors::admit(socket);
        if !is_admitted {
            self.evict();
        }
        is_admitted
    }

    async fn wait_for_permit(&self) -> Option<OwnedSemaphorePermit> {
        let acquired = timeout(SEARCH_INTERVAL, self.permits.clone().acquire_owned()).await;
        acquired.ok().map(|permit| permit.expect("the semaphore is never closed"))
    }

    fn insert(&self, address: IpAddr, permit: OwnedSemaphorePermit) -> Admission {
        let handle = ConnectionHandle::default();
        self.table.lock().insert(handle.id(), (network_of(address), handle.clone()));
        Admission { handle, table: self.table.clone(), _permit: permit }
    }

    /// Evicts some connections whose grace period has ended. Returns whether any connection is idle.
    fn evict(&self) -> bool {
        static WARNINGS: RateLimit = RateLimit::every_ms(10_000);
        let table = self.table.lock();
        let mut idle = BTreeMap::<IpAddr, Vec<(Instant, &ConnectionHandle)>>::new();
        for (network, handle) in table.values() {
            if let Some(since) = handle.0.usage.lock().idle_since() {
                idle.entry(*network).or_default().push((since, handle));
            }
        }
        let Some((network, mut idle)) = idle.into_iter().max_by_key(|(_, idle)| idle.len()) else { return false };
        let now = Instant::now();
        let grace = Duration::from_millis(self.max as u64).min(GRACE_MAX);
        idle.retain(|(since, _)| *since + grace <= now);
        idle.sort_by_key(|(since, _)| *since);
        for (_, handle) in idle.into_iter().take(self.max.div_ceil(BATCH_DIVISOR)) {
            if handle.0.is_evicted.swap(true, Ordering::AcqRel) {
                continue;
            }
            handle.0.waker.wake();
            metrics::counter!("ozone_rpc_connections_evicted_total", "server" => self.server).increment(1);
            if let Some(suppressed) = WARNINGS.pass() {
                let server = self.server;
                let limit = self.max;
                tracing::warn!(server, limit, peer = %network, suppressed, "closed an idle connection to make room");
            }
        }
        true
    }
}

/// A connection's share of the limit, which is released when this is dropped.
pub(crate) struct Admission {
    pub handle: ConnectionHandle,
    table: Table,
    _permit: OwnedSemaphorePermit,
}

impl Admission {
    /// Returns whether the connection must close. If not, the task is woken when it must.
    pub fn poll_evicted(&self, cx: &Context<'_>) -> bool {
        self.handle.0.waker.register(cx.waker());
        self.handle.0.is_evicted.load(Ordering::Acquire)
    }

    /// Polls `serve` until it completes or the connection is evicted.
    pub fn poll<F: Future>(&self, serve: Pin<&mut F>, cx: &mut Context<'_>) -> Poll<Option<F::Output>> {
        if self.poll_evicted(cx) { Poll::Ready(None) } else { serve.poll(cx).map(Some) }
    }

    /// Runs `serve`, or drops it and returns `None` when the connection is evicted.
    pub async fn run<F: Future>(&self, serve: F) -> Option<F::Output> {
        let mut serve = pin!(serve);
        std::future::poll_fn(|cx| self.poll(serve.as_mut(), cx)).await
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.table.lock().remove(&self.handle.id());
        if let Some(gauge) = self.handle.0.usage.lock().gauge.take() {
            gauge.decrement(1);
        }
    }
}

/// Lets a server report how a connection is used. The default belongs to no port.
#[derive(Clone, Debug)]
pub struct ConnectionHandle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    id: u64,
    usage: Mutex<Usage>,
    login: Mutex<Option<Pair>>,
    is_evicted: AtomicBool,
    waker: AtomicWaker,
}

#[derive(Debug)]
struct Usage {
    is_authenticated: bool,
    requests: usize,
    /// The time at which the connection was admitted or was last in use.
    last_used: Instant,
    gauge: Option<Gauge>,
}

impl Usage {
    fn idle_since(&self) -> Option<Instant> {
        (!self.is_authenticated || self.requests == 0).then_some(self.last_used)
    }
}

impl Default for ConnectionHandle {
    fn default() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self(Arc::new(Shared {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            usage: Mutex::new(Usage { is_authenticated: false, requests: 0, last_used: Instant::now(), gauge: None }),
            login: Mutex::default(),
            is_evicted: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        }))
    }
}

impl ConnectionHandle {
    /// Records that the peer has presented a valid credential.
    pub fn set_authenticated(&self) {
        self.0.usage.lock().is_authenticated = true;
    }

    /// Counts a request, or a session of many requests, as open until the guard is dropped.
    pub fn open_request(&self) -> OpenRequest {
        self.0.usage.lock().requests += 1;
        OpenRequest(self.clone())
    }

    /// Counts the connection in `gauge` until it closes.
    pub fn count_in(&self, gauge: Gauge) {
        gauge.increment(1);
        self.0.usage.lock().gauge = Some(gauge);
    }

    pub(crate) fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns the last successful login on the connection.
    pub(crate) fn login(&self) -> MutexGuard<'_, Option<Pair>> {
        self.0.login.lock()
    }
}

/// A request that is open until this is dropped.
pub struct OpenRequest(ConnectionHandle);

impl OpenRequest {
    /// Keeps the request open until the body of its response has been sent.
    pub fn until_sent<B: Body>(self, body: B) -> impl Body<Data = B::Data, Error = B::Error> {
        body.map_err(move |error| {
            let _open = &self;
            error
        })
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut usage = self.0.0.usage.lock();
        usage.requests -= 1;
        if usage.is_authenticated {
            usage.last_used = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinHandle;

    use super::*;

    /// Admits a connection whose task ends when it is evicted.
    async fn connect(port: &Connections, host: u8) -> (ConnectionHandle, JoinHandle<Option<()>>) {
        let admission = port.admit([192, 0, 2, host].into()).await;
        (admission.handle.clone(), tokio::spawn(async move { admission.run(std::future::pending()).await }))
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_the_oldest_idle_connection_of_the_address_that_has_most() {
        let port = Connections::new("test", 5);
        let mut open = Vec::new();
        for host in [1, 2, 2, 2, 2] {
            open.push(connect(&port, host).await);
        }
        let _requests = [1, 2].map(|index| open[index].0.open_request());
        for index in [1, 3] {
            open[index].0.set_authenticated();
        }
        for evicted in [vec![2], vec![2, 3]] {
            open.push(connect(&port, 10 + open.len() as u8).await);
            assert_eq!((0..open.len()).filter(|index| open[*index].1.is_finished()).collect::<Vec<_>>(), evicted);
        }
        assert_eq!(port.table.lock().len(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn spares_connections_in_use_and_within_the_grace_period() {
        let (port, address) = (Connections::new("test", 1000), IpAddr::from([192, 0, 2, 1]));
        let mut bodies = Vec::new();
        for _ in 0..1000 {
            let (handle, _) = connect(&port, 1).await;
            handle.set_authenticated();
            bodies.push(handle.open_request().until_sent(String::new()));
        }
        tokio::time::sleep(2 * GRACE_MAX).await;
        assert!(port.try_admit(address).await.is_none());
        bodies.pop();
        let start = Instant::now();
        assert!(port.try_admit(address).await.is_some());
        assert!(start.elapsed() >= GRACE_MAX);
    }
}
