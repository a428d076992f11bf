//! The store's reports about its replicas and disk volumes.

use std::path::PathBuf;
use std::time::Duration;

use ozone_common::env::Device;
use ozone_common::id::{BlockId, ContainerId, DiskVolumeId};
use ozone_common::media::Media;
use ozone_proto::scm::v1::LabelState;

/// State of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaState {
    /// Accepts new blocks.
    Open,
    /// Accepts no new blocks. Open blocks can still be finished or sealed.
    Closing,
    /// Durably closed. Accepts only deletes, and seals that raise the epoch of an existing block.
    Closed,
    /// Some data is corrupt or lost. The rest can still be read.
    Unhealthy,
    /// Removed, or on a failed volume.
    Deleted,
}

/// A replica as reported to the SCM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaReport {
    /// The replica's container.
    pub container: ContainerId,
    /// The replica's state.
    pub state: ReplicaState,
    /// The highest epoch that the replica has seen.
    pub epoch: u32,
    /// Total size of the live blocks.
    pub used_bytes: u64,
    /// Number of live blocks.
    pub block_count: u64,
    /// The highest delete transaction that the replica has applied.
    pub delete_sequence: u64,
    /// Digest of the blocks and tombstones, once the replica is CLOSED.
    pub digest: Option<[u8; 32]>,
    /// This datanode's position in the replica's member list, counted from 1, or 0 if it is unknown. For an
    /// erasure-coded container this is the shard number.
    pub member_position: u32,
    /// Number of block IDs that have a tombstone.
    pub deleted_count: u64,
    /// Sum of hashes of the live blocks' ids. It is equal on shards that hold the same blocks.
    pub block_ids: u32,
    /// The SCM's token of the last merge that left nothing to fetch; 0 if there was none since the datanode started.
    pub merged: u32,
    /// Number of merges that added blocks since the datanode started.
    pub revision: u32,
    /// Whether the replica has a label.
    pub label: LabelState,
}

impl ReplicaReport {
    /// Returns the report of a replica that no longer exists.
    pub(crate) fn deleted(container: ContainerId) -> Self {
        Self {
            container,
            state: ReplicaState::Deleted,
            epoch: 0,
            used_bytes: 0,
            block_count: 0,
            delete_sequence: 0,
            digest: None,
            member_position: 0,
            deleted_count: 0,
            block_ids: 0,
            merged: 0,
            revision: 0,
            label: LabelState::Missing,
        }
    }
}

/// A block whose stored data is corrupt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CorruptBlock {
    /// The block's ID.
    pub block: BlockId,
    /// A human-readable description of the corruption.
    pub description: String,
}

/// The changes since they were last taken from the store.
#[derive(Clone, Default, Debug)]
pub struct Changes {
    /// The current state of each changed replica, ordered by container ID.
    pub replicas: Vec<ReplicaReport>,
    /// Newly found corrupt blocks.
    pub corrupt: Vec<CorruptBlock>,
    /// Whether a volume has failed, or was added or removed.
    pub volumes_changed: bool,
}

/// A volume as reported to the SCM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeReport {
    /// The volume's ID. It is all zeros if the volume failed before its ID was read.
    pub id: DiskVolumeId,
    /// The volume's directory.
    pub path: PathBuf,
    /// The media type, or `None` if the volume failed before it was detected.
    pub media: Option<Media>,
    /// The device that stores the volume, if it is known.
    pub device: Option<Device>,
    /// Size of the file system.
    pub capacity_bytes: u64,
    /// Bytes that replicas use on disk, including deleted data that has not been reclaimed yet.
    pub used_bytes: u64,
    /// The part of `used_bytes` that holds deleted blocks and waits for compaction.
    pub dead_bytes: u64,
    /// Bytes available for new data.
    pub available_bytes: u64,
    /// Bytes available for a shard that replaces one of this volume in a repacking.
    pub repack_bytes: u64,
    /// Bytes of the capacity that stay free for the OMs and SCMs on the same file system.
    pub manager_bytes: u64,
    /// Bytes of replicas that must leave the volume, because those managers lack free space.
    pub overfill_bytes: u64,
    /// Why the volume is out of use, or `None` if it is in use.
    pub failed: Option<String>,
    /// The state of the data scan.
    pub scan: ScanStatus,
    /// For how long the compaction of a replica has been overdue.
    pub compaction_lag: Duration,
}

impl VolumeReport {
    /// Divides the space of each file system among the working volumes on it, so that a sum counts it once.
    pub(crate) fn share_space(mut volumes: Vec<Self>) -> Vec<Self> {
        let file_system = |volume: &Self| {
            let is_writable = volume.failed.is_none() && volume.capacity_bytes > volume.used_bytes;
            volume.device.filter(|_| is_writable).map(|device| device.file_system)
        };
        let used: Vec<_> = volumes.iter().map(|volume| (file_system(volume), volume.used_bytes)).collect();
        for volume in &mut volumes {
            let Some(own) = file_system(volume) else { continue };
            let sharing = used.iter().filter(|(other, _)| *other == Some(own));
            let (count, used) = sharing.fold((0, 0), |(count, sum), (_, used)| (count + 1, sum + used));
            volume.capacity_bytes = volume.used_bytes + volume.capacity_bytes.saturating_sub(used) / count;
            volume.available_bytes /= count;
            volume.manager_bytes /= count;
        }
        volumes
    }
}

/// The state of a volume's data scan.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ScanStatus {
    /// The expected duration of the current pass, or the duration of the last one. Zero until a pass has run.
    pub duration: Duration,
    /// Whether that is longer than the scan interval.
    pub is_behind: bool,
}
