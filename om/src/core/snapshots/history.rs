//! What was there at an earlier moment, and what becomes of rows that leave.
//!
//! A snapshot is a moment, so making one costs nothing. A row that leaves stays in `past` where a snapshot shows it: one that was made after the row came,
//! and before it left. The bytes of a key stay for as long as any row of theirs may be shown: from the command that made them on, whatever names they had since.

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

/// A moment at which a bucket is looked at: that of a snapshot, or `None` for now.
pub(crate) type Moment = Option<u64>;

/// Names with their rows, in order.
pub(crate) type Entries<'a> = Box<dyn Iterator<Item = Result<(Bytes, KeyRow), Stop>> + Send + 'a>;

/// The row that was there at a moment.
pub(crate) fn row_at(view: &dyn Read, bucket: BucketId, name: &[u8], moment: Moment) -> Result<Option<KeyRow>, Stop> {
    let current = key::get(view, bucket, name)?;
    let Some(moment) = moment else { return Ok(current) };
    if current.as_ref().is_some_and(|row| row.since() <= moment) {
        return Ok(current);
    }
    let from = past::key(bucket, name, moment);
    // Others that were there since an earlier command left before this one came.
    let Some(entry) = view.scan_prefix(past::TABLE, &past::prefix(bucket, name), Bound::Included(&from))?.next() else {
        return Ok(None);
    };
    let PastRow { row, removed, .. } = decode(past::TABLE, entry?.1)?;
    Ok(row.filter(|_| moment < removed))
}

/// Rows whose names begin with `prefix`, from a name on, as they were at a moment.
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

/// When and how a row leaves.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leaving {
    /// Number of the command after which it was not there; 0 = this one.
    pub removed: u64,
    /// Its bytes are freed no earlier.
    pub not_before_ms: u64,
}

impl Tx<'_> {
    /// The latest snapshot of a bucket before a moment; 0 = this command's.
    fn snapshot_before(&mut self, bucket: BucketId, moment: u64) -> Result<u64, Stop> {
        match moment {
            0 => self.last_snapshot(bucket),
            moment => Ok(snapshot::latest_before(self.view, bucket, moment)?),
        }
    }

    fn journal(&mut self, bucket: BucketId, moment: u64, row: &ChangeRow) {
        let by = self.stamp.sequence;
        let moment = if moment == 0 { by } else { moment };
        let key = snapshot::change_key(bucket, moment, by, self.changes);
        self.batch.put(snapshot::CHANGES, key, encode(row));
        self.changes += 1;
    }

    /// Puts a row where none is any more.
    pub fn put_row(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), Stop> {
        let snapshot = self.last_snapshot(bucket)?;
        let skip_to = if snapshot == 0 { None } else { skip_pointer::pointer(self.view, bucket, name, snapshot)? };
        // A pointer that the row brings along belongs to another name or an older snapshot.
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

    /// A row leaves for good. Its bytes are freed, unless a snapshot shows them.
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

    /// A row makes way for another one of the same content. Answers the other one, to be changed and put.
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

    /// A row makes way for another one, and its bytes live on as an earlier version.
    pub fn outlive(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), Stop> {
        if self.last_snapshot(bucket)? >= row.since() {
            self.keep(bucket, name, row, true, 0, false)?;
        }
        Ok(())
    }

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
        // An earlier version may have got other tags since a snapshot that shows it.
        let shown = tables::get::<PastRow>(self.view, past::TABLE, &key)?.and_then(|past| past.row);
        let shown = shown.unwrap_or_else(|| KeyRow { lease: 0, skip_to: None, ..row.clone() });
        self.batch.put(past::TABLE, key, encode(&PastRow { row: Some(shown), removed: when, earlier }));
        let name = Bytes::copy_from_slice(name);
        self.journal(bucket, removed, &ChangeRow { name, past: row.since(), with_directory });
        self.leave_directory(bucket, row, removed, true);
        Ok(())
    }

    /// A directory is no longer where it was.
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

    /// Drops a row of `past` that no snapshot shows any more.
    pub fn forget_past(&mut self, bucket: BucketId, key: Vec<u8>, past: &PastRow) -> Result<(), Stop> {
        self.batch.delete(past::TABLE, key);
        let Some(row) = &past.row else { return Ok(()) };
        if !past.earlier {
            self.free_content(bucket, row, 0);
            // The bucket may be gone.
            if bucket::by_id(self.view, bucket)?.is_some() {
                self.usage(bucket, DirectoryId::ROOT)?.release(row);
            }
        }
        self.leave_directory(bucket, row, 0, false);
        Ok(())
    }
}

impl UsageRow {
    /// A row's bytes are kept for snapshots.
    fn keep(&mut self, row: &KeyRow) {
        self.kept += 1;
        self.kept_bytes = self.kept_bytes.saturating_add(row.replicated_bytes());
    }

    /// They are not any more.
    fn release(&mut self, row: &KeyRow) {
        self.kept = self.kept.saturating_sub(1);
        self.kept_bytes = self.kept_bytes.saturating_sub(row.replicated_bytes());
    }
}

/// The path of a directory at a moment, with the slash at its end; `None` where nothing led to it then.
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

/// Whether any snapshot of a bucket lies in `[from, to)`.
pub(crate) fn is_shown(view: &dyn Read, bucket: BucketId, from: u64, to: u64) -> Result<bool, Stop> {
    let latest = snapshot::latest_before(view, bucket, to)?;
    Ok(latest != 0 && latest >= from)
}
