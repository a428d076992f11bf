//! Maintains the high-water mark of a container's contents, and detects that all replicas were rolled back.
//!
//! A delete turns a live block into a tombstone or adds a tombstone for an unused id. Therefore, neither the number of
//! tombstones nor the sum of blocks and tombstones ever decreases, unless a replica loses state.

use bytes::Bytes;
use ozone_common::replication::Redundancy;

use super::compare::{Comparison, ReplicaSummary};
use crate::tables::container::{Container, ContainerState};
use crate::tables::container_mark::{Mark, SoleReplica};

/// The result of comparing a container's replicas with its mark.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MarkReview {
    /// Whether the members hold less than the mark, and no reported replica can supply the difference.
    pub rolled_back: bool,
    /// The mark to record, if it changes.
    pub update: Option<Mark>,
}

fn lacks_ids(mark: &Mark, blocks: u32, deleted: u32) -> bool {
    u64::from(blocks) + u64::from(deleted) < u64::from(mark.blocks) + u64::from(mark.deleted)
}

fn is_below(mark: &Mark, blocks: u32, deleted: u32) -> bool {
    deleted < mark.deleted || lacks_ids(mark, blocks, deleted)
}

/// Returns the recorded number of blocks in the shard at the 1-based `position` of a packed container.
pub fn shard_blocks(container: &Container, position: u32) -> Option<u32> {
    container.mark.as_ref()?.shards.get(position.checked_sub(1)? as usize).copied()
}

/// Returns whether a shard of a packed container has fewer blocks than were written to it.
pub fn is_short(container: &Container, position: u32, blocks: u64) -> bool {
    shard_blocks(container, position).is_some_and(|expected| blocks < expected.into())
}

/// Returns whether deletes explain why a replica has no blocks. Returns true if the mark cannot decide this.
pub fn explains_emptiness(container: &Container, deleted: Option<u32>) -> bool {
    let (Some(mark), Some(deleted)) = (&container.mark, deleted) else { return true };
    !mark.is_lost && !mark.is_provisional && !is_below(mark, 0, deleted)
}

/// Returns the new mark for a replica that takes over after all members were lost, if the current mark cannot prove
/// that the replica is complete.
///
/// The replica may have been dropped from a write. The new mark is set above its contents, so that it counts as
/// incomplete.
pub fn for_survivor(comparison: Comparison<'_>, survivor: &ReplicaSummary) -> Option<Mark> {
    let container = comparison.container;
    let is_unsure = match &container.mark {
        Some(mark) => !mark.is_final && mark.blocks > 0,
        None => container.members.iter().all(|member| comparison.replica_on(*member).is_none()),
    };
    let mark = container.mark.clone().unwrap_or_default();
    is_unsure.then(|| Mark { blocks: mark.blocks.max(survivor.blocks + 1), is_final: true, is_lost: true, ..mark })
}

/// Compares the replicas with the mark. `awaits_member` is true if a member may still report a replica.
pub fn review(comparison: Comparison<'_>, awaits_member: bool) -> MarkReview {
    let container = comparison.container;
    let mark = container.mark.clone().unwrap_or_default();
    let review = match (container.replication.redundancy, container.state) {
        (_, ContainerState::Closed) if mark.is_provisional => review_provisional(comparison, &mark),
        _ if mark.is_provisional => MarkReview::default(),
        (Redundancy::EcPacked(_), ContainerState::Closed) => review_packed(comparison, &mark),
        (Redundancy::EcPacked(_), _) => MarkReview::default(),
        (_, ContainerState::Closed) => review_closed(comparison, &mark, awaits_member),
        _ => {
            let members = container.members.iter().map(|member| comparison.replica_on(*member));
            let raised = members.collect::<Option<Vec<_>>>().and_then(|members| raise(&mark, &members, false));
            MarkReview { rolled_back: false, update: raised.filter(|raised| raised.blocks > 0) }
        }
    };
    MarkReview { update: review.update.filter(|update| Some(update) != container.mark.as_ref()), ..review }
}

/// Returns a mark for the contents that all `members` hold, or `None` if that would be below the current mark.
fn raise(mark: &Mark, members: &[&ReplicaSummary], is_final: bool) -> Option<Mark> {
    let blocks = members.iter().map(|member| member.blocks).min()?;
    // `None` is the smallest `Option`, so one datanode that does not count tombstones prevents a new mark.
    let deleted = members.iter().map(|member| member.deleted).min()??;
    (!is_below(mark, blocks, deleted)).then(|| Mark { blocks, deleted, is_final, ..Mark::default() })
}

/// Reviews a closed container whose members may lack blocks. With a single replica it counts as incomplete, which is
/// recorded before that replica is copied.
fn review_provisional(comparison: Comparison<'_>, mark: &Mark) -> MarkReview {
    let holders = Vec::from_iter(comparison.replicas.iter().filter(|replica| !replica.is_placeholder()));
    let sole_replica = match holders[..] {
        [only] if !mark.is_lost => Some(SoleReplica {
            datanode: Bytes::copy_from_slice(only.node.as_bytes()),
            epoch: comparison.container.epoch,
        }),
        _ => mark.sole_replica.clone(),
    };
    let is_lost = mark.is_lost || holders.len() == 1;
    let update = Mark { is_lost, is_provisional: is_lost || holders.is_empty(), sole_replica, ..mark.clone() };
    MarkReview { rolled_back: is_lost, update: Some(update) }
}

fn review_closed(comparison: Comparison<'_>, mark: &Mark, awaits_member: bool) -> MarkReview {
    let container = comparison.container;
    let members: Vec<&ReplicaSummary> = comparison.healthy_members().collect();
    let is_readable = members.len() >= container.replication.readable_from();
    let below =
        |replica: &ReplicaSummary| replica.deleted.is_some_and(|deleted| is_below(mark, replica.blocks, deleted));
    if mark.is_lost {
        return review_lost(comparison, mark, &members);
    }
    if !is_readable || comparison.members_differ() || comparison.uncovered().next().is_some() {
        return MarkReview::default();
    }
    if members.iter().any(|member| below(member)) {
        // A new leader's reports may be slightly older than the mark, but then they do not show fewer live blocks.
        let lacks_blocks = |member: &&ReplicaSummary| {
            member.blocks < mark.blocks && member.deleted.is_some_and(|deleted| lacks_ids(mark, member.blocks, deleted))
        };
        let is_lost = !awaits_member && members.iter().any(lacks_blocks);
        let held = members.iter().map(|member| member.blocks).min().unwrap_or(0);
        return MarkReview { rolled_back: true, update: is_lost.then(|| Mark { is_lost, held, ..mark.clone() }) };
    }
    let is_complete = members.len() == container.members.len() && members.iter().any(|member| !member.is_placeholder());
    MarkReview { rolled_back: false, update: raise(mark, &members, true).filter(|_| is_complete) }
}

/// Reviews a container whose blocks were found missing. `members` are its healthy members.
fn review_lost(comparison: Comparison<'_>, mark: &Mark, members: &[&ReplicaSummary]) -> MarkReview {
    let replication = comparison.container.replication;
    let is_readable = members.len() >= replication.readable_from();
    // Tombstones of unused ids raise the sum as well, so only live blocks prove that the lost ones are back.
    let is_back = |replica: &ReplicaSummary| {
        replica.blocks >= mark.blocks
            && !replica.deleted.is_some_and(|deleted| lacks_ids(mark, replica.blocks, deleted))
    };
    let is_restored = match replication.scheme() {
        None => comparison.sources().any(|replica| replica.is_healthy() && is_back(replica)),
        Some(_) => is_readable && members.iter().all(|member| is_back(member)),
    };
    if is_restored {
        return MarkReview { rolled_back: false, update: Some(Mark { is_lost: false, held: 0, ..mark.clone() }) };
    }
    let level = raise(&Mark::default(), members, true).filter(|_| is_readable && !comparison.members_differ());
    let update = level.and_then(|level| {
        // Blocks that were deleted from the members since the last review do not have to come back.
        let newly_deleted = mark.held.saturating_sub(level.blocks).min(mark.blocks);
        let blocks = mark.blocks - newly_deleted;
        let deleted = mark.deleted + newly_deleted;
        (level.deleted >= deleted).then(|| Mark { blocks, deleted, held: level.blocks, ..mark.clone() })
    });
    MarkReview { rolled_back: true, update }
}

fn review_packed(comparison: Comparison<'_>, mark: &Mark) -> MarkReview {
    let container = comparison.container;
    let mut shards = mark.shards.clone();
    shards.resize(container.members.len(), 0);
    for replica in comparison.sources() {
        if let Some(blocks) = replica.position.checked_sub(1).and_then(|index| shards.get_mut(index as usize)) {
            *blocks = replica.blocks.max(*blocks);
        }
    }
    // Every parity shard has one block for each group.
    let parity = shards.get_mut(container.replication.readable_from()..).unwrap_or_default();
    let groups = parity.iter().copied().max().unwrap_or(0);
    parity.fill(groups);
    let is_short = |member: &&ReplicaSummary| is_short(container, member.position, member.blocks.into());
    let (short, complete): (Vec<_>, Vec<_>) = comparison.healthy_members().partition(is_short);
    MarkReview {
        rolled_back: !short.is_empty() && complete.len() < container.replication.readable_from(),
        update: Some(Mark { shards, is_final: true, ..Mark::default() }),
    }
}
