//! Verifies that the data on disk matches its checksums, and that the index matches the records.
//!
//! Verification uses direct I/O, because the page cache may still hold data that the disk lost long ago. It reads large
//! ranges, so that adjacent records cost one read. Verifying only headers uses smaller reads.

use std::io;

use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_common::checksum::crc32c;
use ozone_common::env::{DIRECT_ALIGN, DiskFile};
use ozone_common::id::{BlockId, ContainerId, LOCAL_MAX};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::{Error, ErrorCode};

use super::read::{DataRecord, RecordReader};
use crate::format::record::{HEADER_BYTES, WORDS_MAX};

/// Read size in bytes when payloads are verified.
const READ_BYTES: usize = 1 << 20;
/// Read size in bytes when only headers are verified.
pub(crate) const HEADER_READ_BYTES: usize = 64 << 10;
/// Number of blocks whose records are sorted by location and verified together.
const BLOCKS_PER_PAGE: usize = 4096;

const _: () = assert!(READ_BYTES.is_multiple_of(DIRECT_ALIGN) && READ_BYTES > 2 * BYTES_PER_CHECKSUM);
const _: () = assert!(
    HEADER_READ_BYTES.is_multiple_of(DIRECT_ALIGN) && HEADER_READ_BYTES > DIRECT_ALIGN + HEADER_BYTES + 4 * WORDS_MAX
);

/// The parts of a record to verify.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VerifyDepth {
    /// Verify that the header is valid and matches the index.
    Header,
    /// Verify the header and the payload.
    All,
}

/// The range of a segment that is in the buffer. It holds no open file, which would keep the space of a removed segment
/// in use until the next scan.
struct BufferedRange {
    segment: (ContainerId, u32),
    start: u64,
    length: usize,
}

/// Verifies records and replicas through one reusable read buffer.
pub(crate) struct Verifier {
    depth: VerifyDepth,
    buffer: Buffer,
    buffered: Option<BufferedRange>,
    /// Number of bytes read from disk since the last call of the throttling callback.
    unpaced_bytes: u64,
    /// The number and total length of the final blocks in the last verified replica.
    pub verified: (u64, u64),
}

impl Verifier {
    pub(crate) fn new(depth: VerifyDepth) -> Self {
        let buffer = PAYLOADS.take(if depth == VerifyDepth::All { READ_BYTES } else { HEADER_READ_BYTES });
        Self { depth, buffer, buffered: None, unpaced_bytes: 0, verified: (0, 0) }
    }

    /// Verifies one record of `block`. Returns a human-readable description of the corruption, or `None` if the record
    /// is intact.
    ///
    /// # Errors
    /// `Corrupt` if the payload is unreadable, or `VolumeFailed`.
    pub(crate) fn verify_record(
        &mut self,
        reader: &RecordReader<'_>,
        block: BlockId,
        record: &DataRecord,
    ) -> Result<Option<String>, Error> {
        let DataRecord { offset, location, length, block_crc } = *record;
        let header_length = HEADER_BYTES + 4 * (length as usize).div_ceil(BYTES_PER_CHECKSUM);
        let header = match self.read(reader, location.segment, location.position, header_length) {
            Ok(Some(bytes)) => reader.decode_header(bytes, block, location),
            Ok(None) => return Ok(Some(format!("segment {} ends before the record", location.segment))),
            Err(error) => Err(error),
        };
        let header = match header {
            Err(error) if error.code == ErrorCode::Corrupt => return Ok(Some(error.message)),
            header => header?,
        };
        let range_matches = (u64::from(header.offset), header.length) == (offset, length);
        if !range_matches || block_crc.is_some_and(|crc| crc != header.block_crc) {
            return Ok(Some("the index row does not match the record".into()));
        }
        if self.depth == VerifyDepth::Header {
            return Ok(None);
        }
        for (window, crc) in header.words.iter().enumerate() {
            let from = (window * BYTES_PER_CHECKSUM) as u64;
            let count = (header.payload_bytes() - from).min(BYTES_PER_CHECKSUM as u64) as usize;
            let bytes = self.read(reader, location.segment, header.payload_start() + from, count)?;
            if bytes.is_none_or(|bytes| crc32c(bytes) != *crc) {
                return Ok(Some(format!("checksum mismatch at offset {from} of the record's payload")));
            }
        }
        Ok(None)
    }

    /// Verifies all final blocks in the index of `index_source` against the segments of `data_source`, in disk order.
    ///
    /// Calls `on_corrupt` with each corrupt block and the block offset of the corrupt record, unless that was deleted
    /// or moved since it was listed. `pace` receives the number of bytes read. Returns false if `pace` stopped the
    /// verification.
    ///
    /// # Errors
    /// `VolumeFailed` if the index cannot be read.
    pub(crate) fn verify_replica(
        &mut self,
        index_source: &RecordReader<'_>,
        data_source: &RecordReader<'_>,
        pace: &mut dyn FnMut(u64) -> bool,
        mut on_corrupt: impl FnMut(BlockId, u64),
    ) -> Result<bool, Error> {
        self.verified = (0, 0);
        let mut next = Some(0);
        while let Some(first) = next {
            let page = index_source.volume.index.final_blocks(index_source.replica.id, first, BLOCKS_PER_PAGE)?;
            // In an open replica, the buffer may predate the records of these blocks.
            self.buffered = None;
            let mut records = Vec::with_capacity(page.len());
            for (block, row) in &page {
                self.verified = (self.verified.0 + 1, self.verified.1 + u64::from(row.length));
                match index_source.records(*block, row) {
                    Ok(found) => records.extend(found.into_iter().map(|record| (*block, record))),
                    Err(error) if error.code != ErrorCode::Corrupt => return Err(error),
                    Err(_) if index_source.volume.index.block(*block)?.is_some() => on_corrupt(*block, 0),
                    Err(_) => {}
                }
            }
            records.sort_unstable_by_key(|(_, record)| record.location);
            for (block, record) in records {
                if !matches!(self.verify_record(data_source, block, &record), Ok(None))
                    && is_indexed(index_source, block, &record)?
                {
                    on_corrupt(block, record.offset);
                }
                if pace(std::mem::take(&mut self.unpaced_bytes)) {
                    return Ok(false);
                }
            }
            let last = page.last().map(|(block, _)| block.local());
            next = last.filter(|last| *last < LOCAL_MAX).map(|last| last + 1);
        }
        Ok(true)
    }

    /// Returns `count` bytes of a segment starting at `at`, or `None` if the file ends earlier.
    fn read(&mut self, reader: &RecordReader<'_>, segment: u32, at: u64, count: usize) -> Result<Option<&[u8]>, Error> {
        let key = (reader.replica.id, segment);
        let range = |buffered: &BufferedRange| {
            let from = usize::try_from(at.checked_sub(buffered.start)?).ok()?;
            (from + count <= buffered.length).then_some(from..from + count)
        };
        if let Some(range) = self.buffered.as_ref().filter(|buffered| buffered.segment == key).and_then(range) {
            return Ok(self.buffer.get(range));
        }
        self.buffered = None;
        let file = reader.direct_file(segment)?;
        let start = at - at % DIRECT_ALIGN as u64;
        let length = read_full(&*file, &mut self.buffer, start).map_err(|error| reader.read_error(&error))?;
        self.unpaced_bytes += length as u64;
        let buffered = self.buffered.insert(BufferedRange { segment: key, start, length });
        Ok(range(buffered).and_then(|range| self.buffer.get(range)))
    }
}

/// Returns whether the index may still list `record`. The space of a deleted or moved record holds zeros, or is gone.
fn is_indexed(reader: &RecordReader<'_>, block: BlockId, record: &DataRecord) -> Result<bool, Error> {
    let Some(row) = reader.volume.index.block(block)? else { return Ok(false) };
    match reader.records(block, &row) {
        Ok(records) => Ok(records.iter().any(|current| current.location == record.location)),
        Err(error) if error.code == ErrorCode::Corrupt => Ok(true),
        Err(error) => Err(error),
    }
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes read.
pub(super) fn read_full(file: &dyn DiskFile, bytes: &mut [u8], start: u64) -> io::Result<usize> {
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
