//! Reads and writes the small files in which a datanode keeps its state.

use std::io;
use std::path::Path;

use ozone_common::env::{Disk, is_unreadable};

/// Atomically replaces a file, even on a full disk.
pub(crate) fn write(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    ozone_common::spare::with(disk, path.parent().unwrap_or(path), || disk.write_atomic(path, bytes))
}

/// Reads a file whose contents the caller validates. A bad sector yields no bytes, so that the caller handles it like
/// any other corruption.
pub(crate) fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    match disk.read(path) {
        Err(error) if is_unreadable(&error) => {
            tracing::warn!(%error, path = %path.display(), "a file is unreadable, and counts as corrupt");
            Ok(Vec::new())
        }
        read => read,
    }
}
