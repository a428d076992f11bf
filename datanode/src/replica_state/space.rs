//! The disk space of a replica's segment files.
//!
//! Each segment records the size of its own file, and a disk volume's counters are the sums of these records. A file is
//! therefore subtracted with exactly the size that was added for it, however many holes it got in between.

use std::io;

use ozone_common::env::DiskFile;

use super::{Segment, Totals};
use crate::format::record::PAGE;

/// The size of a segment's file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct FileSpace {
    /// The file's length in bytes, including any zeros after the records.
    pub length: u64,
    /// The bytes of its pages that are not allocated.
    pub holes: u64,
}

/// The space that segment files occupy, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct UsedSpace {
    pub total: u64,
    /// The part that waits for hole punching, a rewrite or the removal of a segment.
    pub dead: u64,
}

impl FileSpace {
    /// Queries the file system. No other thread may be changing the file.
    pub(crate) fn measure(file: &dyn DiskFile) -> io::Result<Self> {
        let length = file.len()?;
        Ok(Self { length, holes: length.next_multiple_of(PAGE).saturating_sub(file.allocated()?) })
    }
}

impl Totals {
    /// Returns the space of the replica's segments.
    pub(crate) fn used_space(&self) -> UsedSpace {
        let mut space = UsedSpace::default();
        for Segment { row, file, .. } in self.segments.values() {
            space.total += file.length.next_multiple_of(PAGE).saturating_sub(file.holes);
            // Without a delete, the bytes that are not live are mostly padding, which no compaction frees.
            if self.counts.deleted > 0 {
                // The file may lack the padding of its last record.
                let records = row.applied.min(file.length.next_multiple_of(PAGE));
                space.dead += records.saturating_sub(file.holes + row.live);
            }
        }
        space
    }
}
