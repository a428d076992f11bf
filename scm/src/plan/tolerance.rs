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

/// Datanodes with their space in bytes, sorted by failure domain.
type Spaces<'a> = &'a [(FailureDomain, u64)];

/// A domain counts as indispensable from this fraction of its limit, which allows for rounding.
const INDISPENSABLE_FRACTION: f64 = 0.999;

/// A set of containers within `limits`, of which one replica or shard each takes `size` bytes in total.
#[derive(Clone, Copy)]
struct Filling {
    limits: Limits,
    size: u64,
}

impl Filling {
    /// Returns the largest filling that fits on the datanodes.
    fn largest(replication: Replication, datanodes: Spaces<'_>) -> Self {
        debug_assert!(datanodes.is_sorted_by_key(|(domain, _)| *domain), "datanodes must be sorted by failure domain");
        let limits = Limits::new(replication, datanodes.iter().map(|(domain, _)| *domain));
        let replicas = replication.replicas().min(datanodes.len()) as u128;
        let fits = |size: u64| {
            let racks = split(datanodes, Some(Level::Rack));
            racks.map(|rack| Self { limits, size }.holds(rack, Some(Level::Rack))).sum::<u128>()
                >= replicas * u128::from(size)
        };
        let total = datanodes.iter().fold(0_u64, |sum, (_, space)| sum.saturating_add(*space));
        let bits = (0..u64::BITS - total.leading_zeros()).rev();
        Self { limits, size: bits.fold(0, |size, bit| if fits(size | 1 << bit) { size | 1 << bit } else { size }) }
    }

    /// Returns the bytes that a domain holds if it has as many replicas of every container as it may. The level `None`
    /// is that of a single datanode.
    fn limit(self, level: Option<Level>) -> u128 {
        level.map_or(1, |level| self.limits.at(level)) as u128 * u128::from(self.size)
    }

    /// Returns the bytes that one domain can hold. Datanodes on one disk report the same space, so it counts once.
    fn holds(self, domain: Spaces<'_>, level: Option<Level>) -> u128 {
        let space = || domain.iter().map(|(_, space)| u128::from(*space)).max().unwrap_or(0);
        let bytes = match level {
            None => space(),
            Some(Level::Disk) => self.parts_hold(domain, Level::Disk).min(space()),
            Some(level) => self.parts_hold(domain, level),
        };
        bytes.min(self.limit(level))
    }

    fn parts_hold(self, domain: Spaces<'_>, level: Level) -> u128 {
        split(domain, narrower(level)).map(|part| self.holds(part, narrower(level))).sum()
    }

    /// Appends the [`indispensability`] of each datanode of a domain that must take `fraction` of what it can hold.
    /// `wider` is the number of indispensable domains around it.
    fn rank(self, domain: Spaces<'_>, level: Option<Level>, fraction: f64, wider: usize, ranks: &mut Vec<usize>) {
        let bytes = self.holds(domain, level) as f64 * fraction;
        let count = wider + usize::from(bytes >= self.limit(level) as f64 * INDISPENSABLE_FRACTION);
        let Some(level) = level else { return ranks.push(count) };
        let fraction = bytes / self.parts_hold(domain, level).max(1) as f64;
        split(domain, narrower(level)).for_each(|part| self.rank(part, narrower(level), fraction, count, ranks));
    }
}

const fn narrower(level: Level) -> Option<Level> {
    match level {
        Level::Rack => Some(Level::Machine),
        Level::Machine => Some(Level::Disk),
        Level::Disk => None,
    }
}

/// Splits datanodes into the domains of `level`, or into single datanodes.
fn split(datanodes: Spaces<'_>, level: Option<Level>) -> impl Iterator<Item = Spaces<'_>> {
    datanodes.chunk_by(move |a, b| level.is_some_and(|level| a.0.at(level) == b.0.at(level)))
}

/// Returns the bytes of user data that fit on datanodes with the given space, if each container keeps within the
/// [`Limits`] of those datanodes. Space for fewer replicas counts only if datanodes are missing, not if they are full.
pub fn usable_bytes(replication: Replication, mut datanodes: Vec<(FailureDomain, u64)>) -> u64 {
    let needed = datanodes.len().min(replication.replicas()).max(replication.min_replicas());
    datanodes.retain(|(_, space)| *space > 0);
    if datanodes.len() < needed {
        return 0;
    }
    datanodes.sort_unstable();
    Filling::largest(replication, &datanodes).size.saturating_mul(replication.readable_from() as u64)
}

/// Returns, for each of the sorted datanodes, how many of itself, its disk, its machine and its rack are indispensable.
///
/// A domain is *indispensable* if [`usable_bytes`] fit only while every container has as many replicas in it as the
/// limits allow. As long as writes respect that, each byte uses up only one byte of the usable space, whichever other
/// datanodes it goes to. A domain that gets too few writes eventually becomes indispensable.
pub(super) fn indispensability(replication: Replication, datanodes: Spaces<'_>) -> Vec<usize> {
    let filling = Filling::largest(replication, datanodes);
    let mut ranks = Vec::with_capacity(datanodes.len());
    split(datanodes, Some(Level::Rack)).for_each(|rack| filling.rank(rack, Some(Level::Rack), 1.0, 0, &mut ranks));
    ranks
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
        let one_full = (0..3).map(|disk| (FailureDomain { rack: 0, machine: 0, disk }, u64::from(disk) * 1000));
        assert_eq!(usable_bytes(Replication::THREE, one_full.collect()), 0);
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
