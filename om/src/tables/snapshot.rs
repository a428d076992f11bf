//! The tables of snapshots, and the journal of changes to buckets that have snapshots.
//!
//! A snapshot stores no data. It is defined by the sequence number of the command that created it.

use std::ops::{Bound, Range};

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read, Result, Table};
use ozone_proto::om::v1 as om;

/// Snapshots of whole buckets: bucket id ‖ name → [`SnapshotRow`].
pub const TABLE: Table = Table("snapshot");
/// Snapshots of directories: bucket id ‖ directory id ‖ name → [`SnapshotRow`].
pub const DIRECTORY_SNAPSHOTS: Table = Table("directory_snapshot");
/// Snapshottable directories: bucket id ‖ directory id → empty.
pub const SNAPSHOTTABLE: Table = Table("snapshottable");
/// The index of both kinds of snapshots: bucket id ‖ sequence number → name.
pub const NAMES: Table = Table("snapshot_name");
/// The change journal: [`change_key`] → [`ChangeRow`].
pub const CHANGES: Table = Table("change");
/// The renames of files and directories that snapshots may show: [`move_key`] → [`MoveRow`].
pub const MOVES: Table = Table("move");
/// The journal entries that moved a row to `past`, by the first snapshot that needed the row: [`retained_key`] → empty.
pub const RETAINED: Table = Table("retained");
/// The snapshots since layout version 3, under their own scope and under [`Scope::all`]: [`Scope::sequence_key`] →
/// [`ScopeRow`].
pub const SCOPES: Table = Table("snapshot_scope");
/// The undo snapshots by their restored paths: [`past::key`](super::past::key) of the path and the snapshot →
/// `prefix`, or empty for a single key.
pub const RESTORED: Table = Table("restored_path");
/// The rows of `past` whose data a snapshot holds, unless all snapshots show the whole bucket: [`held_key`] → empty.
pub const HELD: Table = Table("held");
/// The queue of deleted snapshots whose rows are waiting to be reclaimed.
pub const DELETED: Table = Table("deleted_snapshot");

/// A snapshot. Tags 1–12 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct SnapshotRow {
    /// Sequence number of the command that created the snapshot.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// Creation time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// For a snapshot of a whole bucket, the attributes that the root directory had.
    #[prost(message, optional, tag = "3")]
    pub root_attributes: Option<super::key::AttributesRow>,
    /// Whether [`MOVES`] and [`RETAINED`] cover all changes since the snapshot.
    #[prost(bool, tag = "4")]
    pub is_indexed: bool,
    /// Bytes in the keys that the snapshot shows. Absent before layout version 3, and if it shows restored prefixes.
    #[prost(uint64, optional, tag = "5")]
    pub bytes: Option<u64>,
    /// The same bytes after replication.
    #[prost(uint64, optional, tag = "6")]
    pub replicated_bytes: Option<u64>,
    /// What has created the snapshot. Only a snapshot of a whole bucket can be other than manual.
    #[prost(enumeration = "om::SnapshotOrigin", tag = "7")]
    pub origin: i32,
    /// Whether only admins may delete or rename the snapshot, whatever the bucket's schedule is.
    #[prost(bool, tag = "8")]
    pub is_protected: bool,
    /// Whether a restore has created the snapshot, although a rename has made its origin manual.
    #[prost(bool, tag = "9")]
    pub is_renamed_undo: bool,
    /// See [`Self::restored_paths`]. Absent before layout version 5.
    #[prost(message, repeated, tag = "10")]
    pub restored: Vec<om::RestorePath>,
    /// In a bucket with directories, the IDs of the root and of the other directories above the restored paths.
    #[prost(uint64, repeated, tag = "11")]
    pub above_restored: Vec<u64>,
    /// Whether it has the [properties](super::past::PropertiesRow) of all directories. Absent before layout version 5.
    #[prost(bool, tag = "12")]
    pub has_properties: bool,
}

impl SnapshotRow {
    /// Returns whether a restore has taken the snapshot, so that it can be undone.
    pub fn is_undo(&self) -> bool {
        self.is_renamed_undo || self.origin() == om::SnapshotOrigin::Restore
    }

    /// Returns the targets of an undo snapshot's restore, which are all that the snapshot shows. Each has only `path`
    /// and `is_prefix`. There are none if the snapshot shows its whole bucket or directory.
    pub fn restored_paths(&self) -> &[om::RestorePath] {
        &self.restored
    }
}

/// A snapshot's entry in [`SCOPES`]. Tag 1 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct ScopeRow {
    /// For a directory's snapshot, the bytes after replication for which its rows in [`HELD`] are charged.
    #[prost(uint64, tag = "1")]
    pub held_bytes: u64,
}

/// An entry of the change journal. Tags 1–5 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeRow {
    /// The name of the changed row in the table `key`.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The `since` of the row that this change moved to `past`; 0 = no row was moved.
    #[prost(uint64, tag = "2")]
    pub past_since: u64,
    /// Whether the diffs of 0.1 skip this entry: either the row's removal took effect earlier, as when its directory
    /// was deleted, or only a directory's modification time changed.
    #[prost(bool, tag = "3")]
    pub is_hidden: bool,
    /// The snapshot under which [`RETAINED`] lists this entry; 0 = it is not listed.
    #[prost(uint64, tag = "4")]
    pub first_snapshot: u64,
    /// The inode ID of the file whose row in [`MOVES`] is deleted with this entry; 0 = none.
    #[prost(uint64, tag = "5")]
    pub moved_inode: u64,
}

/// A rename of a file or directory. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct MoveRow {
    /// The file's former name in the table `key`.
    #[prost(bytes = "bytes", tag = "1")]
    pub from: Bytes,
    /// The file's new name in the table `key`.
    #[prost(bytes = "bytes", tag = "2")]
    pub to: Bytes,
}

/// A deleted snapshot whose rows are waiting to be reclaimed. Tags 1–5 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DeletedSnapshotRow {
    /// The bucket's id.
    #[prost(uint64, tag = "1")]
    pub bucket: u64,
    /// The snapshot's sequence number.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// The key in [`CHANGES`] or [`RETAINED`] after which the next step resumes.
    #[prost(bytes = "bytes", tag = "3")]
    pub cursor: Bytes,
    /// The snapshot's [`SnapshotRow::is_indexed`].
    #[prost(bool, tag = "4")]
    pub is_indexed: bool,
    /// The key in `past` up to which the snapshot's rows in [`HELD`] are released.
    #[prost(bytes = "bytes", tag = "5")]
    pub released: Bytes,
}

/// The bucket or directory that a snapshot covers.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// The bucket's id.
    pub bucket: BucketId,
    /// The directory's id, or the root for the whole bucket.
    pub directory: DirectoryId,
}

impl Scope {
    /// Returns the scope of a whole bucket.
    pub const fn root(bucket: BucketId) -> Self {
        Self { bucket, directory: DirectoryId::ROOT }
    }

    /// Returns the scope under which [`SCOPES`] lists all snapshots of a bucket.
    pub const fn all(bucket: BucketId) -> Self {
        Self { bucket, directory: DirectoryId(u64::MAX) }
    }

    /// Returns the scope under which [`SCOPES`] lists the snapshots that show only restored paths.
    pub const fn partial(bucket: BucketId) -> Self {
        Self { bucket, directory: DirectoryId(u64::MAX - 1) }
    }

    /// Returns the row keys in [`SCOPES`] of one of this scope's snapshots.
    pub fn index_keys(self, row: &SnapshotRow) -> [Vec<u8>; 2] {
        let own = if row.restored.is_empty() { self } else { Self::partial(self.bucket) };
        [own, Self::all(self.bucket)].map(|scope| scope.sequence_key(row.sequence))
    }

    /// Returns a snapshot's row key in [`SCOPES`].
    pub fn sequence_key(self, sequence: u64) -> Vec<u8> {
        [self.bucket.get(), self.directory.get(), sequence].map(u64::to_be_bytes).concat()
    }

    fn scan(self, view: &dyn Read, range: Range<u64>) -> Result<ozone_kvstore::Rows<'_>> {
        let (from, to) = (self.sequence_key(range.start), self.sequence_key(range.end));
        view.scan(SCOPES, Bound::Included(&from), Bound::Excluded(&to), Direction::Reverse)
    }

    /// Returns the scope's latest snapshot in `range`, among those that [`SCOPES`] lists.
    pub fn latest(self, view: &dyn Read, range: Range<u64>) -> Result<Option<u64>> {
        self.scan(view, range)?.next().map(|entry| last_number(SCOPES, &entry?.0)).transpose()
    }

    /// Returns the [`ScopeRow::held_bytes`] of one snapshot.
    pub fn held_bytes(self, view: &dyn Read, sequence: u64) -> Result<u64> {
        Ok(super::get::<ScopeRow>(view, SCOPES, &self.sequence_key(sequence))?.map_or(0, |row| row.held_bytes))
    }

    /// Returns the [`ScopeRow::held_bytes`] of all snapshots of the scope.
    pub fn total_held_bytes(self, view: &dyn Read) -> Result<u64> {
        self.scan(view, 0..u64::MAX)?.map(|entry| Ok(super::decode::<ScopeRow>(SCOPES, entry?.1)?.held_bytes)).sum()
    }

    /// Returns the table that stores this scope's snapshots.
    pub fn table(self) -> Table {
        if self.directory == DirectoryId::ROOT { TABLE } else { DIRECTORY_SNAPSHOTS }
    }

    /// Returns the row key prefix of this scope's snapshots, which is also its row key in [`SNAPSHOTTABLE`].
    pub fn prefix(self) -> Bytes {
        super::usage::key(self.bucket, self.directory)
    }

    /// Returns the row key of a snapshot.
    pub fn key(self, name: &str) -> Vec<u8> {
        [&self.prefix()[..], name.as_bytes()].concat()
    }

    /// Reads a snapshot's row by name.
    pub fn get(self, view: &dyn Read, name: &str) -> Result<Option<SnapshotRow>> {
        super::get(view, self.table(), &self.key(name))
    }

    /// Reads the name and the row of this scope's snapshot with this sequence number.
    pub fn at(self, view: &dyn Read, sequence: u64) -> Result<Option<(String, SnapshotRow)>> {
        let Some(name) = view.get(NAMES, &name_key(self.bucket, sequence))? else { return Ok(None) };
        let name = String::from_utf8_lossy(&name).into_owned();
        Ok(self.get(view, &name)?.filter(|row| row.sequence == sequence).map(|row| (name, row)))
    }

    /// Returns whether this scope can have snapshots. A whole bucket always can.
    pub fn is_snapshottable(self, view: &dyn Read) -> Result<bool> {
        Ok(self.directory == DirectoryId::ROOT || view.get(SNAPSHOTTABLE, &self.prefix())?.is_some())
    }

    /// Returns whether this scope has a snapshot.
    pub fn has_snapshots(self, view: &dyn Read) -> Result<bool> {
        Ok(view.scan_prefix(self.table(), &self.prefix(), Bound::Unbounded)?.next().transpose()?.is_some())
    }

    /// Counts this scope's snapshots.
    pub fn count(self, view: &dyn Read) -> Result<u32> {
        let mut rows = view.scan_prefix(self.table(), &self.prefix(), Bound::Unbounded)?;
        rows.try_fold(0, |count: u32, row| row.map(|_| count + 1))
    }
}

/// Returns a snapshot's row key in [`NAMES`].
pub fn name_key(bucket: BucketId, sequence: u64) -> Vec<u8> {
    [bucket.get(), sequence].map(u64::to_be_bytes).concat()
}

/// Returns the row key of a journal entry. The change took effect at `sequence`, and is entry number `index` of the
/// command `written_by`.
pub fn change_key(bucket: BucketId, sequence: u64, written_by: u64, index: u32) -> Vec<u8> {
    let mut key = [bucket.get(), sequence, written_by].map(u64::to_be_bytes).concat();
    key.extend_from_slice(&index.to_be_bytes());
    key
}

/// Returns the sequence number at which a journal entry's change took effect.
pub fn change_sequence(key: &[u8]) -> Result<u64> {
    let (_, rest) = super::split_u64(CHANGES, key)?;
    super::split_u64(CHANGES, rest).map(|(sequence, _)| sequence)
}

/// Splits the row key of a journal entry into the last three arguments of [`change_key`].
pub fn split_change_key(key: &[u8]) -> Result<(u64, u64, u32)> {
    let (_, rest) = super::split_u64(CHANGES, key)?;
    let (sequence, rest) = super::split_u64(CHANGES, rest)?;
    let (written_by, rest) = super::split_u64(CHANGES, rest)?;
    let index = rest.try_into().map_err(|_| super::corrupt(CHANGES, "row key is not 28 bytes long"))?;
    Ok((sequence, written_by, u32::from_be_bytes(index)))
}

/// Returns the row key in [`MOVES`] of the rename of a file by the command `sequence`.
pub fn move_key(bucket: BucketId, inode: u64, sequence: u64) -> Vec<u8> {
    [bucket.get(), inode, sequence].map(u64::to_be_bytes).concat()
}

/// Returns the sequence number with which a row key of [`MOVES`] or [`SCOPES`] ends.
pub fn last_number(table: Table, key: &[u8]) -> Result<u64> {
    key.last_chunk()
        .map(|bytes| u64::from_be_bytes(*bytes))
        .ok_or_else(|| super::corrupt(table, "row key is too short"))
}

/// Returns the row key in [`HELD`] of a row of `past`, or the prefix of a snapshot's keys if `past_key` is empty.
pub fn held_key(bucket: BucketId, snapshot: u64, past_key: &[u8]) -> Vec<u8> {
    [&name_key(bucket, snapshot)[..], past_key].concat()
}

/// Returns the row key in [`RETAINED`] of a journal entry, or the prefix of a snapshot's keys if `change_key` is empty.
pub fn retained_key(bucket: BucketId, first_snapshot: u64, change_key: &[u8]) -> Vec<u8> {
    [&name_key(bucket, first_snapshot)[..], change_key.get(size_of::<u64>()..).unwrap_or_default()].concat()
}

/// Splits a row key of [`RETAINED`] into its snapshot and the row key of its journal entry.
pub fn split_retained_key(key: &[u8]) -> Result<(u64, Bytes)> {
    let (bucket, rest) = super::split_u64(RETAINED, key)?;
    let (first_snapshot, rest) = super::split_u64(RETAINED, rest)?;
    Ok((first_snapshot, [&bucket.to_be_bytes()[..], rest].concat().into()))
}

/// Returns the sequence number of the bucket's latest snapshot before `sequence`, or 0 if there is none.
pub fn latest_before(view: &dyn Read, bucket: BucketId, sequence: u64) -> Result<u64> {
    let (from, to) = (name_key(bucket, 0), name_key(bucket, sequence));
    first_sequence(view.scan(NAMES, Bound::Included(&from), Bound::Excluded(&to), Direction::Reverse)?)
}

/// Returns the sequence number of the bucket's first snapshot after `sequence`, or 0 if there is none.
pub fn first_after(view: &dyn Read, bucket: BucketId, sequence: u64) -> Result<u64> {
    let (from, to) = (name_key(bucket, sequence), name_key(bucket, u64::MAX));
    first_sequence(view.scan(NAMES, Bound::Excluded(&from), Bound::Included(&to), Direction::Forward)?)
}

fn first_sequence(mut rows: ozone_kvstore::Rows<'_>) -> Result<u64> {
    let Some(entry) = rows.next() else { return Ok(0) };
    let (key, _) = entry?;
    let (_, rest) = super::split_u64(NAMES, &key)?;
    super::split_u64(NAMES, rest).map(|(sequence, _)| sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_examples() {
        let check = crate::tables::test_support::check_example::<SnapshotRow>;
        check(&SnapshotRow { sequence: 9, created_ms: 1000, ..SnapshotRow::default() }, "snapshot");
        let row = ChangeRow { name: "a".into(), past_since: 5, is_hidden: true, ..ChangeRow::default() };
        crate::tables::test_support::check_example(&row, "change");
        crate::tables::test_support::check_example(&MoveRow { from: "a".into(), to: "b".into() }, "move");
        let row = DeletedSnapshotRow { bucket: 7, sequence: 9, ..DeletedSnapshotRow::default() };
        crate::tables::test_support::check_example(&row, "deleted_snapshot");
        let key = change_key(BucketId(7), 9, 11, 2);
        assert_eq!((change_sequence(&key).unwrap(), split_change_key(&key).unwrap()), (9, (9, 11, 2)));
        assert_eq!(split_retained_key(&retained_key(BucketId(7), 5, &key)).unwrap(), (5, key.into()));
    }
}
