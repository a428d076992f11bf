//! Collects the references to the blocks of as many containers as fit into memory.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::id::BlockId;
use ozone_kvstore::{Read, Result, Table};

use super::local_set::LocalSet;
use super::screen::Screen;
use super::walk::{Bucket, Reference, block_id, walk};
use crate::tables::key::Slice;
use crate::tables::shared::Lineage;

/// The memory that a container's entry in a map takes besides its bitmaps, in bytes.
pub(crate) const ENTRY_BYTES: usize = 256;

/// A set of containers: those in `listed`, and all from the ID `from` on.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    pub listed: BTreeSet<u64>,
    pub from: u64,
}

impl Selection {
    /// Selects only these containers.
    pub fn only(containers: impl IntoIterator<Item = u64>) -> Self {
        Self { listed: containers.into_iter().collect(), from: u64::MAX }
    }

    pub fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.from == u64::MAX
    }

    /// Removes the containers below `end`.
    pub fn skip_to(&mut self, end: u64) {
        self.listed = self.listed.split_off(&end);
        self.from = self.from.max(end);
    }
}

/// The references to the blocks of one container.
#[derive(Clone, Debug, Default)]
pub(crate) struct Referenced {
    /// The blocks that hold data, and so must exist.
    pub needed: LocalSet,
    /// The blocks that need not exist but must not be freed: those of grants, of the delete queue, of pins, and of rows
    /// that no snapshot shows any more.
    pub reserved: LocalSet,
    pub screen: Screen,
}

impl Referenced {
    /// Removes all referenced blocks from `blocks`.
    pub fn remove_from(&self, blocks: &mut LocalSet) {
        blocks.subtract(&self.needed);
        blocks.subtract(&self.reserved);
    }

    fn size(&self) -> usize {
        self.needed.size() + self.reserved.size() + self.screen.size()
    }
}

/// All references to the selected containers below `end`.
#[derive(Debug)]
pub(crate) struct References {
    pub containers: BTreeMap<u64, Referenced>,
    /// The first container whose references did not fit into memory, or `u64::MAX`.
    pub end: u64,
    /// Number of rows of keys, directories and versions, whatever their containers.
    pub keys: u64,
}

impl References {
    /// Scans `view`, which must be a snapshot. If the references need more than `memory` bytes, leaves out the
    /// containers with the highest IDs.
    ///
    /// # Errors
    /// Fails if any row that may refer to a block is unreadable.
    pub fn collect(view: &dyn Read, selection: &Selection, memory: usize) -> Result<Self> {
        let references = Self { containers: BTreeMap::new(), end: u64::MAX, keys: 0 };
        let mut collector = Collector { view, references, selection, size: 0, memory };
        walk(view, |table, reference| collector.add(table, reference))?;
        Ok(collector.references)
    }
}

struct Collector<'a> {
    view: &'a dyn Read,
    references: References,
    selection: &'a Selection,
    size: usize,
    memory: usize,
}

impl Collector<'_> {
    fn add(&mut self, table: Table, reference: Reference<'_>) -> Result<()> {
        match reference {
            Reference::Restores(bucket, lineage, count) => self.change(table, lineage.block, |entry, block| {
                entry.screen.add_restores(block, (bucket, lineage), count);
                Ok(())
            }),
            Reference::Copies(block, row) => self.change(table, block, |entry, block| {
                entry.screen.add_copies(block, row.copies);
                Ok(())
            }),
            Reference::Part(bucket, _, row) => self.add_slices(table, bucket, (&row.slices, true), row.slices.len()),
            Reference::Key { bucket, row, is_needed, owned } => {
                self.references.keys += 1;
                let owned_count = owned.map_or(0, |owned| owned.content.slices.len());
                self.add_slices(table, bucket, (&row.content.slices, is_needed), owned_count)
            }
            Reference::Granted(first, count) => self.change(table, first, |entry, first| {
                entry.reserved.insert(first.local(), count);
                Ok(())
            }),
            Reference::Freed(_, spans) => spans.iter().try_for_each(|span| {
                self.change(table, span.first, |entry, first| {
                    let count = span.extra_count.saturating_add(1);
                    entry.reserved.insert(first.local(), count);
                    entry.screen.add_freed(first.local(), count);
                    Ok(())
                })
            }),
        }
    }

    /// Adds the slices of a row, which owns the last `owned_count` of them.
    fn add_slices(
        &mut self,
        table: Table,
        bucket: Bucket,
        (slices, is_needed): (&[Slice], bool),
        owned_count: usize,
    ) -> Result<()> {
        let view = self.view;
        slices.iter().rev().enumerate().try_for_each(|(index, slice)| {
            self.change(table, slice.block, |entry, block| {
                let set = if is_needed { &mut entry.needed } else { &mut entry.reserved };
                set.insert(block.local(), 1);
                if index < owned_count {
                    entry.screen.add_owner(view, block, (bucket, Lineage::of(bucket.id, slice)))?;
                }
                Ok(())
            })
        })
    }

    /// Changes the entry of a block's container, if that is selected and fits into memory.
    fn change(
        &mut self,
        table: Table,
        block: u64,
        change: impl FnOnce(&mut Referenced, BlockId) -> Result<()>,
    ) -> Result<()> {
        let block = block_id(table, block)?;
        let container = block.container().get();
        let References { containers, end, .. } = &mut self.references;
        if container >= *end || container < self.selection.from && !self.selection.listed.contains(&container) {
            return Ok(());
        }
        let count_before = containers.len();
        let entry = containers.entry(container).or_default();
        let size_before = entry.size();
        change(entry, block)?;
        self.size += entry.size() - size_before;
        self.size += ENTRY_BYTES * (containers.len() - count_before);
        while self.size > self.memory
            && containers.len() > 1
            && let Some((last, entry)) = containers.pop_last()
        {
            self.size -= ENTRY_BYTES + entry.size();
            *end = last;
        }
        Ok(())
    }
}
