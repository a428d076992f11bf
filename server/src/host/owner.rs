//! Lets root act as the user who owns a host's data, so that the roles can use the files that a command creates.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ozone_common::env::Env;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, chownat, openat, statat};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use super::duplicate::is_locked;
use crate::{Error, Settings};

/// The file that makes a directory a disk volume.
const IDENTITY_FILE: &str = "VOLUME";

/// If the caller is root and the host's data belongs to another user, makes the caller that user for good. Also makes
/// new files private.
///
/// The change applies to the calling thread, and to the threads and processes that it starts afterwards. Call this
/// before the async runtime starts.
///
/// # Errors
/// Returns [`Error::Host`] if the kernel refuses the change.
pub fn become_owner(settings: &Settings) -> Result<(), Error> {
    crate::keep_new_files_private();
    let Settings { cluster, om, scm, datanode, .. } = settings;
    let mut directories = cluster.data.iter().chain(&cluster.certificates).chain([&om.data, &scm.data, &datanode.data]);
    let existing = directories.find(|directory| directory.exists()).map(|directory| directory.as_path());
    existing.or_else(|| nearest_existing(cluster.data.as_deref()?)).map_or(Ok(()), switch_to_owner)
}

/// What [`take_over_disks`] has done.
#[derive(Default)]
pub struct Takeover {
    /// The disks that have another owner now.
    pub changed: Vec<PathBuf>,
    /// Why a disk was left out.
    pub warnings: Vec<String>,
}

/// If the caller is root, gives the files on the host's disks to the owner of `cluster.data`, whose user ID may differ
/// from that on the disks' previous machine. An interrupted call can be repeated.
pub fn take_over_disks(settings: &Settings, env: &Env) -> Takeover {
    let mut takeover = Takeover::default();
    let owner = nearest_existing(settings.data_directory()).and_then(|path| path.metadata().ok());
    let Some(owner) = owner.filter(|owner| geteuid().is_root() && owner.uid() != 0) else { return takeover };
    let (user, group) = (owner.uid(), owner.gid());
    // Whoever could write to a disk has chosen the paths of its layout, but not those that the admin lists.
    let is_listed = |path: &PathBuf| settings.cluster.disks.iter().any(|folder| folder.path == *path);
    for path in settings.disk_paths() {
        match (is_listed(&path) && settings.has_own_disk_at(&path, env)).then(|| take_over(&path, user, group)) {
            Some(Ok(true)) => takeover.changed.push(path),
            Some(Ok(false)) => {}
            Some(Err(error)) => {
                takeover.warnings.push(format!("failed to give `{}` to the user {user}: {error}", path.display()));
            }
            None if settings.has_recovered_disks() => takeover.warnings.push(format!(
                "`{}` is not listed, or has no disk of this host; if one arrives with another owner, run `ozone init`",
                path.display()
            )),
            None => {}
        }
    }
    takeover
}

/// Changes the owner of the files in a disk volume that have the same user and file system as its identity file.
/// Returns whether that was another user.
fn take_over(path: &Path, user: u32, group: u32) -> io::Result<bool> {
    let new = (Uid::from_raw(user), Gid::from_raw(group));
    let directory = openat(CWD, path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let old = statat(&directory, IDENTITY_FILE, AtFlags::SYMLINK_NOFOLLOW)?;
    if old.st_uid == user {
        return Ok(false);
    }
    if is_locked(&ozone_datanode::offline::lock_file(path)) {
        return Err(io::Error::other("another server is using it"));
    }
    change_owner(&directory, &old, new)?;
    // ORDER: this file comes last, because its owner shows that the others are done.
    chownat(&directory, IDENTITY_FILE, Some(new.0), Some(new.1), AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(true)
}

/// Works only through descriptors, so that a link leads nowhere else, even if it appears meanwhile.
fn change_owner(directory: &OwnedFd, old: &Stat, new: (Uid, Gid)) -> rustix::io::Result<()> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let found = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if name == c".." || found.st_dev != old.st_dev || found.st_ino == old.st_ino {
            continue;
        }
        if name != c"." && FileType::from_raw_mode(found.st_mode) == FileType::Directory {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            change_owner(&openat(directory, name, flags, Mode::empty())?, old, new)?;
        } else if found.st_uid == old.st_uid {
            chownat(directory, name, Some(new.0), Some(new.1), AtFlags::SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(())
}

/// Returns `path` if it exists, or else the directory in which it would be created.
fn nearest_existing(path: &Path) -> Option<&Path> {
    path.ancestors().find(|ancestor| ancestor.exists())
}

/// Runs `work` on another thread, which acts as the owner of `path` if the caller is root. A missing path has the owner
/// of its nearest existing ancestor.
///
/// # Errors
/// Returns [`Error::Host`] if the kernel refuses the change.
pub fn as_owner<T: Send>(path: &Path, work: impl FnOnce() -> T + Send) -> Result<T, Error> {
    let switch_and_work = || -> Result<T, Error> {
        nearest_existing(path).map_or(Ok(()), switch_to_owner)?;
        Ok(work())
    };
    let outcome = std::thread::scope(|scope| scope.spawn(switch_and_work).join());
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Gives the calling thread the user and the groups of the owner of `path`, if the thread runs as root.
fn switch_to_owner(path: &Path) -> Result<(), Error> {
    let failed = |error: io::Error| {
        Error::Host(format!("failed to act as the owner of `{}`: {error}; run as that user", path.display()))
    };
    if !geteuid().is_root() {
        return Ok(());
    }
    let metadata = path.metadata().map_err(failed)?;
    if metadata.uid() == 0 {
        return Ok(());
    }
    let user = uzers::get_user_by_uid(metadata.uid());
    let group = Gid::from_raw(user.as_ref().map_or(metadata.gid(), uzers::User::primary_group_id));
    let groups = user.and_then(|user| user.groups()).unwrap_or_default();
    let groups: Vec<Gid> = groups.iter().map(|group| Gid::from_raw(group.gid())).collect();
    let owner = Uid::from_raw(metadata.uid());
    // ORDER: only root may change the groups, so the user changes last.
    let switched = set_thread_groups(&groups).and_then(|()| set_thread_res_gid(group, group, group));
    switched.and_then(|()| set_thread_res_uid(owner, owner, owner)).map_err(|error| failed(error.into()))
}
