//! Finds the state that a key had at the time of a restore, from the [periods](crate::tables::period) of its versions.

use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::{Direction, Read};

use super::sides::{Place, Side, Sides};
use crate::core::CoreError;
use crate::core::versions::periods::{as_described, described};
use crate::tables::decode;
use crate::tables::key::{self, KeyRow};
use crate::tables::past::{self, PastRow};
use crate::tables::period::{self, PeriodRow};
use crate::tables::snapshot::{self, Scope};
use crate::tables::version::{self, VersionRow};

/// What the source has at a path.
#[derive(Default)]
pub(super) enum Source {
    #[default]
    Absent,
    Present(Box<Side>),
    /// The key existed, but its version was erased and no snapshot shows it.
    Erased,
}

/// The cause for which a key is skipped if its source is [`Source::Erased`].
pub(super) const ERASED: &str = "its version of that time was erased, and no snapshot has it";

impl Sides<'_> {
    /// Returns a key's versions and delete markers, beginning with the current version.
    fn versions(&self, name: &[u8]) -> Result<impl Iterator<Item = ozone_kvstore::Result<VersionRow>>, CoreError> {
        let id = self.restore.bucket_id();
        let current = key::get(self.view, id, name)?.map(VersionRow::current);
        let rows = self.view.scan_prefix(version::TABLE, &past::prefix(id, name), Bound::Unbounded)?;
        Ok(current.map(Ok).into_iter().chain(rows.map(|entry| decode(version::TABLE, entry?.1))))
    }

    /// Returns the state of a key at the history time `time_ms`.
    pub(super) fn version_at(&self, name: &[u8], time_ms: u64) -> Result<Source, CoreError> {
        let id = self.restore.bucket_id();
        let present = |row, place| Source::Present(Box::new(Side { name: Bytes::copy_from_slice(name), row, place }));
        if let Some(current) = key::get(self.view, id, name)?.filter(|row| row.current_from_ms <= time_ms) {
            return Ok(present(current, Place::Version));
        }
        // The records sort by their ends, the latest first.
        let (latest, earliest) = (past::prefix(id, name), past::key(id, name, time_ms));
        let mut later =
            self.view.scan(period::TABLE, Bound::Included(&latest), Bound::Excluded(&earliest), Direction::Reverse)?;
        let record = later.next().map(|entry| decode::<PeriodRow>(period::TABLE, entry?.1)).transpose()?;
        let contains = |row: &KeyRow| (row.current_from_ms..row.current_until_ms).contains(&time_ms);
        let then = match record.map(|record| record.row).filter(contains) {
            Some(recorded) => recorded,
            None => match self.find_version(name, contains)? {
                None => return Ok(Source::Absent),
                Some(row) if row.is_hidden() => described(&row),
                Some(row) => return Ok(present(row, Place::Version)),
            },
        };
        // An earlier restore's copy has the same data. A user's rewrite claims to, so a snapshot goes before it.
        let found = match self.find_version(name, |row| !row.is_hidden() && row.has_same_data(&then))? {
            Some(row) => Some((row, Place::Version)),
            None => self.in_snapshot(name, &then)?,
        };
        let rewritten = || self.find_version(name, |row| !row.is_hidden() && row.generation == then.generation);
        let found = if found.is_some() { found } else { rewritten()?.map(|row| (row, Place::Version)) };
        Ok(found.map_or(Source::Erased, |(row, place)| present(as_described(row, &then), place)))
    }

    fn find_version(&self, name: &[u8], is_wanted: impl Fn(&KeyRow) -> bool) -> Result<Option<KeyRow>, CoreError> {
        for version in self.versions(name)? {
            let version = version?;
            if !version.is_marker() && version.row.as_ref().is_some_and(&is_wanted) {
                return Ok(version.row);
            }
        }
        Ok(None)
    }

    /// Finds the data of the version `then` in a snapshot. The result is a user's rewrite only if there is no other.
    fn in_snapshot(&self, name: &[u8], then: &KeyRow) -> Result<Option<(KeyRow, Place)>, CoreError> {
        let (view, id) = (self.view, self.restore.bucket_id());
        let mut rewritten = None;
        for entry in view.scan_prefix(past::TABLE, &past::prefix(id, name), Bound::Unbounded)? {
            let PastRow { row, removed, .. } = decode(past::TABLE, entry?.1)?;
            let is_wanted = |row: &KeyRow| row.has_same_data(then) || row.generation == then.generation;
            let Some(row) = row.filter(is_wanted) else { continue };
            let mut sequence = snapshot::first_after(view, id, row.since().saturating_sub(1))?;
            while sequence != 0 && sequence < removed {
                if Scope::root(id).at(view, sequence)?.is_some_and(|(_, it)| it.shows(name)) {
                    if row.has_same_data(then) {
                        return Ok(Some((row, Place::OtherSnapshot(sequence))));
                    }
                    rewritten = Some((row, Place::OtherSnapshot(sequence)));
                    break;
                }
                sequence = snapshot::first_after(view, id, sequence)?;
            }
        }
        Ok(rewritten)
    }

    /// Returns whether a command after `sequence` has changed what clients see of a key in a versioned bucket.
    pub(super) fn has_new_period(&self, name: &[u8], sequence: u64) -> Result<bool, CoreError> {
        // A version that becomes current again has a new `since`, as has one that is converted.
        let is_new = |row: &KeyRow| row.generation > sequence || row.since > sequence.max(row.rewritten);
        for version in self.versions(name)?.take(2) {
            let VersionRow { row, removed } = version?;
            if row.as_ref().is_some_and(is_new) || removed != u64::MAX && removed > sequence {
                return Ok(true);
            }
        }
        let prefix = past::prefix(self.restore.bucket_id(), name);
        for entry in self.view.scan_prefix(period::TABLE, &prefix, Bound::Unbounded)? {
            if decode::<PeriodRow>(period::TABLE, entry?.1)?.ended_by > sequence {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
