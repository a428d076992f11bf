//! A disk volume: one folder with its identity, index and replicas; fails as a whole.
//!
//! ```text
//! <folder>/VOLUME                     whose it is
//! <folder>/removed                    containers that writers may still come for
//! <folder>/reserve                    space for when the disk is full
//! <folder>/probe                      written now and then, to see whether that can be done
//! <folder>/index/                     RocksDB; can be lost (`tables`)
//! <folder>/containers/00000000a1/     one replica
//!             replica                 its manifest
//!             00000001.small          segments: number, lane
//!             00000002.bulk
//! ```

mod accesses;
mod files;
mod identity;
mod media;
pub(crate) mod pressure;
mod removed;
mod tables;
pub(crate) mod tasks;
pub(crate) mod write_queue;

pub(crate) use accesses::Accesses;
pub(crate) use files::Files;
pub use media::VolumeFolder;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ozone_common::env::{Disk, Env};
use ozone_common::id::{ContainerId, DiskVolumeId};
use ozone_common::media::Media;
use ozone_common::reserve::Reserve;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::media::media_of;
use self::pressure::Pressure;
use self::removed::Removed;
use self::tasks::Todos;
use self::write_queue::Queue;
use crate::disk_error::{is_full, is_out_of_files};
use crate::index::{self, Index};
use crate::types::{Owner, VolumeConfig, VolumeReport};

/// Opens the tables of an index in a folder, made where they are absent.
pub(crate) type OpenIndex = dyn Fn(&Path) -> ozone_kvstore::Result<Arc<dyn ozone_kvstore::Store>> + Send + Sync;

/// Why a volume cannot be opened.
pub(crate) enum OpenError {
    /// It is another's: starting is wrong.
    Foreign(Error),
    /// The disk fails: the others may do.
    Failed(Error),
}

/// A disk volume in use.
pub(crate) struct DiskVolume {
    /// Its place in the settings.
    pub number: usize,
    pub id: DiskVolumeId,
    pub path: PathBuf,
    pub media: Media,
    pub disk: Arc<dyn Disk>,
    pub index: Index,
    pub files: Files,
    pub removed: Removed,
    /// Small records.
    pub small: Queue,
    /// Chunks, their ends, and larger blocks.
    pub bulk: Queue,
    /// What the background has to do.
    pub todo: Todos,
    /// Held while segments are removed, rewritten or punched: nobody begins to copy some of them.
    pub compacting: Mutex<()>,
    /// Of all threads that may wait for the disk.
    pub accesses: Arc<Accesses>,
    /// Until when no access can be said to hang, by the clock that runs since the machine started: changes waited for space, or this process stood still.
    pub excused_until_ms: AtomicU64,
    /// Places for reads that wait for the disk; closed where it hangs.
    pub reads: Arc<Semaphore>,
    /// Bytes of all segments, as far as they are known to take space.
    pub used: AtomicU64,
    capacity: AtomicU64,
    available: AtomicU64,
    /// Kept free by what writes blocks, and kept back as much again from other programs: for deletes and the index.
    reserved: u64,
    reserve: Mutex<Reserve>,
    failed: Mutex<Option<String>>,
}

impl DiskVolume {
    /// Opens the volume without looking at its replicas. The disk of `env` is one that `accesses` watches.
    pub(crate) fn open(
        number: usize,
        config: &VolumeConfig,
        owner: &Owner,
        queue_bytes: usize,
        env: &Env,
        accesses: &Arc<Accesses>,
        open_index: &OpenIndex,
    ) -> Result<Self, OpenError> {
        let id = identity::load_or_create(env, &config.path, owner).map_err(|refusal| match refusal {
            identity::Refusal::Foreign(error) => OpenError::Foreign(error),
            identity::Refusal::Failed(error) => OpenError::Failed(error),
        })?;
        let disk = env.disk.clone();
        let failed = |error: &dyn std::fmt::Display| {
            let text = format!("disk volume `{}`: {error}", config.path.display());
            OpenError::Failed(Error::new(ErrorCode::VolumeFailed, text))
        };
        if !disk.exists(&config.path.join(CONTAINERS)) {
            disk.create_dir_all(&config.path.join(CONTAINERS)).map_err(|error| failed(&error))?;
        }
        // Even opening the index takes some space.
        let mut reserve = Reserve::new(disk.clone(), config.path.clone(), config.reserved_bytes);
        reserve.look(env.clock.boot(), || 0);
        let index = tables::open(&*disk, &config.path, open_index).map_err(|error| {
            OpenError::Failed(index::failed(error).context(format_args!("disk volume `{}`", config.path.display())))
        })?;
        let volume = Self {
            number,
            id,
            path: config.path.clone(),
            media: config.media.unwrap_or_else(|| media_of(&*disk, &config.path)),
            files: Files::new(disk.clone()),
            removed: Removed::load(disk.clone(), &config.path).map_err(|error| failed(&error))?,
            disk,
            index: Index::new(index),
            small: Queue::new(queue_bytes),
            bulk: Queue::new(queue_bytes),
            todo: Todos::default(),
            compacting: Mutex::default(),
            accesses: accesses.clone(),
            excused_until_ms: AtomicU64::new(0),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            used: AtomicU64::new(0),
            capacity: AtomicU64::new(0),
            available: AtomicU64::new(0),
            reserved: config.reserved_bytes,
            reserve: Mutex::new(reserve),
            failed: Mutex::new(None),
        };
        volume.refresh_space(env.clock.boot()).map_err(|error| failed(&error))?;
        Ok(volume)
    }

    /// Where replicas lie.
    pub(crate) fn containers(&self) -> PathBuf {
        self.path.join(CONTAINERS)
    }

    /// Where a container's replica lies.
    pub(crate) fn container_dir(&self, container: ContainerId) -> PathBuf {
        self.containers().join(format!("{:010x}", container.get()))
    }

    /// Where what is left of one lies that was removed.
    pub(crate) fn removed_dir(&self, container: ContainerId) -> PathBuf {
        self.containers().join(format!("{REMOVED}{:010x}", container.get()))
    }

    /// Whether a replica of a container may begin here. Another may be here that counts no more: from a disk that had failed, or removed while that was full.
    pub(crate) fn has_place(&self, container: ContainerId) -> bool {
        // ORDER: the one is renamed to the other.
        !self.disk.exists(&self.container_dir(container)) && !self.disk.exists(&self.removed_dir(container))
    }

    /// The container of a folder's name.
    pub(crate) fn parse_container_dir(name: &str) -> Option<ContainerId> {
        let id = ContainerId::new(u64::from_str_radix(name, 16).ok()?)?;
        (format!("{:010x}", id.get()) == name).then_some(id)
    }

    /// Takes the volume out of use, for the first reason given. True where it was in use.
    pub(crate) fn fail(&self, why: &str) -> bool {
        let mut failed = self.failed.lock();
        if failed.is_some() {
            return false;
        }
        tracing::error!(volume = %self.path.display(), why, "a disk volume failed and is out of use; its replicas are lost to this node");
        metrics::counter!("ozone_datanode_volume_failures_total").increment(1);
        *failed = Some(why.to_owned());
        true
    }

    /// Writes down that its index was found damaged, where it was: the next start makes it anew.
    pub(crate) fn mark_rotten_index(&self) {
        if self.index.is_rotten()
            && let Err(error) = tables::mark_rotten(&*self.disk, &self.path)
        {
            tracing::warn!(volume = %self.path.display(), %error, "the next start has to find out by itself that the block index is damaged");
        }
    }

    /// Why it is out of use.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failed.lock().clone()
    }

    /// # Errors
    /// `VolumeFailed` where it is out of use.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match &*self.failed.lock() {
            None => Ok(()),
            Some(why) => Err(self.error(format_args!("it is out of use: {why}"))),
        }
    }

    /// A `VolumeFailed` that names it.
    pub(crate) fn error(&self, why: impl std::fmt::Display) -> Error {
        Error::new(ErrorCode::VolumeFailed, format!("disk volume `{}`: {why}", self.path.display()))
    }

    /// The answer to a failed read, or to a write that is not refused for want of space: the disk failed, unless the process has too many files open.
    pub(crate) fn access_error(&self, attempted: &str, error: &io::Error) -> Error {
        let text = format!("disk volume `{}`: {attempted}: {error}", self.path.display());
        Error::new(if is_out_of_files(error) { ErrorCode::Overloaded } else { ErrorCode::VolumeFailed }, text)
    }

    /// The answer to a failed write.
    pub(crate) fn write_error(&self, attempted: &str, error: &io::Error) -> Error {
        if is_full(error) {
            return Error::new(
                ErrorCode::DiskFull,
                format!("disk volume `{}`: {attempted}: no space left", self.path.display()),
            );
        }
        self.access_error(attempted, error)
    }

    /// # Errors
    /// `DiskFull` where `bytes` more would go into the reserve.
    pub(crate) fn check_room(&self, bytes: u64) -> Result<(), Error> {
        let available = self.available.load(Ordering::Relaxed);
        if available >= bytes {
            return Ok(());
        }
        Err(Error::new(
            ErrorCode::DiskFull,
            format!(
                "disk volume `{}` has {available} bytes left beside its reserve of {}; {bytes} are needed",
                self.path.display(),
                self.reserved
            ),
        ))
    }

    /// Bytes that new data may take.
    pub(crate) fn available(&self) -> u64 {
        self.available.load(Ordering::Relaxed)
    }

    /// Size of its file system in bytes.
    pub(crate) fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    /// How short of space it was at the last look.
    pub(crate) fn pressure(&self) -> Pressure {
        Pressure::of(self.capacity(), self.available(), self.reserved)
    }

    /// Bytes were appended.
    pub(crate) fn took(&self, bytes: u64) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        // Between two looks at the file system.
        let less = |available: u64| Some(available.saturating_sub(bytes));
        let _ = self.available.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// Bytes were given back.
    pub(crate) fn gave_back(&self, bytes: u64) {
        let less = |used: u64| Some(used.saturating_sub(bytes));
        let _ = self.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// Writes a small file, as a look at whether the disk still takes any.
    ///
    /// # Errors
    /// `DiskFull`, `VolumeFailed`.
    pub(crate) fn probe(&self) -> Result<(), Error> {
        let written = self.disk.write_atomic(&self.path.join(PROBE), b"This disk volume takes writes.\n");
        written.map_err(|error| self.write_error("write a small file", &error))
    }

    /// Looks at the file system's space: answers the free bytes, those that blocks may not take included.
    pub(crate) fn refresh_space(&self, now: Duration) -> io::Result<u64> {
        let is_short = {
            let mut reserve = self.reserve.lock();
            reserve.look(now, || 0);
            reserve.is_short()
        };
        let space = self.disk.space(&self.path)?;
        self.capacity.store(space.capacity, Ordering::Relaxed);
        // What was given up for deletes is not for new data.
        let available = if is_short { 0 } else { space.available.saturating_sub(self.reserved) };
        self.available.store(available, Ordering::Relaxed);
        Ok(space.available)
    }

    /// Whether the index can be flushed, which whatever frees space needs.
    ///
    /// # Errors
    /// `DiskFull`, `VolumeFailed`.
    pub(crate) fn check_room_to_flush(&self, now: Duration) -> Result<(), Error> {
        self.make_room(now, 0)
    }

    /// Has room for `bytes` of what frees space, and for the index to be flushed after it; out of what is kept back, too.
    ///
    /// # Errors
    /// `DiskFull`, `VolumeFailed`.
    pub(crate) fn make_room(&self, now: Duration, bytes: u64) -> Result<(), Error> {
        let needed = bytes + FLUSH_BYTES_MIN + 2 * self.index.store().unflushed_bytes();
        let free = self.refresh_space(now).map_err(|error| self.error(format_args!("ask for its space: {error}")))?;
        if free >= needed || self.reserve.lock().make_room(needed) {
            return Ok(());
        }
        let text = format!("disk volume `{}` has {free} bytes left; {needed} are needed", self.path.display());
        Err(Error::new(ErrorCode::DiskFull, text))
    }

    /// Makes the index durable.
    ///
    /// # Errors
    /// `DiskFull`: mostly it was not tried, since an index that fails to be flushed takes no more rows for a while. `VolumeFailed`.
    pub(crate) fn flush_index(&self, now: Duration) -> Result<(), Error> {
        self.check_room_to_flush(now)?;
        self.index.store().flush().map_err(index::failed)
    }

    /// As the SCM is told.
    pub(crate) fn report(&self) -> VolumeReport {
        let failed = self.failure();
        VolumeReport {
            id: self.id,
            path: self.path.clone(),
            media: Some(self.media),
            capacity_bytes: self.capacity.load(Ordering::Relaxed),
            used_bytes: self.used.load(Ordering::Relaxed),
            available_bytes: if failed.is_some() { 0 } else { self.available() },
            failed,
        }
    }
}

/// LIMIT: reads of all connections that wait for the disk at a time.
const READS_MAX: usize = 32;
const CONTAINERS: &str = "containers";
const PROBE: &str = "probe";
/// What the folder of a replica that goes is called before its own name.
pub(crate) const REMOVED: &str = "removed-";
/// What a flush of the index takes at least, some small files.
const FLUSH_BYTES_MIN: u64 = 256 << 10;
