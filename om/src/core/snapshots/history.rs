//! The row history behind snapshots: reads a bucket as of a snapshot, and preserves rows that are replaced or deleted.
//!
//! A snapshot is only a sequence number, so creating one copies nothing. A replaced or deleted row moves to `past` if
//! it is visible in a snapshot, that is, if a snapshot was created during the row's lifetime. A key's data is retained
//! as long as any row that refers to it may be visible, counting from the command that wrote the data and across later
//! renames.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;

use super::scan::SnapshotScan;
use super::skip_pointer;
use crate::core::transaction::Tx;
use crate::core::{NamespaceView, Stop};
use crate::tables::bucket;
use crate::tables::key::{self, KeyRow};
use crate::tables::past::{self, DirectoryRow, PastRow};
use crate::tables::snapshot::{self, ChangeRow};
use crate::tables::usage::UsageRow;
use crate::tables::{self, decode, encode};

/// The point in a bucket's history to read: a snapshot's sequence number, or `None` for the current state.
pub(crate) type Moment = Option<u64>;

/// An iterator over names and their rows, in name order.
pub(crate) type Entries<'a> = Box<dyn Iterator<Item = Result<(Bytes, KeyRow), Stop>> + Send + 'a>;

/// Returns the row that `name` had at `as_of`.
pub(crate) fn row_at(view: &dyn Read, bucket: BucketId, name: &[u8], moment: Moment) -> Result<Option<KeyRow>, Stop> {
    let current = key::get(view, bucket, name)?;
    let Some(moment) = moment else { return Ok(current) };
    if current.as_ref().is_some_and(|row| row.since() <= moment) {
        return Ok(current);
    }
    let from = past::key(bucket, name, moment);
    // Only the newest row written at or before the snapshot can be visible. Older rows were removed before it was
    // written.
    let Some(entry) = view.scan_prefix(past::TABLE, &past::prefix(bucket, name), Bound::Included(&from))?.next() else {
        return Ok(None);
    };
    let PastRow { row, removed, .. } = decode(past::TABLE, entry?.1)?;
    Ok(row.filter(|_| moment < removed))
}

/// Scans the rows at `as_of` whose names start with `prefix`, beginning at `from`.
pub(crate) fn entries<'a>(
    view: &'a NamespaceView<'a>,
    bucket: BucketId,
    prefix: &[u8],
    from: Bound<&[u8]>,
    moment: Moment,
) -> Result<Entries<'a>, Stop> {
    if let Some(snapshot) = moment {
        return Ok(Box::new(SnapshotScan::new(view, bucket, prefix, from, snapshot)?));
    }
    let row_key = |name: &[u8]| key::key(bucket, name);
    let (start, whole) = (map(from, row_key), row_key(prefix));
    let rows = view.scan_prefix(key::TABLE, &whole, as_ref(&start))?;
    let current = rows.map(|entry| {
        let (row_key, value) = entry?;
        Ok((row_key.slice(8..), decode::<KeyRow>(key::TABLE, value)?))
    });
    Ok(Box::new(current))
}

fn map<T: AsRef<[u8]>>(bound: Bound<&[u8]>, with: impl Fn(&[u8]) -> T) -> Bound<T> {
    match bound {
        Bound::Included(name) => Bound::Included(with(name)),
        Bound::Excluded(name) => Bound::Excluded(with(name)),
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
pub(crate) struct Leaving {
    /// Sequence number of the command that removed the row, or 0 for the current command.
    pub removed: u64,
    /// The earliest time at which the row's data may be freed.
    pub not_before_ms: u64,
}

impl Tx<'_> {
    /// Returns the bucket's latest snapshot before `sequence`, or 0 if there is none. A `sequence` of 0 means the
    /// current command.
    fn snapshot_before(&mut self, bucket: BucketId, moment: u64) -> Result<u64, Stop> {
        match moment {
            0 => self.last_snapshot(bucket),
            moment => Ok(snapshot::latest_before(self.view, bucket, moment)?),
        }
    }

    /// Appends a change at `sequence` to the bucket's change journal. A `sequence` of 0 means the current command.
    fn journal(&mut self, bucket: BucketId, moment: u64, row: &ChangeRow) {
        let by = self.stamp.sequence;
        let moment = if moment == 0 { by } else { moment };
        let key = snapshot::change_key(bucket, moment, by, self.changes);
        self.batch.put(snapshot::CHANGES, key, encode(row));
        self.changes += 1;
    }

    /// Stores a key row. The caller must already have retired or superseded any previous row of that name.
    pub fn put_row(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), Stop> {
        let snapshot = self.last_snapshot(bucket)?;
        let skip_to = if snapshot == 0 { None } else { skip_pointer::pointer(self.view, bucket, name, snapshot)? };
        // Any pointer already in the row was computed for another name or an older snapshot.
        let value = if row.skip_to == skip_to { encode(row) } else { encode(&KeyRow { skip_to, ..row.clone() }) };
        self.batch.put(key::TABLE, key::key(bucket, name), value);
        if row.directory != 0 {
            let at = DirectoryRow { name: Bytes::copy_from_slice(name), removed: 0 };
            let key = past::directory_key(bucket, DirectoryId(row.directory), row.since());
            self.batch.put(past::DIRECTORIES, key, encode(&at));
        }
        if snapshot != 0 {
            self.journal(bucket, 0, &ChangeRow { name: Bytes::copy_from_slice(name), ..ChangeRow::default() });
        }
        Ok(())
    }

    /// Handles the permanent removal of a row. Frees the row's data, unless the data is visible in a snapshot.
    pub fn retire(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow, leaving: Leaving) -> Result<(), Stop> {
        self.end_lease(bucket, row.lease)?;
        let snapshot = self.snapshot_before(bucket, leaving.removed)?;
        if snapshot == 0 || snapshot < row.generation.min(row.since()) {
            self.free_content(bucket, row, leaving.not_before_ms);
            self.leave_directory(bucket, row, leaving.removed, false);
            return Ok(());
        }
        let with_directory = leaving.removed != 0;
        self.keep(bucket, name, row, false, leaving.removed, with_directory)?;
        self.usage(bucket, DirectoryId::ROOT)?.keep(row);
        Ok(())
    }

    /// Prepares to replace a row with one that has the same data, and preserves the old row if it is visible in a
    /// snapshot. Returns the new row, which the caller modifies and stores.
    pub fn supersede(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<KeyRow, Stop> {
        let shown = self.last_snapshot(bucket)? >= row.since();
        if shown {
            self.keep(bucket, name, row, true, 0, false)?;
        } else {
            self.leave_directory(bucket, row, 0, false);
        }
        Ok(match shown {
            true => KeyRow { since: self.stamp.sequence, shown: row.slices.len() as u32 + 1, ..row.clone() },
            false => row.clone(),
        })
    }

    /// Preserves a row that is becoming a noncurrent version, if it is visible in a snapshot. The version keeps the
    /// data.
    pub fn outlive(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), Stop> {
        if self.last_snapshot(bucket)? >= row.since() {
            self.keep(bucket, name, row, true, 0, false)?;
        }
        Ok(())
    }

    /// Stores a row in `past` and records the change in the journal. `shares_data` is set if a newer row owns the data.
    fn keep(
        &mut self,
        bucket: BucketId,
        name: &[u8],
        row: &KeyRow,
        earlier: bool,
        removed: u64,
        with_directory: bool,
    ) -> Result<(), Stop> {
        let when = if removed == 0 { self.stamp.sequence } else { removed };
        let key = past::key(bucket, name, row.since());
        // A noncurrent version's tags may have changed since the snapshot, so a row that is already preserved takes
        // precedence.
        let shown = tables::get::<PastRow>(self.view, past::TABLE, &key)?.and_then(|past| past.row);
        let shown = shown.unwrap_or_else(|| KeyRow { lease: 0, skip_to: None, ..row.clone() });
        self.batch.put(past::TABLE, key, encode(&PastRow { row: Some(shown), removed: when, earlier }));
        let name = Bytes::copy_from_slice(name);
        self.journal(bucket, removed, &ChangeRow { name, past: row.since(), with_directory });
        self.leave_directory(bucket, row, removed, true);
        Ok(())
    }

    /// Records that a directory was moved or removed. Its old location is kept only if it is visible in a snapshot.
    fn leave_directory(&mut self, bucket: BucketId, row: &KeyRow, removed: u64, shown: bool) {
        if row.directory == 0 {
            return;
        }
        if removed == 0 {
            self.changed_directories.insert(bucket);
        }
        let key = past::directory_key(bucket, DirectoryId(row.directory), row.since());
        if !shown {
            return self.batch.delete(past::DIRECTORIES, key);
        }
        if let Ok(Some(value)) = self.view.get(past::DIRECTORIES, &key)
            && let Ok(at) = decode::<DirectoryRow>(past::DIRECTORIES, value)
        {
            let removed = if removed == 0 { self.stamp.sequence } else { removed };
            self.batch.put(past::DIRECTORIES, key, encode(&DirectoryRow { removed, ..at }));
        }
    }

    /// Deletes a row of `past` that is no longer visible in any snapshot, and frees its data if the row owns the data.
    pub fn forget_past(&mut self, bucket: BucketId, key: Vec<u8>, past: &PastRow) -> Result<(), Stop> {
        self.batch.delete(past::TABLE, key);
        let Some(row) = &past.row else { return Ok(()) };
        if !past.earlier {
            self.free_content(bucket, row, 0);
            // The bucket may have been deleted.
            if bucket::by_id(self.view, bucket)?.is_some() {
                self.usage(bucket, DirectoryId::ROOT)?.release(row);
            }
        }
        self.leave_directory(bucket, row, 0, false);
        Ok(())
    }
}

impl UsageRow {
    /// Counts a row whose data is retained for snapshots.
    fn keep(&mut self, row: &KeyRow) {
        self.kept += 1;
        self.kept_bytes = self.kept_bytes.saturating_add(row.replicated_bytes());
    }

    /// Stops counting a row whose data was retained for snapshots.
    fn release(&mut self, row: &KeyRow) {
        self.kept = self.kept.saturating_sub(1);
        self.kept_bytes = self.kept_bytes.saturating_sub(row.replicated_bytes());
    }
}

/// Returns the path, with a trailing slash, that a directory had at `sequence`. Returns `None` if the directory was not
/// reachable from the root at that time.
pub(crate) fn directory_path(
    view: &dyn Read,
    bucket: BucketId,
    directory: DirectoryId,
    moment: u64,
) -> Result<Option<Vec<u8>>, Stop> {
    let (mut at, mut path) = (directory, Vec::new());
    while at != DirectoryId::ROOT {
        let Some(name) = past::directory_at(view, bucket, at, moment)? else { return Ok(None) };
        let (above, part) =
            name.split_first_chunk::<8>().map_or((0, &[][..]), |(id, part)| (u64::from_be_bytes(*id), part));
        path = [part, &path[..]].concat();
        at = DirectoryId(above);
    }
    Ok(Some(path))
}

/// Returns whether the bucket has a snapshot with a sequence number in `[from, to)`.
pub(crate) fn is_shown(view: &dyn Read, bucket: BucketId, from: u64, to: u64) -> Result<bool, Stop> {
    let latest = snapshot::latest_before(view, bucket, to)?;
    Ok(latest != 0 && latest >= from)
}
