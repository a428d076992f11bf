//! Writes zeros ahead of the records of a segment that is synced in small batches.
//!
//! The sync of an append must also persist the file's new length and blocks, which takes the file system several more
//! writes and waits. The sync of an overwrite persists only the data. Recovery treats the zeros as a torn tail.

use std::io::{self, IoSlice};

use ozone_common::env::DiskFile;

/// The maximum size in bytes of a small batch. For larger ones, writing each byte twice costs more than it saves.
const SMALL_BATCH_MAX: u64 = 64 << 10;
/// The number of consecutive small batches after which a segment is filled, so that a quiet one takes no extra space.
const SMALL_BATCHES_MIN: u32 = 8;
/// LIMIT: maximum number of zeros after a segment's records.
const FILL_BYTES_MAX: u64 = 512 << 10;
/// The page cache keeps each write in one folio, and a sync scans the whole folio, so the zeros are written in parts.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// The zeros at the end of one active segment.
#[derive(Default)]
pub(super) struct ZeroFill {
    /// The position up to which zeros may have been written.
    end: u64,
    small_batches: u32,
}

impl ZeroFill {
    /// Writes zeros after a batch that is about to be synced, if the next batches are likely to profit. The batch has
    /// `batch_bytes` and ends at `length`. The segment is ended at `length_max`. Returns whether it wrote any.
    ///
    /// # Errors
    /// Fails if a write fails. The records are intact in that case, and some of the zeros may have been written.
    pub(super) fn extend(
        &mut self,
        file: &dyn DiskFile,
        batch_bytes: u64,
        length: u64,
        length_max: u64,
    ) -> io::Result<bool> {
        self.small_batches = if batch_bytes <= SMALL_BATCH_MAX { self.small_batches.saturating_add(1) } else { 0 };
        if self.small_batches < SMALL_BATCHES_MIN || length < self.end {
            return Ok(false);
        }
        // At most doubling the file keeps the zeros in proportion to the data.
        self.end = (length + length.min(FILL_BYTES_MAX)).min(length_max);
        let mut position = length;
        while position < self.end {
            let count = (ZEROS.len() as u64 - position % ZEROS.len() as u64).min(self.end - position);
            file.write_all_at(&mut [IoSlice::new(&ZEROS[..count as usize])], position)?;
            position += count;
        }
        Ok(self.end > length)
    }

    /// Removes the zeros after `length`. Returns whether there were any, in which case the file needs a sync.
    ///
    /// # Errors
    /// Fails if the file cannot be truncated.
    pub(super) fn trim(&mut self, file: &dyn DiskFile, length: u64) -> io::Result<bool> {
        let has_zeros = self.end > length;
        if has_zeros {
            file.set_len(length)?;
        }
        *self = Self::default();
        Ok(has_zeros)
    }
}
