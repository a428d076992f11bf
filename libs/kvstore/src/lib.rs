//! Ordered key-value tables that store the state of the OM and SCM, and the datanodes' block index.
//!
//! The [`Store`] trait has two implementations, which pass the same test suite (`conformance`): RocksDB ([`rocks`]),
//! and an in-memory store for simulation ([`mem`]) that can lose unflushed writes.
//!
//! # Durability
//!
//! [`Store::write`] is atomic across all tables, but is not durable until the next [`Store::flush`]. The store has no
//! write-ahead log. Instead, the caller has its own log (the Raft log, or the datanode's segments) and writes its log
//! position in each batch. After a crash, all tables contain the same *prefix* of the writes, which includes at least
//! the last flush. The caller then replays its log from the stored position.

pub mod batch;
#[cfg(feature = "test-util")]
pub mod conformance;
mod engine;
pub mod mem;
pub mod rocks;
pub mod table;
mod view;

pub use batch::{Batch, Op};
#[cfg(feature = "test-util")]
pub use engine::replace_engine;
pub use engine::{Engine, engine};
pub use table::{Table, TableOptions};
pub use view::{SharedViews, View};

use std::ops::Bound;
use std::path::Path;

use bytes::Bytes;

/// A store error. The store may refuse all writes afterwards. After a full disk, it still serves reads.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk failed or is full.
    #[error("failed to {attempted}: {source}")]
    Io {
        /// The operation that failed, as a verb phrase.
        attempted: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// Stored data is corrupt or unreadable.
    #[error("failed to {attempted}: the store is corrupt: {detail}")]
    Corrupt {
        /// The operation that failed, as a verb phrase.
        attempted: String,
        /// The storage engine's description of the corruption.
        detail: String,
    },
    /// The store was not opened with the requested table, or it contains a table that this version does not know.
    #[error("failed to {attempted}: unknown table `{table}`")]
    UnknownTable {
        /// The operation that failed, as a verb phrase.
        attempted: String,
        /// The name of the table.
        table: String,
    },
}

/// A `Result` whose error type is [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// A key and its value.
pub type Row = (Bytes, Bytes);

/// The order in which a scan returns rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Reverse,
}

/// How much work [`Store::compact_garbage`] may spend on freeing space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Urgency {
    /// Compact only the tables of which a large part is deleted.
    Routine,
    /// Compact all tables with deleted rows.
    DiskFull,
}

/// The outcome of [`Store::compact_garbage`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Compaction {
    /// Whether files may have been replaced. Another call may find more work.
    pub has_compacted: bool,
    /// The free space, in bytes, that the smallest of the steps that did not fit needs.
    pub needed_bytes: Option<u64>,
}

/// The rows of a scan, in order.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<Row>> + Send + 'a>;

/// Read access to a store or to a snapshot of it.
pub trait Read: Send + Sync {
    /// Returns the value of `key`, or `None` if the row does not exist.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the values of several keys of one table, in the order of `keys`.
    ///
    /// This is cheaper than separate gets. The values form a consistent view only if `self` is a snapshot.
    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        keys.iter().map(|key| self.get(table, key)).collect()
    }

    /// Returns the rows whose keys are within the bounds, as of the time of the call.
    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>>;

    /// Returns the rows whose keys start with `prefix`, in ascending order, skipping keys before `from`.
    fn scan_prefix(&self, table: Table, prefix: &[u8], from: Bound<&[u8]>) -> Result<Rows<'_>> {
        let start = match from {
            Bound::Included(key) if key > prefix => from,
            Bound::Excluded(key) if key >= prefix => from,
            _ => Bound::Included(prefix),
        };
        let end = prefix_end(prefix);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.scan(table, start, end, Direction::Forward)
    }
}

/// A set of ordered tables.
pub trait Store: Read + 'static {
    /// Applies a batch atomically. The changes are not durable until [`Store::flush`].
    fn write(&self, batch: &Batch) -> Result<()>;

    /// Makes all previous writes durable.
    fn flush(&self) -> Result<()>;

    /// Returns a consistent view of all tables that later writes do not affect.
    fn snapshot(&self) -> Box<dyn Read + '_>;

    /// Returns a number that grows whenever a write becomes visible, if the engine has one.
    fn sequence(&self) -> Option<u64> {
        None
    }

    /// Flushes the store and writes a copy to the directory `path`, which must not exist.
    ///
    /// The copy can be opened as a store. It shares files with the original through hard links, if the engine supports
    /// that.
    fn checkpoint(&self, path: &Path) -> Result<()>;

    /// Returns the memory used by unflushed writes, in bytes. Callers use it to decide when to flush.
    fn unflushed_bytes(&self) -> u64;

    /// Returns the free disk space, in bytes, with which [`Store::compact_garbage`] can always make progress.
    fn compaction_bytes(&self) -> u64 {
        0
    }

    /// Does a limited amount of the work that returns the disk space of deleted rows. It may flush the store, and
    /// writes about `free_bytes` at most in addition. Checkpoints keep the replaced files until they are removed.
    ///
    /// # Errors
    /// Fails if a compaction fails. Unlike other errors, that alone does not make the store unusable.
    fn compact_garbage(&self, _urgency: Urgency, _free_bytes: u64) -> Result<Compaction> {
        Ok(Compaction::default())
    }

    /// Returns the value of `key` without waiting for the disk. `None` says nothing about the row: only [`Read::get`]
    /// tells a missing row from one that is not in memory, and reports errors.
    fn get_cached(&self, table: Table, key: &[u8]) -> Option<Bytes> {
        self.get(table, key).ok().flatten()
    }

    /// Scans like [`Read::scan`], but ends with an error instead of waiting for the disk.
    fn scan_cached(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        self.scan(table, start, end, direction)
    }

    /// Returns the approximate space that a table takes, in bytes. It can include deleted rows and omit unflushed ones.
    ///
    /// The default implementation reads the whole table.
    fn table_bytes(&self, table: Table) -> Result<u64> {
        let rows = self.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?;
        rows.map(|row| row.map(|(key, value)| (key.len() + value.len()) as u64)).sum()
    }
}

/// Returns the smallest key that is greater than all keys starting with `prefix`, or `None` if no such key exists.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}
