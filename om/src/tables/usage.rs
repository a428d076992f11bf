//! `usage`: bucket id, or bucket id ‖ directory id → what is in there adds up to, at any depth. Changes in the batch of the rows it counts, so it never
//! drifts.

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Result, Table};

use super::key::KeyRow;

/// The table.
pub const TABLE: Table = Table("usage");

/// Tags 1–15 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct UsageRow {
    /// Keys.
    #[prost(uint64, tag = "1")]
    pub keys: u64,
    /// Bytes of keys, before replication.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// Bytes of keys, after replication.
    #[prost(uint64, tag = "3")]
    pub replicated_bytes: u64,
    /// Multipart uploads under way.
    #[prost(uint64, tag = "4")]
    pub uploads: u64,
    /// Bytes of their parts, before replication; of uploads that are kept as their bucket says.
    #[prost(uint64, tag = "5")]
    pub part_bytes: u64,
    /// Directories, at any depth.
    #[prost(uint64, tag = "6")]
    pub directories: u64,
    /// Keys that are there no more and whose bytes are kept for snapshots.
    #[prost(uint64, tag = "7")]
    pub kept: u64,
    /// Those bytes, after replication.
    #[prost(uint64, tag = "8")]
    pub kept_bytes: u64,
    /// Earlier versions of keys, and delete markers.
    #[prost(uint64, tag = "9")]
    pub versions: u64,
    /// Their bytes, after replication.
    #[prost(uint64, tag = "10")]
    pub version_bytes: u64,
    /// Events that wait for somebody to be told.
    #[prost(uint64, tag = "11")]
    pub events: u64,
    /// Bytes of the parts of other uploads, after replication.
    #[prost(uint64, tag = "12")]
    pub other_part_bytes: u64,
    /// Of a directory: most bytes after replication; 0 = no quota. It is here since every change below reads this row anyway.
    #[prost(uint64, tag = "13")]
    pub quota_bytes: u64,
    /// Of a directory: most keys and directories, with itself; 0 = no quota.
    #[prost(uint64, tag = "14")]
    pub quota_names: u64,
    /// Snapshots of the directory and of those below it; not the bucket's own.
    #[prost(uint64, tag = "15")]
    pub snapshots: u64,
}

impl UsageRow {
    /// What an entry counts for by itself.
    pub fn of(row: &KeyRow) -> Self {
        match row.directory {
            0 => Self { keys: 1, bytes: row.own_length(), replicated_bytes: row.replicated_bytes(), ..Self::default() },
            _ => Self { directories: 1, ..Self::default() },
        }
    }

    /// Counts an earlier version.
    pub fn add_version(&mut self, row: &KeyRow) {
        self.versions += 1;
        self.version_bytes = self.version_bytes.saturating_add(row.replicated_bytes());
    }

    /// Counts one less.
    pub fn subtract_version(&mut self, row: &KeyRow) {
        self.versions = self.versions.saturating_sub(1);
        self.version_bytes = self.version_bytes.saturating_sub(row.replicated_bytes());
    }

    /// The counter of an upload's parts, and what a part of `length` bytes adds to it.
    fn of_part(&mut self, replication: Option<Replication>, length: u64) -> (&mut u64, u64) {
        match replication {
            None => (&mut self.part_bytes, length),
            Some(replication) => (&mut self.other_part_bytes, replication.stored(length)),
        }
    }

    /// Counts a part. `replication` is the upload's, where it has one of its own.
    pub fn add_part(&mut self, replication: Option<Replication>, length: u64) {
        let (bytes, more) = self.of_part(replication, length);
        *bytes = bytes.saturating_add(more);
    }

    /// Counts one less.
    pub fn subtract_part(&mut self, replication: Option<Replication>, length: u64) {
        let (bytes, less) = self.of_part(replication, length);
        *bytes = bytes.saturating_sub(less);
    }

    /// Whether there are neither keys nor directories.
    pub const fn is_empty(&self) -> bool {
        self.keys == 0 && self.directories == 0
    }

    /// Counts more.
    pub const fn add(&mut self, more: &Self) {
        self.keys = self.keys.saturating_add(more.keys);
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.replicated_bytes = self.replicated_bytes.saturating_add(more.replicated_bytes);
        self.directories = self.directories.saturating_add(more.directories);
        self.snapshots = self.snapshots.saturating_add(more.snapshots);
    }

    /// Counts less.
    pub const fn subtract(&mut self, less: &Self) {
        self.keys = self.keys.saturating_sub(less.keys);
        self.bytes = self.bytes.saturating_sub(less.bytes);
        self.replicated_bytes = self.replicated_bytes.saturating_sub(less.replicated_bytes);
        self.directories = self.directories.saturating_sub(less.directories);
        self.snapshots = self.snapshots.saturating_sub(less.snapshots);
    }
}

/// The key; the bucket's own directory, 0, is not named in it.
pub fn key(bucket: BucketId, directory: DirectoryId) -> Bytes {
    let bucket = bucket.get().to_be_bytes();
    match directory.get() {
        0 => Bytes::copy_from_slice(&bucket),
        id => [bucket, id.to_be_bytes()].concat().into(),
    }
}

/// Splits a key.
pub fn split(key: &[u8]) -> Result<(BucketId, DirectoryId)> {
    let (bucket, rest) = super::split_u64(TABLE, key)?;
    let directory = match rest {
        [] => 0,
        rest => {
            u64::from_be_bytes(rest.try_into().map_err(|_| super::corrupt(TABLE, "a key of neither 8 nor 16 bytes"))?)
        }
    };
    Ok((BucketId(bucket), DirectoryId(directory)))
}

/// Usage of a bucket or of a directory in it; all zero where there is no row.
pub fn get(view: &dyn Read, bucket: BucketId, directory: DirectoryId) -> Result<UsageRow> {
    Ok(super::get(view, TABLE, &key(bucket, directory))?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example() {
        let row = UsageRow { keys: 1, bytes: 4096, replicated_bytes: 12288, ..UsageRow::default() };
        crate::tables::test_support::check_example(&row, "usage");
        for directory in [DirectoryId(0), DirectoryId(9)] {
            assert_eq!(split(&key(BucketId(7), directory)).unwrap(), (BucketId(7), directory));
        }
    }
}
