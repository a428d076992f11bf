//! The CRC32C of a whole object.

use bytes::Bytes;
use ozone_common::checksum::crc32c_combine;

use crate::common::v1::Block;
use crate::om::v1::Checksum;

/// Returns the CRC32C of the bytes of consecutive blocks, without reading them.
pub fn combined_crc32c(blocks: impl IntoIterator<Item = Block>) -> u32 {
    let mut blocks = blocks.into_iter();
    let first = blocks.next().map_or(0, |block| block.crc32c);
    blocks.fold(first, |sum, block| crc32c_combine(sum, block.crc32c, block.length))
}

impl Checksum {
    /// The number of the algorithm CRC32C.
    pub const CRC32C: u32 = 2;

    /// Returns the checksum of an object whose bytes have this CRC32C.
    pub fn from_crc32c(crc: u32) -> Self {
        Self { algorithm: Self::CRC32C, value: Bytes::copy_from_slice(&crc.to_be_bytes()), ..Self::default() }
    }

    /// Returns the CRC32C of the object's bytes, if that is what this checksum is.
    pub fn to_crc32c(&self) -> Option<u32> {
        let is_whole_crc32c = self.algorithm == Self::CRC32C && !self.composite;
        self.value[..].try_into().ok().filter(|_| is_whole_crc32c).map(u32::from_be_bytes)
    }
}
