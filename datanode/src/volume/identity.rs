//! The identity of a disk volume, stored in its file `VOLUME`.
//!
//! ```text
//! ozone-disk-volume 1
//! cluster 6f0c…
//! datanode 91ab…
//! volume 03d4…
//! ```

use std::io;
use std::path::Path;
use std::sync::Arc;

use ozone_common::env::{Disk, Env, MountGuard};
use ozone_common::id::DiskVolumeId;
use ozone_common::{Error, ErrorCode};

use super::OpenError;
use crate::types::{Admission, Owner};

const FILE: &str = "VOLUME";
/// An empty file in a volume that was drained and removed.
const DRAINED: &str = "DRAINED";
/// The subdirectory in which a host with `cluster.disks` keeps an OM and an SCM.
pub const MANAGER_DIRECTORY: &str = "manager";
const FIRST_LINE: &str = "ozone-disk-volume 1";

/// What a directory contains.
pub(crate) enum Contents {
    /// The directory is empty or does not exist.
    Empty,
    /// A disk volume of this datanode.
    Volume(DiskVolumeId),
    /// Anything else. The text is a predicate, such as "belongs to cluster X".
    Foreign(String),
}

/// Returns whether the directory is a disk volume of any datanode.
pub(crate) fn is_volume(disk: &dyn Disk, path: &Path) -> bool {
    disk.exists(&path.join(FILE))
}

/// Returns the owner of the volume at `path`, or `None` if there is none or it was drained. A file that is unreadable
/// or corrupt also yields `None`, and is reported when the volume is opened.
pub(crate) fn last_owner(disk: &dyn Disk, path: &Path) -> Option<Owner> {
    read(disk, path).map(|(owner, _)| owner).filter(|_| !is_drained(disk, path))
}

/// Returns the owner and the ID of the volume at `path`, unless its file is missing, unreadable or corrupt.
pub(crate) fn read(disk: &dyn Disk, path: &Path) -> Option<(Owner, DiskVolumeId)> {
    try_read(disk, path).ok()?
}

/// Returns the owner and the ID of the volume at `path`, unless its file is corrupt.
pub(crate) fn try_read(disk: &dyn Disk, path: &Path) -> io::Result<Option<(Owner, DiskVolumeId)>> {
    Ok(parse(&disk.read(&path.join(FILE))?))
}

/// Returns whether the volume at `path` was drained and removed.
pub(crate) fn is_drained(disk: &dyn Disk, path: &Path) -> bool {
    disk.exists(&path.join(DRAINED))
}

/// Durably records on the volume whether it was drained, so that it does not give its datanode's ID to another host.
pub(crate) fn set_drained(disk: &dyn Disk, path: &Path, is_drained: bool) -> io::Result<()> {
    let marker = path.join(DRAINED);
    match (disk.exists(&marker), is_drained) {
        (false, true) => disk.write_atomic(&marker, b""),
        (true, false) => disk.remove_file(&marker).and_then(|()| disk.sync_dir(path)),
        _ => Ok(()),
    }
}

/// Returns what the directory `path` contains.
///
/// # Errors
/// `VolumeFailed` if it cannot be read.
pub(crate) fn inspect(disk: &dyn Disk, path: &Path, owner: &Owner) -> Result<Contents, Error> {
    let io_error = |error: io::Error| {
        let text = format!("failed to read the identity of disk volume `{}`: {error}", path.display());
        Error::new(ErrorCode::VolumeFailed, text)
    };
    if is_volume(disk, path) {
        return Ok(match parse(&disk.read(&path.join(FILE)).map_err(io_error)?) {
            None => Contents::Foreign(format!("has a corrupt `{FILE}` file")),
            Some((found, _)) if found.cluster != owner.cluster => {
                Contents::Foreign(format!("belongs to cluster {}, not to {}", found.cluster, owner.cluster))
            }
            Some((found, _)) if found.datanode != owner.datanode => {
                Contents::Foreign(format!("belongs to datanode {}, not to {}", found.datanode, owner.datanode))
            }
            Some((_, id)) => Contents::Volume(id),
        });
    }
    let names = if disk.exists(path) { disk.list(path).map_err(io_error)? } else { Vec::new() };
    // Ignore `lost+found`, which a new file system may contain, and the temporary file of an interrupted creation.
    Ok(match names.iter().find(|name| !["lost+found", "VOLUME.tmp", MANAGER_DIRECTORY].contains(&name.as_str())) {
        Some(name) => Contents::Foreign(format!("has no `{FILE}` file but contains `{name}`; use an empty directory")),
        None => Contents::Empty,
    })
}

/// Returns the ID of the volume at `path`, if it is readable, belongs to `owner` and was not drained.
pub(crate) fn find(disk: &dyn Disk, path: &Path, owner: &Owner) -> Option<DiskVolumeId> {
    match inspect(disk, path, owner) {
        Ok(Contents::Volume(id)) if !disk.exists(&path.join(DRAINED)) => Some(id),
        _ => None,
    }
}

/// Makes an empty or missing directory the disk volume `id`.
pub(crate) fn create(disk: &dyn Disk, path: &Path, owner: &Owner, id: DiskVolumeId) -> io::Result<()> {
    disk.create_dir_all(path)?;
    let text = format!("{FIRST_LINE}\ncluster {}\ndatanode {}\nvolume {id}\n", owner.cluster, owner.datanode);
    disk.write_atomic(&path.join(FILE), text.as_bytes())
}

/// Returns the disk of the volume `id`, which must stay at `path`. A corrupt file does not show that the volume is
/// gone.
pub(crate) fn guard(disk: Arc<dyn Disk>, path: &Path, id: DiskVolumeId) -> MountGuard {
    MountGuard::new(disk, path.join(FILE), move |bytes| parse(bytes).is_some_and(|(_, found)| found != id))
}

/// Reads and validates the identity of the volume at `path`. Creates an identity if the directory is missing or empty,
/// and `admission` allows that.
pub(crate) fn load_or_create(
    env: &Env,
    path: &Path,
    owner: &Owner,
    admission: &Admission,
) -> Result<DiskVolumeId, OpenError> {
    let failed = |text: String| OpenError::Failed(Error::new(ErrorCode::VolumeFailed, text));
    let describe = |reason: &str| format!("disk volume `{}` {reason}", path.display());
    let is_accepted = |id: &DiskVolumeId| {
        let is_known = match &admission.known {
            Some(known) => known.contains(id),
            None => !env.disk.exists(&path.join(DRAINED)),
        };
        is_known && !admission.retired.contains(id)
    };
    match (inspect(&*env.disk, path, owner).map_err(OpenError::Failed)?, &admission.not_new) {
        (Contents::Volume(id), _) if is_accepted(&id) => Ok(id),
        (Contents::Volume(_), _) => Err(failed(describe("holds a disk that was replaced or removed"))),
        // The wrong disk is mounted in place of a known one, which is no reason to stop serving the others.
        (Contents::Foreign(reason), Some(_)) => Err(failed(describe(&reason))),
        (Contents::Foreign(reason), None) => Err(OpenError::Foreign(Error::invalid(describe(&reason)))),
        (Contents::Empty, Some(reason)) => Err(failed(reason.clone())),
        (Contents::Empty, None) => {
            let id = DiskVolumeId::random(&*env.rng);
            let created = create(&*env.disk, path, owner, id);
            created.map(|()| id).map_err(|error| failed(describe(&format!("could not be created: {error}"))))
        }
    }
}

fn parse(bytes: &[u8]) -> Option<(Owner, DiskVolumeId)> {
    let mut lines = std::str::from_utf8(bytes).ok()?.lines();
    if lines.next()? != FIRST_LINE {
        return None;
    }
    let cluster = lines.next()?.strip_prefix("cluster ")?.parse().ok()?;
    let datanode = lines.next()?.strip_prefix("datanode ")?.parse().ok()?;
    let id = lines.next()?.strip_prefix("volume ")?.parse().ok()?;
    lines.next().is_none().then_some((Owner { cluster, datanode }, id))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;
    use ozone_common::env::{ManualClock, SeededRng};
    use ozone_common::id::{ClusterId, DatanodeId};

    use super::*;

    #[test]
    fn keeps_identity_and_rejects_foreign_directories() {
        let disk = MemDisk::new();
        let rng = Arc::new(SeededRng::new(1));
        let env = Env { clock: Arc::new(ManualClock::at(0)), rng, disk: Arc::new(disk.clone()) };
        let owner = |cluster, datanode| Owner {
            cluster: ClusterId::from_bytes([cluster; 16]),
            datanode: DatanodeId::from_bytes([datanode; 16]),
        };
        let path = Path::new("/disks/1");
        let load = |owner| load_or_create(&env, path, &owner, &Admission::default());
        let rejection = |owner| match load(owner) {
            Err(OpenError::Foreign(error)) => error.message,
            _ => panic!("expected the directory to be rejected as foreign"),
        };
        let id = load(owner(1, 1)).ok().unwrap();
        assert_eq!(load(owner(1, 1)).ok(), Some(id));
        assert!(rejection(owner(2, 1)).contains("belongs to cluster 0101"));
        assert!(rejection(owner(1, 2)).contains("belongs to datanode 0101"));
        disk.corrupt(&path.join(FILE), 0, 1);
        assert!(rejection(owner(1, 1)).contains("has a corrupt `VOLUME` file"));
        disk.remove_file(&path.join(FILE)).unwrap();
        disk.open(&path.join("holiday.jpg"), true).unwrap();
        assert!(rejection(owner(1, 1)).contains("`holiday.jpg`"));
        disk.faults.fail_syncs_after(0);
        let created = load_or_create(&env, Path::new("/disks/2"), &owner(1, 1), &Admission::default());
        assert!(matches!(created, Err(OpenError::Failed(_))));
    }
}
