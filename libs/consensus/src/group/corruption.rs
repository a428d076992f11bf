//! Handles a member whose files are corrupt while a quorum of the other members is intact. The member moves its files
//! aside and rejoins the group under a new ID.
//!
//! ```text
//!  DAMAGED     marker that describes the corruption; the next start does not use these files
//!  damaged/    the old log, store and snapshots, kept until the new member is a voter
//! ```
//! Every step is idempotent, so the steps are simply repeated after a crash.

use std::io;
use std::path::Path;

use ozone_common::env::Disk;

use super::snapshots::BEGUN;

const MARKER_FILE: &str = "DAMAGED";
const QUARANTINE_DIR: &str = "damaged";

/// Writes the marker that records that the member's files are corrupt.
pub(crate) fn write_marker(disk: &dyn Disk, dir: &Path, detail: &str) -> io::Result<()> {
    disk.write_atomic(&dir.join(MARKER_FILE), detail.as_bytes())
}

/// Returns the description in the marker, or `None` if there is no marker.
pub(crate) fn read_marker(disk: &dyn Disk, dir: &Path) -> io::Result<Option<String>> {
    let path = dir.join(MARKER_FILE);
    match disk.exists(&path) {
        true => disk.read(&path).map(|text| Some(String::from_utf8_lossy(&text).into_owned())),
        false => Ok(None),
    }
}

/// Removes the marker, either because the directory now belongs to a new member or because there is no other member to
/// recover from.
pub(crate) fn remove_marker(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.remove_file(&dir.join(MARKER_FILE))?;
    disk.sync_dir(dir)
}

/// Moves the group's files to the quarantine directory. Fails with `WouldBlock` if a process is using them.
pub(crate) fn quarantine(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let _lock = disk.lock(dir)?;
    let quarantine_dir = dir.join(QUARANTINE_DIR);
    disk.create_dir_all(&quarantine_dir)?;
    let is_group_dir =
        |name: &String| name == "log" || name == "snapshots" || name == "store" || name.starts_with("store.");
    for name in disk.list(dir)?.into_iter().filter(is_group_dir) {
        let to = quarantine_dir.join(&name);
        if disk.exists(&to) {
            disk.remove_dir_all(&to)?;
        }
        disk.rename(&dir.join(&name), &to)?;
    }
    // ORDER: remove `BEGUN` last. Otherwise, a start after a crash would not know that the member once had a log.
    if disk.exists(&dir.join(BEGUN)) {
        disk.remove_file(&dir.join(BEGUN))?;
    }
    disk.sync_dir(&quarantine_dir)?;
    disk.sync_dir(dir)
}

/// Deletes the quarantined files, if there are any.
pub(crate) fn remove_quarantined(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let quarantine_dir = dir.join(QUARANTINE_DIR);
    if disk.exists(&quarantine_dir) { disk.remove_dir_all(&quarantine_dir) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn quarantine_is_idempotent() {
        let (disk, dir) = (MemDisk::new(), Path::new("/om"));
        disk.create_dir_all(&dir.join("log")).unwrap();
        disk.write_atomic(&dir.join("OM"), b"whose it is").unwrap();
        disk.write_atomic(&dir.join(BEGUN), b"").unwrap();
        assert_eq!(read_marker(&disk, dir).unwrap(), None);
        write_marker(&disk, dir, "a bad block").unwrap();
        assert_eq!(read_marker(&disk, dir).unwrap().as_deref(), Some("a bad block"));
        for file in ["log/1", "store/2", "store.1/3", "snapshots/9/4"] {
            disk.create_dir_all(dir.join(file).parent().unwrap()).unwrap();
            disk.write_atomic(&dir.join(file), b"rows").unwrap();
            quarantine(&disk, dir).unwrap();
            assert!(!disk.exists(&dir.join(file)) && disk.exists(&dir.join("damaged").join(file)), "{file}");
        }
        assert!(disk.exists(&dir.join("damaged/log/1")), "a repeated step loses nothing");
        remove_marker(&disk, dir).unwrap();
        remove_quarantined(&disk, dir).unwrap();
        remove_quarantined(&disk, dir).unwrap();
        assert_eq!(disk.list(dir).unwrap(), ["OM"]);
    }
}
