//! Decides whether a container can do without some datanodes for a while, or without a failed disk for good.
//!
//! The decision must be stable under load. It therefore tolerates the two differences that are normal there: members
//! report the first block of a container one after another, and they apply a delete one after another.

use ozone_common::id::DatanodeId;
use ozone_common::replication::{Redundancy, Replication};
use ozone_proto::scm::v1::ReplicaState;

use super::compare::{Comparison, ReplicaSummary};
use super::marks;
use super::spread::{FailureDomain, Level, Limits};
use crate::tables::container::ContainerState;

/// What the SCM knows about a datanode that may hold a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeStatus {
    /// Its reports may be out of date.
    Silent,
    /// It started after the container was opened, so writers may have failed on it without having reported that yet.
    Restarted,
    /// It has been running since the container was opened.
    Steady,
}

/// Why a container needs the datanodes that are to be stopped, from worst to mildest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// Too few complete replicas would remain to read the container.
    Unreadable,
    /// One more failure would make the container unreadable.
    NoRedundancy,
    /// Enough replicas would remain, but some of them are not known to be complete yet.
    CatchingUp,
}

impl Obstacle {
    /// Returns the name and the description that admins see.
    pub const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Unreadable => ("UNREADABLE", "too few replicas would be left to read the data"),
            Self::NoRedundancy => ("NO_REDUNDANCY", "the data would depend on a single replica, or on no spare shard"),
            Self::CatchingUp => ("CATCHING_UP", "the remaining replicas are still closing or catching up"),
        }
    }
}

/// How far a member's replica can be relied on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Reliability {
    Unusable,
    Unverified,
    Complete,
}

/// Returns how many complete replicas must stay online: enough to survive one more failure, if the replication
/// tolerates two.
fn replicas_needed(replication: Replication) -> usize {
    let readable_from = replication.readable_from();
    (replication.replicas() - 1).clamp(readable_from, readable_from + 1)
}

/// Returns how many members of a container the best placement on `cluster` puts on the machine of the datanodes in
/// `stopping`. Returns 0 if they are on several machines, or if no placement survives the loss of one.
pub fn machine_share(replication: Replication, cluster: &[FailureDomain], stopping: &[FailureDomain]) -> usize {
    let limits = Limits::new(replication, cluster.iter().copied());
    let is_one_machine = stopping.chunk_by(|a, b| a.machine == b.machine).count() == 1;
    if is_one_machine && limits.survives >= Some(Level::Machine) { limits.at(Level::Machine) } else { 0 }
}

/// Returns whether clients may read blocks from the container, now or after a write that is in flight.
fn holds_data(comparison: Comparison<'_>) -> bool {
    let container = comparison.container;
    let is_packed = matches!(container.replication.redundancy, Redundancy::EcPacked(_));
    match container.state {
        // Until a packed container is closed, its source has the blocks.
        ContainerState::Open | ContainerState::Closing => !is_packed,
        ContainerState::Closed => {
            container.may_have_blocks() || comparison.replicas.iter().any(|replica| replica.blocks > 0)
        }
        ContainerState::Deleting | ContainerState::Deleted => false,
    }
}

/// Returns whether deletes that are in flight cannot explain why `replica` differs from `other`.
fn lacks_blocks_of(replica: &ReplicaSummary, other: &ReplicaSummary, has_shards: bool) -> bool {
    match (replica.deleted, other.deleted) {
        (Some(ours), Some(theirs)) if ours != theirs => {
            replica.blocks.saturating_add(ours.saturating_sub(theirs)) < other.blocks
        }
        _ if replica.blocks != other.blocks => replica.blocks < other.blocks,
        _ if has_shards => replica.block_ids != other.block_ids,
        _ => replica.digest != other.digest,
    }
}

fn reliability(comparison: Comparison<'_>, member: DatanodeId, status: NodeStatus) -> Reliability {
    let container = comparison.container;
    let is_closed = container.state == ContainerState::Closed;
    let was_written = container.mark.is_some() || comparison.replicas.iter().any(|replica| replica.blocks > 0);
    let verified_if = |is_verified| if is_verified { Reliability::Complete } else { Reliability::Unverified };
    let replica = match comparison.replica_on(member) {
        _ if status == NodeStatus::Silent => return Reliability::Unusable,
        Some(replica) if replica.state == ReplicaState::Unhealthy => return Reliability::Unusable,
        Some(replica) if !replica.is_placeholder() => replica,
        // The container has a mark once all members have reported a block.
        None if container.state == ContainerState::Open && container.mark.is_none() => return Reliability::Complete,
        _ if is_closed || was_written => return Reliability::Unusable,
        // A delete of unused IDs leaves placeholders in an open container, and no report ever replaces them.
        _ => return verified_if(container.state == ContainerState::Open || status == NodeStatus::Steady),
    };
    if !is_closed {
        // Each member of an unclosed container has every committed block.
        let is_settled = container.state == ContainerState::Open || status == NodeStatus::Steady;
        return verified_if(is_settled || replica.is_healthy());
    }
    if comparison.healthy_members().all(|healthy| healthy.node != member) {
        return if replica.is_healthy() { Reliability::Unusable } else { Reliability::Unverified };
    }
    if let Redundancy::EcPacked(_) = container.replication.redundancy {
        let is_short = marks::is_short(container, replica.position, replica.blocks.into());
        return if is_short { Reliability::Unusable } else { Reliability::Complete };
    }
    let has_shards = container.replication.scheme().is_some();
    // Shards can differ for good, if a block that was never committed has too few of them.
    let is_merged = has_shards && replica.merge_token == comparison.token();
    verified_if(is_merged || !comparison.healthy_members().any(|other| lacks_blocks_of(replica, other, has_shards)))
}

/// Counts the members besides `without` whose replicas are at least as reliable as `least`.
fn count(
    comparison: Comparison<'_>,
    without: &[DatanodeId],
    status: &impl Fn(DatanodeId) -> NodeStatus,
    least: Reliability,
) -> usize {
    let members = comparison.container.members.iter().filter(|member| !without.contains(member));
    members.filter(|member| reliability(comparison, **member, status(**member)) >= least).count()
}

/// Returns why the container cannot do without the datanodes in `stopping`, if it cannot.
///
/// Up to the [`machine_share`] of its members may stop without leaving a spare, if all others are complete. Waiting
/// could not improve on that, as with `rs-6-3` on three machines.
pub fn obstacle(
    comparison: Comparison<'_>,
    stopping: &[DatanodeId],
    machine_share: usize,
    status: impl Fn(DatanodeId) -> NodeStatus,
) -> Option<Obstacle> {
    let container = comparison.container;
    let may_serve = |node: &DatanodeId| {
        let is_unknown = container.state < ContainerState::Closed || status(*node) == NodeStatus::Silent;
        container.has_member(*node) && is_unknown
            || comparison.replica_on(*node).is_some_and(|replica| !replica.is_placeholder())
    };
    if !stopping.iter().any(may_serve) || !holds_data(comparison) {
        return None;
    }
    let mut needed = replicas_needed(container.replication);
    let stopped = container.members.iter().filter(|member| stopping.contains(member)).count();
    if stopped <= machine_share {
        needed = needed.min(container.replication.replicas() - stopped);
    }
    if count(comparison, stopping, &status, Reliability::Complete) >= needed {
        return None;
    }
    Some(match count(comparison, stopping, &status, Reliability::Unverified) {
        usable if usable < container.replication.readable_from() => Obstacle::Unreadable,
        usable if usable < needed => Obstacle::NoRedundancy,
        _ => Obstacle::CatchingUp,
    })
}

/// Returns whether the container counts on a replica that `node` does not have.
pub fn lacks_replica_on(comparison: Comparison<'_>, node: DatanodeId) -> bool {
    let container = comparison.container;
    let is_written = container.reported && holds_data(comparison);
    is_written && container.has_member(node) && comparison.replica_on(node).is_none_or(ReplicaSummary::is_placeholder)
}

/// Returns whether a failed disk of `node` may hold blocks of the container that cannot be read without it.
pub fn may_depend_on_disk(
    comparison: Comparison<'_>,
    node: DatanodeId,
    status: impl Fn(DatanodeId) -> NodeStatus,
) -> bool {
    let container = comparison.container;
    // The SCM does not record former members, but a later epoch shows that there may be some.
    let may_have_been_member =
        container.has_member(node) || container.epoch > 1 && container.replication.replicas() > 1;
    if !may_have_been_member || !container.reported || !holds_data(comparison) {
        return false;
    }
    // A lost replica of an open container must not pass for one whose first report is still on its way.
    let lost = Vec::from_iter(lacks_replica_on(comparison, node).then_some(node));
    container.mark.as_ref().is_some_and(|mark| mark.is_lost)
        || count(comparison, &lost, &status, Reliability::Unverified) < container.replication.readable_from()
}

/// Returns whether the container has data and `node` is one of its members.
pub fn needs_member(comparison: Comparison<'_>, node: DatanodeId) -> bool {
    comparison.container.has_member(node) && holds_data(comparison)
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ContainerId;

    use super::Obstacle::{CatchingUp, NoRedundancy, Unreadable};
    use super::*;
    use crate::tables::container::Container;
    use crate::tables::container::ContainerState::{Closed, Closing, Deleting, Open};

    fn node(index: usize) -> DatanodeId {
        DatanodeId::from_bytes([index as u8; 16])
    }

    /// Builds a container with one member per letter:
    ///
    /// | Letter | The member |
    /// | --- | --- |
    /// | `c`, `o` | has a closed or an open replica with 10 blocks |
    /// | `d`, `l`, `x` | has applied one more delete; lacks a block; has another block in place of one |
    /// | `u`, `p`, `-` | has a corrupt replica; a placeholder; no replica |
    /// | `e` | has restarted and has an open placeholder |
    /// | `s`, `r` | is silent; has restarted and has an open replica |
    fn with_container<T>(
        (replication, state, letters): (&str, ContainerState, &str),
        decide: impl FnOnce(Comparison<'_>, &dyn Fn(DatanodeId) -> NodeStatus) -> T,
    ) -> T {
        let container = Container {
            id: ContainerId::new(7).unwrap(),
            state,
            replication: replication.parse().unwrap(),
            epoch: 1,
            members: (0..letters.len()).map(node).collect(),
            reserved_bytes: 0,
            next_local: 20,
            opened_ms: 1,
            spent_ms: 0,
            reported: true,
            large_blocks: false,
            mark: None,
        };
        let replica = |(index, letter): (usize, char)| {
            let (state, blocks, deleted, contents) = match letter {
                '-' => return None,
                'o' | 'r' => (ReplicaState::Open, 10, 0, 1),
                'd' => (ReplicaState::Closed, 9, 1, 2),
                'l' => (ReplicaState::Closed, 9, 0, 3),
                'x' => (ReplicaState::Closed, 10, 0, 4),
                'u' => (ReplicaState::Unhealthy, 10, 0, 1),
                'e' => (ReplicaState::Open, 0, 5, 0),
                'p' => (ReplicaState::Closed, 0, 0, 0),
                _ => (ReplicaState::Closed, 10, 0, 1),
            };
            Some(ReplicaSummary {
                node: node(index),
                incarnation: [0; 16],
                is_current: letter != 's',
                state,
                digest: (state != ReplicaState::Open).then_some([contents; 32]),
                position: if matches!(letter, 'p' | 'e') { 0 } else { index as u32 + 1 },
                blocks,
                deleted: Some(deleted),
                block_ids: contents.into(),
                merge_token: 0,
                revision: 0,
            })
        };
        let replicas: Vec<_> = letters.chars().enumerate().filter_map(replica).collect();
        let status = |id: DatanodeId| match letters.chars().nth(id.as_bytes()[0].into()) {
            Some('s') => NodeStatus::Silent,
            Some('r' | 'e') => NodeStatus::Restarted,
            _ => NodeStatus::Steady,
        };
        decide(Comparison { container: &container, replicas: &replicas }, &status)
    }

    const THREE: &str = "RATIS/THREE";
    const EC: &str = "EC/rs-3-2-1024k";

    #[test]
    fn stopping_must_leave_a_spare_complete_replica() {
        // The number is how many of the first members stop.
        for (container, stopping, expected) in [
            ((THREE, Closed, "ccc"), 1, None),
            ((THREE, Closed, "ccc"), 2, Some(NoRedundancy)),
            ((THREE, Closed, "ccc"), 3, Some(Unreadable)),
            ((THREE, Closed, "cc"), 1, Some(NoRedundancy)),
            ((THREE, Closed, "ccs"), 1, Some(NoRedundancy)),
            ((THREE, Closed, "scc"), 1, None),
            ((THREE, Closed, "cup"), 1, Some(Unreadable)),
            ((THREE, Closed, "pc-"), 1, None),
            ((THREE, Closed, "ccl"), 1, Some(CatchingUp)),
            ((THREE, Closed, "xcc"), 1, Some(CatchingUp)),
            ((THREE, Closed, "lcc"), 1, None),
            ((THREE, Closed, "cco"), 1, Some(CatchingUp)),
            ((THREE, Closed, "cdc"), 1, None),
            ((THREE, Closed, "dcc"), 1, None),
            ((THREE, Open, "oo-"), 1, None),
            ((THREE, Open, "oo"), 1, Some(NoRedundancy)),
            ((THREE, Open, "eee"), 1, None),
            ((THREE, Open, "ooe"), 1, Some(NoRedundancy)),
            ((THREE, Closing, "eee"), 1, Some(CatchingUp)),
            ((THREE, Closing, "ooo"), 1, None),
            ((THREE, Closing, "oor"), 1, Some(CatchingUp)),
            ((THREE, Closing, "oo-"), 1, Some(NoRedundancy)),
            ((THREE, Deleting, "c"), 1, None),
            (("RATIS/ONE", Closed, "c"), 1, Some(Unreadable)),
            ((EC, Closed, "ccccc"), 1, None),
            ((EC, Closed, "ccccc"), 2, Some(NoRedundancy)),
            ((EC, Closed, "cccss"), 1, Some(Unreadable)),
            ((EC, Closed, "ccccl"), 1, Some(CatchingUp)),
        ] {
            let stopping: Vec<_> = (0..stopping).map(node).collect();
            let found = with_container(container, |comparison, status| obstacle(comparison, &stopping, 0, status));
            assert_eq!(found, expected, "{container:?}, stopping {}", stopping.len());
        }
    }

    #[test]
    fn a_machine_may_stop_without_a_spare_if_no_placement_leaves_one() {
        const WIDE: &str = "EC/rs-6-3-1024k";
        let domain = |disk| FailureDomain { rack: 0, machine: disk / 4, disk };
        // Each machine has four disks. The first members stop, and are on the listed disks.
        for (container, machines, disks, expected) in [
            ((WIDE, Closed, "ccccccccc"), 3, &[0, 1, 2][..], None),
            ((WIDE, Closed, "ccccccccc"), 4, &[0, 1, 2], None),
            ((WIDE, Closed, "ccccccccc"), 5, &[0, 1, 2], Some(NoRedundancy)),
            ((WIDE, Closed, "ccccccccc"), 3, &[0, 1, 4], Some(NoRedundancy)),
            ((WIDE, Closed, "ccccccccc"), 3, &[0, 1, 2, 3], Some(Unreadable)),
            ((WIDE, Closed, "ccccccccl"), 3, &[0, 1, 2], Some(CatchingUp)),
            ((WIDE, Closed, "ccccccccs"), 3, &[0, 1, 2], Some(Unreadable)),
            ((WIDE, Closed, "ccccccccs"), 4, &[0, 1], Some(NoRedundancy)),
            ((THREE, Closed, "ccc"), 3, &[0, 1], Some(NoRedundancy)),
            ((THREE, Closed, "ccc"), 1, &[0, 1], Some(NoRedundancy)),
        ] {
            let cluster = Vec::from_iter((0..machines * 4).map(domain));
            let domains = Vec::from_iter(disks.iter().copied().map(domain));
            let share = machine_share(container.0.parse().unwrap(), &cluster, &domains);
            let stopping = Vec::from_iter((0..disks.len()).map(node));
            let found = with_container(container, |comparison, status| obstacle(comparison, &stopping, share, status));
            assert_eq!(found, expected, "{container:?} on {machines} machines, stopping {disks:?}");
        }
    }

    #[test]
    fn a_failed_disk_matters_only_if_the_other_replicas_are_not_enough() {
        // The disk belongs to the first member.
        for (container, expected) in [
            ((THREE, Closed, "ccc"), (false, false)),
            ((THREE, Closed, "-cs"), (true, false)),
            ((THREE, Closed, "pus"), (true, true)),
            ((THREE, Deleting, "-"), (false, false)),
            (("RATIS/ONE", Open, "-"), (true, true)),
            (("RATIS/ONE", Closed, "c"), (false, false)),
            ((EC, Closed, "-sccc"), (true, false)),
            ((EC, Closed, "-sscc"), (true, true)),
        ] {
            let found = with_container(container, |comparison, status| {
                (lacks_replica_on(comparison, node(0)), may_depend_on_disk(comparison, node(0), status))
            });
            assert_eq!(found, expected, "{container:?}");
        }
    }
}
