//! `ozone admin host`: lists, drains, removes and replaces hosts, each with all its roles and certificates.

mod list;
mod members;
mod remove;
mod root;

use anyhow::Result;
use clap::Subcommand;
use ozone_client::proto::scm::v1::{ChangeHost, HostAction, HostState, ListHosts};
use ozone_console::nodes::hosts;

use self::list::HostJson;
use self::remove::RemoveArgs;
use super::datanode::{WaitArgs, refuse_obstacles, wait_until_decommissioned};
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::Output;

/// The subcommands of `ozone admin host`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List the hosts with their states and roles
    List,
    /// Move all data and the leadership off a host, so that it can be removed
    ///
    /// Decommissions all its datanodes. Without `--wait`, `ozone admin datanode status` shows the progress.
    Drain {
        /// Host, as shown by `list`
        host: String,
        /// Return the host's datanodes to service
        #[arg(long, conflicts_with_all = ["wait", "force"])]
        cancel: bool,
        /// Start although the drain cannot finish, or leaves data with less protection
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove a drained or dead host for good, with its datanodes, managers, gateways and certificates
    ///
    /// Run this on another host. If it is interrupted, run it again.
    Remove(RemoveArgs),
    /// Revoke a lost or reinstalled host, and print the command with which its replacement joins
    ///
    /// The replacement must have the same name. The old datanodes leave the lists once their data is rebuilt.
    Replace(RemoveArgs),
    /// Stop expecting the gateways of a host that are down
    ///
    /// A gateway is listed again once it runs, or while `cluster.roles` of a running `ozone server` has it.
    Forget {
        /// Host, as shown by `list`
        host: String,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        cluster.run(Manager::Scm, None, async |connection| {
            let client = &connection.client;
            let context = connection.context();
            match self {
                Self::List => {
                    let hosts = client.scm()?.list_hosts(&context, ListHosts {}).await?.hosts;
                    let json: Vec<_> = hosts.iter().map(HostJson::from).collect();
                    Ok(output.show(&json, || list::describe(&hosts))?)
                }
                Self::Drain { host, cancel, force, wait } => {
                    drain(&connection, output, &host, cancel, force, &wait).await
                }
                Self::Remove(args) => args.run(cluster, &connection, output, HostAction::Remove).await,
                Self::Replace(args) => args.run(cluster, &connection, output, HostAction::Replace).await,
                Self::Forget { host: name } => {
                    let request = ChangeHost { name, action: HostAction::Forget.into(), ..ChangeHost::default() };
                    let host = client.scm()?.change_host(&context, request).await?.host.unwrap_or_default();
                    let down = host.roles.iter().filter(|role| !role.is_up).map(|role| role.service.as_str());
                    let forgotten: Vec<&str> = down.filter(|name| matches!(*name, "s3" | "fs" | "console")).collect();
                    let text = match forgotten.is_empty() {
                        true => format!("No gateway of {} is down.", host.name),
                        false => format!("No longer expecting {} on {}.", forgotten.join(", "), host.name),
                    };
                    Ok(output.show(&serde_json::json!({ "name": host.name, "forgotten": forgotten }), || text)?)
                }
            }
        })
    }
}

async fn drain(
    connection: &Connection,
    output: Output,
    name: &str,
    cancel: bool,
    force: bool,
    wait: &WaitArgs,
) -> Result<()> {
    let client = &connection.client;
    let host = hosts::find(client, &connection.context(), name).await?;
    let nodes = hosts::datanodes(&host);
    if !cancel && !force {
        refuse_obstacles(connection, &nodes, &format!("drain {}", host.name)).await?;
    }
    hosts::set_draining(client, &connection.context(), &host, !cancel).await?;
    if !cancel {
        for manager in members::MANAGERS {
            members::move_leadership(connection, manager, &host).await?;
        }
    }
    if let Some(waiter) = wait.start() {
        wait_until_decommissioned(connection, &nodes, waiter).await?;
    }
    let host = hosts::find(client, &connection.context(), name).await?;
    let text = match nodes.len() {
        0 => format!("{} has no datanode to drain.", host.name),
        _ if host.state() == HostState::Draining => {
            format!("{} is DRAINING. `ozone admin datanode status` shows the progress.", host.name)
        }
        _ => format!("{} is {}.", host.name, hosts::state_name(&host)),
    };
    Ok(output.show(&HostJson::from(&host), || text)?)
}
