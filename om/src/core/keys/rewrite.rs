//! Rewrites: a key's data moves to blocks with another replication, and the object stays the same.
//!
//! The key keeps its generation, which is also its version ID and identifies its content. Readers that look the key up
//! again therefore continue in the new blocks. The new data is never inline, because inline values are stored by
//! generation and a snapshot may still need the old value.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::condition::key_not_found;
use crate::core::CoreError;
use crate::core::command::RewriteKey;
use crate::core::directories::path::{Entry, find_object};
use crate::core::grants::claim::claim;
use crate::core::multipart::index::PartStart;
use crate::core::snapshots::snapshot::check_writable;
use crate::core::transaction::Tx;
use crate::core::versions::{object_lock, version};
use crate::tables::key::{self, KeyRow};
use crate::tables::part::{self, PartRow};
use crate::tables::upload::UploadId;
use crate::tables::{corrupt, decode, encode};

/// Replaces the data of a key's current version with a copy.
pub(crate) fn rewrite(tx: &mut Tx<'_>, rewrite: RewriteKey) -> Result<Op, CoreError> {
    let RewriteKey { holder, address, key: name, generation, replication, blocks, grants } = rewrite;
    let bucket = tx.bucket(&address)?;
    let id = BucketId(bucket.id);
    check_writable(&bucket, name.as_bytes())?;
    let Entry { location, row: old } =
        find_object(tx.view, &bucket, name.as_bytes(), None)?.ok_or_else(|| key_not_found(&name))?;
    let rejected = |code, reason: &str| CoreError::from(Error::new(code, format!("cannot rewrite `{name}`: {reason}")));
    if old.directory != 0 {
        return Err(rejected(ErrorCode::NotAFile, "it is a directory"));
    }
    if old.client_generation() != generation {
        return Err(rejected(ErrorCode::KeyChanged, "it was changed while its data was copied"));
    }
    if old.lease != 0 {
        return Err(rejected(ErrorCode::LeaseHeld, "it is open for writing"));
    }
    // The OM cannot verify that the new blocks hold the same bytes, so a lock forbids a rewrite as it forbids a delete.
    object_lock::check_delete(tx, &old, false).map_err(|error| rejected(error.code, &error.message))?;
    claim(tx, holder, replication, &grants, &blocks, old.length)?;

    // After an append, a key is no longer a multipart object and does not need its parts.
    let (mut slices, upload) = if old.upload.is_empty() || old.etag_parts == 0 {
        (key::slices(&blocks, old.length), Bytes::new())
    } else {
        (Vec::new(), copy_parts(tx, id, &old, &blocks)?)
    };
    tx.mark_committed(&mut slices);
    tx.retire_entry(id, &location, &old)?;
    let row = KeyRow {
        since: tx.stamp.sequence,
        replication: key::replication_number(replication),
        slices,
        upload,
        inline_replicas: 0,
        inline_crc32c: None,
        snapshot_slice_bound: 0,
        spilled_slices: 0,
        ..old
    };
    tx.put_entry(id, &location, &row)?;
    let version = version::id_string(&bucket, &row);
    Ok(Op::KeyCommitted(om::KeyCommitted { generation, modified_ms: row.modified_ms, replaced: true, version }))
}

/// Stores the parts of a multipart object again with new blocks, and returns the upload ID of the new rows. The old
/// rows stay unchanged, because they own the old blocks.
fn copy_parts(tx: &mut Tx<'_>, bucket: BucketId, old: &KeyRow, mut blocks: &[Block]) -> Result<Bytes, CoreError> {
    let from =
        UploadId::from_slice(&old.upload).ok_or_else(|| corrupt(key::TABLE, "upload id is not 16 bytes long"))?;
    let to = UploadId::new(tx.stamp.sequence, 0);
    let (view, mut copied) = (tx.view, Vec::new());
    for entry in view.scan_prefix(part::TABLE, &part::prefix(bucket, from), Bound::Unbounded)? {
        let (row_key, value) = entry?;
        let number = part::split(&row_key)?.2;
        let row: PartRow = decode(part::TABLE, value)?;
        let (mut count, mut length) = (0, 0);
        while let Some(block) = blocks.get(count).filter(|_| length < row.length) {
            (count, length) = (count + 1, length + block.length);
        }
        if length != row.length {
            return Err(Error::invalid(format!("part {number} does not end at the end of a block")).into());
        }
        let (own, rest) = blocks.split_at(count);
        blocks = rest;
        let mut row = PartRow { slices: key::slices(own, length), ..row };
        tx.mark_committed(&mut row.slices);
        tx.batch.put(part::TABLE, part::key(bucket, to, number).to_vec(), encode(&row));
        copied.push((number, row));
    }
    tx.index_parts(
        (bucket, to),
        old.generation,
        PartStart::default(),
        copied.iter().map(|(number, row)| (*number, row)),
    );
    if !blocks.is_empty() {
        return Err(corrupt(key::TABLE, "part lengths do not add up to the key's length").into());
    }
    Ok(Bytes::copy_from_slice(&to.0))
}
