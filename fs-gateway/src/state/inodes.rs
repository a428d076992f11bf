//! Resolves inode IDs to paths, for clients that refer to a file by ID (Hadoop's `PathHandle`,
//! `/.reserved/.inodes/ID`).
//!
//! The cluster has no index from inode ID to path. It would cost about 60 bytes for every file and be used for very
//! few. Instead, the gateway caches the files whose status it returned recently, and follows the renames that it
//! serves. An ID that is not in the cache is reported as not found. An ID never resolves to the wrong file, because
//! callers compare it with the ID of the file that they find.

use ozone_client::fs::path::ResolvedPath;

use super::fifo_cache::FifoCache;

/// The prefix of inode paths.
const PREFIX: &str = "/.reserved/.inodes/";
/// LIMIT: maximum number of cached files.
const FILES_MAX: usize = 16_384;

/// A bounded two-way map between inode IDs and paths.
pub(crate) struct InodeCache {
    locations: FifoCache<u64, ResolvedPath>,
    ids: FifoCache<ResolvedPath, u64>,
}

/// Returns the inode ID in an inode path, or `None` for any other path.
pub(crate) fn parse_inode_path(path: &str) -> Option<u64> {
    path.strip_prefix(PREFIX)?.parse().ok()
}

impl InodeCache {
    pub fn new() -> Self {
        Self { locations: FifoCache::new(FILES_MAX), ids: FifoCache::new(FILES_MAX) }
    }

    /// Records the location of a file whose status was returned to a client.
    pub fn record(&self, id: u64, location: &ResolvedPath) {
        if self.locations.get(&id).as_ref() != Some(location) {
            self.locations.put(id, location.clone());
            self.ids.put(location.clone(), id);
        }
    }

    /// Updates the location of a renamed file, if the file is cached.
    pub fn record_rename(&self, from: &ResolvedPath, to: &ResolvedPath) {
        if let Some(id) = self.ids.get(from) {
            self.record(id, to);
        }
    }

    /// Returns the last known location of a file.
    pub fn find(&self, id: u64) -> Option<ResolvedPath> {
        self.locations.get(&id)
    }
}
