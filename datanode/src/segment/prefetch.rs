//! Plans the read-ahead of a block that is read through the page cache. Does no I/O.
//!
//! The kernel's read-ahead follows the file, so it would load the chunks of other blocks, which clients may read from
//! other datanodes or not at all. This one follows the block, and ends with the request.

use std::ops::Range;

use ozone_common::env::DIRECT_ALIGN;

use crate::format::record::Extent;
use crate::format::row::RecordLocation;

/// LIMIT: maximum number of bytes that one read loads ahead.
const PREFETCH_BYTES_MAX: u64 = 8 << 20;
/// Shorter reads are taken for random accesses, and load nothing ahead.
const SEQUENTIAL_BYTES_MIN: u64 = 80 << 10;
/// Loading ends at a multiple of this offset, so that a slow sequential reader needs no seek for each request.
const STEP_BYTES: u64 = 1 << 20;
/// Ranges are merged across the padding between two batches.
const GAP_BYTES_MAX: u64 = 2 * DIRECT_ALIGN as u64;

/// Returns the part of a block to load for a read of `remaining`, if any.
pub(super) fn block_range(remaining: Range<u64>) -> Option<Range<u64>> {
    let end = remaining.end.min(remaining.start + PREFETCH_BYTES_MAX).next_multiple_of(STEP_BYTES);
    (remaining.end - remaining.start >= SEQUENTIAL_BYTES_MIN).then_some(remaining.start..end)
}

/// Returns the segments and positions of `range` of a block, given its records in bulk segments from `range.start` on,
/// as (offset in the block, location, payload length).
pub(super) fn file_ranges(
    records: impl Iterator<Item = (u64, RecordLocation, u32)>,
    range: &Range<u64>,
) -> Vec<(u32, Range<u64>)> {
    let mut ranges: Vec<(u32, Range<u64>)> = Vec::new();
    for (offset, location, length) in records.take_while(|(offset, ..)| *offset < range.end) {
        let payload = Extent::new(true, location.position, length).payload();
        let start = if offset < range.start { payload.start + (range.start - offset) } else { location.position };
        let end = payload.end.min(payload.start + (range.end - offset));
        match ranges.last_mut() {
            Some((segment, last))
                if *segment == location.segment && (last.end..=last.end + GAP_BYTES_MAX).contains(&start) =>
            {
                last.end = end;
            }
            _ => ranges.push((location.segment, start..end)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const PAGE: u64 = DIRECT_ALIGN as u64;
    /// The space of a chunk of 1 MiB with its header.
    const SLOT: u64 = MIB + PAGE;

    #[test]
    fn only_long_reads_load_ahead_and_only_up_to_a_limit() {
        assert_eq!(block_range(0..64 << 10), None);
        assert_eq!(block_range(MIB..MIB + (96 << 10)), Some(MIB..2 * MIB));
        assert_eq!(block_range(4 * MIB..8 * MIB), Some(4 * MIB..8 * MIB));
        assert_eq!(block_range(MIB..100 * MIB), Some(MIB..9 * MIB));
    }

    #[test]
    fn merges_adjacent_chunks_and_skips_those_of_other_blocks() {
        let locations = [(1, 0), (1, SLOT + PAGE), (1, 3 * SLOT + PAGE), (2, 4 * SLOT + PAGE), (2, 5 * SLOT + PAGE)];
        let record = |(number, (segment, position))| (number * MIB, RecordLocation { segment, position }, MIB as u32);
        assert_eq!(
            file_ranges((0..).zip(locations).map(record), &(MIB / 2..4 * MIB)),
            [
                (1, PAGE + MIB / 2..2 * SLOT + PAGE),
                (1, 3 * SLOT + PAGE..4 * SLOT + PAGE),
                (2, 4 * SLOT + PAGE..5 * SLOT + PAGE)
            ]
        );
    }
}
