//! Serves checkpoints of the store to backups.
//!
//! A checkpoint is a directory of hard links below `snapshots/`. While its files are being copied, a thread reads all
//! its rows, so that a backup does not preserve corruption that no request has run into yet.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::checksum::crc32c;
use ozone_common::env::Env;
use ozone_common::{Error, ErrorCode, Result, RetryClass};
use ozone_kvstore::Store;
use ozone_proto::consensus::v1::checkpoint_command::Command;
use ozone_proto::consensus::v1::{CheckpointCommand, CheckpointReply, ReadCheckpoint, SnapshotFile};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::position::{FIRST_LAYOUT, Position};
use super::snapshots::GroupDirs;
use super::{Group, StopReason};
use crate::executor::Executor;

/// LIMIT: the maximum number of checkpoints of a member. Each keeps compacted files from being deleted.
const CHECKPOINTS_MAX: usize = 4;
/// A checkpoint is dropped once it has not been used for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// At the limit, a checkpoint that has not been used for this long gives way to a new one.
const YIELD_AFTER: Duration = Duration::from_secs(30);
/// LIMIT: the maximum size of a chunk, in bytes.
const CHUNK_BYTES: u64 = 1 << 20;
/// The disk space that a checkpoint needs in addition to the store's flush, in bytes.
const OVERHEAD_BYTES: u64 = 16 << 20;
/// The niceness of the thread that verifies a checkpoint. It yields to requests, but a busy host does not starve it.
const VERIFY_NICENESS: i32 = 5;

/// The checkpoints of a member.
pub(super) struct Exports {
    env: Env,
    dirs: GroupDirs,
    cluster: [u8; 16],
    slots: Arc<Semaphore>,
    open: Mutex<BTreeMap<u64, OpenExport>>,
}

/// A checkpoint that a backup may still use.
struct OpenExport {
    export: Arc<Export>,
    /// The boot time of the last request.
    used_at: Duration,
    _slot: OwnedSemaphorePermit,
}

/// A checkpoint's directory, which is removed when this is dropped.
struct Directory {
    path: PathBuf,
    dirs: GroupDirs,
}

impl Drop for Directory {
    fn drop(&mut self) {
        if let Err(error) = self.dirs.remove(&self.path) {
            tracing::warn!(%error, "failed to remove a backup's checkpoint; the next start removes it");
        }
    }
}

struct Export {
    directory: Directory,
    files: Vec<SnapshotFile>,
    is_released: AtomicBool,
    verdict: OnceLock<Result<()>>,
}

impl<E: Executor> Group<E> {
    /// Creates, reads, polls or releases a checkpoint of the store. The caller must have authorized the request.
    ///
    /// # Errors
    /// `Corrupt` if the store is corrupt, `LimitExceeded` if too many checkpoints exist, `DiskFull`, `InvalidArgument`
    /// for an unknown checkpoint, and the errors of [`Group::read_barrier`].
    pub async fn checkpoint(&self, request: CheckpointCommand) -> Result<CheckpointReply> {
        let exports = self.exports.clone();
        match request.command {
            Some(Command::Create(_)) => {
                self.read_barrier().await?;
                let store = self.store();
                let runtime = tokio::runtime::Handle::current();
                blocking(move || {
                    let reply = exports.create(&*store)?;
                    // Started here, because the caller may have gone by now.
                    runtime.spawn(release_when_idle(Arc::downgrade(&exports), reply.checkpoint));
                    Ok(reply)
                })
                .await
            }
            Some(Command::Read(read)) => blocking(move || exports.read(&read)).await,
            Some(Command::Poll(id)) => {
                let verified = exports.get(id)?.verdict.get().cloned().transpose()?.is_some();
                Ok(CheckpointReply { verified, ..CheckpointReply::default() })
            }
            Some(Command::Release(id)) => blocking(move || Ok(exports.release(id))).await,
            None => Err(Error::invalid("the checkpoint command is missing or unknown")),
        }
    }
}

impl Exports {
    pub fn new(env: &Env, dirs: GroupDirs, cluster: [u8; 16]) -> Self {
        let slots = Arc::new(Semaphore::new(CHECKPOINTS_MAX));
        Self { env: env.clone(), dirs, cluster, slots, open: Mutex::default() }
    }

    /// Takes a free slot, or else that of the checkpoint that has been idle the longest. If its backup is still
    /// running, it fails at its next request.
    fn take_slot(&self) -> Result<OwnedSemaphorePermit> {
        if self.slots.available_permits() == 0 {
            let oldest = self.open.lock().iter().map(|(id, open)| (open.used_at, *id)).min();
            if let Some((_, id)) = oldest.filter(|(at, _)| self.env.clock.boot().saturating_sub(*at) >= YIELD_AFTER) {
                tracing::warn!("dropping the checkpoint of an interrupted backup for a new one");
                self.release(id);
            }
        }
        self.slots.clone().try_acquire_owned().map_err(|_| {
            let seconds = YIELD_AFTER.as_secs();
            let text = format!("{CHECKPOINTS_MAX} backups are running or were interrupted in the last {seconds} s");
            Error::new(ErrorCode::LimitExceeded, text)
        })
    }

    fn create(&self, store: &dyn Store) -> Result<CheckpointReply> {
        let slot = self.take_slot()?;
        let disk = &self.env.disk;
        let root = self.dirs.path();
        let id = self.env.rng.next_u64();
        // A checkpoint flushes the store, and a store whose flush fails accepts no more writes.
        let available = disk.space(root).map_err(|error| io_error(root, &error))?.available;
        if available < store.unflushed_bytes() + OVERHEAD_BYTES {
            let text = format!("the disk of `{}` is too full for a checkpoint", root.display());
            return Err(Error::new(ErrorCode::DiskFull, text).with_retry(RetryClass::Never));
        }
        let directory = Directory { path: self.dirs.export(id), dirs: self.dirs.clone() };
        let path = directory.path.clone();
        store.checkpoint(&path).map_err(StopReason::from)?;
        let layout = Position::read(store).map_err(StopReason::from)?.map_or(FIRST_LAYOUT, |position| position.layout);
        let describe = |name: String| -> io::Result<SnapshotFile> {
            Ok(SnapshotFile { size: disk.open(&path.join(&name), false)?.len()?, name })
        };
        let files: io::Result<Vec<SnapshotFile>> =
            disk.list(&path).and_then(|names| names.into_iter().map(describe).collect());
        let files = files.map_err(|error| io_error(&path, &error))?;
        let export = Arc::new(Export {
            directory,
            files: files.clone(),
            is_released: AtomicBool::new(false),
            verdict: OnceLock::new(),
        });
        let verified = export.clone();
        let thread = std::thread::Builder::new().name("backup-verify".into());
        thread.spawn(move || verified.verify()).map_err(StopReason::Thread)?;
        self.open.lock().insert(id, OpenExport { export, used_at: self.env.clock.boot(), _slot: slot });
        let cluster = Bytes::copy_from_slice(&self.cluster);
        Ok(CheckpointReply { checkpoint: id, cluster, files, layout, ..CheckpointReply::default() })
    }

    fn get(&self, id: u64) -> Result<Arc<Export>> {
        let mut all = self.open.lock();
        let open = all.get_mut(&id).ok_or_else(|| {
            Error::invalid(
                "the checkpoint no longer exists: it was idle, or its manager restarted or became unreachable",
            )
        })?;
        open.used_at = self.env.clock.boot();
        Ok(open.export.clone())
    }

    fn read(&self, read: &ReadCheckpoint) -> Result<CheckpointReply> {
        let export = self.get(read.checkpoint)?;
        let file = export.files.get(read.file as usize).filter(|file| read.offset < file.size);
        let file = file.ok_or_else(|| Error::invalid("the read is outside the files of the checkpoint"))?;
        let path = export.directory.path.join(&file.name);
        let mut data = vec![0; CHUNK_BYTES.min(file.size - read.offset) as usize];
        let outcome = self.env.disk.open(&path, false).and_then(|file| file.read_exact_at(&mut data, read.offset));
        outcome.map_err(|error| io_error(&path, &error))?;
        Ok(CheckpointReply { crc32c: crc32c(&data), data: data.into(), ..CheckpointReply::default() })
    }

    fn release(&self, id: u64) -> CheckpointReply {
        let open = self.open.lock().remove(&id);
        if let Some(open) = open {
            open.export.is_released.store(true, Ordering::Relaxed);
        }
        CheckpointReply::default()
    }
}

impl Export {
    fn verify(&self) {
        // On Linux, this changes only the calling thread.
        if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), VERIFY_NICENESS) {
            tracing::debug!(%error, "failed to lower the priority of a checkpoint's verification");
        }
        let is_cancelled = || self.is_released.load(Ordering::Relaxed);
        let verdict = match ozone_kvstore::engine().verify(&self.directory.path, &is_cancelled) {
            Ok(true) => Ok(()),
            Ok(false) => return,
            Err(error) => Err(Error::from(StopReason::from(error))),
        };
        self.verdict.get_or_init(|| verdict);
    }
}

/// Releases a checkpoint whose backup was interrupted.
async fn release_when_idle(exports: Weak<Exports>, id: u64) {
    let mut idle = Duration::ZERO;
    loop {
        tokio::time::sleep(IDLE_TIMEOUT - idle).await;
        let Some(exports) = exports.upgrade() else { return };
        let Some(used_at) = exports.open.lock().get(&id).map(|open| open.used_at) else { return };
        idle = exports.env.clock.boot().saturating_sub(used_at);
        if idle >= IDLE_TIMEOUT {
            tracing::warn!("dropping the checkpoint of an interrupted backup");
            drop(tokio::task::spawn_blocking(move || exports.release(id)));
            return;
        }
    }
}

fn io_error(path: &Path, error: &io::Error) -> Error {
    let text = format!("failed to read `{}` for a backup: {error}", path.display());
    Error::new(ErrorCode::Unavailable, text).with_retry(RetryClass::Never)
}

async fn blocking(work: impl FnOnce() -> Result<CheckpointReply> + Send + 'static) -> Result<CheckpointReply> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| Error::internal(format!("a checkpoint task was interrupted: {error}")))?
}

#[cfg(test)]
mod tests {
    use ozone_common::env::ManualClock;
    use ozone_kvstore::rocks::{RocksOptions, RocksStore};

    use super::super::GROUP_TABLES;
    use super::*;

    #[test]
    fn checkpoints_are_limited_and_leave_no_files() {
        let (root, clock) = (tempfile::tempdir().unwrap(), Arc::new(ManualClock::default()));
        let env = Env { clock: clock.clone(), ..Env::system() };
        let dirs = GroupDirs::new(env.disk.clone(), root.path().to_owned());
        drop(dirs.prepare().unwrap());
        let store = RocksStore::open(&root.path().join("store"), &GROUP_TABLES, &RocksOptions::default()).unwrap();
        let exports = Exports::new(&env, dirs.clone(), [7; 16]);
        // The verifying threads hold the other references.
        let await_verification = || {
            while exports.open.lock().values().any(|open| Arc::strong_count(&open.export) > 1) {
                std::thread::yield_now();
            }
        };
        let created: Vec<_> = (0..CHECKPOINTS_MAX).map(|_| exports.create(&store).unwrap()).collect();
        clock.advance(YIELD_AFTER.as_millis() as u64 - 1);
        assert_eq!(exports.create(&store).unwrap_err().code, ErrorCode::LimitExceeded);

        // Only the last backup was interrupted, so only its checkpoint gives way.
        let (interrupted, running) = created.split_last().unwrap();
        assert!(running.iter().all(|reply| exports.get(reply.checkpoint).is_ok()));
        await_verification();
        clock.advance(1);
        exports.create(&store).unwrap();
        assert!(exports.get(interrupted.checkpoint).is_err());
        assert_eq!(exports.create(&store).unwrap_err().code, ErrorCode::LimitExceeded);

        let CheckpointReply { checkpoint, files, .. } = created[0].clone();
        let current = files.iter().position(|file| file.name == "CURRENT").unwrap();
        let read = |file: usize, offset| exports.read(&ReadCheckpoint { checkpoint, file: file as u32, offset });
        assert!(read(current, 0).unwrap().data.starts_with(b"MANIFEST-"));
        assert!(read(current, files[current].size).is_err() && read(files.len(), 0).is_err());

        await_verification();
        assert!(matches!(exports.get(checkpoint).unwrap().verdict.get(), Some(Ok(()))));
        exports.release(checkpoint);
        assert!(read(current, 0).is_err());
        let snapshots = root.path().join("snapshots");
        assert_eq!(env.disk.list(&snapshots).unwrap().len(), CHECKPOINTS_MAX - 1);
        // A start removes the checkpoints of the previous process.
        drop(dirs.prepare().unwrap());
        assert_eq!(env.disk.list(&snapshots).unwrap().len(), 0);
    }
}
