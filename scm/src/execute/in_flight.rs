//! Tracks the replication and removal commands sent to datanodes until their results appear in the datanodes' reports.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::limits::CLOCK_SKEW_MS;
use ozone_proto::scm::v1::ReplicaState;

use crate::observe::nodes::Nodes;
use crate::observe::replica_map::ReplicaMap;
use crate::plan::replication::Missing;

/// Timeout after which a replication task that appears in no report counts as failed and may be retried.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// TTL of a removal command. A datanode does not start the removal after this time, measured by its own clock.
pub(super) const REMOVAL_LIFE_MS: u64 = 30_000;
/// Time during which a replica with a pending removal does not count. Afterwards the replica is either no longer
/// reported, or it stays.
const REMOVED_WITHIN: Duration = Duration::from_millis(REMOVAL_LIFE_MS + CLOCK_SKEW_MS);
/// Number of consecutive failures after which the exponential backoff stops growing, at about 10 minutes.
const FAILURES_MAX: u32 = 6;
/// LIMIT: maximum number and total bytes of replication tasks to or from one datanode. A new task starts only if the
/// datanode is below both limits.
const COPIES_MAX: u32 = 32;
const BYTES_MAX: u64 = 8 << 30;

/// An operation that a datanode was asked to perform on a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ask {
    /// Create a replica of `bytes` bytes. The source and shard are unknown if a previous leader sent the command.
    Copy {
        from: Option<DatanodeId>,
        shard: Option<u32>,
        bytes: u64,
        /// Whether a replica that lacks the lost blocks is acceptable.
        partial: bool,
    },
    /// Remove the replica.
    Remove,
}

/// The replication tasks for which a datanode is the target, or for which it is the source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct Load {
    bytes: u64,
    copies: u32,
}

impl Load {
    pub fn is_full(self) -> bool {
        self.copies >= COPIES_MAX || self.bytes >= BYTES_MAX
    }

    /// Returns how many more tasks can start, assuming that they stay below the byte limit.
    pub fn room(self) -> usize {
        if self.is_full() { 0 } else { (COPIES_MAX - self.copies) as usize }
    }

    fn add(&mut self, bytes: u64) {
        *self = Self { bytes: self.bytes + bytes, copies: self.copies + 1 };
    }
}

/// The pending replica operations, and the load that they put on datanodes and racks.
#[derive(Default)]
pub(super) struct InFlight {
    /// Pending operations, each with the time at which it was sent, on the boot clock.
    asks: BTreeMap<(ContainerId, DatanodeId), (Ask, Duration)>,
    to: HashMap<DatanodeId, Load>,
    from: HashMap<DatanodeId, Load>,
    /// The rack of each datanode.
    racks: HashMap<DatanodeId, u32>,
    /// Number of replication tasks that enter or leave each rack.
    uplinks: HashMap<u32, usize>,
    /// Containers whose replication failed, each with the number of consecutive failures and the end of its backoff.
    failed: BTreeMap<ContainerId, (u32, Duration)>,
}

impl InFlight {
    /// Updates the pending operations and the loads from the latest reports.
    pub fn refresh(&mut self, nodes: &Nodes, replicas: &ReplicaMap, now: Duration) {
        let replica = |id: ContainerId, node| replicas.get(id).find(|(holder, _)| *holder == node);
        let copies = |id, node| nodes.get(node).is_some_and(|node| node.copying.contains(&id));
        let failed = &mut self.failed;
        failed.retain(|id, _| replicas.get(*id).next().is_some());
        self.asks.retain(|(id, node), (ask, at)| {
            let is_done = match ask {
                Ask::Copy { partial, shard, .. } => {
                    replica(*id, *node).is_some_and(|(_, replica)| match replica.state() {
                        // A different shard on this datanode does not complete the task, because it will be replaced.
                        ReplicaState::Closed => shard.is_none_or(|it| it == 0 || [0, it].contains(&replica.place())),
                        state => *partial && state == ReplicaState::Unhealthy,
                    })
                }
                Ask::Remove => replica(*id, *node).is_none(),
            };
            let patience = if *ask == Ask::Remove { REMOVED_WITHIN } else { ASK_AGAIN_AFTER };
            let goes_on = !is_done && (now.saturating_sub(*at) < patience || copies(*id, *node));
            match ask {
                Ask::Copy { .. } if is_done => drop(failed.remove(id)),
                // Back off, so that a task that always fails does not use up the bandwidth.
                Ask::Copy { .. } if !goes_on => {
                    let (count, until) = failed.entry(*id).or_default();
                    *until = now + ASK_AGAIN_AFTER * (2_u32.pow((*count).min(FAILURES_MAX)) - 1);
                    *count += 1;
                }
                _ => {}
            }
            goes_on
        });
        // Adopt the tasks that a previous leader started.
        for (node, known) in nodes.iter() {
            for id in &known.copying {
                let closed = replicas.get(*id).filter(|(_, replica)| replica.state() == ReplicaState::Closed);
                // If there is no closed replica to copy, the datanode is packing small blocks into the container.
                if let Some(bytes) = closed.map(|(_, replica)| replica.used).max() {
                    let ask = Ask::Copy { from: None, shard: None, bytes, partial: true };
                    self.asks.entry((*id, node)).or_insert((ask, now));
                }
            }
        }
        self.racks = nodes.iter().map(|(node, known)| (node, known.place.rack)).collect();
        (self.to, self.from, self.uplinks) = Default::default();
        let asks: Vec<_> = self.asks.iter().map(|((_, node), (ask, _))| (*node, *ask)).collect();
        asks.into_iter().for_each(|(node, ask)| self.count(node, ask));
    }

    fn count(&mut self, node: DatanodeId, ask: Ask) {
        let Ask::Copy { from, bytes, .. } = ask else { return };
        self.to.entry(node).or_default().add(bytes);
        let Some(from) = from else { return };
        self.from.entry(from).or_default().add(bytes);
        for rack in self.between(from, node).into_iter().flatten() {
            *self.uplinks.entry(rack).or_default() += 1;
        }
    }

    /// Returns the racks of two datanodes if the racks differ.
    fn between(&self, from: DatanodeId, to: DatanodeId) -> Option<[u32; 2]> {
        let racks = [*self.racks.get(&from)?, *self.racks.get(&to)?];
        (racks[0] != racks[1]).then_some(racks)
    }

    /// Returns the number of tasks on the busier of the two rack uplinks that a new task would use, including the new
    /// task. Returns 0 within a rack.
    pub fn uplink(&self, from: DatanodeId, to: DatanodeId) -> usize {
        let copies = |rack: u32| self.uplinks.get(&rack).copied().unwrap_or(0);
        self.between(from, to).map_or(0, |[one, other]| 1 + copies(one).max(copies(other)))
    }

    /// Records an operation that was sent to a datanode.
    pub fn add(&mut self, id: ContainerId, node: DatanodeId, ask: Ask, now: Duration) {
        self.asks.insert((id, node), (ask, now));
        self.count(node, ask);
    }

    /// Returns whether a datanode has a pending operation on a container.
    pub fn has(&self, id: ContainerId, node: DatanodeId) -> bool {
        self.asks.contains_key(&(id, node))
    }

    /// Returns the pending operations on a container, each with its datanode.
    fn of(&self, id: ContainerId) -> impl Iterator<Item = (DatanodeId, Ask)> {
        let asks = self.asks.range((id, DatanodeId::from_bytes([0; 16]))..).take_while(move |((of, _), _)| *of == id);
        asks.map(|((_, node), (ask, _))| (*node, *ask))
    }

    /// Returns the datanodes that are creating a replica of a container.
    pub fn makers(&self, id: ContainerId) -> impl Iterator<Item = DatanodeId> {
        self.of(id).filter(|(_, ask)| *ask != Ask::Remove).map(|(node, _)| node)
    }

    /// Returns the replicas that are being removed, or replaced by another shard.
    pub fn removals(&self) -> BTreeSet<(ContainerId, DatanodeId)> {
        let goes = |ask: &Ask| match ask {
            Ask::Copy { shard, .. } => shard.is_some_and(|shard| shard != 0),
            Ask::Remove => true,
        };
        self.asks.iter().filter(|(_, (ask, _))| goes(ask)).map(|(replica, _)| *replica).collect()
    }

    /// Returns the `missing` replicas that no task is creating yet. Returns none while the container is in backoff.
    pub fn not_begun(&self, id: ContainerId, missing: &[Missing], now: Duration) -> Vec<Missing> {
        if self.failed.get(&id).is_some_and(|(_, until)| now < *until) {
            return Vec::new();
        }
        let mut left = missing.to_vec();
        for (_, ask) in self.of(id) {
            let Ask::Copy { shard, .. } = ask else { continue };
            // A task of a previous leader may be for any shard, so assume the first.
            let shard = shard.or_else(|| left.first().map(|missing| missing.shard));
            if let Some(at) = left.iter().position(|missing| Some(missing.shard) == shard) {
                left.remove(at);
            }
        }
        left
    }

    /// Returns the number of consecutive replication failures of a container.
    pub fn failures(&self, id: ContainerId) -> Option<u32> {
        self.failed.get(&id).map(|(count, _)| *count)
    }

    /// Returns the total number of replication tasks in flight.
    pub fn copies(&self) -> usize {
        self.to.values().map(|load| load.copies as usize).sum()
    }

    /// Returns the load of the tasks that replicate to a datanode.
    pub fn to(&self, node: DatanodeId) -> Load {
        self.to.get(&node).copied().unwrap_or_default()
    }

    /// Returns the bytes that are being replicated to a datanode.
    pub fn bytes_to(&self, node: DatanodeId) -> u64 {
        self.to(node).bytes
    }

    /// Returns the load of the tasks that replicate from a datanode.
    pub fn from(&self, node: DatanodeId) -> Load {
        self.from.get(&node).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::scm::v1::ContainerReplicaReport;

    use super::*;
    use crate::observe::node_health::Intervals;

    #[test]
    fn who_is_gone_copies_nothing_any_more() {
        let (id, target) = (ContainerId::new(7).unwrap(), DatanodeId::from_bytes([2; 16]));
        let [now, later, intervals] = [0, 3600, 1].map(Duration::from_secs);
        let intervals = Intervals { stale: intervals, dead: intervals };
        for stands_still in [false, true] {
            let (mut nodes, mut in_flight) = (Nodes::default(), InFlight::default());
            let stream = nodes.register(target, [1; 16], now);
            nodes.beat(target, stream, now).unwrap().copying = vec![id];
            in_flight.add(id, target, Ask::Copy { from: None, shard: Some(0), bytes: 5, partial: false }, now);
            in_flight.refresh(&nodes, &ReplicaMap::default(), later);
            assert!(in_flight.has(id, target));
            if stands_still {
                nodes.take_worsened(later, &intervals);
            } else {
                nodes.stream_ended(target, stream);
            }
            in_flight.refresh(&nodes, &ReplicaMap::default(), later);
            assert!(!in_flight.has(id, target), "the task can go to another datanode");
        }
    }

    #[test]
    fn a_copy_without_what_is_lost_is_there_where_it_will_do() {
        let (id, target) = (ContainerId::new(7).unwrap(), DatanodeId::from_bytes([2; 16]));
        let mut replicas = ReplicaMap::default();
        let state = ReplicaState::Unhealthy as i32;
        let report = ContainerReplicaReport { container: 7, state, used: 5, ..Default::default() };
        replicas.report(target, None, &[(id, &report)]);
        for partial in [false, true] {
            let mut in_flight = InFlight::default();
            in_flight.add(id, target, Ask::Copy { from: None, shard: Some(0), bytes: 5, partial }, Duration::ZERO);
            in_flight.refresh(&Nodes::default(), &replicas, Duration::ZERO);
            assert_eq!(in_flight.has(id, target), !partial);
            assert_eq!(in_flight.failures(id), None);
        }
    }

    #[test]
    fn another_shard_on_the_node_makes_way_and_counts_for_nothing_meanwhile() {
        let (id, target) = (ContainerId::new(7).unwrap(), DatanodeId::from_bytes([2; 16]));
        let (mut replicas, mut in_flight) = (ReplicaMap::default(), InFlight::default());
        let ask = Ask::Copy { from: None, shard: Some(2), bytes: 5, partial: false };
        in_flight.add(id, target, ask, Duration::ZERO);
        for (place, is_there) in [(4, false), (2, true)] {
            let state = ReplicaState::Closed as i32;
            let report = ContainerReplicaReport { container: 7, state, used: 5, place, ..Default::default() };
            replicas.report(target, None, &[(id, &report)]);
            in_flight.refresh(&Nodes::default(), &replicas, Duration::ZERO);
            assert_eq!(in_flight.has(id, target), !is_there);
            assert_eq!(in_flight.removals().contains(&(id, target)), !is_there);
        }
    }

    #[test]
    fn copies_are_on_their_way_until_they_are_reported() {
        let node = |n| DatanodeId::from_bytes([n; 16]);
        let (id, source, target) = (ContainerId::new(7).unwrap(), node(1), node(2));
        let (mut nodes, mut replicas) = (Nodes::default(), ReplicaMap::default());
        let report = |replicas: &mut ReplicaMap, node, state: ReplicaState| {
            let report = ContainerReplicaReport { container: 7, state: state as i32, used: 5, ..Default::default() };
            replicas.report(node, None, &[(id, &report)]);
        };
        let at = Duration::from_secs;
        let mut in_flight = InFlight::default();
        report(&mut replicas, source, ReplicaState::Closed);
        let missing = [2, 3].map(|shard| Missing { shard, renew: None, partial: false });
        let left = |in_flight: &InFlight| -> Vec<u32> {
            in_flight.not_begun(id, &missing, at(1000)).iter().map(|missing| missing.shard).collect()
        };
        in_flight.add(
            id,
            target,
            Ask::Copy { from: Some(source), shard: Some(3), bytes: BYTES_MAX, partial: false },
            at(0),
        );
        in_flight.refresh(&nodes, &replicas, at(1));
        assert_eq!((left(&in_flight), in_flight.copies()), (vec![2], 1));
        assert!(in_flight.to(target).is_full() && in_flight.from(source).is_full() && !in_flight.to(source).is_full());

        // A task stays pending while the datanode reports working on it. If it then yields no replica, it is retried
        // with a backoff.
        let stream = nodes.register(target, [1; 16], at(1));
        nodes.beat(target, stream, at(1)).unwrap().copying = vec![id];
        in_flight.refresh(&nodes, &replicas, at(60));
        assert!(in_flight.has(id, target));
        nodes.beat(target, stream, at(1)).unwrap().copying.clear();
        report(&mut replicas, target, ReplicaState::Unhealthy);
        in_flight.refresh(&nodes, &replicas, at(61));
        assert!(!in_flight.has(id, target));
        for (second, pause) in [(100, 10), (200, 30), (300, 70)] {
            in_flight.add(id, target, Ask::Copy { from: None, shard: Some(3), bytes: 5, partial: false }, at(second));
            in_flight.refresh(&nodes, &replicas, at(second + 10));
            let is_paused = |after| in_flight.not_begun(id, &missing, at(second + 10 + after)).is_empty();
            assert!(is_paused(pause - 1) && !is_paused(pause), "{second}");
        }

        // A failing removal does not delay replication. The replica does not count while the removal may still happen.
        let mut other = InFlight::default();
        for second in [100, 200, 300] {
            other.add(id, target, Ask::Remove, at(second));
            other.refresh(&nodes, &replicas, at(second + 10));
            assert_eq!(other.not_begun(id, &missing, at(second + 10)).len(), 2);
            assert_eq!(other.removals(), [(id, target)].into());
            other.refresh(&nodes, &replicas, at(second + 60));
            assert!(other.removals().is_empty());
        }

        in_flight.add(id, target, Ask::Copy { from: Some(source), shard: Some(3), bytes: 5, partial: false }, at(70));
        report(&mut replicas, target, ReplicaState::Closed);
        in_flight.refresh(&nodes, &replicas, at(70));
        assert_eq!((in_flight.copies(), in_flight.from(source)), (0, Load::default()), "the replica was created");
        in_flight.add(id, target, Ask::Remove, at(70));
        in_flight.refresh(&nodes, &replicas, at(70));
        assert!(in_flight.has(id, target) && left(&in_flight) == [2, 3]);
        report(&mut replicas, target, ReplicaState::Deleted);
        in_flight.refresh(&nodes, &replicas, at(70));
        assert!(!in_flight.has(id, target));

        // A previous leader started this task.
        nodes.beat(target, stream, at(1)).unwrap().copying = vec![id];
        in_flight.refresh(&nodes, &replicas, at(71));
        assert_eq!((left(&in_flight), in_flight.to(target)), (vec![3], Load { bytes: 5, copies: 1 }));

        // Packing into another container does not count as a replication task.
        nodes.beat(target, stream, at(1)).unwrap().copying.push(ContainerId::new(8).unwrap());
        in_flight.refresh(&nodes, &replicas, at(71));
        assert_eq!(in_flight.copies(), 1);

        // The task fails, and then the container is deleted.
        nodes.beat(target, stream, at(1)).unwrap().copying.clear();
        in_flight.refresh(&nodes, &replicas, at(100));
        assert_eq!(in_flight.failed.len(), 1);
        report(&mut replicas, source, ReplicaState::Deleted);
        in_flight.refresh(&nodes, &replicas, at(101));
        assert!(in_flight.failed.is_empty(), "failures of a deleted container are forgotten");
    }
}
