//! The snapshots that a bucket's schedule keeps. The schedule itself is in the row of the bucket or of its volume.
//!
//! `schedule`: bucket id → [`ScheduleRow`].

use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

/// The table of the schedules' states.
pub const TABLE: Table = Table("schedule");

/// The state of one bucket's schedule. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ScheduleRow {
    /// The tiers of the schedule at its last tick.
    #[prost(message, repeated, tag = "1")]
    pub tiers: Vec<TierRow>,
    /// The sequence numbers of the snapshots that no tier needs any more, and that have yet to be deleted.
    #[prost(uint64, repeated, tag = "2")]
    pub expired: Vec<u64>,
}

/// The state of one tier. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct TierRow {
    /// The tier's interval.
    #[prost(uint64, tag = "1")]
    pub interval_ms: u64,
    /// One slot for each period in which the schedule ran, the oldest first.
    #[prost(message, repeated, tag = "2")]
    pub slots: Vec<Slot>,
}

/// The snapshot that shows the bucket in one period. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Slot {
    /// The period's number.
    #[prost(uint64, tag = "1")]
    pub period: u64,
    /// The snapshot's sequence number; 0 = the bucket was empty.
    #[prost(uint64, tag = "2")]
    pub snapshot: u64,
}

impl ScheduleRow {
    /// Returns the slots of the tier with this interval.
    pub fn slots(&self, interval_ms: u64) -> &[Slot] {
        self.tiers.iter().find(|tier| tier.interval_ms == interval_ms).map_or(&[], |tier| &tier.slots)
    }

    /// Returns the snapshot of each slot.
    pub fn snapshots(&self) -> impl Iterator<Item = u64> {
        self.tiers.iter().flat_map(|tier| &tier.slots).map(|slot| slot.snapshot).filter(|snapshot| *snapshot != 0)
    }
}

/// Returns the row key of a bucket's state.
pub fn key(bucket: BucketId) -> Vec<u8> {
    bucket.get().to_be_bytes().to_vec()
}

/// Reads a bucket's state. A missing row reads as empty.
pub fn get(view: &dyn Read, bucket: BucketId) -> Result<ScheduleRow> {
    Ok(super::get(view, TABLE, &key(bucket))?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        let tiers = vec![TierRow { interval_ms: 1000, slots: vec![Slot { period: 7, snapshot: 9 }] }];
        crate::tables::test_support::check_example(&ScheduleRow { tiers, expired: vec![5] }, "schedule");
    }
}
