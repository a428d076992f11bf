//! The history that snapshots read: removed key rows, and the current and former locations of directories.
//!
//! - `past`: bucket id ‖ escaped name ‖ 0 0 ‖ inverted [`KeyRow::since`] → [`PastRow`].
//! - `directory`: bucket id ‖ directory id ‖ inverted sequence number → [`DirectoryRow`].
//!
//! The inversion sorts the newest row first. A row stays in `past` as long as a snapshot needs it. Deleting the row
//! also frees its data, unless a newer row shares the data because the key was only renamed or had its metadata
//! changed. If the newer row has replaced the last blocks with a merged copy, deleting the row frees those blocks.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Read, Result, Table};

use super::key::{Content, Identity, KeyRow};
use super::snapshot::Scope;
use super::usage::UsageRow;
use super::{escape, unescape};

/// The table of removed key rows.
pub const TABLE: Table = Table("past");
/// The table of current and former directory locations.
pub const DIRECTORIES: Table = Table("directory");

/// A key row that was removed but is retained for snapshots. Tags 1–4 in use, and 5 was.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PastRow {
    /// The row as it was before its removal.
    #[prost(message, optional, tag = "1")]
    pub row: Option<KeyRow>,
    /// Sequence number of the command that removed the row.
    #[prost(uint64, tag = "2")]
    pub removed: u64,
    /// Whether a newer row owns the data, so that deleting this row must not free the data.
    #[prost(bool, tag = "3")]
    pub shares_data: bool,
    /// With `shares_data`: the number of slices at the end of the row that the newer row has replaced. This row owns
    /// their blocks.
    #[prost(uint32, tag = "4")]
    pub replaced_slices: u32,
}

/// The properties of a directory that are stored outside its row. The quotas are those of its
/// [usage row](super::usage::UsageRow). Tags 1–5 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct PropertiesRow {
    /// The space quota; 0 = none.
    #[prost(uint64, tag = "1")]
    pub quota_bytes: u64,
    /// The name quota; 0 = none.
    #[prost(uint64, tag = "2")]
    pub quota_names: u64,
    /// The space quota that an admin has set, if the owner has set another one.
    #[prost(uint64, optional, tag = "3")]
    pub admin_quota_bytes: Option<u64>,
    /// The name quota that an admin has set, if the owner has set another one.
    #[prost(uint64, optional, tag = "4")]
    pub admin_quota_names: Option<u64>,
    /// Whether the directory may have snapshots.
    #[prost(bool, tag = "5")]
    pub is_snapshottable: bool,
}

impl PropertiesRow {
    /// Reads the current properties of a directory, whose usage row is `used`.
    pub fn read(view: &dyn Read, bucket: BucketId, directory: DirectoryId, used: &UsageRow) -> Result<Self> {
        let UsageRow { quota_bytes, quota_names, admin_quota_bytes, admin_quota_names, .. } = *used;
        let is_snapshottable = Scope { bucket, directory }.is_snapshottable(view)?;
        Ok(Self { quota_bytes, quota_names, admin_quota_bytes, admin_quota_names, is_snapshottable })
    }
}

/// The location of a directory during one period of time. Tags 1–2 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DirectoryRow {
    /// The directory's name in the table `key`: the parent directory's id ‖ its name with a trailing `/`.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// Sequence number of the command that moved or deleted the directory; 0 = this is its current location.
    #[prost(uint64, tag = "2")]
    pub removed: u64,
}

impl PastRow {
    /// Returns the lowest sequence number of a snapshot that needs this row, either for the row itself or for the data
    /// that it owns.
    pub fn needed_from(&self) -> u64 {
        let owns_data = !self.shares_data || self.replaced_slices != 0;
        self.row.as_ref().map_or(0, |row| if owns_data { row.data_since() } else { row.since() })
    }

    /// Returns a row that describes the data that this row owns, or `None` if newer rows own all of its data.
    pub fn owned_data(&self) -> Result<Option<KeyRow>> {
        match &self.row {
            Some(row) if !self.shares_data => Ok(Some(row.clone())),
            Some(row) if self.replaced_slices != 0 => {
                let mut shared = row.clone();
                let slices = shared.remove_last_blocks(self.replaced_slices as usize)?;
                let length = row.content.length - shared.content.length;
                let generation = row.identity.generation;
                let replication = row.content.replication;
                Ok(Some(KeyRow {
                    identity: Identity { generation, ..Identity::default() },
                    content: Content { length, slices, replication, ..Content::default() },
                    ..KeyRow::default()
                }))
            }
            _ => Ok(None),
        }
    }
}

/// Returns the row key prefix of all rows with exactly this name.
pub fn prefix(bucket: BucketId, name: &[u8]) -> Vec<u8> {
    let mut out = partial_name_prefix(bucket, name);
    out.extend_from_slice(&[0, 0]);
    out
}

/// Returns the row key prefix of all rows whose names start with `name`.
pub fn partial_name_prefix(bucket: BucketId, name: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(8 + 2 * name.len() + 10);
    out.extend_from_slice(&bucket.get().to_be_bytes());
    escape(name, &mut out);
    out
}

/// Returns the row key for the row of `name` that has existed from the sequence number `since`.
pub fn key(bucket: BucketId, name: &[u8], since: u64) -> Vec<u8> {
    let mut out = prefix(bucket, name);
    out.extend_from_slice(&(!since).to_be_bytes());
    out
}

/// Splits a row key into its name and the sequence number from which the row existed.
pub fn split(key: &[u8]) -> Result<(Bytes, u64)> {
    let malformed = || super::corrupt(TABLE, "malformed row key");
    let (_, rest) = super::split_u64(TABLE, key)?;
    let (escaped, since) = rest.split_last_chunk::<8>().ok_or_else(malformed)?;
    let escaped = escaped.strip_suffix(&[0, 0]).ok_or_else(malformed)?;
    Ok((unescape(escaped).ok_or_else(malformed)?.into(), !u64::from_be_bytes(*since)))
}

/// Returns the row key for the location that a directory has had since `sequence`.
pub fn directory_key(bucket: BucketId, directory: DirectoryId, sequence: u64) -> Vec<u8> {
    [bucket.get(), directory.get(), !sequence].map(u64::to_be_bytes).concat()
}

/// Returns a directory's location at `sequence`, or `None` if the directory did not exist then.
pub fn directory_at(view: &dyn Read, bucket: BucketId, directory: DirectoryId, sequence: u64) -> Result<Option<Bytes>> {
    let prefix = [bucket.get(), directory.get()].map(u64::to_be_bytes).concat();
    let from = directory_key(bucket, directory, sequence);
    let Some(entry) = view.scan_prefix(DIRECTORIES, &prefix, Bound::Included(&from))?.next() else { return Ok(None) };
    let row: DirectoryRow = super::decode(DIRECTORIES, entry?.1)?;
    Ok((row.removed == 0 || row.removed > sequence).then_some(row.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_examples_and_sorts_newest_first() {
        let row = PastRow {
            row: Some(KeyRow { identity: Identity { generation: 5, ..Identity::default() }, ..KeyRow::default() }),
            removed: 9,
            ..PastRow::default()
        };
        crate::tables::test_support::check_example(&row, "past");
        let row = DirectoryRow { name: Bytes::from_static(b"\0\0\0\0\0\0\0\x07a/"), removed: 0 };
        crate::tables::test_support::check_example(&row, "directory");
        let bucket = BucketId(7);
        let mut keys: Vec<Vec<u8>> = Vec::new();
        for name in [&b"a"[..], b"a\0", b"a\0b", b"ab"] {
            for since in [9, 5] {
                let key = key(bucket, name, since);
                assert_eq!(split(&key).unwrap(), (Bytes::copy_from_slice(name), since));
                assert!(key.starts_with(&prefix(bucket, name)) && key.starts_with(&partial_name_prefix(bucket, b"a")));
                keys.push(key);
            }
        }
        assert!(keys.is_sorted(), "rows must sort by name and then newest first");
        assert!(split(&[0; 12]).is_err());
    }
}
