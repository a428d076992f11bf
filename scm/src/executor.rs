//! Connects the SCM's core to the consensus layer, and encodes the core's typed replies as responses.

use bytes::Bytes;
use ozone_consensus::executor::{Effects, Executor, Stamp};
use ozone_kvstore::{Read, Result};
use ozone_proto::common::v1::{BlockRange, NodeAddress};
use ozone_proto::scm::v1::{AllocatedBlocks, ContainerInfo, Empty, ScmResponse, scm_response::Op};

use crate::core::{self, AllocatedRange, Command, Hint, Reply};
use crate::tables::container::Container;
use crate::tables::node::Node;

/// The SCM's state machine.
#[derive(Clone, Copy, Debug)]
pub struct ScmExecutor;

impl Executor for ScmExecutor {
    type Command = Command;
    type Hint = Hint;

    /// Allows every command except an allocation to use the disk reserve. On a full disk, datanodes can therefore still
    /// register, containers can close, and blocks can be deleted.
    fn frees_space(command: &Command) -> bool {
        !matches!(command, Command::AllocateBlocks(_))
    }

    fn execute(&mut self, view: &dyn Read, stamp: Stamp, command: Command) -> Result<Effects<Hint>> {
        let mut outcome = core::execute(view, stamp, command)?;
        if let Ok(Reply::Allocated(ranges)) = &outcome.reply {
            outcome.hints.push(Hint::Allocated(ranges.iter().map(|range| range.count).sum()));
        }
        Ok(Effects { rows: outcome.rows, reply: outcome.reply.map(encode), hints: outcome.hints })
    }
}

fn encode(reply: Reply) -> Bytes {
    let op = match reply {
        Reply::Empty => Op::Empty(Empty {}),
        Reply::Allocated(ranges) => Op::AllocatedBlocks(AllocatedBlocks {
            marks: None,
            min_replicas: ranges.first().map_or(0, |range| range.container.replication.min_replicas() as u32),
            ranges: ranges.into_iter().map(block_range).collect(),
        }),
        Reply::Container(container, members) => Op::Container(container_info(&container, &members)),
    };
    ScmResponse { op: Some(op) }.to_bytes()
}

fn block_range(range: AllocatedRange) -> BlockRange {
    BlockRange {
        container: range.container.id.get(),
        first_local: range.first_local,
        count: range.count,
        epoch: range.container.epoch,
        replicas: range.replicas.iter().map(address).collect(),
        token: None,
    }
}

/// Returns the address at which clients reach a datanode.
pub(crate) fn address(node: &Node) -> NodeAddress {
    NodeAddress {
        datanode: Bytes::copy_from_slice(node.id.as_bytes()),
        host: node.host.clone(),
        data_port: node.data_port.into(),
    }
}

/// Converts a container's record to its wire form. The fields that come from datanode reports are left empty.
pub(crate) fn container_info(container: &Container, members: &[Node]) -> ContainerInfo {
    ContainerInfo {
        id: container.id.get(),
        state: container.state.name().to_owned(),
        replication: container.replication.to_string(),
        epoch: container.epoch,
        members: members.iter().map(address).collect(),
        reserved_bytes: container.reserved_bytes,
        next_local: container.next_local,
        opened_ms: container.opened_ms,
        ..ContainerInfo::default()
    }
}
