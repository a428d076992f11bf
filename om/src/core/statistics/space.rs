//! Splits the cluster's space by what it is used for. All figures come from counters, and are bytes after replication.

use std::collections::BTreeMap;
use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Read, Result};
use ozone_proto::om::v1::{PinSpace, Space};

use crate::tables::bucket::{self, BucketRow};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::usage::{self, UsageRow};
use crate::tables::{decode, deleted, hold, pinned};

/// Returns the whole split. Reads two rows for each bucket and for each pin.
pub(crate) fn read(view: &dyn Read) -> Result<Space> {
    let mut space = of_deleted_blocks(view)?;
    for entry in view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)? {
        let row: BucketRow = decode(bucket::TABLE, entry?.1)?;
        add_bucket(&mut space, &row, &usage::get(view, BucketId(row.id), DirectoryId::ROOT)?);
    }
    subtract_copies(view, &mut space)?;
    Ok(space)
}

/// Returns the space that belongs to no bucket: that of the pins and of the delete queue.
pub(crate) fn of_deleted_blocks(view: &dyn Read) -> Result<Space> {
    let windows = pinned::windows(view)?;
    let mut shares: BTreeMap<u64, u64> =
        pinned::shares(view)?.into_iter().map(|(owner, share)| (owner, share.bytes)).collect();
    let mut holds = hold::all(view)?;
    holds.sort_by_key(|(_, hold)| hold.from_sequence);
    let mut pins = Vec::new();
    for (name, hold) in holds {
        let Some(backup) = name.strip_prefix(hold::PIN_PREFIX) else { continue };
        let is_counted = pinned::has_window(&windows, hold.from_sequence);
        let bytes = is_counted.then(|| shares.remove(&hold.from_sequence).unwrap_or(0));
        pins.push(PinSpace { backup: backup.to_owned(), bytes });
    }
    // The remaining shares are those of ended pins, whose blocks are being released.
    let deleting = shares.into_values().fold(deleted::queued_bytes(view)?, u64::saturating_add);
    Ok(Space { deleting, pins, ..Space::default() })
}

/// Adds the usage of a bucket.
pub(crate) fn add_bucket(space: &mut Space, row: &BucketRow, used: &UsageRow) {
    // A shared block counts for the owner that is likely to keep it longest.
    let mut shared = used.shared_bytes;
    space.saved = space.saved.saturating_add(shared);
    for (sum, bytes) in [
        (&mut space.snapshots, used.retained_bytes),
        (&mut space.versions, used.version_bytes),
        (&mut space.live, used.replicated_bytes),
    ] {
        *sum = sum.saturating_add(bytes.saturating_sub(shared));
        shared = shared.saturating_sub(bytes);
    }
    space.uploads = space.uploads.saturating_add(used.upload_bytes(row.initial_replication()));
}

/// Subtracts the blocks that copies share, after all buckets were added. Nothing records which uses own them, so each
/// use shrinks by the same proportion.
pub(crate) fn subtract_copies(view: &dyn Read, space: &mut Space) -> Result<()> {
    let uses = [&mut space.uploads, &mut space.snapshots, &mut space.versions, &mut space.live];
    let mut total = uses.iter().fold(0, |sum: u64, bytes| sum.saturating_add(**bytes));
    // The counter also has the copies that wait to be reclaimed, which no bucket counts.
    let mut copied = meta::get(view, GlobalCounter::CopiedBytes)?.min(total);
    space.saved = space.saved.saturating_add(copied);
    for bytes in uses {
        let share = (u128::from(copied) * u128::from(*bytes)).checked_div(total.into()).unwrap_or(0) as u64;
        total = total.saturating_sub(*bytes);
        copied -= share;
        *bytes -= share;
    }
    Ok(())
}

/// Returns the split by the label of its metric. A pin from before the upgrade stops the delete queue, so the queue
/// then counts as pinned.
pub(crate) fn by_kind(space: &Space) -> [(&'static str, u64); 6] {
    let stopped = if space.pins.iter().any(|pin| pin.bytes.is_none()) { space.deleting } else { 0 };
    [
        ("live", space.live),
        ("versions", space.versions),
        ("snapshots", space.snapshots),
        ("pins", space.pins.iter().filter_map(|pin| pin.bytes).fold(stopped, u64::saturating_add)),
        ("uploads", space.uploads),
        ("deleting", space.deleting - stopped),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_an_old_pin_stops_counts_as_pinned() {
        for (oldest, pinned, deleting) in [(Some(1), 11, 100), (None, 110, 0)] {
            let pins = [oldest, Some(10)].map(|bytes| PinSpace { backup: String::new(), bytes }).to_vec();
            let kinds = BTreeMap::from(by_kind(&Space { deleting: 100, pins, ..Space::default() }));
            assert_eq!((kinds["pins"], kinds["deleting"]), (pinned, deleting));
        }
    }
}
