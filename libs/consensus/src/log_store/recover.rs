//! Log recovery at startup: scans the segment files, truncates a torn last frame and reports corruption.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::env::{Disk, DiskFile};

use super::format::{self, ALIGNMENT, FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES, Header, Record};
use super::segment::{Segment, segment_path};
use super::{EntryLocation, Identity, LogError, io_error};
use crate::core::{EntryId, HardState, Index};

/// The state of a log, as rebuilt from its files.
pub(super) struct Recovered {
    pub segments: VecDeque<Segment>,
    pub previous: EntryId,
    pub locations: VecDeque<EntryLocation>,
    pub hard_state: HardState,
    pub next_frame: u64,
}

impl Recovered {
    fn last(&self) -> EntryId {
        match self.locations.back() {
            Some(location) => {
                EntryId { term: location.term, index: Index(self.previous.index.0 + self.locations.len() as u64) }
            }
            None => self.previous,
        }
    }
}

/// Returns the numbers of the log's files in ascending order. Ignores unrelated files and unfinished `.tmp` files.
pub(super) fn file_numbers(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, LogError> {
    let names = disk.list(dir).map_err(|source| io_error("list", dir, source))?;
    Ok(names.iter().filter_map(|name| name.strip_suffix(".log")?.parse().ok()).collect())
}

pub(super) fn recover(disk: &Arc<dyn Disk>, dir: &Path, identity: Identity) -> Result<Recovered, LogError> {
    let numbers = file_numbers(&**disk, dir)?;
    let mut files = Vec::with_capacity(numbers.len());
    for number in numbers {
        files.push(open_segment(&**disk, segment_path(dir, number), number, identity)?);
    }
    // Files before the latest reset are obsolete. They still exist only if a crash interrupted their removal.
    let start = files.iter().rposition(|(header, ..)| header.reset).unwrap_or(0);
    for (_, path, _) in files.drain(..start) {
        disk.remove_file(&path).map_err(|source| io_error("remove", &path, source))?;
        disk.sync_dir(dir).map_err(|source| io_error("sync directory", dir, source))?;
    }
    let Some((first, ..)) = files.first() else {
        let source = std::io::ErrorKind::NotFound.into();
        return Err(io_error("open the log in", dir, source));
    };
    let mut log = Recovered {
        segments: VecDeque::new(),
        previous: first.previous,
        locations: VecDeque::new(),
        hard_state: first.hard_state,
        next_frame: first.first_frame,
    };
    let count = files.len();
    for (position, (header, path, file)) in files.into_iter().enumerate() {
        check_continuity(&mut log, &header, &path)?;
        let segment = read_segment(&mut log, header, path, file, position + 1 == count)?;
        log.segments.push_back(segment);
    }
    Ok(log)
}

fn open_segment(
    disk: &dyn Disk,
    path: PathBuf,
    number: u64,
    identity: Identity,
) -> Result<(Header, PathBuf, Arc<dyn DiskFile>), LogError> {
    let file = disk.open(&path, false).map_err(|source| io_error("open", &path, source))?;
    let mut bytes = [0; HEADER_BYTES];
    let length = file.read_at(&mut bytes, 0).map_err(|source| io_error("read", &path, source))?;
    let corrupt = |detail| LogError::Corrupt { path: path.clone(), offset: 0, detail };
    let header = Header::decode(&bytes[..length]).map_err(corrupt)?;
    if header.identity != identity {
        return Err(LogError::IdentityMismatch { path, found: header.identity, expected: identity });
    }
    if header.file != number {
        return Err(corrupt(format!("the file number in the header, {}, does not match the name", header.file)));
    }
    Ok((header, path, file))
}

/// Checks that a file continues the log recovered so far, and drops the entries that the file replaces.
fn check_continuity(log: &mut Recovered, header: &Header, path: &Path) -> Result<(), LogError> {
    let corrupt = |detail: String| Err(LogError::Corrupt { path: path.to_path_buf(), offset: 0, detail });
    let Some(preceding) = log.segments.back() else { return Ok(()) };
    if header.file != preceding.header.file + 1 {
        return corrupt(format!("the preceding file, number {}, is missing", header.file - 1));
    }
    if header.first_frame != log.next_frame {
        return corrupt(format!(
            "the file starts with frame {}, but the preceding files end with frame {}",
            header.first_frame,
            log.next_frame - 1
        ));
    }
    match header.previous.index.0.checked_sub(log.previous.index.0) {
        Some(keep) => log.locations.truncate(usize::try_from(keep).unwrap_or(usize::MAX)),
        // The file truncates the log back into a segment that compaction has since removed.
        None => {
            log.locations.clear();
            log.previous = header.previous;
        }
    }
    if log.last() != header.previous || log.hard_state != header.hard_state {
        return corrupt(format!(
            "the file continues from entry {} and {:?}, but the preceding files end with entry {} and {:?}",
            header.previous,
            header.hard_state,
            log.last(),
            log.hard_state
        ));
    }
    Ok(())
}

/// Reads all frames of a file into `log`, and truncates a torn frame at the end of the last file.
fn read_segment(
    log: &mut Recovered,
    header: Header,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    is_last: bool,
) -> Result<Segment, LogError> {
    let mut bytes = vec![0; file.len().map_err(|source| io_error("get the size of", &path, source))? as usize];
    file.read_exact_at(&mut bytes, 0).map_err(|source| io_error("read", &path, source))?;
    let bytes = Bytes::from(bytes);
    let mut last_frame = HEADER_BYTES;
    let mut end = HEADER_BYTES;
    while let Some(next) = read_frame(log, &header, &path, &bytes, end)? {
        last_frame = end;
        end = next;
    }
    let rest = &bytes[end..];
    let mut length = bytes.len();
    if rest.iter().any(|byte| *byte != 0) {
        let corrupt =
            |detail: &str| Err(LogError::Corrupt { path: path.clone(), offset: end as u64, detail: detail.into() });
        if !is_last || has_later_frame(rest, header.salt, log.next_frame) {
            return corrupt("an invalid frame is followed by acknowledged data");
        }
        if !format::may_be_torn(rest, end as u64, FrameHeader::decode(rest, header.salt)) {
            return corrupt("the last frame was written completely but is invalid");
        }
        tracing::warn!(file = %path.display(), offset = end, bytes = rest.len(), "truncating a torn Raft log frame");
        file.set_len(end as u64).map_err(|source| io_error("truncate", &path, source))?;
        length = end;
    }
    if is_last {
        // The recovered frames count as durable from now on, and no remnant of a torn frame may follow a new frame, so
        // sync the file. Rewrite the last frame first, because it may never have reached the disk: the process may have
        // been killed before the sync, or the sync may have failed, after which the kernel treats the pages as clean.
        let rewritten = match last_frame < end {
            true => file.write_all_at(&mut [IoSlice::new(&bytes[last_frame..end])], last_frame as u64),
            false => Ok(()),
        };
        rewritten.and_then(|()| file.sync_data()).map_err(|source| io_error("sync", &path, source))?;
    }
    Ok(Segment::recovered(header, path, file, end as u64, length as u64))
}

/// Adds the frame at offset `start` to `log` and returns its end offset, or `None` if there is no complete, valid frame
/// at that offset.
fn read_frame(
    log: &mut Recovered,
    file: &Header,
    path: &Path,
    bytes: &Bytes,
    start: usize,
) -> Result<Option<usize>, LogError> {
    let Some(header) = FrameHeader::decode(&bytes[start..], file.salt) else { return Ok(None) };
    let Some(frame) = bytes.get(start..start + header.bytes) else { return Ok(None) };
    // If only the closing byte is missing, the record checksums determine whether the frame is complete.
    if header.number != log.next_frame || !matches!(frame.last(), Some(&(format::CLOSING | 0))) {
        return Ok(None);
    }
    let corrupt =
        |offset: usize, detail: String| LogError::Corrupt { path: path.to_path_buf(), offset: offset as u64, detail };
    let mut records = Vec::new();
    let mut offset = start + FRAME_HEADER_BYTES;
    for _ in 0..header.records {
        match format::decode_record(&bytes.slice(offset..start + header.bytes), file.salt) {
            None => return Ok(None),
            Some(Err(detail)) => return Err(corrupt(offset, detail)),
            Some(Ok((record, length))) => {
                records.push((offset, length, record));
                offset += length;
            }
        }
    }
    let padding = &bytes[offset..start + header.bytes - 1];
    if padding.len() >= ALIGNMENT || padding.iter().any(|byte| *byte != 0) {
        return Ok(None);
    }
    for (offset, length, record) in records {
        match record {
            Record::HardState(state) => log.hard_state = state,
            Record::Entry(entry) => {
                if entry.id.index != log.last().index.next() || entry.id.term < log.last().term {
                    return Err(corrupt(
                        offset,
                        format!("entry {} is out of order after entry {}", entry.id, log.last()),
                    ));
                }
                log.locations.push_back(EntryLocation {
                    term: entry.id.term,
                    file: file.file,
                    offset: offset as u32,
                    bytes: length as u32,
                });
            }
        }
    }
    log.next_frame += 1;
    Ok(Some(start + header.bytes))
}

/// Returns whether `rest` contains the header of a frame with a number above `number`. Such a frame proves that frame
/// `number` was durable, because frames are written one at a time.
fn has_later_frame(rest: &[u8], salt: u32, number: u64) -> bool {
    let starts = (ALIGNMENT..rest.len()).step_by(ALIGNMENT);
    starts.filter_map(|offset| FrameHeader::decode(&rest[offset..], salt)).any(|frame| frame.number > number)
}
