//! The row history behind snapshots: reads a bucket as of a snapshot, and preserves rows that are replaced or deleted.
//!
//! A snapshot is only a sequence number, so creating one copies nothing. A replaced or deleted row moves to `past` if
//! it is visible in a snapshot, that is, if a snapshot was created during the row's lifetime. A key's data is retained
//! as long as a snapshot shows any row that refers to it, counting from the command that wrote the data and across
//! later renames ([`super::holder`]).

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read, Rows};

use super::scan::SnapshotScan;
use super::undo::Names;
use super::{skip_pointer, undo};
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::key::{self, Identity, KeyRow};
use crate::tables::past::{self, DirectoryRow, PastRow};
use crate::tables::snapshot::{self, ChangeRow, SnapshotRow};
use crate::tables::usage::{self, UsageRow};
use crate::tables::{self, decode, encode};

/// The point in a bucket's history to read: a snapshot's sequence number, or `None` for the current state.
pub(crate) type AsOf = Option<u64>;

/// An iterator over names and their rows, in name order.
pub(crate) type Entries<'a> = Box<dyn Iterator<Item = Result<(Bytes, KeyRow), CoreError>> + Send + 'a>;

/// Returns the row that `name` had at `as_of`, unless an [undo snapshot](super::undo) hides it.
pub(crate) fn row_at(view: &dyn Read, bucket: BucketId, name: &[u8], as_of: AsOf) -> Result<Option<KeyRow>, CoreError> {
    let current = key::get(view, bucket, name)?;
    let Some(sequence) = as_of else { return Ok(current) };
    let row = match current {
        Some(row) if row.since() <= sequence => Some(row),
        _ => past_row_at(view, bucket, name, sequence)?.map(|(row, _)| row),
    };
    if row.is_some()
        && let Some(undo) = undo::partial(view, bucket, sequence)?
        && !undo.shows_name(view, bucket, name)?
    {
        return Ok(None);
    }
    Ok(row)
}

/// Returns the row that `name` had at `sequence` if it has been removed since, and the command that removed it.
pub(super) fn past_row_at(
    view: &dyn Read,
    bucket: BucketId,
    name: &[u8],
    sequence: u64,
) -> ozone_kvstore::Result<Option<(KeyRow, u64)>> {
    let from = past::key(bucket, name, sequence);
    // Only the newest row written at or before the snapshot can be visible. Older rows were removed before it was
    // written.
    let Some(entry) = view.scan_prefix(past::TABLE, &past::prefix(bucket, name), Bound::Included(&from))?.next() else {
        return Ok(None);
    };
    let PastRow { row, removed, .. } = decode(past::TABLE, entry?.1)?;
    Ok(row.filter(|_| sequence < removed).map(|row| (row, removed)))
}

/// Scans the rows at `as_of` whose names start with `prefix`, beginning at `from`.
pub(crate) fn entries<'a>(
    view: &'a NamespaceView<'a>,
    bucket: BucketId,
    prefix: &[u8],
    from: Bound<&[u8]>,
    as_of: AsOf,
) -> Result<Entries<'a>, CoreError> {
    if let Some(snapshot) = as_of {
        let shown = undo::partial(view, bucket, snapshot)?.map(|undo| undo.names(view, bucket, prefix));
        return Ok(match shown.transpose()?.flatten() {
            Some(names) => entries_among(view, (bucket, snapshot), names, from.map(<[u8]>::to_vec)),
            None => Box::new(SnapshotScan::new(view, bucket, prefix, from, snapshot)?),
        });
    }
    let row_key = |name: &[u8]| key::key(bucket, name);
    let start = map_bound(from, row_key);
    let key_prefix = row_key(prefix);
    let rows = view.scan_prefix(key::TABLE, &key_prefix, as_ref(&start))?;
    let current = rows.map(|entry| {
        let (row_key, value) = entry?;
        Ok((row_key.slice(8..), decode::<KeyRow>(key::TABLE, value)?))
    });
    Ok(Box::new(current))
}

/// Scans a snapshot's rows that have one of `names`, beginning at `from`.
fn entries_among<'a>(
    view: &'a NamespaceView<'a>,
    (bucket, snapshot): (BucketId, u64),
    names: BTreeSet<Names>,
    from: Bound<Vec<u8>>,
) -> Entries<'a> {
    let scan = move |Names { start, is_prefix }| -> Result<Entries<'a>, CoreError> {
        let (is_due, starts_inside) = match &from {
            Bound::Included(name) => (*name <= start, name.starts_with(&start)),
            Bound::Excluded(name) => (*name < start, name.starts_with(&start)),
            Bound::Unbounded => (true, false),
        };
        if is_prefix && (is_due || starts_inside) {
            return Ok(Box::new(SnapshotScan::new(view, bucket, &start, as_ref(&from), snapshot)?));
        }
        let row = if is_due { row_at(view, bucket, &start, Some(snapshot))? } else { None };
        Ok(Box::new(row.map(|row| Ok((start.into(), row))).into_iter()))
    };
    let failed = |error| -> Entries<'a> { Box::new(std::iter::once(Err(error))) };
    Box::new(names.into_iter().flat_map(move |names| scan(names).unwrap_or_else(failed)))
}

fn map_bound<T: AsRef<[u8]>>(bound: Bound<&[u8]>, convert: impl Fn(&[u8]) -> T) -> Bound<T> {
    match bound {
        Bound::Included(name) => Bound::Included(convert(name)),
        Bound::Excluded(name) => Bound::Excluded(convert(name)),
        Bound::Unbounded => Bound::Unbounded,
    }
}

fn as_ref<T: AsRef<[u8]>>(bound: &Bound<T>) -> Bound<&[u8]> {
    match bound {
        Bound::Included(key) => Bound::Included(key.as_ref()),
        Bound::Excluded(key) => Bound::Excluded(key.as_ref()),
        Bound::Unbounded => Bound::Unbounded,
    }
}

/// The timing of a row's removal.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Removal {
    /// Sequence number of the command that removed the row, or 0 for the current command.
    pub removed: u64,
    /// The earliest time at which the row's data may be freed.
    pub not_before_ms: u64,
}

/// The reason that a row is preserved.
#[derive(Clone, Copy)]
enum Fate {
    /// A newer row owns its data.
    Superseded,
    /// It keeps its data.
    Retired,
}

impl Tx<'_> {
    /// Returns the bucket's latest snapshot before `sequence`, or 0 if there is none. A `sequence` of 0 means the
    /// current command.
    pub(super) fn snapshot_before(&mut self, bucket: BucketId, sequence: u64) -> Result<u64, CoreError> {
        match sequence {
            0 => self.last_snapshot(bucket),
            sequence => Ok(snapshot::latest_before(self.view, bucket, sequence)?),
        }
    }

    /// Appends a change at `sequence` to the bucket's change journal. A `sequence` of 0 means the current command.
    pub(super) fn append_to_journal(&mut self, bucket: BucketId, sequence: u64, row: &ChangeRow) {
        let command = self.stamp.sequence;
        let sequence = if sequence == 0 { command } else { sequence };
        let key = snapshot::change_key(bucket, sequence, command, self.journal_entries);
        if row.first_snapshot != 0 {
            self.batch.put(snapshot::RETAINED, snapshot::retained_key(bucket, row.first_snapshot, &key), Bytes::new());
        }
        self.batch.put(snapshot::CHANGES, key, encode(row));
        self.journal_entries += 1;
    }

    /// Stores `past` as the row that `name` has had from the command `since`, and records that in the journal.
    fn put_past_row(
        &mut self,
        bucket: BucketId,
        (name, since): (&[u8], u64),
        past: &PastRow,
        is_hidden: bool,
    ) -> Result<(), CoreError> {
        self.batch.put(past::TABLE, past::key(bucket, name, since), encode(past));
        let first_snapshot = snapshot::first_after(self.view, bucket, past.needed_from().saturating_sub(1))?;
        let name = Bytes::copy_from_slice(name);
        let change = ChangeRow { name, past_since: since, is_hidden, first_snapshot, moved_inode: 0 };
        self.append_to_journal(bucket, past.removed, &change);
        Ok(())
    }

    /// Stores a key row. The caller must already have retired or superseded any previous row of that name.
    pub fn put_row(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        self.write_row(bucket, name, row)?;
        self.record_change(bucket, name)
    }

    /// Deletes a key row, which the caller retires or supersedes. That journals only a row that a snapshot shows.
    pub fn delete_row(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        self.batch.delete(key::TABLE, key::key(bucket, name));
        if row.since() > self.last_snapshot(bucket)? { self.record_change(bucket, name) } else { Ok(()) }
    }

    /// Makes snapshot diffs compare the rows of `name`.
    pub fn record_change(&mut self, bucket: BucketId, name: &[u8]) -> Result<(), CoreError> {
        if self.last_snapshot(bucket)? != 0 {
            self.append_to_journal(
                bucket,
                0,
                &ChangeRow { name: Bytes::copy_from_slice(name), ..ChangeRow::default() },
            );
        }
        Ok(())
    }

    /// Preserves the row of a directory whose modification time is changing, and keeps an equal row as the current one.
    /// Snapshot diffs do not report this.
    pub fn preserve_directory(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        self.preserve_row(bucket, name, row, Fate::Superseded, 0, true)?;
        let mut row = row.clone();
        row.identity.since = self.stamp.sequence;
        self.write_row(bucket, name, &row)
    }

    /// Stores a key row without recording the change in the journal. Every write of a key row must end here, because
    /// a row that was read earlier may carry a skip pointer that no longer holds.
    pub fn write_row(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        let snapshot = self.last_snapshot(bucket)?;
        let skip_to = if snapshot == 0 { None } else { skip_pointer::pointer(self.view, bucket, name, snapshot)? };
        // Any pointer already in the row was computed for another name or an older snapshot.
        let current_from_ms = self.period_start(bucket, name, row)?;
        let own = &row.identity;
        let value = if (&own.skip_to, own.current_from_ms, own.current_until_ms) == (&skip_to, current_from_ms, 0) {
            encode(row)
        } else {
            let mut row = row.clone();
            row.identity = Identity { skip_to, current_from_ms, current_until_ms: 0, ..row.identity };
            encode(&row)
        };
        self.batch.put(key::TABLE, key::key(bucket, name), value);
        self.note_key(bucket, row)?;
        if let Some(directory) = row.directory_id() {
            let location = DirectoryRow { name: Bytes::copy_from_slice(name), removed: 0 };
            let key = past::directory_key(bucket, directory, row.since());
            self.batch.put(past::DIRECTORIES, key, encode(&location));
        }
        Ok(())
    }

    /// Handles the permanent removal of a row. Frees the row's data, unless the data is visible in a snapshot.
    pub fn retire(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow, removal: Removal) -> Result<(), CoreError> {
        self.record_period(bucket, name, row, removal.removed == 0)?;
        self.retire_row(bucket, (name, row), removal)
    }

    /// Like [`Self::retire`], for a row whose object stays, with other blocks. `removed` is that of [`Removal`].
    pub fn retire_data(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow, removed: u64) -> Result<(), CoreError> {
        self.retire_row(bucket, (name, row), Removal { removed, not_before_ms: 0 })
    }

    fn retire_row(
        &mut self,
        bucket: BucketId,
        (name, row): (&[u8], &KeyRow),
        removal: Removal,
    ) -> Result<(), CoreError> {
        self.end_lease(bucket, row.identity.lease)?;
        let Some(holder) = self.holder(bucket, name, row, removal.removed)? else {
            self.move_charge(bucket, (row, (removal.removed == 0).then_some(name)), None)?;
            self.free_content(bucket, row, removal.not_before_ms)?;
            return self.remove_directory_location(bucket, row, removal.removed, false);
        };
        let with_directory = removal.removed != 0;
        self.preserve_row(bucket, name, row, Fate::Retired, removal.removed, with_directory)?;
        self.usage(bucket, DirectoryId::ROOT)?.add_retained(row);
        self.hold(bucket, holder, (name, row.since()), row, !with_directory)
    }

    /// Prepares to replace a row with one that has the same data, and preserves the old row if it is visible in a
    /// snapshot. Returns the new row, which the caller modifies and stores.
    pub fn supersede(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<KeyRow, CoreError> {
        let in_snapshot = self.last_snapshot(bucket)? >= row.since();
        let mut new = row.clone();
        new.identity.since = self.stamp.sequence;
        if in_snapshot {
            self.preserve_row(bucket, name, row, Fate::Superseded, 0, false)?;
            new.content.snapshot_slice_bound = row.content.slices.len() as u32 + 1;
        } else {
            self.remove_directory_location(bucket, row, 0, false)?;
        }
        Ok(new)
    }

    /// Like [`Self::supersede`], for a new row that lacks the last `count` blocks. Frees those blocks, unless they may
    /// be visible in a snapshot. The preserved row then owns them.
    pub fn supersede_without_last_blocks(
        &mut self,
        bucket: BucketId,
        name: &[u8],
        row: &KeyRow,
        count: usize,
    ) -> Result<KeyRow, CoreError> {
        if count == 0 || row.content.slices.is_empty() {
            return self.supersede(bucket, name, row);
        }
        let mut shortened = row.clone();
        let replaced = shortened.remove_last_blocks(count)?;
        self.shorten_charge(bucket, (name, row), shortened.replicated_bytes())?;
        let snapshot = self.last_snapshot(bucket)?;
        let snapshot_slice_bound = shortened.content.slices.len() as u32 + 1;
        let is_newer_than_snapshots = (1..=snapshot_slice_bound).contains(&row.content.snapshot_slice_bound);
        if snapshot < row.since() && (snapshot < row.identity.generation || is_newer_than_snapshots) {
            self.free_slices(bucket, &replaced, row)?;
            return Ok(shortened);
        }
        let Some(holder) = self.holder(bucket, name, row, 0)? else {
            self.free_slices(bucket, &replaced, row)?;
            return self.supersede(bucket, name, &shortened);
        };
        // The row is preserved even if only its predecessors are visible, because they share its blocks.
        let past = PastRow {
            row: Some(row.preserved()),
            removed: self.stamp.sequence,
            shares_data: true,
            replaced_slices: replaced.len() as u32,
        };
        self.put_past_row(bucket, (name, row.since()), &past, false)?;
        if let Some(owned) = past.owned_data()? {
            self.usage(bucket, DirectoryId::ROOT)?.add_retained(&owned);
            self.hold(bucket, holder, (name, row.since()), &owned, true)?;
        }
        shortened.identity.since = self.stamp.sequence;
        shortened.content.snapshot_slice_bound = snapshot_slice_bound;
        Ok(shortened)
    }

    /// Preserves a row that is becoming a noncurrent version, if it is visible in a snapshot. The version keeps the
    /// data.
    pub fn preserve_noncurrent(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        if self.last_snapshot(bucket)? >= row.since() {
            self.preserve_row(bucket, name, row, Fate::Superseded, 0, false)?;
        }
        Ok(())
    }

    /// Stores a row in `past` and records the change in the journal. `is_hidden` is set if diffs must skip the change.
    fn preserve_row(
        &mut self,
        bucket: BucketId,
        name: &[u8],
        row: &KeyRow,
        fate: Fate,
        removed: u64,
        is_hidden: bool,
    ) -> Result<(), CoreError> {
        let removed_at = if removed == 0 { self.stamp.sequence } else { removed };
        let key = past::key(bucket, name, row.since());
        // A noncurrent version's tags may have changed since the snapshot, so a row that is already preserved takes
        // precedence.
        let already_preserved = tables::get::<PastRow>(self.view, past::TABLE, &key)?.and_then(|past| past.row);
        let mut preserved = already_preserved.unwrap_or_else(|| row.preserved());
        if let Some(directory) = row.directory_id() {
            let used = usage::get(self.view, bucket, directory)?;
            preserved.metadata.entries_changed_ms = used.entries_changed_ms;
            preserved.metadata.child_count = used.child_count();
            if crate::migrate::records_properties(self.stamp.layout) {
                preserved.metadata.properties =
                    Some(Box::new(past::PropertiesRow::read(self.view, bucket, directory, &used)?));
            }
            self.preserved_directories.insert((bucket, directory));
        }
        let shares_data = matches!(fate, Fate::Superseded);
        let past = PastRow { row: Some(preserved), removed: removed_at, shares_data, replaced_slices: 0 };
        self.put_past_row(bucket, (name, row.since()), &past, is_hidden)?;
        self.remove_directory_location(bucket, row, removed, true)?;
        Ok(())
    }

    /// Records that a directory was moved or removed. Its old location is kept only if it is visible in a snapshot.
    fn remove_directory_location(
        &mut self,
        bucket: BucketId,
        row: &KeyRow,
        removed: u64,
        in_snapshot: bool,
    ) -> Result<(), CoreError> {
        if !row.is_subdirectory() {
            return Ok(());
        }
        if removed == 0 {
            self.changed_directories.insert(bucket);
        }
        let key = past::directory_key(bucket, DirectoryId(row.identity.directory), row.since());
        if !in_snapshot {
            self.batch.delete(past::DIRECTORIES, key);
            return Ok(());
        }
        if let Some(location) = tables::get::<DirectoryRow>(self.view, past::DIRECTORIES, &key)? {
            let removed = if removed == 0 { self.stamp.sequence } else { removed };
            self.batch.put(past::DIRECTORIES, key, encode(&DirectoryRow { removed, ..location }));
        }
        Ok(())
    }

    /// Deletes a row of `past` that is no longer visible in any snapshot, and frees its data if the row owns the data.
    pub fn delete_past_row(&mut self, bucket: BucketId, key: Vec<u8>, past: &PastRow) -> Result<(), CoreError> {
        self.batch.delete(past::TABLE, key);
        let Some(row) = &past.row else { return Ok(()) };
        if let Some(owned) = past.owned_data()? {
            self.move_charge(bucket, (&owned, None), None)?;
            self.free_content(bucket, &owned, 0)?;
            // The bucket may have been deleted.
            if bucket::by_id(self.view, bucket)?.is_some() {
                self.usage(bucket, DirectoryId::ROOT)?.subtract_retained(&owned);
            }
        }
        self.remove_directory_location(bucket, row, 0, false)?;
        Ok(())
    }
}

impl UsageRow {
    /// Counts a row whose data is retained for snapshots.
    fn add_retained(&mut self, row: &KeyRow) {
        self.retained_keys += 1;
        self.retained_bytes = self.retained_bytes.saturating_add(row.replicated_bytes());
    }

    /// Stops counting a row whose data was retained for snapshots.
    fn subtract_retained(&mut self, row: &KeyRow) {
        self.retained_keys = self.retained_keys.saturating_sub(1);
        self.retained_bytes = self.retained_bytes.saturating_sub(row.replicated_bytes());
    }
}

/// Returns the path, with a trailing slash, that a directory had at `sequence`. Returns `None` if the directory was not
/// reachable from the root at that time.
pub(crate) fn directory_path(
    view: &dyn Read,
    bucket: BucketId,
    directory: DirectoryId,
    sequence: u64,
) -> Result<Option<Vec<u8>>, CoreError> {
    let mut current = directory;
    let mut path = Vec::new();
    while current != DirectoryId::ROOT {
        let Some(name) = past::directory_at(view, bucket, current, sequence)? else { return Ok(None) };
        let (parent, part) =
            name.split_first_chunk::<8>().map_or((0, &[][..]), |(id, part)| (u64::from_be_bytes(*id), part));
        path = [part, &path[..]].concat();
        current = DirectoryId(parent);
    }
    Ok(Some(path))
}

/// Returns the journal of the commands after `from` and up to `to`, from the row key `start` if that is bounded.
pub(crate) fn journal<'a>(
    view: &'a dyn Read,
    id: BucketId,
    start: Bound<&[u8]>,
    from: u64,
    to: u64,
) -> ozone_kvstore::Result<Rows<'a>> {
    let (first, last) = (snapshot::change_key(id, from + 1, 0, 0), snapshot::change_key(id, to, u64::MAX, u32::MAX));
    let start = match start {
        Bound::Excluded(cursor) if (&first[..]..&last[..]).contains(&cursor) => start,
        _ => Bound::Included(&first[..]),
    };
    view.scan(snapshot::CHANGES, start, Bound::Included(&last), Direction::Forward)
}

/// Returns whether a bucket may differ from its snapshot.
pub(crate) fn has_changes_since(
    view: &dyn Read,
    bucket: &BucketRow,
    snapshot: &SnapshotRow,
) -> Result<bool, CoreError> {
    let mut journal = journal(view, BucketId(bucket.id), Bound::Unbounded, snapshot.sequence, u64::MAX)?;
    Ok(snapshot.root_attributes != bucket.root_attributes || journal.next().transpose()?.is_some())
}

/// Returns whether the bucket has a snapshot with a sequence number in `[from, to)`.
pub(crate) fn has_snapshot_between(view: &dyn Read, bucket: BucketId, from: u64, to: u64) -> Result<bool, CoreError> {
    let latest = snapshot::latest_before(view, bucket, to)?;
    Ok(latest != 0 && latest >= from)
}

#[cfg(test)]
mod tests {
    use ozone_consensus::executor::Stamp;
    use ozone_kvstore::{Batch, Store};

    use super::*;
    use crate::core::test_support::{CoreFixture, SETTINGS};

    #[test]
    fn corrupt_directory_location_fails_the_command() {
        let fixture = CoreFixture::new(1);
        let (bucket, row) = (
            BucketId(1),
            KeyRow { identity: Identity { directory: 7, generation: 3, ..Identity::default() }, ..KeyRow::default() },
        );
        let stamp = Stamp { now_ms: 1, previous_ms: 0, term: 1, sequence: 9, layout: tables::LAYOUT };
        let remove = || {
            let view = fixture.view();
            let mut tx = Tx::new(&SETTINGS, &view, stamp, Default::default());
            tx.remove_directory_location(bucket, &row, 0, true)
        };
        assert!(remove().is_ok(), "a missing location is not an error");

        let mut rows = Batch::new();
        let key = past::directory_key(bucket, DirectoryId(row.identity.directory), row.since());
        rows.put(past::DIRECTORIES, key, Bytes::from_static(b"\xff"));
        fixture.store.write(&rows).unwrap();
        assert!(matches!(remove(), Err(CoreError::Store(_))));
    }
}
