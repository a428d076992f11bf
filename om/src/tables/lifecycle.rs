//! The progress of the daily lifecycle pass over each bucket that has no [expiry index](super::expiry).
//!
//! `lifecycle`: bucket id → [`PassRow`].

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Batch, Read, Result, Table};

/// The table of lifecycle passes and expiry indexes.
pub const TABLE: Table = Table("lifecycle");

/// The position of a pass over all versions of a bucket, ordered by name and then newest first. Tags 1–6 in use. Tag 7
/// must not be reused, because older rows store a count in it.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct PassRow {
    /// The day of the pass, in days since the Unix epoch. All expirations take effect at midnight UTC.
    #[prost(uint64, tag = "1")]
    pub day: u64,
    /// Revision of the bucket's settings when the pass started.
    #[prost(uint64, tag = "2")]
    pub settings_revision: u64,
    /// Whether the pass has scanned all versions.
    #[prost(bool, tag = "3")]
    pub done: bool,
    /// The name of the last key scanned.
    #[prost(bytes = "bytes", tag = "4")]
    pub name: Bytes,
    /// Generation of the last version scanned; 0 = all versions of that key.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Modification time of the last version scanned, which is when the next older version became noncurrent.
    #[prost(uint64, tag = "6")]
    pub modified_ms: u64,
}

/// Returns the row key of a bucket's pass.
pub fn key(bucket: BucketId) -> [u8; 8] {
    bucket.get().to_be_bytes()
}

/// Reads a bucket's latest pass. A missing row reads as the default.
pub fn get(view: &dyn Read, bucket: BucketId) -> Result<PassRow> {
    Ok(super::get(view, TABLE, &key(bucket))?.unwrap_or_default())
}

/// Deletes a bucket's pass and its expiry index.
pub fn delete_all(batch: &mut Batch, bucket: BucketId) {
    batch.delete_range(TABLE, key(bucket).to_vec(), key(BucketId(bucket.get() + 1)).to_vec());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        let row = PassRow { day: 20_000, settings_revision: 9, name: Bytes::from_static(b"k"), ..PassRow::default() };
        crate::tables::test_support::check_example(&row, "lifecycle");
    }
}
