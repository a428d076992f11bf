//! Limits the time for which a host waits for one of `cluster.disks`, so that a disk that hangs delays nothing else.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use ozone_common::env::{Backing, Clock, Device, DirectoryLock, Disk, DiskFile, Env, Hardware, Space};

use crate::Settings;

/// LIMIT: how long `ozone server` waits for a disk before it goes on without it. It asks again later.
pub const DISK_WAIT_MAX: Duration = Duration::from_secs(2);

/// For each disk, an access that has timed out: its start by the boot clock, and its thread. While that runs, the
/// timeouts of further accesses count from its start. This bounds both the threads and the total wait, however many
/// steps of the process look at the disk.
static OVERDUE: Mutex<BTreeMap<PathBuf, (Duration, JoinHandle<()>)>> = Mutex::new(BTreeMap::new());

/// A file system whose lookups and small reads fail with `TimedOut` if they take too long. Changes are never abandoned.
struct TimedDisk {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    roots: Vec<PathBuf>,
    timeout: Duration,
}

impl TimedDisk {
    fn ask<T: Send + 'static>(&self, path: &Path, read: fn(&dyn Disk, &Path) -> T) -> io::Result<T> {
        let root = match self.roots.iter().find(|root| path.starts_with(root)) {
            Some(root) => root,
            // The mount point may be above a disk's directory.
            None if self.roots.iter().any(|root| root.starts_with(path)) => path,
            None => return Ok(read(&*self.disk, path)),
        };
        let overdue = || OVERDUE.lock().unwrap_or_else(PoisonError::into_inner);
        let timed_out = || io::Error::new(ErrorKind::TimedOut, "the disk does not respond");
        let now = self.clock.boot();
        let since = overdue().get(root).filter(|(_, thread)| !thread.is_finished()).map_or(now, |(since, _)| *since);
        let remaining = self.timeout.saturating_sub(now.saturating_sub(since));
        if remaining.is_zero() {
            return Err(timed_out());
        }
        let (sender, result) = mpsc::sync_channel(1);
        let disk = self.disk.clone();
        let path = path.to_owned();
        // Each access has a new thread, because that acts as the same user as its caller; see `become_owner`.
        let thread = std::thread::Builder::new().name("ask-disk".into());
        let thread = thread.spawn(move || drop(sender.send(read(&*disk, &path))))?;
        result.recv_timeout(remaining).map_err(|_| {
            overdue().insert(root.to_owned(), (since, thread));
            timed_out()
        })
    }
}

impl Disk for TimedDisk {
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.ask(path, |disk, path| disk.list(path))?
    }
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.ask(path, |disk, path| disk.read(path))?
    }
    /// A disk that does not respond must not pass for an empty one. The caller's next access reports the timeout.
    fn exists(&self, path: &Path) -> bool {
        self.ask(path, |disk, path| disk.exists(path)).unwrap_or(true)
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        self.ask(path, |disk, path| disk.space(path))?
    }
    fn is_rotational(&self, path: &Path) -> Option<bool> {
        self.ask(path, |disk, path| disk.is_rotational(path)).ok()?
    }
    fn device(&self, path: &Path) -> Option<Device> {
        self.ask(path, |disk, path| disk.device(path)).ok()?
    }
    fn hardware(&self, path: &Path) -> Vec<Hardware> {
        self.ask(path, |disk, path| disk.hardware(path)).unwrap_or_default()
    }
    fn backing(&self, path: &Path) -> Backing {
        self.ask(path, |disk, path| disk.backing(path)).unwrap_or(Backing::Unknown)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, create)
    }
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open_direct(path)
    }
    fn write_atomic(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.disk.write_atomic(path, bytes)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.link(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn lock(&self, directory: &Path) -> io::Result<DirectoryLock> {
        self.disk.lock(directory)
    }
}

impl Settings {
    /// Returns an environment that waits at most `timeout` to read from one of the host's disks. Use it to find out
    /// which disks are there, but not to decide that one is lost: it may only be busy.
    pub fn with_disk_timeout(&self, timeout: Duration, env: &Env) -> Env {
        let roots = self.disk_paths();
        if roots.is_empty() {
            return env.clone();
        }
        Env {
            disk: Arc::new(TimedDisk { disk: env.disk.clone(), clock: env.clock.clone(), roots, timeout }),
            ..env.clone()
        }
    }
}
