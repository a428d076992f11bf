//! Compares the replicas of a closed container, and prevents a repair plan from removing a replica that holds unique
//! data.
//!
//! Reports only show *that* replicas differ. Datanodes resolve the difference with a merge: the target lists the other
//! replicas and fetches the blocks and deletes that it lacks. A merge carries a token that identifies the set of
//! replicas, and the target reports the token once nothing is left to fetch. A replica is *covered*, and may be removed
//! or replaced, when every healthy member either equals it or reports the current token.
//!
//! The token changes when a replica appears, disappears or gains blocks, when a datanode restarts, and when the members
//! change. Deletes leave it unchanged, because they cannot add data to a replica.

use std::hash::{DefaultHasher, Hash, Hasher};

use ozone_common::id::DatanodeId;
use ozone_common::replication::Redundancy;
use ozone_proto::scm::v1::ReplicaState;

use super::replication::{ContainerHealth, RepairPlan};
use crate::tables::container::Container;

/// Returns whether a replica in `state` may still accept writes.
pub fn is_writable(state: ReplicaState) -> bool {
    matches!(state, ReplicaState::Open | ReplicaState::Closing)
}

/// The properties of a reported replica that a comparison needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaSummary {
    /// The datanode that stores the replica.
    pub node: DatanodeId,
    /// Identifies the current run of the datanode's process.
    pub incarnation: [u8; 16],
    /// Whether the report is up to date, because the datanode is connected and not STALE.
    pub is_current: bool,
    /// The replica's state.
    pub state: ReplicaState,
    /// The digest of the replica's blocks, which is available once the replica is closed.
    pub digest: Option<[u8; 32]>,
    /// The replica's 1-based position among the members, or 0 if it is unknown. With erasure coding, this is its shard.
    pub position: u32,
    /// Number of live blocks.
    pub blocks: u32,
    /// Number of block ids with a tombstone, if the datanode counts them.
    pub deleted: Option<u32>,
    /// Sum of hashes of the live blocks' ids.
    pub block_ids: u32,
    /// The token of the replica's last complete merge.
    pub merge_token: u32,
    /// Number of merges that added blocks to the replica.
    pub revision: u32,
}

impl ReplicaSummary {
    /// Returns whether the replica is an empty placeholder, created by a datanode that may have had a real replica
    /// before.
    pub const fn is_placeholder(&self) -> bool {
        self.position == 0 && self.blocks == 0
    }

    /// Returns whether the replica is closed and not corrupt.
    pub fn is_healthy(&self) -> bool {
        self.state == ReplicaState::Closed && self.digest.is_some()
    }

    /// Returns whether a merge can read from the replica now.
    fn is_source(&self) -> bool {
        self.is_current && (self.is_healthy() || self.state == ReplicaState::Unhealthy)
    }
}

/// The reported replicas of one container.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    /// The container's record.
    pub container: &'a Container,
    /// The container's replicas, including replicas on datanodes that are not members.
    pub replicas: &'a [ReplicaSummary],
}

impl<'a> Comparison<'a> {
    /// Returns the replicas that a merge reads, with the healthy ones first.
    pub fn sources(self) -> impl Iterator<Item = &'a ReplicaSummary> {
        let with_health = move |healthy| {
            self.replicas.iter().filter(move |replica| replica.is_source() && replica.is_healthy() == healthy)
        };
        with_health(true).chain(with_health(false))
    }

    /// Returns the token of a merge that begins now. It is never 0.
    pub fn token(self) -> u32 {
        let hash = |replica: &ReplicaSummary| {
            let mut hasher = DefaultHasher::new();
            let ReplicaSummary { node, incarnation, state, position: place, revision, .. } = replica;
            (self.container.epoch, node.as_bytes(), incarnation, *state as i32, place, revision).hash(&mut hasher);
            hasher.finish() as u32
        };
        self.sources().map(hash).fold(0, u32::wrapping_add).max(1)
    }

    fn healthy_among(self, members: &'a [DatanodeId]) -> impl Iterator<Item = &'a ReplicaSummary> {
        let was_written = self.replicas.iter().any(|replica| replica.blocks > 0);
        let has_shards = self.container.replication.scheme().is_some();
        self.replicas.iter().filter(move |replica| {
            let position = members.iter().position(|member| *member == replica.node).map(|index| index as u32 + 1);
            let has_right_position =
                position.is_some_and(|position| !has_shards || [0, position].contains(&replica.position));
            has_right_position
                && replica.is_current
                && replica.is_healthy()
                && !(was_written && replica.is_placeholder())
        })
    }

    /// Returns the members' replicas that are closed, not corrupt, and have an up-to-date report.
    pub fn healthy_members(self) -> impl Iterator<Item = &'a ReplicaSummary> {
        self.healthy_among(&self.container.members)
    }

    /// Returns whether two replicas hold the same blocks and deletes. Packed shards always count as equal here, because
    /// they are compared with the mark instead.
    fn are_same(self, one: &ReplicaSummary, other: &ReplicaSummary) -> bool {
        let are_closed = one.digest.is_some() && other.digest.is_some();
        match self.container.replication.redundancy {
            Redundancy::EcPacked(_) => true,
            Redundancy::Ec(_) => {
                are_closed && (one.blocks, one.deleted, one.block_ids) == (other.blocks, other.deleted, other.block_ids)
            }
            _ => are_closed && one.digest == other.digest,
        }
    }

    /// Returns whether the healthy members differ in a way that a merge can resolve.
    ///
    /// Shards can still differ after a merge, if a block has too few shards to reconstruct the others.
    pub fn members_differ(self) -> bool {
        let Some(first) = self.healthy_members().next() else { return false };
        if self.healthy_members().all(|other| self.are_same(first, other)) {
            return false;
        }
        let token = self.token();
        self.container.replication.scheme().is_none()
            || self.healthy_members().any(|member| member.merge_token != token)
    }

    fn is_covered_by(self, replica: &ReplicaSummary, members: &'a [DatanodeId]) -> bool {
        if replica.is_placeholder() {
            return true;
        }
        let others = || self.healthy_among(members).filter(|member| member.node != replica.node);
        if others().count() < self.container.replication.readable_from() {
            return false;
        }
        if let Redundancy::EcPacked(_) = self.container.replication.redundancy {
            return super::marks::shard_blocks(self.container, replica.position)
                .is_none_or(|expected| replica.blocks <= expected);
        }
        // A merge skips a block that has too few shards, and an absent member may be the only reason for that.
        let is_present = |member: &DatanodeId| {
            self.replica_on(*member).is_some_and(|summary| summary.is_source() && !summary.is_placeholder())
        };
        let was_merged = |member: &ReplicaSummary| {
            replica.is_source()
                && member.merge_token == self.token()
                && (self.container.replication.scheme().is_none() || members.iter().all(is_present))
        };
        others().all(|member| self.are_same(member, replica) || was_merged(member))
    }

    /// Returns whether the healthy members hold every live block and every delete of the replica on `node`. Returns
    /// true if `node` has no replica.
    pub fn is_covered(self, node: DatanodeId) -> bool {
        self.replica_on(node).is_none_or(|replica| self.is_covered_by(replica, &self.container.members))
    }

    /// Returns the replica on a datanode.
    pub fn replica_on(self, node: DatanodeId) -> Option<&'a ReplicaSummary> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns the replicas, other than the healthy members' own, that may hold data which the members lack.
    pub fn uncovered(self) -> impl Iterator<Item = &'a ReplicaSummary> {
        self.replicas.iter().filter(move |replica| {
            replica.is_current
                && self.healthy_members().all(|member| member.node != replica.node)
                && !self.is_covered(replica.node)
        })
    }

    /// Returns the datanodes that have to merge the other replicas.
    pub fn merge_targets(self) -> Vec<DatanodeId> {
        if matches!(self.container.replication.redundancy, Redundancy::EcPacked(_)) {
            return Vec::new();
        }
        let differ = self.members_differ();
        if !differ && !self.uncovered().any(ReplicaSummary::is_source) {
            return Vec::new();
        }
        // If full replicas differ although they report the current token, one has missed a delete since its merge.
        let token = self.token();
        let merge_all = differ && self.container.replication.scheme().is_none();
        let members = self.healthy_members().filter(|member| merge_all || member.merge_token != token);
        let members: Vec<_> = members.map(|member| member.node).collect();
        if members.is_empty() { self.outdated_shards().map(|shard| shard.node).collect() } else { members }
    }

    /// Returns the shards of former members that have to catch up. While a member is absent, a shard is covered only if
    /// it equals the members, and its datanode may be the only one that can take the absent member's shard.
    fn outdated_shards(self) -> impl Iterator<Item = &'a ReplicaSummary> {
        let has_shards = self.container.replication.scheme().is_some();
        let is_readable = self.healthy_members().count() >= self.container.replication.readable_from();
        self.uncovered().filter(move |shard| {
            let lacks_deletes = || self.healthy_members().any(|member| member.deleted > shard.deleted);
            has_shards
                && is_readable
                && shard.is_healthy()
                && !self.container.has_member(shard.node)
                && (shard.merge_token != self.token() || lacks_deletes())
        })
    }

    /// Removes from a plan every step that would delete or replace an uncovered replica.
    pub fn protect_uncovered(self, plan: &mut RepairPlan) {
        plan.remove.retain(|node| self.is_covered(*node));
        for missing in &mut plan.missing {
            missing.overwrite_on = missing.overwrite_on.filter(|node| self.is_covered(*node));
        }
        if plan.health == ContainerHealth::Unhealthy {
            // Without a healthy member, nothing can be merged. New replicas combine the remaining blocks of all corrupt
            // members.
            return;
        }
        // A replaced shard stays on its datanode until it is covered, and the datanode cannot be decommissioned until
        // then.
        let Some(new_members) = plan.new_members.as_mut().filter(|_| self.container.replication.scheme().is_none())
        else {
            return;
        };
        let is_needed = |replica: &&ReplicaSummary| {
            self.container.has_member(replica.node)
                && !new_members.contains(&replica.node)
                && replica.is_current
                && !self.is_covered_by(replica, new_members)
        };
        let kept: Vec<DatanodeId> = self.replicas.iter().filter(is_needed).map(|replica| replica.node).collect();
        let stays = |node: &&DatanodeId| new_members.contains(node) || kept.contains(node);
        let added = new_members.iter().filter(|node| !self.container.has_member(**node));
        let members: Vec<DatanodeId> = self.container.members.iter().filter(stays).chain(added).copied().collect();
        plan.new_members = (members != self.container.members).then_some(members);
    }

    /// Returns the healthy full replica with the most blocks outside the membership, if no member has a healthy
    /// replica.
    ///
    /// It can safely become a member: if an old member returns with more blocks, the two are merged.
    pub fn best_survivor(self) -> Option<&'a ReplicaSummary> {
        if self.container.replication.scheme().is_some() || self.healthy_members().next().is_some() {
            return None;
        }
        let is_candidate = |replica: &&ReplicaSummary| {
            replica.is_healthy() && replica.blocks > 0 && !self.container.has_member(replica.node)
        };
        self.sources().filter(is_candidate).max_by_key(|replica| (replica.blocks, replica.node))
    }
}
