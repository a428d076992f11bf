//! The disk volumes of a datanode as another process sees them, for a host that runs one datanode per disk. All
//! functions block on disk I/O.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::env::Env;
use ozone_common::id::{ClusterId, DatanodeId, DiskVolumeId};
use ozone_common::{Error, Result};

use super::list::{DiskList, Intent};
use super::location;
use crate::identity::Identity;
pub use crate::types::Owner;
pub use crate::volume::identity::MANAGER_DIRECTORY;
use crate::volume::identity::{self, Contents};
pub use crate::volume::index_dir::lock_file;
pub use crate::volume::manager_space::COMPACTION_BYTES_MAX;
use crate::volume_history;

/// Returns the owner of the disk volume at `path`, unless there is none or it was drained.
pub fn owner(path: &Path, env: &Env) -> Option<Owner> {
    identity::last_owner(&*env.disk, path)
}

/// What a directory shows of a disk volume.
#[derive(Debug)]
pub enum Sighting {
    /// It holds one.
    Volume {
        /// The volume's datanode and cluster.
        owner: Owner,
        /// The volume's ID.
        id: DiskVolumeId,
        /// Whether it was removed while it worked.
        is_drained: bool,
    },
    /// It is missing, or holds none.
    Nothing,
    /// The volume's identity is corrupt.
    Corrupt,
    /// It cannot be read.
    Unreadable(io::Error),
}

/// Returns what is at `path`.
pub fn look(path: &Path, env: &Env) -> Sighting {
    match identity::try_read(&*env.disk, path) {
        Ok(Some((owner, id))) => Sighting::Volume { owner, id, is_drained: identity::is_drained(&*env.disk, path) },
        Ok(None) => Sighting::Corrupt,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Sighting::Nothing,
        Err(error) => Sighting::Unreadable(error),
    }
}

/// Returns whether `path` has a disk volume that was removed while it worked.
pub fn is_drained(path: &Path, env: &Env) -> bool {
    matches!(look(path, env), Sighting::Volume { is_drained: true, .. })
}

/// Returns the owner of the disk volume at `path`, or `None` if the directory can become a new one beside `others`.
///
/// # Errors
/// Fails if the directory can be neither used nor created.
pub fn examine(path: &Path, others: &[PathBuf], env: &Env) -> Result<Option<Owner>> {
    let refuse = |reason: &str| Err(Error::invalid(format!("`{}` {reason}", path.display())));
    location::check_syntax(path)?;
    location::check_not_nested(&*env.disk, path, others)?;
    if let Some(owner) = owner(path, env) {
        return Ok(Some(owner));
    }
    if is_drained(path, env) {
        return refuse("holds a disk volume that was removed; empty it first");
    }
    if !path.parent().is_some_and(|parent| env.disk.exists(parent)) {
        return refuse("is in a directory that does not exist; is the disk mounted?");
    }
    let nobody = Owner { cluster: ClusterId::from_bytes([0; 16]), datanode: DatanodeId::from_bytes([0; 16]) };
    match identity::inspect(&*env.disk, path, &nobody)? {
        Contents::Foreign(reason) => refuse(&reason),
        Contents::Empty | Contents::Volume(_) => Ok(None),
    }
}

/// What the data directory of a datanode records.
pub struct Record {
    /// The datanode and its cluster.
    pub owner: Owner,
    /// The directories of the disk volumes, including failed ones.
    pub volumes: Vec<PathBuf>,
    /// The directories that an admin has removed.
    pub removed: Vec<PathBuf>,
}

/// Reads the data directory of a datanode. Returns `None` if the datanode has never had a disk volume.
///
/// # Errors
/// Fails if a file is unreadable or corrupt.
pub fn read(data: &Path, env: &Env) -> Result<Option<Record>> {
    let Some(identity) = Identity::find(env, data)?.filter(|identity| !identity.is_new()) else { return Ok(None) };
    let DiskList { entries, .. } = DiskList::load(&*env.disk, data)?;
    let mut volumes: Vec<PathBuf> =
        entries.iter().filter(|(_, entry)| entry.id.is_some()).map(|(path, _)| path.clone()).collect();
    // Release 0.1.0 has no list.
    volumes.extend(identity.volumes().filter(|_| entries.is_empty()));
    let removed = entries.into_iter().filter(|(_, entry)| entry.intent == Intent::Ignore).map(|(path, _)| path);
    Ok(Some(Record { owner: identity.owner(), volumes, removed: removed.collect() }))
}

/// Creates the data directory of a datanode, unless it exists. If the datanode `is_new`, `paths` become its disk
/// volumes now. Otherwise they have been, and nothing is written to them. An interrupted call can be repeated.
///
/// # Errors
/// Fails if a directory has other contents, or cannot be written.
pub fn create(data: &Path, paths: &[PathBuf], owner: &Owner, is_new: bool, env: &Env) -> Result<()> {
    // A corrupt file is reported by the datanode.
    match Identity::find(env, data) {
        Ok(Some(found)) if !found.is_new() && found.datanode != owner.datanode => {
            let data = data.display();
            let other = found.datanode;
            return Err(Error::invalid(format!("`{data}` belongs to datanode {other}; move it aside")));
        }
        Ok(found) if found.as_ref().is_none_or(Identity::is_new) => {}
        _ => return Ok(()),
    }
    let failed = |path: &Path, error| Error::invalid(format!("failed to write to `{}`: {error}", path.display()));
    env.disk.create_dir_all(data).map_err(|error| failed(data, error))?;
    if is_new {
        let mut list = DiskList::default();
        for path in paths {
            let id = match identity::inspect(&*env.disk, path, owner)? {
                Contents::Foreign(reason) => return Err(Error::invalid(format!("`{}` {reason}", path.display()))),
                Contents::Volume(id) => id,
                Contents::Empty => {
                    let id = DiskVolumeId::random(&*env.rng);
                    identity::create(&*env.disk, path, owner, id).map(|()| id).map_err(|error| failed(path, error))?
                }
            };
            list.place(path, id).mount_point = location::mount_point(path);
        }
        list.save(&*env.disk, data)?;
        volume_history::begin(env, data, list.entries.values().filter_map(|entry| entry.id))?;
    }
    // ORDER: the identity comes last, because it marks the directory as created.
    Identity::create(env, data, owner, paths.iter().cloned())
}

/// Returns whether the datanode whose directory is `data` has given up the disk volume `id`.
pub fn is_retired(data: &Path, id: DiskVolumeId, env: &Env) -> bool {
    // A corrupt list stops the datanode, which reports it. The disk is not affected.
    DiskList::load(&*env.disk, data).is_ok_and(|list| list.retired.contains(&id))
}

/// Returns the total size of the stores of the OM and the SCM on the disk volume at `path`.
///
/// # Errors
/// Fails if their directories cannot be read.
pub fn manager_store_bytes(path: &Path, env: &Env) -> io::Result<u64> {
    let measure = |role| super::managers::store_bytes(&*env.disk, &path.join(MANAGER_DIRECTORY).join(role));
    Ok(measure("om")?.unwrap_or(0) + measure("scm")?.unwrap_or(0))
}

/// Returns an environment that refuses to open, rename or remove files once the volume `id` is no longer at `path`.
pub fn guarded(path: &Path, id: DiskVolumeId, env: &Env) -> Env {
    Env { disk: Arc::new(identity::guard(env.disk.clone(), path, id)), ..env.clone() }
}
