//! What datanodes were asked to copy and to remove, until it shows in their reports.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::limits::CLOCK_SKEW_MS;
use ozone_proto::scm::v1::ReplicaState;

use crate::observe::nodes::Nodes;
use crate::observe::replica_map::ReplicaMap;
use crate::plan::replication::Missing;

/// What was asked and shows nowhere is asked again after so long.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// A datanode begins no removal later than this after it was asked for, by its own clock.
pub(super) const REMOVAL_LIFE_MS: u64 = 30_000;
/// A replica that is to go counts for nothing for so long. Then either it is no longer reported, or it stays.
const REMOVED_WITHIN: Duration = Duration::from_millis(REMOVAL_LIFE_MS + CLOCK_SKEW_MS);
/// After so many failures in a row the pauses, each twice as long as the one before, grow no more: 10 minutes.
const FAILURES_MAX: u32 = 6;
/// LIMIT: copies on their way to or from one node, and their bytes: one more begins below both.
const COPIES_MAX: u32 = 32;
const BYTES_MAX: u64 = 8 << 30;

/// What a datanode was asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ask {
    /// A replica of so many bytes. Where a former leader asked, neither source nor shard is known.
    Copy {
        from: Option<DatanodeId>,
        shard: Option<u32>,
        bytes: u64,
        /// One that lacks what is lost will do.
        partial: bool,
    },
    /// To remove its replica.
    Remove,
}

/// Copies that a node makes, or gives.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct Load {
    bytes: u64,
    copies: u32,
}

impl Load {
    pub fn is_full(self) -> bool {
        self.copies >= COPIES_MAX || self.bytes >= BYTES_MAX
    }

    /// How many more copies can begin, unless they are too large.
    pub fn room(self) -> usize {
        if self.is_full() { 0 } else { (COPIES_MAX - self.copies) as usize }
    }

    fn add(&mut self, bytes: u64) {
        *self = Self { bytes: self.bytes + bytes, copies: self.copies + 1 };
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct InFlight {
    /// With the boot time at which it was asked.
    asks: BTreeMap<(ContainerId, DatanodeId), (Ask, Duration)>,
    to: HashMap<DatanodeId, Load>,
    from: HashMap<DatanodeId, Load>,
    /// By datanode.
    racks: HashMap<DatanodeId, u32>,
    /// Copies between a rack and the others.
    uplinks: HashMap<u32, usize>,
    /// Containers of which copies were asked for in vain: how often in a row, and until when no other is.
    failed: BTreeMap<ContainerId, (u32, Duration)>,
}

impl InFlight {
    /// Takes in what is reported by now.
    pub fn refresh(&mut self, nodes: &Nodes, replicas: &ReplicaMap, now: Duration) {
        let replica = |id: ContainerId, node| replicas.get(id).find(|(holder, _)| *holder == node);
        let copies = |id, node| nodes.get(node).is_some_and(|node| node.copying.contains(&id));
        let failed = &mut self.failed;
        failed.retain(|id, _| replicas.get(*id).next().is_some());
        self.asks.retain(|(id, node), (ask, at)| {
            let is_done = match ask {
                Ask::Copy { partial, shard, .. } => {
                    replica(*id, *node).is_some_and(|(_, replica)| match replica.state() {
                        // Another shard that was there makes way.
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
                // A copy that fails each time must not take all the bandwidth.
                Ask::Copy { .. } if !goes_on => {
                    let (count, until) = failed.entry(*id).or_default();
                    *until = now + ASK_AGAIN_AFTER * (2_u32.pow((*count).min(FAILURES_MAX)) - 1);
                    *count += 1;
                }
                _ => {}
            }
            goes_on
        });
        // A former leader asked for these.
        for (node, known) in nodes.iter() {
            for id in &known.copying {
                let closed = replicas.get(*id).filter(|(_, replica)| replica.state() == ReplicaState::Closed);
                // Where there is nothing to copy, the node fills the container with small blocks.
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

    /// The racks of two datanodes, where these are two.
    fn between(&self, from: DatanodeId, to: DatanodeId) -> Option<[u32; 2]> {
        let racks = [*self.racks.get(&from)?, *self.racks.get(&to)?];
        (racks[0] != racks[1]).then_some(racks)
    }

    /// How many copies would be on their way through the busier of the uplinks that one would take, with it; 0 within a rack.
    pub fn uplink(&self, from: DatanodeId, to: DatanodeId) -> usize {
        let copies = |rack: u32| self.uplinks.get(&rack).copied().unwrap_or(0);
        self.between(from, to).map_or(0, |[one, other]| 1 + copies(one).max(copies(other)))
    }

    /// A datanode was asked.
    pub fn add(&mut self, id: ContainerId, node: DatanodeId, ask: Ask, now: Duration) {
        self.asks.insert((id, node), (ask, now));
        self.count(node, ask);
    }

    /// Whether a datanode has something to do with a container.
    pub fn has(&self, id: ContainerId, node: DatanodeId) -> bool {
        self.asks.contains_key(&(id, node))
    }

    /// Who has something to do with a container, and what.
    fn of(&self, id: ContainerId) -> impl Iterator<Item = (DatanodeId, Ask)> {
        let asks = self.asks.range((id, DatanodeId::from_bytes([0; 16]))..).take_while(move |((of, _), _)| *of == id);
        asks.map(|((_, node), (ask, _))| (*node, *ask))
    }

    /// Who makes a replica of a container.
    pub fn makers(&self, id: ContainerId) -> impl Iterator<Item = DatanodeId> {
        self.of(id).filter(|(_, ask)| *ask != Ask::Remove).map(|(node, _)| node)
    }

    /// Replicas that are being removed, or make way for another shard.
    pub fn removals(&self) -> BTreeSet<(ContainerId, DatanodeId)> {
        let goes = |ask: &Ask| match ask {
            Ask::Copy { shard, .. } => shard.is_some_and(|shard| shard != 0),
            Ask::Remove => true,
        };
        self.asks.iter().filter(|(_, (ask, _))| goes(ask)).map(|(replica, _)| *replica).collect()
    }

    /// Those of the missing replicas of a container that are not on their way.
    pub fn not_begun(&self, id: ContainerId, missing: &[Missing], now: Duration) -> Vec<Missing> {
        if self.failed.get(&id).is_some_and(|(_, until)| now < *until) {
            return Vec::new();
        }
        let mut left = missing.to_vec();
        for (_, ask) in self.of(id) {
            let Ask::Copy { shard, .. } = ask else { continue };
            // It may be any.
            let shard = shard.or_else(|| left.first().map(|missing| missing.shard));
            if let Some(at) = left.iter().position(|missing| Some(missing.shard) == shard) {
                left.remove(at);
            }
        }
        left
    }

    /// How often in a row copies of a container failed.
    pub fn failures(&self, id: ContainerId) -> Option<u32> {
        self.failed.get(&id).map(|(count, _)| *count)
    }

    /// All copies that are on their way.
    pub fn copies(&self) -> usize {
        self.to.values().map(|load| load.copies as usize).sum()
    }

    /// What a node has to copy.
    pub fn to(&self, node: DatanodeId) -> Load {
        self.to.get(&node).copied().unwrap_or_default()
    }

    /// Bytes on their way to a node.
    pub fn bytes_to(&self, node: DatanodeId) -> u64 {
        self.to(node).bytes
    }

    /// What others copy from a node.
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
            assert!(!in_flight.has(id, target), "another node is asked");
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

        // It is asked for again where nothing comes of it, and not while the node is at it.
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

        // What cannot be removed holds no copy up, and stands in for none while it may still go.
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
        assert_eq!((in_flight.copies(), in_flight.from(source)), (0, Load::default()), "it is there");
        in_flight.add(id, target, Ask::Remove, at(70));
        in_flight.refresh(&nodes, &replicas, at(70));
        assert!(in_flight.has(id, target) && left(&in_flight) == [2, 3]);
        report(&mut replicas, target, ReplicaState::Deleted);
        in_flight.refresh(&nodes, &replicas, at(70));
        assert!(!in_flight.has(id, target));

        // A former leader asked for it.
        nodes.beat(target, stream, at(1)).unwrap().copying = vec![id];
        in_flight.refresh(&nodes, &replicas, at(71));
        assert_eq!((left(&in_flight), in_flight.to(target)), (vec![3], Load { bytes: 5, copies: 1 }));

        // Another is being filled.
        nodes.beat(target, stream, at(1)).unwrap().copying.push(ContainerId::new(8).unwrap());
        in_flight.refresh(&nodes, &replicas, at(71));
        assert_eq!(in_flight.copies(), 1);

        // It comes to nothing, and then the container is gone.
        nodes.beat(target, stream, at(1)).unwrap().copying.clear();
        in_flight.refresh(&nodes, &replicas, at(100));
        assert_eq!(in_flight.failed.len(), 1);
        report(&mut replicas, source, ReplicaState::Deleted);
        in_flight.refresh(&nodes, &replicas, at(101));
        assert!(in_flight.failed.is_empty(), "nothing is remembered for ever");
    }
}
