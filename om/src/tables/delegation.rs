//! The tables of delegation tokens.
//!
//! - `token`: token identifier → [`TokenRow`].
//! - `token_expiry`: expiry time ‖ token identifier → empty.

use bytes::Bytes;
use ozone_kvstore::{Batch, Read, Result, Table};

/// The table of delegation tokens.
pub const TABLE: Table = Table("token");
/// The index of tokens by expiry time.
pub const EXPIRIES: Table = Table("token_expiry");

/// A delegation token. The password is recoverable because DIGEST-MD5 needs it. Tags 1–6 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
#[prost(skip_debug)]
pub struct TokenRow {
    /// The token's random password in plaintext, in a row of layout version 1.
    #[prost(bytes = "bytes", tag = "1")]
    pub password: Bytes,
    /// Expiry time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub expires_ms: u64,
    /// The encrypted password, which replaces `password`.
    #[prost(bytes = "bytes", tag = "3")]
    pub encrypted: Bytes,
    /// The [`password_digest`] of an encrypted password, with which the core verifies a password without a key.
    #[prost(bytes = "bytes", tag = "4")]
    pub digest: Bytes,
    /// Whether the token stands for a Kerberos login.
    #[prost(bool, tag = "5")]
    pub is_login: bool,
    /// The key with which the token ends. Absent before layout version 5.
    #[prost(message, optional, tag = "6")]
    pub origin: Option<super::secret::OriginRow>,
}

/// Returns the SHA-256 of a password. It does not reveal the password, which has 256 random bits.
pub fn password_digest(password: &[u8]) -> Bytes {
    Bytes::copy_from_slice(ring::digest::digest(&ring::digest::SHA256, password).as_ref())
}

impl std::fmt::Debug for TokenRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenRow(..)")
    }
}

/// Returns a token's row key in [`EXPIRIES`].
pub fn expiry_key(identifier: &[u8], expires_ms: u64) -> Vec<u8> {
    [&expires_ms.to_be_bytes()[..], identifier].concat()
}

/// Reads a token's row.
pub fn get(view: &dyn Read, identifier: &[u8]) -> Result<Option<TokenRow>> {
    super::get(view, TABLE, identifier)
}

/// Adds a token to both tables.
pub fn put(batch: &mut Batch, identifier: &[u8], row: &TokenRow) {
    batch.put(TABLE, identifier.to_vec(), super::encode(row));
    batch.put(EXPIRIES, expiry_key(identifier, row.expires_ms), Bytes::new());
}

/// Deletes a token from both tables.
pub fn delete(batch: &mut Batch, identifier: &[u8], expires_ms: u64) {
    batch.delete(TABLE, identifier.to_vec());
    batch.delete(EXPIRIES, expiry_key(identifier, expires_ms));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        crate::tables::test_support::check_example(
            &TokenRow { password: "pw".into(), expires_ms: 1000, ..TokenRow::default() },
            "token",
        );
    }
}
