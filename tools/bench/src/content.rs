//! Deterministic key contents, derived from a seed and the key's name.
//!
//! The seed generates one pool of random bytes. A key's content is that pool, read cyclically from an offset derived
//! from the key's name. As a result, no bytes are generated or copied per key, and any range of a key can be validated
//! from the seed and the name. The chance that two keys have the same content is one in several million.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Size of the pool in bytes. It is a prime number, so that the content's period does not align with block or chunk
/// boundaries.
const POOL_SIZE: usize = 4_194_301;

/// Generates and validates the contents of all keys for one seed.
#[derive(Clone, Debug)]
pub struct KeyContents {
    pool: Bytes,
    seed: u64,
}

impl KeyContents {
    /// Generates the pool of random bytes from `seed`.
    pub fn new(seed: u64) -> Self {
        let mut pool = vec![0; POOL_SIZE];
        StdRng::seed_from_u64(seed).fill_bytes(&mut pool);
        Self { pool: pool.into(), seed }
    }

    /// Returns the offset in the pool at which a key's content starts. The offset is the FNV-1a hash of the name, mixed
    /// with SplitMix64 so that names that differ in one digit start far apart.
    fn start_offset(&self, name: &[u8]) -> usize {
        let mut hash = name.iter().fold(0xcbf2_9ce4_8422_2325 ^ self.seed, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
        });
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((hash ^ (hash >> 31)) % POOL_SIZE as u64) as usize
    }

    /// Returns the first `length` bytes of a key's content as zero-copy slices of the pool.
    pub fn slices(&self, name: &[u8], length: u64) -> impl Iterator<Item = Bytes> + use<> {
        self.slices_at(name, 0, length)
    }

    /// Like [`Self::slices`], for the bytes from `offset` on.
    pub(crate) fn slices_at(&self, name: &[u8], offset: u64, length: u64) -> impl Iterator<Item = Bytes> + use<> {
        let pool = self.pool.clone();
        let mut position = (self.start_offset(name) + (offset % POOL_SIZE as u64) as usize) % POOL_SIZE;
        let mut remaining = length;
        std::iter::from_fn(move || {
            if remaining == 0 {
                return None;
            }
            let slice_length = (POOL_SIZE - position).min(usize::try_from(remaining).unwrap_or(usize::MAX));
            let slice = pool.slice(position..position + slice_length);
            remaining -= slice_length as u64;
            position = (position + slice_length) % POOL_SIZE;
            Some(slice)
        })
    }

    /// Returns whether `bytes` equal the key's expected content at `offset`.
    pub fn matches(&self, name: &[u8], offset: u64, bytes: &[u8]) -> bool {
        let mut position = (self.start_offset(name) + (offset % POOL_SIZE as u64) as usize) % POOL_SIZE;
        let mut rest = bytes;
        while !rest.is_empty() {
            let slice_length = (POOL_SIZE - position).min(rest.len());
            if rest[..slice_length] != self.pool[position..position + slice_length] {
                return false;
            }
            rest = &rest[slice_length..];
            position = (position + slice_length) % POOL_SIZE;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_reproducible_from_name_and_seed() {
        let contents = KeyContents::new(1);
        let same_seed = KeyContents::new(1);
        for length in [0, 1, 4096, POOL_SIZE as u64 - 1, POOL_SIZE as u64, 2 * POOL_SIZE as u64 + 5] {
            let content: Vec<u8> = contents.slices(b"k/1", length).flatten().collect();
            assert_eq!(content.len() as u64, length);
            assert!(same_seed.matches(b"k/1", 0, &content));
            for offset in [0, length / 3, length] {
                assert!(same_seed.matches(b"k/1", offset, &content[offset as usize..]), "{length} {offset}");
            }
        }
    }

    #[test]
    fn detects_wrong_name_seed_offset_or_byte() {
        let contents = KeyContents::new(1);
        let mut bytes: Vec<u8> = contents.slices(b"k/1", 100).flatten().collect();
        assert!(!contents.matches(b"k/2", 0, &bytes));
        assert!(!contents.matches(b"k/1", 1, &bytes));
        assert!(!KeyContents::new(2).matches(b"k/1", 0, &bytes));
        bytes[99] ^= 1;
        assert!(!contents.matches(b"k/1", 0, &bytes));
    }
}
