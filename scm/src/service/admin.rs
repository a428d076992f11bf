//! Admin calls for containers, safe mode and status. Records are read linearizably, and observed state is as recent as
//! the last datanode reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1 as wire;

use super::nodes;
use crate::core::Command;
use crate::execute::adopter;
use crate::execute::reconcile::{accept_loss, delete_unreferenced, reconcile};
use crate::executor::{address, container_info};
use crate::observe::replica_map::ReportedReplica;
use crate::plan::availability::Cause;
use crate::plan::replication::ContainerHealth;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::node::{self, Node};
use crate::tables::packing;
use crate::tables::recovery::Recovery;

/// LIMIT: maximum number of containers in one response.
pub(super) const CONTAINERS_MAX: usize = 1000;
/// LIMIT: maximum number of containers scanned for one response.
const SCANNED_MAX: usize = 10_000;

pub(crate) fn registered_nodes(scm: &Scm) -> Result<BTreeMap<DatanodeId, Node>> {
    let all = node::all(&scm.log.view()).map_err(storage_error)?;
    Ok(all.into_iter().map(|node| (node.id, node)).collect())
}

pub(super) fn describe_container(
    scm: &Scm,
    nodes: &BTreeMap<DatanodeId, Node>,
    container: &Container,
) -> Result<wire::ContainerInfo> {
    let members: Vec<Node> = container.members.iter().filter_map(|id| nodes.get(id).cloned()).collect();
    let mut info = container_info(container, &members);
    let observed = scm.observed.lock();
    for (id, replica) in observed.replicas.get(container.id) {
        let member = container.has_member(id);
        if member {
            info.used_bytes = info.used_bytes.max(replica.used);
            info.block_count = info.block_count.max(replica.blocks());
        }
        let shard = container.replication.scheme().map_or(0, |_| replica.position());
        info.replicas.push(wire::ReplicaInfo { member, shard, ..replica_info(nodes, id, replica) });
    }
    drop(observed);
    info.replicas.sort_by(|a, b| a.address.as_ref().map(|a| &a.datanode).cmp(&b.address.as_ref().map(|b| &b.datanode)));
    let view = scm.log.view();
    if container.state >= ContainerState::Deleting
        && let Some(packed) =
            packing::get(&view, container.id).map_err(storage_error)?.and_then(|packing| packing.packed)
        && let Some(packed) = container::get(&view, packed).map_err(storage_error)?
    {
        info.packed = Some(Box::new(self::describe_container(scm, nodes, &packed)?));
    }
    Ok(info)
}

pub(super) async fn get_containers(scm: &Scm, request: &wire::GetContainers) -> Result<wire::ContainerList> {
    check_count(&request.containers)?;
    scm.log.read_barrier().await?;
    let nodes = registered_nodes(scm)?;
    let mut list = wire::ContainerList::default();
    for id in &request.containers {
        let id = container_id(*id)?;
        let found = container::get(&scm.log.view(), id).map_err(storage_error)?;
        let missing = || Error::new(ErrorCode::ContainerNotFound, format!("container {id} does not exist"));
        list.containers.push(describe_container(scm, &nodes, &found.ok_or_else(missing)?)?);
    }
    Ok(list)
}

/// Returns the reported replicas of containers. It needs no record of them, so it works after a rollback of the SCM.
pub(super) fn get_replicas(scm: &Scm, request: &wire::GetReplicas) -> Result<wire::ContainerList> {
    check_count(&request.containers)?;
    let nodes = registered_nodes(scm)?;
    let observed = scm.observed.lock();
    let mut list = wire::ContainerList::default();
    for id in &request.containers {
        let replicas =
            observed.replicas.get(container_id(*id)?).map(|(node, replica)| replica_info(&nodes, node, replica));
        list.containers.push(wire::ContainerInfo { id: *id, replicas: replicas.collect(), ..Default::default() });
    }
    Ok(list)
}

fn check_count(containers: &[u64]) -> Result<()> {
    if containers.len() > CONTAINERS_MAX {
        return Err(Error::invalid(format!(
            "the request names {} containers, which exceeds the maximum of {CONTAINERS_MAX}",
            containers.len()
        )));
    }
    Ok(())
}

fn replica_info(nodes: &BTreeMap<DatanodeId, Node>, node: DatanodeId, replica: &ReportedReplica) -> wire::ReplicaInfo {
    wire::ReplicaInfo {
        address: nodes.get(&node).map(address),
        state: replica.state().as_str_name().trim_start_matches("REPLICA_STATE_").to_owned(),
        epoch: replica.epoch(),
        used: replica.used,
        blocks: replica.blocks(),
        digest: replica.digest().map(|digest| Bytes::copy_from_slice(digest)).unwrap_or_default(),
        member: false,
        shard: replica.position(),
    }
}

pub(super) async fn close_containers(scm: &Scm, request: &wire::CloseContainers) -> Result<wire::ContainerList> {
    let get = wire::GetContainers { containers: request.containers.clone() };
    // Check that all containers exist before closing any of them.
    get_containers(scm, &get).await?;
    let containers = request.containers.iter().map(|id| container_id(*id)).collect::<Result<_>>()?;
    scm.log.propose(None, Command::CloseContainers { containers }).await?;
    get_containers(scm, &get).await
}

/// Returns whether a datanode or disk may hold containers that the SCM has not examined since it lost state.
async fn may_adopt_more(scm: &Arc<Scm>) -> Result<bool> {
    Ok(nodes::has_silent_datanode(scm).await? || adopter::may_find_replicas(scm))
}

/// Fails if a history that the SCM lost may have packed a container's blocks onto any disk that is offline now. Once
/// the container is given up, the SCM would delete that packing instead of adopting it.
async fn rule_out_lost_packing(scm: &Arc<Scm>, id: u64) -> Result<()> {
    let last_lost = Recovery::read(&scm.log.view()).map_err(storage_error)?.last_container;
    if id <= last_lost && may_adopt_more(scm).await? {
        return Err(Error::invalid(format!(
            "cannot give up container {id}: its blocks may have been packed onto a datanode that is down, is still \
             reporting or has a failed disk; bring that back or remove it"
        )));
    }
    Ok(())
}

/// Accepts the loss of the containers' missing blocks, so that their remaining blocks count as complete.
pub(crate) async fn accept_container_loss(
    scm: &Arc<Scm>,
    request: &wire::AcceptContainerLoss,
) -> Result<wire::ContainerList> {
    let list = get_containers(scm, &wire::GetContainers { containers: request.containers.clone() }).await?;
    // fsck names the original container of packed blocks.
    for info in list.containers.iter().map(|info| info.packed.as_deref().unwrap_or(info)) {
        if ["EC-SMALL", "EC-PACKED"].iter().any(|kind| info.replication.starts_with(kind)) {
            rule_out_lost_packing(scm, info.id).await?;
        }
        accept_loss(scm, container_id(info.id)?).await?;
    }
    Ok(list)
}

/// Deletes containers that have no blocks or cannot be adopted, and returns their updated state.
pub(crate) async fn prune_containers(scm: &Arc<Scm>, request: wire::PruneContainers) -> Result<wire::ContainerList> {
    let get = wire::GetContainers { containers: request.containers };
    check_count(&get.containers)?;
    scm.log.read_barrier().await?;
    let ids = get.containers.iter().map(|id| container_id(*id)).collect::<Result<Vec<_>>>()?;
    let (unadoptable, recorded): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| adopter::is_unadoptable(scm, *id));
    let get_recorded = wire::GetContainers { containers: recorded.iter().map(|id| id.get()).collect() };
    for info in get_containers(scm, &get_recorded).await?.containers {
        if info.replication.starts_with("EC-PACKED") {
            rule_out_lost_packing(scm, info.id).await?;
        }
    }
    if !unadoptable.is_empty() && may_adopt_more(scm).await? {
        let text = "cannot delete containers without a record while a datanode is down or has a failed disk";
        return Err(Error::invalid(text));
    }
    delete_unreferenced(scm, recorded).await?;
    adopter::discard(scm, unadoptable).await?;
    get_containers(scm, &get).await
}

/// Merges the replicas of containers, as the replicator does when they differ.
pub(super) async fn reconcile_containers(
    scm: &Scm,
    request: &wire::ReconcileContainers,
) -> Result<wire::ContainerList> {
    let list = get_containers(scm, &wire::GetContainers { containers: request.containers.clone() }).await?;
    for id in &request.containers {
        reconcile(scm, container_id(*id)?)?;
    }
    Ok(list)
}

/// Returns the index phases that together contain all containers in `state`, or none if the state is not indexed.
const fn phases(state: ContainerState) -> &'static [Phase] {
    match state {
        ContainerState::Open => &[Phase::Filling, Phase::Spent],
        ContainerState::Closing => &[Phase::Closing],
        ContainerState::Deleting => &[Phase::Deleting],
        ContainerState::Closed | ContainerState::Deleted => &[],
    }
}

pub(super) async fn list_containers(scm: &Scm, request: &wire::ListContainers) -> Result<wire::ContainerList> {
    let state = match &request.state[..] {
        "" => None,
        // These states exist in Apache Ozone, but no container in O3 has them.
        name if ["QUASI_CLOSED", "RECOVERING"].iter().any(|absent| name.eq_ignore_ascii_case(absent)) => {
            return Ok(wire::ContainerList::default());
        }
        name => {
            let parsed = ContainerState::ALL.into_iter().find(|state| state.name().eq_ignore_ascii_case(name));
            Some(parsed.ok_or_else(|| {
                Error::invalid(format!(
                    "unknown container state `{name}`; expected OPEN, CLOSING, CLOSED, DELETING or DELETED"
                ))
            })?)
        }
    };
    let wants_ec = match &request.r#type.to_ascii_uppercase()[..] {
        "" => None,
        "RATIS" => Some(false),
        "EC" => Some(true),
        other => return Err(Error::invalid(format!("unknown replication type `{other}`; expected RATIS or EC"))),
    };
    let scheme = match &request.replication[..] {
        "" => None,
        name => Some(name.parse::<Replication>()?),
    };
    let matches_filter = |container: &Container| {
        let found = container.replication;
        let is_coded = !matches!(found.redundancy, Redundancy::One | Redundancy::TWO | Redundancy::Three);
        state.is_none_or(|state| state == container.state)
            && wants_ec.is_none_or(|requested| requested == is_coded)
            && scheme.is_none_or(|requested| requested.redundancy == found.redundancy)
    };
    let limit = match request.limit as usize {
        0 => CONTAINERS_MAX,
        limit => limit.min(CONTAINERS_MAX),
    };
    scm.log.read_barrier().await?;
    let nodes = registered_nodes(scm)?;
    let mut list = wire::ContainerList { last_seen: request.after, ..Default::default() };
    let view = scm.log.view();
    let all: Box<dyn Iterator<Item = _> + '_> = match state.map(phases).unwrap_or_default() {
        [] => Box::new(container::scan(&view, request.after).map_err(storage_error)?),
        phases => Box::new(container::scan_phases(&view, phases, request.after).map_err(storage_error)?),
    };
    for (scanned, container) in all.enumerate() {
        if list.containers.len() == limit || scanned == SCANNED_MAX {
            list.truncated = true;
            break;
        }
        let container = container.map_err(storage_error)?;
        list.last_seen = container.id.get();
        if matches_filter(&container) {
            list.containers.push(describe_container(scm, &nodes, &container)?);
        }
    }
    Ok(list)
}

pub(super) fn safe_mode(scm: &Scm) -> wire::SafeModeReply {
    let behind = scm.witnesses.confirmed_behind();
    let behind = behind.map(|status| wire::SafeModeRule { name: "RollbackRule".into(), satisfied: false, status });
    let observed = scm.observed.lock();
    let rule = |rule: crate::plan::safemode::Rule| wire::SafeModeRule {
        name: rule.name.to_owned(),
        satisfied: rule.satisfied,
        status: rule.status,
    };
    wire::SafeModeReply {
        in_safe_mode: observed.safe_mode.is_on() || behind.is_some(),
        rules: scm.safe_mode_rules(&observed).into_iter().map(rule).chain(behind).collect(),
    }
}

pub(super) fn exit_safe_mode(scm: &Scm) -> wire::SafeModeReply {
    scm.observed.lock().safe_mode.force_exit();
    tracing::warn!("an admin forced the SCM out of safe mode");
    scm.update_safe_mode();
    safe_mode(scm)
}

pub(crate) async fn replication_status(scm: &Scm) -> Result<wire::ReplicationReport> {
    let stopped = !scm.repair_settings().await?.repair_enabled;
    let in_phase = container::count_phases(&scm.log.view()).map_err(storage_error)?;
    let count_in_state = |state| phases(state).iter().filter_map(|phase| in_phase.get(phase)).sum();
    let rolled_back = scm.witnesses.affected_containers();
    let report = scm.replication_report.lock();
    let count = |health| report.count(health);
    let worst = report.worst.iter().map(|(id, health, copies, cause)| wire::ContainerHealth {
        container: id.get(),
        health: health.name().to_owned(),
        copies: *copies as u32,
        cause: cause.map(|cause| cause.name().to_owned()).unwrap_or_default(),
    });
    Ok(wire::ReplicationReport {
        rolled_back,
        healthy: count(ContainerHealth::Healthy),
        under_replicated: count(ContainerHealth::UnderReplicated),
        over_replicated: count(ContainerHealth::OverReplicated),
        missing: count(ContainerHealth::Missing),
        unhealthy: count(ContainerHealth::Unhealthy),
        copying: report.replicating as u32,
        worst: worst.collect(),
        misplaced: report.misplaced,
        moving: report.moving.len() as u32,
        stopped,
        unclosed: report.unclosed,
        unused: report.unused,
        divergent: report.caused_by(Cause::ReplicasDiffer),
        to_look_at: report.unchecked,
        open: count_in_state(ContainerState::Open),
        closing: count_in_state(ContainerState::Closing),
        deleting: count_in_state(ContainerState::Deleting),
    })
}

pub(super) fn status(scm: &Scm) -> wire::StatusReply {
    let status = scm.log.status();
    wire::StatusReply {
        cluster: Bytes::copy_from_slice(scm.cluster.as_bytes()),
        term: status.term,
        applied: status.applied,
        leader: status.leader,
        members: status.voters,
        reach: crate::handover::offered_reach(scm),
    }
}
