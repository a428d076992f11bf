//! Runs a cluster's servers without root's privileges, which would hide permission errors.
//!
//! If the tests run as root, the servers run as `nobody`. Otherwise they run as the tests' own user.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::clients::run;
use crate::program::program;

/// The user and group ID of `nobody`.
const NOBODY: u32 = 65_534;

/// The user that a cluster's servers run as.
pub(crate) struct ServerUser {
    /// Holds the program at a path that `nobody` can reach, and root's copies of the admin's credentials. `None` if the
    /// tests do not run as root.
    directory: Option<TempDir>,
}

impl ServerUser {
    pub fn new() -> Self {
        let install = || -> io::Result<TempDir> {
            let directory = tempfile::Builder::new().prefix("ozone-program-").tempdir()?;
            fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))?;
            let program = fs::canonicalize(program())?;
            link_or_copy(&program, &directory.path().join("bin/ozone"))?;
            // RocksDB is a shared library unless it was built from source.
            let library = program.with_file_name("../lib/librocksdb.so");
            if library.exists() {
                link_or_copy(&fs::canonicalize(library)?, &directory.path().join("lib/librocksdb.so"))?;
            }
            Ok(directory)
        };
        let is_root = rustix::process::geteuid().is_root();
        Self { directory: is_root.then(|| install().expect("failed to install the program for `nobody`")) }
    }

    /// Returns an `ozone` command that runs as this user.
    pub fn command(&self) -> Command {
        let installed = self.directory.as_ref().map(|directory| directory.path().join("bin/ozone"));
        let mut command = Command::new(installed.as_deref().unwrap_or(program()));
        self.apply(&mut command);
        command
    }

    /// Makes `command` run as this user.
    pub fn apply(&self, command: &mut Command) {
        if self.directory.is_some() {
            command.uid(NOBODY).gid(NOBODY).current_dir("/").env("HOME", "/nonexistent");
        }
    }

    /// Makes this user the owner of a file or a directory tree.
    pub fn give(&self, path: &Path) {
        if self.directory.is_some() {
            change_owner(path).unwrap_or_else(|error| panic!("failed to change the owner of {path:?}: {error}"));
        }
    }

    /// Returns the path at which the tests' own user can use a private file or directory of the servers.
    pub fn borrow(&self, path: &Path) -> PathBuf {
        let Some(directory) = &self.directory else { return path.to_owned() };
        run(Command::new("cp").args(["-r", "--remove-destination", "--preserve=mode"]).arg(path).arg(directory.path()));
        directory.path().join(path.file_name().expect("the path should have a name"))
    }
}

#[expect(clippy::disallowed_methods, reason = "the test prepares the files of another process")]
fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    let parent = to.parent().expect("the path should have a parent");
    fs::create_dir_all(parent)?;
    fs::set_permissions(parent, fs::Permissions::from_mode(0o755))?;
    if fs::metadata(from)?.mode() & 0o004 != 0 && fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    fs::copy(from, to)?;
    fs::set_permissions(to, fs::Permissions::from_mode(0o755))
}

fn change_owner(path: &Path) -> io::Result<()> {
    let change = || {
        let metadata = fs::symlink_metadata(path)?;
        if metadata.uid() != NOBODY {
            lchown(path, Some(NOBODY), Some(NOBODY))?;
        }
        match metadata.is_dir() {
            true => fs::read_dir(path)?.try_for_each(|entry| change_owner(&entry?.path())),
            false => Ok(()),
        }
    };
    match change() {
        // Running servers delete files, and tests make disks fail or read-only.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ReadOnlyFilesystem) => Ok(()),
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => Ok(()),
        result => result,
    }
}
