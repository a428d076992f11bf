//! What holds up a datanode that is to leave, or to be away. Admins have to know what they wait for, and whether it ends.
//!
//! Racks are no reason: replicas are kept apart as far as there is room ([`super::spread`]), and go somewhere in any case.

use std::collections::BTreeSet;

use ozone_common::id::DatanodeId;
use ozone_proto::scm::v1::ReplicaState;

use super::replication::{Holder, Known, Missing, Plan, plan};
use crate::tables::container::{Container, ContainerState};
use crate::tables::operation::Operation;

/// A container of which copies failed so often in a row is not merely unlucky.
const FAILURES: u32 = 3;

/// Why a container still needs a datanode. Those that do not end by themselves come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wait {
    /// Admins stopped the replication manager.
    Stopped,
    /// No copy, or too few shards, can be read.
    Unreadable,
    /// Its members cannot be closed: too few are left that are sound.
    CannotClose,
    /// All other datanodes have a replica of it.
    NoDatanode,
    /// There are others, all too full.
    NoRoom,
    /// Copies of it fail again and again.
    Fails,
    /// The SCM was started and has not heard of enough yet.
    SafeMode,
    /// Not all containers were looked at since the datanode is to leave.
    Counting,
    /// Members are still being closed.
    Closing,
    /// A datanode that may have it was not heard of; it is given up in a while.
    Silent,
    /// Its turn will come.
    Queued,
    /// A copy is on its way.
    Copying,
    /// The members have yet to take the blocks and deletes that only some replicas hold.
    Merging,
    /// A copy is there, and the record about to change.
    Settling,
}

impl Wait {
    /// For programs.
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

    /// For people.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Stopped => "the replication manager is stopped: `ozone admin replicationmanager start`",
            Self::Unreadable => "no copy can be read: bring a datanode back that has one, or give up what was in it",
            Self::CannotClose => "too few sound replicas are left to close it: bring a datanode back that has one",
            Self::NoDatanode => "every other datanode in service has a replica: add a datanode",
            Self::NoRoom => "no other datanode in service has room: add disks or a datanode",
            Self::Fails => "copies of it fail again and again: see the logs of the datanodes",
            Self::SafeMode => "the SCM is in safe mode",
            Self::Counting => "containers are being looked at",
            Self::Closing => "it is being closed",
            Self::Silent => "a datanode that may have it is silent, and given up in a while",
            Self::Queued => "its turn to be copied will come",
            Self::Copying => "it is being copied",
            Self::Merging => "its replicas differ and are being merged; if this lasts, see the logs of the datanodes",
            Self::Settling => "it is copied",
        }
    }

    /// Whether it stays so until somebody does something.
    pub const fn needs_admin(self) -> bool {
        matches!(
            self,
            Self::Stopped | Self::Unreadable | Self::CannotClose | Self::NoDatanode | Self::NoRoom | Self::Fails
        )
    }
}

/// What it depends on besides the container.
#[derive(Clone, Copy, Debug)]
pub struct Around<'a> {
    /// Whether anything is copied at all.
    pub repairs: bool,
    /// Whether a datanode has a copy on its way.
    pub copying: bool,
    /// How often in a row copies failed.
    pub failures: u32,
    /// Datanodes that take replicas, and whether they have room for this one.
    pub others: &'a [(DatanodeId, bool)],
    /// Those that were silent for so long that what they had counts as lost.
    pub dead: &'a BTreeSet<DatanodeId>,
}

/// Why a container needs a member that is to leave, and on whose answer that depends.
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
    // Who was dropped while it was written has a replica that is still open, and will do once that is closed.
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

    /// The first of the members leaves; what is known of their replicas, and of the others whether they have room.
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
        // Members in service can take nothing more of it.
        let others = members.skip(1).map(|n| (node(n), true)).chain((100..).map(node).zip(others.iter().copied()));
        let others: Vec<_> = others.collect();
        // Where a member that was heard of has none it is told to close an empty one.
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
            // One whose disk lost it can make it anew.
            (Closed, three(&CLOSED, &CLOSED, &lost), &[], (Wait::Queued, 0)),
            // What is left of it goes elsewhere.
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
