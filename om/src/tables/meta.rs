//! Cluster-wide counters.
//!
//! `meta`: `shards`, `buckets`, `grants`, `snapshots`, `tokens`, `deleted_bytes`, `copied_bytes` or `strict_access` →
//! a big-endian `u64`. The per-user counters `user_grants/NAME`, `user_bytes/NAME` and `user_files/NAME` have the
//! same form.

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
    /// Bytes after replication of all blocks that were ever added to the queue `deleted`, since layout version 3.
    DeletedBytes,
    /// The sum of [`saved_bytes`](super::copied::CopiedRow::saved_bytes) over all blocks, since layout version 5.
    CopiedBytes,
    /// The access rules that an admin has accepted. Only `migrate` knows the values.
    StrictAccess,
}

impl GlobalCounter {
    const fn key(self) -> &'static [u8] {
        match self {
            Self::Shards => b"shards",
            Self::Buckets => b"buckets",
            Self::Grants => b"grants",
            Self::Snapshots => b"snapshots",
            Self::Tokens => b"tokens",
            Self::DeletedBytes => b"deleted_bytes",
            Self::CopiedBytes => b"copied_bytes",
            Self::StrictAccess => b"strict_access",
        }
    }
}

/// A counter of one user who connects directly.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum UserCounter {
    /// Number of live grants.
    Grants,
    /// The bytes that the blocks of those grants can hold.
    GrantedBytes,
    /// Number of open files.
    OpenFiles,
}

impl UserCounter {
    /// Returns the row key of the counter of `user`.
    pub fn key(self, user: &str) -> Vec<u8> {
        let prefix = match self {
            Self::Grants => "user_grants/",
            Self::GrantedBytes => "user_bytes/",
            Self::OpenFiles => "user_files/",
        };
        [prefix, user].concat().into_bytes()
    }
}

/// Reads a user's counter. A missing row reads as 0.
pub fn get_for_user(view: &dyn Read, counter: UserCounter, user: &str) -> Result<u64> {
    get_count(view, &counter.key(user))
}

/// Sets a user's counter, or deletes its row if `value` is 0.
pub fn put_for_user(batch: &mut Batch, counter: UserCounter, user: &str, value: u64) {
    match value {
        0 => batch.delete(TABLE, counter.key(user)),
        _ => batch.put(TABLE, counter.key(user), value.to_be_bytes().to_vec()),
    }
}

/// Reads a counter. A missing row reads as 0.
pub fn get(view: &dyn Read, counter: GlobalCounter) -> Result<u64> {
    get_count(view, counter.key())
}

/// Reads the counter with this row key. A missing row reads as 0.
pub(crate) fn get_count(view: &dyn Read, key: &[u8]) -> Result<u64> {
    match view.get(TABLE, key)? {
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
