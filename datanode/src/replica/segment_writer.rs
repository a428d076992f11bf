//! Group commit: one thread per lane takes all jobs that wait, appends their records, makes them durable together, writes the index
//! and answers.
//!
//! ```text
//!  jobs ─▶ plan (records per segment) ─▶ one vectored write per segment ─▶ one fdatasync per segment ─▶ one index batch ─▶ answers
//! ```
//! ORDER: segment before index before answer. A record whose index rows were lost is found by recovery; an index row whose record was lost
//! by a power failure (only where nobody was promised `Durability::Disk`) is found by comparing how far the index covers a segment with what is there.
//!
//! A write that fails for want of space is cut off again and refused; any other failed write, and every failed sync, takes the volume out of use.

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

/// Most payload that one batch takes.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// Most jobs of one batch.
const BATCH_JOBS_MAX: usize = 1024;
/// A bulk segment that has reached this is ended. For the other lane see [`small_segment_bytes`].
const BULK_SEGMENT_BYTES: u64 = 1 << 30;
/// Chunks not yet durable beyond this are synced, so that the sync at a block's end is short.
const UNSYNCED_MAX: u64 = 32 << 20;
/// LIMIT: files that a lane keeps open to append to.
const FILES_MAX: usize = 64;

const _: () = assert!(BULK_SEGMENT_BYTES + 2 * BATCH_BYTES_MAX as u64 <= SEGMENT_BYTES_MAX);

/// The segment that a replica's records go to.
struct Tail {
    number: u32,
    /// `None` while closed for want of descriptors; everything is durable then.
    file: Option<Arc<dyn DiskFile>>,
    /// Where the next record goes.
    length: u64,
    /// Bytes that are durable.
    synced: u64,
    used: u64,
}

/// One of the two lanes of a volume. Owned by its thread: the only appender of the segments in `tails`.
pub(crate) struct Lane {
    shared: Arc<Shared>,
    pub(crate) volume: Arc<DiskVolume>,
    /// The bulk lane: payloads begin at pages.
    paged: bool,
    tails: HashMap<ContainerId, Tail>,
    tick: u64,
}

impl Lane {
    pub(crate) fn new(shared: Arc<Shared>, volume: Arc<DiskVolume>, paged: bool) -> Self {
        Self { shared, volume, paged, tails: HashMap::new(), tick: 0 }
    }

    /// Works until the queue is closed and empty; then ends its segments.
    pub(crate) fn run(mut self) {
        let volume = self.volume.clone();
        let queue = if self.paged { &volume.bulk } else { &volume.small };
        while let Some(jobs) = queue.take(BATCH_BYTES_MAX, BATCH_JOBS_MAX) {
            self.batch(jobs);
        }
        self.end_all();
    }

    /// One batch, where something waits: for tests, which bring their own thread.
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

    /// Ends all segments, so that the next start finds nothing to recover.
    pub(crate) fn end_all(&mut self) {
        if self.volume.check().is_err() {
            return;
        }
        let mut containers: Vec<ContainerId> = self.tails.keys().copied().collect();
        containers.sort_unstable();
        for container in containers {
            let Some(replica) = self.shared.get(container) else { continue };
            if let Err(error) = self.end_tail(&replica) {
                tracing::error!(%container, %error, "a segment could not be ended; the next start recovers it");
            }
        }
    }

    fn batch(&mut self, jobs: Vec<Job>) {
        let volume = self.volume.clone();
        // The index's part of it, too.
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

    /// Makes the replica and its segment ready to be appended to.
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
        let tail = self.tails.get_mut(&replica.id).ok_or_else(|| Error::internal("a tail went away"))?;
        tail.used = tick;
        let file = match &tail.file {
            Some(file) => file.clone(),
            None => {
                let open = open_tail(volume, replica, tail.number, paged);
                let file = open.map_err(|error| volume.write_error("open a segment again", &error))?;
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
            // The name must be durable before what is written there is promised.
            self.volume.disk.sync_dir(&replica.dir)?;
            open_tail(&self.volume, replica, number, self.paged)
        };
        let file = make().map_err(|error| {
            replica.totals.lock().segments.remove(&number);
            let error = self.volume.write_error("make a segment", &error);
            self.shared.fail(&self.volume, &error);
            // An empty file is left at worst; recovery removes it.
            if error.code == ErrorCode::DiskFull
                && let Err(error) = self.volume.disk.remove_file(&path)
            {
                tracing::debug!(%error, "an empty segment stays");
            }
            error
        })?;
        Ok(Tail { number, file: Some(file), length: head.len() as u64, synced: 0, used: self.tick })
    }

    /// Keeps the number of open files bounded: those least used go, once durable.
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
                    let error = self.volume.error(format_args!("sync a segment: {error}"));
                    return self.shared.fail(&self.volume, &error);
                }
                tail.synced = tail.length;
            }
            tail.file = None;
        }
    }

    // ---- carrying out

    /// # Errors
    /// Where the volume must not be used any more. Jobs that are refused for want of space are marked in `entries` instead.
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
                let refusal = self.volume.write_error("append", &error);
                // No trace: what was written of the batch is cut off again.
                if let Err(error) = group.file.set_len(group.start) {
                    return Err(self.volume.error(format_args!("cut a segment after a full disk: {error}")));
                }
                for (_, entry) in &group.records {
                    if let Some(entry) = entries.get_mut(*entry) {
                        entry.outcome = Err(refusal.clone());
                    }
                }
                group.refused = true;
                Ok(())
            }
            Err(error) => Err(self.volume.error(format_args!("append to a segment: {error}"))),
        }
    }

    fn sync(&mut self, group: &Group) -> Result<(), Error> {
        let Some(tail) = self.tails.get_mut(&group.replica.id) else { return Ok(()) };
        if group.sync || group.end - tail.synced >= UNSYNCED_MAX {
            let timer = self.shared.clock.boot();
            group.file.sync_data().map_err(|error| self.volume.error(format_args!("sync a segment: {error}")))?;
            self.shared.sync_seconds.record(self.shared.clock.boot().saturating_sub(timer));
            tail.synced = group.end;
        }
        Ok(())
    }

    /// The inner error is the job's, the outer the volume's.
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
            // The other lane carries out deletes.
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
        let gone = || Error::new(ErrorCode::BlockDeleted, format!("block {block} was deleted meanwhile"));
        Ok(if taken { Ok(()) } else { Err(gone()) })
    }

    /// Answers a job, and what follows from its outcome for its block and replica.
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
                // What was cut off is given back.
                self.shared.note_sparse(replica.id);
                done(outcome);
            }
        }
    }

    /// Makes a replica's segment durable and ends it.
    fn end_tail(&mut self, replica: &Arc<Replica>) -> Result<(), Error> {
        let Some(tail) = self.tails.get_mut(&replica.id) else { return Ok(()) };
        let volume = &self.volume;
        let failed = |error: io::Error| volume.write_error("end a segment", &error);
        let file = match &tail.file {
            Some(file) if !self.paged => file.clone(),
            // What ends a segment is no whole page.
            _ => volume.disk.open(&replica.segment_path(tail.number, self.paged), false).map_err(failed)?,
        };
        if tail.synced < tail.length {
            file.sync_data().map_err(|error| volume.error(format_args!("sync a segment: {error}")))?;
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
        // Its dead space can be reclaimed from now on.
        self.shared.note_sparse(replica.id);
        Ok(())
    }
}

/// Opens a segment to append to. Large payloads are written past the page cache: they would drive out of it what is read often.
fn open_tail(volume: &DiskVolume, replica: &Replica, number: u32, paged: bool) -> io::Result<Arc<dyn DiskFile>> {
    let path = replica.segment_path(number, paged);
    if paged { volume.disk.open_direct(&path) } else { volume.disk.open(&path, false) }
}

/// What a segment begins with; where it is written in whole pages, one of them.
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
