//! Rebuilds the index rows of one block from its records.

use std::sync::Arc;

use ozone_common::Error;
use ozone_common::id::BlockId;
use ozone_kvstore::mem::MemStore;

use super::replay::Ends;
use crate::format::record::{Header, Kind};
use crate::format::row::TABLES;
use crate::index::Index;
use crate::replica_state::Replica;
use crate::segment::scan::{Expected, scan};
use crate::volume::DiskVolume;

/// Rebuilds the index rows of a final block in a closed replica from the block's records. The caller must ensure that
/// no records move in the meantime.
///
/// Returns false if the rows already match the records, or if the records do not form a final block. In both cases, any
/// corruption is in the records.
///
/// # Errors
/// `VolumeFailed` if the disk or the index fails.
pub(crate) fn mend(volume: &DiskVolume, replica: &Replica, block: BlockId) -> Result<bool, Error> {
    // Replay only this block's records into an empty, temporary index.
    let aside = Index::new(Arc::new(MemStore::new(volume.disk.clone(), TABLES)));
    let copy = Arc::new(replica.copy_on(volume.number, replica.dir.clone()));
    // Skip segments without live bytes, because compaction has rewritten their records elsewhere.
    let mut segments = replica.totals.lock().segments.clone();
    segments.retain(|_, segment| segment.row.live > 0);
    copy.totals.lock().segments.clone_from(&segments);
    let is_of_block = |header: &Header| {
        let count = if header.kind == Kind::Tombstone { header.length } else { 1 };
        (header.block.get()..header.block.get() + u64::from(count)).contains(&block.get())
    };
    let mut ends = Ends::default();
    let mut edit = aside.edit();
    for (number, segment) in segments {
        let failed = |error| volume.access_error("read a segment", &error);
        let file = volume.files.get(replica, number, segment.paged).map_err(failed)?;
        let expected = Expected { container: replica.id, segment: number, paged: segment.paged };
        // Skip payload verification, which is left to the caller.
        let found = scan::<std::io::Error>(&*file, expected, 0, |_| Ok(true)).map_err(failed)?;
        for header in found.records.into_iter().filter(is_of_block) {
            if header.kind.has_payload() {
                edit.replay(&copy, &header)?;
            } else {
                ends.add(header);
            }
        }
    }
    for header in ends.in_order() {
        edit.replay(&copy, &header)?;
    }
    edit.commit()?;
    let Some(row) = aside.block(block)?.filter(|row| row.is_final) else { return Ok(false) };
    volume.index.edit().mend(block, row, &aside.pieces(block)?)
}
