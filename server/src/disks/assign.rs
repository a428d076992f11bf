//! Extends a host's layout to the disks that the settings list. Nothing here writes to a disk.

use std::path::Path;

use ozone_common::env::Env;
use ozone_common::id::DatanodeId;
use ozone_common::media::Media;
use ozone_datanode::{VolumeFolder, offline};

use super::layout::{Disk, DiskLayout, Pair, Source};
use super::{DISKS_MAX, host_error};
use crate::paths::may_exist;
use crate::{Error, Role, Settings};

/// Returns the physical device on which `path` is, or would be created.
pub(super) fn device_of(path: &Path, env: &Env) -> Option<u64> {
    path.ancestors().find_map(|directory| env.disk.device(directory)).map(|device| device.physical)
}

/// A place for a pair: a disk, or `cluster.data`.
pub(super) struct Place {
    pub disk: Option<u32>,
    pub device: Option<u64>,
}

impl Disk {
    /// Returns the device, unless the disk is not mounted.
    pub(super) fn device(&self, env: &Env) -> Option<u64> {
        let is_own =
            |path: &&Path| self.is_new || offline::owner(path, env).is_some_and(|it| it.datanode == self.datanode);
        device_of(self.paths.iter().map(|folder| folder.path.as_path()).find(is_own)?, env)
    }

    fn is_ssd(&self, env: &Env) -> bool {
        let detected = || self.path().ancestors().find_map(|directory| env.disk.device(directory).map(|_| directory));
        match self.paths[0].media {
            Some(media) => media == Media::Ssd,
            None => detected().and_then(|directory| env.disk.is_rotational(directory)) == Some(false),
        }
    }
}

/// A layout that covers the listed disks.
pub(super) struct Assignment {
    pub layout: DiskLayout,
    /// Why a listed directory is not used.
    pub errors: Vec<String>,
}

impl Assignment {
    /// Extends the layout of `settings`. A directory that it already has keeps its datanode, and is not examined.
    ///
    /// # Errors
    /// Fails if the host has a datanode that cannot become one of the layout.
    pub fn new(settings: &Settings, env: &Env) -> Result<Self, Error> {
        let (listed, mut layout) = (&settings.cluster.disks, settings.disk_layout.clone());
        if !layout.is_in_use() && !listed.is_empty() {
            layout = first_layout(settings, env)?;
        }
        let is_listed = |path: &Path| listed.iter().any(|folder| folder.path == path);
        layout.removed.retain(|path| is_listed(path));
        let has_pair = |disk: &Disk| layout.pairs.iter().any(|pair| pair.disk == Some(disk.number));
        layout.disks.retain(|disk| !disk.is_new || is_listed(disk.path()) || has_pair(disk));
        let mut errors = Vec::new();
        for folder in listed {
            let mut known = layout.disks.iter_mut().flat_map(|disk| &mut disk.paths);
            if let Some(known) = known.find(|known| known.path == folder.path) {
                known.media = folder.media;
            } else if let Some(reason) = conflict(&folder.path, settings) {
                errors.push(format!("cluster.disks: `{}` {reason}", folder.path.display()));
            } else if !layout.removed.contains(&folder.path) {
                errors.extend(layout.add(folder, &is_listed, env).err().map(|error| format!("cluster.disks: {error}")));
            }
        }
        if layout.pairs.len() <= 1 && !layout.disks.is_empty() && settings.is_sole_manager() {
            layout.add_pairs(settings, env);
        }
        Ok(Self { layout, errors })
    }
}

/// Returns why a new directory would fail only after the host's setup has begun.
fn conflict(path: &Path, settings: &Settings) -> Option<&'static str> {
    let mut own = settings.cluster.certificates.as_deref().into_iter().chain([settings.data_directory()]);
    if own.any(|directory| directory.starts_with(path)) {
        return Some("would also hold the host's own files; use a new directory for the disk");
    }
    (path.is_symlink() && !path.exists()).then_some("is a link to nothing; is the disk mounted?")
}

/// Returns the layout of a host that has none in `cluster.data`.
fn first_layout(settings: &Settings, env: &Env) -> Result<DiskLayout, Error> {
    // A copy on a disk that fails is no worse than none.
    let copies = settings.cluster.disks.iter().filter_map(|folder| DiskLayout::read(&folder.path, env).ok().flatten());
    if let Some(copy) = copies.filter(|copy| copy.host == settings.cluster.host).max_by_key(|copy| copy.version) {
        return Ok(DiskLayout { source: Source::Recovered, ..copy });
    }
    let disks = match offline::read(&settings.datanode.data, env).map_err(host_error)? {
        None => Vec::new(),
        Some(record) if record.volumes.len() == 1 => {
            let paths = record.volumes.into_iter().map(VolumeFolder::from).collect();
            vec![Disk { number: 1, datanode: record.owner.datanode, paths, is_new: false }]
        }
        Some(record) => {
            return Err(Error::Settings(format!(
                "cluster.disks: this host has a datanode with {} disk volumes, which cannot be split; use \
                 `datanode.volumes`, or first remove all but one with `ozone admin datanode disk remove`",
                record.volumes.len()
            )));
        }
    };
    Ok(DiskLayout { disks, ..DiskLayout::default() })
}

impl DiskLayout {
    /// Gives a directory to the datanode that owns its contents or its device, or else to a new one.
    fn add(&mut self, folder: &VolumeFolder, is_listed: &dyn Fn(&Path) -> bool, env: &Env) -> Result<(), String> {
        let (path, others) = (&folder.path, self.disks.iter().flat_map(|disk| &disk.paths));
        let others: Vec<_> = others.map(|other| other.path.clone()).collect();
        let owner = offline::examine(path, &others, env).map_err(|error| error.message)?;
        if let Some(other) = owner.filter(|owner| self.cluster().is_some_and(|cluster| cluster != owner.cluster)) {
            return Err(format!("`{}` belongs to cluster {}", path.display(), other.cluster));
        }
        let device = device_of(path, env);
        let matches = |disk: &&mut Disk| match owner {
            Some(owner) => disk.datanode == owner.datanode,
            None => device.is_some() && disk.device(env) == device,
        };
        let Some(disk) = self.disks.iter_mut().find(matches) else {
            let number = (1..=DISKS_MAX).find(|number| self.disk(*number).is_none());
            let number = number.ok_or_else(|| format!("a host has at most {DISKS_MAX} disks"))?;
            let datanode = owner.map_or_else(|| DatanodeId::random(&*env.rng), |owner| owner.datanode);
            self.disks.push(Disk { number, datanode, paths: vec![folder.clone()], is_new: owner.is_none() });
            self.disks.sort_by_key(|disk| disk.number);
            return Ok(());
        };
        if disk.device(env).is_some_and(|other| Some(other) != device) {
            let (path, other) = (path.display(), disk.path().display());
            return Err(format!("`{path}` and `{other}` belong to one datanode; list them in `datanode.volumes`"));
        }
        let has_moved = |old: &&mut VolumeFolder| !is_listed(&old.path) && offline::owner(&old.path, env).is_none();
        match disk.paths.iter_mut().find(has_moved).filter(|_| owner.is_some()) {
            Some(old) => *old = folder.clone(),
            None => disk.paths.push(folder.clone()),
        }
        Ok(())
    }

    /// Returns the places for pairs that are on different devices, the best first.
    pub(super) fn places(&self, settings: &Settings, env: &Env) -> Vec<Place> {
        let mut disks: Vec<&Disk> = self.disks.iter().collect();
        disks.sort_by_cached_key(|disk| !disk.is_ssd(env));
        let disks = disks.into_iter().map(|disk| Place { disk: Some(disk.number), device: disk.device(env) });
        let system = Place { disk: None, device: device_of(settings.data_directory(), env) };
        let mut places: Vec<Place> = Vec::new();
        for place in disks.chain([system]) {
            if place.device.is_some() && places.iter().all(|other| other.device != place.device) {
                places.push(place);
            }
        }
        places
    }

    /// Places the first pair of a new host, and adds the two others if there are enough devices.
    fn add_pairs(&mut self, settings: &Settings, env: &Env) {
        let mut places = self.places(settings, env);
        let is_free = |name: &str, path: &Path| settings.derived.contains_key(name) && !may_exist(path);
        let is_unplaced = self.source == Source::Planned && self.pairs.is_empty();
        let pair = |number, disk| Pair { number, disk, is_retired: false };
        if is_unplaced && is_free("om.data", &settings.om.data) && is_free("scm.data", &settings.scm.data) {
            self.pairs.extend(places.first().map(|place| pair(1, place.disk)));
        }
        let first = self.disk_of_pair(1).map_or_else(|| device_of(&settings.om.data, env), |disk| disk.device(env));
        places.retain(|place| first.is_some() && place.device != first);
        if let [second, third, ..] = &places[..] {
            let first = self.pairs.pop().unwrap_or_else(|| pair(1, None));
            self.pairs = vec![first, pair(2, second.disk), pair(3, third.disk)];
        }
    }
}

impl Settings {
    /// Returns whether this host runs the only OM and the only SCM that `cluster.managers` implies.
    fn is_sole_manager(&self) -> bool {
        let (roles, is_derived) = (self.roles(), |name: &str| self.derived.contains_key(name));
        let has_both = roles.contains(&Role::Om(1)) && roles.contains(&Role::Scm(1));
        self.cluster.managers.len() == 1 && has_both && is_derived("om.members") && is_derived("scm.members")
    }
}
