//! Chooses the datanodes for a packed container, and decides which shards of one can still be used.
//!
//! A packed container goes to any datanodes with enough free space. If there are too few, or too few hosts, a repacking
//! stays on its current members. Each of them frees its old shard afterwards, and so may use the space that it keeps
//! for repacking.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::id::DatanodeId;
use ozone_common::replication::Replication;

use super::compare::{Comparison, ReplicaSummary};
use super::marks;
use super::members::choose_members;
use super::placement::{Candidate, select_usable};
use super::spread::{Level, Limits};

/// The most free space that one disk volume of a datanode has, in bytes. A shard cannot span volumes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShardSpace {
    /// The space for any shard.
    pub new: u64,
    /// The space for a shard that replaces one of the datanode's packed shards.
    pub replacing: u64,
}

/// The reason why a packed container cannot be repacked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// A shard is lost, incomplete or offline.
    ShardMissing,
    /// Too few datanodes or hosts are healthy and in service for the shards.
    TooFewDatanodes,
    /// Too few datanodes have space for a shard.
    NoSpace,
    /// The last attempts were aborted.
    Failing,
}

/// The packed container to place.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The container's erasure coding scheme and media.
    pub replication: Replication,
    /// The expected disk space of its largest shard.
    pub shard_bytes: u64,
    /// For a repacking, the members of the packed container that it replaces.
    pub replaces: Option<&'a [DatanodeId]>,
    /// The setting `scm.min_free_space`.
    pub min_free_space: u64,
    /// The failure that the container must survive ([`super::placement::required_level`]).
    pub must_survive: Option<Level>,
}

/// Returns the disk space of a shard with `bytes` in about `blocks` blocks, including record headers and padding.
pub const fn with_overhead(bytes: u64, blocks: u64) -> u64 {
    bytes.saturating_add(bytes / 16).saturating_add(blocks.saturating_mul(128))
}

/// Returns the members of a new packed container. `promised` is the space that running packings need on each datanode.
///
/// # Errors
/// `TooFewDatanodes` or `NoSpace`.
pub fn place(
    request: Request<'_>,
    nodes: &[(Candidate, ShardSpace)],
    promised: &BTreeMap<DatanodeId, u64>,
    random_below: &mut dyn FnMut(u64) -> u64,
) -> Result<Vec<DatanodeId>, Obstacle> {
    let Request { replication, shard_bytes, replaces, min_free_space, must_survive } = request;
    let healthy = || nodes.iter().filter(|(node, _)| node.healthy && node.capacity > 0);
    let needed = |node: &Candidate| shard_bytes.saturating_add(promised.get(&node.id).copied().unwrap_or(0));
    // The reports do not show the running packings yet, so a burst of them would choose the same datanodes.
    let spacious = healthy().filter(|(node, space)| space.new > needed(node));
    let spacious: Vec<Candidate> = spacious.map(|(node, _)| Candidate { open_replicas: 0, ..*node }).collect();
    if let Ok(usable) = select_usable(replication, replication.replicas(), min_free_space, &spacious)
        && Limits::new(replication, usable.iter().map(|node| node.failure_domain)).survives >= must_survive
    {
        return Ok(choose_members(replication, &usable, random_below));
    }
    let can_replace = |member: &DatanodeId| {
        healthy().any(|(node, space)| node.id == *member && space.new.max(space.replacing) >= needed(node))
    };
    match replaces {
        Some(members) if members.iter().all(can_replace) => Ok(members.to_vec()),
        _ if healthy().count() < replication.replicas() => Err(Obstacle::TooFewDatanodes),
        _ if Limits::new(replication, healthy().map(|(node, _)| node.failure_domain)).survives < must_survive => {
            Err(Obstacle::TooFewDatanodes)
        }
        _ => Err(Obstacle::NoSpace),
    }
}

/// Returns the replicas that together list all blocks of a packed container: those of all columns, or else one with
/// parity. The flag is true for the latter.
pub fn block_listers(comparison: Comparison<'_>) -> Option<(Vec<DatanodeId>, bool)> {
    let container = comparison.container;
    let holder = |position: u32| {
        let blocks = marks::shard_blocks(container, position)?;
        let is_complete = |it: &&ReplicaSummary| it.is_healthy() && it.position == position && it.blocks == blocks;
        comparison.sources().find(is_complete).map(|replica| replica.node)
    };
    let data = container.replication.readable_from() as u32;
    let shards = container.replication.replicas() as u32;
    let columns: Option<Vec<DatanodeId>> = (1..=data).map(holder).collect();
    columns.map(|nodes| (nodes, false)).or_else(|| Some((vec![(data + 1..=shards).find_map(holder)?], true)))
}

/// If too few shards of a packed container are intact to rebuild the others, returns the columns that still have
/// blocks, counted from 0, each with the datanode of its best replica.
pub fn remaining_columns(comparison: Comparison<'_>) -> Option<Vec<(u32, DatanodeId)>> {
    let container = comparison.container;
    let is_intact = |it: &&ReplicaSummary| {
        it.is_healthy() && it.position != 0 && !marks::is_short(container, it.position, it.blocks.into())
    };
    let intact: BTreeSet<u32> = comparison.replicas.iter().filter(is_intact).map(|it| it.position).collect();
    let best = |column: u32| {
        let replicas = comparison.sources().filter(|it| it.position == column + 1 && it.blocks > 0);
        replicas.max_by_key(|it| (it.blocks, it.is_healthy())).map(|it| (column, it.node))
    };
    let data = container.replication.readable_from();
    (intact.len() < data).then(|| (0..data as u32).filter_map(best).collect())
}

/// Returns whether a column has no replica, although enough healthy or corrupt shards remain to compute its blocks.
pub fn can_rebuild_column(comparison: Comparison<'_>) -> bool {
    let positions: BTreeSet<u32> = comparison.sources().map(|it| it.position).filter(|it| *it != 0).collect();
    let data = comparison.container.replication.readable_from();
    positions.len() >= data && (1..=data as u32).any(|column| !positions.contains(&column))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::plan::spread::FailureDomain;

    const SHARD: u64 = 10;

    fn id(n: usize) -> DatanodeId {
        DatanodeId::from_bytes([n as u8; 16])
    }

    proptest! {
        #[test]
        fn places_whenever_the_shards_fit_and_uses_reserved_space_only_to_replace_a_shard(
            states in prop::collection::vec((prop::bool::weighted(0.9), 0..30_u64, 0..20_u64, 0..5_u64), 3..6),
            is_repacking: bool,
        ) {
            let nodes = Vec::from_iter(states.iter().enumerate().map(|(n, &(healthy, new, reserve, _))| {
                let node = Candidate {
                    id: id(n),
                    healthy,
                    suspect: false,
                    excluded: false,
                    available: new,
                    available_on: [0, new],
                    capacity: 100,
                    capacity_on: [0, 100],
                    overfill: 0,
                    failure_domain: FailureDomain { rack: 0, machine: n as u32, disk: n as u32 },
                    open_replicas: 0,
                };
                (node, ShardSpace { new, replacing: new + reserve })
            }));
            let promised = states.iter().enumerate().map(|(n, state)| (id(n), state.3)).collect();
            let (replication, current) = ("EC-PACKED/xor-2-1-1024k".parse().unwrap(), [id(2), id(0), id(1)]);
            let replaces = is_repacking.then_some(&current[..]);
            let request = Request { replication, shard_bytes: SHARD, replaces, min_free_space: 1, must_survive: None };

            let fitting = (0..states.len()).filter(|n| states[*n].0 && states[*n].1 > SHARD + states[*n].3);
            let fitting = BTreeSet::from_iter(fitting.map(id));
            let can_stay = is_repacking && states[..3].iter().all(|it| it.0 && it.1 + it.2 >= SHARD + it.3);
            match place(request, &nodes, &promised, &mut |_| 0) {
                Ok(members) if fitting.len() >= 3 => {
                    prop_assert_eq!(BTreeSet::from_iter(members).intersection(&fitting).count(), 3);
                }
                Ok(members) => prop_assert!(can_stay && members == current),
                Err(obstacle) => {
                    prop_assert!(fitting.len() < 3 && !can_stay);
                    let is_short = states.iter().filter(|it| it.0).count() < 3;
                    prop_assert_eq!(obstacle, if is_short { Obstacle::TooFewDatanodes } else { Obstacle::NoSpace });
                }
            }
        }
    }
}
