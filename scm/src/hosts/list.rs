//! Describes the hosts for `ozone admin host list` and the status.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::Result;
use ozone_proto::scm::v1::{HostInfo, HostRole, HostState};
use ozone_rpc::address::{host_of, port_of, with_port};

use super::reports::OfHost;
use super::{SERVICES, Table, current, datanodes, is_manager, is_settled, silence};
use crate::observe::node_health::NodeHealth;
use crate::scm::{Scm, storage_error};
use crate::tables::host::{ExpectedRole, Host};
use crate::tables::node::Node;
use crate::tables::operational_state::{self, OperationalState};

/// Returns all hosts that have a role, in name order. The caller must have passed a read barrier.
pub(crate) fn all(scm: &Scm) -> Result<Vec<HostInfo>> {
    let table = current(scm)?;
    let nodes = datanodes(scm, &table)?;
    let mut hosts = Vec::new();
    for name in table.keys().chain(nodes.keys()).collect::<BTreeSet<_>>() {
        let host = describe(scm, &table, &nodes, name)?;
        if !host.roles.is_empty() || host.state() == HostState::Replacing {
            hosts.push(host);
        }
    }
    Ok(hosts)
}

pub(super) fn describe(scm: &Scm, table: &Table, nodes: &BTreeMap<String, Vec<Node>>, name: &str) -> Result<HostInfo> {
    let unknown = Host::default();
    let now_ms = scm.now_ms();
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
    let reports = scm.hosts.reports.lock().of_host(name);
    add_planned(name, &reports, &mut roles);
    let order = |role: &HostRole| SERVICES.iter().position(|(service, _)| *service == role.service);
    roles.sort_by_cached_key(|role| (order(role), port_of(&role.address), role.is_replaced));
    let state = match state(&roles, &operations) {
        _ if host.is_replacing => HostState::Replacing,
        HostState::Up if !reports.restarting.is_empty() => HostState::Degraded,
        state => state,
    };
    // The roles notice a change at different times, so the latest report alone would make a warning come and go.
    let unused_disks: BTreeSet<String> = reports.roles.into_iter().flat_map(|role| role.unused_disks).collect();
    Ok(HostInfo {
        name: name.to_owned(),
        state: state.into(),
        roles,
        certificates: host.certificates.clone(),
        unused_disks: unused_disks.into_iter().collect(),
        restarting: reports.restarting,
    })
}

/// Adds the roles that `ozone server` is set up to run, but of which the cluster has no record: managers outside their
/// groups, and datanodes that have never registered.
fn add_planned(name: &str, reports: &OfHost, roles: &mut Vec<HostRole>) {
    let latest = reports.roles.iter().filter(|role| !role.planned.is_empty()).max_by_key(|role| role.last);
    let Some(latest) = latest else { return };
    for planned in &latest.planned {
        let service = &planned.service;
        let port = u16::try_from(planned.port).unwrap_or(0);
        let is_same = |other: &String, address: &str| other == service && port_of(address) == Some(port);
        let is_known = !is_manager(service) || reports.groups.contains(service);
        if port == 0 || !is_known || roles.iter().any(|role| !role.is_replaced && is_same(&role.service, &role.address))
        {
            continue;
        }
        // This role is more exact than the one that stands for the whole service.
        roles.retain(|role| role.service != *service || port_of(&role.address).is_some());
        roles.push(HostRole {
            service: service.clone(),
            address: with_port(name, port),
            is_up: reports.roles.iter().any(|role| is_same(&role.service, &role.address)),
            has_never_run: !is_manager(service),
            is_outside_group: is_manager(service),
            ..HostRole::default()
        });
    }
    // A datanode whose port the plan does not know can only be counted.
    let planned = latest.planned.iter().filter(|role| role.service == "datanode").count();
    let listed = roles.iter().filter(|role| role.service == "datanode" && !role.is_replaced).count();
    let service = "datanode".to_owned();
    let address = name.to_owned();
    let missing = HostRole { service, address, has_never_run: true, ..HostRole::default() };
    roles.extend(std::iter::repeat_n(missing, planned.saturating_sub(listed)));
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
    let now = scm.env.clock.boot();
    let timeouts = scm.health_timeouts();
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
        () if current().all(|role| role.is_up && !role.is_outside_group) => HostState::Up,
        () => HostState::Degraded,
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::scm::v1::PlannedRole;

    use super::*;
    use crate::hosts::reports::Running;

    #[test]
    fn planned_roles_without_a_record_are_listed() {
        let planned = [("om", 1), ("om", 2), ("om", 3), ("scm", 4), ("datanode", 5), ("datanode", 6), ("datanode", 0)];
        let planned = planned.map(|(service, port)| PlannedRole { service: service.into(), port }).into();
        let running = Running { service: "om".into(), address: "h:2".into(), planned, ..Running::default() };
        // No SCM has reported its group's members yet.
        let reports = OfHost { roles: vec![running], groups: vec!["om".into()], ..OfHost::default() };
        let role = |(service, address): (&str, &str)| HostRole {
            service: service.into(),
            address: address.into(),
            ..HostRole::default()
        };
        let mut roles = Vec::from([("om", "alias:1"), ("datanode", "h:5"), ("datanode", "h")].map(role));
        add_planned("h", &reports, &mut roles);
        let found = roles.iter().map(|it| (it.address.as_str(), it.is_up, it.is_outside_group, it.has_never_run));
        let expected = [
            ("h:2", true, true, false),
            ("h:3", false, true, false),
            ("h:6", false, false, true),
            ("h", false, false, true),
        ];
        assert_eq!(Vec::from_iter(found.skip(2)), expected);
    }
}
