//! Applies records to the rows of the block index.
//!
//! The same methods apply newly written records and records that recovery replays. Recovery may replay a record that
//! was already applied, so every method is idempotent. Recovery also replays the segments of the two writer threads one
//! after the other, so the result must not depend on the order of records from different writer threads: a tombstone
//! overrides everything, a higher epoch overrides a lower one, and data for a block that is already final is treated as
//! a duplicate.
//!
//! A merge may write a block again (`store/restore.rs`). The first record of the new attempt supersedes an unfinished
//! earlier attempt, and any version under a lower epoch.
//!
//! [`Edit::commit`] writes the rows, the totals and the segment coverage in one batch. Chunk lookups bypass the edit
//! and read the index directly, so an edit that has changed a block's chunks flushes its pending changes before such a
//! lookup. Flushing early is safe at any point, because the coverage is updated last and records are idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_kvstore::Batch;
use parking_lot::MutexGuard;

use super::{Hole, Index, IndexedChunk};
use crate::format::digest::{BlockItem, Digest};
use crate::format::record::{Extent, HEADER_BYTES, Header, Kind};
use crate::format::row::{
    BLOCKS, BlockLayout, BlockRow, CHUNKS, COUNTS, ChunkRow, HOLES, RecordLocation, SEGMENTS, TOMBSTONES, Truncation,
    UNFINISHED, block_key, chunk_key, container_key, hole_key, id_hash, segment_key,
};
use crate::replica_state::Replica;

/// The changes that an edit makes to one replica's totals.
struct TotalsDelta {
    replica: Arc<Replica>,
    /// Whether each segment, by number, has page-aligned payloads.
    paged: BTreeMap<u32, bool>,
    live: BTreeMap<u32, i64>,
    /// The `(synced, applied)` positions up to which the index covers each segment after this edit.
    covered: BTreeMap<u32, (u64, u64)>,
    used: i64,
    blocks: i64,
    deleted: u64,
    ids: u32,
    delete_sequence: u64,
    /// The change to the digest, if the replica has a digest or is computing one.
    digest: Option<Digest>,
}

impl TotalsDelta {
    fn new(replica: Arc<Replica>) -> Self {
        let totals = replica.totals.lock();
        let digest = (totals.counts.digest.is_some() || totals.digest_delta.is_some()).then(Digest::default);
        let paged = totals.segments.iter().map(|(number, segment)| (*number, segment.paged)).collect();
        drop(totals);
        Self {
            replica,
            paged,
            live: BTreeMap::new(),
            covered: BTreeMap::new(),
            used: 0,
            blocks: 0,
            deleted: 0,
            ids: 0,
            delete_sequence: 0,
            digest,
        }
    }

    fn add_live(&mut self, segment: u32, bytes: i64) {
        *self.live.entry(segment).or_default() += bytes;
    }

    fn add_block(&mut self, block: BlockId, row: &BlockRow) {
        self.used += i64::from(row.length);
        self.blocks += 1;
        self.ids = self.ids.wrapping_add(id_hash(block));
        if let Some(digest) = &mut self.digest {
            digest.add_block(digest_item(block, row));
        }
    }

    fn remove_block(&mut self, block: BlockId, row: &BlockRow) {
        self.used -= i64::from(row.length);
        self.blocks -= 1;
        self.ids = self.ids.wrapping_sub(id_hash(block));
        if let Some(digest) = &mut self.digest {
            digest.remove_block(digest_item(block, row));
        }
    }

    fn extent(&self, location: RecordLocation, length: u32) -> Extent {
        Extent::new(self.paged.get(&location.segment).copied().unwrap_or(false), location.position, length)
    }
}

/// Returns the fields of a block that the digest covers.
pub(crate) fn digest_item(block: BlockId, row: &BlockRow) -> BlockItem {
    BlockItem { block, epoch: row.epoch, length: row.length, crc: row.crc }
}

/// Live bytes counted for a record without a payload.
const CONTROL_RECORD_BYTES: i64 = HEADER_BYTES as i64;

/// A set of changes to the index. Dropping it without [`Edit::commit`] discards the pending changes.
pub(crate) struct Edit<'a> {
    index: &'a Index,
    _guard: MutexGuard<'a, ()>,
    batch: Batch,
    rows: BTreeMap<BlockId, Option<BlockRow>>,
    /// Changed deleted ranges by first block. `None` removes the row. The remaining ranges do not overlap.
    tombstones: BTreeMap<BlockId, Option<u32>>,
    /// Blocks whose chunks changed in this edit.
    changed_chunks: BTreeSet<BlockId>,
    deltas: BTreeMap<ContainerId, TotalsDelta>,
}

impl<'a> Edit<'a> {
    pub(super) fn new(index: &'a Index, guard: MutexGuard<'a, ()>) -> Self {
        Self {
            index,
            _guard: guard,
            batch: Batch::new(),
            rows: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            changed_chunks: BTreeSet::new(),
            deltas: BTreeMap::new(),
        }
    }

    /// Returns the number of pending changes, which lets recovery commit in batches.
    pub(crate) fn len(&self) -> usize {
        self.batch.ops.len() + self.rows.len() + self.tombstones.len()
    }

    fn delta_for(&mut self, replica: &Arc<Replica>) -> &mut TotalsDelta {
        self.deltas.entry(replica.id).or_insert_with(|| TotalsDelta::new(replica.clone()))
    }

    /// Returns a block's row, including the changes of this edit.
    pub(crate) fn row(&self, block: BlockId) -> Result<Option<BlockRow>, Error> {
        match self.rows.get(&block) {
            Some(row) => Ok(*row),
            None => self.index.block(block),
        }
    }

    /// Returns whether a block was deleted, in this edit or earlier.
    fn is_deleted(&self, block: BlockId) -> Result<bool, Error> {
        Ok(!self.tombstones(block, 1)?.is_empty())
    }

    /// Records that the index covers segment `number` up to `applied`, and that the segment is durable up to `synced`.
    pub(crate) fn set_coverage(&mut self, replica: &Arc<Replica>, number: u32, synced: u64, applied: u64) {
        self.delta_for(replica).covered.insert(number, (synced, applied));
    }

    /// Applies a record that recovery read from a segment.
    pub(crate) fn replay(&mut self, replica: &Arc<Replica>, header: &Header) -> Result<(), Error> {
        match header.kind {
            Kind::Put => match self.row_after_superseding(replica, header)? {
                Some(row) if row.is_final => self.point_to_copy(replica, header, row),
                Some(row) if row.epoch > header.epoch => {}
                before => drop(self.put_unless_deleted(replica, header, before)?),
            },
            Kind::Chunk if header.offset > 0 && self.has_later_chunks(header)? => {}
            Kind::Chunk => drop(self.chunk(replica, header)?),
            Kind::Finish => drop(self.finish(replica, header)?),
            Kind::Seal => drop(self.seal(replica, header)?),
            Kind::Promise => self.promise(replica, header)?,
            Kind::Discard => self.discard(replica, header)?,
            Kind::Tombstone => self.tombstone(replica, header)?,
            Kind::End | Kind::Fill => {}
        }
        Ok(())
    }

    /// Drops the stored version of a block if the `Put` or `Chunk` supersedes it, and returns the remaining row.
    pub(crate) fn row_after_superseding(
        &mut self,
        replica: &Arc<Replica>,
        header: &Header,
    ) -> Result<Option<BlockRow>, Error> {
        let before = self.row(header.block)?;
        let Some(row) = before.filter(|row| header.offset == 0 && row.length > 0) else { return Ok(before) };
        let is_retry = !row.is_final && header.epoch == row.epoch;
        if header.epoch > row.epoch || is_retry && (header.kind == Kind::Put || !self.has_later_chunks(header)?) {
            self.drop_block(replica, header.block, &row)?;
            return Ok(None);
        }
        Ok(before)
    }

    /// Returns whether the stored attempt at an unfinished block starts at or after this chunk, which makes the chunk
    /// obsolete.
    fn has_later_chunks(&mut self, header: &Header) -> Result<bool, Error> {
        if self.row(header.block)?.is_none_or(|row| row.is_final) {
            return Ok(false);
        }
        if self.changed_chunks.contains(&header.block) {
            self.flush()?;
        }
        let first = self.index.chunk_at(header.block, 0)?.map(|chunk| chunk.row.location);
        Ok(first.is_some_and(|location| (location.segment, location.position) >= (header.segment, header.position)))
    }

    /// Applies a `Put` like [`Edit::put`], unless the block has been deleted in the meantime. Returns false if it has.
    pub(crate) fn put_unless_deleted(
        &mut self,
        replica: &Arc<Replica>,
        header: &Header,
        before: Option<BlockRow>,
    ) -> Result<bool, Error> {
        if before.is_none() && self.is_deleted(header.block)? {
            self.add_hole(replica, header.segment, Extent::new(header.paged, header.position, header.length));
            return Ok(false);
        }
        self.put(replica, header, before);
        Ok(true)
    }

    /// Applies a `Put` record. `before` is the block's current row, which is absent or contains only a promise.
    pub(crate) fn put(&mut self, replica: &Arc<Replica>, header: &Header, before: Option<BlockRow>) {
        let location = RecordLocation { segment: header.segment, position: header.position };
        let row = BlockRow {
            is_final: true,
            epoch: header.epoch,
            promised: header.epoch.max(before.map_or(0, |row| row.promised)),
            length: header.length,
            crc: header.block_crc,
            layout: BlockLayout::Whole(location),
            truncation: None,
            ended_in: None,
        };
        let delta = self.delta_for(replica);
        delta.add_live(header.segment, (header.end() - header.position) as i64);
        if let Some(ended) = before.and_then(|row| row.ended_in) {
            delta.add_live(ended, -CONTROL_RECORD_BYTES);
        }
        delta.add_block(header.block, &row);
        if before.is_some() {
            self.batch.delete(UNFINISHED, block_key(header.block).to_vec());
        }
        self.rows.insert(header.block, Some(row));
    }

    /// Points a block's row to the copy of its record that compaction wrote. The copy in the later segment wins.
    fn point_to_copy(&mut self, replica: &Arc<Replica>, header: &Header, mut row: BlockRow) {
        let BlockLayout::Whole(old) = row.layout else { return };
        if old.segment >= header.segment || header.length != row.stored_length() {
            return;
        }
        let size = (header.end() - header.position) as i64;
        let delta = self.delta_for(replica);
        let old_extent = delta.extent(old, row.stored_length());
        delta.add_live(old.segment, -((old_extent.end - old.position) as i64));
        delta.add_live(header.segment, size);
        row.layout = BlockLayout::Whole(RecordLocation { segment: header.segment, position: header.position });
        self.rows.insert(header.block, Some(row));
    }

    /// Records that compaction copied a block from `from` to the location in `header`. Does nothing if the block is no
    /// longer at `from`.
    pub(crate) fn relocate(
        &mut self,
        replica: &Arc<Replica>,
        header: &Header,
        from: RecordLocation,
    ) -> Result<(), Error> {
        if let Some(row) = self.row(header.block)?.filter(|row| row.layout == BlockLayout::Whole(from)) {
            self.point_to_copy(replica, header, row);
        }
        Ok(())
    }

    /// Records that compaction copied a live record without a payload from segment `from`.
    pub(crate) fn relocate_record(&mut self, replica: &Arc<Replica>, header: &Header, from: u32) -> Result<(), Error> {
        if matches!(header.kind, Kind::Tombstone | Kind::Discard) {
            self.delta_for(replica).add_live(header.segment, CONTROL_RECORD_BYTES);
        } else if let Some(mut row) = self.row(header.block)?.filter(|row| row.ended_in == Some(from)) {
            self.delta_for(replica).add_live(from, -CONTROL_RECORD_BYTES);
            self.delta_for(replica).add_live(header.segment, CONTROL_RECORD_BYTES);
            row.ended_in = Some(header.segment);
            self.rows.insert(header.block, Some(row));
        }
        Ok(())
    }

    /// Applies a `Chunk` record. Returns false and leaves the row unchanged if the chunk does not continue the block,
    /// because it was already applied or the block was deleted.
    pub(crate) fn chunk(&mut self, replica: &Arc<Replica>, header: &Header) -> Result<bool, Error> {
        let before = self.row_after_superseding(replica, header)?;
        if before.is_none() && self.is_deleted(header.block)? {
            self.add_hole(replica, header.segment, Extent::new(header.paged, header.position, header.length));
            return Ok(false);
        }
        let mut row = before.unwrap_or(BlockRow::EMPTY);
        if row.is_final || row.length != header.offset {
            return Ok(false);
        }
        row.length += header.length;
        row.crc = header.block_crc;
        row.epoch = row.epoch.max(header.epoch);
        row.promised = row.promised.max(row.epoch);
        let location = RecordLocation { segment: header.segment, position: header.position };
        let chunk = ChunkRow { location, length: header.length, block_crc: header.block_crc };
        self.batch.put(CHUNKS, chunk_key(header.block, header.offset).to_vec(), chunk.encode());
        self.changed_chunks.insert(header.block);
        if before.is_none() {
            self.batch.put(UNFINISHED, block_key(header.block).to_vec(), &b""[..]);
        }
        self.delta_for(replica).add_live(header.segment, (header.end() - header.position) as i64);
        self.rows.insert(header.block, Some(row));
        Ok(true)
    }

    /// Applies a `Finish` record. Returns false and changes nothing if the block is missing, is already final, has a
    /// different length, or has a higher promised epoch.
    pub(crate) fn finish(&mut self, replica: &Arc<Replica>, header: &Header) -> Result<bool, Error> {
        let Some(row) = self.row(header.block)? else { return Ok(false) };
        if row.is_final || row.length != header.length || row.promised > header.epoch {
            return Ok(false);
        }
        let row = BlockRow { is_final: true, epoch: header.epoch, ..row };
        self.end_block(replica, header, row, false);
        Ok(true)
    }

    /// Applies a `Seal` record to a block that is unfinished, or final under a lower epoch. Returns false and changes
    /// nothing if the seal does not apply.
    pub(crate) fn seal(&mut self, replica: &Arc<Replica>, header: &Header) -> Result<bool, Error> {
        let row = match self.row(header.block)? {
            Some(row) => row,
            None if self.is_deleted(header.block)? => return Ok(false),
            None => BlockRow::EMPTY,
        };
        let newer = header.epoch > row.epoch || !row.is_final;
        if !newer || header.epoch < row.promised || header.length > row.length {
            return Ok(false);
        }
        if row.is_final {
            self.delta_for(replica).remove_block(header.block, &row);
        }
        let was_final = row.is_final;
        let mut sealed = BlockRow { is_final: true, epoch: header.epoch, promised: header.epoch, ..row };
        if header.length < row.length {
            self.truncate(replica, header, &row, &mut sealed)?;
        }
        self.end_block(replica, header, sealed, was_final);
        Ok(true)
    }

    fn truncate(
        &mut self,
        replica: &Arc<Replica>,
        header: &Header,
        row: &BlockRow,
        sealed: &mut BlockRow,
    ) -> Result<(), Error> {
        sealed.length = header.length;
        sealed.crc = header.block_crc;
        sealed.truncation =
            Some(Truncation { stored_length: row.stored_length(), last_window_crc: header.words.first().copied() });
        if row.layout == BlockLayout::Chunks {
            for chunk in self.chunks(header.block)? {
                if chunk.offset >= header.length {
                    self.drop_chunk(replica, header.block, &chunk);
                }
            }
        }
        Ok(())
    }

    fn end_block(&mut self, replica: &Arc<Replica>, header: &Header, mut row: BlockRow, was_final: bool) {
        let delta = self.delta_for(replica);
        if let Some(before) = row.ended_in.replace(header.segment) {
            delta.add_live(before, -CONTROL_RECORD_BYTES);
        }
        delta.add_live(header.segment, CONTROL_RECORD_BYTES);
        delta.add_block(header.block, &row);
        if !was_final {
            self.batch.delete(UNFINISHED, block_key(header.block).to_vec());
        }
        self.rows.insert(header.block, Some(row));
    }

    /// Applies a `Promise` record to a block that is not final.
    pub(crate) fn promise(&mut self, replica: &Arc<Replica>, header: &Header) -> Result<(), Error> {
        let before = self.row(header.block)?;
        if before.is_none() && self.is_deleted(header.block)? {
            return Ok(());
        }
        let mut row = before.unwrap_or(BlockRow::EMPTY);
        if row.is_final || header.epoch <= row.promised {
            return Ok(());
        }
        row.promised = header.epoch;
        let delta = self.delta_for(replica);
        if let Some(before) = row.ended_in.replace(header.segment) {
            delta.add_live(before, -CONTROL_RECORD_BYTES);
        }
        delta.add_live(header.segment, CONTROL_RECORD_BYTES);
        self.batch.put(UNFINISHED, block_key(header.block).to_vec(), &b""[..]);
        self.rows.insert(header.block, Some(row));
        Ok(())
    }

    /// Applies a `Discard` record, which drops the data of a block that is not final.
    pub(crate) fn discard(&mut self, replica: &Arc<Replica>, header: &Header) -> Result<(), Error> {
        match self.row(header.block)? {
            Some(row) if !row.is_final => {
                self.delta_for(replica).add_live(header.segment, CONTROL_RECORD_BYTES);
                self.drop_block(replica, header.block, &row)
            }
            _ => Ok(()),
        }
    }

    /// Applies a `Tombstone` record, which permanently deletes `header.length` blocks starting at `header.block`.
    pub(crate) fn tombstone(&mut self, replica: &Arc<Replica>, header: &Header) -> Result<(), Error> {
        let first = header.block;
        let count = header.length;
        let mut to_delete: BTreeMap<BlockId, Option<BlockRow>> =
            self.index.blocks(first, count)?.into_iter().map(|(block, row)| (block, Some(row))).collect();
        let last = BlockId::new(first.get() + u64::from(count) - 1).unwrap_or(first);
        to_delete.extend(self.rows.range(first..=last).map(|(block, row)| (*block, *row)));
        for (block, row) in to_delete {
            if let Some(row) = row {
                self.drop_block(replica, block, &row)?;
            }
        }
        let delta = self.delta_for(replica);
        delta.delete_sequence = delta.delete_sequence.max(header.transaction());
        self.add_deleted_range(replica, first, count, header.segment)
    }

    /// Adds a deleted range, merging it with overlapping and adjacent ranges.
    fn add_deleted_range(
        &mut self,
        replica: &Arc<Replica>,
        first: BlockId,
        count: u32,
        segment: u32,
    ) -> Result<(), Error> {
        let (mut start, mut end) = (first.get(), first.get() + u64::from(count));
        let (low, high) = (first.local().saturating_sub(1), (u64::from(first.local()) + u64::from(count) + 1));
        let from = first.container().block(low).unwrap_or(first);
        let span = high.min(1 << ozone_common::id::LOCAL_BITS) as u32 - low;
        let others = self.tombstones(from, span)?;
        let delta = self.delta_for(replica);
        let mut next = start;
        let mut newly_deleted = 0;
        let others_then_end = others.iter().map(|(id, count)| (id.get(), id.get() + u64::from(*count)));
        for (other_start, other_end) in others_then_end.chain([(end, end)]) {
            let gap = next..other_start.min(end);
            newly_deleted += gap.end.saturating_sub(gap.start);
            if let Some(digest) = &mut delta.digest {
                gap.filter_map(BlockId::new).for_each(|block| digest.add_tombstone(block));
            }
            next = next.max(other_end);
        }
        if newly_deleted == 0 {
            return Ok(());
        }
        delta.deleted += newly_deleted;
        delta.add_live(segment, CONTROL_RECORD_BYTES);
        for (id, count) in others {
            start = start.min(id.get());
            end = end.max(id.get() + u64::from(count));
            self.tombstones.insert(id, None);
        }
        let start = BlockId::new(start).unwrap_or(first);
        self.tombstones.insert(start, Some((end - start.get()) as u32));
        Ok(())
    }

    /// Returns the deleted ranges that overlap the `count` blocks starting at `first`, in order, including the changes
    /// of this edit.
    fn tombstones(&self, first: BlockId, count: u32) -> Result<Vec<(BlockId, u32)>, Error> {
        let mut found: BTreeMap<BlockId, u32> = self.index.tombstones(first, count)?.into_iter().collect();
        let end = first.get() + u64::from(count);
        for (id, length) in self.tombstones.range(..).rev().skip_while(|(id, _)| id.get() >= end) {
            match length {
                None => {
                    found.remove(id);
                }
                Some(length) if id.get() + u64::from(*length) <= first.get() => break,
                Some(length) => {
                    found.insert(*id, *length);
                }
            }
        }
        Ok(found.into_iter().collect())
    }

    fn drop_block(&mut self, replica: &Arc<Replica>, block: BlockId, row: &BlockRow) -> Result<(), Error> {
        match row.layout {
            BlockLayout::Whole(location) => {
                let delta = self.delta_for(replica);
                let extent = delta.extent(location, row.stored_length());
                delta.add_live(location.segment, -((extent.end - location.position) as i64));
                self.add_hole(replica, location.segment, extent);
            }
            BlockLayout::Chunks => {
                for chunk in self.chunks(block)? {
                    self.drop_chunk(replica, block, &chunk);
                }
            }
        }
        let delta = self.delta_for(replica);
        if let Some(segment) = row.ended_in {
            delta.add_live(segment, -CONTROL_RECORD_BYTES);
        }
        if row.is_final {
            delta.remove_block(block, row);
        } else {
            self.batch.delete(UNFINISHED, block_key(block).to_vec());
        }
        self.rows.insert(block, None);
        Ok(())
    }

    fn chunks(&mut self, block: BlockId) -> Result<Vec<IndexedChunk>, Error> {
        if self.changed_chunks.contains(&block) {
            self.flush()?;
        }
        self.index.chunks(block)
    }

    fn drop_chunk(&mut self, replica: &Arc<Replica>, block: BlockId, chunk: &IndexedChunk) {
        let location = chunk.row.location;
        let delta = self.delta_for(replica);
        let extent = delta.extent(location, chunk.row.length);
        delta.add_live(location.segment, -((extent.end - location.position) as i64));
        self.add_hole(replica, location.segment, extent);
        self.batch.delete(CHUNKS, chunk_key(block, chunk.offset).to_vec());
        self.changed_chunks.insert(block);
    }

    /// Schedules the payload of a dead record for hole punching, which frees its whole pages and zeroes the rest. Does
    /// nothing if the segment's payloads are not page-aligned.
    fn add_hole(&mut self, replica: &Arc<Replica>, segment: u32, extent: Extent) {
        let payload = extent.payload();
        let paged = self.delta_for(replica).paged.get(&segment).copied().unwrap_or(false);
        if paged && !payload.is_empty() {
            let key = hole_key(replica.id, segment, payload.start).to_vec();
            self.batch.put(HOLES, key, (payload.end - payload.start).to_le_bytes().to_vec());
        }
    }

    /// Sets a segment's live bytes to zero, after all its live records have been copied elsewhere.
    pub(crate) fn clear_live_bytes(&mut self, replica: &Arc<Replica>, number: u32) {
        let live = replica.totals.lock().segments.get(&number).map_or(0, |segment| segment.row.live);
        self.delta_for(replica).add_live(number, -(live as i64));
    }

    /// Removes the rows of holes that have been punched.
    pub(crate) fn remove_holes(&mut self, holes: &[Hole]) {
        for hole in holes {
            self.batch.delete(HOLES, hole_key(hole.container, hole.segment, hole.start).to_vec());
        }
    }

    /// Removes the row and the holes of a segment whose file is being deleted.
    pub(crate) fn remove_segment(&mut self, replica: &Arc<Replica>, number: u32) {
        self.batch.delete(SEGMENTS, segment_key(replica.id, number).to_vec());
        let start = hole_key(replica.id, number, 0).to_vec();
        let end = hole_key(replica.id, number, u64::MAX).to_vec();
        self.batch.delete_range(HOLES, start, end);
        replica.totals.lock().segments.remove(&number);
    }

    /// Replaces the rows of an existing final block and commits the edit. The totals stay unchanged, because they were
    /// never wrong. Returns false if the block has no row or its rows are already correct.
    pub(crate) fn repair(mut self, block: BlockId, row: BlockRow, chunks: &[IndexedChunk]) -> Result<bool, Error> {
        let Some(before) = self.row(block)? else { return Ok(false) };
        let chunks_before = self.index.chunks(block)?;
        // Once a block is final, differences in `ended_in` and `promised` do not matter, so keep the stored values.
        let row = BlockRow { promised: before.promised.max(row.epoch), ended_in: before.ended_in, ..row };
        if before == row && chunks_before == chunks {
            return Ok(false);
        }
        chunks_before.iter().for_each(|chunk| self.batch.delete(CHUNKS, chunk_key(block, chunk.offset).to_vec()));
        for chunk in chunks {
            self.batch.put(CHUNKS, chunk_key(block, chunk.offset).to_vec(), chunk.row.encode());
        }
        self.rows.insert(block, Some(row));
        self.commit()?;
        Ok(true)
    }

    /// Starts collecting changes to the digest. These changes plus the digest of a snapshot taken now give the full
    /// digest.
    pub(crate) fn begin_digest(&mut self, replica: &Arc<Replica>) {
        replica.totals.lock().digest_delta = Some(Digest::default());
    }

    /// Stores the replica's digest: `digest`, which covers the state at [`Edit::begin_digest`], plus the changes since
    /// then.
    pub(crate) fn end_digest(&mut self, replica: &Arc<Replica>, mut digest: Digest) {
        let mut totals = replica.totals.lock();
        if let Some(delta) = totals.digest_delta.take() {
            digest.add(&delta);
        }
        totals.counts.digest = Some(digest.to_bytes());
        drop(totals);
        self.delta_for(replica);
    }

    /// Writes all pending changes in one batch.
    ///
    /// # Errors
    /// `VolumeFailed` if the write fails. The volume must not be used afterwards, because the in-memory totals have
    /// already changed.
    pub(crate) fn commit(mut self) -> Result<(), Error> {
        self.flush()
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.changed_chunks.clear();
        for (block, row) in std::mem::take(&mut self.rows) {
            let row = row.as_ref();
            let key = block_key(block).to_vec();
            match row {
                Some(row) => self.batch.put(BLOCKS, key, row.encode()),
                None => self.batch.delete(BLOCKS, key),
            }
        }
        for (first, count) in std::mem::take(&mut self.tombstones) {
            let key = block_key(first).to_vec();
            match count {
                Some(count) => self.batch.put(TOMBSTONES, key, count.to_le_bytes().to_vec()),
                None => self.batch.delete(TOMBSTONES, key),
            }
        }
        for (container, changes) in std::mem::take(&mut self.deltas) {
            let mut totals = changes.replica.totals.lock();
            let totals = &mut *totals;
            let counts = &mut totals.counts;
            counts.used = counts.used.saturating_add_signed(changes.used);
            counts.blocks = counts.blocks.saturating_add_signed(changes.blocks);
            counts.deleted += changes.deleted;
            counts.ids = counts.ids.wrapping_add(changes.ids);
            counts.delete_sequence = counts.delete_sequence.max(changes.delete_sequence);
            if let Some(change) = &changes.digest {
                if let Some(delta) = &mut totals.digest_delta {
                    delta.add(change);
                } else if let Some(digest) = &mut counts.digest {
                    let mut sum = Digest::from_bytes(digest);
                    sum.add(change);
                    *digest = sum.to_bytes();
                }
            }
            self.batch.put(COUNTS, container_key(container).to_vec(), counts.encode());
            for (number, bytes) in &changes.live {
                if let Some(segment) = totals.segments.get_mut(number) {
                    segment.row.live = segment.row.live.saturating_add_signed(*bytes);
                }
            }
            for (number, (synced, applied)) in &changes.covered {
                if let Some(segment) = totals.segments.get_mut(number) {
                    segment.row.synced = *synced;
                    segment.row.applied = *applied;
                }
            }
            for number in changes.live.keys().chain(changes.covered.keys()) {
                if let Some(segment) = totals.segments.get(number) {
                    self.batch.put(SEGMENTS, segment_key(container, *number).to_vec(), segment.row.encode());
                }
            }
        }
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() {
            return Ok(());
        }
        self.index.write(&batch)
    }
}

/// Returns whether truncating a block to `length` splits a checksum window.
pub(crate) fn splits_window(length: u64) -> bool {
    !length.is_multiple_of(BYTES_PER_CHECKSUM as u64)
}
