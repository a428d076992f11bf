//! Reads the data and checksums of a block, given its index row.
//!
//! This module reads each record with its header, and verifies the header's checksum. The client verifies the payload.
//! The exception is a truncated checksum window that has no stored checksum: this module verifies the full window
//! before it computes the new checksum.
//!
//! Whole chunks of multi-chunk blocks are read with direct I/O, as they were written. Filling the page cache would cost
//! more than the read itself, and would evict the data that small reads need. Partial chunks are read through the page
//! cache, because clients read ranges such as file footers repeatedly.

use std::io::{self, IoSliceMut};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::buffers::{PAYLOADS, Placed, Room};
use ozone_common::checksum::{combine_windows, crc32c, crc32c_combine};
use ozone_common::env::{DIRECT_ALIGN, DiskFile};
use ozone_common::id::BlockId;
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::{Error, ErrorCode};

use crate::disk_error::is_unreadable;
use crate::format::record::{Extent, HEADER_BYTES, Header};
use crate::format::row::{BlockRow, Body, PieceRow, Place};
use crate::index;
use crate::replica_state::Replica;
use crate::types::{Piece, Read};
use crate::volume::DiskVolume;

const WINDOW: u64 = BYTES_PER_CHECKSUM as u64;
/// Maximum size of a block's first record, including its header, that is fetched with a single read.
const WHOLE_READ_MAX: u64 = 128 << 10;
/// LIMIT: maximum number of bytes in one fragment of a read.
const PIECE_MAX: u64 = 1 << 20;

/// A record that contains data of a block, as the index describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    /// Offset of the payload within the block.
    pub offset: u64,
    pub place: Place,
    /// Length of the payload in bytes.
    pub length: u32,
    /// CRC32C of the block up to the end of the payload. Unknown for a truncated single-record block.
    pub block_crc: Option<u32>,
}

/// Reads records from the segments of a replica on a disk volume.
pub(crate) struct Source<'a> {
    pub volume: &'a DiskVolume,
    pub replica: &'a Replica,
}

impl Source<'_> {
    fn corrupt(&self, block: BlockId, what: &str) -> Error {
        Error::new(ErrorCode::Corrupt, format!("block {block} is corrupt: {what}"))
    }

    fn file(&self, segment: u32) -> Result<(Arc<dyn DiskFile>, bool), Error> {
        let paged = self.replica.totals.lock().segments.get(&segment).map(|segment| segment.paged);
        let gone =
            || Error::new(ErrorCode::Corrupt, format!("segment {segment} of container {} not found", self.replica.id));
        let paged = paged.ok_or_else(gone)?;
        match self.volume.files.get(self.replica, segment, paged) {
            Ok(file) => Ok((file, paged)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(gone()),
            Err(error) => Err(self.read_error(&error)),
        }
    }

    /// Returns a segment's file, opened for direct I/O.
    ///
    /// # Errors
    /// `Corrupt` if the segment is missing, or `VolumeFailed`.
    pub(super) fn direct(&self, segment: u32) -> Result<Arc<dyn DiskFile>, Error> {
        let (_, paged) = self.file(segment)?;
        self.volume.files.get_direct(self.replica, segment, paged).map_err(|error| self.read_error(&error))
    }

    /// Converts a read error. A bad sector counts as corruption of this replica only; the volume fails later if it
    /// cannot even record the quarantine.
    pub(super) fn read_error(&self, error: &io::Error) -> Error {
        match is_unreadable(error) {
            true => Error::new(ErrorCode::Corrupt, format!("failed to read container {}: {error}", self.replica.id)),
            false => self.volume.access_error(&format!("read container {}", self.replica.id), error),
        }
    }

    /// Reads and validates the header of the record of `block` at `location`. Blocks on disk I/O.
    pub(crate) fn header(&self, block: BlockId, place: Place, length: u32) -> Result<Header, Error> {
        let (file, _) = self.file(place.segment)?;
        let mut bytes = vec![0; HEADER_BYTES + 4 * (length as usize).div_ceil(BYTES_PER_CHECKSUM)];
        match file.read_exact_at(&mut bytes, place.position) {
            Ok(()) => self.decode(&bytes, block, place),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.corrupt(block, "the segment ends before the record"))
            }
            Err(error) => Err(self.read_error(&error)),
        }
    }

    pub(super) fn decode(&self, bytes: &[u8], block: BlockId, place: Place) -> Result<Header, Error> {
        let header = Header::decode(bytes, self.replica.id, place.segment, place.position);
        header.filter(|header| header.block == block && header.kind.has_payload()).ok_or_else(|| {
            self.corrupt(block, &format!("no valid record at position {} of segment {}", place.position, place.segment))
        })
    }

    /// Reads bytes `from..to` of a record's payload. Blocks on disk I/O.
    fn payload(&self, header: &Header, from: u64, to: u64) -> Result<Vec<u8>, Error> {
        let (file, _) = self.file(header.segment)?;
        let mut bytes = vec![0; (to - from) as usize];
        match file.read_exact_at(&mut bytes, header.payload_start() + from) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.corrupt(header.block, "the segment ends within the payload"))
            }
            Err(error) => Err(self.read_error(&error)),
        }
    }

    /// Returns the payload offset of the first checksum window that fails verification, if any.
    ///
    /// # Errors
    /// Fails if the payload cannot be read.
    pub(crate) fn first_bad_window(&self, header: &Header) -> Result<Option<u64>, Error> {
        for (number, crc) in header.words.iter().enumerate() {
            let from = number as u64 * WINDOW;
            let to = (from + WINDOW).min(header.payload_bytes());
            if crc32c(&self.payload(header, from, to)?) != *crc {
                return Ok(Some(from));
            }
        }
        Ok(None)
    }

    /// Returns the records that contain a block's data, in order.
    ///
    /// # Errors
    /// `Corrupt` if the records do not match the block's row, or `VolumeFailed`.
    pub(crate) fn records(&self, block: BlockId, row: &BlockRow) -> Result<Vec<Record>, Error> {
        let crc = row.cut.is_none().then_some(row.crc);
        let records = match row.body {
            Body::Whole(place) => vec![Record { offset: 0, place, length: row.stored(), block_crc: crc }],
            Body::Pieces => {
                let record = |piece: &index::Piece| {
                    let PieceRow { place, length, block_crc } = piece.row;
                    Record { offset: piece.offset.into(), place, length, block_crc: Some(block_crc) }
                };
                self.volume.index.pieces(block)?.iter().map(record).collect()
            }
        };
        let mut end = 0;
        for record in &records {
            if record.offset != end {
                return Err(self.corrupt(block, &format!("the index has no chunk at offset {end}")));
            }
            end += u64::from(record.length);
        }
        let ends_there = crc.is_none() || end == u64::from(row.length);
        if end < row.length.into()
            || !ends_there
            || records.last().is_some_and(|last| crc.is_some() && last.block_crc != crc)
        {
            return Err(self.corrupt(block, "its chunks do not match the length or checksum in the index"));
        }
        Ok(records)
    }
}

/// Computes the checksums of a block truncated to `length` bytes: the CRC32C of the whole block, and that of its last
/// window. Verifies the window that the truncation splits.
pub(crate) fn cut_checksum(
    source: &Source<'_>,
    block: BlockId,
    row: &BlockRow,
    length: u32,
) -> Result<(u32, u32), Error> {
    if length == 0 {
        return Ok((0, 0));
    }
    let at = u64::from(length) - 1;
    let (offset, place, stored, before) = match row.body {
        Body::Whole(place) => (0, place, row.stored(), 0),
        Body::Pieces => {
            let index = &source.volume.index;
            let missing = || source.corrupt(block, "a chunk is missing from the index");
            let piece = index.piece_at(block, at)?.filter(|piece| piece.end() > at).ok_or_else(missing)?;
            let before = match piece.offset {
                0 => 0,
                offset => index.piece_at(block, u64::from(offset) - 1)?.ok_or_else(missing)?.row.block_crc,
            };
            (piece.offset, piece.row.place, piece.row.length, before)
        }
    };
    let header = source.header(block, place, stored)?;
    let kept = u64::from(length - offset);
    let whole = kept / WINDOW;
    let mut words: Vec<u32> = header.words.iter().take(whole as usize).copied().collect();
    let mut last = words.last().copied().unwrap_or(0);
    if whole * WINDOW < kept {
        let from = whole * WINDOW;
        let window = source.payload(&header, from, (from + WINDOW).min(header.payload_bytes()))?;
        if header.words.get(whole as usize) != Some(&crc32c(&window)) {
            return Err(source.corrupt(block, "checksum mismatch in the window to be truncated"));
        }
        last = crc32c(window.get(..(kept - from) as usize).unwrap_or_default());
        words.push(last);
    }
    let crc = combine_windows(&words, kept);
    Ok((if offset == 0 { crc } else { crc32c_combine(before, crc, kept) }, last))
}

/// The record that a [`BlockReader`] is currently reading.
struct Current {
    /// Offset of the payload within the block.
    offset: u64,
    header: Header,
}

/// Reads a range of a block as a sequence of fragments. See [`crate::store::ReadPlan`].
pub(crate) struct Plan {
    volume: Arc<DiskVolume>,
    replica: Arc<Replica>,
    block: BlockId,
    row: BlockRow,
    /// The remaining records in reverse order, as (offset in the block, location, payload length).
    records: Vec<(u64, Place, u32)>,
    current: Option<Current>,
    /// Offset of the next fragment, at a checksum window boundary.
    at: u64,
    /// Offset at which the read ends: a window boundary or the end of the block.
    end: u64,
    /// The committed length of the block.
    block_length: u64,
}

/// Whether a read may block on disk I/O.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Yes,
    No,
}

/// The reason why a read returned no fragment.
enum Stop {
    /// The data is not in the page cache, or must be read with direct I/O.
    NotCached,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Plan {
    /// Returns the disk volume of the replica.
    pub(crate) fn volume(&self) -> &Arc<DiskVolume> {
        &self.volume
    }

    /// Validates a read against the block's row, and looks up the records to read.
    pub(crate) fn new(volume: Arc<DiskVolume>, replica: Arc<Replica>, read: &Read) -> Result<Self, Error> {
        let Read { block, epoch, block_length, offset, length, .. } = *read;
        let missing = |why: String| Error::new(ErrorCode::BlockNotFound, format!("cannot read block {block}: {why}"));
        let end = offset.checked_add(length).filter(|end| length > 0 && *end <= block_length);
        let end = end.ok_or_else(|| {
            Error::invalid(format!("range {offset}+{length} is empty or outside block {block} ({block_length} bytes)"))
        })?;
        let row = volume.index.block(block)?.ok_or_else(|| missing("not found on this datanode".into()))?;
        if !row.is_final {
            return Err(missing("it is neither finished nor sealed on this datanode".into()));
        }
        if row.epoch < epoch {
            return Err(missing(format!("this replica has it under epoch {}, expected {epoch}", row.epoch)));
        }
        if u64::from(row.length) < block_length {
            return Err(missing(format!("this replica has only {} of {block_length} bytes", row.length)));
        }
        let at = offset / WINDOW * WINDOW;
        let end = end.next_multiple_of(WINDOW).min(block_length);
        let records = match row.body {
            Body::Whole(place) => vec![(0, place, row.stored())],
            Body::Pieces => {
                let record = |piece: &index::Piece| (u64::from(piece.offset), piece.row.place, piece.row.length);
                volume.index.pieces_back(block, at, end - 1)?.iter().map(record).collect()
            }
        };
        Ok(Self { volume, replica, block, row, records, current: None, at, end, block_length })
    }

    /// Returns the next fragment if it is in the page cache, and `None` otherwise.
    pub(crate) fn next_cached(&mut self, given: Option<&mut [u8]>) -> Result<Option<Piece>, Error> {
        match self.next(Wait::No, given) {
            Ok(piece) => Ok(Some(piece)),
            Err(Stop::NotCached) => Ok(None),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// Returns the next fragment, blocking on disk I/O if needed.
    pub(crate) fn next_piece(&mut self, given: Option<&mut [u8]>) -> Result<Piece, Error> {
        self.next(Wait::Yes, given).map_err(|stop| match stop {
            Stop::NotCached => Error::internal("a blocking read reported a page cache miss"),
            Stop::Failed(error) => error,
        })
    }

    fn source(&self) -> Source<'_> {
        Source { volume: &self.volume, replica: &self.replica }
    }

    fn next(&mut self, wait: Wait, given: Option<&mut [u8]>) -> Result<Piece, Stop> {
        self.volume.check()?;
        if self.at >= self.end {
            return Err(Error::internal("the read has already returned all its data").into());
        }
        let ended = |current: &Current| current.offset + current.header.payload_bytes() <= self.at;
        if self.current.as_ref().is_some_and(ended) {
            self.current = None;
        }
        if self.current.is_some() {
            return self.continue_record(wait, given);
        }
        let missing = || Stop::Failed(self.source().corrupt(self.block, "a chunk is missing from the index"));
        let (offset, place, stored) = *self.records.last().ok_or_else(missing)?;
        if offset > self.at || offset + u64::from(stored) <= self.at {
            return Err(missing());
        }
        let (file, paged) = self.source().file(place.segment)?;
        let extent = Extent::of(paged, place.position, stored);
        let payload_end = extent.payload_start + u64::from(stored);
        if offset == 0 && self.at == 0 && payload_end - place.position <= WHOLE_READ_MAX {
            return self.whole(&*file, wait, place, extent, stored);
        }
        let is_whole = offset == self.at && offset + u64::from(stored) <= self.end;
        if paged && is_whole && u64::from(stored) <= PIECE_MAX && matches!(self.row.body, Body::Pieces) {
            return match wait {
                Wait::Yes => self.chunk(offset, place, extent, stored, given),
                Wait::No => Err(Stop::NotCached),
            };
        }
        let mut head = vec![0; HEADER_BYTES + 4 * (stored as usize).div_ceil(BYTES_PER_CHECKSUM)];
        self.read(&*file, &mut head, place.position, wait)?;
        self.current = Some(self.begin(offset, place, stored, &head)?);
        self.continue_record(wait, given)
    }

    /// Advances to the next record, whose header is at the start of `bytes`.
    fn begin(&mut self, offset: u64, place: Place, stored: u32, bytes: &[u8]) -> Result<Current, Error> {
        let header = self.source().decode(bytes, self.block, place)?;
        if header.length != stored {
            return Err(self.source().corrupt(self.block, "the record's length differs from the index"));
        }
        self.records.pop();
        Ok(Current { offset, header })
    }

    /// Reads the header and payload of a small record with a single read.
    fn whole(
        &mut self,
        file: &dyn DiskFile,
        wait: Wait,
        place: Place,
        extent: Extent,
        stored: u32,
    ) -> Result<Piece, Stop> {
        let end = self.end.min(u64::from(stored));
        let skip = (extent.payload_start - place.position) as usize;
        let mut bytes = vec![0; skip + end as usize];
        self.read(file, &mut bytes, place.position, wait)?;
        let record = self.begin(0, place, stored, &bytes)?;
        self.piece(&record, Bytes::from(bytes).slice(skip..).into(), 0, end)
    }

    /// Reads the header and payload of a chunk with a single direct read.
    fn chunk(
        &mut self,
        offset: u64,
        place: Place,
        extent: Extent,
        stored: u32,
        given: Option<&mut [u8]>,
    ) -> Result<Piece, Stop> {
        let (page, length) = (DIRECT_ALIGN as u64, stored as usize);
        let from = place.position / page * page;
        let file = self.volume.files.get_direct(&self.replica, place.segment, true);
        let file = file.map_err(|error| self.source().read_error(&error))?;
        // The chunk shares its first and last pages with adjacent records, which may belong to other users. Read these
        // pages into a separate buffer, so that the client sees only the chunk's bytes.
        let mut payload = Room::new(given, length);
        let (whole, rest) = payload.split_at_mut(length / DIRECT_ALIGN * DIRECT_ALIGN);
        let before = (extent.payload_start - from) as usize;
        let mut edges = PAYLOADS.take(before + rest.len().next_multiple_of(DIRECT_ALIGN));
        let (head, tail) = edges.split_at_mut(before);
        let mut parts = [IoSliceMut::new(head), IoSliceMut::new(whole), IoSliceMut::new(tail)];
        self.filled(file.read_vectored_at(&mut parts, from).map(|()| true))?;
        rest.copy_from_slice(&tail[..rest.len()]);
        let record = self.begin(offset, place, stored, &head[(place.position - from) as usize..])?;
        self.piece(&record, payload.freeze(), 0, u64::from(stored))
    }

    fn continue_record(&mut self, wait: Wait, given: Option<&mut [u8]>) -> Result<Piece, Stop> {
        let Some(current) = self.current.take() else {
            return Err(Error::internal("the read has no current record").into());
        };
        let outcome = self.read_current(&current, wait, given);
        self.current = Some(current);
        outcome
    }

    fn read_current(&mut self, current: &Current, wait: Wait, given: Option<&mut [u8]>) -> Result<Piece, Stop> {
        let from = self.at - current.offset;
        let to = (self.end - current.offset).min(current.header.payload_bytes()).min(from + PIECE_MAX);
        let (file, _) = self.source().file(current.header.segment)?;
        let position = current.header.payload_start() + from;
        let mut data = Room::new(given, (to - from) as usize);
        self.read(&*file, &mut data, position, wait)?;
        self.piece(current, data.freeze(), from, to)
    }

    /// Builds a fragment from bytes `from..to` of the current record's payload and their checksums, and advances the
    /// read.
    fn piece(&mut self, current: &Current, data: Placed, from: u64, to: u64) -> Result<Piece, Stop> {
        let first = (from / WINDOW) as usize;
        let count = (to - from).div_ceil(WINDOW) as usize;
        let mut crcs: Vec<u32> = current.header.words.iter().skip(first).take(count).copied().collect();
        let cut = current.offset + to == self.block_length
            && to < current.header.payload_bytes()
            && !to.is_multiple_of(WINDOW);
        if cut && let Some(last) = crcs.last_mut() {
            let stored = self.row.cut.and_then(|cut| cut.last_window);
            *last = match stored.filter(|_| self.block_length == u64::from(self.row.length)) {
                Some(crc) => crc,
                None => self.last_window_crc()?,
            };
        }
        let piece = Piece { offset: self.at, crcs, last: current.offset + to >= self.end, data };
        self.at = current.offset + to;
        Ok(piece)
    }

    /// Computes the checksum of the last window of a block whose committed length is less than its stored length. Reads
    /// and verifies the whole window.
    fn last_window_crc(&self) -> Result<u32, Stop> {
        Ok(cut_checksum(&self.source(), self.block, &self.row, self.block_length as u32)?.1)
    }

    fn read(&self, file: &dyn DiskFile, bytes: &mut [u8], position: u64, wait: Wait) -> Result<(), Stop> {
        let outcome = match wait {
            Wait::Yes => file.read_exact_at(bytes, position).map(|()| true),
            // A short read means that the data is only partly cached or the file ends early. The blocking read will
            // tell which.
            Wait::No => file.read_at_cached(bytes, position).map(|read| read == Some(bytes.len())),
        };
        self.filled(outcome)
    }

    /// Converts the result of a file read, in which `Ok(false)` means a page cache miss.
    fn filled(&self, outcome: io::Result<bool>) -> Result<(), Stop> {
        match outcome {
            Ok(true) => Ok(()),
            Ok(false) => Err(Stop::NotCached),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.source().corrupt(self.block, "the segment ends before the block does").into())
            }
            Err(error) => Err(self.source().read_error(&error).into()),
        }
    }

    /// Returns the ID of the block, for corruption reports.
    pub(crate) fn block(&self) -> BlockId {
        self.block
    }
}
