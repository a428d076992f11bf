//! The blocks that several rows own, because a restore gave a key the blocks of an earlier one.
//!
//! `shared_block`: [`Lineage`] → [`SharedRow`]. A lineage without a row has one owner.

use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

use super::key::Slice;

/// The table of shared blocks.
pub const TABLE: Table = Table("shared_block");

/// The additional owners in a lineage. Tags 1–3 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct SharedRow {
    /// The number of owners, less one.
    #[prost(uint64, tag = "1")]
    pub extra_owners: u64,
    /// The bytes after replication that the usage counters include for those owners, although they take no space.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// If the block is the first of its files, the owners for which directories are charged. Empty before layout
    /// version 5, and in a bucket without directories.
    #[prost(message, repeated, tag = "3")]
    pub owners: Vec<OwnerRow>,
}

/// A file, or a removed file that a directory's snapshot holds. Tags 1–5 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct OwnerRow {
    /// The generation of its row.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The [`etag_generation`](super::key::KeyRow::etag_generation) of the data that was restored.
    #[prost(uint64, tag = "2")]
    pub content: u64,
    /// The bytes after replication from the beginning of that data whose blocks the row has.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// The directory whose snapshot holds the row.
    #[prost(uint64, tag = "4")]
    pub directory: u64,
    /// That snapshot's sequence number; 0 = the row is a current file, 2⁶⁴ − 1 = a deleted snapshot.
    #[prost(uint64, tag = "5")]
    pub snapshot: u64,
}

impl SharedRow {
    /// Returns each held owner with the bytes that it is not charged, because a file or an earlier owner has them too.
    pub fn uncharged(&self) -> impl Iterator<Item = (&OwnerRow, u64)> {
        let owners = self.owners.iter().enumerate();
        owners.clone().filter(|(_, owner)| owner.snapshot != 0).map(move |(index, held)| {
            let charged = owners.clone().filter(|(other, owner)| *other < index || owner.snapshot == 0);
            let same = charged.filter(|(_, owner)| owner.content == held.content).map(|(_, owner)| owner.bytes);
            (held, held.bytes.min(same.max().unwrap_or(0)))
        })
    }
}

/// The owners of a block that descend from one write or one copy by restores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Lineage {
    /// The bucket that has the owners.
    pub bucket: BucketId,
    /// The block's id.
    pub block: u64,
    /// The owners' [`Slice::lineage`].
    pub number: u64,
}

impl Lineage {
    /// Returns the lineage of a slice in `bucket`.
    pub const fn of(bucket: BucketId, slice: &Slice) -> Self {
        Self { bucket, block: slice.block, number: slice.lineage }
    }

    /// Returns the row key: bucket id ‖ block id ‖ number, of which the last is omitted if it is 0.
    pub fn key(self) -> Vec<u8> {
        [self.bucket.get(), self.block, self.number].map(u64::to_be_bytes)[..2 + usize::from(self.number != 0)].concat()
    }

    /// Reverses [`Self::key`].
    pub fn from_key(key: &[u8]) -> Result<Self> {
        let (bucket, rest) = super::split_u64(TABLE, key)?;
        let (block, rest) = super::split_u64(TABLE, rest)?;
        let number = if rest.is_empty() { 0 } else { super::split_u64(TABLE, rest)?.0 };
        Ok(Self { bucket: BucketId(bucket), block, number })
    }
}

/// Reads the row of a lineage. A missing row reads as all zeros.
pub fn get(view: &dyn Read, lineage: Lineage) -> Result<SharedRow> {
    Ok(super::get(view, TABLE, &lineage.key())?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        let row = SharedRow { extra_owners: 1, bytes: 3000, owners: Vec::new() };
        crate::tables::test_support::check_example(&row, "shared_block");
    }
}
