//! Version IDs that are assigned before their version is committed, so that S3 can report them early: when a multipart
//! upload starts, or while a slow copy is still running.
//!
//! Versions are stored and ordered by generation, which is known only at the commit. An assigned ID instead contains a
//! lower bound of that generation. A lookup scans the key's versions upwards from the bound, so it needs no index. The
//! commit ensures that the scan is short, and later commands cannot lengthen it, because new versions get higher
//! generations.

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_kvstore::{Direction, Read};

use crate::core::CoreError;
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::key::KeyRow;
use crate::tables::version::{self, AssignedId, VersionRow};
use crate::tables::{decode, past};

/// LIMIT: versions of a key that a lookup by assigned ID scans. One fewer may be written between the assignment of an
/// ID and its commit.
pub(super) const SCAN_MAX: usize = 100;

/// Returns the oldest noncurrent versions and delete markers that were written after `id` was assigned.
fn candidates<'a>(
    view: &'a dyn Read,
    bucket: BucketId,
    name: &[u8],
    id: AssignedId,
) -> Result<impl Iterator<Item = Result<VersionRow, CoreError>> + use<'a>, CoreError> {
    let newest = past::key(bucket, name, u64::MAX);
    let bound = past::key(bucket, name, id.after);
    let rows = view.scan(version::TABLE, Bound::Included(&newest), Bound::Excluded(&bound), Direction::Reverse)?;
    Ok(rows.take(SCAN_MAX).map(|entry| Ok(decode(version::TABLE, entry?.1)?)))
}

/// Looks up the noncurrent version with an assigned ID.
pub(super) fn find_noncurrent(
    view: &dyn Read,
    bucket: BucketId,
    name: &[u8],
    id: AssignedId,
) -> Result<Option<VersionRow>, CoreError> {
    for candidate in candidates(view, bucket, name, id)? {
        let candidate = candidate?;
        if candidate.row.as_ref().is_some_and(|row| row.identity.assigned_id == Some(id)) {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}

/// Returns whether a new version with this generation can have the ID `id`. `current` is the key's current row.
pub(crate) fn is_available(
    view: &dyn Read,
    bucket: &BucketRow,
    (name, current): (&[u8], Option<&KeyRow>),
    generation: u64,
    id: AssignedId,
) -> Result<bool, CoreError> {
    if bucket.versioning() != Versioning::Enabled || id.after >= generation {
        return Ok(false);
    }
    let mut concurrent: Vec<_> = current
        .filter(|row| row.identity.generation > id.after)
        .map(|row| row.identity.assigned_id)
        .into_iter()
        .collect();
    for candidate in candidates(view, BucketId(bucket.id), name, id)? {
        concurrent.push(candidate?.into_row().identity.assigned_id);
    }
    Ok(concurrent.len() < SCAN_MAX && !concurrent.contains(&Some(id)))
}
