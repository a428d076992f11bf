//! Snapshottable directories. A bucket's root is always snapshottable. Other directories are once the bucket's owner
//! allows it.
//!
//! A directory's snapshots are keyed by its id, so they follow a rename. They are counted in the usage rows of the
//! directory and all its ancestors, so a single row shows whether a recursive delete would remove a snapshot.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::name::{KeyName, split_snapshot};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1 as om;

use super::history::{directory_path, row_at};
use crate::core::buckets::controls;
use crate::core::command::{AclTarget, Address, Caller, Operation, RequiredAccess};
use crate::core::directories::path::{Directory, Entry, EntryLocation, child_row_name};
use crate::core::directories::stat;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::transaction::{Tx, find_bucket};
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::corrupt;
use crate::tables::key::{self, KeyRow, Metadata};
use crate::tables::past;
use crate::tables::snapshot::{SNAPSHOTTABLE, Scope, SnapshotRow};
use crate::tables::usage::{self, UsageRow};

/// A directory, or a bucket's root, that can have snapshots.
pub(crate) struct Snapshottable {
    pub scope: Scope,
    /// The directory's current row.
    pub row: KeyRow,
    /// The key of the directory's row, without the bucket ID. Empty for the root.
    name: Vec<u8>,
    ancestors: Vec<Arc<Directory>>,
}

impl Snapshottable {
    /// Returns the bucket's root.
    pub fn root(bucket: &BucketRow) -> Self {
        Self { scope: Scope::root(BucketId(bucket.id)), row: bucket.root(), name: Vec::new(), ancestors: Vec::new() }
    }

    /// Returns the directory at `path` if it is snapshottable. An empty path is the bucket's root.
    pub fn find(view: &NamespaceView<'_>, bucket: &BucketRow, path: &[u8]) -> Result<Option<Self>, CoreError> {
        if path.is_empty() {
            return Ok(Some(Self::root(bucket)));
        }
        let found = find_file_or_directory(view, bucket, path, None)?.filter(|entry| entry.row.is_subdirectory());
        let Some(Entry { location: EntryLocation { name, ancestors }, row }) = found else { return Ok(None) };
        let scope = Scope { bucket: BucketId(bucket.id), directory: DirectoryId(row.identity.directory) };
        Ok(scope.is_snapshottable(view)?.then_some(Self { scope, row, name, ancestors }))
    }

    /// Returns the snapshottable directory `DIR` if `path` is `DIR/.snapshot`.
    pub fn from_snapshot_directory(
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        path: &[u8],
    ) -> Result<Option<Self>, CoreError> {
        match (bucket.layout(), split_snapshot(path)) {
            (Layout::FileSystemOptimized, Some((directory, [], []))) => Self::find(view, bucket, directory),
            _ => Ok(None),
        }
    }

    /// Splits a snapshot name of the form `DIR/NAME` or `NAME` into its snapshottable directory and `NAME`.
    pub fn from_snapshot_name<'a>(
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        full_name: &'a str,
    ) -> Result<(Self, &'a str), CoreError> {
        let (path, name) = full_name.split_at(full_name.rfind('/').map_or(0, |slash| slash + 1));
        let error = || Error::new(ErrorCode::NotSnapshottable, format!("`{path}` is not a snapshottable directory"));
        Ok((Self::find(view, bucket, path.as_bytes())?.ok_or_else(error)?, name))
    }

    /// Like [`Self::from_snapshot_name`], but checks that the caller may create, rename and delete the directory's
    /// snapshots. Admins and the directory's owner may. Without POSIX permissions, so may the bucket's owner.
    pub fn for_change<'a>(
        tx: &Tx<'_>,
        caller: &Caller,
        (address, bucket): (&Address, &BucketRow),
        full_name: &'a str,
    ) -> Result<(Self, &'a str), CoreError> {
        if bucket.posix_permissions {
            let path = full_name.rsplit_once('/').map_or("", |(path, _)| path).to_owned();
            let required = RequiredAccess::new(AclTarget::Bucket(address.clone()), Right::Read);
            tx.check_access(&required.on_path(path.into(), [Operation::Own]))?;
        }
        let (directory, name) = Self::from_snapshot_name(tx.view, bucket, full_name)?;
        let owner = controls::effective_owner(tx.view, bucket, &directory.row)?;
        if !(caller.is(owner) || bucket.posix_permissions && caller.superuser) {
            caller.require_owner(&bucket.owner, format_args!("bucket `{address}`"))?;
        }
        Ok((directory, name))
    }

    /// Counts a new or a deleted snapshot in the usage of this directory and its ancestors. As in HDFS, this also
    /// changes the directory's modification time.
    pub fn count_snapshot(&self, tx: &mut Tx<'_>, change: impl Fn(&mut UsageRow)) -> Result<(), CoreError> {
        let Scope { bucket, directory } = self.scope;
        if directory == DirectoryId::ROOT {
            return tx.touch(bucket, None);
        }
        let this = Directory { id: directory, name: self.name.clone(), row: self.row.clone() };
        tx.touch(bucket, Some(&Arc::new(this)))?;
        change(tx.usage(bucket, directory)?);
        tx.update_usage(bucket, &self.ancestors, change)
    }

    /// Converts the directory to its wire form, with the given name.
    pub fn describe(&self, view: &dyn Read, name: Bytes, bucket: &BucketRow) -> Result<om::KeyInfo, CoreError> {
        stat::describe(view, bucket, name, (&self.name, &self.row), None, false)
    }

    /// Returns the row that the directory has in one of its snapshots. As in HDFS, its modification time is the
    /// snapshot's creation time.
    pub fn row_in(&self, view: &dyn Read, snapshot: SnapshotRow) -> Result<KeyRow, CoreError> {
        let Scope { bucket, directory } = self.scope;
        let SnapshotRow { sequence, created_ms, root_attributes, .. } = snapshot;
        if directory == DirectoryId::ROOT {
            return Ok(KeyRow {
                metadata: Metadata { modified_ms: created_ms, attributes: root_attributes, ..Metadata::default() },
                ..KeyRow::default()
            });
        }
        let missing = || corrupt(past::DIRECTORIES, format_args!("snapshot {sequence} lacks its directory"));
        let name = past::directory_at(view, bucket, directory, sequence)?.ok_or_else(missing)?;
        let row = row_at(view, bucket, &name, Some(sequence))?.ok_or_else(missing)?;
        Ok(KeyRow { metadata: Metadata { modified_ms: created_ms, ..row.metadata }, ..row })
    }
}

/// Checks that snapshots of the directory at `path` can be allowed, or else disallowed.
pub(crate) fn check_snapshottable(
    view: &NamespaceView<'_>,
    scope: Scope,
    path: &KeyName,
    is_allowed: bool,
) -> Result<(), CoreError> {
    if !is_allowed && scope.has_snapshots(view)? {
        let text = format!("directory `{path}` has snapshots; delete them first");
        return Err(Error::new(ErrorCode::ContainsSnapshot, text).into());
    }
    // An entry `.snapshot` that was created before the name was reserved would become hidden.
    for is_directory in [true, false] {
        let name = child_row_name(scope.directory, b".snapshot", is_directory);
        if is_allowed && key::get(view, scope.bucket, &name)?.is_some() {
            let text = format!("directory `{path}` has an entry with the reserved name `.snapshot`; rename it first");
            return Err(Error::new(ErrorCode::InvalidPath, text).into());
        }
    }
    Ok(())
}

impl Tx<'_> {
    /// Allows or disallows snapshots of a directory.
    pub fn set_snapshottable(&mut self, scope: Scope, path: &KeyName, is_allowed: bool) -> Result<(), CoreError> {
        check_snapshottable(self.view, scope, path, is_allowed)?;
        if !is_allowed {
            return self.clear_snapshottable(scope.bucket, scope.directory);
        }
        self.batch.put(SNAPSHOTTABLE, scope.prefix(), Bytes::new());
        Ok(())
    }

    /// Makes a directory no longer snapshottable. The directory must have no snapshots.
    pub fn clear_snapshottable(&mut self, bucket: BucketId, directory: DirectoryId) -> Result<(), CoreError> {
        let scope = Scope { bucket, directory };
        if scope.is_snapshottable(self.view)? {
            self.batch.delete(SNAPSHOTTABLE, scope.prefix());
        }
        Ok(())
    }

    /// Rejects the deletion of a directory if the directory or one of its descendants has snapshots.
    pub fn require_no_snapshots(&mut self, bucket: BucketId, row: &KeyRow) -> Result<(), CoreError> {
        if row.is_subdirectory() && self.usage(bucket, DirectoryId(row.identity.directory))?.snapshots != 0 {
            let text = "the directory or one of its subdirectories has snapshots; delete them first";
            return Err(Error::new(ErrorCode::ContainsSnapshot, text).into());
        }
        Ok(())
    }
}

/// Returns one page of a bucket's snapshottable directories, starting at the directory id `start`.
pub(crate) fn list(
    view: &NamespaceView<'_>,
    address: &Address,
    start: DirectoryId,
) -> Result<om::SnapshottableList, CoreError> {
    let bucket = find_bucket(view, address)?;
    let id = BucketId(bucket.id);
    let mut page = om::SnapshottableList::default();
    let mut directories = Vec::from_iter((start == DirectoryId::ROOT).then_some(start));
    let from = Scope { bucket: id, directory: start }.prefix();
    for entry in view.scan_prefix(SNAPSHOTTABLE, &bucket.id.to_be_bytes(), Bound::Included(&from[..]))? {
        let (_, directory) = usage::split(&entry?.0)?;
        if directories.len() == LIST_LIMIT_MAX as usize {
            page.next = directory.get();
            break;
        }
        directories.push(directory);
    }
    for directory in directories {
        // A deleted directory that is waiting to be reclaimed has no path.
        if let Some(path) = directory_path(view, id, directory, u64::MAX)?
            && let Some(found) = Snapshottable::find(view, &bucket, &path)?
        {
            let info = Some(found.describe(view, path.into(), &bucket)?);
            page.directories.push(om::Snapshottable { info, snapshots: found.scope.count(view)? });
        }
    }
    Ok(page)
}
