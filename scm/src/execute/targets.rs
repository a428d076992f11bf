//! Chooses the target datanodes for new replicas in one iteration of the replication manager.

use ozone_common::id::DatanodeId;

use super::in_flight::InFlight;
use super::spreading::Spreading;
use crate::plan::placement::Candidate;
use crate::plan::spread::FailureDomain;

/// Maximum number of eligible datanodes to compare. A sample of 100 out of 1,000 contains one that is nearly as good as
/// the best.
const COMPARED_MAX: usize = 100;

/// All candidate datanodes, and the subset that can accept more replication tasks.
pub(super) struct Targets {
    pub spreading: Spreading,
    available: Vec<usize>,
}

impl Targets {
    pub fn new(nodes: Vec<Candidate>, in_flight: &InFlight, min_free_space: u64) -> Self {
        let is_available = |node: &Candidate| node.healthy && !node.suspect && in_flight.inbound_slots(node.id) > 0;
        let available = (0..nodes.len()).filter(|index| is_available(&nodes[*index])).collect();
        Self { spreading: Spreading::new(nodes, min_free_space), available }
    }

    pub fn nodes(&self) -> &[Candidate] {
        self.spreading.candidates()
    }

    /// Returns how many more replication tasks the datanodes can accept, ignoring the limit on bytes.
    pub fn free_slots(&self, in_flight: &InFlight) -> usize {
        self.available.iter().map(|at| in_flight.inbound_slots(self.nodes()[*at].id)).sum()
    }

    pub fn get(&self, node: DatanodeId) -> Option<&Candidate> {
        self.spreading.get(node)
    }

    /// Returns a datanode's location in the topology.
    pub fn location(&self, node: DatanodeId) -> Option<FailureDomain> {
        self.get(node).map(|node| node.failure_domain)
    }

    /// Returns the available datanode with the lowest `rank` that `is_eligible` accepts. `random_below(n)` must return
    /// a random number below `n`.
    pub fn best<R: Ord>(
        &self,
        random_below: impl Fn(u64) -> u64,
        is_eligible: impl Fn(&Candidate) -> bool,
        rank: impl Fn(&Candidate) -> R,
    ) -> Option<DatanodeId> {
        let first =
            if self.available.len() > COMPARED_MAX { random_below(self.available.len() as u64) as usize } else { 0 };
        let (before, after) = self.available.split_at(first);
        let nodes = after.iter().chain(before).map(|at| &self.nodes()[*at]);
        nodes.filter(|node| is_eligible(node)).take(COMPARED_MAX).min_by_key(|node| rank(node)).map(|node| node.id)
    }

    /// Marks a datanode as unavailable if the task that it was just sent has brought it to its limit.
    pub fn task_started(&mut self, node: DatanodeId, in_flight: &InFlight) {
        if in_flight.inbound_slots(node) == 0 {
            self.available.retain(|at| self.spreading.candidates()[*at].id != node);
        }
    }

    /// Returns whether no datanode can accept another task.
    pub fn is_exhausted(&self) -> bool {
        self.available.is_empty()
    }
}
