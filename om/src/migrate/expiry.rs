//! The lifecycle rules and multipart uploads that predate the [indexes of expiry](crate::tables::expiry). Nothing of
//! them expires until it is indexed.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::Read;
use ozone_proto::om::v1::SettingKind;

use crate::core::CoreError;
use crate::core::blocks::purge::next_rows;
use crate::core::lifecycle::rules;
use crate::core::transaction::Tx;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::expiry::{self, BackfillRow};
use crate::tables::upload::{self, UploadRow};
use crate::tables::{decode, encode, lifecycle, meta, setting};

pub(super) fn has_unindexed_rules(view: &dyn Read, row: &BucketRow) -> Result<bool, CoreError> {
    Ok(row.lifecycle_revision == 0 && row.settings_revision != 0 && !rules::read(view, BucketId(row.id))?.is_empty())
}

pub(super) fn index_rules(tx: &mut Tx<'_>, id: BucketId) -> Result<(), CoreError> {
    let Some(mut row) = bucket::by_id(tx.view, id)? else { return Ok(()) };
    // This row has the position of the daily scan that the index replaces.
    tx.batch.delete(lifecycle::TABLE, lifecycle::key(id).to_vec());
    let document = setting::get(tx.view, id, SettingKind::Lifecycle)?;
    tx.change_rules(&mut row, document)?;
    tx.put_bucket(&row)
}

pub(super) fn has_unindexed_uploads(view: &dyn Read) -> Result<bool, CoreError> {
    Ok(!expiry::upload_ages_backfill(view)?.done)
}

pub(super) fn index_uploads(tx: &mut Tx<'_>) -> Result<(), CoreError> {
    let after = expiry::upload_ages_backfill(tx.view)?.cursor;
    let (rows, has_more) = next_rows(tx.view, upload::TABLE, &[], &after, tx.view.limits.migrated_rows)?;
    put_upload_progress(tx, rows.last().filter(|_| has_more).map(|(row_key, _)| row_key.clone()));
    for (row_key, value) in rows {
        let row: UploadRow = decode(upload::TABLE, value)?;
        tx.batch.put(expiry::TABLE, expiry::upload_age_key(row.initiated_ms, &row_key), Bytes::new());
    }
    Ok(())
}

/// Stores the row key of the last indexed upload, or `None` if all are indexed.
pub(super) fn put_upload_progress(tx: &mut Tx<'_>, cursor: Option<Bytes>) {
    let progress = BackfillRow { done: cursor.is_none(), cursor: cursor.unwrap_or_default() };
    tx.batch.put(meta::TABLE, expiry::UPLOAD_AGES_BACKFILL, encode(&progress));
}
