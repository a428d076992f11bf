//! The assignment of a host's disks to its datanodes and pairs, and the file that stores it.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ozone_common::checksum::crc32c;
use ozone_common::env::Env;
use ozone_common::id::{ClusterId, DatanodeId};
use ozone_datanode::VolumeFolder;
use serde::{Deserialize, Serialize};

/// The file in `cluster.data`. Each disk has a copy.
pub(super) const FILE: &str = "disk-layout.toml";
const HEADER: &str = "# The datanodes and managers of this host's disks. Do not edit; crc32c ";
/// LIMIT: the number of earlier names that a host remembers.
const EARLIER_HOSTS_MAX: usize = 8;

/// Stores an ID as text.
mod text {
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(id: &impl std::fmt::Display, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: std::str::FromStr>(deserializer: D) -> Result<T, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(|_| de::Error::custom("invalid ID"))
    }
}

/// One physical device, or several that fail together, and its datanode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Disk {
    /// Selects the datanode's ports and directories.
    pub number: u32,
    #[serde(with = "text")]
    pub datanode: DatanodeId,
    /// Not empty. A pair is stored in the first one.
    pub paths: Vec<VolumeFolder>,
    /// Whether the disk volumes have yet to be created. Only then may an empty directory be written to.
    pub is_new: bool,
    /// Whether a pair has left this disk because it was full or out of use, so that its old files may still be here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_stale_pair: bool,
}

impl Disk {
    pub fn path(&self) -> &Path {
        &self.paths[0].path
    }

    pub fn has(&self, path: &Path) -> bool {
        self.paths.iter().any(|folder| folder.path == path)
    }
}

/// An OM and an SCM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pair {
    /// From 1 to 3. The first pair has the usual ports, and is never retired.
    pub number: u32,
    /// The number of the pair's disk, or `None` if its directories are in `cluster.data`. A retired pair keeps a disk
    /// that was absent, so that its files are deleted when the disk returns. No other pair moves there.
    pub disk: Option<u32>,
    pub is_retired: bool,
}

/// Where a layout comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Source {
    /// The settings alone. The host has not been set up with these disks.
    #[default]
    Planned,
    /// The file in `cluster.data`.
    Stored,
    /// A copy on a disk, because the host was reinstalled.
    Recovered,
}

/// The assignment of a host's disks to its datanodes and pairs. It is empty on a host without `cluster.disks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskLayout {
    /// Increases with each change, so that the latest copy can be found.
    pub(super) version: u64,
    pub(super) host: String,
    /// The names that the host had before, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) earlier_hosts: Vec<String>,
    /// Empty until the layout is stored.
    pub(super) cluster: String,
    /// The directories that an admin has removed, for as long as the settings list them.
    pub(super) removed: Vec<PathBuf>,
    /// Sorted by number.
    pub(super) disks: Vec<Disk>,
    /// Sorted by number. Empty if the host has at most the usual OM and SCM in `cluster.data`.
    pub(super) pairs: Vec<Pair>,
    #[serde(skip)]
    pub(super) source: Source,
}

impl DiskLayout {
    /// Reads the file in `directory`, if there is one.
    pub(super) fn read(directory: &Path, env: &Env) -> io::Result<Option<Self>> {
        let bytes = match env.disk.read(&directory.join(FILE)) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            bytes => bytes?,
        };
        let corrupt = || io::Error::other("the file is corrupt; delete it, and the copy on a disk is used");
        Self::parse(&bytes).map(Some).ok_or_else(corrupt)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (checksum, text) = std::str::from_utf8(bytes).ok()?.strip_prefix(HEADER)?.split_once('\n')?;
        let layout: Self =
            toml::from_str(text).ok().filter(|_| checksum == format!("{:08x}", crc32c(text.as_bytes())))?;
        layout.disks.iter().all(|disk| !disk.paths.is_empty()).then_some(Self { source: Source::Stored, ..layout })
    }

    /// Replaces the file in `directory`, unless it is equal.
    pub(super) fn write(&self, directory: &Path, env: &Env) -> io::Result<()> {
        let text = toml::to_string(self).map_err(io::Error::other)?;
        let path = directory.join(FILE);
        let text = format!("{HEADER}{:08x}\n{text}", crc32c(text.as_bytes()));
        let is_current = env.disk.read(&path).is_ok_and(|stored| stored == text.as_bytes());
        if is_current { Ok(()) } else { env.disk.write_atomic(&path, text.as_bytes()) }
    }

    /// Returns the names that the host has had, the oldest first.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.earlier_hosts.iter().chain([&self.host]).map(String::as_str).filter(|name| !name.is_empty())
    }

    /// Returns whether `other` is a later version of this layout, and not that of a host from which a disk has come.
    pub(super) fn is_older_than(&self, other: &Self) -> bool {
        let kept =
            self.disks.iter().filter(|disk| other.disk(disk.number).is_some_and(|it| it.datanode == disk.datanode));
        let is_same_host = self.cluster == other.cluster && self.names().next() == other.names().next();
        self.version < other.version && is_same_host && 2 * kept.count() > self.disks.len()
    }

    pub(super) fn rename(&mut self, host: &str) {
        let old = std::mem::replace(&mut self.host, host.to_owned());
        if old != host && !old.is_empty() && !self.earlier_hosts.contains(&old) {
            self.earlier_hosts.push(old);
        }
        // The first name stays, because it is in the IDs of the host's certificates.
        if self.earlier_hosts.len() > EARLIER_HOSTS_MAX {
            self.earlier_hosts.remove(1);
        }
    }

    /// Returns whether the host runs one datanode per disk.
    pub(super) fn is_in_use(&self) -> bool {
        !self.disks.is_empty() || self.source != Source::Planned
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.parse().ok()
    }

    pub(super) fn disk(&self, number: u32) -> Option<&Disk> {
        self.disks.iter().find(|disk| disk.number == number)
    }

    /// Returns the disk that stores the pair `number`, unless that is in `cluster.data`.
    pub(super) fn disk_of_pair(&self, number: u32) -> Option<&Disk> {
        self.disk(self.pairs.iter().find(|pair| pair.number == number)?.disk?)
    }

    /// Returns the pairs that were not retired.
    pub(super) fn active_pairs(&self) -> impl Iterator<Item = &Pair> {
        self.pairs.iter().filter(|pair| !pair.is_retired)
    }
}
