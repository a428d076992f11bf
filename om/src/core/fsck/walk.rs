//! Visits every row that refers to a block. A block that this scan misses would be freed as an orphan, and an owner
//! that it misses would lower the block's count.

use bytes::Bytes;
use ozone_common::id::{BlockId, BucketId, LOCAL_BITS};
use ozone_kvstore::{Read, Result, Table};

use super::rows;
use crate::core::snapshots::holder;
use crate::tables::copied::CopiedRow;
use crate::tables::deleted::{BlockSpan, DeletedRow};
use crate::tables::grant::GrantRow;
use crate::tables::key::KeyRow;
use crate::tables::part::PartRow;
use crate::tables::past::PastRow;
use crate::tables::pinned::{self, PinnedRow};
use crate::tables::shared::{Lineage, SharedRow};
use crate::tables::upload::UploadId;
use crate::tables::version::VersionRow;
use crate::tables::{
    TABLES, acl, bucket, copied, corrupt, delegation, deleted, event, grant, identity, inode, key, ldap_entry,
    lifecycle, meta, open, part, past, period, ranger, schedule, secret, setting, shared, site, snapshot,
    snapshot_restore, split_u64, upload, usage, value, version, volume, work,
};

/// How the rows of a table refer to blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Content {
    Restores,
    Copies,
    Parts,
    Keys,
    Versions,
    Past,
    Grants,
    Deleted,
    Pinned,
    /// The rows contain no block IDs. They may name rows of the other tables, which then stay until they are freed.
    NoBlocks,
}

/// The content of every table. The length makes a new table a compile error until it is listed here.
///
/// ORDER: the tables are in the order of the variants of [`Reference`].
const CONTENTS: [(Table, Content); TABLES.len()] = [
    (shared::TABLE, Content::Restores),
    (copied::TABLE, Content::Copies),
    (part::TABLE, Content::Parts),
    (key::TABLE, Content::Keys),
    (version::TABLE, Content::Versions),
    (past::TABLE, Content::Past),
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

/// The bucket of a row.
#[derive(Clone, Copy)]
pub(super) struct Bucket {
    pub id: BucketId,
    /// Whether the removal of an owner reads the bucket's rows in `shared_block`.
    pub has_restores: bool,
}

/// A row that refers to blocks. The variants are visited in this order.
#[derive(Clone, Copy)]
pub(super) enum Reference<'a> {
    /// The number of a lineage's owners after the first.
    Restores(Bucket, Lineage, u64),
    /// The copies of a block.
    Copies(u64, CopiedRow),
    Part(Bucket, UploadId, &'a PartRow),
    Key {
        bucket: Bucket,
        row: &'a KeyRow,
        /// Whether the row's blocks must exist.
        is_needed: bool,
        /// The data that is freed with the row.
        owned: Option<&'a KeyRow>,
    },
    /// The first ID of a grant's range, and their number.
    Granted(u64, u32),
    /// The key and the blocks of a row in `deleted` or `pinned`.
    Freed(&'a Bytes, &'a [BlockSpan]),
}

/// Calls `visit` with each reference and its table. `view` must be a snapshot.
///
/// # Errors
/// Fails if any row that may refer to a block is unreadable.
pub(super) fn walk(view: &dyn Read, mut visit: impl FnMut(Table, Reference<'_>) -> Result<()>) -> Result<()> {
    CONTENTS.into_iter().try_for_each(|(table, content)| walk_table(view, table, content, |it| visit(table, it)))
}

/// Validates the ID of a block in a row of `table`.
pub(super) fn block_id(table: Table, id: u64) -> Result<BlockId> {
    BlockId::new(id).ok_or_else(|| corrupt(table, format_args!("invalid block ID {id:#x}")))
}

fn walk_table(
    view: &dyn Read,
    table: Table,
    content: Content,
    mut visit: impl FnMut(Reference<'_>) -> Result<()>,
) -> Result<()> {
    let mut latest: Option<Bucket> = None;
    let mut bucket_of = |row_key: &[u8]| -> Result<Bucket> {
        let id = BucketId(split_u64(table, row_key)?.0);
        Ok(match latest.filter(|latest| latest.id == id) {
            Some(bucket) => bucket,
            None => {
                let has_restores = bucket::by_id(view, id)?.is_none_or(|row| row.shares_blocks);
                *latest.insert(Bucket { id, has_restores })
            }
        })
    };
    match content {
        Content::Restores => rows::<SharedRow>(view, table, &[])?.try_for_each(|entry| {
            let (row_key, row) = entry?;
            visit(Reference::Restores(bucket_of(&row_key)?, Lineage::from_key(&row_key)?, row.extra_owners))
        }),
        Content::Copies => rows::<CopiedRow>(view, table, &[])?.try_for_each(|entry| {
            let (row_key, row) = entry?;
            visit(Reference::Copies(split_u64(table, &row_key)?.0, row))
        }),
        Content::Parts => rows::<PartRow>(view, table, &[])?.try_for_each(|entry| {
            let (row_key, row) = entry?;
            visit(Reference::Part(bucket_of(&row_key)?, part::split(&row_key)?.1, &row))
        }),
        Content::Keys => rows::<KeyRow>(view, table, &[])?.try_for_each(|entry| {
            let (row_key, row) = entry?;
            visit(Reference::Key { bucket: bucket_of(&row_key)?, row: &row, is_needed: true, owned: Some(&row) })
        }),
        Content::Versions => rows::<VersionRow>(view, table, &[])?.try_for_each(|entry| {
            let (row_key, version) = entry?;
            let row = version.into_row();
            visit(Reference::Key { bucket: bucket_of(&row_key)?, row: &row, is_needed: true, owned: Some(&row) })
        }),
        Content::Past => rows::<PastRow>(view, table, &[])?.try_for_each(|entry| {
            let (row_key, past) = entry?;
            let Some(row) = &past.row else { return Ok(()) };
            let bucket = bucket_of(&row_key)?;
            let name = past::split(&row_key)?.0;
            // The data of a row that no snapshot shows may have been freed together with a newer row.
            let is_needed = !row.content.slices.is_empty()
                && holder::find(view, bucket.id, (&name, row), row.since()..past.removed)?.is_some();
            visit(Reference::Key { bucket, row, is_needed, owned: past.owned_data()?.as_ref() })
        }),
        Content::Grants => rows::<GrantRow>(view, table, &[])?.try_for_each(|entry| {
            entry?.1.ranges.iter().try_for_each(|range| {
                let first = range.container_id()?.get() << LOCAL_BITS | u64::from(range.first_local);
                visit(Reference::Granted(first, range.count))
            })
        }),
        Content::Deleted => rows::<DeletedRow>(view, table, &[])?
            .try_for_each(|entry| entry.and_then(|(row_key, row)| visit(Reference::Freed(&row_key, &row.ranges)))),
        Content::Pinned => rows::<PinnedRow>(view, table, &[])?
            .try_for_each(|entry| entry.and_then(|(row_key, row)| visit(Reference::Freed(&row_key, &row.ranges)))),
        Content::NoBlocks => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_table_has_its_content_listed() {
        let listed: BTreeSet<Table> = CONTENTS.iter().map(|(table, _)| *table).collect();
        assert_eq!(listed, TABLES.iter().map(|(table, _)| *table).collect());
    }
}
