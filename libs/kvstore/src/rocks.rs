//! The RocksDB implementation of [`Store`].
//!
//! - The write-ahead log is disabled, so writes are not durable until a flush. `atomic_flush` makes each flush, whether
//!   explicit or caused by full memtables, cover all tables up to the same write. A crash therefore leaves the same
//!   prefix of writes in all tables.
//! - [`MemoryBudget`] limits the total memory of all stores that share it. They use one block cache, which also holds
//!   indexes and filters, and to which memtables are charged.
//! - RocksDB checksums blocks on disk and verifies them on every read.
//! - Values are copied once, from the pinned block into [`Bytes`]. Returning pinned values would let callers prevent
//!   cache eviction.

mod garbage;
mod options;
mod pinned;
mod read_only;
mod reads;
mod resident;
mod sorted;
#[cfg(target_env = "gnu")]
mod static_destructors;
mod threads;
mod verify;

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ozone_common::env::{Disk, RealDisk};
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBPinnableSlice, DBRawIterator, ErrorKind, FlushOptions, ReadOptions,
    ReadTier, SnapshotWithThreadMode, WriteBatch, WriteOptions, checkpoint::Checkpoint, properties,
};

use garbage::Garbage;
use options::{db_options, table_options};
use reads::{ReadMetrics, skipped_deletes};
use resident::ResidentTables;

pub use options::{MemoryBudget, RocksOptions};
pub use read_only::ReadOnlyStore;
pub use reads::{BlocksRead, count_blocks_read};
pub use sorted::SortedWriter;
pub use verify::verify;

use crate::{Batch, Compaction, Direction, Error, Op, Read, Result, Row, Rows, Store, Table, TableOptions, Urgency};

/// The name of the column family that RocksDB requires. O3 does not use it.
const DEFAULT_FAMILY: &str = "default";
/// A scan that skips more deleted rows than this triggers a flush. Compaction can drop deleted rows only after they are
/// flushed, and without further writes nothing else would flush them.
const SKIPPED_DELETES_MAX: u64 = 1024;
/// A scan triggers that flush only if its table's active memtable has at least this many bytes.
const DELETE_FLUSH_BYTES_MIN: u64 = 1 << 20;

/// A store that is backed by a RocksDB database.
pub struct RocksStore {
    db: DB,
    path: PathBuf,
    tables: Vec<Table>,
    write_options: WriteOptions,
    reads: ReadMetrics,
    resident: ResidentTables,
    garbage: Vec<Garbage>,
    /// Must be dropped after `db`, because closing the database waits for background work.
    _threads: threads::ThreadReservation,
    /// Must be dropped after `db` as well.
    _directory: pinned::PinnedDirectory,
}

impl RocksStore {
    /// Opens the store in the directory `path`, creating the store and any missing tables.
    ///
    /// # Errors
    /// Fails if the store is corrupt, is locked by another process, or has rows in a table that is not in `tables`.
    /// An empty one is ignored: a newer version creates its tables at startup, but fills them only after the upgrade is
    /// finalized, and until then it can be downgraded.
    pub fn open(path: &Path, tables: &[(Table, TableOptions)], options: &RocksOptions) -> Result<Self> {
        let attempted = || format!("open store `{}`", path.display());
        RealDisk.create_dir_all(path).map_err(|source| Error::Io { attempted: attempted(), source })?;
        let directory =
            pinned::PinnedDirectory::open(path).map_err(|source| Error::Io { attempted: attempted(), source })?;
        let db_options = db_options(options);
        let mut unused = vec![DEFAULT_FAMILY.to_owned()];
        if path.join("CURRENT").exists() {
            let mut unknown = DB::list_cf(&db_options, path).map_err(|e| convert_error(attempted(), &e))?;
            unknown.retain(|name| name != DEFAULT_FAMILY && !tables.iter().any(|(table, _)| table.0 == name));
            if let Some(table) = first_with_rows(path, &unknown).map_err(|e| convert_error(attempted(), &e))? {
                return Err(Error::UnknownTable { attempted: attempted(), table: table.clone() });
            }
            unused.extend(unknown);
        }
        let families = tables
            .iter()
            .map(|(table, kind)| (table.0, *kind))
            .chain(unused.iter().map(|name| (name.as_str(), TableOptions::Rows)))
            .map(|(name, kind)| ColumnFamilyDescriptor::new(name, table_options(kind, &options.memory)));
        let threads = threads::ThreadReservation::reserve().map_err(|e| convert_error(attempted(), &e))?;
        let db = DB::open_cf_descriptors(&db_options, &directory.path, families);
        let db = db.map_err(|e| convert_error(attempted(), &e))?;
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        let mut store = Self {
            db,
            path: path.to_path_buf(),
            tables: tables.iter().map(|(table, _)| *table).collect(),
            write_options,
            reads: ReadMetrics::new(),
            resident: ResidentTables::default(),
            garbage: tables.iter().map(Garbage::new).collect(),
            _threads: threads,
            _directory: directory,
        };
        store.resident = ResidentTables::load(&store, tables)?;
        Ok(store)
    }

    /// Returns the store's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Compacts a range of a table, which removes deleted rows from disk. This can take a long time.
    pub fn compact(&self, table: Table, start: Option<&[u8]>, end: Option<&[u8]>) -> Result<()> {
        let family = self.family(table, "compact rows")?;
        self.db.compact_range_cf(family, start, end);
        Ok(())
    }

    fn family(&self, table: Table, attempted: &str) -> Result<&ColumnFamily> {
        let unknown = || Error::UnknownTable { attempted: attempted.into(), table: table.0.into() };
        self.db.cf_handle(table.0).ok_or_else(unknown)
    }

    fn families(&self) -> impl Iterator<Item = &ColumnFamily> {
        self.tables.iter().filter_map(|table| self.db.cf_handle(table.0))
    }

    /// Starts a background flush of all tables, unless the memtable of `table` is small. A compaction follows the
    /// flush.
    fn flush_deleted_rows(&self, table: Table) {
        let Some(family) = self.db.cf_handle(table.0) else { return };
        let memtable_bytes = self.db.property_int_value_cf(family, properties::CUR_SIZE_ACTIVE_MEM_TABLE);
        if memtable_bytes.is_ok_and(|bytes| bytes.unwrap_or(0) < DELETE_FLUSH_BYTES_MIN) {
            return;
        }
        let mut options = FlushOptions::default();
        options.set_wait(false);
        if let Err(error) = self.db.flush_cfs_opt(&self.families().collect::<Vec<_>>(), &options) {
            tracing::warn!(%error, store = %self.path.display(), "failed to start a flush of deleted rows");
        }
    }

    fn error(&self, attempted: &str, error: &rocksdb::Error) -> Error {
        convert_error(format!("{attempted} in store `{}`", self.path.display()), error)
    }

    fn scan_with(
        &self,
        configure: impl FnOnce(&mut ReadOptions),
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        let family = self.family(table, "scan rows")?;
        let Some(mut options) = bounded(start, end) else { return Ok(Box::new(std::iter::empty())) };
        configure(&mut options);
        // Read the counter before the first seek, which may skip most of the deleted rows.
        let skipped_before = skipped_deletes();
        let mut rows = self.db.raw_iterator_cf_opt(family, options);
        match direction {
            Direction::Forward => rows.seek_to_first(),
            Direction::Reverse => rows.seek_to_last(),
        }
        Ok(Box::new(Scan { store: self, table, rows, direction, ended: false, skipped_before }))
    }
}

/// Returns the first of `families` that has a row. Does not modify the store.
fn first_with_rows<'a>(path: &Path, families: &'a [String]) -> std::result::Result<Option<&'a String>, rocksdb::Error> {
    if families.is_empty() {
        return Ok(None);
    }
    let db = DB::open_cf_for_read_only(&rocksdb::Options::default(), path, families, false)?;
    for name in families {
        let Some(family) = db.cf_handle(name) else { return Ok(Some(name)) };
        if db.iterator_cf(family, rocksdb::IteratorMode::Start).next().transpose()?.is_some() {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Returns the options of a scan between two bounds, or `None` if no key lies between them.
fn bounded(start: Bound<&[u8]>, end: Bound<&[u8]>) -> Option<ReadOptions> {
    // RocksDB's lower bound is inclusive and its upper bound is exclusive. Appending a zero byte to a key gives its
    // immediate successor.
    let successor = |key: &[u8]| [key, &[0]].concat();
    let lower = match start {
        Bound::Included(key) => key.to_vec(),
        Bound::Excluded(key) => successor(key),
        Bound::Unbounded => Vec::new(),
    };
    let upper = match end {
        Bound::Included(key) => Some(successor(key)),
        Bound::Excluded(key) => Some(key.to_vec()),
        Bound::Unbounded => None,
    };
    if upper.as_ref().is_some_and(|upper| lower >= *upper) {
        return None;
    }
    let mut options = ReadOptions::default();
    if !lower.is_empty() {
        options.set_iterate_lower_bound(lower);
    }
    if let Some(upper) = upper {
        options.set_iterate_upper_bound(upper);
    }
    Some(options)
}

fn convert_error(attempted: String, error: &rocksdb::Error) -> Error {
    classify_error(attempted, error.kind(), error.as_ref())
}

fn classify_error(attempted: String, kind: ErrorKind, text: &str) -> Error {
    // Detect an unreadable sector by the wording in RocksDB's `io_posix.cc`. It counts as corruption, because the
    // sector's data is lost but the rest of the disk may be healthy.
    let is_unreadable =
        text.contains("Input/output error") && ["While pread", "While reading"].iter().any(|read| text.contains(read));
    match kind {
        ErrorKind::Corruption => Error::Corrupt { attempted, detail: text.to_owned() },
        ErrorKind::IOError if is_unreadable => Error::Corrupt { attempted, detail: text.to_owned() },
        ErrorKind::IOError if text.contains("No space left") => {
            Error::Io { attempted, source: io::Error::new(io::ErrorKind::StorageFull, text) }
        }
        _ => Error::Io { attempted, source: io::Error::other(text.to_owned()) },
    }
}

fn copy_value(value: Option<DBPinnableSlice<'_>>) -> Option<Bytes> {
    value.map(|value| Bytes::copy_from_slice(&value))
}

impl Read for RocksStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(found) = self.resident.get(table, key, u64::MAX) {
            return Ok(found);
        }
        let family = self.family(table, "read a row")?;
        let found = self.reads.record(|| self.db.get_pinned_cf(family, key));
        found.map(copy_value).map_err(|e| self.error("read a row", &e))
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        let found = self.db.batched_multi_get_cf(self.family(table, "read rows")?, keys, false);
        found.into_iter().map(|value| value.map(copy_value).map_err(|e| self.error("read rows", &e))).collect()
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.scan_with(|_| {}, table, start, end, direction)
    }
}

impl Store for RocksStore {
    fn write(&self, batch: &Batch) -> Result<()> {
        let size: usize = batch.ops.iter().map(|op| op.size() + 16).sum();
        let mut rows = WriteBatch::with_capacity_bytes(size);
        for op in &batch.ops {
            let family = self.family(op.table(), "write a batch")?;
            match op {
                Op::Put { key, value, .. } => rows.put_cf(family, key, value),
                Op::Delete { key, .. } => rows.delete_cf(family, key),
                Op::DeleteRange { start, end, .. } if start < end => rows.delete_range_cf(family, start, end),
                Op::DeleteRange { .. } => {}
            }
        }
        self.resident.write_through(batch, || {
            self.db.write_opt(rows, &self.write_options).map_err(|e| self.error("write a batch", &e))
        })?;
        self.count_deletes(batch);
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        let families: Vec<&ColumnFamily> = self.families().collect();
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_cfs_opt(&families, &options).map_err(|e| self.error("flush writes", &e))
    }

    fn snapshot(&self) -> Box<dyn Read + '_> {
        // ORDER: the version comes first. A table that has not changed after it is the same in the snapshot.
        let resident_version = self.resident.version();
        Box::new(Snapshot { store: self, snapshot: self.db.snapshot(), resident_version })
    }

    fn sequence(&self) -> Option<u64> {
        Some(self.db.latest_sequence_number())
    }

    fn checkpoint(&self, path: &Path) -> Result<()> {
        self.flush()?;
        let attempted = format!("create checkpoint `{}` of the tables", path.display());
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(path))
            .map_err(|e| self.error(&attempted, &e))
    }

    fn unflushed_bytes(&self) -> u64 {
        let size = |family| match self.db.property_int_value_cf(family, properties::CUR_SIZE_ALL_MEM_TABLES) {
            Ok(size) => size.unwrap_or(0),
            Err(error) => {
                tracing::warn!(%error, store = %self.path.display(), "failed to query the size of the memtables");
                0
            }
        };
        self.families().map(size).sum()
    }

    fn compaction_bytes(&self) -> u64 {
        self.step_bytes().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to query the space that compactions need");
            0
        })
    }

    fn compact_garbage(&self, urgency: Urgency, free_bytes: u64) -> Result<Compaction> {
        self.run_steps(urgency, free_bytes)
    }

    fn get_cached(&self, table: Table, key: &[u8]) -> Option<Bytes> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::BlockCache);
        let found = self.db.get_pinned_cf_opt(self.db.cf_handle(table.0)?, key, &options);
        // RocksDB can report a row that may exist in an unread file as an empty value.
        let value = copy_value(found.ok()?).filter(|value| !value.is_empty())?;
        self.reads.record_cache_hit();
        Some(value)
    }

    fn scan_cached(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        self.scan_with(|options| options.set_read_tier(ReadTier::BlockCache), table, start, end, direction)
    }

    fn table_bytes(&self, table: Table) -> Result<u64> {
        self.file_bytes(table).map(|(rows, blobs)| rows + blobs)
    }
}

struct Snapshot<'a> {
    store: &'a RocksStore,
    snapshot: SnapshotWithThreadMode<'a, DB>,
    resident_version: u64,
}

impl Read for Snapshot<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(found) = self.store.resident.get(table, key, self.resident_version) {
            return Ok(found);
        }
        let family = self.store.family(table, "read a row")?;
        let found = self.store.reads.record(|| self.snapshot.get_pinned_cf(family, key));
        found.map(copy_value).map_err(|e| self.store.error("read a row", &e))
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        let family = self.store.family(table, "read rows")?;
        let found = self.store.db.batched_multi_get_cf_opt(family, keys.iter().copied(), false, &options);
        found.into_iter().map(|value| value.map(copy_value).map_err(|e| self.store.error("read rows", &e))).collect()
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.store.scan_with(|options| options.set_snapshot(&self.snapshot), table, start, end, direction)
    }
}

struct Scan<'a> {
    store: &'a RocksStore,
    table: Table,
    rows: DBRawIterator<'a>,
    direction: Direction,
    ended: bool,
    skipped_before: u64,
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        if skipped_deletes().saturating_sub(self.skipped_before) > SKIPPED_DELETES_MAX {
            self.store.flush_deleted_rows(self.table);
        }
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let Some((key, value)) = self.rows.item() else {
            // Only the iterator's status distinguishes the end of the rows from a failed read.
            self.ended = true;
            return self.rows.status().err().map(|e| Err(self.store.error("scan rows", &e)));
        };
        let row = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        match self.direction {
            Direction::Forward => self.rows.next(),
            Direction::Reverse => self.rows.prev(),
        }
        Some(Ok(row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_reads_load_nothing_and_never_return_an_older_row() {
        const ROWS: Table = Table("rows");
        let directory = tempfile::tempdir().unwrap();
        let store =
            RocksStore::open(directory.path(), &[(ROWS, TableOptions::Rows)], &RocksOptions::default()).unwrap();
        let scan = || {
            let rows = store.scan_cached(ROWS, Bound::Unbounded, Bound::Unbounded, Direction::Reverse).unwrap();
            rows.map(|row| row.map(|(_, value)| value)).collect::<Result<Vec<_>>>().ok()
        };
        for value in [Bytes::from_static(b"old"), Bytes::from_static(b"new")] {
            let mut batch = Batch::new();
            batch.put(ROWS, b"key".to_vec(), value.clone());
            store.write(&batch).unwrap();
            let found = (Some(value.clone()), Some(vec![value.clone()]));
            assert_eq!((store.get_cached(ROWS, b"key"), scan()), found, "the row is in the memtable");
            store.flush().unwrap();
            let (missed, blocks_read) = count_blocks_read(|| (store.get_cached(ROWS, b"key"), scan()));
            assert_eq!((missed, blocks_read), ((None, None), BlocksRead::default()));
            assert_eq!(store.get(ROWS, b"key").unwrap(), Some(value));
            assert_eq!((store.get_cached(ROWS, b"key"), scan()), found, "the row is in the block cache");
        }
    }

    #[test]
    fn read_errors_are_corruption_but_write_errors_are_not() {
        let is_corruption = |kind, text| matches!(classify_error("get".into(), kind, text), Error::Corrupt { .. });
        let sector = "IO error: While pread offset 4096 len 53: /data/index/000012.sst: Input/output error";
        assert!(
            is_corruption(ErrorKind::IOError, sector) && is_corruption(ErrorKind::Corruption, "Corruption: bad block")
        );
        for other in [
            "IO error: While appending to file: /data/index/000013.sst: Input/output error",
            "IO error: While open a file for random read: /data/index/000012.sst: Too many open files",
        ] {
            assert!(!is_corruption(ErrorKind::IOError, other), "{other}");
        }
    }
}
