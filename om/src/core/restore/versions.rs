//! Finds the version that a key had at the time of a restore, among its versions and those that only snapshots retain.

use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::Read;

use super::sides::{Place, Side, Sides};
use crate::core::CoreError;
use crate::tables::key::{self, KeyRow};
use crate::tables::past::{self, PastRow};
use crate::tables::version::{self, VersionRow};
use crate::tables::{decode, snapshot};

impl Sides<'_> {
    /// Returns the key's newest version that existed at the restore's time. `shown` is what the source's snapshot has,
    /// and is returned as it is unless the restore uses versions.
    pub(super) fn with_version(&self, name: &[u8], shown: Option<Side>) -> Result<Option<Side>, CoreError> {
        let (view, id) = (self.view, self.restore.bucket_id());
        let time_ms = self.restore.row.source.versions_as_of_ms;
        if time_ms == 0 {
            return Ok(shown);
        }
        let existed = |row: &KeyRow| {
            row.age_start_ms() <= time_ms && self.restore.before.is_none_or(|undo| row.generation < undo)
        };
        let mut stored = key::get(view, id, name)?.filter(existed).map(VersionRow::current);
        if stored.is_none() {
            let rows = view.scan_prefix(version::TABLE, &past::prefix(id, name), Bound::Unbounded)?;
            let mut versions = version::visible(rows);
            stored = versions.find(|it| it.as_ref().map_or(true, |it| it.row.iter().any(existed))).transpose()?;
        }
        let side = |row, place| Some(Side { name: Bytes::copy_from_slice(name), row, place });
        // Each candidate is a generation, and the version unless the key was deleted. The first of equal ones wins.
        let mut candidates = Vec::new();
        let rows = view.scan_prefix(past::TABLE, &past::prefix(id, name), Bound::Unbounded)?;
        let retained = rows.map(|entry| decode::<PastRow>(past::TABLE, entry?.1)).collect::<Result<Vec<_>, _>>()?;
        let erased_ms = |generation: u64| {
            let is_same = |past: &&PastRow| past.row.as_ref().is_some_and(|row| row.generation == generation);
            retained.iter().filter(is_same).map(|past| past.erased_ms).find(|erased_ms| *erased_ms != 0)
        };
        if let Some(shown) = shown.filter(|it| erased_ms(it.row.generation).is_none_or(|erased| erased > time_ms)) {
            candidates.push((shown.row.generation, Some(shown)));
        }
        if let Some(stored) = stored {
            let is_marker = stored.is_marker();
            let row = stored.into_row();
            let is_deleted = is_marker || row.deleted_during.is_some_and(|range| range.contains(time_ms));
            candidates.push((row.generation, side(row, Place::Version).filter(|_| !is_deleted)));
        }
        for PastRow { row, removed, .. } in &retained {
            let is_candidate = |row: &&KeyRow| existed(row) && erased_ms(row.generation) > Some(time_ms);
            let Some(row) = row.as_ref().filter(is_candidate) else { continue };
            let later = snapshot::first_after(view, id, row.since().saturating_sub(1))?;
            if later != 0 && later < *removed {
                candidates.push((row.generation, side(row.clone(), Place::OtherSnapshot(later))));
            }
        }
        Ok(candidates.into_iter().rev().max_by_key(|(generation, _)| *generation).and_then(|(_, side)| side))
    }
}
