//! The `disk` commands for a host that runs one datanode per disk.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use ozone_client::proto::scm::v1::{
    DiskAction, DiskInfo, DiskReport, DiskState, ManageDisk, NodeInfo, RemoveNode, SetNodeOperation,
};
use ozone_common::ErrorCode;
use ozone_common::config::TimeSpan;
use ozone_common::telemetry::print_stderr;
use ozone_server::VolumeFolder;

use super::disk::{describe_loss, list_request, send};
use super::{Waiter, find_preferring, has_name, node_address, refuse_obstacles, wait_until_decommissioned, wire_id};
use crate::confirm::confirm;
use crate::connect::Connection;

/// LIMIT: how long a removal waits for the datanode to stop. Its host may first have to move an OM and an SCM.
const STOP_WAIT_MAX: TimeSpan = TimeSpan::mins(30);

fn is_healthy(node: &NodeInfo) -> bool {
    node.health == "HEALTHY"
}

/// Returns `path` without its media prefix. The datanode reports an invalid one.
pub(super) fn directory(path: &str) -> PathBuf {
    VolumeFolder::try_from(path.to_owned()).map_or_else(|_| path.into(), |folder| folder.path)
}

fn has_disk(node: &NodeInfo, path: &str) -> bool {
    node.volumes.iter().any(|volume| Path::new(&volume.path) == directory(path))
}

/// Returns the disks of the datanode `name`, or of all datanodes of that host.
pub(super) async fn list(connection: &Connection, nodes: &[NodeInfo], name: &str) -> Result<Vec<DiskInfo>> {
    let (up, down): (Vec<_>, Vec<_>) = nodes.iter().filter(|node| has_name(node, name)).partition(|it| is_healthy(it));
    if up.is_empty() {
        return Ok(send(connection, list_request(find_preferring(nodes, name, is_healthy)?)).await?.disks);
    }
    let mut disks = Vec::new();
    for node in &up {
        disks.extend(send(connection, list_request(node)).await?.disks);
    }
    // A datanode at the address of a running one is from before a reinstallation.
    for node in down.into_iter().filter(|node| up.iter().all(|other| node_address(other) != node_address(node))) {
        disks.extend(node.volumes.iter().map(|volume| DiskInfo {
            path: volume.path.clone(),
            volume: volume.volume.clone(),
            // A datanode that is down says nothing about its disk.
            state: if volume.failed { DiskState::Failed } else { DiskState::Unspecified }.into(),
            hardware: volume.hardware.clone(),
            detail: format!("its datanode {} is {}", node_address(node), node.health),
            ..DiskInfo::default()
        }));
    }
    disks.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(disks)
}

/// Returns the datanode `name`, or the one of that host which has the disk of `request`.
pub(super) async fn find<'a>(
    connection: &Connection,
    nodes: &'a [NodeInfo],
    name: &str,
    request: &ManageDisk,
) -> Result<&'a NodeInfo> {
    let named = || nodes.iter().filter(|node| has_name(node, name));
    let owners = named().filter(|node| is_healthy(node) && has_disk(node, &request.path));
    if let [owner] = owners.collect::<Vec<_>>()[..] {
        return Ok(owner);
    }
    let found = find_preferring(nodes, name, is_healthy);
    if let Some(node) = named().find(|node| is_healthy(node)).filter(|_| found.is_err()) {
        if let Some(owner) = named().find(|node| !is_healthy(node) && has_disk(node, &request.path)) {
            let address = node_address(owner);
            let health = &owner.health;
            bail!(
                "`{}` belongs to datanode {address}, which is {health}; see `ozone health` on its host",
                request.path
            );
        }
        // The refusal of any datanode says more than that the name is ambiguous.
        send(connection, ManageDisk { datanode: wire_id(node), dry_run: true, ..request.clone() }).await?;
    }
    found
}

/// Returns whether `request` removes the only disk of its datanode. Only a datanode that exists for that disk accepts.
pub(super) fn removes_datanode(node: &NodeInfo, request: &ManageDisk) -> bool {
    request.action() == DiskAction::Remove && node.volumes.len() == 1 && has_disk(node, &request.path)
}

/// Moves a disk's data to the other datanodes, and removes the disk with its datanode.
pub(super) async fn remove(
    connection: &Connection,
    node: &NodeInfo,
    request: ManageDisk,
    must_ask: bool,
    must_wait: bool,
) -> Result<DiskReport> {
    let ids = [wire_id(node)];
    let address = node_address(node);
    let name = format!("`{}` on {address}", request.path);
    let is_drained = node.operation == "DECOMMISSIONED";
    let trial = send(connection, ManageDisk { dry_run: true, ..request.clone() }).await?;
    if !request.force && !is_drained {
        refuse_obstacles(connection, &ids, &format!("remove {name}")).await?;
    }
    if request.dry_run {
        return Ok(trial);
    }
    let loss = describe_loss(&trial);
    if must_ask {
        confirm(&match &loss {
            Some(loss) => format!("This gives up the old disk at {name} for good, with its datanode. {loss}"),
            None => format!("This moves the replicas of {name} to other datanodes, and then removes its datanode"),
        })?;
    }
    if !is_drained {
        let decommission = SetNodeOperation { nodes: ids.to_vec(), operation: "DECOMMISSIONING".into(), until_ms: 0 };
        connection.client.scm()?.set_node_operation(&connection.context(), decommission).await?;
    }
    // The containers that have lost their last replica would keep the decommission from finishing.
    let has_lost_data = trial.endangered.as_ref().is_some_and(|endangered| endangered.count > 0);
    let gives_up_now = loss.is_some() && (!must_wait || request.force || has_lost_data);
    if gives_up_now {
        print_stderr(format_args!("Once its datanode is DEAD, run `ozone admin datanode remove {address}`."));
        send(connection, request).await
    } else if must_wait {
        remove_once_drained(connection, node, request).await
    } else {
        print_stderr("Once `ozone admin datanode status` shows DECOMMISSIONED, run this command again.");
        Ok(trial)
    }
}

/// Waits for the decommission, and removes the disk. Its host then stops the datanode, which can leave the list.
async fn remove_once_drained(connection: &Connection, node: &NodeInfo, request: ManageDisk) -> Result<DiskReport> {
    wait_until_decommissioned(connection, &[wire_id(node)], Waiter::new(None)).await?;
    let mut report = send(connection, request).await?;
    remove_once_stopped(connection, node).await?;
    // The datanode has closed its files by now.
    for disk in &mut report.disks {
        disk.state = DiskState::Removed.into();
        disk.detail = "delete it from `cluster.disks` on its host".to_owned();
    }
    Ok(report)
}

async fn remove_once_stopped(connection: &Connection, node: &NodeInfo) -> Result<()> {
    let mut waiter = Waiter::new(Some(STOP_WAIT_MAX));
    loop {
        let removal = RemoveNode { datanode: wire_id(node), force: false, dry_run: false };
        let outcome = connection.client.scm()?.remove_node(&connection.context(), removal).await;
        let is_running = outcome.as_ref().is_err_and(|error| error.code == ErrorCode::EntityInUse);
        if is_running && waiter.pause("waiting for the datanode to stop").await {
            continue;
        }
        if waiter.tolerate(outcome).await?.is_some() {
            return Ok(());
        }
    }
}
