//! Mounts loop-device filesystems under a cluster's directories, to simulate realistic disk failures and power loss.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use crate::clients::run;
use crate::cluster::Cluster;
use crate::skip::skip;

/// LIMIT: size of a role's disk in bytes. The image is sparse, so it uses space only for written data.
const ROLE_DISK_BYTES: u64 = 8 << 30;

/// A Python script that shuts down filesystems without flushing their journals (`EXT4_IOC_SHUTDOWN` with
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`).
const SHUTDOWN_SCRIPT: &str = "
import fcntl, os, struct, sys
for fd in [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]:
    fcntl.ioctl(fd, 0x8004587d, struct.pack('I', 2))
";

/// A mounted ext4 filesystem backed by an image file.
pub struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
}

impl Disk {
    /// Returns whether the current user can mount loop devices. If not, the calling test is reported as skipped.
    pub fn is_supported() -> bool {
        let possible = rustix::process::geteuid().is_root() && Path::new("/dev/loop-control").exists();
        if !possible {
            skip("disk fault injection needs loop devices, which only root can mount");
        }
        possible
    }

    /// Moves an unused directory and its contents onto a new disk that is backed by `image`.
    ///
    /// # Panics
    /// If the disk cannot be created.
    #[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
    pub fn mount_at(mount_point: &Path, image: PathBuf, bytes: u64) -> Self {
        let disk = Self { image, mount_point: mount_point.to_owned() };
        let backup = mount_point.with_extension("before");
        std::fs::rename(mount_point, &backup).expect("failed to move the directory aside");
        std::fs::create_dir(mount_point).expect("failed to create the mount point");
        disk.format(bytes);
        disk.mount();
        run(Command::new("cp").arg("-a").arg(backup.join(".")).arg(mount_point));
        run(Command::new("sync").arg("-f").arg(mount_point));
        std::fs::remove_dir_all(&backup).expect("failed to remove the original directory");
        disk
    }

    fn format(&self, bytes: u64) {
        std::fs::File::create(&self.image).and_then(|file| file.set_len(bytes)).expect("failed to create the image");
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096"]).arg(&self.image));
    }

    fn mount(&self) {
        run(Command::new("mount").args(["-o", "loop"]).args([&self.image, &self.mount_point]));
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Simulates a power loss: all further reads and writes fail, and unsynced data is lost.
    ///
    /// # Panics
    /// If the filesystem cannot be shut down.
    pub fn cut_power(&self) {
        cut_power(std::slice::from_ref(self));
    }

    /// Makes the filesystem read-only, as ext4 does after disk errors.
    ///
    /// # Panics
    /// If the remount fails.
    pub fn make_read_only(&self) {
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.mount_point));
    }

    /// Blocks all writes, like a dying disk, until the returned closure is called.
    ///
    /// # Panics
    /// If the filesystem cannot be frozen.
    pub fn hang(&self) -> impl FnOnce() + use<> {
        let freeze = |flag: &str, path: &Path| run(Command::new("fsfreeze").arg(flag).arg(path));
        freeze("--freeze", &self.mount_point);
        let mount_point = self.mount_point.clone();
        move || drop(freeze("--unfreeze", &mount_point))
    }

    /// Uses up all free space until the returned closure is called.
    ///
    /// # Panics
    /// If the disk cannot be filled.
    #[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
    pub fn fill(&self) -> impl FnOnce() + use<> {
        let filler = self.mount_point.join("others");
        let file = std::fs::File::create(&filler).expect("failed to create the filler file");
        let (mut length, mut step) = (0, 1 << 30);
        while step >= 4096 {
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), length, step) {
                Ok(()) => length += step,
                Err(Errno::NOSPC) => step /= 2,
                Err(error) => panic!("failed to fill the disk: {error}"),
            }
        }
        move || std::fs::remove_file(filler).expect("failed to remove the filler file")
    }

    /// Remounts the disk with its contents. All processes that used it must have exited.
    ///
    /// # Panics
    /// If the disk cannot be mounted.
    pub fn restore(&self) {
        run(Command::new("umount").arg(&self.mount_point));
        self.mount();
    }

    /// Replaces the disk with an empty one. All processes that used it must have exited.
    ///
    /// # Panics
    /// If the new disk cannot be created.
    pub fn replace(&self) {
        run(Command::new("umount").arg(&self.mount_point));
        self.format(std::fs::metadata(&self.image).expect("failed to stat the image").len());
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, because processes may still be using the disk.
        let _ = Command::new("umount").arg("-l").arg(&self.mount_point).status();
    }
}

/// Simulates a power loss on all `disks` at once.
///
/// # Panics
/// If a filesystem cannot be shut down.
pub fn cut_power(disks: &[Disk]) {
    run(Command::new("python3").args(["-c", SHUTDOWN_SCRIPT]).args(disks.iter().map(|disk| &disk.mount_point)));
}

/// Moves each role of a stopped cluster onto its own disk.
///
/// # Panics
/// If a disk cannot be created.
pub fn mount_for_roles(cluster: &Cluster) -> Vec<Disk> {
    let entries = std::fs::read_dir(cluster.data()).expect("failed to list the data directory");
    let paths = entries.map(|entry| entry.expect("failed to read a directory entry").path());
    let is_role = |path: &PathBuf| path.is_dir() && !path.ends_with("log");
    let disk = |path: PathBuf| {
        let name = path.file_name().expect("the path should have a file name").to_string_lossy().into_owned();
        Disk::mount_at(&path, cluster.scratch().join(format!("{name}.img")), ROLE_DISK_BYTES)
    };
    paths.filter(is_role).map(disk).collect()
}
