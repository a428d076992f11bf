//! Copies a closed replica's segments and index rows to another disk volume. Segments are copied byte for byte, so the
//! record locations in the rows stay valid.

use std::io;
use std::ops::Bound;

use ozone_common::buffers::PAYLOADS;
use ozone_common::env::{DIRECT_ALIGN, DiskFile};
use ozone_common::id::BlockId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Batch, Direction};

use super::read::RecordReader;
use super::verify::{Verifier, VerifyDepth, read_full};
use crate::format::row::container_key_ranges;
use crate::index::index_error;
use crate::replica_state::{FileSpace, Segment};

/// Number of bytes copied per read.
const COPY_BYTES: usize = 1 << 20;
/// Runs of zeros of this length are not written, because most of them are punched holes.
const HOLE_BYTES: usize = 64 << 10;
/// Number of rows written per batch.
const ROWS_PER_BATCH: usize = 4096;

const _: () = assert!(COPY_BYTES.is_multiple_of(HOLE_BYTES) && HOLE_BYTES.is_multiple_of(DIRECT_ALIGN));

/// The reason why a copy did not complete.
#[derive(Debug)]
pub(crate) enum CopyError {
    /// The store is shutting down, or the caller canceled the copy.
    Stopped,
    /// The original cannot be read.
    Original(Error),
    /// The copy cannot be written or read.
    Copy(Error),
    /// This block of the copy failed verification. Verifying the original shows which side is corrupt.
    Corrupt(BlockId),
}

/// A throttling callback. It receives the number of bytes just read or written, and returns true to stop.
pub(crate) type Pace<'a> = dyn FnMut(u64) -> bool + 'a;

/// Durably copies the ended segments that `copy` does not have yet.
pub(crate) fn copy_segments(
    original: &RecordReader<'_>,
    copy: &RecordReader<'_>,
    pace: &mut Pace<'_>,
) -> Result<(), CopyError> {
    let segments = original.replica.totals.lock().segments.clone();
    let copied = copy.replica.totals.lock().segments.clone();
    let ended = segments.into_iter().filter(|(number, segment)| !segment.active && !copied.contains_key(number));
    for (number, segment) in ended {
        copy.replica.totals.lock().segments.insert(number, segment);
        copy.volume.account(copy.replica);
        let file = copy_segment(original, copy, number, segment, pace)?;
        copy.volume.update_segment(copy.replica, number, |segment| segment.file = file);
    }
    let synced = copy.volume.disk.sync_dir(&copy.replica.dir);
    synced.map_err(|error| {
        CopyError::Copy(copy.volume.error(format_args!("failed to sync a replica's directory: {error}")))
    })
}

/// Returns the size of the copy.
fn copy_segment(
    original: &RecordReader<'_>,
    copy: &RecordReader<'_>,
    number: u32,
    segment: Segment,
    pace: &mut Pace<'_>,
) -> Result<FileSpace, CopyError> {
    let write_error = |error: io::Error| CopyError::Copy(copy.volume.write_error("copy a segment", &error));
    let from = original.direct_file(number).map_err(CopyError::Original)?;
    let path = copy.replica.segment_path(number, segment.paged);
    let file = copy.volume.disk.open(&path, true).map_err(write_error)?;
    let direct = copy.volume.disk.open_direct(&path).map_err(write_error)?;
    let length = segment.row.applied;
    let mut bytes = PAYLOADS.take(COPY_BYTES);
    let mut at = 0;
    let mut holes = 0;
    while at < length {
        let read =
            read_full(&*from, &mut bytes, at).map_err(|error| CopyError::Original(original.read_error(&error)))?;
        let count = (length - at).min(read as u64) as usize;
        if count == 0 {
            let text =
                format!("segment {number} of container {} has {at} bytes, expected {length}", original.replica.id);
            return Err(CopyError::Original(Error::new(ErrorCode::Corrupt, text)));
        }
        let (pages, rest) = bytes[..count].split_at(count - count % DIRECT_ALIGN);
        holes += write_sparse(&*direct, pages, at).map_err(write_error)?;
        holes += write_sparse(&*file, rest, at + pages.len() as u64).map_err(write_error)?;
        at += count as u64;
        if pace(count as u64) {
            return Err(CopyError::Stopped);
        }
    }
    file.set_len(length).map_err(write_error)?;
    file.sync_data().map_err(|error| {
        CopyError::Copy(copy.volume.error(format_args!("failed to sync a copied segment: {error}")))
    })?;
    Ok(FileSpace { length, holes })
}

/// Writes `bytes` at position `at`, leaving holes in place of long runs of zeros. Returns their total size.
fn write_sparse(file: &dyn DiskFile, bytes: &[u8], at: u64) -> io::Result<u64> {
    let is_hole = |chunk: &&[u8]| chunk.len() == HOLE_BYTES && chunk.iter().all(|byte| *byte == 0);
    let mut from = 0;
    let mut holes = bytes.len();
    while from < bytes.len() {
        let chunks_from = |from: usize| bytes[from..].chunks(HOLE_BYTES);
        from += chunks_from(from).take_while(is_hole).map(<[u8]>::len).sum::<usize>();
        let data_length: usize = chunks_from(from).take_while(|chunk| !is_hole(chunk)).map(<[u8]>::len).sum();
        if data_length > 0 {
            file.write_all_at(&mut [io::IoSlice::new(&bytes[from..from + data_length])], at + from as u64)?;
        }
        from += data_length;
        holes -= data_length;
    }
    Ok(holes as u64)
}

/// Reads all blocks of the copy back from disk, and verifies their checksums.
pub(crate) fn verify_copy(
    original: &RecordReader<'_>,
    copy: &RecordReader<'_>,
    pace: &mut Pace<'_>,
) -> Result<(), CopyError> {
    let mut first_corrupt = None;
    let read = Verifier::new(VerifyDepth::All)
        .verify_replica(original, copy, pace, |block, _| first_corrupt = first_corrupt.or(Some(block)));
    let is_complete = read.map_err(CopyError::Copy)?;
    match first_corrupt {
        Some(block) => Err(CopyError::Corrupt(block)),
        None if is_complete => Ok(()),
        None => Err(CopyError::Stopped),
    }
}

/// Copies a replica's index rows and totals, without flushing the index. The replica must not change in the meantime.
pub(crate) fn copy_rows(original: &RecordReader<'_>, copy: &RecordReader<'_>) -> Result<(), CopyError> {
    for (table, start, end) in container_key_ranges(original.replica.id) {
        let read_error = |error| CopyError::Original(index_error(error));
        let (start, end) = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let rows = original.volume.index.store().scan(table, start, end, Direction::Forward).map_err(read_error)?;
        let mut batch = Batch::new();
        for row in rows {
            let (key, value) = row.map_err(read_error)?;
            batch.put(table, key, value);
            if batch.ops.len() >= ROWS_PER_BATCH {
                copy.volume.index.write(&std::mem::take(&mut batch)).map_err(CopyError::Copy)?;
            }
        }
        if !batch.is_empty() {
            copy.volume.index.write(&batch).map_err(CopyError::Copy)?;
        }
    }
    let (from, mut to) = (original.replica.totals.lock(), copy.replica.totals.lock());
    to.counts = from.counts;
    to.next_segment = from.next_segment;
    // Refresh the segment rows, because blocks may have been deleted since the segments were copied.
    for (number, segment) in &mut to.segments {
        if let Some(current) = from.segments.get(number) {
            segment.row = current.row;
        }
    }
    drop((from, to));
    copy.volume.account(copy.replica);
    Ok(())
}
