//! `snapshot`: bucket id ‖ name → a snapshot; `snapshot_name`: bucket id ‖ number → its name; `change`: what changed in a bucket that has snapshots.
//!
//! A snapshot is nothing but a moment: the number of the command that made it.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read, Result, Table};

/// The table.
pub const TABLE: Table = Table("snapshot");
/// Those of single directories: bucket id ‖ directory id ‖ name → a snapshot.
pub const OF_DIRECTORIES: Table = Table("directory_snapshot");
/// Directories that may have some: bucket id ‖ directory id → nothing.
pub const ALLOWED: Table = Table("snapshottable");
/// Both kinds by number.
pub const NAMES: Table = Table("snapshot_name");
/// The journal.
pub const CHANGES: Table = Table("change");
/// The queue of moments at which a snapshot was and is no more.
pub const DELETED: Table = Table("deleted_snapshot");

/// Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct SnapshotRow {
    /// Number of the command that made it.
    #[prost(uint64, tag = "1")]
    pub moment: u64,
    /// UTC.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
}

/// An entry of the journal. Tags 1–3 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeRow {
    /// Whose row changed.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// Since when the row was there that went to `past`; 0 = none did.
    #[prost(uint64, tag = "2")]
    pub past: u64,
    /// It went with its directory.
    #[prost(bool, tag = "3")]
    pub with_directory: bool,
}

/// Tags 1–3 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DeletedSnapshotRow {
    /// Bucket id.
    #[prost(uint64, tag = "1")]
    pub bucket: u64,
    /// The moment.
    #[prost(uint64, tag = "2")]
    pub moment: u64,
    /// The last entry of the journal that was looked at.
    #[prost(bytes = "bytes", tag = "3")]
    pub done: Bytes,
}

/// What snapshots are of.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// The bucket.
    pub bucket: BucketId,
    /// A directory in it; its own for the whole bucket.
    pub directory: DirectoryId,
}

impl Scope {
    /// The table of its snapshots.
    pub fn table(self) -> Table {
        if self.directory == DirectoryId::ROOT { TABLE } else { OF_DIRECTORIES }
    }

    /// What their keys begin with; also its key in [`ALLOWED`].
    pub fn prefix(self) -> Bytes {
        super::usage::key(self.bucket, self.directory)
    }

    /// The key of a snapshot.
    pub fn key(self, name: &str) -> Vec<u8> {
        [&self.prefix()[..], name.as_bytes()].concat()
    }

    /// A snapshot by its name.
    pub fn get(self, view: &dyn Read, name: &str) -> Result<Option<SnapshotRow>> {
        super::get(view, self.table(), &self.key(name))
    }

    /// Whether it may have snapshots. A bucket always may.
    pub fn is_allowed(self, view: &dyn Read) -> Result<bool> {
        Ok(self.directory == DirectoryId::ROOT || view.get(ALLOWED, &self.prefix())?.is_some())
    }

    /// How many it has.
    pub fn count(self, view: &dyn Read) -> Result<u32> {
        let mut rows = view.scan_prefix(self.table(), &self.prefix(), Bound::Unbounded)?;
        rows.try_fold(0, |count: u32, row| row.map(|_| count + 1))
    }
}

/// The key of a snapshot's name.
pub fn name_key(bucket: BucketId, moment: u64) -> Vec<u8> {
    [bucket.get(), moment].map(u64::to_be_bytes).concat()
}

/// The key of an entry of the journal: of a change at `moment`, written by command `by`.
pub fn change_key(bucket: BucketId, moment: u64, by: u64, number: u32) -> Vec<u8> {
    let mut key = [bucket.get(), moment, by].map(u64::to_be_bytes).concat();
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// The moment of an entry of the journal.
pub fn change_moment(key: &[u8]) -> Result<u64> {
    let (_, rest) = super::split_u64(CHANGES, key)?;
    super::split_u64(CHANGES, rest).map(|(moment, _)| moment)
}

/// The latest snapshot before `moment`; 0 = none.
pub fn latest_before(view: &dyn Read, bucket: BucketId, moment: u64) -> Result<u64> {
    let (from, to) = (name_key(bucket, 0), name_key(bucket, moment));
    next(view.scan(NAMES, Bound::Included(&from), Bound::Excluded(&to), Direction::Reverse)?)
}

/// The first snapshot after `moment`; 0 = none.
pub fn first_after(view: &dyn Read, bucket: BucketId, moment: u64) -> Result<u64> {
    let (from, to) = (name_key(bucket, moment), name_key(bucket, u64::MAX));
    next(view.scan(NAMES, Bound::Excluded(&from), Bound::Included(&to), Direction::Forward)?)
}

fn next(mut rows: ozone_kvstore::Rows<'_>) -> Result<u64> {
    let Some(entry) = rows.next() else { return Ok(0) };
    let (key, _) = entry?;
    let (_, rest) = super::split_u64(NAMES, &key)?;
    super::split_u64(NAMES, rest).map(|(moment, _)| moment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples() {
        let check = crate::tables::test_support::check_example::<SnapshotRow>;
        check(&SnapshotRow { moment: 9, created_ms: 1000 }, "snapshot");
        let row = ChangeRow { name: "a".into(), past: 5, with_directory: true };
        crate::tables::test_support::check_example(&row, "change");
        let row = DeletedSnapshotRow { bucket: 7, moment: 9, done: Bytes::new() };
        crate::tables::test_support::check_example(&row, "deleted_snapshot");
        assert_eq!(change_moment(&change_key(BucketId(7), 9, 11, 0)).unwrap(), 9);
    }
}
