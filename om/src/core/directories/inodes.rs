//! Inode IDs: maintains the index of FSO buckets, and finds the current path of a file or directory by its ID.
//!
//! The command that creates, renames or removes an entry also updates its index row. Buckets that were created before
//! the index existed are indexed in the background. Nothing is indexed until the group has `Feature::InodeIndex`.

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::path::path_of;
use crate::core::maintenance::purge::next_rows;
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, ShardMap};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::{Feature, decode, inode};

impl Tx<'_> {
    /// Records that `row` is now stored under `name`. Does nothing in an OBS bucket.
    pub fn index_entry(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        if self.has(Feature::InodeIndex) && self.has_directories(bucket)? {
            inode::put(&mut self.batch, row.inode(), bucket, name);
        }
        Ok(())
    }

    /// Records that `row` was deleted or replaced. Does nothing in an OBS bucket.
    pub fn unindex_entry(&mut self, bucket: BucketId, row: &KeyRow) -> Result<(), CoreError> {
        if self.has(Feature::InodeIndex) && self.has_directories(bucket)? {
            inode::delete(&mut self.batch, row.inode());
        }
        Ok(())
    }
}

/// Returns the bucket and the current path of a file, a directory or a bucket's root.
///
/// # Errors
/// `KeyNotFound` if no entry has the ID, or the entry is in a deleted directory.
pub(crate) fn lookup(view: &dyn Read, id: u64) -> Result<om::InodeFound, CoreError> {
    let not_found = || Error::new(ErrorCode::KeyNotFound, format!("no file or directory has the inode ID {id}"));
    let (bucket, mut path) = match inode::get(view, id)? {
        Some((bucket_id, name)) => {
            let bucket = bucket::by_id(view, bucket_id)?.ok_or_else(not_found)?;
            (bucket_id, path_of(view, &bucket, &name)?.ok_or_else(not_found)?)
        }
        None => (find_root(view, id)?.ok_or_else(not_found)?, Vec::new()),
    };
    path.pop_if(|byte| *byte == b'/');
    let name = view.get(bucket::NAMES, &bucket::name_key(bucket))?.ok_or_else(not_found)?;
    let (volume, bucket) = bucket::split(&name)?;
    let address = om::BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() };
    Ok(om::InodeFound { bucket: Some(address), path: path.into() })
}

/// Returns the bucket whose root has the inode ID `id`. The ID omits the bucket's shard, so this tries each shard.
fn find_root(view: &dyn Read, id: u64) -> Result<Option<BucketId>, CoreError> {
    let Some(sequence) = ozone_proto::inode::root_sequence(id) else { return Ok(None) };
    for shard in ShardMap::read(view)?.shards() {
        let bucket = BucketId::in_shard(shard, sequence);
        if view.get(bucket::NAMES, &bucket::name_key(bucket))?.is_some() {
            return Ok(Some(bucket));
        }
    }
    Ok(None)
}

/// Returns whether the index may lack entries of the bucket.
pub(crate) fn is_unindexed(bucket: &BucketRow) -> bool {
    bucket.layout() == Layout::FileSystemOptimized && bucket.link.is_none() && !bucket.is_indexed
}

/// Returns the buckets that [`index_bucket`] has not finished.
pub(crate) fn unindexed_buckets(view: &dyn Read) -> Result<Vec<BucketId>, CoreError> {
    let mut found = Vec::new();
    for entry in view.scan(bucket::TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
        let row: BucketRow = decode(bucket::TABLE, entry?.1)?;
        found.extend(is_unindexed(&row).then_some(BucketId(row.id)));
    }
    Ok(found)
}

/// Checks that commands maintain the index.
///
/// # Errors
/// `NotSupported` until an admin finalizes the upgrade.
pub(crate) fn check_enabled(tx: &Tx<'_>) -> Result<Op, CoreError> {
    tx.require(Feature::InodeIndex, "the inode index")?;
    Ok(empty_response())
}

/// Adds the next `limit` entries of a bucket to the index. An entry that moves behind the scan is not missed, because
/// its rename indexes it.
///
/// # Errors
/// The same as [`check_enabled`].
pub(crate) fn index_bucket(tx: &mut Tx<'_>, id: BucketId, limit: usize) -> Result<Op, CoreError> {
    check_enabled(tx)?;
    let Some(mut bucket) = bucket::by_id(tx.view, id)?.filter(is_unindexed) else { return Ok(empty_response()) };
    let (rows, has_more) = next_rows(tx.view, key::TABLE, &key::key(id, b""), &bucket.index_cursor, limit)?;
    for (row_key, value) in rows {
        let row: KeyRow = decode(key::TABLE, value)?;
        inode::put(&mut tx.batch, row.inode(), id, key::split(&row_key)?.1);
        bucket.index_cursor = row_key;
    }
    if !has_more {
        bucket.is_indexed = true;
        bucket.index_cursor.clear();
    }
    tx.put_bucket(&bucket)?;
    Ok(empty_response())
}
