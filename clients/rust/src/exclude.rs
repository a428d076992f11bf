//! Tracks the datanodes that failed a write, so that writers avoid them for a while.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use ozone_common::id::DatanodeId;
use ozone_rpc::data::Target;
use parking_lot::Mutex;
use tokio::time::Instant;

/// LIMIT: maximum number of excluded datanodes. A grant request lists all of them.
const NODES_MAX: usize = 64;

/// The last failure of a datanode.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub node: DatanodeId,
    /// The address at which the datanode can be probed, if known.
    pub target: Option<Target>,
    pub at: Instant,
    /// The connection broke or could not be made, so a new connection shows that the datanode is back.
    pub is_disconnect: bool,
}

/// The set of datanodes that writers avoid. Entries expire, so that a datanode that has recovered is used again.
pub struct Excluded {
    ttl: Duration,
    failures: Mutex<HashMap<DatanodeId, Failure>>,
}

impl Excluded {
    /// Creates an empty set whose entries expire after `ttl`.
    pub fn new(ttl: Duration) -> Self {
        Self { ttl, failures: Mutex::default() }
    }

    fn is_active(&self, failure: &Failure) -> bool {
        failure.at.elapsed() < self.ttl
    }

    /// Excludes a datanode until its entry expires.
    pub fn add(&self, node: DatanodeId) {
        self.insert(Failure { node, target: None, at: Instant::now(), is_disconnect: false });
    }

    /// Excludes a datanode that failed a request, until its entry expires or a probe finds that it has restarted.
    pub(crate) fn add_failed(&self, target: &Target, is_disconnect: bool) {
        self.insert(Failure { node: target.datanode, target: Some(target.clone()), at: Instant::now(), is_disconnect });
    }

    fn insert(&self, new: Failure) {
        let mut failures = self.failures.lock();
        failures.retain(|node, failure| *node != new.node && self.is_active(failure));
        if failures.len() >= NODES_MAX
            && let Some(oldest) = failures.iter().min_by_key(|(_, failure)| failure.at).map(|(node, _)| *node)
        {
            failures.remove(&oldest);
        }
        failures.insert(new.node, new);
    }

    /// Stops excluding a datanode.
    pub(crate) fn remove(&self, node: DatanodeId) {
        self.failures.lock().remove(&node);
    }

    /// Returns whether a datanode is currently excluded.
    pub fn contains(&self, node: DatanodeId) -> bool {
        let failures = self.failures.lock();
        !failures.is_empty() && failures.get(&node).is_some_and(|failure| self.is_active(failure))
    }

    /// Returns the currently excluded datanodes, sorted by id.
    pub fn now(&self) -> Vec<DatanodeId> {
        let mut nodes: Vec<_> = self.failures().iter().map(|failure| failure.node).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Returns the failures of the currently excluded datanodes, most recent first.
    pub(crate) fn failures(&self) -> Vec<Failure> {
        let mut all: Vec<_> =
            self.failures.lock().values().filter(|failure| self.is_active(failure)).cloned().collect();
        all.sort_unstable_by_key(|failure| (Reverse(failure.at), failure.node));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }

    #[test]
    fn entries_expire() {
        let set = Excluded::new(Duration::from_millis(10));
        set.add(node(1));
        std::thread::sleep(Duration::from_millis(11));
        assert!(!set.contains(node(1)) && set.now().is_empty());
    }

    #[test]
    fn entries_are_bounded_ordered_and_removable() {
        let set = Excluded::new(Duration::from_secs(600));
        (0..200).for_each(|n| set.add(node(n)));
        assert!(set.contains(node(199)) && !set.contains(node(0)));
        std::thread::sleep(Duration::from_millis(1));
        set.add(node(190));
        assert_eq!((set.now().len(), set.failures()[0].node), (NODES_MAX, node(190)));
        set.remove(node(190));
        assert!(!set.contains(node(190)));
    }
}
