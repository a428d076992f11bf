//! S3 access keys and their secrets.
//!
//! - `secret`: access key → [`SecretRow`].
//! - `revoked_secret`: user ‖ 0 ‖ [`SecretRow::origin_ms`] ‖ access key → the key's last [`SecretRow`].
//!
//! As in Apache Ozone, a user's first access key is the user name. Additional access keys are random or chosen by an
//! admin, and are listed in the user's row in `identity`.

use ozone_kvstore::{Read, Result, Table};

/// The table of S3 secrets.
pub const TABLE: Table = Table("secret");
/// The table of the secrets that were revoked, which no declaration may bring back. Since layout version 5.
pub const REVOKED: Table = Table("revoked_secret");

/// The secret of an access key. Tags 1–8 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
#[prost(skip_debug)]
pub struct SecretRow {
    /// The secret key in plaintext, in a row of layout version 1. A generated secret has 64 hexadecimal digits.
    #[prost(string, tag = "1")]
    pub secret_key: String,
    /// Creation time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// The user that owns the access key. Empty if the access key is the user name.
    #[prost(string, tag = "3")]
    pub user: String,
    /// The encrypted secret key, which replaces `secret_key`.
    #[prost(bytes = "bytes", tag = "4")]
    pub encrypted: bytes::Bytes,
    /// Whether the key is the root credential, which the next root credential of its user revokes.
    #[prost(bool, tag = "5")]
    pub is_root: bool,
    /// Expiry time, in milliseconds since the Unix epoch, or 0 if the key does not expire.
    #[prost(uint64, tag = "6")]
    pub expires_ms: u64,
    /// Time of the latest recorded use, in milliseconds since the Unix epoch, or 0.
    #[prost(uint64, tag = "7")]
    pub last_used_ms: u64,
    /// The first value of `created_ms`, if a wrong clock gave it and it was corrected. Otherwise 0.
    #[prost(uint64, tag = "8")]
    pub misdated_ms: u64,
}

/// The credential with which a delegation token or a restore was requested. Tags 1–7 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct OriginRow {
    /// The access key. Empty if the user had another credential, such as a Kerberos ticket.
    #[prost(string, tag = "1")]
    pub access_key: String,
    /// The key's [`SecretRow::origin_ms`].
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// The identifier of the delegation token that the user presented, or empty.
    #[prost(bytes = "bytes", tag = "3")]
    pub token: bytes::Bytes,
    /// The number of the user's latest suspension at that time, or 0. A later one ends what has this origin. It is
    /// absent while a caller presents a credential that outlasts suspensions, such as an access key.
    #[prost(uint64, optional, tag = "4")]
    pub suspension: Option<u64>,
    /// The proxy user or admin who acted as the user, or empty. Her suspension counts too.
    #[prost(string, tag = "5")]
    pub real_user: String,
    /// The ID of the admin's certificate, or empty.
    #[prost(string, tag = "6")]
    pub certificate: String,
    /// If the user logged in with a password of the LDAP directory, when that was set, or 0 if that is unknown.
    #[prost(uint64, optional, tag = "7")]
    pub password_changed_ms: Option<u64>,
}

impl OriginRow {
    /// Returns a stored origin. A row from before layout version 5 has none, and is older than every suspension.
    pub fn or_unknown(stored: Option<&Self>) -> Self {
        stored.cloned().unwrap_or_else(|| Self { suspension: Some(0), ..Self::default() })
    }
}

impl SecretRow {
    /// Returns the user who owns this row's key. A key with one user's name may be another user's additional key.
    pub fn owner<'a>(&'a self, access_key: &'a str) -> &'a str {
        if self.user.is_empty() { access_key } else { &self.user }
    }

    /// Returns the time that tells this key and secret from others of the same name. It never changes.
    pub const fn origin_ms(&self) -> u64 {
        if self.misdated_ms == 0 { self.created_ms } else { self.misdated_ms }
    }

    /// Returns whether the key has expired at `now_ms`.
    pub const fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms != 0 && self.expires_ms <= now_ms
    }
}

impl std::fmt::Debug for SecretRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretRow(..)")
    }
}

/// Reads the row of an access key.
pub fn get(view: &dyn Read, access_key: &str) -> Result<Option<SecretRow>> {
    super::get(view, TABLE, access_key.as_bytes())
}

/// Reads the row of an access key if it belongs to `user`.
pub fn get_owned(view: &dyn Read, user: &str, access_key: &str) -> Result<Option<SecretRow>> {
    Ok(get(view, access_key)?.filter(|row| row.owner(access_key) == user))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example_and_hides_secret_from_debug() {
        let row = SecretRow { secret_key: "00ff".into(), created_ms: 1000, ..SecretRow::default() };
        crate::tables::test_support::check_example(&row, "secret");
        assert!(!format!("{row:?}").contains("00ff"));
    }
}
