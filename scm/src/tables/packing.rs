//! Records the containers whose small blocks have been or are being packed, and the blocks deleted since packing began.

use std::ops::Bound;

use ozone_common::id::ContainerId;
use ozone_kvstore::{Batch, Direction, Read, Result, Table};
use prost::Message;

use super::container::Container;
use super::deleted_block::{self, Range};
use super::{corrupt, decode_u64};

/// ID of the original container (8 bytes) → [`Packing`].
pub const PACKINGS: Table = Table("packing");
/// ID of the original container (8 bytes) ‖ delete transaction (8 bytes) → the deleted block ranges.
pub const PACKED_DELETES: Table = Table("packed_delete");

/// The current and the next location of a container's small blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Packing {
    /// The original container, which the block IDs refer to.
    pub container: ContainerId,
    /// The packed container that serves reads; `None` while the original container still does.
    pub packed: Option<ContainerId>,
    /// The packed container that is being written, if a packing is in progress.
    pub next: Option<ContainerId>,
    /// Whether all blocks have been written to `next`.
    pub is_written: bool,
    /// Blocks deleted up to this transaction are left out of `next`.
    pub excluded_through: u64,
    /// Number of blocks deleted since the packing into `next` began, or into `packed` if there is no `next`. Includes
    /// block IDs that were never written.
    pub deleted: u32,
    /// The earliest time of a delete whose blocks may still be stored, in UTC milliseconds; 0 if there is no such
    /// delete, or its time is unknown.
    pub deleted_since_ms: u64,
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
    excluded_through: u64,
    #[prost(uint32, tag = "5")]
    deleted: u32,
    #[prost(uint64, tag = "6")]
    deleted_since_ms: u64,
}

impl Packing {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let raw_id = |id: Option<ContainerId>| id.map_or(0, ContainerId::get);
        let packed = raw_id(self.packed);
        let next = raw_id(self.next);
        let Self { is_written, excluded_through: without, deleted, deleted_since_ms, .. } = *self;
        Stored { packed, next, is_written, excluded_through: without, deleted, deleted_since_ms }.encode_to_vec()
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self> {
        let container =
            ContainerId::new(decode_u64(PACKINGS, key)?).ok_or_else(|| corrupt(PACKINGS, "invalid container ID"))?;
        let Stored { packed, next, is_written, excluded_through: without, deleted, deleted_since_ms } =
            Stored::decode(value).map_err(|e| corrupt(PACKINGS, e))?;
        let packed = ContainerId::new(packed);
        let next = ContainerId::new(next);
        Ok(Self { container, packed, next, is_written, excluded_through: without, deleted, deleted_since_ms })
    }

    pub(crate) fn put(&self, batch: &mut Batch) {
        batch.put(PACKINGS, self.container.get().to_be_bytes().to_vec(), self.encode());
    }

    /// Returns the earliest time of a delete whose blocks `packed` may still store, if there is such a delete.
    pub(crate) fn oldest_delete_ms(&self, packed: &Container) -> Option<u64> {
        match self.deleted_since_ms {
            // Older releases and adoptions do not record the time.
            0 => (self.deleted > 0).then_some(packed.opened_ms),
            since_ms => Some(since_ms),
        }
    }

    /// Records the blocks that a transaction deleted at `now_ms`.
    pub(crate) fn record_delete(&self, batch: &mut Batch, transaction: u64, ranges: &[Range], now_ms: u64) {
        put_delete(batch, self.container, transaction, ranges);
        let is_first = self.deleted == 0 && self.deleted_since_ms == 0;
        let deleted_since_ms = if is_first { now_ms } else { self.deleted_since_ms };
        Self { deleted: self.deleted.saturating_add(count_blocks(ranges)), deleted_since_ms, ..*self }.put(batch);
    }
}

/// Records the blocks of an original container that a transaction deleted.
pub(crate) fn put_delete(batch: &mut Batch, container: ContainerId, transaction: u64, ranges: &[Range]) {
    batch.put(PACKED_DELETES, delete_key(container, transaction), deleted_block::encode_ranges(container, ranges));
}

/// Decodes a value of [`PACKED_DELETES`].
pub fn decode_delete(value: &[u8]) -> Result<Vec<Range>> {
    deleted_block::decode_ranges(PACKED_DELETES, value)
}

/// Returns the packing of an original container, if it has one.
pub fn get(view: &dyn Read, container: ContainerId) -> Result<Option<Packing>> {
    let key = container.get().to_be_bytes();
    view.get(PACKINGS, &key)?.map(|value| Packing::decode(&key, &value)).transpose()
}

/// Returns the packing to which a packed container belongs. This takes a search.
pub(crate) fn of_packed(view: &dyn Read, packed: ContainerId) -> Result<Option<Packing>> {
    // A packed container is usually opened soon after its original, so search backwards from its ID.
    let end = packed.get().to_be_bytes();
    for row in view.scan(PACKINGS, Bound::Unbounded, Bound::Excluded(&end), Direction::Reverse)? {
        let (key, value) = row?;
        let packing = Packing::decode(&key, &value)?;
        if [packing.packed, packing.next].contains(&Some(packed)) {
            return Ok(Some(packing));
        }
    }
    Ok(None)
}

/// Returns all packings, in container ID order.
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

/// Returns the number of blocks in `ranges`, which must not overlap.
pub(crate) fn count_blocks(ranges: &[Range]) -> u32 {
    ranges.iter().fold(0, |sum, range| sum.saturating_add(range.count))
}

fn delete_key(container: ContainerId, transaction: u64) -> Vec<u8> {
    [container.get().to_be_bytes(), transaction.to_be_bytes()].concat()
}

/// Removes a container's packing and its recorded deletes. They are obsolete once the packed container is deleted, or
/// if the blocks stay in the original container, which applies deletes itself.
pub(crate) fn remove(batch: &mut Batch, container: ContainerId) {
    batch.delete(PACKINGS, container.get().to_be_bytes().to_vec());
    forget_deletes(batch, container, u64::MAX - 1);
}

/// Removes the recorded deletes up to and including transaction `up_to`.
pub(crate) fn forget_deletes(batch: &mut Batch, container: ContainerId, up_to: u64) {
    batch.delete_range(PACKED_DELETES, delete_key(container, 0), delete_key(container, up_to + 1));
}

/// Returns a container's recorded deletes as sorted ranges, with adjacent ranges merged, and the last of their
/// transactions.
pub fn deleted_ranges(view: &dyn Read, container: ContainerId) -> Result<(Vec<Range>, u64)> {
    let (start, end) = (delete_key(container, 0), delete_key(container, u64::MAX));
    let rows = view.scan(PACKED_DELETES, Bound::Included(&start), Bound::Included(&end), Direction::Forward)?;
    let mut all = Vec::new();
    let mut last = 0;
    for row in rows {
        let (key, value) = row?;
        last = decode_u64(PACKED_DELETES, key.get(8..).unwrap_or_default())?;
        all.extend(decode_delete(&value)?);
    }
    all.sort_unstable_by_key(|range| range.first);
    let mut merged: Vec<Range> = Vec::new();
    for range in all {
        match merged.last_mut() {
            Some(previous) if previous.first + previous.count >= range.first => {
                previous.count = previous.count.max(range.first + range.count - previous.first);
            }
            _ => merged.push(range),
        }
    }
    Ok((merged, last))
}
