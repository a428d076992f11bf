//! Plans the repair of a closed container, so that it has the right number of replicas. Erasure-coded containers are
//! planned in [`super::shards`].
//!
//! ```text
//!  too few replicas
//!    ─▶ replicate to another datanode
//!    ─▶ the new replica has a member's digest, so its datanode becomes a member
//!    ─▶ lost and decommissioning members are dropped
//!    ─▶ replicas on non-members are removed
//! ```
//!
//! [`super::compare`] then removes every step that would delete a replica with unique data. Each step is derived from
//! the container's record and the current reports, so the planner keeps no state.
//!
//! If all replicas are corrupt, the remaining data is kept on one more datanode than the replication requires. The
//! extra replica combines the blocks of all others, and may therefore be complete again.

use ozone_common::id::DatanodeId;
use ozone_proto::scm::v1::ReplicaState;

use crate::tables::container::Container;
use crate::tables::operational_state::OperationalState;

/// A datanode that has a replica of a container, or should have one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The datanode's id.
    pub node: DatanodeId,
    /// The datanode's operational state, such as in service or decommissioning.
    pub operation: OperationalState,
    /// The status of its replica.
    pub replica: ReplicaStatus,
    /// The datanode's 1-based position among the members when its replica was created, or 0 if it is unknown.
    pub position: u32,
}

/// The status of a replica, as far as the SCM can determine it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplicaStatus {
    /// The replica was reported with this state. It has a digest once it is CLOSED.
    Reported(ReplicaState, Option<[u8; 32]>),
    /// The datanode has not reported yet or is missing heartbeats, but is not DEAD.
    Awaited,
    /// The datanode is DEAD, or does not have the replica.
    Lost,
}

impl Holder {
    /// Returns the replica's digest if the replica is CLOSED, and can therefore be read and replicated.
    pub fn healthy_digest(&self) -> Option<&[u8; 32]> {
        match &self.replica {
            ReplicaStatus::Reported(ReplicaState::Closed, digest) => digest.as_ref(),
            _ => None,
        }
    }

    /// Returns whether the datanode has a corrupt replica, of which some blocks may still be readable.
    pub(crate) fn is_corrupt(&self) -> bool {
        matches!(self.replica, ReplicaStatus::Reported(ReplicaState::Unhealthy, _))
    }

    /// Returns whether the replica is healthy, or is assumed to be until its datanode reports.
    pub(super) fn is_present(&self) -> bool {
        self.healthy_digest().is_some() || self.replica == ReplicaStatus::Awaited
    }

    /// Returns whether the replica counts toward the required number of replicas.
    pub(super) fn counts_toward_target(&self) -> bool {
        self.is_present() && self.operation == OperationalState::InService
    }

    /// Returns whether the replica is on a datanode in maintenance, and is expected to return with it.
    pub(super) fn is_in_maintenance(&self) -> bool {
        self.is_present() && self.operation.is_maintenance()
    }
}

/// The health of a container, ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ContainerHealth {
    /// No replica is readable, and none is awaited.
    Missing,
    /// All remaining replicas are corrupt, and none is awaited. Most blocks can usually still be read.
    Unhealthy,
    /// The container has fewer replicas than required.
    UnderReplicated,
    /// The container has more replicas than required.
    OverReplicated,
    /// The container has the required number of replicas.
    Healthy,
}

impl ContainerHealth {
    /// Returns the name that Apache Ozone uses for this state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Missing => "MISSING",
            Self::Unhealthy => "UNHEALTHY",
            Self::UnderReplicated => "UNDER_REPLICATED",
            Self::OverReplicated => "OVER_REPLICATED",
            Self::Healthy => "HEALTHY",
        }
    }
}

/// A replica that has to be created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MissingReplica {
    /// The 1-based shard to create, or 0 for a full replica.
    pub shard: u32,
    /// A datanode whose corrupt replica may be overwritten if no other datanode can take the new replica.
    pub overwrite_on: Option<DatanodeId>,
    /// Whether the new replica may omit unrecoverable blocks, because an incomplete replica is better than none.
    pub allow_partial: bool,
}

impl MissingReplica {
    /// Returns whether the replica can be created on `node`, given any replica of the container that `node` already
    /// has.
    pub fn can_be_created_on(&self, node: DatanodeId, container: &Container, holders: &[Holder]) -> bool {
        let conflicts = |holder: &Holder| match (self.shard, container.replica_index(node)) {
            (0, _) => holder.replica != ReplicaStatus::Lost,
            // An old shard on a non-member can be overwritten.
            (_, 0) => false,
            // A member can store only its own shard.
            (shard, position) => position != shard || holder.replica != ReplicaStatus::Lost,
        };
        !holders.iter().any(|holder| holder.node == node && conflicts(holder))
    }
}

/// The next repair steps for a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairPlan {
    /// The container's current health.
    pub health: ContainerHealth,
    /// Number of members with a healthy replica.
    pub healthy_replicas: usize,
    /// The replicas to create.
    pub missing: Vec<MissingReplica>,
    /// A datanode whose replica differs from the members' replicas. Once it has caught up, a new replica may be
    /// unnecessary.
    pub catch_up: Option<DatanodeId>,
    /// The container's new members, if they change.
    pub new_members: Option<Vec<DatanodeId>>,
    /// The datanodes whose replicas are to be removed.
    pub remove: Vec<DatanodeId>,
}

/// Plans the next steps for a CLOSED container. `holders` contains its members and all other datanodes that reported a
/// replica.
pub fn plan(container: &Container, holders: &[Holder]) -> RepairPlan {
    match container.replication.scheme() {
        Some(_) => super::shards::plan(container, holders),
        None => plan_full_replicas(container, holders),
    }
}

/// Plans the repair of a container whose members are all corrupt or lost.
fn plan_all_corrupt(container: &Container, holders: &[Holder]) -> RepairPlan {
    let corrupt = |member: bool| {
        holders.iter().filter(move |holder| container.has_member(holder.node) == member && holder.is_corrupt())
    };
    let is_in_service = |holder: &&Holder| holder.operation == OperationalState::InService;
    // A replica is complete if it was built from the corrupt ones and no block is missing.
    let is_complete = |holder: &&Holder| {
        let has_same_digest = |member: &Holder| matches!(&member.replica, ReplicaStatus::Reported(_, digest) if digest.as_ref() == holder.healthy_digest());
        !container.has_member(holder.node) && holder.healthy_digest().is_some() && corrupt(true).any(has_same_digest)
    };
    let mut new_members = container.members.clone();
    let mut missing = 0;
    let target = container.replication.replicas() + 1;
    if let Some(complete) = holders.iter().filter(is_in_service).find(is_complete) {
        new_members.push(complete.node);
    } else {
        let lacking = target.saturating_sub(corrupt(true).filter(is_in_service).count());
        let others: Vec<DatanodeId> = corrupt(false).filter(is_in_service).map(|holder| holder.node).collect();
        match (lacking, &others[..]) {
            // A former member returned and may have blocks that the others lack. Keep it, and build a new replica from
            // all of them.
            (0, [_]) => missing = 1,
            (0, returned) => new_members.extend(returned),
            (_, returned) => {
                new_members.extend(returned.iter().take(lacking));
                missing = lacking.saturating_sub(returned.len());
            }
        }
        let holder_of = |node: &DatanodeId| holders.iter().find(|holder| holder.node == *node);
        if missing == 0 {
            new_members.retain(|node| {
                holder_of(node).is_none_or(|holder| holder.operation != OperationalState::Decommissioning)
            });
        }
        // Members that lost their replica may return with a complete one, so drop them only if the list grows too long.
        while new_members.len() > 2 * target
            && let Some(index) =
                new_members.iter().position(|node| holder_of(node).is_none_or(|holder| !holder.is_corrupt()))
        {
            new_members.remove(index);
        }
    }
    RepairPlan {
        health: ContainerHealth::Unhealthy,
        healthy_replicas: 0,
        missing: vec![MissingReplica { shard: 0, overwrite_on: None, allow_partial: true }; missing],
        catch_up: None,
        new_members: (new_members != container.members).then_some(new_members),
        remove: Vec::new(),
    }
}

fn plan_full_replicas(container: &Container, holders: &[Holder]) -> RepairPlan {
    let is_member = |holder: &&Holder| container.has_member(holder.node);
    let members = || holders.iter().filter(is_member);
    if members().any(Holder::is_corrupt) && !members().any(Holder::is_present) {
        return plan_all_corrupt(container, holders);
    }
    let healthy_replicas = members().filter(|holder| holder.healthy_digest().is_some()).count();
    // A member in maintenance needs no replacement as long as enough other replicas are available.
    let in_maintenance = members().filter(|holder| holder.is_in_maintenance()).count();
    let target = container.replication.replicas();
    let needed = target.saturating_sub(in_maintenance).max(target.min(2));
    let counted = members().filter(|holder| holder.counts_toward_target()).count();

    let matches_member = |holder: &Holder| {
        members().any(|member| member.healthy_digest().is_some() && member.healthy_digest() == holder.healthy_digest())
    };
    let non_members = || holders.iter().filter(|holder| !container.has_member(holder.node));
    let adoptable =
        non_members().filter(|holder| holder.operation == OperationalState::InService && matches_member(holder));
    let adopted: Vec<DatanodeId> = adoptable.take(needed.saturating_sub(counted)).map(|holder| holder.node).collect();
    let counted = counted + adopted.len();

    let mut new_members: Vec<DatanodeId> = container.members.clone();
    new_members.extend(&adopted);
    // Do not drop a live replica in favor of one whose datanode has not reported yet.
    let is_confirmed = |holder: &Holder| holder.counts_toward_target() && holder.healthy_digest().is_some();
    if members().filter(|holder| is_confirmed(holder)).count() + adopted.len() >= needed {
        let stays = |node: &DatanodeId| {
            let holder = holders.iter().find(|holder| holder.node == *node);
            holder.is_none_or(|holder| holder.counts_toward_target() || holder.is_in_maintenance())
        };
        new_members.retain(stays);
        // Drop surplus members: first an unconfirmed one, otherwise the newest. Members in maintenance are not counted
        // until they return.
        let find =
            |node: &DatanodeId| holders.iter().find(|holder| holder.node == *node && holder.counts_toward_target());
        while new_members.iter().filter(|node| find(node).is_some()).count() > target {
            let unconfirmed =
                new_members.iter().rposition(|node| find(node).is_some_and(|holder| !is_confirmed(holder)));
            let Some(last) = unconfirmed.or_else(|| new_members.iter().rposition(|node| find(node).is_some())) else {
                break;
            };
            new_members.remove(last);
        }
    }
    let changed = new_members != container.members;
    let closed =
        |holder: &&Holder| holder.healthy_digest().is_some() && holder.operation == OperationalState::InService;
    let catch_up = non_members().filter(closed).find(|holder| !matches_member(holder)).map(|holder| holder.node);
    // A corrupt replica may have blocks that another replica lost, so overwrite it only if at least two others exist.
    // A container with two replicas never has them, so its datanode first verifies every block of the only source.
    let reported = holders.iter().filter(|holder| matches!(holder.replica, ReplicaStatus::Reported(..))).count();
    let mut overwritable =
        holders.iter().filter(|holder| holder.is_corrupt() && holder.operation == OperationalState::InService);
    let renew = overwritable.next().filter(|_| reported > 2 || target == 2).map(|holder| holder.node);
    // Remove replicas only after the record has the final membership and enough members have reported a healthy
    // replica.
    let is_stable = !changed && counted >= needed && healthy_replicas >= needed.min(container.members.len());
    let remove = non_members().filter(|holder| is_stable && matches!(holder.replica, ReplicaStatus::Reported(..)));
    let remove: Vec<DatanodeId> = remove.map(|holder| holder.node).collect();
    let health = match healthy_replicas {
        0 if members().all(|holder| holder.replica != ReplicaStatus::Awaited) => ContainerHealth::Missing,
        _ if counted < needed => ContainerHealth::UnderReplicated,
        _ if !remove.is_empty() || changed => ContainerHealth::OverReplicated,
        _ => ContainerHealth::Healthy,
    };
    RepairPlan {
        health,
        healthy_replicas,
        missing: if healthy_replicas == 0 {
            Vec::new()
        } else {
            vec![MissingReplica { shard: 0, overwrite_on: renew, allow_partial: false }; needed.saturating_sub(counted)]
        },
        catch_up,
        new_members: changed.then_some(new_members),
        remove,
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::replication::Replication;
    use proptest::prelude::*;

    use super::*;

    fn node(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }

    fn container(members: &[u8]) -> Container {
        Container::closed(7, Replication::THREE, members.iter().map(|n| node(*n)))
    }

    fn replica(digest: u8) -> ReplicaStatus {
        ReplicaStatus::Reported(ReplicaState::Closed, Some([digest; 32]))
    }

    fn operation() -> impl Strategy<Value = OperationalState> {
        prop_oneof![
            6 => Just(OperationalState::InService),
            1 => Just(OperationalState::Decommissioning),
            1 => Just(OperationalState::EnteringMaintenance(0)),
            1 => Just(OperationalState::InMaintenance(0)),
        ]
    }

    fn replica_status() -> impl Strategy<Value = ReplicaStatus> {
        prop_oneof![
            6 => Just(replica(1)),
            1 => Just(replica(2)),
            1 => Just(ReplicaStatus::Reported(ReplicaState::Unhealthy, Some([1; 32]))),
            1 => Just(ReplicaStatus::Awaited),
            1 => Just(ReplicaStatus::Lost),
        ]
    }

    /// Executes plans on a model cluster until no step is left, and returns the last plan.
    ///
    /// `has_spare` says whether datanodes without a replica are available. `complete` says whether every block survives
    /// on at least one of the corrupt replicas.
    fn run_to_completion(
        container: &mut Container,
        holders: &mut Vec<Holder>,
        has_spare: bool,
        complete: bool,
    ) -> RepairPlan {
        for _ in 0..20 {
            let plan = plan(container, holders);
            let readable = |holder: &&Holder| container.has_member(holder.node) && holder.healthy_digest().is_some();
            let before = holders.iter().filter(readable).count();
            if let Some(members) = &plan.new_members {
                assert!(plan.remove.is_empty(), "the membership changes before any replica is removed");
                container.members.clone_from(members);
            } else if plan.missing.is_empty() && plan.remove.is_empty() {
                return plan;
            }
            let source = holders
                .iter()
                .find(|holder| container.has_member(holder.node) && holder.healthy_digest().is_some())
                .cloned();
            if source.is_none() && plan.missing.first().is_some_and(|missing| missing.allow_partial) {
                assert!(plan.remove.is_empty() && plan.missing.iter().all(|missing| missing.overwrite_on.is_none()));
                if !has_spare {
                    return plan;
                }
                let state = if complete { ReplicaState::Closed } else { ReplicaState::Unhealthy };
                let replica = ReplicaStatus::Reported(state, Some([1; 32]));
                let n = (1..=250).find(|n| holders.iter().all(|holder| holder.node != node(*n))).unwrap();
                holders.push(Holder { node: node(n), operation: OperationalState::InService, replica, position: 0 });
                continue;
            }
            if !has_spare && let Some(first) = plan.missing.first() {
                let Some(node) = plan.catch_up.or(first.overwrite_on) else { return plan };
                let index = holders.iter().position(|holder| holder.node == node).expect("the target has a replica");
                assert!(!container.has_member(node) || holders[index].healthy_digest().is_none());
                holders[index].replica = source.expect("a new replica has a source").replica;
                continue;
            }
            for _ in &plan.missing {
                let source = source.clone().expect("a new replica has a source");
                let n = (1..=250).find(|n| holders.iter().all(|holder| holder.node != node(*n))).unwrap();
                holders.push(Holder { node: node(n), operation: OperationalState::InService, ..source });
            }
            assert!(
                plan.remove.iter().all(|removed| !container.has_member(*removed)),
                "no member's replica is removed"
            );
            holders.retain(|holder| !plan.remove.contains(&holder.node));
            let members = || holders.iter().filter(|holder| container.has_member(holder.node));
            let after = members().filter(|holder| holder.healthy_digest().is_some()).count();
            // A member that is offline for maintenance will return.
            let offline =
                members().filter(|holder| holder.healthy_digest().is_none() && holder.is_in_maintenance()).count();
            assert!(after + offline >= before.min(3), "{before} readable replicas, then {after}: {plan:?}");
        }
        panic!("the repair does not converge: {container:?} {holders:?}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn repair_converges_without_dropping_needed_replicas(
            all in prop::collection::vec((operation(), replica_status()), 1..7), members in 1..4usize, has_spare: bool, complete: bool,
        ) {
            let mut holders: Vec<Holder> = (1..).zip(all).map(|(n, (operation, replica))| Holder { node: node(n), operation, replica, position: 0 }).collect();
            let members = members.min(holders.len());
            let mut container = container(&(1..=members as u8).collect::<Vec<_>>());
            let readable = holders.iter().take(members).filter(|holder| holder.healthy_digest().is_some()).count();
            let awaited = holders.iter().take(members).filter(|holder| holder.replica == ReplicaStatus::Awaited).count();
            let corrupt = holders.iter().filter(|holder| holder.is_corrupt()).count();
            let corrupt_members = holders.iter().take(members).filter(|holder| holder.is_corrupt()).count();
            let is_complete = |holder: &Holder| holder.operation == OperationalState::InService && holder.healthy_digest() == Some(&[1; 32]);
            // With exactly 4 or 6 corrupt replicas, the planner keeps them all as members and builds no combined
            // replica.
            let serving = holders.iter().filter(|holder| holder.is_corrupt() && holder.operation == OperationalState::InService).count();
            let recovers = has_spare && complete && ![4, 6].contains(&serving) || holders.iter().any(is_complete);
            let plan = run_to_completion(&mut container, &mut holders, has_spare, complete);
            if readable + awaited == 0 && corrupt_members > 0 && !recovers {
                prop_assert_eq!(plan.health, ContainerHealth::Unhealthy);
                let kept = holders.iter().filter(|holder| container.has_member(holder.node) && holder.is_corrupt()).count();
                prop_assert!(!has_spare || kept > 3, "{holders:?}");
                let is_left_out = |holder: &Holder| holder.operation == OperationalState::InService && holder.is_corrupt() && !container.has_member(holder.node);
                prop_assert!(!has_spare || !holders.iter().any(is_left_out), "{container:?} {holders:?}");
                return Ok(());
            }
            if !has_spare && let Some(first) = plan.missing.first() {
                prop_assert!(plan.catch_up.is_none() && (corrupt == 0 || first.overwrite_on.is_none()));
                return Ok(());
            }
            if readable == 0 && (corrupt_members == 0 || awaited > 0) {
                prop_assert_eq!(plan.health == ContainerHealth::Missing, awaited == 0, "{:?}", holders);
                return Ok(());
            }
            prop_assert_eq!(plan.health, ContainerHealth::Healthy);
            let counts = holders.iter().filter(|holder| container.has_member(holder.node) && holder.counts_toward_target()).count();
            let in_maintenance = holders.iter().filter(|holder| container.has_member(holder.node) && holder.operation.is_maintenance()).count();
            prop_assert!((2..=3).contains(&counts) && counts + in_maintenance >= 3, "{counts} {in_maintenance} {holders:?}");
        }
    }
}
