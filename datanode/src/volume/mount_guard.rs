//! Refuses to create, rename or remove files once a volume's disk is no longer mounted at its path.
//!
//! Files are addressed by path. After an unmount or a swap, such a change would otherwise land in the empty mount point
//! or on the other disk. Reads and writes of open files are not checked, because they still reach the right disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::env::{Device, DirectoryLock, Disk, DiskFile, Space};
use ozone_common::id::DiskVolumeId;

use super::identity;

/// The disk of the volume `id`, whose directory is `path`.
pub(crate) struct MountGuard {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
    pub id: DiskVolumeId,
}

impl MountGuard {
    fn checked(&self) -> io::Result<&dyn Disk> {
        identity::check_present(&*self.disk, &self.path, self.id).map(|()| &*self.disk)
    }
}

impl Disk for MountGuard {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.checked()?.create_dir_all(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        if create { self.checked()?.open(path, true) } else { self.disk.open(path, false) }
    }
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open_direct(path)
    }
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.disk.read(path)
    }
    fn exists(&self, path: &Path) -> bool {
        self.disk.exists(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked()?.rename(from, to)
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked()?.link(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.checked()?.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.checked()?.remove_dir_all(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        self.disk.space(path)
    }
    fn is_rotational(&self, path: &Path) -> Option<bool> {
        self.disk.is_rotational(path)
    }
    fn device(&self, path: &Path) -> Option<Device> {
        self.disk.device(path)
    }
    fn lock(&self, directory: &Path) -> io::Result<DirectoryLock> {
        self.disk.lock(directory)
    }
}
