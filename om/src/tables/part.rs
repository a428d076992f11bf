//! The parts of multipart uploads and of the objects that they created.
//!
//! - `part`: bucket id ‖ upload id ‖ part number → [`PartRow`].
//! - `part_run`: bucket id ‖ upload id ‖ 0 ‖ inverted offset, or 1 ‖ inverted part number → [`RunRow`].
//!
//! Completing an upload does not move its parts. The key's row refers to the upload, whose part rows remain as the
//! object's list of parts and blocks. They are freed together with the object.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

use super::key::{ChecksumRow, Slice};
use super::upload::UploadId;

/// The table of parts.
pub const TABLE: Table = Table("part");
/// The index of the parts of keys, by offset and by number.
pub const RUNS: Table = Table("part_run");

/// One part of a multipart upload or object. Tags 1–8 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PartRow {
    /// Stored length in bytes, including encryption overhead.
    #[prost(uint64, tag = "1")]
    pub length: u64,
    /// Time at which the part was committed, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub modified_ms: u64,
    /// The 16-byte MD5 in the part's ETag.
    #[prost(bytes = "bytes", tag = "3")]
    pub md5: Bytes,
    /// The part's blocks in order, as in a key's row.
    #[prost(message, repeated, tag = "4")]
    pub slices: Vec<Slice>,
    /// The part's S3 checksum, with the algorithm that the client chose.
    #[prost(message, optional, tag = "5")]
    pub checksum: Option<ChecksumRow>,
    /// The salt from which the part's encryption key is derived, if the upload is encrypted.
    #[prost(bytes = "bytes", tag = "6")]
    pub salt: Bytes,
    /// Number of stored bytes that encryption added.
    #[prost(uint64, tag = "7")]
    pub overhead: u64,
    /// Whether the part was uploaded with fallback blocks. The completion copies this to the key's row.
    #[prost(bool, tag = "8")]
    pub has_fallback: bool,
}

impl PartRow {
    /// Returns the part's length as clients see it, which excludes the encryption overhead.
    pub const fn object_length(&self) -> u64 {
        self.length.saturating_sub(self.overhead)
    }
}

/// Parts with consecutive numbers, of which all but the last have the same length. Tags 1–7 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct RunRow {
    /// The number of the first part.
    #[prost(uint32, tag = "1")]
    pub first_part: u32,
    /// The number of parts.
    #[prost(uint32, tag = "2")]
    pub count: u32,
    /// The first part's offset in the object as clients see it.
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// The first part's offset in the stored data.
    #[prost(uint64, tag = "4")]
    pub stored_offset: u64,
    /// The first part's length as clients see it.
    #[prost(uint64, tag = "5")]
    pub length: u64,
    /// The first part's stored length.
    #[prost(uint64, tag = "6")]
    pub stored_length: u64,
    /// The generation of the key that the parts belong to.
    #[prost(uint64, tag = "7")]
    pub generation: u64,
}

impl RunRow {
    /// Returns whether a part with this number and these offsets can be the run's next part.
    pub fn is_continued_at(&self, number: u16, offset: u64, stored_offset: u64) -> bool {
        let count = u64::from(self.count);
        u32::from(number) == self.first_part + self.count
            && offset == self.offset + count * self.length
            && stored_offset == self.stored_offset + count * self.stored_length
    }
}

/// A position in a key's parts. Each run is stored under both kinds.
#[derive(Clone, Copy, Debug)]
pub enum RunKey {
    /// An offset in the object as clients see it.
    Offset(u64),
    /// A part number.
    Number(u32),
}

/// Returns the row key of a run. The position is inverted, so a scan from it finds the last run at or before it.
pub fn run_key(bucket: BucketId, upload: UploadId, key: RunKey) -> Vec<u8> {
    let (kind, position) = match key {
        RunKey::Offset(offset) => (0, offset),
        RunKey::Number(number) => (1, u64::from(number)),
    };
    [&prefix(bucket, upload)[..], &[kind], &(!position).to_be_bytes()].concat()
}

/// Returns the row key prefix of all parts of an upload.
pub fn prefix(bucket: BucketId, upload: UploadId) -> [u8; 24] {
    let mut key = [0; 24];
    key[..8].copy_from_slice(&bucket.get().to_be_bytes());
    key[8..].copy_from_slice(&upload.0);
    key
}

/// Returns the row key of a part.
pub fn key(bucket: BucketId, upload: UploadId, part: u16) -> [u8; 26] {
    let mut key = [0; 26];
    key[..24].copy_from_slice(&prefix(bucket, upload));
    key[24..].copy_from_slice(&part.to_be_bytes());
    key
}

/// Splits a row key into its bucket id, upload id and part number.
pub fn split(key: &[u8]) -> Result<(BucketId, UploadId, u16)> {
    let (bucket, rest) = super::split_u64(TABLE, key)?;
    match rest.split_first_chunk::<16>() {
        Some((upload, [high, low])) => Ok((BucketId(bucket), UploadId(*upload), u16::from_be_bytes([*high, *low]))),
        _ => Err(super::corrupt(TABLE, "row key is not 26 bytes long")),
    }
}

/// Reads a part's row.
pub fn get(view: &dyn Read, bucket: BucketId, upload: UploadId, part: u16) -> Result<Option<PartRow>> {
    super::get(view, TABLE, &key(bucket, upload, part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        let row = PartRow {
            length: 5 << 20,
            modified_ms: 1000,
            md5: vec![0xcd; 16].into(),
            slices: vec![Slice { block: 7 << 24 | 10, epoch: 1, crc32c: 0x0102_0304, ..Slice::default() }],
            ..PartRow::default()
        };
        crate::tables::test_support::check_example(&row, "part");
        let (length, stored_length) = (5 << 20, 5 << 20);
        let run = RunRow { first_part: 1, count: 3, length, stored_length, generation: 9, ..RunRow::default() };
        crate::tables::test_support::check_example(&run, "part_run");
        let id = UploadId([9; 16]);
        assert_eq!(split(&key(BucketId(3), id, 10_000)).unwrap(), (BucketId(3), id, 10_000));
    }
}
