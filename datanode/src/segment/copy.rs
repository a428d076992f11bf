//! Copies a closed replica's segments and index rows to another disk volume. Segments are copied byte for byte, so the
//! record locations in the rows stay valid.

use std::io;
use std::ops::Bound;

use ozone_common::buffers::PAYLOADS;
use ozone_common::env::{DIRECT_ALIGN, DiskFile};
use ozone_common::id::BlockId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Batch, Direction};

use super::read::Source;
use super::verify::{Checker, Depth, fill};
use crate::format::row::container_rows;
use crate::index::failed;
use crate::replica_state::Segment;

/// Number of bytes copied per read.
const COPY_BYTES: usize = 1 << 20;
/// Runs of zeros of this length are not written, because most of them are punched holes.
const HOLE_BYTES: usize = 64 << 10;
/// Number of rows written per batch.
const ROWS_STEP: usize = 4096;

const _: () = assert!(COPY_BYTES.is_multiple_of(HOLE_BYTES) && HOLE_BYTES.is_multiple_of(DIRECT_ALIGN));

/// The reason why a copy did not complete.
#[derive(Debug)]
pub(crate) enum Failed {
    /// The store is shutting down, or the caller canceled the copy.
    Stopped,
    /// The original cannot be read.
    Original(Error),
    /// The copy cannot be written or read.
    Copy(Error),
    /// This block of the copy failed verification. Verifying the original shows which side is corrupt.
    Damaged(BlockId),
}

/// A throttling callback. It receives the number of bytes just read or written, and returns true to stop.
pub(crate) type Pace<'a> = dyn FnMut(u64) -> bool + 'a;

/// Durably copies the ended segments that `copy` does not have yet.
pub(crate) fn copy_segments(original: &Source<'_>, copy: &Source<'_>, pace: &mut Pace<'_>) -> Result<(), Failed> {
    let segments = original.replica.totals.lock().segments.clone();
    let known = copy.replica.totals.lock().segments.clone();
    let ended = segments.into_iter().filter(|(number, segment)| !segment.active && !known.contains_key(number));
    for (number, segment) in ended {
        copy.replica.totals.lock().segments.insert(number, segment);
        copy.volume.took(segment.row.applied);
        copy_segment(original, copy, number, segment, pace)?;
    }
    let synced = copy.volume.disk.sync_dir(&copy.replica.dir);
    synced
        .map_err(|error| Failed::Copy(copy.volume.error(format_args!("failed to sync a replica's directory: {error}"))))
}

fn copy_segment(
    original: &Source<'_>,
    copy: &Source<'_>,
    number: u32,
    segment: Segment,
    pace: &mut Pace<'_>,
) -> Result<(), Failed> {
    let not_written = |error: io::Error| Failed::Copy(copy.volume.write_error("copy a segment", &error));
    let from = original.direct(number).map_err(Failed::Original)?;
    let path = copy.replica.segment_path(number, segment.paged);
    let file = copy.volume.disk.open(&path, true).map_err(not_written)?;
    let direct = copy.volume.disk.open_direct(&path).map_err(not_written)?;
    let length = segment.row.applied;
    let mut bytes = PAYLOADS.take(COPY_BYTES);
    let mut at = 0;
    while at < length {
        let read = fill(&*from, &mut bytes, at).map_err(|error| Failed::Original(original.read_error(&error)))?;
        let count = (length - at).min(read as u64) as usize;
        if count == 0 {
            let text =
                format!("segment {number} of container {} has {at} bytes, expected {length}", original.replica.id);
            return Err(Failed::Original(Error::new(ErrorCode::Corrupt, text)));
        }
        let (pages, rest) = bytes[..count].split_at(count - count % DIRECT_ALIGN);
        write_sparse(&*direct, pages, at).map_err(not_written)?;
        write_sparse(&*file, rest, at + pages.len() as u64).map_err(not_written)?;
        at += count as u64;
        if pace(count as u64) {
            return Err(Failed::Stopped);
        }
    }
    file.set_len(length).map_err(not_written)?;
    file.sync_data()
        .map_err(|error| Failed::Copy(copy.volume.error(format_args!("failed to sync a copied segment: {error}"))))
}

/// Writes `bytes` at position `at`, leaving holes in place of long runs of zeros.
fn write_sparse(file: &dyn DiskFile, bytes: &[u8], at: u64) -> io::Result<()> {
    let is_hole = |piece: &&[u8]| piece.len() == HOLE_BYTES && piece.iter().all(|byte| *byte == 0);
    let mut from = 0;
    while from < bytes.len() {
        let pieces = |from: usize| bytes[from..].chunks(HOLE_BYTES);
        from += pieces(from).take_while(is_hole).map(<[u8]>::len).sum::<usize>();
        let used: usize = pieces(from).take_while(|piece| !is_hole(piece)).map(<[u8]>::len).sum();
        if used > 0 {
            file.write_all_at(&mut [io::IoSlice::new(&bytes[from..from + used])], at + from as u64)?;
        }
        from += used;
    }
    Ok(())
}

/// Reads all blocks of the copy back from disk, and verifies their checksums.
pub(crate) fn read_back(original: &Source<'_>, copy: &Source<'_>, pace: &mut Pace<'_>) -> Result<(), Failed> {
    let mut wrong = None;
    let read = Checker::new(Depth::All).replica(original, copy, pace, |block, _| wrong = wrong.or(Some(block)));
    let is_whole = read.map_err(Failed::Copy)?;
    match wrong {
        Some(block) => Err(Failed::Damaged(block)),
        None if is_whole => Ok(()),
        None => Err(Failed::Stopped),
    }
}

/// Copies a replica's index rows and totals, without flushing the index. The replica must not change in the meantime.
pub(crate) fn copy_rows(original: &Source<'_>, copy: &Source<'_>) -> Result<(), Failed> {
    for (table, start, end) in container_rows(original.replica.id) {
        let unreadable = |error| Failed::Original(failed(error));
        let (start, end) = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let rows = original.volume.index.store().scan(table, start, end, Direction::Forward).map_err(unreadable)?;
        let mut batch = Batch::new();
        for row in rows {
            let (key, value) = row.map_err(unreadable)?;
            batch.put(table, key, value);
            if batch.ops.len() >= ROWS_STEP {
                copy.volume.index.write(&std::mem::take(&mut batch)).map_err(Failed::Copy)?;
            }
        }
        if !batch.is_empty() {
            copy.volume.index.write(&batch).map_err(Failed::Copy)?;
        }
    }
    let (from, mut to) = (original.replica.totals.lock(), copy.replica.totals.lock());
    (to.counts, to.next_segment) = (from.counts, from.next_segment);
    // Refresh the segment rows, because blocks may have been deleted since the segments were copied.
    for (number, segment) in &mut to.segments {
        if let Some(now) = from.segments.get(number) {
            segment.row = now.row;
        }
    }
    Ok(())
}
