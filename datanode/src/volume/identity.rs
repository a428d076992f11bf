//! The identity of a disk volume, stored in its file `VOLUME`.
//!
//! ```text
//! ozone-disk-volume 1
//! cluster 6f0c…
//! datanode 91ab…
//! volume 03d4…
//! ```

use std::path::Path;

use ozone_common::env::Env;
use ozone_common::id::DiskVolumeId;
use ozone_common::{Error, ErrorCode};

use crate::types::Owner;

const FILE: &str = "VOLUME";
const FIRST_LINE: &str = "ozone-disk-volume 1";

/// The reason why a directory cannot be used as a disk volume.
pub(super) enum IdentityError {
    /// The directory belongs to another owner or is not a disk volume. The datanode must not start.
    Foreign(Error),
    /// The disk failed. The datanode can start with its other volumes.
    Failed(Error),
}

/// Reads and validates the identity of the volume at `path`. Creates an identity if the directory is missing or empty.
pub(super) fn load_or_create(env: &Env, path: &Path, owner: &Owner) -> Result<DiskVolumeId, IdentityError> {
    let io_error = |error: std::io::Error| {
        IdentityError::Failed(Error::new(
            ErrorCode::VolumeFailed,
            format!("failed to read or create the identity of disk volume `{}`: {error}", path.display()),
        ))
    };
    let foreign =
        |reason: String| IdentityError::Foreign(Error::invalid(format!("disk volume `{}` {reason}", path.display())));
    let file = path.join(FILE);
    if env.disk.exists(&file) {
        let bytes = env.disk.read(&file).map_err(io_error)?;
        let (found, id) = parse(&bytes).ok_or_else(|| foreign(format!("has a corrupt `{FILE}` file")))?;
        if found.cluster != owner.cluster {
            return Err(foreign(format!("belongs to cluster {}, not to {}", found.cluster, owner.cluster)));
        }
        if found.datanode != owner.datanode {
            return Err(foreign(format!("belongs to datanode {}, not to {}", found.datanode, owner.datanode)));
        }
        return Ok(id);
    }
    if env.disk.exists(path) {
        let names = env.disk.list(path).map_err(io_error)?;
        // Ignore `lost+found`, which a new file system may contain, and the temporary file of an interrupted creation.
        if let Some(name) = names.iter().find(|name| *name != "lost+found" && *name != "VOLUME.tmp") {
            return Err(foreign(format!("has no `{FILE}` file but contains `{name}`; use an empty directory")));
        }
    }
    env.disk.create_dir_all(path).map_err(io_error)?;
    let id = DiskVolumeId::random(&*env.rng);
    let text = format!("{FIRST_LINE}\ncluster {}\ndatanode {}\nvolume {id}\n", owner.cluster, owner.datanode);
    env.disk.write_atomic(&file, text.as_bytes()).map_err(io_error)?;
    Ok(id)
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

    use ozone_common::env::Disk;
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
        let load = |owner| load_or_create(&env, path, &owner);
        let rejection = |owner| match load(owner) {
            Err(IdentityError::Foreign(error)) => error.message,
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
        assert!(matches!(load_or_create(&env, Path::new("/disks/2"), &owner(1, 1)), Err(IdentityError::Failed(_))));
    }
}
