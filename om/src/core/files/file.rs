//! Open files, which readers can read while a writer appends to them.
//!
//! ```text
//!  open ──▶ leased ── close, lease recovery or hard limit ──▶ closed, with the data of the last sync
//!             ├── sync: the new data becomes visible to all readers, and the file stays leased
//!             └── delete or overwrite: the lease ends, and the writer's next sync fails
//! ```
//!
//! A lease belongs to the file, not to its path, so a rename does not affect the writer. Only a logged command ends a
//! lease. Data that was never synced is in blocks of the writer's grants, and is freed when these grants end. If a
//! gateway has acknowledged such data, the service has it synced before it ends the lease (`service/write_streams.rs`).

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::access::hide_attributes;
use crate::core::blocks::copy::{NamedBlocks, Storage};
use crate::core::buckets::quota;
use crate::core::command::{AclTarget, Address, Data, OpenFile, OpenMode, Operation, RequiredAccess, SyncFile};
use crate::core::directories::inherit::{self, NewEntry};
use crate::core::directories::path::{Entry, EntryLocation, cached_path_of, find, path_of, require_ancestors};
use crate::core::directories::tree::find_file_or_directory;
use crate::core::keys::condition::key_not_found;
use crate::core::keys::encryption::{self, Destination, SyncPlan};
use crate::core::keys::key::AppendedBlocks;
use crate::core::keys::{checksum, in_place};
use crate::core::queries::list::page_limit;
use crate::core::queries::read::key_info;
use crate::core::transaction::{Tx, empty_response};
use crate::core::versions::{object_lock, version};
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::key::{self, Content, Identity, KeyRow, Metadata};
use crate::tables::meta::UserCounter;
use crate::tables::open::{self, HolderRow, OpenRow};
use crate::tables::{corrupt, decode, encode, value};

/// LIMIT: number of a file's last blocks whose lengths are reported to its writer, and so can be merged at once.
const LAST_BLOCKS_MAX: usize = 1024;

/// Creates a file or opens one for appending, and gives the writer a lease on the file.
pub(crate) fn open(tx: &mut Tx<'_>, request: OpenFile) -> Result<Op, CoreError> {
    let OpenFile { address, path, holder, mode, mut metadata, require_parent, call_id } = request;
    let bucket = tx.bucket(&address)?;
    let id = BucketId(bucket.id);
    version::require_unversioned(&bucket, "an open file", "write the whole key in one commit")?;
    let (location, row) = match mode {
        OpenMode::Append => {
            let found = find_file_or_directory(tx.view, &bucket, path.as_bytes(), None)?;
            let Entry { location, mut row } = found.ok_or_else(|| key_not_found(&path))?;
            if row.is_subdirectory() {
                return Err(Error::new(ErrorCode::NotAFile, format!("`{path}` is a directory")).into());
            }
            if is_opened_by(tx, id, &row, call_id)? {
                return file_opened_response(tx, &bucket, &path, &location, &row);
            }
            encryption::check_open(tx, &bucket, &path, row.metadata.meta.as_ref(), Destination::ExistingKey)?;
            tx.require_expired_lease(id, &path, &row, &holder)?;
            tx.end_lease(id, row.identity.lease)?;
            tx.enqueue_closed_event(&bucket, path.as_bytes(), &row)?;
            row.identity.lease = tx.stamp.sequence;
            row.identity.last_lease = tx.stamp.sequence;
            tx.put_lease_change(id, &location.name, &row)?;
            (location, row)
        }
        OpenMode::Create | OpenMode::Overwrite => {
            if require_parent {
                require_ancestors(tx.view, &bucket, &path)?;
            }
            let (location, existing) =
                tx.prepare_location(&bucket, &path, true, NewEntry::of_file(metadata.attributes.as_ref()))?;
            if bucket.layout() == Layout::FileSystemOptimized && location.name.ends_with(b"/") {
                return Err(Error::new(ErrorCode::NotAFile, format!("`{path}` is a directory path")).into());
            }
            if let Some(row) = &existing
                && is_opened_by(tx, id, row, call_id)?
            {
                return file_opened_response(tx, &bucket, &path, &location, row);
            }
            if let Some(row) = existing.as_ref().filter(|_| mode == OpenMode::Create) {
                tx.require_expired_lease(id, &path, row, &holder)?;
                return Err(Error::new(ErrorCode::KeyAlreadyExists, format!("`{path}` already exists")).into());
            }
            encryption::check_open(tx, &bucket, &path, metadata.meta.as_ref(), Destination::NewKey)?;
            object_lock::check_new(tx, &bucket, metadata.meta.as_ref())?;
            super::storage::choose(&bucket, &location, &mut metadata);
            // An unset access time would follow the modification time.
            if let Some(new) = metadata.attributes.as_mut().filter(|new| new.requested.accessed_ms == 0) {
                new.requested.accessed_ms = tx.stamp.now_ms;
            }
            let row = KeyRow {
                identity: Identity {
                    generation: tx.stamp.sequence,
                    lease: tx.stamp.sequence,
                    last_lease: tx.stamp.sequence,
                    ..Identity::default()
                },
                content: Content {
                    replication: metadata.replication.map_or(bucket.replication, key::replication_number),
                    ..Content::default()
                },
                metadata: Metadata {
                    modified_ms: tx.stamp.now_ms,
                    content_type: metadata.content_type,
                    meta: tx.with_choice(&bucket, metadata.meta, metadata.replication),
                    owner: tx.owner_for_new_row(&bucket),
                    attributes: inherit::for_file(&bucket, &location.ancestors, metadata.attributes),
                    ..Metadata::default()
                },
                ..KeyRow::default()
            };
            let row = tx.with_enforced_owner(&bucket, row)?;
            tx.put_key(&bucket, &location, existing.as_ref(), row.clone())?;
            (location, row)
        }
    };
    let name = Bytes::copy_from_slice(&location.name);
    let user = tx.charge_user(UserCounter::OpenFiles, 1)?;
    // A writer whose new file belongs to the bucket's owner may have no other permission to finish it.
    let is_given_away = mode != OpenMode::Append && row.metadata.owner.is_empty() && !tx.caller.is(&bucket.owner);
    let opener = if bucket.posix_permissions || is_given_away { tx.caller.user.clone() } else { String::new() };
    let opened =
        OpenRow { name, holder, opened_ms: tx.stamp.now_ms, call: call_id, epoch: 0, user, opener, stream: None };
    tx.lease_holder(&opened.holder)?.files += 1;
    tx.renew_leases(&opened.holder)?;
    tx.batch.put(open::TABLE, open::key(id, row.identity.lease), encode(&opened));
    file_opened_response(tx, &bucket, &path, &location, &row)
}

/// Returns whether the file's current lease was acquired by an earlier attempt of the caller's call `call_id`.
fn is_opened_by(tx: &Tx<'_>, bucket: BucketId, row: &KeyRow, call_id: u64) -> Result<bool, CoreError> {
    let is_same = |open: OpenRow| open.call == call_id && open.user == tx.direct_user();
    Ok(call_id != 0 && row.is_open() && open::get(tx.view, bucket, row.identity.lease)?.is_some_and(is_same))
}

/// Builds the response that describes an open file to its writer.
fn file_opened_response(
    tx: &Tx<'_>,
    bucket: &BucketRow,
    path: &KeyName,
    location: &EntryLocation,
    row: &KeyRow,
) -> Result<Op, CoreError> {
    let (inline, inline_crc32c) = value::get(tx.view, BucketId(bucket.id), row)?.unzip();
    let mut info = key_info(path.to_shared(), row, bucket, true);
    if bucket.posix_permissions && !tx.caller.admin && !tx.caller.superuser {
        // A writer need not be a reader.
        hide_attributes(&mut info, false);
    }
    if let Some(meta) = &mut info.meta {
        // These have permissions of their own, and a writer needs none of them.
        (meta.tags, meta.acl, meta.lock) = Default::default();
    }
    let info = Some(info);
    // Do not let the writer copy blocks for a merge that would be rejected.
    let can_merge = !tx.caller.direct || in_place::may_replace(tx, bucket, row)?;
    let last_block_lengths = if can_merge { encryption::last_block_lengths(row, LAST_BLOCKS_MAX)? } else { Vec::new() };
    let inline = inline.unwrap_or_default();
    let space_left = quota::space_left(tx, bucket, location)?;
    Ok(Op::FileOpened(om::FileOpened { info, inline, inline_crc32c, last_block_lengths, space_left }))
}

/// Returns the lease row, the current path and the entry of the file that `lease` belongs to.
///
/// # Errors
/// - `LeaseEnded` if the file was closed, replaced or deleted.
/// - `KeyNotFound` if an ancestor directory was deleted.
pub(crate) fn find_open_file(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    lease: u64,
) -> Result<(OpenRow, KeyName, Entry), CoreError> {
    let id = BucketId(bucket.id);
    let ended =
        || Error::new(ErrorCode::LeaseEnded, format!("lease {lease} has ended: the file was closed or replaced"));
    let row = open::get(view, id, lease)?.ok_or_else(ended)?;
    let deleted = || Error::new(ErrorCode::KeyNotFound, "the file was deleted while it was open for writing");
    let path = cached_path_of(view, bucket, &row.name)?.ok_or_else(deleted)?;
    let entry = find(view, bucket, &path, None)?.filter(|entry| entry.row.identity.lease == lease).ok_or_else(ended)?;
    Ok((row, KeyName::new(path)?, entry))
}

/// Checks that the caller may write to an open file. As in HDFS, a change of its permissions does not stop its writer.
pub(super) fn check_writer(tx: &Tx<'_>, open: &OpenRow, address: &Address, path: &KeyName) -> Result<(), CoreError> {
    if tx.caller.is(&open.opener) {
        return Ok(());
    }
    let required = RequiredAccess::new(AclTarget::Key(address.clone(), path.clone(), None), Right::Write);
    tx.check_access(&required.on_path(path.to_shared(), [Operation::WriteOpenFile]))
}

/// Checks that a lease belongs to the caller. Lease IDs are public, so they do not identify the writer.
pub(super) fn require_lease_user(tx: &Tx<'_>, open: &OpenRow, lease: u64) -> Result<(), Error> {
    if open.user == tx.direct_user() {
        return Ok(());
    }
    let message = format!("user `{}` may not use lease {lease}: another writer holds it", tx.caller.user);
    Err(Error::new(ErrorCode::PermissionDenied, message))
}

/// Checks that a request of `epoch` comes from the writer's current gateway. Epoch 0 always passes.
pub(super) fn check_epoch(open: &OpenRow, epoch: u64) -> Result<(), Error> {
    if (1..open.epoch).contains(&epoch) {
        return Err(Error::new(ErrorCode::StaleEpoch, "the writer resumed the file through another gateway"));
    }
    Ok(())
}

/// Returns the encryption of the open file that `lease` belongs to, or `None` if the file is not encrypted.
pub(crate) fn encryption_of_lease(
    view: &NamespaceView<'_>,
    address: &Address,
    lease: u64,
) -> Result<Option<om::Encryption>, CoreError> {
    let (_, _, entry) = find_open_file(view, &crate::core::find_bucket(view, address)?, lease)?;
    Ok(entry.row.metadata.meta.and_then(|meta| meta.encryption).map(Into::into))
}

/// Returns whether a sync is known to keep the bytes that the file had before its lease.
fn keeps_earlier_data(
    tx: &Tx<'_>,
    bucket: &BucketRow,
    row: &KeyRow,
    sync: &SyncFile,
    replaced_blocks: usize,
) -> Result<bool, CoreError> {
    if sync.replace_content {
        return Ok(row.content.length == 0);
    }
    if row.is_inline() {
        return in_place::continues_inline(tx, bucket, row, &sync.data, sync.length);
    }
    Ok(!tx.caller.direct
        || row.content.slices.iter().rev().take(replaced_blocks).all(|slice| slice.committed > row.identity.lease))
}

/// Adds data to an open file, and closes the file if the request says so.
pub(crate) fn sync(tx: &mut Tx<'_>, sync: SyncFile) -> Result<Op, CoreError> {
    let bucket = tx.bucket(&sync.address)?;
    let id = BucketId(bucket.id);
    version::require_unversioned(&bucket, "an open file", "write the whole key in one commit")?;
    let (open, path, Entry { location, row: old_row }) = find_open_file(tx.view, &bucket, sync.lease)?;
    check_writer(tx, &open, &sync.address, &path)?;
    require_lease_user(tx, &open, sync.lease)?;
    check_epoch(&open, sync.epoch)?;
    if sync.concat_id != 0 && sync.concat_id == old_row.content.last_concat {
        return Err(Error::new(ErrorCode::PreconditionFailed, "this concat was already applied").into());
    }
    // Another gateway that saves the data of a lost stream says nothing about the writer.
    if open.stream.as_ref().is_none_or(|it| it.process.is_empty() || it.process == sync.holder.as_bytes()[..]) {
        tx.renew_leases(&open.holder)?;
    }
    // A backup may contain the write stream, which refers to a block of these grants before it is committed.
    let streamed_from = match (&open.stream, &sync.data) {
        (Some(_), Data::Blocks { grants, .. }) => grants.iter().map(|grant| grant.get()).min(),
        _ => None,
    };
    let born = streamed_from.unwrap_or(tx.stamp.sequence);
    let storage = Storage::of(&bucket, &old_row);
    // No later sync commits the block of an earlier epoch's stream: its writer is fenced, or its offset is stale.
    if open.stream.as_ref().is_some_and(|stream| stream.epoch < sync.epoch) {
        tx.batch.put(open::TABLE, open::key(id, sync.lease), encode(&OpenRow { stream: None, ..open }));
    }
    let is_inline = matches!(sync.data, Data::Inline(_));
    if is_inline && !sync.close {
        return Err(Error::invalid("inline data is allowed only when closing a file").into());
    }
    let mut row;
    let modified_ms = if sync.sets_time == Some(false) { old_row.metadata.modified_ms } else { tx.stamp.now_ms };
    if sync.length != 0 || sync.replace_content {
        // To append to an inline file, the writer sends the old data again together with the new data.
        let replace_content = sync.replace_content || old_row.content.length == 0 || old_row.is_inline();
        let SyncPlan { offset: end, replaced_blocks, segments } =
            encryption::plan_sync(tx, &bucket, &path, &old_row, &sync, replace_content)?;
        if sync.offset != end {
            let message = format!("sync starts at offset {}, but the expected offset is {end}", sync.offset);
            return Err(Error::invalid(message).into());
        }
        if !keeps_earlier_data(tx, &bucket, &old_row, &sync, replaced_blocks)? {
            in_place::check_replace(tx, &bucket, &path, &old_row)?;
        }
        let end = sync.offset.saturating_add(sync.object_length());
        let added_length = if replace_content { end } else { end.saturating_sub(old_row.object_length()) };
        let added = old_row.encryption().and_then(|_| checksum::of_added(sync.added, added_length));
        if replace_content {
            let content = tx.store_data(storage, sync.holder, sync.data, sync.length, born, sync.members)?;
            row = old_row.with_new_data(Content { checksum: added, ..content }, tx.stamp.sequence, modified_ms);
            if sync.replace_content {
                row.content.last_concat = 0;
            }
            let has_attributes = sync.crc_format.is_some() || old_row.metadata.attributes.is_some();
            if old_row.content.length == 0 && has_attributes {
                row.metadata.attributes.get_or_insert_default().crc_format = sync.crc_format;
            }
            encryption::set_segments(&mut row.metadata.meta, segments);
            tx.replace_data(id, &location, old_row, &row)?;
        } else {
            let Data::Blocks { blocks: new, grants, shared } = sync.data else {
                return Err(Error::invalid("cannot append inline data to a file that is stored in blocks").into());
            };
            // A delayed merge must not replace data that was appended after the merge was planned.
            if end < old_row.object_length() {
                let message = format!("the new blocks end before the file's length of {}", old_row.object_length());
                return Err(Error::invalid(message).into());
            }
            let named = NamedBlocks { holder: sync.holder, new, grants, shared, length: sync.length, born };
            let slices = tx.take_blocks(storage, named)?;
            let appended = AppendedBlocks { slices, modified_ms, checksum: added.as_ref(), replaced_blocks, segments };
            row = tx.append(id, &location, &old_row, appended)?;
        }
    } else if sync.close && sync.sets_time == Some(true) {
        row = tx.with_current_time(id, &location.name, &old_row)?;
    } else {
        row = old_row;
    }
    if sync.close {
        tx.enqueue_closed_event(&bucket, path.as_bytes(), &row)?;
        tx.end_lease(id, row.identity.lease)?;
        row.identity.lease = 0;
        if sync.concat_id != 0 {
            row.content.last_concat = sync.concat_id;
        }
        tx.put_lease_change(id, &location.name, &row)?;
    }
    let generation = row.client_generation();
    let modified_ms = row.metadata.modified_ms;
    Ok(Op::KeyCommitted(om::KeyCommitted { generation, modified_ms, replaced: true, ..Default::default() }))
}

/// Returns the current state of an open file to its writer, and rejects later syncs with an epoch below `epoch`.
///
/// This keeps the returned state valid, even if a gateway that the writer has abandoned still attempts a sync.
pub(crate) fn resume(
    tx: &mut Tx<'_>,
    address: &Address,
    lease: u64,
    holder: &str,
    epoch: u64,
) -> Result<Op, CoreError> {
    let bucket = tx.bucket(address)?;
    let (open, path, entry) = find_open_file(tx.view, &bucket, lease)?;
    check_writer(tx, &open, address, &path)?;
    require_lease_user(tx, &open, lease)?;
    if open.holder != holder {
        return Err(Error::new(ErrorCode::LeaseEnded, format!("`{holder}` does not hold lease {lease}")).into());
    }
    if epoch > open.epoch {
        tx.batch.put(open::TABLE, open::key(BucketId(bucket.id), lease), encode(&OpenRow { epoch, ..open }));
    }
    file_opened_response(tx, &bucket, &path, &entry.location, &entry.row)
}

/// Closes a file at its last synced length, regardless of which writer has it open. Does nothing for a closed file.
pub(crate) fn recover(tx: &mut Tx<'_>, address: &Address, path: &KeyName) -> Result<Op, CoreError> {
    let bucket = tx.bucket(address)?;
    let id = BucketId(bucket.id);
    let Entry { location, row } =
        find_file_or_directory(tx.view, &bucket, path.as_bytes(), None)?.ok_or_else(|| key_not_found(path))?;
    if row.is_open() {
        // If the writer's syncs have advanced the time, it is already that of the last data.
        let is_time_due =
            open::get(tx.view, id, row.identity.lease)?.is_some_and(|open| row.metadata.modified_ms <= open.opened_ms);
        let row = if is_time_due { tx.with_current_time(id, &location.name, &row)? } else { row };
        tx.enqueue_closed_event(&bucket, path.as_bytes(), &row)?;
        tx.end_lease(id, row.identity.lease)?;
        tx.put_lease_change(id, &location.name, &row.closed())?;
    }
    Ok(empty_response())
}

/// Renews the leases of a writer. Does nothing if the writer has no open files.
pub(crate) fn renew(tx: &mut Tx<'_>, holder: &str) -> Result<Op, CoreError> {
    if open::holder(tx.view, holder)?.is_some() {
        tx.renew_leases(holder)?;
    }
    Ok(empty_response())
}

/// Closes each of `files` whose writer has not renewed its leases for at least `idle_ms`.
pub(crate) fn expire(tx: &mut Tx<'_>, files: &[(BucketId, u64)], idle_ms: u64) -> Result<Op, CoreError> {
    for (bucket, lease) in files {
        let Some(row) = open::get(tx.view, *bucket, *lease)? else { continue };
        if !tx.is_holder_idle(&row.holder, idle_ms)? {
            continue;
        }
        tx.end_lease(*bucket, *lease)?;
        if let Some(file) = key::get(tx.view, *bucket, &row.name)?.filter(|file| file.identity.lease == *lease) {
            let file = close_expired(tx, *bucket, &row, file)?;
            tx.put_lease_change(*bucket, &row.name, &file.closed())?;
        }
    }
    Ok(empty_response())
}

/// Records the event for a file whose lease has expired, unless its directory was deleted. Returns its row, in which
/// the modification time has advanced if the writer's syncs left that to the close.
fn close_expired(tx: &mut Tx<'_>, id: BucketId, open: &OpenRow, file: KeyRow) -> Result<KeyRow, CoreError> {
    let is_time_due = file.client_generation() > file.identity.lease && file.metadata.modified_ms <= open.opened_ms;
    if let Some(bucket) = bucket::by_id(tx.view, id)?.filter(|bucket| bucket.has_notifications || is_time_due)
        && let Some(path) = path_of(tx.view, &bucket, &open.name)?
    {
        tx.enqueue_closed_event(&bucket, &path, &file)?;
        if is_time_due {
            return tx.with_current_time(id, &open.name, &file);
        }
    }
    Ok(file)
}

/// The rows of lease holders by name, as updated by the current command.
pub(crate) type LeaseHolders = std::collections::BTreeMap<String, HolderRow>;

impl Tx<'_> {
    /// Supersedes the row of a file that is being closed with one that has the current time. The caller stores it.
    fn with_current_time(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<KeyRow, CoreError> {
        self.record_change(bucket, name)?;
        let mut row = self.supersede(bucket, name, row)?;
        row.metadata.modified_ms = self.stamp.now_ms;
        Ok(row)
    }

    /// Writes a row in which only lease fields changed. Snapshots do not record leases, so the old row is not retained.
    fn put_lease_change(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        self.write_row(bucket, name, row)
    }

    fn lease_holder(&mut self, name: &str) -> Result<&mut HolderRow, CoreError> {
        if !self.holders.contains_key(name) {
            let row = open::holder(self.view, name)?.unwrap_or_default();
            self.holders.insert(name.to_owned(), row);
        }
        Ok(self.holders.entry(name.to_owned()).or_default())
    }

    fn renew_leases(&mut self, name: &str) -> Result<(), CoreError> {
        let now_ms = self.stamp.now_ms;
        let row = self.lease_holder(name)?;
        row.renewed_ms = now_ms;
        Ok(())
    }

    fn is_holder_idle(&mut self, holder: &str, idle_ms: u64) -> Result<bool, CoreError> {
        let now_ms = self.stamp.now_ms;
        Ok(self.lease_holder(holder)?.renewed_ms.saturating_add(idle_ms) <= now_ms)
    }

    /// Checks that the file is closed, or that `writer` may take it over from its current writer.
    ///
    /// # Errors
    /// `LeaseHeld` if `writer` itself holds the lease, or if the holder has renewed it within the soft limit.
    fn require_expired_lease(
        &mut self,
        bucket: BucketId,
        path: &KeyName,
        row: &KeyRow,
        writer: &str,
    ) -> Result<(), CoreError> {
        if !row.is_open() {
            return Ok(());
        }
        let OpenRow { holder, .. } = open::get(self.view, bucket, row.identity.lease)?.unwrap_or_default();
        // Hadoop applications match on these phrases.
        let reason = match holder == writer {
            true => format!("{holder} is already the current lease holder"),
            false if self.is_holder_idle(&holder, self.settings.lease_soft_limit_ms)? => return Ok(()),
            false => format!("this file lease is currently owned by {holder}"),
        };
        Err(Error::new(ErrorCode::LeaseHeld, format!("`{path}` is already open for writing: {reason}")).into())
    }

    /// Ends the lease of a file that was closed or deleted. Does nothing if `lease` is 0.
    pub fn end_lease(&mut self, bucket: BucketId, lease: u64) -> Result<(), CoreError> {
        if lease == 0 {
            return Ok(());
        }
        let Some(row) = open::get(self.view, bucket, lease)? else { return Ok(()) };
        self.batch.delete(open::TABLE, open::key(bucket, lease));
        self.refund_user(UserCounter::OpenFiles, &row.user, 1)?;
        let holder = self.lease_holder(&row.holder)?;
        holder.files = holder.files.saturating_sub(1);
        Ok(())
    }

    /// Records the new row name of a renamed open file. Does nothing if `lease` is 0.
    pub fn move_lease(&mut self, bucket: BucketId, lease: u64, name: &[u8]) -> Result<(), CoreError> {
        if lease != 0
            && let Some(row) = open::get(self.view, bucket, lease)?
        {
            let row = OpenRow { name: Bytes::copy_from_slice(name), ..row };
            self.batch.put(open::TABLE, open::key(bucket, lease), encode(&row));
        }
        Ok(())
    }
}

/// Returns one page of the open files of one bucket or of all buckets, ordered by bucket ID and lease ID.
pub(crate) fn list(
    view: &dyn Read,
    address: Option<&Address>,
    request: &om::ListOpenFiles,
) -> Result<om::OpenFileList, CoreError> {
    let bucket_filter = address.map(|address| crate::core::find_bucket(view, address)).transpose()?.map(|row| row.id);
    let limit = page_limit(request.limit);
    let mut page = om::OpenFileList::default();
    let after = open::key(BucketId(request.bucket_after.max(bucket_filter.unwrap_or(0))), request.lease_after);
    for entry in view.scan(open::TABLE, Bound::Excluded(&after), Bound::Unbounded, Direction::Forward)? {
        let (row_key, value) = entry?;
        let (id, lease) = open::split(&row_key)?;
        if bucket_filter.is_some_and(|filter| filter != id.get()) {
            break;
        }
        if page.files.len() == limit {
            page.truncated = true;
            break;
        }
        let row: OpenRow = decode(open::TABLE, value)?;
        // A file in a deleted directory keeps its lease until the directory is freed. Skip such files.
        let Some(bucket) = bucket::by_id(view, id)? else { continue };
        let Some(path) = path_of(view, &bucket, &row.name)? else { continue };
        let name = view.get(bucket::NAMES, &bucket::name_key(id))?;
        let name = name.ok_or_else(|| corrupt(bucket::NAMES, format_args!("no name for bucket {id}")))?;
        let (volume, bucket) = bucket::split(&name)?;
        page.files.push(om::OpenFileInfo {
            bucket: Some(om::BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() }),
            path: path.into(),
            bucket_id: id.get(),
            lease,
            opened_ms: row.opened_ms,
            renewed_ms: open::holder(view, &row.holder)?.map_or(0, |holder| holder.renewed_ms),
            length: key::get(view, id, &row.name)?.map_or(0, |file| file.object_length()),
            holder: row.holder,
        });
    }
    Ok(page)
}
