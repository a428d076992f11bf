//! Batches of row changes that are applied atomically.

use bytes::Bytes;

use crate::Table;

/// A change to one row or to a range of rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    /// Inserts or replaces a row.
    Put {
        /// The table to modify.
        table: Table,
        /// The row's key.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Removes a row, if it exists.
    Delete {
        /// The table to modify.
        table: Table,
        /// The row's key.
        key: Bytes,
    },
    /// Removes all rows with `start <= key < end`.
    DeleteRange {
        /// The table to modify.
        table: Table,
        /// The inclusive start of the range.
        start: Bytes,
        /// The exclusive end of the range.
        end: Bytes,
    },
}

impl Op {
    /// Returns the table that the operation modifies.
    pub const fn table(&self) -> Table {
        match self {
            Self::Put { table, .. } | Self::Delete { table, .. } | Self::DeleteRange { table, .. } => *table,
        }
    }
    /// Returns the total size of the operation's keys and value, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete { key, .. } => key.len(),
            Self::DeleteRange { start, end, .. } => start.len() + end.len(),
        }
    }
}

/// An ordered list of changes. A later change to a row overrides an earlier one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Batch {
    /// The changes, in the order in which they are applied.
    pub ops: Vec<Op>,
}

impl Batch {
    /// Creates an empty batch.
    pub const fn new() -> Self {
        Self { ops: Vec::new() }
    }
    /// Adds a put.
    pub fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.ops.push(Op::Put { table, key: key.into(), value: value.into() });
    }
    /// Adds a delete.
    pub fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.ops.push(Op::Delete { table, key: key.into() });
    }
    /// Adds a range delete.
    pub fn delete_range(&mut self, table: Table, start: impl Into<Bytes>, end: impl Into<Bytes>) {
        self.ops.push(Op::DeleteRange { table, start: start.into(), end: end.into() });
    }
    /// Appends all operations of `other`.
    pub fn extend(&mut self, other: Batch) {
        self.ops.extend(other.ops);
    }
    /// Returns the total size of all keys and values, in bytes.
    pub fn size(&self) -> usize {
        self.ops.iter().map(Op::size).sum()
    }
    /// Returns whether the batch has no operations.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}
