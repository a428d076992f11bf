//! I/O on the segment files of a disk volume: reading blocks, verifying them, scanning records and copying segments.

pub(crate) mod copy;
pub(crate) mod read;
pub(crate) mod scan;
pub(crate) mod verify;

use std::io::{self, IoSlice};

use ozone_common::env::DiskFile;
use ozone_common::id::ContainerId;

use crate::format::record::{Header, Kind, RECORD_ALIGN};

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
