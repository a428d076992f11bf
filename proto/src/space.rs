//! Adds up the disk space that datanodes report.

use std::collections::BTreeMap;

use crate::scm::v1::{DiskVolumeReport, NodeInfo};

/// The space of one or more datanodes, in bytes. Failed disk volumes have none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Space {
    /// The size of the file systems.
    pub capacity: u64,
    /// The space that containers use. Other files may use more.
    pub used: u64,
    /// The free space.
    pub available: u64,
}

impl Space {
    /// Returns the space of one datanode.
    pub fn of(node: &NodeInfo) -> Self {
        Self::of_all([node])
    }

    /// Returns the space of several datanodes. A file system that they share counts once.
    pub fn of_all<'a>(nodes: impl IntoIterator<Item = &'a NodeInfo>) -> Self {
        let host = |node: &'a NodeInfo| node.address.as_ref().map_or("", |address| &address.host);
        Self::of_reports(nodes.into_iter().map(|node| (host(node), &node.volumes[..])))
    }

    /// Works like [`Space::of_all`], on the host and the disk volumes of each datanode.
    pub fn of_reports<'a>(datanodes: impl IntoIterator<Item = (&'a str, &'a [DiskVolumeReport])>) -> Self {
        let mut unidentified = Self::default();
        let mut file_systems = BTreeMap::<(&str, u64), Self>::new();
        for (host, volumes) in datanodes {
            // A datanode divides a file system among its own volumes, but does not know of other datanodes on it.
            let mut own = BTreeMap::<u64, Self>::new();
            for volume in volumes.iter().filter(|volume| !volume.failed) {
                let sum = match volume.file_system {
                    0 => &mut unidentified,
                    id => own.entry(id).or_default(),
                };
                *sum = sum.plus(Self { capacity: volume.capacity, used: volume.used, available: volume.available });
            }
            for (id, space) in own {
                let shared = file_systems.entry((host, id)).or_default();
                shared.capacity = shared.capacity.max(space.capacity);
                shared.available = shared.available.max(space.available);
                shared.used = shared.used.saturating_add(space.used);
            }
        }
        file_systems.into_values().fold(unidentified, Self::plus)
    }

    fn plus(self, other: Self) -> Self {
        Self {
            capacity: self.capacity.saturating_add(other.capacity),
            used: self.used.saturating_add(other.used),
            available: self.available.saturating_add(other.available),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_system_of_a_host_counts_once() {
        let volume = |file_system, capacity| DiskVolumeReport {
            file_system,
            capacity,
            used: 1,
            available: capacity / 2,
            ..Default::default()
        };
        let failed = DiskVolumeReport { failed: true, ..volume(2, 100) };
        for (case, host, volumes, expected) in [
            ("the same file system", "h1", vec![volume(1, 100)], [100, 2, 50]),
            ("two volumes that divide it", "h1", vec![volume(1, 50); 2], [100, 3, 50]),
            ("the same and another", "h1", vec![volume(1, 100), volume(2, 40)], [140, 3, 70]),
            ("the same ID on another host", "h2", vec![volume(1, 100)], [200, 2, 100]),
            ("a failed volume", "h1", vec![failed], [100, 1, 50]),
        ] {
            let space = Space::of_reports([("h1", &[volume(1, 100)][..]), (host, &volumes)]);
            assert_eq!([space.capacity, space.used, space.available], expected, "{case}");
        }
        let unidentified = [volume(0, 100)];
        assert_eq!(Space::of_reports([("h1", &unidentified[..]); 2]).capacity, 200);
    }
}
