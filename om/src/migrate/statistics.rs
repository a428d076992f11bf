//! Adds the keys of a bucket that predates the statistics to them.
//!
//! The bucket's row has a cursor, and the statistics contain exactly the keys whose rows sort up to it. Every command
//! observes that rule, so keys can be written, renamed and deleted during the backfill. Renaming or deleting a
//! directory moves its recorded counters, whatever part of its contents they cover.

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;

use crate::core::CoreError;
use crate::core::blocks::purge::next_rows;
use crate::core::statistics::count::Sign;
use crate::core::transaction::Tx;
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::usage::UsageRow;
use crate::tables::{decode, past, split_u64};

/// LIMIT: usage rows after which a command stops, because each of them costs much more than a key.
const USAGE_ROWS_MAX: usize = 128;

/// Returns whether the statistics may lack keys of the bucket.
pub(crate) fn lacks_statistics(bucket: &BucketRow) -> bool {
    bucket.link.is_none() && !bucket.has_statistics
}

/// Returns the name up to which the bucket's keys are in the statistics, or `None` if all are.
pub(crate) fn statistics_cursor(bucket: &BucketRow) -> Option<&Bytes> {
    (!bucket.has_statistics).then_some(&bucket.statistics_cursor)
}

/// Returns whether the statistics cover the key that is stored under `name`.
pub(crate) fn is_counted(bucket: &BucketRow, name: &[u8]) -> bool {
    statistics_cursor(bucket).is_none_or(|cursor| name <= &cursor[..])
}

/// Adds the next entries of a bucket to the statistics.
pub(super) fn count(tx: &mut Tx<'_>, id: BucketId) -> Result<(), CoreError> {
    let Some(mut bucket) = bucket::by_id(tx.view, id)? else { return Ok(()) };
    // No key has an empty name, so the first scan skips nothing.
    let after = key::key(id, &bucket.statistics_cursor);
    let (rows, mut has_more) =
        next_rows(tx.view, key::TABLE, &key::key(id, b""), &after, tx.view.limits.migrated_rows)?;
    let mut directory = (DirectoryId::ROOT, Some(Vec::new()));
    for (row_key, value) in rows {
        if tx.usage_row_count() >= USAGE_ROWS_MAX {
            has_more = true;
            break;
        }
        let name = key::split(&row_key)?.1;
        let row = decode::<KeyRow>(key::TABLE, value)?;
        bucket.statistics_cursor = row_key.slice_ref(name);
        if row.is_subdirectory() {
            continue;
        }
        if bucket.layout() == Layout::FileSystemOptimized {
            let parent = DirectoryId(split_u64(key::TABLE, name)?.0);
            if parent != directory.0 {
                directory = (parent, ancestry(tx.view, id, parent)?);
            }
        }
        if let Some(ancestors) = &directory.1 {
            tx.update_statistics(id, name, ancestors.iter().copied(), &UsageRow::with_size(&row), Sign::Add)?;
        }
    }
    if !has_more {
        bucket.has_statistics = true;
        bucket.statistics_cursor.clear();
    }
    tx.put_bucket(&bucket)
}

/// Returns a directory and its ancestors, outermost first and without the root. Returns `None` if it was deleted.
fn ancestry(view: &dyn Read, bucket: BucketId, directory: DirectoryId) -> Result<Option<Vec<DirectoryId>>, CoreError> {
    let mut current = directory;
    let mut found = Vec::new();
    while current != DirectoryId::ROOT {
        let Some(name) = past::directory_at(view, bucket, current, u64::MAX)? else { return Ok(None) };
        found.push(current);
        current = DirectoryId(split_u64(key::TABLE, &name)?.0);
    }
    found.reverse();
    Ok(Some(found))
}
