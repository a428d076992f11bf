//! Merges the stored blocks at the end of a file by reading them back, so that the file's block list grows with its
//! length and not with the number of appends.
//!
//! The decision depends only on the lengths of the blocks, so any writer continues where another one stopped. A merge
//! replaces at least [`BLOCKS_MIN`] blocks with one that is at least [`GROWTH_MIN`] times as long as each of them. A
//! byte is therefore rewritten at most once for each fourfold growth of its block.
//!
//! The copy replaces the old blocks in one commit, so a crash leaves either the old blocks or the new one. Running
//! reads and snapshots keep the old blocks. In an encrypted file, the copy is a new segment with its own key.

use std::time::Duration;

use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{BucketInfo, KeyInfo, LookupKey};
use tokio::time::timeout;

use super::Written;
use super::encrypt::FileKeys;
use crate::client::Client;
use crate::context::CallContext;

/// Minimum number of blocks in a merge.
const BLOCKS_MIN: usize = 8;
/// Minimum ratio of the merged block's length to the length of each block that it replaces.
const GROWTH_MIN: u64 = 4;
/// LIMIT: maximum length of a merged block. An append waits while this many bytes are copied.
const READ_BACK_MAX: u64 = 64 << 20;
/// Time after which a copy is abandoned. It is well below the timeouts of HDFS clients and the soft limit of a lease.
const COPY_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of bytes that a merge reads ahead.
const READ_WINDOW: u64 = 2 << 20;
/// Number of blocks that a writer adds between two merges of an open file.
const INTERVAL: usize = 32;
/// Number of blocks that a writer adds before the first merge of a file that is shorter than [`LONG_FILE_MIN`]. A merge
/// delays a sync, and most write-ahead logs are closed before they have this many blocks.
const FIRST_INTERVAL: usize = 1024;
const LONG_FILE_MIN: u64 = 256 << 20;

/// Decides when the writer of an open file looks for blocks to merge.
pub(super) struct Schedule {
    /// Number of blocks that the file may still gain before the next merge.
    remaining: usize,
}

impl Schedule {
    /// Creates the schedule for a file that has `length` bytes.
    pub fn new(length: u64) -> Self {
        Self { remaining: if length < LONG_FILE_MIN { FIRST_INTERVAL } else { INTERVAL } }
    }

    /// Records a sync that added blocks to the file and removed others.
    pub fn record(&mut self, added: usize, removed: usize) {
        self.remaining = (self.remaining + removed).saturating_sub(added);
    }

    /// Returns whether a merge is due. If it is, starts the next interval.
    pub fn take_due(&mut self) -> bool {
        let is_due = self.remaining == 0;
        if is_due {
            self.remaining = INTERVAL;
        }
        is_due
    }
}

/// Returns the number and the total length of the last blocks to merge into a block of at most `length_max` bytes.
fn plan(lengths: &[u64], length_max: u64) -> Option<(usize, u64)> {
    let mut total = 0_u64;
    let mut longest = 0;
    let mut best = None;
    for (length, count) in lengths.iter().rev().zip(1..) {
        total = total.saturating_add(*length);
        longest = longest.max(*length);
        if total > length_max {
            break;
        }
        if count >= BLOCKS_MIN && longest * GROWTH_MIN <= total {
            best = Some((count, total));
        }
    }
    best
}

/// Copies the last blocks of `file` if they should be merged. `lengths` lists the blocks that can be replaced. Returns
/// the number of copied blocks and the uncommitted copy.
pub(super) async fn copy(
    client: &Client,
    ctx: &CallContext,
    bucket: &BucketInfo,
    keys: &mut FileKeys,
    file: &KeyInfo,
    lengths: &[u64],
) -> Result<Option<(u32, Written)>, Error> {
    let small_max = SMALL_BLOCK_MAX as u64;
    // A longer copy would be split into several blocks, which the next append would merge again.
    let mut planned = plan(lengths, READ_BACK_MAX.min(client.inner.tuning.block_size.get()));
    let mut permit = None;
    if planned.is_some_and(|(_, length)| length > small_max) {
        permit = client.inner.write_budgets.large_merges.try_acquire().ok();
        if permit.is_none() {
            planned = plan(lengths, small_max);
        }
    }
    let Some((count, length)) = planned else { return Ok(None) };
    let ctx = ctx.renewed(COPY_TIMEOUT);
    let copied = timeout(COPY_TIMEOUT, Box::pin(copy_last_bytes(client, &ctx, bucket, keys, file, length))).await;
    drop(permit);
    let timed_out = |_| Error::new(ErrorCode::DeadlineExceeded, format!("timed out copying {length} bytes"));
    Ok(Some((count as u32, copied.map_err(timed_out)??)))
}

/// Writes the last `length` bytes of `file` to new blocks.
async fn copy_last_bytes(
    client: &Client,
    ctx: &CallContext,
    bucket: &BucketInfo,
    keys: &mut FileKeys,
    file: &KeyInfo,
    length: u64,
) -> Result<Written, Error> {
    let too_long = || Error::internal("the OM reported blocks that are longer than their file");
    let address = bucket.address.clone();
    let start = file.length.checked_sub(length).ok_or_else(too_long)?;
    let request = LookupKey {
        bucket: address.clone(),
        key: file.key.clone(),
        want_data: true,
        content: file.content,
        data_offset: start,
        data_length: length,
        only_range: true,
        ..LookupKey::default()
    };
    let found = client.lookup_key(ctx, request).await?;
    let mut reader = client.reader(ctx, &address.unwrap_or_default(), &found, start..file.length)?;
    reader.set_window(READ_WINDOW);
    let mut writer = keys.writer(client, ctx, bucket, Some(length)).await?;
    writer.use_blocks();
    while let Some(bytes) = reader.next().await? {
        writer.write(bytes).await?;
    }
    writer.finish().await
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Merges as a writer does when it opens a file. Returns the number of rewritten bytes.
    fn merge(blocks: &mut Vec<u64>) -> u64 {
        let Some((count, length)) = plan(&blocks[blocks.len().saturating_sub(1024)..], READ_BACK_MAX) else { return 0 };
        assert_eq!(blocks.drain(blocks.len() - count..).sum::<u64>(), length);
        assert!(length <= READ_BACK_MAX);
        blocks.push(length);
        length
    }

    #[test]
    fn block_count_depends_on_length_and_not_on_appends() {
        let patterns: [(&str, fn(u64) -> u64); 7] = [
            ("one byte", |_| 1),
            ("log lines", |n| 20 + n * 7919 % 200),
            ("150 KB", |_| 150_000),
            ("1 MiB", |_| MIB),
            ("alternating", |n| if n % 2 == 0 { 1 } else { 100_000 }),
            ("shrinking", |n| MIB >> (n % 21)),
            ("growing", |n| 1 << (n % 21)),
        ];
        for (name, size) in patterns {
            let (mut blocks, mut length, mut rewritten) = (Vec::new(), 0, 0);
            for n in 0..40_000 {
                rewritten += merge(&mut blocks);
                blocks.push(size(n));
                length += size(n);
                assert!(blocks.len() as u64 <= 64 + length / (4 * MIB), "{name}: {} blocks after {n}", blocks.len());
            }
            assert_eq!(blocks.iter().sum::<u64>(), length, "{name}");
            assert!(rewritten <= 8 * length, "{name}: rewrote {rewritten} of {length} bytes");
        }
    }

    #[test]
    fn plans_only_merges_that_pay_off() {
        for (lengths, expected) in [
            (vec![], None),
            (vec![5; 7], None),
            (vec![5; 8], Some((8, 40))),
            ([vec![1000], vec![5; 7]].concat(), None),
            ([vec![1000], vec![5; 8]].concat(), Some((8, 40))),
            ([vec![40; 3], vec![5; 8]].concat(), Some((11, 160))),
            (vec![8 * MIB; 9], Some((8, 64 * MIB))),
            (vec![8 * MIB + 1; 9], None),
            (vec![u64::MAX; 9], None),
        ] {
            assert_eq!(plan(&lengths, READ_BACK_MAX), expected, "{lengths:?}");
        }
    }

    #[test]
    fn file_at_block_limit_never_grows_past_it() {
        let mut blocks = vec![18; 32_768];
        for _ in 0..10_000 {
            merge(&mut blocks);
            blocks.push(18);
            assert!(blocks.len() < 32_000);
        }
    }

    #[test]
    fn schedule_counts_only_blocks_that_remain() {
        for (length, first) in [(0, FIRST_INTERVAL), (LONG_FILE_MIN, INTERVAL)] {
            let mut schedule = Schedule::new(length);
            schedule.record(7, 0);
            schedule.record(1, 8);
            let due = (1..=first + INTERVAL).filter(|_| {
                schedule.record(1, 0);
                schedule.take_due()
            });
            assert_eq!(due.collect::<Vec<_>>(), [first, first + INTERVAL]);
        }
    }
}
