//! Incremental MD5 (RFC 1321) of one message, in chunks of any size.

use md5::block_api::compress;

use crate::lanes::Lane;
use crate::{BLOCK_BYTES, Block, State};

/// The state of an incremental MD5 computation.
#[derive(Clone, Debug)]
pub struct Context {
    state: State,
    /// The last `length % 64` bytes of input, which do not fill a block yet, are at the start of this buffer.
    partial_block: Block,
    /// Number of bytes hashed so far.
    length: u64,
}

impl Default for Context {
    /// Returns the state of an empty message.
    fn default() -> Self {
        Self { state: [0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476], partial_block: [0; BLOCK_BYTES], length: 0 }
    }
}

impl Context {
    /// Hashes the next bytes of the message.
    pub fn update(&mut self, mut bytes: &[u8]) {
        let buffered = self.buffered_len();
        if buffered > 0 {
            let (first, remaining) = bytes.split_at(bytes.len().min(BLOCK_BYTES - buffered));
            self.partial_block[buffered..buffered + first.len()].copy_from_slice(first);
            self.length += first.len() as u64;
            if self.buffered_len() > 0 {
                return;
            }
            compress(&mut self.state, &[self.partial_block]);
            bytes = remaining;
        }
        let (blocks, rest) = bytes.as_chunks();
        compress(&mut self.state, blocks);
        self.partial_block[..rest.len()].copy_from_slice(rest);
        self.length += bytes.len() as u64;
    }

    /// Returns the number of bytes in the incomplete last block.
    pub(crate) fn buffered_len(&self) -> usize {
        (self.length % BLOCK_BYTES as u64) as usize
    }

    /// Adds `blocks` to the message length, and returns a lane that the caller must then compress. No partial block may
    /// be buffered.
    pub(crate) fn lane<'a>(&'a mut self, blocks: &'a [Block]) -> Lane<'a> {
        assert_eq!(self.buffered_len(), 0, "a lane must start at a block boundary");
        self.length += (blocks.len() * BLOCK_BYTES) as u64;
        Lane { state: &mut self.state, blocks }
    }

    /// Finishes the message and returns its digest.
    pub fn finish(mut self) -> [u8; 16] {
        // The padding is a one bit, zeros, and the message length in bits at the end of a block.
        const LENGTH_OFFSET: usize = BLOCK_BYTES - size_of::<u64>();
        let bits = self.length.wrapping_mul(8);
        let zeros = (BLOCK_BYTES + LENGTH_OFFSET - 1 - self.buffered_len()) % BLOCK_BYTES;
        self.update(&[0x80]);
        self.update(&[0; BLOCK_BYTES][..zeros]);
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
        fn chunked_input_has_the_same_digest(chunks in vec(vec(any::<u8>(), 0..200), 0..8)) {
            let mut context = Context::default();
            for chunk in &chunks {
                context.update(chunk);
            }
            prop_assert_eq!(&context.finish()[..], &Md5::digest(chunks.concat())[..]);
        }
    }

    #[test]
    fn pads_every_length_of_the_last_block() {
        let bytes = [0xa5; 3 * BLOCK_BYTES];
        for length in 0..=bytes.len() {
            assert_eq!(md5(&bytes[..length])[..], Md5::digest(&bytes[..length])[..], "{length} bytes");
        }
    }
}
