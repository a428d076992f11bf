//! Checks whether hosts can be stopped together. The SCM checks the containers, and this module checks the quorums of
//! the OM and the SCM.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ozone_client::proto::consensus::v1::{Group, GroupCommand, Member};
use ozone_client::proto::scm::v1::{CheckStop, ListNodes, NodeInfo, StopObstacle};
use ozone_client::{CallContext, Client};
use ozone_common::id::DatanodeId;
use ozone_common::{Error, ErrorCode};

use super::{node_address, uuid, wire_id};

/// Checks whether hosts can be stopped together. It looks up each host name only once.
#[derive(Default)]
pub struct StopCheck(Resolver);

impl StopCheck {
    /// Returns the reasons why the processes cannot be stopped now. Each name is a host with all its datanodes, OMs and
    /// SCMs, or one process by `HOST:PORT` or datanode ID. `context` makes the context of each call.
    ///
    /// # Errors
    /// `EntityNotFound` if a name matches no process, or the error of a call.
    pub async fn run(
        &mut self,
        client: &Client,
        context: impl Fn() -> CallContext,
        names: &[String],
    ) -> Result<Vec<StopObstacle>, Error> {
        let resolver = &mut self.0;
        let nodes = client.scm()?.list_nodes(&context(), ListNodes::default()).await?.nodes;
        let scm = client.scm()?.group(&context(), GroupCommand::DESCRIBE).await?;
        let om = client.om_group(&context(), GroupCommand::DESCRIBE).await;
        let om = om.map_err(|error| error.context("failed to check the OM's quorum"))?;

        let members = || om.members.iter().chain(&scm.members);
        let addresses: Vec<String> =
            nodes.iter().map(node_address).chain(members().map(|it| it.address.clone())).collect();
        let is_host = |name: &&String| name.parse::<DatanodeId>().is_err() && !addresses.contains(name);
        let hosts = names.iter().filter(is_host).map(|name| name.trim_matches(['[', ']']));
        let hosts = hosts.chain(addresses.iter().map(|address| host_of(address))).map(str::to_owned).collect();
        resolver.resolve(hosts).await;
        let selects = |name: &str, address: &str| name == address || resolver.is_same_host(name, host_of(address));
        let selects_node = |name: &str, node: &NodeInfo| name == uuid(node) || selects(name, &node_address(node));
        let is_known = |name: &str| {
            nodes.iter().any(|node| selects_node(name, node)) || members().any(|member| selects(name, &member.address))
        };
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            let text = format!("no datanode, OM or SCM runs on `{name}`; `datanode list` shows the addresses");
            return Err(Error::new(ErrorCode::EntityNotFound, text));
        }
        let is_stopping = |node: &&NodeInfo| names.iter().any(|name| selects_node(name, node));
        let request = CheckStop { nodes: nodes.iter().filter(is_stopping).map(wire_id).collect() };
        let mut obstacles = client.scm()?.check_stop(&context(), request).await?.obstacles;
        for (role, group) in [("OM", &om), ("SCM", &scm)] {
            obstacles
                .extend(check_quorum(role, group, |member| names.iter().any(|name| selects(name, &member.address))));
        }
        Ok(obstacles)
    }
}

/// Returns an obstacle if a voter stops, and the other healthy voters are not a majority.
fn check_quorum(role: &str, group: &Group, is_stopping: impl Fn(&Member) -> bool) -> Option<StopObstacle> {
    let voters = group.members.iter().filter(|member| member.voter);
    let (stopping, others): (Vec<&Member>, Vec<&Member>) = voters.partition(|member| is_stopping(member));
    let total = stopping.len() + others.len();
    let healthy = others.iter().filter(|member| member.health == "HEALTHY").count();
    let needed = total / 2 + 1;
    let has_leader = group.members.iter().any(|member| member.leader);
    let text = match () {
        () if stopping.is_empty() || healthy >= needed && has_leader => return None,
        () if healthy >= needed => format!("the {role} group has no leader"),
        () => {
            let unwell = others.iter().filter(|member| member.health != "HEALTHY");
            let causes: String = unwell.map(|member| format!("; {} is {}", member.address, member.health)).collect();
            format!("{healthy} of {total} {role} voters would be left healthy, but a quorum needs {needed}{causes}")
        }
    };
    Some(StopObstacle { reason: format!("{role}_QUORUM"), text, containers: None })
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

async fn look_up(host: String) -> (String, BTreeSet<IpAddr>) {
    let found = tokio::net::lookup_host((host.clone(), 0)).await;
    (host, found.into_iter().flatten().map(|address| address.ip()).collect())
}

/// Recognizes one host under different names, because a datanode and a manager may advertise it differently.
#[derive(Default)]
struct Resolver(BTreeMap<String, BTreeSet<IpAddr>>);

impl Resolver {
    /// Looks up each host once. A host that does not resolve is compared only by its name.
    async fn resolve(&mut self, hosts: BTreeSet<String>) {
        let new = hosts.into_iter().filter(|host| !self.0.contains_key(host));
        let lookups: Vec<_> = new.map(look_up).collect();
        let resolved = futures::future::join_all(lookups).await;
        self.0.extend(resolved);
    }

    fn is_same_host(&self, name: &str, host: &str) -> bool {
        let name = name.trim_matches(['[', ']']);
        let addresses = self.0.get(name).zip(self.0.get(host));
        name.eq_ignore_ascii_case(host) || addresses.is_some_and(|(ours, theirs)| !ours.is_disjoint(theirs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_healthy_voters_must_be_a_majority() {
        // Members are `L`eader, `h`ealthy, lagging (`b`ehind), `u`nreachable or `n`on-voting. The first ones stop.
        for (members, stopping, is_safe) in [
            ("Lhh", 1, true),
            ("Lhh", 2, false),
            ("Lhb", 1, false),
            ("Lhu", 1, false),
            ("uLh", 1, true),
            ("hhh", 1, false),
            ("Lhn", 1, false),
            ("nL", 1, true),
            ("L", 1, false),
            ("Luu", 0, true),
            ("Lhhhh", 2, true),
        ] {
            let member = |(id, letter): (u64, char)| {
                let health = match letter {
                    'b' => "LAGGING",
                    'u' => "UNREACHABLE",
                    _ => "HEALTHY",
                };
                Member { id, voter: letter != 'n', leader: letter == 'L', health: health.into(), ..Member::default() }
            };
            let group = Group { members: (0..).zip(members.chars()).map(member).collect(), ..Group::default() };
            let obstacle = check_quorum("OM", &group, |member| member.id < stopping);
            assert_eq!(obstacle.is_none(), is_safe, "{members}, stopping {stopping}: {obstacle:?}");
        }
    }
}
