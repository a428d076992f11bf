//! Group commit. Each writer thread takes the queued jobs, appends their records, syncs them together, updates the
//! index and calls the jobs' callbacks.
//!
//! ```text
//!  jobs ─▶ plan the records of each segment ─▶ one vectored write per segment ─▶ one fdatasync per segment
//!       ─▶ one index batch ─▶ callbacks
//! ```
//! ORDER: write the segment, then the index, then respond. If index rows are lost, recovery replays their records. A
//! power failure can also lose the record of an existing row, but only if the write did not ask for `Durability::Disk`.
//! Recovery detects this by comparing the index's coverage of a segment with the segment's contents.
//!
//! If a write fails because the disk is full, the writer thread truncates the partial write and rejects the jobs. Any
//! other failed write, and every failed sync, takes the volume out of use.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IoSlice};
use std::sync::Arc;

use ozone_common::env::DiskFile;
use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode};
use ozone_rpc::batching::defer_wakeups;

use super::registry::Shared;
use super::write_batch::{BatchEntry, JobCallback, SegmentBatch};
use super::zero_fill::ZeroFill;
use crate::disk_error::is_full;
use crate::format::record::{Header, Kind, SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES, SegmentHeader, fill_length};
use crate::index::edit::Edit;
use crate::replica_state::{OpenBlock, Replica};
use crate::segment::write_end;
use crate::volume::DiskVolume;
use crate::volume::pressure::{Pressure, small_segment_bytes};
use crate::volume::write_queue::Job;

/// Maximum number of payload bytes in one batch.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// Maximum number of jobs in one batch.
const BATCH_JOBS_MAX: usize = 1024;
/// Length at which a bulk segment is ended. For small-record segments, see [`small_segment_bytes`].
const BULK_SEGMENT_BYTES: u64 = 1 << 30;
/// Number of unsynced bytes at which a segment is synced anyway, so that the sync at the end of a block is short.
const UNSYNCED_MAX: u64 = 32 << 20;
/// LIMIT: maximum number of segment files that a writer thread keeps open for appending.
const FILES_MAX: usize = 64;

const _: () = assert!(BULK_SEGMENT_BYTES + 2 * BATCH_BYTES_MAX as u64 <= SEGMENT_BYTES_MAX);

/// The segment to which a writer thread appends a replica's records.
struct ActiveSegment {
    number: u32,
    /// `None` while the file is closed to save file descriptors. The whole segment is durable in that case.
    file: Option<Arc<dyn DiskFile>>,
    /// Position of the next record.
    length: u64,
    /// Number of bytes that are durable.
    synced: u64,
    zeros: ZeroFill,
    /// The value of [`SegmentWriter::tick`] at the last use, for closing the least recently used files.
    last_used: u64,
}

/// One of a volume's two writer threads: one writes small records, the other bulk data. It is the only appender of the
/// segments in `active`.
pub(crate) struct SegmentWriter {
    shared: Arc<Shared>,
    pub(crate) volume: Arc<DiskVolume>,
    /// Whether this is the bulk writer thread, whose payloads are page-aligned.
    paged: bool,
    active: HashMap<ContainerId, ActiveSegment>,
    tick: u64,
}

impl SegmentWriter {
    pub(crate) fn new(shared: Arc<Shared>, volume: Arc<DiskVolume>, paged: bool) -> Self {
        Self { shared, volume, paged, active: HashMap::new(), tick: 0 }
    }

    /// Processes batches until the queue is closed and empty, and then ends all active segments.
    pub(crate) fn run(mut self) {
        let volume = self.volume.clone();
        let queue = if self.paged { &volume.bulk_queue } else { &volume.small_queue };
        while let Some(jobs) = queue.take(BATCH_BYTES_MAX, BATCH_JOBS_MAX) {
            self.process_batch(jobs);
        }
        self.end_all();
    }

    /// Processes one batch on the calling test's thread. Returns false if the queue was empty.
    #[cfg(test)]
    pub(crate) fn run_once(&mut self) -> bool {
        let queue = if self.paged { &self.volume.bulk_queue } else { &self.volume.small_queue };
        let jobs = queue.take_now(BATCH_BYTES_MAX, BATCH_JOBS_MAX);
        let has_jobs = !jobs.is_empty();
        if has_jobs {
            self.process_batch(jobs);
        }
        has_jobs
    }

    /// Ends all active segments, so that the next startup has nothing to recover.
    pub(crate) fn end_all(&mut self) {
        if self.volume.check().is_err() {
            return;
        }
        let mut containers: Vec<ContainerId> = self.active.keys().copied().collect();
        containers.sort_unstable();
        for container in containers {
            let Some(replica) = self.shared.get(container) else { continue };
            if let Err(error) = self.end_segment(&replica) {
                tracing::error!(%container, %error, "failed to end a segment; the next startup will recover it");
            }
        }
    }

    fn process_batch(&mut self, jobs: Vec<Job>) {
        let volume = self.volume.clone();
        // Track the whole batch as one disk operation, so that a hang in the index is detected too.
        let io_guard = volume.io_tracker.begin();
        let mut batches = BTreeMap::new();
        let mut entries = Vec::with_capacity(jobs.len());
        for job in jobs {
            self.plan(&mut batches, &mut entries, job);
        }
        let outcome = self.commit(&mut batches, &mut entries);
        if let Err(error) = outcome {
            self.shared.handle_disk_error(&self.volume, &error);
            for entry in entries.iter_mut().filter(|entry| entry.outcome.is_ok() && entry.planned) {
                entry.outcome = Err(error.clone());
            }
        }
        drop(io_guard);
        // Each connection sends its responses in one write.
        defer_wakeups(|| entries.into_iter().for_each(|entry| self.complete_job(entry)));
    }

    // ---- planning

    fn plan(&mut self, batches: &mut BTreeMap<ContainerId, SegmentBatch>, entries: &mut Vec<BatchEntry>, job: Job) {
        let index = entries.len();
        if let Err(error) = self.volume.check() {
            return entries.push(BatchEntry::rejected(job, error));
        }
        let replica = job.replica().clone();
        if let Job::End { .. } = job {
            let outcome = self.end_segment(&replica);
            if let Err(error) = &outcome {
                self.shared.handle_disk_error(&self.volume, error);
            }
            let mut entry = BatchEntry::new(job);
            entry.outcome = outcome.map(|()| 0);
            return entries.push(entry);
        }
        let seal = match &job {
            Job::Seal { seal, .. } => match super::seal::plan(&self.volume, &replica, seal) {
                // Nothing to write.
                Ok((length, None)) => {
                    let mut entry = BatchEntry::new(job);
                    entry.outcome = Ok(length);
                    return entries.push(entry);
                }
                Ok((length, Some(header))) => Some((length, header)),
                Err(error) => return entries.push(BatchEntry::rejected(job, error)),
            },
            Job::Chunk { open, .. } | Job::Finish { open, .. } => {
                let failed = open.state.lock().failed.clone();
                match failed {
                    Some(error) => return entries.push(BatchEntry::rejected(job, error)),
                    None => None,
                }
            }
            _ => None,
        };
        let batch = match batches.entry(replica.id) {
            std::collections::btree_map::Entry::Occupied(batch) => batch.into_mut(),
            std::collections::btree_map::Entry::Vacant(vacant) => match self.start_segment_batch(&replica) {
                Ok(batch) => vacant.insert(batch),
                Err(error) => {
                    if let Job::Chunk { open, .. } = &job {
                        open.state.lock().failed = Some(error.clone());
                    }
                    return entries.push(BatchEntry::rejected(job, error));
                }
            },
        };
        entries.push(batch.add_job(index, job, seal));
    }

    /// Prepares the replica and its active segment for appending, and returns an empty batch for that segment.
    fn start_segment_batch(&mut self, replica: &Arc<Replica>) -> Result<SegmentBatch, Error> {
        self.shared.ensure_on_disk(&self.volume, replica)?;
        let limit = if self.paged { BULK_SEGMENT_BYTES } else { small_segment_bytes(self.volume.capacity()) };
        if self.active.get(&replica.id).is_some_and(|segment| segment.length >= limit) {
            self.end_segment(replica).inspect_err(|error| self.shared.handle_disk_error(&self.volume, error))?;
        }
        self.tick += 1;
        let tick = self.tick;
        if !self.active.contains_key(&replica.id) {
            let segment = self.new_segment(replica)?;
            self.active.insert(replica.id, segment);
            self.close_idle_files();
        }
        let volume = &self.volume;
        let paged = self.paged;
        let segment = self.active.get_mut(&replica.id).ok_or_else(|| Error::internal("active segment not found"))?;
        segment.last_used = tick;
        let file = match &segment.file {
            Some(file) => file.clone(),
            None => {
                let open = open_for_append(volume, replica, segment.number, paged);
                let file = open.map_err(|error| volume.write_error("reopen a segment", &error))?;
                segment.file.insert(file).clone()
            }
        };
        Ok(SegmentBatch::new(replica.clone(), segment.number, paged, file, segment.length, segment.synced))
    }

    fn new_segment(&self, replica: &Arc<Replica>) -> Result<ActiveSegment, Error> {
        let number = replica.totals.lock().add_segment(self.paged, true);
        let path = replica.segment_path(number, self.paged);
        let head = initial_bytes(replica.id, number, self.paged);
        let create = || -> io::Result<Arc<dyn DiskFile>> {
            self.volume.disk.open(&path, true)?.write_all_at(&mut [IoSlice::new(&head)], 0)?;
            // The directory entry must be durable before any write to the file is acknowledged.
            self.volume.disk.sync_dir(&replica.dir)?;
            open_for_append(&self.volume, replica, number, self.paged)
        };
        let file = create().map_err(|error| {
            replica.totals.lock().segments.remove(&number);
            let error = self.volume.write_error("create a segment", &error);
            self.shared.handle_disk_error(&self.volume, &error);
            // At worst, an empty file remains, which recovery removes.
            if error.code == ErrorCode::DiskFull
                && let Err(error) = self.volume.disk.remove_file(&path)
            {
                tracing::debug!(%error, "failed to remove an empty segment file");
            }
            error
        })?;
        let length = head.len() as u64;
        let zeros = ZeroFill::default();
        self.volume.update_segment(replica, number, |segment| segment.file.length = length);
        Ok(ActiveSegment { number, file: Some(file), length, synced: 0, zeros, last_used: self.tick })
    }

    /// Syncs and closes the least recently used files if more than [`FILES_MAX`] are open.
    fn close_idle_files(&mut self) {
        let open = self.active.iter().filter(|(_, segment)| segment.file.is_some());
        let mut idle: Vec<(u64, ContainerId)> =
            open.map(|(container, segment)| (segment.last_used, *container)).collect();
        if idle.len() <= FILES_MAX {
            return;
        }
        idle.sort_unstable();
        for (_, container) in idle.into_iter().take(FILES_MAX / 4) {
            let Some(segment) = self.active.get_mut(&container) else { continue };
            let Some(file) = &segment.file else { continue };
            if segment.synced < segment.length {
                if let Err(error) = file.sync_data() {
                    let error = self.volume.error(format_args!("failed to sync a segment: {error}"));
                    return self.shared.handle_disk_error(&self.volume, &error);
                }
                segment.synced = segment.length;
            }
            segment.file = None;
        }
    }

    // ---- committing

    /// Writes and syncs the planned records, and applies them to the index.
    ///
    /// # Errors
    /// Fails if the volume must be taken out of use. Jobs that are rejected because the disk is full get their error in
    /// `entries` instead.
    fn commit(
        &mut self,
        batches: &mut BTreeMap<ContainerId, SegmentBatch>,
        entries: &mut [BatchEntry],
    ) -> Result<(), Error> {
        batches.retain(|_, batch| !batch.records.is_empty());
        for batch in batches.values_mut() {
            self.write(batch, entries)?;
        }
        batches.retain(|_, batch| !batch.rejected);
        for batch in batches.values_mut() {
            self.sync(batch)?;
        }
        if batches.is_empty() {
            return Ok(());
        }
        let mut edit = self.volume.index.edit();
        for batch in batches.values() {
            for (header, entry) in &batch.records {
                let Some(entry) = entries.get_mut(*entry) else { continue };
                if let Err(error) = Self::apply(&mut edit, batch, header, entry)? {
                    entry.outcome = Err(error);
                }
            }
            let segment = self.active.get(&batch.replica.id);
            let synced = segment.map_or(batch.start, |segment| segment.synced);
            edit.set_coverage(&batch.replica, batch.number, synced.min(batch.end), batch.end);
        }
        edit.commit()?;
        for SegmentBatch { replica, number, end, .. } in batches.values() {
            // The file may already be longer, because of its zeros.
            self.volume.update_segment(replica, *number, |segment| segment.file.length = segment.file.length.max(*end));
        }
        Ok(())
    }

    fn write(&mut self, batch: &mut SegmentBatch, entries: &mut [BatchEntry]) -> Result<(), Error> {
        let written = batch.write();
        let appended_bytes = batch.end - batch.start;
        match written {
            Ok(()) => {
                if let Some(segment) = self.active.get_mut(&batch.replica.id) {
                    segment.length = batch.end;
                }
                self.shared.written_bytes.increment(appended_bytes);
                Ok(())
            }
            Err(error) if is_full(&error) => {
                let disk_full = self.volume.write_error("append to a segment", &error);
                // Truncate the partial write, so that the batch leaves no trace.
                if let Err(error) = batch.file.set_len(batch.start) {
                    return Err(self
                        .volume
                        .error(format_args!("failed to truncate a segment on a full disk: {error}")));
                }
                self.volume.update_segment(&batch.replica, batch.number, |segment| segment.file.length = batch.start);
                for (_, entry) in &batch.records {
                    if let Some(entry) = entries.get_mut(*entry) {
                        entry.outcome = Err(disk_full.clone());
                    }
                }
                batch.rejected = true;
                Ok(())
            }
            Err(error) => Err(self.volume.error(format_args!("failed to append to a segment: {error}"))),
        }
    }

    fn sync(&mut self, batch: &SegmentBatch) -> Result<(), Error> {
        let Some(segment) = self.active.get_mut(&batch.replica.id) else { return Ok(()) };
        if batch.needs_sync || batch.end - segment.synced >= UNSYNCED_MAX {
            if !self.paged && self.volume.pressure() == Pressure::None {
                let length_max = small_segment_bytes(self.volume.capacity());
                match segment.zeros.extend(&*batch.file, batch.end - batch.start, batch.end, length_max) {
                    Err(error) if !is_full(&error) => {
                        return Err(self.volume.error(format_args!("failed to extend a segment: {error}")));
                    }
                    Ok(false) => {}
                    // The zeros only speed up later syncs, so a full disk does without the rest of them.
                    Ok(true) | Err(_) => {
                        let length = batch.file.len();
                        let length =
                            length.map_err(|error| self.volume.io_error("get the size of a segment", &error))?;
                        self.volume.update_segment(&batch.replica, batch.number, |it| it.file.length = length);
                    }
                }
            }
            let started = self.shared.clock.boot();
            batch
                .file
                .sync_data()
                .map_err(|error| self.volume.error(format_args!("failed to sync a segment: {error}")))?;
            self.shared.sync_seconds.record(self.shared.clock.boot().saturating_sub(started));
            segment.synced = batch.end;
        }
        Ok(())
    }

    /// Applies a record to the index. The inner error fails only the job; the outer error fails the volume.
    fn apply(
        edit: &mut Edit<'_>,
        batch: &SegmentBatch,
        header: &Header,
        entry: &BatchEntry,
    ) -> Result<Result<(), Error>, Error> {
        let replica = &batch.replica;
        let block = header.block;
        let applied = match header.kind {
            Kind::Put if entry.seen_before => {
                let before = edit.row_after_superseding(replica, header)?;
                match before {
                    Some(row) if row.is_final || row.promised > header.epoch => false,
                    before => edit.put_unless_deleted(replica, header, before)?,
                }
            }
            // Deletes go through the other writer thread, so the block may have been deleted since it was queued.
            Kind::Put if batch.paged => edit.put_unless_deleted(replica, header, None)?,
            Kind::Put => {
                edit.put(replica, header, None);
                true
            }
            Kind::Chunk => edit.chunk(replica, header)?,
            Kind::Finish => edit.finish(replica, header)?,
            Kind::Seal => edit.seal(replica, header)?,
            Kind::Promise => {
                edit.promise(replica, header)?;
                true
            }
            Kind::Tombstone => {
                edit.tombstone(replica, header)?;
                true
            }
            Kind::Discard => {
                edit.discard(replica, header)?;
                true
            }
            Kind::End | Kind::Fill => true,
        };
        let deleted = || Error::new(ErrorCode::BlockDeleted, format!("block {block} was deleted during the write"));
        Ok(if applied { Ok(()) } else { Err(deleted()) })
    }

    /// Updates the state of the job's block and replica according to its outcome, and calls its callback.
    fn complete_job(&self, entry: BatchEntry) {
        let BatchEntry { replica, callback, outcome, open, finished_block, written_to, in_flight, .. } = entry;
        let is_idle = {
            let mut state = replica.state.lock();
            if in_flight {
                state.in_flight -= 1;
            }
            if let (Some(block), true) = (finished_block, outcome.is_ok()) {
                state.writing.remove(&block.local());
            }
            if let (Some(block), Err(_)) = (entry.reserved_id, &outcome) {
                state.release_id(block);
            }
            state.in_flight == 0
        };
        if let Some(open) = open {
            update_open_block(&open, &outcome, written_to);
        }
        if is_idle {
            self.shared.schedule_close_or_removal(&replica);
        }
        self.shared.report_if_resized(&replica);
        match callback {
            JobCallback::Unit(done) => done(outcome.map(|_| ())),
            JobCallback::Length(done) => {
                // Reclaim the space of any data that the seal truncated.
                self.shared.schedule_reclaim(replica.id);
                done(outcome);
            }
        }
    }

    /// Syncs a replica's active segment and appends an `End` record.
    fn end_segment(&mut self, replica: &Arc<Replica>) -> Result<(), Error> {
        let Some(active) = self.active.get_mut(&replica.id) else { return Ok(()) };
        let volume = &self.volume;
        let write_error = |error: io::Error| volume.write_error("end a segment", &error);
        let file = match &active.file {
            Some(file) if !self.paged => file.clone(),
            // An `End` record is not a whole page, so it cannot be written with direct I/O.
            _ => volume.disk.open(&replica.segment_path(active.number, self.paged), false).map_err(write_error)?,
        };
        // ORDER: remove the zeros durably first, because an `End` record must be the end of its file.
        if active.zeros.trim(&*file, active.length).map_err(write_error)? || active.synced < active.length {
            file.sync_data().map_err(|error| volume.error(format_args!("failed to sync a segment: {error}")))?;
            active.synced = active.length;
        }
        let number = active.number;
        let length = active.length;
        volume.update_segment(replica, number, |segment| segment.file.length = length);
        let end = write_end(&*file, replica.id, number, length).map_err(write_error)?;
        volume.update_segment(replica, number, |segment| (segment.active, segment.file.length) = (false, end));
        let mut edit = volume.index.edit();
        edit.set_coverage(replica, number, end, end);
        edit.commit()?;
        volume.account(replica);
        self.active.remove(&replica.id);
        self.volume.files.evict(replica.id, number);
        // The segment's dead space can be reclaimed from now on.
        self.shared.schedule_reclaim(replica.id);
        Ok(())
    }
}

/// Opens a segment for appending. Bulk segments use direct I/O, so that large payloads do not evict frequently read
/// data from the page cache.
fn open_for_append(volume: &DiskVolume, replica: &Replica, number: u32, paged: bool) -> io::Result<Arc<dyn DiskFile>> {
    let path = replica.segment_path(number, paged);
    if paged { volume.disk.open_direct(&path) } else { volume.disk.open(&path, false) }
}

/// Returns the initial bytes of a segment: its header, padded to a full page for a bulk segment.
fn initial_bytes(container: ContainerId, segment: u32, paged: bool) -> Vec<u8> {
    let mut bytes = SegmentHeader { container, segment, paged }.encode().to_vec();
    if paged && let Some(length) = fill_length(SEGMENT_HEADER_BYTES) {
        let fill = Header::for_segment(Kind::Fill, container, segment, SEGMENT_HEADER_BYTES, 0, length);
        fill.encode(&mut bytes);
        bytes.resize(fill.end() as usize, 0);
    }
    bytes
}

fn update_open_block(open: &OpenBlock, outcome: &Result<u64, Error>, written_to: Option<u64>) {
    let mut state = open.state.lock();
    match (outcome, written_to) {
        (Ok(_), Some(written)) => state.written = written,
        (Err(error), Some(_)) if state.failed.is_none() => state.failed = Some(error.clone()),
        _ => {}
    }
}
