//! One mounted file system, with its latency and faults.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ozone_common::env::Space;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::DamageLog;
use super::contents::Contents;
use super::file_system::{File, FileSystem, Inode};
use super::queue::{Activity, Queue, Speed};
use crate::random::Random;

/// How often a thread checks whether a hung device has recovered. A condition variable could wake a killed thread.
const HUNG_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The size and kind of a device.
#[derive(Clone, Copy, Debug)]
pub struct DeviceModel {
    /// The size in bytes. Unused space costs no memory.
    pub capacity: u64,
    /// Whether the device is a spinning disk, which has a higher latency.
    pub is_rotational: bool,
}

/// A fault of a device. Faults of different kinds overlap, and last until [`Device::heal`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Each read, sync and direct write takes up to this much longer.
    Slow(Duration),
    /// Each operation that needs the device blocks.
    Hung,
    /// Each operation that needs the device fails with `EIO`.
    Failed,
    /// Each change fails with `EROFS`.
    ReadOnly,
    /// This many writes fail with `EIO`, after writing a part of their data.
    FailWrites(u32),
    /// This many syncs fail with `EIO`. Their data stays readable, but is lost at the next power loss.
    FailSyncs(u32),
    /// This many reads fail with `EIO`.
    FailReads(u32),
    /// Syncs succeed without making anything durable.
    LyingSync,
    /// Another program takes all free space except for `available` bytes.
    Full {
        /// The space that remains, in bytes.
        available: u64,
    },
}

/// A copy of a device's files.
#[derive(Clone)]
pub struct Image(FileSystem);

/// The kinds of operations, which differ in their latency and faults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Reads a directory.
    Lookup,
    /// Changes a directory or the extents of a file.
    Metadata,
    Read,
    BufferedWrite,
    DirectWrite,
    Sync,
}

#[derive(Default)]
struct Faults {
    delay: Duration,
    is_hung: bool,
    is_failed: bool,
    is_read_only: bool,
    ignores_syncs: bool,
    failing_writes: u32,
    failing_syncs: u32,
    failing_reads: u32,
    /// The space that another program uses, in bytes.
    foreign_bytes: u64,
    /// The number of changes to let pass, and what to run at the next one.
    trigger: Option<(u64, Box<dyn FnOnce() + Send>)>,
}

struct Shared {
    mount_point: PathBuf,
    model: DeviceModel,
    random: Random,
    files: Mutex<FileSystem>,
    faults: Mutex<Faults>,
    queue: Mutex<Queue>,
    /// The directories on which other devices are mounted.
    mount_points: Mutex<Vec<PathBuf>>,
    /// Changes when open files become invalid.
    generation: AtomicU64,
    damage_count: AtomicU64,
    is_mounted: AtomicBool,
}

/// A block device with one file system. Clones share the same state.
///
/// No method blocks while it holds a lock, because the calling thread may be killed.
#[derive(Clone)]
pub struct Device(Arc<Shared>);

impl Device {
    pub(super) fn new(mount_point: &Path, model: DeviceModel, random: Random) -> Self {
        Self(Arc::new(Shared {
            mount_point: mount_point.to_path_buf(),
            model,
            random,
            files: Mutex::new(FileSystem::new()),
            faults: Mutex::default(),
            queue: Mutex::default(),
            mount_points: Mutex::default(),
            generation: AtomicU64::new(0),
            damage_count: AtomicU64::new(0),
            is_mounted: AtomicBool::new(true),
        }))
    }

    /// Returns the directory on which the device is mounted.
    pub fn mount_point(&self) -> &Path {
        &self.0.mount_point
    }

    /// Unmounts the device, which uncovers its mount point, or mounts it again. Open files keep working.
    pub fn set_mounted(&self, is_mounted: bool) {
        self.0.is_mounted.store(is_mounted, Ordering::Relaxed);
    }

    pub(super) fn is_mounted(&self) -> bool {
        self.0.is_mounted.load(Ordering::Relaxed)
    }

    /// Returns the device's size and kind.
    pub fn model(&self) -> DeviceModel {
        self.0.model
    }

    /// Returns the space that the device's files occupy, in bytes.
    pub fn used(&self) -> u64 {
        self.with(|files| files.used())
    }

    /// Returns the part of [`Device::used`] that belongs to removed files that are still open.
    pub fn unlinked_bytes(&self) -> u64 {
        self.with(|files| files.unlinked_bytes())
    }

    /// Returns the size and the free space.
    pub fn space(&self) -> Space {
        let (capacity, foreign_bytes) = (self.0.model.capacity, self.0.faults.lock().foreign_bytes);
        Space { capacity, available: capacity.saturating_sub(self.used() + foreign_bytes) }
    }

    /// Limits the device's speed, so that its operations wait for each other. `None`, the default, gives each operation
    /// a random latency instead.
    pub fn set_speed(&self, speed: Option<Speed>) {
        self.0.queue.lock().speed = speed;
    }

    /// Returns the seeks and transfers that the device has made while its speed was limited.
    pub fn activity(&self) -> Activity {
        self.0.queue.lock().activity
    }

    /// Starts a fault.
    pub fn inject(&self, fault: Fault) {
        let free = self.0.model.capacity.saturating_sub(self.used());
        let mut faults = self.0.faults.lock();
        match fault {
            Fault::Slow(delay) => faults.delay = delay,
            Fault::Hung => faults.is_hung = true,
            Fault::Failed => faults.is_failed = true,
            Fault::ReadOnly => faults.is_read_only = true,
            Fault::FailWrites(count) => faults.failing_writes = count,
            Fault::FailSyncs(count) => faults.failing_syncs = count,
            Fault::FailReads(count) => faults.failing_reads = count,
            Fault::LyingSync => faults.ignores_syncs = true,
            Fault::Full { available } => faults.foreign_bytes = free.saturating_sub(available),
        }
    }

    /// Lets `after` writes, syncs or directory changes pass, and runs `action` in the thread that attempts the next
    /// one. This places a crash between two steps of the product.
    pub fn on_change(&self, after: u64, action: impl FnOnce() + Send + 'static) {
        self.0.faults.lock().trigger = Some((after, Box::new(action)));
    }

    /// Ends all faults and cancels [`Device::on_change`]. A device that ignored syncs writes its cache.
    pub fn heal(&self) {
        let faults = std::mem::take(&mut *self.0.faults.lock());
        if faults.ignores_syncs {
            self.with(FileSystem::sync_all);
        }
    }

    /// Loses or tears a random part of the unsynced changes.
    pub(super) fn power_loss(&self) {
        self.0.generation.fetch_add(1, Ordering::Relaxed);
        self.0.queue.lock().cached.clear();
        self.with(|files| files.power_loss(&self.0.random));
    }

    /// Removes all files. Operations on open files fail from now on.
    pub fn wipe(&self) {
        self.restore(&Image(FileSystem::new()));
    }

    /// Copies all files atomically, including unsynced changes, like a snapshot of a frozen file system.
    pub fn save(&self) -> Image {
        let mut files = self.with(|files| files.clone());
        files.remount();
        files.sync_all();
        Image(files)
    }

    /// Replaces all files with a copy, which may be that of another device. Operations on open files fail from now on.
    pub fn restore(&self, image: &Image) {
        self.0.generation.fetch_add(1, Ordering::Relaxed);
        self.with(|files| *files = image.0.clone());
        let mount_points = std::mem::take(&mut *self.0.mount_points.lock());
        for path in mount_points {
            self.create_mount_point(&path);
        }
    }

    pub(super) fn create_mount_point(&self, path: &Path) {
        self.0.mount_points.lock().push(path.to_path_buf());
        let directories: Vec<&Path> = self.relative(path).ancestors().collect();
        self.with(|files| {
            for directory in directories.iter().rev().skip(1) {
                files.create_directory(directory).expect("the ancestors of a mount point are directories");
            }
            files.sync_all();
        });
    }

    /// Returns the paths of all files.
    pub fn files(&self) -> Vec<PathBuf> {
        self.with(|files| files.paths()).into_iter().map(|path| self.mount_point().join(path)).collect()
    }

    /// Reads a whole file without latency or injected errors. Damaged sectors still have their effect.
    pub fn inspect(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.with_file(path, |File { contents, .. }| {
            let mut bytes = vec![0; contents.length() as usize];
            contents.read(&mut bytes, 0).map(|_| bytes)
        })?
    }

    /// Returns the length of a file and the space that it occupies, in bytes.
    pub fn file_size(&self, path: &Path) -> io::Result<(u64, u64)> {
        self.with_file(path, |File { contents, .. }| (contents.length(), contents.allocated()))
    }

    /// Returns whether a file has data that is only in the page cache, and stays there, because its sync failed.
    pub fn has_abandoned_data(&self, path: &Path) -> bool {
        self.with_file(path, |file| file.contents.has_abandoned_data()).unwrap_or(false)
    }

    /// Flips a random bit of a file. Returns false if the file does not exist or has no data. The damage is active in
    /// `log` for as long as the file exists, because nothing else shows that it was noticed.
    pub fn flip_bit(&self, path: &Path, log: &DamageLog) -> bool {
        self.damage(path, log, Contents::flip_bit)
    }

    /// Makes a random sector of a file unreadable, and otherwise works like [`Device::flip_bit`].
    pub fn lose_sector(&self, path: &Path, log: &DamageLog) -> bool {
        self.damage(path, log, Contents::lose_sector)
    }

    fn damage(&self, path: &Path, log: &DamageLog, damage: fn(&mut Contents, &Random) -> Option<u64>) -> bool {
        let rot = |file: &mut File| {
            damage(&mut file.contents, &self.0.random).inspect(|_| file.rot = Some(Arc::new(log.begin())))
        };
        let Ok(Some(offset)) = self.with_file(path, rot) else { return false };
        tracing::info!(path = %path.display(), offset, "damaged a file");
        self.0.damage_count.fetch_add(1, Ordering::Relaxed);
        true
    }

    /// Returns the number of bits and sectors that have been damaged.
    pub fn damage_count(&self) -> u64 {
        self.0.damage_count.load(Ordering::Relaxed)
    }

    fn with_file<T>(&self, path: &Path, visit: impl FnOnce(&mut File) -> T) -> io::Result<T> {
        self.with(|files| {
            let inode = files.resolve(self.relative(path))?;
            files.with_file(inode, visit)
        })
    }

    pub(super) fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(self.mount_point()).unwrap_or(path)
    }

    pub(super) fn with<T>(&self, visit: impl FnOnce(&mut FileSystem) -> T) -> T {
        visit(&mut self.0.files.lock())
    }

    pub(super) fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Relaxed)
    }

    /// Calls `visit` on a file that was opened in `generation`.
    pub(super) fn with_open_file<T>(
        &self,
        generation: u64,
        inode: Inode,
        visit: impl FnOnce(&mut File) -> T,
    ) -> io::Result<T> {
        if generation != self.generation() {
            return Err(Errno::IO.into());
        }
        self.with(|files| files.with_file(inode, visit))
    }

    pub(super) fn random(&self) -> &Random {
        &self.0.random
    }

    pub(super) fn ignores_syncs(&self) -> bool {
        self.0.faults.lock().ignores_syncs
    }

    /// Returns whether a read finds its data in the page cache. A faulty device gets no such help.
    pub(super) fn is_cache_hit(&self, inode: Inode, range: Range<u64>) -> bool {
        let faults = self.0.faults.lock();
        let is_faulty = faults.is_hung || faults.is_failed || faults.failing_reads > 0 || !faults.delay.is_zero();
        let is_cached = || self.with_queue(|queue, now| queue.is_cached(now, inode, range));
        !is_faulty && is_cached().unwrap_or_else(|| self.0.random.chance(0.8))
    }

    pub(super) fn has_queue(&self) -> bool {
        self.0.queue.lock().speed.is_some()
    }

    /// Calls `visit` with the queue and the present time, if the device has a limited speed.
    pub(super) fn with_queue<T>(&self, visit: impl FnOnce(&mut Queue, Duration) -> T) -> Option<T> {
        let mut queue = self.0.queue.lock();
        queue.speed.is_some().then(|| visit(&mut queue, ozone_sim_os::now()))
    }

    /// Waits until a device with a limited speed has served the request that `submit` adds to its queue.
    pub(super) fn wait_in_queue(&self, submit: impl FnOnce(&mut Queue, Duration) -> Duration) {
        if let Some(duration) = self.with_queue(submit) {
            std::thread::sleep(duration);
        }
    }

    /// Waits for the latency of an operation, and returns its injected error.
    pub(super) fn access(&self, access: Access) -> io::Result<()> {
        let is_change = !matches!(access, Access::Lookup | Access::Read);
        if is_change && let Some(action) = self.count_change() {
            action();
        }
        if ozone_sim_os::is_running() {
            let latency = self.latency(access);
            if !latency.is_zero() {
                std::thread::sleep(latency);
            }
            while self.0.faults.lock().is_hung {
                std::thread::sleep(HUNG_POLL_INTERVAL);
            }
        }
        let mut faults = self.0.faults.lock();
        if faults.is_failed {
            return Err(Errno::IO.into());
        }
        if faults.is_read_only && is_change {
            return Err(Errno::ROFS.into());
        }
        let failing = match access {
            Access::Lookup | Access::Metadata => return Ok(()),
            Access::Read => &mut faults.failing_reads,
            Access::BufferedWrite | Access::DirectWrite => &mut faults.failing_writes,
            Access::Sync => &mut faults.failing_syncs,
        };
        let Some(left) = failing.checked_sub(1) else { return Ok(()) };
        *failing = left;
        Err(Errno::IO.into())
    }

    fn count_change(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let mut faults = self.0.faults.lock();
        let (after, action) = faults.trigger.take()?;
        let Some(after) = after.checked_sub(1) else { return Some(action) };
        faults.trigger = Some((after, action));
        None
    }

    fn latency(&self, access: Access) -> Duration {
        let micros = match (access, self.0.model.is_rotational) {
            (Access::Lookup | Access::Metadata | Access::BufferedWrite, _) => return Duration::ZERO,
            (Access::Read | Access::DirectWrite, false) => 20..=200,
            (Access::Sync, false) => 100..=2_000,
            (Access::Read | Access::DirectWrite, true) => 200..=8_000,
            (Access::Sync, true) => 4_000..=16_000,
        };
        let delay = self.0.faults.lock().delay;
        let queued =
            self.with_queue(|queue, now| if access == Access::Sync { queue.commit(now) } else { Duration::ZERO });
        let latency = queued.unwrap_or_else(|| Duration::from_micros(self.0.random.range(micros)));
        latency + self.0.random.duration(delay / 2..=delay)
    }
}
