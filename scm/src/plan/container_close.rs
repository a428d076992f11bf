//! Decides the next step in a container's life cycle: when to start closing it, when it is CLOSED, and when to delete
//! it.

use std::collections::BTreeSet;

use ozone_common::id::DatanodeId;
use ozone_common::replication::Redundancy;
use ozone_proto::scm::v1::ReplicaState;

use super::compare::is_writable;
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
    HasBlocks,
    /// All blocks that the replica ever had were deleted.
    Emptied,
    /// The replica is a placeholder that a close command created. Its datanode may or may not have had blocks before.
    Placeholder,
}

/// Delay before the replicas of a deleted container are removed. It lets reads finish that started before the blocks
/// were moved to another container.
const REMOVAL_DELAY_MS: u64 = 10_000;

/// The parameters that decide when an open container is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CloseLimits {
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
const DEGRADED_OPEN_MIN_MS: u64 = 3_000;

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
pub enum LossAction {
    /// No action is needed, or it was already taken.
    Nothing,
    /// Continue without these members by proposing [`crate::core::Command::DropMember`].
    Drop(Vec<DatanodeId>),
    /// Close the container. Too few members would remain, so the lost ones stay members: any of them may return with
    /// data that the others lose in the meantime.
    Close,
}

/// Decides how a container handles the loss of the datanodes in `lost`.
pub fn plan_member_loss(container: &Container, lost: &BTreeSet<DatanodeId>) -> LossAction {
    let (lost_members, remaining): (Vec<DatanodeId>, Vec<DatanodeId>) =
        container.members.iter().partition(|member| lost.contains(*member));
    match remaining.len() >= container.replication.min_replicas() {
        _ if lost_members.is_empty() => LossAction::Nothing,
        true => LossAction::Drop(lost_members),
        false if container.state == ContainerState::Open => LossAction::Close,
        false => LossAction::Nothing,
    }
}

/// Returns the next step for a container, given its reported replicas and the `lost` datanodes.
pub fn plan(
    container: &Container,
    replicas: &[Replica],
    lost: &BTreeSet<DatanodeId>,
    now_ms: u64,
    limits: &CloseLimits,
) -> Step {
    let replica_on = |node: DatanodeId| replicas.iter().find(|replica| replica.node == node);
    match container.state {
        ContainerState::Open => match close_reason(container, replicas, now_ms, limits) {
            Some(reason) => Step::Close(reason),
            None => Step::Nothing,
        },
        ContainerState::Closing => {
            let closed = |node: &DatanodeId| replica_on(*node).is_some_and(|r| r.state == ReplicaState::Closed);
            let (mut done, waiting): (Vec<DatanodeId>, Vec<DatanodeId>) =
                container.members.iter().partition(|n| closed(n));
            // A corrupt replica never becomes CLOSED.
            let is_corrupt =
                |node: &&DatanodeId| replica_on(**node).is_some_and(|r| r.state == ReplicaState::Unhealthy);
            // Every member has all committed blocks, so lost or corrupt members can be replaced after the container is
            // closed.
            if waiting.iter().all(|node| lost.contains(node) || is_corrupt(&node)) {
                let needed = container.replication.readable_from();
                if done.len() < needed {
                    // Count the corrupt replicas too, so that their remaining blocks can be recovered after the close.
                    done.extend(waiting.iter().filter(is_corrupt));
                }
                if done.len() >= needed {
                    return Step::MarkClosed(done);
                }
            }
            // Also send the command to members without a replica. They create an empty closed replica, which rejects
            // late writes.
            let mut targets: Vec<DatanodeId> =
                waiting.into_iter().filter(|node| replica_on(*node).is_none_or(|r| is_writable(r.state))).collect();
            targets.extend(non_members_with_open_replica(container, replicas));
            if targets.is_empty() { Step::Nothing } else { Step::CloseReplicas(targets) }
        }
        ContainerState::Deleting | ContainerState::Deleted => match replicas {
            _ if elapsed_ms(container.spent_ms, now_ms) < REMOVAL_DELAY_MS => Step::Nothing,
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
            let only_placeholders = replicas.iter().all(|r| r.content == Content::Placeholder);
            let needs_close = |r: &&Replica| only_placeholders || is_writable(r.state);
            let targets: Vec<DatanodeId> = replicas.iter().filter(needs_close).map(|r| r.node).collect();
            if targets.is_empty() { Step::Nothing } else { Step::CloseReplicas(targets) }
        }
    }
}

/// Returns whether a CLOSING container waits only for datanodes that an admin has `removed`. It is then closed with
/// too few replicas, so that it can be repaired or pruned like any other.
pub fn is_abandoned(container: &Container, replicas: &[Replica], removed: &BTreeSet<DatanodeId>) -> bool {
    let has_stopped = |node: &DatanodeId| replicas.iter().any(|it| it.node == *node && !is_writable(it.state));
    // The packer aborts a packing that has lost too many members.
    !matches!(container.replication.redundancy, Redundancy::EcPacked(_))
        && container.members.iter().all(|member| removed.contains(member) || has_stopped(member))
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
    let all_empty = replicas.iter().all(|r| r.state == ReplicaState::Closed && r.content != Content::HasBlocks);
    let members: Option<Vec<Content>> = container.members.iter().map(content).collect();
    all_empty
        && members.is_some_and(|members| members.contains(&Content::Emptied))
        && !matches!(container.replication.redundancy, Redundancy::EcPacked(_))
}

/// Returns the datanodes that were dropped from the membership and still have an open replica.
fn non_members_with_open_replica<'a>(
    container: &'a Container,
    replicas: &'a [Replica],
) -> impl Iterator<Item = DatanodeId> + 'a {
    replicas.iter().filter(|r| r.state == ReplicaState::Open && !container.has_member(r.node)).map(|r| r.node)
}

fn close_reason(
    container: &Container,
    replicas: &[Replica],
    now_ms: u64,
    limits: &CloseLimits,
) -> Option<&'static str> {
    let members = || replicas.iter().filter(|replica| container.has_member(replica.node));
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
    let is_young = elapsed_ms(container.opened_ms, now_ms) < DEGRADED_OPEN_MIN_MS;
    if container.members.len() < container.replication.replicas() && limits.full_placement && !is_young {
        return Some("the container has fewer replicas than new containers get");
    }
    None
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ContainerId;

    use super::*;

    const LIMITS: CloseLimits = CloseLimits { container_size: 1000, spent_close_ms: 60, full_placement: true };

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
        Replica { node: node(n), state, used, content: Content::HasBlocks }
    }

    #[test]
    fn container_is_abandoned_once_it_waits_only_for_removed_datanodes() {
        use ReplicaState::{Closed, Open};
        for (replication, state, removed, expected) in [
            ("xor-2-1-1024k", Closed, &[2, 3][..], true),
            ("xor-2-1-1024k", Closed, &[2], false),
            ("xor-2-1-1024k", Open, &[2, 3], false),
            ("EC-PACKED/xor-2-1-1024k", Closed, &[2, 3], false),
        ] {
            let replication = replication.parse().unwrap();
            let closing = Container { replication, ..container(ContainerState::Closing, &[1, 2, 3], 0) };
            let removed = removed.iter().map(|n| node(*n)).collect();
            assert_eq!(is_abandoned(&closing, &[replica(1, state, 5)], &removed), expected, "{state:?} {removed:?}");
        }
    }

    #[test]
    fn deletes_container_once_all_members_report_no_blocks() {
        use Content::{Emptied, HasBlocks, Placeholder};
        use ReplicaState::{Closed, Unhealthy};
        for (replication, replicas, is_deleted) in [
            ("3", &[(1, Closed, Emptied), (2, Closed, Emptied)][..], true),
            ("3", &[(1, Closed, Emptied), (2, Closed, Placeholder)], true),
            ("3", &[(1, Closed, Placeholder), (2, Closed, Placeholder)], false),
            ("3", &[(1, Closed, Emptied)], false),
            ("3", &[(1, Closed, Emptied), (2, Closed, HasBlocks)], false),
            ("3", &[(1, Closed, Emptied), (2, Unhealthy, Emptied)], false),
            ("3", &[(1, Closed, Emptied), (2, Closed, Emptied), (3, Closed, HasBlocks)], false),
            ("3", &[(1, Closed, Placeholder), (2, Closed, Placeholder), (3, Closed, Emptied)], false),
            ("EC-PACKED/xor-2-1-1024k", &[(1, Closed, Emptied), (2, Closed, Emptied)], false),
        ] {
            let replication = replication.parse().unwrap();
            let closed = Container { replication, ..container(ContainerState::Closed, &[1, 2], 0) };
            let replicas =
                replicas.iter().map(|(n, state, content)| Replica { content: *content, ..replica(*n, *state, 0) });
            let step = plan(&closed, &replicas.collect::<Vec<_>>(), &BTreeSet::new(), 1, &LIMITS);
            assert_eq!(step == Step::Delete, is_deleted, "{closed:?}: {step:?}");
        }
    }

    #[test]
    fn removes_replicas_of_deleted_container_after_delay() {
        let next = |state, now_ms, replicas: &[Replica]| {
            plan(&container(state, &[1, 2], 1000), replicas, &BTreeSet::new(), now_ms, &LIMITS)
        };
        let (replicas, later) =
            ([replica(1, ReplicaState::Closed, 5), replica(3, ReplicaState::Open, 0)], 1000 + REMOVAL_DELAY_MS);
        for state in [ContainerState::Deleting, ContainerState::Deleted] {
            assert_eq!(next(state, later - 1, &replicas), Step::Nothing);
            assert_eq!(next(state, later, &replicas), Step::RemoveReplicas(vec![node(1), node(3)]));
        }
        assert_eq!(next(ContainerState::Deleting, later - 1, &[]), Step::Nothing);
        assert_eq!(next(ContainerState::Deleting, later, &[]), Step::MarkDeleted);
        assert_eq!(next(ContainerState::Deleted, later, &[]), Step::Nothing);
    }

    #[test]
    fn closes_open_container_when_full_spent_or_degraded() {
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
            (&[1, 2], 0, &[], DEGRADED_OPEN_MIN_MS, true, false),
            (&[1, 2], 0, &[], DEGRADED_OPEN_MIN_MS + 1, true, true),
            (&[1, 2], 0, &[], DEGRADED_OPEN_MIN_MS + 1, false, false),
        ] {
            let limits = CloseLimits { full_placement, ..LIMITS };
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
    fn drops_lost_members_only_if_enough_remain() {
        use ContainerState::{Closing, Open};
        let lost = BTreeSet::from([node(1), node(2), node(9)]);
        for (state, members, expected) in [
            (Open, &[1, 3, 4][..], LossAction::Drop(vec![node(1)])),
            (Closing, &[1, 3, 4], LossAction::Drop(vec![node(1)])),
            (Open, &[1, 2, 3], LossAction::Close),
            (Closing, &[1, 2, 3], LossAction::Nothing),
            (Closing, &[2, 3], LossAction::Nothing),
            (Open, &[2, 3], LossAction::Close),
            (Open, &[3, 4, 5], LossAction::Nothing),
        ] {
            assert_eq!(plan_member_loss(&container(state, members, 0), &lost), expected, "{state} {members:?}");
        }
    }

    #[test]
    fn closing_container_sends_close_until_every_member_is_closed() {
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
        let placeholder = |n| Replica { content: Content::Placeholder, ..replica(n, Closed, 0) };
        assert_eq!(plan(&closed, &[placeholder(1), placeholder(2)], &none, 1, &LIMITS), Step::CloseReplicas(all));
        assert_eq!(plan(&closed, &[placeholder(1), replica(2, Closed, 0)], &none, 1, &LIMITS), Step::Nothing);
    }

    #[test]
    fn closes_without_lost_members_if_still_readable() {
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
        let replicated = container(ContainerState::Closing, &[1, 2], 0);
        let next =
            |lost: &[u8]| plan(&replicated, &replicas[..1], &lost.iter().map(|n| node(*n)).collect(), 1, &LIMITS);
        assert_eq!(next(&[2]), Step::MarkClosed(vec![node(1)]));
        assert!(matches!(next(&[1]), Step::CloseReplicas(_)));
    }
}
