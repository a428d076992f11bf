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

const NOTE: &str = "DAMAGED";
const ASIDE: &str = "damaged";

/// Writes the marker that records that the member's files are corrupt.
pub(crate) fn note(disk: &dyn Disk, folder: &Path, what: &str) -> io::Result<()> {
    disk.write_atomic(&folder.join(NOTE), what.as_bytes())
}

/// Returns the description in the marker, or `None` if there is no marker.
pub(crate) fn noted(disk: &dyn Disk, folder: &Path) -> io::Result<Option<String>> {
    let path = folder.join(NOTE);
    match disk.exists(&path) {
        true => disk.read(&path).map(|text| Some(String::from_utf8_lossy(&text).into_owned())),
        false => Ok(None),
    }
}

/// Removes the marker, either because the directory now belongs to a new member or because there is no other member to
/// recover from.
pub(crate) fn forget_note(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    disk.remove_file(&folder.join(NOTE))?;
    disk.sync_dir(folder)
}

/// Moves the group's files to the quarantine directory. Fails with `WouldBlock` if a process is using them.
pub(crate) fn set_aside(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    let _lock = disk.lock(folder)?;
    let aside = folder.join(ASIDE);
    disk.create_dir_all(&aside)?;
    let is_ours = |name: &String| name == "log" || name == "snapshots" || name == "store" || name.starts_with("store.");
    for name in disk.list(folder)?.into_iter().filter(is_ours) {
        let to = aside.join(&name);
        if disk.exists(&to) {
            disk.remove_dir_all(&to)?;
        }
        disk.rename(&folder.join(&name), &to)?;
    }
    // ORDER: remove `BEGUN` last. Otherwise, a start after a crash would not know that the member once had a log.
    if disk.exists(&folder.join(BEGUN)) {
        disk.remove_file(&folder.join(BEGUN))?;
    }
    disk.sync_dir(&aside)?;
    disk.sync_dir(folder)
}

/// Deletes the quarantined files, if there are any.
pub(crate) fn forget(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    let aside = folder.join(ASIDE);
    if disk.exists(&aside) { disk.remove_dir_all(&aside) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn files_are_set_aside_as_often_as_it_takes() {
        let (disk, folder) = (MemDisk::new(), Path::new("/om"));
        disk.create_dir_all(&folder.join("log")).unwrap();
        disk.write_atomic(&folder.join("OM"), b"whose it is").unwrap();
        disk.write_atomic(&folder.join(BEGUN), b"").unwrap();
        assert_eq!(noted(&disk, folder).unwrap(), None);
        note(&disk, folder, "a bad block").unwrap();
        assert_eq!(noted(&disk, folder).unwrap().as_deref(), Some("a bad block"));
        for file in ["log/1", "store/2", "store.1/3", "snapshots/9/4"] {
            disk.create_dir_all(folder.join(file).parent().unwrap()).unwrap();
            disk.write_atomic(&folder.join(file), b"rows").unwrap();
            set_aside(&disk, folder).unwrap();
            assert!(!disk.exists(&folder.join(file)) && disk.exists(&folder.join("damaged").join(file)), "{file}");
        }
        assert!(disk.exists(&folder.join("damaged/log/1")), "a repeated step loses nothing");
        forget_note(&disk, folder).unwrap();
        forget(&disk, folder).unwrap();
        forget(&disk, folder).unwrap();
        assert_eq!(disk.list(folder).unwrap(), ["OM"]);
    }
}
