//! Moves the older slices of a growing key to part rows, so that the cost of an append, and of a read of a range, does
//! not grow with the number of earlier appends.
//!
//! A key's data is that of its parts, followed by that of its slices. Parts are only ever added, so a row that a
//! snapshot preserved still finds its data: it reads as many bytes from the parts as its own slices do not cover.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Direction, Read};

use crate::core::CoreError;
use crate::core::blocks::freed::birth;
use crate::core::multipart::index::PartStart;
use crate::core::transaction::Tx;
use crate::tables::encode;
use crate::tables::key::{KeyRow, Slice};
use crate::tables::part::{self, PartRow};
use crate::tables::upload::UploadId;

/// The number of slices in each new part row. At least as many stay in the key's row.
const SLICES_PER_PART: usize = 16;
/// LIMIT: bytes at the end of an open file whose blocks its writer can replace with a merged copy. Their slices stay in
/// the key's row. Released clients merge this much.
const MERGEABLE_MAX: u64 = 64 << 20;

/// Returns the number of leading slices that no merge can replace and that the row need not keep.
fn spillable(row: &KeyRow) -> usize {
    let mut length = 0;
    let mergeable = row.content.slices.iter().rev().take_while(|slice| {
        length += slice.sealed_length;
        row.is_open() && length <= MERGEABLE_MAX
    });
    row.content.slices.len().saturating_sub(mergeable.count().max(SLICES_PER_PART))
}

impl Tx<'_> {
    /// Moves slices from `row`, which the caller stores, to new part rows. An encrypted key is left as it is, because
    /// its row also lists its segments.
    pub fn spill_slices(&mut self, bucket: BucketId, row: &mut KeyRow) -> Result<(), CoreError> {
        let count = spillable(row) / SLICES_PER_PART * SLICES_PER_PART;
        if count == 0 || row.encryption().is_some() {
            return Ok(());
        }
        let upload = row.upload_id()?.unwrap_or_else(|| UploadId::new(self.stamp.sequence, 0));
        let (first, last) = (part::key(bucket, upload, 0), part::key(bucket, upload, u16::MAX));
        let mut stored =
            self.view.scan(part::TABLE, Bound::Included(&first), Bound::Included(&last), Direction::Reverse)?;
        let last_number = match stored.next() {
            Some(entry) => part::split(&entry?.0)?.2,
            None => 0,
        };
        let offset = row.parts_length()?;
        // A part has no generation from which the birth of a slice would follow.
        for slice in &mut row.content.slices[..count] {
            slice.committed = birth(slice, row.identity.generation);
        }
        let to_part = |slices: &[Slice]| PartRow {
            length: slices.iter().map(|slice| slice.sealed_length).sum(),
            slices: slices.to_vec(),
            ..PartRow::default()
        };
        // The numbers cannot overflow: an upload has 10,000 parts, and the limit on a key's blocks allows 2,048 more.
        let parts: Vec<(u16, PartRow)> =
            (last_number + 1..).zip(row.content.slices[..count].chunks(SLICES_PER_PART).map(to_part)).collect();
        for (number, part) in &parts {
            self.batch.put(part::TABLE, part::key(bucket, upload, *number).to_vec(), encode(part));
        }
        let start = PartStart { number: last_number + 1, offset, stored_offset: offset };
        self.index_parts(
            (bucket, upload),
            row.identity.generation,
            start,
            parts.iter().map(|(number, part)| (*number, part)),
        );
        row.content.slices.drain(..count);
        row.content.upload = Bytes::copy_from_slice(&upload.0);
        row.content.spilled_slices += count as u32;
        if row.content.snapshot_slice_bound != 0 {
            row.content.snapshot_slice_bound = row.content.snapshot_slice_bound.saturating_sub(count as u32).max(1);
        }
        Ok(())
    }
}
