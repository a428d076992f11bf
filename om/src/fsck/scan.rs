//! Runs long scans of a snapshot on a blocking thread, and ends them when they are no longer awaited.

use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ozone_common::Error;
use ozone_kvstore::{Direction, Read, Rows, Table};

use super::Job;
use crate::core::CoreError;
use crate::core::fsck::references::{References, Selection};
use crate::log::Log;

/// A view whose scans fail once `is_stopped` is set.
struct Stoppable<'a> {
    view: &'a dyn Read,
    is_stopped: &'a AtomicBool,
}

impl Read for Stoppable<'_> {
    fn get(&self, table: Table, key: &[u8]) -> ozone_kvstore::Result<Option<Bytes>> {
        self.view.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> ozone_kvstore::Result<Rows<'_>> {
        let stopped = || ozone_kvstore::Error::Io {
            attempted: "scan rows".into(),
            source: io::Error::from(io::ErrorKind::Interrupted),
        };
        let rows = self.view.scan(table, start, end, direction)?;
        Ok(Box::new(rows.map(move |row| if self.is_stopped.load(Ordering::Relaxed) { Err(stopped()) } else { row })))
    }
}

struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<L: Log> Job<'_, L> {
    /// Runs `scan` on a snapshot that contains every change acknowledged before this call.
    ///
    /// cancel-safe: the scan ends at its next row.
    pub(super) async fn scan<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&dyn Read) -> Result<T, CoreError> + Send + 'static,
    ) -> Result<T, Error> {
        self.service.shared.log.read_barrier().await?;
        let guard = StopOnDrop(Arc::default());
        let view = self.service.shared.log.view();
        let is_stopped = guard.0.clone();
        let task =
            self.service.shared.tasks.spawn_blocking(move || scan(&Stoppable { view: &view, is_stopped: &is_stopped }));
        Ok(task.await.map_err(|error| Error::internal(format!("a scan was interrupted: {error}")))??)
    }

    /// Collects the current references to the selected containers, as far as they fit into `memory` bytes.
    pub(super) async fn references(&self, selection: Selection, memory: usize) -> Result<References, Error> {
        self.scan(move |view| Ok(References::collect(view, &selection, memory)?)).await
    }
}
