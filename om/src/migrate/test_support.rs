//! Produces the rows of earlier releases, for the tests of their migration and of the code that still reads them.

use bytes::Bytes;
use ozone_kvstore::{Batch, Op, Table};
use prost::Message;

use crate::core::statistics::invariants::without_statistics;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::deleted::{self, DeletedPartsRow};
use crate::tables::grant::{self, GrantRow};
use crate::tables::key::{self, Content, KeyRow, MetaRow, Metadata, Slice};
use crate::tables::part::{self, PartRow};
use crate::tables::snapshot::{self, ChangeRow, SnapshotRow};
use crate::tables::usage::{self, UsageRow};
use crate::tables::version::{self, VersionRow};
use crate::tables::{encode, expiry, inode, meta, pinned, work};

/// The last layout version without the inode index, the usage statistics and the indexes of expiry.
pub(crate) const WITHOUT_INDEXES: u32 = 1;
/// The last layout version without the indexes of snapshots and parts, the work table and the windows of pins.
pub(crate) const WITHOUT_WORK: u32 = 2;

/// Removes from a command's effects what the layout version `layout` did not store.
pub(crate) fn write_as(layout: u32, effects: &mut Batch) {
    effects.ops.retain_mut(|op| {
        let Op::Put { table, key, value } = op else { return true };
        (layout > WITHOUT_WORK || without_work(*table, key, value))
            && (layout > WITHOUT_INDEXES || without_indexes(*table, key, value))
    });
}

/// Replaces a row with the result of `change`, and returns whether there is one.
fn edit<M: Message + Default>(value: &mut Bytes, change: impl FnOnce(M) -> Option<M>) -> bool {
    change(M::decode(value.clone()).unwrap()).map(|row| *value = encode(&row)).is_some()
}

fn without_births(slices: Vec<Slice>) -> Vec<Slice> {
    slices.into_iter().map(|slice| Slice { committed: 0, ..slice }).collect()
}

fn old_key(row: KeyRow) -> KeyRow {
    let meta = row.metadata.meta.and_then(|meta| MetaRow { replication_chosen: 0, ..meta }.unless_empty());
    KeyRow {
        content: Content {
            slices: without_births(row.content.slices),
            has_fallback: false,
            rewritten: 0,
            ..row.content
        },
        metadata: Metadata { meta, ..row.metadata },
        ..row
    }
}

fn without_work(table: Table, row_key: &[u8], value: &mut Bytes) -> bool {
    match table {
        snapshot::MOVES | snapshot::RETAINED | snapshot::SCOPES | part::RUNS => false,
        work::TABLE | work::QUEUE | work::STATES => false,
        meta::TABLE => ![pinned::WINDOWS, b"deleted_bytes", b"user_bytes/"].iter().any(|it| row_key.starts_with(it)),
        bucket::TABLE => edit(value, |row| {
            Some(BucketRow { is_surveyed: false, is_searched_for_fragments: false, has_work: false, ..row })
        }),
        key::TABLE => edit(value, |row| Some(old_key(row))),
        version::TABLE => edit(value, |it: VersionRow| Some(VersionRow { row: it.row.map(old_key), ..it })),
        part::TABLE => {
            edit(value, |row: PartRow| Some(PartRow { slices: without_births(row.slices), has_fallback: false, ..row }))
        }
        snapshot::TABLE | snapshot::DIRECTORY_SNAPSHOTS => {
            edit(value, |row| Some(SnapshotRow { is_indexed: false, bytes: None, replicated_bytes: None, ..row }))
        }
        snapshot::CHANGES => {
            edit(value, |row: ChangeRow| (row.moved_inode == 0).then_some(ChangeRow { first_snapshot: 0, ..row }))
        }
        grant::TABLE => edit(value, |row| Some(GrantRow { charged_bytes: 0, ..row })),
        deleted::PARTS => edit(value, |row| Some(DeletedPartsRow { replication: 0, ..row })),
        _ => true,
    }
}

fn without_indexes(table: Table, row_key: &[u8], value: &mut Bytes) -> bool {
    match table {
        inode::TABLE | expiry::TABLE => false,
        meta::TABLE => row_key != expiry::UPLOAD_AGES_BACKFILL,
        bucket::TABLE => edit(value, |row| {
            let row = BucketRow { is_indexed: false, has_statistics: false, lifecycle_revision: 0, ..row };
            Some(BucketRow { posix_permissions: false, ..row })
        }),
        // Longer keys are those of prefixes and ranks.
        usage::TABLE => row_key.len() <= 16 && edit(value, |row: UsageRow| Some(without_statistics(row))),
        _ => true,
    }
}
