//! Rewrites: an object's data moves to new blocks, and the object stays the same.
//!
//! The key keeps its generation, which is also its version ID and identifies its content. Readers that look the key up
//! again therefore continue in the new blocks, unless the rewrite has encrypted the data. The new data is never inline,
//! because inline values are stored by generation and a snapshot may still need the old value.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, ClientId, DirectoryId, GrantId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::stored_length;
use ozone_kvstore::Read;
use ozone_proto::checksum::combined_crc32c;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::condition::key_not_found;
use super::{checksum, in_place};
use crate::core::CoreError;
use crate::core::blocks::copy::{NamedBlocks, OwnedSlices, Storage};
use crate::core::buckets::quota::Margin;
use crate::core::command::{RewriteKey, RewriteWork};
use crate::core::directories::path::{Entry, find_object};
use crate::core::multipart::index::PartStart;
use crate::core::snapshots::snapshot::check_writable;
use crate::core::statistics::count::Sign;
use crate::core::transaction::{Tx, bucket_address};
use crate::core::versions::{object_lock, version};
use crate::core::work::encryption::{check_wanted, wanted};
use crate::core::work::queue::find_copy;
use crate::core::work::task::{Object, Task};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::key::{self, EncryptionRow, KeyRow, Placement, SegmentRow, Slice};
use crate::tables::part::{self, PartRow};
use crate::tables::upload::UploadId;
use crate::tables::version::{self as versions, VersionId, VersionRow};
use crate::tables::{corrupt, decode, encode, past};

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
    let slices = take_blocks(tx, &bucket, replication, (holder, grants), &blocks, old.content.length)?;
    let mut row = with_slices(tx, id, old, slices, None)?;
    row.content.replication = key::replication_number(replication);
    row.metadata.meta = tx.with_choice(&bucket, old.metadata.meta.clone(), Some(replication));
    if replication != old.replication() {
        row.content.target_replication = 0;
    }
    row.content.checksum = checksum::after_rewrite(old, &blocks);
    row.content.replaced_by_user = tx.stamp.sequence;
    row.content.has_unverified_data |=
        tx.caller.direct && !tx.caller.admin && crate::migrate::records_periods(tx.stamp.layout);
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

    let slices = take_blocks(tx, &bucket, replication, (holder, grants), &blocks, length)?;
    if slices.has_fallback {
        return Err(rejected(ErrorCode::InvalidBlock, "a large block was written as replicas instead of shards"));
    }
    let row = if let Some(encryption) = encryption {
        // Ciphertext has another checksum, so only the worker can verify this copy.
        check_wanted(&wanted(view, &bucket, old, tx.expiry_ms)?, &encryption)?;
        let mut row = encrypted(tx, id, old, slices, encryption)?;
        if row.content.checksum.is_none() {
            row.content.checksum = Some(checksum::row_of(checksum::stored_crc32c(view, id, old)?));
        }
        row
    } else if tx.has_data {
        if checksum::stored_crc32c(view, id, old)? != combined_crc32c(blocks.iter().copied()) {
            return Err(rejected(ErrorCode::ChecksumMismatch, "it does not have the object's checksum"));
        }
        with_slices(tx, id, old, slices, None)?
    } else if encrypts {
        old.moved_to(Placement {
            length: stored_length(old.content.length),
            slices: Vec::new(),
            upload: old.content.upload.clone(),
            has_fallback: false,
        })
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
    let slices = take_blocks(tx, &bucket, replication, (holder, grants), &blocks, old.content.length)?;
    if checksum::stored_crc32c(view, id, &old)? != combined_crc32c(blocks.iter().copied()) {
        return Err(rejected(ErrorCode::ChecksumMismatch, "the other site's copy has another checksum"));
    }
    let row = with_slices(tx, id, &old, slices, None)?;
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

fn replace_current(tx: &mut Tx<'_>, bucket: BucketId, old: &Entry, mut row: KeyRow) -> Result<(), CoreError> {
    tx.retire_data(bucket, &old.location.name, &old.row, 0)?;
    tx.count_entry(bucket, &old.location, &old.row, Sign::Subtract)?;
    // The old row owns the old data, so earlier snapshots do not need the new blocks.
    row.identity.since = tx.stamp.sequence;
    row.content.rewritten = tx.stamp.sequence;
    tx.put_entry(bucket, &old.location, &row)
}

fn put_noncurrent(tx: &mut Tx<'_>, object: &Object, row: KeyRow) {
    tx.batch.put(object.item.kind.table(), object.item.row_key.clone(), object.stored(row).encode());
}

/// Claims the blocks of a copy, which has `length` stored bytes.
fn take_blocks(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    replication: Replication,
    (holder, grants): (ClientId, Vec<GrantId>),
    blocks: &[Block],
    length: u64,
) -> Result<OwnedSlices, CoreError> {
    // Encryption matters only to shared blocks.
    let storage = Storage { bucket, replication, is_encrypted: false };
    tx.take_blocks(
        storage,
        NamedBlocks { holder, new: blocks.to_vec(), grants, shared: None, length, born: tx.stamp.sequence },
    )
}

/// Returns `old`, which is not encrypted, with its ciphertext in `slices`.
fn encrypted(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    old: &KeyRow,
    slices: OwnedSlices,
    mut encryption: EncryptionRow,
) -> Result<KeyRow, CoreError> {
    let segments = std::mem::take(&mut encryption.segments);
    let has_length = segments.iter().map(|segment| segment.length).sum::<u64>() == old.content.length;
    if !has_length || segments.len() > 1 && !old.is_multipart() {
        return Err(Error::invalid("the encrypted segments do not match the object").into());
    }
    let mut row = with_slices(tx, bucket, old, slices, Some(&segments))?;
    // The salts of a multipart object are in its parts.
    let salt = segments.first().filter(|_| !old.is_multipart()).map(|only| only.salt.clone()).unwrap_or_default();
    let overhead = row.content.length - old.content.length;
    row.metadata.meta.get_or_insert_default().encryption =
        Some(EncryptionRow { salt, overhead, is_added: true, ..encryption });
    Ok(row)
}

/// Returns `old` with its data in `owned`. With `segments`, each part that is not empty has become the next of them.
fn with_slices(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    old: &KeyRow,
    owned: OwnedSlices,
    segments: Option<&[SegmentRow]>,
) -> Result<KeyRow, CoreError> {
    let length = owned.length;
    // After an append, a key is no longer a multipart object and does not need its parts.
    let (slices, upload) = match old.is_multipart() {
        true => (Vec::new(), copy_parts(tx, bucket, old, &owned.slices, segments)?),
        false => (key::compact(owned.slices, length, 0), Bytes::new()),
    };
    Ok(old.moved_to(Placement { length, slices, upload, has_fallback: owned.has_fallback }))
}

/// Stores the parts of a multipart object again with new blocks, and returns the upload ID of the new rows. The old
/// rows stay unchanged, because they own the old blocks.
fn copy_parts(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    old: &KeyRow,
    mut slices: &[Slice],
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
        while let Some(slice) = slices.get(count).filter(|_| length < row.length) {
            count += 1;
            length += slice.sealed_length;
        }
        if length != row.length {
            return Err(Error::invalid(format!("part {number} does not end at the end of a block")).into());
        }
        let (own, rest) = slices.split_at(count);
        slices = rest;
        let row = PartRow { slices: key::compact(own.to_vec(), length, 0), has_fallback: false, ..row };
        tx.batch.put(part::TABLE, part::key(bucket, to, number).to_vec(), encode(&row));
        copied.push((number, row));
    }
    tx.index_parts(
        (bucket, to),
        old.identity.generation,
        PartStart::default(),
        copied.iter().map(|(number, row)| (*number, row)),
    );
    if !slices.is_empty() {
        return Err(corrupt(key::TABLE, "part lengths do not add up to the key's length").into());
    }
    Ok(Bytes::copy_from_slice(&to.0))
}
