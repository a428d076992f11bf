//! No block that the namespace or a pinned backup needs may be deleted (I8), whatever the faults.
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

use super::volumes::{TOMBSTONES, block_name, leading_id};
use super::{members, pins};
use crate::cluster::Group;
use crate::report;
use crate::store::OpenStore;

/// The first process that wrote each tombstone, by the tombstone's first block and the block after its last.
static TOMBSTONES_WRITTEN: Mutex<BTreeMap<(u64, u64), Process>> = Mutex::new(BTreeMap::new());
/// The needed blocks, and the OM's sequence number for which they were collected.
static NEEDED: Mutex<Option<(u64, Arc<BTreeSet<u64>>)>> = Mutex::new(None);
/// The blocks that had been given up when a backup without a pin was restored.
static GIVEN_UP: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

/// Allows the `blocks` of a backup that no key needs now to be missing after its restore.
pub fn allow_loss(blocks: &BTreeSet<u64>) -> anyhow::Result<()> {
    let needed = needed()?;
    GIVEN_UP.lock().extend(blocks.difference(&needed));
    Ok(())
}

/// Returns the blocks that must exist, each set with the name of its owner.
fn protected() -> anyhow::Result<Vec<(String, Arc<BTreeSet<u64>>)>> {
    let pinned = pins::blocks().into_iter().map(|(id, blocks)| (format!("the pinned backup {id}"), blocks));
    Ok(pinned.chain([("a key".to_owned(), needed()?)]).collect())
}

/// Returns the blocks that the newest rows of the OM need.
pub fn needed() -> anyhow::Result<Arc<BTreeSet<u64>>> {
    let Some((position, rows)) = members::newest(Group::Om) else { return Ok(Arc::default()) };
    let mut cached = NEEDED.lock();
    match cached.clone() {
        Some((sequence, blocks)) if sequence == position.sequence => Ok(blocks),
        _ => {
            let blocks = &needed_blocks(&rows)? - &*GIVEN_UP.lock();
            Ok(cached.insert((position.sequence, Arc::new(blocks))).1.clone())
        }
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
            protected()?.iter().for_each(|(owner, blocks)| check_tombstone(owner, blocks, range, process));
        }
    }
    Ok(())
}

fn check_tombstone(owner: &str, needed: &BTreeSet<u64>, (first, end): (u64, u64), process: Process) {
    if let Some(block) = needed.range(first..end).next() {
        report::violation("I8", format_args!("{} deleted {}, which {owner} needs", process.name(), block_name(*block)));
    }
}

/// Checks all earlier deletes against the blocks that are needed now.
pub(super) fn check_all() -> anyhow::Result<()> {
    protected()?.iter().try_for_each(|(owner, blocks)| check_blocks(owner, blocks))
}

fn check_blocks(owner: &str, needed: &BTreeSet<u64>) -> anyhow::Result<()> {
    TOMBSTONES_WRITTEN.lock().iter().for_each(|(range, process)| check_tombstone(owner, needed, *range, *process));
    let Some((_, scm)) = members::newest(Group::Scm) else { return Ok(()) };
    for &block in needed {
        if let Some(holder) = holder(&scm, block)?.filter(|holder| holder.state >= ContainerState::Deleting) {
            let (id, state, block) = (holder.id, holder.state, block_name(block));
            report::violation("I8", format_args!("container {id} is {state}, but {owner} needs {block}"));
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
