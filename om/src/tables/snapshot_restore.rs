//! The restores from snapshots and versions. A restore's ID is the sequence number of its start and of its undo
//! snapshot.
//!
//! - `restore`: bucket id ‖ restore id → [`RestoreRow`], which never changes.
//! - `restore_progress`: bucket id ‖ restore id → [`ProgressRow`], which each step writes.
//! - `restore_skipped`: bucket id ‖ restore id ‖ number → [`RestoreChange`](om::RestoreChange).

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};
use ozone_proto::om::v1 as om;

use super::{decode, split_u64};

/// The table of restores.
pub const TABLE: Table = Table("restore");
/// The table of their progress.
pub const PROGRESS: Table = Table("restore_progress");
/// The table of the changes that they have skipped.
pub const SKIPPED: Table = Table("restore_skipped");

/// What a restore does, and for whom. Tags 1–16 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RestoreRow {
    /// The resolved paths.
    #[prost(message, repeated, tag = "1")]
    pub paths: Vec<om::RestorePath>,
    /// The source, with the name that its snapshot had at the start.
    #[prost(message, required, tag = "2")]
    pub source: om::RestoreSource,
    /// The sequence number of the source's snapshot. If the source is the versions, that of an earlier snapshot whose
    /// journal has all keys that may differ, or 0.
    #[prost(uint64, tag = "3")]
    pub snapshot: u64,
    /// The ID of that snapshot's directory; 0 = the whole bucket.
    #[prost(uint64, tag = "4")]
    pub directory: u64,
    /// The length of that directory's path at the start, with which each of the paths begins.
    #[prost(uint32, tag = "5")]
    pub directory_length: u32,
    /// The user whose permissions limit the restore.
    #[prost(message, required, tag = "6")]
    pub author: om::Author,
    /// Whether ACLs apply to her even if `om.acl_enabled` is off.
    #[prost(bool, tag = "7")]
    pub always_checks_acls: bool,
    /// The owner of the entries that are restored to another path. Absent = they keep their owners.
    #[prost(string, optional, tag = "8")]
    pub new_owner: Option<String>,
    /// The time of the start, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "9")]
    pub started_ms: u64,
    /// Whether the snapshot is [indexed](super::snapshot::SnapshotRow::is_indexed).
    #[prost(bool, tag = "10")]
    pub is_indexed: bool,
    /// The key with which the restore ends. Absent before layout version 5.
    #[prost(message, optional, tag = "11")]
    pub origin: Option<super::secret::OriginRow>,
    /// If the source is the bucket's versions, the [history time](super::period) that is restored; otherwise 0.
    #[prost(uint64, tag = "12")]
    pub history_ms: u64,
    /// The dry run that the user has confirmed. Absent before layout version 5.
    #[prost(message, optional, tag = "13")]
    pub confirmed: Option<Confirmation>,
    /// Whether the snapshot [has the properties](super::snapshot::SnapshotRow::has_properties) of all directories.
    #[prost(bool, tag = "14")]
    pub has_properties: bool,
    /// Whether the restore fails if its check finds a change to skip. Absent before layout version 5.
    #[prost(bool, tag = "15")]
    pub requires_all: bool,
    /// The ID of the bucket that `source` names; 0 = the source is in the restore's bucket. Since layout version 5.
    #[prost(uint64, tag = "16")]
    pub source_bucket: u64,
}

/// What a dry run has compared. Its client passes it to the start. Tags 1–7 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Confirmation {
    /// The bucket's ID.
    #[prost(uint64, tag = "1")]
    pub bucket: u64,
    /// The last command before the first page.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// The sequence number of the source's snapshot; 0 = the source is the versions.
    #[prost(uint64, tag = "3")]
    pub snapshot: u64,
    /// The time of those versions, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub versions_as_of_ms: u64,
    /// The CRC-32C of the root directory's attributes, whose changes are not in the journal.
    #[prost(fixed32, tag = "5")]
    pub root_crc32c: u32,
    /// The requested time, which is later than that of the versions if it was in the future.
    #[prost(uint64, tag = "6")]
    pub requested_ms: u64,
    /// As in [`RestoreRow`].
    #[prost(uint64, tag = "7")]
    pub source_bucket: u64,
}

/// A pass of a restore over its paths.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ::prost::Enumeration)]
#[repr(i32)]
pub enum Pass {
    /// Counts the changes, and checks the quotas.
    Check = 0,
    /// Moves entries back.
    Renames = 1,
    /// Makes all other changes.
    Changes = 2,
}

/// A position in a pass, after which it continues. The default is the beginning. Tags 1–3 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct Position {
    /// The index of the restore's path.
    #[prost(uint32, tag = "1")]
    pub index: u32,
    /// An entry's name below that path. Each component, or the whole name without directories, is followed by `/`.
    #[prost(bytes = "bytes", tag = "2")]
    pub name: Bytes,
    /// The number of that entry's stages that are done.
    #[prost(uint32, tag = "3")]
    pub stage: u32,
}

/// The sums over a restore's changes. Tags 1–4 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Tally {
    /// The numbers of changes.
    #[prost(message, required, tag = "1")]
    pub counts: om::RestoreCounts,
    /// What they add to the usage of the bucket.
    #[prost(message, required, tag = "2")]
    pub bucket: Growth,
    /// What they add to the usage of each directory that has a quota.
    #[prost(btree_map = "uint64, message", tag = "3")]
    pub directories: std::collections::BTreeMap<u64, Growth>,
    /// For each directory whose quotas they change, the quotas that still limit them.
    #[prost(btree_map = "uint64, message", tag = "4")]
    pub quotas: std::collections::BTreeMap<u64, super::past::PropertiesRow>,
}

/// A change of usage. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Growth {
    /// Keys and directories.
    #[prost(sint64, tag = "1")]
    pub names: i64,
    /// Bytes after replication.
    #[prost(sint64, tag = "2")]
    pub bytes: i64,
}

/// The progress of a restore. Tags 1–11 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ProgressRow {
    /// The state, as on the wire.
    #[prost(enumeration = "om::RestoreState", tag = "1")]
    pub state: i32,
    /// The current pass.
    #[prost(enumeration = "Pass", tag = "2")]
    pub pass: i32,
    /// The position in that pass.
    #[prost(message, required, tag = "3")]
    pub position: Position,
    /// The number of steps so far, by which a repeated or overtaken step is recognized.
    #[prost(uint64, tag = "4")]
    pub steps: u64,
    /// The changes that the check has found. Only their counts are kept after it.
    #[prost(message, required, tag = "5")]
    pub planned: Tally,
    /// The changes that were made.
    #[prost(message, required, tag = "6")]
    pub done: om::RestoreCounts,
    /// The number of rows in [`SKIPPED`].
    #[prost(uint64, tag = "7")]
    pub skipped: u64,
    /// The time of the end, in milliseconds since the Unix epoch; 0 = the restore is active.
    #[prost(uint64, tag = "8")]
    pub ended_ms: u64,
    /// The cause of a failure.
    #[prost(string, tag = "9")]
    pub error: String,
    /// A copy of [`RestoreRow::snapshot`], which spares the deletion of a snapshot that row.
    #[prost(uint64, tag = "10")]
    pub snapshot: u64,
    /// A copy of the author's name, which spares the start of another restore that row.
    #[prost(string, tag = "11")]
    pub user: String,
}

impl ProgressRow {
    /// Returns whether the restore may still change the bucket.
    pub const fn is_active(&self) -> bool {
        self.ended_ms == 0
    }
}

/// Returns the row key of a restore in [`TABLE`] and in [`PROGRESS`].
pub fn key(bucket: BucketId, id: u64) -> Vec<u8> {
    [bucket.get(), id].map(u64::to_be_bytes).concat()
}

/// Returns the row key of a skipped change.
pub fn skipped_key(bucket: BucketId, id: u64, number: u64) -> Vec<u8> {
    [bucket.get(), id, number].map(u64::to_be_bytes).concat()
}

/// Returns the bucket, the ID and the progress of the restores of `bucket`, or of all buckets, the oldest first.
pub fn all(
    view: &dyn Read,
    bucket: Option<BucketId>,
) -> Result<impl Iterator<Item = Result<(BucketId, u64, ProgressRow)>>> {
    let prefix = bucket.map(|id| id.get().to_be_bytes().to_vec()).unwrap_or_default();
    Ok(view.scan_prefix(PROGRESS, &prefix, Bound::Unbounded)?.map(|entry| {
        let (row_key, value) = entry?;
        let (bucket, rest) = split_u64(PROGRESS, &row_key)?;
        Ok((BucketId(bucket), split_u64(PROGRESS, rest)?.0, decode(PROGRESS, value)?))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::test_support::check_example;

    #[test]
    fn matches_documented_examples() {
        let paths = vec![om::RestorePath { path: "a/".into(), ..Default::default() }];
        check_example(&RestoreRow { paths, snapshot: 9, ..RestoreRow::default() }, "restore");
        let position = Position { name: "b/".into(), stage: 3, ..Position::default() };
        check_example(&ProgressRow { state: 2, pass: 2, position, steps: 4, ..Default::default() }, "restore_progress");
    }
}
