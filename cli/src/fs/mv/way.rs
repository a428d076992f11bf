//! Compares the ways to a source and to its destination. A *way* is a bucket's root and the directories above an entry.
//! They do not move with the entry, so its own mode must keep out the users whom only the source's way kept out.

use anyhow::Result;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, ErrorCode};

use super::{Location, Route};
use crate::fs::FsShell;

/// Returns whether the OM enforces modes in `bucket`.
pub fn enforces_modes(bucket: &om::BucketInfo) -> bool {
    bucket.posix_permissions && bucket.ranger.as_ref().is_none_or(|binding| !binding.path.is_empty())
}

/// Returns the permission bits that the entry `info` must lose when it moves from `from` to `to`.
pub async fn lost_bits(
    shell: &FsShell,
    route: &Route,
    (from, to): (&Location, &Location),
    info: &om::KeyInfo,
) -> Result<u32> {
    let (source, target) =
        futures::try_join!(directories(shell, &route.source, from), directories(shell, &route.target, to))?;
    let entry = FileStatus::from(info.clone());
    // An unknown directory is taken to be closed on the source's way, and open on the destination's.
    let closed = FileStatus { mode: 0o700, owner: route.source.owner.clone(), extended: Vec::new(), ..entry.clone() };
    let mut lost = 0;
    for (depth, directory) in source.iter().enumerate() {
        let gate = directory.as_ref().unwrap_or(&closed);
        let has_exceptions = gate.acl().iter().any(|entry| !entry.is_default && entry.rights & 1 == 0);
        let is_open = gate.mode & 0o011 == 0o011 && !has_exceptions;
        // The users of policies and native ACLs pass any root, so a root can replace only another root.
        let mut candidates = target.iter().skip(usize::from(depth > 0)).flatten();
        let is_replaced = depth == 0 && !enforces_modes(&route.target)
            || candidates.any(|other| admits_no_more(other, gate, &entry.owner));
        if !is_open && !is_replaced {
            // With an ACL, the middle bits are also those of its named users and groups.
            let admits_group = gate.mode & 0o010 != 0 && !has_exceptions && gate.group() == entry.group();
            lost |= if admits_group && !entry.has_acl() { 0o007 } else { 0o077 };
        }
    }
    Ok(lost)
}

/// Returns whether `directory` admits no users but `owner` and those whom `gate` admits.
fn admits_no_more(directory: &FileStatus, gate: &FileStatus, owner: &str) -> bool {
    let has_same_group = gate.mode & 0o010 != 0 && directory.group() == gate.group() && directory.acl() == gate.acl();
    (directory.owner == gate.owner || directory.owner == owner)
        && directory.mode & 0o001 == 0
        && (directory.mode & 0o010 == 0 || has_same_group)
}

/// Returns the way to `location`, from the root on. A directory is `None` if the user may not see it. The way through a
/// bucket that does not enforce modes is one such root.
async fn directories(shell: &FsShell, bucket: &om::BucketInfo, location: &Location) -> Result<Vec<Option<FileStatus>>> {
    if !enforces_modes(bucket) {
        return Ok(vec![None]);
    }
    let slashes = (0..location.path.len()).filter(|at| location.path[*at] == b'/');
    let mut way = Vec::new();
    for end in std::iter::once(0).chain(slashes) {
        let directory = ResolvedPath::In(location.bucket.clone(), location.path.slice(..end));
        way.push(match shell.fs.try_status(&shell.context(), &directory).await {
            Err(Error { code: ErrorCode::PermissionDenied, .. }) => None,
            status => status?,
        });
    }
    Ok(way)
}
