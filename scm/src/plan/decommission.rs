//! Explains why a datanode has not finished decommissioning or entering maintenance, and whether an admin has to act.
//!
//! Rack placement is never the reason. Replicas are spread over racks as far as possible ([`super::spread`]), but are
//! placed in any case.

use std::collections::BTreeSet;

use ozone_common::id::DatanodeId;

use super::compare::is_writable;
use super::outage::Outages;
use super::replication::{Holder, MissingReplica, RepairPlan, ReplicaStatus, plan};
use crate::tables::container::{Container, ContainerState};
use crate::tables::operational_state::OperationalState;

/// Number of consecutive replication failures after which a container is reported as failing.
const FAILURE_THRESHOLD: u32 = 3;

/// The reason why a container still needs a datanode. The reasons that require an admin's action come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum WaitReason {
    /// An admin stopped the replication manager.
    ManagerStopped,
    /// No replica is readable, or too few shards are.
    Unreadable,
    /// The container cannot be closed, because too few usable replicas are left.
    CannotClose,
    /// All other datanodes already have a replica of the container.
    NoDatanode,
    /// Other datanodes could take a replica, but none has enough free space.
    NoSpace,
    /// Replication of the container fails repeatedly.
    ReplicationFails,
    /// The SCM is still in safe mode after a start.
    SafeMode,
    /// The replication manager has not checked all containers since the operation started.
    Counting,
    /// The container's replicas are still being closed.
    Closing,
    /// A datanode that may have a replica has not reported. The wait ends when it reports or becomes DEAD.
    DatanodeUnresponsive,
    /// The missing replicas are in an offline rack or host, which may return.
    RackOffline,
    /// The container is queued for replication.
    Queued,
    /// A replication task is in progress.
    Replicating,
    /// The members still have to merge blocks and deletes that only some replicas hold.
    Merging,
    /// The new replica exists, and the container's membership is about to be updated.
    UpdatingMembers,
}

impl WaitReason {
    /// Returns the machine-readable name of the reason.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ManagerStopped => "REPLICATION_MANAGER_STOPPED",
            Self::Unreadable => "UNREADABLE",
            Self::CannotClose => "CANNOT_CLOSE",
            Self::NoDatanode => "NO_DATANODE",
            Self::NoSpace => "NO_ROOM",
            Self::ReplicationFails => "COPIES_FAIL",
            Self::SafeMode => "SAFE_MODE",
            Self::Counting => "COUNTING",
            Self::Closing => "CLOSING",
            Self::DatanodeUnresponsive => "SILENT_DATANODE",
            Self::RackOffline => "RACK_OFFLINE",
            Self::Queued => "QUEUED",
            Self::Replicating => "COPYING",
            Self::Merging => "MERGING",
            Self::UpdatingMembers => "SETTLING",
        }
    }

    /// Returns a description of the reason for admins.
    pub const fn description(self) -> &'static str {
        match self {
            Self::ManagerStopped => "the replication manager is stopped: run `ozone admin replicationmanager start`",
            Self::Unreadable => {
                "no replica is readable: bring back a datanode that has one, or accept the loss of the data"
            }
            Self::CannotClose => "too few healthy replicas to close the container: bring back or remove its datanodes",
            Self::NoDatanode => "every other datanode with a working disk already has a replica: add a datanode",
            Self::NoSpace => "no other datanode in service has enough free space: add disks or a datanode",
            Self::ReplicationFails => "replication fails repeatedly: see the datanode logs",
            Self::SafeMode => "the SCM is in safe mode",
            Self::Counting => "the replication manager is still checking containers",
            Self::Closing => "waiting for replicas to close",
            Self::DatanodeUnresponsive => "waiting until a datanode that may have a replica reports or becomes DEAD",
            Self::RackOffline => "waiting for an offline rack or host to return, at most for `scm.rack_dead_after`",
            Self::Queued => "queued for replication",
            Self::Replicating => "replication is in progress",
            Self::Merging => "replicas differ and are being merged; if this persists, see the datanode logs",
            Self::UpdatingMembers => "replication is complete; waiting for the membership update",
        }
    }

    /// Returns whether the wait lasts until an admin acts.
    pub const fn needs_admin(self) -> bool {
        matches!(
            self,
            Self::ManagerStopped
                | Self::Unreadable
                | Self::CannotClose
                | Self::NoDatanode
                | Self::NoSpace
                | Self::ReplicationFails
        )
    }
}

/// The cluster state that [`wait_reason`] needs in addition to the container.
#[derive(Clone, Copy, Debug)]
pub struct WaitContext<'a> {
    /// Whether the replication manager is running.
    pub repair_enabled: bool,
    /// Whether the container is being replicated to a datanode.
    pub is_replicating: bool,
    /// Number of consecutive failed replication tasks for the container.
    pub failures: u32,
    /// The datanodes that accept replicas, each with whether it has enough free space for this container.
    pub targets: &'a [(DatanodeId, bool)],
    /// The DEAD datanodes, whose replicas count as lost.
    pub dead: &'a BTreeSet<DatanodeId>,
    /// The datanodes that are offline together with their rack or host.
    pub outages: &'a Outages,
}

/// Returns why a container still needs a member that is leaving service, and the datanodes that the container is
/// waiting for.
pub fn wait_reason(
    container: &Container,
    holders: &[Holder],
    context: &WaitContext<'_>,
) -> (WaitReason, Vec<DatanodeId>) {
    let members = || holders.iter().filter(|holder| container.has_member(holder.node));
    if container.state < ContainerState::Closed {
        let is_lost = |holder: &&Holder| holder.is_corrupt() || context.dead.contains(&holder.node);
        let (lost, pending): (Vec<&Holder>, Vec<&Holder>) =
            members().filter(|holder| holder.healthy_digest().is_none()).partition(is_lost);
        let corrupt = lost.iter().filter(|holder| holder.is_corrupt()).count();
        let closed = container.members.len() - lost.len() - pending.len() + corrupt;
        let nodes = |group: Vec<&Holder>| group.into_iter().map(|holder| holder.node).collect();
        return match pending.is_empty() && closed < container.replication.readable_from() {
            true => (WaitReason::CannotClose, nodes(lost)),
            false => (WaitReason::Closing, nodes(pending)),
        };
    }
    let RepairPlan { missing, catch_up: update, new_members: changed, healthy_replicas: sound, .. } =
        plan(container, holders);
    let awaited: Vec<DatanodeId> =
        members().filter(|holder| holder.replica == ReplicaStatus::Awaited).map(|holder| holder.node).collect();
    if missing.is_empty() && changed.is_none() && sound < container.replication.readable_from() {
        return if awaited.is_empty() {
            (WaitReason::Unreadable, Vec::new())
        } else {
            (WaitReason::DatanodeUnresponsive, awaited)
        };
    }
    let is_possible = |missing: &MissingReplica, needs_space: bool| {
        let is_eligible = |(node, has_space): &(DatanodeId, bool)| {
            (*has_space || !needs_space) && missing.can_be_created_on(*node, container, holders)
        };
        missing.overwrite_on.is_some() || context.targets.iter().any(is_eligible)
    };
    // A datanode that was dropped during a write still has an open replica, which can be reused once it is closed.
    let is_unsettled = |holder: &&Holder| {
        let may_change = match holder.replica {
            ReplicaStatus::Reported(state, _) => is_writable(state),
            ReplicaStatus::Awaited => true,
            ReplicaStatus::Lost => false,
        };
        may_change && !container.has_member(holder.node) && holder.operation == OperationalState::InService
    };
    let unsettled: Vec<DatanodeId> = holders.iter().filter(is_unsettled).map(|holder| holder.node).collect();
    let has_target = |needs_space| update.is_some() || missing.iter().any(|missing| is_possible(missing, needs_space));
    let reason = match () {
        () if !context.repair_enabled => WaitReason::ManagerStopped,
        () if changed.is_some() || missing.is_empty() => WaitReason::UpdatingMembers,
        () if context.is_replicating => WaitReason::Replicating,
        () if context.outages.due(container, &missing, sound).is_empty() => {
            return (WaitReason::RackOffline, context.outages.awaited_members(container).collect());
        }
        () if context.failures >= FAILURE_THRESHOLD => WaitReason::ReplicationFails,
        () if has_target(true) => WaitReason::Queued,
        () if !unsettled.is_empty() => return (WaitReason::Closing, unsettled),
        () if has_target(false) => WaitReason::NoSpace,
        () => WaitReason::NoDatanode,
    };
    (reason, Vec::new())
}

#[cfg(test)]
mod tests {
    use ozone_proto::scm::v1::ReplicaState;

    use super::*;

    fn node(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }

    const CLOSED: ReplicaStatus = ReplicaStatus::Reported(ReplicaState::Closed, Some([7; 32]));
    const CORRUPT: ReplicaStatus = ReplicaStatus::Reported(ReplicaState::Unhealthy, None);
    const OPEN: ReplicaStatus = ReplicaStatus::Reported(ReplicaState::Open, None);

    /// Returns the wait reason and the number of awaited datanodes while the first member is being decommissioned.
    /// `replicas` has the status of each member's replica, and `others` says whether each other datanode has free
    /// space.
    fn check(
        replication: &str,
        state: ContainerState,
        replicas: &[ReplicaStatus],
        others: &[bool],
    ) -> (WaitReason, usize) {
        let members = 1..=replicas.len() as u8;
        let container = Container {
            state,
            reserved_bytes: 5,
            ..Container::closed(7, replication.parse().unwrap(), members.clone().map(node))
        };
        let holder = |(n, replica): (u8, &ReplicaStatus)| Holder {
            node: node(n),
            operation: if n == 1 { OperationalState::Decommissioning } else { OperationalState::InService },
            replica: replica.clone(),
            position: n.into(),
        };
        let holders: Vec<Holder> = members.clone().zip(replicas).map(holder).collect();
        // The members in service are listed too, although they cannot take a second replica.
        let others = members.skip(1).map(|n| (node(n), true)).chain((100..).map(node).zip(others.iter().copied()));
        let others: Vec<_> = others.collect();
        // Treat members with a lost replica as DEAD. A live member would be instructed to create an empty closed
        // replica.
        let dead = (2..).map(node).zip(&replicas[1..]).filter(|(_, replica)| **replica == ReplicaStatus::Lost);
        let dead = dead.map(|(node, _)| node).collect();
        let context = WaitContext {
            repair_enabled: true,
            is_replicating: false,
            failures: 0,
            targets: &others,
            dead: &dead,
            outages: &Outages::default(),
        };
        let (reason, awaited) = wait_reason(&container, &holders, &context);
        for (expected, context) in [
            (WaitReason::ManagerStopped, WaitContext { repair_enabled: false, ..context }),
            (WaitReason::Replicating, WaitContext { is_replicating: true, failures: 9, ..context }),
            (WaitReason::ReplicationFails, WaitContext { failures: FAILURE_THRESHOLD, ..context }),
        ] {
            let needs_replication = [WaitReason::Queued, WaitReason::NoSpace, WaitReason::NoDatanode].contains(&reason);
            if needs_replication {
                assert_eq!(wait_reason(&container, &holders, &context).0, expected);
            }
        }
        (reason, awaited.len())
    }

    #[test]
    fn reports_wait_reason_for_each_situation() {
        use ContainerState::{Closed, Closing};
        let [lost, awaited] = [ReplicaStatus::Lost, ReplicaStatus::Awaited];
        let three = |a: &ReplicaStatus, b: &ReplicaStatus, c: &ReplicaStatus| [a.clone(), b.clone(), c.clone()];
        for (state, replicas, others, expected) in [
            (Closed, three(&CLOSED, &CLOSED, &CLOSED), &[true][..], (WaitReason::Queued, 0)),
            (Closed, three(&CLOSED, &CLOSED, &CLOSED), &[false], (WaitReason::NoSpace, 0)),
            (Closed, three(&CLOSED, &CLOSED, &CLOSED), &[], (WaitReason::NoDatanode, 0)),
            // A member that lost its replica with a disk can receive a new one.
            (Closed, three(&CLOSED, &CLOSED, &lost), &[], (WaitReason::Queued, 0)),
            // The remaining blocks of the corrupt replica are copied to another datanode.
            (Closed, three(&CORRUPT, &lost, &lost), &[true], (WaitReason::Queued, 0)),
            (Closed, three(&lost, &lost, &lost), &[true], (WaitReason::Unreadable, 0)),
            (Closed, three(&CORRUPT, &awaited, &lost), &[true], (WaitReason::DatanodeUnresponsive, 1)),
            (Closing, three(&CLOSED, &OPEN, &awaited), &[true], (WaitReason::Closing, 2)),
            (Closing, three(&CORRUPT, &lost, &lost), &[true], (WaitReason::Closing, 0)),
            (Closing, three(&lost, &lost, &lost), &[true], (WaitReason::Closing, 1)),
        ] {
            assert_eq!(check("THREE", state, &replicas, others), expected, "{state} {replicas:?} {others:?}");
        }
        let mut shards = vec![CLOSED; 5];
        for (others, expected) in
            [(&[true][..], WaitReason::Queued), (&[false], WaitReason::NoSpace), (&[], WaitReason::NoDatanode)]
        {
            assert_eq!(check("rs-3-2-1024k", Closed, &shards, others).0, expected);
        }
        shards[2..].fill(lost);
        assert_eq!(check("rs-3-2-1024k", Closed, &shards, &[true]).0, WaitReason::Unreadable);
        assert_eq!(check("ONE", Closed, &[CLOSED], &[true]).0, WaitReason::Queued);
    }

    #[test]
    fn waits_for_dropped_member_instead_of_requiring_new_datanode() {
        let container = Container {
            epoch: 2,
            reserved_bytes: 5,
            ..Container::closed(7, "THREE".parse().unwrap(), [1, 2].map(node))
        };
        let dead = BTreeSet::new();
        let others = [(node(2), true), (node(3), true)];
        let context = WaitContext {
            repair_enabled: true,
            is_replicating: false,
            failures: 0,
            targets: &others,
            dead: &dead,
            outages: &Outages::default(),
        };
        for (dropped, expected) in [
            (OPEN, (WaitReason::Closing, vec![node(3)])),
            (ReplicaStatus::Awaited, (WaitReason::Closing, vec![node(3)])),
            (ReplicaStatus::Lost, (WaitReason::Queued, Vec::new())),
        ] {
            let holders =
                [(1, CLOSED, OperationalState::EnteringMaintenance(0)), (2, CLOSED, OperationalState::InService)]
                    .into_iter()
                    .chain([(3, dropped, OperationalState::InService)])
                    .map(|(n, replica, operation)| Holder { node: node(n), operation, replica, position: 0 });
            assert_eq!(wait_reason(&container, &holders.collect::<Vec<_>>(), &context), expected);
        }
    }

    #[test]
    fn reasons_that_need_an_admin_sort_first() {
        let all = [
            WaitReason::ManagerStopped,
            WaitReason::Unreadable,
            WaitReason::CannotClose,
            WaitReason::NoDatanode,
            WaitReason::NoSpace,
            WaitReason::ReplicationFails,
            WaitReason::SafeMode,
            WaitReason::Counting,
            WaitReason::Closing,
            WaitReason::DatanodeUnresponsive,
            WaitReason::Queued,
            WaitReason::Replicating,
            WaitReason::UpdatingMembers,
        ];
        assert!(all.is_sorted() && all.iter().map(|wait| wait.needs_admin()).rev().is_sorted());
    }
}
