//! Limits a restore's undo snapshot to the restored paths.
//!
//! The snapshot shows these paths and, in a bucket with directories, the directories above them. All reads of its rows
//! pass through [`super::history`], which hides the other entries. Their rows may still exist, but their data is
//! [not retained](super::holder).

use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read, Result};
use ozone_proto::om::v1::RestorePath;

use crate::core::CoreError;
use crate::core::directories::ancestry::Ancestry;
use crate::core::directories::children::without_slash;
use crate::core::directories::path::{Path, child_row_name, resolve_directories};
use crate::core::directories::tree::find_file_or_directory;
use crate::core::transaction::Tx;
use crate::migrate;
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::past;
use crate::tables::snapshot::{RESTORED, SCOPES, Scope, SnapshotRow};
use crate::tables::usage::{self, UsageRow};

/// The value in [`RESTORED`] of a path that stands for all names that start with it.
const PREFIX: &[u8] = b"prefix";

/// Returns the row of the snapshot `sequence` if it shows only restored paths.
pub(crate) fn partial(view: &dyn Read, bucket: BucketId, sequence: u64) -> Result<Option<SnapshotRow>> {
    if view.get(SCOPES, &Scope::partial(bucket).sequence_key(sequence))?.is_none() {
        return Ok(None);
    }
    Ok(Scope::root(bucket).at(view, sequence)?.map(|(_, row)| row))
}

/// Returns the form in which a path is compared. In a tree, a file and a directory of the same name are equal in it.
fn comparable(path: &[u8], is_tree: bool) -> Vec<u8> {
    if is_tree { [without_slash(path), b"/"].concat() } else { path.to_vec() }
}

/// Names in the table `key`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Names {
    pub start: Vec<u8>,
    /// Whether all names with that beginning are meant, instead of that name alone.
    pub is_prefix: bool,
}

impl SnapshotRow {
    const fn is_tree(&self) -> bool {
        !self.above_restored.is_empty()
    }

    /// Returns the restored paths in their [`comparable`] form.
    fn patterns(&self) -> impl Iterator<Item = Names> {
        self.restored.iter().map(|restored| {
            let start = comparable(&restored.path, self.is_tree());
            Names { is_prefix: restored.is_prefix || start.ends_with(b"/"), start }
        })
    }

    /// Returns whether the snapshot shows an entry that had `path` in the bucket. A directory's path ends in `/`.
    pub(crate) fn shows(&self, path: &[u8]) -> bool {
        let compared = comparable(path, self.is_tree());
        let is_directory = self.is_tree() && path.ends_with(b"/");
        self.restored.is_empty()
            || path.is_empty()
            || self.patterns().any(|Names { start, is_prefix }| {
                compared == start
                    || is_prefix && compared.starts_with(&start)
                    || is_directory && start.starts_with(path)
            })
    }

    /// Returns the path of a name in the table `key`, if the snapshot may hide it. No path leads into a hidden
    /// directory, so in a tree this concerns only the entries of the directories above the restored paths.
    fn filtered_path(&self, view: &dyn Read, bucket: BucketId, name: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some((parent, part)) = name.split_first_chunk().filter(|_| self.is_tree()) else {
            return Ok(Some(name.to_vec()));
        };
        let parent = u64::from_be_bytes(*parent);
        if !self.above_restored.contains(&parent) {
            return Ok(None);
        }
        let ancestry = Ancestry::at(view, bucket, DirectoryId(parent), self.sequence)?;
        Ok(Some([&ancestry.as_ref().map(Ancestry::path).unwrap_or_default()[..], part].concat()))
    }

    /// Like [`Self::shows`], for a name in the table `key` that was reached by its path.
    pub(super) fn shows_name(&self, view: &dyn Read, bucket: BucketId, name: &[u8]) -> Result<bool> {
        Ok(self.filtered_path(view, bucket, name)?.is_none_or(|path| self.shows(&path)))
    }

    /// Returns the names that start with `prefix` and that the snapshot may show, or `None` if it hides none of them.
    pub(super) fn names(&self, view: &dyn Read, bucket: BucketId, prefix: &[u8]) -> Result<Option<BTreeSet<Names>>> {
        let directory = prefix.first_chunk::<8>().filter(|_| self.is_tree());
        let top = directory.map_or(&[][..], |id| &id[..]);
        let Some(path) = self.filtered_path(view, bucket, top)? else { return Ok(None) };
        let mut names = BTreeSet::new();
        for pattern in self.patterns() {
            if let Some(&id) = directory {
                let Some(rest) = pattern.start.strip_prefix(&path[..]) else { continue };
                let part = rest.split(|byte| *byte == b'/').next().unwrap_or_default();
                let name = |is_directory| child_row_name(DirectoryId(u64::from_be_bytes(id)), part, is_directory);
                names.extend([false, true].map(|it| Names { start: name(it), is_prefix: false }));
            } else if pattern.is_prefix && prefix.starts_with(&pattern.start) {
                return Ok(None);
            } else {
                names.insert(pattern);
            }
        }
        names.retain(|names| names.start.starts_with(prefix));
        Ok(Some(names))
    }
}

/// Limits a new snapshot to the targets of `paths`, unless one of them is the whole bucket.
pub(super) fn restrict(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    row: &mut SnapshotRow,
    paths: &[RestorePath],
) -> std::result::Result<(), CoreError> {
    if paths.is_empty() || paths.iter().any(|it| it.target().is_empty()) || !migrate::limits_undo(tx.stamp.layout) {
        return Ok(());
    }
    let id = BucketId(bucket.id);
    let mut above = BTreeSet::new();
    // No counter has the size of a prefix.
    let mut shown = Some(UsageRow::default());
    for path in paths {
        let target = path.target();
        row.restored.push(path.for_undo());
        if bucket.layout() == Layout::FileSystemOptimized {
            let ancestors = resolve_directories(tx.view, bucket, &Path::parse(target)?.ancestors, None)?;
            above.extend(ancestors.iter().map(|it| it.id).chain([DirectoryId::ROOT]).map(DirectoryId::get));
        } else if path.is_prefix || target.ends_with(b"/") {
            shown = None;
        }
        if let Some(sum) = &mut shown
            && let Some(entry) = find_file_or_directory(tx.view, bucket, target, None)?
        {
            let contents = entry.row.directory_id().map(|it| usage::get(tx.view, id, it)).transpose()?;
            sum.add(&contents.unwrap_or_else(|| UsageRow::of(&entry.row)));
        }
    }
    row.above_restored = above.into_iter().collect();
    (row.bytes, row.replicated_bytes) = shown.map(|sum| (sum.bytes, sum.replicated_bytes)).unzip();
    for Names { start, is_prefix } in row.patterns() {
        let value = Bytes::from_static(if is_prefix { PREFIX } else { b"" });
        tx.batch.put(RESTORED, past::key(id, &start, row.sequence), value);
    }
    Ok(())
}

/// Deletes the rows that [`restrict`] has added to the index.
pub(super) fn unindex(tx: &mut Tx<'_>, bucket: BucketId, row: &SnapshotRow) {
    for Names { start, .. } in row.patterns() {
        tx.batch.delete(RESTORED, past::key(bucket, &start, row.sequence));
    }
}

/// Returns an undo snapshot in `range`, which must not be empty, that has the file `path` in its restored paths.
pub(super) fn showing(
    view: &dyn Read,
    bucket: BucketId,
    (path, is_tree): (&[u8], bool),
    range: Range<u64>,
) -> Result<Option<u64>> {
    let path = comparable(path, is_tree);
    let first = past::partial_name_prefix(bucket, b"");
    let mut rest = &path[..];
    // Each turn finds the last restored path up to `rest`. No longer beginning of `rest` can be a restored path.
    while !rest.is_empty() {
        let last = past::key(bucket, rest, 0);
        let mut rows = view.scan(RESTORED, Bound::Included(&first), Bound::Included(&last), Direction::Reverse)?;
        let Some(entry) = rows.next() else { break };
        let (found, _) = past::split(&entry?.0)?;
        let common = found.iter().zip(rest).take_while(|(one, other)| one == other).count();
        if common == found.len() {
            let (newest, oldest) = (past::key(bucket, &found, range.end - 1), past::key(bucket, &found, range.start));
            for entry in view.scan(RESTORED, Bound::Included(&newest), Bound::Included(&oldest), Direction::Forward)? {
                let (key, value) = entry?;
                if value == PREFIX || found == path {
                    return Ok(Some(past::split(&key)?.1));
                }
            }
        }
        rest = &rest[..common.min(found.len().saturating_sub(1))];
    }
    Ok(None)
}
