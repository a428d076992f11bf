//! Finds each disk of the layout by what is written on it, wherever it is mounted. Nothing here writes to a disk.

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ozone_common::env::Env;
use ozone_common::id::{ClusterId, DiskVolumeId};
use ozone_datanode::offline::{self, MANAGER_DIRECTORY, Sighting};

use super::layout::{Disk, DiskLayout};
use crate::{Role, Settings};

/// Why a disk is not available at its path. As a text, it is a predicate with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// The directory is missing or has no disk volume.
    Gone,
    Hanging,
    Forbidden,
    Failed(String),
    Corrupt,
    GivenUp,
    OtherCluster(ClusterId),
    OtherDatanode,
}

impl Absence {
    /// Returns whether the directory holds something that may well be intact, so that an admin must look at it.
    pub const fn is_mistake(&self) -> bool {
        matches!(self, Self::Forbidden | Self::GivenUp | Self::OtherCluster(_) | Self::OtherDatanode)
    }
}

impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone => f.write_str(
                "has failed or is not mounted; mount it, or put in a new disk and run `ozone admin datanode disk replace`",
            ),
            Self::Hanging => f.write_str("does not respond; it is used again once it does"),
            Self::Forbidden => f.write_str("belongs to another user, as after a move; as root, run `ozone init`"),
            Self::Failed(error) => write!(f, "has failed: {error}"),
            Self::Corrupt => f.write_str("has a corrupt `VOLUME` file"),
            Self::GivenUp => f.write_str("holds a disk that was replaced or removed; mount the right one there"),
            Self::OtherCluster(cluster) => write!(f, "holds a disk of cluster {cluster}; mount the right one there"),
            Self::OtherDatanode => f.write_str("holds the disk of another datanode; mount the right one there"),
        }
    }
}

impl Settings {
    /// Returns each directory at which a disk of this host may be mounted: the layout's, and then the other listed
    /// ones.
    pub(crate) fn disk_paths(&self) -> Vec<PathBuf> {
        let mut paths: Vec<PathBuf> = Vec::new();
        for folder in self.disk_layout.disks.iter().flat_map(|disk| &disk.paths).chain(&self.cluster.disks) {
            if !paths.contains(&folder.path) {
                paths.push(folder.path.clone());
            }
        }
        paths
    }

    /// Returns whether `path` has a disk volume of this host, which a later layout may have added.
    pub(crate) fn has_own_disk_at(&self, path: &Path, env: &Env) -> bool {
        let Some(owner) = offline::owner(path, env) else { return false };
        let lists_it = |layout: &DiskLayout| layout.disks.iter().any(|disk| disk.datanode == owner.datanode);
        let later = || DiskLayout::read(path, env).ok().flatten().filter(|it| self.disk_layout.is_older_than(it));
        lists_it(&self.disk_layout) || later().as_ref().is_some_and(lists_it)
    }

    /// Returns the disk volume of `disk` that is at `path`.
    pub(super) fn volume_at(&self, disk: &Disk, path: &Path, env: &Env) -> Result<DiskVolumeId, Absence> {
        self.recognize(disk, &offline::look(path, env), env)
    }

    fn recognize(&self, disk: &Disk, sighting: &Sighting, env: &Env) -> Result<DiskVolumeId, Absence> {
        let is_foreign = |cluster| self.disk_layout.cluster().is_some_and(|own| own != cluster);
        match sighting {
            Sighting::Volume { owner, .. } if is_foreign(owner.cluster) => Err(Absence::OtherCluster(owner.cluster)),
            Sighting::Volume { owner, .. } if owner.datanode != disk.datanode => Err(Absence::OtherDatanode),
            Sighting::Volume { id, .. } => {
                let is_retired = offline::is_retired(&self.datanode_directory(disk.number), *id, env);
                if is_retired { Err(Absence::GivenUp) } else { Ok(*id) }
            }
            Sighting::Nothing => Err(Absence::Gone),
            Sighting::Corrupt => Err(Absence::Corrupt),
            Sighting::Unreadable(error) => Err(match error.kind() {
                ErrorKind::TimedOut => Absence::Hanging,
                ErrorKind::PermissionDenied => Absence::Forbidden,
                _ => Absence::Failed(error.to_string()),
            }),
        }
    }

    /// Returns the layout with each disk at the path where it is now.
    ///
    /// A disk that has moved exchanges paths with the one that was there. An absent disk thus ends up at a path that
    /// holds no other disk of the layout, which is where an admin replaces it.
    pub(super) fn locate_disks(&self, env: &Env) -> DiskLayout {
        let mut layout = self.disk_layout.clone();
        let seen = Vec::from_iter(self.disk_paths().into_iter().map(|path| (offline::look(&path, env), path)));
        for (index, stored) in self.disk_layout.disks.iter().enumerate().filter(|(_, disk)| !disk.is_new) {
            let mut present: Vec<(DiskVolumeId, &Path)> = Vec::new();
            let mut hanging: Vec<&Path> = Vec::new();
            // If a volume is visible twice, as through a bind mount or in a copy, its present path wins.
            let own = seen.iter().filter(|(_, path)| stored.has(path));
            for (sighting, path) in own.chain(seen.iter().filter(|(_, path)| !stored.has(path))) {
                let is_drained = matches!(sighting, Sighting::Volume { is_drained: true, .. });
                match self.recognize(stored, sighting, env) {
                    Ok(id) if present.iter().all(|(other, _)| *other != id) && (stored.has(path) || !is_drained) => {
                        present.push((id, path));
                    }
                    Err(Absence::Hanging) if stored.has(path) => hanging.push(path),
                    _ => {}
                }
            }
            let is_kept = |path: &Path| hanging.contains(&path) || present.iter().any(|(_, other)| *other == path);
            for (_, path) in &present {
                let vacated = layout.disks[index].paths.iter().find(|folder| !is_kept(&folder.path));
                if let Some(vacated) = vacated.filter(|_| !layout.disks[index].has(path)).map(|it| it.path.clone()) {
                    layout.exchange(&vacated, path);
                }
            }
            // A pair is in the first of a disk's directories.
            let paths = &mut layout.disks[index].paths;
            let has_pair = |path: &Path| is_kept(path) && env.disk.exists(&path.join(MANAGER_DIRECTORY));
            if let Some(first) = paths.iter().position(|folder| paths.len() > 1 && has_pair(&folder.path)) {
                paths.swap(0, first);
            }
        }
        layout
    }

    /// Returns these settings with each disk at the path where it is now, for a command that runs before `ozone server`
    /// has found them.
    pub fn with_located_disks(mut self, env: &Env) -> Self {
        self.disk_layout = self.locate_disks(env);
        self.place_first_pair();
        self
    }

    /// Returns the directories on `cluster.disks` that `role` uses.
    pub fn disk_directories(&self, role: Role) -> Vec<PathBuf> {
        let paths = self.disk_of(role).into_iter().flat_map(|disk| &disk.paths).map(|folder| folder.path.clone());
        paths.take(if role.is_manager() { 1 } else { usize::MAX }).collect()
    }
}

impl DiskLayout {
    /// Gives whatever is at one of two paths the other one.
    fn exchange(&mut self, one: &Path, other: &Path) {
        let used = self.disks.iter_mut().flat_map(|disk| &mut disk.paths).map(|folder| &mut folder.path);
        for path in used.chain(&mut self.removed) {
            if path == one {
                *path = other.to_owned();
            } else if path == other {
                *path = one.to_owned();
            }
        }
    }
}
