//! The restores and shared blocks in the OM's newest rows, for which scenarios wait.

use std::collections::BTreeSet;
use std::ops::Bound;

use anyhow::{Context, Result};
use ozone_kvstore::Read;
use ozone_om::tables::{shared, snapshot_restore};

use super::members;
use crate::cluster::Group;

/// Returns whether a restore has started and not ended.
pub fn is_restoring() -> Result<bool> {
    let Some((_, rows)) = members::newest(Group::Om) else { return Ok(false) };
    let restores = snapshot_restore::all(&rows, None)?.collect::<Result<Vec<_>, _>>()?;
    Ok(restores.iter().any(|(_, _, progress)| progress.is_active()))
}

/// Returns the blocks that have several owners.
pub fn shared_blocks() -> Result<BTreeSet<u64>> {
    let (rows, mut blocks) = (members::current(Group::Om)?, BTreeSet::new());
    for row in rows.scan_prefix(shared::TABLE, b"", Bound::Unbounded)? {
        blocks.insert(u64::from_be_bytes(*row?.0.last_chunk().context("a shared block has no ID")?));
    }
    Ok(blocks)
}
