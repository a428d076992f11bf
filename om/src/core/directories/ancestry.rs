//! The directories above a directory, now or at a snapshot.

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::KEY_LENGTH_MAX;
use ozone_kvstore::{Read, Result};

use crate::tables::{corrupt, key, past, split_u64};

/// LIMIT: the maximum depth of a directory. Renames can nest directories deeper than a key name can reach, so this only
/// ends the walk through a corrupt cycle.
const DEPTH_MAX: usize = 1024 * KEY_LENGTH_MAX;

/// A directory and its ancestors, innermost first and without the root. Each has its name, which ends in `/`.
pub(crate) struct Ancestry(Vec<(DirectoryId, Bytes)>);

impl Ancestry {
    /// Returns the ancestry that a directory had at `sequence`, or `None` if it was not reachable from the root.
    pub fn at(view: &dyn Read, bucket: BucketId, directory: DirectoryId, sequence: u64) -> Result<Option<Self>> {
        let mut current = directory;
        let mut directories = Vec::new();
        while current != DirectoryId::ROOT {
            if directories.len() == DEPTH_MAX {
                return Err(corrupt(past::DIRECTORIES, format_args!("directory {directory} is its own ancestor")));
            }
            let Some(name) = past::directory_at(view, bucket, current, sequence)? else { return Ok(None) };
            let (parent, part) = split_u64(key::TABLE, &name)?;
            directories.push((current, name.slice_ref(part)));
            current = DirectoryId(parent);
        }
        Ok(Some(Self(directories)))
    }

    /// Returns the current ancestry of a directory, or `None` if it was deleted.
    pub fn current(view: &dyn Read, bucket: BucketId, directory: DirectoryId) -> Result<Option<Self>> {
        Self::at(view, bucket, directory, u64::MAX)
    }

    /// Returns the IDs of the directories, followed by the root's.
    pub fn ids(&self) -> impl Iterator<Item = DirectoryId> + '_ {
        self.0.iter().map(|(id, _)| *id).chain([DirectoryId::ROOT])
    }

    /// Returns the path through the innermost `depth` directories.
    pub fn relative_path(&self, depth: usize) -> Vec<u8> {
        self.0.iter().take(depth).rev().flat_map(|(_, name)| name.iter().copied()).collect()
    }

    /// Returns the path from the root.
    pub fn path(&self) -> Vec<u8> {
        self.relative_path(self.0.len())
    }
}
