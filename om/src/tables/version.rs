//! Noncurrent versions and delete markers in versioned buckets. A key's current version is its row in `key`, but a
//! delete marker is always stored here, even if it is the latest version.
//!
//! Row keys have the same format as in [`super::past`], with the version's generation as the sequence number.

use std::fmt;
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Rows, Table};

use super::key::KeyRow;
use super::upload::UploadId;
use super::{decode, past};

/// The table of noncurrent versions and delete markers.
pub const TABLE: Table = Table("version");
/// The rows of [`TABLE`] that have another store's ID: bucket id ‖ escaped key name ‖ ID → generation.
pub const FOREIGN: Table = Table("foreign_version");
/// LIMIT: bytes in another store's version ID.
pub const FOREIGN_ID_MAX: usize = 256;
/// Starts a listing's marker that is a generation, if that could be mistaken for another store's ID.
pub const POSITION_PREFIX: char = '~';

/// A version of a key, or a delete marker. Tags 1–2 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct VersionRow {
    /// The key's row as of this version.
    #[prost(message, optional, tag = "1")]
    pub row: Option<KeyRow>,
    /// Sequence number of the command that made the version noncurrent; 0 = a delete marker.
    #[prost(uint64, tag = "2")]
    pub removed: u64,
}

impl VersionRow {
    /// Wraps a row of `key` as the current version.
    pub const fn current(row: KeyRow) -> Self {
        Self { row: Some(row), removed: u64::MAX }
    }

    /// Returns whether this is a delete marker.
    pub const fn is_marker(&self) -> bool {
        self.removed == 0
    }

    /// Returns whether the version is hidden, which a delete marker never is.
    pub fn is_hidden(&self) -> bool {
        self.row.as_ref().is_some_and(KeyRow::is_hidden)
    }

    /// Returns the key's row as of this version.
    pub fn into_row(self) -> KeyRow {
        self.row.unwrap_or_default()
    }
}

/// A version id that was chosen before its version was committed. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ::prost::Message)]
pub struct AssignedId {
    /// A sequence number that is lower than the version's generation.
    #[prost(uint64, tag = "1")]
    pub after: u64,
    /// Random bits that make the id unique.
    #[prost(fixed64, tag = "2")]
    pub random: u64,
}

impl AssignedId {
    const fn from_number(number: u128) -> Self {
        Self { after: (number >> 64) as u64, random: number as u64 }
    }
}

impl From<UploadId> for AssignedId {
    /// Returns the version id with the same text form as the upload id.
    fn from(upload: UploadId) -> Self {
        Self::from_number(u128::from_be_bytes(upload.0))
    }
}

/// An S3 version id, by the form of its text. Another store's ID can have any of these forms.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum VersionId {
    /// The version that was written while versioning was off or suspended. Each key has at most one.
    Null,
    /// The version with this generation.
    Generation(u64),
    /// The version that was committed with this id.
    Assigned(AssignedId),
    /// An ID that only another store can have issued.
    Foreign(Box<str>),
}

impl VersionId {
    /// Returns the version id of a row.
    pub fn of(row: &KeyRow) -> Self {
        if let Some(id) = Self::parse(&row.origin.foreign_id) {
            return id;
        }
        match (row.identity.versioned, row.identity.assigned_id) {
            (false, _) => Self::Null,
            (true, None) => Self::Generation(row.identity.generation),
            (true, Some(id)) => Self::Assigned(id),
        }
    }

    /// Parses the output of [`fmt::Display`]. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match text.len() {
            _ if text == "null" => Some(Self::Null),
            16 if is_hex => u64::from_str_radix(text, 16).ok().map(Self::Generation),
            32 if is_hex => u128::from_str_radix(text, 16).ok().map(AssignedId::from_number).map(Self::Assigned),
            1..=FOREIGN_ID_MAX if text.bytes().all(|byte| byte.is_ascii_graphic()) => {
                (!text.starts_with(POSITION_PREFIX)).then(|| Self::Foreign(text.into()))
            }
            _ => None,
        }
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Foreign(text) => f.write_str(text),
            Self::Generation(generation) => write!(f, "{generation:016x}"),
            Self::Assigned(AssignedId { after, random }) => write!(f, "{after:016x}{random:016x}"),
        }
    }
}

/// Reads a noncurrent version or a delete marker.
pub fn get(view: &dyn Read, bucket: BucketId, name: &[u8], generation: u64) -> Result<Option<VersionRow>> {
    super::get(view, TABLE, &past::key(bucket, name, generation))
}

/// Returns the row key in [`FOREIGN`].
pub fn foreign_key(bucket: BucketId, name: &[u8], id: &str) -> Vec<u8> {
    [&past::prefix(bucket, name), id.as_bytes()].concat()
}

/// Returns the row key in [`FOREIGN`] that a row of [`TABLE`] needs, if any.
pub fn foreign_key_of(bucket: BucketId, name: &[u8], row: &KeyRow) -> Option<Vec<u8>> {
    (row.identity.versioned && row.is_copy()).then(|| foreign_key(bucket, name, &row.origin.foreign_id))
}

/// Decodes `rows`, and skips the hidden versions.
pub fn visible(rows: Rows<'_>) -> impl Iterator<Item = Result<VersionRow>> {
    let decoded = rows.map(|entry| decode::<VersionRow>(TABLE, entry?.1));
    decoded.filter(|version| !version.as_ref().is_ok_and(VersionRow::is_hidden))
}

/// Reads a key's newest row in this table that is not hidden.
pub fn latest(view: &dyn Read, bucket: BucketId, name: &[u8]) -> Result<Option<VersionRow>> {
    visible(view.scan_prefix(TABLE, &past::prefix(bucket, name), Bound::Unbounded)?).next().transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::key::Identity;

    #[test]
    fn matches_documented_example_and_parses_ids() {
        let row = KeyRow {
            identity: Identity { generation: 5, versioned: true, null_version: 3, ..Identity::default() },
            ..KeyRow::default()
        };
        crate::tables::test_support::check_example(&VersionRow { row: Some(row), removed: 9 }, "version");
        for (id, text) in [(VersionId::Null, "null"), (VersionId::Generation(0xab), "00000000000000ab")] {
            assert_eq!((id.to_string(), VersionId::parse(text)), (text.to_owned(), Some(id)));
        }
        let upload = UploadId::new(7, 0xab);
        let assigned = VersionId::Assigned(upload.into());
        assert_eq!((assigned.to_string(), VersionId::parse(&upload.to_string())), (upload.to_string(), Some(assigned)));
        for text in ["Null", "ab", "00000000000000AB", "+0000000000000ab", &"0".repeat(FOREIGN_ID_MAX)] {
            assert_eq!(VersionId::parse(text), Some(VersionId::Foreign(text.into())));
        }
        for bad in ["", "a b", "é", "~1", &"0".repeat(FOREIGN_ID_MAX + 1)] {
            assert_eq!(VersionId::parse(bad), None, "{bad}");
        }
    }
}
