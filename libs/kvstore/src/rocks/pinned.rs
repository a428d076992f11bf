//! Keeps RocksDB in the directory that it was opened in.
//!
//! RocksDB creates and deletes its files by their paths, also in the background. If another disk is mounted in place of
//! its own, it would thus overwrite the store on that disk.

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// An open and locked directory, with a path that leads to it whatever is mounted or renamed.
pub(super) struct PinnedDirectory {
    file: File,
    pub path: PathBuf,
}

impl PinnedDirectory {
    /// Opens the directory at `path`. RocksDB tells the stores of one process apart by their paths, so this has its own
    /// lock.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(io::Error::new(io::ErrorKind::WouldBlock, "it is in use, and its lock is held"));
            }
            // Some network file systems lock only files. RocksDB's own lock then has to do.
            Err(TryLockError::Error(_)) => return Ok(Self { file, path: path.to_owned() }),
        }
        let pinned = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        Ok(Self { file, path: if pinned.is_dir() { pinned } else { path.to_owned() } })
    }
}

impl Drop for PinnedDirectory {
    /// Closing the file is not enough, because a forked child shares its lock until it calls `exec`.
    fn drop(&mut self) {
        if let Err(error) = self.file.unlock() {
            tracing::debug!(%error, "failed to unlock a store's directory; the lock is released when it is closed");
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{Disk, RealDisk};

    use crate::rocks::{RocksOptions, RocksStore};
    use crate::{Batch, Read, Store, Table, TableOptions};

    #[test]
    fn two_open_stores_that_exchange_their_paths_keep_their_own_rows() {
        const ROWS: Table = Table("rows");
        let root = tempfile::tempdir().unwrap();
        let [one, other, spare] = ["one", "other", "spare"].map(|name| root.path().join(name));
        let open =
            |path: &std::path::Path| RocksStore::open(path, &[(ROWS, TableOptions::Rows)], &RocksOptions::default());
        let stores = [open(&one).unwrap(), open(&other).unwrap()];
        assert!(open(&one).is_err());
        for (from, to) in [(&one, &spare), (&other, &one), (&spare, &other)] {
            RealDisk.rename(from, to).unwrap();
        }
        for (store, value) in stores.into_iter().zip(["first", "second"]) {
            let mut batch = Batch::default();
            batch.put(ROWS, "key", value);
            store.write(&batch).unwrap();
            store.flush().unwrap();
        }
        for (path, value) in [(&other, "first"), (&one, "second")] {
            assert_eq!(open(path).unwrap().get(ROWS, b"key").unwrap().unwrap(), value);
        }
    }
}
