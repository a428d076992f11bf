//! Starts and cancels the conversion of a bucket.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::replication::Replication;

use crate::core::CoreError;
use crate::core::buckets::replication;
use crate::core::command::Address;
use crate::core::transaction::{Tx, find_bucket_or_link};
use crate::tables::bucket::BucketRow;
use crate::tables::key::replication_of;
use crate::tables::work::Amount;

/// Sets a bucket's replication, or only checks that the caller could. Returns the bucket's row afterwards.
fn set_replication(tx: &mut Tx<'_>, address: &Address, new: Option<Replication>) -> Result<BucketRow, CoreError> {
    let bucket = find_bucket_or_link(tx.view, address)?;
    // The number of members only affects the response, which is not used.
    replication::set(tx, address, new.unwrap_or_else(|| replication_of(bucket.replication)), 0)?;
    Ok(tx.latest_bucket(BucketId(bucket.id))?.unwrap_or(bucket))
}

pub(super) fn start(
    tx: &mut Tx<'_>,
    address: &Address,
    replication: Option<Replication>,
    copy_retained: bool,
) -> Result<(), CoreError> {
    let bucket = set_replication(tx, address, replication)?;
    let stamp = tx.stamp;
    let is_admins = tx.caller.admin;
    let ledger = tx.ledger(&bucket)?;
    let state = &mut ledger.state;
    state.is_admins = is_admins;
    state.is_converting = true;
    state.is_cancelled = false;
    state.copies_retained = copy_retained;
    state.started = stamp.sequence;
    state.started_ms = stamp.now_ms;
    state.done = Amount::default();
    state.queue_cursor = Some(Bytes::new());
    ledger.recount();
    Ok(())
}

pub(super) fn cancel(tx: &mut Tx<'_>, address: &Address) -> Result<(), CoreError> {
    let bucket = set_replication(tx, address, None)?;
    let ledger = tx.ledger(&bucket)?;
    if ledger.state.is_converting {
        ledger.state.is_converting = false;
        ledger.state.is_cancelled = true;
        ledger.state.queue_cursor.take_if(|_| !bucket.encrypts_objects());
        ledger.review();
    }
    Ok(())
}
