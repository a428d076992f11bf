//! Distributes the store's changes to all heartbeat streams, and buffers them until each stream's next report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::{BlockId, ContainerId};
use ozone_proto::common::v1::Media;
use ozone_proto::scm::v1::{self as wire, NodeReport};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::pending::{Pending, REPLICAS_MAX};
use crate::replication::Copier;
use crate::store::Store;

/// Delay after a change, so that changes that happen close together are sent in one report.
const GATHER: Duration = Duration::from_millis(10);
/// LIMIT: maximum number of corrupt blocks that are kept for an SCM that reconnects.
const CORRUPT_MAX: usize = 10_000;

/// The state that the hub keeps for one heartbeat stream.
#[derive(Default)]
pub(crate) struct Listener {
    pending: Mutex<Pending>,
    /// Notified when there is something to report.
    pub changed: Notify,
}

struct State {
    listeners: Vec<Arc<Listener>>,
    /// All corrupt blocks found since startup.
    corrupt: BTreeMap<BlockId, String>,
}

/// Passes the store's changes to all heartbeat streams.
pub(crate) struct Hub {
    store: Arc<Store>,
    copier: Arc<Copier>,
    state: Mutex<State>,
}

impl Hub {
    /// Creates a hub without subscribers.
    pub fn new(store: Arc<Store>, copier: Arc<Copier>) -> Arc<Self> {
        Arc::new(Self { store, copier, state: Mutex::new(State { listeners: Vec::new(), corrupt: BTreeMap::new() }) })
    }

    /// Distributes the store's changes until shutdown.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        let taking = async {
            loop {
                self.store.changed().await;
                tokio::time::sleep(GATHER).await;
                self.take();
            }
        };
        shutdown.run_until_cancelled(taking).await;
    }

    fn take(&self) {
        // ORDER: hold the lock while taking and distributing the changes. Otherwise a concurrent full report could be
        // followed by an older state.
        let mut state = self.state.lock();
        let changes = self.store.take_changes();
        for corrupt in &changes.corrupt {
            if state.corrupt.len() < CORRUPT_MAX {
                state.corrupt.insert(corrupt.block, corrupt.what.clone());
            }
        }
        for listener in &state.listeners {
            let mut pending = listener.pending.lock();
            pending.change(&changes.replicas);
            pending.corrupt.extend(changes.corrupt.iter().map(|corrupt| (corrupt.block, corrupt.what.clone())));
            pending.volumes |= changes.volumes;
            drop(pending);
            listener.changed.notify_one();
        }
    }

    /// Subscribes a stream to all changes from now on, until the subscription is dropped.
    pub fn listen(self: &Arc<Self>) -> Listening {
        let listener = Arc::new(Listener::default());
        self.state.lock().listeners.push(listener.clone());
        Listening { hub: self.clone(), listener }
    }
}

/// A heartbeat stream's subscription to the hub.
pub(crate) struct Listening {
    hub: Arc<Hub>,
    /// The stream's pending changes.
    pub listener: Arc<Listener>,
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.hub.state.lock().listeners.retain(|other| !Arc::ptr_eq(other, &self.listener));
    }
}

impl Listening {
    /// Starts a full report, which includes all known corrupt blocks.
    pub fn tell_all(&self) {
        let state = self.hub.state.lock();
        let mut pending = self.listener.pending.lock();
        pending.tell_all();
        pending.corrupt.clone_from(&state.corrupt);
        self.listener.changed.notify_one();
    }

    /// Builds the next report. If more replicas remain to be reported, notifies the subscriber again immediately.
    pub fn next(&self) -> NodeReport {
        // ORDER: hold the lock while reading the store; see `ReportHub::distribute_changes`.
        let state = self.hub.state.lock();
        let mut pending = self.listener.pending.lock();
        let replicas = pending.next(REPLICAS_MAX, |after, most| self.hub.store.report_after(after, most));
        drop(state);
        let (corrupt, answers) = (std::mem::take(&mut pending.corrupt), std::mem::take(&mut pending.answers));
        pending.volumes = false;
        if !pending.has_told_replicas() {
            self.listener.changed.notify_one();
        }
        drop(pending);
        let volumes = self.hub.store.usage().into_iter().map(|volume| wire::DiskVolumeReport {
            volume: Bytes::copy_from_slice(volume.id.as_bytes()),
            capacity: volume.capacity_bytes,
            used: volume.used_bytes,
            available: volume.available_bytes,
            failed: volume.failed.is_some(),
            media: Media::from(volume.media) as i32,
        });
        NodeReport {
            volumes: volumes.collect(),
            delete_transactions_done: answers.into_iter().collect(),
            corrupt: corrupt.into_iter().map(|(block, what)| wire::CorruptBlock { block: block.get(), what }).collect(),
            copying: self.hub.copier.under_way().into_iter().map(ContainerId::get).collect(),
            packed: self.hub.copier.packed().into_iter().map(ContainerId::get).collect(),
            ..replicas
        }
    }

    /// Returns whether there is anything to report before the next regular heartbeat.
    pub fn has_news(&self) -> bool {
        !self.listener.pending.lock().is_empty()
    }
}

impl Listener {
    /// Queues the acknowledgement of a delete transaction that is durable.
    pub fn answer(&self, transaction: u64) {
        self.pending.lock().answers.insert(transaction);
        self.changed.notify_one();
    }
}
