//! Reclaims the space of deleted blocks. Compaction punches holes for the pages of large blocks, removes segments
//! without live records, and rewrites sparse segments of small records without their dead records.
//!
//! Only ended segments are removed or rewritten, so an active segment with much dead space is ended first. A rewritten
//! segment is kept for a while, for reads that were planned before the rewrite. [`crate::volume::pressure`] decides
//! which segments are worth compacting, and [`super::scheduled_compaction`] when the others are compacted anyway.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::env::{DiskFile, is_unreadable};
use ozone_common::id::ContainerId;

use crate::disk_error::is_transient;
use crate::format::manifest::Corruption;
use crate::format::record::{HEADER_BYTES, Header, Kind, PAGE, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::format::row::{BlockLayout, RecordLocation};
use crate::replica::registry::Shared;
use crate::replica_state::{FileSpace, Phase, Removal, Replica, Segment};
use crate::segment::scan::{ExpectedSegment, scan};
use crate::segment::write_end;
use crate::volume::DiskVolume;
use crate::volume::pressure::{Action, Pressure};
use crate::volume::write_queue::{Callback, Job, Rejected};

/// Maximum number of holes punched in one batch.
const HOLE_BATCH_MAX: usize = 256;
/// Size of the write buffer for a rewritten segment.
const WRITE_BUFFER_BYTES: usize = 1 << 20;
/// Maximum number of records relocated in one index update. Writers wait during each update.
const RELOCATE_BATCH_MAX: usize = 512;

/// A segment that is waiting to be removed.
pub(crate) struct ObsoleteSegment {
    pub replica: Arc<Replica>,
    pub segment: u32,
    /// The time since which the index no longer refers to the segment, in UTC milliseconds.
    pub since_ms: u64,
}

/// The segments from which space can be reclaimed.
#[derive(Default)]
pub(crate) struct Reclaimable {
    /// Segments without live records.
    pub dead: Vec<ObsoleteSegment>,
    /// Segments that are worth rewriting.
    pub candidates: Vec<RewriteCandidate>,
}

/// A segment that is worth rewriting.
pub(crate) struct RewriteCandidate {
    pub replica: Arc<Replica>,
    pub number: u32,
    pub segment: Segment,
}

impl RewriteCandidate {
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
pub(crate) fn punch_holes(shared: &Shared, volume: &DiskVolume, moving: Option<ContainerId>) -> Result<bool, Error> {
    let holes = volume.index.holes(moving, HOLE_BATCH_MAX)?;
    if holes.is_empty() {
        return Ok(false);
    }
    let mut punched = BTreeMap::new();
    for hole in &holes {
        let Some(replica) = shared.get(hole.container).filter(|replica| replica.volume == volume.number) else {
            continue;
        };
        let Some(segment) = replica.totals.lock().segments.get(&hole.segment).copied() else { continue };
        let file = volume.files.get(&replica, hole.segment, segment.paged);
        match file.and_then(|file| file.punch_hole(hole.start, hole.length).map(|()| file)) {
            Ok(file) => {
                let (_, _, bytes) = punched.entry((hole.container, hole.segment)).or_insert((replica, file, 0));
                *bytes += hole.length / PAGE * PAGE;
            }
            // Some file systems cannot punch holes. The space is then freed when the segment is removed.
            Err(error) if error.kind() == std::io::ErrorKind::Unsupported => {}
            Err(error) => return Err(volume.write_error("punch a hole in a segment", &error)),
        }
    }
    let mut edit = volume.index.edit();
    edit.remove_holes(&holes);
    edit.commit()?;
    // Count the space only after the commit, because after an error all these holes are punched again.
    for ((_, number), (replica, file, bytes)) in punched {
        account_holes(volume, &replica, number, &*file, bytes)?;
    }
    Ok(holes.len() == HOLE_BATCH_MAX)
}

/// Accounts for `bytes` of whole pages that were punched in a segment.
///
/// An ended segment is measured instead, because after a restart or a move some of these pages were holes already. An
/// active segment has seen neither, and cannot be measured while its writer appends.
fn account_holes(
    volume: &DiskVolume,
    replica: &Replica,
    number: u32,
    file: &dyn DiskFile,
    bytes: u64,
) -> Result<(), Error> {
    let is_active = replica.totals.lock().segments.get(&number).is_some_and(|segment| segment.active);
    if is_active {
        volume.update_segment(replica, number, |segment| segment.file.holes += bytes);
    } else {
        let space = FileSpace::measure(file).map_err(|error| volume.io_error("get the size of a segment", &error))?;
        volume.update_segment(replica, number, |segment| segment.file = space);
    }
    Ok(())
}

/// Adds a replica's dead and sparse segments to `found`. If an active segment would be dead or sparse once ended, asks
/// its segment writer to end it. `obsolete` lists the segments that are already waiting for removal.
pub(crate) fn find_reclaimable(
    shared: &Arc<Shared>,
    volume: &DiskVolume,
    replica: &Arc<Replica>,
    pressure: Pressure,
    obsolete: &[ObsoleteSegment],
    found: &mut Reclaimable,
) {
    let (segments, overhead) = {
        let totals = replica.totals.lock();
        (totals.segments.clone(), totals.overhead.clone())
    };
    for (number, segment) in segments {
        // An obsolete segment is marked active although no segment writer appends to it.
        let is_obsolete = || obsolete.iter().any(|old| old.segment == number && Arc::ptr_eq(&old.replica, replica));
        match pressure.action(&segment, overhead.get(&number).copied().unwrap_or(0)) {
            Action::End if !is_obsolete() => end_active(shared, volume, replica, segment.paged),
            Action::End | Action::Keep => {}
            Action::Remove => {
                found.dead.push(ObsoleteSegment {
                    replica: replica.clone(),
                    segment: number,
                    since_ms: shared.clock.now_ms(),
                });
            }
            Action::Rewrite => found.candidates.push(RewriteCandidate { replica: replica.clone(), number, segment }),
        }
    }
}

/// Asks a segment writer to end its active segment of a replica. The writer then schedules the replica for another
/// compaction check.
pub(super) fn end_active(shared: &Arc<Shared>, volume: &DiskVolume, replica: &Arc<Replica>, paged: bool) {
    let is_stable = {
        let state = replica.state.lock();
        !state.importing && !state.moving && state.removal == Removal::NotRequested
    };
    if !is_stable {
        return;
    }
    let shared = shared.clone();
    let container = replica.id;
    let done: Callback = Box::new(move |ended| match ended {
        Err(error) if is_transient(&error) => shared.schedule_reclaim(container),
        Err(error) => tracing::debug!(%container, %error, "failed to end a sparse segment"),
        Ok(()) => {}
    });
    let queue = if paged { &volume.bulk_queue } else { &volume.small_queue };
    if let Err(Rejected(job, error)) = queue.push(Job::End { replica: replica.clone(), done }) {
        job.reject(error);
    }
}

/// Removes segments that the index no longer refers to.
///
/// # Errors
/// `VolumeFailed`. `DiskFull` if the index or a manifest could not be written; after a failed manifest write, the
/// segments of other replicas are still removed.
pub(crate) fn remove_segments(shared: &Shared, volume: &DiskVolume, obsolete: &[ObsoleteSegment]) -> Result<(), Error> {
    if obsolete.is_empty() {
        return Ok(());
    }
    // ORDER: flush the index before removing any segment. The index has no write-ahead log, so after a crash a state
    // from before the rewrite would still count records in the old segment. Replaying the copies does not clear all
    // those counts (a known tombstone changes nothing), so recovery would report the segment as missing.
    volume.flush_index(shared.clock.boot())?;
    let mut outcome = Ok(());
    for segment in obsolete {
        match remove_segment(shared, volume, &segment.replica, segment.segment) {
            Err(error) if is_transient(&error) => outcome = Err(error),
            removed => removed?,
        }
    }
    outcome
}

/// Removes one segment. The caller must have flushed the index.
fn remove_segment(shared: &Shared, volume: &DiskVolume, replica: &Arc<Replica>, number: u32) -> Result<(), Error> {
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
    volume.files.evict(replica.id, number);
    let path = replica.segment_path(number, segment.paged);
    let removed = volume.disk.remove_file(&path).and_then(|()| volume.disk.sync_dir(&replica.dir));
    removed.map_err(|error| volume.error(format_args!("failed to remove a segment: {error}")))?;
    volume.account(replica);
    metrics::counter!("ozone_datanode_segments_removed_total").increment(1);
    Ok(())
}

/// Buffers the records that are written to a new segment.
struct SegmentBuilder<'a> {
    file: &'a dyn DiskFile,
    number: u32,
    bytes: Vec<u8>,
    /// File offset at which `bytes` will be written.
    start: u64,
    end: u64,
}

impl SegmentBuilder<'_> {
    fn add(&mut self, header: &Header, payload: &[u8]) -> std::io::Result<Header> {
        let moved = Header { paged: false, durable_to: 0, position: self.end, segment: self.number, ..header.clone() };
        self.bytes.resize((self.end - self.start) as usize, 0);
        moved.encode(&mut self.bytes);
        self.bytes.extend_from_slice(payload);
        self.end = moved.end();
        if self.bytes.len() >= WRITE_BUFFER_BYTES {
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
    candidate: &RewriteCandidate,
    obsolete: &mut Vec<ObsoleteSegment>,
) -> Result<(), Error> {
    let replica = &candidate.replica;
    let number = candidate.number;
    let now = shared.clock.boot();
    let live = candidate.segment.row.live;
    if volume.ensure_space(now, live).is_err() {
        // Unflushed index rows count as used space, and nothing else flushes them while writes are refused.
        volume.flush_index(now)?;
        volume.ensure_space(now, live)?;
    }
    let failed = |error: std::io::Error| volume.write_error("rewrite a segment", &error);
    let file = volume.files.get(replica, number, false).map_err(failed)?;
    let expected = ExpectedSegment { container: replica.id, segment: number, paged: false };
    let found = match scan::<std::io::Error>(&*file, expected, 0, |_| Ok(false)) {
        Err(error) if is_unreadable(&error) => {
            let corruption = Corruption::in_data(format!("segment {number} cannot be read: {error}"));
            shared.quarantine(volume, replica, corruption);
            return Ok(());
        }
        found => found.map_err(failed)?,
    };
    if let Some(problem) = found.corruptions.first() {
        shared.quarantine(volume, replica, Corruption::in_data(problem.clone()));
        return Ok(());
    }
    // The new segment is marked active, which hides it from compaction and from the manifest.
    let target = replica.totals.lock().add_segment(false, true);
    let path = replica.segment_path(target, false);
    let outcome = copy_live_records(shared, volume, replica, &*file, found.records, target);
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
    let live = |(header, _): &MovedRecord| match header.kind {
        Kind::Put => header.end() - header.position,
        _ => HEADER_BYTES as u64,
    };
    let overhead = moved.1.saturating_sub(moved.0.iter().map(live).sum());
    replica.totals.lock().overhead.insert(target, overhead);
    switch_to_copies(volume, replica, number, target, moved.0, moved.1)?;
    volume.account(replica);
    // ORDER: record this before writing the manifest, which can fail on a full disk. The removal writes the manifest
    // again.
    obsolete.push(ObsoleteSegment { replica: replica.clone(), segment: number, since_ms: shared.clock.now_ms() });
    if replica.state.lock().phase == Phase::Closed {
        shared.save_closed(volume, replica)?;
    }
    tracing::info!(container = %replica.id, from = number, to = target, bytes = moved.1, "rewrote a sparse segment");
    metrics::counter!("ozone_datanode_segments_compacted_total").increment(1);
    Ok(())
}

/// The header of a copied record, and the record's position in the old segment.
type MovedRecord = (Header, u64);

fn copy_live_records(
    shared: &Shared,
    volume: &DiskVolume,
    replica: &Arc<Replica>,
    from: &dyn DiskFile,
    records: Vec<Header>,
    target: u32,
) -> Result<Option<(Vec<MovedRecord>, u64)>, Error> {
    let failed = |error: std::io::Error| volume.write_error("rewrite a segment", &error);
    let file = volume.disk.open(&replica.segment_path(target, false), true).map_err(failed)?;
    volume.disk.sync_dir(&replica.dir).map_err(failed)?;
    let head = SegmentHeader { container: replica.id, segment: target, paged: false };
    let mut builder = SegmentBuilder {
        file: &*file,
        number: target,
        bytes: head.encode().to_vec(),
        start: 0,
        end: SEGMENT_HEADER_BYTES,
    };
    let mut moved = Vec::new();
    for header in records {
        if !is_live(volume, &header)? {
            continue;
        }
        let mut payload = vec![0; header.payload_bytes() as usize];
        match from.read_exact_at(&mut payload, header.payload_start()) {
            Err(error) if is_unreadable(&error) => {
                let corruption = Corruption::in_data(format!("block {} cannot be read: {error}", header.block));
                shared.quarantine(volume, replica, corruption);
                return Ok(None);
            }
            read => read.map_err(failed)?,
        }
        if header.kind.has_payload() && !header.payload_matches(&payload) {
            shared.changes.record_corrupt_block(crate::store::CorruptBlock {
                block: header.block,
                description: "checksum mismatch, found during compaction".into(),
            });
            shared.quarantine(volume, replica, Corruption::in_data(format!("block {} is corrupt", header.block)));
            return Ok(None);
        }
        let copied = builder.add(&header, &payload).map_err(failed)?;
        moved.push((copied, header.position));
    }
    builder.flush().map_err(failed)?;
    let end = builder.end;
    file.sync_data().map_err(|error| volume.error(format_args!("failed to sync a rewritten segment: {error}")))?;
    let end = write_end(&*file, replica.id, target, end).map_err(failed)?;
    volume.update_segment(replica, target, |segment| segment.file.length = end);
    Ok(Some((moved, end)))
}

/// Returns whether an ended segment of small records may contain the payload of a deleted block. If the segment is
/// corrupt or unreadable, the result is true, so that its rewrite reports the fault.
///
/// # Errors
/// `VolumeFailed` if the index cannot be read.
pub(super) fn may_hold_deleted_data(volume: &DiskVolume, replica: &Replica, number: u32) -> Result<bool, Error> {
    let expected = ExpectedSegment { container: replica.id, segment: number, paged: false };
    let found = volume.files.get(replica, number, false).and_then(|file| scan(&*file, expected, 0, |_| Ok(false)));
    let Some(found) = found.ok().filter(|found| found.corruptions.is_empty()) else { return Ok(true) };
    for header in found.records.iter().filter(|header| header.kind.has_payload()) {
        if !is_live(volume, header)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a record must be kept in the rewritten segment.
fn is_live(volume: &DiskVolume, header: &Header) -> Result<bool, Error> {
    let location = RecordLocation { segment: header.segment, position: header.position };
    Ok(match header.kind {
        Kind::Put => volume.index.block(header.block)?.is_some_and(|row| row.layout == BlockLayout::Whole(location)),
        Kind::Finish | Kind::Seal | Kind::Promise => {
            volume.index.block(header.block)?.is_some_and(|row| row.ended_in == Some(header.segment))
        }
        Kind::Tombstone | Kind::Discard => true,
        // Segments of small records contain no chunks.
        Kind::Chunk | Kind::End | Kind::Fill => false,
    })
}

/// Points the index at the copied records, unless a row no longer refers to the original record.
fn switch_to_copies(
    volume: &DiskVolume,
    replica: &Arc<Replica>,
    from: u32,
    target: u32,
    moved: Vec<MovedRecord>,
    end: u64,
) -> Result<(), Error> {
    for batch in moved.chunks(RELOCATE_BATCH_MAX) {
        let mut edit = volume.index.edit();
        for (header, position) in batch {
            if header.kind == Kind::Put {
                edit.relocate(replica, header, RecordLocation { segment: from, position: *position })?;
            } else {
                edit.relocate_record(replica, header, from)?;
            }
        }
        edit.commit()?;
    }
    let mut edit = volume.index.edit();
    edit.set_coverage(replica, target, end, end);
    edit.clear_live_bytes(replica, from);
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
