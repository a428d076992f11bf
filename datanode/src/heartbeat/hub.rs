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

use super::pending::{PendingReport, REPLICAS_MAX};
use crate::disks::Disks;
use crate::replication::Replicator;
use crate::store::{Store, VolumeReport};

/// Delay after a change, so that changes that happen close together are sent in one report.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// LIMIT: maximum number of corrupt blocks that are kept for an SCM that reconnects.
const CORRUPT_MAX: usize = 10_000;

/// The state that the hub keeps for one heartbeat stream.
#[derive(Default)]
pub(crate) struct Subscriber {
    pending: Mutex<PendingReport>,
    /// Notified when there is something to report.
    pub changed: Notify,
}

struct State {
    subscribers: Vec<Arc<Subscriber>>,
    /// All corrupt blocks found since startup.
    corrupt: BTreeMap<BlockId, String>,
}

/// Passes the store's changes to all heartbeat streams.
pub(crate) struct ReportHub {
    store: Arc<Store>,
    disks: Arc<Disks>,
    replicator: Arc<Replicator>,
    state: Mutex<State>,
}

impl ReportHub {
    /// Creates a hub without subscribers.
    pub fn new(disks: Arc<Disks>, replicator: Arc<Replicator>) -> Arc<Self> {
        Arc::new(Self {
            store: disks.store.clone(),
            disks,
            replicator,
            state: Mutex::new(State { subscribers: Vec::new(), corrupt: BTreeMap::new() }),
        })
    }

    /// Distributes the store's changes until shutdown.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        let work = async {
            loop {
                self.store.changed().await;
                tokio::time::sleep(BATCH_DELAY).await;
                self.distribute_changes();
            }
        };
        shutdown.run_until_cancelled(work).await;
    }

    fn distribute_changes(&self) {
        // ORDER: hold the lock while taking and distributing the changes. Otherwise a concurrent full report could be
        // followed by an older state.
        let mut state = self.state.lock();
        let changes = self.store.take_changes();
        for corrupt in &changes.corrupt {
            if state.corrupt.len() < CORRUPT_MAX {
                state.corrupt.insert(corrupt.block, corrupt.description.clone());
            }
        }
        for subscriber in &state.subscribers {
            let mut pending = subscriber.pending.lock();
            pending.add_changes(&changes.replicas);
            pending.corrupt.extend(changes.corrupt.iter().map(|corrupt| (corrupt.block, corrupt.description.clone())));
            pending.volumes_changed |= changes.volumes_changed;
            drop(pending);
            subscriber.changed.notify_one();
        }
    }

    /// Subscribes a stream to all changes from now on, until the subscription is dropped.
    pub fn subscribe(self: &Arc<Self>) -> Subscription {
        let subscriber = Arc::new(Subscriber::default());
        self.state.lock().subscribers.push(subscriber.clone());
        Subscription { hub: self.clone(), subscriber }
    }
}

/// A heartbeat stream's subscription to the hub.
pub(crate) struct Subscription {
    hub: Arc<ReportHub>,
    /// The stream's pending changes.
    pub subscriber: Arc<Subscriber>,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.hub.state.lock().subscribers.retain(|other| !Arc::ptr_eq(other, &self.subscriber));
    }
}

impl Subscription {
    /// Starts a full report, which includes all known corrupt blocks.
    pub fn start_full_report(&self) {
        let state = self.hub.state.lock();
        let mut pending = self.subscriber.pending.lock();
        pending.start_full_report();
        pending.corrupt.clone_from(&state.corrupt);
        self.subscriber.changed.notify_one();
    }

    /// Builds the next report. If more replicas remain to be reported, notifies the subscriber again immediately.
    pub fn next_report(&self) -> NodeReport {
        // ORDER: hold the lock while reading the store; see `ReportHub::distribute_changes`.
        let state = self.hub.state.lock();
        let mut pending = self.subscriber.pending.lock();
        let replicas = pending.next_report(REPLICAS_MAX, |after, limit| self.hub.store.report_after(after, limit));
        drop(state);
        let corrupt = std::mem::take(&mut pending.corrupt);
        let delete_acks = std::mem::take(&mut pending.delete_acks);
        let descriptions = std::mem::take(&mut pending.descriptions);
        let live_blocks = std::mem::take(&mut pending.live_blocks);
        pending.volumes_changed = false;
        // ORDER: the SCM acts on a result, so it must first have the changes that the command caused.
        let mut disk_results = Vec::new();
        if pending.all_replicas_sent() {
            disk_results = std::mem::take(&mut pending.disk_results);
        } else {
            self.subscriber.changed.notify_one();
        }
        drop(pending);
        let volumes = VolumeReport::share_space(self.hub.store.usage()).into_iter().map(|volume| {
            let devices = self.hub.disks.devices(&volume.path);
            wire::DiskVolumeReport {
                hardware: devices.hardware,
                backing: devices.backing.into(),
                is_draining: self.hub.disks.is_draining(&volume.path),
                volume: Bytes::copy_from_slice(volume.id.as_bytes()),
                capacity: volume.capacity_bytes,
                used: volume.used_bytes,
                available: volume.available_bytes,
                repack_space: volume.repack_bytes,
                manager_space: volume.manager_bytes,
                overfill: volume.overfill_bytes,
                failed: volume.failed.is_some(),
                media: Media::from(volume.media) as i32,
                path: volume.path.display().to_string(),
                scan_behind: volume.failed.is_none() && volume.scan.is_behind,
                dead_bytes: volume.dead_bytes,
                device: volume.device.map_or(0, |device| device.physical),
                file_system: volume.device.map_or(0, |device| device.file_system),
                failure: volume.failed.unwrap_or_default(),
            }
        });
        NodeReport {
            volumes: volumes.collect(),
            disk_results,
            delete_transactions_done: delete_acks.into_iter().collect(),
            corrupt: corrupt
                .into_iter()
                .map(|(block, description)| wire::CorruptBlock { block: block.get(), what: description })
                .collect(),
            copying: self.hub.replicator.in_progress().into_iter().map(ContainerId::get).collect(),
            packed: self.hub.replicator.packed().into_iter().map(ContainerId::get).collect(),
            descriptions,
            live_blocks,
            ..replicas
        }
    }

    /// Returns a function that reports the result of a disk command on this stream.
    pub fn disk_result_sender(&self) -> impl FnOnce(wire::DiskResult) + Send + use<> {
        let hub = self.hub.clone();
        let subscriber = self.subscriber.clone();
        move |result| {
            hub.distribute_changes();
            subscriber.pending.lock().disk_results.push(result);
            subscriber.changed.notify_one();
        }
    }

    /// Returns whether there is anything to report before the next regular heartbeat.
    pub fn has_pending(&self) -> bool {
        !self.subscriber.pending.lock().is_empty()
    }
}

impl Subscriber {
    /// Queues the description of a replica that the SCM requested.
    pub fn add_description(&self, description: wire::ReplicaDescription) {
        self.pending.lock().descriptions.push(description);
        self.changed.notify_one();
    }

    /// Queues a count of live blocks that the SCM requested.
    pub fn add_live_blocks(&self, counted: wire::LiveBlocks) {
        self.pending.lock().live_blocks.push(counted);
        self.changed.notify_one();
    }

    /// Queues the acknowledgement of a delete transaction that is durable.
    pub fn acknowledge_delete(&self, transaction: u64) {
        self.pending.lock().delete_acks.insert(transaction);
        self.changed.notify_one();
    }
}
