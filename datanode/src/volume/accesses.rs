//! Tracks the disk operations in progress. An operation that never completes indicates a hung disk.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::{Clock, Disk, DiskFile, FolderLock, Space};
use parking_lot::Mutex;

/// The start times of one disk's operations in progress.
pub(crate) struct Accesses {
    clock: Arc<dyn Clock>,
    /// The start time of each operation in progress, by the boot clock.
    begun: Mutex<BTreeMap<u64, Duration>>,
    /// The start time of the most recent operation.
    latest: Mutex<Duration>,
}

/// Marks an operation as in progress until the guard is dropped.
pub(crate) struct Access<'a> {
    all: &'a Accesses,
    number: u64,
}

impl Accesses {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { latest: Mutex::new(clock.boot()), clock, begun: Mutex::default() }
    }

    /// Wraps `disk` so that this tracker records its operations.
    pub(crate) fn watch(self: &Arc<Self>, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(Watched { disk, accesses: self.clone() })
    }

    /// Records the start of an operation.
    pub(crate) fn begin(&self) -> Access<'_> {
        let now = self.clock.boot();
        *self.latest.lock() = now;
        let mut begun = self.begun.lock();
        let number = begun.last_key_value().map_or(0, |(last, _)| last + 1);
        begun.insert(number, now);
        Access { all: self, number }
    }

    /// Returns the time since the most recent operation started.
    pub(crate) fn since_latest(&self) -> Duration {
        self.clock.boot().saturating_sub(*self.latest.lock())
    }

    /// Returns how long the oldest operation in progress has been running.
    pub(crate) fn longest(&self) -> Duration {
        let oldest = self.begun.lock().values().min().copied();
        oldest.map_or(Duration::ZERO, |begun| self.clock.boot().saturating_sub(begun))
    }
}

impl Drop for Access<'_> {
    fn drop(&mut self) {
        self.all.begun.lock().remove(&self.number);
    }
}

/// A disk wrapper that tracks all operations that can block.
struct Watched {
    disk: Arc<dyn Disk>,
    accesses: Arc<Accesses>,
}

impl Watched {
    fn file(&self, open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>) -> io::Result<Arc<dyn DiskFile>> {
        let _access = self.accesses.begin();
        Ok(Arc::new(WatchedFile { file: open()?, accesses: self.accesses.clone() }))
    }
}

impl Disk for Watched {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.disk.create_dir_all(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let _access = self.accesses.begin();
        self.disk.list(path)
    }
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.file(|| self.disk.open(path, create))
    }
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.file(|| self.disk.open_direct(path))
    }
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let _access = self.accesses.begin();
        self.disk.read(path)
    }
    fn exists(&self, path: &Path) -> bool {
        let _access = self.accesses.begin();
        self.disk.exists(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.disk.rename(from, to)
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.disk.link(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.disk.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.disk.remove_dir_all(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.disk.sync_dir(path)
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        let _access = self.accesses.begin();
        self.disk.space(path)
    }
    fn is_rotational(&self, path: &Path) -> Option<bool> {
        self.disk.is_rotational(path)
    }
    fn lock(&self, folder: &Path) -> io::Result<FolderLock> {
        self.disk.lock(folder)
    }
}

struct WatchedFile {
    file: Arc<dyn DiskFile>,
    accesses: Arc<Accesses>,
}

impl DiskFile for WatchedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let _access = self.accesses.begin();
        self.file.read_at(buffer, offset)
    }
    fn read_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        self.file.read_at_cached(buffer, offset)
    }
    fn write_all_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.file.write_all_at(slices, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.file.sync_data()
    }
    fn set_len(&self, length: u64) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.file.set_len(length)
    }
    fn allocate(&self, length: u64) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.file.allocate(length)
    }
    fn len(&self) -> io::Result<u64> {
        let _access = self.accesses.begin();
        self.file.len()
    }
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.file.punch_hole(offset, length)
    }
    fn allocated(&self) -> io::Result<u64> {
        let _access = self.accesses.begin();
        self.file.allocated()
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.file.read_exact_at(buffer, offset)
    }
    fn read_vectored_at(&self, buffers: &mut [IoSliceMut<'_>], offset: u64) -> io::Result<()> {
        let _access = self.accesses.begin();
        self.file.read_vectored_at(buffers, offset)
    }
}
