//! Verifies that the data on disk matches its checksums, and that the index matches the records.
//!
//! Verification uses direct I/O, because the page cache may still hold data that the disk lost long ago. It reads large
//! ranges, so that adjacent records cost one read. Verifying only headers uses smaller reads.

use std::io;
use std::sync::Arc;

use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_common::checksum::crc32c;
use ozone_common::env::{DIRECT_ALIGN, DiskFile};
use ozone_common::id::{BlockId, ContainerId, LOCAL_MAX};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::{Error, ErrorCode};

use super::read::{Record, Source};
use crate::format::record::{HEADER_BYTES, WORDS_MAX};

/// Read size in bytes when payloads are verified.
const READ_BYTES: usize = 1 << 20;
/// Read size in bytes when only headers are verified.
const READ_HEADERS: usize = 64 << 10;
/// Number of blocks whose records are sorted by location and verified together.
const PAGE: usize = 4096;

const _: () = assert!(READ_BYTES.is_multiple_of(DIRECT_ALIGN) && READ_BYTES > 2 * BYTES_PER_CHECKSUM);
const _: () =
    assert!(READ_HEADERS.is_multiple_of(DIRECT_ALIGN) && READ_HEADERS > DIRECT_ALIGN + HEADER_BYTES + 4 * WORDS_MAX);

/// The parts of a record to verify.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Depth {
    /// Verify that the header is valid and matches the index.
    Header,
    /// Verify the header and the payload.
    All,
}

/// An open segment file, and the range of it that is in the buffer.
struct Held {
    of: (ContainerId, u32),
    file: Arc<dyn DiskFile>,
    start: u64,
    length: usize,
}

/// Verifies records and replicas through one reusable read buffer.
pub(crate) struct Checker {
    depth: Depth,
    bytes: Buffer,
    held: Option<Held>,
    /// Number of bytes read from disk since the last call of the throttling callback.
    read: u64,
    /// The number and total length of the final blocks in the last verified replica.
    pub seen: (u64, u64),
}

impl Checker {
    pub(crate) fn new(depth: Depth) -> Self {
        let bytes = PAYLOADS.take(if depth == Depth::All { READ_BYTES } else { READ_HEADERS });
        Self { depth, bytes, held: None, read: 0, seen: (0, 0) }
    }

    /// Verifies one record of `block`. Returns a human-readable description of the corruption, or `None` if the record
    /// is intact.
    ///
    /// # Errors
    /// `Corrupt` if the payload is unreadable, or `VolumeFailed`.
    pub(crate) fn record(
        &mut self,
        source: &Source<'_>,
        block: BlockId,
        record: &Record,
    ) -> Result<Option<String>, Error> {
        let Record { offset, place, length, block_crc } = *record;
        let head = HEADER_BYTES + 4 * (length as usize).div_ceil(BYTES_PER_CHECKSUM);
        let header = match self.read(source, place.segment, place.position, head) {
            Ok(Some(bytes)) => source.decode(bytes, block, place),
            Ok(None) => return Ok(Some(format!("segment {} ends before the record", place.segment))),
            Err(error) => Err(error),
        };
        let header = match header {
            Err(error) if error.code == ErrorCode::Corrupt => return Ok(Some(error.message)),
            header => header?,
        };
        let is_same = (u64::from(header.offset), header.length) == (offset, length);
        if !is_same || block_crc.is_some_and(|crc| crc != header.block_crc) {
            return Ok(Some("the index row does not match the record".into()));
        }
        if self.depth == Depth::Header {
            return Ok(None);
        }
        for (window, crc) in header.words.iter().enumerate() {
            let from = (window * BYTES_PER_CHECKSUM) as u64;
            let count = (header.payload_bytes() - from).min(BYTES_PER_CHECKSUM as u64) as usize;
            let bytes = self.read(source, place.segment, header.payload_start() + from, count)?;
            if bytes.is_none_or(|bytes| crc32c(bytes) != *crc) {
                return Ok(Some(format!("checksum mismatch at offset {from} of the record's payload")));
            }
        }
        Ok(None)
    }

    /// Verifies all final blocks in the index of `index_source` against the segments of `data_source`, in disk order.
    ///
    /// Calls `on_corrupt` with each corrupt block and the block offset of the corrupt record. `pace` receives the
    /// number of bytes read. Returns false if `pace` stopped the verification.
    ///
    /// # Errors
    /// `VolumeFailed` if the index cannot be read.
    pub(crate) fn replica(
        &mut self,
        rows: &Source<'_>,
        bytes: &Source<'_>,
        pace: &mut dyn FnMut(u64) -> bool,
        mut wrong: impl FnMut(BlockId, u64),
    ) -> Result<bool, Error> {
        (self.seen, self.held) = ((0, 0), None);
        let mut next = Some(0);
        while let Some(first) = next {
            let page = rows.volume.index.final_blocks(rows.replica.id, first, PAGE)?;
            let mut records = Vec::with_capacity(page.len());
            for (block, row) in &page {
                self.seen = (self.seen.0 + 1, self.seen.1 + u64::from(row.length));
                match rows.records(*block, row) {
                    Ok(found) => records.extend(found.into_iter().map(|record| (*block, record))),
                    Err(error) if error.code == ErrorCode::Corrupt => wrong(*block, 0),
                    Err(error) => return Err(error),
                }
            }
            records.sort_unstable_by_key(|(_, record)| record.place);
            for (block, record) in records {
                if !matches!(self.record(bytes, block, &record), Ok(None)) {
                    wrong(block, record.offset);
                }
                if pace(std::mem::take(&mut self.read)) {
                    return Ok(false);
                }
            }
            let last = page.last().map(|(block, _)| block.local());
            next = last.filter(|last| *last < LOCAL_MAX).map(|last| last + 1);
        }
        Ok(true)
    }

    /// Returns `count` bytes of a segment starting at `at`, or `None` if the file ends earlier.
    fn read(&mut self, source: &Source<'_>, segment: u32, at: u64, count: usize) -> Result<Option<&[u8]>, Error> {
        let of = (source.replica.id, segment);
        let range = |held: &Held| {
            let from = usize::try_from(at.checked_sub(held.start)?).ok()?;
            (from + count <= held.length).then_some(from..from + count)
        };
        if let Some(range) = self.held.as_ref().filter(|held| held.of == of).and_then(range) {
            return Ok(self.bytes.get(range));
        }
        let file = match self.held.take() {
            Some(held) if held.of == of => held.file,
            _ => source.direct(segment)?,
        };
        let start = at - at % DIRECT_ALIGN as u64;
        let length = fill(&*file, &mut self.bytes, start).map_err(|error| source.read_error(&error))?;
        self.read += length as u64;
        let held = self.held.insert(Held { of, file, start, length });
        Ok(range(held).and_then(|range| self.bytes.get(range)))
    }
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes read.
pub(super) fn fill(file: &dyn DiskFile, bytes: &mut [u8], start: u64) -> io::Result<usize> {
    let mut length = 0;
    while length < bytes.len() {
        let n = file.read_at(&mut bytes[length..], start + length as u64)?;
        length += n;
        // A direct read stops within a page only at the end of the file.
        if n == 0 || !length.is_multiple_of(DIRECT_ALIGN) {
            break;
        }
    }
    Ok(length)
}
