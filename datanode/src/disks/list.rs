//! The file `DISKS` of the data directory: what admins did to the disk volumes, and where each volume was last seen.
//!
//! docs/internals/formats/segment.md describes the format.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ozone_common::checksum::crc32c;
use ozone_common::env::Disk;
use ozone_common::id::DiskVolumeId;
use ozone_common::media::Media;
use ozone_common::{Error, Result};

use crate::state_file;
use crate::volume::VolumeFolder;

const FILE: &str = "DISKS";
const HEADER: &str = "ozone-disk-list 1";

/// What an admin intends for a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Intent {
    #[default]
    Use,
    Drain,
    /// The directory is not used, even if the settings list it.
    Ignore,
}

impl Intent {
    const ALL: [Self; 3] = [Self::Use, Self::Drain, Self::Ignore];

    const fn name(self) -> &'static str {
        match self {
            Self::Use => "use",
            Self::Drain => "drain",
            Self::Ignore => "ignore",
        }
    }
}

/// The record of one directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Entry {
    pub intent: Intent,
    /// Whether a command added the directory, so that it is used even if the settings do not list it.
    pub is_added: bool,
    /// The media type that the command gave.
    pub media: Option<Media>,
    /// The volume that belongs here.
    pub id: Option<DiskVolumeId>,
    /// The mount point of the volume's file system.
    pub mount_point: Option<PathBuf>,
}

/// The contents of the file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct DiskList {
    pub entries: BTreeMap<PathBuf, Entry>,
    /// The volumes that were replaced or removed. Invariant: no entry has one of these IDs.
    pub retired: BTreeSet<DiskVolumeId>,
}

impl DiskList {
    /// Reads the file in the directory `data`. The list is empty if there is no file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is corrupt.
    pub fn load(disk: &dyn Disk, data: &Path) -> Result<Self> {
        let path = data.join(FILE);
        if !disk.exists(&path) {
            return Ok(Self::default());
        }
        let bytes = state_file::read(disk, &path)
            .map_err(|error| Error::invalid(format!("failed to read `{}`: {error}", path.display())))?;
        Self::parse(&bytes).ok_or_else(|| {
            Error::invalid(format!(
                "the file `{}` is corrupt; list all disk volumes in `datanode.volumes`, unmount replaced disks, and \
                 delete the file",
                path.display()
            ))
        })
    }

    /// Replaces the file in the directory `data`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save(&self, disk: &dyn Disk, data: &Path) -> Result<()> {
        let path = data.join(FILE);
        let written = disk.write_atomic(&path, self.encode().as_bytes());
        written.map_err(|error| Error::internal(format!("failed to write `{}`: {error}", path.display())))
    }

    /// Returns the directories to use: the `configured` ones, then the added ones, without the removed ones.
    pub fn folders(&self, configured: &[VolumeFolder]) -> Vec<VolumeFolder> {
        let is_configured = |path: &PathBuf| configured.iter().any(|folder| folder.path == *path);
        let added = self.entries.iter().filter(|(path, entry)| entry.is_added && !is_configured(path));
        let added = added.map(|(path, _)| VolumeFolder::from(path.clone()));
        let apply = |folder: VolumeFolder| match self.entries.get(&folder.path) {
            Some(entry) if entry.intent == Intent::Ignore => None,
            entry => Some(VolumeFolder { media: entry.and_then(|entry| entry.media).or(folder.media), ..folder }),
        };
        configured.iter().cloned().chain(added).filter_map(apply).collect()
    }

    /// Returns the directory to which a volume belongs.
    pub fn path_of(&self, id: DiskVolumeId) -> Option<&PathBuf> {
        self.entries.iter().find(|(_, entry)| entry.id == Some(id)).map(|(path, _)| path)
    }

    /// Records that the volume `id` is at `path`, and returns the directory's entry.
    ///
    /// If the volume belonged to another directory, the two have exchanged their disks. Otherwise it replaces the
    /// volume that belonged here.
    pub fn place(&mut self, path: &Path, id: DiskVolumeId) -> &mut Entry {
        let displaced = self.entries.get_mut(path).and_then(|entry| entry.id.take()).filter(|old| *old != id);
        match self.entries.values_mut().find(|entry| entry.id == Some(id)) {
            Some(other) => other.id = displaced,
            None => self.retired.extend(displaced),
        }
        self.retired.remove(&id);
        let entry = self.entries.entry(path.to_path_buf()).or_default();
        entry.id = Some(id);
        entry
    }

    /// Records that an admin removed the volume at `path`.
    pub fn remove(&mut self, path: &Path) {
        let entry = self.entries.entry(path.to_path_buf()).or_default();
        self.retired.extend(entry.id.take());
        (entry.intent, entry.is_added, entry.media) = (Intent::Ignore, false, None);
    }

    fn encode(&self) -> String {
        fn field(value: Option<impl ToString>) -> String {
            value.map_or_else(|| "-".to_owned(), |value| value.to_string())
        }
        let mut text = format!("{HEADER}\n");
        for (path, entry) in &self.entries {
            let (intent, source) = (entry.intent.name(), if entry.is_added { "command" } else { "settings" });
            let (media, id) = (field(entry.media), field(entry.id));
            let (mount_point, path) = (field(entry.mount_point.as_deref().map(Path::display)), path.display());
            text.push_str(&format!("volume\t{intent}\t{source}\t{media}\t{id}\t{mount_point}\t{path}\n"));
        }
        self.retired.iter().for_each(|id| text.push_str(&format!("retired\t{id}\n")));
        format!("{text}crc32c\t{:08x}\n", crc32c(text.as_bytes()))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        /// The outer `None` means that the field is invalid.
        fn field<T: std::str::FromStr>(text: &str) -> Option<Option<T>> {
            if text == "-" { Some(None) } else { text.parse().ok().map(Some) }
        }
        let (text, checksum) = std::str::from_utf8(bytes).ok()?.rsplit_once("crc32c\t")?;
        let mut lines = text.lines();
        if checksum != format!("{:08x}\n", crc32c(text.as_bytes())) || lines.next()? != HEADER {
            return None;
        }
        let mut list = Self::default();
        for line in lines {
            match line.split('\t').collect::<Vec<_>>()[..] {
                ["volume", intent, source, media, id, mount_point, path] => {
                    let entry = Entry {
                        intent: Intent::ALL.into_iter().find(|known| known.name() == intent)?,
                        is_added: source == "command",
                        media: field(media)?,
                        id: field(id)?,
                        mount_point: field(mount_point)?,
                    };
                    list.entries.insert(path.into(), entry);
                }
                ["retired", id] => {
                    list.retired.insert(id.parse().ok()?);
                }
                _ => return None,
            }
        }
        Some(list)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(n: u8) -> DiskVolumeId {
        DiskVolumeId::from_bytes([n; 16])
    }

    #[test]
    fn commands_override_the_settings() {
        let folder = |text: &str| VolumeFolder::try_from(text.to_owned()).unwrap();
        let mut list = DiskList::default();
        list.place(Path::new("/unlisted"), id(1));
        let added = list.place(Path::new("/added"), id(2));
        (added.is_added, added.media) = (true, Some(Media::Ssd));
        list.remove(Path::new("/removed"));
        let expected = ["[HDD]/new", "[SSD]/added"].map(folder);
        assert_eq!(list.folders(&["/removed", "[HDD]/new"].map(folder)), expected);
        assert_eq!(list.folders(&["[HDD]/new", "/added"].map(folder)), expected);
    }

    #[test]
    fn disks_that_exchange_their_mount_points_are_not_retired() {
        let mut list = DiskList::default();
        for ids in [[1, 2, 3], [2, 3, 1]] {
            for (path, n) in ["/a", "/b", "/c"].into_iter().zip(ids) {
                list.place(Path::new(path), id(n));
                assert!(list.retired.is_empty());
            }
        }
        list.place(Path::new("/a"), id(4));
        assert_eq!(list.retired, BTreeSet::from([id(2)]));
    }

    proptest! {
        #[test]
        fn no_volume_is_forgotten_and_the_file_round_trips(
            steps in prop::collection::vec((0..4_u8, prop::option::of(0..6_u8)), 0..20),
            flipped: prop::sample::Index,
        ) {
            let (mut list, mut seen) = (DiskList::default(), BTreeSet::new());
            for (directory, volume) in steps {
                let path = PathBuf::from(format!("/disk {directory}/ozone"));
                match volume {
                    Some(n) => {
                        let entry = list.place(&path, id(n));
                        (entry.intent, entry.is_added) = (Intent::ALL[usize::from(n % 2)], n > 2);
                        entry.media = Media::ALL.get(usize::from(n)).copied();
                        entry.mount_point = path.parent().map(Path::to_path_buf);
                        seen.insert(id(n));
                    }
                    None => list.remove(&path),
                }
                let placed = list.entries.values().filter_map(|entry| entry.id);
                let mut known: Vec<_> = placed.chain(list.retired.iter().copied()).collect();
                known.sort_unstable();
                prop_assert_eq!(known, Vec::from_iter(seen.iter().copied()));
            }
            let mut bytes = list.encode().into_bytes();
            prop_assert_eq!(DiskList::parse(&bytes), Some(list));
            let at = flipped.index(bytes.len());
            bytes[at] ^= 1;
            prop_assert_eq!(DiskList::parse(&bytes), None);
        }
    }
}
