//! Computes a replica's digest from a snapshot of the index.

use std::sync::Arc;

use ozone_common::Error;
use ozone_common::id::BlockId;

use super::Index;
use super::edit::digest_item;
use crate::format::digest::Digest;
use crate::replica_state::Replica;

/// Computes a replica's digest from the index and stores it. The digest includes deletes that happen concurrently.
///
/// # Errors
/// `VolumeFailed` if the index cannot be read or written.
pub(crate) fn compute_digest(index: &Index, replica: &Arc<Replica>) -> Result<(), Error> {
    let mut edit = index.edit();
    edit.begin_digest(replica);
    // ORDER: take the snapshot while holding the edit, so that each change is either in the snapshot or in the digest
    // delta.
    let snapshot = index.store().snapshot();
    drop(edit);
    let mut digest = Digest::default();
    index.visit_blocks(&*snapshot, replica.id, |block, row| {
        if row.is_final {
            digest.add_block(digest_item(block, &row));
        }
        Ok(())
    })?;
    index.visit_tombstones(&*snapshot, replica.id, |first, count| {
        let blocks = (0..u64::from(count)).filter_map(|i| BlockId::new(first.get() + i));
        blocks.for_each(|block| digest.add_tombstone(block));
    })?;
    drop(snapshot);
    let mut edit = index.edit();
    edit.end_digest(replica, digest);
    edit.commit()
}
