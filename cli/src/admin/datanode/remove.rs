//! `ozone admin datanode remove`: removes a stopped datanode from the list.

use anyhow::Result;
use clap::Args;
use ozone_client::proto::scm::v1::{NodeInfo, RemoveNode};
use serde::Serialize;

use super::disk::{SampleJson, describe_sample};
use super::{find_preferring, node_address, uuid, wire_id};
use crate::confirm::confirm;
use crate::connect::Connection;
use crate::render::Output;

/// The arguments of `ozone admin datanode remove`.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Datanode, given by ID, by HOST:PORT, or by host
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
        let node = find_preferring(nodes, &self.node, |node| node.health != "HEALTHY")?;
        let name = format!("datanode {} ({})", uuid(node), node_address(node));
        let send = async |dry_run: bool| -> Result<_> {
            let request = RemoveNode { datanode: wire_id(node), force: self.force, dry_run };
            Ok(connection.client.scm()?.remove_node(&connection.context(), request).await?)
        };
        if self.force && !self.yes && !self.dry_run {
            let needed_by = send(true).await?.needed_by.unwrap_or_default();
            if needed_by.count > 0 {
                confirm(&format!("This removes {name}, which is still a member of {}", describe_sample(&needed_by)))?;
            }
        }
        let response = send(self.dry_run).await?;
        let mut text = format!("{name} {}\n", if self.dry_run { "can be removed" } else { "was removed" });
        let certificate_id = Some(response.certificate_id).filter(|id| !id.is_empty());
        if let Some(id) = &certificate_id {
            text.push_str(&format!("Its certificate stays valid. To revoke it, run: ozone admin cert revoke {id}\n"));
        }
        let needed_by = response.needed_by.into();
        Ok(output.show(&RemovedJson { id: uuid(node), removed: !self.dry_run, certificate_id, needed_by }, || text)?)
    }
}
