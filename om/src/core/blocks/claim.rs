//! Claims a writer's blocks for a key at commit. Each block must belong to a live grant of that writer, and can be
//! claimed only once.

use std::collections::BTreeMap;

use ozone_common::id::{BlockId, ClientId, GrantId};
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::Block;

use super::grant::get_held;
use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::tables::grant::{self, GrantRow};

/// LIMIT: blocks in one commit. An object of 5 TiB needs 20,480 blocks of 256 MiB.
pub const BLOCKS_PER_COMMIT_MAX: usize = 32_768;

/// Checks that `block` is in a live grant of `holder`, and is not yet committed.
///
/// # Errors
/// `GrantExpired` if `holder` has no such grant, or `InvalidBlock`.
pub(crate) fn check_unclaimed(tx: &Tx<'_>, holder: ClientId, grant: GrantId, block: u64) -> Result<(), CoreError> {
    let row = get_held(tx, grant, holder)?;
    let reason = match BlockId::new(block).and_then(|id| row.find(id)) {
        None => "is not in the writer's grant",
        Some((number, _)) if grant::get_used(tx.view, grant, (number / 64) as u8)? >> (number % 64) & 1 == 1 => {
            "is already committed to a key"
        }
        Some(_) => return Ok(()),
    };
    Err(Error::new(ErrorCode::InvalidBlock, format!("block {block:#x} {reason}")).into())
}

/// Validates `blocks`, whose lengths must add up to `length`, and marks them as used in their grants. Returns whether
/// there is a *fallback block*: a large block that was written as replicas instead of shards. That is not reported
/// before the layout version can record it.
///
/// # Errors
/// - `GrantExpired` if one of the grants has ended.
/// - `InvalidBlock` if a block is in none of the grants, is already used, is longer than its grant allows, has an epoch
///   outside the recorded range, or was granted with a different replication.
/// - `InvalidArgument` if the lengths do not add up.
pub(crate) fn claim(
    tx: &mut Tx<'_>,
    holder: ClientId,
    replication: Replication,
    grants: &[GrantId],
    blocks: &[Block],
    length: u64,
) -> Result<bool, CoreError> {
    if !tx.has_data {
        return Ok(false);
    }
    if blocks.len() > BLOCKS_PER_COMMIT_MAX || grants.len() > BLOCKS_PER_COMMIT_MAX {
        return Err(Error::new(
            ErrorCode::TooLarge,
            format!(
                "commit has {} blocks from {} grants; the maximum of each is {BLOCKS_PER_COMMIT_MAX}",
                blocks.len(),
                grants.len()
            ),
        )
        .into());
    }
    let sum = blocks.iter().try_fold(0u64, |sum, block| sum.checked_add(block.length));
    if sum != Some(length) {
        return Err(Error::invalid(format!("the block lengths do not add up to {length} bytes")).into());
    }
    let rows = grants
        .iter()
        .map(|id| get_held(tx, *id, holder).map(|row| (*id, row)))
        .collect::<Result<Vec<(GrantId, GrantRow)>, CoreError>>()?;
    let mut used_words: BTreeMap<(GrantId, u8), u64> = BTreeMap::new();
    // Blocks of one grant are usually adjacent, so the search starts at the grant that matched last.
    let mut last_match = 0;
    let mut has_fallback = false;
    for block in blocks {
        let invalid_block = |reason: String| CoreError::Rejected(Error::new(ErrorCode::InvalidBlock, reason));
        let id = BlockId::new(block.id).ok_or_else(|| invalid_block(format!("invalid block id {:#x}", block.id)))?;
        let matched = (0..rows.len()).map(|index| (last_match + index) % rows.len()).find_map(|index| {
            let (grant, row) = rows.get(index)?;
            row.find(id).map(|(number, range)| (index, *grant, row, number, range))
        });
        let Some((grant_index, grant, row, number, range)) = matched else {
            return Err(invalid_block(format!("block {id} is not in any of the writer's grants")));
        };
        last_match = grant_index;
        if block.length == 0 || block.length > row.max_block_length {
            return Err(invalid_block(format!(
                "block {id} has {} bytes, but its grant allows 1 to {} bytes",
                block.length, row.max_block_length
            )));
        }
        if block.epoch < range.epoch || block.epoch > range.current_epoch() {
            return Err(invalid_block(format!(
                "block {id} has epoch {}, but its grant records epochs {} to {}",
                block.epoch,
                range.epoch,
                range.current_epoch()
            )));
        }
        if ![replication, replication.small()].map(Replication::number).contains(&row.replication) {
            return Err(invalid_block(format!("block {id} was not granted for replication {replication}")));
        }
        has_fallback |= row.replication != replication.number() && block.length > SMALL_BLOCK_MAX as u64;
        let word = match used_words.entry((grant, (number / 64) as u8)) {
            std::collections::btree_map::Entry::Occupied(word) => word.into_mut(),
            std::collections::btree_map::Entry::Vacant(entry) => {
                entry.insert(grant::get_used(tx.view, grant, (number / 64) as u8)?)
            }
        };
        let bit = 1 << (number % 64);
        if *word & bit != 0 {
            return Err(invalid_block(format!("block {id} is already committed to a key")));
        }
        *word |= bit;
    }
    for ((grant, word), bits) in used_words {
        grant::put_used(&mut tx.batch, grant, word, bits);
    }
    Ok(has_fallback)
}
