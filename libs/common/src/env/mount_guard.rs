//! Refuses to open, rename or remove files once a directory's disk is no longer mounted at its path.
//!
//! Files are addressed by path. After an unmount or a swap, a change would otherwise land in the empty mount point, or
//! in the file of the same name on the other disk. Files that are already open still reach the right disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Device, DirectoryLock, Disk, DiskFile, Space};

/// Returns whether the contents of an identity file name another owner.
type IsForeign = dyn Fn(&[u8]) -> bool + Send + Sync;

/// The disk of a directory that has an identity file.
pub struct MountGuard {
    disk: Arc<dyn Disk>,
    identity: PathBuf,
    is_foreign: Box<IsForeign>,
}

impl MountGuard {
    /// Guards the directory that has the file `identity`. `is_foreign` gets the contents of that file.
    pub fn new(
        disk: Arc<dyn Disk>,
        identity: PathBuf,
        is_foreign: impl Fn(&[u8]) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { disk, identity, is_foreign: Box::new(is_foreign) }
    }

    /// Checks that the directory is still in its place. A bad sector in the identity file does not show that it is
    /// gone.
    ///
    /// # Errors
    /// Fails if the identity file is missing or names another owner.
    pub fn check(&self) -> io::Result<()> {
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        let is_gone = match self.disk.read(&self.identity) {
            Ok(bytes) => (self.is_foreign)(&bytes),
            Err(error) => matches!(error.kind(), NotFound | NotADirectory | PermissionDenied),
        };
        if is_gone { Err(io::Error::other("the disk was unmounted or swapped")) } else { Ok(()) }
    }

    fn checked(&self) -> io::Result<&dyn Disk> {
        self.check().map(|()| &*self.disk)
    }

    /// Returns `outcome` if it came from the right disk. A check before the operation would miss a swap in between.
    fn confirm<T>(&self, outcome: io::Result<T>) -> io::Result<T> {
        self.check().and(outcome)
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
        self.confirm(if create { self.checked()?.open(path, true) } else { self.disk.open(path, false) })
    }
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.confirm(self.disk.open_direct(path))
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
        self.confirm(self.disk.sync_dir(path))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::RealDisk;

    #[test]
    fn no_file_of_the_other_disk_is_opened_or_changed_after_a_swap() {
        let root = tempfile::tempdir().unwrap();
        let [own, other, spare] = ["own", "other", "spare"].map(|name| root.path().join(name));
        for (directory, name) in [(&own, "own"), (&other, "other")] {
            RealDisk.create_dir_all(directory).unwrap();
            for file in ["ID", "data"] {
                RealDisk.write_atomic(&directory.join(file), name.as_bytes()).unwrap();
            }
        }
        let guard = MountGuard::new(Arc::new(RealDisk), own.join("ID"), |bytes| bytes != b"own");
        let data = own.join("data");
        assert_eq!(guard.open(&data, false).unwrap().len().unwrap(), 3);
        for (from, to) in [(&own, &spare), (&other, &own)] {
            RealDisk.rename(from, to).unwrap();
            let outcomes = [
                guard.open(&data, false).map(drop),
                guard.open(&own.join("new"), true).map(drop),
                guard.open_direct(&data).map(drop),
                guard.write_atomic(&data, b"changed"),
                guard.remove_file(&data),
                guard.sync_dir(&own),
            ];
            outcomes.into_iter().for_each(|outcome| assert!(outcome.unwrap_err().to_string().contains("swapped")));
        }
        assert_eq!(RealDisk.list(&own).unwrap(), ["ID", "data"]);
        assert_eq!(RealDisk.read(&data).unwrap(), b"other");
    }
}
