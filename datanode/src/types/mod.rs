//! Plain value types that all layers share. The `store` module re-exports them as part of its API.

mod report;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::buffers::Placed;
use ozone_common::id::{BlockId, ClusterId, DatanodeId};
use ozone_common::media::Media;

pub use report::{Changes, CorruptBlock, ReplicaReport, ReplicaState, VolumeReport};

/// One folder, usually one disk, that replicas are kept in.
#[derive(Clone, Debug)]
pub struct VolumeConfig {
    /// The folder; made where it is absent.
    pub path: PathBuf,
    /// What it is on, where the kernel need not be asked.
    pub media: Option<Media>,
    /// Bytes of the file system that new data leaves free, for the index, deletes and whoever else is there.
    pub reserved_bytes: u64,
}

/// Who the store belongs to; folders of another cluster or datanode are refused.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    /// The cluster.
    pub cluster: ClusterId,
    /// This datanode.
    pub datanode: DatanodeId,
}

/// What a caller may tune.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long blocks that were neither finished nor sealed keep a closing replica from being CLOSED, milliseconds since they last grew.
    /// At least as long as a writer needs to have a lost member recorded and to seal the survivors.
    pub seal_grace_ms: u64,
    /// Bytes that may wait in each of the two lanes of a volume.
    pub lane_queue_bytes: usize,
    /// A volume is taken out of use once a write or read of it has gone on for so long.
    pub disk_timeout: Duration,
    /// Bytes a second of each volume that are read to find damage; 0 = none.
    pub scan_bandwidth: u64,
    /// From the begin of one such round to that of the next, at least.
    pub scan_interval_ms: u64,
    /// The same of rounds in which only manifests, records' headers and the index are compared.
    pub metadata_scan_interval_ms: u64,
    /// Bytes a second that are copied from fuller to emptier volumes, and read back; 0 = none.
    pub balancer_bandwidth: u64,
    /// How much fuller or emptier than all together a volume may be, as a part of it.
    pub balancer_threshold: f64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seal_grace_ms: 30_000,
            lane_queue_bytes: 64 << 20,
            disk_timeout: Duration::from_secs(60),
            scan_bandwidth: 10 << 20,
            scan_interval_ms: 7 * 24 * 3_600_000,
            metadata_scan_interval_ms: 3 * 3_600_000,
            balancer_bandwidth: 10 << 20,
            balancer_threshold: 0.1,
        }
    }
}

/// When an answer is given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// After fdatasync.
    Disk,
    /// Once it is in the page cache.
    Memory,
}

/// What a replica is made with.
#[derive(Clone, Copy, Default, Debug)]
pub struct NewReplica<'a> {
    /// Datanodes of the container under the writer's epoch, 16 bytes each; recorded.
    pub members: &'a [Bytes],
    /// What it is to lie on, where there is such a volume with room.
    pub media: Option<Media>,
}

/// What [`Store::seal`](crate::store::Store::seal) is asked.
#[derive(Clone, Copy, Debug)]
pub struct Seal {
    /// Which block.
    pub block: BlockId,
    /// No append or put below this epoch from now on.
    pub epoch: u32,
    /// The length that the block ends with; `None` promises and asks how long it is.
    pub length: Option<u64>,
}

/// What [`Store::read`](crate::store::Store::read) is asked.
#[derive(Clone, Copy, Debug)]
pub struct Read {
    /// Which block.
    pub block: BlockId,
    /// The epoch it was committed under: a replica that has it under a lower one refuses.
    pub epoch: u32,
    /// Its committed length: a replica that holds less refuses.
    pub block_length: u64,
    /// First byte wanted.
    pub offset: u64,
    /// Bytes wanted, at least 1, ending within the block.
    pub length: u64,
    /// The shard that is meant, from 1; 0 = a whole copy, or whatever is here.
    pub shard: u32,
}

/// A piece of a read: whole checksum windows of the block (the last may end with it), so it may begin before what was asked and end after.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// Where in the block it begins.
    pub offset: u64,
    /// CRC32C of each window, as the writer gave them. Not verified here: the reader does.
    pub crcs: Vec<u32>,
    /// The bytes, at most 1 MiB.
    pub data: Placed,
    /// Whether it is the last.
    pub last: bool,
}

/// Blocks of a container, by local number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalRange {
    /// The first.
    pub first: u32,
    /// How many, at least 1.
    pub count: u32,
}

impl LocalRange {
    /// Whether a block is among them.
    pub fn contains(&self, local: u32) -> bool {
        local.checked_sub(self.first).is_some_and(|at| at < self.count)
    }
}
