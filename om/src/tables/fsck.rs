//! The state of the consistency check that outlives a leader.
//!
//! These rows share the `meta` table, so that a member that runs an older build can still apply them.

use bytes::Bytes;
use ozone_kvstore::{Batch, Read, Result};

use super::{encode, meta};

/// The row key of the [`ProgressRow`].
pub const PROGRESS: &[u8] = b"fsck";
/// The row key of the number of commands that have added differences to counters, a big-endian `u64`.
const REPAIRS: &[u8] = b"fsck_repairs";
/// The row key of the number of blocks that the checks have found lost, a big-endian `u64`.
const LOST: &[u8] = b"fsck_lost";

/// How far an unfinished check has come. Tags 1–10 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ProgressRow {
    /// The check's ID.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The number of rollbacks that the OM had accepted when the check started.
    #[prost(uint64, tag = "2")]
    pub recovery: u64,
    /// Start time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub started_ms: u64,
    /// The lowest container ID that has not been checked.
    #[prost(uint64, tag = "4")]
    pub next_container: u64,
    /// The containers below `next_container` that may have findings. Findings are not stored, so these containers are
    /// checked again.
    #[prost(uint64, repeated, tag = "5")]
    pub recheck: Vec<u64>,
    /// The row key of a bucket up to which all usage counters are correct.
    #[prost(bytes = "bytes", tag = "6")]
    pub last_bucket: Bytes,
    /// Number of keys scanned.
    #[prost(uint64, tag = "7")]
    pub keys: u64,
    /// Number of blocks checked.
    #[prost(uint64, tag = "8")]
    pub blocks: u64,
    /// Number of containers checked.
    #[prost(uint64, tag = "9")]
    pub containers: u64,
    /// Number of those containers of which a member could not be listed.
    #[prost(uint64, tag = "10")]
    pub containers_partly_listed: u64,
}

/// Reads the progress of the latest check, unless that check has finished.
pub fn progress(view: &dyn Read) -> Result<Option<ProgressRow>> {
    super::get(view, meta::TABLE, PROGRESS)
}

/// Stores or deletes the progress.
pub fn put_progress(batch: &mut Batch, row: Option<&ProgressRow>) {
    match row {
        Some(row) => batch.put(meta::TABLE, PROGRESS, encode(row)),
        None => batch.delete(meta::TABLE, PROGRESS),
    }
}

/// Reads the number of commands that have added differences to counters.
pub fn repairs(view: &dyn Read) -> Result<u64> {
    meta::get_count(view, REPAIRS)
}

/// Stores the number of commands that have added differences to counters.
pub fn put_repairs(batch: &mut Batch, count: u64) {
    batch.put(meta::TABLE, REPAIRS, count.to_be_bytes().to_vec());
}

/// Reads the number of lost blocks, which only a site that replicates stores.
pub fn lost_blocks(view: &dyn Read) -> Result<u64> {
    meta::get_count(view, LOST)
}

/// Stores the number of lost blocks.
pub fn put_lost_blocks(batch: &mut Batch, count: u64) {
    batch.put(meta::TABLE, LOST, count.to_be_bytes().to_vec());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::test_support::check_example;

    #[test]
    fn progress_matches_the_documented_example() {
        let row = ProgressRow { id: 1, started_ms: 1000, next_container: 9, recheck: vec![7], ..Default::default() };
        check_example(&row, "fsck");
    }
}
