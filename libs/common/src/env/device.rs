//! Finds the physical device on which a directory is stored.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::checksum::crc32c;

/// LIMIT: how many layers of partitions, RAID arrays and logical volumes are followed.
const LAYERS_MAX: u32 = 8;

/// The location of a directory. The IDs are never 0, and are comparable only within one boot of one host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Device {
    /// Equal for directories that fail together: those on one disk, its partitions and logical volumes, or on one
    /// array or ZFS pool.
    pub physical: u64,
    /// Equal for directories that share their free space.
    pub file_system: u64,
}

/// Returns the location of `path`, which must exist.
pub(super) fn of(path: &Path) -> Option<Device> {
    let number = rustix::fs::stat(path).ok()?.st_dev;
    let number = format!("{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
    let mounts = || fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    Some(locate(Path::new("/sys"), &number, &fs::canonicalize(path).ok()?, mounts))
}

/// Returns the location of `path`, whose file system has the device `number`.
fn locate(sysfs: &Path, number: &str, path: &Path, mounts: impl FnOnce() -> String) -> Device {
    let id = |name: &str| 1 << 32 | u64::from(crc32c(name.as_bytes()));
    let physical = |block: PathBuf| {
        let mut disks = BTreeSet::new();
        find_disks(&fs::canonicalize(block).ok()?, LAYERS_MAX, &mut disks);
        Some(id(&Vec::from_iter(disks).join(",")))
    };
    if let Some(physical) = physical(sysfs.join("dev/block").join(number)) {
        return Device { physical, file_system: id(number) };
    }
    let pool = pool_of(&mounts(), path).unwrap_or_else(|| number.to_owned());
    let block = pool.strip_prefix("/dev/").map(|name| sysfs.join("class/block").join(name));
    Device { physical: block.and_then(physical).unwrap_or_else(|| id(&pool)), file_system: id(&pool) }
}

/// Collects the names of the whole disks below a block device, given its canonical directory in sysfs.
fn find_disks(device: &Path, layers: u32, disks: &mut BTreeSet<String>) {
    let whole = device.parent().filter(|_| device.join("partition").exists()).unwrap_or(device);
    let lower = fs::read_dir(whole.join("slaves")).into_iter().flatten().flatten();
    let lower: Vec<PathBuf> = lower.filter_map(|entry| fs::canonicalize(entry.path()).ok()).collect();
    match lower.is_empty() || layers == 0 {
        true => disks.extend(whole.file_name().map(|name| name.to_string_lossy().into_owned())),
        false => lower.iter().for_each(|device| find_disks(device, layers - 1, disks)),
    }
}

/// Returns the source of the Btrfs file system or the name of the ZFS pool that contains `path`. Each of their
/// subvolumes and datasets has its own device number.
fn pool_of(mountinfo: &str, path: &Path) -> Option<String> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let point = mount.split(' ').nth(4)?.replace("\\040", " ");
        path.starts_with(&point).then_some((point.len(), file_system))
    });
    let (_, file_system) = mounts.max_by_key(|(length, _)| *length)?;
    match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["btrfs", source, ..] => Some(source.to_owned()),
        ["zfs", dataset, ..] => dataset.split('/').next().map(str::to_owned),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{Disk, RealDisk};

    #[test]
    fn directories_that_fail_together_have_one_physical_device() {
        let root = tempfile::tempdir().unwrap();
        let sysfs = root.path();
        let link = |name: &str, target: &str| {
            let name = sysfs.join(name);
            RealDisk.create_dir_all(name.parent().unwrap()).unwrap();
            RealDisk.create_dir_all(&sysfs.join(target)).unwrap();
            std::os::unix::fs::symlink(sysfs.join(target), name).unwrap();
        };
        for (number, device) in [("8:1", "sda/sda1"), ("8:2", "sda/sda2"), ("8:16", "sdb"), ("253:0", "dm-0")] {
            link(&format!("dev/block/{number}"), device);
        }
        link("dm-0/slaves/sda2", "sda/sda2");
        link("class/block/sdb", "sdb");
        for partition in ["sda/sda1", "sda/sda2"] {
            RealDisk.write_atomic(&sysfs.join(partition).join("partition"), b"1").unwrap();
        }
        let mounts = "1 0 0:40 / /b rw - btrfs /dev/sdb rw\n2 0 0:41 / /z\\0401 rw - zfs tank/one rw\n\
                      3 0 0:42 / /z2 rw - zfs tank/two rw\n4 3 0:43 / /z2/t rw - tmpfs tmpfs rw\n\
                      5 0 0:44 / /t rw - tmpfs tmpfs rw";
        // Columns: the device number, the directory, and labels for its physical device and its file system.
        let cases = [
            ("8:1", "/a", 'a', 1),
            ("8:2", "/a2", 'a', 2),
            ("253:0", "/lv", 'a', 3),
            ("8:16", "/sdb", 'b', 4),
            ("0:40", "/b/x", 'b', 5),
            ("0:50", "/b/subvolume", 'b', 5),
            ("0:41", "/z 1/x", 'z', 6),
            ("0:42", "/z2", 'z', 6),
            ("0:43", "/z2/t", 't', 7),
            ("0:44", "/t", 'u', 8),
        ];
        let found = cases.map(|(number, path, ..)| locate(sysfs, number, Path::new(path), || mounts.to_owned()));
        for (one, first) in cases.iter().zip(found) {
            for (other, second) in cases.iter().zip(found) {
                assert_eq!(first.physical == second.physical, one.2 == other.2, "{one:?} {other:?}");
                assert_eq!(first.file_system == second.file_system, one.3 == other.3, "{one:?} {other:?}");
            }
        }
    }
}
