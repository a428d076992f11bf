//! The read interface of the namespace: the rows, together with the caches that are valid for them.

use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::{Direction, Read, Result, Rows, Table};

use super::{DirectoryCache, Limits};
use crate::tables::key::KeyRow;

/// What a walk does with the contents of a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Passage {
    /// It includes them.
    Open,
    /// They are not part of what was asked for.
    Skipped,
    /// It fails, unless the directory is empty.
    Closed,
}

/// Decides the passage into a directory from its path and row.
pub(crate) type DirectoryFilter<'a> = &'a (dyn Fn(&[u8], &KeyRow) -> Passage + Sync);

/// Decides from a file's path and row whether the caller of a listing may read it.
pub(crate) type ReaderFilter<'a> = &'a (dyn Fn(&[u8], &KeyRow) -> bool + Sync);

/// A view of the OM's rows with an optional cache of directories and snapshot gaps.
///
/// Functions that resolve paths or scan snapshots take this type. Functions that only read rows take `&dyn Read`,
/// which this type implements. The cache changes the cost of a read, never its result.
pub struct NamespaceView<'a> {
    rows: &'a dyn Read,
    cache: Option<&'a DirectoryCache>,
    filter: Option<DirectoryFilter<'a>>,
    reader: Option<ReaderFilter<'a>>,
    /// The limits of the work that a command or read does in this view.
    pub(crate) limits: &'static Limits,
}

impl<'a> NamespaceView<'a> {
    /// Creates a view that uses and fills `cache`.
    ///
    /// A cache must serve either committed rows or the rows of one leader, never both, because a new leader reuses
    /// the sequence numbers of uncommitted commands.
    pub fn cached(rows: &'a dyn Read, cache: &'a DirectoryCache) -> Self {
        Self { rows, cache: Some(cache), filter: None, reader: None, limits: Limits::DEFAULT }
    }

    /// Creates a view that reads everything from `rows`.
    pub fn uncached(rows: &'a dyn Read) -> Self {
        Self { rows, cache: None, filter: None, reader: None, limits: Limits::DEFAULT }
    }

    /// Replaces the default limits with those of the OM's settings.
    #[must_use]
    pub(crate) const fn with_limits(self, limits: &'static Limits) -> Self {
        Self { limits, ..self }
    }

    /// Returns a view of the same rows in which `filter` decides which directories a walk enters.
    pub(crate) fn filtered<'f>(&'f self, filter: DirectoryFilter<'f>) -> NamespaceView<'f> {
        NamespaceView { filter: Some(filter), ..*self }
    }

    /// Makes listings omit the digests of the files that `reader` refuses.
    #[must_use]
    pub(crate) fn for_reader(self, reader: ReaderFilter<'a>) -> Self {
        Self { reader: Some(reader), ..self }
    }

    /// Removes the MD5 from the row of a listed file that the caller may not read, because it reveals a short file. The
    /// checksum is shown only beside an MD5.
    pub(super) fn redact(&self, path: impl FnOnce() -> Bytes, row: &mut KeyRow) {
        if !row.content.etag_md5.is_empty() && self.reader.is_some_and(|may_read| !may_read(&path(), row)) {
            (row.content.etag_md5, row.content.etag_parts) = (Bytes::new(), 0);
        }
    }

    /// Returns what a walk does with the contents of the directory at `path`.
    pub(super) fn passage(&self, path: &[u8], directory: &KeyRow) -> Passage {
        self.filter.map_or(Passage::Open, |filter| filter(path, directory))
    }

    /// Returns whether the contents of the directory at `path` may be shown.
    pub(super) fn may_enter(&self, path: &[u8], directory: &KeyRow) -> bool {
        self.passage(path, directory) == Passage::Open
    }

    /// Returns whether walks may skip the contents of some directories.
    pub(super) const fn is_filtered(&self) -> bool {
        self.filter.is_some()
    }

    /// Returns the cache, if this view has one.
    pub(super) fn cache(&self) -> Option<&'a DirectoryCache> {
        self.cache
    }
}

impl Read for NamespaceView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.rows.get(table, key)
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        self.rows.multi_get(table, keys)
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        self.rows.scan(table, start, end, direction)
    }
}
