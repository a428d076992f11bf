//! Holds on the queue of deleted blocks, such as the pins of backups.
//!
//! `meta`: `delete_hold/` ‖ name → [`HoldRow`].
//!
//! A pin that has a [window](super::pinned::Window) keeps only the blocks that its backup may refer to, outside the
//! queue. Every other hold stops the queue at its sequence number. That keeps all blocks that are in use then or later,
//! because only a later command can queue them.

use std::ops::Bound;

use ozone_kvstore::{Batch, Read, Result};

use super::{decode, encode, meta};

const PREFIX: &str = "delete_hold/";
/// The start of the name of a pin, which continues with the backup's ID.
pub const PIN_PREFIX: &str = "backup/";

/// A hold. Tags 1–3 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct HoldRow {
    /// The sequence number from which freed blocks are held.
    #[prost(uint64, tag = "1")]
    pub from_sequence: u64,
    /// The time of its creation, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// The time at which it ends, or 0 if it lasts until it is removed.
    #[prost(uint64, tag = "3")]
    pub expires_ms: u64,
}

impl HoldRow {
    /// Returns whether the hold has ended by the OM's expiry time.
    pub const fn is_expired(&self, expiry_ms: u64) -> bool {
        self.expires_ms != 0 && self.expires_ms <= expiry_ms
    }
}

fn key(name: &str) -> Vec<u8> {
    [PREFIX, name].concat().into_bytes()
}

/// Returns whether a key of `meta` is that of a hold.
pub(crate) fn is_key(key: &[u8]) -> bool {
    key.starts_with(PREFIX.as_bytes())
}

/// Returns the hold with this name.
pub fn get(view: &dyn Read, name: &str) -> Result<Option<HoldRow>> {
    super::get(view, meta::TABLE, &key(name))
}

/// Returns all holds in the order of their names, including expired ones.
pub fn all(view: &dyn Read) -> Result<Vec<(String, HoldRow)>> {
    let mut holds = Vec::new();
    for entry in view.scan_prefix(meta::TABLE, PREFIX.as_bytes(), Bound::Unbounded)? {
        let (key, value) = entry?;
        holds.push((String::from_utf8_lossy(&key[PREFIX.len()..]).into_owned(), decode(meta::TABLE, value)?));
    }
    Ok(holds)
}

/// Creates or replaces a hold.
pub fn put(batch: &mut Batch, name: &str, row: &HoldRow) {
    batch.put(meta::TABLE, key(name), encode(row));
}

/// Removes a hold.
pub fn delete(batch: &mut Batch, name: &str) {
    batch.delete(meta::TABLE, key(name));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::test_support::check_example;

    #[test]
    fn documented_example_is_current() {
        check_example(&HoldRow { from_sequence: 7, created_ms: 1000, expires_ms: 2000 }, "hold");
    }
}
