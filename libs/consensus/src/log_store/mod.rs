//! The durable Raft log. Entries and the hard state share one sequence of segment files, and each batch takes one write
//! and one fdatasync.
//!
//! ```text
//!  append(hard state, entries) ──▶ one frame ──▶ pwritev ──▶ fdatasync ──▶ durable
//!  00…1.log  00…2.log  00…3.log ◀─ active segment, preallocated with zeros
//!  └─ removed oldest first, once a snapshot covers all of its entries
//! ```
//!
//! - The active segment is filled with zeros ahead of its frames, so fdatasync does not have to persist a new block
//!   allocation or file length.
//! - A frame is written only after the previous frame is durable. After a crash, only the last frame can be torn. That
//!   frame was never acknowledged, so recovery truncates it. Any other invalid data is corruption of acknowledged
//!   entries, and recovery fails.
//! - To truncate a follower's conflicting entries, the store starts a new segment whose header names the last entry to
//!   keep.
//! - After a failed write or fdatasync, the state of the file's tail is unknown, so the store rejects all further
//!   appends.

mod format;
#[cfg(test)]
mod model_test;
mod recover;
mod segment;
pub(crate) mod tail;

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::env::{Disk, Rng};

use crate::core::{Entry, EntryId, HardState, Index, MemberId, Term};

use format::Header;
pub use format::VERSION as FORMAT_VERSION;
use segment::Segment;

/// An error of the log store. Every error except [`LogError::Full`] is fatal and stops the member.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed.
    #[error("failed to {attempted} `{}`: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb phrase.
        attempted: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The disk has no space for more entries. Nothing was written.
    #[error("no space left on the disk for the Raft log in `{}`", path.display())]
    Full {
        /// The log directory.
        path: PathBuf,
    },
    /// Acknowledged data is corrupt.
    #[error(
        "Raft log file `{}` is corrupt at byte {offset}: {detail}; do not modify the files; if the group has other \
         members, remove this member and add it again under a new ID; otherwise restore the whole data directory \
         from a backup",
        path.display()
    )]
    Corrupt {
        /// The corrupt file.
        path: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        detail: String,
    },
    /// A file belongs to another group or member.
    #[error("Raft log file `{}` belongs to {found}, not to {expected}", path.display())]
    IdentityMismatch {
        /// The file with the wrong identity.
        path: PathBuf,
        /// The identity in the file's header.
        found: Identity,
        /// The identity of this member.
        expected: Identity,
    },
    /// An earlier append failed, so the state of the log is unknown.
    #[error("the Raft log rejects writes because an earlier append failed")]
    Poisoned,
}

/// The group and member that own a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The group's ID.
    pub group: [u8; 16],
    /// The member's ID, which must not be 0.
    pub member: MemberId,
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "member {:016x} of group ", self.member.0)?;
        self.group.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The segment and preallocation sizes of a log.
#[derive(Clone, Copy, Debug)]
pub struct LogConfig {
    /// Target size of a segment in bytes. The store starts a new segment if the next frame would exceed it.
    pub segment_bytes: u64,
    /// Number of bytes that the store fills with zeros each time that it extends a segment.
    pub preallocate_bytes: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, preallocate_bytes: 512 << 10 }
    }
}

/// The term of an entry and the location of its record on disk.
#[derive(Clone, Copy)]
struct EntryLocation {
    term: Term,
    file: u64,
    offset: u32,
    bytes: u32,
}

/// The durable log of one member.
pub struct LogStore {
    disk: Arc<dyn Disk>,
    rng: Arc<dyn Rng>,
    dir: PathBuf,
    identity: Identity,
    config: LogConfig,
    /// The segments, oldest first. There is always at least one, and the last receives appends.
    segments: VecDeque<Segment>,
    /// The entry that precedes the first entry of `locations`.
    previous: EntryId,
    locations: VecDeque<EntryLocation>,
    hard_state: HardState,
    next_frame: u64,
    poisoned: bool,
}

impl LogStore {
    /// Returns whether the directory contains a log.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, LogError> {
        Ok(disk.exists(dir) && !recover::file_numbers(disk, dir)?.is_empty())
    }

    /// Creates an empty log whose first entry will follow `previous`.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    ///
    /// # Panics
    /// Panics if the directory already contains a log or the member ID is 0.
    pub fn create(
        disk: Arc<dyn Disk>,
        rng: Arc<dyn Rng>,
        dir: &Path,
        identity: Identity,
        config: LogConfig,
        previous: EntryId,
    ) -> Result<Self, LogError> {
        assert!(!Self::exists(&*disk, dir)?, "the directory must not contain a log yet");
        assert!(identity.member != MemberId(0), "member ID 0 is reserved");
        disk.create_dir_all(dir).map_err(|source| io_error("create directory", dir, source))?;
        let parent = dir.parent().unwrap_or(dir);
        disk.sync_dir(parent).map_err(|source| io_error("sync directory", parent, source))?;
        let mut log = Self {
            disk,
            rng,
            dir: dir.to_path_buf(),
            identity,
            config,
            segments: VecDeque::new(),
            previous,
            locations: VecDeque::new(),
            hard_state: HardState::default(),
            next_frame: 1,
            poisoned: false,
        };
        log.roll(previous, false)?;
        Ok(log)
    }

    /// Opens an existing log and truncates its last frame if that frame is torn.
    ///
    /// # Errors
    /// Fails if acknowledged data is corrupt, the files belong to another member or a disk operation fails.
    pub fn open(
        disk: Arc<dyn Disk>,
        rng: Arc<dyn Rng>,
        dir: &Path,
        identity: Identity,
        config: LogConfig,
    ) -> Result<Self, LogError> {
        let recovered = recover::recover(&disk, dir, identity)?;
        Ok(Self {
            disk,
            rng,
            dir: dir.to_path_buf(),
            identity,
            config,
            segments: recovered.segments,
            previous: recovered.previous,
            locations: recovered.locations,
            hard_state: recovered.hard_state,
            next_frame: recovered.next_frame,
            poisoned: false,
        })
    }

    /// Returns the most recently appended term and vote.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the ID of the entry that precedes the first readable entry.
    pub fn previous(&self) -> EntryId {
        self.previous
    }

    /// Returns the ID of the last entry, or [`LogStore::previous`] if the log is empty.
    pub fn last(&self) -> EntryId {
        match self.locations.back() {
            Some(location) => {
                EntryId { term: location.term, index: Index(self.previous.index.0 + self.locations.len() as u64) }
            }
            None => self.previous,
        }
    }

    /// Returns the term of the entry at `index`, or `None` if the log does not contain that index.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.previous.index {
            Some(self.previous.term)
        } else {
            self.location(index).map(|location| location.term)
        }
    }

    /// Returns the total size of the segment files in bytes.
    pub fn disk_bytes(&self) -> u64 {
        self.segments.iter().map(Segment::length).sum()
    }

    fn location(&self, index: Index) -> Option<&EntryLocation> {
        let position = index.0.checked_sub(self.previous.index.0 + 1)?;
        self.locations.get(usize::try_from(position).ok()?)
    }

    /// Reads the entries `from..=to`. The result is limited to `bytes_max`, but contains at least one entry unless the
    /// log has no entry at `from`.
    ///
    /// # Errors
    /// Fails if a disk read fails or an entry is corrupt.
    pub fn read(&self, from: Index, to: Index, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut index = from;
        while let Some(location) = self.location(index).filter(|_| index <= to) {
            bytes += location.bytes as usize;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            let segment = self.segment(location.file);
            let entry = segment.read(u64::from(location.offset), location.bytes as usize)?;
            if entry.id != (EntryId { term: location.term, index }) {
                let detail = format!("expected entry {}.{index}, found entry {}", location.term, entry.id);
                return Err(segment.corruption_error(u64::from(location.offset), detail));
            }
            entries.push(entry);
            index = index.next();
        }
        Ok(entries)
    }

    fn segment(&self, number: u64) -> &Segment {
        let first = self.segments[0].header.file;
        &self.segments[usize::try_from(number - first).expect("the number of segments fits in usize")]
    }

    fn active(&mut self) -> &mut Segment {
        self.segments.back_mut().expect("a log always has a segment")
    }

    /// Reserves disk space for an append of `entries` entries whose bodies total `body_bytes`. This lets the caller
    /// detect a full disk before it makes changes that it cannot undo.
    ///
    /// # Errors
    /// [`LogError::Full`] if the disk is full, in which case the log's contents are unchanged. Any other error is
    /// fatal.
    pub fn reserve(&mut self, body_bytes: usize, entries: usize) -> Result<(), LogError> {
        if self.poisoned {
            return Err(LogError::Poisoned);
        }
        let frame_bytes =
            format::FRAME_HEADER_BYTES + (entries + 2) * (format::RECORD_HEADER_BYTES + format::ALIGNMENT) + body_bytes;
        self.reserve_frame(frame_bytes as u64)
    }

    fn reserve_frame(&mut self, bytes: u64) -> Result<(), LogError> {
        let config = self.config;
        let active = self.active();
        if active.has_frames() && active.end() + bytes > config.segment_bytes {
            let last = self.last();
            self.roll(last, false)?;
        }
        let dir = self.dir.clone();
        self.active().preallocate(bytes, config.preallocate_bytes).map_err(|error| map_disk_full(error, &dir))
    }

    /// Appends a batch and makes it durable with one write and one fdatasync. The new entries replace any existing
    /// entries from their first index on.
    ///
    /// # Errors
    /// [`LogError::Full`] if the space was not reserved and the disk is full, in which case the batch was not written.
    /// Any other error is fatal, and the entries may or may not be durable.
    pub fn append(&mut self, hard_state: Option<HardState>, entries: &[Entry]) -> Result<(), LogError> {
        if self.poisoned {
            return Err(LogError::Poisoned);
        }
        if hard_state.is_none() && entries.is_empty() {
            return Ok(());
        }
        if let Some(first) = entries.first() {
            let last = self.last();
            assert!(
                first.id.index > self.previous.index && first.id.index <= last.index.next(),
                "appended entries must overlap or directly follow the log"
            );
            if first.id.index <= last.index {
                self.truncate_from(first.id.index)?;
            }
        }
        let bodies: Vec<_> = entries.iter().map(|entry| entry.payload.body()).collect();
        self.reserve(bodies.iter().map(bytes::Bytes::len).sum(), entries.len())?;
        let result = self.write_frame(hard_state, entries, &bodies);
        self.poisoned = result.is_err();
        result
    }

    fn write_frame(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[Entry],
        bodies: &[bytes::Bytes],
    ) -> Result<(), LogError> {
        let number = self.next_frame;
        let segment = self.segments.back_mut().expect("a log always has a segment");
        let salt = segment.header.salt;
        let state = hard_state.map(|state| format::hard_state_record(state, salt)).unwrap_or_default();
        let mut offset = segment.end() + (format::FRAME_HEADER_BYTES + state.len()) as u64;
        let mut locations = Vec::with_capacity(entries.len());
        let mut headers = Vec::with_capacity(entries.len());
        for (entry, body) in entries.iter().zip(bodies) {
            headers.push(format::record_header(entry.payload.kind(), entry.id, body, salt));
            let bytes = format::RECORD_HEADER_BYTES + body.len();
            locations.push(EntryLocation {
                term: entry.id.term,
                file: segment.header.file,
                offset: u32::try_from(offset).expect("a segment is smaller than 4 GiB"),
                bytes: u32::try_from(bytes).expect("a frame is smaller than 4 GiB"),
            });
            offset += bytes as u64;
        }
        let unpadded = (offset - segment.end()) as usize;
        let mut closing = [0; format::ALIGNMENT];
        let padding = format::closing_bytes(unpadded);
        closing[padding - 1] = format::CLOSING;
        let records = entries.len() as u32 + u32::from(hard_state.is_some());
        let header = format::FrameHeader { number, bytes: unpadded + padding, records };
        assert!(header.bytes <= format::FRAME_BYTES_MAX, "the batch exceeds the maximum frame size");
        let header_bytes = header.encode(salt);

        let mut slices = Vec::with_capacity(3 + 2 * entries.len());
        slices.push(IoSlice::new(&header_bytes));
        slices.push(IoSlice::new(&state));
        for (header, body) in headers.iter().zip(bodies) {
            slices.push(IoSlice::new(header));
            slices.push(IoSlice::new(body));
        }
        slices.push(IoSlice::new(&closing[..padding]));
        segment.append(&mut slices, header.bytes as u64)?;

        self.next_frame += 1;
        self.locations.extend(locations);
        if let Some(state) = hard_state {
            self.hard_state = state;
        }
        Ok(())
    }

    /// Starts a new segment if the active one is an eighth full, so that compaction can remove its entries sooner.
    ///
    /// # Errors
    /// [`LogError::Full`] if the disk is full, in which case the log is unchanged. Any other error is fatal.
    pub(crate) fn seal(&mut self) -> Result<(), LogError> {
        let bytes_min = self.config.segment_bytes / 8;
        let last = self.last();
        let active = self.active();
        if active.has_frames() && active.end() >= bytes_min { self.roll(last, false) } else { Ok(()) }
    }

    /// Returns the index of the last entry before the active segment.
    pub(crate) fn last_sealed(&self) -> Index {
        self.segments.back().map_or(Index::ZERO, |segment| segment.header.previous.index)
    }

    /// Durably removes the entry at `from` and all later entries.
    fn truncate_from(&mut self, from: Index) -> Result<(), LogError> {
        let keep = from.previous();
        let term = self.term_at(keep).expect("the caller checked that the preceding entry exists");
        self.roll(EntryId { term, index: keep }, false)?;
        self.locations.truncate((keep.0 - self.previous.index.0) as usize);
        Ok(())
    }

    /// Durably starts a new segment whose first entry will follow `previous`.
    fn roll(&mut self, previous: EntryId, reset: bool) -> Result<(), LogError> {
        let header = Header {
            identity: self.identity,
            file: self.segments.back().map_or(1, |segment| segment.header.file + 1),
            first_frame: self.next_frame,
            previous,
            hard_state: self.hard_state,
            salt: self.rng.next_u64() as u32,
            reset,
        };
        let segment =
            Segment::create(&*self.disk, &self.dir, header).map_err(|error| map_disk_full(error, &self.dir))?;
        self.segments.push_back(segment);
        Ok(())
    }

    /// Compacts the log by removing the oldest segments that contain no entry after `index`. The caller must not need
    /// any entry up to `index` afterwards.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub fn compact(&mut self, index: Index) -> Result<(), LogError> {
        let start_of = |position: usize| self.segments[position].header.previous;
        // Search from the newest segment, because a truncation can make a segment start before an older one. All
        // segments after the one found start after `index`.
        let first = (0..self.segments.len()).rev().find(|position| start_of(*position).index <= index).unwrap_or(0);
        let previous = start_of(first);
        for _ in 0..first {
            self.remove_oldest()?;
        }
        let removed = previous.index.0.saturating_sub(self.previous.index.0) as usize;
        self.locations.drain(..removed);
        self.previous = previous;
        Ok(())
    }

    /// Removes all entries and restarts the log after a snapshot whose last entry is `previous`.
    ///
    /// # Errors
    /// Fails if a disk operation fails or an earlier append failed.
    pub fn reset(&mut self, previous: EntryId) -> Result<(), LogError> {
        if self.poisoned {
            return Err(LogError::Poisoned);
        }
        self.roll(previous, true)?;
        self.locations.clear();
        self.previous = previous;
        while self.segments.len() > 1 {
            self.remove_oldest()?;
        }
        Ok(())
    }

    /// Removes the oldest segment.
    ///
    /// ORDER: Each removal is durable before the next one starts, so that a crash cannot leave a gap between segments.
    fn remove_oldest(&mut self) -> Result<(), LogError> {
        let Some(segment) = self.segments.pop_front() else { return Ok(()) };
        let path = segment.path();
        self.disk.remove_file(path).map_err(|source| io_error("remove", path, source))?;
        self.disk.sync_dir(&self.dir).map_err(|source| io_error("sync directory", &self.dir, source))
    }
}

fn io_error(attempted: &'static str, path: &Path, source: io::Error) -> LogError {
    LogError::Io { attempted, path: path.to_path_buf(), source }
}

/// Converts an out-of-space I/O error to [`LogError::Full`]. Use this only before any part of the batch is written.
fn map_disk_full(error: LogError, dir: &Path) -> LogError {
    match error {
        LogError::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => {
            LogError::Full { path: dir.to_path_buf() }
        }
        error => error,
    }
}
