//! The clock and the file system that a simulated role sees.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::{Clock, DirectoryLock, Disk, DiskFile, Env, RealDisk, Space};
use ozone_sim_os::Host;

use crate::disk::SimDisk;
use crate::random::Random;

/// Returns the environment of a process on `host`.
pub fn new(host: Host, random: Random, disk: Arc<dyn Disk>) -> Env {
    Env { clock: Arc::new(HostClock(host)), rng: Arc::new(random), disk }
}

struct HostClock(Host);

impl Clock for HostClock {
    fn now_ms(&self) -> u64 {
        self.0.wall_clock().as_millis() as u64
    }

    fn boot(&self) -> Duration {
        self.0.uptime()
    }
}

/// A simulated disk with one real directory.
///
/// Roles read and write their credentials with `std::fs`, because they check owners and modes. So these files are real.
pub struct Mounts {
    pub simulated: SimDisk,
    pub real_directory: PathBuf,
}

impl Mounts {
    fn disk(&self, path: &Path) -> &dyn Disk {
        if path.starts_with(&self.real_directory) { &RealDisk } else { &self.simulated }
    }
}

impl Disk for Mounts {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk(path).create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk(path).list(path)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.disk(path).open(path, create)
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk(path).open_direct(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.disk(path).exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk(from).rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk(from).link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk(path).remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk(path).remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk(path).sync_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.disk(path).space(path)
    }

    fn is_rotational(&self, path: &Path) -> Option<bool> {
        self.disk(path).is_rotational(path)
    }

    fn lock(&self, directory: &Path) -> io::Result<DirectoryLock> {
        self.disk(directory).lock(directory)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.disk(path).read(path)
    }
}
