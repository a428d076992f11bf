//! The tables of block grants.
//!
//! - `grant`: grant id → [`GrantRow`].
//! - `grant_used`: grant id ‖ word index → a 64-bit word of the bitmap of committed blocks.
//!
//! A grant's blocks are numbered from 0 across its ranges, in order. Block `i` is bit `i % 64` of word `i / 64`. Each
//! word is a separate row, so that a commit rewrites eight bytes instead of the whole grant.

use ozone_common::id::{BlockId, ContainerId, GrantId};
use ozone_common::replication::Replication;
use ozone_kvstore::{Batch, Read, Result, Table};

/// The table of grants.
pub const TABLE: Table = Table("grant");
/// The table of bitmaps of committed blocks.
pub const USED: Table = Table("grant_used");
/// Maximum number of blocks in a grant.
pub const BLOCKS_MAX: u32 = 1024;

/// A live grant. Tags 1–7 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct GrantRow {
    /// The writer's 16-byte client id, which changes when its process restarts.
    #[prost(bytes = "bytes", tag = "1")]
    pub holder: bytes::Bytes,
    /// Expiry time, in milliseconds since the Unix epoch. The grant remains valid until a logged command ends it.
    #[prost(uint64, tag = "2")]
    pub expires_ms: u64,
    /// Maximum length of each block, in bytes.
    #[prost(uint64, tag = "3")]
    pub max_block_length: u64,
    /// The number of the blocks' `Replication`.
    #[prost(uint32, tag = "4")]
    pub replication: u32,
    /// The granted blocks, with at most one range per container.
    #[prost(message, repeated, tag = "5")]
    pub ranges: Vec<GrantRange>,
    /// The user that the grant counts against, if the writer is a user who connected directly.
    #[prost(string, tag = "6")]
    pub user: String,
    /// The bytes that count against `user`: the most that the blocks can hold, or 0 before layout version 3.
    #[prost(uint64, tag = "7")]
    pub charged_bytes: u64,
}

/// Consecutive granted blocks of one container. Tags 1–5 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct GrantRange {
    /// The container's id.
    #[prost(uint64, tag = "1")]
    pub container: u64,
    /// The local id of the first block.
    #[prost(uint32, tag = "2")]
    pub first_local: u32,
    /// Number of blocks.
    #[prost(uint32, tag = "3")]
    pub count: u32,
    /// The container's epoch when the grant was created.
    #[prost(uint32, tag = "4")]
    pub epoch: u32,
    /// How much the epoch has increased since then, because of failed writes that this writer reported.
    #[prost(uint32, tag = "5")]
    pub epoch_increase: u32,
}

impl GrantRange {
    /// Returns the container's latest recorded epoch.
    pub const fn current_epoch(&self) -> u32 {
        self.epoch.saturating_add(self.epoch_increase)
    }
    /// Returns the validated container id.
    pub fn container_id(&self) -> Result<ContainerId> {
        ContainerId::new(self.container)
            .ok_or_else(|| super::corrupt(TABLE, "container id is outside the valid 39-bit range"))
    }
}

impl GrantRow {
    /// Returns the number of blocks in the grant.
    pub fn count(&self) -> u32 {
        self.ranges.iter().fold(0, |sum, range| sum.saturating_add(range.count))
    }

    /// Returns a block's index in the grant and the range that contains it.
    pub fn find(&self, block: BlockId) -> Option<(u32, &GrantRange)> {
        let mut base = 0;
        for range in &self.ranges {
            if range.container == block.container().get()
                && let Some(offset) = block.local().checked_sub(range.first_local)
                && offset < range.count
            {
                return Some((base + offset, range));
            }
            base += range.count;
        }
        None
    }
}

/// Returns the row key of a grant.
pub fn key(grant: GrantId) -> [u8; 8] {
    grant.get().to_be_bytes()
}

/// Returns the grant id in a row key.
pub fn split(key: &[u8]) -> Result<GrantId> {
    match super::split_u64(TABLE, key)? {
        (grant, []) => Ok(GrantId(grant)),
        _ => Err(super::corrupt(TABLE, "row key is longer than 8 bytes")),
    }
}

/// Returns the row key of the bitmap word that starts at block index `64 * word`.
pub fn used_key(grant: GrantId, word: u8) -> [u8; 9] {
    let mut key = [0; 9];
    key[..8].copy_from_slice(&grant.get().to_be_bytes());
    key[8] = word;
    key
}

/// Splits a row key of [`USED`] into its grant id and word index.
pub fn split_used(key: &[u8]) -> Result<(GrantId, u8)> {
    match super::split_u64(USED, key)? {
        (grant, [word]) => Ok((GrantId(grant), *word)),
        _ => Err(super::corrupt(USED, "row key is not 9 bytes long")),
    }
}

/// Reads a grant's row.
pub fn get(view: &dyn Read, grant: GrantId) -> Result<Option<GrantRow>> {
    super::get(view, TABLE, &key(grant))
}

/// Reads one word of a grant's bitmap. A missing row reads as 0.
pub fn get_used(view: &dyn Read, grant: GrantId, word: u8) -> Result<u64> {
    match view.get(USED, &used_key(grant, word))? {
        None => Ok(0),
        Some(value) => value
            .as_ref()
            .try_into()
            .map(u64::from_be_bytes)
            .map_err(|_| super::corrupt(USED, format_args!("value is {} bytes long instead of 8", value.len()))),
    }
}

/// Stores one word of a grant's bitmap.
pub fn put_used(batch: &mut Batch, grant: GrantId, word: u8, bits: u64) {
    batch.put(USED, used_key(grant, word).to_vec(), bits.to_be_bytes().to_vec());
}

/// Deletes a grant and its bitmap.
pub fn remove(batch: &mut Batch, grant: GrantId, row: &GrantRow) {
    batch.delete(TABLE, key(grant).to_vec());
    for word in 0..row.count().div_ceil(64) {
        batch.delete(USED, used_key(grant, word as u8).to_vec());
    }
}

const _: () = assert!(BLOCKS_MAX.div_ceil(64) <= 256, "a word index must fit in one byte");

/// Returns the bytes that one datanode may store of a block of `length` bytes: a replica, or a shard and its trailer.
pub fn stored_length_max(replication: Replication, length: u64) -> u64 {
    /// More than the trailer of any erasure code.
    const TRAILER_MAX: u64 = 4096;
    let Some(scheme) = replication.scheme() else { return length };
    let (stripe, cell) = (scheme.stripe_size() as u64, scheme.cell_size() as u64);
    length / stripe * cell + (length % stripe).min(cell) + TRAILER_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row() -> GrantRow {
        GrantRow {
            holder: vec![0x11; 16].into(),
            expires_ms: 600_000,
            max_block_length: 1 << 20,
            replication: 3,
            user: String::new(),
            charged_bytes: 0,
            ranges: vec![
                GrantRange { container: 7, first_local: 100, count: 60, epoch: 1, epoch_increase: 0 },
                GrantRange { container: 9, first_local: 0, count: 10, epoch: 2, epoch_increase: 3 },
            ],
        }
    }

    #[test]
    fn matches_documented_example() {
        crate::tables::test_support::check_example(&row(), "grant");
    }

    #[test]
    fn numbers_blocks_across_ranges() {
        let row = row();
        let block = |container, local| ContainerId::new(container).unwrap().block(local).unwrap();
        assert_eq!(row.find(block(7, 100)).unwrap().0, 0);
        assert_eq!(row.find(block(7, 159)).unwrap().0, 59);
        assert_eq!(row.find(block(9, 0)).unwrap().0, 60);
        assert_eq!(row.find(block(9, 9)).unwrap().1.current_epoch(), 5);
        for outside in [block(7, 99), block(7, 160), block(9, 10), block(8, 0)] {
            assert!(row.find(outside).is_none(), "{outside}");
        }
        assert_eq!(split(&key(GrantId(3))).unwrap(), GrantId(3));
        assert_eq!(split_used(&used_key(GrantId(3), 4)).unwrap(), (GrantId(3), 4));
    }
}
