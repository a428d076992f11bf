//! A segment, which is one file of the log.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::env::{Disk, DiskFile};

use super::format::{self, HEADER_BYTES, Header, Record};
use super::{LogError, io_error};
use crate::core::Entry;

/// The source buffer for preallocating a segment.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// An open segment file.
pub(super) struct Segment {
    pub header: Header,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// The offset at which the next frame will be written.
    end: u64,
    /// The file's length in bytes. The bytes from `end` on are zeros.
    length: u64,
}

/// Returns the path of the segment with the given number.
pub(super) fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:020}.log"))
}

impl Segment {
    /// Creates a segment file atomically and durably.
    pub fn create(disk: &dyn Disk, dir: &Path, header: Header) -> Result<Self, LogError> {
        let path = segment_path(dir, header.file);
        disk.write_atomic(&path, &header.encode()).map_err(|source| io_error("create", &path, source))?;
        let file = disk.open(&path, false).map_err(|source| io_error("open", &path, source))?;
        Ok(Self { header, path, file, end: HEADER_BYTES as u64, length: HEADER_BYTES as u64 })
    }

    /// Wraps a recovered file whose frames end at `end` and are followed by zeros up to `length`.
    pub fn recovered(header: Header, path: PathBuf, file: Arc<dyn DiskFile>, end: u64, length: u64) -> Self {
        Self { header, path, file, end, length }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn length(&self) -> u64 {
        self.length
    }

    pub fn end(&self) -> u64 {
        self.end
    }

    pub fn has_frames(&self) -> bool {
        self.end > HEADER_BYTES as u64
    }

    pub fn corruption_error(&self, offset: u64, detail: String) -> LogError {
        LogError::Corrupt { path: self.path.clone(), offset, detail }
    }

    /// Ensures that at least `bytes` zeros follow the last frame, extending the file to a multiple of `step` if
    /// necessary. The zeros become durable with the next frame.
    pub fn preallocate(&mut self, bytes: u64, step: u64) -> Result<(), LogError> {
        let needed = self.end + bytes;
        if needed <= self.length {
            return Ok(());
        }
        let length = needed.next_multiple_of(step.max(1));
        let mut offset = self.length;
        while offset < length {
            let count = ((length - offset) as usize).min(ZEROS.len());
            self.file
                .write_all_at(&mut [IoSlice::new(&ZEROS[..count])], offset)
                .map_err(|source| io_error("extend", &self.path, source))?;
            offset += count as u64;
        }
        self.length = length;
        Ok(())
    }

    /// Writes a frame of `bytes` bytes and makes it durable.
    pub fn append(&mut self, frame: &mut [IoSlice<'_>], bytes: u64) -> Result<(), LogError> {
        self.file.write_all_at(frame, self.end).map_err(|source| io_error("append to", &self.path, source))?;
        self.file.sync_data().map_err(|source| io_error("sync", &self.path, source))?;
        self.end += bytes;
        self.length = self.length.max(self.end);
        Ok(())
    }

    /// Reads and verifies the entry record of `bytes` bytes at `offset`.
    pub fn read(&self, offset: u64, bytes: usize) -> Result<Entry, LogError> {
        let mut buffer = vec![0; bytes];
        self.file.read_exact_at(&mut buffer, offset).map_err(|source| io_error("read", &self.path, source))?;
        match format::decode_record(&Bytes::from(buffer), self.header.salt) {
            Some(Ok((Record::Entry(entry), _))) => Ok(entry),
            Some(Ok((Record::HardState(_), _))) => {
                Err(self.corruption_error(offset, "expected an entry, found a hard state".into()))
            }
            Some(Err(detail)) => Err(self.corruption_error(offset, detail)),
            None => Err(self.corruption_error(offset, "checksum mismatch in an entry".into())),
        }
    }
}
