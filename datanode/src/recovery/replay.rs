//! Recovers one replica: builds its in-memory state from its files, and replays their records into the index.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::env::DiskFile;
use ozone_common::id::{BlockId, ContainerId};
use ozone_kvstore::Batch;

use crate::format::label;
use crate::format::manifest::{Corruption, Manifest};
use crate::format::record::{Header, Kind, SEGMENT_HEADER_BYTES};
use crate::format::row::{CountsRow, SegmentRow, container_key_ranges, id_hash};
use crate::index::digest::compute_digest;
use crate::index::index_error;
use crate::replica_state::{FileSpace, Phase, Replica, Segment};
use crate::segment::scan::{ExpectedSegment, ScanResult, is_ended, scan};
use crate::segment::{rewrite_in_place, write_end};
use crate::volume::DiskVolume;

/// Number of pending changes at which recovery commits an edit.
const COMMIT_BATCH_SIZE: usize = 4096;

/// Deletes all index rows of a container.
pub(crate) fn delete_rows(volume: &DiskVolume, id: ContainerId) -> Result<(), Error> {
    let mut batch = Batch::new();
    for (table, start, end) in container_key_ranges(id) {
        batch.delete_range(table, start, end);
    }
    volume.index.store().write(&batch).map_err(index_error)
}

/// Opens and recovers a replica. `files` maps the number of each segment file to whether it is a bulk segment.
pub(super) fn open_replica(
    volume: &DiskVolume,
    id: ContainerId,
    dir: PathBuf,
    manifest: Manifest,
    files: BTreeMap<u32, bool>,
    now_ms: u64,
) -> Result<Arc<Replica>, Error> {
    let replica = Arc::new(Replica::new(id, volume.number, dir, manifest.epoch, manifest.members()));
    let label = label::load(&*volume.disk, &replica.dir, id);
    replica.state.lock().set_label(label.as_ref());
    let mut recovery = Recovery {
        volume,
        replica: &replica,
        manifest,
        files,
        corruptions: Vec::new(),
        deferred: DeferredRecords::default(),
    };
    if !recovery.run()? {
        tracing::warn!(container = %id, "block index is ahead of the segments; rebuilding the replica's rows");
        delete_rows(volume, id)?;
        recovery.corruptions = Vec::new();
        recovery.deferred = DeferredRecords::default();
        if !recovery.run()? {
            return Err(volume.error(format_args!("segments of container {id} changed during recovery")));
        }
    }
    recovery.check_missing()?;
    volume.account(&replica);
    let manifest = recovery.manifest;
    let unhealthy = manifest.corruption();
    {
        let mut state = replica.state.lock();
        state.on_disk = true;
        state.recovered_ms = now_ms;
        let requested = unhealthy.is_some();
        state.phase = if manifest.closed.is_some() { Phase::Closed } else { Phase::Closing { requested } };
        state.corruption = unhealthy;
    }
    if manifest.closed.is_some() && replica.totals.lock().counts.digest.is_none() {
        compute_digest(&volume.index, &replica)?;
    }
    Ok(replica)
}

/// Reads the totals of a replica, and computes the fields that a row in the short form lacks.
fn counts(volume: &DiskVolume, id: ContainerId) -> Result<CountsRow, Error> {
    let index = &volume.index;
    let mut counts = index.counts(id)?.unwrap_or_default();
    if std::mem::take(&mut counts.needs_recount) {
        index.visit_tombstones(index.store(), id, |_, count| counts.deleted += u64::from(count))?;
        index.visit_blocks(index.store(), id, |block, row| {
            if row.is_final {
                counts.ids = counts.ids.wrapping_add(id_hash(block));
            }
            Ok(())
        })?;
    }
    Ok(counts)
}

/// Records that finalize or drop blocks. Recovery applies them after all data records.
#[derive(Default)]
pub(super) struct DeferredRecords {
    /// `Finish`, `Seal` and `Promise` records.
    ends: Vec<Header>,
    discards: Vec<Header>,
    tombstones: Vec<Header>,
}

impl DeferredRecords {
    pub(super) fn add(&mut self, header: Header) {
        match header.kind {
            Kind::Finish | Kind::Seal | Kind::Promise => self.ends.push(header),
            Kind::Discard => self.discards.push(header),
            Kind::Tombstone => self.tombstones.push(header),
            Kind::Put | Kind::Chunk | Kind::End | Kind::Fill => {}
        }
    }

    /// Returns the blocks that these records discard or delete.
    fn dropped_blocks(&self) -> DroppedBlocks {
        let range = |header: &Header| (header.block.get(), header.block.get() + u64::from(header.length));
        DroppedBlocks {
            discarded: self.discards.iter().map(|header| header.block).collect(),
            ranges: self.tombstones.iter().map(range).collect(),
        }
    }

    pub(super) fn drain_in_order(&mut self) -> impl Iterator<Item = Header> {
        // The sort is stable, so records of the same epoch stay in write order.
        self.ends.sort_by_key(|header| header.epoch);
        let Self { ends, discards, tombstones } = std::mem::take(self);
        ends.into_iter().chain(discards).chain(tombstones)
    }
}

struct DroppedBlocks {
    discarded: BTreeSet<BlockId>,
    ranges: Vec<(u64, u64)>,
}

impl DroppedBlocks {
    fn contains(&self, block: BlockId) -> bool {
        let id = block.get();
        self.discarded.contains(&block) || self.ranges.iter().any(|(start, end)| (*start..*end).contains(&id))
    }
}

struct Recovery<'a> {
    volume: &'a DiskVolume,
    replica: &'a Arc<Replica>,
    /// The manifest as stored on disk.
    manifest: Manifest,
    /// The segment files that exist, by number, and whether each is a bulk segment.
    files: BTreeMap<u32, bool>,
    corruptions: Vec<String>,
    deferred: DeferredRecords,
}

/// An error that aborts a segment scan. Both I/O errors and index errors take the volume out of use.
struct ScanError(Error);

impl From<std::io::Error> for ScanError {
    fn from(error: std::io::Error) -> Self {
        Self(Error::new(ozone_common::ErrorCode::VolumeFailed, format!("failed to scan a segment: {error}")))
    }
}

impl Recovery<'_> {
    /// Replays all segments. Returns false if the index covers more than a segment contains.
    fn run(&mut self) -> Result<bool, Error> {
        let index = &self.volume.index;
        let id = self.replica.id;
        let rows: BTreeMap<u32, SegmentRow> = index.segments(id)?.into_iter().collect();
        let counts = counts(self.volume, id)?;
        {
            let mut totals = self.replica.totals.lock();
            totals.counts = counts;
            totals.segments.clear();
            for number in self.files.keys().chain(rows.keys()) {
                let paged = self.files.get(number).copied().unwrap_or(false);
                let row = rows.get(number).copied().unwrap_or_default();
                totals.segments.insert(*number, Segment { paged, active: false, row, file: FileSpace::default() });
                totals.next_segment = totals.next_segment.max(number + 1);
            }
        }
        let mut covered = Vec::new();
        // Scan the small-record segments first, because their tombstones show which pages of the bulk segments may have
        // been punched.
        for paged in [false, true] {
            let matching = self.files.iter().filter(|(_, is_paged)| **is_paged == paged);
            for number in matching.map(|(number, _)| *number).collect::<Vec<_>>() {
                let row = rows.get(&number).copied().unwrap_or_default();
                match self.recover_segment(number, paged, row)? {
                    Some(end) => covered.push((number, end)),
                    None => return Ok(false),
                }
            }
        }
        let deferred: Vec<Header> = self.deferred.drain_in_order().collect();
        self.apply(deferred)?;
        self.quarantine()?;
        let mut edit = index.edit();
        for (number, end) in covered {
            edit.set_coverage(self.replica, number, end, end);
        }
        edit.commit()?;
        Ok(true)
    }

    /// Records the corruption found so far in the manifest, unless the manifest already marks the index as incomplete.
    ///
    /// ORDER: call this before the index advances past corrupt or missing data. Otherwise, a restarted recovery would
    /// consider the replica healthy.
    fn quarantine(&mut self) -> Result<(), Error> {
        let is_more_severe = self.manifest.corruption().is_none_or(|recorded| recorded.index_complete);
        let Some(first) = self.corruptions.first().filter(|_| is_more_severe) else { return Ok(()) };
        for reason in &self.corruptions {
            tracing::error!(
                container = %self.replica.id,
                volume = %self.volume.path.display(),
                reason,
                "quarantined a corrupt replica"
            );
        }
        let Corruption { reason, index_complete } = Corruption::in_index(first.clone());
        self.manifest.unhealthy = reason;
        self.manifest.index_complete = index_complete;
        let saved = self.manifest.save(&*self.volume.disk, &self.replica.dir);
        saved.map_err(|error| self.volume.write_error("quarantine a replica", &error))
    }

    /// Scans one segment, makes it durable and applies its data records. Returns the segment's end position, or `None`
    /// if the index covers more than the segment contains.
    fn recover_segment(&mut self, number: u32, paged: bool, row: SegmentRow) -> Result<Option<u64>, Error> {
        let volume = self.volume;
        let replica = self.replica;
        let io_error = |attempted: &str, error: std::io::Error| volume.write_error(attempted, &error);
        let path = replica.segment_path(number, paged);
        let file = volume.disk.open(&path, false).map_err(|error| io_error("open a segment", error))?;
        let measure = || {
            let space = FileSpace::measure(&*file).map_err(|error| io_error("get the size of a segment", error));
            space.map(|space| volume.update_segment(replica, number, |segment| segment.file = space))
        };
        let expected = ExpectedSegment { container: replica.id, segment: number, paged };
        let dropped = self.deferred.dropped_blocks();
        let is_dead = |block| Ok(dropped.contains(block) || volume.index.is_deleted(block).map_err(ScanError)?);
        let scanned = scan(&*file, expected, row.synced, is_dead).map_err(|ScanError(error)| {
            volume.error(format_args!("failed to recover segment {number} of container {}: {error}", replica.id))
        })?;
        if scanned.is_unreadable {
            // Leave the segment unchanged, and keep the rest of the volume in use.
            self.corruptions.extend(scanned.corruptions);
            measure()?;
            self.apply_or_defer(scanned.records)?;
            return Ok(Some(scanned.valid_end.max(row.applied)));
        }
        if scanned.valid_end < row.applied {
            if row.synced < row.applied {
                return Ok(None);
            }
            self.corruptions
                .push(format!("segment {number} has {} bytes, but {} were durable", scanned.length, row.applied));
        }
        let is_empty = scanned.records.iter().all(|header| header.kind == Kind::Fill) && row == SegmentRow::default();
        if is_empty && scanned.corruptions.is_empty() {
            // A crash interrupted the creation of this segment.
            volume.disk.remove_file(&path).map_err(|error| io_error("remove an empty segment", error))?;
            replica.totals.lock().segments.remove(&number);
            self.files.remove(&number);
            return Ok(Some(0));
        }
        let end = self.end_segment(&*file, expected, &scanned, row)?;
        measure()?;
        self.corruptions.extend(scanned.corruptions);
        if !scanned.records.is_empty() {
            tracing::info!(
                container = %replica.id,
                segment = number,
                records = scanned.records.len(),
                from = row.synced,
                end,
                "replaying segment records into the block index"
            );
        }
        self.apply_or_defer(scanned.records)?;
        Ok(Some(end))
    }

    /// Applies data records immediately, and defers the other records until all data has been applied.
    fn apply_or_defer(&mut self, records: Vec<Header>) -> Result<(), Error> {
        let (data, ends): (Vec<_>, Vec<_>) = records.into_iter().partition(|header| header.kind.has_payload());
        ends.into_iter().for_each(|header| self.deferred.add(header));
        self.apply(data)
    }

    /// Truncates a torn tail, syncs the segment and appends an `End` record. Returns the segment's end position.
    fn end_segment(
        &self,
        file: &dyn DiskFile,
        expected: ExpectedSegment,
        scanned: &ScanResult,
        row: SegmentRow,
    ) -> Result<u64, Error> {
        let volume = self.volume;
        // Hide the error kind, so that a failed sync is never treated as a full disk and retried. A second sync would
        // succeed without the dirty pages that the first one dropped.
        let sync = || {
            let durable = scanned.records.iter().map(|header| header.durable_to).fold(row.synced, u64::max);
            rewrite_in_place(file, durable..scanned.valid_end.min(scanned.length))?;
            file.sync_data().map_err(std::io::Error::other)
        };
        let truncate_and_end = || -> std::io::Result<u64> {
            let covered =
                scanned.records.is_empty() && scanned.valid_end == row.applied && scanned.length == row.applied;
            if scanned.ended {
                // The `End` record may have been written just before the process was killed, and the index is about to
                // record it as durable.
                sync()?;
                return Ok(scanned.valid_end);
            }
            if covered && is_ended(file, expected, scanned.length)? {
                return Ok(scanned.valid_end);
            }
            let end = scanned.valid_end.max(SEGMENT_HEADER_BYTES);
            if scanned.length > end {
                tracing::warn!(
                    container = %expected.container,
                    segment = expected.segment,
                    bytes = scanned.length - end,
                    "truncating the unused or torn tail of a segment"
                );
                file.set_len(end)?;
            }
            sync()?;
            write_end(file, expected.container, expected.segment, end)
        };
        let end = truncate_and_end()
            .map_err(|error| volume.write_error(&format!("end segment {}", expected.segment), &error))?;
        // A crash may have left the segment's directory entry unsynced.
        let dir = volume.disk.sync_dir(&self.replica.dir);
        dir.map_err(|error| volume.write_error("sync a replica's directory", &error))?;
        Ok(end)
    }

    fn apply(&self, records: Vec<Header>) -> Result<(), Error> {
        let mut edit = self.volume.index.edit();
        for header in records {
            if edit.len() >= COMMIT_BATCH_SIZE {
                edit.commit()?;
                edit = self.volume.index.edit();
            }
            edit.replay(self.replica, &header)?;
        }
        edit.commit()
    }

    /// Quarantines the replica if a segment is missing or too short. Checks the index's segments that have live bytes,
    /// and all segments in the manifest.
    fn check_missing(&mut self) -> Result<(), Error> {
        let segments = self.replica.totals.lock().segments.clone();
        let missing: Vec<_> = segments.iter().filter(|(number, _)| !self.files.contains_key(number)).collect();
        for (number, _) in missing.iter().filter(|(_, segment)| segment.row.live > 0) {
            self.corruptions.push(format!("segment {number} is missing"));
        }
        for closed in self.manifest.closed.iter().flat_map(|closed| &closed.segments) {
            match segments.get(&closed.number) {
                Some(segment) if segment.row.applied >= closed.length => {}
                Some(segment) => self.corruptions.push(format!(
                    "segment {} has {} bytes, but had {} when the replica closed",
                    closed.number, segment.row.applied, closed.length
                )),
                None => self.corruptions.push(format!("segment {}, listed in the manifest, is missing", closed.number)),
            }
        }
        self.quarantine()?;
        let mut edit = self.volume.index.edit();
        missing.into_iter().for_each(|(number, _)| edit.remove_segment(self.replica, *number));
        edit.commit()
    }
}
