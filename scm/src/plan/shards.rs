//! What a closed, erasure-coded container needs so that each of its shards is there.
//!
//! The place of a member is the shard that it has, so members are replaced and never dropped:
//! ```text
//!  a shard is lost, or its node leaves ─▶ another node makes it, or copies it ─▶ that node takes the place ─▶ what is no member's is removed
//! ```

use ozone_common::id::DatanodeId;

use super::replication::{Health, Holder, Known, Missing, Plan};
use crate::tables::container::Container;
use crate::tables::operation::Operation;

/// As [`super::replication::plan`].
pub(super) fn plan(container: &Container, holders: &[Holder]) -> Plan {
    // Who has another shard than its place says has none that counts.
    let of = |(node, shard): (&DatanodeId, u32)| {
        holders.iter().find(|holder| holder.node == *node && [0, shard].contains(&holder.place))
    };
    let members = || container.members.iter().zip(1..).map(of);
    let readable_from = container.replication.readable_from();
    // What is left of damaged ones serves where there are too few others.
    let usable = members().flatten().filter(|holder| holder.sound().is_some() || holder.is_damaged()).count();
    let sound = members().flatten().filter(|holder| holder.sound().is_some()).count();
    let there = members().flatten().filter(|holder| holder.is_there() || holder.is_damaged()).count();
    // While some are away, one more at least may be lost: so many of them need a substitute.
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
        // What is left of a shard stands in for none, and is replaced all the same.
        let has_some = member.is_some_and(|holder| holder.is_there() || holder.is_damaged());
        let left = outsiders().find(is_left).filter(|_| !has_some).inspect(|other| *place = other.node);
        let is_of_no_use = |holder: &&Holder| matches!(holder.replica, Known::Reported(..)) && holder.sound().is_none();
        // It loses what it has before it gets the new one: the sound ones have to do without it.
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
        /// A cluster in small that does what is planned, with `spare` nodes that have nothing of the container.
        #[test]
        fn every_shard_comes_back_while_enough_are_left(
            all in prop::collection::vec(holder(), SHARDS), old in prop::collection::vec(1..=SHARDS as u32, 0..3), spare in 0..6_usize,
        ) {
            let mut container = container();
            let member = |(shard, (operation, known)): (u32, (Operation, Option<Known>))| Holder {
                node: node(shard as usize), operation, replica: known.unwrap_or_else(|| closed(shard)), place: shard,
            };
            let mut holders: Vec<Holder> = (1..).zip(all).map(member).collect();
            // Nodes that came back with what has another place by now.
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
                prop_assert_eq!(now.sound, before, "members are at the places of their shards");
                if let Some(members) = now.members {
                    prop_assert!(now.remove.is_empty(), "first the record");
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
                        // Too few for now: those that are awaited may bring it back.
                        Health::UnderReplicated => prop_assert!(before < 3),
                        _ => prop_assert!(now.health == Health::Healthy && before + awaited == SHARDS),
                    }
                    return Ok(());
                };
                prop_assert!(before >= 3, "a shard is made of three others");
                let Some(target) = spare.pop().or(first.renew) else { return Ok(()) };
                holders.retain(|holder| holder.node != target);
                holders.push(Holder { node: target, operation: Operation::InService, replica: closed(first.shard), place: first.shard });
            }
            prop_assert!(false, "it never settles: {container:?} {holders:?}");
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
            assert!(plan.missing.iter().all(|missing| missing.renew.is_some() == (damaged <= 2)), "{damaged} damaged");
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
