//! Checks where a directory is: on which mount, and whether it is inside another disk volume.

use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use ozone_common::env::Disk;
use ozone_common::{Error, Result};

use super::list::DiskList;
use crate::volume::identity;

/// LIMIT: maximum length of a disk volume's path in a command, in bytes.
const PATH_MAX: usize = 1024;

/// Returns `path` as an absolute path, without accessing the disk.
pub(super) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf())
}

/// Resolves the symbolic links in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = absolute(path);
    let resolved = path.ancestors().find_map(|dir| Some(dir.canonicalize().ok()?.join(path.strip_prefix(dir).ok()?)));
    resolved.map_or_else(|| path.clone(), |resolved| resolved.components().collect())
}

fn is_printable(path: &Path) -> bool {
    path.to_str().is_some_and(|text| !text.chars().any(char::is_control))
}

/// Returns the mount point of the file system on which `path` is, or would be created.
pub(super) fn mount_point(path: &Path) -> Option<PathBuf> {
    let path = resolve(path);
    let mut existing = path.ancestors().filter_map(|dir| Some((dir, dir.metadata().ok()?.dev()))).peekable();
    let device = existing.peek()?.1;
    let (top, _) = existing.take_while(|(_, other)| *other == device).last()?;
    is_printable(top).then(|| top.to_path_buf())
}

/// Checks the form of a path in a command.
pub(super) fn check_syntax(path: &Path) -> Result<()> {
    let is_plain = path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
    if is_plain && is_printable(path) && path.as_os_str().len() <= PATH_MAX {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "invalid disk volume {path:?}: expected an absolute path of at most {PATH_MAX} bytes, without `..` or control \
         characters"
    )))
}

/// Checks that `path` is not below the mount point of a known disk while nothing is mounted there.
pub(super) fn check_mounted(list: &DiskList, path: &Path) -> Result<()> {
    let (resolved, Some(current)) = (resolve(path), mount_point(path)) else { return Ok(()) };
    let mut known = list.entries.values().filter_map(|entry| entry.mount_point.as_ref());
    match known.find(|known| resolved.starts_with(known) && known.starts_with(&current) && **known != current) {
        None => Ok(()),
        Some(known) => Err(Error::invalid(format!(
            "no disk is mounted at `{}`, so `{}` would be on the file system of `{}`; mount the disk first",
            known.display(),
            path.display(),
            current.display()
        ))),
    }
}

/// Checks that `path` is not inside a disk volume of any datanode, and that it contains none of the `others`.
pub(super) fn check_not_nested(disk: &dyn Disk, path: &Path, others: &[PathBuf]) -> Result<()> {
    let given = absolute(path);
    let resolved = resolve(path);
    let overlaps = |other: &PathBuf| *other != given && (other.starts_with(&given) || given.starts_with(other));
    let outer = || resolved.ancestors().skip(1).find(|dir| identity::is_volume(disk, dir)).map(Path::to_path_buf);
    match others.iter().map(|other| absolute(other)).find(overlaps).or_else(outer) {
        None => Ok(()),
        Some(other) => Err(Error::invalid(format!(
            "`{}` and disk volume `{}` are nested; use a directory on the new disk",
            path.display(),
            other.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_plain_absolute_paths() {
        let long = |length: usize| format!("/{}", "x".repeat(length - 1));
        for path in ["/data1", "/data 1/ozone/", &long(PATH_MAX)] {
            check_syntax(Path::new(path)).unwrap();
        }
        for path in ["", "data1", "~/x", "/a/../b", "/a\tb", "/a\nb", &long(PATH_MAX + 1)] {
            assert!(check_syntax(Path::new(path)).is_err(), "{path}");
        }
    }
}
