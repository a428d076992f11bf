//! Moving averages of the lengths of committed blocks. The grant pool reserves the average length for each block id, so
//! a container is nearly full when its reservations reach its size.

use std::sync::atomic::{AtomicU64, Ordering};

use ozone_common::limits::{BLOCK_LENGTH_MAX, SMALL_BLOCK_MAX};
use ozone_proto::common::v1::Block;

/// Estimates for small and large blocks before the first commit.
const INITIAL: [u64; 2] = [16 << 10, 4 << 20];
/// A new length contributes this fraction (1/n) of the average.
const WEIGHT: u64 = 16;

/// The averages for small and for large blocks; 0 before the first commit.
#[derive(Default)]
pub struct BlockSizes([AtomicU64; 2]);

impl BlockSizes {
    /// Records the blocks of a commit. Concurrent calls can lose a sample, which an estimate tolerates.
    pub fn record(&self, blocks: &[Block]) {
        for block in blocks {
            let length = block.length.clamp(1, BLOCK_LENGTH_MAX);
            let mean = &self.0[usize::from(length > SMALL_BLOCK_MAX as u64)];
            let next = match mean.load(Ordering::Relaxed) {
                0 => length,
                before => (before * (WEIGHT - 1) + length) / WEIGHT,
            };
            mean.store(next, Ordering::Relaxed);
        }
    }

    /// Returns the expected length of the next small or large block.
    pub fn expected(&self, large: bool) -> u64 {
        match self.0[usize::from(large)].load(Ordering::Relaxed) {
            0 => INITIAL[usize::from(large)],
            mean => mean,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn averages_small_and_large_blocks_separately() {
        let sizes = BlockSizes::default();
        let record = |length, count| sizes.record(&vec![Block { length, ..Block::default() }; count]);
        record(1100 << 10, 1);
        assert_eq!((sizes.expected(false), sizes.expected(true)), (INITIAL[0], 1100 << 10));
        record(0, 100);
        assert_eq!(sizes.expected(false), 1);
        record(u64::MAX, 100);
        assert!((250 << 20..=BLOCK_LENGTH_MAX).contains(&sizes.expected(true)));
    }
}
