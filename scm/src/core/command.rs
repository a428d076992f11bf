//! Settled requests: everything that came from clock, randomness or observation is in them.

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;

use super::packing::Step;
use crate::tables::container_mark::Mark;
use crate::tables::deleted_block::Range;
use crate::tables::node::Node;
use crate::tables::operation::Operation;
use crate::tables::switch::{Switch, Work};

/// A change of the SCM's state.
#[derive(Clone, Debug)]
pub enum Command {
    /// Stores high-water marks, or accepts a rollback.
    Marks(super::marks::MarkChange),
    /// Hands out block ids.
    AllocateBlocks(AllocateBlocks),
    /// A writer lost replicas: logs (container, epoch + 1, survivors) before anything is committed on fewer replicas.
    ReportFailedReplicas {
        /// Of which container.
        container: ContainerId,
        /// The epoch the writer wrote under.
        epoch: u32,
        /// The members that failed it.
        failed: Vec<DatanodeId>,
    },
    /// OPEN → CLOSING; others are left alone.
    CloseContainers {
        /// Which.
        containers: Vec<ContainerId>,
    },
    /// Spent containers allocate blocks again; others are left alone.
    RefillContainers {
        /// The containers, each with the bytes that its fullest replica reported.
        containers: Vec<(ContainerId, u64)>,
    },
    /// A node is dead: containers not yet closed go on without it where enough members remain, and take no more blocks in any case.
    DropMember {
        /// Who.
        node: DatanodeId,
        /// From which.
        containers: Vec<ContainerId>,
    },
    /// CLOSING → CLOSED, where members that have all bytes between them are among the reporters; the others are lost.
    MarkClosed {
        /// Which, each with the nodes that reported their replica CLOSED.
        containers: Vec<(ContainerId, Vec<DatanodeId>)>,
    },
    /// Other nodes hold CLOSED containers from now on.
    SetMembers {
        /// Which, the epoch at which that was decided, and the members.
        containers: Vec<(ContainerId, u32, Vec<DatanodeId>)>,
    },
    /// An admin, or what followed from an admin's wish, changes what a datanode is for.
    SetOperation {
        /// Which, what it was thought to be, and what it is from now on.
        nodes: Vec<(DatanodeId, Operation, Operation)>,
    },
    /// An admin switches what the leader does by itself.
    SetSwitch {
        /// What is switched.
        work: Work,
        /// How it is from now on.
        switch: Switch,
    },
    /// Opens a container for the small blocks of another, which are CLOSED copies, or packed and sparse by now.
    BeginPacking {
        /// That the ids of the blocks name.
        container: ContainerId,
        /// Who holds the new one: as many as its code has shards.
        members: Vec<DatanodeId>,
        /// What was deleted up to this transaction will not be in it.
        without: u64,
        /// Every member carried out all deletes up to this transaction. Counts where the container is packed for the first time.
        clean_through: u64,
    },
    /// A container that is being filled with small blocks has come further, or to nothing.
    GoOnPacking {
        /// That the ids of the blocks name.
        container: ContainerId,
        /// The one that is being filled.
        into: ContainerId,
        /// What came of it.
        step: Step,
    },
    /// CLOSED → DELETING, where every block was deleted. Of packed ones the id that the blocks have is named.
    DeleteEmptied {
        /// Which.
        containers: Vec<ContainerId>,
    },
    /// DELETING → DELETED: no replica is known any more.
    MarkDeleted {
        /// Which.
        containers: Vec<ContainerId>,
    },
    /// Replaces high-water marks. A container whose mark has changed meanwhile is left alone.
    SetContainerMarks {
        /// The containers, each with its expected mark and the new one.
        containers: Vec<(ContainerId, Option<Mark>, Mark)>,
    },
    /// A member reported a block of these for the first time.
    MarkReported {
        /// Which.
        containers: Vec<ContainerId>,
    },
    /// Takes blocks to delete over from the OM.
    QueueDeletes {
        /// The OM's queue position; one taken over before is answered without effect.
        om_sequence: u64,
        /// What to delete.
        containers: Vec<(ContainerId, Vec<Range>)>,
    },
    /// Forgets transactions that all members answered.
    FinishDeletes {
        /// Transactions, each with the nodes that answered it durably.
        done: Vec<(u64, Vec<DatanodeId>)>,
    },
    /// A datanode (re)registered.
    RegisterNode {
        /// Its record; `registered_ms` is set here.
        node: Node,
    },
}

/// See [`Command::AllocateBlocks`].
#[derive(Clone, Debug)]
pub struct AllocateBlocks {
    /// Of which containers.
    pub replication: Replication,
    /// How many blocks, at least 1. Fewer may be handed out, never none.
    pub count: u32,
    /// What the holder may write in total.
    pub reserve_bytes: u64,
    /// Nodes on which blocks may be placed now, sorted: healthy and not excluded.
    pub usable: Vec<DatanodeId>,
    /// Member lists for containers that may have to be opened.
    pub placements: Vec<Vec<DatanodeId>>,
    /// Size of a container, bytes.
    pub container_size: u64,
    /// How many containers of this replication should be open at least.
    pub open_target: usize,
    /// Number of containers that the blocks are spread over, if that many are open.
    pub stripe: usize,
    /// Selects containers by [`crate::tables::container::Container::large_blocks`].
    pub large_blocks: bool,
}
