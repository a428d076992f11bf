//! The pending tasks of a disk volume's maintenance thread.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::{BlockId, ContainerId};
use parking_lot::{Condvar, Mutex};

use crate::replica_state::Replica;

/// Pending maintenance tasks for the replicas of one disk volume.
#[derive(Default)]
pub(crate) struct Todo {
    /// Replicas whose close was requested.
    pub closing: BTreeSet<ContainerId>,
    /// Closing replicas whose segments have all ended, and that are ready to become CLOSED.
    pub ended: BTreeSet<ContainerId>,
    /// Blocks to verify because a read found them corrupt, each with the reported offset.
    pub suspects: VecDeque<(BlockId, u64)>,
    /// Replicas with dead space that may be reclaimable.
    pub sparse: BTreeSet<ContainerId>,
    /// Replicas to remove.
    pub leaving: BTreeSet<ContainerId>,
    /// Unregistered replicas whose files are deleted after the given time (UTC milliseconds), once the disk has space
    /// for that.
    pub discarded: Vec<(Arc<Replica>, u64)>,
    pub stop: bool,
}

impl Todo {
    fn is_empty(&self) -> bool {
        self.closing.is_empty()
            && self.ended.is_empty()
            && self.suspects.is_empty()
            && self.sparse.is_empty()
            && self.leaving.is_empty()
            && self.discarded.is_empty()
            && !self.stop
    }
}

/// Passes tasks to a disk volume's maintenance thread.
#[derive(Default)]
pub(crate) struct Todos {
    todo: Mutex<Todo>,
    changed: Condvar,
}

impl Todos {
    /// Updates the pending tasks and wakes the maintenance thread.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Todo) -> T) {
        self.change_quietly(change);
        self.changed.notify_one();
    }

    /// Updates the pending tasks without waking the maintenance thread, which handles them at its next tick.
    pub(crate) fn change_quietly<T>(&self, change: impl FnOnce(&mut Todo) -> T) {
        change(&mut self.todo.lock());
    }

    /// Takes all pending tasks, waiting up to `timeout` if there are none. The `stop` flag stays set.
    pub(crate) fn take(&self, patience: Duration) -> Todo {
        let mut todo = self.todo.lock();
        if todo.is_empty() && !patience.is_zero() {
            self.changed.wait_for(&mut todo, patience);
        }
        let stop = todo.stop;
        std::mem::replace(&mut *todo, Todo { stop, ..Todo::default() })
    }
}
