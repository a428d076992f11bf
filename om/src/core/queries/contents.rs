//! Finds the parts, blocks and encrypted segments of the range that a lookup requests. Only the part rows in that range
//! are read.

use std::ops::{Bound, Range};

use ozone_common::id::{BlockId, BucketId};
use ozone_encryption::{FRAME_LEN, stored_length};
use ozone_kvstore::{Read, Result};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1 as om;

use super::read::part_info;
use crate::core::blocks::freed::{UNKNOWN_BIRTH, birth};
use crate::core::multipart::index::{self, PartStart};
use crate::tables::key::{self, EncryptionRow, KeyRow, Slice};
use crate::tables::part::{self, PartRow, RunKey};
use crate::tables::upload::UploadId;
use crate::tables::{corrupt, decode};

/// The contents of a range of a key.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// The requested bytes of the object. The range can extend past its end.
    pub range: Range<u64>,
    /// The parts, if the key is a multipart object.
    pub parts: Vec<om::PartInfo>,
    /// The blocks in order, each with its offset in the stored data. Empty unless data was requested.
    pub blocks: Vec<(BlockId, Block, u64)>,
    /// The segments, if the key is encrypted and data was requested.
    pub segments: Vec<om::Segment>,
}

/// The parts to read.
enum PartSelector {
    /// The parts that overlap a range of the object.
    Bytes(Range<u64>),
    /// The first `count` parts whose numbers are at least `first`.
    Numbers { first: u32, count: usize },
}

/// A part with its number and offsets.
type PlacedPart = (PartStart, PartRow);

/// Returns the contents that `request` selects, or `None` if that needs more than `parts_max` part rows.
pub(super) fn read(
    view: &dyn Read,
    bucket: BucketId,
    row: &KeyRow,
    request: &om::LookupKey,
    parts_max: usize,
) -> Result<Option<Contents>> {
    let by_number = request.only_range && request.part_count != 0;
    let lists_parts = row.is_multipart() && (request.want_data || by_number || !request.only_range);
    let mut contents = Contents { range: requested_range(row, request), ..Contents::default() };
    if !request.want_data && !lists_parts {
        return Ok(Some(contents));
    }
    let overhead = row.content.length - row.object_length();
    let listed = match request.only_range {
        // A stored byte is up to `overhead` bytes after its plaintext.
        true if request.is_stored_range => contents.range.start.saturating_sub(overhead)..contents.range.end,
        false if row.is_multipart() || overhead != 0 => 0..u64::MAX,
        _ => contents.range.clone(),
    };
    let wanted = match by_number && row.is_multipart() {
        true => PartSelector::Numbers { first: request.first_part, count: request.part_count as usize },
        false => PartSelector::Bytes(listed.clone()),
    };
    let parts_length = row.parts_length()?;
    let parts = match row.upload_id()? {
        Some(upload) if row.is_multipart() || listed.start < parts_length => {
            let Some(parts) = read_parts(view, (bucket, upload), parts_length, &wanted, parts_max)? else {
                return Ok(None);
            };
            parts
        }
        None if parts_length != 0 && !row.is_inline() => {
            return Err(corrupt(key::TABLE, "block lengths do not add up to the key's length"));
        }
        _ => Vec::new(),
    };
    if matches!(wanted, PartSelector::Numbers { .. }) {
        let ends = parts.first().zip(parts.last());
        contents.range =
            ends.map_or(0..0, |((first, _), (last, part))| first.offset..last.offset + part.object_length());
    }
    if lists_parts {
        contents.parts = parts.iter().map(|(start, part)| part_info(start.number, part)).collect();
        if let Some((info, (start, _))) = contents.parts.first_mut().zip(parts.first()) {
            info.offset = start.offset;
        }
    }
    if request.want_data {
        contents.blocks = blocks(row, &parts, parts_length, &stored_window(&contents.range, overhead))?;
        contents.segments =
            row.encryption().map(|encryption| segments(row, encryption, &parts, &listed)).unwrap_or_default();
    }
    Ok(Some(contents))
}

/// Returns all blocks of a key in order.
pub(crate) fn all_blocks(view: &dyn Read, bucket: BucketId, row: &KeyRow) -> Result<Vec<(BlockId, Block)>> {
    Ok(all_blocks_within(view, bucket, row, usize::MAX)?.unwrap_or_default())
}

/// Like [`all_blocks`], but returns `None` if that needs more than `parts_max` part rows.
pub(crate) fn all_blocks_within(
    view: &dyn Read,
    bucket: BucketId,
    row: &KeyRow,
    parts_max: usize,
) -> Result<Option<Vec<(BlockId, Block)>>> {
    let contents = read(view, bucket, row, &om::LookupKey { want_data: true, ..Default::default() }, parts_max)?;
    Ok(contents.map(|contents| contents.blocks.into_iter().map(|(id, block, _)| (id, block)).collect()))
}

/// Returns the slices of the parts that overlap a range of a key, and the row's own if they follow, in order. Each has
/// its length and its birth, so it keeps its meaning in another row.
pub(crate) fn slices_in(view: &dyn Read, bucket: BucketId, row: &KeyRow, range: Range<u64>) -> Result<Vec<Slice>> {
    let parts_length = row.parts_length()?;
    let parts = match row.upload_id()? {
        Some(upload) if range.start < parts_length => {
            read_parts(view, (bucket, upload), parts_length, &PartSelector::Bytes(range), usize::MAX)?
                .unwrap_or_default()
        }
        _ => Vec::new(),
    };
    // In a key's row, a birth of 0 would stand for the row's generation.
    let whole = |slice: &Slice, length, row_birth| Slice {
        sealed_length: slice.length_in(length),
        committed: birth(slice, row_birth).max(1),
        ..*slice
    };
    let mut found = Vec::new();
    for (_, part) in &parts {
        found.extend(part.slices.iter().map(|slice| whole(slice, part.length, UNKNOWN_BIRTH)));
    }
    if ends_parts(&parts, parts_length) {
        found.extend(row.content.slices.iter().map(|slice| whole(slice, row.content.length, row.identity.generation)));
    }
    Ok(found)
}

/// Like [`slices_in`], for the whole key.
pub(crate) fn all_slices(view: &dyn Read, bucket: BucketId, row: &KeyRow) -> Result<Vec<Slice>> {
    slices_in(view, bucket, row, 0..u64::MAX)
}

/// Returns whether the row's own slices follow `parts` without a gap.
fn ends_parts(parts: &[PlacedPart], parts_length: u64) -> bool {
    parts.last().is_none_or(|(start, part)| start.stored_offset + part.length == parts_length)
}

fn requested_range(row: &KeyRow, request: &om::LookupKey) -> Range<u64> {
    match request {
        om::LookupKey { only_range: true, part_count: 1.., .. } => 0..u64::MAX,
        om::LookupKey { only_range: true, last_bytes: count @ 1.., .. } => {
            row.object_length().saturating_sub(*count)..u64::MAX
        }
        om::LookupKey { data_offset, data_length: 0, .. } => *data_offset..u64::MAX,
        om::LookupKey { data_offset, data_length, .. } => *data_offset..data_offset.saturating_add(*data_length),
    }
}

/// Returns stored bytes that include those of `range`. In an encrypted object, a byte is stored up to `overhead` bytes
/// after its plaintext offset, and a reader needs its whole frame.
fn stored_window(range: &Range<u64>, overhead: u64) -> Range<u64> {
    let frame = if overhead == 0 { 0 } else { FRAME_LEN as u64 };
    range.start.saturating_sub(frame)..range.end.saturating_add(overhead).saturating_add(frame)
}

/// Reads the wanted parts among those in the first `parts_length` stored bytes. Further parts belong to a newer row.
fn read_parts(
    view: &dyn Read,
    (bucket, upload): (BucketId, UploadId),
    parts_length: u64,
    wanted: &PartSelector,
    parts_max: usize,
) -> Result<Option<Vec<PlacedPart>>> {
    let mut start = match wanted {
        PartSelector::Bytes(Range { start: 0, .. }) => PartStart::default(),
        PartSelector::Bytes(range) => index::seek(view, bucket, upload, RunKey::Offset(range.start))?,
        PartSelector::Numbers { first, .. } => index::seek(view, bucket, upload, RunKey::Number(*first))?,
    };
    let from = part::key(bucket, upload, start.number);
    let mut parts = Vec::new();
    for (read, entry) in
        view.scan_prefix(part::TABLE, &part::prefix(bucket, upload), Bound::Included(&from))?.enumerate()
    {
        if read == parts_max {
            return Ok(None);
        }
        let (row_key, value) = entry?;
        let placed = PartStart { number: part::split(&row_key)?.2, ..start };
        let part = decode(part::TABLE, value)?;
        start.advance(&part);
        if start.stored_offset > parts_length {
            start = placed;
            break;
        }
        let (is_wanted, is_last) = match wanted {
            // An empty part has no bytes, and is wanted if the range includes its offset.
            PartSelector::Bytes(range) => {
                (start.offset > range.start || placed.offset >= range.start, start.offset >= range.end)
            }
            PartSelector::Numbers { first, count } => (u32::from(placed.number) >= *first, parts.len() + 1 == *count),
        };
        if is_wanted {
            parts.push((placed, part));
            if is_last {
                return Ok(Some(parts));
            }
        }
    }
    if start.stored_offset < parts_length {
        return Err(corrupt(key::TABLE, "part lengths do not add up to the key's length"));
    }
    Ok(Some(parts))
}

/// Returns the blocks in `window` of `parts`, and of the row's own slices if they follow without a gap.
fn blocks(
    row: &KeyRow,
    parts: &[PlacedPart],
    parts_length: u64,
    window: &Range<u64>,
) -> Result<Vec<(BlockId, Block, u64)>> {
    let mut found = Vec::new();
    let mut add = |mut offset: u64, blocks: Vec<(BlockId, Block)>| {
        for (id, block) in blocks {
            let end = offset.saturating_add(block.length);
            if offset < window.end && end > window.start {
                found.push((id, block, offset));
            }
            offset = end;
        }
    };
    for (start, part) in parts {
        let blocks = key::blocks(&part.slices, part.length);
        add(start.stored_offset, blocks.ok_or_else(|| corrupt(part::TABLE, "block id has no valid container id"))?);
    }
    if ends_parts(parts, parts_length) {
        add(parts_length, row.blocks()?);
    }
    Ok(found)
}

/// Returns the segments that overlap `listed`. If the row lists none, each part or else the whole object is one.
fn segments(row: &KeyRow, encryption: &EncryptionRow, parts: &[PlacedPart], listed: &Range<u64>) -> Vec<om::Segment> {
    let segment = |length, salt: &bytes::Bytes| om::Segment { length, salt: salt.clone(), ..Default::default() };
    let mut found = Vec::new();
    let mut first = PartStart::default();
    if !encryption.segments.is_empty() {
        let mut offset = 0;
        for stored in &encryption.segments {
            if offset + stored.length <= listed.start {
                first.offset += stored.length;
                first.stored_offset += stored_length(stored.length);
            } else if offset < listed.end {
                found.push(segment(stored.length, &stored.salt));
            }
            offset += stored.length;
        }
    } else if row.is_multipart() {
        found.extend(parts.iter().map(|(_, part)| segment(part.object_length(), &part.salt)));
        first = parts.first().map_or(first, |(start, _)| *start);
    } else {
        found.push(segment(row.object_length(), &encryption.salt));
    }
    if let Some(segment) = found.first_mut() {
        segment.offset = first.offset;
        segment.stored_offset = first.stored_offset;
    }
    found
}
