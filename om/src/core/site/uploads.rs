//! The files that a mirror receives in parts, so that an interrupted transfer continues and an object keeps its parts.
//!
//! Each is a multipart upload. Its key names the file's data and not its path, so a later round continues it too.

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1 as om;

use super::{Site, rounds};
use crate::core::command::{CommitPart, InitiateUpload};
use crate::core::keys::encryption;
use crate::core::multipart::upload::{self as multipart, Parts};
use crate::core::transaction::Tx;
use crate::core::{CoreError, list};
use crate::tables::bucket::BucketRow;
use crate::tables::decode;
use crate::tables::key::{KeyRow, SegmentRow};
use crate::tables::part::{self, PartRow};
use crate::tables::upload::{self, UploadId};

/// Starts the keys of these uploads.
const PREFIX: &str = ".mirror-upload-";

/// Returns the key of the upload for `MirrorEntry::content`.
pub(crate) fn key(content: u64, length: u64) -> Result<KeyName, Error> {
    KeyName::new(format!("{PREFIX}{content:016x}-{length}").into_bytes())
}

fn first(view: &dyn Read, prefix: &[u8]) -> Result<Option<(KeyName, UploadId)>, CoreError> {
    let Some(entry) = view.scan_prefix(upload::TABLE, prefix, Bound::Unbounded)?.next() else { return Ok(None) };
    let (_, key, id) = upload::split(&entry?.0)?;
    Ok(Some((KeyName::new(key)?, id)))
}

pub(crate) fn find(view: &dyn Read, bucket: BucketId, key: &KeyName) -> Result<Option<UploadId>, CoreError> {
    Ok(first(view, &upload::key_prefix(bucket, key.as_bytes()))?.map(|(_, id)| id))
}

/// Returns any of the bucket's uploads.
pub(super) fn any(view: &dyn Read, bucket: BucketId) -> Result<Option<(KeyName, UploadId)>, CoreError> {
    first(view, &upload::prefix(bucket, PREFIX.as_bytes()))
}

fn parts(view: &dyn Read, bucket: BucketId, id: UploadId) -> Result<Vec<(u16, PartRow)>, CoreError> {
    let rows = view.scan_prefix(part::TABLE, &part::prefix(bucket, id), Bound::Unbounded)?;
    rows.map(|row| {
        let (key, value) = row?;
        Ok((part::split(&key)?.2, decode(part::TABLE, value)?))
    })
    .collect()
}

/// Describes an upload, if it exists.
pub(crate) fn describe(
    view: &dyn Read,
    site: &Site,
    key: &KeyName,
    lists_parts: bool,
) -> Result<Option<om::MirrorUpload>, CoreError> {
    let Some(id) = find(view, site.id, key)? else { return Ok(None) };
    let parts = if lists_parts { parts(view, site.id, id)? } else { Vec::new() };
    let settings = Some(list::parts(view, &site.address, key, id, u32::MAX, 1)?);
    let parts = parts.into_iter().map(|(number, _)| number.into()).collect();
    Ok(Some(om::MirrorUpload { parts, settings, id: id.to_string() }))
}

pub(super) fn begin(tx: &mut Tx<'_>, site: &Site, attempt: u64, upload: InitiateUpload) -> Result<(), CoreError> {
    rounds::incoming(site, attempt)?;
    if find(tx.view, site.id, &upload.key)?.is_none() {
        multipart::initiate(tx, upload)?;
    }
    Ok(())
}

pub(super) fn add_part(tx: &mut Tx<'_>, site: &Site, attempt: u64, commit: CommitPart) -> Result<(), CoreError> {
    rounds::incoming(site, attempt)?;
    if part::get(tx.view, site.id, commit.upload, commit.part)?.is_none() {
        multipart::commit_part(tx, commit)?;
    }
    Ok(())
}

/// Ends the upload for `wanted`, and returns a row with its data. The parts show only if the original has an ETag that
/// counts them.
pub(super) fn join(tx: &mut Tx<'_>, bucket: &BucketRow, wanted: &KeyRow) -> Result<KeyRow, CoreError> {
    let bucket_id = BucketId(bucket.id);
    let key = key(wanted.origin.mirrored, wanted.content.length)?;
    let missing = || Error::new(ErrorCode::UploadNotFound, "the mirror has discarded the parts of the file");
    let id = find(tx.view, bucket_id, &key)?.ok_or_else(missing)?;
    let upload = upload::get(tx.view, bucket_id, key.as_bytes(), id)?.ok_or_else(missing)?;
    let used = parts(tx.view, bucket_id, id)?;
    if ![0, used.len()].contains(&(wanted.content.etag_parts as usize)) {
        let text = format!("the file has {} parts, but {} have arrived", wanted.content.etag_parts, used.len());
        return Err(Error::invalid(text).into());
    }
    let segment = |(_, part): &(u16, PartRow)| SegmentRow { length: part.object_length(), salt: part.salt.clone() };
    let segments = used.iter().map(segment).collect();
    let mut row = multipart::assemble(tx, bucket, (&key, id), upload, Parts { used, unused: Vec::new() })?;
    if wanted.content.etag_parts == 0 {
        row.content.etag_parts = 0;
        encryption::set_segments(&mut row.metadata.meta, segments);
    }
    Ok(row)
}
