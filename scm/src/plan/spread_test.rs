//! Compares placement and moves on random topologies with a model that tries every choice and every failure.

use std::collections::BTreeSet;

use ozone_common::id::DatanodeId;
use ozone_common::replication::Replication;
use proptest::prelude::*;

use super::members::choose_members;
use super::placement::{Candidate, select_writable};
use super::spread::{FailureDomain, Level, Limits};
use super::tolerance::Survival;

/// Returns up to 11 datanodes. Each shares the rack, the machine or the disk of the previous one, or nothing.
pub(crate) fn topology() -> impl Strategy<Value = Vec<FailureDomain>> {
    let step = prop_oneof![1 => Just(0), 6 => Just(1), 3 => Just(2), 1 => Just(3)];
    prop::collection::vec(step, 3..12).prop_map(|steps| {
        let next = |last: &mut FailureDomain, step: u32| {
            last.disk += u32::from(step >= 1);
            last.machine += u32::from(step >= 2);
            last.rack += u32::from(step >= 3);
            Some(*last)
        };
        steps.into_iter().scan(FailureDomain::default(), next).collect()
    })
}

pub(crate) fn replication() -> impl Strategy<Value = Replication> {
    let all = ["ONE", "TWO", "THREE", "xor-2-1-1024k", "rs-3-2-1024k", "rs-6-3-1024k", "EC-SMALL/rs-6-3-1024k"];
    prop::sample::select(all.to_vec()).prop_map(|text| text.parse().unwrap())
}

fn subsets<T: Copy>(items: &[T], size: usize) -> impl Iterator<Item = Vec<T>> {
    let masks = (0..1_u32 << items.len()).filter(move |mask| mask.count_ones() as usize == size);
    masks.map(|mask| items.iter().zip(0..).filter(|(_, bit)| mask >> bit & 1 == 1).map(|(item, _)| *item).collect())
}

/// Returns whether the data can be read after every loss of `count` domains of `level`.
fn survives(replication: Replication, replicas: &[FailureDomain], level: Level, count: usize) -> bool {
    let domains = Vec::from_iter(BTreeSet::from_iter(replicas.iter().map(|replica| replica.at(level))));
    subsets(&domains, count.min(domains.len())).all(|lost| {
        replicas.iter().filter(|replica| !lost.contains(&replica.at(level))).count() >= replication.readable_from()
    })
}

/// Returns the widest level at which the data survives the loss of any one domain.
pub(crate) fn level(replication: Replication, replicas: &[FailureDomain]) -> Option<Level> {
    Level::ALL.into_iter().rev().find(|level| survives(replication, replicas, *level, 1))
}

/// Returns the widest level of any placement on `datanodes`.
pub(crate) fn best_level(replication: Replication, datanodes: &[FailureDomain]) -> Option<Level> {
    subsets(datanodes, replication.replicas()).map(|members| level(replication, &members)).max().flatten()
}

fn candidates(datanodes: &[FailureDomain], loads: &[usize]) -> Vec<Candidate> {
    let candidate = |(n, (domain, load)): (u8, (&FailureDomain, &usize))| Candidate {
        id: DatanodeId::from_bytes([n; 16]),
        healthy: true,
        suspect: false,
        excluded: false,
        available: 100,
        available_on: [0, 100],
        capacity: 100,
        capacity_on: [0, 100],
        overfill: 0,
        failure_domain: *domain,
        open_replicas: *load,
    };
    (0..).zip(datanodes.iter().zip(loads)).map(candidate).collect()
}

fn place(replication: Replication, usable: &[Candidate]) -> Vec<FailureDomain> {
    let members = choose_members(replication, usable, &mut |_| 0);
    usable.iter().filter(|node| members.contains(&node.id)).map(|node| node.failure_domain).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn survival_is_the_largest_number_of_failures_that_never_loses_data(
        replicas in topology(), replication in replication(),
    ) {
        let replicas = &replicas[..replicas.len().min(replication.replicas())];
        for level in Level::ALL {
            let expected = (1..).take_while(|count| survives(replication, replicas, level, *count)).count();
            prop_assert_eq!(usize::from(Survival::of(replication, replicas).at(level)), expected);
        }
    }

    #[test]
    fn a_new_container_survives_the_widest_level_and_never_has_to_move(
        datanodes in topology(), replication in replication(), loads in prop::collection::vec(0..4_usize, 12),
    ) {
        if datanodes.len() >= replication.replicas() {
            let members = place(replication, &candidates(&datanodes, &loads));
            let (limits, best) = (Limits::new(replication, datanodes.clone()), best_level(replication, &datanodes));
            prop_assert_eq!((level(replication, &members), limits.survives), (best, best));
            prop_assert!(limits.misplaced(&members).is_empty());
        }
    }

    #[test]
    fn the_misplaced_members_are_the_fewest_that_must_move(
        datanodes in topology().prop_shuffle(), replication in replication(),
    ) {
        if let Some(members) = datanodes.get(..replication.replicas()) {
            let limits = Limits::new(replication, datanodes.clone());
            let may_stay = |some: &Vec<FailureDomain>| (0..some.len()).all(|at| limits.fits(some[at], &some[..at]));
            let most = (0..=members.len()).rev().find(|size| subsets(members, *size).any(|some| may_stay(&some)));
            prop_assert_eq!(Some(members.len() - limits.misplaced(members).len()), most);
        }
    }

    #[test]
    fn shards_are_refused_during_an_outage_only_if_replicas_survive_more(
        datanodes in topology(), code in prop::sample::select(vec!["xor-2-1-1024k", "rs-3-2-1024k"]),
        states in prop::collection::vec(0..8, 12),
    ) {
        let replication: Replication = code.parse().unwrap();
        let mut nodes = candidates(&datanodes, &[0; 12]);
        for (node, state) in nodes.iter_mut().zip(states) {
            (node.healthy, node.excluded, node.available) = (state != 0, state == 1, if state == 2 { 0 } else { 100 });
        }
        let up = nodes.iter().filter(|node| node.healthy && !node.excluded && node.available > 0);
        let up = Vec::from_iter(up.map(|node| node.failure_domain));
        let wanted = best_level(replication, &datanodes).min(best_level(replication.small(), &up));
        let wanted = wanted.min(Some(Level::Machine));
        let installed = || Ok::<_, ()>(datanodes.clone());
        match select_writable(replication, replication.replicas(), 1, &nodes, installed).unwrap() {
            Ok(usable) => prop_assert!(level(replication, &place(replication, &usable)) >= wanted),
            Err(lack) if up.len() >= replication.replicas() => {
                prop_assert!(best_level(replication, &up) < wanted && !lack.is_only_space());
            }
            Err(lack) => prop_assert_eq!(lack.healthy - lack.excluded - lack.full, up.len()),
        }
    }
}
