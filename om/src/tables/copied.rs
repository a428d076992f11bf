//! The blocks that copies share, within or across buckets. Since layout version 5.
//!
//! `copied_block`: block id → [`CopiedRow`]. The owners of a block number one, plus its copies, plus its rows' counts in
//! [`shared_block`](super::shared).

use ozone_kvstore::{Read, Result, Table};

/// The table of copied blocks.
pub const TABLE: Table = Table("copied_block");

/// The further owners of a block that quotas charge in full. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct CopiedRow {
    /// The number of those owners.
    #[prost(uint64, tag = "1")]
    pub copies: u64,
    /// The block's length after replication.
    #[prost(uint64, tag = "2")]
    pub block_bytes: u64,
}

impl CopiedRow {
    /// Returns the bytes that the usage counters include for the copies, although they take no space.
    pub const fn saved_bytes(&self) -> u64 {
        self.copies.saturating_mul(self.block_bytes)
    }
}

/// Returns the row key of a block.
pub fn key(block: u64) -> Vec<u8> {
    block.to_be_bytes().to_vec()
}

/// Reads the row of a block. A missing row reads as all zeros.
pub fn get(view: &dyn Read, block: u64) -> Result<CopiedRow> {
    Ok(super::get(view, TABLE, &block.to_be_bytes())?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        crate::tables::test_support::check_example(&CopiedRow { copies: 2, block_bytes: 3000 }, "copied_block");
    }
}
