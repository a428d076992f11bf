//! The layout of a block across its shards, and the trailer that each shard stores.
//!
//! ```text
//!  rs-3-2     shard 0    1    2  │   3    4
//!  stripe 0         A    B    C  │   P    P     data cells and their parity
//!  stripe 1         D    E       │   P    P     the block ends in E; parity is as long as the first cell
//!  trailer          T    T    T  │   T    T     identical on all shards
//! ```
//! The cell layout is the same as in Ozone and HDFS. The trailer is specific to O3 (docs/internals/formats/shard.md).
//! It lets datanodes reconstruct a shard without looking up the block's length, and verify the result.

use ozone_common::checksum::crc32c;

use crate::{Code, Scheme};

/// The mapping from a block's bytes to its shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    scheme: Scheme,
    length: u64,
}

/// A range of a block that is stored contiguously on one shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cell {
    /// The shard's index, starting at 0.
    pub shard: usize,
    /// The offset of the range within the shard.
    pub offset: u64,
    /// The length of the range in bytes, up to the end of the cell or of the block.
    pub length: u64,
}

impl Layout {
    /// Creates the layout of a block of `length` bytes.
    pub const fn new(scheme: Scheme, length: u64) -> Self {
        Self { scheme, length }
    }
    /// Returns the erasure coding scheme.
    pub const fn scheme(self) -> Scheme {
        self.scheme
    }
    /// Returns the block's length in bytes.
    pub const fn length(self) -> u64 {
        self.length
    }

    /// Returns the length of a shard in bytes, excluding its trailer.
    pub fn shard_length(self, shard: usize) -> u64 {
        let stripe = self.scheme.stripe_size() as u64;
        let cell = self.scheme.cell_size() as u64;
        // Parity is as long as the first cell of the stripe.
        let start_in_stripe = if shard < self.scheme.code().data() { shard as u64 * cell } else { 0 };
        let last_cell = (self.length % stripe).saturating_sub(start_in_stripe).min(cell);
        self.length / stripe * cell + last_cell
    }

    /// Returns the length of a shard in bytes, including its trailer.
    pub fn stored_length(self, shard: usize) -> u64 {
        self.shard_length(shard) + Trailer::size(self.scheme.code()) as u64
    }

    /// Returns the rest of the cell that contains byte `offset` of the block. The result is empty at the end of the
    /// block.
    pub fn cell(self, offset: u64) -> Cell {
        let stripe = self.scheme.stripe_size() as u64;
        let cell = self.scheme.cell_size() as u64;
        let in_stripe = offset % stripe;
        Cell {
            shard: (in_stripe / cell) as usize,
            offset: offset / stripe * cell + in_stripe % cell,
            length: (cell - in_stripe % cell).min(self.length.saturating_sub(offset)),
        }
    }
}

/// The metadata that follows the data of each shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trailer {
    /// The block's layout.
    pub layout: Layout,
    /// The CRC32C of each shard, excluding its trailer.
    pub crcs: Vec<u32>,
}

/// The version of the shard format.
pub const VERSION: u8 = 1;
const HEADER_BYTES: usize = 12;

impl Trailer {
    /// Returns the size of a trailer for `code` in bytes.
    pub const fn size(code: Code) -> usize {
        HEADER_BYTES + 4 * code.shards() + 4
    }

    /// Encodes the trailer in its stored format.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION, self.layout.scheme.number(), 0, 0];
        bytes.extend_from_slice(&self.layout.length.to_le_bytes());
        self.crcs.iter().for_each(|crc| bytes.extend_from_slice(&crc.to_le_bytes()));
        bytes.extend_from_slice(&crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Decodes the result of [`Trailer::encode`]. Returns `None` if the trailer is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        let (header, crcs) = body.split_first_chunk::<HEADER_BYTES>()?;
        let [VERSION, number, 0, 0, length @ ..] = *header else { return None };
        let scheme = Scheme::from_number(number)?;
        let is_valid = bytes.len() == Self::size(scheme.code()) && u32::from_le_bytes(*crc) == crc32c(body);
        let crcs = crcs.as_chunks::<4>().0.iter().map(|crc| u32::from_le_bytes(*crc)).collect();
        is_valid.then_some(Self { layout: Layout { scheme, length: u64::from_le_bytes(length) }, crcs })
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

    /// Returns a length or offset near a cell or stripe boundary.
    fn near_boundary(scheme: Scheme, cells: u64, delta: i64) -> u64 {
        (cells * scheme.cell_size() as u64).saturating_add_signed(delta)
    }

    proptest! {
        #[test]
        fn every_byte_maps_to_exactly_one_shard_offset(scheme in schemes(), cells in 0..40_u64, off in -3..4_i64, from in 0..40_u64) {
            let layout = Layout::new(scheme, near_boundary(scheme, cells, off));
            let shards = scheme.code().shards();
            let data: u64 = (0..scheme.code().data()).map(|shard| layout.shard_length(shard)).sum();
            prop_assert_eq!(data, layout.length());
            // Walking the cells in order fills each shard contiguously from start to end.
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
            // Within a cell, the shard offset advances with the block offset.
            let at = near_boundary(scheme, from, off);
            let (cell, next) = (layout.cell(at), layout.cell(at + 1));
            if cell.length > 1 {
                prop_assert_eq!(next, Cell { offset: cell.offset + 1, length: cell.length - 1, ..cell });
            }
        }

        #[test]
        fn trailers_round_trip_and_detect_a_flipped_bit(scheme in schemes(), length: u64, crc: u32, flip: usize) {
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
    fn documented_trailer_matches_the_encoding() {
        let scheme = "rs-3-2-1024k".parse().unwrap();
        let trailer = Trailer { layout: Layout::new(scheme, 5_000_000), crcs: vec![1, 2, 3, 4, 5] };
        let example = FORMAT.lines().find_map(|line| line.strip_prefix("trailer: ")).expect("no example in the doc");
        assert_eq!(hex::encode(trailer.encode()), example.replace(' ', ""));
    }
}
