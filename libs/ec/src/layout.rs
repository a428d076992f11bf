//! How a block lies on its shards, and what each shard says of it.
//!
//! ```text
//!  rs-3-2     shard 0    1    2  │   3    4
//!  stripe 0         A    B    C  │   P    P     cells of data, and their parity
//!  stripe 1         D    E       │   P    P     of a block that ends within E: parity is as long as the first cell
//!  behind it        T    T    T  │   T    T     the trailer, the same on all
//! ```
//! Cells are as Ozone and HDFS have them. The trailer is ours (docs/internals/formats/shard.md): with it datanodes rebuild a shard without asking how long
//! the block was, and see whether what they made is what was lost.

use ozone_common::checksum::crc32c;

use crate::{Code, Scheme};

/// Where the bytes of a block are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    scheme: Scheme,
    length: u64,
}

/// Bytes of a block that lie one behind the other on a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cell {
    /// Which shard, from 0.
    pub shard: usize,
    /// Where on the shard they begin.
    pub offset: u64,
    /// How many they are, up to the cell's end or the block's.
    pub length: u64,
}

impl Layout {
    /// Of a block of `length` bytes.
    pub const fn new(scheme: Scheme, length: u64) -> Self {
        Self { scheme, length }
    }
    /// How it is cut.
    pub const fn scheme(self) -> Scheme {
        self.scheme
    }
    /// Bytes of the block.
    pub const fn length(self) -> u64 {
        self.length
    }

    /// Bytes of a shard before its trailer.
    pub fn shard_length(self, shard: usize) -> u64 {
        let (stripe, cell) = (self.scheme.stripe_size() as u64, self.scheme.cell_size() as u64);
        // Parity is as long as the first cell.
        let before = if shard < self.scheme.code().data() { shard as u64 * cell } else { 0 };
        let last = (self.length % stripe).saturating_sub(before).min(cell);
        self.length / stripe * cell + last
    }

    /// Bytes of a shard as it is stored.
    pub fn stored_length(self, shard: usize) -> u64 {
        self.shard_length(shard) + Trailer::size(self.scheme.code()) as u64
    }

    /// The cell with byte `at` of the block, from that byte on. Empty at the block's end.
    pub fn cell(self, at: u64) -> Cell {
        let (stripe, cell) = (self.scheme.stripe_size() as u64, self.scheme.cell_size() as u64);
        let in_stripe = at % stripe;
        Cell {
            shard: (in_stripe / cell) as usize,
            offset: at / stripe * cell + in_stripe % cell,
            length: (cell - in_stripe % cell).min(self.length.saturating_sub(at)),
        }
    }
}

/// What stands behind the bytes of each shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trailer {
    /// Of the block.
    pub layout: Layout,
    /// CRC32C of each shard's bytes before its trailer.
    pub crcs: Vec<u32>,
}

const VERSION: u8 = 1;
const HEAD_BYTES: usize = 12;

impl Trailer {
    /// Bytes of the trailers of a code.
    pub const fn size(code: Code) -> usize {
        HEAD_BYTES + 4 * code.shards() + 4
    }

    /// As it is stored.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION, self.layout.scheme.number(), 0, 0];
        bytes.extend_from_slice(&self.layout.length.to_le_bytes());
        self.crcs.iter().for_each(|crc| bytes.extend_from_slice(&crc.to_le_bytes()));
        bytes.extend_from_slice(&crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Reads what [`Trailer::encode`] gave; `None` for anything else.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        let (head, crcs) = body.split_first_chunk::<HEAD_BYTES>()?;
        let [VERSION, number, 0, 0, length @ ..] = *head else { return None };
        let scheme = Scheme::from_number(number)?;
        let is_whole = bytes.len() == Self::size(scheme.code()) && u32::from_le_bytes(*crc) == crc32c(body);
        let crcs = crcs.as_chunks::<4>().0.iter().map(|crc| u32::from_le_bytes(*crc)).collect();
        is_whole.then_some(Self { layout: Layout { scheme, length: u64::from_le_bytes(length) }, crcs })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORMAT: &str = include_str!("../../../docs/internals/formats/shard.md");

    fn schemes() -> impl Strategy<Value = Scheme> {
        proptest::sample::select(Scheme::all().collect::<Vec<_>>())
    }

    /// Lengths and places near the edges of cells and stripes.
    fn near(scheme: Scheme, cells: u64, off: i64) -> u64 {
        (cells * scheme.cell_size() as u64).saturating_add_signed(off)
    }

    proptest! {
        #[test]
        fn every_byte_has_one_place(scheme in schemes(), cells in 0..40_u64, off in -3..4_i64, from in 0..40_u64) {
            let layout = Layout::new(scheme, near(scheme, cells, off));
            let shards = scheme.code().shards();
            let data: u64 = (0..scheme.code().data()).map(|shard| layout.shard_length(shard)).sum();
            prop_assert_eq!(data, layout.length());
            // Cell after cell, each shard is filled from its begin to its end.
            let mut filled = vec![0; shards];
            let mut at = 0;
            while at < layout.length() {
                let cell = layout.cell(at);
                prop_assert!(cell.length > 0 && cell.offset == filled[cell.shard]);
                filled[cell.shard] += cell.length;
                at += cell.length;
            }
            for (shard, filled) in filled.iter().enumerate() {
                let expected = if shard < scheme.code().data() { *filled } else { layout.shard_length(0) };
                prop_assert_eq!(layout.shard_length(shard), expected);
            }
            // Within a cell the place moves with the byte.
            let at = near(scheme, from, off);
            let (cell, next) = (layout.cell(at), layout.cell(at + 1));
            if cell.length > 1 {
                prop_assert_eq!(next, Cell { offset: cell.offset + 1, length: cell.length - 1, ..cell });
            }
        }

        #[test]
        fn trailers_come_back_and_nothing_else_is_taken(scheme in schemes(), length: u64, crc: u32, flip: usize) {
            let crcs = (0..scheme.code().shards() as u32).map(|i| crc.wrapping_mul(i)).collect();
            let trailer = Trailer { layout: Layout::new(scheme, length), crcs };
            let mut bytes = trailer.encode();
            prop_assert_eq!(bytes.len(), Trailer::size(scheme.code()));
            prop_assert_eq!(Trailer::decode(&bytes), Some(trailer));
            let bit = flip % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(Trailer::decode(&bytes), None);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(Trailer::decode(&bytes), None);
        }
    }

    #[test]
    fn the_documented_trailer_is_the_written_one() {
        let scheme = "rs-3-2-1024k".parse().unwrap();
        let trailer = Trailer { layout: Layout::new(scheme, 5_000_000), crcs: vec![1, 2, 3, 4, 5] };
        let example = FORMAT.lines().find_map(|line| line.strip_prefix("trailer: ")).expect("there is an example");
        assert_eq!(hex::encode(trailer.encode()), example.replace(' ', ""));
    }
}
