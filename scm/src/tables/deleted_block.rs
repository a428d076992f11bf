//! The deletion log: blocks that the OM freed and that not every member has deleted yet.

use std::ops::Bound;

use ozone_common::id::ContainerId;
use ozone_kvstore::{Batch, Direction, Read, Result, Table};
use prost::Message;

use super::{corrupt, decode_u64};

/// Transaction (8 bytes) → [`Deletion`].
pub const DELETED_BLOCKS: Table = Table("deleted_block");

/// Consecutive blocks of one container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    /// Local ID of the first block.
    pub first: u32,
    /// Number of blocks.
    pub count: u32,
}

/// A delete transaction: the blocks of one delete request from the OM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deletion {
    /// The transaction number, which increases in the order in which requests are accepted.
    pub transaction: u64,
    /// The block ranges to delete, by container. Each container appears once.
    pub containers: Vec<(ContainerId, Vec<Range>)>,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(message, repeated, tag = "1")]
    containers: Vec<StoredContainer>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredContainer {
    #[prost(uint64, tag = "1")]
    container: u64,
    /// Pairs of first local ID and count, flattened.
    #[prost(uint32, repeated, tag = "2")]
    ranges: Vec<u32>,
}

impl StoredContainer {
    fn new(container: ContainerId, ranges: &[Range]) -> Self {
        let ranges = ranges.iter().flat_map(|range| [range.first, range.count]).collect();
        Self { container: container.get(), ranges }
    }

    fn ranges(&self, table: Table) -> Result<Vec<Range>> {
        let (pairs, odd) = self.ranges.as_chunks::<2>();
        if !odd.is_empty() {
            return Err(corrupt(table, "the range list has an odd number of values"));
        }
        Ok(pairs.iter().map(|[first, count]| Range { first: *first, count: *count }).collect())
    }
}

/// Encodes the block ranges of one container as a value for another table.
pub(super) fn encode_ranges(container: ContainerId, ranges: &[Range]) -> Vec<u8> {
    StoredContainer::new(container, ranges).encode_to_vec()
}

pub(super) fn decode_ranges(table: Table, value: &[u8]) -> Result<Vec<Range>> {
    StoredContainer::decode(value).map_err(|e| corrupt(table, e))?.ranges(table)
}

impl Deletion {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let containers = self.containers.iter().map(|(container, ranges)| StoredContainer::new(*container, ranges));
        Stored { containers: containers.collect() }.encode_to_vec()
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self> {
        let stored = Stored::decode(value).map_err(|e| corrupt(DELETED_BLOCKS, e))?;
        let decode_container = |stored: StoredContainer| {
            let id =
                ContainerId::new(stored.container).ok_or_else(|| corrupt(DELETED_BLOCKS, "invalid container ID"))?;
            Ok((id, stored.ranges(DELETED_BLOCKS)?))
        };
        Ok(Self {
            transaction: decode_u64(DELETED_BLOCKS, key)?,
            containers: stored.containers.into_iter().map(decode_container).collect::<Result<_>>()?,
        })
    }

    pub(crate) fn put(&self, batch: &mut Batch) {
        batch.put(DELETED_BLOCKS, self.transaction.to_be_bytes().to_vec(), self.encode());
    }
}

pub(crate) fn remove(batch: &mut Batch, transaction: u64) {
    batch.delete(DELETED_BLOCKS, transaction.to_be_bytes().to_vec());
}

/// Returns a delete transaction.
pub fn get(view: &dyn Read, transaction: u64) -> Result<Option<Deletion>> {
    let key = transaction.to_be_bytes();
    view.get(DELETED_BLOCKS, &key)?.map(|value| Deletion::decode(&key, &value)).transpose()
}

/// Returns the transactions after `after`, in order.
pub fn scan(view: &dyn Read, after: u64) -> Result<impl Iterator<Item = Result<Deletion>> + '_> {
    let key = after.to_be_bytes();
    let rows = view.scan(DELETED_BLOCKS, Bound::Excluded(&key), Bound::Unbounded, Direction::Forward)?;
    Ok(rows.map(|row| row.and_then(|(key, value)| Deletion::decode(&key, &value))))
}
