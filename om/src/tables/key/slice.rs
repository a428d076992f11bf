//! The blocks of a key or part, as rows store them.

use ozone_common::id::BlockId;
use ozone_proto::common::v1 as common;

/// The byte range of one block that is part of a key, with the block's epoch and checksum. Tags 1–8 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Slice {
    /// The block's id.
    #[prost(uint64, tag = "1")]
    pub block: u64,
    /// The epoch in which the block was finished or sealed.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// The block's final length in bytes; 0 = the row's length, if this is the row's only slice.
    #[prost(uint64, tag = "3")]
    pub sealed_length: u64,
    /// CRC32C of the whole block.
    #[prost(fixed32, tag = "4")]
    pub crc32c: u32,
    /// Offset in the block of the first byte that belongs to the key.
    #[prost(uint64, tag = "5")]
    pub offset: u64,
    /// Number of bytes at the end of the block that do not belong to the key.
    #[prost(uint64, tag = "6")]
    pub hidden_length: u64,
    /// Sequence number of the command that committed the block, or of a grant if the file had a write stream; 0 = not
    /// before the key's generation, or unknown for a part. It decides which [pins](crate::tables::pinned) hold the
    /// block.
    #[prost(uint64, tag = "7")]
    pub committed: u64,
    /// Sequence number of the command in which a copy shared the block, plus 2⁴⁷ for each time that the command had
    /// shared it before; 0 = none. Since layout version 5.
    #[prost(uint64, tag = "8")]
    pub lineage: u64,
}

impl Slice {
    /// Returns the slice of a whole block, with its length.
    pub fn of(block: &common::Block) -> Self {
        let common::Block { id, epoch, length, crc32c } = *block;
        Self { block: id, epoch, sealed_length: length, crc32c, ..Self::default() }
    }

    /// Returns the block's length, given that of the row or part that has the slice.
    pub const fn length_in(&self, row_length: u64) -> u64 {
        if self.sealed_length == 0 { row_length } else { self.sealed_length }
    }
}

/// Omits from slices what follows from their row, which is `length` bytes long and has this `generation`, or 0.
pub fn compact(mut slices: Vec<Slice>, length: u64, generation: u64) -> Vec<Slice> {
    if let [only] = &mut slices[..]
        && only.sealed_length == length
    {
        only.sealed_length = 0;
    }
    slices.iter_mut().filter(|slice| slice.committed == generation).for_each(|slice| slice.committed = 0);
    slices
}

/// Converts the slices of a row that is `length` bytes long to blocks. Returns `None` if a block id is invalid.
pub fn blocks(slices: &[Slice], length: u64) -> Option<Vec<(BlockId, common::Block)>> {
    slices
        .iter()
        .map(|slice| {
            let block = common::Block {
                id: slice.block,
                epoch: slice.epoch,
                length: slice.length_in(length),
                crc32c: slice.crc32c,
            };
            BlockId::new(slice.block).map(|id| (id, block))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_block_omits_its_length() {
        let block = common::Block { id: 7 << 24 | 10, epoch: 1, length: 4096, crc32c: 9 };
        let two = [block, common::Block { id: 7 << 24 | 11, ..block }];
        let slices = |blocks: &[common::Block], length| compact(blocks.iter().map(Slice::of).collect(), length, 0);
        assert_eq!(slices(&[block], 4096)[0].sealed_length, 0);
        for (list, length) in [(&two[..1], 4096), (&two[..], 8192)] {
            let decoded: Vec<_> = blocks(&slices(list, length), length).unwrap().into_iter().map(|(_, b)| b).collect();
            assert_eq!(decoded, list);
        }
    }
}
