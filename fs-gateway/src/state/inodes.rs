//! Resolves inode IDs to paths, for clients that refer to a file by ID (Hadoop's `PathHandle`,
//! `/.reserved/.inodes/ID`).
//!
//! The cluster has no index from inode ID to path. It would cost about 60 bytes for every file and be used for very
//! few. Instead, the gateway caches the files whose status it returned recently, and follows the renames that it
//! serves. An ID that is not in the cache is reported as not found. An ID never resolves to the wrong file, because
//! callers compare it with the ID of the file that they find.

use ozone_client::fs::path::Place;

use super::fifo_cache::FifoCache;

/// The prefix of inode paths.
const PREFIX: &str = "/.reserved/.inodes/";
/// LIMIT: maximum number of cached files.
const FILES_MAX: usize = 16_384;

/// A bounded two-way map between inode IDs and paths.
pub(crate) struct Inodes {
    places: FifoCache<u64, Place>,
    numbers: FifoCache<Place, u64>,
}

/// Returns the inode ID in an inode path, or `None` for any other path.
pub(crate) fn number(path: &str) -> Option<u64> {
    path.strip_prefix(PREFIX)?.parse().ok()
}

impl Inodes {
    pub fn new() -> Self {
        Self { places: FifoCache::new(FILES_MAX), numbers: FifoCache::new(FILES_MAX) }
    }

    /// Records the location of a file whose status was returned to a client.
    pub fn seen(&self, number: u64, place: &Place) {
        if self.places.get(&number).as_ref() != Some(place) {
            self.places.put(number, place.clone());
            self.numbers.put(place.clone(), number);
        }
    }

    /// Updates the location of a renamed file, if the file is cached.
    pub fn renamed(&self, from: &Place, to: &Place) {
        if let Some(number) = self.numbers.get(from) {
            self.seen(number, to);
        }
    }

    /// Returns the last known location of a file.
    pub fn find(&self, number: u64) -> Option<Place> {
        self.places.get(&number)
    }
}
