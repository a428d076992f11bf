//! The restores, copies and shared blocks in the OM's newest rows, for which scenarios wait.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use anyhow::{Context, Result};
use ozone_kvstore::Read;
use ozone_om::tables::shared::{self, Lineage};
use ozone_om::tables::{copied, snapshot_restore};

use super::members;
use crate::cluster::Group;

/// Returns whether a restore has started and not ended.
pub fn is_restoring() -> Result<bool> {
    let Some((_, rows)) = members::newest(Group::Om) else { return Ok(false) };
    let restores = snapshot_restore::all(&rows, None)?.collect::<Result<Vec<_>, _>>()?;
    Ok(restores.iter().any(|(_, _, progress)| progress.is_active()))
}

/// Returns the blocks that a restore has shared.
pub fn shared_blocks() -> Result<BTreeSet<u64>> {
    let (rows, mut blocks) = (members::current(Group::Om)?, BTreeSet::new());
    for row in rows.scan_prefix(shared::TABLE, b"", Bound::Unbounded)? {
        blocks.insert(Lineage::from_key(&row?.0)?.block);
    }
    Ok(blocks)
}

/// Returns the number of copies of each block that has any.
pub fn copies() -> Result<BTreeMap<u64, u64>> {
    let (rows, mut copies) = (members::current(Group::Om)?, BTreeMap::new());
    for row in rows.scan_prefix(copied::TABLE, b"", Bound::Unbounded)? {
        let block = u64::from_be_bytes(*row?.0.first_chunk().context("a copied block has no ID")?);
        copies.insert(block, copied::get(&rows, block)?.copies);
    }
    Ok(copies)
}
