//! Finds the full disks among those to which a role writes small files, for `ozone admin status`.
//!
//! The managers and the datanodes report the disks of their stores and volumes themselves.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ozone_client::proto::scm::v1::FullDisk;
use ozone_common::env::{Disk, Env};
use tokio::sync::watch;

use crate::{Role, Settings};

const INTERVAL: Duration = Duration::from_secs(5);
/// A disk is full if it has less free space than this, and less than a twentieth of its size.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// The directories to which a role writes, each with a name for its contents.
pub(crate) struct WrittenPaths(Vec<(&'static str, PathBuf)>);

impl WrittenPaths {
    pub fn of(role: Role, settings: &Settings) -> Self {
        let telemetry = &settings.telemetry;
        let backup = &settings.backup;
        let directory = |file: &Path| file.parent().map(Path::to_owned);
        let default_audit = || settings.default_audit_file(role).ok().filter(|_| !telemetry.audit_to_log);
        let has_backups = matches!(role, Role::Scm(_)) && backup.is_scheduled() && backup.has_directory_target();
        let paths = [
            ("state files", matches!(role, Role::Datanode(_)).then(|| settings.datanode.data.clone())),
            ("certificates", settings.certificate_directory(role)),
            ("log", telemetry.log_file.as_deref().and_then(directory)),
            ("audit log", telemetry.audit_file.clone().or_else(default_audit).as_deref().and_then(directory)),
            ("backups", has_backups.then(|| PathBuf::from(&backup.target))),
        ];
        Self(paths.into_iter().filter_map(|(contents, path)| Some((contents, path?))).collect())
    }

    /// Returns the paths whose disks are full. Blocks on disk I/O.
    fn find_full(&self, disk: &dyn Disk) -> Vec<FullDisk> {
        let is_full = |path: &Path| {
            // A directory that a full disk kept from being created is on the disk of its parent.
            let space = path.ancestors().find_map(|directory| disk.space(directory).ok());
            space.is_some_and(|space| space.available < FREE_BYTES_MIN.min(space.capacity / 20))
        };
        let full = self.0.iter().filter(|(_, path)| is_full(path));
        full.map(|(contents, path)| FullDisk { path: path.display().to_string(), contents: (*contents).to_owned() })
            .collect()
    }

    /// Publishes the full disks until the future is dropped. A disk that hangs delays only this future.
    pub async fn watch(mut self, env: Env, full: watch::Sender<Vec<FullDisk>>) {
        while !self.0.is_empty() {
            let disk = env.disk.clone();
            let found;
            (found, self) = match tokio::task::spawn_blocking(move || (self.find_full(&*disk), self)).await {
                Ok(checked) => checked,
                Err(error) => return tracing::warn!(%error, "stopped checking the role's disks for free space"),
            };
            full.send_replace(found);
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn names_each_directory_of_a_role_on_a_full_disk() {
        let text = "cluster.data = '/o3'\ncluster.certificates = '/keys'\ndatanode.data = '/o3/dn'\n\
                    telemetry.log_file = '/log/o3.log'";
        let settings: Settings = ozone_common::config::parse("x".as_ref(), text).unwrap();
        let (paths, disk) = (WrittenPaths::of(Role::Datanode(1), &settings), MemDisk::new());
        disk.faults.set_available(FREE_BYTES_MIN);
        assert_eq!(paths.find_full(&disk), []);
        disk.faults.set_available(FREE_BYTES_MIN - 1);
        let full: Vec<String> = paths.find_full(&disk).into_iter().map(|full| full.path).collect();
        assert_eq!(full, ["/o3/dn", "/keys/datanode", "/log", "/o3/audit"]);
    }
}
