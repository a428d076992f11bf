//! Many rows at once: written in order into files of their own, which a store then takes over without reading them.

use std::path::{Path, PathBuf};

use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};

use super::options::{Memory, table_options};
use super::{RocksStore, convert};
use crate::{Error, Result, Table, TableOptions};

/// Writes rows into a file that [`RocksStore::take_over`] adds to a table. Takes constant memory; several can be written side by side.
pub struct SortedWriter {
    options: Options,
    path: PathBuf,
}

impl SortedWriter {
    /// For a table that is used as `kind` says.
    pub fn new(path: &Path, kind: TableOptions) -> Self {
        // The cache is not used for writing, only named by the format's options.
        Self { options: table_options(kind, &Memory::of(1 << 20)), path: path.to_path_buf() }
    }

    /// Writes the file; keys must ascend and be all different. Answers its size.
    ///
    /// # Errors
    /// The disk's, or a key that does not follow the last.
    pub fn write<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, rows: impl IntoIterator<Item = (K, V)>) -> Result<u64> {
        let failed = |e: rocksdb::Error| convert(format!("write rows to `{}`", self.path.display()), &e);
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
    /// Adds the rows of files to a table that is none of [`TableOptions::Few`], all or none, durably. The files must lie on the store's file system, and are gone afterwards. Rows that are there
    /// already are replaced.
    ///
    /// # Errors
    /// Where a file is damaged or not of a [`SortedWriter`], or the disk fails.
    pub fn take_over(&self, table: Table, files: &[PathBuf]) -> Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let family = self.family(table, "take over rows")?;
        let taken = self.db.ingest_external_file_cf_opts(family, &options, files.to_vec());
        taken.map_err(|error| self.error("take over rows", &error))
    }

    /// Bytes of a table's files.
    pub fn table_bytes(&self, table: Table) -> Result<u64> {
        let family = self.family(table, "size of table")?;
        let size = self.db.property_int_value_cf(family, rocksdb::properties::TOTAL_SST_FILES_SIZE);
        let size = size.map_err(|error| self.error("size of table", &error))?;
        size.ok_or_else(|| Error::UnknownTable { attempted: "size of table".into(), table: table.0.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::RocksOptions;
    use crate::{Batch, Read, Store};

    const TABLE: Table = Table("rows");

    #[test]
    fn rows_written_aside_are_in_the_table_and_stay() {
        let folder = tempfile::tempdir().unwrap();
        let tables = [(TABLE, TableOptions::Listing)];
        let open = || RocksStore::open(&folder.path().join("store"), &tables, &RocksOptions::default()).unwrap();
        let store = open();
        let mut batch = Batch::new();
        batch.put(TABLE, "b", "old");
        batch.put(TABLE, "x", "stays");
        store.write(&batch).unwrap();
        let files: Vec<PathBuf> = ["one", "two"].iter().map(|name| folder.path().join(name)).collect();
        assert!(SortedWriter::new(&files[0], TableOptions::Listing).write([("a", "1"), ("b", "2")]).unwrap() > 0);
        SortedWriter::new(&files[1], TableOptions::Listing).write([("c", "3")]).unwrap();
        store.take_over(TABLE, &files).unwrap();
        assert!(files.iter().all(|file| !file.exists()), "they are moved");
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
