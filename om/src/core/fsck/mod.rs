//! The pure parts of the consistency check: its scans of the rows, its verdict on a container, and its repairs.
//!
//! No scan needs memory in proportion to the number of keys. `crate::fsck` runs them, and docs/internals/fsck.md
//! explains why the findings hold while the namespace changes.

pub(crate) mod keys;
pub(crate) mod local_set;
pub(crate) mod references;
pub(crate) mod repair;
pub(crate) mod replicas;
pub(crate) mod tallies;
pub(crate) mod usage;

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::KEY_LENGTH_MAX;
use ozone_kvstore::{Read, Result, Table};
use prost::Message;

use crate::tables::{corrupt, decode, key, past, split_u64};

/// LIMIT: the maximum depth of a directory. Renames can nest directories deeper than a key name can reach, so this only
/// ends the walk through a corrupt cycle.
const DEPTH_MAX: usize = 1024 * KEY_LENGTH_MAX;

/// Returns the keys and decoded values of the rows under `prefix`.
fn rows<'a, M: Message + Default>(
    view: &'a dyn Read,
    table: Table,
    prefix: &[u8],
) -> Result<impl Iterator<Item = Result<(Bytes, M)>> + use<'a, M>> {
    let rows = view.scan_prefix(table, prefix, Bound::Unbounded)?;
    Ok(rows.map(move |row| row.and_then(|(key, value)| Ok((key, decode(table, value)?)))))
}

/// Counts the rows under `prefix`.
fn count_rows(view: &dyn Read, table: Table, prefix: &[u8]) -> Result<u64> {
    view.scan_prefix(table, prefix, Bound::Unbounded)?.try_fold(0, |count, row| row.map(|_| count + 1))
}

/// A directory and its ancestors, innermost first and without the root. Each has its name, which ends in `/`.
struct Ancestry(Vec<(DirectoryId, Bytes)>);

impl Ancestry {
    /// Returns the ancestry that a directory had at `sequence`, or `None` if it was not reachable from the root.
    fn at(view: &dyn Read, bucket: BucketId, directory: DirectoryId, sequence: u64) -> Result<Option<Self>> {
        let (mut current, mut directories) = (directory, Vec::new());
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
    fn current(view: &dyn Read, bucket: BucketId, directory: DirectoryId) -> Result<Option<Self>> {
        Self::at(view, bucket, directory, u64::MAX)
    }

    /// Returns the IDs of the directories, followed by the root's.
    fn ids(&self) -> impl Iterator<Item = DirectoryId> + '_ {
        self.0.iter().map(|(id, _)| *id).chain([DirectoryId::ROOT])
    }

    /// Returns the path through the innermost `depth` directories.
    fn relative_path(&self, depth: usize) -> Vec<u8> {
        self.0.iter().take(depth).rev().flat_map(|(_, name)| name.iter().copied()).collect()
    }

    /// Returns the path from the root.
    fn path(&self) -> Vec<u8> {
        self.relative_path(self.0.len())
    }
}
