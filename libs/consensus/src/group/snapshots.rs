//! Manages a group's directories: takes snapshots, restores the store from one, and installs a snapshot fetched from
//! another member.
//!
//! ```text
//!  BEGUN                 marks that a log existed; if the log is missing, votes and acknowledged entries are lost
//!  log/                  the log's files
//!  store, store.1, …     the last one is in use; each has a new name because readers may still use the previous one
//!  store.new             a copy of a snapshot, or a rebuilt store, that is about to become the store
//!  snapshots/00…index/   a checkpoint of the store, with META: the log position up to which it is complete
//!  snapshots/new         a snapshot that is being written
//!  snapshots/from-…/     a snapshot that is being fetched from that member
//!  snapshots/fetched/    a fetched snapshot that is waiting to be installed
//!  snapshots/export-…/   a checkpoint that a backup is copying
//!  snapshots/removed-…/  a snapshot that is being deleted
//! ```
//! The latest numbered snapshot and `fetched` are complete, because they get their names after they are synced, and
//! lose them before they are deleted. A local snapshot may contain effects of entries after the position in its META,
//! because the store keeps changing while the snapshot is written. The position row inside the snapshot is exact, and
//! so is the META of a fetched snapshot.
//!
//! Installing a snapshot takes one durable step: resetting the log to start after the snapshot's position. A restart
//! before that step uses the old state and discards the fetched snapshot. A restart after it adopts the snapshot and
//! restores the store from it.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use ozone_common::checksum::crc32c;
use ozone_common::env::{DirectoryLock, Disk, Space};
use ozone_kvstore::{Compaction, Store};

use super::StopReason;
use super::position::Position;
use crate::core::{EntryId, MemberId};

const META: &str = "META";
const META_MAGIC: &[u8; 4] = b"O3SM";
const META_VERSION: u8 = 1;
const NEW: &str = "new";
const FETCHED: &str = "fetched";
const FROM: &str = "from-";
const EXPORT: &str = "export-";
const REMOVED: &str = "removed-";
const STORE: &str = "store";
/// The marker file that records that this member has had a log.
pub(super) const BEGUN: &str = "BEGUN";

/// Returns whether a store file with this name is immutable, which is true of SST and blob files.
pub(crate) fn is_immutable_file(name: &str) -> bool {
    name.ends_with(".sst") || name.ends_with(".blob")
}

/// The size of the buffer with which files are copied.
const COPY_BYTES: usize = 1 << 20;

/// The directories that contain a group's files.
#[derive(Clone)]
pub(super) struct GroupDirs {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// The outcome of a cleanup, a snapshot, or both.
pub(super) struct SnapshotOutcome {
    /// The position up to which the snapshot is complete and the store is durable.
    pub position: Position,
    /// The bytes of the entries between the previous snapshot and `position`.
    pub log_bytes: u64,
    /// The outcome of the cleanup, if there was one.
    pub compaction: Option<Compaction>,
    /// `None` if no snapshot was needed.
    pub result: Option<Result<(), StopReason>>,
}

/// The file system that holds a member's state.
pub(crate) struct Storage {
    pub space: Space,
    /// The physical device, or 0 if it is unknown.
    pub device: u64,
    /// The names of the disks below the device.
    pub disks: Vec<String>,
}

impl GroupDirs {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir }
    }

    /// Returns the space of the file system that holds the directory. Blocks on disk I/O.
    pub fn space(&self) -> io::Result<Space> {
        self.disk.space(&self.dir)
    }

    /// Describes the storage that holds the directory. Blocks on disk I/O.
    pub fn storage(&self) -> io::Result<Storage> {
        Ok(Storage {
            space: self.space()?,
            device: self.disk.device(&self.dir).map_or(0, |device| device.physical),
            disks: self.disk.hardware(&self.dir).into_iter().map(|disk| disk.name).collect(),
        })
    }

    /// Returns the group's root directory.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns whether this member has ever had a log.
    pub fn has_log_marker(&self) -> bool {
        self.disk.exists(&self.dir.join(BEGUN))
    }

    /// Records that this member has a log.
    pub fn write_log_marker(&self) -> Result<(), StopReason> {
        let path = self.dir.join(BEGUN);
        if self.disk.exists(&path) {
            return Ok(());
        }
        self.disk.write_atomic(&path, b"").map_err(self.disk_error("write", &path))
    }

    /// Returns the directory of the store that is in use.
    pub fn store(&self) -> Result<PathBuf, StopReason> {
        Ok(self.generation(self.generations()?.pop().unwrap_or(0)))
    }

    fn generation(&self, number: u64) -> PathBuf {
        match number {
            0 => self.dir.join(STORE),
            number => self.dir.join(format!("{STORE}.{number}")),
        }
    }

    /// Returns the generation numbers of the existing stores in ascending order.
    fn generations(&self) -> Result<Vec<u64>, StopReason> {
        let names = self.disk.list(&self.dir).map_err(self.disk_error("list", &self.dir))?;
        let number = |name: String| match name.strip_prefix(STORE)? {
            "" => Some(0),
            number => number.strip_prefix('.')?.parse().ok(),
        };
        let mut numbers: Vec<u64> = names.into_iter().filter_map(number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn store_new(&self) -> PathBuf {
        self.dir.join("store.new")
    }

    fn snapshots(&self) -> PathBuf {
        self.dir.join("snapshots")
    }

    /// Returns the directory of a backup's checkpoint.
    pub fn export(&self, id: u64) -> PathBuf {
        self.snapshots().join(format!("{EXPORT}{id:016x}"))
    }

    fn snapshot(&self, position: &Position) -> PathBuf {
        self.snapshots().join(format!("{:020}", position.index().0))
    }

    fn disk_error(&self, attempted: &'static str, path: &Path) -> impl Fn(io::Error) -> StopReason + use<> {
        let path = path.to_path_buf();
        move |source| StopReason::Disk { attempted, path: path.clone(), source }
    }

    /// Locks the group's directory, creates its subdirectories, and removes incomplete or obsolete stores and
    /// snapshots.
    pub fn prepare(&self) -> Result<DirectoryLock, StopReason> {
        let snapshots = self.snapshots();
        self.disk.create_dir_all(&snapshots).map_err(self.disk_error("create directory", &snapshots))?;
        let lock = self.disk.lock(&self.dir).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => StopReason::InUse { dir: self.dir.clone() },
            _ => self.disk_error("lock directory", &self.dir)(error),
        })?;
        self.disk.sync_dir(&self.dir).map_err(self.disk_error("sync directory", &self.dir))?;
        for path in [snapshots.join(NEW), self.store_new()] {
            self.remove(&path)?;
        }
        let names = self.disk.list(&snapshots).map_err(self.disk_error("list", &snapshots))?;
        for name in names.iter().filter(|name| name.starts_with(EXPORT) || name.starts_with(REMOVED)) {
            self.remove(&snapshots.join(name))?;
        }
        self.remove_older_stores()?;
        self.remove_older_snapshots()?;
        Ok(lock)
    }

    /// Removes all stores except the one in use. The removed stores must not be open.
    pub fn remove_older_stores(&self) -> Result<(), StopReason> {
        let mut stores = self.generations()?;
        stores.pop();
        stores.into_iter().try_for_each(|number| self.remove(&self.generation(number)))
    }

    /// Adopts the fetched snapshot if the log starts right after it, which means that its installation has begun.
    /// Otherwise, discards the snapshot.
    pub fn finish_install(&self, log_starts_after: EntryId) -> Result<(), StopReason> {
        let fetched = self.snapshots().join(FETCHED);
        if !self.disk.exists(&fetched) {
            return Ok(());
        }
        let position = self.read_meta(&fetched)?;
        if position.last == log_starts_after { self.adopt(&position) } else { self.discard_fetched() }
    }

    /// Makes the fetched snapshot this member's latest snapshot.
    fn adopt(&self, position: &Position) -> Result<(), StopReason> {
        let fetched = self.snapshots().join(FETCHED);
        let dir = self.snapshots();
        self.disk.rename(&fetched, &self.snapshot(position)).map_err(self.disk_error("rename snapshot", &fetched))?;
        self.disk.sync_dir(&dir).map_err(self.disk_error("sync directory", &dir))?;
        self.remove_older_snapshots()
    }

    /// Discards the fetched snapshot because it is no longer needed.
    pub fn discard_fetched(&self) -> Result<(), StopReason> {
        self.unpublish(&self.snapshots().join(FETCHED))
    }

    /// Removes a complete snapshot if it exists. ORDER: rename it first, because a crash during the deletion would
    /// leave a part of it under the name of a complete one.
    fn unpublish(&self, path: &Path) -> Result<(), StopReason> {
        let Some(name) = path.file_name().filter(|_| self.disk.exists(path)) else { return Ok(()) };
        let dir = self.snapshots();
        let removed = dir.join(format!("{REMOVED}{}", name.display()));
        self.remove(&removed)?;
        self.disk.rename(path, &removed).map_err(self.disk_error("rename snapshot", path))?;
        self.disk.sync_dir(&dir).map_err(self.disk_error("sync directory", &dir))?;
        self.remove(&removed)
    }

    /// Removes the directories of interrupted fetches, except for `keep`. Must not be called while a fetch is in
    /// progress.
    pub fn discard_partial_fetches(&self, keep: Option<&str>) -> Result<(), StopReason> {
        let dir = self.snapshots();
        for name in self.disk.list(&dir).map_err(self.disk_error("list", &dir))? {
            if name.starts_with(FROM) && Some(&*name) != keep {
                self.remove(&dir.join(name))?;
            }
        }
        Ok(())
    }

    /// Returns the directory into which a snapshot of `member` is fetched. It may contain files from an earlier
    /// attempt. Partial fetches from other members are removed.
    pub fn fetch_dir(&self, member: MemberId) -> Result<PathBuf, StopReason> {
        let dir = self.snapshots();
        let name = format!("{FROM}{:016x}", member.0);
        self.discard_partial_fetches(Some(&name))?;
        let path = dir.join(name);
        self.disk.create_dir_all(&path).map_err(self.disk_error("create directory", &path))?;
        Ok(path)
    }

    /// Verifies that the snapshot fetched into `dir` can be opened, stages it for installation and returns its
    /// position. Removes `dir` if it does not contain a complete snapshot.
    pub fn stage_fetched(
        &self,
        dir: &Path,
        open: impl FnOnce(&Path) -> ozone_kvstore::Result<Arc<dyn Store>>,
    ) -> Result<Position, StopReason> {
        let verify = || -> Result<Position, StopReason> {
            self.read_meta(dir)?;
            let store = open(dir)?;
            let position = Position::read(&*store)?;
            store.flush()?;
            let detail = || "the store has no position row".to_owned();
            position.ok_or_else(|| StopReason::Snapshot { path: dir.to_path_buf(), detail: detail() })
        };
        let position = verify().inspect_err(|_| {
            if let Err(error) = self.remove(dir) {
                tracing::warn!(%error, "failed to remove an unusable fetched snapshot");
            }
        })?;
        self.publish(dir, &position, &self.snapshots().join(FETCHED))?;
        Ok(position)
    }

    /// Writes the META of a complete snapshot and renames the snapshot to `path`. ORDER: sync first, then rename.
    fn publish(&self, written: &Path, position: &Position, path: &Path) -> Result<(), StopReason> {
        let meta = written.join(META);
        let dir = self.snapshots();
        self.disk.write_atomic(&meta, &encode_meta(position)).map_err(self.disk_error("write", &meta))?;
        self.unpublish(path)?;
        self.disk.rename(written, path).map_err(self.disk_error("rename the snapshot to", path))?;
        self.disk.sync_dir(&dir).map_err(self.disk_error("sync directory", &dir))
    }

    /// Removes all complete snapshots except the latest.
    fn remove_older_snapshots(&self) -> Result<(), StopReason> {
        let mut names = self.snapshot_names()?;
        names.pop();
        names.into_iter().try_for_each(|name| self.remove(&self.snapshots().join(name)))
    }

    /// Removes one of the group's directories if it exists.
    pub fn remove(&self, path: &Path) -> Result<(), StopReason> {
        if self.disk.exists(path) {
            self.disk.remove_dir_all(path).map_err(self.disk_error("remove", path))?;
        }
        Ok(())
    }

    pub fn store_exists(&self) -> Result<bool, StopReason> {
        Ok(!self.generations()?.is_empty())
    }

    /// Returns the names of the complete snapshots in ascending order.
    fn snapshot_names(&self) -> Result<Vec<String>, StopReason> {
        let dir = self.snapshots();
        let names = self.disk.list(&dir).map_err(self.disk_error("list", &dir))?;
        Ok(names.into_iter().filter(|name| name.parse::<u64>().is_ok()).collect())
    }

    /// Returns the position of the latest snapshot.
    pub fn latest_snapshot(&self) -> Result<Option<Position>, StopReason> {
        self.latest_snapshot_dir()?.map(|dir| self.read_meta(&dir)).transpose()
    }

    /// Returns the directory of the latest snapshot.
    pub fn latest_snapshot_dir(&self) -> Result<Option<PathBuf>, StopReason> {
        Ok(self.snapshot_names()?.pop().map(|name| self.snapshots().join(name)))
    }

    fn read_meta(&self, dir: &Path) -> Result<Position, StopReason> {
        let path = dir.join(META);
        let bytes = self.disk.read(&path).map_err(self.disk_error("read", &path))?;
        decode_meta(&bytes).map_err(|detail| StopReason::Snapshot { path, detail })
    }

    /// Writes a snapshot of a store that has applied at least `position`, and removes older snapshots. This can be
    /// slow.
    pub fn take_snapshot(&self, store: &dyn Store, position: &Position) -> Result<(), StopReason> {
        let new = self.snapshots().join(NEW);
        self.remove(&new)?;
        store.checkpoint(&new)?;
        self.publish(&new, position, &self.snapshot(position))?;
        // ORDER: remove the older snapshots only after the new one is durable.
        self.remove_older_snapshots()
    }

    /// Removes the files of a snapshot that could not be completed.
    pub fn discard_unfinished(&self) -> Result<(), StopReason> {
        self.remove(&self.snapshots().join(NEW))
    }

    /// Returns the size of the files that the store has replaced, and that only the latest snapshot still links to.
    pub fn replaced_bytes(&self) -> Result<u64, StopReason> {
        let Some(snapshot) = self.latest_snapshot_dir()? else { return Ok(0) };
        let store = self.store()?;
        let names = self.disk.list(&snapshot).map_err(self.disk_error("list", &snapshot))?;
        let replaced = names.iter().filter(|name| is_immutable_file(name) && !self.disk.exists(&store.join(name)));
        let sizes = replaced.map(|name| self.disk.open(&snapshot.join(name), false)?.len());
        sizes.sum::<io::Result<u64>>().map_err(self.disk_error("measure", &snapshot))
    }

    /// Runs `change` on a copy of an idle store, and stages the copy for installation like a fetched snapshot. `change`
    /// must make the copy durable and return its new position. The original store is not modified.
    pub fn stage_modified_copy(
        &self,
        store: &dyn Store,
        change: impl FnOnce(&Path) -> Result<Position, StopReason>,
    ) -> Result<Position, StopReason> {
        let new = self.snapshots().join(NEW);
        self.remove(&new)?;
        store.checkpoint(&new)?;
        let position = change(&new)?;
        self.publish(&new, &position, &self.snapshots().join(FETCHED))?;
        Ok(position)
    }

    /// Makes a copy of a snapshot the current store. The previous store stays for readers that still have it open, and
    /// is removed at the next start at the latest.
    pub fn restore(&self, position: &Position) -> Result<(), StopReason> {
        self.stage_store(Some(position))?;
        self.publish_staged_store()
    }

    /// Returns the directory of a future store, with a copy of the snapshot at `position` if there is one. A restart
    /// discards it unless it was published.
    pub fn stage_store(&self, position: Option<&Position>) -> Result<PathBuf, StopReason> {
        let new = self.store_new();
        self.remove(&new)?;
        self.disk.create_dir_all(&new).map_err(self.disk_error("create directory", &new))?;
        let Some(from) = position.map(|position| self.snapshot(position)) else { return Ok(new) };
        for name in self.disk.list(&from).map_err(self.disk_error("list", &from))? {
            let (from, to) = (from.join(&name), new.join(&name));
            if is_immutable_file(&name) {
                self.disk.link(&from, &to).map_err(self.disk_error("link snapshot file", &from))?;
            } else if name != META {
                self.copy(&from, &to)?;
            }
        }
        Ok(new)
    }

    /// Removes the staged store, which must not be open.
    pub fn discard_staged_store(&self) -> Result<(), StopReason> {
        self.remove(&self.store_new())
    }

    /// Makes the staged store, which must not be open, the current store.
    pub fn publish_staged_store(&self) -> Result<(), StopReason> {
        let next = self.generations()?.pop().map_or(0, |last| last + 1);
        let new = self.store_new();
        let store = self.generation(next);
        self.disk.sync_dir(&new).map_err(self.disk_error("sync directory", &new))?;
        self.disk.rename(&new, &store).map_err(self.disk_error("rename the store to", &store))?;
        self.disk.sync_dir(&self.dir).map_err(self.disk_error("sync directory", &self.dir))
    }

    fn copy(&self, from: &Path, to: &Path) -> Result<(), StopReason> {
        let copy = || {
            let (source, target) = (self.disk.open(from, false)?, self.disk.open(to, true)?);
            let mut buffer = vec![0; COPY_BYTES];
            let mut offset = 0;
            loop {
                let count = source.read_at(&mut buffer, offset)?;
                if count == 0 {
                    return target.sync_data();
                }
                target.write_all_at(&mut [IoSlice::new(&buffer[..count])], offset)?;
                offset += count as u64;
            }
        };
        copy().map_err(self.disk_error("copy snapshot file", from))
    }
}

// META consists of the magic, the version, the CRC32C of the position row, and the position row.
fn encode_meta(position: &Position) -> Vec<u8> {
    let row = position.encode();
    let mut out = META_MAGIC.to_vec();
    out.put_u8(META_VERSION);
    out.put_u32(crc32c(&row));
    out.put_slice(&row);
    out
}

fn decode_meta(bytes: &[u8]) -> Result<Position, String> {
    let mut rest = bytes.strip_prefix(META_MAGIC).ok_or("the metadata has an invalid magic number")?;
    match rest.try_get_u8() {
        Ok(META_VERSION) => {}
        version => {
            return Err(format!(
                "unsupported metadata version {version:?}; this build supports version {META_VERSION}"
            ));
        }
    }
    let checksum = rest.try_get_u32().map_err(|_| "the metadata is truncated")?;
    if checksum != crc32c(rest) {
        return Err("checksum mismatch in the metadata".into());
    }
    Position::decode(Bytes::copy_from_slice(rest))
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn starts_after_a_crash_in_the_middle_of_discarding_a_snapshot() {
        let disk = MemDisk::new();
        let dirs = GroupDirs::new(Arc::new(disk.clone()), "/group".into());
        dirs.prepare().unwrap();
        let written = dirs.fetch_dir(MemberId(1)).unwrap();
        disk.write_atomic(&written.join("000007.sst"), b"rows").unwrap();
        dirs.publish(&written, &Position::initial(MemberId(1)), &dirs.snapshots().join(FETCHED)).unwrap();
        // `MemDisk` deletes a directory in one step. Stop before that step, and delete only the first file.
        disk.faults.stop_after(2);
        assert!(dirs.discard_fetched().is_err());
        disk.faults.clear();
        disk.remove_file(disk.files().iter().find(|file| file.ends_with(META)).unwrap()).unwrap();

        dirs.prepare().unwrap();
        dirs.finish_install(EntryId::new(1, 5)).unwrap();
        assert!(disk.list(&dirs.snapshots()).unwrap().is_empty());
    }

    #[test]
    fn measures_the_files_that_only_the_snapshot_keeps() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let dirs = GroupDirs::new(disk.clone(), "/group".into());
        let _lock = dirs.prepare().unwrap();
        let (store, snapshot) = (dirs.store().unwrap(), dirs.snapshot(&Position::initial(MemberId(1))));
        for (dir, names) in [(&store, ["1.sst", "4.sst", "LOG"]), (&snapshot, ["1.sst", "2.blob", "MANIFEST-3"])] {
            disk.create_dir_all(dir).unwrap();
            names.iter().for_each(|name| disk.write_atomic(&dir.join(name), b"rows").unwrap());
        }
        assert_eq!(dirs.replaced_bytes().unwrap(), 4);
    }

    #[test]
    fn keeps_partial_fetch_only_for_the_same_member() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let dirs = GroupDirs::new(disk.clone(), "/group".into());
        let _lock = dirs.prepare().unwrap();
        let part = dirs.fetch_dir(MemberId(1)).unwrap().join("000007.sst");
        disk.write_atomic(&part, b"rows").unwrap();
        dirs.fetch_dir(MemberId(1)).unwrap();
        assert!(disk.exists(&part), "a fetch from the same member is resumed");
        dirs.fetch_dir(MemberId(2)).unwrap();
        assert!(!disk.exists(&part));
        dirs.discard_partial_fetches(None).unwrap();
        assert!(disk.list(&dirs.snapshots()).unwrap().is_empty());
    }
}
