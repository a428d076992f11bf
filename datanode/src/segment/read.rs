//! Reads the data and checksums of a block, given its index row.
//!
//! This module reads each record with its header, and verifies the header's checksum. The client verifies the payload.
//! The exception is a truncated checksum window that has no stored checksum: this module verifies the full window
//! before it computes the new checksum.
//!
//! A scan reads whole chunks with direct I/O, as they were written. Filling the page cache would cost more than the read
//! itself, and would evict the data that small reads need. Partial chunks, and the reads that a client marks as short, go
//! through the page cache, because clients read file footers and small objects repeatedly.
//!
//! On an HDD, a disk read costs far more than filling the cache, so all reads of clients use it, with the read-ahead of
//! [`super::prefetch`].

use std::io::{self, IoSliceMut};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::buffers::{PAYLOADS, PayloadLocation, ReadBuffer};
use ozone_common::checksum::{combine_windows, crc32c, crc32c_combine};
use ozone_common::env::{DIRECT_ALIGN, DiskFile, is_unreadable};
use ozone_common::id::BlockId;
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::{Error, ErrorCode};

use super::prefetch;
use crate::format::record::{Extent, HEADER_BYTES, Header};
use crate::format::row::{BlockLayout, BlockRow, ChunkRow, RecordLocation};
use crate::index;
use crate::replica_state::Replica;
use crate::types::{Read, ReadChunk};
use crate::volume::DiskVolume;

const WINDOW: u64 = BYTES_PER_CHECKSUM as u64;
/// Maximum size of a block's first record, including its header, that is fetched with a single read.
const WHOLE_READ_MAX: u64 = 128 << 10;
/// LIMIT: maximum number of bytes in one fragment of a read.
const FRAGMENT_BYTES_MAX: u64 = 1 << 20;

/// A record that contains data of a block, as the index describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DataRecord {
    /// Offset of the payload within the block.
    pub offset: u64,
    pub location: RecordLocation,
    /// Length of the payload in bytes.
    pub length: u32,
    /// CRC32C of the block up to the end of the payload. Unknown for a truncated single-record block.
    pub block_crc: Option<u32>,
}

/// Reads records from the segments of a replica on a disk volume.
pub(crate) struct RecordReader<'a> {
    pub volume: &'a DiskVolume,
    pub replica: &'a Replica,
}

impl RecordReader<'_> {
    fn corrupt_error(&self, block: BlockId, reason: &str) -> Error {
        Error::new(ErrorCode::Corrupt, format!("block {block} is corrupt: {reason}"))
    }

    fn file(&self, segment: u32) -> Result<(Arc<dyn DiskFile>, bool), Error> {
        self.open(segment, true)
    }

    fn is_paged(&self, segment: u32) -> Option<bool> {
        self.replica.totals.lock().segments.get(&segment).map(|segment| segment.paged)
    }

    /// Like [`Self::open`], but only for a file that is open already.
    fn cached(&self, segment: u32, reads_ahead: bool) -> Option<(Arc<dyn DiskFile>, bool)> {
        let paged = self.is_paged(segment)?;
        Some((self.volume.files.cached(self.replica.id, segment, !paged || reads_ahead)?, paged))
    }

    /// Returns a segment's file, and whether it is a bulk segment. `reads_ahead` applies only to bulk segments.
    fn open(&self, segment: u32, reads_ahead: bool) -> Result<(Arc<dyn DiskFile>, bool), Error> {
        let paged = self.is_paged(segment);
        let not_found =
            || Error::new(ErrorCode::Corrupt, format!("segment {segment} of container {} not found", self.replica.id));
        let paged = paged.ok_or_else(not_found)?;
        let file = match paged && !reads_ahead {
            true => self.volume.files.get_without_read_ahead(self.replica, segment),
            false => self.volume.files.get(self.replica, segment, paged),
        };
        match file {
            Ok(file) => Ok((file, paged)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(not_found()),
            Err(error) => Err(self.read_error(&error)),
        }
    }

    /// Returns a segment's file, opened for direct I/O.
    ///
    /// # Errors
    /// `Corrupt` if the segment is missing, or `VolumeFailed`.
    pub(super) fn direct_file(&self, segment: u32) -> Result<Arc<dyn DiskFile>, Error> {
        let (_, paged) = self.file(segment)?;
        self.volume.files.get_direct(self.replica, segment, paged).map_err(|error| self.read_error(&error))
    }

    /// Converts a read error. A bad sector counts as corruption of this replica only; the volume fails later if it
    /// cannot even record the quarantine.
    pub(super) fn read_error(&self, error: &io::Error) -> Error {
        match is_unreadable(error) {
            true => Error::new(ErrorCode::Corrupt, format!("failed to read container {}: {error}", self.replica.id)),
            false => self.volume.io_error(&format!("read container {}", self.replica.id), error),
        }
    }

    /// Reads and validates the header of the record of `block` at `location`. Blocks on disk I/O.
    pub(crate) fn read_header(&self, block: BlockId, location: RecordLocation, length: u32) -> Result<Header, Error> {
        let (file, _) = self.file(location.segment)?;
        let mut bytes = vec![0; HEADER_BYTES + 4 * (length as usize).div_ceil(BYTES_PER_CHECKSUM)];
        match file.read_exact_at(&mut bytes, location.position) {
            Ok(()) => self.decode_header(&bytes, block, location),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.corrupt_error(block, "the segment ends before the record"))
            }
            Err(error) => Err(self.read_error(&error)),
        }
    }

    pub(super) fn decode_header(
        &self,
        bytes: &[u8],
        block: BlockId,
        location: RecordLocation,
    ) -> Result<Header, Error> {
        let header = Header::decode(bytes, self.replica.id, location.segment, location.position);
        header.filter(|header| header.block == block && header.kind.has_payload()).ok_or_else(|| {
            self.corrupt_error(
                block,
                &format!("no valid record at position {} of segment {}", location.position, location.segment),
            )
        })
    }

    /// Reads bytes `from..to` of a record's payload. Blocks on disk I/O.
    fn read_payload(&self, header: &Header, from: u64, to: u64) -> Result<Vec<u8>, Error> {
        let (file, _) = self.file(header.segment)?;
        let mut bytes = vec![0; (to - from) as usize];
        match file.read_exact_at(&mut bytes, header.payload_start() + from) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.corrupt_error(header.block, "the segment ends within the payload"))
            }
            Err(error) => Err(self.read_error(&error)),
        }
    }

    /// Returns the payload offset of the first checksum window that fails verification, if any.
    ///
    /// # Errors
    /// Fails if the payload cannot be read.
    pub(crate) fn first_corrupt_window(&self, header: &Header) -> Result<Option<u64>, Error> {
        for (number, crc) in header.words.iter().enumerate() {
            let from = number as u64 * WINDOW;
            let to = (from + WINDOW).min(header.payload_bytes());
            if crc32c(&self.read_payload(header, from, to)?) != *crc {
                return Ok(Some(from));
            }
        }
        Ok(None)
    }

    /// Returns the records that contain a block's data, in order.
    ///
    /// # Errors
    /// `Corrupt` if the records do not match the block's row, or `VolumeFailed`.
    pub(crate) fn records(&self, block: BlockId, row: &BlockRow) -> Result<Vec<DataRecord>, Error> {
        let crc = row.truncation.is_none().then_some(row.crc);
        let records = match row.layout {
            BlockLayout::Whole(place) => {
                vec![DataRecord { offset: 0, location: place, length: row.stored_length(), block_crc: crc }]
            }
            BlockLayout::Chunks => {
                let record = |chunk: &index::IndexedChunk| {
                    let ChunkRow { location, length, block_crc } = chunk.row;
                    DataRecord { offset: chunk.offset.into(), location, length, block_crc: Some(block_crc) }
                };
                self.volume.index.chunks(block)?.iter().map(record).collect()
            }
        };
        let mut end = 0;
        for record in &records {
            if record.offset != end {
                return Err(self.corrupt_error(block, &format!("the index has no chunk at offset {end}")));
            }
            end += u64::from(record.length);
        }
        let length_matches = crc.is_none() || end == u64::from(row.length);
        if end < row.length.into()
            || !length_matches
            || records.last().is_some_and(|last| crc.is_some() && last.block_crc != crc)
        {
            return Err(self.corrupt_error(block, "its chunks do not match the length or checksum in the index"));
        }
        Ok(records)
    }
}

/// Computes the checksums of a block truncated to `length` bytes: the CRC32C of the whole block, and that of its last
/// window. Verifies the window that the truncation splits.
pub(crate) fn truncated_checksums(
    reader: &RecordReader<'_>,
    block: BlockId,
    row: &BlockRow,
    length: u32,
) -> Result<(u32, u32), Error> {
    if length == 0 {
        return Ok((0, 0));
    }
    let at = u64::from(length) - 1;
    let (offset, location, stored_length, prefix_crc) = match row.layout {
        BlockLayout::Whole(place) => (0, place, row.stored_length(), 0),
        BlockLayout::Chunks => {
            let index = &reader.volume.index;
            let missing = || reader.corrupt_error(block, "a chunk is missing from the index");
            let chunk = index.chunk_at(block, at)?.filter(|chunk| chunk.end() > at).ok_or_else(missing)?;
            let prefix_crc = match chunk.offset {
                0 => 0,
                offset => index.chunk_at(block, u64::from(offset) - 1)?.ok_or_else(missing)?.row.block_crc,
            };
            (chunk.offset, chunk.row.location, chunk.row.length, prefix_crc)
        }
    };
    let header = reader.read_header(block, location, stored_length)?;
    let kept_bytes = u64::from(length - offset);
    let full_windows = kept_bytes / WINDOW;
    let mut words: Vec<u32> = header.words.iter().take(full_windows as usize).copied().collect();
    let mut last = words.last().copied().unwrap_or(0);
    if full_windows * WINDOW < kept_bytes {
        let from = full_windows * WINDOW;
        let window = reader.read_payload(&header, from, (from + WINDOW).min(header.payload_bytes()))?;
        if header.words.get(full_windows as usize) != Some(&crc32c(&window)) {
            return Err(reader.corrupt_error(block, "checksum mismatch in the window to be truncated"));
        }
        last = crc32c(window.get(..(kept_bytes - from) as usize).unwrap_or_default());
        words.push(last);
    }
    let crc = combine_windows(&words, kept_bytes);
    Ok((if offset == 0 { crc } else { crc32c_combine(prefix_crc, crc, kept_bytes) }, last))
}

/// The record that a [`BlockReader`] is currently reading.
struct CurrentRecord {
    /// Offset of the payload within the block.
    offset: u64,
    header: Header,
}

/// Reads a range of a block as a sequence of fragments. See [`crate::store::ReadPlan`].
pub(crate) struct BlockReader {
    volume: Arc<DiskVolume>,
    replica: Arc<Replica>,
    block: BlockId,
    row: BlockRow,
    /// The remaining records in reverse order, as (offset in the block, location, payload length).
    records: Vec<(u64, RecordLocation, u32)>,
    current: Option<CurrentRecord>,
    /// Offset of the next fragment, at a checksum window boundary.
    offset: u64,
    /// Offset at which the read ends: a window boundary or the end of the block.
    end: u64,
    /// The committed length of the block.
    block_length: u64,
    /// Whether whole chunks are read through the page cache.
    caches_chunks: bool,
    /// Offset up to which the block has been prefetched.
    prefetched_to: u64,
}

/// Whether a read may block on disk I/O.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    Yes,
    No,
}

/// The reason why a read returned no fragment.
enum ReadError {
    /// The data is not in the page cache, or must be read with direct I/O.
    NotCached,
    Failed(Error),
}

impl From<Error> for ReadError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl BlockReader {
    /// Returns the disk volume of the replica.
    pub(crate) fn volume(&self) -> &Arc<DiskVolume> {
        &self.volume
    }

    /// Validates a read against the block's row, and looks up the records to read. Returns `None` if that would have to
    /// wait for the disk and must not.
    pub(crate) fn new(
        volume: Arc<DiskVolume>,
        replica: Arc<Replica>,
        read: &Read,
        wait: Wait,
    ) -> Result<Option<Self>, Error> {
        let Read { block, epoch, block_length, offset, length, .. } = *read;
        let missing =
            |reason: String| Error::new(ErrorCode::BlockNotFound, format!("cannot read block {block}: {reason}"));
        let end = offset.checked_add(length).filter(|end| length > 0 && *end <= block_length);
        let end = end.ok_or_else(|| {
            Error::invalid(format!("range {offset}+{length} is empty or outside block {block} ({block_length} bytes)"))
        })?;
        let row = match wait {
            Wait::Yes => Some(volume.index.block(block)?.ok_or_else(|| missing("not found on this datanode".into()))?),
            Wait::No => volume.index.cached_block(block),
        };
        let Some(row) = row else { return Ok(None) };
        if !row.is_final {
            return Err(missing("it is neither finished nor sealed on this datanode".into()));
        }
        if row.epoch < epoch {
            return Err(missing(format!("this replica has it under epoch {}, expected {epoch}", row.epoch)));
        }
        if u64::from(row.length) < block_length {
            return Err(missing(format!("this replica has only {} of {block_length} bytes", row.length)));
        }
        let start = offset / WINDOW * WINDOW;
        let end = end.next_multiple_of(WINDOW).min(block_length);
        let records = match row.layout {
            BlockLayout::Whole(location) => vec![(0, location, row.stored_length())],
            BlockLayout::Chunks => {
                let record =
                    |chunk: &index::IndexedChunk| (u64::from(chunk.offset), chunk.row.location, chunk.row.length);
                let chunks = match wait {
                    Wait::Yes => Some(volume.index.chunks_reversed(block, start, end - 1)?),
                    Wait::No => volume.index.cached_chunks_reversed(block, start, end - 1),
                };
                let Some(chunks) = chunks else { return Ok(None) };
                chunks.iter().map(record).collect()
            }
        };
        volume.record_transfer();
        Ok(Some(Self {
            caches_chunks: volume.is_rotational,
            prefetched_to: 0,
            volume,
            replica,
            block,
            row,
            records,
            current: None,
            offset: start,
            end,
            block_length,
        }))
    }

    /// Decides whether whole chunks are read through the page cache, on any disk.
    pub(crate) fn set_cached(&mut self, is_cached: bool) {
        self.caches_chunks = is_cached;
    }

    /// Returns the next fragment if it is in the page cache, and `None` otherwise.
    pub(crate) fn next_cached(&mut self, buffer: Option<&mut [u8]>) -> Result<Option<ReadChunk>, Error> {
        match self.next(Wait::No, buffer) {
            Ok(fragment) => Ok(Some(fragment)),
            Err(ReadError::NotCached) => Ok(None),
            Err(ReadError::Failed(error)) => Err(error),
        }
    }

    /// Returns the next fragment, blocking on disk I/O if needed.
    pub(crate) fn next_blocking(&mut self, buffer: Option<&mut [u8]>) -> Result<ReadChunk, Error> {
        self.next(Wait::Yes, buffer).map_err(|error| match error {
            ReadError::NotCached => Error::internal("a blocking read reported a page cache miss"),
            ReadError::Failed(error) => error,
        })
    }

    fn record_reader(&self) -> RecordReader<'_> {
        RecordReader { volume: &self.volume, replica: &self.replica }
    }

    /// Returns a segment's file, and whether it is a bulk segment.
    fn file(&self, segment: u32, wait: Wait) -> Result<(Arc<dyn DiskFile>, bool), ReadError> {
        match wait {
            // Opening a file reads the disk. If that hangs on a thread of the runtime, the heartbeats stop too.
            Wait::No => self.record_reader().cached(segment, !self.caches_chunks).ok_or(ReadError::NotCached),
            Wait::Yes => Ok(self.record_reader().open(segment, !self.caches_chunks)?),
        }
    }

    /// Starts to load the next bytes of the read, so that the disk gets adjacent chunks as one request.
    fn prefetch(&mut self) -> Result<(), ReadError> {
        let Some(mut range) = prefetch::block_range(self.offset..self.end) else { return Ok(()) };
        if !self.volume.is_rotational {
            // Loading beyond the read would save no seek.
            range.end = range.end.min(self.end);
        }
        let current = self.current.iter().map(|CurrentRecord { offset, header }| {
            (*offset, RecordLocation { segment: header.segment, position: header.position }, header.length)
        });
        for (segment, positions) in prefetch::file_ranges(current.chain(self.records.iter().rev().copied()), &range) {
            if let (file, true) = self.file(segment, Wait::Yes)? {
                file.prefetch(positions);
            }
        }
        self.prefetched_to = range.end;
        Ok(())
    }

    fn next(&mut self, wait: Wait, buffer: Option<&mut [u8]>) -> Result<ReadChunk, ReadError> {
        self.volume.check()?;
        if self.offset >= self.end {
            return Err(Error::internal("the read has already returned all its data").into());
        }
        let ended = |current: &CurrentRecord| current.offset + current.header.payload_bytes() <= self.offset;
        if self.current.as_ref().is_some_and(ended) {
            self.current = None;
        }
        if wait == Wait::Yes && self.caches_chunks && self.offset >= self.prefetched_to {
            self.prefetch()?;
        }
        if self.current.is_some() {
            return self.continue_record(wait, buffer);
        }
        let missing =
            || ReadError::Failed(self.record_reader().corrupt_error(self.block, "a chunk is missing from the index"));
        let (offset, location, stored_length) = *self.records.last().ok_or_else(missing)?;
        if offset > self.offset || offset + u64::from(stored_length) <= self.offset {
            return Err(missing());
        }
        let (file, paged) = self.file(location.segment, wait)?;
        let extent = Extent::new(paged, location.position, stored_length);
        let payload_end = extent.payload_start + u64::from(stored_length);
        if offset == 0 && self.offset == 0 && payload_end - location.position <= WHOLE_READ_MAX {
            return self.read_small_record(&*file, wait, location, extent, stored_length);
        }
        let reads_whole_chunk = offset == self.offset && offset + u64::from(stored_length) <= self.end;
        if paged
            && !self.caches_chunks
            && reads_whole_chunk
            && u64::from(stored_length) <= FRAGMENT_BYTES_MAX
            && matches!(self.row.layout, BlockLayout::Chunks)
        {
            return match wait {
                Wait::Yes => self.read_chunk_direct(offset, location, extent, stored_length, buffer),
                Wait::No => Err(ReadError::NotCached),
            };
        }
        let mut head = vec![0; HEADER_BYTES + 4 * (stored_length as usize).div_ceil(BYTES_PER_CHECKSUM)];
        self.read(&*file, &mut head, location.position, wait)?;
        self.current = Some(self.start_record(offset, location, stored_length, &head)?);
        self.continue_record(wait, buffer)
    }

    /// Advances to the next record, whose header is at the start of `bytes`.
    fn start_record(
        &mut self,
        offset: u64,
        location: RecordLocation,
        stored_length: u32,
        bytes: &[u8],
    ) -> Result<CurrentRecord, Error> {
        let header = self.record_reader().decode_header(bytes, self.block, location)?;
        if header.length != stored_length {
            return Err(self.record_reader().corrupt_error(self.block, "the record's length differs from the index"));
        }
        self.records.pop();
        Ok(CurrentRecord { offset, header })
    }

    /// Reads the header and payload of a small record with a single read.
    fn read_small_record(
        &mut self,
        file: &dyn DiskFile,
        wait: Wait,
        location: RecordLocation,
        extent: Extent,
        stored_length: u32,
    ) -> Result<ReadChunk, ReadError> {
        let end = self.end.min(u64::from(stored_length));
        let skip = (extent.payload_start - location.position) as usize;
        let mut bytes = vec![0; skip + end as usize];
        self.read(file, &mut bytes, location.position, wait)?;
        let record = self.start_record(0, location, stored_length, &bytes)?;
        self.build_fragment(&record, Bytes::from(bytes).slice(skip..).into(), 0, end)
    }

    /// Reads the header and payload of a chunk with a single direct read.
    fn read_chunk_direct(
        &mut self,
        offset: u64,
        location: RecordLocation,
        extent: Extent,
        stored_length: u32,
        buffer: Option<&mut [u8]>,
    ) -> Result<ReadChunk, ReadError> {
        let page = DIRECT_ALIGN as u64;
        let length = stored_length as usize;
        let from = location.position / page * page;
        let file = self.volume.files.get_direct(&self.replica, location.segment, true);
        let file = file.map_err(|error| self.record_reader().read_error(&error))?;
        // The chunk shares its first and last pages with adjacent records, which may belong to other users. Read these
        // pages into a separate buffer, so that the client sees only the chunk's bytes.
        let mut payload = ReadBuffer::new(buffer, length);
        let (full_pages, rest) = payload.split_at_mut(length / DIRECT_ALIGN * DIRECT_ALIGN);
        let before = (extent.payload_start - from) as usize;
        let mut edges = PAYLOADS.take(before + rest.len().next_multiple_of(DIRECT_ALIGN));
        let (head, tail) = edges.split_at_mut(before);
        let mut parts = [IoSliceMut::new(head), IoSliceMut::new(full_pages), IoSliceMut::new(tail)];
        self.check_read(file.read_vectored_at(&mut parts, from).map(|()| true))?;
        rest.copy_from_slice(&tail[..rest.len()]);
        let record =
            self.start_record(offset, location, stored_length, &head[(location.position - from) as usize..])?;
        self.build_fragment(&record, payload.freeze(), 0, u64::from(stored_length))
    }

    fn continue_record(&mut self, wait: Wait, buffer: Option<&mut [u8]>) -> Result<ReadChunk, ReadError> {
        let Some(current) = self.current.take() else {
            return Err(Error::internal("the read has no current record").into());
        };
        let outcome = self.read_current(&current, wait, buffer);
        self.current = Some(current);
        outcome
    }

    fn read_current(
        &mut self,
        current: &CurrentRecord,
        wait: Wait,
        buffer: Option<&mut [u8]>,
    ) -> Result<ReadChunk, ReadError> {
        let from = self.offset - current.offset;
        let to = (self.end - current.offset).min(current.header.payload_bytes()).min(from + FRAGMENT_BYTES_MAX);
        let (file, _) = self.file(current.header.segment, wait)?;
        let position = current.header.payload_start() + from;
        let mut data = ReadBuffer::new(buffer, (to - from) as usize);
        self.read(&*file, &mut data, position, wait)?;
        self.build_fragment(current, data.freeze(), from, to)
    }

    /// Builds a fragment from bytes `from..to` of the current record's payload and their checksums, and advances the
    /// read.
    fn build_fragment(
        &mut self,
        current: &CurrentRecord,
        data: PayloadLocation,
        from: u64,
        to: u64,
    ) -> Result<ReadChunk, ReadError> {
        let first = (from / WINDOW) as usize;
        let count = (to - from).div_ceil(WINDOW) as usize;
        let mut crcs: Vec<u32> = current.header.words.iter().skip(first).take(count).copied().collect();
        let splits_window = current.offset + to == self.block_length
            && to < current.header.payload_bytes()
            && !to.is_multiple_of(WINDOW);
        if splits_window && let Some(last) = crcs.last_mut() {
            let stored_crc = self.row.truncation.and_then(|truncation| truncation.last_window_crc);
            *last = match stored_crc.filter(|_| self.block_length == u64::from(self.row.length)) {
                Some(crc) => crc,
                None => self.last_window_crc()?,
            };
        }
        let fragment = ReadChunk { offset: self.offset, crcs, last: current.offset + to >= self.end, data };
        self.offset = current.offset + to;
        Ok(fragment)
    }

    /// Computes the checksum of the last window of a block whose committed length is less than its stored length. Reads
    /// and verifies the whole window.
    fn last_window_crc(&self) -> Result<u32, ReadError> {
        Ok(truncated_checksums(&self.record_reader(), self.block, &self.row, self.block_length as u32)?.1)
    }

    fn read(&self, file: &dyn DiskFile, bytes: &mut [u8], position: u64, wait: Wait) -> Result<(), ReadError> {
        let outcome = match wait {
            Wait::Yes => file.read_exact_at(bytes, position).map(|()| true),
            // A short read means that the data is only partly cached or the file ends early. The blocking read will
            // tell which.
            Wait::No => file.read_at_cached(bytes, position).map(|read| read == Some(bytes.len())),
        };
        self.check_read(outcome)
    }

    /// Converts the result of a file read, in which `Ok(false)` means a page cache miss.
    fn check_read(&self, outcome: io::Result<bool>) -> Result<(), ReadError> {
        match outcome {
            Ok(true) => Ok(()),
            Ok(false) => Err(ReadError::NotCached),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.record_reader().corrupt_error(self.block, "the segment ends before the block does").into())
            }
            Err(error) => Err(self.record_reader().read_error(&error).into()),
        }
    }

    /// Returns the ID of the block, for corruption reports.
    pub(crate) fn block(&self) -> BlockId {
        self.block
    }
}
