//! Keeps the roles' files private to their user, because they contain objects and S3 secrets.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::Mode;

use crate::role::Role;
use crate::settings::Settings;

/// The permission bits of the group and of other users.
const NOT_OWNER: u32 = 0o077;

/// Sets the umask of this process so that only its user can access new files, including those that RocksDB creates.
pub fn keep_new_files_private() {
    rustix::process::umask(Mode::from_raw_mode(NOT_OWNER));
}

/// Returns the data directories of a role, each with the name of the identity file that marks it as the role's.
pub(crate) fn data_directories(role: Role, settings: &Settings) -> Vec<(PathBuf, &'static str)> {
    let settings = settings.for_role(role);
    match role {
        Role::Om(_) => vec![(settings.om.data, "OM")],
        Role::Scm(_) => vec![(settings.scm.data, "SCM")],
        Role::Datanode(_) => {
            let volumes = settings.datanode.volumes.iter().map(|volume| (volume.path.clone(), "VOLUME"));
            volumes.chain([(settings.datanode.data.clone(), "DATANODE")]).collect()
        }
        Role::S3g | Role::Httpfs | Role::Console => Vec::new(),
    }
}

/// Removes the access of other users from a data directory and its contents. A failure is logged and does not stop
/// the role, because some file systems have no modes.
pub fn restrict_or_warn(directory: &Path) {
    if let Err(error) = fs::canonicalize(directory).and_then(|directory| restrict(&directory)) {
        let path = directory.display();
        tracing::warn!(%path, %error, "failed to make the data directory private; run `chmod -R go-rwx` on it");
    }
}

/// Restricts `path` and everything below it, without following symbolic links. A directory that is already private
/// protects its contents and is not entered, so only the first start walks a large volume.
fn restrict(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_symlink() || metadata.mode() & NOT_OWNER == 0 {
        return Ok(());
    }
    let mut outcome = Ok(());
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            match restrict(&entry?.path()) {
                // The running role deleted the entry during the walk.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                restricted => outcome = outcome.and(restricted),
            }
        }
    }
    // A mount point may belong to root and be writable by the service's group; its mode is the administrator's choice.
    // ORDER: a directory comes after its contents, so that an interrupted walk is repeated.
    if metadata.uid() == rustix::process::geteuid().as_raw() {
        fs::set_permissions(path, fs::Permissions::from_mode(metadata.mode() & 0o7777 & !NOT_OWNER))?;
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restricts_an_existing_directory_but_not_symlink_targets() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let (directories, files) = (["om", "om/log"], ["om/OM", "om/log/1", "outside"]);
        for name in directories {
            fs::create_dir(path(name)).unwrap();
            fs::set_permissions(path(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        for name in files {
            fs::File::create(path(name)).unwrap().set_permissions(fs::Permissions::from_mode(0o644)).unwrap();
        }
        std::os::unix::fs::symlink(path("outside"), path("om/link")).unwrap();
        std::os::unix::fs::symlink(path("om"), path("data")).unwrap();
        restrict_or_warn(&path("data"));
        let mode = |name| fs::metadata(path(name)).unwrap().mode() & 0o777;
        assert_eq!((directories.map(mode), files.map(mode)), ([0o700; 2], [0o600, 0o600, 0o644]));
    }
}
