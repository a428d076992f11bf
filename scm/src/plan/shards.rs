//! Plans the repair of a closed erasure-coded container, so that each of its shards exists.
//!
//! A member's position determines its shard, so members are replaced but never dropped:
//!
//! ```text
//!  a shard is lost, or its datanode is leaving service
//!    ─▶ another datanode reconstructs or copies the shard
//!    ─▶ that datanode takes over the member's position
//!    ─▶ shards on non-members are removed
//! ```

use ozone_common::id::DatanodeId;

use super::replication::{ContainerHealth, Holder, MissingReplica, RepairPlan, ReplicaStatus};
use crate::tables::container::Container;
use crate::tables::operational_state::OperationalState;

/// Plans the next steps for an erasure-coded container. See [`super::replication::plan`] for the arguments.
pub(super) fn plan(container: &Container, holders: &[Holder]) -> RepairPlan {
    // Ignore a member's replica if it is not the shard that belongs to the member's position.
    let holder_of = |(node, shard): (&DatanodeId, u32)| {
        holders.iter().find(|holder| holder.node == *node && [0, shard].contains(&holder.position))
    };
    let members = || container.members.iter().zip(1..).map(holder_of);
    let readable_from = container.replication.readable_from();
    // Corrupt shards can serve as sources if there are too few healthy ones.
    let usable = members().flatten().filter(|holder| holder.healthy_digest().is_some() || holder.is_corrupt()).count();
    let healthy_replicas = members().flatten().filter(|holder| holder.healthy_digest().is_some()).count();
    let present = members().flatten().filter(|holder| holder.is_present() || holder.is_corrupt()).count();
    // During maintenance, the container must survive the loss of one more shard. `shortfall` is the number of members
    // in maintenance that need a replacement to ensure that.
    let serving =
        members().flatten().filter(|holder| holder.healthy_digest().is_some() && !holder.is_in_maintenance()).count();
    let mut shortfall = (readable_from + 1).saturating_sub(serving);

    let non_members = || holders.iter().filter(|holder| !container.has_member(holder.node));
    let mut new_members = container.members.clone();
    let mut missing = Vec::new();
    for ((slot, member), shard) in new_members.iter_mut().zip(members()).zip(1..) {
        if member.is_some_and(Holder::counts_toward_target) {
            continue;
        }
        if member.is_some_and(Holder::is_in_maintenance) {
            if shortfall == 0 {
                continue;
            }
            shortfall -= 1;
        }
        let is_replacement = |holder: &&Holder| {
            holder.position == shard
                && holder.healthy_digest().is_some()
                && holder.operation == OperationalState::InService
        };
        if let Some(other) = non_members().find(is_replacement) {
            *slot = other.node;
            continue;
        }
        let is_corrupt_shard = |holder: &&Holder| {
            holder.position == shard && holder.is_corrupt() && holder.operation == OperationalState::InService
        };
        // If the member has nothing, a corrupt shard on a non-member takes its position, but still has to be replaced.
        let has_shard = member.is_some_and(|holder| holder.is_present() || holder.is_corrupt());
        let fallback = non_members().find(is_corrupt_shard).filter(|_| !has_shard).inspect(|other| *slot = other.node);
        let is_unusable = |holder: &&Holder| {
            matches!(holder.replica, ReplicaStatus::Reported(..)) && holder.healthy_digest().is_none()
        };
        // A datanode deletes its old shard before it builds the new one, so the healthy shards alone must be
        // sufficient.
        let overwritable = member.filter(|holder| {
            healthy_replicas >= readable_from && is_unusable(holder) && holder.operation == OperationalState::InService
        });
        missing.push(MissingReplica {
            shard,
            overwrite_on: overwritable.map(|holder| holder.node),
            allow_partial: !has_shard && fallback.is_none(),
        });
    }
    let changed = new_members != container.members;
    let is_stable = !changed
        && missing.is_empty()
        && members().flatten().all(|holder| holder.healthy_digest().is_some() || holder.is_in_maintenance());
    let remove = non_members().filter(|holder| is_stable && matches!(holder.replica, ReplicaStatus::Reported(..)));
    let remove: Vec<_> = remove.map(|holder| holder.node).collect();
    let health = match &missing[..] {
        _ if present < readable_from => ContainerHealth::Missing,
        [_, ..] => ContainerHealth::UnderReplicated,
        [] if changed || !remove.is_empty() => ContainerHealth::OverReplicated,
        [] => ContainerHealth::Healthy,
    };
    if usable < readable_from {
        missing.clear();
    }
    RepairPlan {
        health,
        healthy_replicas,
        missing,
        catch_up: None,
        new_members: changed.then_some(new_members),
        remove,
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::scm::v1::ReplicaState;
    use proptest::prelude::*;

    use super::*;

    const SHARDS: usize = 5;

    fn node(n: usize) -> DatanodeId {
        DatanodeId::from_bytes([n as u8; 16])
    }

    fn container() -> Container {
        Container::closed(7, "rs-3-2-1024k".parse().unwrap(), (1..=SHARDS).map(node))
    }

    fn closed(shard: u32) -> ReplicaStatus {
        ReplicaStatus::Reported(ReplicaState::Closed, Some([shard as u8; 32]))
    }

    fn holder() -> impl Strategy<Value = (OperationalState, Option<ReplicaStatus>)> {
        let operation = prop_oneof![
            6 => Just(OperationalState::InService),
            1 => Just(OperationalState::Decommissioning),
            1 => Just(OperationalState::InMaintenance(0)),
        ];
        let status = prop_oneof![
            8 => Just(None),
            1 => Just(Some(ReplicaStatus::Reported(ReplicaState::Unhealthy, None))),
            1 => Just(Some(ReplicaStatus::Awaited)),
            1 => Just(Some(ReplicaStatus::Lost)),
        ];
        (operation, status)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, failure_persistence: None, ..ProptestConfig::default() })]
        /// Executes plans on a model cluster that has `spare` datanodes without a shard of the container.
        #[test]
        fn restores_every_shard_while_enough_remain(
            all in prop::collection::vec(holder(), SHARDS), old in prop::collection::vec(1..=SHARDS as u32, 0..3), spare in 0..6_usize,
        ) {
            let mut container = container();
            let member = |(shard, (operation, known)): (u32, (OperationalState, Option<ReplicaStatus>))| Holder {
                node: node(shard as usize), operation, replica: known.unwrap_or_else(|| closed(shard)), position: shard,
            };
            let mut holders: Vec<Holder> = (1..).zip(all).map(member).collect();
            // Former members that returned with a shard whose position now belongs to another datanode.
            let back = old.iter().enumerate().map(|(n, shard)| Holder {
                node: node(100 + n), operation: OperationalState::InService, replica: closed(*shard), position: *shard,
            });
            holders.extend(back);
            let mut spare: Vec<DatanodeId> = (0..spare).map(|n| node(50 + n)).collect();
            let readable = |container: &Container, holders: &[Holder]| {
                let sound = |place: usize, node: &DatanodeId| {
                    let holder = holders.iter().find(|holder| holder.node == *node);
                    holder.is_some_and(|holder| holder.healthy_digest().is_some() && holder.position as usize == place)
                };
                container.members.iter().zip(1..).filter(|(node, place)| sound(*place, node)).count()
            };
            for _ in 0..30 {
                let before = readable(&container, &holders);
                let now = plan(&container, &holders);
                prop_assert_eq!(now.healthy_replicas, before, "each member's position matches its shard");
                if let Some(members) = now.new_members {
                    prop_assert!(now.remove.is_empty(), "the membership changes before any shard is removed");
                    container.members = members;
                    prop_assert!(readable(&container, &holders) >= before);
                    continue;
                }
                prop_assert!(now.remove.iter().all(|removed| !container.has_member(*removed)));
                if !now.remove.is_empty() {
                    holders.retain(|holder| !now.remove.contains(&holder.node));
                    continue;
                }
                let is_corrupt = |holder: &&Holder| container.has_member(holder.node) && holder.is_corrupt();
                let before = before + holders.iter().filter(is_corrupt).count();
                let Some(first) = now.missing.first().copied() else {
                    let awaited = holders.iter().filter(|holder| container.has_member(holder.node) && holder.replica == ReplicaStatus::Awaited).count();
                    match now.health {
                        ContainerHealth::Missing => prop_assert!(before + awaited < 3),
                        // Too few shards are readable now, but the awaited datanodes may still report theirs.
                        ContainerHealth::UnderReplicated => prop_assert!(before < 3),
                        _ => prop_assert!(now.health == ContainerHealth::Healthy && before + awaited == SHARDS),
                    }
                    return Ok(());
                };
                prop_assert!(before >= 3, "reconstruction needs three other shards");
                let Some(target) = spare.pop().or(first.overwrite_on) else { return Ok(()) };
                holders.retain(|holder| holder.node != target);
                holders.push(Holder { node: target, operation: OperationalState::InService, replica: closed(first.shard), position: first.shard });
            }
            prop_assert!(false, "the repair does not converge: {container:?} {holders:?}");
        }
    }

    #[test]
    fn never_overwrites_corrupt_shard_needed_for_reconstruction() {
        for corrupt in 0..=SHARDS {
            let unhealthy = ReplicaStatus::Reported(ReplicaState::Unhealthy, None);
            let holder = |shard: usize| Holder {
                node: node(shard),
                operation: OperationalState::InService,
                replica: if shard <= corrupt { unhealthy.clone() } else { closed(shard as u32) },
                position: shard as u32,
            };
            let plan = plan(&container(), &(1..=SHARDS).map(holder).collect::<Vec<_>>());
            assert_eq!(plan.missing.len(), corrupt);
            assert!(
                plan.missing.iter().all(|missing| missing.overwrite_on.is_some() == (corrupt <= 2)),
                "{corrupt} corrupt shards"
            );
        }
    }

    #[test]
    fn maintenance_needs_no_replacement_while_one_spare_shard_remains() {
        let with_maintenance = |count: usize| {
            let holder = |shard: usize| Holder {
                node: node(shard),
                operation: if shard <= count {
                    OperationalState::InMaintenance(0)
                } else {
                    OperationalState::InService
                },
                replica: if shard <= count { ReplicaStatus::Awaited } else { closed(shard as u32) },
                position: shard as u32,
            };
            plan(&container(), &(1..=SHARDS).map(holder).collect::<Vec<_>>())
        };
        assert_eq!((with_maintenance(1).health, with_maintenance(1).missing.len()), (ContainerHealth::Healthy, 0));
        assert_eq!(
            (with_maintenance(2).health, with_maintenance(2).missing.len()),
            (ContainerHealth::UnderReplicated, 1)
        );
    }
}
