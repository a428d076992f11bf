//! The restore from a backup that an admin has not released yet (docs/operations/recovery.md).
//!
//! `meta`: `restore` → [`RestoreRow`]. The row comes with a hold on the whole queue of deleted blocks, because the
//! restored grants and uploads expire although their blocks may have been committed after the backup.

use ozone_kvstore::{Batch, Read, Result};

use super::hold::{self, HoldRow};
use super::{encode, meta};

const KEY: &[u8] = b"restore";
/// The name of the hold.
pub const HOLD: &str = "restore";

/// A restore. Tags 1–4 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct RestoreRow {
    /// The ID of the backup.
    #[prost(string, tag = "1")]
    pub backup: String,
    /// The time of the backup, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// Whether the OM has accepted the loss of its later history. Until then it refuses changes.
    #[prost(bool, tag = "3")]
    pub is_accepted: bool,
    /// The sequence number up to which the revocations of the replaced state were repeated, or 0. Since layout
    /// version 5.
    #[prost(uint64, tag = "4")]
    pub carried_sequence: u64,
}

/// Returns the restore whose hold is in force, if any.
pub fn get(view: &dyn Read) -> Result<Option<RestoreRow>> {
    super::get(view, meta::TABLE, KEY)
}

pub(crate) fn put(batch: &mut Batch, row: &RestoreRow) {
    batch.put(meta::TABLE, KEY, encode(row));
}

/// Removes the restore and its hold.
pub(crate) fn remove(batch: &mut Batch) {
    batch.delete(meta::TABLE, KEY);
    hold::delete(batch, HOLD);
}

/// Adds the rows with which an OM that is restored from a backup accepts its older state by itself, and frees no blocks
/// until an admin releases them.
pub(crate) fn begin(batch: &mut Batch, row: &RestoreRow) {
    put(batch, row);
    hold::put(batch, HOLD, &HoldRow { from_sequence: 0, created_ms: row.created_ms, expires_ms: 0 });
}
