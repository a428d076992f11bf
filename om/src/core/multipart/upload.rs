//! Multipart uploads. Each upload and each part has one row, and completing an upload moves no data.
//!
//! The completed key's row refers to its upload, whose part rows remain as the object's parts. Completing or deleting
//! an object of 10,000 parts therefore rewrites none of them, and the key row identifies a retried completion.

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::{OBJECT_LENGTH_MAX, PART_LENGTH_MIN, PART_NUMBER_MAX, PUT_LENGTH_MAX};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, CompletedPart, om_response::Op};

use super::checksum;
use super::index::{self, PartStart};
use crate::core::blocks::copy::{NamedBlocks, OwnedSlices, Storage};
use crate::core::command::{Address, CommitPart, CompleteUpload, InitiateUpload};
use crate::core::directories::inherit::NewEntry;
use crate::core::directories::path::{Path, find_object};
use crate::core::keys::checksum::of_parts;
use crate::core::keys::encryption::{Destination, check_default};
use crate::core::snapshots::snapshot::check_name;
use crate::core::transaction::{Tx, empty_response};
use crate::core::versions::{assigned_id, object_lock, version};
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout, Versioning};
use crate::tables::event::EventType;
use crate::tables::key::{self, ChecksumRow, Content, Identity, KeyRow, Metadata};
use crate::tables::part::{self, PartRow, RunKey};
use crate::tables::upload::{self, UploadId, UploadRow};
use crate::tables::version::{VersionId, VersionRow};
use crate::tables::{decode, encode};
use std::ops::Bound;

/// Returns the error for an upload that does not exist.
pub(crate) fn upload_not_found(upload: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::UploadNotFound, format!("multipart upload `{upload}` does not exist for this key"))
}

/// Starts a multipart upload.
pub(crate) fn initiate(tx: &mut Tx<'_>, initiate: InitiateUpload) -> Result<Op, CoreError> {
    let bucket_row = tx.bucket(&initiate.address)?;
    let bucket = BucketId(bucket_row.id);
    check_name(&bucket_row, initiate.key.as_bytes())?;
    object_lock::check_new(tx, &bucket_row, initiate.metadata.meta.as_ref())?;
    check_default(tx.view, &bucket_row, &initiate.key, initiate.metadata.meta.as_ref(), Destination::NewKey)?;
    if bucket_row.layout() == Layout::FileSystemOptimized && Path::parse(initiate.key.as_bytes())?.is_directory {
        return Err(Error::new(
            ErrorCode::NotAFile,
            format!("cannot start a multipart upload: `{}` is a directory path", initiate.key),
        )
        .into());
    }
    let id = UploadId::new(tx.stamp.sequence, initiate.random);
    let current = key::replication_of(bucket_row.replication);
    let replication =
        initiate.metadata.replication.or((current != bucket_row.initial_replication()).then_some(current));
    let row = UploadRow {
        initiated_ms: tx.stamp.now_ms,
        owner: initiate.owner,
        meta: tx.with_choice(&bucket_row, initiate.metadata.meta, initiate.metadata.replication),
        content_type: initiate.metadata.content_type,
        checksum: initiate.metadata.checksum.filter(|sum| sum.algorithm != 0),
        replication: replication.map_or(0, Replication::number),
        expiry_day: 0,
    };
    tx.put_upload(&upload::key(bucket, initiate.key.as_bytes(), id), &row);
    tx.usage(bucket, DirectoryId::ROOT)?.uploads += 1;
    Ok(Op::UploadInitiated(om::UploadInitiated { upload: id.to_string(), initiated_ms: tx.stamp.now_ms }))
}

/// Creates or replaces a part.
pub(crate) fn commit_part(tx: &mut Tx<'_>, commit: CommitPart) -> Result<Op, CoreError> {
    let bucket_row = tx.bucket(&commit.address)?;
    let bucket = BucketId(bucket_row.id);
    let upload = upload::get(tx.view, bucket, commit.key.as_bytes(), commit.upload)?
        .ok_or_else(|| upload_not_found(commit.upload))?;
    if commit.part == 0 || u32::from(commit.part) > PART_NUMBER_MAX {
        let message = format!("part number must be from 1 to {PART_NUMBER_MAX}, not {}", commit.part);
        return Err(Error::invalid(message).into());
    }
    if commit.length.saturating_sub(commit.overhead) > PUT_LENGTH_MAX {
        let message = format!("part of {} bytes exceeds the maximum of {PUT_LENGTH_MAX} bytes", commit.length);
        return Err(Error::new(ErrorCode::TooLarge, message).into());
    }
    if let (Some(expected), Some(actual)) = (&upload.checksum, &commit.checksum)
        && expected.algorithm != actual.algorithm
    {
        let message = format!(
            "the part uses checksum algorithm {}, but the upload uses {}",
            actual.algorithm, expected.algorithm
        );
        return Err(Error::invalid(message).into());
    }
    // An empty part has no frames, so it needs no salt.
    let is_encrypted = upload.meta.as_ref().is_some_and(|meta| meta.encryption.is_some());
    let has_salt = !commit.salt.is_empty();
    if tx.has_data && has_salt != is_encrypted && (has_salt || commit.length != 0) {
        return Err(Error::invalid("a part must be encrypted if and only if its upload is encrypted").into());
    }
    check_default(tx.view, &bucket_row, &commit.key, upload.meta.as_ref(), Destination::Upload)?;
    let replication = upload.replication();
    let block_replication = replication.unwrap_or_else(|| bucket_row.initial_replication());
    let CommitPart { holder, blocks: new, grants, shared, length, .. } = commit;
    let named = NamedBlocks { holder, new, grants, shared, length, born: tx.stamp.sequence };
    let storage = Storage { bucket: &bucket_row, replication: block_replication, is_encrypted };
    let OwnedSlices { slices, has_fallback, .. } = tx.take_blocks(storage, named)?;
    // A part that is uploaded again replaces the previous one.
    let old = part::get(tx.view, bucket, commit.upload, commit.part)?;
    if let Some(old) = &old {
        tx.free_part(bucket, old, block_replication)?;
    }
    let row = PartRow {
        length: commit.length,
        modified_ms: tx.stamp.now_ms,
        md5: commit.md5,
        slices: key::compact(slices, length, 0),
        checksum: commit.checksum,
        salt: commit.salt,
        overhead: commit.overhead,
        has_fallback,
    };
    tx.batch.put(part::TABLE, part::key(bucket, commit.upload, commit.part).to_vec(), encode(&row));
    let usage = tx.usage(bucket, DirectoryId::ROOT)?;
    usage.add_part(replication, commit.length);
    if let Some(old) = old {
        usage.subtract_part(replication, old.length);
    }
    Ok(Op::PartCommitted(om::PartCommitted { modified_ms: row.modified_ms }))
}

/// Completes an upload by creating a key from the listed parts. Parts that are not listed are freed.
pub(crate) fn complete(tx: &mut Tx<'_>, complete: CompleteUpload) -> Result<Op, CoreError> {
    let bucket_row = tx.bucket(&complete.address)?;
    let bucket = BucketId(bucket_row.id);
    let Some(upload) = upload::get(tx.view, bucket, complete.key.as_bytes(), complete.upload)? else {
        // This may be a retry of a completion that already succeeded.
        let row = find_completed(tx.view, &bucket_row, complete.key.as_bytes(), complete.upload)?;
        let row = row.filter(|row| lists_parts_of(&complete, row)).ok_or_else(|| upload_not_found(complete.upload))?;
        return Ok(Op::KeyCommitted(om::KeyCommitted {
            generation: row.identity.generation,
            modified_ms: row.metadata.modified_ms,
            replaced: false,
            version: version::id_string(&bucket_row, &row),
        }));
    };
    let (location, existing) = tx.prepare_location(&bucket_row, &complete.key, true, NewEntry::Object)?;
    complete.conditions.check(&complete.key, existing.as_ref())?;
    check_default(tx.view, &bucket_row, &complete.key, upload.meta.as_ref(), Destination::Upload)?;
    check_order(&complete.parts)?;
    let (parts, unused) = select_parts(tx, bucket, &complete)?;
    check_lengths(&complete, &parts)?;
    let is_encrypted = upload.meta.as_ref().is_some_and(|meta| meta.encryption.is_some());
    let key_checksum =
        object_checksum(&complete, &upload, &parts)?.or_else(|| (!is_encrypted).then(|| of_parts(&parts)));

    let owned_by_bucket_owner = upload.meta.as_ref().is_some_and(|meta| meta.owned_by_bucket_owner);
    let initiator = tx.stored_owner(&bucket_row, upload.owner.clone());
    let used = complete.parts.iter().map(|part| part.part as u16).zip(parts).collect();
    let mut row = assemble(tx, &bucket_row, (&complete.key, complete.upload), upload, Parts { used, unused })?;
    // The gateway has already reported the upload's ID as the version ID. If that ID is unavailable, the generation
    // replaces it, because an error would make the client upload all parts again.
    let id = complete.upload.into();
    let is_available =
        assigned_id::is_available(tx.view, &bucket_row, (&location.name, existing.as_ref()), tx.stamp.sequence, id)?;
    let owner = if owned_by_bucket_owner { String::new() } else { initiator.clone() };
    let (owner, attributes) =
        tx.ownership_of_object(&bucket_row, &location.ancestors, existing.as_ref(), (owner, Some(initiator)), None)?;
    row.identity.assigned_id = is_available.then_some(id);
    row.content.checksum = key_checksum;
    row.metadata.attributes = attributes;
    row.metadata.owner = owner;
    let row = tx.as_replica(&bucket_row, &complete.key, complete.conditions.replica.as_deref(), row)?;
    let length = row.object_length();
    let etag = (row.content.etag_md5.clone(), row.content.etag_parts);
    let committed = tx.put_key(&bucket_row, &location, existing.as_ref(), row)?;
    tx.enqueue_created_event(&bucket_row, EventType::Complete, &complete.key, length, &committed, etag)?;
    Ok(Op::KeyCommitted(committed))
}

/// The parts of an upload with their numbers, in order.
pub(in crate::core) struct Parts {
    pub used: Vec<(u16, PartRow)>,
    pub unused: Vec<(u16, PartRow)>,
}

/// Ends an upload, frees its unused parts, and returns the row of an object that consists of the others.
pub(in crate::core) fn assemble(
    tx: &mut Tx<'_>,
    bucket_row: &BucketRow,
    (key, id): (&KeyName, UploadId),
    upload: UploadRow,
    Parts { used, unused }: Parts,
) -> Result<KeyRow, CoreError> {
    let bucket = BucketId(bucket_row.id);
    let chosen = upload.replication();
    let replication = chosen.unwrap_or_else(|| bucket_row.initial_replication());
    let numbered = used.iter().map(|(number, part)| (*number, part));
    tx.index_parts((bucket, id), tx.stamp.sequence, PartStart::default(), numbered);
    for (number, row) in &unused {
        tx.free_part(bucket, row, replication)?;
        tx.batch.delete(part::TABLE, part::key(bucket, id, *number).to_vec());
    }
    tx.delete_upload(&upload::key(bucket, key.as_bytes(), id), upload.initiated_ms);
    let usage = tx.usage(bucket, DirectoryId::ROOT)?;
    usage.uploads = usage.uploads.saturating_sub(1);
    used.iter().chain(&unused).for_each(|(_, part)| usage.subtract_part(chosen, part.length));
    let parts = || used.iter().map(|(_, part)| part);
    let mut meta = upload.meta;
    if let Some(encryption) = meta.as_mut().and_then(|meta| meta.encryption.as_mut()) {
        encryption.overhead = parts().map(|part| part.overhead).sum();
    }
    Ok(KeyRow {
        identity: Identity { generation: tx.stamp.sequence, ..Identity::default() },
        content: Content {
            length: parts().fold(0, |sum, part| sum.saturating_add(part.length)),
            etag_md5: checksum::etag(parts().map(|part| &part.md5)).unwrap_or_default(),
            etag_parts: used.len() as u32,
            upload: Bytes::copy_from_slice(&id.0),
            replication: key::replication_number(replication),
            has_fallback: parts().any(|part| part.has_fallback),
            ..Content::default()
        },
        metadata: Metadata {
            modified_ms: tx.stamp.now_ms,
            content_type: upload.content_type,
            meta,
            ..Metadata::default()
        },
        ..KeyRow::default()
    })
}

/// Returns whether a completion lists the parts that `row` consists of. An append clears the ETag that would tell.
fn lists_parts_of(complete: &CompleteUpload, row: &KeyRow) -> bool {
    let etag = checksum::etag(complete.parts.iter().map(|part| &part.md5)).unwrap_or_default();
    row.content.etag_parts == 0
        || (complete.parts.len() == row.content.etag_parts as usize && etag == row.content.etag_md5)
}

/// Returns the row of the version that completing `upload` created, if it still exists.
fn find_completed(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    name: &[u8],
    upload: UploadId,
) -> Result<Option<KeyRow>, CoreError> {
    // A rewrite moves the parts to an ID that is newer than the key, and keeps the version ID.
    let is_moved = |row: &KeyRow| {
        let sequence = row.content.upload.first_chunk().map_or(0, |sequence| u64::from_be_bytes(*sequence));
        row.is_multipart()
            && sequence > row.identity.generation
            && row.content.upload == upload.moved_by(sequence).0.as_slice()
    };
    let is_its_version = |row: &KeyRow| {
        row.content.upload == upload.0.as_slice() || row.identity.assigned_id == Some(upload.into()) || is_moved(row)
    };
    let current = find_object(view, bucket, name, None)?.map(|entry| entry.row).filter(is_its_version);
    if current.is_some() || bucket.versioning() == Versioning::Off {
        return Ok(current);
    }
    // The version's ID is the upload's, or `null`, or its generation if the upload's ID was not available.
    let generation = index::find_run(view, BucketId(bucket.id), upload, RunKey::Offset(0))?.map(|run| run.generation);
    for id in
        generation.map(VersionId::Generation).into_iter().chain([VersionId::Assigned(upload.into()), VersionId::Null])
    {
        if let Some(row) = version::find(view, bucket, name, &id)?.map(VersionRow::into_row).filter(is_its_version) {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// Aborts an upload and queues its parts to be freed.
pub(crate) fn abort(tx: &mut Tx<'_>, address: &Address, key: &KeyName, id: UploadId) -> Result<Op, CoreError> {
    let bucket_row = tx.bucket(address)?;
    let bucket = BucketId(bucket_row.id);
    let upload = upload::get(tx.view, bucket, key.as_bytes(), id)?.ok_or_else(|| upload_not_found(id))?;
    let replication = upload.replication();
    let mut has_parts = false;
    for entry in tx.view.scan_prefix(part::TABLE, &part::prefix(bucket, id), Bound::Unbounded)? {
        let row: PartRow = decode(part::TABLE, entry?.1)?;
        tx.usage(bucket, DirectoryId::ROOT)?.subtract_part(replication, row.length);
        has_parts = true;
    }
    tx.delete_upload(&upload::key(bucket, key.as_bytes(), id), upload.initiated_ms);
    let usage = tx.usage(bucket, DirectoryId::ROOT)?;
    usage.uploads = usage.uploads.saturating_sub(1);
    if has_parts {
        let replication = replication.unwrap_or_else(|| bucket_row.initial_replication());
        tx.free_upload(bucket, Bytes::copy_from_slice(&id.0), replication);
    }
    Ok(empty_response())
}

fn check_order(parts: &[CompletedPart]) -> Result<(), Error> {
    if parts.is_empty() || parts.len() > PART_NUMBER_MAX as usize {
        let message = format!("an upload must have 1 to {PART_NUMBER_MAX} parts, not {}", parts.len());
        return Err(Error::invalid(message));
    }
    if parts.windows(2).any(|pair| matches!(pair, [a, b] if a.part >= b.part)) {
        return Err(Error::new(ErrorCode::InvalidPartOrder, "the parts are not in ascending order"));
    }
    Ok(())
}

/// Returns the rows of the parts that the request lists, in order, and the remaining parts with their numbers.
fn select_parts(
    tx: &Tx<'_>,
    bucket: BucketId,
    complete: &CompleteUpload,
) -> Result<(Vec<PartRow>, Vec<(u16, PartRow)>), CoreError> {
    let invalid_part = |number: u32, reason: &str| {
        CoreError::Rejected(Error::new(ErrorCode::InvalidPart, format!("part {number} {reason}")))
    };
    let mut requested = complete.parts.iter().peekable();
    let mut parts = Vec::with_capacity(complete.parts.len());
    let mut unused = Vec::new();
    for entry in tx.view.scan_prefix(part::TABLE, &part::prefix(bucket, complete.upload), Bound::Unbounded)? {
        let (key, value) = entry?;
        let number = part::split(&key)?.2;
        let row: PartRow = decode(part::TABLE, value)?;
        match requested.peek() {
            Some(listed) if listed.part < u32::from(number) => {
                return Err(invalid_part(listed.part, "was not uploaded"));
            }
            Some(listed) if listed.part == u32::from(number) => {
                if listed.md5 != row.md5 {
                    return Err(invalid_part(listed.part, "does not match the given ETag"));
                }
                let differs = |sum: &om::Checksum| {
                    row.checksum.as_ref().is_none_or(|row| row.algorithm != sum.algorithm || row.value != sum.value)
                };
                if listed.checksum.as_ref().is_some_and(|sum| sum.algorithm != 0 && differs(sum)) {
                    return Err(invalid_part(listed.part, "does not match the given checksum"));
                }
                parts.push(row);
                requested.next();
            }
            _ => unused.push((number, row)),
        }
    }
    match requested.next() {
        Some(listed) => Err(invalid_part(listed.part, "was not uploaded")),
        None => Ok((parts, unused)),
    }
}

fn check_lengths(complete: &CompleteUpload, parts: &[PartRow]) -> Result<(), Error> {
    let before_last = parts.len().saturating_sub(1);
    if let Some(index) = parts.iter().take(before_last).position(|part| part.object_length() < PART_LENGTH_MIN) {
        let number = complete.parts.get(index).map_or(0, |part| part.part);
        let message = format!("part {number} is smaller than {PART_LENGTH_MIN} bytes and is not the last part");
        return Err(Error::new(ErrorCode::EntityTooSmall, message));
    }
    let length = parts.iter().fold(0u64, |sum, part| sum.saturating_add(part.object_length()));
    if length > OBJECT_LENGTH_MAX {
        let message = format!("object of {length} bytes exceeds the maximum of {OBJECT_LENGTH_MAX} bytes");
        return Err(Error::new(ErrorCode::TooLarge, message));
    }
    if complete.expected_length != 0 && complete.expected_length != length {
        let message = format!("the parts add up to {length} bytes, but {} were expected", complete.expected_length);
        return Err(Error::invalid(message));
    }
    Ok(())
}

/// Computes the object's checksum, with the algorithm that the upload started with or else the one in the completion
/// request.
///
/// # Errors
/// `ChecksumMismatch` if the request contains a checksum that differs from the result.
fn object_checksum(
    complete: &CompleteUpload,
    upload: &UploadRow,
    parts: &[PartRow],
) -> Result<Option<ChecksumRow>, Error> {
    let sums = || parts.iter().map(|part| (part.object_length(), part.checksum.as_ref()));
    let expected = complete.checksum.as_ref().filter(|sum| sum.algorithm != 0);
    let kind = upload.checksum.as_ref().or(expected);
    let computed = kind.and_then(|kind| checksum::combine_checksums(kind.algorithm, kind.composite, sums()));
    if let Some(expected) = expected {
        let is_match =
            computed.as_ref().is_some_and(|sum| sum.algorithm == expected.algorithm && sum.value == expected.value);
        if !is_match {
            let message = "the given object checksum does not match the checksum computed from the parts";
            return Err(Error::new(ErrorCode::ChecksumMismatch, message));
        }
    }
    Ok(computed)
}
