//! Measures the stores of the OMs and SCMs that share a file system with a disk volume, so that the volume keeps
//! [space](crate::volume::manager_space) for them.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::Disk;
use ozone_common::telemetry::RateLimit;

use super::Disks;
use crate::volume::identity::MANAGER_DIRECTORY;

/// Interval between two measurements.
const INTERVAL: Duration = Duration::from_secs(5);

/// The data directory of a manager.
struct Manager {
    directory: PathBuf,
    file_system: Option<u64>,
    store_bytes: u64,
}

impl Disks {
    /// Follows the managers in the disk volumes' own directories, and those in `others`. Never returns.
    pub async fn watch_managers(self: Arc<Self>, others: Vec<PathBuf>) {
        loop {
            let working = || self.store.shared().volumes().filter(|volume| volume.failure().is_none());
            let own = working().flat_map(|volume| ["om", "scm"].map(|it| volume.path.join(MANAGER_DIRECTORY).join(it)));
            let disk = self.env.disk.clone();
            let directories = BTreeSet::from_iter(own.chain(others.iter().cloned()));
            // This is not done on a volume's thread, because a manager's hanging disk would then fail that volume.
            let measured = tokio::task::spawn_blocking(move || {
                Vec::from_iter(directories.into_iter().filter_map(|directory| find(&*disk, directory)))
            });
            match measured.await {
                Ok(managers) => working().for_each(|volume| {
                    let file_system = volume.device.map(|device| device.file_system);
                    volume.set_manager_stores(stores_beside(&volume.path, file_system, &managers));
                }),
                Err(error) => tracing::warn!(%error, "failed to measure the stores of this host's managers"),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Returns the total size of the stores on a volume's file system, if there is one.
fn stores_beside(volume: &Path, file_system: Option<u64>, managers: &[Manager]) -> Option<u64> {
    let is_beside = |manager: &&Manager| match (file_system, manager.file_system) {
        (Some(own), Some(other)) => own == other,
        _ => manager.directory.starts_with(volume),
    };
    managers.iter().filter(is_beside).map(|manager| manager.store_bytes).reduce(u64::saturating_add)
}

/// Returns the manager that keeps its store in `directory`, if there is one.
fn find(disk: &dyn Disk, directory: PathBuf) -> Option<Manager> {
    if !disk.exists(&directory) {
        return None;
    }
    let store_bytes = store_bytes(disk, &directory).unwrap_or_else(|error| {
        static LIMIT: RateLimit = RateLimit::every_ms(3_600_000);
        if let Some(suppressed) = LIMIT.pass() {
            tracing::warn!(
                path = %directory.display(), %error, suppressed,
                "failed to measure a manager's store; keeping only the space that an empty one needs"
            );
        }
        Some(0)
    })?;
    Some(Manager { file_system: disk.device(&directory).map(|device| device.file_system), directory, store_bytes })
}

/// Returns the size of the tables in a manager's data directory, or `None` if it has no store.
pub(super) fn store_bytes(disk: &dyn Disk, directory: &Path) -> io::Result<Option<u64>> {
    // The manager may remove a file or replace its store at any time.
    fn unless_removed<T: Default>(result: io::Result<T>) -> io::Result<T> {
        result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
    }
    let mut largest = None;
    for name in disk.list(directory)?.iter().filter(|name| name.split('.').next() == Some("store")) {
        let store = directory.join(name);
        let mut bytes = 0;
        for file in unless_removed(disk.list(&store))? {
            if file.ends_with(".sst") || file.ends_with(".blob") {
                bytes += unless_removed(disk.open(&store.join(file), false).and_then(|file| file.len()))?;
            }
        }
        largest = largest.max(Some(bytes));
    }
    Ok(largest)
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn a_manager_is_a_directory_with_a_store() {
        let disk = MemDisk::new();
        for (path, length) in [
            ("/om/store/1.sst", 10),
            ("/om/store.2/1.sst", 10),
            ("/om/store.2/2.blob", 20),
            ("/om/store.2/LOG", 500),
            ("/om/snapshots/1/1.sst", 500),
            ("/scm/store/LOG", 500),
            ("/unused/LOCK", 0),
        ] {
            disk.create_dir_all(Path::new(path).parent().unwrap()).unwrap();
            disk.open(Path::new(path), true).unwrap().set_len(length).unwrap();
        }
        let found = ["/om", "/scm", "/unused", "/absent"].map(|path| find(&disk, path.into()).map(|it| it.store_bytes));
        assert_eq!(found, [Some(30), Some(0), None, None]);
    }

    #[test]
    fn only_the_managers_on_the_same_file_system_count() {
        let managers = [("/d1/manager/om", None, 1), ("/var/om", Some(7), 10), ("/var/scm", Some(7), 100)].map(
            |(directory, file_system, store_bytes)| Manager { directory: directory.into(), file_system, store_bytes },
        );
        for (volume, file_system, expected) in
            [("/d1", None, Some(1)), ("/d2", Some(7), Some(110)), ("/d3", Some(8), None), ("/d4", None, None)]
        {
            assert_eq!(stores_beside(Path::new(volume), file_system, &managers), expected, "{volume}");
        }
    }
}
