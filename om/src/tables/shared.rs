//! The blocks that several rows own, because a restore gave a key the blocks of an earlier one.
//!
//! `shared_block`: bucket id ‖ block id → [`SharedRow`]. A block without a row has one owner.

use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

/// The table of shared blocks.
pub const TABLE: Table = Table("shared_block");

/// The additional owners of a block. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct SharedRow {
    /// The number of owners, less one.
    #[prost(uint64, tag = "1")]
    pub extra_owners: u64,
    /// The bytes after replication that the usage counters include for those owners, although they take no space.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}

/// Returns the row key of a block.
pub fn key(bucket: BucketId, block: u64) -> Vec<u8> {
    [bucket.get(), block].map(u64::to_be_bytes).concat()
}

/// Reads the row of a block. A missing row reads as all zeros.
pub fn get(view: &dyn Read, bucket: BucketId, block: u64) -> Result<SharedRow> {
    Ok(super::get(view, TABLE, &key(bucket, block))?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        crate::tables::test_support::check_example(&SharedRow { extra_owners: 1, bytes: 3000 }, "shared_block");
    }
}
