//! Returns the disk space of deleted rows, in steps that each need a limited amount of free space.
//!
//! RocksDB compacts when writes arrive, so deletes that no writes follow would free nothing. Two kinds of step do:
//!
//! - A *sweep* compacts a table from its first key to its last. That drops the deleted rows, and the blob files without
//!   a live value.
//! - *Blob collection* copies the live values out of the oldest blob files. RocksDB can do this during any compaction,
//!   but then has no limit on the space that it needs, so it is enabled only for this step.
//!
//! A step of blob collection rewrites all SST files of its table. A large table is therefore left to RocksDB's own
//! collection, except on a full disk.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, LiveFile, properties};

use super::RocksStore;
use super::options::BLOB_FILE_BYTES;
use crate::{Batch, Compaction, Error, Op, Result, Table, TableOptions, Urgency};

/// LIMIT: the bytes that one step may write. This exceeds RocksDB's limit for a single compaction, 1.6 GiB.
const STEP_BYTES_MAX: u64 = 2 << 30;
/// The size of a table's SST files above which a step of blob collection would write more rows than values.
const LARGE_TABLE_BYTES: u64 = STEP_BYTES_MAX / 4;
/// A routine step needs this many deletes in a table.
const ROUTINE_DELETES_MIN: u64 = 256;
/// A routine step leaves smaller tables, and smaller amounts of dead values, alone.
const ROUTINE_BYTES_MIN: u64 = 4 << 20;
/// A routine step needs one part of garbage in this many, which limits the live bytes that it copies per freed byte.
const ROUTINE_SHARE: u64 = 4;
/// On a full disk, blob collection needs one part of garbage in this many.
const DISK_FULL_SHARE: u64 = 100;
/// The number of rows that a range delete is assumed to remove.
const RANGE_DELETE_ROWS: u64 = 1000;
/// The assumed size of a row while RocksDB has no statistics, as after it was opened.
const UNKNOWN_ROW_BYTES: u64 = 4 << 10;
/// The last of RocksDB's seven levels. Deleted rows do not reach it.
const BOTTOM_LEVEL: i32 = 6;
const ATTEMPTED: &str = "compact deleted rows";

/// What is known about the deleted rows of one table.
pub(super) struct Garbage {
    table: Table,
    has_blobs: bool,
    /// Whether RocksDB collects the blob files during its own compactions.
    collects_in_background: AtomicBool,
    /// The deletes that no completed sweep covers. Those before the store was opened are unknown.
    deletes: AtomicU64,
    sweep: Mutex<Sweep>,
}

#[derive(Default)]
struct Sweep {
    /// The key at which the sweep in progress continues, and the number of deletes that the sweep covers.
    next: Option<(Vec<u8>, u64)>,
    has_completed: bool,
}

impl Garbage {
    pub fn new(&(table, kind): &(Table, TableOptions)) -> Self {
        Self {
            table,
            has_blobs: kind == TableOptions::Values,
            collects_in_background: AtomicBool::new(false),
            deletes: AtomicU64::new(0),
            sweep: Mutex::default(),
        }
    }
}

/// The free space that the steps of one call share. A checkpoint may keep the files that a step replaces, so a step
/// returns nothing to it.
struct Budget {
    left: u64,
    spent: u64,
    outcome: Compaction,
}

impl Budget {
    /// Returns whether a step that writes `bytes` may run, and records the step either way.
    fn spend(&mut self, bytes: u64) -> bool {
        if self.spent >= STEP_BYTES_MAX {
            return false;
        }
        if bytes > self.left {
            let needed = self.outcome.needed_bytes.map_or(bytes, |other| other.min(bytes));
            self.outcome.needed_bytes = Some(needed);
            return false;
        }
        self.left -= bytes;
        self.spent += bytes;
        self.outcome.has_compacted = true;
        true
    }
}

/// The sizes of the live and the dead values in a blob file.
#[derive(Clone, Copy)]
struct BlobFile {
    live: u64,
    dead: u64,
}

impl RocksStore {
    /// Counts the deletes of a batch that was written.
    pub(super) fn count_deletes(&self, batch: &Batch) {
        for op in &batch.ops {
            let rows = match op {
                Op::Put { .. } => continue,
                Op::Delete { .. } => 1,
                Op::DeleteRange { .. } => RANGE_DELETE_ROWS,
            };
            if let Some(garbage) = self.garbage.iter().find(|garbage| garbage.table == op.table()) {
                garbage.deletes.fetch_add(rows, Ordering::Relaxed);
            }
        }
    }

    /// Returns the free space that the largest step needs.
    pub(super) fn step_bytes(&self) -> Result<u64> {
        self.garbage.iter().try_fold(0, |largest: u64, garbage| {
            let (rows, blobs) = self.file_bytes(garbage.table)?;
            let bytes = if garbage.has_blobs { 2 * rows + blobs.min(BLOB_FILE_BYTES) } else { rows };
            Ok(largest.max(bytes.min(STEP_BYTES_MAX)))
        })
    }

    /// Runs the steps that are due and fit into `free_bytes`.
    pub(super) fn run_steps(&self, urgency: Urgency, free_bytes: u64) -> Result<Compaction> {
        self.run_steps_with(urgency, free_bytes, LARGE_TABLE_BYTES)
    }

    fn run_steps_with(&self, urgency: Urgency, free_bytes: u64, large_table_bytes: u64) -> Result<Compaction> {
        let mut budget = Budget { left: free_bytes, spent: 0, outcome: Compaction::default() };
        let mut tables: Vec<&Garbage> = Vec::new();
        for garbage in &self.garbage {
            let in_background = garbage.has_blobs
                && urgency == Urgency::Routine
                && self.file_bytes(garbage.table)?.0 > large_table_bytes;
            self.collect_in_background(garbage, in_background)?;
            if !in_background {
                tables.push(garbage);
            }
        }
        tables.sort_by_cached_key(|garbage| std::cmp::Reverse(garbage.deletes.load(Ordering::Relaxed)));
        for garbage in &tables {
            self.sweep(garbage, urgency, &mut budget)?;
        }
        for garbage in tables.iter().filter(|garbage| garbage.has_blobs) {
            self.collect_blobs(garbage.table, urgency, &mut budget)?;
        }
        Ok(budget.outcome)
    }

    /// Turns RocksDB's own collection of a table's blob files on or off.
    fn collect_in_background(&self, garbage: &Garbage, is_on: bool) -> Result<()> {
        // An option takes effect even if RocksDB fails to record it on disk.
        if garbage.collects_in_background.swap(is_on, Ordering::Relaxed) == is_on {
            return Ok(());
        }
        let options = [
            ("enable_blob_garbage_collection", if is_on { "true" } else { "false" }),
            ("blob_garbage_collection_age_cutoff", "0.5"),
            ("blob_garbage_collection_force_threshold", if is_on { "0.5" } else { "1.0" }),
        ];
        let family = self.family(garbage.table, ATTEMPTED)?;
        self.db.set_options_cf(family, &options).map_err(|error| self.error(ATTEMPTED, &error))
    }

    /// Returns the sizes of a table's SST files and of its blob files.
    pub(super) fn file_bytes(&self, table: Table) -> Result<(u64, u64)> {
        Ok((self.number(table, "rocksdb.live-sst-files-size")?, self.number(table, "rocksdb.live-blob-file-size")?))
    }

    fn number(&self, table: Table, property: &str) -> Result<u64> {
        let value = self.db.property_int_value_cf(self.family(table, "measure a table")?, property);
        Ok(value.map_err(|error| self.error("measure a table", &error))?.unwrap_or(0))
    }

    /// Starts or continues the sweep of a table.
    fn sweep(&self, garbage: &Garbage, urgency: Urgency, budget: &mut Budget) -> Result<()> {
        let table = garbage.table;
        let mut sweep = garbage.sweep.lock();
        let deletes = garbage.deletes.load(Ordering::Relaxed);
        let (bytes, blob_bytes) = self.file_bytes(table)?;
        let rows = self.number(table, "rocksdb.estimate-num-keys")?.max(bytes / UNKNOWN_ROW_BYTES) + 1;
        let is_due = match urgency {
            Urgency::Routine => {
                deletes >= ROUTINE_DELETES_MIN
                    && deletes.saturating_mul(ROUTINE_SHARE) >= rows + deletes
                    && bytes + blob_bytes >= ROUTINE_BYTES_MIN
            }
            Urgency::DiskFull => deletes > 0 || !sweep.has_completed,
        };
        if !is_due && sweep.next.is_none() {
            return Ok(());
        }
        let mut files = self.db.live_files().map_err(|error| self.error(ATTEMPTED, &error))?;
        files.retain(|file| file.column_family_name == table.0);
        if deletes == 0 && files.iter().all(|file| file.level == BOTTOM_LEVEL) {
            *sweep = Sweep { next: None, has_completed: true };
            return Ok(());
        }
        let (start, covered) = sweep.next.clone().unwrap_or((Vec::new(), deletes));
        let (end, needed) = if bytes > STEP_BYTES_MAX {
            // The rest of the step's space is for the files of the upper levels that overlap the range.
            (range_end(&files, &start, STEP_BYTES_MAX / 4), STEP_BYTES_MAX)
        } else {
            // Only the live rows are written. Their share is an estimate, so allow twice as much.
            let live_bytes = u128::from(bytes) * u128::from(rows) / u128::from(rows + deletes);
            (None, bytes.min(2 * live_bytes as u64))
        };
        if !budget.spend(needed) {
            return Ok(());
        }
        let first = Some(&start[..]).filter(|key| !key.is_empty());
        self.run_compaction(table, |family| self.db.compact_range_cf(family, first, end.as_deref()))?;
        sweep.next = end.map(|end| (end, covered));
        if sweep.next.is_none() {
            sweep.has_completed = true;
            garbage.deletes.fetch_sub(covered, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Rewrites as many of a table's oldest blob files as the budget allows, if the table has enough dead values.
    fn collect_blobs(&self, table: Table, urgency: Urgency, budget: &mut Budget) -> Result<()> {
        let family = self.family(table, ATTEMPTED)?;
        let listing = self.db.property_value_cf(family, properties::SSTABLES);
        let files = parse_blob_files(&listing.map_err(|error| self.error(ATTEMPTED, &error))?.unwrap_or_default());
        let (live, dead) = files.iter().fold((0, 0), |(live, dead), file| (live + file.live, dead + file.dead));
        let is_due = match urgency {
            Urgency::Routine => dead >= ROUTINE_BYTES_MIN && dead * ROUTINE_SHARE >= live + dead,
            Urgency::DiskFull => dead * DISK_FULL_SHARE >= live + dead,
        };
        let Some(last) = files.iter().rposition(|file| file.dead > 0).filter(|_| is_due) else { return Ok(()) };
        // Both compactions below may rewrite all SST files.
        let mut count = 1;
        let mut needed = 2 * self.file_bytes(table)?.0 + files[0].live;
        while count <= last && needed + files[count].live <= budget.left.min(STEP_BYTES_MAX) {
            (count, needed) = (count + 1, needed + files[count].live);
        }
        if !budget.spend(needed) {
            return Ok(());
        }
        // RocksDB chooses the oldest files again for each level that it compacts, so move all rows to one level first.
        let all = None::<&[u8]>;
        self.run_compaction(table, |family| self.db.compact_range_cf(family, all, all))?;
        let set = |options: &[(&str, &str)]| {
            self.db.set_options_cf(family, options).map_err(|error| self.error(ATTEMPTED, &error))
        };
        let cutoff = ((count as f64 + 0.5) / files.len() as f64).min(1.0).to_string();
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let collected =
            set(&[("enable_blob_garbage_collection", "true"), ("blob_garbage_collection_age_cutoff", &cutoff)])
                .and_then(|()| {
                    self.run_compaction(table, |family| self.db.compact_range_cf_opt(family, all, all, &options))
                });
        // An option takes effect even if RocksDB fails to record it on disk, so always reset it.
        collected.and(set(&[("enable_blob_garbage_collection", "false")]))
    }

    /// Runs a manual compaction. RocksDB's C interface returns no status for it, so this watches the error counter.
    fn run_compaction(&self, table: Table, compact: impl FnOnce(&ColumnFamily)) -> Result<()> {
        let errors = || {
            let count = self.db.property_int_value(properties::BACKGROUND_ERRORS);
            count.map_err(|error| self.error(ATTEMPTED, &error))
        };
        let before = errors()?;
        compact(self.family(table, ATTEMPTED)?);
        if errors()? == before {
            return Ok(());
        }
        let attempted = format!("{ATTEMPTED} of table `{}` in store `{}`", table.0, self.path.display());
        Err(Error::Io { attempted, source: io::Error::other("the store's file `LOG` has the cause") })
    }
}

/// Returns the key up to which the bottom level has `bytes` after `start`, or `None` if it has less.
fn range_end(files: &[LiveFile], start: &[u8], bytes: u64) -> Option<Vec<u8>> {
    let bottom = files.iter().filter(|file| file.level == BOTTOM_LEVEL);
    let mut ends: Vec<(&[u8], usize)> = bottom.filter_map(|file| Some((file.end_key.as_deref()?, file.size))).collect();
    ends.retain(|(end, _)| *end > start);
    ends.sort_unstable();
    let mut sum = 0;
    let last = ends.into_iter().find(|(_, size)| {
        sum += *size as u64;
        sum >= bytes
    });
    last.map(|(end, _)| end.to_vec())
}

/// Returns the blob files in RocksDB's description of a table, oldest first. No other interface has their garbage.
fn parse_blob_files(listing: &str) -> Vec<BlobFile> {
    let parse = |line: &str| {
        let field = |name: &str| line.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
        let total = field("total_blob_bytes:")?;
        let dead = field("garbage_blob_bytes:")?;
        Some(BlobFile { live: total.saturating_sub(dead), dead })
    };
    listing.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{Disk, RealDisk, Rng, SeededRng};

    use super::*;
    use crate::rocks::RocksOptions;
    use crate::{Read, Store};

    const TABLE: Table = Table("rows");
    const ROWS: u32 = 2000;
    const VALUE_BYTES: usize = 4 << 10;
    const TOTAL_BYTES: u64 = ROWS as u64 * VALUE_BYTES as u64;
    const FLUSHES: u32 = 8;

    fn value(row: u32) -> Vec<u8> {
        let mut value = vec![0; VALUE_BYTES];
        SeededRng::new(row.into()).fill(&mut value);
        value
    }

    fn open(path: &std::path::Path, kind: TableOptions) -> RocksStore {
        RocksStore::open(path, &[(TABLE, kind)], &RocksOptions::default()).unwrap()
    }

    /// Writes incompressible rows in several flushes, and compacts them.
    fn fill(store: &RocksStore) {
        for flush in 0..FLUSHES {
            let mut batch = Batch::new();
            for row in flush * ROWS / FLUSHES..(flush + 1) * ROWS / FLUSHES {
                batch.put(TABLE, row.to_be_bytes().to_vec(), value(row));
            }
            store.write(&batch).unwrap();
            store.flush().unwrap();
        }
        store.compact(TABLE, None, None).unwrap();
    }

    fn delete(store: &RocksStore, is_deleted: impl Fn(u32) -> bool) {
        let mut batch = Batch::new();
        (0..ROWS).filter(|row| is_deleted(*row)).for_each(|row| batch.delete(TABLE, row.to_be_bytes().to_vec()));
        store.write(&batch).unwrap();
    }

    fn files(store: &RocksStore) -> Vec<(String, u64)> {
        let names = RealDisk.list(store.path()).unwrap().into_iter();
        let names = names.filter(|name| name.ends_with(".sst") || name.ends_with(".blob"));
        // RocksDB may remove a replaced file at any time.
        names.filter_map(|name| Some((name.clone(), store.path().join(name).metadata().ok()?.len()))).collect()
    }

    /// Runs steps until none is left, and checks that the new files of each fit into its free space.
    fn compact_all(store: &RocksStore, urgency: Urgency, free_bytes: u64) -> Compaction {
        for _ in 0..100 {
            let before = files(store);
            let outcome = store.compact_garbage(urgency, free_bytes).unwrap();
            let new = files(store).into_iter().filter(|(name, _)| before.iter().all(|(old, _)| old != name));
            assert!(new.map(|(_, bytes)| bytes).sum::<u64>() <= free_bytes);
            if !outcome.has_compacted {
                return outcome;
            }
        }
        panic!("the steps do not end");
    }

    #[test]
    fn deleted_rows_return_their_space_and_the_others_stay() {
        let cases: [(Urgency, fn(u32) -> bool); 4] = [
            (Urgency::Routine, |_| true),
            (Urgency::Routine, |row| row % 4 != 0),
            (Urgency::DiskFull, |row| row % 10 == 0),
            (Urgency::DiskFull, |row| row > ROWS * 7 / 8 && row % 2 == 0),
        ];
        for (kind, (urgency, is_deleted)) in
            [TableOptions::Rows, TableOptions::Values].into_iter().flat_map(|kind| cases.map(|case| (kind, case)))
        {
            let directory = tempfile::tempdir().unwrap();
            let store = open(directory.path(), kind);
            fill(&store);
            delete(&store, is_deleted);
            store.flush().unwrap();
            // There is space for two of the blob files.
            let free_bytes = if kind == TableOptions::Values { TOTAL_BYTES / 3 } else { store.compaction_bytes() };
            assert_eq!(compact_all(&store, urgency, free_bytes), Compaction::default());
            let live = (0..ROWS).filter(|row| !is_deleted(*row)).count() as u64 * VALUE_BYTES as u64;
            let allowed = if urgency == Urgency::Routine { live + ROUTINE_BYTES_MIN / 2 } else { live + live / 25 };
            let bytes = store.table_bytes(TABLE).unwrap();
            assert!(bytes <= allowed, "{kind:?}, {urgency:?}: {bytes} bytes remain for {live}");
            for row in 0..ROWS {
                let found = store.get(TABLE, &row.to_be_bytes()).unwrap().map(Vec::from);
                assert_eq!(found, (!is_deleted(row)).then(|| value(row)));
            }
        }
    }

    #[test]
    fn few_deletes_wait_for_a_full_disk_and_for_free_space_even_across_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path(), TableOptions::Rows);
        fill(&store);
        delete(&store, |row| row % 10 == 0);
        assert_eq!(store.compact_garbage(Urgency::Routine, u64::MAX).unwrap(), Compaction::default());
        store.flush().unwrap();
        drop(store);

        let store = open(directory.path(), TableOptions::Rows);
        let blocked = store.compact_garbage(Urgency::DiskFull, TOTAL_BYTES / 2).unwrap();
        assert_eq!(blocked, Compaction { has_compacted: false, needed_bytes: Some(store.compaction_bytes()) });
        assert_eq!(compact_all(&store, Urgency::DiskFull, store.compaction_bytes()), Compaction::default());
        assert!(store.table_bytes(TABLE).unwrap() < TOTAL_BYTES * 95 / 100);
    }

    #[test]
    fn large_table_of_values_is_left_to_rocksdb_until_the_disk_is_full() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path(), TableOptions::Values);
        fill(&store);
        delete(&store, |row| row % 4 != 0);
        assert_eq!(store.run_steps_with(Urgency::Routine, u64::MAX, 0).unwrap(), Compaction::default());
        // No blob file is completely dead, so only a collection frees any.
        store.flush().unwrap();
        store.compact(TABLE, None, None).unwrap();
        assert!(store.table_bytes(TABLE).unwrap() < TOTAL_BYTES * 3 / 4);

        assert!(store.run_steps_with(Urgency::DiskFull, u64::MAX, 0).unwrap().has_compacted);
        assert!(store.table_bytes(TABLE).unwrap() < TOTAL_BYTES / 3);
        for row in 0..ROWS {
            let found = store.get(TABLE, &row.to_be_bytes()).unwrap().map(Vec::from);
            assert_eq!(found, (row % 4 == 0).then(|| value(row)));
        }
    }

    #[test]
    fn ranges_of_a_large_table_advance_through_its_bottom_level() {
        let file = |level, end: &str| LiveFile {
            column_family_name: String::new(),
            name: String::new(),
            size: 10,
            level,
            start_key: None,
            end_key: Some(end.into()),
            num_entries: 0,
            num_deletions: 0,
        };
        let files = [file(6, "e"), file(6, "a"), file(0, "b"), file(6, "d"), file(6, "c"), file(6, "f")];
        for (start, end) in [("", Some("c")), ("c", Some("e")), ("e", None)] {
            assert_eq!(range_end(&files, start.as_bytes(), 15), end.map(Vec::from), "{start}");
        }
    }
}
