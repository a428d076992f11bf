//! A store with RocksDB's behavior in crashes and disk faults. All rows are in memory, and flushes write files.
//!
//! - A flush can also start by itself, in a background thread. Closing the store flushes it.
//! - After a flush fails, writes fail too: until there is space again, or else until the store is reopened.
//! - Other threads may run before each read, as on a machine with several cores.
//! - A damaged file is noticed by some later read, by a compaction, or when the store is opened.

use std::io::{self, IoSlice};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::{DirectoryLock, Disk};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Direction, Error, Op, Read, Result, Rows, Store, Table, TableOptions};
use parking_lot::Mutex;

use super::format::{self, MANIFEST, Manifest, TableFile};
use crate::disk::{Device, SimDisk};
use crate::random::Random;

/// A flush that finds this many table files replaces them with one.
const FILES_MAX: usize = 8;
/// The probability that a write starts a background flush. It stands for memtables that fill up under a real load.
const FLUSH_PROBABILITY: f64 = 0.005;
/// The probability that a read reaches a damaged part of a file.
const DETECTION_PROBABILITY: f64 = 0.02;
/// The probability that a thread is preempted before a read.
const PREEMPTION_PROBABILITY: f64 = 1.0 / 32.0;
const PREEMPTION_MAX: Duration = Duration::from_millis(4);
/// The free space that a store needs, beyond its unflushed writes, to resume after the disk was full.
const RESUME_BYTES: u64 = 1 << 20;

/// Why a store has stopped.
#[derive(Clone)]
enum Failure {
    Full,
    Io(String),
    Corrupt(String),
}

#[derive(Default)]
struct Memtable {
    ops: Vec<Op>,
    bytes: u64,
    failure: Option<Failure>,
}

struct Files {
    manifest: Manifest,
    is_closed: bool,
}

struct Shared {
    disk: SimDisk,
    device: Device,
    path: PathBuf,
    tables: Vec<Table>,
    random: Random,
    rows: MemStore,
    memtable: Mutex<Memtable>,
    /// Held during disk I/O. Only the store's own process uses it, so its holder is never killed alone.
    files: Mutex<Files>,
    /// The device's damage count when the files were last found intact.
    verified_damage: AtomicU64,
    refuses_writes: Arc<AtomicBool>,
}

pub(super) struct SimStore {
    shared: Arc<Shared>,
    before_write: Box<dyn Fn(&Batch) + Send + Sync>,
    _lock: DirectoryLock,
}

fn io_error(attempted: &str, path: &Path) -> impl Fn(io::Error) -> Error + use<> {
    let attempted = format!("{attempted} `{}`", path.display());
    move |source| Error::Io { attempted: attempted.clone(), source }
}

impl SimStore {
    pub fn open(disk: SimDisk, path: &Path, tables: &[(Table, TableOptions)], random: Random) -> Result<Self> {
        let failed = io_error("open store", path);
        disk.create_dir_all(path).map_err(&failed)?;
        let lock = disk.lock(path).map_err(&failed)?;
        let device = disk.device(path);
        let shared = Shared {
            verified_damage: AtomicU64::new(device.damage_count()),
            device,
            path: path.to_path_buf(),
            tables: tables.iter().map(|(table, _)| *table).collect(),
            random,
            rows: MemStore::new(Arc::new(disk.clone()), tables),
            memtable: Mutex::default(),
            refuses_writes: Arc::default(),
            files: Mutex::new(Files { manifest: Manifest::default(), is_closed: false }),
            disk,
        };
        shared.load()?;
        Ok(Self { shared: Arc::new(shared), before_write: Box::new(|_| {}), _lock: lock })
    }

    /// Returns a handle to the current rows.
    pub fn rows(&self) -> MemStore {
        self.shared.rows.clone()
    }

    /// Returns the switch for [`super::OpenStore::refuses_writes`].
    pub fn refuses_writes(&self) -> Arc<AtomicBool> {
        self.shared.refuses_writes.clone()
    }

    /// Sets the function that sees each batch just before it is applied.
    pub fn before_write(&mut self, observer: impl Fn(&Batch) + Send + Sync + 'static) {
        self.before_write = Box::new(observer);
    }
}

impl Shared {
    fn load(&self) -> Result<()> {
        let failed = io_error("open store", &self.path);
        let read_file = |path: &Path| self.disk.read(path);
        let mut files = self.files.lock();
        if self.disk.exists(&self.path.join(MANIFEST)) {
            files.manifest = Manifest::read(&read_file, &self.path)?;
        }
        for file in &files.manifest.files {
            self.rows.write(&file.load(&read_file, &self.path, &self.tables)?)?;
        }
        self.rows.flush()?;
        self.remove_obsolete_files(&files.manifest).map_err(&failed)?;
        if files.manifest.files.is_empty() {
            self.add_file(&mut files.manifest, &[], false)
        } else {
            // The previous process may have been killed before its last manifest was durable.
            self.disk.write_atomic(&self.path.join(MANIFEST), &files.manifest.to_bytes())
        }
        .map_err(&failed)
    }

    fn remove_obsolete_files(&self, manifest: &Manifest) -> io::Result<()> {
        let names = self.disk.list(&self.path)?;
        let obsolete = names.iter().filter(|name| name.ends_with(".sst")).map(|name| self.path.join(name));
        let obsolete = obsolete.filter(|path| manifest.files.iter().all(|file| file.path(&self.path) != *path));
        let obsolete: Vec<PathBuf> = obsolete.collect();
        if !obsolete.is_empty() {
            // ORDER: the manifest that no longer names the files must be durable first.
            self.disk.sync_dir(&self.path)?;
        }
        obsolete.iter().try_for_each(|path| self.disk.remove_file(path))
    }

    /// Writes a table file and adds it to the manifest. If `replaces_all` is set, the other files are removed.
    fn add_file(&self, manifest: &mut Manifest, ops: &[Op], replaces_all: bool) -> io::Result<()> {
        let bytes = format::encode(ops);
        let number = manifest.files.last().map_or(1, |file| file.number + 1);
        let entry = TableFile { number, checksum: format::checksum(&bytes) };
        let file = self.disk.open(&entry.path(&self.path), true)?;
        file.set_len(0)?;
        file.write_all_at(&mut [IoSlice::new(&bytes)], 0)?;
        file.sync_data()?;
        self.disk.sync_dir(&self.path)?;
        let mut next = if replaces_all { Manifest::default() } else { manifest.clone() };
        next.files.push(entry);
        self.disk.write_atomic(&self.path.join(MANIFEST), &next.to_bytes())?;
        *manifest = next;
        if replaces_all { self.remove_obsolete_files(manifest) } else { Ok(()) }
    }

    fn all_rows(&self) -> Result<Vec<Op>> {
        let mut ops = Vec::new();
        for &table in &self.tables {
            for row in self.rows.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
                let (key, value) = row?;
                ops.push(Op::Put { table, key, value });
            }
        }
        Ok(ops)
    }

    fn flush(&self, files: &mut Files) -> Result<()> {
        self.check_writable()?;
        let flushed = self.write_memtable(&mut files.manifest);
        if let Err(error) = &flushed {
            self.memtable.lock().failure = Some(match error {
                Error::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => Failure::Full,
                Error::Corrupt { .. } => Failure::Corrupt(error.to_string()),
                _ => Failure::Io(error.to_string()),
            });
        }
        flushed
    }

    fn write_memtable(&self, manifest: &mut Manifest) -> Result<()> {
        if self.memtable.lock().ops.is_empty() {
            return Ok(());
        }
        let compacts = manifest.files.len() >= FILES_MAX;
        if compacts {
            self.verify_files(manifest)?;
        }
        // No other thread runs between these reads of the memtable and of the rows.
        let (count, bytes, ops) = {
            let memtable = self.memtable.lock();
            (memtable.ops.len(), memtable.bytes, if compacts { self.all_rows()? } else { memtable.ops.clone() })
        };
        self.add_file(manifest, &ops, compacts).map_err(io_error("flush writes in store", &self.path))?;
        let mut memtable = self.memtable.lock();
        memtable.ops.drain(..count);
        memtable.bytes -= bytes;
        self.rows.flush()
    }

    /// Verifies the table files if the device has new damage. Does not block.
    fn verify_files(&self, manifest: &Manifest) -> Result<()> {
        let damage = self.device.damage_count();
        if damage != self.verified_damage.load(Ordering::Relaxed) {
            for file in &manifest.files {
                file.read(&|path| self.device.inspect(path), &self.path)?;
            }
            self.verified_damage.store(damage, Ordering::Relaxed);
        }
        Ok(())
    }

    fn maybe_preempt(&self) {
        if ozone_sim_os::is_running() && self.random.chance(PREEMPTION_PROBABILITY) {
            std::thread::sleep(self.random.log_duration(Duration::from_micros(1)..=PREEMPTION_MAX));
        }
    }

    fn check_readable(&self) -> Result<()> {
        self.maybe_preempt();
        let has_new_damage = self.device.damage_count() != self.verified_damage.load(Ordering::Relaxed);
        if has_new_damage && self.random.chance(DETECTION_PROBABILITY) {
            return self.files.try_lock().map_or(Ok(()), |files| self.verify_files(&files.manifest));
        }
        Ok(())
    }

    fn check_writable(&self) -> Result<()> {
        if self.refuses_writes.load(Ordering::Relaxed) {
            return Err(io_error("write to store", &self.path)(io::ErrorKind::StorageFull.into()));
        }
        let mut memtable = self.memtable.lock();
        let Some(failure) = memtable.failure.clone() else { return Ok(()) };
        let attempted = format!("write to store `{}`", self.path.display());
        match failure {
            Failure::Full if self.device.space().available >= memtable.bytes + RESUME_BYTES => {
                memtable.failure = None;
                Ok(())
            }
            Failure::Full => Err(Error::Io { attempted, source: io::ErrorKind::StorageFull.into() }),
            Failure::Io(text) => Err(Error::Io { attempted, source: io::Error::other(text) }),
            Failure::Corrupt(detail) => Err(Error::Corrupt { attempted, detail }),
        }
    }

    fn flush_unless_closed(&self, files: &mut Files) {
        if !files.is_closed
            && let Err(error) = self.flush(files)
        {
            tracing::info!(%error, "a background flush failed");
        }
    }

    fn write_checkpoint(&self, manifest: &Manifest, path: &Path) -> io::Result<()> {
        if self.disk.exists(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let temporary = path.with_added_extension("tmp");
        if self.disk.exists(&temporary) {
            self.disk.remove_dir_all(&temporary)?;
        }
        self.disk.create_dir_all(&temporary)?;
        for file in &manifest.files {
            self.disk.link(&file.path(&self.path), &file.path(&temporary))?;
        }
        self.disk.write_atomic(&temporary.join(MANIFEST), &manifest.to_bytes())?;
        self.disk.rename(&temporary, path)?;
        self.disk.sync_dir(path)
    }
}

impl Drop for SimStore {
    fn drop(&mut self) {
        let mut files = self.shared.files.lock();
        self.shared.flush_unless_closed(&mut files);
        files.is_closed = true;
    }
}

impl Read for SimStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.shared.check_readable()?;
        self.shared.rows.get(table, key)
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.shared.check_readable()?;
        self.shared.rows.scan(table, start, end, direction)
    }
}

/// A snapshot whose reads can be preempted and can notice damage, like those of the store.
struct Snapshot<'a> {
    shared: &'a Shared,
    rows: Box<dyn Read + 'a>,
}

impl Read for Snapshot<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.shared.check_readable()?;
        self.rows.get(table, key)
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.shared.check_readable()?;
        self.rows.scan(table, start, end, direction)
    }
}

impl Store for SimStore {
    fn write(&self, batch: &Batch) -> Result<()> {
        let shared = &self.shared;
        shared.check_writable()?;
        (self.before_write)(batch);
        shared.rows.write(batch)?;
        let mut memtable = shared.memtable.lock();
        memtable.ops.extend_from_slice(&batch.ops);
        memtable.bytes += batch.size() as u64;
        drop(memtable);
        if ozone_sim_os::is_running() && shared.random.chance(FLUSH_PROBABILITY) {
            let shared = shared.clone();
            let flush = move || shared.flush_unless_closed(&mut shared.files.lock());
            std::thread::Builder::new()
                .name("flush".into())
                .spawn(flush)
                .map_err(io_error("flush", &self.shared.path))?;
        }
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        self.shared.flush(&mut self.shared.files.lock())
    }

    fn snapshot(&self) -> Box<dyn Read + '_> {
        Box::new(Snapshot { shared: &self.shared, rows: self.shared.rows.snapshot() })
    }

    fn checkpoint(&self, path: &Path) -> Result<()> {
        let mut files = self.shared.files.lock();
        self.shared.flush(&mut files)?;
        self.shared.write_checkpoint(&files.manifest, path).map_err(io_error("create checkpoint", path))
    }

    fn unflushed_bytes(&self) -> u64 {
        self.shared.memtable.lock().bytes
    }
}
