//! No block that the namespace needs may be deleted (I8), whatever the faults.
//!
//! A block that has lost its last reference never gets another. So no tombstone, however old, may cover a block that
//! the OM's newest rows need, and the SCM may not delete such a block's container.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use ozone_common::id::BlockId;
use ozone_kvstore::{Batch, Op, Read};
use ozone_om::core::invariants::needed_blocks;
use ozone_scm::tables::container::{self, Container, ContainerState};
use ozone_scm::tables::packing;
use ozone_sim_os::Process;
use parking_lot::Mutex;

use super::members;
use super::volumes::{TOMBSTONES, block_name, leading_id};
use crate::cluster::Group;
use crate::report;
use crate::store::OpenStore;

/// The first process that wrote each tombstone, by the tombstone's first block and the block after its last.
static TOMBSTONES_WRITTEN: Mutex<BTreeMap<(u64, u64), Process>> = Mutex::new(BTreeMap::new());
/// The needed blocks, and the OM's sequence number for which they were collected.
static NEEDED: Mutex<Option<(u64, Arc<BTreeSet<u64>>)>> = Mutex::new(None);

fn needed() -> anyhow::Result<Arc<BTreeSet<u64>>> {
    let Some((position, rows)) = members::newest(Group::Om) else { return Ok(Arc::default()) };
    let mut cached = NEEDED.lock();
    match cached.clone() {
        Some((sequence, blocks)) if sequence == position.sequence => Ok(blocks),
        _ => Ok(cached.insert((position.sequence, Arc::new(needed_blocks(&rows)?))).1.clone()),
    }
}

/// Examines a batch that a datanode is about to write to a block index.
pub(super) fn observe(store: &OpenStore, batch: &Batch) -> anyhow::Result<()> {
    for op in &batch.ops {
        let Op::Put { table, key, value } = op else { continue };
        if *table == TOMBSTONES {
            let count = u32::from_le_bytes(*value.first_chunk().context("a tombstone has no count")?);
            let first = leading_id(key)?;
            let range = (first, first + u64::from(count));
            let process = *TOMBSTONES_WRITTEN.lock().entry(range).or_insert(store.process);
            check_tombstone(&*needed()?, range, process);
        }
    }
    Ok(())
}

fn check_tombstone(needed: &BTreeSet<u64>, (first, end): (u64, u64), process: Process) {
    if let Some(block) = needed.range(first..end).next() {
        report::violation("I8", format_args!("{} deleted {}, which a key needs", process.name(), block_name(*block)));
    }
}

/// Checks all earlier deletes against the blocks that are needed now.
pub(super) fn check_all() -> anyhow::Result<()> {
    let needed = needed()?;
    TOMBSTONES_WRITTEN.lock().iter().for_each(|(range, process)| check_tombstone(&needed, *range, *process));
    let Some((_, scm)) = members::newest(Group::Scm) else { return Ok(()) };
    for &block in needed.iter() {
        if let Some(holder) = holder(&scm, block)?.filter(|holder| holder.state >= ContainerState::Deleting) {
            let (id, state, block) = (holder.id, holder.state, block_name(block));
            report::violation("I8", format_args!("container {id} is {state}, but a key needs {block}"));
        }
    }
    Ok(())
}

/// Returns the container from which a block is read: its own, or the one into which that was packed.
pub(super) fn holder(scm: &dyn Read, block: u64) -> anyhow::Result<Option<Container>> {
    let own = BlockId::new(block).context("invalid block ID")?.container();
    let packed = packing::get(scm, own)?.and_then(|packing| packing.packed);
    Ok(container::get(scm, packed.unwrap_or(own))?)
}
