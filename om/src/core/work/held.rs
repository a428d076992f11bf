//! Finds out whether a copy would free an object's old blocks, or whether something holds them.

use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;

use super::task::Object;
use crate::core::CoreError;
use crate::core::blocks::freed::{UNKNOWN_BIRTH, birth};
use crate::core::buckets::quota::bucket_used_bytes;
use crate::tables::bucket::BucketRow;
use crate::tables::hold::{self, HoldRow};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::pinned::{self, Lifetime, Window};
use crate::tables::usage;

/// The holds on freed blocks: the pins of backups, and a restore that was not released.
pub(crate) struct Holds {
    holds: Vec<(String, HoldRow)>,
    windows: Vec<Window>,
}

impl Holds {
    pub fn read(view: &dyn Read) -> Result<Self, CoreError> {
        Ok(Self { holds: hold::all(view)?, windows: pinned::windows(view)? })
    }

    /// Returns whether a hold without a window keeps all blocks that are freed now.
    fn keep_everything(&self) -> bool {
        self.holds.iter().any(|(_, hold)| !pinned::has_window(&self.windows, hold.from_sequence))
    }

    /// Returns whether a hold may keep some of the object's blocks if they are freed now.
    pub(super) fn keep_object(&self, Object { row, .. }: &Object) -> bool {
        // The blocks of parts, and of spilled slices, are in other rows.
        let is_complete = row.content.upload.is_empty() && row.content.spilled_slices == 0;
        let first =
            row.content.slices.iter().map(|slice| birth(slice, row.identity.generation)).min().filter(|_| is_complete);
        let lifetime = Lifetime { born: first.unwrap_or(UNKNOWN_BIRTH), freed: u64::MAX };
        self.keep_everything() || self.windows.iter().any(|window| window.holds(lifetime))
    }

    /// Returns whether a hold may keep blocks of the bucket.
    pub fn keep_bucket(&self, bucket: &BucketRow) -> bool {
        self.keep_everything() || self.holds.iter().any(|(_, hold)| hold.created_ms >= bucket.created_ms)
    }
}

/// Returns the most bytes after replication that a bucket's usage counts, and that rewriting its objects would not free
/// because they share blocks. Nothing records which buckets have the cluster's copies.
pub(crate) fn shared_bytes_max(view: &dyn Read, bucket: &BucketRow) -> Result<u64, CoreError> {
    let used = bucket_used_bytes(bucket, &usage::get(view, BucketId(bucket.id), DirectoryId::ROOT)?);
    Ok(meta::get(view, GlobalCounter::CopiedBytes)?.min(used))
}
