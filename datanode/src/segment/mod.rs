//! I/O on the segment files of a disk volume: reading blocks, verifying them, scanning records and copying segments.

pub(crate) mod copy;
pub(crate) mod read;
pub(crate) mod scan;
pub(crate) mod verify;

use std::io::{self, IoSlice};
use std::ops::Range;

use ozone_common::env::{DIRECT_ALIGN, DiskFile};
use ozone_common::id::ContainerId;

use crate::format::record::{Header, Kind, RECORD_ALIGN};

/// Number of bytes that [`rewrite_in_place`] reads at a time.
const REWRITE_BYTES: usize = 1 << 20;

/// Appends an `End` record at position `length`, syncs it, and returns the segment's new length. All bytes before
/// `length` must already be durable.
pub(crate) fn write_end(file: &dyn DiskFile, container: ContainerId, segment: u32, length: u64) -> io::Result<u64> {
    debug_assert!(length.is_multiple_of(RECORD_ALIGN));
    let header = Header::for_segment(Kind::End, container, segment, length, length, 0);
    let mut bytes = Vec::new();
    header.encode(&mut bytes);
    file.write_all_at(&mut [IoSlice::new(&bytes)], length)?;
    file.sync_data()?;
    Ok(header.end())
}

/// Writes the bytes in `range` again, so that the next sync covers them.
///
/// After a failed sync, Linux keeps the pages readable but marks them clean, so no later sync would write them. Pages
/// of zeros are skipped, because they may be punched holes.
pub(crate) fn rewrite_in_place(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let mut position = range.start;
    while position < range.end {
        let page_start = position - position % DIRECT_ALIGN as u64;
        let mut bytes = vec![0; REWRITE_BYTES.min((range.end - page_start) as usize)];
        file.read_exact_at(&mut bytes, page_start)?;
        position = page_start;
        for page in bytes.chunks(DIRECT_ALIGN) {
            if page.iter().any(|byte| *byte != 0) {
                file.write_all_at(&mut [IoSlice::new(page)], position)?;
            }
            position += page.len() as u64;
        }
    }
    Ok(())
}
