//! Follows the removal of a disk and the retirement of a pair. All functions block on disk I/O.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ozone_common::env::Env;
use ozone_datanode::offline::{self, Sighting};

use super::devices::overlap;
use super::layout::{DiskLayout, Source};
use super::{host_error, io_error};
use crate::permissions::data_directories;
use crate::{Error, Role, Settings};

/// A change of the layout that `ozone server` makes once it has stopped [`DiskChange::roles`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskChange {
    /// Deletes a pair that has left its groups.
    Retire(u32),
    /// Moves a pair off a disk that an admin has removed.
    Move(u32),
    /// Starts a pair whose disk has failed empty on another disk, where it copies its groups' state.
    Rebuild {
        /// The pair's number.
        pair: u32,
        /// The number of its new disk.
        disk: u32,
    },
    /// Moves a pair whose disk is full to another disk, with its files.
    Evacuate {
        /// The pair's number.
        pair: u32,
        /// The number of its new disk.
        disk: u32,
    },
    /// Drops a removed directory of the disk with this number, and with the last one its datanode.
    Remove(u32, PathBuf),
}

/// Returns the directories of `role` that are not disk volumes.
fn directories(role: Role, settings: &Settings) -> Vec<PathBuf> {
    let data = data_directories(role, settings).pop().map(|(path, _)| path);
    data.into_iter().chain(settings.certificate_directory(role)).collect()
}

/// Renames `path` if it exists, so that its name can be used again.
fn set_aside(path: &Path, env: &Env) -> Result<(), Error> {
    if !env.disk.exists(path) {
        return Ok(());
    }
    let renamed = env.disk.rename(path, &path.with_added_extension(format!("removed-{}", env.clock.now_ms())));
    renamed.and_then(|()| env.disk.sync_dir(path.parent().unwrap_or(path))).map_err(io_error(path))
}

fn copy_directory(from: &Path, to: &Path, env: &Env) -> io::Result<()> {
    env.disk.create_dir_all(to)?;
    for name in env.disk.list(from)? {
        let (from, to) = (from.join(&name), to.join(&name));
        match from.is_dir() {
            true => copy_directory(&from, &to, env)?,
            false => fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all())?,
        }
    }
    env.disk.sync_dir(to)
}

impl DiskChange {
    /// Returns the roles that must be stopped during the change.
    pub fn roles(&self, settings: &Settings) -> Vec<Role> {
        match *self {
            Self::Retire(pair) | Self::Move(pair) | Self::Rebuild { pair, .. } | Self::Evacuate { pair, .. } => {
                vec![Role::Om(pair), Role::Scm(pair)]
            }
            Self::Remove(number, _) => {
                let is_last = settings.disk_layout.disk(number).is_some_and(|disk| disk.paths.len() == 1);
                Vec::from_iter(is_last.then_some(Role::Datanode(number)))
            }
        }
    }

    /// Makes the change, and returns the settings with the new layout. An interrupted call can be repeated.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written.
    pub fn apply(&self, settings: &Settings, env: &Env) -> Result<Settings, Error> {
        let mut layout = settings.disk_layout.clone();
        let roles = self.roles(settings);
        let old = roles.iter().flat_map(|role| directories(*role, settings));
        match self {
            Self::Retire(number) => {
                // The files include the root's key, and a member that has left never needs them again.
                let is_live = settings.is_on_live_disk(Role::Scm(*number), env);
                let old = settings.pair_directory(Role::Scm(*number)).map_or_else(|| old.collect(), |pair| vec![pair]);
                for path in old.iter().filter(|path| is_live && env.disk.exists(path)) {
                    env.disk.remove_dir_all(path).map_err(io_error(path))?;
                }
                for pair in layout.pairs.iter_mut().filter(|pair| pair.number == *number) {
                    pair.is_retired = true;
                    pair.disk = pair.disk.filter(|_| !is_live);
                }
                settings.store_layout(layout, env)
            }
            Self::Move(number) => {
                layout.move_pair(*number, settings, env);
                // The pair of a disk that has failed starts empty, and copies its groups' state.
                let is_intact = settings.disk_for(Role::Scm(*number)).is_some_and(|it| offline::is_drained(it.0, env));
                settings.relocate_pair(*number, layout, is_intact, env)
            }
            Self::Rebuild { pair, disk } | Self::Evacuate { pair, disk } => {
                let left = layout.disk_of_pair(*pair).map(|left| left.number);
                layout.disks.iter_mut().filter(|it| Some(it.number) == left).for_each(|it| it.has_stale_pair = true);
                layout.place_pair(*pair, Some(*disk));
                let keeps_files = matches!(self, Self::Evacuate { .. });
                if keeps_files {
                    // Another disk may have been mounted in its place since the change was planned.
                    settings.admit(Role::Scm(*pair), env)?;
                }
                settings.relocate_pair(*pair, layout, keeps_files, env)
            }
            Self::Remove(number, path) => {
                if layout.disk(*number).is_some_and(|disk| disk.path() == path) {
                    let retired = layout.pairs.iter_mut().filter(|pair| pair.is_retired && pair.disk == Some(*number));
                    retired.for_each(|pair| pair.disk = None);
                }
                layout.disks.iter_mut().for_each(|disk| disk.paths.retain(|folder| folder.path != *path));
                layout.disks.retain(|disk| !disk.paths.is_empty());
                layout.removed.push(path.clone());
                // ORDER: the layout comes first, or the datanode would be created again. It would then report its disk.
                let changed = settings.store_layout(layout, env)?;
                old.into_iter().try_for_each(|path| set_aside(&path, env)).map(|()| changed)
            }
        }
    }
}

impl DiskLayout {
    /// Gives a pair the best disk that has none, or else `cluster.data`.
    fn move_pair(&mut self, number: u32, settings: &Settings, env: &Env) {
        self.place_pair(number, self.free_disks(number, settings, env).first().copied());
    }

    /// Returns the disks that could take the pair `number`, the best first. They share no device with another pair.
    pub(super) fn free_disks(&self, number: u32, settings: &Settings, env: &Env) -> Vec<u32> {
        let others = self.active_pairs().filter(|pair| pair.number != number);
        let taken = Vec::from_iter(others.flat_map(|pair| self.parts_of_pair(pair.number, settings, env)));
        let places = self.places(settings, env).into_iter().filter(|place| !overlap(&place.parts, &taken));
        let is_free = |disk: &u32| self.pairs.iter().all(|pair| pair.disk != Some(*disk));
        places.filter_map(|place| place.disk).filter(is_free).collect()
    }

    fn place_pair(&mut self, number: u32, disk: Option<u32>) {
        self.pairs.iter_mut().filter(|pair| pair.number == number).for_each(|pair| pair.disk = disk);
        self.disks.iter_mut().filter(|it| Some(it.number) == disk).for_each(|it| it.has_stale_pair = false);
    }
}

impl Settings {
    /// Prepares the directories that the stopped pair `number` has in `layout`, and then stores that layout. With
    /// `keeps_files`, they get a copy of the pair's files, which are then set aside. Otherwise they are empty.
    fn relocate_pair(&self, number: u32, layout: DiskLayout, keeps_files: bool, env: &Env) -> Result<Self, Error> {
        let mut moved = Self { disk_layout: layout.clone(), ..self.clone() };
        if number == 1 {
            let data = self.data_directory();
            moved.om.data = data.join("om");
            moved.scm.data = data.join("scm");
        }
        let all = |settings: &Self| [Role::Om(number), Role::Scm(number)].map(|it| directories(it, settings)).concat();
        let volume = || match self.disk_for(Role::Scm(number)).map(|(path, _)| offline::look(path, env)) {
            Some(Sighting::Volume { id, .. }) => Some(id),
            _ => None,
        };
        let source = keeps_files.then(volume);
        let mut copies = Vec::new();
        let copy = || {
            let guarded = moved.env_for(Role::Scm(number), env)?;
            for (from, to) in all(self).into_iter().zip(all(&moved)) {
                set_aside(&to, &guarded)?;
                if keeps_files && env.disk.exists(&from) {
                    copies.push(to.clone());
                    copy_directory(&from, &to, &guarded).map_err(io_error(&from))?;
                }
            }
            if source.is_some_and(|source| source.is_none() || source != volume()) {
                return Err(Error::Host("a metadata disk was unmounted while its files were being copied".to_owned()));
            }
            Self { disk_layout: self.disk_layout.clone(), ..moved.clone() }.store_layout(layout, env)
        };
        let outcome = copy();
        // Each retry would otherwise set another copy aside, until the disk is full.
        for path in copies.iter().filter(|path| outcome.is_err() && env.disk.exists(path)) {
            env.disk.remove_dir_all(path).map_err(io_error(path))?;
        }
        // The copy has the same member IDs. With an older layout, the old files would vote a second time.
        for path in all(self).iter().filter(|_| keeps_files && outcome.is_ok()) {
            // ORDER: the layout is stored, so the move must not fail any more.
            if let Err(error) = set_aside(path, env) {
                tracing::warn!(%error, "failed to rename the old files of a pair that has moved");
            }
        }
        outcome
    }

    /// Returns settings in which a pair has a working disk. If none has, the first pair moves to another disk, or else
    /// to `cluster.data`. [`Self::set_up_disks`] stores the change.
    pub fn with_live_pair(mut self, env: &Env) -> Self {
        if !self.instances(Role::Scm(1)).into_iter().any(|role| self.is_on_live_disk(role, env)) {
            let mut layout = DiskLayout { source: Source::Recovered, ..self.disk_layout.clone() };
            layout.move_pair(1, &self, env);
            (self.om.data, self.scm.data) = (self.data_directory().join("om"), self.data_directory().join("scm"));
            self.disk_layout = layout;
        }
        self
    }

    fn retirement_marker(&self, pair: u32) -> PathBuf {
        self.data_directory().join(format!("RETIRED-{pair}"))
    }

    /// Makes `ozone server` stop one of [`Self::extra_pairs`] for good, and delete its files. Both of its members must
    /// have left their groups.
    ///
    /// # Errors
    /// Fails if the marker cannot be written.
    pub fn retire_pair(&self, pair: u32, env: &Env) -> Result<(), Error> {
        let marker = self.retirement_marker(pair);
        env.disk.write_atomic(&marker, b"").map_err(io_error(&marker))
    }

    /// Returns the next change that the layout needs.
    ///
    /// # Errors
    /// Fails if the state of a datanode cannot be read.
    pub fn next_disk_change(&self, env: &Env) -> Result<Option<DiskChange>, Error> {
        if let Some(pair) = self.extra_pairs().into_iter().find(|pair| env.disk.exists(&self.retirement_marker(*pair)))
        {
            return Ok(Some(DiskChange::Retire(pair)));
        }
        for disk in &self.disk_layout.disks {
            let record = offline::read(&self.datanode_directory(disk.number), env).map_err(host_error)?;
            // Another of the datanode's volumes may have been mounted in place of the removed one.
            let is_removed = |path: &PathBuf| disk.has(path) && self.volume_at(disk, path, env).is_err();
            let Some(path) = record.into_iter().flat_map(|record| record.removed).find(is_removed) else { continue };
            let pair =
                self.disk_layout.active_pairs().find(|pair| pair.disk == Some(disk.number) && path == disk.path());
            return Ok(Some(pair.map_or(DiskChange::Remove(disk.number, path), |pair| DiskChange::Move(pair.number))));
        }
        Ok(None)
    }
}
