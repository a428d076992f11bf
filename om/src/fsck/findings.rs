//! The findings of a check.

use std::collections::BTreeMap;

use ozone_common::id::BlockId;
use ozone_proto::om::v1::{BlockState, FsckContainer};

use crate::core::fsck::local_set::LocalSet;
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
    /// What is wrong with the container's record or replicas.
    pub cause: String,
}

impl ContainerFindings {
    pub fn is_empty(&self) -> bool {
        self.damage.is_empty() && self.orphans.is_empty()
    }

    /// Returns the bytes of memory that these findings take in a map.
    pub fn size(&self) -> usize {
        let damage: usize = self.damage.sets().into_iter().map(LocalSet::size).sum();
        ENTRY_BYTES + damage + self.orphans.size() + self.cause.len()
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

/// The findings that a finished check has kept.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(super) containers: BTreeMap<u64, ContainerFindings>,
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
