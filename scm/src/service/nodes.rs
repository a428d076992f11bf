//! Admin calls that list datanodes and change their operational state (in service, decommissioning or maintenance).

use std::collections::BTreeMap;
use std::sync::Arc;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::{Error, Result};
use ozone_proto::convert::datanode_id;
use ozone_proto::scm::v1 as wire;

use super::admin::registered_nodes;
use crate::core::Command;
use crate::execute::decommission_status::{self, BlockerGroup, Blockers};
use crate::executor::address;
use crate::observe::node_health::{NodeHealth, health};
use crate::observe::nodes::ObservedNode;
use crate::plan::decommission::WaitReason;
use crate::scm::{Scm, storage_error};
use crate::tables::node::{self, Node};
use crate::tables::operational_state::{self, OperationalState};

pub(crate) async fn list(scm: &Arc<Scm>, request: &wire::ListNodes) -> Result<wire::NodeList> {
    scm.log.read_barrier().await?;
    let mut waits = if request.waits { decommission_status::blockers(scm).await? } else { BTreeMap::new() };
    let nodes = registered_nodes(scm)?;
    let operations: BTreeMap<DatanodeId, OperationalState> =
        operational_state::all(&scm.log.view()).map_err(storage_error)?.into_iter().collect();
    let removed = scm.removed_datanodes()?;
    let now = scm.env.clock.boot();
    let timeouts = scm.health_timeouts();
    let report = scm.replication_report.lock();
    let topology = scm.topology.lock();
    let observed = scm.observed.lock();
    let mut describe_node = |node: &Node| {
        let operation = operations.get(&node.id).copied().unwrap_or_default();
        let remaining =
            report.blocking.get(&node.id).map(|needed| (needed.containers, needed.bytes)).unwrap_or_default();
        let initial = report.peak_blocking.get(&node.id).copied().unwrap_or_default();
        let state = observed.nodes.get(node.id);
        // If a datanode has not connected since this process started, its last heartbeat is at least that old.
        let since_heartbeat = now.saturating_sub(state.map_or(scm.started, |found| found.last_heartbeat));
        let health = match state {
            Some(_) => health(since_heartbeat, &timeouts),
            None => health(since_heartbeat, &timeouts).max(NodeHealth::Stale),
        };
        wire::NodeInfo {
            address: Some(address(node)),
            health: health.name().to_owned(),
            operation: operation.name().to_owned(),
            containers_left: remaining.0 as u32,
            bytes_left: remaining.1,
            containers_at_first: initial.0 as u32,
            bytes_at_first: initial.1,
            waits: waits.remove(&node.id).map(|waits| describe_waits(waits, &nodes)).unwrap_or_default(),
            until_ms: match operation {
                OperationalState::EnteringMaintenance(until) | OperationalState::InMaintenance(until) => until,
                _ => 0,
            },
            last_heartbeat_ms: since_heartbeat.as_millis() as u64,
            volumes: state.map(|found| found.volumes.clone()).unwrap_or_default(),
            containers: observed.replicas.count(node.id) as u32,
            corrupt_blocks: state.map_or(0, |found| found.corrupt_blocks),
            version: node.version.clone(),
            rack: topology.rack(node).to_owned(),
            machine: topology.machine(node).to_owned(),
        }
    };
    Ok(wire::NodeList {
        nodes: nodes.values().filter(|node| !removed.contains(&node.id)).map(&mut describe_node).collect(),
    })
}

pub(crate) fn describe_waits(waits: Blockers, nodes: &BTreeMap<DatanodeId, Node>) -> Vec<wire::Wait> {
    let to_wire = |(reason, BlockerGroup { containers, bytes, examples: some, awaited_nodes: on }): (
        WaitReason,
        BlockerGroup,
    )| wire::Wait {
        reason: reason.name().to_owned(),
        text: reason.description().to_owned(),
        needs_admin: reason.needs_admin(),
        containers,
        bytes,
        some: some.into_iter().map(ContainerId::get).collect(),
        on: on.iter().filter_map(|node| nodes.get(node)).map(address).collect(),
    };
    waits.into_iter().map(to_wire).collect()
}

/// Starts decommissioning or maintenance of datanodes, or returns them to service.
pub(super) async fn set_operation(scm: &Scm, request: &wire::SetNodeOperation) -> Result<()> {
    let to = match &request.operation[..] {
        "IN_SERVICE" => OperationalState::InService,
        "DECOMMISSIONING" => OperationalState::Decommissioning,
        "ENTERING_MAINTENANCE" => OperationalState::EnteringMaintenance(request.until_ms),
        other => {
            return Err(Error::invalid(format!(
                "unknown operation `{other}`; expected IN_SERVICE, DECOMMISSIONING or ENTERING_MAINTENANCE"
            )));
        }
    };
    scm.log.read_barrier().await?;
    let view = scm.log.view();
    let mut nodes = Vec::with_capacity(request.nodes.len());
    for id in &request.nodes {
        let id = datanode_id(id)?;
        if node::get(&view, id).map_err(storage_error)?.is_none() {
            return Err(Error::invalid(format!("datanode {id} not found: it has never registered")));
        }
        let from = operational_state::get(&view, id).map_err(storage_error)?;
        let to = match (from, to) {
            // Change only the end of the maintenance window. The datanode may already be offline, and could then not
            // complete ENTERING_MAINTENANCE a second time.
            (OperationalState::InMaintenance(_), OperationalState::EnteringMaintenance(until)) => {
                OperationalState::InMaintenance(until)
            }
            _ => to,
        };
        nodes.push((id, from, to));
    }
    drop(view);
    scm.log.propose(None, Command::SetOperationalState { nodes }).await.map(|_| ())
}

/// Returns whether a datanode may have replicas that it has not reported.
pub(super) async fn has_silent_datanode(scm: &Arc<Scm>) -> Result<bool> {
    if !scm.safe_mode_reasons().is_empty() {
        return Ok(true);
    }
    scm.log.read_barrier().await?;
    let nodes = registered_nodes(scm)?;
    let removed = scm.removed_datanodes()?;
    let operations: BTreeMap<DatanodeId, OperationalState> =
        operational_state::all(&scm.log.view()).map_err(storage_error)?.into_iter().collect();
    let now = scm.env.clock.boot();
    let timeouts = scm.health_timeouts();
    let observed = scm.observed.lock();
    // A datanode that has just disconnected still counts as healthy.
    let is_reporting = |node: &ObservedNode| node.stream != 0 && node.health(now, &timeouts) == NodeHealth::Healthy;
    let is_in_use =
        |id: &&DatanodeId| !removed.contains(id) && operations.get(id) != Some(&OperationalState::Decommissioned);
    Ok(nodes.keys().filter(is_in_use).any(|id| !observed.nodes.get(*id).is_some_and(is_reporting)))
}
