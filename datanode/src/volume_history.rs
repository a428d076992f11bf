//! Records since when this datanode has not lost a disk volume, in the file `TOGETHER` of its data directory.
//!
//! ```text
//! ozone-disks 1
//! since 1766120000000
//! volume 03d4…
//! ```
//! The time is 0 for a new datanode, which has never lost a volume. If a container was opened after that time and has
//! no replica here, the datanode knows that it never had one. An older container may have been on a disk that was lost
//! or removed.

use std::path::Path;

use ozone_common::env::Env;
use ozone_common::id::DiskVolumeId;
use ozone_common::{Error, Result};

use crate::state_file;
use crate::store::VolumeReport;

const FILE: &str = "TOGETHER";
const HEADER: &str = "ozone-disks 1";

/// Returns the time since which no volume has been lost, in UTC milliseconds, and updates the file. Returns `None`
/// while any of `volumes` is out of use. The time is 0 if the datanode `is_new`, and restarts when a volume is removed.
///
/// # Errors
/// Fails if the file in the directory `data` cannot be read or written.
pub(crate) fn complete_since(env: &Env, data: &Path, volumes: &[VolumeReport], is_new: bool) -> Result<Option<u64>> {
    if volumes.iter().any(|volume| volume.failed.is_some()) {
        return Ok(None);
    }
    let path = data.join(FILE);
    let failed = |error| Error::invalid(format!("datanode directory `{}`: {error}", data.display()));
    let mut ids: Vec<String> = volumes.iter().map(|volume| format!("volume {}\n", volume.id)).collect();
    ids.sort_unstable();
    let encode = |since: u64| format!("{HEADER}\nsince {since}\n{}", ids.concat());
    let found = if env.disk.exists(&path) { state_file::read(&*env.disk, &path).map_err(failed)? } else { Vec::new() };
    let found = String::from_utf8(found).unwrap_or_default();
    let recorded: Option<u64> = found.lines().nth(1).and_then(|line| line.strip_prefix("since ")?.parse().ok());
    // Adding a volume loses nothing. A file that does not parse counts as absent.
    let has_all = |_: &u64| {
        let mut before = found.split_inclusive('\n').skip(2).peekable();
        found.starts_with(HEADER) && before.peek().is_some() && before.all(|line| ids.iter().any(|id| id == line))
    };
    let since = recorded.filter(has_all).unwrap_or_else(|| if is_new { 0 } else { env.clock.now_ms() });
    if encode(since) == found {
        return Ok(Some(since));
    }
    state_file::write(&*env.disk, &path, encode(since).as_bytes()).map_err(failed)?;
    Ok(Some(since))
}

/// Records the first volumes of a new datanode.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) fn begin(env: &Env, data: &Path, volumes: impl Iterator<Item = DiskVolumeId>) -> Result<()> {
    let lines: String = volumes.map(|id| format!("volume {id}\n")).collect();
    write(env, data, &format!("{HEADER}\nsince 0\n{lines}"))
}

/// Restarts the time, because a volume is given up. The file may not list that volume, if it was added while another
/// was out of use.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) fn reset(env: &Env, data: &Path) -> Result<()> {
    write(env, data, &format!("{HEADER}\n"))
}

fn write(env: &Env, data: &Path, text: &str) -> Result<()> {
    let written = state_file::write(&*env.disk, &data.join(FILE), text.as_bytes());
    written.map_err(|error| Error::invalid(format!("datanode directory `{}`: {error}", data.display())))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;
    use ozone_common::env::{Disk, ManualClock};

    use super::*;

    #[test]
    fn time_restarts_only_when_a_volume_is_removed() {
        let (disk, clock) = (MemDisk::new(), Arc::new(ManualClock::at(1000)));
        let env = Env { disk: Arc::new(disk.clone()), clock: clock.clone(), ..Env::system() };
        let data = Path::new("/dn");
        disk.create_dir_all(data).unwrap();
        let volume = |n: u8, failed: Option<&str>| VolumeReport {
            id: DiskVolumeId::from_bytes([n; 16]),
            path: PathBuf::new(),
            media: None,
            device: None,
            capacity_bytes: 1,
            used_bytes: 0,
            dead_bytes: 0,
            available_bytes: 1,
            manager_bytes: 0,
            overfill_bytes: 0,
            repack_bytes: 1,
            failed: failed.map(str::to_owned),
            scan: Default::default(),
            compaction_lag: Default::default(),
        };
        let restart_with = |volumes: &[VolumeReport]| {
            clock.advance(1000);
            complete_since(&env, data, volumes, false).unwrap()
        };
        let both = [volume(1, None), volume(2, None)];
        assert_eq!(restart_with(&both), Some(2000));
        assert_eq!(restart_with(&[volume(2, None), volume(1, None)]), Some(2000));
        assert_eq!(restart_with(&[volume(1, None), volume(2, Some("disk failed"))]), None);
        assert_eq!(restart_with(&both), Some(2000), "the volume came back with its data");
        assert_eq!(restart_with(&both[..1]), Some(6000));
        assert_eq!(restart_with(&both), Some(6000), "adding a volume loses nothing");
        disk.corrupt(&data.join(FILE), 0, 1);
        assert_eq!(restart_with(&both), Some(8000));
        disk.remove_file(&data.join(FILE)).unwrap();
        assert_eq!(complete_since(&env, data, &both, true).unwrap(), Some(0), "a new datanode never had other volumes");
        assert_eq!(restart_with(&both), Some(0));
        assert_eq!(restart_with(&both[..1]), Some(10_000));
        disk.lose_sector(&data.join(FILE), 0);
        assert_eq!(restart_with(&both[..1]), Some(11_000));
    }
}
