//! Sends the blocks that a command frees to the queue `deleted`, or to `pinned` if a backup may refer to them.
//!
//! ```text
//! freed ──┬── no pin holds the blocks ─────────────────────▶ deleted ──▶ SCM
//!         └──▶ pinned ── the last pin that holds them ends ──▶ deleted ──▶ SCM
//! ```
//!
//! A pin holds the blocks whose [`Lifetime`] overlaps its [`Window`]. Assuming too early a birth only keeps a block
//! longer, but too late a birth destroys a backup. Code that moves a slice into a part, or into a row with a later
//! generation, must therefore set [`Slice::committed`].

use std::collections::BTreeMap;

use ozone_common::id::BucketId;
use ozone_common::replication::Replication;

use crate::core::transaction::Tx;
use crate::core::{CoreError, Hint};
use crate::tables::deleted::{self, BlockSpan, DeletedRow};
use crate::tables::key::{KeyRow, Slice};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::part::PartRow;
use crate::tables::pinned::{self, Lifetime, PinnedRow, ShareRow, Window};
use crate::tables::{self, encode};

/// The birth of blocks of unknown age, which every existing pin holds.
pub(crate) const UNKNOWN_BIRTH: u64 = 0;

/// Returns the birth of a slice, which is `row_birth` unless it has its own.
pub(crate) const fn birth(slice: &Slice, row_birth: u64) -> u64 {
    if slice.committed == 0 { row_birth } else { slice.committed }
}

/// The blocks that a command has freed so far.
#[derive(Default)]
pub(crate) struct Freed {
    /// The blocks that have yet to be compared with the pins, by their birth.
    by_birth: BTreeMap<u64, PinnedRow>,
    /// The blocks that no pin holds.
    unpinned: PinnedRow,
    /// The number of spans in both.
    pub span_count: usize,
    /// The earliest time at which the SCM may receive the blocks.
    pub not_before_ms: u64,
}

impl Freed {
    pub fn new(not_before_ms: u64) -> Self {
        Self { not_before_ms, ..Self::default() }
    }
}

fn append(to: &mut PinnedRow, blocks: PinnedRow) {
    to.bytes = to.bytes.saturating_add(blocks.bytes);
    to.ranges.extend(blocks.ranges);
}

impl Tx<'_> {
    /// Frees blocks of unknown size, to which no row referred before the command `born`.
    pub fn free_spans(&mut self, spans: Vec<BlockSpan>, born: u64) {
        if !spans.is_empty() {
            self.freed.span_count += spans.len();
            self.freed.by_birth.entry(born).or_default().ranges.extend(spans);
        }
    }

    /// Frees some or all slices of a key's row.
    pub fn free_slices(&mut self, bucket: BucketId, slices: &[Slice], row: &KeyRow) -> Result<(), CoreError> {
        self.free_committed(bucket, (slices, row.content.length), row.replication(), row.identity.generation)
    }

    /// Frees the blocks of a part.
    pub fn free_part(&mut self, bucket: BucketId, part: &PartRow, replication: Replication) -> Result<(), CoreError> {
        self.free_committed(bucket, (&part.slices, part.length), replication, UNKNOWN_BIRTH)
    }

    /// Frees the slices of a row or part of `row_length` bytes, except those that [another row](super::owners) owns.
    fn free_committed(
        &mut self,
        bucket: BucketId,
        (slices, row_length): (&[Slice], u64),
        replication: Replication,
        row_birth: u64,
    ) -> Result<(), CoreError> {
        for slice in slices {
            if self.remove_owner(bucket, slice)? {
                let blocks = self.freed.by_birth.entry(birth(slice, row_birth)).or_default();
                blocks.bytes = blocks.bytes.saturating_add(replication.stored(slice.length_in(row_length)));
                blocks.ranges.push(BlockSpan { first: slice.block, extra_count: 0 });
            }
        }
        self.freed.span_count += slices.len();
        Ok(())
    }

    /// Keeps all blocks that this command frees until `not_before_ms`, if that is later than the default time.
    pub fn delay_frees(&mut self, not_before_ms: u64) {
        self.freed.not_before_ms = self.freed.not_before_ms.max(not_before_ms);
    }

    /// Queues blocks that were freed earlier, and that no pin holds. A later pin cannot hold them either.
    pub fn requeue(&mut self, blocks: PinnedRow) {
        self.freed.span_count += blocks.ranges.len();
        append(&mut self.freed.unpinned, blocks);
    }

    /// Stores each group of blocks under the newest pin that holds it, and queues the other groups. A command may call
    /// this only once, because the view does not show the shares that it has written.
    pub fn pin_or_queue(&mut self, windows: &[Window], groups: Vec<(Lifetime, PinnedRow)>) -> Result<(), CoreError> {
        let mut added: BTreeMap<u64, u64> = BTreeMap::new();
        for (lifetime, mut blocks) in groups {
            let Some(owner) = windows.iter().rfind(|window| window.holds(lifetime)) else {
                self.requeue(blocks);
                continue;
            };
            deleted::merge(&mut blocks.ranges);
            self.batch.put(pinned::TABLE, pinned::key(owner.from, lifetime), encode(&blocks));
            let bytes = added.entry(owner.from).or_default();
            *bytes = bytes.saturating_add(blocks.bytes);
        }
        for (owner, bytes) in added {
            let key = pinned::share_key(owner);
            let mut share: ShareRow = tables::get(self.view, meta::TABLE, &key)?.unwrap_or_default();
            share.bytes = share.bytes.saturating_add(bytes);
            self.batch.put(meta::TABLE, key, encode(&share));
        }
        Ok(())
    }

    /// Writes the rows for the blocks that this command has freed.
    pub fn write_freed(&mut self) -> Result<(), CoreError> {
        let sequence = self.stamp.sequence;
        if !self.freed.by_birth.is_empty() {
            let windows = pinned::windows(self.view)?;
            // All births up to the next end of a window select the same pins, so their blocks share a row. A window
            // that is still open will end after this command.
            let mut ends: Vec<u64> = windows.iter().map(|window| window.end().min(sequence)).collect();
            ends.sort_unstable();
            let mut groups: BTreeMap<u64, PinnedRow> = BTreeMap::new();
            for (born, blocks) in std::mem::take(&mut self.freed.by_birth) {
                let end = ends.get(ends.partition_point(|end| *end < born));
                append(groups.entry(end.copied().unwrap_or(sequence)).or_default(), blocks);
            }
            let groups = groups.into_iter().map(|(born, blocks)| (Lifetime { born, freed: sequence }, blocks));
            self.pin_or_queue(&windows, groups.collect())?;
        }
        let PinnedRow { bytes, mut ranges } = std::mem::take(&mut self.freed.unpinned);
        if ranges.is_empty() {
            return Ok(());
        }
        deleted::merge(&mut ranges);
        let bytes_before = meta::get(self.view, GlobalCounter::DeletedBytes)?;
        if bytes != 0 {
            meta::put(&mut self.batch, GlobalCounter::DeletedBytes, bytes_before.saturating_add(bytes));
        }
        let row = DeletedRow { not_before_ms: self.freed.not_before_ms, ranges, bytes_before };
        self.batch.put(deleted::TABLE, deleted::key(sequence).to_vec(), encode(&row));
        self.hints.push(Hint::DeletedBlocks);
        Ok(())
    }
}
