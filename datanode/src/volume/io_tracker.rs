//! Tracks the disk operations in progress. An operation that never completes indicates a hung disk.
//!
//! The tracker also decides whether a failed volume may return without an admin: only if it was *interrupted*, for
//! example by a hang or an unmount, and no operation has failed. Errors are recorded here, at their source, because an
//! operation that hung ends long after the volume was taken out of use, when its caller no longer reports them.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ozone_common::env::{Clock, Device, DirectoryLock, Disk, DiskFile, Space};
use parking_lot::Mutex;

use crate::disk_error::{is_device_fault, is_full};

/// The operations of one opening of a disk volume.
pub(crate) struct IoTracker {
    clock: Arc<dyn Clock>,
    /// The start time of each operation in progress, by the boot clock.
    in_progress: Mutex<BTreeMap<u64, Duration>>,
    /// The start time of the most recent operation.
    last_start: Mutex<Duration>,
    is_interrupted: AtomicBool,
    /// The first error that puts the disk's health in doubt.
    error: OnceLock<String>,
}

/// Marks an operation as in progress until the guard is dropped.
pub(crate) struct IoGuard<'a> {
    tracker: &'a IoTracker,
    number: u64,
}

impl IoTracker {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let (in_progress, is_interrupted, error) = Default::default();
        Self { last_start: Mutex::new(clock.boot()), clock, in_progress, is_interrupted, error }
    }

    /// Wraps `disk` so that this tracker records its operations.
    pub(crate) fn wrap(self: &Arc<Self>, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(TrackedDisk { disk, tracker: self.clone() })
    }

    /// Records the start of an operation.
    pub(crate) fn begin(&self) -> IoGuard<'_> {
        let now = self.clock.boot();
        *self.last_start.lock() = now;
        let mut in_progress = self.in_progress.lock();
        let number = in_progress.last_key_value().map_or(0, |(last, _)| last + 1);
        in_progress.insert(number, now);
        IoGuard { tracker: self, number }
    }

    /// Returns the time since the most recent operation started.
    pub(crate) fn since_last_start(&self) -> Duration {
        self.clock.boot().saturating_sub(*self.last_start.lock())
    }

    /// Returns how long the oldest operation in progress has been running.
    pub(crate) fn longest_in_progress(&self) -> Duration {
        let oldest = self.in_progress.lock().values().min().copied();
        oldest.map_or(Duration::ZERO, |started| self.clock.boot().saturating_sub(started))
    }

    /// Records that the volume cannot be used for a cause that may end by itself.
    pub(crate) fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::SeqCst)
    }

    /// Records an error after which only an admin or a restart may open the volume again.
    pub(crate) fn record_error(&self, error: impl std::fmt::Display) {
        self.error.get_or_init(|| error.to_string());
    }

    pub(crate) fn error(&self) -> Option<&str> {
        self.error.get().map(String::as_str)
    }

    /// Returns whether the volume may return by itself. The result is final once the volume is closed.
    pub(crate) fn may_return(&self) -> bool {
        self.is_interrupted() && self.error().is_none()
    }

    /// Runs a read. Its error counts only after an interruption, because a volume stays in use with a bad sector.
    fn read<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.run(read, |error| self.is_interrupted() && is_device_fault(error))
    }

    fn change<T>(&self, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.run(change, is_device_fault)
    }

    /// Syncs an open file. Every error counts, because the kernel may have dropped the dirty pages.
    fn sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.run(sync, |_| true)
    }

    /// Opens and syncs a directory. Errors that come from opening it, as after an unmount, do not count.
    fn sync_dir(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.run(sync, |error| is_device_fault(error) || is_full(error))
    }

    fn run<T>(
        &self,
        operation: impl FnOnce() -> io::Result<T>,
        counts: impl FnOnce(&io::Error) -> bool,
    ) -> io::Result<T> {
        let _guard = self.begin();
        operation().inspect_err(|error| {
            if counts(error) {
                self.record_error(error);
            }
        })
    }
}

impl Drop for IoGuard<'_> {
    fn drop(&mut self) {
        self.tracker.in_progress.lock().remove(&self.number);
    }
}

/// A disk wrapper that tracks all operations that can block.
struct TrackedDisk {
    disk: Arc<dyn Disk>,
    tracker: Arc<IoTracker>,
}

impl TrackedDisk {
    fn open_tracked(&self, open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(TrackedFile { file: self.tracker.change(open)?, tracker: self.tracker.clone() }))
    }
}

impl Disk for TrackedDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.tracker.change(|| self.disk.create_dir_all(path))
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.tracker.read(|| self.disk.list(path))
    }
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.open_tracked(|| self.disk.open(path, create))
    }
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open_tracked(|| self.disk.open_direct(path))
    }
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.tracker.read(|| self.disk.read(path))
    }
    fn exists(&self, path: &Path) -> bool {
        let _guard = self.tracker.begin();
        self.disk.exists(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.tracker.change(|| self.disk.rename(from, to))
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.tracker.change(|| self.disk.link(from, to))
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.tracker.change(|| self.disk.remove_file(path))
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.tracker.change(|| self.disk.remove_dir_all(path))
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.tracker.sync_dir(|| self.disk.sync_dir(path))
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        self.tracker.read(|| self.disk.space(path))
    }
    fn is_rotational(&self, path: &Path) -> Option<bool> {
        self.disk.is_rotational(path)
    }
    fn device(&self, path: &Path) -> Option<Device> {
        self.disk.device(path)
    }
    fn lock(&self, dir: &Path) -> io::Result<DirectoryLock> {
        self.disk.lock(dir)
    }
}

struct TrackedFile {
    file: Arc<dyn DiskFile>,
    tracker: Arc<IoTracker>,
}

impl DiskFile for TrackedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.tracker.read(|| self.file.read_at(buffer, offset))
    }
    fn read_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        self.file.read_at_cached(buffer, offset)
    }
    fn write_all_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.tracker.change(|| self.file.write_all_at(slices, offset))
    }
    fn sync_data(&self) -> io::Result<()> {
        self.tracker.sync(|| self.file.sync_data())
    }
    fn set_len(&self, length: u64) -> io::Result<()> {
        self.tracker.change(|| self.file.set_len(length))
    }
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.tracker.change(|| self.file.allocate(length))
    }
    fn len(&self) -> io::Result<u64> {
        self.tracker.read(|| self.file.len())
    }
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        self.tracker.change(|| self.file.punch_hole(offset, length))
    }
    fn allocated(&self) -> io::Result<u64> {
        self.tracker.read(|| self.file.allocated())
    }
    fn disable_read_ahead(&self) {
        self.file.disable_read_ahead();
    }
    fn prefetch(&self, range: Range<u64>) {
        let _guard = self.tracker.begin();
        self.file.prefetch(range);
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.tracker.read(|| self.file.read_exact_at(buffer, offset))
    }
    fn read_vectored_at(&self, buffers: &mut [IoSliceMut<'_>], offset: u64) -> io::Result<()> {
        self.tracker.read(|| self.file.read_vectored_at(buffers, offset))
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::ManualClock;
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn volume_may_return_only_after_an_interruption_without_a_fault() {
        type Operation = fn(&IoTracker, io::Result<()>) -> io::Result<()>;
        let read: Operation = |tracker, outcome| tracker.read(|| outcome);
        let change: Operation = |tracker, outcome| tracker.change(|| outcome);
        let sync: Operation = |tracker, outcome| tracker.sync(|| outcome);
        let sync_dir: Operation = |tracker, outcome| tracker.sync_dir(|| outcome);
        // The last column is the result if the operation fails before the interruption, and if it fails afterwards.
        for (operation, errno, expected) in [
            (read, Errno::IO, [true, false]),
            (read, Errno::NOENT, [true, true]),
            (change, Errno::IO, [false, false]),
            (change, Errno::ROFS, [false, false]),
            (change, Errno::NOSPC, [true, true]),
            (change, Errno::MFILE, [true, true]),
            (sync, Errno::IO, [false, false]),
            (sync, Errno::NOSPC, [false, false]),
            (sync, Errno::ACCESS, [false, false]),
            (sync_dir, Errno::NOSPC, [false, false]),
            (sync_dir, Errno::NOENT, [true, true]),
        ] {
            let may_return = [false, true].map(|fails_afterwards| {
                let tracker = IoTracker::new(Arc::new(ManualClock::at(0)));
                assert!(!tracker.may_return());
                if fails_afterwards {
                    tracker.interrupt();
                }
                operation(&tracker, Err(errno.into())).unwrap_err();
                tracker.interrupt();
                tracker.may_return()
            });
            assert_eq!(may_return, expected, "{errno}");
        }
    }
}
