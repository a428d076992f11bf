//! Where the datanodes are during one check, and which replicas are in the wrong place.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ozone_common::id::DatanodeId;
use ozone_common::media::Media;
use ozone_common::replication::Replication;
use parking_lot::Mutex;

use crate::plan::placement::{Candidate, Policy, mean_utilization_on};
use crate::plan::replication::{Holder, ReplicaStatus};
use crate::plan::spread::FailureDomain;
use crate::plan::tolerance::Survival;
use crate::tables::container::{Container, ContainerState};

/// The reason for moving a replica, in order of decreasing priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum MoveReason {
    /// The replica takes space that an OM or an SCM on its disk needs.
    Overfilled,
    /// Too many replicas of the container share a failure domain.
    Misplaced,
    /// The replica's datanode has no disk of the media type that the container's replication names.
    WrongMedia,
    /// The replica's datanode is fuller than the others.
    Overutilized,
}

/// The datanodes in service, and the placement policy that they allow for each replication.
pub(super) struct Spreading {
    candidates: Vec<Candidate>,
    by_id: HashMap<DatanodeId, usize>,
    min_free_space: u64,
    /// The mean utilization of all disks, and of each media type.
    means: BTreeMap<Option<Media>, f64>,
    policies: Mutex<BTreeMap<Replication, Policy>>,
}

impl Spreading {
    pub fn new(candidates: Vec<Candidate>, min_free_space: u64) -> Self {
        let by_id = candidates.iter().map(|candidate| candidate.id).zip(0..).collect();
        let media = Media::ALL.map(Some).into_iter().chain([None]);
        let means = media.map(|media| (media, mean_utilization_on(&candidates, media))).collect();
        Self { candidates, by_id, min_free_space, means, policies: Mutex::default() }
    }

    pub fn candidates(&self) -> &[Candidate] {
        &self.candidates
    }

    pub fn get(&self, node: DatanodeId) -> Option<&Candidate> {
        self.by_id.get(&node).map(|index| &self.candidates[*index])
    }

    pub fn mean_utilization(&self, media: Option<Media>) -> f64 {
        self.means[&media]
    }

    /// Returns the policy by which a new container would be placed now.
    pub fn policy(&self, replication: Replication) -> Policy {
        let compute = || Policy::current(replication, self.min_free_space, &self.candidates);
        *self.policies.lock().entry(replication).or_insert_with(compute)
    }

    /// Returns the members whose replicas must move, the first one first. Nothing moves while a member is offline or
    /// out of service.
    pub fn misplaced(&self, replication: Replication, members: &[DatanodeId]) -> Vec<(MoveReason, DatanodeId)> {
        let healthy = members.iter().map(|node| self.get(*node).filter(|candidate| candidate.healthy));
        let Some(members) = healthy.collect::<Option<Vec<&Candidate>>>() else { return Vec::new() };
        let policy = self.policy(replication);
        // The replicas on other media move anyway, so they do not count as a reason to move another one.
        let (right, wrong): (Vec<&Candidate>, Vec<&Candidate>) =
            members.into_iter().partition(|member| policy.media.is_none() || member.capacity_of(policy.media) > 0);
        let crowded = policy.limits.misplaced(&Vec::from_iter(right.iter().map(|member| member.failure_domain)));
        let crowded = crowded.into_iter().map(|index| (MoveReason::Misplaced, right[index].id));
        crowded.chain(wrong.into_iter().map(|member| (MoveReason::WrongMedia, member.id))).collect()
    }

    /// Returns whether a container survives as wide a failure with a replica on `to` as with the one on `from`.
    /// Ending a misplacement does not ensure this: the limits are looser while a host is full, and ignore the replicas
    /// that still have to change media.
    pub fn keeps_level(&self, container: &Container, from: DatanodeId, to: DatanodeId) -> bool {
        let level = |holder: DatanodeId| {
            let members = container.members.iter().map(|node| if *node == from { holder } else { *node });
            let domains = Vec::from_iter(members.filter_map(|node| Some(self.get(node)?.failure_domain)));
            Survival::of(container.replication, &domains).widest().map(|(level, _)| level)
        };
        level(to) >= level(from)
    }

    /// Returns the members that must give space to the managers on their disks.
    pub fn overfilled(&self, container: &Container) -> impl Iterator<Item = DatanodeId> {
        let is_overfilled = |node: &DatanodeId| self.get(*node).is_some_and(|it| it.healthy && it.overfill > 0);
        container.members.iter().copied().filter(is_overfilled)
    }

    /// Returns whether a member is overfilled, and another datanode has space for its replica of `bytes`.
    pub fn can_relieve(&self, container: &Container, bytes: u64) -> bool {
        let has_space = |node: &Candidate| {
            node.healthy
                && node.available >= bytes.saturating_add(self.min_free_space)
                && !container.has_member(node.id)
        };
        self.overfilled(container).next().is_some() && self.candidates.iter().any(has_space)
    }

    /// Returns a member whose disks for this container are fuller than the mean by more than `threshold`.
    pub fn overutilized(&self, container: &Container, threshold: f64) -> Option<DatanodeId> {
        let media = self.policy(container.replication).media;
        let is_too_full = |candidate: &Candidate| {
            candidate.healthy && candidate.utilization_on(media) > self.mean_utilization(media) + threshold
        };
        container.members.iter().copied().find(|node| self.get(*node).is_some_and(is_too_full))
    }

    /// Returns a member and a non-member with the same data, if the container is better placed with the latter. Such a
    /// replica is left from a move that another leader began, or is on a host that returned after its repair.
    pub fn better_copy(&self, container: &Container, holders: &[Holder]) -> Option<(DatanodeId, DatanodeId)> {
        let count_misplaced = |members: &[DatanodeId]| self.misplaced(container.replication, members).len();
        let before = count_misplaced(&container.members);
        let is_usable = |holder: &&Holder| {
            holder.healthy_digest().is_some() && self.get(holder.node).is_some_and(|candidate| candidate.healthy)
        };
        let (members, others): (Vec<&Holder>, Vec<&Holder>) =
            holders.iter().filter(is_usable).partition(|holder| container.has_member(holder.node));
        let is_better = |(member, other): &(&Holder, &Holder)| {
            let replace = |node: &DatanodeId| if *node == member.node { other.node } else { *node };
            member.healthy_digest() == other.healthy_digest()
                && (container.replication.scheme().is_none() || other.position == container.replica_index(member.node))
                && count_misplaced(&Vec::from_iter(container.members.iter().map(replace))) < before
                && self.keeps_level(container, member.node, other.node)
        };
        let mut pairs = others.iter().flat_map(|other| members.iter().map(|member| (*member, *other)));
        pairs.find(is_better).map(|(member, other)| (member.node, other.node))
    }
}

/// Returns what a container survives with the replicas that can be read now. `stale` includes DEAD datanodes.
pub(super) fn survival(
    container: &Container,
    holders: &[Holder],
    stale: &BTreeSet<DatanodeId>,
    domains: &HashMap<DatanodeId, FailureDomain>,
) -> Survival {
    // The first reports of an open container arrive one by one. It has a mark once all members have reported.
    let may_lag = container.state < ContainerState::Closed && container.mark.is_none();
    let is_readable = |holder: &&Holder| {
        let position = container.replica_index(holder.node);
        container.has_member(holder.node)
            && (container.replication.scheme().is_none() || [0, position].contains(&holder.position))
            && !stale.contains(&holder.node)
            && !holder.is_corrupt()
            && (may_lag || holder.replica != ReplicaStatus::Lost)
    };
    let readable = holders.iter().filter(is_readable).filter_map(|holder| domains.get(&holder.node).copied());
    Survival::of(container.replication, &Vec::from_iter(readable))
}
