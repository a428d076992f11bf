//! Decides the next step in a container's life cycle: when to start closing it, when it is CLOSED, and when to delete
//! it.

use std::collections::BTreeSet;

use ozone_common::id::DatanodeId;
use ozone_common::replication::Redundancy;
use ozone_proto::scm::v1::ReplicaState;

use crate::tables::container::{Container, ContainerState};

/// A replica as its datanode reported it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replica {
    /// The datanode that stores the replica.
    pub node: DatanodeId,
    /// The replica's state on that datanode.
    pub state: ReplicaState,
    /// Total size of the live blocks in bytes.
    pub used: u64,
    /// Whether the replica has blocks.
    pub content: Content,
}

/// Whether a replica has blocks, and if not, why it is empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// The replica has live blocks.
    Some,
    /// All blocks that the replica ever had were deleted.
    Emptied,
    /// The replica is a placeholder that a close command created. Its datanode may or may not have had blocks before.
    Hollow,
}

/// Delay before the replicas of a deleted container are removed. It lets reads finish that started before the blocks
/// were moved to another container.
const LINGER_MS: u64 = 10_000;

/// The parameters that decide when an open container is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Size in bytes at which a container is full.
    pub container_size: u64,
    /// Time allowed for writing allocated blocks. A container that allocated its last block this long ago is closed,
    /// however much was written.
    pub spent_close_ms: u64,
    /// Whether enough datanodes are available to place all replicas of a new container with this replication.
    pub full_placement: bool,
}

/// Minimum time that a degraded container (one with fewer replicas than new containers get) stays open. Its writers may
/// be unable to use datanodes that look healthy to the SCM.
const DEGRADED_MS: u64 = 3_000;

/// The next action for a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Propose [`crate::core::Command::CloseContainers`]. The string is the reason, for the log.
    Close(&'static str),
    /// Instruct these datanodes to close their replicas.
    CloseReplicas(Vec<DatanodeId>),
    /// Propose [`crate::core::Command::MarkClosed`] with the members that reported their replica as closed.
    MarkClosed(Vec<DatanodeId>),
    /// Propose [`crate::core::Command::DeleteEmptied`].
    Delete,
    /// Instruct these datanodes to remove their replicas.
    RemoveReplicas(Vec<DatanodeId>),
    /// Propose [`crate::core::Command::MarkDeleted`].
    MarkDeleted,
    /// No action is needed now.
    Nothing,
}

/// The action for a container that lost members before it was CLOSED.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Loss {
    /// No action is needed, or it was already taken.
    Nothing,
    /// Continue without these members by proposing [`crate::core::Command::DropMember`].
    Drop(Vec<DatanodeId>),
    /// Close the container. Too few members would remain, so the lost ones stay members: any of them may return with
    /// data that the others lose in the meantime.
    Close,
}

/// Decides how a container handles the loss of the datanodes in `lost`.
pub fn loss(container: &Container, lost: &BTreeSet<DatanodeId>) -> Loss {
    let (gone, left): (Vec<DatanodeId>, Vec<DatanodeId>) = container.members.iter().partition(|it| lost.contains(*it));
    match left.len() >= container.replication.min_replicas() {
        _ if gone.is_empty() => Loss::Nothing,
        true => Loss::Drop(gone),
        false if container.state == ContainerState::Open => Loss::Close,
        false => Loss::Nothing,
    }
}

/// Returns the next step for a container, given its reported replicas and the `lost` datanodes.
pub fn plan(
    container: &Container,
    replicas: &[Replica],
    lost: &BTreeSet<DatanodeId>,
    now_ms: u64,
    limits: &Limits,
) -> Step {
    let by = |node: DatanodeId| replicas.iter().find(|replica| replica.node == node);
    match container.state {
        ContainerState::Open => match close_reason(container, replicas, now_ms, limits) {
            Some(reason) => Step::Close(reason),
            None => Step::Nothing,
        },
        ContainerState::Closing => {
            let closed = |node: &DatanodeId| by(*node).is_some_and(|r| r.state == ReplicaState::Closed);
            let (mut done, waiting): (Vec<DatanodeId>, Vec<DatanodeId>) =
                container.members.iter().partition(|n| closed(n));
            // A corrupt replica never becomes CLOSED.
            let is_damaged = |node: &&DatanodeId| by(**node).is_some_and(|r| r.state == ReplicaState::Unhealthy);
            // Every member has all committed blocks, so lost or corrupt members can be replaced after the container is
            // closed.
            if waiting.iter().all(|node| lost.contains(node) || is_damaged(&node)) {
                let needed = container.replication.readable_from();
                if done.len() < needed {
                    // Count the corrupt replicas too, so that their remaining blocks can be recovered after the close.
                    done.extend(waiting.iter().filter(is_damaged));
                }
                if done.len() >= needed {
                    return Step::MarkClosed(done);
                }
            }
            // Also send the command to members without a replica. They create an empty closed replica, which rejects
            // late writes.
            let mut tell: Vec<DatanodeId> = waiting
                .into_iter()
                .filter(|node| by(*node).is_none_or(|r| matches!(r.state, ReplicaState::Open | ReplicaState::Closing)))
                .collect();
            tell.extend(outsiders_open(container, replicas));
            if tell.is_empty() { Step::Nothing } else { Step::CloseReplicas(tell) }
        }
        ContainerState::Deleting | ContainerState::Deleted => match replicas {
            _ if elapsed_ms(container.spent_ms, now_ms) < LINGER_MS => Step::Nothing,
            [] if container.state == ContainerState::Deleting => Step::MarkDeleted,
            [] => Step::Nothing,
            // This includes replicas on datanodes that return long after the deletion.
            _ => Step::RemoveReplicas(replicas.iter().map(|replica| replica.node).collect()),
        },
        ContainerState::Closed => {
            if is_emptied(container, replicas) {
                return Step::Delete;
            }
            // Close the replicas on datanodes that were offline when the container closed. If all replicas are
            // placeholders, send the command to all of them: a datanode whose disks are all back can now confirm that
            // it never had a block.
            let is_void = replicas.iter().all(|r| r.content == Content::Hollow);
            let may_tell = |r: &&Replica| is_void || matches!(r.state, ReplicaState::Open | ReplicaState::Closing);
            let tell: Vec<DatanodeId> = replicas.iter().filter(may_tell).map(|r| r.node).collect();
            if tell.is_empty() { Step::Nothing } else { Step::CloseReplicas(tell) }
        }
    }
}

/// Returns the time since `since_ms`. A time far in the future comes from a wrong clock and counts as long past.
pub(crate) fn elapsed_ms(since_ms: u64, now_ms: u64) -> u64 {
    const FUTURE_MS: u64 = 3_600_000;
    if since_ms > now_ms.saturating_add(FUTURE_MS) { u64::MAX } else { now_ms.saturating_sub(since_ms) }
}

/// Returns whether all blocks of the container were deleted.
///
/// Every member has all committed blocks, so one emptied member is proof. A placeholder is not, because the disk that
/// was offline when the container closed may return. For packed containers, the packer decides instead.
fn is_emptied(container: &Container, replicas: &[Replica]) -> bool {
    let content =
        |node: &DatanodeId| replicas.iter().find(|replica| replica.node == *node).map(|replica| replica.content);
    let all_empty = replicas.iter().all(|r| r.state == ReplicaState::Closed && r.content != Content::Some);
    let members: Option<Vec<Content>> = container.members.iter().map(content).collect();
    all_empty
        && members.is_some_and(|members| members.contains(&Content::Emptied))
        && !matches!(container.replication.redundancy, Redundancy::EcPacked(_))
}

/// Returns the datanodes that were dropped from the membership and still have an open replica.
fn outsiders_open<'a>(container: &'a Container, replicas: &'a [Replica]) -> impl Iterator<Item = DatanodeId> + 'a {
    replicas.iter().filter(|r| r.state == ReplicaState::Open && !container.has(r.node)).map(|r| r.node)
}

fn close_reason(container: &Container, replicas: &[Replica], now_ms: u64, limits: &Limits) -> Option<&'static str> {
    let members = || replicas.iter().filter(|replica| container.has(replica.node));
    if members().any(|r| !matches!(r.state, ReplicaState::Open | ReplicaState::Unspecified)) {
        return Some("a member's replica is no longer open");
    }
    if members().any(|r| r.used >= limits.container_size) {
        return Some("the container is full");
    }
    // A packed container allocates no blocks, and packing has no time limit.
    let is_packed = matches!(container.replication.redundancy, Redundancy::EcPacked(_));
    if !is_packed && container.spent_ms > 0 && elapsed_ms(container.spent_ms, now_ms) >= limits.spent_close_ms {
        return Some("all blocks are allocated and allocated_close_after has passed");
    }
    let is_young = elapsed_ms(container.opened_ms, now_ms) < DEGRADED_MS;
    if container.members.len() < container.replication.replicas() && limits.full_placement && !is_young {
        return Some("the container has fewer replicas than new containers get");
    }
    None
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ContainerId;

    use super::*;

    const LIMITS: Limits = Limits { container_size: 1000, spent_close_ms: 60, full_placement: true };

    fn node(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }

    fn container(state: ContainerState, members: &[u8], spent_ms: u64) -> Container {
        Container {
            id: ContainerId::new(7).unwrap(),
            state,
            replication: Redundancy::Three.into(),
            epoch: 1,
            members: members.iter().map(|n| node(*n)).collect(),
            reserved_bytes: 0,
            next_local: 9,
            opened_ms: 1,
            spent_ms,
            reported: true,
            large_blocks: false,
            mark: None,
        }
    }

    fn replica(n: u8, state: ReplicaState, used: u64) -> Replica {
        Replica { node: node(n), state, used, content: Content::Some }
    }

    #[test]
    fn a_container_goes_once_all_members_are_there_without_blocks() {
        use Content::{Emptied, Hollow, Some};
        use ReplicaState::{Closed, Unhealthy};
        for (replication, replicas, goes) in [
            ("3", &[(1, Closed, Emptied), (2, Closed, Emptied)][..], true),
            ("3", &[(1, Closed, Emptied), (2, Closed, Hollow)], true),
            ("3", &[(1, Closed, Hollow), (2, Closed, Hollow)], false),
            ("3", &[(1, Closed, Emptied)], false),
            ("3", &[(1, Closed, Emptied), (2, Closed, Some)], false),
            ("3", &[(1, Closed, Emptied), (2, Unhealthy, Emptied)], false),
            ("3", &[(1, Closed, Emptied), (2, Closed, Emptied), (3, Closed, Some)], false),
            ("3", &[(1, Closed, Hollow), (2, Closed, Hollow), (3, Closed, Emptied)], false),
            ("EC-PACKED/xor-2-1-1024k", &[(1, Closed, Emptied), (2, Closed, Emptied)], false),
        ] {
            let replication = replication.parse().unwrap();
            let closed = Container { replication, ..container(ContainerState::Closed, &[1, 2], 0) };
            let replicas =
                replicas.iter().map(|(n, state, content)| Replica { content: *content, ..replica(*n, *state, 0) });
            let step = plan(&closed, &replicas.collect::<Vec<_>>(), &BTreeSet::new(), 1, &LIMITS);
            assert_eq!(step == Step::Delete, goes, "{closed:?}: {step:?}");
        }
    }

    #[test]
    fn replicas_of_a_deleted_container_go_after_the_last_reads_whenever_they_turn_up() {
        let next = |state, now_ms, replicas: &[Replica]| {
            plan(&container(state, &[1, 2], 1000), replicas, &BTreeSet::new(), now_ms, &LIMITS)
        };
        let (replicas, later) =
            ([replica(1, ReplicaState::Closed, 5), replica(3, ReplicaState::Open, 0)], 1000 + LINGER_MS);
        for state in [ContainerState::Deleting, ContainerState::Deleted] {
            assert_eq!(next(state, later - 1, &replicas), Step::Nothing);
            assert_eq!(next(state, later, &replicas), Step::RemoveReplicas(vec![node(1), node(3)]));
        }
        assert_eq!(next(ContainerState::Deleting, later - 1, &[]), Step::Nothing);
        assert_eq!(next(ContainerState::Deleting, later, &[]), Step::MarkDeleted);
        assert_eq!(next(ContainerState::Deleted, later, &[]), Step::Nothing);
    }

    #[test]
    fn open_containers_close_for_a_reason() {
        use ReplicaState::{Closed, Open, Unhealthy};
        for (members, spent_ms, replicas, now_ms, full_placement, closes) in [
            (&[1, 2, 3][..], 0, &[][..], 1_000, true, false),
            (&[1, 2, 3], 0, &[replica(1, Open, 999), replica(2, Open, 0)], 1_000, true, false),
            (&[1, 2, 3], 0, &[replica(1, Open, 1000)], 1_000, true, true),
            (&[1, 2, 3], 0, &[replica(4, Open, 1000)], 1_000, true, false),
            (&[1, 2, 3], 0, &[replica(2, Closed, 0)], 1_000, true, true),
            (&[1, 2, 3], 0, &[replica(2, Unhealthy, 0)], 1_000, true, true),
            (&[1, 2, 3], 100, &[], 159, true, false),
            (&[1, 2, 3], 100, &[], 160, true, true),
            (&[1, 2], 0, &[], DEGRADED_MS, true, false),
            (&[1, 2], 0, &[], DEGRADED_MS + 1, true, true),
            (&[1, 2], 0, &[], DEGRADED_MS + 1, false, false),
        ] {
            let limits = Limits { full_placement, ..LIMITS };
            let step =
                plan(&container(ContainerState::Open, members, spent_ms), replicas, &BTreeSet::new(), now_ms, &limits);
            assert_eq!(
                matches!(step, Step::Close(_)),
                closes,
                "{members:?} {spent_ms} {replicas:?} {now_ms}: {step:?}"
            );
            assert!(closes || step == Step::Nothing);
        }
    }

    #[test]
    fn lost_members_are_dropped_while_there_are_enough_and_told_of_once() {
        use ContainerState::{Closing, Open};
        let lost = BTreeSet::from([node(1), node(2), node(9)]);
        for (state, members, expected) in [
            (Open, &[1, 3, 4][..], Loss::Drop(vec![node(1)])),
            (Closing, &[1, 3, 4], Loss::Drop(vec![node(1)])),
            (Open, &[1, 2, 3], Loss::Close),
            (Closing, &[1, 2, 3], Loss::Nothing),
            (Closing, &[2, 3], Loss::Nothing),
            (Open, &[2, 3], Loss::Close),
            (Open, &[3, 4, 5], Loss::Nothing),
        ] {
            assert_eq!(loss(&container(state, members, 0), &lost), expected, "{state} {members:?}");
        }
    }

    #[test]
    fn a_closing_container_waits_for_every_member_and_tells_those_that_lag() {
        use ReplicaState::{Closed, Closing, Open, Unhealthy};
        let none = BTreeSet::new();
        let closing = container(ContainerState::Closing, &[1, 2], 0);
        let all = [node(1), node(2)].to_vec();
        for (replicas, step) in [
            (&[][..], Step::CloseReplicas(all.clone())),
            (&[replica(1, Closed, 0)], Step::CloseReplicas(vec![node(2)])),
            (&[replica(1, Closed, 0), replica(2, Closing, 0)], Step::CloseReplicas(vec![node(2)])),
            (&[replica(1, Closed, 0), replica(2, Unhealthy, 0)], Step::MarkClosed(vec![node(1)])),
            (&[replica(1, Closed, 0), replica(2, Closed, 0)], Step::MarkClosed(all.clone())),
            (&[replica(1, Closed, 0), replica(3, Closed, 0)], Step::CloseReplicas(vec![node(2)])),
            (&[replica(1, Unhealthy, 0), replica(2, Unhealthy, 0)], Step::MarkClosed(all.clone())),
            (&[replica(1, Unhealthy, 0), replica(3, Open, 0)], Step::CloseReplicas(vec![node(2), node(3)])),
        ] {
            assert_eq!(plan(&closing, replicas, &none, 1, &LIMITS), step, "{replicas:?}");
        }
        let closed = container(ContainerState::Closed, &[1, 2], 0);
        assert_eq!(plan(&closed, &[replica(1, Closed, 0), replica(2, Closed, 0)], &none, 1, &LIMITS), Step::Nothing);
        assert_eq!(plan(&closed, &[replica(3, Open, 0)], &none, 1, &LIMITS), Step::CloseReplicas(vec![node(3)]));
        let hollow = |n| Replica { content: Content::Hollow, ..replica(n, Closed, 0) };
        assert_eq!(plan(&closed, &[hollow(1), hollow(2)], &none, 1, &LIMITS), Step::CloseReplicas(all));
        assert_eq!(plan(&closed, &[hollow(1), replica(2, Closed, 0)], &none, 1, &LIMITS), Step::Nothing);
    }

    #[test]
    fn lost_nodes_are_not_waited_for_while_the_others_suffice() {
        let coded = Container {
            replication: "rs-3-2-1024k".parse().unwrap(),
            ..container(ContainerState::Closing, &[1, 2, 3, 4, 5], 0)
        };
        let replicas: Vec<Replica> = (1..=5).map(|n| replica(n, ReplicaState::Closed, 0)).collect();
        let next = |count: usize, lost: &[u8]| {
            plan(&coded, &replicas[..count], &lost.iter().map(|n| node(*n)).collect(), 1, &LIMITS)
        };
        assert!(matches!(next(5, &[]), Step::MarkClosed(_)));
        assert!(matches!(next(4, &[]), Step::CloseReplicas(_)));
        assert!(matches!(next(3, &[4, 5]), Step::MarkClosed(_)));
        assert!(matches!(next(2, &[3, 4, 5]), Step::CloseReplicas(_)));
        let copied = container(ContainerState::Closing, &[1, 2], 0);
        let next = |lost: &[u8]| plan(&copied, &replicas[..1], &lost.iter().map(|n| node(*n)).collect(), 1, &LIMITS);
        assert_eq!(next(&[2]), Step::MarkClosed(vec![node(1)]));
        assert!(matches!(next(&[1]), Step::CloseReplicas(_)));
    }
}
