//! The admin commands that faults, the operator and scenarios use.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use ozone_client::member::{Manager, Member};
use ozone_client::proto::consensus::v1::group_command::Command;
use ozone_client::proto::consensus::v1::{Group as Description, GroupCommand};
use ozone_client::proto::scm::v1 as scm;
use ozone_sim_os::Host;
use parking_lot::Mutex;

use super::Tier;
use crate::cluster::{Cluster, Group, Node};

/// The deadline of an admin command.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// An idle session with each manager, because handshakes would dominate the CPU time of a run.
static SESSIONS: Mutex<BTreeMap<Host, Member>> = Mutex::new(BTreeMap::new());

/// Returns a manager's view of its group.
///
/// # Errors
/// Fails if the manager does not respond.
pub async fn describe(cluster: &Cluster, node: &Node) -> Result<Description> {
    let manager = if Tier::of(node) == Tier::Om { Manager::Om } else { Manager::Scm };
    let idle = SESSIONS.lock().remove(&node.host());
    let member = idle.map_or_else(|| cluster.admin().member(manager, &node.address()), Ok)?;
    let description = member.describe(&cluster.context(Duration::from_secs(2))).await;
    let description = description.with_context(|| format!("{node} does not respond"))?;
    SESSIONS.lock().insert(node.host(), member);
    Ok(description)
}

/// Runs a command on a group.
///
/// # Errors
/// Returns the group's error.
pub async fn command(cluster: &Cluster, group: Group, command: Command) -> Result<Description> {
    let (context, command) = (cluster.context(TIMEOUT), GroupCommand { command: Some(command) });
    Ok(match group {
        Group::Om => cluster.admin().om_group(&context, command).await?,
        Group::Scm => cluster.admin().scm()?.group(&context, command).await?,
    })
}

/// Asks a group to make `node` its leader.
///
/// # Errors
/// Fails if the node does not respond, or if the group refuses.
pub async fn transfer(cluster: &Cluster, group: Group, node: &Node) -> Result<()> {
    let id = describe(cluster, node).await?.responder;
    command(cluster, group, Command::Transfer(id)).await.map(drop)
}

/// Returns whether the SCM's entry for a datanode has the address of `node`.
pub fn is_at(info: &scm::NodeInfo, node: &Node) -> bool {
    info.address.as_ref().is_some_and(|address| address.host == node.host().ip().to_string())
}

/// Returns the ID in the SCM's entry for a datanode.
pub fn id_of(info: &scm::NodeInfo) -> Bytes {
    info.address.as_ref().map(|address| address.datanode.clone()).unwrap_or_default()
}

/// Returns the SCM's entry for a datanode. A wiped datanode has several, of which the latest is returned.
///
/// # Errors
/// Fails if the SCM does not respond or has no such entry.
pub async fn datanode(cluster: &Cluster, node: &Node) -> Result<scm::NodeInfo> {
    let list = cluster.admin().scm()?.list_nodes(&cluster.context(TIMEOUT), scm::ListNodes { waits: true }).await?;
    let entries = list.nodes.into_iter().filter(|info| is_at(info, node));
    entries.min_by_key(|info| info.last_heartbeat_ms).with_context(|| format!("the SCM does not list {node}"))
}

/// Sets the operational state of a datanode, such as `DECOMMISSIONING`.
///
/// # Errors
/// Returns the SCM's error.
pub async fn set_operation(cluster: &Cluster, id: &Bytes, operation: &str, until_ms: u64) -> Result<()> {
    let request = scm::SetNodeOperation { nodes: vec![id.clone()], operation: operation.to_owned(), until_ms };
    cluster.admin().scm()?.set_node_operation(&cluster.context(TIMEOUT), request).await?;
    Ok(())
}

/// Returns the true time in milliseconds, which the admin's clock shows.
pub fn now_ms() -> u64 {
    (ozone_sim_os::EPOCH + ozone_sim_os::now()).as_millis() as u64
}
