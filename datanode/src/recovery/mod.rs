//! Opens the replicas of a disk volume, repairs the effects of a crash, and brings the index up to date with the
//! segments.
//!
//! For each replica:
//! 1. Recovery scans each segment from the position that the index covers, truncates a torn tail, syncs the segment and
//!    ends it. The segment is never appended to again.
//! 2. If the index is missing or covers more than a segment contains, recovery rebuilds the replica's rows from all its
//!    segments. The index can be ahead after a power failure lost writes that were never acknowledged as durable.
//! 3. Recovery applies the records in an order that does not depend on which writer thread wrote them: data by segment,
//!    then finishes, seals and promises by epoch, then discards, then tombstones.
//! 4. Corruption quarantines the replica but never fails the volume.

mod index_repair;
mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::env::is_unreadable;
use ozone_common::id::ContainerId;

pub(crate) use index_repair::repair_block_rows;
pub(crate) use replay::delete_rows;

use crate::format::manifest::Manifest;
use crate::format::row::COUNTS;
use crate::index::index_error;
use crate::replica_state::{Replica, parse_segment_name};
use crate::volume::{DiskVolume, REMOVED_PREFIX};

/// Opens and recovers all replicas of a volume.
///
/// # Errors
/// `VolumeFailed` if the disk or the index fails. `DiskFull` if space runs out; the caller can reopen the volume after
/// freeing space.
pub(crate) fn open_replicas(volume: &DiskVolume, now_ms: u64) -> Result<Vec<Arc<Replica>>, Error> {
    let mut replicas = Vec::new();
    let mut present = BTreeSet::new();
    let io_error = |attempted: &str, error: std::io::Error| volume.write_error(attempted, &error);
    for name in volume.disk.list(&volume.containers_dir()).map_err(|error| io_error("list replicas", error))? {
        let dir = volume.containers_dir().join(&name);
        if let Some(id) = name.strip_prefix(REMOVED_PREFIX).and_then(DiskVolume::parse_container_dir) {
            // A crash interrupted the removal of this replica.
            remove(volume, id, &dir)?;
            continue;
        }
        let Some(id) = DiskVolume::parse_container_dir(&name) else {
            tracing::warn!(path = %dir.display(), "ignoring an entry that is not a replica directory");
            continue;
        };
        let names = volume.disk.list(&dir).map_err(|error| io_error("list a replica's files", error))?;
        let files: BTreeMap<u32, bool> = names.iter().filter_map(|name| parse_segment_name(name)).collect();
        let manifest = match Manifest::load(&*volume.disk, &dir) {
            Ok(Some(manifest)) if manifest.container() == Some(id) => manifest,
            Ok(None) if files.is_empty() => {
                // A crash interrupted the creation of this replica, before any data was written.
                volume.disk.remove_dir_all(&dir).map_err(|error| io_error("remove an empty replica", error))?;
                continue;
            }
            Ok(_) => replace_lost_manifest(volume, id, "the manifest is missing or belongs to another container")?,
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                replace_lost_manifest(volume, id, "the manifest is corrupt")?
            }
            Err(error) if is_unreadable(&error) => replace_lost_manifest(volume, id, "the manifest is unreadable")?,
            Err(error) => return Err(io_error("read a manifest", error)),
        };
        if manifest.importing {
            // ORDER: record the removal before renaming the directory. Otherwise a late write could create a new
            // replica.
            let removed_dir = volume.removed_dir(id);
            let renamed = volume.removed.add(id, now_ms).and_then(|()| volume.disk.rename(&dir, &removed_dir));
            let renamed = renamed.and_then(|()| volume.disk.sync_dir(&volume.containers_dir()));
            renamed.map_err(|error| io_error("remove a replica", error))?;
            remove(volume, id, &removed_dir)?;
            continue;
        }
        present.insert(id);
        replicas.push(replay::open_replica(volume, id, dir, manifest, files, now_ms)?);
    }
    delete_orphaned_rows(volume, &present)?;
    volume.index.store().flush().map_err(index_error)?;
    Ok(replicas)
}

/// Deletes the index rows and files of a discarded replica that a crash left behind.
fn remove(volume: &DiskVolume, id: ContainerId, dir: &Path) -> Result<(), Error> {
    delete_rows(volume, id)?;
    let removed = volume.disk.remove_dir_all(dir);
    removed.map_err(|error| volume.write_error("remove a replica", &error))
}

/// Quarantines a replica whose manifest is unusable, by writing a new manifest that records the reason.
fn replace_lost_manifest(volume: &DiskVolume, id: ContainerId, reason: &str) -> Result<Manifest, Error> {
    tracing::error!(container = %id, reason, "quarantined a replica without a usable manifest");
    let manifest = Manifest { container: id.get(), unhealthy: reason.to_owned(), ..Manifest::default() };
    let saved = manifest.save(&*volume.disk, &volume.container_dir(id));
    saved.map(|()| manifest).map_err(|error| volume.write_error("quarantine a replica", &error))
}

/// Deletes the index rows of replicas whose directory no longer exists.
fn delete_orphaned_rows(volume: &DiskVolume, present: &BTreeSet<ContainerId>) -> Result<(), Error> {
    let store = volume.index.store();
    let rows = store
        .scan(COUNTS, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded, ozone_kvstore::Direction::Forward)
        .map_err(index_error)?;
    let mut missing = Vec::new();
    for row in rows {
        let (key, _) = row.map_err(index_error)?;
        let id = key[..].try_into().ok().map(u64::from_be_bytes).and_then(ContainerId::new);
        missing.extend(id.filter(|id| !present.contains(id)));
    }
    for id in missing {
        tracing::error!(
            container = %id,
            volume = %volume.path.display(),
            "replica directory not found; this datanode has lost the replica"
        );
        delete_rows(volume, id)?;
    }
    Ok(())
}
