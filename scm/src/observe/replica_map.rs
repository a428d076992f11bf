//! Who holds which replica, as reported.
//!
//! Compact: a node is a number, and a container's few replicas lie in one allocation, 64 bytes each. Which containers each node holds is kept besides in some 3 bytes each, so that neither
//! a full report nor the loss of a node costs a look at what others have. All in all some 85 bytes a replica.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_proto::scm::v1::{ContainerReplicaReport, ReplicaState};

use super::full_report::Part;
use super::id_set::IdSet;

/// A replica as reported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SeenReplica {
    /// Live bytes.
    pub used: u64,
    node: u32,
    epoch: u32,
    blocks: u32,
    deleted: u32,
    block_ids: u32,
    digest: Option<[u8; 32]>,
    state: u8,
    place: u8,
}

// Sixteen million of them are a gigabyte.
const _: () = assert!(size_of::<SeenReplica>() == 64);

/// Stands for the tombstone count of a datanode that does not report one. A container has fewer ids.
const NOT_COUNTED: u32 = u32::MAX;

/// What a datanode reported about the merges into a replica since it started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Merged {
    /// The token of the last merge that left nothing to fetch; 0 if there was none.
    pub token: u32,
    /// The number of merges that added blocks.
    pub revision: u32,
}

impl SeenReplica {
    fn new(node: u32, report: &ContainerReplicaReport) -> Self {
        Self {
            used: report.used,
            node,
            epoch: report.epoch,
            blocks: u32::try_from(report.blocks).unwrap_or(u32::MAX),
            deleted: report.deleted_blocks.and_then(|count| count.try_into().ok()).unwrap_or(NOT_COUNTED),
            block_ids: report.block_ids,
            digest: report.digest[..].try_into().ok(),
            state: report.state as u8,
            place: u8::try_from(report.place).unwrap_or_default(),
        }
    }
    /// Its state at its node.
    pub fn state(&self) -> ReplicaState {
        ReplicaState::try_from(i32::from(self.state)).unwrap_or(ReplicaState::Unspecified)
    }
    /// Whether it may take writes.
    fn is_writable(&self) -> bool {
        matches!(self.state(), ReplicaState::Open | ReplicaState::Closing)
    }
    /// Live blocks.
    pub fn blocks(&self) -> u64 {
        self.blocks.into()
    }
    /// Returns the number of block ids with a tombstone, if its datanode counts them.
    pub fn deleted(&self) -> Option<u32> {
        (self.deleted != NOT_COUNTED).then_some(self.deleted)
    }
    /// Returns the sum of hashes of its live blocks' ids.
    pub fn block_ids(&self) -> u32 {
        self.block_ids
    }
    /// Its node's place among the members that it was made with, from 1; 0 = not known.
    pub fn place(&self) -> u32 {
        self.place.into()
    }
    /// Whether it was made by closing it, or by a delete, on a node that had none (any more): no writer told it of members.
    pub fn is_hollow(&self) -> bool {
        self.place == 0 && self.blocks == 0
    }
    /// The epoch it was last told.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }
    /// Digest of its blocks, once closed.
    pub fn digest(&self) -> Option<&[u8; 32]> {
        self.digest.as_ref()
    }
}

/// The containers of a node.
#[derive(Debug)]
struct Holdings {
    node: DatanodeId,
    all: IdSet,
    /// Those whose replica may take writes.
    writable: BTreeSet<ContainerId>,
}

/// The map.
#[derive(Debug, Default)]
pub struct ReplicaMap {
    numbers: BTreeMap<DatanodeId, u32>,
    /// By the node's number.
    nodes: Vec<Holdings>,
    /// Never iterated: its order must not reach a reply or a command.
    containers: HashMap<ContainerId, Box<[SeenReplica]>>,
    /// By container and node number. Few replicas have an entry, so it is not part of [`SeenReplica`].
    merged: HashMap<(ContainerId, u32), Merged>,
    /// Replicas that took writes and went, as with a disk of their node, while their containers take more.
    cut_off: BTreeSet<(ContainerId, DatanodeId)>,
}

impl ReplicaMap {
    fn number(&mut self, node: DatanodeId) -> u32 {
        let nodes = &mut self.nodes;
        *self.numbers.entry(node).or_insert_with(|| {
            nodes.push(Holdings { node, all: IdSet::default(), writable: BTreeSet::new() });
            nodes.len() as u32 - 1
        })
    }

    /// Takes a report in: of the containers that it is `all_of` nothing is left but what it names. Gives the containers with a replica that is new, gone or otherwise not as before.
    pub fn report(
        &mut self,
        node: DatanodeId,
        all_of: Option<Part>,
        replicas: &[(ContainerId, &ContainerReplicaReport)],
    ) -> Vec<ContainerId> {
        let number = self.number(node);
        let mut changed = Vec::new();
        if let Some((first, last)) = all_of.map(Part::bounds) {
            let mut named: Vec<ContainerId> = replicas.iter().map(|(id, _)| *id).collect();
            named.sort_unstable();
            let known = self.nodes[number as usize].all.range(first, last);
            let gone: Vec<ContainerId> = known.filter(|id| named.binary_search(id).is_err()).collect();
            changed.extend(gone.into_iter().filter(|id| self.remove(*id, number)));
        }
        for (id, report) in replicas {
            let is_changed = match report.state() {
                ReplicaState::Deleted => self.remove(*id, number),
                _ => {
                    let merged = Merged { token: report.merged, revision: report.revision };
                    let before = match merged == Merged::default() {
                        true => self.merged.remove(&(*id, number)),
                        false => self.merged.insert((*id, number), merged),
                    };
                    self.put(*id, SeenReplica::new(number, report)) || before.unwrap_or_default() != merged
                }
            };
            if is_changed {
                changed.push(*id);
            }
        }
        changed
    }

    /// Returns every container with a reported replica, in no particular order.
    pub fn reported_containers(&self) -> Vec<ContainerId> {
        self.containers.keys().copied().collect()
    }

    /// False where it was there already, the same in all.
    fn put(&mut self, id: ContainerId, seen: SeenReplica) -> bool {
        let holdings = &mut self.nodes[seen.node as usize];
        holdings.all.insert(id);
        match seen.is_writable() {
            true => holdings.writable.insert(id),
            false => holdings.writable.remove(&id),
        };
        let known = self.containers.entry(id).or_default();
        match known.iter_mut().find(|replica| replica.node == seen.node) {
            Some(replica) if *replica == seen => return false,
            Some(replica) => *replica = seen,
            None => *known = known.iter().cloned().chain([seen]).collect(),
        }
        true
    }

    /// False where there was none.
    fn remove(&mut self, id: ContainerId, number: u32) -> bool {
        let holdings = &mut self.nodes[number as usize];
        holdings.all.remove(id);
        if holdings.writable.remove(&id) {
            self.cut_off.insert((id, holdings.node));
        }
        let Some(replicas) = self.containers.get_mut(&id) else { return false };
        let before = replicas.len();
        *replicas = replicas.iter().filter(|replica| replica.node != number).cloned().collect();
        self.merged.remove(&(id, number));
        let is_changed = replicas.len() != before;
        if replicas.is_empty() {
            self.containers.remove(&id);
        }
        is_changed
    }

    /// Forgets a node's replicas: it is dead. Gives the containers concerned.
    pub fn forget(&mut self, node: DatanodeId) -> Vec<ContainerId> {
        let changed = self.report(node, Some(Part::WHOLE), &[]);
        // It may come back with them.
        self.cut_off.retain(|(_, of)| *of != node);
        changed
    }

    /// Replicas that took writes and went while their node did not.
    pub fn cut_off(&self) -> &BTreeSet<(ContainerId, DatanodeId)> {
        &self.cut_off
    }

    /// Forgets those that concern nobody any more.
    pub fn retain_cut_off(&mut self, matters: impl FnMut(&(ContainerId, DatanodeId)) -> bool) {
        self.cut_off.retain(matters);
    }

    /// The replicas of a container, with their nodes.
    pub fn get(&self, id: ContainerId) -> impl Iterator<Item = (DatanodeId, &SeenReplica)> {
        let replicas = self.containers.get(&id).map_or(&[][..], |replicas| &replicas[..]);
        replicas.iter().map(|replica| (self.nodes[replica.node as usize].node, replica))
    }

    /// Returns what was reported about merges into one of the container's replicas.
    pub fn merged(&self, id: ContainerId, replica: &SeenReplica) -> Merged {
        self.merged.get(&(id, replica.node)).copied().unwrap_or_default()
    }

    fn of(&self, node: DatanodeId) -> Option<&Holdings> {
        self.numbers.get(&node).map(|number| &self.nodes[*number as usize])
    }

    /// How many replicas a node has.
    pub fn count(&self, node: DatanodeId) -> usize {
        self.of(node).map_or(0, |holdings| holdings.all.len())
    }

    /// Containers whose replica at a node may take writes.
    pub fn writable(&self, node: DatanodeId) -> impl ExactSizeIterator<Item = ContainerId> {
        const NONE: &BTreeSet<ContainerId> = &BTreeSet::new();
        self.of(node).map_or(NONE, |holdings| &holdings.writable).iter().copied()
    }

    /// Containers with a replica that may take writes.
    pub fn not_closed(&self) -> BTreeSet<ContainerId> {
        self.nodes.iter().flat_map(|holdings| &holdings.writable).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::scm::v1::NodeReport;
    use proptest::prelude::*;

    use super::*;
    use crate::test_memory::held_by;

    fn report(container: u64, state: ReplicaState, used: u64) -> ContainerReplicaReport {
        ContainerReplicaReport { container, state: state as i32, epoch: 1, used, ..Default::default() }
    }

    fn id(n: u64) -> ContainerId {
        ContainerId::new(n).unwrap()
    }

    type Told = (u8, Option<(u64, u64)>, Vec<(u64, bool, u64)>);

    fn reports() -> impl Strategy<Value = Vec<Told>> {
        let one = (1..6u64, prop::bool::weighted(0.2), 0..3u64);
        // All of a range, or changes.
        let part = prop::option::of((0..5u64, 0..6u64));
        prop::collection::vec((1..4u8, part, prop::collection::vec(one, 0..5)), 0..30)
    }

    #[test]
    fn a_replica_takes_less_than_ninety_bytes() {
        const NODES: u64 = 60;
        // One more than what lets the table grow: it has never more room than now.
        const CONTAINERS: u64 = (1 << 15) * 7 / 8 + 1;
        let reports: Vec<ContainerReplicaReport> = (1..=CONTAINERS)
            .map(|id| ContainerReplicaReport { digest: vec![1; 32].into(), ..report(id, ReplicaState::Closed, 5) })
            .collect();
        let (map, bytes) = held_by(|| {
            let mut map = ReplicaMap::default();
            for node in 0..NODES {
                let holds = |report: &&ContainerReplicaReport| (report.container + node).is_multiple_of(NODES / 3);
                let rows: Vec<_> = reports.iter().filter(holds).map(|report| (id(report.container), report)).collect();
                map.report(DatanodeId::from_bytes([node as u8; 16]), Some(Part::WHOLE), &rows);
            }
            map
        });
        let replicas: usize = map.nodes.iter().map(|holdings| holdings.all.len()).sum();
        assert_eq!(replicas as u64, CONTAINERS * 3);
        assert!(bytes < replicas * 90, "{} bytes a replica", bytes / replicas);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn agrees_with_a_plain_map(told in reports()) {
            let (mut map, mut model) = (ReplicaMap::default(), BTreeMap::<(u64, u8), u64>::new());
            for (node, range, rows) in told {
                let node_id = DatanodeId::from_bytes([node; 16]);
                let before = model.clone();
                let part = range.and_then(|(after, up_to)| Part::of(&NodeReport { full: true, after, up_to, ..Default::default() }));
                if let Some(part) = part {
                    model.retain(|(container, of), _| *of != node || !part.has(id(*container)));
                }
                let mut rows = rows;
                rows.sort_unstable();
                rows.dedup_by_key(|(container, ..)| *container);
                let mut wire = Vec::new();
                for (container, deleted, used) in rows {
                    if deleted {
                        model.remove(&(container, node));
                        wire.push(report(container, ReplicaState::Deleted, 0));
                    } else {
                        model.insert((container, node), used);
                        let state = if used == 0 { ReplicaState::Closed } else { ReplicaState::Open };
                        wire.push(report(container, state, used));
                    }
                }
                let rows: Vec<_> = wire.iter().map(|report| (id(report.container), report)).collect();
                let mut changes = map.report(node_id, part, &rows);
                changes.sort_unstable();
                let changed: Vec<ContainerId> = (1..6)
                    .filter(|container| before.get(&(*container, node)) != model.get(&(*container, node)))
                    .map(id)
                    .collect();
                prop_assert_eq!(changes, changed);
                let mut found = BTreeMap::new();
                for container in 1..6 {
                    for (node, replica) in map.get(id(container)) {
                        found.insert((container, node.as_bytes()[0]), replica.used);
                    }
                }
                prop_assert_eq!(&found, &model);
                let open = || model.iter().filter(|(_, used)| **used > 0).map(|((container, node), _)| (id(*container), *node));
                prop_assert_eq!(map.not_closed(), open().map(|(container, _)| container).collect::<BTreeSet<_>>());
                for node in 1..4 {
                    let node_id = DatanodeId::from_bytes([node; 16]);
                    prop_assert_eq!(map.count(node_id), model.keys().filter(|(_, of)| *of == node).count());
                    let of_node = open().filter(|(_, of)| *of == node).map(|(container, _)| container);
                    prop_assert!(map.writable(node_id).eq(of_node));
                }
            }
            let node = DatanodeId::from_bytes([1; 16]);
            map.forget(node);
            prop_assert!((1..6).all(|container| map.get(id(container)).all(|(holder, _)| holder != node)));
        }
    }
}
