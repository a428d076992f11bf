//! Commands of the state machine. A command contains every input that comes from the clock, the RNG or datanode
//! reports, so executing it is deterministic.

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;

use super::packing::Step;
use crate::tables::container_mark::Mark;
use crate::tables::deleted_block::Range;
use crate::tables::node::Node;
use crate::tables::operational_state::OperationalState;
use crate::tables::switch::{BackgroundService, Switch};

/// A change to the SCM's replicated state.
#[derive(Clone, Debug)]
pub enum Command {
    /// Stores high-water marks, or accepts a rollback.
    Marks(super::marks::MarkChange),
    /// Writes the record of a container from its reported replicas, after the SCM has lost state.
    Adopt(Box<super::adoption::Adoption>),
    /// Changes certificates, join tokens, roots or keys.
    Security(super::security::SecurityChange),
    /// Allocates block IDs.
    AllocateBlocks(AllocateBlocks),
    /// Records that replicas failed during a write. The container's next epoch and its surviving members are logged
    /// before the writer commits anything on fewer replicas.
    ReportFailedReplicas {
        /// The container that was being written.
        container: ContainerId,
        /// The epoch under which the writer wrote.
        epoch: u32,
        /// The members on which the write failed.
        failed: Vec<DatanodeId>,
    },
    /// Moves containers from OPEN to CLOSING. Ignores containers in other states.
    CloseContainers {
        /// The containers to close.
        containers: Vec<ContainerId>,
    },
    /// Lets spent containers allocate blocks again. Ignores other containers.
    RefillContainers {
        /// The containers, each with the bytes that its fullest replica reported.
        containers: Vec<(ContainerId, u64)>,
    },
    /// Removes a dead datanode from containers that are not yet closed, if enough members remain. The containers stop
    /// allocating blocks in either case.
    DropMember {
        /// The dead datanode.
        node: DatanodeId,
        /// The containers to remove it from.
        containers: Vec<ContainerId>,
    },
    /// Moves containers from CLOSING to CLOSED if the members that reported CLOSED together hold all the data. The
    /// replicas of the other members count as lost.
    MarkClosed {
        /// The containers, each with the datanodes that reported their replica as CLOSED.
        containers: Vec<(ContainerId, Vec<DatanodeId>)>,
    },
    /// Replaces the members of CLOSED containers.
    SetMembers {
        /// The containers, each with the epoch at which the change was planned and with its new members.
        containers: Vec<(ContainerId, u32, Vec<DatanodeId>)>,
    },
    /// Changes the operational state of datanodes, at an admin's request or as a later step of such a request.
    SetOperationalState {
        /// The datanodes, each with its expected current state and its new state.
        nodes: Vec<(DatanodeId, OperationalState, OperationalState)>,
    },
    /// Starts, stops or configures one of the leader's background services at an admin's request.
    SetSwitch {
        /// The service to change.
        service: BackgroundService,
        /// The new setting.
        switch: Switch,
    },
    /// Opens a packed container for the small blocks of another container. The source is either CLOSED and replicated,
    /// or already packed and now sparse.
    BeginPacking {
        /// The original container, which the block IDs refer to.
        container: ContainerId,
        /// The members of the new container, one for each shard.
        members: Vec<DatanodeId>,
        /// Blocks deleted up to this transaction are left out of the new container.
        excluded_through: u64,
        /// Every member has applied all deletes up to this transaction. Used only when the container is packed for the
        /// first time.
        clean_through: u64,
    },
    /// Moves a packing to its next stage, or aborts it.
    AdvancePacking {
        /// The original container, which the block IDs refer to.
        container: ContainerId,
        /// The packed container that is being written.
        target: ContainerId,
        /// The step to take.
        step: Step,
    },
    /// Moves containers whose blocks have all been deleted from CLOSED to DELETING.
    DeleteEmptied {
        /// The empty containers. For packed blocks, this is the ID of the original container.
        containers: Vec<ContainerId>,
    },
    /// Moves containers that no key needs from CLOSED to DELETING. Ignores those of a packing in progress.
    DeleteUnreferenced {
        /// The containers to delete. For packed blocks, this is the ID of the packed container.
        containers: Vec<ContainerId>,
    },
    /// Moves containers that have no reported replica left from DELETING to DELETED.
    MarkDeleted {
        /// The containers to mark.
        containers: Vec<ContainerId>,
    },
    /// Replaces the marks of containers. Ignores a container whose mark is no longer the expected one.
    SetContainerMarks {
        /// The containers, each with its expected mark and the new one.
        containers: Vec<(ContainerId, Option<Mark>, Mark)>,
    },
    /// Records that a member reported a block of each container for the first time.
    MarkReported {
        /// The containers to mark.
        containers: Vec<ContainerId>,
    },
    /// Appends blocks that the OM has freed to the deletion log.
    QueueDeletes {
        /// Position in the OM's delete queue. A position that was already accepted succeeds without effect.
        om_sequence: u64,
        /// The block ranges to delete, by container.
        containers: Vec<(ContainerId, Vec<Range>)>,
    },
    /// Removes the delete transactions that all members have acknowledged.
    FinishDeletes {
        /// The transactions, each with the datanodes that have applied it durably.
        done: Vec<(u64, Vec<DatanodeId>)>,
    },
    /// Records events and a capacity sample for admins.
    RecordHistory {
        /// The subjects that have entered a new state.
        transitions: Vec<super::history::Transition>,
        /// The sample to append.
        sample: Option<crate::tables::history::Sample>,
    },
    /// Stores or deletes the records of hosts, each given with its name.
    SetHosts(Vec<(String, Option<crate::tables::host::Host>)>),
    /// Stores or deletes the records of audit logs, each given with its name.
    SetAuditLogs(Vec<(String, Option<crate::tables::audit_log::AuditLog>)>),
    /// Hides a datanode from admins until it registers again.
    RemoveNode {
        /// The datanode to remove.
        node: DatanodeId,
    },
    /// Replaces the cluster settings.
    StoreSettings {
        /// The new settings, with the version of those that they replace.
        settings: crate::tables::settings::Settings,
    },
    /// Registers a new or reconnecting datanode.
    RegisterNode {
        /// The datanode's record. The state machine sets `registered_ms`.
        node: Node,
    },
}

/// The parameters of [`Command::AllocateBlocks`].
#[derive(Clone, Debug)]
pub struct AllocateBlocks {
    /// Replication of the containers to allocate from.
    pub replication: Replication,
    /// Number of blocks, at least 1. A successful command may allocate fewer, but never zero.
    pub count: u32,
    /// Total number of bytes that the grant's holder may write.
    pub reserve_bytes: u64,
    /// Sorted list of the datanodes that can take blocks now, because they are healthy and not excluded.
    pub usable: Vec<DatanodeId>,
    /// The open containers that must get no blocks now, although their members are usable.
    pub skipped: Vec<ContainerId>,
    /// Member lists for new containers, in case any must be opened.
    pub placements: Vec<Vec<DatanodeId>>,
    /// Size of a container in bytes.
    pub container_size: u64,
    /// Minimum number of containers of this replication to keep open.
    pub open_target: usize,
    /// Number of containers that the blocks are spread over, if that many are open.
    pub stripe: usize,
    /// Selects containers by [`crate::tables::container::Container::large_blocks`].
    pub large_blocks: bool,
}
