//! Computes the space that deleting one snapshot would free.
//!
//! It reads the rows that [the deletion](super::reclaim) would examine, so its cost follows the data that only this
//! snapshot retains. A stored counter would have to change with the deletion of each neighbour.

use std::collections::BTreeSet;
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_kvstore::Read;

use super::history::has_snapshot_between;
use super::{holder, reclaim};
use crate::core::blocks::owners::{Owners, Remaining};
use crate::core::queries::contents::all_slices;
use crate::core::{CoreError, NamespaceView};
use crate::tables;
use crate::tables::bucket::BucketRow;
use crate::tables::key::KeyRow;
use crate::tables::past::{self, PastRow};
use crate::tables::shared::Lineage;
use crate::tables::snapshot::{self, SnapshotRow};

/// The data that only one snapshot retains.
#[derive(Default)]
pub(super) struct Exclusive {
    /// Bytes after replication.
    pub bytes: u64,
    /// The number of rows that were examined. If it has reached `Limits::exclusive_rows`, `bytes` is a lower bound.
    pub examined: usize,
    /// The owners that would remain without the rows that were found.
    owners: Owners,
}

impl Exclusive {
    pub fn of(view: &NamespaceView<'_>, bucket: &BucketRow, snapshot: &SnapshotRow) -> Result<Self, CoreError> {
        let id = BucketId(bucket.id);
        let sequence = snapshot.sequence;
        let mut exclusive = Self::default();
        let mut held = BTreeSet::new();
        let prefix = snapshot::held_key(id, sequence, &[]);
        for entry in view.scan_prefix(snapshot::HELD, &prefix, Bound::Unbounded)?.take(view.limits.exclusive_rows) {
            held.insert(entry?.0[prefix.len()..].to_vec());
        }
        let (listed, steps) = reclaim::candidates(view, id, snapshot, view.limits.exclusive_rows - held.len())?;
        exclusive.examined = held.len() + steps;
        for past_key in held.union(&listed) {
            let Some(past) = tables::get::<PastRow>(view, past::TABLE, past_key)? else { continue };
            let (Some(row), Some(owned)) = (&past.row, past.owned_data()?) else { continue };
            let name = past::split(past_key)?.0;
            let mut is_needed = !(past.needed_from()..past.removed).contains(&sequence);
            for others in [past.needed_from()..sequence, sequence + 1..past.removed] {
                is_needed = is_needed
                    || match held.contains(past_key) {
                        true => holder::find(view, id, (&name, row), others)?.is_some(),
                        false => has_snapshot_between(view, id, others.start, others.end)?,
                    };
            }
            if !is_needed {
                exclusive.add(view, bucket, &owned)?;
            }
        }
        Ok(exclusive)
    }

    /// Adds the data of a row. A shared block counts once, and only when its last owner is added.
    fn add(&mut self, view: &dyn Read, bucket: &BucketRow, row: &KeyRow) -> Result<(), CoreError> {
        let id = BucketId(bucket.id);
        let mut bytes = row.replicated_bytes();
        for slice in all_slices(view, id, row)? {
            match self.owners.remove(view, Lineage::of(id, &slice), bucket.shares_blocks)? {
                Remaining::Lineage(kept) | Remaining::Copies(kept) => bytes = bytes.saturating_sub(kept),
                Remaining::Nothing => {}
            }
        }
        self.bytes = self.bytes.saturating_add(bytes);
        Ok(())
    }
}
