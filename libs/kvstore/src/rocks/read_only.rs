//! Reads a store's directory without changing or locking it, so that tools can inspect the store of a running role.

use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rocksdb::{ColumnFamily, DB, IteratorMode, Options};

use super::{DEFAULT_FAMILY, convert_error, copy_value};
use crate::{Direction, Error, Read, Result, Rows, Table};

/// How often to try to open the store. An attempt fails if a compaction removes a file at that moment.
const OPEN_ATTEMPTS: u32 = 5;

/// The rows that a store had flushed when it was opened.
pub struct ReadOnlyStore {
    db: DB,
    path: PathBuf,
    tables: Vec<String>,
}

impl ReadOnlyStore {
    /// Opens all tables of the store in the directory `path`.
    ///
    /// # Errors
    /// Fails if the directory is not a store, is unreadable or is corrupt.
    pub fn open(path: &Path) -> Result<Self> {
        let open = || {
            let mut options = Options::default();
            // An open file stays readable after a compaction has removed it.
            options.set_max_open_files(-1);
            let mut tables = DB::list_cf(&options, path)?;
            let db = DB::open_cf_for_read_only(&options, path, &tables, false)?;
            tables.retain(|name| name != DEFAULT_FAMILY);
            tables.sort_unstable();
            Ok::<_, rocksdb::Error>(Self { db, path: path.to_path_buf(), tables })
        };
        (1..OPEN_ATTEMPTS)
            .fold(open(), |opened, _| opened.or_else(|_| open()))
            .map_err(|error| convert_error(format!("open store `{}` for reading", path.display()), &error))
    }

    /// Returns the names of the store's tables, sorted.
    pub fn tables(&self) -> &[String] {
        &self.tables
    }

    fn family(&self, table: Table) -> Result<&ColumnFamily> {
        let unknown = || Error::UnknownTable { attempted: "read rows".into(), table: table.0.into() };
        self.db.cf_handle(table.0).ok_or_else(unknown)
    }

    fn error(&self, error: &rocksdb::Error) -> Error {
        convert_error(format!("read rows in store `{}`", self.path.display()), error)
    }
}

impl Read for ReadOnlyStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.db.get_pinned_cf(self.family(table)?, key).map(copy_value).map_err(|error| self.error(&error))
    }

    fn scan(&self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>, direction: Direction) -> Result<Rows<'_>> {
        let family = self.family(table)?;
        let Some(options) = super::bounded(start, end) else { return Ok(Box::new(std::iter::empty())) };
        let mode = match direction {
            Direction::Forward => IteratorMode::Start,
            Direction::Reverse => IteratorMode::End,
        };
        Ok(Box::new(self.db.iterator_cf_opt(family, options, mode).map(|row| {
            let (key, value) = row.map_err(|error| self.error(&error))?;
            Ok((key.into(), value.into()))
        })))
    }
}
