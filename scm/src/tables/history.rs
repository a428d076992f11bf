//! The cluster's history for admins: recent events, the last recorded state of each subject, and capacity samples.
//!
//! These rows share the `sequence` table, so that a member that runs an older build can still apply them. Only the
//! warnings of the status depend on them.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::{Batch, Direction, Read, Result};
use prost::Message;

use super::sequence::SEQUENCES;
use super::{corrupt, decode_u64};

/// Key prefix of a condition, followed by its subject.
pub const CONDITION_PREFIX: &str = "history/condition/";

/// A change in the cluster's health.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Event {
    /// When it was recorded, in UTC milliseconds.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// A code, such as `DATANODE_DEAD`.
    #[prost(string, tag = "2")]
    pub kind: String,
    /// `CRITICAL`, `WARNING` or `INFO`.
    #[prost(string, tag = "3")]
    pub severity: String,
    /// A sentence for admins.
    #[prost(string, tag = "4")]
    pub message: String,
}

/// The space of the datanodes at one time, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Sample {
    /// When it was taken, in UTC milliseconds.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// The total size of the disks.
    #[prost(uint64, tag = "2")]
    pub capacity: u64,
    /// The space that replicas use.
    #[prost(uint64, tag = "3")]
    pub used: u64,
    /// The free space.
    #[prost(uint64, tag = "4")]
    pub available: u64,
}

/// The last recorded state of a subject, such as a datanode's health. A new leader compares its observations with it,
/// and so neither repeats nor misses an event.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Condition {
    /// The state.
    #[prost(string, tag = "1")]
    pub state: String,
    /// When the subject entered the state, in UTC milliseconds.
    #[prost(uint64, tag = "2")]
    pub since_ms: u64,
}

impl Condition {
    /// Returns the condition of a subject, if one is recorded.
    pub fn get(view: &dyn Read, subject: &str) -> Result<Option<Self>> {
        view.get(SEQUENCES, format!("{CONDITION_PREFIX}{subject}").as_bytes())?.map(decode).transpose()
    }

    /// Returns the recorded state of every subject.
    pub fn states(view: &dyn Read) -> Result<BTreeMap<String, String>> {
        let mut states = BTreeMap::new();
        for row in view.scan_prefix(SEQUENCES, CONDITION_PREFIX.as_bytes(), Bound::Unbounded)? {
            let (key, value) = row?;
            let subject = String::from_utf8_lossy(&key[CONDITION_PREFIX.len()..]).into_owned();
            states.insert(subject, decode::<Self>(value)?.state);
        }
        Ok(states)
    }

    pub(crate) fn put(&self, batch: &mut Batch, subject: &str) {
        batch.put(SEQUENCES, format!("{CONDITION_PREFIX}{subject}").into_bytes(), self.encode_to_vec());
    }
}

/// A row of a bounded list. The rows are numbered from 1, and each new one displaces the oldest.
pub trait Numbered: Message + Default {
    /// The key prefix, which the row's number follows.
    const PREFIX: &'static str;
    /// LIMIT: the maximum number of rows.
    const KEPT: u64;

    /// Returns up to `limit` rows with a number below `before`, newest first.
    fn latest(view: &dyn Read, before: u64, limit: usize) -> Result<Vec<(u64, Self)>> {
        let (start, end) = (key::<Self>(0), key::<Self>(before));
        let rows = view.scan(SEQUENCES, Bound::Included(&start[..]), Bound::Excluded(&end[..]), Direction::Reverse)?;
        let mut latest = Vec::new();
        for row in rows.take(limit) {
            let (key, value) = row?;
            latest.push((decode_u64(SEQUENCES, &key[Self::PREFIX.len()..])?, decode(value)?));
        }
        Ok(latest)
    }

    /// Appends `rows`, and deletes the rows that they displace.
    fn append(view: &dyn Read, batch: &mut Batch, rows: &[Self]) -> Result<()> {
        let last = Self::latest(view, u64::MAX, 1)?.first().map_or(0, |(number, _)| *number);
        for (number, row) in (last + 1..).zip(rows) {
            batch.put(SEQUENCES, key::<Self>(number), row.encode_to_vec());
            if number > Self::KEPT {
                batch.delete(SEQUENCES, key::<Self>(number - Self::KEPT));
            }
        }
        Ok(())
    }
}

impl Numbered for Event {
    const PREFIX: &'static str = "history/event/";
    const KEPT: u64 = 1000;
}

impl Numbered for Sample {
    const PREFIX: &'static str = "history/capacity/";
    const KEPT: u64 = 90 * 24;
}

fn key<R: Numbered>(number: u64) -> Vec<u8> {
    [R::PREFIX.as_bytes(), &number.to_be_bytes()[..]].concat()
}

fn decode<M: Message + Default>(value: Bytes) -> Result<M> {
    M::decode(value).map_err(|error| corrupt(SEQUENCES, error))
}
