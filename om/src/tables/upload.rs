//! Multipart uploads in progress.
//!
//! `upload`: bucket id ‖ escaped key name ‖ 0 0 ‖ upload id → [`UploadRow`].
//!
//! Escaping writes each 0 byte of the name as `0 ff`, so the terminator `0 0` preserves the order of names (`0 0` < `0
//! ff` < `1`). An upload id starts with the sequence number of the command that created it, so a key's uploads are
//! ordered by start time, as S3 lists them.

use std::fmt;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Result, Table};

use super::key::{ChecksumRow, MetaRow, replication_of};

/// The table of multipart uploads.
pub const TABLE: Table = Table("upload");

/// The id of a multipart upload: the creating command's sequence number, followed by eight random bytes. Its text form
/// is 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UploadId(pub [u8; 16]);

impl UploadId {
    /// Creates an id from a sequence number and a random number.
    pub fn new(sequence: u64, random: u64) -> Self {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&sequence.to_be_bytes());
        id[8..].copy_from_slice(&random.to_be_bytes());
        Self(id)
    }
    /// Returns the ID to which the command `sequence` moves this upload's parts in a rewrite. It keeps the random half.
    pub fn moved_by(self, sequence: u64) -> Self {
        let mut id = self.0;
        id[..8].copy_from_slice(&sequence.to_be_bytes());
        Self(id)
    }
    /// Parses the text form. Returns `None` unless `text` is 32 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.as_bytes();
        if digits.len() != 32 || !digits.iter().all(u8::is_ascii_hexdigit) {
            return None;
        }
        u128::from_str_radix(text, 16).ok().map(|number| Self(number.to_be_bytes()))
    }
    /// Converts the stored form. Returns `None` unless `bytes` is 16 bytes long.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}
impl fmt::Debug for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UploadId({self})")
    }
}

/// A multipart upload in progress. Tags 1–7 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct UploadRow {
    /// Start time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub initiated_ms: u64,
    /// The user that started the upload.
    #[prost(string, tag = "2")]
    pub owner: String,
    /// The metadata of the object that the upload will create.
    #[prost(message, optional, tag = "3")]
    pub meta: Option<MetaRow>,
    /// The number of a common content type, as in a key's row.
    #[prost(uint32, tag = "4")]
    pub content_type: u32,
    /// The algorithm and type (composite or full-object) of the object's checksum, without a value.
    #[prost(message, optional, tag = "5")]
    pub checksum: Option<ChecksumRow>,
    /// The number of the upload's `Replication`; 0 = the bucket's initial replication.
    #[prost(uint32, tag = "6")]
    pub replication: u32,
    /// The day of the row's entry in the [expiry index](super::expiry); 0 = none.
    #[prost(uint32, tag = "7")]
    pub expiry_day: u32,
}

impl UploadRow {
    /// Returns the upload's replication, or `None` if that is the bucket's initial replication.
    pub fn replication(&self) -> Option<Replication> {
        (self.replication != 0).then(|| replication_of(self.replication))
    }
}

/// Returns the row key prefix of the uploads of all keys that start with `prefix`.
pub fn prefix(bucket: BucketId, prefix: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(8 + prefix.len() + 18);
    out.extend_from_slice(&bucket.get().to_be_bytes());
    super::escape(prefix, &mut out);
    out
}

/// Returns the row key prefix of all uploads of one key.
pub fn key_prefix(bucket: BucketId, key: &[u8]) -> Vec<u8> {
    let mut out = prefix(bucket, key);
    out.extend_from_slice(&[0, 0]);
    out
}

/// Returns the row key of an upload.
pub fn key(bucket: BucketId, key: &[u8], upload: UploadId) -> Vec<u8> {
    let mut out = key_prefix(bucket, key);
    out.extend_from_slice(&upload.0);
    out
}

/// Splits a row key into its bucket id, key name and upload id.
pub fn split(row: &[u8]) -> Result<(BucketId, Bytes, UploadId)> {
    let malformed = || super::corrupt(TABLE, "malformed row key");
    let (bucket, rest) = super::split_u64(TABLE, row)?;
    let (escaped, upload) = rest.split_last_chunk::<16>().ok_or_else(malformed)?;
    let escaped = escaped.strip_suffix(&[0, 0]).ok_or_else(malformed)?;
    let key = super::unescape(escaped).ok_or_else(malformed)?;
    Ok((BucketId(bucket), key.into(), UploadId(*upload)))
}

/// Reads an upload's row.
pub fn get(view: &dyn Read, bucket: BucketId, name: &[u8], upload: UploadId) -> Result<Option<UploadRow>> {
    super::get(view, TABLE, &key(bucket, name, upload))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn matches_documented_example() {
        let row = UploadRow {
            initiated_ms: 1000,
            owner: "root".into(),
            meta: None,
            content_type: 1,
            checksum: Some(ChecksumRow { algorithm: 2, value: Bytes::new(), composite: true, parts: 0 }),
            replication: 0,
            expiry_day: 0,
        };
        crate::tables::test_support::check_example(&row, "upload");
        let id = UploadId::new(5, 6);
        assert_eq!(UploadId::parse(&id.to_string()), Some(id));
        for bad in ["", "5", "+0000000000000005000000000000006", &"0".repeat(33), &"g".repeat(32)] {
            assert_eq!(UploadId::parse(bad), None, "{bad}");
        }
    }

    fn any_key() -> impl Strategy<Value = (Vec<u8>, u8)> {
        (proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(0xff), any::<u8>()], 1..6), 0..3u8)
    }

    proptest! {
        #[test]
        fn order_is_by_key_then_upload(a in any_key(), b in any_key()) {
            let row = |(name, id): &(Vec<u8>, u8)| key(BucketId(1), name, UploadId([*id; 16]));
            prop_assert_eq!(row(&a).cmp(&row(&b)), a.cmp(&b));
            prop_assert_eq!(split(&row(&a)).unwrap(), (BucketId(1), Bytes::from(a.0.clone()), UploadId([a.1; 16])));
            prop_assert_eq!(row(&a).starts_with(&prefix(BucketId(1), &b.0)), a.0.starts_with(&b.0));
        }
    }
}
