//! The identity file of the data directory: the cluster ID, the datanode ID and the disk volumes that were in use.
//!
//! ```text
//! ozone-datanode 1
//! cluster 6f0c…
//! datanode 91ab…
//! volume /disk1
//! ```
//! Each disk volume also stores its own identity. The volumes are listed here so that an empty mount point is not
//! mistaken for a new disk. Otherwise all its data would count as lost, although the disk is merely not mounted.
//!
//! If the data directory is lost, the datanode takes its ID back from the volumes. It then has no marks, so the SCM
//! counts it as rolled back, and no volume history, so it does not vouch for containers that it lacks.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use ozone_common::env::Env;
use ozone_common::id::{ClusterId, DatanodeId};
use ozone_common::{Error, Result};

use crate::state_file;
use crate::types::Owner;
use crate::volume::identity::last_owner;

const FILE: &str = "DATANODE";
const HEADER: &str = "ozone-datanode 1";

/// The persistent identity of this datanode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Identity {
    cluster: ClusterId,
    /// Generated at the first startup.
    pub datanode: DatanodeId,
    /// Directories of all disk volumes that have ever been in use.
    volumes: BTreeSet<String>,
}

impl Identity {
    /// Loads the identity from the directory `data`. If `data` is missing or contains only the mount points of
    /// `folders`, takes the identity from the disk volumes in `folders`, or creates one if there are none.
    ///
    /// # Errors
    /// Fails with a one-line message if the directory belongs to another cluster or role, or cannot be accessed, or if
    /// the volumes do not belong to one datanode of this cluster.
    pub fn load_or_create(env: &Env, data: &Path, folders: &[PathBuf], cluster: ClusterId) -> Result<Self> {
        let fail = |reason: &dyn Display| directory_error(data, reason);
        let path = data.join(FILE);
        let stored = if env.disk.exists(&path) { Some(Self::load(env, data, cluster)?) } else { None };
        if stored.is_none() {
            let names = if env.disk.exists(data) { env.disk.list(data).map_err(|e| fail(&e))? } else { Vec::new() };
            // Disk volumes may already be mounted inside the directory. Their own identity is checked later.
            let is_ours = |name: &String| {
                ["lost+found", "DATANODE.tmp", ozone_common::spare::FILE].contains(&name.as_str())
                    || folders.iter().any(|dir| dir.starts_with(data.join(name)))
            };
            if let Some(name) = names.iter().find(|name| !is_ours(name)) {
                return Err(fail(&format!("is not a datanode directory: it contains `{name}`")));
            }
        }
        // An identity that has never had a volume has never registered. It is left by a start that failed, for example
        // because the volumes were not accessible.
        let previous =
            if stored.as_ref().is_none_or(Self::is_new) { volume_owner(env, folders, cluster)? } else { None };
        let identity = match (stored, previous) {
            (Some(stored), previous) if previous.is_none_or(|id| id == stored.datanode) => return Ok(stored),
            (_, Some(datanode)) => {
                tracing::warn!(%datanode, "the data directory is new; taking the datanode's ID from its disk volumes");
                // An empty directory may be the mount point of a further volume, so it must not become a new one.
                let volumes = folders.iter().map(|dir| dir.to_string_lossy().into_owned()).collect();
                Self { cluster, datanode, volumes }
            }
            (_, None) => Self { cluster, datanode: DatanodeId::random(&*env.rng), volumes: BTreeSet::new() },
        };
        env.disk.create_dir_all(data).map_err(|e| fail(&e))?;
        env.disk.write_atomic(&path, identity.encode().as_bytes()).map_err(|e| fail(&e))?;
        Ok(identity)
    }

    /// Creates the identity of a datanode that has the disk volumes in `folders`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn create(env: &Env, data: &Path, owner: &Owner, folders: impl Iterator<Item = PathBuf>) -> Result<()> {
        Self { cluster: owner.cluster, datanode: owner.datanode, volumes: BTreeSet::new() }
            .record_volumes(env, data, folders)
    }

    /// Returns the identity in the directory `data`, if it has one.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt.
    pub fn find(env: &Env, data: &Path) -> Result<Option<Self>> {
        env.disk.exists(&data.join(FILE)).then(|| Self::read(env, data)).transpose()
    }

    /// Returns the datanode and its cluster.
    pub const fn owner(&self) -> Owner {
        Owner { cluster: self.cluster, datanode: self.datanode }
    }

    fn read(env: &Env, data: &Path) -> Result<Self> {
        let fail = |reason: &dyn Display| directory_error(data, reason);
        let path = data.join(FILE);
        let bytes = state_file::read(&*env.disk, &path).map_err(|e| fail(&e))?;
        Self::parse(&bytes).ok_or_else(|| {
            fail(&format!(
                "the file `{FILE}` is corrupt; move the files of this directory aside, but keep the disk volumes, \
                 from which the datanode then takes its ID"
            ))
        })
    }

    fn load(env: &Env, data: &Path, cluster: ClusterId) -> Result<Self> {
        let found = Self::read(env, data)?;
        if found.cluster != cluster {
            return Err(directory_error(data, &format!("belongs to cluster {}, not to {cluster}", found.cluster)));
        }
        Ok(found)
    }

    /// Returns whether no disk volume has ever been in use.
    pub fn is_new(&self) -> bool {
        self.volumes.is_empty()
    }

    /// Returns whether the directory has ever been a disk volume of this datanode.
    pub fn was_used(&self, path: &Path) -> bool {
        self.volumes.iter().any(|volume| Path::new(volume) == path)
    }

    /// Returns the directories that have ever been disk volumes of this datanode.
    pub fn volumes(&self) -> impl Iterator<Item = PathBuf> {
        self.volumes.iter().map(PathBuf::from)
    }

    /// Adds the disk volumes that are now in use to the identity file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn record_volumes(&mut self, env: &Env, data: &Path, folders: impl Iterator<Item = PathBuf>) -> Result<()> {
        let before = self.volumes.len();
        self.volumes.extend(folders.map(|dir| dir.to_string_lossy().into_owned()));
        if self.volumes.len() > before {
            state_file::write(&*env.disk, &data.join(FILE), self.encode().as_bytes())
                .map_err(|e| directory_error(data, &e))?;
        }
        Ok(())
    }

    fn encode(&self) -> String {
        let mut text = format!("{HEADER}\ncluster {}\ndatanode {}\n", self.cluster, self.datanode);
        for dir in &self.volumes {
            text.push_str(&format!("volume {dir}\n"));
        }
        text
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut lines = std::str::from_utf8(bytes).ok()?.lines();
        if lines.next()? != HEADER {
            return None;
        }
        let cluster = lines.next()?.strip_prefix("cluster ")?.parse().ok()?;
        let datanode = lines.next()?.strip_prefix("datanode ")?.parse().ok()?;
        let volumes = lines.map(|line| line.strip_prefix("volume ").map(str::to_owned));
        Some(Self { cluster, datanode, volumes: volumes.collect::<Option<_>>()? })
    }
}

/// Returns the datanode to which the disk volumes in `folders` belong, or `None` if there are no volumes.
///
/// LIMIT: a disk that hangs at this point blocks startup.
fn volume_owner(env: &Env, folders: &[PathBuf], cluster: ClusterId) -> Result<Option<DatanodeId>> {
    let mut first: Option<(&PathBuf, DatanodeId)> = None;
    for dir in folders {
        let Some(owner) = last_owner(&*env.disk, dir) else { continue };
        let (first_dir, datanode) = *first.get_or_insert((dir, owner.datanode));
        let reason = if owner.cluster != cluster {
            format!("belongs to cluster {}, not to {cluster}", owner.cluster)
        } else if owner.datanode != datanode {
            format!(
                "belongs to datanode {}, but `{}` to datanode {datanode}; list only the volumes of one datanode in \
                 `datanode.volumes`",
                owner.datanode,
                first_dir.display()
            )
        } else {
            continue;
        };
        return Err(Error::invalid(format!("disk volume `{}` {reason}", dir.display())));
    }
    Ok(first.map(|(_, datanode)| datanode))
}

fn directory_error(data: &Path, reason: &dyn Display) -> Error {
    Error::invalid(format!("datanode directory `{}`: {reason}", data.display()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;
    use ozone_common::id::DiskVolumeId;
    use proptest::prelude::*;

    use super::*;
    use crate::types::Admission;
    use crate::volume::identity as volume;

    const OURS: ClusterId = ClusterId::from_bytes([1; 16]);

    fn env() -> Env {
        Env { disk: Arc::new(MemDisk::new()), ..Env::system() }
    }

    fn load(env: &Env, data: &str, volumes: &[&str], cluster: ClusterId) -> Result<Identity> {
        let folders: Vec<PathBuf> = volumes.iter().map(PathBuf::from).collect();
        Identity::load_or_create(env, Path::new(data), &folders, cluster)
    }

    fn assert_rejected(env: &Env, data: &str, volumes: &[&str], cluster: ClusterId, expected: &str) {
        let error = load(env, data, volumes, cluster).unwrap_err();
        assert!(error.message.contains(expected) && !error.message.contains('\n'), "{error}");
    }

    #[test]
    fn creates_identity_once_and_rejects_foreign_directories() {
        let env = env();
        let created = load(&env, "/dn", &["/dn/volume"], OURS).unwrap();
        assert!(created.is_new());
        assert_eq!(load(&env, "/dn", &["/dn/volume"], OURS).unwrap(), created);
        assert_ne!(load(&env, "/dn2", &[], OURS).unwrap().datanode, created.datanode);
        assert_rejected(&env, "/dn", &[], ClusterId::from_bytes([2; 16]), "`/dn`: belongs to cluster 01010101-");
        env.disk.create_dir_all(Path::new("/other")).unwrap();
        env.disk.write_atomic(Path::new("/other/OM"), b"x").unwrap();
        assert_rejected(&env, "/other", &[], OURS, "is not a datanode directory: it contains `OM`");
        assert_eq!(env.disk.list(Path::new("/other")).unwrap(), ["OM"]);
        env.disk.write_atomic(Path::new("/dn/DATANODE"), b"ozone-datanode 2\n").unwrap();
        assert_rejected(&env, "/dn", &[], OURS, "`DATANODE` is corrupt");
    }

    #[test]
    fn allows_mount_points_in_a_new_data_directory() {
        let env = env();
        for dir in ["/dn/lost+found", "/dn/disks/1", "/dn/disks/2"] {
            env.disk.create_dir_all(Path::new(dir)).unwrap();
        }
        assert_rejected(&env, "/dn", &["/dn/volume"], OURS, "it contains `disks`");
        load(&env, "/dn", &["/dn/disks/1", "/dn/disks/2"], OURS).unwrap();
    }

    #[test]
    fn remembers_the_volumes_that_were_in_use() {
        let env = env();
        let mut identity = load(&env, "/dn", &["/disk1"], OURS).unwrap();
        identity.record_volumes(&env, Path::new("/dn"), ["/disk1".into(), "/disk2/".into()].into_iter()).unwrap();
        let identity = load(&env, "/dn", &["/disk1", "/disk3"], OURS).unwrap();
        let was_used = ["/disk1", "/disk2", "/disk3"].map(|path| identity.was_used(Path::new(path)));
        assert_eq!(was_used, [true, true, false]);
    }

    #[test]
    fn takes_a_lost_identity_from_volumes_that_agree() {
        let env = env();
        let owner = |datanode| Owner { cluster: OURS, datanode: DatanodeId::from_bytes([datanode; 16]) };
        for (dir, datanode) in [("/disk1", 5), ("/disk2", 5), ("/other", 6), ("/drained", 5)] {
            volume::create(&*env.disk, Path::new(dir), &owner(datanode), DiskVolumeId::random(&*env.rng)).unwrap();
        }
        volume::set_drained(&*env.disk, Path::new("/drained"), true).unwrap();
        assert_rejected(&env, "/dn", &["/disk1", "/other"], OURS, "but `/disk1` to datanode 05050505-");
        assert_rejected(&env, "/dn", &["/disk1"], ClusterId::from_bytes([2; 16]), "belongs to cluster 01010101-");
        assert!(!env.disk.exists(Path::new("/dn")));
        assert_ne!(load(&env, "/dn", &["/drained"], OURS).unwrap().datanode, owner(5).datanode);

        let identity = load(&env, "/dn", &["/unmounted", "/disk1", "/disk2"], OURS).unwrap();
        assert_eq!(identity.datanode, owner(5).datanode);
        assert!(!identity.is_new() && identity.was_used(Path::new("/unmounted")));
        assert_eq!(load(&env, "/dn", &["/other"], OURS).unwrap(), identity);

        let opens = || volume::load_or_create(&env, Path::new("/drained"), &owner(5), &Admission::default()).is_ok();
        assert!(!opens());
        volume::set_drained(&*env.disk, Path::new("/drained"), false).unwrap();
        assert!(opens());
    }

    proptest! {
        #[test]
        fn identity_round_trips(folders in prop::collection::btree_set("/[a-z0-9 ./-]{0,20}", 0..5)) {
            let identity = Identity { cluster: OURS, datanode: DatanodeId::from_bytes([3; 16]), volumes: folders };
            prop_assert_eq!(Identity::parse(identity.encode().as_bytes()), Some(identity));
        }

        #[test]
        fn arbitrary_files_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), good in 0..2_usize) {
            let file = [HEADER.as_bytes(), b"\n", &bytes[..]].concat();
            let _ = Identity::parse(&file[(1 - good) * (HEADER.len() + 1)..]);
        }
    }
}
