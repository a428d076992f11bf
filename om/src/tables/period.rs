//! The history of versioned buckets, from which a restore reads the state of a time. Since layout version 5.
//!
//! A *period* is a time during which one version, with the same metadata, was its key's current version. A stored
//! version has its last period in its own row. Any other period has a record here.
//!
//! - `period`: bucket id ‖ escaped name ‖ 0 0 ‖ inverted end → [`PeriodRow`].
//! - `period_end`: bucket id → [`HistoryRow`], and bucket id ‖ end ‖ name → nothing.
//! - `meta`: `eras` → [`ErasRow`].
//!
//! Periods are in *history time*, which is the cluster's time plus all that it was ever set back.

use ozone_common::id::BucketId;
use ozone_kvstore::{Batch, Read, Result, Table};

use super::key::KeyRow;
use super::{encode, meta};

/// The table of records.
pub const TABLE: Table = Table("period");
/// The table with the state of each bucket's history, and with its records in the order of their ends.
pub const ENDS: Table = Table("period_end");
/// The key of [`ErasRow`] in `meta`.
pub const ERAS: &[u8] = b"eras";

/// A period whose version was erased, has other metadata now, or became current again. Tags 1–2 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PeriodRow {
    /// The version's identity and metadata, and the period. It refers to no data.
    #[prost(message, required, tag = "1")]
    pub row: KeyRow,
    /// Sequence number of the command that ended the period; 0 = it had ended before it was recorded.
    #[prost(uint64, tag = "2")]
    pub ended_by: u64,
}

/// The state of a bucket's history. Tags 1–4 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct HistoryRow {
    /// The history time from which all periods are known.
    #[prost(uint64, tag = "1")]
    pub complete_from_ms: u64,
    /// The number of the bucket's records.
    #[prost(uint64, tag = "2")]
    pub records: u64,
    /// Whether records were dropped, which has moved the start.
    #[prost(bool, tag = "3")]
    pub is_trimmed: bool,
    /// Whether the bucket had versions in an earlier release.
    #[prost(bool, tag = "4")]
    pub is_upgraded: bool,
}

/// The spans of the cluster's time that have a history, oldest first. Absent = all times have. Tag 1 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ErasRow {
    /// A new era begins when the time is set back, and when the OM continues from an older state.
    #[prost(message, repeated, tag = "1")]
    pub eras: Vec<Era>,
}

/// A span of the cluster's time. It ends where a later one begins. Tags 1–3 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Era {
    /// The start, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    /// What is added to its times to get the history time.
    #[prost(uint64, tag = "2")]
    pub offset_ms: u64,
    /// Whether the OM has lost the changes of this span.
    #[prost(bool, tag = "3")]
    pub is_lost: bool,
}

/// Returns the row key of a bucket's [`HistoryRow`], with which the keys of its records in [`ENDS`] begin.
pub fn history_key(bucket: BucketId) -> Vec<u8> {
    bucket.get().to_be_bytes().to_vec()
}

/// Returns the row key of a record in [`ENDS`].
pub fn end_key(bucket: BucketId, until_ms: u64, name: &[u8]) -> Vec<u8> {
    [&bucket.get().to_be_bytes(), &until_ms.to_be_bytes(), name].concat()
}

/// Returns the state of a bucket's history, if that has begun.
pub fn history(view: &dyn Read, bucket: BucketId) -> Result<Option<HistoryRow>> {
    super::get(view, ENDS, &history_key(bucket))
}

/// Deletes the history of a bucket.
pub(crate) fn delete_all(view: &dyn Read, batch: &mut Batch, bucket: BucketId) -> Result<()> {
    match history(view, bucket)? {
        None => {}
        Some(HistoryRow { records: 0, .. }) => batch.delete(ENDS, history_key(bucket)),
        Some(_) => {
            for table in [TABLE, ENDS] {
                batch.delete_range(table, history_key(bucket), history_key(BucketId(bucket.get() + 1)));
            }
        }
    }
    Ok(())
}

/// Returns the eras, of which there is at least one.
pub fn eras(view: &dyn Read) -> Result<Vec<Era>> {
    Ok(super::get(view, meta::TABLE, ERAS)?.map_or_else(|| vec![Era::default()], |row: ErasRow| row.eras))
}

pub(crate) fn put_eras(batch: &mut Batch, eras: Vec<Era>) {
    batch.put(meta::TABLE, ERAS, encode(&ErasRow { eras }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::key::Identity;
    use crate::tables::test_support::check_example;

    #[test]
    fn matches_documented_examples() {
        let row = KeyRow {
            identity: Identity { generation: 5, current_from_ms: 7, current_until_ms: 8, ..Identity::default() },
            ..KeyRow::default()
        };
        check_example(&PeriodRow { row, ended_by: 9 }, "period");
        check_example(&HistoryRow { complete_from_ms: 6, records: 1, ..HistoryRow::default() }, "period_end");
    }
}
