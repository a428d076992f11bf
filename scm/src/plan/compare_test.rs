//! Model tests for replica comparison. The model represents replicas as sets of blocks and deletes, and executes plans
//! and merges in random order.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_proto::scm::v1::ReplicaState;
use proptest::prelude::*;

use super::compare::{Comparison, ReplicaSummary};
use super::marks;
use super::replication::{ContainerHealth, Holder, ReplicaStatus, plan};
use crate::tables::container::{Container, ContainerState};
use crate::tables::container_mark::Mark;
use crate::tables::operational_state::OperationalState;

/// A model replica. In `blocks` and `deleted`, bit `n` represents block `n`.
#[derive(Clone, Copy, Default, Debug)]
struct Replica {
    blocks: u8,
    deleted: u8,
    is_corrupt: bool,
    is_decommissioning: bool,
    position: u32,
    merge_token: u32,
    revision: u32,
}

type Replicas = BTreeMap<DatanodeId, Replica>;

fn node(n: u8) -> DatanodeId {
    DatanodeId::from_bytes([n; 16])
}

fn container(replication: &str, members: u8, mark: Option<Mark>) -> Container {
    let mut container = crate::tables::container::Container::decode(&7_u64.to_be_bytes(), &[8, 3, 16, 3]).unwrap();
    assert_eq!((container.id, container.state), (ContainerId::new(7).unwrap(), ContainerState::Closed));
    (container.replication, container.mark) = (replication.parse().unwrap(), mark);
    container.members = (1..=members).map(node).collect();
    container
}

fn observe(replicas: &Replicas) -> Vec<ReplicaSummary> {
    let summarize = |(node, replica): (&DatanodeId, &Replica)| {
        let mut digest = [replica.blocks; 32];
        digest[0] = replica.deleted;
        ReplicaSummary {
            node: *node,
            incarnation: [0; 16],
            is_current: true,
            state: if replica.is_corrupt { ReplicaState::Unhealthy } else { ReplicaState::Closed },
            digest: Some(digest),
            position: replica.position,
            blocks: replica.blocks.count_ones(),
            deleted: Some(replica.deleted.count_ones()),
            block_ids: replica.blocks.into(),
            merge_token: replica.merge_token,
            revision: replica.revision,
        }
    };
    replicas.iter().map(summarize).collect()
}

/// Returns the live blocks of which at least `needed` different shards exist, and all deletes.
fn union(replicas: &Replicas, needed: usize) -> (u8, u8) {
    let deleted = replicas.values().fold(0, |all, replica| all | replica.deleted);
    let is_readable = |bit: &u8| {
        let positions = replicas.values().filter(|replica| replica.blocks & bit != 0).map(|replica| replica.position);
        positions.collect::<BTreeSet<_>>().len() >= needed
    };
    ((0..8).map(|n| 1 << n).filter(is_readable).sum::<u8>() & !deleted, deleted)
}

/// Executes one pending step, selected by `choice`. Returns the container's health if no step is left.
fn step(container: &mut Container, replicas: &mut Replicas, choice: usize) -> Option<ContainerHealth> {
    let observed = observe(replicas);
    let holder = |replica: &ReplicaSummary| Holder {
        node: replica.node,
        operation: if replicas[&replica.node].is_decommissioning {
            OperationalState::Decommissioning
        } else {
            OperationalState::InService
        },
        replica: ReplicaStatus::Reported(replica.state, replica.digest),
        position: replica.position,
    };
    let holders: Vec<Holder> = observed.iter().map(holder).collect();
    let comparison = Comparison { container, replicas: &observed };
    let mut planned = plan(container, &holders);
    comparison.protect_uncovered(&mut planned);
    let (targets, token) = (comparison.merge_targets(), comparison.token());
    let source = comparison.healthy_members().nth(choice % 2).or(comparison.healthy_members().next()).unwrap().node;
    let (blocks, deleted) = union(replicas, container.replication.readable_from());
    let has_other_work = planned.new_members.is_some() || !planned.remove.is_empty() || !planned.missing.is_empty();
    if !targets.is_empty() && (!has_other_work || choice.is_multiple_of(3)) {
        let target = replicas.get_mut(&targets[choice % targets.len()]).unwrap();
        target.revision += u32::from(blocks & !target.blocks != 0);
        (target.blocks, target.deleted, target.merge_token) = ((target.blocks | blocks) & !deleted, deleted, token);
    } else if let Some(members) = planned.new_members {
        (container.members, container.epoch) = (members, container.epoch + 1);
    } else if let Some(missing) = planned.missing.first() {
        // Model the worst case, in which the new replica has no more blocks than a single member.
        let position = missing.shard.max(1);
        let created = Replica { position, is_decommissioning: false, merge_token: 0, revision: 0, ..replicas[&source] };
        let created = Replica { blocks: created.blocks & blocks, ..created };
        let spare = (100..).map(node).find(|node| !replicas.contains_key(node)).unwrap();
        replicas.insert(missing.overwrite_on.filter(|_| choice.is_multiple_of(2)).unwrap_or(spare), created);
    } else if let Some(node) = planned.remove.first() {
        replicas.remove(node);
    } else {
        return Some(planned.health);
    }
    None
}

fn replica() -> impl Strategy<Value = Replica> {
    let deleted = prop_oneof![3 => Just(0), 1 => any::<u8>()];
    (any::<[u8; 2]>(), deleted, prop::bool::weighted(0.15), prop::bool::weighted(0.3), 1..=5_u32).prop_map(
        |([one, other], deleted, is_corrupt, is_decommissioning, position)| Replica {
            blocks: (one | other) & !deleted,
            deleted,
            is_corrupt,
            is_decommissioning,
            position,
            ..Replica::default()
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn members_converge_to_union_without_losing_blocks_or_deletes(
        all in prop::collection::vec(replica(), 5..8), is_coded: bool, choices in prop::collection::vec(0..60_usize, 50),
    ) {
        let (replication, members) = if is_coded { ("rs-3-2-1024k", 5) } else { ("THREE", 3) };
        let mut container = container(replication, members, None);
        let needed = container.replication.readable_from();
        let place = |(n, replica): (u8, Replica)| {
            let place = if !is_coded { 1 } else if n <= members { n.into() } else { replica.position };
            (node(n), Replica { position: place, is_corrupt: replica.is_corrupt && usize::from(n) > needed, ..replica })
        };
        let mut replicas: Replicas = (1..).zip(all).map(place).collect();
        let expected = union(&replicas, needed);
        for choice in choices.into_iter().chain(0..300) {
            let health = step(&mut container, &mut replicas, choice);
            let (blocks, deleted) = union(&replicas, needed);
            prop_assert_eq!((blocks & expected.0, deleted), expected, "{:?} {:?}", container, replicas);
            if let Some(health) = health {
                prop_assert_eq!((health, replicas.len()), (ContainerHealth::Healthy, usize::from(members)));
                for replica in replicas.values() {
                    prop_assert_eq!((replica.blocks & expected.0, replica.deleted), expected);
                    prop_assert!(!replica.is_decommissioning && !replica.is_corrupt);
                }
                return Ok(());
            }
        }
        prop_assert!(false, "the repair does not converge: {container:?} {replicas:?}");
    }
}

#[test]
fn loss_persists_across_deletes_of_unused_ids_until_blocks_return() {
    let review = |container: &mut Container, contents: &[(u8, u8)]| {
        let make_replica =
            |(n, &(blocks, deleted))| (node(n), Replica { blocks, deleted, position: 1, ..Replica::default() });
        let observed = observe(&(1..).zip(contents).map(make_replica).collect());
        let review = marks::review(Comparison { container, replicas: &observed }, false);
        container.mark = review.update.or(container.mark.take());
        review.rolled_back
    };
    let container = &mut container("THREE", 3, None);
    assert!(!review(container, &[(0b111, 0); 3]));
    assert!(!review(container, &[(0b001, 0), (0b010, 0), (0b100, 0)]), "a merge restores all blocks");
    assert!(!marks::explains_emptiness(container, Some(2)) && marks::explains_emptiness(container, Some(3)));
    assert!(review(container, &[(0b001, 0); 3]));
    assert!(review(container, &[(0b001, 0xf0); 3]));
    assert!(!marks::explains_emptiness(container, Some(5)));
    assert!(!review(container, &[(0b001, 0xf0), (0b001, 0xf0), (0b001, 0xf0), (0b111, 0)]));
    assert!(!review(container, &[(0b111, 0xf0); 3]));
    assert_eq!(container.mark, Some(Mark { blocks: 3, deleted: 4, is_final: true, ..Mark::default() }));
}

#[test]
fn deletes_during_a_loss_do_not_keep_a_recovered_container_unhealthy() {
    let mut container = container("rs-3-2-1024k", 5, None);
    let mut is_rolled_back = |blocks, deleted| {
        let make_replica = |n: u8| (node(n), Replica { blocks, deleted, position: n.into(), ..Replica::default() });
        let observed = observe(&(1..=5).map(make_replica).collect());
        let review = marks::review(Comparison { container: &container, replicas: &observed }, false);
        container.mark = review.update.or(container.mark.take());
        review.rolled_back
    };
    let history = [(0b1111, 0), (0b0011, 0), (0b0010, 0b0001), (0b0110, 0b0001), (0b1110, 0b0001)];
    assert_eq!(history.map(|(blocks, deleted)| is_rolled_back(blocks, deleted)), [false, true, true, true, false]);
}

#[test]
fn a_merge_does_not_cover_a_shard_while_a_member_is_absent() {
    let container = container("rs-3-2-1024k", 5, None);
    // Only the first three shards have the second block, and the first shard is corrupt in another block.
    let make_replica = |n: u8| {
        let blocks = if n <= 3 { 0b11 } else { 0b01 };
        (node(n), Replica { blocks, position: n.into(), is_corrupt: n == 1, ..Replica::default() })
    };
    let mut observed = observe(&(1..=5).map(make_replica).collect());
    observed[2].is_current = false;
    let token = Comparison { container: &container, replicas: &observed }.token();
    observed.iter_mut().for_each(|replica| replica.merge_token = token);
    assert!(!Comparison { container: &container, replicas: &observed }.is_covered(node(1)));
}

#[test]
fn a_former_members_shard_catches_up_while_a_member_is_absent_and_is_covered_unless_it_has_more() {
    let container = container("rs-3-2-1024k", 5, None);
    for (blocks, is_covered) in [(0b011, true), (0b111, false)] {
        let member =
            |n: u8| (node(n), Replica { blocks: 0b01, deleted: 0b10, position: n.into(), ..Replica::default() });
        let former = (node(9), Replica { blocks, position: 1, ..Replica::default() });
        let mut replicas: Replicas = (1..=4).map(member).chain([former]).collect();
        for expected in [(1..=4).map(node).collect(), vec![node(9)], Vec::new()] {
            let observed = observe(&replicas);
            let comparison = Comparison { container: &container, replicas: &observed };
            assert_eq!(comparison.merge_targets(), expected);
            assert_eq!(comparison.is_covered(node(9)), is_covered && expected.is_empty());
            for target in expected {
                let merged = replicas.get_mut(&target).unwrap();
                (merged.blocks, merged.deleted, merged.merge_token) = (merged.blocks & !0b10, 0b10, comparison.token());
            }
        }
    }
}

#[test]
fn decommissions_corrupt_member_when_no_replica_is_healthy() {
    let container = container("THREE", 5, None);
    let corrupt = Replica { blocks: 1, position: 1, is_corrupt: true, ..Replica::default() };
    let observed = observe(&(1..=5).map(|n| (node(n), corrupt)).collect());
    let holder = |replica: &ReplicaSummary| Holder {
        node: replica.node,
        operation: if replica.node == node(1) {
            OperationalState::Decommissioning
        } else {
            OperationalState::InService
        },
        replica: ReplicaStatus::Reported(replica.state, replica.digest),
        position: 1,
    };
    let mut planned = plan(&container, &observed.iter().map(holder).collect::<Vec<_>>());
    Comparison { container: &container, replicas: &observed }.protect_uncovered(&mut planned);
    assert_eq!(planned.new_members, Some([2, 3, 4, 5].map(node).to_vec()));
}

#[test]
fn the_first_mark_of_a_packed_container_expects_equal_parity_shards() {
    let container = container("EC-PACKED/rs-3-2-1024k", 5, None);
    let make_replica = |(n, blocks): (u8, u8)| (node(n), Replica { blocks, position: n.into(), ..Replica::default() });
    let observed = observe(&(1..).zip([0b111, 0b1, 0b11, 0b1, 0b11]).map(make_replica).collect());
    let review = marks::review(Comparison { container: &container, replicas: &observed }, false);
    assert_eq!(review.update.unwrap().shards, [3, 1, 2, 2, 2]);
}
