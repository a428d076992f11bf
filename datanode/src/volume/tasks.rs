//! The pending tasks of a disk volume's maintenance thread.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::{BlockId, ContainerId};
use parking_lot::{Condvar, Mutex};

use crate::replica_state::Replica;

/// Pending maintenance tasks for the replicas of one disk volume.
#[derive(Default)]
pub(crate) struct PendingTasks {
    /// Replicas whose close was requested.
    pub closing: BTreeSet<ContainerId>,
    /// Closing replicas whose segments have all ended, and that are ready to become CLOSED.
    pub ended: BTreeSet<ContainerId>,
    /// Blocks to verify because a read found them corrupt, each with the reported offset.
    pub suspects: VecDeque<(BlockId, u64)>,
    /// Replicas with dead space that may be reclaimable.
    pub reclaimable: BTreeSet<ContainerId>,
    /// Replicas that moved here while their scheduled compaction was due.
    pub overdue: BTreeSet<ContainerId>,
    /// Replicas to remove.
    pub removing: BTreeSet<ContainerId>,
    /// Unregistered replicas whose files are deleted after the given time (UTC milliseconds), once the disk has space
    /// for that.
    pub discarded: Vec<(Arc<Replica>, u64)>,
    pub stop: bool,
}

impl PendingTasks {
    fn is_empty(&self) -> bool {
        self.closing.is_empty()
            && self.ended.is_empty()
            && self.suspects.is_empty()
            && self.reclaimable.is_empty()
            && self.removing.is_empty()
            && self.discarded.is_empty()
            && !self.stop
    }
}

/// Passes tasks to a disk volume's maintenance thread.
#[derive(Default)]
pub(crate) struct TaskQueue {
    pending: Mutex<PendingTasks>,
    changed: Condvar,
}

impl TaskQueue {
    /// Updates the pending tasks and wakes the maintenance thread.
    pub(crate) fn update<T>(&self, update: impl FnOnce(&mut PendingTasks) -> T) {
        self.update_without_waking(update);
        self.changed.notify_one();
    }

    /// Updates the pending tasks without waking the maintenance thread, which handles them at its next tick.
    pub(crate) fn update_without_waking<T>(&self, update: impl FnOnce(&mut PendingTasks) -> T) {
        update(&mut self.pending.lock());
    }

    /// Takes all pending tasks, waiting up to `timeout` if there are none. The `stop` flag stays set.
    pub(crate) fn take(&self, timeout: Duration) -> PendingTasks {
        let mut pending = self.pending.lock();
        if pending.is_empty() && !timeout.is_zero() {
            self.changed.wait_for(&mut pending, timeout);
        }
        let stop = pending.stop;
        std::mem::replace(&mut *pending, PendingTasks { stop, ..PendingTasks::default() })
    }
}
