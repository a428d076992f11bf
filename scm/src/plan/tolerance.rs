//! Computes the failures that data survives, and how much more data fits without surviving less.

use ozone_common::id::ContainerId;
use ozone_common::replication::Replication;

use super::spread::{FailureDomain, Level, Limits};

/// The number of disks, or else of machines, or else of racks that may fail at once, whichever they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Survival([u8; 3]);

impl Survival {
    /// Returns what a container survives whose readable replicas are in `replicas`.
    pub fn of(replication: Replication, replicas: &[FailureDomain]) -> Self {
        let spare = replicas.len().saturating_sub(replication.readable_from());
        let mut sizes = Vec::with_capacity(replicas.len());
        Self(Level::ALL.map(|level| {
            sizes.clear();
            for (index, replica) in replicas.iter().enumerate() {
                let is_same = |other: &&FailureDomain| other.at(level) == replica.at(level);
                if !replicas[..index].iter().any(|other| is_same(&other)) {
                    sizes.push(replicas.iter().filter(is_same).count());
                }
            }
            // The domains with the most replicas fail first.
            sizes.sort_unstable();
            let lost = sizes.iter().rev().scan(0, |lost, size| {
                *lost += size;
                Some(*lost)
            });
            lost.take_while(|lost| *lost <= spare).count() as u8
        }))
    }

    /// Returns the number of domains of `level` that may fail.
    pub const fn at(self, level: Level) -> u8 {
        self.0[level as usize]
    }

    /// Returns the widest level at which a domain may fail, and how many may. A higher result is safer.
    pub fn widest(self) -> Option<(Level, u8)> {
        Level::ALL.into_iter().rev().map(|level| (level, self.at(level))).find(|(_, count)| *count > 0)
    }
}

/// What a set of containers survives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Weakest {
    /// At each level, the lowest number of any container.
    pub survives: Survival,
    /// A container with the lowest [`Survival::widest`], which is the last field.
    pub example: (ContainerId, Replication, Option<(Level, u8)>),
    /// The number of containers that are as weak as the example.
    pub count: u64,
    /// The number of containers in the set.
    pub total: u64,
}

impl Weakest {
    /// Returns the set of one container.
    pub fn new(id: ContainerId, replication: Replication, survives: Survival) -> Self {
        Self { survives, example: (id, replication, survives.widest()), count: 1, total: 1 }
    }

    /// Returns the same set for a union that may contain its containers already.
    pub const fn uncounted(self) -> Self {
        Self { count: 0, total: 0, ..self }
    }

    /// Returns the union of two sets, each of which may be empty.
    pub fn union(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        let (Some(a), Some(b)) = (a, b) else { return a.or(b) };
        let example = if b.example.2 < a.example.2 { b.example } else { a.example };
        let count = [a, b].iter().filter(|set| set.example.2 == example.2).map(|set| set.count).sum();
        let survives = Survival(Level::ALL.map(|level| a.survives.at(level).min(b.survives.at(level))));
        Some(Self { survives, example, count, total: a.total + b.total })
    }
}

/// Returns the bytes of user data that fit on datanodes with the given space, if each container keeps within the
/// [`Limits`] of those datanodes. Datanodes on one disk report the same space, so it counts once.
pub fn usable_bytes(replication: Replication, mut datanodes: Vec<(FailureDomain, u64)>) -> u64 {
    type Nodes<'a> = &'a [(FailureDomain, u64)];
    datanodes.retain(|(_, space)| *space > 0);
    if datanodes.len() < replication.min_replicas() {
        return 0;
    }
    datanodes.sort_unstable();
    let limits = Limits::new(replication, datanodes.iter().map(|(domain, _)| *domain));
    let replicas = replication.replicas().min(datanodes.len()) as u128;
    // `size` is the total size of one replica or shard of every container.
    let fits = |size: u64| {
        let limit = |level| limits.at(level) as u128 * u128::from(size);
        let on_disk = |disk: Nodes<'_>| {
            let spaces = || disk.iter().map(|(_, space)| u128::from(*space));
            let on_datanodes: u128 = spaces().map(|space| space.min(size.into())).sum();
            on_datanodes.min(spaces().max().unwrap_or(0)).min(limit(Level::Disk))
        };
        let on_machine = |machine: Nodes<'_>| {
            machine.chunk_by(|a, b| a.0.disk == b.0.disk).map(on_disk).sum::<u128>().min(limit(Level::Machine))
        };
        let in_rack = |rack: Nodes<'_>| {
            rack.chunk_by(|a, b| a.0.machine == b.0.machine).map(on_machine).sum::<u128>().min(limit(Level::Rack))
        };
        datanodes.chunk_by(|a, b| a.0.rack == b.0.rack).map(in_rack).sum::<u128>() >= replicas * u128::from(size)
    };
    let size = (0..u64::BITS).rev().fold(0, |size, bit| if fits(size | 1 << bit) { size | 1 << bit } else { size });
    size.saturating_mul(replication.readable_from() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_machines_limit_the_usable_space() {
        for (replication, disks, expected) in [
            ("rs-3-2-1024k", &[6][..], 3600),
            ("rs-6-3-1024k", &[4, 4, 4], 7998),
            ("rs-6-3-1024k", &[6, 4, 4], 7998),
            ("rs-6-3-1024k", &[4, 4], 0),
            ("THREE", &[10, 1, 1], 1000),
            ("THREE", &[1, 1], 1000),
            ("TWO", &[4, 2, 2], 4000),
            ("ONE", &[4, 2], 6000),
        ] {
            let machines = (0..).zip(disks).flat_map(|(machine, count)| std::iter::repeat_n(machine, *count));
            let datanodes = machines.zip(0..).map(|(machine, disk)| (FailureDomain { rack: 0, machine, disk }, 1000));
            let usable = usable_bytes(replication.parse().unwrap(), datanodes.collect());
            assert_eq!(usable, expected, "{replication} on {disks:?}");
        }
        assert_eq!(usable_bytes(Replication::THREE, vec![(FailureDomain::default(), 900); 5]), 300, "on one device");
    }

    #[test]
    fn a_set_of_containers_survives_what_its_weakest_one_does() {
        let one =
            |n, survives| Some(Weakest::new(ContainerId::new(n).unwrap(), Replication::THREE, Survival(survives)));
        let set =
            [one(1, [1, 1, 1]), one(2, [2, 2, 0]), None, one(3, [2, 2, 0])].into_iter().fold(None, Weakest::union);
        let Weakest { survives, example, count, total } = set.unwrap();
        assert_eq!((survives.widest(), example.0.get(), count, total), (Some((Level::Machine, 1)), 2, 2, 3));
    }
}
