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
    /// Whether a command added the directory, and not the settings.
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

/// Returns whether `path` is one of the `configured` directories.
pub(super) fn is_listed(configured: &[VolumeFolder], path: &Path) -> bool {
    configured.iter().any(|folder| folder.path == path)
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
        let written = state_file::write(disk, &path, self.encode().as_bytes());
        written.map_err(|error| Error::internal(format!("failed to write `{}`: {error}", path.display())))
    }

    /// Returns the copy on the disk volume at `path`. One that is unreadable is no worse than none.
    pub fn read_copy(disk: &dyn Disk, path: &Path) -> Option<Self> {
        Self::parse(&disk.read(&path.join(FILE)).ok()?)
    }

    /// Returns the latest of the copies on the disk volumes at `paths`, for a datanode that has lost its data directory.
    pub fn recover(disk: &dyn Disk, paths: impl Iterator<Item = PathBuf>) -> Option<Self> {
        let copies = paths.filter_map(|path| Self::read_copy(disk, &path));
        // A list never forgets a volume.
        copies.max_by_key(|copy| {
            (copy.retired.len() + copy.entries.values().filter(|entry| entry.id.is_some()).count(), copy.retired.len())
        })
    }

    /// Stores a copy on the disk volume at `path`, unless it has an equal one.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save_copy(&self, disk: &dyn Disk, path: &Path) -> std::io::Result<()> {
        let path = path.join(FILE);
        let text = self.encode();
        let is_current = disk.exists(&path) && disk.read(&path).is_ok_and(|stored| stored == text.as_bytes());
        if is_current { Ok(()) } else { disk.write_atomic(&path, text.as_bytes()) }
    }

    /// Returns the directories to use: the `configured` ones without the removed ones, then all others to which a
    /// volume belongs. Only a command ends the use of a volume, because it may have the last replica of a container.
    pub fn folders(&self, configured: &[VolumeFolder]) -> Vec<VolumeFolder> {
        let unlisted = self.unlisted(configured).map(|(path, _)| VolumeFolder::from(path.clone()));
        let apply = |folder: VolumeFolder| match self.entries.get(&folder.path) {
            Some(entry) if entry.intent == Intent::Ignore => None,
            entry => Some(VolumeFolder { media: entry.and_then(|entry| entry.media).or(folder.media), ..folder }),
        };
        configured.iter().cloned().chain(unlisted).filter_map(apply).collect()
    }

    /// Returns the directories to which a volume belongs although they are not `configured`.
    pub fn unlisted(&self, configured: &[VolumeFolder]) -> impl Iterator<Item = (&PathBuf, &Entry)> {
        self.entries.iter().filter(move |(path, entry)| entry.id.is_some() && !is_listed(configured, path))
    }

    /// Returns whether the volume `id` may be used at `path` without a command: it belongs there, or neither the volume
    /// nor the directory has a record.
    pub fn expects(&self, path: &Path, id: DiskVolumeId) -> bool {
        match self.entries.get(path).and_then(|entry| entry.id) {
            Some(expected) => expected == id,
            None => self.is_vacant(path) && self.path_of(id).is_none() && !self.retired.contains(&id),
        }
    }

    /// Returns whether `copy` shows that an admin has replaced the volume of `path` with the volume `id`. This list is
    /// then outdated, as on a system disk that was restored from an image.
    pub fn is_replaced_in(&self, copy: &Self, path: &Path, id: DiskVolumeId) -> bool {
        let is_unknown = self.path_of(id).is_none() && !self.retired.contains(&id);
        let expected = self.entries.get(path).and_then(|entry| entry.id);
        is_unknown && copy.path_of(id).is_some() && expected.is_some_and(|old| copy.retired.contains(&old))
    }

    /// Returns whether no volume belongs to a directory that was not removed.
    fn is_vacant(&self, path: &Path) -> bool {
        self.entries.get(path).is_none_or(|entry| entry.id.is_none() && entry.intent != Intent::Ignore)
    }

    /// Corrects the records of the volumes that are not `configured`. `find` returns the volume in a directory.
    ///
    /// Adds the volumes that are in the directories `unrecorded`. If a volume's directory was moved, the record follows
    /// it, so that the old path is neither used nor reported as missing.
    ///
    /// LIMIT: a disk that hangs in `find` blocks startup. Directories that have a volume are therefore not examined.
    pub fn locate_unlisted(
        &mut self,
        configured: &[VolumeFolder],
        unrecorded: impl Iterator<Item = PathBuf>,
        find: impl Fn(&Path) -> Option<DiskVolumeId>,
    ) {
        let unrecorded = unrecorded.filter(|path| !is_listed(configured, path));
        // ORDER: the configured directories come last, so that they win if a volume is visible under two paths.
        for path in unrecorded.chain(configured.iter().map(|folder| folder.path.clone())) {
            let is_configured = is_listed(configured, &path);
            if !self.is_vacant(&path) || is_configured && self.unlisted(configured).next().is_none() {
                continue;
            }
            let Some(id) = find(&path).filter(|id| !self.retired.contains(id)) else { continue };
            if self.path_of(id).map_or(!is_configured, |previous| !is_listed(configured, previous)) {
                self.place(&path, id);
            }
        }
    }

    /// Gives the records of the volumes that are no longer `configured` to the configured directories that have none,
    /// without looking at any disk. Returns those directories. This is for a datanode whose host has found its disk at
    /// another path, or has given the path of its absent disk to another one.
    pub fn follow(&mut self, configured: &[VolumeFolder]) -> Vec<PathBuf> {
        let left = self.unlisted(configured).filter(|(_, entry)| !entry.is_added).map(|(path, _)| path.clone());
        let paths = configured.iter().map(|folder| folder.path.clone());
        let vacant = paths.filter(|path| self.entries.get(path).is_none_or(|entry| entry.id.is_none()));
        let moves = Vec::from_iter(left.zip(vacant));
        for (old, new) in &moves {
            let mut entry = self.entries.remove(old).unwrap_or_default();
            // The directory is at the same place within its file system as before.
            let depth = entry.mount_point.and_then(|point| Some(old.strip_prefix(point).ok()?.iter().count()));
            entry.mount_point = depth.and_then(|depth| new.ancestors().nth(depth)).map(Path::to_path_buf);
            self.entries.insert(new.clone(), entry);
        }
        moves.into_iter().map(|(_, new)| new).collect()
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
        entry.intent = Intent::Ignore;
        entry.is_added = false;
        entry.media = None;
    }

    fn encode(&self) -> String {
        fn field(value: Option<impl ToString>) -> String {
            value.map_or_else(|| "-".to_owned(), |value| value.to_string())
        }
        let mut text = format!("{HEADER}\n");
        for (path, entry) in &self.entries {
            let intent = entry.intent.name();
            let source = if entry.is_added { "command" } else { "settings" };
            let media = field(entry.media);
            let id = field(entry.id);
            let mount_point = field(entry.mount_point.as_deref().map(Path::display));
            let path = path.display();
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
        let added = list.place(Path::new("/added"), id(2));
        (added.is_added, added.media) = (true, Some(Media::Ssd));
        list.remove(Path::new("/removed"));
        let expected = ["[HDD]/new", "[SSD]/added"].map(folder);
        assert_eq!(list.folders(&["/removed", "[HDD]/new"].map(folder)), expected);
        assert_eq!(list.folders(&["[HDD]/new", "/added"].map(folder)), expected);
    }

    #[test]
    fn unlisted_volumes_stay_in_use_and_follow_their_directories() {
        type Volumes<'a> = &'a [(&'a str, u8)];
        // Columns: the records, the volumes on the disks, and the directories to use if the settings list only `/new`.
        let cases: [(Volumes, Volumes, &[&str]); 8] = [
            (&[("/old", 1)], &[("/old", 1)], &["/new", "/old"]),
            (&[("/old", 1)], &[], &["/new", "/old"]),
            (&[("/old", 1)], &[("/new", 1)], &["/new"]),
            (&[("/old", 1)], &[("/old", 1), ("/new", 1)], &["/new"]),
            (&[("/old", 1)], &[("/default", 1)], &["/new", "/default"]),
            (&[], &[("/default", 1), ("/new", 2)], &["/new", "/default"]),
            (&[], &[("/default", 1), ("/new", 1)], &["/new"]),
            (&[], &[("/default", 9)], &["/new"]),
        ];
        let configured = [VolumeFolder::from(PathBuf::from("/new"))];
        for (records, disks, expected) in cases {
            let mut list = DiskList { retired: [id(9)].into(), ..DiskList::default() };
            for (path, n) in records {
                list.place(Path::new(path), id(*n));
            }
            let find = |path: &Path| disks.iter().find(|(at, _)| Path::new(at) == path).map(|(_, n)| id(*n));
            list.locate_unlisted(&configured, std::iter::once("/default".into()), find);
            let used: Vec<String> = list.folders(&configured).iter().map(ToString::to_string).collect();
            assert_eq!(used, expected, "{records:?}, {disks:?}");
        }
    }

    #[test]
    fn only_a_later_copy_vouches_for_a_replacement() {
        let path = Path::new("/data");
        let after = |ids: &[u8]| {
            let mut list = DiskList::default();
            ids.iter().for_each(|n| _ = list.place(path, id(*n)));
            list
        };
        assert!(after(&[1]).is_replaced_in(&after(&[1, 2, 3]), path, id(3)));
        assert!(!after(&[1, 2]).is_replaced_in(&after(&[1]), path, id(1)));
        assert!(!after(&[1, 2]).is_replaced_in(&after(&[1, 3]), path, id(3)));
    }

    #[test]
    fn an_absent_volume_keeps_its_record_at_the_path_that_its_host_gives_it() {
        let mut list = DiskList::default();
        list.place(Path::new("/data1/o3"), id(1)).mount_point = Some("/data1".into());
        list.place(Path::new("/rescued"), id(2)).is_added = true;
        let configured = [VolumeFolder::from(PathBuf::from("/mnt/b/o3"))];
        assert_eq!(list.follow(&configured), [Path::new("/mnt/b/o3")]);
        assert_eq!(list.entries[Path::new("/mnt/b/o3")].mount_point, Some("/mnt/b".into()));
        assert_eq!([1, 2].map(|n| list.path_of(id(n)).unwrap().to_str().unwrap()), ["/mnt/b/o3", "/rescued"]);
        assert!(list.follow(&configured).is_empty());
    }

    #[test]
    fn expects_only_the_volume_that_belongs_to_a_directory() {
        let mut list = DiskList::default();
        list.place(Path::new("/a"), id(1));
        list.place(Path::new("/removed"), id(2));
        list.remove(Path::new("/removed"));
        for (path, expected) in [("/a", Some(1)), ("/removed", None), ("/unrecorded", Some(3))] {
            let accepted: Vec<u8> = (1..=3).filter(|n| list.expects(Path::new(path), id(*n))).collect();
            assert_eq!(accepted, Vec::from_iter(expected), "{path}");
        }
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
