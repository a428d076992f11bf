//! Admin calls that list datanodes and change their operational state (in service, decommissioning or maintenance).

use std::collections::BTreeMap;
use std::sync::Arc;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::{Error, Result};
use ozone_proto::convert::datanode_id;
use ozone_proto::scm::v1 as wire;

use super::admin::nodes;
use crate::core::Command;
use crate::execute::leaving::{self, Waiting, Waits};
use crate::executor::address;
use crate::observe::node_health::{Health, health};
use crate::plan::leaving::Wait;
use crate::scm::{Scm, storage};
use crate::tables::node::{self, Node};
use crate::tables::operation::{self, Operation};

pub(super) async fn list(scm: &Arc<Scm>, request: &wire::ListNodes) -> Result<wire::NodeList> {
    scm.log.read_barrier().await?;
    let mut waits = if request.waits { leaving::waits(scm).await? } else { BTreeMap::new() };
    let nodes = nodes(scm)?;
    let operations: BTreeMap<DatanodeId, Operation> =
        operation::all(&*scm.log.store()).map_err(storage)?.into_iter().collect();
    let now = scm.env.clock.boot();
    let intervals = scm.intervals();
    let report = scm.replication.lock();
    let topology = scm.topology.lock();
    let seen = scm.seen.lock();
    let mut one = |node: &Node| {
        let operation = operations.get(&node.id).copied().unwrap_or_default();
        let left = report.needed.get(&node.id).map(|needed| (needed.containers, needed.bytes)).unwrap_or_default();
        let at_first = report.at_first.get(&node.id).copied().unwrap_or_default();
        let found = seen.nodes.get(node.id);
        // If a datanode has not connected since this process started, its last heartbeat is at least that old.
        let silence = now.saturating_sub(found.map_or(scm.started, |found| found.last_beat));
        let health = match found {
            Some(_) => health(silence, &intervals),
            None => health(silence, &intervals).max(Health::Stale),
        };
        wire::NodeInfo {
            address: Some(address(node)),
            health: health.name().to_owned(),
            operation: operation.name().to_owned(),
            containers_left: left.0 as u32,
            bytes_left: left.1,
            containers_at_first: at_first.0 as u32,
            bytes_at_first: at_first.1,
            waits: waits.remove(&node.id).map(|waits| describe(waits, &nodes)).unwrap_or_default(),
            until_ms: match operation {
                Operation::EnteringMaintenance(until) | Operation::InMaintenance(until) => until,
                _ => 0,
            },
            last_heartbeat_ms: silence.as_millis() as u64,
            volumes: found.map(|found| found.volumes.clone()).unwrap_or_default(),
            containers: seen.replicas.count(node.id) as u32,
            corrupt_blocks: found.map_or(0, |found| found.corrupt_blocks),
            version: node.version.clone(),
            rack: topology.rack(node).to_owned(),
            machine: topology.machine(node).to_owned(),
        }
    };
    Ok(wire::NodeList { nodes: nodes.values().map(&mut one).collect() })
}

fn describe(waits: Waits, nodes: &BTreeMap<DatanodeId, Node>) -> Vec<wire::Wait> {
    let one = |(why, Waiting { containers, bytes, some, on }): (Wait, Waiting)| wire::Wait {
        reason: why.name().to_owned(),
        text: why.text().to_owned(),
        needs_admin: why.needs_admin(),
        containers,
        bytes,
        some: some.into_iter().map(ContainerId::get).collect(),
        on: on.iter().filter_map(|node| nodes.get(node)).map(address).collect(),
    };
    waits.into_iter().map(one).collect()
}

/// Starts decommissioning or maintenance of datanodes, or returns them to service.
pub(super) async fn set_operation(scm: &Scm, request: &wire::SetNodeOperation) -> Result<()> {
    let to = match &request.operation[..] {
        "IN_SERVICE" => Operation::InService,
        "DECOMMISSIONING" => Operation::Decommissioning,
        "ENTERING_MAINTENANCE" => Operation::EnteringMaintenance(request.until_ms),
        other => {
            return Err(Error::invalid(format!(
                "unknown operation `{other}`; expected IN_SERVICE, DECOMMISSIONING or ENTERING_MAINTENANCE"
            )));
        }
    };
    scm.log.read_barrier().await?;
    let store = scm.log.store();
    let mut nodes = Vec::with_capacity(request.nodes.len());
    for id in &request.nodes {
        let id = datanode_id(id)?;
        if node::get(&*store, id).map_err(storage)?.is_none() {
            return Err(Error::invalid(format!("datanode {id} not found: it has never registered")));
        }
        let from = operation::get(&*store, id).map_err(storage)?;
        let to = match (from, to) {
            // Change only the end of the maintenance window. The datanode may already be offline, and could then not
            // complete ENTERING_MAINTENANCE a second time.
            (Operation::InMaintenance(_), Operation::EnteringMaintenance(until)) => Operation::InMaintenance(until),
            _ => to,
        };
        nodes.push((id, from, to));
    }
    drop(store);
    scm.log.propose(None, Command::SetOperation { nodes }).await.map(|_| ())
}
