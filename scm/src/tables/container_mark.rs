//! The high-water mark of a container's contents. It is stored in the container's record.

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use prost::Message;

/// The contents that all members of a container are known to have held. A replica below the mark has been rolled back.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Mark {
    /// Number of live blocks.
    #[prost(uint32, tag = "1")]
    pub blocks: u32,
    /// Number of block IDs with a tombstone.
    #[prost(uint32, tag = "2")]
    pub deleted: u32,
    /// Whether the mark was taken from closed replicas. If not, more blocks may have been written after it.
    #[prost(bool, tag = "3")]
    pub is_final: bool,
    /// Whether blocks are missing from all replicas. This stays set until they return or an admin accepts the loss.
    #[prost(bool, tag = "4")]
    pub is_lost: bool,
    /// For a packed container, the number of blocks of each shard. These never change.
    #[prost(uint32, repeated, tag = "5")]
    pub shards: Vec<u32>,
    /// While `is_lost` is set, the number of live blocks that the members hold. When deletes lower this number,
    /// `blocks` is lowered by the same amount.
    #[prost(uint32, tag = "6")]
    pub held: u32,
    /// Whether the members may lack acknowledged blocks, because the SCM lost the record of which replica was dropped
    /// from a write. A second replica from before the loss rules that out.
    #[prost(bool, tag = "7")]
    pub is_provisional: bool,
    /// The replica that a provisional container had when it began to count as lost. Stored from layout version 3 on.
    #[prost(message, optional, tag = "8")]
    pub sole_replica: Option<SoleReplica>,
}

/// The only replica that a container had after a recovery.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SoleReplica {
    /// The ID of its datanode.
    #[prost(bytes = "bytes", tag = "1")]
    pub datanode: Bytes,
    /// The container's epoch at that time. Every copy of the replica has at least this one.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
}

impl Mark {
    /// Returns whether a replica with `epoch` on `node` is known to be neither the sole replica nor a copy of it.
    pub fn is_second_replica(&self, node: DatanodeId, epoch: u32) -> bool {
        let sole = self.sole_replica.as_ref().filter(|_| self.is_provisional);
        sole.is_some_and(|sole| epoch < sole.epoch && sole.datanode != node.as_bytes()[..])
    }
}
