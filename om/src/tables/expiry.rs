//! The indexes from which the leader learns what expires next. They are in the table `lifecycle`.
//!
//! - bucket id ‖ `e` ‖ day (u32) ‖ kind ‖ row key without the bucket id → empty: an *entry* of the expiry index.
//! - bucket id ‖ `s` ‖ directory id → [`ScanRow`].
//! - 0 (u64) ‖ start time ‖ row key in `upload` → empty: the uploads of all buckets by age.
//!
//! `meta`: `upload_ages` → [`BackfillRow`].

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Read, Result, Table};

use super::key::{self, Identity, KeyRow};
pub use super::lifecycle::TABLE;
use super::upload::{self, UploadRow};
use super::version::{self, VersionRow};
use super::{corrupt, decode, encode, meta, split_u64};

/// The byte after the bucket ID in the key of an entry.
pub const ENTRY: u8 = b'e';
/// The byte after the bucket ID in the key of a [`ScanRow`].
pub const SCAN: u8 = b's';
/// The prefix of the uploads by age. No bucket has the ID 0.
pub const UPLOAD_AGES: [u8; 8] = [0; 8];
/// The key of the [`BackfillRow`] in the table `meta`.
pub const UPLOAD_AGES_BACKFILL: &[u8] = b"upload_ages";

/// The kinds of rows that lifecycle rules expire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Kind {
    /// A current key or a directory.
    Key = b'k',
    /// An incomplete multipart upload.
    Upload = b'u',
    /// A noncurrent version or a delete marker.
    Version = b'v',
}

impl Kind {
    /// All kinds, in the order in which a scan reads their tables.
    pub const ALL: [Self; 3] = [Self::Key, Self::Upload, Self::Version];

    /// Returns the table that stores rows of this kind.
    pub const fn table(self) -> Table {
        match self {
            Self::Key => key::TABLE,
            Self::Upload => upload::TABLE,
            Self::Version => version::TABLE,
        }
    }

    /// Returns the kind of the rows in `table`, or `None` if no rule expires them.
    pub fn of(table: Table) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.table() == table)
    }

    /// Converts the end of a row key to the end of an entry's key, or back. The entries of a key's versions sort oldest
    /// first, because a version's expiry depends on the newer ones, which must therefore expire after it.
    fn reverse_version_order(self, key: &mut [u8]) {
        if self == Self::Version {
            key.iter_mut().rev().take(8).for_each(|byte| *byte = !*byte);
        }
    }
}

/// The location of a row that lifecycle rules can expire.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Item {
    /// The row's kind, which determines its table.
    pub kind: Kind,
    /// The row's key, which starts with its bucket ID.
    pub row_key: Bytes,
}

impl Item {
    /// Returns the key of the item's entry for `day`.
    pub fn entry_key(&self, day: u32) -> Vec<u8> {
        let (bucket, rest) = self.row_key.split_at(self.row_key.len().min(8));
        let mut key = [bucket, &[ENTRY], &day.to_be_bytes(), &[self.kind as u8], rest].concat();
        self.kind.reverse_version_order(&mut key);
        key
    }

    /// Reads the item's row.
    pub fn get(&self, view: &dyn Read) -> Result<Option<ItemRow>> {
        view.get(self.kind.table(), &self.row_key)?.map(|value| ItemRow::decode(self.kind, value)).transpose()
    }
}

/// The row of an [`Item`].
#[derive(Clone, PartialEq, Debug)]
pub enum ItemRow {
    /// A row of the table `key`.
    Key(KeyRow),
    /// A row of the table `upload`.
    Upload(UploadRow),
    /// A row of the table `version`.
    Version(VersionRow),
}

impl ItemRow {
    /// Decodes a value from the table of `kind`.
    pub fn decode(kind: Kind, value: Bytes) -> Result<Self> {
        Ok(match kind {
            Kind::Key => Self::Key(decode(kind.table(), value)?),
            Kind::Upload => Self::Upload(decode(kind.table(), value)?),
            Kind::Version => Self::Version(decode(kind.table(), value)?),
        })
    }

    /// Returns the day of the row's entry, or 0 if it has none.
    pub fn expiry_day(&self) -> u32 {
        match self {
            Self::Key(row) => row.identity.expiry_day,
            Self::Upload(row) => row.expiry_day,
            Self::Version(version) => version.row.as_ref().map_or(0, |row| row.identity.expiry_day),
        }
    }

    /// Encodes the row.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Key(row) => encode(row),
            Self::Upload(row) => encode(row),
            Self::Version(version) => encode(version),
        }
    }

    /// Encodes the row with another day.
    pub fn encode_with_day(self, expiry_day: u32) -> Bytes {
        match self {
            Self::Key(row) => encode(&KeyRow { identity: Identity { expiry_day, ..row.identity }, ..row }),
            Self::Upload(row) => encode(&UploadRow { expiry_day, ..row }),
            Self::Version(VersionRow { row, removed }) => encode(&VersionRow {
                row: row.map(|row| KeyRow { identity: Identity { expiry_day, ..row.identity }, ..row }),
                removed,
            }),
        }
    }
}

/// Returns a key that sorts after a bucket's entries for earlier days, and before those for `day`.
pub fn first_entry_key(bucket: BucketId, day: u32) -> Vec<u8> {
    [&bucket.get().to_be_bytes()[..], &[ENTRY], &day.to_be_bytes()].concat()
}

/// Splits the key of an entry into its day and its item.
pub fn split_entry(key: &[u8]) -> Result<(u32, Item)> {
    let malformed = || corrupt(TABLE, "malformed key of an expiry entry");
    let (bucket, rest) = split_u64(TABLE, key)?;
    let (day, rest) = rest.strip_prefix(&[ENTRY]).and_then(<[u8]>::split_first_chunk).ok_or_else(malformed)?;
    let (tag, rest) = rest.split_first().ok_or_else(malformed)?;
    let kind = Kind::ALL.into_iter().find(|kind| *kind as u8 == *tag).ok_or_else(malformed)?;
    let mut row_key = [&bucket.to_be_bytes()[..], rest].concat();
    kind.reverse_version_order(&mut row_key);
    Ok((u32::from_be_bytes(*day), Item { kind, row_key: row_key.into() }))
}

/// A directory whose contents may lack entries. The root also stands for all uploads and versions. Tags 1–4 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ScanRow {
    /// Sequence number of the command that requested the scan.
    #[prost(uint64, tag = "1")]
    pub requested: u64,
    /// The earliest day of the entries that the scan adds.
    #[prost(uint32, tag = "2")]
    pub not_before_day: u32,
    /// The number of tables that the scan has finished, in the order of [`Kind::ALL`].
    #[prost(uint32, tag = "3")]
    pub tables_done: u32,
    /// The key of the last row that was scanned in the next table. Empty = none.
    #[prost(bytes = "bytes", tag = "4")]
    pub cursor: Bytes,
}

/// Returns the key prefix of a bucket's scans.
pub fn scan_prefix(bucket: BucketId) -> Vec<u8> {
    [&bucket.get().to_be_bytes()[..], &[SCAN]].concat()
}

/// Returns the key of a directory's scan.
pub fn scan_key(bucket: BucketId, directory: DirectoryId) -> Vec<u8> {
    [&scan_prefix(bucket)[..], &directory.get().to_be_bytes()].concat()
}

/// Returns the directory in the key of a scan.
pub fn split_scan(key: &[u8]) -> Result<DirectoryId> {
    Ok(DirectoryId(split_u64(TABLE, key.get(9..).unwrap_or_default())?.0))
}

/// Returns the key of an upload in the index by age.
pub fn upload_age_key(initiated_ms: u64, row_key: &[u8]) -> Vec<u8> {
    [&UPLOAD_AGES[..], &initiated_ms.to_be_bytes(), row_key].concat()
}

/// Splits a key of the index by age into the upload's start time and row key.
pub fn split_upload_age(key: &[u8]) -> Result<(u64, &[u8])> {
    split_u64(TABLE, split_u64(TABLE, key)?.1)
}

/// The progress of adding the uploads of layout version 1 to the index by age. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct BackfillRow {
    /// Whether all uploads are in the index.
    #[prost(bool, tag = "1")]
    pub done: bool,
    /// Until then, the row key of the last upload that was added.
    #[prost(bytes = "bytes", tag = "2")]
    pub cursor: Bytes,
}

/// Reads the progress of the index by age. A missing row reads as the default.
pub fn upload_ages_backfill(view: &dyn Read) -> Result<BackfillRow> {
    Ok(super::get(view, meta::TABLE, UPLOAD_AGES_BACKFILL)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tables::past;
    use crate::tables::test_support::check_example;

    #[test]
    fn matches_documented_example() {
        let row = ScanRow { requested: 9, not_before_day: 20_000, tables_done: 1, cursor: Bytes::new() };
        check_example(&row, "expiry_scan");
    }

    #[test]
    fn entries_sort_by_day_and_then_oldest_version_first() {
        let bucket = BucketId(7);
        let version = |generation| Item { kind: Kind::Version, row_key: past::key(bucket, b"k", generation).into() };
        let entries = [(1, version(5)), (1, version(256)), (256, version(3))];
        let keys = entries.each_ref().map(|(day, item)| item.entry_key(*day));
        assert!(keys.is_sorted());
        assert!(keys[1] < first_entry_key(bucket, 256) && first_entry_key(bucket, 256) < keys[2]);
        assert_eq!(keys.map(|key| split_entry(&key).unwrap()), entries);
    }

    proptest! {
        #[test]
        fn random_keys_never_panic(rest in proptest::collection::vec(any::<u8>(), 0..24)) {
            let key = [&[0; 8][..], &[ENTRY], &rest].concat();
            if let Ok((day, item)) = split_entry(&key) {
                prop_assert_eq!(item.kind as u8, rest[4]);
                prop_assert_eq!(&day.to_be_bytes()[..], &rest[..4]);
            }
            prop_assert_eq!(split_scan(&key).is_ok(), rest.len() >= 8);
            prop_assert_eq!(split_upload_age(&key).is_ok(), rest.len() >= 7);
        }
    }
}
