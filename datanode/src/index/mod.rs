//! The block index of one disk volume, which lists the blocks and the locations of their records.
//!
//! The index is derived from the segments and has no write-ahead log of its own. [`edit`] writes rows together with the
//! position up to which the index covers each segment, and recovery replays the records after that position. A lost
//! index can therefore be rebuilt.

mod corruption;
pub(crate) mod digest;
pub(crate) mod edit;

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Batch, Direction, Read, Rows, Store, Table};
use parking_lot::Mutex;

use self::corruption::CorruptionTrackingStore;
use self::edit::Edit;
use crate::disk_error::is_full;
use crate::format::row::{
    BLOCKS, BlockRow, CHUNKS, COUNTS, ChunkRow, CountsRow, HOLES, SEGMENTS, SegmentRow, TOMBSTONES, UNFINISHED,
    block_key, block_span, chunk_key, container_key, container_span, parse_block_id, parse_chunk_offset,
    parse_hole_key, segment_key,
};
use crate::types::LocalRange;

/// Interval between retries of an index write while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A chunk's row and its offset within the block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct IndexedChunk {
    pub offset: u32,
    pub row: ChunkRow,
}

impl IndexedChunk {
    pub(crate) fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.row.length)
    }
}

/// A range of dead pages in a segment, which hole punching will free.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hole {
    pub container: ContainerId,
    pub segment: u32,
    pub start: u64,
    pub length: u64,
}

/// The block index of a disk volume.
pub(crate) struct Index {
    store: CorruptionTrackingStore,
    /// Serializes edits. An edit holds this lock from reading rows until it has written them.
    edit_lock: Mutex<()>,
    /// Whether the volume has finished opening. Until then, no thread frees space, so a write must not wait for it.
    serving: AtomicBool,
    /// Whether a write is waiting for free space.
    waiting_for_space: AtomicBool,
    /// Whether the store is shutting down, in which case writes no longer wait for space.
    stopping: AtomicBool,
}

impl Index {
    pub(crate) fn new(store: Arc<dyn Store>) -> Self {
        let store = CorruptionTrackingStore { store, corruption: Arc::default() };
        let (serving, waiting_for_space, stopping) = Default::default();
        Self { store, edit_lock: Mutex::new(()), serving, waiting_for_space, stopping }
    }

    /// Returns the underlying key-value store.
    pub(crate) fn store(&self) -> &dyn Store {
        &self.store
    }

    /// Returns whether corruption was detected in the index, which must then be rebuilt.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.store.corruption.is_set()
    }

    /// Returns the first I/O error of the index, or that it is corrupt.
    pub(crate) fn fault(&self) -> Option<&str> {
        let io_error = self.store.corruption.io_error.get().map(String::as_str);
        io_error.or_else(|| self.is_corrupt().then_some("the block index is corrupt"))
    }

    fn corrupt_row(&self, table: Table, key: &[u8]) -> Error {
        self.store.corruption.set();
        Error::new(
            ErrorCode::VolumeFailed,
            format!("the block index has a corrupt row in table `{}` at key {key:02x?}", table.0),
        )
    }

    fn block_row(&self, (key, value): &(Bytes, Bytes)) -> Result<(BlockId, BlockRow), Error> {
        parse_block_id(key).zip(BlockRow::decode(value)).ok_or_else(|| self.corrupt_row(BLOCKS, key))
    }

    fn chunk_row(&self, (key, value): &(Bytes, Bytes)) -> Result<IndexedChunk, Error> {
        let (offset, row) =
            parse_chunk_offset(key).zip(ChunkRow::decode(value)).ok_or_else(|| self.corrupt_row(CHUNKS, key))?;
        Ok(IndexedChunk { offset, row })
    }

    fn tombstone_row(&self, (key, value): &(Bytes, Bytes)) -> Result<(BlockId, u32), Error> {
        let count = value[..].try_into().ok().map(u32::from_le_bytes);
        parse_block_id(key).zip(count).ok_or_else(|| self.corrupt_row(TOMBSTONES, key))
    }

    /// Starts an edit. Other edits block until this one is committed or dropped.
    pub(crate) fn edit(&self) -> Edit<'_> {
        Edit::new(self, self.edit_lock.lock())
    }

    /// Calls `read` to read state that changes together with the rows. Returns `None` while an edit is in progress,
    /// because the rows and that state may then be inconsistent.
    pub(crate) fn try_read_consistent<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        self.edit_lock.try_lock().map(|_guard| read())
    }

    /// Writes a batch of rows, blocking for as long as the disk is full.
    ///
    /// The records of these rows are already in the segments, so the write cannot be abandoned. After a flush has hit a
    /// full disk, RocksDB rejects writes until it detects free space again. Reads continue in the meantime.
    ///
    /// # Errors
    /// `VolumeFailed` if the write fails or the store shuts down while the disk is full. `DiskFull` only before
    /// [`Index::start_serving`].
    pub(crate) fn write(&self, batch: &Batch) -> Result<(), Error> {
        loop {
            let written = self.store.write(batch).map_err(index_error);
            let is_full = written.as_ref().is_err_and(|error| error.code == ErrorCode::DiskFull);
            if !self.serving.load(Ordering::Relaxed) {
                return written;
            }
            if is_full && self.stopping.load(Ordering::Relaxed) {
                let text = "failed to update the block index because the disk was still full at shutdown; \
                            the next startup recovers the missing rows from the segments";
                return Err(Error::new(ErrorCode::VolumeFailed, text));
            }
            if self.waiting_for_space.swap(is_full, Ordering::Relaxed) != is_full {
                match is_full {
                    true => tracing::warn!("disk full; block index updates are blocked until space is freed"),
                    false => tracing::info!("disk space is available again; block index updates resumed"),
                }
            }
            if !is_full {
                return written;
            }
            std::thread::sleep(DISK_FULL_RETRY_INTERVAL);
        }
    }

    /// Returns whether a write is waiting for free space. Such a delay does not mean that the disk is hung.
    pub(crate) fn is_waiting_for_space(&self) -> bool {
        self.waiting_for_space.load(Ordering::Relaxed)
    }

    /// Makes later writes wait for free space instead of failing with `DiskFull`.
    pub(crate) fn start_serving(&self) {
        self.serving.store(true, Ordering::Relaxed);
    }

    /// Makes writes stop waiting for free space, so that the store can shut down.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    fn get<T>(&self, table: Table, key: &[u8], decode: impl Fn(&[u8]) -> Option<T>) -> Result<Option<T>, Error> {
        let Some(value) = self.store.get(table, key).map_err(index_error)? else { return Ok(None) };
        decode(&value).map(Some).ok_or_else(|| self.corrupt_row(table, key))
    }

    fn scan<'a>(&self, view: &'a dyn Read, table: Table, start: &[u8], end: &[u8]) -> Result<Rows<'a>, Error> {
        view.scan(table, Bound::Included(start), Bound::Excluded(end), Direction::Forward).map_err(index_error)
    }

    /// Returns the row of a block.
    pub(crate) fn block(&self, block: BlockId) -> Result<Option<BlockRow>, Error> {
        self.get(BLOCKS, &block_key(block), BlockRow::decode)
    }

    /// Returns the row of a block if that needs no disk read. After `None`, only [`Index::block`] has the result.
    pub(crate) fn cached_block(&self, block: BlockId) -> Option<BlockRow> {
        BlockRow::decode(&self.store.store.get_cached(BLOCKS, &block_key(block))?)
    }

    /// Returns the existing rows of the `count` blocks starting at `first`.
    pub(crate) fn blocks(&self, first: BlockId, count: u32) -> Result<Vec<(BlockId, BlockRow)>, Error> {
        // A scan costs as much as a few point lookups.
        if count <= 4 {
            let ids = (0..u64::from(count)).filter_map(|i| BlockId::new(first.get() + i));
            return ids.filter_map(|id| Some(self.block(id).transpose()?.map(|row| (id, row)))).collect();
        }
        let (start, end) = block_span(first, count);
        self.scan(&self.store, BLOCKS, &start, &end)?.map(|row| self.block_row(&row.map_err(index_error)?)).collect()
    }

    /// Returns up to `limit` final blocks of a container in order, starting at local number `first`.
    pub(crate) fn final_blocks(
        &self,
        container: ContainerId,
        first: u32,
        limit: usize,
    ) -> Result<Vec<(BlockId, BlockRow)>, Error> {
        let (start, end) = container_span(container);
        let start = container.block(first).map_or_else(|| start.to_vec(), |block| block_key(block).to_vec());
        let rows = self.scan(&self.store, BLOCKS, &start, &end)?.map(|row| self.block_row(&row.map_err(index_error)?));
        rows.filter(|row| row.as_ref().map_or(true, |(_, row)| row.is_final)).take(limit).collect()
    }

    /// Calls `visit` with each block of a container in `view`.
    pub(crate) fn visit_blocks(
        &self,
        view: &dyn Read,
        container: ContainerId,
        mut visit: impl FnMut(BlockId, BlockRow) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (start, end) = container_span(container);
        for row in self.scan(view, BLOCKS, &start, &end)? {
            let (block, row) = self.block_row(&row.map_err(index_error)?)?;
            visit(block, row)?;
        }
        Ok(())
    }

    /// Returns the chunks of a block in order.
    pub(crate) fn chunks(&self, block: BlockId) -> Result<Vec<IndexedChunk>, Error> {
        let (first, end) = block_span(block, 1);
        self.scan(&self.store, CHUNKS, &first, &end)?.map(|row| self.chunk_row(&row.map_err(index_error)?)).collect()
    }

    /// Returns the chunks that contain bytes `from..=last` of a block, in reverse order. Reads no other rows, because a
    /// block can have hundreds of chunks.
    pub(crate) fn chunks_reversed(&self, block: BlockId, from: u64, last: u64) -> Result<Vec<IndexedChunk>, Error> {
        let (first, _) = block_span(block, 1);
        let last = chunk_key(block, u32::try_from(last).unwrap_or(u32::MAX));
        let rows = self.store.scan(CHUNKS, Bound::Included(&first), Bound::Included(&last), Direction::Reverse);
        self.collect_chunks(rows.map_err(index_error)?, from)
    }

    /// Works like [`Index::chunks_reversed`], but returns `None` if that needs a disk read or fails.
    pub(crate) fn cached_chunks_reversed(&self, block: BlockId, from: u64, last: u64) -> Option<Vec<IndexedChunk>> {
        let (first, _) = block_span(block, 1);
        let last = chunk_key(block, u32::try_from(last).unwrap_or(u32::MAX));
        let (first, last) = (Bound::Included(&first[..]), Bound::Included(&last[..]));
        self.collect_chunks(self.store.store.scan_cached(CHUNKS, first, last, Direction::Reverse).ok()?, from).ok()
    }

    /// Collects the chunks of a reverse scan, down to the one that contains byte `from`.
    fn collect_chunks(&self, rows: Rows<'_>, from: u64) -> Result<Vec<IndexedChunk>, Error> {
        let mut chunks = Vec::new();
        for row in rows {
            let chunk = self.chunk_row(&row.map_err(index_error)?)?;
            let is_first = u64::from(chunk.offset) <= from;
            chunks.push(chunk);
            if is_first {
                break;
            }
        }
        Ok(chunks)
    }

    /// Returns the chunk that contains byte `at` of a block.
    pub(crate) fn chunk_at(&self, block: BlockId, at: u64) -> Result<Option<IndexedChunk>, Error> {
        Ok(self.chunks_reversed(block, at, at)?.pop())
    }

    /// Returns whether a block has a tombstone.
    pub(crate) fn is_deleted(&self, block: BlockId) -> Result<bool, Error> {
        Ok(!self.tombstones(block, 1)?.is_empty())
    }

    /// Returns the deleted ranges that overlap the `count` blocks starting at `first`, in order, as (first block,
    /// count).
    pub(crate) fn tombstones(&self, first: BlockId, count: u32) -> Result<Vec<(BlockId, u32)>, Error> {
        let (span, _) = container_span(first.container());
        let (_, end) = block_span(first, count);
        let rows = self
            .store
            .scan(TOMBSTONES, Bound::Included(&span), Bound::Excluded(&end), Direction::Reverse)
            .map_err(index_error)?;
        let mut found = Vec::new();
        for row in rows {
            let (id, length) = self.tombstone_row(&row.map_err(index_error)?)?;
            if id.get() + u64::from(length) <= first.get() {
                break;
            }
            found.push((id, length));
        }
        found.reverse();
        Ok(found)
    }

    /// Calls `visit` with each deleted range of a container in `view`.
    pub(crate) fn visit_tombstones(
        &self,
        view: &dyn Read,
        container: ContainerId,
        mut visit: impl FnMut(BlockId, u32),
    ) -> Result<(), Error> {
        let (start, end) = container_span(container);
        for row in self.scan(view, TOMBSTONES, &start, &end)? {
            let (first, count) = self.tombstone_row(&row.map_err(index_error)?)?;
            visit(first, count);
        }
        Ok(())
    }

    /// Returns all deleted ranges of a container.
    pub(crate) fn deleted_ranges(&self, container: ContainerId) -> Result<Vec<LocalRange>, Error> {
        let mut deleted = Vec::new();
        let visit = |first: BlockId, count| deleted.push(LocalRange { first: first.local(), count });
        self.visit_tombstones(&self.store, container, visit)?;
        Ok(deleted)
    }

    /// Returns the blocks of a container that are neither finished nor sealed.
    pub(crate) fn unfinished(&self, container: ContainerId) -> Result<Vec<BlockId>, Error> {
        let (start, end) = container_span(container);
        self.scan(&self.store, UNFINISHED, &start, &end)?
            .map(|row| {
                let (key, _) = row.map_err(index_error)?;
                parse_block_id(&key).ok_or_else(|| self.corrupt_row(UNFINISHED, &key))
            })
            .collect()
    }

    /// Returns the numbers and rows of a container's segments.
    pub(crate) fn segments(&self, container: ContainerId) -> Result<Vec<(u32, SegmentRow)>, Error> {
        let end = container_key(container).iter().copied().chain([0xff; 5]).collect::<Vec<u8>>();
        self.scan(&self.store, SEGMENTS, &segment_key(container, 0), &end)?
            .map(|row| {
                let (key, value) = row.map_err(index_error)?;
                let number = key.get(8..12).and_then(|n| n.try_into().ok()).map(u32::from_be_bytes);
                number.zip(SegmentRow::decode(&value)).ok_or_else(|| self.corrupt_row(SEGMENTS, &key))
            })
            .collect()
    }

    /// Returns the totals of a container.
    pub(crate) fn counts(&self, container: ContainerId) -> Result<Option<CountsRow>, Error> {
        self.get(COUNTS, &container_key(container), CountsRow::decode)
    }

    /// Returns up to `limit` holes that await punching, skipping the container `excluded`.
    pub(crate) fn holes(&self, excluded: Option<ContainerId>, limit: usize) -> Result<Vec<Hole>, Error> {
        let rows =
            self.store.scan(HOLES, Bound::Unbounded, Bound::Unbounded, Direction::Forward).map_err(index_error)?;
        let holes = rows.map(|row| {
            let (key, value) = row.map_err(index_error)?;
            let length = value[..].try_into().ok().map(u64::from_le_bytes);
            let (container, segment, start) = parse_hole_key(&key).ok_or_else(|| self.corrupt_row(HOLES, &key))?;
            let length = length.ok_or_else(|| self.corrupt_row(HOLES, &key))?;
            Ok(Hole { container, segment, start, length })
        });
        let is_excluded = |hole: &Result<Hole, Error>| hole.as_ref().is_ok_and(|hole| Some(hole.container) == excluded);
        holes.filter(|hole| !is_excluded(hole)).take(limit).collect()
    }
}

/// Converts an error of the key-value store to `DiskFull`, to `Overloaded` if an earlier process still has the store
/// open, or else to `VolumeFailed`. The caller decides whether to take the volume out of use.
pub(crate) fn index_error(error: ozone_kvstore::Error) -> Error {
    let code = match &error {
        ozone_kvstore::Error::Io { source, .. } if is_full(source) => ErrorCode::DiskFull,
        ozone_kvstore::Error::Io { source, .. } if source.kind() == std::io::ErrorKind::WouldBlock => {
            ErrorCode::Overloaded
        }
        _ => ErrorCode::VolumeFailed,
    };
    Error::new(code, format!("failed to access the block index: {error}"))
}
