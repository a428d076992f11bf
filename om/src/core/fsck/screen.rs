//! Finds the blocks whose counts of owners may be wrong, with about one bit of memory per block.
//!
//! Each owner of a block after the first adds a hash of the block to a sum, and the stored counts subtract it as often.
//! The owners in a lineage that has a row do the same with a hash of the lineage. A sum that is not zero only selects
//! blocks for the exact [recount](super::owners), because a lineage can have more owners than its row counts if a key
//! has a block twice.

use ozone_common::id::{BlockId, LOCAL_MAX};
use ozone_kvstore::{Read, Result};

use super::local_set::LocalSet;
use super::walk::Bucket;
use crate::tables::shared::{self, Lineage};

/// The number of consecutive blocks that share a sum.
const BLOCKS_PER_SUM: u32 = 256;

/// The owners and counts of one container's blocks. They must be added in the order of the [walk](super::walk).
#[derive(Clone, Debug, Default)]
pub(crate) struct Screen {
    owned: LocalSet,
    /// The blocks that have a count or several owners.
    shared: LocalSet,
    sums: Vec<u64>,
    /// The blocks that were freed although a row owns them.
    pub freed_early: LocalSet,
}

impl Screen {
    /// Returns the blocks that need a recount.
    pub fn doubtful(&self) -> LocalSet {
        let mut blocks: LocalSet = self.shared.iter().filter(|local| self.sums[sum_index(*local)] != 0).collect();
        blocks.add(&self.freed_early);
        blocks
    }

    /// Returns the bytes of memory that this takes.
    pub(super) fn size(&self) -> usize {
        self.owned.size() + self.shared.size() + self.freed_early.size() + 8 * self.sums.capacity()
    }

    pub(super) fn add_restores(&mut self, block: BlockId, (bucket, lineage): (Bucket, Lineage), count: u64) {
        self.add(block, hash_of(lineage).wrapping_mul(count.wrapping_add(1)).wrapping_neg());
        if bucket.has_restores {
            self.add_copies(block, count);
        }
    }

    pub(super) fn add_copies(&mut self, block: BlockId, count: u64) {
        self.add(block, hash(&[block.get()]).wrapping_mul(count).wrapping_neg());
    }

    pub(super) fn add_owner(
        &mut self,
        view: &dyn Read,
        block: BlockId,
        (bucket, lineage): (Bucket, Lineage),
    ) -> Result<()> {
        if bucket.has_restores && self.shared.contains(block.local()) && shared::get(view, lineage)?.extra_owners != 0 {
            self.add(block, hash_of(lineage));
        }
        match self.owned.contains(block.local()) {
            true => self.add(block, hash(&[block.get()])),
            false => self.owned.insert(block.local(), 1),
        }
        Ok(())
    }

    pub(super) fn add_freed(&mut self, first: u32, count: u32) {
        let freed = first..first.saturating_add(count).min(LOCAL_MAX + 1);
        freed.filter(|local| self.owned.contains(*local)).for_each(|local| self.freed_early.insert(local, 1));
    }

    fn add(&mut self, block: BlockId, amount: u64) {
        self.shared.insert(block.local(), 1);
        let index = sum_index(block.local());
        self.sums.resize(self.sums.len().max(index + 1), 0);
        self.sums[index] = self.sums[index].wrapping_add(amount);
    }
}

const fn sum_index(local: u32) -> usize {
    (local / BLOCKS_PER_SUM) as usize
}

fn hash_of(lineage: Lineage) -> u64 {
    hash(&[lineage.block, lineage.bucket.get(), lineage.number])
}

/// Mixes the words with `SplitMix64`. The result is odd, so that no multiple of it wraps around to zero.
fn hash(words: &[u64]) -> u64 {
    let mix = |state: u64, word: &u64| {
        let state = (state ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
        let state = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let state = (state ^ state >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        state ^ state >> 31
    };
    words.iter().fold(0, mix) | 1
}
