//! Opening the replicas of a volume: what a crash left is made whole, and the index is brought up to the segments.
//!
//! Per replica
//! 1. Each segment is scanned from where the index covers it; torn tails are cut off, and the segment is made durable and ended. Nothing is appended to it again.
//! 2. Where the index covers more than a segment holds (a power failure took what nobody was promised), or is absent, the replica's rows are made anew
//!    from all its segments.
//! 3. Records are applied in an order that does not depend on which lane wrote them: data by segment, then ends by epoch, then discards, then tombstones.
//! 4. Damage quarantines the replica, never the volume.

mod index_repair;
mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::id::ContainerId;

pub(crate) use index_repair::mend;
pub(crate) use replay::forget_rows;

use crate::disk_error::is_unreadable;
use crate::format::manifest::Manifest;
use crate::format::row::COUNTS;
use crate::index::failed;
use crate::replica_state::{Replica, parse_segment_name};
use crate::volume::{DiskVolume, REMOVED};

/// Opens all replicas of a volume.
///
/// # Errors
/// `VolumeFailed`: the disk fails, or the index does. `DiskFull`: the volume can be opened anew once it has room.
pub(crate) fn open_replicas(volume: &DiskVolume, now_ms: u64) -> Result<Vec<Arc<Replica>>, Error> {
    let mut replicas = Vec::new();
    let mut here = BTreeSet::new();
    let io = |attempted: &str, error: std::io::Error| volume.write_error(attempted, &error);
    for name in volume.disk.list(&volume.containers()).map_err(|error| io("list replicas", error))? {
        let dir = volume.containers().join(&name);
        if let Some(id) = name.strip_prefix(REMOVED).and_then(DiskVolume::parse_container_dir) {
            // A crash while it was removed.
            remove(volume, id, &dir)?;
            continue;
        }
        let Some(id) = DiskVolume::parse_container_dir(&name) else {
            tracing::warn!(path = %dir.display(), "not the folder of a replica; left alone");
            continue;
        };
        let names = volume.disk.list(&dir).map_err(|error| io("list a replica", error))?;
        let files: BTreeMap<u32, bool> = names.iter().filter_map(|name| parse_segment_name(name)).collect();
        let manifest = match Manifest::load(&*volume.disk, &dir) {
            Ok(Some(manifest)) if manifest.container() == Some(id) => manifest,
            Ok(None) if files.is_empty() => {
                // A crash while it was made: nothing was written to it.
                volume.disk.remove_dir_all(&dir).map_err(|error| io("remove an empty replica", error))?;
                continue;
            }
            Ok(_) => lost_manifest(volume, id, "its manifest is missing or another's")?,
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                lost_manifest(volume, id, "its manifest is damaged")?
            }
            Err(error) if is_unreadable(&error) => lost_manifest(volume, id, "its manifest cannot be read")?,
            Err(error) => return Err(io("read a manifest", error)),
        };
        if manifest.importing {
            // ORDER: remembered before it is gone, or a late writer would begin another.
            let gone = volume.removed_dir(id);
            let renamed = volume.removed.add(id, now_ms).and_then(|()| volume.disk.rename(&dir, &gone));
            let renamed = renamed.and_then(|()| volume.disk.sync_dir(&volume.containers()));
            renamed.map_err(|error| io("remove a replica", error))?;
            remove(volume, id, &gone)?;
            continue;
        }
        here.insert(id);
        replicas.push(replay::open_replica(volume, id, dir, manifest, files, now_ms)?);
    }
    forget_others(volume, &here)?;
    volume.index.store().flush().map_err(failed)?;
    Ok(replicas)
}

/// Removes what a crash left of a replica that is worth nothing.
fn remove(volume: &DiskVolume, id: ContainerId, dir: &Path) -> Result<(), Error> {
    forget_rows(volume, id)?;
    let removed = volume.disk.remove_dir_all(dir);
    removed.map_err(|error| volume.write_error("remove a replica", &error))
}

/// Writes one that says so.
fn lost_manifest(volume: &DiskVolume, id: ContainerId, why: &str) -> Result<Manifest, Error> {
    tracing::error!(container = %id, why, "a replica is quarantined");
    let manifest = Manifest { container: id.get(), unhealthy: why.to_owned(), ..Manifest::default() };
    let saved = manifest.save(&*volume.disk, &volume.container_dir(id));
    saved.map(|()| manifest).map_err(|error| volume.write_error("quarantine a replica", &error))
}

/// Rows of replicas whose folder is gone.
fn forget_others(volume: &DiskVolume, here: &BTreeSet<ContainerId>) -> Result<(), Error> {
    let store = volume.index.store();
    let rows = store
        .scan(COUNTS, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded, ozone_kvstore::Direction::Forward)
        .map_err(failed)?;
    let mut gone = Vec::new();
    for row in rows {
        let (key, _) = row.map_err(failed)?;
        let id = key[..].try_into().ok().map(u64::from_be_bytes).and_then(ContainerId::new);
        gone.extend(id.filter(|id| !here.contains(id)));
    }
    for id in gone {
        tracing::error!(container = %id, volume = %volume.path.display(), "the folder of a replica is gone; the replica is lost to this node");
        forget_rows(volume, id)?;
    }
    Ok(())
}
