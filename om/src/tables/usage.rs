//! Usage counters of buckets and directories, including all their descendants.
//!
//! `usage`: bucket id, or bucket id ‖ directory id → [`UsageRow`]. The table also has the rows of
//! [`super::statistics`].
//!
//! A counter is updated in the same batch as the rows that it counts, so only a defect can make it drift.

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Result, Table};

use super::key::KeyRow;

/// The table of usage counters.
pub const TABLE: Table = Table("usage");

/// The minimum size of the keys in each class of a histogram, in bytes.
pub const SIZE_CLASSES: [u64; 14] =
    [0, 1, 1 << 10, 1 << 12, 1 << 14, 1 << 16, 1 << 18, 1 << 20, 1 << 22, 1 << 24, 1 << 26, 1 << 28, 1 << 30, 1 << 32];
/// The number of classes whose keys are small.
const SMALL_CLASSES: usize = 7;
/// A key is small if it has fewer bytes than this.
pub const SMALL_FILE_LIMIT: u64 = SIZE_CLASSES[SMALL_CLASSES];

/// The usage of a bucket, directory or key prefix. Tags 1–41 in use.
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
    /// The ID of a directory's parent, under which it is ranked. Absent = the statistics have not reached it yet.
    #[prost(uint64, optional, tag = "17")]
    pub parent: Option<u64>,
    /// Number of small keys directly in the directory or prefix. A prefix of the maximum depth includes deeper keys.
    #[prost(uint64, tag = "18")]
    pub small_files: u64,
    /// For a prefix of the maximum depth, the number of its keys that have a longer prefix.
    #[prost(uint64, tag = "19")]
    pub deep_keys: u64,
    /// Number of empty keys. This and the following fields are the histogram of [`SIZE_CLASSES`].
    #[prost(uint64, tag = "20")]
    pub empty_keys: u64,
    /// Number of further keys of less than 1 KiB.
    #[prost(uint64, tag = "21")]
    pub under_1_kib: u64,
    /// Number of further keys of less than 4 KiB.
    #[prost(uint64, tag = "22")]
    pub under_4_kib: u64,
    /// Number of further keys of less than 16 KiB.
    #[prost(uint64, tag = "23")]
    pub under_16_kib: u64,
    /// Number of further keys of less than 64 KiB.
    #[prost(uint64, tag = "24")]
    pub under_64_kib: u64,
    /// Number of further keys of less than 256 KiB.
    #[prost(uint64, tag = "25")]
    pub under_256_kib: u64,
    /// Number of further keys of less than 1 MiB.
    #[prost(uint64, tag = "26")]
    pub under_1_mib: u64,
    /// Number of further keys of less than 4 MiB.
    #[prost(uint64, tag = "27")]
    pub under_4_mib: u64,
    /// Number of further keys of less than 16 MiB.
    #[prost(uint64, tag = "28")]
    pub under_16_mib: u64,
    /// Number of further keys of less than 64 MiB.
    #[prost(uint64, tag = "29")]
    pub under_64_mib: u64,
    /// Number of further keys of less than 256 MiB.
    #[prost(uint64, tag = "30")]
    pub under_256_mib: u64,
    /// Number of further keys of less than 1 GiB.
    #[prost(uint64, tag = "31")]
    pub under_1_gib: u64,
    /// Number of further keys of less than 4 GiB.
    #[prost(uint64, tag = "32")]
    pub under_4_gib: u64,
    /// Number of keys of 4 GiB or more.
    #[prost(uint64, tag = "33")]
    pub from_4_gib: u64,
    /// The space quota that an admin has set, if the owner has set another one; 0 = none.
    #[prost(uint64, optional, tag = "34")]
    pub admin_quota_bytes: Option<u64>,
    /// The name quota that an admin has set, if the owner has set another one; 0 = none.
    #[prost(uint64, optional, tag = "35")]
    pub admin_quota_names: Option<u64>,
    /// Number of entries directly in a directory that has subdirectories; 0 = unknown. See [`Self::child_count`].
    #[prost(uint64, tag = "36")]
    pub children: u64,
    /// Bytes after replication that snapshots of the directory and its descendants hold.
    #[prost(uint64, tag = "37")]
    pub snapshot_bytes: u64,
    /// Number of the [`Self::versions`] that are hidden, because another site has erased them.
    #[prost(uint64, tag = "38")]
    pub hidden_versions: u64,
    /// The part of [`Self::version_bytes`] that is in those.
    #[prost(uint64, tag = "39")]
    pub hidden_bytes: u64,
    /// The bytes after replication that the other counters include more than once, because blocks are
    /// [shared](super::shared).
    #[prost(uint64, tag = "40")]
    pub shared_bytes: u64,
    /// Sequence number of the last command that moved an entry to a place below the directory; 0 = none since layout
    /// version 5.
    #[prost(uint64, tag = "41")]
    pub last_arrival: u64,
}

impl UsageRow {
    /// Returns the usage of a single key or directory, excluding the directory's contents.
    pub fn of(row: &KeyRow) -> Self {
        match row.identity.directory {
            0 => Self {
                keys: 1,
                bytes: row.object_length(),
                replicated_bytes: row.replicated_bytes(),
                ..Self::default()
            },
            _ => Self { directories: 1, ..Self::default() },
        }
    }

    /// Like [`Self::of`], but also counts a key in the histogram.
    pub fn with_size(row: &KeyRow) -> Self {
        let mut usage = Self::of(row);
        let class = SIZE_CLASSES.partition_point(|min| *min <= usage.bytes) - 1;
        let keys = usage.keys;
        *usage.sizes_mut()[class] = keys;
        usage
    }

    /// Returns the usage of `count` keys that each have this one.
    pub fn times(mut self, count: u64) -> Self {
        [&mut self.keys, &mut self.bytes, &mut self.replicated_bytes].into_iter().for_each(|it| *it *= count);
        self.sizes_mut().into_iter().for_each(|it| *it *= count);
        self
    }

    /// Returns the number of keys in each of the [`SIZE_CLASSES`].
    pub const fn sizes(&self) -> [u64; SIZE_CLASSES.len()] {
        [
            self.empty_keys,
            self.under_1_kib,
            self.under_4_kib,
            self.under_16_kib,
            self.under_64_kib,
            self.under_256_kib,
            self.under_1_mib,
            self.under_4_mib,
            self.under_16_mib,
            self.under_64_mib,
            self.under_256_mib,
            self.under_1_gib,
            self.under_4_gib,
            self.from_4_gib,
        ]
    }

    /// Like [`Self::sizes`], for updating.
    pub const fn sizes_mut(&mut self) -> [&mut u64; SIZE_CLASSES.len()] {
        [
            &mut self.empty_keys,
            &mut self.under_1_kib,
            &mut self.under_4_kib,
            &mut self.under_16_kib,
            &mut self.under_64_kib,
            &mut self.under_256_kib,
            &mut self.under_1_mib,
            &mut self.under_4_mib,
            &mut self.under_16_mib,
            &mut self.under_64_mib,
            &mut self.under_256_mib,
            &mut self.under_1_gib,
            &mut self.under_4_gib,
            &mut self.from_4_gib,
        ]
    }

    /// Returns the number of small keys in the histogram.
    pub fn small_keys(&self) -> u64 {
        self.sizes()[..SMALL_CLASSES].iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Returns the counts of keys, bytes and directories alone.
    pub fn totals(&self) -> Self {
        let Self { keys, bytes, replicated_bytes, directories, .. } = *self;
        Self { keys, bytes, replicated_bytes, directories, ..Self::default() }
    }

    /// Returns the histogram alone.
    pub fn histogram_only(&self) -> Self {
        let mut row = Self::default();
        row.sizes_mut().into_iter().zip(self.sizes()).for_each(|(count, value)| *count = value);
        row
    }

    /// Adds a noncurrent version or delete marker.
    pub fn add_version(&mut self, row: &KeyRow) {
        self.versions += 1;
        self.version_bytes = self.version_bytes.saturating_add(row.replicated_bytes());
        if row.is_hidden() {
            self.hidden_versions += 1;
            self.hidden_bytes = self.hidden_bytes.saturating_add(row.replicated_bytes());
        }
    }

    /// Subtracts a noncurrent version or delete marker.
    pub fn subtract_version(&mut self, row: &KeyRow) {
        self.versions = self.versions.saturating_sub(1);
        self.version_bytes = self.version_bytes.saturating_sub(row.replicated_bytes());
        if row.is_hidden() {
            self.hidden_versions = self.hidden_versions.saturating_sub(1);
            self.hidden_bytes = self.hidden_bytes.saturating_sub(row.replicated_bytes());
        }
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

    /// Returns the bytes after replication of the parts of uploads in progress, given the bucket's initial replication.
    pub const fn upload_bytes(&self, initial: Replication) -> u64 {
        initial.stored(self.part_bytes).saturating_add(self.replicated_part_bytes)
    }

    /// Returns the number of a directory's own entries, unless it has had subdirectories since before layout 3.
    pub fn child_count(&self) -> Option<u64> {
        if self.directories == 0 { Some(self.keys) } else { (self.children != 0).then_some(self.children) }
    }

    /// Returns the bytes that count toward a directory's space quota.
    pub const fn charged_bytes(&self) -> u64 {
        self.replicated_bytes.saturating_add(self.snapshot_bytes)
    }

    /// Returns whether there are no keys and no directories.
    pub const fn is_empty(&self) -> bool {
        self.keys == 0 && self.directories == 0
    }

    /// Adds the counts of keys, bytes, directories and snapshots in `other`, and its histogram.
    pub fn add(&mut self, other: &Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.replicated_bytes = self.replicated_bytes.saturating_add(other.replicated_bytes);
        self.directories = self.directories.saturating_add(other.directories);
        self.snapshots = self.snapshots.saturating_add(other.snapshots);
        self.snapshot_bytes = self.snapshot_bytes.saturating_add(other.snapshot_bytes);
        for (count, other) in self.sizes_mut().into_iter().zip(other.sizes()) {
            *count = count.saturating_add(other);
        }
    }

    /// Subtracts the counts of keys, bytes, directories and snapshots in `other`, and its histogram.
    pub fn subtract(&mut self, other: &Self) {
        self.keys = self.keys.saturating_sub(other.keys);
        self.bytes = self.bytes.saturating_sub(other.bytes);
        self.replicated_bytes = self.replicated_bytes.saturating_sub(other.replicated_bytes);
        self.directories = self.directories.saturating_sub(other.directories);
        self.snapshots = self.snapshots.saturating_sub(other.snapshots);
        self.snapshot_bytes = self.snapshot_bytes.saturating_sub(other.snapshot_bytes);
        for (count, other) in self.sizes_mut().into_iter().zip(other.sizes()) {
            *count = count.saturating_sub(other);
        }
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
