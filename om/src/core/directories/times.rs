//! Modification times of directories, which change when an entry is added to the directory or removed from it.
//!
//! Such a change does not write the directory's row, because that would invalidate the directory cache. Its time goes
//! into the directory's usage row, which the command writes anyway. The modification time is the later of the two
//! rows' times.
//!
//! Snapshots do not preserve usage rows. The first change after a snapshot therefore supersedes the directory's row,
//! and the preserved row takes the time along. A current row that a snapshot shows has thus had no change since.

use std::sync::Arc;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;

use super::path::Directory;
use crate::core::CoreError;
use crate::core::site::roles::Writer;
use crate::core::snapshots::history::AsOf;
use crate::core::snapshots::undo;
use crate::core::transaction::Tx;
use crate::tables::key::{self, KeyRow};
use crate::tables::usage;

impl Tx<'_> {
    /// Advances the modification time of a directory to the command's time. `None` is the bucket's root. Does nothing
    /// in an OBS bucket.
    pub fn touch(&mut self, bucket: BucketId, directory: Option<&Arc<Directory>>) -> Result<(), CoreError> {
        self.touch_at(bucket, directory, self.stamp.now_ms)
    }

    /// Advances the modification time of a directory to `at_ms`. As in HDFS, a later time is kept.
    pub fn touch_at(
        &mut self,
        bucket: BucketId,
        directory: Option<&Arc<Directory>>,
        at_ms: u64,
    ) -> Result<(), CoreError> {
        if !self.has_directories(bucket)? {
            return Ok(());
        }
        let at_ms = if self.writer == Writer::Mirror { 0 } else { at_ms };
        let usage = self.usage(bucket, directory.map_or(DirectoryId::ROOT, |directory| directory.id))?;
        usage.entries_changed_ms = usage.entries_changed_ms.max(at_ms);
        if let Some(directory) = directory
            && directory.row.since() <= self.last_snapshot(bucket)?
        {
            self.touched_directories.insert((bucket, directory.id), directory.clone());
        }
        Ok(())
    }

    /// Supersedes the rows of the touched directories that a snapshot shows. This runs last, because the command may
    /// itself replace or remove such a row.
    pub(in crate::core) fn preserve_touched_directories(&mut self) -> Result<(), CoreError> {
        for ((bucket, id), directory) in std::mem::take(&mut self.touched_directories) {
            if !self.preserved_directories.contains(&(bucket, id)) {
                self.preserve_directory(bucket, &directory.name, &directory.row)?;
            }
        }
        Ok(())
    }
}

/// Returns the modification time of the file or directory whose row at `as_of` is `row`, stored under `name`, and
/// the number of a directory's entries if that is known.
pub(crate) fn time_and_child_count(
    view: &dyn Read,
    bucket: BucketId,
    name: &[u8],
    row: &KeyRow,
    as_of: AsOf,
) -> Result<(u64, Option<u64>), CoreError> {
    if !row.is_directory() {
        return Ok((row.metadata.modified_ms, None));
    }
    let is_current = match as_of {
        None => true,
        Some(snapshot) => key::get(view, bucket, name)?.is_some_and(|current| current.since() <= snapshot),
    };
    // Above its restored paths, an undo snapshot shows only some of the entries.
    let undo = as_of.map(|snapshot| undo::partial(view, bucket, snapshot)).transpose()?.flatten();
    let is_whole = undo.is_none_or(|undo| !undo.above_restored.contains(&row.identity.directory));
    if !is_current {
        return Ok((
            row.metadata.modified_ms.max(row.metadata.entries_changed_ms),
            row.metadata.child_count.filter(|_| is_whole),
        ));
    }
    let used = usage::get(view, bucket, DirectoryId(row.identity.directory))?;
    Ok((row.metadata.modified_ms.max(used.entries_changed_ms), used.child_count().filter(|_| is_whole)))
}
