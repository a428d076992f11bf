//! The storage engine that replaces RocksDB. It keeps a store's files on the disk of the calling thread's host.
//!
//! Checks read the rows of open stores directly, which takes no simulated time and is not affected by faults.

mod format;
mod sim_store;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use ozone_common::env::Disk;
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::rocks::RocksOptions;
use ozone_kvstore::{Batch, Engine, Error, Result, Store, Table, TableOptions};
use ozone_sim_os::{Host, Process};
use parking_lot::Mutex;

use crate::disk::SimDisk;
use crate::random::Random;
use format::Manifest;
use sim_store::SimStore;

/// A store that a process has open.
pub struct OpenStore {
    /// A number that no other opening of a store has.
    pub id: u64,
    /// The process that opened the store.
    pub process: Process,
    /// The store's directory.
    pub path: PathBuf,
    /// The store's tables.
    pub tables: Vec<Table>,
    /// The current rows, which checks must not change.
    pub rows: MemStore,
    /// If set, writes and flushes fail, as after a flush that ran out of space on a disk that stays nearly full.
    pub refuses_writes: Arc<AtomicBool>,
}

/// Is called before a batch is applied to a store. It must not block.
pub type Observer = Arc<dyn Fn(&OpenStore, &Batch) + Send + Sync>;

static NEXT_ID: AtomicU64 = AtomicU64::new(0);
static OPEN: Mutex<Vec<Weak<OpenStore>>> = Mutex::new(Vec::new());
static OBSERVERS: Mutex<Vec<Observer>> = Mutex::new(Vec::new());

/// Replaces RocksDB. Must be called once, before any role starts.
pub fn install() {
    ozone_kvstore::replace_engine(SimEngine);
}

/// Returns the stores that live processes have open, in the order in which they were opened.
pub fn open_stores() -> Vec<Arc<OpenStore>> {
    let mut open = OPEN.lock();
    open.retain(|store| store.upgrade().is_some_and(|store| store.process.is_alive()));
    open.iter().filter_map(Weak::upgrade).collect()
}

/// Calls `observer` for each later write to any store.
pub fn observe(observer: Observer) {
    OBSERVERS.lock().push(observer);
}

struct SimEngine;

fn host_disk() -> Result<SimDisk> {
    let source = || io::Error::other(format!("host {} has no disk", Host::current().ip()));
    SimDisk::of(Host::current()).ok_or_else(|| Error::Io { attempted: "open a store".into(), source: source() })
}

impl Engine for SimEngine {
    fn open(&self, path: &Path, tables: &[(Table, TableOptions)], _: &RocksOptions) -> Result<Arc<dyn Store>> {
        let random = Random::new(ozone_sim_os::statistics().trace);
        let mut store = SimStore::open(host_disk()?, path, tables, random)?;
        let tables = tables.iter().map(|(table, _)| *table).collect();
        let open = OpenStore {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            process: Process::current(),
            path: path.to_path_buf(),
            tables,
            rows: store.rows(),
            refuses_writes: store.refuses_writes(),
        };
        let open = Arc::new(open);
        OPEN.lock().push(Arc::downgrade(&open));
        store.before_write(move |batch| {
            let observers = OBSERVERS.lock().clone();
            observers.iter().for_each(|observer| observer(&open, batch));
        });
        Ok(Arc::new(store))
    }

    fn verify(&self, path: &Path, is_cancelled: &dyn Fn() -> bool) -> Result<bool> {
        verify(&host_disk()?, path, is_cancelled)
    }
}

fn verify(disk: &SimDisk, path: &Path, is_cancelled: &dyn Fn() -> bool) -> Result<bool> {
    let read_file = |path: &Path| disk.read(path);
    for file in Manifest::read(&read_file, path)?.files {
        if is_cancelled() {
            return Ok(false);
        }
        file.read(&read_file, path)?;
    }
    Ok(true)
}
