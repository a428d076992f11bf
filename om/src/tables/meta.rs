//! Cluster-wide counters.
//!
//! `meta`: `shards`, `buckets`, `grants`, `snapshots` or `tokens` → a big-endian `u64`.

use ozone_kvstore::{Batch, Read, Result, Table};

/// The table of counters and other singleton rows.
pub const TABLE: Table = Table("meta");

/// A cluster-wide counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GlobalCounter {
    /// Number of namespace shards. A missing row means one shard.
    Shards,
    /// Number of buckets in the cluster.
    Buckets,
    /// Number of live grants.
    Grants,
    /// Number of snapshots of all buckets.
    Snapshots,
    /// Number of delegation tokens, including expired tokens that are still stored.
    Tokens,
}

impl GlobalCounter {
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

/// Reads a counter. A missing row reads as 0.
pub fn get(view: &dyn Read, counter: GlobalCounter) -> Result<u64> {
    match view.get(TABLE, counter.key())? {
        None => Ok(0),
        Some(value) => value
            .as_ref()
            .try_into()
            .map(u64::from_be_bytes)
            .map_err(|_| super::corrupt(TABLE, format_args!("value is {} bytes long instead of 8", value.len()))),
    }
}

/// Sets a counter.
pub fn put(batch: &mut Batch, counter: GlobalCounter, value: u64) {
    batch.put(TABLE, counter.key(), value.to_be_bytes().to_vec());
}
