//! Files by number, for clients that keep a reference to a file and not its path (Hadoop's `PathHandle`, `/.reserved/.inodes/NUMBER`).
//!
//! Nothing in the cluster leads from a file's number to its path: an index of all files for the few that are ever looked for so would cost every file some 60 bytes. The
//! gateway remembers those that it described lately, and follows renames that go through it. A reference that it cannot follow is to a file that does not exist; it never
//! leads to another one, since whoever uses it compares the number.

use ozone_client::fs::path::Place;

use super::fifo_cache::FifoCache;

/// Where such paths begin.
const PREFIX: &str = "/.reserved/.inodes/";
/// LIMIT: files remembered.
const FILES_MAX: usize = 16_384;

/// See the module.
pub(crate) struct Inodes {
    places: FifoCache<u64, Place>,
    numbers: FifoCache<Place, u64>,
}

/// The number that a path names.
pub(crate) fn number(path: &str) -> Option<u64> {
    path.strip_prefix(PREFIX)?.parse().ok()
}

impl Inodes {
    pub fn new() -> Self {
        Self { places: FifoCache::new(FILES_MAX), numbers: FifoCache::new(FILES_MAX) }
    }

    /// A file was described.
    pub fn seen(&self, number: u64, place: &Place) {
        if self.places.get(&number).as_ref() != Some(place) {
            self.places.put(number, place.clone());
            self.numbers.put(place.clone(), number);
        }
    }

    /// A file got another path.
    pub fn renamed(&self, from: &Place, to: &Place) {
        if let Some(number) = self.numbers.get(from) {
            self.seen(number, to);
        }
    }

    /// Where it was last.
    pub fn find(&self, number: u64) -> Option<Place> {
        self.places.get(&number)
    }
}
