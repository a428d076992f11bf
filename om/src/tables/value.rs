//! The data of inline objects. It has its own table, so that listings and stat calls do not read these large values.
//!
//! `value`: bucket id ‖ generation → data.
//!
//! The row key contains the generation instead of the key name, so a reader that has a key's row always finds the data
//! that belongs to that row.

use bytes::Bytes;
use ozone_common::checksum::crc32c;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

use super::corrupt;
use super::key::KeyRow;

/// The table of inline values.
pub const TABLE: Table = Table("value");

/// Returns the row key of an inline value.
pub fn key(bucket: BucketId, generation: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&bucket.get().to_be_bytes());
    key[8..].copy_from_slice(&generation.to_be_bytes());
    key
}

/// Returns the verified inline value of a key row with its CRC32C, or `None` if the key's bytes are not inline.
///
/// # Errors
/// `Corrupt` if the value is missing or does not match the row's length and checksum.
pub fn get(view: &dyn Read, bucket: BucketId, row: &KeyRow) -> Result<Option<(Bytes, u32)>> {
    if !row.is_inline() {
        return Ok(None);
    }
    let bytes = view
        .get(TABLE, &key(bucket, row.identity.generation))?
        .filter(|bytes| bytes.len() as u64 == row.content.length);
    let bytes = bytes.ok_or_else(|| corrupt(TABLE, "an inline value is missing or has the wrong length"))?;
    let crc = crc32c(&bytes);
    if row.content.inline_crc32c.is_some_and(|stored| stored != crc) {
        return Err(corrupt(TABLE, "an inline value does not match the checksum in its key's row"));
    }
    Ok(Some((bytes, crc)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;
    use ozone_kvstore::mem::MemStore;
    use ozone_kvstore::{Batch, Store};

    use super::*;
    use crate::tables::key::{Content, Identity};

    #[test]
    fn verifies_value_against_its_row_with_optional_checksum() {
        let store = MemStore::new(Arc::new(MemDisk::new()), crate::tables::TABLES);
        let (bucket, crc) = (BucketId(7), crc32c(b"hello"));
        let mut batch = Batch::new();
        batch.put(TABLE, key(bucket, 1).to_vec(), &b"hello"[..]);
        batch.put(TABLE, key(bucket, 2).to_vec(), &b"hellO"[..]);
        store.write(&batch).unwrap();
        let read = |generation, inline_crc32c| {
            get(
                &store,
                bucket,
                &KeyRow {
                    identity: Identity { generation, ..Identity::default() },
                    content: Content { length: 5, inline_replicas: 3, inline_crc32c, ..Content::default() },
                    ..KeyRow::default()
                },
            )
        };
        assert_eq!(read(1, Some(crc)).unwrap(), Some(("hello".into(), crc)));
        assert_eq!(read(1, None).unwrap(), Some(("hello".into(), crc)));
        for generation in [2, 3] {
            assert!(matches!(read(generation, Some(crc)), Err(ozone_kvstore::Error::Corrupt { .. })), "{generation}");
        }
    }
}
