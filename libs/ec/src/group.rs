//! Groups of small blocks that are erasure-coded together.
//!
//! The parity shards of a small block would each be as long as the block itself, and would cost as much as replicas. A
//! container that is full of small blocks is therefore packed:
//! ```text
//!  rs-3-2      column 0     1     2   │   3    4
//!  group           a        b    c d  │   P    P     whole blocks in columns, and their parity
//!                  e e      f    g    │   T    T     the trailer, which lists the group's blocks
//! ```
//! A block's number determines its column ([`Code::column`]). Each column stores its blocks unchanged and in ascending
//! order, so reading a block involves only one datanode. Shorter columns count as padded with zeros, and the parity is
//! as long as the longest column. The format is specified in docs/internals/formats/packed.md.

use ozone_common::checksum::crc32c;

use crate::Scheme;

/// LIMIT: Maximum bytes per column, because packing holds a whole group in memory.
const COLUMN_MAX: u32 = 3 << 20;
/// LIMIT: Maximum number of blocks in a group.
const BLOCKS_MAX: usize = 16 << 10;

const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 16;

const _: () = assert!(ozone_common::limits::SMALL_BLOCK_MAX <= COLUMN_MAX as usize);

/// A small block in a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PackedBlock {
    /// The block's number within its container.
    pub local: u32,
    /// The epoch under which the block is stored.
    pub epoch: u32,
    /// The block's length in bytes, which is at least 1.
    pub length: u32,
    /// The CRC32C of the block's data.
    pub crc32c: u32,
}

/// Blocks that are erasure-coded together, in ascending order of block number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    scheme: Scheme,
    blocks: Vec<PackedBlock>,
    /// The length of each column in bytes.
    column_lengths: Vec<u32>,
}

impl Group {
    /// Creates an empty group.
    pub fn new(scheme: Scheme) -> Self {
        Self { scheme, blocks: Vec::new(), column_lengths: vec![0; scheme.code().data()] }
    }

    /// Appends a block. Returns `false` and changes nothing if the block does not fit, is empty or does not have a
    /// higher number than the last block.
    pub fn add(&mut self, block: PackedBlock) -> bool {
        let bytes = &mut self.column_lengths[self.scheme.code().column(block.local)];
        let fits = bytes.checked_add(block.length).is_some_and(|bytes| bytes <= COLUMN_MAX);
        let is_in_order = self.blocks.last().is_none_or(|last| last.local < block.local);
        if !fits || !is_in_order || block.length == 0 || self.blocks.len() == BLOCKS_MAX {
            return false;
        }
        *bytes += block.length;
        self.blocks.push(block);
        true
    }

    /// Returns the blocks in ascending order of block number.
    pub fn blocks(&self) -> &[PackedBlock] {
        &self.blocks
    }

    /// Returns the length of each parity cell in bytes, which equals the length of the longest column.
    pub fn parity_length(&self) -> u32 {
        self.column_lengths.iter().copied().max().unwrap_or(0)
    }

    /// Returns the blocks of a column with their offsets in that column. Columns are numbered from 0.
    pub fn column_blocks(&self, column: usize) -> impl Iterator<Item = (u32, PackedBlock)> {
        let code = self.scheme.code();
        let mut end = 0;
        let in_column = self.blocks.iter().filter(move |block| code.column(block.local) == column);
        in_column.map(move |block| {
            end += block.length;
            (end - block.length, *block)
        })
    }

    /// Returns the block with the given number and its offset in its column.
    pub fn find(&self, local: u32) -> Option<(u32, PackedBlock)> {
        self.column_blocks(self.scheme.code().column(local)).find(|(_, block)| block.local == local)
    }

    /// Returns the stored length of a parity block in bytes: the parity followed by the trailer.
    pub fn stored_length(&self) -> u32 {
        self.parity_length() + Self::trailer_size(self.blocks.len()) as u32
    }

    /// Encodes the trailer that follows each parity cell.
    pub fn trailer(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::trailer_size(self.blocks.len()));
        for PackedBlock { local, epoch, length, crc32c } in &self.blocks {
            [local, epoch, length, crc32c].into_iter().for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
        }
        bytes.extend_from_slice(&(self.blocks.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&[VERSION, self.scheme.number(), 0, 0]);
        bytes.extend_from_slice(&crc32c(&bytes).to_le_bytes());
        bytes
    }

    const fn trailer_size(block_count: usize) -> usize {
        block_count * ENTRY_BYTES + Self::FOOTER_BYTES
    }

    /// Size in bytes of the footer at the end of a trailer, from which the trailer's length can be computed.
    pub const FOOTER_BYTES: usize = 12;

    /// Returns the length of the trailer that ends with `footer`, or `None` if the footer is invalid.
    pub fn trailer_length(footer: &[u8]) -> Option<usize> {
        let [count @ .., VERSION, _, 0, 0, _, _, _, _] = *footer.first_chunk::<{ Self::FOOTER_BYTES }>()? else {
            return None;
        };
        let count = u32::from_le_bytes(count) as usize;
        (1..=BLOCKS_MAX).contains(&count).then(|| Self::trailer_size(count))
    }

    /// Decodes the result of [`Group::trailer`]. Returns `None` if the trailer is invalid.
    pub fn decode(trailer: &[u8]) -> Option<Self> {
        let footer = trailer.last_chunk::<{ Self::FOOTER_BYTES }>()?;
        let (body, crc) = trailer.split_last_chunk::<4>()?;
        if Self::trailer_length(footer) != Some(trailer.len()) || u32::from_le_bytes(*crc) != crc32c(body) {
            return None;
        }
        let mut group = Self::new(Scheme::from_number(footer[5])?);
        let entries = &trailer[..trailer.len() - Self::FOOTER_BYTES];
        let all_added = entries.as_chunks::<ENTRY_BYTES>().0.iter().all(|entry| {
            let [local, epoch, length, crc32c] = [0, 4, 8, 12].map(|offset| {
                u32::from_le_bytes([entry[offset], entry[offset + 1], entry[offset + 2], entry[offset + 3]])
            });
            group.add(PackedBlock { local, epoch, length, crc32c })
        });
        all_added.then_some(group)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Code;

    const FORMAT: &str = include_str!("../../../docs/internals/formats/packed.md");

    fn packed_block(local: u32, length: u32) -> PackedBlock {
        PackedBlock { local, epoch: 3, length, crc32c: local ^ length }
    }

    /// Splits blocks into groups in the same way as the packer.
    fn groups(scheme: Scheme, blocks: impl IntoIterator<Item = PackedBlock>) -> Vec<Group> {
        let mut all = vec![Group::new(scheme)];
        for block in blocks {
            let fits = all.last_mut().is_some_and(|group| group.add(block));
            if !fits {
                let mut next = Group::new(scheme);
                assert!(next.add(block), "a single block should fit in an empty group");
                all.push(next);
            }
        }
        all
    }

    proptest! {
        #[test]
        fn trailer_locates_every_block(
            scheme in proptest::sample::select(Scheme::all().collect::<Vec<_>>()),
            blocks in proptest::collection::btree_map(1..1_u32 << 24, 1..1_u32 << 20, 1..60), flip: usize,
        ) {
            let members: Vec<PackedBlock> = blocks.into_iter().map(|(local, length)| packed_block(local, length)).collect();
            let groups = groups(scheme, members.clone());
            let found: Vec<PackedBlock> = groups.iter().flat_map(|group| group.blocks().iter().copied()).collect();
            prop_assert_eq!(found, members);
            for group in groups {
                let mut blocks_in_columns = 0;
                for column in 0..scheme.code().data() {
                    let mut end = 0;
                    for (offset, member) in group.column_blocks(column) {
                        prop_assert_eq!(offset, end);
                        end += member.length;
                        blocks_in_columns += 1;
                    }
                    prop_assert!(end <= group.parity_length());
                }
                prop_assert_eq!(blocks_in_columns, group.blocks().len());
                prop_assert!(group.blocks().iter().all(|member| group.find(member.local).is_some_and(|(_, found)| found == *member)));
                let mut trailer = group.trailer();
                let footer = &trailer[trailer.len() - Group::FOOTER_BYTES..];
                prop_assert_eq!(Group::trailer_length(footer), Some(trailer.len()));
                prop_assert_eq!(group.parity_length() as usize + trailer.len(), group.stored_length() as usize);
                prop_assert_eq!(Group::decode(&trailer), Some(group));
                prop_assert_eq!(Group::decode(&trailer[1..]), None);
                let bit = flip % (trailer.len() * 8);
                trailer[bit / 8] ^= 1 << (bit % 8);
                prop_assert_eq!(Group::decode(&trailer), None);
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(Group::decode(&bytes), None);
        }
    }

    /// Columns must stay balanced even if deletes leave only every n-th block of a container. The worst cases are steps
    /// whose product with φ is close to a whole number of columns.
    #[test]
    fn columns_are_balanced() {
        for scheme in Scheme::all() {
            let (mut all_cells, mut all_bytes) = (0, 0);
            for (first, step) in (1..50).flat_map(|step| [1, 350, 665].map(|first| (first, step))) {
                let (mut cells, mut bytes) = (0, 0);
                for group in groups(scheme, (0..4000_u32).map(|n| packed_block(first + n * step, 10_000))) {
                    cells += u64::from(group.parity_length()) * scheme.code().data() as u64;
                    bytes += group.blocks().iter().map(|member| u64::from(member.length)).sum::<u64>();
                }
                assert!(
                    cells as f64 <= bytes as f64 * 1.11,
                    "{scheme}, every {step} from {first}: {cells} for {bytes}"
                );
                (all_cells, all_bytes) = (all_cells + cells, all_bytes + bytes);
            }
            assert!(all_cells as f64 <= all_bytes as f64 * 1.02, "{scheme}: {all_cells} for {all_bytes}");
        }
    }

    #[test]
    fn rejects_empty_oversized_and_out_of_order_blocks() {
        let mut group = Group::new("rs-3-2-1024k".parse().unwrap());
        assert!(!group.add(packed_block(5, 0)) && group.add(packed_block(5, COLUMN_MAX)));
        let same_column = (6..).find(|local| Code::Rs3_2.column(*local) == Code::Rs3_2.column(5)).unwrap();
        assert!(
            !group.add(packed_block(same_column, 1))
                && !group.add(packed_block(4, 1))
                && !group.add(packed_block(5, 1))
        );
        assert!(group.add(packed_block(same_column + 1, 1)), "another column should have space");
    }

    #[test]
    fn documented_trailer_matches_the_encoding() {
        let mut group = Group::new("rs-3-2-1024k".parse().unwrap());
        for (local, length, crc32c) in [(1, 100, 0x0a0b_0c0d), (2, 300, 7), (4, 50, 8)] {
            assert!(group.add(PackedBlock { local, epoch: 2, length, crc32c }));
        }
        let example = FORMAT.lines().find_map(|line| line.strip_prefix("trailer: ")).expect("no example in the doc");
        assert_eq!(hex::encode(group.trailer()), example.replace(' ', ""));
        assert_eq!([1, 2, 4].map(|local| Code::Rs3_2.column(local)), [1, 0, 1]);
    }
}
