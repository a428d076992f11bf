//! The segments of an encrypted object, and the mapping from plaintext ranges to stored ranges.

use std::ops::Range;

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::om::v1::{KeyFound, Segment};

use crate::frame::{FRAME_LEN, FrameKey, stored_length};
use crate::wrap::DataKey;

/// Returns the segments of an encrypted object. If the lookup lists none, each part or else the whole object is one.
pub fn list(found: &KeyFound) -> Vec<Segment> {
    let Some(info) = found.info.as_ref().filter(|_| found.segments.is_empty()) else { return found.segments.clone() };
    let Some(encryption) = info.meta.as_ref().and_then(|meta| meta.encryption.as_ref()) else { return Vec::new() };
    let segment = |length, salt: &Bytes| Segment { length, salt: salt.clone(), ..Segment::default() };
    match info.parts.is_empty() {
        true => vec![segment(info.length, &encryption.salt)],
        false => info.parts.iter().map(|part| segment(part.length, &part.salt)).collect(),
    }
}

/// The bytes of a plaintext range that lie in one segment.
pub(crate) struct Overlap {
    /// The segment's position in the object.
    pub index: usize,
    /// The bytes, counted from the start of the segment.
    pub range: Range<u64>,
    /// The frames that contain the bytes, counted from the start of the object's stored data.
    pub stored: Range<u64>,
}

/// Returns each segment with its offsets in the plaintext and in the stored data.
pub fn with_offsets(segments: &[Segment]) -> impl Iterator<Item = (&Segment, u64, u64)> {
    segments.iter().scan((0, 0), |next, segment| {
        let offset = segment.offset.max(next.0);
        let stored_offset = segment.stored_offset.max(next.1);
        *next = (offset + segment.length, stored_offset + stored_length(segment.length));
        Some((segment, offset, stored_offset))
    })
}

/// Returns the parts of `range` in each segment that it touches. Bytes outside the segments are ignored.
pub(crate) fn overlaps(segments: &[Segment], range: &Range<u64>) -> Vec<Overlap> {
    const FRAME: u64 = FRAME_LEN as u64;
    let mut found = Vec::new();
    for (index, (Segment { length, .. }, offset, stored_offset)) in with_offsets(segments).enumerate() {
        if offset >= range.end {
            break;
        }
        let (start, end) = (range.start.saturating_sub(offset), (range.end - offset).min(*length));
        if start < end {
            let (first, last) = (start - start % FRAME, end.next_multiple_of(FRAME).min(*length));
            let stored = stored_offset + stored_length(first)..stored_offset + stored_length(last);
            found.push(Overlap { index, range: start..end, stored });
        }
    }
    found
}

/// Returns the range of stored bytes that a read of the plaintext `range` needs.
pub fn stored_range(segments: &[Segment], range: &Range<u64>) -> Range<u64> {
    let found = overlaps(segments, range);
    found.first().zip(found.last()).map_or(0..0, |(first, last)| first.stored.start..last.stored.end)
}

/// Sets the keys of the segments that a read of the plaintext `range` needs.
///
/// # Errors
/// `Corrupt` if the wrapped key of a shared segment is damaged.
pub fn derive_keys(
    segments: &mut [Segment],
    range: &Range<u64>,
    data_key: &DataKey,
    context: &str,
) -> Result<(), Error> {
    for Overlap { index, .. } in overlaps(segments, range) {
        segments[index].key = FrameKey::of_stored(data_key, &segments[index].salt, context)?;
    }
    Ok(())
}

/// Returns whether all segments that a read of the plaintext `range` needs are listed and have their keys.
pub fn has_keys(segments: &[Segment], range: &Range<u64>) -> bool {
    let readable = overlaps(segments, range).into_iter().filter(|overlap| !segments[overlap.index].key.is_empty());
    readable.map(|overlap| overlap.range.end - overlap.range.start).sum::<u64>()
        == range.end.saturating_sub(range.start)
}
