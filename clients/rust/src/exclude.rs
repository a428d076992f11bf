//! Datanodes that failed a writer: avoided for a while, then tried again.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use ozone_common::id::DatanodeId;
use ozone_rpc::data::Target;
use parking_lot::Mutex;
use tokio::time::Instant;

/// LIMIT: datanodes remembered, and named to the key-space manager in one request.
const NODES_MAX: usize = 64;

/// The last failure of a datanode.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub node: DatanodeId,
    /// Where the datanode can be probed, if that is known.
    pub target: Option<Target>,
    pub at: Instant,
    /// The connection broke or could not be made, so a new connection shows that the datanode is back.
    pub is_disconnect: bool,
}

/// The set. Entries age out, so that a datanode that came back is used again.
pub struct Excluded {
    keep: Duration,
    failures: Mutex<HashMap<DatanodeId, Failure>>,
}

impl Excluded {
    /// An empty set whose entries last for `keep`.
    pub fn new(keep: Duration) -> Self {
        Self { keep, failures: Mutex::default() }
    }

    fn lasts(&self, failure: &Failure) -> bool {
        failure.at.elapsed() < self.keep
    }

    /// Avoids a datanode from now on.
    pub fn add(&self, node: DatanodeId) {
        self.insert(Failure { node, target: None, at: Instant::now(), is_disconnect: false });
    }

    /// Avoids a datanode that failed a request, until it ages out or a probe finds it restarted.
    pub(crate) fn add_failed(&self, target: &Target, is_disconnect: bool) {
        self.insert(Failure { node: target.datanode, target: Some(target.clone()), at: Instant::now(), is_disconnect });
    }

    fn insert(&self, new: Failure) {
        let mut failures = self.failures.lock();
        failures.retain(|node, failure| *node != new.node && self.lasts(failure));
        if failures.len() >= NODES_MAX
            && let Some(oldest) = failures.iter().min_by_key(|(_, failure)| failure.at).map(|(node, _)| *node)
        {
            failures.remove(&oldest);
        }
        failures.insert(new.node, new);
    }

    /// Stops avoiding a datanode.
    pub(crate) fn remove(&self, node: DatanodeId) {
        self.failures.lock().remove(&node);
    }

    /// Whether it is avoided now.
    pub fn contains(&self, node: DatanodeId) -> bool {
        let failures = self.failures.lock();
        !failures.is_empty() && failures.get(&node).is_some_and(|failure| self.lasts(failure))
    }

    /// All that are avoided now, in order of their ids.
    pub fn now(&self) -> Vec<DatanodeId> {
        let mut nodes: Vec<_> = self.failures().iter().map(|failure| failure.node).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Returns the datanodes that are avoided now, the most recent failure first.
    pub(crate) fn failures(&self) -> Vec<Failure> {
        let mut all: Vec<_> = self.failures.lock().values().filter(|failure| self.lasts(failure)).cloned().collect();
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
    fn entries_age_out() {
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
