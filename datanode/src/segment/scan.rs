//! Scans the records of a segment file, tolerating crashes and disk errors.
//!
//! [`Header::durable_to`] distinguishes two kinds of invalid bytes. Bytes below the `durable_to` of any record were
//! once synced, so they are *corruption*, and the records after them remain valid. Other invalid bytes are a *torn
//! tail*: they were never acknowledged as durable, and are dropped together with everything after them.
//!
//! The scan verifies payloads only from the highest `durable_to` on, because only those writes can be torn.

use std::collections::BTreeMap;
use std::io;

use ozone_common::env::{DiskFile, is_unreadable};
use ozone_common::id::{BlockId, ContainerId};

use crate::format::record::{HEADER_BYTES, Header, Kind, RECORD_ALIGN, SEGMENT_HEADER_BYTES, SegmentHeader, WORDS_MAX};

/// Number of bytes read from the file at a time.
const READ_BYTES: usize = 64 << 10;
/// Granularity in bytes at which unreadable data is skipped.
const PAGE_BYTES: usize = 4 << 10;
const RECORD_HEAD_MAX: usize = HEADER_BYTES + 4 * WORDS_MAX;

const _: () = assert!(RECORD_HEAD_MAX <= READ_BYTES);

/// The result of scanning a segment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ScanResult {
    /// The valid records from the scan's start position on, in order.
    pub records: Vec<Header>,
    /// End position of the last valid record. Recovery truncates the segment there.
    pub valid_end: u64,
    /// Length of the file at the time of the scan.
    pub length: u64,
    /// Whether the last record is an `End` record.
    pub ended: bool,
    /// Human-readable descriptions of the corruption found.
    pub corruptions: Vec<String>,
    /// Whether part of the file is unreadable. The missing data is not a torn tail, so the file must not be truncated.
    pub is_unreadable: bool,
}

/// The identity that a segment file's header and records must match.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedSegment {
    pub container: ContainerId,
    pub segment: u32,
    pub paged: bool,
}

/// Scans a segment starting at `from`, which is 0 or the position of a record. `is_dead` returns true for blocks whose
/// pages may have been hole-punched.
///
/// # Errors
/// Fails on any disk error except unreadable sectors, and if `is_dead` fails.
pub(crate) fn scan<E: From<io::Error>>(
    file: &dyn DiskFile,
    expected: ExpectedSegment,
    from: u64,
    mut is_dead: impl FnMut(BlockId) -> Result<bool, E>,
) -> Result<ScanResult, E> {
    let length = file.len()?;
    let mut reader = ScanReader { file, bytes: Vec::new(), start: 0, length, first_unreadable: None };
    let mut scan = ScanResult { length, ..ScanResult::default() };
    let from = from.max(SEGMENT_HEADER_BYTES);
    if let Some(reason) = check_segment_header(&mut reader, expected)? {
        scan.corruptions.push(reason);
    }
    // For each run of invalid bytes, its position and the number of records before it.
    let mut invalid_runs = Vec::new();
    let mut at = from;
    while at < length {
        match reader.record_at(expected, at)? {
            Some(header) => {
                at = header.end();
                scan.records.push(header);
            }
            None => {
                invalid_runs.push((at, scan.records.len()));
                match reader.find_next_record(expected, at + RECORD_ALIGN)? {
                    Some(found) => at = found,
                    None => break,
                }
            }
        }
    }
    let durable = scan.records.iter().map(|header| header.durable_to).max().unwrap_or(0);
    for (position, records_before) in invalid_runs {
        if position < durable {
            scan.corruptions.push(format!("invalid record at position {position} of segment {}", expected.segment));
        } else {
            scan.records.truncate(records_before);
            break;
        }
    }
    if let Some(torn) = first_torn(&mut reader, &scan.records, durable, &mut is_dead)? {
        scan.records.truncate(torn);
    }
    scan.valid_end = scan.records.last().map_or(from.min(length.next_multiple_of(RECORD_ALIGN)), Header::end);
    scan.ended = scan.records.last().is_some_and(|header| header.kind == Kind::End);
    if scan.records.is_empty() && from == SEGMENT_HEADER_BYTES {
        // No write to this segment was ever acknowledged, so an invalid header is not corruption.
        scan.corruptions.clear();
    }
    if let Some(at) = reader.first_unreadable {
        scan.is_unreadable = true;
        scan.corruptions.push(format!("unreadable sector at position {at} of segment {}", expected.segment));
    }
    Ok(scan)
}

/// Returns the records of a segment that may still be active, including those whose payloads are corrupt or torn.
///
/// # Errors
/// Fails on any disk error except unreadable sectors.
pub(crate) fn scan_headers(file: &dyn DiskFile, expected: ExpectedSegment) -> io::Result<Vec<Header>> {
    let attempt = || scan::<io::Error>(file, expected, 0, |_| Ok(true)).map(|found| found.records);
    match attempt() {
        // A segment shrinks once, when the writer ends it and removes the zeros after its records.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => attempt(),
        found => found,
    }
}

fn check_segment_header(reader: &mut ScanReader<'_>, expected: ExpectedSegment) -> io::Result<Option<String>> {
    let expected_header =
        SegmentHeader { container: expected.container, segment: expected.segment, paged: expected.paged };
    let found = reader.bytes(0, SEGMENT_HEADER_BYTES as usize)?.and_then(SegmentHeader::decode);
    Ok((found != Some(expected_header)).then(|| format!("segment {} has an invalid header", expected.segment)))
}

/// Returns the index of the first record at or after position `durable` whose payload does not match its checksums.
fn first_torn<E: From<io::Error>>(
    reader: &mut ScanReader<'_>,
    records: &[Header],
    durable: u64,
    is_dead: &mut impl FnMut(BlockId) -> Result<bool, E>,
) -> Result<Option<usize>, E> {
    // Chunks that a seal truncated may have been hole-punched. If such chunks were not durable before the seal, the
    // seal follows them in the same segment.
    let seals = records.iter().filter(|header| header.kind == Kind::Seal);
    let sealed_lengths: BTreeMap<BlockId, u32> = seals.map(|seal| (seal.block, seal.length)).collect();
    let is_truncated = |header: &Header| {
        header.kind == Kind::Chunk && sealed_lengths.get(&header.block).is_some_and(|end| header.offset >= *end)
    };
    for (index, header) in records.iter().enumerate() {
        if header.position < durable || !header.kind.has_payload() || is_truncated(header) {
            continue;
        }
        let mut payload = vec![0; header.payload_bytes() as usize];
        if !reader.read(header.payload_start(), &mut payload)? {
            continue;
        }
        if !header.payload_matches(&payload) && !is_dead(header.block)? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// Returns whether the record that ends at `length` is an `End` record.
pub(crate) fn is_ended(file: &dyn DiskFile, expected: ExpectedSegment, length: u64) -> io::Result<bool> {
    let Some(at) = length.checked_sub(HEADER_BYTES as u64).filter(|at| *at >= SEGMENT_HEADER_BYTES) else {
        return Ok(false);
    };
    let mut bytes = [0; HEADER_BYTES];
    match file.read_exact_at(&mut bytes, at) {
        // Assume that the segment was ended, because it has no data beyond the part that the index covers.
        Err(error) if is_unreadable(&error) => return Ok(true),
        read => read?,
    }
    let header = Header::decode(&bytes, expected.container, expected.segment, at);
    Ok(header.is_some_and(|header| header.kind == Kind::End))
}

/// A buffered reader for a segment file that tolerates unreadable sectors.
struct ScanReader<'a> {
    file: &'a dyn DiskFile,
    bytes: Vec<u8>,
    start: u64,
    length: u64,
    /// Position of the first unreadable page, if any.
    first_unreadable: Option<u64>,
}

impl ScanReader<'_> {
    /// Fills `into` from position `at`. Returns false if some pages are unreadable, and fills those pages with zeros.
    fn read(&mut self, at: u64, into: &mut [u8]) -> io::Result<bool> {
        match self.file.read_exact_at(into, at) {
            Err(error) if is_unreadable(&error) => {}
            read => return read.map(|()| true),
        }
        for (page, start) in into.chunks_mut(PAGE_BYTES).zip((at..).step_by(PAGE_BYTES)) {
            match self.file.read_exact_at(page, start) {
                Err(error) if is_unreadable(&error) => {
                    page.fill(0);
                    self.first_unreadable.get_or_insert(start);
                }
                read => read?,
            }
        }
        Ok(false)
    }

    /// Returns `count` bytes starting at `at`, or fewer at the end of the file. Returns `None` if `at` is at or past
    /// the end.
    fn bytes(&mut self, at: u64, count: usize) -> io::Result<Option<&[u8]>> {
        let count = count.min(self.length.saturating_sub(at) as usize);
        if count == 0 {
            return Ok(None);
        }
        let is_buffered =
            |reader: &Self| at >= reader.start && at + count as u64 <= reader.start + reader.bytes.len() as u64;
        if !is_buffered(self) {
            let mut bytes = std::mem::take(&mut self.bytes);
            bytes.resize(READ_BYTES.min((self.length - at) as usize), 0);
            self.read(at, &mut bytes)?;
            self.bytes = bytes;
            self.start = at;
        }
        let from = (at - self.start) as usize;
        Ok(self.bytes.get(from..from + count))
    }

    /// Returns the record at `at` if its header is valid and its payload is within the file.
    fn record_at(&mut self, expected: ExpectedSegment, at: u64) -> io::Result<Option<Header>> {
        let length = self.length;
        let Some(bytes) = self.bytes(at, RECORD_HEAD_MAX)? else { return Ok(None) };
        let header = Header::decode(bytes, expected.container, expected.segment, at);
        Ok(header.filter(|header| header.payload_start() + header.payload_bytes() <= length))
    }

    /// Returns the position of the first valid record at or after `at`.
    fn find_next_record(&mut self, expected: ExpectedSegment, mut at: u64) -> io::Result<Option<u64>> {
        while at < self.length {
            let has_magic = self.bytes(at, HEADER_BYTES)?.is_some_and(|bytes| Header::encoded_length(bytes).is_some());
            if has_magic && self.record_at(expected, at)?.is_some() {
                return Ok(Some(at));
            }
            at += RECORD_ALIGN;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::path::Path;
    use std::sync::Arc;

    use ozone_common::checksum::{crc32c, windows};
    use ozone_common::env::Disk;
    use ozone_common::env::mem_disk::MemDisk;
    use proptest::prelude::*;

    use super::*;

    fn expected() -> ExpectedSegment {
        ExpectedSegment { container: ContainerId::new(7).unwrap(), segment: 3, paged: false }
    }

    fn scan_all(file: &Arc<dyn DiskFile>) -> ScanResult {
        scan::<io::Error>(&**file, expected(), 0, |_| Ok(false)).unwrap()
    }

    /// Builds a segment of `count` puts of 100 bytes each, as if it had been synced before every `durable_every`-th
    /// put.
    fn segment(count: u32, durable_every: u32) -> (MemDisk, Arc<dyn DiskFile>, Vec<Header>) {
        let disk = MemDisk::new();
        let file = disk.open(Path::new("/s"), true).unwrap();
        let head = SegmentHeader { container: expected().container, segment: 3, paged: false };
        let mut bytes = head.encode().to_vec();
        let mut headers = Vec::new();
        let mut durable_to = 0;
        for number in 0..count {
            let payload = vec![number as u8; 100];
            let position = (bytes.len() as u64).next_multiple_of(RECORD_ALIGN);
            bytes.resize(position as usize, 0);
            if number % durable_every == 0 {
                durable_to = position;
            }
            let header = Header {
                kind: Kind::Put,
                paged: false,
                epoch: 1,
                block: expected().container.block(number).unwrap(),
                offset: 0,
                length: 100,
                durable_to,
                position,
                segment: 3,
                block_crc: crc32c(&payload),
                words: windows(&payload),
            };
            header.encode(&mut bytes);
            bytes.extend_from_slice(&payload);
            headers.push(header);
        }
        file.write_all_at(&mut [IoSlice::new(&bytes)], 0).unwrap();
        (disk, file, headers)
    }

    #[test]
    fn finds_all_records_from_any_start_position() {
        let (_, file, headers) = segment(10, 3);
        let found = scan_all(&file);
        assert_eq!((found.records, found.corruptions.len()), (headers.clone(), 0));
        assert_eq!(found.valid_end, headers[9].end());
        let tail = scan::<io::Error>(&*file, expected(), headers[6].position, |_| Ok(false)).unwrap();
        assert_eq!(tail.records, headers[6..]);
        let empty = scan::<io::Error>(&*file, expected(), headers[9].end(), |_| Ok(false)).unwrap();
        assert_eq!((empty.records.len(), empty.valid_end), (0, headers[9].end()));
    }

    /// A read-only file that is truncated right after its length was read.
    struct Shrinking(Arc<dyn DiskFile>, u64);

    impl DiskFile for Shrinking {
        fn len(&self) -> io::Result<u64> {
            let length = self.0.len()?;
            self.0.set_len(self.1).map(|()| length)
        }
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            self.0.read_at(buffer, offset)
        }
        fn read_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
            self.0.read_at_cached(buffer, offset)
        }
        fn allocated(&self) -> io::Result<u64> {
            self.0.allocated()
        }
        fn write_all_at(&self, _: &mut [IoSlice<'_>], _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
        fn sync_data(&self) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
        fn set_len(&self, _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
        fn allocate(&self, _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
        fn punch_hole(&self, _: u64, _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    #[test]
    fn finds_all_headers_if_the_zeros_are_removed_during_the_scan() {
        let (_, file, headers) = segment(4, 2);
        file.set_len(headers[3].end() + (512 << 10)).unwrap();
        assert_eq!(scan_headers(&Shrinking(file, headers[3].end()), expected()).unwrap(), headers);
    }

    #[test]
    fn truncated_segment_keeps_only_complete_records() {
        let (_, file, headers) = segment(4, 2);
        for length in (SEGMENT_HEADER_BYTES..=headers[3].end()).rev() {
            file.set_len(length).unwrap();
            let found = scan_all(&file);
            let complete = headers.iter().take_while(|h| h.payload_start() + h.payload_bytes() <= length).count();
            assert_eq!(found.records, headers[..complete], "{length}");
            assert!(found.corruptions.is_empty());
        }
    }

    #[test]
    fn distinguishes_corruption_from_torn_tail() {
        for number in 0..10u32 {
            for in_payload in [false, true] {
                let (disk, file, headers) = segment(10, 3);
                let header = &headers[number as usize];
                let at = if in_payload { header.payload_start() + 5 } else { header.position + 9 };
                disk.corrupt(Path::new("/s"), at, 4);
                let found = scan_all(&file);
                // Records 0..9 were durable when record 9 was written.
                let durable = number < 9;
                match (durable, in_payload) {
                    // The scan skips durable payloads. A client or the background scanner detects this corruption.
                    (true, true) => assert_eq!((found.records.len(), found.corruptions.len()), (10, 0)),
                    (true, false) => assert_eq!((found.records.len(), found.corruptions.len()), (9, 1), "{number}"),
                    (false, _) => assert_eq!((found.records.len(), found.corruptions.len()), (9, 0)),
                }
            }
        }
    }

    #[test]
    fn ignores_payload_of_deleted_block() {
        let (disk, file, headers) = segment(10, 100);
        disk.corrupt(Path::new("/s"), headers[4].payload_start(), 4);
        assert_eq!(scan_all(&file).records.len(), 4);
        let dead = headers[4].block;
        let found = scan::<io::Error>(&*file, expected(), 0, |block| Ok(block == dead)).unwrap();
        assert_eq!(found.records, headers);
    }

    #[test]
    fn detects_end_record() {
        let (_, file, headers) = segment(2, 2);
        let end = headers[1].end();
        assert!(!is_ended(&*file, expected(), end).unwrap());
        let end = crate::segment::write_end(&*file, expected().container, 3, end).unwrap();
        assert!(is_ended(&*file, expected(), end).unwrap());
        assert!(scan_all(&file).ended);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..2000),
            at in 0..800usize,
            keep in 0..900usize,
        ) {
            let (_, file, _) = segment(5, 2);
            file.set_len(keep as u64).unwrap();
            file.write_all_at(&mut [IoSlice::new(&bytes)], at as u64).unwrap();
            let found = scan_all(&file);
            prop_assert!(found.valid_end <= found.length.next_multiple_of(RECORD_ALIGN));
            prop_assert!(found.records.windows(2).all(|pair| pair[0].end() <= pair[1].position));
        }
    }
}
