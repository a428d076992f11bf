//! Arguments of the commands for block grants.

use ozone_common::id::ClientId;
use ozone_common::replication::Replication;

use crate::tables::grant::GrantRange;

/// See [`Command::AcquireGrant`](super::Command::AcquireGrant).
#[derive(Clone, Debug)]
pub struct AcquireGrant {
    /// The writer.
    pub holder: ClientId,
    /// Copies.
    pub replication: Replication,
    /// Bytes per block.
    pub max_block_length: u64,
    /// Blocks that no grant had before.
    pub ranges: Vec<GrantRange>,
    /// From now on.
    pub life_ms: u64,
    /// Fewest replicas with which a block may be committed.
    pub min_replicas: u32,
}
