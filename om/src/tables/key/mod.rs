//! The table of keys and directories. A key's row is the authoritative record of its length, blocks and checksums.
//!
//! `key`: bucket id ‖ key name → [`KeyRow`].
//!
//! Rows are in listing order. The row of a small file takes about 50 bytes, because defaults are omitted: a single
//! block has the key's length, the owner defaults to the bucket's, and common content types are stored as numbers.

mod attributes;
mod content;
mod encoding;
mod identity;
mod metadata;
mod object_meta;
mod origin;
mod row;
mod slice;
mod transitions;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Result, Table};

pub use self::attributes::{AttributesRow, ExtendedRow};
pub use self::content::Content;
pub use self::identity::Identity;
pub use self::metadata::Metadata;
pub use self::object_meta::{
    CONTENT_TYPES, ChecksumRow, EncryptionRow, LockRow, MetaRow, Pair, SegmentRow, pack_meta, to_map, to_pairs,
    unpack_meta,
};
pub use self::origin::Origin;
pub use self::row::KeyRow;
pub use self::slice::{Slice, blocks, compact};
pub use self::transitions::Placement;

/// The table of keys and directories.
pub const TABLE: Table = Table("key");

/// Returns the number under which rows store a replication.
pub fn replication_number(replication: Replication) -> u32 {
    match replication {
        Replication::THREE => 0,
        other => other.number(),
    }
}

/// Returns the replication for a number stored in a row.
pub fn replication_of(number: u32) -> Replication {
    match number {
        0 => Replication::THREE,
        other => Replication::from_number(other).unwrap_or_default(),
    }
}

/// Returns the row key of a key.
pub fn key(bucket: BucketId, key: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(8 + key.len());
    out.extend_from_slice(&bucket.get().to_be_bytes());
    out.extend_from_slice(key);
    out.into()
}

/// Splits a row key into its bucket id and key name.
pub fn split(row: &[u8]) -> Result<(BucketId, &[u8])> {
    super::split_u64(TABLE, row).map(|(bucket, key)| (BucketId(bucket), key))
}

/// Reads a key's row.
pub fn get(view: &dyn Read, bucket: BucketId, name: &[u8]) -> Result<Option<KeyRow>> {
    super::get(view, TABLE, &key(bucket, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn order_is_by_bucket_then_key(a in (0..3u64, proptest::collection::vec(any::<u8>(), 1..5)), b in (0..3u64, proptest::collection::vec(any::<u8>(), 1..5))) {
            let (ka, kb) = (key(BucketId(a.0), &a.1), key(BucketId(b.0), &b.1));
            prop_assert_eq!(ka.cmp(&kb), a.cmp(&b));
            prop_assert_eq!(split(&ka).unwrap(), (BucketId(a.0), a.1.as_slice()));
        }
    }
}
