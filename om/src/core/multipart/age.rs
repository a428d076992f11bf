//! The index of multipart uploads by age, from which the leader finds those that exceed `om.multipart_upload_ttl`.

use bytes::Bytes;
use ozone_proto::om::v1::om_response::Op;

use crate::core::CoreError;
use crate::core::directories::inodes::check_enabled;
use crate::core::maintenance::purge::next_rows;
use crate::core::transaction::{Tx, empty_response};
use crate::tables::expiry::{self, BackfillRow};
use crate::tables::upload::{self, UploadRow};
use crate::tables::{Feature, decode, encode, meta};

impl Tx<'_> {
    /// Stores the row of an upload and adds it to the index.
    pub fn put_upload(&mut self, row_key: &[u8], row: &UploadRow) {
        self.batch.put(upload::TABLE, row_key.to_vec(), encode(row));
        if self.has(Feature::ExpiryIndex) {
            self.batch.put(expiry::TABLE, expiry::upload_age_key(row.initiated_ms, row_key), Bytes::new());
        }
    }

    /// Deletes the row of an upload that was started at `initiated_ms`, and removes it from the index.
    pub fn delete_upload(&mut self, row_key: &[u8], initiated_ms: u64) {
        self.batch.delete(upload::TABLE, row_key.to_vec());
        if self.has(Feature::ExpiryIndex) {
            self.batch.delete(expiry::TABLE, expiry::upload_age_key(initiated_ms, row_key));
        }
    }
}

/// Adds the next `limit` uploads to the index.
///
/// # Errors
/// `NotSupported` until an admin finalizes the upgrade.
pub(crate) fn backfill(tx: &mut Tx<'_>, limit: usize) -> Result<Op, CoreError> {
    check_enabled(tx)?;
    let progress = expiry::upload_ages_backfill(tx.view)?;
    if progress.done {
        return Ok(empty_response());
    }
    let (rows, has_more) = next_rows(tx.view, upload::TABLE, &[], &progress.cursor, limit)?;
    let cursor = rows.last().filter(|_| has_more).map(|(row_key, _)| row_key.clone()).unwrap_or_default();
    for (row_key, value) in rows {
        let row: UploadRow = decode(upload::TABLE, value)?;
        tx.batch.put(expiry::TABLE, expiry::upload_age_key(row.initiated_ms, &row_key), Bytes::new());
    }
    tx.batch.put(meta::TABLE, expiry::UPLOAD_AGES_BACKFILL, encode(&BackfillRow { done: !has_more, cursor }));
    Ok(empty_response())
}
