//! `ozone admin datanode status`: shows the progress of datanodes that are being decommissioned or entering
//! maintenance.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use ozone_client::proto::scm::v1::{ListNodes, NodeInfo, Wait};
use ozone_console::nodes::hosts::check_drain;
use serde::Serialize;

use super::wait::Waiter;
use super::{host_and_port, node_address, percent_done, uuid, wire_id};
use crate::connect::Connection;
use crate::render::{self, Column};

pub(super) fn describe(nodes: &[NodeInfo]) -> String {
    let columns = [
        Column::Text("DATANODE"),
        Column::Text("ADDRESS"),
        Column::Text("OP STATE"),
        Column::Number("CONTAINERS LEFT"),
        Column::Number("BYTES LEFT"),
        Column::Number("DONE"),
        Column::Text("UNTIL"),
    ];
    let row = |node: &NodeInfo| {
        let containers = format!("{} of {}", node.containers_left, node.containers_at_first.max(node.containers_left));
        let done = percent_done(node).map_or_else(|| "-".to_owned(), |done| format!("{done} %"));
        let bytes = render::bytes(node.bytes_left);
        let until = render::time(node.until_ms);
        vec![uuid(node), node_address(node), node.operation.clone(), containers, bytes, done, until]
    };
    let mut text = render::table(&columns, nodes.iter().map(row));
    for node in nodes.iter().filter(|node| !node.waits.is_empty()) {
        let state = match node.waits.iter().any(|wait| wait.needs_admin) {
            true => "cannot finish without an admin's action",
            false => "is waiting",
        };
        text.push_str(&format!("\n{} {state}:\n", node_address(node)));
        node.waits.iter().for_each(|wait| text.push_str(&format!("  {}\n", format_wait(wait))));
    }
    text
}

/// Fails if the decommission of `nodes` could not finish, or would leave data with less protection. `action` names the
/// command's purpose.
pub async fn refuse_obstacles(connection: &Connection, nodes: &[Bytes], action: &str) -> Result<()> {
    let obstacles = check_drain(&connection.client, &connection.context(), nodes).await?;
    let reasons: Vec<String> = obstacles.iter().map(|it| format!("{}: {}", it.reason, it.text)).collect();
    let reasons = render::reasons(&reasons);
    ensure!(obstacles.is_empty(), "cannot {action}: {reasons}; add a host or disks first, or pass --force");
    Ok(())
}

/// Waits until the datanodes with these IDs are DECOMMISSIONED, and returns them.
pub async fn wait_until_decommissioned(
    connection: &Connection,
    ids: &[Bytes],
    mut waiter: Waiter,
) -> Result<Vec<NodeInfo>> {
    loop {
        let listed = connection.client.scm()?.list_nodes(&connection.context(), ListNodes { waits: true }).await;
        let Some(mut nodes) = waiter.tolerate(listed).await?.map(|list| list.nodes) else { continue };
        nodes.retain(|node| ids.contains(&wire_id(node)));
        if let Some(node) = nodes.iter().find(|node| !node.operation.starts_with("DECOMMISSION")) {
            bail!("the decommission of {} was canceled: it is {}", node_address(node), node.operation);
        }
        if nodes.iter().all(|node| node.operation == "DECOMMISSIONED") {
            return Ok(nodes);
        }
        if !waiter.pause(&describe(&nodes)).await {
            bail!("the decommission has not finished in time, and continues; see `ozone admin datanode status`");
        }
    }
}

fn format_wait(wait: &Wait) -> String {
    let mut text = match wait.containers {
        0 => wait.text.clone(),
        1 => format!("1 container, {}: {}", render::bytes(wait.bytes), wait.text),
        count => format!("{count} containers, {}: {}", render::bytes(wait.bytes), wait.text),
    };
    let mut list = |label: &str, names: Vec<String>| {
        if !names.is_empty() {
            text.push_str(&format!(" ({label} {})", names.join(", ")));
        }
    };
    list("waiting for", wait.on.iter().map(host_and_port).collect());
    list("such as", wait.some.iter().map(|id| format!("#{id}")).collect());
    text
}

/// The JSON output for one reason why a datanode is still waiting.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReasonJson {
    reason: String,
    text: String,
    needs_admin: bool,
    /// Number of affected containers among the ones examined, or 0 if the reason applies to all.
    containers: u32,
    bytes: u64,
    #[serde(rename = "containerIDs")]
    some: Vec<u64>,
    datanodes: Vec<String>,
}

impl From<&Wait> for ReasonJson {
    fn from(wait: &Wait) -> Self {
        Self {
            reason: wait.reason.clone(),
            text: wait.text.clone(),
            needs_admin: wait.needs_admin,
            containers: wait.containers,
            bytes: wait.bytes,
            some: wait.some.clone(),
            datanodes: wait.on.iter().map(host_and_port).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::common::v1::NodeAddress;

    use super::*;

    #[test]
    fn shows_progress_and_blocking_reasons() {
        let address = |port| NodeAddress { host: "h".into(), data_port: port, ..Default::default() };
        let wait = Wait {
            text: "no free space".into(),
            needs_admin: true,
            containers: 2,
            bytes: 2048,
            some: vec![7, 9],
            ..Default::default()
        };
        let other = Wait { text: "being closed".into(), containers: 1, on: vec![address(2)], ..Default::default() };
        let mut node = NodeInfo {
            address: Some(address(1)),
            operation: "DECOMMISSIONING".into(),
            containers_left: 3,
            containers_at_first: 12,
            bytes_left: 2048,
            bytes_at_first: 8192,
            waits: vec![wait, other],
            ..Default::default()
        };
        let text = describe(std::slice::from_ref(&node));
        assert!(text.contains("3 of 12    2.00 KiB  75 %"), "{text}");
        let reasons = "\nh:1 cannot finish without an admin's action:\n  2 containers, 2.00 KiB: no free space \
                       (such as #7, #9)\n  1 container, 0 B: being closed (waiting for h:2)\n";
        assert!(text.ends_with(reasons), "{text}");
        node.waits.remove(0);
        assert!(describe(std::slice::from_ref(&node)).contains("\nh:1 is waiting:\n"));
        node.waits.clear();
        (node.bytes_left, node.bytes_at_first) = (0, 0);
        assert_eq!((describe(std::slice::from_ref(&node)).lines().count(), percent_done(&node)), (2, None));
    }
}
