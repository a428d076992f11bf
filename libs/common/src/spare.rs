//! Keeps a little disk space in a directory of small files, so that they can be replaced while the disk is full.
//!
//! Replacing a file needs space only until its old version is gone, so the same spare space serves again and again.

use std::path::Path;

use crate::env::Disk;

/// The name of the file that holds the space.
pub const FILE: &str = "spare";
/// LIMIT: the size of the spare space, and so of the largest file that can be replaced on a full disk.
const BYTES: u64 = 256 << 10;
const STEP_BYTES: u64 = 32 << 10;

/// Sets the space aside in an existing directory, unless it already is. A failure only leaves it without spare space.
pub fn keep(disk: &dyn Disk, directory: &Path) {
    let path = directory.join(FILE);
    let allocate = || {
        let file = disk.open(&path, true)?;
        // A full disk may have only a part of the space, because the directory's files have grown.
        (file.allocated()? / STEP_BYTES + 1..=BYTES / STEP_BYTES)
            .try_for_each(|steps| file.allocate(steps * STEP_BYTES))
    };
    if let Err(error) = allocate() {
        tracing::debug!(%error, path = %path.display(), "failed to set disk space aside");
    }
}

/// Calls `write`, which atomically replaces a file in `directory`. If that fails on a full disk, calls it again with
/// the space that [`keep`] has set aside.
///
/// # Errors
/// Returns the error of the last call.
pub fn with<E>(disk: &dyn Disk, directory: &Path, write: impl Fn() -> Result<(), E>) -> Result<(), E> {
    let path = directory.join(FILE);
    let mut written = write();
    if !disk.exists(&path) {
        return written;
    }
    let is_full = || disk.space(directory).is_ok_and(|space| space.available < BYTES);
    if written.is_err() && is_full() && disk.remove_file(&path).is_ok() {
        written = write();
    }
    keep(disk, directory);
    written
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::mem_disk::MemDisk;

    #[test]
    fn a_file_is_replaced_each_time_that_the_disk_fills() {
        let (disk, directory) = (MemDisk::new(), Path::new("/state"));
        disk.create_dir_all(directory).unwrap();
        let replace = |text: &[u8]| with(&disk, directory, || disk.write_atomic(&directory.join("term"), text));
        disk.faults.set_available(0);
        assert!(replace(b"1").is_err());
        for text in [b"2", b"3"] {
            disk.faults.clear();
            keep(&disk, directory);
            disk.faults.set_available(0);
            replace(text).unwrap();
            assert_eq!(disk.read(&directory.join("term")).unwrap(), text);
        }
    }
}
