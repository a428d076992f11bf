//! The real file system with a constant amount of free space.
//!
//! A datanode compacts sooner when its disk is nearly full, and chooses among its volumes by their free space. Neither
//! may depend on the other files of the machine that runs the tests.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ozone_common::env::{Device, DirectoryLock, Disk, DiskFile, RealDisk, Space};

const SPACE: Space = Space { capacity: 256 << 30, available: 128 << 30 };

pub struct HalfFullDisk;

impl Disk for HalfFullDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(path)
    }
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open(path, create)
    }
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open_direct(path)
    }
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        RealDisk.read(path)
    }
    fn exists(&self, path: &Path) -> bool {
        RealDisk.exists(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.link(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_dir_all(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        RealDisk.sync_dir(path)
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        RealDisk.space(path).map(|_| SPACE)
    }
    fn is_rotational(&self, path: &Path) -> Option<bool> {
        RealDisk.is_rotational(path)
    }
    fn device(&self, path: &Path) -> Option<Device> {
        RealDisk.device(path)
    }
    fn lock(&self, directory: &Path) -> io::Result<DirectoryLock> {
        RealDisk.lock(directory)
    }
}
