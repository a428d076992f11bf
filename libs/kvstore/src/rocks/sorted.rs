//! Bulk loading: sorted rows are written to SST files, which a store then ingests without rewriting them.

use std::path::{Path, PathBuf};

use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};

use super::options::{MemoryBudget, table_options};
use super::{RocksStore, convert_error};
use crate::{Error, Result, Table, TableOptions};

/// Writes rows to a file that [`RocksStore::ingest`] can add to a table.
///
/// A writer uses constant memory, and several writers can run in parallel.
pub struct SortedWriter {
    options: Options,
    path: PathBuf,
}

impl SortedWriter {
    /// Creates a writer of the file `path`, for a table with the options `kind`.
    pub fn new(path: &Path, kind: TableOptions) -> Self {
        // The table options require a cache, but writing does not use it.
        Self { options: table_options(kind, &MemoryBudget::with_total(1 << 20)), path: path.to_path_buf() }
    }

    /// Writes the file and returns its size in bytes. The keys must be strictly ascending.
    ///
    /// # Errors
    /// Fails if the disk fails or a key is out of order.
    pub fn write<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, rows: impl IntoIterator<Item = (K, V)>) -> Result<u64> {
        let failed = |e: rocksdb::Error| convert_error(format!("write rows to `{}`", self.path.display()), &e);
        let mut file = SstFileWriter::create(&self.options);
        file.open(&self.path).map_err(failed)?;
        for (key, value) in rows {
            file.put(key, value).map_err(failed)?;
        }
        file.finish().map_err(failed)?;
        Ok(file.file_size())
    }
}

impl RocksStore {
    /// Atomically and durably adds the rows in `files` to a table, replacing existing rows with the same keys.
    ///
    /// The table must not be [`TableOptions::Resident`]. The files are moved into the store, so they must be on its
    /// file system.
    ///
    /// # Errors
    /// Fails if a file is corrupt or was not written by a [`SortedWriter`], or if the disk fails.
    pub fn ingest(&self, table: Table, files: &[PathBuf]) -> Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let family = self.family(table, "ingest files")?;
        let result = self.db.ingest_external_file_cf_opts(family, &options, files.to_vec());
        result.map_err(|error| self.error("ingest files", &error))
    }

    /// Returns the total size of a table's SST files, in bytes.
    pub fn table_bytes(&self, table: Table) -> Result<u64> {
        let family = self.family(table, "query a table's size")?;
        let size = self.db.property_int_value_cf(family, rocksdb::properties::TOTAL_SST_FILES_SIZE);
        let size = size.map_err(|error| self.error("query a table's size", &error))?;
        size.ok_or_else(|| Error::UnknownTable { attempted: "query a table's size".into(), table: table.0.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::RocksOptions;
    use crate::{Batch, Read, Store};

    const TABLE: Table = Table("rows");

    #[test]
    fn ingested_rows_are_readable_and_durable() {
        let directory = tempfile::tempdir().unwrap();
        let tables = [(TABLE, TableOptions::Listing)];
        let open = || RocksStore::open(&directory.path().join("store"), &tables, &RocksOptions::default()).unwrap();
        let store = open();
        let mut batch = Batch::new();
        batch.put(TABLE, "b", "old");
        batch.put(TABLE, "x", "stays");
        store.write(&batch).unwrap();
        let files: Vec<PathBuf> = ["one", "two"].iter().map(|name| directory.path().join(name)).collect();
        assert!(SortedWriter::new(&files[0], TableOptions::Listing).write([("a", "1"), ("b", "2")]).unwrap() > 0);
        SortedWriter::new(&files[1], TableOptions::Listing).write([("c", "3")]).unwrap();
        store.ingest(TABLE, &files).unwrap();
        assert!(files.iter().all(|file| !file.exists()), "the files should be moved into the store");
        store.flush().unwrap();
        drop(store);
        let store = open();
        for (key, value) in [("a", "1"), ("b", "2"), ("c", "3"), ("x", "stays")] {
            assert_eq!(store.get(TABLE, key.as_bytes()).unwrap().unwrap(), value);
        }
        assert!(store.table_bytes(TABLE).unwrap() > 0);
        assert!(SortedWriter::new(&files[0], TableOptions::Rows).write([("b", "1"), ("a", "2")]).is_err());
    }
}
