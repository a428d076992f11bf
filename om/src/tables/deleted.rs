//! Queues of blocks, uploads and directories that are waiting to be freed.
//!
//! - `deleted`: sequence number → block ranges. The OM sends the rows to the SCM in order, and removes them with one
//!   range delete once the SCM has accepted them.
//! - `deleted_parts`: sequence number ‖ index → an upload whose parts must be freed. One row covers all of the upload's
//!   parts. A background command moves their blocks to `deleted` in bounded batches.
//! - `deleted_directory`: sequence number ‖ index → a directory that is no longer reachable. A background command frees
//!   its contents in the same way.
//!
//! Sequence numbers increase, so rows are only appended, and a key removed from the front is never written again. Rows
//! of other tables are deleted one by one, resuming from a cursor, because every range tombstone slows down later reads
//! of its table.

use std::ops::Bound;

use ozone_common::id::BlockId;
use ozone_kvstore::{Read, Result, Table};

use super::meta::{self, GlobalCounter};

/// The queue of blocks.
pub const TABLE: Table = Table("deleted");
/// The queue of uploads.
pub const PARTS: Table = Table("deleted_parts");

/// The queue of directories.
pub const DIRECTORIES: Table = Table("deleted_directory");

/// The blocks that one command freed. Tags 1–3 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DeletedRow {
    /// Earliest time to delete the blocks, in milliseconds since the Unix epoch. Readers may hold valid tokens until
    /// then.
    #[prost(uint64, tag = "1")]
    pub not_before_ms: u64,
    /// The blocks to delete.
    #[prost(message, repeated, tag = "2")]
    pub ranges: Vec<BlockSpan>,
    /// The value of [`GlobalCounter::DeletedBytes`] before this row was added.
    #[prost(uint64, tag = "3")]
    pub bytes_before: u64,
}

/// Consecutive blocks of one container. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct BlockSpan {
    /// The first block's id.
    #[prost(uint64, tag = "1")]
    pub first: u64,
    /// Number of blocks after the first.
    #[prost(uint32, tag = "2")]
    pub extra_count: u32,
}

impl BlockSpan {
    /// Returns the span of a single block.
    pub const fn one(block: BlockId) -> Self {
        Self { first: block.get(), extra_count: 0 }
    }
    /// Returns the number of blocks.
    pub const fn count(&self) -> u64 {
        self.extra_count as u64 + 1
    }
}

/// An upload whose parts are waiting to be freed. Tags 1–5 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DeletedPartsRow {
    /// Earliest time to delete the blocks, as in [`DeletedRow`].
    #[prost(uint64, tag = "1")]
    pub not_before_ms: u64,
    /// The bucket's id.
    #[prost(uint64, tag = "2")]
    pub bucket: u64,
    /// The upload's id, 16 bytes.
    #[prost(bytes = "bytes", tag = "3")]
    pub upload: bytes::Bytes,
    /// Key of the last part row that was freed. The next step resumes after it.
    #[prost(bytes = "bytes", tag = "4")]
    pub cursor: bytes::Bytes,
    /// The number of the parts' `Replication`, from which their size is calculated; 0 = THREE.
    #[prost(uint32, tag = "5")]
    pub replication: u32,
}

/// A deleted directory whose contents are waiting to be freed. Tags 1–5 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct DeletedDirectoryRow {
    /// Earliest time to delete the blocks, as in [`DeletedRow`].
    #[prost(uint64, tag = "1")]
    pub not_before_ms: u64,
    /// The bucket's id.
    #[prost(uint64, tag = "2")]
    pub bucket: u64,
    /// The directory's id.
    #[prost(uint64, tag = "3")]
    pub directory: u64,
    /// Sequence number of the command that made the directory unreachable.
    #[prost(uint64, tag = "4")]
    pub removed: u64,
    /// Key of the last row that was freed. The next step resumes after it.
    #[prost(bytes = "bytes", tag = "5")]
    pub cursor: bytes::Bytes,
}

/// Returns the row key in [`TABLE`] for the blocks that the command `sequence` freed.
pub fn key(sequence: u64) -> [u8; 8] {
    sequence.to_be_bytes()
}

/// Returns the sequence number in a row key of [`TABLE`].
pub fn split(key: &[u8]) -> Result<u64> {
    match super::split_u64(TABLE, key)? {
        (sequence, []) => Ok(sequence),
        _ => Err(super::corrupt(TABLE, "row key is longer than 8 bytes")),
    }
}

/// Returns the size after replication of the blocks in [`TABLE`]. It omits blocks that were never committed, were
/// queued before layout version 3, or were queued again for a reader.
pub fn queued_bytes(view: &dyn Read) -> Result<u64> {
    let Some(first) = view.scan_prefix(TABLE, &[], Bound::Unbounded)?.next() else { return Ok(0) };
    let row: DeletedRow = super::decode(TABLE, first?.1)?;
    Ok(meta::get(view, GlobalCounter::DeletedBytes)?.saturating_sub(row.bytes_before))
}

/// Returns a row key in [`PARTS`] or [`DIRECTORIES`]. `index` distinguishes the rows that one command adds.
pub fn parts_key(sequence: u64, index: u16) -> [u8; 10] {
    let mut key = [0; 10];
    key[..8].copy_from_slice(&sequence.to_be_bytes());
    key[8..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Sorts spans, and merges adjacent or overlapping spans of the same container.
pub fn merge(spans: &mut Vec<BlockSpan>) {
    spans.sort_unstable_by_key(|span| span.first);
    let mut merged: Vec<BlockSpan> = Vec::with_capacity(spans.len());
    for span in spans.drain(..) {
        if let Some(last) = merged.last_mut() {
            let same_container = last.first >> 24 == span.first >> 24;
            if same_container && span.first <= last.first + last.count() {
                let end = (span.first + span.count()).max(last.first + last.count());
                last.extra_count = (end - last.first - 1) as u32;
                continue;
            }
        }
        merged.push(span);
    }
    *spans = merged;
}

/// Returns `spans` without `blocks`, which are sorted, and the spans of those blocks that it has taken out.
pub fn split_off(spans: &[BlockSpan], blocks: &[u64]) -> (Vec<BlockSpan>, Vec<BlockSpan>) {
    let span_of =
        |first: u64, end: u64| (first < end).then(|| BlockSpan { first, extra_count: (end - first - 1) as u32 });
    let mut kept = Vec::new();
    let mut taken = Vec::new();
    for span in spans {
        let mut next = span.first;
        let end = span.first + span.count();
        let within = blocks.iter().skip(blocks.partition_point(|block| *block < span.first));
        for &block in within.take_while(|block| **block < end) {
            kept.extend(span_of(next, block));
            taken.push(BlockSpan { first: block, extra_count: 0 });
            next = block + 1;
        }
        kept.extend(span_of(next, end));
    }
    (kept, taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_examples() {
        let row = DeletedRow {
            not_before_ms: 61_000,
            ranges: vec![
                BlockSpan { first: 7 << 24 | 10, extra_count: 0 },
                BlockSpan { first: 7 << 24 | 20, extra_count: 43 },
            ],
            bytes_before: 0,
        };
        crate::tables::test_support::check_example(&row, "deleted");
        let row = DeletedPartsRow {
            not_before_ms: 61_000,
            bucket: 7,
            upload: vec![0xab; 16].into(),
            cursor: "k".into(),
            replication: 0,
        };
        crate::tables::test_support::check_example(&row, "deleted_parts");
        let row =
            DeletedDirectoryRow { not_before_ms: 61_000, bucket: 7, directory: 9, removed: 11, cursor: "k".into() };
        crate::tables::test_support::check_example(&row, "deleted_directory");
        assert_eq!(split(&key(5)).unwrap(), 5);
        assert_eq!(parts_key(5, 6), [0, 0, 0, 0, 0, 0, 0, 5, 0, 6]);
        assert!(split(&[0; 9]).is_err());
    }

    #[test]
    fn merges_adjacent_spans_only_within_a_container() {
        let mut spans = vec![
            BlockSpan { first: 8 << 24, extra_count: 0 },
            BlockSpan { first: (7 << 24) + 5, extra_count: 4 },
            BlockSpan { first: 7 << 24, extra_count: 4 },
            BlockSpan { first: (7 << 24) + 11, extra_count: 0 },
            BlockSpan { first: (7 << 24) + 0xff_ffff, extra_count: 0 },
        ];
        merge(&mut spans);
        assert_eq!(
            spans,
            [
                BlockSpan { first: 7 << 24, extra_count: 9 },
                BlockSpan { first: (7 << 24) + 11, extra_count: 0 },
                BlockSpan { first: (7 << 24) + 0xff_ffff, extra_count: 0 },
                BlockSpan { first: 8 << 24, extra_count: 0 },
            ]
        );
    }
}
