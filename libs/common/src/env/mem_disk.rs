//! An in-memory disk that can simulate power loss.
//!
//! Writes and directory entries are volatile until they are synced. Like ext4 and XFS, [`MemDisk::crash`] keeps a
//! random subset of each file's unsynced writes, possibly torn, and a random subset of the unsynced directory changes.
//! [`Faults`] injects errors into reads, writes and syncs.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::{DirectoryLock, Disk, DiskFile, Rng, Space, direct};

#[derive(Default)]
struct FileState {
    /// The contents that reads return.
    current: Vec<u8>,
    /// The contents as of the last sync.
    durable: Vec<u8>,
    /// Changes since the last sync, in order.
    pending: Vec<Change>,
    /// Number of preallocated bytes. They are freed when the file is removed or truncated.
    allocated: u64,
    /// The index of an unreadable sector.
    lost_sector: Option<usize>,
}

enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    SetLen(usize),
    Zero { offset: usize, length: usize },
}

impl Change {
    /// Applies the change to `file`. To simulate a torn write, only the first `keep` bytes of a write are applied.
    fn apply(&self, file: &mut Vec<u8>, keep: usize) {
        match self {
            Self::Write { offset, bytes } => {
                let bytes = &bytes[..keep.min(bytes.len())];
                if file.len() < offset + bytes.len() {
                    file.resize(offset + bytes.len(), 0);
                }
                file[*offset..offset + bytes.len()].copy_from_slice(bytes);
            }
            Self::SetLen(length) => file.resize(*length, 0),
            Self::Zero { offset, length } => {
                let end = (offset + length).min(file.len());
                if *offset < end {
                    file[*offset..end].fill(0);
                }
            }
        }
    }
}

impl Change {
    /// Extends a write to sector boundaries with the file contents in `before`. Returns `None` for other changes.
    ///
    /// A sector reaches the disk either with all earlier writes to it, or not at all.
    fn extend_to_sectors(&self, before: &[u8]) -> Option<Self> {
        let Self::Write { offset, bytes } = self else { return None };
        let (start, end) = (offset - offset % SECTOR_BYTES, offset + bytes.len());
        let mut sectors = before.get(start..before.len().min(*offset)).unwrap_or_default().to_vec();
        sectors.resize(offset - start, 0);
        sectors.extend_from_slice(bytes);
        sectors.extend_from_slice(
            before.get(end..before.len().min(end.next_multiple_of(SECTOR_BYTES))).unwrap_or_default(),
        );
        Some(Self::Write { offset: start, bytes: sectors })
    }

    /// Applies a random subset of a write's sectors, because a disk may persist sectors in any order. Other changes are
    /// applied completely.
    fn apply_random_sectors(&self, file: &mut Vec<u8>, rng: &dyn Rng) {
        let Self::Write { offset, bytes } = self else { return self.apply(file, usize::MAX) };
        let mut start = 0;
        while start < bytes.len() {
            let end = (start + SECTOR_BYTES - (offset + start) % SECTOR_BYTES).min(bytes.len());
            if rng.below(2) == 0 {
                Self::Write { offset: offset + start, bytes: bytes[start..end].to_vec() }.apply(file, usize::MAX);
            }
            start = end;
        }
    }
}

/// The unit that a disk writes atomically, in bytes.
const SECTOR_BYTES: usize = 512;

type FileRef = Arc<Mutex<FileState>>;

/// The files and directories of a disk, by path.
#[derive(Default)]
struct Namespace {
    current: BTreeMap<PathBuf, FileRef>,
    durable: BTreeMap<PathBuf, FileRef>,
    /// Every path at which `current` and `durable` may differ, so that a directory sync need not visit all files.
    unsynced: std::collections::BTreeSet<PathBuf>,
    directories: std::collections::BTreeSet<PathBuf>,
    /// Directories that are separate file systems, with their capacities in bytes.
    mounts: BTreeMap<PathBuf, u64>,
}

impl Namespace {
    fn is_parent_missing(&self, path: &Path) -> bool {
        path.parent().is_some_and(|parent| parent != Path::new("/") && !self.directories.contains(parent))
    }
}

/// The faults injected into a disk. Each counter is the number of operations of one kind that succeed before the fault.
#[derive(Debug)]
pub struct Faults {
    writes_left: AtomicU64,
    syncs_left: AtomicU64,
    changes_left: AtomicU64,
    writes_until_full: AtomicU64,
    available: AtomicU64,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            writes_left: AtomicU64::new(u64::MAX),
            syncs_left: AtomicU64::new(u64::MAX),
            changes_left: AtomicU64::new(u64::MAX),
            writes_until_full: AtomicU64::new(u64::MAX),
            available: AtomicU64::new(1 << 40),
        }
    }
}

impl Faults {
    /// Makes writes fail with `EIO` after `n` more writes.
    pub fn fail_writes_after(&self, n: u64) {
        self.writes_left.store(n, Ordering::SeqCst);
    }
    /// Makes syncs fail with `EIO` after `n` more syncs.
    pub fn fail_syncs_after(&self, n: u64) {
        self.syncs_left.store(n, Ordering::SeqCst);
    }
    /// Freezes the disk after `n` more changes to data, directory entries or durability. Later changes fail and have no
    /// effect.
    pub fn stop_after(&self, n: u64) {
        self.changes_left.store(n, Ordering::SeqCst);
    }
    /// Returns whether the limit set by [`Faults::stop_after`] has been reached.
    pub fn has_stopped(&self) -> bool {
        self.changes_left.load(Ordering::SeqCst) == 0
    }
    /// Sets the free space. Writes beyond it fail with `ENOSPC`.
    pub fn set_available(&self, bytes: u64) {
        self.available.store(bytes, Ordering::SeqCst);
    }
    /// Sets the free space to 0 once, after `n` more writes, as if another program had filled the disk.
    pub fn fill_after(&self, n: u64) {
        self.writes_until_full.store(n, Ordering::SeqCst);
    }
    /// Removes all faults.
    pub fn clear(&self) {
        for counter in [&self.writes_left, &self.syncs_left, &self.changes_left, &self.writes_until_full] {
            counter.store(u64::MAX, Ordering::SeqCst);
        }
        self.available.store(1 << 40, Ordering::SeqCst);
    }
    fn consume_space(&self, bytes: u64) -> io::Result<()> {
        if Self::count_down(&self.writes_until_full).is_err() {
            self.writes_until_full.store(u64::MAX, Ordering::SeqCst);
            self.set_available(0);
        }
        let result = self.available.try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(bytes));
        let full = |_| io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error());
        result.map(|_| ()).map_err(full)
    }
    /// Counts a write or a sync against both `counter` and the limit on all changes.
    fn count_change(&self, counter: &AtomicU64) -> io::Result<()> {
        Self::count_down(&self.changes_left)?;
        Self::count_down(counter)
    }
    /// Decrements `counter`, or fails with `EIO` if it is 0. `u64::MAX` means unlimited.
    fn count_down(counter: &AtomicU64) -> io::Result<()> {
        let left = counter.try_update(Ordering::SeqCst, Ordering::SeqCst, |n| match n {
            u64::MAX | 0 => None,
            n => Some(n - 1),
        });
        if left == Err(0) { Err(io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error())) } else { Ok(()) }
    }
}

/// An in-memory disk. Clones share the same state.
#[derive(Clone, Default)]
pub struct MemDisk {
    namespace: Arc<Mutex<Namespace>>,
    /// The injected faults.
    pub faults: Arc<Faults>,
}

impl MemDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates power loss: `rng` chooses which unsynced changes survive.
    ///
    /// Files that were opened earlier remain usable, but are detached from the disk.
    pub fn crash(&self, rng: &dyn Rng) {
        let mut namespace = self.namespace.lock();
        let mut surviving = namespace.durable.clone();
        let changed: Vec<PathBuf> = namespace
            .current
            .keys()
            .chain(namespace.durable.keys())
            .filter(|path| !is_same_file(namespace.current.get(*path), namespace.durable.get(*path)))
            .cloned()
            .collect();
        for path in changed {
            if rng.below(2) == 0 {
                match namespace.current.get(&path) {
                    Some(file) => surviving.insert(path, file.clone()),
                    None => surviving.remove(&path),
                };
            }
        }
        for file in surviving.values_mut() {
            let state = file.lock();
            let mut bytes = state.durable.clone();
            let mut visible = state.durable.clone();
            for pending in &state.pending {
                let sectors = pending.extend_to_sectors(&visible);
                pending.apply(&mut visible, usize::MAX);
                let change = sectors.as_ref().unwrap_or(pending);
                match rng.below(4) {
                    0 => {}
                    1 => change.apply(&mut bytes, usize::MAX),
                    2 => change.apply_random_sectors(&mut bytes, rng),
                    _ => {
                        if let Change::Write { bytes: written, .. } = change {
                            change.apply(&mut bytes, rng.below(written.len() as u64 + 1) as usize);
                        }
                    }
                }
            }
            drop(state);
            *file = Arc::new(Mutex::new(FileState { current: bytes.clone(), durable: bytes, ..FileState::default() }));
        }
        namespace.durable = surviving.clone();
        namespace.current = surviving;
    }

    /// Flips the bits of `mask` in one byte of a file, in both its current and its durable contents.
    pub fn corrupt(&self, path: &Path, offset: u64, mask: u8) {
        let namespace = self.namespace.lock();
        if let Some(file) = namespace.current.get(path) {
            let mut state = file.lock();
            let index = offset as usize;
            if let Some(byte) = state.current.get_mut(index) {
                *byte ^= mask;
            }
            if let Some(byte) = state.durable.get_mut(index) {
                *byte ^= mask;
            }
        }
    }

    /// Makes the sector that contains `offset` unreadable.
    pub fn lose_sector(&self, path: &Path, offset: u64) {
        if let Some(file) = self.namespace.lock().current.get(path) {
            file.lock().lost_sector = Some(offset as usize / SECTOR_BYTES);
        }
    }

    /// Makes [`Disk::space`] report `directory` as a separate file system of `capacity` bytes.
    pub fn mount(&self, directory: &Path, capacity: u64) {
        self.namespace.lock().mounts.insert(directory.to_path_buf(), capacity);
    }

    /// Returns the sorted paths of all files.
    pub fn files(&self) -> Vec<PathBuf> {
        self.namespace.lock().current.keys().cloned().collect()
    }
}

fn is_same_file(a: Option<&FileRef>, b: Option<&FileRef>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => Arc::ptr_eq(a, b),
        (None, None) => true,
        _ => false,
    }
}

impl Disk for MemDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        Faults::count_down(&self.faults.changes_left)?;
        let mut namespace = self.namespace.lock();
        for directory in path.ancestors() {
            namespace.directories.insert(directory.to_path_buf());
        }
        Ok(())
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let namespace = self.namespace.lock();
        let child_name = |p: &PathBuf| {
            (p.parent() == Some(path)).then(|| p.file_name().map(|n| n.to_string_lossy().into_owned())).flatten()
        };
        if !namespace.directories.contains(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut found: Vec<String> =
            namespace.current.keys().chain(namespace.directories.iter()).filter_map(child_name).collect();
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut namespace = self.namespace.lock();
        let file = match namespace.current.get(path) {
            Some(file) => file.clone(),
            None if create && namespace.is_parent_missing(path) => return Err(io::ErrorKind::NotFound.into()),
            None if create => {
                namespace.unsynced.insert(path.to_path_buf());
                namespace.current.entry(path.to_path_buf()).or_default().clone()
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        Ok(Arc::new(MemFile { state: file, faults: self.faults.clone(), direct: false }))
    }
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.namespace.lock().current.get(path).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(MemFile { state: file, faults: self.faults.clone(), direct: true }))
    }
    fn exists(&self, path: &Path) -> bool {
        let namespace = self.namespace.lock();
        namespace.current.contains_key(path) || namespace.directories.contains(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        Faults::count_down(&self.faults.changes_left)?;
        let mut namespace = self.namespace.lock();
        if let Some(file) = namespace.current.remove(from) {
            namespace.current.insert(to.to_path_buf(), file);
            namespace.unsynced.extend([from.to_path_buf(), to.to_path_buf()]);
            return Ok(());
        }
        if !namespace.directories.contains(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        // Rename a directory with all its contents, durably. Torn directory renames are not simulated.
        let moved = |path: &Path| path.strip_prefix(from).ok().map(|rest| to.join(rest));
        let namespace = &mut *namespace;
        for map in [&mut namespace.current, &mut namespace.durable] {
            *map = std::mem::take(map).into_iter().map(|(path, file)| (moved(&path).unwrap_or(path), file)).collect();
        }
        for set in [&mut namespace.directories, &mut namespace.unsynced] {
            *set = std::mem::take(set).into_iter().map(|path| moved(&path).unwrap_or(path)).collect();
        }
        Ok(())
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut namespace = self.namespace.lock();
        let file = namespace.current.get(from).cloned().ok_or(io::ErrorKind::NotFound)?;
        namespace.current.insert(to.to_path_buf(), file);
        namespace.unsynced.insert(to.to_path_buf());
        Ok(())
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        Faults::count_down(&self.faults.changes_left)?;
        let mut namespace = self.namespace.lock();
        let file = namespace.current.remove(path).ok_or(io::ErrorKind::NotFound)?;
        namespace.unsynced.insert(path.to_path_buf());
        drop(namespace);
        self.faults.available.fetch_add(file.lock().allocated, Ordering::SeqCst);
        Ok(())
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        Faults::count_down(&self.faults.changes_left)?;
        let mut namespace = self.namespace.lock();
        namespace.current.retain(|file, _| !file.starts_with(path));
        namespace.durable.retain(|file, _| !file.starts_with(path));
        namespace.directories.retain(|directory| !directory.starts_with(path));
        Ok(())
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.faults.count_change(&self.faults.syncs_left)?;
        let mut namespace = self.namespace.lock();
        let namespace = &mut *namespace;
        for file in namespace.unsynced.extract_if(.., |file| file.parent() == Some(path)) {
            match namespace.current.get(&file) {
                Some(state) => namespace.durable.insert(file, state.clone()),
                None => namespace.durable.remove(&file),
            };
        }
        Ok(())
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        let namespace = self.namespace.lock();
        if let Some((mount_point, capacity)) =
            namespace.mounts.iter().find(|(mount_point, _)| path.starts_with(mount_point))
        {
            let files = namespace.current.iter().filter(|(file, _)| file.starts_with(mount_point));
            let used: u64 = files.map(|(_, file)| file.lock().current.len() as u64).sum();
            return Ok(Space { capacity: *capacity, available: capacity.saturating_sub(used) });
        }
        Ok(Space { capacity: 1 << 40, available: self.faults.available.load(Ordering::SeqCst) })
    }
    fn is_rotational(&self, _path: &Path) -> Option<bool> {
        Some(false)
    }
    /// Always succeeds, because no other process can access an in-memory disk.
    fn lock(&self, _directory: &Path) -> io::Result<DirectoryLock> {
        Ok(Box::new(()))
    }
}

struct MemFile {
    state: FileRef,
    faults: Arc<Faults>,
    direct: bool,
}

impl MemFile {
    fn apply_change(&self, apply_change: Change) {
        let mut state = self.state.lock();
        apply_change.apply(&mut state.current, usize::MAX);
        state.pending.push(apply_change);
    }
}

impl DiskFile for MemFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.direct {
            direct::check_read(buffer, offset)?;
        }
        let state = self.state.lock();
        let start = (offset as usize).min(state.current.len());
        let count = buffer.len().min(state.current.len() - start);
        let is_lost = |sector: usize| start < (sector + 1) * SECTOR_BYTES && start + count > sector * SECTOR_BYTES;
        if state.lost_sector.is_some_and(is_lost) {
            let errno = if self.direct { rustix::io::Errno::NODATA } else { rustix::io::Errno::IO };
            return Err(io::Error::from_raw_os_error(errno.raw_os_error()));
        }
        buffer[..count].copy_from_slice(&state.current[start..start + count]);
        Ok(count)
    }
    fn read_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        self.read_at(buffer, offset).map(Some)
    }
    fn write_all_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        if self.direct {
            direct::check_write(slices, offset)?;
        }
        self.faults.count_change(&self.faults.writes_left)?;
        let bytes = slices.iter().map(|slice| &slice[..]).collect::<Vec<_>>().concat();
        self.faults.consume_space(bytes.len() as u64)?;
        self.apply_change(Change::Write { offset: offset as usize, bytes });
        Ok(())
    }
    fn sync_data(&self) -> io::Result<()> {
        self.faults.count_change(&self.faults.syncs_left)?;
        let mut state = self.state.lock();
        state.durable = state.current.clone();
        state.pending.clear();
        Ok(())
    }
    fn set_len(&self, length: u64) -> io::Result<()> {
        self.faults.count_change(&self.faults.writes_left)?;
        self.apply_change(Change::SetLen(length as usize));
        let mut state = self.state.lock();
        let freed = state.allocated.saturating_sub(length);
        state.allocated -= freed;
        self.faults.available.fetch_add(freed, Ordering::SeqCst);
        Ok(())
    }
    fn allocate(&self, length: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        self.faults.consume_space(length.saturating_sub(state.allocated))?;
        state.allocated = length.max(state.allocated);
        Ok(())
    }
    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().current.len() as u64)
    }
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        // Punching a hole needs free space, because splitting an extent allocates a block.
        if self.faults.available.load(Ordering::SeqCst) < SECTOR_BYTES as u64 {
            return Err(io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error()));
        }
        self.faults.count_change(&self.faults.writes_left)?;
        self.apply_change(Change::Zero { offset: offset as usize, length: length as usize });
        Ok(())
    }
    fn allocated(&self) -> io::Result<u64> {
        let state = self.state.lock();
        Ok(state.allocated.max(state.current.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::SeededRng;

    fn write(file: &Arc<dyn DiskFile>, bytes: &[u8], offset: u64) {
        file.write_all_at(&mut [IoSlice::new(bytes)], offset).unwrap();
    }

    #[test]
    fn crash_keeps_synced_data_and_may_lose_or_tear_the_rest() {
        let (mut kept, mut lost, mut torn) = (0, 0, 0);
        for seed in 0..200 {
            let disk = MemDisk::new();
            let directory = Path::new("/d");
            disk.create_dir_all(directory).unwrap();
            let file = disk.open(&directory.join("f"), true).unwrap();
            write(&file, b"durable", 0);
            file.sync_data().unwrap();
            disk.sync_dir(directory).unwrap();
            write(&file, b"volatile", 7);
            disk.open(&directory.join("unsynced-name"), true).unwrap();
            disk.crash(&SeededRng::new(seed));
            let bytes = disk.read(&directory.join("f")).unwrap();
            assert!(bytes.starts_with(b"durable"));
            match bytes.len() {
                7 => lost += 1,
                15 => kept += 1,
                _ => torn += 1,
            }
        }
        assert!(kept > 0 && lost > 0 && torn > 0, "kept {kept}, lost {lost}, torn {torn}");
    }

    #[test]
    fn persisted_sector_includes_earlier_writes() {
        let mut lost = 0;
        for seed in 0..200 {
            let disk = MemDisk::new();
            disk.create_dir_all(Path::new("/d")).unwrap();
            let file = disk.open(Path::new("/d/f"), true).unwrap();
            disk.sync_dir(Path::new("/d")).unwrap();
            write(&file, b"head", 0);
            write(&file, b"tail", 4);
            disk.crash(&SeededRng::new(seed));
            let bytes = disk.read(Path::new("/d/f")).unwrap();
            assert!(b"headtail".starts_with(&bytes), "{bytes:?}");
            lost += u32::from(bytes.is_empty());
        }
        assert!(lost > 0);
    }

    #[test]
    fn atomic_write_leaves_the_old_or_the_new_file() {
        for seed in 0..100 {
            let disk = MemDisk::new();
            disk.create_dir_all(Path::new("/d")).unwrap();
            disk.write_atomic(Path::new("/d/f"), b"old").unwrap();
            disk.faults.fail_syncs_after(seed % 3);
            let succeeded = disk.write_atomic(Path::new("/d/f"), b"new").is_ok();
            disk.faults.clear();
            disk.crash(&SeededRng::new(seed));
            let bytes = disk.read(Path::new("/d/f")).unwrap();
            assert!(bytes == b"new" || (!succeeded && bytes == b"old"), "{bytes:?}");
        }
    }
}
