//! Converts jobs to the records that one batch appends to one segment. Only the final write accesses the disk.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::checksum::combine_windows;
use ozone_common::env::DiskFile;
use ozone_common::id::BlockId;

use crate::format::record::{Header, Kind, fill_length, transaction_words};
use crate::replica_state::{OpenBlock, Replica};
use crate::types::Durability;
use crate::volume::write_queue::{Callback, Job};

/// The callback of a job. A seal returns the block length; other jobs return no value.
pub(super) enum JobCallback {
    Unit(Callback),
    Length(Callback<u64>),
}

/// The state of a job while its batch is processed.
pub(super) struct BatchEntry {
    pub replica: Arc<Replica>,
    pub callback: JobCallback,
    /// The job's result: the block length for a seal, and 0 for other jobs.
    pub outcome: Result<u64, Error>,
    /// Whether the job's records were added to the batch.
    pub planned: bool,
    /// Whether the job is counted in the replica's `in_flight`.
    pub in_flight: bool,
    /// The block that becomes final if the job succeeds.
    pub finished_block: Option<BlockId>,
    /// The block of a `Put` whose id is released for reuse if the job fails.
    pub reserved_id: Option<BlockId>,
    /// Whether the id of a `Put` was seen before, so that the block may already have a row.
    pub seen_before: bool,
    pub open: Option<Arc<OpenBlock>>,
    /// For a chunk, the length of the block after a successful write.
    pub written_to: Option<u64>,
}

impl BatchEntry {
    /// Creates the entry of a job, dropping its payload.
    pub(super) fn new(job: Job) -> Self {
        let replica = job.replica().clone();
        let mut entry = Self {
            replica,
            callback: JobCallback::Unit(Box::new(|_| ())),
            outcome: Ok(0),
            planned: false,
            in_flight: true,
            finished_block: None,
            reserved_id: None,
            seen_before: false,
            open: None,
            written_to: None,
        };
        match job {
            Job::Put { block, seen_before, done, .. } => {
                entry.callback = JobCallback::Unit(done);
                entry.seen_before = seen_before;
                entry.reserved_id = (!seen_before).then_some(block);
            }
            Job::Chunk { open, offset, data, done, .. } => {
                entry.callback = JobCallback::Unit(done);
                entry.written_to = Some(offset + data.len() as u64);
                entry.open = Some(open);
            }
            Job::Finish { open, done, .. } => {
                entry.callback = JobCallback::Unit(done);
                entry.finished_block = Some(open.id);
            }
            Job::Seal { seal, done, .. } => {
                entry.callback = JobCallback::Length(done);
                entry.finished_block = seal.length.map(|_| seal.block);
            }
            Job::Delete { done, .. } | Job::Discard { done, .. } | Job::End { done, .. } => {
                entry.callback = JobCallback::Unit(done);
                entry.in_flight = false;
            }
        }
        entry
    }

    /// Creates the entry of a job that is rejected with `error`.
    pub(super) fn rejected(job: Job, error: Error) -> Self {
        Self { outcome: Err(error), ..Self::new(job) }
    }
}

enum Part {
    Arena(Range<usize>),
    Payload(Bytes),
}

/// The records that one batch appends to one segment.
pub(super) struct SegmentBatch {
    pub replica: Arc<Replica>,
    pub number: u32,
    pub paged: bool,
    pub file: Arc<dyn DiskFile>,
    /// Position of the batch's first record.
    pub start: u64,
    /// Position after the batch's last record, at which the next batch starts.
    pub end: u64,
    /// Number of bytes of the segment that were durable when the batch was planned.
    durable_to: u64,
    /// Buffer for the encoded headers and padding.
    arena: Vec<u8>,
    parts: Vec<Part>,
    /// The records, each with the index of its [`BatchEntry`].
    pub records: Vec<(Header, usize)>,
    /// Whether any job requires a sync.
    pub needs_sync: bool,
    /// Whether the batch was rejected because the disk is full.
    pub rejected: bool,
    /// Position at which the last part ends. It can be less than `end`, because records start at multiples of 8.
    filled: u64,
}

impl SegmentBatch {
    pub(super) fn new(
        replica: Arc<Replica>,
        number: u32,
        paged: bool,
        file: Arc<dyn DiskFile>,
        start: u64,
        durable_to: u64,
    ) -> Self {
        Self {
            replica,
            number,
            paged,
            file,
            start,
            end: start,
            durable_to,
            arena: Vec::new(),
            parts: Vec::new(),
            records: Vec::new(),
            needs_sync: false,
            rejected: false,
            filled: start,
        }
    }

    /// Adds the records of a job and returns its entry. For a seal, `seal` contains the resulting length and the
    /// record.
    pub(super) fn add_job(&mut self, index: usize, job: Job, seal: Option<(u64, Header)>) -> BatchEntry {
        match &job {
            Job::Put { block, epoch, crcs, data, durability, .. } => {
                self.needs_sync |= *durability == Durability::Disk;
                let crc = combine_windows(crcs, data.len() as u64);
                let header = self.data_header(Kind::Put, *epoch, *block, 0, data, crcs.clone(), crc);
                self.add(index, header, Some(data));
            }
            Job::Chunk { open, offset, crcs, block_crc, data, .. } => {
                let header =
                    self.data_header(Kind::Chunk, open.epoch, open.id, *offset as u32, data, crcs.clone(), *block_crc);
                self.add(index, header, Some(data));
            }
            Job::Finish { open, length, .. } => {
                self.needs_sync |= open.durability == Durability::Disk;
                let mut header = self.header(Kind::Finish, open.epoch, open.id, *length as u32);
                header.block_crc = open.state.lock().crc;
                self.add(index, header, None);
            }
            Job::Seal { .. } => self.needs_sync = true,
            Job::Delete { ranges, transaction, .. } => {
                self.needs_sync = true;
                for range in ranges {
                    let Some(first) = self.replica.id.block(range.first) else { continue };
                    let mut header = self.header(Kind::Tombstone, 0, first, range.count);
                    header.words = transaction_words(*transaction);
                    self.add(index, header, None);
                }
            }
            Job::Discard { blocks, .. } => {
                self.needs_sync = true;
                for block in blocks {
                    let header = self.header(Kind::Discard, 0, *block, 0);
                    self.add(index, header, None);
                }
            }
            Job::End { .. } => {}
        }
        let mut entry = BatchEntry { planned: true, ..BatchEntry::new(job) };
        if let Some((length, template)) = seal {
            let header = Header { segment: self.number, position: self.end, durable_to: self.durable_to, ..template };
            self.add(index, header, None);
            entry.outcome = Ok(length);
        }
        entry
    }

    fn header(&self, kind: Kind, epoch: u32, block: BlockId, length: u32) -> Header {
        Header {
            kind,
            paged: false,
            epoch,
            block,
            offset: 0,
            length,
            durable_to: self.durable_to,
            position: self.end,
            segment: self.number,
            block_crc: 0,
            words: Vec::new(),
        }
    }

    fn data_header(
        &self,
        kind: Kind,
        epoch: u32,
        block: BlockId,
        offset: u32,
        data: &Bytes,
        words: Vec<u32>,
        block_crc: u32,
    ) -> Header {
        let header = self.header(kind, epoch, block, data.len() as u32);
        Header { paged: self.paged, offset, words, block_crc, ..header }
    }

    fn add(&mut self, index: usize, header: Header, payload: Option<&Bytes>) {
        self.append(&header, payload);
        self.records.push((header, index));
    }

    /// Pads the batch to the next page boundary, because bulk segments are written in whole pages.
    fn fill_page(&mut self) {
        if let Some(length) = fill_length(self.end) {
            let replica = self.replica.id;
            let position = self.end;
            self.append(
                &Header::for_segment(Kind::Fill, replica, self.number, position, self.durable_to, length),
                None,
            );
        }
        // Add the zeros of the `Fill` record, or the alignment after a payload that ends just before the page boundary.
        self.pad_to(self.end);
    }

    fn append(&mut self, header: &Header, payload: Option<&Bytes>) {
        self.pad_to(header.position);
        let from = self.arena.len();
        header.encode(&mut self.arena);
        self.add_arena(from);
        self.filled = header.payload_start();
        if let Some(payload) = payload.filter(|payload| !payload.is_empty()) {
            self.parts.push(Part::Payload(payload.clone()));
            self.filled += payload.len() as u64;
        }
        self.end = header.end();
    }

    fn pad_to(&mut self, position: u64) {
        let from = self.arena.len();
        self.arena.resize(from + (position - self.filled) as usize, 0);
        self.add_arena(from);
        self.filled = position;
    }

    /// Adds the arena's bytes starting at `from` as a part. Adjacent arena ranges are merged into one slice.
    fn add_arena(&mut self, from: usize) {
        let to = self.arena.len();
        match self.parts.last_mut() {
            Some(Part::Arena(last)) if last.end == from => last.end = to,
            _ if from < to => self.parts.push(Part::Arena(from..to)),
            _ => {}
        }
    }

    /// Writes all records, in a single system call if the kernel accepts them at once.
    pub(super) fn write(&mut self) -> io::Result<()> {
        if self.paged {
            self.fill_page();
        }
        let mut slices: Vec<IoSlice<'_>> = self
            .parts
            .iter()
            .map(|part| match part {
                Part::Arena(range) => IoSlice::new(self.arena.get(range.clone()).unwrap_or_default()),
                Part::Payload(bytes) => IoSlice::new(bytes),
            })
            .collect();
        self.file.write_all_at(&mut slices, self.start)
    }
}
