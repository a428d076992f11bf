//! The findings of a check.

use std::collections::BTreeMap;

use ozone_common::id::{BlockId, LOCAL_BITS};
use ozone_proto::om::v1::{BlockState, FsckContainer};

use crate::core::fsck::local_set::LocalSet;
use crate::core::fsck::owners::RECOUNT_BYTES;
use crate::core::fsck::references::ENTRY_BYTES;
use crate::core::fsck::replicas::Damage;
use crate::core::fsck::tallies::Tally;
use crate::core::fsck::usage::UsageErrors;

/// The findings in one container.
#[derive(Clone, Debug, Default)]
pub(super) struct ContainerFindings {
    pub damage: Damage,
    pub orphans: LocalSet,
    pub orphan_bytes: u64,
    /// The blocks whose counts of owners are wrong, or may be until they are recounted.
    pub miscounted: LocalSet,
    /// What is wrong with the container's record or replicas.
    pub cause: String,
}

impl ContainerFindings {
    pub fn is_empty(&self) -> bool {
        self.damage.is_empty() && self.orphans.is_empty() && self.miscounted.is_empty()
    }

    pub fn add_cause(&mut self, cause: &str) {
        self.cause += if self.cause.is_empty() { "" } else { "; " };
        self.cause += cause;
    }

    /// Returns the bytes of memory that these findings take in a map.
    pub fn size(&self) -> usize {
        let damage: usize = self.damage.sets().into_iter().map(LocalSet::size).sum();
        ENTRY_BYTES + damage + self.orphans.size() + self.miscounted.size() + self.cause.len()
    }

    pub fn summary(&self, container: u64) -> FsckContainer {
        FsckContainer {
            container,
            lost_blocks: self.damage.lost.len(),
            unavailable_blocks: self.damage.unavailable.len(),
            suspect_blocks: self.damage.suspect.len(),
            orphan_blocks: self.orphans.len(),
            orphan_bytes: self.orphan_bytes,
            cause: self.cause.clone(),
        }
    }
}

/// Returns the miscounted blocks that follow the batch `previous`, as many as a recount can hold in `memory` bytes.
pub(super) fn next_miscounted(
    containers: &BTreeMap<u64, ContainerFindings>,
    previous: &[BlockId],
    memory: usize,
) -> Vec<BlockId> {
    let last = previous.last();
    let later = containers.range(last.map_or(0, |block| block.container().get())..);
    let ids =
        later.flat_map(|(id, found)| found.miscounted.iter().map(move |local| id << LOCAL_BITS | u64::from(local)));
    let blocks = ids.filter_map(BlockId::new).filter(|block| Some(block) > last);
    blocks.take(memory.div_ceil(RECOUNT_BYTES)).collect()
}

/// The findings that a finished check has kept.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(super) containers: BTreeMap<u64, ContainerFindings>,
    /// Whether a container with wrong counts of owners did not fit into memory.
    pub(super) has_dropped_miscounts: bool,
    pub(super) usage: UsageErrors,
    /// The number of usage repairs before the recount.
    pub(super) repairs: u64,
    /// The kinds of other counters of which one is wrong.
    pub(super) tallies: Vec<Tally>,
}

impl Findings {
    /// Returns the state of a block, or `None` if it is not damaged.
    pub fn state(&self, block: BlockId) -> Option<BlockState> {
        self.containers.get(&block.container().get())?.damage.state(block.local())
    }
}
