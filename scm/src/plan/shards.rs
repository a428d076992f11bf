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

use super::replication::{Health, Holder, Known, Missing, Plan};
use crate::tables::container::Container;
use crate::tables::operation::Operation;

/// Plans the next steps for an erasure-coded container. See [`super::replication::plan`] for the arguments.
pub(super) fn plan(container: &Container, holders: &[Holder]) -> Plan {
    // Ignore a member's replica if it is not the shard that belongs to the member's position.
    let of = |(node, shard): (&DatanodeId, u32)| {
        holders.iter().find(|holder| holder.node == *node && [0, shard].contains(&holder.place))
    };
    let members = || container.members.iter().zip(1..).map(of);
    let readable_from = container.replication.readable_from();
    // Corrupt shards can serve as sources if there are too few healthy ones.
    let usable = members().flatten().filter(|holder| holder.sound().is_some() || holder.is_damaged()).count();
    let sound = members().flatten().filter(|holder| holder.sound().is_some()).count();
    let there = members().flatten().filter(|holder| holder.is_there() || holder.is_damaged()).count();
    // During maintenance, the container must survive the loss of one more shard. `shortfall` is the number of members
    // in maintenance that need a replacement to ensure that.
    let serving = members().flatten().filter(|holder| holder.sound().is_some() && !holder.is_away()).count();
    let mut short = (readable_from + 1).saturating_sub(serving);

    let outsiders = || holders.iter().filter(|holder| !container.has(holder.node));
    let (mut after, mut missing) = (container.members.clone(), Vec::new());
    for ((place, member), shard) in after.iter_mut().zip(members()).zip(1..) {
        if member.is_some_and(Holder::counts) {
            continue;
        }
        if member.is_some_and(Holder::is_away) {
            if short == 0 {
                continue;
            }
            short -= 1;
        }
        let fits = |holder: &&Holder| {
            holder.place == shard && holder.sound().is_some() && holder.operation == Operation::InService
        };
        if let Some(other) = outsiders().find(fits) {
            *place = other.node;
            continue;
        }
        let is_left =
            |holder: &&Holder| holder.place == shard && holder.is_damaged() && holder.operation == Operation::InService;
        // If the member has nothing, a corrupt shard on a non-member takes its position, but still has to be replaced.
        let has_some = member.is_some_and(|holder| holder.is_there() || holder.is_damaged());
        let left = outsiders().find(is_left).filter(|_| !has_some).inspect(|other| *place = other.node);
        let is_of_no_use = |holder: &&Holder| matches!(holder.replica, Known::Reported(..)) && holder.sound().is_none();
        // A datanode deletes its old shard before it builds the new one, so the healthy shards alone must be
        // sufficient.
        let renewed = member.filter(|holder| {
            sound >= readable_from && is_of_no_use(holder) && holder.operation == Operation::InService
        });
        missing.push(Missing { shard, renew: renewed.map(|holder| holder.node), partial: !has_some && left.is_none() });
    }
    let changed = after != container.members;
    let settled = !changed
        && missing.is_empty()
        && members().flatten().all(|holder| holder.sound().is_some() || holder.is_away());
    let remove = outsiders().filter(|holder| settled && matches!(holder.replica, Known::Reported(..)));
    let remove: Vec<_> = remove.map(|holder| holder.node).collect();
    let health = match &missing[..] {
        _ if there < readable_from => Health::Missing,
        [_, ..] => Health::UnderReplicated,
        [] if changed || !remove.is_empty() => Health::OverReplicated,
        [] => Health::Healthy,
    };
    if usable < readable_from {
        missing.clear();
    }
    Plan { health, sound, missing, update: None, members: changed.then_some(after), remove }
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ContainerId;
    use ozone_proto::scm::v1::ReplicaState;
    use proptest::prelude::*;

    use super::*;
    use crate::tables::container::ContainerState;

    const SHARDS: usize = 5;

    fn node(n: usize) -> DatanodeId {
        DatanodeId::from_bytes([n as u8; 16])
    }

    fn container() -> Container {
        Container {
            id: ContainerId::new(7).unwrap(),
            state: ContainerState::Closed,
            replication: "rs-3-2-1024k".parse().unwrap(),
            epoch: 1,
            members: (1..=SHARDS).map(node).collect(),
            reserved_bytes: 0,
            next_local: 9,
            opened_ms: 1,
            spent_ms: 1,
            reported: true,
            large_blocks: false,
            mark: None,
        }
    }

    fn closed(shard: u32) -> Known {
        Known::Reported(ReplicaState::Closed, Some([shard as u8; 32]))
    }

    fn holder() -> impl Strategy<Value = (Operation, Option<Known>)> {
        let operation = prop_oneof![
            6 => Just(Operation::InService),
            1 => Just(Operation::Decommissioning),
            1 => Just(Operation::InMaintenance(0)),
        ];
        let known = prop_oneof![
            8 => Just(None),
            1 => Just(Some(Known::Reported(ReplicaState::Unhealthy, None))),
            1 => Just(Some(Known::Awaited)),
            1 => Just(Some(Known::Lost)),
        ];
        (operation, known)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, failure_persistence: None, ..ProptestConfig::default() })]
        /// Executes plans on a model cluster that has `spare` datanodes without a shard of the container.
        #[test]
        fn every_shard_comes_back_while_enough_are_left(
            all in prop::collection::vec(holder(), SHARDS), old in prop::collection::vec(1..=SHARDS as u32, 0..3), spare in 0..6_usize,
        ) {
            let mut container = container();
            let member = |(shard, (operation, known)): (u32, (Operation, Option<Known>))| Holder {
                node: node(shard as usize), operation, replica: known.unwrap_or_else(|| closed(shard)), place: shard,
            };
            let mut holders: Vec<Holder> = (1..).zip(all).map(member).collect();
            // Former members that returned with a shard whose position now belongs to another datanode.
            let back = old.iter().enumerate().map(|(n, shard)| Holder {
                node: node(100 + n), operation: Operation::InService, replica: closed(*shard), place: *shard,
            });
            holders.extend(back);
            let mut spare: Vec<DatanodeId> = (0..spare).map(|n| node(50 + n)).collect();
            let readable = |container: &Container, holders: &[Holder]| {
                let sound = |place: usize, node: &DatanodeId| {
                    let holder = holders.iter().find(|holder| holder.node == *node);
                    holder.is_some_and(|holder| holder.sound().is_some() && holder.place as usize == place)
                };
                container.members.iter().zip(1..).filter(|(node, place)| sound(*place, node)).count()
            };
            for _ in 0..30 {
                let before = readable(&container, &holders);
                let now = plan(&container, &holders);
                prop_assert_eq!(now.sound, before, "each member's position matches its shard");
                if let Some(members) = now.members {
                    prop_assert!(now.remove.is_empty(), "the membership changes before any shard is removed");
                    container.members = members;
                    prop_assert!(readable(&container, &holders) >= before);
                    continue;
                }
                prop_assert!(now.remove.iter().all(|gone| !container.has(*gone)));
                if !now.remove.is_empty() {
                    holders.retain(|holder| !now.remove.contains(&holder.node));
                    continue;
                }
                let is_damaged = |holder: &&Holder| container.has(holder.node) && holder.is_damaged();
                let before = before + holders.iter().filter(is_damaged).count();
                let Some(first) = now.missing.first().copied() else {
                    let awaited = holders.iter().filter(|holder| container.has(holder.node) && holder.replica == Known::Awaited).count();
                    match now.health {
                        Health::Missing => prop_assert!(before + awaited < 3),
                        // Too few shards are readable now, but the awaited datanodes may still report theirs.
                        Health::UnderReplicated => prop_assert!(before < 3),
                        _ => prop_assert!(now.health == Health::Healthy && before + awaited == SHARDS),
                    }
                    return Ok(());
                };
                prop_assert!(before >= 3, "reconstruction needs three other shards");
                let Some(target) = spare.pop().or(first.renew) else { return Ok(()) };
                holders.retain(|holder| holder.node != target);
                holders.push(Holder { node: target, operation: Operation::InService, replica: closed(first.shard), place: first.shard });
            }
            prop_assert!(false, "the repair does not converge: {container:?} {holders:?}");
        }
    }

    #[test]
    fn no_damaged_shard_is_given_up_that_the_others_need() {
        for damaged in 0..=SHARDS {
            let unhealthy = Known::Reported(ReplicaState::Unhealthy, None);
            let holder = |shard: usize| Holder {
                node: node(shard),
                operation: Operation::InService,
                replica: if shard <= damaged { unhealthy.clone() } else { closed(shard as u32) },
                place: shard as u32,
            };
            let plan = plan(&container(), &(1..=SHARDS).map(holder).collect::<Vec<_>>());
            assert_eq!(plan.missing.len(), damaged);
            assert!(
                plan.missing.iter().all(|missing| missing.renew.is_some() == (damaged <= 2)),
                "{damaged} corrupt shards"
            );
        }
    }

    #[test]
    fn a_node_that_is_away_needs_no_substitute_while_one_more_may_be_lost() {
        let away = |count: usize| {
            let holder = |shard: usize| Holder {
                node: node(shard),
                operation: if shard <= count { Operation::InMaintenance(0) } else { Operation::InService },
                replica: if shard <= count { Known::Awaited } else { closed(shard as u32) },
                place: shard as u32,
            };
            plan(&container(), &(1..=SHARDS).map(holder).collect::<Vec<_>>())
        };
        assert_eq!((away(1).health, away(1).missing.len()), (Health::Healthy, 0));
        assert_eq!((away(2).health, away(2).missing.len()), (Health::UnderReplicated, 1));
    }
}
