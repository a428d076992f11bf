//! What the background has to do on a disk volume.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::{BlockId, ContainerId};
use parking_lot::{Condvar, Mutex};

use crate::replica_state::Replica;

/// What is to be done, of replicas on one disk volume.
#[derive(Default)]
pub(crate) struct Todo {
    /// Told to close.
    pub closing: BTreeSet<ContainerId>,
    /// With all segments ended, to be made CLOSED.
    pub ended: BTreeSet<ContainerId>,
    /// Blocks that a reader found wrong.
    pub suspects: VecDeque<(BlockId, u64)>,
    /// Something of them was deleted.
    pub sparse: BTreeSet<ContainerId>,
    /// To be removed.
    pub leaving: BTreeSet<ContainerId>,
    /// No longer found by anybody; to be taken away from then on, UTC milliseconds, once there is room for that.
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

/// See the module.
#[derive(Default)]
pub(crate) struct Todos {
    todo: Mutex<Todo>,
    changed: Condvar,
}

impl Todos {
    /// Changes what is to be done, and wakes who does it.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Todo) -> T) {
        self.change_quietly(change);
        self.changed.notify_one();
    }

    /// Changes what is to be done; that can wait for the next look.
    pub(crate) fn change_quietly<T>(&self, change: impl FnOnce(&mut Todo) -> T) {
        change(&mut self.todo.lock());
    }

    /// Takes what is to be done, waiting `patience` for it at most. `stop` is left in place.
    pub(crate) fn take(&self, patience: Duration) -> Todo {
        let mut todo = self.todo.lock();
        if todo.is_empty() && !patience.is_zero() {
            self.changed.wait_for(&mut todo, patience);
        }
        let stop = todo.stop;
        std::mem::replace(&mut *todo, Todo { stop, ..Todo::default() })
    }
}
