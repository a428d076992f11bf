//! Counts the owners of blocks. An owner is a slice of a key's or a part's row, and a block is freed with its last one.
//!
//! A block's first owner and each copy of it begin a *lineage*, which a restore in the same bucket extends. The table
//! [`copied`] counts the lineages after the first, and [`shared`] the further owners in one lineage. Quotas charge each
//! lineage once.

use std::collections::BTreeMap;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Batch, Read, Result};

use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::tables::copied::{self, CopiedRow};
use crate::tables::encode;
use crate::tables::key::Slice;
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::shared::{self, Lineage, SharedRow};

/// The bits of a lineage's number that hold the sequence number of its command.
const SEQUENCE_BITS: u32 = 47;

/// The stored counts, with the changes that were made through this value.
#[derive(Default)]
pub(crate) struct Owners {
    restored: BTreeMap<Lineage, SharedRow>,
    copied: BTreeMap<u64, CopiedRow>,
    /// The change of [`GlobalCounter::CopiedBytes`].
    copied_bytes: i64,
    /// The number of lineages that were added to each block.
    added: BTreeMap<u64, u64>,
}

/// What remains of a block after the removal of an owner. The numbers are the bytes that were counted for the owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Remaining {
    /// Another owner of the same lineage.
    Lineage(u64),
    /// Only owners of other lineages.
    Copies(u64),
    Nothing,
}

impl Owners {
    /// Returns the number of changed rows.
    pub fn row_count(&self) -> usize {
        self.restored.len() + self.copied.len()
    }

    /// Returns the row of a lineage.
    pub fn lineage(&self, view: &dyn Read, lineage: Lineage) -> Result<SharedRow> {
        self.restored.get(&lineage).cloned().map_or_else(|| shared::get(view, lineage), Ok)
    }

    /// Replaces the row of a lineage.
    pub fn set_lineage(&mut self, lineage: Lineage, row: SharedRow) {
        self.restored.insert(lineage, row);
    }

    /// Adds an owner to a lineage, for which the bucket's usage includes `bytes`.
    pub(super) fn add_restored(&mut self, view: &dyn Read, lineage: Lineage, bytes: u64) -> Result<()> {
        let row = self.lineage(view, lineage)?;
        let (extra_owners, bytes) = (row.extra_owners + 1, row.bytes.saturating_add(bytes));
        self.set_lineage(lineage, SharedRow { extra_owners, bytes, ..row });
        Ok(())
    }

    /// Adds a lineage to a block that takes `block_bytes` after replication, in the command `sequence`. Returns its
    /// [number](Slice::lineage).
    pub(super) fn add_copy(&mut self, view: &dyn Read, block: u64, block_bytes: u64, sequence: u64) -> Result<u64> {
        self.change_copies(view, block, block_bytes, |copies| copies + 1)?;
        let added = self.added.entry(block).or_default();
        let number = *added << SEQUENCE_BITS | sequence;
        *added += 1;
        Ok(number)
    }

    /// Changes the number of a block's copies. `block_bytes` applies if the block had none.
    pub fn change_copies(
        &mut self,
        view: &dyn Read,
        block: u64,
        block_bytes: u64,
        change: impl FnOnce(u64) -> u64,
    ) -> Result<()> {
        let old = self.copied.get(&block).copied().map_or_else(|| copied::get(view, block), Ok)?;
        let block_bytes = if old.copies == 0 { block_bytes } else { old.block_bytes };
        let new = CopiedRow { copies: change(old.copies), block_bytes };
        let difference = new.saved_bytes().wrapping_sub(old.saved_bytes()).cast_signed();
        self.copied_bytes = self.copied_bytes.saturating_add(difference);
        self.copied.insert(block, new);
        Ok(())
    }

    /// Removes an owner. `has_restores` is false only if no restore has shared a block in the lineage's bucket.
    pub fn remove(&mut self, view: &dyn Read, lineage: Lineage, has_restores: bool) -> Result<Remaining> {
        if has_restores {
            let SharedRow { extra_owners, bytes, owners } = self.lineage(view, lineage)?;
            if let Some(share) = bytes.checked_div(extra_owners) {
                self.set_lineage(lineage, SharedRow { extra_owners: extra_owners - 1, bytes: bytes - share, owners });
                return Ok(Remaining::Lineage(share));
            }
        }
        // No flag can spare this read, because a copy does not change the row or the bucket of its source.
        let row = self.copied.get(&lineage.block).copied().map_or_else(|| copied::get(view, lineage.block), Ok)?;
        let Some(copies) = row.copies.checked_sub(1) else { return Ok(Remaining::Nothing) };
        self.copied.insert(lineage.block, CopiedRow { copies, ..row });
        self.copied_bytes -= row.block_bytes.cast_signed();
        Ok(Remaining::Copies(row.block_bytes))
    }

    /// Writes the changed rows.
    pub fn write(self, view: &dyn Read, batch: &mut Batch) -> Result<()> {
        for (lineage, row) in self.restored {
            match row.extra_owners {
                0 => batch.delete(shared::TABLE, lineage.key()),
                _ => batch.put(shared::TABLE, lineage.key(), encode(&row)),
            }
        }
        for (block, row) in self.copied {
            match row.copies {
                0 => batch.delete(copied::TABLE, copied::key(block)),
                _ => batch.put(copied::TABLE, copied::key(block), encode(&row)),
            }
        }
        if self.copied_bytes != 0 {
            let before = meta::get(view, GlobalCounter::CopiedBytes)?;
            meta::put(batch, GlobalCounter::CopiedBytes, before.saturating_add_signed(self.copied_bytes));
        }
        Ok(())
    }
}

impl Tx<'_> {
    /// Removes an owner of a block. Returns whether it was the last one.
    pub(super) fn remove_owner(&mut self, bucket: BucketId, slice: &Slice) -> std::result::Result<bool, CoreError> {
        let has_restores = self.shares_blocks(bucket)?;
        let remaining = self.owners.remove(self.view, Lineage::of(bucket, slice), has_restores)?;
        if let Remaining::Lineage(bytes) = remaining
            && self.latest_bucket(bucket)?.is_some()
        {
            let usage = self.usage(bucket, DirectoryId::ROOT)?;
            usage.shared_bytes = usage.shared_bytes.saturating_sub(bytes);
        }
        Ok(remaining == Remaining::Nothing)
    }
}
