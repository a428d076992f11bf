//! What becomes of a member whose files are not what it wrote, while a quorum of the others has everything: its files are set aside, and it joins anew.
//!
//! ```text
//!  DAMAGED     what was found: the next start does not go on with these files
//!  damaged/    log, store and snapshots of before, until the new member votes
//! ```
//! Every step can be repeated, so a crash between any two is followed by doing them again.

use std::io;
use std::path::Path;

use ozone_common::env::Disk;

use super::snapshots::BEGUN;

const NOTE: &str = "DAMAGED";
const ASIDE: &str = "damaged";

/// Notes that the member's files are damaged.
pub(crate) fn note(disk: &dyn Disk, folder: &Path, what: &str) -> io::Result<()> {
    disk.write_atomic(&folder.join(NOTE), what.as_bytes())
}

/// What was noted.
pub(crate) fn noted(disk: &dyn Disk, folder: &Path) -> io::Result<Option<String>> {
    let path = folder.join(NOTE);
    match disk.exists(&path) {
        true => disk.read(&path).map(|text| Some(String::from_utf8_lossy(&text).into_owned())),
        false => Ok(None),
    }
}

/// Takes the note away: the folder is a new member's, or there is nobody to start anew from.
pub(crate) fn forget_note(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    disk.remove_file(&folder.join(NOTE))?;
    disk.sync_dir(folder)
}

/// Sets the group's files aside. `WouldBlock` where a process uses them.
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
    // ORDER: last, or a start after a crash would not know that something was there.
    if disk.exists(&folder.join(BEGUN)) {
        disk.remove_file(&folder.join(BEGUN))?;
    }
    disk.sync_dir(&aside)?;
    disk.sync_dir(folder)
}

/// Removes what was set aside, where there is something.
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
