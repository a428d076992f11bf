//! The inode IDs and special attribute values of files and directories, on which the OM and its clients must agree.
//!
//! An inode ID identifies one file or directory of the cluster, and is never reused. Each kind has its own range:
//!
//! | Range | Kind | Derived from |
//! | --- | --- | --- |
//! | 1 | the directory of all volumes | |
//! | below 2^47 | file | the sequence number of the command that created it |
//! | 2^47 to 2^48 | volume | a hash of its name and creation time |
//! | from 2^48 | directory, or root of a bucket | its directory ID |
//!
//! For the first 2^36 commands all IDs are below 2^53, so programs that parse JSON numbers as floats keep them exact.

use std::ops::Range;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::media::Media;
use ozone_common::replication::Replication;

use crate::om::v1::StoragePolicy;

/// The mode of a file for which no mode is stored.
pub const FILE_MODE: u32 = 0o644;
/// The mode of a directory for which no mode is stored.
pub const DIRECTORY_MODE: u32 = 0o755;

/// Stands for the access time 0 in `Attributes.accessed_ms`, in which 0 means that no time was set.
pub const ACCESSED_AT_EPOCH: u64 = u64::MAX;
/// The extended attribute that marks a snapshottable directory in its status. It is not stored.
pub const SNAPSHOTTABLE: &str = "system.snapshottable";

/// The inode ID of the directory that contains all volumes. No file has it, because the first command has no bucket.
pub const TOP: u64 = 1;
/// The inode IDs of volumes.
pub const VOLUMES: Range<u64> = 1 << 47..1 << 48;

impl StoragePolicy {
    /// Returns the disks that the policy selects in a bucket with this replication.
    pub const fn media(self, bucket: Replication) -> Option<Media> {
        match self {
            Self::Unspecified | Self::Hot => bucket.media,
            Self::Cold => Some(Media::Hdd),
            Self::AllSsd => Some(Media::Ssd),
        }
    }
}

/// Returns the inode ID of a directory.
pub const fn of_directory(directory: DirectoryId) -> u64 {
    VOLUMES.end.saturating_add(directory.get())
}

/// Returns the inode ID of a bucket's root.
///
/// A directory ID is the creating command's sequence number followed by a 16-bit index. The command that creates a
/// bucket creates no directory, so the root can take that command's first ID.
pub const fn of_root(bucket: BucketId) -> u64 {
    // The shift drops the shard, and leaves the sequence number.
    of_directory(DirectoryId(bucket.get() << 16))
}

/// Returns the sequence number that created a bucket, if `inode` can be the ID of a bucket's root.
pub fn root_sequence(inode: u64) -> Option<u64> {
    inode.checked_sub(VOLUMES.end).filter(|directory| directory.is_multiple_of(1 << 16)).map(|id| id >> 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_id_identifies_bucket_in_any_shard() {
        for shard in [0, 1, u16::MAX] {
            assert_eq!(root_sequence(of_root(BucketId::in_shard(shard, 77))), Some(77));
        }
        for other in [0, TOP, 1 << 16, VOLUMES.start, of_directory(DirectoryId(77 << 16 | 1))] {
            assert_eq!(root_sequence(other), None, "{other}");
        }
        assert!(of_directory(DirectoryId((1 << 36) << 16)) < 1 << 53);
    }
}
