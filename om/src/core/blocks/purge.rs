//! Commands that the leader's background tasks log to purge deleted blocks and reclaim the parts of deleted uploads.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Table};
use ozone_proto::om::v1::om_response::Op;

use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, Hint};
use crate::tables::deleted::{self, DeletedPartsRow, DeletedRow};
use crate::tables::key::replication_of;
use crate::tables::part::{self, PartRow};
use crate::tables::pinned::PinnedRow;
use crate::tables::upload::UploadId;
use crate::tables::{corrupt, decode, encode};

/// Removes the rows `from..=through` of `deleted` with one range delete, after the SCM has accepted their blocks.
pub(crate) fn remove_purged(tx: &mut Tx<'_>, from: u64, through: u64) -> Result<Op, CoreError> {
    let end = through.checked_add(1).filter(|end| *end > from);
    let end = end.ok_or_else(|| Error::invalid(format!("invalid purge range {from} to {through}")))?;
    tx.batch.delete_range(deleted::TABLE, deleted::key(from).to_vec(), deleted::key(end).to_vec());
    Ok(empty_response())
}

/// Takes `blocks`, which are sorted, out of the rows `from..=through` of `deleted` and queues them again.
pub(crate) fn defer(tx: &mut Tx<'_>, from: u64, through: u64, blocks: &[u64]) -> Result<Op, CoreError> {
    debug_assert!(blocks.is_sorted(), "the blocks to defer must be sorted");
    let from = deleted::key(from);
    let through = deleted::key(through);
    let view = tx.view;
    let forward = ozone_kvstore::Direction::Forward;
    for entry in view.scan(deleted::TABLE, Bound::Included(&from[..]), Bound::Included(&through[..]), forward)? {
        let (key, value) = entry?;
        let row: DeletedRow = decode(deleted::TABLE, value)?;
        let (kept, deferred) = deleted::split_off(&row.ranges, blocks);
        if deferred.is_empty() {
            continue;
        }
        tx.requeue(PinnedRow { bytes: 0, ranges: deferred });
        match kept.is_empty() {
            true => tx.batch.delete(deleted::TABLE, key),
            false => tx.batch.put(deleted::TABLE, key, encode(&DeletedRow { ranges: kept, ..row })),
        }
    }
    Ok(empty_response())
}

/// Moves the blocks of at most `limit` parts of the first queued upload to `deleted`. Removes the upload from the queue
/// once it has no parts left.
pub(crate) fn reclaim_parts(tx: &mut Tx<'_>, limit: usize) -> Result<Op, CoreError> {
    let first =
        tx.view.scan(deleted::PARTS, Bound::Unbounded, Bound::Unbounded, ozone_kvstore::Direction::Forward)?.next();
    let Some((queue_key, value)) = first.transpose()? else {
        return Ok(empty_response());
    };
    let mut row: DeletedPartsRow = decode(deleted::PARTS, value)?;
    let upload =
        UploadId::from_slice(&row.upload).ok_or_else(|| corrupt(deleted::PARTS, "upload id is not 16 bytes long"))?;
    let prefix = part::prefix(BucketId(row.bucket), upload);
    let (rows, mut more) = next_rows(tx.view, part::TABLE, &prefix, &row.cursor, limit)?;
    for (key, value) in rows {
        if tx.is_full() {
            more = true;
            break;
        }
        let part: PartRow = decode(part::TABLE, value)?;
        tx.delay_frees(row.not_before_ms);
        tx.free_part(BucketId(row.bucket), &part, replication_of(row.replication))?;
        tx.batch.delete(part::TABLE, key.clone());
        row.cursor = key;
    }
    if more {
        tx.batch.put(deleted::PARTS, queue_key, encode(&row));
        tx.hints.push(Hint::DeletedParts);
    } else {
        tx.unindex_parts(BucketId(row.bucket), upload)?;
        tx.batch.delete(deleted::PARTS, queue_key);
    }
    Ok(empty_response())
}

/// Returns up to `limit` rows under `prefix` that come after the key `cursor`, and whether more rows follow.
pub(crate) fn next_rows(
    view: &dyn Read,
    table: Table,
    prefix: &[u8],
    cursor: &[u8],
    limit: usize,
) -> Result<(Vec<(Bytes, Bytes)>, bool), CoreError> {
    let after = if cursor.is_empty() { Bound::Unbounded } else { Bound::Excluded(cursor) };
    let mut rows = view.scan_prefix(table, prefix, after)?;
    let taken = rows.by_ref().take(limit.max(1)).collect::<Result<_, _>>()?;
    Ok((taken, rows.next().transpose()?.is_some()))
}
