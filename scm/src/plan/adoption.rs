//! Derives a container's record from its reported replicas, after the SCM has lost state
//! (docs/internals/adoption.md).
//!
//! The plan only chooses members, and never removes a replica. Replicas that it leaves out are merged into the members
//! like those of any former member.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ozone_common::id::{ContainerId, DatanodeId, LOCAL_MAX};
use ozone_common::replication::{Redundancy, Replication};
use ozone_proto::scm::v1::{ReplicaDescription, ReplicaState};

use super::compare::{ReplicaSummary, is_writable};
use crate::core::adoption::Adoption;
use crate::tables::container::{Container, ContainerState};
use crate::tables::container_mark::Mark;

/// Each recovery raises the epochs to the next multiple of this number, above those that the OM may have cached.
const EPOCHS_PER_RECOVERY: u64 = 1 << 16;

/// A reported replica.
#[derive(Clone, Debug)]
pub struct Found {
    /// The report.
    pub replica: ReplicaSummary,
    /// The highest epoch that the replica has received.
    pub epoch: u32,
    /// Whether the datanode has not been in contact with the SCM since the recovery, so that the replica is no copy of
    /// an adopted one.
    pub is_late: bool,
    /// The datanode's description of the replica. Empty if the container has a record.
    pub description: ReplicaDescription,
}

impl Found {
    /// Returns whether the replica is no copy of an adopted one, because its datanode or its disk has come late.
    fn is_independent(&self, record: Option<&Container>) -> bool {
        let mark = record.and_then(|record| record.mark.as_ref());
        self.is_late || mark.is_some_and(|mark| mark.is_second_replica(self.replica.node, self.epoch))
    }

    /// Returns whether the replica is empty or was described. A failed or missing description has no members.
    pub const fn is_described(&self) -> bool {
        self.replica.blocks == 0 || !self.description.members.is_empty()
    }
}

/// The state of the cluster that a plan needs.
#[derive(Clone, Debug)]
pub struct Context {
    /// How many rollbacks the SCM has accepted.
    pub recovery: u64,
    /// The datanodes that have reported all their replicas.
    pub reported: BTreeSet<DatanodeId>,
    /// The current time in UTC milliseconds.
    pub now_ms: u64,
}

impl Context {
    fn epoch_floor(&self) -> u32 {
        u32::try_from(self.recovery.saturating_mul(EPOCHS_PER_RECOVERY)).unwrap_or(0)
    }
}

/// Returns the record that `found` calls for, or `None` if the record needs no change or the replicas are inconclusive.
pub fn plan(id: ContainerId, record: Option<&Container>, found: &[Found], context: &Context) -> Option<Adoption> {
    let mut holders: Vec<&Found> = found.iter().filter(|it| !it.replica.is_placeholder()).collect();
    let is_member = |it: &Found| record.is_some_and(|record| record.has_member(it.replica.node));
    // Neither a delete nor time lowers the sum of blocks and tombstones, so the most complete replica comes first.
    holders.sort_by_key(|it| {
        let ids = u64::from(it.replica.blocks) + u64::from(it.replica.deleted.unwrap_or(0));
        Reverse((it.replica.state != ReplicaState::Unhealthy, ids, is_member(it), it.epoch))
    });
    let highest_epoch = holders.iter().map(|it| it.epoch).max()?;
    let has_late = holders.iter().any(|it| it.is_independent(record));
    let (base, origin) = match record {
        Some(record) if record.state >= ContainerState::Deleting => return None,
        Some(record) if record.epoch >= context.epoch_floor() && !has_late => return None,
        Some(record) => (record.clone(), None),
        None => identify(id, found, &holders, context)?,
    };
    let members = choose_members(&base, found, &holders, context);
    let is_closed = |it: &&&Found| !is_writable(it.replica.state);
    let closed = holders.iter().filter(is_closed).count();
    let state = match closed == holders.len() && closed >= base.replication.readable_from() {
        true => base.state.max(ContainerState::Closed),
        false => base.state,
    };
    let mut after = Container { state, mark: plan_mark(record, &base, &holders), members, reported: true, ..base };
    if record.is_some_and(|record| *record == after && record.epoch >= context.epoch_floor()) {
        return None;
    }
    after.epoch = after.epoch.max(highest_epoch).saturating_add(1).max(context.epoch_floor());
    Some(Adoption { before: record.cloned(), after, origin })
}

/// Returns the record that deletes a container which cannot be identified. `holder` is a datanode that reports it.
pub fn discard(id: ContainerId, holder: DatanodeId, now_ms: u64) -> Adoption {
    let record = Container { epoch: 1, members: vec![holder], ..new_record(id, Replication::ONE, now_ms) };
    Adoption { before: None, after: record.to_deleting(now_ms), origin: None }
}

/// Returns a record without members, for which all block IDs count as issued.
fn new_record(id: ContainerId, replication: Replication, now_ms: u64) -> Container {
    Container {
        id,
        state: ContainerState::Closing,
        replication,
        epoch: 0,
        members: Vec::new(),
        reserved_bytes: 0,
        next_local: LOCAL_MAX + 1,
        opened_ms: 0,
        spent_ms: now_ms.max(1),
        reported: true,
        large_blocks: false,
        mark: None,
    }
}

/// Returns a record without members for a container that has none, and its origin if it is packed and complete.
fn identify(
    id: ContainerId,
    found: &[Found],
    holders: &[&Found],
    context: &Context,
) -> Option<(Container, Option<ContainerId>)> {
    let label = found.iter().filter_map(|it| it.description.label).min_by_key(|label| label.incomplete);
    let replication = match label {
        Some(label) => Replication::from_number(label.replication).ok()?,
        None => inferred_replication(found)?,
    };
    // Empty replicas need no record until there are enough of them to prove that the container is empty.
    if holders.iter().all(|it| it.replica.blocks == 0) && holders.len() < replication.min_replicas() {
        return None;
    }
    let record = Container {
        // Without a label, the scheme of small blocks is a guess, so they are never packed.
        large_blocks: label.map_or(replication.small_of().is_some(), |label| label.large_blocks),
        ..new_record(id, replication, context.now_ms)
    };
    let (Redundancy::EcPacked(_), Some(label)) = (replication.redundancy, label) else { return Some((record, None)) };
    let is_readable = |counts: fn(&Found) -> bool| {
        let shards: BTreeSet<u32> = holders.iter().filter(|it| counts(it)).map(|it| it.replica.position).collect();
        shards.len() >= replication.readable_from()
    };
    if label.incomplete {
        // The source is deleted only after all members have a final label. Several labels rule out an older disk.
        let is_abandoned = is_readable(|it| it.description.label.is_some());
        return is_abandoned.then(|| (record.to_deleting(context.now_ms), None));
    }
    // Adopting a packed container deletes its source, which may be the only readable copy.
    let origin = ContainerId::new(label.origin).filter(|_| is_readable(|it| it.replica.is_healthy()))?;
    Some((Container { state: ContainerState::Closed, ..record }, Some(origin)))
}

/// Returns the replication that the replicas' blocks indicate, unless they contradict each other.
fn inferred_replication(found: &[Found]) -> Option<Replication> {
    let inferred = || found.iter().filter_map(|it| Replication::from_number(it.description.inferred_replication).ok());
    // A copy lists one more member than the container had.
    let fewest = inferred().min_by_key(|replication| replication.replicas())?;
    inferred().all(|other| other.scheme() == fewest.scheme()).then_some(fewest)
}

/// Returns the best `holders` as members. Datanodes that the record or a replica names take the remaining positions.
fn choose_members(base: &Container, found: &[Found], holders: &[&Found], context: &Context) -> Vec<DatanodeId> {
    let replication = base.replication;
    let has_shards = base.replication.scheme().is_some();
    let mut newest_first: Vec<&Found> = found.iter().collect();
    newest_first.sort_by_key(|it| Reverse(it.epoch));
    let listed = |it: &&Found| -> Vec<DatanodeId> {
        it.description.members.iter().filter_map(|id| DatanodeId::from_slice(id).ok()).collect()
    };
    let lists: Vec<Vec<DatanodeId>> =
        std::iter::once(base.members.clone()).chain(newest_first.iter().map(listed)).collect();
    let mut slots: Vec<Option<DatanodeId>> = vec![None; replication.replicas()];
    if has_shards {
        for holder in holders.iter().rev() {
            let ReplicaSummary { node, position, .. } = holder.replica;
            let position = if position == 0 { base.replica_index(node) } else { position };
            if let Some(slot) = position.checked_sub(1).and_then(|index| slots.get_mut(index as usize)) {
                *slot = Some(node);
            }
        }
    } else {
        let mut best: Vec<DatanodeId> = holders.iter().map(|it| it.replica.node).take(slots.len()).collect();
        best.sort_by_key(|node| (!base.has_member(*node), base.replica_index(*node)));
        slots.iter_mut().zip(best).for_each(|(slot, node)| *slot = Some(node));
    }
    for index in 0..slots.len() {
        if slots[index].is_some() {
            continue;
        }
        let named =
            lists.iter().flat_map(|list| list.iter().enumerate().filter(move |(at, _)| !has_shards || *at == index));
        let free = named.map(|(_, node)| *node).filter(|node| !slots.contains(&Some(*node)));
        // A datanode that has not reported may still have the replica.
        let best = free.min_by_key(|node| context.reported.contains(node));
        slots[index] = match index < replication.min_replicas() {
            true => best.or(Some(nameless_member(index))),
            false => best.filter(|node| !context.reported.contains(node)),
        };
    }
    slots.into_iter().flatten().collect()
}

/// Returns the ID that stands for the member at a position for which no datanode is known.
fn nameless_member(index: usize) -> DatanodeId {
    DatanodeId::from_bytes((index as u128 + 1).to_be_bytes())
}

/// Returns the container's mark, which is provisional while its only replica may have been dropped from a write. At
/// most one replica is dropped, so one of any two has all acknowledged blocks.
fn plan_mark(record: Option<&Container>, base: &Container, holders: &[&Found]) -> Option<Mark> {
    let mark = base.mark.clone().unwrap_or_default();
    let blocks = u32::from(holders.iter().any(|it| it.replica.blocks > 0));
    if mark.is_provisional {
        // Once the container counts as lost, its other replicas may be copies of the first.
        let is_confirmed = holders.len() > 1 && (!mark.is_lost || holders.iter().any(|it| it.is_independent(record)));
        return Some(match (is_confirmed, mark.is_lost) {
            (true, true) => Mark { blocks, ..Mark::default() },
            (true, false) => Mark { is_provisional: false, ..mark },
            (false, _) => Mark { blocks: mark.blocks.max(blocks), ..mark },
        });
    }
    let may_be_dropped = |only: &Found| !mark.is_final && !record.is_some_and(|it| it.has_member(only.replica.node));
    match holders {
        [only] if base.replication.redundancy == Redundancy::Three && may_be_dropped(only) => {
            Some(Mark { blocks: mark.blocks.max(blocks), is_provisional: true, ..mark })
        }
        _ => base.mark.clone(),
    }
}
