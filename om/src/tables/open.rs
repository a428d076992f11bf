//! `open`: bucket id ‖ lease → a file that somebody writes to; `lease_holder`: who → when they were last heard of.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

/// Files that are open.
pub const TABLE: Table = Table("open");
/// Writers that have any.
pub const HOLDERS: Table = Table("lease_holder");

/// Tags 1–5 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct OpenRow {
    /// What follows the bucket's id in the key of the file's row.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The writer.
    #[prost(string, tag = "2")]
    pub holder: String,
    /// UTC.
    #[prost(uint64, tag = "3")]
    pub opened_ms: u64,
    /// The call that opened it, where that may be repeated in another session; else 0.
    #[prost(fixed64, tag = "4")]
    pub call: u64,
    /// In which it was resumed last.
    #[prost(uint64, tag = "5")]
    pub epoch: u64,
}

/// Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct HolderRow {
    /// UTC.
    #[prost(uint64, tag = "1")]
    pub renewed_ms: u64,
    /// How many it has open; with the last the row goes.
    #[prost(uint64, tag = "2")]
    pub files: u64,
}

/// The key of an open file.
pub fn key(bucket: BucketId, lease: u64) -> Vec<u8> {
    [bucket.get(), lease].map(u64::to_be_bytes).concat()
}

/// Bucket and lease of an open file.
pub fn split(key: &[u8]) -> Result<(BucketId, u64)> {
    let (bucket, rest) = super::split_u64(TABLE, key)?;
    match super::split_u64(TABLE, rest)? {
        (lease, []) => Ok((BucketId(bucket), lease)),
        _ => Err(super::corrupt(TABLE, "a key of more than 16 bytes")),
    }
}

/// An open file.
pub fn get(view: &dyn Read, bucket: BucketId, lease: u64) -> Result<Option<OpenRow>> {
    super::get(view, TABLE, &key(bucket, lease))
}

/// A writer.
pub fn holder(view: &dyn Read, name: &str) -> Result<Option<HolderRow>> {
    super::get(view, HOLDERS, name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples() {
        let row = OpenRow { name: "cat.jpg".into(), holder: "spark-7".into(), opened_ms: 61_000, ..OpenRow::default() };
        crate::tables::test_support::check_example(&row, "open");
        crate::tables::test_support::check_example(&HolderRow { renewed_ms: 61_000, files: 2 }, "lease_holder");
        assert_eq!(split(&key(BucketId(7), 9)).unwrap(), (BucketId(7), 9));
        assert!(split(&[0; 15]).is_err() && split(&[0; 17]).is_err());
    }
}
