//! Bucket settings, such as the policy, CORS rules and lifecycle rules.
//!
//! - `setting`: bucket id ‖ kind → document.
//! - `author`: bucket id ‖ kind → [`Author`](ozone_proto::om::v1::Author).
//!
//! Each setting has its own row, so that a long policy does not enlarge the bucket's row, which every command reads.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};
use ozone_proto::om::v1::SettingKind;

use super::{corrupt, split_u64};

/// The table of bucket settings.
pub const TABLE: Table = Table("setting");
/// The authors of the settings that start background work.
pub const AUTHORS: Table = Table("author");

/// Returns the row key of a setting.
pub fn key(bucket: BucketId, kind: SettingKind) -> [u8; 9] {
    let mut key = first_key(bucket);
    key[8] = kind as u8;
    key
}

/// Returns a lower bound for the row keys of a bucket's settings.
pub fn first_key(bucket: BucketId) -> [u8; 9] {
    let mut key = [0; 9];
    key[..8].copy_from_slice(&bucket.get().to_be_bytes());
    key
}

/// Splits a row key into its bucket id and setting kind.
pub fn split(key: &[u8]) -> Result<(BucketId, SettingKind)> {
    let (bucket, kind) = split_u64(TABLE, key)?;
    match kind {
        [kind] => SettingKind::try_from(i32::from(*kind)).ok(),
        _ => None,
    }
    .map(|kind| (BucketId(bucket), kind))
    .ok_or_else(|| corrupt(TABLE, "row key has an unknown setting kind"))
}

/// Reads the document of a bucket setting.
pub fn get(view: &dyn Read, bucket: BucketId, kind: SettingKind) -> Result<Option<Bytes>> {
    view.get(TABLE, &key(bucket, kind))
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1::{Cors, cors::Rule};

    use super::*;
    use crate::tables::test_support::check_example;

    #[test]
    fn matches_documented_examples() {
        let rule = Rule { origins: vec!["*".into()], methods: vec!["GET".into()], ..Rule::default() };
        check_example(&Cors { rules: vec![rule] }, "cors");
    }

    #[test]
    fn row_key_encodes_bucket_and_kind() {
        let key = key(BucketId(7), SettingKind::Policy);
        assert_eq!(split(&key).unwrap(), (BucketId(7), SettingKind::Policy));
        assert!(first_key(BucketId(7)) < key && key < first_key(BucketId(8)));
        assert!(split(&key[..8]).is_err());
    }
}
