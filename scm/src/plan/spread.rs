//! Spreads replicas over failure domains: machines and racks that fail independently.
//!
//! A new replica goes to the datanode that shares its machine, and then its rack, with the fewest other replicas. An
//! existing replica is moved only if the loss of one machine or rack would lose too many replicas. Adding a rack to a
//! cluster therefore does not by itself move well-spread replicas.

use std::collections::BTreeSet;

use ozone_common::replication::Replication;

/// The rack and the machine of a datanode, as numeric ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Place {
    /// The rack's id. Datanodes in one rack lose network or power together.
    pub rack: u32,
    /// The machine's id. Datanodes with the same id run on one physical computer.
    pub machine: u32,
}

/// Returns how many of `others` share the machine of `domain`, and how many share its rack.
pub fn crowd(place: Place, others: &[Place]) -> (usize, usize) {
    let count = |same: fn(&Place, &Place) -> bool| others.iter().filter(|other| same(other, &place)).count();
    (count(|a, b| a.machine == b.machine), count(|a, b| a.rack == b.rack))
}

/// The numbers of racks and machines in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    racks: usize,
    machines: usize,
}

impl Extent {
    /// Counts the distinct racks and machines in the failure domains of all datanodes.
    pub fn of(all: &[Place]) -> Self {
        let distinct = |of: fn(&Place) -> u32| all.iter().map(of).collect::<BTreeSet<u32>>().len().max(1);
        Self { racks: distinct(|place| place.rack), machines: distinct(|place| place.machine) }
    }
}

/// Returns the index of the last member whose machine or rack holds too many of the container's replicas.
pub fn misplaced(replication: Replication, members: &[Place], cluster: Extent) -> Option<usize> {
    let count = members.len();
    // A rack may hold as many replicas as the container can afford to lose, or its even share if that is larger.
    let spare = count.saturating_sub(replication.readable_from());
    let in_rack = count.div_ceil(cluster.racks).max(spare).max(1);
    let in_machine = count.div_ceil(cluster.machines).max(1);
    members.iter().rposition(|member| {
        let (machine, rack) = crowd(*member, members);
        machine > in_machine || rack > in_rack
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places(racks: &[u32]) -> Vec<Place> {
        racks.iter().zip(0..).map(|(rack, machine)| Place { rack: *rack, machine }).collect()
    }

    #[test]
    fn a_rack_may_be_lost_and_nothing_moves_without_need() {
        let coded: Replication = "rs-6-3-1024k".parse().unwrap();
        let all = |racks: u32| (0..racks).flat_map(|rack| (0..9).map(move |n| Place { rack, machine: rack * 100 + n }));
        for (replication, members, racks, expected) in [
            (Replication::THREE, &[0, 0, 0][..], 1, None),
            (Replication::THREE, &[0, 0, 0], 2, Some(2)),
            (Replication::THREE, &[0, 0, 1], 5, None),
            (Replication::ONE, &[0], 5, None),
            (coded, &[0, 0, 0, 1, 1, 1, 2, 2, 2], 3, None),
            (coded, &[0, 0, 0, 0, 1, 1, 1, 2, 2], 3, Some(3)),
            (coded, &[0, 0, 0, 0, 0, 1, 1, 1, 1], 2, None),
            (coded, &[0, 0, 0, 0, 0, 0, 1, 1, 1], 2, Some(5)),
        ] {
            let found = misplaced(replication, &places(members), Extent::of(&all(racks).collect::<Vec<_>>()));
            assert_eq!(found, expected, "{replication} {members:?} of {racks} racks");
        }
    }

    #[test]
    fn one_machine_holds_one_replica_where_there_are_others() {
        let machine = |machine| Place { rack: 0, machine };
        let members = [machine(1), machine(2), machine(1)];
        assert_eq!(misplaced(Replication::THREE, &members, Extent::of(&[machine(1), machine(2), machine(3)])), Some(2));
        assert_eq!(misplaced(Replication::THREE, &members, Extent::of(&[machine(1), machine(2)])), None);
        assert_eq!(crowd(machine(1), &members), (2, 3));
    }
}
