//! Small blocks at the end of a file that is synced again and again.
//!
//! Each sync ends a block. A log of a thousand syncs a second would soon have more blocks than anybody can keep, and each sync would have them all written down
//! again. So every eighth sync writes the bytes of the last seven once more, with its own, as one block that takes their place; every eighth of these does the same with them, and so on up to
//! [`MERGED_MAX`]. A file has at most seven blocks of each size then, and a byte is written once more for each eightfold growth of its block. (The idea is that of tiered
//! compaction in log-structured stores.)

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many blocks of a size become one of the next.
const FAN: usize = 8;
/// LIMIT: bytes of a block that is made of others, and so of what a writer remembers.
const MERGED_MAX: usize = 1 << 20;
/// Bytes that a writer remembers without one of its client's permits for long tails.
const SHORT_MAX: usize = 64 << 10;

struct Block {
    /// How often its bytes were written once more.
    level: u32,
    pieces: Vec<Bytes>,
    length: usize,
}

/// See the module.
#[derive(Default)]
pub(super) struct Tail {
    blocks: Vec<Block>,
    /// What came since the last sync, while it is little.
    recent: Vec<Bytes>,
    recent_length: usize,
    /// Held while more than [`SHORT_MAX`] bytes are remembered.
    permit: Option<OwnedSemaphorePermit>,
}

/// The blocks whose place the next one takes.
pub(super) struct Merge {
    /// How many they are.
    pub blocks: u32,
    /// Their bytes,
    pub length: u64,
    /// and all that the next one holds: theirs and what came since.
    pub pieces: Vec<Bytes>,
}

impl Tail {
    /// More bytes came.
    pub fn add(&mut self, bytes: &Bytes) {
        self.recent_length = self.recent_length.saturating_add(bytes.len());
        if self.recent_length <= MERGED_MAX {
            self.recent.push(bytes.clone());
        }
    }

    /// Takes a permit if the tail is long, or else forgets its oldest blocks, which then stay as they are.
    pub fn fit(&mut self, permits: &Arc<Semaphore>) {
        let mut length = self.blocks.iter().map(|block| block.length).sum::<usize>().saturating_add(self.recent_length);
        if self.recent_length <= MERGED_MAX && length > SHORT_MAX {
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
            (self.recent, self.recent_length) = (Vec::new(), self.recent_length.max(MERGED_MAX + 1));
        }
    }

    /// What the next block takes with it, if anything.
    pub fn plan(&self) -> Option<Merge> {
        let (mut count, mut level) = (0, 0);
        while self.blocks.iter().rev().skip(count).take_while(|block| block.level == level).count() >= FAN - 1 {
            count += FAN - 1;
            level += 1;
        }
        let merged = &self.blocks[self.blocks.len() - count..];
        let length: usize = merged.iter().map(|block| block.length).sum();
        if count == 0 || length + self.recent_length > MERGED_MAX {
            return None;
        }
        let pieces = merged.iter().flat_map(|block| &block.pieces).chain(&self.recent).cloned().collect();
        Some(Merge { blocks: count as u32, length: length as u64, pieces })
    }

    /// What came since the last sync is in a block now, with those that it took along.
    pub fn synced(&mut self, merge: Option<Merge>) {
        let (pieces, length) = (std::mem::take(&mut self.recent), std::mem::take(&mut self.recent_length));
        let block = match merge {
            Some(Merge { blocks, length: of_others, pieces }) => {
                let left = self.blocks.len() - blocks as usize;
                let level = self.blocks.drain(left..).map(|block| block.level).max().unwrap_or(0) + 1;
                Block { level, pieces, length: length + of_others as usize }
            }
            None => Block { level: 0, pieces, length },
        };
        self.blocks.push(block);
        // A block takes all behind it along: those that would be too large then are for good.
        let mut held = 0;
        let is_little = |block: &&Block| {
            held += block.length;
            held <= MERGED_MAX
        };
        let kept = self.blocks.iter().rev().take_while(is_little).count();
        self.blocks.drain(..self.blocks.len() - kept);
    }

    /// The blocks that are there stay: a snapshot shows them.
    pub fn keep_blocks(&mut self) {
        self.blocks.clear();
    }

    /// Forgets all: the next blocks come behind those that are there.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lengths of a file's blocks after so many syncs of `size` bytes, and how many bytes were written.
    fn after(syncs: usize, size: usize) -> (Vec<usize>, usize) {
        let (mut tail, mut blocks, mut written) = (Tail::default(), Vec::new(), 0);
        for n in 0..syncs {
            tail.add(&Bytes::from(vec![n as u8; size]));
            let merge = tail.plan();
            let mut length = size;
            if let Some(merge) = &merge {
                let taken = blocks.split_off(blocks.len() - merge.blocks as usize);
                assert_eq!(taken.iter().sum::<usize>() as u64, merge.length);
                length += merge.length as usize;
                assert_eq!(merge.pieces.iter().map(Bytes::len).sum::<usize>(), length);
                let first = (n + 1) * size - length;
                assert!(merge.pieces.iter().enumerate().all(|(at, piece)| piece[0] == (first / size + at) as u8));
            }
            blocks.push(length);
            written += length;
            tail.synced(merge);
            assert!(tail.blocks.iter().map(|block| block.length).sum::<usize>() <= MERGED_MAX, "what is remembered");
        }
        (blocks, written)
    }

    #[test]
    fn without_a_permit_a_tail_is_short_and_merges_only_what_it_remembers() {
        let (mut tail, mut blocks, permits) = (Tail::default(), Vec::<Vec<u8>>::new(), Arc::new(Semaphore::new(0)));
        let mut file = Vec::<u8>::new();
        for n in 0..2000_usize {
            let bytes = vec![n as u8; if n % 300 == 299 { 100_000 } else { 700 }];
            file.extend(&bytes);
            tail.add(&Bytes::from(bytes.clone()));
            tail.fit(&permits);
            let remembered = tail.blocks.iter().flat_map(|block| &block.pieces).chain(&tail.recent);
            assert!(remembered.map(Bytes::len).sum::<usize>() <= SHORT_MAX);
            let merge = tail.plan();
            blocks.truncate(blocks.len() - merge.as_ref().map_or(0, |merge| merge.blocks as usize));
            blocks.push(merge.as_ref().map_or(bytes, |merge| merge.pieces.concat()));
            tail.synced(merge);
        }
        assert!(blocks.concat() == file && blocks.len() < 200, "{} blocks", blocks.len());
    }

    #[test]
    fn a_file_has_few_blocks_however_often_it_is_synced() {
        for size in [1, 1000, 5000, 300_000, 2_000_000] {
            for syncs in [1, 7, 8, 9, 64, 1000, 5000] {
                if size * syncs > 1 << 30 {
                    continue;
                }
                let (blocks, written) = after(syncs, size);
                assert_eq!(blocks.iter().sum::<usize>(), syncs * size);
                // Blocks for good have at least an eighth of the largest size.
                let most = if size > MERGED_MAX { syncs } else { syncs * size / (MERGED_MAX / FAN / 2) + 7 * 8 };
                assert!(blocks.len() <= most, "{} blocks after {syncs} syncs of {size}", blocks.len());
                assert!(written <= 8 * syncs * size, "{written} bytes for {syncs} syncs of {size}");
            }
        }
    }
}
