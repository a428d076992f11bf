//! Verifies the checksums of a store that is not in use, such as a checkpoint.

use std::path::Path;

use rocksdb::{ColumnFamilyDescriptor, DB, Options, ReadOptions};

use super::convert_error;
use super::options::{MemoryBudget, table_options};
use crate::{Result, TableOptions};

/// LIMIT: the memory for indexes and blocks during a verification, in bytes.
const MEMORY_BYTES: usize = 16 << 20;
/// LIMIT: the maximum number of table files that a verification keeps open.
const OPEN_FILES_MAX: i32 = 128;

/// Reads every row of the store in `path`, which verifies its checksum, without modifying any file. Returns false if
/// `is_cancelled` ended the scan early.
///
/// # Errors
/// Fails if a file is missing, unreadable or corrupt.
pub fn verify(path: &Path, is_cancelled: impl Fn() -> bool) -> Result<bool> {
    let failed = |error: rocksdb::Error| convert_error(format!("verify store `{}`", path.display()), &error);
    let mut options = Options::default();
    options.set_max_open_files(OPEN_FILES_MAX);
    let memory = MemoryBudget::with_total(MEMORY_BYTES);
    let names = DB::list_cf(&options, path).map_err(failed)?;
    let families =
        names.iter().map(|name| ColumnFamilyDescriptor::new(name, table_options(TableOptions::Rows, &memory)));
    let db = DB::open_cf_descriptors_read_only(&options, path, families, false).map_err(failed)?;
    for family in names.iter().filter_map(|name| db.cf_handle(name)) {
        let mut read_options = ReadOptions::default();
        read_options.fill_cache(false);
        let mut rows = db.raw_iterator_cf_opt(family, read_options);
        rows.seek_to_first();
        while rows.valid() {
            if is_cancelled() {
                return Ok(false);
            }
            rows.next();
        }
        rows.status().map_err(failed)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use ozone_common::env::{Disk, RealDisk};

    use super::*;
    use crate::rocks::{RocksOptions, RocksStore};
    use crate::{Batch, Error, Store, Table};

    #[test]
    fn finds_a_changed_byte_in_a_table_or_a_blob_file() {
        for (kind, suffix) in [(TableOptions::Rows, ".sst"), (TableOptions::Values, ".blob")] {
            let (root, table) = (tempfile::tempdir().unwrap(), Table("rows"));
            let (live, copy) = (root.path().join("store"), root.path().join("copy"));
            let store = RocksStore::open(&live, &[(table, kind)], &RocksOptions::default()).unwrap();
            let mut batch = Batch::new();
            for n in 0..500_u64 {
                let value = (0..64).flat_map(|i| (n * 64 + i).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
                batch.put(table, n.to_be_bytes().to_vec(), value.collect::<Vec<u8>>());
            }
            store.write(&batch).unwrap();
            store.checkpoint(&copy).unwrap();
            let names = RealDisk.list(&copy).unwrap();
            assert!(verify(&copy, || false).unwrap());
            assert!(!verify(&copy, || true).unwrap());
            assert_eq!(RealDisk.list(&copy).unwrap(), names);

            let name = names.iter().find(|name| name.ends_with(suffix)).unwrap();
            let file = RealDisk.open(&copy.join(name), false).unwrap();
            let (mut byte, offset) = ([0], file.len().unwrap() / 2);
            file.read_exact_at(&mut byte, offset).unwrap();
            file.write_all_at(&mut [IoSlice::new(&[!byte[0]])], offset).unwrap();
            let outcome = verify(&copy, || false);
            assert!(matches!(outcome, Err(Error::Corrupt { .. })), "{suffix}: {outcome:?}");
        }
    }
}
