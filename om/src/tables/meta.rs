//! `meta`: facts about the whole: how many `shards`, `buckets`, `grants`, `snapshots` and `tokens` there are.
//!
//! Values are varint-free: a number of eight bytes, big-endian.

use ozone_kvstore::{Batch, Read, Result, Table};

/// The table.
pub const TABLE: Table = Table("meta");

/// A fact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fact {
    /// Number of shards; none written = 1.
    Shards,
    /// Number of buckets in the cluster.
    Buckets,
    /// Number of live grants.
    Grants,
    /// Number of snapshots of all buckets.
    Snapshots,
    /// Number of delegation tokens, with the expired ones that are still stored.
    Tokens,
}

impl Fact {
    const fn key(self) -> &'static [u8] {
        match self {
            Self::Shards => b"shards",
            Self::Buckets => b"buckets",
            Self::Grants => b"grants",
            Self::Snapshots => b"snapshots",
            Self::Tokens => b"tokens",
        }
    }
}

/// The number; 0 where there is no row.
pub fn get(view: &dyn Read, fact: Fact) -> Result<u64> {
    match view.get(TABLE, fact.key())? {
        None => Ok(0),
        Some(value) => value
            .as_ref()
            .try_into()
            .map(u64::from_be_bytes)
            .map_err(|_| super::corrupt(TABLE, format_args!("a value of {} bytes", value.len()))),
    }
}

/// Sets the number.
pub fn put(batch: &mut Batch, fact: Fact, number: u64) {
    batch.put(TABLE, fact.key(), number.to_be_bytes().to_vec());
}
