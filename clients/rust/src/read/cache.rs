//! A client-side cache for data that is read repeatedly, such as footers, hot columns, small tables and jars.
//!
//! Datanodes bypass the page cache when they read large blocks, so no other layer caches this data
//! (docs/internals/decisions/0010-read-cache.md).
//!
//! Invariants:
//! - Entries never become stale, because a committed block is immutable. Before each read, the OM decides whether the
//!   caller may read the block and whether the block still belongs to the key.
//! - Cached data is verified like data from a datanode: per checksum window, and against the block's committed checksum
//!   if the whole block is read.
//! - A chunk is admitted on its second fetch, and only if it would still be cached had it been admitted on the first. A
//!   scan, or a loop over more data than fits, therefore copies and evicts nothing. Eviction is in LRU order.
//! - No extent is contained in another. Of the extents that start at or before an offset, the last one therefore
//!   extends furthest.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use metrics::{Counter, Gauge};
use ozone_common::checksum::{combine_windows, first_mismatch, windows};
use ozone_common::config::ByteSize;
use ozone_common::limits::BYTES_PER_CHECKSUM as WINDOW;
use ozone_proto::common::v1::Block;
use parking_lot::Mutex;

use super::fetch::{VerifiedChunk, block_name};

/// Number of bytes charged for each extent in addition to its data.
const OVERHEAD: u64 = 512;
/// LIMIT: number of recent misses that the cache tracks, at 16 bytes each.
const MISSES_MAX: usize = 1 << 16;

/// An offset within a block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Position {
    /// The block's id and CRC32C.
    block: (u64, u32),
    offset: u64,
}

impl Position {
    fn new(block: &Block, offset: u64) -> Self {
        Self { block: (block.id, block.crc32c), offset }
    }
}

/// A cached range of a block.
#[derive(Clone)]
struct Extent {
    bytes: Bytes,
    /// CRC32C of each window, from the extent's first byte on.
    windows: Arc<[u32]>,
}

/// The record of a cache miss, which decides whether the next fetch of the same position is admitted.
#[derive(Clone, Copy, Default)]
struct Miss {
    /// Hash of the position.
    hash: u64,
    /// The value of `State::missed_total` before this miss.
    missed_before: u64,
}

struct State {
    extents: BTreeMap<Position, Extent>,
    /// The keys of `extents` in LRU order. It is unbounded, because the capacity is counted in bytes.
    lru: LruCache<Position, ()>,
    /// Total charge of all cached extents, in bytes.
    size: u64,
    /// Total charge of all misses so far, in bytes.
    missed_total: u64,
    /// Recent misses, indexed by hash. A new miss overwrites an older one in the same slot.
    misses: Vec<Miss>,
}

/// An LRU cache of block ranges. The module documentation describes its admission policy.
pub(crate) struct Cache {
    capacity: u64,
    state: Mutex<State>,
    hit_bytes: Counter,
    missed_bytes: Counter,
    cached_bytes: Gauge,
}

fn charge(bytes: &Bytes) -> u64 {
    bytes.len() as u64 + OVERHEAD
}

impl Cache {
    pub fn new(capacity: ByteSize) -> Self {
        Self {
            capacity: capacity.get(),
            state: Mutex::new(State {
                extents: BTreeMap::new(),
                lru: LruCache::unbounded(),
                size: 0,
                missed_total: 0,
                misses: vec![Miss::default(); MISSES_MAX],
            }),
            hit_bytes: metrics::counter!("ozone_client_cache_hit_bytes_total"),
            missed_bytes: metrics::counter!("ozone_client_cache_missed_bytes_total"),
            cached_bytes: metrics::gauge!("ozone_client_cache_bytes"),
        }
    }

    /// Returns a cached prefix of `range`, which must not be empty. The prefix is the whole range or at least one
    /// checksum window, because tiny extents would only slow down a long read.
    pub fn get(&self, block: &Block, range: Range<u64>) -> Option<VerifiedChunk> {
        let length_min = (range.end - range.start).min(WINDOW as u64);
        let (start, extent) = self.state.lock().touch(Position::new(block, range.start), length_min)?;
        let end = (range.end - start).min(extent.bytes.len() as u64);
        let Some(chunk) = extent.verified_slice((range.start - start) as usize..end as usize) else {
            tracing::error!(
                block = %block_name(block),
                "cached data is corrupt; fetching it again. Check this machine's memory"
            );
            self.invalidate(block);
            return None;
        };
        self.hit_bytes.increment(chunk.bytes.len() as u64);
        Some(chunk)
    }

    /// Records a fetch of `chunk` from `offset` of a block, and caches the chunk if the admission policy allows.
    pub fn offer(&self, block: &Block, offset: u64, chunk: &VerifiedChunk) {
        let position = Position::new(block, offset);
        self.missed_bytes.increment(chunk.bytes.len() as u64);
        if self.state.lock().record_miss(position, charge(&chunk.bytes)).is_none_or(|distance| distance > self.capacity)
        {
            return;
        }
        let windows = if chunk.windows.is_empty() { windows(&chunk.bytes).into() } else { chunk.windows[..].into() };
        // A copy of payload: the chunk points into a connection's buffer or into memory that is shared with a datanode.
        let bytes = Bytes::copy_from_slice(&chunk.bytes);
        let mut state = self.state.lock();
        state.insert(position, bytes, windows);
        debug_assert_eq!(state.lru.len(), state.extents.len(), "every extent must be evictable");
        while state.size > self.capacity
            && let Some((&oldest, ())) = state.lru.peek_lru()
        {
            state.remove(oldest);
        }
        self.cached_bytes.set(state.size as f64);
    }

    /// Removes all extents of a block, after a checksum mismatch.
    pub fn invalidate(&self, block: &Block) {
        let mut state = self.state.lock();
        state.remove_within(Position::new(block, 0), block.length);
        self.cached_bytes.set(state.size as f64);
    }
}

impl Extent {
    /// Returns a part of the extent, or `None` if the data does not match its checksums.
    fn verified_slice(&self, part: Range<usize>) -> Option<VerifiedChunk> {
        let (first, last) = (part.start / WINDOW, part.end.div_ceil(WINDOW));
        let aligned = first * WINDOW..self.bytes.len().min(last * WINDOW);
        let stored = &self.windows[first..last];
        let bytes = self.bytes.slice(part.clone());
        // ORDER: compute the new checksums before verifying the stored ones, so that the verification covers both.
        let windows = if part == aligned { stored.to_vec() } else { windows(&bytes) };
        let crc32c = Some(combine_windows(&windows, bytes.len() as u64));
        first_mismatch(&self.bytes[aligned], stored).is_none().then_some(VerifiedChunk { bytes, crc32c, windows })
    }
}

impl State {
    /// Returns the start offset and the extent that contain `length` bytes at `from`, and marks the extent as most
    /// recently used.
    fn touch(&mut self, from: Position, length: u64) -> Option<(u64, Extent)> {
        let (start, extent) = self.extents.range(Position { offset: 0, ..from }..=from).next_back()?;
        if start.offset + (extent.bytes.len() as u64) < from.offset + length {
            return None;
        }
        self.lru.promote(start);
        Some((start.offset, extent.clone()))
    }

    /// Records a miss. Returns the reuse distance: the bytes fetched since the previous miss at this position, which is
    /// the capacity that a hit would have required.
    fn record_miss(&mut self, position: Position, charge: u64) -> Option<u64> {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(position);
        let last = std::mem::replace(
            &mut self.misses[hash as usize % MISSES_MAX],
            Miss { hash, missed_before: self.missed_total },
        );
        let distance = (last.hash == hash).then(|| charge.max(self.missed_total - last.missed_before));
        self.missed_total += charge;
        distance
    }

    fn insert(&mut self, position: Position, bytes: Bytes, windows: Arc<[u32]>) {
        let length = bytes.len() as u64;
        if self.touch(position, length).is_some() {
            return;
        }
        self.remove_within(position, length);
        self.size += charge(&bytes);
        self.lru.put(position, ());
        self.extents.insert(position, Extent { bytes, windows });
    }

    fn remove_within(&mut self, from: Position, length: u64) {
        let end = from.offset + length;
        while let Some((&start, extent)) = self.extents.range(from..Position { offset: end, ..from }).next()
            && start.offset + extent.bytes.len() as u64 <= end
        {
            self.remove(start);
        }
    }

    fn remove(&mut self, start: Position) {
        if let Some(extent) = self.extents.remove(&start) {
            self.lru.pop(&start);
            self.size -= charge(&extent.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use ozone_common::checksum::crc32c;
    use proptest::prelude::*;

    use super::*;

    const LENGTH: u64 = 6 * WINDOW as u64;

    fn block(id: u64) -> Block {
        Block { id, length: LENGTH, ..Block::default() }
    }

    fn block_data(id: u64, range: Range<u64>) -> Bytes {
        static BYTES: LazyLock<Bytes> = LazyLock::new(|| (0..2 * LENGTH).map(|n| (n * n % 65_521) as u8).collect());
        BYTES.slice((id + range.start) as usize..(id + range.end) as usize)
    }

    /// Reads a range like a `KeyReader`, checks the cached data, and returns whether the whole range was cached.
    fn read(cache: &Cache, id: u64, mut range: Range<u64>) -> bool {
        while !range.is_empty() {
            let Some(chunk) = cache.get(&block(id), range.clone()) else {
                let chunk = VerifiedChunk { bytes: block_data(id, range.clone()), crc32c: None, windows: Vec::new() };
                cache.offer(&block(id), range.start, &chunk);
                return false;
            };
            assert!(!chunk.bytes.is_empty() && block_data(id, range.clone()).starts_with(&chunk.bytes));
            assert_eq!((chunk.crc32c, chunk.windows), (Some(crc32c(&chunk.bytes)), windows(&chunk.bytes)));
            range.start += chunk.bytes.len() as u64;
        }
        true
    }

    fn cache_for_blocks(count: u64) -> Cache {
        Cache::new(ByteSize(count * (LENGTH + OVERHEAD)))
    }

    /// Reads each block whole and returns the number of cache hits.
    fn hits(cache: &Cache, ids: impl IntoIterator<Item = u64>) -> usize {
        ids.into_iter().filter(|id| read(cache, *id, 0..LENGTH)).count()
    }

    #[test]
    fn hot_blocks_survive_scans_and_oversized_loops() {
        let cache = cache_for_blocks(4);
        assert_eq!([(); 3].map(|()| hits(&cache, 0..4)), [0, 0, 4]);
        assert_eq!(hits(&cache, 100..200), 0);
        assert_eq!(hits(&cache, (10..15).cycle().take(50)), 0);
        assert_eq!(hits(&cache, 0..4), 4);
    }

    #[test]
    fn evicts_least_recently_used() {
        let cache = cache_for_blocks(2);
        hits(&cache, [1, 1, 2, 2, 1, 3, 3]);
        assert_eq!((hits(&cache, [1, 3]), hits(&cache, [2])), (2, 0));
    }

    #[test]
    fn long_read_ignores_tiny_extents() {
        let cache = cache_for_blocks(1);
        assert_eq!([(); 3].map(|()| read(&cache, 1, 0..8)), [false, false, true]);
        assert!(cache.get(&block(1), 0..LENGTH).is_none());
    }

    #[test]
    fn refetches_data_corrupted_in_memory() {
        for range in [0..LENGTH, 20_000..20_001] {
            let cache = cache_for_blocks(1);
            hits(&cache, [1, 1]);
            let mut corrupt = block_data(1, 0..LENGTH).to_vec();
            corrupt[20_000] ^= 1;
            cache.state.lock().extents.first_entry().unwrap().get_mut().bytes = corrupt.into();
            assert!(!read(&cache, 1, range));
            assert!(hits(&cache, [1, 1, 1]) > 0, "valid data replaces the corrupt extent");
        }
    }

    /// Generates offsets at, just before and just after the boundaries of checksum windows.
    fn offset() -> impl Strategy<Value = u64> {
        (0..=6_u64, -1..=1_i64).prop_map(|(n, off)| (n * WINDOW as u64).saturating_add_signed(off).min(LENGTH))
    }

    proptest! {
        #[test]
        fn random_reads_return_correct_data_within_capacity(
            capacity in 0..4 * LENGTH,
            reads in prop::collection::vec((0..3_u64, offset(), offset()), 0..200),
        ) {
            let cache = Cache::new(ByteSize(capacity));
            for (id, a, b) in reads {
                read(&cache, id, a.min(b)..a.max(b));
                let state = cache.state.lock();
                prop_assert!(state.size <= capacity);
                prop_assert_eq!(state.size, state.extents.values().map(|extent| charge(&extent.bytes)).sum::<u64>());
                prop_assert_eq!(state.lru.len(), state.extents.len());
                let ends = state.extents.iter().map(|(at, extent)| (at.block, at.offset + extent.bytes.len() as u64));
                prop_assert!(ends.is_sorted_by(|a, b| a < b), "no extent is contained in another");
            }
        }
    }
}
