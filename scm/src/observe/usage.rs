//! The total space of a datanode's disk volumes.

use ozone_common::media::Media;
use ozone_proto::scm::v1::DiskVolumeReport;

/// Space in bytes, summed over the disk volumes that have not failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Total capacity, without the space that stays free for managers.
    pub capacity: u64,
    /// Capacity of each media type, in the order of [`Media::ALL`].
    pub capacity_on: [u64; 2],
    /// Space used by containers.
    pub used: u64,
    /// The part of `used` that waits for compaction.
    pub dead: u64,
    /// Free space.
    pub available: u64,
    /// Free space on each media type, in the order of [`Media::ALL`].
    pub available_on: [u64; 2],
    /// The size of the replicas that must leave the datanode, because managers on its disks lack free space.
    pub overfill: u64,
    /// Number of failed disk volumes.
    pub failed_volumes: u32,
}

impl Usage {
    /// Sums the space of the volumes. Failed volumes contribute no space.
    pub fn from_volumes(volumes: &[DiskVolumeReport]) -> Self {
        let mut sum = Self::default();
        for volume in volumes {
            if volume.failed {
                sum.failed_volumes += 1;
                continue;
            }
            // Only a datanode without a working disk has no capacity.
            let capacity = volume.capacity.saturating_sub(volume.manager_space).max(volume.capacity.min(1));
            sum.capacity = sum.capacity.saturating_add(capacity);
            sum.overfill = sum.overfill.saturating_add(volume.overfill);
            sum.used = sum.used.saturating_add(volume.used);
            sum.dead = sum.dead.saturating_add(volume.dead_bytes);
            sum.available = sum.available.saturating_add(volume.available);
            let media: Option<Media> = volume.media().into();
            if let Some(index) = Media::ALL.iter().position(|candidate| media == Some(*candidate)) {
                sum.available_on[index] = sum.available_on[index].saturating_add(volume.available);
                sum.capacity_on[index] = sum.capacity_on[index].saturating_add(capacity);
            }
        }
        // The datanode itself moves replicas to its other volumes.
        sum.overfill = sum.overfill.saturating_sub(sum.available);
        sum
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::common::v1 as wire;

    use super::*;

    #[test]
    fn failed_volumes_have_no_space() {
        let volume = |available, failed| DiskVolumeReport {
            capacity: 10,
            used: 2,
            dead_bytes: 1,
            available,
            failed,
            ..Default::default()
        };
        let with_media = |media: wire::Media, volume| DiskVolumeReport { media: media as i32, ..volume };
        let all = [
            with_media(wire::Media::Hdd, volume(5, false)),
            with_media(wire::Media::Ssd, volume(7, true)),
            volume(u64::MAX, false),
        ];
        let expected = Usage {
            capacity: 20,
            capacity_on: [0, 10],
            used: 4,
            dead: 2,
            available: u64::MAX,
            available_on: [0, 5],
            overfill: 0,
            failed_volumes: 1,
        };
        assert_eq!(Usage::from_volumes(&all), expected);
    }
}
