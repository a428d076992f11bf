//! Adds the entries of a bucket that predates the inode index to it.

use ozone_common::id::BucketId;

use crate::core::CoreError;
use crate::core::blocks::purge::next_rows;
use crate::core::transaction::Tx;
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::{decode, inode};

/// Returns whether the index may lack entries of the bucket.
pub(crate) fn lacks_inode_index(bucket: &BucketRow) -> bool {
    bucket.layout() == Layout::FileSystemOptimized && bucket.link.is_none() && !bucket.is_indexed
}

/// Adds the next entries of a bucket to the index. An entry that moves behind the scan is not missed, because its
/// rename indexes it.
pub(super) fn index(tx: &mut Tx<'_>, id: BucketId) -> Result<(), CoreError> {
    let Some(mut bucket) = bucket::by_id(tx.view, id)? else { return Ok(()) };
    let (rows, has_more) =
        next_rows(tx.view, key::TABLE, &key::key(id, b""), &bucket.index_cursor, tx.view.limits.migrated_rows)?;
    for (row_key, value) in rows {
        let row: KeyRow = decode(key::TABLE, value)?;
        inode::put(&mut tx.batch, row.inode(), id, key::split(&row_key)?.1);
        bucket.index_cursor = row_key;
    }
    if !has_more {
        bucket.is_indexed = true;
        bucket.index_cursor.clear();
    }
    tx.put_bucket(&bucket)
}
