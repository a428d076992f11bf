//! Merges the small blocks at the end of a file that is synced frequently.
//!
//! Each sync ends a block. A log with a thousand syncs per second would soon have too many blocks, and each sync would
//! rewrite the whole block list. Every eighth sync therefore rewrites the data of the previous seven, together with its
//! own, as one block that replaces theirs. Every eighth merged block does the same at the next level, and so on up to
//! [`MERGED_MAX`].
//!
//! A file then has at most seven blocks per level, and a byte is rewritten once for each eightfold growth of its block.
//! This is the tiered compaction of log-structured stores. `merge.rs` merges the blocks that are no longer in memory.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of blocks of one level that are merged into one block of the next level.
const FAN_IN: usize = 8;
/// LIMIT: maximum size of a merged block, and so of the data that a writer buffers for merging.
const MERGED_MAX: usize = 1 << 20;
/// Maximum number of bytes that a writer buffers without one of its client's permits for long tails.
const SHORT_MAX: usize = 64 << 10;

struct TailBlock {
    /// Number of times that the block's data has been merged.
    level: u32,
    fragments: Vec<Bytes>,
    length: usize,
}

/// The data of a file's last small blocks, which is buffered so that the blocks can be merged.
#[derive(Default)]
pub(super) struct Tail {
    blocks: Vec<TailBlock>,
    /// The data written since the last sync, as long as it is small enough to merge.
    unsynced: Vec<Bytes>,
    unsynced_length: usize,
    /// Held while more than [`SHORT_MAX`] bytes are buffered.
    permit: Option<OwnedSemaphorePermit>,
}

/// A plan to replace the file's last blocks with the next block.
pub(super) struct Merge {
    /// Number of blocks to replace.
    pub blocks: u32,
    /// Total length of the blocks to replace.
    pub length: u64,
    /// The data of the next block: the data of the replaced blocks, followed by the unsynced data.
    pub fragments: Vec<Bytes>,
}

impl Tail {
    /// Records bytes that were written to the file.
    pub fn add(&mut self, bytes: &Bytes) {
        self.unsynced_length = self.unsynced_length.saturating_add(bytes.len());
        if self.unsynced_length <= MERGED_MAX {
            self.unsynced.push(bytes.clone());
        }
    }

    /// Takes a permit if the tail is long. Without a permit, drops the oldest blocks, which are then never merged.
    pub fn enforce_budget(&mut self, permits: &Arc<Semaphore>) {
        let mut length =
            self.blocks.iter().map(|block| block.length).sum::<usize>().saturating_add(self.unsynced_length);
        if self.unsynced_length <= MERGED_MAX && length > SHORT_MAX {
            self.permit = self.permit.take().or_else(|| permits.clone().try_acquire_owned().ok());
            if self.permit.is_some() {
                return;
            }
        }
        self.permit = None;
        while length > SHORT_MAX && !self.blocks.is_empty() {
            length -= self.blocks.remove(0).length;
        }
        if length > SHORT_MAX {
            // The next block will count as too large to be merged.
            self.unsynced = Vec::new();
            self.unsynced_length = self.unsynced_length.max(MERGED_MAX + 1);
        }
    }

    /// Returns the merge to perform at the next sync, if any.
    pub fn plan(&self) -> Option<Merge> {
        let mut count = 0;
        let mut level = 0;
        while self.blocks.iter().rev().skip(count).take_while(|block| block.level == level).count() >= FAN_IN - 1 {
            count += FAN_IN - 1;
            level += 1;
        }
        let merged = &self.blocks[self.blocks.len() - count..];
        let length: usize = merged.iter().map(|block| block.length).sum();
        if count == 0 || length + self.unsynced_length > MERGED_MAX {
            return None;
        }
        let pieces = merged.iter().flat_map(|block| &block.fragments).chain(&self.unsynced).cloned().collect();
        Some(Merge { blocks: count as u32, length: length as u64, fragments: pieces })
    }

    /// Records that the unsynced data was committed as a block, which replaced the blocks of `merge`.
    pub fn record_sync(&mut self, merge: Option<Merge>) {
        let fragments = std::mem::take(&mut self.unsynced);
        let length = std::mem::take(&mut self.unsynced_length);
        let block = match merge {
            Some(Merge { blocks, length: replaced_length, fragments }) => {
                let first_replaced = self.blocks.len() - blocks as usize;
                let level = self.blocks.drain(first_replaced..).map(|block| block.level).max().unwrap_or(0) + 1;
                TailBlock { level, fragments, length: length + replaced_length as usize }
            }
            None => TailBlock { level: 0, fragments, length },
        };
        self.blocks.push(block);
        // Merging a block also merges all later ones. Drop the blocks for which that would exceed `MERGED_MAX`.
        let mut total = 0;
        let fits = |block: &&TailBlock| {
            total += block.length;
            total <= MERGED_MAX
        };
        let kept = self.blocks.iter().rev().take_while(fits).count();
        self.blocks.drain(..self.blocks.len() - kept);
    }

    /// Excludes the existing blocks from future merges, because the OM has refused to replace them.
    pub fn freeze_blocks(&mut self) {
        self.blocks.clear();
    }

    /// Drops all buffered data, so that later blocks are appended without replacing the existing ones.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `syncs` syncs of `size` bytes each. Returns the lengths of the file's blocks and the total bytes
    /// written.
    fn simulate(syncs: usize, size: usize) -> (Vec<usize>, usize) {
        let (mut tail, mut blocks, mut written) = (Tail::default(), Vec::new(), 0);
        for n in 0..syncs {
            tail.add(&Bytes::from(vec![n as u8; size]));
            let merge = tail.plan();
            let mut length = size;
            if let Some(merge) = &merge {
                let replaced = blocks.split_off(blocks.len() - merge.blocks as usize);
                assert_eq!(replaced.iter().sum::<usize>() as u64, merge.length);
                length += merge.length as usize;
                assert_eq!(merge.fragments.iter().map(Bytes::len).sum::<usize>(), length);
                let first = (n + 1) * size - length;
                assert!(
                    merge
                        .fragments
                        .iter()
                        .enumerate()
                        .all(|(index, fragment)| fragment[0] == (first / size + index) as u8)
                );
            }
            blocks.push(length);
            written += length;
            tail.record_sync(merge);
            assert!(
                tail.blocks.iter().map(|block| block.length).sum::<usize>() <= MERGED_MAX,
                "the tail exceeds its limit"
            );
        }
        (blocks, written)
    }

    #[test]
    fn tail_without_permit_stays_short_and_merges_correctly() {
        let (mut tail, mut blocks, permits) = (Tail::default(), Vec::<Vec<u8>>::new(), Arc::new(Semaphore::new(0)));
        let mut file = Vec::<u8>::new();
        for n in 0..2000_usize {
            let bytes = vec![n as u8; if n % 300 == 299 { 100_000 } else { 700 }];
            file.extend(&bytes);
            tail.add(&Bytes::from(bytes.clone()));
            tail.enforce_budget(&permits);
            let buffered = tail.blocks.iter().flat_map(|block| &block.fragments).chain(&tail.unsynced);
            assert!(buffered.map(Bytes::len).sum::<usize>() <= SHORT_MAX);
            let merge = tail.plan();
            blocks.truncate(blocks.len() - merge.as_ref().map_or(0, |merge| merge.blocks as usize));
            blocks.push(merge.as_ref().map_or(bytes, |merge| merge.fragments.concat()));
            tail.record_sync(merge);
        }
        assert!(blocks.concat() == file && blocks.len() < 200, "{} blocks", blocks.len());
    }

    #[test]
    fn frequent_syncs_leave_few_blocks() {
        for size in [1, 1000, 5000, 300_000, 2_000_000] {
            for syncs in [1, 7, 8, 9, 64, 1000, 5000] {
                if size * syncs > 1 << 30 {
                    continue;
                }
                let (blocks, written) = simulate(syncs, size);
                assert_eq!(blocks.iter().sum::<usize>(), syncs * size);
                // A block that is no longer merged has at least an eighth of the maximum size.
                let blocks_max =
                    if size > MERGED_MAX { syncs } else { syncs * size / (MERGED_MAX / FAN_IN / 2) + 7 * 8 };
                assert!(blocks.len() <= blocks_max, "{} blocks after {syncs} syncs of {size}", blocks.len());
                assert!(written <= 8 * syncs * size, "{written} bytes for {syncs} syncs of {size}");
            }
        }
    }
}
