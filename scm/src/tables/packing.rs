//! Which containers of small blocks were packed into others, or are being, and what was deleted of them since.

use std::ops::Bound;

use ozone_common::id::ContainerId;
use ozone_kvstore::{Batch, Direction, Read, Result, Table};
use prost::Message;

use super::deleted_block::{self, Range};
use super::{corrupt, number};

/// Container id (8 bytes), as the ids of the blocks name it → [`Packing`].
pub const PACKINGS: Table = Table("packing");
/// Container id (8 bytes) ‖ delete transaction (8 bytes) → ranges of its blocks.
pub const PACKED_DELETES: Table = Table("packed_delete");

/// Where the blocks of a container are, and are to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Packing {
    /// The container that their ids name.
    pub container: ContainerId,
    /// The one that they are read from; none while that is the same.
    pub packed: Option<ContainerId>,
    /// The one that is being filled with them.
    pub next: Option<ContainerId>,
    /// All of them are written to `next`.
    pub is_written: bool,
    /// What was deleted up to this transaction is not in `next`.
    pub without: u64,
    /// Blocks deleted since it began to be filled, used or not; without `next`, since `packed` did.
    pub deleted: u32,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint64, tag = "1")]
    packed: u64,
    #[prost(uint64, tag = "2")]
    next: u64,
    #[prost(bool, tag = "3")]
    is_written: bool,
    #[prost(uint64, tag = "4")]
    without: u64,
    #[prost(uint32, tag = "5")]
    deleted: u32,
}

impl Packing {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let number = |id: Option<ContainerId>| id.map_or(0, ContainerId::get);
        let (packed, next) = (number(self.packed), number(self.next));
        let Self { is_written, without, deleted, .. } = *self;
        Stored { packed, next, is_written, without, deleted }.encode_to_vec()
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self> {
        let container = ContainerId::new(number(PACKINGS, key)?).ok_or_else(|| corrupt(PACKINGS, "container id"))?;
        let Stored { packed, next, is_written, without, deleted } =
            Stored::decode(value).map_err(|e| corrupt(PACKINGS, e))?;
        let (packed, next) = (ContainerId::new(packed), ContainerId::new(next));
        Ok(Self { container, packed, next, is_written, without, deleted })
    }

    pub(crate) fn put(&self, batch: &mut Batch) {
        batch.put(PACKINGS, self.container.get().to_be_bytes().to_vec(), self.encode());
    }

    /// Notes blocks that were deleted.
    pub(crate) fn note_delete(&self, batch: &mut Batch, transaction: u64, ranges: &[Range]) {
        let value = deleted_block::encode_ranges(self.container, ranges);
        batch.put(PACKED_DELETES, delete_key(self.container, transaction), value);
        Self { deleted: self.deleted.saturating_add(count(ranges)), ..*self }.put(batch);
    }
}

/// That of one container, if there is any.
pub fn get(view: &dyn Read, container: ContainerId) -> Result<Option<Packing>> {
    let key = container.get().to_be_bytes();
    view.get(PACKINGS, &key)?.map(|value| Packing::decode(&key, &value)).transpose()
}

/// All of them, by container.
pub fn all(view: &dyn Read) -> Result<Vec<Packing>> {
    let rows = view.scan_prefix(PACKINGS, b"", Bound::Unbounded)?;
    rows.map(|row| row.and_then(|(key, value)| Packing::decode(&key, &value))).collect()
}

/// Returns at most `limit` packings after a container, in order.
pub fn page(view: &dyn Read, after: Option<ContainerId>, limit: usize) -> Result<Vec<Packing>> {
    let key = after.map_or(0, ContainerId::get).to_be_bytes();
    let rows = view.scan(PACKINGS, Bound::Excluded(&key), Bound::Unbounded, Direction::Forward)?;
    rows.take(limit).map(|row| row.and_then(|(key, value)| Packing::decode(&key, &value))).collect()
}

/// Blocks in ranges that do not overlap.
pub(crate) fn count(ranges: &[Range]) -> u32 {
    ranges.iter().fold(0, |sum, range| sum.saturating_add(range.count))
}

fn delete_key(container: ContainerId, transaction: u64) -> Vec<u8> {
    [container.get().to_be_bytes(), transaction.to_be_bytes()].concat()
}

/// The container's blocks are to be found nowhere else any more, or were deleted in it, too: what is noted of them goes.
pub(crate) fn remove(batch: &mut Batch, container: ContainerId) {
    batch.delete(PACKINGS, container.get().to_be_bytes().to_vec());
    forget_deletes(batch, container, u64::MAX - 1);
}

/// Forgets what was deleted up to a transaction.
pub(crate) fn forget_deletes(batch: &mut Batch, container: ContainerId, up_to: u64) {
    batch.delete_range(PACKED_DELETES, delete_key(container, 0), delete_key(container, up_to + 1));
}

/// Blocks of a container that were deleted since it is being packed: ranges in order, those that touch as one, and the last transaction.
pub fn deleted(view: &dyn Read, container: ContainerId) -> Result<(Vec<Range>, u64)> {
    let (start, end) = (delete_key(container, 0), delete_key(container, u64::MAX));
    let rows = view.scan(PACKED_DELETES, Bound::Included(&start), Bound::Included(&end), Direction::Forward)?;
    let (mut all, mut last) = (Vec::new(), 0);
    for row in rows {
        let (key, value) = row?;
        last = number(PACKED_DELETES, key.get(8..).unwrap_or_default())?;
        all.extend(deleted_block::decode_ranges(PACKED_DELETES, &value)?);
    }
    all.sort_unstable_by_key(|range| range.first);
    let mut joined: Vec<Range> = Vec::new();
    for range in all {
        match joined.last_mut() {
            Some(before) if before.first + before.count >= range.first => {
                before.count = before.count.max(range.first + range.count - before.first);
            }
            _ => joined.push(range),
        }
    }
    Ok((joined, last))
}
