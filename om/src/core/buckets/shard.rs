//! Shards: parts of the namespace that can each move to a group of their own one day. Today one group has all of them.
//!
//! A bucket belongs to one shard for ever: its id names it, and every row below the bucket begins with that id. So a shard is one range of
//! each of those tables. Volumes, names of buckets, grants and secrets belong to none.

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::Stop;
use crate::core::transaction::Tx;
use crate::tables::meta::{self, Fact};

/// LIMIT: as many as the id of a bucket can name.
const SHARDS_MAX: u64 = 1 << 16;

/// Which shards there are: 0 and those after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ShardMap {
    shards: u64,
}

impl ShardMap {
    /// Reads it; a new namespace has one shard.
    ///
    /// # Errors
    /// Where the row cannot be read.
    pub fn read(view: &dyn Read) -> ozone_kvstore::Result<Self> {
        Ok(Self { shards: meta::get(view, Fact::Shards)?.max(1) })
    }

    /// Grows with every change, since shards are only ever added. Never 0.
    pub const fn version(self) -> u64 {
        self.shards
    }

    /// The id of the bucket that command `sequence` makes. Buckets take turns.
    pub const fn new_bucket(self, sequence: u64) -> BucketId {
        BucketId::in_shard((sequence % self.shards) as u16, sequence)
    }

    /// As clients get it.
    pub fn describe(self) -> Op {
        Op::ShardMap(om::ShardMap { version: self.version(), shards: self.shards as u32 })
    }
}

/// Adds a shard, which new buckets use too.
pub(crate) fn add(tx: &mut Tx<'_>) -> Result<Op, Stop> {
    let ShardMap { shards } = ShardMap::read(tx.view)?;
    if shards >= SHARDS_MAX {
        return Err(
            Error::new(ErrorCode::InvalidArgument, format!("there are {shards} shards; that is the most")).into()
        );
    }
    let map = ShardMap { shards: shards + 1 };
    meta::put(&mut tx.batch, Fact::Shards, map.shards);
    Ok(map.describe())
}
