//! Admin calls for the disk volumes of a datanode. The datanode checks the directories and makes the change. The SCM
//! checks that no container depends on a disk that is given up.

use std::path::Path;
use std::sync::Arc;

use ozone_common::id::DatanodeId;
use ozone_common::{Error, Result};
use ozone_proto::scm::v1::scm_request::Op;
use ozone_proto::scm::v1::{self as wire, DiskAction};

use super::node_checks::{add, describe, registered, scan};
use crate::execute::disk_commands;
use crate::plan::stop;
use crate::scm::{Scm, storage_error};
use crate::tables::operational_state::{self, OperationalState};

/// LIMIT: maximum length of the path in a request, in bytes. The datanode applies a lower limit.
const PATH_MAX: usize = 4096;

/// Returns a request's name in the audit log.
pub(super) fn operation_name(request: &wire::ManageDisk) -> &'static str {
    match request.action() {
        DiskAction::Unspecified | DiskAction::List => "LIST_DISKS",
        DiskAction::Add => "ADD_DISK",
        DiskAction::Replace => "REPLACE_DISK",
        DiskAction::Enable => "ENABLE_DISK",
        DiskAction::Remove => "REMOVE_DISK",
    }
}

/// Returns whether the operation changes nothing and is repeated by commands that wait.
pub(super) fn is_polled(op: &Op) -> bool {
    matches!(op, Op::CheckStop(_)) || matches!(op, Op::ManageDisk(request) if request.action() == DiskAction::List)
}

/// LIMIT: the number of datanodes that one audit record names.
const AUDITED_NODES_MAX: usize = 256;

/// Returns the resource in the audit log for an operation on disks or datanodes.
pub(super) fn resource(op: &Op) -> Option<String> {
    let (node, path, force, dry_run) = match op {
        Op::ManageDisk(request) => (&request.datanode, request.path.as_str(), request.force, request.dry_run),
        Op::RemoveNode(request) => (&request.datanode, "", request.force, request.dry_run),
        Op::ChangeHost(request) => {
            let forced = if request.force { " (forced)" } else { "" };
            let dry_run = if request.dry_run { " (dry run)" } else { "" };
            return Some(format!("{:.253} {:?}{forced}{dry_run}", request.name, request.action()));
        }
        Op::SetNodeOperation(request) => {
            let nodes = request.nodes.iter().filter_map(|node| DatanodeId::from_slice(node).ok());
            let nodes: Vec<String> = nodes.take(AUDITED_NODES_MAX).map(|id| id.to_string()).collect();
            return Some(format!("{} {:.32}", nodes.join(","), request.operation));
        }
        _ => return None,
    };
    let node = DatanodeId::from_slice(node).map(|id| id.to_string()).unwrap_or_default();
    let path = format!("{path:.PATH_MAX$}");
    let words = [&node[..], &path[..], if force { "(forced)" } else { "" }, if dry_run { "(dry run)" } else { "" }];
    Some(words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" "))
}

/// Returns a warning for the readiness response if connected datanodes have failed disk volumes.
pub(crate) fn warnings(scm: &Scm) -> Vec<String> {
    let observed = scm.observed.lock();
    let connected = observed.nodes.iter().filter(|(_, node)| node.stream != 0);
    let failed = connected.flat_map(|(_, node)| &node.volumes).filter(|volume| volume.failed).count();
    let text = format!("failed disk volumes: {failed}; see `ozone admin datanode list --nodes-with-failed-volumes`");
    Vec::from_iter((failed > 0).then_some(text))
}

pub(super) async fn manage(scm: &Arc<Scm>, request: wire::ManageDisk) -> Result<wire::DiskReport> {
    let node = registered(scm, &request.datanode)?;
    if request.path.len() > PATH_MAX {
        return Err(Error::invalid(format!("the path of the disk volume exceeds the maximum of {PATH_MAX} bytes")));
    }
    let mut report = wire::DiskReport::default();
    let mut may_give_up = false;
    if matches!(request.action(), DiskAction::Replace | DiskAction::Remove) {
        let trial = disk_commands::run(scm, node, wire::ManageDisk { dry_run: true, ..request.clone() }, false).await?;
        if trial.gives_up && trial.disks.iter().any(|disk| is_working(disk, &request.path)) {
            // The datanode exists only for this disk, so the replicas must have moved to others.
            let state = operational_state::get(&scm.log.view(), node).map_err(storage_error)?;
            may_give_up = state == OperationalState::Decommissioned;
            if !may_give_up && !request.dry_run {
                let text =
                    "the disk has its own datanode; decommission that, or use `ozone admin datanode disk remove`";
                return Err(Error::invalid(text));
            }
        } else if trial.gives_up {
            report = check_loss(scm, node, &request).await?;
            may_give_up = true;
        }
        if request.dry_run {
            return Ok(wire::DiskReport { disks: trial.disks, ..report });
        }
    }
    let result = disk_commands::run(scm, node, request, may_give_up).await?;
    Ok(wire::DiskReport { disks: result.disks, ..report })
}

/// Returns whether `disk` works and is the one at `path`, which may have a media prefix.
fn is_working(disk: &wire::DiskInfo, path: &str) -> bool {
    let path = path.strip_prefix('[').and_then(|rest| rest.split_once(']')).map_or(path, |(_, path)| path);
    disk.state() == wire::DiskState::Healthy && Path::new(&disk.path) == Path::new(path)
}

/// Returns the containers that are affected if the failed disks of `node` never return.
///
/// # Errors
/// `InvalidArgument` if such a disk may hold the last replica of a container, unless the request is forced.
async fn check_loss(scm: &Arc<Scm>, node: DatanodeId, request: &wire::ManageDisk) -> Result<wire::DiskReport> {
    let samples = scan(scm, move |[degraded, endangered]: &mut [wire::ContainerSample; 2], comparison, status| {
        if stop::lacks_replica_on(comparison, node) {
            add(degraded, comparison.container.id);
        }
        if stop::may_depend_on_disk(comparison, node, status) {
            add(endangered, comparison.container.id);
        }
    });
    let [degraded, endangered] = samples.await?;
    if endangered.count > 0 && !request.force {
        let text = format!(
            "the old disk at `{}` may hold the last replica of {}; bring back that disk with `disk enable`, or the \
             other replicas, or pass --force to give up the data",
            request.path,
            describe(&endangered)
        );
        return Err(Error::invalid(text));
    }
    Ok(wire::DiskReport { disks: Vec::new(), degraded: Some(degraded), endangered: Some(endangered) })
}
