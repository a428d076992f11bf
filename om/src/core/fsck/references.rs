//! Collects every reference to a block. A block that this scan misses would be freed as an orphan.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::id::{BlockId, BucketId, LOCAL_BITS};
use ozone_kvstore::{Read, Result, Table};

use super::local_set::LocalSet;
use super::rows;
use crate::core::snapshots::holder;
use crate::tables::deleted::{BlockSpan, DeletedRow};
use crate::tables::grant::GrantRow;
use crate::tables::key::{KeyRow, Slice};
use crate::tables::part::PartRow;
use crate::tables::past::PastRow;
use crate::tables::pinned::{self, PinnedRow};
use crate::tables::version::VersionRow;
use crate::tables::{
    TABLES, acl, bucket, corrupt, delegation, deleted, event, grant, identity, inode, key, ldap_entry, lifecycle, meta,
    open, part, past, period, ranger, schedule, secret, setting, shared, site, snapshot, snapshot_restore, split_u64,
    upload, usage, value, version, volume, work,
};

/// How the rows of a table refer to blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Content {
    Keys,
    Versions,
    Past,
    Parts,
    Grants,
    Deleted,
    Pinned,
    /// The rows contain no block IDs. They may name rows of the other tables, which then stay until they are freed.
    NoBlocks,
}

/// The content of every table. The length makes a new table a compile error until it is listed here.
const CONTENTS: [(Table, Content); TABLES.len()] = [
    (key::TABLE, Content::Keys),
    (version::TABLE, Content::Versions),
    (past::TABLE, Content::Past),
    (part::TABLE, Content::Parts),
    (grant::TABLE, Content::Grants),
    (deleted::TABLE, Content::Deleted),
    (pinned::TABLE, Content::Pinned),
    // An open file's synced blocks are in `key`, and its other blocks in a grant.
    (open::TABLE, Content::NoBlocks),
    (open::HOLDERS, Content::NoBlocks),
    (work::TABLE, Content::NoBlocks),
    (work::QUEUE, Content::NoBlocks),
    (work::STATES, Content::NoBlocks),
    (site::TABLE, Content::NoBlocks),
    (site::REMOTES, Content::NoBlocks),
    // The blocks of these are in `part`, `key` or `past`.
    (upload::TABLE, Content::NoBlocks),
    (deleted::PARTS, Content::NoBlocks),
    (deleted::DIRECTORIES, Content::NoBlocks),
    (snapshot::DELETED, Content::NoBlocks),
    (snapshot::TABLE, Content::NoBlocks),
    (snapshot::DIRECTORY_SNAPSHOTS, Content::NoBlocks),
    (snapshot::SNAPSHOTTABLE, Content::NoBlocks),
    (snapshot::NAMES, Content::NoBlocks),
    (snapshot::CHANGES, Content::NoBlocks),
    (snapshot::SCOPES, Content::NoBlocks),
    (version::FOREIGN, Content::NoBlocks),
    (snapshot::RESTORED, Content::NoBlocks),
    (snapshot::HELD, Content::NoBlocks),
    (snapshot::MOVES, Content::NoBlocks),
    (snapshot::RETAINED, Content::NoBlocks),
    (ranger::TABLE, Content::NoBlocks),
    (ranger::CHUNKS, Content::NoBlocks),
    (ranger::BINDINGS, Content::NoBlocks),
    (schedule::TABLE, Content::NoBlocks),
    (snapshot_restore::TABLE, Content::NoBlocks),
    (snapshot_restore::PROGRESS, Content::NoBlocks),
    (snapshot_restore::SKIPPED, Content::NoBlocks),
    // The owners of a shared block are rows of the first four tables.
    (shared::TABLE, Content::NoBlocks),
    (crate::tables::copied::TABLE, Content::NoBlocks),
    (part::RUNS, Content::NoBlocks),
    (past::DIRECTORIES, Content::NoBlocks),
    (inode::TABLE, Content::NoBlocks),
    // An expiry entry names a row of `key`, `version` or `upload`.
    (lifecycle::TABLE, Content::NoBlocks),
    // All blocks of a live grant count, whether they are used or not.
    (grant::USED, Content::NoBlocks),
    // A hold in `meta` keeps rows in `deleted` or `pinned`.
    (crate::tables::cluster_pair::TABLE, Content::NoBlocks),
    (meta::TABLE, Content::NoBlocks),
    (value::TABLE, Content::NoBlocks),
    (volume::TABLE, Content::NoBlocks),
    (volume::USAGE, Content::NoBlocks),
    (bucket::TABLE, Content::NoBlocks),
    (bucket::NAMES, Content::NoBlocks),
    (acl::TABLE, Content::NoBlocks),
    (setting::TABLE, Content::NoBlocks),
    (setting::AUTHORS, Content::NoBlocks),
    (event::TABLE, Content::NoBlocks),
    (event::QUEUES, Content::NoBlocks),
    (event::DELIVERIES, Content::NoBlocks),
    (secret::TABLE, Content::NoBlocks),
    (secret::REVOKED, Content::NoBlocks),
    (delegation::TABLE, Content::NoBlocks),
    (delegation::EXPIRIES, Content::NoBlocks),
    (identity::TABLE, Content::NoBlocks),
    (identity::POLICIES, Content::NoBlocks),
    (ldap_entry::TABLE, Content::NoBlocks),
    (period::TABLE, Content::NoBlocks),
    (period::ENDS, Content::NoBlocks),
    (usage::TABLE, Content::NoBlocks),
];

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
}

impl Referenced {
    /// Removes all referenced blocks from `blocks`.
    pub fn remove_from(&self, blocks: &mut LocalSet) {
        blocks.subtract(&self.needed);
        blocks.subtract(&self.reserved);
    }

    fn size(&self) -> usize {
        self.needed.size() + self.reserved.size()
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
        let mut collector = Collector { references, selection, size: 0, memory };
        for (table, content) in CONTENTS {
            collector.scan(view, table, content)?;
        }
        Ok(collector.references)
    }
}

struct Collector<'a> {
    references: References,
    selection: &'a Selection,
    size: usize,
    memory: usize,
}

impl Collector<'_> {
    fn scan(&mut self, view: &dyn Read, table: Table, content: Content) -> Result<()> {
        match content {
            Content::Keys => rows::<KeyRow>(view, table, &[])?.try_for_each(|row| self.add_key(table, &row?.1, true)),
            Content::Versions => {
                rows::<VersionRow>(view, table, &[])?.try_for_each(|row| self.add_key(table, &row?.1.into_row(), true))
            }
            Content::Past => rows::<PastRow>(view, table, &[])?.try_for_each(|row| {
                let (row_key, past) = row?;
                let Some(row) = &past.row else { return Ok(()) };
                // The data of a row that no snapshot shows may have been freed together with a newer row.
                let bucket = BucketId(split_u64(table, &row_key)?.0);
                let name = past::split(&row_key)?.0;
                let lifetime = row.since()..past.removed;
                let is_shown =
                    !row.content.slices.is_empty() && holder::find(view, bucket, (&name, row), lifetime)?.is_some();
                self.add_key(table, row, is_shown)
            }),
            Content::Parts => {
                rows::<PartRow>(view, table, &[])?.try_for_each(|row| self.add_slices(table, &row?.1.slices, true))
            }
            Content::Grants => rows::<GrantRow>(view, table, &[])?.try_for_each(|row| {
                row?.1.ranges.iter().try_for_each(|range| {
                    let first = range.container_id()?.get() << LOCAL_BITS | u64::from(range.first_local);
                    self.add(table, first, range.count, false)
                })
            }),
            Content::Deleted => {
                rows::<DeletedRow>(view, table, &[])?.try_for_each(|row| self.add_spans(table, &row?.1.ranges))
            }
            Content::Pinned => {
                rows::<PinnedRow>(view, table, &[])?.try_for_each(|row| self.add_spans(table, &row?.1.ranges))
            }
            Content::NoBlocks => Ok(()),
        }
    }

    fn add_key(&mut self, table: Table, row: &KeyRow, is_needed: bool) -> Result<()> {
        self.references.keys += 1;
        self.add_slices(table, &row.content.slices, is_needed)
    }

    fn add_spans(&mut self, table: Table, spans: &[BlockSpan]) -> Result<()> {
        spans.iter().try_for_each(|span| self.add(table, span.first, span.extra_count.saturating_add(1), false))
    }

    fn add_slices(&mut self, table: Table, slices: &[Slice], is_needed: bool) -> Result<()> {
        slices.iter().try_for_each(|slice| self.add(table, slice.block, 1, is_needed))
    }

    fn add(&mut self, table: Table, first: u64, count: u32, is_needed: bool) -> Result<()> {
        let first = BlockId::new(first).ok_or_else(|| corrupt(table, format_args!("invalid block ID {first:#x}")))?;
        let container = first.container().get();
        let References { containers, end, .. } = &mut self.references;
        if container >= *end || container < self.selection.from && !self.selection.listed.contains(&container) {
            return Ok(());
        }
        let count_before = containers.len();
        let entry = containers.entry(container).or_default();
        let size_before = entry.size();
        let set = if is_needed { &mut entry.needed } else { &mut entry.reserved };
        set.insert(first.local(), count);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_has_its_content_listed() {
        let listed: BTreeSet<Table> = CONTENTS.iter().map(|(table, _)| *table).collect();
        assert_eq!(listed, TABLES.iter().map(|(table, _)| *table).collect());
    }
}
