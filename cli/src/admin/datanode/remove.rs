//! `ozone admin datanode remove`: removes stopped datanodes from the list.

use std::collections::BTreeSet;

use anyhow::Result;
use clap::Args;
use ozone_client::proto::scm::v1::{NodeInfo, RemoveNode, RemovedNode};
use serde::Serialize;

use super::disk::{SampleJson, describe_sample};
use super::{find_all, has_name, node_address, uuid, wire_id};
use crate::confirm::confirm;
use crate::connect::Connection;
use crate::render::Output;

/// The arguments of `ozone admin datanode remove`.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Datanode, given by ID, by HOST:PORT, or by host for all its dead, stale and decommissioned datanodes
    #[arg(value_name = "DATANODE")]
    node: String,
    /// Remove the datanode even if containers still need it
    #[arg(long)]
    force: bool,
    /// Check whether the datanode can be removed, but do not remove it
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation of --force
    #[arg(short, long)]
    yes: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RemovedJson {
    id: String,
    removed: bool,
    certificate_id: Option<String>,
    needed_by: SampleJson,
}

impl RemoveArgs {
    pub(super) async fn run(self, connection: &Connection, output: Output, nodes: &[NodeInfo]) -> Result<()> {
        let selected = select(nodes, &self.node)?;
        // A refusal of one datanode leaves all of them listed.
        if !self.dry_run && (selected.len() > 1 || self.force && !self.yes) {
            self.check_and_confirm(connection, &selected).await?;
        }
        let mut text = String::new();
        let mut json = Vec::new();
        let mut responses = Vec::new();
        for node in selected {
            let response = self.send(connection, node, self.dry_run).await?;
            text.push_str(&format!("{} {}\n", name(node), if self.dry_run { "can be removed" } else { "was removed" }));
            json.push(RemovedJson {
                id: uuid(node),
                removed: !self.dry_run,
                certificate_id: Some(response.certificate_id.clone()).filter(|id| !id.is_empty()),
                needed_by: response.needed_by.clone().into(),
            });
            responses.push(response);
        }
        text.push_str(&describe_valid_certificates(&responses));
        Ok(match &json[..] {
            [one] => output.show(one, || text),
            _ => output.show(&json, || text),
        }?)
    }

    async fn send(&self, connection: &Connection, node: &NodeInfo, dry_run: bool) -> Result<RemovedNode> {
        let request = RemoveNode { datanode: wire_id(node), force: self.force, dry_run };
        Ok(connection.client.scm()?.remove_node(&connection.context(), request).await?)
    }

    /// Checks that all of `nodes` can be removed, and asks if containers still need one of them.
    async fn check_and_confirm(&self, connection: &Connection, nodes: &[&NodeInfo]) -> Result<()> {
        let mut effects = Vec::new();
        for node in nodes {
            if let Some(needed_by) = self.send(connection, node, true).await?.needed_by.filter(|it| it.count > 0) {
                effects.push(format!("{}, which is still a member of {}", name(node), describe_sample(&needed_by)));
            }
        }
        if !effects.is_empty() && !self.yes {
            confirm(&format!("This removes {}", effects.join(", and ")))?;
        }
        Ok(())
    }
}

fn name(node: &NodeInfo) -> String {
    format!("datanode {} ({})", uuid(node), node_address(node))
}

/// Returns the stopped datanodes with this name, or else all with it. A reinstalled host has running datanodes beside
/// the dead ones, even at the same address.
fn select<'a>(nodes: &'a [NodeInfo], name: &str) -> Result<Vec<&'a NodeInfo>> {
    let is_stopped = |node: &NodeInfo| node.health != "HEALTHY" || node.operation == "DECOMMISSIONED";
    let stopped: Vec<&NodeInfo> = nodes.iter().filter(|node| has_name(node, name) && is_stopped(node)).collect();
    if stopped.is_empty() { find_all(nodes, name) } else { Ok(stopped) }
}

/// Says how to revoke the certificates that the removals leave valid. The last response describes the host.
fn describe_valid_certificates(responses: &[RemovedNode]) -> String {
    let ids = responses.iter().flat_map(|it| it.host_certificates.iter().chain([&it.certificate_id]));
    let ids: BTreeSet<&String> = ids.filter(|id| !id.is_empty()).collect();
    let Some(last) = responses.last().filter(|_| !ids.is_empty()) else { return String::new() };
    let commands: String = ids.iter().map(|id| format!("  ozone admin cert revoke {id}\n")).collect();
    let of_datanodes = "The certificates of removed datanodes stay valid. To keep those datanodes out, run:";
    match (last.host.as_str(), last.host_certificates.is_empty()) {
        ("", _) => format!("{of_datanodes}\n{commands}"),
        (host, true) => format!(
            "{of_datanodes}\n{commands}The host has other roles. To remove all, run: ozone admin host remove {host}\n"
        ),
        (_, false) => format!("The host's certificates stay valid. To keep it out, run:\n{commands}"),
    }
}
