//! Remembers the physical disks of each volume, in the file `HARDWARE` of the data directory. A disk that has failed or
//! was unmounted can no longer be queried, and that is when an admin needs its serial number.
//!
//! ```text
//! ozone-hardware 1
//! VOLUME-ID <tab> sdb <tab> SERIAL
//! crc32c <tab> 0a1b2c3d
//! ```
//! No decision depends on the file, so a corrupt one counts as empty.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::checksum::crc32c;
use ozone_common::env::{Backing, Disk};
use ozone_common::id::DiskVolumeId;
use ozone_proto::scm::v1::{DiskBacking, DiskHardware};
use parking_lot::Mutex;

use crate::state_file;
use crate::volume::identity;

const FILE: &str = "HARDWARE";
const HEADER: &str = "ozone-hardware 1";
/// LIMIT: maximum number of disks that are recorded for one volume.
const DISKS_MAX: usize = 64;

/// What stored a volume when it was last in use.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Devices {
    pub hardware: Vec<DiskHardware>,
    /// This is not stored, because it matters only while the volume is in use.
    pub backing: DiskBacking,
}

type Records = BTreeMap<DiskVolumeId, Devices>;

/// The devices of a datanode's volumes.
pub(super) struct HardwareFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Never held during I/O.
    records: Mutex<Records>,
    /// The contents of the file, or `None` until it may be written. Held while it is written.
    saved: Mutex<Option<String>>,
}

impl HardwareFile {
    /// Reads the records of the `wanted` volumes from the directory `data`. Blocks on disk I/O.
    pub fn load(disk: Arc<dyn Disk>, data: &Path, wanted: impl Fn(DiskVolumeId) -> bool) -> Self {
        let path = data.join(FILE);
        let bytes = disk.exists(&path).then(|| state_file::read(&*disk, &path));
        let exists = bytes.is_some();
        let mut records = match bytes.map(|bytes| parse(&bytes.ok()?)) {
            Some(None) => {
                tracing::warn!(path = %path.display(), "ignoring an unreadable record of the disks' serial numbers");
                Records::new()
            }
            parsed => parsed.flatten().unwrap_or_default(),
        };
        records.retain(|id, _| wanted(*id));
        Self { disk, path, saved: Mutex::new(exists.then(|| encode(&records))), records: Mutex::new(records) }
    }

    /// Returns the last known devices of a volume. Does not access the disks.
    pub fn get(&self, id: DiskVolumeId) -> Devices {
        self.records.lock().get(&id).cloned().unwrap_or_default()
    }

    /// Queries and stores the devices of the volume `id`, which is open at `path`. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the volume is no longer there, or if the file cannot be written.
    pub fn update(&self, path: &Path, id: DiskVolumeId) -> io::Result<()> {
        let printable = |text: String| text.replace(char::is_control, "");
        let found = self.disk.hardware(path).into_iter().take(DISKS_MAX);
        let hardware =
            found.map(|it| DiskHardware { name: printable(it.name), serial: printable(it.serial) }).collect();
        let backing = match self.disk.backing(path) {
            Backing::Disks => DiskBacking::Disks,
            Backing::Memory => DiskBacking::Memory,
            Backing::Unknown => DiskBacking::Unknown,
        };
        // ORDER: check this after the queries. Below an empty mount point, they describe the system disk.
        if identity::read(&*self.disk, path).is_none_or(|(_, found)| found != id) {
            return Err(io::Error::other("the volume is no longer readable at its path"));
        }
        self.records.lock().insert(id, Devices { hardware, backing });
        self.save()
    }

    /// Allows the file to be created, and stores the devices that are known. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn enable(&self) -> io::Result<()> {
        self.saved.lock().get_or_insert_with(|| encode(&Records::new()));
        self.save()
    }

    fn save(&self) -> io::Result<()> {
        let mut saved = self.saved.lock();
        let text = encode(&self.records.lock());
        if let Some(saved) = saved.as_mut().filter(|saved| **saved != text) {
            state_file::write(&*self.disk, &self.path, text.as_bytes())?;
            *saved = text;
        }
        Ok(())
    }
}

fn encode(records: &Records) -> String {
    let mut text = format!("{HEADER}\n");
    for (id, devices) in records {
        text.extend(devices.hardware.iter().map(|DiskHardware { name, serial }| format!("{id}\t{name}\t{serial}\n")));
    }
    format!("{text}crc32c\t{:08x}\n", crc32c(text.as_bytes()))
}

fn parse(bytes: &[u8]) -> Option<Records> {
    let (text, checksum) = std::str::from_utf8(bytes).ok()?.rsplit_once("crc32c\t")?;
    let mut lines = text.lines();
    let mut records = Records::new();
    if checksum != format!("{:08x}\n", crc32c(text.as_bytes())) || lines.next()? != HEADER {
        return None;
    }
    for line in lines {
        let [id, name, serial] = line.split('\t').collect::<Vec<_>>()[..] else { return None };
        let disk = DiskHardware { name: name.to_owned(), serial: serial.to_owned() };
        records.entry(id.parse().ok()?).or_default().hardware.push(disk);
    }
    Some(records)
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn the_file_is_created_only_once_that_is_allowed() {
        let disk = MemDisk::new();
        let data = Path::new("/dn");
        disk.create_dir_all(data).unwrap();
        let file = HardwareFile::load(Arc::new(disk.clone()), data, |_| true);
        let id = DiskVolumeId::from_bytes([1; 16]);
        let devices = Devices { hardware: vec![DiskHardware::default()], ..Devices::default() };
        file.records.lock().insert(id, devices.clone());
        file.save().unwrap();
        assert!(!disk.exists(&data.join(FILE)));
        file.enable().unwrap();
        assert_eq!(HardwareFile::load(Arc::new(disk), data, |_| true).get(id), devices);
    }

    #[test]
    fn a_missing_volume_keeps_its_devices_across_restarts() {
        let (disk, data, id) = (MemDisk::new(), Path::new("/dn"), DiskVolumeId::from_bytes([1; 16]));
        let hardware = [("sdb", "Z 1"), ("sdc", "")];
        let hardware = hardware.map(|(name, serial)| DiskHardware { name: name.into(), serial: serial.into() });
        let devices = Devices { hardware: hardware.into(), ..Devices::default() };
        disk.create_dir_all(data).unwrap();
        disk.create_dir_all(Path::new("/empty")).unwrap();
        disk.write_atomic(&data.join(FILE), encode(&[(id, devices.clone())].into()).as_bytes()).unwrap();
        let restart = |is_wanted: bool| HardwareFile::load(Arc::new(disk.clone()), data, |_| is_wanted);

        let file = restart(true);
        assert!(file.update(Path::new("/empty"), id).is_err());
        assert_eq!([file.get(id), restart(true).get(id)], [devices.clone(), devices]);
        assert_eq!(restart(false).get(id), Devices::default());
        disk.corrupt(&data.join(FILE), HEADER.len() as u64 + 40, 1);
        assert_eq!(restart(true).get(id), Devices::default());
    }
}
