//! Tracks the replication and removal commands sent to datanodes until their results appear in the datanodes' reports.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::limits::CLOCK_SKEW_MS;
use ozone_proto::scm::v1::ReplicaState;

use crate::observe::nodes::Nodes;
use crate::observe::replica_map::ReplicaMap;
use crate::plan::replication::MissingReplica;

/// Timeout after which a replication task that appears in no report counts as failed and may be retried.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// TTL of a removal command. A datanode does not start the removal after this time, measured by its own clock.
pub(super) const REMOVAL_TTL_MS: u64 = 30_000;
/// Time during which a replica with a pending removal does not count. Afterwards the replica is either no longer
/// reported, or it stays.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(REMOVAL_TTL_MS + CLOCK_SKEW_MS);
/// Number of consecutive failures after which the exponential backoff stops growing, at about 10 minutes.
const FAILURES_MAX: u32 = 6;
/// LIMIT: maximum number and total bytes of replication tasks to or from one datanode. A new task starts only if the
/// datanode is below both limits. A datanode with more than two disks gets half of `BYTES_MAX` for each of them.
const TASKS_MAX: u32 = 32;
const BYTES_MAX: u64 = 8 << 30;

/// An operation that a datanode was asked to perform on a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PendingOp {
    /// Create a replica of `bytes` bytes. The source and shard are unknown if a previous leader sent the command.
    Replicate {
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
    tasks: u32,
}

impl Load {
    fn add(&mut self, bytes: u64) {
        *self = Self { bytes: self.bytes + bytes, tasks: self.tasks + 1 };
    }
}

/// The pending replica operations, and the load that they put on datanodes and racks.
#[derive(Default)]
pub(super) struct InFlight {
    /// Pending operations, each with the time at which it was sent, on the boot clock.
    ops: BTreeMap<(ContainerId, DatanodeId), (PendingOp, Duration)>,
    inbound: HashMap<DatanodeId, Load>,
    outbound: HashMap<DatanodeId, Load>,
    /// The number of working disk volumes of each datanode.
    disks: HashMap<DatanodeId, u64>,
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
        let is_replicating = |id, node| nodes.get(node).is_some_and(|node| node.replicating.contains(&id));
        let failed = &mut self.failed;
        failed.retain(|id, _| replicas.get(*id).next().is_some());
        self.ops.retain(|(id, node), (op, sent_at)| {
            let is_done = match op {
                PendingOp::Replicate { partial, shard, .. } => {
                    replica(*id, *node).is_some_and(|(_, replica)| match replica.state() {
                        // A different shard on this datanode does not complete the task, because it will be replaced.
                        ReplicaState::Closed => shard.is_none_or(|it| it == 0 || [0, it].contains(&replica.position())),
                        state => *partial && state == ReplicaState::Unhealthy,
                    })
                }
                PendingOp::Remove => replica(*id, *node).is_none(),
            };
            let timeout = if *op == PendingOp::Remove { REMOVAL_TIMEOUT } else { RETRY_AFTER };
            let is_pending = !is_done && (now.saturating_sub(*sent_at) < timeout || is_replicating(*id, *node));
            match op {
                PendingOp::Replicate { .. } if is_done => drop(failed.remove(id)),
                // Back off, so that a task that always fails does not use up the bandwidth.
                PendingOp::Replicate { .. } if !is_pending => {
                    let (count, until) = failed.entry(*id).or_default();
                    *until = now + RETRY_AFTER * (2_u32.pow((*count).min(FAILURES_MAX)) - 1);
                    *count += 1;
                }
                _ => {}
            }
            is_pending
        });
        // Adopt the tasks that a previous leader started.
        for (node, state) in nodes.iter() {
            for id in &state.replicating {
                let closed = replicas.get(*id).filter(|(_, replica)| replica.state() == ReplicaState::Closed);
                // If there is no closed replica to copy, the datanode is packing small blocks into the container.
                if let Some(bytes) = closed.map(|(_, replica)| replica.used).max() {
                    let op = PendingOp::Replicate { from: None, shard: None, bytes, partial: true };
                    self.ops.entry((*id, node)).or_insert((op, now));
                }
            }
        }
        self.disks = nodes.iter().map(|(node, state)| (node, state.working_disks() as u64)).collect();
        self.racks = nodes.iter().map(|(node, state)| (node, state.failure_domain.rack)).collect();
        (self.inbound, self.outbound, self.uplinks) = Default::default();
        let ops: Vec<_> = self.ops.iter().map(|((_, node), (op, _))| (*node, *op)).collect();
        ops.into_iter().for_each(|(node, op)| self.add_load(node, op));
    }

    fn add_load(&mut self, node: DatanodeId, op: PendingOp) {
        let PendingOp::Replicate { from, bytes, .. } = op else { return };
        self.inbound.entry(node).or_default().add(bytes);
        let Some(from) = from else { return };
        self.outbound.entry(from).or_default().add(bytes);
        for rack in self.crossed_racks(from, node).into_iter().flatten() {
            *self.uplinks.entry(rack).or_default() += 1;
        }
    }

    /// Returns the racks of two datanodes if the racks differ.
    fn crossed_racks(&self, from: DatanodeId, to: DatanodeId) -> Option<[u32; 2]> {
        let racks = [*self.racks.get(&from)?, *self.racks.get(&to)?];
        (racks[0] != racks[1]).then_some(racks)
    }

    /// Returns the number of tasks on the busier of the two rack uplinks that a new task would use, including the new
    /// task. Returns 0 within a rack.
    pub fn uplink_load(&self, from: DatanodeId, to: DatanodeId) -> usize {
        let tasks = |rack: u32| self.uplinks.get(&rack).copied().unwrap_or(0);
        self.crossed_racks(from, to).map_or(0, |[one, other]| 1 + tasks(one).max(tasks(other)))
    }

    /// Records an operation that was sent to a datanode.
    pub fn add(&mut self, id: ContainerId, node: DatanodeId, op: PendingOp, now: Duration) {
        self.ops.insert((id, node), (op, now));
        self.add_load(node, op);
    }

    /// Returns whether a datanode has a pending operation on a container.
    pub fn is_pending(&self, id: ContainerId, node: DatanodeId) -> bool {
        self.ops.contains_key(&(id, node))
    }

    /// Returns the pending operations on a container, each with its datanode.
    fn ops_for(&self, id: ContainerId) -> impl Iterator<Item = (DatanodeId, PendingOp)> {
        let ops = self
            .ops
            .range((id, DatanodeId::from_bytes([0; 16]))..)
            .take_while(move |((container, _), _)| *container == id);
        ops.map(|((_, node), (op, _))| (*node, *op))
    }

    /// Returns the datanodes that are creating a replica of a container.
    pub fn targets(&self, id: ContainerId) -> impl Iterator<Item = DatanodeId> {
        self.ops_for(id).filter(|(_, op)| *op != PendingOp::Remove).map(|(node, _)| node)
    }

    /// Returns the replicas that are being removed, or replaced by another shard.
    pub fn removals(&self) -> BTreeSet<(ContainerId, DatanodeId)> {
        let removes_replica = |op: &PendingOp| match op {
            PendingOp::Replicate { shard, .. } => shard.is_some_and(|shard| shard != 0),
            PendingOp::Remove => true,
        };
        self.ops.iter().filter(|(_, (op, _))| removes_replica(op)).map(|(replica, _)| *replica).collect()
    }

    /// Returns the `missing` replicas that no task is creating yet. Returns none while the container is in backoff.
    pub fn unscheduled(&self, id: ContainerId, missing: &[MissingReplica], now: Duration) -> Vec<MissingReplica> {
        if self.failed.get(&id).is_some_and(|(_, until)| now < *until) {
            return Vec::new();
        }
        let mut unscheduled = missing.to_vec();
        for (_, op) in self.ops_for(id) {
            let PendingOp::Replicate { shard, .. } = op else { continue };
            // A task of a previous leader may be for any shard, so assume the first.
            let shard = shard.or_else(|| unscheduled.first().map(|missing| missing.shard));
            if let Some(index) = unscheduled.iter().position(|missing| Some(missing.shard) == shard) {
                unscheduled.remove(index);
            }
        }
        unscheduled
    }

    /// Returns the number of consecutive replication failures of a container.
    pub fn failures(&self, id: ContainerId) -> Option<u32> {
        self.failed.get(&id).map(|(count, _)| *count)
    }

    /// Returns the total number of replication tasks in flight.
    pub fn task_count(&self) -> usize {
        self.inbound.values().map(|load| load.tasks as usize).sum()
    }

    /// Returns how many more tasks a datanode with `load` can take, assuming that they stay below its byte limit.
    fn free_slots(&self, node: DatanodeId, load: Load) -> usize {
        let bytes_max = BYTES_MAX.max(BYTES_MAX / 2 * self.disks.get(&node).copied().unwrap_or(0));
        if load.bytes >= bytes_max { 0 } else { TASKS_MAX.saturating_sub(load.tasks) as usize }
    }

    /// Returns how many more tasks can replicate to a datanode.
    pub fn inbound_slots(&self, node: DatanodeId) -> usize {
        self.free_slots(node, self.inbound_load(node))
    }

    /// Returns how many more tasks can replicate from a datanode.
    pub fn outbound_slots(&self, node: DatanodeId) -> usize {
        self.free_slots(node, self.outbound_load(node))
    }

    /// Returns the load of the tasks that replicate to a datanode.
    pub fn inbound_load(&self, node: DatanodeId) -> Load {
        self.inbound.get(&node).copied().unwrap_or_default()
    }

    /// Returns the bytes that are being replicated to a datanode.
    pub fn inbound_bytes(&self, node: DatanodeId) -> u64 {
        self.inbound_load(node).bytes
    }

    /// Returns the load of the tasks that replicate from a datanode.
    pub fn outbound_load(&self, node: DatanodeId) -> Load {
        self.outbound.get(&node).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::scm::v1::{ContainerReplicaReport, DiskVolumeReport};

    use super::*;
    use crate::observe::node_health::HealthTimeouts;

    #[test]
    fn drops_the_tasks_of_a_dead_or_disconnected_datanode() {
        let (id, target) = (ContainerId::new(7).unwrap(), DatanodeId::from_bytes([2; 16]));
        let [now, later, intervals] = [0, 3600, 1].map(Duration::from_secs);
        let intervals = HealthTimeouts { stale: intervals, dead: intervals };
        for misses_heartbeats in [false, true] {
            let (mut nodes, mut in_flight) = (Nodes::default(), InFlight::default());
            let stream = nodes.register(target, [1; 16], now);
            nodes.record_heartbeat(target, stream, now).unwrap().replicating = vec![id];
            in_flight.add(
                id,
                target,
                PendingOp::Replicate { from: None, shard: Some(0), bytes: 5, partial: false },
                now,
            );
            in_flight.refresh(&nodes, &ReplicaMap::default(), later);
            assert!(in_flight.is_pending(id, target));
            if misses_heartbeats {
                nodes.take_worsened(later, &intervals);
            } else {
                nodes.stream_ended(target, stream);
            }
            in_flight.refresh(&nodes, &ReplicaMap::default(), later);
            assert!(!in_flight.is_pending(id, target), "the task can go to another datanode");
        }
    }

    #[test]
    fn a_datanode_with_more_working_disks_gets_more_tasks() {
        let (target, now) = (DatanodeId::from_bytes([2; 16]), Duration::ZERO);
        for (working, failed, expected) in [(1, 0, 2), (2, 10, 2), (12, 0, 10), (64, 0, TASKS_MAX as usize)] {
            let (mut nodes, mut in_flight) = (Nodes::default(), InFlight::default());
            let stream = nodes.register(target, [1; 16], now);
            let disks = (0..working + failed).map(|n| DiskVolumeReport { failed: n >= working, ..Default::default() });
            nodes.record_heartbeat(target, stream, now).unwrap().volumes = disks.collect();
            in_flight.refresh(&nodes, &ReplicaMap::default(), now);
            while in_flight.inbound_slots(target) > 0 {
                let id = ContainerId::new(in_flight.task_count() as u64 + 1).unwrap();
                let op = PendingOp::Replicate { from: None, shard: Some(0), bytes: 5 << 30, partial: false };
                in_flight.add(id, target, op, now);
            }
            assert_eq!(in_flight.task_count(), expected, "{working} working disks");
        }
    }

    #[test]
    fn unhealthy_replica_completes_only_a_partial_task() {
        let (id, target) = (ContainerId::new(7).unwrap(), DatanodeId::from_bytes([2; 16]));
        let mut replicas = ReplicaMap::default();
        let state = ReplicaState::Unhealthy as i32;
        let report = ContainerReplicaReport { container: 7, state, used: 5, ..Default::default() };
        replicas.apply_report(target, None, &[(id, &report)]);
        for partial in [false, true] {
            let mut in_flight = InFlight::default();
            in_flight.add(
                id,
                target,
                PendingOp::Replicate { from: None, shard: Some(0), bytes: 5, partial },
                Duration::ZERO,
            );
            in_flight.refresh(&Nodes::default(), &replicas, Duration::ZERO);
            assert_eq!(in_flight.is_pending(id, target), !partial);
            assert_eq!(in_flight.failures(id), None);
        }
    }

    #[test]
    fn shard_that_is_being_replaced_counts_as_removed() {
        let (id, target) = (ContainerId::new(7).unwrap(), DatanodeId::from_bytes([2; 16]));
        let (mut replicas, mut in_flight) = (ReplicaMap::default(), InFlight::default());
        let op = PendingOp::Replicate { from: None, shard: Some(2), bytes: 5, partial: false };
        in_flight.add(id, target, op, Duration::ZERO);
        for (place, is_done) in [(4, false), (2, true)] {
            let state = ReplicaState::Closed as i32;
            let report = ContainerReplicaReport { container: 7, state, used: 5, place, ..Default::default() };
            replicas.apply_report(target, None, &[(id, &report)]);
            in_flight.refresh(&Nodes::default(), &replicas, Duration::ZERO);
            assert_eq!(in_flight.is_pending(id, target), !is_done);
            assert_eq!(in_flight.removals().contains(&(id, target)), !is_done);
        }
    }

    #[test]
    fn operations_stay_in_flight_until_they_are_reported() {
        let node = |n| DatanodeId::from_bytes([n; 16]);
        let (id, source, target) = (ContainerId::new(7).unwrap(), node(1), node(2));
        let (mut nodes, mut replicas) = (Nodes::default(), ReplicaMap::default());
        let report = |replicas: &mut ReplicaMap, node, state: ReplicaState| {
            let report = ContainerReplicaReport { container: 7, state: state as i32, used: 5, ..Default::default() };
            replicas.apply_report(node, None, &[(id, &report)]);
        };
        let at = Duration::from_secs;
        let mut in_flight = InFlight::default();
        report(&mut replicas, source, ReplicaState::Closed);
        let missing = [2, 3].map(|shard| MissingReplica { shard, overwrite_on: None, allow_partial: false });
        let unscheduled = |in_flight: &InFlight| -> Vec<u32> {
            in_flight.unscheduled(id, &missing, at(1000)).iter().map(|missing| missing.shard).collect()
        };
        in_flight.add(
            id,
            target,
            PendingOp::Replicate { from: Some(source), shard: Some(3), bytes: BYTES_MAX, partial: false },
            at(0),
        );
        in_flight.refresh(&nodes, &replicas, at(1));
        assert_eq!((unscheduled(&in_flight), in_flight.task_count()), (vec![2], 1));
        assert_eq!([in_flight.inbound_slots(target), in_flight.outbound_slots(source)], [0, 0]);
        assert_eq!(in_flight.inbound_slots(source), TASKS_MAX as usize);

        // A task stays pending while the datanode reports working on it. If it then yields no replica, it is retried
        // with a backoff.
        let stream = nodes.register(target, [1; 16], at(1));
        nodes.record_heartbeat(target, stream, at(1)).unwrap().replicating = vec![id];
        in_flight.refresh(&nodes, &replicas, at(60));
        assert!(in_flight.is_pending(id, target));
        nodes.record_heartbeat(target, stream, at(1)).unwrap().replicating.clear();
        report(&mut replicas, target, ReplicaState::Unhealthy);
        in_flight.refresh(&nodes, &replicas, at(61));
        assert!(!in_flight.is_pending(id, target));
        for (second, backoff) in [(100, 10), (200, 30), (300, 70)] {
            in_flight.add(
                id,
                target,
                PendingOp::Replicate { from: None, shard: Some(3), bytes: 5, partial: false },
                at(second),
            );
            in_flight.refresh(&nodes, &replicas, at(second + 10));
            let is_paused = |after| in_flight.unscheduled(id, &missing, at(second + 10 + after)).is_empty();
            assert!(is_paused(backoff - 1) && !is_paused(backoff), "{second}");
        }

        // A failing removal does not delay replication. The replica does not count while the removal may still happen.
        let mut other = InFlight::default();
        for second in [100, 200, 300] {
            other.add(id, target, PendingOp::Remove, at(second));
            other.refresh(&nodes, &replicas, at(second + 10));
            assert_eq!(other.unscheduled(id, &missing, at(second + 10)).len(), 2);
            assert_eq!(other.removals(), [(id, target)].into());
            other.refresh(&nodes, &replicas, at(second + 60));
            assert!(other.removals().is_empty());
        }

        in_flight.add(
            id,
            target,
            PendingOp::Replicate { from: Some(source), shard: Some(3), bytes: 5, partial: false },
            at(70),
        );
        report(&mut replicas, target, ReplicaState::Closed);
        in_flight.refresh(&nodes, &replicas, at(70));
        assert_eq!(
            (in_flight.task_count(), in_flight.outbound_load(source)),
            (0, Load::default()),
            "the replica was created"
        );
        in_flight.add(id, target, PendingOp::Remove, at(70));
        in_flight.refresh(&nodes, &replicas, at(70));
        assert!(in_flight.is_pending(id, target) && unscheduled(&in_flight) == [2, 3]);
        report(&mut replicas, target, ReplicaState::Deleted);
        in_flight.refresh(&nodes, &replicas, at(70));
        assert!(!in_flight.is_pending(id, target));

        // A previous leader started this task.
        nodes.record_heartbeat(target, stream, at(1)).unwrap().replicating = vec![id];
        in_flight.refresh(&nodes, &replicas, at(71));
        assert_eq!((unscheduled(&in_flight), in_flight.inbound_load(target)), (vec![3], Load { bytes: 5, tasks: 1 }));

        // Packing into another container does not count as a replication task.
        nodes.record_heartbeat(target, stream, at(1)).unwrap().replicating.push(ContainerId::new(8).unwrap());
        in_flight.refresh(&nodes, &replicas, at(71));
        assert_eq!(in_flight.task_count(), 1);

        // The task fails, and then the container is deleted.
        nodes.record_heartbeat(target, stream, at(1)).unwrap().replicating.clear();
        in_flight.refresh(&nodes, &replicas, at(100));
        assert_eq!(in_flight.failed.len(), 1);
        report(&mut replicas, source, ReplicaState::Deleted);
        in_flight.refresh(&nodes, &replicas, at(101));
        assert!(in_flight.failed.is_empty(), "failures of a deleted container are forgotten");
    }
}
