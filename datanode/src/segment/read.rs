//! Reads: from a row of the index to bytes and their checksums.
//!
//! Records are read with their headers, whose own checksum is verified here; payload is verified by the reader at the other end, except
//! where a cut makes a checksum necessary that nobody has stored.
//!
//! Blocks of several chunks are read past the page cache, as they were written: to fill it costs more than the read, and what it drove out
//! for them is what small reads need. Where a part of a chunk is wanted, the page cache is asked: footers are read again and again.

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
/// A record without pages of its own is read in one go up to this, header and payload.
const WHOLE_READ_MAX: u64 = 128 << 10;
/// LIMIT: bytes of a piece.
const PIECE_MAX: u64 = 1 << 20;

/// A record with bytes of a block, and what the index has it say.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    /// Where in the block its bytes begin.
    pub offset: u64,
    pub place: Place,
    /// How many there are.
    pub length: u32,
    /// CRC32C of the block up to their end; not known of a block in one record that was cut.
    pub block_crc: Option<u32>,
}

/// Where records are read from.
pub(crate) struct Source<'a> {
    pub volume: &'a DiskVolume,
    pub replica: &'a Replica,
}

impl Source<'_> {
    fn corrupt(&self, block: BlockId, what: &str) -> Error {
        Error::new(ErrorCode::Corrupt, format!("block {block}: {what}"))
    }

    fn file(&self, segment: u32) -> Result<(Arc<dyn DiskFile>, bool), Error> {
        let paged = self.replica.totals.lock().segments.get(&segment).map(|segment| segment.paged);
        let gone =
            || Error::new(ErrorCode::Corrupt, format!("container {}: segment {segment} is gone", self.replica.id));
        let paged = paged.ok_or_else(gone)?;
        match self.volume.files.get(self.replica, segment, paged) {
            Ok(file) => Ok((file, paged)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(gone()),
            Err(error) => Err(self.read_error(&error)),
        }
    }

    /// A segment's file, to be read past the page cache.
    ///
    /// # Errors
    /// `Corrupt` where it is gone; `VolumeFailed`.
    pub(super) fn direct(&self, segment: u32) -> Result<Arc<dyn DiskFile>, Error> {
        let (_, paged) = self.file(segment)?;
        self.volume.files.get_direct(self.replica, segment, paged).map_err(|error| self.read_error(&error))
    }

    /// A bad sector is damage of this replica; that is written down, and a disk that cannot even do that has failed.
    pub(super) fn read_error(&self, error: &io::Error) -> Error {
        match is_unreadable(error) {
            true => Error::new(ErrorCode::Corrupt, format!("container {} cannot be read: {error}", self.replica.id)),
            false => self.volume.access_error(&format!("read container {}", self.replica.id), error),
        }
    }

    /// Reads and checks the header of the record of `block` at `place`, waiting for the disk.
    pub(crate) fn header(&self, block: BlockId, place: Place, length: u32) -> Result<Header, Error> {
        let (file, _) = self.file(place.segment)?;
        let mut bytes = vec![0; HEADER_BYTES + 4 * (length as usize).div_ceil(BYTES_PER_CHECKSUM)];
        match file.read_exact_at(&mut bytes, place.position) {
            Ok(()) => self.decode(&bytes, block, place),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.corrupt(block, "its segment ends before it"))
            }
            Err(error) => Err(self.read_error(&error)),
        }
    }

    pub(super) fn decode(&self, bytes: &[u8], block: BlockId, place: Place) -> Result<Header, Error> {
        let header = Header::decode(bytes, self.replica.id, place.segment, place.position);
        header.filter(|header| header.block == block && header.kind.has_payload()).ok_or_else(|| {
            self.corrupt(block, &format!("no record of it at {} of segment {}", place.position, place.segment))
        })
    }

    /// Bytes `from..to` of a record's payload, waiting for the disk.
    fn payload(&self, header: &Header, from: u64, to: u64) -> Result<Vec<u8>, Error> {
        let (file, _) = self.file(header.segment)?;
        let mut bytes = vec![0; (to - from) as usize];
        match file.read_exact_at(&mut bytes, header.payload_start() + from) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.corrupt(header.block, "its segment ends within it"))
            }
            Err(error) => Err(self.read_error(&error)),
        }
    }

    /// The first window of a record's payload that is not what its checksum says, as an offset in the payload.
    ///
    /// # Errors
    /// Where it cannot be read.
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

    /// The records of a block that hold its bytes.
    ///
    /// # Errors
    /// `Corrupt` where they do not make up what its row says; `VolumeFailed`.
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
                return Err(self.corrupt(block, &format!("nothing is known of its bytes from {end} on")));
            }
            end += u64::from(record.length);
        }
        let ends_there = crc.is_none() || end == u64::from(row.length);
        if end < row.length.into()
            || !ends_there
            || records.last().is_some_and(|last| crc.is_some() && last.block_crc != crc)
        {
            return Err(self.corrupt(block, "its records are not those of what the index says of it"));
        }
        Ok(records)
    }
}

/// CRC32C of the first `length` bytes of a block that holds more, and of the last window of these. What is cut through is verified.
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
            let missing = || source.corrupt(block, "a chunk is missing in the index");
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
            return Err(source.corrupt(block, "a window that is to be cut is damaged"));
        }
        last = crc32c(window.get(..(kept - from) as usize).unwrap_or_default());
        words.push(last);
    }
    let crc = combine_windows(&words, kept);
    Ok((if offset == 0 { crc } else { crc32c_combine(before, crc, kept) }, last))
}

/// What a plan keeps of the record it is in.
struct Current {
    /// Where in the block its payload begins.
    offset: u64,
    header: Header,
}

/// The pieces of a read. See [`crate::store::ReadPlan`].
pub(crate) struct Plan {
    volume: Arc<DiskVolume>,
    replica: Arc<Replica>,
    block: BlockId,
    row: BlockRow,
    /// Records still to be read, last first.
    records: Vec<(u64, Place, u32)>,
    current: Option<Current>,
    /// Where the next piece begins: at a window.
    at: u64,
    /// Up to here: the end of a window or of the block.
    end: u64,
    /// The length as committed.
    block_length: u64,
}

/// Whether a read may wait.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Yes,
    No,
}

/// What stopped a read.
enum Stop {
    /// It is not in the page cache, or not to be looked for there.
    NotCached,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Plan {
    /// Where its replica lies.
    pub(crate) fn volume(&self) -> &Arc<DiskVolume> {
        &self.volume
    }

    /// Judges a read by the block's row.
    pub(crate) fn new(volume: Arc<DiskVolume>, replica: Arc<Replica>, read: &Read) -> Result<Self, Error> {
        let Read { block, epoch, block_length, offset, length, .. } = *read;
        let missing = |why: String| Error::new(ErrorCode::BlockNotFound, format!("block {block}: {why}"));
        let end = offset.checked_add(length).filter(|end| length > 0 && *end <= block_length);
        let end = end.ok_or_else(|| {
            Error::invalid(format!("bytes {offset}+{length} are not within block {block} of {block_length} bytes"))
        })?;
        let row = volume.index.block(block)?.ok_or_else(|| missing("it is not here".into()))?;
        if !row.is_final {
            return Err(missing("it was neither finished nor sealed here".into()));
        }
        if row.epoch < epoch {
            return Err(missing(format!("it is here under epoch {}, not {epoch}", row.epoch)));
        }
        if u64::from(row.length) < block_length {
            return Err(missing(format!("{} bytes of it are here, not {block_length}", row.length)));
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

    /// The next piece if it need not be waited for.
    pub(crate) fn next_cached(&mut self, given: Option<&mut [u8]>) -> Result<Option<Piece>, Error> {
        match self.next(Wait::No, given) {
            Ok(piece) => Ok(Some(piece)),
            Err(Stop::NotCached) => Ok(None),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// The next piece.
    pub(crate) fn next_piece(&mut self, given: Option<&mut [u8]>) -> Result<Piece, Error> {
        self.next(Wait::Yes, given).map_err(|stop| match stop {
            Stop::NotCached => Error::internal("a read that may wait did not"),
            Stop::Failed(error) => error,
        })
    }

    fn source(&self) -> Source<'_> {
        Source { volume: &self.volume, replica: &self.replica }
    }

    fn next(&mut self, wait: Wait, given: Option<&mut [u8]>) -> Result<Piece, Stop> {
        self.volume.check()?;
        if self.at >= self.end {
            return Err(Error::internal("the last piece of the read was given").into());
        }
        let ended = |current: &Current| current.offset + current.header.payload_bytes() <= self.at;
        if self.current.as_ref().is_some_and(ended) {
            self.current = None;
        }
        if self.current.is_some() {
            return self.continue_record(wait, given);
        }
        let missing = || Stop::Failed(self.source().corrupt(self.block, "a chunk is missing in the index"));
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

    /// Goes on to the record that begins with `bytes`.
    fn begin(&mut self, offset: u64, place: Place, stored: u32, bytes: &[u8]) -> Result<Current, Error> {
        let header = self.source().decode(bytes, self.block, place)?;
        if header.length != stored {
            return Err(self.source().corrupt(self.block, "its record has another length than the index"));
        }
        self.records.pop();
        Ok(Current { offset, header })
    }

    /// A small record, header and payload with one read.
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

    /// A chunk, header and payload with one read past the page cache.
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
        // Pages that the chunk shares with its neighbours, which may be somebody else's, are read apart: the reader sees only what is the chunk's.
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
            return Err(Error::internal("a read lost its place").into());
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

    /// Bytes `from..to` of the current record's payload, with their checksums.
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

    /// Checksum of the last window of a block that is committed at less than is here: the whole window is read and verified.
    fn last_window_crc(&self) -> Result<u32, Stop> {
        Ok(cut_checksum(&self.source(), self.block, &self.row, self.block_length as u32)?.1)
    }

    fn read(&self, file: &dyn DiskFile, bytes: &mut [u8], position: u64, wait: Wait) -> Result<(), Stop> {
        let outcome = match wait {
            Wait::Yes => file.read_exact_at(bytes, position).map(|()| true),
            // A part only is in memory, or the file ends: the read that waits finds out.
            Wait::No => file.read_at_cached(bytes, position).map(|read| read == Some(bytes.len())),
        };
        self.filled(outcome)
    }

    /// What came of a read: whether it was not waited for.
    fn filled(&self, outcome: io::Result<bool>) -> Result<(), Stop> {
        match outcome {
            Ok(true) => Ok(()),
            Ok(false) => Err(Stop::NotCached),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.source().corrupt(self.block, "its segment ends before it does").into())
            }
            Err(error) => Err(self.source().read_error(&error).into()),
        }
    }

    /// Which block, for reports of damage.
    pub(crate) fn block(&self) -> BlockId {
        self.block
    }
}
