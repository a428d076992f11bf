//! The concat of layout version 4, in which no copy can share a block. A source gives its blocks up instead.

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_kvstore::Read;

use crate::core::CoreError;
use crate::core::directories::path::Entry;
use crate::core::statistics::count::Sign;
use crate::core::transaction::Tx;
use crate::tables::part;

/// Returns whether no source is encrypted, or may be shown by a snapshot.
pub(crate) fn can_move(tx: &mut Tx<'_>, bucket: BucketId, sources: &[Entry]) -> Result<bool, CoreError> {
    for Entry { location, row } in sources {
        if row.encryption().is_some() || tx.holder(bucket, &location.name, row, 0)?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes the rows of a source without freeing its blocks.
pub(crate) fn remove_moved(tx: &mut Tx<'_>, bucket: BucketId, source: &Entry) -> Result<(), CoreError> {
    let Entry { location, row } = source;
    if let Some(upload) = row.upload_id()? {
        for entry in tx.view.scan_prefix(part::TABLE, &part::prefix(bucket, upload), Bound::Unbounded)? {
            tx.batch.delete(part::TABLE, entry?.0);
        }
        tx.unindex_parts(bucket, upload)?;
    }
    tx.delete_entry(bucket, location, row)?;
    tx.count_entry(bucket, location, row, Sign::Subtract)
}
