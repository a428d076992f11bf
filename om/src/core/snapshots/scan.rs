//! Scans a bucket's rows as of a snapshot, at a cost proportional to the number of rows returned.
//!
//! The tables `key` and `past` are merged, so neither is read beyond the last name returned. The scan jumps over long
//! runs of rows that are not in the snapshot by using skip pointers ([`super::skip_pointer`]) and cached gaps
//! ([`super::gap_cache`]).

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Row, Rows, prefix_end};

use super::gap_cache::{End, Gaps};
use crate::core::{CoreError, DirectoryCache, NamespaceView};
use crate::tables::decode;
use crate::tables::key::{self, KeyRow};
use crate::tables::past::{self, PastRow};

/// Number of skipped rows between two lookups in the gap cache.
const LOOKUP_EVERY: usize = 16;
/// Minimum length of a run of skipped rows that is added to the gap cache.
const GAP_ROWS_MIN: usize = 256;
/// After reading this many rows of one name in `past`, the scan seeks instead of reading further.
const VERSIONS_READ_MAX: usize = 8;

/// A scan of one table, with its next row read ahead.
struct Cursor<'a> {
    rows: Rows<'a>,
    /// The name in the next row's key, and the row.
    head: Option<(Bytes, Row)>,
    name_of: fn(&Bytes) -> ozone_kvstore::Result<Bytes>,
}

impl<'a> Cursor<'a> {
    fn new(rows: Rows<'a>, name_of: fn(&Bytes) -> ozone_kvstore::Result<Bytes>) -> Result<Self, CoreError> {
        let mut cursor = Self { rows, head: None, name_of };
        cursor.advance()?;
        Ok(cursor)
    }

    /// Replaces the scan with another scan of the same table.
    fn restart(&mut self, rows: Rows<'a>) -> Result<(), CoreError> {
        self.rows = rows;
        self.advance().map(drop)
    }

    fn name(&self) -> Option<&Bytes> {
        self.head.as_ref().map(|(name, _)| name)
    }

    /// Returns the next row.
    fn advance(&mut self) -> Result<Option<Row>, CoreError> {
        let next = match self.rows.next().transpose()? {
            Some(row) => Some(((self.name_of)(&row.0)?, row)),
            None => None,
        };
        Ok(std::mem::replace(&mut self.head, next).map(|(_, row)| row))
    }

    /// Returns the next row if it has this name.
    fn take(&mut self, name: &Bytes) -> Result<Option<Row>, CoreError> {
        if self.name() == Some(name) { self.advance() } else { Ok(None) }
    }
}

/// An iterator over a snapshot's names and rows that start with a prefix, in name order.
pub(super) struct SnapshotScan<'a> {
    view: &'a NamespaceView<'a>,
    gaps: Option<&'a Gaps>,
    bucket: BucketId,
    snapshot: u64,
    prefix: Vec<u8>,
    /// The lowest name that may be returned next.
    start: Bytes,
    current: Cursor<'a>,
    past: Cursor<'a>,
}

/// Returns the lowest name after `name`.
fn successor(name: &[u8]) -> Bytes {
    [name, &[0]].concat().into()
}

impl<'a> SnapshotScan<'a> {
    pub(crate) fn new(
        view: &'a NamespaceView<'a>,
        bucket: BucketId,
        prefix: &[u8],
        from: Bound<&[u8]>,
        snapshot: u64,
    ) -> Result<Self, CoreError> {
        let start = match from {
            Bound::Included(name) => Bytes::copy_from_slice(name),
            Bound::Excluded(name) => successor(name),
            Bound::Unbounded => Bytes::new(),
        };
        let start = start.max(Bytes::copy_from_slice(prefix));
        let empty = || -> Rows<'a> { Box::new(std::iter::empty()) };
        let mut scan = Self {
            view,
            gaps: view.cache().map(DirectoryCache::gaps),
            bucket,
            snapshot,
            prefix: prefix.to_vec(),
            start: start.clone(),
            current: Cursor::new(empty(), |key| Ok(key.slice(8..)))?,
            past: Cursor::new(empty(), |key| Ok(past::split(key)?.0))?,
        };
        scan.seek_current(Some(&start))?;
        scan.seek_past(Some(past::prefix(bucket, &start)))?;
        Ok(scan)
    }

    /// Moves the scan of `key` to a name, or ends that scan if `name` is `None`.
    fn seek_current(&mut self, name: Option<&[u8]>) -> Result<(), CoreError> {
        let prefix = key::key(self.bucket, &self.prefix);
        let from = name.map(|name| key::key(self.bucket, name));
        self.current.restart(self.rows(key::TABLE, &prefix, from.as_deref())?)
    }

    /// Moves the scan of `past` to a row key, or ends that scan if `from` is `None`.
    fn seek_past(&mut self, from: Option<Vec<u8>>) -> Result<(), CoreError> {
        self.past.restart(self.rows(
            past::TABLE,
            &past::partial_name_prefix(self.bucket, &self.prefix),
            from.as_deref(),
        )?)
    }

    fn rows(&self, table: ozone_kvstore::Table, prefix: &[u8], from: Option<&[u8]>) -> Result<Rows<'a>, CoreError> {
        Ok(match from {
            Some(from) => crate::core::queries::list::scan_from(self.view, table, prefix, Bound::Included(from))?,
            None => Box::new(std::iter::empty()),
        })
    }

    /// Consumes the row of `name` in `key`, and returns it if the snapshot contains it.
    fn take_current(&mut self, name: &Bytes) -> Result<Option<KeyRow>, CoreError> {
        let Some((_, value)) = self.current.take(name)? else { return Ok(None) };
        let row: KeyRow = decode(key::TABLE, value)?;
        if row.since() <= self.snapshot {
            return Ok(Some(row));
        }
        if let (Some(to), Some(next)) = (row.identity.skip_to, self.current.name())
            && (to.is_empty() || *next < to)
        {
            self.seek_current((!to.is_empty()).then_some(&to[..]))?;
        }
        Ok(None)
    }

    /// Consumes the rows of `name` in `past`, and returns the one that the snapshot contains.
    fn take_past(&mut self, name: &Bytes) -> Result<Option<KeyRow>, CoreError> {
        // A name's rows are ordered newest first. Only the first row written at or before the snapshot can be visible.
        let mut first_old = None;
        let mut read = 0;
        while let Some((row_key, value)) = self.past.take(name)? {
            if first_old.is_none() && past::split(&row_key)?.1 <= self.snapshot {
                first_old = Some(decode::<PastRow>(past::TABLE, value)?);
            }
            read += 1;
            if read % VERSIONS_READ_MAX == 0 && self.past.name() == Some(name) {
                self.seek_past(match first_old {
                    None => Some(past::key(self.bucket, name, self.snapshot)),
                    Some(_) => prefix_end(&past::prefix(self.bucket, name)),
                })?;
            }
        }
        Ok(first_old.filter(|past| self.snapshot < past.removed).and_then(|past| past.row))
    }

    /// Moves both scans to the end of the cached gap that contains `name`, if there is one.
    fn jump(&mut self, name: &Bytes) -> Result<(), CoreError> {
        let Some(end) = self.gaps.and_then(|gaps| gaps.end_of((self.bucket, self.snapshot), name)) else {
            return Ok(());
        };
        let is_behind =
            |cursor: &Cursor<'_>| cursor.name().is_some_and(|next| end.as_ref().is_none_or(|end| next < end));
        if is_behind(&self.current) {
            self.seek_current(end.as_deref())?;
        }
        if is_behind(&self.past) {
            self.seek_past(end.as_ref().map(|end| past::prefix(self.bucket, end)))?;
        }
        Ok(())
    }

    fn next_entry(&mut self) -> Result<Option<(Bytes, KeyRow)>, CoreError> {
        let mut skipped = 0;
        let found = loop {
            let Some(name) = self.current.name().into_iter().chain(self.past.name()).min().cloned() else { break None };
            if let Some(row) = self.take_current(&name)?.or(self.take_past(&name)?) {
                break Some((name, row));
            }
            skipped += 1;
            if skipped % LOOKUP_EVERY == 0 {
                self.jump(&name)?;
            }
        };
        if let Some(gaps) = self.gaps.filter(|_| skipped >= GAP_ROWS_MIN) {
            let end: End = match &found {
                Some((name, _)) => Some(Bytes::copy_from_slice(name)),
                None => prefix_end(&self.prefix).map(Bytes::from),
            };
            gaps.insert((self.bucket, self.snapshot), self.start.clone(), end);
        }
        if let Some((name, _)) = &found {
            self.start = successor(name);
        }
        Ok(found)
    }
}

impl Iterator for SnapshotScan<'_> {
    type Item = Result<(Bytes, KeyRow), CoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_entry().transpose()
    }
}
