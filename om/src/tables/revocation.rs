//! The revocations that a restore from a backup must not undo (docs/internals/revocations.md).
//!
//! - `meta`: `revoked/` ‖ [`Revoked`] → [`RevocationRow`].
//! - `meta`: `revoked/s` ‖ ring ‖ slot as `u64` → the row key of the revocation in that slot.
//! - `meta`: `revocations` → [`LedgerRow`].
//! - `meta`: `suspended/` ‖ user → the [`RevocationRow`] of her latest suspension, which has no slot.

use ozone_kvstore::{Batch, Read, Result};

use super::{encode, meta};

/// The row key of the [`LedgerRow`].
pub const LEDGER: &[u8] = b"revocations";
/// The start of the row keys of all revocations and slots.
pub const PREFIX: &[u8] = b"revoked/";
/// The start of the row keys of the slots.
pub const SLOTS: &[u8] = b"revoked/s";
/// The start of the row keys of the users' latest suspensions.
pub const SUSPENSIONS: &[u8] = b"suspended/";

/// Reads the record of a user's latest suspension or deletion. Its `sequence` is the number that origins record.
pub fn suspension(view: &dyn Read, user: &str) -> Result<Option<RevocationRow>> {
    super::get(view, meta::TABLE, &[SUSPENSIONS, user.as_bytes()].concat())
}

pub(crate) fn put_suspension(batch: &mut Batch, user: &str, row: &RevocationRow) {
    batch.put(meta::TABLE, [SUSPENSIONS, user.as_bytes()].concat(), encode(row));
}

/// Something that was revoked.
#[derive(Clone, Copy, Debug)]
pub enum Revoked<'a> {
    /// One secret of an access key, by the key's name and [`origin_ms`](super::secret::SecretRow::origin_ms).
    Key(&'a str, u64),
    /// A delegation token, by its identifier.
    Token(&'a [u8]),
    /// All that a user had when she was deleted, or removed from her tenant.
    User(&'a str),
}

impl Revoked<'_> {
    /// Returns the row key of the revocation.
    pub fn key(self) -> Vec<u8> {
        match self {
            Self::Key(name, origin_ms) => [PREFIX, b"k", &origin_ms.to_be_bytes(), name.as_bytes()].concat(),
            Self::Token(identifier) => [PREFIX, b"t", identifier].concat(),
            Self::User(name) => [PREFIX, b"u", name.as_bytes()].concat(),
        }
    }

    /// Reads the revocation, if it is recorded.
    pub fn get(self, view: &dyn Read) -> Result<Option<RevocationRow>> {
        super::get(view, meta::TABLE, &self.key())
    }
}

/// A revocation. Tags 1–3 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct RevocationRow {
    /// When it was made, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub revoked_ms: u64,
    /// The sequence number of its command.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// Its slot in its ring.
    #[prost(uint64, tag = "3")]
    pub slot: u64,
}

/// The state of the recorded revocations. Tags 1–4 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct LedgerRow {
    /// How many revocations of keys and users were ever recorded.
    #[prost(uint64, tag = "1")]
    pub keys_and_users: u64,
    /// How many revocations of tokens were ever recorded.
    #[prost(uint64, tag = "2")]
    pub tokens: u64,
    /// The latest time of which a revocation may have no record, in milliseconds since the Unix epoch, or 0.
    #[prost(uint64, tag = "3")]
    pub gap_ms: u64,
    /// Whether access that was taken away may be back, and no admin has confirmed a review since.
    #[prost(bool, tag = "4")]
    pub needs_review: bool,
}

impl LedgerRow {
    /// Reads the row.
    pub fn get(view: &dyn Read) -> Result<Option<Self>> {
        super::get(view, meta::TABLE, LEDGER)
    }

    pub(crate) fn put(&self, batch: &mut Batch) {
        batch.put(meta::TABLE, LEDGER, encode(self));
    }

    /// Returns the row after the loss of an unknown number of revocations and suspensions, up to `now_ms`.
    pub(crate) fn after_loss(self, now_ms: u64) -> Self {
        Self { gap_ms: self.gap_ms.max(now_ms), needs_review: true, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::test_support::check_example;

    #[test]
    fn matches_documented_examples() {
        check_example(&RevocationRow { revoked_ms: 1000, sequence: 9, slot: 2 }, "revocation");
        check_example(&LedgerRow { keys_and_users: 3, tokens: 1, gap_ms: 1000, needs_review: true }, "ledger");
    }
}
