//! Noncurrent versions and delete markers in versioned buckets. A key's current version is its row in `key`, but a
//! delete marker is always stored here, even if it is the latest version.
//!
//! Row keys have the same format as in [`super::past`], with the version's generation as the sequence number.

use std::fmt;
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

use super::key::KeyRow;
use super::{decode, past};

/// The table of noncurrent versions and delete markers.
pub const TABLE: Table = Table("version");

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

    /// Returns the key's row as of this version.
    pub fn into_row(self) -> KeyRow {
        self.row.unwrap_or_default()
    }
}

/// An S3 version id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum VersionId {
    /// The version that was written while versioning was off or suspended. Each key has at most one.
    Null,
    /// The version with this generation.
    Generation(u64),
}

impl VersionId {
    /// Returns the version id of a row.
    pub const fn of(row: &KeyRow) -> Self {
        if row.versioned { Self::Generation(row.generation) } else { Self::Null }
    }

    /// Parses the output of [`fmt::Display`]. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "null" => Some(Self::Null),
            _ if text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) => {
                u64::from_str_radix(text, 16).ok().map(Self::Generation)
            }
            _ => None,
        }
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Generation(generation) => write!(f, "{generation:016x}"),
        }
    }
}

/// Reads a noncurrent version or a delete marker.
pub fn get(view: &dyn Read, bucket: BucketId, name: &[u8], generation: u64) -> Result<Option<VersionRow>> {
    super::get(view, TABLE, &past::key(bucket, name, generation))
}

/// Reads a key's newest row in this table.
pub fn latest(view: &dyn Read, bucket: BucketId, name: &[u8]) -> Result<Option<VersionRow>> {
    let entry = view.scan_prefix(TABLE, &past::prefix(bucket, name), Bound::Unbounded)?.next();
    entry.map(|entry| decode(TABLE, entry?.1)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example_and_parses_ids() {
        let row = KeyRow { generation: 5, versioned: true, null_version: 3, ..KeyRow::default() };
        crate::tables::test_support::check_example(&VersionRow { row: Some(row), removed: 9 }, "version");
        for (id, text) in [(VersionId::Null, "null"), (VersionId::Generation(0xab), "00000000000000ab")] {
            assert_eq!((id.to_string(), VersionId::parse(text)), (text.to_owned(), Some(id)));
        }
        for bad in ["", "Null", "ab", "00000000000000AB", "+0000000000000ab", "00000000000000ab0"] {
            assert_eq!(VersionId::parse(bad), None, "{bad}");
        }
    }
}
