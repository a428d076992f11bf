//! One block's rows in the index, made anew from its records.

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

/// Has the index say of a final block of a closed replica what its records say. False where it does, or where there is nothing to say it by: then the records are damaged.
/// Nobody moves records meanwhile.
///
/// # Errors
/// `VolumeFailed`.
pub(crate) fn mend(volume: &DiskVolume, replica: &Replica, block: BlockId) -> Result<bool, Error> {
    // The block's rows alone, as if nothing else had ever been here.
    let aside = Index::new(Arc::new(MemStore::new(volume.disk.clone(), TABLES)));
    let copy = Arc::new(replica.copy_on(volume.number, replica.dir.clone()));
    // What has nothing live was written again elsewhere.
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
        // Payload is looked at by who asked.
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
