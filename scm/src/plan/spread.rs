//! Spreads replicas over failure domains: machines and racks that fail independently.
//!
//! A new replica goes to the datanode that shares its machine, and then its rack, with the fewest other replicas. An
//! existing replica is moved only if the loss of one machine or rack would lose too many replicas. Adding a rack to a
//! cluster therefore does not by itself move well-spread replicas.

use std::collections::BTreeSet;

use ozone_common::replication::Replication;

/// The rack and the machine of a datanode, as numeric ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct FailureDomain {
    /// The rack's id. Datanodes in one rack lose network or power together.
    pub rack: u32,
    /// The machine's id. Datanodes with the same id run on one physical computer.
    pub machine: u32,
}

/// Returns how many of `others` share the machine of `domain`, and how many share its rack.
pub fn count_colocated(domain: FailureDomain, others: &[FailureDomain]) -> (usize, usize) {
    let count =
        |same: fn(&FailureDomain, &FailureDomain) -> bool| others.iter().filter(|other| same(other, &domain)).count();
    (count(|a, b| a.machine == b.machine), count(|a, b| a.rack == b.rack))
}

/// The numbers of racks and machines in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DomainCounts {
    racks: usize,
    machines: usize,
}

impl DomainCounts {
    /// Counts the distinct racks and machines in the failure domains of all datanodes.
    pub fn from_domains(domains: &[FailureDomain]) -> Self {
        let distinct = |key: fn(&FailureDomain) -> u32| domains.iter().map(key).collect::<BTreeSet<u32>>().len().max(1);
        Self { racks: distinct(|domain| domain.rack), machines: distinct(|domain| domain.machine) }
    }
}

/// Returns the index of the last member whose machine or rack holds too many of the container's replicas.
pub fn find_misplaced(replication: Replication, members: &[FailureDomain], cluster: DomainCounts) -> Option<usize> {
    let count = members.len();
    // A rack may hold as many replicas as the container can afford to lose, or its even share if that is larger.
    let spare = count.saturating_sub(replication.readable_from());
    let per_rack_max = count.div_ceil(cluster.racks).max(spare).max(1);
    let per_machine_max = count.div_ceil(cluster.machines).max(1);
    members.iter().rposition(|member| {
        let (machine, rack) = count_colocated(*member, members);
        machine > per_machine_max || rack > per_rack_max
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domains(racks: &[u32]) -> Vec<FailureDomain> {
        racks.iter().zip(0..).map(|(rack, machine)| FailureDomain { rack: *rack, machine }).collect()
    }

    #[test]
    fn moves_replica_only_if_its_rack_holds_too_many() {
        let coded: Replication = "rs-6-3-1024k".parse().unwrap();
        let all = |racks: u32| {
            (0..racks).flat_map(|rack| (0..9).map(move |n| FailureDomain { rack, machine: rack * 100 + n }))
        };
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
            let found = find_misplaced(
                replication,
                &domains(members),
                DomainCounts::from_domains(&all(racks).collect::<Vec<_>>()),
            );
            assert_eq!(found, expected, "{replication} {members:?} of {racks} racks");
        }
    }

    #[test]
    fn allows_one_replica_per_machine_if_enough_machines_exist() {
        let machine = |machine| FailureDomain { rack: 0, machine };
        let members = [machine(1), machine(2), machine(1)];
        assert_eq!(
            find_misplaced(
                Replication::THREE,
                &members,
                DomainCounts::from_domains(&[machine(1), machine(2), machine(3)])
            ),
            Some(2)
        );
        assert_eq!(
            find_misplaced(Replication::THREE, &members, DomainCounts::from_domains(&[machine(1), machine(2)])),
            None
        );
        assert_eq!(count_colocated(machine(1), &members), (2, 3));
    }
}
