//! Records since when this datanode has not lost a disk volume, in the file `TOGETHER` of its data folder.
//!
//! ```text
//! ozone-disks 1
//! since 1766120000000
//! volume 03d4…
//! ```
//! One that starts for the first time has had them for ever: 0. A datanode that is asked for a container of after that, and has nothing of it, knows that it never had. Otherwise that may be on a disk which was lost or taken out.

use std::path::Path;

use ozone_common::env::Env;
use ozone_common::{Error, Result};

use crate::store::VolumeReport;

const FILE: &str = "TOGETHER";
const HEAD: &str = "ozone-disks 1";

/// When, UTC milliseconds; `None` while one of `volumes` is not in use.
/// The time restarts when a volume is taken away. It is 0 for a datanode that `is_new`.
///
/// # Errors
/// Where the data folder `data` cannot be used.
pub(crate) fn since(env: &Env, data: &Path, volumes: &[VolumeReport], is_new: bool) -> Result<Option<u64>> {
    if volumes.iter().any(|volume| volume.failed.is_some()) {
        return Ok(None);
    }
    let path = data.join(FILE);
    let failed = |error| Error::invalid(format!("datanode folder `{}`: {error}", data.display()));
    let mut ids: Vec<String> = volumes.iter().map(|volume| format!("volume {}\n", volume.id)).collect();
    ids.sort_unstable();
    let text = |since: u64| format!("{HEAD}\nsince {since}\n{}", ids.concat());
    let found = if env.disk.exists(&path) { env.disk.read(&path).map_err(failed)? } else { Vec::new() };
    let found = String::from_utf8(found).unwrap_or_default();
    let recorded: Option<u64> = found.lines().nth(1).and_then(|line| line.strip_prefix("since ")?.parse().ok());
    // Adding a volume loses nothing. A file that does not parse counts as absent.
    let has_all = |_: &u64| {
        let mut before = found.split_inclusive('\n').skip(2).peekable();
        found.starts_with(HEAD) && before.peek().is_some() && before.all(|line| ids.iter().any(|id| id == line))
    };
    let since = recorded.filter(has_all).unwrap_or_else(|| if is_new { 0 } else { env.clock.now_ms() });
    if text(since) == found {
        return Ok(Some(since));
    }
    env.disk.write_atomic(&path, text(since).as_bytes()).map_err(failed)?;
    Ok(Some(since))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;
    use ozone_common::env::{Disk, ManualClock};
    use ozone_common::id::DiskVolumeId;

    use super::*;

    #[test]
    fn the_time_restarts_only_when_a_volume_is_taken_away() {
        let (disk, clock) = (MemDisk::new(), Arc::new(ManualClock::at(1000)));
        let env = Env { disk: Arc::new(disk.clone()), clock: clock.clone(), ..Env::system() };
        let data = Path::new("/dn");
        disk.create_dir_all(data).unwrap();
        let volume = |n: u8, failed: Option<&str>| VolumeReport {
            id: DiskVolumeId::from_bytes([n; 16]),
            path: PathBuf::new(),
            media: None,
            capacity_bytes: 1,
            used_bytes: 0,
            available_bytes: 1,
            failed: failed.map(str::to_owned),
        };
        let after = |volumes: &[VolumeReport]| {
            clock.advance(1000);
            since(&env, data, volumes, false).unwrap()
        };
        let both = [volume(1, None), volume(2, None)];
        assert_eq!(after(&both), Some(2000));
        assert_eq!(after(&[volume(2, None), volume(1, None)]), Some(2000));
        assert_eq!(after(&[volume(1, None), volume(2, Some("it smokes"))]), None);
        assert_eq!(after(&both), Some(2000), "it is back with all that it had");
        assert_eq!(after(&both[..1]), Some(6000));
        assert_eq!(after(&both), Some(6000), "an added volume takes nothing away");
        disk.corrupt(&data.join(FILE), 0, 1);
        assert_eq!(after(&both), Some(8000));
        disk.remove_file(&data.join(FILE)).unwrap();
        assert_eq!(since(&env, data, &both, true).unwrap(), Some(0), "it never had others");
        assert_eq!(after(&both), Some(0));
        assert_eq!(after(&both[..1]), Some(10_000));
    }
}
