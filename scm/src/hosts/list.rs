//! Describes the hosts for `ozone admin host list` and the status.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::Result;
use ozone_proto::scm::v1::{HostInfo, HostRole, HostState};
use ozone_rpc::address::{host_of, port_of};

use super::{SERVICES, Table, current, datanodes, is_settled, silence};
use crate::observe::node_health::NodeHealth;
use crate::scm::{Scm, storage_error};
use crate::tables::host::{ExpectedRole, Host};
use crate::tables::node::Node;
use crate::tables::operational_state::{self, OperationalState};

/// Returns all hosts that have a role, in name order. The caller must have passed a read barrier.
pub(crate) fn all(scm: &Scm) -> Result<Vec<HostInfo>> {
    let table = current(scm)?;
    let (nodes, mut hosts) = (datanodes(scm, &table)?, Vec::new());
    for name in table.keys().chain(nodes.keys()).collect::<BTreeSet<_>>() {
        let host = describe(scm, &table, &nodes, name)?;
        if !host.roles.is_empty() || host.state() == HostState::Replacing {
            hosts.push(host);
        }
    }
    Ok(hosts)
}

pub(super) fn describe(scm: &Scm, table: &Table, nodes: &BTreeMap<String, Vec<Node>>, name: &str) -> Result<HostInfo> {
    let (unknown, now_ms) = (Host::default(), scm.now_ms());
    let host = table.get(name).unwrap_or(&unknown);
    // A role that has never run gets as long to start as any other has to report.
    let is_starting = |role: &&ExpectedRole| {
        role.address.is_empty() && u128::from(now_ms.saturating_sub(role.down_since_ms)) < silence(scm).as_millis()
    };
    let mut roles: Vec<HostRole> =
        host.roles.iter().filter(|role| !is_starting(role)).map(|role| describe_role(name, role)).collect();
    let mut operations = Vec::new();
    for node in nodes.get(name).into_iter().flatten() {
        let role =
            HostRole { is_replaced: host.replaced.contains(&node.id.to_string()), ..describe_datanode(scm, node) };
        if !role.is_replaced {
            operations.push(operational_state::get(&scm.log.view(), node.id).map_err(storage_error)?);
        }
        roles.push(role);
    }
    let order = |role: &HostRole| SERVICES.iter().position(|(service, _)| *service == role.service);
    roles.sort_by_cached_key(|role| (order(role), port_of(&role.address), role.is_replaced));
    let state = if host.is_replacing { HostState::Replacing } else { state(&roles, &operations) };
    Ok(HostInfo { name: name.to_owned(), state: state.into(), roles, certificates: host.certificates.clone() })
}

fn describe_role(name: &str, role: &ExpectedRole) -> HostRole {
    let address = match port_of(&role.address) {
        None => name,
        Some(0) => host_of(&role.address),
        Some(_) => &role.address,
    };
    HostRole {
        service: role.service.clone(),
        address: address.to_owned(),
        is_up: role.down_since_ms == 0,
        down_since_ms: role.down_since_ms,
        has_never_run: role.address.is_empty(),
        ..HostRole::default()
    }
}

fn describe_datanode(scm: &Scm, node: &Node) -> HostRole {
    let (now, timeouts) = (scm.env.clock.boot(), scm.health_timeouts());
    let seen = scm.observed.lock().nodes.get(node.id).map(|seen| (seen.health(now, &timeouts), seen.last_heartbeat));
    let (is_up, down_since_ms) = match seen {
        Some((NodeHealth::Healthy, _)) => (true, 0),
        Some((_, at)) => (false, scm.now_ms().saturating_sub(now.saturating_sub(at).as_millis() as u64)),
        None => (now.saturating_sub(scm.started) < timeouts.stale && !is_settled(scm), 0),
    };
    HostRole {
        service: "datanode".to_owned(),
        address: format!("{}:{}", node.host, node.data_port),
        is_up,
        down_since_ms,
        datanode: node.id.as_bytes().to_vec().into(),
        ..HostRole::default()
    }
}

/// Returns the state of a host with these roles, whose datanodes have these operational states.
fn state(roles: &[HostRole], operations: &[OperationalState]) -> HostState {
    use OperationalState::{Decommissioned, Decommissioning, InMaintenance};
    let all = |test: fn(&OperationalState) -> bool| !operations.is_empty() && operations.iter().all(test);
    let current = || roles.iter().filter(|role| !role.is_replaced);
    match () {
        () if all(|state| *state == Decommissioned) => HostState::Drained,
        () if all(|state| matches!(state, Decommissioned | InMaintenance(_))) => HostState::Maintenance,
        () if !current().any(|role| role.is_up) => HostState::Down,
        () if all(|state| matches!(state, Decommissioned | Decommissioning)) => HostState::Draining,
        () if current().all(|role| role.is_up) => HostState::Up,
        () => HostState::Degraded,
    }
}
