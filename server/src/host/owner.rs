//! Lets root act as the user who owns a host's data, so that the roles can use the files that a command creates.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::{Error, Settings};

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
    let failed = |error: std::io::Error| {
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
