//! Plans a seal: validates it, and determines its response and the record to write, if any.

use std::sync::Arc;

use ozone_common::{Error, ErrorCode};

use crate::format::record::{Header, Kind};
use crate::format::row::{BlockLayout, BlockRow};
use crate::index::Index;
use crate::index::edit::splits_window;
use crate::replica_state::{Phase, Replica};
use crate::segment::read::{RecordReader, truncated_checksums};
use crate::types::Seal;
use crate::volume::DiskVolume;

/// The block length to respond with, and the record to write first. The writer thread fills in the record's location.
pub(super) type SealPlan = (u64, Option<Header>);

/// Validates a seal and builds its record. All earlier records of the block must already be applied.
///
/// # Errors
/// The same as [`crate::store::Store::seal`].
pub(super) fn plan(volume: &DiskVolume, replica: &Arc<Replica>, seal: &Seal) -> Result<SealPlan, Error> {
    let index: &Index = &volume.index;
    let block = seal.block;
    let missing =
        |reason: String| Err(Error::new(ErrorCode::BlockNotFound, format!("cannot seal block {block}: {reason}")));
    let stale = |reason: String| Err(Error::new(ErrorCode::StaleEpoch, format!("cannot seal block {block}: {reason}")));
    let row = match index.block(block)? {
        Some(row) => row,
        None if index.is_deleted(block)? => {
            return Err(Error::new(ErrorCode::BlockDeleted, format!("block {block} was deleted")));
        }
        None => BlockRow::EMPTY,
    };
    let stored_length = u64::from(row.length);
    let promised = row.promised.max(row.epoch);
    if promised > seal.epoch {
        return stale(format!("the seal's epoch {} is lower than the promised epoch {promised}", seal.epoch));
    }
    let length = seal.length.unwrap_or(stored_length);
    if row.is_final && row.epoch == seal.epoch {
        return match length == stored_length {
            true => Ok((stored_length, None)),
            false => stale(format!("it is already final at {stored_length} bytes under epoch {}", row.epoch)),
        };
    }
    if length > stored_length {
        return missing(format!("the seal's length is {length}, but this replica has only {stored_length} bytes"));
    }
    let phase = replica.state.lock().phase;
    if !row.is_final && phase >= Phase::Finishing {
        return missing(format!("container {} closed before the block was finished", replica.id));
    }
    if !row.is_final && seal.length.is_none() {
        if promised == seal.epoch && row != BlockRow::EMPTY {
            return Ok((stored_length, None));
        }
        return Ok((stored_length, Some(template(Kind::Promise, seal, 0, row.crc, None))));
    }
    make_durable(volume, replica, &row)?;
    let (crc, last_window) = if length == stored_length {
        // The length is unchanged, so keep the checksum of any earlier truncation.
        (row.crc, row.truncation.and_then(|cut| cut.last_window_crc))
    } else {
        let (crc, window) = truncated_checksums(&RecordReader { volume, replica }, block, &row, length as u32)?;
        (crc, splits_window(length).then_some(window))
    };
    Ok((length, Some(template(Kind::Seal, seal, length as u32, crc, last_window))))
}

/// Syncs the record of a single-record block if needed. The record may be in the other writer thread's segment, and may
/// not have been synced yet.
fn make_durable(volume: &DiskVolume, replica: &Arc<Replica>, row: &BlockRow) -> Result<(), Error> {
    let BlockLayout::Whole(location) = row.layout else { return Ok(()) };
    let segment = replica.totals.lock().segments.get(&location.segment).copied();
    let Some(segment) = segment.filter(|segment| segment.row.synced <= location.position) else { return Ok(()) };
    let file = volume.files.get(replica, location.segment, segment.paged);
    let synced = file.and_then(|file| file.sync_data());
    synced.map_err(|error| volume.error(format_args!("failed to sync a segment: {error}")))
}

fn template(kind: Kind, seal: &Seal, length: u32, block_crc: u32, last_window: Option<u32>) -> Header {
    Header {
        kind,
        paged: false,
        epoch: seal.epoch,
        block: seal.block,
        offset: 0,
        length,
        durable_to: 0,
        position: 0,
        segment: 0,
        block_crc,
        words: last_window.into_iter().collect(),
    }
}
