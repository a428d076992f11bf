//! The devices below a host's directories: which of them fail together, and whether a new one is really mounted.

use std::path::{Path, PathBuf};

use ozone_common::env::Env;
use ozone_datanode::offline;

use super::layout::Disk;
use crate::Settings;

/// One of the things on which a directory depends. Directories that share any fail together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// Stands for the disks if they are unknown.
    Device(u64),
    Disk(String),
}

/// Returns `path`, or else the directory in which it would be created.
pub(super) fn nearest_existing<'a>(path: &'a Path, env: &Env) -> &'a Path {
    path.ancestors().find(|directory| env.disk.exists(directory)).unwrap_or(path)
}

/// Returns the parts on which `path` is, or would be created. There are none if its disk does not respond.
pub(super) fn parts_of(path: &Path, env: &Env) -> Vec<Part> {
    let path = nearest_existing(path, env);
    let disks = env.disk.hardware(path).into_iter().map(|disk| Part::Disk(disk.name));
    env.disk.device(path).map(|device| Part::Device(device.physical)).into_iter().chain(disks).collect()
}

pub(super) fn overlap(one: &[Part], other: &[Part]) -> bool {
    one.iter().any(|part| other.contains(part))
}

impl Disk {
    /// Returns the directories that are mounted.
    pub(super) fn present_paths(&self, env: &Env) -> Vec<&Path> {
        let is_own =
            |path: &&Path| self.is_new || offline::owner(path, env).is_some_and(|it| it.datanode == self.datanode);
        self.paths.iter().map(|folder| folder.path.as_path()).filter(is_own).collect()
    }

    /// Returns the parts of the directories that are mounted.
    pub(super) fn parts(&self, env: &Env) -> Vec<Part> {
        self.present_paths(env).into_iter().flat_map(|path| parts_of(path, env)).collect()
    }
}

/// Returns the mount point in `fstab` that contains `path`, if `mountinfo` lacks it.
fn missing_mount(path: &Path, fstab: &str, mountinfo: &str) -> Option<PathBuf> {
    let field =
        |line: &str, index| line.split_whitespace().nth(index).map(|it| PathBuf::from(it.replace("\\040", " ")));
    let planned = fstab.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| field(line, 1));
    let planned = planned.filter(|point| path.starts_with(point)).max()?;
    let resolved = planned.canonicalize().unwrap_or_else(|_| planned.clone());
    let mut mounted = mountinfo.lines().filter_map(|line| field(line, 4));
    (!mountinfo.is_empty() && mounted.all(|point| point != resolved)).then_some(planned)
}

impl Settings {
    /// Checks that the directory of a new disk is not the mere mount point of one. A directory in `cluster.data` is on
    /// the system disk on purpose.
    pub(super) fn check_mounted(&self, path: &Path, env: &Env) -> Result<(), String> {
        if path.starts_with(self.data_directory()) {
            return Ok(());
        }
        // A host without these files has no planned mounts.
        let read = |file| std::fs::read_to_string(file).unwrap_or_default();
        if let Some(point) = missing_mount(path, &read("/etc/fstab"), &read("/proc/self/mountinfo")) {
            return Err(format!(
                "`{}` is below `{}` of /etc/fstab, which is not mounted",
                path.display(),
                point.display()
            ));
        }
        let file_system = |path: &Path| env.disk.device(nearest_existing(path, env)).map(|device| device.file_system);
        let Some(own) = file_system(path) else { return Ok(()) };
        let is_mounted_here = |other: &PathBuf| {
            file_system(other).is_some_and(|it| it != own) && other.ancestors().any(|it| file_system(it) == Some(own))
        };
        // The other disks show where the mount points are also while they are absent.
        let is_missing_here = |disk: &Disk| {
            let is_here = [disk.path(), Path::new("/")].into_iter().any(|other| file_system(other) == Some(own));
            !disk.is_new && is_here && self.live_volume(disk, env).is_err()
        };
        match self.disk_paths().iter().any(is_mounted_here) || self.disk_layout.disks.iter().any(is_missing_here) {
            false => Ok(()),
            true => Err(format!(
                "`{}` is on the system disk; mount its own disk there, or, to store data on the system disk, list a \
                 directory in `{}`",
                path.display(),
                self.data_directory().display()
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_planned_mount_that_is_missing() {
        let fstab =
            "UUID=1 / ext4 defaults 0 1\n# UUID=2 /o3-old xfs\nUUID=3 /o3\\0401/ xfs nofail\nUUID=4 /o3-2 xfs\n";
        let mountinfo = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:16 / /o3-2 rw - xfs /dev/sdb rw\n";
        for (path, expected) in [("/o3 1/x", Some("/o3 1")), ("/o3-2/x", None), ("/o3-old/x", None), ("/o3 10", None)] {
            assert_eq!(missing_mount(Path::new(path), fstab, mountinfo), expected.map(PathBuf::from), "{path}");
        }
        assert_eq!(missing_mount(Path::new("/o3 1"), fstab, ""), None);
    }
}
