//! A snapshot that owns its store, so that it can be returned and moved to another thread.

use std::ops::Bound;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::RwLock;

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
pub struct View(Arc<Cell>);

impl View {
    /// Takes a snapshot of `store`.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self(Arc::new(Cell::new(store, |store| store.snapshot())))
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

/// Gives concurrent readers one snapshot while the store does not change. RocksDB takes and releases each snapshot
/// under the mutex of the whole database, at which readers on many cores would otherwise queue.
///
/// It keeps no snapshot alive by itself.
#[derive(Default)]
pub struct SharedViews {
    /// The last snapshot, and the store's sequence number from just before it was taken.
    latest: RwLock<(u64, Weak<Cell>)>,
}

impl SharedViews {
    /// Returns a view with the same rows as [`View::new`] would.
    pub fn view(&self, store: Arc<dyn Store>) -> View {
        // ORDER: the number comes before the snapshot. While it stays the same, the snapshot lacks no write.
        let Some(sequence) = store.sequence() else { return View::new(store) };
        let shared = Some(self.latest.read()).filter(|latest| latest.0 == sequence).and_then(|it| it.1.upgrade());
        if let Some(cell) = shared.filter(|cell| Arc::ptr_eq(cell.borrow_owner(), &store)) {
            return View(cell);
        }
        let view = View::new(store);
        *self.latest.write() = (sequence, Arc::downgrade(&view.0));
        view
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::{RocksOptions, RocksStore};
    use crate::{Batch, TableOptions};

    const TABLE: Table = Table("rows");

    fn open() -> (Arc<dyn Store>, tempfile::TempDir) {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path(), &[(TABLE, TableOptions::Rows)], &RocksOptions::default());
        (Arc::new(store.unwrap()), directory)
    }

    fn write(store: &dyn Store, value: u64) {
        let mut batch = Batch::new();
        batch.put(TABLE, Bytes::from_static(b"key"), Bytes::copy_from_slice(&value.to_be_bytes()));
        store.write(&batch).unwrap();
    }

    fn read(view: &dyn Read) -> u64 {
        u64::from_be_bytes(view.get(TABLE, b"key").unwrap().unwrap()[..].try_into().unwrap())
    }

    #[test]
    fn a_snapshot_is_shared_until_a_write_and_only_for_its_store() {
        let ((store, _directory), (other, _other_directory), views) = (open(), open(), SharedViews::default());
        write(&*store, 1);
        let (first, second) = (views.view(store.clone()), views.view(store.clone()));
        assert!(Arc::ptr_eq(&first.0, &second.0));
        write(&*store, 2);
        let third = views.view(store.clone());
        [7, 8].into_iter().for_each(|value| write(&*other, value));
        assert_eq!(store.sequence(), other.sequence());
        assert_eq!([read(&first), read(&third), read(&views.view(other))], [1, 2, 8]);
        drop((first, second, third));
        assert_eq!(Arc::strong_count(&store), 1);
    }

    #[test]
    fn a_shared_view_has_every_write_that_was_visible_before() {
        let ((store, _directory), views) = (open(), SharedViews::default());
        write(&*store, 0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (1..=20_000).for_each(|value| write(&*store, value)));
            let check = || {
                let mut held = views.view(store.clone());
                while read(&held) < 20_000 {
                    let visible = read(&*store);
                    held = views.view(store.clone());
                    assert!(read(&held) >= visible);
                }
            };
            scope.spawn(check);
            scope.spawn(check);
            writer.join().unwrap();
        });
    }
}
