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

use super::registry::Shared;
use super::write_batch::{Answer, Entry, Group};
use crate::disk_error::is_full;
use crate::format::record::{Header, Kind, SEGMENT_BYTES_MAX, SEGMENT_HEAD_BYTES, SegmentHead, fill_length};
use crate::index::edit::Edit;
use crate::replica_state::{OpenBlock, Replica};
use crate::segment::write_end;
use crate::volume::DiskVolume;
use crate::volume::pressure::small_segment_bytes;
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
struct Tail {
    number: u32,
    /// `None` while the file is closed to save file descriptors. The whole segment is durable in that case.
    file: Option<Arc<dyn DiskFile>>,
    /// Position of the next record.
    length: u64,
    /// Number of bytes that are durable.
    synced: u64,
    /// The value of [`SegmentWriter::tick`] at the last use, for closing the least recently used files.
    used: u64,
}

/// One of a volume's two writer threads: one writes small records, the other bulk data. It is the only appender of the
/// segments in `active`.
pub(crate) struct Lane {
    shared: Arc<Shared>,
    pub(crate) volume: Arc<DiskVolume>,
    /// Whether this is the bulk writer thread, whose payloads are page-aligned.
    paged: bool,
    tails: HashMap<ContainerId, Tail>,
    tick: u64,
}

impl Lane {
    pub(crate) fn new(shared: Arc<Shared>, volume: Arc<DiskVolume>, paged: bool) -> Self {
        Self { shared, volume, paged, tails: HashMap::new(), tick: 0 }
    }

    /// Processes batches until the queue is closed and empty, and then ends all active segments.
    pub(crate) fn run(mut self) {
        let volume = self.volume.clone();
        let queue = if self.paged { &volume.bulk } else { &volume.small };
        while let Some(jobs) = queue.take(BATCH_BYTES_MAX, BATCH_JOBS_MAX) {
            self.batch(jobs);
        }
        self.end_all();
    }

    /// Processes one batch on the calling test's thread. Returns false if the queue was empty.
    #[cfg(test)]
    pub(crate) fn turn(&mut self) -> bool {
        let queue = if self.paged { &self.volume.bulk } else { &self.volume.small };
        let jobs = queue.take_now(BATCH_BYTES_MAX, BATCH_JOBS_MAX);
        let some = !jobs.is_empty();
        if some {
            self.batch(jobs);
        }
        some
    }

    /// Ends all active segments, so that the next startup has nothing to recover.
    pub(crate) fn end_all(&mut self) {
        if self.volume.check().is_err() {
            return;
        }
        let mut containers: Vec<ContainerId> = self.tails.keys().copied().collect();
        containers.sort_unstable();
        for container in containers {
            let Some(replica) = self.shared.get(container) else { continue };
            if let Err(error) = self.end_tail(&replica) {
                tracing::error!(%container, %error, "failed to end a segment; the next startup will recover it");
            }
        }
    }

    fn batch(&mut self, jobs: Vec<Job>) {
        let volume = self.volume.clone();
        // Track the whole batch as one disk operation, so that a hang in the index is detected too.
        let access = volume.accesses.begin();
        let (mut groups, mut entries) = (BTreeMap::new(), Vec::with_capacity(jobs.len()));
        for job in jobs {
            self.plan(&mut groups, &mut entries, job);
        }
        let outcome = self.commit(&mut groups, &mut entries);
        if let Err(error) = outcome {
            self.shared.fail(&self.volume, &error);
            for entry in entries.iter_mut().filter(|entry| entry.outcome.is_ok() && entry.planned) {
                entry.outcome = Err(error.clone());
            }
        }
        drop(access);
        for entry in entries {
            self.settle(entry);
        }
    }

    // ---- planning

    fn plan(&mut self, groups: &mut BTreeMap<ContainerId, Group>, entries: &mut Vec<Entry>, job: Job) {
        let index = entries.len();
        if let Err(error) = self.volume.check() {
            return entries.push(Entry::refused(job, error));
        }
        let replica = job.replica().clone();
        if let Job::End { .. } = job {
            let outcome = self.end_tail(&replica);
            if let Err(error) = &outcome {
                self.shared.fail(&self.volume, error);
            }
            let mut entry = Entry::of(job);
            entry.outcome = outcome.map(|()| 0);
            return entries.push(entry);
        }
        let seal = match &job {
            Job::Seal { seal, .. } => match super::seal::plan(&self.volume, &replica, seal) {
                // Nothing to write.
                Ok((length, None)) => {
                    let mut entry = Entry::of(job);
                    entry.outcome = Ok(length);
                    return entries.push(entry);
                }
                Ok((length, Some(header))) => Some((length, header)),
                Err(error) => return entries.push(Entry::refused(job, error)),
            },
            Job::Chunk { open, .. } | Job::Finish { open, .. } => {
                let failed = open.state.lock().failed.clone();
                match failed {
                    Some(error) => return entries.push(Entry::refused(job, error)),
                    None => None,
                }
            }
            _ => None,
        };
        let group = match groups.entry(replica.id) {
            std::collections::btree_map::Entry::Occupied(group) => group.into_mut(),
            std::collections::btree_map::Entry::Vacant(place) => match self.group(&replica) {
                Ok(group) => place.insert(group),
                Err(error) => {
                    if let Job::Chunk { open, .. } = &job {
                        open.state.lock().failed = Some(error.clone());
                    }
                    return entries.push(Entry::refused(job, error));
                }
            },
        };
        entries.push(group.add_job(index, job, seal));
    }

    /// Prepares the replica and its active segment for appending, and returns an empty batch for that segment.
    fn group(&mut self, replica: &Arc<Replica>) -> Result<Group, Error> {
        self.shared.make(&self.volume, replica)?;
        let limit = if self.paged { BULK_SEGMENT_BYTES } else { small_segment_bytes(self.volume.capacity()) };
        if self.tails.get(&replica.id).is_some_and(|tail| tail.length >= limit) {
            self.end_tail(replica).inspect_err(|error| self.shared.fail(&self.volume, error))?;
        }
        self.tick += 1;
        let tick = self.tick;
        if !self.tails.contains_key(&replica.id) {
            let tail = self.new_segment(replica)?;
            self.tails.insert(replica.id, tail);
            self.close_files();
        }
        let (volume, paged) = (&self.volume, self.paged);
        let tail = self.tails.get_mut(&replica.id).ok_or_else(|| Error::internal("active segment not found"))?;
        tail.used = tick;
        let file = match &tail.file {
            Some(file) => file.clone(),
            None => {
                let open = open_tail(volume, replica, tail.number, paged);
                let file = open.map_err(|error| volume.write_error("reopen a segment", &error))?;
                tail.file.insert(file).clone()
            }
        };
        Ok(Group::new(replica.clone(), tail.number, paged, file, tail.length, tail.synced))
    }

    fn new_segment(&self, replica: &Arc<Replica>) -> Result<Tail, Error> {
        let number = replica.totals.lock().allocate(self.paged, true);
        let path = replica.segment_path(number, self.paged);
        let head = first_bytes(replica.id, number, self.paged);
        let make = || -> io::Result<Arc<dyn DiskFile>> {
            self.volume.disk.open(&path, true)?.write_all_at(&mut [IoSlice::new(&head)], 0)?;
            // The directory entry must be durable before any write to the file is acknowledged.
            self.volume.disk.sync_dir(&replica.dir)?;
            open_tail(&self.volume, replica, number, self.paged)
        };
        let file = make().map_err(|error| {
            replica.totals.lock().segments.remove(&number);
            let error = self.volume.write_error("create a segment", &error);
            self.shared.fail(&self.volume, &error);
            // At worst, an empty file remains, which recovery removes.
            if error.code == ErrorCode::DiskFull
                && let Err(error) = self.volume.disk.remove_file(&path)
            {
                tracing::debug!(%error, "failed to remove an empty segment file");
            }
            error
        })?;
        Ok(Tail { number, file: Some(file), length: head.len() as u64, synced: 0, used: self.tick })
    }

    /// Syncs and closes the least recently used files if more than [`FILES_MAX`] are open.
    fn close_files(&mut self) {
        let open = self.tails.iter().filter(|(_, tail)| tail.file.is_some());
        let mut idle: Vec<(u64, ContainerId)> = open.map(|(container, tail)| (tail.used, *container)).collect();
        if idle.len() <= FILES_MAX {
            return;
        }
        idle.sort_unstable();
        for (_, container) in idle.into_iter().take(FILES_MAX / 4) {
            let Some(tail) = self.tails.get_mut(&container) else { continue };
            let Some(file) = &tail.file else { continue };
            if tail.synced < tail.length {
                if let Err(error) = file.sync_data() {
                    let error = self.volume.error(format_args!("failed to sync a segment: {error}"));
                    return self.shared.fail(&self.volume, &error);
                }
                tail.synced = tail.length;
            }
            tail.file = None;
        }
    }

    // ---- committing

    /// Writes and syncs the planned records, and applies them to the index.
    ///
    /// # Errors
    /// Fails if the volume must be taken out of use. Jobs that are rejected because the disk is full get their error in
    /// `entries` instead.
    fn commit(&mut self, groups: &mut BTreeMap<ContainerId, Group>, entries: &mut [Entry]) -> Result<(), Error> {
        groups.retain(|_, group| !group.records.is_empty());
        for group in groups.values_mut() {
            self.write(group, entries)?;
        }
        groups.retain(|_, group| !group.refused);
        for group in groups.values_mut() {
            self.sync(group)?;
        }
        if groups.is_empty() {
            return Ok(());
        }
        let mut edit = self.volume.index.edit();
        for group in groups.values() {
            for (header, entry) in &group.records {
                let Some(entry) = entries.get_mut(*entry) else { continue };
                if let Err(error) = Self::apply(&mut edit, group, header, entry)? {
                    entry.outcome = Err(error);
                }
            }
            let tail = self.tails.get(&group.replica.id);
            let synced = tail.map_or(group.start, |tail| tail.synced);
            edit.cover(&group.replica, group.number, synced.min(group.end), group.end);
        }
        edit.commit()
    }

    fn write(&mut self, group: &mut Group, entries: &mut [Entry]) -> Result<(), Error> {
        let written = group.write();
        let taken = group.end - group.start;
        match written {
            Ok(()) => {
                self.volume.took(taken);
                if let Some(tail) = self.tails.get_mut(&group.replica.id) {
                    tail.length = group.end;
                }
                metrics::counter!("ozone_datanode_written_bytes_total").increment(taken);
                Ok(())
            }
            Err(error) if is_full(&error) => {
                let refusal = self.volume.write_error("append to a segment", &error);
                // Truncate the partial write, so that the batch leaves no trace.
                if let Err(error) = group.file.set_len(group.start) {
                    return Err(self
                        .volume
                        .error(format_args!("failed to truncate a segment on a full disk: {error}")));
                }
                for (_, entry) in &group.records {
                    if let Some(entry) = entries.get_mut(*entry) {
                        entry.outcome = Err(refusal.clone());
                    }
                }
                group.refused = true;
                Ok(())
            }
            Err(error) => Err(self.volume.error(format_args!("failed to append to a segment: {error}"))),
        }
    }

    fn sync(&mut self, group: &Group) -> Result<(), Error> {
        let Some(tail) = self.tails.get_mut(&group.replica.id) else { return Ok(()) };
        if group.sync || group.end - tail.synced >= UNSYNCED_MAX {
            let timer = self.shared.clock.boot();
            group
                .file
                .sync_data()
                .map_err(|error| self.volume.error(format_args!("failed to sync a segment: {error}")))?;
            self.shared.sync_seconds.record(self.shared.clock.boot().saturating_sub(timer));
            tail.synced = group.end;
        }
        Ok(())
    }

    /// Applies a record to the index. The inner error fails only the job; the outer error fails the volume.
    fn apply(edit: &mut Edit<'_>, group: &Group, header: &Header, entry: &Entry) -> Result<Result<(), Error>, Error> {
        let replica = &group.replica;
        let block = header.block;
        let taken = match header.kind {
            Kind::Put if entry.known => {
                let before = edit.row_after_superseding(replica, header)?;
                match before {
                    Some(row) if row.is_final || row.promised > header.epoch => false,
                    before => edit.put_unless_deleted(replica, header, before)?,
                }
            }
            // Deletes go through the other writer thread, so the block may have been deleted since it was queued.
            Kind::Put if group.paged => edit.put_unless_deleted(replica, header, None)?,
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
        let gone = || Error::new(ErrorCode::BlockDeleted, format!("block {block} was deleted during the write"));
        Ok(if taken { Ok(()) } else { Err(gone()) })
    }

    /// Updates the state of the job's block and replica according to its outcome, and calls its callback.
    fn settle(&self, entry: Entry) {
        let Entry { replica, answer, outcome, open, ends, written_to, in_flight, .. } = entry;
        let used = {
            let mut state = replica.state.lock();
            if in_flight {
                state.in_flight -= 1;
            }
            if let (Some(block), true) = (ends, outcome.is_ok()) {
                state.writing.remove(&block.local());
            }
            if let (Some(block), Err(_)) = (entry.put, &outcome) {
                state.give_id_back(block);
            }
            state.in_flight == 0
        };
        if let Some(open) = open {
            settle_open(&open, &outcome, written_to);
        }
        if used {
            self.shared.may_close(&replica);
        }
        self.shared.note_used(&replica);
        match answer {
            Answer::Unit(done) => done(outcome.map(|_| ())),
            Answer::Length(done) => {
                // Reclaim the space of any data that the seal truncated.
                self.shared.note_sparse(replica.id);
                done(outcome);
            }
        }
    }

    /// Syncs a replica's active segment and appends an `End` record.
    fn end_tail(&mut self, replica: &Arc<Replica>) -> Result<(), Error> {
        let Some(tail) = self.tails.get_mut(&replica.id) else { return Ok(()) };
        let volume = &self.volume;
        let failed = |error: io::Error| volume.write_error("end a segment", &error);
        let file = match &tail.file {
            Some(file) if !self.paged => file.clone(),
            // An `End` record is not a whole page, so it cannot be written with direct I/O.
            _ => volume.disk.open(&replica.segment_path(tail.number, self.paged), false).map_err(failed)?,
        };
        if tail.synced < tail.length {
            file.sync_data().map_err(|error| volume.error(format_args!("failed to sync a segment: {error}")))?;
            tail.synced = tail.length;
        }
        let end = write_end(&*file, replica.id, tail.number, tail.length).map_err(failed)?;
        let number = tail.number;
        if let Some(segment) = replica.totals.lock().segments.get_mut(&number) {
            segment.active = false;
        }
        let mut edit = volume.index.edit();
        edit.cover(replica, number, end, end);
        edit.commit()?;
        self.tails.remove(&replica.id);
        self.volume.files.forget(replica.id, number);
        // The segment's dead space can be reclaimed from now on.
        self.shared.note_sparse(replica.id);
        Ok(())
    }
}

/// Opens a segment for appending. Bulk segments use direct I/O, so that large payloads do not evict frequently read
/// data from the page cache.
fn open_tail(volume: &DiskVolume, replica: &Replica, number: u32, paged: bool) -> io::Result<Arc<dyn DiskFile>> {
    let path = replica.segment_path(number, paged);
    if paged { volume.disk.open_direct(&path) } else { volume.disk.open(&path, false) }
}

/// Returns the initial bytes of a segment: its header, padded to a full page for a bulk segment.
fn first_bytes(container: ContainerId, segment: u32, paged: bool) -> Vec<u8> {
    let mut bytes = SegmentHead { container, segment, paged }.encode().to_vec();
    if paged && let Some(length) = fill_length(SEGMENT_HEAD_BYTES) {
        let fill = Header::of_segment(Kind::Fill, container, segment, SEGMENT_HEAD_BYTES, 0, length);
        fill.encode(&mut bytes);
        bytes.resize(fill.end() as usize, 0);
    }
    bytes
}

fn settle_open(open: &OpenBlock, outcome: &Result<u64, Error>, written_to: Option<u64>) {
    let mut state = open.state.lock();
    match (outcome, written_to) {
        (Ok(_), Some(written)) => state.written = written,
        (Err(error), Some(_)) if state.failed.is_none() => state.failed = Some(error.clone()),
        _ => {}
    }
}
