//! Restores what a directory has outside its row: its quotas, its permission to have snapshots, and its time.
//!
//! A directory's row takes these along when it is preserved for a snapshot, and each change of them supersedes the row.
//! If a snapshot still shows the current row, they are therefore as they were. A row that was preserved before layout
//! version 5 lacks them. The directory then keeps its present ones, and the restore's source reports that.

use ozone_common::id::DirectoryId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::apply::CHANGED;
use super::permitted::Refusals;
use super::rights::Checks;
use super::sides::{Side, Sides, State};
use crate::core::CoreError;
use crate::core::directories::path::Entry;
use crate::core::transaction::Tx;
use crate::tables::bucket::Layout;
use crate::tables::key::{self, KeyRow};
use crate::tables::past::PropertiesRow;
use crate::tables::snapshot::Scope;
use crate::tables::snapshot_restore::RestoreRow;
use crate::tables::usage::{self, UsageRow};

impl RestoreRow {
    /// Returns the source as users see it, in a bucket of this layout.
    pub(super) fn reported_source(&self, layout: Layout) -> om::RestoreSource {
        let is_directory_in_place =
            |it: &om::RestorePath| it.to.is_empty() && (it.path.is_empty() || it.path.ends_with(b"/"));
        let has_directories = layout == Layout::FileSystemOptimized
            && self.source_bucket == 0
            && self.paths.iter().any(is_directory_in_place);
        om::RestoreSource { may_lack_quotas: has_directories && !self.has_properties, ..self.source.clone() }
    }
}

impl Sides<'_> {
    /// Returns an entry of one side. A directory has all the fields that a row of the table `past` has.
    pub fn complete(&self, side: &Side, state: State<'_>) -> Result<Side, CoreError> {
        let (bucket, mut side) = (state.id(), side.clone());
        let Some(directory) = side.row.directory_id().filter(|_| side.row.metadata.properties.is_none()) else {
            return Ok(side);
        };
        let is_current = match state.as_of {
            None => true,
            Some(sequence) => key::get(self.view, bucket, &side.name)?.is_some_and(|row| row.since() <= sequence),
        };
        if is_current {
            let used = usage::get(self.view, bucket, directory)?;
            side.row.metadata.entries_changed_ms = used.entries_changed_ms;
            side.row.metadata.child_count = used.child_count();
            side.row.metadata.properties = Some(Box::new(PropertiesRow::read(self.view, bucket, directory, &used)?));
        }
        Ok(side)
    }

    /// Returns whether the directory `row` now has the times of `source`, which is complete.
    pub fn has_times_of(&self, row: &KeyRow, source: &KeyRow) -> Result<bool, CoreError> {
        Ok(has_times_of(row, &self.usage(row)?, source))
    }
}

/// S3 shows the time of a directory's row, and filesystem clients also see that of its entries.
fn has_times_of(row: &KeyRow, used: &UsageRow, source: &KeyRow) -> bool {
    let last_ms = |entries_changed_ms: u64| entries_changed_ms.max(row.metadata.modified_ms);
    row.metadata.modified_ms == source.metadata.modified_ms
        && last_ms(used.entries_changed_ms) == last_ms(source.metadata.entries_changed_ms)
}

/// The result of a change that was made. It has the cause if a part of the change was skipped.
pub(super) type Applied = Result<Option<Error>, CoreError>;

/// Returns the space and name quotas, each with the limit that an admin has set for it.
pub(super) const fn quotas(row: &PropertiesRow) -> [(u64, Option<u64>); 2] {
    [(row.quota_bytes, row.admin_quota_bytes), (row.quota_names, row.admin_quota_names)]
}

/// Gives a directory the [permitted](Checks::permitted) properties of `source`. `before` is its row at the start of
/// the restore, if it had the path. The caller must preserve the row if this returns true, for a change.
pub(super) fn restore_properties(
    tx: &mut Tx<'_>,
    checks: &Checks<'_>,
    row: &KeyRow,
    (source, before): (&KeyRow, Option<&KeyRow>),
) -> Result<(bool, Option<Error>), CoreError> {
    let (Some(wanted), Some(directory)) = (source.metadata.properties.as_deref(), row.directory_id()) else {
        return Ok((false, None));
    };
    let bucket = checks.restore.bucket_id();
    let present = PropertiesRow::read(tx.view, bucket, directory, &tx.read_usage(bucket, directory)?)?;
    if before
        .and_then(|row| row.metadata.properties.as_deref())
        .is_some_and(|before| *before != present && *wanted != present)
    {
        return Ok((false, Some(Error::new(ErrorCode::KeyChanged, CHANGED))));
    }
    if quotas(&present) != quotas(wanted) {
        let used = tx.usage(bucket, directory)?;
        [(used.quota_bytes, used.admin_quota_bytes), (used.quota_names, used.admin_quota_names)] = quotas(wanted);
    }
    if present.is_snapshottable != wanted.is_snapshottable {
        let path = KeyName::new(checks.change.path.clone())?;
        tx.set_snapshottable(Scope { bucket, directory }, &path, wanted.is_snapshottable)?;
    }
    Ok((present != *wanted, None))
}

/// Gives a directory the times of `source`. It keeps its own if it has other entries than the source, because clients
/// detect changes by them. Those entries are either new, or reported as skipped.
pub(super) fn restore_time(tx: &mut Tx<'_>, checks: &Checks<'_>, entry: &Entry, source: &KeyRow) -> Applied {
    let Entry { location, row } = entry;
    let (bucket, directory) = (checks.restore.bucket_id(), DirectoryId(row.identity.directory));
    let used = tx.read_usage(bucket, directory)?;
    let has_other_entries = used.child_count().zip(source.metadata.child_count).is_some_and(|(now, then)| now != then);
    if has_other_entries || has_times_of(row, &used, source) {
        return Ok(None);
    }
    let mut refusals = Refusals::default();
    if !refusals.allows("modification time was", checks.set_time(source.metadata.modified_ms))? {
        return Ok(refusals.0);
    }
    if row.metadata.modified_ms != source.metadata.modified_ms {
        let (modified_ms, backdated_from_ms) = (source.metadata.modified_ms, row.age_start_ms());
        let mut row = tx.supersede(bucket, &location.name, row)?;
        row.metadata.modified_ms = modified_ms;
        row.metadata.backdated_from_ms = backdated_from_ms;
        tx.put_row(bucket, &location.name, &row)?;
    } else if row.since() <= tx.last_snapshot(bucket)? {
        tx.preserve_directory(bucket, &location.name, row)?;
    }
    tx.usage(bucket, directory)?.entries_changed_ms = source.metadata.entries_changed_ms;
    Ok(None)
}
