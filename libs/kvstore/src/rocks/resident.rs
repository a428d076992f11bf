//! Rows of small tables that most operations read, kept in memory beside the files: a get of one costs a tenth.

use std::collections::HashMap;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::{RwLock, RwLockWriteGuard};

use super::RocksStore;
use crate::{Batch, Direction, Op, Read, Result, Table, TableOptions};

type Rows = HashMap<Bytes, Bytes>;

/// The tables of kind [`TableOptions::Few`] with all their rows, as the store has them.
#[derive(Default)]
pub(super) struct Resident(Vec<(Table, RwLock<Rows>)>);

impl Resident {
    /// Reads them.
    pub fn load(store: &RocksStore, tables: &[(Table, TableOptions)]) -> Result<Self> {
        let few = tables.iter().filter(|(_, kind)| *kind == TableOptions::Few);
        let load = |(table, _): &(Table, TableOptions)| {
            let rows = store.scan(*table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?;
            Ok((*table, RwLock::new(rows.collect::<Result<Rows>>()?)))
        };
        Ok(Self(few.map(load).collect::<Result<_>>()?))
    }

    fn rows(&self, table: Table) -> Option<&RwLock<Rows>> {
        self.0.iter().find(|(known, _)| *known == table).map(|(_, rows)| rows)
    }

    /// The value of a key; `None` where the table is not one of these.
    pub fn get(&self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        self.rows(table).map(|rows| rows.read().get(key).cloned())
    }

    /// Has `write` write a batch, and follows where it succeeded. Readers see the rows before or those after.
    pub fn follow(&self, batch: &Batch, write: impl FnOnce() -> Result<()>) -> Result<()> {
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
