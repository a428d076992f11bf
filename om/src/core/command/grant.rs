//! Arguments of the commands for block grants.

use ozone_common::id::ClientId;
use ozone_common::replication::Replication;

use crate::tables::grant::GrantRange;

/// Arguments of [`Command::AcquireGrant`](super::Command::AcquireGrant).
#[derive(Clone, Debug)]
pub struct AcquireGrant {
    /// The client that will hold the grant.
    pub holder: ClientId,
    /// The replication of the granted blocks.
    pub replication: Replication,
    /// Maximum length of each block in bytes.
    pub max_block_length: u64,
    /// Ranges of block IDs that have never been granted before.
    pub ranges: Vec<GrantRange>,
    /// The grant's TTL in milliseconds, measured from this command.
    pub ttl_ms: u64,
    /// Minimum number of replicas with which a block may be committed.
    pub min_replicas: u32,
    /// Maximum bytes that all grants of a user who connects directly can store, with replicas and parity.
    pub allowance: u64,
}
