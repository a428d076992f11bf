//! Keeps an in-memory copy of small, frequently read tables, which makes a get ten times cheaper.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockWriteGuard};

use super::RocksStore;
use crate::{Batch, Direction, Op, Read, Result, Table, TableOptions};

/// The copy of one table.
struct TableCopy {
    rows: HashMap<Bytes, Bytes>,
    /// The version that the table's last change produced.
    changed_in: u64,
}

/// A complete copy of all [`TableOptions::Resident`] tables of a store.
#[derive(Default)]
pub(super) struct ResidentTables {
    tables: Vec<(Table, RwLock<TableCopy>)>,
    /// The number of batches that have changed one of the tables.
    version: AtomicU64,
}

impl ResidentTables {
    /// Loads the resident tables from `store`.
    pub fn load(store: &RocksStore, tables: &[(Table, TableOptions)]) -> Result<Self> {
        let resident = tables.iter().filter(|(_, kind)| *kind == TableOptions::Resident);
        let load = |(table, _): &(Table, TableOptions)| {
            let rows = store.scan(*table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?;
            Ok((*table, RwLock::new(TableCopy { rows: rows.collect::<Result<_>>()?, changed_in: 0 })))
        };
        Ok(Self { tables: resident.map(load).collect::<Result<_>>()?, version: AtomicU64::new(0) })
    }

    /// Returns the current version. RocksDB contains all batches up to it.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// Returns the value of `key`. The outer `None` means that the table is not resident, or has changed after
    /// `version`.
    pub fn get(&self, table: Table, key: &[u8], version: u64) -> Option<Option<Bytes>> {
        let copy = self.tables.iter().find(|(candidate, _)| *candidate == table)?.1.read();
        (copy.changed_in <= version).then(|| copy.rows.get(key).cloned())
    }

    /// Calls `write` to store `batch` and, if that succeeds, applies the batch to the in-memory copy. Readers see the
    /// rows either before or after the whole batch.
    pub fn write_through(&self, batch: &Batch, write: impl FnOnce() -> Result<()>) -> Result<()> {
        let touched = |copy: &&(Table, RwLock<TableCopy>)| batch.ops.iter().any(|op| op.table() == copy.0);
        let mut locked: Vec<(Table, RwLockWriteGuard<'_, TableCopy>)> =
            self.tables.iter().filter(touched).map(|(table, copy)| (*table, copy.write())).collect();
        write()?;
        if locked.is_empty() {
            return Ok(());
        }
        let version = self.version.fetch_add(1, Ordering::SeqCst) + 1;
        for op in &batch.ops {
            let Some((_, copy)) = locked.iter_mut().find(|(table, _)| *table == op.table()) else { continue };
            copy.changed_in = version;
            let rows = &mut copy.rows;
            match op {
                Op::Put { key, value, .. } => drop(rows.insert(key.clone(), value.clone())),
                Op::Delete { key, .. } => drop(rows.remove(key)),
                Op::DeleteRange { start, end, .. } => rows.retain(|key, _| key < start || key >= end),
            }
        }
        Ok(())
    }
}
