//! How many blocks a read has to fetch from the file system, by RocksDB's own count.

use metrics::{Counter, counter};
use rocksdb::perf::{PerfContext, PerfMetric};

/// Point reads by the data blocks they fetched; none where the block was in the cache.
pub(super) struct Reads([Counter; 4]);

/// Blocks that a read fetched.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fetched {
    /// With rows.
    pub data: u64,
    /// Partitions of indexes and filters.
    pub meta: u64,
}

impl Reads {
    pub fn new() -> Self {
        Self(["0", "1", "2", "more"].map(|blocks| counter!("ozone_store_gets_total", "blocks_read" => blocks)))
    }

    /// Does a point read and counts it.
    pub fn count<T>(&self, read: impl FnOnce() -> T) -> T {
        let (found, fetched) = fetched(read);
        self.0[(fetched.data as usize).min(self.0.len() - 1)].increment(1);
        found
    }
}

/// Does one read and says which blocks RocksDB fetched for it. Of reads inside each other only the inner one's are known.
pub fn fetched<T>(read: impl FnOnce() -> T) -> (T, Fetched) {
    // The counters belong to the thread.
    let mut context = PerfContext::default();
    context.reset();
    let done = read();
    let all = context.metric(PerfMetric::BlockReadCount);
    // Which kinds they were is told in words only, which takes microseconds: asked for where it matters, and that is rare.
    let meta = if all > 1 { meta(&context.report(true)) } else { 0 };
    (done, Fetched { data: all.saturating_sub(meta), meta })
}

/// Deleted rows that scans of this thread have passed over, ever; begins anew with each point read.
pub(super) fn deleted_skipped() -> u64 {
    PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount)
}

/// Indexes and filters read, out of `name = count, name = count`.
fn meta(report: &str) -> u64 {
    let count = |entry: &str| match entry.trim().split_once(" = ")? {
        ("index_block_read_count" | "filter_block_read_count", count) => count.parse::<u64>().ok(),
        _ => None,
    };
    report.split(',').filter_map(count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_read_out_of_the_report() {
        assert_eq!(meta("block_read_count = 4, index_block_read_count = 1, filter_block_read_count = 2"), 3);
        assert_eq!(meta(""), 0);
    }
}
