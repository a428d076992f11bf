//! `ozone admin upgrade`: shows which build each node runs, and finalizes an upgrade once all run the same one.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use clap::Subcommand;
use ozone_client::proto::consensus::v1::group_command::Command as GroupRequest;
use ozone_client::proto::consensus::v1::{Empty, Group, GroupCommand};
use ozone_client::proto::scm::v1::{ActiveRole, GetActivity, ListNodes, NodeInfo};
use ozone_common::ErrorCode;
use serde::Serialize;

use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin upgrade`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List the version of each manager, datanode and gateway, and say whether the upgrade can be finalized
    Status,
    /// Enable the new version's storage formats and the features that need them
    ///
    /// All managers and datanodes must be running the same version, and so must the gateways that are up. Afterwards,
    /// the cluster cannot be downgraded.
    Finalize {
        /// Only check whether the upgrade can be finalized
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let fetch = || cluster.run(Manager::Scm, None, async |connection| Status::fetch(&connection).await);
        let mut status = fetch()?;
        if let Self::Finalize { dry_run, yes } = self {
            if !status.obstacles.is_empty() {
                bail!("cannot finalize the upgrade: {}", status.obstacles.join("; "));
            }
            if !dry_run && !status.finalized {
                if !yes {
                    confirm("Finalizing enables new storage formats, after which the cluster cannot be downgraded")?;
                }
                cluster.run(Manager::Scm, None, async |connection| {
                    send(&connection, GroupRequest::Finalize(Empty {})).await
                })?;
                status = fetch()?;
            }
        }
        Ok(output.show(&status, || status.describe())?)
    }
}

/// Sends a request to the SCM group and then to the OM group. Returns their states in that order.
async fn send(connection: &Connection, request: GroupRequest) -> Result<[Group; 2]> {
    let command = || GroupCommand { command: Some(request) };
    let scm = connection.client.scm()?.group(&connection.context(), command()).await?;
    Ok([scm, connection.client.om_group(&connection.context(), command()).await?])
}

/// The state of an upgrade, which is also the JSON output.
#[derive(Serialize)]
struct Status {
    nodes: Vec<Node>,
    layouts: Vec<Layout>,
    /// Whether both groups use the latest layout that their leaders support.
    finalized: bool,
    /// The reasons why an upgrade cannot be finalized now.
    obstacles: Vec<String>,
}

#[derive(Serialize)]
struct Node {
    role: &'static str,
    address: String,
    /// The version that the node last reported, or empty if it has reported none.
    version: String,
    running: bool,
}

#[derive(Serialize)]
struct Layout {
    role: &'static str,
    current: u32,
    supported: u32,
}

impl Status {
    async fn fetch(connection: &Connection) -> Result<Self> {
        let [scm, om] = send(connection, GroupRequest::Describe(Empty {})).await?;
        let datanodes = connection.client.scm()?.list_nodes(&connection.context(), ListNodes::default()).await?.nodes;
        let roles = match connection.client.scm()?.get_activity(&connection.context(), GetActivity {}).await {
            // An SCM of an earlier release does not know the gateways.
            Err(error) if error.code == ErrorCode::NotSupported => Vec::new(),
            activity => activity?.roles,
        };
        Ok(Self::new(&scm, &om, &datanodes, &roles))
    }

    fn new(scm: &Group, om: &Group, datanodes: &[NodeInfo], roles: &[ActiveRole]) -> Self {
        let mut nodes = Vec::new();
        let mut layouts = Vec::new();
        for (role, group) in [("scm", scm), ("om", om)] {
            layouts.push(Layout { role, current: group.layout, supported: group.layout_known });
            nodes.extend(group.members.iter().map(|member| Node {
                role,
                address: member.address.clone(),
                version: member.version.clone(),
                running: super::group::is_reachable(member),
            }));
        }
        nodes.extend(datanodes.iter().filter(|node| node.operation != "DECOMMISSIONED").map(|node| Node {
            role: "datanode",
            address: node.address.as_ref().map(|at| format!("{}:{}", at.host, at.data_port)).unwrap_or_default(),
            version: node.version.clone(),
            running: node.health == "HEALTHY",
        }));
        for (service, role) in [("s3", "s3g"), ("fs", "httpfs")] {
            nodes.extend(roles.iter().filter(|gateway| gateway.service == service).map(|gateway| Node {
                role,
                address: gateway.address.clone(),
                version: gateway.version.clone(),
                running: true,
            }));
        }
        nodes.sort_by(|a, b| a.address.cmp(&b.address));

        let silent = nodes.iter().filter(|node| !node.running || node.version.is_empty());
        let mut obstacles: Vec<_> = silent
            .map(|node| format!("the {} at {} is not responding, so start or remove it", node.role, node.address))
            .collect();
        let versions: BTreeSet<_> = nodes.iter().map(|node| node.version.as_str()).filter(|v| !v.is_empty()).collect();
        if versions.len() > 1 {
            obstacles.push(format!("the nodes run different versions ({})", Vec::from_iter(versions).join(", ")));
        }
        let finalized = layouts.iter().all(|layout| layout.current >= layout.supported);
        Self { nodes, layouts, finalized, obstacles }
    }

    fn describe(&self) -> String {
        let columns = ["ADDRESS", "ROLE", "VERSION"].map(Column::Text);
        let rows = self.nodes.iter().map(|node| vec![node.address.clone(), node.role.into(), node.version.clone()]);
        let mut text = render::table(&columns, rows);
        for Layout { role, current, supported } in &self.layouts {
            text += &format!("The {role} group uses layout version {current} and supports {supported}.\n");
        }
        text.extend(self.obstacles.iter().map(|obstacle| format!("Warning: {obstacle}\n")));
        text + match (self.obstacles.is_empty(), self.finalized) {
            (false, _) => "",
            (true, true) => "All nodes run the same version, and nothing is left to finalize.",
            (true, false) => "All nodes run the same version. To finish, run `ozone admin upgrade finalize`.",
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::consensus::v1::Member;

    use super::*;

    fn group(layout: u32, version: &str, health: &str) -> Group {
        let member = |version: &str, health: &str| Member {
            address: "h1:1".into(),
            version: version.into(),
            health: health.into(),
            ..Member::default()
        };
        let members = vec![member("new", "HEALTHY"), member(version, health)];
        Group { members, layout, layout_known: 2, ..Group::default() }
    }

    #[test]
    fn a_gateway_of_another_version_prevents_finalizing() {
        let managers = group(1, "new", "HEALTHY");
        for (version, obstacles) in [("new", 0), ("old", 1)] {
            let gateway = ActiveRole { service: "s3".into(), version: version.into(), ..ActiveRole::default() };
            assert_eq!(Status::new(&managers, &managers, &[], &[gateway]).obstacles.len(), obstacles);
        }
    }

    #[test]
    fn finalizing_needs_every_node_in_service_to_run_the_same_version() {
        let cases = [
            (("new", "HEALTHY"), ("new", "HEALTHY", "IN_SERVICE"), ""),
            (("new", "LAGGING"), ("old", "DEAD", "DECOMMISSIONED"), ""),
            (("old", "HEALTHY"), ("new", "HEALTHY", "IN_SERVICE"), "different versions (new, old)"),
            (("new", "HEALTHY"), ("old", "HEALTHY", "IN_SERVICE"), "different versions (new, old)"),
            (("new", "UNREACHABLE"), ("new", "HEALTHY", "IN_SERVICE"), "the om at h1:1 is not responding"),
            (("", "HEALTHY"), ("new", "HEALTHY", "IN_SERVICE"), "the om at h1:1 is not responding"),
            (("new", "HEALTHY"), ("new", "STALE", "IN_MAINTENANCE"), "the datanode at"),
        ];
        for (om, (version, health, operation), expected) in cases {
            let (version, health, operation) = (version.into(), health.into(), operation.into());
            let datanode = NodeInfo { version, health, operation, ..NodeInfo::default() };
            let status = Status::new(&group(2, "new", "HEALTHY"), &group(1, om.0, om.1), &[datanode], &[]);
            let obstacles = status.obstacles.concat();
            assert!(obstacles.contains(expected) && obstacles.is_empty() == expected.is_empty(), "{obstacles}");
            assert!(!status.finalized);
            assert_eq!(status.describe().contains("upgrade finalize"), expected.is_empty());
        }
    }
}
