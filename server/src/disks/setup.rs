//! Creates a host's disk volumes, and decides whether a process may use its disk. All functions block on disk I/O.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::PathBuf;

use ozone_common::env::Env;
use ozone_common::id::{ClusterId, DatanodeId, DiskVolumeId};
use ozone_common::peer::load_secret;
use ozone_datanode::offline::{self, Owner};

use super::assign::Assignment;
use super::layout::{Disk, DiskLayout, FILE, Source};
use super::locate::Absence;
use super::{host_error, io_error};
use crate::{Error, HostCertificates, Role, Settings};

/// The file in `cluster.data` that says, in one line each, why a listed directory is not used.
const UNUSED_FILE: &str = "unused-disks";

/// If the caller is root, creates the directories of the new disks for the owner of `cluster.data`. Call this before
/// [`crate::become_owner`].
///
/// # Errors
/// Fails if a directory cannot be created, or its owner cannot be changed.
pub fn create_disk_directories(settings: &Settings, env: &Env) -> Result<(), Error> {
    if !settings.has_disks() || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let Some(owner) = settings.data_directory().ancestors().find_map(|path| path.metadata().ok()) else {
        return Ok(());
    };
    let layout = Assignment::new(settings, env)?.layout;
    let is_stored = |path: &PathBuf| {
        let known = &settings.disk_layout;
        let mut stored = known.disks.iter().chain(&layout.disks).filter(|disk| !disk.is_new);
        known.source != Source::Planned && stored.any(|disk| disk.has(path))
    };
    let listed = settings.cluster.disks.iter().map(|folder| &folder.path);
    let paths = listed.filter(|path| layout.disks.iter().any(|disk| disk.has(path)));
    // Only a directory that the admin lists, and that has no data, changes its owner.
    for path in paths.filter(|path| !is_stored(path) && matches!(offline::examine(path, &[], env), Ok(None))) {
        let created = env.disk.create_dir_all(path).and_then(|()| chown(path, Some(owner.uid()), Some(owner.gid())));
        created.map_err(io_error(path))?;
    }
    Ok(())
}

impl DiskLayout {
    /// Checks that the disks belong to no other cluster than `cluster`.
    ///
    /// # Errors
    /// Returns [`Error::Host`] otherwise.
    pub fn require_cluster(&self, cluster: ClusterId, env: &Env) -> Result<(), Error> {
        let owners = self.disks.iter().filter(|_| self.source == Source::Planned);
        let clusters = owners.filter_map(|disk| offline::owner(disk.path(), env)).map(|owner| owner.cluster);
        match self.cluster().into_iter().chain(clusters).find(|other| *other != cluster) {
            Some(other) => {
                Err(Error::Host(format!("cluster.disks: the disks belong to cluster {other}, not to {cluster}")))
            }
            None => Ok(()),
        }
    }
}

impl Settings {
    /// Checks that every entry of `cluster.disks` can be used.
    ///
    /// # Errors
    /// Returns [`Error::Host`] with the reason for each one that cannot.
    pub fn check_disks(&self, env: &Env) -> Result<(), Error> {
        let errors = self.disk_errors(env);
        if errors.is_empty() { Ok(()) } else { Err(Error::Host(errors.join("; "))) }
    }

    pub(crate) fn disk_errors(&self, env: &Env) -> Vec<String> {
        Assignment::new(self, env).map_or_else(|error| vec![error.to_string()], |assignment| assignment.errors)
    }

    /// Stores the layout with all of `cluster.disks`, and creates the new datanodes with their disk volumes. The host
    /// must have its credentials. Returns the settings with that layout, and why a listed directory is not used. An
    /// interrupted call can be repeated.
    ///
    /// # Errors
    /// Fails if the layout cannot be stored or belongs to another cluster, or if a first layout would lack a disk.
    pub fn set_up_disks(&self, env: &Env) -> Result<(Self, Vec<String>), Error> {
        let Assignment { mut layout, mut errors } = Assignment::new(self, env)?;
        if layout.source == Source::Planned && !errors.is_empty() {
            return Err(Error::Host(errors.join("; ")));
        }
        if !layout.is_in_use() {
            return Ok((self.clone(), errors));
        }
        let cluster = self.cluster_id(env)?;
        layout.require_cluster(cluster, env)?;
        layout.cluster = cluster.to_string();
        layout.rename(&self.cluster.host);
        // ORDER: the datanodes' IDs are stored before their disks have them.
        let planned = self.store_layout(layout, env)?;
        let mut layout = planned.disk_layout.clone();
        for disk in &mut layout.disks {
            let data = planned.datanode_directory(disk.number);
            let paths: Vec<PathBuf> = disk.paths.iter().map(|folder| folder.path.clone()).collect();
            let owner = Owner { cluster, datanode: disk.datanode };
            // A disk whose setup has failed may have been unmounted since.
            let mounted = paths.iter().filter(|_| disk.is_new).try_for_each(|path| planned.check_mounted(path, env));
            let create = |()| offline::create(&data, &paths, &owner, disk.is_new, env).map_err(|error| error.message);
            match mounted.and_then(create) {
                Ok(()) => disk.is_new = false,
                Err(error) => errors.push(format!("cluster.disks: {error}")),
            }
        }
        Ok((planned.store_layout(layout, env)?, errors))
    }

    /// Stores why listed directories are not used, for [`Self::unused_disks`]. `errors` are those of
    /// [`Self::set_up_disks`].
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn record_unused_disks(&self, errors: &[String], env: &Env) -> Result<(), Error> {
        let refused = errors.iter().map(|error| error.trim_start_matches("cluster.disks: ").replace('\n', " "));
        let mistaken = self.disk_layout.disks.iter().filter_map(|disk| {
            let absence = self.live_volume(disk, env).err().filter(Absence::is_mistake)?;
            Some(format!("`{}` {absence}", disk.path().display()))
        });
        let lines = Vec::from_iter(refused.chain(mistaken));
        if lines == self.unused_disks(env) {
            return Ok(());
        }
        let path = self.data_directory().join(UNUSED_FILE);
        env.disk.write_atomic(&path, lines.join("\n").as_bytes()).map_err(io_error(&path))
    }

    /// Returns a clause with the path and the reason for each directory of `cluster.disks` that `ozone server` refuses
    /// to use. Accesses only `cluster.data`.
    pub fn unused_disks(&self, env: &Env) -> Vec<String> {
        // The file exists only once there has been such a directory.
        let bytes = env.disk.read(&self.data_directory().join(UNUSED_FILE)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()
    }

    /// Returns these settings with the disks and the layout of `other`.
    pub fn with_disks_of(&self, other: &Self) -> Self {
        let mut settings = Self { disk_layout: other.disk_layout.clone(), ..self.clone() };
        settings.cluster.disks.clone_from(&other.cluster.disks);
        settings.place_first_pair();
        settings
    }

    /// Stores `layout` unless it is the stored one, and returns the settings with it.
    pub(super) fn store_layout(&self, mut layout: DiskLayout, env: &Env) -> Result<Self, Error> {
        if layout != self.disk_layout || layout.source != Source::Stored {
            layout.version += 1;
            layout.source = Source::Stored;
            let data = self.data_directory();
            layout.write(data, env).map_err(io_error(&data.join(FILE)))?;
        }
        let mut settings = Self { disk_layout: layout, ..self.clone() };
        settings.place_first_pair();
        Ok(settings)
    }

    /// Returns the cluster of this host's credentials.
    ///
    /// # Errors
    /// Fails if the host has none.
    pub fn cluster_id(&self, env: &Env) -> Result<ClusterId, Error> {
        match HostCertificates::new(self, env) {
            Some(certificates) => certificates.cluster().map_err(host_error),
            None => Ok(load_secret(&self.cluster.secret_file).map_err(|error| Error::Host(error.to_string()))?.cluster),
        }
    }

    /// Returns the ID of a datanode of `cluster.disks`.
    pub(crate) fn datanode_id(&self, role: Role) -> Option<DatanodeId> {
        self.disk_of(role).filter(|_| !role.is_manager()).map(|disk| disk.datanode)
    }

    pub(super) fn live_volume(&self, disk: &Disk, env: &Env) -> Result<DiskVolumeId, Absence> {
        self.volume_at(disk, disk.path(), env)
    }

    /// Returns whether the directories of `role` may be used. They may not if it is an OM or an SCM whose disk is not
    /// mounted, or was replaced without `disk replace`.
    pub fn is_on_live_disk(&self, role: Role, env: &Env) -> bool {
        let disk = self.disk_of(role).filter(|_| role.is_manager());
        disk.is_none_or(|disk| disk.is_new || self.live_volume(disk, env).is_ok())
    }

    /// Checks that `role` may run. Returns the disk volume that stores an OM or an SCM, which may run for as long as
    /// the result stays the same.
    ///
    /// # Errors
    /// Returns [`Error::Host`] with what the role waits for.
    pub fn admit(&self, role: Role, env: &Env) -> Result<Option<DiskVolumeId>, Error> {
        let Some(disk) = self.disk_of(role) else { return Ok(None) };
        let refuse = |state: &str| Error::Host(format!("the disk `{}` {state}", disk.path().display()));
        if disk.is_new {
            return Err(refuse("is not set up; correct the error in the log of `ozone server`"));
        }
        role.is_manager().then(|| self.live_volume(disk, env).map_err(|why| refuse(&why.to_string()))).transpose()
    }

    /// Returns the environment for `role`. An OM or an SCM on one of `cluster.disks` cannot use it to create a file once
    /// that disk is gone.
    ///
    /// # Errors
    /// See [`Self::admit`].
    pub fn env_for(&self, role: Role, env: &Env) -> Result<Env, Error> {
        Ok(match self.admit(role, env)?.zip(self.disk_of(role)) {
            Some((volume, disk)) => offline::guarded(disk.path(), volume, env),
            None => env.clone(),
        })
    }

    /// If the disk of a datanode is available, updates its copy of the layout, and deletes a pair that was retired while
    /// the disk was absent.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn update_disk(&self, role: Role, env: &Env) -> Result<(), Error> {
        let Some(disk) = self.disk_of(role).filter(|_| !role.is_manager()) else { return Ok(()) };
        let Ok(volume) = self.live_volume(disk, env) else { return Ok(()) };
        let is_retired = self.disk_layout.pairs.iter().any(|pair| pair.is_retired && pair.disk == Some(disk.number));
        let pair = disk.path().join(offline::MANAGER_DIRECTORY);
        let removed = if is_retired && env.disk.exists(&pair) { env.disk.remove_dir_all(&pair) } else { Ok(()) };
        let written = match DiskLayout::read(disk.path(), env) {
            // The host adopts that copy instead.
            Ok(Some(copy)) if self.disk_layout.is_older_than(&copy) => Ok(()),
            _ => self.disk_layout.write(disk.path(), &offline::guarded(disk.path(), volume, env)),
        };
        removed.map_err(io_error(&pair)).and(written.map_err(io_error(disk.path())))
    }
}
