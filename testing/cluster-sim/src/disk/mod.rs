//! Simulated disks.
//!
//! A [`SimDisk`] is the directory tree of one host, and consists of mounted [`Device`]s. It guarantees only what the
//! [`Disk`] trait documents: data and directory entries that were not synced may be lost at a power loss, in any order.
//! When a process is killed, the page cache survives, and its locks and open files are released.
//!
//! - `contents` has the pages of one file, and `file_system` has the directories and the journal of one device.
//! - `device` adds latency and faults, and `file` implements open files.
//! - `queue` gives a device a transfer rate and seeks, if a scenario asks for them.
//! - `damage_log` records when the disks of a cluster have damage.
//! - `plaintext` searches each write for data that must be encrypted.

mod contents;
mod damage_log;
mod device;
mod file;
mod file_system;
mod plaintext;
mod queue;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use ozone_common::env::{DirectoryLock, Disk, DiskFile, Space};
use ozone_sim_os::Host;
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::random::Random;
pub use damage_log::{ActiveDamage, DamageLog, DamagePosition};
use device::Access;
pub use device::{Device, DeviceModel, Fault, Image};
use file::{OpenFile, lock_directory};
pub use plaintext::MARKER;
pub use queue::Speed;

/// The device that is mounted at `/`.
const ROOT_MODEL: DeviceModel = DeviceModel { capacity: 1 << 40, is_rotational: false };

static ATTACHED: Mutex<BTreeMap<Host, SimDisk>> = Mutex::new(BTreeMap::new());

/// The file systems of one host. Clones share the same state.
#[derive(Clone)]
pub struct SimDisk {
    /// In the order in which they were mounted.
    devices: Arc<Mutex<Vec<Device>>>,
    random: Random,
}

impl SimDisk {
    /// Creates a disk that has only an empty root device, an SSD of 1 TiB.
    pub fn new(seed: u64) -> Self {
        let random = Random::new(seed);
        let root = Device::new(Path::new("/"), ROOT_MODEL, random.fork());
        Self { devices: Arc::new(Mutex::new(vec![root])), random }
    }

    /// Makes this the disk of `host`.
    pub fn attach(&self, host: Host) {
        ATTACHED.lock().insert(host, self.clone());
    }

    /// Returns the disk that is attached to `host`.
    pub fn of(host: Host) -> Option<Self> {
        ATTACHED.lock().get(&host).cloned()
    }

    /// Mounts an empty device at `path`, which hides what was there.
    pub fn mount(&self, path: &Path, model: DeviceModel) -> Device {
        self.device(path).create_mount_point(path);
        let device = Device::new(path, model, self.random.fork());
        let mut devices = self.devices.lock();
        devices.retain(|other| other.mount_point() != path);
        devices.push(device.clone());
        device
    }

    /// Returns all devices, also those that are not mounted, starting with the root device.
    pub fn devices(&self) -> Vec<Device> {
        self.devices.lock().clone()
    }

    /// Returns the device that contains `path`.
    pub fn device(&self, path: &Path) -> Device {
        let devices = self.devices.lock();
        let mounted = devices.iter().filter(|device| device.is_mounted() && path.starts_with(device.mount_point()));
        mounted.max_by_key(|device| device.mount_point().as_os_str().len()).unwrap_or(&devices[0]).clone()
    }

    /// Loses or tears a random part of the unsynced changes. The host's processes must have been killed.
    pub fn power_loss(&self) {
        self.devices().iter().for_each(Device::power_loss);
    }

    fn common_device(&self, from: &Path, to: &Path) -> io::Result<Device> {
        let device = self.device(from);
        if device.mount_point() == self.device(to).mount_point() { Ok(device) } else { Err(Errno::XDEV.into()) }
    }
}

impl Disk for SimDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let device = self.device(path);
        let mut missing: Vec<&Path> = path.ancestors().take_while(|ancestor| !self.exists(ancestor)).collect();
        while let Some(directory) = missing.pop() {
            device.access(Access::Metadata)?;
            device.with(|files| files.create_directory(device.relative(directory)))?;
            if !missing.is_empty() {
                self.sync_dir(directory.parent().unwrap_or(directory))?;
            }
        }
        self.sync_dir(path.parent().unwrap_or(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let device = self.device(path);
        device.access(Access::Lookup)?;
        device.with(|files| files.list(device.relative(path)))
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let device = self.device(path);
        if create && !self.exists(path) {
            device.access(Access::Metadata)?;
            device.with(|files| files.create_file(device.relative(path)))?;
        }
        Ok(Arc::new(OpenFile::new(device, path, false)?))
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenFile::new(self.device(path), path, true)?))
    }

    fn exists(&self, path: &Path) -> bool {
        let device = self.device(path);
        device.with(|files| files.resolve(device.relative(path)).is_ok())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let device = self.common_device(from, to)?;
        device.access(Access::Metadata)?;
        device.with(|files| files.rename(device.relative(from), device.relative(to)))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let device = self.common_device(from, to)?;
        device.access(Access::Metadata)?;
        device.with(|files| files.link(device.relative(from), device.relative(to)))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let device = self.device(path);
        device.access(Access::Metadata)?;
        device.with(|files| files.remove_file(device.relative(path)))
    }

    /// Removes one entry at a time, so a crash can leave any part of the directory.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let device = self.device(path);
        let mut names = self.list(path)?;
        self.random.shuffle(&mut names);
        for child in names.iter().map(|name| path.join(name)) {
            match self.remove_file(&child) {
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => self.remove_dir_all(&child)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        device.access(Access::Metadata)?;
        device.with(|files| files.remove_directory(device.relative(path)))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let device = self.device(path);
        let (directory, before) =
            device.with(|files| files.resolve(device.relative(path)).map(|inode| (inode, files.journal_end())))?;
        device.access(Access::Sync)?;
        if !device.ignores_syncs() {
            device.with(|files| files.sync_directory(directory, before));
        }
        Ok(())
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let device = self.device(path);
        device.with(|files| files.resolve(device.relative(path)))?;
        Ok(device.space())
    }

    fn is_rotational(&self, path: &Path) -> Option<bool> {
        Some(self.device(path).model().is_rotational)
    }

    fn lock(&self, directory: &Path) -> io::Result<DirectoryLock> {
        lock_directory(self, directory)
    }
}
