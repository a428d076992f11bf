//! RocksDB options, chosen so that a single setting limits memory use regardless of the amount of data.
//!
//! Everything that grows with the number of rows (data blocks, indexes and filters) is in one cache. Indexes and
//! filters are partitioned, so a read loads a few KiB of them instead of those of a whole file. Memtables are charged
//! to the same cache. Only a few KiB per open file are outside it.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, LogLevel, LruCacheOptions, Options,
    WriteBufferManager,
};

use crate::TableOptions;

/// LIMIT: maximum size of each of RocksDB's two info log files, in bytes.
const INFO_LOG_BYTES: usize = 1 << 20;
/// Minimum size, in bytes, at which a value in a [`TableOptions::Values`] table is stored in a blob file.
const BLOB_BYTES_MIN: u64 = 256;
/// The size at which a blob file ends.
pub(super) const BLOB_FILE_BYTES: u64 = 64 << 20;
/// LIMIT: maximum write rate of compactions, which keeps them from delaying the log syncs that callers wait for.
/// Flushes have priority over compactions.
const COMPACTION_BYTES_PER_SECOND: i64 = 128 << 20;
/// The size of a data block. A 4 KiB block holds about 50 rows of small files. A read decompresses half as much as with
/// the common 8 KiB, and the index is 1% of the data.
const BLOCK_BYTES: usize = 4 << 10;
/// Maximum memory for memtables, regardless of the total budget. Larger memtables only make flushes slower.
const WRITE_BUFFER_BYTES_MAX: usize = 128 << 20;

/// A memory budget that several stores in one process can share. Clones share the same budget.
#[derive(Clone)]
pub struct MemoryBudget {
    pub(super) cache: Cache,
    pub(super) write_buffers: WriteBufferManager,
    write_buffer_bytes: usize,
}

impl MemoryBudget {
    /// Creates a budget of `total_bytes`, of which memtables may use a quarter, up to 128 MiB, before they are flushed.
    pub fn with_total(total_bytes: usize) -> Self {
        Self::new(total_bytes, (total_bytes / 4).min(WRITE_BUFFER_BYTES_MAX))
    }

    /// Creates a budget of `total_bytes` for blocks, indexes, filters and memtables. Memtables may use
    /// `write_buffer_bytes` of it before they are flushed.
    pub fn new(total_bytes: usize, write_buffer_bytes: usize) -> Self {
        let mut options = LruCacheOptions::default();
        options.set_capacity(total_bytes);
        // Use few shards, because the cache is small and each shard must be able to hold a filter block.
        options.set_num_shard_bits(if total_bytes < 256 << 20 { 2 } else { 4 });
        let cache = Cache::new_lru_cache_opts(&options);
        let write_buffers =
            WriteBufferManager::new_write_buffer_manager_with_cache(write_buffer_bytes, false, cache.clone());
        Self { cache, write_buffers, write_buffer_bytes }
    }

    /// Returns the total number of bytes in use, and the part of it that memtables use.
    pub fn usage(&self) -> (usize, usize) {
        (self.cache.get_usage(), self.write_buffers.get_usage())
    }
}

impl Default for MemoryBudget {
    /// Returns a budget of 128 MiB. Memory is allocated on demand.
    fn default() -> Self {
        Self::with_total(128 << 20)
    }
}

/// Options for opening a store. They are set by code, not by operators.
#[derive(Clone)]
pub struct RocksOptions {
    /// The memory budget, which other stores may share.
    pub memory: MemoryBudget,
    /// Maximum number of table files that are kept open.
    pub max_open_files: i32,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self { memory: MemoryBudget::default(), max_open_files: 512 }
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
    // Allow one flush and one compaction at a time. `threads.rs` reserves a thread for each.
    db.set_max_background_jobs(2);
    db.set_max_subcompactions(1);
    db.set_ratelimiter(COMPACTION_BYTES_PER_SECOND, 100_000, 10);
    // A member writes from a single thread, so concurrent memtable writes would only add overhead.
    db.set_allow_concurrent_memtable_write(false);
    db.set_bytes_per_sync(1 << 20);
    db.set_log_level(LogLevel::Warn);
    db.set_keep_log_file_num(2);
    db.set_max_log_file_size(INFO_LOG_BYTES);
    db.set_max_manifest_file_size(16 << 20);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    // Do not open every table file at startup just to collect statistics.
    db.set_skip_stats_update_on_db_open(true);
    db
}

pub(super) fn table_options(kind: TableOptions, memory: &MemoryBudget) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_format_version(6);
    blocks.set_block_cache(&memory.cache);
    blocks.set_block_size(BLOCK_BYTES);
    blocks.set_bloom_filter(10.0, false);
    blocks.set_optimize_filters_for_memory(true);
    // Partition indexes and filters and keep them in the cache, so that the budget limits memory for any number of
    // keys. A prefix filter on bucket IDs would not help: a bucket's rows are adjacent, so a scan opens one file per
    // level either way.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    // Adjacent keys are similar, so delta-encode the index keys.
    blocks.set_index_block_restart_interval(8);
    blocks.set_metadata_block_size(4 << 10);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_top_level_index_and_filter(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);

    let mut family = Options::default();
    family.set_block_based_table_factory(&blocks);
    family.set_write_buffer_size(memory.write_buffer_bytes.max(1 << 20));
    // Many tables are nearly empty, and a large arena block for each would be charged to the cache.
    family.set_arena_block_size(64 << 10);
    family.set_max_write_buffer_number(3);
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_bottommost_compression_type(DBCompressionType::Zstd);
    if kind == TableOptions::Listing {
        // These tables serve random point reads, so prefer fast decompression. A small file's key row takes 66 bytes
        // with LZ4 and 52 with zstd, but a get that misses the cache costs a third more CPU with zstd.
        family.set_bottommost_compression_type(DBCompressionType::Lz4);
    }
    match kind {
        TableOptions::Rows | TableOptions::Resident => {}
        // Promptly compact files that have a high density of deletes, so that scans do not have to skip them.
        TableOptions::Queue | TableOptions::Listing => family.add_compact_on_deletion_collector_factory(1024, 256, 0.5),
        TableOptions::Values => {
            family.set_enable_blob_files(true);
            family.set_min_blob_size(BLOB_BYTES_MIN);
            family.set_blob_file_size(BLOB_FILE_BYTES);
            family.set_blob_compression_type(DBCompressionType::Lz4);
            family.set_blob_cache(&memory.cache);
            // A value counts as garbage only once its row is compacted. `garbage.rs` collects the blob files.
            family.add_compact_on_deletion_collector_factory(1024, 256, 0.5);
        }
    }
    family
}
