//! Decides the checksum that an object reports. An object whose writer stored none reports the CRC32C of its bytes.
//!
//! That CRC follows from the CRCs of the blocks or the inline value, so a small file's row does not store it. A row
//! stores it after an append and if it has parts, so that a lookup need not read them, and if it is encrypted, because
//! the blocks' CRCs are then those of ciphertext. It takes the place of a writer's checksum, which every release clears
//! or extends when the data changes.

use ozone_common::checksum::crc32c_combine;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result};
use ozone_proto::checksum::combined_crc32c;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1 as om;

use super::key::AppendedBlocks;
use crate::core::command::AddedBytes;
use crate::core::multipart::checksum::combine_checksums;
use crate::core::queries::contents::{all_blocks, all_blocks_within};
use crate::tables::key::{ChecksumRow, KeyRow, Slice};
use crate::tables::part::PartRow;
use crate::tables::value;

/// Returns the checksum, if the row alone determines it.
pub(crate) fn of_row(row: &KeyRow) -> Option<om::Checksum> {
    let content = &row.content;
    let derived = || match row.encryption() {
        _ if row.object_length() == 0 => Some(0),
        Some(_) => None,
        None if row.is_inline() => content.inline_crc32c,
        None => content.upload.is_empty().then(|| combined_crc32c(blocks(&content.slices, content.length))),
    };
    content.checksum.as_ref().map(Into::into).or_else(|| derived().map(om::Checksum::from_crc32c))
}

/// The result of [`of_object`].
pub(crate) enum Search {
    /// The search has ended. Only an encrypted object can have no checksum.
    Done(Option<om::Checksum>),
    /// The object has more parts than the caller can read.
    TooManyParts,
}

/// Like [`of_row`], but reads the inline value or up to `parts_max` parts of a row that an earlier release wrote.
pub(crate) fn of_object(view: &dyn Read, bucket: BucketId, row: &KeyRow, parts_max: usize) -> Result<Search> {
    let known = of_row(row);
    if known.is_some() || row.encryption().is_some() {
        return Ok(Search::Done(known));
    }
    let crc = match value::get(view, bucket, row)? {
        Some((_, crc)) => Some(crc),
        None => all_blocks_within(view, bucket, row, parts_max)?
            .map(|blocks| combined_crc32c(blocks.into_iter().map(|(_, block)| block))),
    };
    Ok(crc.map_or(Search::TooManyParts, |crc| Search::Done(Some(om::Checksum::from_crc32c(crc)))))
}

/// Returns the checksum for a caller who may be unable to read the object. A CRC reveals a short file, so only an
/// object whose ETag reveals as much shows it.
pub(crate) fn in_status(row: &KeyRow) -> Option<om::Checksum> {
    row.content.checksum.as_ref().filter(|_| !row.content.etag_md5.is_empty()).map(Into::into)
}

/// Like [`in_status`], but states at least the algorithm and the type, which S3's listings show.
pub(crate) fn in_listing(row: &KeyRow) -> Option<om::Checksum> {
    let kind = |algorithm, composite| om::Checksum { algorithm, composite, ..om::Checksum::default() };
    in_status(row).or_else(|| match &row.content.checksum {
        Some(stored) => Some(kind(stored.algorithm, stored.composite)),
        None => (row.encryption().is_none() || row.object_length() == 0).then(|| kind(om::Checksum::CRC32C, false)),
    })
}

/// Returns the CRC32C of a key's stored bytes, which may be ciphertext. Reads all of its parts.
pub(crate) fn stored_crc32c(view: &dyn Read, bucket: BucketId, row: &KeyRow) -> Result<u32> {
    Ok(match value::get(view, bucket, row)? {
        Some((_, crc)) => crc,
        None => combined_crc32c(all_blocks(view, bucket, row)?.into_iter().map(|(_, block)| block)),
    })
}

/// Returns the stored form of an object's CRC32C.
pub(crate) fn row_of(crc: u32) -> ChecksumRow {
    om::Checksum::from_crc32c(crc).into()
}

/// Returns the checksum of an unencrypted object that consists of `parts`.
pub(crate) fn of_parts(parts: &[PartRow]) -> ChecksumRow {
    row_of(combined_crc32c(parts.iter().flat_map(|part| blocks(&part.slices, part.length))))
}

/// Returns the checksum of the `length` bytes of plaintext that a sync adds, if its writer states that of exactly these.
pub(crate) fn of_added(added: Option<AddedBytes>, length: u64) -> Option<ChecksumRow> {
    match length {
        0 => Some(row_of(0)),
        _ => added.filter(|added| added.length == length).map(|added| row_of(added.crc32c)),
    }
}

/// Returns the checksum of the bytes of several files in order, if each row has a CRC32C.
pub(crate) fn of_files<'a>(rows: impl IntoIterator<Item = &'a KeyRow>) -> Option<ChecksumRow> {
    let add = |sum, row: &KeyRow| Some(crc32c_combine(sum, of_row(row)?.to_crc32c()?, row.object_length()));
    rows.into_iter().try_fold(0, add).map(row_of)
}

/// Returns the checksum of the key `old` after an append.
pub(crate) fn after_append(
    view: &dyn Read,
    bucket: BucketId,
    old: &KeyRow,
    appended: &AppendedBlocks<'_>,
) -> Result<Option<ChecksumRow>> {
    let old_crc = of_row(old).and_then(|sum| sum.to_crc32c());
    if old.encryption().is_some() {
        let length = appended.segments.iter().map(|segment| segment.length).sum::<u64>();
        let added = appended.checksum.and_then(|sum| om::Checksum::from(sum).to_crc32c());
        let extend = |(old_crc, added)| crc32c_combine(old_crc, added, length.saturating_sub(old.object_length()));
        return Ok(old_crc.zip(added).map(extend).map(row_of));
    }
    let length = appended.slices.length;
    if let Some(new) = appended.checksum.filter(|new| new.algorithm != om::Checksum::CRC32C) {
        let stored = old.content.checksum.as_ref().filter(|old| !old.composite);
        let both = [(old.content.length, stored), (length, Some(new))];
        if let Some(extended) = combine_checksums(new.algorithm, false, both.into_iter()) {
            return Ok(Some(extended));
        }
    }
    // Only the first append may have to read the parts.
    let old_crc = old_crc.map_or_else(|| stored_crc32c(view, bucket, old), Ok)?;
    let replaced = &old.content.slices[old.content.slices.len().saturating_sub(appended.replaced_blocks)..];
    // A CRC is linear: adding that of the replaced blocks leaves that of the kept bytes, shifted by their length.
    let kept_crc = old_crc ^ combined_crc32c(blocks(replaced, old.content.length));
    let growth = length.saturating_sub(old.last_blocks_length(appended.replaced_blocks)?);
    Ok(Some(row_of(crc32c_combine(kept_crc, combined_crc32c(blocks(&appended.slices.slices, length)), growth))))
}

/// Returns the checksum of `old` after a user has replaced its blocks, which may have other bytes. An uploader's
/// checksum stays beside her ETag, and reveals such a change.
pub(crate) fn after_rewrite(old: &KeyRow, blocks: &[Block]) -> Option<ChecksumRow> {
    let follows_blocks = old.encryption().is_none() && old.content.etag_md5.is_empty();
    match &old.content.checksum {
        Some(stored) if follows_blocks && om::Checksum::from(stored).to_crc32c().is_some() => {
            Some(row_of(combined_crc32c(blocks.iter().copied())))
        }
        stored => stored.clone(),
    }
}

/// Returns the checksum for a mirror's row `own`, which has the bytes of `original`. It needs the original's only if
/// that says more.
pub(crate) fn of_mirrored(own: &KeyRow, original: &KeyRow) -> Option<ChecksumRow> {
    let is_crc32c = |sum: om::Checksum| sum.to_crc32c().is_some();
    let is_known = |sum: &ChecksumRow| {
        original.content.etag_md5.is_empty() && is_crc32c(sum.into()) && of_row(own).is_some_and(is_crc32c)
    };
    original.content.checksum.as_ref().filter(|sum| !is_known(sum)).or(own.content.checksum.as_ref()).cloned()
}

/// Returns the lengths and CRCs of the slices of a row or part that is `length` bytes long.
fn blocks(slices: &[Slice], length: u64) -> impl Iterator<Item = Block> {
    slices.iter().map(move |slice| Block { length: slice.length_in(length), crc32c: slice.crc32c, ..Block::default() })
}
