//! Keeps an in-memory copy of small, frequently read tables, which makes a get ten times cheaper.

use std::collections::HashMap;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::{RwLock, RwLockWriteGuard};

use super::RocksStore;
use crate::{Batch, Direction, Op, Read, Result, Table, TableOptions};

type Rows = HashMap<Bytes, Bytes>;

/// A complete copy of all [`TableOptions::Resident`] tables of a store.
#[derive(Default)]
pub(super) struct ResidentTables(Vec<(Table, RwLock<Rows>)>);

impl ResidentTables {
    /// Loads the resident tables from `store`.
    pub fn load(store: &RocksStore, tables: &[(Table, TableOptions)]) -> Result<Self> {
        let resident = tables.iter().filter(|(_, kind)| *kind == TableOptions::Resident);
        let load = |(table, _): &(Table, TableOptions)| {
            let rows = store.scan(*table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?;
            Ok((*table, RwLock::new(rows.collect::<Result<Rows>>()?)))
        };
        Ok(Self(resident.map(load).collect::<Result<_>>()?))
    }

    fn rows(&self, table: Table) -> Option<&RwLock<Rows>> {
        self.0.iter().find(|(candidate, _)| *candidate == table).map(|(_, rows)| rows)
    }

    /// Returns the value of `key`. The outer `None` means that the table is not resident.
    pub fn get(&self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        self.rows(table).map(|rows| rows.read().get(key).cloned())
    }

    /// Calls `write` to store `batch` and, if that succeeds, applies the batch to the in-memory copy. Readers see the
    /// rows either before or after the whole batch.
    pub fn write_through(&self, batch: &Batch, write: impl FnOnce() -> Result<()>) -> Result<()> {
        let touched = |rows: &&(Table, RwLock<Rows>)| batch.ops.iter().any(|op| op.table() == rows.0);
        let mut locked: Vec<(Table, RwLockWriteGuard<'_, Rows>)> =
            self.0.iter().filter(touched).map(|(table, rows)| (*table, rows.write())).collect();
        write()?;
        if locked.is_empty() {
            return Ok(());
        }
        for op in &batch.ops {
            let Some((_, rows)) = locked.iter_mut().find(|(table, _)| *table == op.table()) else { continue };
            match op {
                Op::Put { key, value, .. } => drop(rows.insert(key.clone(), value.clone())),
                Op::Delete { key, .. } => drop(rows.remove(key)),
                Op::DeleteRange { start, end, .. } => rows.retain(|key, _| key < start || key >= end),
            }
        }
        Ok(())
    }
}
