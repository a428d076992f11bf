//! Spreads replicas over failure domains: disks, machines and racks that fail independently.
//!
//! [`Limits`] says how many replicas of a container one disk, machine and rack may hold in a given cluster. Placement,
//! repair and moves all keep within the same limits, so none of them undoes the work of another.
//!
//! The domains are nested, so the sets of datanodes within the limits form a laminar matroid. While a set is too small,
//! some datanode therefore fits in, whichever were chosen before. A greedy choice never has to be revised, and a
//! replica that moves to a datanode that fits never has to move again.

use ozone_common::replication::Replication;

/// The rack, machine and disk of a datanode, as ids that are unique in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct FailureDomain {
    /// The rack's id. Datanodes in one rack lose network or power together.
    pub rack: u32,
    /// The machine's id. Datanodes with the same id run on one physical computer.
    pub machine: u32,
    /// The disk's id. Datanodes with the same id have a disk volume on the same device.
    pub disk: u32,
}

/// A kind of failure domain, from the narrowest to the widest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Level {
    /// See [`FailureDomain::disk`].
    Disk,
    /// See [`FailureDomain::machine`].
    Machine,
    /// See [`FailureDomain::rack`].
    Rack,
}

impl Level {
    /// All levels, in the order of the arrays that have a value for each.
    pub const ALL: [Self; 3] = [Self::Disk, Self::Machine, Self::Rack];
}

impl FailureDomain {
    /// Returns the id of the domain at one level.
    pub const fn at(self, level: Level) -> u32 {
        match level {
            Level::Disk => self.disk,
            Level::Machine => self.machine,
            Level::Rack => self.rack,
        }
    }
}

/// Returns how many of `others` share the disk of `domain`, its machine, and its rack.
pub fn count_colocated(domain: FailureDomain, others: &[FailureDomain]) -> [usize; 3] {
    Level::ALL.map(|level| others.iter().filter(|other| other.at(level) == domain.at(level)).count())
}

/// The maximum number of a container's replicas on one disk, on one machine and in one rack.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    per_domain: [usize; 3],
    /// The widest level at which a container within the limits survives the loss of any one domain.
    pub survives: Option<Level>,
}

impl Limits {
    /// Returns the limits with which a container on some of `datanodes` survives the widest failure that it can, and
    /// is otherwise spread evenly. If there are too few datanodes, the limits are for a replica on each.
    pub fn new(replication: Replication, datanodes: impl IntoIterator<Item = FailureDomain>) -> Self {
        let mut datanodes = Vec::from_iter(datanodes);
        datanodes.sort_unstable();
        let count = replication.replicas().min(datanodes.len()).max(1);
        let spare = count.saturating_sub(replication.readable_from());
        let with = |mut limits: [usize; 3], level: Level, limit: usize| {
            limits[level as usize] = limit;
            limits
        };
        let is_possible = |limits| replicas_within(&datanodes, limits) >= count;
        let mut limits = [count; 3];
        let survives = Level::ALL.into_iter().rev().find(|level| is_possible(with(limits, *level, spare)));
        if let Some(level) = survives {
            limits = with(limits, level, spare);
        }
        let order = match survives {
            Some(Level::Machine | Level::Rack) => [Level::Machine, Level::Disk, Level::Rack],
            Some(Level::Disk) | None => Level::ALL,
        };
        for level in order {
            let lowest = match level {
                Level::Disk => 1,
                Level::Machine if survives >= Some(Level::Machine) => 1,
                // With too few machines, the others need only take what the container can afford to lose. More would
                // have to move a second time when enough machines have joined.
                Level::Machine => {
                    let machines = datanodes.chunk_by(|a, b| a.machine == b.machine).count();
                    count.saturating_sub(spare * machines.saturating_sub(1)).max(1)
                }
                // A new rack does not by itself move replicas that already survive the loss of a rack.
                Level::Rack => spare.max(1),
            };
            if let Some(limit) = (lowest..limits[level as usize]).find(|it| is_possible(with(limits, level, *it))) {
                limits = with(limits, level, limit);
            }
        }
        Self { per_domain: limits, survives }
    }

    /// Returns the maximum number of replicas in one domain of `level`.
    pub const fn at(&self, level: Level) -> usize {
        self.per_domain[level as usize]
    }

    /// Returns whether a replica in `domain` is within the limits, if the container has `others` as well.
    pub fn fits(&self, domain: FailureDomain, others: &[FailureDomain]) -> bool {
        count_colocated(domain, others).into_iter().zip(self.per_domain).all(|(count, limit)| count < limit)
    }

    /// Returns the indexes of the fewest members that must move for the others to be within the limits. The first one
    /// is in the narrowest domain that holds too many, so that its move also relieves the wider domains.
    pub fn misplaced(&self, members: &[FailureDomain]) -> Vec<usize> {
        let mut moving = Vec::new();
        for level in Level::ALL.into_iter().filter(|level| self.at(*level) < members.len()) {
            for (index, member) in members.iter().enumerate().rev() {
                let stays_here =
                    |other: &usize| members[*other].at(level) == member.at(level) && !moving.contains(other);
                if !moving.contains(&index) && (0..members.len()).filter(stays_here).count() > self.at(level) {
                    moving.push(index);
                }
            }
        }
        moving
    }
}

/// Returns the number of replicas that the sorted `datanodes` can hold within `limits`.
fn replicas_within(datanodes: &[FailureDomain], [per_disk, per_machine, per_rack]: [usize; 3]) -> usize {
    let on_machine = |machine: &[FailureDomain]| {
        machine.chunk_by(|a, b| a.disk == b.disk).map(|disk| disk.len().min(per_disk)).sum::<usize>().min(per_machine)
    };
    let in_rack = |rack: &[FailureDomain]| {
        rack.chunk_by(|a, b| a.machine == b.machine).map(on_machine).sum::<usize>().min(per_rack)
    };
    datanodes.chunk_by(|a, b| a.rack == b.rack).map(in_rack).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domains(racks: &[u32]) -> Vec<FailureDomain> {
        racks.iter().zip(0..).map(|(rack, machine)| FailureDomain { rack: *rack, machine, disk: machine }).collect()
    }

    #[test]
    fn moves_replica_only_if_its_rack_holds_too_many() {
        let coded: Replication = "rs-6-3-1024k".parse().unwrap();
        let all = |racks: u32| domains(&Vec::from_iter((0..racks).flat_map(|rack| [rack; 9])));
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
            let found = Limits::new(replication, all(racks)).misplaced(&domains(members));
            assert_eq!(found.first().copied(), expected, "{replication} {members:?} of {racks} racks");
        }
    }

    #[test]
    fn limits_follow_the_disks_of_each_machine() {
        use Level::{Disk, Machine};
        for (replication, disks, per_machine, survives) in [
            ("THREE", &[2, 1, 1][..], 1, Some(Machine)),
            ("THREE", &[2, 1], 2, Some(Machine)),
            ("TWO", &[4], 2, Some(Disk)),
            ("ONE", &[4, 4], 1, None),
            ("rs-6-3-1024k", &[4, 4, 4], 3, Some(Machine)),
            ("rs-6-3-1024k", &[6, 4, 4], 3, Some(Machine)),
            ("rs-6-3-1024k", &[12, 2, 2], 5, Some(Disk)),
            ("rs-6-3-1024k", &[12, 12], 6, Some(Disk)),
            ("rs-3-2-1024k", &[6, 4, 4], 2, Some(Machine)),
        ] {
            let machines = (0..).zip(disks).flat_map(|(machine, count)| std::iter::repeat_n(machine, *count));
            let datanodes = machines.zip(0..).map(|(machine, disk)| FailureDomain { rack: 0, machine, disk });
            let limits = Limits::new(replication.parse().unwrap(), datanodes);
            assert_eq!((limits.at(Machine), limits.survives), (per_machine, survives), "{replication} on {disks:?}");
        }
    }
}
