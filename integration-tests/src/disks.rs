//! Mounts loop-device filesystems under a cluster's directories, to simulate realistic disk failures and power loss.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use crate::clients::run;
use crate::cluster::Cluster;
use crate::skip::skip;

/// LIMIT: size of a role's disk in bytes. The image is sparse, so it uses space only for written data.
const ROLE_BYTES: u64 = 8 << 30;

/// A Python script that shuts down filesystems without flushing their journals (`EXT4_IOC_SHUTDOWN` with
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`).
const CUT: &str = "
import fcntl, os, struct, sys
for fd in [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]:
    fcntl.ioctl(fd, 0x8004587d, struct.pack('I', 2))
";

/// A mounted ext4 filesystem backed by an image file.
pub struct Disk {
    image: PathBuf,
    at: PathBuf,
}

impl Disk {
    /// Returns whether the current user can mount loop devices. If not, the calling test is reported as skipped.
    pub fn are_possible() -> bool {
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
    pub fn under(at: &Path, image: PathBuf, bytes: u64) -> Self {
        let disk = Self { image, at: at.to_owned() };
        let before = at.with_extension("before");
        std::fs::rename(at, &before).expect("failed to move the directory aside");
        std::fs::create_dir(at).expect("failed to create the mount point");
        disk.format(bytes);
        disk.mount();
        run(Command::new("cp").arg("-a").arg(before.join(".")).arg(at));
        run(Command::new("sync").arg("-f").arg(at));
        std::fs::remove_dir_all(&before).expect("failed to remove the original directory");
        disk
    }

    fn format(&self, bytes: u64) {
        std::fs::File::create(&self.image).and_then(|file| file.set_len(bytes)).expect("failed to create the image");
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096"]).arg(&self.image));
    }

    fn mount(&self) {
        run(Command::new("mount").args(["-o", "loop"]).args([&self.image, &self.at]));
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.at
    }

    /// Simulates a power loss: all further reads and writes fail, and unsynced data is lost.
    ///
    /// # Panics
    /// If the filesystem cannot be shut down.
    pub fn cut(&self) {
        cut(std::slice::from_ref(self));
    }

    /// Makes the filesystem read-only, as ext4 does after disk errors.
    ///
    /// # Panics
    /// If the remount fails.
    pub fn go_read_only(&self) {
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.at));
    }

    /// Blocks all writes, like a dying disk, until the returned closure is called.
    ///
    /// # Panics
    /// If the filesystem cannot be frozen.
    pub fn hang(&self) -> impl FnOnce() + use<> {
        let freeze = |how: &str, at: &Path| run(Command::new("fsfreeze").arg(how).arg(at));
        freeze("--freeze", &self.at);
        let at = self.at.clone();
        move || drop(freeze("--unfreeze", &at))
    }

    /// Uses up all free space until the returned closure is called.
    ///
    /// # Panics
    /// If the disk cannot be filled.
    #[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
    pub fn fill(&self) -> impl FnOnce() + use<> {
        let others = self.at.join("others");
        let file = std::fs::File::create(&others).expect("failed to create the filler file");
        let (mut length, mut more) = (0, 1 << 30);
        while more >= 4096 {
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), length, more) {
                Ok(()) => length += more,
                Err(Errno::NOSPC) => more /= 2,
                Err(error) => panic!("failed to fill the disk: {error}"),
            }
        }
        move || std::fs::remove_file(others).expect("failed to remove the filler file")
    }

    /// Remounts the disk with its contents. All processes that used it must have exited.
    ///
    /// # Panics
    /// If the disk cannot be mounted.
    pub fn restore(&self) {
        run(Command::new("umount").arg(&self.at));
        self.mount();
    }

    /// Replaces the disk with an empty one. All processes that used it must have exited.
    ///
    /// # Panics
    /// If the new disk cannot be created.
    pub fn replace(&self) {
        run(Command::new("umount").arg(&self.at));
        self.format(std::fs::metadata(&self.image).expect("failed to stat the image").len());
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, because processes may still be using the disk.
        let _ = Command::new("umount").arg("-l").arg(&self.at).status();
    }
}

/// Simulates a power loss on all `disks` at once.
///
/// # Panics
/// If a filesystem cannot be shut down.
pub fn cut(disks: &[Disk]) {
    run(Command::new("python3").args(["-c", CUT]).args(disks.iter().map(|disk| &disk.at)));
}

/// Moves each role of a stopped cluster onto its own disk.
///
/// # Panics
/// If a disk cannot be created.
pub fn under_roles(cluster: &Cluster) -> Vec<Disk> {
    let folders = std::fs::read_dir(cluster.data()).expect("failed to list the data directory");
    let folders = folders.map(|entry| entry.expect("failed to read a directory entry").path());
    let is_role = |path: &PathBuf| path.is_dir() && !path.ends_with("log");
    let disk = |at: PathBuf| {
        let name = at.file_name().expect("the path should have a file name").to_string_lossy().into_owned();
        Disk::under(&at, cluster.scratch().join(format!("{name}.img")), ROLE_BYTES)
    };
    folders.filter(is_role).map(disk).collect()
}
