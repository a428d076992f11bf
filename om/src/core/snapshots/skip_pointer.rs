//! Skip pointers, which let a snapshot's listing jump over the keys that were written after the snapshot.
//!
//! In a bucket with snapshots, one in [`SAMPLE_INTERVAL`] key rows gets a pointer when it is written. The pointer is
//! the next name whose row may be as old as the bucket's latest snapshot. New rows are always newer than every existing
//! snapshot, so a pointer remains valid for that snapshot and all earlier ones, and is never updated. A bucket without
//! snapshots has no pointers.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::checksum::crc32c;
use ozone_common::id::BucketId;
use ozone_kvstore::Read;

use crate::core::CoreError;
use crate::tables::decode;
use crate::tables::key::{self, KeyRow};

/// One in this many names has a pointer. A listing reads about this many rows before it can jump.
const SAMPLE_INTERVAL: u32 = 16;
/// LIMIT: rows that a write reads to compute a pointer. At the limit, the pointer targets the last row read, which
/// costs a listing one more jump.
const ROWS_MAX: usize = 256;

/// Returns the pointer for a row that is being written under `name`, or `None` if the name is not in the sample. An
/// empty pointer means the end of the bucket. `snapshot` is the sequence number of the bucket's latest snapshot.
pub(super) fn pointer(
    view: &dyn Read,
    bucket: BucketId,
    name: &[u8],
    snapshot: u64,
) -> Result<Option<Bytes>, CoreError> {
    // The multiplication breaks up the patterns that a CRC has over numbered names.
    if crc32c(name).wrapping_mul(0x9e37_79b1) > u32::MAX / SAMPLE_INTERVAL {
        return Ok(None);
    }
    let rows = view.scan_prefix(key::TABLE, &key::key(bucket, b""), Bound::Excluded(&key::key(bucket, name)))?;
    for (index, entry) in rows.enumerate() {
        let (row_key, value) = entry?;
        let row: KeyRow = decode(key::TABLE, value)?;
        if row.since() <= snapshot || index == ROWS_MAX {
            return Ok(Some(row_key.slice(8..)));
        }
        // This row was written after the snapshot, so its pointer holds for the snapshot.
        if row.identity.skip_to.is_some() {
            return Ok(row.identity.skip_to);
        }
    }
    Ok(Some(Bytes::new()))
}

/// Returns a description of each pointer that would make a listing skip a row of a snapshot.
#[cfg(any(test, feature = "test-util"))]
pub(in crate::core) fn check(view: &dyn Read) -> ozone_kvstore::Result<Vec<String>> {
    let mut violations = Vec::new();
    for entry in view.scan_prefix(key::TABLE, b"", Bound::Unbounded)? {
        let (row_key, value) = entry?;
        let row: KeyRow = decode(key::TABLE, value)?;
        let Some(to) = &row.identity.skip_to else { continue };
        let bucket = BucketId(crate::tables::split_u64(key::TABLE, &row_key)?.0);
        let snapshot = crate::tables::snapshot::latest_before(view, bucket, row.since())?;
        for later in view.scan_prefix(key::TABLE, &key::key(bucket, b""), Bound::Excluded(&row_key))? {
            let (later_key, value) = later?;
            if !to.is_empty() && later_key[8..] >= to[..] {
                break;
            }
            if decode::<KeyRow>(key::TABLE, value)?.since() <= snapshot {
                violations
                    .push(format!("the skip pointer of {row_key:?} hides {later_key:?} from snapshot {snapshot}"));
            }
        }
    }
    Ok(violations)
}
