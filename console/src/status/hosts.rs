//! Reports hosts, gateways and disks that have failed. Each failure is one problem, and the problems that it causes
//! refer to it.

use std::collections::BTreeMap;

use ozone_client::proto::scm::v1::{HostInfo, HostRole, HostState, NodeInfo, Overview};

use super::disks;
use super::managers::{Assessed, UNREACHABLE};
use super::model::{HostTotals, RepairStatus};
use super::problem::{Problem, ProblemCode as Code};
use super::storage::{address, is_needed, report};
use super::text::{count, list, names, quoted};

/// LIMIT: maximum number of hosts, and of disks, that are each a problem of their own. More are listed in one.
pub(super) const SEPARATE_MAX: usize = 5;

/// Finds the host, the machine and the rack of a role.
pub(super) struct Locator<'a> {
    /// The host of each role's address.
    hosts: BTreeMap<&'a str, &'a str>,
    /// A datanode of each host.
    nodes: BTreeMap<&'a str, &'a NodeInfo>,
}

impl<'a> Locator<'a> {
    pub fn new(overview: Option<&'a Overview>) -> Self {
        let mut locator = Self { hosts: BTreeMap::new(), nodes: BTreeMap::new() };
        let Some(overview) = overview else { return locator };
        for host in &overview.hosts {
            locator.hosts.extend(host.roles.iter().map(|role| (role.address.as_str(), host.name.as_str())));
        }
        locator.nodes = overview.nodes.iter().map(|node| (locator.host_of_node(node), node)).collect();
        locator
    }

    /// Returns the host of the role at `HOST:PORT`.
    pub fn host(&self, address: &'a str) -> &'a str {
        let unlisted = || address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        self.hosts.get(address).copied().unwrap_or_else(unlisted)
    }

    pub fn host_of_node(&self, node: &'a NodeInfo) -> &'a str {
        let unlisted = node.address.as_ref().map_or("", |address| address.host.as_str());
        self.hosts.get(address(node).as_str()).copied().unwrap_or(unlisted)
    }

    /// Returns the physical machine of a host according to the topology, or else the host.
    pub fn machine(&self, host: &'a str) -> &'a str {
        self.nodes.get(host).map(|node| node.machine.as_str()).filter(|machine| !machine.is_empty()).unwrap_or(host)
    }

    /// Returns the rack of a host, which is known only if it has a datanode.
    pub fn rack(&self, host: &str) -> Option<&'a str> {
        self.nodes.get(host).map(|node| node.rack.as_str())
    }
}

/// Returns whether a host is expected to run, although none of its roles does.
fn is_down(host: &HostInfo) -> bool {
    is_expected(host) && !is_up(host)
}

fn is_up(host: &HostInfo) -> bool {
    host.roles.iter().any(|role| role.is_up)
}

fn is_expected(host: &HostInfo) -> bool {
    !host.roles.is_empty()
        && !matches!(host.state(), HostState::Drained | HostState::Maintenance | HostState::Replacing)
}

fn is_being_replaced(host: &HostInfo) -> bool {
    host.state() == HostState::Replacing || host.roles.iter().any(|role| role.is_replaced)
}

/// Returns the name of a service, and its indefinite article.
pub(super) fn role_name(service: &str) -> (&str, &'static str) {
    match service {
        "om" => ("OM", "an"),
        "scm" => ("SCM", "an"),
        "s3" => ("S3 gateway", "an"),
        "fs" => ("filesystem gateway", "a"),
        other => (other, "a"),
    }
}

/// Lists services, as in `an OM and 4 datanodes`.
pub(super) fn describe_roles<'a>(services: impl IntoIterator<Item = &'a str>) -> String {
    let mut counts: Vec<(&str, u64)> = Vec::new();
    for service in services {
        match counts.iter_mut().find(|(counted, _)| *counted == service) {
            Some((_, number)) => *number += 1,
            None => counts.push((service, 1)),
        }
    }
    let describe = |(service, number)| match role_name(service) {
        (name, article) if number == 1 => format!("{article} {name}"),
        (name, _) => count(number, name),
    };
    list(&counts.into_iter().map(describe).collect::<Vec<_>>())
}

/// An unreachable OM or SCM.
pub(super) struct LostManager<'a> {
    pub service: &'static str,
    pub host: &'a str,
}

/// Reports the failures, and returns the hosts' totals. `problems` must already contain those of the managers, the
/// datanodes and the containers.
pub(super) fn assess(
    overview: &Overview,
    [om, scm]: [&Assessed; 2],
    repair: Option<&RepairStatus>,
    problems: &mut Vec<Problem>,
) -> Option<HostTotals> {
    let locator = Locator::new(Some(overview));
    let mut lost = Vec::new();
    for (service, group) in [("om", om), ("scm", scm)] {
        let unreachable = group.status.members.iter().filter(|member| member.health == UNREACHABLE);
        lost.extend(unreachable.map(|member| LostManager { service, host: locator.host(&member.address) }));
    }
    let next = repair.map(|repair| format!(" {}", repair.summary)).unwrap_or_default();
    let mut failures = check_hosts(overview, &next);
    let host_failure = failures.first().map(|problem| problem.code);
    let mut manager_failure = None;
    let is_off = |name: &str| {
        overview.hosts.iter().any(|host| host.name == name && (is_down(host) || host.state() == HostState::Replacing))
    };
    let unreachable = lost.len();
    lost.retain(|manager| !is_off(manager.host));
    if lost.len() < unreachable {
        manager_failure = host_failure;
    }
    failures.extend(disks::check_failed(overview, &locator, &mut lost, &next));
    let any_failure = failures.first().map(|problem| problem.code);
    let manager_failure = manager_failure.or_else(|| failures.last().map(|problem| problem.code));

    let roles = || overview.hosts.iter().flat_map(|host| &host.roles);
    let is_replaced = |node: &NodeInfo| {
        let id = node.address.as_ref().map(|address| &address.datanode);
        roles().any(|role| role.is_replaced && Some(&role.datanode) == id)
    };
    let are_explained = |health: &str| {
        let mut nodes = overview.nodes.iter().filter(|node| is_needed(node) && node.health == health);
        nodes.all(|node| is_off(locator.host_of_node(node)) || is_replaced(node))
    };
    let has_lost = |service| lost.iter().any(|manager| manager.service == service);
    for (code, cause) in [
        (Code::DatanodeDead, host_failure.filter(|_| are_explained("DEAD"))),
        (Code::DatanodeStale, host_failure.filter(|_| are_explained("STALE"))),
        (Code::OmMemberUnreachable, manager_failure.filter(|_| !has_lost("om"))),
        (Code::ScmMemberUnreachable, manager_failure.filter(|_| !has_lost("scm"))),
        (Code::ContainersUnderReplicated, any_failure),
        (Code::ContainersMisReplicated, any_failure),
        (Code::RepairBlocked, any_failure),
    ] {
        if let Some(cause) = cause {
            problems.iter_mut().filter(|problem| problem.code == code.name()).for_each(|it| it.attribute_to(cause));
        }
    }
    check_roles(overview, &mut failures);
    disks::check_unused(overview, &mut failures);
    disks::check_shared(overview, &locator, &mut failures);
    problems.splice(0..0, failures);

    let number = |test: fn(&HostInfo) -> bool| overview.hosts.iter().filter(|host| test(host)).count() as u64;
    (!overview.hosts.is_empty()).then(|| HostTotals {
        total: overview.hosts.len() as u64,
        up: number(is_up),
        down: number(is_down),
    })
}

/// Returns the problems of the hosts that are down or being replaced. `next` says what happens to their data.
fn check_hosts(overview: &Overview, next: &str) -> Vec<Problem> {
    let describe = |host: &HostInfo| {
        let name = &host.name;
        let argument = quoted(&host.name);
        if host.roles.iter().all(|role| role.has_never_run) {
            return format!("{name} has joined, but has not started yet.");
        }
        let roles =
            describe_roles(host.roles.iter().filter(|role| !role.is_replaced).map(|role| role.service.as_str()));
        format!(
            "Host {name} is down. It ran {roles}.{next} Start it, or if it is lost, run \
             `ozone admin host replace {argument}`."
        )
    };
    let down: Vec<&HostInfo> = overview.hosts.iter().filter(|host| is_down(host)).collect();
    let mut problems: Vec<Problem> = if down.len() > SEPARATE_MAX {
        let listed: Vec<String> = down.iter().map(|host| host.name.clone()).collect();
        vec![Code::HostDown.with(format!("{} hosts are down: {}.{next}", down.len(), names(&listed)))]
    } else {
        down.into_iter().map(|host| Code::HostDown.with(describe(host))).collect()
    };
    for host in overview.hosts.iter().filter(|host| is_being_replaced(host) && !is_down(host)) {
        let name = &host.name;
        let needs_action = host.state() == HostState::Replacing;
        let text = match needs_action {
            true => format!("{name} is being replaced, and the new host has not started yet.{next}"),
            false => format!("{name} was replaced, and the data of its old disks is being rebuilt.{next}"),
        };
        problems.push(Problem { needs_action, ..Code::HostReplacing.with(text) });
    }
    problems
}

/// Reports the roles of running hosts that keep restarting, or that are missing without a group or the list of
/// datanodes accounting for them.
fn check_roles(overview: &Overview, problems: &mut Vec<Problem>) {
    let is_gateway = |role: &HostRole| matches!(role.service.as_str(), "s3" | "fs" | "console");
    let mut gateways = Vec::new();
    let mut others = Vec::new();
    let mut restarting = Vec::new();
    for host in overview.hosts.iter().filter(|host| is_expected(host) && is_up(host)) {
        let name = &host.name;
        for role in host.roles.iter().filter(|role| !role.is_up && (is_gateway(role) || role.has_never_run)) {
            let kind = role_name(&role.service).0;
            match is_gateway(role) {
                true => gateways.push(format!("the {kind} on {name}")),
                false if role.address == *name => others.push(format!("the {kind} on {name}")),
                false => others.push(format!("the {kind} at {}", role.address)),
            }
        }
        restarting.extend(host.restarting.iter().map(|process| format!("{process} on {name}")));
        let outside: Vec<&str> = host.roles.iter().filter(|it| it.is_outside_group).map(|it| &*it.service).collect();
        if !outside.is_empty() {
            let state = if outside.len() == 1 { "is not in its group" } else { "are not in their groups" };
            problems.push(Code::ManagerOutsideGroup.with(format!(
                "The metadata has fewer copies than {name} is set up for, because {} there {state}. If this lasts, \
                 `ozone health` and the log on {name} name the cause.",
                describe_roles(outside)
            )));
        }
    }
    report(problems, Code::GatewayDown, &gateways, "gateway", if gateways.len() == 1 { "is down" } else { "are down" });
    report(problems, Code::RoleNotStarted, &others, "role", "did not start");
    let predicate = if restarting.len() == 1 { "keeps crashing" } else { "keep crashing" };
    report(problems, Code::RoleRestarting, &restarting, "role", predicate);
}
