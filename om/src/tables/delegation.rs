//! `token`: a delegation token's identifier → its password and expiry. `token_expiry`: expiry ‖ identifier → nothing.

use bytes::Bytes;
use ozone_kvstore::{Batch, Read, Result, Table};

/// The table.
pub const TABLE: Table = Table("token");
/// The same tokens in the order in which they expire.
pub const EXPIRIES: Table = Table("token_expiry");

/// Tags 1–2 in use. The password is needed in the clear: DIGEST-MD5 is computed from it.
#[derive(Clone, PartialEq, ::prost::Message)]
#[prost(skip_debug)]
pub struct TokenRow {
    /// Random.
    #[prost(bytes = "bytes", tag = "1")]
    pub password: Bytes,
    /// UTC.
    #[prost(uint64, tag = "2")]
    pub expires_ms: u64,
}

impl std::fmt::Debug for TokenRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenRow(..)")
    }
}

/// The key in [`EXPIRIES`].
pub fn expiry_key(identifier: &[u8], expires_ms: u64) -> Vec<u8> {
    [&expires_ms.to_be_bytes()[..], identifier].concat()
}

/// The row of a token.
pub fn get(view: &dyn Read, identifier: &[u8]) -> Result<Option<TokenRow>> {
    super::get(view, TABLE, identifier)
}

/// Puts a token into both tables.
pub fn put(batch: &mut Batch, identifier: &[u8], row: &TokenRow) {
    batch.put(TABLE, identifier.to_vec(), super::encode(row));
    batch.put(EXPIRIES, expiry_key(identifier, row.expires_ms), Bytes::new());
}

/// Takes it out of both.
pub fn delete(batch: &mut Batch, identifier: &[u8], expires_ms: u64) {
    batch.delete(TABLE, identifier.to_vec());
    batch.delete(EXPIRIES, expiry_key(identifier, expires_ms));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example() {
        crate::tables::test_support::check_example(&TokenRow { password: "pw".into(), expires_ms: 1000 }, "token");
    }
}
