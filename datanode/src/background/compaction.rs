//! Reclaims the space of deleted blocks. Compaction punches holes for the pages of large blocks, removes segments
//! without live records, and rewrites sparse segments of small records without their dead records.
//!
//! Only ended segments are removed or rewritten, so an active segment with much dead space is ended first. A rewritten
//! segment is kept for a while, for reads that were planned before the rewrite. [`crate::volume::pressure`] decides
//! which segments are worth compacting.

use std::io::IoSlice;
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::env::DiskFile;
use ozone_common::id::ContainerId;

use crate::disk_error::{is_unreadable, will_pass};
use crate::format::manifest::Damage;
use crate::format::record::{HEADER_BYTES, Header, Kind, SEGMENT_HEAD_BYTES, SegmentHead};
use crate::format::row::{Body, Place};
use crate::replica::registry::Shared;
use crate::replica_state::{Leaving, Phase, Replica, Segment};
use crate::segment::scan::{Expected, scan};
use crate::segment::write_end;
use crate::volume::DiskVolume;
use crate::volume::pressure::{Action, Pressure};
use crate::volume::write_queue::{Done, Job, Refused};

/// Maximum number of holes punched in one batch.
const HOLES_STEP: usize = 256;
/// Size of the write buffer for a rewritten segment.
const WRITE_BYTES: usize = 1 << 20;
/// Maximum number of records relocated in one index update. Writers wait during each update.
const MOVE_STEP: usize = 512;

/// A segment that is waiting to be removed.
pub(crate) struct Doomed {
    pub replica: Arc<Replica>,
    pub segment: u32,
    /// The time since which the index no longer refers to the segment, in UTC milliseconds.
    pub since_ms: u64,
}

/// The segments from which space can be reclaimed.
#[derive(Default)]
pub(crate) struct Sparse {
    /// Segments without live records.
    pub dead: Vec<Doomed>,
    /// Segments that are worth rewriting.
    pub candidates: Vec<Candidate>,
}

/// A segment that is worth rewriting.
pub(crate) struct Candidate {
    pub replica: Arc<Replica>,
    pub number: u32,
    pub segment: Segment,
}

impl Candidate {
    /// The live part in millionths: the lower, the more space a rewrite frees per copied byte.
    pub(crate) fn live_ppm(&self) -> u64 {
        self.segment.row.live * 1_000_000 / self.segment.row.applied.max(1)
    }
}

/// Punches one batch of holes for the pages of deleted blocks, skipping the container `moving`. Returns `true` if more
/// holes may remain.
///
/// # Errors
/// `VolumeFailed`, `DiskFull`.
pub(crate) fn punch(shared: &Shared, volume: &DiskVolume, held: Option<ContainerId>) -> Result<bool, Error> {
    let holes = volume.index.holes(held, HOLES_STEP)?;
    if holes.is_empty() {
        return Ok(false);
    }
    let mut punched = 0;
    for hole in &holes {
        let Some(replica) = shared.get(hole.container).filter(|replica| replica.volume == volume.number) else {
            continue;
        };
        let Some(segment) = replica.totals.lock().segments.get(&hole.segment).copied() else { continue };
        let file = volume.files.get(&replica, hole.segment, segment.paged);
        match file.and_then(|file| file.punch_hole(hole.start, hole.length)) {
            Ok(()) => punched += hole.length,
            // Some file systems cannot punch holes. The space is then freed when the segment is removed.
            Err(error) if error.kind() == std::io::ErrorKind::Unsupported => {}
            Err(error) => return Err(volume.write_error("punch a hole in a segment", &error)),
        }
    }
    let mut edit = volume.index.edit();
    edit.punched(&holes);
    edit.commit()?;
    // Count the space only after the commit, because after an error all these holes are punched again.
    volume.gave_back(punched);
    Ok(holes.len() == HOLES_STEP)
}

/// Adds a replica's dead and sparse segments to `found`. If an active segment would be dead or sparse once ended, asks
/// its segment writer to end it. `obsolete` lists the segments that are already waiting for removal.
pub(crate) fn survey(
    shared: &Arc<Shared>,
    volume: &DiskVolume,
    replica: &Arc<Replica>,
    pressure: Pressure,
    doomed: &[Doomed],
    found: &mut Sparse,
) {
    let (segments, overhead) = {
        let totals = replica.totals.lock();
        (totals.segments.clone(), totals.overhead.clone())
    };
    for (number, segment) in segments {
        // An obsolete segment is marked active although no segment writer appends to it.
        let is_doomed = || doomed.iter().any(|old| old.segment == number && Arc::ptr_eq(&old.replica, replica));
        match pressure.action(&segment, overhead.get(&number).copied().unwrap_or(0)) {
            Action::End if !is_doomed() => end_active(shared, volume, replica, segment.paged),
            Action::End | Action::Keep => {}
            Action::Remove => {
                found.dead.push(Doomed { replica: replica.clone(), segment: number, since_ms: shared.clock.now_ms() });
            }
            Action::Rewrite => found.candidates.push(Candidate { replica: replica.clone(), number, segment }),
        }
    }
}

/// Asks a segment writer to end its active segment of a replica. The writer then schedules the replica for another
/// compaction check.
fn end_active(shared: &Arc<Shared>, volume: &DiskVolume, replica: &Arc<Replica>, paged: bool) {
    let is_settled = {
        let state = replica.state.lock();
        !state.importing && !state.moving && state.leaving == Leaving::No
    };
    if !is_settled {
        return;
    }
    let (shared, container) = (shared.clone(), replica.id);
    let done: Done = Box::new(move |ended| match ended {
        Err(error) if will_pass(&error) => shared.note_sparse(container),
        Err(error) => tracing::debug!(%container, %error, "failed to end a sparse segment"),
        Ok(()) => {}
    });
    let queue = if paged { &volume.bulk } else { &volume.small };
    if let Err(Refused(job, error)) = queue.push(Job::End { replica: replica.clone(), done }) {
        job.refuse(error);
    }
}

/// Removes segments that the index no longer refers to.
///
/// # Errors
/// `VolumeFailed`. `DiskFull` if the index or a manifest could not be written; after a failed manifest write, the
/// segments of other replicas are still removed.
pub(crate) fn remove(shared: &Shared, volume: &DiskVolume, doomed: &[Doomed]) -> Result<(), Error> {
    if doomed.is_empty() {
        return Ok(());
    }
    // ORDER: flush the index before removing any segment. The index has no write-ahead log, so after a crash a state
    // from before the rewrite would still count records in the old segment. Replaying the copies does not clear all
    // those counts (a known tombstone changes nothing), so recovery would report the segment as missing.
    volume.flush_index(shared.clock.boot())?;
    let mut outcome = Ok(());
    for doomed in doomed {
        match remove_one(shared, volume, &doomed.replica, doomed.segment) {
            Err(error) if will_pass(&error) => outcome = Err(error),
            removed => removed?,
        }
    }
    outcome
}

/// Removes one segment. The caller must have flushed the index.
fn remove_one(shared: &Shared, volume: &DiskVolume, replica: &Arc<Replica>, number: u32) -> Result<(), Error> {
    let segment = {
        let mut totals = replica.totals.lock();
        let Some(segment) = totals.segments.get_mut(&number).filter(|segment| segment.row.live == 0) else {
            return Ok(());
        };
        // Marking the segment active hides it from compaction and leaves it out of the manifest.
        segment.active = true;
        *segment
    };
    // ORDER: update the manifest before removing the file, or the next startup would report the segment as missing.
    // Also update it before the index: if the disk is too full for the manifest, the index still lists the segment and
    // the removal is retried.
    if replica.state.lock().phase == Phase::Closed {
        shared.save_closed(volume, replica)?;
    }
    let mut edit = volume.index.edit();
    edit.remove_segment(replica, number);
    edit.commit()?;
    replica.totals.lock().overhead.remove(&number);
    volume.files.forget(replica.id, number);
    let path = replica.segment_path(number, segment.paged);
    let removed = volume.disk.remove_file(&path).and_then(|()| volume.disk.sync_dir(&replica.dir));
    removed.map_err(|error| volume.error(format_args!("failed to remove a segment: {error}")))?;
    volume.gave_back(segment.row.applied);
    metrics::counter!("ozone_datanode_segments_removed_total").increment(1);
    Ok(())
}

/// Buffers the records that are written to a new segment.
struct Output<'a> {
    file: &'a dyn DiskFile,
    number: u32,
    bytes: Vec<u8>,
    /// File offset at which `bytes` will be written.
    start: u64,
    end: u64,
}

impl Output<'_> {
    fn add(&mut self, header: &Header, payload: &[u8]) -> std::io::Result<Header> {
        let moved = Header { paged: false, durable_to: 0, position: self.end, segment: self.number, ..header.clone() };
        self.bytes.resize((self.end - self.start) as usize, 0);
        moved.encode(&mut self.bytes);
        self.bytes.extend_from_slice(payload);
        self.end = moved.end();
        if self.bytes.len() >= WRITE_BYTES {
            self.flush()?;
        }
        Ok(moved)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.file.write_all_at(&mut [IoSlice::new(&self.bytes)], self.start)?;
        self.bytes.clear();
        self.start = self.end;
        Ok(())
    }
}

/// Copies the live records of a segment into a new segment, points the index at the copies, and adds the old segment to
/// `obsolete`. If the segment turns out to be corrupt, quarantines the replica instead.
///
/// # Errors
/// `VolumeFailed`; `DiskFull` if there is no space for the copy.
pub(crate) fn rewrite(
    shared: &Shared,
    volume: &DiskVolume,
    candidate: &Candidate,
    doomed: &mut Vec<Doomed>,
) -> Result<(), Error> {
    let (replica, number) = (&candidate.replica, candidate.number);
    let (now, live) = (shared.clock.boot(), candidate.segment.row.live);
    if volume.make_room(now, live).is_err() {
        // Unflushed index rows count as used space, and nothing else flushes them while writes are refused.
        volume.flush_index(now)?;
        volume.make_room(now, live)?;
    }
    let failed = |error: std::io::Error| volume.write_error("rewrite a segment", &error);
    let file = volume.files.get(replica, number, false).map_err(failed)?;
    let expected = Expected { container: replica.id, segment: number, paged: false };
    let found = match scan::<std::io::Error>(&*file, expected, 0, |_| Ok(false)) {
        Err(error) if is_unreadable(&error) => {
            let damage = Damage::of_bytes(format!("segment {number} cannot be read: {error}"));
            shared.quarantine(volume, replica, damage);
            return Ok(());
        }
        found => found.map_err(failed)?,
    };
    if let Some(what) = found.damage.first() {
        shared.quarantine(volume, replica, Damage::of_bytes(what.clone()));
        return Ok(());
    }
    // The new segment is marked active, which hides it from compaction and from the manifest.
    let target = replica.totals.lock().allocate(false, true);
    let path = replica.segment_path(target, false);
    let outcome = copy(shared, volume, replica, &*file, found.records, target);
    let moved = match outcome {
        Ok(Some((moved, end))) => (moved, end),
        Ok(None) | Err(_) => {
            replica.totals.lock().segments.remove(&target);
            let _ = volume
                .disk
                .remove_file(&path)
                .inspect_err(|error| tracing::debug!(%error, "failed to remove an unused segment"));
            return outcome.map(drop);
        }
    };
    // The index counts only the header of a record without payload as live.
    let live = |(header, _): &Moved| match header.kind {
        Kind::Put => header.end() - header.position,
        _ => HEADER_BYTES as u64,
    };
    let overhead = moved.1.saturating_sub(moved.0.iter().map(live).sum());
    replica.totals.lock().overhead.insert(target, overhead);
    switch(volume, replica, number, target, moved.0, moved.1)?;
    // ORDER: record this before writing the manifest, which can fail on a full disk. The removal writes the manifest
    // again.
    doomed.push(Doomed { replica: replica.clone(), segment: number, since_ms: shared.clock.now_ms() });
    if replica.state.lock().phase == Phase::Closed {
        shared.save_closed(volume, replica)?;
    }
    tracing::info!(container = %replica.id, from = number, to = target, bytes = moved.1, "rewrote a sparse segment");
    metrics::counter!("ozone_datanode_segments_compacted_total").increment(1);
    Ok(())
}

/// The header of a copied record, and the record's position in the old segment.
type Moved = (Header, u64);

fn copy(
    shared: &Shared,
    volume: &DiskVolume,
    replica: &Arc<Replica>,
    from: &dyn DiskFile,
    records: Vec<Header>,
    target: u32,
) -> Result<Option<(Vec<Moved>, u64)>, Error> {
    let failed = |error: std::io::Error| volume.write_error("rewrite a segment", &error);
    let file = volume.disk.open(&replica.segment_path(target, false), true).map_err(failed)?;
    volume.disk.sync_dir(&replica.dir).map_err(failed)?;
    let head = SegmentHead { container: replica.id, segment: target, paged: false };
    let mut output =
        Output { file: &*file, number: target, bytes: head.encode().to_vec(), start: 0, end: SEGMENT_HEAD_BYTES };
    let mut moved = Vec::new();
    for header in records {
        if !matters(volume, &header)? {
            continue;
        }
        let mut payload = vec![0; header.payload_bytes() as usize];
        match from.read_exact_at(&mut payload, header.payload_start()) {
            Err(error) if is_unreadable(&error) => {
                let damage = Damage::of_bytes(format!("block {} cannot be read: {error}", header.block));
                shared.quarantine(volume, replica, damage);
                return Ok(None);
            }
            read => read.map_err(failed)?,
        }
        if header.kind.has_payload() && !header.payload_matches(&payload) {
            shared.changes.corrupt(crate::store::CorruptBlock {
                block: header.block,
                what: "checksum mismatch, found during compaction".into(),
            });
            shared.quarantine(volume, replica, Damage::of_bytes(format!("block {} is corrupt", header.block)));
            return Ok(None);
        }
        let copied = output.add(&header, &payload).map_err(failed)?;
        moved.push((copied, header.position));
    }
    output.flush().map_err(failed)?;
    let end = output.end;
    file.sync_data().map_err(|error| volume.error(format_args!("failed to sync a rewritten segment: {error}")))?;
    let end = write_end(&*file, replica.id, target, end).map_err(failed)?;
    volume.took(end);
    Ok(Some((moved, end)))
}

/// Returns whether a record must be kept in the rewritten segment.
fn matters(volume: &DiskVolume, header: &Header) -> Result<bool, Error> {
    let here = Place { segment: header.segment, position: header.position };
    Ok(match header.kind {
        Kind::Put => volume.index.block(header.block)?.is_some_and(|row| row.body == Body::Whole(here)),
        Kind::Finish | Kind::Seal | Kind::Promise => {
            volume.index.block(header.block)?.is_some_and(|row| row.ended_in == Some(header.segment))
        }
        Kind::Tombstone | Kind::Discard => true,
        // Segments of small records contain no chunks.
        Kind::Chunk | Kind::End | Kind::Fill => false,
    })
}

/// Points the index at the copied records, unless a row no longer refers to the original record.
fn switch(
    volume: &DiskVolume,
    replica: &Arc<Replica>,
    from: u32,
    target: u32,
    moved: Vec<Moved>,
    end: u64,
) -> Result<(), Error> {
    for step in moved.chunks(MOVE_STEP) {
        let mut edit = volume.index.edit();
        for (header, position) in step {
            if header.kind == Kind::Put {
                edit.relocate(replica, header, Place { segment: from, position: *position })?;
            } else {
                edit.relocate_record(replica, header, from)?;
            }
        }
        edit.commit()?;
    }
    let mut edit = volume.index.edit();
    edit.cover(replica, target, end, end);
    edit.forget_live(replica, from);
    edit.commit()?;
    let segments = &mut replica.totals.lock().segments;
    if let Some(segment) = segments.get_mut(&target) {
        segment.active = false;
    }
    // Hide the old segment from everything except its removal.
    if let Some(segment) = segments.get_mut(&from) {
        segment.active = true;
    }
    // Blocks that were deleted during the rewrite are dead space in the new segment. The next check finds them.
    Ok(())
}
