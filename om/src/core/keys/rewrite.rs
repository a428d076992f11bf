//! Rewrites: an object's data moves to new blocks, and the object stays the same.
//!
//! The key keeps its generation, which is also its version ID and identifies its content. Readers that look the key up
//! again therefore continue in the new blocks, unless the rewrite has encrypted the data. The new data is never inline,
//! because inline values are stored by generation and a snapshot may still need the old value.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::checksum::crc32c_combine;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::{Error, ErrorCode};
use ozone_encryption::stored_length;
use ozone_kvstore::Read;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::condition::key_not_found;
use super::in_place;
use crate::core::CoreError;
use crate::core::blocks::claim::claim;
use crate::core::buckets::quota::Margin;
use crate::core::command::{RewriteKey, RewriteWork};
use crate::core::directories::path::{Entry, find_object};
use crate::core::multipart::index::PartStart;
use crate::core::queries::contents::all_blocks;
use crate::core::snapshots::snapshot::check_writable;
use crate::core::statistics::count::Sign;
use crate::core::transaction::{Tx, bucket_address};
use crate::core::versions::{object_lock, version};
use crate::core::work::encryption::{check_wanted, wanted};
use crate::core::work::queue::find_copy;
use crate::core::work::task::{Object, Task};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::key::{self, Content, EncryptionRow, Identity, KeyRow, MetaRow, SegmentRow};
use crate::tables::part::{self, PartRow};
use crate::tables::upload::UploadId;
use crate::tables::version::{self as versions, VersionId, VersionRow};
use crate::tables::{corrupt, decode, encode, past, value};

/// Replaces the data of a key's current version with a user's copy.
pub(crate) fn rewrite(tx: &mut Tx<'_>, rewrite: RewriteKey) -> Result<Op, CoreError> {
    let RewriteKey { holder, address, key: name, generation, replication, blocks, grants } = rewrite;
    let bucket = tx.bucket(&address)?;
    let id = BucketId(bucket.id);
    check_writable(&bucket, name.as_bytes())?;
    let entry = find_object(tx.view, &bucket, name.as_bytes(), None)?.ok_or_else(|| key_not_found(&name))?;
    let old = &entry.row;
    let rejected = |code, reason: &str| CoreError::from(Error::new(code, format!("cannot rewrite `{name}`: {reason}")));
    if old.is_subdirectory() {
        return Err(rejected(ErrorCode::NotAFile, "it is a directory"));
    }
    if old.client_generation() != generation {
        return Err(rejected(ErrorCode::KeyChanged, "it was changed while its data was copied"));
    }
    if old.is_open() {
        return Err(rejected(ErrorCode::LeaseHeld, "it is open for writing"));
    }
    // A user can forge other bytes with the same CRC32C, so a lock forbids a rewrite as it forbids a delete.
    object_lock::check_delete(tx, old, false).map_err(|error| rejected(error.code, &error.message))?;
    if tx.caller.direct && tx.settings.enforces_acls(&tx.caller) {
        in_place::check_replace(tx, &bucket, &name, old)?;
        // The copy also keeps the ETag, the time and the version ID. A concat must rewrite its inline files.
        let may_be_concat = old.is_inline() && !old.identity.versioned;
        if !may_be_concat && !in_place::is_owned(tx, &bucket, old)? {
            return Err(rejected(ErrorCode::PermissionDenied, "only its owner, the bucket's owner or an admin may"));
        }
    }
    let has_fallback = claim(tx, holder, replication, &grants, &blocks, old.content.length)?;
    let mut row = with_blocks(tx, id, old, &blocks)?;
    row.content.replication = key::replication_number(replication);
    row.metadata.meta = tx.with_choice(&bucket, old.metadata.meta.clone(), Some(replication));
    row.content.target_replication = if replication == old.replication() { old.content.target_replication } else { 0 };
    row.content.has_fallback = has_fallback;
    row.content.replaced_by_user = tx.stamp.sequence;
    row.content.has_unverified_data = old.content.has_unverified_data
        || tx.caller.direct && !tx.caller.admin && crate::migrate::records_periods(tx.stamp.layout);
    let response = response(&bucket, &row);
    replace_current(tx, id, &entry, row)?;
    Ok(response)
}

/// Replaces the data of a queued object with a worker's copy. The object may be a noncurrent or a locked version.
pub(crate) fn rewrite_work(tx: &mut Tx<'_>, rewrite: RewriteWork) -> Result<Op, CoreError> {
    let RewriteWork { holder, id: work, encryption, generation, replication, blocks, grants } = rewrite;
    let (bucket, object, task) = find_copy(tx.view, &work, tx.expiry_ms)?;
    let id = BucketId(bucket.id);
    let old = &object.row;
    let view = tx.view;
    let rejected = |code, reason: &str| CoreError::from(Error::new(code, format!("cannot commit the copy: {reason}")));
    let encrypts = task.reason == om::WorkReason::Encryption;
    let is_for_task = task.replication == replication && (encrypts == encryption.is_some() || !tx.has_data);
    if old.client_generation() != generation || !is_for_task {
        return Err(rejected(ErrorCode::KeyChanged, "the object or its target changed while its data was copied"));
    }
    // Opening the bucket by its address makes the command subject to the quotas.
    let address = bucket_address(view, id)?;
    tx.bucket(&address.ok_or_else(|| corrupt(bucket::NAMES, format_args!("no name for bucket {id}")))?)?;
    if encrypts {
        // Ciphertext is a little longer, but takes new space only if the plaintext stays too.
        tx.enforces_quotas = object.is_shown(view, &bucket)? || object.is_shared(view, &bucket)?;
        tx.margin = Margin::ENCRYPTION;
    }
    let length = match &encryption {
        Some(encryption) => encryption.segments.iter().map(|segment| stored_length(segment.length)).sum(),
        None => old.content.length,
    };
    if claim(tx, holder, replication, &grants, &blocks, length)? {
        return Err(rejected(ErrorCode::InvalidBlock, "a large block was written as replicas instead of shards"));
    }
    let row = if let Some(encryption) = encryption {
        // Ciphertext has another checksum, so only the worker can verify this copy.
        check_wanted(&wanted(view, &bucket, old, tx.expiry_ms)?, &encryption)?;
        encrypted(tx, id, old, &blocks, encryption)?
    } else if tx.has_data {
        let old_crc32c = match value::get(view, id, old)? {
            Some((_, inline_crc32c)) => inline_crc32c,
            None => combined_crc32c(all_blocks(view, id, old)?.iter().map(|(_, block)| block)),
        };
        if old_crc32c != combined_crc32c(&blocks) {
            return Err(rejected(ErrorCode::ChecksumMismatch, "it does not have the object's checksum"));
        }
        with_blocks(tx, id, old, &blocks)?
    } else if encrypts {
        let mut changed = old.clone();
        changed.content.length = stored_length(old.content.length);
        changed.content.slices = Vec::new();
        changed.content.inline_replicas = 0;
        changed
    } else {
        old.clone()
    };
    let mut row = task.label(row, tx.stamp.sequence);
    row.content.has_fallback = false;
    let response = response(&bucket, &row);
    tx.ledger(&bucket)?.complete(view, &object, &task)?;
    if object.removed == 0 {
        let entry = find_object(view, &bucket, &task.path, None)?;
        replace_current(tx, id, &entry.ok_or_else(|| corrupt(key::TABLE, "a key is not at its own path"))?, row)?;
        return Ok(response);
    }
    retire_noncurrent(tx, id, &object.name()?, (old, object.removed), &row)?;
    put_noncurrent(tx, &object, row);
    Ok(response)
}

/// Replaces the blocks of a key or a version, of which some are lost, with new ones that have the same bytes. Quotas
/// and locks do not apply, because the object stays as it was.
pub(crate) fn restore(tx: &mut Tx<'_>, rewrite: RewriteKey, id: Option<&VersionId>) -> Result<(), CoreError> {
    let RewriteKey { holder, address, key: name, generation, replication, blocks, grants } = rewrite;
    let bucket = tx.bucket(&address)?;
    let view = tx.view;
    tx.enforces_quotas = false;
    let current = find_object(view, &bucket, name.as_bytes(), None)?;
    let found = match id {
        Some(id) => version::find(view, &bucket, name.as_bytes(), id)?,
        None => current.as_ref().map(|entry| VersionRow::current(entry.row.clone())),
    };
    let (removed, old) = found.map(|found| (found.removed, found.into_row())).ok_or_else(|| key_not_found(&name))?;
    let rejected = |code, reason: &str| CoreError::from(Error::new(code, format!("cannot restore `{name}`: {reason}")));
    if old.client_generation() != generation || old.replication() != replication || old.is_open() {
        return Err(rejected(ErrorCode::KeyChanged, "it is open, or was changed while its data was copied"));
    }
    let id = BucketId(bucket.id);
    let has_fallback = claim(tx, holder, replication, &grants, &blocks, old.content.length)?;
    if combined_crc32c(all_blocks(view, id, &old)?.iter().map(|(_, block)| block)) != combined_crc32c(&blocks) {
        return Err(rejected(ErrorCode::ChecksumMismatch, "the other site's copy has another checksum"));
    }
    let mut row = with_blocks(tx, id, &old, &blocks)?;
    row.content.has_fallback = has_fallback;
    if let Some(entry) = current.filter(|_| removed == u64::MAX) {
        return replace_current(tx, id, &entry, row);
    }
    retire_noncurrent(tx, id, name.as_bytes(), (&old, removed), &row)?;
    let key = past::key(id, name.as_bytes(), row.identity.generation);
    tx.batch.put(versions::TABLE, key, encode(&VersionRow { row: Some(row), removed }));
    Ok(())
}

/// Frees the data of a version that became noncurrent at `removed`, and counts that of `new` instead.
fn retire_noncurrent(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    name: &[u8],
    (old, removed): (&KeyRow, u64),
    new: &KeyRow,
) -> Result<(), CoreError> {
    tx.retire_data(bucket, name, old, removed)?;
    let usage = tx.usage(bucket, DirectoryId::ROOT)?;
    usage.subtract_version(old);
    usage.add_version(new);
    Ok(())
}

/// Gives an object the replication and the storage class of a task that needs no copy. Its usage stays the same.
pub(in crate::core) fn relabel(tx: &mut Tx<'_>, id: BucketId, object: &Object, task: &Task) -> Result<(), CoreError> {
    let name = object.name()?;
    let sequence = tx.stamp.sequence;
    let row = if object.removed == 0 { tx.supersede(id, &name, &object.row)? } else { object.row.clone() };
    let mut row = task.label(row, sequence);
    row.content.has_fallback = false;
    if object.removed == 0 {
        return tx.put_row(id, &name, &row);
    }
    put_noncurrent(tx, object, row);
    Ok(())
}

fn response(bucket: &BucketRow, row: &KeyRow) -> Op {
    let generation = row.client_generation();
    let version = version::id_string(bucket, row);
    Op::KeyCommitted(om::KeyCommitted { generation, modified_ms: row.metadata.modified_ms, replaced: true, version })
}

fn combined_crc32c<'b>(blocks: impl IntoIterator<Item = &'b Block>) -> u32 {
    blocks.into_iter().fold(0, |sum, block| crc32c_combine(sum, block.crc32c, block.length))
}

fn replace_current(tx: &mut Tx<'_>, bucket: BucketId, old: &Entry, row: KeyRow) -> Result<(), CoreError> {
    let since = tx.stamp.sequence;
    tx.retire_data(bucket, &old.location.name, &old.row, 0)?;
    tx.count_entry(bucket, &old.location, &old.row, Sign::Subtract)?;
    // The old row owns the old data, so earlier snapshots do not need the new blocks.
    tx.put_entry(
        bucket,
        &old.location,
        &KeyRow {
            identity: Identity { since, ..row.identity },
            content: Content { rewritten: since, ..row.content },
            ..row
        },
    )
}

fn put_noncurrent(tx: &mut Tx<'_>, object: &Object, row: KeyRow) {
    tx.batch.put(object.item.kind.table(), object.item.row_key.clone(), object.stored(row).encode());
}

/// Returns `old` with its data in `blocks`.
fn with_blocks(tx: &mut Tx<'_>, bucket: BucketId, old: &KeyRow, blocks: &[Block]) -> Result<KeyRow, CoreError> {
    with_data(tx, bucket, old, blocks, None)
}

/// Returns `old`, which is not encrypted, with its ciphertext in `blocks`.
fn encrypted(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    old: &KeyRow,
    blocks: &[Block],
    mut encryption: EncryptionRow,
) -> Result<KeyRow, CoreError> {
    let segments = std::mem::take(&mut encryption.segments);
    let has_length = segments.iter().map(|segment| segment.length).sum::<u64>() == old.content.length;
    if !has_length || segments.len() > 1 && !old.is_multipart() {
        return Err(Error::invalid("the encrypted segments do not match the object").into());
    }
    let length = segments.iter().map(|segment| stored_length(segment.length)).sum::<u64>();
    // The salts of a multipart object are in its parts.
    let salt = segments.first().filter(|_| !old.is_multipart()).map(|only| only.salt.clone()).unwrap_or_default();
    let encryption = Some(EncryptionRow { salt, overhead: length - old.content.length, is_added: true, ..encryption });
    let meta = Some(MetaRow { encryption, ..old.metadata.meta.clone().unwrap_or_default() });
    with_data(
        tx,
        bucket,
        &{
            let mut changed = old.clone();
            changed.content.length = length;
            changed.metadata.meta = meta;
            changed
        },
        blocks,
        Some(&segments),
    )
}

/// Like [`with_blocks`]. With `segments`, each part that is not empty has become the next of them.
fn with_data(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    old: &KeyRow,
    blocks: &[Block],
    segments: Option<&[SegmentRow]>,
) -> Result<KeyRow, CoreError> {
    // After an append, a key is no longer a multipart object and does not need its parts.
    let (mut slices, upload) = match old.is_multipart() {
        true => (Vec::new(), copy_parts(tx, bucket, old, blocks, segments)?),
        false => (key::slices(blocks, old.content.length), Bytes::new()),
    };
    tx.mark_committed(&mut slices);
    let mut changed = old.clone();
    changed.content.slices = slices;
    changed.content.upload = upload;
    changed.content.inline_replicas = 0;
    changed.content.inline_crc32c = None;
    changed.content.snapshot_slice_bound = 0;
    changed.content.spilled_slices = 0;
    Ok(changed)
}

/// Stores the parts of a multipart object again with new blocks, and returns the upload ID of the new rows. The old
/// rows stay unchanged, because they own the old blocks.
fn copy_parts(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    old: &KeyRow,
    mut blocks: &[Block],
    mut segments: Option<&[SegmentRow]>,
) -> Result<Bytes, CoreError> {
    let from = UploadId::from_slice(&old.content.upload)
        .ok_or_else(|| corrupt(key::TABLE, "upload id is not 16 bytes long"))?;
    let to = from.moved_by(tx.stamp.sequence);
    let view = tx.view;
    let mut copied = Vec::new();
    for entry in view.scan_prefix(part::TABLE, &part::prefix(bucket, from), Bound::Unbounded)? {
        let (row_key, value) = entry?;
        let number = part::split(&row_key)?.2;
        let mut row: PartRow = decode(part::TABLE, value)?;
        if let Some(segments) = segments.as_mut().filter(|_| row.length != 0) {
            let segment = segments.split_off_first().filter(|segment| segment.length == row.length);
            let segment = segment.ok_or_else(|| Error::invalid(format!("part {number} is not one segment")))?;
            row.length = stored_length(segment.length);
            row.overhead = row.length - segment.length;
            row.salt = segment.salt.clone();
        }
        let mut count = 0;
        let mut length = 0;
        while let Some(block) = blocks.get(count).filter(|_| length < row.length) {
            count += 1;
            length += block.length;
        }
        if length != row.length {
            return Err(Error::invalid(format!("part {number} does not end at the end of a block")).into());
        }
        let (own, rest) = blocks.split_at(count);
        blocks = rest;
        let mut row = PartRow { slices: key::slices(own, length), has_fallback: false, ..row };
        tx.mark_committed(&mut row.slices);
        tx.batch.put(part::TABLE, part::key(bucket, to, number).to_vec(), encode(&row));
        copied.push((number, row));
    }
    tx.index_parts(
        (bucket, to),
        old.identity.generation,
        PartStart::default(),
        copied.iter().map(|(number, row)| (*number, row)),
    );
    if !blocks.is_empty() {
        return Err(corrupt(key::TABLE, "part lengths do not add up to the key's length").into());
    }
    Ok(Bytes::copy_from_slice(&to.0))
}
