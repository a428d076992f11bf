//! Reads the end of a log without changing it, for tools that inspect a member that may be running.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use ozone_common::env::Disk;

use super::format::{self, FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES, Header, Record};
use super::recover::file_numbers;
use super::segment::segment_path;
use super::{LogError, io_error};
use crate::core::{Entry, EntryId, Index};

/// Returns the consecutive entries that follow the index `after`. They end at the first entry that is missing or
/// incomplete, and the last ones may be uncommitted.
pub(crate) fn entries_after(disk: &dyn Disk, dir: &Path, after: Index) -> Result<Vec<Entry>, LogError> {
    let mut entries = BTreeMap::new();
    for number in file_numbers(disk, dir)? {
        let path = segment_path(dir, number);
        let bytes = match disk.read(&path) {
            Ok(bytes) => Bytes::from(bytes),
            // A snapshot has made the file obsolete.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(io_error("read", &path, error)),
        };
        let header = Header::decode(&bytes[..bytes.len().min(HEADER_BYTES)]);
        let header = header.map_err(|detail| LogError::Corrupt { path, offset: 0, detail })?;
        let first = if header.reset { 0 } else { header.previous.index.0 + 1 };
        entries.retain(|index, _| *index < first);
        let mut start = HEADER_BYTES;
        while let Some((records, end)) = frame_at(&bytes, start, header.salt) {
            for record in records {
                if let Record::Entry(entry) = record
                    && entry.id.index.0 > after.0
                {
                    entries.insert(entry.id.index.0, entry);
                }
            }
            start = end;
        }
    }
    let consecutive = entries.into_iter().zip(after.0 + 1..).take_while(|((index, _), expected)| index == expected);
    Ok(consecutive.map(|((_, entry), _)| entry).collect())
}

/// Returns the ID of the last complete entry, or of the entry that precedes an empty log.
pub(crate) fn last_entry(disk: &dyn Disk, dir: &Path) -> Result<EntryId, LogError> {
    // The header of each file names the entry that the file continues from, so the last file is enough.
    let missing = || io_error("open the log in", dir, io::ErrorKind::NotFound.into());
    let path = segment_path(dir, file_numbers(disk, dir)?.into_iter().max().ok_or_else(missing)?);
    let bytes = Bytes::from(disk.read(&path).map_err(|error| io_error("read", &path, error))?);
    let header = Header::decode(&bytes[..bytes.len().min(HEADER_BYTES)]);
    let header = header.map_err(|detail| LogError::Corrupt { path, offset: 0, detail })?;
    let mut last = header.previous;
    let mut start = HEADER_BYTES;
    while let Some((records, end)) = frame_at(&bytes, start, header.salt) {
        let entries =
            records.iter().filter_map(|record| if let Record::Entry(it) = record { Some(it.id) } else { None });
        last = entries.fold(last, |_, id| id);
        start = end;
    }
    Ok(last)
}

/// Returns the records and the end of the frame at `start`, or `None` if there is no complete frame.
fn frame_at(bytes: &Bytes, start: usize, salt: u32) -> Option<(Vec<Record>, usize)> {
    let header = FrameHeader::decode(bytes.get(start..)?, salt)?;
    let mut records = Vec::new();
    let mut offset = start + FRAME_HEADER_BYTES;
    let end = start + header.bytes;
    for _ in 0..header.records {
        let (record, length) = format::decode_record(&bytes.slice_ref(bytes.get(offset..end)?), salt)?.ok()?;
        records.push(record);
        offset += length;
    }
    (end > start).then_some((records, end))
}
