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

/// How a file is opened.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Access {
    Buffered,
    NoReadAhead,
    Direct,
}

/// A container, a segment, and how its file is opened.
type Key = (ContainerId, u32, Access);

#[derive(Default)]
struct CacheState {
    /// The files and their last use.
    files: HashMap<Key, (Arc<dyn DiskFile>, u64)>,
    /// A counter that increases with every lookup, for LRU eviction.
    tick: u64,
}

/// An LRU cache of open segment files.
pub(crate) struct FileCache {
    disk: Arc<dyn Disk>,
    state: Mutex<CacheState>,
}

impl FileCache {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, state: Mutex::default() }
    }

    /// Returns a segment's file. A cache miss blocks on disk I/O.
    pub(crate) fn get(&self, replica: &Replica, segment: u32, paged: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.get_or_open((replica.id, segment, Access::Buffered), || {
            self.disk.open(&replica.segment_path(segment, paged), false)
        })
    }

    /// Returns a segment's file, opened for direct I/O.
    pub(crate) fn get_direct(&self, replica: &Replica, segment: u32, paged: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.get_or_open((replica.id, segment, Access::Direct), || {
            self.disk.open_direct(&replica.segment_path(segment, paged))
        })
    }

    /// Returns a bulk segment's file, opened without the kernel's read-ahead.
    pub(crate) fn get_without_read_ahead(&self, replica: &Replica, segment: u32) -> io::Result<Arc<dyn DiskFile>> {
        let open = || self.disk.open(&replica.segment_path(segment, true), false);
        self.get_or_open((replica.id, segment, Access::NoReadAhead), || {
            open().inspect(|file| file.disable_read_ahead())
        })
    }

    /// Returns a segment's file if it is open, with or without read-ahead. Never blocks.
    pub(crate) fn cached(&self, container: ContainerId, segment: u32, reads_ahead: bool) -> Option<Arc<dyn DiskFile>> {
        self.lookup((container, segment, if reads_ahead { Access::Buffered } else { Access::NoReadAhead }))
    }

    fn lookup(&self, key: Key) -> Option<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        state.tick += 1;
        let tick = state.tick;
        let (file, last_used) = state.files.get_mut(&key)?;
        *last_used = tick;
        Some(file.clone())
    }

    fn get_or_open(
        &self,
        key: Key,
        open_file: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(file) = self.lookup(key) {
            return Ok(file);
        }
        let file = open_file()?;
        let mut state = self.state.lock();
        if state.files.len() >= FILES_MAX {
            // Evict a quarter of the files at once, so that this search is rare.
            let mut uses: Vec<u64> = state.files.values().map(|(_, used)| *used).collect();
            uses.sort_unstable();
            let oldest = uses.get(FILES_MAX / 4).copied().unwrap_or(u64::MAX);
            state.files.retain(|_, (_, used)| *used >= oldest);
        }
        let tick = state.tick;
        state.files.insert(key, (file.clone(), tick));
        Ok(file)
    }

    /// Evicts the files of a segment that is being deleted or has just been ended.
    pub(crate) fn evict(&self, container: ContainerId, segment: u32) {
        self.state
            .lock()
            .files
            .retain(|(cached_container, number, _), _| (*cached_container, *number) != (container, segment));
    }
}
