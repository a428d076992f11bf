//! A disk volume: one directory with an identity file, a block index and replicas. A volume fails as a unit.
//!
//! ```text
//! <dir>/VOLUME                     the owning cluster and datanode
//! <dir>/DISKS                      a copy of the datanode's list of disk volumes
//! <dir>/removed                    recently removed containers, for rejecting late writes
//! <dir>/reserve                    preallocated space, released when the disk is full
//! <dir>/probe                      written periodically to check that the disk accepts writes
//! <dir>/index/                     RocksDB; can be rebuilt (`index_dir`)
//! <dir>/containers/00000000a1/     one replica
//!          replica                 its manifest
//!          00000001.small          segments, named by number and type
//!          00000002.bulk
//! ```

mod file_cache;
pub(crate) mod identity;
pub(crate) mod index_dir;
mod io_tracker;
pub(crate) mod manager_space;
mod media;
pub(crate) mod pressure;
mod removed;
pub(crate) mod runs;
pub(crate) mod tasks;
pub(crate) mod write_queue;

pub(crate) use file_cache::FileCache;
pub(crate) use io_tracker::IoTracker;
pub use media::VolumeFolder;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ozone_common::env::{Device, Disk, Env};
use ozone_common::id::{ContainerId, DiskVolumeId};
use ozone_common::media::Media;
use ozone_common::reserve::Reserve;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use self::manager_space::ManagerSpace;
use self::media::detect_media;
use self::pressure::Pressure;
use self::removed::RemovedContainers;
use self::runs::Runs;
use self::tasks::TaskQueue;
use self::write_queue::WriteQueue;
use crate::disk_error::{is_full, is_too_many_open_files};
use crate::index::{self, Index};
use crate::replica_state::{Replica, Segment, UsedSpace};
use crate::types::{Owner, ScanStatus, VolumeConfig, VolumeReport};

/// A function that opens the index tables in a directory, creating them if they do not exist.
pub(crate) type OpenIndex = dyn Fn(&Path) -> ozone_kvstore::Result<Arc<dyn ozone_kvstore::Store>> + Send + Sync;

/// What opening a volume requires besides its configuration.
#[derive(Clone)]
pub(crate) struct VolumeOpener {
    pub owner: Owner,
    pub env: Env,
    pub open_index: Arc<OpenIndex>,
}

/// The reason why a volume cannot be opened.
pub(crate) enum OpenError {
    /// The directory belongs to another owner or is not a disk volume. The datanode must not start.
    Foreign(Error),
    /// The disk failed. The datanode can start with its other volumes.
    Failed(Error),
}

/// An open disk volume.
pub(crate) struct DiskVolume {
    /// The index of the volume's slot in the store.
    pub number: usize,
    pub id: DiskVolumeId,
    pub path: PathBuf,
    /// The media type, which is HDD if it is unknown.
    pub media: Media,
    /// Whether the disk is known to be an HDD. Its I/O is then arranged to save seeks.
    pub is_rotational: bool,
    pub device: Option<Device>,
    /// Set by each read and each chunk of a block, and cleared by the scanner, which slows down meanwhile.
    /// It starts set on an HDD, because returning clients find the caches cold.
    pub has_transfers: AtomicBool,
    pub disk: Arc<dyn Disk>,
    pub index: Index,
    pub files: FileCache,
    pub removed: RemovedContainers,
    /// The unregistered duplicate replicas on this volume that may have blocks of their own.
    pub duplicates: Mutex<BTreeMap<ContainerId, Arc<Replica>>>,
    /// The queue of the writer thread for small records.
    pub small_queue: WriteQueue,
    /// The queue of the writer thread for chunks, finishes, seals and larger blocks.
    pub bulk_queue: WriteQueue,
    /// Pending tasks of the maintenance thread.
    pub tasks: TaskQueue,
    /// The replicas that closed during or after the latest pass of the data scan, which reads them while it is idle.
    pub newly_closed: Mutex<BTreeSet<ContainerId>>,
    pub scan_status: Mutex<ScanStatus>,
    /// See [`VolumeReport::compaction_lag`].
    pub compaction_lag: Mutex<Duration>,
    /// Held while segments are removed, rewritten or hole-punched, so that no relocation starts copying them.
    pub compacting: Mutex<()>,
    /// The disk operations in progress on all threads, for detecting a hung disk.
    pub io_tracker: Arc<IoTracker>,
    /// The boot-clock time before which delays do not count as a hang, because writes were waiting for space or the
    /// process was paused.
    pub ignore_delays_until_ms: AtomicU64,
    /// Permits for reads that block on the disk. The semaphore is closed if the disk hangs.
    pub read_permits: Arc<Semaphore>,
    /// The space of all segment files. Invariant: it is the sum of `Totals::accounted` over the volume's replicas.
    used: Mutex<UsedSpace>,
    capacity: AtomicU64,
    available: AtomicU64,
    /// Number of bytes that new data leaves free for a repacking, in addition to `reserved`.
    pub headroom: AtomicU64,
    /// Number of bytes that a repacking may write: all free space except half of `reserved` and of the managers' space.
    repack_space: AtomicU64,
    /// The size of the stores of the OMs and SCMs on this file system, if there are any.
    manager_stores: Mutex<Option<u64>>,
    manager_space: Mutex<ManagerSpace>,
    /// Number of bytes that block writes leave free for deletes and the index. `reserve` preallocates the same amount
    /// again, to protect it from other programs.
    reserved: u64,
    reserve: Mutex<Reserve>,
    failed: OnceLock<String>,
    /// Cancelled once `failed` is set.
    on_failure: CancellationToken,
    /// Whether an admin is removing the volume, so that it gets no new replicas.
    draining: AtomicBool,
    stopped: AtomicBool,
}

impl DiskVolume {
    /// Opens the volume without loading its replicas. `io_tracker` must already be tracking the disk of `env`.
    pub(crate) fn open(
        number: usize,
        config: &VolumeConfig,
        owner: &Owner,
        queue_bytes: usize,
        env: &Env,
        io_tracker: &Arc<IoTracker>,
        open_index: &OpenIndex,
    ) -> Result<Self, OpenError> {
        let id = identity::load_or_create(env, &config.path, owner, &config.admission)?;
        let disk: Arc<dyn Disk> = Arc::new(identity::guard(env.disk.clone(), &config.path, id));
        let open_error = |error: &dyn std::fmt::Display| {
            let text = format!("failed to open disk volume `{}`: {error}", config.path.display());
            OpenError::Failed(Error::new(ErrorCode::VolumeFailed, text))
        };
        if !disk.exists(&config.path.join(CONTAINERS)) {
            disk.create_dir_all(&config.path.join(CONTAINERS)).map_err(|error| open_error(&error))?;
        }
        // Update the reserve first, because even opening the index needs free space.
        let mut reserve = Reserve::new(disk.clone(), config.path.clone(), config.reserved_bytes);
        reserve.check(env.clock.boot(), || 0);
        let index = index_dir::open(&*disk, &config.path, open_index).map_err(|error| {
            OpenError::Failed(
                index::index_error(error).context(format_args!("disk volume `{}`", config.path.display())),
            )
        })?;
        let media = config.media.or_else(|| detect_media(&*disk, &config.path));
        let is_rotational = media == Some(Media::Hdd);
        let volume = Self {
            number,
            id,
            path: config.path.clone(),
            media: media.unwrap_or(Media::Hdd),
            is_rotational,
            device: disk.device(&config.path),
            has_transfers: AtomicBool::new(is_rotational),
            files: FileCache::new(disk.clone()),
            removed: RemovedContainers::load(disk.clone(), &config.path).map_err(|error| open_error(&error))?,
            disk,
            index: Index::new(index),
            small_queue: WriteQueue::new(queue_bytes, None),
            bulk_queue: WriteQueue::new(queue_bytes, is_rotational.then(|| Runs::new(env.clock.clone()))),
            tasks: TaskQueue::default(),
            newly_closed: Mutex::default(),
            scan_status: Mutex::default(),
            compaction_lag: Mutex::default(),
            compacting: Mutex::default(),
            io_tracker: io_tracker.clone(),
            ignore_delays_until_ms: AtomicU64::new(0),
            read_permits: Arc::new(Semaphore::new(READS_MAX)),
            used: Mutex::default(),
            capacity: AtomicU64::new(0),
            available: AtomicU64::new(0),
            headroom: AtomicU64::new(0),
            repack_space: AtomicU64::new(0),
            manager_stores: Mutex::default(),
            manager_space: Mutex::default(),
            reserved: config.reserved_bytes,
            reserve: Mutex::new(reserve),
            failed: OnceLock::new(),
            on_failure: CancellationToken::new(),
            duplicates: Mutex::default(),
            draining: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
        };
        volume.refresh_space(env.clock.boot()).map_err(|error| open_error(&error))?;
        Ok(volume)
    }

    /// Returns the directory that contains all replicas.
    pub(crate) fn containers_dir(&self) -> PathBuf {
        self.path.join(CONTAINERS)
    }

    /// Returns the directory of a container's replica.
    pub(crate) fn container_dir(&self, container: ContainerId) -> PathBuf {
        self.containers_dir().join(format!("{:010x}", container.get()))
    }

    /// Returns the path to which a replica's directory is renamed for removal.
    pub(crate) fn removed_dir(&self, container: ContainerId) -> PathBuf {
        self.containers_dir().join(format!("{REMOVED_PREFIX}{:010x}", container.get()))
    }

    /// Returns whether a replica of the container can be created on this volume. The directory of an obsolete replica
    /// may still exist, if the disk had failed or was full during a removal.
    pub(crate) fn can_create_replica(&self, container: ContainerId) -> bool {
        // ORDER: check the replica's directory first, because a removal renames it to the second path.
        !self.disk.exists(&self.container_dir(container)) && !self.disk.exists(&self.removed_dir(container))
    }

    /// Parses the name of a replica's directory into its container ID.
    pub(crate) fn parse_container_dir(name: &str) -> Option<ContainerId> {
        let id = ContainerId::new(u64::from_str_radix(name, 16).ok()?)?;
        (format!("{:010x}", id.get()) == name).then_some(id)
    }

    /// Takes the volume out of use. Only the first reason is kept. Returns true if the volume was still in use.
    pub(crate) fn fail(&self, reason: &str) -> bool {
        if self.failed.set(reason.to_owned()).is_err() {
            return false;
        }
        self.on_failure.cancel();
        tracing::error!(
            volume = %self.path.display(),
            reason,
            "disk volume failed and was taken out of use; its replicas are unavailable"
        );
        metrics::counter!("ozone_datanode_volume_failures_total").increment(1);
        true
    }

    /// Rejects all queued and further jobs, and makes the volume's threads exit.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        let error = self.check().err().unwrap_or_else(|| self.error("the volume was removed"));
        [&self.small_queue, &self.bulk_queue].into_iter().for_each(|queue| queue.reject_all(&error));
        self.index.stop();
        self.tasks.update(|tasks| tasks.stop = true);
    }

    /// Returns whether the volume has failed or was stopped, so that background work on it must end.
    pub(crate) fn is_out_of_use(&self) -> bool {
        self.failed.get().is_some() || self.stopped.load(Ordering::Relaxed)
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    pub(crate) fn set_draining(&self, is_draining: bool) {
        self.draining.store(is_draining, Ordering::SeqCst);
    }

    /// Checks that the volume's disk is still mounted at its path.
    ///
    /// # Errors
    /// `VolumeFailed` if the disk was unmounted or swapped.
    pub(crate) fn check_present(&self) -> Result<(), Error> {
        identity::guard(self.disk.clone(), &self.path, self.id).check().map_err(|error| {
            self.io_tracker.interrupt();
            self.error(error)
        })
    }

    /// Writes a marker file if the index is corrupt, so that opening the volume again rebuilds the index.
    pub(crate) fn mark_index_if_corrupt(&self) {
        if self.index.is_corrupt()
            && let Err(error) = index_dir::mark_corrupt(&*self.disk, &self.path)
        {
            tracing::warn!(
                volume = %self.path.display(),
                %error,
                "failed to mark the block index as corrupt; the next startup must detect the corruption again"
            );
        }
    }

    /// Returns the reason why the volume is out of use, or `None` if it is healthy.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failed.get().cloned()
    }

    /// Checks that the volume is in use.
    ///
    /// # Errors
    /// `VolumeFailed` if the volume has failed.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.failed.get() {
            None => Ok(()),
            Some(reason) => Err(self.error(format_args!("out of use after a failure: {reason}"))),
        }
    }

    /// Waits until the volume fails, and returns its error. cancel-safe.
    pub(crate) async fn wait_for_failure(&self) -> Error {
        self.on_failure.cancelled().await;
        self.error(format_args!("out of use after a failure: {}", self.failure().unwrap_or_default()))
    }

    /// Records that a block is being read or written.
    pub(crate) fn record_transfer(&self) {
        if self.is_rotational {
            self.has_transfers.store(true, Ordering::Relaxed);
        }
    }

    /// Waits for one of the `read_permits`. cancel-safe.
    ///
    /// # Errors
    /// `VolumeFailed` if the disk hangs.
    pub(crate) async fn acquire_read_permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        let hang_error = |_| self.check().err().unwrap_or_else(|| self.error("timeout: the disk is hanging"));
        self.read_permits.clone().acquire_owned().await.map_err(hang_error)
    }

    /// Returns a `VolumeFailed` error that includes the volume's path.
    pub(crate) fn error(&self, reason: impl std::fmt::Display) -> Error {
        Error::new(ErrorCode::VolumeFailed, format!("disk volume `{}`: {reason}", self.path.display()))
    }

    /// Converts the I/O error of a read, or of a write that did not fail for lack of space. Returns `Overloaded` if the
    /// process has too many open files, and `VolumeFailed` otherwise. `attempted` is a verb phrase, such as "read a
    /// manifest".
    pub(crate) fn io_error(&self, attempted: &str, error: &io::Error) -> Error {
        let text = format!("disk volume `{}`: failed to {attempted}: {error}", self.path.display());
        Error::new(if is_too_many_open_files(error) { ErrorCode::Overloaded } else { ErrorCode::VolumeFailed }, text)
    }

    /// Converts the I/O error of a write. Returns `DiskFull` if the disk is full, and otherwise the same as
    /// [`DiskVolume::io_error`].
    pub(crate) fn write_error(&self, attempted: &str, error: &io::Error) -> Error {
        if is_full(error) {
            return Error::new(
                ErrorCode::DiskFull,
                format!("disk volume `{}`: failed to {attempted}: no space left", self.path.display()),
            );
        }
        self.io_error(attempted, error)
    }

    /// Checks that the volume has space for `bytes` of new data in `replica`.
    ///
    /// # Errors
    /// `DiskFull` if the data would use the reserved space.
    pub(crate) fn check_space(&self, replica: &Replica, bytes: u64) -> Result<(), Error> {
        let is_repacking = replica.replaces_shard.load(Ordering::Relaxed);
        let available = if is_repacking { self.repack_space() } else { self.available() };
        if available >= bytes {
            return Ok(());
        }
        let managers = match self.manager_space().kept {
            0 => String::new(),
            kept => format!(" and the {kept} that stay free for the metadata"),
        };
        let path = self.path.display();
        let reserved = self.reserved;
        let text = format!(
            "disk volume `{path}` is full: {bytes} bytes needed, {available} available beyond the reserve of \
             {reserved}{managers}"
        );
        Err(Error::new(ErrorCode::DiskFull, text))
    }

    /// Returns the number of bytes available for new data.
    pub(crate) fn available(&self) -> u64 {
        self.available.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes available for a shard that replaces a packed shard on this volume.
    pub(crate) fn repack_space(&self) -> u64 {
        self.repack_space.load(Ordering::Relaxed)
    }

    /// Records the size of the managers' stores on this file system, if there are any. It takes effect when the free
    /// space is next queried.
    pub(crate) fn set_manager_stores(&self, bytes: Option<u64>) {
        *self.manager_stores.lock() = bytes;
    }

    /// Returns the managers' claim on the volume.
    pub(crate) fn manager_space(&self) -> ManagerSpace {
        *self.manager_space.lock()
    }

    /// Returns the size of the volume's file system in bytes.
    pub(crate) fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    /// Returns the space pressure, based on the latest estimate of free space.
    pub(crate) fn pressure(&self) -> Pressure {
        Pressure::classify(self.capacity(), self.available(), self.reserved)
    }

    /// Brings the volume's used space up to date with a replica whose segments have changed. The call is idempotent.
    pub(crate) fn account(&self, replica: &Replica) {
        let mut totals = replica.totals.lock();
        let new = totals.used_space();
        let old = std::mem::replace(&mut totals.accounted, new);
        let mut used = self.used.lock();
        *used = UsedSpace { total: used.total + new.total - old.total, dead: used.dead + new.dead - old.dead };
        // Keep the estimate current until the file system is queried again.
        let subtract = |available: u64| Some(available.saturating_sub(new.total.saturating_sub(old.total)));
        for estimate in [&self.available, &self.repack_space] {
            let _ = estimate.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        }
    }

    /// Changes the record of a segment, if the segment still exists, and accounts for its space.
    pub(crate) fn update_segment(&self, replica: &Replica, number: u32, change: impl FnOnce(&mut Segment)) {
        if let Some(segment) = replica.totals.lock().segments.get_mut(&number) {
            change(segment);
        }
        self.account(replica);
    }

    /// Writes a small file to check that the disk still accepts writes.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn probe(&self) -> Result<(), Error> {
        let written = self.disk.write_atomic(&self.path.join(PROBE), b"This disk volume takes writes.\n");
        written.map_err(|error| self.write_error("write a small file", &error))
    }

    /// Queries the file system and updates the capacity and available space. Returns the free bytes, including the
    /// reserved space that blocks may not use.
    pub(crate) fn refresh_space(&self, now: Duration) -> io::Result<u64> {
        let is_low_on_space = {
            let mut reserve = self.reserve.lock();
            reserve.check(now, || 0);
            reserve.is_low_on_space()
        };
        let space = self.disk.space(&self.path)?;
        self.capacity.store(space.capacity, Ordering::Relaxed);
        // Space that the reserve released for deletes is not available for new data.
        let free = if is_low_on_space { 0 } else { space.available.saturating_sub(self.reserved) };
        let stores = *self.manager_stores.lock();
        let used = self.used.lock().total;
        let managers = stores.map(|stores| ManagerSpace::new(stores, used, free)).unwrap_or_default();
        *self.manager_space.lock() = managers;
        let available = free.saturating_sub(managers.kept);
        self.available.store(available.saturating_sub(self.headroom.load(Ordering::Relaxed)), Ordering::Relaxed);
        let untouched = self.reserved / 2 + managers.kept / 2;
        self.repack_space.store(space.available.saturating_sub(untouched), Ordering::Relaxed);
        Ok(space.available)
    }

    /// Ensures that there is space to flush the index, which every operation that frees space requires.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn ensure_space_to_flush(&self, now: Duration) -> Result<(), Error> {
        self.ensure_space(now, 0)
    }

    /// Ensures that an operation that frees space can write `bytes` and then flush the index. Releases preallocated
    /// space from the reserve if necessary.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`.
    pub(crate) fn ensure_space(&self, now: Duration, bytes: u64) -> Result<(), Error> {
        let needed = bytes + FLUSH_BYTES_MIN + 2 * self.index.store().unflushed_bytes();
        let free =
            self.refresh_space(now).map_err(|error| self.error(format_args!("failed to query free space: {error}")))?;
        if free >= needed || self.reserve.lock().ensure_free(needed) {
            return Ok(());
        }
        let text = format!("disk volume `{}` is full: {needed} bytes needed, {free} free", self.path.display());
        Err(Error::new(ErrorCode::DiskFull, text))
    }

    /// Flushes the index to make it durable.
    ///
    /// # Errors
    /// `DiskFull` or `VolumeFailed`. If space is short, the flush is usually not attempted, because an index rejects
    /// writes for a while after a failed flush.
    pub(crate) fn flush_index(&self, now: Duration) -> Result<(), Error> {
        self.ensure_space_to_flush(now)?;
        self.index.store().flush().map_err(index::index_error)
    }

    /// Returns the volume's report for the SCM.
    pub(crate) fn report(&self) -> VolumeReport {
        let failed = self.failure();
        let UsedSpace { total: used_bytes, dead: dead_bytes } = *self.used.lock();
        let managers = if failed.is_some() || self.is_draining() { Default::default() } else { self.manager_space() };
        VolumeReport {
            id: self.id,
            path: self.path.clone(),
            media: Some(self.media),
            device: self.device,
            // The free space of a draining volume is neither available nor used.
            capacity_bytes: if self.is_draining() { used_bytes } else { self.capacity() },
            used_bytes,
            dead_bytes,
            available_bytes: if failed.is_some() || self.is_draining() { 0 } else { self.available() },
            repack_bytes: if failed.is_some() || self.is_draining() { 0 } else { self.repack_space() },
            manager_bytes: managers.kept.min(self.capacity()),
            overfill_bytes: managers.overfill,
            failed,
            scan: *self.scan_status.lock(),
            compaction_lag: *self.compaction_lag.lock(),
        }
    }
}

/// LIMIT: maximum number of concurrent reads that block on the disk, across all connections.
const READS_MAX: usize = 32;
pub(crate) const CONTAINERS: &str = "containers";
const PROBE: &str = "probe";
/// Name prefix of the directory of a replica that is being removed.
pub(crate) const REMOVED_PREFIX: &str = "removed-";
/// Minimum space that a flush of the index needs, for a few small files.
const FLUSH_BYTES_MIN: u64 = 256 << 10;
