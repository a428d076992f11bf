//! File systems of their own under parts of a cluster, so that disks fail as disks do, and the power for all of them at once.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use crate::clients::run;
use crate::cluster::Cluster;
use crate::skip::skip;

/// LIMIT: of the disk of a role; its file takes what is written.
const ROLE_BYTES: u64 = 8 << 30;

/// Has file systems go down as they are: no journal is flushed (`EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`).
const CUT: &str = "
import fcntl, os, struct, sys
for fd in [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]:
    fcntl.ioctl(fd, 0x8004587d, struct.pack('I', 2))
";

/// An ext4 in a file, mounted.
pub struct Disk {
    image: PathBuf,
    at: PathBuf,
}

impl Disk {
    /// Whether this user can mount file systems in files. If not, the calling test is reported as skipped.
    pub fn are_possible() -> bool {
        let possible = rustix::process::geteuid().is_root() && Path::new("/dev/loop-control").exists();
        if !possible {
            skip("failing disks need loop devices, which only root can mount");
        }
        possible
    }

    /// Puts a folder, which nobody uses, onto a disk of its own, with what is in it. `image` keeps it.
    ///
    /// # Panics
    /// Where it cannot be made.
    #[expect(clippy::disallowed_methods, reason = "the folder is another program's")]
    pub fn under(at: &Path, image: PathBuf, bytes: u64) -> Self {
        let disk = Self { image, at: at.to_owned() };
        let before = at.with_extension("before");
        std::fs::rename(at, &before).expect("it is moved");
        std::fs::create_dir(at).expect("it is made");
        disk.format(bytes);
        disk.mount();
        run(Command::new("cp").arg("-a").arg(before.join(".")).arg(at));
        run(Command::new("sync").arg("-f").arg(at));
        std::fs::remove_dir_all(&before).expect("it is removed");
        disk
    }

    fn format(&self, bytes: u64) {
        std::fs::File::create(&self.image).and_then(|file| file.set_len(bytes)).expect("there is room");
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096"]).arg(&self.image));
    }

    fn mount(&self) {
        run(Command::new("mount").args(["-o", "loop"]).args([&self.image, &self.at]));
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.at
    }

    /// Nothing can be written or read any more, and what was not synced is gone.
    ///
    /// # Panics
    /// Where the file system does not go down.
    pub fn cut(&self) {
        cut(std::slice::from_ref(self));
    }

    /// It can only be read from now on, as ext4 does where the disk gives errors.
    ///
    /// # Panics
    /// Where it goes on being written to.
    pub fn go_read_only(&self) {
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.at));
    }

    /// It answers no write, as a disk that dies, until what this gives is called.
    ///
    /// # Panics
    /// Where it goes on.
    pub fn hang(&self) -> impl FnOnce() + use<> {
        let freeze = |how: &str, at: &Path| run(Command::new("fsfreeze").arg(how).arg(at));
        freeze("--freeze", &self.at);
        let at = self.at.clone();
        move || drop(freeze("--unfreeze", &at))
    }

    /// Others take all of its space, until they give it back.
    ///
    /// # Panics
    /// Where it does not become full.
    #[expect(clippy::disallowed_methods, reason = "the disk is another program's")]
    pub fn fill(&self) -> impl FnOnce() + use<> {
        let others = self.at.join("others");
        let file = std::fs::File::create(&others).expect("there is room for a name");
        let (mut length, mut more) = (0, 1 << 30);
        while more >= 4096 {
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), length, more) {
                Ok(()) => length += more,
                Err(Errno::NOSPC) => more /= 2,
                Err(error) => panic!("it does not fill up: {error}"),
            }
        }
        move || std::fs::remove_file(others).expect("it is removed")
    }

    /// It works again, with what was on it. Whoever used it must be gone.
    ///
    /// # Panics
    /// Where it cannot be mounted.
    pub fn restore(&self) {
        run(Command::new("umount").arg(&self.at));
        self.mount();
    }

    /// An empty one takes its place. Whoever used it must be gone.
    ///
    /// # Panics
    /// Where it cannot be made.
    pub fn replace(&self) {
        run(Command::new("umount").arg(&self.at));
        self.format(std::fs::metadata(&self.image).expect("it is there").len());
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Processes may be at it still.
        let _ = Command::new("umount").arg("-l").arg(&self.at).status();
    }
}

/// The power fails for disks, all at once.
///
/// # Panics
/// Where a file system does not go down.
pub fn cut(disks: &[Disk]) {
    run(Command::new("python3").args(["-c", CUT]).args(disks.iter().map(|disk| &disk.at)));
}

/// Puts each role of a stopped cluster onto a disk of its own.
///
/// # Panics
/// Where they cannot be made.
pub fn under_roles(cluster: &Cluster) -> Vec<Disk> {
    let folders = std::fs::read_dir(cluster.data()).expect("it has a folder");
    let folders = folders.map(|entry| entry.expect("it is listed").path());
    let is_role = |path: &PathBuf| path.is_dir() && !path.ends_with("log");
    let disk = |at: PathBuf| {
        let name = at.file_name().expect("it has a name").to_string_lossy().into_owned();
        Disk::under(&at, cluster.scratch().join(format!("{name}.img")), ROLE_BYTES)
    };
    folders.filter(is_role).map(disk).collect()
}
