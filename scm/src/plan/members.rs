//! Chooses the members of new containers, so that unequal disks fill together and equal ones share the load evenly.
//!
//! Each member is chosen by these criteria, in this order:
//!
//! 1. It keeps the container within the [`Limits`].
//! 2. It is [indispensable](indispensability): the other datanodes would run out of space without it.
//! 3. It spreads the container best over disks, machines and racks.
//! 4. It has about the capacity of a datanode that was drawn at random, in proportion to free space.
//! 5. It has the fewest open replicas, because the busiest link limits a cluster's write rate.
//! 6. Of two datanodes that were drawn at random, it has more free space.
//!
//! The second criterion is ignored if it would make the container survive less.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ozone_common::id::DatanodeId;
use ozone_common::replication::Replication;

use super::placement::{Candidate, choose_domains, spread_rank};
use super::spread::{FailureDomain, Level, Limits};
use super::tolerance::{Survival, indispensability};

/// Datanodes count as equally large if the smaller one has at least this percentage of the other's capacity.
const EQUAL_PERCENT: u128 = 80;

/// Returns the members of one new container; see [`Placer::place`].
pub fn choose_members(
    replication: Replication,
    usable: &[Candidate],
    random_below: &mut dyn FnMut(u64) -> u64,
) -> Vec<DatanodeId> {
    Placer::new(replication, usable, 0).place(random_below)
}

#[derive(Clone, Copy)]
struct Node {
    id: DatanodeId,
    domain: FailureDomain,
    capacity: u64,
    /// The free space that new containers can use. It is never 0.
    space: u64,
    indispensability: usize,
    /// The number of open replicas that were added to the [`Placer`], and of all that the datanode has reported.
    load: (usize, usize),
}

impl Node {
    fn is_as_large_as(&self, other: &Self) -> bool {
        let smaller = self.capacity.min(other.capacity);
        let larger = self.capacity.max(other.capacity);
        u128::from(smaller) * 100 >= u128::from(larger) * EQUAL_PERCENT
    }
}

/// Places the containers of one replication on a set of usable datanodes.
pub struct Placer {
    replication: Replication,
    limits: Limits,
    nodes: BTreeMap<DatanodeId, Node>,
    /// The total indispensability of the members of any new container.
    required: usize,
}

impl Placer {
    /// Creates a placer for the result of [`super::placement::select_usable`]. Each datanode keeps `min_available`
    /// bytes free.
    pub fn new(replication: Replication, usable: &[Candidate], min_available: u64) -> Self {
        let media = replication.media.filter(|it| usable.iter().all(|node| node.free_space(Some(*it)) > min_available));
        let to_node = |node: &Candidate| Node {
            id: node.id,
            domain: node.failure_domain,
            capacity: node.capacity_of(media),
            space: node.free_space(media).saturating_sub(min_available).max(1),
            indispensability: 0,
            load: (0, node.open_replicas),
        };
        let mut nodes = Vec::from_iter(usable.iter().map(to_node));
        nodes.sort_by_key(|node| node.domain);
        let spaces = Vec::from_iter(nodes.iter().map(|node| (node.domain, node.space)));
        let domains = Vec::from_iter(nodes.iter().map(|node| node.domain));
        let ranked = nodes.into_iter().zip(indispensability(replication, &spaces));
        let nodes = ranked.map(|(node, indispensability)| (node.id, Node { indispensability, ..node })).collect();
        let mut placer = Self { replication, limits: Limits::new(replication, domains.clone()), nodes, required: 0 };

        let example = placer.choose(&mut |_| 0);
        let survives = Survival::of(replication, &Vec::from_iter(example.iter().map(|node| node.domain)));
        let at_best = Survival::of(replication, &choose_domains(replication, domains));
        if Level::ALL.into_iter().all(|level| survives.at(level) >= at_best.at(level)) {
            placer.required = example.iter().map(|node| node.indispensability).sum();
        } else {
            placer.nodes.values_mut().for_each(|node| node.indispensability = 0);
        }
        placer
    }

    /// Returns whether more blocks in a container with these members would leave space unusable on an indispensable
    /// datanode. This is never true of a container that [`Self::place`] has just returned.
    pub fn wastes_space(&self, members: &[DatanodeId]) -> bool {
        members.iter().filter_map(|id| self.nodes.get(id)).map(|node| node.indispensability).sum::<usize>()
            < self.required
    }

    /// Counts the load of an open container.
    pub fn add_open(&mut self, members: &[DatanodeId]) {
        for id in members {
            self.nodes.entry(*id).and_modify(|node| node.load.0 += 1);
        }
    }

    /// Returns the members of a new container, and counts it as open. If there are fewer datanodes than replicas, all
    /// are chosen and the container is degraded. `random_below(n)` returns a random number below `n`.
    pub fn place(&mut self, random_below: &mut dyn FnMut(u64) -> u64) -> Vec<DatanodeId> {
        let members = Vec::from_iter(self.choose(random_below).iter().map(|node| node.id));
        self.add_open(&members);
        members
    }

    fn choose(&self, random_below: &mut dyn FnMut(u64) -> u64) -> Vec<Node> {
        let mut pool = Vec::from_iter(self.nodes.values());
        let mut members = Vec::new();
        let mut domains = Vec::new();
        while members.len() < self.replication.replicas() && !pool.is_empty() {
            let mut best = lowest(&pool, |node| {
                let (is_crowded, crowding) = spread_rank(&self.limits, node.domain, &domains);
                (is_crowded, Reverse(node.indispensability), crowding)
            });
            let drawn = draw_by_space(&best, random_below);
            best.retain(|node| node.is_as_large_as(drawn));
            let best = lowest(&best, |node| node.load);
            let mut pick = || best[random_below(best.len() as u64) as usize % best.len()];
            let (first, second) = (pick(), pick());
            let chosen = if first.space < second.space { second } else { first };
            pool.retain(|node| node.id != chosen.id);
            domains.push(chosen.domain);
            members.push(*chosen);
        }
        members
    }
}

/// Returns the datanodes that share the lowest rank.
fn lowest<'a, R: Ord>(nodes: &[&'a Node], rank: impl Fn(&Node) -> R) -> Vec<&'a Node> {
    let ranks = Vec::from_iter(nodes.iter().map(|node| rank(node)));
    let least = ranks.iter().min();
    nodes.iter().zip(&ranks).filter(|(_, rank)| Some(*rank) == least).map(|(node, _)| *node).collect()
}

/// Returns one of `nodes`, which must not be empty, with a probability in proportion to its space.
fn draw_by_space<'a>(nodes: &[&'a Node], random_below: &mut dyn FnMut(u64) -> u64) -> &'a Node {
    assert!(!nodes.is_empty(), "there is a node to draw");
    let mut rest = random_below(nodes.iter().fold(0, |sum, node| node.space.saturating_add(sum)));
    for node in nodes {
        match rest.checked_sub(node.space) {
            Some(beyond) => rest = beyond,
            None => return node,
        }
    }
    nodes[0]
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{Rng, SeededRng};

    use super::*;

    /// Returns datanodes on machines of their own. Each has a rack, a capacity and its free space.
    fn datanodes(nodes: impl IntoIterator<Item = (u32, u64, u64)>) -> Vec<Candidate> {
        let candidate = |(n, (rack, capacity, available)): (u8, (u32, u64, u64))| Candidate {
            id: DatanodeId::from_bytes([n; 16]),
            healthy: true,
            suspect: false,
            excluded: false,
            available: available << 30,
            available_on: [0, available << 30],
            capacity: capacity << 30,
            capacity_on: [0, capacity << 30],
            overfill: 0,
            failure_domain: FailureDomain { rack, machine: n.into(), disk: n.into() },
            open_replicas: 0,
        };
        (0..).zip(nodes).map(candidate).collect()
    }

    /// Returns the number of replicas of each datanode after `count` containers were placed.
    fn loads(replication: Replication, nodes: &[Candidate], count: usize) -> Vec<usize> {
        let (mut placer, rng) = (Placer::new(replication, nodes, 0), SeededRng::new(1));
        for _ in 0..count {
            let members = placer.place(&mut |n| rng.below(n));
            assert!(!placer.wastes_space(&members));
        }
        placer.nodes.values().map(|node| node.load.0).collect()
    }

    #[test]
    fn equal_datanodes_get_the_same_load_although_their_free_space_differs() {
        let nodes =
            datanodes([(100, 40), (100, 50), (90, 50), (90, 60), (100, 60), (100, 100)].map(|(c, a)| (0, c, a)));
        for count in [2, 4, 100] {
            assert_eq!(loads(Replication::THREE, &nodes, count), [count / 2; 6]);
        }
    }

    #[test]
    fn unequal_datanodes_get_load_in_proportion_to_their_space() {
        let nodes = datanodes([1, 2, 4, 8].map(|size| (0, size, size)));
        for (replication, expected) in [
            (Replication::ONE, [140, 280, 560, 1120]),
            ("TWO".parse().unwrap(), [300, 600, 1200, 2100]),
            (Replication::THREE, [700, 1400, 2100, 2100]),
        ] {
            let found = loads(replication, &nodes, 2100);
            assert!(found.iter().zip(expected).all(|(load, it)| load.abs_diff(it) < 70), "{replication}: {found:?}");
        }
    }

    #[test]
    fn an_open_container_without_an_indispensable_datanode_wastes_space() {
        let nodes = datanodes([1, 2, 4, 8].map(|size| (0, size, size)));
        let placer = Placer::new(Replication::THREE, &nodes, 0);
        let wastes = |members: [usize; 3]| placer.wastes_space(&members.map(|n| nodes[n].id));
        assert_eq!([[0, 2, 3], [1, 2, 3], [0, 1, 3], [0, 1, 2]].map(wastes), [false, false, true, true]);
    }

    #[test]
    fn a_large_rack_does_not_make_containers_survive_less() {
        let nodes = datanodes([(0, 8, 8), (0, 8, 8), (1, 1, 1), (2, 1, 1)]);
        assert_eq!(loads(Replication::THREE, &nodes, 10), [5, 5, 10, 10]);
    }
}
