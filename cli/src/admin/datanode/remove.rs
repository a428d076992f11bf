//! `ozone admin datanode remove`: removes stopped datanodes from the list.

use std::collections::BTreeSet;

use anyhow::Result;
use clap::Args;
use ozone_client::proto::scm::v1::{NodeInfo, RemoveNode};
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
        // A reinstalled host has running datanodes beside the dead ones, even at the same address.
        let is_stopped = |node: &&NodeInfo| node.health != "HEALTHY" || node.operation == "DECOMMISSIONED";
        let mut selected: Vec<&NodeInfo> =
            nodes.iter().filter(|node| has_name(node, &self.node)).filter(is_stopped).collect();
        if selected.is_empty() {
            selected = find_all(nodes, &self.node)?;
        }
        let name = |node: &NodeInfo| format!("datanode {} ({})", uuid(node), node_address(node));
        let send = async |node: &NodeInfo, dry_run: bool| -> Result<_> {
            let request = RemoveNode { datanode: wire_id(node), force: self.force, dry_run };
            Ok(connection.client.scm()?.remove_node(&connection.context(), request).await?)
        };
        // A refusal of one datanode leaves all of them listed.
        let mut effects = Vec::new();
        for node in selected.iter().filter(|_| !self.dry_run && (selected.len() > 1 || self.force && !self.yes)) {
            let needed_by = send(node, true).await?.needed_by.filter(|needed_by| needed_by.count > 0);
            effects.extend(
                needed_by.map(|it| format!("{}, which is still a member of {}", name(node), describe_sample(&it))),
            );
        }
        if !effects.is_empty() && !self.yes {
            confirm(&format!("This removes {}", effects.join(", and ")))?;
        }
        let (mut text, mut json, mut valid, mut host) = (String::new(), Vec::new(), BTreeSet::new(), None);
        for node in selected {
            let response = send(node, self.dry_run).await?;
            text.push_str(&format!("{} {}\n", name(node), if self.dry_run { "can be removed" } else { "was removed" }));
            let certificate_id = Some(response.certificate_id).filter(|id| !id.is_empty());
            host = Some((response.host, !response.host_certificates.is_empty())).filter(|(name, _)| !name.is_empty());
            valid.extend(certificate_id.iter().cloned().chain(response.host_certificates));
            let needed_by = response.needed_by.into();
            json.push(RemovedJson { id: uuid(node), removed: !self.dry_run, certificate_id, needed_by });
        }
        if !valid.is_empty() {
            text.push_str(match host {
                Some((_, true)) => "The host's certificates stay valid. To keep it out, run:\n",
                _ => "The certificates of removed datanodes stay valid. To keep those datanodes out, run:\n",
            });
            text.extend(valid.iter().map(|id| format!("  ozone admin cert revoke {id}\n")));
            if let Some((name, false)) = host {
                text.push_str(&format!(
                    "The host has other roles. To remove all, run: ozone admin host remove {name}\n"
                ));
            }
        }
        Ok(match &json[..] {
            [one] => output.show(one, || text),
            _ => output.show(&json, || text),
        }?)
    }
}
