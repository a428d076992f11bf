//! The map from containers to their reported replicas.
//!
//! The map is compact: datanodes are stored as numbers, and a container's replicas share one allocation of 64 bytes per
//! replica. A second index lists each datanode's containers in about 3 bytes per container, so that neither a full
//! report nor the loss of a datanode requires a scan of other datanodes' replicas. In total, a replica takes about 85
//! bytes.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_proto::scm::v1::{ContainerReplicaReport, LabelState, ReplicaState};

use super::full_report::ReportRange;
use super::id_set::IdSet;
use crate::plan::compare::is_writable;

/// A replica as its datanode last reported it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportedReplica {
    /// Total size of the live blocks in bytes.
    pub used: u64,
    node: u32,
    epoch: u32,
    blocks: u32,
    deleted: u32,
    block_ids: u32,
    digest: Option<[u8; 32]>,
    state: u8,
    position: u8,
    label: u8,
}

// The size matters: sixteen million replicas take one gigabyte.
const _: () = assert!(size_of::<ReportedReplica>() == 64);

/// Sentinel for the tombstone count of a datanode that does not report one. A container has fewer block ids than this.
const NOT_COUNTED: u32 = u32::MAX;

/// The merges into a replica since its datanode started, as reported by the datanode.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MergeStatus {
    /// The token of the last merge that left nothing to fetch; 0 if there was none.
    pub token: u32,
    /// The number of merges that added blocks.
    pub revision: u32,
}

impl ReportedReplica {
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
            position: u8::try_from(report.place).unwrap_or_default(),
            label: report.label() as u8,
        }
    }
    /// Returns the state of the replica's label.
    pub fn label(&self) -> LabelState {
        LabelState::try_from(i32::from(self.label)).unwrap_or(LabelState::Unspecified)
    }
    /// Returns whether the replica's datanode supports labels, but has no final label for it.
    pub fn lacks_label(&self) -> bool {
        matches!(self.label(), LabelState::Missing | LabelState::Incomplete)
    }
    /// Returns the replica's state on its datanode.
    pub fn state(&self) -> ReplicaState {
        ReplicaState::try_from(i32::from(self.state)).unwrap_or(ReplicaState::Unspecified)
    }
    /// Returns whether the replica may still accept writes.
    pub fn is_writable(&self) -> bool {
        is_writable(self.state())
    }
    /// Returns the number of live blocks.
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
    /// Returns the datanode's 1-based position among the container's members when the replica was created, or 0 if it
    /// is unknown.
    pub fn position(&self) -> u32 {
        self.position.into()
    }
    /// Returns whether the replica is an empty placeholder. A datanode creates one when it receives a close or delete
    /// command for a container that it does not have. No writer has sent it the members, so it has no position.
    pub fn is_placeholder(&self) -> bool {
        self.position == 0 && self.blocks == 0
    }
    /// Returns the last epoch that the replica received.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }
    /// Returns the digest of the replica's blocks, which is available once the replica is closed.
    pub fn digest(&self) -> Option<&[u8; 32]> {
        self.digest.as_ref()
    }
}

/// The containers of which one datanode has a replica.
#[derive(Debug)]
struct NodeContainers {
    node: DatanodeId,
    all: IdSet,
    /// The containers whose replica may still accept writes.
    writable: BTreeSet<ContainerId>,
    /// The containers whose replica lacks a final label.
    unlabeled: IdSet,
}

/// All reported replicas, indexed by container and by datanode.
#[derive(Debug, Default)]
pub struct ReplicaMap {
    numbers: BTreeMap<DatanodeId, u32>,
    /// Indexed by the datanode's number.
    nodes: Vec<NodeContainers>,
    /// The iteration order is random, so it must not affect a reply or a command.
    containers: HashMap<ContainerId, Box<[ReportedReplica]>>,
    /// Keyed by container and datanode number. Few replicas have an entry, so this is not part of [`ReportedReplica`].
    merged: HashMap<(ContainerId, u32), MergeStatus>,
    /// Writable replicas that disappeared, for example with a failed disk, while their container may still be open.
    lost_writable: BTreeSet<(ContainerId, DatanodeId)>,
}

impl ReplicaMap {
    fn node_number(&mut self, node: DatanodeId) -> u32 {
        let nodes = &mut self.nodes;
        *self.numbers.entry(node).or_insert_with(|| {
            nodes.push(NodeContainers {
                node,
                all: IdSet::default(),
                writable: BTreeSet::new(),
                unlabeled: IdSet::default(),
            });
            nodes.len() as u32 - 1
        })
    }

    /// Applies a datanode's report. If `full_range` is set, the datanode's replicas in that range that the report does
    /// not list are removed. Returns the containers whose replica was added, removed or changed.
    pub fn apply_report(
        &mut self,
        node: DatanodeId,
        full_range: Option<ReportRange>,
        replicas: &[(ContainerId, &ContainerReplicaReport)],
    ) -> Vec<ContainerId> {
        let number = self.node_number(node);
        let mut changed = Vec::new();
        if let Some((first, last)) = full_range.map(ReportRange::bounds) {
            let mut listed: Vec<ContainerId> = replicas.iter().map(|(id, _)| *id).collect();
            listed.sort_unstable();
            let stored = self.nodes[number as usize].all.range(first, last);
            let unlisted: Vec<ContainerId> = stored.filter(|id| listed.binary_search(id).is_err()).collect();
            changed.extend(unlisted.into_iter().filter(|id| self.remove(*id, number)));
        }
        for (id, report) in replicas {
            let is_changed = match report.state() {
                ReplicaState::Deleted => self.remove(*id, number),
                _ => {
                    let merged = MergeStatus { token: report.merged, revision: report.revision };
                    let before = match merged == MergeStatus::default() {
                        true => self.merged.remove(&(*id, number)),
                        false => self.merged.insert((*id, number), merged),
                    };
                    self.put(*id, ReportedReplica::new(number, report)) || before.unwrap_or_default() != merged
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

    /// Inserts or updates a replica. Returns false if an identical replica was already stored.
    fn put(&mut self, id: ContainerId, reported: ReportedReplica) -> bool {
        let node_containers = &mut self.nodes[reported.node as usize];
        node_containers.all.insert(id);
        match reported.is_writable() {
            true => node_containers.writable.insert(id),
            false => node_containers.writable.remove(&id),
        };
        match reported.lacks_label() {
            true => node_containers.unlabeled.insert(id),
            false => node_containers.unlabeled.remove(id),
        };
        let stored = self.containers.entry(id).or_default();
        match stored.iter_mut().find(|replica| replica.node == reported.node) {
            Some(replica) if *replica == reported => return false,
            Some(replica) => *replica = reported,
            None => *stored = stored.iter().cloned().chain([reported]).collect(),
        }
        true
    }

    /// Removes a replica. Returns false if there was none.
    fn remove(&mut self, id: ContainerId, number: u32) -> bool {
        let node_containers = &mut self.nodes[number as usize];
        node_containers.all.remove(id);
        node_containers.unlabeled.remove(id);
        if node_containers.writable.remove(&id) {
            self.lost_writable.insert((id, node_containers.node));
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

    /// Removes all replicas of a DEAD datanode, and returns their containers.
    pub fn remove_datanode(&mut self, node: DatanodeId) -> Vec<ContainerId> {
        let changed = self.apply_report(node, Some(ReportRange::ALL), &[]);
        // The datanode may return with these replicas, so do not count them as lost with a disk.
        self.lost_writable.retain(|(_, owner)| *owner != node);
        changed
    }

    /// Returns the writable replicas that disappeared from a datanode that is not DEAD.
    pub fn lost_writable(&self) -> &BTreeSet<(ContainerId, DatanodeId)> {
        &self.lost_writable
    }

    /// Keeps only the lost writable replicas for which `keep` returns true.
    pub fn retain_lost_writable(&mut self, keep: impl FnMut(&(ContainerId, DatanodeId)) -> bool) {
        self.lost_writable.retain(keep);
    }

    /// Returns the replicas of a container, each with its datanode.
    pub fn get(&self, id: ContainerId) -> impl Iterator<Item = (DatanodeId, &ReportedReplica)> {
        let replicas = self.containers.get(&id).map_or(&[][..], |replicas| &replicas[..]);
        replicas.iter().map(|replica| (self.nodes[replica.node as usize].node, replica))
    }

    /// Returns the reported merge status of one of the container's replicas.
    pub fn merge_status(&self, id: ContainerId, replica: &ReportedReplica) -> MergeStatus {
        self.merged.get(&(id, replica.node)).copied().unwrap_or_default()
    }

    fn containers_of(&self, node: DatanodeId) -> Option<&NodeContainers> {
        self.numbers.get(&node).map(|number| &self.nodes[*number as usize])
    }

    /// Returns the number of replicas on a datanode.
    pub fn count(&self, node: DatanodeId) -> usize {
        self.containers_of(node).map_or(0, |containers| containers.all.len())
    }

    /// Returns the containers with IDs up to `last` of which a datanode has a replica.
    pub fn up_to(&self, node: DatanodeId, last: u64) -> impl Iterator<Item = ContainerId> {
        self.containers_of(node).into_iter().flat_map(move |containers| containers.all.range(0, last))
    }

    /// Returns the containers with IDs above `after` whose replica on a datanode lacks a final label, in order.
    pub fn unlabeled(&self, node: DatanodeId, after: u64) -> impl Iterator<Item = ContainerId> {
        self.containers_of(node).into_iter().flat_map(move |containers| containers.unlabeled.range(after + 1, u64::MAX))
    }

    /// Returns the containers whose replica on a datanode may still accept writes.
    pub fn writable(&self, node: DatanodeId) -> impl ExactSizeIterator<Item = ContainerId> {
        const NONE: &BTreeSet<ContainerId> = &BTreeSet::new();
        self.containers_of(node).map_or(NONE, |containers| &containers.writable).iter().copied()
    }

    /// Returns the containers that have at least one replica that may still accept writes.
    pub fn with_writable_replica(&self) -> BTreeSet<ContainerId> {
        self.nodes.iter().flat_map(|containers| &containers.writable).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::scm::v1::NodeReport;
    use proptest::prelude::*;

    use super::*;
    use crate::test_memory::measure_heap;

    fn report(container: u64, state: ReplicaState, used: u64) -> ContainerReplicaReport {
        ContainerReplicaReport { container, state: state as i32, epoch: 1, used, ..Default::default() }
    }

    fn id(n: u64) -> ContainerId {
        ContainerId::new(n).unwrap()
    }

    type GeneratedReport = (u8, Option<(u64, u64)>, Vec<(u64, bool, u64)>);

    fn reports() -> impl Strategy<Value = Vec<GeneratedReport>> {
        let replica = (1..6u64, prop::bool::weighted(0.2), 0..3u64);
        // A report is either part of a full report, with a range, or incremental.
        let part = prop::option::of((0..5u64, 0..6u64));
        prop::collection::vec((1..4u8, part, prop::collection::vec(replica, 0..5)), 0..30)
    }

    #[test]
    fn replica_takes_less_than_90_bytes() {
        const NODES: u64 = 60;
        // This count makes the hash table grow with the last insert, which is the worst case for unused capacity.
        const CONTAINERS: u64 = (1 << 15) * 7 / 8 + 1;
        let reports: Vec<ContainerReplicaReport> = (1..=CONTAINERS)
            .map(|id| ContainerReplicaReport { digest: vec![1; 32].into(), ..report(id, ReplicaState::Closed, 5) })
            .collect();
        let (map, bytes) = measure_heap(|| {
            let mut map = ReplicaMap::default();
            for node in 0..NODES {
                let is_on_node = |report: &&ContainerReplicaReport| (report.container + node).is_multiple_of(NODES / 3);
                let rows: Vec<_> =
                    reports.iter().filter(is_on_node).map(|report| (id(report.container), report)).collect();
                map.apply_report(DatanodeId::from_bytes([node as u8; 16]), Some(ReportRange::ALL), &rows);
            }
            map
        });
        let replicas: usize = map.nodes.iter().map(|containers| containers.all.len()).sum();
        assert_eq!(replicas as u64, CONTAINERS * 3);
        assert!(bytes < replicas * 90, "{} bytes per replica", bytes / replicas);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn behaves_like_btree_map(generated in reports()) {
            let (mut map, mut model) = (ReplicaMap::default(), BTreeMap::<(u64, u8), u64>::new());
            for (node, range, rows) in generated {
                let node_id = DatanodeId::from_bytes([node; 16]);
                let before = model.clone();
                let part = range.and_then(|(after, up_to)| ReportRange::from_report(&NodeReport { full: true, after, up_to, ..Default::default() }));
                if let Some(part) = part {
                    model.retain(|(container, of), _| *of != node || !part.contains(id(*container)));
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
                let mut changes = map.apply_report(node_id, part, &rows);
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
                prop_assert_eq!(map.with_writable_replica(), open().map(|(container, _)| container).collect::<BTreeSet<_>>());
                for node in 1..4 {
                    let node_id = DatanodeId::from_bytes([node; 16]);
                    prop_assert_eq!(map.count(node_id), model.keys().filter(|(_, of)| *of == node).count());
                    let of_node = open().filter(|(_, of)| *of == node).map(|(container, _)| container);
                    prop_assert!(map.writable(node_id).eq(of_node));
                }
            }
            let node = DatanodeId::from_bytes([1; 16]);
            map.remove_datanode(node);
            prop_assert!((1..6).all(|container| map.get(id(container)).all(|(holder, _)| holder != node)));
        }
    }
}
