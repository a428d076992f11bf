//! Finds the state that a key had at the time of a restore, from the [periods](crate::tables::period) of its versions.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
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
    /// The key existed, but its version was erased or its data replaced, and no snapshot shows it.
    Erased,
}

/// The cause for which a key is skipped if its source is [`Source::Erased`].
pub(super) const ERASED: &str = "its version of that time was erased, and no snapshot has it";

impl Sides<'_> {
    /// Returns a key's versions and delete markers, beginning with the current version.
    fn versions(
        &self,
        id: BucketId,
        name: &[u8],
    ) -> Result<impl Iterator<Item = ozone_kvstore::Result<VersionRow>>, CoreError> {
        let current = key::get(self.view, id, name)?.map(VersionRow::current);
        let rows = self.view.scan_prefix(version::TABLE, &past::prefix(id, name), Bound::Unbounded)?;
        Ok(current.map(Ok).into_iter().chain(rows.map(|entry| decode(version::TABLE, entry?.1))))
    }

    /// Returns the state of a key at the history time `time_ms`.
    pub(super) fn version_at(&self, name: &[u8], time_ms: u64) -> Result<Source, CoreError> {
        let Some((then, stored)) = self.period_at(name, time_ms)? else { return Ok(Source::Absent) };
        let is_best = |row: &KeyRow| row.has_same_data(&then) && !self.restore.has_former_key(row);
        // A rewrite after that time claims to have kept the data, which is believed only of an admin or a gateway.
        let is_usable = |row: &KeyRow| {
            row.etag_generation() == then.etag_generation()
                && (row.content.replaced_by_user <= then.content.replaced_by_user || !row.content.has_unverified_data)
        };
        let found = match stored.filter(is_best) {
            Some(row) => Some((row, Place::Version)),
            None => match self.find_data(name, is_best)? {
                None => self.find_data(name, is_usable)?,
                best => best,
            },
        };
        let side = |(row, place)| Side { name: Bytes::copy_from_slice(name), row: as_described(row, &then), place };
        Ok(found.map_or(Source::Erased, |found| Source::Present(Box::new(side(found)))))
    }

    /// Describes the version whose period contains `time_ms`. Also returns its row, if that has the period.
    fn period_at(&self, name: &[u8], time_ms: u64) -> Result<Option<(KeyRow, Option<KeyRow>)>, CoreError> {
        let id = self.restore.source_id();
        let stored = |row: KeyRow| (described(&row), Some(row).filter(|row| !row.is_hidden()));
        if let Some(current) = key::get(self.view, id, name)?.filter(|row| row.identity.current_from_ms <= time_ms) {
            return Ok(Some(stored(current)));
        }
        // The records sort by their ends, the latest first.
        let (latest, earliest) = (past::prefix(id, name), past::key(id, name, time_ms));
        let mut later =
            self.view.scan(period::TABLE, Bound::Included(&latest), Bound::Excluded(&earliest), Direction::Reverse)?;
        let record = later.next().map(|entry| decode::<PeriodRow>(period::TABLE, entry?.1)).transpose()?;
        let contains = |row: &KeyRow| (row.identity.current_from_ms..row.identity.current_until_ms).contains(&time_ms);
        Ok(match record.map(|record| record.row).filter(contains) {
            Some(recorded) => Some((recorded, None)),
            None => self.find_version(name, contains)?.map(stored),
        })
    }

    fn find_version(&self, name: &[u8], is_wanted: impl Fn(&KeyRow) -> bool) -> Result<Option<KeyRow>, CoreError> {
        for version in self.versions(self.restore.source_id(), name)? {
            let version = version?;
            if !version.is_marker() && version.row.as_ref().is_some_and(&is_wanted) {
                return Ok(version.row);
            }
        }
        Ok(None)
    }

    /// Finds a row of the key among its versions, which include an earlier restore's copies, or else in a snapshot.
    fn find_data(
        &self,
        name: &[u8],
        is_wanted: impl Fn(&KeyRow) -> bool,
    ) -> Result<Option<(KeyRow, Place)>, CoreError> {
        if let Some(row) = self.find_version(name, |row| !row.is_hidden() && is_wanted(row))? {
            return Ok(Some((row, Place::Version)));
        }
        let (view, id) = (self.view, self.restore.source_id());
        for entry in view.scan_prefix(past::TABLE, &past::prefix(id, name), Bound::Unbounded)? {
            let PastRow { row, removed, .. } = decode(past::TABLE, entry?.1)?;
            let Some(row) = row.filter(&is_wanted) else { continue };
            let mut sequence = snapshot::first_after(view, id, row.since().saturating_sub(1))?;
            while sequence != 0 && sequence < removed {
                if Scope::root(id).at(view, sequence)?.is_some_and(|(_, it)| it.shows(name)) {
                    return Ok(Some((row, Place::OtherSnapshot(sequence))));
                }
                sequence = snapshot::first_after(view, id, sequence)?;
            }
        }
        Ok(None)
    }

    /// Returns whether a command after `sequence` has changed what clients see of a key in a versioned target.
    pub(super) fn has_new_period(&self, name: &[u8], sequence: u64) -> Result<bool, CoreError> {
        // A version that becomes current again has a new `since`, as has one that is converted.
        let is_new = |row: &KeyRow| {
            row.identity.generation > sequence || row.identity.since > sequence.max(row.content.rewritten)
        };
        for version in self.versions(self.restore.bucket_id(), name)?.take(2) {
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
