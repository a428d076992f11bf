//! A backup's pin keeps all blocks of that backup, and none that were allocated after it (I8).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use ozone_backup::BackupId;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::replication::Redundancy;
use ozone_scm::core::invariants::containers;
use ozone_scm::tables::container::{self, Container};
use parking_lot::Mutex;

use super::volumes::{self, BLOCKS, block_name};
use super::{deletes, members};
use crate::cluster::{Cluster, Group};

/// The backups whose pins must be in force.
static PINS: Mutex<BTreeMap<BackupId, Pin>> = Mutex::new(BTreeMap::new());

struct Pin {
    /// The blocks that the backup's rows need.
    blocks: Arc<BTreeSet<u64>>,
    /// For each container, the first block number that the SCM had not allocated at the end of the backup.
    unallocated: BTreeMap<ContainerId, u32>,
}

impl Pin {
    fn may_hold(&self, block: BlockId) -> bool {
        self.unallocated.get(&block.container()).is_some_and(|first| block.local() < *first)
            || self.blocks.contains(&block.get())
    }
}

/// Requires that the `blocks` of a backup that has just ended exist until [`remove`].
pub fn add(id: BackupId, blocks: Arc<BTreeSet<u64>>) -> anyhow::Result<()> {
    let pin = Pin { blocks, unallocated: unallocated()? };
    PINS.lock().insert(id, pin);
    deletes::check_all()
}

/// Allows the pins to hold any block that exists now, because every pin holds the orphans that fsck frees.
pub(super) fn extend_to_orphans() -> anyhow::Result<()> {
    let unallocated = unallocated()?;
    PINS.lock().values_mut().for_each(|pin| pin.unallocated.clone_from(&unallocated));
    Ok(())
}

fn unallocated() -> anyhow::Result<BTreeMap<ContainerId, u32>> {
    let mut unallocated = BTreeMap::new();
    // The two differ after a rollback, and no member may be running.
    let newest = members::newest(Group::Scm).map(|(_, rows)| rows);
    for rows in newest.into_iter().chain(members::current(Group::Scm).ok()) {
        for (container, record) in containers(&rows)? {
            let first = unallocated.entry(container).or_default();
            *first = record.next_local.max(*first);
        }
    }
    Ok(unallocated)
}

/// Allows the blocks of a backup to be freed.
pub fn remove(id: BackupId) {
    PINS.lock().remove(&id);
}

/// Returns the backups whose pins must be in force.
pub fn ids() -> Vec<BackupId> {
    PINS.lock().keys().copied().collect()
}

/// Returns the blocks of each of those backups.
pub(super) fn blocks() -> Vec<(BackupId, Arc<BTreeSet<u64>>)> {
    PINS.lock().iter().map(|(id, pin)| (*id, pin.blocks.clone())).collect()
}

/// Returns the packed containers that store any of `blocks`, by the ID of the original container.
pub fn packed_containers(blocks: &BTreeSet<u64>) -> anyhow::Result<BTreeMap<u64, ContainerId>> {
    let (scm, mut packed) = (members::current(Group::Scm)?, BTreeMap::new());
    for &block in blocks {
        let original = BlockId::new(block).context("invalid block ID")?.container().get();
        packed.extend(deletes::holder(&scm, block)?.filter(is_packed).map(|holder| (original, holder.id)));
    }
    Ok(packed)
}

fn is_packed(record: &Container) -> bool {
    matches!(record.replication.redundancy, Redundancy::EcPacked(_))
}

/// Returns the blocks that remain although all keys were deleted and no pin may hold them. A packed container does not
/// count, because its blocks have other IDs, and stay until it is repacked.
pub(super) fn unpinned_blocks(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let (scm, mut found) = (members::current(Group::Scm)?, Vec::new());
    for volume in volumes::in_use(cluster) {
        for block in volume.ids(BLOCKS)?.into_iter().filter_map(BlockId::new) {
            let may_be_pinned = PINS.lock().values().any(|pin| pin.may_hold(block));
            if !may_be_pinned && !container::get(&scm, block.container())?.is_some_and(|record| is_packed(&record)) {
                found.push(format!("{volume} has {}", block_name(block.get())));
                break;
            }
        }
    }
    Ok(found)
}
