//! A group's folders: log, store, snapshots; taking snapshots, going back to one, and putting another member's in the place of the state.
//!
//! ```text
//!  BEGUN                 there was a log once: without one, votes and entries that others count on are lost
//!  log/                  files of the log
//!  store, store.1, …     the state in use is the last; a new name each time, since readers may still have the one before open
//!  store.new             a copy of a snapshot that is to become the store
//!  snapshots/00…index/   a checkpoint of the store, with META: a place in the log up to which everything is in it
//!  snapshots/new         one that is being written
//!  snapshots/from-…/     one that is being fetched from that member
//!  snapshots/fetched/    one that was, to be installed
//! ```
//! Numbered names and `fetched` are whole: they were synced before they were renamed. A snapshot may hold effects of entries after its place, since the
//! store goes on while it is written; its own position row says exactly how far it is. A fetched one's place is exact.
//!
//! Installing is one durable step: the log is emptied and begins after the snapshot's place. Before it a start finds the old state and forgets what was
//! fetched; after it the log names the snapshot, which then becomes this member's own, and the store is made from it.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use ozone_common::checksum::crc32c;
use ozone_common::env::{Disk, FolderLock};
use ozone_kvstore::Store;

use super::StopReason;
use super::position::Position;
use crate::core::{EntryId, MemberId};

const META: &str = "META";
const META_MAGIC: &[u8; 4] = b"O3SM";
const META_VERSION: u8 = 1;
const NEW: &str = "new";
const FETCHED: &str = "fetched";
const FROM: &str = "from-";
const STORE: &str = "store";
/// See the module.
pub(super) const BEGUN: &str = "BEGUN";

/// Whether a store never changes a file of this name: a table's or blob's.
pub(crate) fn is_unchanging(name: &str) -> bool {
    name.ends_with(".sst") || name.ends_with(".blob")
}

/// Files are copied in pieces of so many bytes.
const COPY_BYTES: usize = 1 << 20;

/// Where a group's files are.
#[derive(Clone)]
pub(super) struct Folders {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
}

/// What came of taking a snapshot.
pub(super) struct Taken {
    /// Up to here everything is in it, and durable in the store.
    pub position: Position,
    pub result: Result<(), StopReason>,
}

impl Folders {
    pub fn new(disk: Arc<dyn Disk>, folder: PathBuf) -> Self {
        Self { disk, folder }
    }

    /// The folder of them all.
    pub fn path(&self) -> &Path {
        &self.folder
    }

    pub fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// Whether there was a log once.
    pub fn has_begun(&self) -> bool {
        self.disk.exists(&self.folder.join(BEGUN))
    }

    /// There is a log.
    pub fn begin(&self) -> Result<(), StopReason> {
        let path = self.folder.join(BEGUN);
        if self.disk.exists(&path) {
            return Ok(());
        }
        self.disk.write_atomic(&path, b"").map_err(self.failed("write", &path))
    }

    /// The state in use.
    pub fn store(&self) -> Result<PathBuf, StopReason> {
        Ok(self.generation(self.generations()?.pop().unwrap_or(0)))
    }

    fn generation(&self, number: u64) -> PathBuf {
        match number {
            0 => self.folder.join(STORE),
            number => self.folder.join(format!("{STORE}.{number}")),
        }
    }

    /// Numbers of the stores that are there, ascending.
    fn generations(&self) -> Result<Vec<u64>, StopReason> {
        let names = self.disk.list(&self.folder).map_err(self.failed("list", &self.folder))?;
        let number = |name: String| match name.strip_prefix(STORE)? {
            "" => Some(0),
            number => number.strip_prefix('.')?.parse().ok(),
        };
        let mut numbers: Vec<u64> = names.into_iter().filter_map(number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn store_new(&self) -> PathBuf {
        self.folder.join("store.new")
    }

    fn snapshots(&self) -> PathBuf {
        self.folder.join("snapshots")
    }

    fn snapshot(&self, position: &Position) -> PathBuf {
        self.snapshots().join(format!("{:020}", position.index().0))
    }

    fn failed(&self, attempted: &'static str, path: &Path) -> impl Fn(io::Error) -> StopReason + use<> {
        let path = path.to_path_buf();
        move |source| StopReason::Disk { attempted, path: path.clone(), source }
    }

    /// Takes the folder, makes those in it and removes what was being written when the process ended.
    pub fn prepare(&self) -> Result<FolderLock, StopReason> {
        let snapshots = self.snapshots();
        self.disk.create_dir_all(&snapshots).map_err(self.failed("make folder", &snapshots))?;
        let lock = self.disk.lock(&self.folder).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => StopReason::InUse { folder: self.folder.clone() },
            _ => self.failed("lock folder", &self.folder)(error),
        })?;
        self.disk.sync_dir(&self.folder).map_err(self.failed("sync folder", &self.folder))?;
        for path in [snapshots.join(NEW), self.store_new()] {
            self.remove(&path)?;
        }
        self.remove_older_stores()?;
        self.remove_older()?;
        Ok(lock)
    }

    /// Removes all stores but the one in use; nobody may have them open.
    pub fn remove_older_stores(&self) -> Result<(), StopReason> {
        let mut stores = self.generations()?;
        stores.pop();
        stores.into_iter().try_for_each(|number| self.remove(&self.generation(number)))
    }

    /// Makes a fetched snapshot this member's own where the log begins after it: its installation was interrupted. Otherwise it is forgotten.
    pub fn finish_install(&self, begins_after: EntryId) -> Result<(), StopReason> {
        let fetched = self.snapshots().join(FETCHED);
        if !self.disk.exists(&fetched) {
            return Ok(());
        }
        let position = self.read_meta(&fetched)?;
        if position.last == begins_after { self.adopt(&position) } else { self.remove(&fetched) }
    }

    /// Makes the fetched snapshot this member's own.
    fn adopt(&self, position: &Position) -> Result<(), StopReason> {
        let (fetched, folder) = (self.snapshots().join(FETCHED), self.snapshots());
        self.disk.rename(&fetched, &self.snapshot(position)).map_err(self.failed("name snapshot", &fetched))?;
        self.disk.sync_dir(&folder).map_err(self.failed("sync folder", &folder))?;
        self.remove_older()
    }

    /// Throws the fetched snapshot away: it is not wanted any more.
    pub fn forget_fetched(&self) -> Result<(), StopReason> {
        self.remove(&self.snapshots().join(FETCHED))
    }

    /// Removes what interrupted fetches left, but for the folder `kept`. Not to be called while one is under way.
    pub fn forget_partial(&self, kept: Option<&str>) -> Result<(), StopReason> {
        let folder = self.snapshots();
        for name in self.disk.list(&folder).map_err(self.failed("list", &folder))? {
            if name.starts_with(FROM) && Some(&*name) != kept {
                self.remove(&folder.join(name))?;
            }
        }
        Ok(())
    }

    /// Where a snapshot of `member` is fetched to: perhaps some of it is there from before. Those of others go.
    pub fn fetch_folder(&self, member: MemberId) -> Result<PathBuf, StopReason> {
        let (folder, name) = (self.snapshots(), format!("{FROM}{:016x}", member.0));
        self.forget_partial(Some(&name))?;
        let path = folder.join(name);
        self.disk.create_dir_all(&path).map_err(self.failed("make folder", &path))?;
        Ok(path)
    }

    /// Takes over what was fetched into `folder`: sees that it opens and how far it is. Nothing of it is in use yet. A folder that does not hold a whole
    /// snapshot is emptied.
    pub fn take_fetched(
        &self,
        folder: &Path,
        open: impl FnOnce(&Path) -> ozone_kvstore::Result<Arc<dyn Store>>,
    ) -> Result<Position, StopReason> {
        let opened = || -> Result<Position, StopReason> {
            self.read_meta(folder)?;
            let store = open(folder)?;
            let position = Position::read(&*store)?;
            store.flush()?;
            let detail = || "its store has no position".to_owned();
            position.ok_or_else(|| StopReason::Snapshot { path: folder.to_path_buf(), detail: detail() })
        };
        let position = opened().inspect_err(|_| {
            if let Err(error) = self.remove(folder) {
                tracing::warn!(%error, "a snapshot that is of no use stays");
            }
        })?;
        self.publish(folder, &position, &self.snapshots().join(FETCHED))?;
        Ok(position)
    }

    /// Gives a snapshot that is whole its place and its name. ORDER: synced, then named.
    fn publish(&self, written: &Path, position: &Position, path: &Path) -> Result<(), StopReason> {
        let (meta, folder) = (written.join(META), self.snapshots());
        self.disk.write_atomic(&meta, &encode_meta(position)).map_err(self.failed("write", &meta))?;
        self.remove(path)?;
        self.disk.rename(written, path).map_err(self.failed("name snapshot", path))?;
        self.disk.sync_dir(&folder).map_err(self.failed("sync folder", &folder))
    }

    /// Removes all whole snapshots but the latest.
    fn remove_older(&self) -> Result<(), StopReason> {
        let mut names = self.names()?;
        names.pop();
        names.into_iter().try_for_each(|name| self.remove(&self.snapshots().join(name)))
    }

    /// Removes a folder of the group, where it is there.
    pub fn remove(&self, path: &Path) -> Result<(), StopReason> {
        if self.disk.exists(path) {
            self.disk.remove_dir_all(path).map_err(self.failed("remove", path))?;
        }
        Ok(())
    }

    pub fn store_exists(&self) -> Result<bool, StopReason> {
        Ok(!self.generations()?.is_empty())
    }

    /// The names of whole snapshots, ascending.
    fn names(&self) -> Result<Vec<String>, StopReason> {
        let folder = self.snapshots();
        let names = self.disk.list(&folder).map_err(self.failed("list", &folder))?;
        Ok(names.into_iter().filter(|name| name.parse::<u64>().is_ok()).collect())
    }

    /// The latest snapshot's place.
    pub fn latest(&self) -> Result<Option<Position>, StopReason> {
        self.latest_folder()?.map(|folder| self.read_meta(&folder)).transpose()
    }

    /// The latest snapshot.
    pub fn latest_folder(&self) -> Result<Option<PathBuf>, StopReason> {
        Ok(self.names()?.pop().map(|name| self.snapshots().join(name)))
    }

    fn read_meta(&self, folder: &Path) -> Result<Position, StopReason> {
        let path = folder.join(META);
        let bytes = self.disk.read(&path).map_err(self.failed("read", &path))?;
        decode_meta(&bytes).map_err(|detail| StopReason::Snapshot { path, detail })
    }

    /// Writes a snapshot of a store that has at least `position` applied, and removes older ones. Takes long.
    pub fn take(&self, store: &dyn Store, position: &Position) -> Result<(), StopReason> {
        let new = self.snapshots().join(NEW);
        self.remove(&new)?;
        store.checkpoint(&new)?;
        self.publish(&new, position, &self.snapshot(position))?;
        // ORDER: only now.
        self.remove_older()
    }

    /// Lets `change` at a copy of a store that is at rest, and keeps it as a fetched snapshot, to be installed. `change` answers how far the copy is then,
    /// durably. The store itself stays as it is.
    pub fn derive(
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

    /// Makes a copy of a snapshot the state in use. The one before stays, for those who have it open; it goes at the next start at the latest.
    pub fn restore(&self, position: &Position) -> Result<(), StopReason> {
        let next = self.generations()?.pop().map_or(0, |last| last + 1);
        let (from, new, store) = (self.snapshot(position), self.store_new(), self.generation(next));
        self.remove(&new)?;
        self.disk.create_dir_all(&new).map_err(self.failed("make folder", &new))?;
        for name in self.disk.list(&from).map_err(self.failed("list", &from))? {
            let (from, to) = (from.join(&name), new.join(&name));
            if is_unchanging(&name) {
                self.disk.link(&from, &to).map_err(self.failed("link from a snapshot", &from))?;
            } else if name != META {
                self.copy(&from, &to)?;
            }
        }
        self.disk.sync_dir(&new).map_err(self.failed("sync folder", &new))?;
        self.disk.rename(&new, &store).map_err(self.failed("name store", &store))?;
        self.disk.sync_dir(&self.folder).map_err(self.failed("sync folder", &self.folder))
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
        copy().map_err(self.failed("copy from a snapshot", from))
    }
}

// META: magic, version, CRC32C of the rest, the position row.
fn encode_meta(position: &Position) -> Vec<u8> {
    let row = position.encode();
    let mut out = META_MAGIC.to_vec();
    out.put_u8(META_VERSION);
    out.put_u32(crc32c(&row));
    out.put_slice(&row);
    out
}

fn decode_meta(bytes: &[u8]) -> Result<Position, String> {
    let mut rest = bytes.strip_prefix(META_MAGIC).ok_or("it does not begin as the description of a snapshot does")?;
    match rest.try_get_u8() {
        Ok(META_VERSION) => {}
        version => return Err(format!("its version is {version:?}; this build reads version {META_VERSION}")),
    }
    let checksum = rest.try_get_u32().map_err(|_| "it ends in its checksum")?;
    if checksum != crc32c(rest) {
        return Err("its checksum is wrong".into());
    }
    Position::decode(Bytes::copy_from_slice(rest))
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn what_an_interrupted_fetch_left_is_found_again_or_removed() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let folders = Folders::new(disk.clone(), "/group".into());
        let _lock = folders.prepare().unwrap();
        let part = folders.fetch_folder(MemberId(1)).unwrap().join("000007.sst");
        disk.write_atomic(&part, b"rows").unwrap();
        folders.fetch_folder(MemberId(1)).unwrap();
        assert!(disk.exists(&part), "the same member's is gone on with");
        folders.fetch_folder(MemberId(2)).unwrap();
        assert!(!disk.exists(&part));
        folders.forget_partial(None).unwrap();
        assert!(disk.list(&folders.snapshots()).unwrap().is_empty());
    }
}
