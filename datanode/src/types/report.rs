//! What a store tells of itself.

use std::path::PathBuf;

use ozone_common::id::{BlockId, ContainerId, DiskVolumeId};
use ozone_common::media::Media;

/// State of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaState {
    /// Takes blocks.
    Open,
    /// Takes no new blocks; open ones may be finished or sealed.
    Closing,
    /// Takes nothing but deletes, and seals that raise the epoch of a block it has; durable.
    Closed,
    /// Something of it is damaged or lost; what is left can be read.
    Unhealthy,
    /// Gone, or on a failed volume.
    Deleted,
}

/// A replica as reported to the SCM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaReport {
    /// Of which container.
    pub container: ContainerId,
    /// Its state.
    pub state: ReplicaState,
    /// The highest epoch it was told.
    pub epoch: u32,
    /// Bytes of live blocks.
    pub used_bytes: u64,
    /// Live blocks.
    pub block_count: u64,
    /// The highest delete transaction it carried out.
    pub delete_sequence: u64,
    /// Digest of blocks and tombstones, once CLOSED.
    pub digest: Option<[u8; 32]>,
    /// Place of this node among the members that it was made with, from 1: the shard that it is, where there are any. 0 = not known.
    pub place: u32,
    /// Block ids that have a tombstone.
    pub deleted_count: u64,
    /// Sum of hashes of the live blocks' ids. It is equal on shards that hold the same blocks.
    pub block_ids: u32,
    /// The SCM's token of the last merge that left nothing to fetch; 0 if there was none since the datanode started.
    pub merged: u32,
    /// Number of merges that added blocks since the datanode started.
    pub revision: u32,
}

impl ReplicaReport {
    /// Of one that is not here any more.
    pub(crate) fn gone(container: ContainerId) -> Self {
        Self {
            container,
            state: ReplicaState::Deleted,
            epoch: 0,
            used_bytes: 0,
            block_count: 0,
            delete_sequence: 0,
            digest: None,
            place: 0,
            deleted_count: 0,
            block_ids: 0,
            merged: 0,
            revision: 0,
        }
    }
}

/// A block whose bytes here are not what was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CorruptBlock {
    /// Which.
    pub block: BlockId,
    /// What was found, for people.
    pub what: String,
}

/// What changed since it was last asked.
#[derive(Clone, Default, Debug)]
pub struct Changes {
    /// Replicas as they are now, by container.
    pub replicas: Vec<ReplicaReport>,
    /// Damage found.
    pub corrupt: Vec<CorruptBlock>,
    /// A volume failed.
    pub volumes: bool,
}

/// A volume as reported to the SCM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeReport {
    /// Which; all zeros where it failed before it said so.
    pub id: DiskVolumeId,
    /// Its folder.
    pub path: PathBuf,
    /// What it is on; `None` where it failed before it was looked at.
    pub media: Option<Media>,
    /// Bytes of the file system.
    pub capacity_bytes: u64,
    /// Bytes that replicas take on disk, deleted ones not yet given back included.
    pub used_bytes: u64,
    /// Bytes that new data may still take.
    pub available_bytes: u64,
    /// Why it is out of use, where it is.
    pub failed: Option<String>,
}
