//! A snapshot that owns its store, so that it can be returned and moved to another thread.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::{Direction, Read, Result, Rows, Store, Table};

type Snapshot<'a> = Box<dyn Read + 'a>;

self_cell::self_cell!(
    struct Cell {
        owner: Arc<dyn Store>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// All rows of a store at one point in time. It is the only access to rows that the OM and the SCM give to their
/// request handlers and background loops, so no read can combine rows from before and after a command.
///
/// A view does not see later writes: take it after the read barrier, and after any other state that is compared with
/// its rows. The store keeps replaced rows while a view exists, so do not keep one beyond a unit of work.
pub struct View(Cell);

impl View {
    /// Takes a snapshot of `store`.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self(Cell::new(store, |store| store.snapshot()))
    }

    /// Returns [`Store::table_bytes`], which is an estimate for the present and not for the time of the view.
    pub fn table_bytes(&self, table: Table) -> Result<u64> {
        self.0.borrow_owner().table_bytes(table)
    }
}

impl Read for View {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.borrow_dependent().get(table, key)
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        self.0.borrow_dependent().multi_get(table, keys)
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.0.borrow_dependent().scan(table, start, end, direction)
    }
}
