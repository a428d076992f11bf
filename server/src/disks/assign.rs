//! Extends a host's layout to the disks that the settings list. Nothing here writes to a disk.

use std::io::ErrorKind;
use std::path::Path;

use ozone_common::env::{Env, link_overlapping};
use ozone_common::id::DatanodeId;
use ozone_common::media::Media;
use ozone_datanode::VolumeFolder;
use ozone_datanode::offline::{self, Owner, Sighting};

use super::devices::{Part, nearest_existing, overlap, parts_of};
use super::layout::{Disk, DiskLayout, Pair, Source};
use super::{DISKS_MAX, host_error};
use crate::paths::may_exist;
use crate::{Error, Role, Settings};

/// A disk below this size, and below a tenth of the host's largest, holds the metadata only if no other one can.
const METADATA_DISK_BYTES_MIN: u64 = 16 << 30;

/// A place for a pair: a disk, or `cluster.data`.
pub(super) struct Place {
    pub disk: Option<u32>,
    pub parts: Vec<Part>,
}

impl Disk {
    fn is_ssd(&self, env: &Env) -> bool {
        match self.paths[0].media {
            Some(media) => media == Media::Ssd,
            None => env.disk.is_rotational(nearest_existing(self.path(), env)) == Some(false),
        }
    }

    fn capacity(&self, env: &Env) -> u64 {
        let space = self.present_paths(env).first().and_then(|path| env.disk.space(nearest_existing(path, env)).ok());
        space.map_or(0, |space| space.capacity)
    }
}

/// A layout that covers the listed disks.
pub(super) struct Assignment {
    pub layout: DiskLayout,
    /// Why a listed directory is not used.
    pub errors: Vec<String>,
}

impl Assignment {
    /// Finds the disks that the layout of `settings` has, and adds the other listed ones.
    ///
    /// # Errors
    /// Fails if the host has a datanode that cannot become one of the layout.
    pub fn new(settings: &Settings, env: &Env) -> Result<Self, Error> {
        let listed = &settings.cluster.disks;
        let found = match settings.disk_layout.is_in_use() || listed.is_empty() {
            // The system disk may have been restored from a backup.
            true => {
                settings.copies(env).filter(|it| settings.disk_layout.is_older_than(it)).max_by_key(|it| it.version)
            }
            false => Some(first_layout(settings, env)?),
        };
        let mut layout = match found {
            Some(disk_layout) => Settings { disk_layout, ..settings.clone() }.locate_disks(env),
            None => settings.locate_disks(env),
        };
        let is_listed = |path: &Path| listed.iter().any(|folder| folder.path == path);
        layout.removed.retain(|path| is_listed(path));
        let has_pair = |disk: &Disk| layout.pairs.iter().any(|pair| pair.disk == Some(disk.number));
        layout.disks.retain(|disk| !disk.is_new || is_listed(disk.path()) || has_pair(disk));
        let mut errors = Vec::new();
        for folder in listed {
            let mut known = layout.disks.iter_mut().flat_map(|disk| &mut disk.paths);
            if let Some(known) = known.find(|known| known.path == folder.path) {
                known.media = folder.media;
            } else if !layout.removed.contains(&folder.path) {
                errors.extend(layout.add(folder, settings, env).err().map(|error| format!("cluster.disks: {error}")));
            }
        }
        if layout.pairs.len() <= 1 && !layout.disks.is_empty() && settings.is_sole_manager() {
            layout.add_pairs(settings, env);
        }
        Ok(Self { layout, errors })
    }
}

/// Returns why a new directory would fail only after the host's setup has begun.
fn conflict(path: &Path, settings: &Settings, env: &Env) -> Option<&'static str> {
    if matches!(offline::look(path, env), Sighting::Unreadable(error) if error.kind() == ErrorKind::TimedOut) {
        return Some("does not respond");
    }
    let mut own = settings.cluster.certificates.as_deref().into_iter().chain([settings.data_directory()]);
    if own.any(|directory| directory.starts_with(path)) {
        return Some("would also hold the host's own files; use a new directory for the disk");
    }
    (path.is_symlink() && !path.exists()).then_some("is a link to nothing; is the disk mounted?")
}

impl Settings {
    /// Returns the copies of layouts on the listed disks. One on a disk that fails is no worse than none.
    fn copies(&self, env: &Env) -> impl Iterator<Item = DiskLayout> {
        self.cluster.disks.iter().filter_map(move |folder| DiskLayout::read(&folder.path, env).ok().flatten())
    }

    /// Returns the latest copy of the layout that the listed disks most likely belong to.
    fn layout_on_disks(&self, env: &Env) -> Option<DiskLayout> {
        let copies = Vec::from_iter(self.copies(env));
        let datanodes = |copy: &DiskLayout| Vec::from_iter(copy.disks.iter().map(|disk| disk.datanode));
        // The copies of one host share datanodes, whatever it was called at the time.
        let hosts = link_overlapping(&Vec::from_iter(copies.iter().map(datanodes)));
        let of_host = |host: usize| copies.iter().zip(&hosts).filter(move |(_, it)| **it == host).map(|(copy, _)| copy);
        let has_this_name = |host: usize| of_host(host).any(|copy| copy.host == self.cluster.host);
        let host = hosts.iter().copied().max_by_key(|host| (has_this_name(*host), of_host(*host).count()))?;
        of_host(host).max_by_key(|copy| copy.version).cloned()
    }

    /// Returns the name of the host to which the listed disks belong, if they belong to one.
    pub(crate) fn host_of_disks(&self, env: &Env) -> Option<String> {
        self.layout_on_disks(env).map(|layout| layout.host)
    }

    /// Returns whether this host runs the only OM and the only SCM that `cluster.managers` implies.
    fn is_sole_manager(&self) -> bool {
        let roles = self.roles();
        let is_derived = |name: &str| self.derived.contains_key(name);
        let has_both = roles.contains(&Role::Om(1)) && roles.contains(&Role::Scm(1));
        self.cluster.managers.len() == 1 && has_both && is_derived("om.members") && is_derived("scm.members")
    }
}

/// Returns the layout of a host that has none in `cluster.data`.
fn first_layout(settings: &Settings, env: &Env) -> Result<DiskLayout, Error> {
    let record = offline::read(&settings.datanode.data, env).map_err(host_error);
    // A host that joins a cluster under another name takes over only the datanodes, and so does one that has its own.
    let is_new = settings.is_sole_manager() && matches!(record, Ok(None)) && !may_exist(&settings.om.data);
    // A leftover disk among new ones does not make this machine the host that it came from.
    let is_moved = |copy: &DiskLayout| {
        let listed = &settings.cluster.disks;
        let owners = Vec::from_iter(listed.iter().filter_map(|folder| offline::owner(&folder.path, env)));
        let own = owners.iter().filter(|owner| copy.disks.iter().any(|disk| disk.datanode == owner.datanode));
        let metadata_disks = Vec::from_iter(copy.active_pairs().filter_map(|pair| copy.disk(pair.disk?)));
        let present = metadata_disks.iter().filter(|disk| owners.iter().any(|owner| owner.datanode == disk.datanode));
        is_new && !metadata_disks.is_empty() && (2 * own.count() > listed.len() || present.count() > 1)
    };
    if let Some(copy) = settings.layout_on_disks(env).filter(|it| it.host == settings.cluster.host || is_moved(it)) {
        return Ok(DiskLayout { source: Source::Recovered, ..copy });
    }
    let disks = match record? {
        None => Vec::new(),
        Some(record) if record.volumes.len() == 1 => {
            let paths = record.volumes.into_iter().map(VolumeFolder::from).collect();
            vec![Disk { number: 1, datanode: record.owner.datanode, paths, is_new: false, has_stale_pair: false }]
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
    /// Gives a directory to the datanode that owns its contents or shares a device with it, or else to a new one.
    fn add(&mut self, folder: &VolumeFolder, settings: &Settings, env: &Env) -> Result<(), String> {
        let path = &folder.path;
        if let Some(reason) = conflict(path, settings, env) {
            return Err(format!("`{}` {reason}", path.display()));
        }
        let others = Vec::from_iter(self.disks.iter().flat_map(|disk| &disk.paths).map(|other| other.path.clone()));
        let owner = offline::examine(path, &others, env).map_err(|error| error.message)?;
        let index = match owner {
            Some(owner) => self.find_owner(path, owner, settings, env)?,
            None => {
                settings.check_mounted(path, env)?;
                self.merge_sharing(&parts_of(path, env), env)
            }
        };
        if let Some(index) = index {
            self.disks[index].paths.push(folder.clone());
            return Ok(());
        }
        let number = (1..=DISKS_MAX).find(|number| self.disk(*number).is_none());
        let number = number.ok_or_else(|| format!("a host has at most {DISKS_MAX} disks"))?;
        let datanode = owner.map_or_else(|| DatanodeId::random(&*env.rng), |owner| owner.datanode);
        let paths = vec![folder.clone()];
        self.disks.push(Disk { number, datanode, paths, is_new: owner.is_none(), has_stale_pair: false });
        self.disks.sort_by_key(|disk| disk.number);
        Ok(())
    }

    /// Returns the index of the disk whose further disk volume is at `path`, or `None` if its datanode is unknown.
    fn find_owner(&self, path: &Path, owner: Owner, settings: &Settings, env: &Env) -> Result<Option<usize>, String> {
        let refuse = |reason: String| Err(format!("`{}` {reason}", path.display()));
        if self.cluster().is_some_and(|cluster| cluster != owner.cluster) {
            return refuse(format!("belongs to cluster {}", owner.cluster));
        }
        let Some(index) = self.disks.iter().position(|disk| disk.datanode == owner.datanode) else { return Ok(None) };
        let disk = &self.disks[index];
        let Ok(volume) = settings.volume_at(disk, path, env) else {
            return refuse("holds a disk that was replaced or removed".to_owned());
        };
        if let Some(twin) = disk.paths.iter().find(|it| settings.volume_at(disk, &it.path, env) == Ok(volume)) {
            return refuse(format!("holds the same disk as `{}`, or a copy of it", twin.path.display()));
        }
        match overlap(&disk.parts(env), &parts_of(path, env)) {
            true => Ok(Some(index)),
            false if disk.parts(env).is_empty() => refuse(format!("may be `{}`, which hangs", disk.path().display())),
            false => refuse(format!(
                "and `{}` belong to one datanode; list them in `datanode.volumes`",
                disk.path().display()
            )),
        }
    }

    /// Returns the index of the first disk that shares one of `parts`. A directory that spans several disks, like a
    /// logical volume, makes them one, unless they already have their own datanodes.
    fn merge_sharing(&mut self, parts: &[Part], env: &Env) -> Option<usize> {
        let first = self.disks.iter().position(|disk| overlap(&disk.parts(env), parts))?;
        let is_planned = self.source == Source::Planned && self.pairs.is_empty();
        let is_merged = |disk: &mut Disk| is_planned && disk.is_new && overlap(&disk.parts(env), parts);
        let merged = Vec::from_iter(self.disks.extract_if(first + 1.., is_merged).flat_map(|disk| disk.paths));
        self.disks[first].paths.extend(merged);
        Some(first)
    }

    /// Returns the places for pairs that are mounted and share no device, the best first.
    pub(super) fn places(&self, settings: &Settings, env: &Env) -> Vec<Place> {
        let mut disks = Vec::from_iter(self.disks.iter().map(|disk| (disk, disk.capacity(env))));
        let largest = disks.iter().map(|(_, capacity)| *capacity).max().unwrap_or(0);
        let is_small = |capacity| capacity < METADATA_DISK_BYTES_MIN.min(largest / 10);
        disks.sort_by_cached_key(|(disk, capacity)| (is_small(*capacity), !disk.is_ssd(env)));
        let disks = disks.into_iter().map(|(disk, _)| Place { disk: Some(disk.number), parts: disk.parts(env) });
        let system = Place { disk: None, parts: parts_of(settings.data_directory(), env) };
        let mut places: Vec<Place> = Vec::new();
        for place in disks.chain([system]) {
            if !place.parts.is_empty() && places.iter().all(|other| !overlap(&other.parts, &place.parts)) {
                places.push(place);
            }
        }
        places
    }

    /// Returns the parts on which a pair is stored. There are none if its disk is absent.
    pub(super) fn parts_of_pair(&self, number: u32, settings: &Settings, env: &Env) -> Vec<Part> {
        let in_data = || parts_of(if number == 1 { &settings.om.data } else { settings.data_directory() }, env);
        self.disk_of_pair(number).map_or_else(in_data, |disk| disk.parts(env))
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
        let first = self.parts_of_pair(1, settings, env);
        places.retain(|place| !first.is_empty() && !overlap(&place.parts, &first));
        if let [second, third, ..] = &places[..] {
            let first = self.pairs.pop().unwrap_or_else(|| pair(1, None));
            self.pairs = vec![first, pair(2, second.disk), pair(3, third.disk)];
        }
    }
}
