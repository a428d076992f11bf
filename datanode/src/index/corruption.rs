//! A store wrapper that records whether corruption or an I/O error was detected in the block index.
//!
//! A corrupt index loses no data, because the next startup rebuilds it from the segments.

use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ozone_kvstore::{Batch, Direction, Error, Read, Result, Rows, Store, Table};

use crate::disk_error::is_device_fault;

/// Records whether corruption was detected. Once set, the flag is never cleared.
#[derive(Default)]
pub(crate) struct CorruptionFlag {
    is_set: AtomicBool,
    /// The first I/O error. The store's accesses bypass the volume's `IoTracker`.
    pub io_error: OnceLock<String>,
}

impl CorruptionFlag {
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// Records a corruption error or an I/O error in `outcome`, and passes `outcome` through.
    fn observe<T>(&self, outcome: Result<T>) -> Result<T> {
        outcome.inspect_err(|error| match error {
            Error::Corrupt { .. } => self.set(),
            Error::Io { source, .. } if is_device_fault(source) => {
                self.io_error.get_or_init(|| error.to_string());
            }
            _ => {}
        })
    }
}

/// A store that sets a flag whenever the wrapped store reports corruption.
pub(super) struct CorruptionTrackingStore {
    pub store: Arc<dyn Store>,
    pub corruption: Arc<CorruptionFlag>,
}

fn scan<'a>(
    view: &'a (impl Read + ?Sized),
    corruption: &'a CorruptionFlag,
    table: Table,
    span: (Bound<&[u8]>, Bound<&[u8]>),
    direction: Direction,
) -> Result<Rows<'a>> {
    let rows = corruption.observe(view.scan(table, span.0, span.1, direction))?;
    Ok(Box::new(rows.map(|row| corruption.observe(row))))
}

struct Snapshot<'a> {
    view: Box<dyn Read + 'a>,
    corruption: &'a CorruptionFlag,
}

impl Read for Snapshot<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.corruption.observe(self.view.get(table, key))
    }
    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        scan(&*self.view, self.corruption, table, (start, end), direction)
    }
}

impl Read for CorruptionTrackingStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.corruption.observe(self.store.get(table, key))
    }
    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        scan(&*self.store, &self.corruption, table, (start, end), direction)
    }
}

impl Store for CorruptionTrackingStore {
    fn write(&self, batch: &Batch) -> Result<()> {
        self.corruption.observe(self.store.write(batch))
    }
    fn flush(&self) -> Result<()> {
        self.corruption.observe(self.store.flush())
    }
    fn snapshot(&self) -> Box<dyn Read + '_> {
        Box::new(Snapshot { view: self.store.snapshot(), corruption: &self.corruption })
    }
    fn checkpoint(&self, path: &Path) -> Result<()> {
        self.corruption.observe(self.store.checkpoint(path))
    }
    fn unflushed_bytes(&self) -> u64 {
        self.store.unflushed_bytes()
    }
}
