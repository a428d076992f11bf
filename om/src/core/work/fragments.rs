//! Finds the erasure-coded files that take too much space because their writer has synced them often.
//!
//! Each sync ends a block, and the last stripe of a block has the parity of a whole cell however short it is. A gateway
//! must also sync when Hadoop's client pauses, because that cannot be told from a flush.

use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::scheme::Scheme;

use crate::tables::key::KeyRow;

/// The percentage by which a file must exceed the size of its copy. Together with the copy's own last stripes, that
/// keeps every large file within 10 % of its code's ratio.
const EXCESS_PERCENT_MIN: u64 = 8;
/// The bytes that a copy must save at least.
const EXCESS_MIN: u64 = 1 << 20;

/// Returns the bytes of parity, or of further replicas, that a block of `length` bytes takes.
fn parity(scheme: Scheme, length: u64) -> u64 {
    let stripe = scheme.stripe_size() as u64;
    let cell = scheme.cell_size() as u64;
    let shard = match length <= SMALL_BLOCK_MAX as u64 {
        true => length,
        false => length / stripe * cell + (length % stripe).min(cell),
    };
    shard * scheme.code().parity() as u64
}

/// Returns whether a current key is a closed file that is worth copying. The copy never is, because nothing has been
/// appended to it.
pub(super) fn is_fragmented(row: &KeyRow) -> bool {
    if row.is_open()
        || row.identity.last_lease == 0
        || row.content.appended <= row.content.rewritten
        || row.content.slices.len() < 2
    {
        return false;
    }
    let Some(scheme) = row.replication().scheme() else { return false };
    let lengths = row.content.slices.iter().map(|slice| slice.sealed_length);
    // The row has only the number and the total length of the blocks that were moved to part rows.
    let spilled = u64::from(row.content.spilled_slices);
    let average = row.content.length.saturating_sub(lengths.clone().sum()).checked_div(spilled).unwrap_or(0);
    let stored = lengths.map(|length| parity(scheme, length)).sum::<u64>() + spilled * parity(scheme, average);
    let needed = parity(scheme, row.content.length);
    stored.saturating_sub(needed) >= EXCESS_MIN.max((row.content.length + needed) / 100 * EXCESS_PERCENT_MIN)
}
