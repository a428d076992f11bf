//! How stores are set up: one number bounds their memory, whatever they hold.
//!
//! What grows with the number of rows (data blocks, indexes, filters) lies in one cache, of which indexes and filters are cut into partitions, so that a
//! read needs a few KiB of them rather than a file's whole. Memtables are charged to the same cache. Outside remain some KiB per open file.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, LogLevel, LruCacheOptions, Options,
    WriteBufferManager,
};

use crate::TableOptions;

/// LIMIT: bytes of RocksDB's own text log, in two files.
const INFO_LOG_BYTES: usize = 1 << 20;
/// A value of a [`TableOptions::Values`] table from this size on lies in a blob file.
const BLOB_BYTES_MIN: u64 = 256;
/// LIMIT: bytes a second that compactions write; flushes go before them. So they cannot take the disk from the log, whose syncs callers wait for.
const COMPACTION_BYTES_PER_SECOND: i64 = 128 << 20;
/// A block of 4 KiB holds some 50 rows of small files: a read decompresses half as much as of RocksDB's usual 8, for an index of 1 % of the data.
const BLOCK_BYTES: usize = 4 << 10;
/// Memtables take at most so much, however much memory there is: beyond it a flush takes longer and saves nothing.
const WRITE_BUFFER_BYTES_MAX: usize = 128 << 20;

/// Memory that several stores of one process share. Clones are the same memory.
#[derive(Clone)]
pub struct Memory {
    pub(super) cache: Cache,
    pub(super) write_buffers: WriteBufferManager,
    write_buffer_bytes: usize,
}

impl Memory {
    /// `total_bytes` for everything, of which memtables take a quarter before they are flushed.
    pub fn of(total_bytes: usize) -> Self {
        Self::new(total_bytes, (total_bytes / 4).min(WRITE_BUFFER_BYTES_MAX))
    }

    /// `total_bytes` for blocks, indexes, filters and memtables together, of which memtables may take `write_buffer_bytes` before they are
    /// flushed.
    pub fn new(total_bytes: usize, write_buffer_bytes: usize) -> Self {
        let mut options = LruCacheOptions::default();
        options.set_capacity(total_bytes);
        // Few shards: the cache is small and its shards must each hold a filter block.
        options.set_num_shard_bits(if total_bytes < 256 << 20 { 2 } else { 4 });
        let cache = Cache::new_lru_cache_opts(&options);
        let write_buffers =
            WriteBufferManager::new_write_buffer_manager_with_cache(write_buffer_bytes, false, cache.clone());
        Self { cache, write_buffers, write_buffer_bytes }
    }

    /// Bytes taken at the moment: of all, and of that by memtables.
    pub fn usage(&self) -> (usize, usize) {
        (self.cache.get_usage(), self.write_buffers.get_usage())
    }
}

impl Default for Memory {
    /// 128 MiB; taken only as needed.
    fn default() -> Self {
        Self::of(128 << 20)
    }
}

/// How a store is opened. These are components and limits, not settings of an operator.
#[derive(Clone)]
pub struct RocksOptions {
    /// Memory, possibly shared with other stores.
    pub memory: Memory,
    /// Most table files kept open.
    pub max_open_files: i32,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self { memory: Memory::default(), max_open_files: 512 }
    }
}

pub(super) fn db_options(options: &RocksOptions) -> Options {
    let mut db = Options::default();
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    db.set_atomic_flush(true);
    db.set_paranoid_checks(true);
    db.set_write_buffer_manager(&options.memory.write_buffers);
    db.set_max_open_files(options.max_open_files);
    // One flush and one compaction at a time, for which `threads.rs` provides.
    db.set_max_background_jobs(2);
    db.set_max_subcompactions(1);
    db.set_ratelimiter(COMPACTION_BYTES_PER_SECOND, 100_000, 10);
    // Writes of one member come from one thread; the concurrent memtable path only costs.
    db.set_allow_concurrent_memtable_write(false);
    db.set_bytes_per_sync(1 << 20);
    db.set_log_level(LogLevel::Warn);
    db.set_keep_log_file_num(2);
    db.set_max_log_file_size(INFO_LOG_BYTES);
    db.set_max_manifest_file_size(16 << 20);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    // A start opens no table file but those it reads.
    db.set_skip_stats_update_on_db_open(true);
    db
}

pub(super) fn table_options(kind: TableOptions, memory: &Memory) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_format_version(6);
    blocks.set_block_cache(&memory.cache);
    blocks.set_block_size(BLOCK_BYTES);
    blocks.set_bloom_filter(10.0, false);
    blocks.set_optimize_filters_for_memory(true);
    // In the cache, and in partitions, so that one number bounds memory whatever the number of keys. A filter on prefixes (bucket ids) was left out:
    // rows of a bucket lie together, so a scan opens one file per level with or without it.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    // Names that follow each other are alike: of the index's keys only the differences are stored.
    blocks.set_index_block_restart_interval(8);
    blocks.set_metadata_block_size(4 << 10);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_top_level_index_and_filter(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);

    let mut family = Options::default();
    family.set_block_based_table_factory(&blocks);
    family.set_write_buffer_size(memory.write_buffer_bytes.max(1 << 20));
    // Many tables are nearly empty; a big arena block each would be charged to the cache.
    family.set_arena_block_size(64 << 10);
    family.set_max_write_buffer_number(3);
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_bottommost_compression_type(DBCompressionType::Zstd);
    if kind == TableOptions::Listing {
        // Rows are read one at a time from all over. A small file's key takes 66 bytes with LZ4 and 52 with zstd; a get that misses the cache costs a
        // third more CPU with zstd.
        family.set_bottommost_compression_type(DBCompressionType::Lz4);
    }
    match kind {
        TableOptions::Rows | TableOptions::Few => {}
        // A file with a window of mostly deletes is compacted soon, so that a scan does not wade through them.
        TableOptions::Queue | TableOptions::Listing => family.add_compact_on_deletion_collector_factory(1024, 256, 0.5),
        TableOptions::Values => {
            family.set_enable_blob_files(true);
            family.set_min_blob_size(BLOB_BYTES_MIN);
            family.set_blob_file_size(64 << 20);
            family.set_blob_compression_type(DBCompressionType::Lz4);
            family.set_blob_cache(&memory.cache);
            family.set_enable_blob_gc(true);
            family.set_blob_gc_age_cutoff(0.5);
            family.set_blob_gc_force_threshold(0.5);
        }
    }
    family
}
