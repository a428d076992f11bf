//! Rebuilds the index rows of one block from its records.

use std::sync::Arc;

use ozone_common::Error;
use ozone_common::id::BlockId;
use ozone_kvstore::mem::MemStore;

use super::replay::DeferredRecords;
use crate::format::record::{Header, Kind};
use crate::format::row::TABLES;
use crate::index::Index;
use crate::replica_state::Replica;
use crate::segment::scan::{ExpectedSegment, scan_headers};
use crate::volume::DiskVolume;

/// Rebuilds the index rows of a final block in a closed replica from the block's records. The caller must ensure that
/// no records move in the meantime.
///
/// Returns false if the rows already match the records, or if the records do not form a final block. In both cases, any
/// corruption is in the records.
///
/// # Errors
/// `VolumeFailed` if the disk or the index fails.
pub(crate) fn repair_block_rows(volume: &DiskVolume, replica: &Replica, block: BlockId) -> Result<bool, Error> {
    // Replay only this block's records into an empty, temporary index.
    let scratch_index = Index::new(Arc::new(MemStore::new(volume.disk.clone(), TABLES)));
    let scratch_replica = Arc::new(replica.new_copy_target(volume.number, replica.dir.clone()));
    // Skip segments without live bytes, because compaction has rewritten their records elsewhere.
    let mut segments = replica.totals.lock().segments.clone();
    segments.retain(|_, segment| segment.row.live > 0);
    scratch_replica.totals.lock().segments.clone_from(&segments);
    let applies_to_block = |header: &Header| {
        let count = if header.kind == Kind::Tombstone { header.length } else { 1 };
        (header.block.get()..header.block.get() + u64::from(count)).contains(&block.get())
    };
    let mut deferred = DeferredRecords::default();
    let mut edit = scratch_index.edit();
    for (number, segment) in segments {
        let read_error = |error| volume.io_error("read a segment", &error);
        let file = volume.files.get(replica, number, segment.paged).map_err(read_error)?;
        let expected = ExpectedSegment { container: replica.id, segment: number, paged: segment.paged };
        // The caller verifies the payloads.
        for header in scan_headers(&*file, expected).map_err(read_error)?.into_iter().filter(applies_to_block) {
            if header.kind.has_payload() {
                edit.replay(&scratch_replica, &header)?;
            } else {
                deferred.add(header);
            }
        }
    }
    for header in deferred.drain_in_order() {
        edit.replay(&scratch_replica, &header)?;
    }
    edit.commit()?;
    let Some(row) = scratch_index.block(block)?.filter(|row| row.is_final) else { return Ok(false) };
    volume.index.edit().repair(block, row, &scratch_index.chunks(block)?)
}
