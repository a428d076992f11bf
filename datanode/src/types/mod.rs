//! Plain value types that all layers share. The `store` module re-exports them as part of its API.

mod report;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::buffers::PayloadLocation;
use ozone_common::id::{BlockId, ClusterId, DatanodeId, DiskVolumeId};
use ozone_common::media::Media;
use ozone_rpc::background::TaskList;

pub use report::{Changes, CorruptBlock, ReplicaReport, ReplicaState, ScanStatus, VolumeReport};

/// LIMIT: the lowest [`Options::index_bytes`].
pub(crate) const INDEX_BYTES_MIN: usize = 32 << 20;

/// A directory in which replicas are stored, usually a whole disk.
#[derive(Clone, Debug)]
pub struct VolumeConfig {
    /// The directory. It is created if it does not exist and `admission` allows that.
    pub path: PathBuf,
    /// The media type, or `None` to query the kernel.
    pub media: Option<Media>,
    /// Bytes of the file system that new data must leave free, for the index, for deletes and for other programs.
    pub reserved_bytes: u64,
    /// What the directory may contain.
    pub admission: Admission,
}

/// Restricts the volumes that a directory may hold. The default accepts an empty directory and any volume of the owner.
#[derive(Clone, Default, Debug)]
pub struct Admission {
    /// Why an empty or missing directory must not become a new volume.
    pub not_new: Option<String>,
    /// If set, only these volumes are accepted.
    pub known: Option<Vec<DiskVolumeId>>,
    /// The volumes that an admin has replaced or removed.
    pub retired: Vec<DiskVolumeId>,
}

/// The owner of a store. Directories that belong to another cluster or datanode are rejected.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    /// The cluster.
    pub cluster: ClusterId,
    /// This datanode.
    pub datanode: DatanodeId,
}

/// Tuning options of the store.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long a closing replica waits for a block that is neither finished nor sealed, in milliseconds since its last
    /// append. It must be long enough for a writer to report a failed member and seal the surviving replicas.
    pub seal_grace_ms: u64,
    /// Maximum number of bytes queued for each of a volume's two writer threads.
    pub write_queue_bytes: usize,
    /// Memory that the indexes of all volumes share, in bytes.
    pub index_bytes: usize,
    /// A volume is taken out of use if a read or write takes this long.
    pub disk_timeout: Duration,
    /// Bytes per second that the scanner reads from each volume to detect corruption. 0 disables the scanner. `None`
    /// derives the rate from the volume's data and `scan_interval_ms`.
    pub scan_bandwidth: Option<u64>,
    /// Minimum time between the starts of two data scans.
    pub scan_interval_ms: u64,
    /// Minimum time between the starts of two metadata scans, which compare only manifests, record headers and the
    /// index.
    pub metadata_scan_interval_ms: u64,
    /// Bytes per second that the disk balancer copies between volumes and reads back. 0 disables the balancer.
    pub balancer_bandwidth: Arc<AtomicU64>,
    /// How far a volume's utilization may differ from the overall utilization, as a fraction of its capacity.
    pub balancer_threshold: f64,
    /// Bytes per second that replication transfers, and that the drain of a volume copies and reads back. 0 derives
    /// the rate from the working volumes.
    pub copy_bandwidth: Arc<AtomicU64>,
    /// Interval at which each replica is compacted however little dead space it has, in milliseconds.
    pub compact_after_ms: u64,
    /// The number of datanodes on this host, if it runs one per disk. They share `copy_bandwidth`, and each opens its
    /// store even without a usable volume.
    pub datanodes_per_host: Option<NonZeroUsize>,
    /// The list to which the store adds its background threads.
    pub tasks: TaskList,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seal_grace_ms: 30_000,
            write_queue_bytes: 64 << 20,
            index_bytes: INDEX_BYTES_MIN,
            disk_timeout: Duration::from_secs(60),
            scan_bandwidth: None,
            scan_interval_ms: 7 * 24 * 3_600_000,
            metadata_scan_interval_ms: 3 * 3_600_000,
            balancer_bandwidth: Arc::new(AtomicU64::new(10 << 20)),
            balancer_threshold: 0.1,
            copy_bandwidth: Arc::default(),
            compact_after_ms: 14 * 24 * 3_600_000,
            datanodes_per_host: None,
            tasks: TaskList::default(),
        }
    }
}

/// When a write is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// After `fdatasync`.
    Disk,
    /// Once the data is in the page cache.
    Memory,
}

/// The settings with which a replica is created.
#[derive(Clone, Copy, Default, Debug)]
pub struct NewReplica<'a> {
    /// The container's member datanodes under the writer's epoch, as 16-byte IDs. They are stored with the replica.
    pub members: &'a [Bytes],
    /// The preferred media type. It is used if such a volume has free space.
    pub media: Option<Media>,
}

/// The arguments of [`Store::seal`](crate::store::Store::seal).
#[derive(Clone, Copy, Debug)]
pub struct Seal {
    /// The block to seal.
    pub block: BlockId,
    /// Appends and puts under a lower epoch are rejected from now on.
    pub epoch: u32,
    /// The block's final length. `None` only promises the epoch and queries the current length.
    pub length: Option<u64>,
}

/// The arguments of [`Store::read`](crate::store::Store::read).
#[derive(Clone, Copy, Debug)]
pub struct Read {
    /// The block to read.
    pub block: BlockId,
    /// The epoch under which the block was committed. The read fails if the stored block has a lower epoch.
    pub epoch: u32,
    /// The block's committed length. The read fails if the stored block is shorter.
    pub block_length: u64,
    /// Offset of the first byte to read.
    pub offset: u64,
    /// Number of bytes to read, at least 1. The range must end within the block.
    pub length: u64,
    /// The expected shard number, counted from 1. 0 accepts a full replica or any shard.
    pub shard: u32,
}

/// A chunk of a read. It consists of whole checksum windows, of which the block's last may be shorter, so it can extend
/// beyond the requested range on both sides.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadChunk {
    /// The chunk's offset in the block.
    pub offset: u64,
    /// CRC32C of each window, as the writer computed it. The reader verifies the checksums; the store does not.
    pub crcs: Vec<u32>,
    /// The bytes, at most 1 MiB.
    pub data: PayloadLocation,
    /// Whether this is the last chunk of the read.
    pub last: bool,
}

/// A range of local block IDs within a container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalRange {
    /// The first local ID.
    pub first: u32,
    /// The number of IDs, at least 1.
    pub count: u32,
}

impl LocalRange {
    /// Returns whether the range contains the local ID.
    pub fn contains(&self, local: u32) -> bool {
        local.checked_sub(self.first).is_some_and(|distance| distance < self.count)
    }
}
