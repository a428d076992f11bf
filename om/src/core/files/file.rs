//! Open files, which readers can read while a writer appends to them.
//!
//! ```text
//!  open ──▶ leased ── close, lease recovery or hard limit ──▶ closed, with the data of the last sync
//!             ├── sync: the new data becomes visible to all readers, and the file stays leased
//!             └── delete or overwrite: the lease ends, and the writer's next sync fails
//! ```
//!
//! A lease belongs to the file, not to its path, so a rename does not affect the writer. Only a logged command ends a
//! lease. Data that was never synced is in blocks of the writer's grants, and is freed when these grants end.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::command::{Address, Data, Need, Object, OpenFile, OpenMode, SyncFile};
use crate::core::directories::path::{Entry, find, require_directory};
use crate::core::directories::tree::find_either;
use crate::core::grants::claim::claim;
use crate::core::keys::condition::no_key;
use crate::core::keys::key::{More, Stored};
use crate::core::queries::list::page_limit;
use crate::core::queries::read::key_info;
use crate::core::snapshots::history::directory_path;
use crate::core::transaction::{Tx, empty};
use crate::core::versions::version;
use crate::core::{NamespaceView, Stop};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::open::{self, HolderRow, OpenRow};
use crate::tables::{corrupt, decode, encode, value};

/// Creates a file or opens one for appending, and gives the writer a lease on the file.
pub(crate) fn open(tx: &mut Tx<'_>, request: OpenFile) -> Result<Op, Stop> {
    let OpenFile { address, path, holder, mode, facts, only_last, call } = request;
    let bucket = tx.bucket(&address)?;
    let id = BucketId(bucket.id);
    version::require_none(&bucket, "an open file", "write the whole key in one commit")?;
    let (name, row) = match mode {
        OpenMode::Append => {
            let found = find_either(tx.view, &bucket, path.as_bytes(), None)?;
            let Entry { place, row } = found.ok_or_else(|| no_key(&path))?;
            if row.directory != 0 {
                return Err(Error::new(ErrorCode::NotAFile, format!("`{path}` is a directory")).into());
            }
            if row.encryption().is_some() {
                // Readers would try to decrypt the appended plaintext.
                let message = format!("cannot append to `{path}` because it is encrypted");
                return Err(Error::new(ErrorCode::NotSupported, message).into());
            }
            if is_opened_by(tx.view, id, &row, call)? {
                return describe(tx.view, &bucket, &path, &row);
            }
            tx.take_lease(id, &path, &row)?;
            let row = KeyRow { lease: tx.stamp.sequence, last_lease: tx.stamp.sequence, ..row };
            tx.put_lease(id, &place.name, &row);
            (place.name, row)
        }
        OpenMode::Create | OpenMode::Overwrite => {
            if only_last {
                require_directory(tx.view, &bucket, &path)?;
            }
            let (place, there) = tx.make_place(&bucket, &path, true)?;
            if bucket.layout() == Layout::FileSystemOptimized && place.name.ends_with(b"/") {
                return Err(Error::new(ErrorCode::NotAFile, format!("`{path}` is a directory path")).into());
            }
            if let Some(row) = &there
                && is_opened_by(tx.view, id, row, call)?
            {
                return describe(tx.view, &bucket, &path, row);
            }
            if there.is_some() && mode == OpenMode::Create {
                return Err(Error::new(ErrorCode::KeyAlreadyExists, format!("`{path}` already exists")).into());
            }
            let row = KeyRow {
                generation: tx.stamp.sequence,
                modified_ms: tx.stamp.now_ms,
                content_type: facts.content_type,
                meta: facts.meta,
                owner: tx.own(&bucket),
                replication: bucket.replication,
                lease: tx.stamp.sequence,
                last_lease: tx.stamp.sequence,
                attributes: facts.attributes,
                ..KeyRow::default()
            };
            tx.put_key(&bucket, &place, there.as_ref(), row.clone())?;
            (place.name, row)
        }
    };
    let opened = OpenRow { name: Bytes::copy_from_slice(&name), holder, opened_ms: tx.stamp.now_ms, call, epoch: 0 };
    tx.holder(&opened.holder)?.files += 1;
    tx.renew(&opened.holder)?;
    tx.batch.put(open::TABLE, open::key(id, row.lease), encode(&opened));
    describe(tx.view, &bucket, &path, &row)
}

/// Returns whether the file's current lease was acquired by an earlier attempt of the call `call_id`.
fn is_opened_by(view: &dyn Read, bucket: BucketId, row: &KeyRow, call: u64) -> Result<bool, Stop> {
    Ok(call != 0 && row.lease != 0 && open::get(view, bucket, row.lease)?.is_some_and(|open| open.call == call))
}

/// Builds the response that describes an open file to its writer.
fn describe(view: &dyn Read, bucket: &BucketRow, path: &KeyName, row: &KeyRow) -> Result<Op, Stop> {
    let (inline, inline_crc32c) = value::get(view, BucketId(bucket.id), row)?.unzip();
    let info = Some(key_info(path.to_shared(), row, bucket, true));
    Ok(Op::FileOpened(om::FileOpened { info, inline: inline.unwrap_or_default(), inline_crc32c }))
}

/// Returns the lease row, the current path and the entry of the file that `lease` belongs to.
///
/// # Errors
/// - `LeaseEnded` if the file was closed, replaced or deleted.
/// - `KeyNotFound` if an ancestor directory was deleted.
fn opened(view: &NamespaceView<'_>, bucket: &BucketRow, lease: u64) -> Result<(OpenRow, KeyName, Entry), Stop> {
    let id = BucketId(bucket.id);
    let ended =
        || Error::new(ErrorCode::LeaseEnded, format!("lease {lease} has ended: the file was closed or replaced"));
    let row = open::get(view, id, lease)?.ok_or_else(ended)?;
    let deleted = || Error::new(ErrorCode::KeyNotFound, "the file was deleted while it was open for writing");
    let path = path_of(view, bucket, &row.name)?.ok_or_else(deleted)?;
    let entry = find(view, bucket, &path, None)?.filter(|entry| entry.row.lease == lease).ok_or_else(ended)?;
    Ok((row, KeyName::new(path)?, entry))
}

/// Returns the full path of an existing row, or `None` if an ancestor directory was deleted.
fn path_of(view: &dyn Read, bucket: &BucketRow, name: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    if bucket.layout() == Layout::ObjectStore {
        return Ok(Some(name.to_vec()));
    }
    let (above, part) =
        name.split_first_chunk::<8>().ok_or_else(|| corrupt(open::TABLE, "row name has no directory ID"))?;
    let above = directory_path(view, BucketId(bucket.id), DirectoryId(u64::from_be_bytes(*above)), u64::MAX)?;
    Ok(above.map(|above| [&above, part].concat()))
}

/// Adds data to an open file, and closes the file if the request says so.
pub(crate) fn sync(tx: &mut Tx<'_>, sync: SyncFile) -> Result<Op, Stop> {
    let bucket = tx.bucket(&sync.address)?;
    let id = BucketId(bucket.id);
    version::require_none(&bucket, "an open file", "write the whole key in one commit")?;
    let (open, path, Entry { place, row: was }) = opened(tx.view, &bucket, sync.lease)?;
    tx.allows(&Need { object: Object::Key(sync.address.clone(), path, None), right: Right::Write })?;
    if (1..open.epoch).contains(&sync.epoch) {
        return Err(Error::new(ErrorCode::StaleEpoch, "the writer resumed the file through another gateway").into());
    }
    if sync.concat != 0 && sync.concat == was.last_concat {
        return Err(Error::new(ErrorCode::PreconditionFailed, "this concat was already applied").into());
    }
    tx.renew(&open.holder)?;
    let is_inline = matches!(sync.data, Data::Inline(_));
    if is_inline && !sync.close {
        return Err(Error::invalid("inline data is allowed only when closing a file").into());
    }
    let mut row = was.clone();
    if sync.length != 0 || sync.anew {
        // To append to an inline file, the writer sends the old data again together with the new data.
        let anew = sync.anew || was.length == 0 || was.inline_copies != 0;
        let end = if anew { 0 } else { was.length - was.last_blocks(sync.replaces)? };
        if sync.offset != end {
            let message = format!("sync starts at offset {}, but the expected offset is {end}", sync.offset);
            return Err(Error::invalid(message).into());
        }
        if anew {
            let facts = KeyRow {
                modified_ms: tx.stamp.now_ms,
                etag_md5: Bytes::new(),
                etag_parts: 0,
                checksum: None,
                last_concat: if sync.anew { 0 } else { was.last_concat },
                ..was.clone()
            };
            let replication = was.replication();
            tx.replace_entry(id, &place, &KeyRow { lease: 0, ..was })?;
            let Stored { slices, inline_copies, inline_crc32c } =
                tx.take_data(&bucket, replication, sync.holder, sync.data, sync.length, sync.members)?;
            let (generation, upload) = (tx.stamp.sequence, Bytes::new());
            row = KeyRow {
                generation,
                appended: 0,
                since: 0,
                length: sync.length,
                slices,
                inline_copies,
                inline_crc32c,
                upload,
                shown: 0,
                ..facts
            };
            tx.put_entry(id, &place, &row)?;
        } else {
            let Data::Blocks { blocks, grants } = sync.data else {
                return Err(Error::invalid("cannot append inline data to a file that is stored in blocks").into());
            };
            claim(tx, sync.holder, was.replication(), &grants, &blocks, sync.length)?;
            let more = More { blocks: &blocks, length: sync.length, sum: None, replaces: sync.replaces };
            row = tx.append(id, &place, &was, more)?;
        }
    }
    if sync.close {
        tx.end_lease(id, row.lease)?;
        row.lease = 0;
        if sync.concat != 0 {
            row.last_concat = sync.concat;
        }
        tx.put_lease(id, &place.name, &row);
    }
    let (generation, modified_ms) = (row.written(), row.modified_ms);
    Ok(Op::KeyCommitted(om::KeyCommitted { generation, modified_ms, replaced: true, ..Default::default() }))
}

/// Returns the current state of an open file to its writer, and rejects later syncs with an epoch below `epoch`.
///
/// This keeps the returned state valid, even if a gateway that the writer has abandoned still attempts a sync.
pub(crate) fn resume(tx: &mut Tx<'_>, address: &Address, lease: u64, holder: &str, epoch: u64) -> Result<Op, Stop> {
    let bucket = tx.bucket(address)?;
    let (open, path, entry) = opened(tx.view, &bucket, lease)?;
    tx.allows(&Need { object: Object::Key(address.clone(), path.clone(), None), right: Right::Write })?;
    if open.holder != holder {
        return Err(Error::new(ErrorCode::LeaseEnded, format!("`{holder}` does not hold lease {lease}")).into());
    }
    if epoch > open.epoch {
        tx.batch.put(open::TABLE, open::key(BucketId(bucket.id), lease), encode(&OpenRow { epoch, ..open }));
    }
    describe(tx.view, &bucket, &path, &entry.row)
}

/// Closes a file at its last synced length, regardless of which writer has it open. Does nothing for a closed file.
pub(crate) fn recover(tx: &mut Tx<'_>, address: &Address, path: &KeyName) -> Result<Op, Stop> {
    let bucket = tx.bucket(address)?;
    let id = BucketId(bucket.id);
    let Entry { place, row } = find_either(tx.view, &bucket, path.as_bytes(), None)?.ok_or_else(|| no_key(path))?;
    if row.lease != 0 {
        tx.end_lease(id, row.lease)?;
        tx.put_lease(id, &place.name, &KeyRow { lease: 0, ..row });
    }
    Ok(empty())
}

/// Renews the leases of a writer. Does nothing if the writer has no open files.
pub(crate) fn renew(tx: &mut Tx<'_>, holder: &str) -> Result<Op, Stop> {
    if open::holder(tx.view, holder)?.is_some() {
        tx.renew(holder)?;
    }
    Ok(empty())
}

/// Closes each of `files` whose writer has not renewed its leases for at least `idle_ms`.
pub(crate) fn expire(tx: &mut Tx<'_>, files: &[(BucketId, u64)], silent_ms: u64) -> Result<Op, Stop> {
    for (bucket, lease) in files {
        let Some(row) = open::get(tx.view, *bucket, *lease)? else { continue };
        if !tx.is_silent(&row.holder, silent_ms)? {
            continue;
        }
        tx.end_lease(*bucket, *lease)?;
        if let Some(file) = key::get(tx.view, *bucket, &row.name)?.filter(|file| file.lease == *lease) {
            tx.put_lease(*bucket, &row.name, &KeyRow { lease: 0, ..file });
        }
    }
    Ok(empty())
}

/// The rows of lease holders by name, as updated by the current command.
pub(crate) type Holders = std::collections::BTreeMap<String, HolderRow>;

impl Tx<'_> {
    /// Writes a row in which only lease fields changed. Snapshots do not record leases, so the old row is not retained.
    fn put_lease(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) {
        self.batch.put(key::TABLE, key::key(bucket, name), encode(row));
    }

    fn holder(&mut self, name: &str) -> Result<&mut HolderRow, Stop> {
        if !self.holders.contains_key(name) {
            let row = open::holder(self.view, name)?.unwrap_or_default();
            self.holders.insert(name.to_owned(), row);
        }
        Ok(self.holders.entry(name.to_owned()).or_default())
    }

    fn renew(&mut self, name: &str) -> Result<(), Stop> {
        let now_ms = self.stamp.now_ms;
        let row = self.holder(name)?;
        row.renewed_ms = now_ms;
        Ok(())
    }

    fn is_silent(&mut self, holder: &str, silent_ms: u64) -> Result<bool, Stop> {
        let now_ms = self.stamp.now_ms;
        Ok(self.holder(holder)?.renewed_ms.saturating_add(silent_ms) <= now_ms)
    }

    /// Ends the file's lease, if it has one, so that another writer can open the file.
    ///
    /// # Errors
    /// `LeaseHeld` if the current holder has renewed the lease within the soft limit.
    fn take_lease(&mut self, bucket: BucketId, path: &KeyName, row: &KeyRow) -> Result<(), Stop> {
        if row.lease == 0 {
            return Ok(());
        }
        let held = open::get(self.view, bucket, row.lease)?.unwrap_or_default();
        if !self.is_silent(&held.holder, self.settings.lease_soft_limit_ms)? {
            let text = format!("`{path}` is already open for writing by `{}`", held.holder);
            return Err(Error::new(ErrorCode::LeaseHeld, text).into());
        }
        self.end_lease(bucket, row.lease)
    }

    /// Ends the lease of a file that was closed or deleted. Does nothing if `lease` is 0.
    pub fn end_lease(&mut self, bucket: BucketId, lease: u64) -> Result<(), Stop> {
        if lease == 0 {
            return Ok(());
        }
        let Some(row) = open::get(self.view, bucket, lease)? else { return Ok(()) };
        self.batch.delete(open::TABLE, open::key(bucket, lease));
        let of = self.holder(&row.holder)?;
        of.files = of.files.saturating_sub(1);
        Ok(())
    }

    /// Records the new row name of a renamed open file. Does nothing if `lease` is 0.
    pub fn move_lease(&mut self, bucket: BucketId, lease: u64, name: &[u8]) -> Result<(), Stop> {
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
) -> Result<om::OpenFileList, Stop> {
    let only = address.map(|address| crate::core::find_bucket(view, address)).transpose()?.map(|row| row.id);
    let (limit, mut page) = (page_limit(request.limit), om::OpenFileList::default());
    let after = open::key(BucketId(request.bucket_after.max(only.unwrap_or(0))), request.lease_after);
    for entry in view.scan(open::TABLE, Bound::Excluded(&after), Bound::Unbounded, Direction::Forward)? {
        let (row_key, value) = entry?;
        let (id, lease) = open::split(&row_key)?;
        if only.is_some_and(|only| only != id.get()) {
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
            length: key::get(view, id, &row.name)?.map_or(0, |file| file.length),
            holder: row.holder,
        });
    }
    Ok(page)
}
