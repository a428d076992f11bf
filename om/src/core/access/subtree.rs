//! Checks the directories below a path, for recursive deletes, content summaries and snapshot diffs.
//!
//! The usage counters show whether a directory has subdirectories, so most directories that contain only files are not
//! scanned.

use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_iam::allow_both;
use ozone_ranger::{Access, Outcome};

use super::mode::{EXECUTE, READ, WRITE};
use super::resolve::Resolved;
use super::{Extent, Permissions};
use crate::core::directories::original;
use crate::core::directories::path::child_row_name;
use crate::core::snapshots::history::entries;
use crate::core::{CoreError, NamespaceView};
use crate::tables::key::KeyRow;
use crate::tables::usage;

/// The access to a directory tree.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TreeAccess {
    /// Requires these permission bits on each directory.
    Read(u32),
    /// Requires all permissions on each directory that is not empty, and honors sticky bits.
    Delete,
}

impl Permissions<'_> {
    /// Checks one directory of a tree that is read in pages, so that a page need not check the whole tree.
    pub(crate) fn require_readable(&self, directory: &KeyRow, path: &[u8]) -> Result<(), CoreError> {
        self.require(directory, READ, || String::from_utf8_lossy(path).trim_end_matches('/').to_owned())
    }

    /// Checks a directory that is or was above `path`. Its mode does not matter if Ranger allows reading the path,
    /// and leaves nothing below it to the modes.
    pub(crate) fn require_searchable(&self, ancestor: &KeyRow, path: &str) -> Result<(), CoreError> {
        let name = path.trim_end_matches('/');
        if let Some(ranger) = &self.ranger {
            let directory = if name.is_empty() { String::new() } else { format!("{name}/") };
            let is_allowed = ranger.ask(path.as_bytes(), "", Access::Read).outcome == Outcome::Allowed;
            if is_allowed && ranger.decides_all_below(directory.as_bytes(), Access::Read) {
                return Ok(());
            } else if !self.modes_allow(ancestor, EXECUTE) {
                return Err(self.denial(ancestor, EXECUTE, name));
            }
        }
        self.require(ancestor, EXECUTE, || name.to_owned())
    }

    /// Returns whether a deleted directory came from the caller's shares, with all that is in it.
    fn may_erase(&self, directory: &KeyRow) -> bool {
        let is_covered = |region: Vec<u8>| allow_both(self.erasable.iter(), |share| share.covers(&region));
        !self.erasable.is_empty() && original::region_of(directory).is_some_and(is_covered)
    }

    /// Checks the directory at a path and all directories below it. Passes for any other path.
    pub(super) fn check_tree(
        &self,
        view: &NamespaceView<'_>,
        resolved: &Resolved<'_>,
        access: TreeAccess,
        extent: Extent,
    ) -> Result<(), CoreError> {
        let Some(top) = resolved.entry.as_ref().filter(|row| row.is_directory()) else { return Ok(()) };
        let bucket = BucketId(self.bucket.id);
        let mut budget = if extent == Extent::Limited { view.limits.command_entries } else { usize::MAX };
        // Holds one scan per level, so that the memory does not depend on the number of subdirectories.
        let mut levels = Vec::new();
        let mut next = Some((resolved.display_entry(), top.clone(), self.is_barred));
        let other = self.ranger.as_ref().map(|_| self.barred(!self.is_barred));
        let barred = |is_barred| other.as_deref().filter(|_| is_barred != self.is_barred).unwrap_or(self);
        loop {
            if let Some((path, row, is_barred)) = next.take() {
                let (is_barred, bars_entries) = self.pass(is_barred, &row, || self.is_open_trash(path.as_bytes()));
                let permissions = barred(is_barred);
                let id = DirectoryId(row.identity.directory);
                // Snapshots do not preserve the counters.
                let contents = if resolved.as_of.is_none() { Some(usage::get(view, bucket, id)?) } else { None };
                let checks_entries = match access {
                    TreeAccess::Read(bits) => permissions.require(&row, bits, || path.clone()).map(|()| false)?,
                    TreeAccess::Delete if contents.is_some_and(|contents| contents.is_empty()) => false,
                    TreeAccess::Delete => {
                        permissions.require(&row, READ | WRITE | EXECUTE, || path.clone())?;
                        let inode = self.inode(&row);
                        !self.mode_allows(&row, WRITE) || inode.is_sticky() && !inode.is_owned_by(self.caller)
                    }
                };
                if checks_entries || contents.is_none_or(|contents| contents.directories != 0) {
                    let prefix = child_row_name(id, b"", false);
                    let scan = entries(view, bucket, &prefix, Bound::Unbounded, resolved.as_of)?;
                    levels.push((path, row, checks_entries, scan, barred(bars_entries)));
                }
            }
            let Some((path, parent, checks_entries, scan, permissions)) = levels.last_mut() else { return Ok(()) };
            let Some((name, row)) = scan.next().transpose()? else {
                levels.pop();
                continue;
            };
            let child_path = || {
                let name = String::from_utf8_lossy(name.get(size_of::<DirectoryId>()..).unwrap_or_default());
                format!("{}/{}", path.trim_end_matches('/'), name.trim_end_matches('/'))
            };
            if *checks_entries {
                permissions.check_removal(parent, &row, || (path.clone(), child_path()))?;
            }
            budget -= 1;
            if budget == 0 {
                return Ok(());
            }
            if row.is_subdirectory() {
                let candidate = (child_path(), row, permissions.is_barred);
                let is_in_deleted = || levels.iter().any(|(_, parent, ..)| parent.metadata.deletion.is_some());
                next = Some(candidate).filter(|(_, row, _)| !self.may_erase(row) || is_in_deleted());
            }
        }
    }
}
