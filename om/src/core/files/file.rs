//! Files that are written to while others read them: opened, appended to, synced, closed.
//!
//! ```text
//!  open ──▶ lease ── sync: from now on everybody reads the bytes ──▶ lease ── close, recover, hard limit ──▶ closed, as synced last
//!             └── deleted, replaced: the lease ends with the file, and the writer learns of it at its next sync
//! ```
//! A lease belongs to the file and not to its path, so a rename takes nothing from the writer. It ends by a logged command only. Bytes that were never synced are in
//! blocks of the writer's grants, and go with these.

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

/// Makes a file, or takes one to append to it, and gives its lease.
pub(crate) fn open(tx: &mut Tx<'_>, request: OpenFile) -> Result<Op, Stop> {
    let OpenFile { address, path, holder, mode, facts, only_last, call } = request;
    let bucket = tx.bucket(&address)?;
    let id = BucketId(bucket.id);
    version::require_none(&bucket, "an open file", "write the key whole")?;
    let (name, row) = match mode {
        OpenMode::Append => {
            let found = find_either(tx.view, &bucket, path.as_bytes(), None)?;
            let Entry { place, row } = found.ok_or_else(|| no_key(&path))?;
            if row.directory != 0 {
                return Err(Error::new(ErrorCode::NotAFile, format!("`{path}` is a directory")).into());
            }
            if row.encryption().is_some() {
                // What came behind them would be read as if it were encrypted too.
                let message = format!("`{path}` is encrypted: nothing can be appended to it");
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
                return Err(Error::new(ErrorCode::NotAFile, format!("`{path}` names a directory")).into());
            }
            if let Some(row) = &there
                && is_opened_by(tx.view, id, row, call)?
            {
                return describe(tx.view, &bucket, &path, row);
            }
            if there.is_some() && mode == OpenMode::Create {
                return Err(Error::new(ErrorCode::KeyAlreadyExists, format!("`{path}` exists already")).into());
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

/// Whether an earlier attempt of a call got the lease that a file has.
fn is_opened_by(view: &dyn Read, bucket: BucketId, row: &KeyRow, call: u64) -> Result<bool, Stop> {
    Ok(call != 0 && row.lease != 0 && open::get(view, bucket, row.lease)?.is_some_and(|open| open.call == call))
}

/// An open file, for its writer.
fn describe(view: &dyn Read, bucket: &BucketRow, path: &KeyName, row: &KeyRow) -> Result<Op, Stop> {
    let (inline, inline_crc32c) = value::get(view, BucketId(bucket.id), row)?.unzip();
    let info = Some(key_info(path.to_shared(), row, bucket, true));
    Ok(Op::FileOpened(om::FileOpened { info, inline: inline.unwrap_or_default(), inline_crc32c }))
}

/// The file of a lease, by where it is now.
///
/// # Errors
/// `LeaseEnded`; `KeyNotFound` where a directory above it was deleted.
fn opened(view: &NamespaceView<'_>, bucket: &BucketRow, lease: u64) -> Result<(OpenRow, KeyName, Entry), Stop> {
    let id = BucketId(bucket.id);
    let ended =
        || Error::new(ErrorCode::LeaseEnded, format!("lease {lease} has ended: the file was closed or replaced"));
    let row = open::get(view, id, lease)?.ok_or_else(ended)?;
    let deleted = || Error::new(ErrorCode::KeyNotFound, "the file was deleted while it was written to");
    let path = path_of(view, bucket, &row.name)?.ok_or_else(deleted)?;
    let entry = find(view, bucket, &path, None)?.filter(|entry| entry.row.lease == lease).ok_or_else(ended)?;
    Ok((row, KeyName::new(path)?, entry))
}

/// The path of a row that is there; `None` where nothing leads to it.
fn path_of(view: &dyn Read, bucket: &BucketRow, name: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    if bucket.layout() == Layout::ObjectStore {
        return Ok(Some(name.to_vec()));
    }
    let (above, part) =
        name.split_first_chunk::<8>().ok_or_else(|| corrupt(open::TABLE, "a name without directory"))?;
    let above = directory_path(view, BucketId(bucket.id), DirectoryId(u64::from_be_bytes(*above)), u64::MAX)?;
    Ok(above.map(|above| [&above, part].concat()))
}

/// Adds bytes to an open file, and closes it where that is asked for.
pub(crate) fn sync(tx: &mut Tx<'_>, sync: SyncFile) -> Result<Op, Stop> {
    let bucket = tx.bucket(&sync.address)?;
    let id = BucketId(bucket.id);
    version::require_none(&bucket, "an open file", "write the key whole")?;
    let (open, path, Entry { place, row: was }) = opened(tx.view, &bucket, sync.lease)?;
    tx.allows(&Need { object: Object::Key(sync.address.clone(), path, None), right: Right::Write })?;
    if (1..open.epoch).contains(&sync.epoch) {
        return Err(Error::new(ErrorCode::StaleEpoch, "the file's writer goes on through another gateway").into());
    }
    if sync.concat != 0 && sync.concat == was.last_concat {
        return Err(Error::new(ErrorCode::PreconditionFailed, "the concat is a repeat").into());
    }
    tx.renew(&open.holder)?;
    let is_inline = matches!(sync.data, Data::Inline(_));
    if is_inline && !sync.close {
        return Err(Error::invalid("inline bytes are for a file that is closed").into());
    }
    let mut row = was.clone();
    if sync.length != 0 || sync.anew {
        // Inline bytes come again with what is appended to them.
        let anew = sync.anew || was.length == 0 || was.inline_copies != 0;
        let end = if anew { 0 } else { was.length - was.last_blocks(sync.replaces)? };
        if sync.offset != end {
            let message = format!("bytes from {} on for a file that goes on at {end}", sync.offset);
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
                return Err(Error::invalid("inline bytes for a file that has others").into());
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

/// Tells a writer how far its file is. It stays so until a sync of `epoch` or later: a gateway that the writer has left may still try one.
pub(crate) fn resume(tx: &mut Tx<'_>, address: &Address, lease: u64, holder: &str, epoch: u64) -> Result<Op, Stop> {
    let bucket = tx.bucket(address)?;
    let (open, path, entry) = opened(tx.view, &bucket, lease)?;
    tx.allows(&Need { object: Object::Key(address.clone(), path.clone(), None), right: Right::Write })?;
    if open.holder != holder {
        return Err(Error::new(ErrorCode::LeaseEnded, format!("`{holder}` does not have lease {lease}")).into());
    }
    if epoch > open.epoch {
        tx.batch.put(open::TABLE, open::key(BucketId(bucket.id), lease), encode(&OpenRow { epoch, ..open }));
    }
    describe(tx.view, &bucket, &path, &entry.row)
}

/// Closes a file as it was synced last, whoever has it open. One that is closed stays so.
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

/// A writer was heard of.
pub(crate) fn renew(tx: &mut Tx<'_>, holder: &str) -> Result<Op, Stop> {
    if open::holder(tx.view, holder)?.is_some() {
        tx.renew(holder)?;
    }
    Ok(empty())
}

/// Closes those of the files whose writers were silent for `silent_ms`.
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

/// Writers as a command leaves them.
pub(crate) type Holders = std::collections::BTreeMap<String, HolderRow>;

impl Tx<'_> {
    /// Puts a row that differs from the one there by its lease alone, of which no snapshot tells.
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

    /// Ends the lease of a file whose writer is silent.
    ///
    /// # Errors
    /// `LeaseHeld` where it is not.
    fn take_lease(&mut self, bucket: BucketId, path: &KeyName, row: &KeyRow) -> Result<(), Stop> {
        if row.lease == 0 {
            return Ok(());
        }
        let held = open::get(self.view, bucket, row.lease)?.unwrap_or_default();
        if !self.is_silent(&held.holder, self.settings.lease_soft_limit_ms)? {
            let text = format!("`{path}` is open by `{}`", held.holder);
            return Err(Error::new(ErrorCode::LeaseHeld, text).into());
        }
        self.end_lease(bucket, row.lease)
    }

    /// A file is not open any more, or is no more; 0 = it was not open.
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

    /// An open file got another name.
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

/// A page of open files, by bucket and lease; of one bucket, or of all.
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
        // What is in a deleted directory is open until that is freed.
        let Some(bucket) = bucket::by_id(view, id)? else { continue };
        let Some(path) = path_of(view, &bucket, &row.name)? else { continue };
        let name = view.get(bucket::NAMES, &bucket::name_key(id))?;
        let name = name.ok_or_else(|| corrupt(bucket::NAMES, format_args!("no bucket of id {id}")))?;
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
