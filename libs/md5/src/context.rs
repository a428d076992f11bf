//! Incremental MD5 (RFC 1321) of one message, in chunks of any size.

use md5::block_api::compress;

use crate::lanes::Lane;
use crate::{BLOCK, Block, State};

/// The state of an incremental MD5 computation.
#[derive(Clone, Debug)]
pub struct Context {
    state: State,
    /// The last `length % 64` bytes of input, which do not fill a block yet, are at the start of this buffer.
    rest: Block,
    /// Number of bytes hashed so far.
    length: u64,
}

impl Default for Context {
    /// Returns the state of an empty message.
    fn default() -> Self {
        Self { state: [0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476], rest: [0; BLOCK], length: 0 }
    }
}

impl Context {
    /// Hashes the next bytes of the message.
    pub fn update(&mut self, mut bytes: &[u8]) {
        let begun = self.begun();
        if begun > 0 {
            let (first, others) = bytes.split_at(bytes.len().min(BLOCK - begun));
            self.rest[begun..begun + first.len()].copy_from_slice(first);
            self.length += first.len() as u64;
            if self.begun() > 0 {
                return;
            }
            compress(&mut self.state, &[self.rest]);
            bytes = others;
        }
        let (blocks, rest) = bytes.as_chunks();
        compress(&mut self.state, blocks);
        self.rest[..rest.len()].copy_from_slice(rest);
        self.length += bytes.len() as u64;
    }

    /// Returns the number of bytes in the incomplete last block.
    pub(crate) fn begun(&self) -> usize {
        (self.length % BLOCK as u64) as usize
    }

    /// Adds `blocks` to the message length, and returns a lane that the caller must then compress. No partial block may
    /// be buffered.
    pub(crate) fn lane<'a>(&'a mut self, blocks: &'a [Block]) -> Lane<'a> {
        assert_eq!(self.begun(), 0, "a lane must start at a block boundary");
        self.length += (blocks.len() * BLOCK) as u64;
        Lane { state: &mut self.state, blocks }
    }

    /// Finishes the message and returns its digest.
    pub fn finish(mut self) -> [u8; 16] {
        // The padding is a one bit, zeros, and the message length in bits at the end of a block.
        const LENGTH_AT: usize = BLOCK - size_of::<u64>();
        let bits = self.length.wrapping_mul(8);
        let zeros = (BLOCK + LENGTH_AT - 1 - self.begun()) % BLOCK;
        self.update(&[0x80]);
        self.update(&[0; BLOCK][..zeros]);
        self.update(&bits.to_le_bytes());
        let mut digest = [0; 16];
        for (bytes, word) in digest.as_chunks_mut().0.iter_mut().zip(self.state) {
            *bytes = word.to_le_bytes();
        }
        digest
    }
}

/// Returns the MD5 digest of a short message.
pub fn md5(bytes: &[u8]) -> [u8; 16] {
    let mut context = Context::default();
    context.update(bytes);
    context.finish()
}

#[cfg(test)]
mod tests {
    use md5::{Digest as _, Md5};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pieces_hash_as_the_whole(pieces in vec(vec(any::<u8>(), 0..200), 0..8)) {
            let mut context = Context::default();
            for piece in &pieces {
                context.update(piece);
            }
            prop_assert_eq!(&context.finish()[..], &Md5::digest(pieces.concat())[..]);
        }
    }

    #[test]
    fn every_length_of_the_last_block() {
        let bytes = [0xa5; 3 * BLOCK];
        for length in 0..=bytes.len() {
            assert_eq!(md5(&bytes[..length])[..], Md5::digest(&bytes[..length])[..], "{length} bytes");
        }
    }
}
