//! Tracks the containers whose replicas were recently removed from a volume.
//!
//! Clients with older block tokens may still try to write to these containers. Normally the closed replicas reject such
//! writes. If none of the datanodes in a token has a replica any more, the write would create new replicas, which would
//! later be removed as unneeded, together with the written data.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use ozone_common::env::{Disk, is_unreadable};
use ozone_common::id::ContainerId;
use parking_lot::Mutex;

/// LIMIT: how long a removed container is tracked, in milliseconds. Grants expire within minutes, but are renewed while
/// a block is being written.
const RETENTION_MS: u64 = 24 * 3_600_000;

const FILE: &str = "removed";

/// The recently removed containers of a volume, persisted in its file `removed`.
pub(crate) struct RemovedContainers {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The removal time of each container, in UTC milliseconds. The file has one line per entry.
    containers: Mutex<BTreeMap<ContainerId, u64>>,
    /// Held while the file is written. It is a separate lock, so that lookups never wait for a disk that may hang.
    write_lock: Mutex<()>,
}

impl RemovedContainers {
    pub(super) fn load(disk: Arc<dyn Disk>, volume: &std::path::Path) -> io::Result<Self> {
        let path = volume.join(FILE);
        let bytes = match disk.read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            // Refusing the volume would lose this list too, and all replicas with it.
            Err(error) if is_unreadable(&error) => {
                tracing::error!(path = %path.display(), %error, "replacing an unreadable list of removed replicas");
                disk.write_atomic(&path, b"")?;
                Vec::new()
            }
            read => read?,
        };
        let line = |line: &str| {
            let (id, ms) = line.split_once(' ')?;
            Some((ContainerId::new(id.parse().ok()?)?, ms.parse().ok()?))
        };
        let containers = Mutex::new(String::from_utf8_lossy(&bytes).lines().filter_map(line).collect());
        Ok(Self { disk, path, containers, write_lock: Mutex::default() })
    }

    pub(crate) fn contains(&self, id: ContainerId) -> bool {
        self.containers.lock().contains_key(&id)
    }

    pub(crate) fn all(&self) -> Vec<ContainerId> {
        self.containers.lock().keys().copied().collect()
    }

    /// Durably records the removal of a container's replica.
    pub(crate) fn add(&self, id: ContainerId, now_ms: u64) -> io::Result<()> {
        self.add_with(id, now_ms, |lines| self.disk.write_atomic(&self.path, lines))
    }

    fn add_with(&self, id: ContainerId, now_ms: u64, write: impl FnOnce(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let _guard = self.write_lock.lock();
        let lines: String = {
            let mut containers = self.containers.lock();
            containers.retain(|_, ms| now_ms.saturating_sub(*ms) < RETENTION_MS);
            containers.insert(id, now_ms);
            containers.iter().map(|(id, ms)| format!("{} {ms}\n", id.get())).collect()
        };
        write(lines.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn an_unreadable_file_does_not_fail_the_volume() {
        let (disk, id) = (Arc::new(MemDisk::default()), ContainerId::new(1).unwrap());
        disk.create_dir_all("/volume".as_ref()).unwrap();
        let load = || RemovedContainers::load(disk.clone(), "/volume".as_ref()).unwrap();
        load().add(id, 1).unwrap();
        disk.lose_sector("/volume/removed".as_ref(), 0);
        load().add(id, 2).unwrap();
        assert!(load().contains(id));
    }

    #[test]
    fn lookup_does_not_wait_for_file_write() {
        let disk = Arc::new(MemDisk::default());
        disk.create_dir_all("/volume".as_ref()).unwrap();
        let removed = RemovedContainers::load(disk, "/volume".as_ref()).unwrap();
        let id = ContainerId::new(1).unwrap();
        let write = |_: &[u8]| {
            assert!(removed.containers.try_lock().is_some());
            Ok(())
        };
        removed.add_with(id, 1, write).unwrap();
        assert!(removed.contains(id));
    }
}
