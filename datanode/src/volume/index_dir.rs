//! Manages the directory of a volume's block index. A corrupt index does not fail the disk permanently, because the
//! index can be rebuilt from the segments.
//!
//! ```text
//!  write the marker file index/rotten, so that the corrupt index is not used again
//!    ─▶ at the next startup, rename index/ to rotten-index/ ─▶ delete rotten-index/
//!    ─▶ open a new index and fill it from the segments
//! ```
//! A crash at any point leaves the marked old index, no index, or a partial new index that recovery continues to fill.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ozone_common::env::Disk;
use ozone_kvstore::{Error, Store};

use super::OpenIndex;

const INDEX: &str = "index";
const DISCARDED_INDEX: &str = "rotten-index";
const CORRUPT_MARKER: &str = "rotten";

/// Returns the file on which RocksDB holds a POSIX lock while the index of the volume in `dir` is open.
pub fn lock_file(dir: &Path) -> std::path::PathBuf {
    dir.join(INDEX).join("LOCK")
}

/// Writes the marker file that makes the next startup rebuild the index of the volume in `dir`.
pub(super) fn mark_corrupt(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.write_atomic(
        &dir.join(INDEX).join(CORRUPT_MARKER),
        b"This block index is damaged. The next start makes another from the segments.\n",
    )
}

/// Opens the index of the volume in `dir`. Replaces a corrupt index with an empty one.
pub(super) fn open(disk: &dyn Disk, dir: &Path, open_index: &OpenIndex) -> ozone_kvstore::Result<Arc<dyn Store>> {
    let index = dir.join(INDEX);
    let discarded = dir.join(DISCARDED_INDEX);
    let io_error = |source| Error::Io { attempted: format!("discard the corrupt index `{}`", index.display()), source };
    let remove = || if disk.exists(&discarded) { disk.remove_dir_all(&discarded) } else { Ok(()) };
    // ORDER: rename the directory before deleting it, because a partly deleted index could look valid.
    let rename_index = || remove().and_then(|()| disk.rename(&index, &discarded)).and_then(|()| disk.sync_dir(dir));
    remove().map_err(io_error)?;
    if disk.exists(&index.join(CORRUPT_MARKER)) {
        rename_index().and_then(|()| remove()).map_err(io_error)?;
    }
    match open_index(&index) {
        Err(Error::Corrupt { attempted, detail }) => {
            tracing::error!(
                volume = %dir.display(),
                attempted,
                detail,
                "block index is corrupt; rebuilding it from the segments"
            );
            rename_index().and_then(|()| remove()).map_err(io_error)?;
            open_index(&index)
        }
        other => other,
    }
}
