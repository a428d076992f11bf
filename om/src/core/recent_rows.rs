//! Remembers the key rows that one request has read last. Its access check and its operation look up the same entry, as
//! a file and as a directory.

use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::{Direction, Read, Result, Rows, Table};
use parking_lot::Mutex;

use crate::tables::key;

/// A view of rows that do not change while it exists.
pub(crate) struct RecentRows<'a> {
    rows: &'a dyn Read,
    /// The keys and values, the latest first. No row has an empty key.
    recent: Mutex<[(Vec<u8>, Option<Bytes>); 2]>,
}

impl<'a> RecentRows<'a> {
    pub fn new(rows: &'a dyn Read) -> Self {
        Self { rows, recent: Mutex::default() }
    }
}

impl Read for RecentRows<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        if table != key::TABLE {
            return self.rows.get(table, key);
        }
        let mut recent = self.recent.lock();
        if let Some((_, value)) = recent.iter().find(|(known, _)| known == key) {
            return Ok(value.clone());
        }
        let value = self.rows.get(table, key)?;
        recent.swap(0, 1);
        key.clone_into(&mut recent[0].0);
        recent[0].1.clone_from(&value);
        Ok(value)
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        self.rows.multi_get(table, keys)
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.rows.scan(table, start, end, direction)
    }
}
