//! Commands on the directory tree of an FSO bucket. Renaming or deleting a whole subtree changes only its top row.

use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_iam::TrashPath;
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::inherit::NewEntry;
use super::path::{
    Entry, EntryLocation, Path, child_row_name, entry_path, find, innermost, require_ancestors, resolve_directories,
};
use super::{original, times, trash};
use crate::core::access::Destination;
use crate::core::blocks::purge::next_rows;
use crate::core::buckets::admin_quota::QuotaRights;
use crate::core::buckets::link;
use crate::core::buckets::quota::is_nearly_full;
use crate::core::command::{Address, NewAttributes, Rename};
use crate::core::keys::condition::{DeleteCondition, key_not_found};
use crate::core::snapshots::history::{AsOf, Removal, row_at};
use crate::core::snapshots::snapshot::{check_name, check_writable};
use crate::core::statistics::count::Sign;
use crate::core::transaction::{EmptyDirectoryPolicy, Tx, empty_response};
use crate::core::versions::version;
use crate::core::{CoreError, Hint, NamespaceView};
use crate::migrate;
use crate::tables::bucket::{BucketRow, Layout, Versioning};
use crate::tables::deleted::{self, DeletedDirectoryRow};
use crate::tables::deletion::DeletionRow;
use crate::tables::event::EventType;
use crate::tables::key::{self, Content, Identity, KeyRow, Metadata};
use crate::tables::snapshot::Scope;
use crate::tables::usage::UsageRow;
use crate::tables::{decode, encode, inode};

/// Looks up a path that can be either a file or a directory.
pub(crate) fn find_file_or_directory(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    path: &[u8],
    as_of: AsOf,
) -> Result<Option<Entry>, CoreError> {
    if bucket.layout() == Layout::ObjectStore {
        return find(view, bucket, path, as_of);
    }
    let id = BucketId(bucket.id);
    let parts = Path::parse(path)?;
    let ancestors = resolve_directories(view, bucket, &parts.ancestors, as_of)?;
    if ancestors.len() < parts.ancestors.len() {
        return Ok(None);
    }
    for is_directory in [true, false] {
        let name = child_row_name(innermost(&ancestors), parts.last, is_directory);
        if let Some(row) = row_at(view, id, &name, as_of)? {
            return Ok(Some(Entry { location: EntryLocation { name, ancestors }, row }));
        }
    }
    Ok(None)
}

/// Checks that the bucket has the FSO layout, because only FSO buckets have directories.
pub(crate) fn require_fso_layout(bucket: &BucketRow, address: &Address) -> Result<(), Error> {
    match bucket.layout() {
        Layout::FileSystemOptimized => Ok(()),
        Layout::ObjectStore => Err(Error::new(
            ErrorCode::NotSupported,
            format!("bucket `{address}` has layout OBJECT_STORE, which does not support directories"),
        )),
    }
}

/// Creates a directory and its missing ancestors. Directories that already exist are kept and become explicit.
pub(crate) fn create_directory(
    tx: &mut Tx<'_>,
    address: &Address,
    path: &KeyName,
    attributes: Option<NewAttributes>,
    require_parent: bool,
) -> Result<Op, CoreError> {
    let bucket = tx.bucket(address)?;
    require_fso_layout(&bucket, address)?;
    if require_parent {
        require_ancestors(tx.view, &bucket, path)?;
    }
    let id = BucketId(bucket.id);
    let mut name = path.as_bytes().to_vec();
    if !name.ends_with(b"/") {
        name.push(b'/');
    }
    let entry = attributes.as_ref().map_or(NewEntry::Object, NewEntry::Directory);
    let (location, existing) = tx.prepare_location(&bucket, &KeyName::new(name)?, false, entry)?;
    match existing {
        None => {
            let row = tx.new_directory(&bucket, (&location.ancestors, &location.name), attributes)?;
            tx.create_entry(id, &location, &row)?;
            tx.enqueue_directory_event(&bucket, EventType::Put, path, &row)?;
        }
        Some(row) => tx.make_explicit(id, &location.name, &row)?,
    }
    for directory in &location.ancestors {
        tx.make_explicit(id, &directory.name, &directory.row)?;
    }
    Ok(empty_response())
}

/// An update of a directory's properties. Fields that are `None` are left unchanged.
#[derive(Clone, Debug)]
pub struct UpdateDirectory {
    /// The bucket that contains the directory.
    pub address: Address,
    /// The directory's path.
    pub path: KeyName,
    /// Maximum bytes after replication, or 0 for no quota.
    pub quota_bytes: Option<u64>,
    /// Maximum number of keys and directories, including the directory itself, or 0 for no quota.
    pub quota_names: Option<u64>,
    /// Whether snapshots of the directory are allowed.
    pub snapshottable: Option<bool>,
}

/// Updates a directory's quotas and whether it is snapshottable. The caller must own or administer the bucket. As in
/// HDFS, a new quota may be below the current usage.
pub(crate) fn update_directory(tx: &mut Tx<'_>, update: &UpdateDirectory) -> Result<Op, CoreError> {
    let UpdateDirectory { address, path, .. } = update;
    let bucket = tx.bucket(address)?;
    let (source, _) = link::follow(tx.view, address)?;
    let rights = QuotaRights::on_directories(tx.view, &tx.caller, source.as_ref().unwrap_or(address), &bucket)?;
    require_fso_layout(&bucket, address)?;
    check_writable(&bucket, path.as_bytes())?;
    let Entry { location, row } =
        find_file_or_directory(tx.view, &bucket, path.as_bytes(), None)?.ok_or_else(|| key_not_found(path))?;
    if !row.is_subdirectory() {
        return Err(Error::new(ErrorCode::NotADirectory, format!("`{path}` is a file, not a directory")).into());
    }
    let id = BucketId(bucket.id);
    let directory = DirectoryId(row.identity.directory);
    if let Some(is_allowed) = update.snapshottable {
        tx.set_snapshottable(Scope { bucket: id, directory }, path, is_allowed)?;
    }
    // An implicit directory would be removed with its last key and lose these properties. The row that snapshots show
    // takes the old ones along.
    let mut row = tx.supersede(id, &location.name, &row)?;
    row.identity.implicit = false;
    tx.put_row(id, &location.name, &row)?;
    let usage = tx.usage(id, directory)?;
    usage.quota_bytes = rights.change(usage.quota_bytes, &mut usage.admin_quota_bytes, update.quota_bytes, "bytes")?;
    usage.quota_names = rights.change(usage.quota_names, &mut usage.admin_quota_names, update.quota_names, "names")?;
    Ok(empty_response())
}

/// Moves an entry to another path in its bucket. Moving a directory with all its contents changes only one key row.
pub(crate) fn rename(tx: &mut Tx<'_>, rename: &Rename) -> Result<Op, CoreError> {
    rename_with(tx, rename, check_name)
}

/// Like [`rename`], with another check of the new name.
pub(crate) fn rename_with(
    tx: &mut Tx<'_>,
    rename: &Rename,
    check_name: fn(&BucketRow, &[u8]) -> Result<(), Error>,
) -> Result<Op, CoreError> {
    let Rename { address, from, to, replace, key_only, if_from, if_to, call_id } = rename;
    let bucket = tx.bucket(address)?;
    let id = BucketId(bucket.id);
    version::require_unversioned(&bucket, "a rename", "copy the key, and delete the old one")?;
    check_name(&bucket, to.as_bytes())?;
    let existing = find_file_or_directory(tx.view, &bucket, to.as_bytes(), None)?;
    if *call_id != 0 && existing.as_ref().is_some_and(|entry| entry.row.identity.renamed_by == *call_id) {
        return Ok(empty_response());
    }
    let Some(source) = find_file_or_directory(tx.view, &bucket, from.as_bytes(), None)? else {
        return Err(key_not_found(from).into());
    };
    let is_directory = source.row.is_subdirectory();
    if is_directory && *key_only {
        return Err(key_not_found(from).into());
    }
    if_from.check(from, Some(&source.row))?;
    let (ancestors, part) = match bucket.layout() {
        Layout::ObjectStore => (Vec::new(), None),
        Layout::FileSystemOptimized => {
            (require_ancestors(tx.view, &bucket, to)?, Some(Path::parse(to.as_bytes())?.last))
        }
    };
    if is_directory && ancestors.iter().any(|directory| directory.id.get() == source.row.identity.directory) {
        return Err(Error::invalid(format!("directory `{from}` cannot be moved into itself, to `{to}`")).into());
    }
    let target = match part {
        None => to.as_bytes().to_vec(),
        Some(part) => child_row_name(innermost(&ancestors), part, is_directory),
    };
    if_to.check(to, existing.as_ref().map(|entry| &entry.row))?;
    if target == source.location.name {
        return Ok(empty_response());
    }
    if let Some(existing) = existing {
        if !replace {
            return Err(Error::new(ErrorCode::KeyAlreadyExists, format!("`{to}` already exists")).into());
        }
        remove_rename_target(tx, id, to, &existing, is_directory)?;
    }
    if is_directory
        && tx.owner_on_way(&bucket, &ancestors, &target).is_some()
        && original::recorded_of(&source) != Some(entry_path(&ancestors, &target))
    {
        let (user, reason) = (&tx.caller.user, "a grant covers what is in that folder; move the entries one by one");
        let text = format!("user `{user}` may not move a directory to `{address}/{to}`: {reason}");
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    trash::check_destination(tx, &bucket, to, &ancestors)?;
    let in_trash = TrashPath::parse(to.as_bytes());
    trash::keep_snapshots_out(tx, id, &source.row, to.as_bytes())?;
    tx.check_contents((address, &bucket, from), &source.row, Destination::Path(to))?;
    tx.enqueue_path_events(&bucket, &source.row, from, Some(to))?;
    let location = EntryLocation { name: target, ancestors };
    let lacks_record = !original::is_recorded(tx, &bucket) && in_trash.is_some_and(|trash| trash.is_deleted_entry());
    let deletion = original::record(tx, &bucket, &source, &location)?;
    tx.move_entry(id, &source, location, Arrival { renamed_by: *call_id, deletion })?;
    if lacks_record {
        migrate::note_trash_link(tx, address)?;
    }
    Ok(empty_response())
}

/// What a moved row records about its move. The fields are those of [`KeyRow`].
#[derive(Default)]
pub(crate) struct Arrival {
    pub renamed_by: u64,
    pub deletion: Option<Box<DeletionRow>>,
}

impl Tx<'_> {
    /// Moves an entry and all its contents to a vacant location.
    pub fn move_entry(
        &mut self,
        id: BucketId,
        source: &Entry,
        to: EntryLocation,
        Arrival { renamed_by, deletion }: Arrival,
    ) -> Result<(), CoreError> {
        let is_directory = source.row.is_subdirectory();
        // As in HDFS, the new parent is at least as new as the entry, even if the entry's time was set to the future.
        let (modified_ms, _) = times::time_and_child_count(self.view, id, &source.location.name, &source.row, None)?;
        self.touch_at(id, to.ancestors.last(), modified_ms.max(self.stamp.now_ms))?;
        self.touch(id, source.location.ancestors.last())?;
        let mut contents = UsageRow::default();
        if is_directory {
            contents = *self.usage_under(id, innermost(&to.ancestors), DirectoryId(source.row.identity.directory))?;
            // A change of the directory's time may have preserved its row already, with an entry that diffs skip.
            self.record_change(id, &source.location.name)?;
            if !contents.is_empty() {
                self.scan_moved_directory(id, source, &to)?;
            }
        }
        self.record_move(id, &source.row, &source.location.name, &to.name)?;
        let mut row = self.supersede(id, &source.location.name, &source.row)?;
        row.rename(self.stamp.sequence, renamed_by);
        row.metadata.deletion = deletion;
        self.delete_row(id, &source.location.name, &source.row)?;
        self.count_entry(id, &source.location, &source.row, Sign::Subtract)?;
        self.update_usage(id, &source.location.ancestors, |usage| usage.subtract(&contents))?;
        self.put_row(id, &to.name, &row)?;
        self.index_entry(id, &to.name, &row)?;
        self.move_lease(id, row.identity.lease, &to.name)?;
        self.count_entry(id, &to, &row, Sign::Add)?;
        self.update_usage(id, &to.ancestors, |usage| usage.add(&contents))?;
        if migrate::records_moves(self.stamp.layout) {
            for directory in &to.ancestors {
                self.usage(id, directory.id)?.last_arrival = self.stamp.sequence;
            }
        }
        self.handle_empty_ancestors(id, &source.location.ancestors, EmptyDirectoryPolicy::Keep)
    }
}

/// Removes the existing destination of a rename. A file can replace only a file, and a directory can replace only an
/// empty directory.
fn remove_rename_target(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    path: &KeyName,
    existing: &Entry,
    for_directory: bool,
) -> Result<(), CoreError> {
    match (existing.row.identity.directory, for_directory) {
        (0, false) => {}
        (0, true) => {
            return Err(Error::new(ErrorCode::NotADirectory, format!("`{path}` is a file, not a directory")).into());
        }
        (_, false) => return Err(Error::new(ErrorCode::NotAFile, format!("`{path}` is a directory")).into()),
        (directory, true) if !tx.usage(bucket, DirectoryId(directory))?.is_empty() => return Err(not_empty(path)),
        _ => {}
    }
    tx.remove_entry(bucket, existing)
}

fn not_empty(path: &KeyName) -> CoreError {
    Error::new(ErrorCode::DirectoryNotEmpty, format!("directory `{path}` is not empty")).into()
}

/// Deletes a file or directory, or moves it to the trash. A deleted directory's contents become unreachable immediately
/// and are freed in the background.
pub(crate) fn delete(
    tx: &mut Tx<'_>,
    address: &Address,
    path: &KeyName,
    recursive: bool,
    to_trash: bool,
    condition: Option<DeleteCondition>,
) -> Result<Op, CoreError> {
    let bucket = tx.bucket(address)?;
    if recursive {
        require_fso_layout(&bucket, address)?;
    }
    let id = BucketId(bucket.id);
    let Some(entry) = find_file_or_directory(tx.view, &bucket, path.as_bytes(), None)? else {
        check_writable(&bucket, path.as_bytes())?;
        return Err(key_not_found(path).into());
    };
    if condition.is_some_and(|condition| !condition.holds(&entry.row)) {
        return Err(
            Error::new(ErrorCode::KeyChanged, format!("`{path}` was not deleted: it was modified or opened")).into()
        );
    }
    if bucket.layout() == Layout::FileSystemOptimized && path.as_bytes().ends_with(b"/") && !entry.row.is_subdirectory()
    {
        return Err(Error::new(ErrorCode::NotADirectory, format!("`{path}` is a file, not a directory")).into());
    }
    let response = Op::PathDeleted(om::PathDeleted::default());
    if bucket.versioning() != Versioning::Off {
        let deleted = tx.delete_key(&bucket, &entry.location, Some(&entry.row))?;
        tx.enqueue_deleted_event(&bucket, path, &deleted, false)?;
        return Ok(response);
    }
    let to_trash = to_trash && bucket.layout() == Layout::FileSystemOptimized && !trash::is_shared(path.as_bytes());
    let to_trash = to_trash && !(tx.caller.cleans_table && is_nearly_full(tx.view, address.volume.as_str(), &bucket)?);
    tx.require_no_snapshots(id, &entry.row)?;
    if let Some(directory) = entry.row.directory_id() {
        let contents = *tx.usage(id, directory)?;
        if !contents.is_empty() {
            if !recursive {
                return Err(not_empty(path));
            }
            if !to_trash {
                tx.update_usage(id, &entry.location.ancestors, |usage| usage.subtract(&contents))?;
                tx.free_directory(id, directory);
            }
        }
    }
    tx.check_contents(
        (address, &bucket, path),
        &entry.row,
        if to_trash { Destination::Trash } else { Destination::Nowhere },
    )?;
    tx.enqueue_path_events(&bucket, &entry.row, path, None)?;
    if to_trash {
        let trash = trash::move_to_trash(tx, &bucket, path, &entry)?.to_shared();
        return Ok(Op::PathDeleted(om::PathDeleted { trash }));
    }
    tx.remove_entry(id, &entry)?;
    tx.handle_empty_ancestors(id, &entry.location.ancestors, EmptyDirectoryPolicy::Keep)?;
    Ok(response)
}

/// Writes an S3 directory marker, which is an empty key whose name ends in `/`.
pub(crate) fn put_directory_marker(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    location: &EntryLocation,
    existing: Option<KeyRow>,
    marker: KeyRow,
) -> Result<Op, CoreError> {
    let KeyRow {
        identity: Identity { directory, .. },
        metadata: Metadata { owner, acl, attributes, deletion, .. },
        ..
    } = match &existing {
        None => tx.new_directory(bucket, (&location.ancestors, &location.name), None)?,
        Some(row) => row.clone(),
    };
    let id = BucketId(bucket.id);
    let mut row = KeyRow {
        identity: Identity { directory, ..marker.identity },
        metadata: Metadata { owner, acl, attributes, deletion, ..marker.metadata },
        ..marker
    };
    match &existing {
        None => tx.create_entry(id, location, &row)?,
        Some(before) => {
            row.identity.since = tx.supersede(id, &location.name, before)?.identity.since;
            tx.put_row(id, &location.name, &row)?;
        }
    }
    let replaced = existing.is_some_and(|row| !row.identity.implicit);
    let KeyRow { identity: Identity { generation, .. }, metadata: Metadata { modified_ms, .. }, .. } = row;
    Ok(Op::KeyCommitted(om::KeyCommitted { generation, modified_ms, replaced, ..Default::default() }))
}

/// Writes a marker without metadata for an existing directory, which changes no more than [`create_directory`] would.
pub(crate) fn confirm_directory(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    path: &KeyName,
    Entry { location, row }: Entry,
    KeyRow { content: Content { etag_md5, checksum, .. }, .. }: KeyRow,
) -> Result<Op, CoreError> {
    if row.identity.implicit {
        let id = BucketId(bucket.id);
        // The row may have the metadata of a deleted marker.
        let old = tx.supersede(id, &location.name, &row)?;
        let new = KeyRow {
            identity: Identity { implicit: false, ..old.identity },
            content: Content { etag_md5, checksum, ..old.content },
            metadata: Metadata { content_type: 0, meta: None, ..old.metadata },
            ..old
        };
        tx.put_row(id, &location.name, &new)?;
        tx.enqueue_directory_event(bucket, EventType::Put, path, &new)?;
    }
    let KeyRow { identity: Identity { generation, implicit, .. }, metadata: Metadata { modified_ms, .. }, .. } = row;
    Ok(Op::KeyCommitted(om::KeyCommitted { generation, modified_ms, replaced: !implicit, ..Default::default() }))
}

/// Deletes an S3 directory marker, and returns whether it is gone. A directory that is not empty keeps its contents and
/// becomes implicit. With chosen settings it stays as it is, and a lifecycle rule leaves it even if it is empty.
pub(crate) fn delete_directory_marker(tx: &mut Tx<'_>, bucket: BucketId, entry: &Entry) -> Result<bool, CoreError> {
    let is_empty = tx.usage(bucket, DirectoryId(entry.row.identity.directory))?.is_empty();
    if (!is_empty || tx.is_expiry) && tx.has_chosen_settings(bucket, &entry.location.ancestors, &entry.row)? {
        return Ok(false);
    } else if is_empty {
        tx.remove_entry(bucket, entry)?;
        tx.handle_empty_ancestors(bucket, &entry.location.ancestors, EmptyDirectoryPolicy::Remove)?;
    } else {
        let mut row = tx.supersede(bucket, &entry.location.name, &entry.row)?;
        row.identity.implicit = true;
        tx.put_row(bucket, &entry.location.name, &row)?;
    }
    Ok(true)
}

/// Frees at most `limit` entries of the first directory in the delete queue, and adds its subdirectories to the queue.
pub(crate) fn reclaim(tx: &mut Tx<'_>, limit: usize) -> Result<Op, CoreError> {
    let table = deleted::DIRECTORIES;
    let Some(first) = tx.view.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?.next() else {
        return Ok(empty_response());
    };
    let (queue_key, value) = first?;
    let mut queued: DeletedDirectoryRow = decode(table, value)?;
    let DeletedDirectoryRow { not_before_ms, removed, .. } = queued;
    let bucket = BucketId(queued.bucket);
    let directory = DirectoryId(queued.directory);
    let prefix = key::key(bucket, &child_row_name(directory, b"", false));
    let (rows, mut has_more) = next_rows(tx.view, key::TABLE, &prefix, &queued.cursor, limit)?;
    for (row_key, value) in rows {
        if tx.is_full() {
            has_more = true;
            break;
        }
        let row: KeyRow = decode(key::TABLE, value)?;
        if let Some(directory) = row.directory_id() {
            tx.free_directory_at(bucket, directory, not_before_ms, removed);
        }
        tx.retire(bucket, row_key.get(8..).unwrap_or_default(), &row, Removal { removed, not_before_ms })?;
        tx.batch.delete(key::TABLE, row_key.clone());
        inode::delete(&mut tx.batch, row.inode());
        queued.cursor = row_key;
    }
    if has_more {
        tx.batch.put(table, queue_key, encode(&queued));
        tx.hints.push(Hint::DeletedDirectories);
    } else {
        tx.batch.delete(table, queue_key);
        // The row must be read, because it determines the directory's ranks.
        tx.usage(bucket, directory)?;
        tx.delete_usage(bucket, directory);
        tx.clear_snapshottable(bucket, directory)?;
    }
    Ok(empty_response())
}
