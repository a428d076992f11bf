//! Explains why a datanode has not finished decommissioning or entering maintenance, and whether an admin has to act.
//!
//! Rack placement is never the reason. Replicas are spread over racks as far as possible ([`super::spread`]), but are
//! placed in any case.

use std::collections::BTreeSet;

use ozone_common::id::DatanodeId;
use ozone_proto::scm::v1::ReplicaState;

use super::replication::{Holder, Known, Missing, Plan, plan};
use crate::tables::container::{Container, ContainerState};
use crate::tables::operation::Operation;

/// Number of consecutive replication failures after which a container is reported as failing.
const FAILURES: u32 = 3;

/// The reason why a container still needs a datanode. The reasons that require an admin's action come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wait {
    /// An admin stopped the replication manager.
    Stopped,
    /// No replica is readable, or too few shards are.
    Unreadable,
    /// The container cannot be closed, because too few usable replicas are left.
    CannotClose,
    /// All other datanodes already have a replica of the container.
    NoDatanode,
    /// Other datanodes could take a replica, but none has enough free space.
    NoRoom,
    /// Replication of the container fails repeatedly.
    Fails,
    /// The SCM is still in safe mode after a start.
    SafeMode,
    /// The replication manager has not checked all containers since the operation started.
    Counting,
    /// The container's replicas are still being closed.
    Closing,
    /// A datanode that may have a replica has not reported. The wait ends when it reports or becomes DEAD.
    Silent,
    /// The container is queued for replication.
    Queued,
    /// A replication task is in progress.
    Copying,
    /// The members still have to merge blocks and deletes that only some replicas hold.
    Merging,
    /// The new replica exists, and the container's membership is about to be updated.
    Settling,
}

impl Wait {
    /// Returns the machine-readable name of the reason.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stopped => "REPLICATION_MANAGER_STOPPED",
            Self::Unreadable => "UNREADABLE",
            Self::CannotClose => "CANNOT_CLOSE",
            Self::NoDatanode => "NO_DATANODE",
            Self::NoRoom => "NO_ROOM",
            Self::Fails => "COPIES_FAIL",
            Self::SafeMode => "SAFE_MODE",
            Self::Counting => "COUNTING",
            Self::Closing => "CLOSING",
            Self::Silent => "SILENT_DATANODE",
            Self::Queued => "QUEUED",
            Self::Copying => "COPYING",
            Self::Merging => "MERGING",
            Self::Settling => "SETTLING",
        }
    }

    /// Returns a description of the reason for admins.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Stopped => "the replication manager is stopped: run `ozone admin replicationmanager start`",
            Self::Unreadable => {
                "no replica is readable: bring back a datanode that has one, or accept the loss of the data"
            }
            Self::CannotClose => "too few healthy replicas to close the container: bring back a datanode that has one",
            Self::NoDatanode => "every other datanode in service already has a replica: add a datanode",
            Self::NoRoom => "no other datanode in service has enough free space: add disks or a datanode",
            Self::Fails => "replication fails repeatedly: see the datanode logs",
            Self::SafeMode => "the SCM is in safe mode",
            Self::Counting => "the replication manager is still checking containers",
            Self::Closing => "waiting for replicas to close",
            Self::Silent => "waiting until a datanode that may have a replica reports or becomes DEAD",
            Self::Queued => "queued for replication",
            Self::Copying => "replication is in progress",
            Self::Merging => "replicas differ and are being merged; if this persists, see the datanode logs",
            Self::Settling => "replication is complete; waiting for the membership update",
        }
    }

    /// Returns whether the wait lasts until an admin acts.
    pub const fn needs_admin(self) -> bool {
        matches!(
            self,
            Self::Stopped | Self::Unreadable | Self::CannotClose | Self::NoDatanode | Self::NoRoom | Self::Fails
        )
    }
}

/// The cluster state that [`wait_reason`] needs in addition to the container.
#[derive(Clone, Copy, Debug)]
pub struct Around<'a> {
    /// Whether the replication manager is running.
    pub repairs: bool,
    /// Whether the container is being replicated to a datanode.
    pub copying: bool,
    /// Number of consecutive failed replication tasks for the container.
    pub failures: u32,
    /// The datanodes that accept replicas, each with whether it has enough free space for this container.
    pub others: &'a [(DatanodeId, bool)],
    /// The DEAD datanodes, whose replicas count as lost.
    pub dead: &'a BTreeSet<DatanodeId>,
}

/// Returns why a container still needs a member that is leaving service, and the datanodes that the container is
/// waiting for.
pub fn wait(container: &Container, holders: &[Holder], around: &Around<'_>) -> (Wait, Vec<DatanodeId>) {
    let members = || holders.iter().filter(|holder| container.has(holder.node));
    if container.state < ContainerState::Closed {
        let is_given_up = |holder: &&Holder| holder.is_damaged() || around.dead.contains(&holder.node);
        let (lost, left): (Vec<&Holder>, Vec<&Holder>) =
            members().filter(|holder| holder.sound().is_none()).partition(is_given_up);
        let damaged = lost.iter().filter(|holder| holder.is_damaged()).count();
        let closed = container.members.len() - lost.len() - left.len() + damaged;
        let nodes = |of: Vec<&Holder>| of.into_iter().map(|holder| holder.node).collect();
        return match left.is_empty() && closed < container.replication.readable_from() {
            true => (Wait::CannotClose, nodes(lost)),
            false => (Wait::Closing, nodes(left)),
        };
    }
    let Plan { missing, update, members: changed, sound, .. } = plan(container, holders);
    let silent: Vec<DatanodeId> =
        members().filter(|holder| holder.replica == Known::Awaited).map(|holder| holder.node).collect();
    if missing.is_empty() && changed.is_none() && sound < container.replication.readable_from() {
        return if silent.is_empty() { (Wait::Unreadable, Vec::new()) } else { (Wait::Silent, silent) };
    }
    let is_possible = |missing: &Missing, needs_room: bool| {
        let fits = |(node, has_room): &(DatanodeId, bool)| {
            (*has_room || !needs_room) && missing.can_be_on(*node, container, holders)
        };
        missing.renew.is_some() || around.others.iter().any(fits)
    };
    // A datanode that was dropped during a write still has an open replica, which can be reused once it is closed.
    let is_unsettled = |holder: &&Holder| {
        let may_change = match holder.replica {
            Known::Reported(state, _) => matches!(state, ReplicaState::Open | ReplicaState::Closing),
            Known::Awaited => true,
            Known::Lost => false,
        };
        may_change && !container.has(holder.node) && holder.operation == Operation::InService
    };
    let unsettled: Vec<DatanodeId> = holders.iter().filter(is_unsettled).map(|holder| holder.node).collect();
    let of_any = |needs_room| update.is_some() || missing.iter().any(|missing| is_possible(missing, needs_room));
    let why = match () {
        () if !around.repairs => Wait::Stopped,
        () if changed.is_some() || missing.is_empty() => Wait::Settling,
        () if around.copying => Wait::Copying,
        () if around.failures >= FAILURES => Wait::Fails,
        () if of_any(true) => Wait::Queued,
        () if !unsettled.is_empty() => return (Wait::Closing, unsettled),
        () if of_any(false) => Wait::NoRoom,
        () => Wait::NoDatanode,
    };
    (why, Vec::new())
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ContainerId;

    use super::*;

    fn node(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }

    const CLOSED: Known = Known::Reported(ReplicaState::Closed, Some([7; 32]));
    const DAMAGED: Known = Known::Reported(ReplicaState::Unhealthy, None);
    const OPEN: Known = Known::Reported(ReplicaState::Open, None);

    /// Returns the wait reason and the number of awaited datanodes while the first member is being decommissioned.
    /// `replicas` has the status of each member's replica, and `others` says whether each other datanode has free
    /// space.
    fn check(replication: &str, state: ContainerState, replicas: &[Known], others: &[bool]) -> (Wait, usize) {
        let members = 1..=replicas.len() as u8;
        let container = Container {
            id: ContainerId::new(7).unwrap(),
            state,
            replication: replication.parse().unwrap(),
            epoch: 1,
            members: members.clone().map(node).collect(),
            reserved_bytes: 5,
            next_local: 9,
            opened_ms: 1,
            spent_ms: 1,
            reported: true,
            large_blocks: false,
            mark: None,
        };
        let holder = |(n, replica): (u8, &Known)| Holder {
            node: node(n),
            operation: if n == 1 { Operation::Decommissioning } else { Operation::InService },
            replica: replica.clone(),
            place: n.into(),
        };
        let holders: Vec<Holder> = members.clone().zip(replicas).map(holder).collect();
        // The members in service are listed too, although they cannot take a second replica.
        let others = members.skip(1).map(|n| (node(n), true)).chain((100..).map(node).zip(others.iter().copied()));
        let others: Vec<_> = others.collect();
        // Treat members with a lost replica as DEAD. A live member would be instructed to create an empty closed
        // replica.
        let dead = (2..).map(node).zip(&replicas[1..]).filter(|(_, replica)| **replica == Known::Lost);
        let dead = dead.map(|(node, _)| node).collect();
        let around = Around { repairs: true, copying: false, failures: 0, others: &others, dead: &dead };
        let (found, on) = wait(&container, &holders, &around);
        for (other, around) in [
            (Wait::Stopped, Around { repairs: false, ..around }),
            (Wait::Copying, Around { copying: true, failures: 9, ..around }),
            (Wait::Fails, Around { failures: FAILURES, ..around }),
        ] {
            let is_about_copies = [Wait::Queued, Wait::NoRoom, Wait::NoDatanode].contains(&found);
            if is_about_copies {
                assert_eq!(wait(&container, &holders, &around).0, other);
            }
        }
        (found, on.len())
    }

    #[test]
    fn every_reason_is_told_and_whether_it_ends() {
        use ContainerState::{Closed, Closing};
        let [lost, silent] = [Known::Lost, Known::Awaited];
        let three = |a: &Known, b: &Known, c: &Known| [a.clone(), b.clone(), c.clone()];
        for (state, replicas, others, expected) in [
            (Closed, three(&CLOSED, &CLOSED, &CLOSED), &[true][..], (Wait::Queued, 0)),
            (Closed, three(&CLOSED, &CLOSED, &CLOSED), &[false], (Wait::NoRoom, 0)),
            (Closed, three(&CLOSED, &CLOSED, &CLOSED), &[], (Wait::NoDatanode, 0)),
            // A member that lost its replica with a disk can receive a new one.
            (Closed, three(&CLOSED, &CLOSED, &lost), &[], (Wait::Queued, 0)),
            // The remaining blocks of the corrupt replica are copied to another datanode.
            (Closed, three(&DAMAGED, &lost, &lost), &[true], (Wait::Queued, 0)),
            (Closed, three(&lost, &lost, &lost), &[true], (Wait::Unreadable, 0)),
            (Closed, three(&DAMAGED, &silent, &lost), &[true], (Wait::Silent, 1)),
            (Closing, three(&CLOSED, &OPEN, &silent), &[true], (Wait::Closing, 2)),
            (Closing, three(&DAMAGED, &lost, &lost), &[true], (Wait::Closing, 0)),
            (Closing, three(&lost, &lost, &lost), &[true], (Wait::Closing, 1)),
        ] {
            assert_eq!(check("THREE", state, &replicas, others), expected, "{state} {replicas:?} {others:?}");
        }
        let mut shards = vec![CLOSED; 5];
        for (others, expected) in [(&[true][..], Wait::Queued), (&[false], Wait::NoRoom), (&[], Wait::NoDatanode)] {
            assert_eq!(check("rs-3-2-1024k", Closed, &shards, others).0, expected);
        }
        shards[2..].fill(lost);
        assert_eq!(check("rs-3-2-1024k", Closed, &shards, &[true]).0, Wait::Unreadable);
        assert_eq!(check("ONE", Closed, &[CLOSED], &[true]).0, Wait::Queued);
    }

    #[test]
    fn who_was_dropped_from_an_open_container_is_no_reason_for_another_datanode() {
        let container = Container {
            id: ContainerId::new(7).unwrap(),
            state: ContainerState::Closed,
            replication: "THREE".parse().unwrap(),
            epoch: 2,
            members: [1, 2].map(node).to_vec(),
            reserved_bytes: 5,
            next_local: 9,
            opened_ms: 1,
            spent_ms: 1,
            reported: true,
            large_blocks: false,
            mark: None,
        };
        let dead = BTreeSet::new();
        let others = [(node(2), true), (node(3), true)];
        let around = Around { repairs: true, copying: false, failures: 0, others: &others, dead: &dead };
        for (dropped, expected) in [
            (OPEN, (Wait::Closing, vec![node(3)])),
            (Known::Awaited, (Wait::Closing, vec![node(3)])),
            (Known::Lost, (Wait::Queued, Vec::new())),
        ] {
            let holders = [(1, CLOSED, Operation::EnteringMaintenance(0)), (2, CLOSED, Operation::InService)]
                .into_iter()
                .chain([(3, dropped, Operation::InService)])
                .map(|(n, replica, operation)| Holder { node: node(n), operation, replica, place: 0 });
            assert_eq!(wait(&container, &holders.collect::<Vec<_>>(), &around), expected);
        }
    }

    #[test]
    fn what_needs_an_admin_comes_first() {
        let all = [
            Wait::Stopped,
            Wait::Unreadable,
            Wait::CannotClose,
            Wait::NoDatanode,
            Wait::NoRoom,
            Wait::Fails,
            Wait::SafeMode,
            Wait::Counting,
            Wait::Closing,
            Wait::Silent,
            Wait::Queued,
            Wait::Copying,
            Wait::Settling,
        ];
        assert!(all.is_sorted() && all.iter().map(|wait| wait.needs_admin()).rev().is_sorted());
    }
}
