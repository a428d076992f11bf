//! Usage counters of buckets and directories, including all their descendants.
//!
//! `usage`: bucket id, or bucket id ‖ directory id → [`UsageRow`].
//!
//! A counter is updated in the same batch as the rows that it counts, so only a defect can make it drift.

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Result, Table};

use super::key::KeyRow;

/// The table of usage counters.
pub const TABLE: Table = Table("usage");

/// The usage of a bucket or directory. Tags 1–16 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct UsageRow {
    /// Number of keys.
    #[prost(uint64, tag = "1")]
    pub keys: u64,
    /// Bytes in keys, before replication.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// Bytes in keys, after replication.
    #[prost(uint64, tag = "3")]
    pub replicated_bytes: u64,
    /// Number of multipart uploads in progress.
    #[prost(uint64, tag = "4")]
    pub uploads: u64,
    /// Bytes in the parts of uploads that use the bucket's initial replication, before replication.
    #[prost(uint64, tag = "5")]
    pub part_bytes: u64,
    /// Number of directories, at any depth.
    #[prost(uint64, tag = "6")]
    pub directories: u64,
    /// Number of deleted or overwritten keys whose data is retained for snapshots.
    #[prost(uint64, tag = "7")]
    pub retained_keys: u64,
    /// Bytes retained for snapshots, after replication.
    #[prost(uint64, tag = "8")]
    pub retained_bytes: u64,
    /// Number of noncurrent versions and delete markers.
    #[prost(uint64, tag = "9")]
    pub versions: u64,
    /// Bytes in noncurrent versions, after replication.
    #[prost(uint64, tag = "10")]
    pub version_bytes: u64,
    /// Number of events that are waiting to be dispatched to their targets.
    #[prost(uint64, tag = "11")]
    pub events: u64,
    /// Bytes in the parts of uploads that record their own replication, after replication.
    #[prost(uint64, tag = "12")]
    pub replicated_part_bytes: u64,
    /// A directory's maximum number of bytes after replication; 0 = no quota. The quota is stored here because every
    /// change under the directory already reads this row.
    #[prost(uint64, tag = "13")]
    pub quota_bytes: u64,
    /// A directory's maximum number of keys and directories, including itself; 0 = no quota.
    #[prost(uint64, tag = "14")]
    pub quota_names: u64,
    /// Number of snapshots of the directory and its descendants. Snapshots of the whole bucket are not counted.
    #[prost(uint64, tag = "15")]
    pub snapshots: u64,
    /// When an entry was last added to the directory itself or removed from it, in milliseconds since the Unix epoch;
    /// 0 = not since the time in the directory's row was set. See `core::directories::times`.
    #[prost(uint64, tag = "16")]
    pub entries_changed_ms: u64,
}

impl UsageRow {
    /// Returns the usage of a single key or directory, excluding the directory's contents.
    pub fn of(row: &KeyRow) -> Self {
        match row.directory {
            0 => Self {
                keys: 1,
                bytes: row.object_length(),
                replicated_bytes: row.replicated_bytes(),
                ..Self::default()
            },
            _ => Self { directories: 1, ..Self::default() },
        }
    }

    /// Adds a noncurrent version or delete marker.
    pub fn add_version(&mut self, row: &KeyRow) {
        self.versions += 1;
        self.version_bytes = self.version_bytes.saturating_add(row.replicated_bytes());
    }

    /// Subtracts a noncurrent version or delete marker.
    pub fn subtract_version(&mut self, row: &KeyRow) {
        self.versions = self.versions.saturating_sub(1);
        self.version_bytes = self.version_bytes.saturating_sub(row.replicated_bytes());
    }

    /// Returns the counter for an upload's parts, and the amount that a part of `length` bytes adds to it.
    fn part_counter(&mut self, replication: Option<Replication>, length: u64) -> (&mut u64, u64) {
        match replication {
            None => (&mut self.part_bytes, length),
            Some(replication) => (&mut self.replicated_part_bytes, replication.stored(length)),
        }
    }

    /// Adds a part. `replication` is the replication that the upload records, if any.
    pub fn add_part(&mut self, replication: Option<Replication>, length: u64) {
        let (bytes, delta) = self.part_counter(replication, length);
        *bytes = bytes.saturating_add(delta);
    }

    /// Subtracts a part that [`Self::add_part`] added.
    pub fn subtract_part(&mut self, replication: Option<Replication>, length: u64) {
        let (bytes, delta) = self.part_counter(replication, length);
        *bytes = bytes.saturating_sub(delta);
    }

    /// Returns whether there are no keys and no directories.
    pub const fn is_empty(&self) -> bool {
        self.keys == 0 && self.directories == 0
    }

    /// Adds the counts of keys, bytes, directories and snapshots in `other`.
    pub const fn add(&mut self, other: &Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.replicated_bytes = self.replicated_bytes.saturating_add(other.replicated_bytes);
        self.directories = self.directories.saturating_add(other.directories);
        self.snapshots = self.snapshots.saturating_add(other.snapshots);
    }

    /// Subtracts the counts of keys, bytes, directories and snapshots in `other`.
    pub const fn subtract(&mut self, other: &Self) {
        self.keys = self.keys.saturating_sub(other.keys);
        self.bytes = self.bytes.saturating_sub(other.bytes);
        self.replicated_bytes = self.replicated_bytes.saturating_sub(other.replicated_bytes);
        self.directories = self.directories.saturating_sub(other.directories);
        self.snapshots = self.snapshots.saturating_sub(other.snapshots);
    }
}

/// Returns the row key of a directory's usage. The key of the bucket's root directory omits the directory id.
pub fn key(bucket: BucketId, directory: DirectoryId) -> Bytes {
    let bucket = bucket.get().to_be_bytes();
    match directory.get() {
        0 => Bytes::copy_from_slice(&bucket),
        id => [bucket, id.to_be_bytes()].concat().into(),
    }
}

/// Splits a row key into its bucket id and directory id.
pub fn split(key: &[u8]) -> Result<(BucketId, DirectoryId)> {
    let (bucket, rest) = super::split_u64(TABLE, key)?;
    let directory = match rest {
        [] => 0,
        rest => u64::from_be_bytes(rest.try_into().map_err(|_| super::corrupt(TABLE, "row key is not 8 or 16 bytes"))?),
    };
    Ok((BucketId(bucket), DirectoryId(directory)))
}

/// Reads the usage of a bucket or directory. A missing row reads as all zeros.
pub fn get(view: &dyn Read, bucket: BucketId, directory: DirectoryId) -> Result<UsageRow> {
    Ok(super::get(view, TABLE, &key(bucket, directory))?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        let row = UsageRow { keys: 1, bytes: 4096, replicated_bytes: 12288, ..UsageRow::default() };
        crate::tables::test_support::check_example(&row, "usage");
        for directory in [DirectoryId(0), DirectoryId(9)] {
            assert_eq!(split(&key(BucketId(7), directory)).unwrap(), (BucketId(7), directory));
        }
    }
}
