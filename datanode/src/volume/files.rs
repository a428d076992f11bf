//! A bounded cache of segment files that are open for reading, one per disk volume.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use ozone_common::env::{Disk, DiskFile};
use ozone_common::id::ContainerId;
use parking_lot::Mutex;

use crate::replica_state::Replica;

/// LIMIT: maximum number of files open for reading, per volume.
const FILES_MAX: usize = 512;

#[derive(Default)]
struct Open {
    /// The files and their last use, keyed by container, segment, and whether the file uses direct I/O.
    files: HashMap<(ContainerId, u32, bool), (Arc<dyn DiskFile>, u64)>,
    /// A counter that increases with every lookup, for LRU eviction.
    tick: u64,
}

/// An LRU cache of open segment files.
pub(crate) struct Files {
    disk: Arc<dyn Disk>,
    open: Mutex<Open>,
}

impl Files {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, open: Mutex::default() }
    }

    /// Returns a segment's file. A cache miss opens the file, which rarely blocks.
    pub(crate) fn get(&self, replica: &Replica, segment: u32, paged: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.find((replica.id, segment, false), || self.disk.open(&replica.segment_path(segment, paged), false))
    }

    /// Returns a segment's file, opened for direct I/O.
    pub(crate) fn get_direct(&self, replica: &Replica, segment: u32, paged: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.find((replica.id, segment, true), || self.disk.open_direct(&replica.segment_path(segment, paged)))
    }

    fn find(
        &self,
        key: (ContainerId, u32, bool),
        open_file: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let mut open = self.open.lock();
        open.tick += 1;
        let tick = open.tick;
        if let Some((file, used)) = open.files.get_mut(&key) {
            *used = tick;
            return Ok(file.clone());
        }
        drop(open);
        let file = open_file()?;
        let mut open = self.open.lock();
        if open.files.len() >= FILES_MAX {
            // Evict a quarter of the files at once, so that this search is rare.
            let mut uses: Vec<u64> = open.files.values().map(|(_, used)| *used).collect();
            uses.sort_unstable();
            let oldest = uses.get(FILES_MAX / 4).copied().unwrap_or(u64::MAX);
            open.files.retain(|_, (_, used)| *used >= oldest);
        }
        open.files.insert(key, (file.clone(), tick));
        Ok(file)
    }

    /// Evicts the files of a segment that is being deleted or has just been ended.
    pub(crate) fn forget(&self, container: ContainerId, segment: u32) {
        self.open.lock().files.retain(|(of, number, _), _| (*of, *number) != (container, segment));
    }
}
