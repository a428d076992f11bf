//! Changes that have not yet been reported to the SCM. Memory use is bounded by the number of containers and by
//! [`CORRUPT_MAX`].

use std::collections::BTreeSet;

use ozone_common::id::ContainerId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::types::CorruptBlock;

/// LIMIT: maximum number of unreported corrupt blocks. Beyond it, the SCM learns of corruption only from the replica's
/// state.
const CORRUPT_MAX: usize = 1024;

/// The replicas, corrupt blocks and volume changes to include in the next report.
#[derive(Default, Debug)]
pub(crate) struct PendingChanges {
    pub containers: BTreeSet<ContainerId>,
    pub corrupt: Vec<CorruptBlock>,
    pub volumes: bool,
}

/// Collects unreported changes and wakes the task that reports them.
#[derive(Default)]
pub(crate) struct ChangeLog {
    pending: Mutex<PendingChanges>,
    notify: Notify,
}

impl ChangeLog {
    /// Records that a replica changed.
    pub(crate) fn record_replica(&self, container: ContainerId) {
        if self.pending.lock().containers.insert(container) {
            self.notify.notify_one();
        }
    }

    /// Records a corrupt block.
    pub(crate) fn record_corrupt_block(&self, record_corrupt_block: CorruptBlock) {
        let mut pending = self.pending.lock();
        if pending.corrupt.len() < CORRUPT_MAX && !pending.corrupt.contains(&record_corrupt_block) {
            pending.corrupt.push(record_corrupt_block);
        }
        drop(pending);
        self.notify.notify_one();
    }

    /// Records that a disk volume was added or taken out of use, and the replicas that were lost with it.
    pub(crate) fn record_volume_change(&self, replicas: impl Iterator<Item = ContainerId>) {
        let mut pending = self.pending.lock();
        pending.volumes = true;
        pending.containers.extend(replicas);
        drop(pending);
        self.notify.notify_one();
    }

    /// Returns and clears all pending changes.
    pub(crate) fn take(&self) -> PendingChanges {
        std::mem::take(&mut self.pending.lock())
    }

    /// Waits until there may be new changes. This method is cancel-safe.
    pub(crate) async fn changed(&self) {
        self.notify.notified().await;
    }
}
