//! The storage engine with which the roles open their stores.
//!
//! The engine is RocksDB. RocksDB has its own threads and uses the real file system, so the cluster simulator replaces
//! it, for the whole process, with an engine that stores its files on simulated disks.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use crate::rocks::{self, RocksOptions, RocksStore};
use crate::{Result, Store, Table, TableOptions};

/// Opens and verifies the stores in directories.
pub trait Engine: Send + Sync + 'static {
    /// Opens the store in the directory `path`, creating the store and any missing tables.
    ///
    /// # Errors
    /// See [`RocksStore::open`].
    fn open(&self, path: &Path, tables: &[(Table, TableOptions)], options: &RocksOptions) -> Result<Arc<dyn Store>>;

    /// Verifies the checksums of a store that is not in use. Returns false if `is_cancelled` ended the check early.
    ///
    /// # Errors
    /// Fails if a file is missing, unreadable or corrupt.
    fn verify(&self, path: &Path, is_cancelled: &dyn Fn() -> bool) -> Result<bool>;
}

struct RocksDb;

impl Engine for RocksDb {
    fn open(&self, path: &Path, tables: &[(Table, TableOptions)], options: &RocksOptions) -> Result<Arc<dyn Store>> {
        Ok(Arc::new(RocksStore::open(path, tables, options)?))
    }

    fn verify(&self, path: &Path, is_cancelled: &dyn Fn() -> bool) -> Result<bool> {
        rocks::verify(path, is_cancelled)
    }
}

static ENGINE: OnceLock<Box<dyn Engine>> = OnceLock::new();

/// Returns the engine of this process.
pub fn engine() -> &'static dyn Engine {
    &**ENGINE.get_or_init(|| Box::new(RocksDb))
}

/// Replaces RocksDB with `engine`.
///
/// # Panics
/// Panics if an engine is already in use.
#[cfg(feature = "test-util")]
pub fn replace_engine(engine: impl Engine) {
    assert!(ENGINE.set(Box::new(engine)).is_ok(), "the storage engine must be replaced before its first use");
}
