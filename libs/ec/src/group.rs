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
pub struct Member {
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
    members: Vec<Member>,
    /// The length of each column in bytes.
    columns: Vec<u32>,
}

impl Group {
    /// Creates an empty group.
    pub fn new(scheme: Scheme) -> Self {
        Self { scheme, members: Vec::new(), columns: vec![0; scheme.code().data()] }
    }

    /// Appends a block. Returns `false` and changes nothing if the block does not fit, is empty or does not have a
    /// higher number than the last block.
    pub fn add(&mut self, member: Member) -> bool {
        let bytes = &mut self.columns[self.scheme.code().column(member.local)];
        let fits = bytes.checked_add(member.length).is_some_and(|bytes| bytes <= COLUMN_MAX);
        let follows = self.members.last().is_none_or(|last| last.local < member.local);
        if !fits || !follows || member.length == 0 || self.members.len() == BLOCKS_MAX {
            return false;
        }
        *bytes += member.length;
        self.members.push(member);
        true
    }

    /// Returns the blocks in ascending order of block number.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the length of each parity cell in bytes, which equals the length of the longest column.
    pub fn cell(&self) -> u32 {
        self.columns.iter().copied().max().unwrap_or(0)
    }

    /// Returns the blocks of a column with their offsets in that column. Columns are numbered from 0.
    pub fn of_column(&self, column: usize) -> impl Iterator<Item = (u32, Member)> {
        let (code, mut end) = (self.scheme.code(), 0);
        let here = self.members.iter().filter(move |member| code.column(member.local) == column);
        here.map(move |member| {
            end += member.length;
            (end - member.length, *member)
        })
    }

    /// Returns the block with the given number and its offset in its column.
    pub fn find(&self, local: u32) -> Option<(u32, Member)> {
        self.of_column(self.scheme.code().column(local)).find(|(_, member)| member.local == local)
    }

    /// Returns the stored length of a parity block in bytes: the parity followed by the trailer.
    pub fn stored_length(&self) -> u32 {
        self.cell() + Self::trailer_size(self.members.len()) as u32
    }

    /// Encodes the trailer that follows each parity cell.
    pub fn trailer(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::trailer_size(self.members.len()));
        for Member { local, epoch, length, crc32c } in &self.members {
            [local, epoch, length, crc32c].into_iter().for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
        }
        bytes.extend_from_slice(&(self.members.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&[VERSION, self.scheme.number(), 0, 0]);
        bytes.extend_from_slice(&crc32c(&bytes).to_le_bytes());
        bytes
    }

    const fn trailer_size(members: usize) -> usize {
        members * ENTRY_BYTES + Self::FOOT_BYTES
    }

    /// Size in bytes of the footer at the end of a trailer, from which the trailer's length can be computed.
    pub const FOOT_BYTES: usize = 12;

    /// Returns the length of the trailer that ends with `footer`, or `None` if the footer is invalid.
    pub fn trailer_length(foot: &[u8]) -> Option<usize> {
        let [count @ .., VERSION, _, 0, 0, _, _, _, _] = *foot.first_chunk::<{ Self::FOOT_BYTES }>()? else {
            return None;
        };
        let count = u32::from_le_bytes(count) as usize;
        (1..=BLOCKS_MAX).contains(&count).then(|| Self::trailer_size(count))
    }

    /// Decodes the result of [`Group::trailer`]. Returns `None` if the trailer is invalid.
    pub fn decode(trailer: &[u8]) -> Option<Self> {
        let foot = trailer.last_chunk::<{ Self::FOOT_BYTES }>()?;
        let (body, crc) = trailer.split_last_chunk::<4>()?;
        if Self::trailer_length(foot) != Some(trailer.len()) || u32::from_le_bytes(*crc) != crc32c(body) {
            return None;
        }
        let mut group = Self::new(Scheme::from_number(foot[5])?);
        let entries = &trailer[..trailer.len() - Self::FOOT_BYTES];
        let follow = entries.as_chunks::<ENTRY_BYTES>().0.iter().all(|entry| {
            let [local, epoch, length, crc32c] =
                [0, 4, 8, 12].map(|at| u32::from_le_bytes([entry[at], entry[at + 1], entry[at + 2], entry[at + 3]]));
            group.add(Member { local, epoch, length, crc32c })
        });
        follow.then_some(group)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Code;

    const FORMAT: &str = include_str!("../../../docs/internals/formats/packed.md");

    fn member(local: u32, length: u32) -> Member {
        Member { local, epoch: 3, length, crc32c: local ^ length }
    }

    /// Splits blocks into groups in the same way as the packer.
    fn groups(scheme: Scheme, members: impl IntoIterator<Item = Member>) -> Vec<Group> {
        let mut all = vec![Group::new(scheme)];
        for member in members {
            let fits = all.last_mut().is_some_and(|group| group.add(member));
            if !fits {
                let mut next = Group::new(scheme);
                assert!(next.add(member), "a single block should fit in an empty group");
                all.push(next);
            }
        }
        all
    }

    proptest! {
        #[test]
        fn a_trailer_tells_where_every_block_is(
            scheme in proptest::sample::select(Scheme::all().collect::<Vec<_>>()),
            blocks in proptest::collection::btree_map(1..1_u32 << 24, 1..1_u32 << 20, 1..60), flip: usize,
        ) {
            let members: Vec<Member> = blocks.into_iter().map(|(local, length)| member(local, length)).collect();
            let groups = groups(scheme, members.clone());
            let found: Vec<Member> = groups.iter().flat_map(|group| group.members().iter().copied()).collect();
            prop_assert_eq!(found, members);
            for group in groups {
                let mut of_columns = 0;
                for column in 0..scheme.code().data() {
                    let mut end = 0;
                    for (at, member) in group.of_column(column) {
                        prop_assert_eq!(at, end);
                        end += member.length;
                        of_columns += 1;
                    }
                    prop_assert!(end <= group.cell());
                }
                prop_assert_eq!(of_columns, group.members().len());
                prop_assert!(group.members().iter().all(|member| group.find(member.local).is_some_and(|(_, found)| found == *member)));
                let mut trailer = group.trailer();
                let foot = &trailer[trailer.len() - Group::FOOT_BYTES..];
                prop_assert_eq!(Group::trailer_length(foot), Some(trailer.len()));
                prop_assert_eq!(group.cell() as usize + trailer.len(), group.stored_length() as usize);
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
    fn columns_are_alike() {
        for scheme in Scheme::all() {
            let (mut all_cells, mut all_bytes) = (0, 0);
            for (first, step) in (1..50).flat_map(|step| [1, 350, 665].map(|first| (first, step))) {
                let (mut cells, mut bytes) = (0, 0);
                for group in groups(scheme, (0..4000_u32).map(|n| member(first + n * step, 10_000))) {
                    cells += u64::from(group.cell()) * scheme.code().data() as u64;
                    bytes += group.members().iter().map(|member| u64::from(member.length)).sum::<u64>();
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
    fn what_does_not_fit_is_refused() {
        let mut group = Group::new("rs-3-2-1024k".parse().unwrap());
        assert!(!group.add(member(5, 0)) && group.add(member(5, COLUMN_MAX)));
        let same = (6..).find(|local| Code::Rs3_2.column(*local) == Code::Rs3_2.column(5)).unwrap();
        assert!(!group.add(member(same, 1)) && !group.add(member(4, 1)) && !group.add(member(5, 1)));
        assert!(group.add(member(same + 1, 1)), "another column should have space");
    }

    #[test]
    fn the_documented_trailer_is_the_written_one() {
        let mut group = Group::new("rs-3-2-1024k".parse().unwrap());
        for (local, length, crc32c) in [(1, 100, 0x0a0b_0c0d), (2, 300, 7), (4, 50, 8)] {
            assert!(group.add(Member { local, epoch: 2, length, crc32c }));
        }
        let example = FORMAT.lines().find_map(|line| line.strip_prefix("trailer: ")).expect("no example in the doc");
        assert_eq!(hex::encode(group.trailer()), example.replace(' ', ""));
        assert_eq!([1, 2, 4].map(|local| Code::Rs3_2.column(local)), [1, 0, 1]);
    }
}
