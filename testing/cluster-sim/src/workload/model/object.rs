//! The objects that clients write.

use std::ops::Range;

use bytes::Bytes;

use super::key::ObjectId;
use crate::workload::content::Content;

/// The data of one write. The OM does not verify ETags, so clients choose one that identifies the object.
#[derive(Debug)]
pub struct Object {
    pub id: ObjectId,
    pub etag: Bytes,
    /// The number of parts in the ETag, or 0 unless the object is from a multipart upload.
    pub etag_parts: u32,
    pub parts: Vec<Content>,
}

impl Object {
    /// Returns the number of bytes.
    pub fn length(&self) -> u64 {
        self.parts.iter().map(|part| part.length).sum()
    }

    /// Compares `actual` with the bytes from `offset` on, and returns the offset of the first wrong or surplus byte.
    pub fn mismatch(&self, offset: u64, actual: &[u8]) -> Option<u64> {
        let end = offset + actual.len() as u64;
        let mut part_start = 0;
        for part in &self.parts {
            let overlap: Range<u64> = offset.max(part_start)..end.min(part_start + part.length);
            if !overlap.is_empty() {
                let bytes = &actual[(overlap.start - offset) as usize..(overlap.end - offset) as usize];
                if let Some(wrong) = part.mismatch(overlap.start - part_start, bytes) {
                    return Some(part_start + wrong);
                }
            }
            part_start += part.length;
        }
        (end > part_start).then_some(part_start)
    }
}
